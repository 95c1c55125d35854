//! Decides which problems are open, as a pure function of conditions, events and the time in
//! milliseconds.
//!
//! A fault must last before it opens a problem, and the problem is resolved when its service works
//! again (see `record/state/proof.rs`). A problem that comes back is flapping, and must then stay
//! away much longer, unless an operator has repaired it.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use woodward_host::record::analysis::condition::{
    CRITICAL_AFTER, Certainty, Condition, PROBLEM_AFTER, ProblemKind, RowFault,
};
use woodward_host::record::analysis::problems::{OpenProblem, Severity};
use woodward_host::record::format::{is_within, range_within};
use woodward_host::record::state::{ChildState, Moment, STEADY_AFTER, Wanted};
use woodward_host::record::view::{Kind, State};
use woodward_model::plan::ChildPath;
use woodward_model::util::sort::CollectMap;

use super::finding::{Finding, Survey};

/// How long a failure must last. Most incidents are over by then.
pub(super) const FAILED_FOR: u64 = 3_000;
/// How long a service must be degraded without interruption.
pub(super) const DEGRADED_FOR: u64 = PROBLEM_AFTER.as_millis() as u64;
/// How long a service must be degraded in total, if it keeps recovering in between.
const DEGRADED_IN_TOTAL: u64 = CRITICAL_AFTER.as_millis() as u64;
/// How long a fault must stay away before its problem is resolved.
const CALM_FOR: u64 = STEADY_AFTER.as_millis() as u64;
/// Faults that are closer together than this belong together.
pub(super) const FLAP_WINDOW: u64 = 600_000;
/// A problem that comes back within this time after it was resolved is flapping.
const MEMORY: u64 = 3_600_000;
/// The number of crashes within [`FLAP_WINDOW`] that make a crash loop.
const LOOP_CRASHES: usize = 3;
/// The number of crashes that make a crash loop if each is within [`FLAP_WINDOW`] of the one
/// before.
const SLOW_LOOP_CRASHES: usize = 5;
/// The time that another node gets to announce a problem of the cluster.
const ANNOUNCED_WITHIN: u64 = 20_000;
/// Starts the key of a single event. Such keys sort before all others, in the order of their
/// events.
const EVENT_KEY: &str = "!";
/// How long an event that no condition shows counts as a fault.
const EVENT_LASTS: u64 = 60_000;

/// What identifies a problem for a receiver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Label {
    /// The kind with which the problem has opened.
    pub kind: ProblemKind,
    /// Another kind that it has taken on with a new severity, or when woodward gave up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub later_kind: Option<ProblemKind>,
    #[serde(with = "StoredSeverity")]
    pub severity: Severity,
}

/// The stored names of the severities are capitalized, unlike those in the API.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Severity")]
enum StoredSeverity {
    Info,
    Warning,
    Critical,
}

impl Label {
    pub(super) fn of(fault: &RowFault) -> Label {
        let severity = if fault.is_failure { Severity::Critical } else { Severity::Warning };
        Label { kind: fault.kind.clone(), later_kind: None, severity }
    }

    pub(super) fn current_kind(&self) -> &ProblemKind {
        self.later_kind.as_ref().unwrap_or(&self.kind)
    }
}

/// How far a problem has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Phase {
    Active,
    /// The service is down because of another problem, which is reported instead.
    Covered,
    /// The fault is gone, but not for long enough.
    Recovering,
    /// The problem was resolved at this time and in this condition, which is `None` for a removed
    /// service.
    Resolved(u64, Option<Condition>),
}

