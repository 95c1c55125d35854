//! Holds back each stop signal of a planned operation until a fresh probe finds the service idle.
//!
//! Stopping the dependents of a service may take long enough for its next work to begin. The engine
//! has decided on the stop by then, so the signal waits at a
//! [gate](crate::dispatcher::gates).

use std::collections::HashMap;
use std::time::Duration;

use woodward_engine::{Gen, Time};
use woodward_host::os::clock;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::format::is_within;
use woodward_model::plan::ChildPath;
use woodward_model::util::sort::StableSort;

use super::PendingOperation;
use crate::dispatcher::gates::{Ending, Gate};
use crate::dispatcher::{Dispatcher, ShutdownState};
use crate::probes::busy::wait::{Service, Wait};

/// The timeouts are postponed by this much more than the wait, so that a late turn cannot kill the
/// service.
const MARGIN: Duration = Duration::from_secs(60);

pub(super) struct HeldSignal {
    /// The ID and the path of the operation.
    operation: (String, String),
    /// The generations that must be idle: the service itself, and the services that depend on it.
    guards: Vec<Gen>,
    /// Its running dependencies. The recovery from their crash must not wait.
    dependencies: Vec<Gen>,
    wait: Wait,
    until: Time,
}

impl PendingOperation {
    /// Returns whether the operation is expected to stop the service at `path` now.
    fn is_stopping(&self, path: &str) -> bool {
        let is_stopped = |path: &str| match &self.proceeding {
            Some(proceeding) => proceeding.stops.contains(path),
            None => self.proceeds_elsewhere() && self.stops.iter().any(|stop| stop == path),
        };

        !self.signalled.contains(path) && ChildPath::new(path).with_ancestors().any(is_stopped)
    }
}

impl Dispatcher {
    /// Returns the latest end of the wait, if the signal for a generation would interrupt work.
    pub(in crate::dispatcher) fn await_idle(&mut self, generation: Gen) -> Option<Time> {
        self.report_unannounced_stop(generation);
        if self.busy.operations.is_empty() || self.cannot_wait(generation) {
            return None;
        }

        let worker = self.live.get(&generation)?.worker.clone();
        let held = self
            .busy
            .held
            .remove(&generation)
            .or_else(|| self.new_hold(generation, &worker.child.path))?;
        let now = clock::now();
        let until = held.until.max(now) + MARGIN;

        self.busy.held.insert(generation, held);
        self.busy.wake_at(now);
        self.jobs.set_spared(&worker.child.path, true);
        Some(until)
    }

    /// Probes a busy service again in a shutdown, because its work often ends with the stop of its
    /// clients. Returns until when the signal may wait for the answer.
    pub(in crate::dispatcher) fn await_probe(
        &mut self,
        generation: Gen,
        ending: Ending,
    ) -> Option<Time> {
        let Ending::Stop(within) = ending else { return None };
        if self.trees.shutdown == ShutdownState::NotRequested
            || !self.busy_service(generation)?.is_busy
        {
            return None;
        }

        let now = clock::now();
        let watched = self.busy.services.get_mut(&generation).filter(|it| it.error.is_none())?;
        watched.prober.as_ref()?.probe_now();
        watched.requested_at = now;

        // A slow probe must not use up the time that the shutdown has.
        let until = now + watched.busy.timeout.min(within.unwrap_or(Duration::MAX) / 10);
        self.busy.wake_at(until);
        Some(until)
    }

    /// Records that the signal which a generation is about to get interrupts its work, if it does.
    pub(in crate::dispatcher) fn report_cut_work(&mut self, generation: Gen) {
        let Some(worker) = self.live.get(&generation).map(|live| live.worker.clone()) else {
            return;
        };
        let is_job = worker.child.plan.schedule.is_some();
        let is_busy = self.busy_service(generation).is_some_and(|service| service.is_busy);
        if !(is_job || is_busy) || !worker.is_at_work() {
            return;
        }

        self.jobs.set_spared(&worker.child.path, false);
        if !self.is_stopped_as_hung(generation) {
            let text = if is_job {
                "its run is cut short"
            } else {
                "it is busy, so its work is cut short"
            };
            self.record_pending_facts();
            self.record_about(generation, EventKind::WorkCut, text.to_owned());
        }
    }

    /// Reports busy work that is cut because a provider has ended without an operation that this
    /// host has joined. Waiting would not help, because the provider is already gone.
    fn report_unannounced_stop(&self, generation: Gen) {
        let Some(service) = self.busy_service(generation).filter(|it| it.is_busy || it.is_unprobed)
        else {
            return;
        };
        let is_announced = self.busy.held.contains_key(&generation)
            || self.busy.operations.iter().any(|pending| pending.is_stopping(&service.path));
        if is_announced {
            return;
        }

        let engine = &self.engine;
        let stops_service = |child: &str| {
            let mut group = engine.find(child).into_iter().flat_map(|id| engine.restarted_with(id));
            group.any(|id| is_within(&service.path, &engine.path(id)))
        };

        if let Some((_, provider)) =
            self.directory.ended_providers().find(|(child, _)| stops_service(child))
        {
            let state = if service.is_busy { "busy" } else { "possibly busy" };
            let text = format!(
                "{state} when it had to stop, because {provider} went down without waiting for it"
            );
            self.record_about(generation, EventKind::BusyExpired, text);
        }
    }

