//! Assigns events to incidents.
//!
//! Every service that is down belongs to exactly one incident, and an incident is open while it has such a service. A failure
//! continues the incident in which its service is down, or the service's own incident if that ended less than [`QUIET_TIME`]
//! ago. Any other failure begins a new incident, and so does a command that concerns nothing that is down. A failure that the
//! engine then charges to a dependency is moved to the incident of that dependency.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::Bound;

use super::{Action, Escalation, Incident, Kind, Outcome, Query, has_failed};
use crate::record::condition::{STOPPED_BY, tree_failure_cause};
use crate::record::fact::FactLine;
use crate::record::format::{from_rfc3339, is_within, parent};
use crate::record::kinds::{self, FactKind, Weight};
use crate::record::view::{self, Row, State, View};

/// How long a service must stay up until its next failure is a new incident, in milliseconds. A command that was given at
/// most this long before a failure is listed with the failure.
const QUIET_TIME: u64 = 60_000;
/// How much older than the events the view can be, in milliseconds.
const VIEW_LAG: u64 = 5000;
/// The longest time between a failure and the event that charges it to a dependency, in milliseconds.
const BLAME_DELAY: u64 = 2000;
/// The most entries in the lists of one incident.
const MAX_PATHS: usize = 100;
const MAX_ESCALATIONS: usize = 20;
const MAX_ACTIONS: usize = 50;

/// Problems of the host that last for a while: the event that reports one, and the events that end it.
const LASTING: [(&str, &[&str]); 12] = [
    ("history_lost", &["history_back"]),
    ("journal_lost", &["journal_back"]),
    ("output_lost", &["output_back"]),
    ("not_kept", &["kept_again"]),
    ("provider_lost", &["provider_back"]),
    ("node_dead", &["node_back"]),
    ("store_away", &["store_back", "cluster_joined"]),
    ("store_refused", &["store_back", "cluster_joined"]),
    ("store_older", &["cluster_joined"]),
    ("name_taken", &["cluster_joined"]),
    ("term_over", &["cluster_joined"]),
    ("group_broken", &["group_given", "group_starting"]),
];

/// An incident that later events can still change.
struct Draft {
    incident: Incident,
    /// The other services that it has affected.
    affected: BTreeSet<String>,
    /// The number of its services that are down, or 1 for a problem of the host that has not ended.
    down: usize,
    /// When a service last went down or came back.
    changed: u64,
    /// The engine's incident number of its last failure, and the draft that had this number before.
    last_number: (u64, Option<usize>),
    /// It has turned out to be part of another incident.
    is_merged: bool,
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
    host: HashMap<(String, String), usize>,
    supervisors: HashSet<String>,
    /// The paths that an apply is removing.
    removed: HashSet<String>,
    /// Whether the last event of the engine left a tree running.
    is_running: bool,
}

fn with_ancestors(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(path), |path| parent(path))
}

fn tree_of(path: &str) -> &str {
    path.split('/').next().unwrap_or(path)
}

