//! The saved stops and variables of failover groups, in keys like
//! `/woodward/CLUSTER/saved/site/stop/site/motor`.
//!
//! The keys are not part of the cluster state, whose reader ignores them. They share its prefix so that an
//! etcd user who is restricted to that prefix can read them, without which no group could start.

use serde_json::{Value, json};

use super::Etcd;
use super::gateway::{self, RangeResponse, TxnResponse, base64};
use crate::cluster::store::StoreError;
use crate::cluster::store::codec::Prefix;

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

    /// Returns the keys of a group, without their prefix, and their values.
    pub(crate) async fn read_decisions(&self, group: &str) -> Result<Vec<(String, Vec<u8>)>, StoreError> {
        let prefix = self.decisions_prefix(group);
        let (first, end) = (format!("{prefix}/"), format!("{prefix}0"));
        let range = json!({ "key": base64(first.as_bytes()), "range_end": base64(end.as_bytes()) });
        let listed: RangeResponse = self.request_in_turn(gateway::RANGE, &range).await?;
        let name =
            |key: &[u8]| String::from_utf8_lossy(key.get(first.len()..).unwrap_or_default()).into_owned();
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
                Some(value) => json!({ "request_put": { "key": key, "value": base64(value.as_bytes()) } }),
                None => json!({ "request_delete_range": { "key": key } }),
            }
        };
        let operations: Vec<Value> = changes.iter().map(operation).collect();
        self.request_in_turn::<TxnResponse>(gateway::TXN, &json!({ "success": operations })).await.map(drop)
    }
}
