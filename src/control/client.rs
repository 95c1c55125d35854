//! The client of the control API: finds the running daemons and sends requests to them.
//!
//! If a socket is given, only that daemon is used. Otherwise every socket in the caller's own directories and
//! in `/run/woodward` is queried for its trees, and the PATH argument selects the daemon. The methods of
//! [`Client`] block, and drive the connections on a single-threaded runtime.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use http::{Method, Response};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::message::{Daemon, Found, Problem, Shown};
use super::places::Host;
use super::resolve;
use super::transport::{self, Incoming, TransportError};
use crate::record::condition::{Condition, Report};
use crate::record::problems::ProblemList;
use crate::util::report::Code;
use crate::util::values::durations;

/// A daemon that does not respond within this time is considered hung.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The shorter timeout that applies once another daemon has responded, so that its answer is not held back.
const TIMEOUT_BESIDE_OTHERS: Duration = Duration::from_secs(2);
/// The time between two attempts to connect to a daemon whose listen backlog is full.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The exit code for a usage error, which a daemon also returns if it does not have the requested item.
pub const MISSING: u8 = Code::Usage.number();
/// The exit code when permission was denied.
const NOT_PERMITTED: u8 = Code::NotPermitted.number();

/// The variable in which the bridge names the operator on another host that a command runs for.
pub(crate) const REQUESTER_VARIABLE: &str = "WOODWARD_REQUESTER";
static REQUESTER: OnceLock<Option<String>> = OnceLock::new();

/// Names the operator in all later requests that change something.
#[cfg(feature = "full")]
pub(crate) fn act_for(operator: String) {
    let _ = REQUESTER.set(Some(operator));
}

/// Returns `uri` with the operator that this process acts for, or `None` if there is none or `uri` names one
/// already.
pub(crate) fn with_requester(uri: &str) -> Option<String> {
    let by = REQUESTER.get_or_init(|| std::env::var(REQUESTER_VARIABLE).ok()).as_ref()?;
    let separator = if uri.contains('?') { '&' } else { '?' };
    (!uri.split(['?', '&']).any(|pair| pair.starts_with("by=")))
        .then(|| format!("{uri}{separator}by={}", encode(by)))
}

/// A daemon that has responded.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// The path of its socket.
    pub socket: PathBuf,
    /// The daemon's description of itself.
    pub daemon: Daemon,
}

/// The fields of `GET /v1` that [`Daemon`] cannot gain, because it is public. Older daemons omit them.
#[derive(Default, Deserialize)]
struct Details {
    #[serde(default)]
    warnings: Vec<String>,
    #[cfg(feature = "full")]
    in_cluster: Option<bool>,
    has_problems: Option<bool>,
}

/// The details of the daemons that were found, by socket.
type DetailsBySocket = BTreeMap<PathBuf, Details>;

/// A blocking client for one or more daemons.
pub struct Client {
    runtime: Runtime,
    endpoints: Vec<Endpoint>,
    silent: Option<Problem>,
    details: DetailsBySocket,
}

impl Client {
    /// Finds the running daemons, or only the one at `socket` if that is given. Fails if none responds.
    pub fn find(socket: Option<&Path>, host: &Host) -> Result<Client, Problem> {
        match socket {
            Some(socket) => Client::at(socket),
            None => Client::with(discover_all(host)),
        }
    }

    /// Returns a client for the daemon at `socket`. Fails if it does not respond.
    pub(crate) fn at(socket: &Path) -> Result<Client, Problem> {
        Client::with(discover_one(socket))
    }

