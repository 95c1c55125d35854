//! Every command shows the same condition for a service.

use serde_json::Value;

use super::check;
use crate::support::bed::{Bed, kill};

const SLEEPER: &str = "[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n";

fn wait_for(bed: &Bed, path: &str, condition: &str) -> Value {
    bed.wait(&format!("{path} to be {condition}"), |bed| bed.row(path)["condition"] == condition);
    bed.row(path)
}

fn metric(path: &str, condition: &str) -> String {
    let tree = path.split('/').next().unwrap_or(path);
    format!("woodward_condition{{tree=\"{tree}\",path=\"{path}\",condition=\"{condition}\"}} 1")
}

#[test]
fn failing_health_checks_degrade_a_service_and_its_tree_until_a_check_succeeds() {
    let health = "health = { exec = \"test ! -e broken\", every = \"200ms\", misses = 1000 }";
    let bed = Bed::up(&format!("id = \"t\"\n{SLEEPER}{health}\n"));
    bed.write("broken", "");
    let row = wait_for(&bed, "t/a", "degraded");
    assert!(
        row["condition_reason"].as_str().is_some_and(|text| text.contains("health check")),
        "{row}"
    );
    check(&bed, &["status"], 0, &["degraded, 1 of 1 up", "degraded: its last"]);
    check(&bed, &["status", "a"], 0, &["condition   degraded"]);
    check(&bed, &["metrics"], 0, &[&metric("t/a", "degraded"), &metric("t", "degraded")]);
    check(&bed, &["is-up"], 0, &[]);
    std::fs::remove_file(bed.path().join("broken")).expect("the file exists");
    wait_for(&bed, "t", "healthy");
    bed.stop();
}

#[test]
fn a_tree_that_gave_up_differs_from_a_stopped_tree_and_names_the_cause() {
    let mut bed = Bed::new();
    for id in ["fails", "rests", "stays"] {
        bed.write(&format!("{id}.toml"), &format!("id = \"{id}\"\nintensity = 0\n{SLEEPER}"));
    }
    bed.run(&["stays.toml", "fails.toml", "rests.toml"]);
    bed.wait_until_up();
    kill(bed.pid("fails/a"), libc::SIGKILL);
    bed.client_ok(&["stop", "rests"]);
    bed.wait("the tree to give up", |bed| bed.row("fails")["state"] == "stopped");
    let reason = "It gave up: fails/a: killed by SIGKILL";
    let row = wait_for(&bed, "fails", "failed");
    assert!(row["condition_reason"].as_str().is_some_and(|text| text.starts_with(reason)), "{row}");
    let expected = [
        ("fails", "failed"),
        ("fails/a", "failed"),
        ("rests", "stopped"),
        ("rests/a", "stopped"),
        ("stays", "healthy"),
    ];
    for (path, condition) in expected {
        check(&bed, &["metrics"], 0, &[&metric(path, condition)]);
    }
    check(&bed, &["status"], 0, &["failed, 0 of 1 up", "gave up: fails/a: killed by SIGKILL"]);
    bed.client_ok(&["start", "fails"]);
    wait_for(&bed, "fails", "healthy");
}

#[test]
fn a_tree_that_gave_up_stays_failed_after_its_daemon_has_exited() {
    let tree = r#"
id        = "t"
order     = "dependencies"
intensity = 5

[[child]]
id      = "db"
command = "sleep 1000"

[[child]]
id       = "group"
after    = ["db"]

  [[child.child]]
  id      = "web"
  backoff = false
  command = ["sh", "-c", "test ! -e broken && exec sleep 1000"]
"#;
    let mut bed = Bed::up(tree);
    bed.write("broken", "");
    kill(bed.pid("t/group/web"), libc::SIGKILL);
    assert_eq!(bed.wait_for_exit().code(), Some(1));
    let state = bed.path().join("state").display().to_string();
    check(
        &bed,
        &["status", "--state", &state],
        69,
        &["t: not running (failed)", "gave up: t/group/web: exit 1"],
    );
    check(
        &bed,
        &["why", "t", "--state", &state],
        69,
        &["t gave up because of t/group/web: exit 1"],
    );
    check(&bed, &["metrics", "--state", &state], 69, &["woodward_up 0", &metric("t", "failed")]);
    let json = bed.client(&["status", "--json", "--state", &state]).stdout;
    let rows: Vec<Value> = serde_json::from_slice(&json).expect("the output is JSON");
    assert!(rows.len() == 4 && rows.iter().all(|row| row["condition"] == "failed"), "{rows:?}");
}

