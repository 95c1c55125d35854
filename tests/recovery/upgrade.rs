//! Tests `woodward upgrade`: a new binary replaces the daemon and the keeper, and the services keep
//! running.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Read;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crate::recovery::keeper_kills::{crash_looping_tree, duplicated_or_lost};
use crate::support::bed::{Bed, free_port, is_alive, kill, program};
use crate::support::daemon::daemon_pid;

/// The number of consecutive upgrades under load, unless `WOODWARD_UPGRADES` is set.
const UPGRADES: usize = 15;

fn tree() -> String {
    let child = |id: &str| format!("[[child]]\nid = {id:?}\ncommand = [\"sleep\", \"1000\"]\n");
    format!("id = \"t\"\n{}{}", child("a"), child("b"))
}

fn parent(pid: i32) -> i32 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).expect("it runs");
    let rest = stat.rsplit(')').next().expect("a name");
    rest.split_whitespace().nth(1).and_then(|word| word.parse().ok()).expect("a parent")
}

#[test]
fn a_new_binary_takes_over_and_services_stay_its_children() {
    let bed = Bed::up(&tree());
    let before = ["t/a", "t/b"].map(|path| (bed.pid(path), bed.generation(path)));
    let (keeper, daemon) = (bed.keeper_pid(), daemon_pid(&bed).expect("a daemon runs"));
    let new = bed.path().join("new");
    // If this process wrote the copy, a child just forked by another test could still have it open,
    // and executing it would fail.
    assert!(
        Command::new("cp").arg(program()).arg(&new).status().is_ok_and(|status| status.success())
    );
    let output = bed.client_ok(&["upgrade", "new"]);
    assert!(output.contains("t: woodward"), "{output}");
    assert_eq!(fs::read_link(format!("/proc/{keeper}/exe")).expect("it runs"), new);
    let next = daemon_pid(&bed).expect("a daemon runs");
    assert_ne!(next, daemon);
    assert_eq!(fs::read_link(format!("/proc/{next}/exe")).expect("it runs"), new);
    bed.wait_until_up();
    assert_eq!(["t/a", "t/b"].map(|path| (bed.pid(path), bed.generation(path))), before);
    assert_eq!(before.map(|(pid, _)| parent(pid)), [keeper; 2]);
    // As before the upgrade, a second run is refused, exits are noticed, and a stop leaves nothing
    // behind.
    let mut second = bed.command();
    second
        .arg("run")
        .arg("tree.toml")
        .arg("--state")
        .arg(bed.path().join("state"))
        .arg("--socket")
        .arg("other");
    assert_eq!(second.output().expect("started").status.code(), Some(75));
    kill(before[0].0, libc::SIGKILL);
    bed.wait("the restart", |bed| bed.generation("t/a") > before[0].1);
    bed.wait_until_up();
    bed.stop();
}

#[test]
fn a_binary_before_0_10_is_refused_although_its_trial_run_would_pass() {
    let bed = Bed::up(&tree());
    let daemon = daemon_pid(&bed);
    let script = format!(
        "#!/bin/sh\n[ \"$1\" != --version ] || exec echo 'woodward 0.9.0 (000ba3f2)'\nexec '{}' \"$@\"\n",
        program().display()
    );
    let old = bed.write("old", &script);
    fs::set_permissions(&old, PermissionsExt::from_mode(0o755)).expect("it is executable");

    let output = bed.client(&["upgrade", old.to_str().expect("a path")]);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{errors}");
    assert!(
        errors.contains("woodward 0.9.0 is too old") && errors.contains("to 0.10 first"),
        "{errors}"
    );
    assert_eq!(daemon_pid(&bed), daemon);
    bed.stop();
}

#[test]
fn the_trial_run_refuses_a_daemon_before_0_10() {
    let bed = Bed::new();
    let _requests = crate::cli::overhead::mock_daemon(&bed.socket(), 1);
    let tree = bed.write("tree.toml", &tree());

    let mut trial = Command::new(program());
    trial.args(["trial", "--socket"]).arg(bed.socket()).arg("--run").arg(bed.path()).arg(tree);
    let output = trial.output().expect("the program starts");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{errors}");
    assert!(
        errors.contains("from woodward 0.9.0") && errors.contains("upgrade to 0.10 first"),
        "{errors}"
    );
}

#[test]
fn a_binary_that_fails_its_trial_run_changes_nothing() {
    let bed = Bed::up(&tree());
    let daemon = daemon_pid(&bed).expect("a daemon runs");
    let text = bed.write("text", "no program\n");
    let check = |file: &Path, expected: &str| {
        let out = bed.client(&["upgrade", file.to_str().expect("a path")]);
        let output = String::from_utf8_lossy(&out.stderr).into_owned();
        assert!(!out.status.success() && output.contains(expected), "{}: {output}", file.display());
        assert_eq!(daemon_pid(&bed), Some(daemon), "{}", file.display());
    };
    check(Path::new("/no/such/file"), "No such file");
    check(Path::new("/bin/true"), "not a woodward binary that can take over");
    check(Path::new("/bin/false"), "its trial run failed");
    check(&text, "not executable");
    // No process ever writes to this pipe.
    let pipe = bed.path().join("pipe");
    nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).expect("a pipe can be made");
    check(&pipe, "not a regular file");
    // The upgrade uses the applied configuration, not the current tree file.
    fs::write(bed.path().join("tree.toml"), "id = ").expect("written");
    bed.client_ok(&["upgrade"]);
    assert_ne!(daemon_pid(&bed), Some(daemon));
    bed.stop();
}

