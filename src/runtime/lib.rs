//! Runs trees: the dispatcher actor owns the engine and carries out its decisions, and workers
//! manage the processes of each service.
//!
//! | Module | Purpose |
//! |---|---|
//! | `dispatcher` | Feeds inputs to the engine and carries out its effects. It never waits for a child. |
//! | `worker` | Takes one generation of a child through its hooks, start, readiness and stop. |
//! | `probes` | Finds out whether a service is ready, healthy or busy. |
//! | `status` | Builds the view that clients read, with the cause of each child's state. |
//! | `plans` | Maps the engine's keys to plans, stores those compactly, and overrides their limits. |
//! | `embedding` | Runs async tasks as children, and adds children at run time. |
//! | `jobs` | Keeps the progress of scheduled jobs, and decides when they are due. |
//! | [`faults`] | Injects faults for `woodward chaos`. |
//! | `hosts` | Starts and stops failover groups, and follows services on other hosts. |
//! | `changes` | Orders all changes, gives each revision its number and outcome, and stores the revisions. |
//! | [`apply`] | Reads, prepares and switches the plan of a running tree. |
//! | `verdict` | Decides whether a request has succeeded, for every command. |
//! | `recovery` | Saves what the next daemon needs to take over, and decides what a cold start can run. |
//! | `access` | Connects an operator to a service's terminal, or to a command in its environment. |
//! | `saved` | Keeps the stops and variables that survive a reboot and a failover. |
//! | `durable` | Writes what must survive a reboot, and reports what it cannot read or write. |
//! | `supervisord` | Changes the groups of a `supervisord.conf`, and serves its event listeners. |
//! | `command` | Runs helper commands for woodward itself. |
//! | `surviving_containers` | Finds out which Docker containers have outlived their services. |
//! | `systemd` | Records which unit runs a tree, orders its stop, and keeps systemd from restarting it after a shutdown. |
//!
//! Other crates reach all of this through a [`Handle`]. Changes, revisions, saved decisions and
//! supervisord's groups have types of their own, which its methods `changes`, `revisions`, `saver`
//! and `program_groups` return.
//!
//! This crate may use `woodward-host` and the crates below it. Start reading at `dispatcher`.
//!
//! The crate is internal to woodward, and any release may change it.

#![allow(
    missing_docs,
    rustdoc::private_intra_doc_links,
    reason = "most items are public only for the other crates of woodward"
)]
// These macros panic when the write fails, for example on a full disk.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]
// A build without some feature leaves out the only users of much shared code.
#![cfg_attr(
    not(all(
        feature = "program",
        feature = "full",
        feature = "tls",
        feature = "web",
        feature = "config"
    )),
    allow(dead_code, unused_imports)
)]

mod access;
pub mod apply;
pub mod changes;
pub mod command;
mod dispatcher;
pub mod durable;
pub mod embedding;
pub mod faults;
pub mod hosts;
pub mod jobs;
pub mod plans;
pub mod probes;
pub mod recovery;
#[cfg(test)]
#[path = "../../tests/support/reset_at_start.rs"]
mod reset_at_start;
pub mod saved;
pub mod status;
pub mod supervisord;
mod surviving_containers;
pub mod systemd;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
pub mod verdict;
mod worker;

#[cfg(any(test, feature = "testing"))]
pub use recovery::state_log::fuzz::state_log as fuzz_state_log;
#[cfg(all(feature = "full", any(test, feature = "testing")))]
pub use supervisord::fuzz::event_listener as fuzz_event_listener;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::oneshot;
use woodward_engine::effect::TreeEnd;
use woodward_engine::{Reply, Time, Verb};
use woodward_host::os::cgroups::pressure::Memory;
use woodward_host::os::channels::notify::NotifyServer;
use woodward_host::os::{Os, clock};
use woodward_host::record::Record;
pub use woodward_host::record::Who;
use woodward_host::record::view::View;
use woodward_model::plan::Plan;
use woodward_model::util::task::spawn;

