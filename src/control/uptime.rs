//! `GET /v1/availability`, `/v1/stretches` and `/v1/strips`: availability figures and timelines. They are
//! computed from the whole history, on a separate thread.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;

use super::api::DaemonApi;
use super::message::Problem;
use super::params::Params;
use super::server::{ServerState, json, resolve_one, resolve_one_or_all};
use crate::os::clock;
use crate::record::availability::{self, Asked};
use crate::record::steady::steady;
use crate::report::Code;

/// `GET /v1/availability?path=&since=`. `since` is in milliseconds since the Unix epoch.
pub(super) async fn availability<H: DaemonApi>(
    State(server): State<ServerState<H>>,
    mut params: Params,
) -> Result<Response, Problem> {
    let asked = params.take("path");
    let path = resolve_one_or_all(&server.daemon, asked)?;
    compute_from_history(&server.daemon, path, params, availability::availability).await
}

/// `GET /v1/stretches?path=&since=`: returns the intervals in which one path was up or down.
pub(super) async fn stretches<H: DaemonApi>(
    State(server): State<ServerState<H>>,
    mut params: Params,
) -> Result<Response, Problem> {
    let path = resolve_one(&server.daemon, &params.required("path")?)?;
    compute_from_history(&server.daemon, path, params, availability::stretches).await
}

/// `GET /v1/strips?path=&since=`: returns a coarse timeline for each path.
pub(super) async fn strips<H: DaemonApi>(
    State(server): State<ServerState<H>>,
    mut params: Params,
) -> Result<Response, Problem> {
    let path = resolve_one_or_all(&server.daemon, params.take("path"))?;
    compute_from_history(&server.daemon, path, params, availability::strips::strips).await
}

async fn compute_from_history<H: DaemonApi, T: Serialize + Send + 'static>(
    daemon: &H,
    path: String,
    mut params: Params,
    compute: fn(&Asked<'_>) -> T,
) -> Result<Response, Problem> {
    let since = params.parsed("since", "milliseconds since 1970", |text| text.parse::<u64>().ok())?;
    params.finish()?;
    let facts = steady(daemon.history().await);
    let compute =
        move || compute(&Asked { facts: &facts, path: &path, since, now: clock::wall(), live: true });
    match tokio::task::spawn_blocking(compute).await {
        Ok(found) => Ok(json(StatusCode::OK, &found)),
        Err(error) => {
            Err(Problem::with_code(Code::Failed, format!("cannot compute the availability: {error}")))
        }
    }
}
