//! `POST /v1/apply` and `POST /v1/set`. They check a request and submit it; [`super::revisions`]
//! has the response.

use woodward_model::util::report::Failure;
use woodward_model::util::task::spawn;
use woodward_runtime::apply::{Operation, Refused, Wanted};
use woodward_runtime::changes::Terms;
use woodward_runtime::plans::set::Set;

use super::api::requests;
use super::backend::Backend;
use super::revisions::{change_terms, resolve_tree, respond};
use super::server::{Call, Response, resolve_one};

fn usage(why: &str) -> Failure {
    Failure::usage(format!("cannot apply: {why}"))
}

pub(super) async fn apply(call: Call, request: requests::Apply) -> Result<Response, Failure> {
    let requests::Apply {
        file,
        variables: vars,
        rollback,
        save,
        undo,
        exact,
        unset,
        tree,
        remove,
        rollout,
        terms,
    } = request;
    let wait = !terms.no_wait;
    let accepts_other_files = exact == Some(false);
    let mut terms = Terms { rollback, rollout, accepts_other_files, ..change_terms(&call, terms) };
    let daemon = call.server.daemon;

    if rollback && !wait {
        return Err(usage(
            "`rollback` cannot be combined with `no_wait`, because a rollback depends on the result",
        ));
    }

    let operation = match (undo, remove) {
        (false, _) if tree.is_some() => return Err(usage("`tree` needs `undo`")),
        (false, _) if exact.is_some() => return Err(usage("`exact` needs `undo`")),
        (false, None) if save && !vars.is_empty() && unset.is_empty() => {
            let runtime = daemon.handle();
            if let Err(failure) =
                runtime.saver().check_saving_variables(file.as_deref(), &vars, &terms.who).await
            {
                if !terms.dry {
                    runtime.changes().note_refused_apply(file).await;
                }
                return Err(failure);
            }
            terms.save.clone_from(&vars);
            terms.saving =
                vars.iter().map(|(name, value)| (name.clone(), Some(value.clone()))).collect();
            Operation::Wanted(Wanted::File(file, vars))
        }
        (false, None) if !unset.is_empty() && vars.is_empty() && !save && !rollback => {
            // The saved values must be removed even if the client disconnects.
            let runtime = daemon.handle();
            let own = terms.clone();
            let unsetting = spawn(async move {
                runtime
                    .saver()
                    .unset_variables(runtime.changes(), file.as_deref(), &unset, own)
                    .await
            });
            let following = unsetting.await.map_err(|_| Refused::Closed)??;
            return respond(daemon, following, terms, wait).await;
        }
        _ if save || !unset.is_empty() => {
            return Err(usage(
                "`save` needs a variable to save, and `unset` cannot be combined with other changes",
            ));
        }
        (false, None) => Operation::Wanted(Wanted::File(file, vars)),
        (true, None) if !rollback => match tree {
            Some(tree) if daemon.has_revisions(&tree) => Operation::Undo(tree),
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

pub(super) async fn set(call: Call, request: requests::Set) -> Result<Response, Failure> {
    let path = resolve_one(&call.server.daemon, &request.path)?;
    let set = Set { path, values: request.values, save: request.save };
    let wait = !request.terms.no_wait;
    let terms = change_terms(&call, request.terms);
    submit(call.server.daemon, Operation::Wanted(Wanted::Set(set)), terms, wait).await
}

fn check_removal(daemon: &Backend, tree: &str) -> Result<(), Failure> {
    let plans = daemon.heads();
    let refuse = |why: &str, hint: String| {
        Err(Failure::usage(format!("cannot remove {tree}: {why}")).hint(hint))
    };
    match plans.iter().find(|plan| *plan.tree.id == *tree) {
        None => {
            let ids: Vec<&str> = plans.iter().map(|plan| &*plan.tree.id).collect();
            refuse(
                "this daemon has no such tree",
                format!("name one of its trees: {}", ids.join(", ")),
            )
        }
        Some(_) if plans.len() == 1 => refuse(
            "it is the daemon's only tree",
            format!("stop the daemon with woodward shutdown {tree}"),
        ),
        Some(plan) if plan.failover.is_some() || plan.pacemaker.is_some() => {
            refuse("it has [failover]", "restart woodward without this tree's file".to_owned())
        }
        Some(_) => Ok(()),
    }
}

async fn submit(
    daemon: Backend,
    operation: Operation,
    terms: Terms,
    wait: bool,
) -> Result<Response, Failure> {
    // The variables of a client that does not wait are saved by its response.
    let save = if wait { terms.save.clone() } else { Vec::new() };
    let following = daemon.changes().submit(operation, Terms { save, ..terms.clone() });
    respond(daemon, following, terms, wait).await
}
