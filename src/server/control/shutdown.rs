//! `POST /v1/shutdown`: stops all services in order, then the daemon. Events
//! are streamed as they happen, until the daemon exits.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::mpsc::Sender;
use woodward_host::record::events::fact::FactLine;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::task::spawn;
use woodward_runtime::Who;
use woodward_runtime::probes::busy::{Cancellation, Deferral, Interruption, Operation, Update};

use super::api::{Step, requests};
use super::follow;
use super::server::{Call, Response, ServerState};

pub(super) async fn shut_down(
    call: Call,
    request: requests::Shutdown,
) -> Result<Response, Failure> {
    let requests::Shutdown { when_idle, wait_id, requester } = request;
    let who = call.peer.requester(requester);
    let is_attached = !call.keeps_waiting();
    let server = call.server;

    if server.upgrades.is_none() {
        let problem = Failure::usage("cannot shut down: woodward is embedded in another program");
        return Err(problem.hint("stop that program, or stop services with woodward stop PATH"));
    }

    let (sender, response) = follow::json_lines_response();
    if !when_idle {
        let facts = begin(&server, who).await?;
        spawn(async move { stream(facts, &sender).await });
        return Ok(response);
    }

    let runtime = server.daemon.handle();
    let path =
        runtime.plan_headers().first().map(|plan| plan.tree.id.to_string()).unwrap_or_default();
    let interruption =
        Interruption { operation: Operation::Shutdown, path: path.clone(), who: who.clone() };
    let mut deferral = runtime.defer_with_id(interruption, false, wait_id);
    spawn(async move {
        let begun = match wait_until_idle(&mut deferral, &sender, is_attached).await {
            Ok(()) => begin(&server, who).await,
            Err(problem) => Err(problem),
        };

        match begun {
            Ok(facts) => {
                stream(facts, &sender).await;
                drop(sender);
                // The services must stay drained until the daemon exits, even if the client has
                // left.
                std::future::pending().await
            }
            Err(problem) => {
                let outcome = Step::outcome(path, Some(problem));
                let _ = sender.send(follow::json_line(&outcome)).await;
            }
        }
    });
    Ok(response)
}

/// Streams the events of the wait until it is over. If the wait `is_attached`, a disconnect cancels
/// it.
async fn wait_until_idle(
    deferral: &mut Deferral,
    sender: &Sender<Bytes>,
    is_attached: bool,
) -> Result<(), Failure> {
    let cancelled = |why: &str| Failure::new(Code::Failed, format!("cannot shut down: {why}"));

    loop {
        let update = tokio::select! {
            update = deferral.next() => update,
            () = sender.closed(), if is_attached => return Err(cancelled("its client has disconnected")),
        };
        match update {
            Update::Event(event) => {
                let _ = sender.send(follow::json_line(&Step::Fact(event))).await;
            }
            Update::Over(Err(Cancellation::Because(why))) => return Err(cancelled(&why)),
            // Another shutdown may have begun meanwhile, which is what this one was waiting to do.
            Update::Over(Ok(()) | Err(Cancellation::Stopping)) => return Ok(()),
        }
    }
}

/// Begins the shutdown, and returns its events.
async fn begin(server: &ServerState, who: Who) -> Result<Receiver<Arc<FactLine>>, Failure> {
    if let Some(own_unit) = &server.own_unit {
        own_unit.prepare_shutdown().await.map_err(|(unit, why)| {
            let message = format!(
                "systemd would restart {unit}, and does not allow this daemon to stop that unit: {why}"
            );
            Failure::new(Code::NotPermitted, format!("cannot shut down: {message}"))
                .hint(unit.command("stop"))
        })?;
    }

    let facts = server.daemon.follow_facts();
    // A cluster node hands its failover groups over before it stops anything.
    let who = if server.cluster.is_some() { None } else { Some(who) };
    server.daemon.end(who);
    Ok(facts)
}

async fn stream(mut facts: Receiver<Arc<FactLine>>, sender: &Sender<Bytes>) {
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
}
