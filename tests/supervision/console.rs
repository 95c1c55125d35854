//! Tests `console = true`, `stop.input` and `woodward attach` without a terminal.
//! `make small-check` runs these tests with the small build too. `real/console.rs` has the tests
//! that need a terminal.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::process::Stdio;

use crate::support::bed::Bed;
use crate::support::console::{Background, failure, send, tree, wait_for};
use crate::support::daemon::kill_the_daemon;
use crate::support::strict_umask;

const LOGS: &[&str] = &["logs", "ioc"];
const EVENTS: &[&str] = &["events", "ioc"];

#[test]
fn typed_lines_reach_the_service_and_are_recorded_except_without_echo() {
    let bed = strict_umask::up(&tree(""));
    send(&bed, "size");
    wait_for(&bed, LOGS, "size 24 80 xterm");
    send(&bed, "dbx\x7fl");
    wait_for(&bed, LOGS, "got [dbl]");
    send(&bed, "login");
    wait_for(&bed, LOGS, "password:");
    send(&bed, "hunter2");
    wait_for(&bed, LOGS, "it has 7 letters");
    let (log, events) = (bed.client_ok(&["logs", "ioc", "--json"]), bed.client_ok(EVENTS));
    assert!(log.contains(&format!("\"run {} is ready\"", bed.generation("t/ioc"))), "{log}");
    assert!(
        !["\\r", "\\u001b", "\\b", "dbx", "hunter2"].iter().any(|text| log.contains(text)),
        "{log}"
    );
    let name =
        nix::unistd::User::from_uid(nix::unistd::geteuid()).ok().flatten().map(|user| user.name);
    assert!(events.contains(&format!("{} typed: dbl", name.unwrap_or_default())), "{events}");
    assert!(
        events.contains("typed a line without echo") && !events.contains("hunter2"),
        "{events}"
    );

    let generation = bed.generation("t/ioc");
    send(&bed, "crash");
    bed.wait("the restart", |bed| bed.generation("t/ioc") > generation);
    let why = bed.client_ok(&["why", "ioc"]);
    assert!(why.contains("typed: crash") && why.contains("exit 3"), "{why}");
    bed.stop();
}

#[test]
fn a_line_editor_that_echoes_by_itself_is_recorded_but_a_raw_password_is_not() {
    let script = r#"
import os, tty
tty.setcbreak(0)
for prompt, echo in [(b"name> ", True), (b"pin> ", False), (b"last> ", True)]:
    os.write(1, b"next is " + prompt + b"\n" + prompt)
    while (key := os.read(0, 1)) != b"\n":
        os.write(1, key if echo else b"*")
    os.write(1, b"\n")
os.read(0, 1)"#;
    let command = format!("[\"python3\", \"-c\", {script:?}]");
    let bed = strict_umask::up(&format!(
        "id = \"t\"\n[[child]]\nid = \"ioc\"\ncommand = {command}\nconsole = true\n"
    ));
    for (prompt, line) in [("name>", "ana"), ("pin>", "secret-pin"), ("last>", "done")] {
        wait_for(&bed, LOGS, &format!("next is {prompt}"));
        send(&bed, line);
    }
    wait_for(&bed, EVENTS, "typed: done");
    let events = bed.client_ok(EVENTS);
    assert!(events.contains("typed: ana") && events.contains("without echo"), "{events}");
    assert!(!events.contains("secret-pin"), "{events}");
    bed.stop();
}

#[test]
fn input_that_was_not_typed_is_an_error() {
    let bed = strict_umask::up(&tree(""));
    let refused = |args: &[&str], code: i32, text: &str| {
        let (found, errors) = failure(&bed.client(args));
        assert!(found == Some(code) && errors.contains(text), "{args:?}: {found:?} {errors}");
    };
    refused(&["attach", "plain"], 1, "it has no console");
    refused(&["attach", "t"], 64, "it is not a service");
    refused(&["attach", "nothing"], 64, "no such path");
    refused(&["attach", "ioc", "--read-only", "--timeout", "200ms"], 75, "cannot ");
    let generation = bed.generation("t/ioc");
    refused(&["attach", "ioc", "--send", "\x03"], 1, "Ctrl-C is filtered");
    send(&bed, "alive");
    wait_for(&bed, LOGS, "got [alive]");
    assert_eq!(bed.generation("t/ioc"), generation);
    bed.client_ok(&["attach", "ioc", "--control-keys", "--send", "\x03"]);
    wait_for(&bed, EVENTS, "SIGINT");
    bed.client_ok(&["stop", "ioc"]);
    refused(&["attach", "ioc", "--send", "late"], 1, "the service is not running");
    bed.stop();
}

