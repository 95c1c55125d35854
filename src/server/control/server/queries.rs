//! Resolves paths, and handles the simple queries.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use http::StatusCode;
use woodward_host::record::analysis::condition::Encoding;
use woodward_host::record::analysis::why::Why;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::settings::Setting;
use woodward_model::util::report::Failure;

use super::response::raw_json;
use super::{Call, Response};
use crate::control::api::{Daemon, Found, requests};
use crate::control::backend::Backend;
use crate::control::resolve;

/// Returns all full paths that `asked` matches. This includes children that are planned but do not
/// currently exist, such as a temporary child that has exited.
fn candidates(daemon: &Backend, asked: &str) -> Found {
    let (rows, planned) = daemon.candidate_paths(asked.trim_matches('/'));
    choose(asked, &Vec::from_iter(rows.iter().map(String::as_str)), &planned)
}

fn choose(asked: &str, rows: &[&str], planned: &[Arc<str>]) -> Found {
    let rows = || rows.iter().copied();
    let planned = || planned.iter().map(|path| &**path);
    let mut found = resolve::candidates(asked, rows());
    let there: HashSet<&str> = found.iter().copied().collect();
    found.extend(
        resolve::candidates(asked, planned()).into_iter().filter(|path| !there.contains(path)),
    );
    if let Some(exact) = found.iter().find(|path| **path == asked.trim_matches('/')) {
        found = vec![exact];
    }
    let nearest =
        if found.is_empty() { resolve::nearest(asked, rows().chain(planned())) } else { None };
    Found {
        paths: found.into_iter().map(str::to_owned).collect(),
        nearest: nearest.map(str::to_owned),
    }
}

/// Resolves `asked` to exactly one full path, or fails with a hint.
pub(in crate::control) fn resolve_one(daemon: &Backend, asked: &str) -> Result<String, Failure> {
    let Found { mut paths, nearest } = candidates(daemon, asked);
    match paths.len() {
        1 => Ok(paths.swap_remove(0)),
        0 => {
            let problem = Failure::usage(format!("cannot find {asked}: no such path"));
            Err(match nearest {
                Some(path) => problem.hint(format!("did you mean {path}?")),
                None => problem.hint("woodward status"),
            })
        }
        _ => {
            let error = format!("{asked} is ambiguous; it matches: {}", paths.join(", "));
            Err(Failure { paths, ..Failure::usage(error).hint("use a longer path") })
        }
    }
}

/// Like [`resolve_one`], for queries about the past. It also finds the dynamic children that
/// finished last.
pub(in crate::control) fn resolve_recorded(
    daemon: &Backend,
    asked: &str,
) -> Result<String, Failure> {
    let problem = match resolve_one(daemon, asked) {
        Err(problem) if problem.paths.is_empty() => problem,
        result => return result,
    };

    let finished = daemon.record().finished_paths();
    match resolve::candidates(asked, finished.iter().map(String::as_str))[..] {
        [path] => Ok(path.to_owned()),
        [] => Err(problem),
        _ => Err(problem.hint("use a longer path")),
    }
}

/// Like [`resolve_one`], but an empty path selects everything and stays empty.
pub(in crate::control) fn resolve_one_or_all(
    daemon: &Backend,
    asked: &str,
) -> Result<String, Failure> {
    if asked.is_empty() { Ok(String::new()) } else { resolve_one(daemon, asked) }
}

pub(in crate::control) async fn about(
    Call { server, .. }: Call,
    _: requests::About,
) -> Result<Daemon, Failure> {
    let warnings = server.daemon.record().storage_problems();
    #[cfg(feature = "full")]
    let (warnings, in_cluster, has_problems) = {
        let alerts = &server.alert_tester;
        let of_alerts = alerts.channels().iter().filter_map(|one| one.warning()).collect();
        let has_problems = alerts.monitor.as_ref().map(|monitor| monitor.may_have_problems());
        ([warnings, of_alerts].concat(), server.cluster.is_some(), has_problems)
    };
    #[cfg(not(feature = "full"))]
    let (in_cluster, has_problems) = (false, None);

    Ok(Daemon {
        woodward: env!("CARGO_PKG_VERSION").to_owned(),
        commit: woodward_model::util::version::commit().map(str::to_owned),
        pid: std::process::id(),
        host: short_host_name(),
        started: server.daemon.started().map(|at| at.to_string()).unwrap_or_default(),
        trees: server.daemon.heads().iter().map(|plan| plan.name().to_owned()).collect(),
        dropped: server.dropped.load(Ordering::Relaxed),
        warnings,
        notes: server.daemon.notes(),
        in_cluster: Some(in_cluster),
        has_problems,
    })
}

fn short_host_name() -> String {
    let name = nix::unistd::gethostname().unwrap_or_default();
    let name = name.to_string_lossy();
    name.split('.').next().unwrap_or_default().to_owned()
}

pub(in crate::control) async fn status(
    Call { server, .. }: Call,
    request: requests::Status,
) -> Result<Response, Failure> {
    let encoding = if request.compact { Encoding::Compact } else { Encoding::Full };
    let top = resolve_one_or_all(&server.daemon, &request.path)?;
    #[cfg(feature = "full")]
    if let Some(cluster) = &server.cluster
        && let Some(rows) = crate::control::cluster::outage::degraded_rows(cluster, || {
            server.daemon.status_report(&top)
        })
    {
        return Ok(super::json(StatusCode::OK, &serde_json::json!(rows)));
    }

    Ok(raw_json(StatusCode::OK, server.daemon.status_json(&top, encoding)))
}

pub(in crate::control) async fn find(
    Call { server, .. }: Call,
    request: requests::Find,
) -> Result<Found, Failure> {
    Ok(candidates(&server.daemon, &request.path))
}

pub(in crate::control) async fn settings(
    Call { server, .. }: Call,
    _: requests::Settings,
) -> Result<Vec<Setting>, Failure> {
    Ok(server.settings.iter().cloned().map(Setting::masked).collect())
}

pub(in crate::control) async fn why(
    Call { server, .. }: Call,
    request: requests::Why,
) -> Result<Why, Failure> {
    let path = resolve_recorded(&server.daemon, &request.path)?;
    let explain = || server.daemon.why(&path, request.zone.unwrap_or(0));
    let mut why = explain();
    // The answer quotes the output of a child that has exited, and some of it may still be in the
    // pipe.
    let exits = why
        .facts
        .iter()
        .filter(|step| matches!(step.fact.event_kind(), EventKind::Ended | EventKind::StartFailed));
    let mut exited: Vec<String> = exits.map(|step| step.fact.path.clone()).collect();
    if why.left_out > 0 {
        exited.push(path.clone());
    }
    exited.dedup();
    if !exited.is_empty() {
        server.daemon.read_out(&exited).await;
        why = explain();
    }

    if why.next.is_some()
        && let Some(escalation) =
            server.daemon.forecast(&path, woodward_engine::Engine::forecast_escalation).await
    {
        why.mention_escalation(&escalation);
    }

    #[cfg(feature = "full")]
    why.mention_problems(&crate::control::problems::open(&server).await);
    Ok(why)
}
