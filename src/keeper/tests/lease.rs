//! Tests the lease with a real keeper and a scripted daemon.
//!
//! This program plays all three roles. Without arguments it runs the tests, with `keeper DIR ROLE`
//! it is the keeper, and with `daemon DIR ROLE` it is the daemon. A test writes commands to the
//! file `orders`. The daemon runs them in order, and writes the keeper's reports to `log`.

#![allow(clippy::disallowed_methods, reason = "a test starts programs and waits")]
#![allow(clippy::expect_used, reason = "a test")]

mod common;

use std::ffi::CString;
use std::fs::{self, File};
use std::io::Read;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use common::{Bed, Daemon, OwnedReport, block_exec, children, is_alive, keeper, kill};
use woodward_keeper::image::{Ids, Image};
use woodward_keeper::wire::lease::{self as renewals, Standing};
use woodward_keeper::wire::{Order, Targets};

fn main() {
    let args: Vec<String> = std::env::args().collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args[1..] {
        ["keeper", dir, role] => keeper(dir, role),
        ["daemon", dir, _] => daemon(Path::new(dir)),
        _ => tests(args.get(1).copied().filter(|a| !a.starts_with('-'))),
    }
}

macro_rules! tests {
    ($($name:ident)*) => { [$((stringify!($name), $name as fn())),*] };
}

fn tests(filter: Option<&str>) {
    // SAFETY: no thread has been started yet.
    unsafe { common::inherited::reset() };
    let tests = tests![
        an_expired_lease_kills_bound_groups_and_rejects_late_renewals
        bound_services_do_not_start_without_a_valid_lease
        a_term_ends_on_request_or_succession_and_cannot_be_resumed
        a_new_daemon_resumes_the_existing_lease
        the_lease_expires_while_the_daemon_is_stopped
        processes_that_keep_forking_are_killed_at_the_deadline
        a_hanging_exec_does_not_delay_the_expiry
        without_cgroups_table_entries_and_marked_processes_are_killed
        an_invalid_lease_request_restarts_the_daemon
        the_lease_survives_an_upgrade_of_the_keeper
        only_forward_wall_clock_jumps_shorten_the_lease
        the_watchdog_is_fed_unless_processes_run_without_a_lease
        only_the_keeper_has_real_time_priority_while_a_group_is_bound
        only_bound_services_die_with_the_keeper
    ];
    for (name, test) in tests.iter().filter(|(name, _)| filter.is_none_or(|f| name.contains(f))) {
        println!("test {name} ...");
        test();
    }
    println!("all passed");
}

// ---- the tests ----

/// The test harness: a keeper with a scripted daemon, and a cgroup.
struct LeaseBed {
    bed: Bed,
    group: PathBuf,
}

impl LeaseBed {
    fn new(name: &str) -> LeaseBed {
        let bed = Bed::new(name);
        let group = hierarchy().join(format!("guard-{}-{name}", std::process::id()));
        fs::create_dir_all(group.join("db")).expect("a cgroup");
        bed.line("ready ");
        LeaseBed { bed, group }
    }

    /// Passes commands to the daemon, and waits until it has run them.
    fn run_commands(&self, commands: &str) {
        let new = self.bed.dir.join("orders.new");
        let place = self.bed.dir.join("orders");
        fs::write(&new, commands).expect("a file");
        fs::rename(&new, &place).expect("a file");
        let taken = self.bed.dir.join(TAKEN);
        // Check in this order, because the file moves from the first path to the second.
        self.bed.wait("orders taken", |_| (!place.exists() && !taken.exists()).then_some(()));
    }

    /// Sets a deadline that expires soon. If the request arrives after its own deadline, it is
    /// retried with a longer one.
    fn arm_briefly(&self, term: u64, number: u64) {
        let is_answer = |line: &&String| line.starts_with("lease ");
        for left in [200, 2000, 20_000] {
            let before = self.bed.lines().iter().filter(is_answer).count();
            self.run_commands(&format!("arm {term} {number} {left}"));
            self.bed.wait("an answer", |lines| {
                (lines.iter().filter(is_answer).count() > before).then_some(())
            });
            let armed = format!("armed={number} ");
            if self.bed.lines().iter().filter(is_answer).any(|line| line.contains(&armed)) {
                return;
            }
        }
        panic!("every arming came too late");
    }

