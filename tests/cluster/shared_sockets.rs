//! Tests a pool that shares a socket in a failover group.

use crate::supervision::shared_sockets::{POOL, assert_shared, write_first_release};
use crate::support::bed::Bed;
use crate::support::etcd::Etcd;

const GROUP: &str = r#"id = "g"
[failover]
nodes = ["n0", "n1"]
timing = { beat = "1s", hold = "14s", wait = "15s" }
gate = false
"#;

#[test]
fn the_shared_socket_of_a_pool_moves_with_its_group() {
    let etcd = Etcd::with_members(1);
    let [first, second] = ["n0", "n1"].map(|name| {
        let mut bed = Bed::new();
        bed.settings(&format!("node = \"{name}\"\netcd = [\"{}\"]\n", etcd.url(0)));
        write_first_release(&bed);
        bed.write("g.toml", &format!("{GROUP}{POOL}"));
        bed.run(&["g.toml"]);
        bed.wait("the node to join", |bed| {
            String::from_utf8_lossy(&bed.client(&["events"]).stdout).contains("joined the cluster")
        });
        bed
    });
    let wait_for_group = |bed: &Bed| {
        bed.wait("the group to run here", |bed| bed.client(&["is-up", "g"]).status.success());
    };
    wait_for_group(&first);
    assert_shared(&first, "g", "v1");

    for node in [&second, &first] {
        node.write("release", "v2");
        node.client_ok(&["apply"]);
    }
    assert_shared(&first, "g", "v2");

    first.client_ok(&["cluster", "drain", "n0"]);
    wait_for_group(&second);
    assert_shared(&second, "g", "v2");
    first.wait("the old socket to close", |bed| !bed.path().join("app.sock").exists());
}
