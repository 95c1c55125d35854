//! The keeper dies, alone or with its daemon. The services keep running, and the next
//! `woodward run` adopts them.

use std::fs;
use std::io::Read;

use crate::support::bed::{Bed, has_closed_its_files, is_alive, kill};
use crate::support::daemon::{daemon_pid, kill_the_daemon};

/// Runs `woodward run` again with the same file, and waits until the daemon responds.
pub(super) fn run_again(bed: &mut Bed) {
    let file = bed.path().join("tree.toml");
    bed.run(&[file.as_os_str()]);
    bed.wait("the next daemon to answer", |bed| bed.client(&["status", "--json"]).status.success());
}

/// Sends SIGKILL to the keeper, and first to its daemon if `both` is set.
pub(super) fn kill_keeper(bed: &mut Bed, both: bool) {
    if let Some(daemon) = daemon_pid(bed).filter(|_| both) {
        kill(daemon, libc::SIGKILL);
    }
    bed.kill_keeper();
}

pub(super) fn stable_tree(ids: &[&str]) -> String {
    let child = |id: &&str| {
        format!(
            "[[child]]\nid = {id:?}\ncommand = [\"sh\", \"-c\", \"echo {id} >> log; exec sleep 1000\"]\n"
        )
    };
    format!("id = \"t\"\nintensity = 1000000\n{}", ids.iter().map(child).collect::<String>())
}

#[test]
fn services_are_adopted_after_the_run_state_was_deleted() {
    let mut bed = Bed::up(&stable_tree(&["a", "b"]));
    bed.client_ok(&["stop", "t/b"]);
    let before = (bed.pid("t/a"), bed.generation("t/a"));
    let run = bed.path().join("state/t/run");
    bed.wait("the run state to be removed", |_| fs::remove_dir_all(&run).is_ok());
    let notes_it = |file: &str| {
        let mut begin = Vec::new();
        let file = fs::File::open(run.join(file)).map(|file| file.take(64 << 10));
        file.is_ok_and(|mut file| file.read_to_end(&mut begin).is_ok())
            && begin.windows(3).any(|name| name == b"t/a")
    };
    bed.wait("what runs to be noted again", |_| notes_it("keeper.tab") && notes_it("journal"));
    kill_keeper(&mut bed, true);
    run_again(&mut bed);
    assert_eq!((bed.pid("t/a"), bed.generation("t/a")), before);
    assert_eq!(bed.state("t/b"), "stopped");
    bed.stop();
}

/// Runs two services, one of which leaves no trace but the event of its start. Then kills woodward
/// and deletes its run state.
fn with_a_lost_run_state() -> (Bed, [i32; 2]) {
    let says = "while :; do mv say said 2>&- && cat said; sleep 0.05; done";
    let mut bed = Bed::up(&format!(
        "id = 't'\n[[child]]\nid = 'a'\ncommand = ['sh', '-c', {says:?}]\n\
         [[child]]\nid = 'b'\ncommand = 'env -u WOODWARD_PATH -u WOODWARD_GENERATION sleep 1000'\noutput = 'null'\n"
    ));
    let pids = [bed.pid("t/a"), bed.pid("t/b")];
    let history = bed.path().join("state/t/history");
    bed.wait("the starts to be in the history", |_| {
        let mut files = fs::read_dir(&history).expect("there is a history").flatten();
        files.any(|file| {
            String::from_utf8_lossy(&fs::read(file.path()).unwrap_or_default())
                .contains(&format!("pid {}", pids[1]))
        })
    });
    kill_keeper(&mut bed, true);
    fs::remove_dir_all(bed.path().join("state/t/run")).expect("the run state can be removed");
    (bed, pids)
}

#[test]
fn services_are_adopted_if_the_run_state_was_deleted_while_woodward_was_dead() {
    let (mut bed, pids) = with_a_lost_run_state();
    run_again(&mut bed);
    assert_eq!([bed.pid("t/a"), bed.pid("t/b")], pids);
    fs::rename(bed.write("word", "still here\n"), bed.path().join("say"))
        .expect("the file can be renamed");
    bed.wait("its line", |bed| bed.client_ok(&["logs", "t/a"]).contains("still here"));
    bed.stop();
}

#[test]
fn sweep_stops_services_whose_run_state_was_deleted() {
    let (bed, _) = with_a_lost_run_state();
    assert!(bed.client_ok(&["sweep", "t", "--state", "state"]).contains("2 processes stopped"));
    assert_eq!(bed.leftovers(), [] as [String; 0]);
}

#[test]
fn services_are_adopted_even_if_the_history_was_deleted_too() {
    let mut bed = Bed::up(&stable_tree(&["a", "b"]));
    let pids = [bed.pid("t/a"), bed.pid("t/b")];
    kill_keeper(&mut bed, true);
    fs::remove_dir_all(bed.path().join("state")).expect("the state can be removed");
    run_again(&mut bed);
    assert_eq!([bed.pid("t/a"), bed.pid("t/b")], pids);
    bed.stop();
}

