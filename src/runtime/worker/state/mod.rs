//! The state of a worker, which outlives its actor.
//!
//! Every event is first stored in [`Progress`]. Then the worker's actor is woken, or the dispatcher
//! if the child is plain. [`WorkerState::advance`] takes all steps that are possible and returns
//! when it has to wait. It can be called any number of times.
//!
//! * `steps` has the action and the successor of each step.
//! * `launch` starts the processes of a generation and handles their events.
//! * `limits` reports the limits that are not enforced, and kills for memory.
//! * `adoption` continues a generation of an earlier daemon.
//! * `credentials` installs and removes its credentials.
//! * `mounts` holds its start back until its file systems are mounted, and frees them for an
//!   unmount.
//! * `rest_of_run` waits for the other processes of a one-shot.
//! * `step_files` reads the environment files that a one-shot has written.
//! * `task` does the same for a generation that is a future instead of a process.
//! * `last_stop` saves how to stop a service if the program that embeds the tree dies.
//! * `external` has the generation of an external child, which runs nothing.
//! * `terminal` manages the pseudo-terminal of a service that has a console.
//! * `listener` connects an event listener of a `supervisord.conf`.
//! * `timeouts` keeps waits for the keeper out of the timeouts of hooks and probes.

mod adoption;
mod container;
mod credentials;
mod delayed_signal;
mod external;
mod last_stop;
mod launch;
mod limits;
mod listener;
mod mounts;
mod rest_of_run;
mod step_files;
mod steps;
mod task;
mod terminal;
mod throttle;
mod timeouts;

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use ractor::{ActorId, ActorRef, ActorRuntime};
use tokio::net::unix::pipe;
use tokio::task::AbortHandle;
use woodward_engine::spec::Status;
use woodward_engine::{Exit, FoundState, Gen, Incident, Time};
use woodward_host::os::cgroups::pressure::Pressure;
use woodward_host::os::channels::notify::NotifyServer;
use woodward_host::os::process::credentials::CredentialStore;
use woodward_host::os::{self, ExitStatus, Os, Program, SpawnError, clock};
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::{Record, Stream};
use woodward_model::plan::container::is_internal_hook;
use woodward_model::plan::{Probe, WorkerPlan};
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;

use super::listening::{Lazy, SlowSockets};
use super::{StartError, Wake, Worker, WorkerEvent, commands};
use crate::access::console::{Consoles, OpenTerminal};
use crate::dispatcher::inbox::{Inbox, Input, Turn};
use crate::embedding::task::{TaskHandle, Tasks};
use crate::faults::Faults;
use crate::hosts::groups::Groups;
use crate::plans::running_plan::{RunningPlan, WorkerRef};
use crate::probes::readiness::{ATTEMPT_TIMEOUT, FileStamp, NotReady};
pub(crate) use adoption::Adoption;
pub(crate) use step_files::StepRuns;
pub(crate) use timeouts::ProbeStart;

/// The services that all workers share.
pub(crate) struct WorkerContext {
    pub(crate) os: Os,
    pub(crate) record: Record,
    pub(crate) plans: Arc<ArcSwap<Vec<Arc<RunningPlan>>>>,
    pub(crate) notify: Option<NotifyServer>,
    pub(crate) credentials: CredentialStore,
    pub(crate) step_runs: StepRuns,
    pub(crate) disks: mounts::Disks,
    pub(crate) inbox: Inbox,
    /// The dispatcher's actor, to which the workers' actors are linked.
    pub(crate) actor: ActorRef<Turn>,
    /// The fault injector for `woodward chaos`.
    pub(crate) faults: Faults,
    /// The state of the failover groups.
    pub(crate) groups: Groups,
    /// The task functions and checks of an embedding program.
    pub(crate) tasks: Tasks,
    /// The consoles of the services that have one.
    pub(crate) consoles: Consoles,
    pub(crate) supervisord: Arc<crate::supervisord::Supervisord>,
    pub(crate) shared_memory_limit: Option<os::SharedMemoryLimit>,
    /// The [`Time`] at which a generation that had to wait last left the start queue.
    pub(crate) queue_moved: AtomicU64,
    /// Whether a Docker container has run under this daemon.
    pub(crate) has_seen_docker: AtomicBool,
}

