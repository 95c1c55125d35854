//! Runs one tree file through the same faults under both cluster backends, etcd and Pacemaker. The
//! outcomes must be the same, and the tree must never run twice.
//!
//! The fencing tokens of both backends must work with the guards: a lock on a shared disk, and a
//! proxy in front of a resource.

use std::path::Path;

use super::bed::{Bed, HOSTS, now};
use crate::support::bed::{program, repository};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Backend {
    Etcd,
    Pacemaker,
}

const TREE: &str = r#"
id        = "twin"
intensity = 2
period    = "1m"

[vars]
engine = "etcd"

[failover]
engine   = "${engine}"
nodes    = ["h1", "h2", "h3"]
timing   = { beat = "1s", hold = "10s", wait = "12s" }
address  = ["10.77.0.60/24 dev eth0"]
failback = "manual"
fencing  = { command = ["BED/fence_bed"], action = "reboot" }

[[child]]
id          = "writer"
command     = ["WOODWARD", "guard", "lock", "SHARED/lock", "--fuse", "20s", "--", "BED/probe", "twin"]
environment = { PROBE_SINK = "c1:7070" }

[[child]]
id      = "reader"
command = ["sh", "-c", "{ echo $WOODWARD_NODE; exec sleep 100000; } | WOODWARD guard connect c1:5000"]

[[child]]
id      = "moody"
command = ["sh", "-c", "while [ ! -e /run/bad ]; do sleep 0.1; done; exit 1"]
backoff = false

# Asks a file server that does not answer, and cannot be killed from then on.
[[child]]
id       = "stuck"
command  = ["sh", "-c", "while [ ! -e /run/deaf.on ]; do sleep 0.1; done; exec cat /run/deaf/file"]
shutdown = "1s"
"#;

/// A server that prints every line that it receives.
const RESOURCE: &str = "
import socketserver
class Told(socketserver.StreamRequestHandler):
    def handle(self):
        for line in self.rfile:
            print(line.decode(), end='', flush=True)
socketserver.ThreadingTCPServer(('127.0.0.1', 5001), Told).serve_forever()
";

/// A tree under one backend, and the outcome of each fault so far.
struct Trial {
    engine: Backend,
    bed: Bed,
    program: String,
    host: String,
    outcomes: Vec<(&'static str, &'static str)>,
}

impl Trial {
    /// Sets up the cluster and waits until the tree is running.
    fn start(engine: Backend, shared: &Path) -> Trial {
        let bed = Bed::up(&format!("{engine:?}").to_lowercase());
        let program = program().canonicalize().expect("the program is built");
        let program = program.to_str().expect("a path in UTF-8").to_owned();
        let proxy = ["--listen", "0.0.0.0:5000", "--to", "127.0.0.1:5001", "--group", "twin"];
        bed.spawn_once("c1", "resource", &["python3", "-c", RESOURCE]);
        bed.spawn_once("c1", "proxy", &[&[&program, "guard", "proxy"], &proxy[..]].concat());
        let tree = TREE
            .replace("WOODWARD", &program)
            .replace(&format!("${program}_NODE"), "$WOODWARD_NODE")
            .replace("BED", &repository("tests/beds/cluster").display().to_string())
            .replace("SHARED", &shared.display().to_string());
        for host in HOSTS {
            bed.write(host, "/etc/woodward/trees/twin.toml", &tree);
        }
        match engine {
            Backend::Etcd => on_etcd(&bed, &program),
            Backend::Pacemaker => under_pacemaker(&bed, &program),
        }
        let host = bed.wait("the tree to work", |bed| bed.active("twin")).host;
        Trial { engine, bed, program, host, outcomes: Vec::new() }
    }

    /// Injects a fault on the active host and waits until the tree runs again, on another host if
    /// `elsewhere` is set.
    fn inject(&mut self, fault: &'static str, elsewhere: bool, happens: impl FnOnce(&Trial)) {
        let what = format!("{:?}: {fault}", self.engine);
        let before = self.bed.wait(&format!("work before {what}"), |bed| bed.active("twin")).host;
        assert_eq!(before, self.host, "it has moved by itself before {what}");
        happens(self);
        let since = now();
        let after = self.bed.wait(&format!("work after {what}"), |bed| {
            bed.active("twin").filter(|work| work.at > since && (work.host != before || !elsewhere))
        });
        eprintln!("{what}: {:.1} s", now() - since);
        self.outcomes.push((fault, if after.host == before { "stayed" } else { "moved" }));
        self.host = after.host;
    }

    fn other_host(&self) -> &'static str {
        HOSTS.into_iter().find(|other| *other != self.host).expect("there are three")
    }

    /// Runs a `woodward cluster` command on a host other than the active one. It retries while etcd
    /// has no leader, and accepts that an attempt which timed out may have succeeded.
    fn cluster_command(&self, words: &[&str]) {
        let command = [&[&self.program, "cluster"], words].concat();
        self.bed.wait(&format!("{:?} to {words:?}", self.engine), |bed| {
            let out = bed.exec(self.other_host(), &command);
            let errors = String::from_utf8_lossy(&out.stderr);
            eprint!("{errors}");
            out.status.success() || errors.contains(" already")
        });
    }

    fn kill_the_writer(&self) {
        self.bed.shell(&self.host, "pkill -KILL -f '^[^ ]*python3 .*/probe twin$'");
    }

    /// Waits until all hosts are alive again after fencing.
    fn wait_for_all(&self) {
        let begun = now();
        self.bed.wait("all hosts to take part", |bed| {
            let out = bed.exec(&self.host, &[&self.program, "cluster", "status", "--json"]);
            let sheet: serde_json::Value = serde_json::from_slice(&out.stdout).unwrap_or_default();
            let nodes = sheet["nodes"].as_array().cloned().unwrap_or_default();
            nodes.iter().filter(|node| node["state"] == "alive").count() == HOSTS.len()
        });
        eprintln!("{:?}: all there: {:.1} s", self.engine, now() - begun);
    }
}