#[test]
fn the_control_socket_is_restored_after_it_is_deleted() {
    let bed = Bed::up(&stable_tree(&["a"]));
    for _ in 0..2 {
        fs::remove_file(bed.socket()).expect("the socket can be removed");
        bed.wait_until_up();
    }
    bed.stop();
}

#[test]
fn output_is_still_captured_after_the_log_pipes_were_deleted() {
    let says = "while :; do mv say said 2>&- && cat said; sleep 0.05; done";
    let mut bed = Bed::up(&format!(
        "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = [\"sh\", \"-c\", {says:?}]\n"
    ));
    let before = (bed.pid("t/a"), bed.generation("t/a"));
    let run = bed.path().join("state/t/run");
    bed.wait("the run state to be removed", |_| fs::remove_dir_all(&run).is_ok());
    bed.wait("what runs to be noted again", |_| {
        run.join("keeper.tab").exists() && run.join("journal").exists()
    });
    for round in ["daemon", "both", "both again"] {
        match round {
            "daemon" => kill_the_daemon(&bed),
            _ => {
                kill_keeper(&mut bed, true);
                run_again(&mut bed);
            }
        }
        let word = bed.write("word", &format!("after {round}\n"));
        fs::rename(word, bed.path().join("say")).expect("renamed");
        bed.wait("its line", |bed| {
            bed.client_ok(&["logs", "t/a"]).contains(&format!("after {round}\n"))
        });
    }
    assert_eq!((bed.pid("t/a"), bed.generation("t/a")), before);
    bed.stop();
}

#[test]
fn a_service_started_while_the_disk_was_full_is_adopted() {
    let mut bed = Bed::up(&stable_tree(&["a"]));
    bed.client_ok(&["stop", "t/a"]);
    let journal = bed.find("journal");
    let on_a_full_disk = fs::read(&journal).expect("a journal");
    bed.client_ok(&["start", "t/a"]);
    let before = (bed.pid("t/a"), bed.generation("t/a"));
    let daemon = daemon_pid(&bed).expect("a daemon runs");
    bed.kill_keeper();
    bed.wait("its daemon to end", |_| !is_alive(daemon));
    fs::write(&journal, on_a_full_disk).expect("written");
    run_again(&mut bed);
    bed.wait_until_up();
    assert_eq!((bed.pid("t/a"), bed.generation("t/a")), before);
    bed.stop();
}

#[test]
fn an_unobserved_exit_is_reported_and_the_service_restarted() {
    let mut bed = Bed::up(&stable_tree(&["a", "b"]));
    bed.wait("both to have said so", |bed| bed.read("log").lines().count() == 2);
    let (kept, ended) = (bed.pid("t/a"), bed.pid("t/b"));
    // The test adopts the orphans and reaps the service, which discards its exit status as init
    // would.
    nix::sys::prctl::set_child_subreaper(true).expect("it needs no privileges");
    kill_keeper(&mut bed, true);
    // The orphans of all later tests would otherwise stay zombies, and slow down every search of
    // /proc.
    nix::sys::prctl::set_child_subreaper(false).expect("it needs no privileges");
    kill(ended, libc::SIGKILL);
    nix::sys::wait::waitpid(nix::unistd::Pid::from_raw(ended), None).expect("it is ours now");
    run_again(&mut bed);
    bed.wait_until_up();
    assert_eq!(bed.pid("t/a"), kept);
    assert_ne!(bed.pid("t/b"), ended);
    let why = bed.client_ok(&["why", "t/b"]);
    assert!(why.contains("exited unobserved"), "{why}");
    bed.wait("each start to have said so once", |bed| bed.read("log").lines().count() == 3);
    bed.stop();
}

#[test]
fn the_next_run_kills_a_hung_daemon_of_the_dead_keeper() {
    let mut bed = Bed::up(&stable_tree(&["a"]));
    let (service, daemon) = (bed.pid("t/a"), daemon_pid(&bed).expect("a daemon runs"));
    kill(daemon, libc::SIGSTOP);
    bed.kill_keeper();
    assert!(is_alive(daemon));
    run_again(&mut bed);
    assert!(!is_alive(daemon));
    assert_eq!(bed.pid("t/a"), service);
    bed.stop();
}

#[test]
fn a_daemon_without_a_keeper_exits_and_leaves_services_running() {
    let mut bed = Bed::up(&stable_tree(&["a"]));
    let (service, daemon) = (bed.pid("t/a"), daemon_pid(&bed).expect("a daemon runs"));
    bed.kill_keeper();
    bed.wait("the end of the daemon", |_| !is_alive(daemon));
    assert!(is_alive(service));
    run_again(&mut bed);
    assert_eq!(bed.pid("t/a"), service);
    bed.stop();
}

