//! Tests cluster nodes as real `woodward run` processes on one machine, each with its own
//! directories, and a real etcd. Network faults and host failures are tested with the multi-host
//! harness instead.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use serde_json::Value;

use crate::sites::examples::is_full_size;
use crate::support::bed::{Bed, free_port, is_alive, kill, write_program};
use crate::support::daemon::daemon_pid;
use crate::support::etcd::Etcd;

/// A group of two services, the first of which logs its node and token. The lease outlasts the
/// pauses of a busy machine and the start of a daemon.
const GROUP: &str = r#"
id = "g"
intensity = 1
period = "10m"
[failover]
nodes = ["n0", "n1", "n2"]
timing = { beat = "2s", hold = "15s", wait = "18s" }
gate = false
failback = "manual"
[[child]]
id = "a"
command = "sh -c 'echo $WOODWARD_NODE $WOODWARD_GROUP $FENCING_TOKEN $(cat $FENCING_TOKEN_FILE) >> ${OUT}; exec sleep 1000'"
[[child]]
id = "b"
command = "sleep 1000"
"#;

/// Returns the group with the `fast` timing profile, for measuring takeovers.
fn fast_group() -> String {
    GROUP.replace("{ beat = \"2s\", hold = \"15s\", wait = \"18s\" }", "\"fast\"")
}

struct Nodes {
    etcd: Etcd,
    nodes: Vec<Bed>,
    shared: tempfile::TempDir,
    tree: String,
    panic_on_request: bool,
}

impl Nodes {
    /// Starts `count` nodes and waits until they have joined and the first one runs the group.
    fn start(count: usize) -> Nodes {
        Nodes::with_tree(count, GROUP)
    }

    fn with_tree(count: usize, tree: &str) -> Nodes {
        Nodes::build(count, tree, false)
    }

    fn build(count: usize, tree: &str, panic_on_request: bool) -> Nodes {
        let shared = tempfile::tempdir().expect("a temporary directory can be made");
        let tree = tree.replace("${OUT}", &shared.path().join("out").display().to_string());
        let tree = tree.replace("${DIR}", &shared.path().display().to_string());
        let sendmail = program(shared.path(), "sendmail", "cat >>$dir/mails");
        let mut nodes = Nodes {
            etcd: Etcd::with_members(1),
            nodes: Vec::new(),
            shared,
            tree,
            panic_on_request,
        };
        for at in 0..count {
            let mut bed = Bed::new();
            let url = nodes.etcd.url(0);
            bed.settings(&format!(
                "node = \"n{at}\"\netcd = [\"{url}\"]\nmail_to = \"ops@site\"\nsendmail = \"{sendmail}\"\n"
            ));
            bed.write("g.toml", &nodes.tree);
            nodes.nodes.push(bed);
            nodes.run(at);
            nodes.wait_until_joined(at);
            if at == 0 {
                nodes.wait_until_up(0);
            }
        }
        nodes
    }

    fn run(&mut self, at: usize) {
        // With this setting, any cluster request makes the daemon's cluster task panic.
        if self.panic_on_request {
            self.nodes[at].panic_at("cluster");
        }
        self.nodes[at].run(&["g.toml"]);
    }

    fn wait_until_joined(&self, at: usize) {
        self.nodes[at]
            .wait("the node to join", |bed| !events_of_kind(bed, "cluster_joined").is_empty());
        if at > 0 {
            let is_it = |node: &Value| node["name"] == format!("n{at}") && node["state"] == "alive";
            self.nodes[0].wait("the first one to know it", |bed| {
                let sheet = bed.client(&["cluster", "status", "--json"]).stdout;
                let sheet: Value = serde_json::from_slice(&sheet).unwrap_or_default();
                sheet["nodes"].as_array().is_some_and(|nodes| nodes.iter().any(is_it))
            });
        }
    }

    fn wait_until_up(&self, at: usize) {
        self.nodes[at].wait("the group to be up here", is_active);
    }

    /// Kills a node's keeper and daemon at once.
    fn kill(&mut self, at: usize) {
        kill(daemon_of(&self.nodes[at]), libc::SIGKILL);
        self.nodes[at].kill_keeper();
    }

