//! What outlives a worker's actor: what has happened to the generation so far, and how far things have got.
//!
//! Whatever happens is first written into the [`Log`], then whoever looks after the generation is told: its actor, or the
//! kernel if the child is plain. [`WorkerState::advance`] does what is due now and returns when something else must happen
//! first; it can be called any number of times.
//!
//! * `steps`: what is due in each step, and what comes next.
//! * `launch`: the processes of a generation, and what it hears from them.
//! * `task`: what has no process but a future of this program.

mod launch;
mod steps;
mod task;

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use ractor::{ActorId, ActorRef, ActorRuntime};
use tokio::net::unix::pipe;
use tokio::task::AbortHandle;
use woodward_engine::{Exit, Fate, Gen, Incident, Time};

use super::listening::{Lazy, SlowSockets};
use super::{Look, StartError, Worker, WorkerEvent, commands};
use crate::os::notify::NotifyServer;
use crate::os::pressure::Pressure;
use crate::os::{self, ExitStatus, Os, Program, SpawnError, clock};
use crate::plan::container::OWN;
use crate::plan::{Probe, WorkerPlan};
use crate::record::Stream;
use crate::runtime::faults::Faults;
use crate::runtime::groups::Groups;
use crate::runtime::inbox::{Inbox, Input, Turn};
use crate::runtime::readiness::{ATTEMPT_TIMEOUT, FileStamp};
use crate::runtime::running_plan::WorkerRef;
use crate::runtime::task::{TaskHandle, Tasks};

/// What all workers use.
pub(in crate::runtime) struct WorkerContext {
    pub(in crate::runtime) os: Os,
    pub(in crate::runtime) notify: Option<NotifyServer>,
    pub(in crate::runtime) kernel: Inbox,
    /// The kernel's actor, to which those of the workers are linked.
    pub(in crate::runtime) actor: ActorRef<Turn>,
    /// Harm on purpose.
    pub(in crate::runtime) faults: Faults,
    /// Trees of a cluster.
    pub(in crate::runtime) groups: Groups,
    /// What the tasks of this program do.
    pub(in crate::runtime) tasks: Tasks,
}

/// What all generations of one child share.
pub(in crate::runtime) struct Child {
    /// Full path.
    pub(in crate::runtime) path: Arc<str>,
    /// Its plan.
    pub(in crate::runtime) plan: WorkerRef,
    /// How long its `after_stop` hooks may take when nobody waits for them; `None`: as long as they want.
    pub(in crate::runtime) shutdown: Option<Duration>,
    /// Its output; `None`: not captured.
    pub(in crate::runtime) stream: Option<Stream>,
}

impl Child {
    pub(in crate::runtime) fn new(
        path: Arc<str>,
        plan: WorkerRef,
        shutdown: Option<Duration>,
        stream: Option<Stream>,
    ) -> Child {
        Child { path, plan, shutdown, stream }
    }

    /// What is executed at the `first` start, or at a later one. Made when it is needed: most services run for weeks.
    pub(super) fn program(&self, first: bool) -> Arc<Program> {
        let again = self.plan.command_on_restart.as_ref().filter(|_| !first);
        commands::program(&self.path, &self.plan, again.cloned().unwrap_or_else(|| self.plan.command.words()))
    }

    /// It stands in a tree file under this very path; otherwise it was added at run time.
    pub(in crate::runtime) fn is_planned(&self) -> bool {
        *self.plan.path == *self.path
    }

    /// Whether one that runs can be asked for its readiness again, with the same answer and nothing else happening.
    pub(in crate::runtime) fn can_be_asked_again(&self) -> bool {
        self.plan.ready.as_ref().is_some_and(Probe::repeats) && self.plan.after_ready.is_empty()
    }
}

/// A hook that woodward itself has put there.
pub(super) fn is_own(command: &[String]) -> bool {
    command.first().is_some_and(|program| program == OWN)
}

