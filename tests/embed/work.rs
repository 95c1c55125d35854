//! What becomes of the work of `finish_after` at a stop, and of the tree when that work panics.

use std::future::pending;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use woodward::embed::details::JobError;
use woodward::embed::{
    ActorHandle, Builder, Control, Job, Outcome, Service, Shutdown, Supervisor, Task, check,
};

use crate::harness::{HOUR, finish, idle_task, row_when, start, tests};

tests![
    work_that_panics_stops_the_tree_first,
    work_that_panics_leaves_outliving_services_running,
    work_finishes_with_the_results_of_a_stop,
    work_that_has_moved_on_is_dropped_without_a_warning,
    work_that_fails_or_hangs_after_the_stop_causes_only_a_warning,
    work_may_hide_the_type_of_an_interruption,
    work_that_ends_during_a_shutdown_is_not_reported_as_cut,
];

/// Runs a job that stops the tree and then returns a frame.
async fn last_frame(control: &Control) -> Result<u32, JobError> {
    let job = Job::new("last", |task| async move {
        task.control().shut_down();
        task.stopped().await;
        Ok(17)
    });
    control.run_job("t", job.with(|task| task.shutdown(Shutdown::Infinity))).await
}

/// Stands for a write that takes longer than the stop.
async fn save(control: &Control) {
    let mut statuses = control.statuses();
    while statuses.changed().await.is_some() {}
    tokio::time::sleep(Duration::from_millis(50)).await;
}

/// The embedding program of the tests that read standard error.
pub async fn program(way: &str) {
    if way == "devices" {
        return crate::guide::extended_program().await;
    }
    let running = start(Supervisor::new("t")).await;
    let control = running.control();
    let work = async {
        if way == "other task" {
            let control = control.clone();
            tokio::spawn(async move { last_frame(&control).await });
        } else {
            last_frame(&control).await.expect_err("it is stopped");
            save(&control).await;
        }

        match way {
            "ready" => assert!(control.ready().await),
            "restart" => control.restart("t").await.expect("it never returns"),
            "job" => assert!(last_frame(&control).await.is_ok()),
            "actor" => ActorHandle::<()>::new().send((), HOUR).await?,
            "error" => return Err("the disk is full".into()),
            _ => {}
        }
        pending::<Outcome>().await
    };
    running.finish_after(work).await.expect("the stop is clean");
}

