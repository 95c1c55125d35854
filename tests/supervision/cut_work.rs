//! Tests that work which woodward cuts short is always visible, and that a shutdown can wait for
//! it.

use serde_json::{Value, json};

use super::busy::{BY_FILE, end_exposure, exposing, finish, in_background, tree, waiting_client};
use super::waits::{only_wait, waits};
use crate::support::bed::{Bed, has_closed_its_files, kill};
use crate::support::daemon::{daemon_pid, kill_the_daemon};

/// A job that runs until the file `go` exists.
const BACKUP: &str = r#"[[child]]
id = "backup"
kind = "oneshot"
schedule = "2199-01-01"
command = ["sh", "-c", "until [ -e go ]; do sleep 0.05; done; touch finished"]"#;

/// Starts the camera's tree with the backup, and sends its alerts to the file `alerts`.
fn site(camera: &str, backup: &str) -> Bed {
    let mut bed = Bed::new();
    bed.settings(&format!("alert_command = \"sh -c 'cat >> {}/alerts'\"\n", bed.path().display()));
    bed.write("tree.toml", &tree(&format!("{camera}\n{BACKUP}\n{backup}")));
    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    bed
}

fn begin_backup(bed: &Bed) {
    bed.client_ok(&["start", "--no-wait", "backup"]);
    bed.wait("the run", |bed| bed.row("t/backup")["pid"].is_u64());
}

fn begin_exposure(bed: &Bed) {
    bed.write("exposing", "");
    bed.wait("the exposure", |bed| bed.row("t/camera")["busy"] == true);
}

/// Returns the field `cut` of the last line that has one.
fn cut(output: &str) -> Value {
    let lines = output.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.map(|line| line["cut"].clone()).rfind(|cut| !cut.is_null()).unwrap_or_default()
}

fn wait_for_alert(bed: &Bed, text: &str) {
    bed.wait(text, |bed| bed.read("alerts").contains(text));
}

#[test]
fn a_run_that_a_crash_cuts_short_has_failed() {
    let bed = site("", "");
    begin_backup(&bed);

    kill(bed.pid("t/names"), libc::SIGKILL);
    wait_for_alert(&bed, "it was cut short because t/names was restarted");
    let row = bed.row("t/backup");
    assert_eq!(
        [&row["condition"], &row["job"]["last_run"]["cause"]["kind"]],
        ["failed", "cut_short"]
    );
    bed.wait("the outage", |bed| {
        bed.client_ok(&["availability", "backup"]).contains("its run was cut short")
    });

    bed.write("go", "");
    bed.client_ok(&["start", "backup"]);
    assert_eq!(bed.row("t/backup")["condition"], "healthy");
    bed.stop();
}

#[test]
fn commands_and_their_previews_name_the_run_that_they_cut() {
    let bed = site("", "");

    for command in [
        &["restart", "names"][..],
        &["apply", "--var", "release=2"],
        &["restart", "t"],
        &["stop", "t"],
    ] {
        let with = |flags: &[&str]| bed.client_ok(&[command, flags].concat());
        begin_backup(&bed);

        let preview = with(&["--dry-run"]);
        assert!(
            preview.contains("would cut short the work of: t/backup"),
            "{command:?}: {preview}"
        );
        assert_eq!(cut(&with(&["--dry-run", "--json"])), json!(["t/backup"]), "{command:?}");
        assert_eq!(cut(&with(&["--json"])), json!(["t/backup"]), "{command:?}");
    }

    wait_for_alert(&bed, "it was cut short because t was stopped");
    bed.stop();
}

