//! The runtime: the kernel actor that owns the engine, and a worker actor for each child that has something to run or probe
//! beside its process.
//!
//! * [`kernel`]: takes what has happened, asks the engine, carries out what it decides; never waits for a child.
//! * [`worker`]: one generation of one child: hooks, process, readiness, stop ladder, end.
//! * [`readiness`]: the conditions themselves.
//! * [`health`]: what is asked of those that are ready, and whether one that does not answer hangs or starves.
//! * [`publish`]: the view that `status` shows, read without asking anybody.
//! * [`table`]: what the engine's keys mean. [`inbox`]: the kernel's mailbox. [`rows`]: how a row is printed.
//! * [`running_plan`]: the plans of trees that run, kept small.
//! * [`task`]: futures of this program as children. `branch`: children that it adds while the tree runs.
//! * [`sockets`]: which of them stay open.
//! * [`faults`]: harm on purpose, for `woodward chaos`.
//! * [`groups`]: trees that a cluster places.
//! * [`apply`]: another plan for a tree that runs. [`applied`]: what was read, for the next daemon.
//! * [`own_unit`]: systemd, where it would start woodward again after a shutdown.
//! * [`journal`]: what the next daemon must know. [`block`]: which generations are used up, should that be lost.

pub mod applied;
pub mod apply;
pub(crate) mod apply_first;
mod block;
pub(crate) mod branch;
pub(crate) mod command;
pub mod faults;
pub mod groups;
pub(crate) mod health;
mod inbox;
mod journal;
mod kept_view;
mod kernel;
#[cfg(feature = "full")]
pub(crate) mod own_unit;
mod publish;
pub(crate) mod readiness;
/// Its name in version 0.1.
#[doc(hidden)]
pub use apply as reload;
mod rows;
mod running_plan;
pub mod set;
mod sockets;
mod table;
pub mod task;
#[cfg(test)]
mod tests;
pub mod values;
mod worker;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::oneshot;
use woodward_engine::effect::TreeEnd;
use woodward_engine::{Reply, Time, Verb};

use crate::os::notify::NotifyServer;
use crate::os::pressure::Memory;
use crate::os::{Os, clock};
use crate::plan::Plan;
use crate::record::Record;
pub use crate::record::{Who, view};
use applied::Applied;
use branch::Branch;
use faults::Faults;
use groups::Groups;
use inbox::{Inbox, Input};
use kept_view::KeptView;
use running_plan::RunningPlan;
use task::Tasks;
use view::View;

/// What the rest of the program sees of a running kernel. Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    os: Os,
    inbox: Inbox,
    view: Arc<ArcSwap<KeptView>>,
    published: Arc<publish::Publication>,
    record: Record,
    plans: Arc<ArcSwap<Vec<Arc<RunningPlan>>>>,
    applied: Arc<ArcSwap<Applied>>,
    /// One reload at a time.
    reloading: Arc<tokio::sync::Mutex<()>>,
    /// Told of each of them.
    reloads: Arc<tokio::sync::Notify>,
    faults: Faults,
    groups: Groups,
    /// By how much the wall clock was ahead of the machine's own when the view was written: milliseconds.
    ahead: Arc<std::sync::atomic::AtomicI64>,
}

/// The kernel is gone or rebuilding itself; try again.
#[derive(Debug, thiserror::Error)]
#[error("cannot handle the request: the daemon is stopping")]
pub struct Closed;

/// Why an instance of a template was not asked for.
#[derive(Debug, thiserror::Error)]
pub enum InstanceError {
    /// No kernel.
    #[error(transparent)]
    Closed(#[from] Closed),
    /// An argument is missing or unknown, or what is made of them is no valid worker.
    #[error("cannot start an instance of {path}: {why}")]
    Arguments {
        /// The `simple_one_for_one` supervisor.
        path: String,
        /// What is wrong with them.
        why: String,
    },
}

/// Their names in version 0.1.
#[doc(hidden)]
pub use {ServiceAction as Nudge, ServiceActionError as NudgeError};

/// What is done to a running service without the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceAction {
    /// This signal to its main process.
    Signal(i32),
    /// Its own reload.
    Reload,
}

