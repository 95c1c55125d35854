//! Assigns events to incidents.
//!
//! Every service that is down belongs to exactly one incident, and an incident is open while it has
//! such a service. A failure continues the incident in which its service is down, or the service's
//! own incident if that ended less than [`QUIET_TIME`] ago. Any other failure begins a new
//! incident, and so does a command that concerns nothing that is down. A failure that the engine
//! then charges to a dependency is moved to the incident of that dependency.

mod host;
mod problems;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::Bound;

use woodward_engine::ByApply;
use woodward_engine::spec::Exhausted;
use woodward_model::plan::ChildPath;
use woodward_model::util::sort::StableSort;

use super::{Action, Escalation, Incident, Kind, Outcome, Query, has_failed};
use crate::record::Who;
use crate::record::events::fact::FactLine;
use crate::record::events::kinds::EventKind;
use crate::record::events::meaning::{BLAME_DELAY, Command, Failure, Meaning};
use crate::record::events::typed::{EventData, RevisionCause};
use crate::record::format::{is_within, parent};
use crate::record::state::ChildState;
use crate::record::view::{self, State};

/// How long a service must stay up until its next failure is a new incident, in milliseconds. A
/// command that was given at most this long before a failure is listed with the failure.
const QUIET_TIME: u64 = 60_000;
/// The longest time between an exit and the health check that blames a dependency for it, in
/// milliseconds.
const CHECK_DELAY: u64 = 30_000;
/// How much older than the events the view can be, in milliseconds.
const VIEW_LAG: u64 = 5000;
/// The most entries in the lists of one incident.
const MAX_PATHS: usize = 100;
const MAX_ESCALATIONS: usize = 20;
const MAX_ACTIONS: usize = 50;

/// An incident that later events can still change.
struct Draft {
    incident: Incident,
    /// The other services that it has affected.
    affected: BTreeSet<String>,
    /// The number of its services that are down or impaired, plus that of its open problems.
    down: usize,
    /// When a service last went down or came back.
    changed: u64,
    /// The engine's incident number of its last failure, and the draft that had this number
    /// before.
    last_number: (u64, Option<usize>),
    /// It has turned out to be part of another incident.
    is_merged: bool,
    /// It began with an apply that was not a way back.
    is_plain_apply: bool,
    /// How the service at which it began has failed last.
    last_summary: Option<String>,
    /// Its last escalation is an exceeded limit that parks a child.
    is_parking: bool,
    /// When one of its services last failed.
    last_failed: u64,
    /// It has interrupted every service of the host.
    affects_all: bool,
}

impl Draft {
    /// Removes one of the reasons that keep the incident open.
    fn settle_one(&mut self, at: u64, outcome: Outcome) {
        self.down -= 1;
        self.changed = self.changed.max(at);
        self.incident.outcome = outcome;
    }
}

/// Drafts are referred to by their index in `drafts`.
#[derive(Default)]
pub(super) struct Builder {
    drafts: Vec<Draft>,
    /// The number of drafts at the front that cannot change any more.
    settled: usize,
    /// The services that are down, each with its draft.
    down: BTreeMap<String, usize>,
    /// The draft of each of the engine's incident numbers.
    by_number: HashMap<u64, usize>,
    /// The generation and the draft of each service's last failure.
    last_failure: HashMap<String, (u64, usize)>,
    /// The last normal exit of each service. It turns out to be a failure if a restart follows.
    normal_exits: HashMap<String, FactLine>,
    /// The last command for each path.
    last_action: HashMap<String, Action>,
    /// The draft of the last apply of each tree.
    last_apply: HashMap<String, usize>,
    /// The last draft about the host for each kind of event and its subject.
    host: HashMap<(EventKind, String), usize>,
    /// Those of the drafts in `host` whose problem has not ended.
    lasting: HashMap<(EventKind, String), usize>,
    /// The services that are running but impaired, each with its draft.
    impaired: HashMap<String, usize>,
    /// The paths on the list of problems, each with its draft.
    problems: BTreeMap<String, usize>,
    /// The paths that have had a problem.
    had_problem: HashSet<String>,
    /// The draft of the last failure, impairment or problem of each path.
    latest: HashMap<String, usize>,
    /// The paths with a hold.
    held: HashSet<String>,
    supervisors: HashSet<String>,
    /// The paths that an apply is removing.
    removed: HashSet<String>,
    /// The trees that are stopping for a shutdown.
    shutting_down: HashSet<String>,
    /// Whether the last event of the engine left a tree running.
    is_running: bool,
    /// The trees of the current daemon that have been ready, and have not ended since.
    running_trees: HashSet<String>,
}

