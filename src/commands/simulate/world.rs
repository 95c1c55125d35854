//! The simulated environment: a virtual clock, and services that behave exactly as their tree file
//! describes.
//!
//! | Request | Result |
//! |---|---|
//! | Start | Executed after 1 ms. Ready 100 ms later if there is a probe, plus `settle`. A one-shot is done after 100 ms. |
//! | Stop | Exits with 0 after 20 ms. |
//! | Kill | Killed by SIGKILL after 1 ms. |
//!
//! A [`SimulatedFault`] changes the behavior of one service. Input events are delivered before
//! deadlines that are due at the same time.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use woodward_engine::effect::TreeEnd;
use woodward_engine::spec;
use woodward_engine::view::State;
use woodward_engine::{
    Effect, Engine, Event, Exit, Fact, FailedStart, Gen, Key, Output, PathId, Reason, ReqId, Time,
    Verb,
};
use woodward_host::record::events::external;
use woodward_host::record::events::fact::{Extras, FactContext, FactLine};
use woodward_model::plan::{Plan, WorkerPlan, outline};

use super::fault::{FaultKind, SimulatedFault};

const EXEC_DELAY: Duration = Duration::from_millis(1);
const READY_DELAY: Duration = Duration::from_millis(100);
const STOP_DELAY: Duration = Duration::from_millis(20);
const KILL_DELAY: Duration = Duration::from_millis(1);
/// The time between a service becoming ready again and its next repeated crash.
const REPEAT_CRASH_DELAY: Duration = Duration::from_millis(100);
/// A tree that has not settled after this much virtual time is assumed never to settle.
const MAX_SETTLE_TIME: Duration = Duration::from_secs(3600);
/// A tree that has not settled after this many steps is assumed never to settle.
const MAX_STEPS: usize = 500_000;

/// A tree that runs on a virtual clock.
pub(crate) struct World<'p> {
    plan: &'p Plan,
    workers: HashMap<Key, &'p spec::Worker>,
    engine: Engine,
    /// The current virtual time.
    pub now: Time,
    queue: BTreeMap<(Time, u64), Event>,
    sequence: u64,
    keys: HashMap<Gen, Key>,
    faults: HashMap<String, PendingFault>,
    /// The events recorded since the caller last took them.
    pub facts: Vec<FactLine>,
    /// How the tree ended, or `None` while it runs.
    pub ended: Option<TreeEnd>,
}

/// A fault that still has occurrences left.
struct PendingFault {
    reason: FaultKind,
    /// The number of remaining occurrences, or `None` for always.
    remaining: Option<u32>,
}

