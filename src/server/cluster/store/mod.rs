//! The storage for the cluster state. It needs only transactions and watches. The store's own
//! leases, locks and elections play no part in deciding where a group runs.
//!
//! | module | purpose |
//! |---|---|
//! | [`etcd`] | the store in etcd |
//! | [`codec`] | the encoding of keys and values |
//! | `renewed` | certificates and passwords that are rotated at run time |

pub mod codec;
pub mod etcd;

use std::collections::BTreeSet;
use std::future::Future;
use std::pin::Pin;

use tokio::sync::mpsc::UnboundedReceiver;
use woodward_engine::cluster::{Answer, Key, Name, Transaction, Value};

/// The boxed future that the methods of a [`Store`] return.
pub type Later<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A linearizable key-value store with revisions. It is cheap to share. No method blocks, and the
/// returned futures may be dropped.
///
/// A transaction writes each key at most once, and has at most 128 conditions and 128 writes, which
/// is etcd's default limit (`--max-txn-ops`). A transaction that changes nothing creates no
/// revision.
pub trait Store: Send + Sync {
    /// Commits a transaction.
    ///
    /// * A heartbeat (`beat`) is hedged: it may be sent to several members at once, on dedicated
    ///   connections. The result is [`Answer::Unknown`] after two heartbeat intervals.
    /// * Any other transaction goes to one member and is never sent twice. The result is `Unknown`
    ///   if it was sent and no response came.
    fn commit(&self, transaction: Transaction, beat: bool) -> Later<Answer>;

    /// Reads the whole cluster state.
    fn read(&self) -> Later<Result<Snapshot, StoreError>>;

    /// Watches for changes after the revision `after`. They arrive in order, one complete revision
    /// at a time.
    ///
    /// If a member fails, the watch continues on another. It ends with [`Watched::Lost`] if changes
    /// were missed. Dropping the receiver stops it.
    fn watch(&self, after: u64) -> UnboundedReceiver<Watched>;

    /// Like [`Store::watch`], but leaves out the keys of all nodes except `nodes`. Changes arrive
    /// in order only for each key, and the caller has to notice a watch that stalls.
    fn watch_nodes(&self, after: u64, nodes: &BTreeSet<Name>) -> UnboundedReceiver<Watched> {
        let _ = nodes;
        self.watch(after)
    }

    /// Makes the store's revisions continue above `beyond`, after an operator has confirmed that
    /// the store was restored or replaced.
    ///
    /// From then on, every client that rereads the state sees all revisions raised by the same
    /// offset, and transactions of other clients are refused. A store that cannot do this
    /// returns [`Answer::Unknown`].
    fn raise(&self, beyond: u64) -> Later<Answer> {
        let _ = beyond;
        Box::pin(std::future::ready(Answer::Unknown))
    }

    /// Like [`Store::commit`], but stores `note` with every group state that the transaction
    /// writes. The next write of that state drops the note. Earlier releases ignore it.
    fn commit_with_note(&self, transaction: Transaction, note: serde_json::Value) -> Later<Answer> {
        let _ = (transaction, note);
        Box::pin(std::future::ready(Answer::Unknown))
    }

    /// Returns the note that was last seen with the state of `group`, without sending a request.
    fn note(&self, group: &str) -> Option<serde_json::Value> {
        let _ = group;
        None
    }

    /// Adapts the timeouts that depend on the heartbeat interval.
    fn set_beat(&self, beat: std::time::Duration) {
        let _ = beat;
    }

    /// Returns the last known state of each member without sending a request. It is used for
    /// display.
    fn members(&self) -> Vec<Seat>;
}

/// The state of one member of the store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seat {
    /// The member's address, as given in the settings.
    pub member: String,
    /// Why the member cannot be used: its error message, or a connection error. `None` if it works
    /// or has not been contacted yet.
    pub fault: Option<String>,
    /// Whether the member was the leader when it was last queried.
    pub leads: bool,
}

/// The cluster state at one revision.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Snapshot {
    /// The store's revision, or 0 if the store has been replaced and an operator has not confirmed
    /// that yet.
    pub revision: u64,
    /// Each key with the revision of its last write and its value, sorted by key.
    ///
    /// A value that cannot be decoded is left out, with a warning. A transaction that assumes its
    /// key to be absent is refused.
    pub entries: Vec<(Key, u64, Value)>,
}

/// A notification from a watch.
#[derive(Clone, Debug, PartialEq)]
pub enum Watched {
    /// The changes of one revision.
    Changed {
        /// The store's revision.
        revision: u64,
        /// The changed keys with their new values. `None` means that the key was deleted or its
        /// value cannot be decoded.
        changes: Vec<(Key, Option<Value>)>,
    },
    /// Changes were missed, for example because the store has compacted them. The state must be
    /// read again.
    Lost,
}

/// The reason why a request to the store failed. The cluster treats every such error as an outage:
/// it retries and never exits.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// No member responded in time.
    #[error("cannot reach etcd at {member}: {why}")]
    Away {
        /// The member that was tried last.
        member: String,
        /// The cause of the failure.
        why: String,
    },
    /// A member responded but refused the request, because of the login, permissions, its quota or
    /// an unsupported version.
    #[error("cannot use etcd at {member}: {why}")]
    Refused {
        /// The member that refused.
        member: String,
        /// The member's error message.
        why: String,
    },
}
