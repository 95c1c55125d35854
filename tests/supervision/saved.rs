//! Tests `stop --save` and `apply --var --save`. A shutdown and a new run without the run state stand for a reboot.

use crate::support::bed::{Bed, kill};
use crate::support::daemon::kill_the_daemon;

const TREE: &str = r#"id = "t"
[vars]
speed = "1"
[[child]]
id = "motor"
before_start = [["sh", "-c", "echo ${speed} >>starts"]]
command = "sleep 1000"
[[child]]
id = "other"
command = "sleep 1000"
environment = { SPEED = "${speed}" }
"#;

fn shut_down(bed: &mut Bed) {
    kill(bed.keeper_pid(), libc::SIGTERM);
    assert_eq!(bed.wait_for_exit().code(), Some(0), "{}", bed.output());
    let run = bed.path().join("state/t/run");
    if run.exists() {
        std::fs::remove_dir_all(run).expect("the run state can be removed");
    }
}

fn reboot(bed: &mut Bed) {
    shut_down(bed);
    bed.run(&["tree.toml"]);
    bed.wait("the daemon to answer", |bed| bed.client(&["status", "--json"]).status.success());
}

fn wait_until_started(bed: &Bed) {
    bed.wait("the last service", |bed| bed.state("t/other") == "up");
}

fn assert_saved_stop(bed: &Bed, path: &str) {
    let row = bed.row(path);
    let reason = row["reason"].as_str().unwrap_or_default();
    assert_eq!(row["state"], "stopped");
    assert!(reason.starts_with("stopped by ") && reason.ends_with(": \"hands inside\" (saved)"), "{row}");
}

#[test]
fn a_saved_stop_lasts_until_the_service_itself_is_started() {
    let mut bed = Bed::up(TREE);
    bed.client_ok(&["stop", "--save", "-m", "hands inside", "t/motor"]);
    assert_saved_stop(&bed, "t/motor");
    reboot(&mut bed);
    wait_until_started(&bed);
    kill_the_daemon(&bed);
    bed.client_ok(&["stop", "t"]);
    bed.client_ok(&["start", "t"]);
    assert_saved_stop(&bed, "t/motor");
    assert!(bed.client_ok(&["why", "t/motor"]).contains("(saved)"));
    assert_eq!(bed.read("starts"), "1\n");

    bed.client_ok(&["start", "t/motor"]);
    reboot(&mut bed);
    wait_until_started(&bed);
    assert_eq!(bed.read("starts"), "1\n1\n1\n");
    bed.stop();
}

#[test]
fn a_whole_tree_can_stay_stopped() {
    let mut bed = Bed::up(TREE);
    bed.client_ok(&["stop", "--save", "-m", "hands inside", "t"]);
    reboot(&mut bed);
    kill_the_daemon(&bed);
    assert_saved_stop(&bed, "t");
    assert_eq!(bed.read("starts"), "1\n");
    bed.client_ok(&["start", "t"]);
    assert_eq!(bed.read("starts"), "1\n1\n");
    bed.stop();
}

#[test]
fn a_saved_variable_lasts_until_it_is_unset() {
    let mut bed = Bed::up(TREE);
    bed.client_ok(&["apply", "--var", "speed=2", "--save", "-m", "worn gear"]);
    reboot(&mut bed);
    wait_until_started(&bed);
    assert_eq!(bed.read("starts"), "1\n2\n");
    let reason = bed.row("t")["reason"].to_string();
    assert!(reason.contains("speed=2 set by ") && reason.contains("worn gear"), "{reason}");

    assert!(!bed.client(&["apply", "--unset", "sped"]).status.success());
    let before = bed.pid("t/other");
    bed.client_ok(&["apply", "--unset", "speed"]);
    assert_ne!(bed.pid("t/other"), before);
    reboot(&mut bed);
    wait_until_started(&bed);
    assert_eq!(bed.read("starts"), "1\n2\n1\n");
    bed.stop();
}

#[test]
fn nothing_is_stopped_if_saving_fails_and_nothing_starts_if_reading_fails() {
    let mut bed = Bed::up(TREE);
    std::fs::create_dir(bed.path().join("state/t.saved.new")).expect("a directory in the way");
    let refused = bed.client(&["stop", "--save", "--no-wait", "t/motor"]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("nothing was stopped"));
    assert_eq!(bed.state("t/motor"), "up");

    shut_down(&mut bed);
    bed.write("state/t.saved.json", "{");
    bed.run(&["tree.toml"]);
    assert_eq!(bed.wait_for_exit().code(), Some(78), "{}", bed.output());
    assert_eq!(bed.read("starts"), "1\n");
}
