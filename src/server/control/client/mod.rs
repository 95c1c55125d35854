//! The client of the control API: finds the running daemons and sends requests to them.
//!
//! If a socket is given, only that daemon is used. Otherwise every socket in the caller's own
//! directories and in `/run/woodward` is queried for its trees, and the PATH argument selects the
//! daemon. The methods of [`Client`] block, and drive the connections on a single-threaded runtime.
//! They are built on the async functions in `discovery`, which finds the daemons, and in `request`,
//! which talks to one daemon. `route` encodes the requests of the API, and
//! `connections` lets consecutive queries share a connection.

mod connections;
mod discovery;
mod request;
mod route;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::time::Duration;

use http::Method;
use serde::de::DeserializeOwned;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tokio::time::timeout;
use woodward_host::record::analysis::condition::{Condition, Report};
use woodward_host::record::analysis::problems::ProblemList;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::task::spawn;

pub use super::api::encode;
use super::api::{Lines, Shown, Step, requests};
use super::places::Host;
use super::resolve;
use super::target::invalid_response;
pub use connections::Connections;
pub use discovery::ask_all;
pub use discovery::{Answers, Endpoint, hear, look, together};
use discovery::{discover_all, discover_one};
pub use request::REQUESTER_VARIABLE;
pub(crate) use request::with_requester;
#[cfg(feature = "full")]
pub use request::{act_for, replaceable_daemon_pid};
pub use request::{ask, lines, open, silent};
pub(crate) use route::Route;
pub use route::{IntoRoute, call, call_within, forward, if_supported, is_unsupported, or_warn};

/// How long a response must pause before [`Client::follow_until_exit`] checks for the exit.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A blocking client for one or more daemons.
pub struct Client {
    runtime: Runtime,
    endpoints: Vec<Endpoint>,
    silent: Option<Failure>,
    connections: Connections,
}

impl Client {
    /// Finds the running daemons, or only the one at `socket` if that is given. Fails if none
    /// responds.
    pub fn find(socket: Option<&Path>, host: &Host) -> Result<Client, Failure> {
        match socket {
            Some(socket) => Client::at(socket),
            None => Client::with(async |connections| discover_all(host, connections).await),
        }
    }

    /// Returns a client for the daemon at `socket`. Fails if it does not respond.
    pub fn at(socket: &Path) -> Result<Client, Failure> {
        Client::with(async |connections| discover_one(socket, connections).await)
    }

    fn with(
        discover: impl AsyncFnOnce(&Connections) -> Result<Answers, Failure>,
    ) -> Result<Client, Failure> {
        let runtime = Builder::new_current_thread().enable_all().build().map_err(|error| {
            Failure::new(Code::Failed, format!("cannot query a daemon: {error}"))
        })?;
        let connections = Connections::default();
        let Answers { endpoints, silent } = runtime.block_on(discover(&connections))?;
        Ok(Client { runtime, endpoints, silent, connections })
    }

    /// Runs a future, such as [`ask`] or [`open`], to completion on the client's runtime.
    pub fn wait<F: Future>(&self, asks: F) -> F::Output {
        // The future opens its own connections, and may run for a long time.
        self.connections.close();
        self.runtime.block_on(asks)
    }

    /// Returns the daemons that were found, sorted by socket name.
    pub fn endpoints(&self) -> &[Endpoint] {
        &self.endpoints
    }

    /// Returns the error for daemons that did not respond. Their trees may be running, but their
    /// state is unknown.
    pub fn silent(&self) -> Option<&Failure> {
        self.silent.as_ref()
    }

    /// Returns both [`Client::endpoints`] and [`Client::silent`], for callers that use the async
    /// functions.
    pub fn answers(&self) -> Answers {
        Answers { endpoints: self.endpoints.clone(), silent: self.silent.clone() }
    }

