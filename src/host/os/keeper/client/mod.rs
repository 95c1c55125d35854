//! The keeper client: a slot table that mirrors the keeper's, and one task that reads the channel.
//!
//! Calls on [`crate::os::Os`] send their requests immediately, or queue them while the channel is
//! full. The task delivers the keeper's reports and local events, such as a missing program or an
//! emptied cgroup. It delivers them in order and without holding the lock, so a sink may call back
//! into the client.
//!
//! ```text
//! slot:        idle ─launch─► requested ─Running─► running ─Ended─► idle        requested ─Failed─► idle
//! generation:  main process exits ─► processes left? ─yes─► kill, or signal in an orderly stop ─► Emptied
//! ```

mod connect;
#[cfg(feature = "full")]
pub(crate) mod leftovers;
mod lifecycle;
mod reader;
pub(crate) mod remaining;
mod sparing;

use std::collections::HashMap;
use std::fmt;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tokio::io::unix::AsyncFd;
use tokio::sync::{Notify, mpsc};
use woodward_keeper::drain::Turn;
use woodward_keeper::wire::{self, Order};
use woodward_model::util::sync::Locked;

use super::slots::{SlotState, Table};
use super::socket::Descriptor;
use crate::os::cgroups::cgroup::{Cgroups, Group};
use crate::os::cgroups::limits::Limits;
use crate::os::cgroups::remover::Remover;
use crate::os::channels::held_sockets::HeldSockets;
use crate::os::failover::lease;
use crate::os::process::process_tree::{self, ProcessTree};
use crate::os::stage::Outcome;
use crate::os::{ExitStatus, Found, Launch, Role, Sink, SpawnError};

pub(in crate::os) struct Client {
    pub channel: Arc<AsyncFd<OwnedFd>>,
    pub keeper: i32,
    pub turn: Turn,
    /// Notified when the keeper hands the log pipes to this daemon.
    pub logs_handed_over: Notify,
    pub cgroups: Option<Cgroups>,
    pub held_sockets: HeldSockets,
    pub limits: Limits,
    /// The executable that runs the stage. `None` if woodward is a shared library and
    /// `woodward-keeper` was not found.
    pub exe: Option<Arc<OwnedFd>>,
    pub state: Mutex<Table>,
    pub inbox: mpsc::UnboundedSender<LocalEvent>,
    pub runtime: tokio::runtime::Handle,
    pub found: Vec<Found>,
    /// The index of each path in `found`.
    found_index: HashMap<Arc<str>, usize>,
    /// The latest hook of each service that an earlier daemon started, by path.
    pub found_hooks: HashMap<Arc<str>, Found>,
    /// Whether spared processes from an earlier run are still alive.
    pub has_spared: bool,
    pub lease: lease::LeaseTracker,
    /// Delivers the pending sd_notify messages of the service with the given path.
    pub notify_flush: OnceLock<Box<NotifyFlush>>,
    /// While `READY=1` is kept from the service manager: whether it is due.
    pub deferred_readiness: Mutex<Option<bool>>,
    /// The callback set by [`crate::os::Os::on_leftovers`].
    leftovers: Mutex<Option<Arc<LeftoversCallback>>>,
}

/// How long [`crate::os::Os::connect`] waits for the keeper's snapshot.
pub(in crate::os) const TIMEOUT: Duration = Duration::from_secs(10);

type LeftoversCallback = dyn Fn(u64, String) + Send + Sync;
type NotifyFlush = dyn Fn(&str) + Send + Sync;

/// An event that the client sends to its own task.
pub(in crate::os) enum LocalEvent {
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
pub(in crate::os) enum ProcessSet {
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

    /// Sends a signal to each process once.
    fn signal(&self, signal: i32) {
        match self {
            ProcessSet::Group(group) => group.signal(signal),
            ProcessSet::ProcessTree(process_tree) => {
                for pid in process_tree.members() {
                    woodward_keeper::kill(pid, signal, false);
                }
            }
        }
    }

    /// Waits until no process is left. With `kill`, it keeps killing them meanwhile.
    pub async fn wait_until_empty(self, kill: bool) {
        match self {
            ProcessSet::Group(group) => group.wait_until_empty(kill).await,
            ProcessSet::ProcessTree(process_tree) => process_tree.wait_until_empty(kill).await,
        }
    }
}

impl Client {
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

    pub fn signals(&self) -> mpsc::UnboundedReceiver<i32> {
        self.lock().signal_receiver.take().unwrap_or_else(|| mpsc::unbounded_channel().1)
    }

    /// Returns the path and generation that a process belongs to. A main process is recognized even
    /// after it has exited, until its exit has been handled.
    pub fn owner(&self, pid: i32) -> Option<(Arc<str>, u64)> {
        self.owner_by_group(pid).or_else(|| {
            let table = self.lock();
            let place = table
                .slots
                .iter()
                .find(|p| p.pid == pid && pid > 0 && p.stage != SlotState::Idle)?;
            Some((place.path.clone(), place.generation))
        })
    }

    /// Returns whether there may be a new process whose PID has not been reported yet. This matters
    /// only without cgroups, where nothing else identifies its service.
    pub fn may_have_unknown_pid(&self) -> bool {
        self.cgroups.is_none()
            && self.lock().slots.iter().any(|place| place.stage == SlotState::Requested)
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

    /// Registers a log pipe with the keeper, which drains it while the daemon is down. Returns the
    /// slot to pass to [`Client::unregister_log_pipe`].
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
            // The keeper was never given the pipes beyond its table, and treats their slots as
            // malformed.
            if (slot as usize) < wire::LOGS {
                self.send_request(&mut table, &Order::DropLog { slot }, Vec::new());
            }
        }
    }

    /// Returns whether this daemon reads the log pipes, as opposed to the keeper.
    pub fn reads_logs(&self) -> bool {
        self.turn.is_daemons()
    }

    /// See [`crate::os::Os::begin_shutdown`].
    pub fn begin_shutdown(&self) {
        let mut table = self.lock();
        if table.remover.is_none() && self.cgroups.is_some() {
            table.remover = Remover::start();
        }
    }

    /// Closes the channel. The keeper of a host program then stops its services, unless it is
    /// configured to keep them.
    pub fn close_channel(&self) {
        // SAFETY: the call takes no pointers, and the socket is open.
        unsafe { libc::shutdown(self.channel.get_ref().as_raw_fd(), libc::SHUT_RDWR) };
    }

    /// Resolves when the keeper has handed the log pipes back.
    pub async fn log_turn(&self) {
        self.logs_handed_over.notified().await;
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client")
            .field("keeper", &self.keeper)
            .field("cgroups", &self.cgroups)
            .finish_non_exhaustive()
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.close_channel();
    }
}
