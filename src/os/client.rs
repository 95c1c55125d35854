//! The keeper client: a slot table that mirrors the keeper's, and one task that reads the channel.
//!
//! Calls on [`super::Os`] send their requests immediately, or queue them while the channel is full. The task
//! delivers the keeper's reports and local events, such as a missing program or an emptied cgroup. It
//! delivers them in order and without holding the lock, so a sink may call back into the client.
//!
//! ```text
//! slot:        idle ─launch─► requested ─Running─► running ─Ended─► idle        requested ─Failed─► idle
//! generation:  main process exits ─► processes left? ─yes─► kill until empty ─► Emptied
//! ```

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use tokio::io::unix::AsyncFd;
use tokio::sync::{Notify, mpsc};
use woodward_keeper::drain::Turn;
use woodward_keeper::image::Step;
use woodward_keeper::wire::{self, Order, Records, Report, State};

use super::cgroup::{self, Cgroups, Group};
use super::held_sockets::HeldSockets;
use super::hosted;
use super::lease;
use super::limits::Limits;
use super::process_tree::{self, ProcessTree};
use super::remover::Remover;
use super::slots::{Slot, SlotState, Staging, StopCommand, Table};
use super::socket::{Descriptor, malformed, receive, set_nonblocking};
use super::stage::Outcome;
use super::{ExitStatus, Found, Launch, ProcessEvent, Role, Sink, SpawnError, program};
use crate::plan::KillMode;
use crate::sync::Locked;

pub(super) struct Client {
    pub channel: Arc<AsyncFd<OwnedFd>>,
    pub keeper: i32,
    pub turn: Turn,
    /// Notified when the keeper hands the log pipes to this daemon.
    pub logs_handed_over: Notify,
    pub cgroups: Option<Cgroups>,
    pub held_sockets: HeldSockets,
    pub limits: Limits,
    /// This program's binary, which runs the stage. `None` if woodward is a shared library in another
    /// program.
    pub exe: Option<Arc<OwnedFd>>,
    pub state: Mutex<Table>,
    pub inbox: mpsc::UnboundedSender<LocalEvent>,
    pub runtime: tokio::runtime::Handle,
    pub found: Vec<Found>,
    /// The index of each path in `found`.
    found_index: HashMap<Arc<str>, usize>,
    /// Whether spared processes from an earlier run are still alive.
    pub has_spared: bool,
    pub lease: lease::LeaseTracker,
    /// Delivers the pending sd_notify messages.
    pub notify_flush: OnceLock<Box<dyn Fn() + Send + Sync>>,
    /// The callback set by [`super::Os::on_leftovers`].
    leftovers: Mutex<Option<Arc<LeftoversCallback>>>,
}

/// The state of a start whose process was killed before its first instruction.
const KILLED_ON_ENTRY: State = State::Failed { step: Step::Cgroup as u8, errno: wire::KILLED_ON_ENTRY };

type LeftoversCallback = dyn Fn(u64, String) + Send + Sync;

/// An event that the client sends to its own task.
pub(super) enum LocalEvent {
    /// Requests are queued because the channel is full.
    Blocked,
    /// A start failed before it reached the keeper.
    StartFailed(Sink, SpawnError),
    /// All processes of this generation have exited.
    Emptied(Arc<str>, u64),
    /// A found main process has been given a sink. Includes its exit status if it has exited.
    Adopted(u32, u64, Option<ExitStatus>),
    /// The stage of a start has reported its outcome.
    StageFinished(u32, u64, Outcome),
    /// A stop command has finished, and the main process exited while it ran.
    StopCommandFinished(Arc<str>, u64),
    /// The previous generation's processes are gone, so this start can proceed.
    Launch(Launch),
    /// The file systems that a start has waited for have responded.
    Prepared(Arc<str>, u64, Role, Result<PathBuf, SpawnError>),
    /// A callback to run on the task.
    Call(Box<dyn FnOnce() + Send>),
}

