//! Tests what `run -d` reports about a start that fails or is doubtful, and what `logs` reads from
//! its log file.

use std::net::TcpListener;

use super::check;
use crate::support::bed::{Bed, free_port};

/// Runs a tree with these keys in the background, and checks the result like [`check`].
fn run(bed: &Bed, keys: &str, code: i32, texts: &[&str]) -> String {
    bed.write("tree.toml", &format!("id = 't'\n{keys}"));
    check(bed, &["run", "-d", "tree.toml", "--state", "state"], code, texts)
}

fn child(id: &str, script: &str, keys: &str) -> String {
    format!("[[child]]\nid = '{id}'\ncommand = ['sh', '-c', {script:?}]\n{keys}\n")
}

#[test]
fn a_failed_start_names_the_service_the_reason_and_its_last_lines() {
    let db = child(
        "db",
        "trap 'seq -f step%g 25; exit' TERM; echo up; while sleep 0.1; do :; done",
        "ready.log = 'up'",
    );
    let api = |keys| {
        child(
            "api",
            "echo settings.ini is missing; exit 3",
            &format!("ready.log = 'listening'\n{keys}"),
        )
    };
    let cause =
        "t/api failed: exit 3 before it was ready\nits last lines:\n  settings.ini is missing\n";
    let bed = Bed::new();
    let output = run(
        &bed,
        &format!("intensity = 0\n{db}{}", api("")),
        1,
        &[cause, "woodward why t/api --state "],
    );
    assert!(!output.contains("step25"), "{output}");
    let parked = api("limit = { intensity = 0, exhausted = 'park' }");
    run(&bed, &format!("{db}{parked}"), 1, &[cause, "not everything is up: t/api"]);
    check(&bed, &["shutdown"], 0, &[]);
}

#[test]
fn the_warnings_of_check_are_shown_once() {
    let bed = Bed::new();
    let warning = "sh goes into the background";
    let output = run(
        &bed,
        &format!(
            "{}{}",
            child("a", "true &", "kind = 'oneshot'"),
            child("b", "exec sleep 1000", "")
        ),
        0,
        &[],
    );
    check(&bed, &["check", "tree.toml"], 0, &[warning]);
    assert_eq!(output.matches(warning).count(), 1, "{output}");
    check(&bed, &["shutdown"], 0, &[]);
}

#[test]
fn a_tree_with_the_defaults_starts_with_one_line() {
    let bed = Bed::new();
    let output =
        run(&bed, &child("w${n}", "exec sleep 1000", "each.n = 6"), 0, &["everything is up"]);
    check(&bed, &["shutdown"], 0, &[]);
    assert_eq!(output.lines().count(), 1, "{output}");
}

#[test]
fn a_service_that_buffers_its_ready_line_gets_a_hint() {
    let bed = Bed::new();
    let ready = "ready = { log = 'listening', within = '1s' }";
    let buffered = child("a", "(echo listening; sleep 1000) | sed s/x/y/", ready);
    run(
        &bed,
        &format!("intensity = 0\nenvironment.PYTHONUNBUFFERED = ''\n{buffered}"),
        1,
        &["t/a failed: not ready within 1s", "PYTHONUNBUFFERED"],
    );

    let keys = format!("intensity = 0\nenvironment.PYTHONUNBUFFERED = '1'\n{buffered}");
    let output = run(&bed, &keys, 1, &["t/a failed: not ready within 1s"]);
    assert!(!output.contains("PYTHONUNBUFFERED"), "{output}");
}

#[test]
fn output_that_arrives_only_during_the_stop_gets_the_hint_about_buffering() {
    let bed = Bed::new();
    let fail = |before: &str, at_stop: &str, texts: &[&str]| {
        let script =
            format!("trap 'echo {at_stop}; exit' TERM; {before}; while sleep 0.1; do :; done");
        let service = child("a", &script, "ready = { log = 'listening', within = '2s' }");
        run(&bed, &format!("intensity = 0\nenvironment.PYTHONUNBUFFERED = ''\n{service}"), 1, texts)
    };

    fail(
        "echo loading",
        "listening",
        &["arrived only when the service was stopped", "PYTHONUNBUFFERED"],
    );
    fail(":", "loading", &["printed nothing until it was stopped", "PYTHONUNBUFFERED"]);
    assert!(!fail("echo loading", "bye", &["bye"]).contains("PYTHONUNBUFFERED"));
}

