//! Builders for services, tasks and supervisors, and their conversion into a plan. The defaults are OTP's.

use std::error::Error;
use std::ffi::OsStr;
use std::fmt::{self, Debug};
use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use woodward_engine::{Key, spec};

use super::BuildError;
use super::check::{Checks, Condition};
use crate::plan::{
    Check, Health, Output, Plan, Probe, Resources, Sandbox, SupervisorPlan, WorkerPlan, outline,
};
use crate::runtime::branch::Branch;
use crate::runtime::task::{Body, CHECK_PREFIX, CheckFn, Context, Outcome, Tasks};
use crate::util::values::encoding;
use spec::{AutoShutdown, Backoff, Exhausted, InitialStart, Order, Restart, Shutdown, Strategy};

/// The definition of a child of a supervisor. Use it through the aliases [`Service`], [`Task`] and
/// [`Supervisor`].
///
/// Each child has an ID, which must be unique among its siblings and may contain ASCII letters, digits and
/// `_.:@-`. The IDs from the root down form the child's path, such as `site/cameras/left`.
#[derive(Clone, Debug)]
pub struct Child<K> {
    id: String,
    description: Option<String>,
    restart: Restart,
    significant: bool,
    shutdown: Shutdown,
    after: Vec<String>,
    backoff: Option<Backoff>,
    kind: K,
}

/// A child that is an operating system process.
pub type Service = Child<Process>;
/// A child that is an async function of your program.
///
/// The function is called at each start and receives a [`Context`]. Returning `Ok` is a normal exit, and an
/// error or a panic is a crash.
pub type Task = Child<Routine>;
/// A child that starts, restarts and stops children of its own. The root of a tree is also a supervisor.
pub type Supervisor = Child<Group>;

/// The type parameter of [`Child`] for a [`Service`].
#[derive(Clone, Debug)]
pub struct Process(Work);

/// The type parameter of [`Child`] for a [`Task`].
#[derive(Clone)]
pub struct Routine {
    body: Body,
    work: Box<Work>,
}

/// The configuration that services and tasks have in common.
#[derive(Clone, Default)]
#[doc(hidden)]
pub struct Work {
    plan: WorkerPlan,
    worker: spec::Worker,
    /// The check closures, each with its name in the plan.
    checks: Vec<(String, CheckFn)>,
}

/// Implemented by the kinds of child that can have readiness and health checks: those of [`Service`] and
/// [`Task`].
pub trait Worker {
    #[doc(hidden)]
    fn work(&mut self) -> &mut Work;
}

impl Worker for Process {
    fn work(&mut self) -> &mut Work {
        &mut self.0
    }
}

impl Worker for Routine {
    fn work(&mut self) -> &mut Work {
        &mut self.work
    }
}

/// The type parameter of [`Child`] for a [`Supervisor`].
#[derive(Clone, Debug)]
pub struct Group {
    flags: spec::Supervisor,
    children: Vec<AnyChild>,
}

/// A child of any kind. Services, tasks and supervisors all convert into it.
///
/// # Examples
/// ```
/// use woodward::embed::{AnyChild, Service, Supervisor};
///
/// let children: Vec<AnyChild> = vec![Service::new("mount", ["sleep", "1000"]).into(), Supervisor::new("cameras").into()];
/// let site = children.into_iter().fold(Supervisor::new("site"), Supervisor::child);
/// ```
#[derive(Clone, Debug)]
pub enum AnyChild {
    /// An operating system process.
    Service(Box<Service>),
    /// An async function of your program.
    Task(Task),
    /// A nested supervisor.
    Supervisor(Supervisor),
}

impl<K> Child<K> {
    fn with_kind(id: impl Into<String>, kind: K, shutdown: Shutdown) -> Child<K> {
        Child {
            id: id.into(),
            description: None,
            restart: Restart::Permanent,
            significant: false,
            shutdown,
            after: Vec::new(),
            backoff: None,
            kind,
        }
    }

