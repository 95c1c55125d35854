//! Protects the work of busy services from planned operations. See
//! [`crate::probes::busy`].
//!
//! | Module | Job |
//! |---|---|
//! | [`services`] | Keeps the answers of the probes, and shows them in the rows. |
//! | [`bounds`] | Measures for how long a service has been busy or drained. |
//! | [`drain_order`] | Decides which services are to be drained. |
//! | [`drains`] | Runs the `drain` and `resume` commands. |
//! | [`requests`] | Adds, supersedes, cancels and restores operations. |
//! | [`operations`] | Takes each operation from its wait to its end. |
//! | [`peers`] | Connects the operations with those of other hosts. |
//! | [`signals`] | Holds back each stop signal of an operation until the service is idle. |

mod bounds;
mod drain_order;
mod drains;
mod operations;
mod peers;
mod pending;
mod requests;
mod services;
mod signals;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::watch;
use woodward_engine::{Gen, Time};
use woodward_host::os::clock;
use woodward_host::record::state::Delayed;
use woodward_host::record::waits::OpenWait;
use woodward_model::plan::Probe;

use super::Dispatcher;
use crate::probes::busy::{Operation, SavedOperations, SavedWait};
use pending::Owner;
pub(super) use pending::PendingOperation;

/// How many finished waits are kept for clients that reconnect.
const KEPT_WAITS: usize = 16;

/// The services that have `busy`, and the operations that wait for them.
#[derive(Default)]
pub(super) struct BusyServices {
    services: BTreeMap<Gen, services::Watched>,
    /// Whether any service has had `busy`. A service that is down now may be back before an
    /// operation stops it.
    is_used: bool,
    /// The paths that have been found busy, each with the probe that did so.
    seen_busy: BTreeMap<Arc<str>, Probe>,
    drains: BTreeMap<Gen, drains::Drained>,
    pub(super) operations: Vec<PendingOperation>,
    held: BTreeMap<Gen, signals::HeldSignal>,
    /// The first operation that each service delays.
    delays: BTreeMap<Gen, Delayed>,
    /// The generations whose routine restart was cancelled, and when it may be requested again.
    spared: BTreeMap<Gen, Time>,
    /// The providers that a rolling restart must not replace without permission.
    guarded_providers: BTreeSet<Gen>,
    /// The trees whose latest apply had `--now`.
    hurried_trees: BTreeSet<String>,
    ended: Vec<OpenWait>,
    /// Whether the operations may differ from what was saved and published.
    has_changes: bool,
    /// The waiting operations and the other ones, as the state log has them.
    pub(super) saved: (Vec<SavedWait>, SavedOperations),
    published: watch::Sender<Vec<OpenWait>>,
    pub(super) deadline: Option<Time>,
}

impl BusyServices {
    pub(super) fn new(published: watch::Sender<Vec<OpenWait>>) -> BusyServices {
        BusyServices { published, ..BusyServices::default() }
    }

    /// Forgets a path that no longer exists.
    pub(super) fn forget(&mut self, path: &str) {
        self.seen_busy.remove(path);
    }

    fn wake_at(&mut self, at: Time) {
        self.deadline = Some(self.deadline.map_or(at, |deadline| deadline.min(at)));
    }

    fn publish(&self) {
        let open = self
            .operations
            .iter()
            .filter(|pending| pending.was_delayed)
            .map(PendingOperation::describe);
        let all: Vec<OpenWait> = open.chain(self.ended.iter().cloned()).collect();

        if *self.published.borrow() != all {
            self.published.send_replace(all);
        }
    }
}

impl Dispatcher {
    /// Returns whether planned operations can go ahead without being tracked.
    fn has_nothing_to_protect(&self) -> bool {
        !self.busy.is_used && self.directory.providing.protected_trees().next().is_none()
    }

    /// Advances the operations, their stop signals and the drains, and updates the rows. Any
    /// resulting effects are only queued.
    pub(super) fn run_deferred(&mut self) {
        self.busy.deadline = None;
        self.guard_rolling_providers();
        self.busy.has_changes |= !self.busy.operations.is_empty();
        if !self.busy.is_used && !self.busy.has_changes {
            return;
        }

        let now = clock::now();
        let delays = std::mem::take(&mut self.busy.delays);
        self.update_busy_services();
        self.advance_operations(now);
        self.advance_held_signals(now);
        self.advance_drains(now);
        self.show_busy(&delays);
        self.measure_spells(now);

        if self.busy.has_changes {
            self.busy.has_changes = false;
            self.save_operations();
            self.busy.publish();
        }
    }

    fn save_operations(&mut self) {
        let busy = &mut self.busy;
        busy.ended.drain(..busy.ended.len().saturating_sub(KEPT_WAITS));

        let mut waiting = Vec::new();
        let mut others = SavedOperations { ended: busy.ended.clone(), under_way: Vec::new() };
        // A waiting shutdown ends with its daemon, and earlier releases could not read it.
        for pending in
            busy.operations.iter().filter(|it| it.interruption.operation != Operation::Shutdown)
        {
            if pending.proceeding.is_some() || matches!(pending.owner, Owner::Peer) {
                others.under_way.push(pending.to_saved());
            } else if pending.was_delayed {
                // The client of any other operation has no ID to reconnect with, and reports a
                // failure.
                waiting.push(pending.to_saved());
            }
        }

        let saved = (waiting, others);
        if saved != busy.saved {
            self.persistence.uncommitted.set_deferred(saved.0.clone(), saved.1.clone());
            busy.saved = saved;
        }
    }
}
