use super::Condition::{Degraded, Failed, Healthy, Starting, Stopped, Unknown};
use super::*;
use crate::record::format::rfc3339;
use crate::record::view::{Health, HealthRecord, Held, Limit, Row};

const NOW: u64 = 1_795_230_800_000;

/// Paths that end with a slash are supervisors.
fn row(path: &str, state: State, reason: &str) -> Row {
    let kind = if path.ends_with('/') { "supervisor" } else { "service" };
    let json = serde_json::json!({
        "path": path.trim_end_matches('/'), "kind": kind, "state": state, "generation": 1, "restarts": 0,
        "since": rfc3339(NOW), "reason": (!reason.is_empty()).then_some(reason), "dropped_lines": 0,
    });
    serde_json::from_value(json).expect("the row is complete")
}

fn conditions(rows: &[Row]) -> Vec<Condition> {
    Report::assess(rows.to_vec(), NOW).iter().map(|status| status.verdict.condition).collect()
}

#[test]
fn a_service_decides_the_condition_of_its_running_supervisor() {
    let held = Held { by: "ana".to_owned(), text: None, until: None };
    for (service, expected) in [
        (row("t/a", State::Up, "exit 1"), [Healthy, Healthy]),
        (row("t/a", State::Done, ""), [Healthy, Healthy]),
        (row("t/a", State::Starting, ""), [Starting, Starting]),
        (row("t/a", State::Stopping, "restarted by ana"), [Starting, Starting]),
        (row("t/a", State::Backoff, "exit 1"), [Degraded, Degraded]),
        (row("t/a", State::Parked, "exit 78"), [Degraded, Failed]),
        (row("t/a", State::Stopped, "exit 3"), [Degraded, Failed]),
        (row("t/a", State::Stopped, "exit 0"), [Degraded, Stopped]),
        (row("t/a", State::Stopped, "exit 3 (a normal exit)"), [Degraded, Stopped]),
        (row("t/a", State::Stopped, "stopped by ana"), [Degraded, Stopped]),
        (Row { held: Some(held), ..row("t/a", State::Stopped, "exit 3") }, [Degraded, Stopped]),
        (Row { manual: true, ..row("t/a", State::Stopped, "") }, [Healthy, Stopped]),
    ] {
        assert_eq!(
            conditions(&[row("t/", State::Up, ""), service.clone()]),
            expected,
            "{service:?}"
        );
    }
}

#[test]
fn children_share_the_condition_of_a_supervisor_that_is_down() {
    let tree = |state, reason, child| {
        conditions(&[row("t/", state, reason), row("t/a", State::Stopped, child)])
    };
    assert_eq!(tree(State::Stopped, "gave up: t/b: exit 1", ""), [Failed, Failed]);
    assert_eq!(tree(State::Stopped, "stopped by ana", "exit 1"), [Stopped, Stopped]);
    assert_eq!(tree(State::Backoff, "gave up: t/a: exit 1", "exit 1"), [Degraded, Starting]);
}

#[test]
fn a_chain_of_dependents_fails_with_its_dependency_in_any_order() {
    let waits = |path, other: &str| Row {
        waits_for: Some(other.to_owned()),
        ..row(path, State::Waiting, "")
    };
    let rows = |db| {
        [row("t/", State::Up, ""), waits("t/web", "t/migrate"), waits("t/migrate", "t/db"), db]
    };
    let parked = rows(row("t/db", State::Parked, "exit 1"));
    assert_eq!(conditions(&parked), [Degraded, Failed, Failed, Failed]);
    assert_eq!(
        conditions(&rows(row("t/db", State::Backoff, ""))),
        [Degraded, Starting, Starting, Degraded]
    );
    let report = Report::assess(parked.to_vec(), NOW);
    assert_eq!(
        report.conditions.get(&report.rows[0]).reason,
        "t/db has failed. It is parked: exit 1."
    );
}

#[test]
fn a_missed_health_check_degrades_until_the_next_one_succeeds() {
    let health = HealthRecord::from(Health::default());
    let rows = [Row { health: Some(health.clone()), ..row("t/a", State::Up, "") }];
    health.count_check(false);
    assert_eq!(conditions(&rows), [Degraded]);
    health.count_check(true);
    assert_eq!(conditions(&rows), [Healthy]);
}

