//! The handle that a task receives. It wraps that of the runtime, which cannot name a [`Control`].

use std::fmt;
use std::future::Future;
use std::io;
use std::time::Duration;

use tokio::task::AbortHandle;
use woodward_runtime::embedding::task;

use super::Control;

/// The handle that a task receives at each start. The task uses it to learn when to stop, and to
/// report its readiness, liveness and status.
///
/// A task runs in a `tracing` span named `task`, with the fields `path` and `generation`.
#[derive(Clone)]
pub struct Context(pub(super) task::Context);

impl Context {
    /// Returns the full path of this task, such as `site/poller`.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Task;
    /// # use woodward::embed::{AutoShutdown, Builder, Restart, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let poller = Task::new("poller", |task| async move {
    ///     assert_eq!(task.path(), "site/poller");
    ///     Ok(())
    /// });
    /// # let poller = poller.restart(Restart::Transient).significant();
    /// # let tree = Supervisor::new("site").auto_shutdown(AutoShutdown::AnySignificant).child(poller);
    /// # Builder::new(tree).start().await?.finish().await?;
    /// # Ok(()) }
    /// ```
    pub fn path(&self) -> &str {
        self.0.path()
    }

    /// Returns the generation number, which identifies this run of the task and increases with each
    /// start.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Task;
    /// # use woodward::embed::{AutoShutdown, Builder, Restart, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let poller = Task::new("poller", |task| async move {
    ///     println!("writing to frames-{}.fits", task.generation());
    ///     Ok(())
    /// });
    /// # let poller = poller.restart(Restart::Transient).significant();
    /// # let tree = Supervisor::new("site").auto_shutdown(AutoShutdown::AnySignificant).child(poller);
    /// # Builder::new(tree).start().await?.finish().await?;
    /// # Ok(()) }
    /// ```
    pub fn generation(&self) -> u64 {
        self.0.generation()
    }

    /// Returns the value of an argument that was passed to
    /// [`Control::spawn_instance`](super::Control::spawn_instance), or `None` if there is no
    /// argument with this name.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Builder, Strategy, Supervisor, Task};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let camera = Task::new("camera", |task| async move {
    ///     task.status(format!("on port {}", task.argument("port").ok_or("no port given")?));
    ///     task.stopped().await;
    ///     Ok(())
    /// });
    /// let tree = Supervisor::new("cameras").strategy(Strategy::SimpleOneForOne).child(camera);
    /// let running = Builder::new(tree).start().await?;
    /// running.spawn_instance("cameras", &[("port", "7")]).await?;
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn argument(&self, name: &str) -> Option<&str> {
        self.0.argument(name)
    }

    /// Waits until the task is requested to stop. The task must then return within its shutdown
    /// timeout, or its future is dropped. Returning `Ok` after the request is recorded as an
    /// orderly `shutdown`.
    ///
    /// This method is cancel safe, and resolves at once if the request has already been made.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::Task;
    /// # use woodward::embed::{Builder, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let poller = Task::new("poller", |task| async move {
    ///     loop {
    ///         tokio::select! {
    ///             () = tokio::time::sleep(Duration::from_secs(1)) => println!("polling"),
    ///             () = task.stopped() => return Ok(()),
    ///         }
    ///     }
    /// });
    /// # let running = Builder::new(Supervisor::new("site").child(poller)).start().await?;
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub async fn stopped(&self) {
        self.0.stopped().await;
    }

    /// Reports that the task is ready, like `READY=1` in sd_notify. It has an effect only if the
    /// task uses [`notifies`](super::Child::notifies) or `ready.notify`.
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
    pub fn ready(&self) {
        self.0.ready();
    }

    /// Feeds the task's [watchdog](super::Child::watchdog), like `WATCHDOG=1` in sd_notify.
    /// It can be called at any rate.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::Task;
    /// # use woodward::embed::{Builder, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let poller = Task::new("poller", |task| async move {
    ///     loop {
    ///         task.alive();
    ///         tokio::select! {
    ///             () = tokio::time::sleep(Duration::from_secs(1)) => {}
    ///             () = task.stopped() => return Ok(()),
    ///         }
    ///     }
    /// });
    /// let poller = poller.watchdog(Duration::from_secs(30));
    /// # let running = Builder::new(Supervisor::new("site").child(poller)).start().await?;
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn alive(&self) {
        self.0.alive();
    }

    /// Sets a line of text that `woodward status` shows, like `STATUS=` in sd_notify. An empty text
    /// clears it.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Task;
    /// # use woodward::embed::{Builder, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let poller = Task::new("poller", |task| async move {
    ///     task.status("tracking M31");
    ///     task.stopped().await;
    ///     Ok(())
    /// });
    /// # let running = Builder::new(Supervisor::new("site").child(poller)).start().await?;
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn status(&self, text: impl Into<String>) {
        self.0.status(text);
    }

    /// Returns whether the task has been requested to stop, without waiting.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Task;
    ///
    /// # fn read_encoder() -> std::io::Result<()> { Ok(()) }
    /// let encoder = Task::thread("encoder", |task| {
    ///     while !task.is_stopping() {
    ///         read_encoder()?;
    ///     }
    ///     Ok(())
    /// });
    /// ```
    pub fn is_stopping(&self) -> bool {
        self.0.is_stopping()
    }

    /// Blocks this thread until the task is requested to stop, for at most `timeout`. Returns
    /// whether it has been requested to. [`Duration::MAX`] means no limit. In async code, use
    /// [`Context::stopped`].
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::Task;
    ///
    /// let weather = Task::thread("weather", |task| {
    ///     while !task.wait_for_stop(Duration::from_secs(10)) {
    ///         println!("reading the sensors");
    ///     }
    ///     Ok(())
    /// });
    /// ```
    pub fn wait_for_stop(&self, timeout: Duration) -> bool {
        self.0.wait_for_stop(timeout)
    }

    /// Runs a blocking call on a new thread that belongs to this run of the task, and returns its
    /// result. Use it in an async task or an actor instead of `tokio::task::spawn_blocking`.
    ///
    /// The rules of [`Task::thread`](super::Task::thread) apply to the call, even if this
    /// future is dropped. The task does not restart while the call runs, and the call cannot
    /// keep the program from exiting. A panic is passed on to the caller.
    ///
    /// # Errors
    /// Fails if no thread can be created, or if this run of the task has already exited.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Task;
    ///
    /// let sensor = Task::new("sensor", |task| async move {
    ///     let reading = task.blocking(|| std::fs::read_to_string("/dev/ttyUSB0")).await??;
    ///     task.status(reading);
    ///     Ok(())
    /// });
    /// ```
    pub async fn blocking<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        self.0.blocking(call).await
    }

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
        self.0.spawn(subtask)
    }

    /// Returns the [`Control`] of the tree that this task belongs to.
    ///
    /// A request that stops the task itself returns only after the task has exited. Wait for
    /// [`Context::stopped`] beside it.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Task;
    ///
    /// let weather = Task::new("weather", |task| async move {
    ///     // It has begun to rain.
    ///     task.control().stop_child("camera").await?;
    ///     task.stopped().await;
    ///     Ok(())
    /// });
    /// ```
    pub fn control(&self) -> Control {
        self.0.host::<Control>().expect("only an embedded tree runs tasks").clone()
    }
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
