//! Tests of a cluster that is large enough for each node to watch only some heartbeats.

use super::namespace::{cluster_status, in_a_network, node, output, wait_until_on};
use crate::support::bed::Bed;
use crate::support::etcd::Etcd;
use crate::support::wait;

const NODES: usize = 10;

/// Returns the tree that node `n` shares with its partner.
fn tree(n: usize) -> String {
    let (first, second) = (n - n % 2, n - n % 2 + 1);
    format!(
        r#"id = "g{first}"
[failover]
nodes = ["n{first}", "n{second}"]
timing = {{ beat = "500ms", hold = "15s", wait = "18s" }}
gate = false
[[child]]
id = "a"
command = "sleep 1000"
"#
    )
}

/// Returns etcd's own counts of writes and of events sent to watchers.
fn writes_and_events(etcd: &Etcd) -> [f64; 2] {
    let metrics = output("curl", &format!("-s --noproxy * {}/metrics", etcd.url(0)));
    ["etcd_mvcc_put_total ", "etcd_debugging_mvcc_events_total "].map(|name| {
        metrics
            .lines()
            .find_map(|line| line.strip_prefix(name)?.parse().ok())
            .expect("etcd has this metric")
    })
}

#[test]
fn a_heartbeat_reaches_few_nodes_and_the_status_still_covers_all() {
    in_a_network(|etcd| {
        let nodes: Vec<Bed> = (0..NODES).map(|n| node(etcd, &format!("n{n}"), &tree(n))).collect();
        // A heartbeat goes to its node, the partner and two neighbours. One watch of everything
        // would make it ten.
        let mut before = writes_and_events(etcd);
        wait::until("at most four events for each of 40 writes", || {
            let now = writes_and_events(etcd);
            let [writes, events] = [now[0] - before[0], now[1] - before[1]];
            if writes >= 40.0 {
                before = now;
            }
            writes >= 40.0 && events <= writes * 4.0
        });

        // n0 watches neither n6 nor n7.
        nodes[0].client_ok(&["cluster", "drain", "n6"]);
        wait_until_on(&nodes[6], "n7");
        nodes[1].client_ok(&["cluster", "move", "g0", "n1"]);
        let status = cluster_status(&nodes[0]);
        let all = |list: &str, field: &str, value: &str| {
            status[list]
                .as_array()
                .expect("a list")
                .iter()
                .filter(|one| one[field] == value)
                .count()
        };
        assert_eq!(
            (all("nodes", "state", "alive"), all("groups", "phase", "active")),
            (NODES, NODES / 2),
            "{status}"
        );
    });
}
