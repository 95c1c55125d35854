//! Takes each planned operation from its wait to its end.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use woodward_engine::Input as EngineInput;
use woodward_engine::view::{Row, State};
use woodward_engine::{Event, Gen, Time, Verb};
use woodward_host::os::clock;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed;
use woodward_host::record::format::{self, about, is_within, span};
use woodward_host::record::state::Delayed;
use woodward_host::record::waits::{AwaitedService, OpenWait, WaitReason, WaitState};
use woodward_model::plan::ChildPath;
use woodward_model::util::task::spawn;
use woodward_model::util::values::timestamps::Timestamp;

use super::{Owner, PendingOperation};
use crate::Impact;
use crate::dispatcher::{Dispatcher, ReplyChannel, ShutdownState};
use crate::probes::busy::wait::{Service, Step};
use crate::probes::busy::{
    Cancellation, Interruption, Operation, Proceeding, Update, WaitPreview, cancelled,
};

/// How often a restart that waits for its pool is examined. No event marks the end of a minimum
/// uptime.
const POOL_RECHECK: Duration = Duration::from_secs(1);
/// How long the engine or the cluster may take to act on a permission, during which the services
/// stay drained.
const BEGIN_WITHIN: Duration = Duration::from_secs(5);
/// An operation that has begun keeps a service drained for its `max`, but at least for this time.
const MIN_DRAINED: Duration = Duration::from_secs(600);
/// How long a shutdown waits for the run of a job that has no `busy` of its own.
const JOB_MAX: Duration = Duration::from_secs(30 * 60);
/// A `drain` that finishes within this time is not reported as a delay.
const QUICK_DRAIN: Duration = Duration::from_secs(1);

impl Dispatcher {
    pub(super) fn advance_operations(&mut self, now: Time) {
        for mut pending in std::mem::take(&mut self.busy.operations) {
            pending.awaited.clear();
            pending.remote.clear();
            if let Owner::PreviousDaemon(until) | Owner::Engine(until) = pending.owner
                && now < until
            {
                self.busy.wake_at(until);
            }

            if pending.proceeding.is_some() {
                if !self.continue_proceeding(&mut pending, now) {
                    self.finish_operation(&pending);
                    continue;
                }
                if !pending.is_hurried {
                    self.await_other_hosts(&mut pending, now);
                }
            } else if let Some(why) = self.reason_to_cancel(&pending, now) {
                self.cancel_operation(&pending, why);
                // The rolling restart itself goes on without this step, so it must not be listed as
                // cancelled.
                if let Operation::Roll(_) = pending.interruption.operation {
                    self.busy.ended.retain(|wait| wait.id != pending.id);
                }
                continue;
            } else if self.may_proceed(&mut pending, now) {
                self.proceed(&mut pending, now);
            }
            self.busy.operations.push(pending);
        }
    }

    fn reason_to_cancel(&self, pending: &PendingOperation, now: Time) -> Option<Cancellation> {
        let why = match (&pending.owner, &pending.interruption.operation) {
            (Owner::Peer, _) => None,
            _ if self.trees.shutdown != ShutdownState::NotRequested => {
                return Some(Cancellation::Stopping);
            }
            (Owner::Task(updates), _) => updates.is_closed().then_some("it was cancelled"),
            (Owner::PreviousDaemon(until), _) => {
                (now >= *until).then_some("it was lost when the daemon was replaced")
            }
            (_, Operation::Roll(generation)) if !self.engine.is_roll_waiting(Gen(*generation)) => {
                Some("the service or its configuration has been replaced")
            }
            (_, Operation::Recycle(generation))
                if self.state_of(Gen(*generation)) != Some(State::Up) =>
            {
                Some("the service is no longer up")
            }
            _ => None,
        };

        why.map(|why| Cancellation::Because(why.to_owned()))
    }

