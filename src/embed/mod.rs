//! Runs a supervision tree inside your own program, with the rules and defaults of Erlang/OTP.
//!
//! A tree has three kinds of children:
//!
//! * A [`Service`] is an operating system process.
//! * A [`Task`] is an async function of your program, a [blocking function](Task::thread) on its
//!   own thread, or a [ractor actor](Task::actor).
//! * A [`Supervisor`] starts its children in order and restarts them when they exit. If they crash
//!   too often, it gives up and the failure escalates to its parent.
//!
//! Services and tasks follow the same rules and can be mixed freely. Pass the root supervisor to a
//! [`Builder`] and start it to get a [`Running`] tree. A [`Control`] inspects and changes that tree
//! from anywhere in the program.
//!
//! # Example
//!
//! ```
//! use std::time::Duration;
//! use woodward::embed::{Builder, Service, Strategy, Supervisor, Task, check};
//!
//! # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
//! async fn ping() -> Result<(), std::io::Error> {
//!     Ok(()) // A real check would query the telescope mount.
//! }
//! let second = Duration::from_secs(1);
//! let mount = Service::new("mount", ["sleep", "1000"])
//!     .ready(check(ping), 10 * second)
//!     .health(check(ping).every(second).misses(3));
//! let poller = Task::new("poller", |task| async move {
//!     loop {
//!         task.alive(); // Feed the watchdog.
//!         tokio::select! {
//!             () = tokio::time::sleep(Duration::from_millis(100)) => {} // Do the work here.
//!             () = task.stopped() => return Ok(()),
//!         }
//!     }
//! });
//! // With `RestForOne`, a crash of the mount also restarts the poller.
//! let tree = Supervisor::new("observatory")
//!     .strategy(Strategy::RestForOne)
//!     .child(mount)
//!     .child(poller.watchdog(2 * second));
//! let running = Builder::new(tree).handle_signals().start().await?;
//! assert!(running.ready().await);
//!
//! // Control the tree while it runs.
//! let control = running.control();
//! control.restart("observatory/poller").await?;
//! let camera = Task::new("camera", |task| async move { Ok(task.stopped().await) });
//! control.spawn_child("observatory", camera).await?;
//! for row in control.status().rows() {
//!     println!("{} {:?}", row.path, row.state);
//! }
//! control.remove_child("observatory/camera").await?;
//! # control.shut_down();
//!
//! // Run until SIGTERM or SIGINT. This fails if the tree gives up or a child does not stop cleanly.
//! running.finish().await?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! You can also load the tree from a file with [`Builder::read`]. In the file, `kind = "task"`
//! marks the children that your program supplies.
//!
//! # Where to look
//!
//! This page lists the twenty items that most programs need. The module [`details`] has the other
//! types that their methods take and return, and all of those can be imported from here too.
//!
//! | To | Use |
//! |---|---|
//! | Describe the tree | [`Supervisor`], [`Service`] and [`Task`], whose methods are listed at [`Child`] |
//! | Set how children restart and stop | [`Strategy`], [`Restart`], [`Backoff`] and [`Shutdown`] |
//! | Write a task | A function from a [`Context`] to an [`Outcome`] |
//! | Supervise an actor | [`Task::actor`], with an [`ActorHandle`] and [`ractor`] |
//! | Check that a child is ready or healthy | [`check()`] with an async function, or a ready-made [`Probe`] |
//! | Start the tree | [`Builder`], which returns a [`Running`] tree |
//! | Restart and remove children, and read their [`State`] | [`Control`] |
//! | Add a child | [`Control::spawn_child`] |
//! | Run work once and get its value | [`Control::run_job`] with a [`Job`] |
//! | End the tree | [`Running::finish`], whose [`FinishError`] names every failure. It returns after a signal or [`Control::shut_down`]. |
//!
//! # Defaults
//!
//! A tree that is built in code has OTP's defaults:
//!
//! | Setting | Default | Method |
//! |---|---|---|
//! | Restart type | permanent (always restarted) | [`Child::restart`] |
//! | Delay before a restart | none | [`Child::backoff`] |
//! | Shutdown timeout | 90 s for a service, 5 s for a task, unlimited for a supervisor | [`Child::shutdown`] |
//! | Strategy | one for one | [`Child::strategy`] |
//! | Restart limit | 1 restart in 5 s, for all children together | [`Child::intensity`], [`Child::limit`] |
//! | A child's first start fails | its supervisor fails to start | [`Child::initial_start`] |
//!
//! # Observing the tree
//!
//! | To | Use |
//! |---|---|
//! | Learn that the tree has given up or a cleanup has failed, and why | [`Running::finish`] |
//! | Log what happens | Any `tracing` subscriber. Events have the target `woodward::events`. |
//! | React to starts, crashes and restarts | [`Builder::events`] or [`Control::events`] |
//! | Read the state of each child | [`Control::status`] or [`Control::statuses`] |
//! | Run `woodward status`, `why` or `logs` from a shell | [`Builder::socket`] |
//!
//! A crash is logged as a warning, with the last output of its process, and a tree that gives up as
//! an error. A start or a stop is one line for each child at the info level, and its steps are at
//! the debug level. Each event has the fields `path`, `kind`, `generation` and `incident`. The
//! subscriber is the one that is in effect where [`Builder::start`] is called, or else the global
//! one.
//!
//! When a process fails, the last five lines of its output are in the event of its exit and in the
//! error that it causes. That includes a process that fails its health check or is killed after its
//! timeout. Output that the tree discards is left out.
//!
//! Tasks and actors run in a span with the target `woodward::task` and the fields `path` and
//! `generation`. If your filter includes that target, your own log lines name their child. woodward
//! sends its events to journald itself, so give a subscriber that writes there the filter
//! `woodward::events=off`.
//!
//! # When the program exits
//!
//! Services stop when your program exits for any reason, including a panic or SIGKILL. Use
//! [`Builder::outlive`] to keep them running instead, so that the next run can take them over.
//!
//! Their parent is the *keeper*, a second copy of your executable that is diverted before `main`
//! runs. When your program is gone, the keeper stops the services in the tree's order, so a roof
//! closes only after the mount that is listed behind it has parked. Services that need no order
//! among themselves stop together. For each service:
//!
//! 1. It runs the stop command, and sends the stop signal. `stop.input` is not typed, because the
//!    keeper only runs commands and sends signals.
//! 2. It kills the service and its stop command after the service's own shutdown timeout, or after
//!    ten minutes if that is unlimited. The timeout of a supervisor does not apply.
//! 3. It runs the `after_stop` hooks with the same timeout. Their output is discarded, and failures
//!    go to the program's standard error.
//!
//! The next run of the program waits in [`Builder::start`] until this is over, and fails if the
//! services outlast their timeouts. It finds the previous run through [`Builder::directory`].
//! Without that, it searches the temporary directory for a dead program with the same file name and
//! tree ID, or the same socket or history. If the keeper was killed with the program, the services
//! run until the next run kills them with SIGKILL, which needs cgroups.
//!
//! The keeper runs the constructors of your shared libraries again. If one of them opens hardware,
//! set `WOODWARD_KEEPER` to the executable `woodward-keeper`, which comes with the C library. A
//! Rust plug-in searches for that executable as `woodward.h` describes.
//!
//! If your executable cannot be executed again, for example without `/proc`, the keeper falls back
//! to a thread. Services then keep running if the program is killed. Without cgroups, that thread
//! cannot find an orphan that has left its service's process group.
//!
//! # Effects on your program
//!
//! The library does not reap your own child processes, and installs no signal handlers unless you
//! call [`Builder::handle_signals`]. Supervision runs in its own thread, which runs none of your
//! tasks, checks or destructors. Keep the default `panic = "unwind"`, because with `abort` a panic
//! in one task ends the whole program.
//!
//! The library's own threads block asynchronous signals, and services start with an empty signal
//! mask. Relative paths in the tree refer to the working directory at the time of
//! [`Builder::start`]. That needs the system call `unshare`, which Docker's default seccomp profile
//! forbids, so use absolute paths if your program changes its directory there. Tasks, checks and
//! destructors share the program's current directory and umask.
#![doc = include_str!("testing.md")]

