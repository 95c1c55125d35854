//! Tests of readiness conditions. Each service waits for the file `go` before it meets its
//! condition.

use crate::support::bed::{Bed, free_port};

/// Returns a tree in which `s` has this command and this readiness condition, and `next` starts
/// after it.
fn tree(command: &str, ready: &str) -> String {
    format!(
        "id = \"t\"\n[[child]]\nid = \"s\"\ncommand = {command}\nready = {{ {ready} }}\n[[child]]\nid = \"next\"\ncommand = [\"sleep\", \"1000\"]\n"
    )
}

/// Returns a command that runs this shell code once the file `go` exists.
fn shell(then: &str) -> String {
    format!(
        "[\"sh\", \"-c\", {:?}]",
        format!("while [ ! -e go ]; do sleep 0.01; done; {then}; exec sleep 1000")
    )
}

/// Returns a command that runs this Python code once the file `go` exists.
fn python(then: &str) -> String {
    let text = format!(
        "import os, socket, sys, time\nwhile not os.path.exists('go'): time.sleep(0.01)\n{then}\ntime.sleep(1000)\n"
    );
    format!("[\"python3\", \"-c\", {text:?}]")
}

fn check(command: &str, ready: &str) {
    let bed = Bed::started(&tree(command, ready));
    bed.wait("the service to be started", |bed| bed.row("t/s")["pid"].is_number());
    assert_eq!(
        (bed.state("t/s").as_str(), bed.state("t/next").as_str()),
        ("starting", "waiting"),
        "{ready}"
    );
    bed.write("go", "");
    bed.wait_until_up();
    bed.stop();
}

#[test]
fn a_notify_service_is_ready_when_it_sends_ready() {
    let say = "s = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)\na = os.environ['NOTIFY_SOCKET']\n\
               s.sendto(b'READY=1\\nSTATUS=serving', '\\0' + a[1:] if a[0] == '@' else a)";
    let bed = Bed::started(&tree(&python(say), "notify = true"));
    bed.wait("the service to be started", |bed| bed.row("t/s")["pid"].is_number());
    assert_eq!(bed.state("t/s"), "starting");
    bed.write("go", "");
    bed.wait_until_up();
    bed.wait("its status text", |bed| bed.row("t/s")["status_text"] == "serving");
    bed.stop();
}

#[test]
fn a_newline_on_the_descriptor_makes_a_service_ready() {
    check(&shell("echo up >&3"), "fd = 3");
}

#[test]
fn an_accepted_tcp_connection_makes_a_service_ready() {
    let port = free_port();
    check(
        &python(&format!("l = socket.create_server(('127.0.0.1', {port}))")),
        &format!("tcp = \"127.0.0.1:{port}\""),
    );
}

#[test]
fn an_accepted_unix_connection_makes_a_service_ready() {
    check(
        &python("l = socket.socket(socket.AF_UNIX)\nl.bind('here')\nl.listen()"),
        "unix = \"here\"",
    );
}

#[test]
fn an_http_response_makes_a_service_ready() {
    let port = free_port();
    let serve = format!(
        "import http.server\nhttp.server.HTTPServer(('127.0.0.1', {port}), http.server.SimpleHTTPRequestHandler).serve_forever()"
    );
    check(&python(&serve), &format!("http = \"http://127.0.0.1:{port}/\""));
}

#[test]
fn a_successful_probe_command_makes_a_service_ready() {
    check(&shell("touch made"), "exec = [\"test\", \"-e\", \"made\"]");
}

#[test]
fn a_matching_output_line_makes_a_service_ready() {
    check(&shell("echo the service is now running fine"), "log = \"is now running\"");
}

#[test]
fn a_file_written_after_the_start_makes_a_service_ready() {
    check(&shell("echo IOR:0 > reference"), "file = \"reference\", contains = \"IOR:\"");
}

#[test]
fn a_file_from_an_earlier_run_does_not_count_as_ready() {
    let mut bed = Bed::new();
    bed.write("reference", "IOR:0");
    let file =
        bed.write("tree.toml", &tree(&shell("echo IOR:1 > reference"), "file = \"reference\""));
    bed.run(&[file]);
    bed.wait("the service to be started", |bed| {
        bed.client(&["status", "--json"]).status.success() && bed.row("t/s")["pid"].is_number()
    });
    assert_eq!(bed.state("t/s"), "starting");
    bed.write("go", "");
    bed.wait_until_up();
    bed.stop();
}

#[test]
fn a_service_not_ready_in_time_is_stopped_and_retried() {
    let text = "id = \"t\"\nintensity = 1000\n[[child]]\nid = \"s\"\ncommand = \"sleep 1000\"\n\
                ready = { file = \"never\", within = \"3s\" }\nbackoff = { immediate = 1, first = \"1h\", max = \"1h\" }\n";
    let bed = Bed::started(text);
    bed.wait("two failed starts", |bed| {
        let facts = bed.client_ok(&["events", "--json", "t/s"]);
        facts.matches("\"kind\":\"start_failed\"").count() == 2 && bed.state("t/s") == "backoff"
    });
    let row = bed.row("t/s");
    assert!(row["reason"].as_str().is_some_and(|text| text.contains("not ready in time")), "{row}");
    assert!(!bed.leftovers().iter().any(|line| line.contains("sleep")), "{:?}", bed.leftovers());
    bed.stop();
}

#[test]
fn an_exit_before_readiness_is_a_failed_start() {
    let text = "id = \"t\"\nintensity = 1000\n[[child]]\nid = \"s\"\ncommand = [\"sh\", \"-c\", \"exit 42\"]\nready = { file = \"never\" }\n\
                backoff = { immediate = 0, first = \"1h\", max = \"1h\" }\n";
    let bed = Bed::started(text);
    bed.wait("the back-off", |bed| bed.state("t/s") == "backoff");
    assert_eq!(bed.row("t/s")["reason"], "exit 42 before it was ready");
    bed.stop();
}

#[test]
fn a_probe_that_is_just_starting_is_not_taken_for_a_background_process() {
    let mut bed = Bed::new();
    bed.write(
        "tree.toml",
        "id = 't'\n[[child]]\nid = 'a'\ncommand = ['true']\nready.exec = ['sh', '-c', 'sleep 100; false']\n\
         backoff = false\nlimit = { intensity = 10, period = '1h', exhausted = 'park' }\n",
    );
    bed.run(&["tree.toml"]);
    bed.wait("the restart limit", |bed| {
        String::from_utf8_lossy(&bed.client(&["status"]).stdout).contains("is parked")
    });

    let events = bed.client_ok(&["events", "-n", "1000"]);
    assert!(!events.contains("background processes"), "{events}");
    bed.stop();
}
