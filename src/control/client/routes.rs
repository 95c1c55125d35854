//! The routes of the control API, each with the type of its response. Commands build their requests
//! only here.
//!
//! A function takes the parameters that every caller gives, and the methods of [`Route`] add
//! optional ones. An empty `path`, `top` or `tree` selects all trees. `docs/openapi.json` describes
//! every parameter.

use std::fmt::Display;
use std::marker::PhantomData;
use std::path::Path;
use std::time::Duration;

use http::Method;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::mpsc;

use super::request::{self, encode};
use crate::control::message::{ApiError, Daemon, Shown, Up};
use crate::record::Line;
use crate::record::analysis::condition::Report;
use crate::record::analysis::problems::ProblemList;
use crate::record::analysis::why::Why;
use crate::record::events::fact::FactLine;
use crate::record::output::stores::Store;
use crate::record::state::ChildState;
use crate::record::waits::OpenWait;
use crate::runtime::changes::RevisionEntry;
use crate::runtime::changes::changed_code::ChangedCode;
use crate::runtime::supervisord::programs::Listing;
use crate::settings::Setting;
#[cfg(feature = "full")]
pub(crate) use full::*;

/// A request whose response is a `T`.
#[derive(Clone)]
pub(crate) struct Route<T> {
    pub(super) method: Method,
    pub(super) uri: String,
    response: PhantomData<fn() -> T>,
}

/// A response that is read line by line, and without a timeout.
#[derive(Clone)]
pub(crate) struct Lines;

impl<T> Route<T> {
    pub(super) fn new(method: Method, uri: String) -> Route<T> {
        Route { method, uri, response: PhantomData }
    }

    /// Adds a parameter.
    pub(crate) fn with(mut self, name: &str, value: impl Display) -> Route<T> {
        push_parameter(&mut self.uri, name, &value.to_string());
        self
    }

    /// Adds a parameter if it has a value.
    pub(crate) fn optional(self, name: &str, value: Option<impl Display>) -> Route<T> {
        match value {
            Some(value) => self.with(name, value),
            None => self,
        }
    }

    /// Adds a flag if it is set. An earlier daemon would refuse a flag that it does not know.
    pub(crate) fn flag(self, name: &str, is_set: bool) -> Route<T> {
        if is_set { self.with(name, true) } else { self }
    }

    /// Adds a parameter for each pair, whose name is appended to `prefix`.
    pub(crate) fn with_all(self, prefix: &str, pairs: &[(String, String)]) -> Route<T> {
        pairs
            .iter()
            .fold(self, |route, (name, value)| route.with(&format!("{prefix}{name}"), value))
    }

    fn unless_empty(self, name: &str, value: &str) -> Route<T> {
        if value.is_empty() { self } else { self.with(name, value) }
    }

    /// Returns whether the request has this parameter.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.uri
            .split(['?', '&'])
            .any(|pair| pair.split_once('=').is_some_and(|(own, _)| own == name))
    }

    /// Reads the response as another type, such as one with fewer fields.
    pub(crate) fn read_as<U>(self) -> Route<U> {
        Route::new(self.method, self.uri)
    }

    /// Turns a query for events or output into a stream, which continues with the new ones.
    pub(crate) fn following(self) -> Route<Lines> {
        self.flag("follow", true).read_as()
    }
}

impl<T: DeserializeOwned> Route<T> {
    /// The async form of [`Client::call`](super::Client::call).
    pub(crate) async fn call(self, socket: &Path) -> Result<T, ApiError> {
        self.call_within(request::TIMEOUT, socket).await
    }

    /// Like [`Route::call`], with another timeout.
    pub(crate) async fn call_within(self, time: Duration, socket: &Path) -> Result<T, ApiError> {
        let body = request::fetch(time, self.method, socket, &self.uri).await;
        body.and_then(|body| request::parse(&body)).map_err(|error| error.into_problem(socket))
    }
}

impl Route<Lines> {
    /// Forwards the lines of the response, until it ends or the receiver is dropped.
    pub(crate) async fn forward(
        self,
        socket: &Path,
        lines: &mpsc::Sender<Result<String, ApiError>>,
    ) -> Result<(), ApiError> {
        request::follow(self.method, socket, &self.uri, lines).await
    }

