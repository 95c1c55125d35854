//! Tests that a job or one-shot has succeeded only when its process group has finished.

use crate::support::bed::{Bed, is_alive};
use crate::support::daemon::kill_the_daemon;

/// Leaves a process in its group, which waits until the main process is gone and the file `go`
/// exists.
const WRITES_LATE: &str = "(while kill -0 $$ 2>/dev/null; do sleep 0.05; done; touch alone; \
                           until [ -e go ]; do sleep 0.05; done; echo complete >backup) & echo $! >pid";
const JOB: &str = "schedule = '2199-01-01'";

fn oneshot(script: &str, keys: &str) -> String {
    format!(
        "id = 't'\nvars.n = '1'\n[[child]]\nid = 'dump'\nkind = 'oneshot'\ncommand = ['sh', '-c', {script:?}]\n{keys}\n"
    )
}

fn wait_for_main_exit(bed: &Bed) {
    bed.wait("the main process to exit", |bed| bed.path().join("alone").exists());
}

fn wait_for_event(bed: &Bed, text: &str) {
    let events = |bed: &Bed| bed.client(&["events", "--json"]).stdout;
    bed.wait(text, |bed| String::from_utf8_lossy(&events(bed)).contains(text));
}

fn background_pid(bed: &Bed) -> i32 {
    bed.read("pid").trim().parse().expect("a PID")
}

fn run_job(script: &str, keys: &str) -> Bed {
    let bed = Bed::up(&oneshot(script, &format!("{JOB}\n{keys}")));
    bed.client_ok(&["start", "--no-wait", "dump"]);
    bed
}

#[test]
fn the_next_step_waits_for_the_process_group_even_across_daemons() {
    let migrate = "[[child]]\nid = 'migrate'\nkind = 'oneshot'\ncommand = 'cp backup seen'";
    for (script, keys) in [
        (WRITES_LATE.to_owned(), ""),
        (format!("{WRITES_LATE}; exit 3"), "success_exit_status = [3]\nstop.kill = 'group'"),
    ] {
        let bed = Bed::started(&oneshot(&script, &format!("{keys}\n{migrate}")));
        wait_for_main_exit(&bed);

        kill_the_daemon(&bed);
        bed.write("go", "");

        bed.wait("the migration", |bed| bed.state("t/migrate") == "done");
        assert_eq!(bed.read("seen"), "complete\n", "{keys}");
        bed.stop();
    }
}

#[test]
fn a_job_fails_if_its_process_group_outlasts_the_stop_timeout() {
    let report = "after_stop = ['sh', '-c', 'echo $SERVICE_RESULT >result']";
    let bed = run_job("sleep 1000 & echo $! >pid", &format!("shutdown = '300ms'\n{report}"));

    wait_for_event(&bed, "job_failed");

    wait_for_event(&bed, "was still running after the `shutdown` time of 300ms");
    assert!(!is_alive(background_pid(&bed)));
    assert_eq!(bed.read("result"), "timeout\n");
}

#[test]
fn a_new_daemon_knows_that_the_process_group_was_killed() {
    let hook = "after_stop = ['sh', '-c', 'touch hook; until [ -e go ]; do sleep 0.05; done']";
    let bed = run_job("sleep 1000 &", &format!("shutdown = '3s'\n{hook}"));
    bed.wait("the hook", |bed| bed.path().join("hook").exists());

    kill_the_daemon(&bed);
    bed.write("go", "");

    wait_for_event(&bed, "job_failed");
}

#[test]
fn the_wait_counts_toward_runtime_max() {
    let bed = run_job("sleep 1000 & echo $! >pid", "runtime_max = '1s'");

    wait_for_event(&bed, "job_failed");

    assert!(!is_alive(background_pid(&bed)));
}

#[test]
fn a_stop_signals_the_process_group_and_the_run_does_not_count() {
    let bed = Bed::started(&oneshot(WRITES_LATE, ""));
    wait_for_main_exit(&bed);

    bed.client_ok(&["stop", "dump"]);

    assert!(!is_alive(background_pid(&bed)));
    assert_eq!(bed.row("t/dump")["exit"], "SIGTERM");
}

#[test]
fn processes_that_have_left_the_group_get_a_moment_and_fail_nothing() {
    let script = "setsid sh -c 'sleep 0.5; echo sent >mail' & setsid sleep 1000 & echo $! >pid";
    let bed = Bed::up(&oneshot(script, "runtime_max = '4s'"));

    assert_eq!((bed.state("t/dump").as_str(), bed.read("mail").as_str()), ("done", "sent\n"));
    assert!(!is_alive(background_pid(&bed)));
    assert!(!bed.client_ok(&["events"]).contains("foreground"));
}

#[test]
fn nothing_waits_after_a_failure_or_with_kill_mode_process() {
    let failed = run_job("sleep 1000 & echo $! >pid; exit 1", "shutdown = '1h'");
    wait_for_event(&failed, "job_failed");
    assert!(!is_alive(background_pid(&failed)));

    let spared =
        Bed::up(&oneshot("sleep 1000 & echo $! >pid", "shutdown = '1h'\nstop.kill = 'process'"));
    assert_eq!(spared.state("t/dump"), "done");
    assert!(is_alive(background_pid(&spared)));
}

#[test]
fn an_apply_is_refused_if_the_process_group_of_an_early_step_is_killed() {
    let script = "[ ${n} = 1 ] || { sleep 1000 & }";
    let bed = Bed::up(&oneshot(script, "apply_first = true\nshutdown = '300ms'"));

    let output = bed.client(&["apply", "--var", "n=2"]);

    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && errors.contains("its process group"), "{output:?}");
}