    /// Sets a free-text description of the child.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Service;
    ///
    /// let mount = Service::new("mount", ["sleep", "1000"]).description("Drives both axes");
    /// ```
    pub fn description(mut self, text: impl Into<String>) -> Self {
        self.description = Some(text.into());
        self
    }

    /// Sets the restart type, which decides after which exits the child is restarted. The default is
    /// [`Restart::Permanent`].
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Restart, Service};
    ///
    /// // The calibration is repeated only if it fails.
    /// let calibration = Service::new("calibration", ["true"]).restart(Restart::Transient);
    /// ```
    pub fn restart(mut self, restart: Restart) -> Self {
        self.restart = restart;
        self
    }

    /// Marks the child as significant, so that its normal exit can shut its supervisor down (see
    /// [`Child::auto_shutdown`]).
    ///
    /// The child must not be permanent, and its supervisor must have automatic shutdown enabled.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{AutoShutdown, Builder, Restart, Service, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let exposure = Service::new("exposure", ["true"]).restart(Restart::Transient).significant();
    /// let night = Supervisor::new("night").auto_shutdown(AutoShutdown::AnySignificant).child(exposure);
    /// Builder::new(night).start().await?.wait().await?;
    /// # Ok(()) }
    /// ```
    pub fn significant(mut self) -> Self {
        self.significant = true;
        self
    }

    /// Sets how long the child may take to stop before it is killed. The default is 5 s, or
    /// [`Shutdown::Infinity`] for a supervisor.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::{Service, Shutdown};
    ///
    /// // The mount needs time to park.
    /// let mount = Service::new("mount", ["sleep", "1000"]).shutdown(Shutdown::Time(Duration::from_secs(90)));
    /// ```
    pub fn shutdown(mut self, shutdown: Shutdown) -> Self {
        self.shutdown = shutdown;
        self
    }

    /// Names the siblings, by ID, that must be ready before this child starts.
    ///
    /// If any child uses this, its supervisor starts its children in dependency order instead of list order.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Service, Supervisor};
    ///
    /// let service = |id| Service::new(id, ["sleep", "1000"]);
    /// // The mount and the camera start at the same time.
    /// let site = Supervisor::new("site")
    ///     .child(service("guider").after(["mount", "camera"]))
    ///     .child(service("mount"))
    ///     .child(service("camera"));
    /// ```
    pub fn after<I: Into<String>>(mut self, siblings: impl IntoIterator<Item = I>) -> Self {
        self.after.extend(siblings.into_iter().map(Into::into));
        self
    }

    /// Sets the delays between restarts. By default, a child is restarted at once, as in OTP.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::{Backoff, Service};
    ///
    /// let backoff = Backoff { first: Duration::from_millis(500), ..Backoff::default() };
    /// let mount = Service::new("mount", ["sleep", "1000"]).backoff(backoff);
    /// ```
    pub fn backoff(mut self, backoff: Backoff) -> Self {
        self.backoff = Some(backoff);
        self
    }

    fn spec(&self, kind: spec::Kind) -> spec::Child {
        spec::Child {
            id: self.id.as_str().into(),
            restart: self.restart,
            significant: self.significant,
            shutdown: self.shutdown,
            after: self.after.iter().map(|id| id.as_str().into()).collect(),
            backoff: self.backoff.clone(),
            kind,
        }
    }
}

impl<K: Worker> Child<K> {
    /// Sets the readiness condition, and how long the child may take to meet it. Siblings that start after
    /// this child wait until it is ready.
    ///
    /// By default, a child is ready as soon as it has started.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::{Builder, Probe, Service, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let mount = Service::new("mount", ["sh", "-c", "echo homed; exec sleep 1000"])
    ///     .ready(Probe::Log("homed".to_owned()), Duration::from_secs(60));
    /// let running = Builder::new(Supervisor::new("site").child(mount)).start().await?;
    /// assert!(running.ready().await);
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn ready(mut self, condition: impl Into<Condition>, within: Duration) -> Self {
        let Condition(condition) = condition.into();
        let work = self.kind.work();
        work.plan.ready = Some(condition.definition);
        work.worker.ready.within = Some(within);
        work.checks.extend(condition.closure.map(|ask| (format!("{CHECK_PREFIX}ready"), ask)));
        self
    }

