//! The verdict on the start of each group that runs here. [`super::conditions`] publishes it, so
//! that a move, a drain or a start can wait for it on any node.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use woodward_engine::cluster::Name;
use woodward_model::util::sync::Locked;

/// A node that has published no verdict this long after a start runs an earlier release, or has
/// started the group by itself. Only the group's condition is known then, which takes two seconds
/// to appear.
pub const VERDICT_DELAY: Duration = Duration::from_secs(5);

/// The verdict on the services that a group has started under one epoch.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Start {
    pub epoch: u64,
    pub is_pending: bool,
    /// Which service has failed, and how.
    pub failure: Option<String>,
}

/// The starts on this node. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Starts(Arc<(Mutex<HashMap<Name, Start>>, Notify)>);

impl Starts {
    pub(super) fn get(&self, group: &Name) -> Option<Start> {
        self.0.0.locked().get(group).cloned()
    }

    pub(super) fn set(&self, group: &Name, start: Start) {
        self.0.0.locked().insert(group.clone(), start);
        self.0.1.notify_one();
    }

    pub(super) fn remove(&self, group: &Name) {
        self.0.0.locked().remove(group);
    }

    /// Waits until a verdict has been set.
    pub(super) async fn changed(&self) {
        self.0.1.notified().await;
    }
}
