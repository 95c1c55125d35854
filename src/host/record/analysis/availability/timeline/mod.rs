//! Builds a timeline for each service from events: when it was up, down, down on purpose, or
//! unknown.
//!
//! ```text
//!             ready, done, declined                    stop or exit because of a fault
//! planned ───────────────────────────► up ───────────────────────────────────────────────► down
//!    ▲  ▲                              │ ▲                       ready                       │
//!    │  └─ stopped by an operator ─────┘ └────────────────────────────────────────────────── ┤
//!    └───────────── stopped or held by an operator while it was down ────────────────────────┘
//! ```
//!
//! All consequences of one cause share an incident number, so the first event of an incident
//! decides whether its downtime is planned. Incident numbers start over in a daemon that has no
//! predecessor in the same boot.
//!
//! A service that is down because of another one follows that root cause: its downtime is planned
//! while an operator keeps the root down, and unplanned once the root has failed. A start that is
//! on the list of problems is not planned either.
//!
//! Between two daemons there is a gap. A service that is adopted after the gap was up throughout. A
//! service that has to be started again exited at an unknown time, and counts as down from the
//! start of the second daemon.

mod impairments;
pub(super) mod quiet;
mod roots;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use woodward_engine::ByApply;
use woodward_model::plan::ChildPath;

use crate::record::analysis::condition::PROBLEM_AFTER;
use crate::record::events::fact::FactLine;
use crate::record::events::kinds::EventKind;
use crate::record::events::meaning::{Command, Failure, Meaning};
use crate::record::events::typed::ProblemEntry;
use crate::record::format::{is_within, leaf};
use crate::record::state;
use crate::record::state::last_rows::LastRows;
use impairments::Impairment;
use quiet::StoredStates;

/// The availability state of a child at one moment, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Condition {
    /// It is not in the tree yet, or has been removed.
    Absent,
    /// It is up, or has completed.
    Up,
    /// It is down on purpose.
    Planned,
    /// No daemon observed it.
    Unknown,
    /// It is down because of a fault.
    Down,
}

impl Condition {
    /// Returns the name that is used in JSON.
    pub(super) fn name(self) -> &'static str {
        match self {
            Condition::Absent => "absent",
            Condition::Up => "up",
            Condition::Planned => "planned",
            Condition::Unknown => "unknown",
            Condition::Down => "down",
        }
    }
}

/// The cause of a period of downtime.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct Cause {
    /// The path at which the downtime originated. It is empty if the cause is outside the tree.
    pub(super) path: String,
    /// The cause in one clause, such as `killed by SIGKILL` or `stopped by ana`.
    pub(super) text: String,
}

/// A period in one availability state.
#[derive(Clone, Debug)]
pub(super) struct Span {
    /// The start, in milliseconds since 1970 (UTC).
    pub(super) from: u64,
    /// The end (exclusive).
    pub(super) until: u64,
    pub(super) condition: Condition,
    pub(super) cause: Arc<Cause>,
}

/// The timelines of all services.
pub struct Timelines {
    /// The time of the first event, or the end of the timelines if that is earlier.
    pub(super) begin: u64,
    /// The paths of all supervisors and services, in order of first appearance.
    pub(super) order: Vec<String>,
    /// The spans of each service. They have no gaps from the first span onwards.
    pub(super) spans: HashMap<String, Vec<Span>>,
    /// The paths of the scheduled jobs.
    pub(super) jobs: HashSet<String>,
    /// The services that have counted as up without running, because they had finished their work.
    pub(super) finished: HashSet<String>,
}

/// Builds the timelines from `facts`, oldest first, up to `now`. If `live` is set, a daemon is
/// running, so the state after the last event still applies. `rows` are those that are stored
/// beside the history.
pub fn build(facts: &[FactLine], rows: Option<&LastRows>, now: u64, live: bool) -> Timelines {
    let begin = facts.first().map_or(now, |fact| fact.at);
    let stored = StoredStates::new(rows, begin);

    let mut builder = TimelineBuilder::new(begin);
    builder.resume(&stored.quiet_at(begin), begin);
    for fact in facts.iter().filter(|fact| fact.at <= now) {
        builder.handle_event(fact);
    }
    builder.finish(&stored, now, live)
}

