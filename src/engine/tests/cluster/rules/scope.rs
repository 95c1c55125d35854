//! Tests of large clusters, in which a node watches only some heartbeats.

use crate::play::*;
use woodward_engine::cluster::{Fact, HeartbeatStatus, Request};

/// Returns a site of pairs in which `n00` and `n01` share `g00`, and so on. All watches have been
/// narrowed.
fn site(nodes: usize) -> World {
    let mut world = World::empty();
    for n in 0..nodes {
        let first = n - n % 2;
        let shared = group(&format!("g{first:02}"), &format!("n{first:02} n{:02}", first + 1));
        world.boot(&format!("n{n:02}"), &[shared]);
    }
    world.run(5000);
    (0..nodes).for_each(|n| world.read(&format!("n{n:02}")));
    world.run(1000);
    world
}

fn sight(world: &World, from: &str, of: &str) -> HeartbeatStatus {
    world.view(from).seen.iter().find(|(node, _)| **node == *of).expect("it is known").1
}

#[test]
fn watch_events_grow_linearly_with_the_site() {
    for nodes in [10, 20, 40] {
        let mut world = site(nodes);
        world.nodes.values_mut().for_each(|node| node.delivered = 0);
        let effects = world.effects.len();
        world.run(10_000);
        // A node receives its own heartbeats, its partner's and those of two neighbours, twice a
        // second.
        let delivered: usize = world.nodes.values().map(|node| node.delivered).sum();
        assert!(delivered <= nodes * 4 * 20, "{delivered} events at {nodes} nodes");
        let reads = world.effects[effects..]
            .iter()
            .filter(|(_, _, e)| *e == woodward_engine::cluster::Effect::Read);
        assert_eq!(
            (reads.count(), world.count_facts(|fact| matches!(fact, Fact::NodeDead { .. }))),
            (0, 0)
        );
    }
}

#[test]
fn a_takeover_is_as_fast_as_in_a_pair() {
    let [pair, large] = [2, 12].map(|nodes| {
        let mut world = site(nodes);
        let died = world.now;
        world.kill("n00");
        world.run(5000);
        assert_eq!(world.runs_on("g00"), Some("n01"));
        world.last_start("g00").since(died)
    });
    assert_eq!(pair, large);
}

#[test]
fn a_node_that_is_cut_off_has_stopped_before_any_other_ends_its_term() {
    let mut world = site(12);
    world.node("n00").partitioned = true;
    // The world checks after every step that no group runs twice.
    for _ in 0..60 {
        (1..12).for_each(|n| world.read(&format!("n{n:02}")));
        world.run(100);
    }
    assert_eq!(world.runs_on("g00"), Some("n01"));
}

#[test]
fn one_read_tells_which_unwatched_nodes_are_alive() {
    let mut world = site(12);
    world.run(10_000);
    let died = world.now;
    world.kill("n07");
    world.run(10_000);
    world.read("n00");
    world.run(0);
    assert!(
        matches!(sight(&world, "n00", "n07"), HeartbeatStatus::Silent { at } if at.0.abs_diff(died.0) <= 500)
    );
    assert!(
        matches!(sight(&world, "n00", "n06"), HeartbeatStatus::Fresh { at } if world.now.since(at) <= ms(500))
    );
}

#[test]
fn requests_reach_their_nodes_through_partial_watches() {
    let mut world = site(12);
    world.request("n00", Request::Drain { node: name("n06"), order: by_ana() }).expect("it can");
    world.request("n01", Request::Stop { group: name("g00"), order: by_ana() }).expect("it can");
    world.run(1000);
    assert_eq!((world.runs_on("g06"), world.runs_on("g00")), (Some("n07"), None));
}

#[test]
fn the_preview_covers_groups_whose_trees_only_other_nodes_have() {
    let foreseen = site(4).view("n00").foresee(&[name("n02")]);
    let outcomes: Vec<_> =
        foreseen.into_iter().map(|one| (one.group, one.to, one.predicted)).collect();
    assert_eq!(outcomes, [(name("g02"), Ok(name("n03")), None)]);
}