/// The processes of a generation, tracked by cgroup or, without cgroups, by process tree.
pub(super) enum ProcessSet {
    Group(Group),
    ProcessTree(ProcessTree),
}

impl ProcessSet {
    pub fn is_empty(&self) -> bool {
        match self {
            ProcessSet::Group(group) => group.is_empty(),
            ProcessSet::ProcessTree(process_tree) => {
                process_tree.remaining().is_ok_and(|left| left.is_empty())
            }
        }
    }

    /// Describes the processes briefly, as in `nginx, pid 4711, and 3 more`. Returns `None` if they are
    /// already exiting.
    fn describe(&self) -> Option<String> {
        process_tree::describe(match self {
            ProcessSet::Group(group) => group.all_processes(),
            ProcessSet::ProcessTree(process_tree) => process_tree.members(),
        })
    }

    /// Waits until no process is left. With `kill`, it keeps killing them meanwhile.
    pub async fn wait_until_empty(self, kill: bool) {
        match self {
            ProcessSet::Group(group) => group.wait_until_empty(kill).await,
            ProcessSet::ProcessTree(process_tree) => process_tree.wait_until_empty(kill).await,
        }
    }
}

// ---- connecting -----------------------------------------------------------------------------------------------------

impl Client {
    /// Reads the snapshot, kills processes that the keeper does not know, and starts the reader task.
    pub async fn connect(
        channel: OwnedFd,
        cgroups: Option<Cgroups>,
        limits: Limits,
    ) -> io::Result<Arc<Client>> {
        set_nonblocking(&channel)?;
        // SAFETY: an `OwnedFd` keeps its descriptor open and unchanged.
        let channel = Arc::new(unsafe { AsyncFd::register(channel) }?);
        let mut buffer = vec![0; wire::MESSAGE];
        let (mut keeper, mut page, mut ended) = (0, None, false);
        let mut table = Table::default();
        let (mut found, mut held) = (Vec::new(), Vec::new());
        let (mut standing, mut bound) = (None, Vec::new());
        while !ended {
            let (length, descriptors) = receive(&channel, &mut buffer).await?;
            let mut descriptors = descriptors.into_iter();
            let mut records = Records::of(&buffer[..length]).map_err(malformed)?;
            while let Some(report) = records.report().map_err(malformed)? {
                match report {
                    Report::Hello { pid } => (keeper, page) = (pid as i32, descriptors.next()),
                    Report::HeldDescriptors { name } => {
                        let name = String::from_utf8_lossy(name).into_owned();
                        held.extend(descriptors.next().map(|fd| (name, fd)));
                    }
                    Report::Entry { slot, generation, state, pid, name } => {
                        found.extend(table.add_snapshot_entry(slot, generation, state, pid, name));
                    }
                    Report::Lease(lease) => standing = Some(lease),
                    Report::Bound { group, term } => {
                        bound.push((Arc::from(String::from_utf8_lossy(group)), term));
                    }
                    Report::End => ended = true,
                    _ => {}
                }
            }
        }
        let page = page.ok_or_else(|| malformed(wire::Malformed))?;
        let mut has_spared = false;
        if let Some(cgroups) = &cgroups {
            let term = standing.filter(|standing| standing.fired == 0).map(|standing| standing.term);
            let has_right = |tree: &str| bound.iter().any(|(name, of)| **name == *tree && Some(*of) == term);
            let kept;
            (kept, has_spared) = remove_stale_cgroups(cgroups, &found, has_right).await;
            table.found_groups = found.iter().map(|found| found.path.clone()).zip(kept).collect();
        }
        let (inbox, locals) = mpsc::unbounded_channel();
        let (signals, receiver) = mpsc::unbounded_channel();
        (table.signal_sender, table.signal_receiver) = (Some(signals), Some(receiver));
        let lease = lease::LeaseTracker::new(keeper, standing, bound, cgroups.as_ref());
        let client = Arc::new(Client {
            channel: channel.clone(),
            keeper,
            turn: Turn::map(&page)?,
            logs_handed_over: Notify::new(),
            cgroups,
            held_sockets: HeldSockets::from_snapshot(held),
            limits,
            exe: hosted::can_run_stage().then(open_own_binary).transpose()?,
            state: Mutex::new(table),
            inbox,
            runtime: tokio::runtime::Handle::current(),
            found_index: found.iter().enumerate().map(|(at, found)| (found.path.clone(), at)).collect(),
            found,
            has_spared,
            lease,
            notify_flush: OnceLock::new(),
            leftovers: Mutex::default(),
        });
        {
            let mut table = client.lock();
            if let Some(Ok(file)) = client.cgroups.as_ref().map(Cgroups::kill_file) {
                client.send_request(&mut table, &Order::Cgroup, vec![Descriptor::Own(file)]);
            }
            client.send_request(&mut table, &Order::Logs, Vec::new());
            client.clean_up_old_helpers(&mut table);
        }
        tokio::spawn(serve(Arc::downgrade(&client), channel, locals, buffer));
        Ok(client)
    }

