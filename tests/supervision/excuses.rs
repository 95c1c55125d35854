//! Tests that an excuse covers only its own services and ends with its reason, and that a service
//! which runs without working counts as down. The rules that take minutes are tested on a virtual
//! clock in `src/server/alert`.

use serde_json::{Value, json};

use super::problems::{list, message, messages, start};
use crate::support::bed::{Bed, kill};
use crate::support::daemon::{daemon_pid, kill_the_daemon};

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
    let all: Value = serde_json::from_str(&bed.client_ok(&["availability", "--json", path]))
        .expect("it is JSON");
    all[0]["rows"][0].clone()
}

#[test]
fn a_stop_does_not_excuse_a_service_that_has_worked_without_the_stopped_one() {
    let hardware =
        "[[child]]\nid = 'hardware'\n[[child.child]]\nid = 'lamp'\ncommand = 'sleep 1000'\n";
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
    let bed =
        start("", "id = 't'\n[[child]]\nid = 'db'\ncommand = 'sleep 1000'\nlimit.intensity = 0\n");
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
    let services = "[[child]]\nid = 'db'\ncommand = 'sleep 1000'\n[[child]]\nid = 'web'\ncommand = 'sleep 1000'\n";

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
            let events =
                String::from_utf8_lossy(&bed.client(&["events", "--json"]).stdout).into_owned();
            events
                .lines()
                .filter(|line| line.contains("\"job_missed\""))
                .map(str::to_owned)
                .collect()
        };
        bed.wait("missed runs", |bed| misses(bed).len() > 1);
        bed.write("ready", "");
        bed.wait("a run", |bed| bed.row("t/job")["job"]["last_success"].is_string());

        assert!(
            misses(&bed).iter().all(|line| line.contains("\"planned\":true")),
            "{:?}",
            misses(&bed)
        );
        assert_eq!(list(&bed)["problems"], json!([]));
        bed.stop();
    }
}

#[test]
fn a_silence_of_a_dependency_does_not_hide_a_service_that_is_drained_for_it() {
    let tree = r#"id = "t"
order = "dependencies"
[[child]]
id = "mount"
command = ["sh", "-c", "test ! -e broken && echo ready && exec sleep 1000"]
ready.log = "ready"
limit.intensity = 0
[[child]]
id = "camera"
command = "sleep 1000"
after = ["mount"]
busy = { file = "exposing", drain = "true", resume = "true" }
"#;
    let bed = start("", tree);
    bed.wait_until_up();

    bed.client_ok(&["stop", "mount"]);
    bed.wait("the idle camera", |bed| bed.row("t/camera")["condition"] == "degraded");
    assert_eq!(list(&bed)["problems"], json!([]));

    bed.client_ok(&["silence", "mount", "--for", "1h"]);
    bed.write("broken", "");
    bed.client(&["start", "mount"]);
    message(&bed, "t/mount");
    assert_eq!(list(&bed)["problems"][0]["affected"], json!(["t/camera"]));
    bed.stop();
}

#[test]
fn a_new_daemon_keeps_the_time_since_which_a_check_has_failed() {
    let bed = Bed::up(&format!("id = 't'\n{}", checked("driver", "report", "")));
    let saved_time = |bed: &Bed| {
        let log = std::fs::read(bed.path().join("state/t/run/journal")).ok()?;
        let log = String::from_utf8_lossy(&log);
        Some(
            log.rsplit_once("\"unhealthy_since\":")?
                .1
                .chars()
                .take_while(char::is_ascii_digit)
                .collect::<String>(),
        )
    };
    bed.write("driver.hangs", "");
    bed.wait("the verdict", |bed| saved_time(bed).is_some());
    let first = saved_time(&bed);

    kill_the_daemon(&bed);
    wait_for_checks(&bed, "t/driver", "failing", 3);
    assert_eq!(saved_time(&bed), first);
    bed.stop();
}

