//! Finds the running daemons, and queries them all at once, so that a hung daemon does not hide the
//! others.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use http::Method;
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::task::boxed;

use super::request::{RequestError, get, parse, replaceable_daemon_pid};
use super::{Connections, IntoRoute};
use crate::control::api::{Daemon, Request, requests};
use crate::control::places::Host;

/// The shorter timeout that applies once another daemon has responded, so that its answer is not
/// held back.
const TIMEOUT_BESIDE_OTHERS: Duration = Duration::from_secs(2);

/// A daemon that has responded.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// The path of its socket.
    pub socket: PathBuf,
    /// The daemon's description of itself.
    pub daemon: Daemon,
}

/// The daemons that responded, of which there is at least one, and the error for those that did
/// not.
#[derive(Clone, Debug, Default)]
pub struct Answers {
    /// The daemons that responded, sorted by socket name.
    pub endpoints: Vec<Endpoint>,
    /// The error for the daemons that did not respond. Their trees may be running.
    pub silent: Option<Failure>,
}

impl Answers {
    /// Keeps the endpoints whose entry in `results` is a success, and adds the errors to `silent`.
    /// Fails if no endpoint is left.
    pub fn without_silent<T>(&self, results: Vec<Result<T, Failure>>) -> Result<Answers, Failure> {
        let mut endpoints = Vec::new();
        let mut silent = Vec::from_iter(self.silent.clone());
        for (endpoint, answer) in self.endpoints.iter().zip(results) {
            match answer {
                Ok(_) => endpoints.push(endpoint.clone()),
                Err(problem) => silent.push(problem),
            }
        }
        match together(silent) {
            Some(problem) if endpoints.is_empty() => Err(problem),
            silent => Ok(Answers { endpoints, silent }),
        }
    }
}

/// Finds the daemons, and also returns the error for those that did not respond.
pub async fn look(socket: Option<&Path>, host: &Host) -> Result<Answers, Failure> {
    let connections = Connections::default();
    match socket {
        Some(socket) => discover_one(socket, &connections).await,
        None => discover_all(host, &connections).await,
    }
}

/// Queries these daemons again, because one may have hung since it was found. Returns those that
/// respond, and the error for the others.
pub async fn hear(endpoints: &[&Endpoint]) -> (Vec<Endpoint>, Option<Failure>) {
    let mut there = Vec::new();
    let mut away = Vec::new();
    let sockets = endpoints.iter().map(|one| one.socket.clone()).collect();
    for (socket, answer) in identify_all(sockets, &Connections::default()).await {
        match answer {
            Ok(endpoint) => there.push(endpoint),
            Err(error) => away.push(error.into_problem(&socket)),
        }
    }
    (there, together(away))
}

/// Sends the same GET request to all daemons at once, and returns the results in the same order.
/// Once one daemon has responded, the others get a shorter timeout.
pub async fn ask_all<T: DeserializeOwned + Send + 'static>(
    endpoints: &[Endpoint],
    request: impl IntoRoute<Output = T>,
) -> Vec<Result<T, Failure>> {
    let uri = request.into_route().uri;
    let sockets = endpoints.iter().map(|one| one.socket.clone()).collect();
    let answers = query_concurrently(sockets, |socket| {
        let uri = uri.clone();
        async move { get(Method::GET, &socket, &uri).await }
    })
    .await;
    answers
        .into_iter()
        .map(|(socket, answer)| answer.map_err(|error| error.into_problem(&socket)))
        .collect()
}

/// Queries one socket for its trees.
pub(super) async fn discover_one(
    socket: &Path,
    connections: &Connections,
) -> Result<Answers, Failure> {
    let endpoint =
        identify(socket, connections).await.map_err(|error| error.into_problem(socket))?;
    Ok(Answers { endpoints: vec![endpoint], silent: None })
}

