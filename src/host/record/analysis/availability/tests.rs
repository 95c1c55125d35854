//! Tests each availability rule on a table of events. Times in the tables are in seconds.

use super::*;
use crate::record::events::fact::FactLine;

/// One event: its time in seconds, incident, path, kind and fields.
type Row<'a> = (u64, u64, &'a str, &'a str, &'a [(&'a str, &'a str)]);

const NONE: &[(&str, &str)] = &[];
const CRASH: &[(&str, &str)] = &[("exit", "SIGKILL"), ("exit_signal", "9"), ("reason", "crash")];
const ASKED: &[(&str, &str)] = &[("exit", "SIGTERM"), ("exit_signal", "15"), ("asked", "true")];
const CLEAN_EXIT: &[(&str, &str)] = &[("exit", "exit 0"), ("exit_code", "0"), ("reason", "normal")];
const ANA: &[(&str, &str)] = &[("by", "ana")];

fn facts(rows: &[Row<'_>]) -> Vec<FactLine> {
    let mut generations = std::collections::HashMap::new();
    let mut last = 0;
    let fact = |(at, incident, path, kind, fields): &Row<'_>| {
        last += 1;
        let generation = generations.entry((*path).to_owned()).or_insert(last);
        if *kind == "starting" {
            *generation = last;
        }
        let generation = *generation;
        let mut fact =
            FactLine::note(at * 1000, *incident, path, generation, kind, (*kind).to_owned());
        if *kind == "starting" && !path.contains('/') {
            fact = fact.with("supervisor", true);
        }
        for (name, value) in *fields {
            fact = match (value.parse::<u64>(), value.parse::<bool>()) {
                (Ok(number), _) => fact.with(name, number),
                (_, Ok(flag)) => fact.with(name, flag),
                _ => fact.with(name, *value),
            };
        }
        fact
    };
    rows.iter().map(fact).collect()
}

fn figures(rows: &[Row<'_>], now: u64, live: bool) -> Availability {
    availability(&Replay { facts: &facts(rows), path: "", since: None, now: now * 1000, live })
}

fn row<'a>(all: &'a Availability, path: &str) -> &'a Figures {
    let row = all.rows.iter().find(|row| row.path == path);
    row.unwrap_or_else(|| panic!("no {path} in {:?}", all.rows))
}

/// Asserts the seconds up, down, planned and unknown, and the number of interruptions.
#[track_caller]
fn check(all: &Availability, path: &str, expected: [u64; 4], interruptions: u32) {
    let row = row(all, path);
    let found = [row.up_ms, row.down_ms, row.planned_ms, row.unknown_ms].map(|ms| ms / 1000);
    assert_eq!((found, row.interruptions), (expected, interruptions), "{row:?}");
}

fn causes(all: &Availability, path: &str) -> Vec<String> {
    let shares = row(all, path).causes.iter();
    shares.map(|share| format!("{} {} {}", share.times, share.path, share.text)).collect()
}

/// Returns the events of a tree with two services that is up from second 10, followed by `more`.
fn two_services<'a>(more: &[Row<'a>]) -> Vec<Row<'a>> {
    let mut rows: Vec<Row<'a>> = vec![
        (0, 0, "", "daemon_started", &[("boot", "one")]),
        (0, 1, "t", "starting", NONE),
        (0, 1, "t/a", "starting", NONE),
        (10, 1, "t/a", "ready", NONE),
        (10, 1, "t/b", "starting", NONE),
        (10, 1, "t/b", "ready", NONE),
        (10, 1, "t", "ready", NONE),
    ];
    rows.extend(more);
    rows
}

#[test]
fn the_first_start_counts_as_planned_downtime() {
    let all = figures(&two_services(&[]), 100, true);
    check(&all, "t/a", [90, 0, 10, 0], 0);
    check(&all, "t/b", [90, 0, 0, 0], 0);
    check(&all, "t", [90, 0, 10, 0], 0);
    assert_eq!(
        (row(&all, "t").ratio, row(&all, "t").mttr_ms, row(&all, "t").mtbf_ms),
        (Some(1.0), None, None)
    );
    assert!(row(&all, "t").supervisor);
}