#[test]
fn frequent_restarts_degrade_until_the_service_has_been_up_for_a_minute() {
    let limit = Limit { used: 3, intensity: 10, period: 600, exhausted: None };
    let service = |restarts, age| Row {
        restarts,
        since: rfc3339(NOW - age),
        ..row("t/a", State::Up, "exit 1")
    };
    let of =
        |service| conditions(&[Row { limit: Some(limit), ..row("t/", State::Up, "") }, service]);
    assert_eq!(of(service(3, 59_000)), [Degraded, Degraded]);
    assert_eq!(of(service(3, 60_000)), [Healthy, Healthy]);
    assert_eq!(of(service(1, 0)), [Healthy, Healthy]);

    let repaired = Row { reason: Some("restarted by ana".to_owned()), ..service(3, 0) };
    assert_eq!(of(repaired), [Healthy, Healthy]);
}

#[test]
fn counts_cover_nested_services_and_leave_out_manual_ones() {
    let rows = vec![
        row("t/", State::Up, ""),
        row("t/g/", State::Up, ""),
        row("t/g/a", State::Up, ""),
        row("t/g/b", State::Parked, ""),
        Row { manual: true, ..row("t/c", State::Stopped, "") },
        row("t/d", State::Done, ""),
    ];
    let report = Report::assess(rows, NOW);
    assert_eq!(report.conditions.get(&report.rows[0]).services, Some(Count { up: 2, total: 3 }));
    assert_eq!(Count::for_rows(&report.rows), Count { up: 2, total: 3 });
}

#[test]
fn a_client_displays_reported_conditions() {
    let rows = vec![row("t/", State::Up, ""), row("t/a", State::Parked, "exit 1")];
    let expected = Report::assess(rows, NOW);
    let read = |text: String| serde_json::from_str::<Report>(&text).expect("the JSON is valid");
    let text = serde_json::to_string(&expected).unwrap();
    assert_eq!(read(text.clone()), expected);
    assert_eq!(
        read(text.replace("\"failed\"", "\"novel\"")).conditions.get(&expected.rows[1]).condition,
        Unknown
    );
}

#[test]
fn suspended_checks_degrade_only_while_the_dependency_stays_down() {
    let health =
        HealthRecord::from(Health { waits_for: Some("t/db".to_owned()), ..Health::default() });
    for (state, reason, expected) in [
        (State::Parked, "exit 1", Degraded),
        (State::Stopped, "stopped by ana", Degraded),
        (State::Stopped, "exit 0", Degraded),
        (State::Stopping, "restarted by ana", Healthy),
        (State::Backoff, "exit 1", Healthy),
        (State::Starting, "", Healthy),
        (State::Up, "", Healthy),
    ] {
        let web = Row { health: Some(health.clone()), ..row("t/web", State::Up, "") };
        let rows = [row("t/", State::Up, ""), web, row("t/db", state, reason)];
        assert_eq!(conditions(&rows)[1], expected, "{state:?}, {reason}");
    }
}

#[test]
fn one_cause_with_many_consequences_is_one_fault() {
    let faults = |rows: &[Row]| -> Vec<String> {
        let faults = Report::assess(rows.to_vec(), NOW).faults(NOW);
        faults
            .iter()
            .map(|fault| format!("{} {} {}", fault.path, fault.kind, fault.culprit))
            .collect()
    };
    let waits = Row { waits_for: Some("t/db".to_owned()), ..row("t/web", State::Waiting, "") };
    let db = row("t/db", State::Parked, "exit 1");
    assert_eq!(faults(&[row("t/", State::Up, ""), db.clone(), waits]), ["t/db parked t/db"]);
    let gave_up = row("t/", State::Stopped, "gave up: t/a: exit 1");
    assert_eq!(faults(&[gave_up, db, row("t/a", State::Stopped, "exit 1")]), ["t tree_ended t/a"]);
    assert_eq!(
        faults(&[row("t/", State::Up, ""), row("t/a", State::Stopped, "stopped by ana")]),
        [""; 0]
    );
}

#[test]
fn a_failing_check_and_a_skipped_run_are_faults() {
    let health = HealthRecord::from(Health::default());
    health.count_check(false);
    let checked = Row { health: Some(health), ..row("t/a", State::Up, "") };
    let job = Row {
        waits_for: Some("schedule: every 1s".to_owned()),
        ..row("t/b", State::Up, "skipped a run")
    };
    let faults = Report::assess(vec![row("t/", State::Up, ""), checked, job], NOW).faults(NOW);
    let kinds: Vec<_> = faults.iter().map(|fault| (fault.kind.name(), fault.is_failure)).collect();
    assert_eq!(kinds, [("sick", false), ("job_skipped", false)]);
}