/// Expands to the hidden lines of a documentation example that define the actor shown at
/// [`Task::actor`].
macro_rules! example_actor {
    () => {
        "# use woodward::embed::ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
# const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);
# struct Counter;
# enum Count { Add(u32), Get(RpcReplyPort<u32>) }
# impl Actor for Counter {
#     type Msg = Count;
#     type State = u32;
#     type Arguments = u32;
#     async fn pre_start(&self, _: ActorRef<Count>, first: u32) -> Result<u32, ActorProcessingErr> { Ok(first) }
#     async fn handle(&self, _: ActorRef<Count>, message: Count, sum: &mut u32) -> Result<(), ActorProcessingErr> {
#         match message { Count::Add(n) => *sum += n, Count::Get(reply) => drop(reply.send(*sum)) }
#         Ok(())
#     }
# }"
    };
}

mod actor;
mod actor_handle;
mod check;
mod child;
mod context;
mod control;
mod directory;
mod dropped;
mod dynamic;
mod end;
pub(crate) mod events;
mod file;
mod fingerprints;
mod job;
mod last_output;
mod linked;
mod mailbox;
mod refused;
mod running;
mod signals;
mod stops;
#[cfg(test)]
mod tests;
mod thread;
mod unsupported;
mod work;

use std::error::Error;
use std::fmt;
use std::future::Future;
use std::path::{Path, PathBuf};

