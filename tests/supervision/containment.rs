//! One bad service does not take the rest down: failures are charged to their cause, and a failed
//! manual start parks.

use serde_json::{Value, json};

use crate::support::bed::{Bed, kill};
use crate::support::daemon::kill_the_daemon;

/// Six workers exit when they lose their queue. The queue becomes ready only while the file
/// `closed` does not exist.
const STACK: &str = r#"
id        = "t"
order     = "dependencies"
intensity = 5

[[child]]
id      = "db"
command = "sleep 1000"

[[child]]
id        = "queue"
command   = ["sh", "-c", "echo $$ >pid; while [ -e closed ]; do sleep 0.05; done; echo up; exec sleep 1000"]
ready.log = "up"

[[child]]
id        = "worker${n}"
each.n    = 6
after     = ["queue"]
command   = ["sh", "-c", "q=$(cat pid); echo connected; while kill -0 $q; do sleep 0.1; done; exit 1"]
ready.log = "connected"
"#;

/// `ioc` has no readiness probe, and exits at once if the file `typo` exists.
const IOCS: &str = r#"
id = "t"

[[child]]
id      = "other"
command = "sleep 1000"

[[child]]
id      = "ioc"
command = ["sh", "-c", "if [ -e typo ]; then echo unknown record type; exit 3; fi; exec sleep 1000"]
"#;

fn wait_for_workers(bed: &Bed, state: &str) {
    bed.wait(&format!("all workers to be {state}"), |bed| {
        let rows = bed.status();
        let workers = rows
            .iter()
            .filter(|row| row["path"].as_str().is_some_and(|path| path.contains("worker")));
        workers.filter(|row| row["state"] == state).count() == 6
    });
}

/// Returns the incidents that concern services, as opposed to woodward itself.
fn incidents(bed: &Bed) -> Vec<Value> {
    let found: Value =
        serde_json::from_str(&bed.client_ok(&["incidents", "--json"])).expect("it is JSON");
    let all = found["incidents"].as_array().expect("an array");
    all.iter().filter(|incident| incident["kind"] != "host").cloned().collect()
}

fn remove(bed: &Bed, name: &str) {
    std::fs::remove_file(bed.path().join(name)).expect("the file exists");
}

#[test]
fn a_restart_of_a_dependency_is_one_incident_and_counts_nothing() {
    let bed = Bed::up(STACK);
    let db = bed.pid("t/db");
    bed.write("closed", "");
    bed.client_ok(&["restart", "queue", "--no-wait"]);
    wait_for_workers(&bed, "waiting");
    kill_the_daemon(&bed);
    wait_for_workers(&bed, "waiting");
    remove(&bed, "closed");
    wait_for_workers(&bed, "up");
    assert_eq!((bed.pid("t/db"), &bed.row("t")["limit"]["used"]), (db, &json!(0)));

    let found = incidents(&bed);
    assert_eq!(found.len(), 1, "{found:#?}");
    assert_eq!((&found[0]["path"], &found[0]["affected_count"]), (&json!("t/queue"), &json!(6)));
    let why = bed.client_ok(&["why", "worker3"]);
    assert!(why.starts_with("t/worker3 was restarted because t/queue was restarted by "), "{why}");
    bed.stop();
}

#[test]
fn a_crash_of_a_dependency_is_one_incident_and_counts_once() {
    let bed = Bed::up(STACK);
    bed.write("closed", "");
    kill(bed.pid("t/queue"), libc::SIGKILL);
    wait_for_workers(&bed, "waiting");
    remove(&bed, "closed");
    wait_for_workers(&bed, "up");
    assert_eq!(bed.row("t")["limit"]["used"], 1);

    let found = incidents(&bed);
    assert_eq!(found.len(), 1, "{found:#?}");
    let summary = ["path", "failures", "affected_count", "outcome"].map(|field| &found[0][field]);
    assert_eq!(json!(summary), json!(["t/queue", 1, 6, "recovered"]));
    let why = bed.client_ok(&["why", "worker3"]);
    assert!(why.starts_with("t/worker3 was restarted because t/queue was killed"), "{why}");
    bed.stop();
}

#[test]
fn a_failed_manual_restart_parks_the_service_and_shows_its_last_lines() {
    let bed = Bed::up(IOCS);
    let other = bed.pid("t/other");
    bed.write("typo", "");
    for command in ["restart", "start"] {
        let output = bed.client(&[command, "ioc"]);
        let text =
            String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
        assert_eq!(output.status.code(), Some(1), "{text}");
        assert!(
            text.contains("| unknown record type") && text.contains("t/ioc is parked (exit 3)"),
            "{text}"
        );
        kill_the_daemon(&bed);
        assert_eq!(bed.state("t/ioc"), "parked");
    }
    assert_eq!((bed.pid("t/other"), &bed.row("t/ioc")["limit"]["used"]), (other, &json!(0)));

    // The failure is not that of a deploy, so an apply neither retries the service nor fails.
    bed.write("tree.toml", &IOCS.replace("command = \"sleep 1000\"", "command = \"sleep 1001\""));
    bed.client_ok(&["apply"]);
    remove(&bed, "typo");
    bed.client_ok(&["start", "ioc"]);
    bed.wait_until_up();
    bed.stop();
}

