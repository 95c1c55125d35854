//! Defers planned interruptions while a service is busy.
//!
//! The code that carries out a planned operation first calls [`Handle::defer`], and changes nothing
//! until the dispatcher lets it continue. Crashes, failed health checks, an expired lease and
//! shutdowns without `--when-idle` never come here, so they never wait.
//!
//! [`wait`] decides for one operation, [`drain`] for one process, and [`probe`] queries one
//! service. `dispatcher/busy` connects them.
//!
//! The dispatcher also saves the waits in the state log and publishes their list
//! (`record/waits.rs`), and `commands/operations/own_wait.rs` reconnects a command to its wait.
//! Applies wait in `runtime/changes/deferral.rs`, handovers in `cluster/deferral.rs`, and rolling
//! restarts in the engine.

pub(crate) mod drain;
pub(crate) mod probe;
mod resumption;
pub(crate) mod wait;

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use woodward_engine::Verb;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed::Marks;
use woodward_host::record::waits::{OpenWait, WaitKind};
use woodward_model::util::report::{Code, Failure};

use crate::changes::SavedChange;
use crate::dispatcher::inbox::{Inbox, Input};
use crate::hosts::directory::Intent;
use crate::{Closed, Handle, Who};
use wait::Wait;

/// A planned operation that may interrupt services.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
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
    /// A change of configuration that stops these services at once, apart from those of a rolling
    /// restart.
    Apply {
        stops: Vec<String>,
        change: Option<SavedChange>,
        #[serde(default)]
        trees: Vec<String>,
        /// For an automatic rollback, the generations that the failed revision has started. Their
        /// work does not delay it.
        #[serde(default)]
        not_awaited: Vec<u64>,
    },
    /// The next step of a rolling restart, which replaces this generation.
    Roll(u64),
    /// A restart of this generation that woodward itself has planned.
    Recycle(u64),
    /// A planned move, failback or stop of a failover group.
    Handover,
    /// A shutdown that was asked to wait. It also waits for the runs of jobs without `busy`, and is
    /// never saved.
    Shutdown,
    /// An operation of another host that stops the provider of this external child.
    Provider {
        node: String,
        intent: Intent,
    },
}

/// An operation, the path that it was requested for, and its requester.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Interruption {
    pub operation: Operation,
    pub path: String,
    pub who: Who,
}

/// What an operation would do if it were requested now.
#[derive(Default)]
pub struct WaitPreview {
    /// The running children that it would stop.
    #[cfg_attr(not(feature = "full"), allow(dead_code, reason = "the small build has no dry run"))]
    pub stops: Vec<String>,
    /// The busy services of this host that it would wait for.
    pub awaited: Vec<String>,
}

impl Handle {
    /// Returns what an operation on `path` would stop and wait for. It changes nothing.
    pub async fn preview_wait(&self, operation: Operation, path: &str) -> WaitPreview {
        let (answer, answered) = oneshot::channel();
        let interruption = Interruption { operation, path: path.to_owned(), who: Who::default() };
        self.inbox.post(Input::PreviewWait(Box::new(interruption), answer));

        // A dispatcher that has exited waits for nothing.
        answered.await.unwrap_or_default()
    }
}

impl Operation {
    /// Returns whether the work of a generation may delay the operation.
    pub(crate) fn awaits(&self, generation: u64) -> bool {
        !matches!(self, Operation::Apply { not_awaited, .. } if not_awaited.contains(&generation))
    }

    /// Returns the operation that a request to the engine stands for, if busy services matter to
    /// it.
    pub fn of(verb: &Verb) -> Option<Operation> {
        match *verb {
            Verb::Restart { only } => Some(Operation::Restart { only }),
            Verb::Stop { .. } => Some(Operation::Stop { save: false }),
            Verb::Start => Some(Operation::Start),
            _ => None,
        }
    }

    /// Returns whether this is an operator's `restart` or `stop`.
    pub(crate) fn is_command(&self) -> bool {
        matches!(self, Operation::Restart { .. } | Operation::Stop { .. })
    }

    pub(crate) fn kind(&self) -> WaitKind {
        match self {
            Operation::Restart { .. } | Operation::Recycle(_) => WaitKind::Restart,
            Operation::Stop { .. } => WaitKind::Stop,
            Operation::Remove => WaitKind::Removal,
            Operation::Apply { .. } => WaitKind::Apply,
            Operation::Roll(_) => WaitKind::RollingRestart,
            Operation::Handover => WaitKind::Handover,
            Operation::Shutdown => WaitKind::Shutdown,
            Operation::Start | Operation::Provider { .. } => WaitKind::Other,
        }
    }
}

