//! Tests apply and its preview in random worlds where nothing crashes.
//!
//! Whatever plans are applied and whenever that happens, the running services eventually match the
//! last plan. The result also matches what [`Engine::foresee`] predicted.

#[path = "common/random.rs"]
mod random;

#[path = "common/mutate.rs"]
mod mutate;

#[path = "common/forest.rs"]
mod forest;

use forest::{TreeOptions, random_tree};
use mutate::mutate;
use random::Random;
use std::collections::{BTreeMap, BTreeSet};
use woodward_engine::event::Key;
use woodward_engine::spec::*;
use woodward_engine::view::State;
use woodward_engine::{
    Apply, Effect, Engine, Event, Exit, Gen, Outlook, Prospect, ReqId, Time, Verb,
};

const TREE_OPTIONS: TreeOptions = TreeOptions { dependencies: 40, otp_only: false };

struct QuietWorld {
    random: Random,
    engine: Engine,
    now: Time,
    tree: Tree,
    /// Outcomes that will be delivered in random order.
    pending_events: Vec<Event>,
    /// The generation and key of each running path. A supervisor has key 0.
    running: BTreeMap<String, (Gen, Key)>,
    requests: u64,
    answered: BTreeSet<u64>,
    /// The IDs of the apply requests. They must be answered even if a sibling is stopped.
    applies: Vec<u64>,
}

impl QuietWorld {
    fn new(seed: u64) -> QuietWorld {
        let mut random = Random::new(seed);
        let mut tree = random_tree(&mut random, TREE_OPTIONS);
        remove_failure_modes(&mut tree.root);
        let engine = Engine::new();
        let now = Time(1000);
        let mut world = QuietWorld {
            random,
            engine,
            now,
            tree,
            pending_events: Vec::new(),
            running: BTreeMap::new(),
            requests: 0,
            answered: BTreeSet::new(),
            applies: Vec::new(),
        };
        let tree = Box::new(world.tree.clone());
        world.send_request("t", Verb::AddTree(tree));
        world
    }

    fn send_request(&mut self, path: &str, verb: Verb) {
        self.requests += 1;
        let id = ReqId(self.requests);
        self.feed_engine(Event::Request { id, path: path.into(), verb });
    }

    fn feed_engine(&mut self, event: Event) {
        let mut effects = Vec::new();
        self.engine.handle(self.now, event, &mut effects);

        for effect in effects {
            match effect {
                Effect::Start { generation, path, key, .. } => {
                    let path = self.engine.path(path);
                    let oneshot = is_oneshot(&self.tree, &path);
                    self.running.insert(path, (generation, key));
                    self.pending_events.push(if oneshot {
                        Event::Ended { generation, exit: Exit::Code(0) }
                    } else {
                        Event::Ready { generation }
                    });
                }
                Effect::Open { generation, path } => {
                    self.running.insert(self.engine.path(path), (generation, Key(0)));
                    self.pending_events.push(Event::Started { generation });
                }
                Effect::Close { path, .. } => drop(self.running.remove(&self.engine.path(path))),
                Effect::Ask { generation, .. } | Effect::Kill { generation } => {
                    self.pending_events.push(Event::Ended { generation, exit: Exit::Code(0) });
                }
                Effect::Reply { id, .. } => {
                    assert!(self.answered.insert(id.0), "{id:?} is answered twice")
                }
                Effect::Fact(_) => {}
                Effect::TreeEnded { how, .. } => panic!("the tree ended: {how:?}"),
            }
        }
    }

    /// Delivers one random pending outcome, or fires the next timer. Returns false if there is
    /// neither.
    fn step(&mut self) -> bool {
        if self.pending_events.is_empty() {
            let Some(at) = self.engine.next_deadline() else { return false };
            self.now = self.now.max(at);
            self.feed_engine(Event::Tick);
            return true;
        }
        let i = self.random.below(self.pending_events.len());
        let event = self.pending_events.remove(i);
        if let Event::Ended { generation, .. } = event {
            self.running.retain(|_, (g, _)| *g != generation);
            self.pending_events.retain(|e| !matches!(e, Event::Ready { generation: g } | Event::Ended { generation: g, .. } if *g == generation));
        }
        self.feed_engine(event);
        true
    }

    fn run_until_idle(&mut self) {
        for _ in 0..10_000 {
            if !self.step() {
                return assert!(
                    self.applies.iter().all(|id| self.answered.contains(id)),
                    "not answered"
                );
            }
        }
        panic!("it does not come to rest");
    }

    fn waiting(&self) -> BTreeSet<String> {
        let rows = self.engine.rows().into_iter();
        rows.filter(|row| row.state == State::Waiting)
            .map(|row| self.engine.path(row.path))
            .collect()
    }

    fn mutated_plan(&mut self) -> Apply {
        let mut tree = self.tree.clone();
        mutate(&mut self.random, TREE_OPTIONS, &mut tree);
        remove_failure_modes(&mut tree.root);
        Apply { tree, instances: Vec::new() }
    }

