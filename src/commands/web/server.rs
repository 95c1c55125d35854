//! The console's HTTP server: its routes, and the security headers of every response.
//!
//! | request | response | allowed for |
//! |---|---|---|
//! | `GET /`, `/page/NAME` | the page | everyone |
//! | `POST /login`, `/logout` | begins a session with its cookie and token, or ends it | everyone |
//! | `GET /session` | the user, the role and the session's token | logged-in users |
//! | `GET /live?path=` | the live status ([`super::live`]) | viewers |
//! | `GET /logs?path=&since=&until=&grep=&n=&follow=` | a log search ([`super::logs`]) | viewers |
//! | `GET /metrics` | OpenMetrics | viewers |
//! | `GET /changes` | a preview of an apply | operators, because it shows errors in tree files |
//! | `GET`, `DELETE /poll/ID` | the next part of a stream, or ends it ([`super::streams`]) | the user who opened it |
//! | `/v1/…` | the response of a daemon, or of a history ([`super::history`]) | depends on the route |

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::{ConnectInfo, Path, Query, Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::serve::Listener;
use axum::{Extension, Json, Router};
use serde_json::json;
use woodward_host::record::analysis::condition::Report;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::task::{spawn, spawn_blocking};
use woodward_server::control::client::Answers;
use woodward_server::control::request_size::read_within_limits;

use super::access::{Access, Login, Refusal, Visitor, is_behind_tls, is_from_browser, refused};
use super::accounts::Role;
use super::listen::{Connections, Peer};
use super::live::Live;
use super::logs::LogQuery;
use super::router::serve_client;
use super::streams::{self, POLL_HEADER, PolledStreams};
use super::{history, metrics, page, relay};

/// The content security policy: nothing from other hosts, no inline scripts or styles, and no
/// framing.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The state that all request handlers share.
#[derive(Clone)]
struct Console {
    access: Arc<Access>,
    live: Arc<Live>,
    polled: Arc<PolledStreams>,
}

type HandlerResult = Result<Response, Refusal>;

/// Serves the console until the program exits.
pub(crate) async fn serve(
    mut connections: Connections,
    access: Access,
    live: Arc<Live>,
) -> std::io::Result<()> {
    spawn(live.clone().watch());
    spawn(live.clone().remember());
    let console = Console { access: Arc::new(access), live, polled: Arc::default() };
    let known = Router::new()
        .route("/session", get(session))
        .route("/live", get(live_stream))
        .route("/logs", get(logs))
        .route("/metrics", get(serve_metrics))
        .route("/changes", get(changes))
        .route("/v1/{*address}", get(forward_to_daemon).post(forward_to_daemon))
        .layer(middleware::from_fn_with_state(console.clone(), adapt_stream))
        .route("/poll/{id}", get(poll).delete(end_polling))
        .layer(middleware::from_fn_with_state(console.clone(), require_login));
    let app = Router::new()
        .route("/", get(index))
        .route("/page/{*name}", get(asset))
        .route("/login", post(log_in))
        .route("/logout", post(log_out))
        .merge(known)
        .fallback(not_found)
        .layer(middleware::from_fn(limit_size))
        .layer(middleware::from_fn_with_state(console.clone(), check_origin))
        .with_state(console);

    loop {
        let (stream, address) = connections.accept().await;
        serve_client(stream, Peer(address), &app);
    }
}

/// Middleware that refuses an oversized request before any handler sees it.
async fn limit_size(request: Request, next: Next) -> Response {
    match read_within_limits(request).await {
        Ok(request) => next.run(request.map(Into::into)).await,
        Err(refusal) => refusal.into_response(),
    }
}

/// Middleware that rejects cross-site requests and adds the security headers to every response.
async fn check_origin(State(console): State<Console>, request: Request, next: Next) -> Response {
    let challenge = console.access.challenge(request.headers());
    let is_tls = is_behind_tls(request.headers());
    let mut response = match console.access.is_ours(request.method(), request.headers()) {
        Ok(()) => next.run(request).await,
        Err(refusal) => refusal.into_response(),
    };

    let is_unauthorized = response.status() == StatusCode::UNAUTHORIZED;
    let headers = response.headers_mut();
    if is_unauthorized {
        headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
    }
    if let Some(cookie) = headers.get_mut(header::SET_COOKIE)
        && is_tls
        && !cookie.as_bytes().ends_with(b"; Secure")
        && let Ok(secure) = HeaderValue::from_bytes(&[cookie.as_bytes(), b"; Secure"].concat())
    {
        *cookie = secure;
    }

    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::X_FRAME_OPTIONS, "DENY"),
        // Without this, nginx holds back streamed events and progress.
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

async fn require_login(
    State(console): State<Console>,
    ConnectInfo(Peer(from)): ConnectInfo<Peer>,
    mut request: Request,
    next: Next,
) -> Response {
    let Some(visitor) = console.access.visitor(request.headers(), from.ip()).await else {
        // The page shows the login form on 401, so use that only if there are accounts.
        let (status, hint) = if console.access.has_accounts() && is_from_browser(request.headers())
        {
            (StatusCode::UNAUTHORIZED, "log in again")
        } else if console.access.has_accounts() {
            (
                StatusCode::UNAUTHORIZED,
                "log in; a script or a scraper must use HTTP basic authentication",
            )
        } else {
            (StatusCode::FORBIDDEN, "open the link that woodward web printed when it started")
        };
        let problem =
            Failure::new(Code::NotPermitted, "cannot handle the request: you are not logged in")
                .hint(hint);
        return refused(status, problem).into_response();
    };
    request.extensions_mut().insert(visitor);
    next.run(request).await
}

/// Middleware that keeps a streamed response alive, or keeps it for polling if the page asks for
/// that.
async fn adapt_stream(
    State(console): State<Console>,
    Extension(visitor): Extension<Visitor>,
    request: Request,
    next: Next,
) -> Response {
    let method = request.method().clone();
    let is_polled = request.headers().contains_key(POLL_HEADER);
    if is_polled && !console.polled.has_room(&visitor.name) {
        let problem = Failure::new(Code::TryAgain, "cannot open another stream: too many are open");
        return relay::error_response(problem.hint("close some windows of the console"))
            .into_response();
    }
    // A script keeps the status code of a refusal for nearly as long as nginx waits by default.
    let seconds = if request.headers().contains_key("x-requested-with") { 4 } else { 45 };
    let response = if method == Method::POST {
        streams::begin_within(std::time::Duration::from_secs(seconds), spawn(next.run(request)))
            .await
    } else {
        next.run(request).await
    };
    if is_polled && response.status() == StatusCode::OK {
        console.polled.open(visitor.name, response.into_body())
    } else {
        streams::keep_alive(&method, response)
    }
}

async fn poll(
    State(console): State<Console>,
    Extension(visitor): Extension<Visitor>,
    Path(id): Path<String>,
) -> Response {
    match console.polled.poll(&visitor.name, &id) {
        Some(bytes) => bytes.into_response(),
        None => StatusCode::NO_CONTENT.into_response(),
    }
}

async fn end_polling(
    State(console): State<Console>,
    Extension(visitor): Extension<Visitor>,
    Path(id): Path<String>,
) -> StatusCode {
    console.polled.close(&visitor.name, &id);
    StatusCode::NO_CONTENT
}

async fn not_found(request: Request) -> Refusal {
    let error = format!("cannot serve {}: no such endpoint", request.uri().path());
    refused(StatusCode::NOT_FOUND, Failure::usage(error).hint("try /, /metrics or /v1/status"))
}

async fn index(headers: HeaderMap) -> Response {
    page::asset("index.html", &headers).unwrap_or_else(|| StatusCode::NOT_FOUND.into_response())
}

async fn asset(Path(name): Path<String>, headers: HeaderMap) -> Response {
    page::asset(&name, &headers).unwrap_or_else(|| StatusCode::NOT_FOUND.into_response())
}

async fn log_in(
    State(console): State<Console>,
    ConnectInfo(Peer(from)): ConnectInfo<Peer>,
    headers: HeaderMap,
    Json(login): Json<Login>,
) -> HandlerResult {
    let (session, cookie) = console.access.log_in(login, &headers, from.ip()).await?;
    Ok(([(header::SET_COOKIE, cookie)], Json(json!({ "token": session.token }))).into_response())
}

async fn log_out(State(console): State<Console>, headers: HeaderMap) -> Response {
    ([(header::SET_COOKIE, console.access.log_out(&headers))], Json(())).into_response()
}

async fn session(
    State(console): State<Console>,
    Extension(visitor): Extension<Visitor>,
) -> Response {
    let (session, cookie) = console.access.page(&visitor);
    let body = Json(json!({
        "name": visitor.name, "role": visitor.role, "token": session.token,
        "accounts": console.access.has_accounts(), "woodward": env!("CARGO_PKG_VERSION"),
        "remote": woodward_server::control::target::redirection().is_some(),
    }));
    match cookie {
        Some(cookie) => ([(header::SET_COOKIE, cookie)], body).into_response(),
        None => body.into_response(),
    }
}

#[derive(serde::Deserialize)]
struct LiveQuery {
    path: Option<String>,
}

async fn live_stream(
    State(console): State<Console>,
    Extension(visitor): Extension<Visitor>,
    Query(LiveQuery { path }): Query<LiveQuery>,
) -> Response {
    let access = console.access.clone();
    console.live.page(path.filter(|path| !path.is_empty()), move || access.is_let_in(&visitor))
}

async fn logs(
    State(console): State<Console>,
    Extension(visitor): Extension<Visitor>,
    Query(query): Query<LogQuery>,
) -> HandlerResult {
    let answers = console.live.answers().await;
    let stored = console.live.stored(&answers, &query.paths()).await;
    // A history makes up for a missing daemon.
    let answers = match answers {
        Err(problem) if stored.is_some() => {
            let silent = Some(problem).filter(|problem| problem.code != Code::NoDaemon);
            Ok(Answers { endpoints: Vec::new(), silent })
        }
        answers => answers,
    };
    if query.follow {
        return Ok(query.stream(answers, stored, move || console.access.is_let_in(&visitor)));
    }
    let found = query.search(&answers.map_err(relay::error_response)?, stored).await;
    Ok(Json(found.map_err(relay::error_response)?).into_response())
}

/// Queries all daemons, and also returns the trees that none of them answers for.
async fn read_daemons(live: &Live) -> (metrics::Told, Report) {
    let answers = live.answers().await.unwrap_or_default();
    let mut answering = answers.endpoints.clone();
    let readings = metrics::read_all(answers).await;

    answering.retain(|endpoint| readings.has_answer_from(endpoint));
    let absent =
        live.absent_trees(&answering, readings.all.is_empty() || readings.silent.is_some()).await;
    (readings, absent)
}

/// Serves the metrics. Without a daemon, the response still succeeds and has `woodward_up 0`.
async fn serve_metrics(State(console): State<Console>, headers: HeaderMap) -> HandlerResult {
    let accept = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    let format = metrics::Format::accepted_by(accept.unwrap_or_default());
    let (readings, absent) = read_daemons(&console.live).await;
    Ok((
        [(header::CONTENT_TYPE, format.content_type())],
        metrics::text_with_absent(&readings, &absent, format),
    )
        .into_response())
}

async fn changes(
    State(console): State<Console>,
    Extension(visitor): Extension<Visitor>,
    headers: HeaderMap,
) -> HandlerResult {
    console.access.may(&visitor, Role::Operator, false, &headers)?;
    let endpoints = console.live.endpoints().await.map_err(relay::error_response)?;
    Ok(Json(relay::changes(&endpoints).await).into_response())
}

async fn forward_to_daemon(
    State(console): State<Console>,
    Extension(visitor): Extension<Visitor>,
    Path(address): Path<String>,
    method: Method,
    Query(query): Query<Vec<(String, String)>>,
    headers: HeaderMap,
) -> HandlerResult {
    let Some(route) = relay::route(&method, &address) else {
        let problem = Failure::usage(format!(
            "cannot serve {method} /v1/{address}: the web console does not offer this endpoint"
        ));
        let hint = "use the command line or the daemon's socket";
        return Err(refused(StatusCode::NOT_FOUND, problem.hint(hint)));
    };
    console.access.may(&visitor, route.role, method != Method::GET, &headers)?;
    route.check(&query).map_err(relay::error_response)?;

    if address == "problems" && query.is_empty() {
        let (readings, absent) = read_daemons(&console.live).await;
        let mut list = json!(metrics::problems(&readings.all, &absent));
        list["silent"] = json!(readings.silent);
        return Ok(Json(list).into_response());
    }

    let answers = console.live.answers().await;
    let recorded = ask_history(&console.live, &answers, &address, &query)
        .await
        .map_err(relay::error_response)?;
    let is_about_all = query.iter().all(|(name, path)| name != "path" || path.is_empty());
    if let Some(recorded) = &recorded
        && (!is_about_all || answers.is_err())
    {
        return Ok(Json(recorded).into_response());
    }
    let answers = answers.map_err(relay::error_response)?;
    let access = console.access.clone();
    let name = visitor.name.clone();
    let is_let_in = move || access.is_let_in(&visitor);
    let response = relay::relay(route, &address, query, &answers, &name, is_let_in).await;
    let response = response.map_err(relay::error_response)?;
    let Some(recorded) = recorded else { return Ok(response) };
    let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap_or_default();
    let live = serde_json::from_slice(&body).map_err(|error| {
        let message = format!("cannot read the response of the daemon: {error}");
        relay::error_response(Failure::new(Code::TryAgain, message))
    })?;
    Ok(Json(history::merge(live, recorded)).into_response())
}

/// Returns the answer for the trees in a query that are not running, or `None` if it has no such
/// trees.
async fn ask_history(
    live: &Live,
    answers: &Result<Answers, Failure>,
    address: &str,
    query: &[(String, String)],
) -> Result<Option<serde_json::Value>, Failure> {
    let value = |wanted: &str| {
        query.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.as_str())
    };
    let path = value("path").filter(|path| !path.is_empty());
    let can_merge =
        matches!(address, "incidents" | "availability" | "strips") && value("tree").is_none();
    if !history::ENDPOINTS.contains(&address)
        || value("follow").is_some()
        || path.is_none() && !can_merge
    {
        return Ok(None);
    }
    let Some(stored) = live.stored(answers, path.as_slice()).await else { return Ok(None) };
    let address = address.to_owned();
    let query = query.to_vec();
    let answer = spawn_blocking(move || stored.answer(&address, &query)).await;
    answer
        .map_err(|error| Failure::new(Code::Failed, format!("cannot read the history: {error}")))?
        .map(Some)
}

/// Returns whether only this host can connect to the address.
pub(crate) fn is_loopback(listen: SocketAddr) -> bool {
    listen.ip().is_loopback()
}
