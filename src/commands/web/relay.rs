//! Forwards `/v1` requests to the daemons: which endpoints are allowed, for which role, and to
//! which daemon they go.
//!
//! Only the endpoints and parameters in [`ROUTES`] are forwarded, so a new endpoint of a later
//! daemon is unreachable until it is added there. Commands are sent in the name of the logged-in
//! user (`by=`).

use axum::Json;
use axum::body::{Body, Bytes};
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use woodward_host::record::format::is_within;
use woodward_model::util::report::{Code, Failure};
use woodward_server::control::actions;
use woodward_server::control::api::{Up, requests};
use woodward_server::control::client::{self, Answers, Endpoint, IntoRoute, encode};

use super::access::{Refusal, refused};
use super::accounts::Role;
use super::merged::{MergedQuery, successes_or_first_error};

/// An endpoint that the console forwards.
#[derive(Debug)]
pub(crate) struct Route {
    method: Method,
    /// The path relative to `/v1`. A trailing slash means that the path of a child follows.
    address: &'static str,
    /// The allowed query parameters, besides `tree`.
    params: &'static [&'static str],
    /// The role that is required.
    pub role: Role,
}

impl Route {
    /// Refuses parameters that the route does not allow.
    pub(super) fn check(&self, params: &[(String, String)]) -> Result<(), Failure> {
        match params
            .iter()
            .find(|(name, _)| name != "tree" && !self.params.contains(&name.as_str()))
        {
            Some((name, _)) => Err(Failure::usage(format!(
                "cannot handle the request: unknown `{name}=` in the query"
            ))),
            None => Ok(()),
        }
    }
}

