//! The client's copy of the keeper's process table, and the current generation of each service.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, MutexGuard};

use tokio::sync::mpsc;
use woodward_engine::Time;
use woodward_keeper::wire::{self, Message, State};
use woodward_model::plan::KillMode;
use woodward_model::util::hash::FastMap;

use super::socket::Descriptor;
use crate::os::cgroups::cgroup::{GENERATION_MARK, Group};
use crate::os::cgroups::remover::Remover;
use crate::os::process::prepare::PendingStart;
use crate::os::process::program::StartDetails;
use crate::os::stage::OutcomeReader;
use crate::os::{ExitStatus, Found, Launch, Role, Sink, SpawnError};

/// Separates the service path from the number in a helper's name.
pub(in crate::os) const HELPER: char = wire::HELPER as char;

#[derive(Default)]
pub(in crate::os) struct Table {
    pub slots: Vec<Slot>,
    pub free: BTreeSet<u32>,
    /// The slots of main processes, by path.
    pub mains: FastMap<Arc<str>, u32>,
    /// The slots of helpers, by path and number. The order keeps each service's helpers together.
    pub helpers: BTreeMap<(Arc<str>, u32), u32>,
    /// The slot of each service's latest hook, whose exit is not acknowledged until the next step
    /// has begun.
    pub hooks: FastMap<Arc<str>, u32>,
    pub children: FastMap<Arc<str>, Box<GenerationState>>,
    /// The cgroups of generations that an earlier daemon started, until those generations are
    /// tracked in `children`.
    pub found_groups: HashMap<Arc<str>, Group>,
    /// Starts that wait for a file system, by path.
    pub waiting: HashMap<Arc<str>, Vec<PendingStart>>,
    pub deferred_exits: Vec<DeferredExit>,
    /// The requests that are being batched while `corked` is set.
    pub message: Message,
    /// A counter of the starts that the keeper has not answered yet. Each one holds a clone.
    pub in_flight: Arc<()>,
    pub corked: bool,
    pub queue: VecDeque<(Vec<u8>, Vec<Descriptor>)>,
    /// Whether each log pipe slot is in use.
    pub logs: Vec<bool>,
    /// The cgroups of previous generations, which are removed after the next start.
    pub stale: Vec<Group>,
    /// Removes the cgroups of finished generations during a shutdown. `None` otherwise.
    pub remover: Option<Remover>,
    pub orphans: u64,
    pub signal_sender: Option<mpsc::UnboundedSender<i32>>,
    pub signal_receiver: Option<mpsc::UnboundedReceiver<i32>>,
    /// The sinks that have left their slots since the table was locked.
    retired: Vec<Sink>,
}

/// The exit of a main process, whose cleanup waits until the keeper has answered a helper's start.
pub(in crate::os) struct DeferredExit {
    /// The slot of the main process.
    pub slot: u32,
    pub path: Arc<str>,
    pub generation: u64,
    /// The slot of the helper.
    pub helper: u32,
}

/// The locked table. A sink can own things that lock the table when they are dropped, such as a log
/// pipe, so retired sinks are dropped only after the lock has been released.
pub(in crate::os) struct TableGuard<'a> {
    // Fields are dropped in this order.
    table: MutexGuard<'a, Table>,
    retired: Vec<Sink>,
}

impl<'a> TableGuard<'a> {
    pub fn new(table: MutexGuard<'a, Table>) -> TableGuard<'a> {
        TableGuard { table, retired: Vec::new() }
    }
}

impl Deref for TableGuard<'_> {
    type Target = Table;

    fn deref(&self) -> &Table {
        &self.table
    }
}

impl DerefMut for TableGuard<'_> {
    fn deref_mut(&mut self) -> &mut Table {
        &mut self.table
    }
}

impl Drop for TableGuard<'_> {
    fn drop(&mut self) {
        self.retired.append(&mut self.table.retired);
    }
}

/// One slot of the keeper's table, with its process if it has one.
pub(in crate::os) struct Slot {
    pub path: Arc<str>,
    pub role: Role,
    pub generation: u64,
    pub stage: SlotState,
    pub pid: i32,
    pub sink: Option<Sink>,
    pub defined: Option<Box<Definition>>,
    pub staging: Staging,
    /// The process has exited, and the keeper is waiting for the acknowledgement.
    pub ack_due: bool,
    /// The exit status of a found process, which may have exited before it got a sink.
    pub exit: Option<ExitStatus>,
    /// The new main process of a `Follow` request that the keeper has not answered yet.
    pub pending_main_pid: Option<i32>,
}

