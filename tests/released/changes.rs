//! Checks the revisions, the waiting operations, the sent alerts and the silences that a release
//! left in its state directory.

use std::fs;
use std::path::Path;
use std::time::SystemTime;

use serde_json::Value;

use super::stored::{end_and_pack, run_without_environment, unpack, unpack_killed};
use super::{read, recording, releases_with};
use crate::supervision::problems::list;
use crate::support::bed::{Bed, program, write_program};
use crate::support::console::Background;

/// The identity of a revision includes the paths of its files, so these tests cannot patch them.
/// Instead, woodward runs in a mount namespace in which the test's directory is always here.
const DIRECTORY: &str = "/var/opt";

const TREE: &str = r#"
id = "t"

[vars]
release = "v1"

[[child]]
id      = "camera"
command = ["sh", "-c", "echo ${release} >>served; exec sleep 1000"]
busy    = { file = "exposing", max = "3650d", every = "100ms" }

[[child]]
id      = "dome"
command = ["sleep", "1000"]
busy    = { file = "exposing", max = "3650d", every = "100ms" }

[[child]]
id       = "backup"
kind     = "oneshot"
command  = ["test", "-e", "repaired"]
schedule = { at = "2199-01-01", zone = "UTC" }
"#;

fn prepare() -> Bed {
    let mut bed = Bed::new();
    let wrapper = bed.path().join("woodward");
    let inner = format!("mount --bind . {DIRECTORY} && cd {DIRECTORY} && exec \"$@\"");
    let script =
        format!("#!/bin/sh\nexec unshare -m sh -c '{inner}' sh '{}' \"$@\"\n", program().display());
    write_program(&wrapper, &script);
    bed.set_program(&wrapper);

    write_program(&bed.path().join("alert"), &format!("#!/bin/sh\ncat >>{DIRECTORY}/alerts\n"));
    bed.settings(&format!("node = \"gas01\"\nalert_command = \"{DIRECTORY}/alert\"\n"));
    bed.write("t.toml", TREE);
    bed
}

fn run(bed: &mut Bed) {
    run_without_environment(bed, Path::new("t.toml"));
    bed.wait("a live revision", |bed| {
        revisions(bed).iter().any(|revision| revision["state"] == "live")
    });
    bed.wait("the services", |bed| bed.client(&["is-up", "camera", "dome"]).status.success());
}

fn revisions(bed: &Bed) -> Vec<Value> {
    serde_json::from_slice(&bed.client(&["revisions", "t", "--json"]).stdout).unwrap_or_default()
}

fn alerts(bed: &Bed) -> Vec<Value> {
    serde_json::Deserializer::from_str(&bed.read("alerts"))
        .into_iter()
        .map_while(Result::ok)
        .collect()
}

/// Makes the unpacked alerts look as if they were stored just now, so that no result depends on the
/// date of the recording. `edit` gets them with the current time.
fn edit_alerts(bed: &Bed, edit: impl FnOnce(&mut Value, u64)) {
    let file = bed.path().join("state/t/history/alerts.json");
    let now = SystemTime::UNIX_EPOCH.elapsed().expect("the clock is set").as_secs() * 1000;
    let mut stored: Value = serde_json::from_str(&read(&file)).expect("the alerts are JSON");
    stored["wall"] = now.into();
    edit(&mut stored, now);
    fs::write(file, stored.to_string()).expect("the file is writable");
}

fn wait_for_delay(bed: &Bed, path: &str, operation: &str) {
    bed.wait(operation, |bed| {
        bed.row(path)["reason"].to_string().contains(&format!("delaying {operation}"))
    });
}

fn wait_until_served(bed: &Bed, release: &str) {
    bed.wait(release, |bed| bed.read("served").lines().last() == Some(release));
}