    /// Returns the node and fencing token of each start of the first service, in order.
    fn starts(&self) -> Vec<(String, u64)> {
        let text = fs::read_to_string(self.shared.path().join("out")).unwrap_or_default();
        let line = |line: &str| {
            let words: Vec<&str> = line.split(' ').collect();
            let [node, "g", token, file] = words[..] else { panic!("{line}") };
            assert_eq!(token, file, "environment and file say the same");
            (node.to_owned(), token.parse().expect("a token is a number"))
        };
        text.lines().map(line).collect()
    }

    /// Waits until the service has started on exactly these nodes in this order, and checks that
    /// the token increased with each new owner.
    fn wait_for_starts(&self, nodes: &[&str]) {
        let names = || self.starts().into_iter().map(|(node, _)| node).collect::<Vec<_>>();
        self.nodes[0].wait("the words of the service", |_| names().len() >= nodes.len());
        assert_eq!(names(), nodes);
        let lives = self.starts();
        let rises = |pair: &[(String, u64)]| pair[0].0 == pair[1].0 || pair[0].1 < pair[1].1;
        assert!(lives.windows(2).all(rises), "{lives:?}");
    }
}

/// Writes a shell script and returns its path. In the script, `$dir` is its directory.
fn program(dir: &Path, name: &str, text: &str) -> String {
    let file = dir.join(name);
    write_program(&file, &format!("#!/bin/sh\ndir={}\n{text}\n", dir.display()));
    file.display().to_string()
}

fn events_of_kind(bed: &Bed, kind: &str) -> Vec<Value> {
    let output = bed.client(&["events", "--json"]);
    let text = String::from_utf8_lossy(&output.stdout);
    let all: Vec<Value> = serde_json::from_str(&text).unwrap_or_else(|_| {
        text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    });
    all.into_iter().filter(|fact| fact["kind"] == kind).collect()
}

fn row(bed: &Bed, path: &str) -> Option<Value> {
    let output = bed.client(&["status", "--json"]);
    let rows: Vec<Value> = serde_json::from_slice(&output.stdout).ok()?;
    rows.into_iter().find(|row| row["path"] == path)
}

fn pid(bed: &Bed, path: &str) -> Option<i32> {
    row(bed, path)?["pid"].as_i64().map(|pid| pid as i32)
}

/// Returns whether the whole group is up on this node and the cluster task knows it.
fn is_active(bed: &Bed) -> bool {
    let last =
        |kind| events_of_kind(bed, kind).last().and_then(|fact| fact["seq"].as_u64()).unwrap_or(0);
    let told = last("group_active");
    pid(bed, "g/a").is_some()
        && pid(bed, "g/b").is_some()
        && told > last("group_down")
        && told > last("term_over")
}

fn runs_nothing(bed: &Bed) -> bool {
    pid(bed, "g/a").is_none() && pid(bed, "g/b").is_none()
}

fn daemon_of(bed: &Bed) -> i32 {
    daemon_pid(bed).expect("the keeper has a daemon")
}

fn pids(bed: &Bed) -> [i32; 2] {
    ["g/a", "g/b"].map(|path| pid(bed, path).expect("it runs"))
}

