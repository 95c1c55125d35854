//! The table of routes, which gives each its handler and its access rule.

use std::sync::LazyLock;

use http::request::Parts;
use http::{HeaderValue, Method, StatusCode, header};
use percent_encoding::percent_decode_str;
use serde::Serialize;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::task::{Boxed, boxed, spawn};

use super::access::Rule::{self, Operators, Supervisorctl, SupervisorctlInOwnTree};
use super::{Call, Peer, Response, ServerState, internal_error, json, problem_response, queries};
use crate::control::api::{Params, Request, before_argument};
#[cfg(feature = "full")]
use crate::control::{
    actions, apply, chaos, cluster, impact, incidents, problems, shutdown, test_alert, upgrade,
    uptime, usage,
};
use crate::control::{commands, follow, programs, revisions, show, stream, wait, waits};

/// The first address that matches a request is chosen, whatever its method.
static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| {
    const PROGRAMS: Rule = Supervisorctl(&["tree", "from_file", "action", "group"]);
    let command = |rule, address| raw(rule, commands::handle_command).at(address);

    let of_all_builds = [
        typed(Supervisorctl(&[]), queries::about),
        raw(Operators, queries::status).at("/v1/status"),
        raw(SupervisorctlInOwnTree(&["compact"]), queries::status),
        raw(Operators, show::show),
        typed(Operators, queries::find),
        typed(Operators, queries::why),
        typed(Operators, queries::settings),
        typed(Operators, wait::up),
        raw(Operators, wait::wait),
        raw(Operators, follow::events),
        raw(Supervisorctl(&["path", "n", "follow", "file"]), follow::logs),
        typed(Operators, follow::log_stores),
        command(Supervisorctl(&["path"]), "/v1/start"),
        command(Supervisorctl(&["path"]), "/v1/stop"),
        command(Supervisorctl(&["path", "signal"]), "/v1/signal"),
        command(Operators, "/v1/restart"),
        command(Operators, "/v1/hold"),
        command(Operators, "/v1/release"),
        command(Operators, "/v1/reload"),
        raw(Operators, commands::preview::refusal),
        typed(Operators, waits::list),
        typed(Operators, waits::cancel),
        typed(Operators, waits::go_ahead),
        raw(Operators, waits::follow),
        typed(Operators, revisions::list),
        typed(Operators, revisions::changed_code),
        raw(Operators, revisions::roll_back),
        typed(PROGRAMS, programs::list),
        typed(PROGRAMS, programs::change),
        raw(Operators, stream::routes::attach),
        raw(Operators, stream::routes::exec),
    ];

    #[cfg(not(feature = "full"))]
    let of_this_build = [raw(Operators, queries::status).at("/v1/status/")];
    #[cfg(feature = "full")]
    let of_this_build = [
        raw(Operators, apply::apply),
        raw(Operators, apply::set),
        typed(Operators, revisions::save_variables),
        typed(Operators, upgrade::upgrade),
        raw(Operators, shutdown::shut_down),
        typed(Operators, actions::list),
        typed(Operators, impact::impact),
        typed(Operators, usage::usage),
        typed(Operators, uptime::availability),
        typed(Operators, uptime::stretches),
        typed(Operators, uptime::strips),
        typed(Operators, incidents::list),
        typed(Operators, chaos::processes),
        typed(Operators, chaos::inject),
        typed(Operators, problems::list),
        raw(Operators, problems::silence),
        typed(Operators, problems::unsilence),
        typed(Operators, test_alert::channels),
        typed(Operators, test_alert::send),
        typed(Operators, cluster::show),
        typed(Operators, cluster::record),
        typed(Operators, cluster::preview),
        typed(Operators, cluster::test_fence_agents),
        typed(Operators, cluster::handle_command),
        // This one answers an unknown command with the list of commands.
        raw(Operators, commands::handle_command),
    ];

    of_all_builds.into_iter().chain(of_this_build).collect()
});

type Handler = Box<dyn Fn(Call, Params) -> Boxed<Result<Response, Failure>> + Send + Sync>;

struct Route {
    method: Method,
    address: &'static str,
    /// The part of the path that precedes the request's argument.
    prefix: &'static str,
    rule: Rule,
    handler: Handler,
}

