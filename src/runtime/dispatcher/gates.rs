//! Decides whether a stop signal may be sent now. The engine has decided on the stop, so only the
//! signal and the timeouts wait.
//!
//! A signal passes the [`GATES`] in order. Each gate's module says whether it is closed and for how
//! long, and opens it later. Only this module sends the signal, and moves the engine's timeouts
//! meanwhile.

use std::collections::BTreeMap;
use std::time::Duration;

use woodward_engine::Input as EngineInput;
use woodward_engine::{Gen, Time};
use woodward_host::os::clock;

use super::Dispatcher;

/// How long a process may take to exit after SIGKILL before the engine reports it as stuck.
pub(super) const KILL_TIME: Duration = Duration::from_secs(1);
const GATES: [Gate; 4] = [Gate::Evidence, Gate::Dependents, Gate::Busy, Gate::Probe];

/// What the engine wants done to a service.
#[derive(Clone, Copy)]
pub(super) enum Ending {
    /// An orderly stop with this timeout.
    Stop(Option<Duration>),
    Kill,
}

/// A reason for a signal to wait. The variants are in the order of [`GATES`].
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Gate {
    /// The `before_kill` hook of a hung service is running.
    Evidence,
    /// The service's dependents on other hosts are stopping.
    Dependents,
    /// The service, or one that depends on it, is busy. Only this gate also delays the supervisors'
    /// deadlines.
    Busy,
    /// A shutdown probes whether the service is still busy.
    Probe,
}

/// The signals that wait at a gate.
#[derive(Default)]
pub(super) struct HeldStops {
    by_generation: BTreeMap<Gen, HeldStop>,
    /// Whether the deadline of a supervisor has been moved for one service, without regard to the
    /// others.
    has_moved_supervisors: bool,
}

#[derive(Clone, Copy)]
struct HeldStop {
    gate: Gate,
    ending: Ending,
    /// The time from which the engine's timeout counts, unless the gate opens earlier.
    until: Time,
}

impl HeldStops {
    /// Returns the generations that wait at a gate, each with the time until which it may.
    pub(super) fn at(&self, gate: Gate) -> Vec<(Gen, Time)> {
        let waiting = self.by_generation.iter().filter(|(_, held)| held.gate == gate);
        waiting.map(|(generation, held)| (*generation, held.until)).collect()
    }

    pub(super) fn forget(&mut self, generation: Gen) {
        self.by_generation.remove(&generation);
    }
}

impl Dispatcher {
    /// Stops or kills a generation as soon as every gate is open.
    pub(super) fn end_generation(&mut self, generation: Gen, ending: Ending) {
        self.held_stops.forget(generation);
        if !self.hold_at_first_closed(&GATES, generation, ending) {
            self.send_ending(generation, ending, self.engine.now());
        }
    }

    /// Lets a signal that waits at `gate` go on. The service then has its whole timeout.
    pub(super) fn open_gate(&mut self, gate: Gate, generation: Gen) {
        let held = self.held_stops.by_generation.get(&generation).filter(|held| held.gate == gate);
        let Some(&HeldStop { ending, .. }) = held else { return };
        let now = clock::now();

        self.postpone_stop(gate, generation, now);
        self.held_stops.forget(generation);
        if !self.hold_at_first_closed(&GATES[gate as usize + 1..], generation, ending) {
            self.send_ending(generation, ending, now);
        }
    }

    /// Makes the timeouts of a signal that waits at `gate` count from `until`.
    pub(super) fn postpone_stop(&mut self, gate: Gate, generation: Gen, until: Time) {
        let held =
            self.held_stops.by_generation.get_mut(&generation).filter(|held| held.gate == gate);
        let Some(held) = held else { return };
        held.until = until;

        let timeout = match held.ending {
            Ending::Stop(within) => within.map(|within| (within, false)),
            Ending::Kill => Some((KILL_TIME, true)),
        };
        if let Some((time, killed)) = timeout {
            self.step_engine(EngineInput::MoveStopDeadline {
                generation,
                to: until + time,
                killed,
            });
        }
        if gate == Gate::Busy {
            self.step_engine(EngineInput::RenewStopDeadlines { generation, from: until });
            self.held_stops.has_moved_supervisors = true;
        }
    }

    /// Postpones the supervisors above busy services to the end of the longest wait, since those
    /// services may share a supervisor with one whose wait is over or shorter.
    pub(super) fn align_supervisor_deadlines(&mut self) {
        if !self.held_stops.has_moved_supervisors {
            return;
        }
        self.held_stops.has_moved_supervisors = false;

        let waiting = self.held_stops.at(Gate::Busy);
        let Some(from) = waiting.iter().map(|(_, until)| *until).max() else { return };
        for (generation, _) in waiting {
            self.step_engine(EngineInput::RenewStopDeadlines { generation, from });
        }
    }

    /// Returns whether one of the gates is closed, in which case the signal waits there.
    fn hold_at_first_closed(&mut self, gates: &[Gate], generation: Gen, ending: Ending) -> bool {
        if self.stop_means_kill(generation) {
            return false;
        }

        for &gate in gates {
            let closed_until = match gate {
                Gate::Evidence => self.collect_evidence_before(generation, ending),
                Gate::Dependents => self.await_dependents(generation, ending),
                Gate::Busy => self.await_idle(generation),
                Gate::Probe => self.await_probe(generation, ending),
            };
            if let Some(until) = closed_until {
                let ending = if gate == Gate::Busy {
                    self.within_own_timeout(generation, ending)
                } else {
                    ending
                };
                self.held_stops.by_generation.insert(generation, HeldStop { gate, ending, until });
                self.postpone_stop(gate, generation, until);
                return true;
            }
        }
        false
    }

    /// A restored engine asks again, with the time that is left of a timeout that was postponed by
    /// far.
    fn within_own_timeout(&self, generation: Gen, ending: Ending) -> Ending {
        match (ending, self.live.get(&generation).and_then(|live| live.worker.shutdown())) {
            (Ending::Stop(Some(within)), Some(own)) => Ending::Stop(Some(within.min(own))),
            _ => ending,
        }
    }

    /// Sends the signal of a generation whose timeout has been running `since` that time.
    fn send_ending(&mut self, generation: Gen, ending: Ending, since: Time) {
        self.report_cut_work(generation);

        let Some(live) = self.live.get(&generation) else { return };
        if let Ending::Stop(within) = ending {
            live.worker.grant_stop_time(within);
        }
        if matches!(ending, Ending::Kill) || self.stop_means_kill(generation) {
            live.worker.kill();
        } else if live.worker.prepare_stop_command() {
            return self.queue_helper(generation, since);
        } else {
            live.worker.request_stop();
        }

        self.advance_worker(generation);
        if let Ending::Stop(_) = ending {
            // The worker's event would be handled only after the effects of a thousand other stops.
            self.deliver_due_stop_signal(generation);
        }
    }
}
