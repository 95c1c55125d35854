//! Tests of stopping a group on all nodes.

use crate::play::*;
use woodward_engine::cluster::register::Why;
use woodward_engine::cluster::{Fencing, Group, Request};

fn stop() -> Request {
    Request::Stop { group: name("db"), order: by_ana() }
}

fn assert_stopped(world: &World) {
    assert_eq!(world.owner("db"), (None, Some(Why::stopped("stopped by ana"))));
    assert_eq!(world.runs_on("db"), None);
}

#[test]
fn a_stopped_group_stays_down_through_deaths_and_boots_until_it_is_started() {
    let groups = [group("db", "h1 h2")];
    let mut world = World::new("h1 h2", &groups);
    world.run(5000);
    world.request("h2", Request::Maintain { on: true, order: by_ana() }).expect("it can");
    world.request("h2", stop()).expect("it can");
    world.run(100);
    assert_stopped(&world);
    assert_eq!(world.request("h1", stop()), Ok(()), "repeating it is harmless");
    world.request("h2", Request::Maintain { on: false, order: by_ana() }).expect("it can");
    world.kill("h1");
    world.run(10_000);
    world.boot("h1", &groups);
    world.run(10_000);
    assert_stopped(&world);
    world.request("h2", Request::Start { group: name("db") }).expect("it can");
    world.run(500);
    assert_eq!(world.runs_on("db"), Some("h1"));
}

#[test]
fn a_stop_replaces_the_takeover_when_the_owner_dies() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    let started = world.last_start("db");
    world.kill("h1");
    world.request("h2", stop()).expect("it can");
    let moved = world.request("h2", Request::Move { group: name("db"), to: None, order: by_ana() });
    assert_eq!(moved, Err("db is being stopped".into()));
    world.run(10_000);
    assert_stopped(&world);
    assert_eq!(world.last_start("db"), started);
}

#[test]
fn stopping_and_starting_does_not_bypass_fencing() {
    let mut world =
        World::new("h1 h2", &[Group { fencing: Fencing::Required, ..group("db", "h1 h2") }]);
    world.run(5000);
    world.fence = Err("no route".into());
    world.kill("h1");
    world.run(5000);
    for request in [stop(), Request::Start { group: name("db") }] {
        world.request("h2", request).expect("it can");
        world.run(5000);
        assert_eq!((world.owner("db").0, world.runs_on("db")), (Some("h1"), None));
    }
    world.fence = Ok(());
    world.run(15_000);
    assert_eq!(world.runs_on("db"), Some("h2"));
}

#[test]
fn a_group_that_no_node_can_run_can_be_stopped() {
    let groups = [group("db", "h2")];
    let mut world = World::new("h1", &groups);
    world.run(5000);
    world.request("h1", stop()).expect("it can");
    world.boot("h2", &groups);
    world.run(5000);
    assert_stopped(&world);
}
