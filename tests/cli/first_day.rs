//! Tests what a new user tries first: acting on several services, running in the background, shutting down,
//! and looking at the past.

use std::process::Output;

use super::{TREE, check};
use crate::support::bed::{Bed, kill};

#[test]
fn several_are_meant_by_a_pattern_and_all_by_a_flag() {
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
fn who_went_along_is_not_restarted_twice() {
    let bed = Bed::up(TREE);
    let before = bed.generation("t/pair/second");
    let output =
        check(&bed, &["restart", "first", "second"], 0, &["restarting t/pair/first also restarts: second"]);
    assert_eq!(output.matches("second  starting").count(), 1, "{output}");
    assert!(bed.generation("t/pair/second") > before);
    bed.stop();
}

#[test]
fn shutdown_ends_everything_and_woodward_itself() {
    let mut bed = Bed::up(TREE);
    check(&bed, &["shutdown", "nobody"], 64, &["cannot shut down nobody", "woodward status"]);
    let pid = bed.pid("t/web");
    check(&bed, &["shutdown"], 0, &["stopped after", "t: stopped; woodward has exited"]);
    assert_eq!(bed.wait_for_the_end().code(), Some(0));
    assert!(!crate::support::bed::lives(pid));
    check(&bed, &["why", "--state", &state(&bed)], 69, &["not running", "t"]);
}

fn state(bed: &Bed) -> String {
    bed.path().join("state").display().to_string()
}

/// Runs `woodward run --detach` in the test directory.
fn detached(bed: &Bed, tree: &str) -> Output {
    let file = bed.write("tree.toml", tree);
    let mut command = bed.command();
    command.args(["run", "--detach", "--state", &state(bed), "--socket"]).arg(bed.socket()).arg(file);
    command.output().expect("the program can be started")
}

#[test]
fn in_the_background_it_returns_when_all_is_up_or_says_why_not() {
    let bed = Bed::new();
    let out = detached(&bed, TREE);
    let output = String::from_utf8_lossy(&out.stdout);
    assert!(out.status.success() && output.contains("everything is up"), "{out:?}");
    assert_eq!(bed.state("t/web"), "up");
    let log = bed.find("woodward.log");
    assert!(output.contains(&log.display().to_string()), "{output}");
    check(&bed, &["shutdown"], 0, &[]);
    assert_eq!(bed.leftovers(), [] as [String; 0]);

    let out = detached(&bed, "id = \"t\"\nintensity = 0\n[[child]]\nid = \"a\"\ncommand = \"false\"\n");
    let output = String::from_utf8_lossy(&out.stderr).into_owned();
    assert_eq!(out.status.code(), Some(1), "{out:?}");
    assert!(output.contains("t/a") && output.contains("exit 1"), "{output}");

    let out = detached(&bed, "id = \"t\"\n[[child]]\nid = \"a\"\n");
    assert_eq!(out.status.code(), Some(78), "{out:?}");
}

#[test]
fn what_does_not_run_can_be_forgotten_and_nothing_else() {
    let mut bed = Bed::up(TREE);
    let state = state(&bed);
    check(
        &bed,
        &["forget", "t", "--state", &state],
        1,
        &["cannot forget t: it is running", "woodward shutdown t"],
    );
    bed.kill_keeper();
    bed.wait("the daemon to end with its keeper", |bed| bed.client(&["status"]).status.code() == Some(69));
    check(&bed, &["forget", "t", "--state", &state], 1, &["3 processes are still running", "woodward sweep"]);
    bed.run(&[bed.path().join("tree.toml")]);
    bed.wait_until_up();
    kill(bed.daemon(), libc::SIGTERM);
    bed.wait_for_the_end();
    check(&bed, &["forget", "nobody", "--state", &state], 64, &["no tree of that name has a history"]);
    check(&bed, &["forget", "t", "--state", &state], 0, &["deleted the history of t"]);
    let output = check(&bed, &["status", "--state", &state], 69, &["cannot reach a daemon"]);
    assert!(!output.contains("t: not running"), "{output}");
}

#[test]
fn what_is_left_of_a_tree_whose_file_is_gone_is_swept_by_its_name() {
    let mut bed = Bed::up(TREE);
    let state = state(&bed);
    bed.kill_keeper();
    bed.wait("the daemon to end with its keeper", |bed| bed.client(&["status"]).status.code() == Some(69));
    std::fs::remove_file(bed.path().join("tree.toml")).expect("a file can be removed");
    let output = check(&bed, &["forget", "t", "--state", &state], 1, &["3 processes are still running"]);
    assert!(output.contains(&format!("woodward sweep t --state {state}` to stop them")), "{output}");
    check(&bed, &["sweep", "t", "--state", &state], 0, &["3 processes stopped"]);
    check(&bed, &["forget", "t", "--state", &state], 0, &["deleted the history of t"]);
}

#[test]
fn a_restart_says_that_the_file_was_edited() {
    let bed = Bed::up(TREE);
    let output = check(&bed, &["restart", "web"], 0, &["t/web is up"]);
    assert!(!output.contains("hint"), "{output}");
    bed.write("tree.toml", &TREE.replace("1000", "2000"));
    check(&bed, &["restart", "web"], 0, &["t/web is up", "command, tree.toml:", "woodward apply"]);
    bed.ask(&["apply"]);
    let output = check(&bed, &["restart", "web"], 0, &["t/web is up"]);
    assert!(!output.contains("hint"), "{output}");
    bed.stop();
}

#[test]
fn why_without_a_path_is_about_what_happened_last() {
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
fn who_waits_in_vain_is_told_so() {
    let bed = Bed::up(TREE);
    bed.ask(&["stop", "web"]);
    check(&bed, &["is-up", "--wait", "10m"], 1, &["not everything is up: t/web", "stopped by"]);
    bed.stop();
}

#[test]
fn the_reason_is_that_of_the_last_restart() {
    let bed = Bed::up(TREE);
    let before = bed.generation("t/pair/first");
    kill(bed.pid("t/pair/first"), libc::SIGKILL);
    bed.wait("another one", |bed| bed.generation("t/pair/first") > before);
    bed.wait_until_up();
    assert_eq!(bed.row("t/pair/first")["reason"], "killed by SIGKILL");
    bed.ask(&["restart", "pair"]);
    let reason = |path: &str| bed.row(path)["reason"].as_str().unwrap_or_default().to_owned();
    assert!(reason("t/pair").starts_with("restarted by "), "{}", reason("t/pair"));
    assert_eq!(reason("t/pair/first"), "restarted with pair");
    bed.stop();
}

#[test]
fn what_goes_into_the_background_is_named() {
    let tree = "id = \"t\"\n[[child]]\nid = \"a\"\nkind = \"oneshot\"\ncommand = [\"sh\", \"-c\", \"sleep 1000 &\"]\n";
    let bed = Bed::up(tree);
    check(
        &bed,
        &["why", "a"],
        0,
        &["its background processes were killed", "killed its background processes: ", "foreground"],
    );
    check(&bed, &["status"], 0, &["went into the background"]);
    let file = bed.path().join("tree.toml").display().to_string();
    check(&bed, &["check", &file], 0, &["sh goes into the background", "without the final &"]);
    bed.stop();
}