    /// Kills the helper processes of an earlier daemon and frees their slots, because nothing waits for them
    /// any more.
    fn clean_up_old_helpers(&self, table: &mut Table) {
        for slot in 0..table.slots.len() as u32 {
            let Slot { role, generation, stage, .. } = table.slots[slot as usize];
            match (role, stage) {
                (Role::Main, _) => {}
                (_, SlotState::Requested | SlotState::Running) => {
                    let signal = libc::SIGKILL as u8;
                    self.send_request(
                        table,
                        &Order::Signal { slot, generation, signal, group: true },
                        Vec::new(),
                    );
                }
                (_, SlotState::Idle | SlotState::Ended) if !table.free.contains(&slot) => {
                    self.send_request(table, &Order::Ack { slot, generation }, Vec::new());
                    self.release_slot(table, slot);
                }
                _ => {}
            }
        }
    }
}

/// Kills and removes the cgroups of an earlier run, because the state of their services is unknown and
/// nothing may run twice. The cgroups of found processes and of spared processes are kept.
///
/// `has_lease` returns whether a tree is bound to a valid lease. Returns the cgroup of each found process,
/// and whether there are any spared processes.
async fn remove_stale_cgroups(
    cgroups: &Cgroups,
    found: &[Found],
    has_lease: impl Fn(&str) -> bool,
) -> (Vec<Group>, bool) {
    let kept = cgroups.existing_groups(found.iter().map(|f| (&*f.path, f.generation)));
    let living = found.iter().zip(&kept).filter(|(found, _)| found.ended.is_none() && found.pid > 0);
    living.for_each(|(found, group)| group.adopt_processes(found.pid));
    let all = cgroups.all();
    let mut alone = cgroup::spared_groups(&all, |group| {
        cgroups
            .relative_path(group.directory())
            .is_some_and(|place| place.split('/').next().is_some_and(&has_lease))
    });
    alone.retain(|group| !kept.contains(group));
    let themselves: HashSet<&Path> = kept.iter().chain(&alone).map(Group::directory).collect();
    let above: HashSet<&Path> = themselves.iter().flat_map(|dir| dir.ancestors()).collect();
    for group in all.iter().skip(1).rev() {
        let is_theirs = above.contains(group.directory())
            || group.directory().ancestors().any(|dir| themselves.contains(dir));
        if !is_theirs {
            group.wait_until_empty(true).await;
            group.remove();
        }
    }
    drop((themselves, above));
    let any_alone = !alone.is_empty();
    alone.into_iter().for_each(Group::retire);
    (kept, any_alone)
}

impl Client {
    // ---- queries ----

    pub fn found(&self) -> Vec<Found> {
        self.found.clone()
    }

    /// Returns the main process of this generation, if an earlier daemon started it.
    pub fn found_generation(&self, path: &str, generation: u64) -> Option<&Found> {
        self.found_process(path).filter(|found| found.generation == generation)
    }

