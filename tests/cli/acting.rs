//! Tests the commands that change something: start, stop, restart, hold and release.

use serde_json::Value;

use super::{TREE, check};
use crate::support::bed::{Bed, is_alive, kill};

#[test]
fn a_stopped_service_stays_down_until_it_is_started() {
    let bed = Bed::up(TREE);
    let pid = bed.pid("t/web");
    check(&bed, &["stop", "web"], 0, &["web  stopped after", "t/web is stopped"]);
    assert!(!is_alive(pid));
    check(&bed, &["status"], 0, &["degraded, 2 of 3 up", "stopped by"]);
    check(
        &bed,
        &["restart", "web"],
        1,
        &["cannot restart t/web: it is stopped", "hint: woodward start t/web"],
    );
    check(&bed, &["start", "web"], 0, &["t/web is up, pid", "; ready after"]);
    assert_ne!(bed.pid("t/web"), pid);

    bed.stop();
}

#[test]
fn restart_also_restarts_the_restart_group_unless_only_is_given() {
    let bed = Bed::up(TREE);
    let second = bed.generation("t/pair/second");
    check(
        &bed,
        &["restart", "first"],
        0,
        &["second  restarted, up after", "t/pair/first is up, pid"],
    );
    bed.wait_until_up();
    assert!(bed.generation("t/pair/second") > second);
    assert_eq!(bed.row("t/pair/first")["limit"]["used"], 0);
    let (first, second) = (bed.generation("t/pair/first"), bed.generation("t/pair/second"));
    let text = check(&bed, &["restart", "--only", "first"], 0, &["t/pair/first is up"]);
    assert!(!text.contains("second"), "{text}");
    assert!(bed.generation("t/pair/first") > first);
    assert_eq!(bed.generation("t/pair/second"), second);
    bed.stop();
}

#[test]
fn restart_does_not_name_the_held_siblings_that_it_leaves_alone() {
    let bed = Bed::up(TREE);
    let second = bed.generation("t/pair/second");

    for held in ["t/pair/second", "t"] {
        check(&bed, &["hold", held], 0, &[]);
        let preview =
            check(&bed, &["restart", "first", "--dry-run"], 0, &["would restart t/pair/first"]);
        let result = check(&bed, &["restart", "first"], 0, &["t/pair/first is up"]);

        assert!(!preview.contains("second") && !result.contains("second"), "{preview}{result}");
        assert_eq!(bed.generation("t/pair/second"), second);
        check(&bed, &["release", held], 0, &[]);
    }
    bed.stop();
}

#[test]
fn restart_does_not_name_a_sibling_that_has_a_held_service_below_it() {
    let bed = Bed::up(
        "id = 't'\nstrategy = 'rest_for_one'\n[[child]]\nid = 'first'\ncommand = 'sleep 1000'\n\
         [[child]]\nid = 'shelter'\n[[child.child]]\nid = 'held'\ncommand = 'sleep 1000'\n",
    );
    check(&bed, &["restart", "first", "--dry-run"], 0, &["shelter"]);

    check(&bed, &["hold", "t/shelter/held"], 0, &[]);
    let preview = check(&bed, &["restart", "first", "--dry-run"], 0, &[]);
    let result = check(&bed, &["restart", "first"], 0, &["t/first is up"]);

    assert!(!preview.contains("shelter") && !result.contains("shelter"), "{preview}{result}");
    bed.stop();
}

#[test]
fn a_failed_start_shows_the_reason_and_the_last_output() {
    let tree = TREE.to_owned()
        + "[[child]]\nid = \"bad\"\nlimit = { intensity = 0, exhausted = \"park\" }\nready.file = \"never\"\n\
           command = [\"sh\", \"-c\", \"echo no database; exit 42\"]\n";
    let bed = Bed::started(&tree);
    bed.wait("it to be parked", |bed| bed.state("t/bad") == "parked");
    let texts = [
        "exit 42 before it was ready",
        "| no database",
        "t/bad is parked",
        "cannot start t/bad: ",
        "hint: ",
    ];
    check(&bed, &["start", "bad"], 1, &texts);
    bed.stop();
}

#[test]
fn a_hold_is_shown_and_suspends_restarts() {
    let bed = Bed::up(TREE);
    let text = ["t/pair is up; held by ", "until ", "\"mirror is being moved\""];
    check(&bed, &["hold", "pair", "--for", "2h", "-m", "mirror is being moved"], 0, &text);
    check(&bed, &["status"], 0, &["= pair", "\"mirror is being"]);
    kill(bed.pid("t/pair/first"), libc::SIGKILL);
    bed.wait("its end", |bed| bed.row("t/pair/first")["pid"].is_null());
    let held = bed.row("t/pair")["held"].clone();
    assert_eq!(held["text"], "mirror is being moved");
    assert_eq!(bed.state("t/pair/second"), "up");
    check(&bed, &["release", "pair"], 0, &["not held"]);
    bed.wait_until_up();
    assert_eq!(bed.row("t/pair")["held"], Value::Null);
    bed.stop();
}

