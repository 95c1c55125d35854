//! Connects the runtime's saved stops and variables to etcd.

use std::sync::Arc;

use woodward_runtime::saved::{Pending, SharedStore};

use crate::cluster::store::etcd::Etcd;

pub(super) struct DecisionStore {
    pub(super) etcd: Arc<Etcd>,
    /// Whether the settings have neither a login nor a client certificate.
    pub(super) is_open: bool,
}

impl SharedStore for DecisionStore {
    fn list(&self, group: &str) -> Pending<Vec<(String, Vec<u8>)>> {
        let etcd = self.etcd.clone();
        let group = group.to_owned();
        Box::pin(
            async move { etcd.read_decisions(&group).await.map_err(|error| error.to_string()) },
        )
    }

    fn write(&self, group: &str, changes: Vec<(String, Option<String>)>) -> Pending<()> {
        let etcd = self.etcd.clone();
        let group = group.to_owned();
        Box::pin(async move {
            etcd.write_decisions(&group, &changes).await.map_err(|error| error.to_string())
        })
    }

    fn is_open(&self) -> bool {
        self.is_open
    }
}
