//! The main test harness: a running woodward in its own directory, with helpers to inspect it.
//!
//! Every wait has a timeout and reports what it waited for. No process outlives the harness.

use crate::support::wait;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::atomic::{AtomicI32, AtomicU16, AtomicU32, Ordering};
use std::thread::sleep;
use std::time::Duration;

use serde_json::Value;

/// The environment variable that marks every process of a [`Bed`]. Its value is the test directory.
const MARKER_VARIABLE: &str = "WOODWARD_BED";
/// The same mark for a service with another user, which inherits little more than the locale.
const LOCALE_MARKER_VARIABLE: &str = "LC_WOODWARD_BED";

/// The program that was built with the tests. Only this build supports the fault injection hooks.
const TEST_BUILD: &str = env!("CARGO_BIN_EXE_woodward");

/// Returns the path of the program under test. `PROGRAM_UNDER_TEST` selects another build.
pub fn program() -> PathBuf {
    std::env::var_os("PROGRAM_UNDER_TEST").map_or_else(|| PathBuf::from(TEST_BUILD), PathBuf::from)
}

/// Returns the absolute path of a file in this repository.
pub fn repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// Returns a port on 127.0.0.1 that stays free until it is used. It is below the ephemeral range,
/// and no other test gets it. Concurrent test runs start at different ports.
pub fn free_port() -> u16 {
    const FIRST: u16 = 20_000;
    const COUNT: u16 = 12_000;
    static GIVEN: AtomicU16 = AtomicU16::new(0);
    let begin = std::process::id().wrapping_mul(97) % u32::from(COUNT);
    loop {
        let given = GIVEN.fetch_add(1, Ordering::Relaxed);
        assert!(given < COUNT, "no port is free");
        let port = FIRST + ((begin + u32::from(given)) % u32::from(COUNT)) as u16;
        // Do not probe UDP with a socket. A child forked by another test could inherit it and block
        // the port.
        let datagrams = fs::read_to_string("/proc/net/udp").unwrap_or_default();
        if is_port_free([127, 0, 0, 1], port) && !datagrams.contains(&format!(":{port:04X} ")) {
            return port;
        }
    }
}

/// Returns whether a TCP port can be bound. The probe does not listen, so it does not block the
/// port even if a child forked by another test inherits it.
pub fn is_port_free(address: [u8; 4], port: u16) -> bool {
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket can be made");
    socket.set_reuseaddr(true).expect("it can be set");
    socket.bind((address, port).into()).is_ok()
}

/// Creates an executable script. Another process writes it, because a child forked by another test
/// could inherit a descriptor that is open for writing, and executing the file would then fail.
pub fn write_program(file: &Path, text: &str) {
    let plain = file.with_extension("text");
    fs::write(&plain, text).expect("written");
    let made = Command::new("install").args(["-m", "755"]).arg(plain).arg(file).status();
    assert!(made.expect("it starts").success());
}

/// One `woodward run` and its directory. Dropping it kills everything that it started.
pub struct Bed {
    dir: tempfile::TempDir,
    keeper: Option<Child>,
    /// The PID of the daemon of a killed keeper until it is known to have exited, or 0.
    orphaned_daemon: AtomicI32,
    settings: Option<PathBuf>,
    program: PathBuf,
    /// Environment variables that only the test build obeys.
    hooks: Vec<(&'static str, std::ffi::OsString)>,
    umask: Option<u32>,
}

/// Returns a temporary directory on a disk, because woodward refuses to save anything on tmpfs.
fn temporary_directory() -> PathBuf {
    use nix::sys::statfs::{TMPFS_MAGIC, statfs};

    let usual = std::env::temp_dir();
    let is_in_memory = statfs(&usual).is_ok_and(|found| found.filesystem_type() == TMPFS_MAGIC);
    if is_in_memory { PathBuf::from("/var/tmp") } else { usual }
}

impl Bed {
    /// Creates an empty test directory. Nothing runs yet.
    pub fn new() -> Bed {
        let dir = tempfile::Builder::new()
            .prefix("woodward-bed")
            .tempdir_in(temporary_directory())
            .expect("a temporary directory can be made");
        Bed {
            dir,
            keeper: None,
            orphaned_daemon: AtomicI32::new(0),
            settings: None,
            program: program(),
            hooks: Vec::new(),
            umask: None,
        }
    }

