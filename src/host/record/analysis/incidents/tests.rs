use super::*;
use crate::record::events::history;
use crate::record::events::steady::clock_set;

const MINUTE: u64 = 60_000;

fn event(at: u64, number: u64, path: &str, generation: u64, kind: &str) -> FactLine {
    FactLine { seq: at, ..FactLine::note(at, number, path, generation, kind, kind.to_owned()) }
}

/// Returns a crash and the restart that ends it 100 ms later. The time also serves as incident and
/// generation number.
fn crash(at: u64, path: &str) -> [FactLine; 2] {
    let ended = event(at, at, path, at, "ended").with("reason", "crash");
    [
        FactLine { text: "ended: exit 1".to_owned(), ..ended },
        event(at + 100, at, path, at + 1, "ready"),
    ]
}

fn range(since: u64, until: Option<u64>) -> Query {
    Query { paths: Vec::new(), since, until, count: MAX_COUNT }
}

fn all(events: impl IntoIterator<Item = FactLine>) -> Vec<Incident> {
    condense(events.into_iter(), None, &range(0, None), 1000 * MINUTE).incidents
}

#[test]
fn a_crash_loop_is_one_incident_until_the_service_has_stayed_up_for_a_minute() {
    let found =
        all([1000, 30_000, 80_000, 10 * MINUTE].into_iter().flat_map(|at| crash(at, "t/a")));
    let summary: Vec<_> =
        found.iter().map(|one| (one.began, one.ended, one.failures, one.outcome)).collect();
    let second = (10 * MINUTE, Some(10 * MINUTE + 100), 1, Outcome::Recovered);
    assert_eq!(summary, [(1000, Some(80_100), 3, Outcome::Recovered), second]);
    assert_eq!(found[0].cause, "exit 1");
}

#[test]
fn failures_that_were_seen_before_that_of_their_dependency_join_its_incident() {
    let blame = |at, number, path| event(at, number, path, 0, "dependency_down");
    let [web, web_ready] = crash(1000, "t/web");
    let [api, api_ready] = crash(1010, "t/api");
    let [db, db_ready] = crash(1020, "t/db");
    let found = all([
        web,
        api,
        blame(1010, 1010, "t/web"),
        db,
        blame(1020, 1020, "t/api"),
        db_ready,
        api_ready,
        web_ready,
    ]);
    let [one] = found.as_slice() else { panic!("{found:?}") };
    assert_eq!((one.path.as_str(), one.failures, one.outcome), ("t/db", 1, Outcome::Recovered));
    assert_eq!(one.affected, ["t/api", "t/web"]);
}

#[test]
fn a_normal_exit_is_a_failure_only_if_a_restart_follows() {
    let exit = |path| event(5, 2, path, 1, "ended").with("reason", "normal");
    assert_eq!(all([exit("t/a")]), []);
    let found = all([exit("t/a"), event(5, 2, "t/a", 1, "restart").with("count", 1)]);
    assert_eq!(
        (found[0].outcome, found[0].down.as_slice()),
        (Outcome::Open, &["t/a".to_owned()][..])
    );
}

#[test]
fn a_failed_health_check_and_its_exit_are_one_failure() {
    let found = all([
        event(5, 2, "t/a", 1, "sick"),
        event(6, 2, "t/a", 1, "asked").with("signal", "SIGTERM"),
        event(7, 2, "t/a", 1, "ended").with("reason", "sick").with("asked", true),
        event(9, 3, "t/a", 1, "stopped_by_hand").with("by", "ana"),
    ]);
    let [one] = found.as_slice() else { panic!("{found:?}") };
    assert_eq!((one.failures, one.outcome, one.duration_ms), (1, Outcome::Stopped, 4));
    assert_eq!((one.actions[0].by.as_str(), one.actions[0].action.as_str()), ("ana", "stop"));
}

#[test]
fn a_problem_of_the_host_lasts_until_its_own_end_is_reported() {
    let node = |at, kind, name| event(at, 0, "", 0, kind).with("about", name);
    let found =
        all([node(1, "node_dead", "a"), node(2, "node_dead", "b"), node(9, "node_back", "b")]);
    let summary: Vec<_> = found.iter().map(|one| (one.kind, one.ended)).collect();
    assert_eq!(summary, [(Kind::Host, None), (Kind::Host, Some(9))]);
}