/// A problem of one service, of one supervisor, of the host or of the cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Problem {
    /// The fault as it was last seen.
    pub fault: Finding,
    pub label: Label,
    /// The headline of the fault that has opened it, which applies while the fault has another
    /// kind.
    #[serde(default)]
    name: Option<String>,
    pub phase: Phase,
    /// The time of the first sign of trouble.
    pub since: u64,
    pub opened: u64,
    /// The number of failed runs since the first sign.
    pub failures: u32,
    /// The paths that it has kept down earlier. A service that waits for it is up for a moment at
    /// each try.
    #[serde(skip)]
    pub affected_before: BTreeSet<String>,
    /// The services that were stopped for its failure, if only they keep the problem active.
    #[serde(skip)]
    left_down: Option<Box<RowFault>>,
    /// Earlier releases cannot read a stored problem without this time.
    last_active: u64,
    last_critical: u64,
    calm_since: Option<u64>,
    is_flapping: bool,
    /// Whether the service has been well since the problem opened. An attempt to start does not
    /// count.
    #[serde(default)]
    was_calm: bool,
    /// Whether the problem is still open only because it is flapping.
    #[serde(default)]
    has_stayed_away: bool,
    /// When the fault last came back after an absence of at least [`FLAP_WINDOW`].
    #[serde(default)]
    returned: Option<u64>,
    /// The uptime that an earlier daemon has required of the service. The rows forget it at a
    /// reboot.
    #[serde(default)]
    inherited_uptime: u64,
    /// Whether an operator has started or changed the service since it last failed.
    #[serde(default)]
    is_repaired: bool,
    /// Whether this is a single event, such as a failover. It counts as resolved from the start.
    #[serde(default)]
    pub is_event: bool,
    /// The latest condition of the service without the fault.
    #[serde(default)]
    condition: Option<Condition>,
    /// Whether the fault is gone only because the service's failover group gave up on this node.
    #[serde(default)]
    pub has_group_given_up: bool,
    /// Whether another node has the service's failover group, so that it does not run here.
    #[serde(default)]
    pub is_elsewhere: bool,
    /// Whether the fault is gone only because the service is held.
    #[serde(default)]
    pub is_held: bool,
    /// What became of a dependency, if the fault is gone only because that keeps the service down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    planned_outage: Option<String>,
    /// Whether this is a warning that another node has had the time to announce. A critical
    /// problem is taken over instead, because it needs reminders.
    #[serde(default)]
    pub was_announced_elsewhere: bool,
}

impl Problem {
    fn new(now: u64, since: u64, fault: Finding) -> Problem {
        Problem {
            label: Label::of(&fault),
            name: Some(fault.summary()),
            fault,
            phase: Phase::Active,
            since,
            opened: now,
            failures: 0,
            affected_before: BTreeSet::new(),
            left_down: None,
            last_active: now,
            last_critical: now,
            calm_since: None,
            is_flapping: false,
            was_calm: false,
            has_stayed_away: false,
            returned: None,
            inherited_uptime: 0,
            is_repaired: false,
            is_event: false,
            condition: None,
            has_group_given_up: false,
            is_elsewhere: false,
            is_held: false,
            planned_outage: None,
            was_announced_elsewhere: false,
        }
    }

    /// Returns when and in which condition a problem has ended. A single event has no end.
    pub(super) fn resolution(&self) -> Option<(u64, Option<Condition>)> {
        match self.phase {
            Phase::Resolved(at, condition) if !self.is_event => Some((at, condition)),
            _ => None,
        }
    }

    /// Returns the headline, which does not claim a fault that is gone.
    pub(super) fn summary(&self) -> String {
        if let Some(siblings) = &self.left_down {
            let failed = siblings.stopped_for.as_ref().unwrap_or(&self.fault.culprit);
            return format!("{} is still down after the failure of {failed}", siblings.path);
        }

        match self.phase {
            Phase::Recovering if self.fault.path.is_empty() => {
                format!("Recovering from: {}", self.fault.summary())
            }
            Phase::Recovering => match self.condition {
                _ if self.is_held => format!("{} is held", self.fault.path),
                Some(Condition::Starting) => format!("{} is not up yet", self.fault.path),
                Some(Condition::Stopped) if !self.is_elsewhere => self
                    .describe_planned_outage()
                    .unwrap_or_else(|| format!("{} is stopped", self.fault.path)),
                _ => format!("{} is recovering", self.fault.path),
            },
            _ => self.name(),
        }
    }

    /// Returns the headline of a problem that the planned outage of a dependency has ended.
    pub(super) fn describe_planned_outage(&self) -> Option<String> {
        Some(format!("{} stays down because {}", self.fault.path, self.planned_outage.as_ref()?))
    }

    /// Returns the headline that the problem keeps until woodward gives up.
    pub(super) fn name(&self) -> String {
        match &self.name {
            Some(name) if self.fault.kind != self.label.kind && !self.fault.kind.is_give_up() => {
                name.clone()
            }
            _ => self.fault.summary(),
        }
    }

