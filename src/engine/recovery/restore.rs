//! Restores supervisors and children to their saved states, as far as the processes that were found allow.
//!
//! A tree is restored from the top down, with these steps for each supervisor:
//!
//! 1. If the supervisor was running, it is reopened with its restart window and phase.
//! 2. Its children are restored.
//! 3. The rest of its operation is restored.
//! 4. Exits that were not handled yet are handled by the usual rules.

use crate::adopt::{Fate, Found, SavedChild, SavedPath, SavedState};
use crate::event::{Exit, Gen, PathId};
use crate::exits::restart::RestartWindow;
use crate::fact::{Fact, Incident, What};
use crate::ordering::listed::{ChildStack, FinalAction, Op};
use crate::ordering::stop::KILL_RETRY_INTERVAL;
use crate::records::child::{ChildIx, ChildStatus, DesiredState};
use crate::records::node::{FOREST_NODE, Msg, Node, NodeIx, Phase};
use crate::records::paths::PathTable;
use crate::records::plan::SupervisorSpec;
use crate::records::timers::Alarm;
use crate::{Effect, Engine};
use std::collections::HashMap;
use std::sync::Arc;

/// The saved state and the found processes that have not been restored yet, by path.
#[derive(Debug, Default)]
pub(crate) struct RestoreInput {
    pub past: HashMap<PathId, SavedPath>,
    pub found: HashMap<PathId, Found>,
}

impl RestoreInput {
    /// Returns whether this generation was running at `id` when the state was saved.
    pub fn knows(&self, id: PathId, generation: Gen) -> bool {
        self.past.get(&id).is_some_and(|past| {
            past.generation == generation && past.child.as_ref().is_some_and(|child| child.state.is_live())
        })
    }

    /// Returns whether a process was found at or below `path`.
    fn has_found_below(&self, places: &PathTable, path: PathId) -> bool {
        self.found.keys().any(|&id| places.is_below(id, path))
    }

    /// Returns the found processes that no child has adopted.
    pub fn left(self) -> impl Iterator<Item = Found> {
        let mut left: Vec<Found> = self.found.into_values().collect();
        left.sort_by_key(|found| found.generation);
        left.into_iter()
    }
}

/// Exits to handle once their supervisor is fully restored.
type PendingExits = Vec<(ChildIx, Exit)>;

impl Engine {
    pub(crate) fn restore_tree(&mut self, root: ChildIx, memory: &mut RestoreInput) {
        let child = memory.past.get(&self.child[root].path).and_then(|past| past.child.as_ref());
        if let (Some(end), Some(tree)) =
            (child.and_then(|child| child.end), self.trees.iter_mut().find(|tree| tree.root == root))
        {
            tree.end = Some(end);
        }
        self.restore_child(root, memory, &mut Vec::new());
        self.wake(FOREST_NODE);
    }

    fn restore_child(&mut self, c: ChildIx, memory: &mut RestoreInput, ends: &mut PendingExits) {
        let path = self.child[c].path;
        let past = memory.past.remove(&path);
        let child = past.as_ref().and_then(|past| past.child.clone());
        if let Some(child) = &child {
            self.restore_saved_fields(c, child);
        }
        let sup = self.child[c].item.supervisor().filter(|sup| sup.valid).cloned();
        match (sup, memory.found.remove(&path)) {
            (Some(sup), _) => {
                let was_open = child.as_ref().is_some_and(|child| child.supervisor.is_some());
                if was_open || memory.has_found_below(&self.paths, path) {
                    self.reopen_supervisor(c, &sup, past, memory);
                } else {
                    let state = child.map(|child| match child.state {
                        ChildStatus::Starting | ChildStatus::Up { .. } => ChildStatus::Waiting,
                        ChildStatus::Stopping { .. } => ChildStatus::Down,
                        state => state,
                    });
                    self.restore_inactive(c, state);
                }
            }
            (None, Some(found)) => self.adopt_process(c, found, past, ends),
            (None, None) => match child.map(|child| child.state) {
                Some(ChildStatus::Starting) => self.restore_inactive(c, Some(ChildStatus::Waiting)),
                Some(state @ (ChildStatus::Up { .. } | ChildStatus::Stopping { .. })) => {
                    self.register_generation(c, self.child[c].past.generation);
                    self.restore_state(c, state);
                    ends.push((c, Exit::Unknown));
                }
                state => self.restore_inactive(c, state),
            },
        }
    }