/// Queries every socket of the host for its trees.
pub(super) async fn discover_all(
    host: &Host,
    connections: &Connections,
) -> Result<Answers, Failure> {
    let mut endpoints: Vec<Endpoint> = Vec::new();
    let mut others = Vec::new();
    let mut silent = Vec::new();
    for (socket, answer) in identify_all(host.sockets(), connections).await {
        match answer {
            Ok(endpoint) => endpoints.push(endpoint),
            Err(RequestError::Connect(error)) if error.kind() == ErrorKind::PermissionDenied => {
                others.push(socket)
            }
            Err(RequestError::Connect(_)) => {}
            Err(error) => silent.push(error.into_problem(&socket)),
        }
    }

    check_unique_trees(&endpoints)?;

    if !endpoints.is_empty() {
        // A daemon that denies access belongs to another user, and is ignored.
        silent.retain(|problem| problem.code == Code::TryAgain);
        return Ok(Answers { endpoints, silent: together(silent) });
    }
    if let Some(problem) = together(silent) {
        return Err(problem);
    }

    if let Some(socket) = others.first() {
        let error = format!("cannot reach a daemon: {} belongs to another user", socket.display());
        return Err(Failure::new(Code::NoDaemon, error).hint(super::request::ACCESS_HINT));
    }

    if let Some(problem) =
        host.own_sockets().iter().find_map(|socket| super::request::without_daemon(socket))
    {
        return Err(problem);
    }

    let looked: Vec<String> = host.searched().iter().map(|dir| dir.display().to_string()).collect();
    let error =
        format!("cannot reach a daemon: no woodward runs here (looked in {})", looked.join(", "));
    let mut hint = woodward_host::os::pacemaker::hint_or(
        "start one with woodward run FILE, or use --socket PATH if its socket is elsewhere",
    );
    if host.uid == 0
        && !host.named
        && let Some(socket) = host.socket_of_another_user()
    {
        hint += &format!("; another user has the socket {}", socket.display());
    }
    Err(Failure::new(Code::NoDaemon, error).hint(hint))
}

/// Fails if two daemons have a tree with the same ID.
fn check_unique_trees(endpoints: &[Endpoint]) -> Result<(), Failure> {
    for (at, one) in endpoints.iter().enumerate() {
        for other in &endpoints[at + 1..] {
            if let Some(id) = one.daemon.trees.iter().find(|id| other.daemon.trees.contains(id)) {
                let (one, other) = (one.socket.display(), other.socket.display());
                let error =
                    format!("{id} is ambiguous: both {one} and {other} have a tree with that id");
                return Err(
                    Failure::usage(error).hint("choose one with --socket PATH or WOODWARD_SOCKET")
                );
            }
        }
    }

    Ok(())
}

/// Merges several errors into one, with the code and hint of the first.
pub fn together(problems: Vec<Failure>) -> Option<Failure> {
    problems
        .into_iter()
        .reduce(|first, next| Failure { message: first.message + "\n" + &next.message, ..first })
}

async fn identify_all(
    sockets: Vec<PathBuf>,
    connections: &Connections,
) -> Vec<(PathBuf, Result<Endpoint, RequestError>)> {
    let ask = |socket: PathBuf| {
        let connections = connections.clone();
        async move { identify(&socket, &connections).await }
    };
    query_concurrently(sockets, ask).await
}

/// Queries all sockets concurrently, and returns the results in the same order. Once one daemon has
/// responded, the others get a shorter timeout.
async fn query_concurrently<
    T: Send + 'static,
    A: Future<Output = Result<T, RequestError>> + Send + 'static,
>(
    sockets: Vec<PathBuf>,
    ask: impl Fn(PathBuf) -> A,
) -> Vec<(PathBuf, Result<T, RequestError>)> {
    let mut asked = JoinSet::new();
    for (at, socket) in sockets.iter().cloned().enumerate() {
        let answer = ask(socket);
        asked.spawn(boxed(async move { (at, answer.await) }));
    }

    let mut answers = BTreeMap::new();
    let mut until = None;
    loop {
        let next = match until {
            Some(until) => timeout_at(until, asked.join_next()).await.unwrap_or(None),
            None => asked.join_next().await,
        };
        let Some(next) = next else { break };
        let Ok((at, answer)) = next else { continue };
        if answer.is_ok() {
            until.get_or_insert_with(|| Instant::now() + TIMEOUT_BESIDE_OTHERS);
        }
        answers.insert(at, answer);
    }

    let mut all = Vec::new();
    for (at, socket) in sockets.into_iter().enumerate() {
        let answer = match answers.remove(&at) {
            Some(answer) => answer,
            None => Err(RequestError::TimedOut(
                TIMEOUT_BESIDE_OTHERS,
                replaceable_daemon_pid(&socket).await,
            )),
        };
        all.push((socket, answer));
    }
    all
}

async fn identify(socket: &Path, connections: &Connections) -> Result<Endpoint, RequestError> {
    let body = connections.fetch(socket, &requests::About.uri()).await?;
    Ok(Endpoint { socket: socket.to_owned(), daemon: parse(&body)? })
}
