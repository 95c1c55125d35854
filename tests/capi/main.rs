//! Tests libwoodward by installing it and running a C++ program that uses it (`tests/clients/host`).

#![allow(clippy::disallowed_methods, reason = "a test starts programs")]
#![allow(clippy::expect_used, reason = "a test")]

use std::process::Command;

#[test]
fn a_cpp_program_can_embed_a_tree() {
    // Cargo puts the library in the same directory as this test binary.
    let built = std::env::current_exe().expect("this program");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/clients/host");
    let run = Command::new(script).arg(built.parent().expect("its directory")).output().expect("a script");
    let said = [run.stdout, run.stderr].concat();
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&said));
}
