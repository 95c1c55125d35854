//! Tests that the commands which the daemon offers work, and that its undos are exact.

use serde_json::{Value, json};

use super::Console;
use crate::support::bed::Bed;

pub const MIXED: &str = r#"
id = "t"

[[child]]
id = "group"
child = [
  { id = "plain", command = ["sh", "-c", "exec sleep 1000"] },
  { id = "reloads", command = "sleep 1000", reload = { signal = "SIGCONT" } },
]

[[child]]
id = "setup"
child = [
  { id = "once", kind = "oneshot", command = "true" },
  { id = "manual", command = "sleep 1000", autostart = false },
]

[[child]]
id       = "job"
kind     = "oneshot"
command  = "true"
schedule = "0 3 1 7 *"
"#;

fn offer(console: &Console, path: &str) -> Value {
    console.request(&format!("GET /v1/actions?path={path}"), &[&console.auth_header()], "").json()
        [0]
    .clone()
}

#[test]
fn every_offered_undo_restores_the_earlier_state() {
    let bed = Bed::started(MIXED);
    bed.wait("the tree to be up", |bed| bed.client(&["is-up"]).status.success());
    let console = Console::start(&bed, &[]);
    let states = || -> Vec<Value> {
        bed.status()
            .iter()
            .map(|row| json!([row["path"], row["state"], row["held"], row["condition"]]))
            .collect()
    };
    let (before, mut undone) = (states(), Vec::new());
    for path in before.iter().filter_map(|row| row[0].as_str()) {
        for (action, inverse) in offer(&console, path)["undo"].as_object().expect("it is a map") {
            bed.client_ok(&[action.as_str(), path]);
            bed.client_ok(&[inverse.as_str().expect("it is a command"), path]);
            assert_eq!(states(), before, "{action} {path}");
            undone.extend((action == "stop").then_some(path));
        }
    }
    assert_eq!(undone, ["t/group", "t/group/plain", "t/group/reloads"]);

    let actions = |path: &str| offer(&console, path)["actions"].clone();
    assert_eq!(actions("t/group/plain"), json!(["restart", "stop", "signal", "hold"]));
    assert_eq!(actions("t/group"), json!(["restart", "stop", "reload", "hold"]));
    assert_eq!(actions("t/job"), json!(["start", "stop", "hold"]));
    bed.client_ok(&["stop", "t/group/plain"]);
    assert_eq!(actions("t/group/plain"), json!(["start", "hold"]));
    assert!(
        offer(&console, "t/group")["undo"]["stop"].is_null(),
        "a start would also start the stopped service"
    );
    bed.client_ok(&["stop", "t/group"]);
    assert_eq!(actions("t/group/plain"), json!(["hold"]), "its supervisor has to be started first");
    drop(console);
    bed.stop();
}
