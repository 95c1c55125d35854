//! The process table: one entry for each name that the daemon has defined.
//!
//! ```text
//! idle ─Spawn─► waiting ─► starting ─► running ─► ended ─Ack─► idle
//!                  └──────────┴──────► failed ──────────Ack──► idle
//! ```
//!
//! An entry holds only its current state. It is *pending* while that state still has to be sent to
//! the daemon. An ended or failed entry keeps its state until it is acknowledged, so that a later
//! daemon finds it in the snapshot.
//!
//! Address space for all entries is reserved at startup, but memory is used only when an entry is
//! first touched.

use std::collections::VecDeque;
use std::os::fd::{AsRawFd, OwnedFd};

use crate::adoption::ProcessIdentity;
use crate::saved_table::{self, SavedEntry, Stage, TableFile};
use crate::start::Failure;
use crate::sys;
use crate::wire::{self, HELPER, SLOTS, Status};

/// The state of a table entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EntryState {
    /// Nothing is running.
    Idle,
    /// The start is queued.
    Waiting,
    /// The process has been cloned and occupies this starter slot.
    Starting { slot: usize },
    /// The process has executed its program.
    Running,
    /// The process was reaped, and the daemon has not acknowledged that.
    Ended(Status),
    /// The start failed before the exec, and the daemon has not acknowledged that.
    Failed(Failure),
}

/// The image from which an entry's process is started.
pub(crate) enum EntryImage {
    /// A file and the image's length. It is used for every start until the entry is redefined.
    File(OwnedFd, usize),
    /// An image that is used only for the next start.
    Once(Box<[u8]>),
}

/// The table entry of one service or helper process.
pub(crate) struct ProcessEntry {
    /// The name that the daemon assigned. Empty if the entry is free.
    name: Box<[u8]>,
    state: EntryState,
    pending: bool,
    /// The generation of the current or most recent start.
    pub generation: u64,
    pub pid: i32,
    pub identity: ProcessIdentity,
    /// The pidfd, until the process is reaped.
    pub pidfd: Option<OwnedFd>,
    pub image: Option<EntryImage>,
    pub output: Option<OwnedFd>,
    /// The position of this start among all starts. Services are stopped in reverse order.
    pub start_order: u64,
    pub oom_score_adjust: Option<i32>,
}

impl ProcessEntry {
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    pub fn state(&self) -> EntryState {
        self.state
    }

    /// Returns whether the entry has been defined and not yet forgotten.
    pub fn is_used(&self) -> bool {
        !self.name.is_empty()
    }

    /// Returns whether this is the main process of a service, as opposed to a helper such as a
    /// hook.
    pub fn is_main(&self) -> bool {
        !self.name().contains(&HELPER)
    }

    /// Returns whether this is a helper that the next daemon may adopt.
    pub fn is_hook(&self) -> bool {
        let number = self.name().split(|byte| *byte == HELPER).nth(1);
        let number =
            number.and_then(|number| std::str::from_utf8(number).ok()?.parse::<u32>().ok());
        number.is_some_and(|number| number >= wire::FIRST_HOOK)
    }

    /// Returns whether the entry has a process that has not been reaped yet.
    pub fn is_alive(&self) -> bool {
        self.pidfd.is_some()
    }

    /// Sends a signal to the process or, with `group`, to its process group. Does nothing once the
    /// process is reaped.
    pub fn signal(&self, signal: i32, group: bool) {
        if let Some(pidfd) = &self.pidfd
            && !sys::pidfd_signal(pidfd.as_raw_fd(), signal, group)
        {
            // Signalling through a pidfd needs Linux 5.1, or 6.9 for a process group.
            sys::kill(self.pid, signal, group);
        }
    }

    /// Returns the entry in the form that is saved for the next keeper.
    fn to_saved(&self, stage: Stage) -> SavedEntry {
        let name = self.name().to_vec();
        let generation = self.generation;
        SavedEntry {
            name,
            generation,
            stage,
            identity: self.identity,
            start_order: self.start_order,
        }
    }

