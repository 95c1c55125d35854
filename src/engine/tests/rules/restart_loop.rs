//! The control for all waits: the engine leaves no service down that a plain restart loop would bring back.
//!
//! Each service of a random tree really needs a random part of what it declares. A loop would have it working
//! as soon as it is sound and its real needs work. The engine may take [`BOUND`] longer, and may wait for the
//! siblings that the service names in `after`. `WOODWARD_WORLDS` and `WOODWARD_SEED` choose the worlds.

use crate::play::ScriptRunner;
use crate::random::Random;
use woodward_engine::view::{Row, State};

/// A minute, and the time for a doomed start and a good one, in seconds.
const BOUND: u64 = 70;
const RULES: &str = "order=dependencies initial_start=retry contains_failures";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// Every run fails.
    Broken,
    /// It runs, and fails its health check.
    Stalled,
    Stopped,
}

#[derive(Default)]
struct Service {
    name: String,
    /// The services that it names in `after`. A supervisor in that list excuses nothing.
    named: Vec<usize>,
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

impl World {
    fn new(seed: u64) -> World {
        let tree = format!("supervisor t {RULES}\n");
        let mut world = World { random: Random::new(seed), tree, services: Vec::new(), log: String::new() };
        world.add_children("", &[]);
        world
    }

    /// Adds the children of a supervisor that depends on the services in `inherited`.
    fn add_children(&mut self, prefix: &str, inherited: &[usize]) {
        // Each sibling has its index if it is a service, and all services that it stands for or depends on.
        let mut siblings: Vec<(Option<usize>, Vec<usize>)> = Vec::new();

        for nth in 0..2 + self.random.below(if prefix.is_empty() { 4 } else { 2 }) {
            let name = format!("{prefix}c{nth}");
            let after: Vec<usize> = (0..nth).filter(|_| self.random.chance(50)).collect();
            let ids: Vec<String> = after.iter().map(|at| format!("c{at}")).collect();
            let keys = if ids.is_empty() { String::new() } else { format!("after={}", ids.join(",")) };
            let mut declared: Vec<usize> =
                after.iter().flat_map(|&at| &siblings[at].1).chain(inherited).copied().collect();
            declared.sort_unstable();
            declared.dedup();

            let first = self.services.len();
            let is_supervisor = prefix.is_empty() && self.random.chance(40);
            if is_supervisor {
                self.tree += &format!("supervisor t/{name} {RULES} {keys}\n");
                self.add_children(&format!("{name}/"), &declared);
            } else {
                let probe = self.random.pick(&["probe", ""]);
                self.tree += &format!("worker t/{name} {probe} limit=2,600,park,60000 {keys}\n");
                let named = after.iter().filter_map(|&at| siblings[at].0).collect();
                let needs = declared.iter().copied().filter(|_| self.random.chance(35)).collect();
                self.services.push(Service { name, named, needs, ..Service::default() });
            }

            declared.extend(first..self.services.len());
            siblings.push(((!is_supervisor).then_some(first), declared));
        }
    }

    fn row(&self, stage: &ScriptRunner, at: usize) -> Row {
        let id = stage.engine.find(&format!("t/{}", self.services[at].name));
        id.and_then(|id| stage.engine.row(id)).expect("a planned child")
    }

    fn play(&mut self, stage: &mut ScriptRunner, at: usize, what: &str) {
        let line = format!("{}{what}", self.services[at].name);
        stage.input(&line);
        let output = stage.take_output();
        self.log += &format!("{}: {line} => {output}\n", stage.now.0);
    }

    /// Repairs a service, gives it a fault, or crashes it once.
    fn disturb(&mut self, stage: &mut ScriptRunner) {
        let at = self.random.below(self.services.len());
        match self.services[at].fault.take() {
            Some(Fault::Stopped) => return self.play(stage, at, ": start"),
            None if self.row(stage, at).state == State::Up => {}
            _ => return,
        }

        let fault =
            self.random.pick(&[None, None, Some(Fault::Broken), Some(Fault::Stalled), Some(Fault::Stopped)]);
        self.services[at].fault = fault;
        match fault {
            None => self.play(stage, at, " exit 1"),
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

        match row.state {
            State::Stopping => self.play(stage, at, " exit 0"),
            State::Starting | State::Up if fails => self.play(stage, at, " exit 1"),
            State::Starting => self.play(stage, at, " ready"),
            _ => {}
        }

        let is_up = !fails && self.row(stage, at).state == State::Up;
        if is_up && is_stalled != stage.engine.failing_since(row.path).is_some() {
            self.play(stage, at, if is_stalled { " check fails" } else { " check passes" });
        }
        self.services[at].works = is_up && !is_stalled;
    }

    fn all_work(&self, services: &[usize]) -> bool {
        services.iter().all(|&at| self.services[at].works)
    }

    /// Runs for twenty minutes. Returns the longest time by which a service that could work was late.
    fn run(&mut self) -> u64 {
        let mut stage = ScriptRunner::new(&self.tree);
        stage.input("boot");

        let mut longest = 0;
        for second in 1..1200 {
            stage.input(&format!("at {}", second * 1000));
            if second > 1 && self.random.chance(2) {
                self.disturb(&mut stage);
            }
            if self.random.below(400) == 0 {
                self.log += "a new daemon takes over\n";
                stage = stage.succeed(&self.tree);
            }

            for at in 0..self.services.len() {
                self.run_process(&mut stage, at);

                let service = &self.services[at];
                let works_in_a_loop = service.fault.is_none() && self.all_work(&service.needs);
                if service.works || !works_in_a_loop || !self.all_work(&service.named) {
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

    let longest = seeds.inspect(|seed| println!("world {seed}")).map(|seed| World::new(seed).run()).max();
    assert!(longest > Some(BOUND / 2), "no service had to wait");
}