    /// Sets a health check that is repeated once the child is ready. An unhealthy child is stopped and then
    /// treated as if it had crashed.
    ///
    /// A [`Probe`] is run every 10 s with a timeout of 3 s, and 3 consecutive failures make the child
    /// unhealthy. Pass a [`Health`] for other times. [`Builder::start`](super::Builder::start) refuses a probe
    /// that cannot be repeated, such as [`Probe::Log`].
    ///
    /// A child has either a health check or a [watchdog](Child::watchdog). The later call replaces the
    /// earlier one.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Probe, Service};
    ///
    /// let mount = Service::new("mount", ["mountd", "--port", "4000"]).health(Probe::Tcp("127.0.0.1:4000".to_owned()));
    /// ```
    pub fn health(mut self, checks: impl Into<Checks>) -> Self {
        let Checks(checks) = checks.into();
        let work = self.kind.work();
        work.plan.health = Some(checks.definition);
        work.checks.extend(checks.closure.map(|ask| (format!("{CHECK_PREFIX}health"), ask)));
        self
    }

    /// Makes the child unhealthy if it sends no keep-alive for `time`. A task calls [`Context::alive`], and a
    /// service sends `WATCHDOG=1` with sd_notify.
    ///
    /// This replaces any [health check](Child::health).
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::Service;
    ///
    /// let mount = Service::new("mount", ["mountd", "--sd-notify"]).watchdog(Duration::from_secs(5));
    /// ```
    pub fn watchdog(self, time: Duration) -> Self {
        let (every, timeout, start_after) = (Duration::ZERO, Duration::ZERO, Duration::ZERO);
        self.health(Health { check: Check::Watchdog(time), every, timeout, misses: 1, start_after })
    }
}

impl Child<Process> {
    /// Creates a service from a program and its arguments. The program runs without a shell and inherits this
    /// program's environment. A name without a slash is looked up in `PATH`.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Builder, Service, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let mount = Service::new("mount", ["sleep", "1000"]);
    /// let running = Builder::new(Supervisor::new("site").child(mount)).start().await?;
    /// assert!(running.status().row("site/mount").is_some_and(|row| row.pid.is_some()));
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn new<I: Into<String>>(id: impl Into<String>, command: impl IntoIterator<Item = I>) -> Service {
        let mut environment: Vec<_> = crate::os::own_environment().collect();
        environment.sort();
        let plan = WorkerPlan {
            command: command.into_iter().map(Into::into).collect(),
            environment: Arc::new(environment),
            ..WorkerPlan::default()
        };
        let worker = spec::Worker {
            ends: spec::Ends { stop_signal: plan.stop.signal, ..spec::Ends::default() },
            ..spec::Worker::default()
        };
        let shutdown = Shutdown::Time(Duration::from_secs(5));
        Child::with_kind(id, Process(Work { plan, worker, checks: Vec::new() }), shutdown)
    }

    /// Creates a service from a program alone, like [`std::process::Command::new`]. The program can be a
    /// [`Path`](std::path::Path), and need not be UTF-8. Add its arguments with [`arg`](Child::arg) and
    /// [`args`](Child::args).
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Service;
    ///
    /// let prefix = std::path::Path::new("/opt/site");
    /// let mount = Service::program("mount", prefix.join("bin/mountd"));
    /// ```
    pub fn program(id: impl Into<String>, program: impl AsRef<OsStr>) -> Service {
        Service::new(id, [plan_text(program)])
    }

    /// Appends an argument to the command. It can be a [`Path`](std::path::Path), and need not be UTF-8.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Service;
    ///
    /// let device = std::path::PathBuf::from("/dev/ttyUSB0");
    /// let mount = Service::program("mount", "mountd").arg("--device").arg(device);
    /// ```
    pub fn arg(self, argument: impl AsRef<OsStr>) -> Service {
        self.args([argument])
    }

