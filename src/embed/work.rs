//! Follows the calls that the work of [`Running::finish_after`](super::Running::finish_after) makes
//! during a stop. They show whether the work is still busy with a job's result, and which errors
//! the stop has caused.

use std::any::Any;
use std::collections::VecDeque;
use std::error::Error;
use std::future::{pending, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::Poll;

use woodward_model::util::sync::Locked;
use woodward_runtime::embedding::task::causes;

use super::job::JobError;
use super::{ActorError, ChildError, Control, Outcome, Refused};

/// The most errors that are remembered. Work may retry its calls throughout a stop.
const MAX_INTERRUPTIONS: usize = 64;

tokio::task_local! {
    /// The calls of the work that is being polled.
    static CALLS: Arc<Mutex<Calls>>;
}

#[derive(Default)]
struct Calls {
    /// The number of jobs' results that no further call has followed.
    results: usize,
    /// Whether the work runs only to finish with those results.
    is_overtime: bool,
    /// The texts of the latest errors that the stop has caused. Wrappers such as anyhow hide their
    /// types.
    interruptions: VecDeque<String>,
}

pub(super) struct Work<F> {
    future: Pin<Box<F>>,
    calls: Arc<Mutex<Calls>>,
}

/// The payload of a panic. The mutex keeps the future that holds it `Sync`.
pub(super) type Panic = Mutex<Box<dyn Any + Send>>;

impl<F: Future<Output = Outcome>> Work<F> {
    pub(super) fn new(future: F) -> Work<F> {
        Work { future: Box::pin(future), calls: Arc::default() }
    }

    /// Runs the work until it returns or panics, or has finished with its results in overtime.
    pub(super) async fn run(&mut self) -> Result<Outcome, Panic> {
        poll_fn(|context| {
            let poll =
                || CALLS.sync_scope(self.calls.clone(), || self.future.as_mut().poll(context));
            let polled = catch_unwind(AssertUnwindSafe(poll));

            let calls = self.calls.locked();
            match polled {
                Ok(Poll::Pending) if calls.is_overtime && calls.results == 0 => {
                    Poll::Ready(Ok(Ok(())))
                }
                Ok(outcome) => outcome.map(Ok),
                Err(panic) => Poll::Ready(Err(Mutex::new(panic))),
            }
        })
        .await
    }

    /// Returns whether the work is still busy with a job's result. Its further calls never return.
    pub(super) fn begin_overtime(&self) -> bool {
        let mut calls = self.calls.locked();
        calls.is_overtime = true;
        calls.results > 0
    }

    /// Returns whether the error, or one of its sources, is what a call returns when the tree stops
    /// during it.
    pub(super) fn is_interrupted_by(&self, error: &(dyn Error + 'static)) -> bool {
        let actor_errors = [ActorError::NotRunning, ActorError::Timeout, ActorError::NoReply]
            .map(|it| it.to_string());
        causes(error).any(|error| {
            let text = error.to_string();
            is_interruption(error)
                || actor_errors.contains(&text)
                || self.calls.locked().interruptions.contains(&text)
        })
    }

    /// Drops the work, whose destructors may panic too.
    pub(super) fn dispose(self) -> Result<(), Panic> {
        catch_unwind(AssertUnwindSafe(|| drop(self))).map_err(Mutex::new)
    }
}

fn is_interruption(error: &(dyn Error + 'static)) -> bool {
    matches!(
        error.downcast_ref(),
        Some(JobError::Child(ChildError::Stopped { .. }) | JobError::Refused(_))
    ) || matches!(error.downcast_ref(), Some(ChildError::Stopped { .. }))
        || error.is::<Refused>()
}

/// Notes an error that a call is about to return. Like the functions below, it does nothing outside
/// the work.
pub(super) fn note_error<E: Error + 'static>(error: &E) {
    if is_interruption(error) {
        let _ = CALLS.try_with(|calls| {
            let texts = &mut calls.locked().interruptions;
            texts.push_front(error.to_string());
            texts.truncate(MAX_INTERRUPTIONS);
        });
    }
}

/// Notes that the work has moved on to a call that a stopped tree cannot serve.
pub(super) async fn note_call() {
    let is_overtime = CALLS.try_with(|calls| {
        let mut calls = calls.locked();
        calls.results = calls.results.saturating_sub(1);
        calls.is_overtime
    });
    if is_overtime.unwrap_or(false) {
        pending::<()>().await;
    }
}

impl Control {
    pub(super) fn is_ending_or_lost(&self) -> bool {
        *self.stops.is_ending().borrow() || self.supervised.has_changed().is_err()
    }

    pub(super) fn note_job_result(&self) {
        if self.is_ending_or_lost() {
            let _ = CALLS.try_with(|calls| calls.locked().results += 1);
        }
    }

    pub(super) async fn note_call(&self) {
        if self.is_ending_or_lost() {
            note_call().await;
        }
    }
}
