//! The input events of the cluster state machine.

use super::register::{Key, Order, Value};
use super::{Epoch, Name, Term};
use crate::interface::event::ReqId;
use std::time::Duration;

/// The outcome of an effect, a change of the cluster state, a request, or the passing of time.
/// Events for a past term or epoch are ignored.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// The whole cluster state at `revision`, in response to [`super::Effect::Read`].
    Read {
        /// The store's revision.
        revision: u64,
        /// Every key, with the revision at which it was written and its value.
        entries: Vec<(Key, u64, Value)>,
    },
    /// The changes made by one revision. Revisions must be delivered in order and without gaps; one
    /// that is already known is ignored. After [`super::Cluster::set_watched_nodes`], the order
    /// matters only for each key.
    Changed {
        /// The revision that made the changes.
        revision: u64,
        /// The changed keys with their new values. `None` means that the key was deleted.
        changes: Vec<(Key, Option<Value>)>,
    },
    /// The watch has missed changes, so the whole cluster state must be read again.
    Lost,
    /// The result of a transaction. Each transaction gets one result, in any order and at any time,
    /// or none if the daemon dies.
    Answered {
        /// The ID of the transaction.
        id: u64,
        /// The result.
        answer: Answer,
    },
    /// The keeper has acknowledged a deadline, so heartbeats may continue.
    Armed {
        /// The sequence number of the `Arm` effect.
        number: u64,
    },
    /// The keeper does not respond, so the lease cannot be enforced. The daemon kills the node's
    /// groups itself.
    Unguarded,
    /// The wall clock was set forward. The keeper treats that as time during which the machine was
    /// suspended, and moves the deadline closer by the same amount.
    ClockSet {
        /// How far the clock was set forward, in milliseconds.
        ahead: u64,
    },
    /// All groups of this term have been killed, by the keeper or, if the keeper is gone, by the
    /// daemon.
    Fired {
        /// Number of the term.
        term: Term,
    },
    /// All services of a group are ready, and its virtual addresses are up.
    Up {
        /// Name of the group.
        group: Name,
        /// The epoch under which the group was started.
        epoch: Epoch,
    },
    /// A service of a running group was restarted. This resets the `quiet` time for failback.
    Restarted {
        /// Name of the group.
        group: Name,
    },
    /// A group has fully stopped, and its virtual addresses are removed.
    Down {
        /// Name of the group.
        group: Name,
        /// The epoch under which the group was started.
        epoch: Epoch,
        /// Why the group stopped.
        how: Down,
    },
    /// A process of a group does not exit although it was killed, for example because it is in
    /// uninterruptible sleep.
    Stuck {
        /// Name of the group.
        group: Name,
        /// The epoch under which the group was started.
        epoch: Epoch,
    },
    /// The result of a failback probe on this node.
    Probed {
        /// Name of the group.
        group: Name,
        /// Success, or why the group cannot run here.
        result: Result<(), String>,
    },
    /// The result of a group's `before_move` command.
    Prepared {
        /// Name of the group.
        group: Name,
        /// The epoch under which the group was started.
        epoch: Epoch,
        /// Success, or why the group has to stay.
        result: Result<(), String>,
    },
    /// The result of fencing a node.
    Fenced {
        /// Name of the node.
        node: Name,
        /// Success, or why fencing failed.
        result: Result<(), String>,
    },
    /// A request from an operator or from the daemon.
    Request {
        /// The ID to use in [`super::Effect::Reply`].
        id: ReqId,
        /// The requested action.
        request: Request,
    },
    /// Time has passed.
    Tick,
}

/// The result of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Answer {
    /// The transaction was committed at this revision.
    Done(u64),
    /// The transaction was not committed because a condition failed.
    Refused,
    /// The result is unknown because of a timeout or an error. The transaction may still be
    /// committed later.
    Unknown,
}

/// Why a group has stopped.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Down {
    /// The group was asked to stop.
    Asked,
    /// The tree gave up (`exhausted = "failover"`) or could not be started. Contains the reason.
    GaveUp(String),
    /// The tree shut itself down, or its essential child exited. The group is finished and does not
    /// fail over.
    Done,
    /// An operator stopped the tree on this node, so it stays down.
    Stopped,
}

/// An operation that can be requested of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Request {
    /// Move a group to another node.
    Move {
        /// Name of the group.
        group: Name,
        /// The target node, or `None` for the best other node.
        to: Option<Name>,
        /// Who made the request, and why.
        order: Order,
    },
    /// Move all groups off a node and keep them off until [`Request::Undrain`]. A group that no
    /// other node can run stays where it is.
    Drain {
        /// Name of the node.
        node: Name,
        /// Who made the request, and why.
        order: Order,
    },
    /// Allow a drained node to run groups again.
    Undrain {
        /// Name of the node.
        node: Name,
    },
    /// Switch maintenance mode, in which no group is started, stopped, moved or taken over
    /// automatically. Leases still expire.
    Maintain {
        /// Whether to turn maintenance mode on or off.
        on: bool,
        /// Who made the request, and why.
        order: Order,
    },
    /// Enter maintenance mode and keep services running even without the store. The pause ends
    /// after `lasts`, or with [`Request::Maintain`] and `on: false`.
    Pause {
        /// The length of the pause, at most one day.
        lasts: Duration,
        /// Who made the request, and why.
        order: Order,
    },
    /// Clear the record that a group gave up on a node, after an operator has fixed the cause.
    Forgive {
        /// Name of the group.
        group: Name,
        /// The node, or `None` for all nodes.
        node: Option<Name>,
    },
    /// Stop a group and keep it stopped on every node until [`Request::Start`].
    Stop {
        /// Name of the group.
        group: Name,
        /// Who made the request, and why.
        order: Order,
    },
    /// Allow a stopped or broken group to run again.
    Start {
        /// Name of the group.
        group: Name,
    },
    /// Confirm that a node is powered off. This has the same effect as fencing it.
    Confirm {
        /// Name of the node.
        node: Name,
        /// Who made the request, and why.
        order: Order,
    },
    /// Remove a permanently retired node from the cluster state.
    Remove {
        /// Name of the node.
        node: Name,
    },
    /// Accept a store that was deliberately restored or moved, although it is older than data
    /// already seen.
    Restored,
    /// Hand this node's groups over to other nodes and leave the cluster. Ends with
    /// [`super::Effect::Left`].
    Leave,
}
