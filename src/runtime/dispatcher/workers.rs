//! The dispatcher's side of the workers: it creates one for each generation, and passes their
//! events to the engine.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use woodward_engine::Input as EngineInput;
use woodward_engine::view::State;
use woodward_engine::{Event, Exit, FailedStart, Gen, Incident, Key, PathId, Time};
use woodward_host::os::clock;
use woodward_host::os::own_process::descriptors;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed::Marks;
use woodward_model::plan::ChildPath;

use super::gates::Gate;
use super::{Dispatcher, ShutdownState};
use crate::Who;
use crate::dispatcher::inbox::Input;
use crate::embedding::task::panic_message;
use crate::probes::health::memory::MemoryWatch;
use crate::probes::health::{OwnedTask, Watched};
use crate::recovery::state_log::{NotifiedState, StopSent};
use crate::worker::{Child, StartError, WorkerEvent, WorkerState};

/// A generation is killed if its worker panics more often than this.
const MAX_PANICS: u32 = 3;
/// The least time that `after_stop` hooks get, and the time that they may take to exit when they
/// are killed.
const HOOK_MARGIN: Duration = Duration::from_secs(1);
/// Stands in for an unlimited time, because a timer of the engine can only be moved.
const NO_TIMEOUT: Duration = Duration::from_secs(365 * 86_400);

/// A generation that has a worker and has not finished.
pub(super) struct LiveGeneration {
    pub(super) worker: Arc<WorkerState>,
    /// The key of the plan that it runs.
    pub(super) key: Key,
    /// The incident of its start, and then that of its stop.
    pub(super) incident: Incident,
    pub(super) panics: u32,
    /// What it has been sent to make it stop, as recorded in the state log.
    pub(super) stop_sent: Option<StopSent>,
    /// The state of its health checks, while it is up.
    pub(super) watched: Option<Box<Watched>>,
    /// Its run, once it has become ready.
    pub(super) run: Option<crate::status::outage::Run>,
    pub(super) details: Option<Box<Details>>,
}

/// Details that most generations do not have, which is why they are boxed.
#[derive(Default)]
pub(super) struct Details {
    /// The reason why its start failed or it exited.
    pub(super) error: Option<StartError>,
    /// Whether `error` describes a kill by the OOM killer.
    pub(super) is_out_of_memory: bool,
    /// The state that it has reported with sd_notify.
    pub(super) notified: NotifiedState,
    /// The reason why its health check failed.
    pub(super) health_failure: Option<String>,
    /// The last signal that an operator sent to it.
    pub(super) manual_signal: Option<i32>,
    /// The last signal that woodward forwarded to it as an init process, and when.
    pub(super) forwarded_signal: Option<(i32, Time)>,
    /// A description of the processes that were killed after its main process exited.
    pub(super) leftovers: Option<String>,
    /// Its `stop.wait`, if that has run out.
    pub(super) expired_stop_wait: Option<Duration>,
    pub(super) evidence: super::evidence::Evidence,
    /// The task that watches the device of an external child.
    pub(super) device_watch: Option<OwnedTask>,
    /// The state of its memory mark, while it is up.
    pub(super) memory_watch: Option<MemoryWatch>,
}

impl LiveGeneration {
    pub(super) fn details_mut(&mut self) -> &mut Details {
        let LiveGeneration { worker, details, .. } = self;
        details.get_or_insert_with(|| {
            let notified = NotifiedState::new(worker.child.path.to_string(), worker.generation.0);
            Box::new(Details { notified, ..Details::default() })
        })
    }

    /// Returns the results of its health checks and its memory mark, if it has either.
    pub(super) fn health_record(&self) -> Option<&woodward_host::record::view::HealthRecord> {
        let of_probe = self.watched.as_ref().map(|watched| &watched.health_record);
        of_probe.or_else(|| Some(&self.details.as_ref()?.memory_watch.as_ref()?.record))
    }

    /// Returns the state that the generation has reported with sd_notify, if any.
    pub(super) fn notified(&self) -> Option<&NotifiedState> {
        self.details.as_ref().map(|details| &details.notified)
    }
}

