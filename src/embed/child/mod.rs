//! The builders for the children of a tree, with the options that all kinds share. The defaults are
//! OTP's.

mod planner;
mod service;
mod supervisor;
mod task;

use std::fmt::{self, Debug};
use std::time::Duration;

use woodward_engine::spec::{self, Backoff, Exhausted, Restart, Shutdown, ShutdownOrigin};
use woodward_model::plan::{Busy, Check, Health, Probe, WorkerPlan};
use woodward_runtime::embedding::task::{Body, CHECK_PREFIX, CheckFn};

use super::check::{Checks, Condition, box_check};
pub use planner::BuildError;
pub(super) use planner::{to_branch, to_plan};
pub(super) use task::{box_body, to_outcome};

/// The names under which the closures of [`Child::drain`] are registered.
const DRAIN: &str = "@drain";
const RESUME: &str = "@resume";

/// The definition of a child of a supervisor. Use it through the aliases [`Service`], [`Task`] and
/// [`Supervisor`].
///
/// Each child has an ID, which must be unique among its siblings and may contain ASCII letters,
/// digits and `_.:@-`. The IDs from the root down form the child's path, such as
/// `site/cameras/left`.
#[derive(Clone, Debug)]
pub struct Child<K> {
    id: String,
    description: Option<String>,
    restart: Restart,
    significant: bool,
    shutdown: Shutdown,
    shutdown_origin: ShutdownOrigin,
    after: Vec<String>,
    optional_after: Vec<String>,
    backoff: Option<Backoff>,
    retry_after: Option<Duration>,
    kind: K,
}

/// A child that is an operating system process.
pub type Service = Child<Process>;
/// A child that is an async function of your program.
///
/// The function is called at each start and receives a [`Context`](super::Context). Returning `Ok`
/// is a normal exit, and an error or a panic is a crash.
pub type Task = Child<Routine>;
/// A child that starts, restarts and stops children of its own. The root of a tree is also a
/// supervisor.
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
    /// The names of the variables that were set for the service, and not inherited.
    set_variables: Vec<String>,
}

/// Implemented by the kinds of child that can have readiness and health checks: those of
/// [`Service`] and [`Task`].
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
/// let children: Vec<AnyChild> =
///     vec![Service::new("mount", ["sleep", "1000"]).into(), Supervisor::new("cameras").into()];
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
            shutdown_origin: ShutdownOrigin::Configured,
            after: Vec::new(),
            optional_after: Vec::new(),
            backoff: None,
            retry_after: None,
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

    /// Sets the restart type, which decides after which exits the child is restarted. The default
    /// is [`Restart::Permanent`].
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
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let exposure = Service::new("exposure", ["true"]).restart(Restart::Transient).significant();
    /// let night = Supervisor::new("night").auto_shutdown(AutoShutdown::AnySignificant).child(exposure);
    /// Builder::new(night).start().await?.finish().await?;
    /// # Ok(()) }
    /// ```
    pub fn significant(mut self) -> Self {
        self.significant = true;
        self
    }

    /// Sets how long the child may take to stop before it is killed. The default is 90 s for a
    /// service, 5 s for a task and [`Shutdown::Infinity`] for a supervisor.
    ///
    /// A service without this setting gets 5 s when it is unhealthy. Under a supervisor that has a
    /// timeout, it counts as 5 s, and also gets any spare time.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::{Service, Shutdown};
    ///
    /// // The mount needs time to park.
    /// let mount = Service::new("mount", ["sleep", "1000"])
    ///     .shutdown(Shutdown::Time(Duration::from_secs(300)));
    /// ```
    pub fn shutdown(mut self, shutdown: Shutdown) -> Self {
        self.shutdown = shutdown;
        self.shutdown_origin = ShutdownOrigin::Configured;
        self
    }

    /// Names the siblings, by ID, that must be ready before this child starts.
    ///
    /// If a child of a supervisor's definition uses this, that supervisor starts its children in
    /// dependency order instead of list order.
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

    /// Names the siblings, by ID, that this child starts after and stops before, but does not need.
    /// When they start together, it waits only for their first attempts. Their failures neither
    /// restart it nor delay its restarts.
    ///
    /// Like [`Child::after`], this makes the supervisor use dependency order. It has no effect on a
    /// child that is added to a running supervisor in list order.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Service, Supervisor};
    ///
    /// let service = |id| Service::new(id, ["sleep", "1000"]);
    /// // The archiver also works while the camera is off.
    /// let site = Supervisor::new("site")
    ///     .child(service("camera"))
    ///     .child(service("archiver").optional_after(["camera"]));
    /// ```
    pub fn optional_after<I: Into<String>>(
        mut self,
        siblings: impl IntoIterator<Item = I>,
    ) -> Self {
        self.optional_after.extend(siblings.into_iter().map(Into::into));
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

    /// Starts the child again when it has been parked for `time`. By default, it stays parked until
    /// [`Control::start_child_again`](super::Control::start_child_again).
    ///
    /// A service or task needs a [`limit`](Child::limit) for this, and a supervisor needs
    /// [`Exhausted::Park`].
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::Service;
    ///
    /// let minute = Duration::from_secs(60);
    /// // An unplugged camera is tried again every five minutes.
    /// let camera = Service::new("camera", ["camerad"]).limit(3, minute).retry_after(5 * minute);
    /// ```
    pub fn retry_after(mut self, time: Duration) -> Self {
        self.retry_after = Some(time);
        self
    }

    fn spec(&self, mut kind: spec::Kind) -> spec::Child {
        if let spec::Kind::Worker(worker) = &mut kind {
            worker.shutdown_origin = self.shutdown_origin;
        }
        let mut child = spec::Child {
            id: self.id.as_str().into(),
            restart: self.restart,
            significant: self.significant,
            shutdown: self.shutdown,
            after: self.after.iter().map(|id| id.as_str().into()).collect(),
            backoff: self.backoff.clone(),
            kind,
        };
        child.set_optional_after(self.optional_after.iter().map(|id| id.as_str().into()).collect());
        child
    }
}