pub use woodward_host::record::view::State;
pub use woodward_model::plan::Probe;
pub use woodward_runtime::embedding::task::Outcome;

pub use actor_handle::ActorHandle;
pub use check::check;
pub use child::{Child, Service, Supervisor, Task};
pub use context::Context;
pub use control::Control;
pub use end::FinishError;
pub use job::Job;
/// The version of ractor whose actors can be [children of a tree](Task::actor).
pub use ractor;
pub use running::Running;
pub use woodward_engine::spec::{Backoff, Restart, Shutdown, Strategy};

#[doc(no_inline)]
pub use details::{
    ActorError, AnyChild, AutoShutdown, BindError, BuildError, Check, CheckFailure, CheckResults,
    Checks, ChildError, ChildHandle, Condition, Diagnostic, Event, Events, Exhausted, Exit,
    FailedStop, Group, Health, HealthRecord, Held, Identity, InitialStart, JobError, KillMode,
    Kind, Limit, LimitPolicy, Lost, Order, Output, OwnCheck, Place, Process, ReadError, Reason,
    Refused, RefusedKind, Resource, Resources, Routine, Row, Sandbox, Severity, StartError,
    Statuses, Stop, StopFailure, TreeEnd, TreeError, View, Worker, WorkerPlan, error_chain,
};
#[doc(hidden)]
pub use details::{Reply, Verb};

pub mod details {
    //! The errors, streams and less common options that the methods of [`embed`](super) take and
    //! return.
    //!
    //! A program rarely names the types for checks. It passes the result of
    //! [`check()`](super::check()) or a [`Probe`](super::Probe), which convert into them.

    pub use woodward_host::record::events::fact::FactLine as Event;
    pub use woodward_host::record::view::{
        Exhausted as LimitPolicy, Failure as CheckFailure, Health as CheckResults, HealthRecord,
        Held, Kind, Limit, Row, View,
    };
    pub use woodward_model::plan::{
        Check, Health, Identity, KillMode, Output, Resource, Resources, Sandbox, Stop, WorkerPlan,
    };
    pub use woodward_model::util::diagnostic::{Diagnostic, Place, Severity};
    pub use woodward_server::control::BindError;

