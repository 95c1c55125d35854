//! Compares `woodward import compose` with the recorded results of Docker Compose, on generated
//! projects. `against_compose.py` describes the method. `compose-live` sets `REAL_COMPOSE`, so that
//! the recordings are checked too.

use super::host::Host;
use crate::support::bed::{Bed, program, repository};

fn script(command: &str) -> String {
    let script = repository("tests/containers/against_compose.py");
    let compose = std::env::var_os("REAL_COMPOSE").map(|file| format!("--compose {file:?}"));
    format!(
        "python3 {script:?} --woodward {:?} {} {command}",
        program(),
        compose.unwrap_or_default()
    )
}

#[test]
fn projects_are_parsed_and_merged_as_by_compose() {
    let bed = Bed::new();
    let mut command = std::process::Command::new("sh");
    let output =
        command.args(["-c", &script("config")]).current_dir(bed.path()).output().expect("sh runs");
    let [stdout, stderr] =
        [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success() && stdout.contains("20 projects agree"), "{stdout}{stderr}");
}

#[test]
fn containers_are_the_same_as_under_compose() {
    let mut host = Host::docker().with_networks();
    host.sh(&script("prepare"));
    host.run();
    host.bed.wait_until_up();
    assert!(host.sh(&script("compare")).contains("3 containers agree"));
    host.shut_down();
}
