//! Tests what a new user tries first: acting on several services, running in the background,
//! shutting down, and looking at the past.

use std::process::Output;

use super::{TREE, check};
use crate::support::bed::{Bed, kill};

#[test]
fn patterns_and_the_all_flag_select_several_services() {
    let bed = Bed::up(TREE);
    let (web, first) = (bed.generation("t/web"), bed.generation("t/pair/first"));
    check(&bed, &["restart", "t/w*"], 0, &["t/web is up"]);
    assert!(bed.generation("t/web") > web && bed.generation("t/pair/first") == first);
    check(&bed, &["restart", "x*"], 64, &["cannot find x*", "woodward status"]);
    check(&bed, &["stop", "t/*"], 0, &["t/web is stopped", "t/pair is stopped"]);
    check(&bed, &["start", "--all"], 0, &["t is up"]);
    bed.wait_until_up();
    check(&bed, &["stop", "--all"], 0, &["t is stopped"]);
    check(&bed, &["start", "--all"], 0, &["t is up"]);
    bed.wait_until_up();
    bed.stop();
}

#[test]
fn a_sibling_in_the_restart_group_is_not_restarted_twice() {
    let bed = Bed::up(TREE);
    let before = bed.generation("t/pair/second");
    let output = check(&bed, &["restart", "first", "second"], 0, &["second  restarted, up after"]);
    assert_eq!(output.matches("restarted,").count(), 2, "{output}");
    assert!(bed.generation("t/pair/second") > before);
    bed.stop();
}

#[test]
fn shutdown_stops_all_services_and_woodward() {
    let mut bed = Bed::up(TREE);
    check(&bed, &["shutdown", "nobody"], 64, &["cannot shut down nobody", "woodward status"]);
    let pid = bed.pid("t/web");
    check(&bed, &["shutdown"], 0, &["stopped after", "t: stopped; woodward has exited"]);
    assert_eq!(bed.wait_for_exit().code(), Some(0));
    assert!(!crate::support::bed::is_alive(pid));
    check(&bed, &["why", "--state", &state_directory(&bed)], 69, &["not running", "t"]);
}

fn state_directory(bed: &Bed) -> String {
    bed.path().join("state").display().to_string()
}

/// Runs `woodward run --detach` in the test directory.
fn run_detached(bed: &Bed, tree: &str) -> Output {
    let file = bed.write("tree.toml", tree);
    let mut command = bed.command();
    command
        .args(["run", "--detach", "--state", &state_directory(bed), "--socket"])
        .arg(bed.socket())
        .arg(file);
    command.output().expect("the program can be started")
}

#[test]
fn a_detached_run_returns_when_everything_is_up_or_fails() {
    let bed = Bed::new();
    let out = run_detached(&bed, TREE);
    let output = String::from_utf8_lossy(&out.stdout);
    assert!(out.status.success() && output.contains("everything is up"), "{out:?}");
    assert_eq!(bed.state("t/web"), "up");
    let log = bed.find("woodward.log");
    assert!(output.contains(&log.display().to_string()), "{output}");
    check(&bed, &["shutdown"], 0, &[]);
    assert_eq!(bed.leftovers(), [] as [String; 0]);

    let out = run_detached(
        &bed,
        "id = \"t\"\nintensity = 0\n[[child]]\nid = \"a\"\ncommand = \"false\"\n",
    );
    let output = String::from_utf8_lossy(&out.stderr).into_owned();
    assert_eq!(out.status.code(), Some(1), "{out:?}");
    assert!(output.contains("t/a") && output.contains("exit 1"), "{output}");

    let out = run_detached(&bed, "id = \"t\"\n[[child]]\nid = \"a\"\n");
    assert_eq!(out.status.code(), Some(78), "{out:?}");
}

#[test]
fn only_a_stopped_tree_can_be_forgotten() {
    let mut bed = Bed::up(TREE);
    let state = state_directory(&bed);
    check(
        &bed,
        &["forget", "t", "--state", &state],
        1,
        &["cannot forget t: it is running", "woodward shutdown t"],
    );
    bed.kill_keeper();
    bed.wait("the daemon to end with its keeper", |bed| {
        bed.client(&["status"]).status.code() == Some(69)
    });
    check(
        &bed,
        &["forget", "t", "--state", &state],
        1,
        &["3 processes are still running", "woodward sweep"],
    );
    bed.run(&[bed.path().join("tree.toml")]);
    bed.wait_until_up();
    kill(bed.keeper_pid(), libc::SIGTERM);
    bed.wait_for_exit();
    check(
        &bed,
        &["forget", "nobody", "--state", &state],
        64,
        &["no tree of that name has a history"],
    );
    check(&bed, &["forget", "t", "--state", &state], 0, &["deleted the history of t"]);
    let output = check(&bed, &["status", "--state", &state], 69, &["cannot reach a daemon"]);
    assert!(!output.contains("t: not running"), "{output}");
}

