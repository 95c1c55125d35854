//! `status --json` has typed causes, which survive a crash of the daemon, and `status` lists the
//! problems.

use std::collections::BTreeMap;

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
    let expected =
        ["1 problem:", "t/db is parked (critical", "also down: t/app", "next: woodward "];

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

    // The daemon still answers until it has noticed that its keeper is gone.
    bed.kill_keeper();
    bed.wait("the daemon to exit", |bed| bed.client(&["status"]).status.code() == Some(69));
    check(
        &bed,
        &["status", "--state", &state],
        69,
        &["1 problem:", "(critical", "woodward has died"],
    );
    check(
        &bed,
        &["status", "t", "--state", &state],
        69,
        &["woodward has died", "next: woodward run FILE"],
    );

    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    assert!(!check(&bed, &["status", "--state", &state], 0, &[]).contains("problem"));
}

#[test]
fn a_hung_one_shot_keeps_its_age_across_a_crash_of_the_daemon() {
    let bed = Bed::started(
        "id = 't'\nchild = [{ id = 'migrate', kind = 'oneshot', command = 'sleep 1000' }]",
    );
    let since = |bed: &Bed| -> jiff::Timestamp {
        bed.row("t/migrate")["since"]
            .as_str()
            .and_then(|text| text.parse().ok())
            .expect("it is a timestamp")
    };
    bed.wait("the process", |bed| bed.row("t/migrate")["pid"].is_number());
    bed.wait("it to age", |bed| jiff::Timestamp::now().duration_since(since(bed)).as_secs() >= 2);

    let crashed = jiff::Timestamp::now();
    kill_the_daemon(&bed);
    wait_for(&bed, "t/migrate", "/state", &json!("starting"));

    assert!(since(&bed) < crashed, "{}", bed.row("t/migrate"));
}

#[test]
fn status_as_json_has_the_problems_in_its_top_row() {
    let bed = outage();

    for arguments in
        [&["status", "--json"][..], &["status", "app", "--json"], &["status", "t/a*", "--json"]]
    {
        let rows: Value = serde_json::from_str(&bed.client_ok(arguments)).expect("it is JSON");
        let problem = &rows[0]["problems"][0];

        assert_eq!(
            (&problem["path"], &problem["kind"]),
            (&json!("t/db"), &json!("parked")),
            "{rows}"
        );
    }
}

#[test]
fn a_job_whose_last_run_has_failed_does_not_count_as_up() {
    let bed = Bed::up(&format!(
        "{TREE}[[child]]\nid = 'job'\nkind = 'oneshot'\ncommand = 'false'\nschedule = {{ at = '0 0 29 2 *' }}\n"
    ));
    assert_eq!(bed.row("t")["services"], json!({"up": 3, "total": 3}));

    assert!(!bed.client(&["start", "job"]).status.success());
    wait_for(&bed, "t", "/services", &json!({"up": 2, "total": 3}));
    check(&bed, &["status"], 0, &["2 of 3 up"]);
}

#[test]
fn status_gives_the_same_causes_once_woodward_is_dead() {
    let mut bed = Bed::started(
        r#"id = "t"
        order = "dependencies"
        child = [
            { id = "limit", command = "false", limit = { intensity = 1, period = "10m", exhausted = "park" } },
            { id = "sick", command = "sleep 1000", restart = "temporary", health = { exec = "false", every = "50ms", misses = 1 } },
            { id = "declared", command = "sh -c 'exit 3'", restart = "transient", success_exit_status = [3] },
            { id = "crashed", command = "sh -c 'exit 4'", restart = "temporary" },
            { id = "missing", command = "./missing", limit = { intensity = 0, exhausted = "park" } },
            { id = "stopped", command = "sleep 1000" },
            { id = "saved", command = "sleep 1000" },
            { id = "job", kind = "oneshot", command = "false", schedule = { at = "0 0 29 2 *" } },
            { id = "group", child = [{ id = "member", command = "sleep 1000" }] },
            { id = "quitter", intensity = 0, exhausted = "park", child = [
                { id = "bystander", command = "sleep 1000" },
                { id = "culprit", command = "sleep 1000" },
            ] },
        ]"#,
    );
    for path in ["t/stopped", "t/saved", "t/group", "t/quitter"] {
        wait_for(&bed, path, "/state", &json!("up"));
    }
    bed.client_ok(&["stop", "t/stopped", "t/group", "-m", "new disk"]);
    bed.client_ok(&["stop", "t/saved", "--save"]);
    assert!(!bed.client(&["start", "job"]).status.success());
    kill(bed.pid("t/quitter/culprit"), libc::SIGKILL);
    bed.wait("every service to be down", |bed| {
        bed.status()[1..]
            .iter()
            .all(|row| ["stopped", "parked", "done"].iter().any(|it| row["state"] == *it))
    });

    let standings = |rows: &[Value]| -> BTreeMap<String, Value> {
        let standing =
            |row: &Value| (row["path"].to_string(), json!([row["cause"], row["wanted"]]));
        rows.iter().map(standing).collect()
    };
    let live = standings(&bed.status());
    bed.kill_keeper();

    let state = bed.path().join("state").display().to_string();
    let status = |bed: &Bed| bed.client(&["status", "--json", "--state", &state]);
    bed.wait("the daemon to exit", |bed| status(bed).status.code() == Some(69));
    let output = status(&bed);
    let rows: Vec<Value> = serde_json::from_slice(&output.stdout).expect("it is JSON");
    assert_eq!(standings(&rows), live);
}

