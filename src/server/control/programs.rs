//! `/v1/programs`: the groups of a `supervisord.conf` that runs without an import, for
//! `supervisorctl`.

use woodward_model::util::report::Failure;
use woodward_model::util::task::spawn;
use woodward_runtime::apply::Refused;
use woodward_runtime::supervisord::programs::GroupChange;

use super::api::requests::ProgramsAction;
use super::api::{Listing, requests};
use super::server::{Call, run_blocking};

pub(super) async fn list(
    Call { server, peer, .. }: Call,
    request: requests::Programs,
) -> Result<Vec<Listing>, Failure> {
    let tree = request.tree.or_else(|| peer.only_tree());
    let from_file = request.from_file;
    let groups = server.daemon.program_groups();
    let listings = run_blocking(move || groups.list(tree.as_deref(), from_file)).await;
    listings.map_err(Failure::from)
}

pub(super) async fn change(
    Call { server, peer, .. }: Call,
    request: requests::ChangePrograms,
) -> Result<bool, Failure> {
    let requests::ChangePrograms { tree, action, requester } = request;
    let who = peer.requester(requester);

    let groups = server.daemon.program_groups();
    let result = match action {
        ProgramsAction::Add(group) => groups.change(&tree, GroupChange::Add(group), who).await,
        ProgramsAction::Remove(group) => {
            groups.change(&tree, GroupChange::Remove(Some(group)), who).await
        }
        // The programs must start again even if the client disconnects while they are stopping.
        ProgramsAction::Reload => match groups.reload(tree, who).await {
            Ok(reload) => spawn(reload).await.map_err(|_| Refused::Closed)?,
            Err(refusal) => Err(refusal),
        },
        ProgramsAction::Shutdown if peer.only_tree().is_some() && groups.has_other_trees(&tree) => {
            groups.change(&tree, GroupChange::Remove(None), who).await
        }
        ProgramsAction::Shutdown => {
            server.daemon.end(Some(who));
            Ok(())
        }
    };

    result?;
    Ok(true)
}