    /// Restores the fields of a child that do not depend on whether its process was found.
    fn restore_saved_fields(&mut self, c: ChildIx, saved: &SavedChild) {
        let child = &mut self.child[c];
        child.want = if saved.wanted { DesiredState::Up } else { DesiredState::Down };
        (child.incident, child.at, child.was_ready) = (saved.incident, saved.at, saved.was_ready);
        child.past.tries = saved.n;
        if !saved.delay.is_zero() {
            child.extensions().delay = saved.delay;
        }
        child.wanted_key = saved.key.unwrap_or(child.wanted_key);
        child.key = child.wanted_key;
    }

    /// Restores a child that has no process.
    fn restore_inactive(&mut self, c: ChildIx, state: Option<SavedState>) {
        let path = self.child[c].path;
        let parked = self.paths[path].parked();
        let is_new = state.is_none();
        let state = state.unwrap_or_else(|| match parked {
            Some(until) if until.is_none_or(|until| until > self.now) => ChildStatus::Parked,
            _ if self.paths.is_held(path) => ChildStatus::Down,
            _ => ChildStatus::Waiting,
        });
        if is_new && parked.is_some() && state == ChildStatus::Waiting {
            self.paths.stick(path, |s| s.parked = None);
        }
        let (n, generation) = (self.child[c].node, self.child[c].generation);
        match state {
            ChildStatus::Parked => {
                self.restore_state(c, state);
                if let Some(until) = parked.flatten() {
                    self.set_timer(c, until, Alarm::Unpark(c));
                }
                return;
            }
            ChildStatus::Ended { .. } => self.post(n, Msg::Exited(c, generation)),
            ChildStatus::Pending { until: Some(until) } => self.set_timer(c, until, Alarm::BackoffElapsed(c)),
            ChildStatus::Pending { until: None } => self.post(n, Msg::Retry(path)),
            _ => {}
        }
        self.restore_state(c, state);
    }

