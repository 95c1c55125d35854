//! The daemon's side of the lease. The keeper enforces the deadline of this node's failover groups;
//! this module sends it the requests and checks that it responds.
//!
//! ```text
//! begin(term) ─► Began   bind(group)   arm(n, deadline) ─► Armed(n) ...   the deadline passes ─► Fired
//!                                        └─ no answer: HOLD/3 ► SIGCONT
//!                                                      HOLD × 2/3 ► kill, Unguarded, SIGKILL to the keeper
//! ```
//!
//! The daemon sends the next heartbeat only after the keeper has confirmed the previous deadline.
//! So a stopped keeper ends the lease, just as a dead one does. Without the keeper the daemon
//! cannot renew anything. It can still kill the bound groups, because it also has their
//! `cgroup.kill` files open.
//!
//! If the keeper dies, the daemon kills all bound groups and waits for them. Only then does it
//! report the closed channel and exit.

mod error;
mod renewal;
mod tracker;
mod watchdog;

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use woodward_engine::Time;
use woodward_engine::cluster::Term;
use woodward_keeper::wire::lease::GROUPS;
use woodward_keeper::wire::{MESSAGE, NAME, Order};
use woodward_model::util::task::spawn;

use crate::os::Os;
use crate::os::cgroups::tree_group::TreeGroup;
use crate::os::keeper::client::Client;
use crate::os::keeper::socket::Descriptor;
use crate::os::process::process_tree;
pub(crate) use error::LeaseError;
pub use renewal::Renewal;
use renewal::encode_renewals;
pub(crate) use renewal::{Place, Unit};
pub(in crate::os) use tracker::LeaseTracker;
use tracker::{BoundGroup, await_confirmation};

/// The maximum size of a group's netlink messages. It leaves space for the record header and the
/// name in a message to the keeper.
const MAX_RENEWALS_SIZE: usize = MESSAGE / 2;

/// A handle to the lease that the keeper enforces for this daemon. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Lease {
    client: Arc<Client>,
}

/// The lease state that the keeper already had when this daemon started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    /// The most recent term.
    pub term: Term,
    /// When the term expired and its processes were killed, on the clock of
    /// [`crate::os::clock::boottime`]. `None` while the term is active.
    pub fired: Option<Time>,
    /// The term's deadline, or `None` if it was never armed.
    pub deadline: Option<Time>,
    /// The sequence number of the last deadline that the keeper accepted, or 0 if there was none.
    pub armed: u64,
    /// The bound groups, each with its term.
    pub groups: Vec<(Arc<str>, Term)>,
    /// The features that help the keeper meet the deadline.
    pub means: Means,
}

/// The features that help the keeper meet the deadline. A feature is off if it was denied or is not
/// in use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Means {
    /// The keeper's memory is locked.
    pub memory: bool,
    /// The keeper has a real-time priority.
    pub real_time: bool,
    /// The keeper feeds a watchdog device.
    pub watchdog: bool,
    /// The keeper supports changing the lease time of an active term with [`Lease::lengthen`].
    pub lengthens: bool,
}

/// A change in the state of the lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseEvent {
    /// The keeper has begun a term.
    Began {
        /// The number of the term.
        term: Term,
        /// The features that help the keeper meet the deadline.
        means: Means,
    },
    /// The keeper has accepted a deadline and sent the renewal messages.
    Armed {
        /// The term that the deadline belongs to.
        term: Term,
        /// The sequence number of the deadline. It also confirms all earlier ones.
        number: u64,
        /// The renewal messages that the kernel rejected, if any.
        refused: Option<Refusal>,
    },
    /// The lease has expired, and all bound groups have been killed.
    Fired {
        /// The term that has ended.
        term: Term,
        /// The time of the expiry, on the clock of [`crate::os::clock::boottime`].
        at: Time,
        /// The size of the forward wall clock jump that caused the expiry, or zero if a jump was
        /// not the cause.
        ahead: Duration,
    },
    /// The watchdog device cannot be opened, or its timeout is too long. Contains the error
    /// message.
    NoWatchdog(String),
    /// The keeper has died or does not answer, so the daemon has killed all bound groups.
    Unguarded,
}

/// A summary of the renewal messages that the kernel rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The number of rejected messages.
    pub messages: u32,
    /// The errno of the first rejected message.
    pub errno: i32,
}

impl Os {
    /// Returns a handle to this node's lease.
    pub fn lease(&self) -> Lease {
        Lease { client: self.client.clone() }
    }

    /// Kills all processes of a failover group and waits up to `within` for them to exit. The error
    /// lists the PIDs that are left.
    ///
    /// Use this for processes that an earlier keeper left behind, and after a lease has expired.
    pub async fn sweep_group(&self, group: &str, within: Duration) -> Result<(), Vec<i32>> {
        let tree = self.tree_group(group);
        let leaders = self.client.session_leaders().in_tree(group);
        let cleared = async {
            match &tree {
                Some(tree) => tree.cleared().await,
                None => process_tree::kill_tree(group, &leaders).await,
            }
        };
        match tokio::time::timeout(within, cleared).await {
            Ok(()) => Ok(()),
            Err(_) => {
                let left = remaining_processes(tree.as_ref(), group, &leaders);
                if left.is_empty() { Ok(()) } else { Err(left) }
            }
        }
    }
}

/// Returns the remaining processes of a failover group.
fn remaining_processes(tree: Option<&TreeGroup>, group: &str, leaders: &[i32]) -> Vec<i32> {
    tree.map_or_else(|| process_tree::tree_processes(group, leaders), TreeGroup::processes)
}

