//! Turns the requests of [`api`](crate::control::api) into what is sent, and sends it to one daemon.

use std::marker::PhantomData;
use std::path::Path;
use std::time::Duration;

use http::Method;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use woodward_host::record::state::ChildState;
use woodward_model::util::report::{Code, Failure, print_stderr};

use super::request;
use crate::control::api::requests::{self, Operation};
use crate::control::api::{Lines, Request};

/// An encoded request whose response is read as a `T`.
pub struct Route<T> {
    pub(super) method: Method,
    pub(super) uri: String,
    response: PhantomData<fn() -> T>,
}

/// What a client can send.
pub trait IntoRoute: Sized {
    type Output;

    fn into_route(self) -> Route<Self::Output>;

    /// Reads the response as another type, such as one with fewer fields, or as [`Lines`].
    fn read_as<T>(self) -> Route<T> {
        let Route { method, uri, .. } = self.into_route();
        Route { method, uri, response: PhantomData }
    }
}

impl<R: Request> IntoRoute for R {
    type Output = R::Response;

    fn into_route(self) -> Route<R::Response> {
        Route { method: R::METHOD, uri: self.uri(), response: PhantomData }
    }
}

impl<T> IntoRoute for Route<T> {
    type Output = T;

    fn into_route(self) -> Route<T> {
        self
    }
}

impl IntoRoute for Operation {
    type Output = Lines;

    fn into_route(self) -> Route<Lines> {
        match self {
            Operation::Command(request) => request.into_route(),
            Operation::Apply(request) => request.into_route(),
            Operation::Rollback(request) => request.into_route(),
            Operation::Set(request) => request.into_route(),
            Operation::Shutdown(request) => request.into_route(),
            Operation::Resumed(request) => request.into_route(),
        }
    }
}

impl requests::Status {
    /// Returns the request for the status without its conditions.
    pub fn rows(top: &str) -> Route<Vec<ChildState>> {
        requests::Status::of(top).read_as()
    }
}

#[cfg(feature = "full")]
impl requests::Cluster {
    /// Returns the request for the cluster status without its verdicts.
    pub fn status() -> Route<crate::control::cluster::status::ClusterStatus> {
        requests::Cluster.read_as()
    }
}

impl requests::Events {
    /// Turns the query into a stream, which continues with the new events.
    pub fn following(self) -> Route<Lines> {
        requests::Events { follow: true, ..self }.read_as()
    }
}

impl requests::Logs {
    /// Turns the query into a stream, which continues with the new lines.
    pub fn following(self) -> Route<Lines> {
        requests::Logs { follow: true, ..self }.read_as()
    }
}

/// The async form of [`Client::call`](super::Client::call).
pub async fn call<T: DeserializeOwned>(
    socket: &Path,
    request: impl IntoRoute<Output = T>,
) -> Result<T, Failure> {
    call_within(request::TIMEOUT, socket, request).await
}

/// Like [`call`], with another timeout.
pub async fn call_within<T: DeserializeOwned>(
    time: Duration,
    socket: &Path,
    request: impl IntoRoute<Output = T>,
) -> Result<T, Failure> {
    let Route { method, uri, .. } = request.into_route();
    let body = request::fetch(time, method, socket, &uri).await;
    body.and_then(|body| request::parse(&body)).map_err(|error| error.into_problem(socket))
}

/// Forwards the lines of the response, until it ends or the receiver is dropped.
pub async fn forward(
    socket: &Path,
    request: impl IntoRoute<Output = Lines>,
    lines: &mpsc::Sender<Result<String, Failure>>,
) -> Result<(), Failure> {
    let Route { method, uri, .. } = request.into_route();
    request::follow(method, socket, &uri, lines).await
}

/// Returns whether a daemon has answered that it does not have what a query asks for. The small
/// build and the server of native units lack routes, an embedded tree has no list of problems, and
/// not every daemon is in a cluster.
pub fn is_unsupported(problem: &Failure) -> bool {
    matches!(problem.code, Code::Usage | Code::Failed)
}

/// Turns the answer that a query [is not supported](is_unsupported) into `None`. Any other error,
/// such as a lost connection, stays one.
pub fn if_supported<T>(result: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match result {
        Err(problem) if is_unsupported(&problem) => Ok(None),
        result => result.map(Some),
    }
}

/// Like [`if_supported`], but prints a failure as a warning, which says that `what` is missing.
pub fn or_warn<T>(result: Result<T, Failure>, what: &str) -> Option<T> {
    if_supported(result).unwrap_or_else(|problem| {
        print_stderr(format_args!("warning: cannot get {what}: {}", problem.message));
        None
    })
}
