//! Remembers which runs of a service were long enough. The records alone do not show this, because
//! a service can exit and be up again between two of them.

use std::time::Duration;

use woodward_engine::Time;
use woodward_host::record::state::{Cause, ChildState, Moment};
use woodward_host::record::view::{Kind, State};
use woodward_model::util::hash::FastMap;

use super::Goal;

/// The services that were seen before they had reached their uptime, by path.
#[derive(Default)]
pub(super) struct Runs(FastMap<Box<str>, History>);

#[derive(Default)]
struct History {
    /// The generation that is up, and when it has been up for long enough.
    current: Option<(u64, Time)>,
    /// One long run is enough, because workers that exit regularly might never all be old at the
    /// same time.
    has_long_run: bool,
    short_runs: u32,
    last_short_generation: u64,
    /// The generation that has crashed after a long run.
    crashed: Option<u64>,
}

impl Runs {
    /// Takes note of a record. If the service is up and has not proved itself, returns when it will
    /// have.
    pub(super) fn observe(&mut self, child: &ChildState, goal: &Goal, now: Moment) -> Option<Time> {
        let age = u64::try_from(child.age(now).as_millis()).unwrap_or(u64::MAX);
        let entered = Time(now.monotonic.0.saturating_sub(age));
        if let Some(history) = self.0.get_mut(child.path.as_str()) {
            history.note_exit(child, entered);

            // The old release can crash until its turn comes, which says nothing about the new one.
            if matches!(child.cause().map(Cause::innermost), Some(Cause::Applied { .. })) {
                history.short_runs = 0;
                history.has_long_run = false;
                history.crashed = None;
            }
        }

        let has_to_prove = child.state == State::Up
            && child.kind != Kind::Supervisor
            && entered >= goal.began
            && !goal.affected.is_unreplaced(child);
        let required = if has_to_prove { goal.uptimes.required(child) } else { Duration::ZERO };
        let due = entered + required;
        if due <= now.monotonic {
            return None;
        }

        let history = self.0.entry(child.path.as_str().into()).or_default();
        history.current = Some((child.generation, due));
        (!history.has_long_run).then_some(due)
    }

    /// Returns the generation of a service's last short run, if it has had at least `count` of
    /// them.
    pub(super) fn last_short_run(&self, path: &str, count: u32) -> Option<u64> {
        let history = self.0.get(path)?;
        (history.short_runs >= count).then_some(history.last_short_generation)
    }

    /// Returns the generation of a service that has crashed although it had reached its uptime.
    pub(super) fn late_crash(&self, path: &str) -> Option<u64> {
        self.0.get(path)?.crashed
    }
}

impl History {
    /// Concludes the current run if `child`, which has been in its state since `entered`, shows its
    /// end.
    fn note_exit(&mut self, child: &ChildState, entered: Time) {
        let has_ended = |(generation, _): &mut (u64, Time)| {
            child.state != State::Up || child.generation != *generation
        };
        let Some((generation, due)) = self.current.take_if(has_ended) else { return };

        let is_short = match child.cause().map(Cause::innermost) {
            // Another request has taken over, and its process has to prove itself again.
            Some(
                Cause::Stopped { .. }
                | Cause::Started { .. }
                | Cause::Restarted { .. }
                | Cause::Applied { .. },
            ) => {
                self.has_long_run = false;
                return;
            }
            Some(Cause::ExitedBeforeReady { .. }) => true,
            _ => entered < due,
        };

        // A worker may exit successfully in order to be restarted.
        let is_crash = |cause: &Cause| *cause.innermost() != Cause::Exited { code: 0 };
        if (self.has_long_run || !is_short) && child.unexcused_failure().is_some_and(is_crash) {
            self.crashed = Some(generation);
        }

        if !is_short {
            self.has_long_run = true;
        } else if !self.has_long_run && child.unexcused_failure().is_some() {
            self.short_runs += 1;
            self.last_short_generation = generation;
        }
    }
}
