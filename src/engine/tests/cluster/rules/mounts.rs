//! Tests of nodes that lack a file system.

use crate::play::*;
use woodward_engine::cluster::Request;

const MISSING: &str = "/srv is not mounted";

fn running_pair() -> World {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    world
}

fn publish(world: &mut World, node: &str, checks: &[(&str, &str)]) {
    let entries =
        checks.iter().map(|(check, text)| (name(&format!("check/{check}/db")), name(text)));
    world.node(node).cluster.set_versions(entries.collect());
    world.run(20_000);
}

#[test]
fn a_running_group_leaves_a_lost_or_hung_file_system_for_a_node_that_has_it() {
    for check in ["unmounted", "hung"] {
        let mut world = running_pair();
        publish(&mut world, "h2", &[("lacks", MISSING)]);
        publish(&mut world, "h1", &[("lacks", MISSING), (check, "/srv")]);
        assert_eq!(world.assignments("db"), 1);

        publish(&mut world, "h2", &[("lacks", "")]);
        assert_eq!(world.runs_on("db"), Some("h2"));
    }
}

#[test]
fn nothing_stops_for_a_move_or_a_drain_to_a_node_without_the_mount() {
    let mut world = running_pair();
    publish(&mut world, "h2", &[("lacks", MISSING), ("storage", MISSING)]);

    let to = |to| Request::Move { group: name("db"), to, order: by_ana() };
    assert_eq!(
        world.request("h1", to(Some(name("h2")))),
        Err(format!("h2 cannot run db: {MISSING}"))
    );
    assert!(world.request("h1", to(None)).is_err());
    world
        .request("h1", Request::Drain { node: name("h1"), order: by_ana() })
        .expect("it is stored");
    world.run(20_000);
    assert_eq!(world.assignments("db"), 1);

    publish(&mut world, "h2", &[("lacks", "")]);
    assert_eq!(world.runs_on("db"), Some("h2"));
}

#[test]
fn a_move_and_a_drain_avoid_a_node_without_the_data_but_a_takeover_does_not() {
    const NO_DATA: &str = "the directory /srv/db is missing";

    // The second form is that of 0.10.
    for check in [("storage", NO_DATA), ("empty", "")] {
        let mut world = World::new("h1 h2 h3", &[group("db", "h1 h2 h3")]);
        world.run(5000);
        publish(&mut world, "h2", &[("lacks", NO_DATA), check]);

        let to_h2 = Request::Move { group: name("db"), to: Some(name("h2")), order: by_ana() };
        assert_eq!(world.request("h1", to_h2), Err(format!("h2 cannot run db: {NO_DATA}")));

        // Nothing is known about h3, which refuses nothing.
        for node in ["h1", "h3"] {
            let drain = Request::Drain { node: name(node), order: by_ana() };
            world.request("h1", drain).expect("it is stored");
            world.run(20_000);
            assert_eq!(world.runs_on("db"), Some("h3"));
        }

        world.kill("h3");
        world.run(10_000);
        assert_eq!(world.runs_on("db"), Some("h2"));
    }
}
