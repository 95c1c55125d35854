//! The dispatcher: the actor that owns the engine, feeds it inputs and carries out its effects.
//!
//! It works in *turns*. A turn does the following:
//!
//! 1. It hands each queued input to the engine, and carries out the resulting effects before it takes the
//!    next input.
//! 2. When the queue is empty, it handles the deadlines that are due (`Tick`) and runs the health checks.
//! 3. It writes the changes to the state log ([`persist`]). Changes that lead to a start are written earlier,
//!    before that start.
//! 4. It publishes the view: at once if a client is waiting for a reply, otherwise within [`MAX_VIEW_AGE`].
//! 5. It sends the replies and sets the timer.
//!
//! A turn never waits for a child; results come back as inputs. Its requests to the keeper are sent as one
//! batch. After [`EFFECTS_PER_TURN`] effects it ends early and requests another turn, so that other tasks can
//! run while a large pool stops.
//!
//! A new daemon, or a dispatcher that has panicked, continues from the state log ([`take_over`]).
//!
//! Details that the engine does not need, such as PIDs, error texts and who stopped a service, are stored
//! here. They are added when an event is recorded or a status row is built.

mod apply;
mod apply_steps;
mod group;
mod monitoring;
mod persist;
mod reporting;
mod service_action;
mod starts;
mod take_over;
mod timer;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use ractor::{Actor, ActorProcessingErr, ActorRef, SupervisionEvent};
use sd_notify::NotifyState;
use tokio::sync::oneshot;
use woodward_engine::effect::TreeEnd;
use woodward_engine::view::State;
use woodward_engine::{
    Effect, Engine, Event, Exit, FailedStart, Gen, Incident, Key, PathId, Reason, Reply, ReqId, Time, Verb,
};

use super::applied::Applied;
use super::branch::Branch;
use super::compact_view::CompactView;
use super::generations::GenerationBound;
use super::groups::Groups;
use super::health::{HealthMonitor, Watched};
use super::inbox::{Inbox, Input, InstanceAnswer, Turn};
use super::publish::Publisher;
use super::rows::Annotations;
use super::running_plan::RunningPlan;
use super::state_log::{NotifiedState, StateLog};
use super::table::WorkerTable;
use super::task::{Tasks, panic_message};
use super::worker::{Child, StartError, WorkerContext, WorkerEvent, WorkerState};
use super::{Ends, Handle, InstanceError, KernelConfig, Who};
use crate::os::clock;
use crate::plan::Plan;
use crate::record::Record;
use crate::record::fact::FactLine;
use crate::record::format::rfc3339;
use crate::record::steady;
use crate::tree::{self};
use group::ActiveGroups;
use persist::Unsaved;
use reporting::PendingFact;
use starts::StartQueue;
use timer::Timer;

/// The most effects that one turn carries out.
const EFFECTS_PER_TURN: usize = 256;
/// The capacity that queues keep between turns, which is enough for a few simultaneous crashes.
const RETAINED_CAPACITY: usize = 64;
/// How far the published view may lag behind while changes keep arriving.
const MAX_VIEW_AGE: Duration = Duration::from_millis(5);
/// A generation is killed if its worker panics more often than this.
const MAX_PANICS: u32 = 3;

/// Starts a dispatcher. See [`super::start`].
pub(super) async fn start(config: KernelConfig, plans: Vec<Plan>) -> (Handle, oneshot::Receiver<Ends>) {
    let plans: Vec<_> = plans.into_iter().map(|plan| Arc::new(RunningPlan::new(plan))).collect();
    let handle = Handle {
        os: config.os.clone(),
        inbox: Inbox::default(),
        view: Arc::new(ArcSwap::from_pointee(CompactView::default())),
        publication: Arc::default(),
        record: config.record.clone(),
        plans: Arc::new(ArcSwap::from_pointee(plans.clone())),
        applied: Arc::new(ArcSwap::from_pointee(config.applied.clone())),
        apply_lock: Arc::default(),
        apply_started: Arc::default(),
        faults: config.faults.clone(),
        groups: config.groups.clone(),
        clock_offset: Arc::new(clock::ahead().into()),
    };
    let (end, ended) = oneshot::channel();
    let setup = Setup { handle: handle.clone(), config, plans, end };
    let dispatcher = Actor::spawn(None, DispatcherActor, setup).await;
    debug_assert!(dispatcher.is_ok(), "the dispatcher is unnamed, so spawning it cannot fail");
    (handle, ended)
}

/// The ractor actor. Its state is the [`Dispatcher`].
struct DispatcherActor;

struct Setup {
    handle: Handle,
    config: KernelConfig,
    plans: Vec<Arc<RunningPlan>>,
    end: oneshot::Sender<Ends>,
}

