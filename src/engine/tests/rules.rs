//! Scripted tests for the supervision rules that go beyond OTP.

#[path = "rules/added.rs"]
mod added;
#[path = "rules/apply_order.rs"]
mod apply_order;
#[path = "rules/chain.rs"]
mod chain;
#[path = "rules/contain.rs"]
mod contain;
#[path = "rules/declared.rs"]
mod declared;
#[path = "rules/early_starts.rs"]
mod early_starts;
#[path = "rules/essential.rs"]
mod essential;
#[path = "rules/extended.rs"]
mod extended;
#[path = "rules/external.rs"]
mod external;
#[path = "rules/failures.rs"]
mod failures;
#[path = "rules/followers.rs"]
mod followers;
#[path = "rules/manual.rs"]
mod manual;
#[path = "rules/operator.rs"]
mod operator;
#[path = "rules/optional.rs"]
mod optional;
#[path = "common/play.rs"]
mod play;
#[path = "rules/queued.rs"]
mod queued;
#[path = "common/random.rs"]
mod random;
#[path = "rules/readiness.rs"]
mod readiness;
#[path = "rules/reload.rs"]
mod reload;
#[path = "rules/restart_loop.rs"]
mod restart_loop;
#[path = "rules/steps.rs"]
mod steps;
#[path = "rules/stop_stages.rs"]
mod stop_stages;
#[path = "rules/stop_time.rs"]
mod stop_time;
#[path = "rules/unrelated.rs"]
mod unrelated;
#[path = "rules/uptime.rs"]
mod uptime;

use play::{ScriptRunner, check};

// ---------------------------------------------------------------------- started and ready

#[test]
fn in_listed_order_the_next_child_waits_for_readiness() {
    check(
        "supervisor t
         worker t/a probe
         worker t/b",
        "boot => open t, start a
         a ready => start b, ready t, reply ok",
    );
}

#[test]
fn a_single_restart_does_not_block_on_readiness() {
    // Two siblings that are slow to become ready restart in parallel.
    check(
        "supervisor t intensity=5
         worker t/a probe
         worker t/b probe",
        "boot => open t, start a
         a ready => start b
         b ready => ready t, reply ok
         a exit 1 => restart a 1, start a
         b exit 1 => restart b 2, start b",
    );
}

#[test]
fn a_crash_is_handled_while_a_start_awaits_readiness() {
    check(
        "supervisor t intensity=5
         worker t/a
         worker t/b probe
         worker t/c",
        "boot => open t, start a, start b
         a exit 1 => restart a 1, start a
         b ready => start c, ready t, reply ok",
    );
}

#[test]
fn a_group_restart_also_stops_a_child_that_awaits_readiness() {
    check(
        "supervisor t strategy=rest_for_one intensity=5
         worker t/a
         worker t/b probe
         worker t/c",
        "boot => open t, start a, start b
         a exit 1 => restart a 1, ask b 5000
         b exit 0 => start a, start b
         b ready => start c, ready t, reply ok",
    );
}

#[test]
fn requests_wait_while_readiness_is_awaited_but_stops_do_not() {
    check(
        "supervisor t
         worker t/a
         worker t/b probe
         worker t/c",
        "boot => open t, start a, start b
         t: count_children =>
         t: terminate_child a => ask a 5000
         a exit 0 => reply ok
         b ready => start c, ready t, reply ok, reply Counts([3, 2, 0, 3])",
    );
}

#[test]
fn a_readiness_timeout_stops_the_child_and_fails_its_start() {
    check(
        "supervisor t intensity=5 initial_start=retry
         worker t/a probe within=1000
         worker t/b",
        "boot => open t, start a
         at 999 =>
         at 1000 => ask a 5000
         a signal 15 => start b, restart a 1, start a
         a ready => ready t, reply ok",
    );
}

#[test]
fn a_readiness_timeout_after_a_restart_counts_as_a_crash() {
    check(
        "supervisor t intensity=5
         worker t/a probe within=1000",
        "boot => open t, start a
         a ready => ready t, reply ok
         a exit 1 => restart a 1, start a
         at 1000 => ask a 5000
         a exit 0 => restart a 2, start a",
    );
}

#[test]
fn a_stop_request_does_not_hide_that_the_tree_gives_up() {
    for request in ["stop_tree", "stop"] {
        check(
            "supervisor t intensity=0\n worker t/a\n worker t/b",
            &format!(
                "boot => open t, start a, start b, ready t, reply ok
                 b exit 1 => limit b, ask a 5000
                 t: {request} =>
                 a exit 0 => close t, reply ok, ended GaveUp"
            ),
        );
    }
}

#[test]
fn a_stop_request_during_an_escalation_fails_only_if_the_root_has_no_restart_left() {
    for (intensity, end) in [(0, "GaveUp"), (1, "Stopped")] {
        check(
            &format!(
                "supervisor t intensity={intensity}\n supervisor t/s intensity=0\n worker t/s/a\n worker t/s/b"
            ),
            &format!(
                "boot => open t, open s, start s/a, start s/b, ready s, ready t, reply ok
                 s/b exit 1 => limit s/b, ask s/a 5000
                 t: stop_tree =>
                 s/a exit 0 => close s, close t, reply ok, ended {end}"
            ),
        );
    }
}

