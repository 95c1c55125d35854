//! Restores supervisors and children to their saved states, as far as the processes that were found
//! allow.
//!
//! A tree is restored from the top down, with these steps for each supervisor:
//!
//! 1. If the supervisor was running, it is reopened with its restart window and phase.
//! 2. Its children are restored.
//! 3. The rest of its operation is restored.
//! 4. Exits that were not handled yet are handled by the usual rules.

use crate::exits::restart::RestartWindow;
use crate::interface::event::{Exit, Gen, PathId};
use crate::interface::fact::{Fact, Incident, What};
use crate::ordering::listed::{ChildStack, FinalAction, Op};
use crate::ordering::stop::KILL_RETRY_INTERVAL;
use crate::records::child::{ChildIndex, ChildStatus, DesiredState};
use crate::records::node::{FOREST_NODE, Msg, Node, NodeIndex, Phase};
use crate::records::paths::PathTable;
use crate::records::plan::{ChildSpec, SupervisorSpec};
use crate::records::timers::Alarm;
use crate::recovery::adopt::{Found, FoundState, SavedChild, SavedPath, SavedState};
use crate::{Effect, Engine};
use std::collections::HashMap;
use std::sync::Arc;

/// The saved state and the found processes that have not been restored yet, by path.
#[derive(Debug, Default)]
pub(crate) struct RestoreInput {
    pub saved_paths: HashMap<PathId, SavedPath>,
    pub found: HashMap<PathId, Found>,
}

impl RestoreInput {
    /// Returns whether this generation was running at `id` when the state was saved.
    pub fn knows(&self, id: PathId, generation: Gen) -> bool {
        self.saved_paths.get(&id).is_some_and(|saved_path| {
            saved_path.generation == generation
                && saved_path.child.as_ref().is_some_and(|child| child.state.is_live())
        })
    }

    /// Returns whether a process was found at or below `path`.
    fn has_found_below(&self, paths: &PathTable, path: PathId) -> bool {
        self.found.keys().any(|&id| paths.is_below(id, path))
    }

    /// Returns the found processes that no child has adopted.
    pub fn left(self) -> impl Iterator<Item = Found> {
        let mut left: Vec<Found> = self.found.into_values().collect();
        left.sort_by_key(|found| found.generation);
        left.into_iter()
    }
}

/// Exits to handle once their supervisor is fully restored.
type PendingExits = Vec<(ChildIndex, Exit)>;

impl Engine {
    pub(crate) fn restore_tree(&mut self, root: ChildIndex, input: &mut RestoreInput) {
        let child = input
            .saved_paths
            .get(&self.child[root].path)
            .and_then(|saved_path| saved_path.child.as_ref());
        if let Some(end) = child.and_then(|child| child.end)
            && let Some(tree) = self.trees.iter_mut().find(|tree| tree.root == root)
        {
            tree.end = Some(end);
        }
        let stops = child.is_some_and(|child| child.stops);

        self.restore_child(root, input, &mut Vec::new());
        // Without its mark, the forest would never finish the stop of the root.
        if stops && self.child[root].state.is_live() {
            self.mark_to_stop(root);
        }
        self.wake(FOREST_NODE);
    }