/// Appends to a list of limited length. A full list loses its middle, because its beginning and end
/// explain the most.
fn push_limited<T>(list: &mut Vec<T>, item: T, limit: usize) {
    if list.len() == limit {
        list.remove(limit / 2);
    }
    list.push(item);
}

impl Builder {
    /// Processes the next event.
    pub(super) fn add(&mut self, fact: FactLine) {
        if fact.is_report() {
            return;
        }
        self.note_running_trees(&fact);
        if fact.starts_supervisor() || fact.has_kind(EventKind::Stopping) {
            self.supervisors.insert(fact.path.clone());
        }
        if fact.has_kind(EventKind::Ended) {
            self.end_impairment(&fact);
            if self.supervisors.contains(&fact.path) {
                return;
            }
        }

        let removal = fact.removes_child().then(|| (fact.path.clone(), fact.at));
        match fact.meaning() {
            // The service is back only when it passes the check that its earlier runs have failed.
            Meaning::Ready if fact.marks().down_ms.is_some() => {}
            Meaning::DaemonStart { follows } => self.daemon_started(&fact, follows),
            Meaning::Starting => {
                self.removed.remove(&fact.path);
                self.shutting_down.remove(&fact.path);
            }
            Meaning::Ready | Meaning::Completed | Meaning::Adopted | Meaning::Resting => {
                self.end_impairment(&fact);
                self.release(&fact.path, fact.at, Outcome::Recovered);
            }
            Meaning::Failure(failure) => self.failure(&fact, failure),
            Meaning::NormalExit => {
                self.normal_exits.insert(fact.path.clone(), fact);
            }
            Meaning::Restart | Meaning::Backoff => self.count_normal_exit(&fact),
            Meaning::GaveUp => {
                self.count_normal_exit(&fact);
                self.escalation(&fact);
            }
            Meaning::Complication => self.escalation(&fact),
            Meaning::TreeEnd { is_failure: true } => self.tree_failed(&fact),
            Meaning::Blame { .. } if fact.marks().own_failure => self.count_normal_exit(&fact),
            Meaning::Blame { .. } => self.charge_to_dependency(&fact),

            // A shutdown has no event of its own.
            Meaning::StopRequest { .. }
                if parent(&fact.path).is_none() && !self.by_number.contains_key(&fact.incident) =>
            {
                self.close_repaired_problems(&fact.path, fact.at);
                self.command(&fact, Command::Stop);
                self.shutting_down.insert(fact.path.clone());
            }
            // A task counts as down only when it has exited.
            Meaning::StopRequest { has_signal: true } | Meaning::Stopped => self.interrupted(&fact),
            Meaning::TreeEnd { is_failure: false } => self.give_up_on(&fact),
            Meaning::Command(command) => self.on_command(&fact, command),
            Meaning::Applied => self.applied(&fact),
            Meaning::Changed(change) => self.changed_by_apply(&fact, change),

            Meaning::Impaired => self.begin_impairment(&fact),
            Meaning::Restored => {
                self.end_impairment(&fact);
                self.release(&fact.path, fact.at, Outcome::Recovered);
            }
            Meaning::ProblemOpened(problem) => self.open_problem(&fact, problem),
            Meaning::ProblemClosed { until } => self.end_problem(&fact, until),
            Meaning::Other if fact.has_kind(EventKind::GroupDown) => self.give_up_on(&fact),
            Meaning::Other | Meaning::Evicted => self.host_event(&fact),
            Meaning::StopRequest { .. }
            | Meaning::ChildNotStarted
            | Meaning::WithSibling
            | Meaning::ProviderStopped
            | Meaning::AutoShutdown => {}
        }
        if let Some((path, at)) = removal {
            self.release(&path, at, Outcome::NotRestarted);
        }
    }