    fn with(
        discovery: impl Future<Output = Result<(Answers, DetailsBySocket), Problem>>,
    ) -> Result<Client, Problem> {
        let runtime = Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| Problem::with_code(Code::Failed, format!("cannot query a daemon: {error}")))?;
        let (Answers { endpoints, silent }, details) = runtime.block_on(discovery)?;
        Ok(Client { runtime, endpoints, silent, details })
    }

    /// Runs a future, such as [`ask`] or [`open`], to completion on the client's runtime.
    pub fn wait<F: Future>(&self, asks: F) -> F::Output {
        self.runtime.block_on(asks)
    }

    /// Returns the daemons that were found, sorted by socket name.
    pub fn endpoints(&self) -> &[Endpoint] {
        &self.endpoints
    }

    /// Returns the error for daemons that did not respond. Their trees may be running, but their state is
    /// unknown.
    pub fn silent(&self) -> Option<&Problem> {
        self.silent.as_ref()
    }

    /// Returns both [`Client::endpoints`] and [`Client::silent`], for callers that use the async functions.
    pub fn answers(&self) -> Answers {
        Answers { endpoints: self.endpoints.clone(), silent: self.silent.clone() }
    }

    /// Resolves the PATH argument `asked` to one daemon and a full path.
    pub fn locate(&self, asked: &str) -> Result<(&Endpoint, String), Problem> {
        let mut all = Vec::new();
        let mut nearest = None;
        for endpoint in &self.endpoints {
            let found: Found = self.get(endpoint, &format!("/v1/find?path={}", encode(asked)))?;
            nearest = nearest.or(found.nearest);
            all.extend(found.paths.into_iter().map(|path| (endpoint, path)));
        }

        // An exact match wins over paths that merely end with the same components.
        if let Some(at) = all.iter().position(|(_, path)| path == asked.trim_matches('/')) {
            return Ok(all.swap_remove(at));
        }
        match all.len() {
            1 => Ok(all.swap_remove(0)),
            0 => {
                // The path may belong to the daemon that does not respond.
                if let Some(silent) = &self.silent {
                    return Err(silent.clone());
                }
                let problem = Problem::with_code(Code::Usage, format!("cannot find {asked}: no such path"));
                Err(match nearest {
                    Some(path) => problem.hint(format!("did you mean {path}?")),
                    None => problem.hint("list all paths with woodward status"),
                })
            }
            _ => {
                let paths: Vec<String> = all.into_iter().map(|(_, path)| path).collect();
                let error = format!("{asked} is ambiguous; it matches:{}", resolve::listed(&paths));
                Err(Problem { paths, ..Problem::with_code(Code::Usage, error).hint("use a longer path") })
            }
        }
    }

    /// Like [`Client::locate`], for queries about the past. It also finds the dynamic children that finished
    /// last, which `/v1/find` leaves out because no command can act on them.
    pub(crate) fn locate_recorded(&self, asked: &str) -> Result<(&Endpoint, String), Problem> {
        let problem = match self.locate(asked) {
            Err(problem) if problem.code == MISSING && problem.paths.is_empty() => problem,
            result => return result,
        };

        let uri = format!("/v1/why?path={}", encode(asked));
        let found = self.endpoints.iter().find_map(|endpoint| {
            let why: crate::record::why::Why = self.get(endpoint, &uri).ok()?;
            Some((endpoint, why.path))
        });
        found.ok_or(problem)
    }

    /// Like [`Client::locate`], for commands that change something. While a daemon is not responding, only a
    /// full path is accepted, because a suffix could also match one of that daemon's paths.
    pub fn locate_to_change(&self, asked: &str) -> Result<(&Endpoint, String), Problem> {
        let (endpoint, path) = self.locate(asked)?;
        match &self.silent {
            Some(silent) if path != asked.trim_matches('/') => Err(silent.clone().hint(format!(
                "the unresponsive daemon may also have a match for {asked}; if you mean {path}, use that full path"
            ))),
            _ => Ok((endpoint, path)),
        }
    }

    /// Sends a GET request to one daemon and parses the JSON response.
    pub fn get<T: DeserializeOwned>(&self, endpoint: &Endpoint, uri: &str) -> Result<T, Problem> {
        self.request(Method::GET, &endpoint.socket, uri)
    }

    /// Returns the status of `top` and everything below it. `top` is a full path, or empty for all trees.
    pub(crate) fn status(&self, endpoint: &Endpoint, top: &str) -> Result<Report, Problem> {
        let separator = if top.is_empty() { "" } else { "/" };
        match self.get(endpoint, &format!("/v1/status{separator}{}?compact", encode(top))) {
            // An older daemon refuses the parameter. It may also report no conditions, which depend on the
            // rest of the tree.
            Err(problem) if problem.code == MISSING => {
                Ok(self.get::<Report>(endpoint, "/v1/status")?.subtree(top))
            }
            response => response,
        }
    }

    /// Returns the details of the child at the full path `path`. Its rows and siblings may be missing.
    pub(crate) fn show_briefly(&self, endpoint: &Endpoint, path: &str) -> Result<Shown, Problem> {
        let uri = format!("/v1/show/{}", encode(path));
        match self.get(endpoint, &format!("{uri}?brief")) {
            // An older daemon refuses the parameter.
            Err(problem) if problem.code == MISSING => self.get(endpoint, &uri),
            response => response,
        }
    }

    /// Returns the open problems of a daemon. An older daemon, the small build and an embedded tree keep no
    /// list.
    pub(crate) fn problems(&self, endpoint: &Endpoint) -> Option<ProblemList> {
        self.get(endpoint, "/v1/problems").ok()
    }

    /// Returns the open problems of a daemon, given the status of its subtree `top`. They are not requested
    /// while all is well, because the daemon would survey all of its trees.
    pub(crate) fn problems_beside(&self, endpoint: &Endpoint, top: &str, report: &Report) -> ProblemList {
        let is_well = report.roots().all(|root| root.verdict.condition == Condition::Healthy);
        let has_problems = self.details.get(&endpoint.socket).and_then(|details| details.has_problems);

        let listed = match has_problems {
            Some(false) | None if is_well => return ProblemList::default(),
            Some(_) => self.problems(endpoint),
            None => None,
        };
        // The root cause of a part of a tree may be outside of that part.
        let derived = || (!top.contains('/')).then(|| ProblemList::derive(report, crate::os::clock::wall()));

        listed.or_else(derived).unwrap_or_default().about(&[top.to_owned()])
    }

    /// Returns what a daemon could not read or keep when it was found. An older daemon reports nothing.
    pub(crate) fn storage_warnings(&self, endpoint: &Endpoint) -> Vec<String> {
        self.details.get(&endpoint.socket).map(|details| details.warnings.clone()).unwrap_or_default()
    }

    /// Returns whether a daemon's list had a problem or a silence when the daemon was found.
    #[cfg(feature = "full")]
    pub(crate) fn may_have_problems(&self, endpoint: &Endpoint) -> bool {
        self.details.get(&endpoint.socket).is_some_and(|details| details.has_problems == Some(true))
    }

    /// Returns whether a daemon is known not to be a node of a cluster.
    #[cfg(feature = "full")]
    pub(crate) fn is_standalone(&self, endpoint: &Endpoint) -> bool {
        self.details.get(&endpoint.socket).is_some_and(|details| details.in_cluster == Some(false))
    }

    /// Sends a POST request that completes immediately, and parses the JSON response.
    pub fn post<T: DeserializeOwned>(&self, endpoint: &Endpoint, uri: &str) -> Result<T, Problem> {
        self.request(Method::POST, &endpoint.socket, uri)
    }

    fn request<T: DeserializeOwned>(&self, method: Method, socket: &Path, uri: &str) -> Result<T, Problem> {
        let body = self.runtime.block_on(fetch(method, socket, uri));
        body.and_then(|body| parse(&body)).map_err(|miss| miss.into_problem(socket))
    }

    /// Sends requests to several daemons at once, and calls `line` for each JSON line of their responses.
    /// Returns when all responses have ended, or at the first error.
    pub fn stream(
        &self,
        method: &Method,
        questions: Vec<(&Endpoint, String)>,
        mut line: impl FnMut(&str) -> Result<(), Problem>,
    ) -> Result<(), Problem> {
        self.stream_for(Duration::MAX, method, questions, &mut line).unwrap_or(Ok(()))
    }

    /// Like [`Client::stream`], but returns `None` once `time` has passed.
    pub(crate) fn stream_for(
        &self,
        time: Duration,
        method: &Method,
        questions: Vec<(&Endpoint, String)>,
        line: &mut dyn FnMut(&str) -> Result<(), Problem>,
    ) -> Option<Result<(), Problem>> {
        let streaming = async {
            let (sender, mut receiver) = mpsc::channel(64);
            for (endpoint, uri) in questions {
                let sender = sender.clone();
                let method = method.clone();
                let socket = endpoint.socket.clone();
                spawn(async move {
                    if let Err(miss) = stream(method, &socket, &uri, &sender).await {
                        // The receiver is dropped after the first error, so this send may fail.
                        let _ = sender.send(Err(miss.into_problem(&socket))).await;
                    }
                });
            }
            drop(sender);

            while let Some(item) = receiver.recv().await {
                line(&item?)?;
            }
            Ok(())
        };

        self.runtime.block_on(async { timeout(time, streaming).await.ok() })
    }

    /// Sleeps for `time`, for use between polls.
    pub fn pause(time: Duration) {
        if let Ok(runtime) = Builder::new_current_thread().enable_time().build() {
            runtime.block_on(async { sleep(time).await });
        }
    }
}

