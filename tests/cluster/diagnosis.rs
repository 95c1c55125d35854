//! Tests the messages of `woodward cluster status` and `why`. Each row of the troubleshooting table
//! in `docs/guides/runbook.md` is produced here by the situation that it describes, with real
//! nodes and a real etcd on this machine.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use serde_json::Value;

use crate::support::bed::{Bed, kill, repository};
use crate::support::daemon::daemon_pid;
use crate::support::etcd::Etcd;

/// The messages in the first column of the table. The tests below produce each of them, except that
/// `failsafe.rs` produces the first, and `survival.rs` the next two.
const TABLE_MESSAGES: [&str; 19] = [
    "It is running in failsafe mode",
    "would not survive the loss of",
    "etcd is not one cluster",
    "failsafe mode is unavailable",
    "its node was dead",
    "no quorum",
    "etcd refuses this node",
    "etcd is full",
    "etcd has lost data",
    "no node is able to run it",
    "is known to be powered off",
    "failed its check",
    "drained by",
    "maintenance by",
    "paused by",
    "another machine has this name",
    "its tree file differs on",
    "the clock was set",
    "earlier moves",
];

/// Asserts that `text` contains `line`, which must be one of the table's messages.
fn assert_message(text: &str, line: &str) {
    assert!(TABLE_MESSAGES.contains(&line), "{line} is in no line of the table");
    // The output is wrapped, so whitespace is normalized first.
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(text.contains(line), "{line}:\n{text}");
}

const TREE: &str = "id = \"acs\"\nintensity = 1\nperiod = \"10m\"\n[failover]\nnodes = [\"n1\", \"n2\"]\ngate = false\n\
                    failback = \"never\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\nbackoff = false\n";

/// Returns [`TREE`] with a lease that outlasts the pauses of a busy machine.
fn long_lease_tree() -> String {
    TREE.replacen("gate", "timing = { beat = \"2s\", hold = \"10s\", wait = \"12s\" }\ngate", 1)
}

/// The nodes of one cluster, with their etcd.
struct TestCluster {
    nodes: Vec<Bed>,
    etcd: Etcd,
    /// Whether nodes started from now on take their wall clock offset from their file `clock`.
    adjustable_clocks: bool,
}

impl TestCluster {
    fn new(etcd: Etcd) -> TestCluster {
        TestCluster { nodes: Vec::new(), etcd, adjustable_clocks: false }
    }

    /// Starts a node with this tree, waits until it has joined, and returns its index.
    fn add_node(&mut self, name: &str, tree: &str) -> usize {
        let at = self.start_node(name, tree);
        self.nodes[at].wait("the node to join", |bed| !cluster_status(bed)["term"].is_null());
        at
    }

    fn start_node(&mut self, name: &str, tree: &str) -> usize {
        let mut bed = Bed::new();
        bed.settings(&format!("node = \"{name}\"\netcd = [\"{}\"]\n", self.etcd.url(0)));
        bed.write("acs.toml", tree);
        if self.adjustable_clocks {
            let clock = bed.write("clock", "0");
            bed.set_clock_offset_file(&clock);
        }
        bed.run(&["acs.toml"]);
        bed.wait("the daemon to answer", |bed| bed.client(&["cluster", "status"]).status.success());
        self.nodes.push(bed);
        self.nodes.len() - 1
    }

    fn status(&self, at: usize) -> String {
        self.nodes[at].client_ok(&["cluster", "status"])
    }

    fn why(&self, at: usize) -> String {
        self.nodes[at].client_ok(&["cluster", "why", "acs"])
    }

    /// Waits until a node's status contains `line`, and returns the status.
    fn wait_for(&self, at: usize, line: &str) -> String {
        let seen = RefCell::default();
        self.nodes[at].wait(line, |bed| {
            let text =
                String::from_utf8_lossy(&bed.client(&["cluster", "status"]).stdout).into_owned();
            let found = text.split_whitespace().collect::<Vec<_>>().join(" ").contains(line);
            seen.replace(text);
            found
        });
        let text = seen.into_inner();
        assert_message(&text, line);
        text
    }

    fn wait_until_up(&self, at: usize) {
        self.nodes[at].wait("the tree to be up here", |bed| {
            let sheet = cluster_status(bed);
            let part = &sheet["groups"][0];
            part["phase"] == "active" && part["node"] == sheet["node"]
        });
    }

