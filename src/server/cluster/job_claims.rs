//! Claims the due times of scheduled jobs in etcd, so that each runs on at most one node.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use woodward_host::os::clock;
use woodward_model::plan::schedule::ledger::may_claim;
use woodward_runtime::jobs::claims::{Claims, LastClaim, Pending};

use crate::cluster::store::StoreError;
use crate::cluster::store::etcd::Etcd;

/// How often one claim is attempted while other writes keep changing the key.
const MAX_ATTEMPTS: usize = 3;

/// The value of a job's key.
#[derive(Serialize, Deserialize)]
struct Claim {
    due: i64,
    /// The daemon that made the claim, so that it recognizes its own write after a lost response.
    /// The value begins with the name of its node and a space.
    by: String,
}

/// The claims of one daemon.
#[derive(Clone)]
pub(crate) struct JobClaims {
    etcd: Etcd,
    node: Arc<str>,
    claimant: Arc<str>,
}

impl JobClaims {
    pub(crate) fn new(etcd: Etcd, node: &str) -> JobClaims {
        let claimant = format!("{node} {} {}", std::process::id(), clock::wall());
        JobClaims { etcd, node: node.into(), claimant: claimant.into() }
    }

    /// Returns the last claim and its revision. A value that cannot be decoded counts as no claim.
    async fn read(&self, path: &str) -> Result<(Option<Claim>, u64), String> {
        let (value, revision) =
            self.etcd.read_job(path).await.map_err(|error| self.explain(path, &error))?;
        Ok((serde_json::from_slice(&value).ok(), revision))
    }

    async fn try_claim(&self, path: &str, due: i64) -> Result<bool, String> {
        let claim = Claim { due, by: self.claimant.to_string() };
        let value = serde_json::to_vec(&claim).map_err(|error| error.to_string())?;
        for _ in 0..MAX_ATTEMPTS {
            let (last, revision) = self.read(path).await?;
            if let Some(last) = last.filter(|last| !may_claim(due, last.due)) {
                return Ok(last.due == due && last.by == claim.by);
            }
            let written = self.etcd.write_job(path, revision, &value).await;
            if written.map_err(|error| self.explain(path, &error))? {
                return Ok(true);
            }
        }
        Err(format!("the etcd key {} keeps being changed concurrently", self.etcd.job_key(path)))
    }

    fn explain(&self, path: &str, error: &StoreError) -> String {
        format!("{error} (key {})", self.etcd.job_key(path))
    }
}

impl Claims for JobClaims {
    fn last(&self, path: &str) -> Pending<Option<LastClaim>> {
        let this = self.clone();
        let path = path.to_owned();
        Box::pin(async move {
            let (last, _) = this.read(&path).await?;
            Ok(last.map(|Claim { due, by }| LastClaim {
                due,
                is_own: by.split(' ').next() == Some(&*this.node),
            }))
        })
    }

    fn claim(&self, path: &str, due: i64) -> Pending<bool> {
        let this = self.clone();
        let path = path.to_owned();
        Box::pin(async move { this.try_claim(&path, due).await })
    }
}
