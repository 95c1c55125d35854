//! A simulated world with a random tree, in which any event can arrive late, twice or at the wrong
//! moment.
//!
//! The world tracks the expected state itself and checks the engine's invariants against it. All
//! input is recorded, so that a violation can be saved as a replay file.

#[path = "world/followers.rs"]
mod followers;
#[path = "world/inputs.rs"]
mod inputs;
#[path = "world/liveness.rs"]
mod liveness;
#[path = "world/optional.rs"]
pub mod optional;

use crate::forest::{TreeOptions, random_child, random_tree};
use crate::mutate::mutate;
use crate::random::Random;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;
use woodward_engine::adopt::{SavedPath, SavedState};
use woodward_engine::event::{FailedStart, PathId};
use woodward_engine::spec::*;
use woodward_engine::trace::Trace;
use woodward_engine::trial::Trial;
use woodward_engine::{
    Apply, Blame, Effect, Engine, Event, Exit, Found, FoundState, Gen, Input, Output, Reason,
    Reply, ReqId, RestartReason, Saved, Time, Verb, What,
};

/// The features and faults that a random world includes.
#[derive(Clone, Copy, Debug)]
pub struct WorldOptions {
    /// The percentage of supervisors that use dependency order.
    pub dependencies: u64,
    /// Use only features that OTP has.
    pub otp_only: bool,
    /// The percentage of steps that add a stale or invalid event.
    pub invalid_events: u64,
    /// The percentage of steps in which the daemon dies and a new engine adopts the tree.
    pub daemon_crashes: u64,
    /// The percentage of steps in which a new plan is applied.
    pub applies: u64,
    /// The percentage of dependencies that a child names in `restart_with`.
    pub followed: u64,
    /// The percentage of the possible siblings that a child names in `optional_after`.
    pub optional: u64,
}

