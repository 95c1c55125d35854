//! Failsafe mode: extends a lease without the store, while every node that could take over promises
//! not to.
//!
//! * A node publishes, in its epoch key, its address and the list of nodes of each failsafe group.
//!   Only the nodes on the owner's published list may claim that group, unless an operator has
//!   confirmed that the owner is off.
//! * While its heartbeats are not confirmed, the owner asks every other node on the list of every
//!   group that it runs. A promise counts for `hold` from when the question was *sent*, and the
//!   lease ends with the earliest one.
//! * A node that promises does not claim the group, end the owner's term or fence the owner for
//!   `wait`, counted **on its own clock** from when it answered. A new daemon has forgotten its
//!   promises, so it also waits.
//! * A node that does not want to promise does not answer.
//!
//! A listed node whose promises have run out therefore knows that they no longer extend the owner's
//! lease. The conditions of its takeover prove the same for heartbeats, and a lease that has
//! expired is never revived.
//!
//! The released types of events and effects cannot grow, so messages pass through methods of their
//! own.
//!
//! | topic | module |
//! |---|---|
//! | publishing the lists, asking, and extending the lease | `owner` |
//! | giving and keeping promises | `standby` |
//!
//! In the daemon, `cluster/failsafe` has the UDP port and authenticates the messages.

mod owner;
mod standby;

use super::machine::Cluster;
use super::register::Phase;
use super::{Effect, Epoch, Name, Term};
use crate::interface::time::Time;
use std::collections::BTreeMap;
use std::time::Duration;

/// The failsafe configuration of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Config {
    /// The address at which this node receives messages, or `None` if it has none.
    pub address: Option<Name>,
    /// The groups that use failsafe mode.
    pub groups: Vec<Name>,
    /// When this daemon started. An earlier daemon may have given promises until then.
    pub started: Option<Time>,
}

/// An owner's question, or the promise that answers it. A promise repeats the whole question.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Message {
    /// The message is the answer.
    pub is_promise: bool,
    /// The node that asks.
    pub owner: Name,
    /// The address of the owner, to which the answer goes.
    pub address: Name,
    /// The node that is asked.
    pub standby: Name,
    /// Name of the group.
    pub group: Name,
    /// The epoch under which the owner runs the group.
    pub epoch: Epoch,
    /// The owner's term.
    pub term: Term,
    /// When the question was sent, on the owner's clock.
    pub sent: Time,
    /// How long after `sent` the owner relies on the promise. Zero only tests the connection.
    pub hold: Duration,
    /// How long the promise binds the standby.
    pub wait: Duration,
    /// The phase of the group on its owner. An earlier release sends none.
    pub phase: Option<Phase>,
    /// The standby is shutting down, and promises only until the owner has stopped its groups.
    pub is_leaving: bool,
}

/// The state that the next daemon needs to stay in failsafe mode. It is saved together with
/// [`super::Saved`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Saved {
    /// For each group that may run on promises, the nodes that must give them, each with its
    /// address.
    pub standbys: BTreeMap<Name, Vec<(Name, Name)>>,
    /// A write that changes the published lists may be in flight, so it is not known who may claim
    /// the groups.
    pub is_changing: bool,
    /// The deadline may rest on promises.
    pub is_extended: bool,
    /// The stopped groups for which the node still asks for promises, with their epochs.
    pub retained: BTreeMap<Name, Epoch>,
}

/// The state of failsafe mode for one group, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Status {
    /// The group would keep running without the store.
    Ready,
    /// The group is running on promises.
    Active,
    /// The group would stop without the store, for this reason.
    Unavailable(String),
}

/// A question that was answered, and until when that counts.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Promise {
    epoch: Epoch,
    sent: Time,
    until: Time,
}