    /// Restores a child whose process was found.
    fn adopt_process(&mut self, c: ChildIx, found: Found, past: Option<SavedPath>, ends: &mut PendingExits) {
        let Found { generation, key, fate, .. } = found;
        let saved = past.filter(|past| past.generation == generation).and_then(|past| past.child);
        let until = saved.as_ref().and_then(|saved| saved.until);
        self.register_generation(c, generation);
        if saved.as_ref().is_some_and(|saved| saved.sick) {
            self.child[c].extensions().sick = generation;
        }
        self.child[c].key = key.unwrap_or(self.child[c].key);
        if saved.is_none() && self.node_of(c).sup.is_pool() {
            self.child[c].wanted_key = self.child[c].key;
        }
        self.child[c].want = saved.as_ref().map_or(DesiredState::Up, |_| self.child[c].want);
        // The adoption is not part of the incident that the child belongs to.
        let fact = Fact {
            incident: self.current_incident,
            path: self.child[c].path,
            generation,
            what: What::Adopted,
        };
        self.effects.push(Effect::Fact(fact));
        let state = saved.map(|saved| saved.state).filter(|state| state.is_live());
        match (state, fate) {
            (
                Some(state @ (ChildStatus::Stopping { .. } | ChildStatus::Up { ready: true })),
                Fate::Ended(exit),
            ) => {
                self.restore_state(c, state);
                ends.push((c, exit));
            }
            (Some(state @ ChildStatus::Stopping { killed: true, .. }), _) => {
                self.restore_state(c, state);
                self.effects.push(Effect::Kill { generation });
                self.set_timer(c, self.now + KILL_RETRY_INTERVAL, Alarm::RepeatKill(c));
            }
            (Some(state @ ChildStatus::Stopping { .. }), _) => {
                self.restore_state(c, state);
                let within = until.map(|until| until.since(self.now));
                self.effects.push(Effect::Ask { generation, within });
                if let Some(until) = until {
                    self.set_timer(c, until, Alarm::StopTimeout(c));
                }
            }
            (Some(state @ ChildStatus::Up { ready: true }), _) => {
                self.restore_state(c, state);
                if let Some(limit) = self.child[c].worker().filter(|w| w.job).and_then(|w| w.runtime_max) {
                    self.set_timer(c, self.child[c].past.since + limit, Alarm::ReadyTimeout(c));
                }
            }
            (Some(_), Fate::Ended(exit)) => {
                self.restore_state(c, ChildStatus::Up { ready: false });
                ends.push((c, exit));
            }
            (None, Fate::Ended(exit)) => {
                self.set_state(c, ChildStatus::Starting);
                self.mark_ready(c);
                ends.push((c, exit));
            }
            (_, Fate::Starting) => {
                self.restore_state(c, ChildStatus::Starting);
                self.set_start_timeout(c);
            }
            (_, Fate::Ready) if !self.child[c].worker().is_some_and(|w| w.oneshot) => {
                self.set_state(c, ChildStatus::Starting);
                self.mark_ready(c);
            }
            (state, Fate::Ready | Fate::Started) => {
                let first = state != Some(ChildStatus::Up { ready: false });
                self.set_state(c, ChildStatus::Starting);
                self.set_start_timeout(c);
                self.worker_started(c, first);
            }
        }
    }

    /// Makes `generation` the child's current generation, so that its events reach the child.
    fn register_generation(&mut self, c: ChildIx, generation: Gen) {
        self.generations.insert(generation, c);
        let child = &mut self.child[c];
        child.generation = generation;
        (child.past.generation, child.past.started) = (generation, true);
    }

    /// Sets the state of a child, but keeps the saved time at which it entered that state.
    fn restore_state(&mut self, c: ChildIx, state: ChildStatus) {
        let since = self.child[c].past.since;
        self.set_state(c, state);
        self.child[c].past.since = since;
    }

    fn reopen_supervisor(
        &mut self,
        c: ChildIx,
        sup: &Arc<SupervisorSpec>,
        past: Option<SavedPath>,
        memory: &mut RestoreInput,
    ) {
        let path = self.child[c].path;
        let (mut open, mut state, mut until, mut generation) = (None, ChildStatus::Starting, None, Gen(0));
        let mut window = RestartWindow::default();
        if let Some(past) = past
            && let Some(child) = past.child
            && child.supervisor.is_some()
        {
            (open, state, until, generation) = (child.supervisor, child.state, child.until, past.generation);
            window = RestartWindow::from_runs(past.window.runs);
        }
        if open.is_none() {
            generation = self.new_generation();
        }
        self.register_generation(c, generation);
        self.restore_state(c, if state.is_live() { state } else { ChildStatus::Starting });
        let phase =
            if open.as_ref().is_none_or(|open| open.boots) { Phase::Starting } else { Phase::Running };
        let mut node = Node::new(Some(c), path, sup.clone(), phase);
        (node.window, node.ready) = (window, open.as_ref().is_some_and(|open| open.ready));
        let n = self.nodes.add(node);
        self.child[c].sub = Some(n);
        self.effects.push(Effect::Open { generation, path });
        self.restore_children(n, open.is_some(), memory);
        if let Some(open) = &open
            && let Some(reason) = open.ending
        {
            self.nodes[n].phase = Phase::Ending(reason);
            self.nodes[n].gave_up = open.gave_up.then_some(sup.exhausted);
            if let Some(until) = until {
                self.restore_deadline(n, until);
                self.set_timer(c, until, Alarm::SubtreeTimeout(c));
            }
            self.stop_children(n, reason);
        }
        self.wake(n);
    }

