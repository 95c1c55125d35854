//! `after_stop` hooks run even when the lease has expired.

use super::namespace::{in_a_network, node, wait_until_on};

/// The hooks log their service, the state of the lease, the token, and whether they can send to
/// another host. They find the log through a variable that they inherit from woodward.
const TREE: &str = r#"id = "g"
[failover]
nodes = ["n0"]
timing = { beat = "500ms", hold = "6s", wait = "7s" }
[[child]]
id = "a"
command = "sleep 1000"
before_start = [["sh", "-c", "echo start $FENCING_TOKEN >>DIR/log"]]
after_stop = [["sh", "DIR/hook"]]
shutdown = "1m"
[[child]]
id = "b"
command = "sleep 1000"
after_stop = [["sh", "DIR/hook"]]
shutdown = "1m"
"#;

const HOOK: &str = r#"network=open
bash -c 'echo >/dev/udp/10.9.0.2/9' || network=closed
echo "$WOODWARD_PATH ${WOODWARD_LEASE:-valid} $FENCING_TOKEN $network" >>"$WOODWARD_BED/log"
"#;

#[test]
fn hooks_run_once_behind_the_gate_before_the_group_starts_again() {
    in_a_network(|etcd| {
        let mut bed = node(etcd, "n0", TREE);
        bed.write("hook", HOOK);
        wait_until_on(&bed, "n0");
        let stored = std::process::Command::new("grep")
            .args(["-rl", "/dev/pts/"])
            .arg(bed.path().join("state/g/run/after-stop"))
            .output();
        assert_eq!(
            stored.expect("grep runs").status.code(),
            Some(1),
            "the value of SSH_TTY is not stored"
        );

        etcd.freeze(0);
        bed.wait("the hooks, while etcd is away", |bed| bed.read("log").lines().count() == 3);
        etcd.thaw(0);
        bed.wait("the second start", |bed| bed.read("log").lines().count() == 4);
        wait_until_on(&bed, "n0");

        // When the keeper dies, the next daemon runs the hooks.
        bed.kill_keeper();
        bed.run(&["g.toml"]);
        bed.wait("the third start", |bed| bed.read("log").lines().count() == 7);
        wait_until_on(&bed, "n0");
        bed.client_ok(&["stop", "g"]);
        bed.wait("the hooks of a normal stop", |bed| bed.read("log").lines().count() == 9);

        let log = bed.read("log");
        let tokens = log.lines().filter_map(|line| line.strip_prefix("start "));
        let run = |(token, (lease, network))| {
            format!("start {token}\ng/b {lease} {token} {network}\ng/a {lease} {token} {network}\n")
        };
        let ends = [("expired", "closed"), ("expired", "closed"), ("valid", "open")];
        assert_eq!(log, tokens.zip(ends).map(run).collect::<String>());
    });
}
