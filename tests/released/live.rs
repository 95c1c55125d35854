//! Upgrades a live tree from the real program of a release in the middle of an apply, and takes it back to that release.
//!
//! The program is built from the Git history, so only the release check runs these tests.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;

use crate::support::bed::{Bed, program, repository};

const COMMIT: &str = "7fa6a7b4";

/// The test holds a release in its migration with the file `RELEASE.slow`, and in its start with `RELEASE.unready`.
const TREE: &str = r#"
id = "t"
order = "dependencies"

[vars]
release = "v1"

[[child]]
id = "db"
command = "sleep 1000"

[[child]]
id = "migrate"
kind = "oneshot"
apply_first = true
after = ["db"]
command = ["sh", "-c", "touch ${release}.began; while [ -e ${release}.slow ]; do sleep 0.05; done; echo ${release} >>migrated"]

[[child]]
id = "web"
after = ["migrate"]
command = ["sh", "-c", "echo ${release} >>served; exec sleep 1000"]
ready = { exec = "test ! -e ${release}.unready", within = "1h" }
"#;

static RELEASED: LazyLock<PathBuf> = LazyLock::new(|| {
    let directory = repository("target/released").join(COMMIT);
    let file = directory.join("woodward");
    if !file.exists() {
        let script = r#"mkdir -p "$1/source" && git archive "$0" | tar -x -C "$1/source" && cd "$1/source" &&
            CARGO_PROFILE_DEV_DEBUG=0 cargo build --locked --bin woodward --target-dir target &&
            mv target/debug/woodward .. && cd .. && rm -r source"#;
        let mut build = Command::new("sh");
        build.args(["-c", script, COMMIT]).arg(&directory).current_dir(repository(""));
        let output = build.output().expect("sh runs");
        assert!(
            output.status.success(),
            "cannot build {COMMIT}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
    file
});

fn start_released() -> Bed {
    let mut bed = Bed::new();
    bed.set_program(&RELEASED);
    bed.write("tree.toml", TREE);
    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    bed
}

/// Switches the keeper, the daemon and the clients to another program.
fn switch_to(bed: &mut Bed, file: &Path) {
    bed.set_program(file);
    bed.client_ok(&["upgrade"]);
    let running = std::fs::read_link(format!("/proc/{}/exe", bed.keeper_pid())).expect("the keeper runs");
    assert_eq!(running, file.canonicalize().expect("the program exists"));
}

/// Starts an apply that stays in the step that `suffix` names.
fn begin_apply(bed: &Bed, release: &str, suffix: &str) -> Child {
    bed.write(&format!("{release}.{suffix}"), "");
    let mut command = bed.command();
    let apply = command.args(["apply", "--var", &format!("release={release}")]).stdout(Stdio::null()).spawn();
    bed.wait("the apply to begin", |bed| match suffix {
        "slow" => bed.path().join(format!("{release}.began")).exists(),
        _ => bed.read("served").lines().last() == Some(release),
    });
    apply.expect("the program starts")
}

fn let_finish(bed: &Bed, file: &str, mut apply: Child) {
    std::fs::remove_file(bed.path().join(file)).expect("the file exists");
    let status = apply.wait().expect("the client exits");
    assert!(matches!(status.code(), Some(0 | 75)), "{status}");
    bed.wait_until_up();
}

/// A rollback skips a revision that was replaced before it was live, and the clients of the release do not wait for that.
fn wait_until_live(bed: &Bed) {
    bed.wait("the revision to be live", |bed| !bed.client_ok(&["revisions", "t"]).contains("switching"));
}

fn lines(bed: &Bed, file: &str) -> String {
    bed.read(file).lines().collect::<Vec<_>>().join(" ")
}

#[test]
fn an_apply_survives_the_upgrade_from_a_release_and_the_way_back() {
    let mut bed = start_released();
    let db = bed.pid("t/db");
    bed.client_ok(&["apply", "--var", "release=v2"]);

    let apply = begin_apply(&bed, "v3", "unready");
    switch_to(&mut bed, &program());
    let_finish(&bed, "v3.unready", apply);
    wait_until_live(&bed);
    bed.client_ok(&["apply", "--var", "release=v4"]);
    bed.client_ok(&["rollback", "t"]);
    assert_eq!(lines(&bed, "served"), "v1 v2 v3 v4 v3");

    let apply = begin_apply(&bed, "v5", "unready");
    switch_to(&mut bed, &RELEASED);
    let_finish(&bed, "v5.unready", apply);
    bed.client_ok(&["apply", "--undo"]);
    bed.client_ok(&["apply", "--var", "release=v6"]);

    // The stored revisions know nothing of what the release did meanwhile, and must not override it.
    switch_to(&mut bed, &program());
    wait_until_live(&bed);
    bed.client_ok(&["apply", "--var", "release=v7"]);
    bed.client_ok(&["rollback", "t"]);
    assert_eq!(lines(&bed, "served"), "v1 v2 v3 v4 v3 v5 v3 v6 v7 v6");
    assert_eq!(lines(&bed, "migrated"), "v1 v2 v3 v4 v5 v6 v7");
    assert_eq!(bed.pid("t/db"), db);
    bed.stop();
}

#[test]
fn a_migration_that_an_upgrade_interrupts_is_not_skipped() {
    let mut bed = start_released();
    for (release, file) in [("v2", program()), ("v3", RELEASED.clone())] {
        let apply = begin_apply(&bed, release, "slow");
        let web = bed.pid("t/web");
        switch_to(&mut bed, &file);
        assert_eq!(bed.pid("t/web"), web);
        let_finish(&bed, &format!("{release}.slow"), apply);
        bed.client_ok(&["apply", "--var", &format!("release={release}")]);
    }
    assert_eq!([lines(&bed, "migrated"), lines(&bed, "served")], ["v1 v2 v3"; 2]);
    bed.stop();
}
