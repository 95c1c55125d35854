//! Tests of shutdowns that take the store away while a group is stopping.

use crate::play::*;
use woodward_engine::ReqId;
use woodward_engine::cluster::{Event, Fact, Request, Timing};

/// Returns a world in which `db` runs on h1, needs 15 s to stop and is allowed 60 s.
fn with_slow_database() -> World {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.stop_takes = 15_000;
    for node in ["h1", "h2"] {
        world.node(node).cluster.set_stop_times([(name("db"), ms(60_000))].into());
    }
    world.run(5000);
    world
}

fn leave(world: &mut World, node: &str) {
    world.send_event(node, Event::Request { id: ReqId(1), request: Request::Leave });
}

fn lose_the_store(world: &mut World) {
    world.nodes.values_mut().for_each(|node| node.partitioned = true);
}

fn assert_stopped_in_order(world: &World) {
    let is_kill = |fact: &Fact| matches!(fact, Fact::TermOver { groups, .. } if !groups.is_empty());
    let is_stop = |fact: &Fact| matches!(fact, Fact::Down { took: 15_000, .. });

    assert_eq!((world.count_facts(is_stop), world.count_facts(is_kill)), (1, 0));
}

fn announced(world: &World) -> Timing {
    world.register.member(&name("h1")).expect("it is a member").timing
}

#[test]
fn a_leaving_node_finishes_its_stop_without_the_store_and_is_not_taken_over() {
    let mut world = with_slow_database();
    leave(&mut world, "h1");
    world.node("h1").partitioned = true;

    world.run(14_000);
    assert_eq!(world.runs_on("db"), Some("h1"));
    world.run(2000);
    assert_stopped_in_order(&world);
    assert!(world.node("h1").left, "it does not wait for its lease");

    world.run(60_000);
    assert_eq!(world.runs_on("db"), Some("h2"));
}

#[test]
fn a_node_does_not_wait_for_its_own_long_lease_after_a_reboot() {
    let mut world = with_slow_database();
    leave(&mut world, "h1");
    lose_the_store(&mut world);
    world.run(20_000);
    let ended = world.node("h1").cluster.ended_term();

    world.nodes.clear();
    world.boot("h1", &[group("db", "h1 h2")]);
    world.node("h1").cluster.resume_ended_term(ended);
    world.run(1000);
    assert_eq!((world.runs_on("db"), announced(&world)), (Some("h1"), Timing::NORMAL));
}

#[test]
fn a_standby_stays_until_an_owner_that_leaves_too_has_stopped() {
    let mut world = with_slow_database();
    leave(&mut world, "h1");
    leave(&mut world, "h2");

    world.run(14_000);
    assert!(!world.node("h2").left);
    world.run(2000);
    assert!(world.node("h1").left && world.node("h2").left);
    assert_stopped_in_order(&world);
}

#[test]
fn an_owner_stops_in_order_if_the_store_goes_down_with_its_last_standby() {
    let mut world = with_slow_database();
    leave(&mut world, "h2");
    world.run(100);
    assert!(world.node("h2").left);

    lose_the_store(&mut world);
    world.run(20_000);
    assert_stopped_in_order(&world);

    world.node("h1").partitioned = false;
    world.run(10_000);
    assert_eq!(world.runs_on("db"), Some("h1"));
}

#[test]
fn a_group_starts_again_if_the_store_returns_during_its_stop() {
    let mut world = with_slow_database();
    leave(&mut world, "h2");
    world.run(100);
    lose_the_store(&mut world);
    world.run(5000);

    world.node("h1").partitioned = false;
    world.run(20_000);
    assert_eq!((world.runs_on("db"), world.assignments("db")), (Some("h1"), 2));
}

#[test]
fn the_lease_is_short_again_when_the_standby_returns_or_after_a_minute() {
    for returns in [true, false] {
        let mut world = with_slow_database();
        leave(&mut world, "h2");
        world.run(1000);
        assert!(announced(&world).hold > ms(60_000));

        if returns {
            world.boot("h2", &[group("db", "h1 h2")]);
        }
        world.run(if returns { 1000 } else { 60_000 });
        assert_eq!((announced(&world), world.assignments("db")), (Timing::NORMAL, 1));
    }
}
