//! Tests that planned operations wait for a busy service, and that nothing else does.

use std::io::Read;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use woodward::embed::{Builder, Service, Supervisor, check};

use crate::support::bed::{Bed, kill};
use crate::support::daemon::{daemon_pid, kill_the_daemon};

pub(super) const BY_FILE: &str =
    r#"busy = { file = "exposing", max = "1h", every = "50ms", timeout = "1m" }"#;

/// Returns a tree in which the camera depends on the name server.
pub(super) fn tree(keys: &str) -> String {
    format!(
        r#"id = "t"
strategy = "rest_for_one"
intensity = 50
[vars]
release = "1"
[[child]]
id = "names"
command = ["sleep", "100${{release}}"]
[[child]]
id = "camera"
command = "sleep 2000"
{keys}
"#
    )
}

pub(super) fn exposing(keys: &str) -> Bed {
    let bed = Bed::up(&tree(keys));
    bed.write("exposing", "");
    bed
}

pub(super) fn end_exposure(bed: &Bed) {
    std::fs::remove_file(bed.path().join("exposing")).expect("the file exists");
}

fn reason(bed: &Bed, path: &str) -> String {
    let rows: Vec<serde_json::Value> =
        serde_json::from_slice(&bed.client(&["status", "--json"]).stdout).unwrap_or_default();
    let row = rows.iter().find(|row| row["path"] == path);
    row.and_then(|row| row["reason"].as_str()).unwrap_or_default().to_owned()
}

fn wait_for_delay(bed: &Bed, what: &str) {
    bed.wait(what, |bed| reason(bed, "t/camera").contains(&format!("busy, delaying {what}")));
}

fn wait_for_no_delay(bed: &Bed) {
    bed.wait("the mark to be cleared", |bed| reason(bed, "t/camera").ends_with("busy"));
}

pub(super) fn wait_for_restart(bed: &Bed, path: &str, generation: u64) {
    bed.wait("the restart", |bed| bed.generation(path) > generation && bed.state(path) == "up");
}

pub(super) fn in_background(bed: &Bed, args: &[&str]) -> Child {
    bed.command()
        .args(args)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the client starts")
}

/// Starts a client, and returns once it has printed that its operation waits.
pub(super) fn waiting_client(bed: &Bed, args: &[&str]) -> Child {
    let mut client = in_background(bed, args);
    let output = client.stdout.as_mut().expect("a pipe");

    let mut printed = Vec::new();
    while !printed.ends_with(b"waits for it") {
        let mut byte = [0];
        assert!(
            output.read_exact(&mut byte).is_ok(),
            "it does not wait: {}",
            String::from_utf8_lossy(&printed)
        );
        printed.extend(byte);
    }
    client
}