    /// Appends several arguments to the command.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Service;
    ///
    /// let mount = Service::program("mount", "mountd").args(["--port", "4000"]);
    /// ```
    pub fn args(self, arguments: impl IntoIterator<Item: AsRef<OsStr>>) -> Service {
        self.plan(|plan| plan.command.extend(arguments.into_iter().map(plan_text)))
    }

    /// Like [`environment`](Child::environment), for a value that is a [`Path`](std::path::Path) or not UTF-8.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Service;
    ///
    /// let camera = Service::new("camera", ["camerad"]).env("FRAMES", std::env::temp_dir());
    /// ```
    pub fn env(self, name: impl AsRef<OsStr>, value: impl AsRef<OsStr>) -> Service {
        self.environment(plan_text(name), plan_text(value))
    }

    /// Sets the working directory of the service. Its start fails if the directory does not exist.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Service;
    ///
    /// let camera = Service::new("camera", ["camerad"]).working_directory("/var/lib/frames");
    /// ```
    pub fn working_directory(self, directory: impl Into<PathBuf>) -> Service {
        self.plan(|plan| plan.working_directory = Some(directory.into()))
    }

    /// Sets an environment variable of the service, in addition to those that it inherits.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Service;
    ///
    /// let mount = Service::new("mount", ["mountd"]).environment("TZ", "UTC");
    /// ```
    pub fn environment(mut self, name: impl Into<String>, value: impl Into<String>) -> Service {
        let (name, value) = (name.into(), value.into());
        let environment = Arc::make_mut(&mut self.kind.0.plan.environment);
        environment.retain(|(known, _)| *known != name);
        environment.push((name, value));
        environment.sort();
        self
    }

    /// Restricts the service, for example with no new privileges, a private `/tmp` or a read-only system.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Sandbox, Service};
    ///
    /// let sandbox = Sandbox { no_new_privileges: true, ..Sandbox::default() };
    /// let mount = Service::new("mount", ["mountd"]).sandbox(sandbox);
    /// ```
    pub fn sandbox(self, sandbox: Sandbox) -> Service {
        self.plan(|plan| plan.sandbox = sandbox)
    }

    /// Limits the service's memory (in bytes), CPU and number of processes. This needs cgroups that the
    /// current user can write to.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Resources, Service};
    ///
    /// let limits = Resources { memory_max: Some(512 << 20), ..Resources::default() };
    /// let camera = Service::new("camera", ["camerad"]).resources(limits);
    /// ```
    pub fn resources(self, resources: Resources) -> Service {
        self.plan(|plan| plan.resources = resources)
    }

    /// Changes the service's [`WorkerPlan`] directly, for options that have no method of their own.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Service;
    ///
    /// // Stop the service with SIGINT instead of SIGTERM.
    /// let camera = Service::new("camera", ["camerad"]).plan(|plan| plan.stop.signal = libc::SIGINT);
    /// ```
    pub fn plan(mut self, change: impl FnOnce(&mut WorkerPlan)) -> Service {
        let Work { plan, worker, .. } = &mut self.kind.0;
        change(plan);
        worker.ends.stop_signal = plan.stop.signal;
        self
    }
}

/// Encodes a string for a plan, from which the service gets the same bytes.
fn plan_text(text: impl AsRef<OsStr>) -> String {
    encoding::from_bytes(text.as_ref().as_encoded_bytes())
}

