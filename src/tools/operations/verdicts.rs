//! Gets the verdict on a start from the daemons. For a daemon that is too old to give one, the same
//! judge runs in this process.

use std::borrow::Cow;
use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::mpsc::{self, Sender};
use tokio::time::{sleep, timeout};

use super::wait::WaitMonitor;
use crate::control::client::{Client, Endpoint, routes};
use crate::control::message::{ApiError, Step};
use crate::control::target::invalid_response;
use crate::control::wait;
use crate::record::analysis::condition::Report;
use crate::record::state::{ChildState, Moment, Wanted};
use crate::record::view::{Kind, State};
use crate::runtime::verdict::{Proof, Uptimes, Verdict, is_below_any};
use crate::util::report::Code;
use crate::util::task::spawn;

/// How often things are checked that nothing announces, such as the status of an older daemon.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How a start is judged.
#[derive(Clone, Copy)]
pub(crate) struct Terms {
    pub proof: Proof,
    /// Retries of parked services and ends of holds are awaited if they are due within this time.
    pub retries_within: Duration,
}

/// How the wait for the verdicts has ended.
pub(crate) enum Waited {
    Met,
    /// The child at this path will not come up.
    Failed(String, ApiError),
    Interrupted,
}

/// Waits until every path is up in its daemon, one of them has failed, or `is_over` returns true.
pub(crate) fn wait(
    client: &Client,
    asked: &[(&Endpoint, String)],
    terms: Terms,
    monitor: Option<&WaitMonitor>,
    mut is_over: impl FnMut() -> bool,
) -> Result<Waited, ApiError> {
    let (sender, mut lines) = mpsc::channel(16);
    client.wait(async move {
        for (endpoint, path) in asked {
            spawn(follow(endpoint.socket.clone(), path.clone(), terms, sender.clone()));
        }
    });

    let mut unanswered = asked.len();
    while unanswered > 0 {
        if let Ok(line) = client.wait(async { timeout(CHECK_INTERVAL, lines.recv()).await }) {
            let lost = || {
                ApiError::with_code(
                    Code::TryAgain,
                    "cannot wait: lost the connection to the daemon",
                )
            };
            let text = line.ok_or_else(lost)??;
            match serde_json::from_str(&text).map_err(|error| invalid_response(&error))? {
                Step::Outcome { path, problem: Some(problem), .. } => {
                    return Ok(Waited::Failed(path, problem));
                }
                Step::Outcome { .. } => unanswered -= 1,
                step => {
                    if let Some(monitor) = monitor {
                        monitor.note(&step);
                    }
                }
            }
        }

        if unanswered > 0 && is_over() {
            return Ok(Waited::Interrupted);
        }
    }
    Ok(Waited::Met)
}

/// Sends the lines of `/v1/wait` for one path, which may be empty.
async fn follow(
    socket: PathBuf,
    path: String,
    terms: Terms,
    lines: Sender<Result<String, ApiError>>,
) {
    let route = routes::wait(&path, terms.retries_within)
        .flag("ready_only", terms.proof == Proof::Readiness);

    // The full build of an older release refuses the request with the first code, and the small
    // build with the second.
    let refusals = [Code::Usage.number(), Code::Failed.number()];
    let last = match route.forward(&socket, &lines).await {
        Ok(()) => return,
        Err(problem) if refusals.contains(&problem.code) => judge_here(&socket, path, terms).await,
        Err(problem) => Err(problem),
    };

    // The receiver is dropped after the first failure.
    let _ = lines.send(last.map(|outcome| serde_json::json!(outcome).to_string())).await;
}

/// Judges the status of an older daemon, which does not show `min_uptime`.
async fn judge_here(socket: &Path, path: String, terms: Terms) -> Result<Step, ApiError> {
    let mut judge = wait::judge(&path, Uptimes::new(terms.proof, []), terms.retries_within);
    let (path, problem) = loop {
        let now = Moment::now();
        let report = routes::status("").call(socket).await?;
        match judge.assess(older_records(report).into_iter().map(Cow::Owned), now) {
            Verdict::Met => break (path, None),
            Verdict::Failed(unmet) => {
                break (unmet.child.path.clone(), Some(wait::problem(&unmet)));
            }
            Verdict::Pending { .. } => {}
        }
        sleep(CHECK_INTERVAL).await;
    };
    Ok(Step::Outcome { path, row: None, problem, lines: Vec::new() })
}

/// Returns the records of an older daemon. It does not show restart types, so a normal exit counts
/// as a completion only if a running supervisor without a hold has left the service down.
pub(super) fn older_records(report: Report) -> Vec<ChildState> {
    let mut records = report.rows;
    let mut without_restarts = HashSet::new();

    for child in &mut records {
        let is_inactive =
            child.kind == Kind::Supervisor && !matches!(child.state, State::Up | State::Starting);
        if is_inactive || child.held.is_some() {
            without_restarts.insert(child.path.clone());
        }
        if child.has_exited_normally() && is_below_any(&child.path, &without_restarts) {
            child.wanted = Wanted::Running;
        }
    }
    records
}