/// Waits for a client, and returns whether it succeeded and what it printed.
pub(super) fn finish(client: Child) -> (bool, String) {
    let output = client.wait_with_output().expect("the client exits");
    (
        output.status.success(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    )
}

#[test]
fn a_restart_of_a_dependency_waits_until_the_service_is_idle() {
    let bed = exposing(BY_FILE);
    let before = (bed.pid("t/names"), bed.pid("t/camera"));
    let client = in_background(&bed, &["restart", "names"]);
    wait_for_delay(&bed, "the restart of t/names");
    assert!(bed.client_ok(&["why", "camera"]).contains("t/camera is busy, delaying the restart"));
    assert!(bed.client_ok(&["status", "camera"]).contains("at most 1h"));
    assert_eq!((bed.pid("t/names"), bed.pid("t/camera")), before);
    end_exposure(&bed);
    let (succeeded, text) = finish(client);
    assert!(succeeded && text.contains("waits for it, for at most"), "{text}");
    assert!(bed.pid("t/names") != before.0 && bed.pid("t/camera") != before.1);
    bed.stop();
}

#[test]
fn a_preview_names_a_busy_dependent_that_keeps_running() {
    let tree = |release: u32| {
        format!(
            "id = 't'\norder = 'dependencies'\n[[child]]\nid = 'cooler'\ncommand = 'sleep 100{release}'\n\
             [[child]]\nid = 'camera'\ncommand = 'sleep 2000'\nafter = ['cooler']\n{BY_FILE}\n"
        )
    };
    let bed = Bed::up(&tree(1));
    bed.write("exposing", "");
    wait_for_no_delay(&bed);
    bed.write("tree.toml", &tree(2));

    let commands: [&[&str]; 4] =
        [&["restart", "cooler"], &["restart", "--only", "cooler"], &["stop", "cooler"], &["apply"]];
    for command in commands {
        let preview = |flags: &[&str]| bed.client_ok(&[command, flags].concat());
        assert!(
            preview(&["--dry-run"]).contains("would wait for the work of: t/camera"),
            "{command:?}"
        );
        assert!(!preview(&["--dry-run", "--now"]).contains("would wait"), "{command:?}");
    }

    end_exposure(&bed);
    bed.wait("the end of the work", |bed| {
        !bed.client_ok(&["stop", "cooler", "--dry-run"]).contains("would wait")
    });
    bed.stop();
}

#[test]
fn an_exposure_that_began_after_the_last_probe_is_noticed_and_max_is_recorded() {
    let bed = exposing(r#"busy = { exec = "test -e exposing", every = "1h", timeout = "1m" }"#);
    bed.client_ok(&["stop", "--no-wait", "camera"]);
    wait_for_delay(&bed, "the stop");
    bed.stop();

    let bed = exposing(&BY_FILE.replace("1h", "1s"));
    wait_for_no_delay(&bed);
    let text = bed.client_ok(&["stop", "camera"]);
    assert!(text.contains("still busy after 1s") && bed.state("t/camera") == "stopped", "{text}");
    assert!(bed.client_ok(&["events", "--json"]).contains("\"busy_expired\""));
    bed.stop();
}

#[test]
fn a_cancelled_or_superseded_operation_leaves_no_mark() {
    let bed = exposing(BY_FILE);
    let pid = bed.pid("t/camera");
    for args in [&["stop", "--save", "camera"][..], &["apply", "--var", "release=2"]] {
        let client = waiting_client(&bed, args);
        wait_for_delay(&bed, &format!("the {}", args[0]));
        kill(client.id() as i32, libc::SIGTERM);
        finish(client);
        wait_for_no_delay(&bed);
    }
    let client = in_background(&bed, &["restart", "camera"]);
    wait_for_delay(&bed, "the restart");
    bed.client_ok(&["stop", "--no-wait", "camera"]);
    let (succeeded, text) = finish(client);
    assert!(!succeeded && text.contains("superseded by the stop of t/camera"), "{text}");
    wait_for_delay(&bed, "the stop");
    bed.client_ok(&["start", "camera"]);
    wait_for_no_delay(&bed);
    end_exposure(&bed);
    bed.wait("the service to be idle", |bed| !reason(bed, "t/camera").contains("busy"));
    assert_eq!(bed.pid("t/camera"), pid);
    bed.stop();
}

#[test]
fn a_signal_cancels_a_wait_that_the_daemon_has_not_reported_yet() {
    let bed = Bed::up(&tree(r#"busy = { exec = "sleep 1000", every = "1h", timeout = "1h" }"#));
    let pid = bed.pid("t/camera");

    for (args, signal) in [
        (&["restart", "camera"][..], libc::SIGINT),
        (&["stop", "camera"], libc::SIGTERM),
        (&["apply", "--var", "release=2"], libc::SIGINT),
        (&["shutdown", "--when-idle"], libc::SIGINT),
    ] {
        let client = in_background(&bed, args);
        let delay = format!("delaying the {}", args[0]);
        bed.wait("the operation to wait for the probe", |bed| {
            reason(bed, "t/camera").contains(&delay)
        });
        kill(client.id().cast_signed(), signal);

        let (succeeded, text) = finish(client);
        assert!(!succeeded && text.contains("the operation was cancelled"), "{text}");
        assert!(!text.contains("waits for it"), "{text}");
        bed.wait("the wait to end", |bed| !reason(bed, "t/camera").contains("delaying"));
    }
    assert_eq!(bed.pid("t/camera"), pid);
    bed.stop();
}

#[test]
fn a_signal_cancels_a_wait_while_its_daemon_is_being_replaced() {
    let bed = exposing(BY_FILE);
    let client = waiting_client(&bed, &["restart", "camera"]);
    wait_for_delay(&bed, "the restart");

    let daemon = daemon_pid(&bed).expect("a daemon runs");
    kill(daemon, libc::SIGSTOP);
    kill(client.id().cast_signed(), libc::SIGINT);
    kill(daemon, libc::SIGKILL);

    let (succeeded, text) = finish(client);
    assert!(!succeeded && text.contains("the operation was cancelled"), "{text}");
    wait_for_no_delay(&bed);
    bed.stop();
}

#[test]
fn now_a_crash_and_a_shutdown_do_not_wait() {
    let bed = exposing(BY_FILE);
    let pid = bed.pid("t/camera");
    bed.client_ok(&["restart", "--now", "camera"]);
    assert_ne!(bed.pid("t/camera"), pid);
    let generation = bed.generation("t/camera");
    kill(bed.pid("t/names"), libc::SIGKILL);
    wait_for_restart(&bed, "t/camera", generation);
    bed.client_ok(&["restart", "--no-wait", "camera"]);
    wait_for_delay(&bed, "the restart");
    bed.stop();
}

#[test]
fn a_dead_or_unhealthy_service_blocks_nothing() {
    let health =
        r#"health = { exec = "test ! -e hung", every = "50ms", timeout = "1m", misses = 1 }"#;
    let bed = exposing(&format!("{BY_FILE}\n{health}"));
    let client = in_background(&bed, &["restart", "--only", "names"]);
    wait_for_delay(&bed, "the restart");
    kill(bed.pid("t/camera"), libc::SIGKILL);
    assert!(finish(client).0, "the file that the dead service left does not count");
    bed.wait_until_up();
    bed.client_ok(&["hold", "camera"]);
    let client = in_background(&bed, &["stop", "names"]);
    wait_for_delay(&bed, "the stop");
    bed.write("hung", "");
    assert!(finish(client).0);
    bed.stop();
}

#[test]
fn an_apply_changes_nothing_while_it_waits_and_a_later_one_supersedes_it() {
    let bed = exposing(BY_FILE);
    let pid = bed.pid("t/names");
    let first = in_background(&bed, &["apply", "--var", "release=2"]);
    wait_for_delay(&bed, "the apply");
    let second = in_background(&bed, &["apply", "--var", "release=3"]);
    let (succeeded, text) = finish(first);
    assert!(!succeeded && text.contains("superseded"), "{text}");
    wait_for_delay(&bed, "the apply");
    assert_eq!(bed.pid("t/names"), pid);
    end_exposure(&bed);
    let (succeeded, text) = finish(second);
    assert!(succeeded && bed.client_ok(&["status", "names"]).contains("sleep 1003"), "{text}");
    bed.write("exposing", "");
    bed.client_ok(&["rollback", "--now"]);
    assert!(bed.client_ok(&["status", "names"]).contains("sleep 1001"));
    bed.stop();
}

#[test]
fn an_exact_rollback_compares_the_files_again_after_its_wait() {
    let bed = Bed::new();
    bed.write("code", "1");
    let bed = bed.start(&tree(&format!("{BY_FILE}\nfiles = ['code']")));
    bed.wait_until_up();
    bed.client_ok(&["apply", "--var", "release=2"]);
    let pid = bed.pid("t/names");

    bed.write("exposing", "");
    let client = waiting_client(&bed, &["rollback"]);
    bed.write("code", "2");
    end_exposure(&bed);
    let (succeeded, text) = finish(client);
    assert!(!succeeded && text.contains("/code differs"), "{text}");
    assert_eq!(bed.pid("t/names"), pid);
    bed.stop();
}

#[test]
fn a_rolling_restart_waits_for_each_instance_even_after_a_daemon_crash() {
    let bed = Bed::up(
        r#"id = "t"
[vars]
release = "1"
[[child]]
id = "w${n}"
each = { n = ["1", "2"] }
command = ["sleep", "100${release}"]
busy = { file = "busy${n}", every = "50ms" }
"#,
    );
    bed.write("busy2", "");
    let (first, second) = (bed.generation("t/w1"), bed.generation("t/w2"));
    bed.client_ok(&["apply", "--no-wait", "--var", "release=2"]);
    let is_delayed = |bed: &Bed| reason(bed, "t/w2").contains("busy, delaying the rolling restart");
    bed.wait("the second instance to delay the apply", is_delayed);
    assert!(bed.generation("t/w1") > first);
    kill_the_daemon(&bed);
    bed.wait("the next daemon to wait too", is_delayed);
    assert_eq!(bed.generation("t/w2"), second);
    std::fs::remove_file(bed.path().join("busy2")).expect("the file exists");
    wait_for_restart(&bed, "t/w2", second);
    bed.wait("the revision to be live", |bed| {
        bed.client_ok(&["revisions", "t", "2"]).contains("live")
    });
    bed.stop();
}

#[test]
fn a_notified_state_and_waiting_operations_survive_the_daemon() {
    let script = "import os, signal, socket, time
def send(value):
    socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(value, os.environ['NOTIFY_SOCKET'].replace('@', chr(0), 1))
signal.signal(signal.SIGUSR1, lambda *_: send(b'X_WOODWARD_BUSY=0'))
send(b'X_WOODWARD_BUSY=1')
time.sleep(1000)";
    let tree = tree("busy = { notify = true }")
        .replace("\"sleep 2000\"", &format!("[\"python3\", \"-c\", {script:?}]"));
    let bed = Bed::up(&tree);
    for args in [&["restart", "names"][..], &["apply", "--var", "release=2"]] {
        bed.wait("the service to be busy", |bed| reason(bed, "t/camera").ends_with("busy"));
        let (generation, what) = (bed.generation("t/camera"), format!("the {}", args[0]));
        let client = waiting_client(&bed, args);
        bed.client_ok(&["upgrade"]);
        wait_for_delay(&bed, &what);
        kill_the_daemon(&bed);
        wait_for_delay(&bed, &what);
        assert_eq!(bed.generation("t/camera"), generation);
        kill(bed.pid("t/camera"), libc::SIGUSR1);
        wait_for_restart(&bed, "t/camera", generation);
        let (succeeded, text) = finish(client);
        assert!(succeeded && text.contains("reconnecting"), "{text}");
    }
    assert!(bed.client_ok(&["status", "names"]).contains("sleep 1002"));
    bed.stop();
}

#[test]
fn a_restart_above_the_memory_mark_waits() {
    let mut bed = Bed::new();
    bed.write("exposing", "");
    bed.write(
        "t.toml",
        &tree(&format!("{BY_FILE}\nhealth = {{ memory = \"1K\", every = \"200ms\", misses = 1 }}")),
    );
    bed.run(&["t.toml"]);
    wait_for_delay(&bed, "the restart of t/camera by its memory mark");
    let generation = bed.generation("t/camera");
    assert_eq!(bed.row("t/camera")["restarts"], 0);
    end_exposure(&bed);
    bed.wait("the restart", |bed| bed.generation("t/camera") > generation);
    bed.stop();
}

#[test]
fn plan_and_units_show_busy_and_a_table_without_a_probe_is_refused() {
    let bed = Bed::new();
    bed.write("t.toml", &tree(BY_FILE));
    assert!(bed.client_ok(&["plan", "t.toml"]).contains("while busy (up to 1h): camera"));
    for mode in ["native", "auto"] {
        let text = bed.client_ok(&["units", "generate", "t.toml", "--json", "--mode", mode]);
        assert!(text.contains("no-busy"), "{text}");
    }
    for (keys, error) in [
        ("busy = { max = \"1m\" }", "has no probe"),
        ("busy = { file = \"x\", resume = \"true\" }", "never runs without"),
        ("busy = { file = \"x\", exec = \"true\" }", "takes one probe"),
        ("busy = { file = \"x\", every = \"0s\" }", "cannot be"),
    ] {
        bed.write("t.toml", &tree(keys));
        let (succeeded, text) = finish(in_background(&bed, &["check", "t.toml"]));
        assert!(!succeeded && text.contains(error), "{text}");
    }
}

#[test]
fn a_hold_protects_a_service_from_its_siblings_and_its_supervisor() {
    let bed = Bed::up(&tree(""));
    let (pid, generation) = (bed.pid("t/camera"), bed.generation("t/names"));
    bed.client_ok(&["hold", "camera"]);
    kill(bed.pid("t/names"), libc::SIGKILL);
    wait_for_restart(&bed, "t/names", generation);
    let (succeeded, text) = finish(in_background(&bed, &["restart", "t"]));
    assert!(!succeeded && text.contains("woodward release t/camera"), "{text}");
    assert_eq!((bed.pid("t/camera"), bed.row("t/camera")["restarts"].as_u64()), (pid, Some(0)));
    bed.stop();
}

#[test]
fn a_restart_that_a_hold_has_deferred_survives_the_daemon() {
    let bed = Bed::up(
        "id = 't'\nstrategy = 'rest_for_one'\n[[child]]\nid = 'names'\ncommand = 'sleep 1000'\n\
         [[child]]\nid = 's'\n[[child.child]]\nid = 'camera'\ncommand = 'sleep 1000'",
    );
    let generation = bed.generation("t/s/camera");
    bed.client_ok(&["hold", "camera"]);
    bed.client_ok(&["restart", "names"]);
    crate::support::daemon::kill_the_daemon(&bed);
    bed.client_ok(&["upgrade"]);
    assert_eq!(bed.generation("t/s/camera"), generation);

    bed.client_ok(&["release", "camera"]);
    wait_for_restart(&bed, "t/s/camera", generation);
    bed.stop();
}

#[tokio::test]
async fn the_library_waits_for_a_busy_child() {
    let is_busy = Arc::new(AtomicBool::new(true));
    let seen = is_busy.clone();
    let exposing =
        check(move || std::future::ready(seen.load(Ordering::Relaxed).then_some(()).ok_or("idle")));
    let camera =
        Service::new("camera", ["sleep", "1000"]).busy(exposing, Duration::from_secs(3600));
    let running =
        Builder::new(Supervisor::new("t").child(camera)).start().await.expect("it starts");
    assert!(running.ready().await);
    let row = || running.status().row("t/camera").cloned().expect("a row");
    let first = row().generation;
    running.restart_now("camera").await.expect("it restarts");
    let (second, control) = (row().generation, running.control());
    let restart = tokio::spawn(async move { control.restart("camera").await });
    while !row().reason.is_some_and(|reason| reason.contains("busy, delaying")) {
        assert!(!restart.is_finished());
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(first < second && row().generation == second);
    is_busy.store(false, Ordering::Relaxed);
    restart.await.expect("no panic").expect("it restarts");
    assert!(row().generation > second);
    running.stop().await.expect("it stops");
}

#[test]
fn the_only_instance_of_a_template_delays_an_apply_by_one_max() {
    let bed = Bed::up(
        r#"id = "t"
vars.release = "1"
[[child]]
id = "pool"
strategy = "simple_one_for_one"
[child.template]
id = "w"
command = ["sleep", "100${release}", "${arg.n}"]
busy = { file = "exposing", max = "1s", timeout = "1m" }
"#,
    );
    bed.write("exposing", "");
    bed.client_ok(&["start", "pool", "--arg", "n=1"]);
    bed.wait("the probe", |bed| bed.status().iter().any(|row| row["busy"] == true));

    bed.client_ok(&["apply", "--var", "release=2"]);
    let events = bed.client_ok(&["events"]);
    assert_eq!(events.matches("still busy after").count(), 1, "{events}");
    bed.stop();
}

#[test]
fn a_restart_that_is_refused_does_not_wait_for_a_busy_sibling() {
    let bed = exposing(BY_FILE);
    bed.client_ok(&["stop", "--now", "t/names"]);

    let refused = bed.client(&["restart", "t/names", "--timeout", "1m"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("it is stopped"), "{refused:?}");
    assert!(!bed.client_ok(&["events", "--json"]).contains("\"deferred\""));
    bed.stop();
}
