//! What the client knows of the keeper's table, and of the generations whose processes are in it.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use tokio::sync::mpsc;
use woodward_engine::Time;
use woodward_keeper::wire::{self, Message, State};

use super::cgroup::{Group, MADE_FOR};
use super::prepare::Waiting;
use super::program::Attempt;
use super::remover::Remover;
use super::socket::Descriptor;
use super::stage::Watch;
use super::{ExitStatus, Found, Launch, Role, Sink, SpawnError};
use crate::plan::KillMode;

/// Separates the path from the number in the name of a helper.
pub(super) const HELPER: char = wire::HELPER as char;

#[derive(Default)]
pub(super) struct Table {
    pub slots: Vec<Slot>,
    pub free: BTreeSet<u32>,
    /// The places of main processes, by path.
    pub mains: HashMap<Arc<str>, u32>,
    /// Those of helpers, by path and number.
    pub helpers: HashMap<(Arc<str>, u32), u32>,
    pub children: HashMap<Arc<str>, Box<Child>>,
    /// Of generations that an earlier daemon has started, until somebody asks for them.
    pub found_groups: HashMap<Arc<str>, Group>,
    /// Starts that wait for a file system, by path.
    pub waiting: HashMap<Arc<str>, Vec<Waiting>>,
    /// Orders that go with the next ones, as long as it is corked.
    pub message: Message,
    /// Shared by all starts of which the keeper has not said yet how they went.
    pub under_way: Arc<()>,
    pub corked: bool,
    pub queue: VecDeque<(Vec<u8>, Vec<Descriptor>)>,
    pub logs: Vec<bool>,
    /// Empty groups of former generations: removed when there is time.
    pub stale: Vec<Group>,
    /// All is to end: it has the groups of generations that have. `None`: the daemon goes on.
    pub remover: Option<Remover>,
    pub orphans: u64,
    pub signals: Option<mpsc::UnboundedSender<i32>>,
    pub receiver: Option<mpsc::UnboundedReceiver<i32>>,
}

/// A process, or the place for one.
pub(super) struct Slot {
    pub path: Arc<str>,
    pub role: Role,
    pub generation: u64,
    pub stage: Stage,
    pub pid: i32,
    pub sink: Option<Sink>,
    pub defined: Option<Box<Defined>>,
    pub staging: Staging,
    /// It has ended, and the keeper keeps its end until that is written down here.
    pub owed: bool,
    /// The keeper has been told of another main process and has not answered yet.
    pub followed: Option<i32>,
}

/// How far a start that goes through the stage is.
#[derive(Default)]
pub(super) enum Staging {
    /// It does not, or it has come out.
    #[default]
    None,
    /// Asked for.
    Waiting(Watch),
    /// The stage is executed; somebody waits for what it says.
    Watched,
    /// The process has ended; what the stage said is on its way.
    Over(State),
    /// It has failed; the end of its process is on its way.
    Refused(Box<SpawnError>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Idle,
    Asked,
    Running,
    /// Found ended; the keeper still keeps it for us.
    Ended,
}

/// What the start under way executes.
pub(super) struct Defined {
    pub attempt: Attempt,
    /// The keeper has it in a file, until it hears that it is no longer needed; else it went along in the message.
    pub in_file: bool,
    /// As long as it is one of [`Table::under_way`].
    pub under_way: Option<Arc<()>>,
    /// It goes into a group that others had before it: the same start without its sink, should the kernel let nobody in there.
    pub again: Option<Launch>,
}

/// Whether a stop command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Commanded {
    No,
    Yes,
    /// And the main process has ended meanwhile.
    Ended,
}

/// The generation of a path.
pub(super) struct Child {
    pub generation: u64,
    pub kill: KillMode,
    pub group: Option<Group>,
    /// Processor time that was used in it before, microseconds; `None`: nobody has asked yet.
    pub used_before: Option<u64>,
    /// When it came into the group of the one before; `None`: it has one of its own.
    pub shares_since: Option<Time>,
    /// Of all generations before it: how many of their processes the kernel has killed for want of memory, in groups that it does
    /// not have.
    pub starved_before: u64,
    /// Its main process, also when it has ended.
    pub leader: i32,
    /// That has ended by SIGKILL.
    pub killed: bool,
    /// Proved to be empty.
    pub empty: bool,
    /// A stop command runs for it, which is not to be swept away with what its main process leaves.
    pub commanded: Commanded,
    /// All of it were sent a signal: they have time until they are killed, also when the main process has
    /// ended.
    pub asked: bool,
}

