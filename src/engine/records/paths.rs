//! The path table: one record per path, which outlives restarts of the supervisors above it.
//!
//! Operator overrides (`hold`, `stop`), parking, restart counts and whether a child was ever
//! started belong to the path, not to the child record of one incarnation. Records of planned paths
//! are kept. The record of a dynamically added child is freed with that child, at the next turn.

use super::child::ChildIndex;
use crate::changes::trial::Trial;
use crate::interface::event::{Exit, Gen, PathId, Reason};
use crate::interface::time::Time;
use crate::interface::view::Hold;
use std::collections::HashMap;
use std::ops::{Index, IndexMut};
use std::sync::Arc;

/// The forest itself: the parent of every tree.
pub(crate) const FOREST: PathId = PathId(0);

/// The state of one path.
#[derive(Clone, Debug)]
pub(crate) struct PathRecord {
    pub parent: PathId,
    pub name: Arc<str>,
    /// The paths directly below this one, by name.
    pub below: Option<Box<Names>>,
    /// The child that currently exists at this path.
    pub child: Option<ChildIndex>,
    /// The path is not in the plan, so its record is freed when its child is dropped.
    pub dynamic: bool,
    /// A request has added or deleted the child at this path, so the plan does not describe it.
    pub is_undeclared: bool,
    pub dirty: bool,
    /// For a pool, the number of instances requested so far.
    pub instances: u32,
    /// The last known index of this child in its supervisor's specification. Used as a hint for
    /// lookups.
    pub nth: u32,
    /// The history of the path while no child exists there; otherwise the child record has it.
    /// `None` if there is no history yet.
    history: Option<Box<PathHistory>>,
    pub sticky: Option<Box<StickyState>>,
}

/// The paths below a path, by name. It is boxed because most paths are leaves.
type Names = HashMap<Arc<str>, PathId>;

/// The history of a path, which survives restarts of its supervisor.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PathHistory {
    /// The latest generation.
    pub generation: Gen,
    /// When the child entered its current state.
    pub since: Time,
    /// When its latest steady run ended.
    pub steady_until: Time,
    pub exit: Option<Exit>,
    pub reason: Option<Reason>,
    pub restarts: u32,
    /// `restarts` already includes the next start.
    pub is_restart_due: bool,
    /// The latest start was a restart.
    pub was_restarted: bool,
    /// The number of restarts since the backoff was last reset. The backoff continues when the
    /// supervisor is restarted.
    pub tries: u32,
    /// The child has been started in this run of the tree.
    pub started: bool,
    /// Whether an apply or an operator has started it recently, or is about to.
    pub trial: Trial,
    /// The trial was begun by `start` or `restart`, so it says nothing about the last apply.
    pub trial_by_operator: bool,
    /// The latest generation has lost a dependency that it [follows](crate::ordering::followers).
    pub is_outdated: bool,
    /// The child had exited for good when a supervisor above it became outdated, and skips its
    /// next start.
    pub stays_finished: bool,
}

impl PathHistory {
    /// Counts the next start as a restart. It counts once, however many decisions lead to it.
    pub fn count_restart(&mut self) {
        if !self.is_restart_due {
            self.is_restart_due = true;
            self.restarts += 1;
        }
    }
}

/// Operator overrides and parking. They stay with a path whatever happens to the supervisors above
/// it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct StickyState {
    /// The hold set by `hold`.
    pub hold: Option<Hold>,
    /// The path was stopped with `stop`, and stays down until `start`.
    pub stopped: bool,
    /// `Some` if the path is parked, with the retry time if there is one.
    pub parked: Option<Option<Time>>,
}

#[derive(Clone, Debug)]
pub(crate) struct PathTable {
    records: Vec<PathRecord>,
    free: Vec<PathId>,
    /// Paths that were removed in this turn, to be freed in the next.
    removed: Vec<PathId>,
    dirty: Vec<PathId>,
    /// The number of paths that an operator has held or stopped. If it is zero, `is_held` need not
    /// check any ancestors.
    pub holds: u32,
}

