//! Tests of stopping: the stop command, the stop signal and the final SIGKILL, and that a slow stop
//! blocks nothing else.

use std::time::Duration;

use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;

use crate::support::bed::{Bed, is_alive, kill};
use crate::support::console::failure;

/// A generous shutdown timeout, for tests that check what a service does while it stops.
const LONG_SHUTDOWN: &str = "shutdown = \"30s\"";

fn service(script: &str, keys: &str) -> String {
    format!(
        "id = \"t\"\n[[child]]\nid = \"s\"\ncommand = [\"sh\", \"-c\", {script:?}]\nready = {{ file = \"up\" }}\n{keys}\n"
    )
}

#[test]
fn a_service_that_ignores_its_stop_signal_is_killed_on_timeout() {
    let bed = Bed::up(&service("trap '' TERM; touch up; exec sleep 1000", "shutdown = \"200ms\""));
    let pid = bed.pid("t/s");
    bed.client_ok(&["stop", "t/s"]);
    assert!(!is_alive(pid));
    assert_eq!(
        (bed.state("t/s").as_str(), bed.row("t/s")["exit"].as_str()),
        ("stopped", Some("SIGKILL"))
    );
    assert!(bed.client_ok(&["events", "--json"]).contains("\"killed\""));
    bed.stop();
}

#[test]
fn brutal_kill_skips_the_stop_signal() {
    let bed = Bed::up(&service(
        "trap 'touch asked; exit 0' TERM; touch up; while :; do sleep 1 & wait; done",
        "shutdown = \"brutal_kill\"",
    ));
    bed.client_ok(&["stop", "t/s"]);
    assert_eq!(bed.row("t/s")["exit"], "SIGKILL");
    assert!(!bed.path().join("asked").exists());
    bed.stop();
}

#[test]
fn the_stop_command_runs_before_the_stop_signal() {
    let script = "trap 'echo term >> log; exit 0' TERM; touch up; while :; do sleep 1 & wait; done";
    let command = "echo command $MAINPID >> log";
    let bed = Bed::up(&service(
        script,
        &format!("{LONG_SHUTDOWN}\nstop.command = [\"sh\", \"-c\", {command:?}]"),
    ));
    let pid = bed.pid("t/s");
    bed.client_ok(&["stop", "t/s"]);
    assert_eq!(bed.read("log"), format!("command {pid}\nterm\n"));
    bed.stop();
}

/// A service that logs its stop signal, and exits by itself a moment after the file `quit` appears.
const QUITS_ON_REQUEST: &str = "trap 'echo term >> log; exit 0' TERM; touch up; \
                                until [ -e quit ]; do sleep 0.05; done; sleep 0.3; echo cleaned >> log";

#[test]
fn an_asynchronous_stop_command_is_followed_by_a_signal_only_if_it_fails_or_has_no_effect() {
    for (command, wait, log) in
        [("touch quit", "1h", "cleaned\n"), ("false", "1h", "term\n"), ("true", "100ms", "term\n")]
    {
        let keys = format!("shutdown = '2h'\nstop = {{ command = '{command}', wait = '{wait}' }}");
        let bed = Bed::up(&service(QUITS_ON_REQUEST, &keys));

        assert_eq!(bed.client(&["stop", "t/s"]).status.success(), command != "false");
        assert_eq!(bed.read("log"), log, "{command}");
        bed.stop();
    }
}

#[test]
fn a_new_daemon_continues_to_wait_after_an_asynchronous_stop_command() {
    let keys =
        "shutdown = '2h'\nstop = { command = ['sh', '-c', 'echo command >> log'], wait = '1h' }";
    let bed = Bed::up(&service(QUITS_ON_REQUEST, keys));
    bed.client_ok(&["stop", "--no-wait", "t/s"]);
    bed.wait("the stop command", |bed| {
        bed.path().join("log").exists() && bed.state("t/s") == "stopping"
    });

    bed.client_ok(&["upgrade"]);
    bed.write("quit", "");

    bed.wait("the exit", |bed| bed.state("t/s") == "stopped");
    assert_eq!(bed.read("log"), "command\ncleaned\n");
    bed.stop();
}

