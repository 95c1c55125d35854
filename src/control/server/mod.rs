//! The server of the control API: routing and access control.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::Router;
use axum::body::Body;
use axum::extract::connect_info::Connected;
use axum::extract::{ConnectInfo, Path, Request, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::serve::IncomingStream;
use nix::unistd::{Gid, Uid, User, geteuid, getgrouplist};
use serde::Serialize;
use tokio::net::UnixListener;
use tokio::sync::oneshot;

use super::api::DaemonApi;
use super::bind::SocketFileGuard;
use super::message::{Daemon, Found, Problem, Up};
use super::params::Params;
use super::upgrade::Upgrades;
use super::{apply, chaos, commands, follow, resolve, show, shutdown, upgrade, uptime, usage};
use crate::cluster;
use crate::record::Who;
use crate::record::format::{is_within, printable};
use crate::report::Code;
use crate::runtime::own_unit::OwnUnit;
use crate::settings::Setting;

/// The configuration of a daemon's control server.
#[derive(Clone, Debug, Default)]
pub struct ServerConfig {
    /// The group whose members have access, in addition to the daemon's user and root.
    pub group: Option<Gid>,
    /// The settings in effect, which `GET /v1/settings` returns.
    pub settings: Vec<Setting>,
    /// The channel for upgrade requests, or `None` if this program cannot be upgraded.
    pub upgrades: Option<Upgrades>,
    /// The handle of this node's cluster task, if it is in a cluster.
    pub cluster: Option<cluster::Handle>,
    /// The systemd unit that is stopped when woodward is shut down, or `None` if it cannot be shut down.
    pub own_unit: Option<OwnUnit>,
}

/// Serves requests on `listener` until the future is dropped, which also removes the socket file.
pub async fn serve<H: DaemonApi>(
    daemon: H,
    listener: UnixListener,
    server_config: ServerConfig,
) -> std::io::Result<()> {
    let _unlink = SocketFileGuard::for_listener(&listener);
    let app = router(daemon, server_config).into_make_service_with_connect_info::<Peer>();
    axum::serve(listener, app).await
}

/// The state that all handlers share.
#[derive(Clone)]
pub(super) struct ServerState<H> {
    pub(super) daemon: H,
    /// The number of events and lines that slow followers have missed.
    pub(super) dropped: Arc<AtomicU64>,
    settings: Arc<Vec<Setting>>,
    pub(super) upgrades: Option<Upgrades>,
    pub(super) cluster: Option<cluster::Handle>,
    pub(super) own_unit: Option<OwnUnit>,
}

impl<H> ServerState<H> {
    /// Returns the configured cluster name.
    pub(super) fn cluster_name(&self) -> String {
        let setting = self.settings.iter().find(|setting| setting.key == "cluster");
        setting.map(|setting| setting.value.clone()).unwrap_or_default()
    }
}

fn router<H: DaemonApi>(daemon: H, server_config: ServerConfig) -> Router {
    let ServerConfig { group, settings: in_use, upgrades, cluster, own_unit } = server_config;
    let server = ServerState {
        daemon,
        dropped: Arc::default(),
        settings: Arc::new(in_use),
        upgrades,
        cluster,
        own_unit,
    };
    Router::new()
        .route("/v1", get(about::<H>))
        .route("/v1/status", get(status::<H>))
        .route("/v1/status/{*path}", get(status::<H>))
        .route("/v1/show/{*path}", get(show::show::<H>))
        .route("/v1/find", get(find::<H>))
        .route("/v1/why", get(why::<H>))
        .route("/v1/up", get(up::<H>))
        .route("/v1/settings", get(settings::<H>))
        .route("/v1/availability", get(uptime::availability::<H>))
        .route("/v1/stretches", get(uptime::stretches::<H>))
        .route("/v1/usage", get(usage::usage::<H>))
        .route("/v1/events", get(follow::events::<H>))
        .route("/v1/logs", get(follow::logs::<H>))
        .route("/v1/logs/stores", get(follow::log_stores::<H>))
        .route("/v1/upgrade", post(upgrade::upgrade::<H>))
        .route("/v1/apply", post(apply::apply::<H>))
        .route("/v1/set", post(apply::set::<H>))
        .route("/v1/shutdown", post(shutdown::shut_down::<H>))
        .route("/v1/chaos", get(chaos::processes::<H>).post(chaos::inject::<H>))
        .route("/v1/cluster", get(super::cluster::show::<H>))
        .route("/v1/cluster/record", get(super::cluster::record::<H>))
        .route("/v1/cluster/foresee", get(super::cluster::preview::<H>))
        .route("/v1/cluster/fence", get(super::cluster::test_fence_agents::<H>))
        .route("/v1/cluster/{verb}", post(super::cluster::handle_command::<H>))
        .route("/v1/{verb}", post(commands::handle_command::<H>))
        .fallback(no_such_route)
        .method_not_allowed_fallback(wrong_method)
        .layer(middleware::from_fn_with_state(server.daemon.clone(), wait_for_current_view::<H>))
        .layer(middleware::from_fn(super::request_size::limit))
        .layer(middleware::from_fn_with_state(group, authorize))
        .with_state(server)
}

/// Middleware that waits for the view to be up to date. A client that follows events and then queries the
/// status misses nothing in between.
async fn wait_for_current_view<H: DaemonApi>(
    State(daemon): State<H>,
    request: Request,
    next: Next,
) -> Response {
    daemon.caught_up().await;
    next.run(request).await
}

// ---- Access control

/// The process at the other end of a connection.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    /// The user ID, or `None` if the kernel does not report it.
    uid: Option<u32>,
    gid: Option<u32>,
    /// The login name, if it has been looked up.
    name: Option<String>,
}