    /// Returns the entry for the list of problems. `since` is in milliseconds since 1970.
    pub(super) fn entry(&self, since: u64) -> OpenProblem {
        let mut entry = self.fault.entry(since);
        // The command that restores the files would now undo the deploy that has fixed them.
        if self.phase == Phase::Recovering && self.fault.kind == ProblemKind::FailedRelease {
            entry.next_step = "woodward revisions".to_owned();
        }
        if let Some(siblings) = &self.left_down {
            entry.cause = format!("{} is not back. {}", siblings.path, siblings.cause);
            entry.affected =
                std::iter::once(&siblings.path).chain(&siblings.affected).cloned().collect();
            entry.still_running.clear();
            entry.next_step.clone_from(&siblings.next_step);
        }

        OpenProblem {
            kind: self.label.current_kind().clone(),
            severity: self.label.severity,
            summary: self.summary(),
            failures: self.failures,
            recovering: self.phase == Phase::Recovering,
            ..entry
        }
    }

    /// Returns the time from which the problem's age counts. Alerts always use the first sign.
    pub(super) fn latest_start(&self) -> u64 {
        self.returned.unwrap_or(self.since)
    }

    pub(super) fn is_open(&self) -> bool {
        !matches!(self.phase, Phase::Resolved(..))
    }

    pub(super) fn is_delegated(&self) -> bool {
        self.fault.cluster.as_ref().is_some_and(|details| details.is_delegated)
    }

    fn see(&mut self, now: u64, fault: &Finding) {
        // Without a restart of the daemon, such a long absence would have resolved the problem.
        if self.has_stayed_away && now >= self.last_active + FLAP_WINDOW {
            self.returned = Some(now);
        }
        self.has_stayed_away = false;
        self.is_flapping |= self.was_calm;
        self.is_repaired &= self.phase != Phase::Recovering;
        self.phase = Phase::Active;
        self.left_down = None;
        self.last_active = now;
        self.calm_since = None;

        if fault.is_failure {
            self.last_critical = now;
        }
        let Label { kind, severity, .. } = Label::of(fault);
        let has_eased = severity < self.label.severity && now >= self.last_critical + FLAP_WINDOW;
        if kind == ProblemKind::TreeEnded {
            // The daemon may exit with its tree, and could then not renew an alert of the first
            // kind.
            self.label = Label::of(fault);
        } else if severity > self.label.severity
            || has_eased
            || fault.is_failure && kind.is_give_up()
        {
            self.label.severity = severity;
            self.label.later_kind = (kind != self.label.kind).then_some(kind);
        }

        // The name must not go on blaming an earlier revision.
        if fault.needs_rollback || self.fault.needs_rollback {
            self.name = Some(fault.summary());
        }

        self.was_announced_elsewhere |=
            self.is_delegated() && !fault.is_failure && now >= self.opened + ANNOUNCED_WITHIN;
        if fault.uptime_needed >= self.inherited_uptime
            && (fault.needs_work || !self.fault.needs_work)
        {
            self.inherited_uptime = 0;
        }
        if fault.affected != self.fault.affected {
            self.affected_before.extend(self.fault.affected.iter().cloned());
        }

        let needs_work = fault.needs_work
            || self.fault.needs_work && (self.inherited_uptime > 0 || fault.uptime_needed == 0);
        // A fault that only events report does not know the uptime.
        let uptime_needed =
            if fault.uptime_needed == 0 { self.fault.uptime_needed } else { fault.uptime_needed };
        // The line about the full disk may have scrolled away, or the disk has room again.
        let lacks_space = self.fault.lacks_space || fault.lacks_space;
        self.fault.clone_from(fault);
        self.fault.fault.lacks_space = lacks_space;
        self.fault.fault.uptime_needed = uptime_needed;
        self.fault.fault.needs_work = needs_work;
    }

    /// Returns whether the root cause has yet to show that it works.
    fn doubts(&self, culprit: &ChildState, now: Moment) -> bool {
        let inherited = Duration::from_millis(self.inherited_uptime);

        match culprit.state {
            _ if culprit.kind == Kind::Supervisor => false,
            _ if culprit.job.is_some() => {
                culprit.job_failure().is_some() || culprit.job_miss().is_some()
            }
            State::Up => {
                !culprit.works(now) || !culprit.has_lasted(inherited, self.fault.needs_work, now)
            }
            // A parked service has a problem of its own.
            State::Parked => false,
            _ => culprit.wanted == Wanted::Running,
        }
    }

