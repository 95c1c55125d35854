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
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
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
use super::slots::{Commanded, Slot, Stage, Staging, Table};
use super::socket::{Descriptor, malformed, receive, set_nonblocking};
use super::stage::Outcome;
use super::{ExitStatus, Found, Launch, ProcessEvent, Role, Sink, SpawnError, program};
use crate::plan::KillMode;

pub(super) struct Client {
    pub channel: Arc<AsyncFd<OwnedFd>>,
    pub keeper: i32,
    pub turn: Turn,
    /// Notified when the keeper hands the log pipes to this daemon.
    pub turned: Notify,
    pub cgroups: Option<Cgroups>,
    pub held_sockets: HeldSockets,
    pub limits: Limits,
    /// This program's binary, which runs the stage. `None` if woodward is a shared library in another
    /// program.
    pub exe: Option<Arc<OwnedFd>>,
    pub state: Mutex<Table>,
    pub inbox: mpsc::UnboundedSender<Local>,
    pub runtime: tokio::runtime::Handle,
    pub found: Vec<Found>,
    /// The index of each path in `found`.
    found_at: HashMap<Arc<str>, usize>,
    /// Whether spared processes from an earlier run are still alive.
    pub alone: bool,
    pub lease: lease::Watch,
    /// Delivers the pending sd_notify messages.
    pub hear: OnceLock<Box<dyn Fn() + Send + Sync>>,
    /// The callback set by [`super::Os::on_leftovers`].
    leftovers: Mutex<Option<Arc<Hear>>>,
}

/// The state of a start whose process was killed before its first instruction.
const KILLED_ON_ENTRY: State = State::Failed { step: Step::Cgroup as u8, errno: wire::KILLED_ON_ENTRY };

type Hear = dyn Fn(u64, String) + Send + Sync;

/// An event that the client sends to its own task.
pub(super) enum Local {
    /// Requests are queued because the channel is full.
    Blocked,
    /// A start failed before it reached the keeper.
    Refused(Sink, SpawnError),
    /// All processes of this generation have exited.
    Emptied(Arc<str>, u64),
    /// A found main process has been given a sink. Includes its exit status if it has exited.
    Adopted(u32, u64, Option<ExitStatus>),
    /// The stage of a start has reported its outcome.
    Staged(u32, u64, Outcome),
    /// A stop command has finished, and the main process exited while it ran.
    Uncommanded(Arc<str>, u64),
    /// The previous generation's processes are gone, so this start can proceed.
    Launch(Launch),
    /// The file systems that a start has waited for have responded.
    Prepared(Arc<str>, u64, Role, Result<PathBuf, SpawnError>),
    /// A callback to run on the task.
    Call(Box<dyn FnOnce() + Send>),
}

/// The processes of a generation, tracked by cgroup or, without cgroups, by process tree.
pub(super) enum Left {
    Group(Group),
    ProcessTree(ProcessTree),
}

impl Left {
    pub fn is_nothing(&self) -> bool {
        match self {
            Left::Group(group) => group.is_empty(),
            Left::ProcessTree(process_tree) => process_tree.left().is_ok_and(|left| left.is_empty()),
        }
    }

    /// Describes the processes briefly, as in `nginx, pid 4711, and 3 more`. Returns `None` if they are
    /// already exiting.
    fn told(&self) -> Option<String> {
        process_tree::told(match self {
            Left::Group(group) => group.all_processes(),
            Left::ProcessTree(process_tree) => process_tree.members(),
        })
    }

