//! The program's code affects only its own child, however slow it is or whenever it panics.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Barrier, mpsc};
use std::time::Duration;

use woodward::embed::{
    Builder, ChildError, Restart, Running, Service, State, Supervisor, Task, check,
};

use crate::harness::{HOUR, WORKERS, finish, idle_task, multi_thread_tests, row_when, start};
use crate::wait;

multi_thread_tests![
    a_panic_in_a_destructor_affects_no_other_child,
    a_slow_destructor_delays_only_the_result_of_its_child,
    the_destructors_of_a_tree_have_run_when_it_has_finished,
    an_error_that_panics_when_it_is_shown_is_a_crash,
    a_blocked_runtime_does_not_fail_a_health_check,
    a_blocked_runtime_does_not_fail_a_start,
    a_check_that_blocks_the_runtime_itself_fails,
    a_flood_of_notifications_does_not_delay_a_restart,
];

/// Calls a function when it is dropped.
struct Guard(Box<dyn Fn() + Send + Sync>);

impl Drop for Guard {
    fn drop(&mut self) {
        (self.0)();
    }
}

/// Returns a temporary task that exits at once, and whose function calls `on_drop` when it is
/// dropped.
fn job(id: &str, on_drop: impl Fn() + Send + Sync + 'static) -> Task {
    let guard = Guard(Box::new(on_drop));
    let task = Task::new(id, move |_| {
        let _ = &guard;
        async { Ok(()) }
    });
    task.restart(Restart::Temporary)
}

fn driver() -> Service {
    Service::new("driver", ["sleep", "1000"])
}

async fn crash_driver(running: &Running) {
    let pid = running.status().row("t/driver").and_then(|row| row.pid).expect("it runs");
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::SIGKILL)
        .expect("it runs");
    row_when(running, "t/driver", |row| row.state == State::Up && row.pid != Some(pid)).await;
}

/// Blocks all threads of the runtime until the returned function is called.
fn block_runtime() -> impl FnOnce() {
    let barrier = Arc::new(Barrier::new(WORKERS + 1));
    for _ in 0..WORKERS {
        let barrier = barrier.clone();
        tokio::spawn(async move {
            barrier.wait();
            barrier.wait();
        });
    }
    barrier.wait();
    move || _ = barrier.wait()
}

async fn a_panic_in_a_destructor_affects_no_other_child() {
    let running = start(Supervisor::new("t")).await;
    let other = running.spawn_child("t", idle_task("other")).await.expect("it starts");
    let broken = |id| job(id, || panic!("a fault on purpose"));

    assert_eq!(
        running.spawn_child("t", broken("job")).await.expect("it starts").wait().await,
        Ok(())
    );
    running.start_child("t", broken("other")).await.expect_err("the ID is taken");

    let guard = Guard(Box::new(|| panic!("a fault on purpose")));
    let checked = idle_task("checked").health(check(move || {
        let _ = &guard;
        async { Ok::<(), String>(()) }
    }));
    running.start_child("t", checked).await.expect("it starts");
    running.remove_child("checked").await.expect("it is removed");

    assert_eq!(running.status().row("t/other").map(|row| row.state), Some(State::Up));
    finish(running).await;
    assert!(matches!(other.wait().await, Err(ChildError::Stopped { .. })));
}

async fn a_slow_destructor_delays_only_the_result_of_its_child() {
    let running = start(Supervisor::new("t").child(driver())).await;
    let shutter = Arc::new(Barrier::new(2));
    let closing = shutter.clone();
    let slow = job("job", move || (0..2).for_each(|_| _ = closing.wait()));

    let slow = running.spawn_child("t", slow).await.expect("it starts");
    shutter.wait();
    let result = tokio::spawn(async move { slow.wait().await });

    crash_driver(&running).await;
    assert_eq!(
        running.spawn_child("t", job("next", || ())).await.expect("it starts").wait().await,
        Ok(())
    );
    assert!(!result.is_finished());

    shutter.wait();
    assert_eq!(result.await.expect("no panic"), Ok(()));
    finish(running).await;
}

