//! The control for all waits, in both directions. The engine starts nothing while a declared
//! dependency is down, and otherwise leaves no service down that a plain restart loop would bring
//! back.
//!
//! Each service of a random tree really needs a random part of what `after` leads to. A loop would
//! have it working as soon as it is sound and its real needs work. The engine may take [`BOUND`]
//! longer, and may wait for the declared dependencies. `WOODWARD_WORLDS` and `WOODWARD_SEED` choose
//! the worlds.

use crate::play::ScriptRunner;
use crate::random::Random;
use woodward_engine::view::{Row, State};

/// A minute, and the time for a doomed start and a good one, in seconds.
const BOUND: u64 = 70;
const RULES: &str = "initial_start=retry contains_failures";
/// The second by which every tree has started.
const BOOTED: u64 = 5;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// Every run fails.
    Broken,
    /// It runs, and fails its health check.
    Stalled,
    Stopped,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Kind {
    #[default]
    Plain,
    Probed,
    /// It runs again with the services and one-shots in its own `after`.
    OneShot,
    Job,
}

#[derive(Default)]
struct Service {
    name: String,
    kind: Kind,
    /// The services that it names in `after`. A supervisor in that list excuses nothing.
    named: Vec<usize>,
    /// The services that the supervisors above it name.
    inherited: Vec<usize>,
    /// The earlier members of its restart group.
    predecessors: Vec<usize>,
    /// Whether it is ready or has done its work, as the world has seen it.
    is_up: bool,
    has_failed_check: bool,
    /// Whether an operator has asked for its next start, or for that of a service that it restarts
    /// with.
    is_requested: bool,
    needs: Vec<usize>,
    fault: Option<Fault>,
    works: bool,
    /// The last second in which it worked or had a reason not to.
    last_fine: u64,
}

struct World {
    random: Random,
    tree: String,
    /// Every service comes after its dependencies.
    services: Vec<Service>,
    /// The inputs so far, as a script.
    log: String,
}

fn list_key<'a>(key: &str, ids: impl Iterator<Item = &'a str>) -> String {
    let ids: Vec<&str> = ids.collect();
    if ids.is_empty() { String::new() } else { format!("{key}={}", ids.join(",")) }
}

impl World {
    fn new(seed: u64) -> World {
        let tree = format!("supervisor t order=dependencies {RULES}\n");
        let mut world =
            World { random: Random::new(seed), tree, services: Vec::new(), log: String::new() };
        world.add_children("", "order=dependencies", &[], &[]);
        world
    }

    /// Adds the children of a supervisor that has these `rules`. It declares the services in
    /// `inherited`, and `after` leads from it to those in `reached`.
    fn add_children(&mut self, prefix: &str, rules: &str, inherited: &[usize], reached: &[usize]) {
        // Each sibling has its id, its index if it is a service, and all services that it stands
        // for or depends on.
        let mut siblings: Vec<(String, Option<usize>, Vec<usize>)> = Vec::new();
        let has_after = rules.contains("dependencies");
        let is_restart_group = rules.contains("rest_for_one");

        for nth in 0..2 + self.random.below(if prefix.is_empty() { 4 } else { 2 }) {
            let name = format!("{prefix}c{nth}");
            let after: Vec<_> =
                siblings.iter().filter(|_| has_after && self.random.chance(50)).collect();
            let keys = list_key("after", after.iter().map(|it| &*it.0));
            let named: Vec<usize> = after.iter().filter_map(|it| it.1).collect();
            let mut reached: Vec<usize> =
                after.iter().flat_map(|it| &it.2).chain(reached).copied().collect();
            reached.sort_unstable();
            reached.dedup();

            let first = self.services.len();
            let is_supervisor =
                has_after && !is_restart_group && prefix.len() < 6 && self.random.chance(35);
            if is_supervisor {
                let order = self.random.pick(&["order=dependencies", "order=dependencies", ""]);
                let rules =
                    format!("{order} {}", self.random.pick(&["", "", "strategy=rest_for_one"]));
                self.tree += &format!("supervisor t/{name} {RULES} {rules} {keys}\n");
                self.add_children(
                    &format!("{name}/"),
                    &rules,
                    &[inherited, &named].concat(),
                    &reached,
                );
            } else {
                let kind = self.random.pick(&[
                    Kind::Plain,
                    Kind::Probed,
                    Kind::Probed,
                    Kind::OneShot,
                    Kind::Job,
                ]);
                let followed = after.iter().filter(|it| it.1.is_some()).map(|it| &*it.0);
                let kind_keys = match kind {
                    Kind::Plain => String::new(),
                    Kind::Probed => "probe".to_owned(),
                    Kind::OneShot => {
                        format!("oneshot restart=transient {}", list_key("restart_with", followed))
                    }
                    Kind::Job => "oneshot job restart=transient".to_owned(),
                };
                self.tree +=
                    &format!("worker t/{name} {kind_keys} limit=2,600,park,60000 {keys}\n");

                self.services.push(Service {
                    name,
                    kind,
                    named,
                    inherited: inherited.to_vec(),
                    predecessors: siblings
                        .iter()
                        .filter(|_| is_restart_group)
                        .filter_map(|it| it.1)
                        .collect(),
                    needs: reached.iter().copied().filter(|_| self.random.chance(35)).collect(),
                    ..Service::default()
                });
                if kind == Kind::Job {
                    continue;
                }
            }

            let is_service =
                |at: &usize| matches!(self.services[*at].kind, Kind::Plain | Kind::Probed);
            reached.extend((first..self.services.len()).filter(is_service));
            siblings.push((format!("c{nth}"), (!is_supervisor).then_some(first), reached));
        }
    }

