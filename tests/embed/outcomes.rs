//! A stop does not overwrite an outcome, and a failure comes with its reason.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use woodward::embed::details::{ChildError, Exhausted, JobError, Output, TreeEnd};
use woodward::embed::{
    Builder, Job, Probe, Restart, Service, Shutdown, State, Supervisor, Task, check,
};

use crate::ending::shell;
use crate::harness::{HOUR, finish, idle_task, multi_thread_tests, next_event, row_when, start};

multi_thread_tests![
    outcome_of_a_tree_that_gives_up_survives_every_way_of_ending_it,
    outcome_of_a_parked_root_is_a_failure,
    outcome_of_a_job_reaches_its_caller_during_a_stop,
    outcome_of_the_work_is_a_failure_unless_the_stop_has_interrupted_it,
    outcome_of_an_aborted_temporary_child_does_not_fail_the_tree,
    outcome_of_a_job_that_leaves_a_thread_counts_until_the_thread_returns,
    outcome_of_a_failed_process_has_its_last_output,
    outcome_of_an_unhealthy_or_killed_process_has_its_last_output,
    outcome_of_a_stopped_child_names_its_panic_or_its_timeout,
    outcome_of_a_clean_stop_is_no_open_incident,
];

async fn outcome_of_a_tree_that_gives_up_survives_every_way_of_ending_it() {
    for way in ["finish", "finish_after", "stop", "stop_child"] {
        for (is_nested, is_at_start) in [(false, false), (false, true), (true, false), (true, true)]
        {
            let (fault, close) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
            let (fails, closes) = (fault.clone(), close.clone());
            let dome = Task::new("dome", move |task| {
                let closes = closes.clone();
                async move {
                    task.stopped().await;
                    closes.notified().await;
                    Ok(())
                }
            });
            let driver = Task::new("driver", move |_| {
                let fails = fails.clone();
                async move {
                    fails.notified().await;
                    Err("stalled".into())
                }
            });

            let driver = if is_at_start { driver.notifies(HOUR) } else { driver };
            let supervisor = |id| Supervisor::new(id).intensity(0, HOUR);
            let devices =
                |id| supervisor(id).child(dome.shutdown(Shutdown::Infinity)).child(driver);
            let (tree, path) = if is_nested {
                (supervisor("t").child(devices("s")), "t/s")
            } else {
                (devices("t"), "t")
            };

            let running = Builder::new(tree).start().await.expect("the tree starts");
            let (control, mut events) = (running.control(), running.events());
            fault.notify_one();
            next_event(&mut events, path, "stopping").await;

            // The dome closes only when the request has arrived.
            let close = async {
                next_event(&mut events, "t", "asked").await;
                close.notify_one();
            };
            let end = async {
                match way {
                    "stop" => return assert_eq!(running.stop().await, Ok(TreeEnd::GaveUp)),
                    "stop_child" => drop(control.stop_child("t").await),
                    "finish_after" => {}
                    _ => control.shut_down(),
                }
                let error = match way {
                    "finish" => running.finish().await.err().map(|error| error.to_string()),
                    _ => running
                        .finish_after(async { Ok(()) })
                        .await
                        .err()
                        .map(|error| error.to_string()),
                };

                let error = error.unwrap_or_default();
                let is_named = error.starts_with(&format!("t gave up: {path}/driver: "));
                assert!(
                    is_named && error.contains("stalled"),
                    "{way}, {is_nested}, {is_at_start}: {error}"
                );
            };
            tokio::join!(close, end);
        }
    }
}

async fn outcome_of_a_parked_root_is_a_failure() {
    let driver = Task::new("driver", |_| async { Err("stalled".into()) });
    let tree = Supervisor::new("t").exhausted(Exhausted::Park).child(driver);
    let running = Builder::new(tree).start().await.expect("the tree starts");
    row_when(&running, "t", |row| row.state == State::Parked).await;

    running.shut_down();
    let error = running.finish().await.expect_err("the root has given up").to_string();
    assert!(error.starts_with("t gave up: t/driver: stalled"), "{error}");
}

/// Returns a job that stops its tree, and then returns `result`.
fn interrupted_job(result: Result<u32, &'static str>) -> Job<u32> {
    let job = Job::new("job", move |task| async move {
        task.control().shut_down();
        task.stopped().await;
        Ok(result?)
    });
    job.with(|task| task.shutdown(Shutdown::Infinity))
}

