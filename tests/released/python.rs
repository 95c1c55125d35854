//! The Python client of a release: its names still exist, and it still works with today's daemon.

use std::path::Path;
use std::process::Command;

use super::{assert_none_broken, name, recording, releases_with};
use crate::support::bed::{Bed, repository};

/// Runs `python_client.py` with the package in `client`, which is a directory or a zip file.
fn run(client: &Path, args: &[&str]) -> String {
    let mut command = Command::new("python3");
    command
        .arg("-B")
        .arg(repository("tests/released/python_client.py"))
        .args(args)
        .env("PYTHONPATH", client);
    let output = command.output().expect("Python is installed");
    assert!(
        output.status.success(),
        "{}: {}",
        client.display(),
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).expect("the output is text")
}

#[test]
fn the_python_client_keeps_its_released_names_and_the_released_client_works() {
    let client = repository("examples/clients/python");
    if let Some(release) = recording() {
        let mut archive = Command::new("git");
        archive
            .args(["archive", "-o"])
            .arg(release.join("python.zip"))
            .args([&name(&release), "woodward"]);
        return assert!(archive.current_dir(client).status().expect("git is installed").success());
    }
    let today = run(&client, &["names"]);
    let bed = Bed::up("id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n");
    for release in releases_with("python.zip") {
        let released = run(&release.join("python.zip"), &["names"]);
        assert!(released.contains("woodward.Client.restart("), "{released}");
        let lost = released.lines().filter(|line| !today.lines().any(|kept| kept == *line));
        assert_none_broken(
            &lost.map(|line| format!("{}: {line}", name(&release))).collect::<Vec<_>>(),
        );
        run(
            &release.join("python.zip"),
            &["use", bed.socket().to_str().expect("the path is text")],
        );
    }
    bed.stop();
}