impl Dispatcher {
    pub(super) fn start_generation(
        &mut self,
        generation: Gen,
        path: PathId,
        key: Key,
        first: bool,
    ) {
        if let Err(error) = self.persistence.generation_bound.reserve(generation) {
            let text =
                format!("cannot save the generation number that identifies this run: {error}");
            let path = self.engine.path(path);
            self.report_unsaved(&path, generation, text);
        }
        self.note_if_outdated(generation, path, key);
        let Some(child) = self.shared_child(path, key) else {
            // An unknown key can come only from the library's `start_child`.
            self.record_pending_facts();
            self.feed_engine(Event::Failed { generation, why: FailedStart::Error });
            return;
        };
        self.compare_files_of(generation, &child.path, &child.plan);

        let incident = match self.queues.starting.take() {
            Some((of, incident)) if of == generation => incident,
            _ => Incident::default(),
        };
        let worker = WorkerState::new(self.context.clone(), child, generation, first, incident);
        self.register_worker(worker, key, incident);
        self.queue_start(generation);
    }

    pub(super) fn register_worker(
        &mut self,
        worker: Arc<WorkerState>,
        key: Key,
        incident: Incident,
    ) {
        self.include_in_stop_order(&worker.child);

        let generation = worker.generation;
        let restored = self.persistence.restored_notifications.remove(&*worker.child.path);
        let restored = restored.filter(|notified| notified.generation == generation.0);
        let details = restored.map(|notified| Box::new(Details { notified, ..Details::default() }));
        self.live.insert(
            generation,
            LiveGeneration {
                worker,
                key,
                incident,
                panics: 0,
                stop_sent: None,
                watched: None,
                run: None,
                details,
            },
        );
        self.watch_device(generation);
        self.watch_busy(generation);
    }

    /// Returns the data that all generations of a child share. It is created at the first start and
    /// when the plan changes.
    fn shared_child(&mut self, id: PathId, key: Key) -> Option<Arc<Child>> {
        let path = self.engine.path(id);
        let entry = self.table.worker(key)?;
        let known = self.children.get(&*path).filter(|child| !child.lacks_descriptors);
        if let Some(child) = known
            && entry.plan.ptr_eq(&child.plan)
        {
            return Some(child.clone());
        }

        // A child that has run before still has its descriptors.
        let has_process = !entry.plan.task && entry.plan.external().is_none();
        if known.is_none() && has_process && !descriptors::has_room_for_service() {
            let mut child = Child::new(
                path.as_str().into(),
                entry.plan.clone(),
                entry.shutdown,
                &entry.success,
                None,
            );
            child.lacks_descriptors = true;
            let child = Arc::new(child);
            self.children.insert(child.path.clone(), child.clone());
            return Some(child);
        }
        self.make_child(&path, key)
    }

