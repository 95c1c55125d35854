//! Tests woodward as an init process, with `run -- COMMAND` and with a tree as PID 1. They cover
//! the test suites of tini and dumb-init, and more. They use real namespaces, so they need root and
//! util-linux.

mod beside;
mod command;
mod container;
mod engine;
mod hardened;
mod life;
mod older;
mod operate;
mod slow_reader;
mod terminal;
mod tree;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::support::bed;
use crate::support::wait;

/// How woodward is run in a test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitMode {
    /// As PID 1 of a new PID namespace.
    Pid1,
    /// As an ordinary process.
    Process,
}

pub const BOTH_MODES: [InitMode; 2] = [InitMode::Pid1, InitMode::Process];

/// A running woodward and its descendants. Dropping it kills them all.
pub struct Init {
    dir: tempfile::TempDir,
    how: InitMode,
    /// `unshare`, or woodward itself.
    outer: Child,
}

impl Init {
    /// Runs `woodward run OPTIONS -- sh -c SCRIPT` in a new directory, which the script sees as
    /// `$D`.
    pub fn script(how: InitMode, options: &[&str], script: &str) -> Init {
        Init::run(how, &[&["run"], options, &["--", "sh", "-c", script]].concat())
    }

    /// Runs `woodward ARGS` in a new directory.
    pub fn run(how: InitMode, args: &[&str]) -> Init {
        Init::run_in(how, directory(), args)
    }

    pub fn run_in(how: InitMode, dir: tempfile::TempDir, args: &[&str]) -> Init {
        Init::shell(how, dir, "", args)
    }

    /// Runs the shell code `before`, and then executes woodward from that shell.
    pub fn shell(how: InitMode, dir: tempfile::TempDir, before: &str, args: &[&str]) -> Init {
        Init::shell_with(how, dir, before, args, |command| command)
    }

    /// Like [`Init::shell`], but lets `change` modify the command before it is spawned.
    pub fn shell_with(
        how: InitMode,
        dir: tempfile::TempDir,
        before: &str,
        args: &[&str],
        change: impl FnOnce(&mut Command) -> &mut Command,
    ) -> Init {
        let mut command = match how {
            InitMode::Pid1 => {
                let mut command = Command::new("unshare");
                command.args(["--pid", "--fork", "--mount-proc", "--kill-child", "sh"]);
                command
            }
            InitMode::Process => Command::new("sh"),
        };
        let file =
            |name: &str| fs::File::create(dir.path().join(name)).expect("a file can be made");
        command
            .args(["-c", &format!("{before}\nexec \"$0\" \"$@\"")])
            .arg(bed::program())
            .args(args)
            .env("D", dir.path())
            .current_dir(dir.path())
            .stdin(Stdio::null())
            .stdout(file("out"))
            .stderr(file("errors"));
        change(&mut command);
        let outer = command.spawn().expect("the program can be started");
        Init { dir, how, outer }
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Returns woodward's PID in the test's namespace.
    pub fn pid(&self) -> i32 {
        let outer = self.outer.id() as i32;
        match self.how {
            InitMode::Process => outer,
            InitMode::Pid1 => until("unshare to fork", || children(outer).first().copied()),
        }
    }

    pub fn signal(&self, signal: i32) {
        send_signal(self.pid(), signal);
    }

    /// Returns the contents of a file in the directory. Standard output is in `out`, and standard
    /// error in `errors`.
    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path().join(name)).unwrap_or_default()
    }

    pub fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.path().join(name);
        fs::write(&path, text).expect("a file can be written");
        path
    }

    /// Returns standard output followed by standard error.
    pub fn output(&self) -> String {
        self.read("out") + &self.read("errors")
    }

    /// Waits until the output contains this text.
    pub fn wait_for_output(&self, word: &str) {
        self.wait_for_output_count(word, 1);
    }

    /// Waits until the output contains this text at least `times` times.
    pub fn wait_for_output_count(&self, word: &str, times: usize) {
        until_described(
            || format!("{word:?} in {:?}; errors: {:?}", self.read("out"), self.read("errors")),
            || (self.output().matches(word).count() >= times).then_some(()),
        );
    }

    /// Waits for woodward to exit. Returns its exit code, or 128 + n if it was killed by signal n.
    pub fn exit_code(&mut self) -> i32 {
        use std::os::unix::process::ExitStatusExt;
        let deadline = wait::Deadline::normal();
        loop {
            if let Some(status) = self.outer.try_wait().expect("a child can be waited for") {
                return status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
            }
            let output = (self.read("out"), self.read("errors"));
            deadline.pause(|| format!("it does not end: {output:?}"));
        }
    }
}

impl Drop for Init {
    fn drop(&mut self) {
        if self.outer.try_wait().is_ok_and(|status| status.is_none()) {
            for pid in descendants(self.outer.id() as i32) {
                send_signal(pid, libc::SIGKILL);
            }
            send_signal(self.outer.id() as i32, libc::SIGKILL);
            self.outer.wait().ok();
        }
    }
}

pub fn directory() -> tempfile::TempDir {
    tempfile::Builder::new()
        .prefix("woodward-init")
        .tempdir()
        .expect("a temporary directory can be made")
}

/// Sends any signal, including real-time signals.
pub fn send_signal(pid: i32, signal: i32) {
    Command::new("kill")
        .args([&format!("-{signal}"), "--", &pid.to_string()])
        .stderr(Stdio::null())
        .status()
        .ok();
}

/// Returns the PIDs of a process's children.
pub fn children(pid: i32) -> Vec<i32> {
    let text = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    text.split_whitespace().filter_map(|number| number.parse().ok()).collect()
}

/// Returns the PIDs of all descendants of a process.
pub fn descendants(pid: i32) -> Vec<i32> {
    let below = children(pid);
    below.iter().flat_map(|child| descendants(*child)).chain(below.clone()).collect()
}

/// Returns the state letter of a process from `/proc`, or `None` if the process does not exist.
pub fn state(pid: i32) -> Option<char> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(')')?.1.trim().chars().next()
}

pub fn until<T>(what: &str, found: impl FnMut() -> Option<T>) -> T {
    until_described(|| what.to_owned(), found)
}

fn until_described<T>(what: impl Fn() -> String, mut found: impl FnMut() -> Option<T>) -> T {
    let deadline = wait::Deadline::normal();
    loop {
        if let Some(found) = found() {
            return found;
        }
        deadline.pause(|| format!("waiting for {}", what()));
    }
}