#[test]
fn downtime_after_a_crash_lasts_until_the_service_is_ready() {
    let all = figures(
        &two_services(&[
            (20, 2, "t/a", "ended", CRASH),
            (20, 2, "t/a", "restart", &[("count", "1")]),
            (21, 2, "t/a", "starting", NONE),
            (22, 2, "t/a", "started", NONE),
            (25, 2, "t/a", "ready", NONE),
            (40, 3, "t/a", "ended", CRASH),
            (41, 3, "t/a", "starting", NONE),
            (43, 3, "t/a", "ready", NONE),
        ]),
        110,
        true,
    );
    check(&all, "t/a", [92, 8, 10, 0], 2);
    check(&all, "t", [92, 8, 10, 0], 2);
    let row = row(&all, "t/a");
    assert_eq!((row.mttr_ms, row.mtbf_ms, row.ratio), (Some(4000), Some(46_000), Some(0.92)));
    assert_eq!(causes(&all, "t/a"), ["2 t/a killed by SIGKILL"]);
    assert_eq!(causes(&all, "t"), ["2 t/a killed by SIGKILL"]);
    assert_eq!(row.goals[0].met, None);
}

#[test]
fn a_crash_repaired_within_a_millisecond_is_an_interruption() {
    let crash = two_services(&[
        (20, 2, "t/a", "ended", CRASH),
        (20, 2, "t/a", "starting", NONE),
        (20, 2, "t/a", "ready", NONE),
    ]);
    let all = figures(&crash, 100, true);
    check(&all, "t/a", [90, 0, 10, 0], 1);
    check(&all, "t", [90, 0, 10, 0], 1);
    assert_eq!(row(&all, "t").mttr_ms, Some(0));
}

#[test]
fn a_manual_stop_is_planned_downtime_until_the_service_is_up() {
    let all = figures(
        &two_services(&[
            (20, 2, "t/a", "stopped_by_hand", ANA),
            (20, 2, "t/a", "asked", NONE),
            (22, 2, "t/a", "ended", ASKED),
            (50, 2, "t/a", "started_by_hand", ANA),
            (50, 3, "t/a", "starting", NONE),
            (55, 3, "t/a", "ready", NONE),
        ]),
        100,
        true,
    );
    check(&all, "t/a", [55, 0, 45, 0], 0);
    check(&all, "t", [90, 0, 10, 0], 0);
    assert!(row(&all, "t").planned.iter().any(|share| share.text == "stopped by ana"));
}

#[test]
fn a_manual_restart_is_planned_but_a_failed_start_is_not() {
    let restart = |more: &[Row<'static>]| {
        let mut rows = two_services(&[
            (20, 2, "t/a", "restart", &[("count", "0"), ("by", "ana")]),
            (20, 2, "t/a", "asked", NONE),
            (21, 2, "t/a", "ended", ASKED),
            (21, 2, "t/a", "starting", NONE),
        ]);
        rows.extend(more);
        rows
    };
    let all = figures(&restart(&[(25, 2, "t/a", "ready", NONE)]), 100, true);
    check(&all, "t/a", [85, 0, 15, 0], 0);
    let failed = [
        (25, 2, "t/a", "start_failed", NONE),
        (26, 2, "t/a", "starting", NONE),
        (30, 2, "t/a", "ready", NONE),
    ];
    let all = figures(&restart(&failed), 100, true);
    check(&all, "t/a", [80, 5, 15, 0], 1);
}

#[test]
fn an_exit_during_a_hold_is_planned_downtime() {
    let all = figures(
        &two_services(&[
            (20, 2, "t/a", "held", ANA),
            (30, 3, "t/a", "ended", CRASH),
            (60, 4, "t/a", "released", NONE),
            (60, 5, "t/a", "starting", NONE),
            (65, 5, "t/a", "ready", NONE),
            (80, 6, "t/a", "ended", CRASH),
        ]),
        100,
        true,
    );
    check(&all, "t/a", [35, 20, 45, 0], 1);
    assert_eq!(row(&all, "t/a").planned[0].text, "held by ana");
}

#[test]
fn a_hold_makes_the_remaining_downtime_planned() {
    let all = figures(
        &two_services(&[(20, 2, "t/a", "ended", CRASH), (30, 3, "t", "held", ANA)]),
        100,
        true,
    );
    check(&all, "t/a", [10, 10, 80, 0], 1);
    assert_eq!(row(&all, "t/a").mttr_ms, None, "it never recovered");
}

#[test]
fn a_parked_service_is_down() {
    let all = figures(
        &two_services(&[
            (20, 2, "t/a", "ended", CLEAN_EXIT),
            (20, 2, "t/a", "limit_exceeded", NONE),
            (20, 2, "t/a", "parked", NONE),
        ]),
        100,
        true,
    );
    check(&all, "t/a", [10, 80, 10, 0], 1);
    assert_eq!(causes(&all, "t"), ["1 t/a exit 0"]);
}