pub use access::console::{AttachMode, Attachment, ConsoleEvent, ShownOutput};
pub use access::operator::ClientTerminal;
pub use dispatcher::impact::Impact;
use dispatcher::inbox::{Inbox, Input};
use embedding::task::Tasks;
use faults::Faults;
use hosts::groups::Groups;
use plans::running_plan::RunningPlan;
use recovery::applied::Applied;
pub use status::compact_view::CompactView;
pub use worker::{Execution, Streams};

/// A handle through which the rest of the program talks to the dispatcher. It is cheap to clone.
#[derive(Clone)]
pub struct Handle {
    os: Os,
    inbox: Inbox,
    view: Arc<ArcSwap<CompactView>>,
    publication: Arc<status::publish::Publication>,
    record: Record,
    plans: Arc<ArcSwap<Vec<Arc<RunningPlan>>>>,
    applied: Arc<ArcSwap<Applied>>,
    revisions: Arc<changes::Revisions>,
    change_progress: Arc<changes::Progress>,
    images: Arc<changes::moved_images::MovedImages>,
    saver: Arc<saved::Saver>,
    durable: durable::Durable,
    /// The number of stop signals that [`Handle::end`] has sent.
    own_stop_signals: Arc<std::sync::atomic::AtomicUsize>,
    faults: Faults,
    groups: Groups,
    /// What this host wants from the service directory.
    directory: tokio::sync::watch::Sender<hosts::directory::Wanted>,
    /// The operations that busy services delay, and the latest ones that they have delayed.
    waits: tokio::sync::watch::Sender<Vec<woodward_host::record::waits::OpenWait>>,
    /// The wall clock minus the monotonic clock when the view was published, in milliseconds.
    clock_offset: Arc<std::sync::atomic::AtomicI64>,
    deadlines: Arc<dispatcher::deadlines::Deadlines>,
    /// The dispatcher's record of the programs of a `supervisord.conf`.
    supervisord: Arc<std::sync::Mutex<std::sync::Weak<supervisord::Supervisord>>>,
}

/// The error for a request that the dispatcher dropped, because it has exited or is recovering from
/// a panic.
#[derive(Debug, thiserror::Error)]
#[error("cannot handle the request: the daemon is stopping")]
pub struct Closed;

/// The reason why a request to start an instance of a template was not passed to the engine.
#[derive(Debug, thiserror::Error)]
pub enum InstanceError {
    /// The dispatcher is not available.
    #[error(transparent)]
    Closed(#[from] Closed),
    /// An argument is missing or unknown, or the arguments do not produce a valid service.
    #[error("cannot start an instance of {path}: {why}")]
    Arguments {
        /// The path of the `simple_one_for_one` supervisor.
        path: String,
        /// What is wrong with the arguments.
        why: String,
    },
}

/// An action on a running service that does not involve the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceAction {
    /// Sends this signal to the service's main process.
    Signal(i32),
    /// Makes the service reload its configuration, as its `reload` key specifies.
    Reload,
}

