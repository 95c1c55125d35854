//! The pure state machine of one operation that waits for busy services. It reads no clock.
//!
//! * An operation continues only on answers that are newer than its question, because an exposure
//!   may have begun since the last regular probe.
//! * Each service delays it by at most that service's `max`, counted from the request.
//! * A service that has exited while it was busy no longer delays it. Neither does its successor,
//!   which may have inherited a stale file. The runs of a job are expected to exit, so each of them
//!   counts.
//! * Services that pause, but never at the same time, are stopped in turn, each in a pause of its
//!   own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use woodward_engine::Time;
use woodward_model::util::sort::CollectMap;

/// A running service that the operation would interrupt.
#[derive(Clone, Debug)]
pub(crate) struct Service {
    pub path: Arc<str>,
    pub generation: u64,
    pub max: Duration,
    pub is_busy: bool,
    /// When the probe that gave this answer began, or `None` if no answer counts yet.
    pub probed_at: Option<Time>,
    /// Whether the first probe of this daemon has neither answered nor failed yet.
    pub is_unprobed: bool,
    /// Whether the operation stops the service itself, so that its stop signal can wait for a
    /// pause.
    pub can_take_turns: bool,
    pub is_job: bool,
}

/// The state of one waiting operation. The next daemon continues with the part that is serialized.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Wait {
    /// When the operation was requested, on the monotonic clock.
    since: u64,
    /// The generation of each service that has delayed the operation and has not been idle since.
    delayed_by: BTreeMap<String, u64>,
    /// The services that have become idle after they delayed the operation.
    paused: BTreeSet<String>,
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
pub(crate) struct Step {
    /// The services that are busy or, unless the wait is blocked, that must be probed now. The
    /// operation continues if there are none.
    pub awaited: Vec<usize>,
    /// Whether a service is known to be busy.
    pub is_blocked: bool,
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

    /// Returns a wait for only these services, with the same deadlines.
    pub fn narrowed_to(&self, services: &[Service]) -> Wait {
        let paths = || services.iter().map(|service| service.path.to_string());

        Wait {
            delayed_by: paths()
                .filter_map(|path| self.delayed_by.get(&path).map(|&first| (path, first)))
                .collect_map(),
            expired: paths().filter(|path| self.expired.contains(path)).collect(),
            ..Wait::new(self.since())
        }
    }

    /// Returns the paths of the services that were busy when their `max` had expired.
    pub fn expired(&self) -> impl Iterator<Item = &String> {
        self.expired.iter()
    }

    pub fn since(&self) -> Time {
        Time(self.since)
    }

    /// Returns when a service with this `max` stops delaying the operation.
    pub fn deadline(&self, max: Duration) -> Time {
        Time(self.since) + max
    }

    fn has_replaced_busy_process(&self, service: &Service) -> bool {
        !service.is_job
            && self.delayed_by.get(&*service.path).is_some_and(|&first| first != service.generation)
    }

    /// Returns whether a service may still be doing work that the operation waits for.
    pub fn may_be_working(&self, now: Time, service: &Service) -> bool {
        let is_known_idle = !service.is_busy && service.probed_at >= Some(self.since());
        !is_known_idle
            && now < self.deadline(service.max)
            && !self.has_replaced_busy_process(service)
    }