impl Connected<IncomingStream<'_, UnixListener>> for Peer {
    fn connect_info(stream: IncomingStream<'_, UnixListener>) -> Peer {
        let peer = stream.io().peer_cred().ok();
        Peer { uid: peer.map(|peer| peer.uid()), gid: peer.map(|peer| peer.gid()), name: None }
    }
}

impl Peer {
    /// Returns whether the peer is the daemon's own user, root, or a member of `group`.
    fn is_allowed(&self, own: u32, group: Option<Gid>) -> bool {
        let Some(uid) = self.uid else { return false };
        uid == own || uid == 0 || group.is_some_and(|group| self.is_member(uid, group))
    }

    /// Returns whether `group` is the peer's primary group or one of its user's groups.
    fn is_member(&self, uid: u32, group: Gid) -> bool {
        let own = self.gid.map(Gid::from_raw);
        let of_user = || {
            let user = User::from_uid(Uid::from_raw(uid)).ok()??;
            let name = std::ffi::CString::new(user.name).ok()?;
            getgrouplist(&name, user.gid).ok()
        };
        own == Some(group) || of_user().is_some_and(|groups| groups.contains(&group))
    }

    /// Returns the requester and the reason for a request. A client such as the web console names the user
    /// that it acts for in `by=`.
    pub(super) fn requester(&self, params: &mut Params) -> Who {
        let own = self.name();
        let by = match params.take("by").filter(|by| *by != own) {
            Some(by) => format!("{} through {own}", printable(&by)),
            None => own,
        };
        Who { by, text: params.take("text") }
    }

    /// Returns the login name, or the user ID if there is no name.
    pub(super) fn name(&self) -> String {
        if let Some(name) = &self.name {
            return name.clone();
        }
        let Some(uid) = self.uid else { return "?".to_owned() };
        match User::from_uid(Uid::from_raw(uid)) {
            Ok(Some(user)) => user.name,
            _ => format!("uid {uid}"),
        }
    }
}

