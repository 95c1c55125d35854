//! Trouble of woodward itself harms no service: a new daemon in the middle of a stop or a hook, a
//! program file that is gone, a console that has stalled, and a shortage that keeps health checks
//! from running.

use std::fs;
use std::process::{Command, Stdio};

use crate::support::bed::{Bed, is_alive, kill, program, write_program};
use crate::support::daemon::{daemon_pid, kill_the_daemon};

/// A hook that logs its start, waits for the file `go-NAME`, logs its end and exits with its second
/// argument.
const HOOK: &str = "#!/bin/sh\necho \"$1 begins$EXIT_STATUS\" >> trace\n\
                    until [ -e go-$1 ]; do sleep 0.02; done\necho \"$1 ends\" >> trace\nexit ${2:-0}\n";

/// Runs a tree with the service `t/a`, which has these keys and is the hook `main`. It also logs
/// every SIGTERM.
fn service(keys: &str) -> Bed {
    let mut bed = Bed::new();
    write_program(&bed.path().join("hook"), HOOK);
    let script = "trap 'echo signal >> trace' TERM; . ./hook";
    let tree = format!(
        "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = [\"sh\", \"-c\", {script:?}, \"sh\", \"main\", \"7\"]\n\
         shutdown = \"5m\"\n{keys}"
    );
    let file = bed.write("tree.toml", &tree);
    bed.run(&[file]);
    bed
}

fn trace(bed: &Bed) -> String {
    bed.read("trace").lines().collect::<Vec<_>>().join(", ")
}

/// Waits until `line` is logged, and then replaces the daemon by an upgrade and by a crash.
fn interrupt_at(bed: &Bed, line: &str) {
    bed.wait(line, |bed| {
        bed.read("trace").contains(line) && bed.client(&["status", "--json"]).status.success()
    });
    bed.client_ok(&["upgrade"]);
    kill_the_daemon(bed);
}

fn finish(bed: &Bed, hook: &str) {
    bed.write(&format!("go-{hook}"), "");
}

#[test]
fn a_service_gets_one_stop_signal_from_all_daemons_together() {
    let bed = service("");
    bed.wait("its start", |bed| trace(bed) == "main begins");
    bed.client_ok(&["stop", "a", "--no-wait"]);
    interrupt_at(&bed, "signal");
    finish(&bed, "main");
    bed.wait("its exit", |bed| bed.state("t/a") == "stopped");
    assert_eq!(trace(&bed), "main begins, signal, main ends");
    bed.stop();
}

#[test]
fn a_new_daemon_continues_the_hooks_of_a_start() {
    let bed = service(
        "before_start = [[\"./hook\", \"one\"], [\"./hook\", \"two\"]]\nready.exec = [\"grep\", \"main\", \"trace\"]\n\
         after_ready = [\"./hook\", \"ready\"]\n",
    );
    finish(&bed, "one");
    interrupt_at(&bed, "two begins");
    let generation = bed.generation("t/a");
    finish(&bed, "two");
    interrupt_at(&bed, "ready begins");
    finish(&bed, "ready");
    bed.wait_until_up();
    assert_eq!(
        trace(&bed),
        "one begins, one ends, two begins, two ends, main begins, ready begins, ready ends"
    );
    assert_eq!(bed.generation("t/a"), generation);
    bed.client_ok(&["stop", "a", "--no-wait"]);
    finish(&bed, "main");
    bed.wait("its exit", |bed| bed.state("t/a") == "stopped");
    bed.stop();
}

#[test]
fn a_new_daemon_continues_the_hooks_of_a_stop() {
    let bed = service(
        "stop.command = [\"./hook\", \"stop\"]\nafter_stop = [[\"./hook\", \"one\"], [\"./hook\", \"two\"]]\n",
    );
    bed.wait("its start", |bed| trace(bed) == "main begins");
    bed.client_ok(&["stop", "a", "--no-wait"]);
    interrupt_at(&bed, "stop begins");
    finish(&bed, "stop");
    interrupt_at(&bed, "signal");
    finish(&bed, "main");
    interrupt_at(&bed, "one begins");
    finish(&bed, "one");
    finish(&bed, "two");
    bed.wait("its exit", |bed| bed.state("t/a") == "stopped");
    let expected = "main begins, stop begins, stop ends, signal, main ends, one begins7, one ends, two begins7, two ends";
    assert_eq!(trace(&bed), expected);
    bed.stop();
}

#[test]
fn the_failure_of_a_hook_counts_although_no_daemon_saw_it() {
    let mut bed = service(
        "before_start = [\"./hook\", \"check\", \"3\"]\nessential = true\nrestart = \"temporary\"\n",
    );
    bed.wait("the hook", |bed| trace(bed) == "check begins");
    let daemon = daemon_pid(&bed).expect("a daemon runs");
    kill(daemon, libc::SIGSTOP);
    finish(&bed, "check");
    bed.wait("its end", |bed| trace(bed).contains("check ends"));
    kill(daemon, libc::SIGKILL);
    assert!(!bed.wait_for_exit().success());
    assert_eq!(trace(&bed), "check begins, check ends");
    assert!(bed.output().contains("before_start ./hook: exit 3"), "{}", bed.output());
}