/// Nothing has to be run or asked beside the main process: the kernel looks after it, without an actor.
fn is_plain(plan: &WorkerPlan) -> bool {
    let hooks = [&plan.before_start, &plan.after_ready, &plan.after_stop];
    plan.ready.is_none() && plan.stop.command.is_none() && hooks.iter().all(|hooks| hooks.is_empty())
}

/// One generation of one child.
pub(in crate::runtime) struct WorkerState {
    pub(in crate::runtime) context: Arc<WorkerContext>,
    /// The child that it runs for.
    pub(in crate::runtime) child: Arc<Child>,
    /// Number of the generation.
    pub(in crate::runtime) generation: Gen,
    first: bool,
    incident: Incident,
    /// Another plan of the same process: what of it needs no restart holds from now on.
    later: Mutex<Option<WorkerRef>>,
    /// Its reload commands run one after the other.
    reloading: OnceLock<Box<tokio::sync::Mutex<()>>>,
    log: Mutex<Log>,
}

/// What has happened, and what is next. One for each service that runs: what is large and rare is boxed.
pub(super) struct Log {
    /// `None`: there is nothing to do.
    actor: Option<ActorRef<Look>>,
    /// Something has happened since its actor last looked.
    unseen: bool,
    pub(super) step: Step,
    pub(super) aim: Aim,
    main: Main,
    helper: Helper,
    helpers: u32,
    left: Left,
    proof: Proof,
    killed: bool,
    /// Its `after_stop` hooks have had their time, though nobody wants it to stop.
    overdue: bool,
    pub(super) outcome: Option<Outcome>,
    pub(super) lazy: Lazy,
    pub(super) slow_sockets: Option<Box<SlowSockets>>,
    rare: Option<Box<Rare>>,
    #[cfg(test)]
    panic_next: bool,
}

/// What few services have.
#[derive(Default)]
struct Rare {
    mark: Option<FileStamp>,
    newline: Option<pipe::Receiver>,
    not_ready: Option<String>,
    /// Until then no kill reaches a hook of our own; see [`crate::plan::container::TIDYING`].
    tidies_until: Option<Time>,
    /// Processes of this child the kernel had killed for want of memory when this one began, or when it was first limited;
    /// `None`: its memory has no limit.
    starved: Option<u64>,
}

/// See the picture in [`super`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Opening,
    Listening,
    Before(usize),
    Launching,
    Proving,
    Greeting(usize),
    Serving,
    Commanding,
    Signalled,
    Clearing,
    After(usize),
    Sweeping,
    Closing,
    Over,
}

/// What the kernel wants of it; grows only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Aim {
    Run,
    Stop,
    Kill,
}

/// The main process.
#[derive(Debug)]
enum Main {
    NotYet,
    Launched,
    Refused(Box<SpawnError>),
    Running {
        pid: i32,
    },
    /// A task: it can be asked to end, and made to.
    Task(TaskHandle),
    Exited(Exit),
    Emptied(Exit),
}

/// The hook or stop command of the current step.
#[derive(Debug)]
enum Helper {
    Idle,
    Running(u32),
    Over(Result<ExitStatus, Box<SpawnError>>),
}

/// What hooks may have left behind where no main process vouches for emptiness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Left {
    Unknown,
    BeingKilled,
    Nothing,
}

/// The readiness condition.
#[derive(Debug)]
enum Proof {
    Wanted,
    Sought(Option<AbortHandle>),
    Holds,
}

/// How it ended: the last thing said of it.
#[derive(Clone, Debug)]
pub(super) enum Outcome {
    Failed(Box<StartError>),
    Ended(Exit),
}

impl Log {
    fn rare(&mut self) -> &mut Rare {
        self.rare.get_or_insert_default()
    }

    /// Notes whom the kernel has killed so far.
    fn note_starved(&mut self, starved: Option<u64>) {
        if starved.is_some() || self.rare.is_some() {
            self.rare().starved = starved;
        }
    }

    /// Another process of the same generation: what was of the one before is forgotten.
    pub(super) fn begin_again(&mut self) {
        (self.main, self.helper, self.left) = (Main::NotYet, Helper::Idle, Left::Unknown);
        (self.proof, self.killed, self.outcome) = (Proof::Wanted, false, None);
        self.rare.iter_mut().for_each(|rare| rare.not_ready = None);
    }
}