    /// Reports that an operation does not take place. The caller has removed it.
    pub(super) fn cancel_operation(
        &mut self,
        pending: &PendingOperation,
        cancellation: Cancellation,
    ) {
        let why = &cancellation.to_string();
        if pending.was_delayed {
            self.record.fact(cancelled(&pending.id, &pending.interruption, why));
        }
        pending.send(Update::Over(Err(cancellation)));
        self.remember(pending, Some(why));
    }

    fn finish_operation(&mut self, pending: &PendingOperation) {
        let is_refused = pending.interruption.operation.is_command() && !self.has_begun(pending);
        self.remember(
            pending,
            is_refused.then_some("its supervisor did not carry it out after the wait"),
        );
    }

    /// Keeps the end of an operation for a client that reconnects.
    fn remember(&mut self, pending: &PendingOperation, error: Option<&str>) {
        self.busy.has_changes = true;
        if pending.was_delayed {
            self.busy.ended.push(OpenWait {
                state: if error.is_some() { WaitState::Cancelled } else { WaitState::Done },
                error: error.map(str::to_owned),
                services: Vec::new(),
                until: None,
                can_cancel: false,
                ..pending.describe()
            });
        }
    }

    /// Runs one step of a wait, and returns whether the operation may begin.
    fn may_proceed(&mut self, pending: &mut PendingOperation, now: Time) -> bool {
        match pending.interruption.operation {
            Operation::Recycle(generation) if self.is_restart_premature(Gen(generation), now) => {
                pending.protected.clear();
                self.busy.wake_at(now + POOL_RECHECK);
                return false;
            }
            Operation::Roll(generation) => {
                pending.is_hurried |= match self.busy.services.get(&Gen(generation)) {
                    Some(watched) => watched.rolls_now,
                    None => self
                        .busy
                        .hurried_trees
                        .contains(ChildPath::new(&pending.interruption.path).tree()),
                };
            }
            _ => {}
        }

        self.assess(pending);
        if pending.is_hurried {
            // Nothing is drained for `--now`, but a drained service must not begin work right
            // before its stop.
            pending.protected.retain(|generation| self.busy.drains.contains_key(generation));
        } else {
            let services = self.services_of(pending);
            let step = pending.wait.step(now, &services);
            self.report_step(pending, &services, &step, now);
            self.await_other_hosts(pending, now);
        }

        let is_owned_here = matches!(pending.owner, Owner::Task(_) | Owner::Dispatcher);
        is_owned_here && pending.awaited.is_empty() && pending.remote.is_empty()
    }

    /// Returns whether the restart of a generation has to wait for its pool or for a dependency.
    fn is_restart_premature(&self, generation: Gen, now: Time) -> bool {
        self.engine.waits_for_pool(now, generation)
            || self.engine.path_of(generation).is_some_and(|id| self.engine.waits_for(id).is_some())
    }

    /// Finds what an operation would stop now, and whose work it would interrupt.
    fn assess(&self, pending: &mut PendingOperation) {
        // A restart that the engine refuses interrupts nothing, so no service is drained or awaited
        // for it.
        let is_refused = self.is_refused(&pending.interruption);
        pending.stops =
            if is_refused { Vec::new() } else { self.stopped_by(&pending.interruption) };
        pending
            .stops
            .retain(|path| self.is_in_state(path, &[State::Starting, State::Up, State::Stopping]));
        pending.protected = self.interrupted_by(pending);
        pending.is_assessed = true;
    }

    /// Assesses an operation without requesting it.
    pub(in crate::dispatcher) fn preview_wait(&self, interruption: Interruption) -> WaitPreview {
        let mut pending =
            PendingOperation::new(Some(String::new()), interruption, Owner::Dispatcher);
        self.assess(&mut pending);

        let busy = self.services_of(&pending).into_iter().filter(|service| service.is_busy);
        WaitPreview {
            awaited: busy.map(|service| service.path.to_string()).collect(),
            stops: pending.stops,
        }
    }

    fn is_refused(&self, interruption: &Interruption) -> bool {
        let Operation::Restart { only } = interruption.operation else { return false };

        self.engine.find(&interruption.path).is_some_and(|id| self.engine.refuses_restart(id, only))
    }