#[test]
fn a_frozen_daemon_is_replaced_when_only_an_alert_is_pending() {
    let bed =
        start("", "id = 't'\n[[child]]\nid = 'db'\ncommand = 'sleep 1000'\nlimit.intensity = 0\n");
    bed.wait_until_up();
    bed.client_ok(&["silence", "db", "--for", "8s"]);
    bed.client_ok(&["signal", "db", "KILL"]);

    // By now the keeper no longer watches the daemon because of the exit.
    bed.wait("the problem", |bed| bed.client_ok(&["events", "--json"]).contains("problem_opened"));
    let frozen = daemon_pid(&bed).expect("a daemon runs");
    kill(frozen, libc::SIGSTOP);

    bed.wait("another daemon", |bed| daemon_pid(bed).is_some_and(|now| now != frozen));
    message(&bed, "t/db is parked");
    bed.stop();
}

#[test]
fn a_hold_keeps_its_operator_through_a_stop_and_a_start() {
    let bed = Bed::up("id = 't'\n[[child]]\nid = 'db'\ncommand = 'sleep 1000'\n");
    bed.client_ok(&["hold", "db", "-m", "debugging"]);
    let held = bed.row("t/db")["held"].clone();
    assert_eq!(held["text"], "debugging");

    for command in ["stop", "start"] {
        bed.client_ok(&[command, "db"]);
        kill_the_daemon(&bed);
        assert_eq!(bed.row("t/db")["held"], held, "after {command}");
    }
    bed.stop();
}

/// Returns a service that depends on `server`, and exits at once while that hangs.
fn client(id: &str) -> String {
    format!(
        "[[child]]\nid = '{id}'\nafter = ['server']\nbackoff = false\nlimit = {{ intensity = 1, exhausted = 'park' }}\n\
         command = ['sh', '-c', 'until [ -e ${{dir}}/server.hangs ]; do sleep 0.2; done; exit 1']\n"
    )
}

#[test]
fn clients_wait_for_a_server_that_fails_its_check_even_if_they_notice_first() {
    for is_held in [false, true] {
        let server = checked("server", "report", "").replace("200ms", "1h");
        let bed = Bed::up(&format!(
            "id = 't'\norder = 'dependencies'\n{server}{}{}",
            client("a"),
            client("b")
        ));
        if is_held {
            bed.client_ok(&["hold", "server"]);
        }

        bed.write("server.hangs", "");
        for path in ["t/a", "t/b"] {
            bed.wait("the client to wait", |bed| bed.row(path)["waits_for"] == "t/server");
            let root = &bed.row(path)["root_cause"];
            assert_eq!((&root["path"], &root["planned"]), (&json!("t/server"), &json!(is_held)));
        }

        let waiting = bed.row("t/a")["generation"].clone();
        kill_the_daemon(&bed);
        bed.wait("the next daemon", |bed| bed.row("t/a")["waits_for"] == "t/server");
        assert_eq!(bed.row("t/a")["generation"], waiting);

        repair(&bed, "server");
        bed.client_ok(&["restart", "--only", "server"]);
        bed.wait_until_up();
        bed.stop();
    }
}

#[test]
fn a_run_that_fails_before_the_check_of_its_dependency_belongs_to_that_problem() {
    let server =
        checked("server", "report", "").replace("200ms", "1h").replace("misses = 2", "misses = 1");
    let job = "[[child]]\nid = 'job'\nkind = 'oneshot'\nafter = ['server']\nschedule = '0 3 29 2 *'\n\
               command = ['sh', '-c', 'touch ${dir}/server.hangs; exit 1']\n";
    let bed = start("", &format!("id = 't'\norder = 'dependencies'\n{server}{job}"));
    bed.wait_until_up();

    assert!(!bed.client(&["start", "job"]).status.success());
    bed.wait("the failed check", |bed| bed.row("t/server")["condition"] == "degraded");
    bed.wait("the job to leave the list", |bed| !list(bed).to_string().contains("job_failed"));
    assert_eq!(bed.row("t/job")["condition"], "failed");

    // No run is due soon, so the failed one needs an operator once the server is back.
    repair(&bed, "server");
    bed.client_ok(&["restart", "--only", "server"]);
    assert_eq!(message(&bed, "t/job")["kind"], "job_failed");
    bed.stop();
}

