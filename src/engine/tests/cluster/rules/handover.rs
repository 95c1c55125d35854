//! Tests of groups that leave a live node.

use crate::play::*;
use woodward_engine::cluster::register::Why;
use woodward_engine::cluster::{Fact, Group, Request};

#[test]
fn a_planned_move_takes_only_the_stop_and_start_time() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    let asked = world.now;
    world
        .request("h2", Request::Move { group: name("db"), to: None, order: by_ana() })
        .expect("it can");
    world.run(1000);
    assert_eq!(world.runs_on("db"), Some("h2"));
    assert_eq!(world.last_start("db").since(asked), ms(50), "the stop");
    assert_eq!(world.owner("db").1, Some(Why::Moved(by_ana())));
}

#[test]
fn a_move_waits_for_before_move_while_the_group_runs() {
    let mut world = World::new("h1 h2", &[Group { prepares: true, ..group("db", "h1 h2") }]);
    world.run(5000);
    let asked = world.now;
    world
        .request("h2", Request::Move { group: name("db"), to: None, order: by_ana() })
        .expect("it can");
    world.run(400);
    assert_eq!(world.runs_on("db"), Some("h1"), "it is not done");
    world
        .request("h2", Request::Move { group: name("db"), to: None, order: by_ana() })
        .expect("it can");
    world.run(1000);
    assert_eq!(world.runs_on("db"), Some("h2"));
    assert_eq!(world.last_start("db").since(asked), ms(550), "that, and the stop");
    world.kill("h2");
    world.run(20_000);
    assert_eq!(world.runs_on("db"), Some("h1"), "the dead are not asked");
}

#[test]
fn a_failed_before_move_cancels_the_move_and_runs_once_per_request() {
    let mut world = World::new("h1 h2", &[Group { prepares: true, ..group("db", "h1 h2") }]);
    world.run(5000);
    world.probe = Some(Err("no space left".into()));
    let refused =
        |fact: &Fact| matches!(fact, Fact::NotMoved { why, .. } if why == "no space left");
    world
        .request("h2", Request::Move { group: name("db"), to: None, order: by_ana() })
        .expect("it can");
    world.run(60_000);
    assert_eq!(
        (world.runs_on("db"), world.assignments("db"), world.count_facts(refused)),
        (Some("h1"), 1, 1)
    );
    assert!(world.register.wish(&name("db")).is_none(), "the wish is forgotten");
    world.request("h2", Request::Drain { node: name("h1"), order: by_ana() }).expect("it can");
    world.run(3_600_000);
    assert_eq!((world.runs_on("db"), world.count_facts(refused)), (Some("h1"), 2));
    world.request("h2", Request::Drain { node: name("h1"), order: by_ana() }).expect("it can");
    world.run(60_000);
    assert_eq!(world.count_facts(refused), 3, "said once more, it is tried once more");
    // The command is fixed, and the move is requested again.
    world.probe = Some(Ok(()));
    world
        .request("h2", Request::Move { group: name("db"), to: None, order: by_ana() })
        .expect("it can");
    world.run(2000);
    assert_eq!(world.runs_on("db"), Some("h2"));
}

#[test]
fn a_repeated_move_request_is_retried_despite_a_watch_gap() {
    // The move is requested again after the refusal, or while the first result is still pending.
    for after in [200, 0] {
        let mut world = World::new("h1 h2", &[Group { prepares: true, ..group("db", "h1 h2") }]);
        world.run(5000);
        world.probe = Some(Err("no space left".into()));
        let asked = || Request::Move { group: name("db"), to: None, order: by_ana() };
        world.request("h2", asked()).expect("it can");
        world.run(400);
        world.node("h1").watching = false;
        world.run(after);
        world.probe = Some(Ok(()));
        world.request("h2", asked()).expect("it can");
        world.run(10_000);
        assert_eq!(world.runs_on("db"), Some("h2"), "asked again {after} ms later");
        assert_eq!(world.count_facts(|fact| matches!(fact, Fact::NotMoved { .. })), 1);
    }
}

#[test]
fn a_group_that_gives_up_moves_on_and_avoids_that_node() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.trees.insert((name("h1"), name("db")), Tree::GivesUp(300));
    world.run(1000);
    assert_eq!(world.runs_on("db"), Some("h2"));
    assert_eq!(world.owner("db").1, Some(Why::GaveUp("it crashes".into())));
    let why = world.view("h2").why_not(&name("db"), &name("h1"));
    assert_eq!(why, ["gave up there: it crashes"]);
    world.run(601_000);
    assert!(world.view("h2").why_not(&name("db"), &name("h1")).is_empty(), "its time is over");
    assert_eq!(world.runs_on("db"), Some("h2"), "and it stays where it is");
}