    fn row(&self, stage: &ScriptRunner, at: usize) -> Row {
        let id = stage.engine.find(&format!("t/{}", self.services[at].name));
        id.and_then(|id| stage.engine.row(id)).expect("a planned child")
    }

    fn play(&mut self, stage: &mut ScriptRunner, at: usize, what: &str) {
        let line = format!("{}{what}", self.services[at].name);
        stage.input(&line);
        self.observe(stage, &line);
    }

    /// Follows the starts and stops that an input has caused.
    fn observe(&mut self, stage: &mut ScriptRunner, input: &str) {
        let output = stage.take_output();
        if !output.is_empty() || !input.is_empty() {
            self.log += &format!("{}: {input} => {output}\n", stage.now.0);
        }

        for effect in output.split(", ") {
            let mut words = effect.split(' ');
            let (Some(verb @ ("start" | "ask")), Some(name)) = (words.next(), words.next()) else {
                continue;
            };
            let at = self.services.iter().position(|it| it.name == name).expect("a service");

            self.lose(at);
            if verb == "start" {
                self.check_start(at);
                let service = &mut self.services[at];
                (service.is_up, service.is_requested) = (service.kind == Kind::Plain, false);
            }
        }
    }

    fn check_start(&self, at: usize) {
        let service = &self.services[at];
        let inherited = if service.is_requested { &[] } else { &service.inherited[..] };

        for other in service.named.iter().chain(inherited) {
            let dependency = &self.services[*other];
            assert!(
                dependency.is_up && !(dependency.has_failed_check && service.kind == Kind::Job),
                "{} has started while {} is down\n{}{}",
                service.name,
                dependency.name,
                self.tree,
                self.log
            );
        }
    }

    /// Ends the run of a service, which makes the one-shots that follow it due again.
    fn lose(&mut self, at: usize) {
        (self.services[at].is_up, self.services[at].has_failed_check) = (false, false);
        for other in at + 1..self.services.len() {
            if self.services[other].kind == Kind::OneShot
                && self.services[other].named.contains(&at)
            {
                self.lose(other);
            }
        }
    }

    fn request(&mut self, at: usize) {
        self.services[at].is_requested = true;
        for other in at + 1..self.services.len() {
            if self.services[other].kind == Kind::OneShot
                && self.services[other].named.contains(&at)
            {
                self.request(other);
            }
        }
    }

    fn exit(&mut self, stage: &mut ScriptRunner, at: usize, code: u8) {
        self.lose(at);
        self.play(stage, at, &format!(" exit {code}"));
    }

