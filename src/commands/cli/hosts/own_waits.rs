//! Makes Ctrl-C and `--timeout` cancel a wait for busy services under `-H`, as they do on the host
//! itself.
//!
//! The bridge cannot leave that to the command, because a deploy must outlive its client to restore
//! the files.

use tokio::sync::mpsc;
use woodward_model::util::report::Code;
use woodward_server::control::api::{ApiError, requests};
use woodward_server::control::client::call;
use woodward_server::control::hosts::protocol::{Output, Request};

use crate::operations::own_wait::OwnWait;

/// The waits that one command has reported on its standard error.
pub(super) struct OwnWaits {
    by: String,
    is_deploy: bool,
    waits: Vec<OwnWait>,
    has_exited: bool,
}

impl OwnWaits {
    pub(super) fn of(request: &Request) -> OwnWaits {
        let (by, is_deploy) = match request {
            Request::Apply(_, command) | Request::Revert(_, command) => (command.by.clone(), true),
            Request::Run(command) => (command.by.clone(), false),
            _ => (String::new(), false),
        };
        OwnWaits { by, is_deploy, waits: Vec::new(), has_exited: false }
    }

    /// Takes note of an output of the command, and returns what the client gets in its place.
    pub(super) async fn filter(&mut self, output: Output) -> Option<Output> {
        match &output {
            Output::Stderr(line) => {
                if let Ok(wait) = serde_json::from_str(line) {
                    self.waits.push(wait);
                    return None;
                }
            }
            // The bridge enforces the timeout of a deploy.
            Output::Error(problem) if self.is_deploy && problem.code == Code::TryAgain.number() => {
                let was_waiting = self.cancel().await;
                if was_waiting {
                    let error = "cannot apply: timed out waiting for a busy service; the apply was cancelled";
                    let hint = "to interrupt the busy service, repeat the command with --now, or a shutdown without --when-idle";
                    return Some(Output::Error(
                        ApiError::with_code(Code::TryAgain, error).hint(hint),
                    ));
                }
            }
            Output::Exit(_) => self.has_exited = true,
            _ => {}
        }
        Some(output)
    }

    /// If the client has left before the result, cancels the waits, including those that a deploy
    /// begins later.
    pub(super) async fn cancel_if_abandoned(mut self, mut outputs: mpsc::Receiver<Output>) {
        if self.has_exited {
            return;
        }

        self.cancel().await;
        while let Some(output) = outputs.recv().await {
            self.filter(output).await;
            self.cancel().await;
        }
    }

    /// Returns whether an operation was cancelled. The daemon refuses that once the operation has
    /// begun.
    async fn cancel(&mut self) -> bool {
        let mut is_cancelled = false;

        for OwnWait { socket, id } in std::mem::take(&mut self.waits) {
            let requester = requests::Requester { by: Some(self.by.clone()), text: None };
            is_cancelled |= call(&socket, requests::CancelWait { id, requester }).await.is_ok();
        }
        is_cancelled
    }
}
