//! Keeps an incident open while its service is impaired or is on the list of problems.
//!
//! Exits alone would miss a start that hangs, and would close a crash loop whenever the service is
//! up.

use std::collections::HashSet;
use std::ops::Bound;

use woodward_model::plan::ChildPath;

use super::{Builder, Draft, Kind, Outcome, QUIET_TIME};
use crate::record::analysis::condition::ProblemKind;
use crate::record::analysis::problems::OpenProblem;
use crate::record::events::fact::FactLine;
use crate::record::events::meaning::{Command, Opened};
use crate::record::events::typed::{EventData, ProblemEntry};
use crate::record::format::{is_within, range_within};
use crate::record::state::Cause;

impl Builder {
    pub(super) fn begin_impairment(&mut self, fact: &FactLine) {
        if self.impaired.contains_key(&fact.path) {
            return;
        }

        let number = self.recent_failure(&fact.path, fact.at);
        let number = number.unwrap_or_else(|| self.begin(fact, Kind::Failure, fact.text.clone()));
        self.drafts[number].down += 1;
        self.drafts[number].incident.failures += 1;
        self.impaired.insert(fact.path.clone(), number);
        self.latest.insert(fact.path.clone(), number);
    }

    /// Returns the incident of the dependency that an event blames, if that runs and fails its
    /// health check. The exit of a client may be its first event.
    pub(super) fn incident_of_unhealthy(&mut self, blame: &FactLine) -> Option<usize> {
        let dependency = blame.marks().down_dependency?;
        let known = self.impaired.get(dependency).or(self.problems.get(dependency)).copied();

        let number =
            known.or_else(|| self.recent_failure(dependency, blame.at)).unwrap_or_else(|| {
                let first = FactLine { path: dependency.to_owned(), ..blame.clone() };
                let number =
                    self.begin(&first, Kind::Failure, "its health check failed".to_owned());
                self.drafts[number].incident.planned = self.is_held(dependency);
                number
            });
        self.latest.insert(dependency.to_owned(), number);
        Some(number)
    }

    /// Returns the incident that clients of `path` have begun, if that service has had no failure
    /// in it yet.
    pub(super) fn begun_by_clients(&self, path: &str) -> Option<usize> {
        self.latest.get(path).copied().filter(|number| {
            let Draft { incident, down, .. } = &self.drafts[*number];
            *down > 0 && incident.failures == 0 && incident.path == path
        })
    }

    /// Adds a missed run to the incident of the dependency that has caused it. Returns whether
    /// there is one.
    pub(super) fn charge_miss(&mut self, miss: &FactLine) -> bool {
        let EventData::JobMissed { dependency: Some(dependency), .. } = miss.event() else {
            return false;
        };
        let known = self
            .down
            .get(dependency)
            .or(self.impaired.get(dependency))
            .or(self.problems.get(dependency));
        let Some(number) = known.copied().or_else(|| self.begun_by_clients(dependency)) else {
            return false;
        };

        self.affect(number, &miss.path);
        true
    }

    pub(super) fn end_impairment(&mut self, fact: &FactLine) {
        if let Some(number) = self.impaired.remove(&fact.path) {
            self.drafts[number].settle_one(fact.at, Outcome::Recovered);
        }
    }

    /// Returns the failure of `path` that was still going on around `since`.
    fn recent_failure(&self, path: &str, since: u64) -> Option<usize> {
        self.latest.get(path).copied().filter(|number| {
            let draft = &self.drafts[*number];
            !draft.is_merged
                && (draft.down > 0 || since.saturating_sub(draft.changed) <= QUIET_TIME)
        })
    }

    /// Handles the end of a failed tree. An invalid tree begins an incident here, because no
    /// service has failed before, and a daemon without a valid tree exits before it records a
    /// problem.
    pub(super) fn tree_failed(&mut self, end: &FactLine) {
        if matches!(end.tree_failure(), Some(Cause::InvalidConfiguration { .. })) {
            let problem = Opened::new(&ProblemKind::TreeEnded, &end.path, &end.text, end.at);
            self.open_problem(end, problem);
        } else {
            self.escalation(end);
        }
    }

