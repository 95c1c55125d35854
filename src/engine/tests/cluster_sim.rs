//! A randomized simulation of many clusters of two to five nodes in virtual time. It runs the state
//! machine of `woodward_engine::cluster` with random trees, preferences and rules, and injects
//! faults:
//!
//! * Hosts freeze, lose power and boot, and their clock rates are off by up to 2 %.
//! * Daemons and keepers stall or die.
//! * Requests and responses are late, lost, duplicated or reordered.
//! * Watches lag, break and stall, and the store has outages.
//! * Trees give up, start slowly or get stuck.
//! * Disks cannot be unmounted, and operators mount them (`disks.rs`, with the invariants I9 to
//!   I11).
//! * Operators send arbitrary requests.
//! * In failsafe mode, messages are late, lost and replayed, the nodes' lists differ, and some
//!   nodes run an earlier release (`failsafe.rs`).
//!
//! The invariants I1 to I8 are checked after every event (`judge.rs`). Then all faults are healed,
//! and `after.rs` checks the recovery:
//!
//! * Every group is active on exactly one node, and on its preferred node if it has automatic
//!   failback.
//! * Nothing moves any more.
//! * When a node dies, its groups are taken over.
//! * A drained node becomes empty.
//!
//! ```text
//! cargo test -p woodward-engine --test cluster_sim                        60 seeds of each kind
//! WOODWARD_WORLDS=20000 WOODWARD_SEED=1000 cargo test ...                 more seeds, from another start
//! WOODWARD_TRACE=1234 cargo test ... NAME -- --nocapture                  trace one seed of the test NAME
//! ```
//!
//! A failing seed is shrunk by removing faults for as long as it still fails. The result is printed
//! with its trace, and `WOODWARD_TRACE` reproduces it.

#[path = "cluster_sim/after.rs"]
mod after;
mod cluster_world;
#[path = "cluster_sim/failsafe.rs"]
mod failsafe;
#[path = "cluster_sim/judge.rs"]
mod judge;
#[path = "cluster_sim/plan.rs"]
mod plan;
#[path = "common/random.rs"]
mod random;
#[path = "cluster_sim/world.rs"]
mod world;

use plan::{FaultMix, Plan};
use std::panic::{AssertUnwindSafe, catch_unwind};
use world::World;

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|n| n.parse().ok())
}

/// Runs a plan to its end. Returns the violation if any, the trace if `tell` is set, and the number
/// of moves.
fn simulate(plan: &Plan, tell: bool) -> (Option<String>, Vec<(u64, String)>, usize) {
    let mut world = World::new(plan.clone());
    world.checker.trace = tell.then(Vec::new);
    let lived = catch_unwind(AssertUnwindSafe(|| {
        world.run(plan.heal);
        after::check_recovery(&mut world);
    }));
    let wrong = match lived {
        Ok(()) => world.checker.violation.clone(),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| text.to_string()));
            Some(format!("a panic: {}", text.unwrap_or_default()))
        }
    };
    (wrong, world.checker.trace.take().unwrap_or_default(), world.checker.moves.len())
}

/// Returns the first word of a violation, which identifies its kind without names and numbers.
fn violation_kind(wrong: &str) -> String {
    wrong.split(|c: char| c.is_whitespace()).next().unwrap_or_default().to_owned()
}

/// Removes faults from a plan for as long as it fails in the same way.
fn shrink(mut plan: Plan, wrong: &str) -> Plan {
    let mut size = plan.faults.len().div_ceil(2).max(1);
    loop {
        let mut at = 0;
        let before = plan.faults.len();
        while at < plan.faults.len() {
            let mut less = plan.clone();
            less.faults.drain(at..(at + size).min(less.faults.len()));
            match simulate(&less, false).0 {
                Some(other) if violation_kind(&other) == violation_kind(wrong) => plan = less,
                _ => at += size,
            }
        }
        if size == 1 && plan.faults.len() == before {
            return plan;
        }
        size = size.div_ceil(2).max(1);
    }
}

fn report(name: &str, seed: u64, plan: &Plan) -> String {
    let (wrong, trace, _) = simulate(plan, true);
    let lines: Vec<String> =
        trace.iter().map(|(at, text)| format!("{:>9.3} {text}", *at as f64 / 1e6)).collect();
    let from =
        if env_number("WOODWARD_TRACE").is_some() { 0 } else { lines.len().saturating_sub(250) };
    format!(
        "seed {seed} of {name}: {}\n{plan}{}\n(WOODWARD_TRACE={seed} tells all of it)",
        wrong.unwrap_or_else(|| "nothing wrong".into()),
        lines[from..].join("\n")
    )
}

fn check(name: &str, mix: FaultMix) {
    if let Some(seed) = env_number("WOODWARD_TRACE") {
        let plan = Plan::new(seed, mix);
        let plan = match simulate(&plan, false).0 {
            Some(wrong) if env_number("WOODWARD_WHOLE").is_none() => shrink(plan, &wrong),
            _ => plan,
        };
        println!("{}", report(name, seed, &plan));
        return;
    }

    let first = env_number("WOODWARD_SEED").unwrap_or(1);
    let worlds = env_number("WOODWARD_WORLDS").unwrap_or(60);
    let mut moves = 0;
    let mut failed = Vec::new();

    for seed in first..first + worlds {
        let plan = Plan::new(seed, mix);
        let (wrong, _, moved) = simulate(&plan, false);
        moves += moved;
        if let Some(wrong) = wrong {
            println!("{name} {seed}: {wrong}");
            failed.push((seed, wrong));
            if failed.len() as u64 > env_number("WOODWARD_FAILURES").unwrap_or(0) {
                break;
            }
        }
    }

    println!("{name}: {worlds} seeds, {moves} moves");
    if let Some((seed, wrong)) = failed.first() {
        let plan = shrink(Plan::new(*seed, mix), wrong);
        panic!("{}", report(name, *seed, &plan));
    }
}

#[test]
fn the_cluster_is_safe_and_recovers_under_all_faults() {
    check("all", FaultMix::All);
}

#[test]
fn a_group_never_runs_twice_if_nothing_freezes() {
    check("awake", FaultMix::Awake);
}

#[test]
fn failing_trees_and_requests_cause_only_bounded_moves() {
    check("calm", FaultMix::Calm);
}

#[test]
fn failsafe_mode_is_safe_and_recovers_under_all_faults() {
    check("failsafe", FaultMix::Failsafe);
}

#[test]
fn flapping_links_cause_only_bounded_moves() {
    check("flapping", FaultMix::Flapping);
}

#[test]
fn the_longer_leases_of_shutdowns_are_safe() {
    check("shutdowns", FaultMix::Shutdowns);
}

#[test]
fn a_disk_is_never_mounted_twice_and_its_group_recovers() {
    check("disks", FaultMix::Disks);
}

#[test]
fn no_group_starts_while_a_live_node_has_mounted_its_disk_manually() {
    check("manual mounts", FaultMix::ManualMounts);
}

#[test]
fn a_disk_without_fencing_is_never_mounted_twice() {
    check("unfenced disks", FaultMix::UnfencedDisks);
}
