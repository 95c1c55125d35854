//! A keeper that runs as root adopts or stops the services of a dead keeper.

use super::keeper_death::{kill_keeper, run_again, stable_tree};
use crate::support::bed::{Bed, is_alive, kill};

#[test]
fn services_survive_their_keeper_with_pid_and_generation_as_root() {
    let mut bed = Bed::up(&stable_tree(&["a", "b", "c"]));
    let paths = ["t/a", "t/b", "t/c"];
    let before = paths.map(|path| (bed.pid(path), bed.generation(path)));
    for both in [false, true, false] {
        kill_keeper(&mut bed, both);
        run_again(&mut bed);
        bed.wait_until_up();
        assert_eq!(paths.map(|path| (bed.pid(path), bed.generation(path))), before);
    }
    bed.wait("each start to have said so once", |bed| bed.read("log").lines().count() == 3);
    // The services are not children of the new keeper, but it still sees their exit and its status.
    kill(before[1].0, libc::SIGKILL);
    bed.wait("the restart", |bed| {
        bed.row("t/b")["pid"].as_i64().is_some_and(|pid| pid != i64::from(before[1].0))
    });
    assert!(bed.generation("t/b") > before[1].1);
    let why = bed.client_ok(&["why", "t/b"]);
    assert!(why.contains("KILL"), "{why}");
    bed.stop();
}

#[test]
fn descendants_started_without_cgroups_stop_with_the_adopted_service_as_root() {
    let mut bed = Bed::new();
    std::os::unix::fs::chown(bed.path(), Some(65534), Some(65534)).expect("root runs this");
    let script = "setsid sleep 1000 & echo $! > left; wait";
    let tree =
        format!("id = \"t\"\n[[child]]\nid = \"a\"\ncommand = [\"sh\", \"-c\", {script:?}]\n");
    let file = bed.write("tree.toml", &tree);
    bed.run_as(65534, &[file.as_os_str()]);
    bed.wait("the PID of its child process", |bed| bed.read("left").ends_with('\n'));
    let left = bed.read("left").trim().parse().expect("a process id");
    bed.wait_until_up();
    let before = bed.pid("t/a");
    kill_keeper(&mut bed, true);
    // Root does not trust a run state that another account can change.
    for directory in ["state/t", "state/t/run", "state/t/history"] {
        std::os::unix::fs::chown(bed.path().join(directory), Some(0), Some(0))
            .expect("root runs this");
    }
    run_again(&mut bed);
    assert_eq!(bed.pid("t/a"), before);
    bed.client_ok(&["stop", "t/a"]);
    bed.wait("its child process to exit", |_| !is_alive(left));
    bed.stop();
}

#[test]
fn sweep_stops_only_unsupervised_processes_as_root() {
    let leftover = "[[child]]\nid = \"c\"\nshutdown = \"1s\"\ncommand = [\"sh\", \"-c\", \"trap '' TERM; setsid sleep 1000 & exec sleep 1000\"]\n";
    let mut bed = Bed::up(&(stable_tree(&["a", "b"]) + leftover));
    bed.wait("both to have said so", |bed| bed.read("log").lines().count() == 2);
    let sweep = |bed: &Bed| {
        let mut command = bed.command();
        command
            .args(["sweep", "tree.toml", "--within", "100ms", "--state"])
            .arg(bed.path().join("state"));
        command.output().expect("the program can be started")
    };
    let served = sweep(&bed);
    assert_eq!(served.status.code(), Some(75), "{}", String::from_utf8_lossy(&served.stderr));
    kill_keeper(&mut bed, true);
    let mut failed = bed.command();
    failed.args(["sweep", "tree.toml"]).env("SERVICE_RESULT", "signal");
    assert!(failed.output().expect("started").status.success());
    assert_ne!(
        bed.leftovers(),
        [] as [String; 0],
        "after a failure the next one goes on with what runs"
    );
    let swept = sweep(&bed);
    assert!(swept.status.success(), "{}", String::from_utf8_lossy(&swept.stderr));
    assert_eq!(String::from_utf8_lossy(&swept.stdout), "3 processes stopped\n");
    bed.wait("nothing to be left", |bed| bed.leftovers().is_empty());
    run_again(&mut bed);
    bed.wait_until_up();
    bed.wait("each start to have said so once", |bed| bed.read("log").lines().count() == 4);
    bed.stop();
}
