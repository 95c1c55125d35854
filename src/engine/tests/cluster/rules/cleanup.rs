//! Tests of groups whose `after_stop` hook fails.

use crate::play::*;
use woodward_engine::cluster::register::Why;
use woodward_engine::cluster::{Down, Event, Fencing, Group, Request};

const FAILURE: &str = "after_stop umount: exit 32";

/// Returns a world in which h1 runs `db`, and will fail to clean up after its next stop.
fn world(fencing: Fencing) -> World {
    let mut world = World::new("h1 h2", &[Group { fencing, ..group("db", "h1 h2") }]);
    world.run(5000);
    world.node("h1").cluster.set_cleanup(&name("db"), false, Some(FAILURE.into()));
    world
}

fn give_up(world: &mut World) {
    let epoch = world.node("h1").running[&name("db")];
    world.send_event(
        "h1",
        Event::Down { group: name("db"), epoch, how: Down::GaveUp("it crashes".into()) },
    );
}

#[test]
fn a_move_or_a_drain_leaves_the_group_where_it_was_until_it_is_repeated() {
    let moved = Request::Move { group: name("db"), to: None, order: by_ana() };
    for request in [moved, Request::Drain { node: name("h1"), order: by_ana() }] {
        let mut world = world(Fencing::Required);
        world.request("h2", request.clone()).expect("it is stored");
        world.run(60_000);
        assert_eq!(world.owner("db"), (Some("h1"), Some(Why::Rollback(FAILURE.into()))));
        assert_eq!((world.runs_on("db"), world.assignments("db")), (Some("h1"), 2));

        world.request("h2", request).expect("it is stored");
        world.run(1000);
        assert_eq!(world.runs_on("db"), Some("h2"));
    }
}

#[test]
fn a_failover_or_a_shutdown_waits_for_fencing() {
    for shuts_down in [false, true] {
        let mut world = world(Fencing::Required);
        // The takeover must not wait for the long lease that this causes at a shutdown.
        world.node("h1").cluster.set_stop_times([(name("db"), ms(120_000))].into());
        if shuts_down {
            world.send_event(
                "h1",
                Event::Request { id: woodward_engine::ReqId(99), request: Request::Leave },
            );
        } else {
            give_up(&mut world);
        }

        world.run(1000);
        assert_eq!((world.runs_on("db"), world.nodes[&name("h1")].left), (None, shuts_down));
        world.run(4000);
        assert_eq!(world.runs_on("db"), Some("h2"));
        assert!(matches!(world.owner("db").1, Some(Why::Dead { fenced: Some(true), .. })));
    }
}

#[test]
fn a_failed_node_is_fenced_for_a_standby_without_the_data_but_not_for_one_without_the_mount() {
    for (checks, is_taken_over) in [
        (&["lacks", "storage", "empty"][..], true),
        // This is how a node of 0.10 reports missing data.
        (&["lacks", "empty"][..], true),
        (&["lacks", "storage"][..], false),
    ] {
        let mut world = world(Fencing::Required);
        let entries = checks.iter().map(|check| (name(&format!("check/{check}/db")), name("/srv")));
        world.node("h2").cluster.set_versions(entries.collect());
        world.run(5000);

        give_up(&mut world);
        world.run(5000);
        assert_eq!(world.runs_on("db") == Some("h2"), is_taken_over, "{checks:?}");
    }
}

#[test]
fn a_group_that_cannot_start_again_after_a_failed_move_is_not_handed_over_without_fencing() {
    let mut world = world(Fencing::Required);
    world.trees.insert((name("h1"), name("db")), Tree::GivesUp(100));
    world.fence = Err("no answer".into());
    world
        .request("h2", Request::Move { group: name("db"), to: None, order: by_ana() })
        .expect("it is stored");

    world.run(60_000);
    assert_eq!(world.owner("db").0, Some("h1"));
}

#[test]
fn a_group_without_fencing_leaves_only_when_it_is_forgiven_or_its_node_is_dead() {
    for is_forgiven in [false, true] {
        let mut world = world(Fencing::None);
        give_up(&mut world);
        world.run(4000);
        assert_eq!(
            world.owner("db"),
            (Some("h1"), Some(Why::GaveUp(format!("it crashes, and then {FAILURE}"))))
        );
        assert_eq!(world.register.failed_cleanups(&name("db")), [(name("h1"), FAILURE)]);

        world.node("h1").cluster.set_cleanup(&name("db"), false, Some(FAILURE.into()));
        give_up(&mut world);
        if is_forgiven {
            world
                .request("h2", Request::Forgive { group: name("db"), node: Some(name("h1")) })
                .expect("it is stored");
            assert_eq!(world.node("h1").cluster.take_forgiven_cleanups(), [name("db")]);
        } else {
            world.kill("h1");
        }
        world.run(5000);
        assert_eq!(world.runs_on("db"), Some("h2"));
    }
}

#[test]
fn a_failure_outlasts_a_restart_of_woodward_but_not_a_reboot() {
    for has_rebooted in [false, true] {
        let mut world = world(Fencing::Required);
        world
            .request("h2", Request::Drain { node: name("h1"), order: by_ana() })
            .expect("it is stored");
        world.run(1000);

        let groups = world.node("h1").config.groups.clone();
        world.boot("h1", &groups);
        world.node("h1").cluster.set_cleanup(
            &name("db"),
            false,
            (!has_rebooted).then(|| FAILURE.into()),
        );
        world.run(20_000);
        assert_eq!(world.runs_on("db"), Some(if has_rebooted { "h2" } else { "h1" }));
        assert_eq!(world.register.failed_cleanups(&name("db")).is_empty(), has_rebooted);
    }
}

