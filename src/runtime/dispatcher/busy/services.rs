//! Keeps the answers of the `busy` probes, and shows them in the rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use woodward_engine::Input as EngineInput;
use woodward_engine::view::State;
use woodward_engine::{Gen, Time};
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::state::Delayed;
use woodward_host::record::view;
use woodward_host::record::waits::{Protection, WaitReason};
use woodward_model::plan::Busy;
use woodward_model::util::secrets::hide;

use super::BusyServices;
use crate::dispatcher::Dispatcher;
use crate::dispatcher::reporting::secrets;
use crate::probes::busy::probe::Prober;
use crate::probes::busy::wait::Service;
use crate::status::compact_view::CompactRow;

/// A generation that has `busy`.
pub(super) struct Watched {
    pub path: Arc<str>,
    pub busy: Busy,
    /// `None` for a service that uses sd_notify.
    pub prober: Option<Prober>,
    /// Whether the service was busy when its probe last answered.
    answer: Option<bool>,
    /// When the latest probe began, whether or not it gave an answer.
    pub probed_at: Time,
    /// When a shutdown has requested a fresh answer.
    pub requested_at: Time,
    /// Why the latest probe gave no answer.
    pub error: Option<String>,
    /// Whether an apply with `--now` has released it for a rolling restart.
    pub rolls_now: bool,
    /// Whether it is busy as published, or `None` while it cannot be busy.
    shown: Option<bool>,
    /// Whether this probe has found the service busy, in this generation or an earlier one.
    pub was_seen_busy: bool,
    /// The time from which it will have been busy or drained for too long.
    pub overdue_from: Option<Time>,
}

impl Watched {
    pub(super) fn is_unprobed(&self) -> bool {
        self.prober.is_some() && self.answer.is_none() && self.error.is_none()
    }
}

impl BusyServices {
    pub(in crate::dispatcher) fn generations(&self) -> impl Iterator<Item = Gen> {
        self.services.keys().copied()
    }

    /// Returns whether a generation was busy at the end of the last turn.
    pub(in crate::dispatcher) fn is_busy(&self, generation: Gen) -> bool {
        self.services.get(&generation).is_some_and(|watched| watched.shown == Some(true))
    }

    /// Returns why a service that has not been found idle delays an operation.
    pub(super) fn reason(&self, service: &Service) -> WaitReason {
        let generation = Gen(service.generation);
        let has_error =
            self.services.get(&generation).is_some_and(|watched| watched.error.is_some());

        if service.is_busy {
            return if has_error { WaitReason::NoAnswer } else { WaitReason::Busy };
        }
        if self.settled_at(generation).is_none() {
            WaitReason::Draining
        } else {
            WaitReason::Probing
        }
    }

    /// Returns the time from which an idle answer counts, or `None` if the service has to be
    /// drained first.
    pub(super) fn settled_at(&self, generation: Gen) -> Option<Time> {
        match self.services.get(&generation)?.busy.drain {
            Some(_) => self.drains.get(&generation)?.state.settled_at(),
            None => Some(Time(0)),
        }
    }

    /// Adds to a row whether its service is busy or drained, and which operation it delays.
    pub(in crate::dispatcher) fn annotate(&self, row: &mut CompactRow, generation: Gen) {
        if !self.is_used {
            return;
        }

        let drained = self.drains.get(&generation);
        let protection = Protection {
            drained: drained.is_some(),
            drained_for: drained.and_then(|it| it.kept_for.clone()),
            never_busy: self
                .services
                .get(&generation)
                .is_some_and(|watched| !watched.was_seen_busy),
            probe_error: self.services.get(&generation).and_then(|watched| watched.error.clone()),
            drain_error: drained.and_then(|it| it.drain_error.clone()),
            resume_error: drained.and_then(|it| it.saved.resume_error.clone()),
        };
        let protection = Some(protection).filter(|it| *it != Protection::default());
        let delayed = self.delays.get(&generation);
        let is_busy = self.is_busy(generation);

        if is_busy || delayed.is_some() || protection.is_some() {
            row.change(|child| {
                if matches!(
                    child.state,
                    view::State::Up | view::State::Starting | view::State::Stopping
                ) {
                    child.is_busy = is_busy;
                    if let Some(local) = &mut child.local {
                        local.overdue_from =
                            self.services.get(&generation).and_then(|it| it.overdue_from);
                    }
                    child.delayed = delayed.cloned().map(Box::new);
                    child.protection = protection.map(Box::new);
                }
            });
        }
    }
}