async fn authorize(
    State(group): State<Option<Gid>>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    mut request: Request,
    next: Next,
) -> Response {
    let (own, changes) = (geteuid().as_raw(), request.method() != Method::GET);
    if changes || !peer.is_allowed(own, None) {
        // Users and groups may come from a directory server that hangs. Look them up on a thread, so that
        // only this request waits.
        let look_up = move || {
            let may = peer.is_allowed(own, group);
            (may, Peer { name: (changes || !may).then(|| peer.name()), ..peer.clone() })
        };
        let (may, peer) = run_blocking(look_up).await;
        if !may {
            let error = format!("access denied for {}: this daemon belongs to another user", peer.name());
            let hint = "run the command as that user, as root, or as a member of the group in the `socket_group` setting";
            return Problem::with_code(Code::NotPermitted, error).hint(hint).into_response();
        }
        request.extensions_mut().insert(ConnectInfo(peer));
    }
    // Run the handler in its own task, so that a panic produces a response instead of closing the connection.
    match tokio::spawn(next.run(request)).await {
        Ok(response) => response,
        Err(error) => {
            tracing::error!(%error, "internal error while handling a request");
            let problem =
                Problem::with_code(Code::Failed, "cannot handle the request: internal error in woodward")
                    .hint("please report this bug, with the daemon's standard error");
            json(StatusCode::INTERNAL_SERVER_ERROR, &problem)
        }
    }
}

/// Runs blocking work on its own thread, so that other requests are served meanwhile.
///
/// If no thread can be created, the work runs on the current one. So a service that has used up all threads
/// can still be stopped.
pub(super) async fn run_blocking<T: Send + 'static>(work: impl Fn() -> T + Clone + Send + 'static) -> T {
    let (tell, told) = oneshot::channel();
    let there = work.clone();
    // If the thread cannot be created, the sender is dropped at once.
    let _ = std::thread::Builder::new().spawn(move || drop(tell.send(there())));
    told.await.unwrap_or_else(|_| work())
}

// ---- Responses

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = match self.code {
            64 if self.paths.is_empty() => StatusCode::BAD_REQUEST,
            64 => StatusCode::CONFLICT,
            75 => StatusCode::SERVICE_UNAVAILABLE,
            77 => StatusCode::FORBIDDEN,
            _ => StatusCode::UNPROCESSABLE_ENTITY,
        };
        json(status, &self)
    }
}

