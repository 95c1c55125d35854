//! A fixture with real nodes and a real etcd, in a separate network namespace for each test.

use std::process::Command;

use serde_json::Value;

use crate::support::bed::Bed;
use crate::support::etcd::Etcd;
use crate::support::wait;

/// Runs a test in a new network namespace that has the device `v0` with the host address
/// 10.9.0.1/24.
pub fn in_a_network(test: fn(&Etcd)) {
    let thread = std::thread::spawn(move || {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("this test needs root");
        for command in [
            "link set lo up",
            "link add v0 type veth peer name v1",
            "link set v0 up",
            "link set v1 up",
        ] {
            ip(command);
        }
        ip("addr add 10.9.0.1/24 dev v0");
        test(&Etcd::with_members(1));
    });
    if let Err(panic) = thread.join() {
        std::panic::resume_unwind(panic);
    }
}

/// Runs a command that must succeed, and returns its output.
pub fn output(program: &str, arguments: &str) -> String {
    let out = Command::new(program)
        .args(arguments.split(' '))
        .output()
        .expect("the program is installed");
    assert!(out.status.success(), "{program} {arguments}: {out:?}");
    String::from_utf8_lossy(&out.stdout).into_owned()
}

pub fn ip(arguments: &str) -> String {
    output("ip", arguments)
}

pub fn has_address(address: &str) -> bool {
    ip("-o addr").contains(&format!(" {address}/"))
}

/// Starts a node with the tree `g.toml`, in which `DIR` stands for the node's directory, and waits
/// until it has joined.
pub fn node(etcd: &Etcd, name: &str, tree: &str) -> Bed {
    node_with_url(&etcd.url(0), name, tree)
}

/// Like [`node`], but reaches etcd at `url`.
pub fn node_with_url(url: &str, name: &str, tree: &str) -> Bed {
    let mut bed = Bed::new();
    bed.settings(&format!("node = \"{name}\"\netcd = [\"{url}\"]\n"));
    bed.write("g.toml", &tree.replace("DIR", &bed.path().display().to_string()));
    bed.run(&["g.toml"]);
    bed.wait("the node to join", |bed| events(bed).contains("\"cluster_joined\""));
    bed
}

/// Waits until `node`, which runs in `bed`, has seen a new heartbeat from every other node. Until
/// then it does not place groups on them.
pub fn wait_for_heartbeats(bed: &Bed, node: &str) {
    let silent = || -> Vec<(String, Option<u64>)> {
        let nodes = cluster_status(bed)["nodes"].as_array().cloned().unwrap_or_default();
        let others = nodes.iter().filter(|other| other["name"] != node);
        others.map(|other| (other["name"].to_string(), other["silent"].as_u64())).collect()
    };

    let deadline = wait::Deadline::normal();
    let mut before = silent();
    while before.iter().any(|(_, silent)| *silent != Some(0)) {
        deadline.pause(|| format!("{node} does not hear {before:?}"));
        for ((_, before), (_, now)) in before.iter_mut().zip(silent()) {
            // If the silence has become shorter, a heartbeat arrived in between. That is recorded
            // as zero silence.
            let heard =
                *before == Some(0) || before.zip(now).is_some_and(|(before, now)| now < before);
            *before = if heard { Some(0) } else { now.map(|now| now.max(1)) };
        }
    }
}

pub fn events(bed: &Bed) -> String {
    String::from_utf8_lossy(&bed.client(&["events", "--json"]).stdout).into_owned()
}

pub fn cluster_status(bed: &Bed) -> Value {
    serde_json::from_slice(&bed.client(&["cluster", "status", "--json"]).stdout).unwrap_or_default()
}

/// Waits until `bed` sees the group up on this node.
pub fn wait_until_on(bed: &Bed, node: &str) {
    bed.wait(&format!("the group to be up on {node}"), |bed| {
        let group = &cluster_status(bed)["groups"][0];
        group["node"] == node && group["phase"] == "active"
    });
}