impl WorkerState {
    /// A generation that is to be started.
    pub(in crate::runtime) fn new(
        context: Arc<WorkerContext>,
        child: Arc<Child>,
        generation: Gen,
        first: bool,
        incident: Incident,
    ) -> Arc<WorkerState> {
        let log = Log {
            actor: None,
            unseen: false,
            step: Step::Opening,
            aim: Aim::Run,
            main: Main::NotYet,
            helper: Helper::Idle,
            helpers: 0,
            left: Left::Unknown,
            proof: Proof::Wanted,
            killed: false,
            overdue: false,
            outcome: None,
            lazy: Lazy::default(),
            slow_sockets: None,
            rare: None,
            #[cfg(test)]
            panic_next: false,
        };
        let (later, log) = (Mutex::new(None), Mutex::new(log));
        let reloading = OnceLock::new();
        Arc::new(WorkerState { context, child, generation, first, incident, later, reloading, log })
    }

    /// A generation that an earlier daemon started and the keeper still knows. `pid`: of its process, if it runs.
    /// `ready`: it has been.
    pub(in crate::runtime) fn adopted(
        context: Arc<WorkerContext>,
        child: Arc<Child>,
        generation: Gen,
        pid: Option<i32>,
        ready: bool,
    ) -> Arc<WorkerState> {
        let worker = WorkerState::new(context, child, generation, false, Incident::default());
        {
            let mut log = worker.lock();
            log.step = if ready { Step::Serving } else { Step::Proving };
            log.main = pid.map_or(Main::Launched, |pid| Main::Running { pid });
            log.lazy.told = true;
        }
        if let Err(error) = worker.context.os.limit(&worker.child.path, &worker.child.plan.resources) {
            worker.say(WorkerEvent::Note("limits_missing", format!("cannot enforce its limits: {error}")));
        }
        worker.record_hooks(0);
        // Somebody may have been killed while no daemon was there.
        let before = worker.context.os.killed_for_memory_before(&worker.child.path, generation.0);
        let starved = worker.starved().map(|now| before.unwrap_or(now));
        worker.lock().note_starved(starved);
        worker.context.os.recover_sockets(&worker.child.path, generation.0, &worker.child.plan.listen);
        if worker.wants_notify() {
            worker.listen();
        }
        if let (Some(Probe::Fd(_)), false) = (&worker.child.plan.ready, ready) {
            let newline = worker.kept_newline_pipe();
            worker.lock().rare().newline = newline;
        }
        let (path, kill) = (&worker.child.path, worker.child.plan.stop.kill);
        if let Some(pid) = worker.context.os.adopt(path, generation.0, kill, worker.main_sink()) {
            // At once: its row is published before the event comes.
            worker.lock().main = Main::Running { pid };
        }
        worker
    }

    /// A lazy one of an earlier daemon's that has no process: it listens again.
    pub(in crate::runtime) fn resting(
        context: Arc<WorkerContext>,
        child: Arc<Child>,
        generation: Gen,
    ) -> Arc<WorkerState> {
        let worker = WorkerState::new(context, child, generation, false, Incident::default());
        {
            let mut log = worker.lock();
            log.step = Step::Listening;
            log.lazy.told = true;
        }
        worker
    }

    /// Its plan has other limits: they hold for what runs.
    pub(in crate::runtime) fn limit_anew(&self) {
        let resources = &self.plan().resources;
        if let Err(error) = self.context.os.limit_anew(&self.child.path, self.generation.0, resources) {
            self.say(WorkerEvent::Note("limits_missing", format!("cannot enforce its new limits: {error}")));
        }
        let starved = self.starved();
        let mut log = self.lock();
        let before = log.rare.as_ref().and_then(|rare| rare.starved);
        log.note_starved(before.or(starved));
    }