    /// Runs this tree and waits until it is up.
    pub fn up(tree: &str) -> Bed {
        let bed = Bed::started(tree);
        bed.wait_until_up();
        bed
    }

    /// Runs this tree and waits until the daemon answers.
    pub fn started(tree: &str) -> Bed {
        Bed::new().start(tree)
    }

    /// Like [`Bed::started`], in a test directory that has been prepared.
    pub fn start(mut self, tree: &str) -> Bed {
        let file = self.write("tree.toml", tree);
        self.run(&[file.as_os_str()]);
        self.wait("the daemon to answer", |bed| bed.client(&["status", "--json"]).status.success());
        self
    }

    /// Sets the umask with which `woodward run` is started.
    pub fn set_umask(&mut self, mask: u32) {
        self.umask = Some(mask);
    }

    /// Like [`Bed::up`], with one additional environment variable.
    pub fn up_with(tree: &str, name: &str, value: &str) -> Bed {
        let mut bed = Bed::new();
        let file = bed.write("tree.toml", tree);
        bed.run_with(&[file.as_os_str()], |command| command.env(name, value));
        bed.wait_until_up();
        bed
    }

    /// Makes daemons started from now on panic when they make a decision about this path, or about
    /// the `cluster`.
    pub fn panic_at(&mut self, what: &str) {
        // Printing a backtrace would make the panic take too long.
        self.hooks.extend([("WOODWARD_DEBUG_PANIC", what.into()), ("RUST_BACKTRACE", "0".into())]);
    }

    /// Makes woodward's wall clock run ahead by the number of milliseconds in this file.
    pub fn set_clock_offset_file(&mut self, file: &Path) {
        self.hooks.push(("WOODWARD_TEST_WALL_CLOCK", file.into()));
    }

    /// Starts `woodward run ARGS` with its socket and state in the test directory. Does not wait.
    pub fn run<A: AsRef<OsStr>>(&mut self, args: &[A]) {
        self.run_with(args, |command| command);
    }

    /// Like [`Bed::run`], with `user` as both the user ID and the group ID.
    pub fn run_as<A: AsRef<OsStr>>(&mut self, user: u32, args: &[A]) {
        self.run_with(args, |command| command.uid(user).gid(user));
    }

    /// Like [`Bed::run`], but `change` may modify the command first.
    pub fn run_with<A: AsRef<OsStr>>(
        &mut self,
        args: &[A],
        change: impl Fn(&mut Command) -> &mut Command,
    ) {
        let output = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.path().join("output"))
            .expect("a file of the bed can be made");
        let errors = output.try_clone().expect("a descriptor can be doubled");
        let mut command = self.command();
        command
            .arg("run")
            .args(args)
            .arg("--socket")
            .arg(self.socket())
            .arg("--state")
            .arg(self.path().join("state"));
        if let Some(mask) = self.umask {
            // SAFETY: umask(2) is safe between fork and exec.
            unsafe {
                command.pre_exec(move || {
                    libc::umask(mask);
                    Ok(())
                });
            }
        }
        change(&mut command);
        self.keeper = Some(
            command.stdout(output).stderr(errors).spawn().expect("the program can be started"),
        );
    }

    /// Writes the settings file for this test. Without one, the defaults apply.
    pub fn settings(&mut self, text: &str) {
        self.settings = Some(self.write("woodward.toml", text));
    }

    /// Makes later commands use another program, such as that of a release.
    pub fn set_program(&mut self, file: &Path) {
        file.clone_into(&mut self.program);
    }

