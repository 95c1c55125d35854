//! Tests the list of open problems, its silences, and that planned work is not announced.

use std::process::Command;

use serde_json::Value;

use crate::support::bed::{Bed, write_program};
use crate::support::daemon::kill_the_daemon;
use crate::support::wait;

const TREE: &str = r#"id = "t"
[[child]]
id = "db"
command = "sleep 1000"
limit = { intensity = 0 }
[[child]]
id = "web"
command = "sleep 1001"
limit = { intensity = 0 }
"#;

/// Starts a tree whose alerts [`messages`] returns.
pub(crate) fn start(settings: &str, tree: &str) -> Bed {
    let mut bed = Bed::new();
    let program = bed.path().join("alert");
    write_program(&program, &format!("#!/bin/sh\ncat >>{}\n", bed.write("messages", "").display()));

    bed.settings(&format!("alert_command = \"{}\"\n{settings}", program.display()));
    bed.write("tree.toml", tree);
    bed.run(&["tree.toml"]);

    bed
}

pub(crate) fn messages(bed: &Bed) -> Vec<Value> {
    bed.read("messages").lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

/// Waits for a message whose subject contains `text`.
pub(crate) fn message(bed: &Bed, text: &str) -> Value {
    let deadline = wait::Deadline::normal();
    loop {
        if let Some(found) =
            messages(bed).into_iter().find(|it| it["subject"].to_string().contains(text))
        {
            return found;
        }
        deadline
            .pause(|| format!("waiting for the subject {text:?} in:\n{}", bed.read("messages")));
    }
}

/// Returns the response of `/v1/problems`, or `null` if the daemon does not answer.
pub(crate) fn list(bed: &Bed) -> Value {
    let mut curl = Command::new("curl");
    curl.args(["-s", "--noproxy", "*", "--unix-socket"])
        .arg(bed.socket())
        .arg("http://localhost/v1/problems");

    serde_json::from_slice(&curl.output().expect("curl runs").stdout).unwrap_or_default()
}

fn wait_for_event(bed: &Bed, kind: &str) {
    bed.wait(kind, |bed| bed.client_ok(&["events", "--json"]).contains(kind));
}

#[test]
fn the_list_exists_without_an_alert_channel() {
    let bed = Bed::up(TREE);
    bed.client_ok(&["signal", "db", "KILL"]);
    bed.wait("the failure", |bed| bed.state("t/db") == "parked");

    let problem = list(&bed)["problems"][0].clone();
    assert_eq!(
        [&problem["path"], &problem["kind"], &problem["severity"]],
        ["t/db", "parked", "critical"]
    );
    wait_for_event(&bed, "problem_opened");

    bed.client_ok(&["start", "db"]);
    wait_for_event(&bed, "problem_closed");
    assert_eq!(list(&bed)["problems"], serde_json::json!([]));
    bed.stop();
}

#[test]
fn a_silence_survives_a_crash_and_a_reboot_and_what_is_open_at_its_end_is_announced() {
    let mut bed = start("", TREE);
    bed.wait_until_up();
    let output = bed.client_ok(&["silence", "db", "--for", "2h", "-m", "mirror cleaning"]);
    assert!(output.starts_with("t/db: silenced until "), "{output}");

    kill_the_daemon(&bed);
    bed.wait("the next daemon", |bed| list(bed)["silences"][0]["path"] == "t/db");
    bed.client_ok(&["shutdown"]);
    bed.wait_for_exit();
    let _ = std::fs::remove_dir_all(bed.path().join("state/t/run"));
    bed.run(&["tree.toml"]);
    bed.wait_until_up();

    bed.client_ok(&["signal", "db", "KILL"]);
    bed.client_ok(&["signal", "web", "KILL"]);
    message(&bed, "t/web is parked");
    assert!(!bed.read("messages").contains("t/db"));
    assert_eq!(list(&bed)["problems"][1]["silence"]["text"], "mirror cleaning");

    bed.client_ok(&["silence", "db", "--for", "1s"]);
    assert_eq!(message(&bed, "t/db is parked")["severity"], "critical");
    assert_eq!(list(&bed)["silences"], serde_json::json!([]));
    bed.stop();
}

#[test]
fn a_silence_needs_a_known_path_and_a_limited_time() {
    let bed = Bed::up(TREE);
    bed.client_ok(&["silence", "--all", "--for", "1h"]);

    for (arguments, code, text) in [
        (&["db"][..], 64, "--for"),
        (&["--for", "1h"], 64, "PATH"),
        (&["db", "--for", "0s"], 64, "from 1 second to 30 days"),
        (&["db", "--for", "721h"], 64, "from 1 second to 30 days"),
        (&["dbb", "--for", "1h"], 64, "no such path"),
        (&["db", "--end"], 1, "woodward silence --all --end"),
    ] {
        let output = bed.client(&[&["silence"], arguments].concat());
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(text), "{output:?}");
    }

    bed.client_ok(&["silence", "db", "--for", "1h"]);
    assert!(bed.client_ok(&["silence", "db", "--end"]).contains("woodward silence --all --end"));

    assert!(bed.client_ok(&["silence", "--all", "--end"]).contains("the silence has ended"));
    assert_eq!(bed.client_ok(&["silence", "db", "--end"]), "t/db: not silenced\n");
    bed.stop();
}

