//! Tests the messages of `woodward cluster status` and `why`. Each row of the troubleshooting table in
//! `docs/guides/failover.md` is produced here by the situation that it describes, with real nodes and a real
//! etcd on this machine.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use serde_json::Value;

use crate::support::bed::{Bed, kill, repository};
use crate::support::daemon::daemon_pid;
use crate::support::etcd::Etcd;

/// The messages in the first column of the table. The tests below produce each of them.
const LINES: [&str; 15] = [
    "its node was dead",
    "no quorum",
    "etcd refuses this node",
    "etcd is full",
    "etcd has lost data",
    "no node is able to run it",
    "waits for fencing of",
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
fn says(text: &str, line: &str) {
    assert!(LINES.contains(&line), "{line} is in no line of the table");
    // The output is wrapped, so whitespace is normalized first.
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(text.contains(line), "{line}:\n{text}");
}

const TREE: &str = "id = \"acs\"\nintensity = 1\nperiod = \"10m\"\n[failover]\nnodes = [\"n1\", \"n2\"]\ngate = false\n\
                    failback = \"never\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\nbackoff = false\n";

/// Returns [`TREE`] with a lease that outlasts the pauses of a busy machine.
fn patient() -> String {
    TREE.replacen("gate", "timing = { beat = \"2s\", hold = \"10s\", wait = \"12s\" }\ngate", 1)
}

/// The nodes of one cluster, with their etcd.
struct Night {
    nodes: Vec<Bed>,
    etcd: Etcd,
    /// Whether nodes started from now on take their wall clock offset from their file `clock`.
    clocks: bool,
}

impl Night {
    fn new(etcd: Etcd) -> Night {
        Night { nodes: Vec::new(), etcd, clocks: false }
    }

    /// Starts a node with this tree, waits until it has joined, and returns its index.
    fn node(&mut self, name: &str, tree: &str) -> usize {
        let at = self.begin(name, tree);
        self.nodes[at].wait("the node to join", |bed| !sheet(bed)["term"].is_null());
        at
    }

    fn begin(&mut self, name: &str, tree: &str) -> usize {
        let mut bed = Bed::new();
        bed.settings(&format!("node = \"{name}\"\netcd = [\"{}\"]\n", self.etcd.url(0)));
        bed.write("acs.toml", tree);
        if self.clocks {
            let clock = bed.write("clock", "0");
            bed.clock_by(&clock);
        }
        bed.run(&["acs.toml"]);
        bed.wait("the daemon to answer", |bed| bed.client(&["cluster", "status"]).status.success());
        self.nodes.push(bed);
        self.nodes.len() - 1
    }

    fn status(&self, at: usize) -> String {
        self.nodes[at].ask(&["cluster", "status"])
    }

    fn why(&self, at: usize) -> String {
        self.nodes[at].ask(&["cluster", "why", "acs"])
    }

    /// Waits until a node's status contains `line`, and returns the status.
    fn wait_for(&self, at: usize, line: &str) -> String {
        let seen = RefCell::default();
        self.nodes[at].wait(line, |bed| {
            let text = String::from_utf8_lossy(&bed.client(&["cluster", "status"]).stdout).into_owned();
            let found = text.split_whitespace().collect::<Vec<_>>().join(" ").contains(line);
            seen.replace(text);
            found
        });
        let text = seen.into_inner();
        says(&text, line);
        text
    }

    fn wait_until_up(&self, at: usize) {
        self.nodes[at].wait("the tree to be up here", |bed| {
            let sheet = sheet(bed);
            let part = &sheet["groups"][0];
            part["phase"] == "active" && part["node"] == sheet["node"]
        });
    }

    /// Moves the group. It retries if etcd did not respond in time, in which case the move may have happened
    /// anyway.
    fn shift(&self, at: usize, to: &str) {
        self.nodes[at].wait("the tree to be moved", |bed| {
            let moved = || {
                let sheet = sheet(bed);
                sheet["groups"][0]["phase"] == "active" && sheet["groups"][0]["node"] == to
            };
            bed.client(&["cluster", "move", "acs", to]).status.success() || moved()
        });
    }

    /// Kills a node's keeper and daemon at once, like a power failure.
    fn dies(&mut self, at: usize) {
        let daemon = daemon_pid(&self.nodes[at]).expect("a daemon runs");
        kill(daemon, libc::SIGSTOP);
        kill(self.nodes[at].daemon(), libc::SIGKILL);
        kill(daemon, libc::SIGKILL);
        self.nodes[at].wait_for_the_end();
    }
}

fn sheet(bed: &Bed) -> Value {
    serde_json::from_slice(&bed.client(&["cluster", "status", "--json"]).stdout).unwrap_or_default()
}

#[test]
fn each_line_of_the_table_is_made_by_a_test() {
    let page = fs::read_to_string(repository("docs/guides/failover.md")).expect("the page is there");
    let table = page.split("## Troubleshooting").nth(1).expect("the table").split("\n## ").next();
    let rows = table.unwrap_or_default().lines().filter(|line| line.starts_with("| `"));
    let output: BTreeSet<&str> = rows.filter_map(|row| row.split('`').nth(1)).collect();
    assert_eq!(output, LINES.into_iter().collect());
}

#[test]
fn an_etcd_that_wants_a_login_is_not_called_absent() {
    let mut night = Night::new(Etcd::of(1));
    let one = night.node("n1", &patient());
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
    let tree = patient() + "limit = { intensity = 0, period = \"1h\", exhausted = \"park\" }\n";
    let mut night = Night::new(Etcd::of(1));
    let one = night.node("n1", &tree);
    night.wait_until_up(one);
    let two = night.node("n2", &tree);
    let wait_for = |condition: &str| {
        night.nodes[two].wait(condition, |bed| sheet(bed)["groups"][0]["condition"] == condition)
    };
    wait_for("healthy");
    kill(night.nodes[one].pid("acs/a"), libc::SIGKILL);
    wait_for("degraded");
    let text = night.status(two);
    assert!(text.contains("on n2: degraded") && text.contains("0 of 1 up: acs/a has failed"), "{text}");
    night.nodes[one].ask(&["start", "acs/a"]);
    wait_for("healthy");
}

#[test]
fn a_dead_node_is_not_called_fenced_before_it_is() {
    let tree = patient().replacen("gate", "fencing = { command = [\"false\"] }\ngate", 1);
    let mut night = Night::new(Etcd::of(1));
    let one = night.node("n1", &tree);
    night.wait_until_up(one);
    let two = night.node("n2", &tree);
    // The broken fence agent is detected before any node has died.
    night.wait_for(two, "failed its check");
    let tried = night.nodes[two].client(&["cluster", "fence", "--test", "n1"]);
    assert_eq!(tried.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&tried.stdout).contains("n1 cannot be fenced"));
    night.dies(one);
    let text = night.wait_for(two, "waits for fencing of");
    assert!(text.contains("0 of 1 group up") && !text.contains("fenced by"), "{text}");
    let why = night.why(two);
    says(&why, "waits for fencing of");
    assert!(!why.contains("up for") && why.contains("woodward cluster confirm n1"), "{why}");
    night.nodes[two].ask(&["cluster", "confirm", "n1"]);
    night.wait_until_up(two);
    let text = night.status(two);
    says(&text, "its node was dead");
    assert!(!text.contains("failed its check"), "that was said of a node that lived: {text}");
    // The node is retired.
    night.nodes[two].ask(&["cluster", "remove", "n1"]);
    night.nodes[two].wait("nothing to be known of it", |bed| {
        let sheet = sheet(bed);
        let nodes = sheet["nodes"].as_array().cloned().unwrap_or_default();
        nodes.iter().all(|node| node["name"] != "n1" || node["term"].is_null())
    });
}

