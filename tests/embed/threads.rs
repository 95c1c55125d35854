//! Tasks that make blocking calls.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Barrier};
use std::time::Duration;

use woodward::embed::{Builder, Running, Shutdown, StopFailure, Supervisor, Task};

use crate::harness::{next_event, row_when, tests};
use crate::wait;

tests![
    a_thread_reports_readiness_notices_a_stop_and_crashes_with_its_panic,
    a_hung_thread_escalates_and_its_device_is_opened_once,
    a_start_waits_for_the_blocking_call_of_an_abandoned_run,
];

async fn start(child: Task) -> Running {
    let tree = Supervisor::new("t").intensity(1, Duration::from_secs(3600));
    let running =
        Builder::new(tree.child(child.notifies(wait::timeout()))).start().await.expect("started");
    assert!(running.ready().await);
    running
}

async fn a_thread_reports_readiness_notices_a_stop_and_crashes_with_its_panic() {
    let running = start(Task::thread("encoder", |task| {
        assert!(!task.wait_for_stop(Duration::from_millis(1)));
        task.ready();
        assert!(task.wait_for_stop(Duration::MAX) && task.is_stopping());
        panic!("a fault on purpose");
    }))
    .await;

    running.restart("encoder").await.expect("it restarts");
    assert_eq!(running.failed_stops(), [], "a new start clears the failure");

    running.shut_down();
    let error = running.finish().await.expect_err("the thread panics");
    assert_eq!(error.to_string(), "t/encoder did not stop cleanly: panicked: a fault on purpose");
}

async fn a_hung_thread_escalates_and_its_device_is_opened_once() {
    static OPENED: AtomicU32 = AtomicU32::new(0);
    let encoder = Task::thread("encoder", |_| {
        OPENED.fetch_add(1, SeqCst);
        loop {
            std::thread::park();
        }
    });
    let encoder = encoder
        .watchdog(Duration::from_secs(1))
        .shutdown(Shutdown::Time(Duration::from_millis(10)));
    let tree = Supervisor::new("t").intensity(1, Duration::from_secs(3600)).child(encoder);

    let error =
        Builder::new(tree).start().await.expect("started").finish().await.expect_err("it gives up");
    let cause = error.tree.expect("it gives up").to_string();
    assert!(cause.contains("the thread of its previous run has not returned"), "{cause}");
    assert_eq!(error.failed_stops[0].cause, StopFailure::Abandoned);
    assert_eq!(OPENED.load(SeqCst), 1);
}

async fn a_start_waits_for_the_blocking_call_of_an_abandoned_run() {
    static OPENED: AtomicU32 = AtomicU32::new(0);
    let answer = Arc::new(Barrier::new(2));
    let device = answer.clone();
    let encoder = Task::new("encoder", move |task| {
        let device = device.clone();
        let context = task.clone();
        let read = move || {
            let is_first = OPENED.fetch_add(1, SeqCst) == 0;
            context.ready();
            if is_first { device.wait().is_leader() } else { context.wait_for_stop(Duration::MAX) }
        };
        async move {
            tokio::select! {
                _ = task.blocking(read) => Ok(()),
                () = task.stopped() => Ok(()),
            }
        }
    });
    let running = start(encoder.shutdown(Shutdown::BrutalKill)).await;
    let mut events = running.events();

    let refused = running.stop_child("encoder").await.expect_err("the call hangs");
    assert_eq!(refused.why, "the thread of t/encoder has not returned");
    next_event(&mut events, "t/encoder", "blocked").await;

    let release = async {
        row_when(&running, "t/encoder", |row| row.status_text.is_some()).await;
        assert_eq!(OPENED.load(SeqCst), 1);
        answer.wait();
    };
    tokio::join!(running.start_child_again("encoder"), release).0.expect("it starts");
    assert_eq!(OPENED.load(SeqCst), 2);

    running.shut_down();
    running.finish().await.expect("a child with BrutalKill is meant to be killed");
}
