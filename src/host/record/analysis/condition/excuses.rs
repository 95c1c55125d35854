//! The rule for excuses: a wanted child that does no work is a problem, unless an excuse names it.
//!
//! Every excuse has a scope and an end. None is stored here: each is derived from the records of
//! the moment, so it cannot outlast its reason. It covers its own child. Other children share it
//! only by having that child as their root cause. The table in `docs/concepts/states.md` lists the
//! excuses for operators.
//!
//! Two excuses need a history, and follow the same rule in their own machines.
//! `runtime/probes/health/outage.rs` decides whether a failed check is due to a dependency, and
//! `alert/monitor/silences.rs` what is silenced.

use std::time::Duration;

use super::PROBLEM_AFTER;
use super::rules::{Forest, awaited_dependency};
use crate::record::state::{Cause, ChildState, Wanted};
use crate::record::view::{Kind, State};

/// Why it is no problem that a child does no work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Excuse {
    /// An operator has stopped it or its provider, or it waits for a manual start.
    Stopped,
    /// It is at or below a hold, and is not parked.
    Held,
    /// It is on its first attempt to start or stop, which has a time limit.
    FirstAttempt,
    /// Its stop, or its restart for the memory mark, waits for busy work until `busy.max`.
    Wait,
    /// Its checks began to fail when a dependency went down, or it is kept drained for a
    /// dependency. It shares that dependency's problem or excuse.
    Dependency,
}

impl Forest<'_> {
    pub(super) fn excuse(&self, at: usize) -> Option<Excuse> {
        let child = &*self.nodes[at].row;
        let is_first_attempt = child.kind != Kind::Supervisor
            && child.next.is_some()
            && child.failing_since().is_none();

        match child.state {
            _ if child.wanted == Wanted::Down => Some(Excuse::Stopped),
            State::Parked => None,
            _ if self.nearest_hold(at).is_some() => Some(Excuse::Held),
            State::Starting if child.cause() == Some(&Cause::ExternalStopped) => {
                Some(Excuse::Stopped)
            }
            State::Stopping if child.delayed.is_some() => Some(Excuse::Wait),
            State::Starting | State::Stopping if is_first_attempt => Some(Excuse::FirstAttempt),
            State::Up if has_failed_checks(child) || self.time_overdue(child).is_some() => None,
            State::Up if child.delayed.is_some() => Some(Excuse::Wait),
            State::Up if awaited_dependency(child).is_some() => Some(Excuse::Dependency),
            _ => None,
        }
    }

    /// Returns for how long a service has been running without doing its work.
    pub(super) fn time_not_working(&self, child: &ChildState) -> Option<Duration> {
        let unhealthy_since = child.health.as_ref().and_then(|health| health.unhealthy_since());

        unhealthy_since.map(|since| self.now.monotonic.since(since)).max(self.time_overdue(child))
    }

    /// Returns by how much a service has exceeded its bound for being busy or drained, once that is
    /// a problem.
    pub(super) fn time_overdue(&self, child: &ChildState) -> Option<Duration> {
        Some(self.now.monotonic.since(child.overdue_from()?)).filter(|time| *time >= PROBLEM_AFTER)
    }
}

/// Returns whether the last check has failed or could not be run, and is not charged to a
/// dependency.
fn has_failed_checks(child: &ChildState) -> bool {
    child.health.as_ref().is_some_and(|health| health.failing() > 0 || health.not_run() > 0)
}
