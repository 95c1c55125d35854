//! A damaged file is reported with what is at risk and is set aside, and the intact files beside it
//! stay. Storing needs no new thread.

use std::fs;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::support::bed::{Bed, kill};
use crate::support::daemon::{daemon_pid, kill_the_daemon};

const TREE: &str = r#"id = "t"
vars = { speed = "1" }
[[child]]
id = "motor"
command = ["sleep", "100${speed}"]
"#;

fn status(bed: &Bed) -> String {
    String::from_utf8_lossy(&bed.client(&["status"]).stdout).into_owned()
}

/// Stops woodward, drops its run state, calls `meanwhile`, and starts woodward again.
fn reboot(bed: &mut Bed, meanwhile: impl FnOnce(&Bed)) {
    kill(bed.keeper_pid(), libc::SIGTERM);
    bed.wait_for_exit();
    fs::remove_dir_all(bed.path().join("state/t/run")).unwrap();
    meanwhile(bed);

    bed.run(&["tree.toml"]);
    bed.wait_until_up();
}

#[test]
fn damaged_revisions_alerts_and_events_are_reported_once_and_kept() {
    let mut bed = Bed::up(TREE);
    bed.client_ok(&["apply", "--var", "speed=2"]);
    bed.client_ok(&["silence", "t/motor", "--for", "1h"]);
    let revisions = fs::read_dir(bed.path().join("state/.revisions/t")).unwrap();
    let revisions: Vec<_> = revisions.map(|entry| entry.unwrap().path()).collect();
    assert_eq!(revisions.len(), 3);

    let damaged = ["state/.revisions/t/index.json", "state/t/history/alerts.json"];
    reboot(&mut bed, |bed| {
        for file in damaged.iter() {
            bed.write(file, "{ torn");
        }
        let history = "state/t/history/history.jsonl";
        bed.write(history, &bed.read(history).replacen("daemon started", "daemon stirted", 1));
    });
    let risks = ["a rollback to them is impossible", "silences may end early", "1 line is damaged"];
    bed.wait("a problem that names every risk", |bed| {
        let events = bed.client_ok(&["events", "--json"]);
        let mut problems = events.lines().filter(|line| line.contains("problem_opened"));
        problems.any(|line| risks.iter().all(|risk| line.contains(risk)))
    });
    bed.wait("the files to be set aside", |bed| {
        damaged.iter().all(|file| bed.read(&format!("{file}.damaged")) == "{ torn")
    });
    assert!(bed.read("state/t/history/history.damaged").contains("daemon stirted"));

    reboot(&mut bed, |_| {});
    bed.client_ok(&["apply", "--var", "speed=3"]);
    assert!(revisions.iter().all(|file| file.exists()));
    assert!(!status(&bed).contains("warning:"), "{}", status(&bed));
    bed.stop();
}

#[test]
fn the_damaged_file_of_an_earlier_revision_is_reported_at_the_next_boot() {
    let mut bed = Bed::up(TREE);
    bed.client_ok(&["apply", "--var", "speed=2"]);
    let revisions = fs::read_dir(bed.path().join("state/.revisions/t")).unwrap();
    let mut revisions: Vec<_> = revisions.map(|entry| entry.unwrap().path()).collect();
    revisions.retain(|file| !file.ends_with("index.json"));

    reboot(&mut bed, |_| revisions.iter().for_each(|file| fs::write(file, "{ torn").unwrap()));
    bed.wait("the warning", |bed| status(bed).contains("a rollback to them is impossible"));
    bed.wait("the files to be set aside", |_| {
        revisions.iter().all(|file| file.with_extension("json.damaged").exists())
    });

    reboot(&mut bed, |_| {});
    bed.client_ok(&["apply", "--var", "speed=3"]);
    assert!(!bed.client_ok(&["events", "--json"]).contains("not_kept"));
    bed.stop();
}

