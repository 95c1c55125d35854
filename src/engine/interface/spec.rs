//! Specifications of the trees, supervisors and children that the engine supervises.
//!
//! The terms are those of OTP's `supervisor(3)`, and [`Default`] gives OTP's default values.
//! Settings that OTP does not have are marked *beyond OTP*, and default to OTP's behaviour. Tree
//! files have different defaults, which the tree file reader applies.

use crate::interface::event::Key;
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

/// One tree: a root supervisor with a name.
#[derive(Clone, Debug, PartialEq)]
pub struct Tree {
    /// The first component of every path in this tree.
    pub id: Box<str>,
    /// The root supervisor. Every value of `exhausted` is allowed here.
    pub root: Supervisor,
    /// *Beyond OTP.* The time limit for stopping the whole tree, or `None` for no limit.
    pub shutdown: Option<Duration>,
    /// The seed for the jitter of all backoffs in this tree.
    pub seed: u64,
}

/// Supervisor flags and child specifications.
#[derive(Clone, Debug, PartialEq)]
pub struct Supervisor {
    /// Which siblings restart when one child exits.
    pub strategy: Strategy,
    /// The most restarts allowed within `period`. With more, the supervisor gives up.
    pub intensity: u32,
    /// The length of the restart window in whole seconds, at least 1.
    pub period: u32,
    /// Whether the normal exit of significant children ends the supervisor.
    pub auto_shutdown: AutoShutdown,
    /// *Beyond OTP.* The order in which the children start and stop.
    pub order: Order,
    /// *Beyond OTP.* What happens when a child fails during the initial start.
    pub initial_start: InitialStart,
    /// *Beyond OTP.* What happens when the restart limit is exceeded.
    pub exhausted: Exhausted,
    /// *Beyond OTP.* A parked supervisor is tried again after this time.
    pub retry_after: Option<Duration>,
    /// *Beyond OTP.* This supervisor does not start with its siblings, but only when an operator
    /// starts it.
    pub manual: bool,
    /// *Beyond OTP.* A child that fails because a direct or indirect dependency is down is not
    /// counted. A worker that crashes right after an operator has started it is parked. A
    /// child that hangs in its start or stop does not delay its independent siblings. The
    /// children also wait for the `after` of this supervisor.
    pub contains_failures: bool,
    /// *Beyond OTP*, with [`Order::Dependencies`]. When the supervisor stops, its children stop
    /// one at a time, in reverse list order as far as `after` allows.
    pub stops_in_turn: bool,
    /// *Beyond OTP.* See [`Child::restart_with`].
    pub restart_with: Vec<Box<str>>,
    /// *Beyond OTP.* See [`Child::optional_after`].
    pub optional_after: Vec<Box<str>>,
    /// The children, in start order, or the template of `simple_one_for_one`.
    pub children: Children,
}

impl Default for Supervisor {
    fn default() -> Self {
        Supervisor {
            strategy: Strategy::OneForOne,
            intensity: 1,
            period: 5,
            auto_shutdown: AutoShutdown::Never,
            order: Order::Listed,
            initial_start: InitialStart::Fail,
            exhausted: Exhausted::Escalate,
            retry_after: None,
            manual: false,
            contains_failures: false,
            stops_in_turn: false,
            restart_with: Vec::new(),
            optional_after: Vec::new(),
            children: Children::List(Vec::new()),
        }
    }
}

impl Supervisor {
    /// Returns the children as a list. A template counts as one child.
    pub fn list(&self) -> &[Child] {
        match &self.children {
            Children::List(children) => children,
            Children::Template(child) => std::slice::from_ref(child),
        }
    }

    /// Returns the indices of the children that restart when the child at index `at` crashes: its
    /// [`restart_group`], and the children that follow it through `restart_with`.
    pub fn restart_group(&self, at: usize) -> Vec<usize> {
        match self.list().get(at) {
            Some(child) if child.is_job() => vec![at],
            _ => self.restart_groups()(at),
        }
    }