#[test]
fn no_wait_returns_before_the_restart_has_finished() {
    let slow =
        "[[child]]\nid = \"slow\"\nready.file = \"ready\"\ncommand = [\"sleep\", \"1000\"]\n";
    let bed = Bed::started(&(TREE.to_owned() + slow));
    bed.wait("a first process", |bed| bed.row("t/slow")["pid"].is_number());
    let first = bed.generation("t/slow");
    check(
        &bed,
        &["restart", "--no-wait", "slow"],
        0,
        &["t/slow: restart requested; not waiting for the result"],
    );
    bed.wait("a second process", |bed| {
        bed.generation("t/slow") > first && bed.row("t/slow")["pid"].is_number()
    });
    bed.write("ready", "");
    bed.wait_until_up();
    bed.stop();
}

#[test]
fn all_paths_are_resolved_before_any_is_stopped() {
    let bed = Bed::up(TREE);
    let pid = bed.pid("t/web");
    check(&bed, &["stop", "web", "wbe"], 64, &["cannot find wbe", "did you mean t/web?"]);
    assert_eq!(bed.pid("t/web"), pid);
    check(&bed, &["stop", "web", "second"], 0, &["t/web is stopped", "t/pair/second is stopped"]);
    bed.stop();
}

#[test]
fn restart_json_prints_one_object_per_step() {
    let bed = Bed::up(TREE);
    let text = bed.client_ok(&["restart", "--json", "first"]);
    let steps: Vec<Value> =
        text.lines().map(|line| serde_json::from_str(line).expect("a step is JSON")).collect();
    assert_eq!(steps[0]["what"], "plan");
    assert_eq!(steps[0]["goes_along"][0], "t/pair/second");
    let last = steps.last().expect("there is an outcome");
    assert_eq!((&last["what"], &last["problem"]), (&"outcome".into(), &Value::Null));
    assert_eq!(last["row"]["path"], "t/pair/first");
    bed.stop();
}

#[test]
fn an_instance_of_a_template_is_started_and_stopped() {
    let tree = "id = \"t\"\n[[child]]\nid = \"pool\"\nstrategy = \"simple_one_for_one\"\n\
                [child.template]\nid = \"w\"\ncommand = [\"sh\", \"-c\", \"echo I am ${arg.name}; exec sleep 1000\"]\n";
    let bed = Bed::up(tree);
    check(&bed, &["start", "pool"], 0, &["t/pool is up"]);
    check(
        &bed,
        &["start", "pool", "--arg", "nmae=x"],
        64,
        &["cannot start an instance of t/pool", "hint: "],
    );
    check(&bed, &["start", "pool", "--arg", "name=Ada"], 0, &["t/pool/w#", "is up, pid"]);
    let path =
        bed.status().last().expect("there are rows")["path"].as_str().expect("text").to_owned();
    bed.wait("its line", |bed| bed.client_ok(&["logs", &path]).contains("I am Ada"));
    check(&bed, &["stop", &path], 0, &[&path]);
    bed.wait("its end", |bed| bed.status().len() == 2);
    bed.stop();
}

#[test]
fn stopping_a_service_leaves_its_dependents_running() {
    let tree = "id = \"t\"\norder = \"dependencies\"\n\
                [[child]]\nid = \"db\"\ncommand = [\"sleep\", \"1000\"]\n\
                [[child]]\nid = \"app\"\nafter = [\"db\"]\ncommand = [\"sleep\", \"1000\"]\n";
    let bed = Bed::up(tree);
    check(
        &bed,
        &["stop", "db"],
        0,
        &["dependents of t/db that are not stopped: app", "t/db is stopped"],
    );
    assert_eq!(bed.state("t/app"), "up");
    bed.stop();
}

#[test]
fn a_rolling_restart_leaves_the_replicas_of_a_failed_service_running() {
    let bed = Bed::up(
        r#"
        id = "t"
        [[child]]
        id = "worker${n}"
        each.n = 3
        command = ["sh", "-c", "test -e broken && exit 1; echo up; exec sleep 1000"]
        ready.log = "up"
        [[child]]
        id = "writer${n}"
        each.n = 2
        command = "sleep 1000"
        "#,
    );
    let replicas = || ["t/worker1", "t/worker2"].map(|path| bed.pid(path));
    let before = replicas();

    bed.write("broken", "");
    let texts = ["left t/worker1, t/worker2 running", "t/writer0 is up", "t/writer1 is up"];
    check(&bed, &["restart", "w*"], 1, &texts);
    check(
        &bed,
        &["restart", "worker*", "--json"],
        1,
        &["left t/worker1 running", "left t/worker2 running"],
    );
    assert_eq!((bed.state("t/worker0").as_str(), replicas()), ("parked", before));

    std::fs::remove_file(bed.path().join("broken")).expect("the file can be removed");
    check(
        &bed,
        &["restart", "worker*"],
        0,
        &["t/worker0 is up", "t/worker1 is up", "t/worker2 is up"],
    );
    bed.stop();
}