#[test]
fn a_transient_service_that_exits_normally_counts_as_up() {
    let all = figures(&two_services(&[(20, 2, "t/a", "ended", CLEAN_EXIT)]), 100, true);
    check(&all, "t/a", [90, 0, 10, 0], 0);
}

#[test]
fn a_permanent_service_that_exits_normally_is_interrupted() {
    let all = figures(
        &two_services(&[
            (20, 2, "t/a", "ended", CLEAN_EXIT),
            (20, 2, "t/a", "restart", &[("count", "1")]),
            (20, 2, "t/a", "starting", NONE),
            (24, 2, "t/a", "ready", NONE),
        ]),
        100,
        true,
    );
    check(&all, "t/a", [86, 4, 10, 0], 1);
}

#[test]
fn rerunning_a_oneshot_is_not_an_interruption() {
    let all = figures(
        &two_services(&[
            (10, 1, "t/s", "starting", NONE),
            (12, 1, "t/s", "ended", CLEAN_EXIT),
            (12, 1, "t/s", "done", NONE),
            (20, 2, "t/s", "starting", NONE),
            (21, 2, "t/s", "ended", CLEAN_EXIT),
            (21, 2, "t/s", "done", NONE),
        ]),
        100,
        true,
    );
    check(&all, "t/s", [88, 0, 2, 0], 0);
}

#[test]
fn a_group_restart_is_attributed_to_the_crashed_sibling() {
    let all = figures(
        &two_services(&[
            (20, 2, "t/a", "ended", CRASH),
            (20, 2, "t/a", "restart", &[("count", "1"), ("others", "1")]),
            (20, 2, "t/b", "dragged_along", &[("with", "t/a")]),
            (20, 2, "t/b", "asked", NONE),
            (22, 2, "t/b", "ended", ASKED),
            (22, 2, "t/a", "starting", NONE),
            (24, 2, "t/a", "ready", NONE),
            (24, 2, "t/b", "starting", NONE),
            (25, 2, "t/b", "ready", NONE),
        ]),
        100,
        true,
    );
    check(&all, "t/a", [86, 4, 10, 0], 1);
    check(&all, "t/b", [85, 5, 0, 0], 1);
    check(&all, "t", [85, 5, 10, 0], 1);
    assert_eq!(causes(&all, "t/b"), ["1 t/a killed by SIGKILL"]);
}

#[test]
fn overlapping_incidents_are_one_interruption_of_the_tree() {
    let all = figures(
        &two_services(&[
            (20, 2, "t/a", "ended", CRASH),
            (25, 3, "t/b", "ended", CRASH),
            (30, 2, "t/a", "ready", NONE),
            (32, 4, "t/a", "ended", CRASH),
            (40, 3, "t/b", "ready", NONE),
            (50, 4, "t/a", "ready", NONE),
        ]),
        100,
        true,
    );
    check(&all, "t/a", [62, 28, 10, 0], 2);
    check(&all, "t/b", [75, 15, 0, 0], 1);
    check(&all, "t", [60, 30, 10, 0], 1);
    assert_eq!(causes(&all, "t"), ["1 t/a killed by SIGKILL"]);
}

#[test]
fn a_crash_during_recovery_is_the_same_interruption() {
    let all = figures(
        &two_services(&[
            (20, 2, "t/a", "ended", CRASH),
            (21, 2, "t/a", "starting", NONE),
            (22, 3, "t/a", "ended", CRASH),
            (23, 3, "t/a", "starting", NONE),
            (24, 3, "t/a", "ready", NONE),
        ]),
        100,
        true,
    );
    check(&all, "t/a", [86, 4, 10, 0], 1);
}

#[test]
fn a_failed_health_check_is_a_fault() {
    let all = figures(
        &two_services(&[
            (20, 2, "t/a", "sick", NONE),
            (20, 2, "t/a", "asked", NONE),
            (21, 2, "t/a", "ended", &[("exit", "SIGTERM"), ("asked", "true"), ("reason", "sick")]),
            (24, 2, "t/a", "ready", NONE),
        ]),
        100,
        true,
    );
    check(&all, "t/a", [86, 4, 10, 0], 1);
    assert_eq!(causes(&all, "t/a"), ["1 t/a its health check failed"]);
}