/// Returns the running daemons, or only the one at `socket` if that is given. This is the async form of
/// [`Client::find`].
pub async fn find(socket: Option<&Path>, host: &Host) -> Result<Vec<Endpoint>, Problem> {
    look(socket, host).await.map(|answers| answers.endpoints)
}

/// The daemons that responded, of which there is at least one, and the error for those that did not.
#[derive(Clone, Debug, Default)]
pub struct Answers {
    /// The daemons that responded, sorted by socket name.
    pub endpoints: Vec<Endpoint>,
    /// The error for the daemons that did not respond. Their trees may be running.
    pub silent: Option<Problem>,
}

impl Answers {
    /// Keeps the endpoints whose result in `results` is a success, and adds the errors to `silent`. Fails if no
    /// endpoint is left.
    pub fn without_silent<T>(&self, results: Vec<Result<T, Problem>>) -> Result<Answers, Problem> {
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

/// Like [`find`], but also returns the error for daemons that did not respond.
pub async fn look(socket: Option<&Path>, host: &Host) -> Result<Answers, Problem> {
    let found = match socket {
        Some(socket) => discover_one(socket).await,
        None => discover_all(host).await,
    };
    found.map(|(answers, _)| answers)
}

/// Queries these daemons again, because one may have hung since it was found. Returns those that respond, and
/// the error for the others.
pub async fn hear(endpoints: &[&Endpoint]) -> (Vec<Endpoint>, Option<Problem>) {
    let mut there = Vec::new();
    let mut away = Vec::new();
    for (socket, answer) in identify_all(endpoints.iter().map(|one| one.socket.clone()).collect()).await {
        match answer {
            Ok((endpoint, _)) => there.push(endpoint),
            Err(miss) => away.push(miss.into_problem(&socket)),
        }
    }
    (there, together(away))
}

/// Sends the same GET request to all daemons at once, and returns the results in the same order. Once one
/// daemon has responded, the others get a shorter timeout.
pub async fn ask_all<T: DeserializeOwned + Send + 'static>(
    endpoints: &[Endpoint],
    uri: &'static str,
) -> Vec<Result<T, Problem>> {
    let sockets = endpoints.iter().map(|one| one.socket.clone()).collect();
    let answers =
        query_concurrently(sockets, |socket| async move { get(Method::GET, &socket, uri).await }).await;
    answers.into_iter().map(|(socket, answer)| answer.map_err(|miss| miss.into_problem(&socket))).collect()
}

/// Sends one request to the daemon at `socket` and parses the JSON response.
pub async fn ask<T: DeserializeOwned>(method: Method, socket: &Path, uri: &str) -> Result<T, Problem> {
    get(method, socket, uri).await.map_err(|miss| miss.into_problem(socket))
}

/// Sends a request to the daemon at `socket` and returns the response for streaming. There is no timeout,
/// because some responses take long.
pub async fn open(method: Method, socket: &Path, uri: &str) -> Result<Response<Incoming>, Problem> {
    send(method, socket, uri).await.map_err(|miss| miss.into_problem(socket))
}

/// Sends a request to the daemon at `socket` and forwards the lines of the response, until it ends or the
/// receiver is dropped.
pub async fn follow(
    method: Method,
    socket: &Path,
    uri: &str,
    lines: &mpsc::Sender<Result<String, Problem>>,
) -> Result<(), Problem> {
    stream(method, socket, uri, lines).await.map_err(|miss| miss.into_problem(socket))
}

/// Forwards the lines of a response, until it ends or the receiver is dropped.
pub async fn lines(answer: Response<Incoming>, lines: &mpsc::Sender<Result<String, Problem>>) {
    // An error only means that the daemon has gone away, which ends the stream too.
    let _ = forward_lines(answer.into_body(), lines).await;
}

/// Returns the error for a daemon that has not responded for `time`.
pub async fn silent(socket: &Path, time: Duration) -> Problem {
    RequestError::TimedOut(time, replaceable_daemon_pid(socket).await).into_problem(socket)
}

/// Percent-encodes `text` for use in a URL. The characters that are common in paths stay as they are.
pub fn encode(text: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'/' | b':' | b'@' | b',' => {
                encoded.push(char::from(byte));
            }
            _ => encoded.push_str(&format!("%{byte:02X}")),
        }
    }
    encoded
}

