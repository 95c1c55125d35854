//! Decides which problems are open, as a pure function of conditions, events and the time in milliseconds.
//!
//! A fault must last before it opens a problem, and must stay away before the problem is resolved. A problem that
//! comes back is flapping, and must then stay away much longer.

use std::collections::{BTreeMap, HashMap};
use std::iter::successors;

use serde::{Deserialize, Serialize};

use crate::alert::problems::Severity;
use crate::record::condition::{CRASH_LOOP, Condition, Fault};
use crate::record::format::parent;

/// How long a failure must last. Most incidents are over by then.
pub(super) const FAILED_FOR: u64 = 3_000;
/// How long a service must be degraded without interruption.
pub(super) const DEGRADED_FOR: u64 = 60_000;
/// How long a service must be degraded in total, if it keeps recovering in between.
const DEGRADED_IN_TOTAL: u64 = 300_000;
/// How long a fault must stay away before its problem is resolved.
const CALM_FOR: u64 = 10_000;
/// Faults that are closer together than this belong together.
pub(super) const FLAP_WINDOW: u64 = 600_000;
/// A problem that comes back within this time after it was resolved is flapping.
const MEMORY: u64 = 3_600_000;
/// The number of crashes within [`FLAP_WINDOW`] that make a crash loop.
const LOOP_CRASHES: usize = 3;
/// How long an event that no condition shows counts as a fault.
const EVENT_LASTS: u64 = 60_000;

/// What identifies a problem for a receiver. It changes only with the severity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Label {
    pub kind: String,
    pub severity: Severity,
}

impl Label {
    pub(super) fn of(fault: &Fault) -> Label {
        let severity = if fault.is_failure { Severity::Critical } else { Severity::Warning };
        Label { kind: fault.kind.clone(), severity }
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
    /// The problem was resolved at this time and in this condition, which is `None` for a removed service.
    Resolved(u64, Option<Condition>),
}

/// A problem of one service, of one supervisor, or of the host.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Problem {
    /// The fault as it was last seen.
    pub fault: Fault,
    pub label: Label,
    pub phase: Phase,
    /// The time of the first sign of trouble.
    pub since: u64,
    pub opened: u64,
    /// The number of failed runs since the first sign.
    pub failures: u32,
    last_active: u64,
    last_critical: u64,
    calm_since: Option<u64>,
    is_flapping: bool,
}

impl Problem {
    pub(super) fn is_open(&self) -> bool {
        !matches!(self.phase, Phase::Resolved(..))
    }

    fn see(&mut self, now: u64, fault: &Fault) {
        self.is_flapping |= self.phase == Phase::Recovering;
        (self.phase, self.last_active, self.calm_since) = (Phase::Active, now, None);
        if fault.is_failure {
            self.last_critical = now;
        }
        let label = Label::of(fault);
        let has_eased = label.severity < self.label.severity && now >= self.last_critical + FLAP_WINDOW;
        if label.severity > self.label.severity || has_eased {
            self.label = label;
        }
        self.fault.clone_from(fault);
    }

    /// Continues without a fault of its own. `is_covered` is set if another problem accounts for its fault.
    fn miss(&mut self, now: u64, condition: Option<Condition>, is_covered: bool) {
        let is_covered = is_covered || condition == Some(Condition::Failed);
        self.phase = if is_covered { Phase::Covered } else { Phase::Recovering };
        let is_calm = match condition {
            _ if is_covered => false,
            None | Some(Condition::Healthy | Condition::Stopped) => true,
            // A supervisor with a degraded child may be about to give up again, or the child may be another matter.
            Some(Condition::Degraded) => now >= self.last_active + FLAP_WINDOW,
            Some(_) => false,
        };
        self.calm_since = is_calm.then(|| self.calm_since.unwrap_or(now));
        let may_return =
            matches!(condition, Some(Condition::Healthy | Condition::Degraded)) || self.fault.path.is_empty();
        let is_unsteady = may_return && (self.is_flapping || self.label.kind == CRASH_LOOP);
        let needed = if is_unsteady { FLAP_WINDOW } else { CALM_FOR };
        if let Some(since) = self.calm_since.filter(|since| now >= since + needed) {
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
    reported: Option<(Fault, u64)>,
}

/// What the daemon's status shows at one moment.
#[derive(Default)]
pub(super) struct Survey {
    pub faults: Vec<Fault>,
    /// The conditions of the paths that [`Tracker::follows`] or that have failed before. A removed path has none.
    pub conditions: HashMap<String, Condition>,
}

/// The problems of one daemon.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Tracker {
    /// The open and the recently resolved problems, by [`key`].
    pub problems: BTreeMap<String, Problem>,
    signs: BTreeMap<String, Signs>,
}

/// Returns the path of a fault, or for a fault of the host a name that no path can have.
fn key(fault: &Fault) -> String {
    if fault.path.is_empty() { format!("+{}", fault.kind) } else { fault.path.clone() }
}

impl Tracker {
    /// Returns whether the next survey needs the condition of `path`.
    pub(super) fn follows(&self, path: &str) -> bool {
        self.signs.contains_key(path)
    }

