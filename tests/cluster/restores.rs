//! Tests that a restored etcd is noticed and undoes no command, and that clocks do not order
//! releases.

use serde_json::Value;

use super::namespace::{events, wait_until_on};
use crate::supervision::problems::{messages, start};
use crate::support::bed::{Bed, kill};
use crate::support::daemon::daemon_pid;
use crate::support::etcd::Etcd;
use crate::support::wait;

/// A command fails if etcd is silent for one `beat`, so that must outlast the pauses of a busy
/// machine.
const GROUP: &str = r#"id = "g"
vars = { release = "1" }
[failover]
nodes = ["n0", "n1"]
timing = { beat = "2s", hold = "15s", wait = "18s" }
gate = false
failback = "manual"
[[child]]
id = "a"
command = "sh -c 'echo $FENCING_TOKEN >>${dir}/tokens; exec sleep 100${release}'"
[[child]]
id = "motor"
command = "sleep 1000"
"#;

fn node(name: &str, etcd: &Etcd) -> Bed {
    let mut bed = Bed::new();
    bed.settings(&format!("node = \"{name}\"\netcd = {:?}\n", etcd.urls()));
    bed.write("g.toml", GROUP);
    bed.write("tokens", "");
    bed
}

fn wait_for_text(bed: &Bed, command: &[&str], text: &str) {
    bed.wait(text, |bed| String::from_utf8_lossy(&bed.client(command).stdout).contains(text));
}

/// Waits until a file in the state directory contains `text`. An exiting daemon does not wait for a
/// slow disk.
fn wait_for_disk(bed: &Bed, name: &str, text: &str) {
    bed.wait(&format!("{text} in {name}"), |bed| bed.read(&format!("state/{name}")).contains(text));
}

fn revision(etcd: &Etcd) -> u64 {
    let status: Value =
        serde_json::from_str(&etcd.ctl(&["get", "/", "-w", "json"])).expect("it is JSON");
    status["header"]["revision"].as_u64().expect("it has a revision")
}

fn tokens(bed: &Bed) -> Vec<u64> {
    bed.read("tokens").lines().map(|token| token.parse().expect("a token is a number")).collect()
}

#[test]
fn a_restore_after_a_power_cut_needs_a_confirmation_and_undoes_no_command() {
    let mut etcd = Etcd::with_members(1);
    let mut bed = node("n0", &etcd);
    bed.run(&["g.toml"]);
    bed.wait("the first start", |bed| tokens(bed).len() == 1);
    let backup = etcd.file("backup");
    etcd.ctl(&["snapshot", "save", &backup.display().to_string()]);

    bed.wait("the group to be up", |bed| bed.client(&["is-up", "g"]).status.success());
    bed.client_ok(&["stop", "--save", "g/motor"]);
    bed.client_ok(&["cluster", "drain", "n1", "-m", "memory"]);
    bed.client_ok(&["cluster", "stop", "g", "-m", "hands inside"]);
    wait_for_disk(&bed, "n0.cluster-memory.json", "stopped by");

    kill(daemon_pid(&bed).expect("it has a daemon"), libc::SIGKILL);
    bed.kill_keeper();
    let seen = revision(&etcd);
    etcd.restore_as_documented(0, &backup);
    // In an etcd without `--bump-revision`, other clients raise the revision.
    while revision(&etcd) <= seen {
        (0..10).for_each(|_| drop(etcd.ctl(&["put", "/other", "x"])));
    }

    bed.run(&["g.toml"]);
    wait_for_text(&bed, &["cluster", "status"], "etcd has lost data");
    bed.wait("the confirmation", |bed| {
        bed.client(&["cluster", "confirm", "--etcd"]);
        String::from_utf8_lossy(&bed.client(&["events"]).stdout)
            .contains("still in effect after the restore")
    });
    wait_for_text(&bed, &["cluster", "status"], "unless a heartbeat renews it");

    let status = bed.client_ok(&["cluster", "status", "--json"]);
    assert!(status.contains("hands inside") && status.contains("memory"), "{status}");
    assert_eq!(tokens(&bed).len(), 1);

    bed.client_ok(&["cluster", "start", "g"]);
    bed.wait("the second start", |bed| tokens(bed).len() == 2);
    assert!(tokens(&bed)[1] > seen, "{:?} after {seen}", tokens(&bed));
    assert_eq!(bed.state("g/motor"), "stopped");
}

/// Returns n0, which runs the group, and n1. Both record their alerts.
fn pair(etcd: &Etcd) -> [Bed; 2] {
    ["n0", "n1"].map(|name| {
        let bed = start(&format!("node = \"{name}\"\netcd = {:?}\n", etcd.urls()), GROUP);
        wait_until_on(&bed, "n0");
        wait_for_text(&bed, &["events"], "joined the cluster");
        bed
    })
}