    fn row_at(&self, path: &str) -> Option<Row> {
        self.engine.row(self.engine.find(path)?)
    }

    pub(super) fn is_in_state(&self, path: &str, states: &[State]) -> bool {
        self.row_at(path).is_some_and(|row| states.contains(&row.state))
    }

    /// Returns the paths that an operation stops if they are running.
    pub(super) fn stopped_by(&self, interruption: &Interruption) -> Vec<String> {
        let verb = match &interruption.operation {
            Operation::Start => return Vec::new(),
            Operation::Apply { stops, .. } => return stops.clone(),
            Operation::Shutdown => {
                return self.trees.running.iter().map(|&tree| self.engine.path(tree)).collect();
            }
            Operation::Roll(_) | Operation::Handover => return vec![interruption.path.clone()],
            Operation::Stop { .. } | Operation::Remove => Verb::Stop { with_dependents: false },
            &Operation::Restart { only } => Verb::Restart { only },
            Operation::Recycle(_) | Operation::Provider { .. } => Verb::Restart { only: false },
        };

        let Impact { starts, stops, .. } = Impact::of(&self.engine, &interruption.path, &verb);
        let mut paths = vec![interruption.path.clone()];
        paths.extend(starts);
        paths.extend(stops);
        paths
    }

    /// Returns the generations with `busy` that an operation stops, or whose running dependencies
    /// it stops.
    fn interrupted_by(&self, pending: &PendingOperation) -> BTreeSet<Gen> {
        // The other instances of a pool keep serving its dependents.
        if let Operation::Roll(generation) = pending.interruption.operation {
            return BTreeSet::from([Gen(generation)]);
        }

        if pending.stops.is_empty() {
            return BTreeSet::new();
        }
        let engine = &self.engine;
        let stops: HashSet<&str> = pending.stops.iter().map(String::as_str).collect();
        let impaired: HashSet<&str> =
            pending.stops.iter().flat_map(|path| ChildPath::new(path).with_ancestors()).collect();
        let is_hit = |path: String| {
            impaired.contains(&*path)
                || ChildPath::new(&path).with_ancestors().any(|it| stops.contains(it))
        };

        let is_interrupted = |generation: &Gen| {
            let Some(id) = engine.path_of(*generation) else { return false };
            is_hit(engine.path(id))
                || engine.relies_on(id).into_iter().any(|id| is_hit(engine.path(id)))
        };
        let operation = &pending.interruption.operation;
        self.busy.generations().filter(|it| operation.awaits(it.0) && is_interrupted(it)).collect()
    }

    fn services_of(&self, pending: &PendingOperation) -> Vec<Service> {
        // The signals of a shutdown never wait, so its services cannot take turns.
        if pending.interruption.operation == Operation::Shutdown {
            let protected =
                pending.protected.iter().filter_map(|generation| self.busy_service(*generation));
            return protected
                .chain(self.jobs.paths().filter_map(|path| self.unprotected_run(path)))
                .collect();
        }

        let stops: HashSet<&str> = pending.stops.iter().map(String::as_str).collect();
        let describe = |generation: &Gen| {
            let service = self.busy_service(*generation)?;
            let can_take_turns =
                ChildPath::new(&service.path).with_ancestors().any(|path| stops.contains(path));
            Some(Service { can_take_turns, ..service })
        };

        pending.protected.iter().filter_map(describe).collect()
    }

    /// Describes the current run of a job without `busy` as a busy service.
    fn unprotected_run(&self, path: &Arc<str>) -> Option<Service> {
        let row =
            self.row_at(path).filter(|row| matches!(row.state, State::Starting | State::Up))?;

        if self.busy.services.contains_key(&row.generation) {
            return None;
        }
        Some(Service {
            path: path.clone(),
            generation: row.generation.0,
            max: JOB_MAX,
            is_busy: true,
            probed_at: Some(Time(u64::MAX)),
            is_unprobed: false,
            can_take_turns: false,
            is_job: true,
        })
    }

