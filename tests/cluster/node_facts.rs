//! Tests that an answer about a failover group is true of the group, or says that it is about one
//! node.

use serde_json::Value;

use super::namespace::{events, wait_for_heartbeats, wait_until_on};
use crate::supervision::problems::{message, messages, start};
use crate::support::bed::{Bed, kill, program};
use crate::support::etcd::Etcd;

/// The lease outlasts the pauses of a busy machine.
const GROUP: &str = r#"id = "g"
[failover]
nodes = ["n0", "n1"]
timing = { beat = "1s", hold = "15s", wait = "16s" }
gate = false
failback = "manual"
[[child]]
id = "a"
command = "sleep 1001"
"#;

/// The files `hang` and `fail` in the directory of a node decide how a run goes there.
const JOB: &str = r#"[[child]]
id = "job"
kind = "oneshot"
command = ["sh", "-c", "while [ -e hang ]; do sleep 0.1; done; test ! -e fail"]
working_directory = "${dir}"
"#;

fn node(etcd: &Etcd, name: &str, tree: &str) -> Bed {
    let bed = start(&format!("node = \"{name}\"\netcd = [\"{}\"]\n", etcd.url(0)), tree);
    wait_until_on(&bed, "n0");
    bed
}

fn pair(etcd: &Etcd, tree: &str) -> [Bed; 2] {
    let nodes = ["n0", "n1"].map(|name| node(etcd, name, tree));
    nodes[1].wait("the standby to join", |bed| events(bed).contains("\"cluster_joined\""));
    wait_for_heartbeats(&nodes[0], "n0");
    nodes
}

fn job(bed: &Bed) -> Value {
    let row = bed.status().into_iter().find(|row| row["path"] == "g/job");
    row.unwrap_or_default()["job"].clone()
}

fn wait_for_result(bed: &Bed, result: &str) {
    bed.wait(result, |bed| job(bed)["last_run"]["result"] == result);
}

#[test]
fn a_failure_is_dropped_once_another_node_has_run_the_job() {
    let etcd = Etcd::with_members(1);
    let [n0, n1] = pair(&etcd, &format!("{GROUP}{JOB}schedule = {{ every = '3s' }}\n"));
    wait_for_result(&n0, "succeeded");
    n0.write("fail", "");
    wait_for_result(&n0, "failed");
    let success = job(&n0)["last_success"].clone();

    n0.client_ok(&["cluster", "move", "g", "n1"]);
    wait_for_result(&n1, "succeeded");
    n0.write("hang", "");
    n1.client_ok(&["cluster", "move", "g", "n0"]);

    n0.wait("the failure to be dropped", |bed| job(bed)["may_have_run_elsewhere"] == true);
    assert!(success.is_string());
    assert_eq!([&job(&n0)["last_run"], &job(&n0)["last_success"]], [&Value::Null, &success]);
}

#[test]
fn a_failure_after_a_lost_run_is_announced_and_stays_until_a_later_due_time() {
    let etcd = Etcd::with_members(1);
    let [n0, n1] = pair(&etcd, &format!("{GROUP}{JOB}schedule = '0 3 29 2 *'\n"));
    let hang = n0.write("hang", "");
    n0.client_ok(&["start", "job", "--no-wait"]);
    n0.wait("the job to run", |bed| bed.row("g/job")["pid"].is_u64());

    n0.client_ok(&["cluster", "move", "g", "n1"]);
    message(&n0, "g/job has lost a run");
    assert_eq!(n1.row("g/job")["reason"], "has not run on this node since its group started");
    assert!(n1.client_ok(&["why", "g/job"]).contains("has not run on this node"));

    n1.client_ok(&["cluster", "move", "g", "n0"]);
    std::fs::remove_file(hang).expect("the file exists");
    n0.write("fail", "");
    n0.client(&["start", "job"]);
    n0.wait("the alert", |bed| {
        messages(bed).iter().any(|it| it["kind"] == "job_failed" && it["severity"] == "critical")
    });

    n0.client_ok(&["cluster", "move", "g", "n1"]);
    n1.client_ok(&["cluster", "move", "g", "n0"]);
    n0.wait("the failure to be a problem again", |bed| bed.row("g/job")["condition"] == "failed");
    assert_eq!(job(&n0)["last_run"]["result"], "failed");
}

#[test]
fn set_says_that_a_limit_stays_on_its_node() {
    let etcd = Etcd::with_members(1);
    let bed = node(&etcd, "n0", GROUP);

    let text = bed.client_ok(&["set", "a", "tasks_max=77"]);
    assert!(text.contains("this node only") && text.contains("apply FILE -H"), "{text}");
    assert!(!text.contains("with --save"), "{text}");
}

#[test]
fn why_names_the_fuse_after_a_guard_has_stalled() {
    let etcd = Etcd::with_members(1);
    let guarded = format!(
        "[[child]]\nid = 'writer'\nready = {{ log = 'up' }}\nrestart = 'temporary'\n\
         command = ['{0}', 'guard', 'lock', '${{dir}}/lock', '--fuse', '3s', '--', 'sh', '-c', 'echo up; exec sleep 1000']\n\
         [[child]]\nid = 'script'\nready = {{ log = 'up' }}\nrestart = 'temporary'\n\
         command = ['sh', '-c', 'exec {0} guard lock ${{dir}}/lock2 --fuse 3s -- sh -c \"echo up; exec sleep 1000\"']\n",
        program().display()
    );
    let bed = node(&etcd, "n0", &format!("{GROUP}{guarded}"));

    for path in ["g/writer", "g/script"] {
        kill(bed.pid(path), libc::SIGSTOP);
        bed.wait("the fuse to be named", |bed| {
            bed.client_ok(&["why", path]).contains("--fuse timer")
        });
    }
    assert!(!events(&bed).contains("not sent by woodward"));

    kill(bed.pid("g/a"), libc::SIGKILL);
    bed.wait("the other kill", |bed| {
        bed.client_ok(&["why", "g/a"]).contains("not sent by woodward")
    });
}
