//! Runs generated files under supervisord and honcho, and their imported trees under woodward, and
//! compares what the programs observe. `IMPORTS_SEED` and `IMPORTS_FILES` select other and more
//! files.

use std::process::Command;

use crate::support::bed::{program, repository};
use crate::support::wait;

fn install_tools() {
    let installed = Command::new(repository("tests/imports/install"))
        .status()
        .expect("the script can be started");
    assert!(installed.success(), "cannot install supervisord and honcho");
}

fn variable(name: &str, default: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| default.to_owned())
}

fn compare(kind: &str, files: &str) {
    install_tools();
    let status = Command::new(repository("tests/imports/compare.py"))
        .arg(kind)
        .arg(program())
        .args([
            "--seed",
            &variable("IMPORTS_SEED", "1"),
            "--files",
            &variable("IMPORTS_FILES", files),
        ])
        .args(["--timeout", &wait::timeout().as_secs().to_string()])
        .status();
    assert!(
        status.expect("the script can be started").success(),
        "the differences are printed above"
    );
}

#[test]
fn imported_programs_behave_as_under_supervisord() {
    compare("supervisord", "3");
}

#[test]
fn imported_processes_start_as_under_honcho() {
    compare("procfile", "3");
}

/// Runs a script that compares woodward, called as `supervisord` and `supervisorctl`, with the real
/// programs.
fn drop_in(script: &str, args: &[&str]) {
    install_tools();
    let mut command = Command::new(repository(&format!("tests/imports/{script}")));
    let status = command
        .arg(program())
        .args(args)
        .args(["--timeout", &wait::timeout().as_secs().to_string()])
        .status();
    assert!(
        status.expect("the script can be started").success(),
        "the differences are printed above"
    );
}

#[test]
fn supervisorctl_sequences_have_the_results_of_the_real_tool() {
    let (seed, count) = (variable("IMPORTS_SEED", "1"), variable("IMPORTS_SEQUENCES", "2"));
    drop_in("drop_in.py", &["sequences", "--seed", &seed, "--count", &count]);
}

#[test]
fn a_stop_reaches_the_same_processes_as_under_supervisord() {
    let (seed, count) = (variable("IMPORTS_SEED", "1"), variable("IMPORTS_SEQUENCES", "2"));
    drop_in("stops.py", &["--seed", &seed, "--count", &count]);
}

#[test]
fn the_supervisord_command_has_the_options_and_signals_of_the_real_tool() {
    drop_in("drop_in.py", &["daemon"]);
}

#[test]
fn listeners_logs_and_programs_receive_what_they_do_under_supervisord() {
    drop_in("listeners.py", &[]);
}

#[test]
fn xml_rpc_and_its_real_clients_work_as_under_supervisord() {
    drop_in("rpc.py", &[]);
}

#[test]
fn release_an_image_runs_under_docker_with_the_restrictions_of_kubernetes() {
    drop_in("under_docker.py", &[]);
}

#[test]
fn release_ansible_manages_programs_as_under_supervisord() {
    drop_in("drop_in.py", &["ansible"]);
}

#[test]
fn release_an_image_works_after_only_its_supervisord_is_replaced() {
    drop_in("image.py", &[]);
}