    /// Resolves the PATH argument `asked` to one daemon and a full path.
    pub fn locate(&self, asked: &str) -> Result<(&Endpoint, String), Failure> {
        let mut all = Vec::new();
        let mut nearest = None;
        for endpoint in &self.endpoints {
            let found = self.call(endpoint, requests::Find::of(asked))?;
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
                let problem = Failure::usage(format!("cannot find {asked}: no such path"));
                Err(problem.hint(self.hint_for_missing(asked, nearest)))
            }
            _ => {
                let paths: Vec<String> = all.into_iter().map(|(_, path)| path).collect();
                let error = format!("{asked} is ambiguous; it matches:{}", resolve::listed(&paths));
                Err(Failure { paths, ..Failure::usage(error).hint("use a longer path") })
            }
        }
    }

    /// Returns the path that `asked` stands for if it is written as systemd or supervisord would
    /// write it.
    pub fn locate_foreign(&self, asked: &str) -> Option<String> {
        self.locate(&resolve::from_foreign(asked)?).ok().map(|(_, path)| path)
    }

    /// Returns the hint for an argument that matches no path. `nearest` is the most similar path.
    fn hint_for_missing(&self, asked: &str, nearest: Option<String>) -> String {
        if asked == "all" {
            return "status and logs show everything without a path, and start, stop and restart take --all"
                .to_owned();
        }

        // pm2 numbers its processes, and any short name is near to a number.
        let is_number = asked.bytes().all(|byte| byte.is_ascii_digit());
        let nearest = if is_number { None } else { nearest };
        match self.locate_foreign(asked).or(nearest) {
            Some(path) => format!("did you mean {path}?"),
            None => "list all paths with woodward status".to_owned(),
        }
    }

    /// Like [`Client::locate`], for queries about the past. It also finds the dynamic children that
    /// finished last, which `/v1/find` leaves out because no command can act on them.
    pub fn locate_recorded(&self, asked: &str) -> Result<(&Endpoint, String), Failure> {
        let problem = match self.locate(asked) {
            Err(problem) if problem.code == Code::Usage && problem.paths.is_empty() => problem,
            result => return result,
        };

        for endpoint in &self.endpoints {
            if let Some(why) = self.call_if_supported(endpoint, requests::Why::of(asked))? {
                return Ok((endpoint, why.path));
            }
        }
        Err(problem)
    }

    /// Like [`Client::locate`], for commands that change something. While a daemon is not
    /// responding, only a full path is accepted, because a suffix could also match one of that
    /// daemon's paths.
    pub fn locate_to_change(&self, asked: &str) -> Result<(&Endpoint, String), Failure> {
        let (endpoint, path) = self.locate(asked)?;
        match &self.silent {
            Some(silent) if path != asked.trim_matches('/') => Err(silent.clone().hint(format!(
                "the unresponsive daemon may also have a match for {asked}; if you mean {path}, use that full path"
            ))),
            _ => Ok((endpoint, path)),
        }
    }

    /// Sends a request to one daemon and parses the response.
    pub fn call<T: DeserializeOwned>(
        &self,
        endpoint: &Endpoint,
        request: impl IntoRoute<Output = T>,
    ) -> Result<T, Failure> {
        let Route { method, uri, .. } = request.into_route();
        self.request(method, &endpoint.socket, &uri)
    }

    /// Like [`Client::call`], for a query that not every daemon supports.
    pub fn call_if_supported<T: DeserializeOwned>(
        &self,
        endpoint: &Endpoint,
        request: impl IntoRoute<Output = T>,
    ) -> Result<Option<T>, Failure> {
        if_supported(self.call(endpoint, request))
    }

    /// Like [`Client::call_if_supported`], for an addition to a report that is of use without it. A
    /// failure is printed as a warning, which says that `what` is missing.
    pub fn call_or_warn<T: DeserializeOwned>(
        &self,
        endpoint: &Endpoint,
        request: impl IntoRoute<Output = T>,
        what: &str,
    ) -> Option<T> {
        or_warn(self.call(endpoint, request), what)
    }

    /// Sends a GET request to one daemon and parses the JSON response.
    pub fn get<T: DeserializeOwned>(&self, endpoint: &Endpoint, uri: &str) -> Result<T, Failure> {
        self.request(Method::GET, &endpoint.socket, uri)
    }

    /// Sends a POST request that completes immediately, and parses the JSON response.
    pub fn post<T: DeserializeOwned>(&self, endpoint: &Endpoint, uri: &str) -> Result<T, Failure> {
        self.request(Method::POST, &endpoint.socket, uri)
    }

    /// Returns the status of `top` and everything below it. `top` is a full path, or empty for all
    /// trees.
    pub fn status(&self, endpoint: &Endpoint, top: &str) -> Result<Report, Failure> {
        self.call(endpoint, requests::Status { compact: true, ..requests::Status::of(top) })
    }

    /// Returns the details of the child at the full path `path`. Its rows and siblings may be
    /// missing.
    pub fn show_briefly(&self, endpoint: &Endpoint, path: &str) -> Result<Shown, Failure> {
        self.call(endpoint, requests::Show { brief: true, ..requests::Show::of(path) })
    }

    /// Returns the open problems of a daemon. The small build and an embedded tree keep no list.
    pub fn problems(&self, endpoint: &Endpoint) -> Option<ProblemList> {
        self.call_or_warn(endpoint, requests::Problems, "the open problems")
    }

    /// Returns the open problems of a daemon, given the status of its subtree `top`. They are not
    /// requested while all is well, because the daemon would survey all of its trees.
    pub fn problems_beside(&self, endpoint: &Endpoint, top: &str, report: &Report) -> ProblemList {
        let is_well = report.roots().all(|root| root.verdict.condition == Condition::Healthy);
        let listed = match endpoint.daemon.has_problems {
            Some(false) | None if is_well => return ProblemList::default(),
            Some(_) => self.problems(endpoint),
            None => None,
        };
        // The root cause of a part of a tree may be outside of that part.
        let derived = || {
            (!top.contains('/'))
                .then(|| ProblemList::derive(report, woodward_host::os::clock::wall()))
        };

        listed.or_else(derived).unwrap_or_default().about(&[top.to_owned()])
    }

    fn request<T: DeserializeOwned>(
        &self,
        method: Method,
        socket: &Path,
        uri: &str,
    ) -> Result<T, Failure> {
        if method == Method::GET {
            self.runtime.block_on(self.connections.get(socket, uri))
        } else {
            self.wait(ask(method, socket, uri))
        }
    }

    /// Sends all requests at once, and calls `line` for each line of their responses.
    pub fn stream_all(
        &self,
        requests: Vec<(&Endpoint, Route<Lines>)>,
        mut line: impl FnMut(&str) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.stream_for(Duration::MAX, requests, &mut line).unwrap_or(Ok(()))
    }

    /// Sends a request to one daemon, and calls `line` for each line of the response.
    pub fn follow(
        &self,
        endpoint: &Endpoint,
        request: impl IntoRoute<Output = Lines>,
        line: impl FnMut(&str) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.stream_all(vec![(endpoint, request.into_route())], line)
    }

    /// Returns all steps of the response to a command or a change.
    pub fn steps(
        &self,
        endpoint: &Endpoint,
        request: impl IntoRoute<Output = Lines>,
    ) -> Result<Vec<Step>, Failure> {
        let mut steps = Vec::new();
        self.follow(endpoint, request, |json| {
            steps.push(serde_json::from_str(json).map_err(|error| invalid_response(&error))?);
            Ok(())
        })?;
        Ok(steps)
    }

    /// Like [`Client::stream_all`], but returns `None` once `time` has passed.
    pub fn stream_for(
        &self,
        time: Duration,
        requests: Vec<(&Endpoint, Route<Lines>)>,
        line: &mut dyn FnMut(&str) -> Result<(), Failure>,
    ) -> Option<Result<(), Failure>> {
        self.wait(async { timeout(time, Client::stream_lines(requests, None, line)).await.ok() })
    }

    /// Like [`Client::follow`], but also returns when the response pauses and `has_exited` is true.
    /// A daemon that has a thread stuck on a disk keeps its connections open after its exit.
    pub fn follow_until_exit(
        &self,
        endpoint: &Endpoint,
        request: impl IntoRoute<Output = Lines>,
        has_exited: &dyn Fn() -> bool,
        line: &mut dyn FnMut(&str) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.wait(Client::stream_lines(
            vec![(endpoint, request.into_route())],
            Some(has_exited),
            line,
        ))
    }

    async fn stream_lines(
        requests: Vec<(&Endpoint, Route<Lines>)>,
        has_exited: Option<&dyn Fn() -> bool>,
        line: &mut dyn FnMut(&str) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (sender, mut receiver) = mpsc::channel(64);
        for (endpoint, route) in requests {
            let sender = sender.clone();
            let socket = endpoint.socket.clone();
            spawn(async move {
                if let Err(problem) = forward(&socket, route, &sender).await {
                    // The receiver is dropped after the first error, so this send may fail.
                    let _ = sender.send(Err(problem)).await;
                }
            });
        }
        drop(sender);

        let pause = if has_exited.is_some() { EXIT_CHECK_INTERVAL } else { Duration::MAX };
        loop {
            match timeout(pause, receiver.recv()).await {
                Ok(Some(item)) => line(&item?)?,
                Ok(None) => return Ok(()),
                Err(_) if has_exited.is_some_and(|has_exited| has_exited()) => return Ok(()),
                Err(_) => {}
            }
        }
    }

    /// Sleeps for `time`, for use between polls.
    #[allow(clippy::disallowed_methods, reason = "a command polls for what nothing announces")]
    pub fn pause(time: Duration) {
        std::thread::sleep(time);
    }
}