/// Returns the route of a handler that builds its response itself, such as a stream.
fn raw<R: Request, F>(rule: Rule, handler: impl Fn(Call, R) -> F + Send + Sync + 'static) -> Route
where
    F: Future<Output = Result<Response, Failure>> + Send + 'static,
{
    let handler: Handler = Box::new(move |call, params| match R::read(params) {
        Ok(request) => boxed(handler(call, request)),
        Err(problem) => refuse(problem),
    });
    let prefix = before_argument(R::ADDRESS);
    Route { method: R::METHOD, address: R::ADDRESS, prefix, rule, handler }
}

/// Returns the route of a handler that returns the response which its request declares.
fn typed<R: Request<Response: Serialize>, F>(rule: Rule, handler: fn(Call, R) -> F) -> Route
where
    F: Future<Output = Result<R::Response, Failure>> + Send + 'static,
{
    raw(rule, move |call, request| {
        let handled = handler(call, request);
        async move { Ok(json(StatusCode::OK, &handled.await?)) }
    })
}

fn refuse(problem: Failure) -> Boxed<Result<Response, Failure>> {
    boxed(std::future::ready(Err(problem)))
}

impl Route {
    /// Limits the route to one value of its argument.
    fn at(self, address: &'static str) -> Route {
        Route { address, ..self }
    }

    fn matches(&self, path: &str) -> bool {
        let Some((fixed, argument)) = self.address.split_once('{') else {
            return path == self.address;
        };
        let is_complete =
            |rest: &str| !rest.is_empty() && (argument.starts_with('*') || !rest.contains('/'));
        path.strip_prefix(fixed).is_some_and(is_complete)
    }

    fn takes(&self, method: &Method) -> bool {
        self.method == method || self.method == Method::GET && method == Method::HEAD
    }
}

/// What the table has for a request.
struct Lookup {
    /// The routes of its address, one for each method.
    routes: Vec<&'static Route>,
    /// The one that has its method.
    route: Option<&'static Route>,
    argument: String,
    params: Params,
}

impl Lookup {
    fn of(method: &Method, uri: &http::Uri) -> Lookup {
        let first = ROUTES.iter().find(|route| route.matches(uri.path()));
        let has_address = |route: &&Route| first.is_some_and(|it| it.address == route.address);
        let routes: Vec<&Route> = ROUTES.iter().filter(has_address).collect();
        let route = routes.iter().copied().find(|route| route.takes(method));

        let argument = first.and_then(|route| uri.path().strip_prefix(route.prefix));
        let argument = percent_decode_str(argument.unwrap_or_default()).decode_utf8_lossy();
        let params = Params::parse(&argument, uri.query().unwrap_or_default());
        Lookup { routes, route, argument: argument.into_owned(), params }
    }

    /// Fails unless the peer may make the request. Only operators learn that an address is unknown.
    fn authorize(&self, peer: &Peer) -> Result<(), Failure> {
        let rule = self.route.or(self.routes.first().copied()).map_or(Operators, |it| it.rule);
        peer.authorize(rule, &self.argument, &self.params)
    }
}

/// Answers one request.
pub(in crate::control) async fn handle(server: ServerState, peer: Peer, head: Parts) -> Response {
    // The handler has its own task, so that a panic produces a response instead of closing the
    // connection.
    match spawn(dispatch(server, peer, head)).await {
        Ok(Ok(response)) => response,
        Ok(Err(problem)) => problem_response(&problem),
        Err(error) => internal_error(&error),
    }
}

async fn dispatch(server: ServerState, peer: Peer, head: Parts) -> Result<Response, Failure> {
    let lookup = Lookup::of(&head.method, &head.uri);
    lookup.authorize(&peer)?;
    let peer = if head.method == Method::GET { peer } else { peer.with_name().await };

    // A client that follows events and then queries the status must miss nothing in between.
    server.daemon.caught_up().await;

    let call = Call { server, peer, head };
    match lookup.route {
        Some(route) => (route.handler)(call, lookup.params).await,
        None if !cfg!(feature = "full") => Err(not_in_small_build(&call)),
        None if lookup.routes.is_empty() => Err(no_such_route(&call.head)),
        None => Ok(wrong_method(&call.head, &lookup.routes)),
    }
}

fn not_in_small_build(Call { server, head, .. }: &Call) -> Failure {
    let path = percent_decode_str(head.uri.path()).decode_utf8_lossy();
    let error =
        format!("cannot handle {} {path}: this is the small build of woodward", head.method);

    let is_embedded = server.upgrades.is_none();
    let hint = match &*path {
        "/v1/shutdown" if is_embedded => "stop the program that embeds woodward",
        "/v1/upgrade" if is_embedded => "restart the embedding program with the new library",
        _ => "run the tree with the full build",
    };
    Failure::new(Code::Failed, error).hint(hint)
}

fn no_such_route(head: &Parts) -> Failure {
    let hint = "/v1, /v1/status, /v1/why?path=, /v1/events, /v1/logs, /v1/up, /v1/availability; POST /v1/start?path=";
    let error = format!("cannot handle {}: no such endpoint", head.uri.path());
    Failure::usage(error).hint(hint)
}

fn wrong_method(head: &Parts, routes: &[&Route]) -> Response {
    let hint = "use GET to query, and POST for start, stop, restart, hold, release, signal, reload";
    let error = format!("cannot handle {} {}: method not allowed", head.method, head.uri.path());
    let mut response = problem_response(&Failure::usage(error).hint(hint));

    let methods = [Method::GET, Method::HEAD, Method::POST];
    let allowed = methods.iter().filter(|method| routes.iter().any(|route| route.takes(method)));
    let allowed: Vec<&str> = allowed.map(Method::as_str).collect();
    if let Ok(value) = HeaderValue::try_from(allowed.join(",")) {
        response.headers_mut().insert(header::ALLOW, value);
    }
    response
}

/// Returns the address and the method of each route.
#[cfg(feature = "full")]
pub fn routes() -> impl Iterator<Item = (&'static str, &'static str)> {
    ROUTES.iter().map(|route| (route.address, route.method.as_str()))
}

#[cfg(test)]
mod tests {
    use super::super::access::Rights;
    use super::*;

    fn is_allowed(rights: Option<Rights>, method: &Method, uri: &str) -> bool {
        let peer = Peer { uid: Some(4711), gid: None, name: Some("ana".to_owned()), rights };
        Lookup::of(method, &uri.parse().unwrap()).authorize(&peer).is_ok()
    }

    fn is_for_supervisorctl(method: &Method, uri: &str) -> bool {
        is_allowed(Some(Rights::Supervisorctl { tree: "t".to_owned() }), method, uri)
    }

    #[test]
    fn supervisorctl_gets_only_its_own_routes() {
        let mut open = Vec::new();
        for route in ROUTES.iter() {
            let address = route.address.replace("{*path}", "t/a").replace("{verb}", "start2");
            let uris = [address.clone(), format!("{address}?path=t/a")];
            if uris.iter().any(|uri| is_for_supervisorctl(&route.method, uri)) {
                open.push(format!("{} {address}", route.method));
            }

            assert!(is_allowed(Some(Rights::All), &route.method, &address));
            assert!(!is_allowed(None, &route.method, &address));
        }

        let expected = [
            "GET /v1",
            "GET /v1/status/t/a",
            "GET /v1/logs",
            "POST /v1/start",
            "POST /v1/stop",
            "POST /v1/signal",
            "GET /v1/programs",
            "POST /v1/programs",
        ];
        assert_eq!(open, expected);
    }

    #[test]
    fn supervisorctl_gets_no_other_tree_and_no_other_parameter() {
        for (method, uri) in [
            (Method::GET, "/v1/status/other"),
            (Method::GET, "/v1/status/t2"),
            (Method::GET, "/v1/status/"),
            (Method::GET, "/v1/logs"),
            (Method::GET, "/v1/logs?path="),
            (Method::GET, "/v1/logs?path=t/a,other"),
            (Method::GET, "/v1/logs/stores?path=t/a"),
            (Method::GET, "/v1/programs?tree=other"),
            (Method::GET, "/v2"),
            (Method::POST, "/v1/stop?path=t/a&save"),
            (Method::POST, "/v1/stop?path=t/a&by=root"),
            (Method::POST, "/v1/stop?path=t/a&path=other"),
            (Method::POST, "/v1/start?path=t/a&arg.x=1"),
            (Method::POST, "/v1/st%61rt?path=t/a"),
        ] {
            assert!(!is_for_supervisorctl(&method, uri), "{method} {uri}");
        }
    }
}