    /// Returns a function that computes [`Supervisor::restart_group`] for any child that is not a
    /// job.
    pub fn restart_groups(&self) -> impl Fn(usize) -> Vec<usize> + use<> {
        let list = self.list();
        let followed = || positions(list, Child::restart_with);
        groups_with_followers(self.strategy, self.order, &after(list), followed)
    }
}

/// Returns, for each child, the indices of the siblings named in its `after`.
pub fn after(children: &[Child]) -> Vec<Vec<usize>> {
    positions(children, |child| &child.after)
}

/// Returns, for each child, the indices of the siblings named in its `after` or its
/// `optional_after`.
pub fn predecessors(children: &[Child]) -> Vec<Vec<usize>> {
    let optional = positions(children, Child::optional_after);
    after(children)
        .into_iter()
        .zip(optional)
        .map(|(needed, optional)| [needed, optional].concat())
        .collect()
}

pub(crate) fn positions(
    children: &[Child],
    ids: impl Fn(&Child) -> &[Box<str>],
) -> Vec<Vec<usize>> {
    let places: HashMap<&str, usize> =
        children.iter().enumerate().map(|(at, child)| (&*child.id, at)).collect();
    let named =
        |child: &Child| ids(child).iter().filter_map(|id| places.get(&**id).copied()).collect();
    children.iter().map(named).collect()
}

/// Like [`restart_groups`], with the children that follow a member through `restart_with`.
/// `followed` returns the indices that each sibling names there.
pub(crate) fn groups_with_followers<F: FnOnce() -> Vec<Vec<usize>>>(
    strategy: Strategy,
    order: Order,
    after: &[Vec<usize>],
    followed: F,
) -> Box<dyn Fn(usize) -> Vec<usize>> {
    match (strategy, order) {
        (Strategy::OneForOne, Order::Dependencies) => {
            Box::new(restart_groups(Strategy::RestForOne, order, &followed()))
        }
        // The other strategies restart all dependents anyway.
        _ => Box::new(restart_groups(strategy, order, after)),
    }
}

/// Returns the indices of the siblings that restart when the child at index `at` crashes, in list
/// order and including that child. Temporary members of the group are only stopped.
///
/// `after` has the indices of each sibling's dependencies.
pub fn restart_group(
    strategy: Strategy,
    order: Order,
    at: usize,
    after: &[Vec<usize>],
) -> Vec<usize> {
    restart_groups(strategy, order, after)(at)
}

/// Returns a function that computes [`restart_group`] for any index. This is faster for many
/// queries about the same siblings.
pub fn restart_groups(
    strategy: Strategy,
    order: Order,
    after: &[Vec<usize>],
) -> impl Fn(usize) -> Vec<usize> + use<> {
    let all = after.len();
    let by_dependencies = (strategy, order) == (Strategy::RestForOne, Order::Dependencies);
    let dependents_of = if by_dependencies { direct_dependents(after) } else { Vec::new() };
    move |at| match (strategy, order) {
        (Strategy::OneForOne | Strategy::SimpleOneForOne, _) => vec![at],
        (Strategy::OneForAll, _) => (0..all).collect(),
        (Strategy::RestForOne, Order::Listed) => (at..all).collect(),
        (Strategy::RestForOne, Order::Dependencies) => reachable_from(at, &dependents_of),
    }
}

/// Returns index `at` and the indices of its transitive dependents, in list order.
pub fn dependents(at: usize, after: &[Vec<usize>]) -> Vec<usize> {
    reachable_from(at, &direct_dependents(after))
}

/// Returns, for each sibling, the indices of the siblings that name it in `after`.
pub(crate) fn direct_dependents(after: &[Vec<usize>]) -> Vec<Vec<usize>> {
    let mut behind = vec![Vec::new(); after.len()];
    for (late, early) in after.iter().enumerate() {
        for &early in early {
            behind[early].push(late);
        }
    }
    behind
}