#[test]
fn an_exit_before_readiness_is_a_failed_start() {
    check(
        "supervisor t
         worker t/a
         worker t/b probe restart=transient",
        "boot => open t, start a, start b
         b exit 0 => ask a 5000
         a exit 0 => close t, reply StartFailed, ended GaveUp",
    );
}

#[test]
fn settle_delays_readiness() {
    check(
        "supervisor t
         worker t/a settle=300
         worker t/b probe settle=200",
        "boot => open t, start a
         at 299 =>
         at 300 => start b
         b ready =>
         at 499 =>
         at 500 => ready t, reply ok",
    );
}

#[test]
fn a_supervisor_stays_ready_when_a_child_restarts() {
    check(
        "supervisor t intensity=5
         supervisor t/s intensity=5
         worker t/s/a probe
         worker t/b",
        "boot => open t, open s, start s/a
         s/a ready => ready s, start b, ready t, reply ok
         s/a exit 1 => restart s/a 1, start s/a",
    );
}

#[test]
fn a_parent_handles_crashes_while_a_nested_supervisor_awaits_readiness() {
    check(
        "supervisor t intensity=5
         worker t/a
         supervisor t/s
         worker t/s/x probe
         worker t/s/y
         worker t/b",
        "boot => open t, start a, open s, start s/x
         a exit 1 => restart a 1, start a
         s/x ready => start s/y, ready s, start b, ready t, reply ok",
    );
}

// ---------------------------------------------------------------------- a stop interrupts a start

#[test]
fn a_queued_start_does_not_undo_a_later_stop() {
    check(
        "supervisor t strategy=rest_for_one
         worker t/a probe
         worker t/b",
        "boot => open t, start a
         a ready => start b, ready t, reply ok
         a exit 1 => restart a 1, ask b 5000
         b exit 0 => start a
         b: start =>
         b: stop => reply ok, reply Overtaken
         a ready =>",
    );
}

#[test]
fn stopping_the_tree_interrupts_a_start() {
    check(
        "supervisor t
         worker t/a
         worker t/b key=1
         worker t/c",
        "boot => open t, start a, start b
         t: stop_tree => ask b 5000
         b exit 0 => ask a 5000
         a exit 0 => close t, reply Overtaken, reply ok, ended Stopped",
    );
}

#[test]
fn a_starting_child_keeps_its_place_in_the_stop_order() {
    // By its turn the child may be up, or may have failed. A failure is then neither retried nor
    // reported.
    check(
        "supervisor t intensity=5
         worker t/a
         worker t/b key=1
         worker t/c",
        "boot => open t, start a, start b
         b started => start c, ready t, reply ok
         b exit 1 => restart b 1, start b
         t: stop_tree => ask c 5000
         b failed =>
         c exit 0 => ask a 5000
         a exit 0 => close t, reply ok, ended Stopped",
    );
}

#[test]
fn a_cancelled_start_is_treated_as_declined() {
    check(
        "supervisor t
         worker t/a key=1
         worker t/b",
        "boot => open t, start a
         a: stop => ask a 5000
         a signal 9 => reply ok, start b, ready t, reply ok",
    );
    check(
        "supervisor t
         worker t/a key=1
         worker t/b",
        "boot => open t, start a
         t: terminate_child b => reply ok
         a started => ready t, reply ok",
    );
}

#[test]
fn a_supervisor_stopped_right_after_boot_starts_no_more_children() {
    let mut stage = ScriptRunner::new("supervisor t\nworker t/a");
    let mut effects = Vec::new();
    use woodward_engine::{Effect, Event, ReqId, Verb};
    stage.input("boot");
    stage.feed_engine(Event::Request { id: ReqId(9), path: "t".into(), verb: Verb::StopTree });
    stage.engine.handle(stage.now, Event::Tick, &mut effects);
    assert!(!effects.iter().any(|e| matches!(e, Effect::Start { .. })));
}

// ---------------------------------------------------------------------- exit statuses and health
// checks

#[test]
fn a_restart_prevent_status_parks_the_child_without_counting() {
    check(
        "supervisor t intensity=0 strategy=one_for_all
         worker t/a prevent=code:78
         worker t/b",
        "boot => open t, start a, start b, ready t, reply ok
         a exit 78 => parked a
         a: start => start a, reply ok",
    );
}

#[test]
fn a_transient_child_stays_down_after_exit_0() {
    check(
        "supervisor t intensity=1
         worker t/a restart=transient
         worker t/b restart=permanent",
        "boot => open t, start a, start b, ready t, reply ok
         a exit 0 =>
         b exit 0 => restart b 1, start b",
    );
}

#[test]
fn a_restart_force_status_overrides_the_restart_type() {
    check(
        "supervisor t intensity=1
         worker t/a restart=transient force=code:0",
        "boot => open t, start a, ready t, reply ok
         a exit 0 => restart a 1, start a",
    );
}

#[test]
fn success_statuses_count_as_normal_exits() {
    check(
        "supervisor t intensity=1
         worker t/a restart=transient success=code:3,signal:1
         worker t/b restart=transient success=code:3,signal:1
         worker t/c restart=transient",
        "boot => open t, start a, start b, start c, ready t, reply ok
         a exit 3 =>
         b signal 1 =>
         c signal 15 => restart c 1, start c",
    );
}