/// The number of recent incidents whose origins are kept even if no child's latest event belongs to
/// them.
const RECENT_INCIDENTS: u64 = 1024;

/// Turns events into timelines, one event at a time. Its size grows with the outages, and not with
/// the events.
pub(super) struct TimelineBuilder {
    begin: u64,
    /// The time of the latest event. It never decreases, even if the wall clock was set back.
    at: u64,
    order: Vec<String>,
    tracks: HashMap<String, Track>,
    /// The origin of each incident in the current numbering.
    origins: HashMap<u64, Origin>,
    held: HashMap<String, Arc<Cause>>,
    /// For each root cause, the other children that have gone down because of it. Some may be up
    /// again.
    followers: HashMap<String, HashSet<String>>,
    /// The causes of the children that were down when their tree was shut down.
    interrupted: HashMap<String, Arc<Cause>>,
    jobs: HashSet<String>,
    /// The paths with a saved stop. They stay in their tree although a new daemon has no event
    /// about them.
    saved_stops: HashSet<String>,
    /// The trees that have ended, so that their state is known without a daemon.
    ended_trees: HashSet<String>,
    gap: Option<Gap>,
    /// The boot ID of the most recent daemon.
    boot: Option<String>,
    /// The time of the first event of the current daemon.
    daemon_start: u64,
    no_cause: Arc<Cause>,
    /// The causes so far. A service in a crash loop has the same one in thousands of spans.
    causes: HashSet<Arc<Cause>>,
}

/// The timeline of one child while it is being built.
struct Track {
    spans: Vec<Span>,
    since: u64,
    condition: Condition,
    cause: Arc<Cause>,
    generation: u64,
    /// The incident of its latest event.
    incident: u64,
    /// Whether it has exited normally by itself. That is an interruption only if it is restarted.
    exited_normally: bool,
    /// Whether it has completed. Running it again is then not an interruption.
    done: bool,
    /// Whether it has ever counted as up without running.
    has_finished: bool,
    /// Whether the current daemon has recorded an event about it.
    mentioned: bool,
    /// Whether it is being removed from the tree.
    is_removed: bool,
    /// Whether its last start has neither succeeded nor ended.
    is_starting: bool,
    /// Whether it is down only because of the child that `cause` names.
    is_following: bool,
    /// Whether it counts as down only because it was down before a shutdown.
    is_presumed_down: bool,
    /// Why it is down although it is running.
    impairment: Option<Impairment>,
    supervisor: bool,
}

/// The time between the last event of one daemon and the start of the next.
#[derive(Clone, Copy)]
struct Gap {
    from: u64,
    rebooted: bool,
}

/// The cause of an incident, and whether the resulting downtime is planned.
#[derive(Clone)]
struct Origin {
    condition: Condition,
    cause: Arc<Cause>,
}

impl Track {
    fn new(since: u64, condition: Condition, cause: Arc<Cause>) -> Track {
        Track {
            spans: Vec::new(),
            since,
            condition,
            cause,
            generation: 0,
            incident: 0,
            exited_normally: false,
            done: false,
            has_finished: false,
            mentioned: true,
            is_removed: false,
            is_starting: false,
            is_following: false,
            is_presumed_down: false,
            impairment: None,
            supervisor: false,
        }
    }

    fn set(&mut self, at: u64, condition: Condition, cause: Arc<Cause>) {
        if condition == self.condition {
            return;
        }
        // If the shutdown has cured the fault, this was an ordinary start.
        if std::mem::take(&mut self.is_presumed_down)
            && at < self.since + PROBLEM_AFTER.as_millis() as u64
        {
            self.condition = Condition::Planned;
            self.cause = new_cause("", "the tree was being started");
        }

        let from = self.since;
        self.since = at.max(from);
        let before = std::mem::replace(&mut self.condition, condition);
        let because = std::mem::replace(&mut self.cause, cause);
        // An interruption counts even if it lasted less than a millisecond.
        if self.since > from || before == Condition::Down {
            self.spans.push(Span { from, until: self.since, condition: before, cause: because });
        }
    }

