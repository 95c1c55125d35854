//! The progress of scheduled jobs, in keys like `/woodward/CLUSTER.jobs/site/backup`.
//!
//! They are outside the cluster's prefix, because earlier releases warn about every unknown key
//! inside it.

use serde_json::json;
use tokio::time::Instant;

use super::Etcd;
use super::gateway::{self, TxnResponse, base64};
use super::member::Pool;
use crate::cluster::store::StoreError;

impl Etcd {
    /// Returns the key of the job at `path`.
    pub(crate) fn job_key(&self, path: &str) -> String {
        format!("{}.jobs/{path}", self.0.prefix.first().trim_end_matches('/'))
    }

    /// Returns the value of a job's key and the revision of its last write. Both are empty if it
    /// does not exist.
    pub(crate) async fn read_job(&self, path: &str) -> Result<(Vec<u8>, u64), StoreError> {
        let request = json!({ "key": base64(self.job_key(path).as_bytes()) });
        let answer = self.0.range(request.to_string().into()).await?;
        Ok(answer
            .kvs
            .into_iter()
            .next()
            .map(|entry| (entry.value, entry.mod_revision))
            .unwrap_or_default())
    }

    /// Writes a job's key, and returns `false` instead if it has changed since `revision`. That
    /// condition makes it safe to try one member after another.
    pub(crate) async fn write_job(
        &self,
        path: &str,
        revision: u64,
        value: &[u8],
    ) -> Result<bool, StoreError> {
        let key = base64(self.job_key(path).as_bytes());
        let request = json!({
            "compare": [{ "key": key, "target": "MOD", "result": "EQUAL", "mod_revision": revision.to_string() }],
            "success": [{ "request_put": { "key": key, "value": base64(value) } }],
        });
        let mut last = StoreError::Away {
            member: "any member".to_owned(),
            why: "no member responds".to_owned(),
        };
        for (_, member) in self.0.members_by_preference() {
            let body = request.to_string().into();
            let until = Instant::now() + self.0.request_timeout();
            match member.request::<TxnResponse>(Pool::General, gateway::TXN, body, until).await {
                Ok(answer) => return Ok(answer.succeeded),
                Err(fault) => last = fault.into_store_error(&member),
            }
        }
        Err(last)
    }
}
