//! Sends one request to one daemon, and turns each way in which it can fail into an error with a
//! hint.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use http::{Method, Response};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use woodward_host::os::{self, procfs};
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::values::durations;

use crate::control::api::encode;
use crate::control::places::check_listener;
use crate::control::transport::{self, Connection, Incoming, TransportError};

/// A daemon that does not respond within this time is considered hung.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// The time between two attempts to connect to a daemon whose listen backlog is full.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The variable in which the bridge names the operator on another host that a command runs for.
pub const REQUESTER_VARIABLE: &str = "WOODWARD_REQUESTER";

static REQUESTER: OnceLock<Option<String>> = OnceLock::new();

/// Names the operator in all later requests that change something.
#[cfg(feature = "full")]
pub fn act_for(operator: String) {
    let _ = REQUESTER.set(Some(operator));
}

/// Returns `uri` with the operator that this process acts for, or `None` if there is none or `uri`
/// names one already.
pub(crate) fn with_requester(uri: &str) -> Option<String> {
    let by = REQUESTER.get_or_init(|| std::env::var(REQUESTER_VARIABLE).ok()).as_ref()?;
    if uri.split(['?', '&']).any(|pair| pair.starts_with("by=")) {
        return None;
    }

    let separator = if uri.contains('?') { '&' } else { '?' };
    Some(format!("{uri}{separator}by={}", encode(by)))
}

/// Sends one request to the daemon at `socket` and parses the JSON response.
pub async fn ask<T: DeserializeOwned>(
    method: Method,
    socket: &Path,
    uri: &str,
) -> Result<T, Failure> {
    get(method, socket, uri).await.map_err(|error| error.into_problem(socket))
}

/// Sends a request to the daemon at `socket` and returns the response for streaming. There is no
/// timeout, because some responses take long.
pub async fn open(method: Method, socket: &Path, uri: &str) -> Result<Response<Incoming>, Failure> {
    send(method, socket, uri).await.map_err(|error| error.into_problem(socket))
}

/// Sends a request to the daemon at `socket` and forwards the lines of the response, until it ends
/// or the receiver is dropped.
pub(super) async fn follow(
    method: Method,
    socket: &Path,
    uri: &str,
    lines: &mpsc::Sender<Result<String, Failure>>,
) -> Result<(), Failure> {
    forward_lines(open(method, socket, uri).await?.into_body(), lines)
        .await
        .map_err(|error| error.into_problem(socket))
}

/// Forwards the lines of a response, until it ends or the receiver is dropped.
pub async fn lines(answer: Response<Incoming>, lines: &mpsc::Sender<Result<String, Failure>>) {
    // An error only means that the daemon has gone away, which ends the stream too.
    let _ = forward_lines(answer.into_body(), lines).await;
}

/// Returns the error for a daemon that has not responded for `time`.
pub async fn silent(socket: &Path, time: Duration) -> Failure {
    RequestError::TimedOut(time, replaceable_daemon_pid(socket).await).into_problem(socket)
}

/// Why a request failed.
pub(super) enum RequestError {
    Connect(std::io::Error),
    /// The daemon did not respond for this long. The second field is its PID, if known.
    TimedOut(Duration, Option<i32>),
    /// The daemon exited or was replaced before its response was complete.
    Disconnected,
    InvalidResponse(String),
    Refused(Failure),
}

impl From<TransportError> for RequestError {
    fn from(error: TransportError) -> RequestError {
        match error {
            TransportError::Disconnected => RequestError::Disconnected,
            TransportError::Invalid(why) => RequestError::InvalidResponse(why),
        }
    }
}

/// How to get access to the daemon of another user.
pub(super) const ACCESS_HINT: &str = "run the command as that user or as root, or as a member of the group in that daemon's `socket_group` setting";

/// Returns the error for a socket whose daemon has died, if its keeper is still running. The run
/// state is beside a socket that has its default name.
pub(super) fn without_daemon(socket: &Path) -> Option<Failure> {
    let keeper = woodward_keeper::served(&socket.with_extension(""))?;
    let error = format!(
        "cannot reach the daemon at {}: woodward is running (pid {keeper}), and is trying to start a new daemon",
        socket.display()
    );
    Some(Failure::new(Code::NoDaemon, error).hint(
        "the services keep running; if this lasts, look for the reason in woodward's standard error, such as a limit on processes",
    ))
}

impl RequestError {
    pub(super) fn into_problem(self, socket: &Path) -> Failure {
        if let RequestError::Connect(error) = &self
            && error.kind() == ErrorKind::ConnectionRefused
            && let Some(problem) = without_daemon(socket)
        {
            return problem;
        }
        let socket = socket.display();

        match self {
            RequestError::Refused(problem) => problem,
            RequestError::Connect(error) if error.kind() == ErrorKind::PermissionDenied => {
                Failure::new(
                    Code::NotPermitted,
                    format!("cannot access the daemon at {socket}: it belongs to another user"),
                )
                .hint(ACCESS_HINT)
            }
            RequestError::Connect(error) => {
                let why = match error.kind() {
                    ErrorKind::NotFound => "no such socket".to_owned(),
                    ErrorKind::ConnectionRefused => "no process is listening on it".to_owned(),
                    _ => error.to_string(),
                };
                Failure::new(Code::NoDaemon, format!("cannot reach a daemon at {socket}: {why}"))
                    .hint(woodward_host::os::pacemaker::hint_or(
                        "start one with woodward run FILE, or choose another --socket",
                    ))
            }
            RequestError::TimedOut(time, pid) => {
                let time = durations::span(time);
                let error = format!("no response from the daemon at {socket}: silent for {time}");
                let hint = pid.map(|pid| {
                    format!(
                        "if it stays unresponsive, run kill -9 {pid}; the keeper starts a new daemon and services keep running"
                    )
                });
                Failure { hint, ..Failure::new(Code::TryAgain, error) }
            }
            RequestError::Disconnected => Failure::new(
                Code::TryAgain,
                format!("lost the connection to the daemon at {socket}"),
            )
            .hint("try again; after a crash or an upgrade, a new daemon starts within moments"),
            RequestError::InvalidResponse(why) => Failure::new(
                Code::TryAgain,
                format!("invalid response from the daemon at {socket}: {why}"),
            ),
        }
    }
}

