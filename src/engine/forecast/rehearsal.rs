//! Drives a copy of the engine with a virtual clock, and notes what happens to one tree.

use super::{Change, ChildForecast, Forecast};
use crate::records::child::{ChildIndex, ChildStatus};
use crate::records::plan::ChildSpec;
use crate::spec::{self, Exhausted};
use crate::{Effect, Engine, Event, Exit, Fact, Gen, PathId, Reason, ReqId, Time, Verb, What};
use std::collections::{HashSet, VecDeque};
use std::time::Duration;

/// How far ahead a forecast looks, in virtual time.
const HORIZON: Duration = Duration::from_secs(3600);
/// The number of engine steps after which a forecast is abandoned.
const MAX_STEPS: usize = 50_000;
/// The total [`step_cost`] after which it is abandoned.
const MAX_COST: usize = 10_000_000;
/// A crash is played as SIGKILL. That is the worst case, because a dependency excuses it least
/// often.
const KILLED: Exit = Exit::Signal(9);
/// No request that the original engine has yet to answer has this ID.
const REQUEST: ReqId = ReqId(u64::MAX);

pub(super) struct Rehearsal {
    pub engine: Engine,
    /// The children and supervisors whose restart limit has been exceeded.
    pub exceeded: Vec<PathId>,
    root: PathId,
    began: Time,
    steps_left: usize,
    outcomes: VecDeque<Event>,
    /// The services that exit whenever they start.
    failing: HashSet<PathId>,
    /// The external children whose provider is down. Nothing in this tree brings it back.
    unavailable: HashSet<PathId>,
    before: Vec<Before>,
    /// The generations that have crashed or were stopped.
    interrupted: HashSet<Gen>,
    forecast: Forecast,
}

/// A child at the beginning. An instance loses its path when it exits, so the path is spelled out
/// here.
struct Before {
    id: PathId,
    path: String,
    generation: Gen,
    is_supervisor: bool,
    is_running: bool,
}

impl Rehearsal {
    /// Begins with the present state of the tree that contains `id`.
    pub fn new(engine: &Engine, now: Time, id: PathId) -> Rehearsal {
        let root = engine.path_and_ancestors(id).last().unwrap_or(id);
        let cost = engine.spec_at(root).map_or(0, |item| step_cost(&item));
        let mut rehearsal = Rehearsal {
            engine: engine.clone(),
            exceeded: Vec::new(),
            root,
            began: now,
            steps_left: MAX_STEPS.min(MAX_COST / cost.max(1)),
            outcomes: VecDeque::new(),
            failing: HashSet::new(),
            unavailable: HashSet::new(),
            before: Vec::new(),
            interrupted: HashSet::new(),
            forecast: Forecast::default(),
        };
        rehearsal.engine.now = engine.now.max(now);
        rehearsal.note_subtree(root);

        let mut live: Vec<(Gen, ChildIndex)> =
            engine.generations.iter().map(|(&a, &b)| (a, b)).collect();
        live.retain(|&(_, child_index)| {
            engine.child[child_index].state != ChildStatus::Up { ready: true }
        });
        live.sort_unstable();
        for (generation, child_index) in live {
            rehearsal.complete_transition(generation, child_index);
        }
        rehearsal
    }

    /// Begins with the start of a tree.
    pub fn of_first_start(tree: &spec::Tree, failing: &[String]) -> Option<Rehearsal> {
        let mut engine = Engine::new();
        let verb = Verb::AddTree(Box::new(tree.clone()));
        engine.handle(
            Time(0),
            Event::Request { id: REQUEST, path: tree.id.clone(), verb },
            &mut Vec::new(),
        );

        let mut rehearsal = Rehearsal::new(&engine, Time(0), engine.find(&tree.id)?);
        rehearsal.failing = failing.iter().filter_map(|path| engine.find(path)).collect();
        Some(rehearsal)
    }

    fn note_subtree(&mut self, id: PathId) {
        let engine = &self.engine;
        let mut below = engine.paths.all_below(id);
        below.sort_by_key(|&it| {
            engine.paths[it].child.map(|child_index| engine.child[child_index].seq)
        });

        self.before.push(Before {
            id,
            path: engine.path(id),
            generation: engine.history_of(id).generation,
            is_supervisor: !below.is_empty()
                || engine.spec_at(id).is_some_and(|it| it.supervisor().is_some()),
            is_running: matches!(
                self.state(id),
                Some(ChildStatus::Starting | ChildStatus::Up { .. })
            ),
        });
        for id in below {
            self.note_subtree(id);
        }
    }

    /// Queues the outcome of a start or a stop that is under way.
    fn complete_transition(&mut self, generation: Gen, child_index: ChildIndex) {
        let child = &self.engine.child[child_index];
        if child.is_supervisor() {
            self.outcomes.push_back(Event::Started { generation });
        } else if matches!(child.state, ChildStatus::Stopping { .. }) {
            self.end(generation, Exit::Code(0));
        } else {
            if self.engine.is_external(child_index) {
                self.unavailable.insert(child.path);
            }
            self.start(generation, child.path);
        }
    }

    fn state(&self, id: PathId) -> Option<ChildStatus> {
        Some(self.engine.child[self.engine.paths[id].child?].state)
    }

    pub fn is_up(&self, id: PathId) -> bool {
        self.state(id) == Some(ChildStatus::Up { ready: true })
    }

    pub fn is_at_rest(&self) -> bool {
        self.outcomes.is_empty() && self.engine.is_settled()
    }