#[test]
fn a_group_runs_on_one_node_and_fails_over_when_it_dies() {
    if is_full_size() {
        let more: String = (0..3)
            .map(|n| format!("[[child]]\nid = \"c{n}\"\ncommand = \"sleep 1000\"\n"))
            .collect();
        let mut nodes = Nodes::with_tree(2, &format!("{}{more}", fast_group()));
        nodes.kill(0);
        let begin = Instant::now();
        nodes.wait_until_up(1);
        println!(
            "host lost: five services up elsewhere after {:.1} s",
            begin.elapsed().as_secs_f64()
        );
    }
    let mut nodes =
        Nodes::with_tree(2, &if is_full_size() { fast_group() } else { GROUP.to_owned() });
    nodes.wait_for_starts(&["n0"]);
    assert!(runs_nothing(&nodes.nodes[1]));
    let old = pids(&nodes.nodes[0]);
    nodes.kill(0);
    let begin = Instant::now();
    nodes.wait_until_up(1);
    println!("host lost: two services up elsewhere after {:.1} s", begin.elapsed().as_secs_f64());
    assert!(
        !old.iter().any(|pid| is_alive(*pid)),
        "services of a failover group die with their keeper"
    );
    nodes.wait_for_starts(&["n0", "n1"]);
    nodes.run(0);
    nodes.nodes[0]
        .wait("the node to be back", |bed| events_of_kind(bed, "cluster_joined").len() >= 2);
    assert!(runs_nothing(&nodes.nodes[0]), "it does not go back by itself");

    // `why` presents the group's past on this node as history, not as its current state.
    let why = nodes.nodes[0].client_ok(&["why", "g/a"]);
    let (now, before) = why.split_once("Earlier on this node:\n\n").expect(&why);
    assert!(now.starts_with("g: on n1 for ") && now.contains("woodward cluster why g"), "{why}");
    assert!(before.starts_with("g/a "), "{why}");
    assert!(nodes.nodes[1].client_ok(&["why", "g/a"]).starts_with("g/a "), "it is here");
}

#[test]
fn a_dead_node_is_fenced_before_failover_and_alerts_are_sent() {
    let fencing = r#"[failover.fencing]
command = "${DIR}/agent"
options_file = "${DIR}/options"
policy = "required"
within = "1m"
[[child]]"#;
    let mut nodes = Nodes::with_tree(2, &GROUP.replacen("[[child]]", fencing, 1));
    let dir = nodes.shared.path().to_owned();
    // The power controller does not respond until the file `mended` exists.
    let agent = "options=$(cat)\n[ -e $dir/mended ] || { echo no route with s3cret >&2; exit 1; }\n\
                 echo \"$options\" >>$dir/asked\ncase \"$options\" in *action=status*) exit 2;; esac";
    program(&dir, "agent", agent);
    fs::write(dir.join("options"), "passwd=s3cret\nplug={node}-ipmi\n")
        .expect("options can be written");
    nodes.wait_for_starts(&["n0"]);
    nodes.kill(0);
    let told =
        |what: &str| fs::read_to_string(dir.join("mails")).unwrap_or_default().contains(what);
    nodes.nodes[1]
        .wait("the first mail", |_| told("Subject: [woodward woodward] n0 cannot be fenced\n"));
    assert!(runs_nothing(&nodes.nodes[1]), "it runs though its node was not fenced");
    fs::write(dir.join("mended"), "").expect("the file can be written");
    nodes.wait_until_up(1);
    nodes.wait_for_starts(&["n0", "n1"]);
    nodes.nodes[1].wait("the second mail", |_| {
        told("Subject: [woodward woodward] g moves from n0 to n1\n") && told("and it was fenced\n")
    });
    assert!(told("agent: action=off: exit 1: no route with (not shown)"));
    let asked = fs::read_to_string(dir.join("asked")).expect("the agent was asked");
    let options = "passwd=s3cret\nplug=n0-ipmi\nnodename=n0\n";
    // The periodic check may have called the agent before this.
    assert!(asked.contains(&format!("action=off\n{options}action=status\n{options}")), "{asked}");
    let all = nodes.nodes[1].client(&["events", "--json"]);
    let all = String::from_utf8_lossy(&all.stdout);
    assert!(all.contains("n0 was fenced") && !all.contains("s3cret") && !told("s3cret"), "{all}");
}