/// Returns the PID of the process that listens on `socket`, if it is a daemon that a keeper would
/// replace. Returns `None` for a program that embeds woodward.
pub async fn replaceable_daemon_pid(socket: &Path) -> Option<i32> {
    let pid = listener_pid(socket).await?;
    let arguments = procfs::of(pid).arguments();
    if arguments.get(1..3)? == ["daemon", "--socket"] { Some(pid) } else { None }
}

pub(super) async fn get<T: DeserializeOwned>(
    method: Method,
    socket: &Path,
    uri: &str,
) -> Result<T, RequestError> {
    parse(&fetch(TIMEOUT, method, socket, uri).await?)
}

pub(super) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, RequestError> {
    serde_json::from_slice(body).map_err(|error| RequestError::InvalidResponse(error.to_string()))
}

/// Sends a request and returns the body of the response, unless that takes longer than `time`.
pub(super) async fn fetch(
    time: Duration,
    method: Method,
    socket: &Path,
    uri: &str,
) -> Result<Vec<u8>, RequestError> {
    within(time, socket, async { read_body(send(method, socket, uri).await?).await }).await
}

/// Runs an exchange with the daemon at `socket`, and fails if it takes longer than `time`.
pub(super) async fn within(
    time: Duration,
    socket: &Path,
    exchange: impl Future<Output = Result<Vec<u8>, RequestError>>,
) -> Result<Vec<u8>, RequestError> {
    match timeout(time, exchange).await {
        Ok(answer) => answer,
        Err(_) => {
            wake_keeper_of_killed_daemon(socket).await;
            Err(RequestError::TimedOut(time, replaceable_daemon_pid(socket).await))
        }
    }
}

/// Sends the SIGCHLD that Linux holds back while a thread of a killed daemon is stuck in the
/// kernel. The keeper of an idle tree has no other reason to look at its daemon.
async fn wake_keeper_of_killed_daemon(socket: &Path) {
    if let Some(pid) = listener_pid(socket).await
        && os::is_dying(pid)
        && let Some(keeper @ 1..) = os::Stat::of(pid).parent()
    {
        // Only the daemon's user and root are permitted to do this.
        let _ = kill(Pid::from_raw(keeper), Signal::SIGCHLD);
    }
}

async fn listener_pid(socket: &Path) -> Option<i32> {
    check_listener(socket, UnixStream::connect(socket).await.ok()?).ok()?.peer_cred().ok()?.pid()
}

async fn forward_lines(
    mut body: Incoming,
    lines: &mpsc::Sender<Result<String, Failure>>,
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

pub(super) async fn read_body(response: Response<Incoming>) -> Result<Vec<u8>, RequestError> {
    let mut body = response.into_body();
    let mut bytes = Vec::new();
    while let Some(data) = transport::next_chunk(&mut body).await? {
        bytes.extend_from_slice(&data);
    }
    Ok(bytes)
}

/// Sends one request on a new connection. An unsuccessful response is turned into its [`Failure`].
async fn send(
    method: Method,
    socket: &Path,
    uri: &str,
) -> Result<Response<Incoming>, RequestError> {
    if let Some(named) = with_requester(uri)
        && method == Method::POST
    {
        return send_as_is(method, socket, &named).await;
    }
    send_as_is(method, socket, uri).await
}

async fn send_as_is(
    method: Method,
    socket: &Path,
    uri: &str,
) -> Result<Response<Incoming>, RequestError> {
    check_length(uri)?;
    send_on(&mut connect(socket).await?, method, uri).await
}

/// Fails if a daemon would not accept a URI of this length.
pub(super) fn check_length(uri: &str) -> Result<(), RequestError> {
    woodward_model::util::input::limits::REQUEST_URL.check(uri.len()).map_err(|exceeded| {
        let error = format!("cannot send the request: {exceeded}");
        RequestError::Refused(Failure::usage(error))
    })
}

/// Opens a connection to the daemon at `socket`.
pub(super) async fn connect(socket: &Path) -> Result<Connection, RequestError> {
    let stream = loop {
        match UnixStream::connect(socket).await.and_then(|stream| check_listener(socket, stream)) {
            // The daemon's listen backlog is full, because it has not accepted connections for a
            // while.
            Err(error) if error.kind() == ErrorKind::WouldBlock => sleep(RETRY_DELAY).await,
            connected => break connected.map_err(RequestError::Connect)?,
        }
    };
    Ok(Connection::over(stream).await?)
}

/// Sends one request on `connection`. An unsuccessful response is turned into its [`Failure`].
pub(super) async fn send_on(
    connection: &mut Connection,
    method: Method,
    uri: &str,
) -> Result<Response<Incoming>, RequestError> {
    let response = connection.send(method, uri).await?;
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
