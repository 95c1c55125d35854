//! The externally visible state of the children. Every status display is derived from these
//! [`Row`]s.

use crate::Engine;
use crate::interface::event::{Exit, Gen, Key, PathId, Reason};
use crate::interface::spec::Strategy;
use crate::interface::time::Time;
use crate::ordering::declared::Outage;
use crate::records::child::{ChildIndex, ChildStatus};
use crate::records::dropped::is_failure;
use crate::records::node::{FOREST_NODE, Phase};
use crate::records::paths::FOREST;
use crate::records::plan::{ChildSpec, SupervisorSpec};
use crate::records::timers::TimerId;
use std::collections::HashSet;
use std::sync::Arc;

/// The state of one child or supervisor.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    /// The child's path.
    pub path: PathId,
    /// The supervisor above it; `None` for a root.
    pub parent: Option<PathId>,
    /// For a worker, the number by which the engine's caller identifies the program to run.
    pub key: Option<Key>,
    /// The current or latest generation, or 0 if the child was never started.
    pub generation: Gen,
    /// The child's state.
    pub state: State,
    /// When the child entered its state.
    pub since: Time,
    /// The number of restarts since the tree was started, including those with a sibling or a
    /// supervisor.
    pub restarts: u32,
    /// The last exit status.
    pub exit: Option<Exit>,
    /// The exit reason derived from `exit`.
    pub reason: Option<Reason>,
    /// The hold that an operator has set on this path itself, not on one above it.
    pub hold: Option<Hold>,
    /// An operator has stopped the child.
    pub stopped_by_hand: bool,
    /// The child is meant to be down until an operator starts it: it has `autostart = false`, or
    /// it is temporary and its failure was acknowledged with `stop`.
    pub manual: bool,
    /// When the child's timer expires, such as a backoff, a parking time or a readiness timeout.
    pub next: Option<Time>,
    /// The dependency or the unfinished one-shot that the child is waiting for.
    pub waits_for: Option<PathId>,
    /// For a supervisor or a child with its own limit, the number of restarts in the current
    /// window.
    pub used: u32,
}

/// A suspension of automatic restarts, set by an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hold {
    /// When the hold ends, or `None` if it lasts until it is released.
    pub until: Option<Time>,
}

/// The state of a child as it is shown to operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum State {
    /// Waiting for its turn to start, or for a dependency.
    Waiting,
    /// Started but not ready yet. For a supervisor, not all of its children have been ready once.
    Starting,
    /// Up and ready.
    Up,
    /// A restart is pending.
    Backoff,
    /// Asked to stop or killed, but not down yet.
    Stopping,
    /// Not running.
    Stopped,
    /// A one-shot that has finished, or a child that declined to start.
    Done,
    /// Down until an operator starts it or its retry time comes. A declared temporary child that
    /// failed is shown as parked.
    Parked,
}

impl Engine {
    /// Returns all rows in start order, each supervisor before its children. Includes the planned
    /// children of supervisors that are not running.
    pub fn rows(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for child_index in self.children(FOREST_NODE) {
            self.push_rows(child_index, &mut rows);
        }
        rows
    }

    /// Returns the [pool number](crate::spec::Worker::pool) of the worker at this path, or 0.
    pub fn pool_of(&self, id: PathId) -> u32 {
        let worker = self.paths[id].child.and_then(|child_index| self.child[child_index].worker());
        worker.map_or(0, |worker| worker.pool)
    }

    /// Returns the last exit status of the first essential worker in the tree `root`, or `None` if
    /// there is no such worker or it has never exited.
    pub fn essential_exit(&self, root: PathId) -> Option<Exit> {
        let root_of = |mut path: PathId| {
            while self.paths[path].parent != FOREST {
                path = self.paths[path].parent;
            }
            path
        };
        let mut rows =
            self.rows().into_iter().filter(|row| row.key.is_some() && root_of(row.path) == root);
        rows.find(|row| {
            self.spec_at(row.path)
                .is_some_and(|item| item.worker().is_some_and(|worker| worker.essential))
        })?
        .exit
    }

    /// Returns the row of a path, or `None` if the path has no visible child.
    pub fn row(&self, id: PathId) -> Option<Row> {
        if id == FOREST || !self.paths.contains(id) {
            return None;
        }
        match self.paths[id].child {
            Some(child_index) => Some(self.row_of(child_index)),
            None => self.planned_spec(id).map(|item| self.row_of_absent(id, &item)),
        }
    }