#[test]
fn a_group_moves_when_it_gives_up_or_on_request() {
    let hook = "sh -c '[ -e ${DIR}/room ] || { echo no room; exit 1; }; echo >>${DIR}/snapshots'";
    let nodes = Nodes::with_tree(3, &format!("before_move = \"{hook}\"\n{GROUP}"));
    for words in [&["n0"][..], &["n0", "n0"]] {
        nodes.wait_for_starts(words);
        nodes.nodes[0].wait("its process", |bed| pid(bed, "g/a").is_some_and(is_alive));
        kill(pid(&nodes.nodes[0], "g/a").expect("it runs"), libc::SIGKILL);
    }
    nodes.wait_until_up(1);
    let given = events_of_kind(&nodes.nodes[1], "group_given");
    let text = given.last().expect("it was given")["text"].to_string();
    assert!(text.contains("it gave up: a: killed by SIGKILL, 2 times in 10m"), "{text}");
    assert!(runs_nothing(&nodes.nodes[0]));
    nodes.nodes[0].wait("it to be known to be there", |bed| {
        let sheet = bed.client(&["cluster", "status", "--json"]).stdout;
        let sheet: Value = serde_json::from_slice(&sheet).unwrap_or_default();
        sheet["groups"][0]["node"] == "n1" && sheet["groups"][0]["phase"] == "active"
    });
    let stays = nodes.nodes[0].client(&["cluster", "move", "g", "n2"]);
    assert_eq!(stays.status.code(), Some(1), "{stays:?}");
    nodes.nodes[1].wait("the refusal", |bed| !events_of_kind(bed, "move_refused").is_empty());
    let refused = events_of_kind(&nodes.nodes[1], "move_refused");
    let text = refused.last().expect("the refusal is recorded")["text"].to_string();
    assert!(text.contains("before_move") && text.contains("exit 1: no room"), "{text}");
    fs::write(nodes.shared.path().join("room"), "").expect("there is room now");
    nodes.nodes[0].client_ok(&["cluster", "move", "g", "n2"]);
    nodes.wait_until_up(2);
    assert!(runs_nothing(&nodes.nodes[1]));
    nodes.nodes[2].client_ok(&["cluster", "drain", "n2"]);
    nodes.wait_until_up(1);
    assert!(runs_nothing(&nodes.nodes[2]));
    nodes.wait_for_starts(&["n0", "n0", "n1", "n2", "n1"]);
    let snapshots = fs::read_to_string(nodes.shared.path().join("snapshots")).expect("snapshots");
    assert_eq!(snapshots.lines().count(), 2, "one before the move, one before the drain");
}

#[test]
fn planned_handovers_wait_for_a_busy_service() {
    let tree = GROUP.replace("\"manual\"", "{ steady = \"1s\", quiet = \"1s\" }");
    let nodes = Nodes::with_tree(
        2,
        &format!("{tree}busy = {{ file = \"${{DIR}}/busy\", every = \"50ms\" }}\n"),
    );
    let (file, first) = (nodes.shared.path().join("busy"), &nodes.nodes[0]);
    let is_delayed = |bed: &Bed| {
        String::from_utf8_lossy(&bed.client(&["status", "--json"]).stdout)
            .contains("busy, delaying the handover")
    };
    fs::write(&file, "").expect("the service becomes busy");
    first.client_ok(&["cluster", "move", "g", "n1", "--no-wait"]);
    first.wait("the move to wait", is_delayed);
    first.client_ok(&["cluster", "move", "g", "n0"]);
    first.wait("the mark to be cleared", |bed| !is_delayed(bed));
    nodes.wait_for_starts(&["n0"]);

    first.client_ok(&["cluster", "drain", "n0", "--now"]);
    first.client_ok(&["cluster", "undrain", "n0"]);
    nodes.nodes[1].wait("the failback to wait", is_delayed);
    crate::support::daemon::kill_the_daemon(&nodes.nodes[1]);
    nodes.nodes[1].wait("the next daemon to wait too", is_delayed);
    nodes.wait_for_starts(&["n0", "n1"]);
    fs::remove_file(&file).expect("the service becomes idle");
    nodes.wait_for_starts(&["n0", "n1", "n0"]);

    nodes.wait_until_up(0);
    fs::write(&file, "").expect("the service becomes busy");
    first.client_ok(&["cluster", "stop", "g", "--no-wait"]);
    first.wait("the stop to wait", is_delayed);
    first.client_ok(&["cluster", "stop", "g", "--now"]);
    assert!(runs_nothing(first));
}

