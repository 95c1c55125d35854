//! Tests the keeper process with a fake daemon that dies, hangs and sends invalid messages.
//!
//! This program plays all three roles. Without arguments it runs the tests, with `keeper DIR ROLE`
//! it is the keeper, and with `daemon DIR ROLE` it is the daemon. Daemons write their observations
//! to the file `log`, one per line, and the tests wait for those lines.

#![allow(clippy::disallowed_methods, reason = "a test starts programs and waits")]
#![allow(clippy::expect_used, reason = "a test")]

use std::collections::HashMap;
use std::ffi::CString;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::fd::{FromRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::parent_id;
use std::path::Path;
use std::time::Duration;

use woodward_keeper::wire::{EXTRAS, HELPER, MARK, Message, Order, State, Status, Targets};

mod common;

use common::{Bed, Daemon, OwnedReport, block_exec, children, is_alive, keeper, kill};

fn main() {
    let args: Vec<String> = std::env::args().collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args[1..] {
        ["keeper", dir, role] => keeper(dir, role),
        ["daemon", dir, role] => daemon(Path::new(dir), role),
        _ => tests(args.get(1).copied().filter(|a| !a.starts_with('-'))),
    }
}

fn tests(filter: Option<&str>) {
    // SAFETY: no thread has been started yet.
    unsafe { common::inherited::reset() };

    let tests: [(&str, fn()); 14] = [
        (
            "killing_the_daemon_loses_no_exit_and_duplicates_no_start",
            killing_the_daemon_loses_no_exit_and_duplicates_no_start,
        ),
        ("an_exec_that_hangs_delays_nothing_else", an_exec_that_hangs_delays_nothing_else),
        (
            "the_lock_and_the_channel_are_above_the_windows",
            the_lock_and_the_channel_are_above_the_windows,
        ),
        (
            "a_daemon_that_sends_invalid_messages_is_restarted",
            a_daemon_that_sends_invalid_messages_is_restarted,
        ),
        ("a_daemon_that_hangs_is_replaced", a_daemon_that_hangs_is_replaced),
        ("orphans_are_reaped_and_counted", orphans_are_reaped_and_counted),
        (
            "a_second_keeper_reports_the_pid_of_the_first",
            a_second_keeper_reports_the_pid_of_the_first,
        ),
        (
            "the_keeper_exits_with_the_code_that_the_daemon_requests",
            the_keeper_exits_with_the_code_that_the_daemon_requests,
        ),
        (
            "without_a_daemon_the_keeper_stops_the_services_on_sigterm",
            without_a_daemon_the_keeper_stops_the_services_on_sigterm,
        ),
        (
            "log_pipes_are_drained_while_the_daemon_is_down",
            log_pipes_are_drained_while_the_daemon_is_down,
        ),
        (
            "a_busy_pipe_is_unwatched_between_pings_and_drained_if_the_daemon_hangs",
            a_busy_pipe_is_unwatched_between_pings_and_drained_if_the_daemon_hangs,
        ),
        (
            "a_signal_received_between_daemons_goes_to_the_next_one",
            a_signal_received_between_daemons_goes_to_the_next_one,
        ),
        (
            "an_unread_signal_is_forwarded_again_to_the_next_daemon",
            an_unread_signal_is_forwarded_again_to_the_next_daemon,
        ),
        (
            "the_next_keeper_kills_a_helper_and_its_children",
            the_next_keeper_kills_a_helper_and_its_children,
        ),
    ];

    for (name, test) in tests.iter().filter(|(name, _)| filter.is_none_or(|f| name.contains(f))) {
        println!("test {name} ...");
        test();
    }
    println!("all passed");
}

// ---- the tests ----

fn killing_the_daemon_loses_no_exit_and_duplicates_no_start() {
    let bed = Bed::new("storm");
    let mut killed = 0;
    let mut pause = 1;
    let mut last = String::new();
    while killed < 40 {
        let pid = bed.wait("the next daemon", |lines| {
            let pid = lines.iter().rev().find_map(|l| l.strip_prefix("ready "))?;
            (pid != last).then(|| pid.to_owned())
        });
        // Vary the moment of the kill, from right after startup to well into the daemon's work.
        pause = (pause * 7 + 3) % 41;
        std::thread::sleep(Duration::from_millis(pause));
        kill(pid.parse().expect("a process id"), libc::SIGKILL);
        last = pid;
        killed += 1;
    }

    // On a busy machine some daemons die before they start anything, so let the last one catch up.
    let runs = || fs::read_to_string(bed.dir.join("runs")).unwrap_or_default();
    bed.wait("many starts", |_| (runs().lines().count() > 200).then_some(()));
    fs::write(bed.dir.join("enough"), "").expect("a file");
    bed.line("stopped");

    let runs = fs::read_to_string(bed.dir.join("runs")).expect("what the services wrote");
    let mut ends: HashMap<(u32, u64), u64> = HashMap::new();
    let journal = fs::read_to_string(bed.dir.join("journal")).expect("what the daemons wrote");
    let number = |word: Option<&str>| word.and_then(|w| w.parse().ok()).expect("a number");
    for line in journal.lines() {
        let mut words = line.split(' ');
        if let (Some("end"), service, generation, code) =
            (words.next(), words.next(), words.next(), words.next())
        {
            let key = (number(service) as u32, number(generation));
            assert_eq!(ends.insert(key, number(code)), None, "{key:?} ended twice");
        }
    }

    let mut started: HashMap<(u32, u64), u64> = HashMap::new();
    for line in runs.lines() {
        let mut words = line.split(' ');
        *started.entry((number(words.next()) as u32, number(words.next()))).or_default() += 1;
    }

    assert!(started.len() > 200, "only {} starts", started.len());
    for (key, times) in &started {
        assert_eq!(*times, 1, "{key:?} started more than once");
        assert_eq!(ends.get(key), Some(&(key.1 % 100)), "the end of {key:?}");
    }
    assert_eq!(started.len(), ends.len(), "ends without a start");
    for service in 0..SERVICES {
        let generations = started.keys().filter(|k| k.0 == service).count() as u64;
        assert!(
            (1..=generations).all(|g| started.contains_key(&(service, g))),
            "a generation of {service} is missing"
        );
    }
}

fn an_exec_that_hangs_delays_nothing_else() {
    let bed = Bed::new("hang");
    if bed.line("fanotify ") == "refused" {
        panic!("this test needs the right to hold an exec (CAP_SYS_ADMIN)");
    }
    bed.line("asked to hang");
    // Many other services start and exit while the first one hangs in exec.
    bed.line("200 ended while one hangs");
    bed.line("then it ran");
}

/// A child that hangs in exec keeps every descriptor up to the end of its window open. Unused
/// windows refer to `/dev/null`.
fn the_lock_and_the_channel_are_above_the_windows() {
    let bed = Bed::new("windows");
    bed.line("service ");
    let entries =
        fs::read_dir(format!("/proc/{}/fd", bed.keeper.id())).expect("the keeper's descriptors");
    let open: Vec<(u32, String)> = entries
        .flatten()
        .filter_map(|entry| {
            let target = fs::read_link(entry.path()).ok()?.display().to_string();
            Some((entry.file_name().to_str()?.parse().ok()?, target))
        })
        .filter(|(number, _)| *number > 2)
        .collect();
    let numbers =
        |name: &'static str| open.iter().filter(move |fd| fd.1.contains(name)).map(|fd| fd.0);
    assert!(
        numbers("/dev/null").count() >= 4 * EXTRAS,
        "there are at least four windows: {open:?}"
    );
    for name in ["keeper.pid", "socket:", "pidfd"] {
        assert!(numbers(name).min() > numbers("/dev/null").max(), "{name} in {open:?}");
    }
}

fn a_daemon_that_sends_invalid_messages_is_restarted() {
    let bed = Bed::new("nonsense");
    let service: i32 = bed.line("service ").parse().expect("a process id");
    bed.wait("many daemons", |lines| {
        (lines.iter().filter(|l| l.starts_with("ready")).count() > 8).then_some(())
    });
    assert!(is_alive(service));
    let found: Vec<String> = bed.lines().into_iter().filter(|l| l.starts_with("found")).collect();
    assert!(found.iter().all(|l| *l == format!("found s 1 Running {service}")), "{found:?}");
}

fn a_daemon_that_hangs_is_replaced() {
    let bed = Bed::new("silent");
    let first = bed.line("ready ");
    bed.signal(libc::SIGHUP);
    // Forwarding SIGHUP does not start the hang timer. The unread output in the log pipe does.
    bed.wait("a second daemon", |lines| {
        lines.iter().find(|l| l.starts_with("ready ") && !l.ends_with(&first)).map(drop)
    });
}

fn orphans_are_reaped_and_counted() {
    let bed = Bed::new("orphans");
    bed.wait("three orphans", |lines| lines.iter().any(|l| l == "orphans 3").then_some(()));
    // The orphans' parent may have exited last, so wait until it is reaped too.
    let is_zombie = |pid: &i32| !is_alive(*pid);
    bed.wait("no zombie", |_| (!children(bed.keeper.id()).iter().any(is_zombie)).then_some(()));
}

fn a_second_keeper_reports_the_pid_of_the_first() {
    let bed = Bed::new("quiet");
    bed.line("ready ");
    let mut second = Bed::start(&bed.dir, "quiet");
    assert_eq!(second.wait().expect("a child").code(), Some(75));
    let errors = fs::read_to_string(bed.dir.join("errors")).expect("a file");
    assert!(errors.contains(&format!("(pid {})", bed.keeper.id())), "{errors}");
}

fn the_keeper_exits_with_the_code_that_the_daemon_requests() {
    let mut bed = Bed::new("exit");
    assert_eq!(bed.wait_for_exit().code(), Some(42));
    let service = bed.line("service ").parse().expect("a process id");
    assert!(!is_alive(service));
    let left: i32 = bed.line("left ").parse().expect("a process id");
    bed.wait("end of what a service has left behind", |_| (!is_alive(left)).then_some(()));
    let other: i32 = bed.line("other ").parse().expect("a process id");
    assert!(
        is_alive(other),
        "a child of the process that executed the keeper belongs to no service"
    );
    kill(other, libc::SIGKILL);
}

fn without_a_daemon_the_keeper_stops_the_services_on_sigterm() {
    let mut bed = Bed::new("dead");
    let service = bed.line("service ").parse().expect("a process id");
    let left_behind: i32 = bed.line("left ").parse().expect("a process id");
    bed.signal(libc::SIGTERM);
    assert_eq!(bed.wait_for_exit().code(), Some(75));
    assert!(!is_alive(service));
    bed.wait("end of what it has left behind", |_| (!is_alive(left_behind)).then_some(()));
}

fn log_pipes_are_drained_while_the_daemon_is_down() {
    let bed = Bed::new("logs");
    let first: i32 = bed.line("ready ").parse().expect("a process id");
    bed.line("service ");
    kill(first, libc::SIGKILL);
    // The service writes more than a pipe holds, so it finishes only if the keeper reads.
    let length = || fs::metadata(bed.dir.join("segment")).map_or(0, |m| m.len());
    bed.wait("a segment", |_| (length() == 64 + 2_000_000).then_some(()));
    let bytes = fs::read(bed.dir.join("segment")).expect("a segment");
    assert!(bytes[64..].iter().all(|&b| b == b'x'));
}

fn a_busy_pipe_is_unwatched_between_pings_and_drained_if_the_daemon_hangs() {
    let bed = Bed::new("busy");
    assert_eq!(bed.line("watched while idle:"), "true");
    bed.line("unwatched at ping 1");
    // Only the pipe causes pings, so the second one shows that the keeper has watched it again.
    bed.line("unwatched at ping 2");
    let segment = || fs::read(bed.dir.join("segment")).expect("a segment");
    bed.wait("output in the segment", |_| segment().ends_with(b"last").then_some(()));
}

fn a_signal_received_between_daemons_goes_to_the_next_one() {
    let bed = Bed::new("fleeting");
    // After the fourth daemon exits, the backoff leaves one second without a daemon.
    let fourth = bed.wait("four daemons", |lines| {
        lines.iter().filter_map(|line| line.strip_prefix("ready ")).nth(3).map(str::to_owned)
    });
    let fourth = fourth.parse().expect("a process id");
    bed.wait("end of the fourth", |_| (!is_alive(fourth)).then_some(()));
    bed.signal(libc::SIGHUP);
    bed.line("signalled 1");
}

fn an_unread_signal_is_forwarded_again_to_the_next_daemon() {
    let bed = Bed::new("listening");
    let first = bed.line("ready ").parse().expect("a process id");
    kill(first, libc::SIGSTOP);
    bed.signal(libc::SIGHUP);
    // Once the keeper has read the signal and is asleep again, it has forwarded the signal.
    let status =
        || fs::read_to_string(format!("/proc/{}/status", bed.keeper.id())).expect("it lives");
    bed.wait("the signal to be told of", |_| {
        let status = status();
        (status.contains("ShdPnd:\t0000000000000000") && status.contains("State:\tS")).then_some(())
    });
    kill(first, libc::SIGKILL);
    bed.line("signalled 1");
}

fn the_next_keeper_kills_a_helper_and_its_children() {
    let mut bed = Bed::new("helper");
    let left = bed.line("left ").parse().expect("a process id");
    let daemon = bed.line("ready ").parse().expect("a process id");
    kill(daemon, libc::SIGSTOP);
    bed.signal(libc::SIGKILL);
    bed.wait_for_exit();
    kill(daemon, libc::SIGKILL);
    assert!(is_alive(left));
    bed.keeper = Bed::start(&bed.dir, "helper");
    bed.wait("the end of what it has started", |_| (!is_alive(left)).then_some(()));
}

// ---- the daemon ----

const SERVICES: u32 = 12;

fn daemon(dir: &Path, role: &str) {
    // SAFETY: the keeper passed this descriptor, and nothing else owns it.
    let channel = unsafe {
        libc::fcntl(woodward_keeper::CHANNEL, libc::F_SETFL, 0);
        OwnedFd::from_raw_fd(woodward_keeper::CHANNEL)
    };
    let daemon = Daemon { channel, dir: dir.to_path_buf() };

    let found = daemon.snapshot();
    let empty = !found.iter().any(|s| matches!(s, OwnedReport::Entry { .. }));
    for heard in &found {
        if let OwnedReport::Entry { generation, state, pid, name, .. } = heard
            && role != "storm"
        {
            daemon.log(&format!("found {name} {generation} {state:?} {pid}"));
        }
    }
    daemon.log(&format!("ready {}", std::process::id()));

    match role {
        "storm" => restart_storm(&daemon, &found),
        "hang" => start_during_hung_exec(&daemon),
        "nonsense" => send_invalid_message(&daemon, empty),
        "silent" => ignore_pings(&daemon, empty),
        "orphans" => create_orphans(&daemon),
        "exit" => {
            daemon.define(0, "s", "/bin/sleep", &["1000"]);
            daemon.spawn(0, 1, "");
            daemon.log(&format!("service {}", daemon.started(0)));
            // This service exits first, and leaves a process running in its own session.
            daemon.define(1, "t/j", "/bin/sh", &["-c", "setsid sleep 1000 & echo left $! >> $LOG"]);
            daemon.spawn(1, 1, &format!("{MARK}=t/j#1\0LOG={}\0", dir.join("log").display()));
            while !fs::read_to_string(dir.join("log")).is_ok_and(|log| log.contains("left ")) {
                std::thread::sleep(Duration::from_millis(2));
            }
            daemon.request(&Order::Exit { code: 42 }, &[]);
        }
        "dead" => {
            if empty {
                let script = "trap 'exit 0' TERM; sleep 1000 & echo left $! >> $LOG; while :; do sleep 0.05; done";
                daemon.define(0, "s", "/bin/sh", &["-c", script]);
                daemon.spawn(0, 1, &format!("LOG={}\0", dir.join("log").display()));
                daemon.log(&format!("service {}", daemon.started(0)));
            }
            std::process::exit(1);
        }
        "logs" => write_after_daemon_dies(&daemon, empty),
        "windows" => {
            daemon.define(0, "s", "/bin/sleep", &["1000"]);
            daemon.spawn(0, 1, "");
            daemon.log(&format!("service {}", daemon.started(0)));
            daemon.wait();
        }
        "busy" => answer_one_ping(&daemon),
        "fleeting" => exit_four_times(&daemon),
        "listening" => log_signals(&daemon),
        "helper" if empty => {
            let name = format!("t/s{}hook", char::from(HELPER));
            daemon.define(
                0,
                &name,
                "/bin/sh",
                &["-c", "setsid sleep 1000 & echo left $! >> $LOG; wait"],
            );
            daemon.spawn(0, 1, &format!("LOG={}\0", dir.join("log").display()));
            daemon.wait();
        }
        _ => daemon.wait(),
    }
}

/// Restarts short-lived services as fast as possible. Each start and exit is written to the file
/// `journal` before the request goes to the keeper.
fn restart_storm(daemon: &Daemon, found: &[OwnedReport]) {
    let journal = fs::read_to_string(daemon.dir.join("journal")).unwrap_or_default();
    // Use only complete lines, because the previous daemon may have been killed during a write.
    let ended: Vec<&str> =
        journal.split_inclusive('\n').filter_map(|l| l.strip_suffix('\n')).collect();
    let mut last = [0u64; SERVICES as usize];
    let mut intents = [0u64; SERVICES as usize];
    for line in &ended {
        let mut words = line.split(' ');
        let what = words.next();
        let mut number = || words.next().and_then(|w| w.parse::<u64>().ok()).unwrap_or(0);
        let service = number() as usize;
        let generation = number();
        match what {
            Some("end") => last[service] = last[service].max(generation),
            Some("intent") => intents[service] = intents[service].max(generation),
            _ => {}
        }
    }

    let script = "echo $S $G >> $RUNS; sleep 0.00$((G % 10)); exit $((G % 100))";
    let mut live = [false; SERVICES as usize];
    let mut known = [false; SERVICES as usize];
    let start = |service: u32, generation: u64| {
        daemon.write("journal", &format!("intent {service} {generation}"));
        let runs = daemon.dir.join("runs");
        daemon.spawn(
            service,
            generation,
            &format!("S={service}\0G={generation}\0RUNS={}\0", runs.display()),
        );
    };

    // Returns false if the exit was already recorded. An exit in the snapshot may be reported
    // again.
    let end = |last: &mut [u64; SERVICES as usize], service: usize, generation: u64, code: i32| {
        let news = generation > last[service];
        if news {
            daemon.write("journal", &format!("end {service} {generation} {code}"));
            last[service] = generation;
        }
        daemon.request(&Order::Ack { slot: service as u32, generation }, &[]);
        news
    };
    let enough = || daemon.dir.join("enough").exists();

    for heard in found {
        if let OwnedReport::Entry { slot, generation, state, .. } = heard {
            known[*slot as usize] = true;
            match state {
                State::Ended(Status::Code(code)) => {
                    end(&mut last, *slot as usize, *generation, *code);
                }
                State::Idle => {}
                _ => live[*slot as usize] = true,
            }
        }
    }

    let mut running = 0;
    for service in 0..SERVICES {
        let place = service as usize;
        if !known[place] {
            daemon.define(service, &format!("s{service}"), "/bin/sh", &["-c", script]);
        }
        if live[place] {
            running += 1;
        } else {
            // If a start was recorded but never happened, use the same generation again.
            start(service, intents[place].max(last[place] + 1));
            running += 1;
        }
    }

    while running > 0 {
        for heard in daemon.receive() {
            match heard {
                OwnedReport::Entry {
                    slot,
                    generation,
                    state: State::Ended(Status::Code(code)),
                    ..
                } => {
                    if !end(&mut last, slot as usize, generation, code) {
                        continue;
                    }
                    if enough() {
                        running -= 1;
                    } else {
                        start(slot, generation + 1);
                    }
                }
                OwnedReport::Entry { state: State::Running, .. }
                | OwnedReport::Logs
                | OwnedReport::Other
                | OwnedReport::Orphans(_) => {}
                OwnedReport::Ping => daemon.request(&Order::Pong, &[]),
                other => daemon.log(&format!("strange: {other:?}")),
            }
        }
    }

    daemon.log("stopped");
    daemon.request(&Order::Exit { code: 0 }, &[]);
}

/// Blocks the exec of one program with a fanotify permission event, and starts other programs
/// meanwhile.
fn start_during_hung_exec(daemon: &Daemon) {
    let program = daemon.dir.join("held");
    fs::copy("/bin/true", &program).expect("a program");
    let Some(mut events) = block_exec(&program) else {
        daemon.log("fanotify refused");
        daemon.wait();
    };
    daemon.log("fanotify there");

    daemon.define(0, "held", program.to_str().expect("a path"), &[]);
    daemon.define(1, "other", "/bin/true", &[]);
    daemon.spawn(0, 1, "");
    // The event is 24 bytes long and contains a descriptor. Do not answer it yet.
    let mut event = [0u8; 24];
    events.read_exact(&mut event).expect("an event");
    daemon.log("asked to hang");

    for generation in 1..=200 {
        daemon.spawn(1, generation, "");
        'ended: loop {
            for heard in daemon.receive() {
                match heard {
                    OwnedReport::Entry { slot: 0, state, .. } => panic!("held, and yet {state:?}"),
                    OwnedReport::Entry { slot: 1, state: State::Ended(_), .. } => break 'ended,
                    _ => {}
                }
            }
        }
        daemon.request(&Order::Ack { slot: 1, generation }, &[]);
    }
    daemon.log("200 ended while one hangs");

    let mut answer = event[16..20].to_vec();
    answer.extend_from_slice(&1u32.to_ne_bytes());
    events.write_all(&answer).expect("allowed");
    daemon.started(0);
    daemon.log("then it ran");
    daemon.wait();
}