    fn restore_child(
        &mut self,
        child_index: ChildIndex,
        input: &mut RestoreInput,
        exits: &mut PendingExits,
    ) {
        let path = self.child[child_index].path;
        let saved_path = input.saved_paths.remove(&path);
        let child = saved_path.as_ref().and_then(|saved_path| saved_path.child.clone());
        if let Some(child) = &child {
            self.restore_saved_fields(child_index, child);
        }
        if let Some(since) = saved_path.as_ref().and_then(|saved_path| saved_path.failing_since) {
            self.child[child_index].extensions().failing_since = Some(since);
        }

        let sup = self.child[child_index].item.supervisor().filter(|sup| sup.valid).cloned();
        match (sup, input.found.remove(&path)) {
            (Some(sup), _) => {
                let was_open = child.as_ref().is_some_and(|child| child.supervisor.is_some());
                if was_open || input.has_found_below(&self.paths, path) {
                    let is_passed_over = saved_path.as_ref().is_some_and(|it| it.is_passed_over);
                    self.reopen_supervisor(child_index, &sup, saved_path, input);
                    if is_passed_over {
                        self.child[child_index].extensions().passed_over =
                            self.child[child_index].generation;
                    }
                } else {
                    let state = child.map(|child| match child.state {
                        ChildStatus::Starting | ChildStatus::Up { .. } => ChildStatus::Waiting,
                        ChildStatus::Stopping { .. } => ChildStatus::Down,
                        state => state,
                    });
                    self.restore_inactive(child_index, state);
                }
            }
            (None, Some(found)) => self.adopt_process(child_index, found, saved_path, exits),
            (None, None) => match child.map(|child| child.state) {
                // The run of a job is part of no operation, so a job that waited for its turn would
                // wait forever.
                Some(ChildStatus::Starting) if self.child[child_index].summary.job => {
                    self.restore_inactive(child_index, Some(ChildStatus::Done))
                }
                Some(ChildStatus::Starting) => {
                    self.restore_inactive(child_index, Some(ChildStatus::Waiting))
                }
                Some(state @ (ChildStatus::Up { .. } | ChildStatus::Stopping { .. })) => {
                    self.register_generation(
                        child_index,
                        self.child[child_index].history.generation,
                    );
                    self.restore_state(child_index, state);
                    exits.push((child_index, Exit::Unknown));
                }
                state => self.restore_inactive(child_index, state),
            },
        }
    }

    /// Restores the fields of a child that do not depend on whether its process was found.
    fn restore_saved_fields(&mut self, child_index: ChildIndex, saved: &SavedChild) {
        let child = &mut self.child[child_index];
        child.desired = if saved.wanted { DesiredState::Up } else { DesiredState::Down };
        child.incident = saved.incident;
        child.at = saved.at;
        child.was_ready = saved.was_ready;
        child.history.tries = saved.n;
        if !saved.delay.is_zero() {
            child.extensions().delay = saved.delay;
        }
        child.wanted_key = saved.key.unwrap_or(child.wanted_key);
        child.key = child.wanted_key;
    }

    /// Restores a child that has no process.
    fn restore_inactive(&mut self, child_index: ChildIndex, state: Option<SavedState>) {
        let path = self.child[child_index].path;
        let parked = self.paths[path].parked();
        let is_new = state.is_none();
        let state = state.unwrap_or_else(|| match parked {
            Some(until) if until.is_none_or(|until| until > self.now) => ChildStatus::Parked,
            _ if self.paths.is_held(path) => ChildStatus::Down,
            _ => ChildStatus::Waiting,
        });
        if is_new && parked.is_some() && state == ChildStatus::Waiting {
            self.paths.stick(path, |sticky| sticky.parked = None);
        }

        let node_index = self.child[child_index].node;
        let generation = self.child[child_index].generation;
        match state {
            ChildStatus::Parked => {
                self.restore_state(child_index, state);
                if let Some(until) = parked.flatten() {
                    self.set_timer(child_index, until, Alarm::Unpark(child_index));
                }
                return;
            }
            ChildStatus::Ended { .. } => {
                self.post(node_index, Msg::Exited(child_index, generation))
            }
            ChildStatus::Pending { until: Some(until) } => {
                self.set_timer(child_index, until, Alarm::BackoffElapsed(child_index))
            }
            ChildStatus::Pending { until: None } => self.post(node_index, Msg::Retry(path)),
            _ => {}
        }
        self.restore_state(child_index, state);
    }

