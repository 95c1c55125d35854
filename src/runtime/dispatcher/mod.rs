//! The dispatcher: the actor that owns the engine, feeds it inputs and carries out its effects.
//!
//! It works in *turns*. A turn does the following:
//!
//! 1. It hands each queued input to the engine, and carries out the resulting effects before it
//!    takes the next input.
//! 2. When the queue is empty, it handles the deadlines that are due (`Tick`) and runs the health
//!    checks.
//! 3. It writes the changes to the state log ([`persist`]). Changes that lead to a start are
//!    written earlier, before that start.
//! 4. It publishes the view: at once if a client is waiting for a reply, otherwise within
//!    [`MAX_VIEW_AGE`].
//! 5. It sends the replies and sets the timer.
//!
//! A turn never waits for a child; results come back as inputs. Its requests to the keeper are sent
//! as one batch. After [`EFFECTS_PER_TURN`] effects it ends early and requests another turn, so
//! that other tasks can run while a large pool stops.
//!
//! A new daemon, or a dispatcher that has panicked, continues from the state log ([`take_over`]).
//!
//! Details that the engine does not need, such as PIDs, error texts and who stopped a service, are
//! stored here. They are added when an event is recorded or a status row is built.

mod apply;
mod apply_steps;
mod busy;
mod credentials;
pub(super) mod deadlines;
mod devices;
mod dynamic;
mod effects;
mod evidence;
mod external;
mod gates;
mod group;
pub(super) mod impact;
pub(super) mod inbox;
mod kept_stops;
mod last_stop;
mod monitoring;
mod outdated;
mod persist;
mod providing;
mod removed;
mod reporting;
mod requests;
mod scheduling;
mod service_action;
mod sockets;
mod started_files;
mod starts;
mod stop_command;
mod take_over;
mod timer;
mod trees;
mod workers;