/// Sends a different kind of invalid message each time the daemon is started.
fn send_invalid_message(daemon: &Daemon, empty: bool) {
    if empty {
        daemon.define(0, "s", "/bin/sleep", &["1000"]);
        daemon.spawn(0, 1, "");
        daemon.log(&format!("service {}", daemon.started(0)));
    }

    let log = fs::read_to_string(daemon.dir.join("log")).unwrap_or_default();
    let turn = log.lines().filter(|l| l.starts_with("ready")).count();
    let mut message = Message::default();
    let image = File::open("/dev/null").expect("a file").into();

    match turn % 8 {
        0 => return daemon.send(&[9; 64], &[]),
        1 => return daemon.send(&[1, 0, 0, 0, 0, 0, 0, 0, 200, 0, 1, 0], &[]),
        // Send too few descriptors, and then too many.
        2 => message.order(&Order::Cgroup),
        3 => {
            message.order(&Order::Pong);
            daemon.send(message.bytes(), &[&image]);
            daemon.wait();
        }
        // Define a slot that has another name, and then start a slot that was never defined.
        4 => {
            message.order(&Order::Define { slot: 0, name: b"t", image: 8, output: false });
            daemon.send(message.bytes(), &[&image]);
            daemon.wait();
        }
        5 => {
            let targets = Targets::default();
            message.order(&Order::Spawn {
                slot: 77,
                generation: 1,
                cgroup: false,
                targets,
                additions: b"",
            });
        }
        6 => message.order(&Order::Forget { slot: 1 << 30 }),
        // An invalid image is not a protocol error. It only makes the start fail.
        _ => {
            daemon.request(
                &Order::Define { slot: 9, name: b"bad", image: 8, output: false },
                &[&image],
            );
            daemon.spawn(9, 1, "");
            loop {
                if daemon.receive().iter().any(|s| {
                    matches!(s, OwnedReport::Entry { slot: 9, state: State::Failed { .. }, .. })
                }) {
                    daemon.request(&Order::Ack { slot: 9, generation: 1 }, &[]);
                    daemon.request(&Order::Forget { slot: 9 }, &[]);
                    std::process::exit(1);
                }
            }
        }
    }

    daemon.send(message.bytes(), &[]);
    daemon.wait();
}