#[test]
fn why_names_a_manual_start_that_failed() {
    let job =
        "[[child]]\nid = \"job\"\ncommand = \"false\"\nautostart = false\nready.log = \"never\"\n";
    let bed = Bed::up(&format!(
        "id = \"t\"\norder = \"dependencies\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n{job}"
    ));
    assert_eq!(bed.client(&["start", "job"]).status.code(), Some(1));
    let why = bed.client_ok(&["why", "job"]);
    assert!(
        why.starts_with("t/job is parked after a manual start failed (exit 1 before it was ready)"),
        "{why}"
    );
    bed.stop();
}

#[test]
fn why_shows_the_output_of_the_starts_that_failed() {
    let tree = IOCS.replace("id = \"t\"", "id = \"t\"\nintensity = 1\nexhausted = \"park\"");
    let bed = Bed::up(
        &(tree.replace("exec sleep", "echo healthy; exec sleep") + "ready.log = \"healthy\"\n"),
    );
    bed.write("typo", "");
    kill(bed.pid("t/ioc"), libc::SIGKILL);
    bed.wait("the tree to be parked", |bed| bed.state("t") == "parked");
    let why = bed.client_ok(&["why", "t"]);
    assert!(why.trim_end().ends_with("unknown record type"), "{why}");
    bed.stop();
}

#[test]
fn plan_and_simulate_show_that_dependents_are_not_counted() {
    let bed = Bed::new();
    bed.write("t.toml", STACK);
    bed.write("otp.toml", &STACK.replace("intensity = 5", "semantics = \"otp\""));
    let uncounted = "not counted while a dependency is down: exits of worker0, worker1";
    assert!(bed.client_ok(&["plan", "t.toml"]).contains(uncounted));
    assert!(!bed.client_ok(&["plan", "otp.toml"]).contains(uncounted));

    // The workers exit just before their queue does.
    let faults = (0..6)
        .map(|n| format!("--fault=worker{n}@10s"))
        .chain(["--fault=queue@10100ms".to_owned()]);
    let faults: Vec<String> = faults.collect();
    let simulate = |file: &str| {
        let faults: Vec<&str> = faults.iter().map(String::as_str).collect();
        bed.client_ok(&[&["simulate", file][..], &faults].concat())
    };
    let text = simulate("t.toml");
    assert!(
        text.contains("its dependency queue went down") && text.ends_with("8 of 8 up\n"),
        "{text}"
    );
    assert!(simulate("otp.toml").contains("the tree gave up"));
}

#[test]
fn workers_behind_a_migration_wait_for_their_stopped_queue() {
    let migration =
        "[[child]]\nid = 'migrate'\nkind = 'oneshot'\nafter = ['queue']\ncommand = 'true'\n";
    let bed = Bed::up(&(STACK.replace("[\"queue\"]", "['migrate']") + migration));

    bed.client_ok(&["stop", "queue"]);
    wait_for_workers(&bed, "waiting");
    kill_the_daemon(&bed);
    wait_for_workers(&bed, "waiting");
    assert_eq!(bed.row("t/worker1")["root_cause"]["path"], "t/queue");
    bed.wait("the explanation", |bed| {
        bed.client_ok(&["status", "--all"]).contains("tried once a minute")
    });

    bed.client_ok(&["start", "queue"]);
    wait_for_workers(&bed, "up");
    assert_eq!(bed.row("t")["limit"]["used"], 0);
    bed.stop();
}

#[test]
fn an_outage_and_a_hanging_stop_do_not_hold_up_other_services() {
    let bed = Bed::up(
        r#"id = "t"
        vars.release = "1"
        [[child]]
        id = "deaf"
        command = ["sh", "-c", "trap '' TERM; echo up; exec sleep 1000"]
        ready.log = "up"
        shutdown = "10m"
        [[child]]
        id = "pay"
        strategy = "rest_for_one"
        [[child.child]]
        id = "gateway"
        kind = "external"
        ready.exec = "test ! -e ${dir}/outage"
        health = { every = "200ms", timeout = "1m", misses = 1 }
        [[child.child]]
        id = "checkout"
        command = "sleep 1000"
        [[child]]
        id = "mailer"
        command = "sleep 100${release}""#,
    );
    let deaf = bed.pid("t/deaf");
    bed.write("outage", "");
    bed.client_ok(&["stop", "deaf", "--no-wait"]);
    bed.wait("the outage", |bed| bed.state("t/pay/checkout") == "waiting");

    for command in [&["apply", "--var", "release=2", "--rollback"][..], &["restart", "mailer"]] {
        let before = bed.pid("t/mailer");
        bed.client_ok(command);
        assert_ne!(bed.pid("t/mailer"), before);
    }

    assert_eq!(bed.state("t/deaf"), "stopping");
    kill(deaf, libc::SIGKILL);
    bed.stop();
}
