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

mod alarm;
mod apply;
mod apply_steps;
mod group;
mod keep;
mod monitoring;
mod service_action;
mod starts;
mod take_over;
mod tell;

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
use super::block::Block;
use super::branch::Branch;
use super::groups::Groups;
use super::health::{HealthMonitor, Watched};
use super::inbox::{Inbox, Input, InstanceAnswer, Turn};
use super::journal::{Journal, Notified};
use super::kept_view::KeptView;
use super::publish::Publisher;
use super::rows::Annotations;
use super::running_plan::RunningPlan;
use super::table::Table;
use super::task::{Tasks, text_of};
use super::worker::{Child, StartError, WorkerContext, WorkerEvent, WorkerState};
use super::{Ends, Handle, InstanceError, KernelConfig, Who};
use crate::os::clock;
use crate::plan::Plan;
use crate::record::Record;
use crate::record::fact::FactLine;
use crate::record::format::rfc3339;
use crate::record::steady;
use crate::tree::{self};
use alarm::Alarm;
use group::ActiveGroups;
use keep::Unsaved;
use starts::Starts;
use tell::Untold;

/// The most effects that one turn carries out.
const EFFECTS_PER_TURN: usize = 256;
/// The capacity that queues keep between turns, which is enough for a few simultaneous crashes.
const ROOM: usize = 64;
/// How far the published view may lag behind while changes keep arriving.
const MAX_VIEW_AGE: Duration = Duration::from_millis(5);
/// A generation is killed if its worker panics more often than this.
const MAX_PANICS: u32 = 3;

/// Starts a dispatcher. See [`super::start`].
pub(super) async fn start(
    kernel_config: KernelConfig,
    plans: Vec<Plan>,
) -> (Handle, oneshot::Receiver<Ends>) {
    let plans: Vec<_> = plans.into_iter().map(|plan| Arc::new(RunningPlan::new(plan))).collect();
    let handle = Handle {
        os: kernel_config.os.clone(),
        inbox: Inbox::default(),
        view: Arc::new(ArcSwap::from_pointee(KeptView::default())),
        published: Arc::default(),
        record: kernel_config.record.clone(),
        plans: Arc::new(ArcSwap::from_pointee(plans.clone())),
        applied: Arc::new(ArcSwap::from_pointee(kernel_config.applied.clone())),
        reloading: Arc::default(),
        reloads: Arc::default(),
        faults: kernel_config.faults.clone(),
        groups: kernel_config.groups.clone(),
        ahead: Arc::new(clock::ahead().into()),
    };
    let (end, ended) = oneshot::channel();
    let setup = Setup { handle: handle.clone(), kernel_config, plans, end };
    let kernel = Actor::spawn(None, KernelActor, setup).await;
    debug_assert!(kernel.is_ok(), "the dispatcher is unnamed, so spawning it cannot fail");
    (handle, ended)
}

/// The ractor actor. Its state is the [`Dispatcher`].
struct KernelActor;

struct Setup {
    handle: Handle,
    kernel_config: KernelConfig,
    plans: Vec<Arc<RunningPlan>>,
    end: oneshot::Sender<Ends>,
}

impl Actor for KernelActor {
    type Msg = Turn;
    type State = Kernel;
    type Arguments = Setup;

    async fn pre_start(&self, me: ActorRef<Turn>, setup: Setup) -> Result<Kernel, ActorProcessingErr> {
        Ok(Kernel::new(me, setup))
    }

    async fn handle(
        &self,
        _: ActorRef<Turn>,
        _: Turn,
        kernel: &mut Kernel,
    ) -> Result<(), ActorProcessingErr> {
        match catch_unwind(AssertUnwindSafe(|| kernel.turn())) {
            Ok(()) => Ok(()),
            Err(panic) => kernel.survive(panic),
        }
    }

    /// Handles a panic in a worker's actor; a normal exit is reported by the worker itself. Supervision
    /// events overtake messages, so the failure is queued behind the worker's earlier events.
    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<Turn>,
        event: SupervisionEvent,
        kernel: &mut Kernel,
    ) -> Result<(), ActorProcessingErr> {
        if let SupervisionEvent::ActorFailed(worker, why) = event {
            kernel.inbox.post(Input::WorkerFailed { actor: worker.get_id(), why: why.to_string() });
        }
        Ok(())
    }

    async fn post_stop(&self, _: ActorRef<Turn>, kernel: &mut Kernel) -> Result<(), ActorProcessingErr> {
        kernel.inbox.close();
        Ok(())
    }
}