    /// Decides whether the operation still has to wait. Call it whenever an answer, a service or
    /// the time has changed.
    pub fn step(&mut self, now: Time, services: &[Service]) -> Step {
        let mut step = Step::default();
        let mut open = Vec::new();
        for (at, service) in services.iter().enumerate() {
            let path = &*service.path;
            if self.has_replaced_busy_process(service) {
                continue;
            }
            if !service.is_busy
                && service.probed_at.is_some()
                && self.delayed_by.remove(path).is_some()
            {
                self.paused.insert(path.to_owned());
            }

            // If `max` has expired while no daemon ran, only a probe can show whether work is
            // interrupted.
            let may_still_be_busy = service.is_unprobed && self.delayed_by.contains_key(path);
            if now < self.deadline(service.max) || may_still_be_busy {
                open.push((at, service));
            } else if service.is_busy && self.expired.insert(path.to_owned()) {
                step.expired.push(at);
            }
        }

        let busy = || open.iter().map(|(_, service)| *service).filter(|service| service.is_busy);
        let takes_turns =
            |service: &Service| service.can_take_turns && self.paused.contains(&*service.path);
        let is_any_busy = busy().next().is_some();
        // The services pause, but not at the same time, so each stop signal waits for a pause
        // instead.
        if self.paused.len() > 1 && is_any_busy && busy().all(takes_turns) {
            return step;
        }

        if !is_any_busy {
            self.is_blocked = false;
        }
        if !self.is_blocked && self.asked.is_none() {
            self.asked = Some(now);
        }
        for &(at, service) in &open {
            let is_fresh = service.probed_at >= self.asked;
            if service.is_busy || !is_fresh {
                step.awaited.push(at);
            }
            if service.is_busy && is_fresh {
                self.is_blocked = true;
                self.delayed_by.insert(service.path.to_string(), service.generation);
            }
        }

        if self.is_blocked {
            self.asked = None;
            step.is_blocked = true;
            step.awaited.retain(|&at| services[at].is_busy);
        }
        step
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(path: &str, is_busy: bool, probed_at: u64) -> Service {
        let probed_at = Some(Time(probed_at));
        Service {
            path: path.into(),
            generation: 1,
            max: Duration::from_secs(1),
            is_busy,
            probed_at,
            is_unprobed: false,
            can_take_turns: false,
            is_job: false,
        }
    }

    #[test]
    fn services_that_never_pause_together_take_turns_if_the_operation_stops_them() {
        for can_take_turns in [false, true] {
            let mut wait = Wait::new(Time(0));
            let mut may_continue = |now, a, b| {
                let services = [service("a", a, now), service("b", b, now)]
                    .map(|it| Service { can_take_turns, ..it });
                wait.step(Time(now), &services).awaited.is_empty()
            };

            assert!(
                !may_continue(0, true, true)
                    && !may_continue(1, false, true)
                    && !may_continue(2, true, true)
            );
            assert_eq!(may_continue(3, true, false), can_take_turns);
        }
    }

    #[test]
    fn the_successor_of_a_service_that_was_stopped_while_idle_is_protected() {
        let mut wait = Wait::new(Time(0));
        wait.step(Time(0), &[service("a", true, 0)]);
        wait.step(Time(1), &[service("a", false, 1)]);

        let successor = [Service { generation: 2, ..service("a", true, 5) }];
        assert_eq!(wait.narrowed_to(&successor).step(Time(5), &successor).awaited, [0]);
    }

    #[test]
    fn an_operation_continues_only_on_fresh_idle_answers_in_any_order() {
        // Each pair of bits is the next event: which of two services answers, and whether it is
        // busy.
        for events in 0..1_u32 << 12 {
            let mut wait = Wait::new(Time(10));
            let mut last_busy = 9;
            let mut services = [service("a", false, 0), service("b", false, 0)];
            for (n, now) in (10..17).enumerate() {
                let step = wait.step(Time(now), &services);
                if services.iter().any(|it| it.is_busy) {
                    last_busy = now;
                }
                let may_continue = services.iter().all(|it| it.probed_at > Some(Time(last_busy)));
                assert_eq!(step.awaited.is_empty(), may_continue, "{events:b} at {now}");
                if may_continue {
                    break;
                }
                let event = events >> (2 * n);
                let answering = &mut services[(event & 1) as usize];
                (answering.is_busy, answering.probed_at) = (event & 2 != 0, Some(Time(now)));
            }
        }
    }

    #[test]
    fn an_expiry_between_two_daemons_is_reported_if_the_service_is_still_busy() {
        for is_busy in [false, true] {
            let mut wait = Wait::new(Time(0));
            wait.step(Time(0), &[service("a", true, 0)]);

            let mut wait = wait.continued();
            let unprobed = Service { is_unprobed: true, probed_at: None, ..service("a", false, 0) };
            assert_eq!(wait.step(Time(2000), &[unprobed]).awaited, [0]);

            let step = wait.step(Time(2001), &[service("a", is_busy, 1999)]);
            assert!(step.awaited.is_empty());
            assert_eq!(step.expired.len(), usize::from(is_busy));
        }
    }

    #[test]
    fn an_expiry_is_reported_once_and_other_services_are_still_awaited() {
        let patient = Service { max: Duration::from_secs(9), ..service("b", true, 0) };
        let mut wait = Wait::new(Time(0));
        let services = [service("a", true, 0), patient];
        assert_eq!(wait.step(Time(0), &services).awaited, [0, 1]);
        let step = Step { awaited: vec![1], expired: vec![0], is_blocked: true };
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
