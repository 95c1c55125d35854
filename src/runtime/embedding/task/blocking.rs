//! The part of a task's [`Context`] that is for blocking code.
//!
//! Such code gets a detached thread. A thread of tokio's blocking pool would keep the runtime from
//! shutting down, and with it the program from exiting.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use tokio::sync::oneshot;
use woodward_host::os::clock;
use woodward_model::plan::ChildPath;

use super::Context;
use super::run::RunState;

fn must_stop(state: &RunState) -> bool {
    state.stop || state.abort
}

impl Context {
    /// Returns whether the task has been requested to stop, without waiting.
    pub fn is_stopping(&self) -> bool {
        must_stop(&self.run.state())
    }

    /// Blocks this thread until the task is requested to stop, for at most `timeout`.
    pub fn wait_for_stop(&self, timeout: Duration) -> bool {
        block_on(self.run.until(must_stop), timeout).is_some()
    }

    /// Runs a blocking call on a new thread that belongs to this run of the task, and returns its
    /// result.
    pub async fn blocking<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let Some(thread_guard) = self.run.add_helper() else {
            let path = self.path();
            return Err(io::Error::other(format!(
                "cannot start a thread: this run of {path} has exited"
            )));
        };

        let span = self.span.clone();
        let (sender, result) = oneshot::channel();
        let name = ChildPath::new(self.path()).id();
        thread::Builder::new().name(name.to_owned()).spawn(move || {
            // A result that is no longer awaited may be an open device, so it is dropped before the
            // guard.
            span.in_scope(|| drop(sender.send(catch_unwind(AssertUnwindSafe(call)))));
            drop(thread_guard);
        })?;

        let returned = result.await.map_err(io::Error::other)?;
        Ok(returned.unwrap_or_else(|panic| resume_unwind(panic)))
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Blocks this thread on a future that needs no runtime. Returns `None` after `timeout`.
pub fn block_on<F: Future>(future: F, timeout: Duration) -> Option<F::Output> {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut future = pin!(tokio::task::coop::unconstrained(future));
    let deadline = clock::precise().saturating_add(timeout);

    loop {
        if let Poll::Ready(output) =
            future.as_mut().poll(&mut std::task::Context::from_waker(&waker))
        {
            return Some(output);
        }
        thread::park_timeout(deadline.checked_sub(clock::precise())?);
    }
}
