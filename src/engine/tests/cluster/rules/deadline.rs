//! Tests of a node's own lease.

use crate::play::*;
use woodward_engine::cluster::{Absence, Answer, Effect, Event, Fact, Register, Request};

#[test]
fn a_partitioned_node_kills_its_groups_before_another_takes_over() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    world.node("h1").partitioned = true;
    world.run(2400);
    assert_eq!(world.runs_on("db"), Some("h1"), "its right still stands");
    world.run(150);
    assert_eq!(world.runs_on("db"), None, "and now not");
    world.run(700);
    assert_eq!(world.runs_on("db"), Some("h2"));
    assert_eq!(world.count_facts(|fact| matches!(fact, Fact::StoreAway { .. })), 1);
}

#[test]
fn groups_stop_during_a_store_outage_and_restart_afterwards() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    for node in ["h1", "h2"] {
        world.node(node).partitioned = true;
    }
    world.run(60_000);
    assert_eq!(world.runs_on("db"), None);
    for node in ["h1", "h2"] {
        world.node(node).partitioned = false;
    }
    world.run(6000);
    assert!(world.runs_on("db").is_some());
}

#[test]
fn lost_responses_end_the_lease_only_if_the_loss_lasts() {
    let mut world = World::new("h1", &[group("db", "h1")]);
    world.run(5000);
    world.forced_answer = Some(Answer::Unknown);
    world.run(1900);
    world.forced_answer = None;
    world.run(1000);
    assert_eq!((world.runs_on("db"), world.assignments("db")), (Some("h1"), 1));
    world.forced_answer = Some(Answer::Unknown);
    world.run(2600);
    assert_eq!(world.runs_on("db"), None, "the heartbeats were written but never confirmed");
}

#[test]
fn heartbeats_keep_their_interval_while_responses_are_missing() {
    let mut world = World::new("h1", &[]);
    world.run(5000);
    let beats = |world: &World| {
        world
            .effects
            .iter()
            .filter(|(_, _, e)| matches!(e, Effect::Commit { beat: true, .. }))
            .count()
    };
    let before = beats(&world);
    world.forced_answer = Some(Answer::Unknown);
    world.run(2000);
    assert_eq!(beats(&world) - before, 4);
}

#[test]
fn an_unresponsive_keeper_stops_the_heartbeats_and_then_ends_the_lease() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5100);
    world.node("h1").keeper_stopped = true;
    let from = world.now;
    world.run(4000);
    let ended = world
        .effects
        .iter()
        .find(|(at, node, e)| *at >= from && &**node == "h1" && matches!(e, Effect::End { .. }));
    let ended = ended.expect("the term was ended from this side").0.since(from).as_millis();
    assert!(
        (1600..=2200).contains(&ended),
        "{ended} ms: two thirds of hold after the arming that was not answered"
    );
    let late = world.effects.iter().filter(|(at, node, e)| {
        at.since(from) > ms(400 + 840)
            && at.since(from) < ms(2200)
            && &**node == "h1"
            && matches!(e, Effect::Commit { beat: true, .. })
    });
    assert_eq!(late.count(), 0, "no beat once a third of hold is over");
    assert_eq!(world.runs_on("db"), Some("h2"));
}

#[test]
fn a_lease_that_cannot_be_enforced_ends_at_once() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    world.send_event("h1", Event::Unguarded);
    assert_eq!(world.runs_on("db"), None);
    world.run(3200);
    assert_eq!(world.runs_on("db"), Some("h2"), "it stays away for long enough");
}

#[test]
fn a_new_daemon_of_the_same_keeper_keeps_the_epoch() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    let epoch = world.nodes["h1"].running[&name("db")];
    world.run(1000);
    world.resume("h1");
    world.run(20_000);
    assert_eq!(world.nodes["h1"].running.get(&name("db")), Some(&epoch));
    assert_eq!(
        world.effects.iter().filter(|(_, _, e)| matches!(e, Effect::Keep { .. })).count(),
        1
    );
    assert_eq!(world.assignments("db"), 1);
}

#[test]
fn a_daemon_that_starts_after_the_deadline_rejoins() {
    let mut world = World::new("h1", &[group("db", "h1")]);
    world.run(5000);
    let saved = world.nodes["h1"].cluster.saved().expect("a term stands");
    world.run(0);
    let config = world.nodes["h1"].config.clone();
    let late = woodward_engine::Time(saved.deadline.0 + 1);
    let mut cluster = woodward_engine::cluster::Cluster::resume(config, saved.clone(), late);
    let mut effects = Vec::new();
    cluster.handle(late, 0, Event::Tick, &mut effects);
    assert!(
        matches!(&effects[..], [Effect::End { term }, Effect::Read] if *term == saved.term),
        "{effects:?}"
    );
}