    /// Returns the main process that an earlier daemon started for this path.
    pub fn found_process(&self, path: &str) -> Option<&Found> {
        self.found.get(*self.found_index.get(path)?)
    }

    pub fn on_leftovers(&self, callback: Arc<LeftoversCallback>) {
        *self.leftovers.locked() = Some(callback);
    }

    pub fn orphans(&self) -> u64 {
        self.lock().orphans
    }

    pub fn signals(&self) -> mpsc::UnboundedReceiver<i32> {
        self.lock().signal_receiver.take().unwrap_or_else(|| mpsc::unbounded_channel().1)
    }

    /// Returns the path and generation that a process belongs to. A main process is recognized even after it
    /// has exited, until its exit has been handled.
    pub fn owner(&self, pid: i32) -> Option<(Arc<str>, u64)> {
        self.owner_by_group(pid).or_else(|| {
            let table = self.lock();
            let place = table.slots.iter().find(|p| p.pid == pid && pid > 0 && p.stage != SlotState::Idle)?;
            Some((place.path.clone(), place.generation))
        })
    }

    /// Returns whether there may be a new process whose PID has not been reported yet. This matters only
    /// without cgroups, where nothing else identifies its service.
    pub fn may_have_unknown_pid(&self) -> bool {
        self.cgroups.is_none() && self.lock().slots.iter().any(|place| place.stage == SlotState::Requested)
    }

    fn owner_by_group(&self, pid: i32) -> Option<(Arc<str>, u64)> {
        let place = self.cgroups.as_ref().map(|c| c.path_of_process(pid));
        let table = self.lock();
        match place {
            Some(place) => table.owner_of_cgroup(&place?),
            None => {
                let leader = process_tree::session(pid);
                let mut children = table.children.iter();
                let (path, child) = children.find(|(_, c)| c.leader == leader && leader > 0)?;
                Some((path.clone(), child.generation))
            }
        }
    }

    // ---- log pipes --------------------------------------------------------------------------------------------------

    /// Registers a log pipe with the keeper, which drains it while the daemon is down. Returns the slot to
    /// pass to [`Client::unregister_log_pipe`].
    pub fn register_log_pipe(&self, fifo: OwnedFd, segment: OwnedFd) -> u32 {
        let mut table = self.lock();
        let free = table.logs.iter().position(|&used| !used);
        let slot = free.unwrap_or(table.logs.len());
        if free.is_some() {
            table.logs[slot] = true;
        } else {
            table.logs.push(true);
        }
        let slot = slot as u32;
        if (slot as usize) < wire::LOGS {
            let both = vec![Descriptor::Own(fifo), Descriptor::Own(segment)];
            self.send_request(&mut table, &Order::Log { slot }, both);
        }
        slot
    }

    /// Unregisters a log pipe that has been closed.
    pub fn unregister_log_pipe(&self, slot: u32) {
        let mut table = self.lock();
        if let Some(used) = table.logs.get_mut(slot as usize) {
            *used = false;
            // The keeper was never given the pipes beyond its table, and treats their slots as malformed.
            if (slot as usize) < wire::LOGS {
                self.send_request(&mut table, &Order::DropLog { slot }, Vec::new());
            }
        }
    }

    /// Returns whether this daemon reads the log pipes, as opposed to the keeper.
    pub fn reads_logs(&self) -> bool {
        self.turn.is_daemons()
    }
}

// ---- the reader task ----