#[test]
fn a_stopped_node_leaves_cleanly_and_hands_over_its_groups() {
    let mut nodes = Nodes::start(2);
    let keeper = nodes.nodes[0].keeper_pid();
    kill(keeper, libc::SIGTERM);
    nodes.wait_until_up(1);
    let end = nodes.nodes[0].wait_for_exit();
    assert!(end.success(), "{end}");
    nodes.wait_for_starts(&["n0", "n1"]);
    let given = events_of_kind(&nodes.nodes[1], "group_given");
    assert!(
        given.last().expect("it was given")["text"]
            .to_string()
            .contains("its node was shut down cleanly")
    );
    assert!(
        events_of_kind(&nodes.nodes[1], "node_dead").is_empty(),
        "the node left without being declared dead"
    );
    // The last node has no other node to hand the group to.
    kill(nodes.nodes[1].keeper_pid(), libc::SIGTERM);
    assert!(nodes.nodes[1].wait_for_exit().success());
}

#[test]
fn a_killed_daemon_is_replaced_without_restarting_the_group() {
    let nodes = Nodes::with_tree(2, GROUP);
    let before = pids(&nodes.nodes[0]);
    for n in 2..4 {
        let old = daemon_of(&nodes.nodes[0]);
        kill(old, libc::SIGKILL);
        nodes.nodes[0]
            .wait("the next daemon", |bed| events_of_kind(bed, "daemon_started").len() == n);
    }
    nodes.nodes[0].wait("the same processes", |bed| {
        ["g/a", "g/b"].iter().all(|path| pid(bed, path).is_some())
    });
    assert_eq!(pids(&nodes.nodes[0]), before);
    // Unless the new daemon sends heartbeats, the lease expires during this wait.
    crate::support::wait::outlast_lease(GROUP);
    assert_eq!(pids(&nodes.nodes[0]), before);
    nodes.wait_for_starts(&["n0"]);
    assert!(events_of_kind(&nodes.nodes[1], "node_dead").is_empty());
    assert!(events_of_kind(&nodes.nodes[0], "restart").is_empty());
}

#[cfg(debug_assertions)]
#[test]
fn a_panic_in_the_cluster_task_restarts_only_the_daemon() {
    let nodes = Nodes::build(1, GROUP, true);
    let before = pids(&nodes.nodes[0]);
    nodes.nodes[0].client(&["cluster", "drain", "n0"]);
    nodes.nodes[0].wait("the next daemon", |bed| events_of_kind(bed, "daemon_started").len() == 2);
    nodes.nodes[0].wait("the same processes", |bed| {
        ["g/a", "g/b"].iter().all(|path| pid(bed, path).is_some())
    });
    assert_eq!(pids(&nodes.nodes[0]), before);
    assert!(events_of_kind(&nodes.nodes[0], "term_over").is_empty());
}

#[test]
fn a_node_can_be_stopped_during_an_etcd_outage() {
    let mut nodes = Nodes::start(1);
    let before = pids(&nodes.nodes[0]);
    nodes.etcd.freeze(0);
    kill(nodes.nodes[0].keeper_pid(), libc::SIGTERM);
    assert!(nodes.nodes[0].wait_for_exit().success());
    assert!(!before.iter().any(|pid| is_alive(*pid)));
}

#[test]
fn an_etcd_outage_stops_the_group_until_etcd_is_back() {
    let nodes = Nodes::start(1);
    let before = pids(&nodes.nodes[0]);
    nodes.etcd.freeze(0);
    nodes.nodes[0].wait("its lease to expire", |bed| {
        runs_nothing(bed) && !before.iter().any(|p| is_alive(*p))
    });
    let node = &nodes.nodes[0];
    assert_eq!(
        (events_of_kind(node, "restart").len(), events_of_kind(node, "limit_exceeded").len()),
        (0, 0),
        "no storm of restarts"
    );
    nodes.etcd.thaw(0);
    nodes.nodes[0].wait("the group again", |bed| events_of_kind(bed, "group_active").len() >= 2);
    nodes.nodes[0].wait("its words", |_| nodes.starts().len() >= 2);
    let lives = nodes.starts();
    assert!(
        lives.windows(2).all(|lives| lives[0].1 < lives[1].1),
        "another life has another token: {lives:?}"
    );
}