    /// Counts the time since a normal exit as uptime, because no restart followed.
    fn resolve_normal_exit(&mut self) {
        if std::mem::take(&mut self.exited_normally) && self.condition == Condition::Down {
            self.condition = Condition::Up;
            self.has_finished = true;
        }
    }
}

impl TimelineBuilder {
    /// Creates a builder for events that begin at `daemon_start`.
    pub(super) fn new(daemon_start: u64) -> TimelineBuilder {
        TimelineBuilder {
            begin: daemon_start,
            causes: HashSet::new(),
            at: daemon_start,
            order: Vec::new(),
            tracks: HashMap::new(),
            origins: HashMap::new(),
            held: HashMap::new(),
            followers: HashMap::new(),
            interrupted: HashMap::new(),
            jobs: HashSet::new(),
            saved_stops: HashSet::new(),
            ended_trees: HashSet::new(),
            gap: None,
            boot: None,
            daemon_start,
            no_cause: new_cause("", ""),
        }
    }

    /// Returns a copy without the spans that end before `from`.
    #[cfg(feature = "full")]
    pub(super) fn copy_from(&self, from: u64) -> TimelineBuilder {
        let copy = |(path, track): (&String, &Track)| {
            let spans =
                track.spans[track.spans.partition_point(|span| span.until < from)..].to_vec();
            (path.clone(), Track { spans, cause: track.cause.clone(), ..*track })
        };
        TimelineBuilder {
            order: self.order.clone(),
            tracks: self.tracks.iter().map(copy).collect(),
            origins: self.origins.clone(),
            held: self.held.clone(),
            followers: self.followers.clone(),
            interrupted: self.interrupted.clone(),
            jobs: self.jobs.clone(),
            saved_stops: self.saved_stops.clone(),
            ended_trees: self.ended_trees.clone(),
            boot: self.boot.clone(),
            no_cause: self.no_cause.clone(),
            causes: HashSet::new(),
            ..*self
        }
    }

    /// Adds the next event.
    pub(super) fn handle_event(&mut self, fact: &FactLine) {
        let before = self.at;
        self.at = self.at.max(fact.at);
        if fact.is_of_job() && !self.jobs.contains(&fact.path) {
            self.jobs.insert(fact.path.clone());
        }

        let meaning = fact.meaning();
        self.note_impairment(fact, meaning);
        self.note_saved_stop(fact, meaning);

        match meaning {
            Meaning::DaemonStart { follows } => self.daemon_started(before, fact, follows),
            _ if fact.path.is_empty() => {}
            Meaning::ProblemOpened(problem) => self.on_problem(fact, problem),
            Meaning::ProblemClosed { .. } => self.forget_unstarted_followers(
                fact.part::<ProblemEntry<'_>>().root.unwrap_or(&fact.path),
            ),
            Meaning::ProviderStopped => {
                self.mark_planned(&fact.path, &new_cause(&fact.path, &fact.text))
            }
            meaning if fact.incident != 0 || meaning == Meaning::Evicted => {
                self.on_change(fact, meaning)
            }
            _ => {}
        }
        self.note_lost_work(fact, meaning);

        if fact.removes_child()
            && let Some(track) = self.tracks.get_mut(&fact.path)
        {
            track.resolve_normal_exit();
            track.set(self.at, Condition::Absent, self.no_cause.clone());
            track.done = false;
            track.is_starting = false;
            track.is_following = false;
        }
    }

    fn note_saved_stop(&mut self, fact: &FactLine, meaning: Meaning<'_>) {
        if matches!(meaning, Meaning::Starting | Meaning::Changed(ByApply::Stopped)) {
            self.saved_stops.remove(&fact.path);
        } else if fact.has_kind(EventKind::Saved) || meaning == Meaning::Command(Command::Stop) {
            let cause = fact.standing(0).and_then(|standing| standing.cause);
            if matches!(cause, Some(state::Cause::Stopped { saved: true, .. })) {
                self.saved_stops.insert(fact.path.clone());
            }
        }
    }