fn reachable_from(at: usize, behind: &[Vec<usize>]) -> Vec<usize> {
    let mut found = BTreeSet::from([at]);
    let mut open = vec![at];
    while let Some(next) = open.pop() {
        open.extend(behind[next].iter().copied().filter(|&late| found.insert(late)));
    }
    found.into_iter().collect()
}

/// The children of a supervisor.
#[derive(Clone, Debug, PartialEq)]
pub enum Children {
    /// A fixed list, in start order.
    List(Vec<Child>),
    /// The worker from which `simple_one_for_one` starts instances. They are named after its `id`:
    /// `id#1`, `id#2`, ...
    Template(Box<Child>),
}

/// A child specification.
#[derive(Clone, Debug, PartialEq)]
pub struct Child {
    /// The child's name, which is unique among its siblings.
    pub id: Box<str>,
    /// When the child is restarted.
    pub restart: Restart,
    /// Whether the child's exit counts for `auto_shutdown`.
    pub significant: bool,
    /// How the child is stopped. For a supervisor, a time is the deadline for its whole subtree
    /// (*beyond OTP*).
    pub shutdown: Shutdown,
    /// *Beyond OTP*, with [`Order::Dependencies`]: ids of siblings that must be ready before it
    /// starts.
    pub after: Vec<Box<str>>,
    /// *Beyond OTP.* The delay between restarts. With `None` the child restarts at once, as in
    /// OTP.
    pub backoff: Option<Backoff>,
    /// Whether the child is a worker or a supervisor.
    pub kind: Kind,
}

impl Child {
    /// Returns the stop timeout with which the child counts toward a deadline.
    pub fn counted_shutdown(&self) -> Shutdown {
        match &self.kind {
            Kind::Worker(worker) => worker.counted_shutdown(self.shutdown),
            Kind::Supervisor(_) => self.shutdown,
        }
    }

    /// Returns whether the child is a worker with [`Worker::job`].
    pub fn is_job(&self) -> bool {
        matches!(&self.kind, Kind::Worker(worker) if worker.job)
    }

    /// *Beyond OTP.* Returns the ids in `after` with which the child also stops and restarts. It
    /// stops before a planned stop of such a dependency, and restarts after the dependency has
    /// come back from a crash.
    pub fn restart_with(&self) -> &[Box<str>] {
        match &self.kind {
            Kind::Worker(worker) => &worker.restart_with,
            Kind::Supervisor(supervisor) => &supervisor.restart_with,
        }
    }

    /// Replaces [`Child::restart_with`].
    pub fn set_restart_with(&mut self, ids: Vec<Box<str>>) {
        match &mut self.kind {
            Kind::Worker(worker) => worker.restart_with = ids,
            Kind::Supervisor(supervisor) => supervisor.restart_with = ids,
        }
    }

    /// *Beyond OTP*, with [`Order::Dependencies`]. Returns the ids of the siblings that the child
    /// starts after and stops before, when they start or stop together. It does not need them,
    /// and waits only for their first attempts.
    pub fn optional_after(&self) -> &[Box<str>] {
        match &self.kind {
            Kind::Worker(worker) => &worker.optional_after,
            Kind::Supervisor(supervisor) => &supervisor.optional_after,
        }
    }

    /// Replaces [`Child::optional_after`].
    pub fn set_optional_after(&mut self, ids: Vec<Box<str>>) {
        match &mut self.kind {
            Kind::Worker(worker) => worker.optional_after = ids,
            Kind::Supervisor(supervisor) => supervisor.optional_after = ids,
        }
    }
}

/// The kind of a child, with the settings for that kind.
#[derive(Clone, Debug, PartialEq)]
pub enum Kind {
    /// A process, task or one-shot.
    Worker(Worker),
    /// A supervisor with children of its own.
    Supervisor(Supervisor),
}

