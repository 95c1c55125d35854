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
//!
//! # The path of a problem
//!
//! In this example a service is parked after it has exceeded its restart limit.
//!
//! 1. The dispatcher publishes the service's typed record (`host/record/state`): what is wanted,
//!    what is actual, and the cause.
//! 2. The event wakes the monitor (`server/alert/monitor/task.rs`), which surveys the view within a
//!    second.
//! 3. The rules in `host/record/analysis/condition` group the services that are down by their root
//!    cause, and return a *fault* for each group. One rule needs no known cause: a child that is
//!    wanted and does no work is a fault, unless `excuses.rs` has an excuse for it. Siblings that
//!    were stopped for a failure stay in its problem until they are back (`siblings.rs`).
//!    `server/alert/monitor/events.rs` adds the faults that only events show, and
//!    `server/cluster/problems` adds those of the cluster.
//! 4. The tracker (`server/alert/monitor/tracker.rs`) opens a *problem* when a fault has lasted,
//!    and closes it when the service works again (`host/record/state/proof.rs`). Both changes are
//!    recorded as events, which `incidents` reads.
//! 5. `server/control/problems.rs` serves the list of open problems to `status`, `top`, the web
//!    console and the metrics.
//! 6. Each alert channel has a ledger of what it was sent (`server/alert/monitor/ledger.rs`), which
//!    treats the problems of one incident as one (`related.rs`). It decides when `courier.rs`
//!    delivers a message. Problems and ledgers are stored, so a new daemon continues with them.

mod courier;
mod events;
mod failed_release;
pub mod finding;
mod full_disk;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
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
use woodward_host::record::Who;
use woodward_host::record::analysis::problems::{ProblemList, Silence};
use woodward_model::util::task::spawn;
use woodward_runtime::Handle;

use super::Alerter;
use finding::{Finding, Survey};

/// What the monitor watches, and its settings. The default watches only what a cluster reports.
#[derive(Default)]
pub struct Options {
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
pub struct Attachment {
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
pub struct Monitor {
    inputs: UnboundedSender<Input>,
    is_empty: Arc<AtomicBool>,
}

/// A monitor whose task has not started yet. Its inputs wait until it has.
pub struct Unstarted {
    inputs: UnboundedReceiver<Input>,
    is_empty: Arc<AtomicBool>,
}

impl Unstarted {
    /// Starts the task, which runs until [`Monitor::finish`] is called or the last handle is
    /// dropped.
    pub fn start(self, alerter: Alerter, options: Options) -> JoinHandle<()> {
        spawn(task::run(alerter, options, self))
    }
}

impl Monitor {
    pub fn prepare() -> (Monitor, Unstarted) {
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
    pub async fn list(&self) -> Option<ProblemList> {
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
    pub fn report_cluster(&self, survey: Survey) {
        self.post(Input::Cluster(survey));
    }

    /// Announces an event that has no end, such as a failover.
    pub(crate) fn announce(&self, event: Finding) {
        self.post(Input::Event(Box::new(event)));
    }

    /// Makes the task send the remaining alerts and exit.
    pub fn finish(&self) {
        self.post(Input::Finish);
    }

    fn post(&self, input: Input) {
        // Sending fails only if the task has exited.
        let _ = self.inputs.send(input);
    }
}