    /// Returns whether nothing has been wrong lately.
    pub(super) fn is_idle(&self) -> bool {
        self.signs.is_empty()
    }

    fn signs(&mut self, now: u64, key: String) -> &mut Signs {
        let signs = self.signs.entry(key).or_insert_with(|| Signs { first: now, ..Signs::default() });
        signs.last = now;
        signs
    }

    /// Counts a run that has failed.
    pub(super) fn note_failure(&mut self, now: u64, path: &str) {
        let signs = self.signs(now, path.to_owned());
        signs.failures = signs.failures.saturating_add(1);
    }

    /// Notes a restart after a failure. A restart limit with a short period never notices a slow crash loop.
    pub(super) fn note_crash(&mut self, now: u64, fault: Fault) {
        let signs = self.signs(now, key(&fault));
        signs.crashes.retain(|at| now < at + FLAP_WINDOW);
        signs.crashes.push(now);
        if signs.crashes.len() >= LOOP_CRASHES {
            signs.crashes.remove(0);
            self.note_event(now, fault);
        }
    }

    /// Notes an event that needs attention although it may leave no trace in the conditions.
    pub(super) fn note_event(&mut self, now: u64, fault: Fault) {
        let signs = self.signs(now, key(&fault));
        signs.reported = Some((fault, now + EVENT_LASTS));
    }

    /// Prepares stored problems for a new daemon. Nothing is known about the time in which no daemon ran.
    pub(super) fn resume(&mut self) {
        self.problems.values_mut().for_each(|problem| problem.calm_since = None);
        self.signs.values_mut().for_each(|signs| signs.active_since = None);
    }

    /// Opens, updates and resolves problems. With `is_last`, the daemon is exiting and cannot wait to see what lasts.
    pub(super) fn observe(&mut self, now: u64, survey: &Survey, is_last: bool) {
        let mut faults: BTreeMap<String, Fault> =
            survey.faults.iter().map(|fault| (key(fault), fault.clone())).collect();
        for (key, signs) in &mut self.signs {
            if survey.conditions.get(key).is_some_and(|condition| condition.stays_down()) {
                signs.crashes.clear();
                signs.reported = None;
            }
            signs.reported.take_if(|(_, until)| now >= *until);
            if let Some((fault, _)) = &signs.reported {
                faults.entry(key.clone()).or_insert_with(|| fault.clone());
            }
        }
        // A supervisor sorts before its children, so its problem is open when they are looked at.
        for (key, fault) in &faults {
            let is_open = |path: &str| self.problems.get(path).is_some_and(Problem::is_open);
            if fault.kind == CRASH_LOOP && successors(parent(key), |path| parent(path)).any(is_open) {
                let problem = self.problems.get_mut(key).filter(|problem| problem.is_open());
                problem.into_iter().for_each(|problem| problem.miss(now, None, true));
            } else {
                self.see(now, key, fault, is_last);
            }
        }
        for (key, signs) in &mut self.signs {
            let is_gone = !faults.contains_key(key);
            if is_gone {
                signs.active_since = None;
            }
            let Some(problem) = self.problems.get_mut(key).filter(|problem| problem.is_open()) else {
                continue;
            };
            (problem.failures, signs.last) = (signs.failures, now);
            if is_gone && !is_last {
                problem.miss(now, survey.conditions.get(key).copied(), false);
            }
        }
        self.signs.retain(|key, signs| {
            let is_over = |problem: &Problem| !problem.is_open() && problem.since == signs.first;
            now < signs.last + FLAP_WINDOW && !self.problems.get(key).is_some_and(is_over)
        });
    }

    fn see(&mut self, now: u64, key: &str, fault: &Fault, is_last: bool) {
        let before = self.signs.get(key).filter(|signs| signs.active_since.is_some()).map(|signs| signs.last);
        let signs = self.signs(now, key.to_owned());
        signs.active_in_total += now.saturating_sub(before.unwrap_or(now));
        let active_since = *signs.active_since.get_or_insert(now);
        let lasts = if fault.is_failure {
            let first = *signs.first_critical.get_or_insert(now);
            is_last || now >= first + FAILED_FOR
        } else if signs.reported.is_some() || fault.path.is_empty() {
            is_last || now >= active_since + FAILED_FOR
        } else {
            now >= active_since + DEGRADED_FOR || signs.active_in_total >= DEGRADED_IN_TOTAL
        };
        let since = signs.first;
        match self.problems.get_mut(key) {
            Some(problem) if problem.is_open() => problem.see(now, fault),
            earlier if lasts => {
                let problem = Problem {
                    fault: fault.clone(),
                    label: Label::of(fault),
                    phase: Phase::Active,
                    since,
                    opened: now,
                    failures: 0,
                    last_active: now,
                    last_critical: now,
                    calm_since: None,
                    is_flapping: earlier.is_some(),
                };
                self.problems.insert(key.to_owned(), problem);
            }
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