#[test]
fn check_reports_a_stop_wait_that_cannot_take_effect() {
    let bed = Bed::new();
    for (keys, message) in [
        ("stop.wait = '1s'", "`stop.wait` requires `stop.command`"),
        ("stop = { command = 'true', wait = '2m' }", "after 1m30s, before `stop.wait` is over"),
    ] {
        let file = bed.write("checked.toml", &service("sleep 1", keys));
        let output = bed.client(&["check", &file.to_string_lossy()]);
        let text =
            String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        assert!(text.contains(message), "{text}");
    }
}

#[test]
fn a_stop_command_is_not_killed_with_the_process_it_stops() {
    let command = "kill $MAINPID; while kill -0 $MAINPID 2>/dev/null; do :; done; sleep 0.3; echo over >> log";
    let bed = Bed::up(&service(
        "touch up; exec sleep 1000",
        &format!("{LONG_SHUTDOWN}\nstop.command = [\"sh\", \"-c\", {command:?}]"),
    ));
    bed.client_ok(&["stop", "t/s"]);
    assert_eq!(bed.read("log"), "over\n");
    bed.client_ok(&["start", "t/s"]);
    bed.stop();
}

#[test]
fn a_stop_command_that_takes_too_long_is_killed() {
    let command = "kill $MAINPID; sleep 1000";
    let keys = format!("shutdown = \"300ms\"\nstop.command = [\"sh\", \"-c\", {command:?}]");
    let bed = Bed::up(&service("touch up; exec sleep 1000", &keys));
    let (code, error) = failure(&bed.client(&["stop", "t/s"]));
    assert!(code == Some(1) && error.contains("did not stop cleanly: stop command sh"), "{error}");
    assert_eq!(bed.state("t/s"), "stopped");
    assert!(
        bed.leftovers().iter().all(|line| !line.contains("sleep 1000")),
        "{:?}",
        bed.leftovers()
    );
    bed.stop();
}

const JAMS: &str = "stop.command = ['sh', '-c', 'echo the shutter is jammed >&2; exit 3']";

#[test]
fn a_failed_stop_command_fails_stop_and_shutdown_but_not_a_restart() {
    // The service's own last lines must not displace those of its stop command.
    let script = "trap 'seq 10; exit 0' TERM; touch up; while :; do sleep 1 & wait; done";
    let mut bed = Bed::up(&service(script, JAMS));
    let assert_explained = |bed: &Bed, path: &str| {
        let why = bed.client_ok(&["why", path]);
        assert!(why.contains("stop command sh: exit 3") && why.contains("is jammed"), "{why}");
    };
    let assert_fails = |bed: &Bed, command: &[&str]| {
        let output = bed.client(command);
        let (code, error) = failure(&output);
        let cause = "t/s is down, but did not stop cleanly: stop command sh: exit 3";
        assert!(code == Some(1) && error.contains(cause), "{output:?}");
        assert!(format!("{output:?}").contains("is jammed"), "{output:?}");
    };

    bed.client_ok(&["restart", "t/s"]);
    assert_explained(&bed, "t/s");

    let pid = bed.pid("t/s");
    assert_fails(&bed, &["stop", "t/s"]);
    assert!(!is_alive(pid));
    assert_explained(&bed, "t/s");
    assert_explained(&bed, "t");
    bed.client_ok(&["stop", "t/s"]);

    bed.client_ok(&["start", "t/s"]);
    assert_fails(&bed, &["shutdown"]);
    assert!(bed.wait_for_exit().success());
    let state = bed.path().join("state");
    let why = bed.client(&["why", "--state", &state.to_string_lossy(), "t/s"]).stdout;
    let why = String::from_utf8_lossy(&why);
    assert!(why.contains("its stop command failed") && why.contains("is jammed"), "{why}");
}