use std::collections::{HashMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use ractor::{Actor, ActorProcessingErr, ActorRef, SupervisionEvent};
use sd_notify::NotifyState;
use tokio::sync::oneshot;
use woodward_engine::{Engine, Event, Gen, Incident, Output, PathId, Time};
use woodward_host::os::process::credentials::CredentialStore;
use woodward_host::os::{Os, clock};
use woodward_host::record::Record;
use woodward_host::record::events::steady;
use woodward_model::plan::Plan;
use woodward_model::util::hash::FastMap;
use woodward_model::util::sync::Locked;
use woodward_model::util::values::timestamps::Timestamp;

use super::changes::store::Snapshot;
use super::changes::{Progress, Revisions};
use super::durable::Durable;
use super::embedding::task::Tasks;
use super::hosts::groups::Groups;
use super::jobs::Jobs;
use super::plans::running_plan::RunningPlan;
use super::plans::table::WorkerTable;
use super::probes::health::HealthMonitor;
use super::recovery::applied::Applied;
use super::recovery::state_log::StateLog;
use super::saved::{Saved, Saver};
use super::status::annotations::Annotations;
use super::status::compact_view::CompactView;
use super::status::publish::Publisher;
use super::supervisord::Supervisord;
use super::worker::{Child, WorkerContext, WorkerEvent};
use super::{Ends, Handle, KernelConfig};
use deadlines::Deadlines;
use group::ActiveGroups;
use inbox::{Inbox, Input, Turn};
use persist::Persistence;
use reporting::PendingFact;
use requests::{ReplyChannel, Requests};
use starts::StartQueue;
use take_over::{CurrentInput, PanicRecovery};
use timer::Timer;
use trees::{ShutdownState, Trees};
use workers::LiveGeneration;

/// The most effects that one turn carries out.
const EFFECTS_PER_TURN: usize = 256;
/// The capacity that queues keep between turns, which is enough for a few simultaneous crashes.
const RETAINED_CAPACITY: usize = 64;
/// How far the published view may lag behind while changes keep arriving.
const MAX_VIEW_AGE: Duration = Duration::from_millis(5);
/// The same while effects are queued, so that building rows does not delay the signals of a large
/// stop.
const MAX_VIEW_AGE_WITH_BACKLOG: Duration = Duration::from_millis(100);

/// Starts a dispatcher. See [`super::start`].
pub(super) async fn start(
    config: KernelConfig,
    plans: Vec<Plan>,
    saved: Arc<Saved>,
    snapshots: &[Snapshot],
) -> (Handle, oneshot::Receiver<Ends>) {
    let plans: Vec<_> = plans.into_iter().map(|plan| Arc::new(RunningPlan::new(plan))).collect();
    let applied = Arc::new(ArcSwap::from_pointee(config.applied.clone()));
    let durable = Durable::start(config.record.clone());
    let revisions =
        Revisions::open(applied.clone(), saved.clone(), &durable, config.run.clone(), snapshots);
    let inbox = Inbox::default();
    let running_plans = Arc::new(ArcSwap::from_pointee(plans.clone()));
    let saver = Saver::new(
        saved,
        applied.clone(),
        running_plans.clone(),
        config.groups.clone(),
        durable.clone(),
        config.record.clone(),
        inbox.clone(),
    );

    let handle = Handle {
        os: config.os.clone(),
        inbox,
        view: Arc::new(ArcSwap::from_pointee(CompactView::default())),
        publication: Arc::default(),
        record: config.record.clone(),
        plans: running_plans,
        applied,
        revisions: Arc::new(revisions),
        change_progress: Arc::new(Progress::new(&config.os)),
        saver: Arc::new(saver),
        durable,
        images: Arc::default(),
        own_stop_signals: Arc::default(),
        faults: config.faults.clone(),
        groups: config.groups.clone(),
        directory: tokio::sync::watch::Sender::default(),
        waits: tokio::sync::watch::Sender::default(),
        clock_offset: Arc::new(clock::ahead().into()),
        deadlines: Arc::default(),
        supervisord: Arc::default(),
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

#[ractor::actor(message = Turn, state = Dispatcher, arguments = Setup)]
impl DispatcherActor {
    async fn pre_start(
        &self,
        me: ActorRef<Turn>,
        setup: Setup,
    ) -> Result<Dispatcher, ActorProcessingErr> {
        Ok(Dispatcher::new(me, setup))
    }

    async fn handle(
        &self,
        _: ActorRef<Turn>,
        _: Turn,
        dispatcher: &mut Dispatcher,
    ) -> Result<(), ActorProcessingErr> {
        match catch_unwind(AssertUnwindSafe(|| dispatcher.turn())) {
            Ok(()) => {
                if !dispatcher.queues.effects.is_empty() {
                    // The keeper's pings and the clients must be answered while thousands of
                    // effects remain.
                    tokio::task::yield_now().await;
                }
                Ok(())
            }
            Err(panic) => dispatcher.recover_from_panic(panic),
        }
    }

    /// Handles a panic in a worker's actor; a normal exit is reported by the worker itself.
    /// Supervision events overtake messages, so the failure is queued behind the worker's
    /// earlier events.
    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<Turn>,
        event: SupervisionEvent,
        dispatcher: &mut Dispatcher,
    ) -> Result<(), ActorProcessingErr> {
        if let SupervisionEvent::ActorFailed(worker, why) = event {
            dispatcher
                .inbox
                .post(Input::WorkerFailed { actor: worker.get_id(), why: why.to_string() });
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
    // The engine, with its inputs and effects.
    engine: Engine,
    inbox: Inbox,
    queues: TurnQueues,

    // What is shared with the workers.
    context: Arc<WorkerContext>,
    tasks: Tasks,
    record: Record,

    // The children and their generations.
    table: WorkerTable,
    children: FastMap<Arc<str>, Arc<Child>>,
    live: FastMap<Gen, LiveGeneration>,
    removed: removed::RemovedChildren,
    dynamic: dynamic::DynamicChildren,
    starts: StartQueue,

    // Requests, and the details that the engine does not keep.
    requests: Requests,
    annotations: Annotations,

    // What outlasts a daemon or a panic.
    saved: Arc<Saved>,
    persistence: Persistence,
    recovery: PanicRecovery,
    stop_order: last_stop::SavedOrder,

    // The published view.
    publisher: Publisher,
    last_published: Time,

    // Checks, waits and timers.
    monitor: HealthMonitor,
    busy: busy::BusyServices,
    held_stops: gates::HeldStops,
    jobs: Jobs,
    timer: Timer,
    deadlines: Arc<Deadlines>,

    // Trees, failover groups and other hosts.
    trees: Trees,
    groups: Groups,
    active: ActiveGroups,
    directory: external::Directory,

    // The configuration.
    configuration: Configuration,
    /// How long a process that is in no plan has to exit after SIGTERM.
    evict_within: Duration,
}

/// The work that is pending within a turn.
#[derive(Default)]
struct TurnQueues {
    inputs: VecDeque<Input>,
    /// The effects that wait to be carried out.
    effects: VecDeque<Output>,
    /// The buffer into which the engine writes the effects of one input event.
    new_effects: Vec<Output>,
    /// A reusable buffer for the paths that the engine has just changed.
    changed: Vec<PathId>,
    /// Facts that have not been recorded yet. Formatting them is deferred so that a start behind
    /// them is sent first.
    pending_facts: Vec<PendingFact>,
    /// The generation and incident of the latest `Starting` fact. The `Start` effect that follows
    /// takes its incident from here.
    starting: Option<(Gen, Incident)>,
    /// The generations whose final event has arrived. They stay in `live` until its effects have
    /// been carried out.
    finished: Vec<Gen>,
}

impl TurnQueues {
    /// Releases the memory of a turn that started thousands of services.
    fn shrink(&mut self) {
        self.inputs.shrink_to(RETAINED_CAPACITY);
        self.effects.shrink_to(RETAINED_CAPACITY);
        self.new_effects.shrink_to(RETAINED_CAPACITY);
        self.changed.shrink_to(RETAINED_CAPACITY);
        self.pending_facts.shrink_to(RETAINED_CAPACITY);
    }
}

/// The running plans, the files that they were read from, and the state of the latest apply.
struct Configuration {
    plans: Arc<ArcSwap<Vec<Arc<RunningPlan>>>>,
    applied: Arc<ArcSwap<Applied>>,
    /// The value of `applied` that the published view describes.
    published: Arc<Applied>,
    /// For each path that the last apply restarts, the changed keys that cause the restart.
    restart_reasons: HashMap<String, Vec<String>>,
    runs_first: Option<apply_steps::RunsFirst>,
    comparisons: started_files::Comparisons,
}

/// Posts an event whenever processes remain after an exit that was not requested.
fn forward_leftovers(os: &Os, inbox: Inbox) {
    os.on_leftovers(move |generation, processes| {
        let event = WorkerEvent::Leftovers(processes);
        inbox.post(Input::WorkerEvent { generation: Gen(generation), event });
    });
}

fn open_credentials(os: &Os, run: Option<&Path>) -> CredentialStore {
    let credentials = CredentialStore::new(run);
    credentials.remember_installed();
    // Services that disappeared together with an earlier daemon have left their credentials behind.
    credentials.retain(|| {
        os.found().iter().chain(os.found_hooks()).map(|found| found.path.clone()).collect()
    });
    credentials
}

impl Dispatcher {
    fn new(me: ActorRef<Turn>, setup: Setup) -> Dispatcher {
        let Setup { handle, config, plans, end } = setup;
        let inbox = handle.inbox;
        let KernelConfig {
            os,
            notify,
            record,
            run,
            evict_within,
            faults,
            groups,
            tasks,
            applied: _,
        } = config;
        inbox.open(me.clone());

        let mut engine = Engine::new();
        engine.reserve_incidents(Incident(record.last_incident()));
        forward_leftovers(&os, inbox.clone());

        let (state_log, remembered) =
            StateLog::open(run.as_deref(), os.keeper(), os.has_earlier_run());
        state_log.report_damage(&record);
        let mut jobs = Jobs::new(
            handle.durable.clone(),
            run.clone(),
            record.history_directory(),
            os.has_earlier_run(),
        );
        jobs.follow(&handle.plans.load(), clock::wall);

        let credentials = open_credentials(&os, run.as_deref());

        let supervisord = Supervisord::start(os.clone(), record.clone(), handle.plans.clone());
        *handle.supervisord.locked() = Arc::downgrade(&supervisord);
        let step_runs = super::worker::StepRuns::open(run.as_deref(), os.has_earlier_run());

        let persistence = Persistence::new(state_log, handle.durable, run);
        let mut dispatcher = Dispatcher {
            engine,
            queues: TurnQueues::default(),
            context: Arc::new(WorkerContext {
                record: record.clone(),
                plans: handle.plans.clone(),
                supervisord,
                shared_memory_limit: woodward_host::os::SharedMemoryLimit::find(),
                os,
                notify,
                credentials,
                step_runs,
                disks: Default::default(),
                inbox: inbox.clone(),
                actor: me,
                faults,
                groups: groups.clone(),
                tasks: tasks.clone(),
                consoles: Default::default(),
                queue_moved: Default::default(),
                has_seen_docker: false.into(),
            }),
            tasks,
            record,
            table: WorkerTable::default(),
            children: FastMap::default(),
            live: FastMap::default(),
            removed: Default::default(),
            dynamic: Default::default(),
            starts: StartQueue::default(),
            requests: Requests::default(),
            annotations: Annotations::default(),
            saved: handle.saver.saved().clone(),
            persistence,
            recovery: PanicRecovery::default(),
            stop_order: Default::default(),
            publisher: Publisher::new(
                handle.view,
                handle.publication,
                Timestamp(clock::wall()),
                handle.clock_offset,
            ),
            last_published: Time::default(),
            monitor: HealthMonitor::default(),
            busy: busy::BusyServices::new(handle.waits),
            held_stops: gates::HeldStops::default(),
            jobs,
            timer: Timer::start(inbox.clone()),
            deadlines: handle.deadlines,
            trees: Trees { end: Some(end), ..Trees::default() },
            active: ActiveGroups::adopted(groups.tokens()),
            groups,
            configuration: Configuration {
                plans: handle.plans,
                published: handle.applied.load_full(),
                applied: handle.applied,
                restart_reasons: HashMap::new(),
                runs_first: None,
                comparisons: started_files::Comparisons::default(),
            },
            directory: external::Directory::new(handle.directory),
            evict_within,
            inbox,
        };

        for plan in plans {
            dispatcher.table.add(plan);
        }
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
        let mut again = self.handle_inputs(&mut left);

        let has_trees = !self.trees.running.is_empty()
            || self.has_groups()
            || (self.saved.is_used() && !self.configuration.plans.load().is_empty());
        let settled = self.queues.effects.is_empty() && has_trees;
        // Readiness is derived from the state, because a new keeper must be notified even if no
        // tree has just become ready.
        let all_ready = settled && self.trees.not_ready.is_empty() && !self.trees.ready_sent;
        if self.queues.effects.is_empty() {
            // While effects remain, the next turn continues the same user's request.
            self.requests.requester = None;
        }

        self.run_due_jobs();
        self.run_health_checks();
        self.run_deferred();

        // Record the events of a health verdict before the view shows its consequences.
        self.run_effects(&mut left);
        again |= !self.queues.effects.is_empty();
        self.sync_directory();
        self.admit_waiting();

        if self.should_exit() {
            self.discard_unsaved();
        } else {
            self.save_changes();
        }
        drop(together);
        self.save_passed_steps();
        self.record.flush_events();

        let now = clock::now();
        let max_age =
            if self.queues.effects.is_empty() { MAX_VIEW_AGE } else { MAX_VIEW_AGE_WITH_BACKLOG };
        let next = self.last_published + max_age;
        let defer_publishing = now < next
            && self.requests.answered.is_empty()
            && !self.dynamic.has_results()
            && self.publisher.has_changes()
            && !all_ready;
        if defer_publishing {
            self.publisher.defer();
        } else {
            self.publish();
            self.last_published = now;
            self.release_dynamic_children();
            again |= self.release_removed();
        }

        if all_ready {
            // Notify after publishing, so that a client that reacts to the notification sees the
            // same state.
            self.trees.ready_sent = true;
            self.context.os.notify(&[NotifyState::Ready]);
        }
        self.send_replies();
        let publish_at = if defer_publishing { Some(next) } else { self.publisher.deadline() };
        self.set_timer(now, publish_at);
        self.finish_if_done();
        self.queues.shrink();
        self.inbox.end_turn(again);
    }

    /// Handles the queued inputs and then the engine's deadlines, within the budget of effects
    /// `left`. Returns whether another turn is needed for the rest.
    fn handle_inputs(&mut self, left: &mut usize) -> bool {
        loop {
            self.run_effects(left);
            if *left == 0 {
                return true;
            }
            if self.queues.inputs.is_empty() {
                self.inbox.take_all(&mut self.queues.inputs);
            }
            let Some(input) = self.queues.inputs.pop_front() else { break };
            self.commit();
            self.handle_input(input);
        }

        let is_deadline_due = self.engine.next_deadline().is_some_and(|at| at <= clock::now());
        if !is_deadline_due {
            return false;
        }
        self.commit();
        self.recovery.current_input = CurrentInput::Deadlines;
        self.requests.requester = None;
        self.excuse_late_poll();
        self.feed_engine(Event::Tick);
        self.run_effects(left);
        !self.queues.effects.is_empty()
    }

    fn send_replies(&mut self) {
        for (answer, reply) in self.requests.answered.drain(..) {
            // The client may have disconnected.
            match answer {
                ReplyChannel::Plain(answer) => {
                    let _ = answer.send(reply);
                }
                ReplyChannel::Addition(answer) => {
                    let _ = answer.send(Ok(reply));
                }
            }
        }
    }

    /// Schedules the next turn, and tells the keeper when supervision next has to act.
    fn set_timer(&mut self, now: Time, publish_at: Option<Time>) {
        let supervision = [
            self.engine.next_deadline(),
            self.monitor.next_due(),
            self.busy.deadline,
            self.jobs_deadline(now),
        ];
        let supervision = supervision.into_iter().flatten().min();
        self.deadlines.set_supervision(supervision, &self.context.os);
        let dues = [supervision, self.starts.deadline(now), self.directory.deadline(), publish_at];
        self.timer.set(dues.into_iter().flatten().min());
    }

    fn handle_input(&mut self, input: Input) {
        self.requests.requester = None;
        self.recovery.current_input = CurrentInput::from_input(&input);

        match input {
            Input::Request { path, verb, who, answer } => {
                take_over::panic_if_requested(&path);
                let Some((verb, answer)) = self.intercept_group_request(&path, verb, &who, answer)
                else {
                    return;
                };
                self.vouch_for_providers(&path, &verb);
                self.requests.requester = Some(who);
                let id = self.requests.register(ReplyChannel::Plain(answer));
                self.feed_engine(Event::Request { id, path, verb });
            }
            Input::CopyEngine(answer) => {
                let _ = answer.send(Box::new(self.engine.clone()));
            }
            Input::Impact { path, verb, answer } => {
                let _ = answer.send(super::Impact::of(&self.engine, &path, &verb));
            }
            Input::PreviewWait(interruption, answer) => {
                // The client may have gone away.
                let _ = answer.send(self.preview_wait(*interruption));
            }
            Input::AddChild(addition) => self.add_child(*addition),
            Input::RemoveChild { supervisor, child, who, answer } => {
                self.requests.requester = Some(who);
                let id = self.requests.register(ReplyChannel::Plain(answer));
                self.feed_engine(woodward_engine::Input::RemoveChild { id, supervisor, child });
            }
            Input::WakeWorker { generation } => self.advance_worker(generation),
            Input::ServiceAction { path, action, who, answer } => {
                self.act(&path, action, &who, answer)
            }
            // The client may have disconnected.
            Input::FindService { path, answer } => {
                let _ = answer.send(self.find_service(&path));
            }
            Input::ForwardSignal { path, signal, answer } => {
                self.forward_signal(&path, signal, answer)
            }
            Input::WorkerEvent { generation, event } => self.handle_worker_event(generation, event),
            Input::WorkerFailed { actor, why } => self.worker_failed(actor, &why),
            Input::Apply { proposal, dry, who, answer } => self.apply(*proposal, dry, who, answer),
            Input::ApplyStep(step) => self.apply_step(*step),
            Input::Activate { group, epoch } => self.activate_group(&group, epoch),
            Input::Deactivate { group, epoch, kill } => self.deactivate(&group, epoch, kill),
            Input::Directory(update) => self.update_directory(*update),
            Input::Busy(request) => self.handle_busy_request(*request),
            Input::SavedChanged => self.saved_changed(),
            Input::SavedStop(event) => self.record_saved_stop(*event),
            Input::LeaseExpired => self.handle_lease_expiry(),
            Input::ShutDown { who } => self.shut_down(who),
            Input::StartAfterStop { tree } => self.start_after_stop(&tree),
            Input::KillAll => {
                self.trees.shutdown = ShutdownState::Killing;
                for live in self.live.values() {
                    live.worker.kill();
                }
                self.end_all_pauses();
            }
            #[cfg(test)]
            Input::PanicDispatcher { path } => {
                self.request(&path, woodward_engine::Verb::Hold { until: None });
                panic!("a fault in the dispatcher");
            }
            #[cfg(test)]
            Input::PanicWorker { path } => {
                let of_path = |live: &&LiveGeneration| *live.worker.child.path == *path;
                for live in self.live.values().filter(of_path) {
                    live.worker.inject_panic();
                }
            }
        }
    }
}