    /// Waits until no process is left. With `kill`, it keeps killing them meanwhile.
    pub async fn emptied(self, kill: bool) {
        match self {
            Left::Group(group) => group.emptied(kill).await,
            Left::ProcessTree(process_tree) => process_tree.emptied(kill).await,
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
                        found.extend(table.enter(slot, generation, state, pid, name));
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
        let mut alone = false;
        if let Some(cgroups) = &cgroups {
            let term = standing.filter(|standing| standing.fired == 0).map(|standing| standing.term);
            let has_right = |tree: &str| bound.iter().any(|(name, of)| **name == *tree && Some(*of) == term);
            let kept;
            (kept, alone) = sweep(cgroups, &found, has_right).await;
            table.found_groups = found.iter().map(|found| found.path.clone()).zip(kept).collect();
        }
        let (inbox, locals) = mpsc::unbounded_channel();
        let (signals, receiver) = mpsc::unbounded_channel();
        (table.signals, table.receiver) = (Some(signals), Some(receiver));
        let lease = lease::Watch::new(keeper, standing, bound, cgroups.as_ref());
        let client = Arc::new(Client {
            channel: channel.clone(),
            keeper,
            turn: Turn::map(&page)?,
            turned: Notify::new(),
            cgroups,
            held_sockets: HeldSockets::of(held),
            limits,
            exe: hosted::can_be_staged().then(own_program).transpose()?,
            state: Mutex::new(table),
            inbox,
            runtime: tokio::runtime::Handle::current(),
            found_at: found.iter().enumerate().map(|(at, found)| (found.path.clone(), at)).collect(),
            found,
            alone,
            lease,
            hear: OnceLock::new(),
            leftovers: Mutex::default(),
        });
        {
            let mut table = client.lock();
            if let Some(Ok(file)) = client.cgroups.as_ref().map(Cgroups::kill_file) {
                client.order(&mut table, &Order::Cgroup, vec![Descriptor::Own(file)]);
            }
            client.order(&mut table, &Order::Logs, Vec::new());
            client.tidy_helpers(&mut table);
        }
        tokio::spawn(serve(Arc::downgrade(&client), channel, locals, buffer));
        Ok(client)
    }

    /// Kills the helper processes of an earlier daemon and frees their slots, because nothing waits for them
    /// any more.
    fn tidy_helpers(&self, table: &mut Table) {
        for slot in 0..table.slots.len() as u32 {
            let Slot { role, generation, stage, .. } = table.slots[slot as usize];
            match (role, stage) {
                (Role::Main, _) => {}
                (_, Stage::Asked | Stage::Running) => {
                    let signal = libc::SIGKILL as u8;
                    self.order(table, &Order::Signal { slot, generation, signal, group: true }, Vec::new());
                }
                (_, Stage::Idle | Stage::Ended) if !table.free.contains(&slot) => {
                    self.order(table, &Order::Ack { slot, generation }, Vec::new());
                    self.release(table, slot);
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
async fn sweep(cgroups: &Cgroups, found: &[Found], has_right: impl Fn(&str) -> bool) -> (Vec<Group>, bool) {
    let kept = cgroups.groups_of(found.iter().map(|f| (&*f.path, f.generation)));
    let living = found.iter().zip(&kept).filter(|(found, _)| found.ended.is_none() && found.pid > 0);
    living.for_each(|(found, group)| group.take_in(found.pid));
    let all = cgroups.all();
    let mut alone = cgroup::left_alone(&all, |group| {
        cgroups.place(group.directory()).is_some_and(|place| place.split('/').next().is_some_and(&has_right))
    });
    alone.retain(|group| !kept.contains(group));
    let themselves: HashSet<&Path> = kept.iter().chain(&alone).map(Group::directory).collect();
    let above: HashSet<&Path> = themselves.iter().flat_map(|dir| dir.ancestors()).collect();
    for group in all.iter().skip(1).rev() {
        let is_theirs = above.contains(group.directory())
            || group.directory().ancestors().any(|dir| themselves.contains(dir));
        if !is_theirs {
            group.emptied(true).await;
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
    pub fn found_as(&self, path: &str, generation: u64) -> Option<&Found> {
        self.found_of(path).filter(|found| found.generation == generation)
    }

    /// Returns the main process that an earlier daemon started for this path.
    pub fn found_of(&self, path: &str) -> Option<&Found> {
        self.found.get(*self.found_at.get(path)?)
    }

    pub fn on_leftovers(&self, hear: Arc<Hear>) {
        *self.leftovers.lock().unwrap_or_else(PoisonError::into_inner) = Some(hear);
    }

    pub fn orphans(&self) -> u64 {
        self.lock().orphans
    }

    pub fn signals(&self) -> mpsc::UnboundedReceiver<i32> {
        self.lock().receiver.take().unwrap_or_else(|| mpsc::unbounded_channel().1)
    }

    /// Returns the path and generation that a process belongs to. A main process is recognized even after it
    /// has exited, until its exit has been handled.
    pub fn owner(&self, pid: i32) -> Option<(Arc<str>, u64)> {
        self.owner_by_group(pid).or_else(|| {
            let table = self.lock();
            let place = table.slots.iter().find(|p| p.pid == pid && pid > 0 && p.stage != Stage::Idle)?;
            Some((place.path.clone(), place.generation))
        })
    }

    /// Returns whether there may be a new process whose PID has not been reported yet. This matters only
    /// without cgroups, where nothing else identifies its service.
    pub fn is_starting(&self) -> bool {
        self.cgroups.is_none() && self.lock().slots.iter().any(|place| place.stage == Stage::Asked)
    }

    fn owner_by_group(&self, pid: i32) -> Option<(Arc<str>, u64)> {
        let place = self.cgroups.as_ref().map(|c| c.owner(pid));
        let table = self.lock();
        match place {
            Some(place) => table.child_at(&place?),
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
    pub fn share(&self, fifo: OwnedFd, segment: OwnedFd) -> u32 {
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
            self.order(&mut table, &Order::Log { slot }, both);
        }
        slot
    }

    /// Unregisters a log pipe that has been closed.
    pub fn withdraw(&self, slot: u32) {
        let mut table = self.lock();
        if let Some(used) = table.logs.get_mut(slot as usize) {
            *used = false;
            self.order(&mut table, &Order::DropLog { slot }, Vec::new());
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
    mut locals: mpsc::UnboundedReceiver<Local>,
    mut buffer: Vec<u8>,
) {
    let mut refused = None;
    let mut blocked = false;
    loop {
        tokio::select! {
            biased;
            local = locals.recv() => match (local, client.upgrade()) {
                (Some(Local::Blocked), Some(_)) => blocked = true,
                (Some(local), Some(client)) => client.deliver(local),
                _ => return,
            },
            received = receive(&channel, &mut buffer) => {
                let (Ok((length, _)), Some(client)) = (received, client.upgrade()) else { break };
                if client.read(&buffer[..length], &mut refused).is_err() {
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
        client.unguarded().await;
        // Close the signal stream, so that its receiver learns that the keeper is gone.
        client.lock().signals = None;
    }
    while let (Some(local), Some(client)) = (locals.recv().await, client.upgrade()) {
        client.deliver(local);
    }
}

impl Client {
    /// Handles a message from the keeper. Any replies are batched into one message.
    fn read(&self, message: &[u8], refused: &mut Option<(u32, u64)>) -> Result<(), wire::Malformed> {
        self.lock().corked = true;
        let result = self.read_records(message, refused);
        self.uncork(&mut self.lock());
        result
    }

    fn read_records(&self, message: &[u8], refused: &mut Option<(u32, u64)>) -> Result<(), wire::Malformed> {
        let mut records = Records::of(message)?;
        while let Some(report) = records.report()? {
            match report {
                Report::Entry { slot, generation, state, pid, .. } => {
                    match refused.take().filter(|r| r.0 == slot) {
                        Some((_, wanted)) if wanted != generation => self.refuse(slot, wanted),
                        Some(_) => self.lock().slots[slot as usize].followed = None,
                        None => {}
                    }
                    self.entry(slot, generation, state, pid);
                }
                Report::Refused { slot, generation } => *refused = Some((slot, generation)),
                Report::Orphans { count } => self.lock().orphans = count,
                Report::Signalled { signal } => {
                    if let Some(signals) = &self.lock().signals {
                        let _ = signals.send(i32::from(signal));
                    }
                }
                Report::Ping => self.order(&mut self.lock(), &Order::Pong, Vec::new()),
                Report::Logs if self.turn.is_daemons() => self.turned.notify_one(),
                // The keeper took the log pipes because this daemon did not answer. Ask for them back.
                Report::Logs => self.order(&mut self.lock(), &Order::Logs, Vec::new()),
                Report::Lease(standing) => self.lease.heard(standing),
                Report::Hello { .. }
                | Report::HeldDescriptors { .. }
                | Report::Bound { .. }
                | Report::End => {}
            }
        }
        Ok(())
    }

    /// Fails a start that the keeper refused because another generation occupies the slot.
    fn refuse(&self, slot: u32, generation: u64) {
        let mut table = self.lock();
        let place = &mut table.slots[slot as usize];
        if (place.generation, place.stage) == (generation, Stage::Asked) {
            place.stage = Stage::Idle;
            self.undefine(&mut table, slot);
            drop(table);
            let source = io::Error::other("a previous generation is still running");
            let error = SpawnError::Step { step: "start".to_owned(), source };
            self.tell(slot, generation, ProcessEvent::Failed(error));
        }
    }

    /// Handles the keeper's report of a slot's state.
    fn entry(&self, slot: u32, generation: u64, state: State, pid: i32) {
        if state == KILLED_ON_ENTRY && self.start_again(slot, generation) {
            return;
        }
        if let State::Ended(_) = state {
            let mut table = self.lock();
            let place = table.slots.get_mut(slot as usize).filter(|p| p.generation == generation);
            if let Some(place) = place.filter(|place| place.stage == Stage::Asked) {
                // If the process started and exited between two reports, only this PID links its sd_notify
                // messages to the service.
                place.pid = pid;
            }
            drop(table);
            self.hear_words();
        }
        let mut table = self.lock();
        let Some(place) = table.slots.get_mut(slot as usize).filter(|p| p.generation == generation) else {
            self.order(&mut table, &Order::Ack { slot, generation }, Vec::new());
            return;
        };
        let (path, role, before) = (place.path.clone(), place.role, place.stage);
        if let Some(defined) = &mut place.defined {
            (defined.under_way, defined.again) = (None, None);
        }
        match (place.followed, state) {
            (Some(followed), _) if followed == pid => place.followed = None,
            // This is the exit of the previous main process. The keeper has not handled the `Follow` request
            // yet.
            (Some(_), State::Ended(_)) => return,
            _ => {}
        }
        if before == Stage::Asked && self.is_on_stage(place, slot, state, pid) {
            if let Some(child) = table.children.get_mut(&path).filter(|c| c.generation == generation)
                && role == Role::Main
            {
                child.leader = pid;
            }
            return;
        }
        let refused = match std::mem::take(&mut place.staging) {
            Staging::Refused(error) => Some(*error),
            _ => None,
        };
        let mut events = Vec::with_capacity(2);
        let mut failed = false;
        match state {
            State::Running if before == Stage::Asked => {
                (place.stage, place.pid) = (Stage::Running, pid);
                events.push(ProcessEvent::Started { pid });
            }
            State::Running if before == Stage::Running && place.pid != pid => {
                place.pid = pid;
                events.push(ProcessEvent::Started { pid });
            }
            State::Ended(_) if refused.is_some() => {
                events.extend(refused.map(ProcessEvent::Failed));
                failed = true;
            }
            State::Ended(status) if matches!(before, Stage::Asked | Stage::Running) => {
                if before == Stage::Asked {
                    events.push(ProcessEvent::Started { pid });
                }
                events.push(ProcessEvent::Exited(status));
            }
            State::Failed { step, errno } if before == Stage::Asked => {
                let why = place.defined.as_ref().map(|d| program::explain(&d.attempt, step, errno));
                events.extend(why.map(ProcessEvent::Failed));
            }
            _ => return,
        }
        let over = !matches!(state, State::Running);
        if over {
            place.stage = Stage::Idle;
            place.owed = true;
            self.undefine(&mut table, slot);
            if role != Role::Main {
                self.settle(&mut table, slot);
            }
        }
        if role == Role::Main
            && let Some(child) = table.children.get_mut(&path).filter(|c| c.generation == generation)
        {
            child.killed = state == State::Ended(ExitStatus::Signal(libc::SIGKILL));
            if before == Stage::Asked && pid > 0 {
                child.leader = pid;
            }
        }
        drop(table);
        for event in events {
            self.tell(slot, generation, event);
        }
        match (role, state) {
            (Role::Main, State::Ended(_)) if !failed => self.main_ended(slot, &path, generation),
            (Role::Main, State::Running) => self.executed(slot),
            _ => {}
        }
        let mut table = self.lock();
        let place = &table.slots[slot as usize];
        let same = place.generation == generation && *place.path == *path && place.stage == Stage::Idle;
        // Free a slot that will not be used again: it belongs to a helper, or its service has been forgotten.
        if over && same && (role != Role::Main || !table.children.contains_key(&path)) {
            self.release(&mut table, slot);
        }
    }

    /// Delivers the pending sd_notify messages. They must come before a process's exit, because they may give
    /// the reason for it or name a new main process.
    fn hear_words(&self) {
        if let Some(hear) = self.hear.get() {
            hear();
        }
    }

    /// Releases what was needed only for the start, now that the main process has executed its program.
    fn executed(&self, slot: u32) {
        if self.cgroups.is_none() {
            // The process may have sent sd_notify messages before its PID was known.
            self.hear_words();
        }
        self.tidy();
        let mut table = self.lock();
        self.undefine(&mut table, slot);
        let child = table.children.get(&table.slots[slot as usize].path);
        child.and_then(|child| child.group.as_ref()).inspect(|group| group.open_ahead());
    }

    /// Drops a slot's definition, and closes the keeper's copy if that is a file.
    fn undefine(&self, table: &mut Table, slot: u32) {
        if table.slots[slot as usize].defined.take().is_some_and(|defined| defined.in_file) {
            self.order(table, &Order::Undefine { slot }, Vec::new());
        }
    }

    /// Returns true if the start is waiting for the stage's outcome. The keeper's report is then deferred
    /// until that outcome arrives.
    fn is_on_stage(&self, place: &mut Slot, slot: u32, state: State, pid: i32) -> bool {
        if !matches!(state, State::Running | State::Ended(_)) {
            return false;
        }
        let generation = place.generation;
        let on = match std::mem::take(&mut place.staging) {
            Staging::Waiting(watch) => {
                let inbox = self.inbox.clone();
                tokio::spawn(async move {
                    let outcome = watch.outcome().await;
                    let _ = inbox.send(Local::Staged(slot, generation, outcome));
                });
                Staging::Watched
            }
            other @ (Staging::Watched | Staging::Over(_)) => other,
            other @ (Staging::None | Staging::Refused(_)) => {
                place.staging = other;
                return false;
            }
        };
        place.pid = pid;
        place.staging = if matches!(state, State::Ended(_)) { Staging::Over(state) } else { on };
        true
    }

    fn staged(&self, slot: u32, generation: u64, outcome: Outcome) {
        let mut table = self.lock();
        let Some(place) = table.slots.get_mut(slot as usize).filter(|p| p.generation == generation) else {
            return;
        };
        let (before, pid) = (std::mem::take(&mut place.staging), place.pid);
        match outcome {
            Outcome::Executed if matches!(before, Staging::Watched) => {
                place.stage = Stage::Running;
                let role = place.role;
                drop(table);
                self.tell(slot, generation, ProcessEvent::Started { pid });
                if role == Role::Main {
                    self.executed(slot);
                }
                return;
            }
            Outcome::Executed | Outcome::Died => {}
            Outcome::Failed(why) => {
                let error = place.defined.take().map(|d| why(&d.attempt));
                place.staging = error.map_or(Staging::None, |error| Staging::Refused(Box::new(error)));
            }
        }
        drop(table);
        if let Staging::Over(state) = before {
            self.entry(slot, generation, state, pid);
        }
    }

    /// Handles the exit of a main process. Delivers `Emptied` immediately, or once the remaining processes
    /// are gone.
    fn main_ended(&self, slot: u32, path: &Arc<str>, generation: u64) {
        let mut table = self.lock();
        let Some(child) = table.children.get_mut(path).filter(|c| c.generation == generation) else { return };
        if child.commanded != Commanded::No {
            child.commanded = Commanded::Ended;
            return;
        }
        let left = match child.kill {
            KillMode::Process => {
                self.leave_alone(path, child);
                None
            }
            KillMode::Mixed | KillMode::Group => {
                Some(self.left(path, child)).filter(|left| !left.is_nothing())
            }
        };
        let Some(left) = left else {
            child.empty = child.kill != KillMode::Process;
            drop(table);
            self.tell(slot, generation, ProcessEvent::Emptied);
            return;
        };
        let kill = !child.asked;
        drop(table);
        if let Some(told) = left.told().filter(|_| kill) {
            let hear = self.leftovers.lock().unwrap_or_else(PoisonError::into_inner).clone();
            hear.inspect(|hear| hear(generation, told));
        }
        let (inbox, path) = (self.inbox.clone(), path.clone());
        tokio::spawn(async move {
            left.emptied(kill).await;
            let _ = inbox.send(Local::Emptied(path, generation));
        });
    }

    fn deliver(&self, local: Local) {
        match local {
            Local::Blocked => {}
            Local::Refused(mut sink, error) => sink(ProcessEvent::Failed(error)),
            Local::Emptied(path, generation) => {
                let slot = {
                    let mut table = self.lock();
                    if let Some(child) = table.children.get_mut(&path).filter(|c| c.generation == generation)
                    {
                        child.empty = true;
                    }
                    table.find(&path, Role::Main)
                };
                if let Some(slot) = slot {
                    self.tell(slot, generation, ProcessEvent::Emptied);
                }
            }
            Local::Adopted(slot, generation, ended) => {
                if ended.is_some() {
                    self.hear_words();
                }
                let (path, pid) = {
                    let mut table = self.lock();
                    self.note_end(&mut table, slot, generation);
                    (table.slots[slot as usize].path.clone(), table.slots[slot as usize].pid)
                };
                self.tell(slot, generation, ProcessEvent::Started { pid });
                if let Some(status) = ended {
                    self.tell(slot, generation, ProcessEvent::Exited(status));
                    self.main_ended(slot, &path, generation);
                }
            }
            Local::Staged(slot, generation, outcome) => self.staged(slot, generation, outcome),
            Local::Uncommanded(path, generation) => {
                let slot = self.lock().find(&path, Role::Main);
                if let Some(slot) = slot {
                    self.main_ended(slot, &path, generation);
                }
            }
            Local::Launch(launch) => self.launch(launch),
            Local::Prepared(path, generation, role, file) => self.prepared(&path, generation, role, file),
            Local::Call(done) => done(),
        }
    }

    /// Calls the sink of a slot without holding the lock.
    fn tell(&self, slot: u32, generation: u64, event: ProcessEvent) {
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

    /// See [`super::Os::ending`].
    pub fn ending(&self) {
        let mut table = self.lock();
        if table.remover.is_none() && self.cgroups.is_some() {
            table.remover = Remover::start();
        }
    }

    /// Removes the cgroups of previous generations.
    fn tidy(&self) {
        let stale = std::mem::take(&mut self.lock().stale);
        stale.into_iter().for_each(Group::retire);
    }

    /// Resolves when the keeper has handed the log pipes back.
    pub async fn log_turn(&self) {
        self.turned.notified().await;
    }
}

fn own_program() -> io::Result<Arc<OwnedFd>> {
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
    pub fn leave(&self) {
        // SAFETY: the call takes no pointers, and the socket is open.
        unsafe { libc::shutdown(self.channel.get_ref().as_raw_fd(), libc::SHUT_RDWR) };
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.leave();
    }
}

/// How long [`super::Os::connect`] waits for the keeper's snapshot.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
