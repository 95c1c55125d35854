//! Runs a tree whose services take a random time to start and stop, and keeps its own record of
//! their runs.

use std::collections::BTreeMap;
use std::time::Duration;

use woodward_engine::spec::{Kind, Tree};
use woodward_engine::{Effect, Engine, Event, Exit, Gen, Output, ReqId, Time, Verb, What};
use woodward_model::plan::WorkerPlan;
use woodward_model::plan::outline::children_by_path;

use super::trees::Random;
use crate::record::analysis::tally::Tally;
use crate::record::events::fact::{Extras, FactContext, FactLine};

/// This is longer than any chain of backoffs and waits in these trees.
const QUIET: Duration = Duration::from_secs(200);

#[derive(Clone, Default)]
pub(crate) struct Service {
    pub starts: u32,
    /// The generation that is up.
    pub up: Option<Gen>,
    /// The milliseconds at which each run came up and went down.
    pub runs: Vec<(u64, u64)>,
    /// The restarts according to the events, from which the metrics come.
    pub tallied: u32,
}

pub(crate) struct World {
    pub engine: Engine,
    pub now: Time,
    /// All workers except the one-shots.
    pub services: BTreeMap<String, Service>,
    pub facts: Vec<FactLine>,
    pub limits_exceeded: usize,
    pub blames: usize,
    pub has_ended: bool,
    random: Random,
    tally: Tally,
    queue: BTreeMap<Time, Vec<Event>>,
}

impl World {
    pub fn boot(tree: &Tree, seed: u64) -> World {
        let mut children = children_by_path(tree);
        children.retain(|_, child| matches!(&child.kind, Kind::Worker(worker) if !worker.oneshot));
        let mut world = World {
            engine: Engine::new(),
            now: Time(1000),
            services: children.into_keys().map(|path| (path, Service::default())).collect(),
            facts: Vec::new(),
            limits_exceeded: 0,
            blames: 0,
            has_ended: false,
            random: Random(seed),
            tally: Tally::default(),
            queue: BTreeMap::new(),
        };

        world.request("t", Verb::AddTree(Box::new(tree.clone())));
        world.settle();
        world
    }

    pub fn request(&mut self, path: &str, verb: Verb) {
        self.handle(Event::Request { id: ReqId(self.now.0), path: path.into(), verb });
    }

    pub fn crash(&mut self, path: &str) {
        let generation = self.services[path].up.expect("the service is up");
        self.end_run(generation);
        self.handle(Event::Ended { generation, exit: Exit::Signal(9) });
    }

    /// Runs until nothing happens any more, and checks that the engine has not called the tree
    /// settled before.
    pub fn settle(&mut self) {
        let end = self.now + QUIET;
        self.run_until(|world| world.engine.is_settled());
        let count = self.facts.len();

        self.run_until(|_| false);
        assert_eq!(self.facts.len(), count, "the tree had not settled");
        self.now = self.now.max(end);
    }

    /// Runs until no outcome is outstanding and `is_done`, or until no timer is left.
    pub fn run_until(&mut self, is_done: impl Fn(&World) -> bool) {
        while !(self.queue.is_empty() && is_done(self)) {
            let outcome = self.queue.keys().next().copied();
            let Some(next) = outcome.into_iter().chain(self.engine.next_deadline()).min() else {
                return;
            };

            self.now = self.now.max(next);
            for event in self.queue.remove(&next).unwrap_or_else(|| vec![Event::Tick]) {
                self.handle(event);
            }
        }
    }

    fn handle(&mut self, event: Event) {
        let mut outputs = Vec::new();
        self.engine.step(self.now, event.into(), &mut outputs);
        for output in outputs {
            match output {
                Output::Effect(effect) => self.carry_out(effect),
                Output::Blame(blame) => {
                    let [path, dependency] =
                        [blame.path, blame.dependency].map(|id| self.engine.path(id));
                    self.blames += 1;
                    self.record(FactLine::of_blame(self.now.0, blame.incident, &path, &dependency));
                }
                _ => {}
            }
        }
    }

    fn record(&mut self, line: FactLine) {
        let restarts = self.tally.count_restarts(&line);
        if let Some(service) = self.services.get_mut(&line.path) {
            service.tallied += restarts;
        }
        self.facts.push(line);
    }

    fn carry_out(&mut self, effect: Effect) {
        let soon = Time(self.now.0 + 1 + self.random.below(20) as u64);
        let mut schedule = |event| self.queue.entry(soon).or_default().push(event);

        match effect {
            Effect::Open { generation, .. } => schedule(Event::Started { generation }),
            Effect::Start { generation, path, .. } => {
                schedule(Event::Started { generation });
                match self.services.get_mut(&self.engine.path(path)) {
                    Some(service) => service.starts += 1,
                    None => schedule(Event::Ended { generation, exit: Exit::Code(0) }),
                }
            }
            Effect::Ask { generation, .. } | Effect::Kill { generation } => {
                schedule(Event::Ended { generation, exit: Exit::Code(0) });
                self.end_run(generation);
            }
            Effect::Fact(fact) => {
                let context =
                    FactContext { at: self.now.0, now: self.now, path: &|id| self.engine.path(id) };
                let plan = WorkerPlan::default();
                let is_worker = self.engine.row(fact.path).is_none_or(|row| row.key.is_some());
                let extras = Extras { worker: is_worker.then_some(&plan), ..Extras::default() };
                let line = FactLine::of(&fact, &context, &extras);

                if fact.what == What::Ready
                    && let Some(service) = self.services.get_mut(&line.path)
                {
                    service.up = Some(fact.generation);
                    service.runs.push((self.now.0, u64::MAX));
                }
                self.limits_exceeded +=
                    usize::from(matches!(fact.what, What::LimitExceeded { .. }));
                self.record(line);
            }
            Effect::TreeEnded { .. } => self.has_ended = true,
            Effect::Close { .. } | Effect::Reply { .. } => {}
        }
    }

    fn end_run(&mut self, generation: Gen) {
        if let Some(service) = self.services.values_mut().find(|it| it.up == Some(generation)) {
            service.up = None;
            service.runs.last_mut().expect("it has a run").1 = self.now.0;
        }
    }
}
