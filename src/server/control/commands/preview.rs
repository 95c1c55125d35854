//! `GET /v1/refusal`: reports why a stop or a restart would be refused now, for `--dry-run`.

use http::StatusCode;
use woodward_engine::Verb;
use woodward_model::util::report::Failure;
use woodward_runtime::Who;

use super::{ChildCommand, refusal};
use crate::control::api::{Command, Prediction, requests};
use crate::control::backend::Backend;
use crate::control::server::{Call, Response, json, resolve_one};

pub(in crate::control) async fn refusal(
    Call { server, peer, .. }: Call,
    request: requests::Refusal,
) -> Result<Response, Failure> {
    let daemon = server.daemon;
    let command = ChildCommand::of(&request.of, &daemon)?;
    let path = resolve_one(&daemon, &request.of.path)?;
    let problem =
        predict(&daemon, &command, &path, &peer.requester(requests::Requester::default())).await;
    Ok(json(StatusCode::OK, &serde_json::json!(Prediction { path, problem })))
}

async fn predict(
    daemon: &Backend,
    command: &ChildCommand,
    path: &str,
    who: &Who,
) -> Option<Failure> {
    let impact = command.impact(daemon, path).await;
    if let Some(problem) = command.refusal(daemon, path, daemon.plan_of(path).as_deref(), &impact) {
        return Some(problem);
    }

    match command {
        ChildCommand::SavedStop => daemon.saver().check_saving_stop(path, who).await.err(),
        ChildCommand::Engine(_, Verb::Restart { .. }) => {
            let rows = daemon.states_around("");
            match impact.refusal {
                Some(kind) => Some(refusal::of_engine(Command::Restart, path, kind, None, &rows)),
                None => refusal::of_blocked(Command::Restart, path, &impact.starts, &rows),
            }
        }
        _ => None,
    }
}