#[test]
fn an_unhealthy_child_is_stopped_and_restarted_with_its_group() {
    check(
        "supervisor t intensity=2 strategy=rest_for_one
         worker t/a
         worker t/b
         worker t/c",
        "boot => open t, start a, start b, start c, ready t, reply ok
         b sick => restart b 1, ask c 5000
         c exit 0 => ask b 5000
         b exit 0 => start b, start c",
    );
}

#[test]
fn an_unhealthy_child_is_stopped_with_its_own_shutdown_timeout() {
    check(
        "supervisor t intensity=2
         worker t/a shutdown=60000 shutdown_if_sick=2000
         worker t/b shutdown=60000 shutdown_if_sick=brutal_kill
         worker t/c shutdown=60000",
        "boot => open t, start a, start b, start c, ready t, reply ok
         a sick => restart a 1, ask a 2000
         at 2000 => kill a
         a signal 9 => start a
         a: restart => restart a 0, ask a 60000
         a exit 0 => start a, reply ok
         b sick => restart b 2, kill b
         b signal 9 => start b
         c: stop => ask c 60000",
    );
}

#[test]
fn repeated_health_failures_of_one_generation_cause_one_restart() {
    check(
        "supervisor t intensity=1 strategy=rest_for_one order=dependencies
         worker t/a
         worker t/b after=a",
        "boot => open t, start a, start b, ready t, reply ok
         a sick => restart a 1, ask b 5000
         a sick =>
         b exit 0 => ask a 5000
         a exit 0 => start a, start b",
    );
}

#[test]
fn an_unhealthy_temporary_child_is_stopped_but_not_restarted() {
    check(
        "supervisor t intensity=0
         worker t/a restart=temporary",
        "boot => open t, start a, ready t, reply ok
         a sick => ask a 5000
         a exit 0 =>",
    );
}

#[test]
fn an_unkillable_child_is_reported_stuck_and_can_be_abandoned() {
    check(
        "supervisor t intensity=0
         worker t/a shutdown=500",
        "boot => open t, start a, ready t, reply ok
         a: stop => ask a 500
         at 500 => kill a
         at 1500 => stuck a, kill a
         at 2500 => stuck a, kill a
         a: abandon => reply ok, reply ok",
    );
}

// ---------------------------------------------------------------------- backoff

#[test]
fn a_restart_is_counted_before_its_backoff() {
    check(
        "supervisor t intensity=3 period=60
         worker t/a backoff=1,100,2,300,0,10000
         worker t/b",
        "boot => open t, start a, start b, ready t, reply ok
         a exit 1 => restart a 1, start a
         a exit 1 => restart a 2, backoff a 100
         at 99 =>
         at 100 => start a
         a exit 1 => restart a 3, backoff a 300
         at 300 => start a
         a exit 1 => limit a, ask b 5000
         b exit 0 => close t, ended GaveUp",
    );
}

#[test]
fn a_delayed_restart_of_a_group_counts_once() {
    let mut stage = ScriptRunner::new(
        "supervisor t intensity=3 strategy=rest_for_one\nworker t/a backoff=0,100,2,300,0,10000\nworker t/b",
    );
    for event in ["boot", "a exit 1", "b exit 0", "at 200"] {
        stage.input(event);
    }
    assert!(stage.take_output().ends_with("start a, start b"));
    let restarts: Vec<u32> = stage.engine.save().paths.iter().map(|saved| saved.restarts).collect();
    assert_eq!(restarts, [0, 1, 1]);
}

#[test]
fn the_backoff_is_reset_after_a_stable_run() {
    check(
        "supervisor t intensity=30 period=60
         worker t/a backoff=0,100,2,300,0,1000",
        "boot => open t, start a, ready t, reply ok
         a exit 1 => restart a 1, backoff a 100
         at 100 => start a
         at 1100 =>
         a exit 1 => restart a 2, backoff a 1200
         at 1200 => start a
         at 1250 =>
         a exit 1 => restart a 3, backoff a 1450",
    );
}

#[test]
fn siblings_stop_at_once_and_start_when_the_delay_is_over() {
    check(
        "supervisor t intensity=3 period=60 strategy=one_for_all
         worker t/a backoff=0,1000,2,3000,0,10000
         worker t/b",
        "boot => open t, start a, start b, ready t, reply ok
         a exit 1 => restart a 1, backoff a 1000, ask b 5000
         at 300 =>
         b exit 0 =>
         at 1000 => start a, start b",
    );
}

#[test]
fn the_backoff_elapses_while_siblings_are_stopping() {
    check(
        "supervisor t intensity=3 period=60 strategy=one_for_all
         worker t/a backoff=0,1000,2,3000,0,10000
         worker t/b",
        "boot => open t, start a, start b, ready t, reply ok
         a exit 1 => restart a 1, backoff a 1000, ask b 5000
         at 2000 =>
         b exit 0 => start a, start b",
    );
}

#[test]
fn a_failed_restart_is_counted_and_then_delayed() {
    check(
        "supervisor t intensity=3 period=60
         worker t/a key=1 backoff=1,100,2,300,0,10000",
        "boot => open t, start a
         a started => ready t, reply ok
         a exit 1 => restart a 1, start a
         a failed => restart a 2, backoff a 100
         at 100 => start a
         a failed => restart a 3, backoff a 300
         at 300 => start a
         a failed => limit a, close t, ended GaveUp",
    );
}