    pub fn request(&mut self, id: PathId, verb: Verb) {
        self.outcomes.push_front(Event::Request {
            id: REQUEST,
            path: self.engine.path(id).into(),
            verb,
        });
    }

    /// Lets a service crash. Returns `None` if it is not up.
    pub fn crash(&mut self, id: PathId) -> Option<()> {
        let child = &self.engine.child[self.engine.paths[id].child?];
        if child.is_supervisor() || !self.is_up(id) {
            return None;
        }

        self.end(child.generation, KILLED);
        Some(())
    }

    /// Delivers all outcomes, and lets time pass until `is_done` or the horizon. Returns `None` if
    /// that takes too many steps.
    pub fn play_until(&mut self, is_done: impl Fn(&Rehearsal) -> bool) -> Option<()> {
        let mut effects = Vec::new();
        while self.forecast.tree_end.is_none() {
            let (now, event) = match (self.outcomes.pop_front(), self.engine.next_deadline()) {
                (Some(event), _) => (self.engine.now, event),
                _ if is_done(self) => break,
                (None, Some(at)) if at <= self.began + HORIZON => (at, Event::Tick),
                // A restart beyond the horizon must not pass for a service that stays down.
                (None, Some(_)) if self.failing.is_empty() && !self.engine.is_settled() => {
                    return None;
                }
                (None, _) => break,
            };

            self.steps_left = self.steps_left.checked_sub(1)?;
            self.engine.handle(now, event, &mut effects);
            for effect in effects.drain(..) {
                self.carry_out(effect);
            }
        }
        Some(())
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Open { generation, .. } => {
                self.outcomes.push_back(Event::Started { generation })
            }
            Effect::Close { generation, .. } => {
                self.interrupted.insert(generation);
            }
            Effect::Start { generation, path, .. } => self.start(generation, path),
            Effect::Ask { generation, .. } => self.end(generation, Exit::Code(0)),
            Effect::Kill { generation } => self.end(generation, KILLED),
            Effect::Fact(fact) if self.engine.paths.is_below(fact.path, self.root) => {
                self.note_fact(fact)
            }
            Effect::TreeEnded { path, how } if path == self.root => {
                self.forecast.tree_end = Some((how, self.engine.now.since(self.began)));
            }
            Effect::Fact(_) | Effect::TreeEnded { .. } | Effect::Reply { .. } => {}
        }
    }

    fn start(&mut self, generation: Gen, id: PathId) {
        let item = self.engine.spec_at(id);
        let Some(worker) = item.as_ref().and_then(|item| item.worker()) else { return };

        self.outcomes.push_back(Event::Started { generation });
        if self.failing.contains(&id) {
            self.outcomes.push_back(Event::Ended { generation, exit: Exit::Code(1) });
        } else if worker.oneshot {
            self.outcomes.push_back(Event::Ended { generation, exit: Exit::Code(0) });
        } else if worker.ready.probe && !self.unavailable.contains(&id) {
            self.outcomes.push_back(Event::Ready { generation });
        }
    }

    fn end(&mut self, generation: Gen, exit: Exit) {
        self.interrupted.insert(generation);
        self.outcomes.push_back(Event::Ended { generation, exit });
    }

    fn note_fact(&mut self, fact: Fact) {
        let engine = &self.engine;
        match fact.what {
            What::LimitExceeded { then, own_limit } => {
                let supervisor = engine.paths[fact.path].parent;
                self.exceeded.push(if own_limit { fact.path } else { supervisor });
                if !(own_limit && then == Exhausted::Park) {
                    self.forecast
                        .gave_up
                        .push((engine.path(supervisor), engine.now.since(self.began)));
                }
            }
            What::Parked { .. } => self.forecast.parked.push(engine.path(fact.path)),
            // The new process is assumed to work, so its dependents need not wait for a health
            // check.
            What::Ready if engine.failing_since(fact.path).is_some() => {
                self.engine.note_check(fact.generation, true);
                self.outcomes.push_back(Event::Tick);
            }
            _ => {}
        }
    }

    pub fn finish(mut self) -> Forecast {
        for Before { id, path, generation, is_supervisor, is_running } in
            std::mem::take(&mut self.before)
        {
            let history = self.engine.history_of(id);
            let is_in_effect = match self.engine.paths[id].child {
                Some(child_index) => self.engine.is_in_effect(child_index),
                // A temporary one-shot is dropped when it has finished.
                None => history.reason == Some(Reason::Normal) && self.engine.is_dropped(id),
            };
            let has_new_run = history.generation > generation && is_in_effect;

            let change = match (is_running, has_new_run) {
                (true, true) => Change::Restarts,
                (true, false) if self.interrupted.contains(&generation) => Change::Stops,
                (true, false) => Change::StaysUp,
                (false, true) => Change::Starts,
                (false, false) => continue,
            };
            self.forecast.children.push(ChildForecast { path, is_supervisor, change });
        }
        self.forecast
    }
}

/// Returns how many children one step may examine because of `restart_with`: for each dependency
/// that is followed and down, the engine looks at the children that it waits for.
fn step_cost(item: &ChildSpec) -> usize {
    let Some(supervisor) = item.supervisor() else { return 0 };
    let children = &supervisor.items;
    let followed: HashSet<&str> =
        children.iter().flat_map(|it| it.restart_with()).map(|id| &**id).collect();
    let waiting = children.iter().filter(|child| !child.after.is_empty()).count();

    let below = children.iter().map(|child| step_cost(child));
    below.fold(followed.len().saturating_mul(waiting), usize::saturating_add)
}
