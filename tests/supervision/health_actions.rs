//! Tests of the health checks that do not treat a failure as a crash: checks that only report, and
//! memory marks.

use crate::support::bed::Bed;
use crate::support::daemon::kill_the_daemon;

/// Returns the number of events of this kind for `t/a`.
fn count(bed: &Bed, kind: &str) -> usize {
    bed.client_ok(&["events", "--json", "t/a"]).matches(&format!("\"kind\":\"{kind}\"")).count()
}

/// Runs a client, and returns its output on one line.
fn unwrapped(bed: &Bed, args: &[&str]) -> String {
    String::from_utf8_lossy(&bed.client(args).stdout)
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
}

/// Returns a tree whose service holds 200 MB while the file `leak` has its PID, and that allows no
/// crash.
fn leaking(health: &str) -> String {
    let program = "import os, time\nheld = None\nwhile True:\n    \
        held = (held or b'x' * (200 << 20)) if os.path.exists(f'leak-{os.getpid()}') else None\n    time.sleep(0.05)";
    format!(
        "id = 't'\nintensity = 0\n[[child]]\nid = 'a'\ncommand = ['python3', '-c', {program:?}]\n\
         working_directory = '${{dir}}'\nhealth = {{ memory = '100M', every = '100ms', {health} }}\n"
    )
}

#[test]
fn a_check_that_only_reports_degrades_the_service_and_never_restarts_it() {
    let bed = Bed::up(
        "id = 't'\nintensity = 0\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'\nworking_directory = '${dir}'\n\
         health = { exec = ['sh', '-c', 'echo $MAINPID > pid; ! test -e broken'], every = '100ms', timeout = '1m', \
         misses = 2, action = 'report' }\n",
    );
    let (pid, broken) = (bed.pid("t/a"), bed.write("broken", ""));
    let has_failed_often = |bed: &Bed| bed.row("t/a")["health"]["failing"].as_u64() > Some(6);
    bed.wait("several verdicts", has_failed_often);
    bed.wait("the probe to get MAINPID", |bed| bed.read("pid").trim() == pid.to_string());
    assert!(
        unwrapped(&bed, &["why", "t/a"])
            .contains("is running, but fails its health check: exec sh")
    );
    assert!(unwrapped(&bed, &["status", "t/a"]).contains("only reported"));

    kill_the_daemon(&bed);
    assert_eq!(bed.row("t/a")["condition"], "degraded");
    bed.wait("the new daemon's verdicts", has_failed_often);
    std::fs::remove_file(broken).expect("it exists");
    bed.wait("the recovery", |bed| count(bed, "health_restored") == 1);
    assert_eq!(bed.row("t/a")["condition"], "healthy");
    assert_eq!((count(&bed, "health_failing"), count(&bed, "sick"), bed.pid("t/a")), (1, 0, pid));
    bed.stop();
}

#[test]
fn a_service_above_its_memory_mark_gets_an_uncounted_restart_unless_it_is_held() {
    let bed = Bed::up(&leaking("misses = 2"));
    assert!(
        unwrapped(&bed, &["plan", "tree.toml"])
            .contains("(orderly restart above 100M of memory): a")
    );
    bed.client_ok(&["hold", "t/a"]);
    bed.client_ok(&["upgrade"]);
    let first = bed.pid("t/a");
    bed.write(&format!("leak-{first}"), "");
    bed.wait("the mark to be exceeded", |bed| count(bed, "memory_mark") == 1);
    assert_eq!((bed.row("t/a")["condition"].as_str(), bed.pid("t/a")), (Some("degraded"), first));

    bed.client_ok(&["release", "t/a"]);
    bed.wait("the restart", |bed| bed.state("t/a") == "up" && bed.row("t/a")["pid"] != first);
    let why = unwrapped(&bed, &["why", "t/a"]);
    assert!(why.contains("memory mark") && why.contains("is above the mark of 100M"), "{why}");
    assert_eq!((bed.row("t")["limit"]["used"].as_u64(), count(&bed, "sick")), (Some(0), 0));
    bed.stop();
}

#[test]
fn a_memory_mark_that_only_reports_works_beside_a_probe() {
    let bed = Bed::up(&leaking("exec = 'true', timeout = '1m', action = 'report'"));
    let pid = bed.pid("t/a");
    let leak = bed.write(&format!("leak-{pid}"), "");
    bed.wait("the report", |bed| count(bed, "health_failing") == 1);
    let reason = bed.row("t/a")["condition_reason"].to_string();
    assert!(reason.contains("is above the mark of 100M"), "{reason}");
    std::fs::remove_file(leak).expect("it exists");
    bed.wait("the recovery", |bed| count(bed, "health_restored") == 1);
    assert_eq!((bed.row("t/a")["condition"].as_str(), bed.pid("t/a")), (Some("healthy"), pid));
    bed.stop();
}

#[test]
fn a_memory_mark_restarts_a_pool_one_instance_at_a_time() {
    // Only the first process of each instance is above the mark.
    let bed = Bed::up(
        r#"id = "t"
        order = "dependencies"
        [[child]]
        id = "w${n}"
        each.n = 3
        command = ["sh", "-c", """
            mkdir ran${n} || exec sleep 1000
            until [ -e leak ]; do sleep 0.1; done
            exec python3 -c 'import time; held = b"x" * (40 << 20); time.sleep(1000)'"""]
        ready.settle = "500ms"
        health = { memory = "30M", every = "100ms", misses = 1 }"#,
    );
    let steps = |bed: &Bed| -> Vec<String> {
        let events = bed.client_ok(&["events", "--json"]);
        let events = events
            .lines()
            .map(|line| serde_json::from_str::<serde_json::Value>(line).expect("JSON"));
        let kinds = events.filter_map(|event| event["kind"].as_str().map(str::to_owned));
        kinds
            .skip_while(|kind| kind != "asked")
            .filter(|kind| kind == "asked" || kind == "ready")
            .collect()
    };

    bed.write("leak", "");
    bed.wait("three restarts", |bed| steps(bed).len() == 6);
    assert_eq!(steps(&bed), ["asked", "ready"].repeat(3));
    bed.stop();
}
