//! How the keeper counts stop requests, and what it does if the daemon stalls during a stop.

use std::time::Duration;

use nix::sys::signal::Signal;

use crate::support::bed::{Bed, kill};
use crate::support::daemon::daemon_pid;
use crate::support::wait;

/// `app` finishes its stop when the file `go` exists. `db` must then get its own stop signal.
const TREE: &str = r#"id = "t"
shutdown = "30m"
defaults.shutdown = "10m"
defaults.ready.log = "up"
[[child]]
id = "db"
command = ["sh", "-c", "trap 'echo db >>log; exit' INT; echo up; while :; do sleep 0.05; done"]
stop.signal = "SIGINT"
[[child]]
id = "app"
command = ["sh", "-c", "trap 'echo asked >>log' TERM; echo up; until [ -e go ]; do sleep 0.05; done; echo app >>log"]
"#;

fn as_init() -> Bed {
    let mut bed = Bed::new();
    bed.write("tree.toml", TREE);
    bed.run(&["tree.toml", "--init"]);
    bed.wait_until_up();
    bed
}

fn wait_for_the_stop(bed: &Bed) {
    bed.wait("the stop signal of app", |bed| bed.read("log") == "asked\n");
}

/// Lets `app` finish, and checks that the stop was orderly.
fn check_orderly_stop(mut bed: Bed) {
    bed.write("go", "");
    assert_eq!(bed.wait_for_exit().code(), Some(0), "{}", bed.output());
    assert_eq!(bed.read("log"), "asked\napp\ndb\n", "{}", bed.output());
}

/// Sends two stop signals, and returns when a kill would have happened.
fn send_doubled_request(bed: &Bed) {
    kill(bed.keeper_pid(), libc::SIGINT);
    kill(bed.keeper_pid(), libc::SIGTERM);
    wait_for_the_stop(bed);
    wait::outlast_stop_request();
}

#[test]
fn signals_within_a_second_are_one_request_and_sighup_never_kills() {
    let bed = Bed::up(TREE);
    send_doubled_request(&bed);
    kill(bed.keeper_pid(), libc::SIGHUP);
    check_orderly_stop(bed);
}

#[test]
fn a_shutdown_command_and_a_doubled_signal_kill_nothing() {
    let bed = Bed::up(TREE);
    std::thread::scope(|scope| {
        let mut command = bed.command();
        command.arg("shutdown").arg("--socket").arg(bed.socket());
        scope.spawn(move || command.output());
        wait_for_the_stop(&bed);
        wait::outlast_stop_request();
        send_doubled_request(&bed);
        bed.write("go", "");
    });
    check_orderly_stop(bed);
}

#[test]
fn a_later_signal_kills_even_if_the_daemon_reads_both_at_once() {
    let mut bed = Bed::up(TREE);
    let daemon = freeze_the_daemon(&bed);
    kill(bed.keeper_pid(), libc::SIGTERM);
    wait::outlast_stop_request();
    wait::outlast_stop_request();
    kill(bed.keeper_pid(), libc::SIGTERM);
    kill(daemon, libc::SIGCONT);

    assert_eq!(bed.wait_for_exit().code(), Some(0), "{}", bed.output());
    assert!(!bed.read("log").contains("app"));
}

#[test]
fn an_unhandled_sigquit_counts_like_a_stop_signal() {
    let bed = as_init();
    kill(bed.keeper_pid(), libc::SIGQUIT);
    send_doubled_request(&bed);
    check_orderly_stop(bed);

    let mut bed = as_init();
    kill(bed.keeper_pid(), libc::SIGQUIT);
    wait_for_the_stop(&bed);
    wait::outlast_stop_request();
    kill(bed.keeper_pid(), libc::SIGQUIT);
    bed.wait_for_exit();
    assert!(!bed.read("log").contains("app"));
}

/// Freezes the daemon, and returns its PID.
fn freeze_the_daemon(bed: &Bed) -> i32 {
    let daemon = daemon_pid(bed).expect("a daemon runs");
    kill(daemon, libc::SIGSTOP);
    daemon
}