#[test]
fn a_failed_stop_command_does_not_count_if_the_service_was_not_ready_or_was_unhealthy() {
    let bed = Bed::started(&service("touch began; exec sleep 1000", JAMS));
    bed.wait("the service", |bed| bed.path().join("began").exists());
    let output = bed.client_ok(&["stop", "t/s"]);
    assert!(output.contains("exit 3; ignored, because the service was not ready"), "{output}");
    bed.stop();

    let health = "health = { exec = ['test', '!', '-e', 'sick'], every = '100ms', misses = 1, \
                  action = 'report' }";
    let bed = Bed::up(&service("touch up; exec sleep 1000", &format!("{JAMS}\n{health}")));
    bed.write("sick", "");
    bed.wait("the report", |bed| bed.client_ok(&["events", "--json"]).contains("it keeps running"));
    let output = bed.client_ok(&["stop", "t/s"]);
    assert!(output.contains("exit 3; ignored, because the service was unhealthy"), "{output}");
    bed.stop();
}

#[test]
fn the_configured_stop_signal_is_sent() {
    let script = "trap 'echo int >> log; exit 0' INT; touch up; while :; do sleep 0.1; done";
    let bed = Bed::up(&service(script, &format!("{LONG_SHUTDOWN}\nstop.signal = \"SIGINT\"")));
    bed.client_ok(&["stop", "t/s"]);
    assert_eq!(bed.read("log"), "int\n");
    bed.stop();
}

#[test]
fn in_group_mode_every_process_is_signalled_and_awaited() {
    let member = "sh -c 'trap \"sleep 0.2; echo member >> log; exit 0\" TERM; touch up; while :; do sleep 1 & wait; done' &";
    let bed = Bed::up(&service(
        &format!("{member} exec sleep 1000"),
        &format!("{LONG_SHUTDOWN}\nstop.kill = \"group\""),
    ));
    bed.client_ok(&["stop", "t/s"]);
    assert_eq!(bed.read("log"), "member\n");
    bed.stop();
}

#[test]
fn a_thousand_children_stop_at_once_and_status_answers_meanwhile() {
    let text = "id = \"t\"\norder = \"dependencies\"\n[[child]]\nid = \"s${i}\"\neach.i = 1000\nshutdown = \"infinity\"\n\
                command = [\"sh\", \"-c\", \"trap '' TERM; exec sleep 1000\"]\n";
    let mut bed = Bed::started(text);
    bed.wait_within(Duration::from_secs(300), "a thousand to be up", |bed| {
        bed.client(&["is-up"]).status.success()
    });
    bed.wait("all to ignore their signal", |bed| {
        bed.status().iter().filter_map(|row| row["pid"].as_i64()).all(|pid| {
            let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            line.starts_with("sleep")
        })
    });
    kill(bed.keeper_pid(), libc::SIGTERM);
    bed.wait("all to be stopping", |bed| {
        bed.status()
            .iter()
            .filter(|row| row["kind"] == "service" && row["state"] == "stopping")
            .count()
            == 1000
    });
    bed.wait("the list of stopping services", |bed| bed.output().contains("and 997 more"));
    assert_eq!(bed.status().len(), 1001);
    kill(bed.keeper_pid(), libc::SIGTERM);
    assert_eq!(bed.wait_for_exit().code(), Some(0), "{}", bed.output());
    assert_eq!(bed.leftovers(), [] as [String; 0]);
}