    /// Waits for a log line that starts with `start` and contains `with`.
    fn line(&self, start: &str, with: &str) -> String {
        self.bed.wait(&format!("{start}...{with}"), |lines| {
            lines.iter().find(|l| l.starts_with(start) && l.contains(with)).cloned()
        })
    }

    /// Waits until the process in this slot is running, and returns its PID.
    fn pid(&self, slot: u32) -> i32 {
        let line = self.line(&format!("entry {slot} "), "Running");
        line.rsplit(' ').next().and_then(|pid| pid.parse().ok()).expect("a process id")
    }

    fn processes(&self) -> Vec<i32> {
        let groups = fs::read_dir(self.group.join("db")).into_iter().flatten().flatten();
        let texts =
            groups.filter_map(|group| fs::read_to_string(group.path().join("cgroup.procs")).ok());
        let pids = texts
            .flat_map(|text| text.lines().filter_map(|pid| pid.parse().ok()).collect::<Vec<_>>());
        pids.filter(|&pid| is_alive(pid)).collect()
    }

    fn wait_until(&self, what: &str, condition: impl Fn() -> bool) {
        self.bed.wait(what, |_| condition().then_some(()));
    }

    fn last_daemon(&self) -> i32 {
        let lines = self.bed.lines();
        let last = lines.iter().rev().find_map(|l| l.strip_prefix("ready "));
        last.and_then(|pid| pid.parse().ok()).expect("a process id")
    }
}

