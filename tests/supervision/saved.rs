//! Tests `stop --save` and `apply --var --save`. A shutdown and a new run without the run state
//! stand for a reboot.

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
    assert!(
        reason.starts_with("stopped by ") && reason.ends_with(": \"hands inside\" (saved)"),
        "{row}"
    );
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
fn the_stop_of_a_finished_one_shot_is_shown_as_saved() {
    let bed = Bed::up(&format!(
        "{TREE}[[child]]\nid = \"setup\"\nkind = \"oneshot\"\ncommand = \"true\"\n"
    ));
    bed.wait("the one-shot", |bed| bed.state("t/setup") == "done");

    bed.client_ok(&["stop", "--save", "t/setup"]);

    bed.wait("the saved stop", |bed| bed.row("t/setup")["cause"]["saved"] == true);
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
    repair_and_run(&mut bed);
    bed.stop();
}

/// Runs the command that ends the last hint in woodward's output, and then the tree.
fn repair_and_run(bed: &mut Bed) {
    let output = bed.output();
    let command = |line: &str| {
        ["rm ", "woodward forget "]
            .iter()
            .find_map(|name| Some(line[line.find(&format!(": {name}"))? + 2..].to_owned()))
    };
    let command =
        output.lines().rev().find_map(command).unwrap_or_else(|| panic!("no command in {output}"));
    let words: Vec<&str> = command.split(' ').collect();
    match words[0] {
        "rm" => std::fs::remove_file(words[1]).expect("the file exists"),
        _ => drop(bed.client_ok(&words[1..])),
    }
    bed.run(&["tree.toml"]);
    bed.wait("the daemon to answer", |bed| bed.client(&["status", "--json"]).status.success());
    wait_until_started(bed);
}

#[test]
fn an_outdated_variable_and_a_damaged_limit_are_repaired_without_a_daemon() {
    let mut bed = Bed::up(TREE);
    bed.client_ok(&["apply", "--var", "speed=2", "--save"]);
    bed.client_ok(&["stop", "--save", "-m", "hands inside", "t/motor"]);
    assert!(!bed.client(&["forget", "t", "--var", "speed", "--state", "state"]).status.success());
    shut_down(&mut bed);
    bed.write("tree.toml", &TREE.replace("speed", "pace"));
    bed.client_ok(&["forget", "t", "--var", "speed", "--state", "state"]);
    bed.run(&["tree.toml"]);
    bed.wait("the daemon to answer", |bed| bed.client(&["status", "--json"]).status.success());
    wait_until_started(&bed);
    assert!(!bed.output().contains("without the saved variable"), "{}", bed.output());
    assert_saved_stop(&bed, "t/motor");

    std::fs::create_dir(bed.path().join("tree.d")).expect("a directory can be made");
    shut_down(&mut bed);
    bed.write("tree.d/99-set.toml", &"\0".repeat(40));
    bed.write("output", "");
    bed.run(&["tree.toml"]);
    assert_eq!(bed.wait_for_exit().code(), Some(78), "{}", bed.output());
    repair_and_run(&mut bed);

    shut_down(&mut bed);
    bed.write("tree.d/99-set.toml", "[[child]]\nid = \"removed\"\nmemory_max = \"1G\"\n");
    bed.run(&["tree.toml"]);
    bed.wait("the daemon to answer", |bed| bed.client(&["status", "--json"]).status.success());
    wait_until_started(&bed);
    assert!(bed.output().contains("gave t/removed are ignored"), "{}", bed.output());
    bed.stop();
}

#[test]
fn a_damaged_file_is_named_even_if_the_run_state_has_an_outdated_variable() {
    let mut bed = Bed::up(TREE);
    bed.client_ok(&["apply", "--var", "speed=2", "--save"]);
    kill(bed.keeper_pid(), libc::SIGTERM);
    bed.wait_for_exit();
    bed.write("tree.toml", &TREE.replace("speed", "pace"));
    bed.write("state/t.saved.json", "{");
    bed.run(&["tree.toml"]);
    assert_eq!(bed.wait_for_exit().code(), Some(78), "{}", bed.output());
    repair_and_run(&mut bed);
    bed.stop();
}

#[test]
fn a_stop_that_an_older_release_has_ended_does_not_return() {
    let mut bed = Bed::up(TREE);
    bed.client_ok(&["stop", "--save", "t/motor"]);
    let files = ["state/t.saved.json", "state/t/run/saved.json"].map(|name| (name, bed.read(name)));
    bed.client_ok(&["start", "t/motor"]);
    // An older release starts the service and leaves both files as they are.
    let restore = |bed: &Bed| files.iter().for_each(|(name, text)| drop(bed.write(name, text)));
    let pid = bed.pid("t/motor");
    restore(&bed);
    kill_the_daemon(&bed);
    bed.wait("the stop to be removed", |bed| bed.read("state/t.saved.json").is_empty());
    assert_eq!((bed.state("t/motor").as_str(), bed.pid("t/motor")), ("up", pid));

    bed.client_ok(&["stop", "t/motor"]);
    bed.client_ok(&["start", "t/motor"]);
    restore(&bed);
    reboot(&mut bed);
    bed.wait_until_up();
    bed.stop();
}

