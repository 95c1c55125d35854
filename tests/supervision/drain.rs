//! Tests `busy.drain` and `busy.resume`, the probe before each stop signal, and probes without an
//! answer.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use woodward::embed::{Builder, Service, Supervisor, check};

use super::busy::{
    BY_FILE, end_exposure, exposing, finish, in_background, tree, wait_for_restart, waiting_client,
};
use super::waits::{only_wait, waits};
use crate::support::bed::{Bed, kill};
use crate::support::daemon::kill_the_daemon;

/// `resume` fails while the file `broken` exists.
const DRAINED: &str = r#"busy.file = "exposing"
busy.timeout = "1m"
busy.drain = ["sh", "-c", "echo drain >> calls"]
busy.resume = ["sh", "-c", "test ! -e broken && echo resume >> calls"]"#;

/// A dependent of the camera, during whose stop the next exposure begins. Its sleeps are short,
/// because a child that the shell has only just forked still has the trap and swallows the signal.
const ARCHIVER: &str = r#"[[child]]
id = "archiver"
command = ["sh", "-c", "trap ': >exposing; exit' TERM; echo ready; while :; do sleep 1 & wait; done"]
ready.log = "ready""#;

fn wait_for_calls(bed: &Bed, calls: &str) {
    bed.wait(calls, |bed| bed.read("calls").split_whitespace().eq(calls.split(' ')));
}

fn wait_for_status(bed: &Bed, text: &str) {
    bed.wait(text, |bed| String::from_utf8_lossy(&bed.client(&["status"]).stdout).contains(text));
}

#[test]
fn services_are_drained_and_resumed_after_the_last_operation() {
    let guider = format!(
        "[[child]]\nid = \"guider\"\ncommand = \"sleep 1000\"\n{}",
        DRAINED.replace("exposing", "guiding")
    );
    let bed = exposing(&format!("{DRAINED}\n{guider}"));
    let pid = bed.pid("t/camera");

    bed.client_ok(&["stop", "--no-wait", "camera"]);
    let stop = only_wait(&bed);
    wait_for_calls(&bed, "drain drain");
    let restart = waiting_client(&bed, &["restart", "--only", "names"]);
    bed.client_ok(&["waits", "--cancel", &stop]);
    assert_eq!(bed.row("t/guider")["protection"]["drained"], true);

    end_exposure(&bed);
    assert!(finish(restart).0);
    wait_for_calls(&bed, "drain drain resume resume");
    assert_eq!(bed.pid("t/camera"), pid);

    // A process that is replaced is not resumed, and `--now` drains nothing.
    bed.client_ok(&["restart", "guider"]);
    bed.client_ok(&["restart", "--now", "guider"]);
    wait_for_calls(&bed, "drain drain resume resume drain");
    bed.stop();
}

/// Returns a service with `busy` that logs its drains and resumes, and is busy while the file
/// `ID.busy` exists.
fn logging_service(id: &str, keys: &str) -> String {
    format!(
        r#"[[child]]
id = "{id}"
command = ["sleep", "100${{release}}"]
busy.file = "{id}.busy"
busy.every = "50ms"
busy.drain = ["sh", "-c", "echo drain-{id} >> calls"]
busy.resume = ["sh", "-c", "echo resume-{id} >> calls"]
{keys}
"#
    )
}

fn by_dependencies(services: &[String]) -> Bed {
    Bed::up(&format!(
        "id = \"t\"\norder = \"dependencies\"\nvars.release = \"1\"\n{}",
        services.concat()
    ))
}

fn end_work(bed: &Bed, id: &str) {
    std::fs::remove_file(bed.path().join(format!("{id}.busy"))).expect("the file exists");
}

