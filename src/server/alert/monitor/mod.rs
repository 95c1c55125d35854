//! Keeps the daemon's one list of open problems, and announces it on the alert channels, if there
//! are any.
//!
//! ```text
//! rules for rows ─┐
//! events ─────────┼─► survey ─► tracker ─┬─► list ─► status, top, web console, metrics
//! cluster ────────┘            silences ─┴─► a ledger per channel ─► message ─► courier
//! ```
//!
//! `tracker`, `silences` and `ledger` are pure state machines, and `state` combines them. `task`
//! feeds them, and `store` keeps them for the next daemon.

mod courier;
mod events;
mod failed_release;
pub(crate) mod finding;
mod full_disk;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod ledger;
mod message;
#[cfg(test)]
mod outage_tests;
mod related;
mod siblings;
mod silences;
mod state;
mod store;
mod task;
#[cfg(test)]
mod tests;
mod tracker;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::Alerter;
use crate::record::Who;
use crate::record::analysis::problems::{ProblemList, Silence};
use crate::runtime::Handle;
use crate::util::task::spawn;
use finding::{Finding, Survey};

/// What the monitor watches, and its settings. The default watches only what a cluster reports.
#[derive(Default)]
pub(crate) struct Options {
    /// The trees, and the directory of their run state.
    pub host: Option<(Handle, PathBuf)>,
    /// The interval at which a critical problem is repeated, or zero.
    pub repeat_every: Duration,
    /// How long an alert about a new critical problem is retried at exit, and how long the exit
    /// then waits for the deliveries that sendmail has left running.
    pub flush_within: Duration,
    /// What the messages of a monitor without trees quote.
    pub attachment: Attachment,
}

/// The details of the one service that a monitor without trees reports on.
#[derive(Clone, Default)]
pub(crate) struct Attachment {
    /// Its last lines of output, without secrets.
    pub lines: Vec<String>,
    pub runbook: Option<String>,
}

enum Input {
    List(oneshot::Sender<ProblemList>),
    Silence {
        path: String,
        lasts: Option<Duration>,
        who: Who,
        reply: oneshot::Sender<SilenceChange>,
    },
    Cluster(Survey),
    Event(Box<Finding>),
    Finish,
}

/// The result of setting or ending silences. The change is in effect even if it could not be
/// stored.
pub(crate) struct SilenceChange {
    pub silences: Vec<Silence>,
    pub stored: Result<(), String>,
}

/// The handle of the monitor's task. Requests return `None` once the daemon is exiting.
#[derive(Clone, Debug)]
pub(crate) struct Monitor {
    inputs: UnboundedSender<Input>,
    is_empty: Arc<AtomicBool>,
}

/// A monitor whose task has not started yet. Its inputs wait until it has.
pub(crate) struct Unstarted {
    inputs: UnboundedReceiver<Input>,
    is_empty: Arc<AtomicBool>,
}

impl Unstarted {
    /// Starts the task, which runs until [`Monitor::finish`] is called or the last handle is
    /// dropped.
    pub(crate) fn start(self, alerter: Alerter, options: Options) -> JoinHandle<()> {
        spawn(task::run(alerter, options, self))
    }
}

impl Monitor {
    pub(crate) fn prepare() -> (Monitor, Unstarted) {
        let (sender, receiver) = unbounded_channel();
        let is_empty = Arc::<AtomicBool>::default();

        (
            Monitor { inputs: sender, is_empty: is_empty.clone() },
            Unstarted { inputs: receiver, is_empty },
        )
    }

    /// Returns whether the list may have had an entry at the last survey. Unlike the list, this
    /// costs no survey.
    pub(crate) fn may_have_problems(&self) -> bool {
        !self.is_empty.load(Ordering::Relaxed)
    }

    /// Returns the problems that are open at this moment.
    pub(crate) async fn list(&self) -> Option<ProblemList> {
        let (reply, list) = oneshot::channel();
        self.post(Input::List(reply));

        list.await.ok()
    }

    /// Silences `path` for some time. Without a time, it ends the silences at and below `path`.
    pub(crate) async fn silence(
        &self,
        path: String,
        lasts: Option<Duration>,
        who: Who,
    ) -> Option<SilenceChange> {
        let (reply, change) = oneshot::channel();
        self.post(Input::Silence { path, lasts, who, reply });

        change.await.ok()
    }

    /// Replaces what is known about the cluster.
    pub(crate) fn report_cluster(&self, survey: Survey) {
        self.post(Input::Cluster(survey));
    }

    /// Announces an event that has no end, such as a failover.
    pub(crate) fn announce(&self, event: Finding) {
        self.post(Input::Event(Box::new(event)));
    }

    /// Makes the task send the remaining alerts and exit.
    pub(crate) fn finish(&self) {
        self.post(Input::Finish);
    }

    fn post(&self, input: Input) {
        // Sending fails only if the task has exited.
        let _ = self.inputs.send(input);
    }
}