    /// Continues without a fault of its own, while services that were stopped for the failure are
    /// held back.
    fn await_siblings(&mut self, now: u64, siblings: &RowFault) {
        self.phase = Phase::Active;
        self.left_down = Some(Box::new(siblings.clone()));
        self.last_active = now;
        self.calm_since = None;

        if siblings.is_failure {
            self.label.severity = Severity::Critical;
            self.last_critical = now;
        }
    }

    /// Continues without a fault of its own. `is_covered` is set if another problem accounts for
    /// its fault, and `is_in_doubt` if the service has yet to show that it works.
    fn miss(
        &mut self,
        now: u64,
        condition: Option<Condition>,
        is_covered: bool,
        is_in_doubt: bool,
    ) {
        self.left_down = None;
        if condition == Some(Condition::Unknown) {
            self.calm_since = None;
            return;
        }
        // Only the result of a run says anything about a job.
        let is_of_job = matches!(
            self.fault.kind,
            ProblemKind::JobFailed | ProblemKind::JobMissed | ProblemKind::JobSkipped
        );
        if is_of_job && condition == Some(Condition::Starting) && !is_covered {
            return;
        }

        self.condition = condition;
        let is_covered = is_covered || condition == Some(Condition::Failed);
        self.phase = if is_covered { Phase::Covered } else { Phase::Recovering };
        let is_calm = match condition {
            _ if is_covered => false,
            None | Some(Condition::Healthy | Condition::Stopped) => true,
            Some(Condition::Degraded) => !is_in_doubt,
            Some(_) => false,
        };
        if is_calm {
            self.calm_since.get_or_insert(now);
        } else {
            self.calm_since = None;
        }

        let may_return = matches!(condition, Some(Condition::Healthy | Condition::Degraded))
            || self.fault.path.is_empty();
        if may_return && is_in_doubt {
            return;
        }
        self.was_calm |= is_calm;
        self.has_stayed_away |= self.calm_since.is_some_and(|since| now >= since + CALM_FOR);

        // Each outage of a cluster matters, so the next one must not pass as part of the last.
        let must_stay_away =
            may_return && self.is_flapping && !self.is_repaired && self.fault.cluster.is_none();
        let needed = if must_stay_away { FLAP_WINDOW } else { CALM_FOR };
        if let Some(since) = self.calm_since
            && now >= since + needed
        {
            self.phase = Phase::Resolved(since, condition);
        }
    }
}

/// The recent signs of trouble at one path, which may not amount to a problem.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Signs {
    first: u64,
    last: u64,
    first_critical: Option<u64>,
    active_since: Option<u64>,
    active_in_total: u64,
    failures: u32,
    /// The times of the last crashes that led to a restart.
    crashes: Vec<u64>,
    /// A fault that an event has reported, and when it expires.
    reported: Option<(Finding, u64)>,
    /// Since when the service has been well, while it has no open problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    well_since: Option<u64>,
    /// The latest trouble, if the service had recovered from the earlier signs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    relapse: Option<Relapse>,
}

/// Trouble that began after a recovery.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Relapse {
    at: u64,
    earlier_failures: u32,
}

impl Signs {
    /// Returns the start and the number of failures of the problem that `fault` would open. Signs
    /// from before a recovery count only if the problem is that they recur.
    fn extent(&self, fault: &Finding) -> (u64, u32) {
        let is_loop = |fault: &Finding| fault.kind == ProblemKind::CrashLoop;
        let recurs = is_loop(fault)
            || self.reported.as_ref().is_some_and(|(reported, _)| is_loop(reported))
            || !fault.is_failure && self.active_in_total >= DEGRADED_IN_TOTAL;

        match self.relapse {
            Some(Relapse { at, earlier_failures }) if !recurs => {
                (at.max(self.first), self.failures.saturating_sub(earlier_failures))
            }
            _ => (self.first, self.failures),
        }
    }