#[test]
fn the_revisions_and_sent_alerts_of_a_release_are_known_after_a_reboot() {
    if let Some(release) = recording() {
        let mut bed = prepare();
        run(&mut bed);
        bed.client_ok(&["apply", "--var", "release=v2", "-m", "new filter"]);
        bed.client_ok(&["apply", "--var", "release=v3", "--save"]);
        assert!(!bed.client(&["start", "backup"]).status.success());
        bed.wait("the alert", |bed| !alerts(bed).is_empty());
        return end_and_pack(&mut bed, false, &release.join("changes-stopped"));
    }

    for release in releases_with("changes-stopped") {
        let mut bed = prepare();
        unpack(&bed, &release.join("changes-stopped"));
        fs::remove_dir_all(bed.path().join("state/t/run")).expect("the run state can be removed");
        edit_alerts(&bed, |_, _| {});

        run(&mut bed);
        wait_until_served(&bed, "v3");
        assert!(bed.client_ok(&["revisions", "t"]).contains("new filter"));

        bed.client_ok(&["stop", "backup"]);
        bed.client_ok(&["rollback", "t"]);
        wait_until_served(&bed, "v2");

        // The release has announced the failure, so the first message is about its end.
        bed.wait("an alert", |bed| !alerts(bed).is_empty());
        let first = &alerts(&bed)[0];
        assert!(first["path"] == "t/backup" && first["severity"] == "info", "{first}");
        bed.stop();
    }
}

#[test]
fn operations_that_waited_under_a_release_are_carried_out() {
    if let Some(release) = recording() {
        let mut bed = prepare();
        run(&mut bed);
        bed.write("exposing", "");
        bed.client_ok(&["stop", "--no-wait", "-m", "snow", "dome"]);
        let _client = Background::start(&bed, &["apply", "--var", "release=v2"], "apply.out");
        wait_for_delay(&bed, "t/dome", "the stop");
        wait_for_delay(&bed, "t/camera", "the apply");
        return end_and_pack(&mut bed, true, &release.join("changes-killed"));
    }

    for release in releases_with("changes-killed") {
        let mut bed = prepare();
        bed.write("exposing", "");
        let mut services = unpack_killed(&bed, &release.join("changes-killed"));
        run(&mut bed);
        wait_for_delay(&bed, "t/dome", "the stop");
        wait_for_delay(&bed, "t/camera", "the apply");
        for path in ["t/camera", "t/dome"] {
            assert_eq!(bed.pid(path), services[path].0.id() as i32, "{path} was restarted");
        }

        fs::remove_file(bed.path().join("exposing")).expect("the file exists");
        wait_until_served(&bed, "v2");
        bed.wait("the stop", |bed| bed.state("t/dome") == "stopped");
        assert!(bed.row("t/dome")["reason"].to_string().contains("snow"));
        bed.stop();
        for (service, _) in services.values_mut() {
            let _ = service.wait();
        }
    }
}

#[test]
fn the_silences_and_open_problems_of_a_release_are_known_after_a_reboot() {
    if let Some(release) = recording() {
        let mut bed = prepare();
        run(&mut bed);
        bed.client_ok(&["silence", "backup", "--for", "2h", "-m", "new disk"]);
        assert!(!bed.client(&["start", "backup"]).status.success());
        bed.wait("the problem", |bed| list(bed)["problems"][0]["path"] == "t/backup");
        return end_and_pack(&mut bed, false, &release.join("silenced"));
    }

    for release in releases_with("silenced") {
        let mut bed = prepare();
        unpack(&bed, &release.join("silenced"));
        fs::remove_dir_all(bed.path().join("state/t/run")).expect("the run state can be removed");
        edit_alerts(&bed, |stored, now| {
            stored["silences"]["t/backup"]["until"] = (now + 3_600_000).into()
        });

        run(&mut bed);
        bed.wait("the silenced problem", |bed| {
            list(bed)["problems"][0]["silence"]["text"] == "new disk"
        });
        assert_eq!(list(&bed)["problems"][0]["path"], "t/backup");
        assert_eq!(alerts(&bed), Vec::<Value>::new());
        bed.stop();
    }
}