/// Rounds the period of a restart limit down to whole seconds, with a minimum of one.
fn period_in_seconds(period: Duration) -> u32 {
    u32::try_from(period.as_secs()).unwrap_or(u32::MAX).max(1)
}

impl<K: Worker> Child<K> {
    /// Gives the child a restart limit of its own, so that its crashes do not count toward its
    /// supervisor's. After more than `intensity` restarts within `period`, the child is parked,
    /// and the rest of the tree keeps running. See also [`Child::retry_after`].
    ///
    /// The limit covers a failed first start only if the supervisor has
    /// [`initial_start(InitialStart::Retry)`](Child::initial_start). Set that for a device that may
    /// be off.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::Service;
    ///
    /// let camera = Service::new("camera", ["camerad"]).limit(3, Duration::from_secs(60));
    /// ```
    pub fn limit(mut self, intensity: u32, period: Duration) -> Self {
        self.kind.work().worker.limit = Some(spec::Limit {
            intensity,
            period: period_in_seconds(period),
            exhausted: Exhausted::Park,
            retry_after: None,
            min_uptime: None,
        });
        self
    }

    /// Sets the readiness condition, and how long the child may take to meet it. Siblings that
    /// start after this child wait until it is ready.
    ///
    /// By default, a child is ready as soon as it has started.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::{Builder, Probe, Service, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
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
        if let Some(check) = condition.closure {
            work.checks.push((format!("{CHECK_PREFIX}ready"), check));
        }
        self
    }

    /// Sets a health check that is repeated once the child is ready. An unhealthy child is stopped
    /// and then treated as if it had crashed.
    ///
    /// A [`Probe`](super::Probe) is run every 10 s with a timeout of 3 s, and 3 consecutive
    /// failures make the child unhealthy. Pass a [`Health`] for other times.
    /// [`Builder::start`](super::Builder::start) refuses a probe that cannot be repeated, such
    /// as [`Probe::Log`](super::Probe::Log).
    ///
    /// A child has either a health check or a [watchdog](Child::watchdog). The later call replaces
    /// the earlier one.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Probe, Service};
    ///
    /// let mount = Service::new("mount", ["mountd", "--port", "4000"])
    ///     .health(Probe::Tcp("127.0.0.1:4000".to_owned()));
    /// ```
    pub fn health(mut self, checks: impl Into<Checks>) -> Self {
        let Checks(checks) = checks.into();
        let work = self.kind.work();
        work.plan.health = Some(checks.definition);
        if let Some(check) = checks.closure {
            work.checks.push((format!("{CHECK_PREFIX}health"), check));
        }
        self
    }

    /// Makes the health check, the watchdog and the memory mark only report. An unhealthy child is
    /// then degraded, and keeps running.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Probe, Service};
    ///
    /// let magnet = Service::new("magnet", ["magnetd"])
    ///     .health(Probe::Tcp("127.0.0.1:4000".to_owned()))
    ///     .report_only();
    /// ```
    pub fn report_only(mut self) -> Self {
        self.kind.work().plan.probe_options.get_or_insert_default().reports_only = true;
        self
    }

    /// Makes the child's [`Probe::Corbaloc`](super::Probe::Corbaloc) probes call an operation
    /// without arguments, instead of only locating the object. An exception is a failure.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Probe, Service};
    ///
    /// let device = Probe::Corbaloc("corbaloc:iiop:127.0.0.1:11001/site/camera/1".to_owned());
    /// let camera = Service::new("camera", ["Camera", "site"]).health(device).corba_operation("_get_state");
    /// ```
    pub fn corba_operation(mut self, name: impl Into<String>) -> Self {
        let options = self.kind.work().plan.probe_options.get_or_insert_default();
        options.ready_operation = Some(name.into());
        options.health_operation = options.ready_operation.clone();
        self
    }

    /// Makes the child unhealthy if it sends no keep-alive for `time`. A task calls
    /// [`Context::alive`](super::Context::alive), and a service sends `WATCHDOG=1` with sd_notify.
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
        let every = Duration::ZERO;
        let timeout = Duration::ZERO;
        let start_after = Duration::ZERO;
        self.health(Health { check: Check::Watchdog(time), every, timeout, misses: 1, start_after })
    }

    /// Makes a restart, stop or removal that would interrupt this child wait while `condition` is
    /// met, for at most `max`. Dropping the future of such a call cancels it. A crash or the
    /// stop of the whole tree never waits.
    ///
    /// The condition is checked every second. [`Probe::File`] is met while the file exists, and
    /// [`Probe::Notify`] after a service has sent `X_WOODWARD_BUSY=1`.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::{Probe, Service};
    ///
    /// let exposing = Probe::File { path: "/run/camera/exposing".into(), contains: None };
    /// let camera = Service::new("camera", ["camerad"]).busy(exposing, Duration::from_secs(1800));
    /// ```
    pub fn busy(mut self, condition: impl Into<Condition>, max: Duration) -> Self {
        let Condition(condition) = condition.into();
        let name = format!("{CHECK_PREFIX}busy");
        let probe = if condition.closure.is_some() {
            Probe::Exec(vec![name.clone()])
        } else {
            condition.definition
        };
        let work = self.kind.work();
        work.plan.busy = Some(Box::new(Busy::new(probe, max)));
        if let Some(check) = condition.closure {
            work.checks.push((name, check));
        }
        self
    }

    /// Asks a [busy](Child::busy) child to finish its work instead of only waiting for a pause.
    ///
    /// `drain` is called when an operation begins to wait, and must keep the child from beginning
    /// new work. `resume` is called if that run of the child is still alive when the last such
    /// operation ends. A new run must accept work by itself.
    ///
    /// Each call may take 30 s. A failed call is repeated every 5 s, so repeating it must be
    /// harmless. The tree is refused if the child has no busy condition.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::{Probe, Service};
    ///
    /// let exposing = Probe::File { path: "/run/camera/exposing".into(), contains: None };
    /// let camera = Service::new("camera", ["camerad"]).busy(exposing, Duration::from_secs(1800)).drain(
    ///     || tokio::fs::write("/run/camera/mode", "finish"),
    ///     || tokio::fs::write("/run/camera/mode", "continue"),
    /// );
    /// ```
    pub fn drain<D, R, E>(
        mut self,
        drain: impl Fn() -> D + Send + Sync + 'static,
        resume: impl Fn() -> R + Send + Sync + 'static,
    ) -> Self
    where
        D: Future<Output = Result<(), E>> + Send + 'static,
        R: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display,
    {
        let checks = [(DRAIN.to_owned(), box_check(drain)), (RESUME.to_owned(), box_check(resume))];
        self.kind.work().checks.extend(checks);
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
