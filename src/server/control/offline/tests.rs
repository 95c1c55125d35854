use woodward_host::record::events::history;
use woodward_host::record::events::typed::EventData;
use woodward_host::record::view::State;

use super::trees::belongs_to_service;
use super::*;
use crate::control::places::Kept;

fn replay(facts: Vec<FactLine>) -> LastKnown {
    LastKnown::of(Reading::of(facts), &Kept { history: None, run: None }).remove(0)
}

#[test]
fn the_latest_events_of_a_long_run_give_the_same_answers_as_all_of_them() {
    use woodward_host::record::analysis::why::{Known, explain};

    let mut facts = Vec::new();
    let mut record = |incident: u64, path: &str, kinds: &[&str]| {
        for kind in kinds {
            let seq = facts.len() as u64 + 1;
            let text = if *kind == "ended" { "ended: exit 1" } else { kind };
            let fact = FactLine::note(seq, incident, path, incident, kind, text.to_owned());
            facts.push(FactLine { seq, ..fact });
        }
    };
    let crash = ["ended", "restart", "starting", "started", "ready"];
    record(0, "", &["daemon_started"]);
    record(1, "t", &["starting"]);
    for path in ["t/quiet", "t/held", "t/once", "t/often"] {
        record(1, path, &crash[2..]);
    }
    record(2, "t/held", &["held"]);
    record(3, "t/once", &crash);
    for incident in 4..3004 {
        record(incident, "t/often", &crash);
        record(0, "t/held", &["job_skipped"]);
    }

    let directory = tempfile::tempdir().unwrap();
    let mut lines = Vec::new();
    for fact in &facts {
        history::encode(fact, &mut lines);
    }
    std::fs::write(history::history_file(directory.path()), lines).unwrap();
    let kept = Kept { history: Some(directory.path().to_owned()), run: None };
    let reduced = LastKnown::of(read_last_run(&kept, 0).unwrap(), &kept).remove(0);
    let whole = replay(facts);

    assert!(reduced.all_events.len() <= 2000, "{} events", reduced.all_events.len());
    assert_eq!(format!("{:?}", reduced.rows), format!("{:?}", whole.rows));
    assert_eq!(reduced.rows.iter().map(|row| row.restarts).max(), Some(3000));
    for row in &whole.rows {
        let why = |last: &LastKnown| {
            let facts = last.last_run_events();
            explain(&Known { path: &row.path, facts, rows: &[], lines: &[], now: 0, zone: 0 })
        };
        assert_eq!(why(&reduced), why(&whole));
    }
}

#[test]
fn the_last_run_is_replayed_into_rows() {
    let mut at = 0;
    let mut fact = |path: &str, generation, kind: &str, text: &str| {
        at += 1000;
        FactLine::note(at, 1, path, generation, kind, text.to_owned())
    };
    let facts = vec![
        fact("t", 1, "starting", ""),
        fact("t/old", 2, "starting", ""),
        fact("t", 3, "starting", ""),
        fact("t/a", 4, "starting", ""),
        fact("t/g", 5, "starting", ""),
        fact("t/a", 4, "started", "").with("pid", i32::MAX),
        fact("t/a", 4, "ready", "ready"),
        fact("t/g/b", 6, "starting", ""),
        fact("t/g/b", 6, "ended", "ended: exit 1"),
        fact("t/g/b", 6, "restart", "one_for_one: restart 1"),
    ];

    let last = replay(facts);
    let seen: Vec<_> =
        last.rows.iter().map(|row| (row.path.as_str(), row.kind, row.state)).collect();
    assert_eq!(
        seen,
        [
            ("t", Kind::Supervisor, State::Stopped),
            ("t/a", Kind::Service, State::Stopped),
            ("t/g", Kind::Supervisor, State::Stopped),
            ("t/g/b", Kind::Service, State::Stopped),
        ]
    );
    let reasons: Vec<_> = last.rows.iter().map(|row| row.reason.as_deref()).collect();
    assert_eq!(reasons, [None, Some("exited while no daemon was running"), None, Some("exit 1")]);
    assert_eq!(last.rows[3].restarts, 1);
    assert_eq!(last.last_seen, 10_000);
}

