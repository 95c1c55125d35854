//! A stop reaches the application behind a launcher that exits without passing the signal on.

use crate::support::bed::{Bed, is_alive, kill};
use crate::support::daemon::kill_the_daemon;

/// Logs each stop signal, and finishes its work when the file `finish` exists.
const APPLICATION: &str = "trap 'echo term >> log' TERM; echo $$ > pid; echo ready
    until [ -e finish ]; do sleep 0.05; done; echo finished >> log";

/// Returns a tree whose launcher starts the application, and then runs the commands in `rest`.
fn tree(rest: &str, keys: &str) -> String {
    let launcher = format!("sh -c \"$0\" & {rest}");
    format!(
        "id = 't'\n[[child]]\nid = 's'\ncommand = ['sh', '-c', {launcher:?}, {APPLICATION:?}]\nready.log = 'ready'\n{keys}\n"
    )
}

fn application(bed: &Bed) -> i32 {
    bed.read("pid").trim().parse().expect("a PID")
}

fn wait_for_signal(bed: &Bed) {
    bed.wait("the application to get the signal", |bed| !bed.read("log").is_empty());
    assert_eq!(bed.state("t/s"), "stopping");
}

fn finish(bed: Bed) {
    bed.write("finish", "");
    bed.wait("the stop", |bed| bed.state("t/s") == "stopped");
    assert_eq!(bed.read("log"), "term\nfinished\n");
    bed.stop();
}

/// Stops the service, and replaces the daemon while the application finishes its work.
fn stop_across_daemons(bed: Bed) {
    bed.client_ok(&["stop", "s", "--no-wait"]);
    wait_for_signal(&bed);

    kill_the_daemon(&bed);
    assert_eq!(bed.state("t/s"), "stopping");
    finish(bed);
}

#[test]
fn the_application_gets_one_signal_and_its_time() {
    for keys in ["", "stop.command = ['sh', '-c', 'kill $MAINPID; sleep 0.1']"] {
        stop_across_daemons(Bed::up(&tree("wait", &format!("shutdown = '10m'\n{keys}"))));
    }
}

#[test]
fn the_application_is_found_without_cgroups_as_root() {
    let mut bed = Bed::new();
    std::os::unix::fs::chown(bed.path(), Some(65534), Some(65534)).expect("root runs this");
    let file = bed.write("tree.toml", &tree("wait", "shutdown = '10m'"));
    bed.run_as(65534, &[file.as_os_str()]);
    bed.wait_until_up();

    stop_across_daemons(bed);
}

#[test]
fn a_new_daemon_signals_the_application_when_the_launcher_exits() {
    let slow = "trap ': >asked' TERM; touch trapped; until [ -e leave ]; do sleep 0.05; done";
    let bed = Bed::up(&tree(slow, "shutdown = '10m'"));
    bed.wait("the launcher's trap", |bed| bed.path().join("trapped").exists());
    bed.client_ok(&["stop", "s", "--no-wait"]);
    bed.wait("the launcher to get the signal", |bed| bed.path().join("asked").exists());

    kill_the_daemon(&bed);
    assert_eq!(bed.read("log"), "");
    bed.write("leave", "");
    wait_for_signal(&bed);
    finish(bed);
}

#[test]
fn an_application_that_does_not_exit_is_killed_at_the_timeout() {
    let bed = Bed::up(&tree("wait", "shutdown = '300ms'"));
    bed.client_ok(&["stop", "s"]);

    bed.wait("the application to be reaped", |bed| !is_alive(application(bed)));
    assert!(bed.client_ok(&["events", "--json"]).contains("\"killed\""));
    bed.stop();
}

#[test]
fn after_a_crash_of_the_launcher_the_application_is_killed_at_once() {
    let bed = Bed::up(&tree("wait", "shutdown = '10m'\nrestart = 'temporary'"));
    kill(bed.pid("t/s"), libc::SIGTERM);

    bed.wait("the application to be killed", |bed| !is_alive(application(bed)));
    assert_eq!(bed.read("log"), "");
    bed.stop();
}
