//! Makes the daemons of other hosts appear as sockets in a private directory, so that a local
//! client works unchanged.
//!
//! A lost connection is opened again. Meanwhile the host's sockets answer every request with the
//! reason.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use http::Response;
use http::request::Parts;
use http_body_util::BodyExt;
use hyper::Uri;
use hyper::server::conn::http1::Builder;
use nix::unistd::{Pid, geteuid};
use tokio::net::UnixListener;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use woodward_host::net::client::DaemonConnection;
use woodward_host::net::server::{Body, serve};
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::sync::Locked;
use woodward_model::util::task::{boxed, spawn};

use super::link::{Link, Transport, longer_delay};
use super::protocol::{Query, Request, Survey};
use super::rename;
use crate::control::api::{ApiError, KEEP_WAITING};
use crate::control::places::Host;
use crate::control::{json_lines_response, problem_response};

const DIRECTORY_PREFIX: &str = "woodward-hosts-";
/// The pause after a failed `accept`, which usually means that there is no free descriptor.
const ACCEPT_DELAY: Duration = Duration::from_secs(1);
/// The time between two searches for a host's daemons.
const SURVEY_INTERVAL: Duration = Duration::from_secs(3);
/// Once a host has answered, the client starts without the others after this time.
const STARTUP_GRACE: Duration = Duration::from_secs(2);

/// How requests are passed on.
#[derive(Clone, Copy, PartialEq)]
pub enum Mode {
    /// Bytes are copied unchanged, which also carries HTTP upgrades.
    Raw,
    /// Paths are prefixed with `HOST:`.
    Renamed,
}

/// The directory of sockets. It is removed when this value is dropped.
pub struct Gateway(PathBuf);

impl Gateway {
    /// Connects to the hosts that have no link on `runtime` yet. Fails if none of them has a daemon
    /// that answers.
    pub fn open(
        runtime: Runtime,
        transport: &Transport,
        hosts: &[(String, Option<Link>)],
        query: &Query,
        mode: Mode,
    ) -> Result<Gateway, Failure> {
        let cannot = |error: std::io::Error| {
            Failure::new(Code::Failed, format!("cannot forward the daemons' sockets: {error}"))
        };
        let gateway = Gateway(create_directory().map_err(cannot)?);

        let (first_results, results) = mpsc::channel();
        for (number, (name, link)) in hosts.iter().enumerate() {
            let connecting =
                ApiError::with_code(Code::TryAgain, format!("cannot reach {name}: no answer yet"));
            let host = Arc::new(Forwarded {
                name: name.clone(),
                mode,
                answer: Mutex::new(Err(connecting)),
            });
            let stem = gateway.0.join(format!("{number:05}"));
            runtime.spawn(boxed(host.maintain(
                link.clone(),
                transport.clone(),
                query.clone(),
                stem,
                first_results.clone(),
            )));
        }
        std::thread::Builder::new()
            .spawn(move || runtime.block_on(std::future::pending::<()>()))
            .map_err(cannot)?;

        let mut problems = Vec::new();
        for (answered, result) in results.iter().take(hosts.len()).enumerate() {
            match result {
                Some(problem) => problems.push(problem),
                None => {
                    for _ in answered + 1..hosts.len() {
                        if results.recv_timeout(STARTUP_GRACE).is_err() {
                            break;
                        }
                    }
                    return Ok(gateway);
                }
            }
        }
        match crate::control::client::together(problems.into_iter().map(Failure::from).collect()) {
            Some(problem) => Err(problem),
            None => Ok(gateway),
        }
    }

