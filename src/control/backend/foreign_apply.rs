//! Applies a change through the released [`DaemonApi`] alone, for programs that implement it
//! themselves.

use std::collections::HashMap;

use woodward_engine::Reply;

use crate::control::api::DaemonApi;
use crate::runtime::apply::{Operation, Refused, Wanted};
use crate::runtime::changes::{Following, Outcome, Terms, Update};
use crate::util::report::{Code, Failure};
use crate::util::task::spawn;

/// Passes a request to another implementation of the released [`DaemonApi`], which has no
/// revisions.
pub(super) async fn submit(
    daemon: &impl DaemonApi,
    operation: Operation,
    terms: Terms,
) -> Result<Following, Refused> {
    let Terms { dry, who, expect, rollback, .. } = terms;
    let facts = Some(daemon.follow_facts());
    let reloads = match operation {
        _ if !expect.is_empty() => return Err(Refused::Closed),
        Operation::Wanted(Wanted::File(file, vars)) => {
            daemon.apply(file, vars, dry, who.clone()).await?
        }
        Operation::Wanted(wanted) => daemon.change(wanted, dry, who.clone()).await?,
        Operation::Remove(tree) => daemon.remove_tree(tree, dry, who.clone()).await?,
        _ => return Err(Refused::Closed),
    };

    let (follower, following) = Following::new();
    let forecasts = reloads.iter().map(|reload| reload.forecast.clone()).collect();
    // The follower is dropped only if the client has disconnected.
    let _ = follower.send(Update::Switched {
        waits: Vec::new(),
        forecasts,
        revisions: HashMap::new(),
        events: Vec::new(),
        facts,
    });

    let daemon = daemon.clone();
    spawn(async move {
        let mut outcomes = Vec::new();
        for (tree, done) in
            reloads.into_iter().filter_map(|reload| Some((reload.forecast.tree, reload.done?)))
        {
            let failure = match done.await {
                Ok(Reply::Error(kind)) => Some(Failure::new(
                    Code::Failed,
                    format!("cannot apply {tree}: {}", kind.clause()),
                )),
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