#[test]
fn a_deleted_history_is_reported_and_status_keeps_its_services() {
    let bed = Bed::up(TREE);
    // The file of the silence makes woodward watch the directory, so it needs no event to notice
    // the deletion.
    bed.client_ok(&["silence", "t/motor", "--for", "1h"]);
    fs::remove_file(bed.path().join("state/t/history/history.jsonl")).unwrap();

    bed.wait("the warning", |bed| status(bed).contains("history.jsonl was deleted"));
    bed.wait("the service in the offline status", |bed| {
        let offline = bed.client(&["status", "--json", "--state", "state", "--socket", "none"]);
        String::from_utf8_lossy(&offline.stdout)
            .contains(&format!("\"pid\": {}", bed.pid("t/motor")))
    });
    bed.stop();
}

const HISTORY: &str = "state/t/history/history.jsonl";

/// Asserts that a history has each event of its boot once and in order.
pub fn assert_no_event_is_missing(history: &str) {
    let number =
        |line| serde_json::from_str::<serde_json::Value>(line).ok()?["fact"]["seq"].as_u64();
    let numbers: Vec<u64> = history.lines().filter_map(number).collect();
    assert_eq!(numbers, (1..=numbers.len() as u64).collect::<Vec<_>>());
}

fn record_comment(bed: &Bed, comment: &str) {
    bed.client_ok(&["restart", "motor", "-m", comment]);
    bed.wait("the event to be in the history", |bed| bed.read(HISTORY).contains(comment));
}

#[test]
fn a_backup_that_replaces_the_history_gets_the_newer_events() {
    let bed = Bed::up(TREE);
    record_comment(&bed, "before the backup");
    let backup = bed.read(HISTORY);

    record_comment(&bed, "after the backup");
    bed.write("unpacked", &backup);
    fs::rename(bed.path().join("unpacked"), bed.path().join(HISTORY)).unwrap();
    record_comment(&bed, "after the rename");
    assert_no_event_is_missing(&bed.read(HISTORY));

    let file = fs::File::options().write(true).open(bed.path().join(HISTORY)).unwrap();
    file.set_len(backup.len() as u64).unwrap();
    record_comment(&bed, "after the truncation");
    assert_no_event_is_missing(&bed.read(HISTORY));
    assert!(!bed.client_ok(&["events", "--json"]).contains("not_kept"));
    bed.stop();
}

#[test]
fn a_path_that_fails_for_a_while_duplicates_no_event() {
    let bed = Bed::up(TREE);
    record_comment(&bed, "before the fault");

    // A link to itself fails every access with an error other than "not found", as a dead file
    // server does. The history keeps a second name meanwhile.
    let history = bed.path().join(HISTORY);
    let link = bed.path().join("link");
    fs::hard_link(&history, bed.path().join("kept")).unwrap();
    std::os::unix::fs::symlink(&history, &link).unwrap();
    fs::rename(&link, &history).unwrap();
    bed.client_ok(&["restart", "motor", "-m", "during the fault"]);
    bed.wait("the event to be stored", |bed| bed.read("kept").contains("during the fault"));

    fs::rename(bed.path().join("kept"), &history).unwrap();
    record_comment(&bed, "after the fault");
    assert_no_event_is_missing(&bed.read(HISTORY));
    assert!(!bed.read(HISTORY).contains("not_kept"));
    bed.stop();
}

#[test]
fn a_history_that_another_daemon_appends_to_is_not_taken_for_a_replaced_one() {
    let bed = Bed::up(TREE);
    let other = Bed::up(TREE);
    record_comment(&bed, "before the other daemon");
    record_comment(&other, "from the other daemon");

    let mut file = fs::File::options().append(true).open(bed.path().join(HISTORY)).unwrap();
    file.write_all(other.read(HISTORY).as_bytes()).unwrap();
    record_comment(&bed, "after the other daemon");
    record_comment(&bed, "after any report");
    assert!(!bed.read(HISTORY).contains("not_kept"));
    bed.stop();
    other.stop();
}

