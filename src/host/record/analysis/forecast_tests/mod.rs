//! Holds every forecast against what then happens in random trees, and the restart counts and
//! availability figures against the test's own record of starts and outages.

mod trees;
mod world;

use std::collections::BTreeMap;

use woodward_engine::Verb;
use woodward_engine::forecast::{Change, Forecast, crash_effects};
use woodward_engine::spec::{Kind, Tree};
use woodward_model::plan::outline::children_by_path;

use crate::record::analysis::availability::{Replay, availability};
use crate::record::format::{is_within, leaf, parent};
use trees::Random;
use world::{Service, World};

const TREES: u64 = 300;
/// Few ordinary trees let a failure climb three levels, so these further trees escalate every
/// failure.
const FRAGILE_TREES: u64 = 100;
const STEPS: usize = 10;

/// What the test has recorded before a step.
struct Before {
    at: u64,
    services: BTreeMap<String, Service>,
    /// The restarts that `status` shows.
    restarts: BTreeMap<String, u32>,
    /// The services that an operator keeps down.
    stopped: Vec<String>,
    limits_exceeded: usize,
    blames: usize,
}

impl Before {
    fn of(world: &World) -> Before {
        let rows = world.engine.rows();
        Before {
            at: world.now.0,
            services: world.services.clone(),
            restarts: rows.iter().map(|row| (world.engine.path(row.path), row.restarts)).collect(),
            stopped: rows
                .iter()
                .filter(|row| row.stopped_by_hand)
                .map(|row| world.engine.path(row.path))
                .collect(),
            limits_exceeded: world.limits_exceeded,
            blames: world.blames,
        }
    }

    fn change(&self, world: &World, path: &str) -> Option<Change> {
        match (self.services[path].up, world.services[path].up) {
            (None, None) => None,
            (None, Some(_)) => Some(Change::Starts),
            (Some(_), None) => Some(Change::Stops),
            (old, new) if old == new => Some(Change::StaysUp),
            _ => Some(Change::Restarts),
        }
    }
}

#[test]
fn forecasts_and_figures_agree_with_what_happens() {
    let forecasts: Vec<Forecast> = (0..TREES + FRAGILE_TREES).flat_map(play).collect();

    let count = |applies: fn(&Forecast) -> bool| forecasts.iter().filter(|it| applies(it)).count();
    assert!(count(|it| it.gave_up.len() > 2) > 10, "too few escalations over three or more levels");
    assert!(count(|it| it.gave_up.is_empty() && it.services(Change::Stops).count() > 1) > 10);
}

/// Takes random steps in one tree, checks each, and returns their forecasts.
fn play(seed: u64) -> Vec<Forecast> {
    let mut random = Random(seed);
    let mut tree = trees::tree(&mut random);
    if seed >= TREES {
        trees::make_fragile(&mut tree.root);
    }
    let mut world = World::boot(&tree, seed);
    let mut forecasts = Vec::new();

    for step in 0..STEPS {
        let up: Vec<&String> =
            world.services.iter().filter(|(_, it)| it.up.is_some()).map(|(path, _)| path).collect();
        if up.is_empty() {
            break;
        }
        let service = random.pick(&up).clone();
        let before = Before::of(&world);
        let context = format!("seed {seed}, step {step}");

        let is_fault = step == 0 || random.chance(55);
        let forecast = if !is_fault {
            command(&mut world, &mut random)
        } else if step == 0 || random.chance(60) {
            crash(&mut world, &service)
        } else {
            crash_loop(&mut world, &service, &context)
        };
        world.settle();

        assert_eq!(forecast.tree_end.is_some(), world.has_ended, "{context}");
        for path in world.services.keys() {
            let predicted =
                forecast.children.iter().find(|it| it.path == *path).map(|it| it.change);
            assert_eq!(predicted, before.change(&world, path), "{context}: {path}");
        }
        if step == 0 && world.limits_exceeded == before.limits_exceeded {
            check_plan(&tree, &service, &world, &before, &context);
        }
        check_restarts(&world, &before, &context);
        check_availability(&world, &before, is_fault, &context);
        forecasts.push(forecast);
    }
    forecasts
}

fn command(world: &mut World, random: &mut Random) -> Forecast {
    let id = random.pick(&world.engine.rows()[1..]).path;
    let restart = Verb::Restart { only: random.chance(30) };
    let verb = random.pick(&[Verb::Start, Verb::Stop { with_dependents: false }, restart]);

    let forecast = world.engine.forecast_request(world.now, id, &verb).expect("a forecast");
    world.request(&world.engine.path(id), verb);
    forecast
}