/// Why a request failed.
enum RequestError {
    Connect(std::io::Error),
    /// The daemon did not respond for this long. The second field is its PID, if known.
    TimedOut(Duration, Option<i32>),
    /// The daemon exited or was replaced before its response was complete.
    Disconnected,
    InvalidResponse(String),
    Refused(Problem),
}

impl From<TransportError> for RequestError {
    fn from(error: TransportError) -> RequestError {
        match error {
            TransportError::Disconnected => RequestError::Disconnected,
            TransportError::Invalid(why) => RequestError::InvalidResponse(why),
        }
    }
}

impl RequestError {
    fn into_problem(self, socket: &Path) -> Problem {
        let socket = socket.display();

        match self {
            RequestError::Refused(problem) => problem,
            RequestError::Connect(error) if error.kind() == ErrorKind::PermissionDenied => Problem::new(
                NOT_PERMITTED,
                format!("cannot access the daemon at {socket}: it belongs to another user"),
            )
            .hint("run the command as that user or as root"),
            RequestError::Connect(error) => {
                let why = match error.kind() {
                    ErrorKind::NotFound => "no such socket".to_owned(),
                    ErrorKind::ConnectionRefused => "no process is listening on it".to_owned(),
                    _ => error.to_string(),
                };
                Problem::with_code(Code::NoDaemon, format!("cannot reach a daemon at {socket}: {why}"))
                    .hint("start one with woodward run FILE, or choose another --socket")
            }
            RequestError::TimedOut(time, pid) => {
                let time = durations::span(time);
                let error = format!("no response from the daemon at {socket}: silent for {time}");
                let hint = pid.map(|pid| {
                    format!(
                        "if it stays unresponsive, run kill -9 {pid}; the keeper starts a new daemon and services keep running"
                    )
                });
                Problem { hint, ..Problem::with_code(Code::TryAgain, error) }
            }
            RequestError::Disconnected => {
                Problem::with_code(Code::TryAgain, format!("lost the connection to the daemon at {socket}"))
                    .hint("try again; after a crash or an upgrade, a new daemon starts within moments")
            }
            RequestError::InvalidResponse(why) => Problem::with_code(
                Code::TryAgain,
                format!("invalid response from the daemon at {socket}: {why}"),
            ),
        }
    }
}

