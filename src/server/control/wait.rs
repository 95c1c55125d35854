//! `GET /v1/up` and `GET /v1/wait`: whether children are up now, and the verdict on their start.

use std::time::Duration;

use woodward_host::os::clock;
use woodward_host::record::format::is_within;
use woodward_host::record::state::{ChildState, Moment};
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::task::spawn;
use woodward_runtime::verdict::{
    Announcer, Goal, Judge, Phase, Proof, Retries, Unmet, Uptimes, Verdict, is_up,
};

use super::api::{Step, Up, requests};
use super::follow;
use super::server::{Call, Response, resolve_one_or_all};

/// How long a child may be down before waiting is pointless. An operator may be starting it right
/// now.
const GRACE: Duration = Duration::from_millis(500);

/// Returns the judge for a client that waits until everything at and below `top` is up.
pub fn judge(top: &str, uptimes: Uptimes, retries_within: Duration) -> Judge {
    let horizon = u64::try_from(retries_within.as_millis()).unwrap_or(u64::MAX);
    let retries = Retries::Until(clock::wall().saturating_add(horizon));
    Judge::new(Goal { grace: GRACE, ..Goal::all_up(top, uptimes, retries) }, Phase::CarriedOut)
}

/// Returns the error for that client.
pub fn problem(unmet: &Unmet) -> Failure {
    Failure::new(Code::Failed, format!("not everything is up: {}", unmet.describe("")))
        .hint(unmet.hint())
}

pub(super) async fn up(Call { server, .. }: Call, request: requests::Up) -> Result<Up, Failure> {
    let daemon = server.daemon;
    let top = resolve_one_or_all(&daemon, &request.path)?;

    let now = Moment::now();
    let is_missing = |child: &ChildState| {
        // Only a service that has failed needs its `min_uptime`, which takes time to look up.
        let has_failed = child.limit.is_some_and(|limit| limit.used > 0);
        let plan = if has_failed { daemon.plan_excerpt(&child.path) } else { None };
        !is_up(child, &Uptimes::new(Proof::Readiness, plan.as_ref().map(|plan| &plan.tree)), now)
    };

    let mut children = daemon.states_around(&top);
    children.retain(|child| is_within(&child.path, &top));
    let exists = !children.is_empty();
    let mut missing: Vec<String> =
        children.into_iter().filter(is_missing).map(|child| child.path).collect();

    if !exists && top.is_empty() {
        missing.extend(daemon.heads().iter().map(|plan| plan.name().to_owned()));
    } else if !exists {
        missing.push(top);
    }
    Ok(Up { up: missing.is_empty(), missing })
}

pub(super) async fn wait(
    Call { server, .. }: Call,
    request: requests::Wait,
) -> Result<Response, Failure> {
    let proof = if request.ready_only { Proof::Readiness } else { Proof::Uptime };
    let daemon = server.daemon;
    let top = resolve_one_or_all(&daemon, &request.path)?;

    let mut judge =
        judge(&top, daemon.uptimes(proof, &top), request.retries_within.unwrap_or_default());
    let (sender, response) = follow::json_lines_response();
    spawn(async move {
        let mut announcer = Announcer::start();
        let (path, problem) = loop {
            let (awaited, mut wake) = match daemon.assess(&mut judge, &top).await {
                (Verdict::Met, _) => break (top.clone(), None),
                (Verdict::Failed(unmet), _) => {
                    break (unmet.child.path.clone(), Some(problem(&unmet)));
                }
                (Verdict::Pending { awaited, .. }, wake) => (awaited, wake),
            };

            if let Some(event) = announcer.event(&top, &awaited, &mut wake) {
                // A client that has disconnected is noticed below.
                let _ = sender.send(follow::json_line(&Step::Fact(event))).await;
            }
            tokio::select! {
                () = daemon.sleep(wake) => {}
                () = sender.closed() => return,
            }
        };

        if path.is_empty() && proof == Proof::Uptime {
            daemon.changes().wait_for_first_revisions().await;
        }

        // A client that has disconnected is not an error.
        let _ = sender.send(follow::json_line(&Step::outcome(path, problem))).await;
    });
    Ok(response)
}
