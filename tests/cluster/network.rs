//! Tests that a virtual address never makes the host lose its own address or its routes.

use std::fs;

use super::namespace::{events, has_address, in_a_network, ip, node, wait_until_on};
use crate::support::wait;

const TREE: &str = r#"id = "g"
[failover]
nodes = ["n0"]
timing = { beat = "300ms", hold = "15s", wait = "18s" }
address = ["10.9.0.50/24 dev v0"]
gate = false
[[child]]
id = "a"
command = "sleep 1000"
"#;

const PROMOTE: &str = "/proc/sys/net/ipv4/conf/v0/promote_secondaries";

/// Restores the kernel's default, with which deleting a primary address deletes all others in its
/// subnet.
fn disable_promotion() {
    for file in [PROMOTE, "/proc/sys/net/ipv4/conf/all/promote_secondaries"] {
        fs::write(file, "0").expect("the setting can be written");
    }
}

fn is_secondary() -> bool {
    ip("-o -4 addr show dev v0 secondary").contains("10.9.0.50/24")
}

fn assert_host_is_intact() {
    assert!(
        has_address("10.9.0.1") && ip("route").contains("10.9.0.0/24 dev v0"),
        "{}",
        ip("addr")
    );
    assert_eq!(fs::read_to_string(PROMOTE).expect("the setting exists"), "0\n");
}

#[test]
fn after_ifdown_and_ifup_the_host_has_its_address_and_routes() {
    in_a_network(|etcd| {
        disable_promotion();
        let bed = node(etcd, "n0", TREE);
        wait_until_on(&bed, "n0");
        ip("link set v0 down");
        ip("addr flush dev v0");
        bed.wait("the loss to be reported", |bed| events(bed).contains("host's own address"));
        ip("link set v0 up");
        ip("addr add 10.9.0.1/24 dev v0");
        ip("route add default via 10.9.0.254");
        wait::until("the virtual address", is_secondary);
        assert_host_is_intact();

        // A pause has no lease renewals, but a missing address must still be restored.
        bed.client_ok(&["cluster", "pause", "--for", "1h"]);
        ip("addr del 10.9.0.50/24 dev v0");
        wait::until("the virtual address", is_secondary);

        bed.client_ok(&["stop", "g"]);
        wait::until("the virtual address to go", || !has_address("10.9.0.50"));
        assert_host_is_intact();
        assert!(ip("route").contains("default via 10.9.0.254"));
    });
}

#[test]
fn a_host_address_that_comes_later_becomes_the_primary() {
    in_a_network(|etcd| {
        disable_promotion();
        ip("addr flush dev v0");
        let bed = node(etcd, "n0", TREE);
        wait_until_on(&bed, "n0");
        ip("addr add 10.9.0.1/24 dev v0");
        ip("route add default via 10.9.0.254");
        wait::until("the virtual address to step back", is_secondary);
        bed.client_ok(&["stop", "g"]);
        wait::until("the virtual address to go", || !has_address("10.9.0.50"));
        assert_host_is_intact();
        assert!(ip("route").contains("default via 10.9.0.254"));
    });
}