#[test]
fn an_orderly_stop_of_the_tree_is_planned_until_the_next_run() {
    let stop = [
        (20, 2, "t", "asked", NONE),
        (20, 2, "t/b", "asked", NONE),
        (20, 2, "t/b", "ended", ASKED),
        (20, 2, "t/a", "asked", NONE),
        (20, 2, "t/a", "ended", ASKED),
        (20, 2, "t", "tree_ended", &[("how", "stopped")] as &[_]),
    ];
    check(&figures(&two_services(&stop), 100, false), "t", [10, 0, 90, 0], 0);
    let mut rows = two_services(&stop);
    rows.extend(
        two_services(&[])
            .into_iter()
            .map(|(at, incident, path, kind, fields)| (at + 50, incident, path, kind, fields)),
    );
    let all = figures(&rows, 100, true);
    check(&all, "t/a", [50, 0, 50, 0], 0);
    check(&all, "t/b", [50, 0, 40, 0], 0);
}

#[test]
fn a_tree_that_gave_up_is_down() {
    let all = figures(
        &two_services(&[
            (20, 2, "t/a", "ended", CRASH),
            (20, 2, "t/a", "limit_exceeded", NONE),
            (20, 2, "t/b", "asked", NONE),
            (21, 2, "t/b", "ended", ASKED),
            (21, 2, "t", "tree_ended", &[("how", "gave_up")]),
        ]),
        100,
        false,
    );
    check(&all, "t/b", [10, 80, 0, 0], 1);
    check(&all, "t", [10, 80, 10, 0], 1);
}

#[test]
fn a_daemon_crash_does_not_interrupt_adopted_services() {
    let all = figures(
        &two_services(&[
            (50, 0, "", "daemon_started", &[("boot", "one")]),
            (50, 1, "t", "starting", NONE),
            (50, 1, "t/a", "adopted", NONE),
            (51, 1, "t/a", "ready", NONE),
            (50, 1, "t/b", "adopted", NONE),
            (51, 1, "t/b", "ready", NONE),
            (51, 1, "t", "ready", NONE),
        ]),
        100,
        true,
    );
    check(&all, "t/a", [90, 0, 10, 0], 0);
    check(&all, "t", [90, 0, 10, 0], 0);
}

#[test]
fn an_unobserved_exit_counts_as_unknown_time_and_one_interruption() {
    let mut rows = two_services(&[]);
    rows.extend(
        two_services(&[])
            .into_iter()
            .map(|(at, incident, path, kind, fields)| (at + 50, incident, path, kind, fields)),
    );
    let all = figures(&rows, 100, true);
    check(&all, "t/a", [40, 10, 10, 40], 1);
    check(&all, "t/b", [40, 10, 0, 40], 1);
    check(&all, "t", [40, 10, 10, 40], 1);
    assert_eq!(causes(&all, "t/a"), ["1  unknown: its exit was not observed"]);
}

#[test]
fn host_downtime_is_planned_downtime() {
    let mut rows = two_services(&[]);
    rows.extend(
        two_services(&[])
            .into_iter()
            .map(|(at, incident, path, kind, fields)| (at + 50, incident, path, kind, fields)),
    );
    let started: Vec<usize> = (0..rows.len()).filter(|n| rows[*n].3 == "daemon_started").collect();
    rows[started[1]].4 = &[("boot", "two")];
    let all = figures(&rows, 100, true);
    check(&all, "t/a", [40, 0, 60, 0], 0);
    assert_eq!(row(&all, "t/a").planned[0].text, "the host was down");
}

#[test]
fn a_shutdown_excuses_an_outage_only_until_the_next_start() {
    for is_orderly in [true, false] {
        let mut rows = two_services(&[
            (20, 2, "t/a", "ended", CRASH),
            (30, 3, "t", if is_orderly { "tree_ended" } else { "note" }, &[("how", "stopped")]),
            (50, 0, "", "daemon_started", &[("boot", "two")]),
            (50, 1, "t", "starting", NONE),
            (50, 1, "t/a", "starting", NONE),
        ]);
        check(&figures(&rows, 200, true), "t/a", [10, 160, 30, 0], 2);

        rows.push((55, 1, "t/a", "ready", NONE));
        check(&figures(&rows, 200, true), "t/a", [155, 10, 35, 0], 1);
    }
}

#[test]
fn without_a_daemon_the_time_after_the_last_event_is_unknown() {
    check(
        &figures(&two_services(&[(40, 0, "t", "note", NONE)]), 100, false),
        "t/a",
        [30, 0, 10, 60],
        0,
    );
}

