//! Tests of `woodward incidents` and of `/v1/impact`, with real processes.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use serde_json::{Value, json};

use crate::support::bed::{Bed, kill};
use crate::support::daemon::kill_the_daemon;

const TREE: &str = r#"
id        = "t"
intensity = 100
order     = "dependencies"

[[child]]
id       = "pair"
strategy = "rest_for_one"

[[child.child]]
id        = "first"
command   = ["sh", "-c", "echo last words; exec sleep 1000"]
ready.log = "last words"

[[child.child]]
id      = "second"
command = ["sleep", "1000"]

[[child.child]]
id      = "once"
restart = "temporary"
command = ["sleep", "1000"]

[[child]]
id      = "frail"
after   = ["pair"]
command = ["sleep", "1000"]
limit   = { intensity = 0, period = "1h", exhausted = "park" }
"#;

fn parse(text: &[u8]) -> Vec<Value> {
    let found: Value = serde_json::from_slice(text).expect("incidents --json is JSON");
    found["incidents"].as_array().expect("an array").clone()
}

fn incidents(bed: &Bed, args: &[&str]) -> Vec<Value> {
    parse(bed.client_ok(&[&["incidents", "--json"][..], args].concat()).as_bytes())
}

#[test]
fn an_incident_has_its_cause_consequences_output_and_the_commands_that_ended_it() {
    // With the dependency, the second crash would be charged to the first.
    let mut bed = Bed::up(&TREE.replace("after   = [\"pair\"]\n", ""));
    assert_eq!(incidents(&bed, &[]), [] as [Value; 0]);
    bed.client_ok(&["stop", "once"]);
    kill(bed.pid("t/pair/first"), libc::SIGKILL);
    bed.wait("the restart", |bed| {
        incidents(bed, &["second"]).iter().any(|one| one["outcome"] == "recovered")
    });
    kill(bed.pid("t/frail"), libc::SIGKILL);
    bed.wait("frail to be parked", |bed| bed.state("t/frail") == "parked");

    let found = incidents(&bed, &[]);
    let [stop, crash, parked] = found.as_slice() else { panic!("{found:#?}") };
    assert_eq!(
        [&stop["kind"], &stop["path"], &stop["outcome"]],
        ["operator", "t/pair/once", "open"]
    );
    assert_eq!(
        [&crash["kind"], &crash["path"], &crash["cause"]],
        ["failure", "t/pair/first", "killed by SIGKILL"]
    );
    assert_eq!(
        (&crash["affected"], &crash["lines"][0]["text"]),
        (&json!(["t/pair/second"]), &json!("last words"))
    );
    assert_eq!((&parked["ended"], &parked["down"]), (&Value::Null, &json!(["t/frail"])));
    assert!(
        parked["escalations"].to_string().contains("parked until started manually"),
        "{parked}"
    );
    assert_eq!(incidents(&bed, &["second"]), std::slice::from_ref(crash));

    // A failure that is still open is listed even if it began before the range.
    bed.client_ok(&["hold", "second"]);
    let recent = incidents(&bed, &["--since", "0s"]);
    let old =
        recent.iter().find(|one| one["path"] == "t/frail").unwrap_or_else(|| panic!("{recent:#?}"));
    assert_eq!((&old["id"], &old["escalations"]), (&parked["id"], &parked["escalations"]));
    assert!(recent.iter().all(|one| one["path"] != "t/pair/first"), "{recent:#?}");
    assert_eq!(incidents(&bed, &["--until", "1h"]), [] as [Value; 0]);

    bed.client_ok(&["start", "frail", "-m", "cable replaced"]);
    let check = |found: &[Value]| {
        let parked = found
            .iter()
            .find(|one| one["path"] == "t/frail")
            .unwrap_or_else(|| panic!("{found:#?}"));
        let action = &parked["actions"][0];
        assert_eq!(
            [&parked["outcome"], &action["action"], &action["text"]],
            ["recovered", "start", "cable replaced"]
        );
    };
    check(&incidents(&bed, &[]));
    let text = bed.client_ok(&["incidents"]);
    for expected in [
        "t/pair/first: killed by SIGKILL",
        "also affected: t/pair/second",
        "last words",
        "cable replaced",
    ] {
        assert!(text.contains(expected), "{text}");
    }
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    assert_eq!(
        bed.client(&["incidents", "--since", "1h", "--until", "2h"]).status.code(),
        Some(64)
    );

    // Without a daemon, the history gives the same answer, and the exit code shows that no daemon
    // is running.
    kill(bed.keeper_pid(), libc::SIGTERM);
    bed.wait_for_exit();
    let state = bed.path().join("state");
    for paths in [&[][..], &["frail"]] {
        let out = bed.client(
            &[&["incidents", "--json", "--state", state.to_str().expect("UTF-8")][..], paths]
                .concat(),
        );
        assert_eq!(out.status.code(), Some(69));
        check(&parse(&out.stdout));
    }
}

#[test]
fn the_impact_of_a_restart_is_what_the_restart_does() {
    let bed = Bed::up(TREE);
    let impact = |path: &str| {
        let mut socket = UnixStream::connect(bed.socket()).expect("the daemon listens");
        write!(socket, "GET /v1/impact?path={path} HTTP/1.0\r\n\r\n").expect("the request is sent");
        let mut response = String::new();
        socket.read_to_string(&mut response).expect("a response");
        serde_json::from_str::<Value>(response.split_once("\r\n\r\n").expect("a body").1)
            .expect("JSON")
    };
    let pair = ["t/pair/first", "t/pair/second", "t/pair/once"];
    assert_eq!(impact("pair")["stop"], json!({"stops": pair, "stays_up": ["t/frail"]}));
    let restart = json!({"siblings": [pair[1]], "restarts": pair[..2], "stops": [pair[2]]});
    assert_eq!(impact("first")["restart"], restart);

    let second = bed.pid(pair[1]);
    bed.client_ok(&["restart", "first"]);
    assert_ne!(bed.pid(pair[1]), second);
    assert_eq!(impact("pair")["stop"]["stops"], json!(pair[..2]));
    // The temporary sibling is parked, which keeps an incident open as it keeps the tree degraded.
    bed.wait("the restart to be over", |bed| {
        let open = incidents(bed, &[]).into_iter().filter(|one| one["outcome"] == "open");
        open.map(|one| one["down"].clone()).eq([json!([pair[2]])])
    });

    bed.client_ok(&["hold", "second"]);
    assert_eq!(impact("first")["restart"]["restarts"], json!([pair[0]]));
    let second = bed.pid(pair[1]);
    bed.client_ok(&["restart", "first"]);
    assert_eq!(bed.pid(pair[1]), second);
    bed.stop();
}

#[test]
fn an_upgrade_is_planned_and_a_crash_of_the_daemon_is_not() {
    let bed = Bed::up("id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'\n");
    let planned = |bed: &Bed| -> Vec<bool> {
        let found: Value = serde_json::from_slice(&bed.client(&["incidents", "--json"]).stdout)
            .unwrap_or_default();
        let all = found["incidents"].as_array().into_iter().flatten();
        all.filter(|it| it["kind"] == "host").map(|it| it["planned"] == true).collect()
    };

    bed.client_ok(&["upgrade"]);
    bed.wait("the upgrade", |bed| planned(bed) == [true]);
    kill_the_daemon(&bed);
    bed.wait("the crash", |bed| planned(bed) == [true, false]);
    bed.stop();
}