    /// Moves the group. It retries if etcd did not respond in time, in which case the move may have
    /// happened anyway.
    fn move_group(&self, at: usize, to: &str) {
        self.nodes[at].wait("the tree to be moved", |bed| {
            let moved = || {
                let sheet = cluster_status(bed);
                sheet["groups"][0]["phase"] == "active" && sheet["groups"][0]["node"] == to
            };
            bed.client(&["cluster", "move", "acs", to]).status.success() || moved()
        });
    }

    /// Kills a node's keeper and daemon at once, like a power failure.
    fn kill_node(&mut self, at: usize) {
        let daemon = daemon_pid(&self.nodes[at]).expect("a daemon runs");
        kill(daemon, libc::SIGSTOP);
        kill(self.nodes[at].keeper_pid(), libc::SIGKILL);
        kill(daemon, libc::SIGKILL);
        self.nodes[at].wait_for_exit();
    }
}

fn cluster_status(bed: &Bed) -> Value {
    serde_json::from_slice(&bed.client(&["cluster", "status", "--json"]).stdout).unwrap_or_default()
}

#[test]
fn every_troubleshooting_row_is_covered_by_a_test() {
    let page = fs::read_to_string(repository("docs/guides/runbook.md")).expect("the page is there");
    let table = page.split("## Troubleshooting").nth(1).expect("the table").split("\n## ").next();
    let rows = table.unwrap_or_default().lines().filter(|line| line.starts_with("| `"));
    let output: BTreeSet<&str> = rows.filter_map(|row| row.split('`').nth(1)).collect();
    assert_eq!(output, TABLE_MESSAGES.into_iter().collect());
}

#[test]
fn failsafe_mode_without_a_standby_is_reported_as_unavailable() {
    let mut night = TestCluster::new(Etcd::with_members(1));
    let one = night.add_node("n1", &long_lease_tree().replacen("gate", "failsafe = true\ngate", 1));
    night.wait_until_up(one);
    night.wait_for(one, "failsafe mode is unavailable");
}

#[test]
fn a_refused_login_is_not_reported_as_an_etcd_outage() {
    let mut night = TestCluster::new(Etcd::with_members(1));
    let one = night.add_node("n1", &long_lease_tree());
    night.wait_until_up(one);
    for change in [
        ["user", "add", "root:secret"].as_slice(),
        &["role", "add", "root"],
        &["user", "grant-role", "root", "root"],
        &["auth", "enable"],
    ] {
        night.etcd.ctl(change);
    }
    let text = night.wait_for(one, "etcd refuses this node");
    assert!(text.contains("etcd_password_file") && !text.contains("no quorum"), "{text}");
}

#[test]
fn a_parked_service_degrades_its_group_on_every_node_until_it_is_started() {
    let tree =
        long_lease_tree() + "limit = { intensity = 0, period = \"1h\", exhausted = \"park\" }\n";
    let mut night = TestCluster::new(Etcd::with_members(1));
    let one = night.add_node("n1", &tree);
    night.wait_until_up(one);
    let two = night.add_node("n2", &tree);
    let wait_for = |condition: &str| {
        night.nodes[two]
            .wait(condition, |bed| cluster_status(bed)["groups"][0]["condition"] == condition)
    };
    wait_for("healthy");
    kill(night.nodes[one].pid("acs/a"), libc::SIGKILL);
    wait_for("degraded");
    let text = night.status(two);
    assert!(
        text.contains("on n2: degraded") && text.contains("0 of 1 up: acs/a has failed"),
        "{text}"
    );
    night.nodes[one].client_ok(&["start", "acs/a"]);
    wait_for("healthy");
}

#[test]
fn a_dead_node_is_not_reported_as_fenced_too_early() {
    let tree = long_lease_tree().replacen("gate", "fencing = { command = [\"false\"] }\ngate", 1);
    let mut night = TestCluster::new(Etcd::with_members(1));
    let one = night.add_node("n1", &tree);
    night.wait_until_up(one);
    let two = night.add_node("n2", &tree);
    // The broken fence agent is detected before any node has died.
    night.wait_for(two, "failed its check");
    let tried = night.nodes[two].client(&["cluster", "fence", "--test", "n1"]);
    assert_eq!(tried.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&tried.stdout).contains("n1 cannot be fenced"));
    night.kill_node(one);
    let text = night.wait_for(two, "is known to be powered off");
    assert!(text.contains("0 of 1 group up") && !text.contains("dead, power off"), "{text}");
    night.nodes[two].wait("the failed fencing", |_| night.status(two).contains("dead, not fenced"));
    let why = night.why(two);
    assert_message(&why, "is known to be powered off");
    assert!(!why.contains("up for") && why.contains("woodward cluster confirm n1"), "{why}");
    night.nodes[two].client_ok(&["cluster", "confirm", "n1"]);
    night.wait_until_up(two);
    let text = night.status(two);
    assert_message(&text, "its node was dead");
    assert!(!text.contains("failed its check"), "that was said of a node that lived: {text}");
    // The node is retired.
    night.nodes[two].client_ok(&["cluster", "remove", "n1"]);
    night.nodes[two].wait("nothing to be known of it", |bed| {
        let sheet = cluster_status(bed);
        let nodes = sheet["nodes"].as_array().cloned().unwrap_or_default();
        nodes.iter().all(|node| node["name"] != "n1" || node["term"].is_null())
    });
}

