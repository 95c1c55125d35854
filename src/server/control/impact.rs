//! `GET /v1/impact`: reports which services a stop, a restart or a crash of a child would
//! interrupt.

use std::collections::HashSet;

use woodward_engine::forecast::{Change, Forecast};
use woodward_engine::{Engine, PathId, Time, Verb};
use woodward_host::record::format::parent;
use woodward_host::record::state::ChildState;
use woodward_host::record::view::{self, Kind};
use woodward_host::record::work::WorkAtRisk;
use woodward_model::plan::ChildPath;
use woodward_model::util::report::Failure;
use woodward_runtime::Handle;
use woodward_runtime::probes::busy::{Operation, WaitPreview};

use super::api::{CrashImpact, Impact, RestartImpact, StopImpact, requests};
use super::server::{Call, resolve_one};
use super::siblings;

const STOP: Verb = Verb::Stop { with_dependents: false };
const RESTART: Verb = Verb::Restart { only: false };

pub(super) async fn impact(
    Call { server, .. }: Call,
    request: requests::Impact,
) -> Result<Impact, Failure> {
    let path = resolve_one(&server.daemon, &request.path)?;
    let plan = server.daemon.plan_of(&path);
    let children = server.daemon.states_around(parent(&path).unwrap_or(&path));
    let siblings = siblings::planned_impact(plan.as_deref(), &path, &RESTART).starts;
    let stop = server.daemon.impact(&path, STOP).await;
    let restart = server.daemon.impact(&path, RESTART).await;
    let [after_stop, after_restart, after_crash] =
        server.daemon.forecast(&path, play).await.unwrap_or_default();

    let workers = plan.iter().flat_map(|plan| &plan.workers);
    let drainable =
        workers.filter(|worker| worker.busy.as_ref().is_some_and(|busy| busy.drain.is_some()));
    let drainable: HashSet<&str> = drainable.map(|worker| &*worker.path).collect();
    let stops = match &after_stop {
        Some(forecast) => services(forecast, Change::Stops),
        None => running_below(&children, stop.stops.iter().chain([&path])),
    };
    let mut stays_drained = running_below(&children, &stop.stays_up);
    stays_drained.retain(|path| !stops.is_empty() && drainable.contains(path.as_str()));

    let runtime = &server.daemon;
    let work = work_at_risk(runtime, Operation::Stop { save: false }, &path, &children).await;
    let stop =
        StopImpact { work, stays_drained, stops, stays_up: stop.stays_up, siblings: stop.stops };
    let (restarts, stops) = match &after_restart {
        Some(forecast) if restart.refusal.is_none() => {
            (services(forecast, Change::Restarts), services(forecast, Change::Stops))
        }
        _ => (
            running_below(&children, restart.starts.iter().chain([&path])),
            running_below(&children, &restart.stops),
        ),
    };
    let starts = match &after_restart {
        Some(forecast) if restart.refusal.is_none() => services(forecast, Change::Starts),
        _ => Vec::new(),
    };
    let restart = RestartImpact {
        restarts,
        starts,
        stops,
        replicas: running_below(&children, &siblings::replicas(plan.as_deref(), &path)),
        siblings,
        with_only: server.daemon.returning_siblings(&path, true).await,
        work: work_at_risk(runtime, Operation::Restart { only: false }, &path, &children).await,
        work_with_only: work_at_risk(runtime, Operation::Restart { only: true }, &path, &children)
            .await,
    };
    let crash = after_crash.map(|forecast| CrashImpact {
        restarts: [services(&forecast, Change::Restarts), services(&forecast, Change::Starts)]
            .concat(),
        stops: services(&forecast, Change::Stops),
    });
    Ok(Impact { path, stop, restart, crash })
}

/// Returns the work that an operation on `path` would wait for, or cut short among `children`.
async fn work_at_risk(
    runtime: &Handle,
    operation: Operation,
    path: &str,
    children: &[ChildState],
) -> WorkAtRisk {
    let WaitPreview { stops, awaited } = runtime.preview_wait(operation, path).await;

    WorkAtRisk {
        awaited,
        ..WorkAtRisk::find(children, &stops.iter().map(String::as_str).collect(), true)
    }
}

/// Plays a stop, a restart and a crash.
fn play(engine: &Engine, now: Time, id: PathId) -> Option<[Option<Forecast>; 3]> {
    let [stop, restart] = [STOP, RESTART].map(|verb| engine.forecast_request(now, id, &verb));
    Some([stop, restart, engine.forecast_crash(now, id)])
}

fn services(forecast: &Forecast, change: Change) -> Vec<String> {
    forecast.services(change).map(str::to_owned).collect()
}

/// Returns the running services at or below any of `tops`.
fn running_below<'a>(
    children: &[ChildState],
    tops: impl IntoIterator<Item = &'a String>,
) -> Vec<String> {
    let tops: HashSet<&str> = tops.into_iter().map(String::as_str).collect();
    let is_below =
        |path: &str| ChildPath::new(path).with_ancestors().any(|path| tops.contains(path));
    let running = children.iter().filter(|row| {
        let is_idle_job = row.schedule().is_some() && row.pid.is_none();
        row.kind != Kind::Supervisor
            && !is_idle_job
            && matches!(row.state, view::State::Starting | view::State::Up)
    });
    running.filter(|row| is_below(&row.path)).map(|row| row.path.clone()).collect()
}
