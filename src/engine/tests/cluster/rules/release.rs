//! Tests that automatic moves keep the release of a group.

use crate::play::*;
use woodward_engine::cluster::release::{Comparison, Release};
use woodward_engine::cluster::{Group, Name, Request};

fn release(number: u64) -> Release {
    let mut release = Release::default();
    release.files = number;
    release.deployed = number;
    release
}

fn publish(world: &mut World, node: &str, versions: Vec<(Name, Name)>) {
    world.node(node).cluster.set_versions(versions);
    world.run(10);
}

fn deploy(world: &mut World, node: &str, number: u64) {
    publish(world, node, vec![release(number).entry("db")]);
}

/// Returns a world in which h2 runs release 2 of `db`, and h1 has just come back with release 1.
fn outdated_node_is_back(groups: &[Group]) -> World {
    let mut world = World::new("h2", groups);
    deploy(&mut world, "h2", 2);
    world.run(5000);

    world.boot("h1", groups);
    deploy(&mut world, "h1", 1);
    world
}

#[test]
fn a_failback_waits_for_the_same_release_of_the_group_and_of_its_followers() {
    let alone = vec![with_auto_failback(group("db", "h1 h2"), false)];
    let follower = Group { with: vec![name("app")], ..group("db", "h1 h2") };

    for groups in [alone, vec![with_auto_failback(group("app", "h1 h2"), false), follower]] {
        let mut world = outdated_node_is_back(&groups);
        for (number, node) in [(1, "h2"), (3, "h2"), (2, "h1")] {
            deploy(&mut world, "h1", number);
            world.run(20_000);
            assert!(
                groups.iter().all(|group| world.runs_on(&group.name) == Some(node)),
                "release {number}"
            );
        }
    }
}

#[test]
fn a_group_does_not_follow_another_one_to_a_different_release() {
    let follower = Group { with: vec![name("app")], ..group("db", "h1 h2") };
    let mut world = outdated_node_is_back(&[group("app", "h1 h2"), follower]);

    world
        .request("h2", Request::Move { group: name("app"), to: None, order: by_ana() })
        .expect("it can");
    world.run(5000);
    assert_eq!([world.runs_on("app"), world.runs_on("db")], [Some("h1"), Some("h2")]);
}

#[test]
fn an_outdated_node_is_the_last_choice_for_a_start_and_for_a_takeover() {
    let groups = [group("db", "h1 h2 h3")];
    let mut world = outdated_node_is_back(&groups);
    world.boot("h3", &groups);
    deploy(&mut world, "h3", 2);

    for request in
        [Request::Stop { group: name("db"), order: by_ana() }, Request::Start { group: name("db") }]
    {
        world.request("h1", request).expect("it can");
        world.run(1000);
    }
    assert_eq!(world.runs_on("db"), Some("h2"));

    for (dead, next) in [("h2", "h3"), ("h3", "h1")] {
        world.kill(dead);
        world.run(3500);
        assert_eq!(world.runs_on("db"), Some(next));
    }
}

#[test]
fn after_a_power_cut_an_outdated_node_gives_the_owner_time_to_boot() {
    let groups = [group("db", "h1 h2")];
    for (delay, node) in [(5000, "h2"), (7000, "h1")] {
        let mut world = outdated_node_is_back(&groups);
        world.kill("h1");
        world.kill("h2");

        for (booting, number) in [("h1", 1), ("h2", 2)] {
            world.boot(booting, &groups);
            deploy(&mut world, booting, number);
            world.run(delay);
        }
        assert_eq!(world.runs_on("db"), Some(node));
    }
}

#[test]
fn unsaved_variables_count_and_an_earlier_woodward_is_compared_by_its_tree_files() {
    let tree = |version: &str| (name("db"), name(version));
    let with = |value: Option<Option<u32>>| {
        let mut release = release(1);
        release.variables.extend(value.map(|value| (7, value)));
        vec![tree("a"), release.entry("db")]
    };
    let [unset, saved, one, two] = [None, Some(None), Some(Some(1)), Some(Some(2))];

    let mut world = outdated_node_is_back(&[group("db", "h1 h2")]);
    for (owner, standby, expected) in [
        (with(two), with(two), Comparison::Same),
        (with(two), with(one), Comparison::Different),
        (with(two), with(unset), Comparison::Different),
        (with(unset), with(one), Comparison::Different),
        (with(saved), with(one), Comparison::Same),
        (with(unset), with(saved), Comparison::Same),
        (with(unset), vec![tree("a")], Comparison::Same),
        (with(unset), vec![tree("b")], Comparison::Different),
    ] {
        publish(&mut world, "h2", owner.clone());
        publish(&mut world, "h1", standby.clone());
        let found = world.register.compare_release("db", &name("h1"), &name("h2"));
        assert_eq!(found, expected, "{owner:?} {standby:?}");
    }
}

#[test]
fn another_release_may_run_at_once_where_the_previous_one_has_given_up() {
    let mut world = World::new("h1", &[group("db", "h1")]);
    world.trees.insert((name("h1"), name("db")), Tree::GivesUp(100));
    deploy(&mut world, "h1", 2);
    world.run(10_000);

    world.trees.clear();
    world.run(10_000);
    assert_eq!(world.runs_on("db"), None);
    deploy(&mut world, "h1", 1);
    world.run(1000);
    assert_eq!(world.runs_on("db"), Some("h1"));
}

#[test]
fn a_node_with_a_known_obstacle_is_the_last_choice_for_a_takeover_and_gets_no_failback() {
    let mut world = World::new("h1 h2 h3", &[with_auto_failback(group("db", "h1 h2 h3"), false)]);
    world.run(5000);
    publish(&mut world, "h2", vec![(name("check/lacks/db"), name("/srv is not mounted"))]);

    for (dead, next) in [("h1", "h3"), ("h3", "h2")] {
        world.kill(dead);
        world.run(20_000);
        assert_eq!(world.runs_on("db"), Some(next));
    }
}

#[test]
fn a_group_that_waits_for_a_mount_moves_to_a_node_that_has_it() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.trees.insert((name("h1"), name("db")), Tree::Hangs);
    let lacks = |what: &str| (name("check/lacks/db"), name(what));
    publish(
        &mut world,
        "h1",
        vec![lacks("/srv is not mounted"), (name("check/unmounted/db"), name("/srv"))],
    );

    for (what, owner) in [("/srv is not mounted", "h1"), ("", "h2")] {
        publish(&mut world, "h2", vec![lacks(what)]);
        world.run(20_000);
        assert_eq!(world.owner("db").0, Some(owner));
    }
    assert!(world.register.avoid(&name("db"), &name("h1")).is_none());
}