#[test]
fn start_skips_the_backoff_and_terminate_cancels_the_restart() {
    let tree = "supervisor t intensity=3 period=60
                worker t/a backoff=0,1000,2,3000,0,10000";
    check(
        tree,
        "boot => open t, start a, ready t, reply ok
         a exit 1 => restart a 1, backoff a 1000
         t: restart_child a => reply Restarting
         t: delete_child a => reply Restarting
         a: start => start a, reply ok
         at 5000 =>",
    );
    check(
        tree,
        "boot => open t, start a, ready t, reply ok
         a exit 1 => restart a 1, backoff a 1000
         t: terminate_child a => reply ok
         at 5000 =>",
    );
}

#[test]
fn a_group_restart_cancels_the_backoff_of_a_member() {
    check(
        "supervisor t intensity=5 period=60 strategy=rest_for_one
         worker t/a
         worker t/b backoff=0,1000,2,3000,0,10000",
        "boot => open t, start a, start b, ready t, reply ok
         b exit 1 => restart b 1, backoff b 1000
         a exit 1 => restart a 2, start a, start b
         at 5000 =>",
    );
}

#[test]
fn jitter_is_deterministic_and_stays_within_its_percentage_and_the_maximum() {
    let tree = "supervisor t intensity=9 period=60
                worker t/a backoff=0,1000,1,1000,10,100000";
    let mut delays = Vec::new();
    for _ in 0..2 {
        let mut stage = ScriptRunner::new(tree);
        stage.input("boot");
        let mut seen = Vec::new();
        for _ in 0..5 {
            stage.input("a exit 1");
            let at = stage.engine.next_deadline().expect("a delay");
            seen.push(at.0 - stage.now.0);
            stage.input(&format!("at {}", at.0));
        }
        delays.push(seen);
    }
    assert_eq!(delays[0], delays[1]);
    assert!(delays[0].iter().all(|d| (900..=1000).contains(d)), "{delays:?}");
    assert!(delays[0].iter().any(|&d| d != delays[0][0]), "{delays:?}");
}

// ---------------------------------------------------------------------- initial_start

#[test]
fn under_one_for_one_a_failed_initial_start_does_not_block_siblings() {
    check(
        "supervisor t intensity=3 period=60 initial_start=retry
         worker t/a key=1 backoff=0,500,2,3000,0,10000
         worker t/b",
        "boot => open t, start a
         a failed => start b, restart a 1, backoff a 500
         at 500 => start a
         a started => ready t, reply ok",
    );
}

#[test]
fn under_rest_for_one_later_children_wait_for_a_failed_initial_start() {
    check(
        "supervisor t intensity=3 period=60 initial_start=retry strategy=rest_for_one
         worker t/a
         worker t/b key=1 backoff=0,500,2,3000,0,10000
         worker t/c",
        "boot => open t, start a, start b
         b failed => restart b 1, backoff b 500
         at 500 => start b
         b started => start c, ready t, reply ok",
    );
}

#[test]
fn a_temporary_child_that_waited_for_a_failed_initial_start_is_started() {
    check(
        "supervisor t intensity=3 period=60 initial_start=retry strategy=rest_for_one
         worker t/a key=1 backoff=0,500,2,3000,0,10000
         worker t/b restart=temporary",
        "boot => open t, start a
         a failed => restart a 1, backoff a 500
         at 500 => start a
         a started => start b, ready t, reply ok",
    );
}

#[test]
fn a_nested_supervisor_that_gives_up_while_starting_is_retried() {
    check(
        "supervisor t intensity=1 period=60 initial_start=retry
         supervisor t/s intensity=0 period=60 initial_start=retry
         worker t/s/a key=1
         worker t/b",
        "boot => open t, open s, start s/a
         s/a failed => limit s/a, close s, start b, restart s 1, open s, start s/a
         s/a started => ready s, ready t, reply ok",
    );
}

// ---------------------------------------------------------------------- per-child limits and
// parking

#[test]
fn exceeding_a_per_child_limit_parks_only_that_child() {
    check(
        "supervisor t intensity=0 strategy=one_for_all
         worker t/a limit=1,60,park,3000
         worker t/b",
        "boot => open t, start a, start b, ready t, reply ok
         a exit 1 => restart a 1, ask b 5000
         b exit 0 => start a, start b
         a exit 1 => limit a, parked a 3000
         at 2999 =>
         at 3000 => ask b 5000
         b exit 0 => start a, start b
         a exit 1 => restart a 1, ask b 5000",
    );
}

#[test]
fn a_per_child_limit_can_escalate() {
    check(
        "supervisor t intensity=9
         worker t/a limit=0,60,escalate
         worker t/b",
        "boot => open t, start a, start b, ready t, reply ok
         a exit 1 => limit a, ask b 5000
         b exit 0 => close t, ended GaveUp",
    );
}

#[test]
fn a_parked_supervisor_does_not_escalate() {
    check(
        "supervisor t intensity=0
         supervisor t/s intensity=0 exhausted=park retry_after=2000
         worker t/s/a
         worker t/s/b
         worker t/c",
        "boot => open t, open s, start s/a, start s/b, ready s, start c, ready t, reply ok
         s/a exit 1 => limit s/a, ask s/b 5000
         s/b exit 0 => close s, parked s 2000
         at 2000 => open s, start s/a, start s/b, ready s
         s/a exit 1 => limit s/a, ask s/b 5000
         s/b exit 0 => close s, parked s 4000
         s: start => open s, start s/a, start s/b, ready s, reply ok",
    );
}