fn crash(world: &mut World, service: &str) -> Forecast {
    let id = world.engine.find(service).expect("a path");
    let forecast = world.engine.forecast_crash(world.now, id).expect("a forecast");

    world.crash(service);
    forecast
}

/// Crashes a service until a limit is exceeded or it stays down.
fn crash_loop(world: &mut World, service: &str, context: &str) -> Forecast {
    let id = world.engine.find(service).expect("a path");
    // A failure that is charged to a dependency may never exceed a limit.
    let Some(escalation) = world.engine.forecast_escalation(world.now, id) else {
        return crash(world, service);
    };

    let exceeded = world.limits_exceeded;
    let is_up = |world: &World| world.services[service].up.is_some();
    for crashes in 1..=escalation.crashes {
        world.crash(service);
        world.run_until(is_up);
        let is_last = world.limits_exceeded > exceeded || !is_up(world);
        assert_eq!(
            is_last,
            crashes == escalation.crashes,
            "{context}: crash {crashes} of {service}"
        );
    }
    escalation.forecast
}

/// Checks the row of `plan` for the first crash in a tree.
fn check_plan(tree: &Tree, service: &str, world: &World, before: &Before, context: &str) {
    let above = parent(service).expect("a supervisor");
    let supervisor = match children_by_path(tree).get(above).map(|child| &child.kind) {
        Some(Kind::Supervisor(supervisor)) => supervisor,
        _ => &tree.root,
    };
    let children = supervisor.list();
    let crashed = children.iter().position(|child| *child.id == *leaf(service)).expect("a child");
    let effect = crash_effects(supervisor)(crashed);

    for (at, child) in children.iter().enumerate() {
        let path = format!("{above}/{}", child.id);
        if world.services.contains_key(&path) {
            let change = before.change(world, &path);
            let happened =
                (change == Some(Change::Restarts), change == Some(Change::Stops) && at != crashed);
            assert_eq!(
                (effect.restarts.contains(&at), effect.stops.contains(&at)),
                happened,
                "{context}: {path}"
            );
        }
    }
}

/// Every start of a service that was up before the step and is up again is a restart.
fn check_restarts(world: &World, before: &Before, context: &str) {
    for row in world.engine.rows() {
        let path = world.engine.path(row.path);
        let (Some(old), Some(new)) = (before.services.get(&path), world.services.get(&path)) else {
            continue;
        };

        if old.up.is_some() && new.up.is_some() {
            let counted = [row.restarts - before.restarts[&path], new.tallied - old.tallied];
            assert_eq!(counted, [new.starts - old.starts; 2], "{context}: restarts of {path}");
        }
    }
}

/// Checks the figures for the time of one step, wherever nothing was left down by an earlier step.
fn check_availability(world: &World, before: &Before, is_fault: bool, context: &str) {
    let asked = Replay {
        facts: &world.facts,
        path: "",
        since: Some(before.at),
        now: world.now.0,
        live: true,
    };

    for row in availability(&asked).rows {
        let below = || before.services.iter().filter(|(path, _)| is_within(path, &row.path));
        let is_whole = below().all(|(path, it)| it.up.is_some() || before.stopped.contains(path));
        let running: Vec<&Service> = below()
            .filter(|(_, it)| it.up.is_some())
            .map(|(path, _)| &world.services[path])
            .collect();
        if !is_whole || running.is_empty() {
            continue;
        }

        let up = time_all_up(&running, before.at, asked.now);
        let context = format!("{context}: availability of {}", row.path);
        if !is_fault {
            assert!(row.down_ms == 0 && row.up_ms >= up, "{context}: {row:?}");
        } else if world.blames == before.blames {
            assert_eq!((row.up_ms, row.down_ms), (up, asked.now - before.at - up), "{context}");
        }
    }
}

/// Returns for how many milliseconds all these services were up.
fn time_all_up(services: &[&Service], from: u64, until: u64) -> u64 {
    let edges = services.iter().flat_map(|it| &it.runs).flat_map(|&(up, down)| [up, down]);
    let mut edges: Vec<u64> = edges.chain([from, until]).map(|at| at.clamp(from, until)).collect();
    edges.sort_unstable();

    let are_up = |at: u64| {
        services.iter().all(|it| it.runs.iter().any(|&(up, down)| (up..down).contains(&at)))
    };
    edges.windows(2).filter(|pair| are_up(pair[0])).map(|pair| pair[1] - pair[0]).sum()
}
