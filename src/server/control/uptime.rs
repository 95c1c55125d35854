//! `GET /v1/availability`, `/v1/stretches` and `/v1/strips`: availability figures and timelines.
//! They are computed from the history, on a separate thread.

use std::sync::Arc;

use woodward_host::os::clock;
use woodward_host::record::analysis::availability::strips::Strip;
use woodward_host::record::analysis::availability::timeline::{self, Timelines};
use woodward_host::record::analysis::availability::{self, Asked, Availability, Stretch, cache};
use woodward_host::record::events::steady::steady;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::task::spawn_blocking;
use woodward_runtime::status::last_rows;

use super::api::requests;
use super::backend::Backend;
use super::server::{Call, resolve_one, resolve_one_or_all};

pub(super) async fn availability(
    Call { server, .. }: Call,
    request: requests::Availability,
) -> Result<Availability, Failure> {
    let path = resolve_one_or_all(&server.daemon, &request.path)?;
    compute_from_history(&server.daemon, path, request.since, availability::availability_in).await
}

pub(super) async fn stretches(
    Call { server, .. }: Call,
    request: requests::Stretches,
) -> Result<Vec<Stretch>, Failure> {
    let path = resolve_one(&server.daemon, &request.path)?;
    compute_from_history(&server.daemon, path, request.since, availability::stretches_in).await
}

pub(super) async fn strips(
    Call { server, .. }: Call,
    request: requests::Strips,
) -> Result<Vec<Strip>, Failure> {
    let path = resolve_one_or_all(&server.daemon, &request.path)?;
    compute_from_history(&server.daemon, path, request.since, availability::strips::strips).await
}

async fn compute_from_history<T: Send + 'static>(
    daemon: &Backend,
    path: String,
    since: Option<u64>,
    compute: fn(&Timelines, &Asked<'_>) -> T,
) -> Result<T, Failure> {
    let (timelines, now) = read_timelines(daemon, since).await?;
    let compute = move || compute(&timelines, &Asked { path: &path, since, now });
    spawn_blocking(compute).await.map_err(cannot_compute)
}

/// Returns timelines that cover at least the time from `since`, and their end.
async fn read_timelines(daemon: &Backend, since: Option<u64>) -> Result<(Timelines, u64), Failure> {
    let trees = daemon.heads().iter().map(|plan| plan.name().to_owned()).collect();
    let history = daemon.record().history_directory();
    let read_rows = move || Arc::new(history.as_deref().and_then(last_rows::read));
    let rows = spawn_blocking(read_rows).await.map_err(cannot_compute)?;

    if let Some(found) = cache::timelines(daemon.record(), trees, rows.clone(), since).await {
        return Ok(found);
    }
    let facts = steady(daemon.history().await);
    let now = clock::wall();
    let build = move || (timeline::build(&facts, Option::as_ref(&rows), now, true), now);
    spawn_blocking(build).await.map_err(cannot_compute)
}

fn cannot_compute(error: tokio::task::JoinError) -> Failure {
    Failure::new(Code::Failed, format!("cannot compute the availability: {error}"))
}