#[test]
fn an_etcd_outage_and_a_restore_are_reported_and_confirmed() {
    let mut night = TestCluster::new(Etcd::with_members(1));
    let one = night.add_node("n1", TREE);
    night.wait_until_up(one);
    let backup = night.etcd.file("backup");
    night.etcd.ctl(&["snapshot", "save", &backup.display().to_string()]);

    let before = cluster_status(&night.nodes[one])["revision"].as_u64();
    night.nodes[one].wait("beats after that", |bed| {
        cluster_status(bed)["revision"].as_u64() > before.map(|r| r + 5)
    });
    night.etcd.kill(0);
    let text = night.wait_for(one, "no quorum");
    assert!(text.contains("0 of 1 group up"), "{text}");
    assert!(!night.why(one).contains("up for"));
    night.etcd.restore_as_documented(0, &backup);
    night.wait_for(one, "etcd has lost data");
    assert!(night.status(one).contains("woodward cluster confirm --etcd"));
    // The confirmation may succeed even if its response times out. A retry then has nothing to
    // confirm, and the node joins.
    night.nodes[one].wait("the word to be taken", |bed| {
        bed.client(&["cluster", "confirm", "--etcd"]).status.success()
            || !cluster_status(bed)["term"].is_null()
    });
    night.wait_until_up(one);
}

#[test]
fn a_full_etcd_is_reported_as_full() {
    let mut night =
        TestCluster::new(Etcd::with_flags(1, "http", &["--quota-backend-bytes=1000000"]));
    let one = night.add_node("n1", TREE);
    night.wait_until_up(one);
    night.etcd.fill();
    night.wait_for(one, "etcd is full");
    // Apply the remedy from the table.
    let revision = night.etcd.ctl(&["endpoint", "status", "-w", "json"]);
    let revision: Value = serde_json::from_str(&revision).expect("it is JSON");
    let revision = revision[0]["Status"]["header"]["revision"].to_string();
    night.etcd.ctl(&["compact", &revision]);
    night.etcd.ctl(&["defrag"]);
    night.etcd.ctl(&["alarm", "disarm"]);
    night.wait_until_up(one);
}

#[test]
fn the_status_shows_drains_maintenance_pauses_and_differing_trees() {
    let mut night = TestCluster::new(Etcd::with_members(1));
    let one = night.add_node("n1", &long_lease_tree());
    night.wait_until_up(one);
    let two = night.add_node("n2", &long_lease_tree().replace("sleep 1000", "sleep 2000"));
    night.wait_for(one, "its tree file differs on");
    night.nodes[one].client_ok(&["cluster", "drain", "n2", "-m", "memory"]);
    night.wait_for(one, "drained by");
    night.nodes[one].client_ok(&["cluster", "undrain", "n2"]);
    night.nodes[one].client_ok(&["cluster", "maintenance", "on"]);
    night.wait_for(two, "maintenance by");
    night.nodes[one].client_ok(&["cluster", "maintenance", "off"]);
    // During a pause the services keep running without etcd.
    let process = night.nodes[one].pid("acs/a");
    night.nodes[one].client_ok(&["cluster", "pause", "--for", "10m", "-m", "etcd"]);
    night.wait_for(two, "paused by");
    night.nodes[one].wait("its right to last", |bed| {
        cluster_status(bed)["term"]["left"].as_u64() > Some(60_000)
    });
    night.etcd.kill(0);
    // Wait for longer than the normal lease.
    crate::support::wait::outlast_lease(&long_lease_tree());
    assert_eq!(night.nodes[one].pid("acs/a"), process);
    night.nodes[one].wait("the silence of the store to be noticed", |bed| {
        let events = bed.client_ok(&["events"]);
        events.rfind("etcd does not respond") > events.rfind("etcd responds again")
    });
    night.etcd.start(0);
    night.etcd.wait_for(0);
    // Without a new heartbeat, the end of the pause would also end the lease.
    night.nodes[one].wait("a beat to be confirmed", |bed| {
        let events = bed.client_ok(&["events"]);
        events.rfind("etcd responds again") > events.rfind("etcd does not respond")
    });
    night.nodes[one].wait("the word to be taken", |bed| {
        bed.client(&["cluster", "pause", "off"]).status.success()
    });
    night.nodes[one].wait("its right to be as it was", |bed| {
        cluster_status(bed)["term"]["left"].as_u64().is_some_and(|left| left <= 10_000)
    });
    assert_eq!(night.nodes[one].pid("acs/a"), process);
}