impl Child<Routine> {
    /// Creates a task. `body` is called at each start to create a new future. `Ok` is a normal exit, and an
    /// error or a panic is a crash.
    ///
    /// When the task is to stop, [`Context::stopped`] resolves. If the task is still running after its
    /// [shutdown timeout](Child::shutdown), its future is dropped at the next `.await`. A task that blocks
    /// its thread cannot be dropped, and is abandoned instead.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Builder, Supervisor, Task};
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let guider = Task::new("guider", |task| async move {
    ///     task.stopped().await;
    ///     Ok(())
    /// });
    /// let running = Builder::new(Supervisor::new("site").child(guider)).start().await?;
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn new<F>(id: impl Into<String>, body: impl Fn(Context) -> F + Send + Sync + 'static) -> Task
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        let plan = WorkerPlan { task: true, output: Output::Null, ..WorkerPlan::default() };
        let work = Box::new(Work { plan, ..Work::default() });
        Child::with_kind(id, Routine { body: box_body(body), work }, Shutdown::Time(Duration::from_secs(5)))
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
    pub fn from_fn<F, E>(id: impl Into<String>, body: impl Fn(Context) -> F + Send + Sync + 'static) -> Task
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>> + 'static,
    {
        Task::new(id, move |context| to_outcome(body(context)))
    }

    /// Makes the task ready only when it calls [`Context::ready`], which it must do `within` this time. By
    /// default, a task is ready as soon as it has started.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::{Builder, Supervisor, Task};
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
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
pub(super) async fn to_outcome<F, E>(task: F) -> Outcome
where
    F: Future<Output = Result<(), E>>,
    E: Into<Box<dyn Error + Send + Sync>>,
{
    task.await.map_err(Into::into)
}

/// Boxes a task function for the dispatcher.
pub(super) fn box_body<F>(body: impl Fn(Context) -> F + Send + Sync + 'static) -> Body
where
    F: Future<Output = Outcome> + Send + 'static,
{
    Arc::new(move |context| Box::pin(body(context)))
}

impl Child<Group> {
    /// Creates a supervisor without children.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Builder, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let running = Builder::new(Supervisor::new("site")).start().await?;
    /// assert_eq!(running.status().rows().count(), 1);
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn new(id: impl Into<String>) -> Supervisor {
        let flags = spec::Supervisor::default();
        Child::with_kind(id, Group { flags, children: Vec::new() }, Shutdown::Infinity)
    }

    /// Appends a child. Children start in the order in which they are added, and stop in reverse order.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Service, Supervisor};
    ///
    /// let cameras = Supervisor::new("cameras").child(Service::new("left", ["camerad", "0"]));
    /// let site = Supervisor::new("site").child(Service::new("mount", ["mountd"])).child(cameras);
    /// ```
    pub fn child(mut self, child: impl Into<AnyChild>) -> Supervisor {
        self.kind.children.push(child.into());
        self
    }

    /// Sets which siblings restart when a child exits. The default is [`Strategy::OneForOne`].
    ///
    /// With [`Strategy::SimpleOneForOne`], the supervisor must have exactly one service or task, which serves
    /// as a template. Nothing runs until you call
    /// [`Control::start_instance`](super::Control::start_instance).
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Service, Strategy, Supervisor};
    ///
    /// // A crash of the mount also restarts the guider, but not the other way round.
    /// let site = Supervisor::new("site")
    ///     .strategy(Strategy::RestForOne)
    ///     .child(Service::new("mount", ["mountd"]))
    ///     .child(Service::new("guider", ["guiderd"]));
    /// ```
    pub fn strategy(mut self, strategy: Strategy) -> Supervisor {
        self.kind.flags.strategy = strategy;
        self
    }

    /// Sets the restart limit. The supervisor gives up after more than `intensity` restarts within `period`.
    /// The default is 1 restart in 5 s.
    ///
    /// `period` is rounded down to whole seconds, with a minimum of 1 s.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::Supervisor;
    ///
    /// let site = Supervisor::new("site").intensity(10, Duration::from_secs(60));
    /// ```
    pub fn intensity(mut self, intensity: u32, period: Duration) -> Supervisor {
        self.kind.flags.intensity = intensity;
        self.kind.flags.period = u32::try_from(period.as_secs()).unwrap_or(u32::MAX).max(1);
        self
    }

    /// Sets whether the supervisor shuts down when its [significant](Child::significant) children exit
    /// normally. The default is [`AutoShutdown::Never`].
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{AutoShutdown, Restart, Service, Supervisor};
    ///
    /// let exposure = |id| Service::new(id, ["true"]).restart(Restart::Transient).significant();
    /// let night = Supervisor::new("night")
    ///     .auto_shutdown(AutoShutdown::AllSignificant)
    ///     .child(exposure("red"))
    ///     .child(exposure("blue"));
    /// ```
    pub fn auto_shutdown(mut self, auto_shutdown: AutoShutdown) -> Supervisor {
        self.kind.flags.auto_shutdown = auto_shutdown;
        self
    }

    /// Sets what happens if a child's first start fails. The default is [`InitialStart::Fail`], which makes
    /// the supervisor's own start fail.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{InitialStart, Supervisor};
    ///
    /// // A failed first start is retried, like a crash.
    /// let site = Supervisor::new("site").initial_start(InitialStart::Retry);
    /// ```
    pub fn initial_start(mut self, initial_start: InitialStart) -> Supervisor {
        self.kind.flags.initial_start = initial_start;
        self
    }

    /// Sets what happens when the supervisor exceeds its restart limit. The default is
    /// [`Exhausted::Escalate`].
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Exhausted, Supervisor};
    ///
    /// // If the cameras keep crashing, they stay down and the rest of the tree keeps running.
    /// let cameras = Supervisor::new("cameras").exhausted(Exhausted::Park);
    /// ```
    pub fn exhausted(mut self, exhausted: Exhausted) -> Supervisor {
        self.kind.flags.exhausted = exhausted;
        self
    }
}

impl From<Service> for AnyChild {
    fn from(child: Service) -> AnyChild {
        AnyChild::Service(Box::new(child))
    }
}

impl From<Task> for AnyChild {
    fn from(child: Task) -> AnyChild {
        AnyChild::Task(child)
    }
}

impl From<Supervisor> for AnyChild {
    fn from(child: Supervisor) -> AnyChild {
        AnyChild::Supervisor(child)
    }
}

impl Debug for Routine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Future").field("ready", &self.work.plan.ready).finish_non_exhaustive()
    }
}

impl Debug for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.plan.fmt(f)
    }
}