    /// Returns when the current run will have outlived those between the crashes. The rows do not
    /// know about the restarts of supervisors, or about those that are no failures.
    fn outlived_at(&self) -> u64 {
        let longest =
            self.crashes.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).max().unwrap_or(0);
        self.crashes.last().map_or(0, |last| last + (2 * longest).clamp(CALM_FOR, FLAP_WINDOW))
    }
}

/// The problems of one daemon.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Tracker {
    /// The open and the recently resolved problems, by [`Finding::key`].
    pub problems: BTreeMap<String, Problem>,
    signs: BTreeMap<String, Signs>,
    /// The failures that are listed already, but have not lasted long enough to be announced.
    #[serde(skip)]
    pub unconfirmed: Vec<Problem>,
}

impl Tracker {
    /// Returns whether the next survey needs the condition of `path`.
    pub(super) fn follows(&self, path: &str) -> bool {
        self.signs.contains_key(path)
    }

    /// Returns whether a problem may be about to open or to be resolved.
    pub(super) fn is_changing(&self) -> bool {
        self.signs.iter().any(|(key, signs)| {
            match self.problems.get(key).filter(|problem| problem.is_open()) {
                Some(problem) => problem.calm_since.is_some(),
                None => signs.active_since.is_some(),
            }
        })
    }

    /// Returns whether a fault has been seen that may be about to open a problem.
    pub(super) fn expects_problem(&self) -> bool {
        self.signs.iter().any(|(key, signs)| signs.active_since.is_some() && !self.is_open(key))
    }

    /// Returns when the oldest signs of trouble stop counting, if there are any.
    pub(super) fn next_expiry(&self) -> Option<u64> {
        self.signs.values().map(|signs| signs.last + FLAP_WINDOW).min()
    }

    /// Returns whether a problem is open at `path`.
    pub(super) fn is_open(&self, path: &str) -> bool {
        self.problems.get(path).is_some_and(Problem::is_open)
    }

    /// Returns the paths at and below `top` that have a fault, or have not outlived their crashes
    /// yet.
    pub(super) fn troubled_within(&self, top: &str, now: u64) -> Vec<String> {
        let below = range_within(&self.signs, top).filter(|(key, _)| is_within(key, top));
        let troubled = below.filter(|(key, signs)| {
            let problem = self.problems.get(*key);
            signs.active_since.is_some()
                || signs.crashes.len() > 1 && now < signs.outlived_at()
                || problem.is_some_and(|problem| problem.is_open() && problem.calm_since.is_none())
        });

        troubled.map(|(key, _)| key.clone()).collect()
    }

    /// Returns whether the trouble at `path` includes a failed run or an outage. Otherwise the
    /// service is only degraded.
    pub(super) fn has_failed(&self, path: &str) -> bool {
        let problem = self.problems.get(path).filter(|problem| problem.is_open());

        self.signs.get(path).is_some_and(|signs| signs.failures > 0)
            || problem.is_some_and(|it| it.fault.is_failure || it.fault.kind == ProblemKind::Down)
    }

    /// Returns the single events with their keys, oldest first.
    pub(super) fn events(&self) -> impl Iterator<Item = (&String, &Problem)> {
        self.problems.iter().take_while(|(_, problem)| problem.is_event)
    }

    /// Adds a single event, and returns its key.
    pub(super) fn add_event(&mut self, now: u64, event: Finding) -> String {
        let earlier = self.events().filter(|(_, event)| event.opened == now).count();
        let key = format!("{EVENT_KEY}{now:015}.{earlier:04}");

        let problem = Problem {
            phase: Phase::Resolved(now, None),
            is_event: true,
            ..Problem::new(now, now, event)
        };
        self.problems.insert(key.clone(), problem);

        key
    }

    fn signs(&mut self, now: u64, key: String) -> &mut Signs {
        let signs =
            self.signs.entry(key).or_insert_with(|| Signs { first: now, ..Signs::default() });
        if let Some(since) = signs.well_since.take()
            && now >= since + CALM_FOR
        {
            signs.relapse = Some(Relapse { at: now, earlier_failures: signs.failures });
        }
        signs.last = now;
        signs
    }

    /// Counts a run that has failed.
    pub(super) fn note_failure(&mut self, now: u64, path: &str) {
        let signs = self.signs(now, path.to_owned());
        signs.failures = signs.failures.saturating_add(1);

        if let Some(problem) = self.problems.get_mut(path) {
            problem.is_repaired = false;
        }
    }