#[test]
fn stop_input_is_typed_and_the_signal_follows_if_it_is_ignored() {
    let deaf = "[[child]]\nid = \"deaf\"\ncommand = \"sleep 1000\"\nconsole = true\n\
                stop.input = \"exit\\n\"\nshutdown = \"4s\"\n";
    let bed =
        strict_umask::up(&format!("{}{deaf}", tree("stop.input = \"exit\\n\"\nshutdown = \"1m\"")));
    // An operator has left half a line.
    let mut typist = Background::start(&bed, &["attach", "ioc"], "typist");
    typist.0.stdin.take().expect("a pipe").write_all(b"half").expect("the client reads");
    assert_eq!(typist.exit_code(), Some(0), "{}", bed.read("typist"));
    bed.client_ok(&["stop", "ioc", "deaf"]);
    assert!(bed.client_ok(LOGS).contains("goodbye"));
    let events = bed.client_ok(EVENTS);
    assert!(
        events.contains("console input, then SIGTERM") && events.contains("exit 0"),
        "{events}"
    );
    let events = bed.client_ok(&["events", "deaf"]);
    assert!(events.matches("SIGTERM").count() >= 2, "{events}");
    bed.stop();
}

#[test]
fn a_viewer_stays_attached_through_a_restart_and_the_death_of_the_daemon() {
    let bed = strict_umask::up(&tree(""));
    let viewer = Background::start(&bed, &["attach", "ioc", "--read-only"], "viewer");
    let sees = |text: &str| bed.wait(text, |bed| bed.read("viewer").contains(text));
    sees("is ready");
    wait_for(&bed, &["status", "t/ioc"], "watching: ");
    bed.client_ok(&["restart", "ioc"]);
    sees("[woodward: t/ioc has exited: ");
    sees(&format!("run {}\x1b[0m is ready", bed.generation("t/ioc")));

    let pid = bed.pid("t/ioc");
    kill_the_daemon(&bed);
    sees("attached again");
    send(&bed, "still there");
    sees("got [still there]");
    wait_for(&bed, LOGS, "got [still there]");
    assert_eq!(bed.pid("t/ioc"), pid);
    drop(viewer);
    wait_for(&bed, &["status", "t/ioc"], "no client is attached");
    bed.stop();
}

#[test]
fn a_viewer_that_does_not_read_never_blocks_the_service() {
    let bed = strict_umask::up(&tree("output = \"null\"").replace("ready.log = \"is ready\"", ""));
    let mut command = bed.command();
    command.args(["attach", "ioc", "--read-only"]).stdout(Stdio::piped()).stderr(Stdio::null());
    let viewer = Background(command.spawn().expect("the program can be started"));
    wait_for(&bed, &["status", "t/ioc"], "watching: ");
    send(&bed, "flood");
    bed.wait("the end of the flood", |bed| bed.path().join("over").exists());
    drop(viewer);
    bed.stop();
}

#[test]
fn invalid_requests_on_the_stream_are_refused() {
    let bed = strict_umask::up(&tree(""));
    let exchange = |headers: &str, frames: &[u8]| {
        let mut socket = UnixStream::connect(bed.socket()).expect("the daemon listens");
        socket
            .set_read_timeout(Some(crate::support::wait::timeout()))
            .expect("a timeout can be set");
        let head = format!("POST /v1/attach?path=ioc HTTP/1.1\r\nhost: w\r\n{headers}\r\n\r\n");
        socket.write_all(&[head.as_bytes(), frames].concat()).expect("the daemon reads");
        let mut response = Vec::new();
        socket.read_to_end(&mut response).expect("the daemon closes the connection");
        String::from_utf8_lossy(&response).into_owned()
    };
    let upgrade = "connection: upgrade\r\nupgrade: woodward-stream";
    let watch_and_type = b"R\0\0\0\x0f{\"strict\":true}I\0\0\0\x06crash\n";
    for (headers, frames, expected) in [
        ("connection: close", &b""[..], "does not upgrade the connection"),
        (upgrade, b"R\xff\xff\xff\xff", "the limit is 262144"),
        (upgrade, b"R\0\0\0\x01{", "cannot read the request"),
        (upgrade, b"I\0\0\0\0", "not a request"),
        (upgrade, watch_and_type, "this client is read-only"),
    ] {
        let response = exchange(headers, frames);
        assert!(response.contains(expected), "{expected}: {response}");
    }
    assert!(!bed.client_ok(EVENTS).contains("typed"));
    bed.stop();
}

