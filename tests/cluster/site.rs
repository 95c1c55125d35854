//! A test site: woodward and etcd on three hosts, with groups that write to the witness.

use std::process::Output;

use super::bed::{Bed, HOSTS};
use crate::support::bed::{program, repository};

/// The timing profile of a site.
pub enum Profile {
    /// The `fast` profile.
    Fast,
    /// The `fast` profile, with an adjustable wall clock on each host.
    FastOwnClock,
    /// A lease that is long enough for a daemon to restart on a busy machine.
    LongLease,
    /// Failsafe mode, with this timing.
    Failsafe(&'static str),
}

/// The port for failsafe messages. Each host has a network namespace of its own.
pub const FAILSAFE_PORT: u16 = 7421;

/// Three hosts that run etcd, woodward and the groups.
pub struct Site {
    pub bed: Bed,
    groups: Vec<String>,
    own_clock: bool,
    pub is_failsafe: bool,
}

impl Site {
    /// Starts a site and waits until all groups run. Every group may run on all hosts; the first
    /// prefers h1, the second h2, and so on.
    pub fn up(name: &str, groups: &[&str], profile: &Profile) -> Site {
        let bed = Bed::up(name);
        bed.etcd();
        let groups = groups.iter().map(|group| (*group).to_owned()).collect();
        let is_failsafe = matches!(profile, Profile::Failsafe(_));
        let site =
            Site { bed, groups, is_failsafe, own_clock: matches!(profile, Profile::FastOwnClock) };
        for host in HOSTS {
            site.write_files(host, profile);
            site.start(host);
        }
        site.wait_until_active();
        site
    }

    /// Writes a host's files: the settings, the trees, and the program whose `exec` can be made to
    /// hang.
    fn write_files(&self, host: &str, profile: &Profile) {
        let etcd = HOSTS.map(|host| format!("\"http://{host}:2379\"")).join(", ");
        let mut settings = format!("etcd = [{etcd}]\n");
        if self.is_failsafe {
            self.bed.write(host, "/etc/woodward/failsafe.key", &"0123456789abcdef".repeat(4));
            settings += &format!("failsafe_address = \"10.77.0.{}:{FAILSAFE_PORT}\"\n", &host[1..]);
            settings += "failsafe_key_file = \"/etc/woodward/failsafe.key\"\n";
        }
        self.bed.write(host, "/etc/woodward/woodward.toml", &settings);
        for (n, group) in self.groups.iter().enumerate() {
            let path = format!("/etc/woodward/trees/{group}.toml");
            self.bed.write(host, &path, &tree(group, n, profile));
        }
        self.bed.write(host, "/usr/local/bin/worker", "#!/bin/sh\nexec sleep 100000\n");
        self.bed.shell(host, "chmod 755 /usr/local/bin/worker");
    }

    /// Starts woodward on a host, now and at each boot.
    pub fn start(&self, host: &str) {
        let program = program().canonicalize().expect("the program is built");
        let program = program.to_str().expect("a path in UTF-8");
        let clock: &[&str] = if self.own_clock { &["--clock"] } else { &[] };
        self.bed.spawn(host, "woodward", clock, &[program, "run"]);
    }

    /// Returns the names of the groups.
    pub fn groups(&self) -> impl Iterator<Item = &str> {
        self.groups.iter().map(String::as_str)
    }

    /// Returns whether every group is active on some host.
    pub fn all_active(&self) -> bool {
        self.groups().all(|group| self.bed.active(group).is_some())
    }

    /// Waits until every group is active on some host.
    pub fn wait_until_active(&self) {
        self.bed.wait("every group to be at work", |_| self.all_active());
    }

    /// Waits until every host reports that all groups would keep running without etcd.
    pub fn wait_for_failsafe(&self) {
        let program = program().canonicalize().expect("the program is built").display().to_string();
        self.bed.wait("failsafe mode to be ready", |bed| {
            HOSTS.iter().all(|host| {
                let status = bed.exec(host, &[&program, "cluster", "status"]).stdout;
                String::from_utf8_lossy(&status).matches("failsafe mode is ready").count()
                    == self.groups.len()
            })
        });
    }

