//! Follows each child that is not up to its root cause: through the children that it waits for, up
//! to a supervisor that is not running, and down to the child that keeps a supervisor starting or
//! stopping.

use std::borrow::Cow;

use woodward_model::plan::ChildPath;

use super::Condition;
use super::rules::{Forest, failing_checks};
use crate::record::Who;
use crate::record::state::{Cause, ChildState, Moment, RootCause};
use crate::record::view::{Kind, State};

/// The root causes of a set of records, for callers that need no conditions.
///
/// Services that are up or done explain no other child, so the records may lack them, and lookups
/// may not find them.
pub struct Roots<'a>(Forest<'a>);

impl<'a> Roots<'a> {
    /// Each supervisor must precede its children.
    pub fn new(rows: impl IntoIterator<Item = &'a ChildState>) -> Roots<'a> {
        // The time only decides what is overdue or restarts often, which changes no root.
        Roots(Forest::new(rows.into_iter().map(Cow::Borrowed), Moment::at_wall(0)))
    }

    pub fn get(&self, path: &str) -> Option<&ChildState> {
        Some(&self.0.nodes[*self.0.by_path.get(path)?].row)
    }

    /// Returns the child that has to change before `child` can be up. That may be `child` itself.
    pub fn root_of<'s>(&'s self, child: &'s ChildState) -> &'s ChildState {
        let Forest { nodes, by_path, roots, .. } = &self.0;
        let root = by_path.get(&child.path).map(|&at| roots[at]);

        // A supervisor that stops for good explains its children, but it is still waiting for them.
        let below = |&at: &usize| match nodes[at].row.state {
            State::Stopping => nodes[at].active_child,
            _ => None,
        };
        std::iter::successors(root, below).last().map_or(child, |at| &nodes[at].row)
    }

    /// Returns a child of the supervisor at `path` that is starting, stopping or backing off.
    pub fn active_child(&self, path: &str) -> Option<&ChildState> {
        Some(&self.0.nodes[self.0.nodes[*self.0.by_path.get(path)?].active_child?].row)
    }

    /// Returns `child` or the nearest supervisor above it, if that is held.
    pub fn nearest_held<'s>(&'s self, child: &'s ChildState) -> Option<&'s ChildState> {
        let above =
            ChildPath::new(&child.path).with_ancestors().skip(1).filter_map(|path| self.get(path));
        std::iter::once(child).chain(above).find(|row| row.held.is_some())
    }
}

impl Forest<'_> {
    /// Returns the root of each node. Every link is followed once, however long the chains are.
    pub(super) fn find_roots(&self) -> Vec<usize> {
        let mut roots: Vec<Option<usize>> = vec![None; self.nodes.len()];
        let mut chain = Vec::new();

        for start in 0..self.nodes.len() {
            let mut at = start;
            while roots[at].is_none() {
                roots[at] = Some(at);
                chain.push(at);
                at = self.explained_by(at).unwrap_or(at);
            }

            // The chain ends at an earlier chain, at a root, or in a cycle of rows that contradict
            // each other.
            let end = chain.iter().copied().skip_while(|&link| link != at);
            let root = end.min().or(roots[at]);
            for link in chain.drain(..) {
                roots[link] = root;
            }
        }

        roots.into_iter().flatten().collect()
    }

    /// Returns the node that directly explains the state of a node, unless it is its own
    /// explanation.
    fn explained_by(&self, at: usize) -> Option<usize> {
        let node = &self.nodes[at];
        let stays_down = |at: &usize| self.verdicts[*at].condition.stays_down();
        let final_supervisor = self.absent_supervisor(at).filter(stays_down);

        match (node.row.state, node.row.cause()) {
            (State::Up | State::Done, _) => None,
            _ if node.row.is_stopped_by_operator() => None,
            (State::Stopped, _) => self
                .absent_supervisor(at)
                .filter(|&above| !node.row.manual || self.nodes[above].row.manual),
            _ if final_supervisor.is_some() => final_supervisor,
            (State::Backoff | State::Parked, _) => None,
            // Its siblings are restarted because it keeps failing.
            (State::Waiting, _) if self.verdicts[at].condition == Condition::Degraded => None,
            (State::Waiting, Some(Cause::WaitingFor { .. })) => {
                self.blocking_sibling(at).filter(|&other| {
                    !self.is_stranded(at) || self.verdicts[other].condition != Condition::Stopped
                })
            }
            (State::Waiting, _) => {
                let above = &self.nodes[node.parent?];
                let stopped = above.stopped_child.filter(|&sibling| sibling < at);
                self.blocking_sibling(at).or(node.active_before).or(above.active_child).or(stopped)
            }
            (State::Stopping, _) if stays_down(&at) => None,
            (State::Stopping, _) => node.active_child,
            (State::Starting, _) => node
                .active_child
                .or(node.waiting_child)
                .or(node.parked_child)
                .or(node.stopped_child),
        }
    }

    /// Describes a node that is a root.
    pub(super) fn root_cause(&self, at: usize) -> RootCause {
        let row = &*self.nodes[at].row;
        let condition = self.verdicts[at].condition;
        let own = |cause, planned| RootCause { path: row.path.clone(), cause, planned };

        let is_impaired = row.state == State::Up && condition == Condition::Degraded;
        let is_left_down =
            row.state == State::Waiting || condition == Condition::Stopped || is_impaired;
        if let Some(held) = self.nearest_hold(at)
            && is_left_down
            && !row.manual
            && !row.is_stopped_by_operator()
        {
            let operator = Some(Who { by: held.by.clone(), text: held.text.clone() });
            return own(Some(Cause::Held { operator }), true);
        }
        if condition == Condition::Stopped {
            // A tree that shuts down may still have the cause of an earlier change.
            let is_current =
                row.kind != Kind::Supervisor || row.manual || row.is_stopped_by_operator();
            let cause = if is_current { row.cause().cloned() } else { None };
            return own(cause, true);
        }
        if let Some((path, last)) = row.cause().and_then(Cause::culprit) {
            return RootCause { path: path.to_owned(), cause: Some(last.clone()), planned: false };
        }
        if let Some(health) = &row.health
            && row.state == State::Up
            && failing_checks(row).is_some()
        {
            let detail = health.above_memory_mark().unwrap_or_else(|| health.why());
            return own(Some(Cause::Unhealthy { detail: Some(detail) }), false);
        }

        if row.state == State::Waiting && condition == Condition::Degraded {
            return own(row.earlier_cause().cloned(), false);
        }

        let has_failed =
            row.failing_since().is_some() || row.cause().is_some_and(Cause::is_failure);
        let is_orderly = condition == Condition::Starting && !has_failed;
        let is_planned = is_orderly || row.job.as_ref().is_some_and(|job| job.miss_planned);
        own(row.cause().cloned(), is_planned)
    }
}