    fn on_command(&mut self, fact: &FactLine, command: Command) {
        match command {
            Command::Exec | Command::Input | Command::Silence => {
                self.note_action(fact, command);
            }
            Command::Release if fact.marks().by.is_none() => {}
            _ => self.command(fact, command),
        }
        match command {
            Command::Stop => self.give_up_on(fact),
            Command::Hold => {
                self.held.insert(fact.path.clone());
            }
            Command::Release => {
                self.held.remove(&fact.path);
            }
            _ => {}
        }
    }

    fn begin(&mut self, fact: &FactLine, kind: Kind, cause: String) -> usize {
        let incident = Incident {
            id: format!("{}-{}", fact.at, fact.seq),
            kind,
            planned: kind == Kind::Operator,
            path: fact.path.clone(),
            cause,
            began: fact.at,
            ended: None,
            duration_ms: 0,
            outcome: Outcome::Done,
            failures: 0,
            affected: Vec::new(),
            affected_count: 0,
            down: Vec::new(),
            escalations: Vec::new(),
            actions: Vec::new(),
            lines: Vec::new(),
        };

        self.drafts.push(Draft {
            incident,
            affected: BTreeSet::new(),
            down: 0,
            changed: fact.at,
            last_number: (0, None),
            is_merged: false,
            is_plain_apply: false,
            last_summary: None,
            is_parking: false,
            last_failed: fact.at,
            affects_all: false,
        });
        self.drafts.len() - 1
    }

    /// Marks a service as down in a draft, and takes it away from any other draft.
    fn take_down(&mut self, path: &str, at: u64, number: usize) {
        self.release(path, at, Outcome::Stopped);
        self.down.insert(path.to_owned(), number);
        let draft = &mut self.drafts[number];
        draft.down += 1;
        draft.changed = draft.changed.max(at);
    }

    /// Ends the downtime of a service. The last service to be released decides the outcome of a
    /// failure.
    fn release(&mut self, path: &str, at: u64, outcome: Outcome) {
        let Some(number) = self.down.remove(path) else { return };
        let draft = &mut self.drafts[number];
        draft.down -= 1;
        draft.changed = draft.changed.max(at);
        if draft.incident.kind == Kind::Failure {
            draft.incident.outcome = outcome;
        }
    }

    /// Returns the services at or below `top` that are down, with their drafts.
    fn down_within(&self, top: &str) -> Vec<(String, usize)> {
        let from = self.down.range::<str, _>((Bound::Included(top), Bound::Unbounded));
        let near = from.take_while(|(path, _)| path.starts_with(top));
        near.filter(|(path, _)| is_within(path, top))
            .map(|(path, number)| (path.clone(), *number))
            .collect()
    }

    /// Ends the failures at or below the event's path, because those services are no longer meant
    /// to run.
    fn give_up_on(&mut self, fact: &FactLine) {
        let is_end_of_tree = fact.has_kind(EventKind::TreeEnded);
        let is_shutdown = is_end_of_tree && self.shutting_down.remove(&fact.path);

        // A problem continues after the next start, and so does its incident.
        let mut continued: HashSet<usize> = HashSet::new();
        if is_shutdown {
            continued.extend(self.problems.values());
        } else {
            self.close_problems_within(&fact.path, fact.at, Outcome::Stopped);
        }

        // A tree that an operator has stopped keeps its incident open, but a shutdown is complete
        // at its end.
        let is_final = !is_end_of_tree || is_shutdown;
        for (path, number) in self.down_within(&fact.path) {
            if let Some(&problem) = self.problems.get(&path) {
                self.take_down(&path, fact.at, problem);
            } else if !continued.contains(&number)
                && (self.drafts[number].incident.kind == Kind::Failure || is_final)
            {
                self.release(&path, fact.at, Outcome::Stopped);
            }
        }
    }