/// The settings of a worker. All fields except `key` are *beyond OTP*.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Worker {
    /// The embedder's identifier for the program to start. It is passed back in
    /// [`crate::Effect::Start`].
    pub key: Key,
    /// The worker does a job and exits. A successful exit is treated like OTP's `ignore`, and any
    /// other as a failed start.
    pub oneshot: bool,
    /// The one-shot runs only on request, and its failure has no consequences. See [`crate::job`].
    pub job: bool,
    /// The one-shot is an init step. It is not retried, and its failure stops the tree with its
    /// exit status.
    pub init: bool,
    /// What follows when the command of a one-shot has run and failed.
    pub failed_run: FailedRun,
    /// The supervisor does not wait for the retries of a failed start before it counts as ready.
    pub retries_aside: bool,
    /// A cleanup follows its exit, and may take as long as its stop timeout again.
    pub has_cleanup: bool,
    /// When the worker counts as ready.
    pub ready: Ready,
    /// The worker's own restart limit, which replaces the supervisor's.
    pub limit: Option<Limit>,
    /// How the worker's exit statuses are interpreted.
    pub ends: Ends,
    /// The worker's final exit stops the tree, and its exit status becomes the tree's.
    pub essential: bool,
    /// The longest time that a one-shot may run. Exceeding it is a failed start.
    pub runtime_max: Option<Duration>,
    /// Whether [`Child::shutdown`] was configured, or is a default that yields to other needs.
    pub shutdown_origin: ShutdownOrigin,
    /// How the worker is stopped after a failed health check. See [`Worker::unhealthy_shutdown`].
    pub shutdown_if_sick: Option<Shutdown>,
    /// The worker does not start with its siblings, but only when an operator starts it.
    pub manual: bool,
    /// Siblings with the same nonzero number do the same work. If the strategy restarts them
    /// individually, an apply replaces them one at a time, each after the previous one is
    /// ready.
    pub pool: u32,
    /// See [`Child::restart_with`].
    pub restart_with: Vec<Box<str>>,
    /// See [`Child::optional_after`].
    pub optional_after: Vec<Box<str>>,
}

/// *Beyond OTP*: what follows when the command of a one-shot has run and failed. A command that
/// could not be executed has changed nothing, so its start is retried as usual. So is an exit
/// status in [`Ends::force`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum FailedRun {
    /// The restart type decides, as after any failed start.
    #[default]
    Retry,
    /// The one-shot is parked until an operator or an apply starts it.
    Park,
    /// Like `Park`, but a tree that is still starting gives up.
    GiveUp,
}

impl Worker {
    /// Returns whether this is a one-shot whose failed run is not repeated, although its restart
    /// type would repeat it.
    pub fn runs_once(&self) -> bool {
        self.failed_run != FailedRun::Retry
    }

    /// Returns the stop timeout with which a worker that has this `shutdown` counts toward a
    /// deadline.
    pub fn counted_shutdown(&self, shutdown: Shutdown) -> Shutdown {
        match self.shutdown_origin {
            ShutdownOrigin::Configured => shutdown,
            ShutdownOrigin::Default | ShutdownOrigin::DefaultInInit => {
                Shutdown::Time(SHORT_SHUTDOWN)
            }
        }
    }

    /// Returns how a worker that has this `shutdown` is stopped after a failed health check.
    pub fn unhealthy_shutdown(&self, shutdown: Shutdown) -> Shutdown {
        self.shutdown_if_sick.unwrap_or(self.counted_shutdown(shutdown))
    }

    /// Returns the settings of an *external* worker, which stands for a service that runs
    /// elsewhere.
    ///
    /// It is waited for without a time limit. When it exits or fails, its restart group is
    /// restarted at once, and the restart is never counted, because the failure is not this
    /// supervisor's and giving up would not repair it.
    pub fn external(key: Key, settle: Duration) -> Worker {
        let ready = Ready { probe: true, within: None, settle };
        Worker { key, ready, limit: Some(Limit::UNCOUNTED), ..Worker::default() }
    }