    /// Kills the keeper with SIGKILL and waits for it, so that `woodward run` can be started again.
    pub fn kill_keeper(&mut self) {
        kill(self.keeper_pid(), libc::SIGKILL);
        self.wait_for_exit();
        // Search only now, because the keeper may have started a new daemon just before it died. A
        // daemon whose parent is in this test has its own keeper.
        let all = self.processes();
        let parent =
            |pid: i32| stat(pid).get(1).and_then(|parent| parent.parse().ok()).unwrap_or(0);
        let is_daemon = |pid: i32| command_line(pid).split(' ').nth(1) == Some("daemon");
        let former = all.iter().copied().find(|&pid| is_daemon(pid) && !all.contains(&parent(pid)));
        *self.orphaned_daemon.get_mut() = former.unwrap_or(0);
    }

    /// Returns a command for the program, with this test's environment.
    pub fn command(&self) -> Command {
        // Each command appears to come from a different login, because taking over services must
        // not depend on that.
        static LOGINS: AtomicU32 = AtomicU32::new(0);
        let program =
            if self.hooks.is_empty() { self.program.as_path() } else { Path::new(TEST_BUILD) };
        let mut command = Command::new(program);
        command
            .envs(self.hooks.iter().map(|(name, value)| (name, value)))
            .env("SSH_TTY", format!("/dev/pts/{}", LOGINS.fetch_add(1, Ordering::Relaxed)))
            .env(MARKER_VARIABLE, self.path())
            .env(LOCALE_MARKER_VARIABLE, self.path())
            .env("WOODWARD_SOCKET", self.socket())
            .env("WOODWARD_SETTINGS", self.settings.as_deref().unwrap_or(Path::new("/dev/null")))
            .current_dir(self.path())
            .stdin(Stdio::null());
        command
    }

    /// Makes clients that use this bed's settings, and name no socket, find both daemons.
    pub fn share_runtime_directory(&mut self, other: &Bed) {
        let sockets = self.path().join("sockets");
        fs::create_dir(&sockets).expect("a directory can be made");
        for (bed, name) in [(&*self, "t.sock"), (other, "u.sock")] {
            std::os::unix::fs::symlink(bed.socket(), sockets.join(name)).expect("a link");
        }
        self.settings(&format!("runtime_directory = \"{}\"\n", sockets.display()));
    }

    /// Returns the test directory.
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the path of the control socket.
    pub fn socket(&self) -> PathBuf {
        self.path().join("sock")
    }

    /// Returns everything that the daemon and its services have printed so far.
    pub fn output(&self) -> String {
        fs::read(self.path().join("output"))
            .map(|b| String::from_utf8_lossy(&b).into_owned())
            .unwrap_or_default()
    }

