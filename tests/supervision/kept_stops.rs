//! Tests that an operator's `stop` outlasts a run that gives up, and nothing else.

use std::fs;

use crate::support::bed::{Bed, kill};

const TREE: &str = r#"id = "t"
order = "dependencies"
intensity = 0
[[child]]
id = "db"
before_start = [["sh", "-c", "echo >>starts"]]
command = "sleep 1000"
[[child]]
id = "backup"
kind = "oneshot"
schedule = { every = "1h" }
command = "true"
[[child]]
id = "web"
command = "sleep 1000"
"#;

fn give_up(bed: &mut Bed) {
    kill(bed.pid("t/web"), libc::SIGKILL);
    assert_eq!(bed.wait_for_exit().code(), Some(1));
}

fn run_again(bed: &mut Bed) {
    bed.run(&["tree.toml"]);
    bed.wait("web to be up", |bed| bed.client(&["is-up", "t/web"]).status.success());
}

/// Returns a bed whose tree has given up while `db` and `backup` were stopped.
fn given_up() -> Bed {
    let mut bed = Bed::up(TREE);
    bed.client_ok(&["stop", "db", "backup"]);
    give_up(&mut bed);
    bed
}

#[test]
fn a_stop_outlasts_runs_that_give_up_until_its_supervisor_is_started() {
    let mut bed = given_up();
    run_again(&mut bed);
    give_up(&mut bed);
    run_again(&mut bed);

    assert_eq!([bed.state("t/db"), bed.state("t/backup")], ["stopped", "stopped"]);
    assert_eq!(bed.read("starts"), "\n", "it has not run for a moment");
    let reason = bed.row("t/db")["reason"].to_string();
    assert!(reason.contains("stopped by") && !reason.contains("saved"), "{reason}");
    assert!(!bed.client(&["is-up"]).status.success(), "unlike a saved stop, it is missed");

    bed.client_ok(&["start", "t"]);
    bed.wait_until_up();
    give_up(&mut bed);
    run_again(&mut bed);
    bed.wait_until_up();
    assert_ne!(bed.state("t/backup"), "stopped");
    bed.stop();
}

#[test]
fn a_shutdown_ends_the_stop() {
    let mut bed = given_up();
    run_again(&mut bed);
    bed.client_ok(&["shutdown"]);
    bed.wait_for_exit();

    run_again(&mut bed);
    bed.wait_until_up();
    bed.stop();
}

#[test]
fn a_reboot_ends_the_stop() {
    let mut bed = given_up();
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").expect("a boot ID");
    let file = bed.find("stops.json");
    let stops = fs::read_to_string(&file).expect("it can be read");
    assert!(stops.contains(boot.trim()), "{stops}");
    fs::write(file, stops.replace(boot.trim(), "an earlier boot")).expect("written");

    run_again(&mut bed);
    bed.wait_until_up();
    bed.stop();
}

#[test]
fn a_stopped_tree_stays_stopped_when_another_tree_gives_up() {
    let mut bed = Bed::new();
    bed.write("tree.toml", TREE);
    bed.write("u.toml", "id = 'u'\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'\n");
    bed.run(&["tree.toml", "u.toml"]);
    bed.wait_until_up();
    bed.client_ok(&["stop", "u"]);
    give_up(&mut bed);

    bed.run(&["tree.toml", "u.toml"]);
    bed.wait("t to be up", |bed| bed.client(&["is-up", "t"]).status.success());
    assert_eq!(bed.state("u/a"), "stopped");
    bed.client_ok(&["start", "u"]);
    bed.wait_until_up();
    bed.stop();
}

#[test]
fn a_start_in_the_background_names_the_services_that_stay_stopped() {
    let bed = given_up();
    let output = bed.client(&["run", "-d", "tree.toml", "--socket", "sock", "--state", "state"]);
    let text = String::from_utf8_lossy(&output.stderr);
    for path in ["t/db", "t/backup"] {
        assert!(text.contains(&format!("note: {path} stays down")), "{text}");
        assert!(text.contains(&format!("hint: woodward start {path}\n")), "{text}");
    }
    bed.client_ok(&["shutdown"]);
}
