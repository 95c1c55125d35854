//! Futures that a task spawns, and that belong to its run.

use tokio::task::AbortHandle;

use super::Context;
use crate::util::task::{Boxed, boxed};

impl Context {
    /// Spawns a subtask, such as a timer or the handler of a connection. Use it instead of
    /// `tokio::spawn`, whose tasks survive a restart and whose panics go unnoticed.
    ///
    /// The subtask is dropped at its next `.await` when this run of the task exits, and the next
    /// run waits for that. If it panics, the task is killed and has crashed. A task that is
    /// already stopping can finish its cleanup first. The returned handle cancels the subtask
    /// earlier.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::Task;
    ///
    /// let dome = Task::new("dome", |task| async move {
    ///     task.spawn(async {
    ///         loop {
    ///             println!("reading the rain sensor");
    ///             tokio::time::sleep(Duration::from_secs(1)).await;
    ///         }
    ///     });
    ///     task.stopped().await;
    ///     Ok(())
    /// });
    /// ```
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