#[test]
fn no_rollback_is_advised_if_the_only_live_revision_is_the_same() {
    let tree = "id = 't'\n[[child]]\nid = 'web'\nready.log = 'ready'\n\
                command = ['sh', '-c', '[ ! -e ${dir}/broken ] && echo ready && exec sleep 1001']\n";
    let bed = start("", tree);
    bed.wait_until_up();
    bed.client_ok(&["is-up", "--wait", "10m"]);
    bed.write("broken", "");

    for (text, is_advised) in [(&*tree.replace("1001", "1002"), true), (tree, false)] {
        bed.write("tree.toml", text);
        let failed = bed.client(&["apply"]);
        assert_eq!(failed.status.code(), Some(1), "{failed:?}");
        assert_eq!(
            String::from_utf8_lossy(&failed.stderr).contains("rollback"),
            is_advised,
            "{failed:?}"
        );

        let next_step = if is_advised { "woodward rollback t" } else { "woodward why t/web" };
        bed.wait(next_step, |bed| list(bed)["problems"][0]["next_step"] == next_step);
    }
    bed.stop();
}

#[test]
fn the_alert_for_a_failed_deploy_advises_a_rollback_and_is_repeated() {
    let bed = start("alert_repeat_every = \"1s\"\n", TREE);
    bed.wait_until_up();
    bed.write("tree.toml", &TREE.replace("\"sleep 1001\"", "\"false\"\nready.log = \"never\""));
    assert!(!bed.client(&["apply"]).status.success());

    let alert = message(&bed, "after the deploy of revision 2");
    assert_eq!(alert["problems"][0]["command"], "woodward rollback t");
    assert!(!alert["text"].to_string().contains("woodward start"), "{alert}");
    assert!(alert["why"].to_string().contains("restore any code that was replaced"), "{alert}");
    assert_eq!(message(&bed, "Still open: t/web")["severity"], "critical");
    let why = bed.client_ok(&["why", "t/web"]);
    assert!(why.contains("woodward rollback t") && !why.contains("woodward start"), "{why}");
    assert!(why.contains("after restoring any replaced code"), "{why}");

    bed.client_ok(&["rollback", "t"]);
    assert_eq!(bed.state("t/web"), "up");
    bed.stop();
}

#[test]
fn a_deploy_is_blamed_for_the_crash_of_a_service_that_was_only_degraded() {
    let health = "health = { exec = 'test ! -e slow', every = '200ms', misses = 1000 }\n";
    let tree = format!("{TREE}{health}");
    let bed = Bed::up(&tree);
    bed.write("slow", "");
    bed.wait("web to be degraded", |bed| bed.row("t/web")["condition"] == "degraded");
    // The request makes the daemon notice the fault, which is too young for a problem.
    assert_eq!(list(&bed)["problems"], serde_json::json!([]));

    bed.write("tree.toml", &tree.replace("\"sleep 1001\"", "\"false\"\nready.log = \"never\""));
    assert!(!bed.client(&["apply"]).status.success());

    bed.wait("the advice", |bed| list(bed)["problems"][0]["next_step"] == "woodward rollback t");
    bed.stop();
}

#[test]
fn a_failure_while_an_apply_waits_is_not_blamed_on_the_deploy() {
    let tree = TREE.replace(
        "\"sleep 1000\"",
        "\"sleep 1000\"\nbusy = { file = 'working', max = '1h', every = '50ms' }",
    );
    let bed = Bed::up(&tree);
    bed.write("working", "");
    bed.wait("db to be busy", |bed| bed.row("t/db")["busy"] == true);

    bed.write(
        "tree.toml",
        &tree.replace("sleep 1000", "sleep 1002").replace("\"sleep 1001\"", "\"false\""),
    );
    bed.client_ok(&["apply", "--no-wait"]);
    bed.wait("the apply to wait", |bed| bed.row("t/db")["delayed"].is_object());
    bed.client_ok(&["signal", "t/web", "KILL"]);
    wait_for_event(&bed, "problem_opened");

    std::fs::remove_file(bed.path().join("working")).expect("the file exists");
    bed.wait("the new revision to fail", |bed| bed.client_ok(&["revisions"]).contains("failed"));
    bed.wait("web to be parked", |bed| bed.row("t/web")["state"] == "parked");

    let problem = &list(&bed)["problems"][0];
    assert_eq!(problem["summary"], "t/web is parked");
    assert_eq!(problem["next_step"], "woodward why t/web");
    bed.stop();
}

