//! Tests of configuration changes while a node holds a lease.

use crate::play::*;
use woodward_engine::cluster::{Config, Effect, Event, Fact, Request, Timing};

const TIMINGS: [Timing; 5] = [
    Timing::FAST,
    Timing::NORMAL,
    Timing::CALM,
    Timing::millis(500, 2500, 9000),
    Timing::millis(1000, 5000, 6000),
];

fn configure(world: &mut World, node: &str, change: impl FnOnce(&mut Config)) {
    let mut config = world.nodes[node].config.clone();
    change(&mut config);
    let now = world.now;
    world.node(node).cluster.configure(now, config);
    world.send_event(node, Event::Tick);
}

fn retime(world: &mut World, timing: Timing) {
    configure(world, "h1", |config| config.timing = timing);
}

fn published(world: &World) -> Timing {
    world.register.member(&name("h1")).expect("h1 is a member").timing
}

/// Returns a world in which h1 runs db with this timing.
fn running(timing: Timing) -> World {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    retime(&mut world, timing);
    world.run(5000);
    world
}

fn assert_undisturbed(world: &World, timing: Timing) {
    assert_eq!((world.nodes["h1"].cluster.timing(), published(world)), (timing, timing));
    assert_eq!((world.runs_on("db"), world.assignments("db")), (Some("h1"), 1));
    assert_eq!(world.count_facts(|fact| matches!(fact, Fact::TermOver { .. })), 0);
}

#[test]
fn a_new_timing_takes_effect_without_stopping_anything() {
    for (old, new) in TIMINGS.iter().flat_map(|old| TIMINGS.map(|new| (*old, new))) {
        let mut world = running(old);
        retime(&mut world, new);
        world.run(30_000);
        assert_undisturbed(&world, new);
        // The keeper refuses a deadline beyond the `hold` that it was last given.
        let mut hold = Timing::NORMAL.hold;
        for (at, _, effect) in world.effects.iter().filter(|(_, node, _)| &**node == "h1") {
            match effect {
                Effect::Lengthen { hold: longest, .. } => hold = *longest,
                Effect::Arm { deadline, .. } => {
                    assert!(*deadline <= *at + hold, "{old:?} to {new:?}")
                }
                _ => {}
            }
        }
        assert_eq!(hold, new.hold);
    }
}

#[test]
fn a_partition_at_any_point_of_a_timing_change_never_runs_a_group_twice() {
    for (old, new) in TIMINGS.iter().flat_map(|old| TIMINGS.map(|new| (*old, new))) {
        for (delay, revert) in (0..10).flat_map(|step| [(step * 250, false), (step * 250, true)]) {
            let mut world = running(old);
            retime(&mut world, new);
            world.run(delay);
            if revert {
                retime(&mut world, old);
            }
            world.node("h1").partitioned = true;
            // The world checks after every step that at most one node runs the group.
            world.run(30_000);
            assert_eq!(world.runs_on("db"), Some("h2"), "{old:?} to {new:?}, cut after {delay} ms");
        }
    }
}

#[test]
fn a_longer_hold_is_not_used_until_it_is_published() {
    let mut world = running(Timing::NORMAL);
    world.node("h1").partitioned = true;
    retime(&mut world, Timing::CALM);
    world.run(4000);
    assert_eq!(world.runs_on("db"), Some("h2"));
    world.node("h1").partitioned = false;
    // A read that was lost in the partition is repeated after the new, longer timeout.
    world.run(60_000);
    assert_eq!(published(&world), Timing::CALM, "the next term begins with it");
}

#[test]
fn a_timing_change_during_a_pause_takes_effect_after_it() {
    for new in [Timing::FAST, Timing::CALM] {
        let mut world = running(Timing::NORMAL);
        world
            .request("h2", Request::Pause { lasts: ms(15_000), order: by_ana() })
            .expect("all nodes are alive");
        world.run(2000);
        retime(&mut world, new);
        world.run(30_000);
        assert_undisturbed(&world, new);
    }
}

#[test]
fn a_node_that_is_added_to_the_list_can_take_over_without_rejoining() {
    let mut world = World::new("h1 h2", &[group("db", "h1")]);
    world.run(5000);
    for node in ["h1", "h2"] {
        configure(&mut world, node, |config| config.groups = vec![group("db", "h1 h2")]);
    }
    world.run(1000);
    world.kill("h1");
    world.run(4000);
    assert_eq!(world.runs_on("db"), Some("h2"));
}