    /// How far it is, for a kernel that has forgotten it.
    pub(in crate::runtime) fn fate(&self) -> Fate {
        match self.lock().step {
            Step::Opening | Step::Before(_) | Step::Launching => Fate::Starting,
            Step::Serving | Step::Listening => Fate::Ready,
            _ => Fate::Started,
        }
    }

    /// Gives it an actor, linked flat under the kernel.
    pub(in crate::runtime) fn spawn_actor(self: &Arc<WorkerState>) {
        self.spawn_actor_in(&mut self.lock());
    }

    fn spawn_actor_in(self: &Arc<WorkerState>, log: &mut Log) {
        let kernel = self.context.actor.get_cell();
        let spawned = ActorRuntime::spawn_linked_instant(None, Worker, self.clone(), kernel);
        let (actor, _) = spawned.expect("only a name that is taken keeps an actor from being spawned");
        log.actor = Some(actor);
    }

    /// Whether this is its actor.
    pub(in crate::runtime) fn is_served_by(&self, actor: ActorId) -> bool {
        self.lock().actor.as_ref().is_some_and(|own| own.get_id() == actor)
    }

    /// Begins, or goes on where it has waited for room: a plain one when the kernel looks after it next.
    pub(in crate::runtime) fn go_on(self: &Arc<WorkerState>) {
        if !self.is_plain() {
            self.record(|_| ());
        }
    }

    /// Its actor has been told to, and has not come to that yet.
    pub(in crate::runtime) fn is_about_to_go_on(&self) -> bool {
        let log = self.lock();
        log.actor.is_some() && (log.unseen || log.step == Step::Opening)
    }

    /// Does what is due, in the kernel's turn; nothing for one that has an actor.
    pub(in crate::runtime) fn take_steps(self: &Arc<WorkerState>) {
        let mut log = self.lock();
        if log.actor.is_some() {
            return;
        }
        if self.is_plain() {
            drop(log);
            self.look_at_all();
            self.advance();
        } else if log.unseen && log.step != Step::Over {
            // It was plain when that happened; an apply has given it something to run.
            self.spawn_actor_in(&mut log);
        }
    }

    /// What has happened so far is going to be looked at.
    pub(super) fn look_at_all(&self) {
        self.lock().unseen = false;
    }

    /// Whether its actor has nothing to do any more, or for the time being.
    pub(super) fn leaves(&self) -> bool {
        let mut log = self.lock();
        let leaves = !log.unseen && matches!(log.step, Step::Listening | Step::Serving | Step::Over);
        if leaves {
            log.actor = None;
        }
        leaves
    }

    /// It is to stop: stop command, then signal.
    pub(in crate::runtime) fn ask(self: &Arc<WorkerState>) {
        self.record(|log| log.aim = log.aim.max(Aim::Stop));
    }

    /// Everything of it is to be killed.
    pub(in crate::runtime) fn kill(self: &Arc<WorkerState>) {
        if let Some(until) = self.tidies_until() {
            // Not everybody who wants a kill repeats it.
            let worker = Arc::downgrade(self);
            tokio::spawn(async move {
                tokio::time::sleep(until.since(clock::now())).await;
                worker.upgrade().inspect(WorkerState::kill);
            });
            return;
        }
        if self.is_task() {
            self.drop_task();
        }
        self.record(|log| log.aim = Aim::Kill);
        self.context.os.kill(&self.child.path, self.generation.0);
    }

    /// A hook of our own runs and still has so much time.
    fn tidies_until(&self) -> Option<Time> {
        let log = self.lock();
        let Step::After(n) = log.step else { return None };
        let is_own = self.plan().after_stop.get(n).is_some_and(|command| is_own(command));
        log.rare.as_ref()?.tidies_until.filter(|until| is_own && clock::now() < *until)
    }

    /// No worker can be found for it: everything of it is killed; `done` is called when nothing is left.
    pub(in crate::runtime) fn give_up(self: &Arc<WorkerState>, done: impl FnOnce() + Send + 'static) {
        self.kill();
        self.context.os.clear(&self.child.path, self.generation.0, Box::new(done));
    }

