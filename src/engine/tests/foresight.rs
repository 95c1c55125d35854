//! Tests apply and its preview in random worlds where nothing crashes.
//!
//! Whatever plans are applied and whenever that happens, the running services eventually match the last plan.
//! The result also matches what [`Engine::foresee`] predicted.

#[path = "common/random.rs"]
mod random;

#[path = "common/mutate.rs"]
mod mutate;

#[path = "common/forest.rs"]
mod forest;

use forest::{Flavour, random_tree};
use mutate::mutate;
use random::Random;
use std::collections::{BTreeMap, BTreeSet};
use woodward_engine::event::Key;
use woodward_engine::spec::*;
use woodward_engine::view::State;
use woodward_engine::{Apply, Effect, Engine, Event, Exit, Gen, Outlook, Prospect, ReqId, Time, Verb};

const FLAVOUR: Flavour = Flavour { dependencies: 40, plain: false };

struct QuietWorld {
    random: Random,
    engine: Engine,
    now: Time,
    tree: Tree,
    /// Outcomes that will be delivered in random order.
    coming: Vec<Event>,
    /// The generation and key of each running path. A supervisor has key 0.
    runs: BTreeMap<String, (Gen, Key)>,
    requests: u64,
    answered: BTreeSet<u64>,
    /// The IDs of the apply requests. They must be answered even if a sibling is stopped.
    applies: Vec<u64>,
}

impl QuietWorld {
    fn new(seed: u64) -> QuietWorld {
        let mut random = Random::new(seed);
        let mut tree = random_tree(&mut random, FLAVOUR);
        settle(&mut tree.root);
        let (engine, now) = (Engine::new(), Time(1000));
        let mut world = QuietWorld {
            random,
            engine,
            now,
            tree,
            coming: Vec::new(),
            runs: BTreeMap::new(),
            requests: 0,
            answered: BTreeSet::new(),
            applies: Vec::new(),
        };
        let tree = Box::new(world.tree.clone());
        world.ask("t", Verb::AddTree(tree));
        world
    }

    fn ask(&mut self, path: &str, verb: Verb) {
        self.requests += 1;
        let id = ReqId(self.requests);
        self.tell(Event::Request { id, path: path.into(), verb });
    }

    fn tell(&mut self, event: Event) {
        let mut effects = Vec::new();
        self.engine.handle(self.now, event, &mut effects);
        for effect in effects {
            match effect {
                Effect::Start { generation, path, key, .. } => {
                    let path = self.engine.path(path);
                    let oneshot = is_oneshot(&self.tree, &path);
                    self.runs.insert(path, (generation, key));
                    self.coming.push(if oneshot {
                        Event::Ended { generation, exit: Exit::Code(0) }
                    } else {
                        Event::Ready { generation }
                    });
                }
                Effect::Open { generation, path } => {
                    self.runs.insert(self.engine.path(path), (generation, Key(0)));
                    self.coming.push(Event::Started { generation });
                }
                Effect::Close { path, .. } => drop(self.runs.remove(&self.engine.path(path))),
                Effect::Ask { generation, .. } | Effect::Kill { generation } => {
                    self.coming.push(Event::Ended { generation, exit: Exit::Code(0) });
                }
                Effect::Reply { id, .. } => assert!(self.answered.insert(id.0), "{id:?} is answered twice"),
                Effect::Fact(_) => {}
                Effect::TreeEnded { how, .. } => panic!("the tree ended: {how:?}"),
            }
        }
    }

    /// Delivers one random pending outcome, or fires the next timer. Returns false if there is neither.
    fn go_on(&mut self) -> bool {
        if self.coming.is_empty() {
            let Some(at) = self.engine.next_deadline() else { return false };
            self.now = self.now.max(at);
            self.tell(Event::Tick);
            return true;
        }
        let i = self.random.below(self.coming.len());
        let event = self.coming.remove(i);
        if let Event::Ended { generation, .. } = event {
            self.runs.retain(|_, (g, _)| *g != generation);
            self.coming.retain(|e| !matches!(e, Event::Ready { generation: g } | Event::Ended { generation: g, .. } if *g == generation));
        }
        self.tell(event);
        true
    }

    fn come_to_rest(&mut self) {
        for _ in 0..10_000 {
            if !self.go_on() {
                return assert!(self.applies.iter().all(|id| self.answered.contains(id)), "not answered");
            }
        }
        panic!("it does not come to rest");
    }

    fn waiting(&self) -> BTreeSet<String> {
        let rows = self.engine.rows().into_iter();
        rows.filter(|row| row.state == State::Waiting).map(|row| self.engine.path(row.path)).collect()
    }

    fn another_plan(&mut self) -> Apply {
        let mut tree = self.tree.clone();
        mutate(&mut self.random, FLAVOUR, &mut tree);
        settle(&mut tree.root);
        Apply { tree, instances: Vec::new() }
    }

    fn apply(&mut self, apply: Apply) {
        self.tree = apply.tree.clone();
        self.applies.push(self.requests + 1);
        self.ask("t", Verb::Apply(Box::new(apply)));
    }
}

/// Removes the timeouts and the settings that could end the tree.
fn settle(sup: &mut Supervisor) {
    let children = match &mut sup.children {
        Children::List(list) => list.iter_mut().collect(),
        Children::Template(child) => vec![&mut **child],
    };
    for child in children {
        child.significant = false;
        match &mut child.kind {
            Kind::Supervisor(sup) => settle(sup),
            Kind::Worker(worker) => {
                (worker.ready.within, worker.runtime_max, worker.essential) = (None, None, false);
            }
        }
    }
}

