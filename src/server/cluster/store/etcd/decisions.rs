//! The saved stops and variables of failover groups, in keys like
//! `/woodward/CLUSTER/saved/site/stop/site/motor`.
//!
//! The keys are not part of the cluster state, whose reader ignores them. They share its prefix so
//! that an etcd user who is restricted to that prefix can read them, without which no group could
//! start.

use std::collections::BTreeMap;
use std::sync::Mutex;

use serde_json::{Value, json};
use woodward_model::util::sort::CollectMap;
use woodward_model::util::sync::Locked;

use super::Etcd;
use super::gateway::{self, KeyValue, RangeResponse, TxnResponse, base64};
use crate::cluster::store::StoreError;
use crate::cluster::store::codec::Prefix;

/// The keys and values of all groups, as they were last read or watched.
#[derive(Debug, Default)]
pub(super) struct Known(Mutex<BTreeMap<String, String>>);

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl Known {
    pub(super) fn replace(&self, prefix: &Prefix, entries: &[KeyValue]) {
        let decisions = entries.iter().filter(|entry| prefix.is_decision(&entry.key));
        *self.0.locked() =
            decisions.map(|entry| (text(&entry.key), text(&entry.value))).collect_map();
    }

    /// Records that a key has a new value, or was deleted.
    pub(super) fn update(&self, key: &[u8], value: Option<&[u8]>) {
        match value {
            Some(value) => self.0.locked().insert(text(key), text(value)),
            None => self.0.locked().remove(&text(key)),
        };
    }
}

impl Prefix {
    /// Returns whether a key belongs to a saved stop or variable.
    pub(super) fn is_decision(&self, key: &[u8]) -> bool {
        key.strip_prefix(self.first().as_bytes()).is_some_and(|rest| rest.starts_with(b"saved/"))
    }
}

impl Etcd {
    fn decisions_prefix(&self, group: &str) -> String {
        format!("{}saved/{group}", self.0.prefix.first())
    }

    /// Returns the whole keys and the values of all groups, without sending a request.
    pub(crate) fn known_decisions(&self) -> BTreeMap<String, String> {
        self.0.decisions.0.locked().clone()
    }

    /// Returns the keys of a group, without their prefix, and their values.
    pub(crate) async fn read_decisions(
        &self,
        group: &str,
    ) -> Result<Vec<(String, Vec<u8>)>, StoreError> {
        let prefix = self.decisions_prefix(group);
        let (first, end) = (format!("{prefix}/"), format!("{prefix}0"));
        let range = json!({ "key": base64(first.as_bytes()), "range_end": base64(end.as_bytes()) });
        let listed: RangeResponse = self.request_in_turn(gateway::RANGE, &range).await?;
        let name = |key: &[u8]| {
            String::from_utf8_lossy(key.get(first.len()..).unwrap_or_default()).into_owned()
        };
        Ok(listed.kvs.into_iter().map(|entry| (name(&entry.key), entry.value)).collect())
    }

    /// Writes the keys of a group in one transaction. A key without a value is deleted.
    pub(crate) async fn write_decisions(
        &self,
        group: &str,
        changes: &[(String, Option<String>)],
    ) -> Result<(), StoreError> {
        let prefix = self.decisions_prefix(group);
        let operation = |(key, value): &(String, Option<String>)| {
            let key = base64(format!("{prefix}/{key}").as_bytes());
            match value {
                Some(value) => {
                    json!({ "request_put": { "key": key, "value": base64(value.as_bytes()) } })
                }
                None => json!({ "request_delete_range": { "key": key } }),
            }
        };
        let operations: Vec<Value> = changes.iter().map(operation).collect();
        self.request_in_turn::<TxnResponse>(gateway::TXN, &json!({ "success": operations }))
            .await?;

        // The watch of a large cluster does not cover these keys.
        for (key, value) in changes {
            self.0
                .decisions
                .update(format!("{prefix}/{key}").as_bytes(), value.as_deref().map(str::as_bytes));
        }
        Ok(())
    }
}
