//! Tests of scheduled jobs in a running daemon. The rules that need another date are tested with a
//! virtual clock in `src/model/plan/schedule/tests.rs`.

use serde_json::Value;

use crate::support::bed::{Bed, is_alive, program, write_program};
use crate::support::daemon::kill_the_daemon;

/// A schedule that is not due while a test runs.
const NEVER: &str = "\"2199-01-01\"";
/// A script that runs until the file `go` exists.
const UNTIL_GO: &str = "echo start >>runs; until [ -e go ]; do sleep 0.05; done; echo end >>runs";

fn job(id: &str, schedule: &str, script: &str) -> String {
    format!(
        "[[child]]\nid = {id:?}\nkind = \"oneshot\"\nschedule = {schedule}\ncommand = [\"sh\", \"-c\", {script:?}]\n"
    )
}

fn service(id: &str) -> String {
    format!("[[child]]\nid = {id:?}\ncommand = \"sleep 1000\"\n")
}

fn events(bed: &Bed, kind: &str) -> Vec<Value> {
    let text = String::from_utf8_lossy(&bed.client(&["events", "--json"]).stdout).into_owned();
    let all = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    all.filter(|event| event["kind"] == kind).collect()
}

fn wait_for_event(bed: &Bed, kind: &str, text: &str) {
    let says = |event: &Value| event["text"].as_str().is_some_and(|own| own.contains(text));
    bed.wait(&format!("{kind}: {text}"), |bed| events(bed, kind).iter().any(says));
}

fn runs(bed: &Bed) -> usize {
    bed.read("runs").lines().count()
}

#[test]
fn a_failed_run_shows_and_alerts_but_affects_nothing_else() {
    let mut bed = Bed::new();
    let sendmail = bed.path().join("sendmail");
    write_program(&sendmail, &format!("#!/bin/sh\ncat >>{}/mails\n", bed.path().display()));
    bed.settings(&format!("mail_to = \"ops@site\"\nsendmail = {sendmail:?}\n"));
    let job = job("job", "{ every = \"1s\" }", "echo >>runs; [ -e fixed ] || exit 3");
    bed.write(
        "t.toml",
        &format!("id = \"t\"\nstrategy = \"one_for_all\"\nintensity = 0\n{job}{}", service("a")),
    );
    bed.run(&["t.toml"]);
    bed.wait_until_up();
    let sibling = bed.pid("t/a");
    bed.wait("two failed runs", |bed| runs(bed) >= 2 && bed.row("t/job")["condition"] == "failed");
    bed.wait("the result", |bed| {
        bed.client_ok(&["status", "t/job"]).contains("last run failed: exit 3")
    });
    bed.wait("the alert", |bed| {
        bed.read("mails").contains("t/job has failed\nWhy:  Its last run failed: exit 3")
    });
    assert_eq!((bed.pid("t/a"), &bed.row("t")["limit"]["used"]), (sibling, &Value::from(0)));
    bed.write("fixed", "");
    bed.wait("a good run", |bed| bed.row("t/job")["reason"] == "last run succeeded");
    bed.stop();
}

