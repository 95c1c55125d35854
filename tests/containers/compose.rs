//! Compares `woodward import compose` with the real Docker Compose, on generated projects. `against_compose.py` describes the method.

use super::host::Host;
use crate::support::bed::{Bed, program, repository};

fn script(arguments: &str) -> String {
    let [script, compose] =
        ["tests/containers/against_compose.py", "target/beds/compose/bin/docker-compose"].map(repository);
    format!("python3 {script:?} --woodward {:?} --compose {compose:?} {arguments}", program())
}

#[test]
fn projects_are_parsed_and_merged_as_by_compose() {
    let bed = Bed::new();
    let mut command = std::process::Command::new("sh");
    let output =
        command.args(["-c", &script("config 1 20")]).current_dir(bed.path()).output().expect("sh runs");
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success() && stdout.contains("20 projects agree"), "{stdout}{stderr}");
}

#[test]
fn containers_are_the_same_as_under_compose() {
    let mut host = Host::docker().with_networks();
    host.sh(&script("record 1"));
    host.run();
    host.bed.wait_until_up();
    assert!(host.sh(&script("compare")).contains("3 containers agree"));
    host.shut_down();
}