#[test]
fn a_child_stays_parked_when_its_supervisor_restarts() {
    check(
        "supervisor t intensity=1 strategy=one_for_all
         supervisor t/s intensity=9 strategy=one_for_all
         worker t/s/a limit=0,60,park
         worker t/s/b
         worker t/c",
        "boot => open t, open s, start s/a, start s/b, ready s, start c, ready t, reply ok
         s/a exit 1 => limit s/a, parked s/a
         s/b exit 1 => restart s/b 1, start s/b
         c exit 1 => restart c 1, ask s/b 5000
         s/b exit 0 => close s, open s, start s/b, ready s, start c",
    );
}

#[test]
fn an_operators_restart_of_a_supervisor_retries_its_parked_children() {
    check(
        "supervisor t
         supervisor t/s
         worker t/s/a limit=0,60,park
         worker t/s/b limit=0,60,park
         worker t/s/c",
        "boot => open t, open s, start s/a, start s/b, start s/c, ready s, ready t, reply ok
         s/a exit 1 => limit s/a, parked s/a
         s/b exit 1 => limit s/b, parked s/b
         s/b: stop => reply ok
         s: restart => restart s 0, ask s/c 5000
         s/c exit 0 => close s, open s, start s/a, start s/c, ready s, reply ok",
    );
}

#[test]
fn a_parked_root_stays_down_until_start() {
    check(
        "supervisor t intensity=0 exhausted=park
         worker t/a
         worker t/b",
        "boot => open t, start a, start b, ready t, reply ok
         a exit 1 => limit a, ask b 5000
         b exit 0 => close t, parked t
         at 9999 =>
         t: start => open t, start a, start b, ready t, reply ok",
    );
}

#[test]
fn the_exhausted_policy_of_the_root_decides_how_the_tree_ends() {
    for (exhausted, how) in [("failover", "Failover"), ("reboot", "Reboot"), ("exit", "GaveUp")] {
        check(
            &format!("supervisor t intensity=0 exhausted={exhausted}\nworker t/a"),
            &format!(
                "boot => open t, start a, ready t, reply ok\na exit 1 => limit a, close t, ended {how}"
            ),
        );
    }
}

// ---------------------------------------------------------------------- hold, stop, start, restart

#[test]
fn the_exit_of_a_held_child_is_only_recorded() {
    check(
        "supervisor t intensity=0 strategy=one_for_all
         worker t/a
         worker t/b",
        "boot => open t, start a, start b, ready t, reply ok
         a: hold => reply ok
         a exit 1 =>
         a: release => reply ok, start a",
    );
}

#[test]
fn a_timed_hold_expires() {
    check(
        "supervisor t intensity=0
         worker t/a
         worker t/b",
        "boot => open t, start a, start b, ready t, reply ok
         t: hold 1000 => reply ok
         b exit 1 =>
         a exit 1 =>
         at 1000 => start a, start b",
    );
}

#[test]
fn a_new_hold_replaces_the_expiry_of_the_old_one() {
    check(
        "supervisor t intensity=0
         worker t/a",
        "boot => open t, start a, ready t, reply ok
         a: hold 1000 => reply ok
         a: hold 2000 => reply ok
         a exit 1 =>
         at 1999 =>
         at 2000 => start a",
    );
}

#[test]
fn group_restarts_skip_held_and_stopped_children() {
    check(
        "supervisor t intensity=3 strategy=one_for_all
         worker t/a
         worker t/b
         worker t/c",
        "boot => open t, start a, start b, start c, ready t, reply ok
         b: hold => reply ok
         c: stop => ask c 5000
         c exit 0 => reply ok
         a exit 1 => restart a 1, start a",
    );
}

#[test]
fn a_supervisor_with_a_held_child_restarts_with_its_group_only_after_the_release() {
    check(
        "supervisor t intensity=3 strategy=one_for_all
         supervisor t/s
         worker t/s/a
         worker t/s/b
         worker t/c",
        "boot => open t, open s, start s/a, start s/b, ready s, start c, ready t, reply ok
         s/a: hold => reply ok
         c exit 1 => restart c 1, start c
         s/a: release => reply ok, ask s/b 5000
         s/b exit 0 => ask s/a 5000
         s/a exit 0 => close s, open s, start s/a, start s/b, ready s",
    );
}

#[test]
fn a_stopped_child_stays_down_until_it_is_started() {
    check(
        "supervisor t intensity=3 strategy=one_for_all
         worker t/a
         worker t/b",
        "boot => open t, start a, start b, ready t, reply ok
         b: stop => ask b 5000
         b exit 0 => reply ok
         a exit 1 => restart a 1, start a
         b: release => reply ok
         b: start => start b, reply ok
         a exit 1 => restart a 2, ask b 5000
         b exit 0 => start a, start b",
    );
}

#[test]
fn a_failed_manual_start_of_a_held_child_is_not_retried() {
    check(
        "supervisor t intensity=1
         worker t/a key=1",
        "boot => open t, start a
         a started => ready t, reply ok
         a: hold => reply ok
         a exit 1 =>
         a: start => start a
         a failed => reply StartFailed",
    );
}