#[test]
fn only_start_runs_a_job_early_and_reports_its_result() {
    let tree = |script| {
        format!(
            "id = \"t\"\nstrategy = \"one_for_all\"\n{}{}",
            service("a"),
            job("job", NEVER, script)
        )
    };
    let mut bed = Bed::new();
    bed.write("t.toml", &tree("echo >>runs"));
    bed.run(&["t.toml"]);
    bed.wait_until_up();
    let row = bed.row("t/job");
    assert_eq!(
        [&row["state"], &row["condition"], &row["reason"]],
        ["done", "healthy", "has not run yet"]
    );
    assert!(row["next"].as_str().is_some_and(|next| next.starts_with("219")), "{row}");
    bed.client_ok(&["restart", "t/a"]);
    bed.client_ok(&["stop", "t/job"]);
    assert_eq!(bed.state("t/job"), "stopped");
    bed.client_ok(&["start", "t"]);
    assert_eq!((runs(&bed), &*bed.state("t/job")), (0, "done"));

    let sibling = bed.pid("t/a");
    bed.client_ok(&["start", "t/job"]);
    bed.client_ok(&["restart", "t/job"]);
    assert_eq!(runs(&bed), 2);
    bed.write("t.toml", &tree("echo >>runs; exit 4"));
    bed.client_ok(&["apply", "t.toml"]);
    assert_eq!((runs(&bed), bed.pid("t/a")), (2, sibling));
    assert_eq!(bed.client(&["start", "t/job"]).status.code(), Some(1));
    let why = String::from_utf8_lossy(&bed.client(&["why", "t/job"]).stdout).into_owned();
    assert!(why.contains("its last run failed: exit 4") && why.contains("runs at 219"), "{why}");
    bed.stop();
}

#[test]
fn stop_suspends_a_job_and_a_dependency_that_is_down_makes_it_miss() {
    let schedule = "{ every = \"1s\" }";
    let (needy, clock) =
        (job("needy", schedule, "echo >>needs"), job("clock", schedule, "echo >>ticks"));
    let stopped = job("job", schedule, "echo >>runs");
    let bed = Bed::up(&format!(
        "id = \"t\"\norder = \"dependencies\"\n{}{stopped}{clock}{needy}after = [\"db\"]\n",
        service("db")
    ));
    bed.client_ok(&["stop", "t/job"]);
    bed.client_ok(&["stop", "t/db"]);
    let (before, ticks) = (runs(&bed), bed.read("ticks").len());
    wait_for_event(&bed, "job_missed", "t/db was not ready");
    bed.wait("two more due times", |bed| bed.read("ticks").len() >= ticks + 2);
    assert_eq!(runs(&bed), before);
    let row = bed.row("t/needy");
    assert!(
        row["condition"] == "degraded" && row["reason"].to_string().contains("missed the run"),
        "{row}"
    );
    let why = String::from_utf8_lossy(&bed.client(&["why", "t/needy"]).stdout).into_owned();
    assert!(why.contains("it missed the run"), "{why}");
    assert_eq!(bed.client(&["start", "t/needy"]).status.code(), Some(1));
    assert_eq!(bed.state("t/needy"), "done", "a refused run is not queued");
    let needs = bed.read("needs").len();
    bed.client_ok(&["start", "t/db"]);
    bed.client_ok(&["start", "t/job"]);
    bed.wait("both to run again", |bed| bed.read("needs").len() > needs && runs(bed) > before + 1);
    bed.wait("the miss to be cleared", |bed| bed.row("t/needy")["condition"] == "healthy");
    bed.stop();
}

#[test]
fn a_job_is_idle_although_its_dependency_has_never_started() {
    let (db, job) = (service("db"), job("job", NEVER, "true"));
    let bed = Bed::up(&format!(
        "id = \"t\"\norder = \"dependencies\"\n{db}autostart = false\n{job}after = [\"db\"]\n"
    ));
    assert_eq!([&bed.row("t/job")["state"], &bed.row("t")["condition"]], ["done", "healthy"]);
    bed.stop();
}