/// Why a service was not asked.
#[derive(Debug, thiserror::Error)]
pub enum ServiceActionError {
    /// No kernel.
    #[error(transparent)]
    Closed(#[from] Closed),
    /// A supervisor, or nothing.
    #[error("cannot signal or reload {0}: it is not a service")]
    NoWorker(String),
    /// The tree file says nothing of a reload.
    #[error("cannot reload {0}: it has no `reload`")]
    NoReload(String),
    /// No main process.
    #[error("cannot {verb} {path}: it is not running")]
    NotRunning {
        /// `signal` or `reload`.
        verb: &'static str,
        /// Path of the child.
        path: String,
    },
    /// Its reload command.
    #[error("cannot reload {path}: {why}")]
    Failed {
        /// Path of the child.
        path: String,
        /// How the command ended.
        why: String,
    },
}

/// Its name in version 0.1.
#[doc(hidden)]
pub use KernelConfig as Surroundings;

/// What a kernel needs besides the trees.
pub struct KernelConfig {
    /// The keeper's client.
    pub os: Os,
    /// The sd_notify server; without it a service that shall notify is never ready.
    pub notify: Option<NotifyServer>,
    /// Where facts and lines go.
    pub record: Record,
    /// Directory of the run state; `None`: nothing outlives this process.
    pub run: Option<PathBuf>,
    /// What runs and stands in no plan is killed when it has not stopped after this time.
    pub evict_within: Duration,
    /// Harm on purpose.
    pub faults: Faults,
    /// What was read for these plans.
    pub applied: Applied,
    /// What is shared with a cluster.
    pub groups: Groups,
    /// What the tasks in these plans do; a program that runs tree files has none.
    pub tasks: Tasks,
}

/// How it all ended: each tree with its end, in that order.
pub type Ends = Vec<(String, TreeEnd)>;

/// Starts a kernel that runs these plans. The second value resolves when all trees have ended and nothing of them
/// runs; it fails when the kernel itself does. Must be called inside a tokio runtime.
pub async fn start(kernel_config: KernelConfig, plans: Vec<Plan>) -> (Handle, oneshot::Receiver<Ends>) {
    kernel::start(kernel_config, plans).await
}

impl Handle {
    /// The published view; never waits.
    pub fn view(&self) -> Arc<View> {
        let view = self.view.load().view();
        match self.clock_set() {
            Some(by) if view.version > 0 => {
                self.inbox.call();
                Arc::new(view.set_forward(by))
            }
            _ => view,
        }
    }

    /// Returns the current conditions of all trees.
    #[cfg(feature = "full")]
    pub(crate) fn conditions(&self) -> crate::record::condition::Conditions {
        crate::record::condition::Conditions::of(self.view.load().rows(), clock::wall())
    }

    /// Returns the rows at and below `top` with their conditions, as a JSON array.
    pub(crate) fn status_json(&self, top: &str) -> Vec<u8> {
        use crate::record::condition::json_array;
        let dropped = |path: &str| self.record().dropped(path);
        if self.clock_set().is_some() {
            let view = self.view();
            return json_array(|| view.rows().map(std::borrow::Cow::Borrowed), top, dropped);
        }
        let kept = self.view.load_full();
        json_array(|| kept.rows(), top, dropped)
    }

    /// By how much the rows were written by another clock, as somebody has set it: the kernel tells them anew.
    fn clock_set(&self) -> Option<i64> {
        let by = clock::ahead() - self.ahead.load(std::sync::atomic::Ordering::Relaxed);
        (by.unsigned_abs() >= publish::MIN_CLOCK_JUMP).then_some(by)
    }

    /// How many services are as planned, how many there are, and whether nothing is on its way up or down.
    pub(crate) fn count(&self) -> (usize, usize, bool) {
        self.view.load().count()
    }

    /// Asks the engine and waits for its one answer. The view of the reply is published before this returns.
    pub async fn request(&self, path: &str, verb: Verb, who: Who) -> Result<Reply, Closed> {
        let (answer, answered) = oneshot::channel();
        self.inbox.post(Input::Request { path: path.into(), verb, who, answer });
        answered.await.map_err(|_| Closed)
    }

    /// Makes an instance of the template of the `simple_one_for_one` supervisor `path` with these `${arg.…}` (name,
    /// value) and waits for the engine's one answer.
    pub async fn start_instance(
        &self,
        path: &str,
        args: &[(String, String)],
        who: Who,
    ) -> Result<Reply, InstanceError> {
        self.start_named_instance(path, args, who).await.map(|(reply, _)| reply)
    }

    /// The same, with the path of what was started.
    pub(crate) async fn start_named_instance(
        &self,
        path: &str,
        args: &[(String, String)],
        who: Who,
    ) -> Result<(Reply, Option<String>), InstanceError> {
        let (answer, answered) = oneshot::channel();
        self.inbox.post(Input::Instance { path: path.into(), args: args.to_vec(), who, answer });
        answered.await.map_err(|_| Closed)?
    }

    /// Adds a child with all below it and starts it (`start_child/2`).
    pub(crate) async fn start_child(&self, above: &str, branch: Branch, who: Who) -> Result<Reply, Closed> {
        let (answer, answered) = oneshot::channel();
        self.inbox.post(Input::Child { above: above.into(), branch: Box::new(branch), who, answer });
        answered.await.map_err(|_| Closed)
    }