/// Appends to a list of limited length. A full list loses its middle, because its beginning and end explain the most.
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
        let kind = fact.kind();
        if fact.generation != 0 && fact.incident != 0 {
            self.is_running = kind != FactKind::TreeEnded;
        }
        if fact.flag("supervisor") || kind == FactKind::Stopping {
            self.supervisors.insert(fact.path.clone());
        }
        match kind {
            FactKind::DaemonStarted => self.daemon_started(&fact),
            FactKind::Starting => drop(self.removed.remove(&fact.path)),
            FactKind::Ready | FactKind::Done | FactKind::Declined | FactKind::Adopted | FactKind::Rests => {
                self.release(&fact.path, fact.at, Outcome::Recovered);
            }
            FactKind::Ended => self.ended(fact),
            FactKind::Sick => self.failure(&fact),
            FactKind::StartFailed if fact.word("why") != Some("child") => self.failure(&fact),
            FactKind::Restart if fact.number("count") == Some(0) && !fact.flag("own_limit") => {
                self.command(&fact, "restart", "restarted");
            }
            FactKind::Restart | FactKind::Backoff => self.count_normal_exit(&fact),
            FactKind::LimitExceeded | FactKind::Parked => {
                self.count_normal_exit(&fact);
                self.escalation(&fact);
            }
            FactKind::Killed
            | FactKind::Stuck
            | FactKind::OutOfMemory
            | FactKind::CoreDump
            | FactKind::HookFailed
            | FactKind::BackgroundKilled => self.escalation(&fact),
            FactKind::Asked
                if parent(&fact.path).is_none() && !self.by_number.contains_key(&fact.incident) =>
            {
                self.command(&fact, "stop", "stopped");
            }
            // Only a request to a process names a signal. Tasks count as down when they have exited.
            FactKind::Asked if fact.word("signal").is_some() => self.interrupted(&fact),
            FactKind::TreeEnded if tree_failure_cause(&fact).is_some() => self.escalation(&fact),
            FactKind::TreeEnded | FactKind::GroupDown => self.give_up_on(&fact),
            FactKind::StoppedByHand => {
                self.command(&fact, "stop", "stopped");
                self.give_up_on(&fact);
            }
            FactKind::StartedByHand => self.command(&fact, "start", "started"),
            FactKind::Held => self.command(&fact, "hold", "held"),
            FactKind::Released if fact.word("by").is_some() => self.command(&fact, "release", "released"),
            FactKind::Signalled => self.command(&fact, "signal", ""),
            FactKind::Reloaded => self.command(&fact, "reload", ""),
            FactKind::ExecStarted => drop(self.note_action(&fact, "exec")),
            FactKind::ConsoleInput => drop(self.note_action(&fact, "input")),
            FactKind::Applied => self.applied(&fact),
            FactKind::StartedByApply | FactKind::RestartedByApply | FactKind::StoppedByApply => {
                self.changed_by_apply(&fact);
            }
            FactKind::JobFailed => {}
            _ if fact.blames_dependency() => self.charge_to_dependency(&fact),
            _ => self.host_event(&fact),
        }
    }

    fn begin(&mut self, fact: &FactLine, kind: Kind, cause: String) -> usize {
        let incident = Incident {
            id: format!("{}-{}", fact.at, fact.seq),
            kind,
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
        });
        self.drafts.len() - 1
    }

    /// Marks a service as down in a draft, and takes it away from any other draft.
    fn take_down(&mut self, path: &str, at: u64, number: usize) {
        self.release(path, at, Outcome::Stopped);
        self.down.insert(path.to_owned(), number);
        let draft = &mut self.drafts[number];
        (draft.down, draft.changed) = (draft.down + 1, draft.changed.max(at));
    }

    /// Ends the downtime of a service. The last service to be released decides the outcome of a failure.
    fn release(&mut self, path: &str, at: u64, outcome: Outcome) {
        let Some(number) = self.down.remove(path) else { return };
        let draft = &mut self.drafts[number];
        (draft.down, draft.changed) = (draft.down - 1, draft.changed.max(at));
        if draft.incident.kind == Kind::Failure {
            draft.incident.outcome = outcome;
        }
    }

    /// Returns the services at or below `top` that are down, with their drafts.
    fn down_within(&self, top: &str) -> Vec<(String, usize)> {
        let from = self.down.range::<str, _>((Bound::Included(top), Bound::Unbounded));
        let near = from.take_while(|(path, _)| path.starts_with(top));
        near.filter(|(path, _)| is_within(path, top)).map(|(path, number)| (path.clone(), *number)).collect()
    }

    /// Ends the failures at or below the event's path, because those services are no longer meant to run.
    fn give_up_on(&mut self, fact: &FactLine) {
        for (path, number) in self.down_within(&fact.path) {
            if self.drafts[number].incident.kind == Kind::Failure || !fact.is(FactKind::TreeEnded) {
                self.release(&path, fact.at, Outcome::Stopped);
            }
        }
    }

    fn ended(&mut self, fact: FactLine) {
        match (fact.word("reason"), fact.flag("asked")) {
            _ if self.supervisors.contains(&fact.path) => {}
            (Some("sick" | "not_ready"), _) => self.failure(&fact),
            (_, true) => self.interrupted(&fact),
            (Some("normal" | "shutdown"), false) => drop(self.normal_exits.insert(fact.path.clone(), fact)),
            _ => self.failure(&fact),
        }
    }

    /// Counts the normal exit that precedes a restart decision as a failure, since the service is meant to keep running.
    fn count_normal_exit(&mut self, decision: &FactLine) {
        let exit = self.normal_exits.remove(&decision.path);
        if let Some(exit) = exit.filter(|exit| exit.incident == decision.incident) {
            self.failure(&exit);
        }
    }

    fn failure(&mut self, fact: &FactLine) {
        let last = self.last_failure.get(&fact.path).copied();
        // One failure can have several events, such as a failed health check and the exit that follows.
        let is_counted = last.is_some_and(|(generation, _)| generation == fact.generation && generation != 0);
        let is_recent = |number: &usize| {
            let draft = &self.drafts[*number];
            is_counted
                || draft.incident.path == fact.path
                    && draft.incident.outcome != Outcome::Stopped
                    && fact.at.saturating_sub(draft.changed) <= QUIET_TIME
        };
        let open = self.down.get(&fact.path).copied();
        let open = open.filter(|number| self.drafts[*number].incident.kind == Kind::Failure);
        let number = match open.or(last.map(|(_, number)| number).filter(is_recent)) {
            Some(number) => number,
            None => self.begin(fact, Kind::Failure, describe_failure(fact)),
        };
        let before = self.by_number.insert(fact.incident, number);
        if before != Some(number) {
            self.drafts[number].last_number = (fact.incident, before);
        }
        self.last_failure.insert(fact.path.clone(), (fact.generation, number));
        if !is_counted {
            self.take_down(&fact.path, fact.at, number);
        }
        let draft = &mut self.drafts[number];
        let incident = &mut draft.incident;
        incident.failures += u32::from(!is_counted);
        let lines = fact.last_lines();
        if !lines.is_empty() {
            incident.lines = lines;
        }
        if incident.path != fact.path && !is_counted {
            draft.affected.insert(fact.path.clone());
            let other = Escalation { at: fact.at, path: fact.path.clone(), text: describe_failure(fact) };
            push_limited(&mut incident.escalations, other, MAX_ESCALATIONS);
        }
        for action in with_ancestors(&fact.path).filter_map(|path| self.last_action.get(path)) {
            if fact.at.saturating_sub(action.at) <= QUIET_TIME {
                add_action(incident, action);
            }
        }
    }

    /// Moves the last failure of a service, with its consequences, to the incident of the dependency that caused it.
    fn charge_to_dependency(&mut self, fact: &FactLine) {
        self.count_normal_exit(fact);
        let is_this_failure = |&from: &usize| {
            let Draft { incident, changed, .. } = &self.drafts[from];
            (incident.kind, &incident.path) == (Kind::Failure, &fact.path)
                && fact.at.saturating_sub(*changed) <= BLAME_DELAY
        };
        let from = self.last_failure.get(&fact.path).map(|last| last.1).filter(is_this_failure);
        let into = match self.by_number.get(&fact.incident) {
            Some(&number) if Some(number) == from => self.drafts[number].last_number.1,
            number => number.copied(),
        };
        let Some(into) = into else { return };
        self.affect(into, &fact.path);
        let Some(from) = from else { return };
        let draft = &mut self.drafts[from];
        self.by_number.extend([(fact.incident, into), (draft.last_number.0, into)]);
        // If the failure has continued an older incident of the service, that incident stays.
        draft.is_merged = fact.at.saturating_sub(draft.incident.began) <= BLAME_DELAY;
        draft.incident.failures = draft.incident.failures.saturating_sub(1);
        let mut moved = if draft.is_merged { std::mem::take(&mut draft.affected) } else { BTreeSet::new() };
        moved.insert(fact.path.clone());
        for path in moved {
            self.affect(into, &path);
            if self.down.get(&path) == Some(&from) {
                self.release(&path, fact.at, Outcome::Recovered);
                self.take_down(&path, fact.at, into);
            }
            if let Some(last) = self.last_failure.get_mut(&path).filter(|last| last.1 == from) {
                last.1 = into;
            }
        }
    }

    /// Handles a service that is stopped because of a failure or a command.
    fn interrupted(&mut self, fact: &FactLine) {
        let Some(&number) = self.by_number.get(&fact.incident) else { return };
        self.affect(number, &fact.path);
        let is_removed = with_ancestors(&fact.path).any(|path| self.removed.contains(path));
        let is_given_up = self.last_failure.get(&fact.path).is_some_and(|last| last.0 == fact.generation);
        if !is_removed && !is_given_up && !self.down.contains_key(&fact.path) {
            self.take_down(&fact.path, fact.at, number);
        }
    }

    fn affect(&mut self, number: usize, path: &str) {
        let draft = &mut self.drafts[number];
        if draft.incident.path != path && !self.supervisors.contains(path) && !draft.affected.contains(path) {
            draft.affected.insert(path.to_owned());
        }
    }

    fn escalation(&mut self, fact: &FactLine) {
        let of_generation = self.last_failure.get(&fact.path).filter(|last| last.0 == fact.generation);
        let number = of_generation.map(|last| last.1).or_else(|| self.by_number.get(&fact.incident).copied());
        // The last events of a tree can carry the number of its first start.
        let below = || self.down_within(&fact.path).into_iter().map(|(_, number)| number).max();
        if let Some(number) = number.or_else(below) {
            let escalation = Escalation { at: fact.at, path: fact.path.clone(), text: fact.text.clone() };
            push_limited(&mut self.drafts[number].incident.escalations, escalation, MAX_ESCALATIONS);
        }
    }

    /// Adds a command to the incidents that have services down at or below its path. Returns the command, unless its
    /// operator is unknown, and the last of those incidents.
    fn note_action(&mut self, fact: &FactLine, name: &str) -> (Option<Action>, Option<usize>) {
        let open: BTreeSet<usize> =
            self.down_within(&fact.path).into_iter().map(|(_, number)| number).collect();
        let action = action(fact, name);
        if let Some(action) = &action {
            open.iter().for_each(|number| add_action(&mut self.drafts[*number].incident, action));
            self.last_action.insert(fact.path.clone(), action.clone());
        }
        (action, open.last().copied())
    }

    /// Handles a command. `done` is its past participle, or empty to use the text of the event.
    fn command(&mut self, fact: &FactLine, name: &str, done: &str) {
        let (action, open) = self.note_action(fact, name);
        // A stop or restart of a supervisor also interrupts services that are not part of any incident yet.
        let reaches_further = matches!(name, "stop" | "restart") && !self.down.contains_key(&fact.path);
        let number = open.filter(|_| !reaches_further).unwrap_or_else(|| {
            let cause = match &action {
                _ if done.is_empty() => fact.text.clone(),
                Some(_) => format!("{done} {}", fact.by_whom()),
                None => format!("{done} on request"),
            };
            let number = self.begin(fact, Kind::Operator, cause);
            self.drafts[number].incident.actions.extend(action);
            number
        });
        if matches!(name, "stop" | "restart") && fact.incident != 0 {
            self.by_number.insert(fact.incident, number);
        } else if name == "start" {
            // The start of a running service has the number of that service's last incident.
            self.by_number.entry(fact.incident).or_insert(number);
        }
    }

    fn applied(&mut self, fact: &FactLine) {
        let number = self.begin(fact, Kind::Operator, fact.text.clone());
        let name =
            fact.word("cause").filter(|cause| matches!(*cause, "undo" | "rollback")).unwrap_or("apply");
        self.drafts[number].incident.actions.extend(action(fact, name));
        self.last_apply.insert(fact.path.clone(), number);
    }

    fn changed_by_apply(&mut self, fact: &FactLine) {
        // A one-shot with `apply_first` runs before its apply is recorded, and has no incident number.
        let Some(&number) = self.last_apply.get(tree_of(&fact.path)).filter(|_| fact.incident != 0) else {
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
        if fact.is(FactKind::StoppedByApply) {
            self.removed.insert(fact.path.clone());
            self.give_up_on(fact);
        }
    }

    fn daemon_started(&mut self, fact: &FactLine) {
        // A new daemon reports again whatever is still wrong with the host.
        for (_, number) in self.host.drain() {
            let draft = &mut self.drafts[number];
            if draft.down > 0 {
                (draft.down, draft.changed, draft.incident.outcome) = (0, fact.at, Outcome::Unknown);
            }
        }
        let cause = match fact.flag("follows") {
            true => "a new daemon took over, after an upgrade or a crash of woodward",
            false => "woodward started again without having been shut down, as after a power loss",
        };
        if self.is_running {
            self.begin(fact, Kind::Host, cause.to_owned());
        }
        if !fact.flag("follows") {
            // Incident and generation numbers start over.
            self.by_number.clear();
            self.last_failure.clear();
        }
    }

    fn host_event(&mut self, fact: &FactLine) {
        // A log file that works again is reported for whichever service writes first.
        let subject = match fact.kind() {
            FactKind::OutputLost | FactKind::OutputBack => "",
            _ => fact.word("about").unwrap_or(&fact.path),
        };
        for (problem, _) in LASTING.iter().filter(|(_, ends)| ends.contains(&fact.kind.as_str())) {
            if let Some(number) = self.host.remove(&((*problem).to_owned(), subject.to_owned())) {
                let draft = &mut self.drafts[number];
                (draft.down, draft.changed, draft.incident.outcome) = (0, fact.at, Outcome::Recovered);
            }
        }
        let lasts = LASTING.iter().any(|(problem, _)| *problem == fact.kind);
        let is_notable = match fact.kind() {
            // The event about the whole node names the groups.
            FactKind::TermOver => fact.path.is_empty(),
            FactKind::GroupGiven => fact.word("why") != Some("first"),
            FactKind::JobMissed | FactKind::ApplyRefused | FactKind::NodeFenced | FactKind::Maintenance => {
                true
            }
            _ => lasts || kinds::find(&fact.kind).is_some_and(|kind| kind.weight == Weight::Error),
        };
        if !is_notable {
            return;
        }
        let key = (fact.kind.clone(), subject.to_owned());
        let repeats = |draft: &Draft| {
            draft.down > 0
                || draft.incident.cause == fact.text && fact.at.saturating_sub(draft.changed) <= QUIET_TIME
        };
        match self.host.get(&key) {
            Some(&number) if repeats(&self.drafts[number]) => self.drafts[number].changed = fact.at,
            _ => {
                let kind = if fact.is(FactKind::JobMissed) { Kind::Failure } else { Kind::Host };
                let number = self.begin(fact, kind, fact.text.clone());
                // State that could not be saved for one service has no event that ends it.
                self.drafts[number].down =
                    usize::from(lasts && (fact.path.is_empty() || !fact.is(FactKind::NotKept)));
                self.host.insert(key, number);
            }
        }
    }

    /// Returns whether events from `now` on cannot change any incident that began by `until`.
    pub(super) fn is_settled(&mut self, until: u64, now: u64) -> bool {
        let is_over = |draft: &Draft| draft.down == 0 && now.saturating_sub(draft.changed) > QUIET_TIME;
        while self.drafts.get(self.settled).is_some_and(is_over) {
            self.settled += 1;
        }
        self.drafts.get(self.settled).is_none_or(|draft| draft.incident.began > until)
    }

    /// Corrects the services that are down from the present state. No event says that a service will not come back, and the
    /// events of an old failure may be gone.
    pub(super) fn compare_with(&mut self, view: &View, now: u64) {
        let rows: HashMap<&str, &Row> = view.rows().map(|row| (row.path.as_str(), row)).collect();
        for (path, number) in self.down_within("") {
            let draft = &self.drafts[number];
            let is_own_failure = draft.incident.kind == Kind::Failure && draft.incident.path == path;
            let is_down = rows.get(path.as_str()).is_some_and(|row| match row.state {
                _ if row.schedule().is_some() => row.job_failure().is_some() || row.pid.is_some(),
                State::Up | State::Done => false,
                State::Stopped => {
                    is_own_failure
                        || row.held.is_some()
                        || row.reason.as_ref().is_some_and(|reason| reason.starts_with(STOPPED_BY))
                        || parent(&path)
                            .and_then(|above| rows.get(above))
                            .is_some_and(|above| above.state != State::Up)
                }
                _ => true,
            });
            let may_lag = rows.get(path.as_str()).is_some_and(|row| row.state != State::Stopped);
            if !(is_down || may_lag && now.saturating_sub(draft.changed) < VIEW_LAG) {
                self.release(&path, draft.changed, Outcome::NotRestarted);
            }
        }
        for row in view.rows().filter(|row| row.kind != view::Kind::Supervisor && has_failed(row)) {
            let since = from_rfc3339(&row.since).unwrap_or(now);
            if !self.down.contains_key(&row.path) && !self.last_failure.contains_key(&row.path) {
                let cause = row.reason.clone().unwrap_or_else(|| "it has failed".to_owned());
                let fact = FactLine::note(since, 0, &row.path, 0, "", String::new());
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
        let is_selected = |path: &String| with_ancestors(path).any(|path| tops.contains(path));
        // A command that only led to a failure, such as a signal, is listed with that failure instead of on its own.
        let failures =
            self.drafts.iter().filter(|draft| draft.incident.kind == Kind::Failure && !draft.is_merged);
        let listed: HashSet<(u64, String)> = failures
            .flat_map(|draft| &draft.incident.actions)
            .map(|action| (action.at, action.path.clone()))
            .collect();
        let is_wanted = |draft: &Draft| {
            let incident = &draft.incident;
            // A SIGHUP from log rotation is recorded as an apply that changes nothing.
            let is_idle_apply = incident.cause.starts_with("applied:")
                && draft.affected.is_empty()
                && incident.actions.is_empty();
            let is_repeated = incident.kind == Kind::Operator
                && (draft.down, draft.changed) == (0, incident.began)
                && draft.affected.is_empty()
                && listed.contains(&(incident.began, incident.path.clone()));
            !is_idle_apply
                && !is_repeated
                && !draft.is_merged
                && (draft.down > 0 || draft.changed >= query.since)
                && query.until.is_none_or(|until| incident.began <= until)
                && (tops.is_empty() || is_selected(&incident.path) || draft.affected.iter().any(is_selected))
        };
        let complete = |Draft { mut incident, affected, down, changed, .. }| {
            incident.actions.sort_by_key(|action| action.at);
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
        let mut incidents: Vec<Incident> = self.drafts.into_iter().filter(is_wanted).map(complete).collect();
        incidents.sort_by_key(|incident| incident.began);
        incidents
    }
}

/// Returns the command that an event records, unless its operator is unknown.
fn action(fact: &FactLine, name: &str) -> Option<Action> {
    let by = fact.word("by").filter(|by| !by.is_empty())?.to_owned();
    let text = fact.word("text").map(str::to_owned);
    Some(Action { at: fact.at, by, action: name.to_owned(), path: fact.path.clone(), text })
}

fn add_action(incident: &mut Incident, action: &Action) {
    if !incident.actions.contains(action) {
        push_limited(&mut incident.actions, action.clone(), MAX_ACTIONS);
    }
}

/// Describes a failure in one clause, such as `exit 3` or `killed by SIGKILL`.
fn describe_failure(fact: &FactLine) -> String {
    let exit = fact.word("exit").unwrap_or_default();
    let is_plain_signal =
        fact.number("exit_signal").is_some() && !fact.flag("asked") && fact.word("error").is_none();
    match fact.kind() {
        FactKind::Ended if is_plain_signal && !fact.text.ends_with("operator") => format!("killed by {exit}"),
        FactKind::Ended if is_plain_signal => format!("killed by {}", fact.outcome()),
        FactKind::Ended => fact.outcome().to_owned(),
        _ => fact.text.clone(),
    }
}
