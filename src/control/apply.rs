//! `POST /v1/apply` and `POST /v1/set`. They parse a request and submit it; [`super::revisions`] has the response.

use std::collections::HashMap;
use std::path::PathBuf;

use axum::extract::{self, ConnectInfo};
use axum::response::Response;
use tokio::task::spawn;
use woodward_engine::Reply;

use super::api::DaemonApi;
use super::message::Problem;
use super::params::Params;
use super::revisions::{parse_terms, problem, refused, resolve_tree, respond, runtime, take_rollout};
use super::server::{Peer, ServerState, resolve_one};
use crate::runtime::apply::{Operation, Refused, Wanted};
use crate::runtime::changes::{Following, Outcome, Terms, Update};
use crate::runtime::set::Set;
use crate::util::report::{Code, Failure};

fn usage(why: &str) -> Problem {
    Problem::with_code(Code::Usage, format!("cannot apply: {why}"))
}

/// `POST /v1/apply?file=&var.NAME=&save=&unset.NAME=&undo=&tree=&remove=&rollback=&rollout=&timeout=&dry_run=&expect=&now=&no_wait=`.
pub(super) async fn apply<H: DaemonApi>(
    extract::State(server): extract::State<ServerState<H>>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    mut params: Params,
) -> Result<Response, Problem> {
    let daemon = server.daemon;
    let file = params.parsed("file", "an absolute path", |text| {
        Some(PathBuf::from(text)).filter(|file| file.is_absolute())
    })?;
    let vars = params.take_prefixed("var");
    let (rollback, save, undo) = (params.flag("rollback")?, params.flag("save")?, params.flag("undo")?);
    let unset: Vec<String> = params.take_prefixed("unset").into_iter().map(|(name, _)| name).collect();
    let (tree, remove) = (params.take("tree"), params.take("remove"));
    let rollout = take_rollout(&mut params)?;
    let (mut terms, wait) = parse_terms(&peer, params)?;
    (terms.rollback, terms.rollout) = (rollback, rollout);
    if rollback && !wait {
        return Err(usage(
            "`rollback` cannot be combined with `no_wait`, because a rollback depends on the result",
        ));
    }
    let operation = match (undo, remove) {
        (false, _) if tree.is_some() => return Err(usage("`tree` needs `undo`")),
        (false, None) if save && !vars.is_empty() && unset.is_empty() => {
            runtime(&daemon)?.check_saving_variables(file.as_deref()).await.map_err(problem)?;
            terms.save.clone_from(&vars);
            Operation::Wanted(Wanted::File(file, vars))
        }
        (false, None) if !unset.is_empty() && vars.is_empty() && !save && !rollback => {
            // The saved values must be removed even if the client disconnects.
            let (runtime, own) = (runtime(&daemon)?, terms.clone());
            let unsetting = spawn(async move { runtime.unset_variables(file.as_deref(), &unset, own).await });
            let following = unsetting.await.unwrap_or(Err(Refused::Closed)).map_err(refused)?;
            return respond(daemon, following, terms, wait).await;
        }
        _ if save || !unset.is_empty() => {
            return Err(usage(
                "`save` needs a variable to save, and `unset` cannot be combined with other changes",
            ));
        }
        (false, None) => Operation::Wanted(Wanted::File(file, vars)),
        (true, None) if !rollback => match tree {
            Some(tree) if daemon.runtime().is_some_and(|runtime| runtime.has_revisions(&tree)) => {
                Operation::Undo(tree)
            }
            Some(name) => Operation::Undo(resolve_tree(&daemon, Some(&name))?),
            None => Operation::Wanted(Wanted::Before),
        },
        (false, Some(tree)) if !rollback && file.is_none() => {
            check_removal(&daemon, &tree)?;
            Operation::Remove(tree)
        }
        _ => {
            return Err(usage(
                "`undo` and `remove` cannot be combined with each other or with `rollback`, nor `remove` with `file`",
            ));
        }
    };
    submit(daemon, operation, terms, wait).await
}