    /// Notes an unplanned restart. A restart limit with a short period never notices a slow crash
    /// loop.
    pub(super) fn note_crash(&mut self, now: u64, fault: Finding) {
        let signs = self.signs(now, fault.key());
        let crashes = &mut signs.crashes;
        if crashes.last().is_some_and(|at| now >= at + FLAP_WINDOW) {
            crashes.clear();
        }
        crashes.push(now);
        crashes.drain(..crashes.len().saturating_sub(SLOW_LOOP_CRASHES));

        let recent = crashes.iter().filter(|at| now < *at + FLAP_WINDOW).count();
        if recent >= LOOP_CRASHES || crashes.len() == SLOW_LOOP_CRASHES {
            signs.reported = Some((fault, signs.outlived_at().min(now + EVENT_LASTS)));
        }
    }

    /// Takes back the latest crashes of a service, because a dependency has turned out to be down.
    pub(super) fn note_excuse(&mut self, now: u64, path: &str) {
        if let Some(signs) = self.signs.get_mut(path) {
            signs.crashes.retain(|at| now >= at + CALM_FOR);
            signs.reported.take_if(|(fault, _)| fault.kind == ProblemKind::CrashLoop);
        }
    }

    /// Notes an event that needs attention although it may leave no trace in the conditions.
    pub(super) fn note_event(&mut self, now: u64, fault: Finding) {
        let signs = self.signs(now, fault.key());
        signs.reported = Some((fault, now + EVENT_LASTS));
    }

    /// Notes that an operator has started, restarted or changed what is at and below `path`. Its
    /// problems then end without a long wait, so that the next failure is news again.
    pub(super) fn note_repair(&mut self, path: &str) {
        let below = range_within(&self.problems, path)
            .map(|(key, _)| key.as_str())
            .filter(|key| is_within(key, path));
        let is_rooted_here = |key: &&str| {
            self.problems.get(*key).is_some_and(|it| is_within(&it.fault.culprit, path))
        };
        let keys: Vec<String> = below
            .chain(ChildPath::new(path).ancestors().filter(is_rooted_here))
            .map(str::to_owned)
            .collect();

        for key in keys {
            if let Some(problem) = self.problems.get_mut(&key)
                && let Some(signs) = self.signs.get_mut(&key)
            {
                problem.is_repaired = true;
                signs.crashes.clear();
                signs.reported = None;
            }
        }
    }

    /// Prepares stored problems for a new daemon. Nothing is known about the time in which no
    /// daemon ran.
    pub(super) fn resume(&mut self, now: u64) {
        for problem in self.problems.values_mut() {
            problem.calm_since = None;
            // After a boot, an outage needs minutes to become critical again, which must not be
            // news.
            problem.last_critical = now;
            problem.inherited_uptime = problem.inherited_uptime.max(problem.fault.uptime_needed);
        }
        for signs in self.signs.values_mut() {
            signs.active_since = None;
        }
    }

