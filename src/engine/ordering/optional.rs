//! `optional_after`: in dependency order, a child starts after a sibling without needing it.
//!
//! The key orders only the starts that belong to one incident, such as a boot, a group restart, an
//! apply or a command. The child waits while the sibling, or a service below it, is on its first
//! attempt or is [queued behind one](super::progress). The stops are ordered by
//! [`Edges::indirect_after`](crate::records::child::Edges).
//!
//! No other rule looks at the key. Nothing is saved, because a new engine holds a pending start
//! back again.

use super::progress::Attempts;
use crate::records::child::{ChildIndex, ChildStatus, DesiredState};
use crate::{Engine, PathId, Time};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long an attempt without a time limit is waited for.
const LONGEST_ATTEMPT: Duration = Duration::from_secs(60);

/// How far a waiting child has got with its `optional_after`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Turn {
    /// It is examined once all supervisors have acted, because the other starts may not have begun
    /// yet.
    Unexamined,
    Awaits(PathId),
    /// It is queued behind this waiting child, and so awaits whatever that child awaits. A chain of
    /// such children is not examined again each time its head advances.
    Behind(ChildIndex),
    Due,
}

/// The starts that `optional_after` holds back. Some may have gone ahead.
#[derive(Clone, Debug, Default)]
pub(crate) struct OptionalWaits {
    unexamined: BTreeSet<ChildIndex>,
    /// The children that wait for the progress of each path.
    waiting: BTreeMap<PathId, BTreeSet<ChildIndex>>,
    /// The children that are queued behind each waiting child.
    queued: BTreeMap<ChildIndex, BTreeSet<ChildIndex>>,
    /// When the next of the awaited attempts stops counting.
    pub deadline: Option<Time>,
}

impl Engine {
    pub(crate) fn turn_of(&self, child_index: ChildIndex) -> Option<Turn> {
        self.child[child_index].extensions.as_ref()?.turn
    }

    /// Returns the child whose first attempt this child waits for.
    pub(crate) fn awaited_attempt(&self, child_index: ChildIndex) -> Option<PathId> {
        match self.turn_of(child_index)? {
            Turn::Awaits(path) if self.paths.contains(path) => Some(path),
            Turn::Behind(earlier) => Some(self.child[earlier].path),
            _ => None,
        }
    }

    /// Returns when the current start of a worker stops counting, if it has no time limit of its
    /// own.
    fn end_of_attempt(&self, child_index: ChildIndex) -> Option<Time> {
        let child = &self.child[child_index];
        let worker = child.worker()?;
        let is_starting =
            matches!(child.state, ChildStatus::Starting | ChildStatus::Up { ready: false });
        let has_limit =
            worker.ready.within.is_some() || worker.oneshot && worker.runtime_max.is_some();

        (is_starting && !has_limit).then(|| child.history.since + LONGEST_ATTEMPT)
    }

    /// Returns whether the first attempt of a child in its current incident has failed, or counts
    /// no longer.
    pub(super) fn is_past_first_attempt(&self, child_index: ChildIndex) -> bool {
        let child = &self.child[child_index];
        child.extensions.as_ref().is_some_and(|it| it.failed_start == Some(child.incident))
            || self.end_of_attempt(child_index).is_some_and(|end| end <= self.now)
    }

    /// Returns the siblings in the `optional_after` of a child, and in that of the supervisors
    /// above it. A supervisor that has started in the same incident has already waited for its
    /// own.
    fn optional_predecessors(&self, child_index: ChildIndex) -> Vec<PathId> {
        let incident = self.child[child_index].incident;
        // A start that a new daemon has restored may still have the incident of the boot.
        let is_queued = self.was_queued_before_apply(child_index);
        let mut found = Vec::new();
        for at in std::iter::successors(Some(child_index), |&below| self.node_of(below).child) {
            let (child, node) = (&self.child[at], self.node_of(at));
            if node.by_dependencies()
                && (at == child_index || is_queued || child.incident != incident)
            {
                found.extend(
                    child
                        .item
                        .optional_after()
                        .iter()
                        .filter_map(|id| self.paths.below(node.path, id)),
                );
            }
        }
        found
    }

    /// Returns the children at or below these paths that start together with this child.
    fn starting_with(&self, child_index: ChildIndex, mut paths: Vec<PathId>) -> Vec<PathId> {
        let is_together = |other: ChildIndex| {
            let child = &self.child[other];
            let is_coming = match child.state {
                ChildStatus::Stopping { .. } | ChildStatus::Ended { .. } => {
                    child.desired == DesiredState::Up
                }
                _ if child.mark => child.desired == DesiredState::Up,
                _ => self.is_on_its_way_up(other),
            };
            is_coming
                && child.incident == self.child[child_index].incident
                && !self.is_rolling(other)
        };

        let mut found = Vec::new();
        while let Some(path) = paths.pop() {
            if self.paths[path].child.is_some_and(is_together)
                || self.starts_in_apply_with(path, child_index)
            {
                found.push(path);
            } else {
                paths.extend(self.paths.all_below(path));
            }
        }
        // The search for progress begins at the end, and the last child is likely to finish last.
        found.reverse();
        found
    }