/// Returns a tree whose service `t/ioc` runs a Python script on a console. The script prints
/// `is ready`.
fn python(script: &str) -> String {
    let command = format!("[\"python3\", \"-c\", {script:?}]");
    format!(
        "id = \"t\"\n[[child]]\nid = \"ioc\"\ncommand = {command}\nconsole = true\nready.log = \"is ready\"\n"
    )
}

/// Types `keys` from a pipe, and detaches.
fn type_keys(bed: &Bed, keys: &str) {
    let mut typist = Background::start(bed, &["attach", "ioc"], "typist");
    typist.0.stdin.take().expect("a pipe").write_all(keys.as_bytes()).expect("the client reads");
    assert_eq!(typist.exit_code(), Some(0), "{}", bed.read("typist"));
}

#[test]
fn a_sent_line_never_completes_the_line_of_another_client() {
    let lines = "print('is ready')\nwhile True: print(f'got [{input()}]')";
    // The second program edits its own lines, and the operator has moved the cursor to the left.
    for (import, half) in [("", "set gain 9"), ("import readline\n", "set gain 9\x1b[D")] {
        let bed = strict_umask::up(&python(&format!("{import}{lines}")));
        for line in ["0", "1"] {
            type_keys(&bed, half);
            if line == "1" {
                kill_the_daemon(&bed);
                wait_for(&bed, &["status", "t/ioc"], "no client is attached");
            }
            send(&bed, line);
            wait_for(&bed, LOGS, &format!("got [{line}]"));
        }
        assert!(!bed.client_ok(LOGS).contains("got [set"));
        bed.stop();
    }
}

#[test]
fn sending_fails_if_the_service_does_not_erase_an_unfinished_line() {
    let script = "import os, tty\ntty.setcbreak(0)\nprint('is ready')\n\
                  while True: print('key', os.read(0, 1).hex())";
    let bed = strict_umask::up(&python(script));
    type_keys(&bed, "9");
    let (code, errors) = failure(&bed.client(&["attach", "ioc", "--send", "0"]));
    assert!(code == Some(1) && errors.contains("unfinished line"), "{code:?} {errors}");
    type_keys(&bed, "q");
    wait_for(&bed, LOGS, "key 71");
    assert!(!bed.client_ok(LOGS).contains("key 30"));
    bed.stop();
}

#[test]
fn a_line_that_the_terminal_would_cut_is_refused() {
    let bed = strict_umask::up(&python(
        "print('is ready')\nwhile True: print('got', len(input()), 'bytes')",
    ));
    let (code, errors) = failure(&bed.client(&["attach", "ioc", "--send", &"x".repeat(4096)]));
    assert!(code == Some(1) && errors.contains("longer than 4095 bytes"), "{code:?} {errors}");
    send(&bed, &"x".repeat(4095));
    wait_for(&bed, LOGS, "got 4095 bytes");
    assert_eq!(bed.client_ok(LOGS).matches("got ").count(), 1);
    bed.stop();
}

#[test]
fn a_line_is_recorded_although_messages_interrupt_its_echo() {
    let script = r#"
import os, tty
tty.setcbreak(0)
print("is ready")
while True:
    key = os.read(0, 1)
    os.write(1, key + (b"no answer from the device\n" if key == b" " else b""))"#;
    let bed = strict_umask::up(&python(script));
    send(&bed, "dbpf valve 1");
    wait_for(&bed, EVENTS, "typed: dbpf valve 1");
    bed.stop();
}