#[test]
fn an_overlapping_run_is_skipped_queued_or_replaced() {
    let job = |overlap: &str| {
        job(
            overlap,
            &format!("{{ every = \"1s\", overlap = {overlap:?} }}"),
            &UNTIL_GO.replace("runs", overlap),
        )
    };
    let bed = Bed::up(&format!("id = \"t\"\n{}{}{}", job("skip"), job("wait"), job("replace")));
    let has_skipped = |bed: &Bed, path: &str| {
        events(bed, "job_skipped").iter().any(|event| event["path"] == path)
    };
    bed.wait("skipped runs", |bed| has_skipped(bed, "t/skip") && has_skipped(bed, "t/wait"));
    bed.wait("a replaced run", |bed| bed.read("replace").starts_with("start\nstart\n"));
    bed.wait("one run each", |bed| [bed.read("skip"), bed.read("wait")] == ["start\n"; 2]);
    wait_for_event(&bed, "job_failed", "cut short because the next run was due");
    assert!(events(&bed, "job_failed").iter().all(|event| event["path"] == "t/replace"));
    bed.wait("the failure to show", |bed| bed.row("t/replace")["condition"] == "failed");
    bed.wait("an incident", |bed| bed.client_ok(&["incidents"]).contains("t/replace"));
    bed.wait("the skips to show", |bed| {
        ["t/skip", "t/wait"].iter().all(|path| bed.row(path)["condition"] == "degraded")
    });
    let why = String::from_utf8_lossy(&bed.client(&["why", "t/skip"]).stdout).into_owned();
    assert!(why.contains("it skipped the run"), "{why}");
    bed.write("go", "");
    bed.wait("the queued run", |bed| bed.read("wait").starts_with("start\nend\nstart\n"));
    // On a slow machine, every run would take longer than a second and cause another skip.
    bed.write("tree.toml", &bed.read("tree.toml").replace("1s", "1000d"));
    bed.client_ok(&["apply", "tree.toml"]);
    bed.wait("a run without a skip", |bed| {
        bed.client(&["start", "t/skip"]).status.success()
            && bed.row("t/skip")["condition"] == "healthy"
    });
    bed.stop();
}

#[test]
fn a_run_that_exceeds_runtime_max_or_cannot_be_executed_has_failed() {
    let absent = format!(
        "[[child]]\nid = \"absent\"\nkind = \"oneshot\"\nschedule = {NEVER}\ncommand = \"./absent\"\n"
    );
    let bed = Bed::up(&format!(
        "id = \"t\"\n{absent}{}runtime_max = \"100ms\"\n",
        job("slow", NEVER, "exec sleep 1000")
    ));
    for (path, cause) in [("t/slow", "runtime_max"), ("t/absent", "absent")] {
        assert_eq!(bed.client(&["start", path]).status.code(), Some(1));
        let row = bed.row(path);
        assert!(row["condition"] == "failed" && row["reason"].to_string().contains(cause), "{row}");
    }
    bed.stop();
}

#[test]
fn a_run_and_the_schedule_survive_a_killed_daemon_and_an_upgrade() {
    let (long, short) =
        (job("long", NEVER, &format!("{UNTIL_GO}; exit 5")), job("short", "\"*:*:*\"", "true"));
    let bed = Bed::up(&format!("id = \"t\"\n{long}{short}"));
    bed.client_ok(&["start", "--no-wait", "t/long"]);
    bed.wait("the run", |bed| runs(bed) == 1 && bed.state("t/long") == "up");
    let pid = bed.pid("t/long");
    let due_times = |bed: &Bed| -> Vec<String> {
        events(bed, "job_due").iter().map(|event| event["fields"]["due"].to_string()).collect()
    };
    let wait_for_a_run = || {
        let before = due_times(&bed).len();
        bed.wait("another run", |bed| due_times(bed).len() > before);
    };
    wait_for_a_run();
    kill_the_daemon(&bed);
    wait_for_a_run();
    bed.client_ok(&["upgrade", &program().to_string_lossy()]);
    wait_for_a_run();
    assert!(is_alive(pid) && bed.pid("t/long") == pid);
    assert!(
        due_times(&bed).is_sorted_by(|earlier, later| earlier < later),
        "{:?}",
        due_times(&bed)
    );
    bed.write("go", "");
    let has_failed = |bed: &Bed| bed.row("t/long")["reason"] == "last run failed: exit 5";
    bed.wait("the result", has_failed);
    kill_the_daemon(&bed);
    bed.wait("the result to be remembered", has_failed);
    assert_eq!(bed.read("runs"), "start\nend\n");
    bed.stop();
}