impl Drop for LeaseBed {
    fn drop(&mut self) {
        let _ = fs::write(self.group.join("cgroup.kill"), "1");
        for _ in 0..500 {
            for group in fs::read_dir(self.group.join("db")).into_iter().flatten().flatten() {
                let _ = fs::remove_dir(group.path());
            }
            let _ = fs::remove_dir(self.group.join("db"));
            if fs::remove_dir(&self.group).is_ok() {
                return;
            }
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
    }
}

/// Returns the mount point of the cgroup v2 hierarchy.
fn hierarchy() -> PathBuf {
    let mounts = fs::read_to_string("/proc/self/mountinfo").expect("mounts");
    let line =
        mounts.lines().find(|line| line.contains(" - cgroup2 ")).expect("cgroup v2 is mounted");
    line.split(' ').nth(4).expect("a place").into()
}

/// The file that holds the commands while the daemon runs them.
const TAKEN: &str = "orders.taken";

const STUBBORN_SCRIPT: &str =
    "trap '' TERM HUP; (setsid sleep 1000 &); while :; do sleep 1000; done";

fn an_expired_lease_kills_bound_groups_and_rejects_late_renewals() {
    let it = LeaseBed::new("late");
    it.run_commands(&format!(
        "begin 1 60000\nbind db 1\narm 1 1 50000\nsh 0 db/s {STUBBORN_SCRIPT}\nspawn 0 1"
    ));
    it.line("lease ", "armed=1 ");
    it.pid(0);
    it.wait_until("a process that went away", || it.processes().len() >= 3);
    it.arm_briefly(1, 2);
    let fired = it.line("lease 1 ", "over");
    it.wait_until("an empty group", || it.processes().is_empty());
    // The expiry is reported before the exits of the killed processes.
    let lines = it.bed.lines();
    let at = |what: &str| lines.iter().position(|l| l.contains(what));
    it.bed.line("entry 0 1 Ended(Signal(9))");
    assert!(at(&fired) < at("Ended(Signal(9))").or(Some(usize::MAX)), "{lines:#?}");
    it.run_commands("arm 1 3 50000\nack 0 1\nspawn 0 2");
    it.line("entry 0 2 ", "Failed { step: 13");
    assert!(!it.bed.lines().iter().any(|l| l.contains("armed=3")), "a late arming was accepted");
    assert!(it.processes().is_empty());
}

fn bound_services_do_not_start_without_a_valid_lease() {
    let it = LeaseBed::new("right");
    it.run_commands("sh 0 db/s exec sleep 1000\nspawn 0 1");
    it.line("entry 0 1 ", "Failed { step: 13");
    it.run_commands("begin 1 60000\nbind db 1\nack 0 1\nspawn 0 2");
    it.line("entry 0 2 ", "Failed { step: 13");
    // This service is in another group, whose name only starts with `db`.
    it.run_commands("arm 1 1 50000\nsh 1 dbx/s exec sleep 1000\nspawn 1 1");
    it.line("entry 1 1 ", "Failed { step: 13");
    it.run_commands("arm 1 2 60001\narm 1 3 0\narm 2 4 5000\nack 0 2\nspawn 0 3");
    it.pid(0);
    let lines = it.bed.lines();
    let last = lines.iter().rev().find(|l| l.starts_with("lease ")).expect("a state");
    assert!(
        last.contains("armed=1 "),
        "too far ahead, not later than now, of another term: {last}"
    );
    // A service that is not in a failover group needs no lease.
    it.run_commands("free 2 other/s exec sleep 1000\nspawn 2 1");
    it.pid(2);
}

fn a_term_ends_on_request_or_succession_and_cannot_be_resumed() {
    let it = LeaseBed::new("terms");
    it.run_commands(&format!(
        "begin 1 60000\nbind db 1\narm 1 1 50000\nsh 0 db/s {STUBBORN_SCRIPT}\nspawn 0 1"
    ));
    it.pid(0);
    it.run_commands("end 7\nend 1");
    it.line("lease 1 ", "over");
    it.line("entry 0 1 ", "Ended");
    it.wait_until("an empty group", || it.processes().is_empty());
    it.run_commands(
        "unbind db\nbegin 1 60000\nbegin 3 60000\nbind db 1\nack 0 1\narm 3 1 50000\nspawn 0 2",
    );
    it.line("lease 3 ", "stands");
    it.line("entry 0 2 ", "Failed { step: 13");
    it.run_commands("bind db 3\nack 0 2\nspawn 0 3");
    it.line("entry 0 3 ", "Running");
    // Beginning the next term ends the current one.
    it.run_commands("begin 4 60000");
    it.line("lease 4 ", "stands");
    it.line("entry 0 3 ", "Ended(Signal(9))");
    it.wait_until("an empty group", || it.processes().is_empty());
    it.run_commands("begin 2 60000\nask");
    let lines = it.bed.lines();
    assert!(
        lines
            .iter()
            .rev()
            .find(|l| l.starts_with("lease "))
            .is_some_and(|l| l.starts_with("lease 4 "))
    );
}

fn a_new_daemon_resumes_the_existing_lease() {
    let it = LeaseBed::new("found");
    it.run_commands(
        "begin 5 60000\nbind db 5\narm 5 9 50000\nsh 0 db/s exec sleep 1000\nspawn 0 1",
    );
    let service = it.pid(0);
    kill(it.last_daemon(), libc::SIGKILL);
    it.line("found lease 5 ", "stands armed=9 ");
    it.line("found bound db 5", "");
    it.line(&format!("found db/s 1 Running {service}"), "");
    it.run_commands("arm 5 10 50000");
    it.line("lease 5 ", "armed=10 ");
    assert!(is_alive(service));
    // This time the daemon hangs, so the lease is not renewed in time.
    it.arm_briefly(5, 11);
    it.run_commands("hang");
    it.wait_until("its end", || !is_alive(service));
    kill(it.last_daemon(), libc::SIGKILL);
    it.line("found lease 5 ", "over armed=11 ");
}

fn the_lease_expires_while_the_daemon_is_stopped() {
    let it = LeaseBed::new("stopped");
    it.run_commands(&format!(
        "begin 1 60000\nbind db 1\narm 1 1 50000\nsh 0 db/s {STUBBORN_SCRIPT}\nspawn 0 1"
    ));
    let service = it.pid(0);
    it.arm_briefly(1, 2);
    let daemon = it.last_daemon();
    kill(daemon, libc::SIGSTOP);
    it.wait_until("its end", || !is_alive(service) && it.processes().is_empty());
    kill(daemon, libc::SIGCONT);
    // Either this daemon logs the expiry, or its successor does. A daemon that stays stopped for
    // long is replaced.
    let is_over = |line: &String| line.contains("lease 1 ") && line.contains("over");
    it.bed.wait("the end of the lease", |lines| lines.iter().any(is_over).then_some(()));
}

fn processes_that_keep_forking_are_killed_at_the_deadline() {
    let it = LeaseBed::new("forks");
    // Ten processes keep replacing themselves with a child in a new session.
    let runner = "r() { setsid sh -c \"$1\" r \"$1\" & exit; }; trap '' TERM; sleep 0.01; r \"$1\"";
    let script = format!(
        "for i in 1 2 3 4 5 6 7 8 9 10; do sh -c '{runner}' r '{runner}' & done; sleep 1000"
    )
    .replace("trap '' TERM; ", "");
    it.run_commands(&format!(
        "begin 1 60000\nbind db 1\narm 1 1 50000\nsh 0 db/s {script}\nspawn 0 1"
    ));
    it.pid(0);
    let first = it.processes();
    it.wait_until("others", || {
        it.processes().iter().filter(|pid| !first.contains(pid)).count() > 5
    });
    it.arm_briefly(1, 2);
    it.line("lease 1 ", "over");
    it.wait_until("an empty group", || it.processes().is_empty());
}

fn a_hanging_exec_does_not_delay_the_expiry() {
    let it = LeaseBed::new("exec");
    let held = it.bed.dir.join("held");
    fs::copy("/bin/sleep", &held).expect("a program");
    let mut events = block_exec(&held).expect("the right to hold an exec (CAP_SYS_ADMIN)");
    it.run_commands(&format!(
        "begin 1 60000\nbind db 1\narm 1 1 50000\nprogram 0 db/s {}\nspawn 0 1",
        held.display()
    ));
    events.read_exact(&mut [0u8; 24]).expect("an exec that waits");
    assert_eq!(it.processes().len(), 1);
    it.arm_briefly(1, 2);
    it.line("lease 1 ", "over");
    it.wait_until("an empty group", || it.processes().is_empty());
}

fn without_cgroups_table_entries_and_marked_processes_are_killed() {
    let it = LeaseBed::new("bare");
    let away = it.bed.dir.join("away");
    let script = format!("setsid sh -c 'echo $$ > {}; sleep 1000' & sleep 1000", away.display());
    it.run_commands(&format!(
        "begin 1 60000\nbare db 1\narm 1 1 50000\nsh 0 db/s {script}\nfree 1 o/s exec sleep 1000"
    ));
    it.run_commands("marked 0 1 db/s#1\nmarked 1 1 o/s#1");
    let service = it.pid(0);
    let other = it.pid(1);
    let left = || fs::read_to_string(&away).ok()?.trim().parse::<i32>().ok();
    it.wait_until("one that left", || left().is_some_and(is_alive));
    it.arm_briefly(1, 2);
    it.line("lease 1 ", "over");
    it.wait_until("their end", || !is_alive(service) && !left().is_some_and(is_alive));
    assert!(is_alive(other));
}

fn an_invalid_lease_request_restarts_the_daemon() {
    let it = LeaseBed::new("nonsense");
    let mut last = it.last_daemon();
    for order in ["begin 1 0", "begin 0 5000", "begin 1 99999999999", "raw", "watchdog /dev/null 0"]
    {
        it.run_commands(order);
        last = it.bed.wait("another daemon", |_| Some(it.last_daemon()).filter(|pid| *pid != last));
    }
    assert!(!it.bed.lines().iter().any(|l| l.contains("found lease")), "nothing of it was taken");
}

fn the_lease_survives_an_upgrade_of_the_keeper() {
    let it = LeaseBed::new("image");
    it.run_commands(
        "begin 5 60000\nbind db 5\narm 5 1 50000\nsh 0 db/s exec sleep 1000\nspawn 0 1",
    );
    let service = it.pid(0);
    let before = it.last_daemon();
    it.run_commands("replace");
    it.bed.wait("another daemon", |_| Some(it.last_daemon()).filter(|pid| *pid != before));
    it.line("found lease 5 ", "stands armed=1 ");
    it.line("found bound db 5", "");
    assert!(is_alive(service));
    it.arm_briefly(5, 2);
    it.line("lease 5 ", "over");
    it.wait_until("its end", || !is_alive(service));
    let errors = fs::read_to_string(it.bed.dir.join("errors")).expect("a file");
    assert!(!errors.contains("cannot upgrade the keeper"), "{errors}");
}

fn only_forward_wall_clock_jumps_shorten_the_lease() {
    let it = LeaseBed::new("wall");
    let set = |ms: i64| {
        let new = it.bed.dir.join("wall.new");
        fs::write(&new, ms.to_string()).expect("a file");
        fs::rename(&new, it.bed.dir.join("wall")).expect("a file");
    };

    it.run_commands(
        "begin 1 60000\nbind db 1\narm 1 1 50000\nsh 0 db/s exec sleep 1000\nspawn 0 1",
    );
    let service = it.pid(0);
    let deadline = || {
        let is_answer = |line: &&String| line.starts_with("lease ");
        let before = it.bed.lines().iter().filter(is_answer).count();
        it.run_commands("ask");
        let last = it
            .bed
            .wait("an answer", |lines| lines.iter().filter(is_answer).skip(before).last().cloned());
        last.rsplit('=').next().and_then(|n| n.parse::<i64>().ok()).expect("a deadline")
    };

    let first = deadline();
    set(-60_000);
    assert_eq!(deadline(), first);

    set(-50_000);
    let near = deadline();
    assert!((9_900..=10_100).contains(&(first - near)), "ten seconds nearer: {first} {near}");
    assert!(is_alive(service));

    set(0);
    it.run_commands("ask");
    // The report names the clock jump as the cause.
    it.line("lease 1 ", "over ahead=");
    it.wait_until("its end", || !is_alive(service));
}

fn the_watchdog_is_fed_unless_processes_run_without_a_lease() {
    let it = LeaseBed::new("watchdog");
    let device = it.bed.dir.join("device");
    let events = it.bed.dir.join("events");
    let path = CString::new(device.to_str().expect("a path")).expect("no zero byte");
    // SAFETY: a C string.
    assert_eq!(unsafe { libc::mkfifo(path.as_ptr(), 0o600) }, 0);

    let mut options = File::options();
    let fifo = options
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK)
        .open(&device)
        .expect("a pipe");
    let fed = || {
        let mut bytes = [0u8; 4096];
        // SAFETY: writes into `bytes`.
        let n = unsafe { libc::read(fifo.as_raw_fd(), bytes.as_mut_ptr().cast(), bytes.len()) };
        bytes[..usize::try_from(n).unwrap_or(0)].to_vec()
    };

