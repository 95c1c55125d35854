//! Tests of `woodward cluster` with real nodes: several daemons on this machine, each with its own
//! node name, and one real etcd.

use std::fs;
use std::process::Output;

use serde_json::Value;

use super::namespace::wait_for_heartbeats;
use crate::support::bed::{Bed, is_alive, kill};
use crate::support::daemon::{daemon_pid, kill_the_daemon};
use crate::support::etcd::Etcd;
use crate::support::wait;

/// Returns a failover tree for `nodes`, in order of preference, that gives up at its second crash.
/// Its lease outlasts the pauses of a busy machine.
fn tree(id: &str, nodes: &[&str]) -> String {
    let nodes: Vec<String> = nodes.iter().map(|node| format!("\"{node}\"")).collect();
    format!(
        "id = \"{id}\"\nintensity = 1\nperiod = \"10m\"\n\
         [failover]\nnodes = [{}]\ngate = false\nfailback = \"never\"\n\
         timing = {{ beat = \"2s\", hold = \"15s\", wait = \"18s\" }}\n\
         [[child]]\nid = \"web\"\ncommand = [\"sh\", \"-c\", \"echo up; exec sleep 1000\"]\n\
         ready = {{ log = \"up\" }}\nbackoff = false\n",
        nodes.join(", ")
    )
}