/// The engine, and all state that is needed to carry out its effects.
struct Kernel {
    engine: Engine,
    inbox: Inbox,
    inputs: VecDeque<Input>,
    /// The effects that wait to be carried out.
    effects: VecDeque<Effect>,
    /// The buffer into which the engine writes the effects of one input event.
    decided: Vec<Effect>,
    context: Arc<WorkerContext>,
    tasks: Tasks,
    record: Record,
    table: Table,
    children: HashMap<Arc<str>, Arc<Child>>,
    live: HashMap<Gen, Live>,
    /// The generations whose final event has arrived. They stay in `live` until its effects have been carried
    /// out.
    gone: Vec<Gen>,
    /// The generation and incident of the latest `Starting` fact. The `Start` effect that follows takes its
    /// incident from here.
    starting: Option<(Gen, Incident)>,
    starts: Starts,
    /// Facts that have not been recorded yet. Formatting them is deferred so that a start behind them is sent
    /// first.
    untold: Vec<Untold>,
    requests: Requests,
    annotations: Annotations,
    /// The sd_notify states that were restored from the state log, until their services are adopted.
    recalled: BTreeMap<String, Notified>,
    /// The generations whose sd_notify state has changed since it was written to the state log.
    spoken: BTreeSet<Gen>,
    journal: Journal,
    /// The unsaved changes from the inputs of this turn that have been fully handled.
    committed: Unsaved,
    /// The unsaved changes from the input that is being handled. They are discarded if it causes a panic.
    unsaved: Unsaved,
    /// A reusable buffer for the paths that the engine has just changed.
    changed: Vec<PathId>,
    /// The input that is being handled, for the report of a panic.
    hearing: TurnInputs,
    panics: VecDeque<Time>,
    publisher: Publisher,
    published: Time,
    monitor: HealthMonitor,
    alarm: Alarm,
    trees: Trees,
    groups: Groups,
    active: ActiveGroups,
    block: Block,
    plans: Arc<ArcSwap<Vec<Arc<RunningPlan>>>>,
    applied: Arc<ArcSwap<Applied>>,
    /// For each path that the last apply restarts, the changed keys that cause the restart.
    changes: HashMap<String, Vec<String>>,
    runs_first: Option<apply_steps::RunsFirst>,
    evict_within: Duration,
}

/// A generation that has a worker and has not finished.
struct Live {
    worker: Arc<WorkerState>,
    /// The key of the plan that it runs.
    key: Key,
    incident: Incident,
    panics: u32,
    /// The state of its health checks, while it is up.
    watched: Option<Box<Watched>>,
    remarks: Option<Box<Remarks>>,
}

/// Details that most generations do not have, which is why they are boxed.
#[derive(Default)]
struct Remarks {
    /// The reason why its start failed or it exited.
    error: Option<StartError>,
    /// The state that it has reported with sd_notify.
    notified: Notified,
    /// The reason why its health check failed.
    sick: Option<String>,
    /// The last signal that an operator sent to it.
    by_hand: Option<i32>,
    /// The last signal that woodward forwarded to it as an init process, and when.
    passed_on: Option<(i32, Time)>,
    /// A description of the processes that were killed after its main process exited.
    left_behind: Option<String>,
}

impl Live {
    fn remarks(&mut self) -> &mut Remarks {
        let Live { worker, remarks, .. } = self;
        remarks.get_or_insert_with(|| {
            let notified = Notified::new(worker.child.path.to_string(), worker.generation.0);
            Box::new(Remarks { notified, ..Remarks::default() })
        })
    }

    /// Returns the state that the generation has reported with sd_notify, if any.
    fn notified(&self) -> Option<&Notified> {
        self.remarks.as_ref().map(|remarks| &remarks.notified)
    }
}

/// The requests that wait for the engine's reply, and the replies that wait for the view to be published.
#[derive(Default)]
struct Requests {
    last: u64,
    waiting: HashMap<ReqId, Answer>,
    answered: Vec<(Answer, Reply)>,
    /// The user whose request is being carried out.
    asking: Option<Who>,
}

/// Where the reply to a request is sent.
enum Answer {
    Plain(oneshot::Sender<Reply>),
    /// The start of an instance, with its key and, once it has started, its path.
    Instance(InstanceAnswer, Option<Key>, Option<String>),
}