#[test]
fn without_a_daemon_a_restarted_tree_keeps_its_causes_and_nothing_exits_that_never_had_a_process() {
    let mut bed =
        Bed::up(&format!("{TREE}[[child]]\nid = 'far'\nkind = 'external'\nready.exec = 'true'\n"));
    bed.client_ok(&["restart", "t"]);
    let paths = ["t", "t/far"];
    let expected = paths.map(|path| bed.row(path)["cause"].clone());
    assert_eq!(expected[0]["kind"], "restarted");

    bed.kill_keeper();
    let state = bed.path().join("state").display().to_string();
    let offline = bed.client(&["status", "--json", "--state", &state, "--socket", "none"]);
    let rows: Vec<Value> =
        serde_json::from_slice(&offline.stdout).expect("status --json is an array");
    let cause =
        |path: &str| rows.iter().find(|row| row["path"] == path).expect("a row")["cause"].clone();
    assert_eq!(paths.map(cause), expected);
}

/// Waits until `status` gives the daemon's causes from the history.
fn wait_for_same_causes_offline(bed: &Bed) {
    let causes = |rows: &[Value]| -> BTreeMap<String, Value> {
        let down = rows.iter().filter(|row| row["path"] != "t" && row["path"] != "t/busy");
        down.map(|row| (row["path"].to_string(), row["cause"].clone())).collect()
    };
    let state = bed.path().join("state").display().to_string();

    bed.wait("the same causes offline", |bed| {
        let offline = bed.client(&["status", "--json", "--state", &state, "--socket", "none"]);
        causes(&serde_json::from_slice::<Vec<Value>>(&offline.stdout).unwrap_or_default())
            == causes(&bed.status())
    });
}

#[test]
fn a_successful_job_has_no_cause_when_its_supervisor_gives_up() {
    let bed = Bed::up(
        r#"id = "t"
        child = [{ id = "group", intensity = 0, exhausted = "park", child = [
            { id = "job", kind = "oneshot", command = "sh -c 'exit 3'", success_exit_status = [3], schedule = { at = "0 0 29 2 *" } },
            { id = "culprit", command = "sleep 1000" },
        ] }]"#,
    );
    bed.client_ok(&["start", "job"]);
    kill(bed.pid("t/group/culprit"), libc::SIGKILL);
    wait_for(&bed, "t/group", "/state", &json!("parked"));

    assert_eq!(bed.row("t/group/job")["cause"], Value::Null);
    wait_for_same_causes_offline(&bed);
}

#[test]
fn offline_status_follows_a_saved_stop_that_changes_no_state() {
    let bed = Bed::up(
        r#"id = "t"
        child = [{ id = "group", intensity = 0, exhausted = "park", child = [
            { id = "motor", command = "sleep 1000" },
            { id = "culprit", command = "sleep 1000" },
        ] }]"#,
    );
    bed.client_ok(&["stop", "motor"]);
    bed.client_ok(&["stop", "motor", "--save"]);
    wait_for(&bed, "t/group/motor", "/cause/saved", &json!(true));
    wait_for_same_causes_offline(&bed);

    kill(bed.pid("t/group/culprit"), libc::SIGKILL);
    wait_for(&bed, "t/group", "/state", &json!("parked"));
    assert!(!bed.client(&["start", "motor"]).status.success());
    wait_for(&bed, "t/group/motor", "/cause/saved", &json!(false));
    wait_for_same_causes_offline(&bed);
}