impl<'p> World<'p> {
    /// Creates a simulation of a tree that has not been started yet.
    pub fn new(plan: &'p Plan) -> World<'p> {
        let workers =
            outline::workers(&plan.tree.root).into_iter().map(|it| (it.key, it)).collect();
        World {
            plan,
            workers,
            engine: Engine::new(),
            now: Time(0),
            queue: BTreeMap::new(),
            sequence: 0,
            keys: HashMap::new(),
            faults: HashMap::new(),
            facts: Vec::new(),
            ended: None,
        }
    }

    /// Starts the tree.
    pub fn start(&mut self) {
        self.request(&self.plan.tree.id.clone(), Verb::AddTree(Box::new(self.plan.tree.clone())));
    }

    /// Stops the tree.
    pub fn stop(&mut self) {
        self.request(&self.plan.tree.id.clone(), Verb::StopTree);
    }

    fn request(&mut self, path: &str, verb: Verb) {
        self.handle(Event::Request { id: ReqId(self.sequence), path: path.into(), verb });
    }

    /// Injects a fault. Returns `false` if it requires a running service and the service is not
    /// running.
    pub fn inject(&mut self, fault: &SimulatedFault) -> bool {
        let row = self.engine.find(&fault.path).and_then(|path| self.engine.row(path));
        let running = row
            .filter(|row| matches!(row.state, State::Up | State::Starting))
            .map(|row| row.generation);
        let mut remaining = fault.times;
        let exit = match fault.reason.exit() {
            Some(exit) => {
                remaining = remaining.map(|times| times - 1);
                exit
            }
            None => Exit::Code(1),
        };
        if remaining != Some(0) {
            self.faults
                .insert(fault.path.clone(), PendingFault { reason: fault.reason, remaining });
        }
        match running {
            Some(generation) if fault.reason != FaultKind::HangsInStop => {
                self.handle(Event::Ended { generation, exit });
                true
            }
            Some(_) => true,
            None => fault.reason.exit().is_none(),
        }
    }

    /// Advances the clock until the tree has settled, or up to `until`. Returns `false` if the tree
    /// never settles.
    pub fn run_until_settled(&mut self, until: Option<Time>) -> bool {
        let longest = until.unwrap_or(self.now).max(self.now) + MAX_SETTLE_TIME;
        for _ in 0..MAX_STEPS {
            let event = self.queue.keys().next().map(|(at, _)| *at);
            // The retries of parked children never end, so they take place only while time passes
            // anyway.
            let time_passes = until.is_some() || event.is_some() || !self.engine.is_settled();
            let deadline = if time_passes && self.ended.is_none() {
                self.engine.next_deadline()
            } else {
                None
            };
            let next = match (event, deadline) {
                (Some(event), Some(deadline)) => event.min(deadline),
                (Some(at), None) | (None, Some(at)) => at,
                (None, None) => return true,
            };
            if until.is_some_and(|until| next > until) {
                return true;
            }
            if next > longest {
                return false;
            }
            self.now = self.now.max(next);
            match self.queue.first_entry().filter(|entry| entry.key().0 <= next) {
                Some(entry) => {
                    let event = entry.remove();
                    self.deliver(event);
                }
                None => self.handle(Event::Tick),
            }
        }
        false
    }

    /// Returns the number of services that are up or done, and the path and state of each of the
    /// others.
    pub fn service_states(&self) -> (usize, Vec<(String, State)>) {
        let workers = self.engine.rows().into_iter().filter(|row| row.key.is_some());
        let mut up = 0;
        let mut others = Vec::new();
        for row in workers {
            match row.state {
                State::Up | State::Done => up += 1,
                state => others.push((self.engine.path(row.path), state)),
            }
        }
        (up, others)
    }

    fn deliver(&mut self, event: Event) {
        let ready = match event {
            Event::Ready { generation } => {
                self.engine.path_of(generation).map(|path| (generation, path))
            }
            _ => None,
        };
        self.handle(event);
        let Some((generation, path)) = ready else { return };
        let path = self.engine.path(path);
        let exit = self.faults.get(&path).and_then(|pending| pending.reason.exit());
        if let Some(exit) = exit
            && self.consume_fault(&path)
        {
            self.schedule(REPEAT_CRASH_DELAY, Event::Ended { generation, exit });
        }
    }

    fn is_task(&self, generation: Gen) -> bool {
        let worker =
            self.keys.get(&generation).and_then(|key| self.plan.workers.get(key.0 as usize));
        worker.is_some_and(|worker| worker.task)
    }

    fn handle(&mut self, mut event: Event) {
        // A task has an exit reason instead of an exit code or a signal.
        if let Event::Ended { generation, exit } = &mut event
            && self.is_task(*generation)
        {
            *exit = Exit::Reason(match *exit {
                Exit::Reason(reason) => reason,
                Exit::Code(0) => Reason::Normal,
                Exit::Signal(9) => Reason::Killed,
                Exit::Code(_) | Exit::Signal(_) | Exit::Unknown => Reason::Crash,
            });
        }
        let mut outputs = Vec::new();
        self.engine.step(self.now, event.into(), &mut outputs);
        for output in outputs {
            match output {
                Output::Effect(effect) => self.carry_out(effect),
                Output::Blame(blame) => {
                    let [path, dependency] =
                        [blame.path, blame.dependency].map(|id| self.engine.path(id));
                    self.facts.push(FactLine::of_blame(
                        self.now.0,
                        blame.incident,
                        &path,
                        &dependency,
                    ));
                }
                _ => {}
            }
        }
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Open { generation, .. } => {
                self.schedule(Duration::ZERO, Event::Started { generation })
            }
            Effect::Start { generation, path, key, .. } => {
                self.keys.insert(generation, key);
                self.simulate_start(generation, path, key);
            }
            Effect::Ask { generation, .. } => {
                if !self.consume_fault_of_kind(generation, FaultKind::HangsInStop) {
                    let exit = if self.is_task(generation) {
                        Exit::Reason(Reason::Shutdown)
                    } else {
                        Exit::Code(0)
                    };
                    self.schedule(STOP_DELAY, Event::Ended { generation, exit });
                }
            }
            Effect::Kill { generation } => {
                self.schedule(KILL_DELAY, Event::Ended { generation, exit: Exit::Signal(9) })
            }
            Effect::Fact(fact) => self.record_event(&fact),
            Effect::TreeEnded { how, .. } => self.ended = Some(how),
            Effect::Close { .. } | Effect::Reply { .. } => {}
        }
    }