/// The running trees, the results of the others, and the state of the daemon's shutdown.
struct Trees {
    running: Vec<PathId>,
    not_ready: Vec<PathId>,
    /// Whether `READY=1` has been sent to the service manager.
    told: bool,
    /// For each tree, the exit status that represents its last failed start.
    refused: HashMap<String, i32>,
    ends: Ends,
    stop: Stop,
    end: Option<oneshot::Sender<Ends>>,
}

/// A summary of the input that a turn is handling.
#[derive(Clone, Debug)]
enum TurnInputs {
    Deadlines,
    Request(Box<str>),
    WorkerEvent(Gen),
    Other(&'static str),
}

impl TurnInputs {
    fn of(input: &Input) -> TurnInputs {
        match input {
            Input::Request { path, .. } | Input::Instance { path, .. } => TurnInputs::Request(path.clone()),
            Input::Child { above, .. } => TurnInputs::Request(above.clone()),
            Input::WorkerEvent { generation, .. } | Input::Look { generation } => {
                TurnInputs::WorkerEvent(*generation)
            }
            Input::WorkerFailed { .. } => TurnInputs::Other("the failure of a worker"),
            Input::ServiceAction { .. } | Input::PassOn { .. } => TurnInputs::Other("a signal to a child"),
            Input::Apply { .. } | Input::ApplyStep(_) => TurnInputs::Other("an apply"),
            Input::ShutDown { .. } | Input::KillAll => TurnInputs::Other("a shutdown request"),
            Input::Activate { .. } | Input::Deactivate { .. } | Input::TermOver => {
                TurnInputs::Other("a cluster message")
            }
            #[cfg(test)]
            Input::Poison { .. } | Input::Fault { .. } => TurnInputs::Other("a fault"),
        }
    }
}

/// How far the daemon's shutdown has progressed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stop {
    No,
    Ordered,
    Killing,
}

impl Kernel {
    fn new(me: ActorRef<Turn>, setup: Setup) -> Kernel {
        let Setup { handle, kernel_config, plans, end } = setup;
        let inbox = handle.inbox;
        let KernelConfig { os, notify, record, run, evict_within, faults, groups, tasks, applied: _ } =
            kernel_config;
        inbox.open(me.clone());
        let mut engine = Engine::new();
        engine.reserve_incidents(Incident(record.last_incident()));
        let left = inbox.clone();
        os.on_leftovers(move |generation, who| {
            left.post(Input::WorkerEvent {
                generation: Gen(generation),
                event: WorkerEvent::LeftBehind(who),
            });
        });
        let (journal, remembered) = Journal::open(run.as_deref(), os.keeper(), os.goes_on());
        let mut kernel = Kernel {
            engine,
            inputs: VecDeque::new(),
            effects: VecDeque::new(),
            decided: Vec::new(),
            context: Arc::new(WorkerContext {
                os,
                notify,
                kernel: inbox.clone(),
                actor: me,
                faults,
                groups: groups.clone(),
                tasks: tasks.clone(),
            }),
            tasks,
            record,
            table: Table::default(),
            children: HashMap::new(),
            live: HashMap::new(),
            gone: Vec::new(),
            starting: None,
            starts: Starts::default(),
            untold: Vec::new(),
            requests: Requests::default(),
            annotations: Annotations::default(),
            recalled: BTreeMap::new(),
            spoken: BTreeSet::new(),
            journal,
            committed: Unsaved::default(),
            unsaved: Unsaved::default(),
            changed: Vec::new(),
            hearing: TurnInputs::Deadlines,
            panics: VecDeque::new(),
            publisher: Publisher::new(
                handle.view,
                handle.published,
                rfc3339(clock::wall()).into(),
                handle.ahead,
            ),
            published: Time::default(),
            monitor: HealthMonitor::default(),
            alarm: Alarm::start(inbox.clone()),
            trees: Trees {
                running: Vec::new(),
                not_ready: Vec::new(),
                told: false,
                refused: HashMap::new(),
                ends: Vec::new(),
                stop: Stop::No,
                end: Some(end),
            },
            active: ActiveGroups::found(groups.tokens()),
            groups,
            plans: handle.plans,
            applied: handle.applied,
            changes: HashMap::new(),
            runs_first: None,
            evict_within,
            block: Block::open(run.map(|run| run.join("generations"))),
            inbox,
        };
        plans.into_iter().for_each(|plan| kernel.table.add(plan));
        kernel.begin(remembered);
        kernel.context.faults.release_left();
        kernel.inbox.call();
        kernel
    }