    /// Attaches a problem to the incident that has led to it, or begins an incident with it.
    pub(super) fn open_problem(&mut self, event: &FactLine, problem: Opened<'_>) {
        let Opened { root, since, .. } = problem;
        // The problems of the host have events of their own.
        if event.path.is_empty() {
            return;
        }

        let is_failure = |number: &usize| self.drafts[*number].incident.kind == Kind::Failure;
        let known = (self.problems.get(&event.path).copied())
            .or_else(|| {
                self.down_within(root)
                    .into_iter()
                    .map(|(_, number)| number)
                    .filter(is_failure)
                    .max()
            })
            .or_else(|| self.host.get(&(problem.kind, root.to_owned())).copied())
            .or_else(|| self.recent_failure(root, since));
        let number = known.unwrap_or_else(|| {
            let first = FactLine { at: since, path: root.to_owned(), ..event.clone() };
            self.begin(&first, Kind::Failure, problem.cause.trim_end_matches('.').to_owned())
        });

        self.had_problem.insert(event.path.clone());
        if self.problems.insert(event.path.clone(), number).is_none() {
            self.drafts[number].down += 1;
        }
        self.drafts[number].incident.planned = false;
        self.latest.insert(root.to_owned(), number);

        for path in event.affected_paths().chain([root]) {
            self.affect(number, path);
            // A command has stopped this service, but the problem keeps it down.
            if self
                .down
                .get(path)
                .is_some_and(|other| self.drafts[*other].incident.kind == Kind::Operator)
            {
                self.take_down(path, since, number);
            }
        }
    }

    /// Handles the end of a problem. If it opened before the time range, this event alone describes
    /// it.
    pub(super) fn end_problem(&mut self, event: &FactLine, until: u64) {
        let mut outcome = Outcome::Recovered;

        if !self.had_problem.contains(&event.path)
            && let ProblemEntry {
                problem: Some(kind),
                since: Some(since),
                root: Some(root),
                cause: Some(cause),
                ..
            } = event.part::<ProblemEntry<'_>>()
        {
            self.open_problem(event, Opened::new(&kind, root, cause, since));

            let mut commands = ChildPath::new(&event.path)
                .with_ancestors()
                .filter_map(|path| self.last_action.get(path));
            if commands.any(|command| command.action == Command::Stop.name()) {
                outcome = Outcome::Stopped;
            }
        }
        self.close_problem(&event.path, until, outcome);
    }

    pub(super) fn close_problem(&mut self, path: &str, at: u64, outcome: Outcome) {
        let Some(number) = self.problems.remove(path) else { return };
        let draft = &mut self.drafts[number];

        // The events of a service that has failed show more exactly when and how it came back.
        if draft.incident.failures > 0 {
            draft.down -= 1;
        } else {
            draft.settle_one(at, outcome);
        }
    }

    /// Closes the problems that a shutdown finds recovering: their services are back after a single
    /// failure, or after an operator's repair.
    pub(super) fn close_repaired_problems(&mut self, tree: &str, at: u64) {
        let is_repaired = |Draft { incident, down, last_failed, .. }: &Draft| {
            let has_command = incident
                .actions
                .iter()
                .any(|it| it.at >= *last_failed && it.action != Command::Silence.name());
            let is_only_problem_left = *down == 1;
            is_only_problem_left
                && (incident.failures == 1 || (incident.failures > 1 && has_command))
        };

        let paths: Vec<String> = range_within(&self.problems, tree)
            .filter(|(path, number)| is_within(path, tree) && is_repaired(&self.drafts[**number]))
            .map(|(path, _)| path.clone())
            .collect();
        for path in &paths {
            self.close_problem(path, at, Outcome::Recovered);
        }
    }

    pub(super) fn close_problems_within(&mut self, top: &str, at: u64, outcome: Outcome) {
        let from = self.problems.range::<str, _>((Bound::Included(top), Bound::Unbounded));
        let near = from.map(|(path, _)| path).take_while(|path| path.starts_with(top));
        let paths: Vec<String> = near.filter(|path| is_within(path, top)).cloned().collect();
        for path in &paths {
            self.close_problem(path, at, outcome);
        }
    }

    /// Corrects the problems from the daemon's list. The event of an old problem is outside the
    /// time range.
    pub(in super::super) fn compare_with_problems(&mut self, current: &[OpenProblem], now: u64) {
        // Only a crash loop has to stay away for a while before it counts as over.
        let open = || {
            current
                .iter()
                .filter(|problem| !problem.recovering || problem.kind == ProblemKind::CrashLoop)
        };

        let paths: HashSet<&String> = open().map(|problem| &problem.path).collect();
        let gone: Vec<String> =
            self.problems.keys().filter(|path| !paths.contains(path)).cloned().collect();
        for path in &gone {
            self.close_problem(path, now, Outcome::Recovered);
        }

        for OpenProblem { path, kind, root, cause, since, affected, .. } in open() {
            let affected = Some(affected.iter().map(String::as_str).collect());
            let entry = ProblemEntry { affected, ..ProblemEntry::default() };
            let event =
                FactLine::new(now, 0, path, 0, EventData::ProblemOpened { entry }, String::new());
            self.open_problem(&event, Opened::new(kind, root, cause, *since));
        }
    }
}
