//! Counts the time in which a child is up but does no work as downtime.

use super::{Condition, TimelineBuilder, new_cause, shared};
use crate::record::analysis::condition::ProblemKind;
use crate::record::events::fact::FactLine;
use crate::record::events::kinds::EventKind;
use crate::record::events::meaning::Meaning;
use crate::record::events::typed::EventData;
use crate::record::format::is_within;

/// Why a running service does no work. Each has its own end.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Impairment {
    Unhealthy,
    /// Its checks fail while a dependency is down.
    Suspended,
    LeftDrained,
    Overdue,
}

impl Impairment {
    fn describe(self) -> &'static str {
        match self {
            Impairment::Unhealthy | Impairment::Suspended => "its health check failed",
            Impairment::LeftDrained => "it was left drained",
            Impairment::Overdue => "it stayed busy or drained for too long",
        }
    }
}

impl TimelineBuilder {
    /// Handles the events that begin or end an impairment, and the due runs that did not take
    /// place.
    pub(super) fn note_impairment(&mut self, fact: &FactLine, meaning: Meaning<'_>) {
        let path = &fact.path;

        match (fact.event(), meaning) {
            (EventData::HealthFailing { check: true }, _) => {
                self.impair(path, Impairment::Unhealthy, self.at)
            }
            (EventData::HealthRestored { check: true }, _) => {
                let until = self.at.saturating_sub(fact.marks().up_ms.unwrap_or(0));
                self.restore(path, Impairment::Unhealthy, until)
            }
            (EventData::Plain(EventKind::Suspended), _) => self.suspend(fact),
            // A new daemon suspends the checks again if they still fail.
            (EventData::Plain(EventKind::Resumed | EventKind::Adopted), _) => {
                self.restore(path, Impairment::Suspended, self.at)
            }
            (EventData::Plain(EventKind::BusyResumeFailed), _) => {
                self.impair(path, Impairment::LeftDrained, self.at)
            }
            (EventData::Plain(EventKind::BusyResumed), _) => {
                self.restore(path, Impairment::LeftDrained, self.at)
            }
            (EventData::ProblemOpened { entry }, Meaning::ProblemOpened(problem))
                if entry.problem == Some(ProblemKind::BusyOverdue) =>
            {
                self.impair(path, Impairment::Overdue, problem.since)
            }
            (_, Meaning::ProblemClosed { until }) => self.restore(path, Impairment::Overdue, until),

            (EventData::JobMissed { planned: false, .. }, _) => self.lose_run(fact, "missed a run"),
            (EventData::JobSkipped { .. }, _) => self.lose_run(fact, "skipped a run"),

            // The process that was impaired is gone.
            (EventData::Ended { .. } | EventData::Starting { .. }, _) => {
                if let Some(track) = self.tracks.get_mut(path) {
                    track.impairment = None;
                }
            }
            _ => {}
        }
    }

    /// Counts as downtime the runs that an event shows to have done no work, and a run that was cut
    /// short. It follows the other effects of the event.
    pub(super) fn note_lost_work(&mut self, fact: &FactLine, meaning: Meaning<'_>) {
        if fact.has_kind(EventKind::JobFailed)
            && matches!(fact.event(), EventData::JobFailed { cut: true, .. })
        {
            return self.lose_run(fact, "its run was cut short");
        }
        if !matches!(meaning, Meaning::Ready | Meaning::Failure(_) | Meaning::Impaired) {
            return;
        }
        let Some(time) = fact.marks().down_ms else { return };

        if meaning == Meaning::Ready {
            self.impair(&fact.path, Impairment::Unhealthy, self.at);
        }
        let since = self.at.saturating_sub(time);
        let Some(track) =
            self.tracks.get_mut(&fact.path).filter(|track| track.condition == Condition::Down)
        else {
            return;
        };

        while let Some(last) = track.spans.last_mut().filter(|last| last.until > since) {
            match last.condition {
                Condition::Down => track.cause = last.cause.clone(),
                Condition::Up if last.from < since => {
                    last.until = since;
                    track.since = since;
                    return;
                }
                Condition::Up => {}
                _ => return,
            }
            track.since = last.from;
            track.spans.pop();
        }
    }

    fn impair(&mut self, path: &str, impairment: Impairment, since: u64) {
        let (condition, cause) = match self.hold_on(path) {
            Some(hold) => (Condition::Planned, hold),
            None => {
                (Condition::Down, shared(&mut self.causes, new_cause(path, impairment.describe())))
            }
        };

        if let Some(track) = self.tracks.get_mut(path)
            && (track.condition == Condition::Up || track.impairment == Some(Impairment::Suspended))
        {
            track.impairment = Some(impairment);
            track.set(since, condition, cause);
        }
    }

    /// Gives a service whose checks fail because of a dependency the downtime of that dependency.
    fn suspend(&mut self, fact: &FactLine) {
        let Some(dependency) = fact.marks().down_dependency else { return };
        let (condition, cause) = match (self.hold_on(dependency), self.tracks.get(dependency)) {
            (Some(hold), _) => (Condition::Planned, hold),
            (_, Some(root)) if matches!(root.condition, Condition::Planned | Condition::Down) => {
                (root.condition, root.cause.clone())
            }
            _ => (Condition::Down, new_cause(dependency, Impairment::Unhealthy.describe())),
        };

        if let Some(track) = self.tracks.get_mut(&fact.path)
            && track.condition == Condition::Up
        {
            track.impairment = Some(Impairment::Suspended);
            track.set(self.at, condition, cause);
            self.follow(&fact.path);
        }
    }

    fn restore(&mut self, path: &str, impairment: Impairment, until: u64) {
        if let Some(track) = self.tracks.get_mut(path)
            && track.impairment == Some(impairment)
        {
            track.impairment = None;
            track.is_following = false;
            track.set(until, Condition::Up, self.no_cause.clone());
        }
    }

    /// Makes a job count as down until its next success.
    fn lose_run(&mut self, fact: &FactLine, text: &str) {
        if !self.tracks.get(&fact.path).is_some_and(|track| track.mentioned) {
            self.ensure_track(fact);
        }
        if self.hold_on(&fact.path).is_none() {
            self.mark_down(&fact.path, new_cause(&fact.path, text));
        }
    }

    /// Ends a hold. The services that still do no work are down from now on.
    pub(super) fn release(&mut self, top: &str) {
        self.held.remove(top);

        for (path, track) in self.tracks.iter_mut().filter(|(path, _)| is_within(path, top)) {
            let is_held = || self.held.keys().any(|held| is_within(path, held));
            if let Some(impairment) = track.impairment
                && !is_held()
            {
                track.set(self.at, Condition::Down, new_cause(path, impairment.describe()));
            }
        }
    }
}