#[test]
fn a_run_that_was_due_while_the_host_was_down_is_made_up_within_late() {
    let mut bed = Bed::new();
    let (patient, strict) = (
        job("patient", "{ every = \"1d\", late = \"1d\" }", "echo >>runs"),
        job("strict", "\"2020-01-01 UTC\"", "false"),
    );
    bed.write("t.toml", &format!("id = \"t\"\n{patient}{strict}"));
    bed.run(&["t.toml"]);
    bed.wait_until_up();
    let files = |bed: &Bed| -> Vec<std::path::PathBuf> {
        let entries = std::fs::read_dir(bed.path().join("state/t/history/jobs"))
            .into_iter()
            .flatten()
            .flatten();
        entries
            .map(|entry| entry.path())
            .filter(|file| file.extension().is_some_and(|end| end == "json"))
            .collect()
    };
    bed.wait("the progress to be saved", |bed| files(bed).len() == 2);
    crate::support::bed::kill(bed.keeper_pid(), libc::SIGTERM);
    assert!(bed.wait_for_exit().success());

    // A reboot empties the run state. The saved progress is set back to 2017.
    let _ = std::fs::remove_dir_all(bed.path().join("state/t/run"));
    for file in files(&bed) {
        let mut saved: Value = serde_json::from_slice(&std::fs::read(&file).expect("it is there"))
            .expect("it is JSON");
        saved["ledger"] = serde_json::json!({ "settled": 1_500_000_000 });
        std::fs::write(file, saved.to_string()).expect("it can be written");
    }
    bed.write("runs", "");
    bed.run(&["t.toml"]);
    wait_for_event(
        &bed,
        "job_missed",
        "missed the run due Wed 2020-01-01 00:00:00 UTC: woodward was not running",
    );
    bed.wait("one run for all those years", |bed| {
        runs(bed) == 1 && bed.row("t/patient")["reason"] == "last run succeeded"
    });
    bed.wait("the miss to show", |bed| bed.row("t/strict")["condition"] == "degraded");
    bed.stop();
}

#[test]
fn before_kill_runs_when_a_job_exceeds_runtime_max() {
    let hook = "before_kill.command = [\"sh\", \"-c\", \"echo $WOODWARD_KILL_REASON >evidence\"]";
    let bed = Bed::up(&format!(
        "id = \"t\"\n{}runtime_max = \"1s\"\n{hook}\n",
        job("slow", NEVER, "exec sleep 1000")
    ));
    // On a slow machine, a run may exceed its time before it has a process.
    bed.wait("the evidence", |bed| {
        assert_eq!(bed.client(&["start", "t/slow"]).status.code(), Some(1));
        bed.read("evidence") == "runtime_max\n"
    });
    assert!(bed.row("t/slow")["reason"].to_string().contains("runtime_max"));
    bed.stop();
}

#[test]
fn progress_follows_an_offset_that_changes_with_the_host_name() {
    // The due time of 2020 ran at once under the earlier name. That of 2021 passed while the host
    // was down.
    let schedule =
        |at: &str| format!("{{ at = \"{at} UTC\", spread = \"30d\", late = \"infinity\" }}");
    let (ran, missed) = (
        job("ran", &schedule("2020-01-01"), "echo >>again"),
        job("missed", &schedule("2021-01-01"), "echo >>runs"),
    );
    let mut bed = Bed::new();
    bed.write("t.toml", &format!("id = \"t\"\n{ran}{missed}"));
    let directory = bed.path().join("state/t/history/jobs");
    let files = || {
        let all =
            std::fs::read_dir(&directory).into_iter().flatten().flatten().map(|entry| entry.path());
        all.filter(|file| file.extension().is_some_and(|end| end == "json"))
    };
    bed.run(&["t.toml"]);
    bed.wait("the progress to be saved", |_| files().count() == 2);
    bed.client_ok(&["shutdown"]);
    assert!(bed.wait_for_exit().success());

    let _ = std::fs::remove_dir_all(bed.path().join("state/t/run"));
    for file in files() {
        let mut saved: Value = serde_json::from_slice(&std::fs::read(&file).expect("it is there"))
            .expect("it is JSON");
        let times = saved["schedule"]
            .as_str()
            .and_then(|text| text.split(", plus").next())
            .expect("a schedule");
        saved["schedule"] = format!("{times}, plus 1s").into();
        saved["ledger"] =
            serde_json::json!({ "settled": 1_577_836_801, "last_run": 1_577_836_801 });
        std::fs::write(file, saved.to_string()).expect("it can be written");
    }
    bed.run(&["t.toml"]);
    wait_for_event(&bed, "job_due", "2021");
    bed.wait("the run", |bed| runs(bed) == 1);
    assert_eq!((events(&bed, "job_due").len(), &*bed.read("again")), (1, ""));
    bed.stop();
}