    /// Counts the normal exit that precedes a restart decision as a failure, since the service is
    /// meant to keep running.
    fn count_normal_exit(&mut self, decision: &FactLine) {
        // An exit from another incident is forgotten too.
        if let Some(exit) = self.normal_exits.remove(&decision.path)
            && exit.incident == decision.incident
        {
            self.failure(&exit, Failure::Exit);
        }
    }

    fn is_held(&self, path: &str) -> bool {
        ChildPath::new(path).with_ancestors().any(|path| self.held.contains(path))
    }

    fn failure(&mut self, fact: &FactLine, failure: Failure) {
        let last = self.last_failure.get(&fact.path).copied();
        // One failure can have several events, such as a failed health check and the exit that
        // follows.
        let is_counted =
            last.is_some_and(|(generation, _)| generation == fact.generation && generation != 0);
        let is_recent = |number: &usize| {
            let draft = &self.drafts[*number];
            is_counted
                || draft.incident.path == fact.path
                    && draft.incident.outcome != Outcome::Stopped
                    && fact.at.saturating_sub(draft.changed) <= QUIET_TIME
        };
        let open = self.down.get(&fact.path).copied();
        let open = open.filter(|number| self.drafts[*number].incident.kind == Kind::Failure);
        let open = open
            .or_else(|| self.problems.get(&fact.path).copied())
            .or_else(|| self.begun_by_clients(&fact.path));
        let number = match open.or(last.map(|(_, number)| number).filter(is_recent)) {
            Some(number) => number,
            None => self.begin(fact, Kind::Failure, failure.describe(fact)),
        };

        let is_held = self.is_held(&fact.path);
        self.latest.insert(fact.path.clone(), number);
        let before = self.by_number.insert(fact.incident, number);
        if before != Some(number) {
            self.drafts[number].last_number = (fact.incident, before);
        }
        self.last_failure.insert(fact.path.clone(), (fact.generation, number));
        if !is_counted {
            self.take_down(&fact.path, fact.at, number);
        }
        let draft = &mut self.drafts[number];
        draft.last_failed = fact.at;
        let incident = &mut draft.incident;
        incident.failures += u32::from(!is_counted);
        let lines = fact.last_lines();
        if !lines.is_empty() {
            incident.lines = lines;
        }

        if !is_counted {
            let is_planned = is_held || fact.is_planned_exit();
            incident.planned = is_planned && (incident.planned || incident.failures == 1);

            // The first failure need not be the one that keeps the service down.
            let is_escalation = if incident.path == fact.path {
                let summary = failure.summarize(fact);
                let previous = draft.last_summary.replace(summary.clone());
                previous.is_some_and(|previous| previous != summary)
            } else {
                draft.affected.insert(fact.path.clone());
                true
            };
            if is_escalation {
                let escalation = Escalation {
                    at: fact.at,
                    path: fact.path.clone(),
                    text: failure.describe(fact),
                };
                push_limited(&mut incident.escalations, escalation, MAX_ESCALATIONS);
                draft.is_parking = false;
            }
        }

        for action in ChildPath::new(&fact.path)
            .with_ancestors()
            .filter_map(|path| self.last_action.get(path))
        {
            if fact.at.saturating_sub(action.at) <= QUIET_TIME {
                add_action(incident, action);
            }
        }
    }