const fn get(address: &'static str, params: &'static [&'static str]) -> Route {
    Route { method: Method::GET, address, params, role: Role::Viewer }
}

const fn post(address: &'static str, params: &'static [&'static str], role: Role) -> Route {
    Route { method: Method::POST, address, params, role }
}

/// The content type of a command's progress, which has one JSON value in each line.
const STEPS: &str = "application/x-ndjson";

/// The parameters of `set`. `save` is not allowed, because it writes to the tree's files.
const SET_PARAMS: &[&str] = &[
    "path",
    "text",
    "set.memory_max",
    "set.memory_high",
    "set.cpu_quota",
    "set.cpu_weight",
    "set.tasks_max",
    "set.io_weight",
];

/// All endpoints that the console forwards.
const ROUTES: &[Route] = &[
    get("status", &[]),
    get("status/", &[]),
    get("show/", &[]),
    get("why", &["path", "zone"]),
    get("up", &["path"]),
    get("events", &["path", "since", "n", "follow"]),
    get("logs", &["path", "n", "follow"]),
    get("availability", &["path", "since"]),
    get("stretches", &["path", "since"]),
    get("strips", &["path", "since"]),
    get("incidents", &["path", "since", "until", "n"]),
    get("problems", &[]),
    get("actions", &["path"]),
    get("impact", &["path"]),
    get("usage", &["path"]),
    get("cluster", &[]),
    get("cluster/foresee", &["dead"]),
    post("start", &["path", "text", "no_wait"], Role::Operator),
    post("stop", &["path", "text", "no_wait"], Role::Operator),
    post("restart", &["path", "text", "only", "no_wait"], Role::Operator),
    post("hold", &["path", "text", "for", "no_wait"], Role::Operator),
    post("release", &["path", "text", "no_wait"], Role::Operator),
    post("reload", &["path", "text", "no_wait"], Role::Operator),
    post("signal", &["path", "text", "signal", "no_wait"], Role::Operator),
    post("silence", &["path", "all", "for", "text"], Role::Operator),
    post("unsilence", &["path", "all", "text"], Role::Operator),
    post("waits/cancel", &["id"], Role::Operator),
    post("waits/now", &["id"], Role::Operator),
    post("set", SET_PARAMS, Role::Operator),
    post("cluster/move", &["group", "node", "text"], Role::Operator),
    post("cluster/drain", &["node", "text"], Role::Operator),
    post("cluster/undrain", &["node"], Role::Operator),
    post("cluster/forgive", &["group", "node"], Role::Operator),
    post("cluster/start", &["group"], Role::Operator),
    post("cluster/maintenance", &["on", "text"], Role::Admin),
    // `file` is not allowed, so only the files that the daemon was started with can be applied.
    post("apply", &["text", "undo", "exact", "dry_run", "expect"], Role::Admin),
    post("rollback", &["text", "to", "environment", "exact", "dry_run", "expect"], Role::Admin),
];

/// The endpoints that merge the responses of all daemons if no path or tree is given.
const MERGED_ENDPOINTS: &[&str] =
    &["status", "up", "events", "logs", "usage", "availability", "strips", "incidents"];

/// Returns the route for a method and a path relative to `/v1`, if it is allowed.
pub(crate) fn route(method: &Method, address: &str) -> Option<&'static Route> {
    ROUTES.iter().find(|route| {
        let fits = if route.address.ends_with('/') {
            address.strip_prefix(route.address).is_some_and(|path| !path.is_empty())
        } else {
            address == route.address
        };
        fits && route.method == *method
    })
}

/// Sends a request to the right daemon and streams its response. An endless stream ends when the
/// user loses access.
pub(crate) async fn relay(
    route: &Route,
    address: &str,
    query: Vec<(String, String)>,
    Answers { endpoints, silent }: &Answers,
    visitor: &str,
    is_let_in: impl Fn() -> bool + Send + 'static,
) -> Result<Response, Failure> {
    let (tree, mut params): (Vec<_>, Vec<_>) =
        query.into_iter().partition(|(name, _)| name == "tree");
    route.check(&params)?;

    let below = route.address.ends_with('/').then(|| &address[route.address.len()..]);
    let path = params.iter().find(|(name, _)| name == "path").map(|(_, path)| path.as_str());
    let about = below.or(path).or(tree.first().map(|(_, tree)| tree.as_str())).map(str::to_owned);
    let needs_tree = matches!(address, "apply" | "rollback" | "silence" | "unsilence");
    let daemons = || endpoints.iter().filter(|endpoint| !endpoint.daemon.is_for_units());
    if needs_tree && about.is_none() && daemons().count() > 1 {
        let trees: Vec<&str> =
            daemons().flat_map(|one| &one.daemon.trees).map(String::as_str).collect();
        let error = format!("cannot tell which tree is meant: {}", trees.join(", "));
        return Err(Failure::usage(error).hint(format!(
            "name the tree, as in {address}?tree={}",
            trees.first().unwrap_or(&"")
        )));
    }

    if below.or(path).is_none()
        && let Some((_, tree)) = tree.first()
        && !endpoints.iter().any(|endpoint| runs_path(endpoint, tree))
    {
        // Do not fall back to another daemon, which would apply different files.
        let unknown = || {
            Failure::usage(format!("cannot find the tree {tree}: no daemon on this host runs it"))
        };
        return Err(silent
            .clone()
            .unwrap_or_else(|| unknown().hint("run `woodward status` to list the running trees")));
    }

    if address == "rollback" {
        // A daemon can run several trees, and rolls back only one.
        params.extend(tree);
    }
    if route.method == Method::POST {
        params.push(("by".to_owned(), visitor.to_owned()));
    }
    let pairs: Vec<String> =
        params.iter().map(|(name, value)| format!("{name}={}", encode(value))).collect();
    let uri = format!("/v1/{}?{}", encode(address), pairs.join("&"));

    // Check first which daemons respond. A hung daemon would execute the request when it resumes,
    // long after the client gave up.
    let (there, away) = client::hear(&select_daemons(endpoints, about.as_deref())).await;
    let away = away.or_else(|| silent.clone());
    if address == "actions" && !there.is_empty() {
        let mut results = Vec::new();
        for endpoint in &there {
            results
                .push(actions::fetch(&endpoint.socket, about.as_deref().unwrap_or_default()).await);
        }
        return Ok(Json(successes_or_first_error(results)?.concat()).into_response());
    }

    let of_one = there.len() == 1 && away.is_none();
    if let Some(at) = params.iter().position(|(name, _)| name == "follow") {
        let (_, asked) = params.remove(at);
        if !["0", "false"].contains(&asked.as_str()) && !there.is_empty() {
            return MergedQuery { address, params: &params }.follow(&there, is_let_in).await;
        }
    }
    if about.is_none() && !of_one && MERGED_ENDPOINTS.contains(&address) {
        return query_all(MergedQuery { address, params: &params }, &there, away).await;
    }

    forward_to_first(&route.method, &uri, &there, away).await
}

/// Returns the response of the first daemon that has the resource.
async fn forward_to_first(
    method: &Method,
    uri: &str,
    there: &[Endpoint],
    away: Option<Failure>,
) -> Result<Response, Failure> {
    // If no daemon has the resource, an unresponsive one may have it.
    let mut last = away.unwrap_or_else(|| {
        Failure::usage("cannot handle the request: no daemon provides this resource")
    });
    for endpoint in there {
        match client::open(method.clone(), &endpoint.socket, uri).await {
            Ok(answer) => {
                let kind = answer.headers().get(header::CONTENT_TYPE).cloned();
                let mut body = Body::new(answer.into_body());
                if *method == Method::POST && kind.as_ref().is_some_and(|kind| kind == STEPS) {
                    body = strip_source_lines_in_steps(body);
                }
                return Ok(match kind {
                    Some(kind) => ([(header::CONTENT_TYPE, kind)], body).into_response(),
                    None => body.into_response(),
                });
            }
            // This daemon is not in a cluster or does not have the path, but another may.
            Err(problem) if problem.code == Code::Usage && last.code == Code::Usage => {
                last = problem
            }
            Err(problem) if problem.code == Code::Usage => {}
            Err(problem) => return Err(problem),
        }
    }
    Err(last)
}

/// Merges the responses of all daemons that answer. While one is unreachable (`away`), it is
/// unknown whether everything is up.
async fn query_all(
    question: MergedQuery<'_>,
    there: &[Endpoint],
    mut away: Option<Failure>,
) -> Result<Response, Failure> {
    if there.is_empty()
        && let Some(away) = &away
    {
        return Err(away.clone());
    }
    match question.address {
        "up" => {}
        "availability" => return Ok(Json(question.availability(there).await?).into_response()),
        "incidents" => return Ok(Json(question.incidents(there).await?).into_response()),
        _ => return Ok(Json(question.fetch_all(there).await?).into_response()),
    }

    let mut all = Up { up: true, missing: Vec::new() };
    for endpoint in there {
        match client::call(&endpoint.socket, requests::Up::default()).await {
            Ok(own) => {
                all.up &= own.up;
                all.missing.extend(own.missing);
            }
            Err(problem) => away = away.or(Some(problem)),
        }
    }

    match away {
        Some(away) if all.up => Err(away),
        _ => Ok(Json(all).into_response()),
    }
}

/// Returns the daemons that run `about`, which is a path or the name of a tree. Returns all daemons
/// if none matches.
fn select_daemons<'e>(endpoints: &'e [Endpoint], about: Option<&str>) -> Vec<&'e Endpoint> {
    let is_meant = |endpoint: &&Endpoint| about.is_some_and(|about| runs_path(endpoint, about));
    let found: Vec<&Endpoint> = endpoints.iter().filter(is_meant).collect();
    if found.is_empty() { endpoints.iter().collect() } else { found }
}