fn check_stopped_by_the_keeper(mut bed: Bed) {
    bed.wait_within(wait::long_timeout(), "the keeper's own stop", |bed| {
        bed.output().contains("the keeper is stopping the services")
    });
    bed.write("go", "");
    assert_eq!(bed.wait_for_exit().code(), Some(75), "{}", bed.output());
    assert_eq!(bed.leftovers(), [] as [String; 0]);
}

#[test]
fn a_daemon_that_stalls_before_or_during_a_stop_is_replaced_and_the_order_holds() {
    let bed = Bed::up(TREE);
    freeze_the_daemon(&bed);
    send_doubled_request(&bed);

    let second = freeze_the_daemon(&bed);
    bed.wait("a third daemon", |bed| daemon_pid(bed).is_some_and(|pid| pid != second));
    check_orderly_stop(bed);
}

#[test]
fn a_daemon_that_stalls_after_the_last_stop_is_not_replaced() {
    let bed = Bed::up(TREE);
    let daemon = daemon_pid(&bed).expect("a daemon runs");
    kill(bed.keeper_pid(), libc::SIGTERM);
    wait_for_the_stop(&bed);
    bed.write("go", "");

    // No pause, because the daemon exits soon after it has removed its socket.
    let deadline = wait::Deadline::normal();
    while bed.socket().exists() {
        assert!(!deadline.has_passed(), "{}", bed.output());
    }
    let signal = |signal| nix::sys::signal::kill(nix::unistd::Pid::from_raw(daemon), signal);
    if signal(Signal::SIGSTOP).is_ok() {
        wait::outlast_daemon_stall();
        let _ = signal(Signal::SIGCONT);
    }
    assert!(!bed.output().contains("killing the daemon"), "{}", bed.output());
    check_orderly_stop(bed);
}

#[test]
fn an_init_does_not_wait_for_a_stalled_daemon() {
    let bed = as_init();
    freeze_the_daemon(&bed);
    kill(bed.keeper_pid(), libc::SIGTERM);
    check_stopped_by_the_keeper(bed);
}

#[test]
fn a_second_request_does_not_wait_for_a_stalled_daemon() {
    let bed = Bed::up(TREE);
    freeze_the_daemon(&bed);
    kill(bed.keeper_pid(), libc::SIGTERM);
    wait::outlast_stop_request();
    wait::outlast_stop_request();
    kill(bed.keeper_pid(), libc::SIGTERM);
    check_stopped_by_the_keeper(bed);
}

/// Requests a stop, freezes the daemon and its successor, and waits until the keeper stops the
/// services. Returns `None` if the keeper replaces the successor too.
fn stop_with_two_frozen_daemons() -> Option<Bed> {
    let bed = Bed::up(TREE);
    let first = freeze_the_daemon(&bed);
    kill(bed.keeper_pid(), libc::SIGTERM);

    // No pause, because the next daemon must be frozen before it has taken over.
    let deadline = wait::Deadline::normal();
    while daemon_pid(&bed).is_none_or(|pid| pid == first) {
        assert!(!deadline.has_passed(), "{}", bed.output());
    }
    freeze_the_daemon(&bed);

    let is_replaced_again = |bed: &Bed| bed.output().matches("killing the daemon").count() > 1;
    bed.wait_within(wait::scaled(Duration::from_secs(90)), "the keeper's next step", |bed| {
        is_replaced_again(bed) || bed.output().contains("the keeper is stopping the services")
    });
    if is_replaced_again(&bed) { None } else { Some(bed) }
}

#[test]
fn a_shutdown_ends_after_a_minute_if_no_daemon_can_answer() {
    // On a busy host, the successor can take over before it is frozen, and is then replaced.
    let bed = (0..5)
        .find_map(|_| stop_with_two_frozen_daemons())
        .expect("the keeper does not replace a daemon that is still starting");

    bed.wait("SIGTERM", |bed| !bed.read("log").is_empty());
    check_stopped_by_the_keeper(bed);
}