/// The progress of a start that goes through the stage.
#[derive(Default)]
pub(in crate::os) enum Staging {
    /// The start does not use the stage, or the stage has finished.
    #[default]
    None,
    /// The start has been requested from the keeper.
    Waiting(OutcomeReader),
    /// The stage is running, and a task is waiting for its outcome.
    Watched,
    /// The process has exited, and the stage's outcome has not arrived yet.
    Exited(State),
    /// The stage has failed, and the exit of its process has not been reported yet.
    Failed(Box<SpawnError>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
/// The state of a slot, as the client knows it.
pub(in crate::os) enum SlotState {
    Idle,
    Requested,
    Running,
    /// The process had already exited when this daemon started, and the keeper still holds its
    /// status.
    Ended,
}

/// The definition of a start in progress.
pub(in crate::os) struct Definition {
    pub details: StartDetails,
    /// Whether the keeper holds the image as a file, which must be released after the start.
    /// Otherwise the image was sent in the message.
    pub in_file: bool,
    /// A clone of [`Table::in_flight`], until the keeper has answered.
    pub in_flight: Option<Arc<()>>,
    /// A copy of the start without its sink, if it goes into a reused cgroup. It is used for a
    /// retry if the kernel kills the process on entry.
    pub retry: Option<Launch>,
}

/// Whether a stop command is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::os) enum StopCommand {
    NotRunning,
    Running,
    /// The stop command is running, and the main process has exited in the meantime.
    MainExited,
}

/// The current generation of a service.
pub(in crate::os) struct GenerationState {
    pub generation: u64,
    pub kill: KillMode,
    pub group: Option<Group>,
    /// The CPU time that earlier generations used in the same cgroup, in microseconds. `None`
    /// until it is first needed.
    pub cpu_before: Option<u64>,
    /// When this generation entered its predecessor's cgroup, or `None` if it has its own.
    pub reused_since: Option<Time>,
    /// The number of OOM kills in the service's earlier cgroups.
    pub oom_kills_before: u64,
    /// The PID of the main process, which leads the session. It is kept after the process exits.
    pub leader: i32,
    /// Whether the main process was killed by SIGKILL.
    pub killed: bool,
    /// Whether the generation is known to have no processes.
    pub empty: bool,
    /// Whether a stop command is running. It must not be killed as a leftover when the main
    /// process exits.
    pub stop_command: StopCommand,
    /// Whether all processes were sent a signal. They then get the full stop timeout, even if the
    /// main process exits first.
    pub all_signalled: bool,
    /// During an orderly stop, how the processes that the main process leaves are stopped.
    pub leftover_stop: Option<Box<LeftoverStop>>,
}

/// The arguments of [`crate::os::Os::stop_leftovers_with`].
pub(in crate::os) struct LeftoverStop {
    pub signal: i32,
    pub on_sent: Box<dyn FnOnce() + Send>,
}

impl GenerationState {
    /// Returns the state of a generation that has no process yet.
    pub fn new(generation: u64, kill: KillMode) -> GenerationState {
        GenerationState {
            generation,
            kill,
            group: None,
            cpu_before: Some(0),
            reused_since: None,
            oom_kills_before: 0,
            leader: 0,
            killed: false,
            empty: true,
            stop_command: StopCommand::NotRunning,
            all_signalled: false,
            leftover_stop: None,
        }
    }
}

impl Table {
    /// Replaces the sink of a slot. See [`TableGuard`] for what becomes of the previous one.
    pub fn set_sink(&mut self, slot: u32, sink: Option<Sink>) {
        self.retired.extend(std::mem::replace(&mut self.slots[slot as usize].sink, sink));
    }

    /// Returns the number of starts that the keeper has not answered yet.
    pub fn starts_in_flight(&self) -> usize {
        Arc::strong_count(&self.in_flight) - 1
    }

    /// Disables the retry of the start in this slot, because woodward is signalling it on purpose.
    pub fn cancel_retry(&mut self, slot: u32) {
        if let Some(defined) = &mut self.slots[slot as usize].defined {
            defined.retry = None;
        }
    }

    /// Adds an entry from the keeper's snapshot. Returns it as a [`Found`] if it is a main process
    /// that is not idle.
    pub fn add_snapshot_entry(
        &mut self,
        slot: u32,
        generation: u64,
        state: State,
        pid: i32,
        name: &[u8],
    ) -> Option<Found> {
        let name = String::from_utf8_lossy(name).into_owned();
        let (path, role) = match name.split_once(HELPER) {
            Some((path, number)) => (path, Role::Helper(number.parse().unwrap_or(u32::MAX))),
            None => (name.as_str(), Role::Main),
        };
        let path: Arc<str> = path.into();

        let stage = match state {
            State::Idle => SlotState::Idle,
            State::Starting => SlotState::Requested,
            State::Running => SlotState::Running,
            State::Ended(_) | State::Failed { .. } => SlotState::Ended,
        };
        let ended = exit_status(state);

        self.grow(slot);
        self.free.remove(&slot);
        self.register_name(&path, role, slot);
        self.slots[slot as usize] = Slot {
            path: path.clone(),
            role,
            generation,
            stage,
            pid,
            sink: None,
            defined: None,
            staging: Staging::None,
            ack_due: false,
            exit: ended,
            pending_main_pid: None,
        };

        (role == Role::Main && stage != SlotState::Idle).then_some(Found {
            path,
            generation,
            role,
            pid,
            ended,
        })
    }