async fn the_destructors_of_a_tree_have_run_when_it_has_finished() {
    let is_closed = Arc::new(AtomicBool::new(false));
    let closed = is_closed.clone();
    let slow = job("job", move || {
        std::thread::sleep(Duration::from_millis(200));
        closed.store(true, SeqCst);
    });
    let running = start(
        Supervisor::new("t").child(slow).child(job("broken", || panic!("a fault on purpose"))),
    )
    .await;

    let _control = running.control();
    finish(running).await;
    assert!(is_closed.load(SeqCst));
}

async fn an_error_that_panics_when_it_is_shown_is_a_crash() {
    #[derive(Debug)]
    struct Broken;
    impl std::error::Error for Broken {}
    impl fmt::Display for Broken {
        fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
            panic!("a fault on purpose")
        }
    }

    let running = start(Supervisor::new("t")).await;
    let job = Task::new("job", |_| async { Err(Broken.into()) }).restart(Restart::Temporary);
    let error =
        running.spawn_child("t", job).await.expect("it starts").wait().await.expect_err("it fails");
    assert_eq!(error.to_string(), "t/job failed: panicked: a fault on purpose");
    finish(running).await;
}

async fn a_blocked_runtime_does_not_fail_a_health_check() {
    // The check spans two polls, so that the runtime can also be blocked in its middle.
    let ping = check(|| async {
        tokio::task::yield_now().await;
        Ok::<(), String>(())
    });
    let short = Duration::from_millis(100);
    let checked = driver().health(ping.every(short).timeout(2 * short).misses(2));
    let running = start(Supervisor::new("t").intensity(0, HOUR).child(checked)).await;
    let health = || running.status().row("t/driver").and_then(|row| row.health.clone());

    let unblock = block_runtime();
    let mut times = std::collections::HashSet::new();
    wait::until("six checks without an answer", || {
        let failure = health().and_then(|health| health.now().last_failure);
        let unanswered = failure
            .filter(|it| it.text == "not checked: the async runtime of this program is blocked");
        times.extend(unanswered.map(|failure| failure.at));
        times.len() >= 6
    });
    unblock();

    assert_eq!(
        running.status().row("t/driver").map(|row| (row.state, row.restarts)),
        Some((State::Up, 0))
    );
    finish(running).await;
}

async fn a_blocked_runtime_does_not_fail_a_start() {
    // The service must be launched in this time, even on a busy machine.
    let within = Duration::from_secs(5);
    let tree = Supervisor::new("t")
        .child(driver().ready(check(|| async { Ok::<(), String>(()) }), within));

    let unblock = block_runtime();
    let running = Builder::new(tree).start().await.expect("the tree starts");
    std::thread::sleep(within + Duration::from_millis(500));
    unblock();

    assert!(running.ready().await);
    finish(running).await;
}

async fn a_check_that_blocks_the_runtime_itself_fails() {
    let (device, hang) = mpsc::channel::<()>();
    let hang = std::sync::Mutex::new(hang);
    let ping = check(move || {
        let _ = hang.lock().expect("no panic").recv();
        async { Ok::<(), String>(()) }
    });
    let short = Duration::from_millis(100);
    let checked = driver().health(ping.every(short).timeout(short).misses(WORKERS as u32 + 2));
    let running =
        Builder::new(Supervisor::new("t").intensity(1000, HOUR).child(checked)).start().await;
    let running = running.expect("the tree starts");

    row_when(&running, "t/driver", |row| row.restarts > 0).await;
    drop(device);
    running.stop().await.expect("the tree stops");
}

async fn a_flood_of_notifications_does_not_delay_a_restart() {
    static IS_OVER: AtomicBool = AtomicBool::new(false);
    static FRAMES: AtomicU32 = AtomicU32::new(0);
    let flood = Task::thread("flood", |task| {
        while !IS_OVER.load(SeqCst) {
            task.ready();
            task.alive();
            task.status(FRAMES.fetch_add(1, SeqCst).to_string());
        }
        task.status("idle");
        while !task.wait_for_stop(Duration::from_millis(100)) {
            task.alive();
        }
        Ok(())
    });
    let running =
        start(Supervisor::new("t").child(driver()).child(flood.notifies(HOUR).watchdog(HOUR)))
            .await;

    wait::until("the flood", || FRAMES.load(SeqCst) > 100_000);
    crash_driver(&running).await;
    IS_OVER.store(true, SeqCst);

    row_when(&running, "t/flood", |row| row.status_text.as_deref() == Some("idle")).await;
    finish(running).await;
}