impl Default for PathTable {
    fn default() -> Self {
        let forest = PathRecord::new(FOREST, "".into(), false);
        PathTable {
            records: vec![forest],
            free: Vec::new(),
            removed: Vec::new(),
            dirty: Vec::new(),
            holds: 0,
        }
    }
}

impl PathRecord {
    fn new(parent: PathId, name: Arc<str>, dynamic: bool) -> PathRecord {
        PathRecord {
            parent,
            name,
            below: None,
            child: None,
            dynamic,
            is_undeclared: false,
            dirty: false,
            instances: 0,
            nth: 0,
            history: None,
            sticky: None,
        }
    }

    pub fn history(&self) -> PathHistory {
        self.history.as_deref().copied().unwrap_or_default()
    }

    pub fn remember(&mut self, history: PathHistory) {
        self.history = Some(Box::new(history));
    }

    /// Takes the history, to hand it to a new child at this path.
    pub fn take_past(&mut self) -> PathHistory {
        self.history.take().map(|history| *history).unwrap_or_default()
    }

    pub fn forget_tries(&mut self) {
        if let Some(history) = &mut self.history {
            history.tries = 0;
        }
    }

    pub fn is_held_itself(&self) -> bool {
        self.sticky.as_ref().is_some_and(|sticky| sticky.stopped || sticky.hold.is_some())
    }

    pub fn is_stopped(&self) -> bool {
        self.sticky.as_ref().is_some_and(|sticky| sticky.stopped)
    }

    pub fn parked(&self) -> Option<Option<Time>> {
        self.sticky.as_ref().and_then(|sticky| sticky.parked)
    }
}

impl PathTable {
    /// Returns the ID of `name` below `parent`, and creates its record if necessary.
    pub fn intern(&mut self, parent: PathId, name: &Arc<str>, dynamic: bool) -> PathId {
        if let Some(id) = self.below(parent, name) {
            self.removed.retain(|&v| v != id);
            return id;
        }
        let place = PathRecord::new(parent, name.clone(), dynamic);
        let id = match self.free.pop() {
            Some(id) => {
                self[id] = place;
                id
            }
            None => {
                self.records.push(place);
                PathId(u32::try_from(self.records.len() - 1).expect("fewer than 2^32 paths"))
            }
        };
        self[parent].below.get_or_insert_default().insert(name.clone(), id);
        id
    }

    pub fn below(&self, parent: PathId, name: &str) -> Option<PathId> {
        self[parent].below.as_ref()?.get(name).copied()
    }

    /// Looks up the ID of a full path.
    pub fn find(&self, path: &str) -> Option<PathId> {
        path.split('/').try_fold(FOREST, |at, name| self.below(at, name))
    }

    /// Returns the full path as text.
    pub fn spell(&self, id: PathId) -> String {
        let record = |at: PathId| if at == FOREST { None } else { self.records.get(at.0 as usize) };
        let upwards = std::iter::successors(record(id), |place| record(place.parent)).take(1000);
        // Every event and every row spells its path, so this allocates only once.
        let mut text =
            String::with_capacity(upwards.clone().map(|place| place.name.len() + 1).sum());
        for (depth, place) in upwards.enumerate() {
            if depth > 0 {
                text.insert(0, '/');
            }
            text.insert_str(0, &place.name);
        }
        text
    }

    pub fn contains(&self, id: PathId) -> bool {
        self.records.get(id.0 as usize).is_some_and(|place| !place.name.is_empty())
    }

    /// Returns whether an operator has held or stopped any path.
    pub fn has_holds(&self) -> bool {
        self.holds > 0
    }

    /// Returns whether an operator has held or stopped this path or one above it.
    pub fn is_held(&self, id: PathId) -> bool {
        if self.holds == 0 {
            return false;
        }
        let mut at = id;
        loop {
            if self[at].is_held_itself() {
                return true;
            }
            if at == FOREST {
                return false;
            }
            at = self[at].parent;
        }
    }