    /// Writes a file in the test directory and returns its path.
    pub fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.path().join(name);
        fs::write(&path, text).expect("a file of the bed can be written");
        path
    }

    /// Reads a file in the test directory. Returns an empty string if it does not exist.
    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path().join(name)).unwrap_or_default()
    }

    /// Returns the path of the file with this name anywhere below the test directory.
    pub fn find(&self, name: &str) -> PathBuf {
        let mut open = vec![self.path().to_owned()];
        while let Some(directory) = open.pop() {
            for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
                match entry.file_type() {
                    Ok(kind) if kind.is_dir() => open.push(entry.path()),
                    _ if entry.file_name() == name => return entry.path(),
                    _ => {}
                }
            }
        }
        panic!("no {name} in {}", self.path().display())
    }

    /// Returns whether the service's main process has executed its final `sleep 1000`.
    pub fn is_sleeping(&self, path: &str) -> bool {
        self.row(path)["pid"]
            .as_i64()
            .is_some_and(|pid| command_line(pid as i32).starts_with("sleep 1000"))
    }

    /// Runs a client command and returns its result.
    pub fn client(&self, args: &[&str]) -> Output {
        self.wait_for_orphaned_daemon();
        self.command().args(args).output().expect("the program can be started")
    }

    /// Waits until the daemon of a killed keeper has exited. It may still answer after
    /// `woodward run` was started again, but clients are meant to reach its successor.
    fn wait_for_orphaned_daemon(&self) {
        let former = self.orphaned_daemon.load(Ordering::Relaxed);
        if former == 0 || self.keeper.is_none() {
            return;
        }
        let deadline = wait::Deadline::normal();
        while is_alive(former) && !deadline.has_passed() {
            sleep(Duration::from_millis(5));
        }
        self.orphaned_daemon.store(0, Ordering::Relaxed);
    }

    /// Runs a client command that must succeed, and returns its standard output.
    pub fn client_ok(&self, args: &[&str]) -> String {
        let out = self.client(args);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        assert!(
            out.status.success(),
            "woodward {args:?}: {}\n{}{}",
            out.status,
            text(&out.stdout),
            text(&out.stderr)
        );
        text(&out.stdout)
    }

    /// Returns the rows of `status --json`, in start order.
    pub fn status(&self) -> Vec<Value> {
        serde_json::from_str(&self.client_ok(&["status", "--json"]))
            .expect("status --json is a JSON array")
    }

    /// Returns the status row of a path.
    pub fn row(&self, path: &str) -> Value {
        self.status()
            .into_iter()
            .find(|row| row["path"] == path)
            .unwrap_or_else(|| panic!("no {path} in the status"))
    }

    /// Returns the state of a path, such as `up` or `parked`.
    pub fn state(&self, path: &str) -> String {
        self.row(path)["state"].as_str().expect("a state is text").to_owned()
    }

    /// Returns the PID of a running service's main process.
    pub fn pid(&self, path: &str) -> i32 {
        let row = self.row(path);
        row["pid"].as_i64().unwrap_or_else(|| panic!("{path} has no process: {row}")) as i32
    }

    /// Returns the current generation of a service.
    pub fn generation(&self, path: &str) -> u64 {
        self.row(path)["generation"].as_u64().expect("a generation is a number")
    }

    /// Returns the directory of the cgroup that contains a service's main process.
    pub fn cgroup_dir(&self, path: &str) -> PathBuf {
        let pid = self.pid(path).to_string();
        let text = fs::read_to_string(format!("/proc/{pid}/cgroup")).expect("it runs");
        let name =
            text.lines().find_map(|line| line.strip_prefix("0::/")).expect("a group of version 2");
        let mounts =
            ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].map(|mount| Path::new(mount).join(name));
        let found = mounts.into_iter().find(|dir| {
            fs::read_to_string(dir.join("cgroup.procs"))
                .is_ok_and(|pids| pids.lines().any(|line| line == pid))
        });
        found.expect("its directory")
    }

    /// Returns the PID of `woodward run`, which is the keeper.
    pub fn keeper_pid(&self) -> i32 {
        self.keeper.as_ref().expect("the daemon was started").id() as i32
    }

    /// Waits until `woodward is-up` succeeds.
    pub fn wait_until_up(&self) {
        self.wait("everything to be up", |bed| bed.client(&["is-up"]).status.success());
    }

    /// Waits until `condition` is true. On timeout, fails with `what`, the status and the daemon's
    /// output.
    pub fn wait(&self, what: &str, condition: impl Fn(&Bed) -> bool) {
        self.wait_within(wait::timeout(), what, condition);
    }

    /// Like [`Bed::wait`], with a custom timeout.
    pub fn wait_within(&self, timeout: Duration, what: &str, condition: impl Fn(&Bed) -> bool) {
        let deadline = wait::Deadline::after(timeout);
        while !condition(self) {
            deadline.pause(|| {
                let status = self.client(&["status"]);
                format!(
                    "waiting for {what}\n{}\n{}",
                    String::from_utf8_lossy(&status.stdout),
                    self.output()
                )
            });
        }
    }

    /// Waits until `woodward run` exits, and returns its status.
    pub fn wait_for_exit(&mut self) -> ExitStatus {
        let mut daemon = self.keeper.take().expect("the daemon was started");
        let deadline = wait::Deadline::normal();
        loop {
            if let Some(status) = daemon.try_wait().expect("our own child can be waited for") {
                return status;
            }
            if deadline.has_passed() {
                self.keeper = Some(daemon);
                panic!("the daemon does not end\n{}", self.output());
            }
            sleep(Duration::from_millis(5));
        }
    }

    /// Stops woodward with SIGTERM, and asserts that it exits with 0 and leaves nothing running.
    pub fn stop(mut self) {
        kill(self.keeper_pid(), libc::SIGTERM);
        let status = self.wait_for_exit();
        assert_eq!(status.code(), Some(0), "signal {:?}\n{}", status.signal(), self.output());
        assert_eq!(self.leftovers(), [] as [String; 0]);
    }

    /// Returns the PID and command line of every process of this test that is still running.
    pub fn leftovers(&self) -> Vec<String> {
        self.processes().into_iter().map(|pid| format!("{pid} {}", command_line(pid))).collect()
    }

    fn processes(&self) -> Vec<i32> {
        let marks = [MARKER_VARIABLE, LOCALE_MARKER_VARIABLE]
            .map(|name| format!("{name}={}", self.path().display()).into_bytes());
        let numbers = fs::read_dir("/proc")
            .expect("/proc is there")
            .filter_map(|e| e.ok()?.file_name().to_str()?.parse().ok());
        numbers
            .filter(|pid: &i32| {
                let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
                environment.split(|b| *b == 0).any(|entry| marks.iter().any(|mark| entry == mark))
            })
            .collect()
    }
}