    /// Resolves when something is published that this view does not have.
    pub(crate) async fn changed(&self, version: u64) {
        loop {
            let next = self.published.next();
            if self.view.load().version != version {
                return;
            }
            next.await;
        }
    }

    /// Resolves when the view has all that was told so far: facts go out at once, the view they make a little later.
    pub(crate) async fn caught_up(&self) {
        let next = self.published.next();
        if self.published.is_behind() {
            // A kernel that has ended publishes nothing any more.
            let _ = tokio::time::timeout(Duration::from_secs(1), next).await;
        }
    }

    /// Resolves after the next apply, dry or not: of large trees that needs much memory.
    pub(crate) async fn reloaded(&self) {
        self.reloads.notified().await;
        drop(self.reloading.lock().await);
    }

    /// Sends a signal to a service, or has it reload; a reload command has ended when this returns.
    pub async fn act(&self, path: &str, action: ServiceAction, who: Who) -> Result<(), ServiceActionError> {
        let (answer, answered) = oneshot::channel();
        self.inbox.post(Input::ServiceAction { path: path.into(), action, who, answer });
        answered.await.map_err(|_| Closed)?
    }

    /// Its name in version 0.1.
    #[doc(hidden)]
    pub async fn nudge(&self, path: &str, action: ServiceAction, who: Who) -> Result<(), ServiceActionError> {
        self.act(path, action, who).await
    }

    /// Passes a signal that an init was sent on to a service; false: it does not run, or the signal is one that services
    /// have to handle and would only kill it. If the service ends by it, everything else is stopped.
    pub async fn pass_on(&self, path: &str, signal: i32) -> bool {
        let (answer, answered) = oneshot::channel();
        self.inbox.post(Input::PassOn { path: path.into(), signal, answer });
        matches!(answered.await, Ok(Ok(())))
    }

    /// Memory that a generation takes now, if that can be told; `pid` is its main process.
    pub fn memory(&self, path: &str, generation: u64, pid: i32) -> Option<Memory> {
        self.os.memory(path, generation, pid)
    }

    /// What a generation uses now; `pid` is its main process.
    #[cfg(feature = "full")]
    pub fn usage(&self, path: &str, generation: u64, pid: i32) -> crate::os::usage::Usage {
        self.os.usage(path, generation, pid)
    }

    /// The engine's clock, for times in a [`Verb`].
    pub fn now(&self) -> Time {
        clock::now()
    }

    /// Ordered stop of everything, then the daemon ends.
    pub fn shut_down(&self, who: Who) {
        self.inbox.post(Input::ShutDown { who });
    }

    /// As if somebody had sent the keeper SIGTERM; `who` asked for it, if it is to begin here.
    pub fn end(&self, who: Option<Who>) {
        who.into_iter().for_each(|who| self.shut_down(who));
        let keeper = nix::unistd::Pid::from_raw(self.os.keeper());
        // A keeper that is gone takes its daemon along.
        let _ = nix::sys::signal::kill(keeper, nix::sys::signal::Signal::SIGTERM);
    }

    /// No more patience: everything that runs is killed, and whatever is asked to stop from now on.
    pub fn kill_all(&self) {
        self.inbox.post(Input::KillAll);
    }

    /// Harm on purpose.
    pub fn faults(&self) -> &Faults {
        &self.faults
    }

    /// Facts and lines.
    pub fn record(&self) -> &Record {
        &self.record
    }

    /// The plans that run, put together anew for each call.
    pub fn plans(&self) -> Vec<Arc<Plan>> {
        self.plans.load().iter().map(|plan| Arc::new(plan.whole())).collect()
    }

    /// The plans that run, without their workers and what is below their roots.
    pub(crate) fn heads(&self) -> Vec<Arc<Plan>> {
        self.plans.load().iter().map(|plan| plan.head()).collect()
    }

    /// The plan of the tree that `path` is in.
    #[cfg(feature = "full")]
    pub(crate) fn plan_of(&self, path: &str) -> Option<Arc<Plan>> {
        let plans = self.plans.load();
        let plan = plans.iter().find(|plan| crate::record::format::is_within(path, &plan.tree.id))?;
        Some(Arc::new(plan.whole()))
    }

    /// The paths of all planned workers.
    #[cfg(feature = "full")]
    pub(crate) fn planned_paths(&self) -> Vec<Arc<str>> {
        let plans = self.plans.load();
        plans.iter().flat_map(|plan| &plan.workers).map(|worker| worker.path.clone()).collect()
    }
}
