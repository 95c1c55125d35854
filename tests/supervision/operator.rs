//! Short runs of the random operators in `tests/operator`. `make operator-proof` and `make deploy-proof` are the long ones.

use std::process::Command;

use crate::support::bed::{program, repository};

fn run(script: &str, options: &[&str]) {
    let output = Command::new(repository(script)).arg(program()).args(options).output();
    let output = output.expect("Python is installed");
    let text = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&text));
}

#[test]
fn random_commands_finish_and_leave_a_state_that_matches_the_processes() {
    run("tests/operator/run", &["--count", "12", "--jobs", "3"]);
}

#[test]
fn overlapping_and_interrupted_deploys_keep_their_promises() {
    run("tests/operator/deploys", &["--count", "6", "--jobs", "6"]);
}
