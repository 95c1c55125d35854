//! Tests of a program that embeds a tree. This file tests what happens to the tree when the program
//! exits.
//!
//! Without arguments, this binary runs the tests. With `host WAY DIR`, it is the embedding program,
//! whose service has a background process. With `telescope`, `driver`, `example` or `front-page`,
//! it is an example. With `ending WAY`, it is the program of `ending.rs`, and likewise with
//! `guest WAY`, `hardware WAY`, `work WAY` and `outliving WAY`.

#![allow(clippy::disallowed_methods, reason = "a test starts programs and waits")]
#![allow(clippy::expect_used, reason = "a test")]

mod actors;
mod cancelling;
mod dynamic;
mod ending;
mod everyday;
#[path = "../../examples/embed.rs"]
mod example;
mod front_page;
mod guest;
mod guide;
mod hardware;
mod harness;
#[path = "../support/inherited.rs"]
mod inherited;
mod isolation;
mod mailbox;
mod otp;
mod outcomes;
mod outliving;
mod reporting;
#[path = "../../examples/telescope.rs"]
mod telescope;
mod threads;
#[path = "../support/wait.rs"]
mod wait;
mod work;

use std::error::Error;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::Shutdown;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use woodward::embed::{Builder, Lost, Service, Supervisor, Task};

type Outcome = Result<(), Box<dyn Error>>;

fn main() -> Outcome {
    let args: Vec<String> = std::env::args().collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    if let ["host", way, dir] = args[1..] {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        return runtime.block_on(host(way, dir));
    }
    if let ["ending", way] = args[1..] {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        return runtime.block_on(ending::program(way));
    }
    if let ["guest", way] = args[1..] {
        return harness::multi_thread_runtime().block_on(guest::program(way));
    }
    if let ["hardware", way] = args[1..] {
        return harness::multi_thread_runtime().block_on(hardware::program(way));
    }
    if let ["outliving", way] = args[1..] {
        harness::run_multi_thread(outliving::program(way));
        return Ok(());
    }
    if let ["telescope"] | ["driver" | "park", _] = args[1..] {
        return telescope::main().map_err(|error| error as _);
    }
    if let ["work", way] = args[1..] {
        harness::run(work::program(way));
        return Ok(());
    }
    if let ["example"] = args[1..] {
        std::process::exit((example::main() != std::process::ExitCode::SUCCESS).into());
    }
    if let ["front-page"] = args[1..] {
        std::process::exit((front_page::main() != std::process::ExitCode::SUCCESS).into());
    }
    // SAFETY: no thread has been started yet.
    unsafe { inherited::reset() };
    let tests: &[harness::Test] = &[
        (
            "a_client_that_hangs_up_does_not_kill_the_program",
            a_client_that_hangs_up_does_not_kill_the_program,
        ),
        ("services_stop_however_the_program_exits", services_stop_however_the_program_exits),
        (
            "services_that_outlive_the_program_are_taken_over",
            services_that_outlive_the_program_are_taken_over,
        ),
        (
            "a_tree_taken_over_during_its_stop_starts_again",
            a_tree_taken_over_during_its_stop_starts_again,
        ),
        (
            "surviving_services_do_not_keep_the_programs_output_open",
            surviving_services_do_not_keep_the_programs_output_open,
        ),
        ("killing_the_keeper_terminates_the_tree", killing_the_keeper_terminates_the_tree),
        (
            "the_program_can_still_wait_for_its_own_children",
            the_program_can_still_wait_for_its_own_children,
        ),
    ];
    let filter = args.get(1).filter(|arg| !arg.starts_with('-'));
    let tests = tests
        .iter()
        .chain(actors::TESTS)
        .chain(dynamic::TESTS)
        .chain(otp::TESTS)
        .chain(reporting::TESTS)
        .chain(threads::TESTS)
        .chain(ending::TESTS)
        .chain(isolation::TESTS)
        .chain(cancelling::TESTS)
        .chain(outcomes::TESTS)
        .chain(work::TESTS)
        .chain(guide::TESTS)
        .chain(guest::TESTS)
        .chain(hardware::TESTS)
        .chain(mailbox::TESTS)
        .chain(everyday::TESTS)
        .chain(outliving::TESTS);
    for (name, test) in tests.filter(|(name, _)| filter.is_none_or(|filter| name.contains(filter)))
    {
        println!("test {name} ...");
        test();
    }
    println!("all passed");
    Ok(())
}

// ---- The embedding program ----