fn on_etcd(bed: &Bed, program: &str) {
    bed.run(&["etcd", "start"]);
    let etcd = HOSTS.map(|host| format!("\"http://{host}:2379\"")).join(", ");
    for host in HOSTS {
        bed.write(host, "/etc/woodward/woodward.toml", &format!("etcd = [{etcd}]\n"));
        bed.spawn(host, "woodward", &[], &[program, "run"]);
    }
}

fn under_pacemaker(bed: &Bed, program: &str) {
    let agent = std::fs::read_to_string(repository("units/ocf/tree")).expect("it is there");
    let agent = agent.replace("/usr/bin/woodward", program);
    for host in HOSTS {
        let place = "/usr/lib/ocf/resource.d/woodward/tree";
        bed.write(host, place, &agent);
        bed.shell(host, &format!("chmod 755 {place}"));
    }
    bed.run(&["pacemaker", "start", "--token", "5000"]);
    // The harness has its own fence agent, which needs no address. The stop timeout is shortened,
    // so that a failing stop does not take half a minute.
    let script = format!(
        "{program} pacemaker generate /etc/woodward/trees/twin.toml --var engine=pacemaker \
         | sed 's/ ip=MANAGEMENT.*PASSWORD//; s/\\(op stop interval=0s timeout=\\)[0-9]*s/\\18s/' > /run/twin.crm \
         && crm -F configure load update /run/twin.crm"
    );
    let out = bed.shell("h1", &script);
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
}

/// Injects all faults, and returns for each whether the tree stayed or moved.
fn run_all_faults(engine: Backend, shared: &Path) -> Vec<(&'static str, &'static str)> {
    let mut trial = Trial::start(engine, shared);
    trial.inject("a crash", false, Trial::kill_the_writer);
    trial
        .inject("a crash loop", true, |trial| drop(trial.bed.shell(&trial.host, "touch /run/bad")));
    for host in HOSTS {
        trial.bed.shell(host, "rm -f /run/bad");
    }
    trial.cluster_command(&["forgive", "twin"]);
    let drained = trial.host.clone();
    trial.inject("a drain", true, |trial| trial.cluster_command(&["drain", &trial.host]));
    trial.cluster_command(&["undrain", &drained]);
    trial.cluster_command(&["maintenance", "on"]);
    trial.inject("a crash in maintenance", false, Trial::kill_the_writer);
    trial.cluster_command(&["maintenance", "off"]);
    // A fenced host is switched on again automatically.
    let home = trial.host.clone();
    trial.inject("a power-off", true, |trial| drop(trial.bed.run(&["kill", &trial.host])));
    trial.wait_for_all();
    trial.inject("the way home", true, |trial| trial.cluster_command(&["move", "twin", &home]));
    assert_eq!(trial.host, home);
    trial.inject("a freeze", true, |trial| drop(trial.bed.run(&["pause", &trial.host])));
    trial.wait_for_all();
    trial.inject("a stop that fails", true, |trial| {
        let deaf = repository("tests/beds/cluster/deaf");
        trial.bed.spawn_once(&trial.host, "deaf", &[deaf.to_str().expect("a path in UTF-8"), "/run/deaf"]);
        let script = "until grep -q ' /run/deaf ' /proc/mounts; do sleep 0.05; done; touch /run/deaf.on; \
                      until grep -q 'State:.D' /proc/$(pgrep -f '^cat /run/deaf/file')/status; do sleep 0.05; done";
        trial.bed.shell(&trial.host, script);
        trial.cluster_command(&["move", "twin", "--no-wait"]);
    });
    trial.wait_for_all();
    trial.inject("a partition", true, |trial| {
        let others: Vec<&str> = HOSTS.into_iter().filter(|host| *host != trial.host).collect();
        trial.bed.run(&["partition", &format!("{}|{}", trial.host, others.join(","))]);
    });
    let Trial { bed, program, host, outcomes, .. } = &trial;
    for judged in bed.verdict(0.0) {
        assert_eq!((judged.overlaps, judged.stale), (0, 0), "{engine:?}: {judged:?}");
    }
    bed.wait("the resource behind the proxy to hear of the last host", |bed| {
        let told = bed.shell("c1", "tail -n 1 /var/log/bed/resource.log");
        String::from_utf8_lossy(&told.stdout).trim() == host
    });
    let late =
        format!("echo late | FENCING_TOKEN=1 WOODWARD_GROUP=twin {program} guard connect c1:5000");
    let late = bed.shell("c1", &late);
    assert!(
        String::from_utf8_lossy(&late.stderr).contains("token 1 of twin is outdated"),
        "{late:?}"
    );
    outcomes.clone()
}

#[test]
fn a_tree_behaves_the_same_on_etcd_and_under_pacemaker() {
    let beside = program().canonicalize().expect("the program is built");
    let beside = beside.parent().expect("a program is in a directory");
    // Each cluster gets its own shared directory.
    let [one, two] = [0, 1].map(|_| tempfile::tempdir_in(beside).expect("a directory can be made"));
    let (etcd, pacemaker) = std::thread::scope(|scope| {
        let etcd = scope.spawn(|| run_all_faults(Backend::Etcd, one.path()));
        let pacemaker = run_all_faults(Backend::Pacemaker, two.path());
        (etcd.join().expect("it lives through it all"), pacemaker)
    });
    assert_eq!(etcd, pacemaker);
}