/// Leaves output in a log pipe, and never answers the keeper's ping.
fn ignore_pings(daemon: &Daemon, empty: bool) {
    if !empty {
        daemon.wait();
    }
    let (fifo, segment) = log_files(daemon);
    daemon.define(0, "s", "/bin/sleep", &["1000"]);
    daemon.request(&Order::Log { slot: 0 }, &[&fifo, &segment]);
    daemon.request(&Order::Logs, &[]);
    File::from(fifo).write_all(b"x").expect("written");
    std::thread::sleep(Duration::from_secs(3600));
}

/// Leaves output in a log pipe, answers the first ping, and hangs at the second. Logs whether the
/// keeper watches the pipe.
fn answer_one_ping(daemon: &Daemon) {
    if daemon.dir.join("fifo").exists() {
        daemon.wait();
    }

    let (fifo, segment) = log_files(daemon);
    daemon.request(&Order::Log { slot: 0 }, &[&fifo, &segment]);
    daemon.request(&Order::Logs, &[]);
    // The keeper carries out requests in order, so it has the pipe once this service has started.
    daemon.define(0, "s", "/bin/sleep", &["1000"]);
    daemon.spawn(0, 1, "");
    daemon.started(0);

    let mut fifo = File::from(fifo);
    daemon.log(&format!("watched while idle: {}", is_watched_by_keeper(&fifo)));
    fifo.write_all(b"x").expect("written");

    let mut pings = 0;
    let mut is_taken = false;
    while pings < 2 {
        for report in daemon.receive() {
            match report {
                OwnedReport::Ping => {
                    if !is_watched_by_keeper(&fifo) {
                        pings += 1;
                        daemon.log(&format!("unwatched at ping {pings}"));
                    }
                    if pings < 2 {
                        daemon.request(&Order::Pong, &[]);
                    }
                }
                // On a busy machine an answer can be so late that the keeper takes the pipe. It
                // reports both that and the return of the pipe.
                OwnedReport::Logs => {
                    is_taken = !is_taken;
                    if is_taken {
                        daemon.request(&Order::Logs, &[])
                    } else {
                        fifo.write_all(b"x").expect("written")
                    }
                }
                _ => {}
            }
        }
    }

    fifo.write_all(b"last").expect("written");
    std::thread::sleep(Duration::from_secs(3600));
}