#[test]
fn a_second_machine_with_the_same_name_reports_the_conflict() {
    let mut night = TestCluster::new(Etcd::with_members(1));
    let one = night.add_node("n1", &long_lease_tree());
    night.wait_until_up(one);
    let process = night.nodes[one].pid("acs/a");
    let twin = night.start_node("n1", &long_lease_tree());
    night.wait_for(twin, "another machine has this name");
    assert_eq!(night.nodes[one].pid("acs/a"), process);
    night.wait_until_up(one);
}

#[test]
fn why_lists_earlier_moves_of_a_group() {
    let mut night = TestCluster::new(Etcd::with_members(1));
    let one = night.add_node("n1", &long_lease_tree());
    night.wait_until_up(one);
    let two = night.add_node("n2", &long_lease_tree());
    night.move_group(one, "n2");
    night.move_group(two, "n1");
    assert_message(&night.why(one), "earlier moves");
    // Make the group give up on both nodes.
    for at in [one, two] {
        night.wait_until_up(at);
        for _ in 0..2 {
            let before = night.nodes[at].pid("acs/a");
            kill(before, libc::SIGKILL);
            night.nodes[at].wait("its restart, or the end of its tree", |bed| {
                let rows = bed.status();
                let row = rows.iter().find(|row| row["path"] == "acs/a");
                row.is_none_or(|row| {
                    row["pid"] != before && (row["state"] == "up" || row["state"] == "stopped")
                })
            });
        }
    }
    night.wait_for(one, "no node is able to run it");
}

#[cfg(debug_assertions)]
#[test]
fn a_clock_step_that_ends_the_lease_is_reported() {
    let mut night = TestCluster::new(Etcd::with_members(1));
    night.adjustable_clocks = true;
    let one = night.add_node("n1", TREE);
    night.wait_until_up(one);
    night.nodes[one].write("clock", "5000");
    night.nodes[one].wait("the end of the term", |bed| {
        bed.client_ok(&["events"]).contains("the clock was set")
    });
    night.wait_until_up(one);
    assert_message(&night.nodes[one].client_ok(&["events"]), "the clock was set");
}

/// A start waits for a network interface that comes up after woodward.
#[test]
fn an_address_is_added_when_its_interface_appears_late() {
    let test = || {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET)
            .expect("root can have a network of its own");
        let ip = |words: &str| {
            let done = Command::new("ip").args(words.split(' ')).status().expect("ip is installed");
            assert!(done.success(), "ip {words}");
        };
        ip("link set lo up");
        let mut night = TestCluster::new(Etcd::with_members(1));
        let tree = long_lease_tree().replacen(
            "gate",
            "address = [\"10.9.0.50/24 dev a-long-name-0\"]\ngate",
            1,
        );
        let one = night.add_node("n1", &tree);
        night.nodes[one].wait("its start to fail for now", |bed| {
            bed.client_ok(&["events"]).contains("there is no network interface a-long-name-0")
        });
        ip("link add a-long-name-0 type bridge");
        ip("link set a-long-name-0 up");
        night.wait_until_up(one);
        // On older kernels, only the label identifies the address as woodward's.
        night.nodes[one].wait("its address, with our label", |_| {
            let shown =
                Command::new("ip").args(["-o", "addr", "show", "dev", "a-long-name-0"]).output();
            let shown =
                String::from_utf8_lossy(&shown.expect("ip is installed").stdout).into_owned();
            shown.contains("10.9.0.50/24") && shown.contains("a-long-name-:ww")
        });
    };
    if let Err(panic) = std::thread::spawn(test).join() {
        std::panic::resume_unwind(panic);
    }
}
