//! With `contains_failures`, a failure is charged to its cause, and a failed manual start parks the
//! service.

use crate::play::{ScriptRunner, check, check_apply};
use woodward_engine::Input;
use woodward_engine::view::State;

const BOOT: &str = "boot => open t, start q
                    q ready => start a, start b, ready t, reply ok";

/// Returns a tree with the queue `q` and its workers `a` and `b`.
fn queue(keys: &str, worker: &str) -> String {
    format!(
        "supervisor t order=dependencies period=600 initial_start=retry contains_failures {keys}
         worker t/q probe
         worker t/a after=q {worker}
         worker t/b after=q {worker}"
    )
}

#[test]
fn children_that_exit_during_a_restart_of_their_dependency_wait_and_are_not_counted() {
    for worker in
        ["", "limit=0,600,park", "backoff=0,500,2,9000,0,60000", "limit=0,600,park min_uptime=9000"]
    {
        let script = format!(
            "{BOOT}
             q: restart => restart q 0, ask q 5000
             a exit 1 => a blames q
             q exit 0 => start q
             b exit 0 => b blames q
             q ready => reply ok, start a, start b"
        );
        check(&queue("intensity=0", worker), &script);
    }
}

#[test]
fn a_child_waits_for_a_stopped_or_parked_dependency() {
    let script = format!(
        "{BOOT}
         q: stop => ask q 5000
         q exit 0 => reply ok
         at 60000 =>
         a exit 1 => a blames q
         q: start => start q
         q exit 1 => reply StartFailed, parked q
         b sick => b blames q, ask b 5000
         b exit 0 =>
         q: start => start q
         q ready => reply ok, start a, start b"
    );
    check(&queue("intensity=0", ""), &script);
}

#[test]
fn otp_counts_every_exit() {
    let script = format!(
        "{BOOT}
         q: restart => restart q 0, ask q 5000
         a exit 1 => restart a 1
         b exit 1 => limit b, reply Noproc"
    );
    check(&queue("intensity=1", "").replace("contains_failures", ""), &script);
}

#[test]
fn a_child_that_notices_a_restart_late_is_excused_once() {
    let script = format!(
        "{BOOT}
         q exit 1 => restart q 1, start q
         q ready =>
         at 4999 =>
         a exit 1 => a blames q, start a
         a exit 1 => restart a 2, start a
         at 5000 =>
         b signal 9 => restart b 3, start b"
    );
    check(&queue("intensity=5", ""), &script);
}

#[test]
fn a_program_that_is_killed_below_a_launcher_is_not_excused_by_an_earlier_restart() {
    let killed = "restart a 2";
    let excused = "a blames q";
    for (status, verdict) in
        [(137, killed), (139, killed), (128, excused), (134, excused), (255, excused)]
    {
        let script = format!(
            "{BOOT}
             q exit 1 => restart q 1, start q
             q ready =>
             at 5000 =>
             a exit {status} => {verdict}, start a"
        );
        check(&queue("intensity=5", ""), &script);
    }
}

#[test]
fn exits_that_are_seen_just_before_that_of_the_dependency_are_taken_back() {
    let script = format!(
        "{BOOT}
         at 990 =>
         a exit 1 => restart a 1, backoff a 1490
         b exit 1 =>
         at 1010 =>
         q exit 1 => a blames q, b blames q, restart q 1, start q
         q ready => start a, start b
         at 600000 =>
         a exit 1 =>
         at 601000 => limit a, ask b 5000"
    );
    check(&queue("intensity=1", "backoff=0,500,2,9000,0,60000"), &script);
}

#[test]
fn a_child_that_keeps_failing_while_its_dependency_is_up_exceeds_its_limit() {
    let script = format!(
        "{BOOT}
         a exit 1 => restart a 1, start a
         a exit 1 =>
         at 999 =>
         at 1000 => limit a, parked a
         b exit 1 => restart b 1, start b
         at 2001 =>
         q exit 1 => restart q 1, start q"
    );
    check(&queue("intensity=5", "limit=1,600,park"), &script);
}

