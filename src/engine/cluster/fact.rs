//! What a cluster tells.

use super::register::Why;
use super::{Epoch, Name, Term};

/// Something that has happened, on this node or seen from it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Fact {
    /// This node is a member.
    Joined {
        /// Its term.
        term: Term,
    },
    /// This node's term is over.
    TermOver {
        /// Number of the term.
        term: Term,
        /// The groups that were killed with it.
        groups: Vec<Name>,
        /// `no beat was confirmed in time`, `declared dead by h2`, ...
        why: String,
    },
    /// The register does not answer; the right to run ends in so many milliseconds.
    StoreAway {
        /// Milliseconds.
        left: u64,
    },
    /// It answers again.
    StoreBack,
    /// Another machine has this node's name and beats: this one waits until it is gone.
    NameTaken,
    /// A node was not seen for `wait`.
    NodeDead {
        /// Name of the node.
        node: Name,
        /// Milliseconds since its last beat was seen.
        silent: u64,
    },
    /// It is seen again.
    NodeBack {
        /// Name of the node.
        node: Name,
    },
    /// A group has a new owner. Told by whoever decided it, and by the new owner.
    Given {
        /// Name of the group.
        group: Name,
        /// Since when.
        epoch: Epoch,
        /// From whom.
        from: Option<Name>,
        /// To whom; `None`: to nobody.
        to: Option<Name>,
        /// Why the group is there.
        why: Why,
    },
    /// It is brought up here.
    Starting {
        /// Name of the group.
        group: Name,
        /// Its token.
        epoch: Epoch,
    },
    /// It is up here.
    Active {
        /// Name of the group.
        group: Name,
        /// Its token.
        epoch: Epoch,
        /// Milliseconds since it was given to this node.
        took: u64,
    },
    /// It is brought down here.
    Stopping {
        /// Name of the group.
        group: Name,
        /// Its token.
        epoch: Epoch,
    },
    /// Nothing of it runs here any more.
    Down {
        /// Name of the group.
        group: Name,
        /// Its token.
        epoch: Epoch,
        /// Milliseconds the stop took.
        took: u64,
    },
    /// No node is able to run it: a person is needed.
    Broken {
        /// Name of the group.
        group: Name,
        /// Of each node why not.
        why: String,
    },
    /// It was killed and does not end: nobody else starts it.
    Stuck {
        /// Name of the group.
        group: Name,
        /// Its token.
        epoch: Epoch,
    },
    /// The register is older than what was seen of it (it was restored or emptied): nothing runs by it until it has gone
    /// beyond that, which a person can bring about ([`super::Request::Restored`]).
    StoreOlder {
        /// Its revision.
        revision: u64,
        /// What was seen.
        seen: u64,
    },
    /// A node was fenced, or not.
    Fenced {
        /// Name of the node.
        node: Name,
        /// What came of it.
        result: Result<(), String>,
    },
    /// What a person wished for cannot be done any more: the wish is forgotten.
    NotMoved {
        /// Name of the group.
        group: Name,
        /// Where it was to go, and why it does not.
        why: String,
    },
    /// A failback is not done yet.
    FailbackWaits {
        /// Name of the group.
        group: Name,
        /// Where it would go.
        to: Name,
        /// What for.
        why: String,
    },
    /// Nothing is done by itself, and services run on without the store for so long.
    Paused {
        /// Milliseconds.
        lasts: u64,
    },
    /// Nothing is done by itself, or again.
    Maintenance {
        /// On or off.
        on: bool,
    },
}