    /// Returns whether this is an [external](Worker::external) worker.
    pub fn is_external(&self) -> bool {
        self.limit == Some(Limit::UNCOUNTED)
    }
}

/// The conditions under which a started worker counts as ready.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Ready {
    /// The worker has a readiness probe, whose success is reported with [`crate::Event::Ready`].
    pub probe: bool,
    /// The time limit for the probe to succeed, counted from the start. `None` means no limit.
    pub within: Option<Duration>,
    /// How long the worker must keep running after the probe has succeeded or, without a probe,
    /// after its start.
    pub settle: Duration,
}

/// Rules for interpreting the exit status of a process, beyond "0 is a normal exit".
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Ends {
    /// Statuses that count as a normal exit, in addition to code 0.
    pub success: Vec<Status>,
    /// Statuses after which a retry cannot help. The worker is parked at once, whatever its
    /// restart type, and no restart is counted.
    pub prevent: Vec<Status>,
    /// Statuses after which the worker is restarted, whatever its restart type.
    pub force: Vec<Status>,
    /// The signal that asks the worker to stop, such as 15.
    pub stop_signal: i32,
}

/// An exit status to compare with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Status {
    /// The process exited with this code.
    Code(i32),
    /// The process was terminated by this signal.
    Signal(i32),
}

/// Restart strategies (OTP).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Strategy {
    /// Restarts only the child that exited.
    OneForOne,
    /// Restarts all children.
    OneForAll,
    /// Restarts the child that exited and those started after it or, in dependency order, its
    /// transitive dependents.
    RestForOne,
    /// Like `OneForOne`, but the children are instances of one template and are added at run time.
    SimpleOneForOne,
}

impl Strategy {
    /// All strategies.
    pub const ALL: [Strategy; 4] =
        [Strategy::OneForOne, Strategy::OneForAll, Strategy::RestForOne, Strategy::SimpleOneForOne];

    /// Returns OTP's name for the strategy, which tree files, the history and traces also use.
    pub const fn name(self) -> &'static str {
        match self {
            Strategy::OneForOne => "one_for_one",
            Strategy::OneForAll => "one_for_all",
            Strategy::RestForOne => "rest_for_one",
            Strategy::SimpleOneForOne => "simple_one_for_one",
        }
    }

    /// Returns the strategy with this name.
    pub fn named(name: &str) -> Option<Strategy> {
        Strategy::ALL.into_iter().find(|strategy| strategy.name() == name)
    }
}

/// `auto_shutdown` (OTP 24).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AutoShutdown {
    /// The supervisor never shuts down automatically.
    Never,
    /// The supervisor shuts down when any significant child exits by itself and is not restarted.
    AnySignificant,
    /// The supervisor shuts down when the last significant child does so.
    AllSignificant,
}

/// *Beyond OTP*: the order in which siblings start and stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Order {
    /// Children start one at a time in list order, and stop in reverse (OTP).
    Listed,
    /// Children start in parallel as far as `after` allows, and stop in reverse.
    Dependencies,
}

/// *Beyond OTP*: what happens when a child fails to start during the initial start of its
/// supervisor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum InitialStart {
    /// The children that were started are stopped, and the supervisor fails to start (OTP).
    Fail,
    /// The failure is treated as a crash, so it is counted and retried.
    Retry,
}

/// *Beyond OTP*: what happens when a restart limit is exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Exhausted {
    /// The supervisor exits, and its parent handles that like any child's exit (OTP). At the root,
    /// this is the same as `Exit`.
    Escalate,
    /// The supervisor or child stays down until an operator starts it or `retry_after` has passed.
    Park,
    /// Root only: the tree ends.
    Exit,
    /// Root only: the tree is handed to another node.
    Failover,
    /// Root only: the machine is rebooted.
    Reboot,
}

