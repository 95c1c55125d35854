//! Tests that removed children leave nothing behind, and that queries read no more of the history
//! than they need.

use std::fs;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::support::bed::{Bed, is_alive, kill, program};
use crate::support::daemon::{daemon_pid, kill_the_daemon};

const SLEEPER: &str = "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n";
const HOUR: u64 = 3_600_000;

/// Returns a tree with a subtree of this name, which has a service, a console and a template.
fn tree_with(name: &str) -> String {
    format!(
        r#"{SLEEPER}
        [[child]]
        id = "{name}"
        [[child.child]]
        id = "server"
        command = "sleep 1000"
        stderr = "separate"
        [[child.child]]
        id = "terminal"
        command = "cat"
        console = true
        [[child.child]]
        id = "pool"
        strategy = "simple_one_for_one"
        template = {{ id = "w", command = "sleep 1000" }}
        "#
    )
}

/// Returns the open files of the keeper and the daemon, and the entries of `directories`, that have
/// `name` in their path.
fn traces(bed: &Bed, directories: &[&Path], name: &str) -> Vec<String> {
    let entries = |directory: &Path| {
        fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
    };
    let pids = [bed.keeper_pid(), daemon_pid(bed).expect("a daemon runs")];
    let open = pids
        .into_iter()
        .flat_map(|pid| entries(Path::new(&format!("/proc/{pid}/fd"))).collect::<Vec<_>>());
    let all = open
        .filter_map(|fd| fs::read_link(fd).ok())
        .chain(directories.iter().copied().flat_map(entries));
    all.map(|path| path.display().to_string()).filter(|path| path.contains(name)).collect()
}

/// Replaces a subtree and a whole tree, and waits until nothing is left of them in `directories` or
/// among the open files.
fn check_removal(bed: &Bed, directories: &[&Path]) {
    bed.client_ok(&["start", "t/old-part/pool"]);
    bed.write("guest.toml", &SLEEPER.replace("\"t\"", "\"old-tree\""));
    bed.client_ok(&["apply", "guest.toml"]);
    for name in ["old-part", "old-tree"] {
        assert!(!traces(bed, directories, name).is_empty(), "{name} is in use");
    }
    bed.write("tree.toml", &tree_with("new-part"));
    bed.client_ok(&["apply", "tree.toml"]);
    bed.client_ok(&["apply", "--remove", "old-tree"]);
    bed.wait("the removed children to be released", |bed| {
        traces(bed, directories, "/old-").is_empty()
    });
}

