//! The effects that the cluster state machine asks its embedder to carry out.

use super::{Epoch, Fact, Name, Term, Transaction};
use crate::interface::event::ReqId;
use crate::interface::time::Time;
use std::time::Duration;

/// An action to carry out, a reply, or an event for the history.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// Read the whole cluster state and watch it from that revision. Outcome: `Read`, and possibly
    /// `Lost` later.
    Read,
    /// Carry out a transaction. Outcome: `Answered`.
    Commit {
        /// The ID to report in `Answered`.
        id: u64,
        /// The conditions to check and the writes to make.
        transaction: Transaction,
        /// The transaction is a heartbeat. Repeating it is harmless, so it may be sent through all
        /// members of the store at once; it is abandoned after two heartbeat intervals.
        /// Other transactions are sent once.
        beat: bool,
    },
    /// Advance the revision of an outdated store, at an operator's request. Outcome: `Answered`.
    Raise {
        /// The ID to report in `Answered`.
        id: u64,
        /// The revision to exceed, which is the highest that this node has seen.
        beyond: u64,
    },
    /// Begin a new term, whose deadlines the keeper must enforce. Processes left from an earlier
    /// term are killed.
    Begin {
        /// Number of the term.
        term: Term,
    },
    /// Change how far ahead the deadlines of this term may be, for example when a pause begins or
    /// ends. There is no outcome.
    Lengthen {
        /// Number of the term.
        term: Term,
        /// The longest allowed lease.
        hold: Duration,
    },
    /// Set the lease deadline in the keeper, which also applies it to the virtual addresses and the
    /// gate. Outcome: `Armed`, or none.
    Arm {
        /// Number of the term.
        term: Term,
        /// The sequence number to report in `Armed`.
        number: u64,
        /// When the lease expires, on the clock passed to `handle`.
        deadline: Time,
    },
    /// Kill all groups of this term now, regardless of the deadline. Outcome: `Fired`.
    End {
        /// Number of the term.
        term: Term,
    },
    /// Start a group. It must be bound to the term's deadline before any of its processes starts.
    /// Outcomes: `Up`, `Down`.
    Start {
        /// Name of the group.
        group: Name,
        /// The group's epoch (fencing token).
        epoch: Epoch,
        /// The term whose deadline applies to the group.
        term: Term,
    },
    /// Keep a group that was found running after a daemon restart under the same keeper.
    Keep {
        /// Name of the group.
        group: Name,
        /// The group's epoch (fencing token).
        epoch: Epoch,
    },
    /// Stop a group gracefully, removing its virtual addresses first. Outcome: `Down`.
    Stop {
        /// Name of the group.
        group: Name,
        /// The epoch under which the group was started.
        epoch: Epoch,
    },
    /// Test whether a group could run on this node (`failback.probe`). Outcome: `Probed`.
    Probe {
        /// Name of the group.
        group: Name,
    },
    /// Run the group's `before_move` command while the group is still running. Outcome: `Prepared`.
    Prepare {
        /// Name of the group.
        group: Name,
        /// The epoch under which the group was started.
        epoch: Epoch,
    },
    /// Cut a node's power. Outcome: `Fenced`.
    Fence {
        /// Name of the node.
        node: Name,
        /// The groups that need the fencing and whose fence agents are used.
        groups: Vec<Name>,
    },
    /// Reply to a request.
    Reply {
        /// The ID of the request.
        id: ReqId,
        /// On failure, the reason, worded to follow `cannot ...: `.
        result: Result<(), String>,
    },
    /// This node has left the cluster cleanly.
    Left,
    /// An event to record in the history, which may also trigger an alert.
    Fact(Fact),
}