/// Queries one socket for its trees.
async fn discover_one(socket: &Path) -> Result<(Answers, DetailsBySocket), Problem> {
    let (endpoint, details) = identify(socket).await.map_err(|miss| miss.into_problem(socket))?;
    Ok((Answers { endpoints: vec![endpoint], silent: None }, [(socket.to_owned(), details)].into()))
}

/// Queries every socket of the host for its trees.
async fn discover_all(host: &Host) -> Result<(Answers, DetailsBySocket), Problem> {
    let mut all_details = DetailsBySocket::new();
    let mut endpoints: Vec<Endpoint> = Vec::new();
    let mut others = Vec::new();
    let mut silent = Vec::new();
    for (socket, answer) in identify_all(host.sockets()).await {
        match answer {
            Ok((endpoint, details)) => {
                endpoints.push(endpoint);
                all_details.insert(socket, details);
            }
            Err(RequestError::Connect(error)) if error.kind() == ErrorKind::PermissionDenied => {
                others.push(socket)
            }
            Err(RequestError::Connect(_)) => {}
            Err(miss) => silent.push(miss.into_problem(&socket)),
        }
    }

    for (at, one) in endpoints.iter().enumerate() {
        for other in &endpoints[at + 1..] {
            if let Some(id) = one.daemon.trees.iter().find(|id| other.daemon.trees.contains(id)) {
                let (one, other) = (one.socket.display(), other.socket.display());
                let error = format!("{id} is ambiguous: both {one} and {other} have a tree with that id");
                return Err(Problem::with_code(Code::Usage, error)
                    .hint("choose one with --socket PATH or WOODWARD_SOCKET"));
            }
        }
    }

    if !endpoints.is_empty() {
        // A daemon that denies access belongs to another user, and is ignored.
        silent.retain(|problem| problem.code == Code::TryAgain.number());
        return Ok((Answers { endpoints, silent: together(silent) }, all_details));
    }
    if let Some(problem) = together(silent) {
        return Err(problem);
    }

    let looked: Vec<String> = host.searched().iter().map(|dir| dir.display().to_string()).collect();
    let error = format!("cannot reach a daemon: no woodward runs here (looked in {})", looked.join(", "));
    Err(Problem::with_code(Code::NoDaemon, error).hint(match others.first() {
        Some(socket) => {
            format!("{} belongs to another user; run the command as that user or as root", socket.display())
        }
        None => {
            let hint = "start one with woodward run FILE, or use --socket PATH if its socket is elsewhere";
            match (host.uid == 0 && !host.named).then(|| host.socket_of_another_user()).flatten() {
                Some(socket) => format!("{hint}; another user has the socket {}", socket.display()),
                None => hint.to_owned(),
            }
        }
    }))
}

