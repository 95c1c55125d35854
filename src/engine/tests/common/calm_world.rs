//! A random tree in which one thing happens at a time, so that the order of its starts and stops
//! can be judged. The processes take their steps in a random order, and each step takes a random
//! time.

use crate::random::Random;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use woodward_engine::adopt::SavedState;
use woodward_engine::spec::*;
use woodward_engine::trace::Trace;
use woodward_engine::trial::Trial;
use woodward_engine::{
    Apply, Effect, Engine, Event, Exit, Found, FoundState, Gen, Input, Key, Outlook, Output,
    Prospect, ReqId, Time, Verb,
};

/// Returns a tree of services, one-shots and pools, in groups of all orders and strategies.
pub fn random_tree(random: &mut Random) -> Tree {
    let contains_failures = random.chance(80);
    Tree {
        id: "t".into(),
        root: random_group(random, 1, contains_failures),
        shutdown: None,
        seed: 0,
    }
}

fn random_group(random: &mut Random, level: usize, contains_failures: bool) -> Supervisor {
    let order = random.pick(&[Order::Listed, Order::Dependencies]);
    let mut list: Vec<Child> = Vec::new();
    for number in 1..2 + random.below(4) as u32 {
        let named = list.iter().filter(|_| order == Order::Dependencies && random.chance(50));
        let after: Vec<Box<str>> = named.map(|child| child.id.clone()).collect();

        let service =
            Worker { ready: Ready { probe: true, ..Ready::default() }, ..Worker::default() };
        let (kind, restart, instances) = match random.below(10) {
            0..4 if level < 3 => (
                Kind::Supervisor(random_group(random, level + 1, contains_failures)),
                Restart::Permanent,
                1,
            ),
            4 | 5 => {
                (Kind::Worker(Worker { oneshot: true, ..Worker::default() }), Restart::Transient, 1)
            }
            6 => (Kind::Worker(Worker { pool: number, ..service }), Restart::Permanent, 2),
            _ => (Kind::Worker(service), Restart::Permanent, 1),
        };
        list.extend((0..instances).map(|instance| Child {
            id: format!("c{number}-{instance}").into(),
            restart,
            significant: false,
            shutdown: Shutdown::Infinity,
            after: after.clone(),
            backoff: None,
            kind: kind.clone(),
        }));
    }

    // `after` may name a sibling that is listed later.
    if order == Order::Dependencies && random.chance(50) {
        list.reverse();
    }
    let (alone, rest, all) = (Strategy::OneForOne, Strategy::RestForOne, Strategy::OneForAll);
    Supervisor {
        strategy: random.pick(&[alone, alone, alone, alone, rest, all]),
        intensity: 100,
        period: 1_000_000,
        order,
        contains_failures,
        initial_start: InitialStart::Retry,
        children: Children::List(list),
        ..Supervisor::default()
    }
}

