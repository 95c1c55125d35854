//! The service directory: the keys in etcd through which hosts follow each other's services.
//!
//! | key | written by | value |
//! |---|---|---|
//! | `dependents/PATH//NODE/CHILD` | the host of the external child `CHILD` | a [`Claim`] |
//! | `providers/PATH//NODE` | each host that runs `PATH`, while it has a claim | an [`Offer`], which expires |
//!
//! The dispatcher states what this host wants to watch and to write ([`Wanted`]), and receives what
//! the other hosts have written ([`Update`]). It never waits for etcd; `daemon/directory` does the
//! reading and writing.
//!
//! `dispatcher/external.rs` and `dispatcher/providing.rs` turn the updates into inputs of the
//! engine. `stop_order` decides the order of stops across hosts, and `dispatcher/busy/peers.rs`
//! connects it with the waits for busy services. `plan/site.rs` checks the files of a site.
#![cfg_attr(not(feature = "full"), allow(dead_code))]

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};
use woodward_host::record::format::is_within;
use woodward_host::record::waits::AwaitedService;

use crate::Handle;
use crate::dispatcher::inbox::Input;

/// What a host reports about a service that it runs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Offer {
    pub state: OfferState,
    /// Identifies the run of the service among all runs on its node. It is empty while the service
    /// is down.
    pub life: String,
    /// The fencing token of the service's failover group, or 0. A higher one supersedes all lower
    /// ones.
    pub epoch: u64,
    /// The incident on the provider's node that led to this state, or 0.
    pub incident: u64,
    /// A clause that explains the state, such as `because it was killed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// Whether the service is stopping or down because an operator has stopped it or a supervisor
    /// above it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub planned: bool,
    /// Whether the service is stopping because it is unhealthy, so that it cannot serve a
    /// dependent's cleanup.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unhealthy: bool,
    /// Whether the service is down, and its host will not start it by itself.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stays_down: bool,
    /// Whether an operator is shutting the host's woodward down, so that this offer is going to
    /// expire.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_last: bool,
    /// The planned operations that stop the service.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub intents: Vec<Intent>,
    /// A recent reading of the host's monotonic clock while there are intents, or 0.
    #[serde(skip_serializing_if = "is_zero")]
    pub ping: u64,
}

/// A planned operation that stops a provider. See [`super::stop_order`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Intent {
    /// The ID of the operation's wait.
    pub(crate) id: String,
    /// A description, such as `the restart of acs/manager by ana on gas01`.
    pub(crate) operation: String,
    /// The life of the provider that the operation ends.
    pub(crate) life: String,
    /// When the operation was requested, on the same clock as the offer's `ping`.
    pub(crate) since: u64,
    pub(crate) phase: Phase,
}

/// How far the operation of an [`Intent`] is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Phase {
    Proceeding,
    /// An operator has decided to interrupt the busy services.
    Hurried,
    #[default]
    #[serde(other)]
    Waiting,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The state of a provider.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OfferState {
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
pub struct Claim {
    /// Whether busy services may stop with the provider. Only such a claim answers intents.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) can_be_busy: bool,
    /// The services that each intent has to wait for, by its ID.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) answers: BTreeMap<String, Vec<AwaitedService>>,
    /// The ID of an intent and `PATH on NODE`, for each service that is still busy after its
    /// `max`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) expired: Vec<(String, String)>,
    /// The `ping` of the offer that was last seen.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) ping: u64,
    /// The provider's node and life, while services that restart with that life are running.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) uses: Option<(String, String)>,
    /// Whether those services are being stopped.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) stopping: bool,
}

/// A range of keys to watch.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// The offers for this path.
    Providers(String),
    /// The claims on all paths of this tree.
    Dependents(String),
}

impl Topic {
    pub fn prefix(&self) -> String {
        match self {
            Topic::Providers(path) => offer_key(path, ""),
            Topic::Dependents(tree) => format!("dependents/{tree}/"),
        }
    }
}

pub fn offer_key(path: &str, node: &str) -> String {
    format!("providers/{path}//{node}")
}

pub fn claim_key(provider: &str, node: &str, child: &str) -> String {
    format!("dependents/{provider}//{node}/{child}")
}

/// Splits a key of [`Topic::Dependents`], without its prefix, into the provider's path and
/// `NODE/CHILD`.
pub(crate) fn split_claim_key(tree: &str, key: &str) -> Option<(String, String)> {
    let whole = format!("{tree}/{key}");
    whole.split_once("//").map(|(path, dependent)| (path.to_owned(), dependent.to_owned()))
}

/// Everything that this host wants to watch and to write.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Wanted {
    pub topics: BTreeSet<Topic>,
    /// The offers by path. Where `cause` is missing, the writer fills it in from the history.
    pub offers: BTreeMap<String, Offer>,
    /// The claims, by the provider's path and the external child's path.
    pub claims: BTreeMap<(String, String), Claim>,
    /// The trees that may have busy dependents on other hosts.
    pub(crate) protected: BTreeSet<String>,
}

/// An input to the dispatcher that concerns the directory. Keys do not include the prefix of their
/// topic.
pub enum Update {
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
    /// A failover group is about to be stopped. The sender is dropped when its dependents have
    /// stopped.
    GroupLeaves(String, oneshot::Sender<()>),
    /// These failover groups are stopped on all nodes, or an operator has requested that.
    GroupsStopped(BTreeSet<String>),
    /// An operator has requested a shutdown.
    ShutdownRequested,
}

impl Handle {
    /// Makes the dispatcher use the directory.
    pub(crate) fn join_directory(&self, node: &str) {
        let trees = self.plans.load().iter().map(|plan| plan.id().to_owned()).collect();

        self.directory.send_modify(|wanted| wanted.protected = trees);
        self.update_directory(Update::Joined(node.to_owned()));
    }

    pub fn wanted_from_directory(&self) -> watch::Receiver<Wanted> {
        self.directory.subscribe()
    }

    pub fn update_directory(&self, update: Update) {
        self.inbox.post(Input::Directory(Box::new(update)));
    }

    /// Notifies the dependents on other hosts that a failover group is about to stop here. The
    /// receiver resolves when they have stopped or have run out of time. Returns `None` if no
    /// host depends on the group.
    pub fn stop_dependents_of(&self, group: &str) -> Option<oneshot::Receiver<()>> {
        let is_provider = self.directory.borrow().offers.keys().any(|path| is_within(path, group));
        if !is_provider {
            return None;
        }

        let (done, stopped) = oneshot::channel();
        self.update_directory(Update::GroupLeaves(group.to_owned(), done));
        Some(stopped)
    }
}