pub(super) fn runs_path(endpoint: &Endpoint, about: &str) -> bool {
    endpoint.daemon.trees.iter().any(|tree| is_within(about, tree) || is_within(tree, about))
}

/// Previews an apply on every daemon, without changing anything.
pub(crate) async fn changes(endpoints: &[Endpoint]) -> Value {
    let mut all = Vec::new();
    let daemons: Vec<&Endpoint> =
        endpoints.iter().filter(|endpoint| !endpoint.daemon.is_for_units()).collect();
    let (there, away) = client::hear(&daemons).await;
    for endpoint in &there {
        let trees = &endpoint.daemon.trees;
        let (forecasts, mut problem) = match dry_run(endpoint).await {
            Ok(steps) => (steps, None),
            Err(problem) => (Vec::new(), Some(strip_source_lines(problem))),
        };
        let listed = client::call(&endpoint.socket, requests::Revisions::default().read_as()).await;
        let revisions: Vec<Value> = match client::if_supported(listed) {
            Ok(revisions) => revisions.unwrap_or_default(),
            Err(failed) => {
                problem.get_or_insert(failed);
                Vec::new()
            }
        };
        all.push(
            json!({ "trees": trees, "forecasts": forecasts, "problem": problem, "revisions": revisions }),
        );
    }
    if let Some(problem) = away {
        all.push(json!({ "trees": [], "forecasts": [], "problem": problem }));
    }
    Value::Array(all)
}