    pub fn grow(&mut self, slot: u32) {
        while self.slots.len() <= slot as usize {
            self.free.insert(self.slots.len() as u32);
            self.slots.push(Slot {
                path: "".into(),
                role: Role::Main,
                generation: 0,
                stage: SlotState::Idle,
                pid: 0,
                sink: None,
                defined: None,
                staging: Staging::None,
                ack_due: false,
                exit: None,
                pending_main_pid: None,
            });
        }
    }

    /// Returns the slot of a process, allocating one if necessary. Returns `None` if the keeper's
    /// table is full.
    pub fn find_or_allocate(&mut self, path: &Arc<str>, role: Role) -> Option<u32> {
        if let Some(slot) = self.find(path, role) {
            return Some(slot);
        }
        if self.free.is_empty() {
            let next = self.slots.len() as u32;
            if next as usize >= wire::SLOTS {
                return None;
            }
            self.grow(next);
        }
        let slot = self.free.pop_first()?;
        self.register_name(path, role, slot);
        let place = &mut self.slots[slot as usize];
        place.path = path.clone();
        place.role = role;
        place.generation = 0;
        place.stage = SlotState::Idle;
        Some(slot)
    }

    /// Returns the service and the generation that a relative cgroup path belongs to. The path is
    /// `acs/naming+17` or, in the nested layout, `acs/naming/17`. It may continue with cgroups that
    /// the service has created.
    pub fn owner_of_cgroup(&self, cgroup: &str) -> Option<(Arc<str>, u64)> {
        let (path, number) = match cgroup.find(GENERATION_MARK) {
            Some(at) => {
                let end = cgroup[at..].find('/').map_or(cgroup.len(), |length| at + length);
                let (path, number) = cgroup[..end].rsplit_once(GENERATION_MARK)?;
                (self.children.get_key_value(path)?.0, number.parse().ok()?)
            }
            None => cgroup.match_indices('/').find_map(|(end, _)| {
                let number = cgroup[end + 1..].split('/').next()?.parse().ok()?;
                Some((self.children.get_key_value(&cgroup[..end])?.0, number))
            })?,
        };
        let child = self.children.get(path)?;
        let is_its_group = child.group.as_ref().and_then(Group::created_for) == Some(number);
        // If this is not the service's current cgroup, the process is a leftover of the generation
        // in its name.
        Some((path.clone(), if is_its_group { child.generation } else { number }))
    }

    pub fn find(&self, path: &str, role: Role) -> Option<u32> {
        match role {
            Role::Main => self.mains.get(path).copied(),
            Role::Helper(number) => self.helpers.get(&(Arc::from(path), number)).copied(),
        }
    }

    /// Returns the slots of a generation's helpers that are in the given state.
    pub fn helper_slots(&self, path: &Arc<str>, generation: u64, stage: SlotState) -> Vec<u32> {
        let of_service = self.helpers.range((path.clone(), 0)..=(path.clone(), u32::MAX));
        let is_selected = |slot: &u32| {
            let place = &self.slots[*slot as usize];
            place.generation == generation && place.stage == stage
        };
        of_service.map(|(_, &slot)| slot).filter(is_selected).collect()
    }

    fn register_name(&mut self, path: &Arc<str>, role: Role, slot: u32) {
        match role {
            Role::Main => self.mains.insert(path.clone(), slot),
            Role::Helper(number) => self.helpers.insert((path.clone(), number), slot),
        };
    }

    /// Removes a process from the lookup by name.
    pub fn forget_name(&mut self, path: Arc<str>, role: Role) {
        match role {
            Role::Main => self.mains.remove(&path),
            Role::Helper(number) => self.helpers.remove(&(path, number)),
        };
    }
}

/// Returns the exit status of a process in this state, or `None` if it has not exited.
pub(in crate::os) fn exit_status(state: State) -> Option<ExitStatus> {
    match state {
        State::Ended(status) => Some(status),
        State::Failed { .. } => Some(ExitStatus::Unknown),
        _ => None,
    }
}
