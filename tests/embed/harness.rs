//! Helpers that the tests of this program share.

use std::time::Duration;

use tokio::runtime::Runtime;
use woodward::embed::{Builder, Control, Event, Events, Row, Running, Supervisor, Task};

use crate::wait;

/// The name and the function of a test.
pub type Test = (&'static str, fn());

/// Lists async functions as tests.
macro_rules! tests {
    ($($name:ident),* $(,)?) => {
        pub const TESTS: &[$crate::harness::Test] =
            &[$((stringify!($name), || $crate::harness::run($name()))),*];
    };
}
pub(crate) use tests;

/// Like `tests!`, for the multi-thread runtime.
macro_rules! multi_thread_tests {
    ($($name:ident),* $(,)?) => {
        pub const TESTS: &[$crate::harness::Test] =
            &[$((stringify!($name), || $crate::harness::run_multi_thread($name()))),*];
    };
}
pub(crate) use multi_thread_tests;

/// The number of threads of the multi-thread runtime.
pub const WORKERS: usize = 2;

pub const HOUR: Duration = Duration::from_secs(3600);

pub fn multi_thread_runtime() -> Runtime {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKERS)
        .enable_all()
        .build()
        .expect("a runtime")
}

/// Like [`run`], on the multi-thread runtime. The test itself occupies none of its threads.
pub fn run_multi_thread(test: impl Future<Output = ()>) {
    let runtime = multi_thread_runtime();
    let finished =
        runtime.block_on(async { tokio::time::timeout(wait::long_timeout(), test).await });
    // A failed test may have left a thread blocked.
    runtime.shutdown_background();
    finished.expect("the test finishes in time");
}

/// Starts a tree, and waits until it is ready.
pub async fn start(tree: Supervisor) -> Running {
    let running = Builder::new(tree).start().await.expect("the tree starts");
    assert!(running.ready().await);
    running
}

/// Stops a tree, which must have had no failure.
pub async fn finish(running: Running) {
    running.shut_down();
    running.finish().await.expect("the tree stops cleanly");
}

/// Returns a seeded function that picks a number below its argument.
pub fn random(seed: usize) -> impl FnMut(usize) -> usize {
    let mut state = seed as u64;
    move |limit| {
        state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (state >> 33) as usize % limit
    }
}

/// Runs a test on a runtime of its own, and fails it if it hangs.
pub fn run(test: impl Future<Output = ()>) {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let finished =
        runtime.block_on(async { tokio::time::timeout(wait::long_timeout(), test).await });
    finished.expect("the test finishes in time");
}

/// Returns a task that runs until it is requested to stop.
pub fn idle_task(id: &str) -> Task {
    Task::new(id, |task| async move {
        task.stopped().await;
        Ok(())
    })
}

/// Waits until the row of `path` meets a condition, and returns it.
pub async fn row_when(control: &Control, path: &str, condition: impl Fn(&Row) -> bool) -> Row {
    let mut statuses = control.statuses();
    loop {
        if let Some(row) = statuses.next().await.row(path).filter(|row| condition(row)) {
            return row.clone();
        }
    }
}

/// Waits for the next event of this path and kind.
pub async fn next_event(events: &mut Events, path: &str, kind: &str) -> Event {
    loop {
        let event = events.next().await.unwrap_or_else(|| panic!("no `{kind}` event of {path}"));
        if event.path == path && event.kind == kind {
            return Event::clone(&event);
        }
    }
}
