//! Finds out whether a child is on its way up.
//!
//! A start that is only ordered after a child must not wait for one that is stuck behind a failure.
//! So the search follows what the child waits for, until it finds a process that is starting or
//! stopping.

use super::optional::Turn;
use crate::records::child::{ChildIndex, ChildStatus, Stop};
use crate::records::node::{NodeIndex, Phase};
use crate::{Engine, PathId};
use std::collections::HashSet;

/// The starts that count as progress.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Attempts {
    All,
    /// Only those that [`optional_after`](super::optional) waits for.
    First,
}

impl Engine {
    /// Returns a child that makes progress now, and that is one of those at `paths` or is awaited
    /// by them.
    pub(crate) fn find_progress(&self, paths: Vec<PathId>, attempts: Attempts) -> Option<PathId> {
        let mut seen = HashSet::new();
        let mut open = paths;
        while let Some(path) = open.pop() {
            if !self.paths.contains(path) || !seen.insert(path) {
                continue;
            }
            if self.makes_progress(path, attempts) {
                return Some(path);
            }
            if let Some(child_index) =
                self.paths[path].child.filter(|&it| self.counts(it, attempts))
            {
                self.add_awaited(child_index, &mut open);
            }
        }
        None
    }

    fn counts(&self, child_index: ChildIndex, attempts: Attempts) -> bool {
        attempts == Attempts::All || !self.is_past_first_attempt(child_index)
    }

    pub(super) fn makes_progress(&self, path: PathId, attempts: Attempts) -> bool {
        if !self.paths.contains(path) {
            return false;
        }
        if self.is_due_in_apply(path) {
            return true;
        }
        let Some(child_index) = self.paths[path].child.filter(|&it| self.counts(it, attempts))
        else {
            return false;
        };

        let child = &self.child[child_index];
        let below = child.sub.map(|node_index| &self.nodes[node_index]);
        match child.state {
            _ if child.summary.job && !child.state.is_live() => false,
            ChildStatus::Stopping { why, .. } => why != Stop::TooLate || attempts == Attempts::All,
            _ if child.mark => true,
            ChildStatus::Starting | ChildStatus::Up { ready: false } => match below {
                Some(node) => {
                    node.phase == Phase::Opening || node.queued || node.pending_swap().is_some()
                }
                // The provider of an external child can be away for any time.
                None => !self.is_external(child_index) || attempts == Attempts::First,
            },
            // Its supervisor has yet to look at it in this turn.
            ChildStatus::Up { .. }
                if child.key != child.wanted_key && self.node_of(child_index).queued =>
            {
                true
            }
            ChildStatus::Up { ready: true } => self.is_roll_waiting(child.generation),
            ChildStatus::Waiting if self.node_of(child_index).queued => true,
            ChildStatus::Waiting => match self.turn_of(child_index) {
                Some(Turn::Unexamined) => true,
                // That wait ends by itself.
                Some(Turn::Awaits(_) | Turn::Behind(_)) => attempts == Attempts::All,
                Some(Turn::Due) | None => false,
            },
            ChildStatus::Pending { .. } => self.awaits_second_try(child_index),
            ChildStatus::Ended { .. }
            | ChildStatus::Down
            | ChildStatus::Done
            | ChildStatus::Parked => false,
        }
    }

    /// Adds the children whose progress brings this child closer to being ready.
    fn add_awaited(&self, child_index: ChildIndex, into: &mut Vec<PathId>) {
        let child = &self.child[child_index];
        let path_of = |other: ChildIndex| self.child[other].path;
        match child.state {
            ChildStatus::Starting | ChildStatus::Up { ready: false } => {
                let below = child.sub.into_iter().flat_map(|node_index| self.children(node_index));
                into.extend(below.filter(|&it| !self.child[it].was_ready).map(path_of));
            }
            ChildStatus::Waiting => match self.wait_of(child_index) {
                Some(wait) => into.push(path_of(wait.cause)),
                None => {
                    into.extend(
                        self.busy_children(child.node)
                            .chain(self.step_before(child_index))
                            .chain(self.service_before(child_index))
                            .map(path_of),
                    );
                    into.extend(self.awaited_in_apply(child_index));
                    into.extend(self.awaited_attempt(child_index));
                }
            },
            ChildStatus::Up { ready: true } if child.key != child.wanted_key => {
                let Some(roll) = &self.node_of(child_index).roll else { return };
                into.extend(
                    self.busy_children(child.node).chain(roll.awaited_or_next()).map(path_of),
                );
                into.extend(self.awaited_in_apply(child_index));
            }
            ChildStatus::Ended { .. } => into.extend(self.busy_children(child.node).map(path_of)),
            _ => {}
        }
    }

    /// Returns the children that occupy a supervisor, so that the starts of others may have to
    /// wait.
    fn busy_children(&self, node_index: NodeIndex) -> impl Iterator<Item = ChildIndex> + '_ {
        let node = &self.nodes[node_index];
        let marked = if node.marked > 0 {
            self.children(node_index).find(|&it| self.child[it].mark)
        } else {
            None
        };
        node.ops.iter().filter_map(|op| op.current()).chain(marked)
    }
}
