//! Tests what exit code 0 guarantees and how commands wait, as documented in
//! `docs/reference/exit-codes.md` and in the help of each command.

use std::fs;

use super::check;
use crate::support::bed::{Bed, kill, repository};
use crate::support::daemon::{daemon_pid, kill_the_daemon};

/// A service that becomes ready when the file `go` exists. It handles SIGHUP only from then on.
const SLOW: &str = r#"
command = ["sh", "-c", "until [ -e go ]; do sleep 0.02; done; trap 'echo hup >> hups' HUP; echo ok; while :; do sleep 0.02; done"]
ready.log = "ok"
reload.signal = "SIGHUP"
"#;

/// Starts a client command whose standard error goes to the file `said`.
fn spawn(bed: &Bed, args: &[&str]) -> std::process::Child {
    let said = fs::File::create(bed.path().join("said")).expect("a file can be created");
    let mut command = bed.command();
    command
        .args(args)
        .stdout(std::process::Stdio::null())
        .stderr(said)
        .spawn()
        .expect("it can be started")
}

#[test]
fn the_reference_lists_exactly_the_exit_codes_of_the_program() {
    let read = |path: &str| fs::read_to_string(repository(path)).expect("the file can be read");
    let (source, page) = (read("src/model/util/report.rs"), read("docs/reference/exit-codes.md"));
    let arms =
        source.lines().filter_map(|line| line.trim().strip_prefix("Code::")?.split_once(" => "));
    let codes: Vec<&str> = arms.map(|(_, number)| number.trim_end_matches(',')).collect();
    let first_cells = page.lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    let documented = first_cells.filter(|cell| cell.parse::<u8>().is_ok());
    assert!(codes.contains(&"75"), "{codes:?}");
    assert_eq!(documented.collect::<Vec<_>>(), codes);
}

#[test]
fn a_failed_temporary_service_stays_visible_until_it_is_started_or_acknowledged() {
    let bed =
        Bed::up("id = 't'\n[[child]]\nid = 'a'\nrestart = 'temporary'\ncommand = 'sleep 1000'");
    let crash = || {
        kill(bed.pid("t/a"), libc::SIGKILL);
        bed.wait("the failure", |bed| bed.state("t/a") == "parked");
    };
    let first = bed.pid("t/a");
    check(&bed, &["restart", "a"], 0, &["t/a is up"]);
    assert_ne!(bed.pid("t/a"), first);
    crash();
    kill_the_daemon(&bed);
    check(&bed, &["is-up"], 1, &["t/a"]);
    check(&bed, &["restart", "a"], 0, &["t/a is up"]);
    crash();
    check(&bed, &["stop", "a"], 0, &[]);
    kill_the_daemon(&bed);
    assert_eq!(bed.state("t/a"), "stopped");
    check(&bed, &["is-up"], 0, &[]);
    check(&bed, &["start", "a"], 0, &["t/a is up"]);
    bed.stop();
}

#[test]
fn start_and_restart_fail_when_a_dependency_is_stopped() {
    let bed = Bed::up(
        "id = 't'\norder = 'dependencies'\n\
         [[child]]\nid = 'first'\ncommand = 'sleep 1000'\n\
         [[child]]\nid = 'db'\ncommand = 'sleep 1000'\n\
         [[child]]\nid = 'web'\ncommand = 'sleep 1000'\nafter = ['first', 'db']",
    );
    let web = bed.pid("t/web");
    check(&bed, &["stop", "db"], 0, &[]);
    let blocked = ["its dependency t/db is stopped", "hint: woodward start t/db"];
    check(&bed, &["restart", "web"], 1, &blocked);
    assert_eq!(bed.pid("t/web"), web, "a service that could not start again is not stopped");
    check(&bed, &["stop", "web"], 0, &[]);
    check(&bed, &["start", "web"], 1, &blocked);
    check(&bed, &["restart", "web"], 1, &blocked);
    check(&bed, &["start", "db"], 0, &["t/db is up"]);
    bed.wait_until_up();
    bed.stop();
}