/// The reason why a [`ServiceAction`] failed.
#[derive(Debug, thiserror::Error)]
pub enum ServiceActionError {
    /// The dispatcher is not available.
    #[error(transparent)]
    Closed(#[from] Closed),
    /// The path names a supervisor or a task, or does not exist.
    #[error("cannot signal or reload {0}: it is not a service")]
    NoWorker(String),
    /// The service has no `reload` key in its tree file.
    #[error("cannot reload {0}: its `reload` key is not set")]
    NoReload(String),
    /// The service has no main process.
    #[error("cannot {verb} {path}: it is not running")]
    NotRunning {
        /// The action: `signal` or `reload`.
        verb: &'static str,
        /// The path of the service.
        path: String,
    },
    /// The reload command failed, or the service is not ready yet.
    #[error("cannot reload {path}: {why}")]
    Failed {
        /// The path of the service.
        path: String,
        /// The reason for the failure.
        why: String,
    },
}

/// Everything that the dispatcher needs besides the plans.
pub struct KernelConfig {
    /// The client of the keeper.
    pub os: Os,
    /// The sd_notify server. Without it, a service with `ready.notify` never becomes ready.
    pub notify: Option<NotifyServer>,
    /// The store for events and service output.
    pub record: Record,
    /// The directory of the run state, or `None` to save nothing for a later daemon.
    pub run: Option<PathBuf>,
    /// How long a service that is found running but is in no plan may take to stop before it is
    /// killed.
    pub evict_within: Duration,
    /// The fault injector for `woodward chaos`.
    pub faults: Faults,
    /// The saved copy of the files from which the plans were read.
    pub applied: Applied,
    /// The failover state that is shared with the cluster task.
    pub groups: Groups,
    /// The task functions and checks of an embedding program. It is empty in the daemon.
    pub tasks: Tasks,
}

/// The ID of each tree and how it terminated, in the order of termination.
pub type Ends = Vec<(String, TreeEnd)>;

/// Starts a dispatcher that runs these plans. It must be called inside a tokio runtime.
///
/// The receiver resolves when all trees have terminated and none of their processes is left. It
/// fails if the dispatcher fails.
pub async fn start(config: KernelConfig, plans: Vec<Plan>) -> (Handle, oneshot::Receiver<Ends>) {
    start_with_saved(config, plans, saved::Saved::default(), None).await
}

/// Like [`start`], with the decisions that operators have saved. `node` is this host's name in the
/// service directory, if it uses one.
pub async fn start_with_saved(
    mut config: KernelConfig,
    plans: Vec<Plan>,
    saved: saved::Saved,
    node: Option<&str>,
) -> (Handle, oneshot::Receiver<Ends>) {
    let snapshots = config.applied.narrow_snapshots();
    let (handle, ended) = dispatcher::start(config, plans, Arc::new(saved), &snapshots).await;
    // The operations that are resumed next must know that other hosts may depend on them.
    if let Some(node) = node {
        handle.join_directory(node);
    }
    handle.changes().resume(snapshots);
    spawn(handle.clone().resume_deferred());
    spawn(handle.saver.clone().tidy());
    spawn(handle.record.clone().check_history());
    handle.keep_last_rows();
    (handle, ended)
}

#[cfg(feature = "full")]
type ConditionByPath =
    std::collections::HashMap<String, woodward_host::record::analysis::condition::Condition>;
#[cfg(feature = "full")]
type RootByPath = std::collections::HashMap<String, woodward_host::record::state::RootCause>;

impl Handle {
    /// Returns the latest published view as `embed` shows it, without waiting. Its timestamps are
    /// corrected if the wall clock has been changed since it was published.
    pub fn view(&self) -> Arc<View> {
        let view = self.view.load();
        match self.clock_jump() {
            Some(by) if view.version > 0 => {
                self.inbox.request_turn();
                Arc::new(view.view_set_forward(by))
            }
            _ => view.view(),
        }
    }

    /// Returns the current conditions of all trees.
    #[cfg(feature = "full")]
    pub fn conditions(&self) -> woodward_host::record::analysis::condition::Conditions {
        woodward_host::record::analysis::condition::Conditions::compute(
            self.view.load().rows(),
            woodward_host::record::state::Moment::now(),
        )
    }

    /// Returns the current faults, the conditions of the `wanted` paths, and the root causes of
    /// those that are down on purpose or held. Returns `None` before the first view.
    #[cfg(feature = "full")]
    pub fn faults_and_conditions(
        &self,
        wanted: impl Fn(&str) -> bool,
    ) -> Option<(
        Vec<woodward_host::record::analysis::condition::RowFault>,
        ConditionByPath,
        RootByPath,
    )> {
        use woodward_host::record::analysis::condition::{Condition, Conditions};
        let view = self.view.load_full();
        if view.version == 0 {
            return None;
        }
        let (conditions, faults) = Conditions::with_faults(
            view.rows_to_survey(),
            woodward_host::record::state::Moment::now(),
        );

        let with_condition = |path: &str| {
            let condition =
                conditions.at(path).map_or(Condition::Healthy, |verdict| verdict.condition);
            (path.to_owned(), condition)
        };
        let paths: Vec<&str> = view.all_paths().filter(|path| wanted(path)).collect();
        let with_planned_root = |path: &&str| {
            let verdict = conditions
                .at(path)
                .filter(|it| it.condition == Condition::Stopped || it.is_held(path))?;
            Some((path.to_string(), verdict.root.as_deref()?.clone()))
        };
        let planned_roots = paths.iter().filter_map(with_planned_root).collect();

        Some((faults, paths.into_iter().map(with_condition).collect(), planned_roots))
    }