    /// Returns the children that a child depends on, nearest first: among its own siblings, and
    /// then among the siblings of each supervisor above it.
    ///
    /// In dependency order these are the transitive `after` dependencies. In listed order they are
    /// the earlier siblings, under `rest_for_one` and `one_for_all` only.
    pub fn relies_on(&self, id: PathId) -> Vec<PathId> {
        let mut found = Vec::new();
        let mut at = if self.paths.contains(id) { self.paths[id].child } else { None };
        while let Some(child_index) = at {
            let node_index = self.child[child_index].node;
            let siblings = if self.nodes[node_index].by_dependencies() {
                self.transitive_dependencies(child_index)
            } else {
                match self.nodes[node_index].sup.strategy {
                    Strategy::RestForOne | Strategy::OneForAll => self
                        .children(node_index)
                        .take_while(|&other| other != child_index)
                        .collect(),
                    Strategy::OneForOne | Strategy::SimpleOneForOne => Vec::new(),
                }
            };
            found.extend(siblings.into_iter().map(|other| self.child[other].path));
            at = if node_index == FOREST_NODE { None } else { self.nodes[node_index].child };
        }
        found
    }

    fn transitive_dependencies(&self, child_index: ChildIndex) -> Vec<ChildIndex> {
        let after = |child_index: ChildIndex| {
            self.child[child_index].edges.as_ref().map_or(&[][..], |edges| edges.after.as_slice())
        };
        let mut found: Vec<ChildIndex> = after(child_index).to_vec();
        let mut known: HashSet<ChildIndex> = found.iter().copied().collect();
        let mut next = 0;
        while let Some(&other) = found.get(next) {
            for &y in after(other) {
                if known.insert(y) {
                    found.push(y);
                }
            }
            next += 1;
        }
        found
    }

    fn push_rows(&self, child_index: ChildIndex, rows: &mut Vec<Row>) {
        rows.push(self.row_of(child_index));
        match (self.child[child_index].sub, self.child[child_index].item.supervisor()) {
            (Some(node_index), sup) if self.nodes[node_index].phase != Phase::Opening => {
                let items = sup.map_or(&[][..], |sup| sup.planned_children());
                let above = self.child[child_index].path;
                let dropped = items.iter().enumerate().filter_map(|(at, item)| {
                    let path = self.paths.below(above, &item.id)?;
                    (self.paths[path].child.is_none() && self.keeps_row(path))
                        .then_some((at, path, item))
                });
                let mut dropped = dropped.peekable();
                let added = &self.nodes[node_index].added;
                let last: HashSet<&ChildIndex> = added.iter().collect();
                let first = self.children(node_index).filter(|other| !last.contains(other));
                for child_index in first.chain(added.iter().copied()) {
                    let place = &self.paths[self.child[child_index].path];
                    while let Some((_, path, item)) =
                        dropped.next_if(|(at, ..)| place.dynamic || *at < place.nth as usize)
                    {
                        self.push_absent_child(path, item, rows);
                    }
                    self.push_rows(child_index, rows);
                }
                for (_, path, item) in dropped {
                    self.push_absent_child(path, item, rows);
                }
            }
            (_, Some(sup)) => self.push_absent_children(self.child[child_index].path, sup, rows),
            (_, None) => {}
        }
    }

    fn push_absent_children(&self, above: PathId, sup: &SupervisorSpec, rows: &mut Vec<Row>) {
        for item in sup.planned_children() {
            let Some(path) = self.paths.below(above, &item.id) else { continue };
            self.push_absent_child(path, item, rows);
        }
    }

    fn push_absent_child(&self, path: PathId, item: &ChildSpec, rows: &mut Vec<Row>) {
        rows.push(self.row_of_absent(path, item));
        if let Some(sup) = item.supervisor() {
            self.push_absent_children(path, sup, rows);
        }
    }

    /// Returns the specification of a path, whether or not a child exists there.
    pub(crate) fn spec_at(&self, id: PathId) -> Option<Arc<ChildSpec>> {
        match self.paths[id].child {
            Some(child_index) => Some(self.child[child_index].item.clone()),
            None => self.planned_spec(id),
        }
    }

    /// Returns the specification of a path at which no child exists now.
    fn planned_spec(&self, id: PathId) -> Option<Arc<ChildSpec>> {
        let place = &self.paths[id];
        if place.parent == FOREST || self.is_dropped(id) && !self.keeps_row(id) {
            return None;
        }
        let above = match self.paths[place.parent].child {
            Some(child_index) => self.child[child_index].item.clone(),
            None => self.planned_spec(place.parent)?,
        };
        let items = &above.supervisor()?.items;
        let is_it = |item: &&Arc<ChildSpec>| item.id == place.name;
        let item = items.get(place.nth as usize).filter(is_it);
        item.or_else(|| items.iter().find(is_it)).cloned()
    }

