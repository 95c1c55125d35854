//! Tests in a virtual machine what the test host cannot show: a pure cgroup v2 hierarchy, and a current
//! kernel and journald.
//!
//! One virtual machine runs all scripts in `tests/beds/vm/checks`. Each test asserts the result of the script
//! with the same name.

use std::fs;
use std::process::Command;
use std::sync::OnceLock;

use crate::support::bed::{program, repository};

/// Returns the output of all checks, or an error if the virtual machine could not run them.
fn vm_output() -> &'static Result<String, String> {
    static ANSWERS: OnceLock<Result<String, String>> = OnceLock::new();
    ANSWERS.get_or_init(|| {
        let mut boot = Command::new(repository("tests/beds/vm/boot"));
        boot.arg(program()).arg(repository("units")).args(check_names().iter().map(|name| check_path(name)));
        let out = boot.output().map_err(|e| format!("cannot start tests/beds/vm/boot: {e}"))?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if out.status.success() { Ok(text(&out.stdout)) } else { Err(text(&out.stderr)) }
    })
}

fn check_path(name: &str) -> std::path::PathBuf {
    repository("tests/beds/vm/checks").join(name)
}

fn check_names() -> Vec<String> {
    let files = fs::read_dir(repository("tests/beds/vm/checks")).expect("the checks can be listed").flatten();
    let mut names: Vec<String> = files.map(|file| file.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

/// Asserts that the check with this name passed.
fn holds(name: &str) {
    let answers = vm_output().as_ref().unwrap_or_else(|why| panic!("{why}"));
    let output: Vec<&str> = answers.lines().filter_map(|line| line.strip_prefix(name)).collect();
    assert_eq!(output.last(), Some(&": ok"), "{}", output.join("\n"));
}

#[test]
fn every_check_has_a_test() {
    let tests = include_str!("vm.rs");
    let without: Vec<String> =
        check_names().into_iter().filter(|name| !tests.contains(&format!("holds(\"{name}\")"))).collect();
    assert_eq!(without, [] as [&str; 0]);
}

#[test]
fn limits_hold_on_version_2() {
    holds("limits_hold_on_version_2");
}

#[test]
fn jobs_that_a_stop_leaves_alone_share_the_limits_of_their_service() {
    holds("jobs_that_a_stop_leaves_alone_share_the_limits_of_their_service");
}

#[test]
fn a_kill_for_memory_while_no_daemon_lives_is_explained() {
    holds("a_kill_for_memory_while_no_daemon_lives_is_explained");
}

#[test]
fn a_killed_keeper_comes_back_to_limited_services() {
    holds("a_killed_keeper_comes_back_to_limited_services");
}

#[test]
fn a_tree_is_limited_from_a_login_shell_too() {
    holds("a_tree_is_limited_from_a_login_shell_too");
}

#[test]
fn who_is_not_root_has_limits_in_a_delegated_group() {
    holds("who_is_not_root_has_limits_in_a_delegated_group");
}

#[test]
fn a_group_below_that_of_a_service_is_asked_to_stop_with_it() {
    holds("a_group_below_that_of_a_service_is_asked_to_stop_with_it");
}

#[test]
fn one_chatty_service_costs_a_quiet_one_no_line() {
    holds("one_chatty_service_costs_a_quiet_one_no_line");
}

#[test]
fn a_keeper_in_a_subgroup_of_its_unit_has_services_beside_it() {
    holds("a_keeper_in_a_subgroup_of_its_unit_has_services_beside_it");
}

#[test]
fn without_root_no_file_of_a_read_only_path_is_emptied() {
    holds("without_root_no_file_of_a_read_only_path_is_emptied");
}

#[test]
fn a_service_of_another_user_is_ready_by_notify_and_strictly_hardened() {
    holds("a_service_of_another_user_is_ready_by_notify_and_strictly_hardened");
}

#[test]
fn a_container_lives_and_ends_with_its_service() {
    holds("a_container_lives_and_ends_with_its_service");
}
