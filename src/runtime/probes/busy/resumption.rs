//! Continues the operations that were waiting when the previous daemon exited.

use tokio::sync::oneshot;
use woodward_engine::Verb;
use woodward_model::util::task::spawn;

use super::{Interruption, Operation, Request, cancelled};
use crate::Handle;
use crate::dispatcher::inbox::Input;

impl Handle {
    /// Requests the operations again, which keep their IDs and deadlines. The engine and the
    /// cluster repeat their own operations.
    pub(crate) async fn resume_deferred(self) {
        let (answer, restored) = oneshot::channel();
        self.inbox.post(Input::Busy(Box::new(Request::Restored(answer))));

        for (id, interruption) in restored.await.unwrap_or_default() {
            match interruption.operation {
                Operation::Restart { .. } | Operation::Stop { .. } => {
                    spawn(self.clone().resume_request(id, interruption));
                }
                Operation::Apply { change: Some(change), .. } => {
                    self.changes().resubmit(id, change, interruption.who)
                }
                _ => {}
            }
        }
    }

    async fn resume_request(self, id: String, interruption: Interruption) {
        let mut deferral = self.defer_with_id(interruption.clone(), false, Some(id.clone()));
        if deferral.over().await.is_err() {
            return;
        }

        let path = &interruption.path;
        let who = interruption.who.clone();
        let verb = match interruption.operation {
            Operation::Restart { only } => Verb::Restart { only },
            Operation::Stop { save: false } => Verb::Stop { with_dependents: false },
            _ => {
                if let Err(failure) = self.saver.stop_and_save(path, who).await {
                    self.record.fact(cancelled(&id, &interruption, &failure.message));
                }
                return;
            }
        };
        // A client that reconnects judges the outcome by the state of the services.
        let _ = self.request(path, verb, who).await;
    }
}