    /// Returns whether the daemon stops its trees in order to exit.
    #[cfg(feature = "full")]
    pub fn is_shutting_down(&self) -> bool {
        self.publication.is_shutting_down.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Returns by how many milliseconds the wall clock has been changed since the view was
    /// published, if it has. The dispatcher's next turn corrects the timestamps.
    fn clock_jump(&self) -> Option<i64> {
        let by = clock::ahead() - self.clock_offset.load(std::sync::atomic::Ordering::Relaxed);
        (by.unsigned_abs() >= status::publish::MIN_CLOCK_JUMP).then_some(by)
    }

    /// Returns how many services are up, how many are supposed to run, and whether nothing is
    /// starting or stopping.
    pub fn service_counts(&self) -> (usize, usize, bool) {
        self.view.load().count()
    }

    /// Sends a request to the engine and waits for the reply. When this returns, the view already
    /// reflects the reply.
    pub async fn request(&self, path: &str, verb: Verb, who: Who) -> Result<Reply, Closed> {
        let (answer, answered) = oneshot::channel();
        self.inbox.post(Input::Request { path: path.into(), verb, who, answer });
        answered.await.map_err(|_| Closed)
    }

    /// Starts an instance of the template of the `simple_one_for_one` supervisor at `path`, and
    /// waits for the engine's reply. `args` holds the name and value of each `${arg.NAME}`.
    pub async fn start_instance(
        &self,
        path: &str,
        args: &[(String, String)],
        who: Who,
    ) -> Result<Reply, InstanceError> {
        let (_, reply) =
            self.add_child(path, embedding::dynamic::NewChild::Instance(args.to_vec()), who);
        reply.await
    }

    /// Waits until the published view has a version other than `version`.
    pub async fn wait_for_new_view(&self, version: u64) {
        loop {
            let next = self.publication.next();
            if self.view.load().version != version {
                return;
            }
            next.await;
        }
    }

    /// Returns whether events have been recorded that the view does not reflect yet.
    pub fn is_view_behind(&self) -> bool {
        self.publication.is_behind()
    }

    /// Waits until the view reflects all events recorded so far. Events are sent at once, but the
    /// view can lag by a few milliseconds.
    pub async fn wait_until_view_is_current(&self) {
        let next = self.publication.next();
        if self.is_view_behind() {
            // The timeout is needed because a dispatcher that has exited publishes nothing.
            let _ = tokio::time::timeout(Duration::from_secs(1), next).await;
        }
    }

    /// Signals or reloads a service. If the reload is a command, this waits for the command to
    /// exit.
    pub async fn act(
        &self,
        path: &str,
        action: ServiceAction,
        who: Who,
    ) -> Result<(), ServiceActionError> {
        let (answer, answered) = oneshot::channel();
        self.inbox.post(Input::ServiceAction { path: path.into(), action, who, answer });
        answered.await.map_err(|_| Closed)?
    }

    /// Forwards a signal that woodward received as an init process. If the service exits because of
    /// it, everything else is stopped.
    ///
    /// Returns `false` if the service is not running, or if the signal is SIGHUP or SIGQUIT and the
    /// service has no handler for it.
    pub async fn pass_on(&self, path: &str, signal: i32) -> bool {
        let (answer, answered) = oneshot::channel();
        self.inbox.post(Input::ForwardSignal { path: path.into(), signal, answer });
        matches!(answered.await, Ok(Ok(())))
    }

    /// Returns the current memory use of a generation, if it can be measured. `pid` is its main
    /// process.
    pub fn memory(&self, path: &str, generation: u64, pid: i32) -> Option<Memory> {
        self.os.memory(path, generation, pid)
    }

    /// Returns the current resource usage of a generation. `pid` is its main process.
    #[cfg(feature = "full")]
    pub fn usage(
        &self,
        path: &str,
        generation: u64,
        pid: i32,
    ) -> woodward_host::os::cgroups::usage::Usage {
        self.os.usage(path, generation, pid)
    }

    /// Returns the time on the engine's clock, for use in a [`Verb`].
    pub fn now(&self) -> Time {
        clock::now()
    }

    /// Stops all trees in order, after which the daemon exits.
    pub fn shut_down(&self, who: Who) {
        self.inbox.post(Input::ShutDown { who });
    }

    /// Sends SIGTERM to the keeper, which shuts woodward down. If `who` is given, the trees begin
    /// to stop at once in that user's name.
    pub fn end(&self, who: Option<Who>) {
        self.update_directory(hosts::directory::Update::ShutdownRequested);
        if let Some(who) = who {
            self.shut_down(who);
        }
        self.own_stop_signals.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let keeper = nix::unistd::Pid::from_raw(self.os.keeper());
        // If the keeper is already gone, this daemon exits anyway.
        let _ = nix::sys::signal::kill(keeper, nix::sys::signal::Signal::SIGTERM);
    }

    /// Returns how many of the stop signals so far stand for a command.
    pub fn own_stop_signals(&self) -> usize {
        self.own_stop_signals.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Starts a tree again if it was taken over during or after its stop. A stop that has begun is
    /// finished first, because its services have already been signalled.
    pub fn start_after_stop(&self, tree: &str) {
        self.inbox.post(Input::StartAfterStop { tree: tree.into() });
    }

    /// Kills everything that is running. From now on, every stop is an immediate kill.
    pub fn kill_all(&self) {
        self.inbox.post(Input::KillAll);
    }

    /// Makes all further requests fail with [`Closed`].
    pub fn refuse_requests(&self) {
        self.inbox.close();
    }

    /// Ends supervision without stopping anything. The requests in progress fail too.
    pub fn stop_dispatcher(&self) {
        self.inbox.stop_dispatcher();
        self.inbox.close();
    }

    /// Returns the fault injector.
    pub fn faults(&self) -> &Faults {
        &self.faults
    }

    /// Returns the store of events and service output.
    pub fn record(&self) -> &Record {
        &self.record
    }

    /// Returns the writer of everything that must survive a reboot.
    pub fn durable(&self) -> &durable::Durable {
        &self.durable
    }

    /// Returns the running plans. Each call rebuilds them from their compact form.
    pub fn plans(&self) -> Vec<Arc<Plan>> {
        self.plans.load().iter().map(|plan| Arc::new(plan.to_plan())).collect()
    }

    /// Returns the running plans without their workers and without the children of their roots.
    pub fn plan_headers(&self) -> Vec<Arc<Plan>> {
        self.plans.load().iter().map(|plan| plan.header()).collect()
    }

    /// Returns the interface that saves and removes stops and variables.
    pub fn saver(&self) -> &saved::Saver {
        &self.saver
    }

    /// Returns the file and the variables of each running tree.
    #[cfg(feature = "full")]
    pub fn sources(&self) -> Vec<recovery::applied::Source> {
        self.applied.load().sources().to_vec()
    }

    /// Returns the plan of the tree that contains `path`.
    pub fn plan_of(&self, path: &str) -> Option<Arc<Plan>> {
        let plans = self.plans.load();
        let plan =
            plans.iter().find(|plan| woodward_host::record::format::is_within(path, plan.id()))?;
        Some(Arc::new(plan.to_plan()))
    }

    /// Returns the paths of all planned workers.
    pub fn planned_paths(&self) -> Vec<Arc<str>> {
        let plans = self.plans.load();
        plans.iter().flat_map(|plan| &plan.workers).map(|worker| worker.path.clone()).collect()
    }
}