#[test]
fn is_up_does_not_wait_for_a_retry_that_comes_after_its_deadline() {
    let tree = r#"
id    = "t"
order = "dependencies"

[[child]]
id      = "db"
command = "false"
ready   = { log = "listening" }
backoff = false
limit   = { intensity = 0, period = "1m", exhausted = "park", retry_after = "2h" }

[[child]]
id      = "web"
after   = ["db"]
command = "sleep 1000"
"#;
    let bed = Bed::started(tree);
    check(&bed, &["is-up", "--wait", "1h"], 1, &["t/db  parked", "woodward why t/db"]);
    check(&bed, &["is-up", "web", "--wait", "1h"], 1, &["cannot start because t/db has failed"]);
    bed.stop();
}

#[test]
fn every_count_leaves_out_services_that_wait_for_a_manual_start() {
    let manual = "[[child]]\nid = \"b\"\ncommand = \"sleep 1000\"\nautostart = false\n";
    let bed = Bed::up(&format!("id = \"t\"\n{SLEEPER}{manual}"));
    assert_eq!(bed.row("t")["services"], serde_json::json!({ "up": 1, "total": 1 }));
    check(&bed, &["status"], 0, &["running, 1 of 1 up (healthy)", "manual start only"]);
    check(&bed, &["metrics"], 0, &["woodward_services{tree=\"t\",path=\"t\"} 1"]);
    bed.stop();
}

#[test]
fn a_long_reason_stays_with_its_service() {
    let group =
        "[[child]]\nid = \"cooling\"\n[[child.child]]\nid = \"fan\"\ncommand = \"sleep 1000\"\n";
    let bed = Bed::up(&format!("id = \"t\"\n{SLEEPER}{group}"));
    bed.client_ok(&["stop", "t/a", "-m", "broken broken broken broken broken broken"]);
    let page = bed.client_ok(&["status"]);
    let row =
        page.lines().find(|line| line.contains(" cooling ")).expect("the supervisor has a row");
    assert!(page.matches("broken").count() >= 6 && !row.contains("broken"), "{page}");
    bed.stop();
}

#[test]
fn restarts_for_failed_health_checks_are_counted_as_unhealthy() {
    let health = "backoff = false\nhealth = { exec = \"false\", every = \"200ms\", misses = 1 }";
    let bed = Bed::started(&format!("id = \"t\"\nintensity = 1000\n{SLEEPER}{health}\n"));
    bed.wait("two restarts", |bed| bed.row("t/a")["restarts"].as_u64() >= Some(2));
    let sample = |reason: &str| {
        format!("woodward_restarts_total{{tree=\"t\",path=\"t/a\",reason=\"{reason}\"}} ")
    };
    check(
        &bed,
        &["metrics"],
        0,
        &[&sample("unhealthy"), &(sample("exit") + "0\n"), &(sample("signal") + "0\n")],
    );
    bed.stop();
}

#[test]
fn memory_includes_the_processes_that_a_service_has_forked() {
    let script = "import time; data = b'x' * 40_000_000; open('filled', 'w'); time.sleep(1000)";
    let command = format!("[\"sh\", \"-c\", \"python3 -c \\\"{script}\\\" & wait\"]");
    let bed = Bed::up(&format!("id = \"t\"\n[[child]]\nid = \"a\"\ncommand = {command}\n"));
    bed.wait("the memory to be filled", |bed| bed.path().join("filled").exists());
    let figure = |args: &[&str], name: &str| -> f64 {
        let text = bed.client_ok(args);
        let line = text
            .lines()
            .find_map(|line| line.trim().strip_prefix(name))
            .expect("the figure is shown");
        line.trim()
            .split('M')
            .next()
            .and_then(|number| number.parse().ok())
            .expect("it is a number")
    };
    let shown = figure(&["status", "a"], "memory ") * 1024.0 * 1024.0;
    let scraped = figure(&["metrics"], "woodward_child_memory_bytes{tree=\"t\",path=\"t/a\"}");
    assert!(shown > 39e6 && scraped > 39e6, "status: {shown}, metrics: {scraped}");
    bed.stop();
}