#[test]
fn sweep_finds_leftovers_by_tree_name_without_the_file() {
    let mut bed = Bed::up(TREE);
    let state = state_directory(&bed);
    bed.kill_keeper();
    bed.wait("the daemon to end with its keeper", |bed| {
        bed.client(&["status"]).status.code() == Some(69)
    });
    std::fs::remove_file(bed.path().join("tree.toml")).expect("a file can be removed");
    let output =
        check(&bed, &["forget", "t", "--state", &state], 1, &["3 processes are still running"]);
    assert!(
        output.contains(&format!("woodward sweep t --state {state}` to stop them")),
        "{output}"
    );
    check(&bed, &["sweep", "t", "--state", &state], 0, &["3 processes stopped"]);
    check(&bed, &["forget", "t", "--state", &state], 0, &["deleted the history of t"]);
}

#[test]
fn restart_hints_at_unapplied_changes_in_the_tree_file() {
    let bed = Bed::up(TREE);
    let output = check(&bed, &["restart", "web"], 0, &["t/web is up"]);
    assert!(!output.contains("hint"), "{output}");
    bed.write("tree.toml", &TREE.replace("1000", "2000"));
    check(&bed, &["restart", "web"], 0, &["t/web is up", "command, tree.toml:", "woodward apply"]);
    bed.client_ok(&["apply"]);
    let output = check(&bed, &["restart", "web"], 0, &["t/web is up"]);
    assert!(!output.contains("hint"), "{output}");
    bed.stop();
}

#[test]
fn why_without_a_path_explains_the_latest_incident() {
    let bed = Bed::up(TREE);
    check(&bed, &["why"], 0, &["t was started"]);
    let before = bed.generation("t/web");
    kill(bed.pid("t/web"), libc::SIGKILL);
    bed.wait("another web", |bed| bed.generation("t/web") > before);
    bed.wait_until_up();
    check(&bed, &["why"], 0, &["t/web was restarted because it was killed"]);
    bed.stop();
}

#[test]
fn is_up_does_not_wait_for_a_stopped_service() {
    let bed = Bed::up(TREE);
    bed.client_ok(&["stop", "web"]);
    check(&bed, &["is-up", "--wait", "10m"], 1, &["not everything is up: t/web", "stopped by"]);
    bed.stop();
}

#[test]
fn the_status_reason_describes_the_last_restart() {
    let bed = Bed::up(TREE);
    let before = bed.generation("t/pair/first");
    kill(bed.pid("t/pair/first"), libc::SIGKILL);
    bed.wait("another one", |bed| bed.generation("t/pair/first") > before);
    bed.wait_until_up();
    assert_eq!(bed.row("t/pair/first")["reason"], "killed by SIGKILL");
    bed.client_ok(&["restart", "pair"]);
    let reason = |path: &str| bed.row(path)["reason"].as_str().unwrap_or_default().to_owned();
    assert!(reason("t/pair").starts_with("restarted by "), "{}", reason("t/pair"));
    assert_eq!(reason("t/pair/first"), "restarted with pair");
    bed.stop();
}

#[test]
fn a_service_that_forks_into_the_background_is_reported() {
    let tree = "id = \"t\"\n[[child]]\nid = \"a\"\nrestart = \"transient\"\ncommand = [\"sh\", \"-c\", \"sleep 1000 &\"]\n\
                [[child]]\nid = \"b\"\ncommand = \"sleep 1000\"\n";
    let bed = Bed::started(tree);
    bed.wait("its exit", |bed| {
        String::from_utf8_lossy(&bed.client(&["status"]).stdout)
            .contains("went into the background")
    });
    check(
        &bed,
        &["why", "a"],
        0,
        &["processes were killed", "killed its background processes: ", "foreground"],
    );
    let file = bed.path().join("tree.toml").display().to_string();
    check(&bed, &["check", &file], 0, &["sh goes into the background", "without the final &"]);
    bed.stop();
}

#[test]
fn the_plan_of_a_large_tree_names_only_its_first_stops() {
    let bed = Bed::new();
    bed.write("t.toml", "id = 't'\n[[child]]\nid = 'w${n}'\neach.n = 100\ncommand = 'sleep 1000'");
    let plan = check(&bed, &["plan", "t.toml"], 0, &[]);
    let summary = plan.split_once("\nstop: ").expect("the plan has a summary of the stop").1;
    let summary = summary.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(
        summary.contains("(w99 1m30s, ") && summary.contains("w92 1m30s and 92 more)"),
        "{summary}"
    );
}

#[test]
fn the_log_of_a_detached_run_is_created_again_by_every_daemon() {
    let bed = Bed::new();
    assert!(run_detached(&bed, TREE).status.success());
    let log = bed.find("woodward.log");

    for command in [&["restart", "web"][..], &["upgrade"]] {
        std::fs::remove_file(&log).expect("the log exists");
        bed.client_ok(command);
        bed.client_ok(&["restart", "web"]);
        bed.wait("the new log", |_| {
            std::fs::read_to_string(&log).is_ok_and(|text| text.contains("t/web ready"))
        });
    }
    check(&bed, &["shutdown"], 0, &[]);
}
