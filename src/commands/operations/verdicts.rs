//! Gets the verdict on a start from the daemons.

use std::path::PathBuf;
use std::time::Duration;

use tokio::sync::mpsc::{self, Sender};
use tokio::time::timeout;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::task::spawn;
use woodward_runtime::verdict::Proof;
use woodward_server::control::api::{Step, requests};
use woodward_server::control::client::{Client, Endpoint, forward};
use woodward_server::control::target::invalid_response;

use super::wait::WaitMonitor;

/// How often things are checked that nothing announces.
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
    Failed(String, Failure),
    Interrupted,
}

/// Waits until every path is up in its daemon, one of them has failed, or `is_over` returns true.
pub(crate) fn wait(
    client: &Client,
    asked: &[(&Endpoint, String)],
    terms: Terms,
    monitor: Option<&WaitMonitor>,
    mut is_over: impl FnMut() -> bool,
) -> Result<Waited, Failure> {
    let (sender, mut lines) = mpsc::channel(16);
    client.wait(async move {
        for (endpoint, path) in asked {
            spawn(follow(endpoint.socket.clone(), path.clone(), terms, sender.clone()));
        }
    });

    let mut unanswered = asked.len();
    while unanswered > 0 {
        if let Ok(line) = client.wait(async { timeout(CHECK_INTERVAL, lines.recv()).await }) {
            let lost =
                || Failure::new(Code::TryAgain, "cannot wait: lost the connection to the daemon");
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
    lines: Sender<Result<String, Failure>>,
) {
    let request = requests::Wait {
        path,
        retries_within: Some(terms.retries_within),
        ready_only: terms.proof == Proof::Readiness,
    };

    if let Err(problem) = forward(&socket, request, &lines).await {
        // The receiver is dropped after the first failure.
        let _ = lines.send(Err(problem)).await;
    }
}
