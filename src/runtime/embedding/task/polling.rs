//! Attributes the code that runs on the program's runtime to its child, and detects a blocked
//! runtime.
//!
//! A check cannot answer while all threads of that runtime are blocked. That says nothing about the
//! checked child, unless its own code is what blocks.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use woodward_model::util::sync::Locked;
use woodward_model::util::task::{Boxed, boxed};

use super::{Context, Tasks, describe_panic};

/// The number of futures of one run that are being polled.
#[derive(Debug, Default)]
pub(super) struct Polls(AtomicUsize);

/// The path of each check that is being polled.
#[derive(Clone, Default)]
pub(super) struct PolledChecks(Arc<Mutex<Vec<Arc<str>>>>);

/// An entry in [`PolledChecks`], which is removed on drop.
struct PolledCheck<'a>(&'a PolledChecks, &'a Arc<str>);

impl Drop for PolledCheck<'_> {
    fn drop(&mut self) {
        self.0.0.locked().retain(|path| !Arc::ptr_eq(path, self.1));
    }
}

impl PolledChecks {
    pub(super) fn track<T: 'static>(&self, path: &str, mut check: Boxed<T>) -> Boxed<T> {
        let checks = self.clone();
        let path: Arc<str> = path.into();

        boxed(poll_fn(move |context| {
            checks.0.locked().push(path.clone());
            let _entry = PolledCheck(&checks, &path);
            check.as_mut().poll(context)
        }))
    }
}

impl Context {
    /// Runs a future as a part of this task: in its span, and with a panic as an error.
    pub async fn supervise<T, E: From<String>>(
        &self,
        future: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let mut future = pin!(future);
        let polls = &self.run.polls().0;

        poll_fn(|context| {
            let _span = self.span.enter();
            polls.fetch_add(1, Ordering::Relaxed);
            let polled = catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context)));
            polls.fetch_sub(1, Ordering::Relaxed);
            polled.unwrap_or_else(|panic| Poll::Ready(Err(describe_panic(&*panic).into())))
        })
        .await
    }
}

impl Tasks {
    /// Resolves when the program's runtime has not run a new task for `time`, and the child at
    /// `path` is not to blame for that.
    pub(crate) async fn runtime_blocked(&self, path: &str, time: Duration) {
        loop {
            let ping = self.spawn(boxed(async {}));
            tokio::time::sleep(time.max(Duration::from_millis(1))).await;
            if !ping.is_finished() && !self.is_polled(path) {
                return;
            }
        }
    }

    fn is_polled(&self, path: &str) -> bool {
        let is_checked = self.0.polled_checks.0.locked().iter().any(|other| **other == *path);
        is_checked
            || self
                .unfinished_run(path)
                .is_some_and(|run| run.polls().0.load(Ordering::Relaxed) > 0)
    }
}