impl Actor for DispatcherActor {
    type Msg = Turn;
    type State = Dispatcher;
    type Arguments = Setup;

    async fn pre_start(&self, me: ActorRef<Turn>, setup: Setup) -> Result<Dispatcher, ActorProcessingErr> {
        Ok(Dispatcher::new(me, setup))
    }

    async fn handle(
        &self,
        _: ActorRef<Turn>,
        _: Turn,
        dispatcher: &mut Dispatcher,
    ) -> Result<(), ActorProcessingErr> {
        match catch_unwind(AssertUnwindSafe(|| dispatcher.turn())) {
            Ok(()) => Ok(()),
            Err(panic) => dispatcher.recover_from_panic(panic),
        }
    }

    /// Handles a panic in a worker's actor; a normal exit is reported by the worker itself. Supervision
    /// events overtake messages, so the failure is queued behind the worker's earlier events.
    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<Turn>,
        event: SupervisionEvent,
        dispatcher: &mut Dispatcher,
    ) -> Result<(), ActorProcessingErr> {
        if let SupervisionEvent::ActorFailed(worker, why) = event {
            dispatcher.inbox.post(Input::WorkerFailed { actor: worker.get_id(), why: why.to_string() });
        }
        Ok(())
    }

    async fn post_stop(
        &self,
        _: ActorRef<Turn>,
        dispatcher: &mut Dispatcher,
    ) -> Result<(), ActorProcessingErr> {
        dispatcher.inbox.close();
        Ok(())
    }
}

/// The engine, and all state that is needed to carry out its effects.
struct Dispatcher {
    engine: Engine,
    inbox: Inbox,
    inputs: VecDeque<Input>,
    /// The effects that wait to be carried out.
    effects: VecDeque<Effect>,
    /// The buffer into which the engine writes the effects of one input event.
    new_effects: Vec<Effect>,
    context: Arc<WorkerContext>,
    tasks: Tasks,
    record: Record,
    table: WorkerTable,
    children: HashMap<Arc<str>, Arc<Child>>,
    live: HashMap<Gen, LiveGeneration>,
    /// The generations whose final event has arrived. They stay in `live` until its effects have been carried
    /// out.
    finished: Vec<Gen>,
    /// The generation and incident of the latest `Starting` fact. The `Start` effect that follows takes its
    /// incident from here.
    starting: Option<(Gen, Incident)>,
    starts: StartQueue,
    /// Facts that have not been recorded yet. Formatting them is deferred so that a start behind them is sent
    /// first.
    pending_facts: Vec<PendingFact>,
    requests: Requests,
    annotations: Annotations,
    /// The sd_notify states that were restored from the state log, until their services are adopted.
    restored_notifications: BTreeMap<String, NotifiedState>,
    /// The generations whose sd_notify state has changed since it was written to the state log.
    unsaved_notifications: BTreeSet<Gen>,
    state_log: StateLog,
    /// The unsaved changes from the inputs of this turn that have been fully handled.
    committed: Unsaved,
    /// The unsaved changes from the input that is being handled. They are discarded if it causes a panic.
    uncommitted: Unsaved,
    /// A reusable buffer for the paths that the engine has just changed.
    changed: Vec<PathId>,
    /// The input that is being handled, for the report of a panic.
    current_input: CurrentInput,
    panics: VecDeque<Time>,
    publisher: Publisher,
    last_published: Time,
    monitor: HealthMonitor,
    timer: Timer,
    trees: Trees,
    groups: Groups,
    active: ActiveGroups,
    generation_bound: GenerationBound,
    plans: Arc<ArcSwap<Vec<Arc<RunningPlan>>>>,
    applied: Arc<ArcSwap<Applied>>,
    /// For each path that the last apply restarts, the changed keys that cause the restart.
    restart_reasons: HashMap<String, Vec<String>>,
    runs_first: Option<apply_steps::RunsFirst>,
    evict_within: Duration,
}

/// A generation that has a worker and has not finished.
struct LiveGeneration {
    worker: Arc<WorkerState>,
    /// The key of the plan that it runs.
    key: Key,
    incident: Incident,
    panics: u32,
    /// The state of its health checks, while it is up.
    watched: Option<Box<Watched>>,
    details: Option<Box<Details>>,
}

/// Details that most generations do not have, which is why they are boxed.
#[derive(Default)]
struct Details {
    /// The reason why its start failed or it exited.
    error: Option<StartError>,
    /// The state that it has reported with sd_notify.
    notified: NotifiedState,
    /// The reason why its health check failed.
    health_failure: Option<String>,
    /// The last signal that an operator sent to it.
    manual_signal: Option<i32>,
    /// The last signal that woodward forwarded to it as an init process, and when.
    forwarded_signal: Option<(i32, Time)>,
    /// A description of the processes that were killed after its main process exited.
    leftovers: Option<String>,
}

