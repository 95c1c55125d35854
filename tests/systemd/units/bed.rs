//! The test harness: a booted systemd with a shell inside, and a shared directory that is `path()`
//! outside and `/proof` inside.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{Receiver, channel};

use crate::support::bed::{program, repository};
use crate::support::wait;

/// Marks the end of a script's output, and is followed by its exit status.
const END_MARKER: &str = "@end@";

/// A script that succeeds if no service is starting or stopping, except for those that wait for a
/// sibling that is down. It lists the jobs twice, because a unit whose restart is queued in between
/// can be inactive.
pub const AT_REST: &str = r#"[ -z "$(systemctl list-jobs --no-legend | grep -F .service
    systemctl list-units --no-legend --plain --type=service --state=activating,deactivating | while read -r unit _ state _; do
        [ "$state" = activating ] && ls /run/woodward-units/*/"$unit.lingering" >/dev/null 2>&1 || echo "$unit"
    done
    systemctl list-jobs --no-legend | grep -F .service)" ]"#;

/// Installs the program of the test services, which is compiled only once for all tests.
fn install_worker(file: &Path) {
    static WORKER: OnceLock<Vec<u8>> = OnceLock::new();
    let plain = file.with_extension("plain");
    let worker = WORKER.get_or_init(|| {
        let mut compiler = Command::new("cc");
        compiler
            .args(["-static", "-Os", "-o"])
            .arg(&plain)
            .arg(repository("tests/systemd/units/worker.c"));
        assert!(
            compiler.status().expect("cc is there").success(),
            "the services' program does not build"
        );
        fs::read(&plain).expect("the program can be read")
    });

    // Another process creates the executable, for the reason given at `write_program`.
    fs::write(&plain, worker).expect("the program can be written");
    let installed = Command::new("install").arg(&plain).arg(file).status();
    assert!(installed.expect("install can be started").success());
    fs::remove_file(&plain).expect("the copy can be removed");
}

/// A systemd with `woodward` in `/usr/bin` and the test service in `/opt/proof`. Dropping it shuts
/// everything down.
pub struct Bed {
    name: String,
    dir: tempfile::TempDir,
    shell: Child,
    input: ChildStdin,
    output: Receiver<String>,
}

impl Bed {
    /// Boots this host's systemd, or the one in the root directory `$UNITS_ROOT`.
    pub fn up() -> Bed {
        Bed::with_mounts(&[])
    }

    /// Like [`Bed::up`], but also mounts these host directories at the same paths.
    pub fn with_mounts(directories: &[&Path]) -> Bed {
        Bed::with_options(directories, &[])
    }

    /// Like [`Bed::with_mounts`], with more options for `systemd-bed up`.
    pub fn with_options(directories: &[&Path], options: &[&str]) -> Bed {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name =
            format!("proof-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let dir = tempfile::Builder::new()
            .prefix("proof")
            .tempdir()
            .expect("a temporary directory can be made");
        let tools = dir.path().join("tools");
        fs::create_dir(&tools).expect("a directory can be made");
        install_worker(&tools.join("worker"));
        let bind = |from: &Path, to: &str| format!("{}:{to}", from.display());
        let mut up = bed(&name, "up");
        up.args(options);
        if let Some(root) = std::env::var_os("UNITS_ROOT") {
            up.arg("-r").arg(root);
        }
        up.args(["-b", &bind(dir.path(), "/proof"), "-b", &bind(&tools, "/opt/proof")]);
        up.args(["-b", &bind(&program(), "/usr/bin/woodward")]);
        for directory in directories {
            up.args(["-b", &bind(directory, &directory.to_string_lossy())]);
        }
        assert!(up.status().expect("the bed can be started").success(), "no systemd");
        let mut shell = bed(&name, "exec");
        shell.args(["--raw", "--", "sh"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut shell = shell.spawn().expect("a shell can be started");
        let input = shell.stdin.take().expect("it was asked for");
        let lines = BufReader::new(shell.stdout.take().expect("it was asked for")).lines();
        let (sender, output) = channel();
        std::thread::spawn(move || {
            lines.map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        let mut bed = Bed { name, dir, shell, input, output };
        bed.sh("exec 2>&1; export SYSTEMD_COLORS=0 SYSTEMD_PAGER=");
        bed
    }

    /// Returns the shared directory's path on the host.
    pub fn path(&self) -> PathBuf {
        self.dir.path().to_owned()
    }

    /// Boots, runs `preparation`, and installs the tree `t` with these keys, without starting it.
    pub fn with_tree(preparation: &str, keys: &str, flags: &str) -> Bed {
        let mut bed = Bed::up();
        fs::write(bed.path().join("t.toml"), format!("id = \"t\"\n{keys}"))
            .expect("a tree can be written");

        bed.sh(&format!("{preparation}\nwoodward units install /proof/t.toml {flags}"));
        bed
    }

    /// Installs units, given as name and text, and reloads systemd.
    pub fn load(&mut self, units: &[(String, String)]) {
        self.write(units, "/etc/systemd/system");
        assert_eq!(self.sh("systemctl daemon-reload"), "", "systemd does not take the units");
    }

    /// Writes files, given as name and text, to a directory inside.
    pub fn write(&mut self, files: &[(String, String)], to: &str) {
        let dir = self.path().join("files");
        fs::create_dir_all(&dir).expect("a directory can be made");
        for (name, text) in files {
            fs::write(dir.join(name), text).expect("a file can be written");
        }
        assert_eq!(self.sh(&format!("mkdir -p {to} && cp /proof/files/* {to}/")), "");
        fs::remove_dir_all(dir).expect("a directory can be removed");
    }

    /// Waits until a script succeeds.
    pub fn wait(&mut self, script: &str) {
        let deadline = wait::Deadline::long();
        while self.run(script).0 != 0 {
            deadline.pause(|| {
                format!(
                    "waiting for {script}\n{}",
                    self.sh("systemctl status 't*'; journalctl -n 50")
                )
            });
        }
    }

    /// Runs a script that must succeed, and returns its standard output and standard error.
    #[track_caller]
    pub fn sh(&mut self, script: &str) -> String {
        let (status, output) = self.run(script);
        assert_eq!(status, 0, "{script}\n{output}");
        output
    }

    /// Like [`Bed::sh`], for a script that may fail, such as a query or the start of a broken
    /// service.
    pub fn sh_unchecked(&mut self, script: &str) -> String {
        self.run(script).1
    }

    fn run(&mut self, script: &str) -> (u8, String) {
        writeln!(self.input, "{script}\nprintf '\\n{END_MARKER}%s\\n' $?")
            .expect("the shell listens");
        let mut output = String::new();
        loop {
            let line = self
                .output
                .recv_timeout(wait::long_timeout())
                .unwrap_or_else(|_| panic!("no end of: {script}\n{output}"));
            if let Some(status) = line.strip_prefix(END_MARKER) {
                return (
                    status.parse().expect("the shell prints a status"),
                    output.trim().to_owned(),
                );
            }
            output += &line;
            output.push('\n');
        }
    }
}

fn bed(name: &str, verb: &str) -> Command {
    let mut command = Command::new(repository("tests/beds/systemd/systemd-bed"));
    command.arg(verb).args(["-n", name]).env("SYSTEMD_BED_QUIET", "1");
    command
}

impl Drop for Bed {
    fn drop(&mut self) {
        self.shell.kill().ok();
        self.shell.wait().ok();
        bed(&self.name, "down").arg("--now").status().ok();
    }
}
