//! A real sshd on loopback, with its own keys and configuration, and hosts that are reached through
//! it.
//!
//! Every host name leads to the same sshd. The client's configuration sends the host's socket,
//! settings and `PATH` with the session, so the bridge finds only that host's daemon.

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use serde_json::Value;

use crate::support::bed::{Bed, free_port, program};
use crate::support::wait;

/// The operator's machine, which runs no daemon, and the sshd of all hosts.
pub struct Operator {
    pub bed: Bed,
    sshd: Child,
    pub port: u16,
}

/// The exit code and the output of a command.
#[derive(Debug)]
pub struct Ran {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Operator {
    /// Starts sshd. `groups` is the body of the `[hosts]` table.
    pub fn new(groups: &str) -> Operator {
        let (mut bed, port) = (Bed::new(), free_port());
        let dir = bed.path().display().to_string();
        for key in ["host_key", "user_key"] {
            let made = Command::new("ssh-keygen")
                .args(["-q", "-t", "ed25519", "-N", "", "-f", &format!("{dir}/{key}")])
                .status();
            assert!(made.expect("ssh-keygen is installed: make needs").success());
        }
        let config = bed.write(
            "sshd_config",
            &format!(
                "ListenAddress 127.0.0.1:{port}\nHostKey {dir}/host_key\nAuthorizedKeysFile {dir}/user_key.pub\nPidFile none\n\
                 StrictModes no\nUsePAM no\nPermitRootLogin prohibit-password\nPasswordAuthentication no\nPermitUserRC no\n\
                 SetEnv HOME={dir}\nAcceptEnv WOODWARD_* HOST_PATH\n\
                 ForceCommand echo a login script prints this; PATH=$HOST_PATH exec /bin/sh -c \"$SSH_ORIGINAL_COMMAND\"\n"
            ),
        );
        bed.write("known_hosts", &format!("site {}", bed.read("host_key.pub")));
        bed.write("ssh_config", "");
        fs::create_dir_all(bed.path().join("bin")).expect("a directory can be made");
        std::os::unix::fs::symlink(program(), bed.path().join("bin/woodward"))
            .expect("a link can be made");
        let ssh = format!(
            "ssh -T -F {dir}/ssh_config -i {dir}/user_key -o HostName=127.0.0.1 -o HostKeyAlias=site -o BatchMode=yes \
             -o UserKnownHostsFile={dir}/known_hosts -o IdentitiesOnly=yes -o KexAlgorithms=curve25519-sha256"
        );
        let timeout = wait::timeout().as_secs().max(1);
        bed.settings(&format!(
            "ssh_command = \"{ssh}\"\nhost_timeout = \"{timeout}s\"\n[hosts]\n{groups}\n"
        ));
        fs::create_dir_all("/run/sshd").expect("the tests run as root");
        let sshd = Command::new("/usr/sbin/sshd")
            .arg("-Df")
            .arg(config)
            .args(["-E", &format!("{dir}/sshd.log")])
            .stdin(Stdio::null())
            .spawn();
        let operator = Operator { bed, sshd: sshd.expect("sshd is installed: make needs"), port };
        wait::until("sshd to listen", || TcpStream::connect(("127.0.0.1", port)).is_ok());
        operator
    }

    /// Makes `name` lead to the daemon of `host`.
    pub fn add(&self, name: &str, host: &Bed) {
        let variables =
            format!("WOODWARD_SOCKET={} WOODWARD_SETTINGS=/dev/null", host.socket().display());
        self.add_with(name, &self.bed.path().join("bin"), &variables);
    }

    /// Makes `name` a host that has these variables, and only the programs in `path`.
    pub fn add_with(&self, name: &str, path: &Path, variables: &str) {
        self.configure(
            name,
            &format!("Port {}\nSetEnv HOST_PATH={} {variables}", self.port, path.display()),
        );
    }

    /// Adds a block to the ssh client's configuration.
    pub fn configure(&self, name: &str, options: &str) {
        self.bed.write(
            "ssh_config",
            &format!("{}Host {name}\n{options}\n", self.bed.read("ssh_config")),
        );
    }

    /// Runs `tree` on a new host.
    pub fn host(&self, name: &str, tree: &str) -> Bed {
        let host = Bed::up(tree);
        self.add(name, &host);
        host
    }

    /// Returns how many ssh connections have been made.
    pub fn logins(&self) -> usize {
        self.bed.read("sshd.log").matches("Accepted publickey").count()
    }

    /// Returns a command for the program on the operator's machine.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = self.bed.command();
        command.args(args).env("TMPDIR", self.bed.path());
        command
    }

    /// Runs a command that must exit with `code`.
    #[track_caller]
    pub fn run(&self, code: i32, args: &[&str]) -> Ran {
        let out = self.command(args).output().expect("the program can be started");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let ran = Ran {
            code: out.status.code().unwrap_or(-1),
            stdout: text(&out.stdout),
            stderr: text(&out.stderr),
        };
        assert_eq!(ran.code, code, "woodward {args:?}\n{}{}", ran.stdout, ran.stderr);
        ran
    }
}

impl Drop for Operator {
    fn drop(&mut self) {
        self.sshd.kill().ok();
        self.sshd.wait().ok();
    }
}

impl Ran {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.stdout)
            .unwrap_or_else(|error| panic!("{error}: {}", self.stdout))
    }

    pub fn json_lines(&self) -> Vec<Value> {
        self.stdout
            .lines()
            .map(|line| {
                serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"))
            })
            .collect()
    }

    /// Returns the results of a change with `--json`, such as `a done, b skipped`.
    pub fn results(&self) -> String {
        let lines = self.json_lines().into_iter().filter(|line| line["what"] == "host");
        lines
            .map(|line| format!("{} {}", line["host"], line["result"]).replace('"', ""))
            .collect::<Vec<_>>()
            .join(", ")
    }

    /// Returns the plan of a change with `--json`, such as `1 a stop t, 2 b stop t`.
    pub fn plan(&self) -> String {
        let step = |step: &Value| {
            format!("{} {} {}", step["stage"], step["host"], step["commands"][0]).replace('"', "")
        };
        let plan =
            self.json_lines().into_iter().find(|line| line["what"] == "hosts").expect("a plan");
        plan["plan"]
            .as_array()
            .expect("it has steps")
            .iter()
            .map(step)
            .collect::<Vec<_>>()
            .join(", ")
    }

    /// Asserts that the output contains `text`, with any amount of space between its words.
    #[track_caller]
    pub fn shows(&self, text: &str) -> &Ran {
        let all = format!("{}{}", self.stdout, self.stderr);
        assert!(
            all.split_whitespace().collect::<Vec<_>>().join(" ").contains(text),
            "{text:?} is not in:\n{all}"
        );
        self
    }
}