impl Interruption {
    /// Returns whether both request the same operation, regardless of the requester.
    pub(crate) fn repeats(&self, other: &Interruption) -> bool {
        self.path == other.path && self.operation == other.operation
    }
}

impl fmt::Display for Interruption {
    /// Formats as `the restart of site/camera by ana`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self.operation {
            Operation::Restart { .. } | Operation::Recycle(_) => "restart",
            Operation::Provider { ref intent, .. } => return f.write_str(&intent.operation),
            Operation::Stop { .. } => "stop",
            Operation::Start => "start",
            Operation::Remove => "removal",
            Operation::Apply { .. } => "apply",
            Operation::Roll(_) => "rolling restart",
            Operation::Handover => "handover",
            Operation::Shutdown => "shutdown",
        };
        write!(f, "the {name} of {}", self.path)?;
        if self.who.by.is_empty() { Ok(()) } else { write!(f, " by {}", self.who.by) }
    }
}

/// An operation as it is saved for the next daemon.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SavedWait {
    pub interruption: Interruption,
    pub wait: Wait,
    /// Earlier releases save none of the following fields.
    pub id: Option<String>,
    /// When it was requested, in milliseconds since 1970.
    pub requested: Option<u64>,
    pub proceeding: Option<Proceeding>,
    #[serde(default)]
    pub protected: Vec<u64>,
    #[serde(default)]
    pub is_unlisted: bool,
    #[serde(default)]
    pub is_hurried: bool,
}

/// What was known when an operation was permitted to begin.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Proceeding {
    /// The time on the monotonic clock.
    pub since: u64,
    /// The paths that it stops, including those that were not running.
    pub stops: BTreeSet<String>,
    /// The generation of its own path, if that was up.
    pub generation: Option<u64>,
}

/// The saved operations that the next daemon must not request again.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SavedOperations {
    pub under_way: Vec<SavedWait>,
    pub ended: Vec<OpenWait>,
}

/// How an operator ends a wait.
pub enum Decision {
    /// The operation is given up for this reason.
    Cancel(String),
    GoAhead(Who),
}

/// A message about a deferred operation.
pub enum Update {
    /// An event for the client: a service delays the operation, or its `max` has expired.
    Event(FactLine),
    /// The last update. The operation may continue, or must be given up for this reason.
    Over(Result<(), Cancellation>),
}

/// A message to the dispatcher.
#[allow(clippy::large_enum_variant, reason = "the whole request is boxed")]
pub(crate) enum Request {
    /// Waits for the busy services, unless `now` is set. A known `id` continues the wait that has
    /// it.
    Defer {
        interruption: Interruption,
        now: bool,
        id: Option<String>,
        updates: Updates,
    },
    /// Returns the operations that were waiting when the previous daemon exited, each with its ID.
    Restored(oneshot::Sender<Vec<(String, Interruption)>>),
    End {
        id: String,
        decision: Decision,
        answer: oneshot::Sender<Result<OpenWait, Failure>>,
    },
}

/// The dispatcher's end of a [`Deferral`]. Each update has the ID of the operation, if that is
/// being tracked.
pub(crate) type Updates = mpsc::UnboundedSender<(Update, Option<String>)>;

/// A planned operation. Dropping it cancels its wait. After the wait, keep it until the engine has
/// carried the operation out, because the services stay drained and protected for that long.
pub struct Deferral {
    updates: mpsc::UnboundedReceiver<(Update, Option<String>)>,
    id: Option<String>,
    inbox: Inbox,
    is_over: bool,
}

impl Deferral {
    /// Returns the ID of the operation, which is known from the first update on.
    pub fn id(&self) -> Option<&str> {
        self.id.as_deref()
    }

    pub async fn next(&mut self) -> Update {
        let (update, id) = self.updates.recv().await.unzip();
        self.id = id.flatten();
        let update = update.unwrap_or(Update::Over(Err(Cancellation::Stopping)));
        self.is_over = matches!(update, Update::Over(_));
        update
    }

    /// Waits until the operation may continue. The error says why it must not.
    pub async fn over(&mut self) -> Result<(), Cancellation> {
        loop {
            if let Update::Over(result) = self.next().await {
                return result;
            }
        }
    }
}

impl Drop for Deferral {
    fn drop(&mut self) {
        if !self.is_over || self.id.is_some() {
            self.updates.close();
            self.inbox.request_turn();
        }
    }
}