#[test]
fn a_new_daemon_runs_the_keepers_program_whatever_happened_to_its_file() {
    let bed = Bed::up("id = \"t\"\n[[child]]\nid = \"a\"\ncommand = [\"sleep\", \"1000\"]\n");
    let file = bed.path().join("copy");
    assert!(
        Command::new("cp").arg(program()).arg(&file).status().is_ok_and(|status| status.success())
    );
    bed.client_ok(&["upgrade", "copy"]);
    fs::remove_file(&file).expect("it can be deleted");
    kill_the_daemon(&bed);
    write_program(&file, "#!/bin/sh\ntouch untried\n");
    kill_the_daemon(&bed);
    let daemon = daemon_pid(&bed).expect("a daemon runs");
    assert_eq!(fs::read_to_string(format!("/proc/{daemon}/comm")).expect("it runs"), "copy\n");
    let pid = bed.pid("t/a");
    kill(pid, libc::SIGKILL);
    bed.wait("the restart", |bed| bed.state("t/a") == "up" && bed.pid("t/a") != pid);
    assert!(!bed.path().join("untried").exists());
    bed.stop();
}

/// Returns a command that runs this tree, in which `t/talker` prints more than a pipe holds.
fn run_with_talker(bed: &mut Bed, children: &str) -> Command {
    bed.settings("journal = \"off\"\nflush_within = \"100ms\"\n");
    let talker = "[[child]]\nid = \"talker\"\ncommand = [\"sh\", \"-c\", \"seq 50000; touch said; exec sleep 1000\"]\n";
    bed.write("tree.toml", &format!("id = \"t\"\n{talker}{children}"));
    let mut command = bed.command();
    command.args(["run", "tree.toml", "--state", "state", "--socket"]).arg(bed.socket());
    command
}

#[test]
fn a_stalled_standard_error_does_not_block_the_daemon() {
    let mut bed = Bed::new();
    let mut run = run_with_talker(&mut bed, "").stderr(Stdio::piped()).spawn().expect("it starts");
    bed.wait("the output", |bed| bed.path().join("said").exists());
    let pid = bed.pid("t/talker");
    // The daemon prints why it refuses this file, and records that afterwards.
    bed.write("tree.toml", "id = ");
    kill(run.id() as i32, libc::SIGHUP);
    bed.wait("the refusal", |bed| bed.client_ok(&["events", "--json"]).contains("apply_refused"));
    assert_eq!(bed.client_ok(&["events", "--json"]).matches("daemon_started").count(), 1);
    kill(run.id() as i32, libc::SIGTERM);
    // `wait` leaves the pipe open and unread.
    assert_eq!(run.wait().expect("it exits").code(), Some(0));
    assert!(!is_alive(pid));
}

#[test]
fn output_that_a_stalled_console_loses_at_exit_is_reported() {
    let mut bed = Bed::new();
    let main = "output = \"inherit\"\n[[child]]\nid = \"main\"\nessential = true\nrestart = \"temporary\"\n\
                command = [\"sh\", \"-c\", \"until [ -e said ]; do sleep 0.02; done; exit 3\"]\n";
    let mut command = run_with_talker(&mut bed, main);
    let errors = fs::File::create(bed.path().join("output")).expect("a file");
    let mut run = command.stdout(Stdio::piped()).stderr(errors).spawn().expect("it starts");
    assert_eq!(run.wait().expect("it exits").code(), Some(3));
    let output = bed.output();
    assert!(output.contains("exit 3") && output.contains("lines of output are lost"), "{output}");
}

#[test]
fn a_service_whose_health_check_cannot_run_is_degraded_but_not_restarted() {
    let bed = Bed::up(
        "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = [\"sleep\", \"1000\"]\n\
         health = { exec = [\"true\"], every = \"50ms\", timeout = \"1m\", misses = 1 }\n",
    );
    let (pid, keeper) = (bed.pid("t/a"), bed.keeper_pid().to_string());
    let limit_descriptors = |soft: &str| {
        let status =
            Command::new("prlimit").args(["--pid", &keeper, &format!("--nofile={soft}:")]).status();
        assert!(status.is_ok_and(|status| status.success()));
    };
    let before = Command::new("prlimit")
        .args(["--pid", &keeper, "--nofile", "--noheadings", "--output=SOFT"])
        .output();
    let before = String::from_utf8(before.expect("prlimit runs").stdout).expect("a number");
    limit_descriptors("3");
    bed.wait("several checks", |bed| bed.row("t/a")["health"]["not_run"].as_u64() > Some(2));
    let row = bed.row("t/a");
    assert_eq!(row["condition"], "degraded");
    assert!(
        row["condition_reason"].to_string().contains("health checks could not be run"),
        "{row}"
    );
    limit_descriptors(before.trim());
    bed.wait("a check", |bed| bed.row("t/a")["condition"] == "healthy");
    assert_eq!(bed.pid("t/a"), pid);
    bed.stop();
}