/// This node's part in failsafe mode, both as an owner and as a standby.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Failsafe {
    config: Config,
    saved: Saved,
    /// The latest deadline that came from promises, until a confirmed heartbeat has reached it.
    extended: Option<Time>,
    /// When this node last asked for promises.
    asked: Option<Time>,
    /// When this node last tested the connections.
    tested: Option<Time>,
    /// When to ask ahead of time, because a group was stopped or started.
    notify_at: Option<Time>,
    /// The latest promise to this node, by group and standby.
    received: BTreeMap<(Name, Name), Promise>,
    /// The latest promise of this node, by group and owner.
    given: BTreeMap<(Name, Name), Promise>,
    /// The revisions of the epoch key and the heartbeat key with which this node last tried to end
    /// a node's term.
    claims: BTreeMap<Name, [u64; 2]>,
    /// When the last message from each node arrived.
    contacts: BTreeMap<Name, Time>,
    inbox: Vec<Message>,
    outbox: Vec<(Name, Message)>,
}

impl Cluster {
    /// Sets the failsafe configuration. Call it before the first [`Cluster::handle`], and after
    /// each change.
    pub fn configure_failsafe(&mut self, config: Config) {
        self.failsafe.config = config;
        self.dirty = true;
    }

    /// Continues with the state of the previous daemon, directly after [`Cluster::resume`].
    pub fn resume_failsafe(&mut self, saved: Saved) {
        let Some(deadline) = self.active_term().map(|active| active.deadline) else { return };
        self.failsafe.extended =
            saved.is_extended.then(|| deadline.min(self.now + self.config.timing.hold));
        self.failsafe.saved = saved;

        let retained = std::mem::take(&mut self.failsafe.saved.retained);
        self.resume_retained_groups(retained);
    }

    /// Returns the state for [`Cluster::resume_failsafe`].
    pub fn saved_failsafe(&self) -> Saved {
        Saved {
            is_extended: self.failsafe.extended.is_some(),
            retained: self.retained_groups(),
            ..self.failsafe.saved.clone()
        }
    }

    /// Queues an authenticated message for the next call of [`Cluster::handle`].
    pub fn receive_failsafe(&mut self, message: Message) {
        self.failsafe.inbox.push(message);
    }

    /// Returns the messages to send after a call of [`Cluster::handle`], each with its address.
    /// They may be lost, delayed or repeated.
    pub fn take_failsafe_messages(&mut self) -> Vec<(Name, Message)> {
        std::mem::take(&mut self.failsafe.outbox)
    }

    /// Returns the status of each failsafe group that has an owner.
    pub fn failsafe_status(&self) -> Vec<(Name, Status)> {
        let status = |group: &Name| {
            let is_here = self.running_groups().any(|(running, _)| running == group);
            let mut given = self.failsafe.given.iter();
            let is_promised =
                given.any(|((of, _), promise)| of == group && promise.until > self.now);
            let is_active = if is_here {
                self.failsafe.extended.is_some()
            } else {
                is_promised && !self.owner_has_store(group)
            };
            if is_active {
                return Some((group.clone(), Status::Active));
            }
            let owner = self.register.owner(group)?.1.node.as_ref()?;
            Some((
                group.clone(),
                self.check_failsafe(owner, group)
                    .map_or_else(Status::Unavailable, |()| Status::Ready),
            ))
        };
        self.failsafe.config.groups.iter().filter_map(status).collect()
    }

    /// Checks that a group would keep running on `owner` without the store.
    fn check_failsafe(&self, owner: &Name, group: &Name) -> Result<(), String> {
        let mut standbys = self.standbys_of(owner, group)?;
        // All groups of a node share one lease.
        for (other, _) in
            self.owned_groups().filter(|(other, node)| *node == owner && *other != group)
        {
            let more = self.standbys_of(owner, other);
            standbys.extend(more.map_err(|why| format!("{owner} also runs {other}, and {why}"))?);
        }
        let me = &self.config.me;
        let timeout = self.register.wait_for(owner).unwrap_or_default().saturating_mul(3);
        for (standby, _) in standbys.iter().filter(|(standby, _)| owner == me || standby == me) {
            let other = if owner == me { standby } else { owner };
            if self.failsafe.contacts.get(other).is_none_or(|at| *at + timeout <= self.now) {
                return Err(format!("no failsafe messages arrive from {other}"));
            }
        }
        Ok(())
    }

    pub(super) fn handle_failsafe_messages(&mut self, effects: &mut Vec<Effect>) {
        for message in std::mem::take(&mut self.failsafe.inbox) {
            if message.is_promise {
                self.handle_promise(message, effects);
            } else {
                self.handle_question(message);
            }
        }
    }
}
