//! The console's HTTP server: its routes, and the security headers of every response.
//!
//! | request | response | allowed for |
//! |---|---|---|
//! | `GET /`, `/page/NAME` | the page | everyone |
//! | `POST /login`, `/logout` | sets or removes the session cookie | everyone |
//! | `GET /session` | the user, the role and the CSRF token | logged-in users |
//! | `GET /live?path=` | the live status ([`super::live`]) | viewers |
//! | `GET /logs?path=&since=&until=&grep=&n=&follow=` | a log search ([`super::logs`]) | viewers |
//! | `GET /metrics` | OpenMetrics | viewers |
//! | `GET /changes` | a preview of an apply | operators, because it shows errors in tree files |
//! | `/v1/…` | the daemon's response | depends on the route |

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::{ConnectInfo, Path, Query, Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use serde_json::json;
use tokio::task::spawn;

use super::access::{Access, Login, Refusal, Visitor, is_behind_tls, refused};
use super::accounts::Role;
use super::listen::{Connections, Peer};
use super::live::Live;
use super::logs::LogQuery;
use super::{metrics, page, relay};
use crate::control::client::MISSING;
use crate::control::message::Problem;
use crate::util::report::Code;

/// The content security policy: nothing from other hosts, no inline scripts or styles, and no framing.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The state that all request handlers share.
#[derive(Clone)]
struct Console {
    access: Arc<Access>,
    live: Arc<Live>,
}

type HandlerResult = Result<Response, Refusal>;

/// Serves the console until the program exits.
pub async fn serve(connections: Connections, access: Access, live: Arc<Live>) -> std::io::Result<()> {
    spawn(live.clone().watch());
    spawn(live.clone().remember());
    let console = Console { access: Arc::new(access), live };
    let known = Router::new()
        .route("/session", get(session))
        .route("/live", get(live_stream))
        .route("/logs", get(logs))
        .route("/metrics", get(serve_metrics))
        .route("/changes", get(changes))
        .route("/v1/{*address}", get(forward_to_daemon).post(forward_to_daemon))
        .layer(middleware::from_fn_with_state(console.clone(), require_login));
    let app = Router::new()
        .route("/", get(index))
        .route("/page/{*name}", get(asset))
        .route("/login", post(log_in))
        .route("/logout", post(log_out))
        .merge(known)
        .fallback(not_found)
        .layer(middleware::from_fn(crate::control::request_size::limit))
        .layer(middleware::from_fn_with_state(console.clone(), check_origin))
        .with_state(console);
    axum::serve(connections, app.into_make_service_with_connect_info::<Peer>()).await
}

/// Middleware that rejects cross-site requests and adds the security headers to every response.
async fn check_origin(State(console): State<Console>, request: Request, next: Next) -> Response {
    let (challenge, is_tls) = (console.access.challenge(request.headers()), is_behind_tls(request.headers()));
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
        let (status, hint) = match console.access.has_accounts() {
            true => (StatusCode::UNAUTHORIZED, "log in; a scraper must use HTTP basic authentication"),
            false => (StatusCode::FORBIDDEN, "open the link that woodward web printed when it started"),
        };
        let problem =
            Problem::with_code(Code::NotPermitted, "cannot handle the request: you are not logged in")
                .hint(hint);
        return refused(status, problem).into_response();
    };
    request.extensions_mut().insert(visitor);
    next.run(request).await
}

async fn not_found(request: Request) -> Refusal {
    let error = format!("cannot serve {}: no such endpoint", request.uri().path());
    refused(
        StatusCode::NOT_FOUND,
        Problem::with_code(Code::Usage, error).hint("try /, /metrics or /v1/status"),
    )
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
    Json(login): Json<Login>,
) -> HandlerResult {
    let cookie = console.access.log_in(login, from.ip()).await?;
    Ok(([(header::SET_COOKIE, cookie)], Json(())).into_response())
}

async fn log_out(State(console): State<Console>, headers: HeaderMap) -> Response {
    ([(header::SET_COOKIE, console.access.log_out(&headers))], Json(())).into_response()
}

async fn session(State(console): State<Console>, Extension(visitor): Extension<Visitor>) -> Response {
    let (session, cookie) = console.access.page(&visitor);
    let body = Json(json!({
        "name": visitor.name, "role": visitor.role, "token": session.token,
        "accounts": console.access.has_accounts(), "woodward": env!("CARGO_PKG_VERSION"),
        "remote": crate::control::target::redirection().is_some(),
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
    if query.follow {
        return Ok(query.stream(answers, move || console.access.is_let_in(&visitor)));
    }
    let found = query.search(&answers.map_err(relay::error_response)?).await;
    Ok(Json(found.map_err(relay::error_response)?).into_response())
}

/// Serves the metrics. Without a daemon, the response still succeeds and has `woodward_up 0`.
async fn serve_metrics(State(console): State<Console>, headers: HeaderMap) -> HandlerResult {
    let accept = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    let format = metrics::Format::accepted_by(accept.unwrap_or_default());
    let answers = console.live.answers().await.unwrap_or_default();
    let endpoints = answers.endpoints.clone();
    let readings = metrics::read_all(answers).await;
    let answering: Vec<_> =
        endpoints.into_iter().filter(|endpoint| readings.has_answer_from(endpoint)).collect();
    let absent =
        console.live.absent_trees(&answering, readings.all.is_empty() || readings.silent.is_some()).await;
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
        let problem = Problem::new(
            MISSING,
            format!("cannot serve {method} /v1/{address}: the web console does not offer this endpoint"),
        );
        let hint = "use the command line or the daemon's socket";
        return Err(refused(StatusCode::NOT_FOUND, problem.hint(hint)));
    };
    console.access.may(&visitor, route.role, method != Method::GET, &headers)?;
    let answers = console.live.answers().await.map_err(relay::error_response)?;
    let (access, name) = (console.access.clone(), visitor.name.clone());
    let is_let_in = move || access.is_let_in(&visitor);
    relay::relay(route, &address, query, &answers, &name, is_let_in).await.map_err(relay::error_response)
}

/// Returns whether only this host can connect to the address.
pub fn is_loopback(listen: SocketAddr) -> bool {
    listen.ip().is_loopback()
}