    pub(crate) fn is_apply(&self) -> bool {
        self.uri.starts_with("/v1/apply")
    }

    /// Returns whether busy services can delay the request.
    pub(crate) fn may_wait(&self) -> bool {
        let route = self.uri.split('?').next().unwrap_or_default();
        let interrupts = matches!(route, "/v1/restart" | "/v1/stop" | "/v1/apply" | "/v1/rollback");

        interrupts && !self.has("now") && !self.has("dry_run") || self.has("when_idle")
    }
}

fn push_parameter(uri: &mut String, name: &str, value: &str) {
    uri.push(if uri.contains('?') { '&' } else { '?' });
    uri.extend([&encode(name), "=", &encode(value)]);
}

fn get<T>(uri: &str) -> Route<T> {
    Route::new(Method::GET, uri.to_owned())
}

fn post<T>(uri: &str) -> Route<T> {
    Route::new(Method::POST, uri.to_owned())
}

pub(crate) fn about() -> Route<Daemon> {
    get("/v1")
}

pub(crate) fn status(top: &str) -> Route<Report> {
    if top.is_empty() { get("/v1/status") } else { get(&format!("/v1/status/{}", encode(top))) }
}

/// The status without its conditions.
pub(crate) fn rows(top: &str) -> Route<Vec<ChildState>> {
    status(top).read_as()
}

pub(crate) fn show(path: &str) -> Route<Shown> {
    get(&format!("/v1/show/{}", encode(path)))
}

pub(crate) fn why(path: &str) -> Route<Why> {
    get("/v1/why").with("path", path)
}

pub(crate) fn up(path: &str) -> Route<Up> {
    get("/v1/up").unless_empty("path", path)
}

/// Responds when everything is up, or something will not come up.
pub(crate) fn wait(path: &str, retries_within: Duration) -> Route<Lines> {
    get("/v1/wait").unless_empty("path", path).with("retries_within", millis(retries_within))
}

pub(crate) fn events(path: &str) -> Route<Vec<FactLine>> {
    get("/v1/events").unless_empty("path", path)
}

/// `paths` are separated by commas.
pub(crate) fn logs(paths: &str) -> Route<Vec<Line>> {
    get("/v1/logs").with("path", paths)
}

pub(crate) fn log_stores(paths: &str) -> Route<Vec<Store>> {
    get("/v1/logs/stores").with("path", paths)
}

pub(crate) fn settings() -> Route<Vec<Setting>> {
    get("/v1/settings")
}

pub(crate) fn problems() -> Route<ProblemList> {
    get("/v1/problems")
}

/// The response is untyped, because an earlier daemon has only some of its lists.
pub(crate) fn impact(path: &str) -> Route<Value> {
    get("/v1/impact").with("path", path)
}

pub(crate) fn refusal(command: &str, path: &str) -> Route<Value> {
    get("/v1/refusal").with("command", command).with("path", path)
}

/// `name` is `start`, `stop`, `restart`, `hold`, `release`, `signal` or `reload`.
pub(crate) fn command(name: &str, path: &str) -> Route<Lines> {
    post(&format!("/v1/{name}")).with("path", path)
}

pub(crate) fn apply() -> Route<Lines> {
    post("/v1/apply")
}

pub(crate) fn rollback(tree: &str) -> Route<Lines> {
    post("/v1/rollback").with("tree", tree)
}

pub(crate) fn revisions(tree: &str) -> Route<Vec<RevisionEntry>> {
    get("/v1/revisions").unless_empty("tree", tree)
}

pub(crate) fn changed_code(path: &str) -> Route<Vec<ChangedCode>> {
    get("/v1/changed-code").unless_empty("path", path).flag("recorded", true)
}

pub(crate) fn waits() -> Route<Vec<OpenWait>> {
    get("/v1/waits")
}

/// `action` is `cancel` or `now`.
pub(crate) fn end_wait(action: &str, id: &str) -> Route<OpenWait> {
    post(&format!("/v1/waits/{action}")).with("id", id)
}

