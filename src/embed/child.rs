//! Children, as a program says them. Defaults are OTP's: `permanent`, 5 s to stop, `one_for_one`, 1 restart in 5 s, a
//! child that cannot start fails its supervisor.

use std::fmt::{self, Debug};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use woodward_engine::{Key, spec};

use super::BuildError;
use super::check::{Checks, Condition};
use crate::plan::{
    Check, Health, Output, Plan, Probe, Resources, Sandbox, SupervisorPlan, WorkerPlan, outline,
};
use crate::runtime::branch::Branch;
use crate::runtime::task::{Ask, Body, Context, OWN, Outcome, Tasks};
use spec::{AutoShutdown, Backoff, Exhausted, InitialStart, Order, Restart, Shutdown, Strategy};

/// A child of a supervisor: a [`Service`], a [`Task`], or a [`Supervisor`] again.
#[derive(Clone, Debug)]
pub struct Child<K> {
    id: String,
    description: Option<String>,
    restart: Restart,
    significant: bool,
    shutdown: Shutdown,
    after: Vec<String>,
    backoff: Option<Backoff>,
    is: K,
}

/// An OS process.
pub type Service = Child<Process>;
/// A future of this program.
pub type Task = Child<Routine>;
/// A supervisor, with children of its own.
pub type Supervisor = Child<Group>;

/// What a [`Service`] is.
#[derive(Clone, Debug)]
pub struct Process(Work);

/// What a [`Task`] is.
#[derive(Clone)]
pub struct Routine {
    body: Body,
    work: Box<Work>,
}

/// What a service and a task have in common.
#[derive(Clone, Default)]
#[doc(hidden)]
pub struct Work {
    plan: WorkerPlan,
    worker: spec::Worker,
    /// Closures, by the name they have in the plan.
    checks: Vec<(String, Ask)>,
}

/// A [`Service`] or a [`Task`]: what can be ready, and be asked for its health.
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

/// What a [`Supervisor`] is.
#[derive(Clone, Debug)]
pub struct Group {
    flags: spec::Supervisor,
    children: Vec<AnyChild>,
}

/// A child of any kind.
#[derive(Clone, Debug)]
pub enum AnyChild {
    /// An OS process.
    Service(Box<Service>),
    /// A future.
    Task(Task),
    /// A supervisor.
    Supervisor(Supervisor),
}

impl<K> Child<K> {
    fn of(id: impl Into<String>, is: K, shutdown: Shutdown) -> Child<K> {
        Child {
            id: id.into(),
            description: None,
            restart: Restart::Permanent,
            significant: false,
            shutdown,
            after: Vec::new(),
            backoff: None,
            is,
        }
    }

    /// Free text for `status`.
    pub fn description(mut self, text: impl Into<String>) -> Self {
        self.description = Some(text.into());
        self
    }

    /// When it is restarted; default `permanent`.
    pub fn restart(mut self, restart: Restart) -> Self {
        self.restart = restart;
        self
    }

    /// Its normal exit counts for the supervisor's `auto_shutdown`.
    pub fn significant(mut self) -> Self {
        self.significant = true;
        self
    }

    /// How it is stopped; default 5 s, of a supervisor `infinity`.
    pub fn shutdown(mut self, shutdown: Shutdown) -> Self {
        self.shutdown = shutdown;
        self
    }

    /// Siblings that must be ready before it starts; the supervisor's order is then by dependencies.
    pub fn after<I: Into<String>>(mut self, siblings: impl IntoIterator<Item = I>) -> Self {
        self.after.extend(siblings.into_iter().map(Into::into));
        self
    }

    /// Delays between restarts; default: none, as in OTP.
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
    /// When it counts as ready, and how long it may take; default: as soon as it is started. Siblings behind it wait for
    /// that.
    pub fn ready(mut self, condition: impl Into<Condition>, within: Duration) -> Self {
        let Condition(condition) = condition.into();
        let work = self.is.work();
        work.plan.ready = Some(condition.what);
        work.worker.ready.within = Some(within);
        work.checks.extend(condition.own.map(|ask| (format!("{OWN}ready"), ask)));
        self
    }

    /// What it is asked while it is ready. One that hangs is stopped and decided upon like one that crashed. A child has this or
    /// a [watchdog](Child::watchdog): the last one said holds.
    pub fn health(mut self, checks: impl Into<Checks>) -> Self {
        let Checks(checks) = checks.into();
        let work = self.is.work();
        work.plan.health = Some(checks.what);
        work.checks.extend(checks.own.map(|ask| (format!("{OWN}health"), ask)));
        self
    }

    /// It hangs if it is silent for so long: a task says [`Context::alive`], a service `WATCHDOG=1` (sd_notify). In place of
    /// [`Child::health`].
    pub fn watchdog(self, time: Duration) -> Self {
        let (every, timeout, start_after) = (Duration::ZERO, Duration::ZERO, Duration::ZERO);
        self.health(Health { check: Check::Watchdog(time), every, timeout, misses: 1, start_after })
    }
}