/// Runs [`program`], which must succeed, and returns its standard error.
pub fn errors_of_program(way: &str) -> String {
    let directory = tempfile::tempdir().expect("a directory");
    let mut command = Command::new(std::env::current_exe().expect("this program"));
    let output = command.args(["work", way]).current_dir(&directory).output().expect("it runs");
    assert!(output.status.success(), "{way}: {output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

async fn work_that_panics_stops_the_tree_first() {
    let is_closed = Arc::new(AtomicBool::new(false));
    let closed = is_closed.clone();
    let dome = Task::new("dome", move |task| {
        let closed = closed.clone();
        async move {
            task.stopped().await;
            tokio::time::sleep(Duration::from_millis(50)).await;
            closed.store(true, SeqCst);
            Ok(())
        }
    });
    let running = start(Supervisor::new("t").child(dome.shutdown(Shutdown::Infinity))).await;

    let finished = running.finish_after(async { panic!("on purpose") });
    // Released programs may rely on these traits.
    let _: &(dyn Send + Sync) = &finished;
    let panic = tokio::spawn(finished).await.expect_err("the panic is resumed").into_panic();
    assert_eq!(panic.downcast_ref::<&str>(), Some(&"on purpose"));
    assert!(is_closed.load(SeqCst));
}

async fn work_that_panics_leaves_outliving_services_running() {
    let directory = tempfile::tempdir().expect("a directory");
    let tree = Supervisor::new("t").child(Service::new("a", ["sleep", "1000"]));
    let start = || Builder::new(tree.clone()).outlive(directory.path()).start();

    let running = start().await.expect("it starts");
    let before = row_when(&running, "t/a", |row| row.pid.is_some()).await.pid;
    tokio::spawn(running.finish_after(async { panic!("on purpose") }))
        .await
        .expect_err("it panics");

    let running = start().await.expect("it takes over");
    let after = row_when(&running, "t/a", |row| row.pid.is_some()).await.pid;
    finish(running).await;
    assert_eq!(before, after);
}

async fn work_finishes_with_the_results_of_a_stop() {
    let running = start(Supervisor::new("t")).await;
    let control = running.control();

    // One camera calls the tree again while the other one is still saving.
    let mut saved = None;
    let quick = async {
        let job = Job::new("other", |task| async move {
            task.stopped().await;
            Ok(())
        });
        control.run_job("t", job).await.expect_err("it is stopped");
        let _ = control.ready().await;
    };
    let slow = async {
        row_when(&control, "t/other", |row| row.state == woodward::embed::State::Up).await;
        let frame = last_frame(&control).await.or_else(JobError::into_value);
        save(&control).await;
        saved = frame.ok();
    };
    let work = async {
        tokio::join!(quick, slow);
        Ok(())
    };
    running.finish_after(work).await.expect("the stop is clean");
    assert_eq!(saved, Some(17));
}

async fn work_that_has_moved_on_is_dropped_without_a_warning() {
    for way in ["other task", "ready", "restart", "job", "actor"] {
        assert_eq!(errors_of_program(way), "", "{way}");
    }
}

async fn work_that_fails_or_hangs_after_the_stop_causes_only_a_warning() {
    for (way, what) in [("error", "failed: the disk is full"), ("hang", "was cut off")] {
        let expected = format!(
            "warning: t has stopped, and the work that had received a job's result {what}\n"
        );
        assert_eq!(errors_of_program(way), expected);
    }
}

async fn work_may_hide_the_type_of_an_interruption() {
    /// Like a boxed `anyhow::Error`, this has the inner error neither as its type nor as its
    /// source.
    #[derive(Debug, thiserror::Error)]
    #[error(transparent)]
    struct Opaque(Box<dyn std::error::Error + Send + Sync>);

    for way in ["job", "hold", "spawn"] {
        let (release, released) = tokio::sync::watch::channel(());
        let dome = Task::new("dome", move |_| {
            let mut released = released.clone();
            async move { released.changed().await.or(Ok(())) }
        });
        let dome = dome.shutdown(Shutdown::Infinity).restart(woodward::embed::Restart::Transient);
        let running = start(Supervisor::new("t").child(dome).child(Supervisor::new("s"))).await;

        let control = running.control();
        let work = async move {
            // The tree keeps stopping until the work has ended.
            let _release = release;
            let job = Job::new("job", |task| async move {
                task.control().shut_down();
                task.stopped().await;
                Ok(())
            });
            let stopped = control.run_job("s", job).await.expect_err("it is stopped");
            let error = Opaque(match way {
                "job" => stopped.into(),
                "hold" => control.hold("t/s/none", None).await.expect_err("it is refused").into(),
                _ => control
                    .spawn_child("s", idle_task("late"))
                    .await
                    .expect_err("it is refused")
                    .into(),
            });
            Err(error.into())
        };
        running.finish_after(work).await.expect(way);
    }
}

async fn work_that_ends_during_a_shutdown_is_not_reported_as_cut() {
    for stays_busy in [false, true] {
        let is_busy = Arc::new(AtomicBool::new(true));
        let (probed, mut probes) = tokio::sync::mpsc::unbounded_channel();
        let busy = is_busy.clone();
        let is_exposing = check(move || {
            let answer = if busy.load(SeqCst) { Ok(()) } else { Err("idle") };
            let _ = probed.send(());
            async move { answer }
        });
        let camera = idle_task("camera").busy(is_exposing, HOUR).shutdown(Shutdown::Infinity);
        let running = start(Supervisor::new("t").child(camera)).await;

        // The first answer has arrived when the second probe begins.
        probes.recv().await;
        probes.recv().await;
        let mut events = running.events();
        is_busy.store(stays_busy, SeqCst);
        // A probe counts as fresh if it began in the same millisecond as the shutdown.
        tokio::time::sleep(Duration::from_millis(5)).await;
        finish(running).await;

        let mut is_cut = false;
        while let Some(event) = events.next().await {
            is_cut |= event.kind == "work_cut";
        }
        assert_eq!(is_cut, stays_busy);
    }
}