    /// The next look panics.
    #[cfg(test)]
    pub(in crate::runtime) fn fault(self: &Arc<WorkerState>) {
        self.record(|log| log.panic_next = true);
    }

    /// It has been started and has not ended, as far as is known here; the keeper may know more.
    pub(in crate::runtime) fn is_launched(&self) -> bool {
        matches!(self.lock().main, Main::Launched | Main::Running { .. } | Main::Task(_))
    }

    /// Whoever has it may run a reload command.
    pub(super) fn reloading(&self) -> &tokio::sync::Mutex<()> {
        self.reloading.get_or_init(Box::default)
    }

    /// The main process, while one runs.
    pub(in crate::runtime) fn pid(&self) -> Option<i32> {
        match self.lock().main {
            Main::Running { pid } => Some(pid),
            _ => None,
        }
    }

    /// Its main process was stopped by a signal and does nothing.
    pub(super) fn is_suspended(&self) -> bool {
        self.pid().is_some_and(os::is_suspended)
    }

    /// Why the last attempt to prove its readiness did not succeed.
    pub(in crate::runtime) fn not_ready(&self) -> Option<String> {
        self.lock().rare.as_ref()?.not_ready.clone()
    }

    /// What was there before the start is the last generation's.
    pub(super) async fn prepare(&self) {
        if let (Step::Opening, Some(Probe::File { path, .. })) = (self.step(), &self.child.plan.ready) {
            // A file server that does not answer holds up neither the start nor a stop for ever.
            if let Ok(mark) = tokio::time::timeout(ATTEMPT_TIMEOUT, FileStamp::of(path)).await {
                self.lock().rare().mark = Some(mark);
            }
        }
    }

    fn is_plain(&self) -> bool {
        is_plain(&self.child.plan) && is_plain(&self.plan())
    }

    /// The plan that holds for what needs no restart: stop command and signal, `after_stop`, health.
    pub(in crate::runtime) fn plan(&self) -> WorkerRef {
        let later = self.later.lock().unwrap_or_else(PoisonError::into_inner);
        later.as_ref().unwrap_or(&self.child.plan).clone()
    }

    /// Another plan of the same process.
    pub(in crate::runtime) fn replan(&self, plan: WorkerRef) {
        *self.later.lock().unwrap_or_else(PoisonError::into_inner) = Some(plan);
        if !matches!(
            self.step(),
            Step::Opening | Step::Listening | Step::After(_) | Step::Sweeping | Step::Closing | Step::Over
        ) {
            self.record_hooks(0);
        }
    }

    /// The condition holds.
    pub(super) fn holds(self: &Arc<WorkerState>) {
        self.record(|log| log.proof = Proof::Holds);
    }

    /// The condition does not hold yet.
    pub(super) fn holds_not(&self, why: &str) {
        self.lock().rare().not_ready = Some(why.to_owned());
        self.say(WorkerEvent::ProbeFailed);
    }

    fn is_ready_by_word(&self) -> bool {
        self.child.plan.ready == Some(Probe::Notify)
    }

    /// The pressure on it now.
    pub(in crate::runtime) fn pressure(&self) -> Pressure {
        self.context.os.pressure(&self.child.path, self.generation.0)
    }

    pub(super) fn say(&self, event: WorkerEvent) {
        self.context.kernel.post(Input::WorkerEvent { generation: self.generation, event });
    }

    pub(super) fn record(self: &Arc<WorkerState>, change: impl FnOnce(&mut Log)) {
        let mut log = self.lock();
        change(&mut log);
        let known = std::mem::replace(&mut log.unseen, true);
        match &log.actor {
            // A failed send means a failed actor: the next one looks at everything anyway.
            Some(actor) => drop(actor.cast(Look)),
            None if log.step == Step::Over => {}
            None if !self.is_plain() => self.spawn_actor_in(&mut log),
            None if known => {}
            None => self.context.kernel.post(Input::Look { generation: self.generation }),
        }
    }

    fn step(&self) -> Step {
        self.lock().step
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