/// Starts a tree, prints the PID of its service, and then exits or waits as `way` specifies.
async fn host(way: &str, dir: &str) -> Outcome {
    if way == "bytes" {
        return reporting::copy_bytes(Path::new(dir)).await;
    }
    if way == "slow-stop" {
        return stop_slowly(Path::new(dir)).await;
    }
    let command = if way == "changed" {
        "sleep 1001 & exec sleep 1000"
    } else {
        "sleep 1000 & exec sleep 1000"
    };
    let tree = Supervisor::new("t").child(Service::new("service", ["sh", "-c", command])).child(
        Task::new("task", |task| async move {
            task.stopped().await;
            Ok(())
        }),
    );
    let builder = Builder::new(tree);
    let running = match way {
        "outlived" | "changed" | "stop" => builder.outlive(dir),
        "socket" => {
            // SAFETY: restores the default action, which a program in C has; no handler is
            // involved.
            unsafe { libc::signal(libc::SIGPIPE, libc::SIG_DFL) };
            builder.directory(dir).socket(Path::new(dir).join("sock"))
        }
        _ => builder.directory(dir),
    };
    let running = running.start().await?;
    if !running.ready().await {
        return Err("never ready".into());
    }
    println!(
        "{}",
        running.status().row("t/service").and_then(|row| row.pid).ok_or("it has no process")?
    );
    match way {
        "return" => Err("no configuration".into()),
        "exit" => std::process::exit(3),
        "panic" => panic!("a fault on purpose"),
        "stop" => Ok(running.stop().await.map(drop)?),
        "dropped" => {
            drop(running);
            std::future::pending().await
        }
        _ => std::future::pending().await,
    }
}

/// Starts a service that outlives the program and ignores SIGTERM, prints its PID, and stops the
/// tree.
async fn stop_slowly(dir: &Path) -> Outcome {
    let script = "trap 'touch \"$0/signalled\"' TERM; touch \"$0/$$\"; while :; do sleep 0.1; done";
    let service = Service::new("service", ["sh", "-c", script, &dir.to_string_lossy()]);
    let tree = Supervisor::new("t")
        .child(service.shutdown(woodward::embed::Shutdown::Time(Duration::from_secs(2))));
    let running = Builder::new(tree).outlive(dir).start().await?;
    if !running.ready().await {
        return Err("never ready".into());
    }

    let pid =
        running.status().row("t/service").and_then(|row| row.pid).ok_or("it has no process")?;
    wait::until("the service ignores SIGTERM", || dir.join(pid.to_string()).exists());
    println!("{pid}");
    Ok(running.stop().await.map(drop)?)
}

// ---- The tests ----

fn is_alive(pid: i32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

/// Starts the embedding program, and returns it with the PID of its service.
fn start(way: &str, dir: &Path) -> (Child, i32) {
    let exe = std::env::current_exe().expect("this program");
    // Reset the signal actions, because a test runner in the background may ignore SIGINT.
    let mut host = Command::new("env")
        .arg("--default-signal")
        .arg(exe)
        .args(["host", way])
        .arg(dir)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("a program");
    let mut line = String::new();
    BufReader::new(host.stdout.take().expect("a pipe")).read_line(&mut line).expect("a line");
    (host, line.trim().parse().unwrap_or_else(|_| panic!("{way}: no service, but {line:?}")))
}

/// Returns the PIDs of all processes in the session of `leader`.
fn session(leader: i32) -> Vec<i32> {
    let all = fs::read_dir("/proc").expect("processes").flatten();
    let pids = all.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    pids.filter(|pid| {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let fields = stat.rsplit_once(')').map(|(_, rest)| rest).unwrap_or_default();
        fields.split_whitespace().nth(3) == Some(&leader.to_string())
    })
    .collect()
}

/// Returns the cgroups that were created for a run state directory.
fn cgroups(dir: &Path) -> Vec<String> {
    let meta = fs::metadata(dir).expect("it stays");
    let name = format!("woodward-{:x}-{:x}", meta.dev(), meta.ino());
    let found = Command::new("find")
        .args(["/sys/fs/cgroup", "-maxdepth", "8", "-type", "d", "-name", &name])
        .output();
    let found = found.expect("find").stdout;
    String::from_utf8_lossy(&found).lines().map(str::to_owned).collect()
}

fn services_stop_however_the_program_exits() {
    let ways = ["TERM", "INT", "KILL", "ABRT", "return", "exit", "panic", "dropped"];
    let hosts: Vec<_> = ways
        .iter()
        .map(|way| {
            let dir = tempfile::tempdir().expect("a directory");
            let (host, service) = start(way, dir.path());
            (way, dir, host, service)
        })
        .collect();
    for (way, dir, mut host, service) in hosts {
        let is_signal = way.chars().all(char::is_uppercase);
        if is_signal {
            let what = format!("{way}: the service and what it has put into the background");
            wait::until(&what, || session(service).len() == 2);
        }
        let family = session(service);
        if is_signal {
            let sent =
                Command::new("kill").args([&format!("-{way}"), &host.id().to_string()]).status();
            assert!(sent.is_ok_and(|status| status.success()));
        }
        wait::until(&format!("{way}: services end"), || {
            !is_alive(service) && family.iter().all(|pid| !is_alive(*pid))
        });
        if *way == "dropped" {
            host.kill().expect("it lives");
        }
        let _ = host.wait();
        wait::until(&format!("{way}: no cgroup is left"), || cgroups(dir.path()).is_empty());
    }
}

fn services_that_outlive_the_program_are_taken_over() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut host, first) = start("outlived", dir.path());
    host.kill().expect("it lives");
    let _ = host.wait();
    let (mut host, second) = start("outlived", dir.path());
    assert_eq!(first, second, "taken over as it is");
    host.kill().expect("it lives");
    let _ = host.wait();
    let (mut host, third) = start("changed", dir.path());
    assert!(third != second && !is_alive(second), "another command restarts it");
    host.kill().expect("it lives");
    let _ = host.wait();
    assert!(is_alive(third));
    let (mut host, _) = start("stop", dir.path());
    assert!(host.wait().expect("it ends").success());
    assert!(!is_alive(third), "stopped");
    // The keeper removes the cgroups as it exits, and the program waits only a limited time for
    // that.
    wait::until("no cgroup is left", || cgroups(dir.path()).is_empty());
}