    /// Requests the probes that a step needs, and reports the services that it waits for or has
    /// given up on.
    pub(super) fn report_step(
        &mut self,
        pending: &mut PendingOperation,
        services: &[Service],
        step: &Step,
        now: Time,
    ) {
        let what = pending.interruption.to_string();

        for service in step.expired.iter().map(|&at| &services[at]) {
            let text = format!(
                "still busy after {} (`busy.max`); {what} interrupts its work",
                span(service.max)
            );
            self.record.fact(pending.report(
                &service.path,
                service.generation,
                typed::EventData::BusyExpired { elsewhere: false },
                text,
            ));
        }

        for service in step.awaited.iter().map(|&at| &services[at]) {
            let generation = Gen(service.generation);
            let reason = self.busy.reason(service);
            let prober =
                self.busy.services.get(&generation).and_then(|watched| watched.prober.as_ref());
            if let Some(prober) = prober
                && !step.is_blocked
                && reason != WaitReason::Draining
            {
                prober.probe_now();
            }

            let deadline = pending.wait.deadline(service.max);
            let until = pending.requested.to_wall(deadline);
            if now < deadline {
                self.busy.wake_at(deadline);
            }
            if self.busy.services.contains_key(&generation) {
                self.busy.delays.entry(generation).or_insert_with(|| Delayed {
                    operation: what.clone(),
                    until: format::clock(until, clock::zone(until)),
                });
            }

            let awaited = AwaitedService {
                path: service.path.to_string(),
                host: None,
                reason,
                until: Timestamp(until),
            };
            let slow_at = pending.wait.since() + QUICK_DRAIN;
            if reason == WaitReason::Draining && now < slow_at {
                self.busy.wake_at(slow_at);
            } else if reason == WaitReason::Draining || step.is_blocked {
                self.announce(pending, &awaited, service.generation);
            }
            pending.awaited.push(awaited);
        }
    }

    /// Records that a service delays an operation, unless that has been recorded.
    pub(super) fn announce(
        &self,
        pending: &mut PendingOperation,
        service: &AwaitedService,
        generation: u64,
    ) {
        if !pending.announced.insert(service.name()) {
            return;
        }
        pending.was_delayed = true;

        let what = &pending.interruption;
        let left = service.until.0.saturating_sub(clock::wall());
        let left = about(Duration::from_millis(left));
        let text = format!("{}; {what} waits for it, for at most {left}", service.reason.text());

        let event = typed::EventData::Plain(EventKind::Deferred);
        let line = if service.host.is_some() {
            pending.report(&what.path, 0, event, format!("{} is {text}", service.name()))
        } else {
            pending.report(&service.path, generation, event, text)
        };
        self.record.fact(line);
    }

    /// Tells the requester of an operation that is about to begin what its services' protection
    /// leaves open.
    fn report_caveats(&self, pending: &PendingOperation) {
        let Interruption { operation, path, .. } = &pending.interruption;

        for generation in &pending.protected {
            let Some(watched) = self.busy.services.get(generation) else { continue };
            let report = |kind, text| {
                pending.report(&watched.path, generation.0, typed::EventData::Plain(kind), text)
            };

            if let Some(why) = &watched.error {
                report(
                    EventKind::BusyProbeFailed,
                    format!("it may be busy, because its probe gives no answer: {why}"),
                );
            } else if !watched.was_seen_busy && !pending.is_hurried && self.is_at_work(*generation)
            {
                let text = "its busy probe has never found it busy; if it has been working, correct the probe";
                self.record.fact(report(EventKind::BusyNeverSeen, text.to_owned()));
            }

            let keeps_running = !pending.stops.iter().any(|stop| is_within(&watched.path, stop));
            let is_lasting =
                matches!(operation, Operation::Stop { .. }) && !self.jobs.contains(path);
            if is_lasting && keeps_running && self.busy.drains.contains_key(generation) {
                let dependencies = self.dependencies_of(&watched.path);
                if let Some(awaited) =
                    pending.stops.iter().find(|stop| dependencies.contains(*stop))
                {
                    report(
                        EventKind::BusyDrained,
                        format!("it stays drained until {awaited} is up again"),
                    );
                }
            }
        }
    }