#[test]
fn without_a_store_nothing_is_called_up_and_a_restored_one_counts_by_one_word() {
    let mut night = Night::new(Etcd::of(1));
    let one = night.node("n1", TREE);
    night.wait_until_up(one);
    let backup = night.etcd.file("backup");
    night.etcd.ctl(&["snapshot", "save", &backup.display().to_string()]);
    let before = sheet(&night.nodes[one])["revision"].as_u64();
    night.nodes[one].wait("beats after that", |bed| sheet(bed)["revision"].as_u64() > before.map(|r| r + 5));
    night.etcd.kill(0);
    let text = night.wait_for(one, "no quorum");
    assert!(text.contains("0 of 1 group up"), "{text}");
    assert!(!night.why(one).contains("up for"));
    night.etcd.restore(0, &backup, None);
    night.wait_for(one, "etcd has lost data");
    assert!(night.status(one).contains("woodward cluster confirm --etcd"));
    // The confirmation may succeed even if its response times out. A retry then has nothing to confirm, and
    // the node joins.
    night.nodes[one].wait("the word to be taken", |bed| {
        bed.client(&["cluster", "confirm", "--etcd"]).status.success() || !sheet(bed)["term"].is_null()
    });
    night.wait_until_up(one);
}

#[test]
fn a_full_store_is_said_to_be_full() {
    let mut night = Night::new(Etcd::with(1, "http", &["--quota-backend-bytes=1000000"]));
    let one = night.node("n1", TREE);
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
fn whose_word_it_is_and_which_nodes_differ_is_in_the_status() {
    let mut night = Night::new(Etcd::of(1));
    let one = night.node("n1", &patient());
    night.wait_until_up(one);
    let two = night.node("n2", &patient().replace("sleep 1000", "sleep 2000"));
    night.wait_for(one, "its tree file differs on");
    night.nodes[one].ask(&["cluster", "drain", "n2", "-m", "memory"]);
    night.wait_for(one, "drained by");
    night.nodes[one].ask(&["cluster", "undrain", "n2"]);
    night.nodes[one].ask(&["cluster", "maintenance", "on"]);
    night.wait_for(two, "maintenance by");
    night.nodes[one].ask(&["cluster", "maintenance", "off"]);
    // During a pause the services keep running without etcd.
    let process = night.nodes[one].pid("acs/a");
    night.nodes[one].ask(&["cluster", "pause", "--for", "10m", "-m", "etcd"]);
    night.wait_for(two, "paused by");
    night.nodes[one].wait("its right to last", |bed| sheet(bed)["term"]["left"].as_u64() > Some(60_000));
    night.etcd.kill(0);
    // Wait for longer than the normal lease.
    crate::support::wait::outlast_lease(&patient());
    assert_eq!(night.nodes[one].pid("acs/a"), process);
    night.nodes[one].wait("the silence of the store to be noticed", |bed| {
        let events = bed.ask(&["events"]);
        events.rfind("etcd does not respond") > events.rfind("etcd responds again")
    });
    night.etcd.start(0);
    night.etcd.wait_for(0);
    // Without a new heartbeat, the end of the pause would also end the lease.
    night.nodes[one].wait("a beat to be confirmed", |bed| {
        let events = bed.ask(&["events"]);
        events.rfind("etcd responds again") > events.rfind("etcd does not respond")
    });
    night.nodes[one]
        .wait("the word to be taken", |bed| bed.client(&["cluster", "pause", "off"]).status.success());
    night.nodes[one].wait("its right to be as it was", |bed| {
        sheet(bed)["term"]["left"].as_u64().is_some_and(|left| left <= 10_000)
    });
    assert_eq!(night.nodes[one].pid("acs/a"), process);
}

#[test]
fn of_two_machines_with_one_name_the_second_says_so() {
    let mut night = Night::new(Etcd::of(1));
    let one = night.node("n1", &patient());
    night.wait_until_up(one);
    let process = night.nodes[one].pid("acs/a");
    let twin = night.begin("n1", &patient());
    night.wait_for(twin, "another machine has this name");
    assert_eq!(night.nodes[one].pid("acs/a"), process);
    night.wait_until_up(one);
}

#[test]
fn a_tree_that_moves_again_and_again_has_each_move_on_its_page() {
    let mut night = Night::new(Etcd::of(1));
    let one = night.node("n1", &patient());
    night.wait_until_up(one);
    let two = night.node("n2", &patient());
    night.shift(one, "n2");
    night.shift(two, "n1");
    says(&night.why(one), "earlier moves");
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
fn a_clock_that_was_set_is_named_where_it_has_killed() {
    let mut night = Night::new(Etcd::of(1));
    night.clocks = true;
    let one = night.node("n1", TREE);
    night.wait_until_up(one);
    night.nodes[one].write("clock", "5000");
    night.nodes[one].wait("the end of the term", |bed| bed.ask(&["events"]).contains("the clock was set"));
    night.wait_until_up(one);
    says(&night.nodes[one].ask(&["events"]), "the clock was set");
}

/// A start waits for a network interface that comes up after woodward.
#[test]
fn an_address_is_put_up_when_its_interface_comes_late() {
    let test = || {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET)
            .expect("root can have a network of its own");
        let ip = |words: &str| {
            let done = Command::new("ip").args(words.split(' ')).status().expect("ip is installed");
            assert!(done.success(), "ip {words}");
        };
        ip("link set lo up");
        let mut night = Night::new(Etcd::of(1));
        let tree = patient().replacen("gate", "address = [\"10.9.0.50/24 dev a-long-name-0\"]\ngate", 1);
        let one = night.node("n1", &tree);
        night.nodes[one].wait("its start to fail for now", |bed| {
            bed.ask(&["events"]).contains("there is no network interface a-long-name-0")
        });
        ip("link add a-long-name-0 type bridge");
        ip("link set a-long-name-0 up");
        night.wait_until_up(one);
        // On older kernels, only the label identifies the address as woodward's.
        night.nodes[one].wait("its address, with our label", |_| {
            let shown = Command::new("ip").args(["-o", "addr", "show", "dev", "a-long-name-0"]).output();
            let shown = String::from_utf8_lossy(&shown.expect("ip is installed").stdout).into_owned();
            shown.contains("10.9.0.50/24") && shown.contains("a-long-name-:ww")
        });
    };
    if let Err(panic) = std::thread::spawn(test).join() {
        std::panic::resume_unwind(panic);
    }
}