impl Child<Process> {
    /// A program with its arguments, executed without a shell in this program's environment. Without a slash it is looked
    /// up in `PATH`.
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
        Child::of(id, Process(Work { plan, worker, checks: Vec::new() }), shutdown)
    }

    /// A variable of its environment, besides this program's own.
    pub fn environment(mut self, name: impl Into<String>, value: impl Into<String>) -> Service {
        let (name, value) = (name.into(), value.into());
        let environment = Arc::make_mut(&mut self.is.0.plan.environment);
        environment.retain(|(known, _)| *known != name);
        environment.push((name, value));
        environment.sort();
        self
    }

    /// What it may do: no more rights, a `/tmp` of its own, a read-only system.
    pub fn sandbox(self, sandbox: Sandbox) -> Service {
        self.plan(|plan| plan.sandbox = sandbox)
    }

    /// What it may use of the machine: memory in bytes, processors, processes. Needs control groups that this user may write.
    pub fn resources(self, resources: Resources) -> Service {
        self.plan(|plan| plan.resources = resources)
    }

    /// Everything else of it.
    pub fn plan(mut self, change: impl FnOnce(&mut WorkerPlan)) -> Service {
        let Work { plan, worker, .. } = &mut self.is.0;
        change(plan);
        worker.ends.stop_signal = plan.stop.signal;
        self
    }
}

impl Child<Routine> {
    /// A future, made anew for each start. An error or a panic is a crash, `Ok` a normal exit. Asked to stop
    /// ([`Context::stopped`]) it has its `shutdown` time and is then dropped at its next point of waiting: what blocks
    /// the thread cannot be ended by anybody.
    pub fn new<F>(id: impl Into<String>, body: impl Fn(Context) -> F + Send + Sync + 'static) -> Task
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        let plan = WorkerPlan { task: true, output: Output::Null, ..WorkerPlan::default() };
        let work = Box::new(Work { plan, ..Work::default() });
        Child::of(id, Routine { body: routine(body), work }, Shutdown::Time(Duration::from_secs(5)))
    }

    /// It is ready when it says so by [`Context::ready`], within this time; default: at once.
    pub fn notifies(self, within: Duration) -> Task {
        self.ready(Probe::Notify, within)
    }
}