#[test]
fn a_refusal_names_its_daemon_among_several() {
    let child = "[[child]]\nid = 'a'\ncommand = 'sleep 1000'\n";
    let [mut bed, other] = ["t", "u"].map(|id| Bed::up(&format!("id = '{id}'\n{child}")));
    bed.share_runtime_directory(&other);

    let mut upgrade = bed.command();
    upgrade.env_remove("WOODWARD_SOCKET").args(["upgrade", "/bin/false"]);
    let output = upgrade.output().expect("the program starts");
    let errors = String::from_utf8_lossy(&output.stderr);
    for tree in ["t", "u"] {
        assert!(errors.contains(&format!("{tree}: cannot upgrade to /bin/false")), "{errors}");
    }
    other.stop();
    bed.stop();
}

#[test]
fn repeated_upgrades_under_load_lose_and_duplicate_nothing() {
    let bed = Bed::started(&crash_looping_tree(6));
    bed.wait("the steady ones", |bed| ["t/a", "t/b"].iter().all(|path| bed.state(path) == "up"));
    let before = ["t/a", "t/b"].map(|path| (bed.pid(path), bed.generation(path)));
    let upgrades =
        std::env::var("WOODWARD_UPGRADES").map_or(UPGRADES, |text| text.parse().expect("a number"));
    for _ in 0..upgrades {
        bed.client_ok(&["upgrade"]);
    }
    let starts = bed.read("starts").lines().count();
    bed.wait("everything to go on", |bed| bed.read("starts").lines().count() > starts + 50);
    assert_eq!(
        ["t/a", "t/b"].map(|path| (bed.pid(path), bed.generation(path))),
        before,
        "{}",
        bed.output()
    );
    assert_eq!(before.map(|(pid, _)| parent(pid)), [bed.keeper_pid(); 2]);
    assert_eq!(duplicated_or_lost(&bed), "");
    // The services remained children of the keeper throughout, so every exit has a status.
    assert!(!bed.output().contains("status unknown"), "{}", bed.output());
    bed.stop();
}

#[test]
fn no_output_is_lost_during_an_upgrade() {
    let tree = "id = \"t\"\nintensity = 1000000\n[[child]]\nid = \"a\"\nbackoff = false\noutput.file = \"lines\"\n\
                command = [\"sh\", \"-c\", \"for n in 1 2 3 4 5 6 7 8 9; do echo line $WOODWARD_GENERATION $n; \
                sleep 0.002; done; echo line $WOODWARD_GENERATION 10\"]\n";
    let bed = Bed::started(tree);
    for _ in 0..5 {
        bed.client_ok(&["upgrade"]);
    }
    let count = |bed: &Bed| bed.read("lines").lines().count();
    let so_far = count(&bed);
    bed.wait("more lines", |bed| count(bed) > so_far + 30);
    let lines = bed.read("lines");
    let mut output: BTreeMap<u64, BTreeSet<&str>> = BTreeMap::new();
    for line in lines.lines().filter_map(|line| line.split_once("line ")?.1.split_once(' ')) {
        output.entry(line.0.parse().expect("a number")).or_default().insert(line.1);
    }
    // The last generation may still be writing.
    output.pop_last();
    let missing: Vec<_> = output.iter().filter(|(_, numbers)| numbers.len() != 10).collect();
    assert!(missing.is_empty(), "of {}: {missing:?}", output.len());
    bed.stop();
}

#[test]
fn no_connection_is_refused_during_an_upgrade() {
    let port = free_port();
    let script = "import socket; socket.socket(fileno=3).accept()[0].sendall(b'hello')";
    let bed = Bed::up(&format!(
        "id = \"t\"\nintensity = 1000000\n[[child]]\nid = \"s\"\nbackoff = {{ immediate = 0, first = \"50ms\", factor = 1 }}\n\
         restart = \"permanent\"\nlisten = [{{ stream = \"127.0.0.1:{port}\" }}]\ncommand = [\"python3\", \"-c\", {script:?}]\n"
    ));
    let (over, served) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let client = std::thread::spawn({
        let (over, served) = (over.clone(), served.clone());
        move || {
            while !over.load(Ordering::Relaxed) {
                let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("not refused");
                let mut text = String::new();
                let answered = stream.read_to_string(&mut text).is_ok_and(|_| text == "hello");
                served.fetch_add(usize::from(answered), Ordering::Relaxed);
            }
        }
    });
    for _ in 0..5 {
        let before = served.load(Ordering::Relaxed);
        bed.wait("an answer", |_| client.is_finished() || served.load(Ordering::Relaxed) > before);
        bed.client_ok(&["upgrade"]);
    }
    over.store(true, Ordering::Relaxed);
    client.join().expect("never refused");
    bed.stop();
}

#[test]
fn a_signal_during_an_upgrade_is_handled_afterwards() {
    let mut bed = Bed::up(&tree());
    let services = ["t/a", "t/b"].map(|path| bed.pid(path));
    let daemon = daemon_pid(&bed).expect("a daemon runs");
    let mut upgrade = bed.command().arg("upgrade").spawn().expect("started");
    bed.wait("the end of the daemon", |_| !is_alive(daemon));
    kill(bed.keeper_pid(), libc::SIGTERM);
    assert_eq!(bed.wait_for_exit().code(), Some(0), "{}", bed.output());
    assert!(!services.iter().any(|&pid| is_alive(pid)));
    upgrade.kill().ok();
    upgrade.wait().ok();
    assert_eq!(bed.leftovers(), [] as [String; 0]);
}
