//! The members of a group wait for the group's `after`. The engine's tests cover the rule in
//! virtual time.

use crate::support::bed::{Bed, kill};
use crate::support::daemon::kill_the_daemon;

const SITE: &str = r#"id = "t"
order = "dependencies"
[[child]]
id = "interlock"
command = "sleep 1000"
[[child]]
id = "motion"
after = ["interlock"]
strategy = "rest_for_one"
[[child.child]]
id = "driver"
command = ["sh", "-c", "ulimit -c 0; exec sleep 1001"]
"#;

const HOMING: &str =
    "[[child.child]]\nid = 'homing'\nkind = 'oneshot'\ncommand = ['sh', '-c', 'echo >>runs']\n";

fn wait_for_the_wait(bed: &Bed) {
    bed.wait("the driver to wait", |bed| bed.row("t/motion/driver")["waits_for"] == "t/interlock");
}

#[test]
fn a_member_that_aborts_during_a_planned_stop_waits_and_has_not_failed() {
    let bed = Bed::up(&format!("{SITE}{HOMING}"));
    bed.client_ok(&["stop", "interlock"]);
    kill(bed.pid("t/motion/driver"), libc::SIGABRT);
    wait_for_the_wait(&bed);
    kill_the_daemon(&bed);
    wait_for_the_wait(&bed);

    let driver = bed.row("t/motion/driver");
    assert_eq!(driver["condition"], "stopped", "{driver}");
    assert_eq!(driver["condition_reason"], "It cannot start because t/interlock is stopped.");

    bed.client_ok(&["start", "driver"]);
    assert_eq!((bed.state("t/motion/homing").as_str(), bed.read("runs").len()), ("waiting", 1));
    bed.client_ok(&["start", "interlock"]);
    bed.wait("the homing", |bed| bed.read("runs").len() == 2);
    bed.stop();
}

#[test]
fn without_the_dependency_of_its_group_an_apply_restarts_only_a_running_member() {
    let bed = Bed::up(SITE);
    bed.client_ok(&["stop", "interlock"]);
    kill(bed.pid("t/motion/driver"), libc::SIGKILL);
    wait_for_the_wait(&bed);
    bed.write("tree.toml", &SITE.replace("1001", "1002"));
    assert_eq!(bed.client(&["apply"]).status.code(), Some(1));
    wait_for_the_wait(&bed);

    bed.client_ok(&["start", "interlock"]);
    bed.wait_until_up();
    bed.client_ok(&["stop", "interlock"]);
    let driver = bed.pid("t/motion/driver");
    bed.write("tree.toml", SITE);
    bed.client_ok(&["apply"]);
    assert_ne!(bed.pid("t/motion/driver"), driver);
    bed.stop();
}

#[test]
fn a_job_waits_for_the_dependency_of_its_group() {
    let bed = Bed::up(&format!("{SITE}{HOMING}schedule.every = '1s'\n"));
    bed.client_ok(&["stop", "interlock"]);
    bed.wait("the job to wait", |bed| {
        bed.row("t/motion/homing").to_string().contains("t/interlock")
    });

    bed.write("runs", "");
    bed.client_ok(&["start", "interlock"]);
    bed.wait("a run", |bed| !bed.read("runs").is_empty());
    bed.stop();
}

#[test]
fn the_restart_for_a_memory_mark_waits_for_the_dependency_of_the_group() {
    let bed =
        Bed::up(&format!("{SITE}health = {{ memory = '1G', every = '100ms', misses = 1 }}\n"));
    let driver = bed.pid("t/motion/driver");
    bed.client_ok(&["stop", "interlock"]);
    bed.write("tree.toml", &bed.read("tree.toml").replace("1G", "4K"));
    bed.client_ok(&["apply"]);
    bed.wait("the mark", |bed| bed.client_ok(&["events", "--json"]).contains("memory_mark"));
    kill_the_daemon(&bed);
    assert_eq!(bed.pid("t/motion/driver"), driver);

    bed.client_ok(&["start", "interlock"]);
    bed.wait("the restart", |bed| bed.row("t/motion/driver")["restarts"] != 0);
    bed.stop();
}

#[test]
fn native_units_report_that_they_do_not_wait_for_the_dependency_of_a_group() {
    let bed = Bed::new();
    for (tree, is_reported) in [(SITE.to_owned(), true), (SITE.replace("after = ", "# "), false)] {
        bed.write("t.toml", &tree);
        let report = bed.client_ok(&["units", "generate", "t.toml", "--json", "--systemd=252"]);
        assert_eq!(report.contains("weaker-after"), is_reported, "{report}");
    }
}