#[test]
fn a_backup_that_lacks_events_of_an_earlier_boot_is_reported() {
    let mut bed = Bed::up(TREE);
    record_comment(&bed, "before the backup");
    let backup = bed.read(HISTORY);
    record_comment(&bed, "after the backup");
    reboot(&mut bed, |_| {});
    record_comment(&bed, "after the reboot");

    bed.write("unpacked", &backup);
    fs::rename(bed.path().join("unpacked"), bed.path().join(HISTORY)).unwrap();
    record_comment(&bed, "after the restore");
    bed.wait("the warning", |bed| status(bed).contains("history.jsonl was deleted or replaced"));
    assert!(bed.read(HISTORY).contains("after the reboot"));
    bed.stop();
}

#[test]
fn reports_keep_quiet_services_and_claim_no_time_that_was_rotated_away() {
    let mut bed = Bed::new();
    bed.settings("history_max_size = '64K'\nhistory_keep = 1\n");
    let tree = r#"id = "t"
        order = "dependencies"
        child = [
            { id = "group", child = [{ id = "steady", command = "sleep 1000" }] },
            { id = "broken", command = "sleep 1000", limit = { intensity = 0, exhausted = "park" } },
            { id = "stopped", command = "sleep 1000" },
            { id = "motor", command = "sleep 1000" },
        ]"#;
    let mut bed = bed.start(tree);
    bed.wait_until_up();
    kill(bed.pid("t/broken"), libc::SIGKILL);
    bed.wait("the service to be parked", |bed| bed.state("t/broken") == "parked");
    bed.client_ok(&["stop", "t/stopped"]);

    let json = |bed: &Bed, args: &[&str]| -> serde_json::Value {
        serde_json::from_slice(&bed.client(args).stdout).unwrap()
    };
    let begin = |bed: &Bed| json(bed, &["incidents", "--json"])["records_since"].as_u64().unwrap();
    let first_begin = begin(&bed);
    let comment = "x".repeat(2000);
    for _ in 0..2 {
        bed.client_ok(&["restart", "t/motor", "-m", "an old event"]);
        bed.wait("the rotation", |bed| {
            bed.client_ok(&["restart", "t/motor", "-m", &comment]);
            ["", ".1"]
                .iter()
                .all(|end| !bed.read(&format!("{HISTORY}{end}")).contains("an old event"))
        });
    }
    assert!(begin(&bed) > first_begin);
    let before = bed.client_ok(&["incidents", "--since", "3h", "--until", "2h"]);
    assert!(before.starts_with("the history begins at"), "{before}");

    let expected = [
        "t down_ms",
        "t/group up_ms",
        "t/group/steady up_ms",
        "t/broken down_ms",
        "t/stopped planned_ms",
    ];
    let has_figures = |bed: &Bed, args: &[&str]| {
        let report = json(bed, args);
        let rows = report[0]["rows"].as_array().unwrap();
        expected.iter().map(|it| it.split_once(' ').unwrap()).all(|(path, figure)| {
            let row = rows.iter().find(|row| row["path"] == path);
            let has = |figure: &str| row.is_some_and(|row| row[figure].as_u64() > Some(0));
            has(figure) && (figure == "up_ms" || !has("up_ms"))
        })
    };
    bed.wait("the figures", |bed| has_figures(bed, &["availability", "--json"]));
    kill(bed.keeper_pid(), libc::SIGTERM);
    bed.wait_for_exit();
    assert!(has_figures(&bed, &["availability", "--json", "--state", "state"]));
}

#[test]
fn a_history_that_is_deleted_behind_a_dying_daemon_is_reported() {
    let bed = Bed::up(TREE);
    bed.wait("the history", |bed| !bed.read("state/t/run/facts.stored").is_empty());
    kill(daemon_pid(&bed).unwrap(), libc::SIGSTOP);
    fs::remove_dir_all(bed.path().join("state/t/history")).unwrap();

    kill_the_daemon(&bed);
    bed.wait("the warning", |bed| status(bed).contains("history.jsonl was deleted"));
    bed.stop();
}

