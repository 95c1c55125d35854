//! A real etcd cluster on loopback, with one or more members, free ports and data in tmpfs.
//! Dropping the fixture kills all members.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::support::bed::free_port;
use crate::support::wait;

/// The dial and command timeouts of `etcdctl`: short for requests that are retried, and long for
/// those that are not.
const SHORT_TIMEOUTS: [&str; 2] = ["2s", "5s"];
const LONG_TIMEOUTS: [&str; 2] = ["60s", "60s"];

/// A running etcd cluster.
pub struct Etcd {
    dir: tempfile::TempDir,
    members: Vec<Member>,
    flags: Vec<String>,
    scheme: &'static str,
}

struct Member {
    client: u16,
    peer: u16,
    process: Option<Child>,
}

impl Etcd {
    /// Starts a cluster of this size, with the timing of the `fast` preset, and waits until it
    /// answers.
    pub fn with_members(members: usize) -> Etcd {
        Etcd::with_flags(members, "http", &[])
    }

    /// Like [`Etcd::with_members`], with a URL scheme and additional flags. `{dir}` in a flag
    /// stands for the fixture's directory.
    pub fn with_flags(members: usize, scheme: &'static str, flags: &[&str]) -> Etcd {
        Etcd::prepared(members, scheme, flags, |_| {})
    }

