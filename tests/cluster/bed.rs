//! The test harness for the hosts of `tests/beds/cluster`. Each test gets its own instance, which
//! is torn down even if the test fails.

use std::fs;
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use serde::Deserialize;

use crate::sites::examples::is_full_size;
use crate::support::bed::{program, repository};
use crate::support::wait;

/// The cluster members. `c1` is a client outside the cluster, through which the witness is
/// connected to the network.
pub const HOSTS: [&str; 3] = ["h1", "h2", "h3"];

/// Returns the timing profile: the fastest one when takeover times are measured, and otherwise one
/// that tolerates a busy machine.
pub fn timing() -> &'static str {
    if is_full_size() { "\"fast\"" } else { "{ beat = \"1s\", hold = \"10s\", wait = \"12s\" }" }
}

/// A running set of hosts. Dropping it tears everything down.
pub struct Bed {
    name: String,
}

/// The witness's verdict on one group.
#[derive(Debug, Deserialize)]
pub struct Verdict {
    pub group: String,
    pub writes: u64,
    /// The number of periods in which two hosts were active at once.
    pub overlaps: u64,
    /// The number of writes with a lower token than one seen before.
    pub stale: u64,
    /// The number of such writes in the instant of waking from a freeze. They are not counted in
    /// `stale`.
    pub waking: u64,
    /// Each active period: the host, the token, the first and last write (in seconds since 1970),
    /// and the number of writes.
    pub spans: Vec<(String, u64, f64, f64, u64)>,
}

/// One write of a group, as the witness saw it.
#[derive(Clone, Debug, PartialEq)]
pub struct WitnessedWrite {
    pub at: f64,
    pub host: String,
    pub token: u64,
}

impl Bed {
    /// Creates three hosts and a client, with nothing running on them.
    pub fn up(name: &str) -> Bed {
        let bed = Bed { name: format!("{name}-{}", std::process::id()) };
        let program = program().canonicalize().expect("the program is built");
        let beside = program.parent().expect("a program is in a directory");
        let share = [repository(""), beside.to_owned()];
        let share =
            share.iter().flat_map(|path| ["--share".to_owned(), path.display().to_string()]);
        let args: Vec<String> =
            ["up".to_owned(), "--fresh".to_owned()].into_iter().chain(share).collect();
        bed.run(&args.iter().map(String::as_str).collect::<Vec<_>>());
        bed
    }

    /// Returns the prefix of the names of the network namespaces.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Runs a command of the harness, which must succeed, and returns its output.
    pub fn run(&self, args: &[&str]) -> String {
        let out = self.command(args).output().expect("the bed's program can be started");
        assert!(out.status.success(), "bed {args:?}: {}", output(&out));
        String::from_utf8_lossy(&out.stdout).into_owned()
    }

    /// Runs a program on a host and waits for it.
    pub fn exec(&self, host: &str, command: &[&str]) -> Output {
        let args = [&["exec", host, "--"], command].concat();
        self.command(&args).output().expect("the bed's program can be started")
    }

    /// Runs a shell script on a host and waits for it.
    pub fn shell(&self, host: &str, script: &str) -> Output {
        self.exec(host, &["sh", "-c", script])
    }

    /// Runs a shell script on a host and returns its lines of output.
    pub fn lines(&self, host: &str, script: &str) -> Vec<String> {
        let out = self.shell(host, script);
        String::from_utf8_lossy(&out.stdout).lines().map(str::to_owned).collect()
    }

    /// Writes a file on a host, creating its parent directories.
    pub fn write(&self, host: &str, path: &str, text: &str) {
        let script = "mkdir -p \"$(dirname \"$1\")\" && cat > \"$1\"";
        let mut command = self.command(&["exec", host, "--", "sh", "-c", script, "-", path]);
        let mut child =
            command.stdin(Stdio::piped()).spawn().expect("the bed's program can be started");
        child.stdin.take().expect("it has a pipe").write_all(text.as_bytes()).expect("it reads");
        assert!(child.wait_with_output().expect("it ends").status.success(), "{path} of {host}");
    }

    /// Starts a program in the background on a host, and again at each boot.
    pub fn spawn(&self, host: &str, name: &str, options: &[&str], command: &[&str]) {
        self.run(&[&["spawn", host, name, "--enable"], options, &["--"], command].concat());
    }

    /// Starts woodward on a host with these trees and layers, each given as a name and a text.
    pub fn woodward(&self, host: &str, trees: &[(&str, String)]) {
        let etcd = HOSTS.map(|host| format!("\"http://{host}:2379\"")).join(", ");
        self.write(host, "/etc/woodward/woodward.toml", &format!("etcd = [{etcd}]\n"));
        for (name, text) in trees {
            self.write(host, &format!("/etc/woodward/trees/{name}.toml"), text);
        }
        let program = program().canonicalize().expect("the program is built").display().to_string();
        self.spawn(host, "woodward", &[], &[&program, "run"]);
    }

    /// Starts a program in the background on a host, but not again after a reboot.
    pub fn spawn_once(&self, host: &str, name: &str, command: &[&str]) {
        self.run(&[&["spawn", host, name, "--"], command].concat());
    }