#[test]
fn a_manual_restart_includes_the_restart_group_and_is_not_counted() {
    check(
        "supervisor t intensity=0 strategy=rest_for_one
         worker t/a
         worker t/b
         worker t/c",
        "boot => open t, start a, start b, start c, ready t, reply ok
         b: restart => restart b 0, ask c 5000
         c exit 0 => ask b 5000
         b exit 0 => start b, reply ok, start c
         b: restart only => restart b 0, ask b 5000
         b exit 0 => start b, reply ok",
    );
    check(
        "supervisor t
         worker t/a restart=temporary",
        "boot => open t, start a, ready t, reply ok
         a: restart => restart a 0, ask a 5000
         a exit 0 => start a, reply ok",
    );
}

#[test]
fn an_exited_temporary_child_can_be_started_manually() {
    check(
        "supervisor t
         worker t/a restart=temporary",
        "boot => open t, start a, ready t, reply ok
         a exit 0 =>
         t: count_children => reply Counts([0, 0, 0, 0])
         a: start => start a, reply ok",
    );
}

#[test]
fn a_manually_started_temporary_child_returns_to_its_planned_position() {
    check(
        "supervisor t
         worker t/a restart=temporary
         worker t/b",
        "boot => open t, start a, start b, ready t, reply ok
         a exit 0 =>
         a: start => start a, reply ok
         t: stop => ask b 5000
         b exit 0 => ask a 5000
         a exit 0 => close t, reply ok, ended Stopped",
    );
}

#[test]
fn an_operator_can_stop_start_and_restart_a_whole_tree() {
    check(
        "supervisor t
         worker t/a",
        "boot => open t, start a, ready t, reply ok
         t: stop => ask a 5000
         a exit 0 => close t, reply ok, ended Stopped
         t: start => open t, start a, ready t, reply ok
         t: restart => restart t 0, ask a 5000
         a exit 0 => close t, open t, start a, ready t, reply ok",
    );
}

#[test]
fn requests_below_a_stopped_supervisor_fail_with_noproc() {
    check(
        "supervisor t
         supervisor t/s
         worker t/s/a",
        "boot => open t, open s, start s/a, ready s, ready t, reply ok
         s: stop => ask s/a 5000
         s/a exit 0 => close s, reply ok
         s: which_children => reply Noproc
         s/a: start => reply Noproc
         s/a: stop => reply ok
         s: start => open s, start s/a, ready s, reply ok
         s/a: start => reply ok",
    );
}

// ---------------------------------------------------------------------- deadlines of subtrees

#[test]
fn a_subtree_divides_its_stop_deadline_among_its_children() {
    // Three timeouts of 5 s must fit into 3 s, so the first hanging child has to leave time for the
    // last one.
    check(
        "supervisor t
         worker t/a
         worker t/b
         worker t/c
         tree shutdown=3000",
        "boot => open t, start a, start b, start c, ready t, reply ok
         t: stop_tree => ask c 1000
         at 1000 => kill c
         c signal 9 => ask b 1000
         b exit 0 => ask a 2000
         at 3000 => kill a
         a signal 9 => close t, reply ok, ended Stopped",
    );
}

#[test]
fn everything_left_is_killed_at_the_subtree_deadline() {
    check(
        "supervisor t
         supervisor t/s shutdown=infinity
         worker t/s/a
         worker t/s/b shutdown=infinity
         worker t/c shutdown=brutal_kill
         tree shutdown=1000",
        "boot => open t, open s, start s/a, start s/b, ready s, start c, ready t, reply ok
         t: stop_tree => kill c
         c signal 9 => ask s/b 166
         at 166 => kill s/b
         at 1000 => kill s/a
         s/a signal 9 =>
         s/b signal 9 => close s, close t, reply ok, ended Stopped",
    );
}

#[test]
fn the_subtree_deadline_does_not_apply_to_a_group_restart() {
    check(
        "supervisor t strategy=one_for_all intensity=2
         worker t/a
         worker t/b
         tree shutdown=1000",
        "boot => open t, start a, start b, ready t, reply ok
         a exit 1 => restart a 1, ask b 5000",
    );
}

// ---------------------------------------------------------------------- one-shots, essential

#[test]
fn a_successful_oneshot_is_done_and_the_next_child_starts() {
    check(
        "supervisor t intensity=1
         worker t/a oneshot restart=transient
         worker t/b",
        "boot => open t, start a
         a exit 0 => start b, ready t, reply ok
         b exit 1 => restart b 1, start b",
    );
}

#[test]
fn a_failed_oneshot_is_a_failed_start() {
    check(
        "supervisor t intensity=1 initial_start=retry
         worker t/a oneshot restart=transient
         worker t/b",
        "boot => open t, start a
         a exit 1 => restart a 1, start a
         a exit 0 => start b, ready t, reply ok",
    );
}

#[test]
fn a_group_restart_runs_a_oneshot_again() {
    check(
        "supervisor t intensity=1 strategy=one_for_all
         worker t/a oneshot restart=transient
         worker t/b",
        "boot => open t, start a
         a exit 0 => start b, ready t, reply ok
         b exit 1 => restart b 1, start a
         a exit 0 => start b",
    );
}

#[test]
fn a_oneshot_that_runs_too_long_has_failed() {
    check(
        "supervisor t
         worker t/a oneshot restart=transient runtime_max=1000",
        "boot => open t, start a
         at 1000 => ask a 5000
         a signal 15 => close t, reply StartFailed, ended GaveUp",
    );
}

