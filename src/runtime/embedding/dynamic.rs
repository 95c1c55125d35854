//! Adds children at run time, and lets the requester follow each of them to its end.
//!
//! The view cannot report the result of a dynamic child, because its row disappears with it and its
//! path may be reused at once. The dispatcher therefore sends the result through a channel that
//! belongs to the request.
//!
//! The engine reports when it adds and removes a child (`engine/requests/dynamic.rs`). In between,
//! `dispatcher/dynamic.rs` keeps the child's functions installed. `record/output/finished.rs` keeps
//! its last output afterwards.

use std::future::Future;
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use woodward_engine::{Fact, Reason, Reply, Time, What};
use woodward_host::record::Line;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::state::Cause;

use super::branch::Branch;
use crate::dispatcher::inbox::Input;
use crate::{Closed, Handle, InstanceError, Who};

pub enum NewChild {
    /// A child that the embedding program has defined.
    Branch(Box<Branch>),
    /// An instance of the supervisor's template, with the name and value of each argument.
    Instance(Vec<(String, String)>),
}

/// A request to add a child and start it, like OTP's `start_child/2`.
pub(crate) struct Addition {
    pub(crate) supervisor: Box<str>,
    pub(crate) child: NewChild,
    pub(crate) who: Who,
    pub(crate) answer: oneshot::Sender<Result<Reply, InstanceError>>,
    pub(crate) progress: watch::Sender<Progress>,
}

#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// Set when the supervisor has accepted the child.
    pub(crate) path: Option<String>,
    /// Set when the view shows that the child is down and will not be restarted.
    pub(crate) end: Option<FinalRun>,
}

/// The latest run of a dynamic child, which is its result if no other run follows.
#[derive(Clone, Debug, Default)]
pub struct FinalRun {
    pub generation: u64,
    pub result: RunResult,
    /// The longest time for which a run of the child was ready, or `None` if none has become
    /// ready.
    pub(crate) uptime: Option<Duration>,
    /// The event of the run's exit or failed start.
    pub exit: Option<FactLine>,
    /// The time that the run was given to stop, if that was limited.
    pub stop_timeout: Option<Duration>,
    ready_since: Option<Time>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub enum RunResult {
    /// The child has exited normally without being asked to.
    Completed,
    Failed(Cause),
    #[default]
    Stopped,
}

impl FinalRun {
    /// Returns the last output of a process that has failed.
    pub fn last_lines(&self) -> Vec<Line> {
        self.exit.as_ref().map(FactLine::last_lines).unwrap_or_default()
    }

    /// Takes note of a fact about the child, and of its event. `cause` is the child's cause after
    /// that fact.
    pub(crate) fn observe(
        &mut self,
        fact: &Fact,
        event: &FactLine,
        cause: Option<&Cause>,
        now: Time,
    ) {
        if let What::Ended { .. } | What::StartFailed { .. } = fact.what {
            self.exit = Some(event.clone());
        }
        if let What::Ended { .. } = fact.what {
            self.uptime = self.uptime.max(self.ready_since.take().map(|since| now.since(since)));
        }

        // A supervisor that gives up has a normal exit reason.
        let gave_up = matches!(cause, Some(Cause::GaveUp { .. }));
        match fact.what {
            What::Starting => {
                self.generation = fact.generation.0;
                self.result = RunResult::Stopped;
                self.exit = None;
                self.stop_timeout = None;
            }
            What::Asked { within } => self.stop_timeout = within,
            What::Ready => self.ready_since = Some(now),
            What::Done | What::Declined => self.result = RunResult::Completed,
            What::Ended { asked: false, reason, .. } if reason.is_normal() && !gave_up => {
                self.result = RunResult::Completed;
            }
            What::Ended { asked: false, .. }
            | What::Ended { reason: Reason::NotReady, .. }
            | What::StartFailed { .. }
            | What::LimitExceeded { .. }
            | What::Sick => {
                self.result = RunResult::Failed(cause.cloned().unwrap_or(Cause::Unknown))
            }
            _ => {}
        }
    }
}

/// Follows the child of one [`Addition`].
#[derive(Clone, Debug)]
pub struct AddedChild(watch::Receiver<Progress>);

impl AddedChild {
    /// Waits until the supervisor has accepted the child. Returns `None` if the request is refused.
    pub async fn path(&self) -> Option<String> {
        let mut progress = self.0.clone();
        progress.wait_for(|progress| progress.path.is_some()).await.ok()?.path.clone()
    }

    /// Waits until the child is down and will not be restarted. Returns `None` if supervision is
    /// lost first.
    pub async fn end(&self) -> Option<FinalRun> {
        let mut progress = self.0.clone();
        progress.wait_for(|progress| progress.end.is_some()).await.ok()?.end.clone()
    }

    pub fn has_ended(&self) -> bool {
        self.0.borrow().end.is_some()
    }

    /// Returns whether the child has ended, or its request was refused.
    pub fn is_over(&self) -> bool {
        self.has_ended() || self.0.has_changed().is_err()
    }

    /// Returns whether the supervisor has accepted the child, and it has not ended.
    pub fn is_in_tree(&self) -> bool {
        !self.is_over() && self.0.borrow().path.is_some()
    }
}

impl Handle {
    /// Requests a new child below `supervisor`. The future resolves to the engine's reply.
    pub fn add_child(
        &self,
        supervisor: &str,
        child: NewChild,
        who: Who,
    ) -> (AddedChild, impl Future<Output = Result<Reply, InstanceError>> + use<>) {
        let (answer, answered) = oneshot::channel();
        let (progress, followed) = watch::channel(Progress::default());

        let addition = Addition { supervisor: supervisor.into(), child, who, answer, progress };
        self.inbox.post(Input::AddChild(Box::new(addition)));
        (AddedChild(followed), async move {
            answered.await.unwrap_or(Err(InstanceError::Closed(Closed)))
        })
    }

    /// Stops a child and deletes it from `supervisor`, and waits for the engine's reply.
    pub async fn remove_child(
        &self,
        supervisor: &str,
        child: &str,
        who: Who,
    ) -> Result<Reply, Closed> {
        let (answer, answered) = oneshot::channel();
        self.inbox.post(Input::RemoveChild {
            supervisor: supervisor.into(),
            child: child.into(),
            who,
            answer,
        });
        answered.await.map_err(|_| Closed)
    }
}