    /// Returns the directories in which a client finds exactly the forwarded daemons.
    pub fn places(&self) -> Host {
        Host {
            uid: geteuid().as_raw(),
            runtime: vec![self.0.clone()],
            named: true,
            others: Vec::new(),
            state: None,
        }
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Creates a directory with mode 0700, and removes those of clients that were killed.
pub fn create_directory() -> std::io::Result<PathBuf> {
    let parent = std::env::temp_dir();
    for entry in fs::read_dir(&parent)?.flatten() {
        let name = entry.file_name();
        let pid = name
            .to_str()
            .and_then(|name| name.strip_prefix(DIRECTORY_PREFIX)?.split_once('-')?.0.parse().ok());
        let is_abandoned = pid.is_some_and(|pid| {
            nix::sys::signal::kill(Pid::from_raw(pid), None) == Err(nix::errno::Errno::ESRCH)
        });
        if is_abandoned
            && entry.metadata().is_ok_and(|meta| meta.is_dir() && meta.uid() == geteuid().as_raw())
        {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
    let template = format!("{DIRECTORY_PREFIX}{}-{}", std::process::id(), "X".repeat(6));
    Ok(nix::unistd::mkdtemp(&parent.join(template))?)
}

/// One host and its latest answer.
struct Forwarded {
    name: String,
    mode: Mode,
    answer: Mutex<Result<(Link, Survey), ApiError>>,
}

impl Forwarded {
    /// Keeps one local socket for each daemon of the host, and one more while there is a problem to
    /// report.
    async fn maintain(
        self: Arc<Self>,
        mut link: Option<Link>,
        transport: Transport,
        query: Query,
        stem: PathBuf,
        first_result: mpsc::Sender<Option<ApiError>>,
    ) {
        let mut first_result = Some(first_result);
        let mut servers = Vec::new();
        let mut failure = self.resize(&mut servers, 1, &stem).err();
        let mut delay = SURVEY_INTERVAL;

        loop {
            let answer = transport.survey(&self.name, link.take(), &query).await;
            link = answer.as_ref().ok().map(|(link, _)| link.clone());
            delay = if link.is_some() { SURVEY_INTERVAL } else { longer_delay(delay) };

            let wanted = match &answer {
                Ok((_, survey)) => survey.sockets.len() + usize::from(survey.problem.is_some()),
                Err(_) => servers.len(),
            };
            *self.answer.locked() = answer;
            failure = self.resize(&mut servers, wanted, &stem).err().or(failure);

            if let Some(sender) = first_result.take() {
                let _ = sender.send(failure.take().or_else(|| self.daemon(0).err()));
            }
            tokio::time::sleep(delay).await;
        }
    }

    fn resize(
        self: &Arc<Self>,
        servers: &mut Vec<JoinHandle<()>>,
        wanted: usize,
        stem: &Path,
    ) -> Result<(), ApiError> {
        let path = |number: usize| stem.with_extension(format!("{number}.sock"));
        while servers.len() > wanted
            && let Some(server) = servers.pop()
        {
            server.abort();
            let _ = fs::remove_file(path(servers.len()));
        }
        for number in servers.len()..wanted {
            let listener = UnixListener::bind(path(number)).map_err(|error| {
                ApiError::with_code(
                    Code::Failed,
                    format!("cannot listen on {}: {error}", path(number).display()),
                )
                .hint("set TMPDIR to a writable directory with a short path")
            })?;
            servers.push(spawn(self.clone().serve(listener, number)));
        }
        Ok(())
    }

    /// Returns the connection and the socket of the host's daemon with this number.
    fn daemon(&self, number: usize) -> Result<(Link, PathBuf), ApiError> {
        let answer = self.answer.locked();
        let (link, survey) = answer.as_ref().map_err(ApiError::clone)?;
        let socket = survey.sockets.get(number).ok_or_else(|| {
            let problem = survey.problem.clone();
            let problem = problem
                .unwrap_or_else(|| ApiError::with_code(Code::NoDaemon, "the daemon has exited"));
            ApiError { error: format!("{}: {}", self.name, problem.error), ..problem }
        })?;
        Ok((link.clone(), socket.clone()))
    }

    async fn serve(self: Arc<Self>, listener: UnixListener, number: usize) {
        loop {
            let Ok((mut stream, _)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_DELAY).await;
                continue;
            };

            if self.mode == Mode::Renamed {
                let host = self.clone();
                spawn(serve(stream, &Builder::new(), move |request| {
                    proxy(host.clone(), number, request.into_parts().0)
                }));
            } else if let Ok((link, socket)) = self.daemon(number) {
                spawn(async move {
                    let mut channel = link.request(&Request::Connect(socket)).await;
                    let _ = tokio::io::copy_bidirectional(&mut stream, &mut channel).await;
                });
            }
        }
    }

    /// Passes one request to a daemon, and renames the paths in both directions.
    async fn forward(&self, number: usize, request: Parts) -> Result<Response<Body>, ApiError> {
        let (link, socket) = self.daemon(number)?;
        let failed =
            |error: &dyn std::fmt::Display| link.problem(&std::io::Error::other(error.to_string()));
        let prefix = format!("{}:", self.name);
        let channel = link.request(&Request::Connect(socket)).await;

        let uri = rename::request(&request.uri.to_string(), &prefix);
        let uri = uri.parse::<Uri>().map_err(|error| failed(&error))?;
        // The names of failover groups are the same on every node, and stay as they are.
        let prefix = if uri.path().starts_with("/v1/cluster") { String::new() } else { prefix };
        let mut daemon = DaemonConnection::over(channel).await.map_err(|error| failed(&error))?;
        let (head, mut body) = daemon
            .request(request.method, uri, &[(KEEP_WAITING, "true")])
            .await
            .map_err(|error| failed(&error))?
            .into_parts();

        let (lines, mut response) = json_lines_response();
        *response.status_mut() = head.status;
        if let Some(kind) = head.headers.get(hyper::header::CONTENT_TYPE) {
            response.headers_mut().insert(hyper::header::CONTENT_TYPE, kind.clone());
        }

        spawn(async move {
            let mut rest = Vec::new();
            loop {
                let frame =
                    tokio::select! { frame = body.frame() => frame, () = lines.closed() => return };
                let Some(Ok(frame)) = frame else { break };
                let Ok(data) = frame.into_data() else { continue };
                let end = memchr::memrchr(b'\n', &data).map(|at| rest.len() + at + 1);
                rest.extend_from_slice(&data);
                let Some(end) = end else { continue };

                let complete = rest[..end].split_inclusive(|byte| *byte == b'\n');
                let renamed: Vec<u8> =
                    complete.flat_map(|line| rename::response(line, &prefix)).collect();
                rest.drain(..end);
                let _ = lines.send(renamed.into()).await;
            }

            if !rest.is_empty() {
                let _ = lines.send(rename::response(&rest, &prefix).into()).await;
            }
        });
        Ok(response)
    }
}

async fn proxy(host: Arc<Forwarded>, number: usize, request: Parts) -> Response<Body> {
    // With this code, clients show the host's services as unknown instead of hiding them.
    let unknown =
        |problem: ApiError| problem_response(&Failure { code: Code::TryAgain, ..problem.into() });
    host.forward(number, request).await.unwrap_or_else(unknown)
}