impl Lease {
    /// Returns the lease state from when this daemon started, or `None` if the keeper had never
    /// begun a term.
    pub fn found(&self) -> Option<Held> {
        self.tracker().initial.clone()
    }

    /// Returns the stream of lease events. Only the first call gets the live receiver.
    pub fn events(&self) -> UnboundedReceiver<LeaseEvent> {
        self.tracker().lock().receiver.take().unwrap_or_else(|| unbounded_channel().1)
    }

    /// Sets a callback for the end of a term. It runs before the exits of the killed processes are
    /// delivered. It is called on the daemon's main thread and must not block.
    pub fn on_fired(&self, called: impl Fn(Term) + Send + Sync + 'static) {
        self.tracker().lock().on_fired = Some(Arc::new(called));
    }

    /// Begins a term whose number must be higher than all earlier ones, ending any active term. A
    /// deadline may be at most `hold` in the future. The keeper confirms with
    /// [`LeaseEvent::Began`].
    pub fn begin(&self, term: Term, hold: Duration) -> Result<(), LeaseError> {
        if self.tracker().keeper.is_none() {
            return Err(LeaseError::Library);
        }
        let mut state = self.tracker().lock();
        if state.keeper_lost {
            return Err(LeaseError::Unguarded);
        }
        state.hold = hold;
        drop(state);
        self.send_request(
            &Order::Begin { term: term.0, hold: hold.as_millis() as u64 },
            Vec::new(),
        );
        Ok(())
    }

    /// Changes how far in the future a deadline of the active term may be. The keeper must support
    /// this ([`Means::lengthens`]). The timeout for the keeper's answers stays the same.
    pub fn lengthen(&self, term: Term, hold: Duration) {
        self.send_request(
            &Order::Begin { term: term.0, hold: hold.as_millis() as u64 },
            Vec::new(),
        );
    }

    /// Sets the lease time when a daemon resumes an existing term. The timeout for the keeper's
    /// answers is derived from it.
    pub fn resume(&self, hold: Duration) {
        self.tracker().lock().hold = hold;
    }

    /// Binds a failover group to a term, so that it is killed when the term ends. For a group that
    /// is already bound, this replaces the renewals. They are sent immediately if a deadline is
    /// set.
    ///
    /// The keeper ignores the request if the term is not active. [`LeaseEvent::Fired`] has then
    /// been delivered, or will be.
    pub fn bind(&self, group: &str, term: Term, renewals: &[Renewal]) -> Result<(), LeaseError> {
        let messages = encode_renewals(renewals)
            .filter(|m| m.len() < MAX_RENEWALS_SIZE && group.len() <= NAME);
        let messages = messages.ok_or_else(|| LeaseError::TooLong(group.to_owned()))?;
        let group_error = |why| LeaseError::Group { group: group.to_owned(), why };
        // Check the limit here. The keeper would not report it, and later starts would fail as if
        // the lease had expired.
        let is_full = |bound: &BTreeMap<_, _>| bound.len() >= GROUPS && !bound.contains_key(group);
        if is_full(&self.tracker().lock().groups) {
            return Err(LeaseError::Full(group.to_owned()));
        }
        let tree = self.tree(group);
        let mut descriptors = Vec::new();
        let mut kill = None;
        if let Some(tree) = &tree {
            let file = tree.kill_file().map_err(group_error)?;
            kill = Some(file.try_clone().map(File::from).map_err(group_error)?);
            descriptors = vec![
                Descriptor::Own(file),
                Descriptor::Own(tree.events_file().map_err(group_error)?),
            ];
        }
        self.tracker().lock().groups.insert(group.into(), BoundGroup { group: tree, kill });
        let cgroup = !descriptors.is_empty();
        let order =
            Order::Bind { group: group.as_bytes(), term: term.0, cgroup, messages: &messages };
        self.send_request(&order, descriptors);
        Ok(())
    }

    /// Extends the lease until `deadline`. The keeper confirms with [`LeaseEvent::Armed`], unless
    /// the request comes too late or the deadline is more than `hold` away.
    pub fn arm(&self, term: Term, number: u64, deadline: Time) {
        self.send_request(&Order::Arm { term: term.0, number, deadline: deadline.0 }, Vec::new());
        self.pass_watchdog();
        let hold = self.tracker().lock().hold;
        if hold < Duration::MAX {
            spawn(await_confirmation(Arc::downgrade(&self.client), term.0, number, hold));
        }
    }

    /// Unbinds a failover group. Fails if it still has processes.
    pub fn unbind(&self, group: &str) -> Result<(), LeaseError> {
        let left = remaining_processes(
            self.tree(group).as_ref(),
            group,
            &self.client.session_leaders().in_tree(group),
        );
        if !left.is_empty() {
            return Err(LeaseError::Busy { group: group.to_owned(), left });
        }
        self.tracker().lock().groups.remove(group);
        self.send_request(&Order::Unbind { group: group.as_bytes() }, Vec::new());
        Ok(())
    }

    /// Ends a term now. If it was active, the keeper confirms with [`LeaseEvent::Fired`].
    pub fn end(&self, term: Term) {
        self.send_request(&Order::EndTerm { term: term.0 }, Vec::new());
    }

    fn tracker(&self) -> &LeaseTracker {
        &self.client.lease
    }

    fn tree(&self, group: &str) -> Option<TreeGroup> {
        Os { client: self.client.clone() }.tree_group(group)
    }

    fn send_request(&self, order: &Order, descriptors: Vec<Descriptor>) {
        self.client.send_request(&mut self.client.lock(), order, descriptors);
    }
}