    pub(super) fn make_child(&mut self, path: &str, key: Key) -> Option<Arc<Child>> {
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
            self.record.note(path, 0, EventKind::NoStream, text);
        }
        // The plan of an instance has the path of its template.
        let own = if *entry.plan.path == *path { entry.plan.path.clone() } else { path.into() };
        let child = Arc::new(Child::new(
            own,
            entry.plan.clone(),
            entry.shutdown,
            &entry.success,
            stream.ok(),
        ));
        self.children.insert(child.path.clone(), child.clone());
        Some(child)
    }

    pub(super) fn handle_worker_event(&mut self, generation: Gen, event: WorkerEvent) {
        self.forward_first_result(generation, &event);
        let Some(live) = self.live.get_mut(&generation) else { return };

        match event {
            WorkerEvent::Started => self.feed_engine(Event::Started { generation }),
            WorkerEvent::Ready => {
                if !live.worker.child.plan.after_ready.is_empty() {
                    self.persistence.passed_steps.push((generation, None));
                }
                self.feed_engine(Event::Ready { generation });
            }
            WorkerEvent::StopSignalDue => self.deliver_due_stop_signal(generation),
            WorkerEvent::StopWaitExpired(wait) => live.details_mut().expired_stop_wait = Some(wait),
            WorkerEvent::StopInputTyped => {
                self.persistence.passed_steps.push((generation, Some(StopSent::Input)))
            }
            WorkerEvent::Failed(error) => {
                let tree = ChildPath::new(&live.worker.child.path).tree().to_owned();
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
            WorkerEvent::AfterStopBegan => self.allow_after_stop(generation),
            WorkerEvent::EvidenceHookStarted(within) => {
                self.evidence_hook_started(generation, within)
            }
            WorkerEvent::EvidenceCollected => self.open_gate(Gate::Evidence, generation),
            WorkerEvent::Crashed { pid, signal } => {
                live.details_mut().evidence.crash = Some((pid, signal))
            }
            WorkerEvent::KeeperBusy(since) => self.queue_helper(generation, since),
            WorkerEvent::LaunchedLate(waited) => {
                self.feed_engine(EngineInput::RefundLaunchTime { generation, waited });
            }
            WorkerEvent::ExitCause(text) => live.details_mut().error = Some(text.into()),
            WorkerEvent::DockerLost => self.feed_engine(EngineInput::ExcuseExit(generation)),
            WorkerEvent::OutOfMemory(text) => {
                let details = live.details_mut();
                details.error = Some(text.into());
                details.is_out_of_memory = true;
            }
            WorkerEvent::Note(kind, text) => {
                let incident = live.incident.0;
                let path = &live.worker.child.path;
                self.record.fact(FactLine::plain(
                    clock::wall(),
                    incident,
                    path,
                    generation.0,
                    kind,
                    text,
                ));
            }
            WorkerEvent::StopCommandFailed { why, is_adopted } => {
                self.record_failed_stop_command(generation, &why, is_adopted)
            }
            WorkerEvent::UnmountFailed(text) => {
                let path = &live.worker.child.path;
                self.context.disks.note_failed_unmount(path.clone());
                let fact = FactLine::plain(
                    clock::wall(),
                    live.incident.0,
                    path,
                    generation.0,
                    EventKind::HookFailed,
                    text,
                );
                self.record.fact(fact.with_part(Marks { unmount: true, ..Marks::default() }));
            }
            WorkerEvent::MainProcess(text) => {
                let path = &live.worker.child.path;
                self.record.note(path, generation.0, EventKind::MainProcess, text);
                self.publisher.touch(self.engine.path_of(generation));
            }
            WorkerEvent::ProbeFailed => self.publisher.touch(self.engine.path_of(generation)),
            WorkerEvent::LeftoversSignalled => {
                live.details_mut().notified.leftovers_signalled = true;
                self.notification_changed(generation);
            }
            WorkerEvent::Leftovers(who) => live.details_mut().leftovers = Some(who),
            WorkerEvent::Watchdog(message) => self.handle_watchdog_message(generation, message),
            WorkerEvent::HealthCheckResult(n, answer) => {
                self.handle_check_result(generation, n, answer)
            }
            WorkerEvent::Memory(bytes) => self.handle_memory_reading(generation, bytes),
            WorkerEvent::Device(event) => self.handle_device_event(generation, event),
            WorkerEvent::BusyProbed { answer, probed_at } => {
                self.handle_busy_answer(generation, answer, probed_at)
            }
            WorkerEvent::BusyCommandFinished(result) => {
                self.finish_busy_command(generation, result)
            }
            WorkerEvent::BusyNotified(is_busy) => {
                live.details_mut().notified.busy = is_busy;
                self.notification_changed(generation);
            }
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
            // An apply has to come to an end, so that it can be rolled back.
            WorkerEvent::AwaitsMount
                if self
                    .engine
                    .path_of(generation)
                    .is_some_and(|path| self.engine.is_on_apply_trial(path)) => {}
            WorkerEvent::StartDelayed | WorkerEvent::AwaitsMount => {
                let worker = live.worker.clone();
                worker.give_way_to_mount(|path| self.is_exit_queued(path));
                if let Some(within) = self.engine.ready_timeout(generation) {
                    let by = within + woodward_model::plan::container::PULL_NOTICE_INTERVAL;
                    self.feed_engine(Event::Extended { generation, by });
                }
            }
        }
    }

    /// Returns whether a child has exited, and its supervisor has yet to handle that.
    fn is_exit_queued(&self, path: &str) -> bool {
        let row = self.engine.find(path).and_then(|id| self.engine.row(id));
        row.is_some_and(|row| {
            row.state == State::Stopping && !self.live.contains_key(&row.generation)
        })
    }

    /// Gives the `after_stop` hooks of a stopped service their own time, however much the service
    /// has used.
    fn allow_after_stop(&mut self, generation: Gen) {
        let Some(live) = self.live.get(&generation) else { return };
        if self.stop_means_kill(generation) {
            return;
        }
        let limit = self.engine.cleanup_limit(generation).map(|limit| limit.max(HOOK_MARGIN));
        let time = live.worker.limit_after_stop(limit).unwrap_or(NO_TIMEOUT);

        // Only one of the two timers is running. It expires if the worker cannot kill the hooks.
        let to = clock::now() + time + HOOK_MARGIN;
        for killed in [false, true] {
            self.feed_engine(EngineInput::MoveStopDeadline { generation, to, killed });
        }
    }

    /// Sends a generation's stop signal if it is due, and has that recorded at the end of this
    /// turn.
    pub(super) fn deliver_due_stop_signal(&mut self, generation: Gen) {
        if let Some(live) = self.live.get(&generation)
            && live.worker.take_due_stop_signal()
        {
            live.worker.deliver_stop_signal();
            self.persistence.passed_steps.push((generation, Some(StopSent::Signal)));
        }
    }

    /// Marks a generation's sd_notify state as changed, for the state log and the view.
    pub(super) fn notification_changed(&mut self, generation: Gen) {
        self.persistence.unsaved_notifications.insert(generation);
        self.publisher.touch(self.engine.path_of(generation));
    }

    /// Takes the next steps of a generation that has no actor.
    ///
    /// The events of these steps go through the inbox, like those of an actor, and are handled
    /// later in the same turn. If a step returned its event instead, a final event would
    /// overtake the worker's earlier ones, and the engine would get a new input while effects
    /// of the previous one are still queued.
    pub(super) fn advance_worker(&mut self, generation: Gen) {
        let Some(live) = self.live.get(&generation) else { return };
        // Each change to a worker's state is atomic, so a worker can continue after a panic between
        // two changes.
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| live.worker.advance_without_actor())) {
            self.handle_worker_panic(generation, &panic_message(&*panic));
        }
        // The PID may have changed or become known.
        self.publisher.touch(self.engine.path_of(generation));
    }

    pub(super) fn worker_failed(&mut self, actor: ractor::ActorId, why: &str) {
        let found = self.live.iter().find(|(_, live)| live.worker.has_actor(actor));
        if let Some((&generation, _)) = found {
            self.handle_worker_panic(generation, why);
        }
    }

    /// Handles a panic in a worker by giving it a new actor. After too many panics, it kills the
    /// generation instead.
    fn handle_worker_panic(&mut self, generation: Gen, why: &str) {
        let Some(live) = self.live.get_mut(&generation) else { return };
        live.panics += 1;
        let worker = live.worker.clone();
        let given_up = live.panics > MAX_PANICS;
        let then = if given_up {
            "giving up and killing the service"
        } else {
            "woodward replaces that internal task"
        };
        let incident = live.incident.0;
        let path = &worker.child.path;
        let text = format!("internal error in the task that manages it: {why}; {then}");
        self.record.fact(FactLine::plain(
            clock::wall(),
            incident,
            path,
            generation.0,
            EventKind::WorkerFailed,
            text,
        ));
        if given_up {
            let inbox = self.inbox.clone();
            worker.give_up(move || {
                inbox.post(Input::WorkerEvent {
                    generation,
                    event: WorkerEvent::Ended(Exit::Unknown),
                })
            });
        } else {
            worker.spawn_actor();
        }
    }

    /// Marks a generation as finished after its worker's final event.
    fn finish_generation(&mut self, generation: Gen, path: Arc<str>) {
        self.context.os.over(&path, generation.0);
        self.persistence.uncommitted.acknowledge_later(path, generation);
        self.queues.finished.push(generation);
    }

    /// Drops the finished generations. A child that was removed with its generation is forgotten
    /// here, because it may never have had a published row whose removal would do that.
    pub(super) fn drop_finished(&mut self) {
        for generation in std::mem::take(&mut self.queues.finished) {
            let Some(live) = self.live.remove(&generation) else { continue };
            self.held_stops.forget(generation);
            if let Some(watched) = &live.watched {
                self.monitor.stop_watch(generation, watched);
            }
            self.forget(&live.worker.child.path);
        }
    }
}