    /// Moves the last failure of a service, with its consequences, to the incident of the
    /// dependency that caused it.
    fn charge_to_dependency(&mut self, fact: &FactLine) {
        self.count_normal_exit(fact);

        let delay = if fact.marks().down_dependency.is_some() { CHECK_DELAY } else { BLAME_DELAY };
        let is_this_failure = |&from: &usize| {
            let Draft { incident, changed, .. } = &self.drafts[from];
            incident.kind == Kind::Failure
                && incident.path == fact.path
                && fact.at.saturating_sub(*changed) <= delay
        };
        let from = self.last_failure.get(&fact.path).map(|last| last.1).filter(is_this_failure);
        let into = match self.by_number.get(&fact.incident) {
            Some(&number) if Some(number) == from => self.drafts[number].last_number.1,
            number => number.copied(),
        };
        let Some(into) = self.incident_of_unhealthy(fact).or(into) else { return };

        self.affect(into, &fact.path);
        let Some(from) = from else { return };

        let draft = &mut self.drafts[from];
        self.by_number.insert(fact.incident, into);
        self.by_number.insert(draft.last_number.0, into);
        // If the failure has continued an older incident of the service, that incident stays.
        draft.is_merged = fact.at.saturating_sub(draft.incident.began) <= delay;
        draft.incident.failures = draft.incident.failures.saturating_sub(1);

        let mut moved =
            if draft.is_merged { std::mem::take(&mut draft.affected) } else { BTreeSet::new() };
        moved.insert(fact.path.clone());
        for path in moved {
            self.affect(into, &path);
            if self.down.get(&path) == Some(&from) {
                self.release(&path, fact.at, Outcome::Recovered);
                self.take_down(&path, fact.at, into);
            }
            if let Some((_, number)) = self.last_failure.get_mut(&path)
                && *number == from
            {
                *number = into;
            }
        }
    }

    /// Handles a service that is stopped because of a failure or a command.
    fn interrupted(&mut self, fact: &FactLine) {
        let Some(&number) = self.by_number.get(&fact.incident) else { return };
        self.affect(number, &fact.path);
        let is_removed =
            ChildPath::new(&fact.path).with_ancestors().any(|path| self.removed.contains(path));
        let is_given_up =
            self.last_failure.get(&fact.path).is_some_and(|last| last.0 == fact.generation);
        if !is_removed && !is_given_up && !self.down.contains_key(&fact.path) {
            self.take_down(&fact.path, fact.at, number);
        }
    }

    fn affect(&mut self, number: usize, path: &str) {
        let draft = &mut self.drafts[number];
        if draft.incident.path != path
            && !self.supervisors.contains(path)
            && !draft.affected.contains(path)
        {
            draft.affected.insert(path.to_owned());
        }
    }

    fn escalation(&mut self, fact: &FactLine) {
        let of_generation =
            self.last_failure.get(&fact.path).filter(|last| last.0 == fact.generation);
        let number = of_generation
            .map(|last| last.1)
            .or_else(|| self.by_number.get(&fact.incident).copied());
        // The last events of a tree can carry the number of its first start.
        let below = || self.down_within(&fact.path).into_iter().map(|(_, number)| number).max();
        let Some(number) = number.or_else(below) else { return };

        let Draft { incident, is_parking, .. } = &mut self.drafts[number];
        let mut text = fact.text.clone();
        if *is_parking && fact.has_kind(EventKind::Parked) {
            incident.escalations.pop();
            text = format!("restart limit exceeded: {text}");
        }
        *is_parking =
            matches!(fact.event(), EventData::LimitExceeded { then: Some(Exhausted::Park), .. });

        let escalation = Escalation { at: fact.at, path: fact.path.clone(), text };
        push_limited(&mut incident.escalations, escalation, MAX_ESCALATIONS);
    }

    /// Adds a command to the incidents that have services down at or below its path. Returns the
    /// command, unless its operator is unknown, and the last of those incidents.
    fn note_action(
        &mut self,
        fact: &FactLine,
        command: Command,
    ) -> (Option<Action>, Option<usize>) {
        let open: BTreeSet<usize> =
            self.down_within(&fact.path).into_iter().map(|(_, number)| number).collect();
        let action = action(fact, command.name());
        if let Some(action) = &action {
            for number in &open {
                add_action(&mut self.drafts[*number].incident, action);
            }
            self.last_action.insert(fact.path.clone(), action.clone());
        }
        (action, open.last().copied())
    }