fn shut_down(bed: &mut Bed) {
    kill(bed.keeper_pid(), libc::SIGTERM);
    assert!(bed.wait_for_exit().success(), "{}", bed.output());
}

/// Waits for an `order_lost` alert, which may share its message with other problems, and returns
/// its cause.
fn lost_order(bed: &Bed) -> String {
    wait::until_some("the alert about a lost order", || {
        let messages = messages(bed);
        let mut problems =
            messages.iter().filter_map(|message| message["problems"].as_array()).flatten();
        problems
            .find(|problem| problem["kind"] == "order_lost")
            .map(|problem| problem["cause"].to_string())
    })
}

#[test]
fn an_order_that_the_confirming_node_did_not_know_is_announced_as_lost() {
    let mut etcd = Etcd::with_members(1);
    let [mut n0, mut n1] = pair(&etcd);
    let backup = etcd.file("backup");
    etcd.ctl(&["snapshot", "save", &backup.display().to_string()]);

    n1.client_ok(&["cluster", "maintenance", "on"]);
    wait_for_disk(&n1, "n1.cluster-memory.json", "maintenance mode by");
    shut_down(&mut n1);
    n0.client_ok(&["cluster", "drain", "n1"]);
    wait_for_disk(&n0, "n0.cluster-memory.json", "the drain of n1");
    shut_down(&mut n0);
    etcd.restore_as_documented(0, &backup);

    n1.run(&["tree.toml"]);
    wait_for_text(&n1, &["cluster", "status"], "etcd has lost data");
    n1.wait("the confirmation", |bed| {
        bed.client(&["cluster", "confirm", "--etcd"]);
        String::from_utf8_lossy(&bed.client(&["events"]).stdout)
            .contains("still in effect after the restore")
    });
    n0.run(&["tree.toml"]);

    let cause = lost_order(&n0);
    assert!(cause.contains("the drain of n1") && !cause.contains("maintenance"), "{cause}");
}

#[test]
fn a_stop_during_an_outage_that_a_takeover_overrides_is_announced() {
    let mut etcd = Etcd::with_members(1);
    let [mut n0, n1] = pair(&etcd);

    etcd.kill(0);
    n0.client_ok(&["stop", "g"]);
    wait_for_disk(&n0, "n0.cluster-stops.json", "\"g\"");
    shut_down(&mut n0);
    etcd.start(0);
    n1.wait("the takeover", |bed| bed.client(&["is-up", "g"]).status.success());
    n0.run(&["tree.toml"]);

    let cause = lost_order(&n0);
    assert!(cause.contains("so n1 never heard of the stop"), "{cause}");
    assert!(!events(&n0).contains("killed: g"), "{}", events(&n0));
}

/// Returns the key and the value of a node's membership record, and the time of its last deploy
/// there.
fn record(etcd: &Etcd, node: &str) -> (String, String, u64) {
    let key = format!("/woodward/woodward/node/{node}/epoch");
    let record = etcd.ctl(&["get", "--print-value-only", &key]);
    let release = record.split_once("release/g\",\"").map_or("", |(_, release)| release);
    let deployed = release.split([' ', '"']).nth(1).and_then(|time| time.parse().ok());

    (key, record.trim().to_owned(), deployed.unwrap_or(0))
}

#[test]
fn the_later_deploy_is_the_newer_release_whatever_the_clocks_say() {
    let etcd = Etcd::with_members(1);
    let [mut owner, mut standby] = ["n0", "n1"].map(|name| node(name, &etcd));
    owner.run(&["g.toml"]);
    owner.wait("the group to be up", |bed| bed.client(&["is-up", "g"]).status.success());
    standby.run(&["g.toml"]);
    wait_for_text(&standby, &["events"], "joined the cluster");
    standby.client_ok(&["apply", "--var", "release=2"]);
    standby.wait("the deploy to be published", |_| record(&etcd, "n1").2 > 0);
    standby.stop();

    // This is the record of a standby whose clock is two hours ahead.
    let (key, value, deployed) = record(&etcd, "n1");
    let ahead = deployed + 7_200_000;
    etcd.ctl(&["put", &key, &value.replace(&deployed.to_string(), &ahead.to_string())]);
    let written = revision(&etcd);
    owner.wait("the owner to see it", |bed| {
        let status: Value =
            serde_json::from_str(&bed.client_ok(&["cluster", "status", "--json"])).expect("JSON");
        status["revision"].as_u64() >= Some(written)
    });

    owner.client_ok(&["apply", "--var", "release=3"]);
    owner.wait("the deploy to be published", |_| record(&etcd, "n0").2 > 0);
    assert!(record(&etcd, "n0").2 > ahead);
}
