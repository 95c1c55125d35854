//! Tests the exit codes and messages of rejected commands.

use super::check;
use crate::support::bed::Bed;

#[test]
fn an_ambiguous_path_lists_the_matches_and_changes_nothing() {
    let tree = "id = \"t\"\n[[child]]\nid = \"a\"\n[[child.child]]\nid = \"x\"\ncommand = [\"sleep\", \"1000\"]\n\
                [[child]]\nid = \"b\"\n[[child.child]]\nid = \"x\"\ncommand = [\"sleep\", \"1000\"]\n";
    let bed = Bed::up(tree);
    let pids = (bed.pid("t/a/x"), bed.pid("t/b/x"));
    check(&bed, &["stop", "x"], 64, &["x is ambiguous", "\n  t/a/x\n  t/b/x\n", "hint: "]);
    assert_eq!((bed.pid("t/a/x"), bed.pid("t/b/x")), pids);
    check(&bed, &["status", "a/x"], 0, &["t/a/x"]);
    bed.stop();
}

#[test]
fn every_command_reports_a_missing_daemon() {
    let mut bed = Bed::new();
    let (run, state) = (bed.path().join("run"), bed.path().join("state"));
    bed.settings(&format!("runtime_directory = {run:?}\nstate_directory = {state:?}\n"));

    for verb in ["status", "is-up", "logs", "events"] {
        check(
            &bed,
            &[verb],
            69,
            &["cannot reach a daemon at ", "no such socket", "woodward run FILE"],
        );
    }
    for verb in ["why", "start", "stop", "restart", "hold", "release"] {
        check(&bed, &[verb, "web"], 69, &["cannot reach a daemon at ", "woodward run FILE"]);
    }
}

#[test]
fn usage_errors_exit_with_64_and_help_with_0() {
    let bed = Bed::new();
    check(&bed, &[], 64, &["Usage: woodward"]);
    check(&bed, &["--help"], 0, &["status", "why", "restart"]);
    check(
        &bed,
        &["import", "acs"],
        64,
        &["unknown command \"acs\"", "hint: woodward import acs-cdb"],
    );
    check(&bed, &["ps"], 64, &["unknown command \"ps\"", "hint: woodward status"]);
    check(&bed, &["stop"], 64, &["cannot read the command line", "hint: woodward stop PATH"]);
    check(&bed, &["hold"], 64, &["cannot read the command line", "hint: woodward hold --help"]);
    check(&bed, &["hold", "web", "--for", "soon"], 64, &["--for"]);
    check(&bed, &["start", "a", "b", "--arg", "n=1"], 64, &["several templates"]);
}

#[test]
fn completions_include_the_commands() {
    let bed = Bed::new();
    for shell in ["bash", "zsh", "fish"] {
        check(&bed, &["completions", shell], 0, &["is-up", "simulate"]);
    }
}