impl LiveGeneration {
    fn details_mut(&mut self) -> &mut Details {
        let LiveGeneration { worker, details, .. } = self;
        details.get_or_insert_with(|| {
            let notified = NotifiedState::new(worker.child.path.to_string(), worker.generation.0);
            Box::new(Details { notified, ..Details::default() })
        })
    }

    /// Returns the state that the generation has reported with sd_notify, if any.
    fn notified(&self) -> Option<&NotifiedState> {
        self.details.as_ref().map(|remarks| &remarks.notified)
    }
}

/// The requests that wait for the engine's reply, and the replies that wait for the view to be published.
#[derive(Default)]
struct Requests {
    last_id: u64,
    waiting: HashMap<ReqId, ReplyChannel>,
    answered: Vec<(ReplyChannel, Reply)>,
    /// The user whose request is being carried out.
    requester: Option<Who>,
}

/// Where the reply to a request is sent.
enum ReplyChannel {
    Plain(oneshot::Sender<Reply>),
    /// The start of an instance, with its key and, once it has started, its path.
    Instance(InstanceAnswer, Option<Key>, Option<String>),
}

/// The running trees, the results of the others, and the state of the daemon's shutdown.
struct Trees {
    running: Vec<PathId>,
    not_ready: Vec<PathId>,
    /// Whether `READY=1` has been sent to the service manager.
    ready_sent: bool,
    /// For each tree, the exit status that represents its last failed start.
    failed_start_status: HashMap<String, i32>,
    ends: Ends,
    shutdown: ShutdownState,
    end: Option<oneshot::Sender<Ends>>,
}

/// A summary of the input that a turn is handling.
#[derive(Clone, Debug)]
enum CurrentInput {
    Deadlines,
    Request(Box<str>),
    WorkerEvent(Gen),
    Other(&'static str),
}

impl CurrentInput {
    fn from_input(input: &Input) -> CurrentInput {
        match input {
            Input::Request { path, .. } | Input::StartInstance { path, .. } => {
                CurrentInput::Request(path.clone())
            }
            Input::AddChild { above, .. } => CurrentInput::Request(above.clone()),
            Input::WorkerEvent { generation, .. } | Input::WakeWorker { generation } => {
                CurrentInput::WorkerEvent(*generation)
            }
            Input::WorkerFailed { .. } => CurrentInput::Other("the failure of a worker"),
            Input::ServiceAction { .. } | Input::ForwardSignal { .. } => {
                CurrentInput::Other("a signal to a child")
            }
            Input::Apply { .. } | Input::ApplyStep(_) => CurrentInput::Other("an apply"),
            Input::ShutDown { .. } | Input::KillAll => CurrentInput::Other("a shutdown request"),
            Input::Activate { .. } | Input::Deactivate { .. } | Input::LeaseExpired => {
                CurrentInput::Other("a cluster message")
            }
            #[cfg(test)]
            Input::PanicDispatcher { .. } | Input::PanicWorker { .. } => CurrentInput::Other("a fault"),
        }
    }
}

/// How far the daemon's shutdown has progressed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ShutdownState {
    NotRequested,
    Orderly,
    Killing,
}