impl Drop for Bed {
    fn drop(&mut self) {
        if let Some(mut daemon) = self.keeper.take() {
            kill(daemon.id() as i32, libc::SIGKILL);
            daemon.wait().ok();
        }
        let deadline = wait::Deadline::normal();
        loop {
            let left = self.processes();
            if left.is_empty() || deadline.has_passed() {
                break;
            }
            for pid in left {
                kill(pid, libc::SIGKILL);
            }
            sleep(Duration::from_millis(20));
        }
        self.remove_cgroups();
    }
}

impl Bed {
    /// Removes the cgroups that a killed woodward left behind. Thousands of them slow the host
    /// down, and another directory may get the inode number that they are named after.
    fn remove_cgroups(&self) {
        let Ok(state) = fs::metadata(self.path().join("state")) else { return };
        let ours = format!("woodward-{:x}-{:x}*", state.dev(), state.ino());
        // Cgroups that still contain an exiting process are left in place.
        let mut find = Command::new("find");
        find.args(["/sys/fs/cgroup", "-name", &ours, "-prune"]);
        find.args(["-exec", "find", "{}", "-type", "d", "-delete", ";"]);
        // Searching the cgroups of other daemons and test hosts would cost more CPU time than most
        // tests.
        find.args(["-o", "-name", "woodward-*", "-prune", "-o", "-name", "*-bed", "-prune"]);
        let _ = find.stderr(Stdio::null()).status();
    }
}

/// Sends a signal. It is not an error if the process has already exited.
pub fn kill(pid: i32, signal: i32) {
    nix::sys::signal::kill(
        nix::unistd::Pid::from_raw(pid),
        nix::sys::signal::Signal::try_from(signal).expect("a signal"),
    )
    .ok();
}

/// Returns whether a process is alive. Zombies and exiting processes are not, because a cgroup may
/// count as empty before its last process is a zombie.
pub fn is_alive(pid: i32) -> bool {
    const PF_EXITING: u64 = 4;
    let stat = stat(pid);
    let number = |n: usize| stat.get(n).and_then(|field| field.parse::<u64>().ok()).unwrap_or(0);
    let ends =
        matches!(stat.first().map(String::as_str), Some("Z" | "X")) || number(6) & PF_EXITING != 0;
    // Its other threads may still be running.
    !stat.is_empty() && (!ends || number(17) > 1)
}

/// Returns whether a process has released its sockets and locks. An exiting process does that only
/// after it has disappeared from [`Bed::leftovers`].
pub fn has_closed_its_files(pid: i32) -> bool {
    let stat = stat(pid);
    stat.is_empty() || matches!(stat[0].as_str(), "Z" | "X") && !is_alive(pid)
}

/// Returns the fields of `/proc/PID/stat` after the name, or none if the process does not exist.
fn stat(pid: i32) -> Vec<String> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit(')').next().unwrap_or_default().split_whitespace().map(str::to_owned).collect()
}

fn command_line(pid: i32) -> String {
    String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default())
        .replace('\0', " ")
}