#[test]
fn a_store_whose_revision_goes_back_ends_the_lease_and_is_rejected() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    let old = world.register.clone();
    world.run(20_000);
    world.register = Register { revision: old.revision, entries: old.entries.clone() };
    world.run(10_000);
    assert_eq!(world.runs_on("db"), None);
    assert_eq!(
        world.count_facts(|fact| matches!(fact, Fact::StoreOlder { .. })),
        2,
        "by each once"
    );
    assert!(matches!(world.view("h1").absence, Some(Absence::StoreOlder { .. })));
    // An operator raises the store's revision above all that the nodes have seen.
    world.register.revision += 1_000_000;
    world.run(20_000);
    assert!(world.runs_on("db").is_some());
}

#[test]
fn a_restored_store_is_accepted_after_confirmation_on_one_node() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    let nothing = "etcd has not lost data: there is nothing to confirm";
    assert_eq!(world.request("h2", Request::Restored), Err(nothing.into()));
    let old = world.register.clone();
    let before = world.nodes["h1"].running[&name("db")];
    world.run(20_000);
    world.register = old;
    for node in ["h1", "h2"] {
        world.send_event(node, Event::Lost);
    }
    world.run(60_000);
    assert_eq!(world.runs_on("db"), None);
    world.request("h2", Request::Restored).expect("it is older");
    world.run(5000);
    let home = world.runs_on("db").expect("it runs").to_owned();
    let token = world.nodes[home.as_str()].running[&name("db")];
    assert!(token > before, "{token:?} after {before:?}");
    assert!(world.view("h1").term.is_some() && world.view("h2").term.is_some(), "both believe it");
}

#[test]
fn a_restore_cannot_be_confirmed_while_an_old_lease_may_be_valid() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    let old = world.register.clone();
    world
        .request("h2", Request::Pause { lasts: ms(60_000), order: by_ana() })
        .expect("all are there");
    world.run(5000);
    // h1 is partitioned and keeps running. etcd is restored from a backup that predates the pause.
    world.node("h1").partitioned = true;
    world.register = old;
    world.send_event("h2", Event::Lost);
    world.run(10_000);
    let why = world.request("h2", Request::Restored).expect_err("h1 runs on");
    assert!(why.starts_with("another node's lease may last "), "{why}");
    assert_eq!(world.runs_on("db"), Some("h1"));
    world.run(60_000);
    assert_eq!(world.runs_on("db"), None);
    world.request("h2", Request::Restored).expect("the pause is over on every clock");
    world.run(10_000);
    assert_eq!(world.runs_on("db"), Some("h2"));
}

#[test]
fn an_emptied_store_ends_the_lease_and_the_nodes_rejoin() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    world.register.entries.clear();
    world.register.revision += 1;
    world.run(20_000);
    assert_eq!(world.runs_on("db"), Some("h1"));
    assert!(world.count_facts(|fact| matches!(fact, Fact::TermOver { .. })) >= 2);
}

#[test]
fn a_lost_or_silent_watch_causes_a_new_read() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    world.send_event("h2", Event::Lost);
    world.node("h2").watching = false;
    world.run(3000);
    assert!(world.nodes["h2"].watching, "what its own beats told it was not shown");
    assert_eq!((world.runs_on("db"), world.assignments("db")), (Some("h1"), 1));
}

#[test]
fn of_two_machines_with_one_name_the_live_one_keeps_it() {
    let groups = [group("db", "h1")];
    let mut world = World::new("h1", &groups);
    world.run(5000);
    world.boot_as("h1", "twin", &groups);
    world.run(60_000);
    assert_eq!((world.runs_on("db"), world.assignments("db")), (Some("h1"), 1));
    assert_eq!(world.count_facts(|fact| matches!(fact, Fact::TermOver { .. })), 0);
    assert_eq!(world.count_facts(|fact| matches!(fact, Fact::NameTaken)), 1);
    assert_eq!(world.view("twin").absence, Some(Absence::NameTaken));
    world.kill("h1");
    world.run(10_000);
    assert_eq!(world.runs_on("db"), Some("twin"), "when the other is gone it is the only one");
}

#[test]
fn a_clock_step_is_named_as_the_reason_for_a_lost_lease() {
    let mut world = World::new("h1", &[group("db", "h1")]);
    world.run(5000);
    let (term, _) = world.view("h1").term.expect("a term stands");
    world.node("h1").running.clear();
    world.node("h1").term = None;
    world.send_event("h1", Event::ClockSet { ahead: 5000 });
    world.send_event("h1", Event::Fired { term });
    let named = |fact: &Fact| matches!(fact, Fact::TermOver { why, .. } if why.starts_with("the clock was set 5.0s forward"));
    assert_eq!(world.count_facts(named), 1);
}