#[test]
fn only_a_daemon_that_replaces_a_running_one_is_an_incident() {
    let started = |at| event(at, 0, "", 0, "daemon_started");
    let ended = event(3, 2, "t", 1, "tree_ended").with("how", "stopped");
    let ready = |at| event(at, 1, "t", 1, "ready");
    let found = all([started(1), ready(2), ended, started(4), ready(5), started(6)]);
    assert_eq!(found.iter().map(|one| one.began).collect::<Vec<_>>(), [6]);
}

#[test]
fn a_power_loss_is_listed_however_quiet_the_trees_were_and_whichever_path_is_selected() {
    let started = |at| event(at, 0, "", 0, "daemon_started");
    let ready = |at, path| event(at, 1, path, 1, "ready");
    let ended = |at, path| event(at, 2, path, 1, "tree_ended").with("how", "stopped");
    let listed = |before: [FactLine; 3], since| {
        let dir = tempfile::tempdir().expect("a directory");
        let after = [event(5, 0, "t", 0, "revision"), started(100), ready(101, "t/a")];
        write(&dir.path().join("history.jsonl"), before.into_iter().chain(after));
        let query = Query { paths: vec!["t/a".to_owned()], ..range(since, None) };
        let found = of_history(Some(dir.path()), None, &query).expect("readable").incidents;
        found.iter().map(|incident| incident.began).collect::<Vec<_>>()
    };

    assert_eq!(listed([started(1), ready(2, "t/a"), ready(3, "t")], 50), [100]);
    assert_eq!(listed([ready(1, "t/a"), ready(2, "u/a"), ended(3, "u")], 0), [100]);
    assert_eq!(listed([started(1), ready(2, "t/a"), ended(3, "t")], 50), [] as [u64; 0]);
}

#[test]
fn events_after_the_range_are_decoded_only_until_its_incidents_have_ended() {
    let [ended, ready] = crash(MINUTE, "t/a");
    let later = (10..1000).flat_map(|n| crash(n * MINUTE, "t/b"));
    let mut count = 0;
    let events = [ended, FactLine { at: 5 * MINUTE, ..ready }]
        .into_iter()
        .chain(later)
        .inspect(|_| count += 1);
    let found = condense(events, None, &range(0, Some(2 * MINUTE)), 1000 * MINUTE).incidents;
    assert_eq!(found.iter().map(|one| one.ended).collect::<Vec<_>>(), [Some(5 * MINUTE)]);
    assert_eq!(count, 3);
}

#[test]
fn a_limited_list_keeps_open_incidents_and_then_the_newest() {
    let [parked, _] = crash(1, "t/parked");
    let events = [parked].into_iter().chain((1..5).flat_map(|n| crash(n * 10 * MINUTE, "t/a")));
    let found = condense(events, None, &Query { count: 2, ..range(0, None) }, 1000 * MINUTE);
    assert_eq!(found.incidents.iter().map(|one| one.began).collect::<Vec<_>>(), [1, 40 * MINUTE]);
    assert_eq!(found.left_out, 3);
}

fn write(file: &Path, events: impl IntoIterator<Item = FactLine>) {
    let mut bytes = Vec::new();
    for fact in events {
        history::encode(&fact, &mut bytes);
    }
    std::fs::write(file, bytes).expect("written");
}

#[test]
fn the_window_spans_blocks_files_and_the_run_state_and_ends_at_its_start() {
    let dir = tempfile::tempdir().expect("a directory");
    let events = |times: std::ops::Range<u64>| {
        times.map(|at| {
            event(at, 1, "t/a", 1, "ready")
                .with("long", "x".repeat(if at == 2500 { 200_000 } else { 9 }))
        })
    };
    write(&dir.path().join("history.jsonl.1"), events(0..2000));
    write(&dir.path().join("history.jsonl"), events(2000..4000));
    write(&dir.path().join("facts"), events(3900..4100));
    for since in [0, 1, 1500, 2000, 3999, 4050, 9000] {
        let window = Window::read(Some(dir.path()), Some(dir.path()), since).expect("readable");
        assert!(
            window.events().map(|fact| fact.at).eq(since.clamp(1, 4100) - 1..4100),
            "since {since}"
        );
    }
}