#[test]
fn the_next_step_for_a_parked_pool_leads_to_its_repair() {
    let tree = "id = 't'\n[[child]]\nid = 'pool'\nstrategy = 'simple_one_for_one'\nintensity = 0\nexhausted = 'park'\n\
                [child.template]\nid = 'i'\ncommand = ['sleep', '${arg.time}']\n";
    let bed = Bed::up(tree);
    bed.client_ok(&["start", "t/pool", "--arg", "time=1000"]);

    bed.client_ok(&["signal", "t/pool/i#1", "KILL"]);
    bed.wait("the problem", |bed| list(bed)["problems"][0]["kind"] == "parked");

    assert_eq!(list(&bed)["problems"][0]["next_step"], "woodward why t/pool");
    let why = bed.client_ok(&["why", "t/pool"]);
    assert!(why.contains("woodward restart t/pool"), "{why}");
    bed.stop();
}

#[test]
fn a_crash_loop_that_is_parked_later_takes_on_that_kind() {
    let tree = "id = 't'\n[[child]]\nid = 'driver'\nbackoff = false\nrestart_prevent_exit_status = [3]\n\
                limit = { intensity = 1000, period = '1s', exhausted = 'park' }\n\
                command = ['sh', '-c', 'sleep 0.5; [ -e ${dir}/dead ] && exit 3; exit 1']\n";
    let bed = start("", tree);
    assert_eq!(message(&bed, "t/driver")["kind"], "restart");

    bed.write("dead", "");
    assert_eq!(message(&bed, "t/driver is parked")["kind"], "parked");
    assert_eq!(list(&bed)["problems"][0]["kind"], "parked");
    assert!(bed.client_ok(&["metrics"]).contains("path=\"t/driver\",kind=\"parked\""));
    bed.stop();
}

#[test]
fn a_shutdown_does_not_end_a_problem_or_its_acknowledgement() {
    let tree = "id = 't'\n[[child]]\nid = 'slow'\nshutdown = '1h'\nready.log = 'ready'\n\
                command = ['sh', '-c', 'trap : TERM; echo ready; until [ -e ${dir}/go ]; do sleep 0.2; done']\n\
                [[child]]\nid = 'db'\ncommand = 'sleep 1000'\nlimit.intensity = 0\n";
    let mut bed = Bed::up(tree);
    bed.client_ok(&["signal", "db", "KILL"]);
    wait_for_event(&bed, "problem_opened");
    bed.client_ok(&["silence", "db", "--for", "1h"]);

    bed.client_ok(&["shutdown", "--no-wait"]);
    bed.wait("the shutdown", |bed| bed.state("t/slow") == "stopping");
    let problem = &list(&bed)["problems"][0];
    assert!(problem["recovering"] == false && problem["silence"].is_object(), "{problem}");

    bed.write("go", "");
    bed.wait_for_exit();
}

#[test]
fn why_names_the_give_up_before_the_last_start() {
    let mut bed =
        Bed::up("id = 't'\nintensity = 0\n[[child]]\nid = 'db'\ncommand = 'sleep 1000'\n");
    bed.client(&["signal", "db", "KILL"]);
    bed.wait_for_exit();
    bed.run(&["tree.toml"]);
    bed.wait_until_up();

    for path in ["t", "t/db"] {
        let why = bed.client_ok(&["why", path, "--json"]);
        assert!(why.contains("before this start, t gave up because of t/db"), "{why}");
    }
    bed.stop();
}

#[test]
fn the_parked_instances_of_a_pool_are_one_problem_for_each_cause() {
    let child =
        |id: &str, keys: &str| format!("[[child]]\nid = '{id}'\nlimit.intensity = 0\n{keys}\n");
    let pool =
        child("w${n}", "each.n = 4\ncommand = ['sh', '-c', 'test ${n} = 3 && exit 2; exit 1']");
    let other = child("other", "command = 'false'");
    let bed = start("", &format!("id = 't'\norder = 'dependencies'\n{pool}{other}"));

    bed.wait("three problems", |bed| {
        let status = String::from_utf8_lossy(&bed.client(&["status"]).stdout).into_owned();
        let names_two = |line: &str| line.contains("also down") && line.matches("t/w").count() == 2;
        status.contains("\n3 problems:") && status.lines().any(names_two)
    });
    bed.stop();
}
