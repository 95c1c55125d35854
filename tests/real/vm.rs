//! Tests on a whole Debian 13 what the test host cannot show: a pure cgroup v2 hierarchy, a current
//! kernel and systemd, and real shutdowns and power cuts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::released::live::{PREVIOUS, released};
use crate::support::bed::{program, repository};

/// The emulator needs much CPU time, so only the release check runs this test.
#[test]
fn every_check_passes_in_a_virtual_machine() {
    let checks = [scripts("tests/beds/vm/checks"), scripts("tests/beds/vm/reboots")].concat();
    let work = tempfile::tempdir().expect("a temporary directory can be created");

    // The machine upgrades the package of the previous release while the trees are running. It has
    // that release's units and installation scripts.
    let source = work.path().join("source");
    let unpack = r#"mkdir "$1" && git archive "$0" | tar -x -C "$1""#;
    output_of(
        Command::new("sh").args(["-c", unpack, PREVIOUS]).arg(&source).current_dir(repository("")),
    );
    let older = package(&source, &released(PREVIOUS), &work.path().join("released"));
    let current = package(&repository(""), &program(), &work.path().join("current"));

    let results = output_of(
        Command::new(repository("tests/beds/vm/run")).args([current, older]).args(&checks),
    );
    for check in checks {
        let passed = format!("{}: ok", check.file_name().expect("a file").display());
        assert!(results.lines().any(|line| line == passed), "no line \"{passed}\" in:\n{results}");
    }
}

fn scripts(directory: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(repository(directory)).expect("the checks can be listed").flatten();
    let mut scripts: Vec<PathBuf> = files.map(|file| file.path()).collect();
    scripts.sort();
    assert!(!scripts.is_empty(), "{directory} is empty");
    scripts
}

/// Packages a program with the files of a source tree, and returns the path of the `.deb`.
fn package(source: &Path, program: &Path, directory: &Path) -> PathBuf {
    let mut build = Command::new(source.join("units/package/build"));
    build.env("COMPRESS", "none").arg("deb").args([program, directory]);
    output_of(&mut build).lines().last().expect("the script prints the path").into()
}

fn output_of(command: &mut Command) -> String {
    let output = command.output().expect("the script runs");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.status.success(),
        "{command:?}\n{text}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    text
}