/// `POST /v1/set?path=&set.KEY=VALUE&save=`: changes the limits of a running service.
pub(super) async fn set<H: DaemonApi>(
    extract::State(server): extract::State<ServerState<H>>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    mut params: Params,
) -> Result<Response, Problem> {
    let asked = params.required("path")?;
    let path = resolve_one(&server.daemon, &asked)?;
    let set = Set { path, values: params.take_prefixed("set"), save: params.flag("save")? };
    let (terms, wait) = parse_terms(&peer, params)?;
    submit(server.daemon, Operation::Wanted(Wanted::Set(set)), terms, wait).await
}

fn check_removal<H: DaemonApi>(daemon: &H, tree: &str) -> Result<(), Problem> {
    let plans = daemon.heads();
    let refuse = |why: &str, hint: String| {
        Err(Problem::with_code(Code::Usage, format!("cannot remove {tree}: {why}")).hint(hint))
    };
    match plans.iter().find(|plan| *plan.tree.id == *tree) {
        None => {
            let ids: Vec<&str> = plans.iter().map(|plan| &*plan.tree.id).collect();
            refuse("this daemon has no such tree", format!("name one of its trees: {}", ids.join(", ")))
        }
        Some(_) if plans.len() == 1 => {
            refuse("it is the daemon's only tree", format!("stop the daemon with woodward shutdown {tree}"))
        }
        Some(plan) if plan.failover.is_some() || plan.pacemaker.is_some() => {
            refuse("it has [failover]", "restart woodward without this tree's file".to_owned())
        }
        Some(_) => Ok(()),
    }
}

async fn submit<H: DaemonApi>(
    daemon: H,
    operation: Operation,
    terms: Terms,
    wait: bool,
) -> Result<Response, Problem> {
    let following = match daemon.runtime() {
        // The variables of a client that does not wait are saved by its response.
        Some(runtime) if !wait => runtime.submit(operation, Terms { save: Vec::new(), ..terms.clone() }),
        Some(runtime) => runtime.submit(operation, terms.clone()),
        None => submit_without_runtime(&daemon, operation, terms.clone()).await.map_err(refused)?,
    };
    respond(daemon, following, terms, wait).await
}

/// Passes a request to another implementation of the released [`DaemonApi`], which has no revisions.
async fn submit_without_runtime(
    daemon: &impl DaemonApi,
    operation: Operation,
    terms: Terms,
) -> Result<Following, Refused> {
    let (Terms { dry, who, expect, rollback, .. }, facts) = (terms, Some(daemon.follow_facts()));
    let reloads = match operation {
        _ if !expect.is_empty() => return Err(Refused::Closed),
        Operation::Wanted(Wanted::File(file, vars)) => daemon.apply(file, vars, dry, who.clone()).await?,
        Operation::Wanted(wanted) => daemon.change(wanted, dry, who.clone()).await?,
        Operation::Remove(tree) => daemon.remove_tree(tree, dry, who.clone()).await?,
        _ => return Err(Refused::Closed),
    };
    let ((follower, following), daemon) = (Following::new(), daemon.clone());
    let forecasts = reloads.iter().map(|reload| reload.forecast.clone()).collect();
    // The follower is dropped only if the client has disconnected.
    let _ =
        follower.send(Update::Switched { forecasts, revisions: HashMap::new(), events: Vec::new(), facts });
    spawn(async move {
        let mut outcomes = Vec::new();
        for (tree, done) in
            reloads.into_iter().filter_map(|reload| Some((reload.forecast.tree, reload.done?)))
        {
            let failure = match done.await {
                Ok(Reply::Error(kind)) => {
                    Some(Failure::new(Code::Failed, format!("cannot apply {tree}: {}", kind.clause())))
                }
                Ok(_) => None,
                Err(_) => Some(Failure::new(Code::TryAgain, Refused::Closed.to_string())),
            };
            if rollback && failure.is_some() {
                let _ = daemon.roll_back(vec![tree.clone()], who.clone()).await;
            }
            outcomes.push(Outcome { tree, revision: None, failure });
        }
        let _ = follower.send(Update::Finished(Ok(outcomes)));
    });
    Ok(following)
}