async fn outcome_of_a_job_reaches_its_caller_during_a_stop() {
    // With `notifies`, the stop overtakes the job's start.
    for notifies in [false, true] {
        let running = start(Supervisor::new("t")).await;
        let control = running.control();
        let job =
            interrupted_job(Ok(17)).with(|task| if notifies { task.notifies(HOUR) } else { task });

        let mut result = None;
        let work = async {
            result = Some(control.run_job("t", job).await);
            // Work that ignores the end of its tree must not keep the program from exiting.
            loop {
                control
                    .run_job("t", Job::new("late", |_| async { Ok(()) }))
                    .await
                    .expect_err("too late");
            }
        };
        running.finish_after(work).await.expect("the tree stops cleanly");

        let error = result.expect("the work has got the result").expect_err("the job was stopped");
        assert!(matches!(error, JobError::Child(ChildError::Stopped { .. })), "{error}");
        let error = error.into_value::<String>().expect_err("the value has another type");
        assert_eq!(error.clone().into_value(), Ok(17_u32));
        assert!(error.into_value::<u32>().is_err());
    }
}

async fn outcome_of_the_work_is_a_failure_unless_the_stop_has_interrupted_it() {
    for is_own_error in [false, true] {
        let running = start(Supervisor::new("t")).await;
        let control = running.control();
        let work = async {
            let error =
                control.run_job("t", interrupted_job(Err("no frame"))).await.expect_err("it fails");
            assert_eq!(error.to_string(), "t/job was stopped before it completed: no frame");
            Err(if is_own_error { "the disk is full".into() } else { error.into() })
        };

        let error = running.finish_after(work).await.err().map(|error| error.to_string());
        assert_eq!(error.as_deref(), is_own_error.then_some("the disk is full"));
    }

    let running = start(Supervisor::new("t")).await;
    let control = running.control();
    let error = running.finish_after(async { Ok(control.restart("dome").await?) }).await;
    assert!(error.expect_err("no stop has caused this refusal").work.is_some());
}

async fn outcome_of_an_aborted_temporary_child_does_not_fail_the_tree() {
    for (restart, is_removed) in
        [(Restart::Temporary, true), (Restart::Temporary, false), (Restart::Permanent, true)]
    {
        let running = start(Supervisor::new("t")).await;
        let deaf = Task::new("deaf", |_| std::future::pending())
            .shutdown(Shutdown::Time(Duration::from_millis(1)));
        running.spawn_child("t", deaf.restart(restart)).await.expect("it starts");
        if is_removed {
            running.remove_child("deaf").await.expect("it is removed");
            assert_eq!(running.failed_stops().len(), 1);
        }

        running.shut_down();
        let is_excused = restart == Restart::Temporary && is_removed;
        assert_eq!(running.finish().await.is_ok(), is_excused, "{restart:?}, {is_removed}");
    }
}

async fn outcome_of_a_job_that_leaves_a_thread_counts_until_the_thread_returns() {
    let running = start(Supervisor::new("t")).await;
    let (begin, begun) = oneshot::channel();
    let (release, released) = std::sync::mpsc::channel::<()>();
    let job = Job::new("job", |task| async move {
        Ok(task.blocking(move || begin.send(()).is_ok() && released.recv().is_ok()).await?)
    });

    let abort = async {
        begun.await.expect("the thread begins");
        running.remove_child("t/job").await.expect_err("the thread has not returned");
    };
    let job = job.with(|task| task.shutdown(Shutdown::Time(Duration::from_millis(1))));
    let (result, ()) = tokio::join!(running.run_job("t", job), abort);
    assert!(result.is_err());
    assert_eq!(running.failed_stops().len(), 1);

    drop(release);
    crate::wait::until("the thread to return", || running.failed_stops().is_empty());
    finish(running).await;
}