#[test]
fn clients_wait_for_an_external_dependency_that_fails_its_check() {
    let server = "[[child]]\nid = 'server'\nkind = 'external'\nready.exec = 'test ! -e ${dir}/server.hangs'\n\
                  health = { every = '1h', timeout = '1m', misses = 3 }\n";
    let bed = Bed::up(&format!("id = 't'\norder = 'dependencies'\n{server}{}", client("a")));

    bed.write("server.hangs", "");
    bed.wait("the client to wait", |bed| bed.row("t/a")["waits_for"] == "t/server");
    assert_eq!(bed.row("t/a")["root_cause"]["path"], "t/server");
    assert!(!list(&bed).to_string().contains("parked"));

    repair(&bed, "server");
    bed.client_ok(&["restart", "--only", "server"]);
    bed.wait_until_up();
    bed.stop();
}

#[test]
fn an_unhealthy_server_with_three_clients_is_one_alert_and_one_recovery() {
    let server = checked(
        "server",
        "restart",
        "backoff = false\nlimit = { intensity = 100000, period = '1s' }",
    );
    let checker = checked("c", "restart", "after = ['server']").replace("c.hangs", "server.hangs");
    let bed = start(
        "",
        &format!(
            "id = 't'\norder = 'dependencies'\n{server}{}{}{checker}",
            client("a"),
            client("b")
        ),
    );
    bed.wait_until_up();

    bed.write("server.hangs", "");
    assert_eq!(message(&bed, "t/server")["severity"], "critical");
    assert!(bed.client_ok(&["why"]).starts_with("t/server "));

    repair(&bed, "server");
    message(&bed, "t/server is up again");
    assert_eq!(messages(&bed).len(), 2, "{}", bed.read("messages"));
    assert!(availability(&bed, "t/c")["down_ms"].as_u64() > Some(0));
    bed.stop();
}

#[test]
fn a_run_that_never_passes_its_check_is_downtime() {
    let mut bed = Bed::new();
    bed.write("writer.hangs", "");
    let writer = checked(
        "writer",
        "restart",
        "backoff = false\nlimit = { intensity = 100000, period = '1s' }",
    );
    bed.write("tree.toml", &format!("id = 't'\n{writer}"));
    bed.run(&["tree.toml"]);
    bed.wait_until_up();

    bed.wait("three runs", |bed| bed.row("t/writer")["restarts"].as_u64() > Some(2));
    let figures = availability(&bed, "t/writer");
    assert!(figures["ratio"].as_f64() < Some(0.2) && figures["interruptions"] == 1, "{figures}");

    repair(&bed, "writer");
    bed.wait("the recovery", |bed| availability(bed, "t/writer")["mttr_ms"].is_u64());
    bed.stop();
}

#[test]
fn a_problem_stays_open_until_a_check_has_passed_and_the_heading_says_so() {
    let db =
        checked("db", "report", "limit.intensity = 0").replace("misses = 2", "start_after = '1h'");
    let other = "[[child]]\nid = 'other'\ncommand = 'sleep 1000'\nlimit.intensity = 0\n";
    let bed = Bed::up(&format!("id = 't'\n{db}{other}"));
    let open = |bed: &Bed| list(bed)["problems"].as_array().map(Vec::len);
    for id in ["db", "other"] {
        bed.client_ok(&["signal", id, "KILL"]);
    }
    bed.wait("the problems", |bed| {
        bed.client_ok(&["events", "--json"]).matches("problem_opened").count() == 2
    });

    for id in ["db", "other"] {
        bed.client_ok(&["start", id]);
    }
    bed.wait("the service without a check to recover", |bed| open(bed) == Some(1));
    assert_eq!(list(&bed)["problems"][0]["path"], "t/db");
    assert!(bed.client_ok(&["status"]).contains("2 of 2 up (recovering)"));
    bed.stop();
}

