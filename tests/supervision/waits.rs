//! Tests how waits for busy services are listed, ended and followed.

use std::io::Write;
use std::os::unix::net::UnixStream;

use serde_json::Value;

use super::busy::{BY_FILE, exposing, finish, in_background, tree, waiting_client};
use crate::support::bed::Bed;
use crate::support::daemon::kill_the_daemon;

pub(super) fn waits(bed: &Bed) -> Vec<Value> {
    serde_json::from_slice(&bed.client(&["waits", "--json"]).stdout).unwrap_or_default()
}

/// Returns the ID of the only wait, as soon as it is listed.
pub(super) fn only_wait(bed: &Bed) -> String {
    bed.wait("one wait", |bed| waits(bed).len() == 1);
    waits(bed)[0]["id"].as_str().expect("an ID").to_owned()
}

#[test]
fn every_wait_is_listed_and_can_be_cancelled_or_forced() {
    let bed = exposing(BY_FILE);

    for (args, path) in [
        (&["restart", "names"][..], "t/names"),
        (&["apply", "--var", "release=2"], "t"),
        (&["stop", "names"], "t/names"),
    ] {
        let pid = bed.row("t/names")["pid"].clone();
        let client = waiting_client(&bed, args);
        let id = only_wait(&bed);
        let wait = &bed.row(path)["waits"][0];
        assert!(
            wait["id"] == id
                && wait["kind"] == args[0]
                && wait["services"][0]["path"] == "t/camera",
            "{wait}"
        );
        for status in [&["status"][..], &["status", "camera"]] {
            assert!(bed.client_ok(status).contains(&format!("woodward waits --cancel {id}")));
        }

        bed.client_ok(&["waits", "--cancel", &id, "-m", "clouds"]);
        let (succeeded, text) = finish(client);
        assert!(
            !succeeded && text.contains("(clouds)") && bed.row("t/names")["pid"] == pid,
            "{text}"
        );
        assert!(!bed.client(&["waits", "--now", &id]).status.success());

        let client = waiting_client(&bed, args);
        bed.client_ok(&["waits", "--now", &only_wait(&bed)]);
        let (succeeded, text) = finish(client);
        assert!(succeeded && bed.row("t/names")["pid"] != pid, "{text}");
    }
    assert_eq!(bed.client_ok(&["waits"]), "no operation is waiting\n");
    bed.stop();
}

#[test]
fn a_wait_outlives_its_command_and_keeps_its_deadline_when_repeated() {
    let bed = exposing(BY_FILE);
    let mut client = waiting_client(&bed, &["restart", "camera"]);
    let until = waits(&bed)[0]["until"].clone();
    client.kill().expect("the client runs");
    finish(client);
    assert_eq!(waits(&bed).len(), 1);

    kill_the_daemon(&bed);
    only_wait(&bed);
    bed.client_ok(&["restart", "--no-wait", "camera"]);
    assert!(until.is_string() && waits(&bed)[0]["until"] == until);
    bed.stop();
}

#[test]
fn a_plain_api_client_still_cancels_by_disconnecting() {
    let bed = exposing(BY_FILE);

    for uri in ["/v1/stop?path=camera", "/v1/apply?var.release=2"] {
        let mut connection = UnixStream::connect(bed.socket()).expect("the daemon listens");
        write!(connection, "POST {uri} HTTP/1.1\r\nhost: w\r\n\r\n").expect("the request is sent");
        only_wait(&bed);

        drop(connection);
        bed.wait("the cancellation", |bed| waits(bed).is_empty());
    }
    bed.stop();
}

#[test]
fn a_reconnected_command_learns_that_its_operation_did_not_take_place() {
    let bed = exposing(BY_FILE);
    let client = waiting_client(&bed, &["stop", "camera"]);
    kill_the_daemon(&bed);
    bed.client_ok(&["waits", "--cancel", &only_wait(&bed)]);
    let (succeeded, text) = finish(client);
    assert!(!succeeded && text.contains("cancelled by"), "{text}");

    let client = waiting_client(&bed, &["apply", "--var", "release=2"]);
    bed.write("tree.toml", &tree(BY_FILE).replace("2000", "2001"));
    kill_the_daemon(&bed);
    let (succeeded, text) = finish(client);
    assert!(!succeeded && text.contains("files were edited") && waits(&bed).is_empty(), "{text}");
    bed.stop();
}

#[test]
fn a_cancelled_rolling_restart_fails_its_apply() {
    let bed = Bed::up(&format!(
        r#"id = "t"
vars.release = "1"
[[child]]
id = "w${{n}}"
each = {{ n = ["1", "2"] }}
command = ["sleep", "100${{release}}"]
{BY_FILE}"#
    ));
    let exposure = bed.write("exposing", "");
    let pid = bed.pid("t/w1");

    let client = in_background(&bed, &["apply", "--var", "release=2"]);
    bed.client_ok(&["waits", "--cancel", &only_wait(&bed)]);
    let (succeeded, text) = finish(client);
    assert!(!succeeded && text.contains("cancelled by"), "{text}");
    assert!(
        waits(&bed).is_empty()
            && bed.pid("t/w1") == pid
            && bed.row("t/w1")["restart_pending"] == true
    );

    std::fs::remove_file(exposure).expect("the file exists");
    bed.client_ok(&["apply", "--var", "release=2"]);
    assert_ne!(bed.pid("t/w1"), pid);
    bed.stop();
}
