//! Tests how the keeper and the daemon enforce the lease and monitor each other. The keeper is
//! real. The daemon is minimal: it arms a deadline, and arms the next one when the keeper has
//! responded.
//!
//! The arguments select the program's role:
//!
//! * none: the test;
//! * `keeper DIR`: the keeper;
//! * `daemon DIR`: the daemon;
//! * `stage ...`: the helper that sets up an isolated service.
//!
//! The test writes commands to the file `orders`. The daemon runs them and writes the resulting
//! events to `log`.

#![allow(clippy::disallowed_methods, reason = "a test starts programs and waits")]
#![allow(clippy::expect_used, reason = "a test")]

#[path = "../support/inherited.rs"]
mod inherited;
#[path = "../support/wait.rs"]
mod wait;

mod daemon;

use std::ffi::CString;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, ExitStatus};
use std::time::{Duration, Instant};

woodward_keeper::first_instructions!();

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args[1..] {
        ["keeper", dir] => keeper(dir),
        ["daemon", dir] => daemon::run(Path::new(dir)),
        ["stage", ..] => {
            // The real program does this too.
            woodward_keeper::first::unblock();
            woodward::internal::os::stage::enter(std::env::args_os().skip(2))
        }
        _ => {
            // SAFETY: no thread has been started yet.
            unsafe { inherited::reset() };
            tests(args.get(1).copied().filter(|a| !a.starts_with('-')));
            ExitCode::SUCCESS
        }
    }
}

macro_rules! tests {
    ($($name:ident)*) => { [$((stringify!($name), $name as fn())),*] };
}

fn tests(filter: Option<&str>) {
    let tests = tests![
        a_daemon_restarted_before_the_deadline_loses_nothing
        a_frozen_daemon_loses_its_group_at_the_deadline
        a_stopped_keeper_is_resumed_and_nothing_is_lost
        a_frozen_keeper_is_killed_after_the_groups_that_it_guards
        a_daemon_without_its_keeper_kills_bound_groups_and_exits
        main_and_isolated_processes_die_without_keeper_and_daemon
        leftovers_of_an_earlier_keeper_are_killed
        an_isolated_service_handles_exits_and_signals_like_any_other
        binding_too_many_groups_is_refused_with_the_limit
        the_keeper_feeds_the_watchdog_while_a_group_is_bound
        services_with_another_user_or_a_sandbox_die_with_the_keeper
    ];
    for (name, test) in tests.iter().filter(|(name, _)| filter.is_none_or(|f| name.contains(f))) {
        println!("test {name} ...");
        test();
    }
    println!("all passed");
}

fn keeper(dir: &str) -> ExitCode {
    let exe = std::env::current_exe().expect("this program");
    let words = [exe.to_str().expect("a path"), "daemon", dir];
    let daemon = words.iter().map(|w| CString::new(*w).expect("no zero byte")).collect();
    let members = woodward::internal::os::members;
    let config =
        woodward_keeper::Config { daemon, state: dir.into(), notify: None, init: false, members };
    woodward_keeper::run(config).into()
}

// The test harness.

struct Bed {
    dir: PathBuf,
    keeper: Child,
}

impl Bed {
    fn new(name: &str) -> Bed {
        let dir =
            std::env::temp_dir().join(format!("woodward-guard-{}-{name}", std::process::id()));
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir(&dir).expect("a directory");
        let keeper = Bed::start(&dir);
        let bed = Bed { dir, keeper };
        bed.wait_for_line("ready ", "");
        bed
    }

    fn start(dir: &Path) -> Child {
        let errors =
            File::options().create(true).append(true).open(dir.join("errors")).expect("a file");
        let mut command = Command::new(std::env::current_exe().expect("this program"));
        command.arg("keeper").arg(dir).stderr(errors).spawn().expect("a keeper")
    }

    /// Returns the complete lines of the log. The last line may still be being written.
    fn lines(&self) -> Vec<String> {
        let text = fs::read_to_string(self.dir.join("log")).unwrap_or_default();
        text.split_inclusive('\n')
            .filter_map(|line| line.strip_suffix('\n'))
            .map(str::to_owned)
            .collect()
    }