impl Dispatcher {
    /// Starts, changes or ends the probing of a generation, as its current plan specifies.
    pub(in crate::dispatcher) fn watch_busy(&mut self, generation: Gen) {
        let Some(live) = self.live.get(&generation) else { return };
        if let Some(saved) = live.notified().and_then(|notified| notified.drained.as_deref()) {
            self.busy.restore_drain(generation, saved);
        }

        let worker = live.worker.clone();
        let plan = worker.plan();
        if plan.busy.is_some() || self.busy.services.contains_key(&generation) {
            self.step_engine(EngineInput::GuardRoll {
                generation,
                is_guarded: plan.busy.is_some(),
            });
        }
        if plan.busy.as_deref() == self.busy.services.get(&generation).map(|watched| &watched.busy)
        {
            return;
        }

        self.publisher.touch(self.engine.path_of(generation));
        let earlier = self.busy.services.remove(&generation);
        let rolls_now = earlier.as_ref().is_some_and(|watched| watched.rolls_now);
        let Some(busy) = plan.busy.as_deref().cloned() else { return };

        // The saved mark belongs to the previous daemon's probe, unless an apply has just replaced
        // that probe.
        let is_marked = self
            .live
            .get(&generation)
            .and_then(|live| live.notified())
            .is_some_and(|it| it.seen_busy);
        let was_seen_busy = (is_marked && earlier.is_none())
            || self.busy.seen_busy.get(&worker.child.path) == Some(&busy.probe);

        let watched = Watched {
            path: worker.child.path.clone(),
            prober: (!busy.is_notified()).then(|| Prober::start(worker.clone(), busy.clone())),
            busy,
            answer: None,
            probed_at: Time(0),
            requested_at: Time(0),
            error: None,
            rolls_now,
            shown: None,
            was_seen_busy,
            overdue_from: None,
        };
        self.busy.is_used = true;
        self.busy.services.insert(generation, watched);
        if was_seen_busy || is_marked {
            self.set_seen_busy(generation, was_seen_busy);
        }
    }

    /// Notes for later generations and daemons whether the probe of a generation has found its
    /// service busy.
    fn set_seen_busy(&mut self, generation: Gen, was_seen_busy: bool) {
        let Some(watched) = self.busy.services.get_mut(&generation) else { return };
        let Some(live) = self.live.get_mut(&generation) else { return };

        watched.was_seen_busy = was_seen_busy;
        if was_seen_busy {
            self.busy.seen_busy.insert(watched.path.clone(), watched.busy.probe.clone());
        }
        live.details_mut().notified.seen_busy = was_seen_busy;
        self.notification_changed(generation);
    }

    /// Takes the result of a probe. A probe without an answer leaves the last answer in effect.
    pub(in crate::dispatcher) fn handle_busy_answer(
        &mut self,
        generation: Gen,
        answer: Result<bool, String>,
        probed_at: Time,
    ) {
        // The exit or stop of a service also ends its running probe.
        if !self.is_at_work(generation) {
            return;
        }
        let answer = answer.map_err(|why| self.without_secrets(generation, &why));
        let Some(watched) = self.busy.services.get_mut(&generation) else { return };

        watched.probed_at = probed_at;
        if let Ok(is_busy) = answer {
            watched.answer = Some(is_busy);
        }
        let error = answer.err();
        let earlier = std::mem::replace(&mut watched.error, error.clone());
        if earlier != error {
            self.publisher.touch(self.engine.path_of(generation));
        }

        let (kind, text) = match (earlier, error) {
            (None, Some(why)) => {
                (EventKind::BusyProbeFailed, format!("its busy probe gives no answer: {why}"))
            }
            (Some(_), None) => {
                (EventKind::BusyProbeRestored, "its busy probe answers again".to_owned())
            }
            _ => return,
        };
        self.record_about(generation, kind, text);
    }

    pub(super) fn without_secrets(&self, generation: Gen, text: &str) -> String {
        let path = self.live.get(&generation).map_or("", |live| &*live.worker.child.path);
        hide(secrets(&self.configuration.plans.load(), path), text)
    }