/// Validates a tree and converts it into a plan. Its task functions and checks are added to `tasks`.
pub(super) fn to_plan(tree: &Supervisor, tasks: &mut Tasks) -> Result<Plan, BuildError> {
    let mut builder = Planner::default();
    validate_id(&tree.id, &tree.id)?;
    let root = builder.supervisor(tree, &tree.id)?;
    let shutdown = match tree.shutdown {
        Shutdown::Time(time) => Some(time),
        Shutdown::BrutalKill | Shutdown::Infinity => None,
    };
    let tree = spec::Tree { id: tree.id.as_str().into(), root, shutdown, seed: 0 };
    let Planner { workers, supervisors, mut branch } = builder;
    branch.register_tasks(tasks);
    Ok(Plan {
        tree,
        workers,
        supervisors,
        left_out: Vec::new(),
        failover: None,
        pacemaker: None,
        before_apply: Vec::new(),
        secrets: Vec::new(),
        at: None,
        version: 0,
    })
}

/// Validates a child and converts it into a subtree that can be added below the supervisor at the path
/// `above`.
pub(super) fn to_branch(child: &AnyChild, above: &str) -> Result<Branch, BuildError> {
    let mut builder = Planner::default();
    let child = builder.child(child, above)?;
    let Planner { workers, branch, .. } = builder;
    Ok(Branch { workers, child: Some(child), ..branch })
}

/// Collects the plans of services, tasks and supervisors while a tree is walked.
#[derive(Default)]
struct Planner {
    workers: Vec<WorkerPlan>,
    supervisors: Vec<SupervisorPlan>,
    /// Collects the task functions and checks.
    branch: Branch,
}