fn a_tree_taken_over_during_its_stop_starts_again() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut host, first) = start("slow-stop", dir.path());
    wait::until("the stop has begun", || dir.path().join("signalled").exists());
    host.kill().expect("it lives");
    let _ = host.wait();

    let (mut host, second) = start("slow-stop", dir.path());
    assert!(second != first && !is_alive(first), "the stop is finished, and a new process runs");
    assert!(host.wait().expect("it ends").success());
}

fn surviving_services_do_not_keep_the_programs_output_open() {
    let dir = tempfile::tempdir().expect("a directory");
    let exe = std::env::current_exe().expect("this program");
    let mut host = Command::new(exe);
    host.args(["host", "outlived"]).arg(dir.path()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut host = host.spawn().expect("a program");
    let mut output = BufReader::new(host.stdout.take().expect("a pipe"));
    let mut line = String::new();
    output.read_line(&mut line).expect("a line");
    let service = line.trim().parse().expect("its service");
    host.kill().expect("it lives");
    let _ = host.wait();
    let reader = std::thread::spawn(move || output.read_to_end(&mut Vec::new()));
    wait::until("the output of the program ends", || reader.is_finished());
    assert!(is_alive(service));
    let (mut host, _) = start("stop", dir.path());
    assert!(host.wait().expect("it ends").success());
}

fn killing_the_keeper_terminates_the_tree() {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let dir = tempfile::tempdir().expect("a directory");
    let tree = Supervisor::new("t").child(Service::new("service", ["sleep", "1000"]));
    runtime.block_on(async {
        let running = Builder::new(tree).directory(dir.path()).start().await.expect("started");
        assert!(running.ready().await);
        let service =
            running.status().row("t/service").and_then(|row| row.pid).expect("its process");
        let mut events = running.events();
        let keeper = fs::read_to_string(dir.path().join("keeper.pid")).expect("its number");
        let sent = Command::new("kill").args(["-KILL", keeper.trim()]).status();
        assert!(sent.is_ok_and(|status| status.success()));
        let told = async {
            running.over().await;
            while events.next().await.is_some() {}
            assert!(!running.ready().await);
        };
        tokio::time::timeout(wait::timeout(), told).await.expect("it is noticed");
        assert_eq!(running.stop().await, Err(Lost));
        wait::until("its service ends", || !is_alive(service));
    });
}

fn the_program_can_still_wait_for_its_own_children() {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let crashes = Service::new("crashes", ["false"]);
        let tree = Supervisor::new("t").intensity(1_000_000, Duration::from_secs(1)).child(crashes);
        let running = Builder::new(tree).start().await.expect("started");
        for n in 0..100 {
            let ends = format!("exit {n}");
            let status = Command::new("sh").args(["-c", &ends]).status();
            assert_eq!(status.expect("its end").code(), Some(n));
            let status = tokio::process::Command::new("sh").args(["-c", &ends]).status().await;
            assert_eq!(status.expect("its end").code(), Some(n));
        }
        let restarts = || running.status().row("t/crashes").map(|row| row.restarts);
        wait::until("beside a service that crashes", || {
            restarts().is_some_and(|restarts| restarts > 0)
        });
        running.stop().await.expect("stopped");
    });
}

fn a_client_that_hangs_up_does_not_kill_the_program() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut host, service) = start("socket", dir.path());
    let request = b"GET /v1/status HTTP/1.1\r\nHost: woodward\r\nConnection: close\r\n\r\n";
    let connect = || UnixStream::connect(dir.path().join("sock")).expect("the program listens");
    let mut deaf = connect();
    deaf.shutdown(Shutdown::Read).expect("a socket can be shut down");
    deaf.write_all(request).expect("the program reads");
    wait::until("the program to close the connection", || deaf.write_all(b"\r\n").is_err());
    let (mut client, mut response) = (connect(), String::new());
    client.write_all(request).expect("the program is alive");
    client.read_to_string(&mut response).expect("the program responds");
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    host.kill().and_then(|()| host.wait()).expect("the program is a child");
    wait::until("the service to exit", || !is_alive(service));
}
