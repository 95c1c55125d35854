//! Tests libwoodward by installing it and running C, C++ and Python programs that use it.

#![allow(clippy::disallowed_methods, reason = "a test starts programs")]
#![allow(clippy::expect_used, reason = "a test")]

#[path = "../support/reset_at_start.rs"]
mod reset_at_start;

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

/// Runs a script below `tests`. Its argument is a directory with the files that `make library`
/// builds.
fn run_script(script: &str) {
    let keeper = Path::new(env!("CARGO_BIN_EXE_woodward-keeper"));
    let built = tempfile::tempdir().expect("a directory");
    symlink(keeper, built.path().join("woodward-keeper")).expect("a link");
    for library in ["libwoodward_c.so", "libwoodward_c.a"] {
        // For a test, cargo leaves the libraries in `deps`.
        symlink(keeper.with_file_name("deps").join(library), built.path().join(library))
            .expect("a link");
    }
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests").join(script);
    let run = Command::new(script).arg(built.path()).output().expect("a script");
    assert!(
        run.status.success(),
        "{}",
        String::from_utf8_lossy(&[run.stdout, run.stderr].concat())
    );
}

#[test]
fn a_cpp_program_can_embed_a_tree() {
    run_script("clients/host");
}

#[test]
fn the_library_is_safe_in_every_kind_of_host() {
    run_script("capi/hosts.py");
}

#[test]
fn the_packaged_library_finds_its_packaged_keeper() {
    run_script("install/library");
}

#[test]
fn the_library_does_not_depend_on_clap_the_terminal_ui_mail_tls_or_the_web_console() {
    let tree = Command::new(env!("CARGO"))
        .args([
            "tree",
            "--offline",
            "--package",
            "woodward-c",
            "--edges",
            "normal",
            "--prefix",
            "none",
        ])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .expect("cargo");
    assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
    let tree = String::from_utf8_lossy(&tree.stdout);
    let has = |name: &str| tree.lines().any(|line| line.split(' ').next() == Some(name));
    assert!(has("woodward-keeper"), "{tree}");
    for name in ["clap", "ratatui", "crossterm", "lettre", "rustls", "ring", "argon2"] {
        assert!(!has(name), "libwoodward depends on {name}");
    }
}