impl Dispatcher {
    fn new(me: ActorRef<Turn>, setup: Setup) -> Dispatcher {
        let Setup { handle, config, plans, end } = setup;
        let inbox = handle.inbox;
        let KernelConfig { os, notify, record, run, evict_within, faults, groups, tasks, applied: _ } =
            config;
        inbox.open(me.clone());
        let mut engine = Engine::new();
        engine.reserve_incidents(Incident(record.last_incident()));
        let left = inbox.clone();
        os.on_leftovers(move |generation, who| {
            left.post(Input::WorkerEvent { generation: Gen(generation), event: WorkerEvent::Leftovers(who) });
        });
        let (state_log, remembered) = StateLog::open(run.as_deref(), os.keeper(), os.has_earlier_run());
        let mut dispatcher = Dispatcher {
            engine,
            inputs: VecDeque::new(),
            effects: VecDeque::new(),
            new_effects: Vec::new(),
            context: Arc::new(WorkerContext {
                os,
                notify,
                inbox: inbox.clone(),
                actor: me,
                faults,
                groups: groups.clone(),
                tasks: tasks.clone(),
            }),
            tasks,
            record,
            table: WorkerTable::default(),
            children: HashMap::new(),
            live: HashMap::new(),
            finished: Vec::new(),
            starting: None,
            starts: StartQueue::default(),
            pending_facts: Vec::new(),
            requests: Requests::default(),
            annotations: Annotations::default(),
            restored_notifications: BTreeMap::new(),
            unsaved_notifications: BTreeSet::new(),
            state_log,
            committed: Unsaved::default(),
            uncommitted: Unsaved::default(),
            changed: Vec::new(),
            current_input: CurrentInput::Deadlines,
            panics: VecDeque::new(),
            publisher: Publisher::new(
                handle.view,
                handle.publication,
                rfc3339(clock::wall()).into(),
                handle.clock_offset,
            ),
            last_published: Time::default(),
            monitor: HealthMonitor::default(),
            timer: Timer::start(inbox.clone()),
            trees: Trees {
                running: Vec::new(),
                not_ready: Vec::new(),
                ready_sent: false,
                failed_start_status: HashMap::new(),
                ends: Vec::new(),
                shutdown: ShutdownState::NotRequested,
                end: Some(end),
            },
            active: ActiveGroups::adopted(groups.tokens()),
            groups,
            plans: handle.plans,
            applied: handle.applied,
            restart_reasons: HashMap::new(),
            runs_first: None,
            evict_within,
            generation_bound: GenerationBound::open(run.map(|run| run.join("generations"))),
            inbox,
        };
        plans.into_iter().for_each(|plan| dispatcher.table.add(plan));
        dispatcher.start_or_take_over(remembered);
        dispatcher.context.faults.resume_leftover_paused();
        dispatcher.inbox.request_turn();
        dispatcher
    }

    fn turn(&mut self) {
        if let Some(by) = self.publisher.detect_clock_jump() {
            self.record.fact(steady::clock_set(clock::wall(), by));
        }
        let os = self.context.os.clone();
        let together = os.together();
        let mut left = EFFECTS_PER_TURN;
        let mut again = false;
        loop {
            self.run_effects(&mut left);
            if left == 0 {
                again = true;
                break;
            }
            if self.inputs.is_empty() {
                self.inbox.take_all(&mut self.inputs);
            }
            match self.inputs.pop_front() {
                Some(input) => {
                    self.commit();
                    self.handle_input(input);
                }
                None if self.engine.next_deadline().is_some_and(|at| at <= clock::now()) => {
                    self.commit();
                    self.current_input = CurrentInput::Deadlines;
                    self.requests.requester = None;
                    self.feed_engine(Event::Tick);
                    self.run_effects(&mut left);
                    again = !self.effects.is_empty();
                    break;
                }
                None => break,
            }
        }
        let any = !self.trees.running.is_empty() || self.has_groups();
        let settled = self.effects.is_empty() && any;
        // Readiness is derived from the state, because a new keeper must be notified even if no tree has just
        // become ready.
        let all_ready = settled && self.trees.not_ready.is_empty() && !self.trees.ready_sent;
        if self.effects.is_empty() {
            // While effects remain, the next turn continues the same user's request.
            self.requests.requester = None;
        }
        self.run_health_checks();
        // Record the events of a health verdict before the view shows its consequences.
        self.run_effects(&mut left);
        again |= !self.effects.is_empty();
        self.admit_waiting();
        match self.should_exit() {
            true => self.discard_unsaved(),
            false => self.save_changes(),
        }
        drop(together);
        self.record.keep();
        let (now, next) = (clock::now(), self.last_published + MAX_VIEW_AGE);
        let defer_publishing =
            now < next && self.requests.answered.is_empty() && self.publisher.has_changes() && !all_ready;
        if defer_publishing {
            self.publisher.defer();
        } else {
            self.publish();
            self.last_published = now;
        }
        if all_ready {
            // Notify after publishing, so that a client that reacts to the notification sees the same state.
            self.trees.ready_sent = true;
            self.context.os.notify(&[NotifyState::Ready]);
        }
        for (answer, reply) in self.requests.answered.drain(..) {
            // The client may have disconnected.
            match answer {
                ReplyChannel::Plain(answer) => drop(answer.send(reply)),
                ReplyChannel::Instance(answer, _, path) => drop(answer.send(Ok((reply, path)))),
            }
        }
        let next = if defer_publishing { Some(next) } else { self.publisher.deadline() };
        let dues = [self.engine.next_deadline(), self.monitor.next_due(), self.starts.deadline(now), next];
        self.timer.set(dues.into_iter().flatten().min());
        self.finish_if_done();
        // Release the memory of a turn that started thousands of services.
        self.effects.shrink_to(RETAINED_CAPACITY);
        self.new_effects.shrink_to(RETAINED_CAPACITY);
        self.pending_facts.shrink_to(RETAINED_CAPACITY);
        self.inputs.shrink_to(RETAINED_CAPACITY);
        self.changed.shrink_to(RETAINED_CAPACITY);
        self.inbox.end_turn(again);
    }

