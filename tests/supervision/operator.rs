//! A short run of the random operator in `tests/operator`. `make operator-proof` is the long one.

use std::process::Command;

use crate::support::bed::{program, repository};

#[test]
fn random_commands_finish_and_leave_a_state_that_matches_the_processes() {
    let mut command = Command::new(repository("tests/operator/run"));
    let output =
        command.arg(program()).args(["--count", "12", "--jobs", "3"]).output().expect("Python is installed");
    let text = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&text));
}
