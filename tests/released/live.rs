//! Upgrades live trees from the real program of the previous release, and takes them back to it.
//!
//! The program is built from the Git history, so only the release check runs these tests.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};

use super::failsafe;
use crate::support::bed::{Bed, kill, program, repository};
use crate::support::etcd::Etcd;
use crate::support::wait::outlast_lease;

/// The commit of version 0.10.0.
pub const PREVIOUS: &str = "43b82684";

const BASIC_TREE: &str = r#"
id = "t"
intensity = 100
vars.release = "v1"

[[child]]
id = "web"
command = ["sh", "-c", "echo ${release} >>served; exec sleep 1000"]

[[child]]
id = "stopped"
command = "sleep 1000"

[[child]]
id = "held"
command = "sleep 1000"
"#;

/// The test holds a release in its migration with the file `RELEASE.slow`, and in its start with
/// `RELEASE.unready`.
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

/// Returns the program of a release, and builds it unless `target/released/COMMIT/woodward` exists.
pub fn released(commit: &str) -> PathBuf {
    static BUILDING: Mutex<()> = Mutex::new(());

    let directory = repository("target/released").join(commit);
    let file = directory.join("woodward");
    // The services of a running test could exit while it waits for the build of another release.
    if file.exists() {
        return file;
    }

    let _one_at_a_time = BUILDING.lock().unwrap_or_else(PoisonError::into_inner);
    if !file.exists() {
        // The releases share their compiled dependencies. `tar -m` makes Cargo see that the sources
        // are new.
        let script = r#"mkdir -p "$1/source" && git archive "$0" | tar -xm -C "$1/source" && cd "$1/source" &&
            export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0 &&
            cargo build --locked --bin woodward --target-dir ../../build &&
            mv ../../build/debug/woodward .. && cd .. && rm -r source"#;
        let mut build = Command::new("sh");
        build.args(["-c", script, commit]).arg(&directory).current_dir(repository(""));
        let output = build.output().expect("sh runs");
        assert!(
            output.status.success(),
            "cannot build {commit}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
    file
}

fn start_released(commit: &str, tree: &str) -> Bed {
    let mut bed = Bed::new();
    bed.set_program(&released(commit));
    bed.write("tree.toml", tree);
    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    bed
}

/// Switches the keeper, the daemon and the clients to another program.
fn switch_to(bed: &mut Bed, file: &Path) {
    bed.set_program(file);
    bed.client_ok(&["upgrade"]);
    let running =
        std::fs::read_link(format!("/proc/{}/exe", bed.keeper_pid())).expect("the keeper runs");
    assert_eq!(running, file.canonicalize().expect("the program exists"));
}

/// Starts an apply that stays in the step that `suffix` names.
fn begin_apply(bed: &Bed, release: &str, suffix: &str) -> Child {
    bed.write(&format!("{release}.{suffix}"), "");
    let mut command = bed.command();
    let apply = command
        .args(["apply", "--var", &format!("release={release}")])
        .stdout(Stdio::null())
        .spawn();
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

/// A rollback skips a revision that was replaced before it was live, and the clients of the release
/// do not wait for that.
fn wait_until_live(bed: &Bed) {
    bed.wait("the revision to be live", |bed| {
        !bed.client_ok(&["revisions", "t"]).contains("switching")
    });
}

fn lines(bed: &Bed, file: &str) -> String {
    bed.read(file).lines().collect::<Vec<_>>().join(" ")
}

#[test]
fn a_migration_that_an_upgrade_interrupts_is_not_skipped() {
    let mut bed = start_released(PREVIOUS, TREE);
    for (release, file) in [("v2", program()), ("v3", released(PREVIOUS))] {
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

fn crash_web(bed: &Bed) {
    let pid = bed.pid("t/web");
    kill(pid, libc::SIGKILL);
    bed.wait("the restart", |bed| bed.row("t/web")["pid"] != pid && bed.is_sleeping("t/web"));
}

#[test]
fn a_live_tree_is_upgraded_from_the_previous_release_and_taken_back() {
    let mut bed = start_released(PREVIOUS, BASIC_TREE);
    crash_web(&bed);
    bed.client_ok(&["hold", "held", "-m", "measuring"]);
    bed.client_ok(&["stop", "stopped", "-m", "cleaning"]);
    let messages = ["measuring", "cleaning"];
    let check_messages = |bed: &Bed| {
        let status = bed.client_ok(&["status"]);
        assert!(messages.iter().all(|message| status.contains(message)), "{status}");
    };

    // Today's command line reads the release's daemon.
    bed.set_program(&program());
    check_messages(&bed);
    assert!(bed.client_ok(&["why", "web"]).contains("SIGKILL"));
    assert!(bed.client_ok(&["metrics"]).contains("woodward_up 1"));

    for (release, file) in [("v2", program()), ("v3", released(PREVIOUS))] {
        let pids = [bed.pid("t/web"), bed.pid("t/held")];
        switch_to(&mut bed, &file);
        bed.wait("the takeover", |bed| {
            ["web", "held"].iter().all(|path| bed.client(&["is-up", path]).status.success())
        });
        assert_eq!([bed.pid("t/web"), bed.pid("t/held")], pids);
        check_messages(&bed);

        crash_web(&bed);
        let environment = woodward_keeper::environment(bed.pid("t/web"));
        assert!(String::from_utf8_lossy(&environment).contains("SSH_TTY=/dev/pts/"));
        if file == program() {
            assert!(!bed.read("state/t/run/applied.json").contains("/dev/pts/"));
        }
        bed.client_ok(&["apply", "--var", &format!("release={release}")]);
        bed.wait(release, |bed| bed.read("served").lines().last() == Some(release));
        assert_eq!(bed.state("t/stopped"), "stopped");
    }
    bed.stop();
}

#[test]
fn a_revision_in_progress_survives_the_upgrade_and_the_way_back() {
    let mut bed = start_released(PREVIOUS, TREE);
    wait_until_live(&bed);
    for (release, file) in [("v2", program()), ("v3", released(PREVIOUS))] {
        let apply = begin_apply(&bed, release, "unready");
        switch_to(&mut bed, &file);
        let_finish(&bed, &format!("{release}.unready"), apply);
        wait_until_live(&bed);
        bed.client_ok(&["rollback", "t"]);
    }
    assert_eq!(lines(&bed, "served"), "v1 v2 v1 v3 v1");
    bed.stop();
}

#[test]
fn an_owner_that_is_upgraded_in_failsafe_mode_runs_on_the_promises_of_a_release() {
    let file = released(PREVIOUS);
    let mut etcd = Etcd::with_members(1);
    let addresses = [failsafe::free_address(), failsafe::free_address()];
    let [mut owner, _standby] = failsafe::start_pair(&file, &etcd, &addresses);
    let pid = owner.pid("g/a");
    etcd.kill(0);
    failsafe::wait_for_state(&owner, "active");

    switch_to(&mut owner, &program());
    outlast_lease(failsafe::GROUP);
    assert_eq!(owner.pid("g/a"), pid);
}
