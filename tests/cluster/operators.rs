//! Tests of what operators meet on a pair of nodes: standbys, stops, drains, new groups and lost
//! links.

use super::namespace::{cluster_status, has_address, in_a_network, ip, node, wait_until_on};
use crate::support::bed::Bed;
use crate::support::etcd::Etcd;
use crate::support::wait;

/// Returns a tree for `n0` and `n1`, with `more` in its `[failover]` table.
fn tree(id: &str, more: &str) -> String {
    format!(
        r#"id = "{id}"
[failover]
nodes = ["n0", "n1"]
timing = {{ beat = "300ms", hold = "15s", wait = "18s" }}
failback = "never"
gate = false
{more}
[[child]]
id = "web"
command = "sleep 1000"
"#
    )
}

fn pair(etcd: &Etcd, trees: [String; 2]) -> [Bed; 2] {
    let active = node(etcd, "n0", &trees[0]);
    wait_until_on(&active, "n0");
    let standby = node(etcd, "n1", &trees[1]);
    wait_until_on(&standby, "n0");
    [active, standby]
}

/// Runs a command that must exit with `code`, and returns all its output with normalized
/// whitespace.
fn output(bed: &Bed, arguments: &[&str], code: i32) -> String {
    let out = bed.client(arguments);
    assert_eq!(out.status.code(), Some(code), "{arguments:?}: {out:?}");
    String::from_utf8_lossy(&[out.stdout, out.stderr].concat())
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{parts:?}: {text}");
}

#[test]
fn a_standby_names_the_active_node_and_can_stop_and_start_the_group() {
    in_a_network(|etcd| {
        let [active, standby] = pair(etcd, [tree("g", ""), tree("g", "")]);
        assert_contains(
            &output(&standby, &["restart", "web"], 1),
            &["g: on n0", "woodward restart web -H n0"],
        );
        assert_contains(&output(&standby, &["is-up"], 1), &["g: on n0", "woodward is-up -H n0"]);
        assert_contains(
            &output(&standby, &["is-up", "g"], 64),
            &["g: on n0", "woodward is-up g -H n0"],
        );
        assert_contains(&output(&standby, &["apply"], 0), &["standby node only; g: on n0"]);

        output(&standby, &["cluster", "stop", "g", "-m", "new disks"], 0);
        output(&active, &["is-up", "g"], 1);
        assert_contains(
            &output(&active, &["cluster", "status"], 0),
            &["stopped by root", "\"new disks\""],
        );
        assert_eq!(cluster_status(&standby)["groups"][0]["condition"], "stopped");
        output(&active, &["cluster", "stop", "g"], 0);
        // The standby chooses itself if it has joined so recently that it has seen no heartbeat of
        // n0 yet.
        let started = output(&standby, &["cluster", "start", "g"], 0);
        let node =
            cluster_status(&standby)["groups"][0]["node"].as_str().expect("a node").to_owned();
        assert_contains(&started, &[&format!("g is on {node}")]);
        if node == "n1" {
            output(&standby, &["cluster", "move", "g", "n0"], 0);
        }

        output(&active, &["cluster", "drain", "n1"], 0);
        assert_contains(
            &output(&active, &["cluster", "drain", "n0"], 1),
            &["nowhere to go", "n1: drained by"],
        );
        output(&active, &["is-up", "g"], 0);
        output(&active, &["cluster", "stop", "g"], 0);
        assert_contains(
            &output(&active, &["cluster", "start", "g"], 1),
            &["no node is able to run it"],
        );
    });
}

#[test]
fn a_running_node_learns_of_a_foreign_group_and_then_takes_its_tree() {
    in_a_network(|etcd| {
        let active = node(etcd, "n0", &tree("g", ""));
        wait_until_on(&active, "n0");
        let other = node(etcd, "n1", &tree("own", "").replace("\"n0\", ", ""));
        other.wait("its own group", |bed| bed.client(&["is-up", "own"]).status.success());
        assert_contains(&output(&other, &["status"], 0), &["groups of other nodes: 1 of 1 up"]);
        assert_contains(
            &output(&other, &["cluster", "what-if", "kill", "n0"], 0),
            &["g n0 stays down"],
        );

        other.write("new.toml", &tree("g", ""));
        let file = other.path().join("new.toml").display().to_string();
        assert_contains(&output(&other, &["apply", &file], 0), &["g: on n0"]);
        assert!(!other.client(&["apply", "--undo"]).status.success(), "a group cannot be removed");
        active.wait("n1 to announce the tree", |bed| {
            bed.client(&["cluster", "move", "g", "n1"]).status.success()
        });
        output(&other, &["is-up", "g"], 0);
        output(&active, &["is-up", "g"], 1);
    });
}

#[test]
fn a_group_leaves_an_interface_without_a_carrier_once_another_node_has_one() {
    in_a_network(|etcd| {
        // The nodes share a network namespace, so each has its own interface. That of n1 has no
        // carrier yet.
        ip("link add w0 type veth peer name w1");
        ip("link set w0 up");
        let on = |device: &str| tree("g", &format!("address = [\"10.9.0.50/24 dev {device}\"]"));
        let [active, standby] = pair(etcd, [on("v0"), on("w0")]);
        ip("link set v1 down");
        standby.wait("the loss to be reported", |bed| {
            cluster_status(bed)["groups"][0]["condition"] == "degraded"
        });
        assert_contains(&output(&standby, &["cluster", "status"], 0), &["v0 has no link on n0"]);
        assert!(has_address("10.9.0.50"));

        ip("link set w1 up");
        wait_until_on(&standby, "n1");
        wait::until("the address on the other interface", || {
            ip("-o addr show dev w0").contains("10.9.0.50")
        });
        let why = output(&active, &["cluster", "why", "g"], 0);
        assert_contains(&why, &["v0 lost its link", "not on n0: has no link on v0"]);
    });
}