#[test]
fn a_run_that_is_cut_short_in_its_hook_has_failed() {
    let mut bed = site("", r#"before_start = ["sh", "-c", "touch hook; exec sleep 1000"]"#);
    bed.client_ok(&["start", "--no-wait", "backup"]);
    bed.wait("the hook", |bed| bed.path().join("hook").exists());

    assert_eq!(cut(&bed.client_ok(&["shutdown", "--json"])), json!(["t/backup"]));
    assert!(bed.wait_for_exit().success());
    wait_for_alert(&bed, "t/backup has lost a run");
}

/// Returns the job's progress file in the history.
fn saved_progress(bed: &Bed) -> String {
    let files =
        std::fs::read_dir(bed.path().join("state/t/history/jobs")).into_iter().flatten().flatten();
    let file =
        files.map(|file| file.path()).find(|file| file.extension().is_some_and(|it| it == "json"));

    file.and_then(|file| std::fs::read_to_string(file).ok()).unwrap_or_default()
}

/// Kills every process, and runs the tree again without its run state.
fn cut_power(bed: &mut Bed) {
    let daemon = daemon_pid(bed).expect("a daemon runs");
    kill(daemon, libc::SIGSTOP);
    bed.kill_keeper();
    bed.wait("the end of all processes", |bed| {
        let left = bed.leftovers();
        left.iter()
            .filter_map(|it| it.split(' ').next()?.parse().ok())
            .for_each(|pid| kill(pid, libc::SIGKILL));
        left.is_empty() && has_closed_its_files(daemon)
    });
    std::fs::remove_dir_all(bed.path().join("state/t/run")).expect("the run state exists");

    bed.run(&["tree.toml"]);
    bed.wait_until_up();
}

#[test]
fn a_run_that_a_power_cut_interrupts_has_failed() {
    let mut bed = site("", "");
    begin_backup(&bed);

    bed.wait("the saved start", |bed| saved_progress(bed).contains(r#""is_running":true"#));
    cut_power(&mut bed);
    let row = bed.row("t/backup");
    assert_eq!(
        [&row["condition"], &row["job"]["last_run"]["cause"]["kind"]],
        ["failed", "cut_short"]
    );
    assert!(bed.client_ok(&["events", "--json"]).contains("job_failed"));
    wait_for_alert(&bed, "it was cut short because the host went down");

    begin_backup(&bed);
    bed.write("go", "");
    bed.wait("the success", |bed| bed.row("t/backup")["job"]["last_run"]["result"] == "succeeded");
    bed.wait("the saved success", |bed| saved_progress(bed).contains("succeeded"));
    cut_power(&mut bed);
    assert_eq!(bed.row("t/backup")["condition"], "healthy");
    bed.stop();
}

#[test]
fn a_stop_of_the_job_itself_is_no_failure_and_says_that_it_suspends_the_schedule() {
    let bed = site("", "");
    begin_backup(&bed);
    let first = bed.pid("t/backup");
    bed.client_ok(&["restart", "--no-wait", "backup"]);
    bed.wait("the next run", |bed| {
        bed.row("t/backup")["pid"].as_i64().is_some_and(|pid| pid != i64::from(first))
    });

    assert!(bed.client_ok(&["stop", "--dry-run", "backup"]).contains("would suspend its schedule"));
    let text = bed.client_ok(&["stop", "backup"]);
    assert!(
        text.contains("its run is cut short") && text.contains("its schedule is suspended"),
        "{text}"
    );
    assert!(!text.contains("--save"), "a job's stop cannot be saved: {text}");

    bed.client_ok(&["start", "t"]);
    assert_eq!(bed.row("t/backup")["condition"], "healthy");
    assert!(!bed.client_ok(&["events", "--json"]).contains("job_failed"));
    bed.stop();
}

#[test]
fn operations_wait_for_a_job_with_the_probe_from_the_guide() {
    let guide = include_str!("../../docs/guides/scheduled-jobs.md");
    let bed = site(
        "",
        guide.lines().find(|line| line.starts_with("busy ")).expect("the guide has a probe"),
    );
    begin_backup(&bed);
    bed.wait("the probe", |bed| bed.row("t/backup")["busy"] == true);
    assert!(
        bed.client_ok(&["restart", "--dry-run", "names"])
            .contains("would wait for the work of: t/backup")
    );

    let client = waiting_client(&bed, &["restart", "--json", "names"]);
    bed.write("go", "");
    assert_eq!(cut(&finish(client).1), json!([]));
    assert_eq!(bed.row("t/backup")["job"]["last_run"]["result"], "succeeded");
    bed.stop();
}

#[test]
fn a_run_that_finishes_while_its_stop_signal_waits_has_succeeded() {
    let slow = "[[child]]\nid = \"slow\"\ncommand = \"sleep 1000\"\nshutdown = \"1h\"\n\
                stop.command = [\"sh\", \"-c\", \"touch writing\"]";
    let bed = site("", &format!("busy.file = \"writing\"\n{slow}"));
    begin_backup(&bed);

    let client = waiting_client(&bed, &["restart", "--json", "names"]);
    bed.write("go", "");
    assert_eq!(cut(&finish(client).1), json!([]));
    assert_eq!(bed.row("t/backup")["job"]["last_run"]["result"], "succeeded");
    bed.stop();
}

#[test]
fn the_outcome_names_a_busy_service_that_was_interrupted() {
    let bed = exposing(&BY_FILE.replace("1h", "1s"));

    for command in [&["restart", "--json", "--now", "names"][..], &["restart", "--json", "camera"]]
    {
        begin_exposure(&bed);
        assert_eq!(cut(&bed.client_ok(command)), json!(["t/camera"]), "{command:?}");
    }

    end_exposure(&bed);
    assert_eq!(cut(&bed.client_ok(&["stop", "--json", "camera"])), json!([]));
    bed.stop();
}

#[test]
fn a_shutdown_says_what_it_cuts_and_the_run_has_failed_after_the_next_start() {
    let mut bed = site(BY_FILE, "");
    begin_backup(&bed);
    begin_exposure(&bed);

    let (succeeded, text) = finish(in_background(&bed, &["shutdown", "--json"]));
    assert!(succeeded && text.contains("cuts short the work of: t/camera, t/backup"), "{text}");
    assert_eq!(cut(&text), json!(["t/backup", "t/camera"]));
    assert!(bed.wait_for_exit().success());
    wait_for_alert(&bed, "t/backup has lost a run");

    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    assert_eq!(
        bed.row("t/backup")["reason"],
        "last run failed: it was cut short because woodward was shut down"
    );
    bed.stop();
}

#[test]
fn a_shutdown_can_wait_for_busy_services_and_running_jobs() {
    let mut bed = site(BY_FILE, "");
    begin_backup(&bed);
    begin_exposure(&bed);
    let shut_down = |bed: &Bed| waiting_client(bed, &["shutdown", "--when-idle", "--json"]);

    let client = shut_down(&bed);
    bed.client_ok(&["waits", "--cancel", &only_wait(&bed)]);
    let (succeeded, text) = finish(client);
    assert!(!succeeded && text.contains("cannot shut down: it was cancelled"), "{text}");

    let client = shut_down(&bed);
    kill_the_daemon(&bed);
    assert!(!finish(client).0);
    assert!(waits(&bed).is_empty());

    let client = shut_down(&bed);
    end_exposure(&bed);
    bed.wait("only the job to delay it", |bed| {
        waits(bed)[0]["services"]
            .as_array()
            .is_some_and(|all| all.len() == 1 && all[0]["path"] == "t/backup")
    });
    bed.write("go", "");
    let (succeeded, text) = finish(client);
    assert!(succeeded && cut(&text) == json!([]) && bed.path().join("finished").exists(), "{text}");
    assert!(bed.wait_for_exit().success());
}

#[test]
fn a_probe_is_marked_until_it_has_found_its_service_busy() {
    let bed = Bed::up(&tree(BY_FILE));
    let is_marked = |bed: &Bed| bed.row("t/camera")["protection"]["never_busy"] == true;
    assert!(is_marked(&bed) && bed.client_ok(&["status"]).contains("not seen busy yet"));
    assert!(bed.client_ok(&["restart", "camera"]).contains("has never found it busy"));
    assert!(bed.client_ok(&["events", "--json"]).contains("busy_never_seen"));

    begin_exposure(&bed);
    end_exposure(&bed);
    assert!(!bed.client_ok(&["restart", "camera"]).contains("has never found it busy"));
    kill_the_daemon(&bed);
    assert!(!is_marked(&bed));

    bed.write("tree.toml", &tree(&BY_FILE.replace("exposing", "exposign")));
    bed.client_ok(&["apply"]);
    assert!(is_marked(&bed));
    bed.stop();
}

/// Starts a tree with a dome that has these keys, and that restarts with the service `power`.
fn dome(keys: &str) -> Bed {
    Bed::up(&format!(
        "id = 't'\nstrategy = 'rest_for_one'\n[[child]]\nid = 'power'\ncommand = 'sleep 1000'\n\
         [[child]]\nid = 'dome'\n{keys}\n"
    ))
}

#[test]
fn a_stop_says_that_its_wait_has_run_out() {
    let bed = dome(
        "command = 'sleep 1000'\nstop = { command = 'true', wait = '200ms' }\nshutdown = '1m'",
    );

    for command in [["restart", "dome"], ["restart", "power"], ["stop", "dome"]] {
        let output = bed.client_ok(&command);
        assert!(output.contains("`stop.wait` of 200ms ran out"), "{command:?}: {output}");
    }
    assert!(bed.client_ok(&["why", "dome"]).contains("`stop.wait`"));
    assert!(bed.row("t")["problems"].is_null());

    bed.client_ok(&["start", "dome"]);
    assert_eq!(cut(&bed.client_ok(&["shutdown", "--json"])), json!(["t/dome"]));
}

#[test]
fn a_stop_lists_a_service_that_it_has_killed_unless_that_is_how_it_stops() {
    let deaf = "command = ['sh', '-c', 'trap \"\" TERM; echo ready; exec sleep 1000']\nready.log = 'ready'";

    for (keys, expected) in [
        (format!("{deaf}\nshutdown = '200ms'"), json!(["t/dome"])),
        (format!("{deaf}\nshutdown = 'brutal_kill'"), json!([])),
        ("command = 'sleep 1000'\nstop = { command = 'true', wait = '0s' }".to_owned(), json!([])),
    ] {
        let bed = dome(&keys);
        assert_eq!(cut(&bed.client_ok(&["restart", "power", "--json"])), expected, "{keys}");
        bed.stop();
    }
}