    /// Returns the report of this entry for the daemon. `named` includes the name, as a snapshot
    /// does.
    pub fn report(&self, slot: u32, named: bool) -> wire::Report<'_> {
        let state = match self.state {
            EntryState::Idle => wire::State::Idle,
            EntryState::Waiting | EntryState::Starting { .. } => wire::State::Starting,
            EntryState::Running => wire::State::Running,
            EntryState::Ended(status) => wire::State::Ended(status),
            EntryState::Failed(f) => wire::State::Failed { step: f.step as u8, errno: f.errno },
        };
        let name = if named { self.name() } else { &[] };
        wire::Report::Entry { slot, generation: self.generation, state, pid: self.pid, name }
    }
}

/// The process table, indexed by slot.
pub(crate) struct Table {
    entries: Vec<ProcessEntry>,
    pending: VecDeque<u32>,
    living: usize,
    /// The file that mirrors the table for the next keeper, or `None` if the table is not saved.
    pub file: Option<TableFile>,
}

impl Table {
    pub fn new() -> Table {
        Table {
            entries: Vec::with_capacity(SLOTS),
            pending: VecDeque::with_capacity(64),
            living: 0,
            file: None,
        }
    }

    /// Returns the number of slots allocated so far, including free ones.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn get(&self, slot: u32) -> Option<&ProcessEntry> {
        self.entries.get(slot as usize).filter(|e| e.is_used())
    }

    pub fn get_mut(&mut self, slot: u32) -> Option<&mut ProcessEntry> {
        self.entries.get_mut(slot as usize).filter(|e| e.is_used())
    }

    /// Returns the entries that are in use, with their slots.
    pub fn iter(&self) -> impl Iterator<Item = (u32, &ProcessEntry)> {
        self.entries.iter().enumerate().filter(|(_, e)| e.is_used()).map(|(i, e)| (i as u32, e))
    }

    /// Returns the number of processes that have not been reaped.
    pub fn alive_count(&self) -> usize {
        self.living
    }

    /// Returns the entry at `slot`, creating it if the slot is free. Returns `None` if the slot has
    /// a different name. `slot` must be below [`SLOTS`].
    pub fn define(&mut self, slot: u32, name: &[u8]) -> Option<&mut ProcessEntry> {
        while self.entries.len() <= slot as usize {
            self.entries.push(ProcessEntry {
                name: Box::default(),
                state: EntryState::Idle,
                pending: false,
                generation: 0,
                pid: 0,
                identity: ProcessIdentity::default(),
                pidfd: None,
                image: None,
                output: None,
                start_order: 0,
                oom_score_adjust: None,
            });
        }
        let entry = &mut self.entries[slot as usize];
        if !entry.is_used() {
            entry.name = name.into();
            entry.generation = 0;
            entry.start_order = 0;
        }
        (entry.name() == name).then_some(entry)
    }

    /// Frees an entry if it is idle, and returns whether it was.
    pub fn forget(&mut self, slot: u32) -> bool {
        match self.get_mut(slot) {
            Some(entry) if entry.state == EntryState::Idle => {
                entry.name = Box::default();
                entry.image = None;
                entry.output = None;
                true
            }
            _ => false,
        }
    }

    /// Changes an entry's state, saves it, and queues a report if the daemon needs one. All state
    /// transitions go through here.
    pub fn set_state(&mut self, slot: u32, state: EntryState) {
        let entry = &mut self.entries[slot as usize];
        match (entry.state, state) {
            // An ended entry runs again when a `Follow` request names a new main process.
            (_, EntryState::Starting { .. }) | (EntryState::Ended(_), EntryState::Running) => {
                self.living += 1
            }
            (
                EntryState::Starting { .. } | EntryState::Running,
                EntryState::Ended(_) | EntryState::Failed(_),
            ) => self.living -= 1,
            _ => {}
        }
        if entry.state == EntryState::Waiting && matches!(entry.image, Some(EntryImage::Once(_))) {
            entry.image = None;
            entry.output = None;
        }
        entry.state = state;
        self.save(slot);
        if matches!(state, EntryState::Running | EntryState::Ended(_) | EntryState::Failed(_)) {
            self.mark_pending(slot);
        }
    }

    /// Sets the initial state of an entry that was adopted from a previous keeper.
    pub fn adopt(&mut self, slot: u32, state: EntryState) {
        self.living += usize::from(self.entries[slot as usize].is_alive());
        self.entries[slot as usize].state = state;
        self.save(slot);
    }

    /// Saves that a clone is about to happen. If the keeper dies before it saves the PID, the next
    /// keeper must search for the process.
    pub fn save_cloning(&mut self, slot: u32) {
        let entry = &mut self.entries[slot as usize];
        entry.identity = ProcessIdentity { pid: 0, inode: 0, born: [sys::since_boot(), 0] };
        let saved = entry.to_saved(Stage::Cloning);
        if let Some(file) = &mut self.file {
            file.write(saved_table::record_index(slot), &saved);
        }
    }

    /// Saves the identity of the current daemon. A PID of 0 means that there is none.
    pub fn save_daemon(&mut self, identity: &ProcessIdentity) {
        let stage = if identity.pid > 0 { Stage::Alive } else { Stage::Idle };
        let saved = SavedEntry {
            name: b"daemon".to_vec(),
            generation: 0,
            stage,
            identity: *identity,
            start_order: 0,
        };
        if let Some(file) = &mut self.file {
            file.write(saved_table::DAEMON_INDEX, &saved);
        }
    }

    /// Switches to a new table file and saves all entries in it.
    pub fn save_all_to(&mut self, file: TableFile) {
        self.file = Some(file);
        for slot in 0..self.entries.len() as u32 {
            if self.get(slot).is_some() {
                self.save(slot);
            }
        }
    }

    fn save(&mut self, slot: u32) {
        let entry = &self.entries[slot as usize];
        let stage = match entry.state {
            EntryState::Idle | EntryState::Waiting => Stage::Idle,
            EntryState::Starting { .. } | EntryState::Running => Stage::Alive,
            EntryState::Ended(status) => Stage::Ended(status),
            EntryState::Failed(failure) => Stage::Failed(failure),
        };
        let saved = entry.to_saved(stage);
        if let Some(file) = &mut self.file {
            file.write(saved_table::record_index(slot), &saved);
        }
    }

    /// Queues a report of this entry's state for the daemon.
    pub fn mark_pending(&mut self, slot: u32) {
        let entry = &mut self.entries[slot as usize];
        if !entry.pending {
            entry.pending = true;
            self.pending.push_back(slot);
        }
    }

    /// Returns the slot of the pending entry at index `n`.
    pub fn pending(&self, n: usize) -> Option<u32> {
        self.pending.get(n).copied()
    }

    /// Marks the first `n` pending entries as sent.
    pub fn mark_sent(&mut self, n: usize) {
        for slot in self.pending.drain(..n) {
            self.entries[slot as usize].pending = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_one_time_image_is_dropped_after_the_start_but_a_file_is_kept() {
        let file = sys::open(c"/dev/null", libc::O_RDONLY).expect("a file");
        let mut table = Table::new();
        for (slot, image) in
            [(0, EntryImage::Once(b"once".as_slice().into())), (1, EntryImage::File(file, 4))]
        {
            table.define(slot, b"t/a").expect("a free slot").image = Some(image);
            table.set_state(slot, EntryState::Waiting);
            table.set_state(slot, EntryState::Starting { slot: 0 });
        }
        let is_there = |slot| table.get(slot).expect("defined").image.is_some();
        assert!(!is_there(0) && is_there(1));
    }
}
