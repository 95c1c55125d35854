//! Futures that a task spawns, and that belong to its run.

use tokio::task::AbortHandle;
use woodward_model::util::task::{Boxed, boxed};

use super::Context;

impl Context {
    /// Spawns a subtask, such as a timer or the handler of a connection.
    pub fn spawn(&self, subtask: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        self.spawn_boxed(boxed(subtask))
    }

    fn spawn_boxed(&self, subtask: Boxed<()>) -> AbortHandle {
        let task = self.clone();
        let helper = self.run.add_helper();

        let supervised = async move {
            let _helper = helper;
            let subtask = task.supervise(async move {
                subtask.await;
                Ok::<(), String>(())
            });
            tokio::select! {
                biased;
                () = task.run.until(|state| !state.has_future) => {}
                result = subtask => if let Err(why) = result {
                    task.run.fail(format!("a subtask {why}"));
                },
            }
        };
        self.runtime.spawn(boxed(supervised)).abort_handle()
    }
}