    /// Like [`Etcd::with_flags`], but first calls `prepare` to write the files that the flags refer
    /// to.
    pub fn prepared(
        members: usize,
        scheme: &'static str,
        flags: &[&str],
        prepare: impl Fn(&Path),
    ) -> Etcd {
        let memory = Path::new("/dev/shm");
        let place = if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() };
        let dir = tempfile::Builder::new()
            .prefix("woodward-etcd")
            .tempdir_in(place)
            .expect("a temporary directory can be made");
        prepare(dir.path());
        let files = dir.path().display().to_string();
        let flags = flags.iter().map(|flag| flag.replace("{dir}", &files)).collect();
        let members = (0..members)
            .map(|_| Member { client: free_port(), peer: free_port(), process: None })
            .collect();
        let mut etcd = Etcd { dir, members, flags, scheme };
        for at in 0..etcd.members.len() {
            etcd.start(at);
        }
        for at in 0..etcd.members.len() {
            etcd.wait_for(at);
        }
        etcd
    }

    /// Returns the path of a file in the fixture's directory.
    pub fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns the client URLs of all members.
    pub fn urls(&self) -> Vec<String> {
        (0..self.members.len()).map(|at| self.url(at)).collect()
    }

    /// Returns the client URL of one member.
    pub fn url(&self, at: usize) -> String {
        format!("{}://127.0.0.1:{}", self.scheme, self.members[at].client)
    }

    /// Starts a member with its existing data.
    pub fn start(&mut self, at: usize) {
        let peer = |member: &Member| format!("http://127.0.0.1:{}", member.peer);
        let all: Vec<String> = self
            .members
            .iter()
            .enumerate()
            .map(|(at, member)| format!("m{at}={}", peer(member)))
            .collect();
        let log = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.dir.path().join(format!("m{at}.log")))
            .expect("a log can be made");
        let process = Command::new("etcd")
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .arg("--name")
            .arg(format!("m{at}"))
            .arg("--data-dir")
            .arg(self.dir.path().join(format!("m{at}")))
            .args(["--listen-client-urls", &self.url(at), "--advertise-client-urls", &self.url(at)])
            .args(["--listen-peer-urls", &peer(&self.members[at])])
            .args(["--initial-advertise-peer-urls", &peer(&self.members[at])])
            .args(["--initial-cluster", &all.join(","), "--initial-cluster-token", &all[0]])
            .args(["--heartbeat-interval", "50", "--election-timeout", "500", "--logger", "zap"])
            // At the default cost, hashing a password on a busy host can outlast etcd's own request
            // timeout.
            .arg("--bcrypt-cost=4")
            .args(&self.flags)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("etcd is installed (apt install etcd-server)");
        self.members[at].process = Some(process);
    }

    /// Waits until a member is healthy.
    pub fn wait_for(&self, at: usize) {
        let url = self.url(at);
        let begun = Instant::now();
        while !self.try_ctl(&[&url], &["endpoint", "health"]).status.success() {
            if begun.elapsed() > wait::timeout() {
                let log = std::fs::read_to_string(self.dir.path().join(format!("m{at}.log")));
                panic!("etcd did not come up:\n{}", log.unwrap_or_default());
            }
            sleep(Duration::from_millis(50));
        }
    }

    /// Kills a member with SIGKILL.
    pub fn kill(&mut self, at: usize) {
        if let Some(mut process) = self.members[at].process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Kills a member, deletes its data, and restarts it from `backup` with `snapshot restore`. A
    /// different `token` makes it a new cluster.
    pub fn restore(&mut self, at: usize, backup: &Path, token: Option<&str>) {
        self.restore_with(at, backup, token, &[]);
    }

    /// Restores a member as its own release recommends, with a raised revision if it has that
    /// option.
    pub fn restore_as_documented(&mut self, at: usize, backup: &Path) {
        let help = restore_command().arg("--help").output().expect("etcdctl is installed");
        let can_bump = String::from_utf8_lossy(&help.stdout).contains("--bump-revision");
        let flags: &[&str] =
            if can_bump { &["--bump-revision=1000000000", "--mark-compacted"] } else { &[] };

        self.restore_with(at, backup, None, flags);
    }

    fn restore_with(&mut self, at: usize, backup: &Path, token: Option<&str>, flags: &[&str]) {
        self.kill(at);
        let data = self.dir.path().join(format!("m{at}"));
        std::fs::remove_dir_all(&data).expect("its data can be taken away");
        let peer = format!("http://127.0.0.1:{}", self.members[at].peer);
        let initial = format!("m{at}={peer}");
        let restored = restore_command()
            .args(flags)
            .arg(backup)
            .args(["--name", &format!("m{at}"), "--initial-cluster", &initial])
            .args(["--initial-cluster-token", token.unwrap_or(&initial)])
            .args(["--initial-advertise-peer-urls", &peer, "--data-dir"])
            .arg(&data)
            .output()
            .expect("etcdctl is installed (apt install etcd-client)");
        assert!(restored.status.success(), "{}", String::from_utf8_lossy(&restored.stderr));
        self.start(at);
        self.wait_for(at);
    }

    /// Pauses a member with SIGSTOP. Its connections stay open but get no responses.
    pub fn freeze(&self, at: usize) {
        self.signal(at, libc::SIGSTOP);
        // The other threads keep running until the thread that takes the signal has been scheduled.
        let pid = self.members[at].process.as_ref().expect("the member runs").id();
        wait::until("all threads of etcd to stop", || {
            std::fs::read_dir(format!("/proc/{pid}/task")).expect("the member runs").flatten().all(
                |thread| {
                    let status = std::fs::read_to_string(thread.path().join("status"));
                    status.map_or(true, |status| status.contains("State:\tT"))
                },
            )
        });
    }

    /// Resumes a member with SIGCONT.
    pub fn thaw(&self, at: usize) {
        self.signal(at, libc::SIGCONT);
    }

    fn signal(&self, at: usize, signal: i32) {
        let process = self.members[at].process.as_ref().expect("the member runs");
        let pid = nix::unistd::Pid::from_raw(process.id().try_into().expect("a pid is small"));
        let signal = nix::sys::signal::Signal::try_from(signal).expect("it is a signal");
        nix::sys::signal::kill(pid, signal).expect("a child can be signalled");
    }

    /// Waits until one of the running members is the leader, and returns its index.
    pub fn leader(&self) -> usize {
        let begun = Instant::now();
        loop {
            for (at, member) in self.members.iter().enumerate().filter(|(_, m)| m.process.is_some())
            {
                let output = self.try_ctl(&[&self.url(at)], &["endpoint", "status", "-w", "json"]);
                let output: serde_json::Value =
                    serde_json::from_slice(&output.stdout).unwrap_or_default();
                let status = &output[0]["Status"];
                if status["leader"].is_u64() && status["leader"] == status["header"]["member_id"] {
                    return at;
                }
                let _ = member;
            }
            assert!(begun.elapsed() < wait::timeout(), "etcd has no leader");
            sleep(Duration::from_millis(50));
        }
    }

    /// Runs `etcdctl ARGS` against all members. It must succeed, and its output is returned.
    pub fn ctl(&self, args: &[&str]) -> String {
        let urls = self.urls();
        let output =
            self.etcdctl(&urls.iter().map(String::as_str).collect::<Vec<_>>(), LONG_TIMEOUTS, args);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "etcdctl {args:?}: {errors}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Writes until the storage quota is exceeded.
    pub fn fill(&self) {
        let (much, begun) = ("x".repeat(100_000), Instant::now());
        loop {
            let output = self.try_ctl(&[&self.url(0)], &["put", "/filler", &much]);
            let errors = String::from_utf8_lossy(&output.stderr);
            if errors.contains("database space exceeded") {
                return;
            }
            assert!(begun.elapsed() < wait::timeout(), "it does not get full: {errors}");
        }
    }

    /// Runs `etcdctl ARGS` with short timeouts, and returns the result even if it fails.
    pub fn try_ctl(&self, urls: &[&str], args: &[&str]) -> Output {
        self.etcdctl(urls, SHORT_TIMEOUTS, args)
    }

    fn etcdctl(&self, urls: &[&str], [dial, command_timeout]: [&str; 2], args: &[&str]) -> Output {
        let mut command = Command::new("etcdctl");
        command.env("ETCDCTL_API", "3").arg("--endpoints").arg(urls.join(","));
        if self.scheme == "https" {
            command.arg("--cacert").arg(self.file("ca.pem"));
            command
                .arg("--cert")
                .arg(self.file("client.pem"))
                .arg("--key")
                .arg(self.file("client.key"));
        }
        command
            .args(["--dial-timeout", dial, "--command-timeout", command_timeout])
            .args(args)
            .output()
            .expect("etcdctl is installed (apt install etcd-client)")
    }
}

/// Returns `snapshot restore` for the `etcd` in the PATH. Release 3.5 has moved it from `etcdctl`
/// to `etcdutl`.
fn restore_command() -> Command {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directory = std::env::split_paths(&path).find(|directory| directory.join("etcd").is_file());
    let has_etcdutl = directory.is_some_and(|directory| directory.join("etcdutl").is_file());

    let mut command = Command::new(if has_etcdutl { "etcdutl" } else { "etcdctl" });
    command.env("ETCDCTL_API", "3").args(["snapshot", "restore"]);
    command
}

impl Drop for Etcd {
    fn drop(&mut self) {
        for at in 0..self.members.len() {
            self.kill(at);
        }
    }
}