/// The data that all generations of one child share.
pub(crate) struct Child {
    /// The full path of the child.
    pub(crate) path: Arc<str>,
    pub(crate) plan: WorkerRef,
    /// The timeout of the `after_stop` hooks after an unrequested exit, or `None` for no limit.
    pub(crate) shutdown: Option<Duration>,
    /// The statuses that count as success, in addition to code 0.
    success: Box<[Status]>,
    /// The stream that captures its output, if the output is captured.
    pub(crate) stream: Option<Stream>,
    /// Whether its start must fail, because woodward is at its descriptor limit.
    pub(crate) lacks_descriptors: bool,
}

impl Child {
    pub(crate) fn new(
        path: Arc<str>,
        plan: WorkerRef,
        shutdown: Option<Duration>,
        success: &[Status],
        stream: Option<Stream>,
    ) -> Child {
        Child { path, plan, shutdown, success: success.into(), stream, lacks_descriptors: false }
    }

    /// Returns the program for the `first` start or for a restart. It is built on demand to save
    /// memory, since most services run for weeks.
    pub(super) fn program(&self, first: bool) -> Arc<Program> {
        let command = match &self.plan.command_on_restart {
            Some(command) if !first => command.clone(),
            _ => self.plan.command.to_argv(),
        };
        commands::program(&self.path, &self.plan, command)
    }

    /// Returns whether a tree file defines the child at this path, as opposed to its being added at
    /// run time.
    pub(crate) fn is_planned(&self) -> bool {
        *self.plan.path == *self.path
    }

    /// Returns whether readiness can be established again for a running service, with a repeatable
    /// probe and without rerunning hooks.
    pub(crate) fn can_repeat_readiness(&self) -> bool {
        self.plan.ready.as_ref().is_some_and(Probe::repeats) && self.plan.after_ready.is_empty()
    }
}

/// Returns whether a child has no hooks, readiness probe or stop command, so that it needs no
/// actor.
fn is_plain(plan: &WorkerPlan) -> bool {
    let hooks = [&plan.before_start, &plan.after_ready, &plan.after_stop];
    plan.ready.is_none()
        && plan.stop.command.is_none()
        && hooks.iter().all(|hooks| hooks.is_empty())
}

/// The state of one generation of one child.
pub(crate) struct WorkerState {
    pub(crate) context: Arc<WorkerContext>,
    /// The child that this generation belongs to.
    pub(crate) child: Arc<Child>,
    pub(crate) generation: Gen,
    first: bool,
    incident: Incident,
    /// The plan from a later apply that did not restart this generation.
    updated_plan: Mutex<Option<WorkerRef>>,
    /// Serializes the generation's reload commands.
    reload_lock: OnceLock<Box<tokio::sync::Mutex<()>>>,
    /// The environment with the files that one-shots have written, if the tree has such files.
    step_variables: OnceLock<Box<step_files::Variables>>,
    progress: Mutex<Progress>,
}

/// How far a generation has come, and what has happened to it. Every running service has one, so
/// large and rare fields are boxed.
pub(super) struct Progress {
    /// The worker's actor, or `None` while it is idle.
    actor: Option<ActorRef<Wake>>,
    /// Whether the state has changed since the worker last examined it.
    dirty: bool,
    pub(super) step: Step,
    pub(super) goal: Goal,
    main: MainProcess,
    helper: Helper,
    /// The number of helper processes started so far.
    helpers: u32,
    leftovers: Leftovers,
    readiness: Readiness,
    /// Whether the stop signal has been announced to the dispatcher, which has not sent it yet.
    is_stop_signal_due: bool,
    killed: bool,
    /// Whether the `after_stop` hooks have timed out after an unrequested exit.
    hooks_timed_out: bool,
    pub(super) outcome: Option<Outcome>,
    pub(super) lazy: Lazy,
    pub(super) slow_sockets: Option<Box<SlowSockets>>,
    rare: Option<Box<Rare>>,
    #[cfg(test)]
    panic_next: bool,
}

/// The fields that few services need.
#[derive(Default)]
struct Rare {
    // The start.
    /// The pseudo-terminal of a service that has a console.
    terminal: Option<OpenTerminal>,
    credentials: credentials::Credentials,
    reading_step_files: Option<woodward_model::util::input::hang::Task>,
    previous_run: task::PreviousRun,
    /// The variables that an adopted process has inherited, and that its plan does not pass on.
    inherited: std::collections::BTreeMap<String, String>,

    // Mounts.
    mount_wait: Option<mounts::MountWait>,
    log_closures: Vec<mounts::LogClosure>,
    proxy: mounts::proxy::Proxy,
    /// Whether a `before_start` hook of a failover group has succeeded, and may have mounted a
    /// disk.
    is_prepared: bool,