    fn handle_input(&mut self, input: Input) {
        self.requests.requester = None;
        self.current_input = CurrentInput::from_input(&input);
        match input {
            Input::Request { path, verb, who, answer } => {
                take_over::panic_if_requested(&path);
                let Some((verb, answer)) = self.intercept_group_request(&path, verb, &who, answer) else {
                    return;
                };
                self.requests.requester = Some(who);
                let id = self.requests.register(ReplyChannel::Plain(answer));
                self.feed_engine(Event::Request { id, path, verb });
            }
            Input::StartInstance { path, args, who, answer } => self.start_instance(path, &args, who, answer),
            Input::AddChild { above, branch, who, answer } => self.add_child(above, *branch, who, answer),
            Input::WakeWorker { generation } => self.advance_worker(generation),
            Input::ServiceAction { path, action, who, answer } => self.act(&path, action, &who, answer),
            Input::ForwardSignal { path, signal, answer } => self.forward_signal(&path, signal, answer),
            Input::WorkerEvent { generation, event } => self.handle_worker_event(generation, event),
            Input::WorkerFailed { actor, why } => self.worker_failed(actor, &why),
            Input::Apply { proposal, dry, who, answer } => self.apply(*proposal, dry, who, answer),
            Input::ApplyStep(step) => self.apply_step(*step),
            Input::Activate { group, epoch } => self.activate_group(&group, epoch),
            Input::Deactivate { group, epoch, kill } => self.deactivate(&group, epoch, kill),
            Input::LeaseExpired => self.handle_lease_expiry(),
            Input::ShutDown { who } => self.shut_down(who),
            Input::KillAll => {
                self.trees.shutdown = ShutdownState::Killing;
                self.live.values().for_each(|live| live.worker.kill());
            }
            #[cfg(test)]
            Input::PanicDispatcher { path } => {
                self.request(&path, Verb::Hold { until: None });
                panic!("a fault in the dispatcher");
            }
            #[cfg(test)]
            Input::PanicWorker { path } => {
                let of_path = |live: &&LiveGeneration| *live.worker.child.path == *path;
                self.live.values().filter(of_path).for_each(|live| live.worker.inject_panic());
            }
        }
    }

    /// Stops all trees in order, after which the daemon exits.
    fn shut_down(&mut self, who: Who) {
        self.requests.requester = Some(who);
        self.trees.shutdown = self.trees.shutdown.max(ShutdownState::Orderly);
        self.context.os.ending();
        self.abandon_first();
        for tree in self.trees.running.clone() {
            self.request(&self.engine.path(tree), Verb::StopTree);
        }
    }

    /// Marks a generation as finished after its worker's final event.
    fn finish_generation(&mut self, generation: Gen, path: Arc<str>) {
        self.context.os.over(&path, generation.0);
        self.uncommitted.acknowledge_later(path, generation);
        self.finished.push(generation);
    }

    fn handle_worker_event(&mut self, generation: Gen, event: WorkerEvent) {
        self.forward_first_result(generation, &event);
        let Some(live) = self.live.get_mut(&generation) else { return };
        match event {
            WorkerEvent::Started => self.feed_engine(Event::Started { generation }),
            WorkerEvent::Ready => self.feed_engine(Event::Ready { generation }),
            WorkerEvent::Failed(error) => {
                let tree = super::groups::root(&live.worker.child.path).to_owned();
                self.trees.failed_start_status.insert(tree, error.status.unwrap_or(1));
                live.details_mut().error = Some(error);
                let path = live.worker.child.path.clone();
                self.finish_generation(generation, path);
                self.feed_engine(Event::Failed { generation, why: FailedStart::Error });
            }
            WorkerEvent::Ended(exit) => {
                if self.trees.shutdown == ShutdownState::NotRequested
                    && self.exit_triggers_shutdown(generation, exit)
                {
                    self.shut_down(Who { by: "a signal".to_owned(), text: None });
                }
                let Some(live) = self.live.get(&generation) else { return };
                let path = live.worker.child.path.clone();
                self.finish_generation(generation, path);
                self.feed_engine(Event::Ended { generation, exit });
            }
            WorkerEvent::KeeperBusy => self.queue_start(generation),
            WorkerEvent::ExitCause(text) => live.details_mut().error = Some(text.into()),
            WorkerEvent::Note(kind, text) => {
                let (incident, path) = (live.incident.0, &live.worker.child.path);
                self.record.fact(FactLine::note(clock::wall(), incident, path, generation.0, kind, text));
            }
            WorkerEvent::MainProcess(text) => {
                let path = &live.worker.child.path;
                self.record.fact(FactLine::note(clock::wall(), 0, path, generation.0, "main_process", text));
                self.publisher.touch(self.engine.path_of(generation));
            }
            WorkerEvent::ProbeFailed => self.publisher.touch(self.engine.path_of(generation)),
            WorkerEvent::Leftovers(who) => live.details_mut().leftovers = Some(who),
            WorkerEvent::Watchdog(life) => self.handle_watchdog_message(generation, life),
            WorkerEvent::HealthCheckResult(n, answer) => self.handle_check_result(generation, n, answer),
            WorkerEvent::Status(text) => {
                live.details_mut().notified.status = Some(text).filter(|text| !text.is_empty());
                self.notification_changed(generation);
            }
            WorkerEvent::Phase(phase) => {
                if live.notified().and_then(|notified| notified.phase.as_deref()) != phase {
                    live.details_mut().notified.phase = phase.map(str::to_owned);
                    self.notification_changed(generation);
                }
            }
            WorkerEvent::Extended(by) => self.feed_engine(Event::Extended { generation, by }),
        }
    }

