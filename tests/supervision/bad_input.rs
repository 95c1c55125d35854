//! Tests of invalid input and resource failures. Each must lead to a clear error or a defined
//! behaviour, with nothing half started or orphaned.

use std::fs;
use std::os::unix::fs::symlink;
use std::os::unix::net::{UnixDatagram, UnixListener};
use std::path::PathBuf;
use std::process::{Command, Output};
use std::thread::sleep;
use std::time::Duration;

use crate::support::bed::{Bed, is_alive, kill};
use crate::support::daemon::{daemon_pid, kill_the_daemon};

/// Returns a tree with one service that has these keys.
fn tree(keys: &str) -> String {
    format!("id = \"t\"\n[[child]]\nid = \"s\"\n{keys}\n")
}

fn sleeper() -> String {
    tree(r#"command = ["sleep", "1000"]"#)
}

/// Runs `woodward run ARGS` and checks that it fails with this exit code and prints all of `texts`.
fn check_refused(bed: &Bed, args: &[&str], code: i32, texts: &[&str]) {
    let places =
        ["sock", "state"].map(|name| bed.path().join(name).to_str().expect("UTF-8").to_owned());
    let mut all = vec!["run"];
    all.extend(args);
    if !args.contains(&"--socket") {
        all.extend(["--socket", &places[0], "--state", &places[1]]);
    }
    let Output { status, stdout, stderr } = bed.client(&all);
    let output = String::from_utf8_lossy(&stderr).into_owned() + &String::from_utf8_lossy(&stdout);
    assert_eq!(status.code(), Some(code), "{output}");
    for text in texts {
        assert!(output.contains(text), "no {text:?} in: {output}");
    }
}

#[test]
fn a_missing_program_is_named_and_the_others_run() {
    let text = sleeper() + "[[child]]\nid = \"gone\"\ncommand = [\"/no/such/program\"]\n";
    let bed = Bed::started(&format!("order = \"dependencies\"\nintensity = 100\n{text}"));
    bed.wait("the other service", |bed| bed.state("t/s") == "up");
    bed.wait("a failed start", |bed| {
        bed.row("t/gone")["reason"].to_string().contains("/no/such/program")
    });
    assert_ne!(bed.state("t/gone"), "up");
    bed.stop();
}

#[test]
fn a_tree_file_that_cannot_be_read_starts_nothing() {
    let bed = Bed::new();
    let path = |name: &str| bed.path().join(name).to_str().expect("a path in UTF-8").to_owned();
    check_refused(&bed, &[&path("missing.toml")], 78, &["missing.toml"]);
    fs::create_dir(bed.path().join("directory.toml")).expect("a directory can be made");
    check_refused(&bed, &[&path("directory.toml")], 78, &["directory.toml"]);
    fs::write(bed.path().join("latin1.toml"), b"id = \"caf\xe9\"\n")
        .expect("a file can be written");
    check_refused(&bed, &[&path("latin1.toml")], 78, &["latin1.toml"]);
    let good = bed.write("good.toml", &sleeper());
    let bad = bed.write("bad.toml", "id = \"bad\"\n[[child]]\nid = \"x\"\ncomand = \"true\"\n");
    check_refused(
        &bed,
        &[good.to_str().expect("UTF-8"), bad.to_str().expect("UTF-8")],
        78,
        &["bad.toml:4:1", "command"],
    );
    assert_eq!(bed.leftovers(), [] as [String; 0]);
}

#[test]
fn a_second_daemon_on_one_socket_is_refused_and_names_the_first() {
    let bed = Bed::up(&sleeper());
    let service = (bed.pid("t/s"), bed.generation("t/s"));
    let file = bed.path().join("tree.toml");
    let (socket, other, state) = (bed.socket(), bed.path().join("other"), bed.path().join("state"));
    let text = |path: &PathBuf| path.to_str().expect("UTF-8").to_owned();
    let first = bed.keeper_pid().to_string();
    check_refused(
        &bed,
        &[&text(&file), "--socket", &text(&socket), "--state", &text(&other)],
        75,
        &[&first],
    );
    check_refused(
        &bed,
        &[&text(&file), "--socket", &text(&other), "--state", &text(&state)],
        75,
        &[&first],
    );
    assert_eq!((bed.pid("t/s"), bed.generation("t/s")), service);
    bed.stop();
}

#[test]
fn a_stale_socket_is_replaced() {
    let mut bed = Bed::new();
    drop(UnixListener::bind(bed.socket()).expect("a socket can be bound"));
    let file = bed.write("tree.toml", &sleeper());
    bed.run(&[file]);
    bed.wait_until_up();
    bed.stop();
}

#[test]
fn a_start_without_free_descriptors_fails_and_is_retried() {
    let keys = r#"backoff = { immediate = 0, first = "50ms", max = "50ms" }"#;
    let bed = Bed::up(&format!("intensity = 100000\n{}{keys}\n", sleeper()));
    let set_limit = |files: u64| {
        let limit = format!("--nofile={files}:4096");
        let prlimit =
            Command::new("prlimit").args(["--pid", &bed.keeper_pid().to_string(), &limit]).status();
        assert!(prlimit.expect("prlimit is there").success());
    };
    set_limit(0);
    kill(bed.pid("t/s"), libc::SIGKILL);
    bed.wait("a failed start", |bed| bed.client_ok(&["events", "--json"]).contains("start_failed"));
    set_limit(4096);
    bed.wait("the service again", |bed| bed.state("t/s") == "up");
    bed.stop();
}

#[test]
fn leftover_processes_are_killed_before_a_restart() {
    let script = "setsid sleep 1000 & echo $! >> left; [ -e second ] && exec sleep 1000; touch second; exit 0";
    let bed = Bed::started(&tree(&format!("command = [\"sh\", \"-c\", {script:?}]")));
    bed.wait("the second generation", |bed| {
        bed.row("t/s")["restarts"] == 1 && bed.read("left").lines().count() == 2
    });
    let left: Vec<i32> =
        bed.read("left").lines().map(|line| line.parse().expect("a process number")).collect();
    assert!(!is_alive(left[0]), "what the first generation left behind still runs");
    assert!(is_alive(left[1]));
    bed.stop();
    assert!(!is_alive(left[1]));
}

#[test]
fn ready_from_an_unrelated_process_is_ignored() {
    let script = "import os, socket, time\n\
                  while not os.path.exists('go'): time.sleep(0.01)\n\
                  s = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)\n\
                  a = os.environ['NOTIFY_SOCKET']\n\
                  s.sendto(b'READY=1', '\\0' + a[1:] if a[0] == '@' else a)\n\
                  time.sleep(1000)\n";
    let bed = Bed::new();
    bed.write("service.py", script);
    let file = bed.write(
        "tree.toml",
        &tree("command = [\"python3\", \"service.py\"]\nready = { notify = true }"),
    );
    let mut bed = bed;
    bed.run(&[file]);
    bed.wait("the service to be started", |bed| {
        bed.client(&["status", "--json"]).status.success() && bed.row("t/s")["pid"].is_number()
    });
    let environment = || fs::read(format!("/proc/{}/environ", bed.pid("t/s"))).unwrap_or_default();
    let address = || {
        let entry = environment()
            .split(|b| *b == 0)
            .find_map(|e| e.strip_prefix(b"NOTIFY_SOCKET=").map(<[u8]>::to_vec));
        entry.and_then(|address| String::from_utf8(address).ok())
    };
    bed.wait("its environment", |_| address().is_some());
    let address = address().expect("it has just been there");
    let stranger = UnixDatagram::unbound().expect("a socket can be made");
    match address.strip_prefix('@') {
        Some(name) => {
            use std::os::linux::net::SocketAddrExt;
            let name = std::os::unix::net::SocketAddr::from_abstract_name(name).expect("a name");
            stranger.send_to_addr(b"READY=1", &name).expect("the socket takes it");
        }
        None => drop(stranger.send_to(b"READY=1", &address).expect("the socket takes it")),
    }
    bed.wait("the stranger to be seen", |bed| {
        bed.client_ok(&["events", "--json"]).contains("stranger")
    });
    assert_eq!(bed.state("t/s"), "starting");
    bed.write("go", "");
    bed.wait_until_up();
    bed.stop();
}

#[test]
fn a_full_log_disk_does_not_block_the_service() {
    let script = "i=0; while [ $i -lt 20000 ]; do echo line $i; i=$((i+1)); done; touch written; exec sleep 1000";
    let output = "output = { file = \"/dev/full\" }";
    let bed = Bed::up(&tree(&format!("command = [\"sh\", \"-c\", {script:?}]\n{output}")));
    bed.wait("the service to have written all its lines", |bed| {
        bed.path().join("written").exists()
    });
    assert_eq!((bed.state("t/s").as_str(), &bed.row("t/s")["restarts"]), ("up", &0.into()));
    bed.stop();
}

#[test]
fn woodward_survives_a_full_disk_for_its_own_output() {
    let mut bed = Bed::new();
    symlink("/dev/full", bed.path().join("output")).expect("a link can be made");
    let file = bed.write("tree.toml", &sleeper());
    bed.run(&[file.as_os_str()]);
    bed.wait_until_up();
    let before = bed.pid("t/s");
    // This makes the keeper write a message.
    kill_the_daemon(&bed);
    bed.wait_until_up();
    assert_eq!(bed.pid("t/s"), before);
    bed.stop();
}

#[test]
fn a_service_that_closes_its_output_keeps_running() {
    let script = "exec >&- 2>&-; touch closed; exec sleep 1000";
    let bed = Bed::up(&tree(&format!("command = [\"sh\", \"-c\", {script:?}]")));
    bed.wait("its output to be closed", |bed| bed.path().join("closed").exists());
    assert_eq!((bed.state("t/s").as_str(), &bed.row("t/s")["restarts"]), ("up", &0.into()));
    bed.stop();
}

#[test]
fn flooding_output_does_not_delay_commands() {
    let text =
        tree("command = [\"yes\"]\noutput = { file = \"flood.log\", max_size = \"1M\", keep = 1 }");
    let bed = Bed::up(&text);
    bed.wait("a full file", |bed| {
        bed.path().join("flood.log").metadata().is_ok_and(|m| m.len() > 500_000)
    });
    let first = bed.generation("t/s");
    bed.client_ok(&["restart", "t/s"]);
    bed.wait("the second generation", |bed| {
        bed.generation("t/s") > first && bed.state("t/s") == "up"
    });
    bed.stop();
}

#[test]
fn sigterm_during_startup_leaves_no_processes() {
    for milliseconds in [0, 1, 2, 3, 4, 5, 6, 8, 10, 12, 15, 20, 30, 50] {
        let mut bed = Bed::new();
        let file = bed.write("tree.toml", &sleeper());
        bed.run(&[file]);
        sleep(Duration::from_millis(milliseconds));
        kill(bed.keeper_pid(), libc::SIGTERM);
        let status = bed.wait_for_exit();
        // The signal may kill woodward before it has set up its handlers, in which case nothing was
        // started.
        use std::os::unix::process::ExitStatusExt;
        assert!(
            status.code() == Some(0) || status.signal() == Some(libc::SIGTERM),
            "after {milliseconds} ms: {status}"
        );
        assert_eq!(bed.leftovers(), [] as [String; 0], "after {milliseconds} ms");
    }
}

#[test]
fn a_detached_run_reports_that_it_cannot_write_its_log() {
    let bed = Bed::new();
    let file = bed.write("tree.toml", &sleeper());
    let mut command = Command::new("prlimit");
    command.arg("--fsize=0").arg(crate::support::bed::program()).args(["run", "-d"]).arg(file);
    command.arg("--socket").arg(bed.socket()).arg("--state").arg(bed.path().join("state"));
    let output = command.env("WOODWARD_SETTINGS", "/dev/null").output().expect("prlimit is there");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code().is_some_and(|code| code != 0), "{:?}: {said}", output.status);
    assert!(said.contains("woodward.log: File too large") && said.contains("hint: "), "{said}");
}

#[test]
fn the_file_size_limit_does_not_kill_the_daemon() {
    let mut bed = Bed::new();
    let script = "until [ -e go ]; do sleep 0.01; done; seq 10000; exec sleep 1000";
    // The log file starts half full, so that it reaches the limit before the buffer in the run
    // directory does.
    let log = bed.write("log", &"earlier\n".repeat(1024));
    let keys = format!("command = [\"sh\", \"-c\", {script:?}]\noutput = {{ file = {log:?} }}");
    let file = bed.write("tree.toml", &tree(&keys));
    bed.run(&[file]);
    bed.wait_until_up();
    let daemon = daemon_pid(&bed).expect("a daemon runs");
    let prlimit =
        Command::new("prlimit").args(["--pid", &daemon.to_string(), "--fsize=16384"]).status();
    assert!(prlimit.expect("prlimit is there").success());
    bed.write("go", "");
    bed.wait("the daemon to say so", |bed| bed.client_ok(&["events"]).contains("File too large"));
    assert_eq!(daemon_pid(&bed), Some(daemon), "another daemon");
    bed.stop();
}
