//! Tests of installing with pip, and of the commit that a build reports. `make release-check` runs
//! `tests/install/glibc` itself, because that script needs the portable program.

use std::process::Command;

use crate::support::bed::{Bed, program, repository};

fn assert_succeeds(command: &mut Command) {
    let out = command.output().expect("the script can be started");
    assert!(
        out.status.success(),
        "{}",
        String::from_utf8_lossy(&[out.stdout, out.stderr].concat())
    );
}

#[test]
fn pip_installs_the_program_the_client_and_the_fixture() {
    assert_succeeds(Command::new(repository("tests/install/pip")).arg(program()));
}

#[test]
fn a_build_records_the_commit_of_every_kind_of_source() {
    assert_succeeds(&mut Command::new(repository("tests/install/commit")));
}

#[test]
fn version_and_upgrade_show_the_commit() {
    let bed = Bed::up("id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n");
    let printed = bed.client_ok(&["--version"]);
    let version = printed.trim().strip_prefix("woodward ").expect("the name comes first");
    let commit =
        version.strip_prefix(concat!(env!("CARGO_PKG_VERSION"), " (")).expect("a commit follows");
    let commit = commit.trim_end_matches(')').trim_end_matches("-dirty");
    assert_succeeds(
        Command::new("git").args(["cat-file", "commit", commit]).current_dir(repository("")),
    );
    let upgraded = bed.client_ok(&["upgrade"]);
    assert!(upgraded.contains(&format!("woodward {version} replaced by {version},")), "{upgraded}");
    bed.stop();
}