    /// Lets an operation begin.
    fn proceed(&mut self, pending: &mut PendingOperation, now: Time) {
        self.report_caveats(pending);
        pending.send(Update::Over(Ok(())));

        let Interruption { operation, path, who } = pending.interruption.clone();
        pending.announced.clear();
        pending.proceeding = Some(Proceeding {
            since: now.0,
            stops: self.stopped_by(&pending.interruption).into_iter().collect(),
            generation: self
                .row_at(&path)
                .filter(|row| row.state == State::Up)
                .map(|row| row.generation.0),
        });
        // The engine may already be waiting for the next instance, and a refused operation has to
        // end.
        self.busy.wake_at(now);

        match operation {
            Operation::Roll(generation) => {
                self.feed_engine(EngineInput::ContinueRoll(Gen(generation)))
            }
            Operation::Recycle(_)
                if !self.engine.find(&path).is_some_and(|id| self.engine.is_path_held(id)) =>
            {
                let (answer, reply) = oneshot::channel();
                let id = self.requests.register(ReplyChannel::Plain(answer));
                self.requests.requester = Some(who);
                self.feed_engine(Event::Request {
                    id,
                    path: path.into(),
                    verb: Verb::Restart { only: false },
                });

                // The request may be queued behind another one, so the operation lasts until its
                // reply.
                let (updates, receiver) = mpsc::unbounded_channel();
                let inbox = self.inbox.clone();
                pending.owner = Owner::Task(updates);
                spawn(async move {
                    let _ = reply.await;
                    drop(receiver);
                    inbox.request_turn();
                });
            }
            _ => {}
        }
    }

    /// Returns whether an operation has begun to stop its services, or has nothing to stop.
    pub(super) fn has_begun(&self, pending: &PendingOperation) -> bool {
        let Some(proceeding) = &pending.proceeding else { return false };
        let is_untouched =
            |row: Row| row.state == State::Up && Some(row.generation.0) == proceeding.generation;

        !self.row_at(&pending.interruption.path).is_some_and(is_untouched)
            || proceeding.stops.iter().any(|path| self.is_in_state(path, &[State::Stopping]))
    }

    /// Returns whether an operation that was permitted is still under way.
    fn continue_proceeding(&mut self, pending: &mut PendingOperation, now: Time) -> bool {
        let Some(proceeding) = &pending.proceeding else { return false };

        // An operation that hangs must not keep a service from its work for ever.
        pending.protected.retain(|generation| {
            let Some(watched) = self.busy.services.get(generation) else { return true };
            let end = Time(proceeding.since) + watched.busy.max.max(MIN_DRAINED);
            if now < end {
                self.busy.wake_at(end);
            }
            now < end
        });

        let is_handover_or_roll =
            matches!(pending.interruption.operation, Operation::Handover | Operation::Roll(_));
        // The first arm that matches has precedence.
        let until = match &pending.owner {
            Owner::Task(updates) if !updates.is_closed() => return true,
            Owner::PreviousDaemon(until) if now < *until => return true,
            // A failover group is still up while its dependents on other hosts stop.
            _ if self.directory.providing.is_leaving(&pending.interruption.path) => {
                now + BEGIN_WITHIN
            }
            Owner::Engine(until) => *until,
            _ if is_handover_or_roll => now + BEGIN_WITHIN,
            _ => now,
        };
        pending.owner = Owner::Engine(until);
        if now < until && !self.has_begun(pending) {
            self.busy.wake_at(until);
            return true;
        }

        proceeding.stops.iter().any(|path| self.is_in_state(path, &[State::Stopping]))
    }
}
