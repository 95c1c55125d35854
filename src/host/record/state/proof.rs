//! The one rule for when a service works again: it has passed its health check or, if it has none,
//! it has outlived the runs that failed. `runtime/status/outage.rs` keeps the history from which a
//! [`Proof`] follows.

use std::time::Duration;

use super::{ChildState, Moment, STEADY_AFTER};
use crate::record::view::State;

/// What a run has to show before its service counts as working.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Proof {
    pub needs_check: bool,
    pub uptime: Duration,
    /// Whether the uptime counts only up to the last sign of work, because earlier runs have hung.
    pub needs_work: bool,
    /// Whether runs have failed so often, or hung for so long, that the service is down until a
    /// run shows this.
    pub is_looping: bool,
}

impl ChildState {
    /// Returns whether the child is up, and its current run has shown that it works.
    pub fn works(&self, now: Moment) -> bool {
        let proof = self.proof().unwrap_or(Proof { uptime: STEADY_AFTER, ..Proof::default() });
        // A check that a dependency excuses has failed nevertheless.
        let is_excused =
            self.health.as_ref().is_some_and(|health| health.now().waits_for.is_some());

        self.state == State::Up
            && !self.awaits_first_check()
            && !is_excused
            && self.has_lasted(proof.uptime, proof.needs_work, now)
    }

    /// Returns whether the current run has reached an uptime. `needs_work` is as in [`Proof`].
    pub fn has_lasted(&self, uptime: Duration, needs_work: bool, now: Moment) -> bool {
        let is_checked = self.proof().is_some_and(|proof| proof.needs_check);

        match &self.health {
            Some(health) if needs_work && is_checked => health.worked_for() >= uptime,
            _ => self.age(now) >= uptime,
        }
    }

    /// Returns whether the service has a health check that its current run has not passed yet.
    pub(crate) fn awaits_first_check(&self) -> bool {
        let has_passed = || self.health.as_ref().is_some_and(|health| health.now().good > 0);

        self.proof().is_some_and(|proof| proof.needs_check) && !has_passed()
    }

    /// Returns whether the service fails again and again, and its current run has not ended that.
    pub(crate) fn keeps_failing(&self, now: Moment) -> bool {
        self.proof().is_some_and(|proof| proof.is_looping)
            && self.failing_since().is_some()
            && !self.works(now)
    }
}
