//! Tests in a virtual machine what the test host cannot show: a pure cgroup v2 hierarchy, and a current
//! kernel and journald.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::support::bed::{program, repository};

/// The emulator needs much CPU time, so only the release check runs this test.
#[test]
fn every_check_passes_in_a_virtual_machine() {
    let files = fs::read_dir(repository("tests/beds/vm/checks")).expect("the checks can be listed").flatten();
    let mut checks: Vec<PathBuf> = files.map(|file| file.path()).collect();
    checks.sort();
    assert!(!checks.is_empty());

    let mut boot = Command::new(repository("tests/beds/vm/boot"));
    let out = boot.arg(program()).arg(repository("units")).args(&checks).output().expect("the script runs");
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    let text = String::from_utf8_lossy(&out.stdout);
    let failure = |check: &PathBuf| {
        let name = check.file_name().expect("a file").to_string_lossy();
        let output: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix(&*name)).collect();
        (output.last() != Some(&": ok")).then(|| format!("{name}:\n{}", output.join("\n")))
    };
    let failures: Vec<String> = checks.iter().filter_map(failure).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}