    /// Repairs a service, gives it a fault, or crashes it once.
    fn disturb(&mut self, stage: &mut ScriptRunner) {
        let at = self.random.below(self.services.len());
        match self.services[at].fault.take() {
            Some(Fault::Stopped) => {
                self.request(at);
                return self.play(stage, at, ": start");
            }
            None if self.services[at].kind == Kind::OneShot => {
                self.services[at].fault = Some(Fault::Broken);
                return;
            }
            None if self.row(stage, at).state == State::Up => {}
            _ => return,
        }

        let fault = self.random.pick(&[
            None,
            None,
            Some(Fault::Broken),
            Some(Fault::Stalled),
            Some(Fault::Stopped),
        ]);
        self.services[at].fault = fault;
        match fault {
            None => self.exit(stage, at, 1),
            Some(Fault::Stopped) => self.play(stage, at, ": stop"),
            Some(Fault::Broken | Fault::Stalled) => {}
        }
    }

    /// Lets the process of a service do what it does in one second.
    fn run_process(&mut self, stage: &mut ScriptRunner, at: usize) {
        let row = self.row(stage, at);
        let service = &self.services[at];
        let fails = service.fault == Some(Fault::Broken) || !self.all_work(&service.needs);
        let is_stalled = service.fault == Some(Fault::Stalled);
        let is_oneshot = service.kind == Kind::OneShot;

        match row.state {
            State::Stopping => self.exit(stage, at, 0),
            State::Starting | State::Up if fails => self.exit(stage, at, 1),
            State::Starting => {
                self.services[at].is_up =
                    !is_oneshot || service.named.iter().all(|&it| self.services[it].is_up);
                self.play(stage, at, if is_oneshot { " exit 0" } else { " ready" });
            }
            _ => {}
        }

        let state = self.row(stage, at).state;
        let is_up = !fails && state == State::Up;
        let is_news = if is_stalled {
            !self.services[at].has_failed_check
        } else {
            stage.engine.failing_since(row.path).is_some()
        };
        if is_up && is_news {
            self.services[at].has_failed_check = is_stalled;
            self.play(stage, at, if is_stalled { " check fails" } else { " check passes" });
        }
        self.services[at].works =
            is_up && !is_stalled || state == State::Done && self.services[at].is_up;
    }

    /// Asks for a run of a job every half minute. The job works in the second of a run.
    fn run_job(&mut self, stage: &mut ScriptRunner, at: usize, second: u64) {
        self.services[at].works = false;
        if second.is_multiple_of(30) {
            self.play(stage, at, " due");
            if self.row(stage, at).state == State::Up {
                self.services[at].works = true;
                self.exit(stage, at, 0);
            }
        }
    }

    fn all_work(&self, services: &[usize]) -> bool {
        services.iter().all(|&at| self.services[at].works)
    }

    /// Runs for twenty minutes. Returns the longest time by which a service that could work was
    /// late.
    fn run(&mut self) -> u64 {
        let mut stage = ScriptRunner::new(&self.tree);
        stage.input("boot");

        let mut longest = 0;
        for second in 1..1200 {
            stage.input(&format!("at {}", second * 1000));
            self.observe(&mut stage, "");
            if second > BOOTED && self.random.chance(2) {
                self.disturb(&mut stage);
            }
            if self.random.below(400) == 0 {
                stage = stage.succeed(&self.tree);
                self.observe(&mut stage, "a new daemon takes over");
            }

            for at in 0..self.services.len() {
                match self.services[at].kind {
                    Kind::Job => self.run_job(&mut stage, at, second),
                    _ => self.run_process(&mut stage, at),
                }

                let service = &self.services[at];
                let works_in_a_loop = service.fault.is_none() && self.all_work(&service.needs);
                let awaited = [&service.named, &service.inherited, &service.predecessors];
                if service.works || !works_in_a_loop || !awaited.iter().all(|it| self.all_work(it))
                {
                    self.services[at].last_fine = second;
                }

                let Service { name, last_fine, .. } = &self.services[at];
                longest = longest.max(second - last_fine);
                assert!(
                    longest <= BOUND,
                    "{name} could have worked since {last_fine} s\n{}{}",
                    self.tree,
                    self.log
                );
            }
        }
        longest
    }
}

#[test]
fn a_service_that_would_work_in_a_restart_loop_works_within_a_minute() {
    let number = |name: &str| std::env::var(name).ok().and_then(|n| n.parse::<u64>().ok());
    let first = number("WOODWARD_SEED").unwrap_or(1);
    let seeds = first..first + number("WOODWARD_WORLDS").unwrap_or(100);

    let longest =
        seeds.inspect(|seed| println!("world {seed}")).map(|seed| World::new(seed).run()).max();
    assert!(longest > Some(BOUND / 2), "no service had to wait");
}