    fn restore_children(&mut self, n: NodeIx, was_open: bool, memory: &mut RestoreInput) {
        let (path, sup) = (self.nodes[n].path, self.nodes[n].sup.clone());
        let mut list = Vec::new();
        if sup.is_pool() {
            let is_there = |past: &SavedPath| was_open && past.child.is_some();
            let saved = memory.past.iter().filter(|(_, past)| is_there(past)).map(|(&id, _)| id);
            let mut ids: Vec<PathId> = saved.chain(memory.found.keys().copied()).collect();
            ids.retain(|&id| self.paths[id].parent == path);
            ids.sort_by_key(|&id| (instance_number(&self.paths[id].name), id));
            ids.dedup();
            list.extend(ids.into_iter().map(|id| (id, sup.items[0].clone())));
        } else {
            for (at, item) in sup.items.iter().enumerate() {
                let id = self.intern_planned_path(path, at, item);
                // A child that was deleted, or was temporary and exited, returns only with the next
                // incarnation.
                let is_dropped = was_open && memory.past.get(&id).is_some_and(|past| past.child.is_none());
                if !is_dropped || memory.found.contains_key(&id) {
                    list.push((id, item.clone()));
                }
            }
        }
        let mut marks = Vec::new();
        let (mut stop, mut start) = (Vec::new(), Vec::new());
        let mut children = Vec::new();
        for (id, item) in list {
            let past = memory.past.get(&id);
            let own_window = past.filter(|_| item.worker().is_some()).map(|past| past.window.runs.clone());
            let child = past.and_then(|past| past.child.as_ref()).filter(|_| was_open);
            let (stops, starts) = child.map_or((false, true), |child| (child.stops, child.starts));
            let since = self.paths[id].past().since;
            let c = self.add_child(n, item, id, ChildStatus::Down);
            self.child[c].past.since = since;
            if let Some(runs) = own_window.filter(|runs| !runs.is_empty()) {
                self.child[c].extensions().window = RestartWindow::from_runs(runs);
            }
            children.push(c);
            if stops {
                marks.push(c);
                stop.push(c);
            }
            if starts {
                start.push(c);
            }
        }
        let by_dependencies = self.nodes[n].by_dependencies();
        if by_dependencies {
            self.link_all_edges(n);
        }
        let mut ends = Vec::new();
        for &c in &children {
            self.restore_child(c, memory, &mut ends);
        }
        if by_dependencies {
            marks.into_iter().for_each(|c| self.mark_to_stop(c));
            self.nodes[n].changed.extend(&children);
        } else {
            // This operation does not start children that were restored as `Down`.
            start.retain(|&c| self.child[c].st != ChildStatus::Down);
            // The operation continues the latest incident of its children. A child that was never started has
            // no incident.
            let drawn = stop.iter().chain(&start).map(|&c| self.child[c].incident).max();
            let op = Op {
                stop: stop.into_iter().collect(),
                start: start.into_iter().rev().collect::<ChildStack>(),
                then: FinalAction::KeepRunning,
                incident: drawn
                    .filter(|&incident| incident != Incident::default())
                    .unwrap_or(self.current_incident),
                ..Op::default()
            };
            self.nodes[n].op = (op.stop.len() + op.start.len() > 0).then_some(op);
        }
        for (c, exit) in ends {
            self.handle_exit(c, exit, None);
        }
        self.restart_outdated_adoptees(n);
        let waits =
            |&&c: &&ChildIx| self.child[c].st == ChildStatus::Down && self.child[c].want == DesiredState::Up;
        if children.iter().filter(waits).any(|&c| !self.is_held(c)) {
            // A hold was released, but the previous engine had not handled the release yet.
            self.post(n, Msg::Release);
        }
        self.wake(n);
    }
}

fn instance_number(name: &str) -> u32 {
    name.rsplit_once('#').and_then(|(_, number)| number.parse().ok()).unwrap_or(0)
}