    fs::write(&events, "populated 1\n").expect("a file");
    it.run_commands(&format!(
        "watchdog {} 1\nbegin 1 60000\nfake db 1 {}\narm 1 1 50000",
        device.display(),
        events.display()
    ));
    it.line("lease 1 ", "watchdog");
    it.wait_until("food", || fed().contains(&0));

    it.run_commands("end 1");
    it.line("lease 1 ", "over");
    fed();
    // A feed is due four times a second, but is skipped because the group still has processes.
    std::thread::sleep(std::time::Duration::from_millis(900));
    assert_eq!(fed(), []);

    fs::write(&events, "populated 0\n").expect("a file");
    it.wait_until("food", || fed().contains(&0));
    it.run_commands("unbind db");
    it.wait_until("the magic close", || fed().contains(&b'V'));
}

fn only_the_keeper_has_real_time_priority_while_a_group_is_bound() {
    let it = LeaseBed::new("means");
    let keeper = it.bed.keeper.id() as i32;
    // SAFETY: the call takes no pointers.
    let policy = |pid: i32| unsafe { libc::sched_getscheduler(pid) };
    let locked = |pid: i32| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let line = status.lines().find_map(|l| l.strip_prefix("VmLck:")).map(str::to_owned);
        line.and_then(|l| l.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or(0)
    };
    assert_eq!((policy(keeper), locked(keeper)), (libc::SCHED_OTHER, 0));
    it.run_commands(
        "begin 1 60000\nbind db 1\narm 1 1 50000\nsh 0 db/s exec sleep 1000\nspawn 0 1",
    );
    let service = it.pid(0);
    it.line("lease 1 ", "memory real_time");
    assert_eq!(policy(keeper), libc::SCHED_FIFO | libc::SCHED_RESET_ON_FORK);
    assert!(locked(keeper) > 0);
    assert_eq!((policy(service), locked(service)), (libc::SCHED_OTHER, 0));
    let before = it.last_daemon();
    kill(before, libc::SIGKILL);
    let daemon =
        it.bed.wait("another daemon", |_| Some(it.last_daemon()).filter(|pid| *pid != before));
    assert_eq!((policy(daemon), locked(daemon)), (libc::SCHED_OTHER, 0));
    it.run_commands("end 1\nunbind db\nask");
    it.wait_until("an ordinary keeper", || {
        (policy(keeper), locked(keeper)) == (libc::SCHED_OTHER, 0)
    });
}

