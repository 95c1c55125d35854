use woodward_host::record::Line;
use woodward_host::record::view::{Kind, Row};

use super::*;
use serde_json::json;

/// 2026-11-21T03:13:20Z.
const NOW: u64 = 1_795_230_800_000;

fn fact(at: u64, path: &str, kind: &str, text: &str) -> Step {
    Step::Fact(FactLine::note(NOW + at, 1, path, 3, kind, text.to_owned()))
}

fn with(step: Step, name: &str, value: serde_json::Value) -> Step {
    match step {
        Step::Fact(mut fact) => {
            fact.fields.insert(name.to_owned(), value);
            Step::Fact(fact)
        }
        other => other,
    }
}

fn row(path: &str, state: State, pid: Option<i32>) -> Row {
    Row {
        path: path.to_owned(),
        kind: Kind::Service,
        state,
        pid,
        generation: 3,
        restarts: 0,
        since: format::rfc3339(NOW),
        reason: None,
        held: None,
        next: None,
        exit: None,
        strategy: None,
        order: None,
        after: Vec::new(),
        limit: None,
        waits_for: None,
        dropped_lines: 0,
        status_text: None,
        manual: false,
        health: None,
    }
}

fn outcome(row: Row, problem: Option<Failure>, lines: &[&str]) -> Step {
    let line = |text: &&str| Line {
        seq: 1,
        at: NOW,
        path: row.path.clone(),
        generation: 3,
        text: (*text).to_owned(),
        stream: None,
    };
    Step::Outcome {
        path: row.path.clone(),
        lines: lines.iter().map(line).collect(),
        row: Some(Box::new(ChildState::from_row(row))),
        problem,
        cut: None,
        revision: None,
    }
}

fn print_steps(verb: Activity, path: &str, steps: &[Step]) -> (String, Result<(), Failure>) {
    let mut printer = ProgressPrinter::new(verb, path, true, Style::plain(true));
    let text = steps.iter().map(|step| printer.step(step, NOW)).collect();
    (text, printer.finish())
}

