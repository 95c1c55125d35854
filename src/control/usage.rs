//! `GET /v1/usage?path=`: what each child uses, and what was counted of it. For those who draw curves and set alarms.

use std::collections::BTreeMap;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Serialize};

use super::api::DaemonApi;
use super::message::Problem;
use super::params::Params;
use super::server::{ServerState, json, one_or_all};
use crate::os::usage::Usage;
use crate::record::format::is_within;
use crate::record::tally::Restarted;
use crate::runtime::view::Row;

/// One child or supervisor.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ChildUsage {
    /// Full path.
    pub path: String,
    /// Generation that runs; 0: never started.
    pub generation: u64,
    /// What it uses now; null: it has no process.
    pub used: Option<Usage>,
    /// Restarts since the daemon's start, by reason.
    pub restarts: BTreeMap<Restarted, u64>,
    /// How long its last start took until it was ready, milliseconds.
    pub ready_ms: Option<u64>,
}

impl ChildUsage {
    /// Nothing is known but who it is.
    pub fn of(row: &Row) -> ChildUsage {
        ChildUsage { path: row.path.clone(), generation: row.generation, ..ChildUsage::default() }
    }
}

/// Answers from a thread of its own: a thousand control groups are thousands of files.
pub(super) async fn usage<H: DaemonApi>(
    State(server): State<ServerState<H>>,
    mut params: Params,
) -> Result<Response, Problem> {
    let asked = params.take("path");
    params.finish()?;
    let top = one_or_all(&server.daemon, asked)?;
    let read = move || {
        let view = server.daemon.view();
        let rows = view.rows().filter(|row| is_within(&row.path, &top));
        rows.map(|row| server.daemon.usage(row)).collect::<Vec<_>>()
    };
    match tokio::task::spawn_blocking(read).await {
        Ok(found) => Ok(json(StatusCode::OK, &found)),
        Err(error) => Err(Problem::new(1, format!("cannot read resource usage: {error}"))),
    }
}