#[test]
fn a_probed_port_of_another_process_is_named() {
    let other = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = other.local_addr().expect("it is bound");
    let (ready, taken) = (format!("ready.tcp = '{address}'"), format!("{address} belongs to "));
    let bed = Bed::new();
    let output = run(&bed, &child("a", "exec sleep 1000", &ready), 0, &["warning: ", &taken]);
    assert!(!output.contains("everything is up"), "{output}");
    check(&bed, &["shutdown"], 0, &[]);
    run(&bed, &child("a", "echo Address already in use; exec sleep 1000", &ready), 1, &[&taken]);
    check(&bed, &["shutdown"], 0, &[]);
    run(
        &bed,
        &format!("intensity = 0\n{}", child("a", "exit 1", &ready)),
        1,
        &["t/a failed: exit 1", &taken],
    );
}

#[test]
fn a_port_that_is_rightly_held_by_another_process_is_not_reported() {
    let proxy = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let (held, own) = (free_port(), free_port());
    let activated = child(
        "a",
        "exec sleep 1000",
        &format!("listen = [{{ stream = '127.0.0.1:{held}' }}]\nready.tcp = '127.0.0.1:{held}'"),
    );
    let server = format!(
        "exec python3 -c \"import socket, time; s = socket.create_server(('127.0.0.1', {own})); time.sleep(1000)\""
    );
    let ready = format!("ready.tcp = '{}'\n", proxy.local_addr().expect("it is bound"));
    let last = child(
        "c",
        "exec sleep 1000",
        &format!("ready.exec = ['bash', '-c', ': </dev/tcp/127.0.0.1/{own}']"),
    );
    let bed = Bed::new();
    let output = run(
        &bed,
        &format!("{activated}{}{last}", child("b", &server, &ready)),
        0,
        &["everything is up"],
    );
    assert!(!output.contains("belongs to"), "{output}");
    check(&bed, &["shutdown"], 0, &[]);
}

#[test]
fn logs_reads_each_line_of_the_background_log_once() {
    let bed = Bed::new();
    let script = "echo payment failed; yes GET | head -n 3000; echo finished; exec sleep 1000";
    run(&bed, &child("a", script, "ready.log = 'finished'\noutput = 'inherit'"), 0, &[]);
    let output =
        check(&bed, &["logs", "a", "--since", "1h", "--grep", "payment"], 0, &["payment failed"]);
    assert!(!output.contains("warning"), "{output}");
    bed.wait("all lines", |bed| {
        bed.client_ok(&["logs", "a", "--since", "1h"]).matches("GET").count() == 3000
    });
    check(&bed, &["shutdown"], 0, &[]);
}

#[test]
fn a_noisy_service_does_not_rotate_away_the_error_of_another() {
    let mut bed = Bed::new();
    bed.settings("journal = 'off'");
    let quiet =
        child("a.b", "echo payment failed; seq 2000; exec sleep 1000", "ready.log = '2000'");
    let noisy = "seq -f %0999.0f 10000; echo finished; exec sleep 1000";
    run(&bed, &format!("{quiet}{}", child("b", noisy, "ready.log = 'finished'")), 0, &[]);

    // An earlier release has written this line.
    let history = bed.path().join("state/t/history");
    let earlier = "2020-01-01T00:00:00.000Z t/a.b: payment declined\n";
    std::fs::write(history.join("woodward.log.old"), earlier).expect("the directory exists");
    let search = ["logs", "a.b", "--grep", "payment", "--state", "state"];
    let output = check(&bed, &search, 0, &["payment declined", "payment failed"]);
    assert_eq!(output.matches("payment").count(), 2, "{output}");
    check(&bed, &["shutdown"], 0, &[]);
    check(&bed, &search, 69, &["payment failed"]);

    let size = |name: &str| history.join(name).metadata().expect("the file exists").len();
    assert!(size("t+b.log") <= 4 << 20 && size("t+b.log.1") <= 4 << 20);
    assert!(bed.read("state/t/history/t+b.log").ends_with("Z t/b: finished\n"));
    assert!(!bed.read("state/t/history/woodward.log").contains("payment"));
    check(&bed, &["forget", "t", "--state", "state"], 0, &[]);
    assert!(!history.join("t+b.log").exists());
}