#[test]
fn a_service_is_drained_only_when_its_dependents_are_idle() {
    let bed = by_dependencies(&[
        logging_service("writer", ""),
        logging_service("camera", r#"after = ["writer"]"#),
    ]);
    bed.write("camera.busy", "");
    bed.write("writer.busy", "");

    let client = waiting_client(&bed, &["restart", "writer"]);
    bed.wait("the drain", |bed| bed.client_ok(&["events", "--json"]).contains("busy_drained"));
    assert_eq!(bed.read("calls"), "drain-camera\n");

    end_work(&bed, "camera");
    wait_for_calls(&bed, "drain-camera drain-writer");
    end_work(&bed, "writer");
    assert!(finish(client).0);
    wait_for_calls(&bed, "drain-camera drain-writer resume-camera");
    bed.stop();
}

#[test]
fn a_service_stays_drained_until_the_dependency_that_was_stopped_is_up() {
    let plain = |id: &str| format!("[[child]]\nid = \"{id}\"\ncommand = \"sleep 1000\"\n");
    let bed = by_dependencies(&[
        plain("lamp"),
        plain("mount"),
        logging_service("camera", r#"after = ["lamp", "mount"]"#),
    ]);
    // The camera works without the lamp, so the lamp must not keep it drained.
    bed.client_ok(&["stop", "--now", "lamp"]);

    let preview = bed.client_ok(&["stop", "--dry-run", "mount"]);
    assert!(preview.contains("would keep drained until it is up again: t/camera"), "{preview}");
    assert!(bed.client_ok(&["stop", "mount"]).contains("stays drained until t/mount is up"));
    kill_the_daemon(&bed);
    wait_for_status(&bed, "it stays drained because t/mount is stopped");
    assert_eq!(bed.read("calls"), "drain-camera\n");

    bed.client_ok(&["start", "mount"]);
    wait_for_calls(&bed, "drain-camera resume-camera");
    bed.stop();
}

#[test]
fn a_service_is_resumed_if_it_could_start_without_the_stopped_one() {
    let devices =
        "[[child]]\nid = \"devices\"\n[[child.child]]\nid = \"lamp\"\ncommand = \"sleep 1000\"\n";
    let bed =
        by_dependencies(&[devices.to_owned(), logging_service("camera", r#"after = ["devices"]"#)]);

    assert!(!bed.client_ok(&["stop", "--dry-run", "lamp"]).contains("drained"));
    assert!(!bed.client_ok(&["stop", "--save", "lamp"]).contains("stays drained"));
    wait_for_calls(&bed, "drain-camera resume-camera");

    bed.client_ok(&["restart", "camera"]);
    assert_eq!(bed.state("t/camera"), "up");
    bed.stop();
}

#[test]
fn a_service_is_resumed_when_an_apply_removes_the_dependency() {
    let mount = "[[child]]\nid = \"mount\"\ncommand = \"sleep 1000\"\n";
    let after = r#"after = ["mount"]"#;
    let bed = by_dependencies(&[mount.to_owned(), logging_service("camera", after)]);
    bed.client_ok(&["stop", "mount"]);
    wait_for_status(&bed, "it stays drained because t/mount is stopped");
    assert!(bed.client_ok(&["why", "camera"]).contains("drained"));

    bed.write("tree.toml", &bed.read("tree.toml").replace(after, ""));
    bed.client_ok(&["apply"]);
    wait_for_calls(&bed, "drain-camera resume-camera");
    bed.stop();
}

#[test]
fn a_drained_service_is_not_checked_until_it_is_resumed() {
    let check = |script: &str| {
        format!(
            r#"health = {{ exec = ["sh", "-c", "{script}"], every = "50ms", misses = 1, start_after = "1ms", timeout = "1m" }}"#
        )
    };
    let bed = by_dependencies(&[
        logging_service("guider", &check("test ! -e idle")),
        logging_service("science", &check("echo >> checks")),
    ]);
    let generation = bed.generation("t/guider");
    bed.write("science.busy", "");
    bed.client_ok(&["apply", "--no-wait", "--var", "release=2"]);
    bed.wait("the drain", |bed| bed.row("t/guider")["protection"]["drained"] == true);

    // The checks of the service that is still busy go on, and show that time passes.
    bed.write("idle", "");
    let checks = bed.read("checks").len();
    bed.wait("many checks", |bed| bed.read("checks").len() > checks + 10);
    assert_eq!(bed.generation("t/guider"), generation);

    bed.client_ok(&["waits", "--cancel", &only_wait(&bed)]);
    bed.wait("a failed check", |bed| bed.client_ok(&["events", "--json"]).contains(r#""sick""#));
    std::fs::remove_file(bed.path().join("idle")).expect("the file exists");
    bed.stop();
}

#[test]
fn check_warns_about_a_drain_file_that_outlasts_the_process() {
    let bed = Bed::new();
    let warns = |keys: &str| {
        bed.write("t.toml", &tree(keys));
        finish(in_background(&bed, &["check", "t.toml"]))
            .1
            .contains("may stay drained after a restart")
    };
    let by_file = r#"busy = { file = "x", drain = "touch paused", resume = "rm paused" }"#;

    assert!(warns(by_file));
    assert!(warns(
        r#"busy = { file = "x", drain = ["sh", "-c", ": > paused"], resume = "/bin/rm -f paused" }"#
    ));
    assert!(!warns(&format!("{by_file}\nbefore_start = \"rm -f paused\"")));
    assert!(!warns(DRAINED));
}

#[test]
fn a_failed_resume_is_critical_until_it_succeeds_under_any_daemon() {
    let bed = exposing(DRAINED);
    let broken = bed.write("broken", "");
    bed.client_ok(&["restart", "--no-wait", "camera"]);
    wait_for_calls(&bed, "drain");

    kill_the_daemon(&bed);
    bed.client_ok(&["waits", "--cancel", &only_wait(&bed)]);
    wait_for_status(&bed, "t/camera was left drained (critical");

    // The command is still known after an apply has removed it.
    bed.write("tree.toml", &tree(""));
    bed.client_ok(&["apply"]);
    bed.client_ok(&["upgrade"]);
    std::fs::remove_file(broken).expect("the file exists");
    bed.wait("the service to be resumed", |bed| bed.row("t/camera")["condition"] == "healthy");
    assert!(bed.read("calls").ends_with("drain\nresume\n"));
    bed.stop();
}

#[test]
fn a_failed_drain_is_reported_and_the_operation_waits_for_a_pause() {
    let bed = exposing(&DRAINED.replace("echo drain >> calls", "echo no shutter; exit 3"));
    let client = in_background(&bed, &["stop", "camera"]);
    bed.wait("the drain to fail", |bed| {
        bed.row("t/camera")["protection"]["drain_error"].is_string()
    });
    only_wait(&bed);

    end_exposure(&bed);
    let (succeeded, text) = finish(client);
    assert!(succeeded && text.contains("cannot drain it") && text.contains("no shutter"), "{text}");
    bed.stop();
}

#[test]
fn the_signal_and_its_timeout_wait_for_work_that_began_while_a_dependent_stopped() {
    for shutdown in ["1ms", "brutal_kill"] {
        let bed = Bed::up(&tree(&format!("{BY_FILE}\nshutdown = \"{shutdown}\"\n{ARCHIVER}")));
        let pid = bed.pid("t/camera");
        let client = waiting_client(&bed, &["restart", "camera"]);

        kill_the_daemon(&bed);
        let (succeeded, text) =
            finish(in_background(&bed, &["waits", "--cancel", &only_wait(&bed)]));
        assert!(!succeeded && text.contains("already begun"), "{text}");
        assert_eq!(waits(&bed)[0]["state"], "proceeding");
        assert_eq!(bed.pid("t/camera"), pid);

        end_exposure(&bed);
        let (succeeded, text) = finish(client);
        assert!(succeeded && bed.pid("t/camera") != pid, "{text}");
        bed.stop();
    }
}

#[test]
fn a_held_signal_yields_to_now_a_crash_and_a_shutdown() {
    let bed = Bed::up(&tree(&format!("{BY_FILE}\n{ARCHIVER}")));
    let hold = || {
        bed.wait_until_up();
        let _ = std::fs::remove_file(bed.path().join("exposing"));
        bed.client_ok(&["restart", "--no-wait", "camera"]);
        (only_wait(&bed), bed.generation("t/camera"))
    };

    let (id, generation) = hold();
    bed.client_ok(&["waits", "--now", &id]);
    wait_for_restart(&bed, "t/camera", generation);

    hold();
    bed.client_ok(&["restart", "--now", "camera"]);

    let (_, generation) = hold();
    kill(bed.pid("t/names"), libc::SIGKILL);
    wait_for_restart(&bed, "t/names", generation);

    hold();
    bed.stop();
}

#[test]
fn a_probe_that_has_never_answered_is_reported_and_means_busy() {
    for probe in [
        r#"exec = "no-such-program""#,
        r#"exec = ["sh", "-c", "no-such-program"]"#,
        r#"exec = "sleep 1000", timeout = "200ms""#,
        r#"file = "tree.toml/exposing""#,
    ] {
        let bed = Bed::up(&tree(&format!("busy = {{ {probe} }}")));
        bed.client_ok(&["stop", "--no-wait", "camera"]);

        assert_eq!(waits(&bed)[0]["services"][0]["reason"], "no_answer", "{probe}");
        assert_eq!(bed.row("t/camera")["condition"], "degraded");
        bed.stop();
    }
}

#[test]
fn a_probe_without_an_answer_keeps_its_last_answer() {
    let probe = r#"busy = { exec = ["sh", "-c", "test -e broken && exit 127; test -e exposing"], every = "200ms" }"#;

    for is_busy in [true, false] {
        let bed = exposing(probe);
        let answers = |bed: &Bed| bed.row("t/camera")["protection"].is_null();
        bed.wait("an answer", |bed| bed.row("t/camera")["busy"] == true && answers(bed));
        if !is_busy {
            end_exposure(&bed);
            bed.wait("the next answer", |bed| bed.row("t/camera")["busy"].is_null());
        }
        bed.write("broken", "");
        bed.wait("the probe to fail", |bed| !answers(bed));

        let text = bed.client_ok(&["stop", "--no-wait", "camera"]);
        assert!(
            text.contains("gives no answer") && text.contains("waits for it") == is_busy,
            "{text}"
        );
        bed.stop();
    }
}

#[test]
fn a_report_only_health_check_keeps_the_protection_and_cut_work_is_a_problem() {
    let health = r#"health = { exec = "false", every = "200ms", misses = 1, action = "report" }"#;
    let bed = exposing(&format!("{}\n{health}", BY_FILE.replace("1h", "1s")));
    bed.wait("the check to fail", |bed| {
        bed.client_ok(&["events", "--json"]).contains("health_failing")
    });
    bed.wait("the service to be busy", |bed| bed.row("t/camera")["busy"] == true);

    assert!(bed.client_ok(&["stop", "camera"]).contains("interrupts its work"));
    wait_for_status(&bed, "t/camera was interrupted while busy");
    bed.stop();
}

#[test]
fn check_names_what_this_host_lacks() {
    let bed = Bed::new();
    for (key, table) in [
        ("exec", r#"exec = "no-such-program""#),
        ("file", r#"file = "no-such-directory/x""#),
        ("drain", r#"file = "x", drain = "no-such-program""#),
        ("resume", r#"file = "x", drain = "true", resume = "no-such-program""#),
    ] {
        bed.write("t.toml", &tree(&format!("busy = {{ {table} }}")));
        let (_, text) = finish(in_background(&bed, &["check", "t.toml"]));
        assert!(text.contains(&format!("of `busy.{key}`")), "{text}");
    }
}

#[tokio::test]
async fn the_library_drains_a_child_and_resumes_it_when_the_call_is_dropped() {
    let calls = Arc::new(Mutex::new(Vec::new()));
    let note = |name: &'static str| {
        let calls = calls.clone();
        move || {
            calls.lock().expect("no panic").push(name);
            std::future::ready(Ok::<(), &str>(()))
        }
    };
    let wait_for = async |expected: &[&str]| {
        let polling = async {
            while *calls.lock().expect("no panic") != expected {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), polling)
            .await
            .expect("the closures are called");
    };

    let camera = || Service::new("camera", ["sleep", "1000"]).drain(note("drain"), note("resume"));
    assert!(Builder::new(Supervisor::new("t").child(camera())).start().await.is_err());

    let camera =
        camera().busy(check(|| std::future::ready(Ok::<(), &str>(()))), Duration::from_secs(3600));
    let running =
        Builder::new(Supervisor::new("t").child(camera)).start().await.expect("it starts");
    assert!(running.ready().await);
    let control = running.control();
    let restart = tokio::spawn(async move { control.restart("camera").await });

    wait_for(&["drain"]).await;
    restart.abort();
    wait_for(&["drain", "resume"]).await;
    running.stop().await.expect("it stops");
}

#[test]
fn the_instances_of_a_template_are_drained_one_at_a_time() {
    let bed = Bed::up(&format!(
        r#"id = "t"
vars.release = "1"
[[child]]
id = "pool"
strategy = "simple_one_for_one"
[child.template]
id = "w"
command = ["sleep", "100${{release}}", "${{arg.n}}"]
{DRAINED}"#
    ));
    bed.write("exposing", "");
    for argument in ["n=1", "n=2"] {
        bed.client_ok(&["start", "pool", "--arg", argument]);
    }

    let client = in_background(&bed, &["apply", "--var", "release=2"]);
    bed.wait("the first turn", |bed| {
        waits(bed).iter().any(|wait| wait["kind"] == "rolling_restart")
    });
    wait_for_calls(&bed, "drain");

    end_exposure(&bed);
    let (succeeded, text) = finish(client);
    assert!(succeeded, "{text}");
    wait_for_calls(&bed, "drain drain");
    bed.stop();
}