    /// Restores a child whose process was found.
    fn adopt_process(
        &mut self,
        child_index: ChildIndex,
        found: Found,
        saved_path: Option<SavedPath>,
        exits: &mut PendingExits,
    ) {
        let Found { generation, key, fate: found_state, .. } = found;
        let saved = saved_path
            .filter(|saved_path| saved_path.generation == generation)
            .and_then(|saved_path| saved_path.child);
        let until = saved.as_ref().and_then(|saved| saved.until);

        self.register_generation(child_index, generation);
        if saved.as_ref().is_some_and(|saved| saved.sick) {
            self.child[child_index].extensions().sick = generation;
        }
        self.child[child_index].key = key.unwrap_or(self.child[child_index].key);
        if saved.is_none() && self.node_of(child_index).sup.is_pool() {
            self.child[child_index].wanted_key = self.child[child_index].key;
        }
        if saved.is_none() {
            self.child[child_index].desired = DesiredState::Up;
        }

        // The adoption is not part of the incident that the child belongs to.
        let fact = Fact {
            incident: self.current_incident,
            path: self.child[child_index].path,
            generation,
            what: What::Adopted,
        };
        self.emit(Effect::Fact(fact));

        let state = saved.map(|saved| saved.state).filter(|state| state.is_live());
        // An earlier arm takes precedence over a later one.
        match (state, found_state) {
            (
                Some(state @ (ChildStatus::Stopping { .. } | ChildStatus::Up { ready: true })),
                FoundState::Ended(exit),
            ) => {
                self.restore_state(child_index, state);
                exits.push((child_index, exit));
            }
            (Some(state @ ChildStatus::Stopping { killed: true, .. }), _) => {
                self.restore_state(child_index, state);
                self.emit(Effect::Kill { generation });
                self.set_timer(
                    child_index,
                    self.now + KILL_RETRY_INTERVAL,
                    Alarm::RepeatKill(child_index),
                );
            }
            (Some(state @ ChildStatus::Stopping { .. }), _) => {
                self.restore_state(child_index, state);
                let within = until.map(|until| until.since(self.now));
                self.emit(Effect::Ask { generation, within });
                if let Some(until) = until {
                    self.set_timer(child_index, until, Alarm::StopTimeout(child_index));
                }
            }
            (Some(state @ ChildStatus::Up { ready: true }), _) => {
                self.restore_state(child_index, state);
                if let Some(limit) = self.child[child_index]
                    .worker()
                    .filter(|worker| worker.job)
                    .and_then(|worker| worker.runtime_max)
                {
                    self.set_timer(
                        child_index,
                        self.child[child_index].history.since + limit,
                        Alarm::ReadyTimeout(child_index),
                    );
                }
            }
            (Some(_), FoundState::Ended(exit)) => {
                self.restore_state(child_index, ChildStatus::Up { ready: false });
                exits.push((child_index, exit));
            }
            (None, FoundState::Ended(exit)) => {
                self.set_state(child_index, ChildStatus::Starting);
                self.mark_ready(child_index);
                exits.push((child_index, exit));
            }
            (_, FoundState::Starting) => {
                self.restore_state(child_index, ChildStatus::Starting);
                self.set_start_timeout(child_index);
            }
            (_, FoundState::Ready)
                if !self.child[child_index].worker().is_some_and(|worker| worker.oneshot) =>
            {
                self.set_state(child_index, ChildStatus::Starting);
                self.mark_ready(child_index);
            }
            (state, FoundState::Ready | FoundState::Started) => {
                let first = state != Some(ChildStatus::Up { ready: false });
                let since = self.child[child_index].history.since;

                self.set_state(child_index, ChildStatus::Starting);
                self.set_start_timeout(child_index);
                self.worker_started(child_index, first);

                // A timeout begins again. A start without one keeps its age, which shows that it
                // hangs.
                let is_unchanged = !first && state == Some(self.child[child_index].state);
                if is_unchanged && !self.has_timer(child_index) {
                    self.child[child_index].history.since = since;
                }
            }
        }
    }

