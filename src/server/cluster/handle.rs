//! The interface to this node's cluster task for the rest of the program.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;
use woodward_engine::cluster::failsafe::Status;
use woodward_engine::cluster::{Absence, Name, Request, View};

use super::failsafe::Statuses;
use super::fence_checks::{AgentChecks, FenceCheck};
use super::survival::EtcdState;
use super::survival::inspector::Inspector;
use crate::cluster::store::{Seat, Store};

/// How long a client waits for a current view.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a new daemon may take to join, before it reports that it is not in the cluster.
const JOIN_TIME: Duration = Duration::from_secs(3);
const JOIN_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Reads the cluster state and sends requests to the cluster task. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Handle {
    pub(super) node: Name,
    pub(super) started: Duration,
    pub(super) requests: UnboundedSender<RequestMessage>,
    pub(super) refreshes: UnboundedSender<oneshot::Sender<()>>,
    pub(super) view: Arc<ArcSwap<View>>,
    pub(super) failsafe: Statuses,
    pub(super) starts: super::starts::Starts,
    pub(super) is_cut_off: Arc<AtomicBool>,
    pub(super) store: Arc<dyn Store>,
    pub(super) agent_checks: AgentChecks,
    pub(super) inspector: Inspector,
}

impl fmt::Debug for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").field("node", &self.node).finish_non_exhaustive()
    }
}

/// A request and the channel for its response.
#[derive(Debug)]
pub(super) struct RequestMessage {
    pub(super) request: Request,
    pub(super) answer: oneshot::Sender<Result<(), String>>,
}

impl Handle {
    /// Returns the name of this node.
    pub fn node(&self) -> &Name {
        &self.node
    }

    /// Returns this node's latest view of the cluster without blocking.
    pub fn view(&self) -> Arc<View> {
        self.view.load_full()
    }

    /// Brings the view up to date for the nodes and groups that this node does not watch. If etcd
    /// does not respond in time, the view keeps the age of their last known heartbeats.
    pub(crate) async fn refresh(&self) {
        let (done, wait) = oneshot::channel();
        if self.refreshes.send(done).is_ok() {
            // The task drops the sender when the view is current.
            let _ = tokio::time::timeout(REFRESH_TIMEOUT, wait).await;
        }
    }

    /// Waits for a daemon that has only just started to join, so that a report does not blame etcd
    /// for a request that is still in flight.
    pub(crate) async fn await_first_join(&self) {
        while woodward_host::os::clock::precise() < self.started + JOIN_TIME
            && matches!(self.view().absence, Some(Absence::NoStore | Absence::Joins))
        {
            tokio::time::sleep(JOIN_POLL_INTERVAL).await;
        }
    }

    /// Returns the status of each failsafe group, which is up to a second old.
    pub(crate) fn failsafe(&self) -> Arc<Vec<(Name, Status)>> {
        self.failsafe.load_full()
    }

    /// Returns whether this node has lost etcd, even if it still has a lease.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.is_cut_off.load(Ordering::Relaxed)
            && matches!(self.view().absence, None | Some(Absence::NoStore))
    }

    /// Returns what this node knows about etcd, for the verdict on a failover.
    pub(crate) fn etcd_state(&self) -> EtcdState {
        self.inspector.etcd_state(self.is_cut_off.load(Ordering::Relaxed))
    }

    /// Returns the etcd members as they were last seen.
    pub fn members(&self) -> Vec<Seat> {
        self.store.members()
    }

    /// Returns the result of the last check of each fence agent.
    pub fn looks(&self) -> Vec<FenceCheck> {
        self.agent_checks.latest_results()
    }

    /// Checks the fence agents for `node` now, without switching its power.
    pub async fn look(&self, node: &str) -> Vec<FenceCheck> {
        self.agent_checks.check_node(node).await
    }

    /// Sends a request and waits for the response. An error is a clause that can follow
    /// `cannot ...: `.
    ///
    /// The response to [`Request::Leave`] comes when this node has left.
    pub async fn request(&self, request: Request) -> Result<(), String> {
        let gone = || "the daemon is stopping".to_owned();
        let (answer, answered) = oneshot::channel();
        self.requests.send(RequestMessage { request, answer }).map_err(|_| gone())?;
        answered.await.map_err(|_| gone())?
    }
}
