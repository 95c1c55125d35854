//! Tests with more services than the keeper starts at a time. All of them must start without
//! exceeding the descriptor limit.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use jiff::Timestamp;

use crate::support::bed::{Bed, kill};
use crate::support::daemon::{daemon_pid, kill_the_daemon};

/// Returns this many services, as TOML tables with the name `table`.
fn sleepers(table: &str, services: usize) -> String {
    (0..services)
        .map(|n| format!("[[{table}]]\nid = \"s{n}\"\ncommand = [\"sleep\", \"1000\"]\n"))
        .collect()
}

/// Returns a tree of this many independent services, each with these keys.
fn tree(services: usize, keys: &str) -> String {
    let children = sleepers("child", services);
    format!(
        "id = \"t\"\norder = \"dependencies\"\nintensity = 10000\n[defaults]\n{keys}\n{children}"
    )
}

/// Limits a command to `most` descriptors, in a way that even root cannot raise.
fn with_descriptors(command: &mut Command, most: u64) -> &mut Command {
    const CAP_SYS_RESOURCE: libc::c_ulong = 24;
    let limit = move || {
        // SAFETY: these are plain system calls with valid arguments. A process that cannot drop the
        // capability does not have it.
        unsafe {
            libc::prctl(libc::PR_CAPBSET_DROP, CAP_SYS_RESOURCE, 0, 0, 0);
            libc::setrlimit(libc::RLIMIT_NOFILE, &libc::rlimit { rlim_cur: most, rlim_max: most });
        }
        Ok(())
    };
    // SAFETY: the closure only makes system calls, which is safe between fork and exec.
    unsafe { command.pre_exec(limit) }
}

#[test]
fn simultaneous_starts_and_hooks_stay_within_the_descriptor_limit_as_root() {
    const SERVICES: usize = 1100;
    let mut bed = Bed::new();
    let log = bed.path().join("ran");
    let note = |what: &str| format!("[\"sh\", \"-c\", \"echo {what} >> {}\"]", log.display());
    // The timeout is long because two commands must run within it, however little CPU time the test
    // gets.
    let keys = format!(
        "shutdown = \"2m\"\noutput = \"null\"\nbefore_start = [{}]\nstop = {{ command = {} }}\nafter_stop = [{}]",
        note("before"),
        note("stop"),
        note("after")
    );
    let file = bed.write("tree.toml", &tree(SERVICES, &keys));
    bed.run_with(&[file], |command| with_descriptors(command, 2048));
    bed.wait_until_up();
    bed.client_ok(&["shutdown"]);
    let status = bed.wait_for_exit();
    let (ran, output) = (bed.read("ran"), bed.output());
    assert!(status.success(), "{status}: {:#?}", output.lines().rev().take(10).collect::<Vec<_>>());
    let counts =
        ["before", "stop", "after"].map(|what| ran.lines().filter(|line| *line == what).count());
    assert_eq!(counts, [SERVICES; 3]);
    let wrong = output.lines().find(|line| line.contains("failed") || line.contains("descriptors"));
    assert_eq!(wrong, None);
}

/// Starts this many services below `t/many`, each with these keys.
fn up_below_many(services: usize, keys: &str) -> Bed {
    let head = format!(
        "id = \"t\"\n[defaults]\n{keys}\n[[child]]\nid = \"many\"\norder = \"dependencies\"\n"
    );
    Bed::up(&(head + &sleepers("child.child", services)))
}

/// Starts and stops this many services below `t/many`, and then pauses the keeper, which handles no
/// requests until SIGCONT.
fn with_paused_keeper(services: usize) -> Bed {
    let bed = up_below_many(services, "");
    bed.client_ok(&["stop", "t/many"]);
    kill(bed.keeper_pid(), libc::SIGSTOP);
    bed
}