    pub(crate) fn row_of(&self, child_index: ChildIndex) -> Row {
        let child = &self.child[child_index];
        let sup = child.item.supervisor();
        let used = match (
            child.sub,
            &child.extensions,
            child.worker().and_then(|worker| worker.limit.as_ref()),
        ) {
            (Some(node_index), ..) => {
                self.nodes[node_index].window.count(self.now, self.nodes[node_index].sup.period)
            }
            (None, Some(extensions), Some(limit)) => {
                extensions.window.count(self.now, limit.period)
            }
            _ => 0,
        };

        let waits_for = if child.state == ChildStatus::Waiting {
            // A dependency that is about to stop still looks up, so naming it would explain
            // nothing.
            let wait = self.wait_of(child_index).filter(|wait| wait.outage != Outage::Leaving);
            let blocker = wait
                .map(|wait| wait.cause)
                .or_else(|| self.step_before(child_index))
                .or_else(|| self.service_before(child_index));
            blocker
                .map(|blocker| self.child[blocker].path)
                .or_else(|| self.awaited_in_row(child_index))
        } else if child.state == ChildStatus::Done && self.is_postponed(child_index) {
            self.awaited_in_row(child_index)
        } else {
            None
        };

        let awaited = child
            .awaited_dependency()
            .filter(|&path| child.state.is_pending() && self.paths.contains(path));
        let ends = child.sub.is_some_and(|node_index| self.nodes[node_index].is_ending());
        Row {
            key: sup.is_none().then_some(child.key),
            state: match child.state {
                _ if ends => State::Stopping,
                ChildStatus::Done if child.summary.job && self.paths[child.path].is_stopped() => {
                    State::Stopped
                }
                ChildStatus::Down => State::Stopped,
                ChildStatus::Waiting => State::Waiting,
                ChildStatus::Starting | ChildStatus::Up { ready: false } => State::Starting,
                ChildStatus::Up { ready: true } => State::Up,
                ChildStatus::Ended { .. } | ChildStatus::Stopping { .. } => State::Stopping,
                ChildStatus::Pending { .. } if awaited.is_some() => State::Waiting,
                ChildStatus::Pending { .. } => State::Backoff,
                ChildStatus::Done => State::Done,
                ChildStatus::Parked if self.is_acknowledged(child.path) => State::Stopped,
                ChildStatus::Parked => State::Parked,
            },
            manual: self.awaits_manual_start(child.path),
            next: self.has_timer(child_index).then_some(child.deadline),
            waits_for: waits_for.or(awaited),
            used,
            ..self.row_of_path(child.path)
        }
    }

    /// Returns whether the path, or a supervisor above it, is meant to stay down until an operator
    /// starts it.
    fn awaits_manual_start(&self, path: PathId) -> bool {
        let mut at = path;
        while at != FOREST {
            if self.paths[at].is_stopped() {
                return self.is_acknowledged(at)
                    || self.has_saved_stop(at)
                    || self.spec_at(at).is_some_and(|item| item.is_manual());
            }
            at = self.paths[at].parent;
        }
        false
    }

    /// Returns whether an operator has stopped a temporary child after it failed.
    fn is_acknowledged(&self, path: PathId) -> bool {
        let place = &self.paths[path];
        place.is_stopped()
            && match place.child.map(|child_index| &self.child[child_index]) {
                None => self.has_failed(path),
                Some(child) if !child.is_temporary() => false,
                Some(child) => {
                    child.state == ChildStatus::Parked
                        || child.state == ChildStatus::Down && is_failure(child.history.reason)
                }
            }
    }

    fn row_of_absent(&self, path: PathId, item: &ChildSpec) -> Row {
        let place = &self.paths[path];
        let parked = place.parked();
        let failed = self.has_failed(path) && !place.is_stopped();
        let state = if parked.is_some() || failed { State::Parked } else { State::Stopped };
        let manual = self.awaits_manual_start(path);
        let key = item.worker().map(|_| item.key);
        Row { key, state, manual, next: parked.flatten(), ..self.row_of_path(path) }
    }

    /// Returns a row with the fields that are known for a path even without a child.
    fn row_of_path(&self, path: PathId) -> Row {
        let place = &self.paths[path];
        let history = self.history_of(path);
        Row {
            path,
            parent: (place.parent != FOREST).then_some(place.parent),
            key: None,
            generation: history.generation,
            state: State::Stopped,
            since: history.since,
            restarts: history.restarts,
            exit: history.exit,
            reason: history.reason,
            hold: place.sticky.as_ref().and_then(|sticky| sticky.hold),
            stopped_by_hand: place.is_stopped(),
            manual: false,
            next: None,
            waits_for: None,
            used: 0,
        }
    }

    pub(crate) fn has_timer(&self, child_index: ChildIndex) -> bool {
        self.child[child_index].timer != TimerId::default()
    }
}
