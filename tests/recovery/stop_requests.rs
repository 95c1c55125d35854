//! How the keeper counts stop requests, and what it does if the daemon stalls during a stop.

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
    let daemon = daemon_pid(&bed).expect("a daemon runs");
    kill(daemon, libc::SIGSTOP);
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