#[test]
fn the_final_exit_of_an_essential_child_stops_the_tree() {
    check(
        "supervisor t
         supervisor t/s
         worker t/s/a restart=temporary essential
         worker t/b",
        "boot => open t, open s, start s/a, ready s, start b, ready t, reply ok
         s/a exit 7 => ask b 5000
         b exit 0 => close s, close t, ended by essential Code(7)",
    );
    check(
        "supervisor t
         worker t/a restart=temporary essential",
        "boot => open t, start a, ready t, reply ok
         a: stop => ask a 5000
         a exit 0 => reply ok",
    );
}

// ---------------------------------------------------------------------- dependencies

const DIAMOND: &str = "supervisor t order=dependencies strategy=rest_for_one intensity=3
     worker t/db probe
     worker t/api after=db
     worker t/web after=db
     worker t/top after=api,web
     worker t/alone";

#[test]
fn independent_children_start_in_parallel() {
    check(
        DIAMOND,
        "boot => open t, start db, start alone
         db ready => start api, start web, start top, ready t, reply ok",
    );
}

#[test]
fn a_crash_also_restarts_the_dependents() {
    check(
        DIAMOND,
        "boot => open t, start db, start alone
         db ready => start api, start web, start top, ready t, reply ok
         api exit 1 => restart api 1, ask top 5000
         top exit 0 => start api, start top
         db exit 1 => restart db 2, ask top 5000
         top exit 0 => ask web 5000, ask api 5000
         api exit 0 =>
         web exit 0 => start db
         db ready => start api, start web, start top",
    );
}

#[test]
fn a_crashed_child_restarts_only_after_its_dependents_have_stopped() {
    check(
        DIAMOND,
        "boot => open t, start db, start alone
         db ready => start api, start web, start top, ready t, reply ok
         db exit 1 => restart db 1, ask top 5000
         at 4000 =>
         top exit 0 => ask web 5000, ask api 5000
         web exit 0 =>
         api exit 0 => start db",
    );
}

#[test]
fn a_crash_of_a_child_marked_to_stop_is_not_counted() {
    check(
        DIAMOND,
        "boot => open t, start db, start alone
         db ready => start api, start web, start top, ready t, reply ok
         db exit 1 => restart db 1, ask top 5000
         web exit 1 =>
         top exit 0 => ask api 5000
         api exit 0 => start db",
    );
}

#[test]
fn only_dependents_wait_for_a_failed_initial_start() {
    check(
        "supervisor t order=dependencies strategy=rest_for_one intensity=3 initial_start=retry
         worker t/db key=1 backoff=0,500,2,3000,0,10000
         worker t/api after=db
         worker t/alone",
        "boot => open t, start db, start alone
         db failed => restart db 1, backoff db 500
         at 500 => start db
         db started => start api, ready t, reply ok",
    );
}

#[test]
fn a_manual_stop_leaves_dependents_running() {
    check(
        DIAMOND,
        "boot => open t, start db, start alone
         db ready => start api, start web, start top, ready t, reply ok
         db: stop => ask db 5000
         db exit 0 => reply ok
         api exit 1 => restart api 1, ask top 5000
         top exit 0 =>
         db: start => start db
         db ready => reply ok, start api, start top",
    );
}

#[test]
fn a_manual_stop_can_include_dependents() {
    check(
        DIAMOND,
        "boot => open t, start db, start alone
         db ready => start api, start web, start top, ready t, reply ok
         api: stop with_dependents => ask top 5000
         top exit 0 => ask api 5000
         api exit 0 => reply ok
         api: start => start api, reply ok",
    );
}

#[test]
fn a_tree_stops_in_reverse_dependency_order() {
    check(
        DIAMOND,
        "boot => open t, start db, start alone
         db ready => start api, start web, start top, ready t, reply ok
         t: stop_tree => ask alone 5000, ask top 5000
         alone exit 0 =>
         top exit 0 => ask web 5000, ask api 5000
         api exit 0 =>
         web exit 0 => ask db 5000
         db exit 0 => close t, reply ok, ended Stopped",
    );
}

#[test]
fn one_for_all_in_dependency_order_waits_until_all_are_down() {
    check(
        "supervisor t order=dependencies strategy=one_for_all intensity=3
         worker t/a
         worker t/b
         worker t/c after=b",
        "boot => open t, start a, start b, start c, ready t, reply ok
         a exit 1 => restart a 1, ask c 5000
         c exit 0 => ask b 5000
         b exit 0 => start a, start b, start c",
    );
}

#[test]
fn a_slow_stop_does_not_delay_unrelated_restarts_in_dependency_order() {
    check(
        DIAMOND,
        "boot => open t, start db, start alone
         db ready => start api, start web, start top, ready t, reply ok
         top: stop => ask top 5000
         alone exit 1 => restart alone 1, start alone
         top exit 0 => reply ok",
    );
}

// ---------------------------------------------------------------------- adoption

#[test]
fn adopted_children_are_not_started_again() {
    check(
        "supervisor t intensity=3
         worker t/a
         supervisor t/s
         worker t/s/b
         worker t/s/c
         worker t/d",
        "found a=ready s/b=ready d=ready => open t, adopted a, open s, adopted s/b, adopted d, start s/c, ready s, ready t
         s/b exit 1 => restart s/b 1, start s/b",
    );
}