async fn outcome_of_a_failed_process_has_its_last_output() {
    const OUTPUT: &str = "; last output: homing | no such device";
    let driver =
        || Service::new("driver", shell("echo homing; echo; echo no such device >&2; exit 3"));
    let unready = || driver().ready(Probe::Log("homed".to_owned()), HOUR);

    for (driver, kind) in [(driver(), "ended"), (unready(), "start_failed")] {
        let mut builder =
            Builder::new(Supervisor::new("t").child(Supervisor::new("s").child(driver)));
        let mut events = builder.events();
        let error = match builder.start().await {
            Ok(running) => running.finish().await.expect_err("the tree gives up").to_string(),
            Err(error) => error.to_string(),
        };
        assert!(error.contains("t/s/driver") && error.ends_with(OUTPUT), "{error}");

        let text = next_event(&mut events, "t/s/driver", kind).await.text;
        assert_eq!(text.find(OUTPUT), Some(text.len() - OUTPUT.len()), "{text}");
    }

    let running = start(Supervisor::new("t").child(idle_task("a"))).await;
    let refused = running.spawn_child("t", unready()).await.expect_err("it does not start");
    assert!(refused.why.ends_with(OUTPUT), "{refused}");

    for (output, expected) in [(Output::Auto, OUTPUT), (Output::Null, "")] {
        let driver = driver().restart(Restart::Temporary).plan(|plan| plan.output = output);
        let error = running.spawn_child("t", driver).await.expect("it starts").wait().await;
        assert_eq!(
            error.expect_err("it fails").to_string(),
            format!("t/driver failed: exit 3{expected}")
        );
    }

    let script = "trap 'echo jammed; exit 3' TERM; echo open; while :; do sleep 1 & wait; done";
    let dome = Service::new("dome", shell(script)).ready(Probe::Log("open".to_owned()), HOUR);
    running.spawn_child("t", dome.shutdown(Shutdown::Infinity)).await.expect("it starts");
    let error = running.finish_after(async { Ok(()) }).await.expect_err("the dome is jammed");
    assert_eq!(
        error.to_string(),
        "t/dome did not stop cleanly: exit 3; last output: open | jammed"
    );
}

async fn outcome_of_an_unhealthy_or_killed_process_has_its_last_output() {
    const OUTPUT: &str = "; last output: usb is slow";
    let soon = Duration::from_millis(10);
    let driver = |trap: &str| {
        let script = format!("{trap} echo usb is slow; exec sleep 1000");
        Service::new("driver", shell(&script)).ready(Probe::Log("slow".to_owned()), HOUR)
    };

    let unhealthy = driver("").health(check(|| async { Err("no answer") }).every(soon).misses(1));
    let deaf = driver("trap '' TERM;").shutdown(Shutdown::Time(soon));
    for (driver, is_stopped, cause) in
        [(unhealthy, false, "health: "), (deaf, true, "it was killed")]
    {
        let mut builder = Builder::new(Supervisor::new("t").intensity(0, HOUR).child(driver));
        let mut events = builder.events();
        let running = builder.start().await.expect("the tree starts");
        if is_stopped {
            assert!(running.ready().await);
            running.shut_down();
        }

        let error = running.finish().await.expect_err("the driver fails").to_string();
        assert!(error.contains(cause) && error.ends_with(OUTPUT), "{error}");
        let text = next_event(&mut events, "t/driver", "ended").await.text;
        assert!(text.ends_with(OUTPUT), "{text}");
    }
}

async fn outcome_of_a_stopped_child_names_its_panic_or_its_timeout() {
    let panics = Task::new("job", |task| async move {
        task.stopped().await;
        panic!("the shutter is jammed")
    });
    let deaf = Task::new("job", |_| std::future::pending());

    let running = start(Supervisor::new("t")).await;
    for (task, shutdown, why) in [
        (panics, Shutdown::Infinity, "the shutter is jammed"),
        (
            deaf,
            Shutdown::Time(Duration::from_millis(1)),
            "it was killed (its shutdown timeout is 1ms)",
        ),
    ] {
        let task = task.restart(Restart::Temporary).shutdown(shutdown);
        let child = running.spawn_child("t", task).await.expect("it starts");
        running.remove_child("job").await.expect("it is removed");

        let error = child.wait().await.expect_err("it was stopped").to_string();
        assert!(
            error.starts_with("t/job was stopped before it completed: ") && error.contains(why),
            "{error}"
        );
    }
    finish(running).await;
}

async fn outcome_of_a_clean_stop_is_no_open_incident() {
    // Without default features, the program has no `incidents` command.
    if !cfg!(feature = "full") {
        return;
    }
    let history = tempfile::tempdir().expect("a directory");
    let tree =
        Supervisor::new("t").child(Service::new("a", ["sleep", "1000"])).child(idle_task("b"));
    let running =
        Builder::new(tree).history(history.path()).start().await.expect("the tree starts");
    assert!(running.ready().await);
    finish(running).await;

    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_woodward"));
    command.args(["incidents", "--json", "--state"]).arg(history.path());
    command
        .env("WOODWARD_SOCKET", history.path().join("none"))
        .env("WOODWARD_SETTINGS", "/dev/null");
    let output = command.output().expect("woodward runs");

    let answer: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let outcomes: Vec<_> =
        answer["incidents"].as_array().expect("a list").iter().map(|it| &it["outcome"]).collect();
    assert_eq!(outcomes, ["done"], "{answer}");
}