    // Probes.
    /// The stamp of the readiness file from before the start.
    file_stamp: Option<FileStamp>,
    /// The read end of the pipe of an `fd` probe.
    newline: Option<pipe::Receiver>,
    /// The reason why the last readiness attempt failed.
    not_ready: Option<NotReady>,
    probe_start: Option<ProbeStart>,

    // The stop.
    /// Whether the main process of a one-shot has succeeded, and its process group still works.
    awaits_process_group: bool,
    /// Until this time, internal hooks are protected from a kill. See
    /// [`woodward_model::plan::container::TIDYING`].
    cleanup_deadline: Option<Time>,
    /// Whether the next kill only repeats one that an earlier daemon carried out before the
    /// `after_stop` hooks began.
    is_repeating_kill: bool,
    /// The part of `stop.wait` that passed under an earlier daemon.
    stop_waited: Duration,
    /// The stop timeout from a later apply, if it differs from [`Child::shutdown`].
    updated_shutdown: Option<Option<Duration>>,
    /// The timeout of the current stop, for a service with `stop.input`.
    granted_stop_time: Option<Duration>,
    queue_time: timeouts::QueueTime,

    // Kills for lack of memory.
    /// The child's count of OOM kills when this generation started or first got a memory limit. It
    /// is `None` without a memory limit.
    oom_kills: Option<u64>,
    oom_watch: Option<limits::OomWatch>,

    // Containers.
    /// Whether the wrapper of a container has reported an OOM kill.
    has_container_oom_kill: bool,
    container_kill: container::ContainerKill,
    /// Whether a container's wrapper waits for the Docker Engine, which `not_ready` then reports.
    is_container_waiting: bool,
}

/// The steps of a generation. They are described in [`super`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Opening,
    Listening,
    BeforeStartHook(usize),
    Launching,
    AwaitingReady,
    AfterReadyHook(usize),
    Serving,
    StopCommand,
    Signalled,
    AwaitingCleanup,
    AfterStopHook(usize),
    KillingLeftovers,
    Closing,
    Finished,
}

/// What the dispatcher wants the generation to do. It only escalates, except that `Kill` drops back
/// to `Stop` for the `after_stop` hooks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Goal {
    Run,
    Stop,
    Kill,
}

/// The state of the main process.
#[derive(Debug)]
enum MainProcess {
    NotLaunched,
    Launched,
    SpawnFailed(Box<SpawnError>),
    Running {
        pid: i32,
    },
    /// The generation is a running task instead of a process.
    Task(TaskHandle),
    /// The generation stands for a service that runs elsewhere.
    External,
    Exited(Exit),
    /// The process has exited, and no other process of the generation is left.
    Emptied(Exit),
}

/// The state of the hook or stop command of the current step.
#[derive(Debug)]
enum Helper {
    Idle,
    Running(u32),
    Finished(Result<ExitStatus, Box<SpawnError>>),
}

/// The state of the processes that hooks may have left behind, when there is no main process whose
/// exit would clear them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Leftovers {
    Unknown,
    BeingKilled,
    Gone,
}

/// The state of the readiness condition.
#[derive(Debug)]
enum Readiness {
    NotProbed,
    Probing(Option<AbortHandle>),
    Met,
}

/// How the generation ended, which its final event reports.
#[derive(Clone, Debug)]
pub(super) enum Outcome {
    Failed(Box<StartError>),
    Ended(Exit),
}

impl Progress {
    fn rare(&mut self) -> &mut Rare {
        self.rare.get_or_insert_default()
    }

    /// Stores the count of OOM kills against which later ones are detected.
    fn set_oom_baseline(&mut self, kills: Option<u64>) {
        if kills.is_some() || self.rare.is_some() {
            self.rare().oom_kills = kills;
        }
    }

    /// Allocates a helper number that is not the number of a hook.
    fn next_helper(&mut self) -> u32 {
        self.helpers = (self.helpers + 1) % os::Hook::FIRST_NUMBER;
        self.helpers
    }

    /// Resets the state for another process of the same generation, when a lazy service listens
    /// again.
    pub(super) fn reset_for_next_process(&mut self) {
        self.main = MainProcess::NotLaunched;
        self.helper = Helper::Idle;
        self.leftovers = Leftovers::Unknown;
        self.readiness = Readiness::NotProbed;
        self.killed = false;
        self.outcome = None;
        if let Some(rare) = &mut self.rare {
            rare.not_ready = None;
        }
    }
}

