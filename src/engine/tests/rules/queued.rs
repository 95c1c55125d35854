//! Timeouts do not run while a child waits in a launch queue that is moving.

use std::time::Duration;

use woodward_engine::{Input, Time};

use crate::play::{ScriptRunner, check};

const THREE: &str = "supervisor t order=dependencies
                     worker t/a shutdown=300
                     worker t/b shutdown=300
                     worker t/c shutdown=300";

/// The script that asks the workers of [`THREE`] to stop, and queues them.
const ALL_QUEUED: &str = "boot => open t, start a, start b, start c, ready t, reply ok
                          a: stop => ask a 300
                          b: stop => ask b 300
                          c: stop => ask c 300
                          a queued
                          b queued
                          c queued";

#[test]
fn a_stop_timeout_counts_from_the_launch_of_the_stop_command() {
    let script = "at 200 =>
                  a launched
                  at 400 =>
                  b launched
                  at 499 =>
                  at 500 => kill a
                  at 600 =>
                  c launched
                  at 699 =>
                  at 700 => kill b
                  at 899 =>
                  at 900 => kill c";
    check(THREE, &format!("{ALL_QUEUED}\n{script}"));
}

#[test]
fn a_launch_is_not_counted_once_it_has_succeeded() {
    let script = "a launched
                  b launched
                  c launched
                  at 200 =>
                  a waited 200
                  at 300 => kill b, kill c
                  at 499 =>
                  at 500 => kill a";
    check(THREE, &format!("{ALL_QUEUED}\n{script}"));
}

#[test]
fn a_stuck_queue_costs_one_timeout_for_all_children() {
    check(THREE, &format!("{ALL_QUEUED}\nat 549 =>\nat 750 => kill a, kill b, kill c"));
}

#[test]
fn the_time_for_which_a_queue_was_stuck_stays_counted() {
    let script = "at 450 =>
                  a launched
                  b launched
                  c launched
                  at 549 =>
                  at 550 => kill a, kill b, kill c";
    check(THREE, &format!("{ALL_QUEUED}\n{script}"));
}

#[test]
fn a_delay_of_the_embedder_is_not_a_stuck_queue() {
    let mut runner = ScriptRunner::new(THREE);
    for input in ["boot", "a: stop", "a queued"] {
        runner.input(input);
    }
    runner.take_output();
    runner.now = Time(2000);
    runner.engine.step(
        runner.now,
        Input::ExcuseQueue(Duration::from_millis(1950)),
        &mut Vec::new(),
    );
    for (input, output) in
        [("at 2000", ""), ("a launched", ""), ("at 2299", ""), ("at 2300", "kill a")]
    {
        runner.input(input);
        assert_eq!(runner.take_output(), output, "after {input}");
    }
}

#[test]
fn a_queued_child_can_extend_its_timeout() {
    let script = "a extended 400
                  b launched
                  c launched
                  at 200 =>
                  a launched
                  at 599 => kill b, kill c
                  at 600 => kill a";
    check(THREE, &format!("{ALL_QUEUED}\n{script}"));
}

#[test]
fn a_start_timeout_keeps_the_time_used_between_two_waits() {
    check(
        "supervisor t intensity=5 initial_start=retry
         worker t/a probe within=1000 key=1",
        "boot => open t, start a
         a queued
         at 200 =>
         a launched
         at 700 =>
         a queued
         a queued
         at 800 =>
         a launched
         at 1299 =>
         at 1300 => ask a 5000",
    );
}

#[test]
fn the_pause_of_a_start_does_not_move_the_stop_that_follows() {
    check(
        "supervisor t
         worker t/a probe within=60000 key=1",
        "boot => open t, start a
         a queued
         t: stop_tree => ask a 5000
         at 100 =>
         a launched
         at 4999 =>
         at 5000 => kill a",
    );
}

#[test]
fn the_deadline_of_a_supervisor_is_not_paused() {
    check(
        "supervisor t
         supervisor t/s shutdown=2000
         worker t/s/a",
        "boot => open t, open s, start s/a, ready s, ready t, reply ok
         t: terminate_child s => ask s/a 2000
         s/a queued
         at 1999 =>
         at 2000 => kill s/a",
    );
}

#[test]
fn hooks_after_a_kill_get_their_time_from_their_launch() {
    let script = "at 750 => kill a, kill b, kill c
                  b signal 9 => reply ok
                  c signal 9 => reply ok
                  a launched
                  a queued
                  at 950 =>
                  a launched
                  at 1949 =>
                  at 1950 => stuck a, kill a";
    check(THREE, &format!("{ALL_QUEUED}\n{script}"));
}

#[test]
fn the_next_engine_finds_at_least_half_of_a_paused_timeout() {
    let tree = "supervisor t\nworker t/a shutdown=1000\nworker t/b";
    let mut old = ScriptRunner::new(tree);
    for input in ["boot", "a: stop", "a queued"] {
        old.input(input);
    }
    for ms in (200..=3400).step_by(200) {
        old.input(&format!("at {ms}"));
        old.input("b launched");
    }
    assert!(!old.take_output().contains("kill"));
    let mut new = ScriptRunner::new(tree);
    (new.saved, new.now) = (old.engine.save(), old.now);
    let until = new.saved.paths.iter().find_map(|path| path.child.as_ref()?.until);
    assert_eq!(until.map(|until| until.since(new.now).as_millis()), Some(600));
}

#[test]
fn the_deadlines_of_supervisors_count_from_a_delayed_signal() {
    let mut runner = ScriptRunner::new(
        "supervisor t
         supervisor t/s shutdown=500
         worker t/s/a shutdown=300
         tree shutdown=1000",
    );
    runner.input("boot");
    runner.input("t: stop_tree");
    runner.take_output();
    let generation = runner.engine.last_generation();

    runner.feed_engine(Input::MoveStopDeadline { generation, to: Time(90_000), killed: false });
    runner.feed_engine(Input::RenewStopDeadlines { generation, from: Time(60_000) });
    runner.input("at 5000");
    runner.feed_engine(Input::RenewStopDeadlines { generation, from: Time(5000) });

    for (input, output) in [("at 5499", ""), ("at 5500", "kill s/a")] {
        runner.input(input);
        assert_eq!(runner.take_output(), output, "after {input}");
    }
}
