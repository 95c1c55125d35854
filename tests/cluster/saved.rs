//! Saved stops and variables follow a failover group to the next node.

use super::namespace::{in_a_network, node, wait_until_on};

const TREE: &str = r#"id = "g"
[vars]
speed = "1"
[failover]
nodes = ["n0", "n1"]
timing = { beat = "500ms", hold = "6s", wait = "7s" }
[[child]]
id = "motor"
before_start = [["sh", "-c", "echo motor >>DIR/log"]]
command = "sleep 1000"
[[child]]
id = "other"
before_start = [["sh", "-c", "echo speed ${speed} >>DIR/log"]]
command = "sleep 1000"
"#;

#[test]
fn saved_decisions_and_their_removal_reach_the_next_node() {
    in_a_network(|etcd| {
        let first = node(etcd, "n0", TREE);
        wait_until_on(&first, "n0");
        let second = node(etcd, "n1", TREE);
        first.client_ok(&["stop", "--save", "-m", "hands inside", "g/motor"]);
        first.client_ok(&["apply", "--var", "speed=2", "--save"]);

        first.client_ok(&["cluster", "move", "g", "n1"]);
        wait_until_on(&second, "n1");
        assert_eq!(second.read("log"), "speed 2\n");
        assert!(second.row("g/motor")["reason"].to_string().contains("hands inside"));

        second.client_ok(&["start", "g/motor"]);
        second.client_ok(&["apply", "--unset", "speed"]);
        second.client_ok(&["cluster", "move", "g", "n0"]);
        wait_until_on(&first, "n0");
        assert_eq!(first.read("log"), "motor\nspeed 1\nmotor\nspeed 1\n");
    });
}