#[test]
fn no_failback_is_attempted_until_the_hook_has_succeeded() {
    let groups = [with_auto_failback(group("db", "h1 h2"), false)];
    let mut world = World::new("h2", &groups);
    world.run(5000);
    world.node("h2").cluster.set_cleanup(&name("db"), false, Some(FAILURE.into()));
    world.boot("h1", &groups);
    world.run(200_000);
    assert_eq!(world.assignments("db"), 1);

    world.node("h2").cluster.set_cleanup(&name("db"), false, None);
    world.run(1000);
    assert_eq!(world.runs_on("db"), Some("h1"));
}

#[test]
fn a_running_group_with_an_unkillable_process_moves_if_its_node_can_be_fenced() {
    for (fencing, nodes, seconds, moves) in [
        (Fencing::Required, "h1 h2", 12, true),
        (Fencing::Required, "h1 h2", 5, false),
        (Fencing::Required, "h1", 12, false),
        (Fencing::None, "h1 h2", 12, false),
        (Fencing::Manual, "h1 h2", 12, false),
    ] {
        let mut world = World::new(nodes, &[Group { fencing, ..group("db", "h1 h2") }]);
        world.run(5000);
        for _ in 0..seconds {
            let now = world.now;
            world.node("h1").cluster.note_unkillable_process(&name("db"), now);
            world.run(1000);
        }

        world.run(10_000);
        let expected = if moves { (Some("h2"), 2) } else { (Some("h1"), 1) };
        assert_eq!((world.runs_on("db"), world.assignments("db")), expected);
    }
}

#[test]
fn a_stopped_group_starts_again_where_its_cleanup_has_failed() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    world
        .request("h1", Request::Move { group: name("db"), to: None, order: by_ana() })
        .expect("it is stored");
    world.run(1000);

    world.node("h2").cluster.set_cleanup(&name("db"), false, Some(FAILURE.into()));
    world
        .request("h1", Request::Stop { group: name("db"), order: by_ana() })
        .expect("it is stored");
    world.run(1000);
    assert!(
        matches!(world.owner("db"), (None, Some(Why::Stopped(stop))) if stop.failed_cleanup.as_deref() == Some(FAILURE))
    );

    world.request("h1", Request::Start { group: name("db") }).expect("it is stored");
    world.run(1000);
    assert_eq!(world.runs_on("db"), Some("h2"));
}

#[test]
fn a_stopped_group_starts_on_another_node_only_after_its_failed_cleanup_is_forgiven() {
    let mut world = world(Fencing::Required);
    for request in [
        Request::Stop { group: name("db"), order: by_ana() },
        Request::Drain { node: name("h1"), order: by_ana() },
    ] {
        world.request("h2", request).expect("it is stored");
        world.run(1000);
    }

    let start = Request::Start { group: name("db") };
    assert!(world.request("h2", start.clone()).unwrap_err().contains(FAILURE));

    world.request("h2", Request::Forgive { group: name("db"), node: None }).expect("it is stored");
    world.run(1000);
    assert_eq!(world.owner("db"), (None, Some(Why::stopped("stopped by ana"))));
    world.request("h2", start).expect("it is stored");
    world.run(1000);
    assert_eq!(world.runs_on("db"), Some("h2"));
}

#[test]
fn a_standby_that_comes_later_fences_the_node_too() {
    for shuts_down in [false, true] {
        let groups =
            [Group { fencing: Fencing::Required, ..group("db", "h1 h2") }, group("web", "h1")];
        let mut world = World::new("h1", &groups);
        world.run(5000);
        world.trees.insert((name("h1"), name("db")), Tree::GivesUp(100));
        world.node("h1").cluster.set_cleanup(&name("db"), false, Some(FAILURE.into()));
        if shuts_down {
            world.send_event(
                "h1",
                Event::Request { id: woodward_engine::ReqId(99), request: Request::Leave },
            );
        } else {
            give_up(&mut world);
        }

        world.run(20_000);
        assert_eq!(world.owner("db").0, Some("h1"));
        assert!(shuts_down || world.assignments("web") == 1 && world.assignments("db") > 2);

        world.boot("h2", &groups);
        world.run(10_000);
        assert_eq!(world.runs_on("db"), Some("h2"));
        assert!(matches!(world.owner("db").1, Some(Why::Dead { fenced: Some(true), .. })));
    }
}

#[test]
fn a_node_keeps_its_lease_and_its_group_if_no_agent_would_fence_it() {
    let mut world = world(Fencing::Manual);
    let term = world.view("h1").term.map(|(term, _)| term);
    give_up(&mut world);
    world.run(20_000);

    assert_eq!(world.runs_on("db"), Some("h1"));
    assert_eq!(world.view("h1").term.map(|(term, _)| term), term);
}

#[test]
fn a_shutdown_that_leaves_a_disk_mounted_finishes_and_the_takeover_waits_for_an_operator() {
    let mut world = world(Fencing::Manual);
    world.send_event(
        "h1",
        Event::Request { id: woodward_engine::ReqId(99), request: Request::Leave },
    );
    world.run(60_000);
    assert_eq!((world.runs_on("db"), world.nodes[&name("h1")].left), (None, true));

    world
        .request("h2", Request::Confirm { node: name("h1"), order: by_ana() })
        .expect("it is stored");
    world.run(1000);
    assert_eq!(world.runs_on("db"), Some("h2"));
}
