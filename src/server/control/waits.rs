//! The endpoints that list, end and follow the waits for busy services.

use woodward_host::record::waits::{OpenWait, WaitKind};
use woodward_model::util::report::{Code, Failure};
use woodward_runtime::probes::busy::Decision;

use super::api::requests;
use super::commands::follow_wait;
use super::revisions::respond;
use super::server::{Call, Response};

pub(super) async fn list(
    Call { server, .. }: Call,
    request: requests::Waits,
) -> Result<Vec<OpenWait>, Failure> {
    let runtime = server.daemon.handle();
    Ok(match request.id {
        Some(id) => vec![runtime.find_wait(&id)?],
        None => runtime.open_waits(),
    })
}

pub(super) async fn cancel(
    Call { server, peer, .. }: Call,
    request: requests::CancelWait,
) -> Result<OpenWait, Failure> {
    let who = peer.requester(request.requester);
    let reason = who.text.map(|text| format!(" ({text})")).unwrap_or_default();
    let decision = Decision::Cancel(format!("it was cancelled by {}{reason}", who.by));

    let runtime = server.daemon.handle();
    runtime.end_wait(&request.id, decision).await
}

pub(super) async fn go_ahead(
    Call { server, peer, .. }: Call,
    request: requests::SkipWait,
) -> Result<OpenWait, Failure> {
    let who = peer.requester(request.requester);
    let runtime = server.daemon.handle();
    runtime.end_wait(&request.id, Decision::GoAhead(who)).await
}

pub(super) async fn follow(
    Call { server, .. }: Call,
    request: requests::FollowWait,
) -> Result<Response, Failure> {
    let id = request.id;
    let runtime = server.daemon.handle();
    let wait = runtime.find_wait(&id)?;

    if matches!(wait.kind, WaitKind::Restart | WaitKind::Stop) {
        return Ok(follow_wait(server.daemon, wait));
    }
    if let Some((following, terms)) = runtime.changes().take_resumed(&id) {
        return respond(server.daemon, following, terms, true).await;
    }

    let why = wait.error.as_deref().unwrap_or("this daemon does not have its response");
    Err(Failure::new(Code::TryAgain, format!("cannot get the result of {}: {why}", wait.operation))
        .hint("check the result with woodward status and woodward revisions"))
}
