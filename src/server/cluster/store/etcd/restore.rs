//! Keeps a restore of etcd from going unnoticed, even if it has raised etcd's revision.
//!
//! A backup lacks this node's latest heartbeats. Every transaction therefore requires the last
//! confirmed heartbeat to be there, so that nothing overwrites the evidence before the engine has
//! read it.

use std::sync::Mutex;

use serde_json::{Value as Json, json};
use woodward_engine::cluster::{Key, Transaction, Write};
use woodward_model::util::sync::Locked;

use super::Etcd;
use super::gateway::{RevisionOffset, TxnResponse, base64};
use crate::cluster::store::codec::Prefix;

/// The most keys that a confirmation writes. etcd allows 128 writes in a transaction.
const MAX_CARRIED: usize = 120;

/// A heartbeat that etcd has confirmed.
#[derive(Clone, Debug)]
pub(super) struct Witness {
    key: String,
    /// etcd's own revision of the write.
    revision: u64,
    offset: RevisionOffset,
}

impl Witness {
    /// Returns the condition that etcd still has this heartbeat or a later one, and a request for
    /// its key.
    pub(super) fn condition(&self) -> (Json, Json) {
        let key = base64(self.key.as_bytes());
        let before = self.revision.saturating_sub(1).to_string();
        let condition =
            json!({ "key": key, "target": "MOD", "result": "GREATER", "mod_revision": before });

        (condition, json!({ "request_range": { "key": key } }))
    }
}

/// The last heartbeat that etcd has confirmed since the cluster state was last read.
#[derive(Debug, Default)]
pub(super) struct LastBeat(Mutex<Option<Witness>>);

impl LastBeat {
    /// Returns the heartbeat that `transaction` has to require.
    pub(super) fn witness(
        &self,
        prefix: &Prefix,
        offset: RevisionOffset,
        transaction: &Transaction,
    ) -> Option<Witness> {
        let deletes = |witness: &Witness| {
            let mut writes = transaction.writes.iter();
            writes
                .any(|write| matches!(write, Write::Delete(key) if prefix.key(key) == witness.key))
        };

        let mut last = self.0.locked();
        last.take_if(|witness| witness.offset != offset || deletes(witness));
        last.clone()
    }

    /// Notes that a heartbeat was written at etcd's own `revision`.
    pub(super) fn note(
        &self,
        prefix: &Prefix,
        offset: RevisionOffset,
        beat: &Transaction,
        revision: u64,
    ) {
        let Some(Write::Put(key @ Key::Beat(_), _)) = beat.writes.first() else { return };

        let mut last = self.0.locked();
        if last.as_ref().is_none_or(|last| last.revision < revision) {
            *last = Some(Witness { key: prefix.key(key), revision, offset });
        }
    }

    /// Returns whether a transaction failed because etcd lacks the heartbeat that it required.
    pub(super) fn explains(&self, witness: Option<&Witness>, response: &TxnResponse) -> bool {
        let (Some(witness), Some(found)) = (witness, response.responses.first()) else {
            return false;
        };
        if response.succeeded {
            return false;
        }

        let revision = found["response_range"]["kvs"][0]["mod_revision"].as_str();
        match revision.and_then(|revision| revision.parse::<u64>().ok()) {
            Some(revision) => revision < witness.revision,
            // An operator has deleted the key, so the transaction's own conditions decide from now
            // on.
            None => {
                self.0.locked().take();
                true
            }
        }
    }

    /// Hands the question over to the engine, which judges every read. Returns whether the
    /// heartbeat is older in that read, where `revision_of` looks it up.
    pub(super) fn end_with_read(&self, revision_of: impl Fn(&[u8]) -> Option<u64>) -> bool {
        let witness = self.0.locked().take();
        witness.is_some_and(|it| {
            revision_of(it.key.as_bytes()).is_some_and(|found| found < it.revision)
        })
    }
}

impl Etcd {
    /// Returns the prefix of the cluster's keys.
    pub(crate) fn prefix(&self) -> &Prefix {
        &self.0.prefix
    }

    /// Returns the offset of the revisions, which grows with each confirmed restore.
    pub(crate) fn revision_offset(&self) -> u64 {
        self.0.common.base().unwrap_or_default().add
    }

    /// Sets the keys and values that the next confirmation of a restore writes. No node can act on
    /// the restored state before they are there.
    pub(crate) fn carry_over(&self, mut entries: Vec<(String, String)>) {
        entries.truncate(MAX_CARRIED);
        *self.0.carried.locked() = entries;
    }
}
