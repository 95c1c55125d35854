//! Defers planned interruptions while a service is busy.
//!
//! The code that carries out a planned operation first calls [`Handle::defer`], and changes nothing until the dispatcher
//! lets it continue. Crashes, failed health checks, shutdowns and an expired lease never come here, so they never wait.
//!
//! [`wait`] decides for one operation, [`probe`] asks one service, and `dispatcher/busy.rs` connects them.

pub(super) mod probe;
pub(super) mod wait;

use std::fmt;

use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn;
use woodward_engine::Verb;

use super::changes::SavedChange;
use super::inbox::{Inbox, Input};
use super::{Handle, Who};
use crate::record::fact::FactLine;
use wait::Wait;

/// The kind of the event that says what an operation is waiting for.
pub(crate) const DEFERRED: &str = "deferred";

/// A planned operation that may interrupt services.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Operation {
    Restart {
        only: bool,
    },
    Stop {
        save: bool,
    },
    /// A start interrupts nothing, but cancels the stops that are waiting.
    Start,
    /// The library's removal of a child.
    Remove,
    /// A change of configuration that stops these services at once, apart from those of a rolling restart.
    Apply {
        stops: Vec<String>,
        change: Option<SavedChange>,
    },
    /// The next step of a rolling restart, which replaces this generation.
    Roll(u64),
    /// A restart of this generation that woodward itself has planned.
    Recycle(u64),
    /// A planned move, failback or stop of a failover group.
    Handover,
}

/// An operation, the path that it was requested for, and its requester.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Interruption {
    pub operation: Operation,
    pub path: String,
    pub who: Who,
}

impl Operation {
    /// Returns the operation that a request to the engine stands for, if busy services matter to it.
    pub(crate) fn of(verb: &Verb) -> Option<Operation> {
        match *verb {
            Verb::Restart { only } => Some(Operation::Restart { only }),
            Verb::Stop { .. } => Some(Operation::Stop { save: false }),
            Verb::Start => Some(Operation::Start),
            _ => None,
        }
    }
}

impl fmt::Display for Interruption {
    /// Formats as `the restart of site/camera by ana`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self.operation {
            Operation::Restart { .. } | Operation::Recycle(_) => "restart",
            Operation::Stop { .. } => "stop",
            Operation::Start => "start",
            Operation::Remove => "removal",
            Operation::Apply { .. } => "apply",
            Operation::Roll(_) => "rolling restart",
            Operation::Handover => "handover",
        };
        write!(f, "the {name} of {}", self.path)?;
        if self.who.by.is_empty() { Ok(()) } else { write!(f, " by {}", self.who.by) }
    }
}

/// A waiting operation as it is saved for the next daemon.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct SavedWait {
    pub interruption: Interruption,
    pub wait: Wait,
}

/// News about a deferred operation.
pub(crate) enum Update {
    /// An event for the client: a service delays the operation, or its `max` has expired.
    Event(FactLine),
    /// The last update. The operation may continue, or must be given up for this reason.
    Over(Result<(), String>),
}

/// A message to the dispatcher.
#[allow(clippy::large_enum_variant, reason = "the whole request is boxed")]
pub(super) enum Request {
    /// Waits for the busy services, unless `now` is set. `earlier` continues a wait of the same operation.
    Defer { interruption: Interruption, now: bool, earlier: Option<Wait>, updates: Updates },
    /// Returns the operations that were waiting when the previous daemon exited.
    Restored(oneshot::Sender<Vec<Interruption>>),
}

/// The dispatcher's end of a [`Deferral`]. Each update comes with the state of the wait.
pub(super) type Updates = mpsc::UnboundedSender<(Update, Wait)>;

/// An operation that is waiting for busy services. Dropping it cancels the wait.
pub(crate) struct Deferral {
    updates: mpsc::UnboundedReceiver<(Update, Wait)>,
    wait: Option<Wait>,
    inbox: Inbox,
    is_over: bool,
}

