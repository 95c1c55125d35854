use woodward_host::record::analysis::condition::{Report, RowFault};
use woodward_host::record::state::samples;
use woodward_host::record::view::{Held, Limit, Row};

use super::*;

/// 2026-11-21T03:13:20Z.
const NOW: u64 = 1_795_230_800_000;

/// A row that has been in its state for `seconds`.
fn row(path: &str, kind: Kind, state: State, seconds: u64) -> Row {
    Row {
        path: path.to_owned(),
        kind,
        state,
        pid: None,
        generation: 1,
        restarts: 0,
        since: format::rfc3339(NOW - seconds * 1000),
        reason: None,
        held: None,
        next: None,
        exit: None,
        strategy: (kind == Kind::Supervisor).then(|| "one_for_one".to_owned()),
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

fn service(path: &str, state: State, pid: i32, seconds: u64) -> Row {
    Row { pid: (pid > 0).then_some(pid), ..row(path, Kind::Service, state, seconds) }
}

fn supervisor(path: &str, strategy: &str, seconds: u64) -> Row {
    Row { strategy: Some(strategy.to_owned()), ..row(path, Kind::Supervisor, State::Up, seconds) }
}

const DAYS: u64 = 3 * 86_400 + 4 * 3600;

/// Returns the rows of the example tree that most tests use.
fn example_rows() -> Vec<Row> {
    let text = |text: &str| Some(text.to_owned());
    let mut rows = vec![
        supervisor("acs", "one_for_one", DAYS),
        service("acs/naming", State::Up, 4211, DAYS),
        Row {
            restarts: 4,
            reason: text("exit 1, 4 times in 10m"),
            next: Some(format::rfc3339(NOW + 180_000)),
            ..service("acs/interface-repository", State::Parked, 0, 12 * 60)
        },
        service("acs/notify", State::Up, 4230, DAYS),
        Row {
            restarts: 2,
            limit: Some(Limit::new(2, 5, 60, None)),
            ..supervisor("acs/logging", "rest_for_one", DAYS)
        },
        Row {
            restarts: 2,
            reason: text("killed by SIGKILL"),
            ..service("acs/logging/channel", State::Up, 91_223, 41)
        },
        Row {
            restarts: 2,
            reason: text("restarted with channel"),
            ..service("acs/logging/logger", State::Up, 91_240, 40)
        },
        Row {
            restarts: 1,
            next: Some(format::rfc3339(NOW + 48_000)),
            waits_for: text("log \"Manager Application …\""),
            ..service("acs/manager", State::Starting, 91_310, 2)
        },
        Row {
            held: Some(Held::new(
                "ana",
                text("mirror is being moved"),
                Some("2026-11-21T04:00:00.000Z".to_owned()),
            )),
            ..supervisor("acs/containers", "one_for_one", 25 * 60)
        },
        Row {
            reason: text("stopped by ana"),
            ..service("acs/containers/MountContainer", State::Stopped, 0, 9 * 60)
        },
    ];

    rows.extend(
        (1..=31).map(|n| service(&format!("acs/containers/c{n}"), State::Up, 5000 + n, DAYS)),
    );
    rows
}

fn render(rows: &[Row], show_all: bool, style: Style) -> String {
    let text = page(&Page {
        problems: &[],
        rows: &typed(rows),
        conditions: &conditions(rows),
        host: "gas01",
        daemon: "woodward 0.1",
        leftover_processes: None,
        columns: WIDTH,
        now: NOW,
        zone: 0,
        show_all,
        has_other_trees: false,
        style,
    });
    for line in text.lines() {
        assert!(width(line) <= WIDTH, "too wide: {line}");
    }
    text
}

#[test]
fn the_example_page_matches_its_snapshot() {
    insta::assert_snapshot!(render(&example_rows(), false, Style::plain(true)), @r#"
    acs on gas01: degraded, 35 of 38 up                      up 3d 4h, woodward 0.1
                                    pid     for  restarts
    ● naming                       4211   3d 4h         0
    ! interface-repository            -     12m         4  parked, retry in 3m:
    │                                                      exit 1, 4 times in 10m
    ● notify                       4230   3d 4h         0
    ● logging        rest_for_one         3d 4h         2  2 of 5 restarts in 1m
    │ ● channel                   91223     41s         2  killed by SIGKILL
    │ ● logger                    91240     40s         2  restarted with channel
    ~ manager                     91310      2s         1  starting, 2 of 50s: log
    │                                                      "Manager Application …"
    = containers     one_for_one            25m         0  held by ana until 04:00:
    │                                                      "mirror is being moved"
    │ ● 31 of 32 up
    │ - MountContainer                -      9m         0  stopped by ana

    why: woodward why interface-repository    logs: woodward logs -n 20 manager
    "#);
}

#[test]
fn the_page_is_ascii_in_a_non_utf8_locale() {
    let text = render(&example_rows(), false, Style::plain(false));
    assert!(text.is_ascii(), "{text}");
    insta::assert_snapshot!(text.lines().take(10).collect::<Vec<_>>().join("\n"), @r#"
    acs on gas01: degraded, 35 of 38 up                      up 3d 4h, woodward 0.1
                                    pid     for  restarts
    * naming                       4211   3d 4h         0
    ! interface-repository            -     12m         4  parked, retry in 3m:
    |                                                      exit 1, 4 times in 10m
    * notify                       4230   3d 4h         0
    * logging        rest_for_one         3d 4h         2  2 of 5 restarts in 1m
    | * channel                   91223     41s         2  killed by SIGKILL
    | * logger                    91240     40s         2  restarted with channel
    ~ manager                     91310      2s         1  starting, 2 of 50s: log
    "#);
}

#[test]
fn the_all_option_lists_every_child() {
    let text = render(&example_rows(), true, Style::plain(true));
    assert!(text.contains("● c31"), "{text}");
    assert!(!text.contains("31 of 32"), "{text}");
}

#[test]
fn colours_do_not_change_the_layout() {
    let coloured = render_coloured();
    let mut plain = String::new();
    let mut skip = false;
    for letter in coloured.chars() {
        match letter {
            '\x1b' => skip = true,
            'm' if skip => skip = false,
            _ if skip => {}
            _ => plain.push(letter),
        }
    }
    assert_eq!(plain, render(&example_rows(), false, Style::plain(true)));
    assert_ne!(coloured, plain);
}

fn conditions(rows: &[Row]) -> Conditions {
    Report::assess(rows.to_vec(), NOW).conditions
}

fn typed(rows: &[Row]) -> Vec<ChildState> {
    rows.iter().cloned().map(samples::typed).collect()
}

fn render_coloured() -> String {
    let style = Style { unicode: true, colour: true };
    let rows = example_rows();
    page(&Page {
        problems: &[],
        rows: &typed(&rows),
        conditions: &conditions(&rows),
        host: "gas01",
        daemon: "woodward 0.1",
        leftover_processes: None,
        columns: WIDTH,
        now: NOW,
        zone: 0,
        show_all: false,
        has_other_trees: false,
        style,
    })
}

#[test]
fn a_large_healthy_group_is_summarized_in_one_line() {
    let mut rows = vec![supervisor("t", "one_for_one", DAYS)];
    rows.extend((0..40).map(|n| service(&format!("t/w{n}"), State::Up, 100 + n, 60)));
    insta::assert_snapshot!(render(&rows, false, Style::plain(true)), @r#"
    t on gas01: running, 40 of 40 up (healthy)               up 3d 4h, woodward 0.1
    ● 40 of 40 up
    "#);
}

#[test]
fn long_names_and_reasons_continue_on_the_next_line() {
    let long = "an-identifier-as-long-as-they-come-in-observatories";
    let rows = vec![
        supervisor("t", "one_for_one", DAYS),
        supervisor("t/deep", "simple_one_for_one", 60),
        supervisor("t/deep/rather-long-id", "simple_one_for_one", 60),
        Row {
            reason: Some(
                "cannot be said in few words, neverbrokenanywhereneverbrokenanywhere".to_owned(),
            ),
            ..service(&format!("t/deep/rather-long-id/{long}"), State::Backoff, 0, 3)
        },
        service("t/next", State::Up, 4_194_304, 5),
    ];
    insta::assert_snapshot!(render(&rows, false, Style::plain(true)), @r#"
    t on gas01: degraded, 1 of 2 up                          up 3d 4h, woodward 0.1
                                    pid     for  restarts
    ▲ deep           simple_one_for_one      1m         0
    │ ▲ rather-long-id                       1m         0  simple_one_for_one
    │ │ ▲ an-identifier-as-long-as-they-come-in-observatories
    │ │ │                             -      3s         0  restart pending: cannot
    │ │ │                                                  be said in few words,
    │ │ │                                                  neverbrokenanywherenever
    │ │ │                                                  brokenanywhere
    ● next                      4194304      5s         0

    why: woodward why an-identifier-as-long-as-they-come-in-observatories
    logs: woodward logs -n 20 an-identifier-as-long-as-they-come-in-observatories
    "#);
}

#[test]
fn the_heading_shows_the_condition_of_the_tree() {
    let check = |top: State, child: State, expected: &str| {
        let rows = vec![
            Row { state: top, ..supervisor("t", "one_for_one", DAYS) },
            service("t/a", child, 0, 60),
        ];
        let page = render(&rows, false, Style::plain(true));
        assert!(
            page.starts_with(&format!("t on gas01: {expected}, ")),
            "{top:?} {child:?}: {page}"
        );
    };
    check(State::Up, State::Up, "running");
    check(State::Up, State::Done, "running");
    check(State::Up, State::Parked, "degraded");
    check(State::Starting, State::Waiting, "starting");
    check(State::Starting, State::Backoff, "degraded");
    check(State::Stopping, State::Stopping, "stopped");
    check(State::Stopped, State::Stopped, "stopped");
    check(State::Parked, State::Stopped, "failed");
}

#[test]
fn the_heading_does_not_count_a_running_service_that_a_problem_lists_as_down() {
    let rows = [
        supervisor("t", "one_for_one", DAYS),
        service("t/a", State::Up, 1, 60),
        service("t/b", State::Up, 2, 60),
    ];
    let fault = RowFault::new("t/a", ProblemKind::Down, true, String::new());
    let text = page(&Page {
        problems: &[OpenProblem::of(&fault, 0)],
        rows: &typed(&rows),
        conditions: &conditions(&rows),
        host: "",
        daemon: "",
        leftover_processes: None,
        columns: WIDTH,
        now: NOW,
        zone: 0,
        show_all: false,
        has_other_trees: false,
        style: Style::plain(true),
    });

    assert!(text.starts_with("t: running, 1 of 2 up (1 problem)"), "{text}");
}

#[test]
fn each_state_has_a_one_clause_reason() {
    let check =
        |row: Row, expected: &str| assert_eq!(reason(&samples::typed(row), NOW, 3600), expected);
    let with_reason = |row: Row, text: &str| Row { reason: Some(text.to_owned()), ..row };
    let next = |row: Row, ms: u64| Row { next: Some(format::rfc3339(NOW + ms)), ..row };
    check(service("t/a", State::Up, 1, 1), "");
    check(
        with_reason(next(service("t/a", State::Backoff, 0, 1), 400), "exit 1"),
        "restart in 400ms: exit 1",
    );
    check(next(service("t/a", State::Stopping, 1, 2), 8000), "stopping, 2 of 10s");
    check(with_reason(service("t/a", State::Parked, 0, 2), "exit 78"), "parked: exit 78");
    check(
        Row { waits_for: Some("t/cdb".to_owned()), ..service("t/a", State::Waiting, 0, 2) },
        "waiting for cdb",
    );
    check(service("t/a", State::Waiting, 0, 2), "waiting for its turn");
    check(Row { dropped_lines: 12, ..service("t/a", State::Up, 1, 2) }, "12 lines dropped");
    check(
        Row { status_text: Some("serving".to_owned()), ..service("t/a", State::Up, 1, 2) },
        "\"serving\"",
    );
    let held = Held::new("ana", None, Some(format::rfc3339(NOW)));
    check(Row { held: Some(held), ..service("t/a", State::Up, 1, 2) }, "held by ana until 04:13");
}

#[test]
fn a_page_with_ten_thousand_rows_is_rendered() {
    let mut rows = vec![supervisor("t", "one_for_one", DAYS)];
    for group in 0..100 {
        rows.push(supervisor(&format!("t/g{group}"), "one_for_one", 60));
        rows.extend(
            (0..100).map(|n| service(&format!("t/g{group}/w{n}"), State::Stopping, 1000 + n, 2)),
        );
    }
    assert_eq!(render(&rows, false, Style::plain(true)).lines().count(), 10_104);
}

#[test]
fn in_a_narrow_terminal_reasons_go_below_their_rows() {
    let rows = [
        supervisor("t", "one_for_one", DAYS),
        Row {
            reason: Some(
                "killed by SIGKILL, 4 times in 10m, which is more than anybody wants".to_owned(),
            ),
            ..service("t/web", State::Parked, 0, 3)
        },
    ];
    let text = page(&Page {
        problems: &[],
        rows: &typed(&rows),
        conditions: &conditions(&rows),
        host: "gas01",
        daemon: "woodward 0.1",
        leftover_processes: None,
        columns: 56,
        now: NOW,
        zone: 0,
        show_all: false,
        has_other_trees: false,
        style: Style::plain(true),
    });
    assert!(text.lines().all(|line| width(line) <= 56), "{text}");
    assert!(text.contains("\n│    parked: killed by SIGKILL, 4 times in 10m, which\n"), "{text}");
}

#[test]
fn a_child_is_shown_however_deep_it_is() {
    let paths: Vec<String> = (1..=24).map(|depth| vec!["s"; depth].join("/")).collect();
    let mut rows: Vec<Row> = paths.iter().map(|path| supervisor(path, "one_for_one", 60)).collect();
    rows.push(service(&format!("{}/deep", paths[23]), State::Up, 4211, 60));
    let page = render(&rows, false, Style::plain(true));
    assert!(page.contains("● deep") && page.contains("4211"), "{page}");
}

#[test]
fn the_page_adapts_to_the_width_of_the_terminal() {
    let long = "killed by SIGKILL, 4 times in 10m, which is more than the limit allows";
    let rows = [
        supervisor("t", "one_for_one", DAYS),
        Row { reason: Some("exit 1".to_owned()), ..service("t/db", State::Up, 4211, 60) },
        Row { reason: Some(long.to_owned()), ..service("t/web", State::Parked, 0, 3) },
    ];

    let line = |columns, name: &str| {
        let text = page(&Page {
            problems: &[],
            rows: &typed(&rows),
            conditions: &conditions(&rows),
            host: "gas01",
            daemon: "woodward 0.1",
            leftover_processes: None,
            columns,
            now: NOW,
            zone: 0,
            show_all: false,
            has_other_trees: false,
            style: Style::plain(true),
        });
        assert!(text.lines().all(|line| width(line) <= columns), "{text}");
        text.lines().find(|line| line.contains(name)).expect("the row is shown").to_owned()
    };

    assert!(line(160, "! web").ends_with(long));
    for columns in [40, 60, 79] {
        let db = line(columns, "● db");
        assert!(db.contains("4211") && db.ends_with("exit 1"), "{db}");
        assert!(!line(columns, "! web").contains("parked"));
    }
}
