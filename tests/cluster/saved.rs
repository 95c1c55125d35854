//! Saved stops and variables follow a failover group to the next node.

use super::namespace::{in_a_network, node, wait_until_on};
use crate::support::bed::Bed;
use crate::support::etcd::Etcd;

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

fn tree_with_password() -> String {
    TREE.replace("[vars]", "[vars]\ndb_password = \"none\"\nupstream = \"none\"")
        .replace("echo speed ${speed}", "echo ${speed} ${db_password} ${upstream}")
}

#[test]
fn a_secret_is_not_saved_in_an_open_etcd_but_an_old_one_is_read_and_removed() {
    in_a_network(|etcd| {
        let first = node(etcd, "n0", &tree_with_password());
        wait_until_on(&first, "n0");
        first.wait_until_up();
        let stored = || etcd.ctl(&["get", "--prefix", "/woodward/"]);
        let log = first.read("log");
        for secret in ["db_password=hush-4417", "upstream=amqp://app:hush-4417@mq"] {
            for more in [&[][..], &["--no-wait"], &["--dry-run"]] {
                let args = [&["apply", "--var", "speed=2", "--var", secret, "--save"][..], more];
                let refused = first.client(&args.concat());
                let text = String::from_utf8_lossy(&refused.stderr);
                assert_eq!(refused.status.code(), Some(78), "{text}");
                assert!(text.contains("it is a secret") && !text.contains("hush"), "{text}");
            }
        }
        assert_eq!(first.read("log"), log, "a service was restarted");
        assert!(!stored().contains("/var/"), "{}", stored());

        // An earlier release has saved a password.
        first.client_ok(&["apply", "--var", "speed=2", "--save"]);
        let all = stored();
        let mut entry = all.lines().skip_while(|line| !line.ends_with("/var/speed"));
        let (key, value) = entry.next().zip(entry.next()).expect("the variable is in etcd");
        let old = value.replace("\"2\"", "\"hush-old\"");
        etcd.ctl(&["put", &key.replace("speed", "db_password"), &old]);

        let second = node(etcd, "n1", &tree_with_password());
        first.client_ok(&["cluster", "move", "g", "n1"]);
        wait_until_on(&second, "n1");
        second.client_ok(&["apply", "--var", "speed=3", "--save"]);
        assert_eq!(second.read("log"), "motor\n2 hush-old none\n");
        second.client_ok(&["apply", "--unset", "db_password"]);
        assert!(!stored().contains("hush"), "{}", stored());
    });
}

#[test]
fn a_secret_is_saved_in_an_etcd_with_a_login() {
    in_a_network(|etcd| {
        etcd.ctl(&["user", "add", "root:sesame"]);
        etcd.ctl(&["user", "grant-role", "root", "root"]);
        etcd.ctl(&["auth", "enable"]);

        let mut bed = Bed::new();
        let password = bed.write("password", "sesame\n");
        bed.settings(&format!(
            "node = 'n0'\netcd = ['{}']\netcd_user = 'root'\netcd_password_file = {password:?}\n",
            etcd.url(0)
        ));
        bed.write(
            "g.toml",
            &tree_with_password().replace("DIR", &bed.path().display().to_string()),
        );
        bed.run(&["g.toml"]);
        wait_until_on(&bed, "n0");

        bed.client_ok(&["apply", "--var", "db_password=hush-4417", "--save"]);
        let stored = etcd.ctl(&["--user", "root:sesame", "get", "--prefix", "/woodward/"]);
        assert!(stored.contains("hush-4417"), "{stored}");
    });
}

#[test]
fn a_limit_cannot_be_saved_in_a_group_but_an_earlier_one_loads_and_can_be_removed() {
    let etcd = Etcd::with_members(1);
    let mut bed = Bed::new();
    bed.settings(&format!("node = \"n0\"\netcd = {:?}\n", etcd.urls()));
    bed.write(
        "g.toml",
        "id = 'g'\n[failover]\nnodes = ['n0']\ntiming = 'calm'\ngate = false\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'\nmemory_max = '200M'",
    );
    std::fs::create_dir(bed.path().join("g.d")).unwrap();
    let layer = "[[child]]\nid = \"a\"\nmemory_max = \"300M\"\n";
    bed.write("g.d/99-set.toml", layer);
    bed.run(&["g.toml"]);
    wait_until_on(&bed, "n0");

    let assert_refused = |value: &str, hint: &str| {
        let output = bed.client(&["set", "g/a", value, "--save"]);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && errors.contains(hint), "{output:?}");
        assert_eq!(bed.read("g.d/99-set.toml"), layer);
    };
    assert_refused("memory_max=400M", "leave out --save");
    assert!(bed.client_ok(&["status", "g/a"]).contains("300M"));

    // A removal must not save another limit with it.
    bed.client_ok(&["set", "g/a", "memory_max=400M"]);
    assert_refused("tasks_max=", "reset them first");

    bed.client_ok(&["set", "g/a", "memory_max=", "--save"]);
    assert!(bed.client_ok(&["status", "g/a"]).contains("200M"));
    assert!(!bed.read("g.d/99-set.toml").contains("memory_max"));
}
