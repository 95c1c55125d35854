//! `POST /v1/attach` and `POST /v1/exec`, which switch a connection to the stream.

use http::{HeaderValue, StatusCode, header};
use woodward_model::util::report::Failure;
use woodward_model::util::task::spawn;

use super::PROTOCOL;
use super::server::{Action, Session};
use crate::control::api::requests::{Attach, Exec, Requester};
use crate::control::server::{Call, Response, resolve_one};

pub(in crate::control) async fn attach(call: Call, request: Attach) -> Result<Response, Failure> {
    upgrade(call, Action::Attach, &request.path, request.requester)
}

pub(in crate::control) async fn exec(call: Call, request: Exec) -> Result<Response, Failure> {
    upgrade(call, Action::Exec, &request.path, request.requester)
}

fn upgrade(
    Call { server, peer, head }: Call,
    action: Action,
    asked: &str,
    requester: Requester,
) -> Result<Response, Failure> {
    let path = resolve_one(&server.daemon, asked)?;
    if head.headers.get(header::UPGRADE).is_none_or(|protocol| protocol != PROTOCOL) {
        let why = "the request does not upgrade the connection";
        let hint =
            format!("send the header Upgrade: {PROTOCOL}, or use woodward attach or woodward exec");
        let error = format!("cannot handle {}: {why}", head.uri.path());
        return Err(Failure::usage(error).hint(hint));
    }

    // In the full build, a member of the socket group can apply a tree file, and can therefore run
    // any command already. The small build has no `apply`, so there these endpoints would grant
    // a new privilege.
    let is_trusted = cfg!(feature = "full") || peer.is_owner_or_root();
    let who = peer.requester(requester);
    let session = Session { handle: server.daemon.handle(), action, path, who, is_trusted };
    let upgraded = hyper::upgrade::on(http::Request::from_parts(head, ()));
    spawn(async move {
        // The upgrade fails if the client has disconnected.
        if let Ok(connection) = upgraded.await {
            session.serve(connection).await;
        }
    });

    let mut response = Response::new(Vec::new().into());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    response.headers_mut().insert(header::UPGRADE, HeaderValue::from_static(PROTOCOL));
    Ok(response)
}