fn child_at<'a>(tree: &'a Tree, path: &str) -> Option<&'a Child> {
    let mut sup = &tree.root;
    let mut found = None;
    for id in path.split('/').skip(1) {
        let child = match &sup.children {
            Children::List(list) => list.iter().find(|child| *child.id == *id)?,
            Children::Template(child) => child,
        };
        if let Kind::Supervisor(below) = &child.kind {
            sup = below;
        }
        found = Some(child);
    }
    found
}

fn is_oneshot(tree: &Tree, path: &str) -> bool {
    matches!(child_at(tree, path), Some(Child { kind: Kind::Worker(Worker { oneshot: true, .. }), .. }))
}

/// Collects the workers that must be running, with their keys.
fn planned(above: &str, sup: &Supervisor, into: &mut BTreeMap<String, Key>) {
    let Children::List(list) = &sup.children else { return };
    for child in list.iter().filter(|child| child.restart != Restart::Temporary) {
        let path = format!("{above}/{}", child.id);
        match &child.kind {
            Kind::Supervisor(sup) => planned(&path, sup, into),
            Kind::Worker(worker) if worker.oneshot => {}
            Kind::Worker(worker) => drop(into.insert(path, worker.key)),
        }
    }
}

fn temporaries(above: &str, sup: &Supervisor, into: &mut BTreeSet<String>) {
    let Children::List(list) = &sup.children else { return };
    for child in list {
        let path = format!("{above}/{}", child.id);
        if let Kind::Supervisor(sup) = &child.kind {
            temporaries(&path, sup, into);
        }
        if child.restart == Restart::Temporary {
            into.insert(path);
        }
    }
}

fn worlds(check: impl Fn(u64) + std::panic::RefUnwindSafe) {
    let number = |name: &str| std::env::var(name).ok().and_then(|n| n.parse::<u64>().ok());
    let (first, worlds) = (number("WOODWARD_SEED").unwrap_or(1), number("WOODWARD_WORLDS").unwrap_or(2000));
    for seed in first..first + worlds {
        let lived = std::panic::catch_unwind(|| check(seed));
        assert!(lived.is_ok(), "world {seed} broke");
    }
}

#[test]
fn in_the_end_what_runs_is_what_is_planned() {
    worlds(|seed| {
        let mut world = QuietWorld::new(seed);
        let mut passing = BTreeSet::new();
        temporaries("t", &world.tree.root, &mut passing);
        for _ in 0..1 + world.random.below(4) {
            for _ in 0..world.random.below(25) {
                world.go_on();
            }
            let apply = world.another_plan();
            world.apply(apply);
            temporaries("t", &world.tree.root, &mut passing);
        }
        world.come_to_rest();
        let mut wanted = BTreeMap::new();
        planned("t", &world.tree.root, &mut wanted);
        // A temporary child may have exited for good before its restart type changed.
        wanted.retain(|path, _| !passing.iter().any(|p| path == p || path.starts_with(&format!("{p}/"))));
        for (path, key) in &wanted {
            assert_eq!(world.runs.get(path).map(|(_, key)| key), Some(key), "{path}");
        }
        for path in world.runs.keys().filter(|path| *path != "t") {
            assert!(child_at(&world.tree, path).is_some(), "{path} runs and is not planned");
        }
    });
}

#[test]
fn what_is_foreseen_happens_and_nothing_else() {
    worlds(|seed| {
        let mut world = QuietWorld::new(seed);
        world.come_to_rest();
        for _ in 0..3 {
            let paths: Vec<String> = world.runs.keys().cloned().collect();
            for _ in 0..world.random.below(3) {
                let path = world.random.pick(&paths);
                let verb = match world.random.below(4) {
                    0 if path != "t" => Verb::Stop { with_dependents: false },
                    1 if path != "t" => Verb::Hold { until: None },
                    2 => Verb::Start,
                    _ => Verb::StartInstance { key: None },
                };
                world.ask(&path, verb);
            }
            world.come_to_rest();
            let apply = world.another_plan();
            let (before, old) = (world.runs.clone(), world.tree.clone());
            // A child that waits for a stopped dependency starts if the new plan removes that dependency. A
            // new child may have to wait.
            let waited = world.waiting();
            let foreseen = world.engine.foresee("t", &apply).expect("a sound plan");
            world.apply(apply);
            world.come_to_rest();
            let waits = world.waiting();
            let mut seen = BTreeSet::new();
            for Prospect { path, what, .. } in &foreseen {
                assert!(seen.insert(path), "{path} is told twice");
                let (was, is) = (before.get(path).map(|r| r.0), world.runs.get(path).map(|r| r.0));
                let oneshot = is_oneshot(&world.tree, path) || is_oneshot(&old, path);
                let waits = waits.iter().any(|w| path == w || path.starts_with(&format!("{w}/")));
                let right = match what {
                    Outlook::Stays => was == is || waited.contains(path),
                    Outlook::Restarts(_) => was.is_some() && is > was || oneshot || waits,
                    Outlook::Starts => was.is_none() && is.is_some() || oneshot || waits,
                    Outlook::Stops => is.is_none(),
                };
                assert!(right, "{path}: {what:?}, before {was:?}, after {is:?}; {foreseen:?}");
            }
            for path in before.keys().chain(world.runs.keys()) {
                assert!(seen.contains(path), "{path} was not told of");
            }
        }
    });
}