    fn on_change(&mut self, fact: &FactLine, meaning: Meaning<'_>) {
        let path = fact.path.as_str();
        let origin = self.origin(fact, meaning);
        let is_first_mention = self.ensure_track(fact);

        match meaning {
            Meaning::Starting => self.on_starting(fact, &origin, is_first_mention),
            Meaning::Adopted => self.on_adopted(fact),
            Meaning::Ready => {
                self.mark_up(path, false);
                // A job never reports readiness, so an apply has turned this one into a service.
                self.jobs.remove(path);
                if !path.contains('/') {
                    self.remove_unmentioned(path);
                }
            }
            Meaning::Completed => self.mark_up(path, true),
            Meaning::Failure(failure) => self.on_failure(fact, failure),
            Meaning::NormalExit if fact.is_planned_exit() => {
                self.set(path, Condition::Planned, new_cause(path, &Failure::Exit.summarize(fact)));
            }
            Meaning::NormalExit => self.on_normal_exit(fact),
            Meaning::StopRequest { .. } | Meaning::Stopped => self.on_requested_stop(path, &origin),
            Meaning::Restart => {
                self.count_exit_as_fault(path);
                // A held child is never restarted automatically, so the hold must have ended.
                self.held.retain(|held, _| !is_within(path, held));
            }
            Meaning::Backoff | Meaning::GaveUp => self.count_exit_as_fault(path),
            Meaning::Blame { .. } if fact.marks().own_failure => self.count_exit_as_fault(path),
            Meaning::Blame { dependency } => self.on_blame(fact, dependency, origin),
            Meaning::AutoShutdown => {
                let cause = new_cause(path, "exited and shut its supervisor down");
                self.origins.insert(fact.incident, Origin { condition: Condition::Planned, cause });
            }
            Meaning::Command(Command::Stop) => {
                self.mark_planned(path, &new_cause(path, &describe_request(Command::Stop, fact)));
            }
            Meaning::Command(Command::Hold) => {
                let cause = new_cause(path, &describe_request(Command::Hold, fact));
                self.held.insert(path.to_owned(), cause.clone());
                self.mark_planned(path, &cause);
            }
            Meaning::Command(Command::Release) => self.release(path),
            Meaning::Changed(ByApply::Stopped) => self.mark_removed(path),
            Meaning::Evicted => self.set(path, Condition::Absent, self.no_cause.clone()),
            Meaning::TreeEnd { is_failure } => {
                self.ended_trees.insert(path.to_owned());
                if !is_failure {
                    self.interrupt_outages(path);
                    self.mark_planned(path, &new_cause(path, "the tree has ended"));
                }
            }
            _ => {}
        }
    }

    fn mark_up(&mut self, path: &str, is_done: bool) {
        let Some(track) = self.tracks.get_mut(path) else { return };
        track.set(self.at, Condition::Up, self.no_cause.clone());
        track.done = is_done;
        track.has_finished |= is_done;
        track.is_starting = false;
        track.is_following = false;
    }

    fn daemon_started(&mut self, before: u64, fact: &FactLine, follows: bool) {
        let boot = fact.boot().map(str::to_owned);
        let last = std::mem::replace(&mut self.boot, boot);
        let rebooted = last.is_some() && self.boot.is_some() && last != self.boot;
        self.gap = (!self.tracks.is_empty()).then_some(Gap { from: before, rebooted });
        self.daemon_start = self.at;
        if !follows {
            self.origins.clear();
        }
        for track in self.tracks.values_mut() {
            track.mentioned = false;
        }
    }

    /// Returns the origin of this event's incident. The first event of an incident defines it.
    fn origin(&mut self, fact: &FactLine, meaning: Meaning<'_>) -> Origin {
        // Each run of a job is an incident, so the origins of those that are over must be dropped.
        if self.origins.len() > 2 * (self.tracks.len() + RECENT_INCIDENTS as usize) {
            let latest: HashSet<u64> = self.tracks.values().map(|track| track.incident).collect();
            let newest = self.origins.keys().copied().max().unwrap_or(0);
            self.origins
                .retain(|number, _| newest - number < RECENT_INCIDENTS || latest.contains(number));
        }
        let origin = self.origins.entry(fact.incident).or_insert_with(|| {
            let (condition, text) = describe_origin(fact, meaning);
            Origin { condition, cause: shared(&mut self.causes, new_cause(&fact.path, &text)) }
        });
        origin.clone()
    }