    pub(super) fn record_about(&self, generation: Gen, kind: EventKind, text: String) {
        if let Some(live) = self.live.get(&generation) {
            let path = &live.worker.child.path;
            self.record.note(path, generation.0, kind, text);
        }
    }

    /// Forgets the services that are gone, and adds the waits of rolling restarts.
    pub(super) fn update_busy_services(&mut self) {
        for generation in self.busy.generations().collect::<Vec<_>>() {
            if !self.live.contains_key(&generation) {
                self.busy.services.remove(&generation);
                self.step_engine(EngineInput::GuardRoll { generation, is_guarded: false });
            } else if self.engine.is_roll_waiting(generation) {
                self.add_roll(generation);
            }
        }
    }

    pub(super) fn state_of(&self, generation: Gen) -> Option<State> {
        Some(self.engine.row(self.engine.path_of(generation)?)?.state)
    }

    pub(super) fn is_at_work(&self, generation: Gen) -> bool {
        self.live.get(&generation).is_some_and(|live| live.worker.is_at_work())
    }

    /// Returns whether a generation is being stopped because it is hung.
    pub(super) fn is_stopped_as_hung(&self, generation: Gen) -> bool {
        let details = self.live.get(&generation).and_then(|live| live.details.as_ref());
        let has_failed = details.is_some_and(|details| details.health_failure.is_some());

        (has_failed && self.state_of(generation) == Some(State::Stopping))
            || self.engine.has_exceeded_runtime_max(generation)
    }

    /// Describes a generation for the state machine. A service is never busy before it is ready,
    /// without a process, or while it fails a health check that would restart it.
    pub(super) fn busy_service(&self, generation: Gen) -> Option<Service> {
        let watched = self.busy.services.get(&generation)?;
        let live = self.live.get(&generation)?;
        let is_unhealthy = live.watched.as_ref().is_some_and(|health| health.is_unhealthy())
            && !live.worker.plan().probing().reports_only;
        if is_unhealthy || !live.worker.is_at_work() || self.is_stopped_as_hung(generation) {
            return None;
        }

        let (is_busy, probed_at) = match watched.prober {
            Some(_) => (watched.answer.unwrap_or(watched.error.is_some()), watched.probed_at),
            None => (live.notified().is_some_and(|notified| notified.busy), Time(u64::MAX)),
        };
        // The service may have begun new work right before it was drained.
        let counts = is_busy || self.busy.settled_at(generation).is_some_and(|at| probed_at > at);

        // A service that is listed as making no progress has had its `max` twice, unless a drain
        // may yet help.
        let is_overdue = watched.overdue_from.is_some_and(|from| {
            woodward_host::os::clock::now()
                >= from + woodward_host::record::analysis::condition::PROBLEM_AFTER
        });
        let is_stuck = is_overdue && watched.busy.drain.is_none();

        Some(Service {
            path: watched.path.clone(),
            generation: generation.0,
            max: if is_stuck { std::time::Duration::ZERO } else { watched.busy.max },
            is_busy,
            probed_at: counts.then_some(probed_at),
            is_unprobed: watched.is_unprobed(),
            can_take_turns: false,
            is_job: live.worker.child.plan.schedule.is_some(),
        })
    }

    /// Marks the rows that have changed. `before` has the delays of the previous turn.
    pub(super) fn show_busy(&mut self, before: &BTreeMap<Gen, Delayed>) {
        for generation in self.busy.generations().collect::<Vec<_>>() {
            let shown = self.busy_service(generation).map(|service| service.is_busy);
            let delayed = self.busy.delays.get(&generation);
            let Some(watched) = self.busy.services.get_mut(&generation) else { continue };

            if let Some(prober) = &watched.prober {
                prober.set_awaited(delayed.is_some());
                if watched.shown.is_none() && shown.is_some() {
                    prober.probe_now();
                }
            }
            if watched.shown != shown || before.get(&generation) != delayed {
                watched.shown = shown;
                self.publisher.touch(self.engine.path_of(generation));
            }

            // A probe that has never answered only makes its service count as busy.
            let has_answered = watched.prober.is_none() || watched.answer.is_some();
            if shown == Some(true) && has_answered && !watched.was_seen_busy {
                self.set_seen_busy(generation, true);
            }
        }
    }
}