fn only_bound_services_die_with_the_keeper() {
    let it = LeaseBed::new("death");
    it.run_commands(
        "begin 1 60000\nbind db 1\narm 1 1 50000\nsh 0 db/s exec sleep 1000\nspawn 0 1",
    );
    it.run_commands(
        "user 1 db/u exec sleep 1000\nspawn 1 1\nfree 2 o/s exec sleep 1000\nspawn 2 1",
    );
    let service = it.pid(0);
    let user = it.pid(1);
    let other = it.pid(2);
    it.bed.signal(libc::SIGKILL);
    it.wait_until("their end", || !is_alive(service) && !is_alive(user));
    assert!(is_alive(other));
    kill(other, libc::SIGKILL);
    assert!(children(it.bed.keeper.id()).is_empty());
}

// ---- the daemon ----

fn describe_lease(standing: &Standing) -> String {
    let Standing { term, fired, deadline, armed, means, ahead, .. } = *standing;
    let ahead = if ahead > 0 { format!(" ahead={ahead}") } else { String::new() };
    let stands = if fired > 0 { format!("over{ahead}") } else { "stands".to_owned() };
    let bit = |bit, name| if means & bit != 0 { name } else { "" };
    let means = [
        bit(renewals::MEMORY, "memory "),
        bit(renewals::REAL_TIME, "real_time "),
        bit(renewals::WATCHDOG, "watchdog "),
    ];
    format!("lease {term} {stands} armed={armed} {}deadline={deadline}", means.concat())
}