pub(crate) fn follow_wait(id: &str) -> Route<Lines> {
    post("/v1/waits/follow").with("id", id)
}

pub(crate) fn programs(tree: &str) -> Route<Vec<Listing>> {
    get("/v1/programs").unless_empty("tree", tree)
}

pub(crate) fn change_programs(tree: &str, action: &str) -> Route<Lines> {
    post("/v1/programs").with("tree", tree).with("action", action)
}

/// Formats a duration as a parameter.
pub(crate) fn millis(time: Duration) -> String {
    format!("{}ms", time.as_millis())
}

/// The routes that only the commands of the full build use.
#[cfg(feature = "full")]
mod full {
    use super::{Duration, FactLine, Lines, Route, get, millis, post};
    use crate::cluster::fence_checks::FenceCheck;
    use crate::control::cluster::condition::ClusterReport;
    use crate::control::cluster::status::{ClusterStatus, Foretold};
    use crate::os::Members;
    use crate::record::analysis::availability::Availability;
    use crate::record::analysis::incidents::Incidents;
    use crate::record::analysis::problems::Silence;
    use crate::runtime::faults::Done;

    pub(crate) fn availability(path: &str, since: Option<u64>) -> Route<Availability> {
        get("/v1/availability").with("path", path).optional("since", since)
    }

    /// `paths` are separated by commas.
    pub(crate) fn incidents(paths: &str) -> Route<Incidents> {
        get("/v1/incidents").with("path", paths)
    }

    #[cfg(feature = "top")]
    pub(crate) fn usage() -> Route<Vec<crate::control::usage::ChildUsage>> {
        get("/v1/usage")
    }

    pub(crate) fn set(path: &str, values: &[(String, String)]) -> Route<Lines> {
        post("/v1/set").with("path", path).with_all("set.", values)
    }

    /// Responds with the names of the variables.
    pub(crate) fn save_variables(tree: &str) -> Route<Vec<String>> {
        post("/v1/save-variables").with("tree", tree)
    }

    pub(crate) fn upgrade(file: &std::path::Path) -> Route<Lines> {
        post("/v1/upgrade").with("file", file.display())
    }

    pub(crate) fn shutdown() -> Route<Lines> {
        post("/v1/shutdown")
    }

    pub(crate) fn silence(path: &str, time: Duration) -> Route<Silence> {
        post("/v1/silence")
            .unless_empty("path", path)
            .flag("all", path.is_empty())
            .with("for", millis(time))
    }

    pub(crate) fn unsilence(path: &str) -> Route<Vec<Silence>> {
        post("/v1/unsilence").unless_empty("path", path).flag("all", path.is_empty())
    }

    pub(crate) fn test_alert() -> Route<Vec<crate::alert::TestResult>> {
        post("/v1/test-alert")
    }

    pub(crate) fn chaos_processes() -> Route<Option<Vec<Members>>> {
        get("/v1/chaos")
    }

    pub(crate) fn inject_fault(path: &str, fault: &str) -> Route<Done> {
        post("/v1/chaos").with("path", path).with("fault", fault)
    }

    pub(crate) fn cluster() -> Route<ClusterReport> {
        get("/v1/cluster")
    }

    /// The cluster status without its verdicts.
    pub(crate) fn cluster_sheet() -> Route<ClusterStatus> {
        cluster().read_as()
    }

    pub(crate) fn cluster_record() -> Route<Vec<FactLine>> {
        get("/v1/cluster/record")
    }

    pub(crate) fn foresee(dead: &[String]) -> Route<Vec<Foretold>> {
        get("/v1/cluster/foresee").with("dead", dead.join(","))
    }

    pub(crate) fn test_fence_agents(node: &str) -> Route<Vec<FenceCheck>> {
        get("/v1/cluster/fence").with("node", node)
    }

    pub(crate) fn cluster_command(name: &str, parameters: &[(&str, &str)]) -> Route<()> {
        let route = post(&format!("/v1/cluster/{name}"));
        parameters.iter().fold(route, |route, (name, value)| route.with(name, value))
    }
}