/// Runs the inputs, replacing the engine as a daemon crash does before the input at index `crash`.
fn run_with_crash(tree: &str, inputs: &[&str], crash: usize) -> ScriptRunner {
    let mut stage = ScriptRunner::new(tree);
    for (at, input) in inputs.iter().enumerate() {
        if at == crash {
            stage = stage.succeed(tree);
        }
        stage.input(input);
    }
    stage
}

fn states(stage: &ScriptRunner) -> Vec<State> {
    stage.engine.rows().iter().map(|row| row.state).collect()
}

#[test]
fn a_crash_of_the_dependency_counts_once_in_every_order_of_the_exits() {
    let exits = ["q exit 1", "a exit 1", "b exit 1"];
    for strategy in ["one_for_one", "rest_for_one"] {
        for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [2, 0, 1], [1, 2, 0], [2, 1, 0]] {
            for intensity in [1, 2, 3] {
                let worker = "backoff=0,500,2,9000,0,60000";
                let tree = queue(&format!("intensity={intensity} strategy={strategy}"), worker);
                let exits = order.map(|at| exits[at]);
                let inputs = [&["boot", "q ready"][..], &exits, &["q ready", "at 9000"]].concat();
                let first = order.iter().position(|&at| at == 0).expect("q exits");
                // A charge that was made by the previous daemon stays, so the daemon dies outside
                // that moment.
                for crash in [2, 3 + first, 5, 6, usize::MAX] {
                    let stage = run_with_crash(&tree, &inputs, crash);
                    let case = format!("{tree}\n{inputs:?}, crash at {crash}");
                    assert_eq!(states(&stage), [State::Up; 4], "{case}");
                    assert_eq!(stage.engine.rows()[0].used, 1, "{case}");
                }
            }
        }
    }
}

#[test]
fn a_postponed_verdict_survives_the_daemon() {
    let tree = queue("intensity=5", "limit=0,600,park");
    let parked = run_with_crash(&tree, &["boot", "q ready", "a exit 1", "at 1000"], 3);
    assert_eq!(states(&parked), [State::Up, State::Up, State::Parked, State::Up]);
    let excused = run_with_crash(&tree, &["boot", "q ready", "a exit 1", "q exit 1", "q ready"], 3);
    assert_eq!(states(&excused), [State::Up; 4]);
}

#[test]
fn under_one_for_all_the_exit_of_a_dependency_does_not_cancel_the_only_charge() {
    let script = format!(
        "{BOOT}
         a exit 1 => restart a 1, ask b 5000
         q exit 1 =>
         b exit 0 => start q
         q ready => start a, start b
         a exit 1 => limit a, ask b 5000"
    );
    check(&queue("intensity=1 strategy=one_for_all", ""), &script);
}

#[test]
fn a_child_waits_for_a_supervisor_that_is_giving_up() {
    check(
        "supervisor t order=dependencies intensity=1 contains_failures
         supervisor t/s intensity=0
         worker t/s/x
         worker t/s/y
         worker t/a after=s",
        "boot => open t, open s, start s/x, start s/y, ready s, start a, ready t, reply ok
         s/x exit 1 => limit s/x, ask s/y 5000
         a exit 1 => a blames s
         s/y exit 0 => close s, restart s 1, open s, start s/x, start s/y, ready s, start a",
    );
}

const PAIR: &str = "supervisor t intensity=1 period=600 contains_failures
                    worker t/a
                    worker t/b";

#[test]
fn a_service_that_exits_right_after_a_manual_start_is_parked() {
    check(
        PAIR,
        "boot => open t, start a, start b, ready t, reply ok
         a: restart => restart a 0, ask a 5000
         a exit 0 => start a, reply ok
         at 999 =>
         a exit 1 => parked a
         a: start => start a, reply ok
         a exit 0 => parked a
         a: restart => start a, reply ok
         a exit 1 => parked a
         b exit 1 => restart b 1, start b",
    );
}

#[test]
fn a_slower_crash_loop_after_a_manual_start_parks_the_service_at_the_limit() {
    check(
        PAIR,
        "boot => open t, start a, start b, ready t, reply ok
         a: restart => restart a 0, ask a 5000
         a exit 0 => start a, reply ok
         at 2000 =>
         a exit 1 => restart a 1, start a
         at 4000 =>
         a exit 1 => limit a, parked a
         a: start => start a, reply ok
         at 14000 =>
         a exit 1 => restart a 1, start a
         a exit 1 => limit a, ask b 5000",
    );
}