    fn wait<T>(&self, what: &str, mut condition: impl FnMut(&[String]) -> Option<T>) -> T {
        let start = Instant::now();
        loop {
            let lines = self.lines();
            if let Some(found) = condition(&lines) {
                return found;
            }
            let errors = fs::read_to_string(self.dir.join("errors")).unwrap_or_default();
            assert!(start.elapsed() < wait::timeout(), "no {what} in {lines:#?}\n{errors}");
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Waits for a line that begins with `start` and contains `with`. Returns the rest of the line
    /// after `start`.
    fn wait_for_line(&self, start: &str, with: &str) -> String {
        self.wait(&format!("{start}...{with}"), |lines| {
            let mut found = lines.iter().filter(|line| line.contains(with));
            found.find_map(|line| line.strip_prefix(start)).map(str::to_owned)
        })
    }

    fn until(&self, what: &str, condition: impl Fn() -> bool) {
        self.wait(what, |_| condition().then_some(()));
    }

    /// Sends commands to the daemon and waits until it has run them.
    fn send(&self, orders: &str) {
        let (new, place) = (self.dir.join("orders.new"), self.dir.join("orders"));
        fs::write(&new, orders).expect("a file");
        fs::rename(&new, &place).expect("a file");
        self.until("orders taken", || !place.exists());
    }

    fn pid(&self, path: &str) -> i32 {
        self.wait_for_line(&format!("started {path} "), "").parse().expect("a process id")
    }

    fn daemon(&self) -> i32 {
        let lines = self.lines();
        let last = lines.iter().rev().find_map(|l| l.strip_prefix("ready "));
        last.and_then(|pid| pid.parse().ok()).expect("a process id")
    }

    /// Returns the group's `sleep` processes, which exit only when they are killed. The shells that
    /// start them may exit by themselves.
    fn sleepers(&self) -> Vec<i32> {
        let name = |pid: &i32| fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        self.processes().into_iter().filter(|pid| name(pid) == "sleep\n").collect()
    }

    /// Returns all processes in the group's cgroup.
    fn processes(&self) -> Vec<i32> {
        let root = self.wait_for_line("root ", "");
        let mut todo = vec![PathBuf::from(root).join("db")];
        let mut all = Vec::new();
        while let Some(dir) = todo.pop() {
            let text = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
            all.extend(
                text.lines().filter_map(|pid| pid.parse().ok()).filter(|&pid| is_alive(pid)),
            );
            let below = fs::read_dir(dir).into_iter().flatten().flatten();
            todo.extend(
                below.filter(|e| e.file_type().is_ok_and(|t| t.is_dir())).map(|e| e.path()),
            );
        }
        all
    }

    fn wait_for_keeper_exit(&mut self) -> ExitStatus {
        let start = Instant::now();
        loop {
            if let Some(status) = self.keeper.try_wait().expect("a child") {
                return status;
            }
            assert!(start.elapsed() < wait::timeout(), "the keeper does not end");
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

impl Drop for Bed {
    fn drop(&mut self) {
        kill(self.daemon(), libc::SIGSTOP);
        let _ = self.keeper.kill();
        kill(self.daemon(), libc::SIGKILL);
        let _ = self.keeper.wait();
        woodward::internal::os::sweep(&self.dir);
        let _ = fs::remove_dir_all(&self.dir);
    }
}

fn kill(pid: i32, signal: i32) {
    // SAFETY: the test has started this process.
    unsafe { libc::kill(pid, signal) };
}

/// Returns whether a process exists and is neither a zombie nor exiting. Its cgroup may count as
/// empty before it has become a zombie.
fn is_alive(pid: i32) -> bool {
    const PF_EXITING: u64 = 4;
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let fields: Vec<&str> = stat.rsplit(") ").next().unwrap_or_default().split(' ').collect();
    let flags = fields.get(6).and_then(|flags| flags.parse::<u64>().ok());
    !matches!(fields[0], "Z" | "X") && flags.is_some_and(|flags| flags & PF_EXITING == 0)
}

/// A script that forks children into their own sessions and ignores SIGTERM and SIGHUP.
const CLINGS: &str = "trap '' TERM HUP; (setsid sh -c 'setsid sleep 1000 & sleep 1000' &); while :; do sleep 1000; done";

// The tests.

fn a_daemon_restarted_before_the_deadline_loses_nothing() {
    let bed = Bed::new("back");
    bed.send(&format!("begin 1 8000\nbind db\nbeat 1 8000\nlaunch bound db/s {CLINGS}"));
    let service = bed.pid("db/s");
    bed.until("those it has started", || bed.sleepers().len() == 3);
    let before = bed.sleepers();
    for _ in 0..3 {
        let daemon = bed.daemon();
        kill(daemon, libc::SIGKILL);
        bed.until("another daemon", || bed.daemon() != daemon);
        bed.wait_for_line(&format!("armed by {} ", bed.daemon()), "");
    }
    // Wait until after the deadline that the first daemon armed.
    let beats = bed.lines().len();
    bed.until("many beats", || bed.lines().len() > beats + 15);
    assert!(is_alive(service));
    assert_eq!(bed.sleepers().iter().filter(|pid| before.contains(pid)).count(), before.len());
    assert!(!bed.lines().iter().any(|l| l.starts_with("fired")), "{:#?}", bed.lines());
}

fn a_frozen_daemon_loses_its_group_at_the_deadline() {
    let bed = Bed::new("hangs");
    bed.send(&format!(
        "begin 1 5000\nbind db\nbeat 1 5000\nlaunch bound db/s {CLINGS}\nlaunch free o/s exec sleep 1000"
    ));
    let (service, other) = (bed.pid("db/s"), bed.pid("o/s"));
    bed.until("those it has started", || bed.processes().len() >= 4);
    kill(bed.daemon(), libc::SIGSTOP);
    bed.until("an empty group", || !is_alive(service) && bed.processes().is_empty());
    assert!(is_alive(other));
    kill(bed.daemon(), libc::SIGCONT);
    bed.wait_for_line("fired 1", "");
    // The `on_fired` callback must run before the exits of the killed processes are reported.
    let lines = bed.lines();
    let at = |what: &str| lines.iter().position(|l| l.starts_with(what)).unwrap_or(usize::MAX);
    bed.wait_for_line("ended db/s ", "");
    assert!(at("on_fired 1") < at("ended db/s"), "{lines:#?}");
    bed.send("launch bound db/t exec sleep 1000");
    bed.wait_for_line("failed db/t ", "may not run the service");
}

fn a_stopped_keeper_is_resumed_and_nothing_is_lost() {
    let bed = Bed::new("sleeps");
    bed.send("begin 1 8000\nbind db\nbeat 1 8000\nlaunch bound db/s exec sleep 1000");
    let service = bed.pid("db/s");
    kill(bed.keeper.id() as i32, libc::SIGSTOP);
    let beats = bed.lines().len();
    bed.until("many beats", || bed.lines().len() > beats + 15);
    assert!(is_alive(service));
}

fn a_frozen_keeper_is_killed_after_the_groups_that_it_guards() {
    let mut bed = Bed::new("frozen");
    bed.send(&format!("begin 1 5000\nbind db\nbeat 1 5000\nlaunch bound db/s {CLINGS}"));
    let service = bed.pid("db/s");
    bed.until("those it has started", || bed.processes().len() >= 4);
    // SIGCONT cannot wake a process that its cgroup has frozen.
    let group = PathBuf::from(bed.wait_for_line("root ", ""))
        .with_file_name(format!("frozen-{}", std::process::id()));
    fs::create_dir(&group).expect("a cgroup");
    fs::write(group.join("cgroup.procs"), bed.keeper.id().to_string()).expect("the keeper in it");
    fs::write(group.join("cgroup.freeze"), "1").expect("frozen");
    bed.wait_for_line("unguarded", "");
    bed.until("an empty group", || !is_alive(service) && bed.processes().is_empty());
    bed.wait_for_keeper_exit();
    bed.wait_for_line("no keeper: 75", "");
    fs::remove_dir(&group).expect("the cgroup is empty");
}

fn a_daemon_without_its_keeper_kills_bound_groups_and_exits() {
    let mut bed = Bed::new("alone");
    bed.send(&format!(
        "begin 1 60000\nbind db\nbeat 1 60000\nlaunch bound db/s {CLINGS}\nlaunch free o/s exec sleep 1000"
    ));
    let (service, other) = (bed.pid("db/s"), bed.pid("o/s"));
    bed.until("those it has started", || bed.processes().len() >= 4);
    kill(bed.keeper.id() as i32, libc::SIGKILL);
    bed.wait_for_keeper_exit();
    bed.wait_for_line("no keeper: 75", "empty");
    assert!(!is_alive(service) && bed.processes().is_empty());
    assert!(is_alive(other));
    let lines = bed.lines();
    let at = |what: &str| lines.iter().position(|l| l.starts_with(what)).unwrap_or(usize::MAX);
    assert!(at("unguarded") < at("no keeper"), "{lines:#?}");
}

fn main_and_isolated_processes_die_without_keeper_and_daemon() {
    let mut bed = Bed::new("both");
    let clings = CLINGS;
    bed.send(&format!(
        "begin 1 60000\nbind db\nbeat 1 60000\nlaunch bound db/s {clings}\nlaunch isolated db/i {clings}"
    ));
    let (service, warden) = (bed.pid("db/s"), bed.pid("db/i"));
    let there = || bed.processes().into_iter().filter(|&pid| namespace(pid) != namespace(service));
    bed.until("those it has started in there", || there().count() >= 6);
    let inside: Vec<i32> = there().collect();
    kill(bed.daemon(), libc::SIGSTOP);
    kill(bed.keeper.id() as i32, libc::SIGKILL);
    bed.wait_for_keeper_exit();
    bed.until("the end of both", || !is_alive(service) && !is_alive(warden));
    bed.until("an empty namespace", || !inside.iter().any(|&pid| is_alive(pid)));
    kill(bed.daemon(), libc::SIGKILL);
}

fn leftovers_of_an_earlier_keeper_are_killed() {
    let mut bed = Bed::new("swept");
    bed.send(&format!("begin 1 60000\nbind db\nbeat 1 60000\nlaunch bound db/s {CLINGS}"));
    let service = bed.pid("db/s");
    bed.until("those it has started", || bed.processes().len() >= 4);
    let daemon = bed.daemon();
    kill(daemon, libc::SIGSTOP);
    kill(bed.keeper.id() as i32, libc::SIGKILL);
    bed.wait_for_keeper_exit();
    kill(daemon, libc::SIGKILL);
    bed.until("its end", || !is_alive(service));
    assert!(!bed.processes().is_empty(), "what has left its session lives on");
    fs::remove_file(bed.dir.join("beat")).expect("a file");
    bed.keeper = Bed::start(&bed.dir);
    bed.until("another daemon", || bed.daemon() != daemon);
    bed.send("sweep db");
    bed.wait_for_line("swept db", "Ok");
    assert!(bed.processes().is_empty());
    bed.wait_for_line(&format!("found by {}: None", bed.daemon()), "");
}

fn an_isolated_service_handles_exits_and_signals_like_any_other() {
    let bed = Bed::new("inside");
    bed.send("begin 1 60000\nbind db\nbeat 1 60000");
    // The service has a low PID, and `/proc` shows only its namespace.
    let says = bed.dir.join("says");
    bed.send(&format!(
        "launch isolated db/a echo $$ $(ls -d /proc/[0-9]* | wc -l) > {}; exit 7",
        says.display()
    ));
    bed.wait_for_line("ended db/a ", "Code(7)");
    let output = fs::read_to_string(&says).expect("what it said");
    let numbers: Vec<i32> = output.split_whitespace().filter_map(|n| n.parse().ok()).collect();
    assert!(matches!(numbers[..], [2, 2..=6]), "{output}");
    bed.send("launch isolated db/b kill -SEGV $$; sleep 1000");
    bed.wait_for_line("ended db/b ", "Signal(11)");
    // A signal to the main process arrives exactly once, with or without a handler.
    let counts = bed.dir.join("counts");
    let script = format!(
        "trap 'echo got >> {0}' USR1; trap 'exit 3' TERM; : > {0}; while :; do sleep 0.01; done",
        counts.display()
    );
    bed.send(&format!("launch isolated db/c {script}"));
    bed.pid("db/c");
    let got = || fs::read_to_string(&counts).map_or(0, |text| text.lines().count());
    bed.until("a handler", || counts.exists());
    bed.send("signal main 10 db/c");
    bed.until("the first", || got() > 0);
    bed.send("signal all 10 db/c");
    bed.until("the second", || got() > 1);
    assert_eq!(got(), 2);
    bed.send("signal main 15 db/c");
    bed.wait_for_line("ended db/c ", "Code(3)");
    bed.wait_for_line("emptied db/c", "");
    bed.send("launch isolated db/d exec sleep 1000");
    bed.pid("db/d");
    bed.send("owns db/d");
    bed.wait_for_line("owns db/d ", "true true true");
    bed.send("signal all 15 db/d");
    bed.wait_for_line("ended db/d ", "Signal(15)");
    bed.send(&format!("launch isolated db/e {CLINGS}"));
    bed.pid("db/e");
    bed.until("those it has started", || bed.processes().len() >= 6);
    bed.send("kill db/e");
    bed.wait_for_line("emptied db/e", "");
    assert!(bed.processes().is_empty());
}

fn binding_too_many_groups_is_refused_with_the_limit() {
    let bed = Bed::new("full");
    let binds: String = (1..=257).map(|n| format!("bind g{n}\n")).collect();
    bed.send(&format!("begin 1 60000\n{binds}bind g1\nunbind g7\nbind h\nbind i"));
    let refused: Vec<String> =
        bed.lines().into_iter().filter(|line| line.starts_with("cannot ")).collect();
    let full = "this node already has the maximum of 256 failover groups";
    assert_eq!(
        refused,
        [
            format!("cannot bind g257 to the failover lease: {full}"),
            format!("cannot bind i to the failover lease: {full}")
        ]
    );
}

fn the_keeper_feeds_the_watchdog_while_a_group_is_bound() {
    let bed = Bed::new("watchdog");
    let path = bed.dir.join("device");
    let name = CString::new(path.to_str().expect("a path")).expect("no zero byte");
    // SAFETY: `name` is a valid C string.
    assert_eq!(unsafe { libc::mkfifo(name.as_ptr(), 0o600) }, 0);
    let mut options = File::options();
    let mut device =
        options.read(true).write(true).custom_flags(libc::O_NONBLOCK).open(&path).expect("a pipe");
    let mut fed = |byte: u8| {
        let mut bytes = [0u8; 4096];
        let n = device.read(&mut bytes).unwrap_or(0);
        bytes[..n].contains(&byte)
    };
    bed.send(&format!("watchdog {} 1000\nbegin 1 20000\nbeat 1 20000", path.display()));
    bed.wait_for_line("armed by ", "");
    for _ in 0..2 {
        bed.send("bind db");
        bed.wait("food", |_| fed(0).then_some(()));
        bed.send("unbind db");
        bed.wait("the magic close", |_| fed(b'V').then_some(()));
    }
}

fn services_with_another_user_or_a_sandbox_die_with_the_keeper() {
    let mut bed = Bed::new("user");
    bed.send("begin 1 60000\nbind db\nbeat 1 60000\nlaunch user db/u exec sleep 1000\nlaunch staged db/v exec sleep 1000");
    let both = [bed.pid("db/u"), bed.pid("db/v")];
    let daemon = bed.daemon();
    kill(daemon, libc::SIGSTOP);
    kill(bed.keeper.id() as i32, libc::SIGKILL);
    bed.wait_for_keeper_exit();
    bed.until("their end", || !both.iter().any(|&pid| is_alive(pid)));
    kill(daemon, libc::SIGKILL);
}

fn namespace(pid: i32) -> String {
    fs::read_link(format!("/proc/{pid}/ns/pid"))
        .map_or_else(|_| String::new(), |link| link.display().to_string())
}
