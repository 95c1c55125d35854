//! Tests what real nodes do and report when they have different releases of a group.

use crate::support::bed::Bed;
use crate::support::etcd::Etcd;

const GROUP: &str = r#"id = "g"
vars = { release = "1" }
[failover]
nodes = ["n0", "n1"]
timing = { beat = "1s", hold = "14s", wait = "15s" }
gate = false
failback = { steady = "1s", quiet = "1s" }
[[child]]
id = "a"
command = "sleep 100${release}"
files = ["-script"]
"#;

fn node(name: &str, etcd: &Etcd) -> Bed {
    let mut bed = Bed::new();
    bed.settings(&format!("node = \"{name}\"\netcd = [\"{}\"]\n", etcd.url(0)));
    bed.write("g.toml", GROUP);
    bed.run(&["g.toml"]);
    wait_for_text(&bed, "events", "joined the cluster");
    bed
}

fn wait_for_text(bed: &Bed, command: &str, text: &str) {
    bed.wait(text, |bed| String::from_utf8_lossy(&bed.client(&[command]).stdout).contains(text));
}

fn wait_for_group(bed: &Bed) {
    bed.wait("the group to run here", |bed| bed.client(&["is-up", "g"]).status.success());
}

#[test]
fn an_outdated_node_is_a_problem_and_gets_the_group_only_if_no_other_can_run_it() {
    let etcd = Etcd::with_members(1);
    let [preferred, other] = ["n0", "n1"].map(|name| node(name, &etcd));
    wait_for_group(&preferred);
    preferred.client_ok(&["cluster", "drain", "n0"]);
    other.client_ok(&["apply", "--var", "release=2"]);
    let pid = other.pid("g/a");

    other.client_ok(&["cluster", "undrain", "n0"]);
    wait_for_text(&other, "events", "n0 has a different release of g");
    wait_for_text(&other, "status", "n0 has a different release of g");
    wait_for_text(&other, "status", "woodward apply g.toml --var release=2 -H n0");
    assert_eq!(other.pid("g/a"), pid);

    // A saved variable reaches every node, so the releases are the same again.
    other.client_ok(&["apply", "--var", "release=2", "--save"]);
    wait_for_group(&preferred);
    assert!(!preferred.client_ok(&["events"]).contains("changes its release"));

    preferred.write("g.toml", &GROUP.replace("sleep 100", "sleep 200"));
    preferred.client_ok(&["apply"]);
    preferred.stop();
    wait_for_group(&other);
    wait_for_text(&other, "events", "n1 has an older release than n0");
}

#[test]
fn a_node_with_other_named_files_has_another_release() {
    let etcd = Etcd::with_members(1);
    let [preferred, other] = ["n0", "n1"].map(|name| node(name, &etcd));
    wait_for_group(&preferred);
    preferred.client_ok(&["cluster", "drain", "n0"]);
    other.write("script", "new");
    other.client_ok(&["apply"]);

    other.client_ok(&["cluster", "undrain", "n0"]);
    wait_for_text(&other, "events", "n0 has a different release of g");

    preferred.write("script", "new");
    preferred.client_ok(&["apply"]);
    wait_for_group(&preferred);
}