#[test]
fn an_exit_while_no_engine_ran_is_handled_as_a_crash() {
    check(
        "supervisor t intensity=3 strategy=rest_for_one
         worker t/a
         worker t/b
         worker t/c",
        "found a=ready b=ended c=ready => open t, adopted a, adopted b, adopted c, ready t, restart b 1, ask c 5000
         c exit 0 => start b, start c",
    );
}

#[test]
fn an_adopted_child_that_is_not_ready_must_become_ready() {
    check(
        "supervisor t intensity=3
         worker t/a probe within=1000
         worker t/b",
        "found a=started => open t, adopted a
         a ready => start b, ready t",
    );
}

#[test]
fn unplanned_processes_are_returned_to_the_embedder() {
    check(
        "supervisor t
         worker t/a
         supervisor t/p strategy=simple_one_for_one
         worker t/p/x",
        "found old=ready p/x#3=ready p/y#1=ready => unwanted t/old, unwanted t/p/y#1, open t, open p, adopted p/x#3, start a, ready p, ready t
         p: start_instance => start p/x#4, reply ok",
    );
}

#[test]
fn adopted_children_are_stopped_if_the_tree_fails_to_start() {
    check(
        "supervisor t
         worker t/a key=1
         supervisor t/s
         worker t/s/b",
        "found s/b=ready => open t, open s, adopted s/b, start a, ready s
         a failed => ask s/b 5000
         s/b exit 0 => close s, close t, ended GaveUp",
    );
}

#[test]
fn new_generations_are_higher_than_adopted_ones() {
    let mut stage = ScriptRunner::new("supervisor t\nworker t/a\nworker t/b");
    stage.input("found a=ready");
    assert!(stage.engine.last_generation().0 > 100);
}

#[test]
fn a_restart_finished_by_the_next_engine_keeps_its_incident() {
    let tree = "supervisor t intensity=3 strategy=rest_for_one\nworker t/a\nworker t/b";
    let mut old = ScriptRunner::new(tree);
    old.input("boot");
    old.input("a exit 1");
    let incident = |stage: &ScriptRunner| {
        let saved = stage.engine.save();
        let of_a = saved
            .paths
            .iter()
            .find(|saved| saved.path == "t/a")
            .and_then(|saved| saved.child.as_ref());
        of_a.map(|child| child.incident)
    };
    let mut new = ScriptRunner::new(tree);
    new.saved = old.engine.save();
    new.input("found b=ready");
    new.take_output();
    new.input("b exit 0");
    assert_eq!(new.take_output(), "start a, start b");
    assert_eq!(incident(&new), incident(&old));
}

#[test]
fn a_job_whose_start_was_lost_with_the_daemon_can_run_again() {
    let tree = "supervisor t\nworker t/j oneshot job key=1";
    let mut old = ScriptRunner::new(tree);
    old.input("boot");
    old.engine.step(old.now, woodward_engine::Input::RunJob("t/j".into()), &mut Vec::new());
    let new = old.succeed(tree);
    let job = new.engine.find("t/j").expect("the job is planned");
    assert_eq!(new.engine.job_status(job), woodward_engine::job::JobStatus::Idle);
}

#[test]
fn holds_stops_parking_and_restart_counts_survive_adoption() {
    let tree =
        "supervisor t intensity=5 period=60\nworker t/a\nworker t/b\nworker t/c prevent=code:78";
    let mut old = ScriptRunner::new(tree);
    for event in ["boot", "a exit 1", "b: stop", "b exit 0", "a: hold", "c exit 78"] {
        old.input(event);
    }
    let saved = old.engine.save();
    assert_eq!(saved.paths[0].window.runs.iter().map(|(_, n)| n).sum::<u32>(), 1);
    let mut new = ScriptRunner::new(tree);
    new.saved = saved;
    new.input("found a=ready");
    assert_eq!(new.take_output(), "open t, adopted a");
    new.input("a exit 1");
    assert_eq!(new.take_output(), "");
    new.input("b: start");
    assert_eq!(new.take_output(), "start b, reply ok");
    new.input("c: start");
    assert_eq!(new.take_output(), "start c, reply ok");
    new.input("a: release");
    assert_eq!(new.take_output(), "reply ok, start a");
    new.input("a exit 1");
    assert_eq!(new.take_output(), "restart a 2, start a");
}

#[test]
fn a_hold_postpones_the_retry_of_a_parked_child() {
    check(
        "supervisor t intensity=9
         worker t/a limit=0,60,park,1000",
        "boot => open t, start a, ready t, reply ok
         a exit 1 => limit a, parked a 1000
         a: hold => reply ok
         at 1500 =>
         a: release => reply ok, start a",
    );
}

#[test]
fn a_parked_tree_can_be_stopped_for_good() {
    check(
        "supervisor t intensity=0 exhausted=park
         worker t/a",
        "boot => open t, start a, ready t, reply ok
         a exit 1 => limit a, close t, parked t
         t: stop_tree => ended Stopped, reply ok
         t: stop_tree => reply Noproc",
    );
}

#[test]
fn a_tree_that_was_stopped_while_parked_is_not_parked_by_its_next_stop() {
    check(
        "supervisor t intensity=0 exhausted=park
         worker t/a",
        "boot => open t, start a, ready t, reply ok
         a exit 1 => limit a, close t, parked t
         t: stop_tree => ended Stopped, reply ok
         t: start => open t, start a, ready t, reply ok
         t: stop_tree => ask a 5000
         a exit 0 => close t, reply ok, ended Stopped",
    );
}