    /// Returns whether this path or one above it is parked or was stopped by an operator.
    pub fn is_kept_down(&self, id: PathId) -> bool {
        let mut at = id;
        while at != FOREST && !self[at].is_stopped() && self[at].parked().is_none() {
            at = self[at].parent;
        }
        at != FOREST
    }

    /// Changes the [`StickyState`] of a path. All changes must go through here, because it
    /// maintains `holds`.
    pub fn stick(&mut self, id: PathId, change: impl FnOnce(&mut StickyState)) {
        let before = self[id].is_held_itself();
        let mut sticky = self[id].sticky.take().unwrap_or_default();
        change(&mut sticky);
        self[id].sticky = (*sticky != StickyState::default()).then_some(sticky);
        let after = self[id].is_held_itself();
        self.holds = self.holds + u32::from(after) - u32::from(before);
        self.touch(id);
    }

    /// Notes that the row of a path may have changed.
    pub fn touch(&mut self, id: PathId) {
        if !self[id].dirty {
            self[id].dirty = true;
            self.dirty.push(id);
        }
    }

    /// Takes one path whose row may have changed, together with its current child.
    pub fn pop_dirty(&mut self) -> Option<(PathId, Option<ChildIndex>)> {
        let id = self.dirty.pop()?;
        self[id].dirty = false;
        Some((id, self[id].child))
    }

    /// Detaches a dropped child from its path and keeps its history. The record is scheduled to be
    /// freed unless the path is planned or has sticky state.
    pub fn vacate(&mut self, id: PathId, child: ChildIndex, history: PathHistory) {
        if self[id].child != Some(child) {
            return;
        }
        self[id].child = None;
        self[id].remember(history);
        self.touch(id);
        if self[id].dynamic && self[id].sticky.is_none() {
            self.removed.push(id);
        }
    }

    /// Schedules a record to be freed at the next turn, unless a child is added there first.
    pub fn vanish(&mut self, id: PathId) {
        self.touch(id);
        self.removed.push(id);
    }

    /// Returns the paths directly below `id`.
    pub fn all_below(&self, id: PathId) -> Vec<PathId> {
        let mut below: Vec<PathId> =
            self[id].below.iter().flat_map(|names| names.values().copied()).collect();
        below.sort();
        below
    }

    /// Returns whether `id` is `above` or one of its descendants.
    pub fn is_below(&self, id: PathId, above: PathId) -> bool {
        let mut at = id;
        while at != above && at != FOREST {
            at = self[at].parent;
        }
        at == above
    }

    /// Returns all records, including the free ones, which are empty.
    pub fn iter(&self) -> impl Iterator<Item = (PathId, &PathRecord)> {
        self.records.iter().enumerate().map(|(i, place)| (PathId(i as u32), place))
    }

    /// Frees the records that were removed in the previous turn.
    pub fn free_removed(&mut self) {
        for id in std::mem::take(&mut self.removed) {
            if self[id].child.is_none() && self.contains(id) {
                if self.is_occupied_below(id) {
                    self.removed.push(id)
                } else {
                    self.free_subtree(id)
                }
            }
        }
    }

    fn is_occupied_below(&self, id: PathId) -> bool {
        let below = self[id].below.iter().flat_map(|below| below.values());
        below.copied().any(|id| self[id].child.is_some() || self.is_occupied_below(id))
    }

    fn free_subtree(&mut self, id: PathId) {
        // The order decides which IDs are reused, so a replay must not depend on that of a hash
        // map.
        for below in self.all_below(id) {
            self.free_subtree(below);
        }
        let parent = self[id].parent;
        let name = self[id].name.clone();
        if let Some(below) = &mut self[parent].below {
            below.remove(&name);
        }
        self[id] = PathRecord::new(FOREST, "".into(), false);
        self.free.push(id);
    }
}

impl Index<PathId> for PathTable {
    type Output = PathRecord;
    fn index(&self, id: PathId) -> &PathRecord {
        &self.records[id.0 as usize]
    }
}

impl IndexMut<PathId> for PathTable {
    fn index_mut(&mut self, id: PathId) -> &mut PathRecord {
        &mut self.records[id.0 as usize]
    }
}
