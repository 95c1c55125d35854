//! Tests that moves, drains and starts end with the verdict on the services, on whichever node they
//! run.

use std::time::Duration;

use super::namespace::{cluster_status, node, node_with_url, wait_for_heartbeats, wait_until_on};
use super::slow_write::SlowWrite;
use crate::support::bed::Bed;
use crate::support::etcd::Etcd;

/// The service `a` exits soon after its start on a node that has the file `broken`. The uptime of
/// `other` keeps the verdict open until then, even on a busy machine.
const GROUP: &str = r#"id = "g"
intensity = 1
period = "10m"
[failover]
nodes = ["n0", "n1"]
timing = { beat = "2s", hold = "15s", wait = "18s" }
gate = false
failback = "never"
[[child]]
id = "other"
command = "sleep 1000"
limit.min_uptime = "10s"
[[child]]
id = "a"
command = ["sh", "-c", "if [ -e DIR/broken ]; then sleep 0.2; exit 3; fi; exec sleep 1000"]
backoff = false
"#;

/// With this limit, the tree keeps running without the service.
const PARKS: &str = "limit = { intensity = 1, period = \"10m\", exhausted = \"park\" }\n";

/// Returns n0, which runs the group, and n1.
fn pair(etcd: &Etcd, tree: &str) -> [Bed; 2] {
    with_standby(node(etcd, "n0", tree), etcd, tree)
}

fn with_standby(first: Bed, etcd: &Etcd, tree: &str) -> [Bed; 2] {
    wait_until_on(&first, "n0");
    let second = node(etcd, "n1", tree);
    wait_for_heartbeats(&first, "n0");
    wait_for_heartbeats(&second, "n1");
    [first, second]
}

fn failure(bed: &Bed, args: &[&str]) -> String {
    let output = bed.client(args);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn a_drain_that_fails_on_its_target_returns_the_group_until_it_is_repeated() {
    let etcd = Etcd::with_members(1);
    let [n0, n1] = pair(&etcd, GROUP);
    let broken = n1.write("broken", "");

    let error = failure(&n0, &["cluster", "drain", "n0"]);
    assert!(
        error.contains("cannot drain n0: g is now on n0") && error.contains("why g` on n1"),
        "{error}"
    );
    n0.client_ok(&["is-up", "g"]);

    std::fs::remove_file(broken).expect("it exists");
    n0.client_ok(&["cluster", "forgive", "g"]);
    n0.client_ok(&["cluster", "drain", "n0"]);
    n1.client_ok(&["is-up", "g"]);
}

#[test]
fn a_move_that_parks_a_service_returns_the_group_and_a_start_there_fails() {
    let etcd = Etcd::with_members(1);
    let [n0, n1] = pair(&etcd, &format!("{GROUP}{PARKS}"));
    n1.write("broken", "");

    let error = failure(&n0, &["cluster", "move", "g"]);
    assert!(
        error.contains("cannot move g: g is now on n0") && error.contains("g/a failed"),
        "{error}"
    );
    n0.client_ok(&["is-up", "g"]);

    n0.client_ok(&["cluster", "stop", "g"]);
    n0.client_ok(&["cluster", "drain", "n0"]);
    let error = failure(&n0, &["start", "g"]);
    assert!(error.contains("cannot start g: g is on n1, but g/a failed"), "{error}");
}

#[test]
fn a_failed_move_returns_the_group_although_etcd_learns_late_of_its_stop() {
    let etcd = Etcd::with_members(1);
    // A node publishes the condition of its groups every two seconds.
    let relay = SlowWrite::start(&etcd, r#""phase":"stopping""#, Duration::from_secs(3));
    let tree = format!("{GROUP}{PARKS}");
    let [n0, n1] = with_standby(node_with_url(relay.url(), "n0", &tree), &etcd, &tree);
    n1.write("broken", "");

    let error = failure(&n0, &["cluster", "move", "g"]);

    assert!(relay.has_delayed());
    assert!(error.contains("cannot move g: g is now on n0"), "{error}");
    n0.client_ok(&["is-up", "g"]);
}

#[test]
fn a_group_that_was_not_healthy_before_a_drain_does_not_return() {
    let etcd = Etcd::with_members(1);
    let [n0, n1] = pair(&etcd, &format!("{GROUP}{PARKS}"));
    n0.write("broken", "");
    n1.write("broken", "");
    n0.client(&["restart", "g/a"]);
    n1.wait("the standby to see the parked service", |bed| {
        cluster_status(bed)["groups"][0]["condition_reason"].to_string().contains("g/a has failed")
    });

    let error = failure(&n0, &["cluster", "drain", "n0"]);
    assert!(error.contains("cannot drain n0: g is on n1, but g/a failed"), "{error}");
    assert_eq!(n1.state("g/other"), "up");
}

#[test]
fn an_apply_does_not_stop_a_service_for_a_program_that_is_missing() {
    let etcd = Etcd::with_members(1);
    let n0 = node(&etcd, "n0", &GROUP.replace(", \"n1\"", ""));
    wait_until_on(&n0, "n0");
    let pid = n0.pid("g/other");

    n0.write(
        "g.toml",
        &n0.read("g.toml").replace("command = \"sleep 1000\"", "command = \"${dir}/new\""),
    );
    let output = n0.client(&["apply", "--rollback"]);

    assert_eq!(output.status.code(), Some(78), "{output:?}");
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("new of g/other was not found"),
        "{output:?}"
    );
    assert_eq!(n0.pid("g/other"), pid);

    crate::support::bed::write_program(&n0.path().join("new"), "#!/bin/sh\nexec sleep 1000\n");
    let relative = "command = \"./new\"\nworking_directory = \"${dir}\"";
    n0.write("g.toml", &n0.read("g.toml").replace("command = \"${dir}/new\"", relative));
    n0.client_ok(&["apply"]);
}

#[test]
fn a_plain_stop_lasts_through_a_restart_in_place_and_ends_when_the_group_leaves() {
    let etcd = Etcd::with_members(1);
    let [n0, n1] = pair(
        &etcd,
        &GROUP.replace("limit.min_uptime = \"10s\"", "after_stop = 'test ! -e DIR/busy'"),
    );
    n0.client_ok(&["stop", "g/a"]);

    let busy = n0.write("busy", "");
    failure(&n0, &["cluster", "move", "g", "n1"]);
    assert!(!n0.client(&["is-up", "g/a"]).status.success());

    std::fs::remove_file(busy).expect("it exists");
    n0.client_ok(&["cluster", "move", "g", "n1"]);
    n1.client_ok(&["cluster", "move", "g", "n0"]);
    n0.client_ok(&["is-up", "g/a"]);
    assert!(!n0.client_ok(&["status"]).contains("stopped by"));
}