/// Runs a command on `t/many` without waiting for it.
fn spawn_command(bed: &Bed, verb: &str) -> Child {
    bed.command()
        .args([verb, "t/many"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("a client")
}

fn starting(bed: &Bed) -> usize {
    bed.status().iter().filter(|row| row["state"] == "starting").count()
}

#[test]
fn a_queued_start_that_is_stopped_never_runs() {
    const SERVICES: usize = 400;
    let bed = with_paused_keeper(SERVICES);
    let mut start = spawn_command(&bed, "start");
    bed.wait("all to be starting", |bed| starting(bed) > SERVICES);
    let mut stop = spawn_command(&bed, "stop");
    bed.wait("the stop to take effect", |bed| starting(bed) < SERVICES);
    kill(bed.keeper_pid(), libc::SIGCONT);
    assert!(stop.wait().expect("it ends").success());
    start.wait().expect("it ends");
    let started = bed.client_ok(&["events", "t/many"]).matches("started, pid").count();
    assert!(
        (SERVICES..SERVICES * 3 / 2).contains(&started),
        "{started} starts, the first ones among them"
    );
    bed.stop();
}

#[test]
fn the_next_daemon_runs_queued_starts_without_counting_a_crash() {
    const SERVICES: usize = 400;
    let bed = with_paused_keeper(SERVICES);
    let mut start = spawn_command(&bed, "start");
    bed.wait("all to be starting", |bed| starting(bed) > SERVICES);
    kill(daemon_pid(&bed).expect("a daemon"), libc::SIGKILL);
    kill(bed.keeper_pid(), libc::SIGCONT);
    start.wait().expect("it ends");
    bed.wait_until_up();
    let facts = bed.client_ok(&["events", "t/many"]);
    assert_eq!(
        facts.lines().find(|fact| fact.contains("restart") || fact.contains("failed")),
        None
    );
    let rows = bed.status();
    assert_eq!(rows.iter().filter(|row| row["pid"].is_number()).count(), SERVICES);
    bed.stop();
}

/// Returns the stop deadlines of the services that have one, in the order of the tree.
fn deadlines(bed: &Bed) -> Vec<Timestamp> {
    bed.status().iter().filter_map(|row| row["next"].as_str()?.parse().ok()).collect()
}

#[test]
fn the_timeout_of_a_queued_stop_command_counts_from_its_launch() {
    const SERVICES: usize = 200;
    let keys = "output = \"null\"\nshutdown = \"1h\"\n\
                stop = { command = [\"sh\", \"-c\", \"exec < gate; echo >> ran; read line; true\"] }";
    let bed = up_below_many(SERVICES, keys);
    // The stop commands run until this pipe is closed.
    let gate = bed.path().join("gate");
    nix::unistd::mkfifo(&gate, nix::sys::stat::Mode::S_IRWXU).expect("a named pipe");
    let gate = std::fs::File::options().read(true).write(true).open(gate).expect("it opens");
    kill(bed.keeper_pid(), libc::SIGSTOP);
    let mut stop = spawn_command(&bed, "stop");
    bed.wait("all to be stopping", |bed| deadlines(bed).len() == SERVICES);
    let before = deadlines(&bed);
    kill(bed.keeper_pid(), libc::SIGCONT);
    bed.wait("all stop commands", |bed| bed.read("ran").len() == SERVICES);
    // Timestamps are rounded, so a difference of one millisecond means nothing.
    let has_moved = |(now, before): &(Timestamp, &Timestamp)| {
        now.as_millisecond() > before.as_millisecond() + 2
    };
    bed.wait("the deadlines to move", |bed| {
        deadlines(bed).into_iter().zip(&before).filter(has_moved).count() > SERVICES / 2
    });
    drop(gate);
    assert!(stop.wait().expect("it ends").success());
    bed.stop();
}

#[test]
fn a_stuck_queue_does_not_keep_stops_from_timing_out() {
    const SERVICES: usize = 200;
    let bed = up_below_many(
        SERVICES,
        "output = \"null\"\nshutdown = \"300ms\"\nstop = { command = [\"true\"] }",
    );
    kill(bed.keeper_pid(), libc::SIGSTOP);
    let began = Instant::now();
    let mut stop = spawn_command(&bed, "stop");
    bed.wait("all to be killed", |bed| {
        bed.client_ok(&["events", "t/many", "--json"]).matches("\"kind\":\"killed\"").count()
            == SERVICES
    });
    assert!(
        began.elapsed() > Duration::from_millis(540),
        "the first 250 ms in the queue do not count"
    );
    kill(bed.keeper_pid(), libc::SIGCONT);
    assert_eq!(stop.wait().expect("it ends").code(), Some(1), "the stop commands were killed");
    bed.stop();
}

#[test]
fn check_warns_about_a_descriptor_limit_that_is_too_low() {
    let bed = Bed::new();
    let file = bed.write("tree.toml", &tree(400, ""));
    let check = |most| {
        let output = with_descriptors(bed.command().arg("check").arg(&file), most)
            .output()
            .expect("it runs");
        assert!(output.status.success(), "a warning at most");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let said = check(1024);
    assert!(said.contains("1024 file descriptors") && said.contains("ulimit -Hn 3000"), "{said}");
    assert!(!check(3000).contains("descriptors"));
}

#[test]
fn at_the_descriptor_limit_starts_fail_but_alerts_restarts_and_a_new_daemon_work() {
    let mut bed = Bed::new();
    bed.settings(&format!("alert_command = 'touch {}/alerted'", bed.path().display()));
    let pool = "[[child]]\nid = 'w${n}'\neach.n = 80\ncommand = 'sleep 1000'\nlimit.intensity = 0";
    bed.write("tree.toml", &format!("id = 't'\norder = 'dependencies'\n{pool}"));
    bed.run_with(&["tree.toml"], |command| with_descriptors(command, 256));

    bed.wait("the alert", |bed| bed.path().join("alerted").exists());
    let in_state = |bed: &Bed, state: &str| -> Vec<serde_json::Value> {
        bed.status().into_iter().skip(1).filter(|row| row["state"] == state).collect()
    };
    bed.wait("every start", |bed| in_state(bed, "up").len() + in_state(bed, "parked").len() == 80);
    let running = in_state(&bed, "up");
    assert!(running.len() > 30, "{} services run", running.len());
    let parked = in_state(&bed, "parked");
    let why = bed.client_ok(&["events", parked[0]["path"].as_str().expect("a path")]);
    assert!(why.contains("its limit of 256 file descriptors"), "{why}");

    kill_the_daemon(&bed);
    bed.wait("the adoption", |bed| in_state(bed, "up").len() == running.len());
    bed.client_ok(&["restart", running[0]["path"].as_str().expect("a path")]);
    bed.stop();
}