#[test]
fn a_failed_start_prints_the_reason_and_last_log_lines() {
    let failed = "start failed: exit 42 before it was ready";
    let problem =
        Failure::new(Code::Failed, "cannot start acs/manager: exit 42 before it was ready");
    let row =
        Row { next: Some(format::rfc3339(NOW + 400)), ..row("acs/manager", State::Backoff, None) };
    let (text, end) = print_steps(
        Activity::Command(Command::Start),
        "acs/manager",
        &[
            fact(0, "acs/manager", "starting", "starting"),
            fact(3, "acs/manager", "started", "started"),
            fact(1204, "acs/manager", "start_failed", failed),
            outcome(
                row,
                Some(problem),
                &["cannot reach the configuration database at 127.0.0.1:3212"],
            ),
        ],
    );
    insta::assert_snapshot!(text, @r#"
    manager  failed after 1.2s: exit 42 before it was ready
             | cannot reach the configuration database at 127.0.0.1:3212
    acs/manager is backing off; next attempt in 400ms
    "#);
    assert_eq!(end.unwrap_err().code, Code::Failed);
}

#[test]
fn a_restart_has_one_line_for_each_service() {
    let path = "acs/logging/channel";
    let logger = "acs/logging/logger";
    let asked = |step: Step| with(step, "asked", json!(true));
    let plan = Step::Plan {
        path: path.into(),
        goes_along: vec![logger.into()],
        stays_up: Vec::new(),
        cut: None,
    };

    let (text, end) = print_steps(
        Activity::Command(Command::Restart),
        path,
        &[
            plan,
            fact(0, logger, "asked", "asked to stop: SIGTERM, 10s"),
            asked(with(fact(519, logger, "ended", "ended: exit 0"), "exit_code", json!(0))),
            fact(519, path, "asked", "asked to stop: SIGTERM, 10s"),
            asked(with(fact(10_519, path, "ended", "ended: SIGKILL"), "exit_signal", json!(9))),
            fact(10_520, path, "starting", "starting"),
            with(fact(10_521, path, "started", "started"), "pid", json!(91_223)),
            fact(11_604, path, "ready", "ready"),
            fact(11_605, logger, "starting", "starting"),
            with(fact(11_606, logger, "started", "started"), "pid", json!(91_240)),
            fact(11_829, logger, "ready", "ready"),
            outcome(row(path, State::Up, Some(91_223)), None, &[]),
        ],
    );

    insta::assert_snapshot!(text, @r#"
    logger  restarted, up after 224ms, pid 91240
    acs/logging/channel is up, pid 91223; restarted, ready after 1s
    "#);
    assert!(end.is_ok());
}

#[test]
fn a_stop_lists_the_dependents_that_keep_running() {
    let stays_up = vec!["acs/manager".to_owned(), "acs/logging".to_owned()];
    let (text, _) = print_steps(
        Activity::Command(Command::Stop),
        "acs/naming",
        &[
            Step::Plan { path: "acs/naming".into(), goes_along: Vec::new(), stays_up, cut: None },
            fact(0, "acs/naming", "asked", "asked to stop: SIGTERM, 10s"),
            with(
                with(fact(20, "acs/naming", "ended", "ended: exit 0"), "exit_code", json!(0)),
                "asked",
                json!(true),
            ),
            outcome(row("acs/naming", State::Stopped, None), None, &[]),
        ],
    );
    insta::assert_snapshot!(text, @r#"
    dependents of acs/naming that are not stopped: manager, logging
    naming  stopped after 20ms: exit 0
    acs/naming is stopped; start it again with woodward start acs/naming
    "#);
}

#[test]
fn a_supervisor_gets_no_line() {
    let (text, _) = print_steps(
        Activity::Command(Command::Start),
        "t/g",
        &[
            with(fact(0, "t/g", "starting", ""), "supervisor", json!(true)),
            fact(1, "t/g/a", "starting", ""),
            fact(1, "t/g/b", "starting", ""),
            fact(300, "t/g/b", "ready", "ready"),
            fact(400, "t/g/a", "ready", "ready"),
            fact(400, "t/g", "ready", "ready"),
            outcome(Row { kind: Kind::Supervisor, ..row("t/g", State::Up, None) }, None, &[]),
        ],
    );
    insta::assert_snapshot!(text, @r#"
    g/b  up after 299ms
    g/a  up after 399ms
    t/g is up
    "#);
}

#[test]
fn a_failed_restart_reports_the_services_that_stay_down_and_a_crash_after_the_start() {
    let stopped = |at, path| with(fact(at, path, "ended", "ended"), "asked", json!(true));
    let problem = Failure::new(Code::Failed, "cannot restart t/a");
    let (text, _) = print_steps(
        Activity::Command(Command::Restart),
        "t/a",
        &[
            fact(0, "t/b", "asked", ""),
            with(stopped(5, "t/b"), "exit_code", json!(0)),
            fact(5, "t/a", "asked", ""),
            with(stopped(9, "t/a"), "exit_code", json!(0)),
            fact(10, "t/a", "starting", ""),
            fact(30, "t/a", "ready", "ready"),
            fact(90, "t/a", "ended", "ended: exit 3"),
            outcome(row("t/a", State::Parked, None), Some(problem), &[]),
        ],
    );

    insta::assert_snapshot!(text, @r#"
    a  restarted, up after 20ms
    a  ended: exit 3
    b  stopped after 5ms: exit 0
    t/a is parked
    "#);
}

#[test]
fn the_run_of_a_job_is_reported_once() {
    let steps = [
        fact(0, "t/job", "starting", ""),
        fact(901, "t/job", "done", "done"),
        outcome(row("t/job", State::Done, None), None, &[]),
    ];
    assert_eq!(
        print_steps(Activity::Command(Command::Start), "t/job", &steps).0,
        "t/job is done; finished after 901ms\n"
    );
}

#[test]
fn losing_the_daemon_is_reported_as_a_failure() {
    let (_, end) =
        print_steps(Activity::Command(Command::Stop), "t/a", &[fact(0, "t/a", "asked", "")]);
    assert_eq!(end.unwrap_err().code, Code::TryAgain);
}

#[test]
fn failures_of_all_trees_are_reported_even_if_the_last_succeeds() {
    let not_up = |path: &str| {
        Failure::new(Code::Failed, format!("applied, but not up: {path}")).hint("woodward why it")
    };
    let steps = [
        outcome(row("a", State::Up, None), Some(not_up("a/x")), &[]),
        outcome(row("b", State::Up, None), Some(not_up("b/y")), &[]),
        outcome(row("c", State::Up, None), None, &[]),
    ];
    let (_, end) = print_steps(Activity::Apply, "a", &steps);
    let failure = Failure::new(Code::Failed, "applied, but not up: a/x\napplied, but not up: b/y");
    assert_eq!(end, Err(failure.hint("woodward why it")));
}

#[test]
fn skipped_events_and_failed_stop_commands_are_shown() {
    let mut printer =
        ProgressPrinter::new(Activity::Command(Command::Stop), "t/a", true, Style::plain(true));
    let steps = [
        fact(0, "t/a", "asked", "asked to stop"),
        Step::skipped(12),
        fact(1, "t/a", "hook_failed", "stop command: exit 3"),
    ];
    let text: String = steps.iter().map(|step| printer.step(step, NOW)).collect();
    let expected =
        "(12 events were skipped here; woodward events shows them)\na  stop command: exit 3\n";
    assert_eq!(text, expected);
}

#[test]
fn an_apply_counts_the_downtime_from_the_stop_unless_a_pool_keeps_serving() {
    let mut printer = ProgressPrinter::new(Activity::Apply, "t", true, Style::plain(true));
    let steps = [
        fact(0, "t/web", "asked", ""),
        with(
            with(fact(20, "t/web", "ended", "ended"), "asked", json!(true)),
            "exit_code",
            json!(0),
        ),
        fact(45_000, "t/web", "starting", ""),
        fact(50_000, "t/web", "ready", "ready"),
    ];

    for (is_in_turn, suffix) in [(false, "of downtime"), (true, "including its stop")] {
        printer.expect("t/web", What::Restart, None);
        printer.set_in_turn("t/web", is_in_turn);
        let text: String = steps.iter().map(|step| printer.step(step, 0)).collect();
        assert_eq!(text, format!("t/web  restarted, up after 50s {suffix}\n"));
    }
}