    pub use super::actor_handle::ActorError;
    pub use super::check::error_chain;
    pub use super::check::{Checks, Condition, OwnCheck};
    pub use super::child::{AnyChild, BuildError, Group, Process, Routine, Worker};
    pub use super::control::Statuses;
    pub use super::dynamic::{ChildError, ChildHandle};
    pub use super::end::TreeError;
    pub use super::events::Events;
    pub use super::file::ReadError;
    pub use super::job::JobError;
    pub use super::refused::{Refused, RefusedKind};
    pub use super::running::{Lost, StartError};
    pub use super::stops::{FailedStop, StopFailure};
    pub use woodward_engine::effect::TreeEnd;
    pub use woodward_engine::spec::{AutoShutdown, Exhausted, InitialStart, Order};
    pub use woodward_engine::{Exit, Reason};
    #[doc(hidden)]
    pub use woodward_engine::{Reply, Verb};
}

use woodward_model::plan::Plan;
use woodward_runtime::embedding::task::{Body, Tasks};

/// Configures and starts a supervision tree.
///
/// Create a builder from a [`Supervisor`] with [`Builder::new`], or from a tree file with
/// [`Builder::read`]. Then call [`Builder::start`].
pub struct Builder {
    tree: TreeSource,
    /// The functions for the tasks of a tree file, each with the ID or path of its task.
    bodies: Vec<(String, Body)>,
    /// The IDs or paths of those tasks that are actors.
    actors: Vec<String>,
    tasks: Tasks,
    options: RunOptions,
    /// Receives the [`Control`] before [`Builder::start`] returns.
    on_control: Option<ControlCallback>,
    /// The channel of the streams that [`Builder::events`] has returned.
    subscribers: Option<events::Subscribers>,
}

type ControlCallback = Box<dyn FnOnce(Control) + Send + Sync>;

enum TreeSource {
    /// A tree that was built in code.
    Built(Box<Supervisor>),
    /// A tree that was read from a file.
    Read(Box<Plan>),
}

/// Where the tree keeps its state, events and control socket.
#[derive(Debug, Default)]
struct RunOptions {
    directory: Option<PathBuf>,
    outlives: bool,
    history: Option<PathBuf>,
    socket: Option<PathBuf>,
    console: bool,
    handles_signals: bool,
    reports_readiness: bool,
}

/// A validated tree that is ready to start.
struct Prepared {
    plan: Plan,
    tasks: Tasks,
    options: RunOptions,
}

impl Builder {
    /// Creates a builder for a tree that is defined in code. The ID of the root supervisor is the
    /// name of the tree and the first part of every path.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Builder, Service, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let tree = Supervisor::new("site").child(Service::new("mount", ["sleep", "1000"]));
    /// let running = Builder::new(tree).start().await?;
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn new(tree: Supervisor) -> Builder {
        Builder::from_source(TreeSource::Built(Box::new(tree)))
    }

    /// Creates a builder from a tree file in the format of `woodward run`. The defaults are those
    /// of tree files, not OTP's.
    ///
    /// The file can refer to code in your program:
    ///
    /// * Supply each child that has `kind = "task"` with [`Builder::task`].
    /// * Supply each probe of the form `exec = "@NAME"` with [`Builder::check`].
    ///
    /// `woodward check FILE`, `plan` and `simulate` accept a file with tasks, but `run`,
    /// `check --init` and a plain `check` do not. An embedded tree cannot have a `[failover]` table,
    /// a `container`, a `unit`, a `mount` or `ready.service`, because these need `woodward run`.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is invalid. The error lists every problem with its
    /// location.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Builder;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let temporary = tempfile::tempdir()?;
    /// # let directory = temporary.path();
    /// # let file = directory.join("site.toml");
    /// std::fs::write(&file, r#"
    ///     id = "site"
    ///     [[child]]
    ///     id = "mount"
    ///     command = "sleep 1000"
    /// "#)?;
    /// let running = Builder::read(&file)?.start().await?;
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn read(file: impl AsRef<Path>) -> Result<Builder, ReadError> {
        Builder::read_with(file, &[])
    }

