//! Tests of placement: which node gets a group that has no owner.

use crate::play::*;
use woodward_engine::cluster::register::Why;
use woodward_engine::cluster::{Fact, Group, Request};

#[test]
fn the_preferred_node_takes_an_unowned_group_at_once() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(200);
    assert_eq!(world.runs_on("db"), Some("h1"));
    assert_eq!(world.owner("db"), (Some("h1"), Some(Why::First)));
    assert_eq!(world.last_start("db"), world.facts[0].0, "nothing was waited for");
}

#[test]
fn another_node_first_waits_for_the_preferred_one_to_appear() {
    let mut world = World::new("h2", &[group("db", "h1 h2")]);
    world.run(2900);
    assert_eq!(world.runs_on("db"), None);
    world.run(200);
    assert_eq!(world.runs_on("db"), Some("h2"));
}

#[test]
fn a_preferred_node_that_appears_in_time_gets_the_group() {
    let groups = [group("db", "h1 h2")];
    let mut world = World::new("h2", &groups);
    world.run(2000);
    world.boot("h1", &groups);
    world.run(200);
    assert_eq!(world.runs_on("db"), Some("h1"));
    world.run(10_000);
    assert_eq!(world.assignments("db"), 1);
}

#[test]
fn groups_start_by_priority_and_followers_after_their_leaders() {
    let low = Group { priority: -1, ..group("a-low", "h1") };
    let high = Group { priority: 5, with: vec![name("zz")], ..group("high", "h1") };
    let mut world = World::new("h1", &[low, high, group("mid", "h1"), group("zz", "h1")]);
    world.run(100);
    let started: Vec<String> = world
        .facts
        .iter()
        .filter_map(|(_, _, fact)| match fact {
            Fact::Starting { group, .. } => Some(group.to_string()),
            _ => None,
        })
        .collect();
    assert_eq!(started, ["mid", "zz", "high", "a-low"]);
}

#[test]
fn apart_groups_never_share_a_node_even_if_one_stays_down() {
    let b = Group { apart: vec![name("a")], ..group("b", "h1 h2") };
    let mut world = World::new("h1 h2", &[group("a", "h1 h2"), b]);
    world.run(4000);
    assert_eq!((world.runs_on("a"), world.runs_on("b")), (Some("h1"), Some("h2")));
    world.kill("h1");
    world.run(10_000);
    assert_eq!((world.runs_on("a"), world.runs_on("b")), (None, Some("h2")));
    assert!(matches!(world.owner("a"), (None, Some(Why::Broken(_)))));
    let why = world.view("h2").why_not(&name("a"), &name("h2"));
    assert_eq!(why, ["runs b, which `apart` keeps it away from"]);
}

#[test]
fn with_groups_share_a_node_that_can_run_both() {
    let b = Group { with: vec![name("a")], ..group("b", "h3 h2 h1") };
    let mut world = World::new("h1 h2 h3", &[group("a", "h1 h2"), b]);
    world.run(4000);
    assert_eq!((world.runs_on("a"), world.runs_on("b")), (Some("h1"), Some("h1")));
    world.kill("h1");
    world.run(10_000);
    assert_eq!((world.runs_on("a"), world.runs_on("b")), (Some("h2"), Some("h2")));
}

#[test]
fn a_follower_moves_after_its_leader() {
    let b = Group { with: vec![name("a")], ..group("b", "h1 h2") };
    let mut world = World::new("h1 h2", &[group("a", "h1 h2"), b]);
    world.run(4000);
    let to = Some(name("h2"));
    world
        .request("h1", Request::Move { group: name("a"), to, order: by_ana() })
        .expect("it can move");
    world.run(1000);
    assert_eq!((world.runs_on("a"), world.runs_on("b")), (Some("h2"), Some("h2")));
    assert_eq!(world.owner("b").1, Some(Why::Follows(name("a"))));
    world.run(60_000);
    assert_eq!((world.assignments("a"), world.assignments("b")), (2, 2), "and then nothing moves");
}

#[test]
fn a_cycle_of_with_rules_does_not_cause_endless_moves() {
    let a = Group { with: vec![name("b")], ..group("a", "h1 h2") };
    let b = Group { with: vec![name("a")], ..group("b", "h1 h2") };
    let mut world = World::new("h1 h2", &[a, b]);
    world.run(4000);
    world
        .request("h1", Request::Move { group: name("b"), to: Some(name("h2")), order: by_ana() })
        .expect("it can");
    world.run(60_000);
    assert!(world.assignments("a") + world.assignments("b") <= 4);
}

#[test]
fn hundreds_of_groups_are_placed_and_taken_over() {
    let groups: Vec<Group> = (0..300).map(|n| group(&format!("g{n}"), "h1 h2")).collect();
    let mut world = World::new("h1 h2", &groups);
    world.run(4000);
    assert!(groups.iter().all(|g| world.runs_on(&g.name) == Some("h1")));
    world.kill("h1");
    world.run(4000);
    assert!(groups.iter().all(|g| world.runs_on(&g.name) == Some("h2")));
}

#[test]
fn apart_is_enforced_by_a_node_that_has_only_one_tree() {
    let g1 = group("g1", "h1");
    let g2 = Group { apart: vec![name("g1")], ..group("g2", "h3 h1 h2") };
    let mut world = World::empty();
    world.boot("h1", &[g1, g2.clone()]);
    world.boot("h2", std::slice::from_ref(&g2));
    world.boot("h3", std::slice::from_ref(&g2));
    world.run(5000);
    world.kill("h3");
    world.run(5000);
    assert_eq!((world.runs_on("g1"), world.runs_on("g2")), (Some("h1"), Some("h2")));
}

#[test]
fn one_of_two_apart_groups_on_the_same_node_moves_away() {
    let b = Group { apart: vec![name("a")], ..group("b", "h1 h2") };
    let groups = [group("a", "h1 h2"), b];
    let mut world = World::new("h1 h2", &groups);
    world.run(4000);
    // This simulates a concurrent decision by a node that did not know about the other group.
    world.kill("h2");
    world.force_owner("b", "h1");
    world.boot("h2", &groups);
    world.run(4000);
    assert_eq!((world.runs_on("a"), world.runs_on("b")), (Some("h1"), Some("h2")));
}
