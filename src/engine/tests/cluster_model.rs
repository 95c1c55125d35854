//! A model checker that explores every interleaving of a small cluster. It runs the real state
//! machine of `woodward_engine::cluster` against a model of the store and the keepers.
//!
//! Messages can be late, lost or reordered. Hosts freeze, lose power and boot. Daemons stall, die
//! and are resumed. Trees give up, and operators send requests. Time advances in ticks of 50 ms
//! (`beat` 1, `hold` 3, `wait` 4).
//!
//! These invariants are checked in every state:
//!
//! * At most one node has a group running and able to act. The exception is the instant in which a
//!   frozen node wakes, before its keeper checks the clock.
//! * A group starts only on its owner, with the current epoch.
//! * A group's owner changes only when nothing of the group runs, and only through the owner or the
//!   node that ends the owner's term.
//! * Terms increase.
//! * Every change has a reason.
//!
//! Each search must also reach the situation that it is meant to cover: a takeover, rejoin,
//! handover or resume.
//!
//! ```text
//! cargo test -p woodward-engine --test cluster_model -- --nocapture     print the numbers of states
//! WOODWARD_DEPTH=3 cargo test ...                                       add three ticks to every search
//! WOODWARD_STATES=50000000 cargo test ...                               raise the limit on states
//! ```
//!
//! The model leaves some things out. Starts are instant unless trees can give up, and display-only
//! state is written at once. Of a node's late messages it keeps only the newest heartbeat, two
//! responses and one timed-out transaction.
//!
//! A counterexample is a shortest one and is the same in every run. Each printed step shows the
//! time, each node's ticks until its deadline and its running groups, and the action.

#[path = "cluster_model/broken.rs"]
mod broken;
#[path = "cluster_model/canon.rs"]
mod canon;
mod cluster_world;
#[path = "cluster_model/search.rs"]
mod search;
#[path = "cluster_model/state.rs"]
mod state;

use broken::Mutation;
use cluster_world::{group, name};
use search::{SearchResult, search};
use state::{Budget, TICK, World};
use std::time::Duration;
use woodward_engine::cluster::Request;
use woodward_engine::cluster::register::Order;

fn env_number(name: &str, otherwise: u64) -> u64 {
    std::env::var(name).ok().and_then(|n| n.parse().ok()).unwrap_or(otherwise)
}

fn world(nodes: usize, groups: usize, mutation: Mutation) -> World {
    let names: Vec<_> = ["a", "b", "c"][..nodes].iter().map(|n| name(n)).collect();
    let groups = ["g", "h"][..groups].iter().map(|g| group(&name(g), &names)).collect();
    World { names, groups, mutation }
}

fn no_faults(nodes: usize, ticks: u64) -> Budget {
    Budget { ticks, ..Budget::none(nodes) }
}

fn run(what: &str, world: &World, mut budget: Budget) -> SearchResult {
    budget.ticks += env_number("WOODWARD_DEPTH", 0);
    let found = search(world, &budget, env_number("WOODWARD_STATES", 60_000) as usize);
    println!(
        "{what}: {} states, {} steps deep{}; {}",
        found.states,
        found.depth,
        if found.cut_short { " (cut short)" } else { "" },
        found.coverage
    );
    found
}

fn check(what: &str, world: &World, budget: Budget) -> SearchResult {
    let found = run(what, world, budget);
    if let Some(wrong) = &found.violation {
        panic!("{what}: {wrong}");
    }
    found
}

#[test]
fn safety_holds_with_late_and_lost_messages() {
    let budget = Budget { late: vec![2, 0], messages: 5, ..no_faults(2, 9) };
    let found = check("lost and late messages", &world(2, 1, Mutation::Nothing), budget);
    assert!(found.coverage.takeover && found.coverage.fired, "{}", found.coverage);
}

#[test]
fn safety_holds_with_lagging_watches() {
    let budget = Budget { lags: vec![false, true], messages: 3, crashes: 1, ..no_faults(2, 7) };
    let found = check("lagging watches", &world(2, 1, Mutation::Nothing), budget);
    assert!(found.coverage.takeover, "{}", found.coverage);
}

#[test]
fn safety_holds_when_hosts_freeze_and_wake() {
    let budget = Budget { freezes: 1, ..no_faults(2, 12) };
    let found = check("freezing", &world(2, 1, Mutation::Nothing), budget);
    assert!(found.coverage.takeover && found.coverage.rejoin, "{}", found.coverage);
}

#[test]
fn safety_holds_when_daemons_die_or_stall() {
    let budget = Budget { deaths: 1, naps: 1, ..no_faults(2, 10) };
    let found = check("daemons", &world(2, 1, Mutation::Nothing), budget);
    assert!(found.coverage.takeover && found.coverage.kept, "{}", found.coverage);
}