impl WorkerState {
    /// Creates the worker for a generation that has yet to be started.
    pub(crate) fn new(
        context: Arc<WorkerContext>,
        child: Arc<Child>,
        generation: Gen,
        first: bool,
        incident: Incident,
    ) -> Arc<WorkerState> {
        let initial = Progress {
            actor: None,
            dirty: false,
            step: Step::Opening,
            goal: Goal::Run,
            main: MainProcess::NotLaunched,
            helper: Helper::Idle,
            helpers: 0,
            leftovers: Leftovers::Unknown,
            readiness: Readiness::NotProbed,
            is_stop_signal_due: false,
            killed: false,
            hooks_timed_out: false,
            outcome: None,
            lazy: Lazy::default(),
            slow_sockets: None,
            rare: None,
            #[cfg(test)]
            panic_next: false,
        };

        let updated_plan = Mutex::new(None);
        let progress = Mutex::new(initial);
        let reload_lock = OnceLock::new();
        let worker = Arc::new(WorkerState {
            context,
            child,
            generation,
            first,
            incident,
            updated_plan,
            reload_lock,
            step_variables: OnceLock::new(),
            progress,
        });
        worker.context.disks.add(&worker);
        worker
    }

    /// Creates the worker for an adopted lazy service that has no process and is listening.
    pub(crate) fn adopted_listening(
        context: Arc<WorkerContext>,
        child: Arc<Child>,
        generation: Gen,
    ) -> Arc<WorkerState> {
        let worker = WorkerState::new(context, child, generation, false, Incident::default());
        {
            let mut progress = worker.lock();
            progress.step = Step::Listening;
            progress.lazy.start_reported = true;
        }
        worker
    }

    /// Applies the resource limits of the updated plan to the running processes.
    pub(crate) fn update_limits(self: &Arc<WorkerState>) {
        let resources = &self.plan().cgroup_limits();
        if let Err(error) =
            self.context.os.limit_anew(&self.child.path, self.generation.0, resources)
        {
            self.report(WorkerEvent::Note(
                EventKind::LimitsMissing,
                format!("cannot enforce its new limits: {error}"),
            ));
        }
        self.follow_limits();

        let kills = self.oom_kills();
        let mut progress = self.lock();
        let before = progress.rare.as_ref().and_then(|rare| rare.oom_kills);
        progress.set_oom_baseline(before.or(kills));
    }

    /// Returns how far the generation has come, for an engine that is rebuilt after a panic.
    pub(crate) fn found_state(&self) -> FoundState {
        match self.lock().step {
            Step::Opening | Step::BeforeStartHook(_) | Step::Launching => FoundState::Starting,
            Step::Serving | Step::Listening => FoundState::Ready,
            _ => FoundState::Started,
        }
    }

    /// Spawns an actor for this worker, linked directly to the dispatcher's actor.
    pub(crate) fn spawn_actor(self: &Arc<WorkerState>) {
        self.spawn_actor_in(&mut self.lock());
    }

    fn spawn_actor_in(self: &Arc<WorkerState>, progress: &mut Progress) {
        let dispatcher = self.context.actor.get_cell();
        let spawned = ActorRuntime::spawn_linked_instant(None, Worker, self.clone(), dispatcher);
        let (actor, _) =
            spawned.expect("only a name that is taken keeps an actor from being spawned");
        progress.actor = Some(actor);
    }

    /// Returns whether `actor` is this worker's current actor.
    pub(crate) fn has_actor(&self, actor: ActorId) -> bool {
        self.lock().actor.as_ref().is_some_and(|own| own.get_id() == actor)
    }

    /// Wakes the worker's actor, to begin or to continue after waiting for the keeper. A plain
    /// child is advanced by the dispatcher instead.
    pub(crate) fn resume(self: &Arc<WorkerState>) {
        if !self.is_plain() {
            self.update(|_| ());
        }
    }

    /// Returns whether the worker's actor has been woken but has not run yet.
    pub(crate) fn is_about_to_resume(&self) -> bool {
        let progress = self.lock();
        progress.actor.is_some() && (progress.dirty || progress.step == Step::Opening)
    }

    /// Takes the next steps of a plain child in the dispatcher's turn. It does nothing if the
    /// worker has an actor.
    pub(crate) fn advance_without_actor(self: &Arc<WorkerState>) {
        let mut progress = self.lock();
        if progress.actor.is_some() {
            return;
        }
        if self.is_plain() {
            drop(progress);
            self.clear_dirty();
            self.advance();
        } else if progress.dirty && progress.step != Step::Finished {
            // The child was plain when the event arrived, but an apply has since given it something
            // to run.
            self.spawn_actor_in(&mut progress);
        }
    }

