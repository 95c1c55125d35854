//! Tests that a service finishes its stop when a shutdown takes etcd away too.

use super::namespace::{cluster_status, events, node, wait_for_heartbeats, wait_until_on};
use crate::support::bed::{Bed, free_port, kill};
use crate::support::etcd::Etcd;
use crate::support::wait::outlast_lease;

/// The service finishes its stop when the file `go` exists.
const GROUP: &str = r#"id = "g"
[failover]
nodes = ["n0", "n1"]
timing = { beat = "1s", hold = "10s", wait = "11s" }
gate = false
[[child]]
id = "database"
command = ["sh", "-c", "trap 'echo >stopping; until [ -e go ]; do sleep 0.1; done; echo >flushed; exit' TERM; echo up; while :; do sleep 0.1; done"]
working_directory = "${dir}"
ready = { log = "up" }
shutdown = "10m"
"#;

fn assert_stop_outlasts_lease(owner: &Bed) {
    owner.wait("the stop to begin", |bed| bed.path().join("stopping").exists());
    outlast_lease(GROUP);

    owner.write("go", "");
    owner.wait("the stop to finish", |bed| bed.path().join("flushed").exists());
}

#[test]
fn a_node_that_shuts_down_after_its_standby_and_etcd_finishes_its_stop_and_starts_at_once_later() {
    let mut etcd = Etcd::with_members(1);
    let mut owner = node(&etcd, "n0", GROUP);
    let standby = node(&etcd, "n1", GROUP);
    wait_until_on(&standby, "n0");
    // The owner notices only the departure of a standby that it has seen.
    wait_for_heartbeats(&owner, "n0");

    standby.stop();
    owner.wait("the long lease", |bed| cluster_status(bed)["term"]["left"].as_u64() > Some(60_000));
    etcd.kill(0);
    kill(owner.keeper_pid(), libc::SIGTERM);
    assert_stop_outlasts_lease(&owner);
    assert!(owner.wait_for_exit().success());
    assert!(!owner.output().contains("damaged"), "{}", owner.output());

    // etcd still has the lease of ten minutes.
    etcd.start(0);
    owner.run(&["g.toml"]);
    owner.wait("the group to run again", |bed| bed.client(&["is-up", "g"]).status.success());
}

#[test]
fn a_standby_that_gets_a_signal_in_failsafe_mode_lets_the_group_stop_in_order() {
    let mut etcd = Etcd::with_members(1);
    let [owner, mut standby] = ["n0", "n1"].map(|name| {
        let mut bed = Bed::new();
        let key = bed.write("key", "0123456789abcdef0123456789abcdef\n");
        bed.settings(&format!(
            "node = \"{name}\"\netcd = [\"{}\"]\nfailsafe_address = \"127.0.0.1:{}\"\nfailsafe_key_file = \"{}\"\n",
            etcd.url(0),
            free_port(),
            key.display()
        ));
        bed.write("g.toml", &GROUP.replace("gate = false", "gate = false\nfailsafe = true"));
        bed.run(&["g.toml"]);
        bed.wait("the node to join", |bed| events(bed).contains("\"cluster_joined\""));
        bed
    });
    let wait_for_state = |state: &str| {
        standby.wait(state, |bed| cluster_status(bed)["groups"][0]["failsafe"]["state"] == state);
    };
    wait_until_on(&owner, "n0");
    wait_for_state("ready");
    etcd.kill(0);
    wait_for_state("active");

    kill(standby.keeper_pid(), libc::SIGTERM);
    assert_stop_outlasts_lease(&owner);
    assert!(standby.wait_for_exit().success());
    assert!(standby.output().contains("warning: this shutdown stops g"), "{}", standby.output());
    owner.wait("the end of its lease", |bed| {
        events(bed).contains("n1 is shutting down; the failover groups were stopped in order")
    });

    etcd.start(0);
    owner.wait("the group to run again", |bed| bed.client(&["is-up", "g"]).status.success());
}