    fn apply(&mut self, apply: Apply) {
        self.tree = apply.tree.clone();
        self.applies.push(self.requests + 1);
        self.send_request("t", Verb::Apply(Box::new(apply)));
    }
}

/// Removes the timeouts and the settings that could end the tree.
fn remove_failure_modes(sup: &mut Supervisor) {
    let children = match &mut sup.children {
        Children::List(list) => list.iter_mut().collect(),
        Children::Template(child) => vec![&mut **child],
    };
    for child in children {
        child.significant = false;
        match &mut child.kind {
            Kind::Supervisor(sup) => remove_failure_modes(sup),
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
    matches!(
        child_at(tree, path),
        Some(Child { kind: Kind::Worker(Worker { oneshot: true, .. }), .. })
    )
}

/// Collects the workers that must be running, with their keys.
fn collect_planned(above: &str, sup: &Supervisor, into: &mut BTreeMap<String, Key>) {
    let Children::List(list) = &sup.children else { return };
    for child in list.iter().filter(|child| child.restart != Restart::Temporary) {
        let path = format!("{above}/{}", child.id);
        match &child.kind {
            Kind::Supervisor(sup) => collect_planned(&path, sup, into),
            Kind::Worker(worker) if worker.oneshot => {}
            Kind::Worker(worker) => drop(into.insert(path, worker.key)),
        }
    }
}

fn collect_temporary(above: &str, sup: &Supervisor, into: &mut BTreeSet<String>) {
    let Children::List(list) = &sup.children else { return };
    for child in list {
        let path = format!("{above}/{}", child.id);
        if let Kind::Supervisor(sup) = &child.kind {
            collect_temporary(&path, sup, into);
        }
        if child.restart == Restart::Temporary {
            into.insert(path);
        }
    }
}

fn for_each_seed(check: impl Fn(u64) + std::panic::RefUnwindSafe) {
    let number = |name: &str| std::env::var(name).ok().and_then(|n| n.parse::<u64>().ok());
    let first = number("WOODWARD_SEED").unwrap_or(1);
    let worlds = number("WOODWARD_WORLDS").unwrap_or(2000);
    for seed in first..first + worlds {
        let lived = std::panic::catch_unwind(|| check(seed));
        assert!(lived.is_ok(), "world {seed} broke");
    }
}

#[test]
fn the_running_services_eventually_match_the_last_plan() {
    for_each_seed(|seed| {
        let mut world = QuietWorld::new(seed);
        let mut passing = BTreeSet::new();
        collect_temporary("t", &world.tree.root, &mut passing);
        for _ in 0..1 + world.random.below(4) {
            for _ in 0..world.random.below(25) {
                world.step();
            }
            let apply = world.mutated_plan();
            world.apply(apply);
            collect_temporary("t", &world.tree.root, &mut passing);
        }
        world.run_until_idle();
        let mut wanted = BTreeMap::new();
        collect_planned("t", &world.tree.root, &mut wanted);
        // A temporary child may have exited for good before its restart type changed.
        wanted.retain(|path, _| {
            !passing.iter().any(|p| path == p || path.starts_with(&format!("{p}/")))
        });
        for (path, key) in &wanted {
            assert_eq!(world.running.get(path).map(|(_, key)| key), Some(key), "{path}");
        }
        for path in world.running.keys().filter(|path| *path != "t") {
            assert!(child_at(&world.tree, path).is_some(), "{path} runs and is not planned");
        }
    });
}

#[test]
fn an_apply_does_exactly_what_its_preview_predicts() {
    for_each_seed(|seed| {
        let mut world = QuietWorld::new(seed);
        world.run_until_idle();

        for _ in 0..3 {
            let paths: Vec<String> = world.running.keys().cloned().collect();
            for _ in 0..world.random.below(3) {
                let path = world.random.pick(&paths);
                let verb = match world.random.below(4) {
                    0 if path != "t" => Verb::Stop { with_dependents: false },
                    1 if path != "t" => Verb::Hold { until: None },
                    2 => Verb::Start,
                    _ => Verb::StartInstance { key: None },
                };
                world.send_request(&path, verb);
            }
            world.run_until_idle();

            let apply = world.mutated_plan();
            let before = world.running.clone();
            let old = world.tree.clone();
            // A child that waits for a stopped dependency starts if the new plan removes that
            // dependency. A new child may have to wait.
            let waited = world.waiting();
            let foreseen = world.engine.foresee("t", &apply).expect("a sound plan");

            world.apply(apply);
            world.run_until_idle();

            let waits = world.waiting();
            let mut seen = BTreeSet::new();
            for Prospect { path, what, .. } in &foreseen {
                assert!(seen.insert(path), "{path} is listed twice");
                let (was, is) =
                    (before.get(path).map(|r| r.0), world.running.get(path).map(|r| r.0));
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
            for path in before.keys().chain(world.running.keys()) {
                assert!(seen.contains(path), "{path} was not told of");
            }
        }
    });
}