    /// Clears the dirty flag before the state is examined.
    pub(super) fn clear_dirty(&self) {
        self.lock().dirty = false;
    }

    /// Detaches the actor if it has nothing to do for now. Returns whether it did, in which case
    /// the actor must stop.
    pub(super) fn release_actor_if_idle(&self) -> bool {
        let mut progress = self.lock();
        let leaves = !progress.dirty
            && matches!(progress.step, Step::Listening | Step::Serving | Step::Finished);
        if leaves {
            progress.actor = None;
        }
        leaves
    }

    /// Requests an orderly stop: first the stop command, then the stop signal.
    pub(crate) fn request_stop(self: &Arc<WorkerState>) {
        self.update(|progress| progress.goal = progress.goal.max(Goal::Stop));
    }

    /// Requests an orderly stop without waking the worker, if its next step would be to launch the
    /// stop command. Returns whether it did, in which case the caller must queue the worker.
    pub(crate) fn prepare_stop_command(&self) -> bool {
        if self.plan().stop.command.is_none() {
            return false;
        }
        let mut progress = self.lock();
        let is_serving = progress.step == Step::Serving
            && progress.goal == Goal::Run
            && matches!(progress.main, MainProcess::Running { .. });
        if is_serving {
            progress.goal = Goal::Stop;
        }
        is_serving
    }

    /// Kills all processes of the generation. The kill is delayed while an internal cleanup hook is
    /// running.
    pub(crate) fn kill(self: &Arc<WorkerState>) {
        if let Some(rare) = &mut self.lock().rare
            && rare.is_repeating_kill
        {
            rare.is_repeating_kill = false;
            return;
        }
        self.hurry_container_cleanup();
        if let Some(until) = self.cleanup_deadline() {
            // Retry at the deadline, because not every caller repeats its kill.
            let worker = Arc::downgrade(self);
            spawn(async move {
                tokio::time::sleep(until.since(clock::now())).await;
                if let Some(worker) = worker.upgrade() {
                    worker.kill();
                }
            });
            return;
        }
        if self.is_task() {
            self.abort_task();
        }
        self.update(|progress| progress.goal = Goal::Kill);
        self.kill_processes();
    }

    /// Returns the deadline of the internal cleanup hook that is running, if it has not passed.
    fn cleanup_deadline(&self) -> Option<Time> {
        let progress = self.lock();
        let Step::AfterStopHook(n) = progress.step else { return None };
        let is_own = self.plan().after_stop.get(n).is_some_and(|command| is_internal_hook(command));
        let until = progress.rare.as_ref()?.cleanup_deadline?;
        (is_own && clock::now() < until).then_some(until)
    }

    /// Kills the generation after its worker has panicked too often. `done` is called when no
    /// process is left.
    pub(crate) fn give_up(self: &Arc<WorkerState>, done: impl FnOnce() + Send + 'static) {
        self.kill();
        self.remove_credentials();
        self.context.os.clear(&self.child.path, self.generation.0, Box::new(done));
    }

    /// Makes the worker panic at its next step.
    #[cfg(test)]
    pub(crate) fn inject_panic(self: &Arc<WorkerState>) {
        self.update(|progress| progress.panic_next = true);
    }

    /// Returns whether the main process or task has been launched and no exit has been reported
    /// yet.
    pub(crate) fn is_launched(&self) -> bool {
        matches!(
            self.lock().main,
            MainProcess::Launched
                | MainProcess::Running { .. }
                | MainProcess::Task(_)
                | MainProcess::External
        )
    }

    /// Returns whether the main process or task is ready or is a running one-shot, and has not been
    /// requested to stop.
    pub(crate) fn is_at_work(&self) -> bool {
        let is_running = self.pid().is_some() || self.is_task();
        let progress = self.lock();
        let is_finishing = progress.rare.as_ref().is_some_and(|rare| rare.awaits_process_group);

        (is_running || is_finishing)
            && progress.goal == Goal::Run
            && (progress.step == Step::Serving || self.child.plan.oneshot)
    }

    /// Returns the lock that a reload command must hold.
    pub(super) fn reload_lock(&self) -> &tokio::sync::Mutex<()> {
        self.reload_lock.get_or_init(Box::default)
    }

