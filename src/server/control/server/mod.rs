//! The server of the control API.
//!
//! [`table`] passes each request to its handler. The small build has fewer routes.

mod access;
pub(super) mod admission;
mod half_close;
pub(super) mod queries;
mod response;
pub(super) mod table;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use http::Request;
use http::request::Parts;
use hyper::body::{Body, Incoming};
use hyper::server::conn::http1::Builder;
use nix::unistd::Gid;
use tokio::net::UnixListener;
use tokio::sync::oneshot;
use woodward_host::net::counted::Counted;
use woodward_host::settings::Setting;
use woodward_model::util::task::spawn;
#[cfg(feature = "full")]
use woodward_runtime::systemd::own_unit::OwnUnit;

use super::api::KEEP_WAITING;
use super::backend::Backend;
use super::request_size::read_within_limits;
use super::upgrade::Upgrades;
#[cfg(feature = "full")]
use crate::alert::Tester;
#[cfg(feature = "full")]
use crate::cluster;
use access::Access;
pub(super) use access::Peer;
use admission::{Connection, Connections};
use half_close::{HalfClosable, Unanswered};
pub(super) use queries::{resolve_one, resolve_one_or_all, resolve_recorded};
pub(super) use response::{Response, internal_error, json, raw_json};
pub use response::{json_lines_response, problem_response};

/// The configuration of a daemon's control server.
#[derive(Clone, Debug, Default)]
pub struct ServerConfig {
    /// The group whose members have access, in addition to the daemon's user and root.
    pub(crate) group: Option<Gid>,
    /// The run state directory, in which the new place of a socket is noted if it has to move.
    pub(crate) run: Option<std::path::PathBuf>,
    /// The settings in effect, which `GET /v1/settings` returns.
    pub(crate) settings: Vec<Setting>,
    /// The channel for upgrade requests, or `None` if this program cannot be upgraded.
    pub(crate) upgrades: Option<Upgrades>,
    /// The socket of a `supervisord.conf`, if this server listens on it.
    pub(crate) supervisorctl: Option<woodward_model::plan::supervisord::Socket>,
    /// The handle of this node's cluster task, if it is in a cluster.
    #[cfg(feature = "full")]
    pub(crate) cluster: Option<cluster::Handle>,
    /// The systemd unit that is stopped when woodward is shut down, or `None` if it cannot be shut
    /// down.
    #[cfg(feature = "full")]
    pub(crate) own_unit: Option<OwnUnit>,
    /// The sender of test alerts. The default has no channels.
    #[cfg(feature = "full")]
    pub(crate) alert_tester: Tester,
}

/// The state that all handlers share.
#[derive(Clone)]
pub(super) struct ServerState {
    pub(super) daemon: Backend,
    /// The number of events and lines that slow followers have missed.
    pub(super) dropped: Arc<AtomicU64>,
    settings: Arc<Vec<Setting>>,
    pub(super) upgrades: Option<Upgrades>,
    #[cfg(feature = "full")]
    pub(super) cluster: Option<cluster::Handle>,
    #[cfg(feature = "full")]
    pub(super) own_unit: Option<OwnUnit>,
    #[cfg(feature = "full")]
    pub(super) alert_tester: Arc<Tester>,
}

impl ServerState {
    pub(super) fn new(daemon: woodward_runtime::Handle, config: ServerConfig) -> ServerState {
        ServerState {
            daemon: Backend::new(daemon),
            dropped: Arc::default(),
            settings: Arc::new(config.settings),
            upgrades: config.upgrades,
            #[cfg(feature = "full")]
            cluster: config.cluster,
            #[cfg(feature = "full")]
            own_unit: config.own_unit,
            #[cfg(feature = "full")]
            alert_tester: Arc::new(config.alert_tester),
        }
    }

    /// Returns the configured cluster name.
    pub(super) fn cluster_name(&self) -> String {
        let setting = self.settings.iter().find(|setting| setting.key == "cluster");
        setting.map(|setting| setting.value.clone()).unwrap_or_default()
    }
}

/// What a handler gets besides its request.
pub(super) struct Call {
    pub(super) server: ServerState,
    pub(super) peer: Peer,
    pub(super) head: Parts,
}

impl Call {
    /// Returns whether a disconnect leaves the client's wait for busy services in place.
    pub(super) fn keeps_waiting(&self) -> bool {
        self.head.headers.get(KEEP_WAITING).is_some_and(|value| value == "true")
    }
}

/// Serves requests on `listener` until the future is dropped, which also removes the socket file.
pub async fn serve(
    daemon: woodward_runtime::Handle,
    listener: UnixListener,
    config: ServerConfig,
) -> std::io::Result<()> {
    let mut connections = Connections::new(listener, &config, Some(daemon.clone()));
    let server = ServerState::new(daemon, config);

    loop {
        let Connection { stream, peer, tickets } = connections.next().await;
        let unanswered = Unanswered::default();
        let stream = Counted::new(HalfClosable::new(stream, unanswered.clone()), tickets);

        let server = server.clone();
        let answer = move |request: Request<Incoming>| {
            // A body that is cut short must still be noticed. No route needs one.
            unanswered.set(request.body().is_end_stream());
            answer(server.clone(), peer.clone(), request)
        };
        spawn(woodward_host::net::server::serve(stream, &Builder::new(), answer));
    }
}

async fn answer(server: ServerState, peer: Peer, request: Request<Incoming>) -> Response {
    match read_within_limits(request).await {
        Ok(request) => table::handle(server, peer, request.into_parts().0).await,
        Err(refusal) => refusal,
    }
}

/// Runs blocking work on its own thread, so that other requests are served meanwhile.
///
/// If no thread can be created, the work runs on the current one. So a service that has used up all
/// threads can still be stopped.
pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl Fn() -> T + Clone + Send + 'static,
) -> T {
    let (sender, receiver) = oneshot::channel();
    let there = work.clone();
    // If the thread cannot be created, the sender is dropped at once.
    let _ = std::thread::Builder::new().spawn(move || drop(sender.send(there())));
    receiver.await.unwrap_or_else(|_| work())
}

#[cfg(all(test, feature = "full"))]
mod tests;