#[test]
fn a_queued_run_that_is_lost_is_not_blamed_on_the_clock() {
    let job = job("job", "{ every = \"4s\", overlap = \"wait\", late = \"1s\" }", UNTIL_GO);
    let bed = Bed::up(&format!("id = \"t\"\n{job}"));
    wait_for_event(&bed, "job_skipped", "still going");
    bed.client_ok(&["hold", "t/job"]);
    let earlier = events(&bed, "job_missed").len();
    // The queued run must be older than `late` when its wait is over.
    std::thread::sleep(std::time::Duration::from_secs(2));
    bed.write("go", "");
    bed.wait("the miss", |bed| events(bed, "job_missed").len() > earlier);
    let miss = &events(&bed, "job_missed")[earlier];
    assert!(miss["text"].to_string().contains("it was held"), "{miss}");
    bed.stop();
}

#[test]
fn an_interval_goes_on_in_the_repeated_hour_and_utc_needs_no_database() {
    let bed = Bed::new();
    let plan = |schedule: &str, zones: &std::path::Path| {
        bed.write("t.toml", &format!("id = \"t\"\n{}", job("job", schedule, "true")));
        let output = bed
            .command()
            .env("TZDIR", zones)
            .args(["plan", "t.toml"])
            .output()
            .expect("woodward starts");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let autumn = plan("\"2099-10-25 02:0/20 Europe/Berlin\"", "/usr/share/zoneinfo".as_ref());
    assert!(autumn.contains("02:40:00 CEST") && autumn.contains("02:00:00 CET"), "{autumn}");
    bed.write("Other", &"x".repeat(100));
    assert!(plan("\"03:00 Etc/UTC\"", bed.path()).contains("03:00:00 UTC"));
}

#[test]
fn a_job_follows_a_change_of_the_hosts_time_zone() {
    let mut bed = Bed::new();
    let link = bed.path().join("localtime");
    let set_zone = |name: &str| {
        let new = link.with_extension("new");
        std::os::unix::fs::symlink(format!("/usr/share/zoneinfo/{name}"), &new).expect("a link");
        std::fs::rename(new, &link).expect("renamed");
    };
    let is_due_at = |bed: &Bed, time: &str| {
        bed.row("t/job")["next"].as_str().is_some_and(|next| next.contains(time))
    };

    set_zone("UTC");
    bed.write(
        "tree.toml",
        &format!("id = \"t\"\n{}{}", service("a"), job("job", "\"2199-01-01 12:00\"", "true")),
    );
    bed.run_with(&["tree.toml"], |command| command.env("TZ", format!(":{}", link.display())));
    bed.wait_until_up();
    bed.wait("the due time in UTC", |bed| is_due_at(bed, "T12:00"));

    set_zone("Asia/Tokyo");
    bed.client_ok(&["apply", "tree.toml"]);
    bed.wait("the due time in Tokyo", |bed| is_due_at(bed, "T03:00"));

    set_zone("Asia/Kolkata");
    bed.wait("the due time in Kolkata, without an apply", |bed| is_due_at(bed, "T06:30"));
    bed.stop();
}