    fn simulate_start(&mut self, generation: Gen, path: PathId, key: Key) {
        let path = self.engine.path(path);
        let reason = self.faults.get(&path).map(|pending| pending.reason);
        if reason == Some(FaultKind::FailsToStart) && self.consume_fault(&path) {
            return self
                .schedule(EXEC_DELAY, Event::Failed { generation, why: FailedStart::Error });
        }
        let hangs = reason == Some(FaultKind::HangsInStart) && self.consume_fault(&path);
        let Some(worker) = self.workers.get(&key).copied() else { return };
        if worker.oneshot {
            self.schedule(EXEC_DELAY, Event::Started { generation });
            if !hangs {
                self.schedule(READY_DELAY, Event::Ended { generation, exit: Exit::Code(0) });
            }
            return;
        }
        let condition = if worker.ready.probe { READY_DELAY } else { Duration::ZERO };
        let ready = EXEC_DELAY + condition + worker.ready.settle;
        // Without a probe or a settle time, the service is ready when it is executed. So it is the
        // execution that hangs.
        if ready > EXEC_DELAY {
            self.schedule(EXEC_DELAY, Event::Started { generation });
        }
        if !hangs {
            self.schedule(ready, Event::Ready { generation });
        }
    }

    /// Uses up one occurrence of the service's fault. Returns `false` if there is none.
    fn consume_fault(&mut self, path: &str) -> bool {
        let Some(pending) = self.faults.get_mut(path) else { return false };
        if let Some(left) = &mut pending.remaining {
            *left -= 1;
            if *left == 0 {
                self.faults.remove(path);
            }
        }
        true
    }

    fn consume_fault_of_kind(&mut self, generation: Gen, reason: FaultKind) -> bool {
        let Some(path) = self.engine.path_of(generation) else { return false };
        let path = self.engine.path(path);
        self.faults.get(&path).is_some_and(|pending| pending.reason == reason)
            && self.consume_fault(&path)
    }

    fn schedule(&mut self, after: Duration, event: Event) {
        self.sequence += 1;
        self.queue.insert((self.now + after, self.sequence), event);
    }

    fn record_event(&mut self, fact: &Fact) {
        let key = self.keys.get(&fact.generation);
        let worker: Option<&WorkerPlan> = key.and_then(|key| self.plan.workers.get(key.0 as usize));
        let ready = key.and_then(|key| self.workers.get(key)).map(|worker| &worker.ready);
        let extras = Extras {
            worker,
            settle: ready.map(|ready| ready.settle).unwrap_or_default(),
            within: ready.and_then(|ready| ready.within),
            ..Extras::default()
        };
        let context =
            FactContext { at: self.now.0, now: self.now, path: &|path| self.engine.path(path) };
        let mut line = FactLine::of(fact, &context, &extras);
        if worker.is_some_and(|worker| worker.external.is_some()) {
            external::reword(&mut line, fact.what, None);
        }
        self.facts.push(line);
    }
}