#[test]
fn status_shows_the_running_values_of_variables() {
    let bed = Bed::up(TREE);
    assert!(bed.client_ok(&["status", "t"]).contains("speed = \"1\""));
    bed.client_ok(&["apply", "--var", "speed=2", "--save"]);
    let reason = || bed.row("t")["reason"].to_string();
    assert!(reason().contains("speed=2 set by"), "{}", reason());
    bed.client_ok(&["apply", "--var", "speed=3"]);
    assert!(reason().contains("speed=3 (saved value: 2"), "{}", reason());
    kill_the_daemon(&bed);
    assert!(bed.client_ok(&["status"]).contains("speed=3 (saved value: 2"));
    bed.stop();
}

#[test]
fn the_history_of_a_tree_is_found_after_another_tree_has_become_the_first() {
    let crash = "[[child]]\nid = \"once\"\ncommand = [\"sh\", \"-c\", \"test -e crashed && exec sleep 1000; : >crashed; sleep 0.2; exit 43\"]\n";
    let job = "[[child]]\nid = \"job\"\nkind = \"oneshot\"\ncommand = \"false\"\nschedule = { at = \"2199-01-01\" }\n";
    let mut bed = Bed::up(&format!("{TREE}{crash}{job}"));
    bed.wait("the restart", |bed| {
        bed.row("t/once")["restarts"] == 1 && bed.state("t/once") == "up"
    });
    assert!(!bed.client(&["start", "job"]).status.success());
    bed.wait("the job's result to be on disk", |bed| {
        let files = std::fs::read_dir(bed.path().join("state/t/history/jobs"))
            .into_iter()
            .flatten()
            .flatten();
        files.filter(|file| file.path().extension().is_some_and(|end| end == "json")).any(|file| {
            std::fs::read_to_string(file.path()).is_ok_and(|text| text.contains(r#""code":1"#))
        })
    });
    shut_down(&mut bed);
    bed.write("agent.toml", "id = \"agent\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n");
    bed.run(&["agent.toml", "tree.toml"]);
    bed.wait("the daemon to answer", |bed| bed.client(&["status", "--json"]).status.success());
    wait_until_started(&bed);
    let assert_shows = |bed: &Bed, command: &[&str], text: &str| {
        let shown = String::from_utf8_lossy(&bed.client(command).stdout).into_owned();
        assert!(shown.contains(text), "{command:?}\n{shown}");
    };
    assert_shows(&bed, &["events", "t/once", "--since", "1h"], "exit 43");
    assert_shows(&bed, &["incidents"], "exit 43");
    assert_shows(&bed, &["availability", "t/once", "--json"], "exit 43");
    bed.wait("the job's last result", |bed| {
        bed.row("t/job")["reason"].to_string().contains("exit 1")
    });
    shut_down(&mut bed);
    assert_shows(&bed, &["events", "t/once", "--since", "1h", "--state", "state"], "exit 43");
    assert_shows(&bed, &["status", "t/once", "--state", "state"], "t/once");
}

#[test]
fn the_stop_of_a_job_cannot_be_saved_even_if_the_job_is_already_stopped() {
    let job = "[[child]]\nid = 'job'\nkind = 'oneshot'\ncommand = 'true'\nschedule = { at = '2199-01-01' }\n";
    let bed = Bed::up(&format!("{TREE}{job}"));

    for _ in ["idle", "stopped"] {
        let refused = bed.client(&["stop", "--save", "t/job"]);
        assert_eq!(refused.status.code(), Some(64), "{refused:?}");
        bed.client_ok(&["stop", "t/job"]);
    }
    bed.stop();
}

#[test]
fn a_takeover_restores_a_file_that_was_deleted_while_the_keeper_was_dead() {
    let mut bed = Bed::up(TREE);
    bed.client_ok(&["apply", "--var", "speed=2", "--save"]);
    bed.client_ok(&["stop", "--save", "-m", "hands inside", "t/motor"]);
    let stored = bed.read("state/t.saved.json");
    bed.kill_keeper();
    std::fs::remove_file(bed.path().join("state/t.saved.json")).expect("the file exists");

    bed.run(&["tree.toml"]);
    bed.wait("the file", |bed| bed.read("state/t.saved.json") == stored);
    reboot(&mut bed);
    wait_until_started(&bed);
    assert_saved_stop(&bed, "t/motor");
    bed.stop();
}

#[test]
fn a_saved_variable_that_the_file_no_longer_has_does_not_prevent_a_boot() {
    let service = "[[child]]\nid = 'a'\ncommand = 'sleep 1000'\n";
    let mut bed = Bed::up(&format!("id = 't'\nvars.old = 1\n{service}"));
    bed.client_ok(&["apply", "--var", "old=2", "--save"]);
    bed.write("tree.toml", &format!("id = 't'\n{service}"));

    reboot(&mut bed);
    bed.wait_until_up();
    assert!(bed.output().contains("starts without the saved variable old"), "{}", bed.output());
    bed.client_ok(&["apply", "--unset", "old"]);
    bed.stop();
}

#[test]
fn a_takeover_does_not_restore_a_forgotten_variable() {
    let mut bed = Bed::up(TREE);
    bed.client_ok(&["apply", "--var", "speed=2", "--save"]);
    bed.kill_keeper();
    let state = bed.path().join("state").display().to_string();
    bed.client_ok(&["forget", "t", "--var", "speed", "--state", &state, "--socket", "none"]);

    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    reboot(&mut bed);
    wait_until_started(&bed);
    assert_eq!(bed.read("starts"), "1\n1\n");
    bed.stop();
}