/// Returns whether any epoll instance of the keeper, which is the parent of this process, contains
/// `file`.
fn is_watched_by_keeper(file: &File) -> bool {
    let inode = format!(" ino:{:x} ", file.metadata().expect("an open file").ino());
    let descriptors =
        fs::read_dir(format!("/proc/{}/fdinfo", parent_id())).expect("the keeper's descriptors");
    let mut infos = descriptors.flatten().filter_map(|entry| fs::read_to_string(entry.path()).ok());
    infos.any(|info| info.lines().any(|line| line.starts_with("tfd:") && line.contains(&inode)))
}

/// The first four daemons exit immediately. The fifth logs the signals that it receives.
fn exit_four_times(daemon: &Daemon) {
    let log = fs::read_to_string(daemon.dir.join("log")).unwrap_or_default();
    if log.lines().filter(|line| line.starts_with("ready ")).count() < 5 {
        std::process::exit(1);
    }
    log_signals(daemon);
}

/// Logs the signals that the keeper forwards, and answers pings.
fn log_signals(daemon: &Daemon) {
    loop {
        for heard in daemon.receive() {
            match heard {
                OwnedReport::Signalled(signal) => daemon.log(&format!("signalled {signal}")),
                OwnedReport::Ping => daemon.request(&Order::Pong, &[]),
                _ => {}
            }
        }
    }
}