impl Child {
    /// Of a generation that has no process yet.
    pub fn new(generation: u64, kill: KillMode) -> Child {
        Child {
            generation,
            kill,
            group: None,
            used_before: Some(0),
            shares_since: None,
            starved_before: 0,
            leader: 0,
            killed: false,
            empty: true,
            commanded: Commanded::No,
            asked: false,
        }
    }
}

impl Table {
    /// How many starts the keeper has not answered.
    pub fn starts_under_way(&self) -> usize {
        Arc::strong_count(&self.under_way) - 1
    }

    /// The start in this slot is not tried once more: whoever kills it means it.
    pub fn start_once(&mut self, slot: u32) {
        self.slots[slot as usize].defined.iter_mut().for_each(|defined| defined.again = None);
    }

    /// A line of the snapshot; what it means for whoever adopts.
    pub fn enter(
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
            State::Idle => Stage::Idle,
            State::Starting => Stage::Asked,
            State::Running => Stage::Running,
            State::Ended(_) | State::Failed { .. } => Stage::Ended,
        };
        self.grow(slot);
        self.free.remove(&slot);
        self.name(&path, role, slot);
        self.slots[slot as usize] = Slot {
            path: path.clone(),
            role,
            generation,
            stage,
            pid,
            sink: None,
            defined: None,
            staging: Staging::None,
            owed: false,
            followed: None,
        };
        let ended = match state {
            State::Ended(status) => Some(status),
            State::Failed { .. } => Some(ExitStatus::Unknown),
            _ => None,
        };
        (role == Role::Main && stage != Stage::Idle).then_some(Found { path, generation, role, pid, ended })
    }

    pub fn grow(&mut self, slot: u32) {
        while self.slots.len() <= slot as usize {
            self.free.insert(self.slots.len() as u32);
            self.slots.push(Slot {
                path: "".into(),
                role: Role::Main,
                generation: 0,
                stage: Stage::Idle,
                pid: 0,
                sink: None,
                defined: None,
                staging: Staging::None,
                owed: false,
                followed: None,
            });
        }
    }

    /// The slot of this name; a new one if it has none. `None`: the keeper's table is full.
    pub fn slot(&mut self, path: &Arc<str>, role: Role) -> Option<u32> {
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
        self.name(path, role, slot);
        let place = &mut self.slots[slot as usize];
        (place.path, place.role, place.generation, place.stage) = (path.clone(), role, 0, Stage::Idle);
        Some(slot)
    }

    /// Whose a place below the directory of all groups is, and of which generation: `acs/naming+17`, and below it what the service
    /// has made itself; of the first release `acs/naming/17`.
    pub fn child_at(&self, place: &str) -> Option<(Arc<str>, u64)> {
        let (path, number) = match place.find(MADE_FOR) {
            Some(at) => {
                let end = place[at..].find('/').map_or(place.len(), |length| at + length);
                let (path, number) = place[..end].rsplit_once(MADE_FOR)?;
                (self.children.get_key_value(path)?.0, number.parse().ok()?)
            }
            None => place.match_indices('/').find_map(|(end, _)| {
                let number = place[end + 1..].split('/').next()?.parse().ok()?;
                Some((self.children.get_key_value(&place[..end])?.0, number))
            })?,
        };
        let child = self.children.get(path)?;
        let is_its_group = child.group.as_ref().and_then(Group::number) == Some(number);
        // One that is no longer the child's has left somebody behind.
        Some((path.clone(), if is_its_group { child.generation } else { number }))
    }

    pub fn find(&self, path: &str, role: Role) -> Option<u32> {
        match role {
            Role::Main => self.mains.get(path).copied(),
            Role::Helper(number) => self.helpers.get(&(Arc::from(path), number)).copied(),
        }
    }

    fn name(&mut self, path: &Arc<str>, role: Role, slot: u32) {
        match role {
            Role::Main => self.mains.insert(path.clone(), slot),
            Role::Helper(number) => self.helpers.insert((path.clone(), number), slot),
        };
    }

    /// Its place is free for somebody else.
    pub fn forget_name(&mut self, path: Arc<str>, role: Role) {
        match role {
            Role::Main => self.mains.remove(&path),
            Role::Helper(number) => self.helpers.remove(&(path, number)),
        };
    }
}
