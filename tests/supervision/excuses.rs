//! Tests that an excuse covers only its own services and ends with its reason, and that a service which runs
//! without working counts as down. The rules that take minutes are tested on a virtual clock in `src/alert`.

use serde_json::{Value, json};

use super::problems::{list, message, start};
use crate::support::bed::Bed;

/// Returns a service that fails its health check while the file `ID.hangs` exists.
fn checked(id: &str, action: &str, keys: &str) -> String {
    format!(
        "[[child]]\nid = '{id}'\ncommand = 'sleep 1000'\n{keys}\nhealth = {{ exec = 'test ! -e ${{dir}}/{id}.hangs', \
         every = '200ms', timeout = '1m', misses = 2, action = '{action}' }}\n"
    )
}

fn repair(bed: &Bed, id: &str) {
    std::fs::remove_file(bed.path().join(format!("{id}.hangs"))).expect("the file exists");
}

fn wait_for_checks(bed: &Bed, path: &str, field: &str, count: u64) {
    let read = |bed: &Bed| bed.row(path)["health"][field].as_u64().unwrap_or(0);
    let before = read(bed);
    bed.wait("more checks", |bed| read(bed) >= before + count);
}

fn availability(bed: &Bed, path: &str) -> Value {
    let all: Value =
        serde_json::from_str(&bed.client_ok(&["availability", "--json", path])).expect("it is JSON");
    all[0]["rows"][0].clone()
}

#[test]
fn a_stop_does_not_excuse_a_service_that_has_worked_without_the_stopped_one() {
    let hardware = "[[child]]\nid = 'hardware'\n[[child.child]]\nid = 'lamp'\ncommand = 'sleep 1000'\n";
    let server = checked("server", "restart", "after = ['hardware']");
    let bed = Bed::up(&format!("id = 't'\norder = 'dependencies'\n{hardware}{server}"));

    bed.client_ok(&["stop", "--save", "lamp"]);
    wait_for_checks(&bed, "t/server", "good", 10);
    assert_eq!(bed.row("t/server")["condition"], "healthy");

    bed.write("server.hangs", "");
    bed.wait("the downtime", |bed| availability(bed, "t/server")["interruptions"] == 1);
    let root = &bed.row("t/server")["root_cause"];
    assert_eq!((&root["path"], &root["planned"]), (&json!("t/server"), &json!(false)));
    bed.stop();
}

#[test]
fn a_hold_excuses_failing_checks_and_their_consequences_until_it_ends() {
    let services = checked("db", "restart", "") + &checked("web", "restart", "after = ['db']");
    let bed = Bed::up(&format!("id = 't'\norder = 'dependencies'\n{services}"));
    let pids = [bed.pid("t/db"), bed.pid("t/web")];

    bed.client_ok(&["hold", "db"]);
    bed.write("db.hangs", "");
    wait_for_checks(&bed, "t/db", "failing", 1);
    bed.write("web.hangs", "");
    bed.wait("the suspension", |bed| bed.row("t/web")["health"]["waits_for"] == "t/db");
    wait_for_checks(&bed, "t/db", "failing", 5);

    let root = &bed.row("t/db")["root_cause"];
    assert_eq!((&root["cause"]["kind"], &root["planned"]), (&json!("held"), &json!(true)));
    assert_eq!([bed.pid("t/db"), bed.pid("t/web")], pids);

    repair(&bed, "web");
    bed.client_ok(&["release", "db"]);
    bed.wait("the restart", |bed| bed.row("t/db")["restarts"].as_u64() > Some(0));
    repair(&bed, "db");
    bed.stop();
}

#[test]
fn a_check_that_only_reports_counts_as_downtime() {
    let bed = Bed::up(&format!("id = 't'\n{}", checked("driver", "report", "")));

    bed.write("driver.hangs", "");
    bed.wait("the downtime", |bed| availability(bed, "t/driver")["down_ms"].as_u64() > Some(0));
    repair(&bed, "driver");
    bed.wait("the recovery", |bed| availability(bed, "t/driver")["mttr_ms"].is_u64());

    assert_eq!(availability(&bed, "t/driver")["causes"][0]["text"], "its health check failed");
    bed.stop();
}

#[test]
fn an_acknowledgement_ends_with_its_problem() {
    let bed = start("", "id = 't'\n[[child]]\nid = 'db'\ncommand = 'sleep 1000'\nlimit.intensity = 0\n");
    bed.wait_until_up();
    bed.client_ok(&["signal", "db", "KILL"]);
    message(&bed, "t/db is parked");

    let output = bed.client_ok(&["silence", "db", "--for", "8h"]);
    assert!(output.contains("or until its problem is resolved"), "{output}");
    bed.client_ok(&["start", "db"]);
    message(&bed, "t/db is up again");

    assert_eq!(list(&bed)["silences"], json!([]));
    bed.stop();
}

#[test]
fn a_silence_does_not_hide_the_end_of_its_tree() {
    let services =
        "[[child]]\nid = 'db'\ncommand = 'sleep 1000'\n[[child]]\nid = 'web'\ncommand = 'sleep 1000'\n";

    for silenced in ["t/db", "t"] {
        let mut bed = start("", &format!("id = 't'\nintensity = 0\n{services}"));
        bed.wait_until_up();
        bed.client_ok(&["silence", silenced, "--for", "1h"]);
        bed.client(&["signal", "db", "KILL"]);

        bed.wait_for_exit();
        assert_eq!(message(&bed, "t gave up")["severity"], "critical");
    }
}

#[test]
fn a_boot_within_its_time_limit_excuses_the_missed_runs_of_a_frequent_job() {
    let db = "[[child]]\nid = 'db'\ncommand = 'sleep 1000'\nready = { exec = 'test -e ${dir}/ready', within = '1h' }\n";
    let job = "[[child]]\nid = 'job'\nkind = 'oneshot'\ncommand = 'true'\nschedule.every = '1s'\n";

    for (order, after) in [("dependencies", "after = ['db']"), ("listed", "")] {
        let bed = start("", &format!("id = 't'\norder = '{order}'\n{db}{job}{after}\n"));
        let misses = |bed: &Bed| -> Vec<String> {
            let events = String::from_utf8_lossy(&bed.client(&["events", "--json"]).stdout).into_owned();
            events.lines().filter(|line| line.contains("\"job_missed\"")).map(str::to_owned).collect()
        };
        bed.wait("missed runs", |bed| misses(bed).len() > 1);
        bed.write("ready", "");
        bed.wait("a run", |bed| bed.row("t/job")["job"]["last_success"].is_string());

        assert!(misses(&bed).iter().all(|line| line.contains("\"planned\":true")), "{:?}", misses(&bed));
        assert_eq!(list(&bed)["problems"], json!([]));
        bed.stop();
    }
}