    fn turn(&mut self) {
        if let Some(by) = self.publisher.clock_set() {
            self.record.fact(steady::clock_set(clock::wall(), by));
        }
        let os = self.context.os.clone();
        let together = os.together();
        let mut left = EFFECTS_PER_TURN;
        let mut again = false;
        loop {
            self.carry_out(&mut left);
            if left == 0 {
                again = true;
                break;
            }
            if self.inputs.is_empty() {
                self.inbox.take(&mut self.inputs);
            }
            match self.inputs.pop_front() {
                Some(input) => {
                    self.commit();
                    self.hear(input);
                }
                None if self.engine.next_deadline().is_some_and(|at| at <= clock::now()) => {
                    self.commit();
                    self.hearing = TurnInputs::Deadlines;
                    self.requests.asking = None;
                    self.tell(Event::Tick);
                    self.carry_out(&mut left);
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
        let all_ready = settled && self.trees.not_ready.is_empty() && !self.trees.told;
        if self.effects.is_empty() {
            // While effects remain, the next turn continues the same user's request.
            self.requests.asking = None;
        }
        self.make_rounds();
        // Record the events of a health verdict before the view shows its consequences.
        self.carry_out(&mut left);
        again |= !self.effects.is_empty();
        self.admit_waiting();
        match self.is_over() {
            true => self.save_nothing(),
            false => self.save_changes(),
        }
        drop(together);
        self.record.keep();
        let (now, next) = (clock::now(), self.published + MAX_VIEW_AGE);
        let fresh =
            now < next && self.requests.answered.is_empty() && self.publisher.has_news() && !all_ready;
        if fresh {
            self.publisher.put_off();
        } else {
            self.publish();
            self.published = now;
        }
        if all_ready {
            // Notify after publishing, so that a client that reacts to the notification sees the same state.
            self.trees.told = true;
            self.context.os.notify(&[NotifyState::Ready]);
        }
        for (answer, reply) in self.requests.answered.drain(..) {
            // The client may have disconnected.
            match answer {
                Answer::Plain(answer) => drop(answer.send(reply)),
                Answer::Instance(answer, _, path) => drop(answer.send(Ok((reply, path)))),
            }
        }
        let next = if fresh { Some(next) } else { self.publisher.deadline() };
        let dues = [self.engine.next_deadline(), self.monitor.next(), self.starts.deadline(now), next];
        self.alarm.set(dues.into_iter().flatten().min());
        self.end_if_over();
        // Release the memory of a turn that started thousands of services.
        self.effects.shrink_to(ROOM);
        self.decided.shrink_to(ROOM);
        self.untold.shrink_to(ROOM);
        self.inputs.shrink_to(ROOM);
        self.changed.shrink_to(ROOM);
        self.inbox.rest(again);
    }

    fn hear(&mut self, input: Input) {
        self.requests.asking = None;
        self.hearing = TurnInputs::of(&input);
        match input {
            Input::Request { path, verb, who, answer } => {
                take_over::fail_on_purpose(&path);
                let Some((verb, answer)) = self.ask_of_group(&path, verb, &who, answer) else { return };
                self.requests.asking = Some(who);
                let id = self.requests.enter(Answer::Plain(answer));
                self.tell(Event::Request { id, path, verb });
            }
            Input::Instance { path, args, who, answer } => self.instance(path, &args, who, answer),
            Input::Child { above, branch, who, answer } => self.add_child(above, *branch, who, answer),
            Input::Look { generation } => self.take_steps(generation),
            Input::ServiceAction { path, action, who, answer } => self.act(&path, action, &who, answer),
            Input::PassOn { path, signal, answer } => self.pass_on(&path, signal, answer),
            Input::WorkerEvent { generation, event } => self.hear_worker(generation, event),
            Input::WorkerFailed { actor, why } => self.worker_failed(actor, &why),
            Input::Apply { proposal, dry, who, answer } => self.apply(*proposal, dry, who, answer),
            Input::ApplyStep(step) => self.apply_step(*step),
            Input::Activate { group, epoch } => self.activate_group(&group, epoch),
            Input::Deactivate { group, epoch, kill } => self.deactivate(&group, epoch, kill),
            Input::TermOver => self.term_over(),
            Input::ShutDown { who } => self.shut_down(who),
            Input::KillAll => {
                self.trees.stop = Stop::Killing;
                self.live.values().for_each(|live| live.worker.kill());
            }
            #[cfg(test)]
            Input::Poison { path } => {
                self.ask(&path, Verb::Hold { until: None });
                panic!("a fault in the dispatcher");
            }
            #[cfg(test)]
            Input::Fault { path } => {
                let of_path = |live: &&Live| *live.worker.child.path == *path;
                self.live.values().filter(of_path).for_each(|live| live.worker.fault());
            }
        }
    }

    /// Stops all trees in order, after which the daemon exits.
    fn shut_down(&mut self, who: Who) {
        self.requests.asking = Some(who);
        self.trees.stop = self.trees.stop.max(Stop::Ordered);
        self.context.os.ending();
        self.abandon_first();
        for tree in self.trees.running.clone() {
            self.ask(&self.engine.path(tree), Verb::StopTree);
        }
    }

    /// Marks a generation as finished after its worker's final event.
    fn let_go(&mut self, generation: Gen, path: Arc<str>) {
        self.context.os.over(&path, generation.0);
        self.unsaved.acknowledge_later(path, generation);
        self.gone.push(generation);
    }

    fn hear_worker(&mut self, generation: Gen, event: WorkerEvent) {
        self.hear_first(generation, &event);
        let Some(live) = self.live.get_mut(&generation) else { return };
        match event {
            WorkerEvent::Started => self.tell(Event::Started { generation }),
            WorkerEvent::Ready => self.tell(Event::Ready { generation }),
            WorkerEvent::Failed(error) => {
                let tree = super::groups::root(&live.worker.child.path).to_owned();
                self.trees.refused.insert(tree, error.status.unwrap_or(1));
                live.remarks().error = Some(error);
                let path = live.worker.child.path.clone();
                self.let_go(generation, path);
                self.tell(Event::Failed { generation, why: FailedStart::Error });
            }
            WorkerEvent::Ended(exit) => {
                if self.trees.stop == Stop::No && self.stops_all(generation, exit) {
                    self.shut_down(Who { by: "a signal".to_owned(), text: None });
                }
                let Some(live) = self.live.get(&generation) else { return };
                let path = live.worker.child.path.clone();
                self.let_go(generation, path);
                self.tell(Event::Ended { generation, exit });
            }
            WorkerEvent::NoRoom => self.in_turn(generation),
            WorkerEvent::Cause(text) => live.remarks().error = Some(text.into()),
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
            WorkerEvent::LeftBehind(who) => live.remarks().left_behind = Some(who),
            WorkerEvent::Life(life) => self.hear_life(generation, life),
            WorkerEvent::Answered(n, answer) => self.hear_answer(generation, n, answer),
            WorkerEvent::Status(text) => {
                live.remarks().notified.status = Some(text).filter(|text| !text.is_empty());
                self.spoke(generation);
            }
            WorkerEvent::Phase(phase) => {
                if live.notified().and_then(|notified| notified.phase.as_deref()) != phase {
                    live.remarks().notified.phase = phase.map(str::to_owned);
                    self.spoke(generation);
                }
            }
            WorkerEvent::Extended(by) => self.tell(Event::Extended { generation, by }),
        }
    }

    /// Marks a generation's sd_notify state as changed, for the state log and the view.
    fn spoke(&mut self, generation: Gen) {
        self.spoken.insert(generation);
        self.publisher.touch(self.engine.path_of(generation));
    }

    fn worker_failed(&mut self, actor: ractor::ActorId, why: &str) {
        let found = self.live.iter().find(|(_, live)| live.worker.is_served_by(actor));
        if let Some((&generation, _)) = found {
            self.step_failed(generation, why);
        }
    }

    /// Takes the next steps of a generation that has no actor.
    fn take_steps(&mut self, generation: Gen) {
        let Some(live) = self.live.get(&generation) else { return };
        // Each change to a worker's state is atomic, so a worker can continue after a panic between two
        // changes.
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| live.worker.take_steps())) {
            self.step_failed(generation, &text_of(&*panic));
        }
        // The PID may have changed or become known.
        self.publisher.touch(self.engine.path_of(generation));
    }

    /// Handles a panic in a worker by giving it a new actor. After too many panics, it kills the generation
    /// instead.
    fn step_failed(&mut self, generation: Gen, why: &str) {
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

    fn instance(&mut self, path: Box<str>, args: &[(String, String)], who: Who, answer: InstanceAnswer) {
        let made = match self.table.template(&path) {
            Some((key, template)) => tree::instantiate(&template, args).map(|plan| (key, plan)),
            None => Err("it has no template".to_owned()),
        };
        match made {
            Ok((template, plan)) => {
                let key = self.table.add_instance(template, plan, args.to_vec());
                self.requests.asking = Some(who);
                let id = self.requests.enter(Answer::Instance(answer, key, None));
                self.tell(Event::Request { id, path, verb: Verb::StartInstance { key } });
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
            branch.give(&mut self.tasks);
        }
        let child = self.table.add_branch(&above, child, branch.workers);
        self.requests.asking = Some(who);
        let id = self.requests.enter(Answer::Plain(answer));
        self.tell(Event::Request { id, path: above, verb: Verb::StartChild(Box::new(child)) });
    }

    /// Sends the engine a request of the dispatcher's own, and ignores the reply.
    fn ask(&mut self, path: &str, verb: Verb) {
        let id = self.requests.number();
        self.tell(Event::Request { id, path: path.into(), verb });
    }

    /// Hands an input event to the engine and queues the resulting effects.
    fn tell(&mut self, event: Event) {
        self.engine.handle(clock::now(), event, &mut self.decided);
        self.follow();
    }

    /// Carries out queued effects until none is left or the budget `left` is used up.
    fn carry_out(&mut self, left: &mut usize) {
        while *left > 0
            && let Some(effect) = self.effects.pop_front()
        {
            *left -= 1;
            self.interpret(effect);
        }
        self.take_down_untold();
        if *left > 0 {
            self.bury();
        }
    }

    /// Drops the finished generations. A child that was removed with its generation is forgotten here,
    /// because it may never have had a published row whose removal would do that.
    fn bury(&mut self) {
        for generation in std::mem::take(&mut self.gone) {
            let Some(live) = self.live.remove(&generation) else { continue };
            if let Some(watched) = &live.watched {
                self.monitor.end(generation, watched);
            }
            let path = &live.worker.child.path;
            if self.engine.find(path).and_then(|id| self.engine.row(id)).is_none() {
                // After a panic without a state log, an instance may be running under its template's key.
                if let Some((template, _)) = path.split_once('#')
                    && !self.table.is_of_plan(template, live.key)
                {
                    self.table.remove_instance(live.key);
                }
                self.forget(path);
            }
        }
    }

    fn interpret(&mut self, effect: Effect) {
        if !matches!(effect, Effect::Fact(_) | Effect::Start { .. }) {
            self.take_down_untold();
        }
        match effect {
            Effect::Start { generation, path, key, first } => {
                self.start(generation, path, key, first);
                self.take_down_untold();
            }
            Effect::Open { generation, path } => {
                if !self.engine.path(path).contains('/') && !self.trees.running.contains(&path) {
                    self.trees.running.push(path);
                    let row = self.engine.row(path);
                    let counts = !self.active.has(&self.engine.path(path));
                    if counts && row.is_none_or(|row| row.state != State::Up) {
                        self.trees.not_ready.push(path);
                    }
                }
                // A supervisor has nothing to start: its cgroup is created with its first process.
                self.tell(Event::Started { generation });
            }
            Effect::Close { .. } => {}
            Effect::Ask { generation, .. } => {
                let kills = self.kills(generation);
                if let Some(live) = self.live.get(&generation) {
                    match kills {
                        true => live.worker.kill(),
                        false => live.worker.ask(),
                    }
                    self.take_steps(generation);
                }
            }
            Effect::Kill { generation } => {
                if let Some(live) = self.live.get(&generation) {
                    live.worker.kill();
                    self.take_steps(generation);
                }
            }
            Effect::Reply { id, reply } => {
                if let Some(mut answer) = self.requests.waiting.remove(&id) {
                    if let Answer::Instance(_, Some(key), path) = &mut answer {
                        let started = self.live.values().find(|live| live.key == *key);
                        *path = started.map(|live| live.worker.child.path.to_string());
                    }
                    self.requests.answered.push((answer, reply));
                }
            }
            Effect::Fact(fact) => self.tell_later(fact),
            Effect::TreeEnded { path: id, how } => {
                self.trees.running.retain(|tree| *tree != id);
                // Even in a shutdown of the daemon, the exit status of an essential child becomes the tree's
                // result.
                let essential = (how == TreeEnd::Stopped && self.trees.stop != Stop::No)
                    .then(|| self.engine.essential_exit(id))
                    .flatten();
                let how = essential.map_or(how, TreeEnd::Essential);
                let path = self.engine.path(id);
                if self.group_ended(&path, how) {
                    return;
                }
                let how = self.with_status(id, &path, how);
                self.unsaved.end(path.clone(), how.into());
                self.trees.ends.push((path, how));
            }
        }
    }

    /// Gives a tree that gave up because of its essential child that child's exit status. If the child could
    /// not be executed, the status is the one that a shell would return.
    fn with_status(&mut self, id: PathId, path: &str, how: TreeEnd) -> TreeEnd {
        let refused = self.trees.refused.remove(path).unwrap_or(1);
        let how = match how {
            TreeEnd::GaveUp => self.engine.blamed_exit(id).map_or(how, TreeEnd::Essential),
            how => how,
        };
        match how {
            TreeEnd::Essential(Exit::Reason(Reason::FailedStart)) => TreeEnd::Essential(Exit::Code(refused)),
            how => how,
        }
    }

    fn start(&mut self, generation: Gen, path: PathId, key: Key, first: bool) {
        if let Err(error) = self.block.cover(generation) {
            let text = format!("cannot save its generation number: {error}");
            let path = self.engine.path(path);
            self.record.fact(FactLine::note(clock::wall(), 0, &path, generation.0, "not_kept", text));
        }
        self.note_if_outdated(generation, path, key);
        let Some(child) = self.child(path, key) else {
            // An unknown key can come only from the library's `start_child`.
            self.take_down_untold();
            self.tell(Event::Failed { generation, why: FailedStart::Error });
            return;
        };
        let incident = match self.starting.take() {
            Some((of, incident)) if of == generation => incident,
            _ => Incident::default(),
        };
        let worker = WorkerState::new(self.context.clone(), child, generation, first, incident);
        self.give_worker(worker, key, incident);
        self.in_turn(generation);
    }

    fn give_worker(&mut self, worker: Arc<WorkerState>, key: Key, incident: Incident) {
        let generation = worker.generation;
        let recalled = self.recalled.remove(&*worker.child.path);
        let recalled = recalled.filter(|notified| notified.generation == generation.0);
        let remarks = recalled.map(|notified| Box::new(Remarks { notified, ..Remarks::default() }));
        self.live.insert(generation, Live { worker, key, incident, panics: 0, watched: None, remarks });
    }

    /// Returns the data that all generations of a child share. It is created at the first start and when the
    /// plan changes.
    fn child(&mut self, id: PathId, key: Key) -> Option<Arc<Child>> {
        let path = self.engine.path(id);
        let planned = self.table.worker(key).map(|entry| &entry.plan);
        if let Some(child) =
            self.children.get(&*path).filter(|child| planned.is_some_and(|p| p.is(&child.plan)))
        {
            return Some(child.clone());
        }
        self.make_child(&path, key)
    }

    fn make_child(&mut self, path: &str, key: Key) -> Option<Arc<Child>> {
        let entry = self.table.worker(key)?;
        let plan = entry.plan.whole();
        if let Some(old) = self.children.get(path)
            && !old.plan.whole().writes_like(&plan)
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
    fn is_over(&self) -> bool {
        let by_hand = |(_, how): &(String, TreeEnd)| *how == TreeEnd::Stopped;
        let over = self.trees.ends.last().is_some_and(|end| !by_hand(end)) && !self.has_groups();
        let stays = self.trees.stop == Stop::No && !over;
        self.trees.running.is_empty() && !stays && self.effects.is_empty()
    }

    fn end_if_over(&mut self) {
        if self.is_over()
            && let Some(end) = self.trees.end.take()
        {
            // The send below fails only if the daemon has stopped waiting.
            self.journal.remove();
            let _ = end.send(std::mem::take(&mut self.trees.ends));
        }
    }
}

impl Requests {
    fn number(&mut self) -> ReqId {
        self.last += 1;
        ReqId(self.last)
    }

    /// Allocates a request ID and remembers where its reply goes.
    fn enter(&mut self, answer: Answer) -> ReqId {
        let id = self.number();
        self.waiting.insert(id, answer);
        id
    }
}