    /// Like [`Builder::read`], but also sets variables of the file, as `woodward run --var` does.
    /// Each pair is a name and a value.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or if the file or a variable is invalid. The error lists
    /// every problem with its location.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Builder;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let temporary = tempfile::tempdir()?;
    /// # let directory = temporary.path();
    /// # let file = directory.join("site.toml");
    /// std::fs::write(&file, r#"
    ///     id = "site"
    ///     vars = { seconds = 10 }
    ///     [[child]]
    ///     id = "mount"
    ///     command = "sleep ${seconds}"
    /// "#)?;
    /// let running = Builder::read_with(&file, &[("seconds", "1000")])?.start().await?;
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn read_with(
        file: impl AsRef<Path>,
        variables: &[(&str, &str)],
    ) -> Result<Builder, ReadError> {
        file::read(file.as_ref(), variables)
            .map(|plan| Builder::from_source(TreeSource::Read(Box::new(plan))))
    }

    fn from_source(tree: TreeSource) -> Builder {
        Builder {
            tree,
            bodies: Vec::new(),
            actors: Vec::new(),
            tasks: Tasks::default(),
            options: RunOptions::default(),
            on_control: None,
            subscribers: None,
        }
    }

    /// Supplies the function for a `kind = "task"` child of a tree file. `child` is the task's ID,
    /// or its full path if the ID is ambiguous.
    ///
    /// `body` is called at each start, as described for [`Task`]. [`Builder::start`] fails unless
    /// the functions and the tasks of the file match one to one.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Builder, Context, Outcome};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// async fn track(task: Context) -> Outcome {
    ///     task.stopped().await;
    ///     Ok(())
    /// }
    /// # let temporary = tempfile::tempdir()?;
    /// # let directory = temporary.path();
    /// # let file = directory.join("site.toml");
    /// std::fs::write(&file, r#"
    ///     id = "site"
    ///     [[child]]
    ///     id = "mount"
    ///     kind = "task"
    /// "#)?;
    /// let running = Builder::read(&file)?.task("mount", track).start().await?;
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn task<F>(
        mut self,
        child: impl Into<String>,
        body: impl Fn(Context) -> F + Send + Sync + 'static,
    ) -> Builder
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        self.bodies.push((child.into(), child::box_body(body)));
        self
    }

    /// Like [`Builder::task`], for a function with its own error type, as in [`Task::from_fn`].
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Builder, Context};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// async fn track(task: Context) -> std::io::Result<()> {
    ///     task.stopped().await;
    ///     Ok(())
    /// }
    /// # let temporary = tempfile::tempdir()?;
    /// # let directory = temporary.path();
    /// # let file = directory.join("site.toml");
    /// std::fs::write(&file, r#"
    ///     id = "site"
    ///     [[child]]
    ///     id = "mount"
    ///     kind = "task"
    /// "#)?;
    /// let running = Builder::read(&file)?.task_fn("mount", track).start().await?;
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn task_fn<F, E>(
        self,
        child: impl Into<String>,
        body: impl Fn(Context) -> F + Send + Sync + 'static,
    ) -> Builder
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>> + 'static,
    {
        self.task(child, move |context| child::to_outcome(body(context)))
    }

    /// Supplies a ractor actor for a `kind = "task"` child of a tree file. The actor behaves as
    /// described for [`Task::actor`].
    ///
    /// Unless the file gives the child another probe, it is ready when the actor has started.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{ActorHandle, Builder};
    #[doc = example_actor!()]
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let temporary = tempfile::tempdir()?;
    /// # let directory = temporary.path();
    /// # let file = directory.join("site.toml");
    /// std::fs::write(&file, r#"
    ///     id = "site"
    ///     [[child]]
    ///     id = "counter"
    ///     kind = "task"
    /// "#)?;
    /// let counter = ActorHandle::new();
    /// let builder = Builder::read(&file)?.actor("counter", &counter, |_| (Counter, 0));
    /// let running = builder.start().await?;
    /// assert_eq!(counter.call(Count::Get, TIMEOUT).await?, 0);
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn actor<A: ractor::Actor>(
        mut self,
        child: impl Into<String>,
        handle: &ActorHandle<A::Msg>,
        create: impl Fn(&Context) -> (A, A::Arguments) + Send + Sync + 'static,
    ) -> Builder {
        let child = child.into();
        self.actors.push(child.clone());
        self.task(child, actor::body(handle, create))
    }

    /// Returns a stream of the tree's events that begins with its start, so that it has the first
    /// crash too. [`Control::events`] begins only when it is called.
    ///
    /// The stream ends after the last event of the tree. It also ends if the start fails or the
    /// builder is dropped.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Builder;
    /// # use woodward::embed::{Service, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let tree = Supervisor::new("site").child(Service::new("mount", ["sleep", "1000"]));
    /// let mut builder = Builder::new(tree);
    /// let mut events = builder.events();
    /// let running = builder.start().await?;
    /// assert!(events.next().await.is_some_and(|event| event.kind == "starting"));
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn events(&mut self) -> Events {
        events::subscribe(&mut self.subscribers)
    }

    /// Registers a closure as the check for every probe `exec = "@NAME"` in the tree. Pass `name`
    /// without the `@`.
    ///
    /// The check passes if it returns `Ok`. Keep the error message to one short line, because it
    /// appears in the status and in events. [`Builder::start`] fails if it would start a child
    /// whose check is not registered.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Builder;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # async fn ping() -> std::io::Result<()> { Ok(()) }
    /// # let temporary = tempfile::tempdir()?;
    /// # let directory = temporary.path();
    /// # let file = directory.join("site.toml");
    /// std::fs::write(&file, r#"
    ///     id = "site"
    ///     [[child]]
    ///     id = "mount"
    ///     command = "sleep 1000"
    ///     ready = { exec = "@ping" }
    /// "#)?;
    /// let running = Builder::read(&file)?.check("ping", ping).start().await?;
    /// assert!(running.ready().await);
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn check<F, E>(self, name: &str, ask: impl Fn() -> F + Send + Sync + 'static) -> Builder
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display,
    {
        self.tasks.add_check(
            &format!("{}{name}", woodward_runtime::embedding::task::CHECK_PREFIX),
            check::box_check(ask),
        );
        self
    }

    /// Sets the directory for the tree's run state, and creates it if necessary.
    ///
    /// By default, a private directory is created in the system's temporary directory and removed
    /// when the tree has stopped. If another program runs a tree in the directory,
    /// [`Builder::start`] fails within a second or so. If that tree is stopping, it waits
    /// instead.
    ///
    /// Set it if a cleaner other than systemd-tmpfiles empties the temporary directory. If the run
    /// state is deleted, the services lose their stop settings for [the death of the
    /// program](self#when-the-program-exits). As root, woodward also creates an sd_notify socket in
    /// `/run/woodward`, or in the setting `runtime_directory`.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Builder;
    /// # use woodward::embed::{Service, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let tree = Supervisor::new("site").child(Service::new("mount", ["sleep", "1000"]));
    /// # let temporary = tempfile::tempdir()?;
    /// # let directory = temporary.path();
    /// let running = Builder::new(tree).directory(directory.join("run")).start().await?;
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn directory(mut self, directory: impl Into<PathBuf>) -> Builder {
        self.options.directory = Some(directory.into());
        self
    }

    /// Keeps the services running when this program exits for any reason. `directory` holds their
    /// run state, as in [`Builder::directory`].
    ///
    /// The next program that uses the same directory takes the services over, and restarts only
    /// those whose definition has changed. Tasks always end with the program. The next program
    /// starts them again, unless they are stopped or held. If the previous program was killed
    /// while it stopped the tree, the next one finishes that stop and then starts the tree.
    ///
    /// To stop the services, call [`Control::shut_down`] and then [`Running::finish`], or send
    /// SIGTERM to the keeper, whose PID is in `keeper.pid` in that directory. Killing the
    /// keeper also terminates them.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Builder;
    /// # use woodward::embed::{Service, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let tree = Supervisor::new("site").child(Service::new("mount", ["sleep", "1000"]));
    /// # let temporary = tempfile::tempdir()?;
    /// # let directory = temporary.path();
    /// let running = Builder::new(tree).outlive(directory.join("run")).start().await?;
    /// // Without this call, the mount would keep running after the program.
    /// running.shut_down();
    /// running.finish().await?;
    /// # Ok(()) }
    /// ```
    pub fn outlive(mut self, directory: impl Into<PathBuf>) -> Builder {
        self.options.outlives = true;
        self.directory(directory)
    }

    /// Stores the event history in this directory, so that it survives the program. By default, no
    /// history is kept.
    ///
    /// After the program has exited, `woodward why --state DIR` and `incidents --state DIR` read
    /// it.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Builder;
    /// # use woodward::embed::{Service, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let tree = Supervisor::new("site").child(Service::new("mount", ["sleep", "1000"]));
    /// # let temporary = tempfile::tempdir()?;
    /// # let directory = temporary.path();
    /// let running = Builder::new(tree).history(directory.join("history")).start().await?;
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn history(mut self, directory: impl Into<PathBuf>) -> Builder {
        self.options.history = Some(directory.into());
        self
    }

    /// Opens a control socket at this path, so that commands such as
    /// `woodward status --socket FILE` work on the tree. By default, there is no socket.
    ///
    /// `shutdown` and `upgrade` are refused, so stop or restart your program instead. `signal` is
    /// refused for a task. `apply` is refused for a tree that is built in code or has tasks,
    /// because only your program can supply their code. `logs` shows only the output of services.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Builder;
    /// # use woodward::embed::{Service, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let tree = Supervisor::new("site").child(Service::new("mount", ["sleep", "1000"]));
    /// # let temporary = tempfile::tempdir()?;
    /// # let directory = temporary.path();
    /// let running = Builder::new(tree).socket(directory.join("site.sock")).start().await?;
    /// assert!(directory.join("site.sock").exists());
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn socket(mut self, file: impl Into<PathBuf>) -> Builder {
        self.options.socket = Some(file.into());
        self
    }

    /// Sets whether events and service output are printed to standard error. The default is
    /// `false`.
    ///
    /// They also go to journald if it is available, and only there if standard error leads to the
    /// journal.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Builder;
    /// # use woodward::embed::{Service, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let tree = Supervisor::new("site").child(Service::new("mount", ["sleep", "1000"]));
    /// let running = Builder::new(tree).console(true).start().await?;
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn console(mut self, console: bool) -> Builder {
        self.options.console = console;
        self
    }

    /// Stops the tree in order at SIGTERM or SIGINT, from the start of its first child on. Signals
    /// within a second of the first are one request, and a later signal kills whatever is still
    /// running.
    ///
    /// The signal is final for the process. It also stops the program's other trees, except those
    /// that [outlive](Builder::outlive) it and do not handle signals. Every later
    /// [`Builder::start`] fails with [`StartError::Signalled`]. To go on after Ctrl-C, handle the
    /// signal yourself instead, and call [`Control::shut_down`].
    ///
    /// SIGHUP stops the tree too, unless the program ignores or handles it, but it never kills.
    /// The program's own handlers, such as those of `tokio::signal`, still get their signals. A
    /// signal to a forked process affects only that process.
    ///
    /// While the tree runs, a second copy of the program fails to start it, with
    /// [`StartError::SecondCopy`]. A copy has the same file name, user and temporary directory. To
    /// run two on purpose, give each tree its own ID or [directory](Builder::directory).
    ///
    /// If the other copy's tree is stopping, the start waits for it instead. A copy in a shell does
    /// not see one in a unit with `PrivateTmp=yes`. In that case, or without this method, give all
    /// copies the same directory or [socket](Builder::socket).
    ///
    /// The handlers stay installed. So that a blocked thread or a retry loop cannot make the program
    /// unstoppable, the program exits if it has no tree and is still running five seconds after one
    /// of these:
    ///
    /// | Event | Exit status |
    /// |---|---|
    /// | A signal that arrives when no tree runs, and that the program does not handle | 143 |
    /// | A start that has failed because of such a signal, if the program then tries again | 143 |
    /// | The end of a tree after two requests | 143 |
    /// | The end of a tree after one request, if an async task still blocks the runtime | 143 |
    /// | The end of a tree without a request, if an async task still blocks the runtime and the program has called [`Running::finish`] | 1 |
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Builder, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let running = Builder::new(Supervisor::new("site")).handle_signals().start().await?;
    /// # running.shut_down();
    /// running.finish().await?;
    /// # Ok(()) }
    /// ```
    pub fn handle_signals(mut self) -> Builder {
        self.options.handles_signals = true;
        self
    }

    /// Sends `READY=1` to the program's service manager when the tree has started, for a systemd
    /// unit with `Type=notify`. By then, each child has been ready or is parked. Without
    /// `NOTIFY_SOCKET`, it does nothing.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Builder, Supervisor};
    ///
    /// let builder = Builder::new(Supervisor::new("site")).handle_signals().report_readiness();
    /// ```
    pub fn report_readiness(mut self) -> Builder {
        self.options.reports_readiness = true;
        self
    }

    /// Passes the [`Control`] to a callback as soon as the tree exists. Tasks run before
    /// [`Builder::start`] returns and may need it.
    pub(crate) fn steered_by(
        mut self,
        steers: impl FnOnce(Control) + Send + Sync + 'static,
    ) -> Builder {
        self.on_control = Some(Box::new(steers));
        self
    }

    /// Starts the tree. It must be called inside a tokio runtime, and all tasks and checks run on
    /// that runtime.
    ///
    /// It returns when every child has been started, except those that are waiting for another
    /// child to become ready. Use [`Running::ready`] to wait for the whole tree.
    ///
    /// If an earlier run of the program has died and its services are still stopping, it waits for
    /// them first. The same applies to a tree with this ID that the program has dropped, or
    /// whose start it has cancelled.
    ///
    /// # Errors
    /// Fails if the tree is invalid or has a `[failover]` table, if its directory or socket cannot
    /// be used, or if a child's first start fails and is not retried (see [`InitialStart`]). With
    /// [`Builder::handle_signals`], it also fails after a stop signal, and in a second copy of the
    /// program. Nothing is left running in any of these cases.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Builder;
    /// # use woodward::embed::{Service, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let tree = Supervisor::new("site").child(Service::new("mount", ["sleep", "1000"]));
    /// let running = Builder::new(tree).start().await?;
    /// running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub async fn start(self) -> Result<Running, StartError> {
        running::start(self).await
    }

    fn prepare(self) -> Result<Prepared, BuildError> {
        let Builder { tree, bodies, actors, mut tasks, options, .. } = self;
        let plan = match tree {
            TreeSource::Built(tree) => child::to_plan(&tree, &mut tasks)?,
            TreeSource::Read(mut plan) => {
                file::wait_for_actors(&mut plan.tree.root, &mut plan.workers, &actors);
                *plan
            }
        };
        unsupported::check(&plan)?;
        file::assign_tasks(&plan, bodies, &mut tasks)?;
        check::require_registered_at_start(&plan, |name| tasks.has_check(name))?;
        Ok(Prepared { plan, tasks, options })
    }
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tree: &dyn fmt::Debug = match &self.tree {
            TreeSource::Built(tree) => tree,
            TreeSource::Read(plan) => plan,
        };
        f.debug_struct("Builder")
            .field("tree", tree)
            .field("places", &self.options)
            .finish_non_exhaustive()
    }
}