    /// Starts a timeline at the first event about a path. Returns whether this is the current
    /// daemon's first event about that path.
    fn ensure_track(&mut self, fact: &FactLine) -> bool {
        if let Some(track) = self.tracks.get_mut(&fact.path) {
            track.incident = fact.incident;
            track.supervisor |= fact.starts_supervisor();
            return !std::mem::replace(&mut track.mentioned, true);
        }
        self.order.push(fact.path.clone());

        // A child that exits or is stopped was running before. Its start was in a history file that
        // has been deleted.
        let was_up = matches!(
            fact.event_kind(),
            EventKind::Ended | EventKind::Asked | EventKind::Sick | EventKind::DraggedAlong
        );
        let condition = if was_up { Condition::Up } else { Condition::Absent };

        let track = Track {
            generation: fact.generation,
            incident: fact.incident,
            supervisor: fact.starts_supervisor(),
            ..Track::new(self.daemon_start, condition, self.no_cause.clone())
        };
        self.tracks.insert(fact.path.clone(), track);
        true
    }

    fn on_starting(&mut self, fact: &FactLine, origin: &Origin, is_first_mention: bool) {
        let at = self.at;
        let gap = self.gap;
        if !fact.path.contains('/') {
            self.ended_trees.remove(&fact.path);
            self.continue_outages(&fact.path);
        }

        let Some(track) = self.tracks.get_mut(&fact.path) else { return };
        track.resolve_normal_exit();
        track.is_removed = false;
        track.is_starting = true;
        track.is_following = false;

        // If it had survived the gap, it would have been adopted instead of started.
        let died_in = if is_first_mention { gap } else { None };
        track.generation = fact.generation;
        match (track.condition, died_in) {
            (Condition::Up, _) if track.done => {}
            _ if track.is_presumed_down => {}
            (Condition::Up | Condition::Down, Some(gap)) if gap.rebooted => {
                track.set(gap.from, Condition::Planned, new_cause("", "the host was down"));
            }
            (Condition::Up, Some(gap)) => {
                let cause = new_cause("", "unknown: its exit was not observed");
                track.set(gap.from, Condition::Unknown, cause.clone());
                track.set(self.daemon_start, Condition::Down, cause);
            }
            (Condition::Up, None) => track.set(at, origin.condition, origin.cause.clone()),
            (Condition::Absent, _) => {
                track.set(at, Condition::Planned, new_cause(&fact.path, "was being started"));
            }
            (Condition::Down | Condition::Planned | Condition::Unknown, _) => {}
        }
    }

    fn on_adopted(&mut self, fact: &FactLine) {
        let at = self.at;
        let gap = self.gap;
        let nothing = self.no_cause.clone();
        let Some(track) = self.tracks.get_mut(&fact.path) else { return };
        match gap {
            // The generation has changed, so the previous daemon restarted it but did not record
            // that.
            Some(gap)
                if track.generation != fact.generation && track.condition == Condition::Up =>
            {
                track.set(
                    gap.from,
                    Condition::Unknown,
                    new_cause("", "unknown: its exit was not observed"),
                );
                track.set(at, Condition::Up, nothing);
            }
            _ if track.condition == Condition::Absent => track.set(at, Condition::Up, nothing),
            _ => {}
        }
        track.generation = fact.generation;
    }

    /// Returns the hold that keeps a child from being restarted.
    fn hold_on(&self, path: &str) -> Option<Arc<Cause>> {
        self.held.iter().find(|(held, _)| is_within(path, held)).map(|(_, cause)| cause.clone())
    }

