//! Runs generated files under supervisord and honcho, and their imported trees under woodward, and compares what the programs
//! observe. `IMPORTS_SEED` and `IMPORTS_FILES` select other and more files.

use std::process::Command;

use crate::support::bed::{program, repository};
use crate::support::wait;

fn compare(kind: &str, files: &str) {
    let installed =
        Command::new(repository("tests/imports/install")).status().expect("the script can be started");
    assert!(installed.success(), "cannot install supervisord and honcho");
    let variable = |name: &str, default: &str| std::env::var(name).unwrap_or_else(|_| default.to_owned());
    let status = Command::new(repository("tests/imports/compare.py"))
        .arg(kind)
        .arg(program())
        .args(["--seed", &variable("IMPORTS_SEED", "1"), "--files", &variable("IMPORTS_FILES", files)])
        .args(["--timeout", &wait::timeout().as_secs().to_string()])
        .status();
    assert!(status.expect("the script can be started").success(), "the differences are printed above");
}

#[test]
fn imported_programs_behave_as_under_supervisord() {
    compare("supervisord", "3");
}

#[test]
fn imported_processes_start_as_under_honcho() {
    compare("procfile", "3");
}
