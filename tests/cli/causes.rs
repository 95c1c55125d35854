//! `status --json` has typed causes, which survive a crash of the daemon, and `status` lists the problems.

use serde_json::{Value, json};

use super::check;
use crate::support::bed::{Bed, kill};
use crate::support::daemon::kill_the_daemon;

const TREE: &str = r#"
id    = "t"
order = "dependencies"

[[child]]
id      = "db"
command = "sleep 1000"
limit   = { intensity = 0, period = "10m", exhausted = "park" }

[[child]]
id      = "app"
command = "sleep 1000"
after   = ["db"]
busy    = { file = "exposing", max = "1h", every = "50ms" }
"#;

fn wait_for(bed: &Bed, path: &str, field: &str, expected: &Value) {
    bed.wait(&format!("{field} of {path} to be {expected}"), |bed| {
        bed.row(path).pointer(field) == Some(expected)
    });
}

/// Parks `t/db`, and makes `t/app` wait for it.
fn outage() -> Bed {
    let bed = Bed::up(TREE);

    kill(bed.pid("t/db"), libc::SIGKILL);
    wait_for(&bed, "t/db", "/state", &json!("parked"));
    kill(bed.pid("t/app"), libc::SIGKILL);
    wait_for(&bed, "t/app", "/cause", &json!({"kind": "waiting_for", "path": "t/db"}));

    bed
}

#[test]
fn a_waiting_service_names_its_root_cause_before_and_after_a_crash_of_the_daemon() {
    let bed = outage();
    let cause = json!({"kind": "limit_exceeded", "intensity": 0, "period": 600, "last": {"kind": "killed", "signal": 9}});
    let root = json!({"path": "t/db", "cause": cause, "planned": false});

    for _ in 0..2 {
        wait_for(&bed, "t/db", "/cause", &cause);
        wait_for(&bed, "t/app", "/root_cause", &root);
        wait_for(&bed, "t", "/root_cause", &root);
        assert_eq!(bed.row("t/app")["wanted"], "running");
        kill_the_daemon(&bed);
    }
}

#[test]
fn a_stop_is_planned_whatever_its_comment_says() {
    let bed = Bed::up(TREE);
    let comment = "gave up: exit 1, 4 times in 10m; busy";

    bed.client_ok(&["stop", "db", "-m", comment]);
    kill(bed.pid("t/app"), libc::SIGKILL);
    wait_for(&bed, "t/app", "/root_cause/path", &json!("t/db"));

    let root = &bed.row("t/app")["root_cause"];
    assert_eq!(root["planned"], true);
    assert_eq!(root["cause"]["kind"], "stopped");
    assert_eq!(root["cause"]["operator"]["text"], comment);
    assert_eq!(bed.row("t/db")["wanted"], "down");
    assert!(!check(&bed, &["status"], 0, &[]).contains("problem"));
}

#[test]
fn busy_is_a_field() {
    let bed = Bed::up(TREE);

    let file = bed.write("exposing", "");
    wait_for(&bed, "t/app", "/busy", &json!(true));

    std::fs::remove_file(file).expect("the file exists");
    bed.wait("the service to be idle", |bed| bed.row("t/app").get("busy").is_none());
}

#[test]
fn status_lists_one_problem_for_a_root_cause_without_any_alert_channel() {
    let bed = outage();
    let expected = ["1 problem:", "t/db is parked (critical", "also down: t/app", "next: woodward "];

    check(&bed, &["status"], 0, &expected);
    check(&bed, &["status", "app"], 0, &expected);
}

#[test]
fn status_lists_a_silence_of_a_healthy_tree() {
    let bed = Bed::up(TREE);

    bed.client_ok(&["silence", "db", "--for", "1h", "-m", "new disk"]);
    check(&bed, &["status"], 0, &["t/db is silenced by", "new disk"]);
}

#[test]
fn a_tree_whose_woodward_has_died_is_a_critical_problem() {
    let mut bed = Bed::up(TREE);
    let state = bed.path().join("state").display().to_string();

    bed.kill_keeper();
    check(&bed, &["status", "--state", &state], 69, &["1 problem:", "(critical", "woodward has died"]);
    check(&bed, &["status", "t", "--state", &state], 69, &["woodward has died", "next: woodward run FILE"]);

    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    assert!(!check(&bed, &["status", "--state", &state], 0, &[]).contains("problem"));
}

#[test]
fn a_hung_one_shot_keeps_its_age_across_a_crash_of_the_daemon() {
    let bed =
        Bed::started("id = 't'\nchild = [{ id = 'migrate', kind = 'oneshot', command = 'sleep 1000' }]");
    let since = |bed: &Bed| -> jiff::Timestamp {
        bed.row("t/migrate")["since"].as_str().and_then(|text| text.parse().ok()).expect("it is a timestamp")
    };
    bed.wait("the process", |bed| bed.row("t/migrate")["pid"].is_number());
    bed.wait("it to age", |bed| jiff::Timestamp::now().duration_since(since(bed)).as_secs() >= 2);

    let crashed = jiff::Timestamp::now();
    kill_the_daemon(&bed);
    wait_for(&bed, "t/migrate", "/state", &json!("starting"));

    assert!(since(&bed) < crashed, "{}", bed.row("t/migrate"));
}