    /// Adds a command to the incident that it concerns, or begins an incident with it.
    fn command(&mut self, fact: &FactLine, command: Command) {
        let (action, open) = self.note_action(fact, command);
        let interrupts = matches!(command, Command::Stop | Command::Restart);

        // A stop or restart of a supervisor also interrupts services that are not part of any
        // incident yet.
        let reaches_further = interrupts && !self.down.contains_key(&fact.path);
        let number = if let Some(open) = open
            && !reaches_further
        {
            open
        } else {
            let cause = match (command.participle(), &action) {
                (None, _) => fact.text.clone(),
                (Some(done), Some(_)) => format!("{done} {}", fact.by_whom()),
                (Some(done), None) => format!("{done} on request"),
            };
            let number = self.begin(fact, Kind::Operator, cause);
            if let Some(action) = action {
                self.drafts[number].incident.actions.push(action);
            }
            number
        };

        if interrupts && fact.incident != 0 {
            self.by_number.insert(fact.incident, number);
        } else if command == Command::Start {
            // The start of a running service has the number of that service's last incident.
            self.by_number.entry(fact.incident).or_insert(number);
        }
    }

    fn applied(&mut self, fact: &FactLine) {
        let number = self.begin(fact, Kind::Operator, fact.text.clone());
        let (name, is_plain_apply) = match fact.event() {
            EventData::Applied { cause: Some(RevisionCause::Undo), .. } => ("undo", false),
            EventData::Applied { cause: Some(RevisionCause::Rollback), .. } => ("rollback", false),
            event => ("apply", !matches!(event, EventData::Applied { pending: true, .. })),
        };
        if let Some(action) = action(fact, name) {
            self.drafts[number].incident.actions.push(action);
        }
        self.drafts[number].is_plain_apply = is_plain_apply;
        self.last_apply.insert(fact.path.clone(), number);
    }

    fn changed_by_apply(&mut self, fact: &FactLine, change: ByApply) {
        // A one-shot with `apply_first` runs before its apply is recorded, and has no incident
        // number.
        if fact.incident == 0 {
            return;
        }
        let Some(&number) = self.last_apply.get(ChildPath::new(&fact.path).tree()) else {
            return;
        };
        self.by_number.insert(fact.incident, number);
        self.affect(number, &fact.path);
        if let Some(action) = self.drafts[number].incident.actions.first().cloned() {
            for (_, open) in self.down_within(&fact.path) {
                add_action(&mut self.drafts[open].incident, &action);
            }
            self.last_action.insert(fact.path.clone(), action);
        }
        if change == ByApply::Stopped {
            self.removed.insert(fact.path.clone());
            self.give_up_on(fact);
        }
    }

    /// Returns whether events from `now` on cannot change any incident that began by `until`.
    pub(super) fn is_settled(&mut self, until: u64, now: u64) -> bool {
        let is_over =
            |draft: &Draft| draft.down == 0 && now.saturating_sub(draft.changed) > QUIET_TIME;
        while self.drafts.get(self.settled).is_some_and(is_over) {
            self.settled += 1;
        }
        self.drafts.get(self.settled).is_none_or(|draft| draft.incident.began > until)
    }

    /// Corrects the services that are down from the present state. No event says that a service
    /// will not come back, and the events of an old failure may be gone.
    pub(super) fn compare_with(&mut self, children: &[ChildState], now: u64) {
        let rows: HashMap<&str, &ChildState> =
            children.iter().map(|row| (row.path.as_str(), row)).collect();
        for (path, number) in self.down_within("") {
            let draft = &self.drafts[number];
            let is_own_failure =
                draft.incident.kind == Kind::Failure && draft.incident.path == path;
            let is_down = rows.get(path.as_str()).is_some_and(|row| match row.state {
                _ if row.schedule().is_some() => row.job_failure().is_some() || row.pid.is_some(),
                State::Up => row.failing_since().is_some() && row.awaits_first_check(),
                State::Done => false,
                State::Stopped => {
                    is_own_failure
                        || row.held.is_some()
                        || row.is_stopped_by_operator()
                        || parent(&path)
                            .and_then(|above| rows.get(above))
                            .is_some_and(|above| above.state != State::Up)
                }
                _ => true,
            });

            let may_lag = rows.get(path.as_str()).is_some_and(|row| row.state != State::Stopped);
            let is_in_doubt = may_lag && now.saturating_sub(draft.changed) < VIEW_LAG;
            if !is_down && !is_in_doubt {
                self.release(&path, draft.changed, Outcome::NotRestarted);
            }
        }

        for row in
            children.iter().filter(|row| row.kind != view::Kind::Supervisor && has_failed(row))
        {
            let since = row.since.map_or(now, |since| since.0);
            if !self.down.contains_key(&row.path) && !self.last_failure.contains_key(&row.path) {
                let cause = row.reason.clone().unwrap_or_else(|| "it has failed".to_owned());
                let fact =
                    FactLine::plain(since, 0, &row.path, 0, EventKind::Unknown, String::new());
                let number = self.begin(&fact, Kind::Failure, cause);
                self.drafts[number].incident.failures = 1;
                self.take_down(&row.path, since, number);
            }
        }
    }