    /// Adds to a survey whether the root causes of the open problems work again. `row` finds a
    /// child's record.
    pub(super) fn add_proofs<'a>(
        &self,
        survey: &mut Survey,
        row: impl Fn(&str) -> Option<Cow<'a, ChildState>>,
        now: Moment,
    ) {
        for (key, problem) in self.problems.iter().filter(|(_, problem)| problem.is_open()) {
            let Some(culprit) = row(&problem.fault.culprit) else { continue };
            let was_healthy =
                problem.calm_since.is_some() && problem.condition == Some(Condition::Healthy);

            if problem.doubts(&culprit, now) {
                survey.unproven.insert(culprit.path.clone());
            } else if let Some(condition @ Condition::Starting) = survey.conditions.get_mut(key)
                && was_healthy
            {
                // The start of a job is not a fault, neither of the job nor of its supervisors.
                *condition = Condition::Healthy;
            }
        }
    }

    /// Returns the faults of a survey by key, together with those that events have reported. It
    /// leaves out the stopped siblings, which usually have no problem of their own.
    fn merge_reported(&mut self, now: u64, survey: &Survey) -> BTreeMap<String, Finding> {
        let own = survey.faults.iter().filter(|fault| fault.stopped_for.is_none());
        let mut faults: BTreeMap<String, Finding> =
            own.map(|fault| (fault.key(), fault.clone())).collect_map();

        for (key, signs) in &mut self.signs {
            if survey.conditions.get(key).is_some_and(|condition| condition.stays_down()) {
                signs.crashes.clear();
                signs.reported = None;
            }
            signs.reported.take_if(|(_, until)| now >= *until);

            // The time between the restarts of hung runs is mostly the hang, which no run has to
            // outlive.
            let has_shown_work = self.problems.get(key).is_some_and(|problem| {
                problem.is_open()
                    && problem.fault.needs_work
                    && !survey.unproven.contains(&problem.fault.culprit)
            });
            if has_shown_work && survey.conditions.get(key) == Some(&Condition::Healthy) {
                signs.crashes.clear();
                signs.reported.take_if(|(fault, _)| fault.kind == ProblemKind::CrashLoop);
            }

            if let Some((reported, _)) = &signs.reported {
                let found = faults.entry(key.clone()).or_insert_with(|| reported.clone());
                found.fault.is_failure |= reported.is_failure;
            }
        }

        faults
    }

    /// Returns the supervisors whose restarts are explained by a service below them that keeps
    /// failing.
    fn explained_supervisors(&self, faults: &BTreeMap<String, Finding>) -> HashSet<String> {
        let failing = faults
            .values()
            .filter(|fault| matches!(fault.kind, ProblemKind::CrashLoop | ProblemKind::Down));
        let is_reported =
            |path: &str| self.signs.get(path).is_some_and(|signs| signs.reported.is_some());
        let lasting = failing.filter(|fault| self.is_open(&fault.path) || is_reported(&fault.path));

        lasting
            .flat_map(|fault| ChildPath::new(&fault.path).ancestors())
            .map(str::to_owned)
            .collect()
    }

    /// Returns whether a fault is part of another problem: a supervisor's restarts that are
    /// `explained`, or the failures of a service during the retries of a supervisor that has
    /// failed.
    fn is_covered(&self, fault: &RowFault, explained: &HashSet<String>) -> bool {
        let above =
            ChildPath::new(&fault.path).ancestors().filter_map(|path| self.problems.get(path));
        let mut failed = above
            .filter(|problem| problem.is_open() && problem.label.severity == Severity::Critical);

        match fault.kind {
            ProblemKind::CrashLoop => explained.contains(&fault.path) || failed.next().is_some(),
            ProblemKind::Down => failed.any(|problem| problem.fault.culprit == fault.path),
            _ => false,
        }
    }

    /// Opens, updates and resolves problems. With `is_last`, the daemon is exiting and cannot wait
    /// to see what lasts.
    pub(super) fn observe(&mut self, now: u64, survey: &Survey, is_last: bool) {
        let mut faults = self.merge_reported(now, survey);
        let awaited = self.assign_siblings(survey, &mut faults);
        let explained = self.explained_supervisors(&faults);
        let affected: HashSet<&String> =
            faults.values().flat_map(|fault| &fault.affected).collect();
        self.unconfirmed.clear();
        // A shutdown neither opens nor resolves the problem of a row. The next daemon continues
        // with it.
        let is_frozen = |key: &str, fault: &Finding| survey.is_shutting_down && key == fault.path;

        // A supervisor sorts before its children, so its problem is open when they are looked at.
        for (key, fault) in &faults {
            if is_frozen(key, fault) && fault.kind != ProblemKind::TreeEnded {
                continue;
            }
            if !self.is_covered(fault, &explained) {
                self.see(now, key, fault, is_last);
            } else if let Some(problem) = self.problems.get_mut(key)
                && problem.is_open()
            {
                problem.miss(now, None, true, false);
            }
        }

        for (key, signs) in &mut self.signs {
            let is_gone = !faults.contains_key(key);
            if is_gone {
                signs.active_since = None;
            }
            let Some(problem) = self.problems.get_mut(key).filter(|problem| problem.is_open())
            else {
                let is_well = matches!(
                    survey.conditions.get(key),
                    None | Some(Condition::Healthy | Condition::Stopped)
                );
                if is_gone && is_well {
                    signs.well_since.get_or_insert(now);
                } else {
                    signs.well_since = None;
                }
                continue;
            };
            problem.failures = signs.failures;
            signs.last = now;
            if is_gone && !is_last && !is_frozen(key, &problem.fault) {
                let is_covered = affected.contains(key)
                    || problem.label.kind == ProblemKind::CrashLoop && explained.contains(key);
                problem.has_group_given_up =
                    survey.given_up.iter().any(|group| is_within(key, group));
                problem.is_elsewhere = survey.elsewhere.iter().any(|group| is_within(key, group));
                problem.is_held = survey.is_held(key);
                problem.planned_outage = survey.planned_outage_behind(key);
                let is_looping = problem.fault.kind == ProblemKind::CrashLoop
                    || problem.label.kind == ProblemKind::CrashLoop;
                let is_in_doubt = survey.unproven.contains(&problem.fault.culprit)
                    || is_looping && now < signs.outlived_at();
                let condition = survey.condition_after(&problem.fault);

                match awaited.get(key) {
                    Some(siblings) if !is_covered && siblings.certainty == Certainty::Tentative => {
                        problem.calm_since = None;
                        problem.miss(now, condition, false, true);
                    }
                    Some(siblings) if !is_covered => problem.await_siblings(now, siblings),
                    _ => problem.miss(now, condition, is_covered, is_in_doubt),
                }
            }
        }

        self.signs.retain(|key, signs| {
            let is_over = |problem: &Problem| !problem.is_open() && problem.since == signs.first;
            now < signs.last + FLAP_WINDOW && !self.problems.get(key).is_some_and(is_over)
        });
    }

    fn see(&mut self, now: u64, key: &str, fault: &Finding, is_last: bool) {
        let is_open = self.is_open(key);
        let before = self
            .signs
            .get(key)
            .filter(|signs| signs.active_since.is_some())
            .map(|signs| signs.last);
        let signs = self.signs(now, key.to_owned());
        signs.active_in_total += now.saturating_sub(before.unwrap_or(now));
        let active_since = *signs.active_since.get_or_insert(now);

        let lasts = if let Some(wait) = fault.opens_after {
            // Every start of a node has such a fault for a moment, which says nothing about a later
            // one.
            if !is_open {
                signs.first = active_since;
            }
            now >= active_since + wait || is_last && wait <= FAILED_FOR
        } else if fault.certainty == Certainty::Lasting {
            if !is_open {
                let began = now.saturating_sub(fault.lasted);
                signs.first = signs.first.min(began);
                if let Some(relapse) = &mut signs.relapse {
                    relapse.at = relapse.at.min(began);
                }
            }
            true
        } else if fault.is_failure {
            let first = *signs.first_critical.get_or_insert(now);
            is_last || now >= first + FAILED_FOR
        } else if signs.reported.is_some()
            || fault.path.is_empty()
            || fault.kind == ProblemKind::JobMissed
        {
            is_last || now >= active_since + FAILED_FOR
        } else if fault.certainty == Certainty::Tentative {
            signs.first < active_since && signs.active_in_total >= DEGRADED_IN_TOTAL
        } else {
            now >= active_since + DEGRADED_FOR || signs.active_in_total >= DEGRADED_IN_TOTAL
        };

        let (since, failures) = signs.extent(fault);
        if lasts && !is_open {
            signs.first = since;
            signs.failures = failures;
            signs.relapse = None;
        }

        let new = Problem { failures, ..Problem::new(now, since, fault.clone()) };
        match self.problems.get_mut(key) {
            Some(problem) if is_open => problem.see(now, fault),
            earlier if lasts => {
                let is_flapping =
                    earlier.and_then(|it| it.resolution()).is_some_and(|(at, _)| now < at + MEMORY);
                self.problems.insert(key.to_owned(), Problem { is_flapping, ..new });
            }
            _ if fault.is_failure && fault.opens_after.is_none() => self.unconfirmed.push(new),
            _ => {}
        }
    }

    /// Forgets the problems that were resolved long ago, unless a message about them `is_owed`.
    pub(super) fn forget(&mut self, now: u64, is_owed: impl Fn(&str) -> bool) {
        self.problems.retain(|key, problem| match problem.phase {
            Phase::Resolved(at, _) => now < at + MEMORY || is_owed(key),
            _ => true,
        });
    }
}