    /// Makes `generation` the child's current generation, so that its events reach the child.
    fn register_generation(&mut self, child_index: ChildIndex, generation: Gen) {
        self.generations.insert(generation, child_index);
        let child = &mut self.child[child_index];
        child.generation = generation;
        child.history.generation = generation;
        child.history.started = true;
    }

    /// Sets the state of a child, but keeps the saved time at which it entered that state.
    fn restore_state(&mut self, child_index: ChildIndex, state: ChildStatus) {
        let since = self.child[child_index].history.since;
        self.set_state(child_index, state);
        self.child[child_index].history.since = since;
    }

    fn reopen_supervisor(
        &mut self,
        child_index: ChildIndex,
        sup: &Arc<SupervisorSpec>,
        saved_path: Option<SavedPath>,
        input: &mut RestoreInput,
    ) {
        let path = self.child[child_index].path;
        let mut open = None;
        let mut state = ChildStatus::Starting;
        let mut until = None;
        let mut generation = Gen(0);
        let mut window = RestartWindow::default();
        if let Some(saved_path) = saved_path
            && let Some(child) = saved_path.child
            && child.supervisor.is_some()
        {
            open = child.supervisor;
            state = child.state;
            until = child.until;
            generation = saved_path.generation;
            window = RestartWindow::from_runs(saved_path.window.runs);
        }

        if open.is_none() {
            generation = self.new_generation();
        }
        self.register_generation(child_index, generation);
        self.restore_state(
            child_index,
            if state.is_live() { state } else { ChildStatus::Starting },
        );

        let phase = if open.as_ref().is_none_or(|open| open.boots) {
            Phase::Starting
        } else {
            Phase::Running
        };
        let mut node = Node::new(Some(child_index), path, sup.clone(), phase);
        node.window = window;
        node.ready = open.as_ref().is_some_and(|open| open.ready);
        let node_index = self.nodes.add(node);
        self.child[child_index].sub = Some(node_index);
        self.emit(Effect::Open { generation, path });

        self.restore_children(node_index, open.is_some(), input);
        if let Some(open) = &open
            && let Some(reason) = open.ending
        {
            self.nodes[node_index].phase = Phase::Ending(reason);
            self.nodes[node_index].gave_up = open.gave_up.then_some(sup.exhausted);
            if let Some(until) = until {
                self.restore_deadline(node_index, until);
                self.set_timer(child_index, until, Alarm::SubtreeTimeout(child_index));
            }
            self.stop_children(node_index, reason);
        }

        self.wake(node_index);
    }

    /// Returns the path and the specification of each child that a reopened supervisor has, in
    /// start order.
    fn children_to_restore(
        &mut self,
        node_index: NodeIndex,
        was_open: bool,
        input: &RestoreInput,
    ) -> Vec<(PathId, Arc<ChildSpec>)> {
        let path = self.nodes[node_index].path;
        let sup = self.nodes[node_index].sup.clone();

        let mut list = Vec::new();
        if sup.is_pool() {
            let is_there = |saved_path: &SavedPath| was_open && saved_path.child.is_some();
            let saved = input
                .saved_paths
                .iter()
                .filter(|(_, saved_path)| is_there(saved_path))
                .map(|(&id, _)| id);
            let mut ids: Vec<PathId> = saved.chain(input.found.keys().copied()).collect();
            ids.retain(|&id| self.paths[id].parent == path);
            ids.sort_by_key(|&id| (instance_number(&self.paths[id].name), id));
            ids.dedup();
            list.extend(ids.into_iter().map(|id| (id, sup.items[0].clone())));
        } else {
            for (at, item) in sup.items.iter().enumerate() {
                let id = self.intern_planned_path(path, at, item);
                // A child that was deleted, or was temporary and exited, returns only with the next
                // incarnation.
                let is_dropped = was_open
                    && input
                        .saved_paths
                        .get(&id)
                        .is_some_and(|saved_path| saved_path.child.is_none());
                if !is_dropped || input.found.contains_key(&id) {
                    list.push((id, item.clone()));
                }
            }
        }
        list
    }