/// Starts a service that leaves three orphans, and logs the keeper's count.
fn create_orphans(daemon: &Daemon) {
    daemon.define(
        0,
        "s",
        "/bin/sh",
        &["-c", "for i in 1 2 3; do (setsid sleep 0.1 &) ; done; exit 0"],
    );
    daemon.spawn(0, 1, "");
    loop {
        for heard in daemon.receive() {
            if let OwnedReport::Orphans(count) = heard {
                daemon.log(&format!("orphans {count}"));
            }
        }
    }
}

fn log_files(daemon: &Daemon) -> (OwnedFd, OwnedFd) {
    let fifo = daemon.dir.join("fifo");
    let path = CString::new(fifo.to_str().expect("a path")).expect("no zero byte");
    // SAFETY: the path is a valid C string.
    unsafe { libc::mkfifo(path.as_ptr(), 0o600) };
    let fifo = File::options().read(true).write(true).open(fifo).expect("a fifo");
    let mut segment = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .open(daemon.dir.join("segment"))
        .expect("a file");
    segment.write_all(&[0; 64]).expect("written");
    (fifo.into(), segment.into())
}

/// Starts a service that writes two megabytes as soon as the daemon has died.
fn write_after_daemon_dies(daemon: &Daemon, empty: bool) {
    if !empty {
        std::process::exit(1);
    }
    let (fifo, segment) = log_files(daemon);
    let script = format!(
        "while kill -0 {} 2>/dev/null; do sleep 0.01; done; head -c 2000000 /dev/zero | tr '\\0' x > {}",
        std::process::id(),
        daemon.dir.join("fifo").display()
    );
    daemon.define(0, "s", "/bin/sh", &["-c", &script]);
    daemon.request(&Order::Log { slot: 0 }, &[&fifo, &segment]);
    daemon.request(&Order::Logs, &[]);
    daemon.spawn(0, 1, "");
    daemon.log(&format!("service {}", daemon.started(0)));
    daemon.wait();
}
