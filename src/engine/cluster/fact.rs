//! The events that the cluster state machine reports for the history.

use super::register::Why;
use super::{Epoch, Name, Term};

/// Something that happened on this node, or that this node observed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Fact {
    /// This node has joined the cluster.
    Joined {
        /// Number of the new term.
        term: Term,
    },
    /// This node's term has ended.
    TermOver {
        /// Number of the term.
        term: Term,
        /// The groups that were killed with it.
        groups: Vec<Name>,
        /// The reason, such as `no heartbeat was confirmed in time` or `declared dead by h2`.
        why: String,
    },
    /// The store does not respond.
    StoreAway {
        /// Milliseconds until the lease expires.
        left: u64,
    },
    /// The store responds again.
    StoreBack,
    /// Another machine is sending heartbeats under this node's name. This node waits until that
    /// stops.
    NameTaken,
    /// A node has sent no heartbeat for its `wait` time.
    NodeDead {
        /// Name of the node.
        node: Name,
        /// Milliseconds since its last heartbeat was seen.
        silent: u64,
    },
    /// A node that was considered dead is sending heartbeats again.
    NodeBack {
        /// Name of the node.
        node: Name,
    },
    /// A group has a new owner. Reported by the node that made the decision and by the new owner.
    Given {
        /// Name of the group.
        group: Name,
        /// The epoch that begins with this assignment.
        epoch: Epoch,
        /// The previous owner.
        from: Option<Name>,
        /// The new owner, or `None` if the group has none.
        to: Option<Name>,
        /// The reason for the assignment.
        why: Why,
    },
    /// A group is starting on this node.
    Starting {
        /// Name of the group.
        group: Name,
        /// The group's epoch (fencing token).
        epoch: Epoch,
    },
    /// A group has become ready on this node.
    Active {
        /// Name of the group.
        group: Name,
        /// The group's epoch (fencing token).
        epoch: Epoch,
        /// Milliseconds since the group was assigned to this node.
        took: u64,
    },
    /// A group is stopping on this node.
    Stopping {
        /// Name of the group.
        group: Name,
        /// The group's epoch (fencing token).
        epoch: Epoch,
    },
    /// A group has fully stopped on this node.
    Down {
        /// Name of the group.
        group: Name,
        /// The group's epoch (fencing token).
        epoch: Epoch,
        /// Milliseconds the stop took.
        took: u64,
    },
    /// No node can run a group, so an operator has to intervene.
    Broken {
        /// Name of the group.
        group: Name,
        /// The reason for each node.
        why: String,
    },
    /// A group was killed but has not exited, so no other node starts it.
    Stuck {
        /// Name of the group.
        group: Name,
        /// The group's epoch (fencing token).
        epoch: Epoch,
    },
    /// The store is older than data already seen, because it was restored or emptied. No group runs
    /// until its revision has caught up, which an operator can force with
    /// [`super::Request::Restored`].
    StoreOlder {
        /// The store's revision. A restore may have raised it above `seen`.
        revision: u64,
        /// The highest revision that this node has seen.
        seen: u64,
    },
    /// An attempt to fence a node has finished.
    Fenced {
        /// Name of the node.
        node: Name,
        /// Success, or why fencing failed.
        result: Result<(), String>,
    },
    /// A move cannot be carried out. If an operator requested it, the request is dropped.
    NotMoved {
        /// Name of the group.
        group: Name,
        /// Why the group stays where it is.
        why: String,
    },
    /// A failback is waiting for a condition.
    FailbackWaits {
        /// Name of the group.
        group: Name,
        /// The preferred node.
        to: Name,
        /// The condition that is not met yet.
        why: String,
        /// Milliseconds until `steady`, `quiet` and `flap` have all passed, if the failback waits
        /// for one of them.
        left: Option<u64>,
    },
    /// A pause has begun: nothing is moved automatically, and services keep running without the
    /// store.
    Paused {
        /// The length of the pause in milliseconds.
        lasts: u64,
    },
    /// Maintenance mode was turned on or off.
    Maintenance {
        /// Whether maintenance mode is now on.
        on: bool,
    },
}
