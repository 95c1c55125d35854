//! The service directory: the keys in etcd through which hosts follow each other's services.
//!
//! | key | written by | value |
//! |---|---|---|
//! | `dependents/PATH//NODE/CHILD` | the host of the external child `CHILD` | a [`Claim`] |
//! | `providers/PATH//NODE` | each host that runs `PATH`, while it has a claim | an [`Offer`], which expires |
//!
//! The dispatcher states what this host wants to watch and to write ([`Wanted`]), and receives what the other hosts have
//! written ([`Update`]). It never waits for etcd; `daemon/directory.rs` does the reading and writing.
#![cfg_attr(not(feature = "full"), allow(dead_code))]

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};

use super::Handle;
use super::inbox::Input;
use crate::record::format::is_within;

/// What a host reports about a service that it runs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Offer {
    pub state: OfferState,
    /// Identifies the run of the service among all runs on its node. It is empty while the service is down.
    pub life: String,
    /// The fencing token of the service's failover group, or 0. A higher one supersedes all lower ones.
    pub epoch: u64,
    /// The incident on the provider's node that led to this state, or 0.
    pub incident: u64,
    /// A clause that explains the state, such as `because it was killed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// Whether the service is stopping or down because an operator has stopped it or a supervisor above it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub planned: bool,
}

/// The state of a provider.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OfferState {
    Ready,
    /// The provider is about to be stopped, once the dependents that restart with it have stopped.
    Stopping,
    #[default]
    #[serde(other)]
    Down,
}

/// What a host reports about one of its external children.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Claim {
    /// The provider's node and life, while services that restart with that life are running.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uses: Option<(String, String)>,
    /// Whether those services are being stopped.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stopping: bool,
}

/// A range of keys to watch.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    /// The offers for this path.
    Providers(String),
    /// The claims on all paths of this tree.
    Dependents(String),
}

impl Topic {
    pub(crate) fn prefix(&self) -> String {
        match self {
            Topic::Providers(path) => offer_key(path, ""),
            Topic::Dependents(tree) => format!("dependents/{tree}/"),
        }
    }
}

pub(crate) fn offer_key(path: &str, node: &str) -> String {
    format!("providers/{path}//{node}")
}

pub(crate) fn claim_key(provider: &str, node: &str, child: &str) -> String {
    format!("dependents/{provider}//{node}/{child}")
}

/// Splits a key of [`Topic::Dependents`], without its prefix, into the provider's path and `NODE/CHILD`.
pub(super) fn split_claim_key(tree: &str, key: &str) -> Option<(String, String)> {
    let whole = format!("{tree}/{key}");
    whole.split_once("//").map(|(path, dependent)| (path.to_owned(), dependent.to_owned()))
}

/// Everything that this host wants to watch and to write.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Wanted {
    pub topics: BTreeSet<Topic>,
    /// The offers by path. Where `cause` is missing, the writer fills it in from the history.
    pub offers: BTreeMap<String, Offer>,
    /// The claims, by the provider's path and the external child's path.
    pub claims: BTreeMap<(String, String), Claim>,
}

/// An input to the dispatcher that concerns the directory. Keys do not include the prefix of their topic.
pub(crate) enum Update {
    /// This daemon uses etcd under this node name.
    Joined(String),
    /// This daemon does not use etcd.
    Unavailable,
    /// All keys of a topic.
    Listed(Topic, Vec<(String, Vec<u8>)>),
    /// A key has a new value, or was deleted.
    Changed(Topic, String, Option<Vec<u8>>),
    /// A topic cannot be watched, for this reason.
    Lost(Topic, String),
    /// A failover group is about to be stopped. The sender is dropped when its dependents have stopped.
    GroupLeaves(String, oneshot::Sender<()>),
}

impl Handle {
    /// Makes the dispatcher use the directory, and returns what it wants from it.
    pub(crate) fn join_directory(&self, node: &str) -> watch::Receiver<Wanted> {
        self.update_directory(Update::Joined(node.to_owned()));
        self.directory.subscribe()
    }

    pub(crate) fn update_directory(&self, update: Update) {
        self.inbox.post(Input::Directory(Box::new(update)));
    }

    /// Notifies the dependents on other hosts that a failover group is about to stop here. The receiver resolves when
    /// they have stopped or have run out of time. Returns `None` if no host depends on the group.
    pub(crate) fn stop_dependents_of(&self, group: &str) -> Option<oneshot::Receiver<()>> {
        let is_provider = self.directory.borrow().offers.keys().any(|path| is_within(path, group));
        is_provider.then(|| {
            let (done, stopped) = oneshot::channel();
            self.update_directory(Update::GroupLeaves(group.to_owned(), done));
            stopped
        })
    }
}