/// Handles reports and local events until the client is dropped. If the keeper dies, it continues with local
/// events only.
async fn serve(
    client: Weak<Client>,
    channel: Arc<AsyncFd<OwnedFd>>,
    mut locals: mpsc::UnboundedReceiver<LocalEvent>,
    mut buffer: Vec<u8>,
) {
    let mut refused = None;
    let mut blocked = false;
    loop {
        tokio::select! {
            biased;
            local = locals.recv() => match (local, client.upgrade()) {
                (Some(LocalEvent::Blocked), Some(_)) => blocked = true,
                (Some(local), Some(client)) => client.deliver(local),
                _ => return,
            },
            received = receive(&channel, &mut buffer) => {
                let (Ok((length, _)), Some(client)) = (received, client.upgrade()) else { break };
                if client.handle_message(&buffer[..length], &mut refused).is_err() {
                    break;
                }
            }
            writable = channel.writable(), if blocked => {
                let (Ok(mut ready), Some(client)) = (writable, client.upgrade()) else { break };
                if client.flush() {
                    blocked = false;
                } else {
                    ready.clear_ready();
                }
            }
        }
    }
    if let Some(client) = client.upgrade() {
        client.handle_keeper_death().await;
        // Close the signal stream, so that its receiver learns that the keeper is gone.
        client.lock().signal_sender = None;
    }
    while let (Some(local), Some(client)) = (locals.recv().await, client.upgrade()) {
        client.deliver(local);
    }
}

impl Client {
    /// Handles a message from the keeper. Any replies are batched into one message.
    fn handle_message(
        &self,
        message: &[u8],
        refused: &mut Option<(u32, u64)>,
    ) -> Result<(), wire::Malformed> {
        self.lock().corked = true;
        let result = self.handle_reports(message, refused);
        self.uncork(&mut self.lock());
        result
    }

    fn handle_reports(
        &self,
        message: &[u8],
        refused: &mut Option<(u32, u64)>,
    ) -> Result<(), wire::Malformed> {
        let mut records = Records::of(message)?;
        while let Some(report) = records.report()? {
            match report {
                Report::Entry { slot, generation, state, pid, .. } => {
                    match refused.take().filter(|r| r.0 == slot) {
                        Some((_, wanted)) if wanted != generation => self.fail_refused_start(slot, wanted),
                        Some(_) => self.lock().slots[slot as usize].pending_main_pid = None,
                        None => {}
                    }
                    self.handle_slot_state(slot, generation, state, pid);
                }
                Report::Refused { slot, generation } => *refused = Some((slot, generation)),
                Report::Orphans { count } => self.lock().orphans = count,
                Report::Signalled { signal } => {
                    if let Some(signals) = &self.lock().signal_sender {
                        let _ = signals.send(i32::from(signal));
                    }
                }
                Report::Ping => self.send_request(&mut self.lock(), &Order::Pong, Vec::new()),
                Report::Logs if self.turn.is_daemons() => self.logs_handed_over.notify_one(),
                // The keeper took the log pipes because this daemon did not answer. Ask for them back.
                Report::Logs => self.send_request(&mut self.lock(), &Order::Logs, Vec::new()),
                Report::Lease(standing) => self.lease.handle_status(standing),
                Report::Hello { .. }
                | Report::HeldDescriptors { .. }
                | Report::Bound { .. }
                | Report::End => {}
            }
        }
        Ok(())
    }

    /// Fails a start that the keeper refused because another generation occupies the slot.
    fn fail_refused_start(&self, slot: u32, generation: u64) {
        let mut table = self.lock();
        let place = &mut table.slots[slot as usize];
        if (place.generation, place.stage) == (generation, SlotState::Requested) {
            place.stage = SlotState::Idle;
            self.undefine(&mut table, slot);
            drop(table);
            let source = io::Error::other("a previous generation is still running");
            let error = SpawnError::Step { step: "start".to_owned(), source };
            self.call_sink(slot, generation, ProcessEvent::Failed(error));
        }
    }

