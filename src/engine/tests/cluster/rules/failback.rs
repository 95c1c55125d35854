//! Tests of failback to a preferred node.

use crate::play::*;
use woodward_engine::cluster::group::Failback;
use woodward_engine::cluster::register::{Probe, Why};
use woodward_engine::cluster::{Event, Fact, Group, Key, Request, Value};

/// Returns a world in which `db` has failed over to h2, and the preferred node h1 has just
/// rebooted.
fn preferred_node_is_back(db: Group) -> World {
    let groups = [db];
    let mut world = World::new("h1 h2", &groups);
    world.run(5000);
    world.kill("h1");
    world.run(5000);
    assert_eq!(world.runs_on("db"), Some("h2"));
    world.boot("h1", &groups);
    world
}

#[test]
fn a_group_fails_back_after_steady_heartbeats() {
    let mut world = preferred_node_is_back(with_auto_failback(group("db", "h1 h2"), false));
    world.run(4000);
    assert_eq!(world.runs_on("db"), Some("h2"));
    world.run(2000);
    assert_eq!(world.runs_on("db"), Some("h1"));
    assert_eq!(world.owner("db").1, Some(Why::Failback));
}

#[test]
fn a_gap_in_the_heartbeats_restarts_the_failback_timer() {
    let mut world = preferred_node_is_back(with_auto_failback(group("db", "h1 h2"), false));
    for _ in 0..5 {
        world.run(3000);
        world.node("h1").frozen = true;
        world.run(1900);
        world.node("h1").frozen = false;
    }
    assert_eq!(world.runs_on("db"), Some("h2"));
    world.run(6000);
    assert_eq!(world.runs_on("db"), Some("h1"));
}

#[test]
fn failback_waits_until_the_group_has_no_restarts() {
    let mut world = preferred_node_is_back(with_auto_failback(group("db", "h1 h2"), false));
    for _ in 0..10 {
        world.run(1500);
        world.send_event("h2", Event::Restarted { group: name("db") });
    }
    assert_eq!(world.runs_on("db"), Some("h2"));
    world.run(2500);
    assert_eq!(world.runs_on("db"), Some("h1"));
}

#[test]
fn the_preferred_node_must_pass_the_probe_before_failback() {
    let mut world = preferred_node_is_back(with_auto_failback(group("db", "h1 h2"), true));
    world.probe = Some(Err("no disk".into()));
    world.run(8000);
    assert_eq!(world.runs_on("db"), Some("h2"));
    let waits = |world: &World, words: &str| {
        world.count_facts(
            |fact| matches!(fact, Fact::FailbackWaits { why, .. } if why.contains(words)),
        )
    };
    assert_eq!(waits(&world, "no disk"), 1);
    world.probe = Some(Ok(()));
    world.run(8000);
    assert_eq!(world.runs_on("db"), Some("h1"));
}

#[test]
fn a_probe_without_a_result_prevents_failback() {
    let mut world = preferred_node_is_back(with_auto_failback(group("db", "h1 h2"), true));
    world.probe = None;
    world.run(60_000);
    assert_eq!(world.runs_on("db"), Some("h2"));
}

#[test]
fn a_failback_is_rolled_back_if_the_group_does_not_start() {
    for tree in [Tree::GivesUp(500), Tree::Hangs] {
        let db = Group {
            start_within: Some(ms(3000)),
            ..with_auto_failback(group("db", "h1 h2 h3"), false)
        };
        let mut world = preferred_node_is_back(db.clone());
        world.boot("h3", &[db]);
        world.trees.insert((name("h1"), name("db")), tree);
        world.run(12_000);
        assert_eq!(world.runs_on("db"), Some("h2"));
        assert!(matches!(world.owner("db").1, Some(Why::Rollback(_))), "{:?}", world.owner("db"));
        world.run(300_000);
        assert_eq!(world.runs_on("db"), Some("h2"), "that node is avoided");
    }
}

#[test]
fn a_group_fails_back_at_most_once_per_flap_window() {
    let mut world = preferred_node_is_back(with_auto_failback(group("db", "h1 h2"), false));
    world.run(7000);
    assert_eq!(world.runs_on("db"), Some("h1"));
    let back = world.now;
    let groups = [with_auto_failback(group("db", "h1 h2"), false)];
    world.kill("h1");
    world.run(4000);
    world.boot("h1", &groups);
    world.run(30_000);
    assert_eq!(world.runs_on("db"), Some("h2"));
    world.run(30_000);
    assert_eq!(world.runs_on("db"), Some("h1"));
    assert!(world.last_start("db").since(back) > ms(55_000));
}

#[test]
fn a_manually_moved_group_does_not_fail_back() {
    let mut world = World::new("h1 h2", &[with_auto_failback(group("db", "h1 h2"), false)]);
    world.run(10_000);
    world
        .request("h1", Request::Move { group: name("db"), to: Some(name("h2")), order: by_ana() })
        .expect("it can");
    world.run(300_000);
    assert_eq!(world.runs_on("db"), Some("h2"));
}

#[test]
fn manual_failback_is_suggested_and_never_stays_silent() {
    for (failback, expected) in [(Failback::Manual, 1), (Failback::Never, 0)] {
        let mut world = preferred_node_is_back(Group { failback, ..group("db", "h1 h2") });
        world.run(60_000);
        assert_eq!(world.runs_on("db"), Some("h2"));
        assert_eq!(world.count_facts(|fact| matches!(fact, Fact::FailbackWaits { .. })), expected);
    }
}

#[test]
fn a_stale_probe_result_is_ignored() {
    let mut world = preferred_node_is_back(with_auto_failback(group("db", "h1 h2"), true));
    world.probe = None;
    world.run(6000);
    // The result arrives just after a restart in the group, and the restarts continue until the
    // result is stale.
    let epoch = world.nodes["h2"].running[&name("db")];
    world.send_event("h2", Event::Restarted { group: name("db") });
    let answer = Probe { node: name("h1"), epoch, result: Some(Ok(())) };
    world.put(Key::Probe(name("db")), Value::Probe(answer));
    for _ in 0..70 {
        world.send_event("h2", Event::Restarted { group: name("db") });
        world.run(1000);
    }
    world.probe = Some(Err("no disk".into()));
    world.run(10_000);
    assert_eq!(world.runs_on("db"), Some("h2"), "it was asked again");
}

#[test]
fn a_group_does_not_fail_back_to_a_node_that_has_just_died() {
    let mut world = preferred_node_is_back(with_auto_failback(group("db", "h1 h2"), false));
    let started = world.last_start("db");

    world.run(3600);
    world.kill("h1");
    world.run(20_000);
    assert_eq!((world.runs_on("db"), world.last_start("db")), (Some("h2"), started));
}
