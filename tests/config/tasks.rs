//! Tests of the commands that describe a tree with tasks, which only an embedding program can run.

use std::path::Path;
use std::process::Command;

const TREE: &str = r#"
id = "site"
strategy = "one_for_all"
[[child]]
id = "driver"
command = "sleep 1000"
ready = { exec = "@ping" }
[[child]]
id = "mount"
kind = "task"
ready = { notify = true }
"#;

/// Runs woodward in a directory that has the tree, and returns its exit code and output.
fn woodward(arguments: &[&str]) -> (Option<i32>, String) {
    let directory = tempfile::tempdir().expect("a directory");
    let file = |name: &str| Path::join(directory.path(), name);
    std::fs::create_dir(file("trees")).expect("the directory is writable");
    std::fs::write(file("trees/site.toml"), TREE).expect("the directory is writable");
    let output = Command::new(env!("CARGO_BIN_EXE_woodward"))
        .args(arguments)
        .current_dir(file("trees"))
        .env("WOODWARD_SETTINGS", "/dev/null")
        .env("WOODWARD_TREES", file("trees"))
        .env("WOODWARD_SOCKET", file("sock"))
        .output()
        .expect("the program can be run");
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    (output.status.code(), text.into_owned())
}

fn assert_prints(arguments: &[&str], code: i32, expected: &[&str]) {
    let (status, text) = woodward(arguments);
    assert_eq!(status, Some(code), "{arguments:?}: {text}");
    for expected in expected {
        assert!(text.contains(expected), "{arguments:?}: no {expected:?} in {text}");
    }
}

#[test]
fn check_plan_and_simulate_accept_tasks() {
    let summary = "site.toml: 1 service, 1 task, no errors\n";
    assert_prints(
        &["check", "--strict", "site.toml"],
        0,
        &[summary, "only a program that embeds this tree"],
    );
    assert_prints(&["check", "--json", "site.toml"], 0, &[r#""tasks":1"#, r#""services":1"#]);
    assert_prints(&["plan", "site.toml"], 0, &["task: notify"]);
    assert_prints(&["plan", "--json", "site.toml"], 0, &[r#""kind":"task""#]);
    assert_prints(&["plan", "site.toml", "mount"], 0, &["\"task\""]);
    assert_prints(&["simulate", "site.toml", "--fault", "mount"], 0, &["ended: crash"]);
    assert_prints(&["simulate", "site.toml", "--fault", "driver"], 0, &["ended: shutdown"]);
}

#[test]
fn a_tree_for_the_daemon_cannot_have_tasks() {
    let refusal = "site/mount is a task: only a program that embeds this tree can run it";
    assert_prints(&["check"], 78, &[refusal]);
    assert_prints(&["check", "--init", "site.toml"], 78, &[refusal]);
}