/// Merges several problems into one, with the code and hint of the first.
pub fn together(problems: Vec<Problem>) -> Option<Problem> {
    problems.into_iter().reduce(|first, next| Problem { error: first.error + "\n" + &next.error, ..first })
}

async fn identify_all(sockets: Vec<PathBuf>) -> Vec<(PathBuf, Result<(Endpoint, Details), RequestError>)> {
    query_concurrently(sockets, |socket| async move { identify(&socket).await }).await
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
        asked.spawn(async move { (at, answer.await) });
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
            None => Err(RequestError::TimedOut(TIMEOUT_BESIDE_OTHERS, replaceable_daemon_pid(&socket).await)),
        };
        all.push((socket, answer));
    }
    all
}

/// Returns the PID of the process that listens on `socket`, if it is a daemon that a keeper would replace.
/// Returns `None` for a program that embeds woodward.
pub(crate) async fn replaceable_daemon_pid(socket: &Path) -> Option<i32> {
    let pid = UnixStream::connect(socket).await.ok()?.peer_cred().ok()?.pid()?;
    let words = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let mut words = words.split(|byte| *byte == 0).skip(1);
    (words.next()? == b"daemon" && words.next()? == b"--socket").then_some(pid)
}

async fn identify(socket: &Path) -> Result<(Endpoint, Details), RequestError> {
    let body = fetch(Method::GET, socket, "/v1").await?;
    Ok((Endpoint { socket: socket.to_owned(), daemon: parse(&body)? }, parse(&body).unwrap_or_default()))
}