async fn dry_run(endpoint: &Endpoint) -> Result<Vec<Value>, Failure> {
    let (sender, mut lines) = tokio::sync::mpsc::channel(64);
    // The future owns the sender, so the channel closes when it finishes.
    let read =
        async move { client::forward(&endpoint.socket, requests::Apply::preview(), &sender).await };
    let collect = async {
        let mut steps = Vec::new();
        while let Some(line) = lines.recv().await {
            // A preview can also have events, such as the notice about a tree that is still
            // invalid.
            if let Ok(step) = serde_json::from_str::<Value>(&line?)
                && step["what"] == "forecast"
            {
                steps.push(step);
            }
        }
        Ok(steps)
    };
    let (read, steps) = tokio::join!(read, collect);
    read.and(steps)
}

/// Converts a daemon's error into an HTTP response. The status is never 401, which would prompt for
/// a login.
pub(crate) fn error_response(problem: Failure) -> Refusal {
    let status = match problem.code {
        Code::Usage => StatusCode::BAD_REQUEST,
        Code::NoDaemon | Code::TryAgain => StatusCode::SERVICE_UNAVAILABLE,
        Code::NotPermitted => StatusCode::FORBIDDEN,
        _ => StatusCode::UNPROCESSABLE_ENTITY,
    };
    refused(status, strip_source_lines(problem))
}

fn strip_source_lines(problem: Failure) -> Failure {
    Failure { message: without_source_lines(&problem.message), ..problem }
}

/// Strips the error of a command that fails after its response has begun.
fn strip_source_lines_in_steps(steps: Body) -> Body {
    let mut pending: Vec<u8> = Vec::new();
    Body::new(steps.map_frame(move |frame| {
        frame.map_data(|data: Bytes| {
            pending.extend_from_slice(&data);
            let end = pending.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
            let whole: Vec<u8> = pending.drain(..end).collect();
            let lines = whole.split_inclusive(|byte| *byte == b'\n');
            Bytes::from(lines.flat_map(strip_source_lines_in_step).collect::<Vec<u8>>())
        })
    }))
}

fn strip_source_lines_in_step(line: &[u8]) -> Vec<u8> {
    let mut step: Value = serde_json::from_slice(line).unwrap_or_default();
    let Some(Value::String(error)) = step.pointer_mut("/problem/error") else {
        return line.to_vec();
    };
    *error = without_source_lines(error);
    format!("{step}\n").into_bytes()
}

/// Removes the quoted source lines from a tree file error, because they may contain secrets. The
/// location is kept.
fn without_source_lines(error: &str) -> String {
    let is_source = |line: &&str| {
        let rest = line.trim_start().trim_start_matches(|c: char| c.is_ascii_digit());
        rest.trim_start().starts_with('|')
    };
    error.lines().filter(|line| !is_source(line)).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_endpoints_are_forwarded() {
        let role = |method: Method, address: &str| route(&method, address).map(|route| route.role);
        assert_eq!(role(Method::GET, "show/t/a"), Some(Role::Viewer));
        assert_eq!(role(Method::POST, "restart"), Some(Role::Operator));
        assert_eq!(role(Method::POST, "apply"), Some(Role::Admin));
        for (method, address) in [
            (Method::GET, "settings"),
            (Method::GET, "show/"),
            (Method::GET, "restart"),
            (Method::POST, "shutdown"),
            (Method::POST, "upgrade"),
            (Method::POST, "chaos"),
            (Method::POST, "cluster/confirm"),
        ] {
            assert_eq!(role(method, address), None, "{address}");
        }
    }
}
