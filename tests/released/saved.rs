//! Checks the saved stops and variables, the job progress and the consoles that a release left in
//! its state directory.

use std::fs;
use std::path::Path;
use std::time::SystemTime;

use serde_json::Value;

use super::stored::{end_and_pack, run_for_recording, unpack, unpack_killed};
use super::{files, name, read, recording, releases_with};
use crate::support::bed::Bed;
use crate::support::console;

const TREE: &str = r#"
id = "t"

[vars]
speed = "1"

[[child]]
id      = "motor"
command = ["sleep", "1000"]

[[child]]
id      = "pump"
command = ["sh", "-c", "echo ${speed} >speed; exec sleep 1000"]

[[child]]
id      = "ioc"
command = ["sed", "-u", "s/^/got /"]
console = true

[[child]]
id       = "failing"
kind     = "oneshot"
command  = ["sh", "-c", "exit 3"]
schedule = { at = "2199-01-01", zone = "UTC" }

[[child]]
id       = "nightly"
kind     = "oneshot"
command  = ["true"]
schedule = { at = "03:00", zone = "UTC" }
"#;

fn record(into: &Path, is_killed: bool) {
    let mut bed = run_for_recording(TREE);
    bed.client_ok(&["stop", "--save", "-m", "hands inside", "motor"]);
    bed.client_ok(&["apply", "--var", "speed=2", "--save"]);
    console::send(&bed, "before");
    console::wait_for(&bed, &["logs", "ioc"], "got before");
    assert!(!bed.client(&["start", "failing"]).status.success());
    bed.wait("the result of the job to be on disk", |bed| {
        let jobs = files(&bed.path().join("state/t/history/jobs"));
        jobs.values()
            .any(|file| fs::read_to_string(file).is_ok_and(|job| job.contains(r#""code":3"#)))
    });
    end_and_pack(&mut bed, is_killed, into);
}

/// Returns the Unix time of three days ago. The tests move the progress of jobs there, so that they
/// do not depend on the date of the recording.
pub(super) fn three_days_ago() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().expect("the clock is set").as_secs() - 3 * 86_400
}

/// Returns whether the daemon has recorded an event of this kind for a path.
pub(super) fn has_event(bed: &Bed, path: &str, kind: &str) -> bool {
    let events = bed.client(&["events", path, "--json"]).stdout;
    serde_json::Deserializer::from_slice(&events)
        .into_iter::<Value>()
        .flatten()
        .any(|event| event["kind"] == kind)
}

/// Runs the tree on an unpacked state, and checks that everything which the release saved is in
/// effect.
fn run_and_check(bed: &mut Bed, release: &str) {
    let jobs = files(&bed.path().join("state")).into_values();
    for file in
        jobs.filter(|file| file.parent().is_some_and(|directory| directory.ends_with("jobs")))
    {
        let mut job: Value = serde_json::from_str(&read(&file)).expect("the progress is JSON");
        *job.pointer_mut("/ledger/settled").expect("the job has a ledger") =
            three_days_ago().into();
        fs::write(file, job.to_string()).expect("the file is writable");
    }
    let file = bed.write("t.toml", TREE);
    bed.run(&[file.as_os_str()]);
    bed.wait("the missed runs to be reported", |bed| has_event(bed, "t/nightly", "job_missed"));
    bed.wait("the services to be up", |bed| {
        ["t", "t/pump", "t/ioc"].iter().all(|path| bed.state(path) == "up")
    });
    assert_eq!(bed.state("t/motor"), "stopped", "{release}");
    for (path, reason) in [("t/motor", "hands inside"), ("t", "speed=2"), ("t/failing", "exit 3")] {
        let row = bed.row(path);
        assert!(
            row["reason"].as_str().is_some_and(|text| text.contains(reason)),
            "{release}: {row}"
        );
    }
}

#[test]
fn what_a_release_saved_is_in_effect_after_a_reboot() {
    if let Some(release) = recording() {
        return record(&release.join("saved-stopped"), false);
    }
    for release in releases_with("saved-stopped") {
        let mut bed = Bed::new();
        unpack(&bed, &release.join("saved-stopped"));
        fs::remove_dir_all(bed.path().join("state/t/run")).expect("the run state can be removed");
        run_and_check(&mut bed, &name(&release));
        bed.wait("the saved variable to be used", |bed| bed.read("speed") == "2\n");
        let events = bed.client_ok(&["events", "t/ioc", "--since", "36500d"]);
        assert!(events.contains("before"), "the typed line is not in the history\n{events}");
        bed.stop();
    }
}

#[test]
fn a_killed_run_with_saved_decisions_jobs_and_a_console_is_taken_over() {
    if let Some(release) = recording() {
        return record(&release.join("saved-killed"), true);
    }
    for release in releases_with("saved-killed") {
        let mut bed = Bed::new();
        let mut services = unpack_killed(&bed, &release.join("saved-killed"));
        run_and_check(&mut bed, &name(&release));
        for path in ["t/pump", "t/ioc"] {
            assert_eq!(
                bed.pid(path),
                services[path].0.id() as i32,
                "{path} was restarted\n{}",
                bed.output()
            );
        }
        // The terminal was closed with the keeper, so only a restart gives the service a new one.
        bed.wait("the lost terminal to be reported", |bed| has_event(bed, "t/ioc", "console_lost"));
        bed.client_ok(&["restart", "ioc"]);
        console::send(&bed, "after");
        console::wait_for(&bed, &["logs", "ioc"], "got after");
        bed.stop();
        for (service, _) in services.values_mut() {
            let _ = service.wait();
        }
    }
}
