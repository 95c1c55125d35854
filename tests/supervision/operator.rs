//! Short runs of the random operators in `tests/operator`. `make operator-proof`,
//! `make deploy-proof` and `make witness` are the long ones.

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
    run("tests/operator/run", &["--count", "8", "--jobs", "3"]);
}

#[test]
fn overlapping_and_interrupted_deploys_keep_their_promises() {
    run("tests/operator/deploys", &["--count", "6", "--jobs", "6"]);
}

#[test]
fn the_witness_finds_no_broken_rule_in_trees_that_combine_features() {
    run("tests/operator/witness", &["--count", "4", "--jobs", "4"]);
}