#[test]
fn the_children_of_a_supervisor_with_a_saved_stop_are_not_called_manual() {
    let bed = Bed::up(
        r#"id = "t"
        child = [{ id = "group", child = [{ id = "motor", command = "sleep 1000" }] }]"#,
    );
    bed.client_ok(&["stop", "group", "--save"]);
    wait_for(&bed, "t/group", "/cause/saved", &json!(true));
    wait_for_same_causes_offline(&bed);

    assert!(!bed.client_ok(&["status", "--all"]).contains("manual start only"));
    check(&bed, &["is-up"], 0, &[]);
}

#[test]
fn offline_status_keeps_the_children_whose_events_were_rotated_away() {
    let mut bed = Bed::new();
    bed.settings("history_max_size = '64K'\nhistory_keep = 1\n");
    let services = |ids: &[&str]| -> String {
        ids.iter().map(|id| format!("[[child]]\nid = '{id}'\ncommand = 'sleep 1000'\n")).collect()
    };
    bed.write("t.toml", &format!("id = 't'\n{}", services(&["quiet", "stopped", "busy"])));
    bed.write("u.toml", &format!("id = 'u'\n{}", services(&["other"])));
    bed.run(&["t.toml", "u.toml"]);
    bed.wait_until_up();
    bed.client_ok(&["stop", "t/stopped", "-m", "new disk"]);

    let comment = "x".repeat(2000);
    bed.wait("the rotation", |bed| {
        bed.client_ok(&["restart", "t/busy", "-m", &comment]);
        ["", ".1"].iter().all(|end| {
            !bed.read(&format!("state/t/history/history.jsonl{end}")).contains("new disk")
        })
    });
    wait_for_same_causes_offline(&bed);
    bed.stop();
}

const FOLLOWING: &str = r#"id = "t"
order = "dependencies"
child = [
    { id = "db", command = "sleep 1000" },
    { id = "app", command = "sleep 1000", after = ["db"], restart_with = ["db"] },
    { id = "drive", command = "sleep 1000" },
    { id = "job", kind = "oneshot", command = "false", schedule = { at = "0 0 29 2 *" } },
]"#;

#[test]
fn offline_views_explain_a_follower_a_hold_and_a_failed_run() {
    let bed = Bed::up(FOLLOWING);
    bed.client_ok(&["stop", "db"]);
    bed.client_ok(&["hold", "drive", "--for", "1h"]);
    bed.client_ok(&["signal", "drive", "KILL"]);
    assert!(!bed.client(&["start", "job"]).status.success());
    wait_for(&bed, "t/drive", "/state", &json!("stopped"));
    wait_for(&bed, "t/app", "/cause/kind", &json!("waiting_for"));
    wait_for_same_causes_offline(&bed);

    let state = bed.path().join("state").display().to_string();
    let why = |path, text| {
        check(&bed, &["why", path, "--state", &state, "--socket", "none"], 69, &[text])
    };
    why("drive", "t/drive is not restarted: held by ");
    why("job", "exit 1; that run was started by ");
}

#[test]
fn a_parked_service_keeps_its_root_cause_once_woodward_is_dead() {
    let mut bed = outage();
    let live = bed.row("t/db")["root_cause"].clone();
    bed.kill_keeper();

    let state = bed.path().join("state").display().to_string();
    let offline = bed.client(&["status", "--json", "--state", &state, "--socket", "none"]);
    let rows: Vec<Value> =
        serde_json::from_slice(&offline.stdout).expect("status --json is an array");
    assert_eq!(live["path"], "t/db");
    assert_eq!(rows.iter().find(|row| row["path"] == "t/db").expect("a row")["root_cause"], live);
}

#[test]
fn the_start_of_a_tree_is_not_blamed_on_a_stopped_service_that_it_includes() {
    let bed = Bed::up(FOLLOWING);
    for command in [["restart", "drive"], ["stop", "db"], ["stop", "t"], ["start", "t"]] {
        bed.client_ok(&command);
    }

    check(&bed, &["why", "drive"], 0, &["t/drive was started because t was started by "]);
}
