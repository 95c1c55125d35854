//! Tests of schedules in tree files, in generated units, and in imported timers and crontabs.

use serde_json::Value;

use crate::support::bed::Bed;

/// Runs a command, and returns its exit code, its standard output and all of its output.
fn run(bed: &Bed, args: &[&str]) -> (Option<i32>, String, String) {
    let output = bed.command().env("TZ", "UTC").args(args).output().expect("it can be run");
    let [out, err] =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    (output.status.code(), out.clone(), out + &err)
}

fn tree(keys: &str) -> String {
    format!(
        "id = \"t\"\norder = \"dependencies\"\n[[child]]\nid = \"job\"\ncommand = \"/bin/true\"\n{keys}\n"
    )
}

#[test]
fn plan_lists_the_next_five_runs() {
    let bed = Bed::new();
    bed.write(
        "t.toml",
        &tree("kind = \"oneshot\"\nschedule = { at = \"2190-01-* 03:00\", zone = \"Asia/Kathmandu\" }"),
    );
    let (_, text, all) = run(&bed, &["plan", "t.toml"]);
    assert!(text.contains("2190-01-05 03:00:00 +0545\n") && !text.contains("2190-01-06"), "{all}");
    let json: Value =
        serde_json::from_str(&run(&bed, &["plan", "--json", "t.toml"]).1).expect("it is JSON");
    assert_eq!(json["children"][0]["next_runs"][0], "2189-12-31T21:15:00.000Z");
}

#[test]
fn an_invalid_schedule_is_refused_with_its_cause() {
    let bed = Bed::new();
    let waiter =
        "schedule = \"daily\"\n[[child]]\nid = \"b\"\ncommand = \"true\"\nafter = [\"job\"]";
    for (keys, cause) in [
        ("schedule = \"61 * * * *\"", "\"61\" is not a valid minute"),
        ("schedule = \"*-02-30\"", "matches no date"),
        ("schedule = { at = \"03:00\", zone = \"Chile\" }", "cannot load the time zone \"Chile\""),
        ("schedule = { at = \"03:00\", every = \"1h\" }", "needs either `at` or `every`"),
        ("schedule = { every = \"10ms\" }", "whole number of seconds"),
        ("schedule = { every = \"1h\", overlap = \"kill\" }", "unknown overlap"),
        ("schedule = \"daily\"\nessential = true", "`essential` does not apply to a scheduled job"),
        (waiter, "which is a scheduled job"),
    ] {
        bed.write("t.toml", &tree(&format!("kind = \"oneshot\"\n{keys}")));
        let (code, _, all) = run(&bed, &["check", "t.toml"]);
        assert!(code == Some(78) && all.contains(cause), "{keys}: {code:?} {all}");
    }
    bed.write("t.toml", &tree("schedule = \"daily\""));
    assert!(run(&bed, &["check", "t.toml"]).2.contains("add kind = \"oneshot\""));
}

#[test]
fn a_generated_timer_is_imported_as_the_same_schedule() {
    let bed = Bed::new();
    let schedule = "schedule = { at = \"0 3 13 * 5\", zone = \"America/Santiago\", late = \"6h\", spread = \"10m\" }";
    bed.write("t.toml", &tree(&format!("kind = \"oneshot\"\n{schedule}")));
    let (code, _, all) =
        run(&bed, &["units", "generate", "t.toml", "-o", "units", "--accept=timer-rules"]);
    assert_eq!(code, Some(0), "{all}");
    let timer = bed.read("units/t-job.timer");
    let days = ["*-*-13 03:00:00 America/Santiago", "Fri *-*-* 03:00:00 America/Santiago"];
    assert!(days.iter().all(|days| timer.contains(&format!("\nOnCalendar={days}\n"))), "{timer}");
    assert!(bed.read("units/t.service").contains("Wants=t-job.timer\n"));
    let (_, text, all) = run(
        &bed,
        &["units", "import", "./units/t.service", "./units/t-job.service", "./units/t-job.timer"],
    );
    assert!(
        text.contains(&format!(
            "schedule = {{ at = {days:?}, late = \"infinity\", spread = \"10m\""
        )),
        "{all}"
    );
}

#[test]
fn units_import_converts_timers_and_names_what_it_cannot() {
    let bed = Bed::new();
    bed.write("backup.service", "[Service]\nExecStart=/bin/true\n");
    for (name, unit, code, expected) in [
        (
            "timer",
            "[Timer]\nOnCalendar=*-*-* 03:17:00\n",
            0,
            "schedule = { at = \"*-*-* 03:17:00\", overlap = \"wait\" }",
        ),
        ("timer", "[Timer]\nOnBootSec=1min\nOnUnitActiveSec=5min\n", 0, "every = \"5m\""),
        ("timer", "[Timer]\nOnCalendar=daily\nWakeSystem=yes\n", 1, "left: WakeSystem=yes"),
        ("timer", "[Timer]\nOnCalendar=*:*:0.5\n", 1, "autostart = false"),
        (
            "timer",
            "[Timer]\nOnCalendar=daily\nUnit=other.service\n",
            1,
            "the service that it starts was not found",
        ),
        ("path", "[Path]\nPathChanged=/srv/incoming\n", 1, "left: PathChanged=/srv/incoming"),
    ] {
        let file = bed.write(&format!("backup.{name}"), unit);
        let (found, _, all) =
            run(&bed, &["units", "import", "./backup.service", &format!("./backup.{name}")]);
        assert!(found == Some(code) && all.contains(expected), "{unit}: {found:?} {all}");
        std::fs::remove_file(file).expect("it can be removed");
    }
}