    /// Handles the keeper's report of a slot's state.
    fn handle_slot_state(&self, slot: u32, generation: u64, state: State, pid: i32) {
        if state == KILLED_ON_ENTRY && self.retry_in_new_cgroup(slot, generation) {
            return;
        }
        if let State::Ended(_) = state {
            let mut table = self.lock();
            let place = table.slots.get_mut(slot as usize).filter(|p| p.generation == generation);
            if let Some(place) = place.filter(|place| place.stage == SlotState::Requested) {
                // If the process started and exited between two reports, only this PID links its sd_notify
                // messages to the service.
                place.pid = pid;
            }
            drop(table);
            self.flush_notify_messages();
        }
        let mut table = self.lock();
        let Some(place) = table.slots.get_mut(slot as usize).filter(|p| p.generation == generation) else {
            self.send_request(&mut table, &Order::Ack { slot, generation }, Vec::new());
            return;
        };
        let (path, role, before) = (place.path.clone(), place.role, place.stage);
        if let Some(defined) = &mut place.defined {
            (defined.in_flight, defined.retry) = (None, None);
        }
        match (place.pending_main_pid, state) {
            (Some(followed), _) if followed == pid => place.pending_main_pid = None,
            // This is the exit of the previous main process. The keeper has not handled the `Follow` request
            // yet.
            (Some(_), State::Ended(_)) => return,
            _ => {}
        }
        if before == SlotState::Requested && self.defer_for_stage(place, slot, state, pid) {
            if let Some(child) = table.children.get_mut(&path).filter(|c| c.generation == generation)
                && role == Role::Main
            {
                child.leader = pid;
            }
            return;
        }
        let refused = match std::mem::take(&mut place.staging) {
            Staging::Failed(error) => Some(*error),
            _ => None,
        };
        let mut events = Vec::with_capacity(2);
        let mut failed = false;
        match state {
            State::Running if before == SlotState::Requested => {
                (place.stage, place.pid) = (SlotState::Running, pid);
                events.push(ProcessEvent::Started { pid });
            }
            State::Running if before == SlotState::Running && place.pid != pid => {
                place.pid = pid;
                events.push(ProcessEvent::Started { pid });
            }
            State::Ended(_) if refused.is_some() => {
                events.extend(refused.map(ProcessEvent::Failed));
                failed = true;
            }
            State::Ended(status) if matches!(before, SlotState::Requested | SlotState::Running) => {
                if before == SlotState::Requested {
                    events.push(ProcessEvent::Started { pid });
                }
                events.push(ProcessEvent::Exited(status));
            }
            State::Failed { step, errno } if before == SlotState::Requested => {
                let why = place.defined.as_ref().map(|d| program::start_error(&d.details, step, errno));
                events.extend(why.map(ProcessEvent::Failed));
            }
            _ => return,
        }
        let over = !matches!(state, State::Running);
        if over {
            place.stage = SlotState::Idle;
            place.ack_due = true;
            self.undefine(&mut table, slot);
            if role != Role::Main {
                self.ack_if_due(&mut table, slot);
            }
        }
        if role == Role::Main
            && let Some(child) = table.children.get_mut(&path).filter(|c| c.generation == generation)
        {
            child.killed = state == State::Ended(ExitStatus::Signal(libc::SIGKILL));
            if before == SlotState::Requested && pid > 0 {
                child.leader = pid;
            }
        }
        drop(table);
        for event in events {
            self.call_sink(slot, generation, event);
        }
        match (role, state) {
            (Role::Main, State::Ended(_)) if !failed => self.handle_main_exit(slot, &path, generation),
            (Role::Main, State::Running) => self.finish_start(slot),
            _ => {}
        }
        let mut table = self.lock();
        let place = &table.slots[slot as usize];
        let same = place.generation == generation && *place.path == *path && place.stage == SlotState::Idle;
        // Free a slot that will not be used again: it belongs to a helper, or its service has been forgotten.
        if over && same && (role != Role::Main || !table.children.contains_key(&path)) {
            self.release_slot(&mut table, slot);
        }
    }

    /// Delivers the pending sd_notify messages. They must come before a process's exit, because they may give
    /// the reason for it or name a new main process.
    fn flush_notify_messages(&self) {
        if let Some(hear) = self.notify_flush.get() {
            hear();
        }
    }

    /// Releases what was needed only for the start, now that the main process has executed its program.
    fn finish_start(&self, slot: u32) {
        if self.cgroups.is_none() {
            // The process may have sent sd_notify messages before its PID was known.
            self.flush_notify_messages();
        }
        self.retire_stale_cgroups();
        let mut table = self.lock();
        self.undefine(&mut table, slot);
        let child = table.children.get(&table.slots[slot as usize].path);
        child.and_then(|child| child.group.as_ref()).inspect(|group| group.open_ahead());
    }