impl WorldOptions {
    fn tree_options(self) -> TreeOptions {
        TreeOptions { dependencies: self.dependencies, otp_only: self.otp_only }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum StartStage {
    /// The engine has emitted `Start` or `Open`, and no outcome has been delivered.
    Requested,
    /// `Started` has been delivered.
    Started,
    Ready,
}

#[derive(Clone, Debug)]
struct Process {
    path: String,
    run: StartStage,
    is_supervisor: bool,
    stopping: bool,
    killed: bool,
    hangs: bool,
}

pub struct World {
    pub random: Random,
    mix: WorldOptions,
    engine: Engine,
    now: Time,
    pub replay: Trace,
    /// The traces of the engines that have been replaced.
    pub before_adoption: String,
    tree: Tree,
    processes: BTreeMap<Gen, Process>,
    /// Live generation by path.
    live: HashMap<String, Gen>,
    /// Supervisors whose children may run.
    open: HashMap<String, Gen>,
    ending: HashSet<String>,
    /// The order and strategy of each supervisor, by path.
    orders: HashMap<String, (Order, Strategy)>,
    position: HashMap<String, usize>,
    /// The `after` dependencies of each path.
    after: HashMap<String, Vec<String>>,
    windows: HashMap<String, Vec<(Time, String)>>,
    unanswered: HashSet<ReqId>,
    requests: u64,
    last_gen: u64,
    suspended: BTreeSet<String>,
    /// Supervisors whose children an apply may have reordered.
    reordered: HashSet<String>,
    /// Supervisors whose `order` has changed, and children whose dependencies have changed. Start
    /// order is not checked for them.
    order_unchecked: HashSet<String>,
    names: Vec<String>,
    effects: Vec<Output>,
    /// The state as stored by an embedder that saves only the changed paths.
    saved_incrementally: BTreeMap<String, SavedPath>,
    changed: Vec<PathId>,
    /// A new engine is adopting the tree, so the supervisors that it opens may already have been
    /// open.
    adopting: bool,
    /// The last start attempt.
    starting: Gen,
    /// The generations that a rolling restart may not stop without permission.
    guarded: BTreeSet<Gen>,
    /// The supervisors that have had `contains_failures`, whose operations can overlap.
    containing: HashSet<String>,
    /// The paths that have been planned as jobs.
    jobs: BTreeSet<String>,
    /// An engine has adopted the tree without the saved state.
    has_forgotten: bool,
}

impl World {
    pub fn new(seed: u64, mix: WorldOptions) -> World {
        let mut random = Random::new(seed);
        let mut tree = random_tree(&mut random, mix.tree_options());
        followers::add_followers(&mut random, mix.followed, &mut tree.root);
        optional::set_optional_after(&mut random, mix.optional, &mut tree.root);
        let mut world = World {
            random,
            mix,
            engine: Engine::new(),
            now: Time(1000),
            replay: Trace::default(),
            before_adoption: String::new(),
            tree,
            processes: BTreeMap::new(),
            live: HashMap::new(),
            open: HashMap::new(),
            ending: HashSet::new(),
            orders: HashMap::new(),
            position: HashMap::new(),
            after: HashMap::new(),
            windows: HashMap::new(),
            unanswered: HashSet::new(),
            requests: 0,
            last_gen: 0,
            suspended: BTreeSet::new(),
            reordered: HashSet::new(),
            order_unchecked: HashSet::new(),
            names: Vec::new(),
            effects: Vec::new(),
            saved_incrementally: BTreeMap::new(),
            changed: Vec::new(),
            adopting: false,
            starting: Gen(0),
            guarded: BTreeSet::new(),
            containing: HashSet::new(),
            jobs: BTreeSet::new(),
            has_forgotten: false,
        };

        let root = world.tree.root.clone();
        world.register_supervisor("t", &root);
        world
    }

    fn register_supervisor(&mut self, path: &str, sup: &Supervisor) {
        self.orders.insert(path.into(), (sup.order, sup.strategy));
        self.names.push(path.into());
        if sup.contains_failures {
            self.containing.insert(path.into());
        }
        match &sup.children {
            Children::List(list) => {
                for child in list {
                    self.register_child(path, child);
                }
            }
            Children::Template(template) => {
                for i in 1..4 {
                    self.names.push(format!("{path}/{}#{i}", template.id));
                }
            }
        }
    }

    fn register_child(&mut self, above: &str, child: &Child) {
        let path = format!("{above}/{}", child.id);
        self.after
            .insert(path.clone(), child.after.iter().map(|id| format!("{above}/{id}")).collect());
        if child.is_job() {
            self.jobs.insert(path.clone());
        }
        match &child.kind {
            Kind::Supervisor(sup) => self.register_supervisor(&path, sup),
            Kind::Worker(_) => self.names.push(path),
        }
    }

    /// Starts the tree, runs this many random steps, and stops it.
    pub fn run(&mut self, steps: usize) {
        let tree = Box::new(self.tree.clone());
        self.send_request("t", Verb::AddTree(tree));
        for _ in 0..steps {
            self.step();
        }
        if self.random.chance(30) {
            self.check_that_everything_settles();
        }
        self.stop();
        if self.mix.daemon_crashes == 0 && self.random.chance(10) {
            self.check_trace();
        }
        self.check_forgetting();
    }

    fn step(&mut self) {
        if self.random.chance(self.mix.daemon_crashes) {
            self.crash_and_adopt();
        }
        if self.random.chance(self.mix.invalid_events) {
            self.send_invalid_event();
        }
        if self.random.chance(self.mix.applies) {
            self.apply();
        }
        if !self.mix.otp_only && self.random.chance(25) {
            self.send_other_input();
        }
        match self.random.below(20) {
            0..10 => self.progress(),
            10..13 => self.crash(),
            13..16 => self.request(),
            16..18 => self.pass_time(),
            _ => {
                for _ in 0..10 {
                    self.progress();
                }
            }
        }
    }

    /// Lets a random process take its next step.
    fn progress(&mut self) {
        let moving: Vec<Gen> =
            self.processes.iter().filter(|(_, p)| !p.hangs || p.killed).map(|(g, _)| *g).collect();
        if moving.is_empty() {
            return;
        }

        let generation = self.random.pick(&moving);
        let process = self.processes[&generation].clone();
        let event = match process.run {
            _ if process.killed && self.random.chance(90) => self.end(generation, Exit::Signal(9)),
            _ if process.stopping && !process.is_supervisor && self.random.chance(70) => {
                if self.random.chance(15) {
                    self.hang(generation);
                    return;
                }
                let exit = self.random.pick(&[Exit::Code(0), Exit::Signal(15), Exit::Code(1)]);
                self.end(generation, exit)
            }
            StartStage::Requested if self.random.chance(80) => {
                self.set_run(generation, StartStage::Started);
                Event::Started { generation }
            }
            StartStage::Requested => {
                self.forget(generation);
                if self.random.chance(70) {
                    Event::Failed { generation, why: FailedStart::Error }
                } else {
                    Event::Declined { generation }
                }
            }
            StartStage::Started if !process.is_supervisor => {
                if self.random.chance(20) {
                    let exit = self.random.pick(&[Exit::Code(0), Exit::Code(1), Exit::Code(78)]);
                    self.end(generation, exit)
                } else {
                    self.set_run(generation, StartStage::Ready);
                    Event::Ready { generation }
                }
            }
            _ => return,
        };

        self.feed_engine(event);
    }

    fn set_run(&mut self, generation: Gen, run: StartStage) {
        if let Some(process) = self.processes.get_mut(&generation) {
            process.run = run;
            if run == StartStage::Started && process.is_supervisor {
                let path = process.path.clone();
                self.ending.remove(&path);
                self.windows.remove(&path);
                self.open.insert(path, generation);
            }
        }
    }

    fn hang(&mut self, generation: Gen) {
        if let Some(process) = self.processes.get_mut(&generation) {
            process.hangs = true;
        }
    }

    fn end(&mut self, generation: Gen, exit: Exit) -> Event {
        self.forget(generation);
        Event::Ended { generation, exit }
    }

    fn forget(&mut self, generation: Gen) {
        if let Some(process) = self.processes.remove(&generation) {
            self.live.remove(&process.path);
        }
    }

    fn crash(&mut self) {
        let workers: Vec<Gen> = self
            .processes
            .iter()
            .filter(|(_, p)| !p.is_supervisor && p.run != StartStage::Requested)
            .map(|(g, _)| *g)
            .collect();
        if workers.is_empty() {
            return;
        }
        let generation = self.random.pick(&workers);
        if self.random.chance(10) {
            self.feed_engine(Event::Sick { generation });
            return;
        }
        let exits = [Exit::Code(1), Exit::Code(0), Exit::Signal(11), Exit::Code(78), Exit::Unknown];
        let exit = self.random.pick(&exits);
        let event = self.end(generation, exit);
        self.feed_engine(event);
    }

    fn request(&mut self) {
        let path = self.random.pick(&self.names.clone());
        let (above, id) = path.rsplit_once('/').unwrap_or(("t", "c0"));
        let above = above.to_owned();
        let id = Box::<str>::from(id);
        let time = self.now + Duration::from_millis(self.random.next() % 3000);

        let (to, verb) = match self.random.below(if self.mix.otp_only { 11 } else { 22 }) {
            0 => {
                let name = format!("d{}", self.random.below(4));
                // A name always produces the same specification, so a refused child cannot be
                // confused with a running one.
                let seed = format!("{above}/{name}")
                    .bytes()
                    .fold(7, |h: u64, b| h.wrapping_mul(31) + u64::from(b));
                let child = random_child(
                    &mut Random::new(seed),
                    self.mix.tree_options(),
                    2,
                    &name,
                    AutoShutdown::Never,
                );
                self.register_child(&above, &child);
                (above, Verb::StartChild(Box::new(child)))
            }
            1 | 2 => (path, Verb::StartInstance { key: None }),
            3 if self.requests.is_multiple_of(2) => return self.remove_child(&above, id),
            3 => (above, Verb::TerminateChild(id)),
            4 => (above, Verb::RestartChild(id)),
            5 => (above, Verb::DeleteChild(id)),
            6 => (above, Verb::GetChildspec(id)),
            7 => (above, Verb::WhichChildren),
            8 => (above, Verb::CountChildren),
            9 if self.random.chance(20) => (path, Verb::StopSelf(Reason::Crash)),
            10 if self.suspended.insert(above.clone()) => (above, Verb::Suspend),
            9 | 10 => {
                self.suspended.remove(&above);
                (above, Verb::Resume)
            }
            11..14 => (path, Verb::Start),
            14 | 15 => (path, Verb::Stop { with_dependents: self.random.chance(30) }),
            16 => (path, Verb::Restart { only: self.random.chance(50) }),
            17 => (path, Verb::Hold { until: self.random.chance(50).then_some(time) }),
            18 | 19 => (path, Verb::Release),
            20 => (path, Verb::Abandon),
            _ if self.random.chance(10) => ("t".into(), Verb::StopTree),
            _ => (path, Verb::WhichChildren),
        };

        if let Verb::Abandon = verb {
            self.abandon(&to);
            return;
        }
        self.send_request(&to, verb);
    }

    /// Applies a randomly changed plan. Ordering checks are suspended for supervisors whose order
    /// may have changed.
    fn apply(&mut self) {
        let mut tree = self.tree.clone();
        mutate(&mut self.random, self.mix.tree_options(), &mut tree);
        followers::add_followers(&mut self.random, self.mix.followed / 4, &mut tree.root);
        optional::set_optional_after(&mut self.random, self.mix.optional, &mut tree.root);
        let apply = Apply { tree: tree.clone(), instances: Vec::new() };
        let prospects = self.engine.foresee("t", &apply);
        assert!(prospects.is_ok_and(|prospects| !prospects.is_empty()), "a sound plan");
        let orders = self.orders.clone();
        let after = self.after.clone();
        self.register_supervisor("t", &tree.root);
        for (path, was) in orders {
            if self.orders.get(&path).is_some_and(|now| now.0 != was.0) {
                self.order_unchecked.insert(path.clone());
            }
            self.reordered.insert(path);
        }
        for (path, was) in after {
            if self.after.get(&path).is_some_and(|now| *now != was) {
                self.order_unchecked.insert(path);
            }
        }
        self.tree = tree;
        self.send_request("t", Verb::Apply(Box::new(apply)));
    }

    /// Sends `Abandon` and forgets the process, since the engine no longer tracks it.
    fn abandon(&mut self, path: &str) {
        let abandoned = self
            .live
            .get(path)
            .copied()
            .filter(|g| self.processes[g].stopping && !self.processes[g].is_supervisor);
        if let Some(generation) = abandoned {
            self.forget(generation);
        }
        self.send_request(path, Verb::Abandon);
    }

    fn send_invalid_event(&mut self) {
        let old = Gen(self.random.next() % (self.last_gen + 3));
        let path = self.random.pick(&["", "t", "nobody", "t/nobody", "t/c0/x", "/"]);
        let known = self.processes.contains_key(&old);
        let event = match self.random.below(8) {
            0 if !known => Event::Started { generation: old },
            // A ready generation may be reported as ready again, but a running one cannot decline.
            1 => Event::Ready { generation: self.find_worker(StartStage::Ready).unwrap_or(Gen(0)) },
            2 if !known => Event::Declined { generation: old },
            3 if !known => Event::Failed { generation: old, why: FailedStart::TooLate },
            4 if !known => Event::Ended { generation: old, exit: Exit::Unknown },
            5 if !known => Event::Sick { generation: old },
            6 => Event::Extended { generation: old, by: Duration::from_millis(700) },
            _ => {
                self.send_request(path, Verb::RestartChild("nobody".into()));
                return;
            }
        };
        self.feed_engine(event);
    }

    fn find_worker(&mut self, run: StartStage) -> Option<Gen> {
        self.processes.iter().find(|(_, p)| p.run == run && !p.is_supervisor).map(|(g, _)| *g)
    }

    fn pass_time(&mut self) {
        let ms = self.random.pick(&[1, 50, 500, 2000]);
        self.now = self.now + Duration::from_millis(ms);
        self.feed_engine(Event::Tick);
    }

    /// Replaces the engine with a new one that adopts the running processes. Some of them may have
    /// exited or not be found, and the saved state may be lost.
    fn crash_and_adopt(&mut self) {
        if self.processes.is_empty() {
            return;
        }

        // During an apply, some children are no longer planned, and a starting child may now come
        // after others.
        let applied = !self.reordered.is_empty();
        self.order_unchecked.extend(self.reordered.drain());
        let whole = self.engine.save();
        self.check_incremental_save(&whole.paths);
        let remembers = self.random.chance(80);
        let saved = if remembers { whole } else { Saved::default() };

        self.engine = Engine::new();
        self.engine.reserve_generations(Gen(self.last_gen));
        self.before_adoption += &format!("{}the daemon dies\n", std::mem::take(&mut self.replay));
        self.unanswered.clear();
        self.suspended.clear();
        self.guarded.clear();
        self.open.clear();
        self.ending.clear();
        if !remembers {
            self.has_forgotten = true;
            self.windows.clear();
        }

        let calm = self.random.chance(60);
        let mut found = Vec::new();
        for (generation, process) in std::mem::take(&mut self.processes) {
            if process.is_supervisor {
                self.live.remove(&process.path);
                continue;
            }
            let ended = !calm && self.random.chance(20);
            let lost = remembers && !calm && self.random.chance(10);
            if lost
                || (process.run == StartStage::Requested
                    && !process.stopping
                    && self.random.chance(30))
            {
                self.live.remove(&process.path);
                continue;
            }

            let is_reported_later = remembers
                && process.run == StartStage::Requested
                && !ended
                && self.random.chance(50);
            let fate = match process.run {
                _ if ended => FoundState::Ended(Exit::Code(1)),
                StartStage::Ready => FoundState::Ready,
                StartStage::Requested if is_reported_later => FoundState::Starting,
                StartStage::Requested | StartStage::Started => FoundState::Started,
            };
            found.push(Found { path: process.path.clone(), generation, key: None, fate });

            if ended {
                self.live.remove(&process.path);
            } else {
                let run = match process.run {
                    StartStage::Ready => StartStage::Ready,
                    StartStage::Requested if is_reported_later => StartStage::Requested,
                    StartStage::Requested | StartStage::Started => StartStage::Started,
                };
                self.processes.insert(
                    generation,
                    Process { run, stopping: false, killed: false, hangs: false, ..process },
                );
            }
        }

        let mut effects = Vec::new();
        let unwanted =
            self.engine.adopt_tree(self.now, self.tree.clone(), &saved, found, &mut effects);
        for lost in unwanted.expect("no such tree lives in a new engine") {
            self.forget(lost.generation);
        }

        (self.adopting, self.starting) = (true, Gen(0));
        self.save_changes();
        let whole = self.engine.save().paths;
        self.saved_incrementally =
            whole.into_iter().map(|saved| (saved.path.clone(), saved)).collect();
        self.check_effects(effects);
        self.adopting = false;

        // The new engine handles pending exits at once, and a stopping supervisor may finish.
        let is_news = |path: &SavedPath| {
            let state = path.child.as_ref().map(|child| child.state);
            let ends =
                path.child.as_ref().and_then(|child| child.supervisor.as_ref()?.ending).is_some();
            // The adoption can complete the start of a dependency, which restarts its outdated
            // followers.
            ends || path.is_outdated
                || matches!(
                    state,
                    Some(SavedState::Ended { .. } | SavedState::Pending { until: None })
                )
        };
        if calm && remembers && !applied && !saved.paths.iter().any(is_news) {
            self.check_restored(&saved.paths);
        }
    }

    /// Checks that the incrementally saved state equals a full save.
    fn check_incremental_save(&self, whole: &[SavedPath]) {
        let comparable = |path: &SavedPath| {
            let mut path = path.clone();
            if let Some(child) = &mut path.child {
                (child.incident, child.at) = Default::default();
            }
            path
        };
        let whole: BTreeMap<&str, SavedPath> =
            whole.iter().map(|path| (path.path.as_str(), comparable(path))).collect();
        let kept: BTreeMap<&str, SavedPath> = self
            .saved_incrementally
            .iter()
            .map(|(name, path)| (name.as_str(), comparable(path)))
            .collect();
        for (name, path) in &whole {
            assert_eq!(kept.get(name), Some(path), "{name} was not saved again");
        }
        let is_gone = |name: &str| self.engine.find(name).is_none();
        let more: Vec<_> =
            kept.keys().filter(|name| !whole.contains_key(*name) && !is_gone(name)).collect();
        assert!(more.is_empty(), "{more:?} is not to be remembered any more");
    }

    /// Checks that restart counts, operator overrides and delays have survived an adoption during
    /// which nothing exited.
    fn check_restored(&self, before: &[SavedPath]) {
        let after = self.engine.save();
        for old in before {
            let Some(new) = after.paths.iter().find(|new| new.path == old.path) else {
                // The child was added by a request, or was never started.
                assert!(
                    old.path.contains("/d") || old.generation == Gen(0),
                    "{old:?} is forgotten"
                );
                continue;
            };
            assert_eq!(
                (new.hold, new.stopped, new.parked, new.restarts, new.instances),
                (old.hold, old.stopped, old.parked, old.restarts, old.instances),
                "{}",
                old.path
            );

            let (Some(was), Some(is)) = (&old.child, &new.child) else { continue };
            // A stopping supervisor may have finished, if none of its children was running.
            if was.supervisor.is_some() == is.supervisor.is_some() {
                assert_eq!(new.window, old.window, "{}", old.path);
            }
            assert_eq!((is.n, is.delay), (was.n, was.delay), "{}", old.path);

            let waits =
                |state| matches!(state, SavedState::Pending { until: Some(_) } | SavedState::Done);
            // A stopping supervisor cancels pending restarts.
            if waits(was.state) && is.state != SavedState::Down {
                assert_eq!(
                    (is.state, is.until),
                    (was.state, was.until.or(is.until)),
                    "{}",
                    old.path
                );
            }
            if was.state == (SavedState::Up { ready: true })
                && was.supervisor.is_none()
                && !is.stops
            {
                assert_eq!(
                    (is.state, new.since, is.at),
                    (was.state, old.since, was.at),
                    "{}",
                    old.path
                );
            }
        }
    }

    /// Saves the changed paths, as an embedder does.
    fn save_changes(&mut self) {
        self.engine.take_changed(&mut self.changed);
        for id in self.changed.drain(..) {
            match self.engine.saved(id) {
                Some(mut saved) => {
                    let mut window = self
                        .saved_incrementally
                        .remove(&saved.path)
                        .map(|old| old.window)
                        .unwrap_or_default();
                    window.go_on(saved.window);
                    saved.window = window;
                    self.saved_incrementally.insert(saved.path.clone(), saved);
                }
                None => drop(self.saved_incrementally.remove(&self.engine.path(id))),
            }
        }
    }

    /// Stops the tree in whatever state it is, and checks that everything ends.
    fn stop(&mut self) {
        for path in self.suspended.clone() {
            self.send_request(&path, Verb::Resume);
        }
        self.send_request("t", Verb::StopTree);

        for _ in 0..3000 {
            if self.processes.is_empty() {
                break;
            }

            let before = self.processes.len();
            for _ in 0..20 {
                self.progress();
            }
            if self.processes.len() == before {
                self.now = self.now + Duration::from_millis(700);
                self.feed_engine(Event::Tick);
                let hanging: Vec<Gen> =
                    self.processes.iter().filter(|(_, p)| p.hangs).map(|(g, _)| *g).collect();
                if self.random.chance(20) && !hanging.is_empty() {
                    let generation = self.random.pick(&hanging);
                    let event = self.end(generation, Exit::Code(0));
                    self.feed_engine(event);
                }
            }
        }

        assert!(self.processes.is_empty(), "the stop does not end: {:?}", self.processes);
        assert!(self.unanswered.is_empty(), "not answered: {:?}", self.unanswered);
        assert!(self.open.is_empty(), "never closed: {:?}", self.open);
        for row in self.engine.rows() {
            let path = self.engine.path(row.path);
            use woodward_engine::view::State;
            assert!(
                matches!(row.state, State::Stopped | State::Parked | State::Done),
                "{path} is {:?}",
                row.state
            );
        }
    }

    fn send_request(&mut self, path: &str, verb: Verb) {
        self.requests += 1;
        let id = ReqId(self.requests);
        self.unanswered.insert(id);

        let first = self.followers_that_stop_first(path, &verb);
        self.feed_engine(Event::Request { id, path: path.into(), verb });
        self.check_that_followers_stop_first(path, &first);
    }

    fn feed_engine(&mut self, input: impl Into<Input>) {
        let input = input.into();
        self.replay.inputs.push((self.now, input.clone()));
        let mut effects = std::mem::take(&mut self.effects);
        self.engine.step(self.now, input, &mut effects);
        self.save_changes();
        self.check_effects(effects);
        if let Some(at) = self.engine.next_deadline() {
            assert!(at > Time(0));
        }
    }

    fn check_effects(&mut self, mut effects: Vec<Output>) {
        for output in effects.drain(..) {
            match output {
                Output::Effect(effect) => self.check_effect(effect),
                Output::Blame(blame) => self.check_blame(blame),
                Output::Added { .. } | Output::Removed { .. } => {}
                other => panic!("no check for {other:?}"),
            }
        }
        self.effects = effects;
        self.position = self
            .engine
            .rows()
            .iter()
            .enumerate()
            .map(|(i, row)| (self.engine.path(row.path), i))
            .collect();
    }

    fn check_effect(&mut self, effect: Effect) {
        match effect {
            Effect::Start { generation, path, .. } => self.check_start(generation, path, false),
            Effect::Open { generation, path } => self.check_start(generation, path, true),
            Effect::Close { generation, path } => {
                let path = self.engine.path(path);
                assert_eq!(self.open.remove(&path), Some(generation), "{path} was not open");
                self.forget(generation);
                let below = format!("{path}/");
                let left: Vec<&String> =
                    self.live.keys().filter(|p| p.starts_with(&below)).collect();
                assert!(left.is_empty(), "{path} closes over {left:?}");
            }
            Effect::Ask { generation, .. } => self.check_stop(generation, false),
            Effect::Kill { generation } => self.check_stop(generation, true),
            Effect::Reply { id, reply } => {
                assert!(self.unanswered.remove(&id), "{id:?} is answered again, with {reply:?}");
                if let Reply::Children(list) = reply {
                    assert!(list.len() < 10_000);
                }
            }
            Effect::TreeEnded { path, .. } => {
                assert_eq!(self.engine.path(path), "t");
                assert!(self.processes.is_empty(), "the tree ends over {:?}", self.processes);
            }
            Effect::Fact(fact) => {
                let path = self.engine.path(fact.path);
                match fact.what {
                    What::Stopping { .. } => drop(self.ending.insert(path)),
                    What::Starting => self.starting = fact.generation,
                    // The restarts of a release that is parked on trial no longer count against its
                    // supervisor.
                    What::LimitExceeded { .. } if self.engine.trial(fact.path) != Trial::None => {
                        self.windows.remove(path.rsplit_once('/').map_or("", |(above, _)| above));
                    }
                    What::Restart {
                        reason: RestartReason::Counted { count, own_limit },
                        intensity,
                        period,
                        ..
                    } => {
                        assert!(
                            self.mix.applies > 0 || !self.jobs.contains(&path),
                            "the job {path} is restarted"
                        );
                        assert!(count <= intensity, "{path}: restart {count} of {intensity}");
                        if !own_limit {
                            let above =
                                path.rsplit_once('/').map_or("", |(above, _)| above).to_owned();
                            let second = self.now.seconds();
                            let window = self.windows.entry(above).or_default();
                            window.retain(|(at, _)| at.seconds() + u64::from(period) >= second);
                            window.push((self.now, path.clone()));
                            assert!(
                                window.len() <= intensity as usize,
                                "{path}: {window:?} within {period} s"
                            );
                        }
                    }
                    _ => {}
                }
            }
        }
    }

    fn check_blame(&mut self, blame: Blame) {
        let path = self.engine.path(blame.path);
        let dependency = self.engine.path(blame.dependency);
        assert!(
            self.mix.applies > 0 || self.depends_on(&path, &dependency),
            "{path} blames {dependency}"
        );

        // The restarts of the last second may have been taken back.
        let above = path.rsplit_once('/').map_or("", |(above, _)| above);
        let is_recent = |at: Time| self.now.since(at) <= Duration::from_secs(1);
        if let Some(window) = self.windows.get_mut(above) {
            window.retain(|(at, of)| *of != path || !is_recent(*at));
        }
    }

    /// Returns whether a chain of `after` leads from `path` or a supervisor above it to
    /// `dependency` or a supervisor above it.
    fn depends_on(&self, path: &str, dependency: &str) -> bool {
        let leads_there = |next: &String| {
            format!("{dependency}/").starts_with(&format!("{next}/"))
                || self.depends_on(next, dependency)
        };
        self.after.get(path).into_iter().flatten().any(leads_there)
            || path.rsplit_once('/').is_some_and(|(above, _)| self.depends_on(above, dependency))
    }

    fn check_start(&mut self, generation: Gen, path: woodward_engine::PathId, is_supervisor: bool) {
        let was_open = self.adopting && is_supervisor && generation != self.starting;
        let path = self.engine.path(path);
        if was_open {
            self.last_gen = self.last_gen.max(generation.0);
            self.open.insert(path.clone(), generation);
            self.live.insert(path.clone(), generation);
            let run = StartStage::Started;
            let process =
                Process { path, run, is_supervisor, stopping: false, killed: false, hangs: false };
            self.processes.insert(generation, process);
            return;
        }

        assert!(generation.0 > self.last_gen, "generation {generation:?} after {}", self.last_gen);
        self.last_gen = generation.0;
        assert!(!self.live.contains_key(&path), "{path} is started twice");
        if let Some((above, _)) = path.rsplit_once('/') {
            assert!(self.open.contains_key(above), "{path} is started and {above} is not open");
            assert!(!self.ending.contains(above), "{path} is started and {above} is stopping");
            if let Some((Order::Listed, strategy)) = self.orders.get(above)
                && !self.order_unchecked.contains(above)
                && !self.containing.contains(above)
                && !self.jobs.contains(&path)
            {
                let starting: Vec<&Process> = self
                    .processes
                    .values()
                    .filter(|p| {
                        p.run == StartStage::Requested
                            && !p.stopping
                            && !self.jobs.contains(&p.path)
                            && p.path.rsplit_once('/').is_some_and(|(a, _)| a == above)
                    })
                    .collect();
                assert!(
                    starting.is_empty(),
                    "{path} ({strategy:?}) is started beside {starting:?}"
                );
            }
        }

        let is_strange = |path: &str| {
            self.order_unchecked.contains(path)
                || path
                    .rsplit_once('/')
                    .is_some_and(|(above, _)| self.order_unchecked.contains(above))
        };
        let after = self.after.get(&path).filter(|_| !is_strange(&path));
        for before in after.into_iter().flatten().filter(|before| !self.jobs.contains(*before)) {
            let process = self.live.get(before).map(|g| &self.processes[g]);
            let is_there = process.is_none_or(|p| p.run != StartStage::Requested && !p.stopping);
            assert!(is_there, "{path} is started after {process:?}");
        }

        self.live.insert(path.clone(), generation);
        let process = Process {
            path,
            run: StartStage::Requested,
            is_supervisor,
            stopping: false,
            killed: false,
            hangs: false,
        };
        self.processes.insert(generation, process);
    }

    fn check_stop(&mut self, generation: Gen, killed: bool) {
        let Some(process) = self.processes.get_mut(&generation) else {
            panic!("{generation:?} does not run and is stopped");
        };

        let again = process.stopping;
        process.stopping = true;
        process.killed |= killed;
        let path = process.path.clone();

        let Some((above, _)) = path.rsplit_once('/') else { return };
        let swept = killed;
        let listed = !self.reordered.contains(above)
            && matches!(self.orders.get(above), Some((Order::Listed, s)) if *s != Strategy::SimpleOneForOne);
        if again || swept || !listed || !self.ending.contains(above) {
            return;
        }

        let (Some(&mine), below) = (self.position.get(&path), format!("{above}/")) else { return };
        for other in self
            .live
            .keys()
            .filter(|p| **p != path && p.starts_with(&below) && !p.starts_with(&format!("{path}/")))
        {
            // A process that was found but not adopted yet has no position in the stop order.
            if !other.rsplit_once('/').is_some_and(|(above, _)| self.open.contains_key(above)) {
                continue;
            }
            let position = self.position.get(other).copied().unwrap_or(usize::MAX);
            assert!(position < mine, "{path} is asked to stop before {other}");
        }
    }
}