impl Planner {
    fn supervisor(&mut self, of: &Supervisor, path: &str) -> Result<spec::Supervisor, BuildError> {
        let wrong = |why: String| Err(BuildError { path: path.to_owned(), why });
        self.supervisors.push(SupervisorPlan { path: path.to_owned(), description: of.description.clone() });
        let mut children: Vec<spec::Child> = Vec::new();
        for child in &of.kind.children {
            let made = self.child(child, path)?;
            if children.iter().any(|known| known.id == made.id) {
                return wrong(format!("two children are called {:?}", made.id));
            }
            let can_end =
                made.restart != Restart::Permanent && of.kind.flags.auto_shutdown != AutoShutdown::Never;
            if made.significant && !can_end {
                return wrong(format!(
                    "{:?} is significant, but it is permanent or its supervisor has no auto_shutdown",
                    made.id
                ));
            }
            children.push(made);
        }
        if of.kind.flags.strategy == Strategy::SimpleOneForOne {
            let template = children.pop().filter(|child| children.is_empty() && is_worker(child));
            return match template {
                Some(child) => {
                    let children = spec::Children::Template(Box::new(child));
                    Ok(spec::Supervisor { children, ..of.kind.flags.clone() })
                }
                None => {
                    wrong("simple_one_for_one needs exactly one service or task as its template".to_owned())
                }
            };
        }
        let unknown = |id: &&str| !children.iter().any(|child| *child.id == **id);
        if let Some(id) = children.iter().flat_map(|child| &child.after).map(|id| &**id).find(unknown) {
            return wrong(format!("a child must start after {id:?}, which does not exist"));
        }
        if outline::is_cyclic(&children) {
            return wrong("its children have a dependency cycle".to_owned());
        }
        let ordered = children.iter().any(|child| !child.after.is_empty());
        let order = if ordered { Order::Dependencies } else { of.kind.flags.order };
        Ok(spec::Supervisor { order, children: spec::Children::List(children), ..of.kind.flags.clone() })
    }

    fn child(&mut self, child: &AnyChild, above: &str) -> Result<spec::Child, BuildError> {
        let id = match child {
            AnyChild::Service(child) => &child.id,
            AnyChild::Task(child) => &child.id,
            AnyChild::Supervisor(child) => &child.id,
        };
        let path = format!("{above}/{id}");
        validate_id(id, &path)?;
        Ok(match child {
            AnyChild::Supervisor(child) => child.spec(spec::Kind::Supervisor(self.supervisor(child, &path)?)),
            AnyChild::Service(child) => {
                if child.kind.0.plan.command.is_empty() {
                    return Err(BuildError { path, why: "its command is empty".to_owned() });
                }
                child.spec(self.worker(path, &child.description, &child.kind.0)?)
            }
            AnyChild::Task(child) => {
                self.branch.bodies.push((path.clone(), child.kind.body.clone()));
                child.spec(self.worker(path, &child.description, &child.kind.work)?)
            }
        })
    }

    fn worker(
        &mut self,
        path: String,
        description: &Option<String>,
        work: &Work,
    ) -> Result<spec::Kind, BuildError> {
        let Work { plan, mut worker, checks } = work.clone();
        if let Some(Health { check: Check::Probe(probe), .. }) = &plan.health
            && !probe.repeats()
        {
            let why =
                "its health check must be a probe that can be repeated: Tcp, Unix, Http, Exec or Corbaloc";
            return Err(BuildError { path, why: why.to_owned() });
        }
        worker.ready.probe = plan.ready.is_some() || !plan.after_ready.is_empty();
        worker.key =
            Key(u32::try_from(self.workers.len()).expect("the tree has too many services and tasks"));
        let named = checks.into_iter().map(|(name, ask)| (format!("{path}{name}"), ask));
        self.branch.checks.extend(named);
        self.workers.push(WorkerPlan { path, description: description.clone(), ..plan });
        Ok(spec::Kind::Worker(worker))
    }
}

fn is_worker(child: &spec::Child) -> bool {
    matches!(child.kind, spec::Kind::Worker(_))
}

/// Checks that an ID has the same syntax as in tree files.
fn validate_id(id: &str, path: &str) -> Result<(), BuildError> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || "_.:@-".contains(c);
    match !id.is_empty() && id.chars().all(allowed) {
        true => Ok(()),
        false => {
            let why = format!("{id:?} is not a valid id; allowed: letters, digits and _.:@-");
            Err(BuildError { path: path.to_owned(), why })
        }
    }
}