/// A cluster of nodes with their etcd.
struct Site {
    nodes: Vec<(&'static str, Bed)>,
    trees: Vec<(&'static str, String)>,
    etcd: Etcd,
}

impl Site {
    /// Starts these nodes with these trees, each given with its node list, and waits until all
    /// groups are up.
    fn up(nodes: &[&'static str], trees: &[(&'static str, &[&str])]) -> Site {
        Site::with_trees(nodes, trees.iter().map(|(id, nodes)| (*id, tree(id, nodes))).collect())
    }

    /// Like [`Site::up`], but with the text of each tree.
    fn with_trees(nodes: &[&'static str], trees: Vec<(&'static str, String)>) -> Site {
        let etcd = Etcd::with_members(1);
        let nodes = nodes.iter().map(|node| (*node, Bed::new())).collect();
        let mut site = Site { nodes, trees, etcd };
        let names: Vec<&str> = site.nodes.iter().map(|(name, _)| *name).collect();
        for name in names.iter() {
            site.start(name);
        }
        site.wait("all groups to be up", |sheet| {
            let groups = sheet["groups"].as_array().expect("an array");
            let up = groups.iter().filter(|group| group["phase"] == "active").count();
            up == site.trees.len()
                && sheet["nodes"]
                    .as_array()
                    .is_some_and(|all| all.iter().all(|node| node["state"] == "alive"))
        });
        site.nodes.iter().for_each(|(name, bed)| wait_for_heartbeats(bed, name));
        site
    }

    fn start(&mut self, node: &str) {
        let (url, trees) = (self.etcd.url(0), self.trees.clone());
        let (_, bed) = self.nodes.iter_mut().find(|(name, _)| *name == node).expect("a node");
        bed.settings(&format!("node = \"{node}\"\netcd = [\"{url}\"]\n"));
        let files: Vec<_> =
            trees.iter().map(|(id, text)| bed.write(&format!("{id}.toml"), text)).collect();
        bed.run(&files);
    }

    fn bed(&self, node: &str) -> &Bed {
        &self.nodes.iter().find(|(name, _)| *name == node).expect("a node").1
    }

    /// Runs `woodward cluster ARGS` on a node.
    fn cluster(&self, node: &str, args: &[&str]) -> Output {
        let args: Vec<&str> = ["cluster"].iter().chain(args).copied().collect();
        self.bed(node).client(&args)
    }

    /// Runs `woodward cluster ARGS` on a node, and returns its output and exit code.
    fn output(&self, node: &str, args: &[&str]) -> (String, Option<i32>) {
        let output = self.cluster(node, args);
        let text = [output.stdout, output.stderr].concat();
        (String::from_utf8_lossy(&text).into_owned(), output.status.code())
    }

    /// Returns the cluster status from the last node, which the tests never kill.
    fn status(&self) -> Value {
        let (node, _) = self.nodes.last().expect("a node");
        self.status_on(node)
    }

    fn status_on(&self, node: &str) -> Value {
        let output = self.cluster(node, &["status", "--json"]);
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    fn wait(&self, what: &str, good: impl Fn(&Value) -> bool) {
        let deadline = wait::Deadline::normal();
        let known = || Some(self.status()).filter(Value::is_object);
        while !known().is_some_and(|sheet| good(&sheet)) {
            let logs = || self.nodes.iter().map(|(name, bed)| format!("{name}:\n{}", bed.output()));
            deadline.pause(|| {
                format!("waiting for {what}\n{:#}\n{}", self.status(), logs().collect::<String>())
            });
        }
    }

    /// Returns the node on which a group is up.
    fn active_node(&self, group: &str) -> Option<String> {
        let (node, _) = self.nodes.last().expect("a node");
        self.active_node_seen_by(node, group)
    }

    fn active_node_seen_by(&self, node: &str, group: &str) -> Option<String> {
        let sheet = self.status_on(node);
        let part = sheet["groups"].as_array()?.iter().find(|part| part["group"] == group)?;
        (part["phase"] == "active").then(|| part["node"].as_str().map(str::to_owned))?
    }

    /// Crashes the service of a group until the tree has given up on its node.
    fn crash(&self, group: &str, node: &str) {
        let (bed, path) = (self.bed(node), format!("{group}/web"));
        for _ in 0..2 {
            let before = bed.pid(&path);
            kill(before, libc::SIGKILL);
            bed.wait("its restart, or the end of its tree", |bed| {
                let rows = bed.status();
                let row = rows.iter().find(|row| row["path"] == *path);
                row.is_none_or(|row| {
                    row["pid"] != before && (row["state"] == "up" || row["state"] == "stopped")
                })
            });
        }
    }

    /// Saves the event log of a node to a file, and returns its path.
    fn save_event_log(&self, node: &str) -> String {
        let text = self.bed(node).client_ok(&["events", "--since", "1d", "--json"]);
        self.bed(node).write("record.jsonl", &text).display().to_string()
    }

    fn stop(self) {
        for (_, bed) in self.nodes {
            bed.stop();
        }
    }
}

#[test]
fn groups_are_moved_and_drained_and_the_audit_proves_it() {
    let site = Site::up(&["n1", "n2", "n3"], &[("acs", &["n1", "n2"]), ("grid", &["n2", "n1"])]);
    assert_eq!(
        (site.active_node("acs").as_deref(), site.active_node("grid").as_deref()),
        (Some("n1"), Some("n2"))
    );

    let (text, code) = site.output("n3", &["move", "acs", "-m", "new disk"]);
    assert_eq!(code, Some(0), "{text}");
    // The downtime is printed only if it was long enough to be observed.
    assert!(text.contains("acs is on n2, epoch "), "{text}");
    assert_eq!(site.active_node("acs").as_deref(), Some("n2"));
    // A node that does not run the group reports where it runs.
    site.wait("the one to hear of it", |_| {
        site.bed("n1").client_ok(&["status"]).contains("acs: on n2 for ")
    });
    assert!(site.bed("n1").client_ok(&["status", "acs/web"]).starts_with("acs: on n2 for "));
    let (text, code) = site.output("n1", &["move", "acs", "n2"]);
    assert_eq!((text.contains("acs is on n2 already"), code), (true, Some(1)), "{text}");
    let (text, code) = site.output("n1", &["move", "asc"]);
    assert_eq!((text.contains("did you mean acs?"), code), (true, Some(64)), "{text}");
    let (text, _) = site.output("n2", &["why", "acs"]);
    assert!(text.starts_with("acs is on n2: moved by ") && text.contains("\"new disk\""), "{text}");
    assert!(text.contains("not on n1: eligible"), "{text}");

    let (text, code) = site.output("n1", &["drain", "n2"]);
    assert_eq!(code, Some(0), "{text}");
    let homes = ["acs", "grid"].map(|group| site.active_node_seen_by("n1", group));
    assert_eq!(homes, [Some("n1".to_owned()), Some("n1".to_owned())]);
    let (text, code) = site.output("n1", &["move", "acs", "n2"]);
    assert_eq!((text.contains("n2 cannot run acs: drained by "), code), (true, Some(1)), "{text}");
    assert_eq!(site.output("n1", &["undrain", "n2"]).1, Some(0));
    site.wait("the notified node to receive it", |_| {
        let sheet = site.status_on("n1");
        let nodes = sheet["nodes"].as_array().cloned().unwrap_or_default();
        nodes.iter().any(|node| node["name"] == "n2" && node["drained"].is_null())
    });
    assert_eq!(site.output("n1", &["move", "grid", "n2"]).1, Some(0));

    assert_eq!(site.output("n1", &["maintenance", "on", "-m", "kernel"]).1, Some(0));
    let in_maintenance = || site.output("n2", &["status"]).0.contains("maintenance by ");
    site.wait("the other node to hear of it", |_| in_maintenance());
    assert_eq!(site.output("n1", &["maintenance", "off"]).1, Some(0));
    site.wait("the other node to hear of its end", |_| !in_maintenance());

    // The event logs alone prove the orderly moves, and a forged stop is detected.
    let (one, two) = (site.save_event_log("n1"), site.save_event_log("n2"));
    let (text, code) = site.output("n3", &["audit", &one, &two]);
    assert_eq!(code, Some(0), "{text}");
    assert!(text.contains("no two overlapped") && text.contains("proved by handover"), "{text}");
    let sockets: Vec<String> =
        site.nodes.iter().map(|(_, bed)| bed.socket().display().to_string()).collect();
    let (live, code) = site.output("n3", &["audit", "--node", &sockets[0], "--node", &sockets[1]]);
    assert_eq!((&live, code), (&text, Some(0)));
    // It makes no difference if one log is given twice, with timestamps from before the clock was
    // corrected.
    let late = |line: &str| {
        let mut fact: Value = serde_json::from_str(line).expect("a fact");
        fact["at"] = (fact["at"].as_u64().expect("a time") - 3_600_000).into();
        fact.to_string()
    };
    let copy: Vec<String> =
        fs::read_to_string(&one).expect("the record").lines().map(late).collect();
    let copy = site.bed("n1").write("copy.jsonl", &copy.join("\n")).display().to_string();
    let (twice, code) = site.output("n3", &["audit", &copy, &two, "--node", &sockets[0]]);
    assert_eq!((&twice, code), (&text, Some(0)));
    let history =
        site.bed("n1").path().join("state/acs/history/history.jsonl").display().to_string();
    let (kept, code) = site.output("n3", &["audit", &history, &two, &one]);
    assert_eq!((kept, code), (text, Some(0)));
    let forged: Vec<String> = fs::read_to_string(&one)
        .expect("the record")
        .lines()
        .filter(|line| !(line.contains("\"group_given\"") && line.contains("\"from\":\"n1\"")))
        .map(|line| {
            let mut fact: Value = serde_json::from_str(line).expect("a fact");
            if fact["kind"] == "group_down" {
                fact["at"] = (fact["at"].as_u64().expect("a time") + 3_600_000).into();
            }
            fact.to_string()
        })
        .collect();
    let forged = site.bed("n1").write("forged.jsonl", &forged.join("\n")).display().to_string();
    let (text, code) = site.output("n3", &["audit", &forged, &two]);
    assert_eq!(code, Some(1), "{text}");
    assert!(text.contains("OVERLAP: epoch "), "{text}");
    site.stop();
}

#[test]
fn jobs_that_survive_a_service_stop_die_with_their_group() {
    let text = tree("acs", &["n1", "n2"]);
    let text = text.replace("echo up;", "setsid sleep 1000 & echo $! >> jobs; echo up;");
    let site = &mut Site::with_trees(
        &["n1", "n2"],
        vec![("acs", format!("{text}stop.kill = \"process\"\n"))],
    );
    let jobs = |site: &Site, node: &str| -> Vec<i32> {
        site.bed(node).read("jobs").lines().map(|line| line.parse().expect("a process")).collect()
    };
    let all_live = |jobs: &[i32]| jobs.iter().copied().all(is_alive);
    assert_eq!(site.active_node("acs").as_deref(), Some("n1"));
    // After a restart and a manual stop, only the daemon itself keeps track of the jobs of the
    // earlier runs.
    site.bed("n1").client_ok(&["restart", "acs/web"]);
    site.wait("the second job", |_| jobs(site, "n1").len() == 2);
    site.bed("n1").client_ok(&["stop", "acs/web"]);
    for upgraded in [false, true] {
        match upgraded {
            true => drop(site.bed("n1").client_ok(&["upgrade"])),
            false => kill_the_daemon(site.bed("n1")),
        }
        assert!(all_live(&jobs(site, "n1")), "after another daemon came, upgraded: {upgraded}");
    }
    // A new daemon refuses to start a service of a failover group until it has read the cluster
    // state.
    site.wait("the new daemon to read etcd", |_| {
        site.active_node_seen_by("n1", "acs").as_deref() == Some("n1")
    });
    site.bed("n1").client_ok(&["start", "acs/web"]);
    site.wait("the third job", |_| jobs(site, "n1").len() == 3);
    let of_n1 = jobs(site, "n1");
    assert!(all_live(&of_n1));
    assert_eq!(site.output("n2", &["move", "acs", "n2"]).1, Some(0));
    assert!(!of_n1.into_iter().any(is_alive), "the group has moved away");

    // Processes whose keeper has died have no lease, so the next daemon must kill them.
    site.bed("n2").client_ok(&["restart", "acs/web"]);
    site.wait("the second job", |_| jobs(site, "n2").len() == 2);
    let of_n2 = jobs(site, "n2");
    let (_, bed) = &mut site.nodes[1];
    let daemon = daemon_pid(bed).expect("a daemon runs");
    kill(daemon, libc::SIGSTOP);
    kill(bed.keeper_pid(), libc::SIGKILL);
    kill(daemon, libc::SIGKILL);
    bed.wait_for_exit();
    assert!(all_live(&of_n2[..1]), "no keeper was running to kill it");
    site.start("n2");
    site.bed("n2")
        .wait("the next daemon", |bed| bed.client(&["status", "--json"]).status.success());
    assert!(!of_n2.into_iter().any(is_alive), "they were left by another keeper");
    site.nodes.drain(..).for_each(|(_, bed)| bed.stop());
}

#[test]
fn what_if_predicts_the_real_failover() {
    let mut site = Site::up(
        &["n1", "n2", "n3"],
        &[("acs", &["n1", "n2"]), ("grid", &["n1", "n3", "n2"]), ("db", &["n1"])],
    );
    let output = site.cluster("n3", &["what-if", "kill", "n1", "--json"]);
    let foretold: Value = serde_json::from_slice(&output.stdout).expect("it is JSON");
    let of = |group: &str, key: &str| {
        let all = foretold.as_array().expect("an array");
        all.iter().find(|one| one["group"] == group).expect("it is foretold")[key].clone()
    };
    assert_eq!(
        (of("acs", "to"), of("grid", "to"), of("db", "to")),
        ("n2".into(), "n3".into(), Value::Null)
    );
    assert!(of("acs", "predicted").as_u64().is_some_and(|ms| ms >= 18_000), "{foretold}");
    let (text, _) = site.output("n3", &["what-if", "kill", "n1"]);
    assert!(text.contains("db    n1  stays down"), "{text}");
    assert_eq!(site.output("n3", &["what-if", "kill", "nobody"]).1, Some(64));

    // The preview has changed nothing.
    assert_eq!(site.active_node("acs").as_deref(), Some("n1"));
    let (_, bed) = &mut site.nodes[0];
    let daemon = daemon_pid(bed).expect("a daemon runs");
    let keeper = bed.keeper_pid();
    kill(daemon, libc::SIGSTOP);
    kill(keeper, libc::SIGKILL);
    kill(daemon, libc::SIGKILL);
    bed.wait_for_exit();
    site.wait("the others to have what they were foretold", |_| {
        site.active_node("acs").as_deref() == Some("n2")
            && site.active_node("grid").as_deref() == Some("n3")
    });
    let sheet = site.status();
    let db =
        sheet["groups"].as_array().expect("an array").iter().find(|part| part["group"] == "db");
    assert_ne!(db.expect("it is known")["phase"], "active");
    // The dead node has logged no stop, so the audit must not report a proof.
    site.start("n1");
    site.wait("db to be back with its node", |_| site.active_node("db").is_some());
    let (one, two) = (site.save_event_log("n1"), site.save_event_log("n2"));
    let (text, code) = site.output("n3", &["audit", &one, &two, "--group", "acs"]);
    assert_eq!((text.contains("not proved: epoch "), code), (true, Some(2)), "{text}");
    site.stop();
}

/// etcd accepts at most 128 operations in one transaction.
#[test]
fn a_dead_node_with_more_groups_than_one_transaction_is_removed() {
    let mut site = Site::up(&["n2"], &[("acs", &["n2"])]);
    let names = (0..130).map(|n| &*format!("old{n}").leak());
    site.trees = names.map(|name| (name, tree(name, &["n1"]))).collect();
    site.nodes.insert(0, ("n1", Bed::new()));
    site.start("n1");
    let owners = |site: &Site| {
        let keys = site.etcd.ctl(&["get", "", "--prefix", "--keys-only"]);
        keys.lines().filter(|key| key.ends_with("/owner")).count()
    };
    site.wait("all trees to have a node", |_| owners(&site) == 131);
    let (_, mut dead) = site.nodes.remove(0);
    let daemon = daemon_pid(&dead).expect("a daemon runs");
    kill(daemon, libc::SIGSTOP);
    kill(dead.keeper_pid(), libc::SIGKILL);
    kill(daemon, libc::SIGKILL);
    dead.wait_for_exit();
    site.wait("its end to be certain", |sheet| {
        let nodes = sheet["nodes"].as_array().expect("an array");
        nodes.iter().any(|node| node["name"] == "n1" && node["state"] == "fenced")
    });
    let (text, code) = site.output("n2", &["remove", "n1"]);
    assert_eq!((code, owners(&site)), (Some(0), 1), "{text}");
    let keys = site.etcd.ctl(&["get", "", "--prefix", "--keys-only"]);
    let left: Vec<&str> =
        keys.lines().filter(|key| key.contains("/old") || key.contains("/n1/")).collect();
    assert_eq!(
        left,
        Vec::<&str>::new(),
        "the keys of the node, and of trees that no other node has"
    );
    site.stop();
}

#[test]
fn a_group_that_gave_up_everywhere_waits_for_an_operator() {
    let site = Site::up(&["n1", "n2"], &[("acs", &["n1", "n2"])]);
    site.crash("acs", "n1");
    site.wait("the other node", |_| site.active_node("acs").as_deref() == Some("n2"));
    let (text, _) = site.output("n2", &["status"]);
    assert!(text.contains("will not retry n1 for ") && text.contains("it gave up"), "{text}");
    site.crash("acs", "n2");
    site.wait("the group to have no owner", |sheet| sheet["groups"][0]["node"].is_null());
    let why = || site.output("n1", &["why", "acs"]).0;
    site.wait("the reason", |_| {
        why().starts_with("acs is on no node: no node is able to run it: n1: gave up there")
    });
    let (text, code) = site.output("n1", &["forgive", "acs", "n1"]);
    assert_eq!(code, Some(0), "{text}");
    site.wait("the forgiven node", |_| site.active_node("acs").as_deref() == Some("n1"));

    // A group that an operator has stopped stays down until an operator starts it.
    assert!(site.bed("n1").client(&["stop", "acs"]).status.success());
    site.wait("the group to have no owner", |sheet| sheet["groups"][0]["node"].is_null());
    let (text, code) = site.output("n2", &["start", "acs"]);
    assert_eq!(code, Some(0), "{text}");
    assert!(
        text.contains("acs is on n1, epoch ") || text.contains("acs is on n2, epoch "),
        "{text}"
    );
    site.stop();
}