    /// Starts etcd on all members, with a heartbeat interval of 50 ms and an election timeout of
    /// 500 ms.
    pub fn etcd(&self) {
        self.run(&[
            "etcd",
            "start",
            "--heartbeat",
            "50",
            "--election",
            "500",
            "--quota",
            "16000000",
        ]);
    }

    /// Returns the host that is etcd's leader.
    pub fn leader(&self) -> String {
        self.run(&["etcd", "leader", "--wait", "60"]).trim().to_owned()
    }

    /// Makes this host etcd's leader.
    pub fn lead(&self, host: &str) {
        self.wait(&format!("{host} to lead etcd"), |bed| {
            let script = "export ETCDCTL_API=3; e=http://127.0.0.1:2379; \
                          id=$(etcdctl --endpoints=$e endpoint status | cut -d, -f2 | tr -d ' ')\n\
                          for h in h1 h2 h3; do etcdctl --command-timeout=2s --endpoints=http://$h:2379 move-leader $id && break; done";
            bed.shell(host, script);
            bed.leader() == host
        });
    }

    /// Returns whether all etcd members respond.
    pub fn etcd_is_healthy(&self) -> bool {
        self.run(&["etcd", "status"]).matches("etcd:leader").count() == 1
            && self.run(&["etcd", "status"]).matches("etcd:follower").count() == HOSTS.len() - 1
    }

    /// Returns the witness's verdicts for the time after `since`, in seconds since 1970.
    pub fn verdict(&self, since: f64) -> Vec<Verdict> {
        let out = self.command(&["verdict", "--json", "--since", &since.to_string()]).output();
        let out = out.expect("the bed's program can be started");
        serde_json::from_slice(&out.stdout)
            .unwrap_or_else(|error| panic!("{error}: {}", output(&out)))
    }

    /// Returns the last write of a group.
    pub fn last_write(&self, group: &str) -> Option<WitnessedWrite> {
        let mut file = fs::File::open(self.file("witness.log")).ok()?;
        let length = file.metadata().ok()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(1 << 16))).ok()?;
        let mut text = String::new();
        file.read_to_string(&mut text).ok()?;
        text.lines().rev().find_map(|line| {
            let mut words = line.split(' ');
            let at = words.next()?.parse().ok()?;
            (words.next()? == group).then_some(())?;
            Some(WitnessedWrite {
                at,
                host: words.next()?.to_owned(),
                token: words.next()?.parse().ok()?,
            })
        })
    }

    /// Returns the last write of a group, if it happened within the last half second.
    pub fn active(&self, group: &str) -> Option<WitnessedWrite> {
        self.last_write(group).filter(|work| now() - work.at < 0.5)
    }

    /// Returns the harness's log of what was done to the hosts, one event per line.
    pub fn events(&self) -> String {
        fs::read_to_string(self.file("events.jsonl")).unwrap_or_default()
    }

    /// Polls `ask` until it returns true or a value. On timeout, panics with `what` and the logs of
    /// all hosts.
    pub fn wait<A: PollResult>(&self, what: &str, ask: impl Fn(&Bed) -> A) -> A::Value {
        let deadline = wait::Deadline::long();
        loop {
            if let Some(answer) = ask(self).into_option() {
                return answer;
            }
            deadline.pause(|| format!("waiting for {what}\n{}", self.report()));
        }
    }

    /// Returns the harness's recent events and the end of each daemon's log.
    pub fn report(&self) -> String {
        let events = self.events();
        let events: Vec<&str> = events.lines().rev().take(20).collect();
        let mut text = events.into_iter().rev().collect::<Vec<_>>().join("\n");
        for host in HOSTS {
            let out = self.shell(host, "tail -n 40 /var/log/bed/woodward.log");
            text += &format!("\n--- {host}\n{}", String::from_utf8_lossy(&out.stdout));
        }
        text
    }

    fn file(&self, name: &str) -> PathBuf {
        Path::new("/run/cluster-bed").join(&self.name).join(name)
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(repository("tests/beds/cluster/bed"));
        command.args(args).env("CLUSTER_BED", &self.name).stdin(Stdio::null());
        command
    }
}

impl Drop for Bed {
    fn drop(&mut self) {
        let out = self.command(&["down"]).output();
        if !out.as_ref().is_ok_and(|out| out.status.success()) && !std::thread::panicking() {
            panic!("the bed {} was not taken down: {out:?}", self.name);
        }
    }
}

/// The result of a poll: a `bool`, or an `Option` with a value.
pub trait PollResult {
    type Value;
    fn into_option(self) -> Option<Self::Value>;
}

impl PollResult for bool {
    type Value = ();
    fn into_option(self) -> Option<()> {
        self.then_some(())
    }
}

impl<T> PollResult for Option<T> {
    type Value = T;
    fn into_option(self) -> Option<T> {
        self
    }
}

/// Returns the current time in seconds since 1970.
pub fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("it is later than 1970").as_secs_f64()
}

fn output(out: &Output) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    format!("{}\n{}{}", out.status, text(&out.stdout), text(&out.stderr))
}
