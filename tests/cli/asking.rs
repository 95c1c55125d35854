//! Tests the read-only commands: status, why, logs, events and is-up.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use serde_json::Value;

use super::{TREE, check};
use crate::support::bed::{Bed, kill};

#[test]
fn status_shows_the_tree() {
    let bed = Bed::up(TREE);
    let version =
        concat!("woodward ", env!("CARGO_PKG_VERSION_MAJOR"), ".", env!("CARGO_PKG_VERSION_MINOR"));
    let page =
        check(&bed, &["status"], 0, &["t on ", "running, 3 of 3 up", version, "rest_for_one"]);
    assert!(page.lines().all(|line| line.chars().count() <= 80), "{page}");
    assert!(page.contains(&bed.pid("t/web").to_string()), "{page}");
    check(&bed, &["status", "pair"], 0, &["t/pair on ", "first", "second"]);
    let one = check(
        &bed,
        &["status", "web"],
        0,
        &["t/web: up for", "command", "sleep 1000", "permanent"],
    );
    assert!(
        one.contains("last lines (woodward logs t/web)") && one.contains("listening on port 80"),
        "{one}"
    );
    bed.stop();
}

#[test]
fn status_json_has_every_key_of_every_row() {
    let bed = Bed::up(TREE);
    let rows = bed.status();
    let paths: Vec<&str> = rows.iter().filter_map(|row| row["path"].as_str()).collect();
    assert_eq!(paths, ["t", "t/web", "t/pair", "t/pair/first", "t/pair/second"]);
    for row in &rows {
        for key in "path kind state pid generation restarts since reason held next exit".split(' ')
        {
            assert!(row.get(key).is_some(), "no {key} in {row}");
        }
    }
    let some: Vec<Value> =
        serde_json::from_str(&bed.client_ok(&["status", "--json", "pair"])).expect("JSON");
    assert_eq!(some.len(), 3);
    bed.stop();
}

#[test]
fn a_crash_appears_in_status_events_and_why() {
    let bed = Bed::up(TREE);
    let (pid, before) = (bed.pid("t/pair/first"), bed.generation("t/pair/second"));
    kill(pid, libc::SIGKILL);
    bed.wait("both again", |bed| {
        bed.generation("t/pair/second") > before && bed.state("t/pair") == "up"
    });
    bed.wait_until_up();
    check(&bed, &["status"], 0, &["killed by SIGKILL", "restarted with first", "1 of "]);
    let killed = format!("pid {pid}");
    check(&bed, &["events"], 0, &["t/pair/first", "ended: SIGKILL", "rest_for_one", &killed]);
    check(&bed, &["why", "second"], 0, &["t/pair/second", "t/pair/first", "SIGKILL"]);
    check(&bed, &["status", "first"], 0, &["last runs:", "SIGKILL, not sent by", "restarts"]);
    let facts = bed.client_ok(&["events", "--json", "first"]);
    let kinds: Vec<String> = facts
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).expect("a fact is JSON"))
        .filter_map(|fact| fact["kind"].as_str().map(str::to_owned))
        .collect();
    assert!(
        kinds.iter().any(|kind| kind == "ended") && kinds.iter().any(|kind| kind == "restart"),
        "{kinds:?}"
    );
    bed.stop();
}

#[test]
fn logs_of_several_services_are_prefixed_with_their_paths() {
    let bed = Bed::up(TREE);
    bed.wait("the lines", |bed| bed.client_ok(&["logs"]).lines().count() == 2);
    let all = bed.client_ok(&["logs"]);
    assert!(all.contains(" t/web: listening on port 80\n"), "{all}");
    assert!(all.contains(" t/pair/first: first is here\n"), "{all}");
    let one = bed.client_ok(&["logs", "web"]);
    assert!(one.ends_with(" listening on port 80\n") && !one.contains("t/web"), "{one}");
    assert_eq!(bed.client_ok(&["logs", "-n", "0"]), "");
    bed.stop();
}