#[test]
fn removed_children_release_their_files_and_can_come_back() {
    let bed = Bed::up(&tree_with("old-part"));
    let logs = bed.path().join("state/t/run/log");
    check_removal(&bed, &[&logs, &logs.join("t")]);
    let back = tree_with("old-part").replace("\"cat\"", r#"["sh", "-c", "echo back; exec cat"]"#);
    bed.write("tree.toml", &back);
    bed.client_ok(&["apply", "tree.toml"]);
    bed.wait("the output", |bed| bed.client_ok(&["logs", "t/old-part/terminal"]).contains("back"));
    assert!(bed.is_sleeping("t/old-part/server"));
    bed.stop();
}

#[test]
fn removed_children_release_their_cgroups_as_root() {
    let bed = Bed::up(&tree_with("old-part"));
    let service = bed.cgroup_dir("t/a");
    let directories: Vec<&Path> = service.ancestors().skip(1).take(2).collect();
    check_removal(&bed, &directories);
    bed.stop();
}

#[test]
fn only_the_last_twenty_removed_trees_keep_their_revisions() {
    let bed = Bed::up(SLEEPER);
    let add = |name: &str| {
        bed.write(&format!("{name}.toml"), &SLEEPER.replace("\"t\"", &format!("\"{name}\"")));
        bed.client_ok(&["apply", "--no-wait", &format!("{name}.toml")]);
    };
    let remove = |name: &str| drop(bed.client_ok(&["apply", "--remove", name]));
    // The order of the removals counts, not that of the names or of the additions.
    add("a-last");
    for name in ["old", "shared"] {
        add(name);
        remove(name);
    }
    // Another daemon with the same state directory has stored its revisions of this tree.
    bed.write("state/.revisions/shared/index.json", &bed.read("state/.revisions/t/index.json"));
    for name in (0..19).map(|n| format!("guest-{n}")) {
        add(&name);
        remove(&name);
    }
    remove("a-last");
    let count = |path: &str| fs::read_dir(bed.path().join(path)).expect("a directory").count();
    assert_eq!((count("state/t/run/revisions"), count("state/.revisions")), (21, 22));
    assert!(bed.path().join("state/.revisions/shared").exists());
    assert!(!bed.read("state/t/run/changes.json").contains("\"old\""));
    for (name, code) in [("old", 64), ("shared", 64), ("guest-0", 0), ("a-last", 0)] {
        assert_eq!(bed.client(&["revisions", name]).status.code(), Some(code), "{name}");
    }
    bed.stop();
}

#[test]
fn a_spared_process_of_a_removed_service_can_still_write() {
    let script = "(until [ -e go ]; do sleep 0.05; done; echo still here) & echo $! >spared; exec sleep 1000";
    let spares = format!(
        "[[child]]\nid = \"b\"\ncommand = [\"sh\", \"-c\", \"{script}\"]\nstop.kill = \"process\"\noutput.file = \"b.log\"\n"
    );
    let bed = Bed::up(&(tree_with("old-part") + &spares));
    bed.wait("the background process", |bed| bed.read("spared").ends_with('\n'));
    bed.write("tree.toml", SLEEPER);
    bed.client_ok(&["apply", "tree.toml"]);
    bed.wait("the other children to be released", |bed| traces(bed, &[], "/old-").is_empty());
    let spared = bed.read("spared").trim().parse().expect("a PID");
    bed.write("go", "");
    bed.wait("its output and exit", |bed| {
        bed.read("b.log").contains("still here") && !is_alive(spared)
    });
    bed.stop();
}

#[test]
fn the_applied_copy_keeps_only_the_files_of_the_running_release() {
    let bed = Bed::up(SLEEPER);
    for release in 0..4 {
        bed.write(&format!("release-{release}.env"), &format!("RELEASE={release}\n"));
        let tree = SLEEPER.replace("\"t\"", "\"u\"")
            + &format!("environment_file = \"release-{release}.env\"\n");
        bed.write("other.toml", &tree);
        bed.client_ok(&["apply", "other.toml"]);
    }
    let saved = bed.read("state/t/run/applied.json");
    assert_eq!(
        [0, 1, 2, 3].map(|n| saved.contains(&format!("RELEASE={n}"))),
        [false, false, false, true]
    );
    // The next daemon and an undo must find all that they need among the copies.
    for file in ["tree.toml", "other.toml", "release-2.env", "release-3.env"] {
        fs::remove_file(bed.path().join(file)).expect("it exists");
    }
    kill_the_daemon(&bed);
    bed.client_ok(&["apply", "--undo"]);
    assert_eq!(bed.client_ok(&["exec", "u/a", "--", "printenv", "RELEASE"]), "2\n");
    assert_eq!(bed.state("t/a"), "up");
    bed.stop();
}

/// Builds the lines of a history.
struct History {
    text: String,
    seq: u64,
    at: u64,
}

impl History {
    fn add(&mut self, incident: u64, path: &str, kind: &str, fields: &Value) {
        (self.seq, self.at) = (self.seq + 1, self.at + 1000);
        let (seq, at) = (self.seq, self.at);
        let fact = format!(
            r#"{{"seq":{seq},"at":{at},"incident":{incident},"path":"{path}","generation":1,"kind":"{kind}","text":"{kind}","fields":{fields}}}"#
        );
        self.text +=
            &format!("{{\"crc\":\"{:08x}\",\"fact\":{fact}}}\n", crc32fast::hash(fact.as_bytes()));
    }

    /// Returns one boot, in which `t/a` is down for two seconds in each of 1500 incidents.
    fn of_boot(at: u64) -> History {
        let (mut history, none) = (History { text: String::new(), seq: 0, at }, json!({}));
        history.add(0, "", "daemon_started", &json!({ "boot": at.to_string() }));
        history.add(1, "t", "starting", &json!({ "supervisor": true }));
        history.add(1, "t/a", "ready", &none);
        for incident in 2..1502 {
            history.add(incident, "t/a", "ended", &json!({ "exit": "exit 1", "reason": "crash" }));
            history.add(incident, "t/a", "starting", &none);
            history.add(incident, "t/a", "ready", &none);
        }
        history
    }
}

/// Returns the number of bytes that a process has read, from the text of `/proc/PID/io`.
fn bytes_read(io: &str) -> u64 {
    let line = io.lines().find_map(|line| line.strip_prefix("rchar: "));
    line.and_then(|bytes| bytes.parse().ok()).unwrap_or_else(|| panic!("no count in {io}"))
}

/// Runs a command, and returns its output and the number of bytes that it read.
fn run_counted(bed: &Bed, args: &[&str]) -> (String, u64) {
    // A process inherits the counts of the children that it has waited for.
    let mut shell = std::process::Command::new("sh");
    shell.args(["-c", r#""$@" 2>&1; cat /proc/$$/io >&2"#, "sh"]).arg(program()).args(args);
    let template = bed.command();
    shell
        .envs(template.get_envs().filter_map(|(name, value)| Some((name, value?))))
        .current_dir(bed.path());
    let out = shell.output().expect("the shell runs");
    (
        String::from_utf8_lossy(&out.stdout).into_owned(),
        bytes_read(&String::from_utf8_lossy(&out.stderr)),
    )
}

/// Starts a tree whose history has two earlier boots, 100 and 50 days ago, in one file each. Also
/// returns the size of a file.
fn with_long_history(between: impl FnOnce(&mut History)) -> (Bed, u64) {
    let now =
        SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970").as_millis() as u64;
    let (first, mut second) =
        (History::of_boot(now - 2400 * HOUR), History::of_boot(now - 1200 * HOUR));
    between(&mut second);
    let mut bed = Bed::new();
    fs::create_dir_all(bed.path().join("state/t/history")).expect("a directory");
    bed.write("state/t/history/history.jsonl.2", &first.text);
    bed.write("state/t/history/history.jsonl.1", &second.text);
    let file = bed.write("tree.toml", SLEEPER);
    bed.run(&[file]);
    bed.wait_until_up();
    (bed, first.text.len() as u64)
}

/// Returns the report's beginning, and the interruptions and downtime of `t/a`.
fn figures(json: &str) -> [u64; 3] {
    let report: Value = serde_json::from_str(json).unwrap_or_else(|_| panic!("no JSON: {json}"));
    let row = &report[0]["rows"][1];
    [&report[0]["records_since"], &row["interruptions"], &row["down_ms"]]
        .map(|n| n.as_u64().expect("a number"))
}

#[test]
fn questions_about_the_present_do_not_read_the_old_history() {
    let (mut bed, file_size) = with_long_history(|_| {});
    let daemon = daemon_pid(&bed).expect("a daemon runs");
    let by_daemon =
        || bytes_read(&fs::read_to_string(format!("/proc/{daemon}/io")).expect("it runs"));
    assert!(by_daemon() < file_size, "the daemon read {} bytes to start", by_daemon());
    assert_eq!(figures(&bed.client_ok(&["availability", "--json"]))[1..], [3000, 6_000_000]);
    kill(bed.pid("t/a"), libc::SIGKILL);
    bed.wait("the restart", |bed| bed.row("t/a")["restarts"] == 1 && bed.state("t/a") == "up");
    let before = by_daemon();
    assert_eq!(figures(&bed.client_ok(&["availability", "--json", "--since", "1h"]))[1], 1);
    assert!(
        by_daemon() - before < file_size / 2,
        "the second query read {} bytes",
        by_daemon() - before
    );

    let check = |bed: &Bed, args: &[&str], expected: &str| {
        let (text, bytes) = run_counted(bed, args);
        assert!(
            text.contains(expected) && bytes < file_size,
            "{args:?} read {bytes} bytes and printed {text}"
        );
    };
    check(&bed, &["events", "--since", "1h"], "SIGKILL");
    check(&bed, &["events", "-n", "10"], "SIGKILL");
    assert_eq!(bed.client_ok(&["events", "t/a", "-n", "5000", "--json"]).lines().count(), 5000);
    kill(bed.keeper_pid(), libc::SIGTERM);
    bed.wait_for_exit();
    check(&bed, &["status", "--state", "state"], "not running");
    check(&bed, &["why", "t/a", "--state", "state"], "t/a");
}

#[test]
fn availability_follows_changes_of_the_clock_and_the_loss_of_old_files() {
    // The clock is set back during an outage, which therefore lasts two seconds and not zero.
    let (bed, _) = with_long_history(|history| {
        history.add(1502, "t/a", "ended", &json!({ "exit": "exit 1", "reason": "crash" }));
        history.at -= HOUR;
        history.add(0, "", "clock_set", &json!({ "by_ms": -(HOUR as i64) }));
        history.add(1502, "t/a", "ready", &json!({}));
    });
    let report = || figures(&bed.client_ok(&["availability", "--json"]));
    let whole = report();
    assert_eq!(whole[1..], [3001, 6_002_000]);
    assert_eq!(report(), whole);
    fs::remove_file(bed.path().join("state/t/history/history.jsonl.2")).expect("it exists");
    assert_eq!(report(), [whole[0] + 1199 * HOUR, 1501, 3_002_000]);
    bed.stop();
}