#[test]
fn a_child_keeps_its_cause_over_a_restart_of_the_root_but_not_over_a_new_run() {
    let fact =
        |path: &str, kind: &str, text: &str| FactLine::note(1, 1, path, 1, kind, text.to_owned());
    let crash = [
        fact("t", "starting", ""),
        fact("t/a", "starting", ""),
        fact("t/a", "ended", "ended: exit 1"),
        fact("t/a", "restart", "one_for_one: restart 1"),
    ];
    let reason_after = |later: &[FactLine]| {
        let last = replay([&crash, later].concat());
        last.rows.iter().find(|row| row.path == "t/a").and_then(|row| row.reason.clone())
    };

    assert_eq!(reason_after(&[fact("t", "starting", "")]).as_deref(), Some("exit 1"));
    assert_eq!(reason_after(&[fact("t", "tree_ended", ""), fact("t", "starting", "")]), None);
}

#[test]
fn a_service_stays_in_its_tree_when_the_start_of_the_history_is_gone() {
    let facts = vec![FactLine::note(1, 1, "t/g/c", 7, "ready", String::new())];
    let last = replay(facts);

    assert_eq!(
        last.rows.iter().map(|row| row.path.as_str()).collect::<Vec<_>>(),
        ["t", "t/g", "t/g/c"]
    );
}

#[test]
fn a_shared_history_is_split_by_tree() {
    let fact = |at, path: &str, kind: &str| FactLine::note(at, 1, path, 1, kind, String::new());
    let of = |facts: &[FactLine]| {
        let all = LastKnown::split_by_tree(facts.to_vec(), None, None).into_iter();
        let paths = |last: LastKnown| {
            last.rows.into_iter().map(|row| row.path.clone()).collect::<Vec<_>>().join(" ")
        };
        all.map(|last| (last.last_seen, paths(last))).collect::<Vec<_>>()
    };
    let mut facts = vec![
        fact(1, "", "daemon_started"),
        fact(2, "old", "starting"),
        fact(3, "old", "tree_ended"),
        fact(4, "a", "starting"),
        fact(5, "a/x", "starting"),
        fact(6, "b", "starting"),
        fact(7, "b/y", "starting"),
    ];
    assert_eq!(of(&facts), [(7, "a a/x".to_owned()), (7, "b b/y".to_owned())]);
    // Restarting one tree does not affect the other.
    facts.extend([fact(8, "b", "tree_ended"), fact(9, "b", "starting")]);
    assert_eq!(of(&facts), [(9, "a a/x".to_owned()), (9, "b".to_owned())]);
    // After a power failure, only one of the trees came back.
    facts.extend([fact(10, "", "daemon_started"), fact(11, "b", "starting")]);
    assert_eq!(of(&facts), [(11, "b".to_owned())]);
}

#[test]
fn a_tree_that_is_not_running_has_no_pending_retries() {
    let fact = |at, path: &str, kind: &str| {
        FactLine::note(at, 1, path, 1, kind, "ended: exit 1".to_owned())
    };
    let facts = vec![
        fact(1, "t", "starting"),
        fact(2, "t/a", "ended"),
        fact(3, "t/a", "backoff").with("until", 9),
        fact(4, "t/b", "parked").with("until", 9),
        fact(5, "t", "ended"),
    ];
    let last = replay(facts);
    let seen: Vec<_> = last.rows.iter().map(|row| (row.state, row.next)).collect();
    assert_eq!(seen, [(State::Stopped, None), (State::Stopped, None), (State::Parked, None)]);
}

#[test]
fn a_tree_that_went_down_with_its_host_gets_a_minute_to_start() {
    let started = EventData::DaemonStarted { follows: false, planned: false, boot: Some("one") };
    let last = replay(vec![
        FactLine::new(1, 0, "", 0, started, String::new()),
        FactLine::note(2, 1, "t", 1, "starting", String::new()),
        FactLine::note(3, 1, "t/a", 2, "starting", String::new()),
        FactLine::note(4, 1, "t/a", 2, "started", String::new()).with("pid", i32::MAX),
    ]);
    assert_eq!(last.rows[1].reason.as_deref(), Some("went down with the host"));

    let cause =
        |boot, uptime| last.problems_in_boot(Some(boot), uptime).problems.pop().map(|it| it.cause);

    assert!(cause("one", 5_000).is_some_and(|cause| cause.contains("has died")));
    assert_eq!(cause("two", 5_000), None);
    assert!(cause("two", 60_000).is_some_and(|cause| cause.contains("the host went down")));
}

#[test]
fn an_unrelated_process_is_not_attributed_to_a_service() {
    assert!(!belongs_to_service(std::process::id().cast_signed(), "t/a"));
}
