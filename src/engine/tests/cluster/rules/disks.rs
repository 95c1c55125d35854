//! Tests of disks that a standby has mounted.

use crate::play::*;
use woodward_engine::cluster::register::Why;
use woodward_engine::cluster::{DiskReport, Request};

/// Lets time pass, while these nodes keep reporting whether they have the disk.
fn run(world: &mut World, millis: u64, reports: &[(&str, bool)]) {
    for _ in 0..millis / 100 {
        for (node, is_mounted) in reports {
            let epoch = world
                .view(node)
                .register
                .owner(&name("db"))
                .map(|(epoch, _)| epoch)
                .unwrap_or_default();
            let report = DiskReport::new(epoch, is_mounted.then(|| "/srv".to_owned()));
            world.node(node).cluster.report_disk(&name("db"), Some(report));
        }
        world.run(100);
    }
}

const FREE: &[(&str, bool)] = &[("h1", false), ("h2", false)];
const ON_H2: &[(&str, bool)] = &[("h1", false), ("h2", true)];

fn pair(requests: &[Request]) -> World {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    run(&mut world, 5000, FREE);
    for request in requests {
        world.request("h1", request.clone()).expect("it is stored");
        run(&mut world, 1000, FREE);
    }
    world
}

fn stop() -> Request {
    Request::Stop { group: name("db"), order: by_ana() }
}

#[test]
fn a_start_waits_for_a_fresh_report_and_goes_to_the_node_with_the_disk() {
    let mut world = pair(&[stop()]);
    world.request("h1", Request::Start { group: name("db") }).expect("it is stored");
    run(&mut world, 20_000, &[("h1", false)]);
    assert_eq!(world.runs_on("db"), None);

    run(&mut world, 1000, ON_H2);
    assert_eq!(world.runs_on("db"), Some("h2"));
}

#[test]
fn a_group_waits_for_a_drained_node_with_its_disk_whatever_is_forgiven() {
    for reported_for in [0, 1000] {
        let mut world = pair(&[stop(), Request::Drain { node: name("h2"), order: by_ana() }]);
        run(&mut world, reported_for, ON_H2);
        for request in [
            Request::Start { group: name("db") },
            Request::Forgive { group: name("db"), node: None },
        ] {
            world.request("h1", request).expect("it is stored");
            run(&mut world, 10_000, ON_H2);
            assert_eq!(world.runs_on("db"), None);
        }
        assert_eq!(
            world.view("h1").disk_wait(&group("db", "h1 h2")).as_deref(),
            Some("/srv is mounted on h2")
        );

        run(&mut world, 1000, FREE);
        assert_eq!(world.runs_on("db"), Some("h1"));
    }
}

#[test]
fn a_drain_that_leaves_the_disk_mounted_is_undone_once() {
    let mut world = pair(&[]);
    world
        .request("h1", Request::Drain { node: name("h1"), order: by_ana() })
        .expect("it is stored");
    run(&mut world, 20_000, &[("h1", true), ("h2", false)]);

    assert_eq!(
        world.owner("db"),
        (Some("h1"), Some(Why::Rollback("/srv is mounted on h1".into())))
    );
    assert_eq!(world.runs_on("db"), Some("h1"));
    assert!(world.assignments("db") <= 3);
}

#[test]
fn nothing_stops_for_a_move_while_the_standby_has_the_disk() {
    let mut world = pair(&[]);
    run(&mut world, 1000, ON_H2);
    let moved = world
        .request("h1", Request::Move { group: name("db"), to: Some(name("h2")), order: by_ana() });
    assert_eq!(moved, Err("h2 cannot run db: /srv is mounted on h2".into()));

    world
        .request("h1", Request::Drain { node: name("h1"), order: by_ana() })
        .expect("it is stored");
    run(&mut world, 10_000, ON_H2);
    assert_eq!(world.assignments("db"), 1);
}

#[test]
fn a_takeover_from_a_dead_node_waits_for_no_report() {
    let started = [&[][..], FREE].map(|reports| {
        let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
        run(&mut world, 5000, reports);
        world.kill("h1");
        world.run(10_000);
        assert_eq!(world.runs_on("db"), Some("h2"));
        world.last_start("db")
    });
    assert_eq!(started[0], started[1]);
}
