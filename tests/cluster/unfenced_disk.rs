//! A group with an ext4 disk and no `fencing`, on three hosts. Each host has a loop device of its
//! own over one image, and so a cache of its own, as on a SAN.

use std::fs::File;
use std::path::Path;

use super::bed::{Bed, HOSTS};
use super::namespace::output;
use super::site::PATIENT_TIMING;
use crate::support::bed::program;

const TREE: &str = r#"id = "db"
strategy = "rest_for_one"
[failover]
nodes = ["h1", "h2", "h3"]
timing = TIMING
failback = "manual"
[[child]]
id = "disk"
mount = "/var/data"
shutdown = "10s"
[[child]]
id = "store"
directories = ["/var/data/db"]
command = ["sh", "-c", "echo $WOODWARD_NODE >>/var/data/db/runs; sync /var/data/db/runs; exec sleep 9999"]
"#;

/// Returns a new loop device, which lasts as long as the file is open or the device is mounted.
fn attach(image: &Path) -> (String, File) {
    let device = output("losetup", &format!("--find --show {}", image.display())).trim().to_owned();
    let open = File::open(&device).expect("the device exists");
    output("losetup", &format!("--detach {device}"));
    (device, open)
}

/// Returns whether a command has succeeded, and its output as one line.
fn client(bed: &Bed, host: &str, arguments: &str) -> (bool, String) {
    let program = program().canonicalize().expect("the program is built");
    let output = bed.shell(host, &format!("{program:?} {arguments} 2>&1"));
    let text = String::from_utf8_lossy(&output.stdout);
    (output.status.success(), text.split_whitespace().collect::<Vec<_>>().join(" "))
}

fn succeed(bed: &Bed, host: &str, arguments: &str) {
    let (has_succeeded, text) = client(bed, host, arguments);
    assert!(has_succeeded, "{arguments}: {text}\n{}", bed.report());
}

/// Returns the hosts that have the disk mounted.
fn holders(bed: &Bed) -> Vec<&'static str> {
    let has_disk = |host: &&str| bed.shell(host, "mountpoint -q /var/data").status.success();
    HOSTS.into_iter().filter(has_disk).collect()
}

/// Waits until the disk shows that the group has run on these hosts, and is still on the last one.
fn wait_for_runs(bed: &Bed, runs: &[&str]) {
    let host = runs[runs.len() - 1];
    bed.wait(&format!("the runs {runs:?}"), |bed| bed.lines(host, "cat /var/data/db/runs") == runs);
    assert_eq!(holders(bed), [host]);
}

/// Keeps the disk busy, as an operator's shell does.
fn occupy_disk(bed: &Bed, host: &str) {
    let script = "cd /var/data/db && echo $$ >/run/shell && exec sleep 9999";
    bed.spawn_once(host, "shell", &["sh", "-c", script]);
    bed.wait("the shell", |bed| bed.shell(host, "test -s /run/shell").status.success());
}

fn wait_for_the_request_to_confirm(bed: &Bed, witness: &str, lost: &str) {
    bed.wait("the problem", |bed| {
        let (_, status) = client(bed, witness, "status");
        status.contains("db is down, and its failover needs an operator")
            && status.contains(&format!("woodward cluster confirm {lost}"))
    });
    assert_eq!(holders(bed), [lost]);
}

#[test]
fn no_host_mounts_the_disk_of_a_lost_host_before_it_is_confirmed_to_be_off() {
    let directory = tempfile::tempdir().expect("a directory");
    let image = directory.path().join("disk");
    output("mkfs.ext4", &format!("-q {} 16M", image.display()));
    let devices = HOSTS.map(|_| attach(&image));

    let bed = Bed::up("unfenced");
    bed.etcd();
    for (host, (device, _)) in HOSTS.into_iter().zip(&devices) {
        bed.write(host, "/etc/fstab", &format!("{device} /var/data ext4 noauto 0 0\n"));
        bed.shell(host, "mkdir /var/data");
        bed.woodward(host, &[("db", TREE.replace("TIMING", PATIENT_TIMING))]);
    }
    wait_for_runs(&bed, &["h1"]);

    // The host that was cut off returns, which needs no confirmation.
    occupy_disk(&bed, "h1");
    bed.run(&["partition", "h1|h2,h3"]);
    wait_for_the_request_to_confirm(&bed, "h2", "h1");
    bed.run(&["heal"]);
    wait_for_runs(&bed, &["h1", "h1"]);

    // A shutdown that leaves the disk mounted does not hand the group over.
    let (_, shutdown) = client(&bed, "h1", "shutdown");
    assert!(shutdown.contains("will wait for `woodward cluster confirm`"), "{shutdown}");
    wait_for_the_request_to_confirm(&bed, "h3", "h1");
    bed.run(&["kill", "h1"]);
    succeed(&bed, "h3", "cluster confirm h1");
    wait_for_runs(&bed, &["h1", "h1", "h2"]);

    succeed(&bed, "h2", "cluster move db h3");
    wait_for_runs(&bed, &["h1", "h1", "h2", "h3"]);
    succeed(&bed, "h3", "shutdown");
    wait_for_runs(&bed, &["h1", "h1", "h2", "h3", "h2"]);

    succeed(&bed, "h2", "cluster stop db");
    output("e2fsck", &format!("-fn {}", image.display()));
}