/// Starts a mock etcd that refuses every request. Returns its port and a counter of the requests.
fn refusing_store() -> (u16, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    let asked = Arc::new(AtomicUsize::new(0));
    let count = asked.clone();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut head = [0; 4096];
            if stream.read(&mut head).is_ok_and(|read| read > 0) {
                count.fetch_add(1, Ordering::Relaxed);
                let no = r#"{"code":7,"message":"etcdserver: permission denied"}"#;
                let head = "HTTP/1.1 403 Forbidden\r\nconnection: close";
                // The client may have gone away.
                let _ = write!(stream, "{head}\r\ncontent-length: {}\r\n\r\n{no}", no.len());
            }
        }
    });
    (port, asked)
}

#[test]
fn a_persistent_refusal_by_etcd_is_logged_once() {
    let (port, asked) = refusing_store();
    let mut node = Bed::new();
    node.settings(&format!("node = \"n0\"\netcd = [\"http://127.0.0.1:{port}\"]\n"));
    node.write("g.toml", &fast_group().replace("${OUT}", "/dev/null"));
    node.run(&["g.toml"]);
    node.wait("the store to be asked again and again", |_| asked.load(Ordering::Relaxed) >= 24);
    let refused = events_of_kind(&node, "store_refused");
    assert_eq!(refused.len(), 1, "{refused:?}");
}

#[test]
fn a_node_that_never_reached_etcd_can_be_shut_down() {
    let mut node = Bed::new();
    let port = free_port();
    node.settings(&format!("node = \"n0\"\netcd = [\"http://127.0.0.1:{port}\"]\n"));
    node.write("g.toml", &fast_group().replace("${OUT}", "/dev/null"));
    node.run(&["g.toml"]);
    node.wait("a word about its tree", |node| {
        let status = node.client(&["status"]);
        String::from_utf8_lossy(&status.stdout).contains("unknown: etcd has not responded yet")
    });
    let refused = node.client(&["start", "g"]);
    let why = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(
        refused.status.code() == Some(75)
            && why.contains("has not read the cluster state from etcd yet"),
        "{why}"
    );
    let ended = node.client(&["shutdown"]);
    assert!(ended.status.success(), "{ended:?}");
    assert!(node.wait_for_exit().success());
}

#[test]
fn a_frozen_daemon_is_replaced_and_its_group_runs_once() {
    let nodes = Nodes::start(2);
    let node = &nodes.nodes[0];
    let before = pids(node);
    let daemon = daemon_of(node);

    kill(daemon, libc::SIGSTOP);
    node.wait("a new daemon", |bed| daemon_pid(bed).is_some_and(|pid| pid != daemon));
    node.wait("it to answer", |bed| bed.client(&["cluster", "status"]).status.success());

    // On a busy machine, the lease can expire before the new daemon renews it.
    node.wait("the group to run once", |_| match before.map(is_alive) {
        [true, true] => nodes.starts().len() == 1,
        [false, false] => nodes.starts().len() == 2,
        _ => false,
    });
    assert_eq!(
        (events_of_kind(node, "restart").len(), events_of_kind(node, "limit_exceeded").len()),
        (0, 0)
    );
}

#[test]
fn an_operator_stops_a_group_clusterwide_and_starts_it_again() {
    let nodes = Nodes::start(2);
    nodes.nodes[0].client_ok(&["stop", "g"]);
    nodes.nodes[0].wait("its end", runs_nothing);
    nodes.nodes[0].wait("the cluster to know", |bed| events_of_kind(bed, "group_down").len() == 1);
    assert!(runs_nothing(&nodes.nodes[1]));
    nodes.nodes[1].wait("the other node to know", |bed| {
        let sheet = bed.client(&["cluster", "status", "--json"]).stdout;
        serde_json::from_slice::<Value>(&sheet)
            .is_ok_and(|sheet| sheet["groups"][0]["node"].is_null())
    });
    nodes.nodes[1].client_ok(&["cluster", "start", "g"]);
    nodes.nodes[0].wait("it to run somewhere", |_| nodes.starts().len() == 2);
}