#[test]
fn an_imported_crontab_runs_its_commands_as_cron_does() {
    let mut bed = Bed::new();
    let crontab = format!(
        "# a comment\nHOME={}\nWORD = \"a $b\"\n0 0 29 2 * cat >input%one\\%%two\n\
         WORD=c\n @yearly\techo \"$WORD\" ${{PATH}} 50\\% >words\n@reboot touch booted\n",
        bed.path().display()
    );
    bed.write("mine", &crontab);
    let (code, _, all) = run(&bed, &["import", "crontab", "mine", "-o", "t.toml"]);
    assert!(code == Some(0) && bed.read("t.toml").contains("WORD = \"a $b\""), "{all}");
    bed.run(&["t.toml"]);
    bed.wait_until_up();
    bed.client_ok(&["start", "mine/cat"]);
    bed.client_ok(&["start", "mine/echo"]);
    assert_eq!([bed.read("input"), bed.read("words")], ["one%\ntwo\n", "c /usr/bin:/bin 50%\n"]);
    assert!(bed.path().join("booted").exists());
    bed.stop();
}

#[test]
fn an_imported_job_waits_for_its_process_substitutions() {
    let mut bed = Bed::new();
    let job = "@yearly tee >(sleep 1; cat >late)%data";
    bed.write("mine", &format!("SHELL=/bin/bash\nHOME={}\n{job}\n", bed.path().display()));
    let (code, _, all) = run(&bed, &["import", "crontab", "mine", "-o", "t.toml"]);
    assert_eq!(code, Some(0), "{all}");
    bed.run(&["t.toml"]);
    bed.wait_until_up();
    bed.client_ok(&["start", "mine/tee"]);
    assert_eq!(bed.read("late"), "data\n");
    bed.stop();
}

#[test]
fn import_crontab_reads_the_dialects_of_cronie_and_supercronic() {
    let bed = Bed::new();
    for (line, status, expected) in [
        ("5 */30 * * * * * sync", 0, "schedule = \"*-*-* *:00,30:05\""),
        ("0 0 3 1 * MON 2190 sync", 0, "at = [\"2190-*-01 03:00:00\", \"Mon 2190-*-* 03:00:00\"]"),
        ("0 */5 * * * * sync", 78, "write five fields, or seven"),
        ("-0 3 * January Tues-Thurs -n sync", 0, "schedule = \"0 3 * Jan Tue-Thu\""),
        ("59~ ~0 * * * sync", 0, "the tree always uses 59 0 * * *"),
        ("9~1 0 * * * sync", 78, "not a valid minute"),
        ("0 3 * * * sleep 5", 0, "\"sleep 5\""),
        ("@daily tar cf $(date +%F).tar .", 0, "ends at an unescaped `%`"),
    ] {
        bed.write("jobs", line);
        let (code, text, all) = run(&bed, &["import", "crontab", "jobs"]);
        assert!(code == Some(status) && (text + &all).contains(expected), "{line}: {all}");
    }
}

#[test]
fn import_crontab_reads_the_system_format_and_drops_nothing_silently() {
    let bed = Bed::new();
    bed.write(
        "jobs",
        "MAILTO=ops\nCRON_TZ=Europe/Berlin\n17 * * * * root cd / && run-parts /etc/cron.hourly\n",
    );
    let (code, text, all) = run(&bed, &["import", "crontab", "jobs"]);
    assert!(code == Some(1) && all.contains("left: jobs:1: MAILTO=ops"), "{all}");
    for line in [
        "id = \"run-parts\"",
        "user = \"root\"",
        "schedule = { at = \"17 * * * *\", zone = \"Europe/Berlin\" }",
    ] {
        assert!(text.contains(line), "{text}");
    }
    bed.write(
        "jobs",
        "@daily a &\n@daily /usr/bin/screen -dm a\n@daily sh -c 'a &'\n@daily a 2>&1 && b 'c&d'\n@daily a & b & wait\n",
    );
    let (code, _, all) = run(&bed, &["import", "crontab", "jobs"]);
    let reported = [1, 2, 3, 4, 5].map(|line| all.contains(&format!("left: jobs:{line}: ")));
    assert_eq!((code, reported), (Some(1), [true, true, true, false, false]), "{all}");
    bed.write("jobs", "* * * * * true\n* 25 * * * true\nnonsense\n");
    let (code, text, all) = run(&bed, &["import", "crontab", "jobs"]);
    assert!(
        code == Some(78) && text.is_empty() && all.contains("jobs:2: ") && all.contains("jobs:3: "),
        "{all}"
    );
}