    /// Holds back a child that is about to start, if its `optional_after` may have to start first.
    /// Returns whether it did.
    pub(super) fn await_first_attempts(&mut self, child_index: ChildIndex) -> bool {
        let child = &self.child[child_index];
        // A failure that is charged to a dependency shares its incident, but is followed by an
        // ordinary restart.
        let is_excused = child.extensions.as_ref().is_some_and(|it| it.is_excused);
        if child.summary.job || is_excused || self.turn_of(child_index) == Some(Turn::Due) {
            return false;
        }

        let predecessors = self.optional_predecessors(child_index);
        if predecessors.is_empty() {
            return false;
        }
        // The other starts of a command may still be in a mailbox.
        let is_one_of_many =
            self.has_start_request(child_index) && !self.is_started_by_name(child_index);
        if !is_one_of_many && self.starting_with(child_index, predecessors).is_empty() {
            return false;
        }

        self.mark_held_back(child_index);
        self.note_delay_in_apply(child_index);
        self.set_turn(child_index, Turn::Unexamined);
        true
    }

    fn set_turn(&mut self, child_index: ChildIndex, turn: Turn) {
        self.child[child_index].extensions().turn = Some(turn);
        self.mark_dirty(child_index);
        // The supervisor has passed over the child for as long as it was queued.
        self.nodes[self.child[child_index].node].held_back.insert(child_index);
        match turn {
            Turn::Unexamined => {
                self.optional_waits.unexamined.insert(child_index);
            }
            Turn::Awaits(path) => {
                self.optional_waits.waiting.entry(path).or_default().insert(child_index);
            }
            Turn::Behind(earlier) => {
                self.optional_waits.queued.entry(earlier).or_default().insert(child_index);
            }
            Turn::Due => {
                self.review_start(child_index);
                self.dissolve_queue(child_index);
            }
        }
    }

    /// Lets the children that are queued behind this one wait on their own, because it no longer
    /// waits only for a first attempt.
    pub(crate) fn dissolve_queue(&mut self, child_index: ChildIndex) {
        let mut queued = self.optional_waits.queued.remove(&child_index).unwrap_or_default();
        queued.retain(|&it| self.has_turn(it, Turn::Behind(child_index)));
        if queued.is_empty() {
            return;
        }

        let turn = match self.turn_of(self.head_of_queue(child_index)) {
            Some(Turn::Awaits(path)) => Turn::Awaits(path),
            _ => Turn::Unexamined,
        };
        for later in queued {
            self.set_turn(later, turn);
        }
    }

    fn head_of_queue(&self, child_index: ChildIndex) -> ChildIndex {
        let mut head = child_index;
        while let Some(Turn::Behind(earlier)) = self.turn_of(head) {
            head = earlier;
        }
        head
    }

    /// Returns whether a child can queue behind `earlier`, which then waits for nothing but a first
    /// attempt.
    fn can_queue_behind(&self, child_index: ChildIndex, earlier: ChildIndex) -> bool {
        // A new plan can reverse the order of two waiting children.
        let would_await_itself = || {
            self.optional_waits.queued.contains_key(&child_index)
                && self.head_of_queue(earlier) == child_index
        };
        matches!(self.turn_of(earlier), Some(Turn::Awaits(_) | Turn::Behind(_)))
            && !self.is_past_first_attempt(earlier)
            && self.wait_of(earlier).is_none()
            && !would_await_itself()
    }

    fn has_turn(&self, child_index: ChildIndex, turn: Turn) -> bool {
        self.is_child_of(child_index, self.child[child_index].node)
            && self.turn_of(child_index) == Some(turn)
    }

    /// Lets the children start that have no first attempt left to wait for. Returns whether a
    /// supervisor has work to do.
    pub(crate) fn advance_optional_waits(&mut self) -> bool {
        self.reexamine_ended_waits();
        while !self.optional_waits.unexamined.is_empty() {
            for child_index in std::mem::take(&mut self.optional_waits.unexamined) {
                if self.has_turn(child_index, Turn::Unexamined) {
                    self.examine(child_index);
                }
            }
            self.reexamine_ended_waits();
        }

        let awaited = self.optional_waits.waiting.keys().filter_map(|&path| self.paths[path].child);
        self.optional_waits.deadline = awaited.filter_map(|it| self.end_of_attempt(it)).min();
        !self.runnable.is_empty()
    }

    fn examine(&mut self, child_index: ChildIndex) {
        // The child must not pass for progress itself.
        self.child[child_index].extensions().turn = None;

        let others = self.starting_with(child_index, self.optional_predecessors(child_index));
        let turn = match others.last().and_then(|&path| self.paths[path].child) {
            Some(earlier) if self.can_queue_behind(child_index, earlier) => Turn::Behind(earlier),
            _ => self.find_progress(others, Attempts::First).map_or(Turn::Due, Turn::Awaits),
        };
        self.set_turn(child_index, turn);
    }

    fn reexamine_ended_waits(&mut self) {
        let awaited = self.optional_waits.waiting.keys().copied();
        let ended: Vec<PathId> =
            awaited.filter(|&path| !self.makes_progress(path, Attempts::First)).collect();

        for path in ended {
            for child_index in self.optional_waits.waiting.remove(&path).unwrap_or_default() {
                if self.has_turn(child_index, Turn::Awaits(path)) {
                    self.set_turn(child_index, Turn::Unexamined);
                }
            }
        }
    }
}
