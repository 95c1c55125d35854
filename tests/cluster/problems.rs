//! Tests which events of a cluster are announced, with real nodes and a real etcd.

use serde_json::Value;

use crate::supervision::problems::{list, message, messages, start};
use crate::support::bed::Bed;
use crate::support::etcd::Etcd;

/// The lease outlasts the pauses of a busy machine.
const GROUP: &str = r#"id = "g"
intensity = 0
[failover]
nodes = ["n0", "n1"]
timing = { beat = "1s", hold = "15s", wait = "16s" }
gate = false
failback = "manual"
[[child]]
id = "a"
command = "sleep 1001"
[[child]]
id = "backup"
kind = "oneshot"
command = "sleep 1000"
schedule = "0 3 29 2 *"
"#;

fn status(bed: &Bed) -> Value {
    serde_json::from_slice(&bed.client(&["cluster", "status", "--json"]).stdout).unwrap_or_default()
}

fn wait_until_on(bed: &Bed, node: &str) {
    bed.wait("the group to be up", |bed| {
        let group = &status(bed)["groups"][0];
        group["node"] == node && group["phase"] == "active"
    });
}

fn node(etcd: &Etcd, name: &str) -> Bed {
    let bed = start(&format!("node = \"{name}\"\netcd = [\"{}\"]\n", etcd.url(0)), GROUP);
    wait_until_on(&bed, "n0");

    bed
}

fn pair(etcd: &Etcd) -> [Bed; 2] {
    let nodes = ["n0", "n1"].map(|name| node(etcd, name));
    for bed in &nodes {
        bed.wait("the standby to join", |bed| status(bed)["nodes"][1]["state"] == "alive");
    }

    nodes
}

#[test]
fn a_quiet_night_sends_nothing() {
    let etcd = Etcd::with_members(1);
    let mut nodes = pair(&etcd);

    for bed in &nodes {
        bed.write("tree.toml", &GROUP.replace("1001", "1002"));
        bed.client_ok(&["apply"]);
    }
    for command in [
        "restart g/a",
        "cluster stop g",
        "cluster start g",
        "cluster move g n1",
        "cluster drain n1",
        "cluster undrain n1",
    ] {
        nodes[0].client_ok(&command.split(' ').collect::<Vec<_>>());
        for bed in nodes.iter() {
            assert_eq!(list(bed)["problems"], serde_json::json!([]), "{command}");
        }
    }

    // An exiting daemon sends what it still owes, so no message can be missed here.
    for (bed, name) in nodes.iter_mut().zip(["n0", "n1"]) {
        wait_until_on(bed, name);
        bed.client_ok(&["shutdown"]);
        bed.wait_for_exit();
        assert_eq!(bed.read("messages"), "");
    }
}

#[test]
fn start_waits_for_the_cluster_to_place_a_group() {
    let etcd = Etcd::with_members(1);
    let [n0, _n1] = pair(&etcd);

    // A node that has just joined takes the group itself, until it has seen a heartbeat of the
    // preferred node.
    n0.client_ok(&["cluster", "drain", "n1"]);
    n0.client_ok(&["stop", "g"]);
    assert!(n0.client_ok(&["start", "g"]).contains("g is up"));
    assert_eq!(status(&n0)["groups"][0]["phase"], "active");

    n0.client_ok(&["cluster", "stop", "g"]);
    n0.client_ok(&["cluster", "undrain", "n1"]);
    n0.client_ok(&["cluster", "drain", "n0"]);
    for _ in 0..2 {
        assert!(n0.client_ok(&["start", "g"]).contains("g is active on n1"));
    }

    n0.client_ok(&["cluster", "stop", "g"]);
    n0.client_ok(&["cluster", "drain", "n1"]);
    let refused = n0.client(&["start", "g"]);
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("no node is able to run it"),
        "{refused:?}"
    );
}

#[test]
fn start_of_a_group_fails_if_a_service_is_parked_on_this_node() {
    let etcd = Etcd::with_members(1);
    let nodes = pair(&etcd);
    let child = "[[child]]\nid = 'b'\ncommand = ['sh', '-c', '[ ! -e ${dir}/broken ] && exec sleep 1000']\n";
    let limit = "limit = { intensity = 0, period = '1h', exhausted = 'park', min_uptime = '3s' }";
    for bed in &nodes {
        bed.write("tree.toml", &format!("{GROUP}{child}{limit}"));
        bed.client_ok(&["apply"]);
        bed.write("broken", "");
    }
    nodes[0].client_ok(&["stop", "--save", "g/a"]);

    // The second node has never run the group, so it has no rows for it.
    for (bed, other) in nodes.iter().zip(["n1", "n0"]) {
        bed.client_ok(&["cluster", "stop", "g"]);
        bed.client_ok(&["cluster", "drain", other]);

        let output = bed.client(&["start", "g"]);
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("g/b"), "{output:?}");
        bed.client_ok(&["cluster", "undrain", other]);
    }
}

#[test]
fn a_lost_run_a_failover_and_a_group_without_a_node_are_announced_once() {
    let etcd = Etcd::with_members(1);
    let [n0, n1] = pair(&etcd);

    n0.client_ok(&["start", "backup", "--no-wait"]);
    n0.wait("the job to run", |bed| bed.row("g/backup")["pid"].is_u64());
    n0.client_ok(&["cluster", "move", "g", "n1"]);
    assert_eq!(message(&n0, "g/backup has lost a run")["kind"], "job_failed");
    assert_eq!(list(&n0)["problems"][0]["path"], "g/backup");

    n1.client_ok(&["signal", "g/a", "KILL"]);
    let moved = message(&n0, "g moves from n1 to n0");
    let fields = ["kind", "severity", "cluster", "group", "from", "to"].map(|name| &moved[name]);
    assert_eq!(fields, ["group_given", "warning", "woodward", "g", "n1", "n0"]);

    wait_until_on(&n0, "n0");
    n0.client_ok(&["signal", "g/a", "KILL"]);
    assert_eq!(message(&n0, "g is down on all nodes")["severity"], "critical");
    n1.wait("the problem to be listed", |bed| list(bed)["problems"][0]["kind"] == "group_broken");

    n0.client_ok(&["start", "g", "--no-wait"]);
    assert_eq!(message(&n0, "g is up again")["severity"], "info");
    assert_eq!(messages(&n0).len(), 4, "{}", n0.read("messages"));
    assert_eq!(n1.read("messages"), "");
}

#[test]
fn a_group_that_dies_with_etcd_is_critical_until_it_is_back() {
    let mut etcd = Etcd::with_members(1);
    let [bed, standby] = pair(&etcd);
    standby.wait("a heartbeat of the owner", |bed| status(bed)["nodes"][0]["state"] == "alive");

    etcd.kill(0);
    let outage = message(&bed, "g is not known to run on any node");
    assert_eq!(outage["severity"], "critical");
    assert!(outage["text"].to_string().contains("lost its lease"), "{outage}");
    assert_eq!(list(&standby)["problems"][0]["kind"], "store_away");
    assert_eq!(standby.read("messages"), "");

    etcd.start(0);
    for recovery in ["n0 can reach etcd again", "g is up again"] {
        bed.wait(recovery, |bed| bed.read("messages").contains(recovery));
    }
    assert_eq!(messages(&bed).iter().filter(|it| it["severity"] == "info").count(), 1);
}
