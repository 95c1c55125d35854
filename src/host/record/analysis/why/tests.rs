use super::*;
use crate::record::format::{clock, rfc3339};
use crate::record::state::samples;
use crate::record::view::{Exhausted, Failure, Health, Held, Kind, Limit, Row, State};

/// A timestamp whose time of day is 03:12:40.118.
const AT: u64 = 20_000 * 86_400_000 + 11_560_118;

fn fact(after: u64, path: &str, generation: u64, kind: &str, text: &str) -> FactLine {
    FactLine::note(AT + after, 0x7f3a, path, generation, kind, text.to_owned())
}

fn row(path: &str, state: State, since: u64) -> Row {
    Row {
        path: path.to_owned(),
        kind: Kind::Service,
        state,
        pid: None,
        generation: 3,
        restarts: 2,
        since: rfc3339(since),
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

fn supervisor(path: &str, strategy: &str, used: u32, intensity: u32, period: u32) -> Row {
    let exhausted = Some(if path.contains('/') { Exhausted::Escalate } else { Exhausted::Exit });
    Row {
        kind: Kind::Supervisor,
        strategy: Some(strategy.to_owned()),
        limit: Some(Limit { used, intensity, period, exhausted }),
        ..row(path, State::Up, AT - 1_000_000)
    }
}

fn line(path: &str, generation: u64, at: u64, text: &str) -> Arc<Line> {
    Arc::new(Line {
        seq: 1,
        at,
        path: path.to_owned(),
        generation,
        text: text.to_owned(),
        stream: None,
    })
}

fn check(path: &str, facts: &[FactLine], rows: &[Row], lines: &[Arc<Line>], now: u64) -> String {
    let rows: Vec<ChildState> = rows.iter().cloned().map(samples::typed).collect();
    let why = explain(&Known { path, facts, rows: &rows, lines, now, zone: 0 });
    let text = why.text();
    for line in text.lines() {
        assert!(line.chars().count() <= 80, "{line}");
    }
    text
}

/// Returns the events of an incident in which `channel` is killed and `rest_for_one` also restarts
/// `logger`.
fn group_restart_events() -> Vec<FactLine> {
    let (channel, logger) = ("acs/logging/channel", "acs/logging/logger");
    let restart = fact(
        0,
        channel,
        2,
        "restart",
        "rest_for_one: also restarts 1 sibling; restart 2 of 5 in 1m",
    );

    vec![
        fact(0, channel, 2, "ended", "ended: SIGKILL, not sent by woodward")
            .with("exit", "SIGKILL")
            .with("exit_signal", 9)
            .with("asked", false),
        fact(0, channel, 2, "report_child_terminated", "report: child_terminated, killed"),
        restart
            .with("strategy", "rest_for_one")
            .with("others", 1)
            .with("count", 2)
            .with("intensity", 5)
            .with("period", 60),
        fact(0, channel, 2, "backoff", "backing off, restart in 100ms"),
        fact(1, logger, 2, "dragged_along", "restarts together with channel").with("with", channel),
        fact(3, logger, 2, "asked", "asked to stop: SIGTERM, timeout 10s"),
        fact(519, logger, 2, "ended", "ended: exit 0; no processes left")
            .with("exit", "exit 0")
            .with("exit_code", 0)
            .with("asked", true),
        fact(520, channel, 3, "starting", "starting"),
        fact(520, channel, 3, "started", "started, pid 91223, generation 3; backoff was 100ms"),
        fact(1604, channel, 3, "ready", "ready: tcp 127.0.0.1:3205, stable for 1s"),
        fact(1605, logger, 3, "starting", "starting"),
        fact(1605, logger, 3, "started", "started, pid 91240, generation 3"),
        fact(1829, logger, 3, "ready", "ready: \"ACS Centralized Logger is running\""),
    ]
}

fn acs_rows() -> Vec<Row> {
    vec![
        supervisor("acs", "one_for_one", 0, 3, 300),
        row("acs/naming", State::Up, 0),
        supervisor("acs/logging", "rest_for_one", 2, 5, 60),
        row("acs/logging/channel", State::Up, AT + 1604),
        row("acs/logging/logger", State::Up, AT + 1829),
        row("acs/cdb", State::Up, 0),
    ]
}

#[test]
fn an_exit_that_is_charged_to_an_unhealthy_dependency_afterwards_is_named_once() {
    let blame = fact(300, "acs/cdb", 0, "dependency_down", "its dependency naming went down");
    let facts = [
        fact(0, "acs/cdb", 2, "ended", "ended: exit 1").with("exit", "exit 1").with("asked", false),
        fact(9, "acs/cdb", 3, "ready", "ready"),
        blame.with("dependency", "acs/naming").with("down_dependency", "acs/naming"),
    ];

    let text = check("acs/cdb", &facts, &acs_rows(), &[], AT + 1000);
    assert!(text.starts_with("acs/cdb exited while acs/naming failed its health check"), "{text}");
}

#[test]
fn a_hang_after_the_restart_of_a_dependency_is_the_cause_for_all_that_it_restarts() {
    let (channel, logger) = ("acs/logging/channel", "acs/logging/logger");
    let hang = fact(14_000, channel, 2, "sick", "its health check failed: timed out");
    let mut facts = [
        fact(0, "acs/naming", 1, "ended", "ended: exit 1").with("exit", "exit 1"),
        fact(300, "acs/naming", 4, "ready", "ready"),
        FactLine { incident: 0x7f3b, ..hang },
        fact(14_000, channel, 0, "dependency_down", "the failure is not counted")
            .with("dependency", "acs/naming")
            .with("keeps_cause", true),
        fact(14_000, logger, 3, "dragged_along", "restarts together with channel")
            .with("with", channel),
        fact(15_000, channel, 5, "ready", "ready"),
        fact(15_500, logger, 6, "ready", "ready"),
    ];
    for (seq, fact) in (1..).zip(&mut facts) {
        fact.seq = seq;
    }

    for path in ["acs", "acs/logging", channel, logger] {
        let known = Known { path, facts: &facts, rows: &[], lines: &[], now: AT, zone: 0 };
        let answer = explain(&known).answer;
        assert!(answer.ends_with("failed its health check"), "{answer}");
    }
}

#[test]
fn a_restart_is_explained_from_cause_to_effect() {
    let lines = [
        line("acs/logging/channel", 2, AT - 1000, "event queue 4127 entries"),
        line("acs/logging/channel", 3, AT + 600, "up again"),
        line("acs/logging/logger", 2, AT - 500, "not asked about"),
    ];
    let text = check(
        "acs/logging/logger",
        &group_restart_events(),
        &acs_rows(),
        &lines,
        AT + 1829 + 38_000,
    );
    insta::assert_snapshot!(text, @r#"
    acs/logging/logger was restarted because acs/logging/channel was killed
                                                            incident 32570, 03:12:40
    03:12:40.118  channel   ended: SIGKILL, not sent by woodward
              +0  logging   rest_for_one: also restarts logger; restart 2 of 5 in 1m
              +3  logger    asked to stop: SIGTERM, timeout 10s
            +519  logger    ended: exit 0; no processes left
            +520  channel   started, pid 91223, generation 3; backoff was 100ms
           +1604  channel   ready: tcp 127.0.0.1:3205, stable for 1s
           +1605  logger    started, pid 91240, generation 3
           +1829  logger    ready: "ACS Centralized Logger is running"
    now   up for 38s
    next  acs/logging has used 2 of its 5 restarts in 1m
    last lines of channel before it exited (woodward logs acs/logging/channel):
          03:12:39 event queue 4127 entries
    "#);
}

#[test]
fn the_killed_child_omits_the_events_of_its_sibling() {
    let text =
        check("acs/logging/channel", &group_restart_events(), &acs_rows(), &[], AT + 1604 + 90_000);
    insta::assert_snapshot!(text, @r"
    acs/logging/channel was restarted because it was killed
                                                            incident 32570, 03:12:40
    03:12:40.118  channel   ended: SIGKILL, not sent by woodward
              +0  logging   rest_for_one: also restarts logger; restart 2 of 5 in 1m
            +520  channel   started, pid 91223, generation 3; backoff was 100ms
           +1604  channel   ready: tcp 127.0.0.1:3205, stable for 1s
    now   up for 1m 30s
    next  acs/logging has used 2 of its 5 restarts in 1m
    ");
}

#[test]
fn a_supervisor_shows_the_events_of_its_children() {
    let text = check("acs/logging", &group_restart_events(), &acs_rows(), &[], AT + 40_000);
    insta::assert_snapshot!(text, @r#"
    acs/logging restarted channel and logger because acs/logging/channel was killed
                                                            incident 32570, 03:12:40
    03:12:40.118  channel   ended: SIGKILL, not sent by woodward
              +0  logging   rest_for_one: also restarts logger; restart 2 of 5 in 1m
              +3  logger    asked to stop: SIGTERM, timeout 10s
            +519  logger    ended: exit 0; no processes left
            +520  channel   started, pid 91223, generation 3; backoff was 100ms
           +1604  channel   ready: tcp 127.0.0.1:3205, stable for 1s
           +1605  logger    started, pid 91240, generation 3
           +1829  logger    ready: "ACS Centralized Logger is running"
    now   up for 17m 20s
    next  acs/logging has used 2 of its 5 restarts in 1m
    "#);
}

#[test]
fn a_waiting_child_names_what_it_waits_for() {
    let mut rows = acs_rows();
    rows[5].state = State::Parked;
    rows.push(Row {
        waits_for: Some("acs/cdb".to_owned()),
        ..row("acs/manager", State::Waiting, AT)
    });
    let text = check("acs/manager", &[], &rows, &[], AT + 5000);
    insta::assert_snapshot!(text, @r"
    acs/manager has not started: it is waiting for acs/cdb, which is parked
    now   waiting for 5s; waits for acs/cdb
    next  fix the cause, then run woodward start acs/cdb
    ");
    rows[5].state = State::Starting;
    rows[6].waits_for = None;
    let text = check("acs/manager", &[], &rows, &[], AT + 5000);
    insta::assert_snapshot!(text, @r"
    acs/manager has not started: it comes after acs/cdb, which is starting
    now   waiting for 5s
    next  acs has used 0 of its 3 restarts in 5m
    ");
}

#[test]
fn a_parked_child_shows_its_next_retry() {
    let path = "acs/interface-repository";
    let facts = [
        fact(0, path, 9, "ended", "ended: exit 1").with("exit", "exit 1").with("exit_code", 1),
        fact(0, path, 9, "limit_exceeded", "its own limit is exceeded: it is parked"),
        fact(0, path, 9, "parked", "parked, next retry in 15m"),
    ];
    let parked = Row { next: Some(rfc3339(AT + 900_000)), ..row(path, State::Parked, AT) };
    let lines = [line(path, 9, AT - 3, "cannot open ifr.db")];
    let text = check(
        path,
        &facts,
        &[supervisor("acs", "one_for_one", 0, 3, 300), parked],
        &lines,
        AT + 720_000,
    );
    insta::assert_snapshot!(text, @r"
    acs/interface-repository is parked because it exited with code 1, which exceeded
    its restart limit
                                                            incident 32570, 03:12:40
    03:12:40.118  interface-repository   ended: exit 1
              +0  interface-repository   its own limit is exceeded: it is parked
              +0  interface-repository   parked, next retry in 15m
    now   parked for 12m; next start in 3m
    next  fix the cause, then run woodward start acs/interface-repository
    last lines of interface-repository before it exited (woodward logs
    acs/interface-repository):
          03:12:40 cannot open ifr.db
    ");
}

#[test]
fn a_long_name_is_not_joined_to_the_text_after_it() {
    let path = "acs/a-service-whose-name-is-wider-than-its-column";
    let facts = [
        fact(0, path, 9, "ended", "ended: exit 1").with("exit", "exit 1").with("exit_code", 1),
        fact(0, path, 9, "parked", "parked"),
    ];
    let rows = [supervisor("acs", "one_for_one", 0, 3, 300), row(path, State::Parked, AT)];
    let text = check(path, &facts, &rows, &[], AT + 1000);
    assert!(text.contains("its-column  ended: exit 1"), "{text}");
}

#[test]
fn a_client_shows_its_own_lines_and_not_the_retries_of_its_dependency() {
    let exit = |after, path| {
        fact(after, path, 1, "ended", "ended: exit 1").with("exit", "exit 1").with("exit_code", 1)
    };
    let mut facts = vec![exit(0, "t/ioc")];
    facts.extend((2..9).map(|n| fact(n * 1000, "t/ioc", n, "start_failed", "start failed")));
    facts.push(fact(9000, "t/ioc", 8, "parked", "parked"));
    facts.push(exit(562_628, "t/client"));
    facts.push(
        fact(562_628, "t/client", 0, "dependency_down", "not counted").with("dependency", "t/ioc"),
    );

    let lines = [line("t/ioc", 8, AT, "no device"), line("t/client", 1, AT, "disk full")];
    let text = check("t/client", &facts, &[], &lines, AT + 600_000);

    assert_eq!(text.matches("  ioc  ").count(), 2, "{text}");
    assert!(text.contains("+9m 22s  client") && text.ends_with("disk full\n"), "{text}");
}

#[test]
fn a_long_chain_of_failed_starts_is_shortened() {
    let path = "acs/x";
    let mut facts = vec![
        fact(0, path, 1, "ended", "ended: exit 1").with("exit", "exit 1").with("exit_code", 1),
    ];
    for n in 1..20 {
        facts.push(fact(
            n * 1000,
            path,
            n,
            "started",
            &format!("started, pid {n}, generation {n}"),
        ));
        let failed =
            fact(n * 1000 + 9, path, n, "start_failed", "start failed: exit 1 before it was ready");
        facts.push(failed.with("exit", "exit 1").with("exit_code", 1));
    }
    facts.push(fact(20_000, path, 20, "backoff", "backing off, restart in 30s"));

    let backoff =
        Row { next: Some(rfc3339(AT + 50_000)), ..row(path, State::Backoff, AT + 20_000) };
    let text = check(
        path,
        &facts,
        &[supervisor("acs", "one_for_one", 3, 3, 300), backoff],
        &[],
        AT + 41_000,
    );

    insta::assert_snapshot!(text, @r"
    acs/x is waiting to restart because it exited with code 1
                                                            incident 32570, 03:12:40
    03:12:40.118  x         ended: exit 1
           +1000  x         started, pid 1, generation 1
           +1009  x         start failed: exit 1 before it was ready
           +2000  x         started, pid 2, generation 2
           +2009  x         start failed: exit 1 before it was ready
           +3000  x         started, pid 3, generation 3
                  ... 16 more (woodward events acs/x) ...
          +11009  x         start failed: exit 1 before it was ready
          +12000  x         started, pid 12, generation 12
          +12009  x         start failed: exit 1 before it was ready
          +13000  x         started, pid 13, generation 13
          +13009  x         start failed: exit 1 before it was ready
          +14000  x         started, pid 14, generation 14
          +14009  x         start failed: exit 1 before it was ready
          +15000  x         started, pid 15, generation 15
          +15009  x         start failed: exit 1 before it was ready
          +16000  x         started, pid 16, generation 16
          +16009  x         start failed: exit 1 before it was ready
          +17000  x         started, pid 17, generation 17
          +17009  x         start failed: exit 1 before it was ready
          +18000  x         started, pid 18, generation 18
          +18009  x         start failed: exit 1 before it was ready
          +19000  x         started, pid 19, generation 19
          +19009  x         start failed: exit 1 before it was ready
          +20000  x         backing off, restart in 30s
    now   backing off for 21s; next start in 9s
    next  acs has used 3 of its 3 restarts in 5m
    ");
}

#[test]
fn only_the_output_of_the_exited_child_is_fetched() {
    let facts = group_restart_events();
    let known = Known { path: "acs", facts: &facts, rows: &[], lines: &[], now: AT, zone: 0 };
    let mut asked = Vec::new();
    let why = explain_with(&known, |path| {
        asked.push(path.to_owned());
        vec![line(path, 2, AT, "the last")]
    });
    assert_eq!((asked, why.lines.len()), (vec!["acs/logging/channel".to_owned()], 1));
}

#[test]
fn a_manual_stop_or_hold_names_the_operator() {
    let path = "acs/containers/mount";
    let mut facts = vec![
        fact(0, "acs/containers", 0, "stopped_by_hand", "stopped by ana").with("by", "ana"),
        fact(1, path, 2, "asked", "asked to stop: SIGTERM, timeout 10s"),
        fact(5, path, 2, "ended", "ended: exit 0; no processes left")
            .with("exit", "exit 0")
            .with("exit_code", 0)
            .with("asked", true),
    ];
    let mut rows = vec![
        supervisor("acs", "one_for_one", 0, 3, 300),
        supervisor("acs/containers", "one_for_one", 0, 3, 300),
        row(path, State::Stopped, AT + 5),
    ];
    let text = check(path, &facts, &rows, &[], AT + 9_000);
    insta::assert_snapshot!(text, @r"
    acs/containers/mount was stopped because acs/containers was stopped by ana
                                                            incident 32570, 03:12:40
    03:12:40.118  containers   stopped by ana
              +1  mount        asked to stop: SIGTERM, timeout 10s
              +5  mount        ended: exit 0; no processes left
    now   stopped for 8.9s
    ");

    let text = Some("mirror is being moved".to_owned());
    rows[1].held = Some(Held { by: "ana".to_owned(), text, until: Some(rfc3339(AT + 3_600_000)) });
    facts.truncate(0);
    let text = check(path, &facts, &rows, &[], AT + 9_000);
    insta::assert_snapshot!(text, @r#"
    acs/containers/mount is not restarted: acs/containers is held by ana until
    04:12: "mirror is being moved"
    now   stopped for 8.9s; acs/containers is held by ana until 04:12: "mirror is
          being moved"
    "#);
}

#[test]
fn a_child_that_never_exited_is_reported_as_never_restarted() {
    let facts =
        [fact(0, "acs", 1, "starting", "starting"), fact(4, "acs/naming", 2, "ready", "ready")];
    let naming = Row { restarts: 0, ..row("acs/naming", State::Up, AT + 4) };
    let text = check(
        "acs/naming",
        &facts,
        &[supervisor("acs", "one_for_one", 0, 3, 300), naming],
        &[],
        AT + 90_000,
    );
    insta::assert_snapshot!(text, @r"
    acs/naming was started with acs and has not been restarted since
                                                            incident 32570, 03:12:40
    03:12:40.118  acs       starting
              +4  naming    ready
    now   up for 1m 29s
    next  acs has used 0 of its 3 restarts in 5m
    ");
}

#[test]
fn a_command_to_a_child_is_not_attributed_to_its_supervisor() {
    let restarted = supervisor("acs", "one_for_one", 0, 3, 300);
    let never_restarted = Row { restarts: 0, ..restarted.clone() };
    for rows in [vec![], vec![restarted], vec![never_restarted]] {
        for (kind, done) in
            [("started_by_hand", "started"), ("stopped_by_hand", "stopped"), ("held", "held")]
        {
            let facts = [fact(0, "acs/naming", 2, kind, done).with("by", "ana")];
            let text = check("acs", &facts, &rows, &[], AT + 90_000);
            assert!(
                text.starts_with(&format!(
                    "acs itself did not change; acs/naming was {done} by ana"
                )),
                "{text}"
            );
        }
    }
}

#[test]
fn a_later_incident_does_not_show_how_a_child_was_started() {
    let facts = [fact(0, "acs/naming", 2, "released", "released by ana").with("by", "ana")];
    let naming = Row { restarts: 0, ..row("acs/naming", State::Up, AT - 1000) };
    let text = check("acs/naming", &facts, &[naming], &[], AT + 90_000);
    assert!(text.starts_with("acs/naming was started and has not been restarted since"), "{text}");
}

#[test]
fn a_child_added_by_an_apply_names_the_apply() {
    let apply = "started by apply: new in the tree";
    let facts = [
        fact(0, "acs", 1, "starting", "starting"),
        fact(900, "acs/naming", 2, "started_by_apply", apply),
        fact(904, "acs/naming", 2, "ready", "ready"),
    ];
    let naming = Row { restarts: 0, ..row("acs/naming", State::Up, AT + 904) };
    let text = check("acs/naming", &facts, &[naming], &[], AT + 90_000);
    let answer = text.lines().next().unwrap_or_default();
    assert_eq!(answer, "acs/naming was started by an apply and has not been restarted since");
}

#[test]
fn without_a_daemon_the_last_run_involving_the_path_is_used() {
    let mut facts = group_restart_events();
    let path = "acs/logging/logger";
    facts.insert(0, fact(0, "", 0, "daemon_started", "daemon started"));
    facts.push(fact(9000, "", 0, "daemon_started", "daemon started"));
    // This event has the same incident number, but is from another daemon.
    facts.push(fact(9001, "acs/naming", 1, "started", "started"));
    let text = check(path, &facts, &[], &[], AT + 2 * 86_400_000);
    insta::assert_snapshot!(text, @r#"
    acs/logging/logger was restarted because acs/logging/channel was killed
                                                 incident 32570, 2024-10-04 03:12:40
    03:12:40.118  channel   ended: SIGKILL, not sent by woodward
              +0  logging   rest_for_one: also restarts logger; restart 2 of 5 in 1m
              +3  logger    asked to stop: SIGTERM, timeout 10s
            +519  logger    ended: exit 0; no processes left
            +520  channel   started, pid 91223, generation 3; backoff was 100ms
           +1604  channel   ready: tcp 127.0.0.1:3205, stable for 1s
           +1605  logger    started, pid 91240, generation 3
           +1829  logger    ready: "ACS Centralized Logger is running"
    "#);
    assert_eq!(check("acs/other", &facts, &[], &[], AT), "nothing is recorded about acs/other\n");
}

#[test]
fn an_injected_fault_is_shown_as_the_cause() {
    let mut facts = group_restart_events();
    let channel = "acs/logging/channel";
    let text = "chaos: SIGKILL to its main process, pid 91211".to_owned();
    facts.insert(0, FactLine::note(AT - 1, 0, channel, 2, "chaos", text).with("fault", "kill"));
    let text = check("acs/logging/logger", &facts, &[], &[], AT + 5000);
    assert!(
        text.starts_with(
            "acs/logging/logger was restarted because acs/logging/channel was killed by chaos"
        ),
        "{text}"
    );
    assert!(text.contains("channel   chaos: SIGKILL to its main process, pid 91211"), "{text}");
    assert!(!text.contains("not sent by woodward"), "{text}");
}

#[test]
fn the_now_line_includes_health_check_results() {
    let of = |health: Health| {
        let row = Row { health: Some(health.into()), ..row("t/a", State::Up, AT) };
        let rows = [samples::typed(row)];
        explain(&Known {
            path: "t/a",
            facts: &[],
            rows: &rows,
            lines: &[],
            now: AT + 38_000,
            zone: 0,
        })
        .now
    };
    assert_eq!(of(Health::default()).as_deref(), Some("up for 38s"));
    let good = Health { good: 7, asked: 7, ..Health::default() };
    assert_eq!(of(good.clone()).as_deref(), Some("up for 38s, health checks passed: 7 of 7"));
    let waits = Health { waits_for: Some("t/db".to_owned()), ..good.clone() };
    assert_eq!(
        of(waits).as_deref(),
        Some(
            "up for 38s, health checks passed: 7 of 7; a restart for failed checks waits for t/db"
        )
    );
    let failure = Failure { at: rfc3339(AT), text: "tcp h:1: connection refused".to_owned() };
    let starved = Some("80% of the last 10s it waited for CPU".to_owned());
    let missed = Health { asked: 8, starved, last_failure: Some(failure), ..good };
    let expected = format!(
        "up for 38s, health checks passed: 7 of 8; starved, one grace period: 80% of the last 10s it waited for CPU; \
         last failure {}: tcp h:1: connection refused",
        clock(AT, 0)
    );
    assert_eq!(of(missed), Some(expected));
}

fn answer_of(facts: &[FactLine]) -> String {
    explain(&Known { path: "t/a", facts, rows: &[], lines: &[], now: AT, zone: 0 }).answer
}

fn killed() -> FactLine {
    fact(0, "t/a", 1, "ended", "").with("exit", "SIGKILL").with("exit_signal", 9)
}

#[test]
fn the_failure_that_keeps_a_service_down_comes_first() {
    let failed = fact(1, "t/a", 2, "start_failed", "start failed: exit 78 before it was ready");
    assert_eq!(
        answer_of(&[
            killed(),
            failed.with("exit", "exit 78").with("exit_code", 78),
            fact(2, "t/a", 2, "parked", "")
        ]),
        "t/a is parked because it could not be started: exit 78 before it was ready; before that, it was killed"
    );
}

#[test]
fn a_crash_under_a_hold_still_explains_the_restart_after_the_release() {
    let later = |generation, kind| FactLine { incident: 9, ..fact(5, "t/a", generation, kind, "") };
    let facts = [killed(), later(1, "released"), later(2, "starting"), later(2, "ready")];
    assert_eq!(answer_of(&facts), "t/a was restarted because it was killed");
}

#[test]
fn a_migration_that_an_apply_passes_over_is_not_shown_as_a_run() {
    for (kinds, has_run) in [
        (&["restarted_by_apply", "done"][..], false),
        (&["restarted_by_apply", "starting", "done"], true),
    ] {
        let facts: Vec<FactLine> =
            kinds.iter().map(|kind| fact(0, "t/migrate", 1, kind, kind)).collect();
        let text = check("t/migrate", &facts, &[], &[], AT);

        assert_eq!(text.contains("not run at this point"), !has_run, "{text}");
    }
}