async fn get<T: DeserializeOwned>(method: Method, socket: &Path, uri: &str) -> Result<T, RequestError> {
    parse(&fetch(method, socket, uri).await?)
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, RequestError> {
    serde_json::from_slice(body).map_err(|error| RequestError::InvalidResponse(error.to_string()))
}

/// Sends a request and returns the body of the response.
async fn fetch(method: Method, socket: &Path, uri: &str) -> Result<Vec<u8>, RequestError> {
    let answer = async { read_body(send(method, socket, uri).await?).await };
    match timeout(TIMEOUT, answer).await {
        Ok(answer) => answer,
        Err(_) => Err(RequestError::TimedOut(TIMEOUT, replaceable_daemon_pid(socket).await)),
    }
}

async fn stream(
    method: Method,
    socket: &Path,
    uri: &str,
    lines: &mpsc::Sender<Result<String, Problem>>,
) -> Result<(), RequestError> {
    forward_lines(send(method, socket, uri).await?.into_body(), lines).await
}

async fn forward_lines(
    mut body: Incoming,
    lines: &mpsc::Sender<Result<String, Problem>>,
) -> Result<(), RequestError> {
    let mut rest = Vec::new();
    while let Some(data) = transport::next_chunk(&mut body).await? {
        rest.extend_from_slice(&data);
        let Some(end) = rest.iter().rposition(|byte| *byte == b'\n') else { continue };
        let tail = rest.split_off(end + 1);
        for line in String::from_utf8_lossy(&rest).lines() {
            if lines.send(Ok(line.to_owned())).await.is_err() {
                return Ok(());
            }
        }
        rest = tail;
    }
    Ok(())
}

async fn read_body(response: Response<Incoming>) -> Result<Vec<u8>, RequestError> {
    let mut body = response.into_body();
    let mut bytes = Vec::new();
    while let Some(data) = transport::next_chunk(&mut body).await? {
        bytes.extend_from_slice(&data);
    }
    Ok(bytes)
}

/// Sends one request on a new connection. An unsuccessful response is turned into its [`Problem`].
async fn send(method: Method, socket: &Path, uri: &str) -> Result<Response<Incoming>, RequestError> {
    if let Some(named) = with_requester(uri).filter(|_| method == Method::POST) {
        match send_as_is(method.clone(), socket, &named).await {
            // Some endpoints, and daemons of the first release, refuse the parameter before they do anything.
            Err(RequestError::Refused(problem)) if problem.error.contains("unknown `by=`") => {}
            response => return response,
        }
    }
    send_as_is(method, socket, uri).await
}

async fn send_as_is(method: Method, socket: &Path, uri: &str) -> Result<Response<Incoming>, RequestError> {
    if let Err(exceeded) = crate::util::input::limits::REQUEST_URL.check(uri.len()) {
        return Err(RequestError::Refused(Problem::with_code(
            Code::Usage,
            format!("cannot send the request: {exceeded}"),
        )));
    }
    let stream = loop {
        match UnixStream::connect(socket).await {
            // The daemon's listen backlog is full, because it has not accepted connections for a while.
            Err(error) if error.kind() == ErrorKind::WouldBlock => sleep(RETRY_DELAY).await,
            connected => break connected.map_err(RequestError::Connect)?,
        }
    };
    let response = transport::send(stream, method, uri).await?;
    if response.status().is_success() {
        return Ok(response);
    }
    let status = response.status();
    let body = read_body(response).await?;
    Err(match serde_json::from_slice(&body) {
        Ok(problem) => RequestError::Refused(problem),
        Err(_) => RequestError::InvalidResponse(format!("HTTP status {status}")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_path_reports_the_unresponsive_daemon() {
        let runtime = Builder::new_current_thread().build().unwrap();
        let silent = RequestError::TimedOut(TIMEOUT, None).into_problem(Path::new("/run/woodward/acs.sock"));
        let client =
            Client { runtime, endpoints: Vec::new(), silent: Some(silent.clone()), details: BTreeMap::new() };
        assert_eq!(client.locate("acs").unwrap_err(), silent);
    }

    #[test]
    fn changes_need_a_full_path_while_a_daemon_is_unresponsive() {
        use std::io::{Read, Write};

        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("w.sock");
        let listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let _ = stream.read(&mut [0; 4096]);
                let found = r#"{"paths":["shop/web"],"nearest":null}"#;
                let _ = write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{found}", found.len());
            }
        });

        let daemon = r#"{"woodward":"0.1.0","pid":1,"host":"h","started":"","trees":["shop"],"dropped":0}"#;
        let daemon: Daemon = serde_json::from_str(daemon).unwrap();
        let silent =
            Some(RequestError::TimedOut(TIMEOUT, None).into_problem(Path::new("/run/woodward/site.sock")));
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let mut client = Client {
            runtime,
            endpoints: vec![Endpoint { socket, daemon }],
            silent,
            details: BTreeMap::new(),
        };

        let path = |found: Result<(&Endpoint, String), Problem>| found.map(|(_, path)| path);
        assert_eq!(path(client.locate("web")).unwrap(), "shop/web");
        assert_eq!(path(client.locate_to_change("shop/web")).unwrap(), "shop/web");
        let problem = path(client.locate_to_change("web")).unwrap_err();
        assert!(problem.hint.is_some_and(|hint| hint.contains("shop/web")), "{}", problem.error);

        client.silent = None;
        assert_eq!(path(client.locate_to_change("web")).unwrap(), "shop/web");
    }

    #[tokio::test]
    async fn discovery_finds_responsive_daemons_and_names_hung_ones() {
        use nix::sys::socket::{AddressFamily, Backlog, SockFlag, SockType, UnixAddr, bind, listen, socket};
        use tokio::io::{AsyncReadExt, AsyncWriteExt};

        let dir = tempfile::tempdir().unwrap();
        let listener = tokio::net::UnixListener::bind(dir.path().join("b.sock")).unwrap();
        tokio::spawn(async move {
            let daemon = r#"{"woodward":"","pid":1,"host":"","started":"","trees":["b"],"dropped":0}"#;
            while let Ok((mut stream, _)) = listener.accept().await {
                let _ = stream.read_buf(&mut Vec::with_capacity(4096)).await;
                let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", daemon.len());
                let _ = stream.write_all((head + daemon).as_bytes()).await;
            }
        });

        let _hangs = std::os::unix::net::UnixListener::bind(dir.path().join("a.sock")).unwrap();
        // This daemon has hung for so long that its listen backlog is full.
        let full = dir.path().join("c.sock");
        let listener = socket(AddressFamily::Unix, SockType::Stream, SockFlag::SOCK_CLOEXEC, None).unwrap();
        bind(std::os::fd::AsRawFd::as_raw_fd(&listener), &UnixAddr::new(&full).unwrap()).unwrap();
        listen(&listener, Backlog::new(0).unwrap()).unwrap();
        let mut waiting = Vec::new();
        while let Ok(stream) = UnixStream::connect(&full).await {
            waiting.push(stream);
        }

        let runtime = vec![dir.path().to_owned()];
        let host = Host { uid: 0, runtime, named: true, others: Vec::new(), state: None };
        let Answers { endpoints, silent } = look(None, &host).await.unwrap();
        assert_eq!(endpoints.iter().map(|one| &one.daemon.trees[0]).collect::<Vec<_>>(), ["b"]);
        let silent = silent.unwrap();
        let named: Vec<bool> =
            silent.error.lines().map(|line| line.ends_with(".sock: silent for 2s")).collect();
        assert_eq!((named, silent.code), (vec![true, true], Code::TryAgain.number()), "{}", silent.error);
    }

    #[tokio::test]
    async fn a_daemon_exit_during_streaming_is_a_lost_connection() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("w.sock");
        let listener = tokio::net::UnixListener::bind(&socket).unwrap();
        for answer in ["", "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\n{}\n\r\n"] {
            let (lines, _kept) = mpsc::channel(8);
            let serve = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                stream.read_buf(&mut Vec::with_capacity(4096)).await.unwrap();
                stream.write_all(answer.as_bytes()).await.unwrap();
            };
            let (followed, ()) = tokio::join!(follow(Method::GET, &socket, "/v1/logs", &lines), serve);
            let problem = followed.unwrap_err();
            assert!(
                problem.error.starts_with("lost the connection to the daemon") && problem.hint.is_some(),
                "{problem:?}"
            );
            assert_eq!(problem.code, Code::TryAgain.number());
        }
    }

    #[test]
    fn special_characters_are_percent_encoded() {
        assert_eq!(encode("acs/bl:MOUNT"), "acs/bl:MOUNT");
        assert_eq!(encode("pool/w#1"), "pool/w%231");
        assert_eq!(encode("a b&c=ä"), "a%20b%26c%3D%C3%A4");
    }
}