#[test]
fn woodward_exits_with_the_status_of_its_essential_service() {
    let ends = |service: &str| {
        let mut bed = Bed::new();
        let tree = format!(
            "id = \"box\"\nintensity = 1\n[[child]]\nid = \"side\"\ncommand = \"sleep 1000\"\n\
             [[child]]\nid = \"app\"\nessential = true\n{service}"
        );
        let file = bed.write("tree.toml", &tree);
        bed.write("text", "no program");
        bed.run(&[file.as_os_str()]);
        let status = bed.wait_for_exit();
        assert_eq!(bed.leftovers(), [] as [String; 0], "{service}");
        status.code()
    };
    let once = "restart = \"temporary\"\n";
    assert_eq!(ends(&format!("command = \"/nonexistent/app\"\n{once}")), Some(127));
    assert_eq!(ends(&format!("command = \"${{dir}}/text\"\n{once}")), Some(126));
    assert_eq!(
        ends(&format!("command = \"sleep 1000\"\nbefore_start = [[\"false\"]]\n{once}")),
        Some(1)
    );
    assert_eq!(
        ends("command = [\"sh\", \"-c\", \"exit 3\"]\nbackoff = false"),
        Some(3),
        "a crash loop"
    );
    assert_eq!(
        ends("command = \"/nonexistent/app\"\nbackoff = false"),
        Some(127),
        "the same without a program"
    );
    let hangs = "health = { exec = [\"false\"], every = \"100ms\", misses = 1 }";
    let obedient = "command = [\"sh\", \"-c\", \"trap 'exit 0' TERM; touch up; while :; do sleep 0.01; done\"]\nready.file = \"${dir}/up\"";
    assert_eq!(
        ends(&format!("{obedient}\n{LONG_SHUTDOWN}\n{hangs}\n{once}")),
        Some(1),
        "an unhealthy service is a failure even if it exits with 0"
    );
}

#[test]
fn shutdown_does_not_guess_a_target_while_another_daemon_hangs() {
    let (clear, hangs) = (Bed::new(), Bed::new());
    let run = clear.path().join("run");
    let command = |bed: &Bed, words: &[&str]| {
        let mut command = bed.command();
        command.env("WOODWARD_RUNTIME_DIRECTORY", &run).env_remove("WOODWARD_SOCKET").args(words);
        command.output().expect("it runs")
    };
    for (bed, tree) in [(&clear, "a"), (&hangs, "b")] {
        let text =
            format!("id = \"{tree}\"\n[[child]]\nid = \"s\"\ncommand = [\"sleep\", \"1000\"]\n");
        let file = bed.write("tree.toml", &text);
        let state = bed.path().join("state");
        let state = state.to_str().expect("a path");
        let started =
            command(bed, &["run", "-d", file.to_str().expect("a path"), "--state", state]);
        assert!(started.status.success(), "{started:?}");
    }
    let daemon = std::os::unix::net::UnixStream::connect(run.join("b.sock")).expect("it listens");
    let daemon = getsockopt(&daemon, PeerCredentials).expect("its process").pid();
    kill(daemon, libc::SIGSTOP);
    let refused = command(&clear, &["shutdown"]);
    let why = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(
        why.contains("cannot choose a woodward to shut down") && why.contains("b.sock"),
        "{why}"
    );
    assert_eq!(refused.status.code(), Some(64));
    let hung = command(&clear, &["shutdown", "b"]);
    let why = String::from_utf8_lossy(&hung.stderr).into_owned();
    assert!(why.contains("b.sock: silent") && !why.contains("no such tree"), "{why}");
    let all = command(&clear, &["shutdown", "--all"]);
    assert_eq!(all.status.code(), Some(75), "one is left: {all:?}");
    kill(daemon, libc::SIGCONT);
    let last = command(&hangs, &["shutdown"]);
    assert!(last.status.success(), "{last:?}");
}

#[test]
fn a_helper_that_an_ordinary_stop_leaves_behind_is_not_taken_for_daemonizing() {
    let bed = Bed::up(
        r#"id = "t"
        [[child]]
        id = "a"
        command = ["sh", "-c", "trap 'exit 0' TERM; sleep 1000 & echo ready; wait"]
        ready.log = "ready""#,
    );
    bed.client_ok(&["restart", "a"]);
    let told = bed.client_ok(&["events"]) + &bed.client_ok(&["status", "a"]);
    assert!(!told.contains("killed its") && !told.contains("background"), "{told}");
    bed.stop();
}