#[test]
fn restarting_a_supervisor_fails_unless_its_services_come_up() {
    let bed = Bed::up(
        "id = 't'\n[[child]]\nid = 's'\ninitial_start = 'retry'\n\
         [[child.child]]\nid = 'off'\ncommand = 'sleep 1000'\n\
         [[child.child]]\nid = 'a'\nready.log = 'ok'\nbackoff = false\nlimit = { intensity = 0, exhausted = 'park' }\n\
         command = ['sh', '-c', '[ ! -e broken ] && echo ok && exec sleep 1000']",
    );
    check(&bed, &["stop", "off"], 0, &[]);
    check(&bed, &["restart", "s"], 0, &[]);
    assert_eq!((bed.state("t/s/off"), bed.state("t/s/a")), ("stopped".into(), "up".into()));
    let broken = bed.write("broken", "");
    check(&bed, &["restart", "s"], 1, &["cannot restart t/s: t/s/a is parked"]);
    check(&bed, &["start", "s"], 1, &["cannot start t/s: t/s/a"]);
    fs::remove_file(broken).expect("the file can be removed");
    check(&bed, &["start", "s"], 0, &[]);
    check(&bed, &["is-up"], 0, &[]);
    check(&bed, &["hold", "t"], 0, &[]);
    check(&bed, &["release", "a"], 1, &["hint: woodward release t"]);
    bed.stop();
}

#[test]
fn reload_says_that_it_waits_for_readiness_and_does_not_kill_the_service() {
    let bed = Bed::started(&format!("id = 't'\n[[child]]\nid = 'a'\n{SLOW}"));
    bed.wait("its process", |bed| bed.status().iter().any(|row| row["pid"].is_i64()));
    let pid = bed.pid("t/a");
    let mut reload = spawn(&bed, &["reload", "a"]);
    bed.wait("the message", |bed| bed.read("said").contains("waiting for t/a to become ready"));
    bed.write("go", "");
    assert!(reload.wait().expect("it exits").success(), "{}", bed.read("said"));
    bed.wait("the signal", |bed| bed.read("hups") == "hup\n");
    assert_eq!(bed.pid("t/a"), pid);
    bed.stop();
}

#[test]
fn reload_reaches_the_running_services_of_a_subtree() {
    let child = |id: &str| {
        format!(
            "[[child.child]]\nid = '{id}'\ncommand = 'sleep 1000'\nreload.command = ['sh', '-c', 'echo {id} >> reloads']\n"
        )
    };
    let plain = "[[child]]\nid = 'plain'\ncommand = 'sleep 1000'\n";
    let bed =
        Bed::up(&format!("id = 't'\n{plain}[[child]]\nid = 's'\n{}{}", child("a"), child("b")));
    check(&bed, &["reload", "s"], 0, &[]);
    check(&bed, &["stop", "a"], 0, &[]);
    check(&bed, &["reload", "--all"], 0, &[]);
    assert_eq!(bed.read("reloads"), "a\nb\nb\n");
    check(&bed, &["stop", "b"], 0, &[]);
    check(&bed, &["reload", "s"], 1, &["cannot reload t/s/"]);
    bed.stop();
}

#[test]
fn commands_time_out_also_when_the_daemon_does_not_answer() {
    let bed = Bed::started(&format!("id = 't'\n[[child]]\nid = 'a'\n{SLOW}"));
    check(
        &bed,
        &["start", "a", "--timeout", "200ms"],
        75,
        &["cannot start a: timed out after 200ms"],
    );
    let daemon = daemon_pid(&bed).expect("a daemon runs");
    kill(daemon, libc::SIGSTOP);
    for command in [
        &["start", "a"][..],
        &["stop", "a"],
        &["restart", "a"],
        &["reload", "a"],
        &["shutdown"],
        &["upgrade"],
    ] {
        check(
            &bed,
            &[command, &["--timeout", "50ms"]].concat(),
            75,
            &["waiting for the daemon to answer"],
        );
    }
    kill(daemon, libc::SIGCONT);
    bed.stop();
}

