//! `GET /v1/impact`: reports which services a stop or a restart of a child would interrupt.

use std::collections::HashSet;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Serialize};

use super::api::DaemonApi;
use super::message::Problem;
use super::params::Params;
use super::server::{ServerState, json, resolve_one};
use super::siblings;
use crate::record::format::parent;
use crate::record::state::ChildState;
use crate::runtime::view::{self, Kind};

/// The consequences of the manual commands for one child. All paths are full paths, in start order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Impact {
    pub path: String,
    pub stop: StopImpact,
    pub restart: RestartImpact,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct StopImpact {
    /// The running services at or below the path.
    pub stops: Vec<String>,
    /// The siblings that depend on the child and keep running.
    pub stays_up: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RestartImpact {
    /// The siblings in the child's restart group, whatever their state.
    pub siblings: Vec<String>,
    /// The running services that are stopped and started again.
    pub restarts: Vec<String>,
    /// The running services that are stopped and stay down, because they are temporary or below a temporary
    /// sibling.
    pub stops: Vec<String>,
}

/// `GET /v1/impact?path=`.
pub(super) async fn impact<H: DaemonApi>(
    State(server): State<ServerState<H>>,
    mut params: Params,
) -> Result<Response, Problem> {
    let asked = params.required("path")?;
    params.finish()?;
    let path = resolve_one(&server.daemon, &asked)?;
    let plan = server.daemon.plan_of(&path);
    let children = server.daemon.states_around(parent(&path).unwrap_or(&path));
    let together = siblings::restarted_together(plan.as_deref(), &path);
    let temporary = siblings::stopped_by_restart(plan.as_deref(), &path);
    let restarted = siblings::without_held(&server.daemon, together.clone());
    let stopped = siblings::without_held(&server.daemon, temporary);

    let stop = StopImpact {
        stops: running_below(&children, [&path]),
        stays_up: siblings::unaffected_dependents(plan.as_deref(), &path),
    };
    let restart = RestartImpact {
        restarts: running_below(&children, restarted.iter().chain([&path])),
        stops: running_below(&children, &stopped),
        siblings: together,
    };
    Ok(json(StatusCode::OK, &Impact { path, stop, restart }))
}

/// Returns the running services at or below any of `tops`.
fn running_below<'a>(children: &[ChildState], tops: impl IntoIterator<Item = &'a String>) -> Vec<String> {
    let tops: HashSet<&str> = tops.into_iter().map(String::as_str).collect();
    let is_below =
        |path: &str| std::iter::successors(Some(path), |path| parent(path)).any(|path| tops.contains(path));
    let running = children.iter().filter(|row| {
        let is_idle_job = row.schedule().is_some() && row.pid.is_none();
        row.kind != Kind::Supervisor
            && !is_idle_job
            && matches!(row.state, view::State::Starting | view::State::Up)
    });
    running.filter(|row| is_below(&row.path)).map(|row| row.path.clone()).collect()
}