#[test]
fn the_window_corrects_times_for_a_clock_that_was_set() {
    let dir = tempfile::tempdir().expect("a directory");
    let ready = |at| event(at, 1, "t/a", 1, "ready");
    write(
        &dir.path().join("history.jsonl"),
        [ready(1), ready(2), ready(50), clock_set(1060, 1000), ready(1070)],
    );
    let window = Window::read(Some(dir.path()), None, 1040).expect("readable");
    assert_eq!(window.events().map(|fact| fact.at).collect::<Vec<_>>(), [1002, 1050, 1060, 1070]);
}

#[test]
fn a_crash_loop_stays_open_while_it_is_a_problem() {
    let opened =
        event(2000, 0, "t/a", 0, "problem_opened").with("problem", "restart").with("since", 1000);
    let mut events: Vec<FactLine> = crash(1000, "t/a").into();
    events.push(opened);
    events.extend(crash(3 * MINUTE, "t/a"));
    let summary = |events| {
        all(events).iter().map(|it| (it.failures, it.outcome, it.ended)).collect::<Vec<_>>()
    };
    assert_eq!(summary(events.clone()), [(2, Outcome::Open, None)]);

    events.push(event(13 * MINUTE, 0, "t/a", 0, "problem_closed"));
    assert_eq!(summary(events), [(2, Outcome::Recovered, Some(3 * MINUTE + 100))]);
}

#[test]
fn a_crash_loop_that_a_shutdown_interrupts_is_one_incident_and_has_not_recovered() {
    let failures = |events| -> Vec<_> {
        all(events)
            .iter()
            .filter(|it| it.kind == Kind::Failure)
            .map(|it| (it.outcome, it.ended))
            .collect()
    };
    let mut events: Vec<FactLine> = [crash(500, "t/a"), crash(1000, "t/a")].concat();
    events.extend([
        event(2000, 0, "t/a", 0, "problem_opened").with("problem", "restart").with("since", 1000),
        event(3000, 7, "t", 1, "asked"),
        event(3001, 7, "t/a", 1001, "asked").with("signal", "SIGTERM"),
        event(3002, 7, "t", 1, "tree_ended").with("how", "stopped"),
        event(5 * MINUTE, 0, "", 0, "daemon_started"),
    ]);
    assert_eq!(failures(events.clone()), [(Outcome::Open, None)]);

    events.extend([
        event(6 * MINUTE, 1, "t/a", 2, "ready"),
        event(7 * MINUTE, 0, "t/a", 0, "problem_closed"),
    ]);
    assert_eq!(failures(events), [(Outcome::Recovered, Some(6 * MINUTE))]);
}

#[test]
fn a_parking_is_one_escalation() {
    let [ended, _] = crash(5, "t/a");
    let exceeded = event(6, 5, "t/a", 5, "limit_exceeded").with("then", "park");
    let found = all([ended, exceeded, event(7, 5, "t/a", 5, "parked")]);

    let texts: Vec<&str> = found[0].escalations.iter().map(|step| step.text.as_str()).collect();
    assert_eq!(texts, ["restart limit exceeded: parked"]);
}

#[test]
fn trouble_without_an_exit_is_an_incident() {
    for (begin, end) in [
        ("health_failing", "health_restored"),
        ("job_skipped", "done"),
        ("problem_opened", "problem_closed"),
    ] {
        let events = [event(1000, 0, "t/a", 0, begin), event(2000, 0, "t/a", 0, begin)];
        assert_eq!(all(events.clone())[0].outcome, Outcome::Open, "{begin}");

        let found = all(events.into_iter().chain([event(5000, 0, "t/a", 0, end)]));
        let [one] = found.as_slice() else { panic!("{found:?}") };
        assert_eq!(
            (one.kind, one.outcome, one.duration_ms),
            (Kind::Failure, Outcome::Recovered, 4000)
        );
    }
}