#[test]
fn a_child_counts_from_its_first_event_until_it_is_removed() {
    let all = figures(
        &two_services(&[
            (30, 5, "t/new", "starting", NONE),
            (35, 5, "t/new", "ready", NONE),
            (50, 0, "", "daemon_started", NONE),
            (50, 1, "t/a", "adopted", NONE),
            (50, 1, "t/new", "adopted", NONE),
            (50, 0, "t/b", "evicted", NONE),
            (50, 1, "t", "ready", NONE),
        ]),
        100,
        true,
    );
    check(&all, "t/new", [65, 0, 5, 0], 0);
    check(&all, "t/b", [40, 0, 0, 0], 0);
    check(&all, "t", [90, 0, 10, 0], 0);
}

#[test]
fn a_child_that_the_new_daemon_never_mentions_counts_as_removed() {
    let all = figures(
        &two_services(&[
            (50, 0, "", "daemon_started", NONE),
            (50, 1, "t/a", "adopted", NONE),
            (50, 1, "t", "ready", NONE),
        ]),
        100,
        true,
    );
    check(&all, "t/b", [0, 0, 0, 0], 0);
    check(&all, "t", [90, 0, 10, 0], 0);
}

#[test]
fn an_apply_is_planned_and_removed_children_stop_counting() {
    let all = figures(
        &two_services(&[
            (20, 2, "t/a", "restarted_by_apply", NONE),
            (20, 2, "t/a", "asked", NONE),
            (21, 2, "t/a", "ended", ASKED),
            (21, 2, "t/a", "starting", NONE),
            (25, 2, "t/a", "ready", NONE),
            (30, 3, "t/b", "stopped_by_apply", NONE),
            (30, 3, "t/b", "asked", NONE),
            (31, 3, "t/b", "ended", ASKED),
        ]),
        100,
        true,
    );
    check(&all, "t/a", [85, 0, 15, 0], 0);
    check(&all, "t/b", [20, 0, 0, 0], 0);
    check(&all, "t", [90, 0, 10, 0], 0);
    assert!(row(&all, "t/a").planned.iter().any(|share| share.text == "restarted by apply"));
}

#[test]
fn a_stopped_instance_counts_as_removed() {
    let all = figures(
        &two_services(&[
            (20, 2, "t/w#1", "starting", NONE),
            (20, 2, "t/w#1", "ready", NONE),
            (40, 3, "t/w#1", "stopped_by_hand", ANA),
            (40, 3, "t/w#1", "asked", NONE),
            (40, 3, "t/w#1", "ended", ASKED),
        ]),
        100,
        true,
    );
    check(&all, "t/w#1", [20, 0, 0, 0], 0);
    check(&all, "t", [90, 0, 10, 0], 0);
}

#[test]
fn a_truncated_history_is_counted_from_its_first_event() {
    let all = figures(&[(10, 7, "t/a", "ended", CRASH), (14, 7, "t/a", "ready", NONE)], 100, true);
    check(&all, "t/a", [86, 4, 0, 0], 1);
    assert_eq!(all.records_since, 10_000);
}

#[test]
fn targets_are_evaluated_over_the_recorded_part_of_each_window() {
    let facts = facts(&[
        (0, 1, "t/a", "starting", NONE),
        (0, 1, "t/a", "ready", NONE),
        (86_400, 2, "t/a", "ended", CRASH),
        (86_400 + 60, 2, "t/a", "ready", NONE),
    ]);
    let all = availability(&Replay {
        facts: &facts,
        path: "t/a",
        since: None,
        now: 2 * 86_400_000,
        live: true,
    });
    let goals: Vec<_> = all.rows[0]
        .goals
        .iter()
        .map(|goal| (goal.window.as_str(), goal.recorded_ms, goal.met))
        .collect();
    // One minute is 0.07 % of a day, and 0.035 % of two days.
    let expected = [
        ("day", 86_400_000, Some(99_900)),
        ("week", 172_800_000, Some(99_900)),
        ("month", 172_800_000, Some(99_900)),
    ];
    assert_eq!(goals, expected);
    assert_eq!(
        (
            figures::highest_goal_met(0.99999),
            figures::highest_goal_met(0.99989),
            figures::highest_goal_met(0.98)
        ),
        (Some(99_999), Some(99_900), None)
    );
}

