//! Checks the state of failsafe mode that a release wrote to etcd and to its run state.

use std::fs;
use std::net::UdpSocket;
use std::path::Path;

use serde_json::Value;

use super::register::{dump, restore};
use super::{read, recording, releases_with, write};
use crate::support::bed::{Bed, free_port, kill, program};
use crate::support::daemon::daemon_pid;
use crate::support::etcd::Etcd;

/// The lease outlasts the pauses of a busy machine and the start of a daemon.
pub(super) const GROUP: &str = r#"id = "g"
[failover]
nodes = ["n0", "n1"]
timing = { beat = "1s", hold = "14s", wait = "15s" }
gate = false
failsafe = true
[[child]]
id = "a"
command = "sleep 1000"
"#;

/// The placeholders for the addresses of the two nodes in the recorded files.
const PLACEHOLDERS: [&str; 2] = ["ADDRESS_OF_N0", "ADDRESS_OF_N1"];

pub(super) fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

fn node(program: &Path, name: &str, etcd: &Etcd, address: &str) -> Bed {
    let mut bed = Bed::new();
    let key = bed.write("key", "0123456789abcdef0123456789abcdef\n");
    bed.set_program(program);
    bed.settings(&format!(
        "node = \"{name}\"\netcd = [\"{}\"]\nfailsafe_address = \"{address}\"\nfailsafe_key_file = \"{}\"\n",
        etcd.url(0),
        key.display()
    ));
    bed.write("g.toml", GROUP);
    bed.run(&["g.toml"]);
    bed
}

/// Starts an owner and its standby, and waits until they are ready for failsafe mode.
pub(super) fn start_pair(program: &Path, etcd: &Etcd, addresses: &[String; 2]) -> [Bed; 2] {
    let owner = node(program, "n0", etcd, &addresses[0]);
    owner.wait("the group", |bed| bed.client(&["is-up", "g"]).status.success());
    let standby = node(program, "n1", etcd, &addresses[1]);
    wait_for_state(&owner, "ready");
    [owner, standby]
}

pub(super) fn wait_for_state(bed: &Bed, state: &str) {
    bed.wait(&format!("failsafe mode to be {state}"), |bed| {
        let status = bed.client(&["cluster", "status", "--json"]).stdout;
        serde_json::from_slice::<Value>(&status).unwrap_or_default()["groups"][0]["failsafe"]["state"]
            == state
    });
}

fn record(release: &Path) {
    let mut etcd = Etcd::with_members(1);
    let addresses = [free_address(), free_address()];
    let [owner, _standby] = start_pair(&program(), &etcd, &addresses);
    dump(&etcd, &owner.path().join("keys.json"));
    etcd.kill(0);
    wait_for_state(&owner, "active");

    for name in ["keys.json", "cluster.json"] {
        let text = read(&owner.find(name));
        let text =
            text.replace(&addresses[0], PLACEHOLDERS[0]).replace(&addresses[1], PLACEHOLDERS[1]);
        write(&release.join("failsafe").join(name), &text);
    }
}

/// Returns a socket that stands in for the standby, and a recorded file with that socket's address.
fn with_new_standby(file: &Path) -> (UdpSocket, String) {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a port is free");
    socket.set_nonblocking(true).expect("the socket is open");
    let text =
        read(file).replace(PLACEHOLDERS[1], &socket.local_addr().expect("it is bound").to_string());
    (socket, text)
}

fn wait_for_question(owner: &Bed, standby: &UdpSocket, what: &str) {
    owner.wait(what, |_| {
        let mut datagram = [0; 1200];
        let size = standby.recv(&mut datagram).unwrap_or(0);
        String::from_utf8_lossy(&datagram[..size]).contains(r#""standby":"n1""#)
    });
}

#[test]
fn an_owner_asks_the_standbys_that_a_release_has_stored() {
    if let Some(release) = recording() {
        return record(&release);
    }

    for release in releases_with("failsafe") {
        let mut etcd = Etcd::with_members(1);
        let address = free_address();
        let (standby, keys) = with_new_standby(&release.join("failsafe/keys.json"));
        write(&etcd.file("keys.json"), &keys.replace(PLACEHOLDERS[0], &address));
        restore(&etcd, &etcd.file("keys.json"));
        let owner = node(&program(), "n0", &etcd, &address);
        owner.wait("the group", |bed| bed.client(&["is-up", "g"]).status.success());
        wait_for_question(&owner, &standby, "a question to the standby in etcd");

        // Without etcd, the next daemon can learn the second address only from the release's file.
        let (standby, saved) = with_new_standby(&release.join("failsafe/cluster.json"));
        let daemon = daemon_pid(&owner).expect("a daemon runs");
        kill(daemon, libc::SIGSTOP);
        etcd.kill(0);

        let file = owner.find("cluster.json");
        let current: Value = serde_json::from_str(&read(&file)).expect("the state is JSON");
        let mut saved: Value = serde_json::from_str(&saved).expect("the state is JSON");
        for field in ["keeper", "boot", "term", "revision", "seen"] {
            saved[field] = current[field].clone();
        }
        saved["groups"][0]["epoch"] = current["groups"][0]["epoch"].clone();
        fs::write(file, saved.to_string()).expect("the file is writable");

        kill(daemon, libc::SIGKILL);
        wait_for_question(&owner, &standby, "a question to the standby in the run state");
    }
}