    fn restore_children(
        &mut self,
        node_index: NodeIndex,
        was_open: bool,
        input: &mut RestoreInput,
    ) {
        let list = self.children_to_restore(node_index, was_open, input);
        let mut stop = Vec::new();
        let mut start = Vec::new();
        let mut children = Vec::new();
        for (id, item) in list {
            let saved_path = input.saved_paths.get(&id);
            let own_window = match saved_path {
                Some(saved_path) if item.worker().is_some() => saved_path.window.runs.clone(),
                _ => Vec::new(),
            };
            let (stops, starts) = match saved_path.and_then(|saved_path| saved_path.child.as_ref())
            {
                Some(child) if was_open => (child.stops, child.starts),
                _ => (false, true),
            };

            let since = self.paths[id].history().since;
            let child_index = self.add_child(node_index, item, id, ChildStatus::Down);
            self.child[child_index].history.since = since;
            if !own_window.is_empty() {
                self.child[child_index].extensions().window = RestartWindow::from_runs(own_window);
            }

            children.push(child_index);
            if stops {
                stop.push(child_index);
            }
            if starts {
                start.push(child_index);
            }
        }

        let by_dependencies = self.nodes[node_index].by_dependencies();
        if by_dependencies {
            self.link_all_edges(node_index);
        }
        let mut exits = Vec::new();
        for &child_index in &children {
            self.restore_child(child_index, input, &mut exits);
        }

        if by_dependencies {
            stop.retain(|&child_index| self.child[child_index].state != ChildStatus::Down);
            for child_index in stop {
                self.mark_to_stop(child_index);
            }
            self.nodes[node_index].changed.extend(&children);
        } else {
            self.restore_operation(node_index, stop, start);
        }

        for (child_index, exit) in exits {
            self.handle_exit(child_index, exit, None);
        }
        for &child_index in &children {
            self.review_follower(child_index);
        }
        self.restart_outdated_adoptees(node_index);

        let waits = |&&child_index: &&ChildIndex| {
            self.child[child_index].state == ChildStatus::Down
                && self.child[child_index].desired == DesiredState::Up
        };
        if children.iter().filter(waits).any(|&child_index| !self.is_held(child_index))
            || children.iter().any(|&it| self.was_passed_over(it) && !self.sits_out(it))
        {
            // A hold was released, but the previous engine had not handled the release yet.
            self.post(node_index, Msg::Release);
        }
        self.wake(node_index);
    }

    /// In listed order, restores the operation that stops and starts these children.
    fn restore_operation(
        &mut self,
        node_index: NodeIndex,
        stop: Vec<ChildIndex>,
        mut start: Vec<ChildIndex>,
    ) {
        // This operation does not start children that were restored as `Down`.
        start.retain(|&child_index| self.child[child_index].state != ChildStatus::Down);
        // The operation continues the latest incident of its children. A child that was never
        // started has no incident.
        let latest =
            stop.iter().chain(&start).map(|&child_index| self.child[child_index].incident).max();
        let op = Op {
            stop: stop.into_iter().collect(),
            start: start.into_iter().rev().collect::<ChildStack>(),
            then: FinalAction::KeepRunning,
            incident: latest
                .filter(|&incident| incident != Incident::default())
                .unwrap_or(self.current_incident),
            ..Op::default()
        };
        self.nodes[node_index].ops = if op.current().is_some() { vec![op] } else { Vec::new() };

        // If the state was saved in dependency order, it has no operation for the waiting
        // children.
        self.nodes[node_index].has_changed_step = true;
    }
}

fn instance_number(name: &str) -> u32 {
    name.rsplit_once('#').and_then(|(_, number)| number.parse().ok()).unwrap_or(0)
}