    fn on_failure(&mut self, fact: &FactLine, failure: Failure) {
        self.count_exit_as_fault(&fact.path);
        match self.hold_on(&fact.path) {
            // An unhealthy service keeps running under a hold.
            Some(_) if fact.has_kind(EventKind::Sick) => {}
            Some(hold) => self.set(&fact.path, Condition::Planned, hold),
            None => self.mark_down(&fact.path, new_cause(&fact.path, &failure.summarize(fact))),
        }
    }

    fn on_normal_exit(&mut self, fact: &FactLine) {
        let hold = self.hold_on(&fact.path);
        let is_running = |track: &&mut Track| track.condition == Condition::Up && !track.done;
        let Some(track) = self.tracks.get_mut(&fact.path).filter(is_running) else { return };

        if let Some(hold) = hold {
            return track.set(self.at, Condition::Planned, hold);
        }
        track.exited_normally = true;
        self.mark_down(&fact.path, new_cause(&fact.path, &Failure::Exit.summarize(fact)));
    }

    /// Handles a stop that an operator requested, or that woodward initiated because of another
    /// event.
    fn on_requested_stop(&mut self, path: &str, origin: &Origin) {
        let Some(track) = self.tracks.get(path).filter(|track| track.condition == Condition::Up)
        else {
            return;
        };
        // A manually stopped instance ceases to exist, as does a child that was removed from the
        // tree.
        let is_stopped_instance =
            leaf(path).contains('#') && origin.condition == Condition::Planned;
        let condition = if is_stopped_instance || track.is_removed {
            Condition::Absent
        } else {
            origin.condition
        };
        self.set(path, condition, origin.cause.clone());
        self.follow(path);
    }

    /// Returns the paths at or below `path` that may have a track. Instances can be very many, and
    /// nothing is below one, so an instance needs no search.
    fn tracked_within(&self, path: &str) -> Vec<String> {
        if leaf(path).contains('#') {
            return vec![path.to_owned()];
        }
        self.tracks.keys().filter(|key| is_within(key, path)).cloned().collect()
    }

    /// Marks the children at or below `path` as removed. A running child stays up until it is asked
    /// to stop.
    fn mark_removed(&mut self, path: &str) {
        let at = self.at;
        let nothing = self.no_cause.clone();
        for below in self.tracked_within(path) {
            let Some(track) = self.tracks.get_mut(&below) else { continue };
            track.is_removed = true;
            if track.condition != Condition::Up {
                track.set(at, Condition::Absent, nothing.clone());
            }
        }
    }

    /// Marks a child as down because of a fault. If it is already down, the first cause is kept.
    fn mark_down(&mut self, path: &str, cause: Arc<Cause>) {
        let cause = shared(&mut self.causes, cause);
        let was_planned =
            self.tracks.get(path).is_some_and(|track| track.condition == Condition::Planned);
        self.set(path, Condition::Down, cause.clone());
        if was_planned {
            self.update_followers(path, Condition::Down, &cause);
        }
    }

    fn set(&mut self, path: &str, condition: Condition, cause: Arc<Cause>) {
        let at = self.at;
        if let Some(track) = self.tracks.get_mut(path) {
            track.set(at, condition, cause);
        }
    }

    /// Makes a preceding normal exit count as an interruption, because the child is supposed to
    /// keep running.
    fn count_exit_as_fault(&mut self, path: &str) {
        if let Some(track) = self.tracks.get_mut(path) {
            track.exited_normally = false;
            track.is_presumed_down = false;
        }
    }

    /// Turns the current downtime at or below `path` into planned downtime from now on.
    fn mark_planned(&mut self, path: &str, cause: &Arc<Cause>) {
        let mut roots = Vec::new();
        for below in self.tracked_within(path) {
            let Some(track) = self.tracks.get_mut(&below) else { continue };
            track.is_starting = false;
            track.is_following = false;
            track.resolve_normal_exit();
            if track.condition == Condition::Down {
                track.set(self.at, Condition::Planned, cause.clone());
                roots.push(below);
            }
        }

        for root in roots {
            self.update_followers(&root, Condition::Planned, &new_cause(&root, &cause.text));
        }
    }

