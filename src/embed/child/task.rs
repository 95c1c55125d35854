//! The options of a [`Task`].

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use woodward_engine::spec::Shutdown;
use woodward_model::plan::{Output, Probe, WorkerPlan};
use woodward_runtime::embedding::task::{Body, Outcome};

use super::{Child, Routine, Task, Work};
use crate::embed::Context;

impl Child<Routine> {
    /// Creates a task. `body` is called at each start to create a new future. `Ok` is a normal
    /// exit, and an error or a panic is a crash.
    ///
    /// When the task is to stop, [`Context::stopped`] resolves. If the task is still running after
    /// its [shutdown timeout](Child::shutdown), its future is dropped at the next `.await`. A
    /// task that blocks its thread cannot be dropped, and is abandoned instead. Use
    /// [`Task::thread`] or [`Context::blocking`] for blocking calls.
    ///
    /// While a task blocks, services are still supervised. On a `current_thread` runtime, all other
    /// tasks, actors and checks are blocked too. Their watchdogs still expire, because those tasks
    /// have really stopped working.
    ///
    /// Tasks need the runtime to be running, even those with a thread of their own. If a
    /// synchronous `main` calls `block_on` on a `current_thread` runtime only now and then, a
    /// failed task stays up until the next call. Use a multi-threaded runtime for such a program.
    ///
    /// The functions of a task or a check are dropped on a thread of their own, so a `Drop` that is
    /// slow or panics affects no other child. [`finish`](crate::embed::Running::finish) waits up to
    /// a minute for it.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Builder, Supervisor, Task};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let guider = Task::new("guider", |task| async move {
    ///     task.stopped().await;
    ///     Ok(())
    /// });
    /// let running = Builder::new(Supervisor::new("site").child(guider)).start().await?;
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn new<F>(
        id: impl Into<String>,
        body: impl Fn(Context) -> F + Send + Sync + 'static,
    ) -> Task
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        let plan = WorkerPlan { task: true, output: Output::Null, ..WorkerPlan::default() };
        let work = Box::new(Work { plan, ..Work::default() });
        Child::with_kind(
            id,
            Routine { body: box_body(body), work },
            Shutdown::Time(Duration::from_secs(5)),
        )
    }

    /// Like [`Task::new`], for a function with its own error type, such as `anyhow::Error` or
    /// [`std::io::Error`]. The error's sources are kept.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Context, Task};
    ///
    /// async fn guide(task: Context) -> std::io::Result<()> {
    ///     let _socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await?;
    ///     task.stopped().await;
    ///     Ok(())
    /// }
    /// let guider = Task::from_fn("guider", guide);
    /// ```
    pub fn from_fn<F, E>(
        id: impl Into<String>,
        body: impl Fn(Context) -> F + Send + Sync + 'static,
    ) -> Task
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>> + 'static,
    {
        Task::new(id, move |context| to_outcome(body(context)))
    }

    /// Makes the task ready only when it calls [`Context::ready`], which it must do `within` this
    /// time. By default, a task is ready as soon as it has started.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::{Builder, Supervisor, Task};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let camera = Task::new("camera", |task| async move {
    ///     // Cool the sensor down here.
    ///     task.ready();
    ///     task.stopped().await;
    ///     Ok(())
    /// });
    /// let tree = Supervisor::new("site").child(camera.notifies(Duration::from_secs(600)));
    /// let running = Builder::new(tree).start().await?;
    /// assert!(running.ready().await);
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn notifies(self, within: Duration) -> Task {
        self.ready(Probe::Notify, within)
    }
}

/// Boxes the error of a task.
pub(in crate::embed) async fn to_outcome<F, E>(task: F) -> Outcome
where
    F: Future<Output = Result<(), E>>,
    E: Into<Box<dyn Error + Send + Sync>>,
{
    task.await.map_err(Into::into)
}

/// Boxes a task function for the dispatcher.
pub(in crate::embed) fn box_body<F>(body: impl Fn(Context) -> F + Send + Sync + 'static) -> Body
where
    F: Future<Output = Outcome> + Send + 'static,
{
    Arc::new(move |context| Box::pin(body(Context(context))))
}