    /// Waits until a host is running `group`, and returns that host.
    pub fn owner(&self, group: &str) -> String {
        self.bed.wait(&format!("{group} to be active on a host"), |bed| bed.active(group)).host
    }

    /// Returns the PID of a host's keeper.
    pub fn keeper(&self, host: &str) -> i32 {
        let out = self.bed.shell(host, "cat /run/bed/pids/woodward");
        number(&out).unwrap_or_else(|| panic!("no keeper on {host}: {out:?}"))
    }

    /// Returns the PID of a host's daemon, if one is running.
    pub fn daemon(&self, host: &str) -> Option<i32> {
        // The daemon is a child of the keeper, and its command line has the hidden `daemon`
        // command.
        let script = "pgrep -P $(cat /run/bed/pids/woodward) -f 'woodward daemon'";
        number(&self.bed.shell(host, script))
    }

    /// Returns the PIDs of a group's processes on a host that write to the witness.
    pub fn writers(&self, host: &str, group: &str) -> Vec<i32> {
        let out =
            self.bed.exec(host, &["pgrep", "-f", &format!("^[^ ]*python3 .*/probe {group}$")]);
        String::from_utf8_lossy(&out.stdout)
            .split_whitespace()
            .filter_map(|pid| pid.parse().ok())
            .collect()
    }

    /// Starts woodward again if its keeper has exited.
    pub fn restart_if_exited(&self, host: &str) {
        if !self.bed.shell(host, "kill -0 $(cat /run/bed/pids/woodward)").status.success() {
            self.start(host);
        }
    }

    /// Sends a signal to a process on a host.
    pub fn signal(&self, host: &str, signal: &str, pid: i32) {
        self.bed.exec(host, &["kill", &format!("-{signal}"), &pid.to_string()]);
    }
}

/// A timing whose lease outlasts the pauses of a busy machine.
pub const PATIENT_TIMING: &str = r#"{ beat = "500ms", hold = "15s", wait = "18s" }"#;

/// Returns a tree whose services misbehave when a marker file appears in `/run/mischief`.
fn tree(group: &str, n: usize, profile: &Profile) -> String {
    let mut nodes = HOSTS.map(|host| format!("{host:?}"));
    nodes.rotate_left(n % HOSTS.len());
    let timing = match profile {
        Profile::Fast | Profile::FastOwnClock => "\"fast\"",
        Profile::LongLease => PATIENT_TIMING,
        Profile::Failsafe(timing) => timing,
    };
    let failsafe = matches!(profile, Profile::Failsafe(_));
    format!(
        r#"id        = "{group}"
intensity = 2
period    = "1m"

[failover]
nodes           = [{nodes}]
timing          = {timing}
address         = ["10.77.0.{address}/24 dev eth0"]
failback        = "manual"
failure_timeout = "45s"
isolate         = "pid"
failsafe        = {failsafe}

[[child]]
id          = "writer"
command     = ["{probe}", "{group}"]
environment = {{ PROBE_SINK = "c1:7070", PROBE_PORT = "{port}" }}

[[child]]
id      = "worker"
command = ["/usr/local/bin/worker"]

# Ends badly while there is a reason.
[[child]]
id      = "moody"
command = ["sh", "-c", "while [ ! -e /run/mischief/{group}.bad ]; do sleep 0.2; done; exit 1"]
backoff = false

# As many processes as it may have, each busy making more.
[[child]]
id      = "bomb"
user    = "nobody"
limits  = {{ nproc = 200 }}
shutdown = "5s"
command = ["sh", "-c", "while [ ! -e /run/mischief/{group}.bomb ]; do sleep 0.2; done; exec {bomb}"]
"#,
        nodes = nodes.join(", "),
        address = 200 + n,
        port = 7800 + n,
        probe = repository("tests/beds/cluster/probe").display(),
        bomb = repository("tests/beds/cluster/bomb").display(),
    )
}

fn number(out: &Output) -> Option<i32> {
    String::from_utf8_lossy(&out.stdout).split_whitespace().next()?.parse().ok()
}