/// Returns the workers below a supervisor with their paths.
pub fn workers<'a>(path: &str, supervisor: &'a mut Supervisor) -> Vec<(String, &'a mut Worker)> {
    let Children::List(list) = &mut supervisor.children else { return Vec::new() };
    let mut found = Vec::new();
    for child in list {
        let path = format!("{path}/{}", child.id);
        match &mut child.kind {
            Kind::Worker(worker) => found.push((path, worker)),
            Kind::Supervisor(below) => found.extend(workers(&path, below)),
        }
    }
    found
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Step {
    Start,
    /// It is ready, or has finished as a one-shot.
    Succeed,
    Fail,
    AskToStop,
    Stop,
}

pub struct CalmWorld {
    pub engine: Engine,
    pub trace: Trace,
    /// The steps of the workers since the last [`CalmWorld::begin`].
    pub steps: Vec<(String, Step)>,
    /// The outputs of the engine since then.
    pub outputs: Vec<Output>,
    /// The workers that fail to start with a key other than 0.
    pub broken: BTreeSet<String>,
    /// The workers whose running process is busy when the apply comes.
    pub busy: BTreeSet<String>,
    /// The number of steps of the apply after which the daemon is killed.
    pub kill_after: Option<usize>,
    tree: Tree,
    /// The path and the key of each process.
    running: BTreeMap<Gen, (String, Key)>,
    /// The processes that a rolling restart must not stop yet.
    guarded: BTreeSet<Gen>,
    /// The last run of each one-shot that the apply has to run again. The daemon saves these.
    reruns: BTreeSet<Gen>,
    random: Random,
    now: Time,
    oneshots: BTreeSet<String>,
    /// The next step of each generation that has one to take.
    moving: BTreeMap<Gen, (String, Option<Step>)>,
}

impl CalmWorld {
    /// Returns a world in which the tree has started.
    pub fn new(seed: u64, tree: &Tree) -> CalmWorld {
        let mut root = tree.root.clone();
        let oneshots = workers("t", &mut root).into_iter().filter(|(_, worker)| worker.oneshot);
        let mut world = CalmWorld {
            engine: Engine::new(),
            trace: Trace::default(),
            steps: Vec::new(),
            outputs: Vec::new(),
            broken: BTreeSet::new(),
            busy: BTreeSet::new(),
            kill_after: None,
            tree: tree.clone(),
            running: BTreeMap::new(),
            guarded: BTreeSet::new(),
            reruns: BTreeSet::new(),
            random: Random::new(seed),
            now: Time(0),
            oneshots: oneshots.map(|(path, _)| path).collect(),
            moving: BTreeMap::new(),
        };
        world.request("t", Verb::AddTree(Box::new(tree.clone())));
        world
    }

    pub fn request(&mut self, path: &str, verb: Verb) {
        self.begin(Event::Request {
            id: ReqId(self.trace.inputs.len() as u64),
            path: path.into(),
            verb,
        });
    }

    /// Applies a plan, and returns what the engine has announced for it.
    pub fn apply(&mut self, tree: &Tree) -> Vec<Prospect> {
        let busy = self.running.iter().filter(|(_, (path, _))| self.busy.contains(path));
        self.guarded = busy.map(|(&generation, _)| generation).collect();
        self.set_guards();

        let apply = Apply { tree: tree.clone(), instances: Vec::new() };
        let prospects = self.engine.foresee("t", &apply).expect("a sound plan");
        for prospect in prospects.iter().filter(|it| matches!(it.what, Outlook::Restarts(_))) {
            let row = self.engine.find(&prospect.path).and_then(|id| self.engine.row(id));
            self.reruns.extend(row.map(|row| row.generation));
        }

        // No saved state says that the restart group of a finished one-shot has yet to stop.
        let restarts_with_oneshot = |it: &Prospect| matches!(&it.what, Outlook::Restarts(Some(with)) if self.oneshots.contains(with));
        if prospects.iter().any(restarts_with_oneshot) {
            self.kill_after = None;
        }

        self.tree = tree.clone();
        self.request("t", Verb::Apply(Box::new(apply)));
        prospects
    }

    fn set_guards(&mut self) {
        for generation in self.guarded.clone() {
            self.feed(Input::GuardRoll { generation, is_guarded: true });
        }
    }

    /// Replaces the engine by one that adopts the running processes, as a new daemon does.
    fn kill_daemon(&mut self) {
        let mut saved = self.engine.save();
        let mut trials = Vec::new();
        for path in &mut saved.paths {
            let mut trial = self.engine.trial(self.engine.find(&path.path).expect("a saved path"));
            if let Some(child) = &mut path.child
                && child.state == SavedState::Done
                && self.reruns.contains(&path.generation)
            {
                child.state = SavedState::Waiting;
                child.wanted = true;
                child.starts = true;
                trial = Trial::Next;
            }
            trials.push((path.path.clone(), trial));
        }

        let found = self.running.iter().map(|(&generation, (path, key))| Found {
            path: path.clone(),
            generation,
            key: Some(*key),
            fate: FoundState::Started,
        });
        let found = found.collect();
        self.moving.retain(|generation, _| self.running.contains_key(generation));

        let mut outputs = Vec::new();
        self.engine = Engine::new();
        self.feed(Input::ExpectTrials(trials));
        self.engine.adopt_tree(self.now, self.tree.clone(), &saved, found, &mut outputs);
        self.carry_out(outputs);
        self.set_guards();
    }

    /// Lets an event happen after a long pause, and then everything that follows from it.
    pub fn begin(&mut self, event: Event) {
        self.now = self.now + Duration::from_secs(3600);
        self.steps.clear();
        self.outputs.clear();
        self.feed(event);

        // A service that fails while an inferred dependency is down is tried for ever.
        let end = self.now + Duration::from_secs(300);
        loop {
            assert!(self.steps.len() < 10_000, "the tree does not settle:\n{}", self.trace);
            if self.kill_after.take_if(|steps| *steps <= self.steps.len()).is_some() {
                self.kill_daemon();
            }
            // Busy instances are slower than everything else.
            let awaited = self.guarded.iter().copied().find(|&it| self.engine.is_roll_waiting(it));
            if let Some(generation) = awaited
                && self.moving.is_empty()
            {
                self.guarded.remove(&generation);
                self.feed(Input::ContinueRoll(generation));
                continue;
            }

            self.now = match self.engine.next_deadline() {
                _ if !self.moving.is_empty() => {
                    self.now + Duration::from_millis(self.random.pick(&[0, 0, 0, 10, 400]))
                }
                Some(deadline) if deadline < end => deadline.max(self.now),
                _ => return,
            };
            self.feed(Event::Tick);
            self.take_step();
        }
    }

    /// Returns when a worker has first taken one of these steps.
    pub fn first(&self, path: &str, steps: &[Step]) -> Option<usize> {
        self.steps.iter().position(|(other, step)| other == path && steps.contains(step))
    }

    fn take_step(&mut self) {
        let generations: Vec<Gen> = self.moving.keys().copied().collect();
        let Some(&generation) = generations.get(self.random.below(generations.len())) else {
            return;
        };
        let Some((path, step)) = self.moving.remove(&generation) else { return };

        let event = match step {
            None => Event::Started { generation },
            Some(Step::Succeed) if !self.oneshots.contains(&path) => Event::Ready { generation },
            Some(Step::Fail) => Event::Ended { generation, exit: Exit::Code(1) },
            Some(_) => Event::Ended { generation, exit: Exit::Code(0) },
        };
        if matches!(event, Event::Ended { .. }) {
            self.running.remove(&generation);
        }
        self.steps.extend(step.map(|step| (path, step)));
        self.feed(event);
    }

    fn feed(&mut self, input: impl Into<Input>) {
        let input = input.into();
        let mut outputs = Vec::new();
        self.trace.inputs.push((self.now, input.clone()));
        self.engine.step(self.now, input, &mut outputs);
        self.carry_out(outputs);
    }

    fn carry_out(&mut self, outputs: Vec<Output>) {
        let mut started = Vec::new();
        for output in &outputs {
            match *output {
                Output::Effect(Effect::Open { generation, path }) => {
                    self.moving.insert(generation, (self.engine.path(path), None));
                }
                Output::Effect(Effect::Start { generation, path, key, .. }) => {
                    let path = self.engine.path(path);
                    let fails = key != Key(0) && self.broken.contains(&path);
                    self.steps.push((path.clone(), Step::Start));
                    self.running.insert(generation, (path.clone(), key));
                    self.moving.insert(
                        generation,
                        (path, Some(if fails { Step::Fail } else { Step::Succeed })),
                    );
                    started.push(generation);
                }
                Output::Effect(Effect::Ask { generation, .. }) => {
                    let path = self.engine.path(self.engine.path_of(generation).expect("it runs"));
                    self.steps.push((path.clone(), Step::AskToStop));
                    self.moving.insert(generation, (path, Some(Step::Stop)));
                }
                _ => {}
            }
        }

        self.outputs.extend(outputs);
        for generation in started {
            self.feed(Event::Started { generation });
        }
    }
}