#[test]
fn only_the_requested_period_is_counted() {
    let rows =
        facts(&two_services(&[(20, 2, "t/a", "ended", CRASH), (30, 2, "t/a", "ready", NONE)]));
    let asked = Replay { facts: &rows, path: "t/a", since: Some(25_000), now: 125_000, live: true };
    let all = availability(&asked);
    assert_eq!((all.rows.len(), all.since), (1, 25_000));
    check(&all, "t/a", [95, 5, 0, 0], 1);
    let later = availability(&Replay { since: Some(40_000), ..asked });
    check(&later, "t/a", [85, 0, 0, 0], 0);
}

#[test]
fn a_dependent_shares_the_root_cause_of_its_dependency() {
    let rows = two_services(&[
        (20, 2, "t/a", "stopped_by_hand", ANA),
        (20, 2, "t/a", "ended", ASKED),
        (30, 2, "t/b", "ended", CRASH),
        (30, 2, "t/b", "dependency_down", &[("dependency", "t/a")]),
        (50, 3, "t/a", "started_by_hand", ANA),
        (50, 3, "t/a", "starting", NONE),
        (50, 3, "t/a", "ended", CRASH),
        (70, 4, "t/a", "stopped_by_hand", ANA),
    ]);
    check(&figures(&rows, 40, true), "t/b", [20, 0, 10, 0], 0);

    let all = figures(&rows, 100, true);
    check(&all, "t/b", [20, 20, 50, 0], 1);
    assert_eq!(causes(&all, "t/b"), ["1 t/a killed by SIGKILL"]);
}

#[test]
fn a_failed_job_does_not_lower_the_availability_of_its_tree() {
    let rows = two_services(&[
        (20, 2, "t/job", "starting", NONE),
        (30, 2, "t/job", "ended", CRASH),
        (30, 2, "t/job", "job_failed", NONE),
    ]);
    let all = figures(&rows, 100, true);
    check(&all, "t/job", [0, 70, 10, 0], 1);
    check(&all, "t", [90, 0, 10, 0], 0);
}

#[test]
fn a_start_that_becomes_a_problem_is_an_outage_of_everything_that_waits_for_it() {
    let mut facts = facts(&[(0, 1, "t", "starting", NONE), (0, 1, "t/a", "starting", NONE)]);
    let opened = FactLine::note(60_000, 0, "t/a", 0, "problem_opened", "It hangs.".to_owned());
    facts.push(opened.with("problem", "down").with("since", 0).with("affected", vec!["t/b"]));

    let all =
        availability(&Replay { facts: &facts, path: "", since: None, now: 100_000, live: true });
    for path in ["t", "t/a", "t/b"] {
        check(&all, path, [0, 100, 0, 0], 1);
        assert_eq!(causes(&all, path), ["1 t/a It hangs"]);
    }
}

#[test]
fn a_service_that_runs_without_working_is_down() {
    const CHECK: &[(&str, &str)] = &[("check", "true")];
    const OVERDUE: &[(&str, &str)] = &[("problem", "busy_overdue"), ("since", "20000")];

    for (begin, end, down) in [
        ((20, 0, "t/a", "health_failing", CHECK), (50, 0, "t/a", "health_restored", CHECK), 30),
        ((20, 0, "t/a", "busy_resume_failed", NONE), (50, 0, "t/a", "busy_resumed", NONE), 30),
        (
            (40, 0, "t/a", "problem_opened", OVERDUE),
            (60, 0, "t/a", "problem_closed", &[("until", "50000")][..]),
            30,
        ),
        ((20, 0, "t/a", "job_missed", NONE), (50, 2, "t/a", "done", NONE), 30),
        ((20, 0, "t/a", "job_skipped", NONE), (50, 2, "t/a", "done", NONE), 30),
        // A service above its memory mark still works, and an operator has caused this miss.
        ((20, 0, "t/a", "health_failing", NONE), (50, 0, "t/a", "health_restored", NONE), 0),
        ((20, 0, "t/a", "job_missed", &[("planned", "true")][..]), (50, 2, "t/a", "done", NONE), 0),
    ] {
        let all = figures(&two_services(&[begin, end]), 100, true);
        check(&all, "t/a", [90 - down, down, 10, 0], u32::from(down > 0));
    }
}

#[test]
fn a_hold_excuses_failing_checks_only_until_it_ends() {
    let rows = two_services(&[
        (20, 2, "t/a", "held", ANA),
        (30, 0, "t/a", "health_failing", &[("check", "true")]),
        (60, 3, "t/a", "released", ANA),
    ]);

    check(&figures(&rows, 100, true), "t/a", [20, 40, 40, 0], 1);
}
