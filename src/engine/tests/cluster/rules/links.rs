//! Tests of moving a group whose interface has lost its link.

use crate::play::*;
use woodward_engine::cluster::register::{Member, Why};
use woodward_engine::cluster::{Key, Request, Value};

fn pair() -> World {
    let mut world = World::new("h1 h2", &[with_auto_failback(group("db", "h1 h2"), false)]);
    world.run(5000);
    world
}

fn set_link(world: &mut World, node: &str, is_up: bool) {
    let lost = if is_up { Vec::new() } else { vec![(name("db"), name("eth1"))] };
    world.node(node).cluster.set_lost_links(lost);
}

#[test]
fn a_group_leaves_a_lost_link_and_returns_only_with_the_link() {
    let mut world = pair();
    set_link(&mut world, "h1", false);
    world.run(3200);
    assert_eq!(world.owner("db"), (Some("h2"), Some(Why::NoLink(name("eth1")))));
    world.run(60_000);
    assert_eq!(world.runs_on("db"), Some("h2"));
    assert_eq!(world.view("h2").why_not(&name("db"), &name("h1")), ["has no link on eth1"]);
    set_link(&mut world, "h1", true);
    world.run(6000);
    assert_eq!(world.owner("db"), (Some("h1"), Some(Why::Failback)));
}

#[test]
fn neither_a_short_loss_nor_the_loss_of_a_shared_switch_moves_a_group() {
    let mut world = pair();
    for (node, is_up, lasts) in [
        ("h1", false, 2000),
        ("h1", true, 5000),
        ("h1", false, 2000),
        ("h2", false, 60_000),
        ("h2", true, 2000),
        ("h1", true, 60_000),
    ] {
        set_link(&mut world, node, is_up);
        world.run(lasts);
    }
    assert_eq!((world.assignments("db"), world.runs_on("db")), (1, Some("h1")));
}

#[test]
fn a_node_without_a_link_takes_over_if_it_is_the_last() {
    let mut world = pair();
    set_link(&mut world, "h2", false);
    world.run(1000);
    world.kill("h1");
    world.run(3100);
    assert_eq!(world.runs_on("db"), Some("h2"));
}

#[test]
fn maintenance_mode_suspends_the_move() {
    let mut world = pair();
    world.request("h1", Request::Maintain { on: true, order: by_ana() }).expect("it can");
    set_link(&mut world, "h1", false);
    world.run(10_000);
    assert_eq!(world.assignments("db"), 1);
}

#[test]
fn a_node_that_does_not_report_its_links_is_not_taken_to_have_one() {
    let mut world = pair();
    world.kill("h2");
    let member = world.register.member(&name("h2")).expect("it has joined").clone();
    world.put(Key::Epoch(name("h2")), Value::Epoch(Member { lost_links: None, ..member }));
    set_link(&mut world, "h1", false);
    for beat in 0..20 {
        world.put(Key::Beat(name("h2")), Value::Beat(beat));
        world.run(500);
    }
    assert_eq!(world.assignments("db"), 1);
}