#[test]
fn every_service_that_the_command_starts_is_on_trial() {
    check(
        &PAIR.replace("intensity=1", "intensity=0 strategy=rest_for_one"),
        "boot => open t, start a, start b, ready t, reply ok
         a: restart => restart a 0, ask b 5000
         b exit 0 => ask a 5000
         a exit 0 => start a, reply ok, start b
         b exit 1 => parked b
         b: start => start b, reply ok
         at 10000 =>
         t: restart => restart t 0, ask b 5000
         b exit 0 => ask a 5000
         a exit 0 => close t, open t, start a, start b, ready t, reply ok
         b exit 1 => parked b",
    );
}

#[test]
fn only_a_tree_without_trials_retries_the_failed_starts_of_an_apply() {
    let tree = PAIR
        .replace("t/a", "t/a limit=1,600,park min_uptime=9000")
        .replace("contains_failures", "");
    for (has_trials, expected) in [(true, "parked a"), (false, "restart a 1, start a")] {
        let mut stage = ScriptRunner::new(&tree);
        stage.add_plan("new", &tree.replace("t/a", "t/a key=1"));
        stage.engine.step(
            stage.now,
            Input::UseTrials { tree: "t".into(), enabled: false },
            &mut Vec::new(),
        );
        stage.engine.step(
            stage.now,
            Input::UseTrials { tree: "t".into(), enabled: has_trials },
            &mut Vec::new(),
        );
        for step in ["boot", "apply of new", "a exit 0", "a started"] {
            stage.input(step);
        }
        stage.take_output();
        stage.input("a exit 1");
        assert_eq!(stage.take_output(), expected);
    }
}

#[test]
fn under_otp_a_failure_after_a_manual_restart_is_counted() {
    check(
        &PAIR.replace("contains_failures", ""),
        "boot => open t, start a, start b, ready t, reply ok
         a: restart => restart a 0, ask a 5000
         a exit 0 => start a, reply ok
         a exit 1 => restart a 1, start a",
    );
}

#[test]
fn a_service_on_trial_is_not_parked_for_the_failure_of_its_dependency() {
    let script = format!(
        "{BOOT}
         a: restart => restart a 0, ask a 5000
         a exit 0 => start a, reply ok
         q exit 1 => restart q 1, start q
         a exit 1 => a blames q
         q ready => start a
         a exit 1 => parked a"
    );
    check(&queue("intensity=5", ""), &script);
}

#[test]
fn the_trial_of_a_manual_start_survives_the_daemon_and_is_not_that_of_an_apply() {
    let has_failed_apply = |stage: &ScriptRunner| {
        let a = stage.engine.find("t/a").expect("a is planned");
        assert_eq!(stage.engine.row(a).map(|row| row.state), Some(State::Parked));
        assert_eq!(stage.engine.has_failed_trial(a), stage.engine.is_unfinished(a));
        stage.engine.has_failed_trial(a)
    };
    for crash in 1..5 {
        let stage =
            run_with_crash(PAIR, &["boot", "a: restart", "a exit 0", "a exit 1", "at 1"], crash);
        assert!(!has_failed_apply(&stage), "crash at {crash}");
    }
    let applied = check_apply(
        PAIR,
        &[("bad", &PAIR.replace("t/a", "t/a key=1"))],
        "boot => open t, start a, start b, ready t, reply ok
         apply of bad => ask a 5000
         a exit 0 => start a
         a failed => parked a, reply ok
         a: start => start a
         a failed => reply StartFailed, parked a",
    );
    assert!(has_failed_apply(&applied));
}

#[test]
fn the_trial_of_an_apply_lasts_for_the_minimum_uptime() {
    let tree = PAIR.replace("t/a", "t/a limit=3,600,park min_uptime=20000");
    for (time, expected) in [(19999, "parked a"), (20000, "restart a 0, start a")] {
        let script = format!(
            "boot => open t, start a, start b, ready t, reply ok
             apply of new => ask a 5000
             a exit 0 => start a
             a started => reply ok
             at {time} =>
             a exit 1 => {expected}"
        );
        check_apply(&tree, &[("new", &tree.replace("t/a", "t/a key=1"))], &script);
    }
}