/// Why a deferred operation does not take place.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Cancellation {
    #[error("the daemon is stopping")]
    Stopping,
    /// Any other reason, as a clause.
    #[error("{0}")]
    Because(String),
}

impl Cancellation {
    /// Decodes the `error` of a wait that has ended, which is stored and served as text.
    pub(crate) fn of_ended_wait(error: String) -> Cancellation {
        if error == Cancellation::Stopping.to_string() {
            Cancellation::Stopping
        } else {
            Cancellation::Because(error)
        }
    }
}

impl Handle {
    /// Announces an operation, which must not begin before the result is over. With `now`, it does
    /// not wait, but still supersedes earlier operations.
    pub fn defer(&self, interruption: Interruption, now: bool) -> Deferral {
        self.defer_again(interruption, now, None)
    }

    /// Like [`Handle::defer`], for an operation that has run a lengthy preparation since its
    /// `earlier` wait. Both waits share one `max`.
    pub fn defer_again(
        &self,
        interruption: Interruption,
        now: bool,
        earlier: Option<Deferral>,
    ) -> Deferral {
        let id = earlier.as_ref().and_then(|earlier| earlier.id.clone());
        self.defer_with_id(interruption, now, id)
    }

    /// Like [`Handle::defer`], for an operation with this `id`. If it is known already, its wait
    /// continues.
    pub fn defer_with_id(
        &self,
        interruption: Interruption,
        now: bool,
        id: Option<String>,
    ) -> Deferral {
        let (updates, receiver) = mpsc::unbounded_channel();
        self.inbox.post(Input::Busy(Box::new(Request::Defer { interruption, now, id, updates })));
        Deferral { updates: receiver, id: None, inbox: self.inbox.clone(), is_over: false }
    }

    /// Returns the IDs of the trees that have a service with `busy`, or may have such a dependent
    /// on another host.
    pub fn trees_with_busy(&self) -> Vec<std::sync::Arc<str>> {
        let plans = self.plans.load();
        let directory = self.directory.borrow();
        let with_busy = plans.iter().filter(|plan| {
            directory.protected.contains(plan.id())
                || plan.workers.iter().any(|worker| worker.busy.is_some())
        });
        with_busy.map(|plan| plan.id().into()).collect()
    }

    /// Returns the operations that busy services are delaying.
    pub fn open_waits(&self) -> Vec<OpenWait> {
        self.waits.borrow().iter().filter(|wait| wait.is_delayed()).cloned().collect()
    }

    /// Returns the wait with this ID, even if it has ended lately.
    pub fn find_wait(&self, id: &str) -> Result<OpenWait, Failure> {
        self.waits
            .borrow()
            .iter()
            .find(|wait| wait.id == id)
            .cloned()
            .ok_or_else(|| no_such_wait(id))
    }

    /// Waits for the end of the operation with this ID. The error says why it did not take place.
    pub async fn operation_over(&self, id: &str) -> Result<(), Cancellation> {
        let is_over = |all: &Vec<OpenWait>| all.iter().all(|wait| wait.id != id || wait.is_over());
        // The handle itself keeps the channel open.
        let _ = self.waits.subscribe().wait_for(is_over).await;

        let unknown = |_| Cancellation::Because("its outcome is no longer known".to_owned());
        match self.find_wait(id).map_err(unknown)?.error {
            Some(error) => Err(Cancellation::of_ended_wait(error)),
            None => Ok(()),
        }
    }

    /// Cancels a waiting operation or lets it go ahead, and returns what has become of it.
    pub async fn end_wait(&self, id: &str, decision: Decision) -> Result<OpenWait, Failure> {
        let (answer, result) = oneshot::channel();
        self.inbox.post(Input::Busy(Box::new(Request::End {
            id: id.to_owned(),
            decision,
            answer,
        })));

        result.await.unwrap_or_else(|_| Err(Failure::new(Code::TryAgain, Closed.to_string())))
    }
}

pub fn no_such_wait(id: &str) -> Failure {
    Failure::usage(format!("cannot find the wait {id:?}: it has ended, or never existed"))
        .hint("list the waits with woodward waits")
}

/// Returns the event for an operation that has waited and does not take place.
pub(crate) fn cancelled(id: &str, interruption: &Interruption, why: &str) -> FactLine {
    let text = format!("{interruption} no longer waits: {why}");
    FactLine::plain(
        woodward_host::os::clock::wall(),
        0,
        &interruption.path,
        0,
        EventKind::DeferralCancelled,
        text,
    )
    .with_part(Marks { wait: Some(id), ..Marks::default() })
}
