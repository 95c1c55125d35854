//! Tasks that are blocking functions.

use std::sync::Arc;

use super::child::{Child, Routine};
use super::{Builder, Context, Outcome, Task};

impl Child<Routine> {
    /// Creates a task that runs a blocking function on a thread of its own, such as a loop around a
    /// vendor's driver. `body` is called on a new thread at each start. `Ok` is a normal exit,
    /// and an error or a panic is a crash.
    ///
    /// The function notices a stop through [`Context::is_stopping`] or [`Context::wait_for_stop`].
    /// It reports with [`Context::ready`], [`Context::alive`] and [`Context::status`], like any
    /// task.
    ///
    /// A thread cannot be killed. If it has not returned two seconds after its
    /// [shutdown timeout](Child::shutdown), it is abandoned with a `blocked` event. Two runs never
    /// overlap: the next start waits five seconds for that thread, and from then on starts
    /// fail, which counts toward the restart limit. An abandoned thread does not keep the
    /// program from exiting.
    ///
    /// Only the program's exit ends an abandoned thread, so exit instead of starting a new tree.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::{Builder, Supervisor, Task};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let encoder = Task::thread("encoder", |task| {
    ///     let _device = std::fs::File::open("/dev/zero")?;
    ///     task.ready();
    ///     while !task.wait_for_stop(Duration::from_millis(100)) {
    ///         task.alive(); // Read the device here.
    ///     }
    ///     Ok(())
    /// });
    /// let minute = Duration::from_secs(60);
    /// let tree = Supervisor::new("site").child(encoder.notifies(minute).watchdog(minute));
    /// let running = Builder::new(tree).start().await?;
    /// assert!(running.ready().await);
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn thread(
        id: impl Into<String>,
        body: impl Fn(Context) -> Outcome + Send + Sync + 'static,
    ) -> Task {
        let body = Arc::new(body);
        Task::new(id, move |task| run(task, body.clone()))
    }
}

impl Builder {
    /// Supplies a blocking function for a `kind = "task"` child of a tree file. It behaves as
    /// described for [`Task::thread`].
    ///
    /// # Examples
    /// ```no_run
    /// use std::time::Duration;
    /// use woodward::embed::Builder;
    ///
    /// let builder = Builder::read("site.toml")?.thread("encoder", |task| {
    ///     task.wait_for_stop(Duration::MAX);
    ///     Ok(())
    /// });
    /// # Ok::<(), woodward::embed::ReadError>(())
    /// ```
    pub fn thread(
        self,
        child: impl Into<String>,
        body: impl Fn(Context) -> Outcome + Send + Sync + 'static,
    ) -> Builder {
        let body = Arc::new(body);
        self.task(child, move |task| run(task, body.clone()))
    }
}

async fn run(
    task: Context,
    body: Arc<impl Fn(Context) -> Outcome + Send + Sync + 'static>,
) -> Outcome {
    task.0.clean_up_on_thread();
    let context = task.clone();
    task.blocking(move || body(context)).await?
}