/// Returns a JSON response. It ends with a newline, so that the output of `curl` looks right in a terminal.
pub(super) fn json<T: Serialize + ?Sized>(status: StatusCode, body: &T) -> Response {
    match serde_json::to_vec(body) {
        Ok(text) => raw_json(status, text),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

/// Like [`json`], for a body that is already serialized.
fn raw_json(status: StatusCode, mut text: Vec<u8>) -> Response {
    text.push(b'\n');
    (status, [(header::CONTENT_TYPE, "application/json")], Body::from(text)).into_response()
}

/// Returns all full paths that `asked` matches. This includes children that are planned but do not currently
/// exist, such as a temporary child that has exited.
fn candidates<H: DaemonApi>(daemon: &H, asked: &str) -> Found {
    let (view, planned) = (daemon.view(), daemon.planned_paths());
    let rows = || view.rows().map(|row| row.path.as_str());
    let planned = || planned.iter().map(|path| &**path);
    let mut found = resolve::candidates(asked, rows());
    let there: HashSet<&str> = found.iter().copied().collect();
    found.extend(resolve::candidates(asked, planned()).into_iter().filter(|path| !there.contains(path)));
    if let Some(exact) = found.iter().find(|path| **path == asked.trim_matches('/')) {
        found = vec![exact];
    }
    let nearest = if found.is_empty() { resolve::nearest(asked, rows().chain(planned())) } else { None };
    Found { paths: found.into_iter().map(str::to_owned).collect(), nearest: nearest.map(str::to_owned) }
}

/// Resolves `asked` to exactly one full path, or fails with a hint.
pub(super) fn resolve_one<H: DaemonApi>(daemon: &H, asked: &str) -> Result<String, Problem> {
    let Found { mut paths, nearest } = candidates(daemon, asked);
    match paths.len() {
        1 => Ok(paths.swap_remove(0)),
        0 => {
            let problem = Problem::with_code(Code::Usage, format!("cannot find {asked}: no such path"));
            Err(match nearest {
                Some(path) => problem.hint(format!("did you mean {path}?")),
                None => problem.hint("woodward status"),
            })
        }
        _ => {
            let error = format!("{asked} is ambiguous; it matches: {}", paths.join(", "));
            Err(Problem { paths, ..Problem::with_code(Code::Usage, error).hint("use a longer path") })
        }
    }
}

/// Like [`resolve_one`], but a missing path selects everything and gives the empty string.
pub(super) fn resolve_one_or_all<H: DaemonApi>(daemon: &H, asked: Option<String>) -> Result<String, Problem> {
    asked.map_or(Ok(String::new()), |asked| resolve_one(daemon, &asked))
}

async fn about<H: DaemonApi>(
    State(server): State<ServerState<H>>,
    params: Params,
) -> Result<Response, Problem> {
    params.finish()?;
    let answer = Daemon {
        woodward: env!("CARGO_PKG_VERSION").to_owned(),
        pid: std::process::id(),
        host: short_host_name(),
        started: server.daemon.view().started.clone(),
        trees: server.daemon.heads().iter().map(|plan| plan.name().to_owned()).collect(),
        dropped: server.dropped.load(Ordering::Relaxed),
    };
    Ok(json(StatusCode::OK, &answer))
}

fn short_host_name() -> String {
    let name = nix::unistd::gethostname().unwrap_or_default();
    let name = name.to_string_lossy();
    name.split('.').next().unwrap_or_default().to_owned()
}

async fn status<H: DaemonApi>(
    State(server): State<ServerState<H>>,
    path: Option<Path<String>>,
    params: Params,
) -> Result<Response, Problem> {
    params.finish()?;
    let top = resolve_one_or_all(&server.daemon, path.map(|Path(path)| path))?;
    Ok(raw_json(StatusCode::OK, server.daemon.status_json(&top)))
}

async fn find<H: DaemonApi>(
    State(server): State<ServerState<H>>,
    mut params: Params,
) -> Result<Response, Problem> {
    let asked = params.required("path")?;
    params.finish()?;
    Ok(json(StatusCode::OK, &candidates(&server.daemon, &asked)))
}

async fn up<H: DaemonApi>(
    State(server): State<ServerState<H>>,
    mut params: Params,
) -> Result<Response, Problem> {
    let asked = params.take("path");
    params.finish()?;
    let view = server.daemon.view();
    let top = resolve_one_or_all(&server.daemon, asked)?;
    let mut rows = view.rows().filter(|row| is_within(&row.path, &top)).peekable();
    let missing: Vec<String> = match rows.peek() {
        None => vec![top.clone()],
        Some(_) => rows.filter(|row| !row.is_as_planned()).map(|row| row.path.clone()).collect(),
    };
    Ok(json(StatusCode::OK, &Up { up: missing.is_empty(), missing }))
}

async fn settings<H: DaemonApi>(
    State(server): State<ServerState<H>>,
    params: Params,
) -> Result<Response, Problem> {
    params.finish()?;
    let masked: Vec<Setting> = server.settings.iter().cloned().map(Setting::masked).collect();
    Ok(json(StatusCode::OK, &masked))
}

async fn why<H: DaemonApi>(
    State(server): State<ServerState<H>>,
    mut params: Params,
) -> Result<Response, Problem> {
    let asked = params.required("path")?;
    let zone = params.parsed("zone", "a UTC offset in seconds", |text| text.parse::<i32>().ok())?;
    params.finish()?;
    let path = resolve_one(&server.daemon, &asked)?;
    server.daemon.read_out(&[]).await;
    Ok(json(StatusCode::OK, &server.daemon.why(&path, zone.unwrap_or(0))))
}

async fn no_such_route(request: Request) -> Problem {
    Problem::with_code(Code::Usage, format!("cannot handle {}: no such endpoint", request.uri().path()))
        .hint("/v1, /v1/status, /v1/why?path=, /v1/events, /v1/logs, /v1/up, /v1/availability; POST /v1/start?path=")
}

async fn wrong_method(request: Request) -> Problem {
    let error = format!("cannot handle {} {}: method not allowed", request.method(), request.uri().path());
    Problem::with_code(Code::Usage, error)
        .hint("use GET to query, and POST for start, stop, restart, hold, release, signal, reload")
}

#[cfg(test)]
mod tests;