#[test]
fn a_paused_service_handles_its_stop_signal() {
    let bed = Bed::up(
        "id = 't'\n[[child]]\nid = 'a'\nshutdown = '30s'\nready.log = 'ok'\n\
         command = ['sh', '-c', 'trap \"echo yes > saved; exit\" TERM; echo ok; while :; do sleep 0.02; done']",
    );
    let pid = bed.pid("t/a");
    kill(pid, libc::SIGSTOP);
    bed.wait("the pause", |_| {
        fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| stat.contains(") T "))
    });
    check(&bed, &["stop", "a"], 0, &[]);
    assert_eq!(bed.read("saved"), "yes\n");
    bed.stop();
}

#[test]
fn a_detached_run_uses_the_socket_variable_times_out_and_writes_timestamps() {
    let bed = Bed::new();
    bed.write("tree.toml", &format!("id = 't'\n[[child]]\nid = 'a'\n{SLOW}"));
    check(
        &bed,
        &["run", "-d", "tree.toml", "--state", "state", "--timeout", "200ms"],
        75,
        &["timed out"],
    );
    bed.write("go", "");
    bed.wait("the service", |bed| bed.client(&["is-up"]).status.success());
    check(&bed, &["shutdown"], 0, &[]);
    let log = fs::read_to_string(bed.find("woodward.log")).expect("the log can be read");
    let line =
        log.lines().find(|line| line.contains("woodward: t/a")).expect("the service is in the log");
    assert!(
        line.split(' ').next().is_some_and(|time| time.starts_with("20") && time.ends_with('Z')),
        "{log}"
    );
}

#[test]
fn a_detached_run_returns_when_a_service_is_parked_with_a_retry() {
    let bed = Bed::new();
    bed.write(
        "tree.toml",
        "id = 't'\n[[child]]\nid = 'a'\ncommand = 'false'\nready.log = 'ok'\nbackoff = false\n\
         limit = { exhausted = 'park', retry_after = '10m' }",
    );
    check(&bed, &["run", "-d", "tree.toml", "--state", "state", "--timeout", "1m"], 1, &["t/a"]);
    check(&bed, &["shutdown"], 0, &[]);
}

/// Runs a command whose standard output has no reader, and returns its exit code.
fn code_with_closed_pipe(bed: &Bed, args: &[&str]) -> Option<i32> {
    let (reader, writer) = std::io::pipe().expect("a pipe can be made");
    drop(reader);
    bed.command().args(args).stdout(writer).output().expect("it starts").status.code()
}

#[test]
fn a_closed_pipe_does_not_change_the_result_of_a_command() {
    let bed = Bed::up(
        r#"id = "t"
        [vars]
        code = "0"
        [[child]]
        id = "web"
        command = ["sh", "-c", "[ ${code} = 0 ] || exit 1; echo ready; exec sleep 1000"]
        ready.log = "ready"
        [[child]]
        id = "talker"
        command = ["sh", "-c", "while sleep 0.1; do echo line; done"]"#,
    );
    assert_eq!(code_with_closed_pipe(&bed, &["stop", "web", "talker"]), Some(0));
    assert_eq!([bed.state("t/web"), bed.state("t/talker")], ["stopped"; 2]);
    assert_eq!(code_with_closed_pipe(&bed, &["start", "web", "talker"]), Some(0));
    for follower in [["logs", "-f"], ["status", "--watch"]] {
        assert_eq!(code_with_closed_pipe(&bed, &follower), Some(0), "{follower:?}");
    }
    assert_eq!(code_with_closed_pipe(&bed, &["apply", "--var", "code=1"]), Some(1));
    assert_eq!(code_with_closed_pipe(&bed, &["is-up", "--json"]), Some(1));
    bed.write("broken.toml", "id = ");
    assert_eq!(code_with_closed_pipe(&bed, &["check", "--json", "broken.toml"]), Some(78));
    bed.stop();
}