#[test]
fn safety_holds_when_hosts_lose_power() {
    let budget = Budget { crashes: 2, ..no_faults(2, 12) };
    let found = check("power", &world(2, 1, Mutation::Nothing), budget);
    assert!(found.coverage.takeover, "{}", found.coverage);
}

#[test]
fn a_group_is_handed_over_only_after_it_has_stopped() {
    let moved = Request::Move { group: name("g"), to: Some(name("b")), order: Order::default() };
    let budget = Budget { failures: 1, tears: 1, requests: vec![(0, moved)], ..no_faults(2, 7) };
    let found = check("handover", &world(2, 1, Mutation::Nothing), budget);
    assert!(found.coverage.handover && found.coverage.gave_up, "{}", found.coverage);
}

#[test]
fn safety_holds_with_three_nodes_or_two_groups() {
    let budget = Budget { crashes: 2, ..no_faults(3, 7) };
    let found = check("three nodes", &world(3, 1, Mutation::Nothing), budget);
    assert!(found.coverage.takeover, "{}", found.coverage);
    let drained = Request::Drain { node: name("a"), order: Order::default() };
    let budget = Budget { crashes: 1, requests: vec![(1, drained)], ..no_faults(2, 6) };
    let found = check("two groups", &world(2, 2, Mutation::Nothing), budget);
    assert!(found.coverage.takeover && found.coverage.handover, "{}", found.coverage);
}

#[test]
fn safety_holds_during_and_after_a_pause() {
    let pause = Request::Pause { lasts: Duration::from_millis(5 * TICK), order: Order::default() };
    let lifted = Request::Maintain { on: false, order: Order::default() };
    let asked = || vec![(1, pause.clone()), (1, lifted.clone())];
    let budget = Budget { late: vec![2, 0], messages: 4, requests: asked(), ..no_faults(2, 10) };
    let found =
        check("a pause, and messages that are lost", &world(2, 1, Mutation::Nothing), budget);
    assert!(found.coverage.paused, "{}", found.coverage);
    let budget = Budget {
        deaths: 1,
        lags: vec![false, true],
        messages: 2,
        requests: asked(),
        ..no_faults(2, 10)
    };
    let found = check("a pause, and daemons that die", &world(2, 1, Mutation::Nothing), budget);
    assert!(found.coverage.paused, "{}", found.coverage);
    let longer = Request::Pause { lasts: Duration::from_millis(8 * TICK), order: Order::default() };
    let requests = vec![(1, pause.clone()), (1, longer), (1, lifted.clone())];
    let budget = Budget { late: vec![2, 0], messages: 3, requests, ..no_faults(2, 12) };
    let found = check("a pause after another one", &world(2, 1, Mutation::Nothing), budget);
    assert!(found.coverage.paused, "{}", found.coverage);
}

#[test]
fn safety_holds_from_a_cold_start() {
    let budget = Budget { cold: true, late: vec![1, 0], messages: 2, deaths: 1, ..no_faults(2, 6) };
    check("from the beginning", &world(2, 1, Mutation::Nothing), budget);
}

/// Returns the faults that expose each mutation.
fn exposing_faults(broken: Mutation) -> Budget {
    let moved = || {
        vec![(0, Request::Move { group: name("g"), to: Some(name("b")), order: Order::default() })]
    };
    match broken {
        Mutation::OldOwner => Budget { tears: 1, requests: moved(), ..no_faults(2, 3) },
        Mutation::HastyHandover => Budget { requests: moved(), ..no_faults(2, 3) },
        Mutation::StartBeforeBinding | Mutation::ArmedTooFar | Mutation::HoldBeyondWait => {
            Budget { naps: 1, ..no_faults(2, 9) }
        }
        Mutation::FromTheAnswer => {
            Budget { late: vec![3, 0], lags: vec![true, false], messages: 7, ..no_faults(2, 6) }
        }
        Mutation::AnswerRevives => {
            Budget { freezes: 1, late: vec![2, 0], messages: 1, ..no_faults(2, 6) }
        }
        Mutation::BlindTakeover => {
            Budget { late: vec![2, 2], lags: vec![false, true], messages: 5, ..no_faults(2, 5) }
        }
        Mutation::Impatient | Mutation::Nothing => {
            Budget { late: vec![3, 0], messages: 4, ..no_faults(2, 4) }
        }
    }
}

#[test]
fn every_protocol_mutation_is_detected() {
    for broken in Mutation::ALL {
        let found = run(&format!("{broken:?}"), &world(2, 1, broken), exposing_faults(broken));
        let wrong = found.violation.unwrap_or_else(|| panic!("{broken:?}: nothing was found"));
        println!("{broken:?}: {wrong}");
        // The same faults must not break the unmodified protocol.
        let whole = search(
            &world(2, 1, Mutation::Nothing),
            &exposing_faults(broken),
            20_000.min(4 * found.states),
        );
        assert_eq!(whole.violation, None, "{broken:?}");
    }
}
