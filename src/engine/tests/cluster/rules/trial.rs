//! Tests of groups that fail on the target of a move or a drain.

use crate::play::*;
use woodward_engine::cluster::register::Why;
use woodward_engine::cluster::{Down, Epoch, Event, Request};

fn drain(world: &mut World) {
    world
        .request("h1", Request::Drain { node: name("h1"), order: by_ana() })
        .expect("it is stored");
    world.run(1000);
}

/// Returns a world in which a drain has moved `db` from h1 to h2, where it is on trial under this
/// epoch.
fn on_trial() -> (World, Epoch) {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    drain(&mut world);

    let node = world.node("h2");
    let epoch = node.running[&name("db")];
    node.cluster.begin_trial(&name("db"), epoch);
    (world, epoch)
}

fn give_up(world: &mut World, epoch: Epoch) {
    world.send_event(
        "h2",
        Event::Down { group: name("db"), epoch, how: Down::GaveUp("it crashes".into()) },
    );
}

fn end_trial(world: &mut World, epoch: Epoch, result: Result<(), String>) {
    world.node("h2").cluster.end_trial(&name("db"), epoch, result);
    world.run(1000);
}

#[test]
fn a_group_that_fails_its_trial_returns_to_the_drained_node_until_the_drain_is_repeated() {
    for gives_up in [true, false] {
        let (mut world, epoch) = on_trial();
        if gives_up {
            give_up(&mut world, epoch);
        } else {
            end_trial(&mut world, epoch, Err("it crashes".into()));
        }

        // The record of the failure expires in this time.
        world.run(700_000);
        assert_eq!(world.owner("db"), (Some("h1"), Some(Why::Rollback("it crashes".into()))));
        assert_eq!((world.runs_on("db"), world.assignments("db")), (Some("h1"), 3));

        drain(&mut world);
        assert_eq!(world.runs_on("db"), Some("h2"));
    }
}

#[test]
fn a_group_that_has_passed_its_trial_does_not_return_to_a_drained_node() {
    let (mut world, epoch) = on_trial();
    end_trial(&mut world, epoch, Ok(()));
    give_up(&mut world, epoch);

    world.run(5000);
    assert_eq!(world.runs_on("db"), None);
}

#[test]
fn a_group_with_failed_services_stays_if_its_previous_node_is_gone() {
    let (mut world, epoch) = on_trial();
    world.kill("h1");
    world.run(5000);

    end_trial(&mut world, epoch, Err("a service is parked".into()));
    assert_eq!((world.runs_on("db"), world.assignments("db")), (Some("h2"), 2));
}
