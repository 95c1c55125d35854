//! Tests of taking over the groups of a dead node.

use crate::play::*;
use woodward_engine::cluster::register::Why;
use woodward_engine::cluster::{Effect, Event, Fact, Group, Request, Write};

#[test]
fn all_groups_of_a_dead_node_are_reassigned_in_one_transaction() {
    let groups: Vec<Group> = (1..=5).map(|n| group(&format!("g{n}"), "h1 h2 h3")).collect();
    let mut world = World::new("h1 h2 h3", &groups);
    world.run(10_100);
    let died = world.now;
    world.kill("h1");
    world.run(4000);
    for group in &groups {
        assert_eq!(world.runs_on(&group.name), Some("h2"), "{}", group.name);
        assert!(matches!(world.owner(&group.name).1, Some(Why::Dead { fenced: None, .. })));
        let took = world.last_start(&group.name).since(died).as_millis();
        assert!((2400..=3000).contains(&took), "{took} ms");
    }
    let takeovers = world.effects.iter().filter(|(at, _, effect)| {
        matches!(effect, Effect::Commit { transaction, beat: false, .. } if *at > died
            && transaction.writes.iter().any(|w| matches!(w, Write::Put(key, _) if format!("{key:?}").starts_with("Epoch"))))
    });
    assert_eq!(takeovers.count(), 1, "the second in rank found it done");
}

#[test]
fn a_frozen_node_loses_its_lease_and_rejoins_when_it_wakes() {
    let groups = [group("db", "h1 h2")];
    let mut world = World::new("h1 h2", &groups);
    world.run(5000);
    world.node("h1").frozen = true;
    world.run(5000);
    assert_eq!(world.owner("db").0, Some("h2"));
    world.node("h1").frozen = false;
    world.run(1000);
    assert_eq!(world.runs_on("db"), Some("h2"));
    assert_eq!(world.count_facts(|fact| matches!(fact, Fact::TermOver { .. })), 1);
    assert_eq!(world.count_facts(|fact| matches!(fact, Fact::Joined { .. })), 3);
    world.kill("h2");
    world.run(4000);
    assert_eq!(world.runs_on("db"), Some("h1"), "it is able again");
}

#[test]
fn a_freeze_shorter_than_the_lease_has_no_effect() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    for _ in 0..20 {
        world.node("h1").frozen = true;
        world.run(1900);
        world.node("h1").frozen = false;
        world.run(700);
    }
    assert_eq!(world.assignments("db"), 1);
}

#[test]
fn a_node_that_was_frozen_does_not_declare_live_nodes_dead() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    world.node("h2").frozen = true;
    world.run(60_000);
    world.node("h2").frozen = false;
    world.run(5000);
    assert_eq!((world.runs_on("db"), world.assignments("db")), (Some("h1"), 1));
    let dead = |fact: &Fact| matches!(fact, Fact::NodeDead { node, .. } if &**node == "h1");
    assert_eq!(world.count_facts(dead), 0, "it slept itself");
}

#[test]
fn a_group_moves_on_if_its_new_node_dies_during_the_start() {
    let mut world = World::new("h1 h2 h3", &[group("db", "h1 h2 h3")]);
    world.trees.insert((name("h2"), name("db")), Tree::Hangs);
    world.run(5000);
    world.kill("h1");
    world.run(3500);
    assert_eq!(world.runs_on("db"), Some("h2"));
    world.kill("h2");
    world.run(4000);
    assert_eq!(world.runs_on("db"), Some("h3"));
}

#[test]
fn a_challenger_without_the_tree_leaves_the_group_to_another_node() {
    let (a, b) = (group("a", "h1 h2"), group("b", "h1 h3"));
    let mut world = World::empty();
    world.boot("h1", &[a.clone(), b.clone()]);
    world.boot("h2", &[a]);
    world.boot("h3", &[b]);
    world.run(5000);
    world.kill("h1");
    world.run(4000);
    assert_eq!((world.runs_on("a"), world.runs_on("b")), (Some("h2"), Some("h3")));
}

#[test]
fn groups_restart_on_their_previous_nodes_after_a_total_power_loss() {
    let groups = [group("db", "h1 h2")];
    let mut world = World::new("h1 h2", &groups);
    world.run(5000);
    world
        .request("h1", Request::Move { group: name("db"), to: Some(name("h2")), order: by_ana() })
        .expect("it can");
    world.run(1000);
    world.kill("h1");
    world.kill("h2");
    world.run(60_000);
    world.boot("h2", &groups);
    world.run(100);
    world.boot("h1", &groups);
    world.run(5000);
    assert_eq!(world.runs_on("db"), Some("h2"));
    assert_eq!(world.owner("db").1, Some(Why::Rejoined), "under a new epoch");
}

#[test]
fn takeovers_wait_until_maintenance_mode_ends() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    world.request("h2", Request::Maintain { on: true, order: by_ana() }).expect("a word");
    world.kill("h1");
    world.run(60_000);
    assert_eq!(world.runs_on("db"), None);
    world.request("h2", Request::Maintain { on: false, order: by_ana() }).expect("a word");
    world.run(300);
    assert_eq!(world.runs_on("db"), Some("h2"));
}

#[test]
fn a_stopped_or_finished_group_stays_down_when_its_node_dies() {
    let groups = [group("db", "h1 h2")];
    let mut world = World::new("h1 h2", &groups);
    world.run(5000);
    let epoch = world.nodes["h1"].running[&name("db")];
    let how = woodward_engine::cluster::Down::Done;
    world.send_event("h1", Event::Down { group: name("db"), epoch, how });
    world.run(1000);
    assert!(matches!(world.owner("db"), (None, Some(Why::Stopped(_)))));
    world.kill("h1");
    world.run(20_000);
    assert_eq!(world.runs_on("db"), None);
    world
        .request("h2", Request::Start { group: name("db") })
        .expect("the operator's request is accepted");
    world.run(300);
    assert_eq!(world.runs_on("db"), Some("h2"));
}