    /// Returns the incidents that the query selects, oldest first.
    pub(super) fn finish(mut self, query: &Query, now: u64) -> Vec<Incident> {
        for (path, number) in self.down {
            let down = &mut self.drafts[number].incident.down;
            if down.len() < MAX_PATHS {
                down.push(path);
            }
        }

        let tops: HashSet<&str> = query.paths.iter().map(String::as_str).collect();
        let is_selected =
            |path: &String| ChildPath::new(path).with_ancestors().any(|path| tops.contains(path));

        // A command that only led to a failure, such as a signal, is listed with that failure
        // instead of on its own.
        let failures = self
            .drafts
            .iter()
            .filter(|draft| draft.incident.kind == Kind::Failure && !draft.is_merged);
        let listed_with_failure: HashSet<(u64, String)> = failures
            .flat_map(|draft| &draft.incident.actions)
            .map(|action| (action.at, action.path.clone()))
            .collect();

        let is_wanted = |draft: &Draft| {
            let incident = &draft.incident;
            // A SIGHUP from log rotation is recorded as an apply that changes nothing.
            let is_idle_apply =
                draft.is_plain_apply && draft.affected.is_empty() && incident.actions.is_empty();
            let is_repeated = incident.kind == Kind::Operator
                && draft.down == 0
                && draft.changed == incident.began
                && draft.affected.is_empty()
                // One command can set several limits, of which the failure lists only the last.
                && incident.actions.iter().all(|action| action.limit.is_none())
                && listed_with_failure.contains(&(incident.began, incident.path.clone()));

            !is_idle_apply
                && !is_repeated
                && !draft.is_merged
                && (draft.down > 0 || draft.changed >= query.since)
                && query.until.is_none_or(|until| incident.began <= until)
                && (tops.is_empty()
                    || draft.affects_all
                    || is_selected(&incident.path)
                    || draft.affected.iter().any(is_selected))
        };

        let complete = |Draft { mut incident, affected, down, changed, .. }| {
            incident.actions.stable_sort_by_key(|action| action.at);
            let ended = (down == 0).then_some(changed);
            Incident {
                ended,
                duration_ms: ended.unwrap_or(now).saturating_sub(incident.began),
                outcome: if down == 0 { incident.outcome } else { Outcome::Open },
                affected_count: affected.len(),
                affected: affected.into_iter().take(MAX_PATHS).collect(),
                ..incident
            }
        };

        let mut incidents: Vec<Incident> =
            self.drafts.into_iter().filter(is_wanted).map(complete).collect();
        incidents.stable_sort_by_key(|incident| incident.began);
        incidents
    }
}

/// Returns the command that an event records, unless its operator is unknown.
fn action(fact: &FactLine, name: &str) -> Option<Action> {
    let Who { by, text } = fact.operator().filter(|who| !who.by.is_empty())?;
    let limit = match fact.event() {
        EventData::LimitSet { key, value } => Some(format!("{key}={}", value.unwrap_or_default())),
        _ => None,
    };
    Some(Action { at: fact.at, by, action: name.to_owned(), path: fact.path.clone(), limit, text })
}

fn add_action(incident: &mut Incident, action: &Action) {
    if !incident.actions.contains(action) {
        push_limited(&mut incident.actions, action.clone(), MAX_ACTIONS);
    }
}