fn daemon(dir: &Path) {
    // SAFETY: the keeper passed this descriptor, and nothing else owns it. It can block because the
    // loop polls it first.
    let channel = unsafe {
        libc::fcntl(woodward_keeper::CHANNEL, libc::F_SETFL, 0);
        OwnedFd::from_raw_fd(woodward_keeper::CHANNEL)
    };
    let daemon = Daemon { channel, dir: dir.to_path_buf() };

    for heard in daemon.snapshot() {
        match heard {
            OwnedReport::Lease(standing) => {
                daemon.log(&format!("found {}", describe_lease(&standing)))
            }
            OwnedReport::Bound(group, term) => daemon.log(&format!("found bound {group} {term}")),
            OwnedReport::Entry { generation, state, pid, name, .. } => {
                daemon.log(&format!("found {name} {generation} {state:?} {pid}"));
            }
            _ => {}
        }
    }

    // Do not repeat the commands that got the previous daemon killed.
    let orders = dir.join("orders");
    let taken = dir.join(TAKEN);
    let _ = fs::remove_file(&taken);
    daemon.log(&format!("ready {}", std::process::id()));

    loop {
        let mut poll =
            libc::pollfd { fd: daemon.channel.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        // SAFETY: writes to `poll`.
        if unsafe { libc::poll(&mut poll, 1, 5) } == 1 {
            for heard in daemon.receive() {
                match heard {
                    OwnedReport::Lease(standing) => daemon.log(&describe_lease(&standing)),
                    OwnedReport::Entry { slot, generation, state, pid, .. } => {
                        daemon.log(&format!("entry {slot} {generation} {state:?} {pid}"));
                    }
                    OwnedReport::Ping => daemon.request(&Order::Pong, &[]),
                    _ => {}
                }
            }
        }

        if fs::rename(&orders, &taken).is_ok() {
            let text = fs::read_to_string(&taken).expect("orders");
            let hangs = text.ends_with("hang");
            text.lines().for_each(|line| run_command(&daemon, line));
            fs::remove_file(&taken).expect("carried out");
            if text.contains("replace") {
                std::process::exit(0);
            }
            if hangs {
                // SAFETY: the call takes no arguments.
                unsafe { libc::pause() };
            }
        }
    }
}

fn open(path: &Path, write: bool) -> OwnedFd {
    File::options().read(!write).write(write).open(path).expect("a file").into()
}

fn group() -> PathBuf {
    // The cgroup has the same suffix as the state directory: the test's PID and name.
    let dir = std::env::args().nth(2).expect("a directory");
    let name = dir.rsplit("woodward-keeper-").next().expect("a name").to_owned();
    hierarchy().join(format!("guard-{name}")).join("db")
}

fn run_command(daemon: &Daemon, line: &str) {
    let words: Vec<&str> = line.split(' ').collect();
    let number = |n: usize| words[n].parse::<u64>().expect("a number");
    let rest = |n: usize| words[n..].join(" ");
    let bind = |term, files: Option<[OwnedFd; 2]>| {
        let order = Order::Bind { group: b"db", term, cgroup: files.is_some(), messages: b"" };
        let files = files.iter().flatten().collect::<Vec<_>>();
        daemon.request(&order, &files);
    };
    let image = |script: String, bound| Image {
        program: b"/bin/sh".to_vec(),
        arguments: [b"sh".to_vec(), b"-c".to_vec(), script.into_bytes()].into(),
        environment: vec![b"PATH=/usr/bin:/bin".to_vec()],
        bound,
        ..Image::default()
    };

    match words[0] {
        "begin" => daemon.request(&Order::Begin { term: number(1), hold: number(2) }, &[]),
        "bind" => {
            let dir = group();
            bind(
                number(2),
                Some([
                    open(&dir.join("cgroup.kill"), true),
                    open(&dir.join("cgroup.events"), false),
                ]),
            );
        }
        "bare" => bind(number(2), None),
        "fake" => {
            let events = Path::new(words[3]);
            bind(number(2), Some([open(Path::new("/dev/null"), true), open(events, false)]));
        }
        "arm" => {
            let mut t = libc::timespec { tv_sec: 0, tv_nsec: 0 };
            // SAFETY: writes to `t`.
            unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &mut t) };
            let deadline = t.tv_sec as u64 * 1000 + t.tv_nsec as u64 / 1_000_000 + number(3);
            // Add a margin, so that a deadline that is too far away still is when the message
            // arrives.
            let deadline = if number(3) > 60_000 { deadline + 30_000 } else { deadline };
            daemon.request(&Order::Arm { term: number(1), number: number(2), deadline }, &[]);
        }
        // The keeper answers even a refused request with the lease status.
        "ask" => daemon.request(&Order::Begin { term: 1, hold: 60_000 }, &[]),
        "unbind" => daemon.request(&Order::Unbind { group: words[1].as_bytes() }, &[]),
        "end" => daemon.request(&Order::EndTerm { term: number(1) }, &[]),
        "watchdog" => {
            let device = open(Path::new(words[1]), true);
            daemon.request(&Order::Watchdog { timeout: number(2) as u32 }, &[&device]);
        }
        "sh" => daemon.define_image(number(1) as u32, words[2], &image(rest(3), true)),
        "free" => daemon.define_image(number(1) as u32, words[2], &image(rest(3), false)),
        "user" => {
            let ids = Some(Ids { uid: 65534, gid: 65534, groups: Vec::new() });
            daemon.define_image(number(1) as u32, words[2], &Image { ids, ..image(rest(3), true) });
        }
        "program" => {
            let program = words[3].as_bytes().to_vec();
            let image = Image { program, ..image(String::new(), true) };
            daemon.define_image(number(1) as u32, words[2], &image);
        }
        "spawn" => {
            let slot = number(1) as u32;
            let generation = number(2);
            // Use a new cgroup, because the kernel may kill a process that starts in one that was
            // killed before.
            let directory = group().join(format!("{slot}-{generation}"));
            fs::create_dir(&directory).expect("a cgroup");
            let directory = open(&directory, false);
            let targets = Targets::default();
            daemon.request(
                &Order::Spawn { slot, generation, cgroup: true, targets, additions: b"" },
                &[&directory],
            );
        }
        "marked" => {
            daemon.spawn(number(1) as u32, number(2), &format!("WOODWARD_CHILD={}\0", words[3]))
        }
        "ack" => daemon.request(&Order::Ack { slot: number(1) as u32, generation: number(2) }, &[]),
        "raw" => {
            let mut bytes = vec![1u8, 0, 0, 0, 0, 0, 0, 0];
            // This is a `Bind` request with an empty group name.
            let length = 24u16.to_ne_bytes();
            bytes.extend([length[0], length[1], 17, 0, 0, 0, 0, 0]);
            bytes.extend([0u8; 16]);
            daemon.send(&bytes, &[]);
        }
        "replace" => {
            let file = File::open("/proc/self/exe").expect("this program");
            daemon.request(&Order::Replace, &[&file.into()]);
        }
        "hang" => {}
        other => panic!("what is {other}?"),
    }
}