#[test]
fn a_stopped_dependency_does_not_excuse_a_bug() {
    let lamp = "[[child]]\nid = 'lamp'\ncommand = 'sleep 1000'\n";
    let writer = "[[child]]\nid = 'writer'\ncommand = 'sleep 1000'\nafter = ['lamp']\n";
    let bed = Bed::up(&format!("id = 't'\norder = 'dependencies'\n{lamp}{writer}"));

    bed.client_ok(&["stop", "lamp"]);
    kill(bed.pid("t/writer"), libc::SIGILL);
    bed.wait("the problem", |bed| list(bed)["problems"][0]["next_step"] == "woodward start t/lamp");
    kill_the_daemon(&bed);
    assert_eq!(bed.row("t/writer")["condition"], "failed");
    bed.stop();
}

#[test]
fn a_crash_after_work_without_the_dependency_keeps_its_cause() {
    let lamp = "[[child]]\nid = 'lamp'\ncommand = 'sleep 1000'\n";
    let writer = "[[child]]\nid = 'writer'\ncommand = 'sleep 1000'\nafter = ['lamp']\n";
    let bed = Bed::up(&format!("id = 't'\norder = 'dependencies'\n{lamp}{writer}"));
    let planned = |bed: &Bed| availability(bed, "t/lamp")["planned_ms"].as_u64().unwrap_or(0);

    bed.client_ok(&["stop", "lamp"]);
    let before = planned(&bed);
    bed.wait("steady work without the lamp", |bed| planned(bed) > before + 11_000);
    kill(bed.pid("t/writer"), libc::SIGILL);
    bed.wait("the crash", |bed| bed.state("t/writer") == "waiting");

    bed.client_ok(&["start", "lamp"]);
    bed.wait("the restart", |bed| bed.state("t/writer") == "up");
    let row = bed.row("t/writer");
    assert!(row["reason"].to_string().contains("SIGILL"), "{row}");
    bed.stop();
}

#[test]
fn a_saved_stop_is_planned_time_after_the_next_start_too() {
    let mut bed = Bed::up(
        "id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'\n[[child]]\nid = 'lamp'\ncommand = 'sleep 1000'\n",
    );
    bed.client_ok(&["stop", "--save", "lamp"]);
    bed.client_ok(&["shutdown"]);
    bed.wait_for_exit();
    bed.run(&["tree.toml"]);
    bed.wait_until_up();

    let planned = |bed: &Bed| availability(bed, "t/lamp")["planned_ms"].as_u64();
    let before = planned(&bed);
    bed.wait("more planned time", |bed| planned(bed) > before);
    bed.stop();
}

#[test]
fn a_log_file_is_tried_again_although_its_service_prints_nothing_more() {
    let mut bed = Bed::new();
    let file = bed.path().join("a.log");
    std::fs::create_dir(&file).expect("it is in the way");
    bed.write("tree.toml", "id = 't'\n[[child]]\nid = 'a'\ncommand = ['sh', '-c', 'echo error; exec sleep 1000']\noutput.file = '${dir}/a.log'\n");
    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    bed.wait("the loss", |bed| bed.client_ok(&["events", "--json"]).contains("output_lost"));

    std::fs::remove_dir(&file).expect("it is empty");
    bed.wait("the retry", |bed| bed.client_ok(&["events", "--json"]).contains("output_back"));
    assert!(bed.read("a.log").contains("1 lines dropped"));
    bed.stop();
}