impl Deferral {
    pub(crate) async fn next(&mut self) -> Update {
        let (update, wait) = self.updates.recv().await.unzip();
        self.wait = wait;
        let update = update.unwrap_or_else(|| Update::Over(Err(STOPPING.to_owned())));
        self.is_over = matches!(update, Update::Over(_));
        update
    }

    /// Waits until the operation may continue. The error says why it must not.
    pub(crate) async fn over(&mut self) -> Result<(), String> {
        loop {
            if let Update::Over(result) = self.next().await {
                return result;
            }
        }
    }
}

impl Drop for Deferral {
    fn drop(&mut self) {
        if !self.is_over {
            self.updates.close();
            self.inbox.request_turn();
        }
    }
}

/// The reason with which a shutdown cancels a waiting operation.
pub(crate) const STOPPING: &str = "the daemon is stopping";

impl Handle {
    /// Announces an operation, which must not begin before the result is over. With `now`, it does not wait, but still
    /// supersedes earlier operations.
    pub(crate) fn defer(&self, interruption: Interruption, now: bool) -> Deferral {
        self.defer_again(interruption, now, None)
    }

    /// Like [`Handle::defer`], for an operation that has run a lengthy preparation since its `earlier` wait. Both waits
    /// share one `max`.
    pub(crate) fn defer_again(
        &self,
        interruption: Interruption,
        now: bool,
        earlier: Option<Deferral>,
    ) -> Deferral {
        let (updates, receiver) = mpsc::unbounded_channel();
        let earlier = earlier.and_then(|mut earlier| earlier.wait.take());
        self.inbox.post(Input::Busy(Box::new(Request::Defer { interruption, now, earlier, updates })));
        Deferral { updates: receiver, wait: None, inbox: self.inbox.clone(), is_over: false }
    }

    /// Returns the IDs of the trees that have a service with `busy`.
    pub(crate) fn trees_with_busy(&self) -> Vec<std::sync::Arc<str>> {
        let plans = self.plans.load();
        let with_busy = plans.iter().filter(|plan| plan.workers.iter().any(|worker| worker.busy.is_some()));
        with_busy.map(|plan| plan.tree.id.as_ref().into()).collect()
    }

    /// Continues the operations that were waiting when the previous daemon exited. The engine and the cluster repeat their
    /// own operations, which then keep their deadlines.
    pub(super) async fn resume_deferred(self) {
        let (answer, restored) = oneshot::channel();
        self.inbox.post(Input::Busy(Box::new(Request::Restored(answer))));
        for interruption in restored.await.unwrap_or_default() {
            match interruption.operation {
                Operation::Restart { .. } | Operation::Stop { .. } => {
                    spawn(self.clone().resume_request(interruption));
                }
                Operation::Apply { change: Some(change), .. } => self.resume_change(change, interruption.who),
                _ => {}
            }
        }
    }

    async fn resume_request(self, interruption: Interruption) {
        if self.defer(interruption.clone(), false).over().await.is_err() {
            return;
        }
        let path = &interruption.path;
        let who = interruption.who.clone();
        let verb = match interruption.operation {
            Operation::Restart { only } => Verb::Restart { only },
            Operation::Stop { save: false } => Verb::Stop { with_dependents: false },
            _ => {
                if let Err(failure) = self.stop_and_save(path, who).await {
                    self.record.fact(cancelled(&interruption, &failure.message));
                }
                return;
            }
        };
        // The client has lost its connection, so only the events show the outcome.
        let _ = self.request(path, verb, who).await;
    }
}

/// Returns the event for an operation that has waited and does not take place.
pub(super) fn cancelled(interruption: &Interruption, why: &str) -> FactLine {
    let path = &interruption.path;
    let text = format!("{interruption} no longer waits: {why}");
    FactLine::note(crate::os::clock::wall(), 0, path, 0, "deferral_cancelled", text)
}