#[test]
fn a_loss_stays_a_problem_when_the_daemon_crashes() {
    let mut bed = Bed::up(TREE);
    let index = "state/.revisions/t/index.json";
    reboot(&mut bed, |bed| drop(bed.write(index, "{ torn")));
    let events = |bed: &Bed| bed.client_ok(&["events", "--json"]);
    bed.wait("the problem", |bed| {
        events(bed).contains("problem_opened") && bed.read(index) != "{ torn"
    });

    for _ in 0..2 {
        kill_the_daemon(&bed);
        let problems = || bed.row("t")["problems"].to_string();
        bed.wait("the problem", |_| problems().contains("a rollback to them is impossible"));
        assert!(status(&bed).contains("cause: cannot read the revisions"), "{}", status(&bed));
        assert!(!events(&bed).contains("problem_closed"));
    }
    bed.stop();
}

#[test]
fn a_damaged_copy_of_the_saved_stops_is_reported_and_kept() {
    let bed = Bed::up(TREE);
    bed.client_ok(&["stop", "--save", "t/motor"]);
    // A running daemon can still write the copy again, which would repair it.
    kill(daemon_pid(&bed).unwrap(), libc::SIGSTOP);
    bed.write("state/t/run/saved.json", "{ torn");

    kill_the_daemon(&bed);
    bed.wait("the warning", |bed| status(bed).contains("cannot read the copy of the saved stops"));
    bed.wait("the saved stop", |bed| bed.row("t/motor")["cause"]["saved"] == true);
    assert_eq!(bed.read("state/t/run/saved.json.damaged"), "{ torn");
    bed.stop();
}

#[test]
fn a_damaged_state_log_is_reported_and_kept() {
    let bed = Bed::up(TREE);
    bed.client_ok(&["stop", "t/motor"]);
    let log = bed.path().join("state/t/run/journal");
    let mut bytes = fs::read(&log).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&log, &bytes).unwrap();

    kill_the_daemon(&bed);
    bed.wait("the warning", |bed| {
        status(bed).contains("manual stops, holds and restart counts may be lost")
    });
    assert!(fs::read(log.with_extension("damaged")).unwrap().starts_with(&bytes));
    bed.stop();
}

#[test]
fn a_silence_is_stored_on_a_host_that_is_out_of_threads_as_root() {
    const NOBODY: u32 = 65534;
    let mut bed = Bed::new();
    std::os::unix::fs::chown(bed.path(), Some(NOBODY), Some(NOBODY)).expect("root runs this");
    let file = bed.write("tree.toml", TREE);
    bed.run_as(NOBODY, &[file.as_os_str()]);
    bed.wait_until_up();

    let daemon = daemon_pid(&bed).unwrap().to_string();
    let limited = Command::new("prlimit")
        .args(["--nproc=1", "--pid", &daemon])
        .uid(NOBODY)
        .gid(NOBODY)
        .status();
    assert!(limited.unwrap().success());

    bed.client_ok(&["silence", "t/motor", "--for", "1h", "-m", "no threads"]);
    assert!(bed.read("state/t/history/alerts.json").contains("no threads"));
    bed.stop();
}

#[test]
fn rotated_files_are_not_orphaned_by_an_emptied_list() {
    let script = "while :; do if [ -e go ]; then rm go; printf '%070000d\\n' 1; echo >>lines; fi; sleep 0.05; done";
    let output = "output = { file = \"a.log\", max_size = \"64K\", keep = 2 }";
    let bed = Bed::up(&format!(
        "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = [\"sh\", \"-c\", {script:?}]\n{output}\n"
    ));
    let write_lines_until = |what: &str, condition: &dyn Fn(&Bed) -> bool| {
        bed.wait(what, |bed| {
            condition(bed) || {
                bed.write("go", "");
                false
            }
        });
    };
    write_lines_until("two rotated files", &|bed| bed.path().join("a.log.2").exists());

    write_lines_until("the warning", &|bed| {
        let is_set_aside = bed.path().join(".a.log.rotated.damaged").exists();
        if !is_set_aside {
            bed.write(".a.log.rotated", "");
        }
        is_set_aside && status(bed).contains("the list of the rotated files")
    });
    let written = bed.read("lines").len();
    write_lines_until("more rotations", &|bed| bed.read("lines").len() > written + 3);

    assert!(!bed.path().join("a.log.3").exists());
    bed.stop();
}
