//! The interface to this node's cluster task for the rest of the program.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;
use woodward_engine::cluster::{Name, Request, View};

use super::looks::{AgentChecks, Look};
use crate::store::{Seat, Store};

/// Reads the cluster state and sends requests to the cluster task. Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    pub(super) node: Name,
    pub(super) requests: UnboundedSender<RequestMessage>,
    pub(super) view: Arc<ArcSwap<View>>,
    pub(super) store: Arc<dyn Store>,
    pub(super) agent_checks: AgentChecks,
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

    /// Returns the etcd members as they were last seen.
    pub fn members(&self) -> Vec<Seat> {
        self.store.members()
    }

    /// Returns the result of the last check of each fence agent.
    pub fn looks(&self) -> Vec<Look> {
        self.agent_checks.latest_results()
    }

    /// Checks the fence agents for `node` now, without switching its power.
    pub async fn look(&self, node: &str) -> Vec<Look> {
        self.agent_checks.check_node(node).await
    }

    /// Sends a request and waits for the response. An error is a clause that can follow `cannot ...: `.
    ///
    /// The response to [`Request::Leave`] comes when this node has left.
    pub async fn request(&self, request: Request) -> Result<(), String> {
        let gone = || "the daemon is stopping".to_owned();
        let (answer, answered) = oneshot::channel();
        self.requests.send(RequestMessage { request, answer }).map_err(|_| gone())?;
        answered.await.map_err(|_| gone())?
    }
}