    /// Called when a tree is ready. Children that its new daemon has not mentioned are no longer in
    /// the tree.
    fn remove_unmentioned(&mut self, root: &str) {
        let Some(gap) = self.gap else { return };
        let has_outage =
            self.tracks.values().any(|track| track.mentioned && track.condition == Condition::Down);

        for (path, track) in &mut self.tracks {
            let is_stopped =
                || ChildPath::new(path).with_ancestors().any(|it| self.saved_stops.contains(it));
            // A job has no event until its next run.
            let may_wait = track.is_presumed_down && (has_outage || self.jobs.contains(path));
            if !track.mentioned && !may_wait && is_within(path, root) && !is_stopped() {
                track.set(gap.from, Condition::Absent, self.no_cause.clone());
            }
        }
    }

    /// Ends the timelines at `now`. `live` is as in [`build`].
    pub(super) fn finish(mut self, stored: &StoredStates, now: u64, live: bool) -> Timelines {
        self.complete_from(stored);

        let mut spans = HashMap::new();
        let mut finished = HashSet::new();
        let supervisors: HashSet<&str> = self
            .order
            .iter()
            .filter_map(|path| path.rsplit_once('/'))
            .map(|(above, _)| above)
            .collect();
        let unseen = new_cause("", "no daemon is running");
        for (path, mut track) in std::mem::take(&mut self.tracks) {
            if track.supervisor || supervisors.contains(path.as_str()) {
                continue;
            }
            track.resolve_normal_exit();
            if track.has_finished {
                finished.insert(path.clone());
            }
            let root = ChildPath::new(&path).tree();
            let seen = live || self.ended_trees.contains(root);
            if !seen && matches!(track.condition, Condition::Up | Condition::Down) {
                track.set(self.at, Condition::Unknown, unseen.clone());
            }
            if now > track.since {
                let Track { since: from, condition, cause, .. } = track;
                track.spans.push(Span { from, until: now, condition, cause });
            }
            spans.insert(path, track.spans);
        }
        Timelines {
            begin: self.begin.min(now),
            order: self.order,
            spans,
            jobs: self.jobs,
            finished,
        }
    }
}

/// Returns the equal cause from `known`, to which a new one is added.
fn shared(known: &mut HashSet<Arc<Cause>>, cause: Arc<Cause>) -> Arc<Cause> {
    if let Some(equal) = known.get(&cause) {
        return equal.clone();
    }
    known.insert(cause.clone());
    cause
}

fn new_cause(path: &str, text: &str) -> Arc<Cause> {
    Arc::new(Cause { path: path.to_owned(), text: text.to_owned() })
}

/// Returns a clause such as `stopped by ana`.
fn describe_request(command: Command, fact: &FactLine) -> String {
    format!("{} {}", command.participle().unwrap_or(command.name()), fact.by_whom())
}

/// Returns whether the downtime of an incident is planned, and its cause, given its first event.
fn describe_origin(first: &FactLine, meaning: Meaning<'_>) -> (Condition, String) {
    let is_stop = matches!(first.event_kind(), EventKind::Asked | EventKind::Stopping);
    let planned = match meaning {
        Meaning::NormalExit if first.is_planned_exit() => {
            return (Condition::Planned, Failure::Exit.summarize(first));
        }
        Meaning::Failure(failure) => return (Condition::Down, failure.summarize(first)),
        Meaning::NormalExit => return (Condition::Down, Failure::Exit.summarize(first)),
        Meaning::ChildNotStarted | Meaning::GaveUp | Meaning::Restart => {
            return (Condition::Down, first.outcome().to_owned());
        }
        Meaning::Complication if first.has_kind(EventKind::Stuck) => {
            return (Condition::Down, first.text.clone());
        }
        Meaning::Command(command) => return (Condition::Planned, describe_request(command, first)),
        Meaning::Changed(ByApply::Started) => "started by apply",
        Meaning::Changed(ByApply::Stopped) => "stopped by apply",
        Meaning::Changed(ByApply::Restarted) => "restarted by apply",
        Meaning::Starting => "was being started",
        _ if is_stop && !first.path.contains('/') => "the tree was stopped",
        _ => "stopped as planned",
    };
    (Condition::Planned, planned.to_owned())
}