    /// Drops a slot's definition, and closes the keeper's copy if that is a file.
    fn undefine(&self, table: &mut Table, slot: u32) {
        if table.slots[slot as usize].defined.take().is_some_and(|defined| defined.in_file) {
            self.send_request(table, &Order::Undefine { slot }, Vec::new());
        }
    }

    /// Returns true if the start is waiting for the stage's outcome. The keeper's report is then deferred
    /// until that outcome arrives.
    fn defer_for_stage(&self, entry: &mut Slot, slot: u32, state: State, pid: i32) -> bool {
        if !matches!(state, State::Running | State::Ended(_)) {
            return false;
        }
        let generation = entry.generation;
        let on = match std::mem::take(&mut entry.staging) {
            Staging::Waiting(watch) => {
                let inbox = self.inbox.clone();
                tokio::spawn(async move {
                    let outcome = watch.outcome().await;
                    let _ = inbox.send(LocalEvent::StageFinished(slot, generation, outcome));
                });
                Staging::Watched
            }
            other @ (Staging::Watched | Staging::Exited(_)) => other,
            other @ (Staging::None | Staging::Failed(_)) => {
                entry.staging = other;
                return false;
            }
        };
        entry.pid = pid;
        entry.staging = if matches!(state, State::Ended(_)) { Staging::Exited(state) } else { on };
        true
    }

    fn handle_stage_outcome(&self, slot: u32, generation: u64, outcome: Outcome) {
        let mut table = self.lock();
        let Some(place) = table.slots.get_mut(slot as usize).filter(|p| p.generation == generation) else {
            return;
        };
        let (before, pid) = (std::mem::take(&mut place.staging), place.pid);
        match outcome {
            Outcome::Executed if matches!(before, Staging::Watched) => {
                place.stage = SlotState::Running;
                let role = place.role;
                drop(table);
                self.call_sink(slot, generation, ProcessEvent::Started { pid });
                if role == Role::Main {
                    self.finish_start(slot);
                }
                return;
            }
            Outcome::Executed | Outcome::Died => {}
            Outcome::Failed(why) => {
                let error = place.defined.take().map(|d| why(&d.details));
                place.staging = error.map_or(Staging::None, |error| Staging::Failed(Box::new(error)));
            }
        }
        drop(table);
        if let Staging::Exited(state) = before {
            self.handle_slot_state(slot, generation, state, pid);
        }
    }

    /// Handles the exit of a main process. Delivers `Emptied` immediately, or once the remaining processes
    /// are gone.
    fn handle_main_exit(&self, slot: u32, path: &Arc<str>, generation: u64) {
        let mut table = self.lock();
        let Some(child) = table.children.get_mut(path).filter(|c| c.generation == generation) else { return };
        if child.stop_command != StopCommand::NotRunning {
            child.stop_command = StopCommand::MainExited;
            return;
        }
        let left = match child.kill {
            KillMode::Process => {
                self.spare_leftovers(path, child);
                None
            }
            KillMode::Mixed | KillMode::Group => {
                Some(self.process_set(path, child)).filter(|left| !left.is_empty())
            }
        };
        let Some(left) = left else {
            child.empty = child.kill != KillMode::Process;
            drop(table);
            self.call_sink(slot, generation, ProcessEvent::Emptied);
            return;
        };
        let kill = !child.all_signalled;
        drop(table);
        if let Some(told) = left.describe().filter(|_| kill) {
            let hear = self.leftovers.locked().clone();
            hear.inspect(|hear| hear(generation, told));
        }
        let (inbox, path) = (self.inbox.clone(), path.clone());
        tokio::spawn(async move {
            left.wait_until_empty(kill).await;
            let _ = inbox.send(LocalEvent::Emptied(path, generation));
        });
    }

