//! `GET /v1/problems`: the list of open problems. `POST /v1/silence` and `POST /v1/unsilence`: its
//! silences.

use std::time::Duration;

use http::StatusCode;
use woodward_host::record::Who;
use woodward_host::record::analysis::problems::{OpenProblem, ProblemList, Silence};
use woodward_host::record::format::is_within;
use woodward_model::util::report::{Code, Failure};

use super::api::requests;
use super::server::{Call, Response, ServerState, json, resolve_one};
use crate::alert::monitor::Monitor;

const SHORTEST_SILENCE: Duration = Duration::from_secs(1);
const LONGEST_SILENCE: Duration = Duration::from_secs(30 * 86_400);
/// The longest reason for a silence, in characters. The list repeats it with each problem that it
/// covers.
const LONGEST_REASON: usize = 1000;

pub(super) async fn list(
    Call { server, .. }: Call,
    _: requests::Problems,
) -> Result<ProblemList, Failure> {
    let mut list = current(&server).await?;
    let daemon = &server.daemon;
    list.add_details(&|top| daemon.states_around(top), &|path| daemon.record().latest_facts(path));
    Ok(list)
}

/// Responds with the silence, once it is stored.
pub(super) async fn silence(
    Call { server, peer, .. }: Call,
    request: requests::Silence,
) -> Result<Response, Failure> {
    let requests::Silence { path: asked, lasts, requester } = request;
    let who = peer.requester(requester);

    if !lasts.is_some_and(|lasts| (SHORTEST_SILENCE..=LONGEST_SILENCE).contains(&lasts)) {
        let error = "cannot silence alerts: a silence needs a duration from 1 second to 30 days";
        return Err(Failure::usage(error).hint("give a duration such as --for 2h"));
    }
    if who.text.as_ref().is_some_and(|text| text.chars().count() > LONGEST_REASON) {
        let error =
            format!("cannot silence alerts: the reason is longer than {LONGEST_REASON} characters");
        return Err(Failure::usage(error));
    }

    let path = resolve(&server, &current(&server).await?, asked)?;
    Ok(json(StatusCode::OK, &change(&server, path, lasts, who).await?.pop()))
}

pub(super) async fn unsilence(
    Call { server, peer, .. }: Call,
    request: requests::Unsilence,
) -> Result<Vec<Silence>, Failure> {
    let who = peer.requester(request.requester);
    let list = current(&server).await?;
    let path = resolve(&server, &list, request.path)?;

    let has_own = list.silences.iter().any(|silence| is_within(&silence.path, &path));
    if !has_own
        && let Some(wider) = list.silences.iter().find(|silence| is_within(&path, &silence.path))
    {
        let wider = if wider.path.is_empty() { "--all" } else { &wider.path };
        let error = format!("cannot end the silence of {path}: it is part of a wider silence");
        return Err(
            Failure::new(Code::Failed, error).hint(format!("woodward silence {wider} --end"))
        );
    }

    change(&server, path, None, who).await
}

fn resolve(server: &ServerState, list: &ProblemList, asked: String) -> Result<String, Failure> {
    if asked.is_empty() || list.mentions(&asked) || is_planned(server, &asked) {
        Ok(asked)
    } else {
        resolve_one(&server.daemon, &asked)
    }
}

/// Returns whether `path` is the full path of a planned tree, supervisor, service or instance. A
/// failover group has no rows while it runs on another node or on none.
fn is_planned(server: &ServerState, path: &str) -> bool {
    let template = path.split_once('#').map_or(path, |(template, _)| template);
    !template.is_empty()
        && server.daemon.planned_paths().iter().any(|planned| is_within(planned, template))
}

async fn change(
    server: &ServerState,
    path: String,
    lasts: Option<Duration>,
    who: Who,
) -> Result<Vec<Silence>, Failure> {
    let change = monitor(server)?.silence(path, lasts, who).await.ok_or_else(exiting)?;

    change.stored.map(|()| change.silences).map_err(|why| {
        let error = format!("{why}; the change is in effect, but may not survive a reboot");
        Failure::new(Code::Failed, error)
            .hint("fix that error; woodward then stores the change by itself")
    })
}

/// Returns the open problems, for a report that is still useful without them.
pub(super) async fn open(server: &ServerState) -> Vec<OpenProblem> {
    current(server).await.unwrap_or_default().problems
}

async fn current(server: &ServerState) -> Result<ProblemList, Failure> {
    monitor(server)?.list().await.ok_or_else(exiting)
}

/// Fails like a daemon that does not have the endpoint, so that clients derive the problems from
/// the status.
fn monitor(server: &ServerState) -> Result<&Monitor, Failure> {
    let error = "cannot use the list of problems: a tree that is embedded in a program has none";
    server.alert_tester.monitor.as_ref().ok_or_else(|| Failure::usage(error))
}

fn exiting() -> Failure {
    Failure::new(Code::TryAgain, "cannot use the list of problems: the daemon is exiting")
}