#[test]
fn a_group_that_gave_up_everywhere_is_reported_broken_once() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    for node in ["h1", "h2"] {
        world.trees.insert((name(node), name("db")), Tree::GivesUp(300));
    }
    world.run(300_000);
    assert_eq!(world.runs_on("db"), None);
    assert!(matches!(world.owner("db"), (None, Some(Why::Broken(_)))), "{:?}", world.owner("db"));
    assert_eq!(world.count_facts(|fact| matches!(fact, Fact::Broken { .. })), 1);
    assert_eq!(world.assignments("db"), 3, "assigned to one node, to the other, then to none");
    // One node can run the group again.
    world.trees.insert((name("h2"), name("db")), Tree::Up(100));
    world
        .request("h1", Request::Forgive { group: name("db"), node: Some(name("h2")) })
        .expect("the fault is fixed");
    world.run(1000);
    assert_eq!(world.runs_on("db"), Some("h2"));
}

#[test]
fn broken_groups_are_retried_automatically_with_bounded_moves() {
    let mut world = World::new("h1 h2 h3", &[group("db", "h1 h2 h3")]);
    for node in ["h1", "h2", "h3"] {
        world.trees.insert((name(node), name("db")), Tree::GivesUp(300));
    }
    world.run(3_600_000);
    assert!(world.assignments("db") <= 6 * 6 + 4, "{} in an hour", world.assignments("db"));
}

#[test]
fn a_group_that_is_not_ready_in_time_is_moved() {
    let db = Group { start_within: Some(ms(2000)), ..group("db", "h1 h2") };
    let mut world = World::new("h1 h2", &[db]);
    world.trees.insert((name("h1"), name("db")), Tree::Hangs);
    world.run(2300);
    assert_eq!(world.runs_on("db"), Some("h2"));
    assert_eq!(world.owner("db").1, Some(Why::Late));
}

#[test]
fn a_drained_node_keeps_only_groups_that_cannot_move() {
    let groups = [group("a", "h1 h2"), group("b", "h1 h2"), group("only", "h1")];
    let mut world = World::new("h1 h2", &groups);
    world.run(5000);
    world.request("h2", Request::Drain { node: name("h1"), order: by_ana() }).expect("a word");
    world.run(1000);
    assert_eq!((world.runs_on("a"), world.runs_on("b")), (Some("h2"), Some("h2")));
    assert_eq!(world.runs_on("only"), Some("h1"));
    assert_eq!(world.owner("a").1, Some(Why::Drained(by_ana())));
    world.kill("h2");
    world.run(5000);
    assert_eq!(world.runs_on("a"), None);
    world.request("h1", Request::Undrain { node: name("h1") }).expect("a word");
    world.run(1000);
    assert_eq!(world.runs_on("a"), Some("h1"));
}

#[test]
fn a_stopping_node_hands_over_its_groups_and_leaves() {
    let mut world =
        World::new("h1 h2", &[group("a", "h1 h2"), group("b", "h1 h2"), group("only", "h1")]);
    world.run(5000);
    world.request("h1", Request::Leave).expect("it leaves");
    assert!(world.nodes["h1"].left);
    world.run(1000);
    assert_eq!(
        (world.runs_on("a"), world.runs_on("b"), world.runs_on("only")),
        (Some("h2"), Some("h2"), None)
    );
    assert_eq!(world.owner("a").1, Some(Why::Left));
    world.run(20_000);
    assert_eq!(
        world.count_facts(|fact| matches!(fact, Fact::NodeDead { .. })),
        0,
        "it did not die"
    );
}

#[test]
fn a_stopping_node_hands_over_its_groups_even_in_maintenance_mode() {
    let mut world = World::new("h1 h2", &[group("a", "h1 h2")]);
    world.run(5000);
    world.request("h2", Request::Maintain { on: true, order: by_ana() }).expect("a word");
    world.request("h1", Request::Leave).expect("it leaves");
    world.run(1000);
    assert_eq!((world.runs_on("a"), world.owner("a").1), (Some("h2"), Some(Why::Left)));
}

#[test]
fn a_node_can_leave_while_the_store_is_unreachable() {
    let mut world = World::new("h1", &[group("a", "h1")]);
    world.run(5000);
    world.node("h1").partitioned = true;
    world.request("h1", Request::Leave).expect("it leaves");
    assert!(world.nodes["h1"].left);
    assert_eq!(world.runs_on("a"), None);
}

#[test]
fn a_group_that_gave_up_stays_down_during_maintenance() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.trees.insert((name("h1"), name("db")), Tree::GivesUp(2000));
    world.run(1000);
    world.request("h1", Request::Maintain { on: true, order: by_ana() }).expect("a word");
    world.run(60_000);
    assert_eq!(world.runs_on("db"), None);
    world.request("h1", Request::Maintain { on: false, order: by_ana() }).expect("a word");
    world.run(1000);
    assert_eq!(world.runs_on("db"), Some("h2"));
}

#[test]
fn two_drains_at_once_leave_the_group_running() {
    for gap in [0, 20, 60, 200] {
        let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
        world.run(5000);
        for node in ["h1", "h2"] {
            world
                .request(node, Request::Drain { node: name(node), order: by_ana() })
                .expect("it is stored");
            world.run(gap);
        }

        world.run(20_000);
        assert!(
            world.runs_on("db").is_some() && world.assignments("db") == 2,
            "{:?}",
            world.owner("db")
        );
    }
}
