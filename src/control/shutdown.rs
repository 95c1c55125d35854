//! `POST /v1/shutdown`: stops all services in order, then the daemon. Events are streamed as they happen,
//! until the daemon exits.

use axum::extract::{self, ConnectInfo};
use axum::response::Response;
use tokio::sync::broadcast::error::RecvError;

use super::api::DaemonApi;
use super::follow;
use super::message::{Problem, Step};
use super::params::Params;
use super::server::{Peer, ServerState};
use crate::util::report::Code;
use crate::util::task::spawn;

pub(super) async fn shut_down<H: DaemonApi>(
    extract::State(server): extract::State<ServerState<H>>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    mut params: Params,
) -> Result<Response, Problem> {
    let who = peer.requester(&mut params);
    params.finish()?;

    if server.upgrades.is_none() {
        let problem =
            Problem::with_code(Code::Usage, "cannot shut down: woodward is embedded in another program");
        return Err(problem.hint("stop that program, or stop services with woodward stop PATH"));
    }
    if let Some(own_unit) = &server.own_unit {
        own_unit.prepare_shutdown().await.map_err(|(unit, why)| {
            let message = format!(
                "systemd would restart {unit}, and does not allow this daemon to stop that unit: {why}"
            );
            Problem::with_code(Code::NotPermitted, format!("cannot shut down: {message}"))
                .hint(unit.command("stop"))
        })?;
    }

    let mut facts = server.daemon.follow_facts();
    // A cluster node hands its failover groups over before it stops anything.
    server.daemon.end(Some(who).filter(|_| server.cluster.is_none()));

    let (sender, response) = follow::json_lines_response();
    spawn(async move {
        loop {
            let step = match facts.recv().await {
                Ok(fact) => Step::Fact((*fact).clone()),
                Err(RecvError::Lagged(count)) => Step::skipped(count),
                Err(RecvError::Closed) => return,
            };
            // If the client disconnects, the stream ends but the shutdown continues.
            if sender.send(follow::json_line(&step)).await.is_err() {
                return;
            }
        }
    });
    Ok(response)
}