    fn deliver(&self, local: LocalEvent) {
        match local {
            LocalEvent::Blocked => {}
            LocalEvent::StartFailed(mut sink, error) => sink(ProcessEvent::Failed(error)),
            LocalEvent::Emptied(path, generation) => {
                let slot = {
                    let mut table = self.lock();
                    if let Some(child) = table.children.get_mut(&path).filter(|c| c.generation == generation)
                    {
                        child.empty = true;
                    }
                    table.find(&path, Role::Main)
                };
                if let Some(slot) = slot {
                    self.call_sink(slot, generation, ProcessEvent::Emptied);
                }
            }
            LocalEvent::Adopted(slot, generation, ended) => {
                if ended.is_some() {
                    self.flush_notify_messages();
                }
                let (path, pid) = {
                    let mut table = self.lock();
                    self.mark_exit_delivered(&mut table, slot, generation);
                    (table.slots[slot as usize].path.clone(), table.slots[slot as usize].pid)
                };
                self.call_sink(slot, generation, ProcessEvent::Started { pid });
                if let Some(status) = ended {
                    self.call_sink(slot, generation, ProcessEvent::Exited(status));
                    self.handle_main_exit(slot, &path, generation);
                }
            }
            LocalEvent::StageFinished(slot, generation, outcome) => {
                self.handle_stage_outcome(slot, generation, outcome)
            }
            LocalEvent::StopCommandFinished(path, generation) => {
                let slot = self.lock().find(&path, Role::Main);
                if let Some(slot) = slot {
                    self.handle_main_exit(slot, &path, generation);
                }
            }
            LocalEvent::Launch(launch) => self.launch(launch),
            LocalEvent::Prepared(path, generation, role, file) => {
                self.resume_prepared_start(&path, generation, role, file)
            }
            LocalEvent::Call(done) => done(),
        }
    }

    /// Calls the sink of a slot without holding the lock.
    fn call_sink(&self, slot: u32, generation: u64, event: ProcessEvent) {
        let sink = |table: &mut Table| {
            let place = table.slots.get_mut(slot as usize).filter(|p| p.generation == generation);
            place.and_then(|p| p.sink.take())
        };
        let Some(mut called) = sink(&mut self.lock()) else { return };
        called(event);
        let mut table = self.lock();
        let place =
            table.slots.get_mut(slot as usize).filter(|p| p.generation == generation && p.sink.is_none());
        if let Some(place) = place {
            place.sink = Some(called);
        }
    }

    /// See [`super::Os::begin_shutdown`].
    pub fn begin_shutdown(&self) {
        let mut table = self.lock();
        if table.remover.is_none() && self.cgroups.is_some() {
            table.remover = Remover::start();
        }
    }

    /// Removes the cgroups of previous generations.
    fn retire_stale_cgroups(&self) {
        let stale = std::mem::take(&mut self.lock().stale);
        stale.into_iter().for_each(Group::retire);
    }

    /// Resolves when the keeper has handed the log pipes back.
    pub async fn log_turn(&self) {
        self.logs_handed_over.notified().await;
    }
}

fn open_own_binary() -> io::Result<Arc<OwnedFd>> {
    use std::os::unix::fs::OpenOptionsExt;
    let mut options = std::fs::File::options();
    let file = options.read(true).custom_flags(libc::O_PATH).open("/proc/self/exe")?;
    Ok(Arc::new(file.into()))
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client")
            .field("keeper", &self.keeper)
            .field("cgroups", &self.cgroups)
            .finish_non_exhaustive()
    }
}

impl Client {
    /// Closes the channel. The keeper of a host program then stops its services, unless it is configured to
    /// keep them.
    pub fn close_channel(&self) {
        // SAFETY: the call takes no pointers, and the socket is open.
        unsafe { libc::shutdown(self.channel.get_ref().as_raw_fd(), libc::SHUT_RDWR) };
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.close_channel();
    }
}

/// How long [`super::Os::connect`] waits for the keeper's snapshot.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