    /// Marks a generation's sd_notify state as changed, for the state log and the view.
    fn notification_changed(&mut self, generation: Gen) {
        self.unsaved_notifications.insert(generation);
        self.publisher.touch(self.engine.path_of(generation));
    }

    fn worker_failed(&mut self, actor: ractor::ActorId, why: &str) {
        let found = self.live.iter().find(|(_, live)| live.worker.has_actor(actor));
        if let Some((&generation, _)) = found {
            self.handle_worker_panic(generation, why);
        }
    }

    /// Takes the next steps of a generation that has no actor.
    fn advance_worker(&mut self, generation: Gen) {
        let Some(live) = self.live.get(&generation) else { return };
        // Each change to a worker's state is atomic, so a worker can continue after a panic between two
        // changes.
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| live.worker.advance_without_actor())) {
            self.handle_worker_panic(generation, &panic_message(&*panic));
        }
        // The PID may have changed or become known.
        self.publisher.touch(self.engine.path_of(generation));
    }

    /// Handles a panic in a worker by giving it a new actor. After too many panics, it kills the generation
    /// instead.
    fn handle_worker_panic(&mut self, generation: Gen, why: &str) {
        let Some(live) = self.live.get_mut(&generation) else { return };
        live.panics += 1;
        let (worker, given_up) = (live.worker.clone(), live.panics > MAX_PANICS);
        let then = if given_up { "giving up and killing the service" } else { "a new task takes over" };
        let (incident, path) = (live.incident.0, &worker.child.path);
        let text = format!("internal error in the task that manages it: {why}; {then}");
        self.record.fact(FactLine::note(clock::wall(), incident, path, generation.0, "worker_failed", text));
        if given_up {
            let inbox = self.inbox.clone();
            worker.give_up(move || {
                inbox.post(Input::WorkerEvent { generation, event: WorkerEvent::Ended(Exit::Unknown) })
            });
        } else {
            worker.spawn_actor();
        }
    }

    fn start_instance(
        &mut self,
        path: Box<str>,
        args: &[(String, String)],
        who: Who,
        answer: InstanceAnswer,
    ) {
        let made = match self.table.template(&path) {
            Some((key, template)) => tree::instantiate(&template, args).map(|plan| (key, plan)),
            None => Err("it has no template".to_owned()),
        };
        match made {
            Ok((template, plan)) => {
                let key = self.table.add_instance(template, plan, args.to_vec());
                self.requests.requester = Some(who);
                let id = self.requests.register(ReplyChannel::Instance(answer, key, None));
                self.feed_engine(Event::Request { id, path, verb: Verb::StartInstance { key } });
            }
            Err(why) => {
                // The client may have disconnected.
                let _ = answer.send(Err(InstanceError::Arguments { path: path.into(), why }));
            }
        }
    }

    /// Asks the engine to add a child that the embedding program has defined.
    fn add_child(&mut self, above: Box<str>, mut branch: Branch, who: Who, answer: oneshot::Sender<Reply>) {
        let Some(child) = branch.child.take() else { return };
        if self.engine.find(&format!("{above}/{}", child.id)).is_none() {
            // A child that already exists keeps its own task functions.
            branch.register_tasks(&mut self.tasks);
        }
        let child = self.table.add_branch(&above, child, branch.workers);
        self.requests.requester = Some(who);
        let id = self.requests.register(ReplyChannel::Plain(answer));
        self.feed_engine(Event::Request { id, path: above, verb: Verb::StartChild(Box::new(child)) });
    }

    /// Sends the engine a request of the dispatcher's own, and ignores the reply.
    fn request(&mut self, path: &str, verb: Verb) {
        let id = self.requests.next_id();
        self.feed_engine(Event::Request { id, path: path.into(), verb });
    }

    /// Hands an input event to the engine and queues the resulting effects.
    fn feed_engine(&mut self, event: Event) {
        self.engine.handle(clock::now(), event, &mut self.new_effects);
        self.collect_effects();
    }

    /// Carries out queued effects until none is left or the budget `left` is used up.
    fn run_effects(&mut self, left: &mut usize) {
        while *left > 0
            && let Some(effect) = self.effects.pop_front()
        {
            *left -= 1;
            self.run_effect(effect);
        }
        self.record_pending_facts();
        if *left > 0 {
            self.drop_finished();
        }
    }

    /// Drops the finished generations. A child that was removed with its generation is forgotten here,
    /// because it may never have had a published row whose removal would do that.
    fn drop_finished(&mut self) {
        for generation in std::mem::take(&mut self.finished) {
            let Some(live) = self.live.remove(&generation) else { continue };
            if let Some(watched) = &live.watched {
                self.monitor.stop_watch(generation, watched);
            }
            let path = &live.worker.child.path;
            if self.engine.find(path).and_then(|id| self.engine.row(id)).is_none() {
                // After a panic without a state log, an instance may be running under its template's key.
                if let Some((template, _)) = path.split_once('#')
                    && !self.table.is_key_of_path(template, live.key)
                {
                    self.table.remove_instance(live.key);
                }
                self.forget(path);
            }
        }
    }

    fn run_effect(&mut self, effect: Effect) {
        if !matches!(effect, Effect::Fact(_) | Effect::Start { .. }) {
            self.record_pending_facts();
        }
        match effect {
            Effect::Start { generation, path, key, first } => {
                self.start_generation(generation, path, key, first);
                self.record_pending_facts();
            }
            Effect::Open { generation, path } => {
                if !self.engine.path(path).contains('/') && !self.trees.running.contains(&path) {
                    self.trees.running.push(path);
                    let row = self.engine.row(path);
                    let counts = !self.active.contains(&self.engine.path(path));
                    if counts && row.is_none_or(|row| row.state != State::Up) {
                        self.trees.not_ready.push(path);
                    }
                }
                // A supervisor has nothing to start: its cgroup is created with its first process.
                self.feed_engine(Event::Started { generation });
            }
            Effect::Close { .. } => {}
            Effect::Ask { generation, .. } => {
                let kills = self.stop_means_kill(generation);
                if let Some(live) = self.live.get(&generation) {
                    match kills {
                        true => live.worker.kill(),
                        false => live.worker.request_stop(),
                    }
                    self.advance_worker(generation);
                }
            }
            Effect::Kill { generation } => {
                if let Some(live) = self.live.get(&generation) {
                    live.worker.kill();
                    self.advance_worker(generation);
                }
            }
            Effect::Reply { id, reply } => {
                if let Some(mut answer) = self.requests.waiting.remove(&id) {
                    if let ReplyChannel::Instance(_, Some(key), path) = &mut answer {
                        let started = self.live.values().find(|live| live.key == *key);
                        *path = started.map(|live| live.worker.child.path.to_string());
                    }
                    self.requests.answered.push((answer, reply));
                }
            }
            Effect::Fact(fact) => self.queue_fact(fact),
            Effect::TreeEnded { path: id, how } => {
                self.trees.running.retain(|tree| *tree != id);
                // Even in a shutdown of the daemon, the exit status of an essential child becomes the tree's
                // result.
                let essential = (how == TreeEnd::Stopped
                    && self.trees.shutdown != ShutdownState::NotRequested)
                    .then(|| self.engine.essential_exit(id))
                    .flatten();
                let how = essential.map_or(how, TreeEnd::Essential);
                let path = self.engine.path(id);
                if self.group_ended(&path, how) {
                    return;
                }
                let how = self.resolve_exit_status(id, &path, how);
                self.uncommitted.add_tree_end(path.clone(), how.into());
                self.trees.ends.push((path, how));
            }
        }
    }

    /// Gives a tree that gave up because of its essential child that child's exit status. If the child could
    /// not be executed, the status is the one that a shell would return.
    fn resolve_exit_status(&mut self, id: PathId, path: &str, how: TreeEnd) -> TreeEnd {
        let refused = self.trees.failed_start_status.remove(path).unwrap_or(1);
        let how = match how {
            TreeEnd::GaveUp => self.engine.blamed_exit(id).map_or(how, TreeEnd::Essential),
            how => how,
        };
        match how {
            TreeEnd::Essential(Exit::Reason(Reason::FailedStart)) => TreeEnd::Essential(Exit::Code(refused)),
            how => how,
        }
    }

    fn start_generation(&mut self, generation: Gen, path: PathId, key: Key, first: bool) {
        if let Err(error) = self.generation_bound.reserve(generation) {
            let text = format!("cannot save its generation number: {error}");
            let path = self.engine.path(path);
            self.record.fact(FactLine::note(clock::wall(), 0, &path, generation.0, "not_kept", text));
        }
        self.note_if_outdated(generation, path, key);
        let Some(child) = self.shared_child(path, key) else {
            // An unknown key can come only from the library's `start_child`.
            self.record_pending_facts();
            self.feed_engine(Event::Failed { generation, why: FailedStart::Error });
            return;
        };
        let incident = match self.starting.take() {
            Some((of, incident)) if of == generation => incident,
            _ => Incident::default(),
        };
        let worker = WorkerState::new(self.context.clone(), child, generation, first, incident);
        self.register_worker(worker, key, incident);
        self.queue_start(generation);
    }

    fn register_worker(&mut self, worker: Arc<WorkerState>, key: Key, incident: Incident) {
        let generation = worker.generation;
        let recalled = self.restored_notifications.remove(&*worker.child.path);
        let recalled = recalled.filter(|notified| notified.generation == generation.0);
        let details = recalled.map(|notified| Box::new(Details { notified, ..Details::default() }));
        self.live
            .insert(generation, LiveGeneration { worker, key, incident, panics: 0, watched: None, details });
    }

    /// Returns the data that all generations of a child share. It is created at the first start and when the
    /// plan changes.
    fn shared_child(&mut self, id: PathId, key: Key) -> Option<Arc<Child>> {
        let path = self.engine.path(id);
        let planned = self.table.worker(key).map(|entry| &entry.plan);
        if let Some(child) =
            self.children.get(&*path).filter(|child| planned.is_some_and(|p| p.ptr_eq(&child.plan)))
        {
            return Some(child.clone());
        }
        self.make_child(&path, key)
    }

    fn make_child(&mut self, path: &str, key: Key) -> Option<Arc<Child>> {
        let entry = self.table.worker(key)?;
        let plan = entry.plan.to_plan();
        if let Some(old) = self.children.get(path)
            && !old.plan.to_plan().writes_like(&plan)
        {
            self.record.forget(path);
        }
        let stream = self.record.stream(&plan, path);
        if let Err(error) = &stream {
            let text = format!("its output is not captured: {error}");
            self.record.fact(FactLine::note(clock::wall(), 0, path, 0, "no_stream", text));
        }
        // The plan of an instance has the path of its template.
        let own = if *entry.plan.path == *path { entry.plan.path.clone() } else { path.into() };
        let child = Arc::new(Child::new(own, entry.plan.clone(), entry.shutdown, stream.ok()));
        self.children.insert(child.path.clone(), child.clone());
        Some(child)
    }

    /// Drops all data of a child that no longer exists. A child from a tree file is kept, because its output
    /// and history can still be queried and it may come back.
    fn forget(&mut self, path: &str) {
        if self.children.get(path).is_none_or(|child| child.is_planned()) {
            return;
        }
        self.children.remove(path);
        self.annotations.forget(path);
        self.context.os.forget(path);
        self.tasks.forget(path);
        self.record.forget(path);
    }

    /// Returns whether the daemon should exit, which it does when all its trees have terminated. It keeps
    /// running after a manual stop, or if it has failover groups, because those trees can be started again. A
    /// shutdown overrides that.
    fn should_exit(&self) -> bool {
        let by_hand = |(_, how): &(String, TreeEnd)| *how == TreeEnd::Stopped;
        let over = self.trees.ends.last().is_some_and(|end| !by_hand(end)) && !self.has_groups();
        let stays = self.trees.shutdown == ShutdownState::NotRequested && !over;
        self.trees.running.is_empty() && !stays && self.effects.is_empty()
    }

    fn finish_if_done(&mut self) {
        if self.should_exit()
            && let Some(end) = self.trees.end.take()
        {
            // The send below fails only if the daemon has stopped waiting.
            self.state_log.remove();
            let _ = end.send(std::mem::take(&mut self.trees.ends));
        }
    }
}

impl Requests {
    fn next_id(&mut self) -> ReqId {
        self.last_id += 1;
        ReqId(self.last_id)
    }

    /// Allocates a request ID and remembers where its reply goes.
    fn register(&mut self, answer: ReplyChannel) -> ReqId {
        let id = self.next_id();
        self.waiting.insert(id, answer);
        id
    }
}
