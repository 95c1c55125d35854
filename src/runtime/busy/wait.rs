//! The pure state machine of one operation that waits for busy services. It reads no clock.
//!
//! * An operation continues only on answers that are newer than its question, because an exposure may have begun since the
//!   last regular probe.
//! * Each service delays it by at most that service's `max`, counted from the request.
//! * A service that has exited no longer delays it. Neither does its successor, which may have inherited a stale file.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use woodward_engine::Time;

/// A running service that the operation would interrupt.
#[derive(Clone, Copy, Debug)]
pub(in crate::runtime) struct Service<'a> {
    pub path: &'a str,
    pub generation: u64,
    pub max: Duration,
    pub is_busy: bool,
    /// When the probe that gave this answer began.
    pub probed_at: Time,
}

/// The state of one waiting operation. The next daemon continues with the part that is serialized.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::runtime) struct Wait {
    /// When the operation was requested, on the monotonic clock.
    since: u64,
    /// The generation of each service that has delayed the operation.
    delayed_by: BTreeMap<String, u64>,
    /// The services whose `max` has expired.
    expired: BTreeSet<String>,
    /// The services are being probed, and their answers must not be older than this.
    #[serde(skip)]
    asked: Option<Time>,
    /// Whether the latest round of probes has found a busy service.
    #[serde(skip)]
    is_blocked: bool,
}

/// The result of a step. Services are given by their index.
#[derive(Debug, Default, PartialEq)]
pub(in crate::runtime) struct Step {
    /// The services that are busy or, unless the wait is blocked, that must be probed now. The operation continues if there
    /// are none.
    pub awaited: Vec<usize>,
    /// The services that delay the operation for the first time.
    pub new: Vec<usize>,
    /// The busy services whose `max` has just expired.
    pub expired: Vec<usize>,
}

impl Wait {
    pub fn new(since: Time) -> Wait {
        Wait { since: since.0, ..Wait::default() }
    }

    /// Continues a wait after a pause, in which its answers have become too old.
    pub fn continued(self) -> Wait {
        Wait { asked: None, is_blocked: false, ..self }
    }

    /// Returns whether a service is known to be busy.
    pub fn is_blocked(&self) -> bool {
        self.is_blocked
    }

    /// Returns when a service with this `max` stops delaying the operation.
    pub fn deadline(&self, max: Duration) -> Time {
        Time(self.since) + max
    }

    /// Returns whether any service has delayed the operation.
    pub fn was_delayed(&self) -> bool {
        !self.delayed_by.is_empty()
    }

    /// Decides whether the operation still has to wait. Call it whenever an answer, a service or the time has changed.
    pub fn step(&mut self, now: Time, services: &[Service<'_>]) -> Step {
        let mut step = Step::default();
        let mut open = Vec::new();
        for (at, service) in services.iter().enumerate() {
            if self.delayed_by.get(service.path).is_some_and(|&first| first != service.generation) {
                continue;
            }
            if now < self.deadline(service.max) {
                open.push((at, service));
            } else if service.is_busy && self.expired.insert(service.path.to_owned()) {
                step.expired.push(at);
            }
        }
        self.is_blocked &= open.iter().any(|(_, service)| service.is_busy);
        if !self.is_blocked && self.asked.is_none() {
            self.asked = Some(now);
        }
        for &(at, service) in &open {
            let is_fresh = self.asked.is_none_or(|asked| service.probed_at >= asked);
            if service.is_busy || !is_fresh {
                step.awaited.push(at);
            }
            if service.is_busy && is_fresh {
                self.is_blocked = true;
                if self.delayed_by.insert(service.path.to_owned(), service.generation).is_none() {
                    step.new.push(at);
                }
            }
        }
        if self.is_blocked {
            self.asked = None;
            step.awaited.retain(|&at| services[at].is_busy);
        }
        step
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(path: &str, is_busy: bool, probed_at: u64) -> Service<'_> {
        Service { path, generation: 1, max: Duration::from_secs(1), is_busy, probed_at: Time(probed_at) }
    }

    #[test]
    fn an_operation_continues_only_on_fresh_idle_answers_in_any_order() {
        // Each pair of bits is the next event: which of two services answers, and whether it is busy.
        for events in 0..1_u32 << 12 {
            let mut wait = Wait::new(Time(10));
            let mut last_busy = 9;
            let mut services = [service("a", false, 0), service("b", false, 0)];
            for (n, now) in (10..17).enumerate() {
                let step = wait.step(Time(now), &services);
                if services.iter().any(|it| it.is_busy) {
                    last_busy = now;
                }
                let may_continue = services.iter().all(|it| it.probed_at > Time(last_busy));
                assert_eq!(step.awaited.is_empty(), may_continue, "{events:b} at {now}");
                if may_continue {
                    break;
                }
                let event = events >> (2 * n);
                let answering = &mut services[(event & 1) as usize];
                (answering.is_busy, answering.probed_at) = (event & 2 != 0, Time(now));
            }
        }
    }

    #[test]
    fn an_expiry_is_reported_once_and_other_services_are_still_awaited() {
        let patient = Service { max: Duration::from_secs(9), ..service("b", true, 0) };
        let mut wait = Wait::new(Time(0));
        let services = [service("a", true, 0), patient];
        assert_eq!(wait.step(Time(0), &services).new, [0, 1]);
        let step = Step { awaited: vec![1], expired: vec![0], ..Step::default() };
        assert_eq!(wait.step(Time(1000), &services), step);
        assert_eq!(wait.step(Time(1001), &services), Step { expired: Vec::new(), ..step });
    }

    #[test]
    fn the_successor_of_a_service_that_exited_does_not_delay_the_operation() {
        let mut wait = Wait::new(Time(0));
        assert_eq!(wait.step(Time(0), &[service("a", true, 0)]).awaited, [0]);
        let successor = Service { generation: 2, ..service("a", true, 5) };
        assert!(wait.step(Time(5), &[successor]).awaited.is_empty());
    }
}