#[test]
fn an_apply_takes_effect_on_active_and_standby_nodes() {
    let nodes = Nodes::start(2);
    let before = pids(&nodes.nodes[0]);
    let other = nodes.tree.replace("command = \"sleep 1000\"", "command = \"sleep 2000\"");
    for node in &nodes.nodes {
        let file: PathBuf = node.write("g.toml", &other);
        node.client_ok(&["apply", &file.display().to_string()]);
    }
    nodes.nodes[0]
        .wait("the other process", |bed| pid(bed, "g/b").is_some_and(|pid| pid != before[1]));
    assert_eq!(pid(&nodes.nodes[0], "g/a"), Some(before[0]));
    nodes.nodes[0].client_ok(&["cluster", "move", "g", "n1"]);
    nodes.wait_until_up(1);
    nodes.nodes[1].wait("the other command", |bed| {
        let line =
            fs::read_to_string(format!("/proc/{}/cmdline", pids(bed)[1])).unwrap_or_default();
        line == "sleep\x002000\0"
    });
}

#[test]
fn a_failover_tree_is_refused_without_etcd_or_with_at() {
    let check = |settings: &str, args: &[&str], wanted: &str| {
        let mut bed = Bed::new();
        bed.settings(settings);
        bed.write("g.toml", &GROUP.replace("${OUT}", "/dev/null"));
        bed.run(args);
        assert_eq!(bed.wait_for_exit().code(), Some(78), "{}", bed.output());
        assert!(bed.output().contains(wanted), "{}", bed.output());
    };
    check("", &["g.toml"], "cannot run g: it has [failover], but the `etcd` setting is empty");
    let etcd = "etcd = [\"http://127.0.0.1:1\"]\n";
    check(
        etcd,
        &["g.toml", "--at", "g"],
        "cannot run g: it has [failover], so it can only run as a whole",
    );
}

#[test]
fn each_due_time_of_a_job_runs_on_at_most_one_node() {
    let job = "[[child]]\nid = \"job\"\nkind = \"oneshot\"\ncommand = \"true\"\nschedule = { every = \"1s\" }\n";
    let nodes = Nodes::with_tree(2, &format!("{GROUP}{job}"));
    let runs = |at: usize| -> Vec<String> {
        events_of_kind(&nodes.nodes[at], "job_due")
            .iter()
            .map(|event| event["fields"]["due"].to_string())
            .collect()
    };
    nodes.nodes[0].wait("a run on the first node", |_| !runs(0).is_empty());
    assert_eq!(runs(1), [""; 0], "a standby runs nothing");
    nodes.nodes[0].client_ok(&["cluster", "move", "g", "n1"]);
    nodes.nodes[1].wait("a run on the second node", |_| !runs(1).is_empty());
    assert!(runs(0).last() < runs(1).first(), "{:?} {:?}", runs(0), runs(1));

    // A node whose clock is ten minutes ahead has claimed a due time, so this node's claims are
    // refused.
    let now = std::time::UNIX_EPOCH.elapsed().expect("it is after 1970").as_secs();
    let key = "/woodward/woodward.jobs/g/job";
    assert!(nodes.etcd.ctl(&["get", key]).contains("\"n1 "));
    nodes.etcd.ctl(&["put", key, &format!("{{\"due\":{},\"by\":\"n2\"}}", now + 600)]);
    let wait_for_next_due_time = || {
        let next = |bed: &Bed| bed.row("g/job")["next"].as_str().map(str::to_owned);
        let before = next(&nodes.nodes[1]);
        nodes.nodes[1].wait("the next due time", |bed| next(bed).is_some() && next(bed) != before);
    };
    (0..2).for_each(|_| wait_for_next_due_time());
    let before = runs(1);
    wait_for_next_due_time();
    assert_eq!(runs(1), before);
    assert!(!nodes.nodes[0].output().contains("unknown key"), "{}", nodes.nodes[0].output());
}
