//! Tests of pauses, during which services keep running without the store.

use crate::play::*;
use woodward_engine::cluster::{Event, Fact, Request, Timing};

fn paused(lasts: u64) -> World {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    world
        .request("h2", Request::Pause { lasts: ms(lasts), order: by_ana() })
        .expect("all are there");
    world.run(3000);
    world
}

/// Asserts that the pause has ended no lease, and that a takeover is as fast as before the pause.
fn assert_back_to_normal(world: &mut World) {
    assert_eq!(world.count_facts(|fact| matches!(fact, Fact::TermOver { .. })), 0);
    let announced = world.register.member(&name("h1")).expect("it is a member").timing;
    assert_eq!(announced, Timing::NORMAL, "the others know that it is over");
    world.kill("h1");
    world.run(4000);
    assert_eq!(world.runs_on("db"), Some("h2"));
}

#[test]
fn paused_groups_run_without_the_store_and_are_not_taken_over() {
    let mut world = paused(60_000);
    for node in ["h1", "h2"] {
        world.node(node).partitioned = true;
    }
    world.run(40_000);
    assert_eq!((world.runs_on("db"), world.assignments("db")), (Some("h1"), 1));
    for node in ["h1", "h2"] {
        world.node(node).partitioned = false;
    }
    world.run(5000);
    world.request("h2", Request::Maintain { on: false, order: by_ana() }).expect("a word");
    world.run(10_000);
    assert_eq!((world.runs_on("db"), world.assignments("db")), (Some("h1"), 1));
    assert_back_to_normal(&mut world);
}

#[test]
fn a_pause_expires_with_or_without_the_store() {
    let mut world = paused(10_000);
    world.run(20_000);
    assert!(world.register.maintenance().is_none());
    assert_eq!((world.runs_on("db"), world.assignments("db")), (Some("h1"), 1));
    let mut world = paused(10_000);
    world.node("h1").partitioned = true;
    world.run(6500);
    assert_eq!(world.runs_on("db"), Some("h1"), "it is not over yet");
    world.run(1500);
    assert_eq!(world.runs_on("db"), None);
    world.run(10_000);
    assert_eq!(world.runs_on("db"), Some("h2"), "the other waited for as long as it could run");
}

#[test]
fn a_partitioned_node_keeps_its_long_lease_when_the_pause_is_lifted() {
    let mut world = paused(20_000);
    world.node("h1").partitioned = true;
    world.request("h2", Request::Maintain { on: false, order: by_ana() }).expect("a word");
    world.run(12_000);
    assert_eq!((world.runs_on("db"), world.assignments("db")), (Some("h1"), 1));
    // Once the node is confirmed to be off, the takeover no longer waits.
    world.kill("h1");
    world
        .request("h2", Request::Confirm { node: name("h1"), order: by_ana() })
        .expect("the node is silent");
    world.run(500);
    assert_eq!(world.runs_on("db"), Some("h2"));
}

#[test]
fn lifting_a_pause_before_the_first_heartbeat_succeeds_kills_nothing() {
    for next_daemon in [false, true] {
        let mut world = paused(60_000);
        for node in ["h1", "h2"] {
            world.node(node).partitioned = true;
        }
        world.run(20_000);
        if next_daemon {
            world.resume("h1");
            world.run(10_000);
        }
        for node in ["h1", "h2"] {
            world.node(node).partitioned = false;
        }
        world.request("h2", Request::Maintain { on: false, order: by_ana() }).expect("a word");
        world.run(10_000);
        assert_eq!(
            (world.runs_on("db"), world.assignments("db")),
            (Some("h1"), 1),
            "the next daemon: {next_daemon}"
        );
        assert_back_to_normal(&mut world);
    }
}

#[test]
fn a_second_pause_is_timed_from_its_own_start() {
    for lasts in [10_000, 30_000] {
        let mut world = paused(20_000);
        world.run(15_000);
        world
            .request("h2", Request::Pause { lasts: ms(lasts), order: by_ana() })
            .expect("all are there");
        world.run(1000);
        let said = world.now;
        for node in ["h1", "h2"] {
            world.node(node).partitioned = true;
        }
        world.run(lasts - 2000);
        assert_eq!(world.runs_on("db"), Some("h1"), "{lasts} ms after {said:?} are not over");
        world.run(4000);
        assert_eq!(world.runs_on("db"), None, "now they are");
    }
}

#[test]
fn a_new_daemon_continues_a_pause() {
    let mut world = paused(60_000);
    world.node("h1").partitioned = true;
    world.run(5000);
    world.resume("h1");
    world.run(20_000);
    assert_eq!(world.runs_on("db"), Some("h1"));
    world.node("h1").partitioned = false;
    world.run(5000);
    world.request("h1", Request::Maintain { on: false, order: by_ana() }).expect("a word");
    world.run(20_000);
    assert_eq!((world.runs_on("db"), world.assignments("db")), (Some("h1"), 1));
}

#[test]
fn a_pause_is_refused_while_a_group_owner_is_silent() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    world.request("h2", Request::Maintain { on: true, order: by_ana() }).expect("a word");
    world.node("h1").partitioned = true;
    world.run(4000);
    let why = world
        .request("h2", Request::Pause { lasts: ms(1000), order: by_ana() })
        .expect_err("h1 is away");
    assert!(why.starts_with("node h1, which has been assigned db, sends no heartbeats"), "{why}");
    let long = Request::Pause { lasts: ms(90_000_000), order: by_ana() };
    assert!(world.request("h2", long).is_err(), "longer than a day");
}

#[test]
fn new_tree_versions_are_published_without_ending_the_lease() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    for n in 0..5 {
        let mut config = world.nodes["h1"].config.clone();
        config.versions = vec![(name("db"), name(&n.to_string()))];
        let now = world.now;
        world.node("h1").cluster.configure(now, config);
        world.send_event("h1", Event::Tick);
        world.run(130 * n);
    }
    world.run(5000);
    let member = world.register.member(&name("h1")).expect("it is a member");
    assert_eq!(member.versions, [(name("db"), name("4"))]);
    assert_eq!((world.runs_on("db"), world.assignments("db")), (Some("h1"), 1));
    assert_eq!(world.count_facts(|fact| matches!(fact, Fact::TermOver { .. })), 0);
}

#[test]
fn a_new_daemon_applies_a_pause_immediately() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    world.resume("h1");
    world.run(100);
    world
        .request("h2", Request::Pause { lasts: ms(60_000), order: by_ana() })
        .expect("all are there");
    world.run(100);
    let announced = world.register.member(&name("h1")).expect("it is a member").timing;
    assert_eq!(announced.hold, ms(60_000), "others know it");
    world.run(1000);
    world.node("h1").partitioned = true;
    world.run(40_000);
    assert_eq!((world.runs_on("db"), world.assignments("db")), (Some("h1"), 1));
}