#[test]
fn the_next_run_stops_a_service_removed_from_the_file() {
    let mut bed = Bed::up(&stable_tree(&["a", "b"]));
    let (kept, dropped) = (bed.pid("t/a"), bed.pid("t/b"));
    kill_keeper(&mut bed, true);
    // The same command line would only take over.
    let file = bed.write("other.toml", &stable_tree(&["a"]));
    bed.run(&[file]);
    bed.wait_until_up();
    bed.wait("the end of b", |_| !is_alive(dropped));
    assert_eq!(bed.pid("t/a"), kept);
    bed.stop();
}

#[test]
fn no_output_is_lost_when_keeper_and_daemon_die() {
    let tree = "id = \"t\"\n[[child]]\nid = \"a\"\noutput.file = \"lines\"\ncommand = [\"sh\", \"-c\", \
                \"n=0; while :; do n=$((n + 1)); echo line $n; sleep 0.002; done\"]\n";
    let mut bed = Bed::up(tree);
    let service = bed.pid("t/a");
    let numbers = |bed: &Bed| -> Vec<u64> {
        let text = bed.read("lines");
        text.lines().filter_map(|line| line.rsplit_once("line ")?.1.parse().ok()).collect()
    };
    for round in 0..4 {
        let so_far = numbers(&bed).len();
        bed.wait("more lines", |bed| numbers(bed).len() > so_far + 100);
        kill_keeper(&mut bed, round % 2 == 0);
        run_again(&mut bed);
    }
    let so_far = numbers(&bed).len();
    bed.wait("more lines", |bed| numbers(bed).len() > so_far + 100);
    assert_eq!(bed.pid("t/a"), service);
    let mut all = numbers(&bed);
    all.dedup();
    all.sort_unstable();
    all.dedup();
    let last = *all.last().expect("lines");
    let missing: Vec<u64> = (1..=last).filter(|n| all.binary_search(n).is_err()).collect();
    assert_eq!(missing, [0; 0], "of {last} lines");
    bed.stop();
}

#[test]
fn the_result_of_a_oneshot_that_exits_without_a_keeper_is_called_unknown() {
    let script = "touch begun; until [ -e go ]; do sleep 0.02; done";
    let mut bed = Bed::started(&format!(
        "{}[[child]]\nid = 'job'\nkind = 'oneshot'\ncommand = ['sh', '-c', {script:?}]",
        stable_tree(&["a"])
    ));
    bed.wait("the run", |bed| {
        bed.path().join("begun").exists() && bed.row("t/job")["pid"].is_i64()
    });
    let pid = bed.pid("t/job");

    kill_keeper(&mut bed, true);
    bed.write("go", "");
    bed.wait("the process to be reaped", |_| !fs::exists(format!("/proc/{pid}")).unwrap_or(true));
    run_again(&mut bed);

    bed.wait("the verdict", |bed| bed.state("t/job") == "parked");
    let reason = bed.row("t/job")["reason"].to_string();
    assert!(reason.contains("its result is unknown"), "{reason}");
    bed.stop();
}

#[test]
fn a_keeper_without_a_daemon_is_not_reported_as_absent() {
    let mut bed = Bed::new();
    let run = bed.path().join("run");
    bed.settings(&format!(
        "runtime_directory = {run:?}\nstate_directory = {:?}",
        bed.path().join("state")
    ));
    bed.write("tree.toml", &stable_tree(&["a"]));
    let command = |args: &[&str]| {
        bed.command().env_remove("WOODWARD_SOCKET").args(args).output().expect("it runs")
    };
    let started = String::from_utf8(command(&["run", "-d", "tree.toml"]).stdout).expect("text");
    let pid = started.split_once("pid ").and_then(|(_, rest)| rest.split(';').next());
    let keeper: i32 = pid.and_then(|pid| pid.parse().ok()).expect(&started);
    let children = fs::read_to_string(format!("/proc/{keeper}/task/{keeper}/children"));
    let children = children.expect("the keeper runs");
    let daemon = children.split(' ').next().and_then(|pid| pid.parse().ok()).expect("a daemon");

    // A keeper that is stopped starts no daemon, like one at the limit on processes.
    kill(keeper, libc::SIGSTOP);
    kill(daemon, libc::SIGKILL);
    bed.wait("the daemon to be gone", |_| has_closed_its_files(daemon));
    let said = String::from_utf8(command(&["status"]).stderr).expect("text");
    kill(keeper, libc::SIGCONT);

    bed.wait("the shutdown", |_| command(&["shutdown"]).status.success());
    assert!(said.contains(&format!("woodward is running (pid {keeper})")), "{said}");
}
