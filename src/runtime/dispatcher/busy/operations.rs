//! Takes each planned operation from its wait to its end.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use woodward_engine::Input as EngineInput;
use woodward_engine::view::{Row, State};
use woodward_engine::{Event, Gen, Time, Verb};

use super::{Owner, PendingOperation};
use crate::os::clock;
use crate::plan::ChildPath;
use crate::record::events::kinds::EventKind;
use crate::record::events::typed;
use crate::record::format::{self, about, from_rfc3339, is_within, rfc3339, span};
use crate::record::state::Delayed;
use crate::record::waits::{AwaitedService, OpenWait, WaitReason, WaitState};
use crate::runtime::Impact;
use crate::runtime::dispatcher::{Dispatcher, ReplyChannel, ShutdownState};
use crate::runtime::probes::busy::wait::{Service, Step};
use crate::runtime::probes::busy::{
    Cancellation, Interruption, Operation, Proceeding, Update, WaitPreview, cancelled,
};
use crate::util::task::spawn;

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
        for mut planned in std::mem::take(&mut self.busy.operations) {
            planned.awaited.clear();
            planned.remote.clear();
            if let Owner::PreviousDaemon(until) | Owner::Engine(until) = planned.owner
                && now < until
            {
                self.busy.wake_at(until);
            }

            if planned.proceeding.is_some() {
                if !self.continue_proceeding(&mut planned, now) {
                    self.finish_operation(&planned);
                    continue;
                }
                if !planned.is_hurried {
                    self.await_other_hosts(&mut planned, now);
                }
            } else if let Some(why) = self.reason_to_cancel(&planned, now) {
                self.cancel_operation(&planned, why);
                // The rolling restart itself goes on without this step, so it must not be listed as
                // cancelled.
                if let Operation::Roll(_) = planned.interruption.operation {
                    self.busy.ended.retain(|wait| wait.id != planned.id);
                }
                continue;
            } else if self.may_proceed(&mut planned, now) {
                self.proceed(&mut planned, now);
            }
            self.busy.operations.push(planned);
        }
    }

    fn reason_to_cancel(&self, planned: &PendingOperation, now: Time) -> Option<Cancellation> {
        let why = match (&planned.owner, &planned.interruption.operation) {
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
        planned: &PendingOperation,
        cancellation: Cancellation,
    ) {
        let why = &cancellation.to_string();
        if planned.was_delayed {
            self.record.fact(cancelled(&planned.id, &planned.interruption, why));
        }
        planned.send(Update::Over(Err(cancellation)));
        self.remember(planned, Some(why));
    }

    fn finish_operation(&mut self, planned: &PendingOperation) {
        let is_refused = planned.interruption.operation.is_command() && !self.has_begun(planned);
        self.remember(
            planned,
            is_refused.then_some("its supervisor did not carry it out after the wait"),
        );
    }

    /// Keeps the end of an operation for a client that reconnects.
    fn remember(&mut self, planned: &PendingOperation, error: Option<&str>) {
        self.busy.has_changes = true;
        if planned.was_delayed {
            self.busy.ended.push(OpenWait {
                state: if error.is_some() { WaitState::Cancelled } else { WaitState::Done },
                error: error.map(str::to_owned),
                services: Vec::new(),
                until: None,
                can_cancel: false,
                ..planned.describe()
            });
        }
    }

    /// Runs one step of a wait, and returns whether the operation may begin.
    fn may_proceed(&mut self, planned: &mut PendingOperation, now: Time) -> bool {
        match planned.interruption.operation {
            Operation::Recycle(generation)
                if self.engine.waits_for_pool(now, Gen(generation))
                    || self
                        .engine
                        .path_of(Gen(generation))
                        .and_then(|id| self.engine.waits_for(id))
                        .is_some() =>
            {
                planned.protected.clear();
                self.busy.wake_at(now + POOL_RECHECK);
                return false;
            }
            Operation::Roll(generation) => {
                planned.is_hurried |= match self.busy.services.get(&Gen(generation)) {
                    Some(watched) => watched.rolls_now,
                    None => self
                        .busy
                        .hurried_trees
                        .contains(ChildPath::new(&planned.interruption.path).tree()),
                };
            }
            _ => {}
        }

        self.assess(planned);
        if planned.is_hurried {
            // Nothing is drained for `--now`, but a drained service must not begin work right
            // before its stop.
            planned.protected.retain(|generation| self.busy.drains.contains_key(generation));
        } else {
            let services = self.services_of(planned);
            let step = planned.wait.step(now, &services);
            self.report_step(planned, &services, &step, now);
            self.await_other_hosts(planned, now);
        }

        let is_owned_here = matches!(planned.owner, Owner::Task(_) | Owner::Dispatcher);
        is_owned_here && planned.awaited.is_empty() && planned.remote.is_empty()
    }

    /// Finds what an operation would stop now, and whose work it would interrupt.
    fn assess(&self, planned: &mut PendingOperation) {
        // A restart that the engine refuses interrupts nothing, so no service is drained or awaited
        // for it.
        let is_refused = self.is_refused(&planned.interruption);
        planned.stops =
            if is_refused { Vec::new() } else { self.stopped_by(&planned.interruption) };
        planned
            .stops
            .retain(|path| self.is_in_state(path, &[State::Starting, State::Up, State::Stopping]));
        planned.protected = self.interrupted_by(planned);
        planned.is_assessed = true;
    }

    /// Assesses an operation without requesting it.
    pub(in crate::runtime::dispatcher) fn preview_wait(
        &self,
        interruption: Interruption,
    ) -> WaitPreview {
        let mut planned =
            PendingOperation::new(Some(String::new()), interruption, Owner::Dispatcher);
        self.assess(&mut planned);

        let busy = self.services_of(&planned).into_iter().filter(|service| service.is_busy);
        WaitPreview {
            awaited: busy.map(|service| service.path.to_string()).collect(),
            stops: planned.stops,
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
        [vec![interruption.path.clone()], starts, stops].concat()
    }

    /// Returns the generations with `busy` that an operation stops, or whose running dependencies
    /// it stops.
    fn interrupted_by(&self, planned: &PendingOperation) -> BTreeSet<Gen> {
        // The other instances of a pool keep serving its dependents.
        if let Operation::Roll(generation) = planned.interruption.operation {
            return BTreeSet::from([Gen(generation)]);
        }

        let engine = &self.engine;
        let stops: HashSet<&str> = planned.stops.iter().map(String::as_str).collect();
        let impaired: HashSet<&str> =
            planned.stops.iter().flat_map(|path| ChildPath::new(path).with_ancestors()).collect();
        let is_hit = |path: String| {
            impaired.contains(&*path)
                || ChildPath::new(&path).with_ancestors().any(|it| stops.contains(it))
        };

        let is_interrupted = |generation: &Gen| {
            let Some(id) = engine.path_of(*generation).filter(|_| !stops.is_empty()) else {
                return false;
            };
            is_hit(engine.path(id))
                || engine.relies_on(id).into_iter().any(|id| is_hit(engine.path(id)))
        };
        let operation = &planned.interruption.operation;
        self.busy.generations().filter(|it| operation.awaits(it.0) && is_interrupted(it)).collect()
    }

    fn services_of(&self, planned: &PendingOperation) -> Vec<Service> {
        // The signals of a shutdown never wait, so its services cannot take turns.
        if planned.interruption.operation == Operation::Shutdown {
            let protected =
                planned.protected.iter().filter_map(|generation| self.busy_service(*generation));
            return protected
                .chain(self.jobs.paths().filter_map(|path| self.unprotected_run(path)))
                .collect();
        }

        let stops: HashSet<&str> = planned.stops.iter().map(String::as_str).collect();
        let describe = |generation: &Gen| {
            let service = self.busy_service(*generation)?;
            let can_take_turns =
                ChildPath::new(&service.path).with_ancestors().any(|path| stops.contains(path));
            Some(Service { can_take_turns, ..service })
        };

        planned.protected.iter().filter_map(describe).collect()
    }

    /// Describes the current run of a job without `busy` as a busy service.
    fn unprotected_run(&self, path: &Arc<str>) -> Option<Service> {
        let row =
            self.row_at(path).filter(|row| matches!(row.state, State::Starting | State::Up))?;

        (!self.busy.services.contains_key(&row.generation)).then(|| Service {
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
        planned: &mut PendingOperation,
        services: &[Service],
        step: &Step,
        now: Time,
    ) {
        let what = planned.interruption.to_string();

        for service in step.expired.iter().map(|&at| &services[at]) {
            let text = format!(
                "still busy after {} (`busy.max`); {what} interrupts its work",
                span(service.max)
            );
            self.record.fact(planned.report(
                &service.path,
                service.generation,
                typed::Event::BusyExpired { elsewhere: false },
                text,
            ));
        }

        for service in step.awaited.iter().map(|&at| &services[at]) {
            let generation = Gen(service.generation);
            let reason = self.busy.reason(service);
            let prober =
                self.busy.services.get(&generation).and_then(|watched| watched.prober.as_ref());
            if let Some(prober) =
                prober.filter(|_| !step.is_blocked && reason != WaitReason::Draining)
            {
                prober.probe_now();
            }

            let deadline = planned.wait.deadline(service.max);
            let until = planned.requested.to_wall(deadline);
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
                until: rfc3339(until),
            };
            let slow_at = planned.wait.since() + QUICK_DRAIN;
            if reason == WaitReason::Draining && now < slow_at {
                self.busy.wake_at(slow_at);
            } else if reason == WaitReason::Draining || step.is_blocked {
                self.announce(planned, &awaited, service.generation);
            }
            planned.awaited.push(awaited);
        }
    }

    /// Records that a service delays an operation, unless that has been recorded.
    pub(super) fn announce(
        &self,
        planned: &mut PendingOperation,
        service: &AwaitedService,
        generation: u64,
    ) {
        if !planned.announced.insert(service.name()) {
            return;
        }
        planned.was_delayed = true;

        let what = &planned.interruption;
        let left = from_rfc3339(&service.until).unwrap_or_default().saturating_sub(clock::wall());
        let left = about(Duration::from_millis(left));
        let text = format!("{}; {what} waits for it, for at most {left}", service.reason.text());

        self.record.fact(match service.host {
            Some(_) => planned.report(
                &what.path,
                0,
                typed::Event::Plain(EventKind::Deferred),
                format!("{} is {text}", service.name()),
            ),
            None => planned.report(
                &service.path,
                generation,
                typed::Event::Plain(EventKind::Deferred),
                text,
            ),
        });
    }

    /// Tells the requester of an operation that is about to begin what its services' protection
    /// leaves open.
    fn report_caveats(&self, planned: &PendingOperation) {
        let Interruption { operation, path, .. } = &planned.interruption;

        for generation in &planned.protected {
            let Some(watched) = self.busy.services.get(generation) else { continue };
            let report = |kind, text| {
                planned.report(&watched.path, generation.0, typed::Event::Plain(kind), text)
            };

            if let Some(why) = &watched.error {
                report(
                    EventKind::BusyProbeFailed,
                    format!("it may be busy, because its probe gives no answer: {why}"),
                );
            } else if !watched.was_seen_busy && !planned.is_hurried && self.is_at_work(*generation)
            {
                let text = "its busy probe has never found it busy; if it has been working, correct the probe";
                self.record.fact(report(EventKind::BusyNeverSeen, text.to_owned()));
            }

            let keeps_running = !planned.stops.iter().any(|stop| is_within(&watched.path, stop));
            let is_lasting =
                matches!(operation, Operation::Stop { .. }) && !self.jobs.contains(path);
            if is_lasting && keeps_running && self.busy.drains.contains_key(generation) {
                let dependencies = self.dependencies_of(&watched.path);
                if let Some(awaited) =
                    planned.stops.iter().find(|stop| dependencies.contains(*stop))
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
    fn proceed(&mut self, planned: &mut PendingOperation, now: Time) {
        self.report_caveats(planned);
        planned.send(Update::Over(Ok(())));

        let Interruption { operation, path, who } = planned.interruption.clone();
        planned.announced.clear();
        planned.proceeding = Some(Proceeding {
            since: now.0,
            stops: self.stopped_by(&planned.interruption).into_iter().collect(),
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
                planned.owner = Owner::Task(updates);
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
    pub(super) fn has_begun(&self, planned: &PendingOperation) -> bool {
        let Some(proceeding) = &planned.proceeding else { return false };
        let is_untouched =
            |row: Row| row.state == State::Up && Some(row.generation.0) == proceeding.generation;

        !self.row_at(&planned.interruption.path).is_some_and(is_untouched)
            || proceeding.stops.iter().any(|path| self.is_in_state(path, &[State::Stopping]))
    }

    /// Returns whether an operation that was permitted is still under way.
    fn continue_proceeding(&mut self, planned: &mut PendingOperation, now: Time) -> bool {
        let Some(proceeding) = &planned.proceeding else { return false };

        // An operation that hangs must not keep a service from its work for ever.
        planned.protected.retain(|generation| {
            let end = self
                .busy
                .services
                .get(generation)
                .map(|it| Time(proceeding.since) + it.busy.max.max(MIN_DRAINED));
            let Some(end) = end else { return true };
            if now < end {
                self.busy.wake_at(end);
            }
            now < end
        });

        let until = match &planned.owner {
            Owner::Task(updates) if !updates.is_closed() => return true,
            Owner::PreviousDaemon(until) if now < *until => return true,
            // A failover group is still up while its dependents on other hosts stop.
            _ if self.directory.providing.is_leaving(&planned.interruption.path) => {
                now + BEGIN_WITHIN
            }
            Owner::Engine(until) => *until,
            _ if matches!(
                planned.interruption.operation,
                Operation::Handover | Operation::Roll(_)
            ) =>
            {
                now + BEGIN_WITHIN
            }
            _ => now,
        };
        planned.owner = Owner::Engine(until);
        if now < until && !self.has_begun(planned) {
            self.busy.wake_at(until);
            return true;
        }

        proceeding.stops.iter().any(|path| self.is_in_state(path, &[State::Stopping]))
    }
}