/// What a task does, as the kernel wants it.
pub(super) fn routine<F>(body: impl Fn(Context) -> F + Send + Sync + 'static) -> Body
where
    F: Future<Output = Outcome> + Send + 'static,
{
    Arc::new(move |context| Box::pin(body(context)))
}

impl Child<Group> {
    /// A supervisor without children yet.
    pub fn new(id: impl Into<String>) -> Supervisor {
        let flags = spec::Supervisor::default();
        Child::of(id, Group { flags, children: Vec::new() }, Shutdown::Infinity)
    }

    /// The next child, in start order.
    pub fn child(mut self, child: impl Into<AnyChild>) -> Supervisor {
        self.is.children.push(child.into());
        self
    }

    /// What the end of a child does to its siblings; default `one_for_one`. Under `simple_one_for_one` the one child is the
    /// template of instances, none of which runs until [`Control::start_instance`](super::Control::start_instance).
    pub fn strategy(mut self, strategy: Strategy) -> Supervisor {
        self.is.flags.strategy = strategy;
        self
    }

    /// More restarts than `intensity` within `period` (whole seconds, at least 1): it gives up; default 1 in 5 s.
    pub fn intensity(mut self, intensity: u32, period: Duration) -> Supervisor {
        self.is.flags.intensity = intensity;
        self.is.flags.period = u32::try_from(period.as_secs()).unwrap_or(u32::MAX).max(1);
        self
    }

    /// Whether normal exits of significant children end it; default `never`.
    pub fn auto_shutdown(mut self, auto_shutdown: AutoShutdown) -> Supervisor {
        self.is.flags.auto_shutdown = auto_shutdown;
        self
    }

    /// What a child that cannot start at first means; default `fail`.
    pub fn initial_start(mut self, initial_start: InitialStart) -> Supervisor {
        self.is.flags.initial_start = initial_start;
        self
    }

    /// What giving up means; default `escalate`.
    pub fn exhausted(mut self, exhausted: Exhausted) -> Supervisor {
        self.is.flags.exhausted = exhausted;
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

/// What a tree becomes: the plan; what its tasks do goes to the others.
pub(super) fn plan(tree: &Supervisor, tasks: &mut Tasks) -> Result<Plan, BuildError> {
    let mut builder = Planner::default();
    name(&tree.id, &tree.id)?;
    let root = builder.supervisor(tree, &tree.id)?;
    let shutdown = match tree.shutdown {
        Shutdown::Time(time) => Some(time),
        Shutdown::BrutalKill | Shutdown::Infinity => None,
    };
    let tree = spec::Tree { id: tree.id.as_str().into(), root, shutdown, seed: 0 };
    let Planner { workers, supervisors, mut branch } = builder;
    branch.give(tasks);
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

/// What is added below the supervisor `above`.
pub(super) fn branch(child: &AnyChild, above: &str) -> Result<Branch, BuildError> {
    let mut builder = Planner::default();
    let child = builder.child(child, above)?;
    let Planner { workers, branch, .. } = builder;
    Ok(Branch { workers, child: Some(child), ..branch })
}

#[derive(Default)]
struct Planner {
    workers: Vec<WorkerPlan>,
    supervisors: Vec<SupervisorPlan>,
    /// Tasks and checks.
    branch: Branch,
}

impl Planner {
    fn supervisor(&mut self, of: &Supervisor, path: &str) -> Result<spec::Supervisor, BuildError> {
        let wrong = |why: String| Err(BuildError { path: path.to_owned(), why });
        self.supervisors.push(SupervisorPlan { path: path.to_owned(), description: of.description.clone() });
        let mut children: Vec<spec::Child> = Vec::new();
        for child in &of.is.children {
            let made = self.child(child, path)?;
            if children.iter().any(|known| known.id == made.id) {
                return wrong(format!("two children are called {:?}", made.id));
            }
            let can_end =
                made.restart != Restart::Permanent && of.is.flags.auto_shutdown != AutoShutdown::Never;
            if made.significant && !can_end {
                return wrong(format!(
                    "{:?} is significant, but it is permanent or its supervisor has no auto_shutdown",
                    made.id
                ));
            }
            children.push(made);
        }
        if of.is.flags.strategy == Strategy::SimpleOneForOne {
            let template = children.pop().filter(|child| children.is_empty() && is_worker(child));
            return match template {
                Some(child) => {
                    let children = spec::Children::Template(Box::new(child));
                    Ok(spec::Supervisor { children, ..of.is.flags.clone() })
                }
                None => wrong("simple_one_for_one takes one service or task, the template".to_owned()),
            };
        }
        let unknown = |id: &&str| !children.iter().any(|child| *child.id == **id);
        if let Some(id) = children.iter().flat_map(|child| &child.after).map(|id| &**id).find(unknown) {
            return wrong(format!("a child is after {id:?}, which does not exist"));
        }
        if outline::is_cyclic(&children) {
            return wrong("its children have a dependency cycle".to_owned());
        }
        let ordered = children.iter().any(|child| !child.after.is_empty());
        let order = if ordered { Order::Dependencies } else { of.is.flags.order };
        Ok(spec::Supervisor { order, children: spec::Children::List(children), ..of.is.flags.clone() })
    }

    fn child(&mut self, child: &AnyChild, above: &str) -> Result<spec::Child, BuildError> {
        let id = match child {
            AnyChild::Service(child) => &child.id,
            AnyChild::Task(child) => &child.id,
            AnyChild::Supervisor(child) => &child.id,
        };
        let path = format!("{above}/{id}");
        name(id, &path)?;
        Ok(match child {
            AnyChild::Supervisor(child) => child.spec(spec::Kind::Supervisor(self.supervisor(child, &path)?)),
            AnyChild::Service(child) => {
                if child.is.0.plan.command.is_empty() {
                    return Err(BuildError { path, why: "its command is empty".to_owned() });
                }
                child.spec(self.worker(path, &child.description, &child.is.0))
            }
            AnyChild::Task(child) => {
                self.branch.bodies.push((path.clone(), child.is.body.clone()));
                child.spec(self.worker(path, &child.description, &child.is.work))
            }
        })
    }

    fn worker(&mut self, path: String, description: &Option<String>, work: &Work) -> spec::Kind {
        let Work { plan, mut worker, checks } = work.clone();
        worker.ready.probe = plan.ready.is_some() || !plan.after_ready.is_empty();
        worker.key =
            Key(u32::try_from(self.workers.len()).expect("the tree has too many services and tasks"));
        let named = checks.into_iter().map(|(name, ask)| (format!("{path}{name}"), ask));
        self.branch.checks.extend(named);
        self.workers.push(WorkerPlan { path, description: description.clone(), ..plan });
        spec::Kind::Worker(worker)
    }
}

fn is_worker(child: &spec::Child) -> bool {
    matches!(child.kind, spec::Kind::Worker(_))
}

/// Ids are as in tree files.
fn name(id: &str, path: &str) -> Result<(), BuildError> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || "_.:@-".contains(c);
    match !id.is_empty() && id.chars().all(allowed) {
        true => Ok(()),
        false => {
            let why = format!("{id:?} is not a valid id; allowed: letters, digits and _.:@-");
            Err(BuildError { path: path.to_owned(), why })
        }
    }
}
