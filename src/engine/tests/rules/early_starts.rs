//! In an apply, a start waits only for the stops that concern it.

use crate::play::ScriptRunner;

/// Applies a tree in which `KEY` changes, `OLD` lines are removed and `NEW` lines are added. Each
/// step has inputs and the output that they must produce.
#[track_caller]
fn check(root: &str, children: &str, boot: &str, steps: &[(&str, &str)]) {
    let tree = |left_out: &str, key: &str| {
        let lines: Vec<&str> =
            children.split("; ").filter(|line| !line.contains(left_out)).collect();
        let children = lines.join("\n").replace("OLD", "").replace("NEW", "").replace("KEY", key);
        format!("supervisor t {root}\n{children}")
    };
    let mut stage = ScriptRunner::new(&tree("NEW", ""));
    stage.add_plan("new", &tree("OLD", "key=1"));
    boot.split(", ").chain(["apply of new"]).for_each(|input| stage.input(input));
    stage.take_output();

    for (inputs, expected) in steps {
        inputs.split(", ").for_each(|input| stage.input(input));
        assert_eq!(stage.take_output(), *expected, "{root}: {inputs}");
    }
}

const LISTED: &str = "contains_failures";
const GRAPH: &str = "contains_failures order=dependencies";
const PAIR: &str = "worker t/slow KEY shutdown=60000; worker t/web KEY";

/// Returns the step in which `web` stops. In listed order, only then is it the turn of `slow`.
fn web_stops(root: &str) -> (&'static str, &'static str) {
    ("web exit 0", if root.contains("dependencies") { "" } else { "ask slow 60000" })
}

#[test]
fn an_unrelated_service_starts_beside_a_slow_stop() {
    for root in [LISTED, GRAPH] {
        let steps = [
            web_stops(root),
            ("at 1000, web started", "start web"),
            ("at 50000, slow exit 0, slow started", "start slow, reply ok"),
        ];
        check(root, PAIR, "boot", &steps);
    }
}

#[test]
fn a_new_service_waits_only_for_the_removed_one() {
    for root in [LISTED, GRAPH] {
        let children = "worker t/slow KEY shutdown=60000; worker t/web OLD; worker t/next NEW";
        check(
            root,
            children,
            "boot",
            &[("at 3000", ""), web_stops(root), ("at 4000", "start next")],
        );
    }
}

#[test]
fn related_services_and_otp_semantics_wait_for_the_stop() {
    for (root, children) in [
        ("", PAIR),
        ("contains_failures strategy=rest_for_one", PAIR),
        ("contains_failures strategy=one_for_all order=dependencies", PAIR),
    ] {
        check(root, children, "boot", &[web_stops(root), ("at 50000", "")]);
    }
    check(
        GRAPH,
        &format!("{PAIR} after=slow"),
        "boot",
        &[("web exit 0, at 50000", "ask slow 60000")],
    );
}

#[test]
fn a_one_shot_and_what_follows_it_wait_for_all_stops() {
    for (root, after) in [(LISTED, ""), (GRAPH, "after=migrate")] {
        let children = format!("worker t/migrate KEY oneshot restart=transient; {PAIR} {after}");
        check(root, &children, "boot, migrate exit 0", &[web_stops(root), ("at 50000", "")]);
    }
}

#[test]
fn a_nested_service_is_not_restarted_under_a_stopping_dependent() {
    let children = "supervisor t/s; worker t/s/db KEY; worker t/slow KEY shutdown=60000 after=s; worker t/web KEY";
    check(GRAPH, children, "boot", &[("web exit 0, at 50000", "start web")]);
}

#[test]
fn a_start_that_fails_beside_a_stop_gets_exactly_one_more_try() {
    for failure in ["web failed", "web started, web exit 1", "web started, at 3000, web exit 1"] {
        let early = format!("at 1000, {failure}, at 50000");
        for (root, end) in [
            (LISTED, "start slow, start web, parked web, reply ok"),
            (GRAPH, "start slow, start web, reply ok, parked web"),
        ] {
            let steps = [
                web_stops(root),
                (&early, "start web"),
                ("slow exit 0, slow started, web failed", end),
            ];
            check(root, PAIR, "boot", &steps);
        }
    }
}

#[test]
fn the_second_try_also_covers_a_late_failure_and_a_stop_in_another_supervisor() {
    let children = "supervisor t/a contains_failures; worker t/a/slow KEY; supervisor t/b contains_failures; worker t/b/web KEY";
    let steps = [
        ("b/web exit 0, b/web started", "start b/web"),
        ("a/slow exit 0, a/slow started", "start a/slow, reply ok"),
        ("b/web exit 1, b/web failed", "start b/web, parked b/web"),
    ];
    check(LISTED, children, "boot", &steps);
}