    /// Returns the PID of the main process while it is running.
    pub(crate) fn pid(&self) -> Option<i32> {
        match self.lock().main {
            MainProcess::Running { pid } => Some(pid),
            _ => None,
        }
    }

    /// Returns whether the main process is paused, for example by SIGSTOP.
    pub(super) fn is_suspended(&self) -> bool {
        self.pid().is_some_and(os::is_suspended)
    }

    /// Returns the reason why the last readiness attempt failed.
    pub(crate) fn readiness_failure(&self) -> Option<NotReady> {
        self.lock().rare.as_ref()?.not_ready.clone()
    }

    /// Records the stamp of the readiness file before the start, so that a file from the previous
    /// generation does not count.
    pub(super) async fn stamp_readiness_file(&self) {
        if self.step() == Step::Opening
            && let Some(Probe::File { path, .. }) = &self.child.plan.ready
        {
            // The timeout keeps an unresponsive file server from blocking the start or a stop.
            if let Ok(stamp) = tokio::time::timeout(ATTEMPT_TIMEOUT, FileStamp::read(path)).await {
                self.lock().rare().file_stamp = Some(stamp);
            }
        }
    }

    fn is_plain(&self) -> bool {
        is_plain(&self.child.plan) && is_plain(&self.plan())
    }

    /// Returns the latest plan. It applies to what can change without a restart, such as the stop
    /// command, the stop signal, `after_stop` and health checks.
    pub(crate) fn plan(&self) -> WorkerRef {
        let later = self.updated_plan.locked();
        later.as_ref().unwrap_or(&self.child.plan).clone()
    }

    /// Returns the latest stop timeout, or `None` for no limit.
    pub(crate) fn shutdown(&self) -> Option<Duration> {
        self.lock()
            .rare
            .as_ref()
            .and_then(|rare| rare.updated_shutdown)
            .unwrap_or(self.child.shutdown)
    }

    /// Replaces the stop timeout of a generation that keeps running.
    pub(crate) fn set_shutdown(&self, shutdown: Option<Duration>) {
        if shutdown != self.shutdown() {
            self.lock().rare().updated_shutdown = Some(shutdown);
        }
    }

    /// Replaces the plan of a generation that keeps running.
    pub(crate) fn replan(&self, plan: WorkerRef) {
        *self.updated_plan.locked() = Some(plan);
        if !matches!(
            self.step(),
            Step::Opening
                | Step::Listening
                | Step::AfterStopHook(_)
                | Step::KillingLeftovers
                | Step::Closing
                | Step::Finished
        ) {
            self.record_hooks(0);
        }
    }

    /// Records that the readiness condition is met.
    pub(crate) fn mark_ready(self: &Arc<WorkerState>) {
        self.update(|progress| progress.readiness = Readiness::Met);
    }

    /// Records why the readiness condition is not met yet.
    pub(crate) fn mark_not_ready(&self, why: NotReady) {
        if self.lock().rare().is_container_waiting {
            return;
        }
        self.lock().rare().not_ready = Some(why);
        self.report(WorkerEvent::ProbeFailed);
    }

    fn uses_notify_readiness(&self) -> bool {
        self.child.plan.ready == Some(Probe::Notify)
    }

    /// Returns the current resource pressure on the generation.
    pub(crate) fn pressure(&self) -> Pressure {
        self.context.os.pressure(&self.child.path, self.generation.0)
    }

    /// Sends an event to the dispatcher.
    pub(super) fn report(&self, event: WorkerEvent) {
        self.context.inbox.post(Input::WorkerEvent { generation: self.generation, event });
    }

    /// Changes the progress and wakes the worker, in its actor or through the dispatcher.
    pub(super) fn update(self: &Arc<WorkerState>, change: impl FnOnce(&mut Progress)) {
        let mut progress = self.lock();
        change(&mut progress);
        let was_dirty = progress.dirty;
        progress.dirty = true;
        match &progress.actor {
            // A send fails only if the actor has failed, and its replacement examines the whole
            // state anyway.
            Some(actor) => {
                let _ = actor.cast(());
            }
            None if progress.step == Step::Finished => {}
            None if !self.is_plain() => self.spawn_actor_in(&mut progress),
            // The dispatcher has been woken already.
            None if was_dirty => {}
            None => self.context.inbox.post(Input::WakeWorker { generation: self.generation }),
        }
    }

    fn step(&self) -> Step {
        self.lock().step
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Progress> {
        self.progress.locked()
    }
}