#[test]
fn the_exit_of_a_client_belongs_to_the_incident_of_its_unhealthy_server() {
    let server = checked("server", "report", "").replace("misses = 2", "misses = 1000");
    let bed = Bed::up(&format!(
        "id = 't'\norder = 'dependencies'\n{server}[[child]]\nid = 'a'\nafter = ['server']\ncommand = 'sleep 1000'\n"
    ));
    bed.write("server.hangs", "");
    wait_for_checks(&bed, "t/server", "failing", 1);

    kill(bed.pid("t/a"), libc::SIGKILL);
    bed.wait("the client to wait", |bed| bed.row("t/a")["waits_for"] == "t/server");
    repair(&bed, "server");
    bed.wait_until_up();

    let incidents = bed.client_ok(&["incidents"]);
    assert!(
        incidents.contains("t/server: its health check failed") && !incidents.contains("t/a:"),
        "{incidents}"
    );
    assert!(bed.client_ok(&["why", "a"]).contains("while t/server failed its health check"));
    bed.stop();
}

#[test]
fn the_runs_that_a_job_misses_during_one_stop_are_one_incident() {
    let job = "[[child]]\nid = 'job'\nkind = 'oneshot'\ncommand = 'true'\nschedule.every = '1s'\nafter = ['db']\n";
    let bed = Bed::up(&format!(
        "id = 't'\norder = 'dependencies'\n[[child]]\nid = 'db'\ncommand = 'sleep 1000'\n{job}"
    ));
    let misses = |bed: &Bed| bed.client_ok(&["events", "--json"]).matches("\"job_missed\"").count();

    bed.client_ok(&["stop", "db"]);
    let before = misses(&bed);
    bed.wait("three missed runs", |bed| misses(bed) >= before + 3);

    let found: Value =
        serde_json::from_str(&bed.client_ok(&["incidents", "--json"])).expect("it is JSON");
    let all = found["incidents"].as_array().expect("it is a list");
    assert_eq!(all.iter().filter(|it| it["kind"] == "operator").count(), 1, "{found}");
    bed.stop();
}

#[test]
fn a_restart_for_a_failed_check_is_not_blamed_on_a_dependency_that_is_back() {
    let lamp = "[[child]]\nid = 'lamp'\ncommand = 'sleep 1000'\n";
    let server = checked(
        "server",
        "restart",
        "after = ['lamp']\nbefore_start = 'rm -f ${dir}/server.hangs'",
    );
    let bed = Bed::up(&format!("id = 't'\nintensity = 5\norder = 'dependencies'\n{lamp}{server}"));
    let pid = bed.pid("t/server");

    bed.client_ok(&["restart", "lamp"]);
    bed.write("server.hangs", "");
    bed.wait("the restart", |bed| {
        bed.row("t/server")["pid"].as_i64().is_some_and(|now| now != i64::from(pid))
    });
    bed.wait_until_up();

    assert!(bed.client_ok(&["events", "--json"]).contains("dependency_down"));
    assert_eq!(bed.row("t/server")["cause"]["kind"], "unhealthy");
    let why = bed.client_ok(&["why", "server"]);
    assert!(why.starts_with("t/server was restarted because it failed its health check"), "{why}");
    assert!(!why.contains("lamp"), "{why}");
    bed.stop();
}

#[test]
fn a_probe_is_not_taken_for_a_background_process_of_its_service() {
    let bed = Bed::started(
        "id = 't'\n[[child]]\nid = 'a'\nlimit.intensity = 0\n\
         command = ['sh', '-c', 'until [ -e ${dir}/exit ]; do sleep 0.1; done']\n\
         ready = { exec = ['sh', '-c', 'touch ${dir}/probing; exec sleep 1000'], within = '1h' }\n",
    );
    bed.wait("the probe", |bed| bed.path().join("probing").exists());
    assert_eq!(bed.state("t/a"), "starting");

    bed.write("exit", "");
    bed.wait("the failed start", |bed| bed.state("t/a") == "parked");
    assert_eq!(bed.row("t/a")["cause"]["last"]["kind"], "exited_before_ready");
    bed.stop();
}