#[test]
fn following_exits_when_the_daemon_exits() {
    let mut bed = Bed::up(TREE);
    let follow = |args: &[&str]| {
        let mut command = bed.command();
        let child = command.args(args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        child.expect("the program can be started")
    };
    let (mut lines, mut facts) = (follow(&["logs", "-f", "first"]), follow(&["events", "-f"]));
    let mut reader = BufReader::new(lines.stdout.take().expect("it is piped"));
    let mut line = String::new();
    reader.read_line(&mut line).expect("what there is comes first");
    assert!(line.contains("first is here"), "{line}");
    let mut told = BufReader::new(facts.stdout.take().expect("it is piped")).lines();
    assert!(matches!(told.next(), Some(Ok(_))), "it has reached the daemon");
    bed.client_ok(&["restart", "first"]);
    line.clear();
    reader.read_line(&mut line).expect("new events are printed");
    assert!(line.contains("first is here"), "{line}");
    kill(bed.keeper_pid(), libc::SIGTERM);
    assert_eq!(bed.wait_for_exit().code(), Some(0));
    assert_eq!(lines.wait().expect("it can be waited for").code(), Some(75));
    assert!(told.any(|line| line.is_ok_and(|line| line.contains("ended"))));
    assert_eq!(facts.wait().expect("it can be waited for").code(), Some(75));
}

#[test]
fn logs_follow_starts_with_only_the_requested_last_lines() {
    let mut bed = Bed::up(TREE);
    bed.wait("the lines", |bed| bed.client_ok(&["logs"]).lines().count() == 2);
    bed.client_ok(&["restart", "web"]);
    bed.wait("the last line", |bed| bed.client_ok(&["logs"]).lines().count() == 3);
    let mut follower = bed.command();
    let follower = follower.args(["logs", "-f", "-n", "1"]).stdout(Stdio::piped()).spawn();
    let mut follower = follower.expect("the program can be started");
    let mut lines = BufReader::new(follower.stdout.take().expect("it is piped")).lines();
    let mut is_of_web =
        || lines.next().and_then(Result::ok).is_some_and(|line| line.contains(" t/web: "));
    assert!(is_of_web(), "the last line");
    bed.client_ok(&["restart", "web"]);
    assert!(is_of_web(), "the next line");
    kill(bed.keeper_pid(), libc::SIGTERM);
    assert_eq!(bed.wait_for_exit().code(), Some(0));
    assert_eq!(follower.wait().expect("it can be waited for").code(), Some(75));
}

#[test]
fn logs_follow_continues_after_an_apply_redirects_the_output() {
    let tree = |keys: &str| {
        let command = r#"command = ["sh", "-c", "echo here; exec sleep 1000"]"#;
        format!("id = \"t\"\n[[child]]\nid = \"a\"\n{command}\n{keys}")
    };
    let mut bed = Bed::up(&tree(""));
    let file =
        std::fs::File::create(bed.path().join("followed")).expect("a file of the bed can be made");
    let mut follower =
        bed.command().args(["logs", "-f", "a"]).stdout(file).spawn().expect("it can be started");
    let seen = |times| move |bed: &Bed| bed.read("followed").matches("here\n").count() == times;
    bed.wait("the line", seen(1));
    // After the apply, its lines are numbered from 1 again.
    bed.write("tree.toml", &tree("output = { file = \"a.log\" }\n"));
    bed.client_ok(&["apply"]);
    bed.wait("the line again", seen(2));
    kill(bed.keeper_pid(), libc::SIGTERM);
    assert_eq!(bed.wait_for_exit().code(), Some(0));
    assert_eq!(follower.wait().expect("it can be waited for").code(), Some(75));
}

#[test]
fn is_up_reports_through_its_exit_code() {
    let bed = Bed::up(TREE);
    assert_eq!(check(&bed, &["is-up"], 0, &[]), "");
    bed.client_ok(&["stop", "web"]);
    check(&bed, &["is-up"], 1, &["not everything is up: t/web", "woodward why t/web"]);
    assert_eq!(bed.client(&["is-up"]).stdout, b"");
    check(&bed, &["is-up", "pair"], 0, &[]);
    check(&bed, &["is-up", "--json"], 1, &["{\"up\":false,\"missing\":[\"t/web\"]}"]);
    bed.stop();
}

#[test]
fn is_up_waits_for_the_daemon_to_start() {
    let mut bed = Bed::new();
    let file = bed.write("tree.toml", TREE);
    let mut waits =
        bed.command().args(["is-up", "--wait", "60s"]).spawn().expect("it can be started");
    bed.run(&[file]);
    assert_eq!(waits.wait().expect("it can be waited for").code(), Some(0));
    assert_eq!(bed.state("t/web"), "up");
    bed.stop();
}

#[test]
fn why_prints_no_restart_budget_without_a_crash() {
    let bed = Bed::up("id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'\n");

    assert!(!bed.client_ok(&["why", "a"]).contains(" crash"));
    assert!(bed.client_ok(&["why", "a", "--json"]).contains(" crash"));
    bed.stop();
}

#[test]
fn the_last_known_state_outlives_the_daemon() {
    let mut bed = Bed::up(TREE);
    kill(bed.keeper_pid(), libc::SIGTERM);
    bed.wait_for_exit();
    let state = bed.path().join("state").to_str().expect("UTF-8").to_owned();
    check(
        &bed,
        &["status", "--state", &state],
        69,
        &["t: not running", "no processes left", "last seen"],
    );
    check(&bed, &["events", "--state", &state, "web"], 69, &["t/web", "started", "not running"]);
    check(&bed, &["why", "--state", &state, "web"], 69, &["not running", "t/web"]);
}

#[test]
fn the_history_answers_without_a_hint_although_the_socket_is_in_the_environment() {
    let mut bed = Bed::new();
    let (run, state) = (bed.path().join("run"), bed.path().join("kept"));
    bed.settings(&format!("runtime_directory = {run:?}\nstate_directory = {state:?}\n"));
    bed.write("t.toml", "id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'\n");
    bed.client_ok(&["run", "-d", "t.toml"]);
    bed.client_ok(&["shutdown"]);

    for (command, answer) in
        [(&["why", "a"][..], "t/a was stopped"), (&["incidents"], "1 incident")]
    {
        let output = check(&bed, command, 69, &[answer]);
        assert!(!output.contains("hint:"), "{output}");
    }
}