/// Restart types (OTP).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Restart {
    /// Always restarted.
    Permanent,
    /// Restarted unless it exited normally.
    Transient,
    /// Never restarted.
    Temporary,
}

/// How a child is stopped (OTP).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Shutdown {
    /// Killed at once.
    BrutalKill,
    /// Asked to stop, and killed after this time.
    Time(Duration),
    /// Asked to stop, and waited for without a time limit.
    Infinity,
}

impl Shutdown {
    /// Returns the time after which the child is killed, or `None` if there is no limit.
    #[doc(hidden)]
    pub fn limit(self) -> Option<Duration> {
        match self {
            Shutdown::BrutalKill => Some(Duration::ZERO),
            Shutdown::Time(time) => Some(time),
            Shutdown::Infinity => None,
        }
    }
}

/// The stop timeout of a service that sets none. It is long enough for a store to save its data.
pub const DEFAULT_SHUTDOWN: Duration = Duration::from_secs(90);

/// OTP's default stop timeout. It replaces [`DEFAULT_SHUTDOWN`] where a long wait does harm.
pub const SHORT_SHUTDOWN: Duration = Duration::from_secs(5);

/// *Beyond OTP*: where the stop timeout of a worker comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum ShutdownOrigin {
    /// The timeout applies as it is.
    #[default]
    Configured,
    /// The timeout is [`SHORT_SHUTDOWN`] for an unhealthy worker, and counts as that toward the
    /// deadline of a supervisor.
    Default,
    /// Like `Default`. The timeout is also [`SHORT_SHUTDOWN`] while the whole tree stops and another
    /// worker awaits its turn.
    DefaultInInit,
}

/// *Beyond OTP*: the delay between restarts.
///
/// Restarts are numbered from 0 since the last reset. Restart `n` is immediate if `n < immediate`.
/// Otherwise it waits `first * factor^(n - immediate)`, varied by up to `jitter_percent` and never
/// more than `max`.
#[derive(Clone, Debug, PartialEq)]
pub struct Backoff {
    /// The number of restarts without a delay.
    pub immediate: u32,
    /// The first delay.
    pub first: Duration,
    /// The factor by which each delay exceeds the previous one.
    pub factor: f64,
    /// The longest delay.
    pub max: Duration,
    /// The jitter, from 0 to 100 percent. It is derived from the seed, the path and `n`, so a
    /// replay gives the same delays.
    pub jitter_percent: u8,
    /// The backoff is reset once the child has been ready for this long without interruption.
    pub reset_after: Duration,
}

impl Default for Backoff {
    /// Returns the backoff of tree files: one immediate restart, and then delays that double from 2
    /// s to 30 s.
    fn default() -> Backoff {
        let max = Duration::from_secs(30);
        let first = Duration::from_secs(2);
        Backoff { immediate: 1, first, factor: 2.0, max, jitter_percent: 10, reset_after: max }
    }
}

/// *Beyond OTP*: a restart limit for a single child.
#[derive(Clone, Debug, PartialEq)]
pub struct Limit {
    /// The most restarts allowed within `period`.
    pub intensity: u32,
    /// The length of the restart window in seconds.
    pub period: u32,
    /// What happens when the limit is exceeded: `Park` or `Escalate`.
    pub exhausted: Exhausted,
    /// A parked child is tried again after this time.
    pub retry_after: Option<Duration>,
    /// With a time, only failed starts are counted, and a run that was ready for less than this
    /// time is a failed start. Failed starts are then retried whatever the restart type, and a
    /// longer run clears the count.
    pub min_uptime: Option<Duration>,
}

impl Limit {
    /// The limit that marks an external worker. No real limit has a period of 0.
    const UNCOUNTED: Limit = Limit {
        intensity: u32::MAX,
        period: 0,
        exhausted: Exhausted::Park,
        retry_after: None,
        min_uptime: None,
    };
}