    fn cannot_wait(&self, generation: Gen) -> bool {
        self.trees.shutdown != ShutdownState::NotRequested
            || self.stop_means_kill(generation)
            || self.is_stopped_as_hung(generation)
    }

    fn new_hold(&mut self, generation: Gen, path: &str) -> Option<HeldSignal> {
        let engine = &self.engine;
        let at = self.busy.operations.iter().position(|pending| pending.is_stopping(path))?;
        let pending = &mut self.busy.operations[at];
        pending.signalled.insert(path.to_owned());
        if pending.is_hurried {
            return None;
        }

        let dependents = pending.dependents.get_or_insert_with(|| {
            let mut dependents: HashMap<String, Vec<Gen>> = HashMap::new();
            for &dependent in &pending.protected {
                for id in engine.path_of(dependent).into_iter().flat_map(|id| engine.relies_on(id))
                {
                    dependents.entry(engine.path(id)).or_default().push(dependent);
                }
            }
            dependents
        });
        let is_awaited = pending.interruption.operation.awaits(generation.0);
        let mut guards: Vec<Gen> = Vec::new();
        for above in ChildPath::new(path).with_ancestors() {
            if let Some(dependents) = dependents.get(above) {
                guards.extend(dependents);
            }
        }
        if is_awaited {
            guards.push(generation);
        }
        if is_awaited && self.busy.services.contains_key(&generation) {
            pending.protected.insert(generation);
        }

        let pending = &self.busy.operations[at];
        let services = self.guarding(&guards);
        let until = services.iter().map(|service| pending.wait.deadline(service.max)).max()?;
        let needed = engine.path_of(generation).into_iter().flat_map(|id| engine.relies_on(id));
        // One-shots and jobs are expected to exit.
        let is_service = |it: &Gen| {
            self.live.get(it).is_some_and(|live| {
                let plan = &live.worker.child.plan;
                !plan.oneshot && plan.schedule.is_none()
            })
        };
        let needed = needed.filter_map(|id| Some(engine.row(id)?.generation)).filter(is_service);

        if !self.is_at_work(generation) {
            return None;
        }
        Some(HeldSignal {
            operation: (pending.id.clone(), pending.interruption.path.clone()),
            guards,
            dependencies: needed.filter(|it| self.is_at_work(*it)).collect(),
            wait: pending.wait.narrowed_to(&services),
            until,
        })
    }

    fn guarding(&self, guards: &[Gen]) -> Vec<Service> {
        guards.iter().filter_map(|generation| self.busy_service(*generation)).collect()
    }

    /// Sends the signals that no longer have to wait.
    pub(super) fn advance_held_signals(&mut self, now: Time) {
        for (generation, until) in self.held_stops.at(Gate::Probe) {
            let watched = self.busy.services.get(&generation);
            if now < until && watched.is_some_and(|it| it.probed_at < it.requested_at) {
                self.busy.wake_at(until);
            } else {
                self.open_gate(Gate::Probe, generation);
                self.collect_effects();
            }
        }

        if self.busy.held.is_empty() {
            return;
        }
        let mut operations = std::mem::take(&mut self.busy.operations);
        let mut idle = Vec::new();

        for (generation, mut held) in std::mem::take(&mut self.busy.held) {
            if self.keeps_waiting(generation, &mut held, &mut operations, now) {
                self.busy.wake_at(held.until);
                self.busy.held.insert(generation, held);
            } else {
                idle.push(generation);
            }
        }

        // One service can guard several signals.
        for pending in &mut operations {
            pending.awaited.stable_sort_by(|one, other| one.path.cmp(&other.path));
            pending.awaited.dedup_by(|one, other| one.path == other.path);
        }
        self.busy.operations = operations;

        for generation in idle {
            self.open_gate(Gate::Busy, generation);
        }
        self.align_supervisor_deadlines();
        self.collect_effects();
    }

    fn keeps_waiting(
        &mut self,
        generation: Gen,
        held: &mut HeldSignal,
        operations: &mut [PendingOperation],
        now: Time,
    ) -> bool {
        let Some(live) = self.live.get(&generation).filter(|live| live.worker.is_at_work()) else {
            return false;
        };
        let is_overtaken =
            operations.iter().any(|it| it.is_hurried && it.is_stopping(&live.worker.child.path));
        let has_crashed = |it: &Gen| !self.live.contains_key(it);
        if is_overtaken || self.cannot_wait(generation) || held.dependencies.iter().any(has_crashed)
        {
            return false;
        }

        let (id, path) = &held.operation;
        let pending =
            operations.iter_mut().find(|it| it.id == *id && it.interruption.path == *path);
        let Some(pending) = pending.filter(|pending| !pending.is_hurried) else { return false };

        let services = self.guarding(&held.guards);
        let step = held.wait.step(now, &services);
        self.report_step(pending, &services, &step, now);
        !step.awaited.is_empty() && now < held.until
    }
}
