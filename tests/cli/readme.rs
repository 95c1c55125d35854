//! Tests the first command of the README.

use std::process::Command;

use crate::support::bed::{program, repository};

#[test]
fn make_try_explains_a_crash_and_leaves_nothing_behind() {
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let mut script = Command::new(repository("examples/first-tree/run"));
    let output = script.arg(program()).env("TMPDIR", temporary.path()).output().expect("it starts");

    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("site/web was restarted because site/database was killed"), "{text}");
    assert_eq!(temporary.path().read_dir().expect("a directory").count(), 0);
}
