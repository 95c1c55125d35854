//! Helpers that the tests of this program share.

use woodward::embed::{Control, Event, Events, Row, Task};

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

/// Runs a test on a runtime of its own, and fails it if it hangs.
pub fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let finished = runtime.block_on(async { tokio::time::timeout(wait::long_timeout(), test).await });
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
