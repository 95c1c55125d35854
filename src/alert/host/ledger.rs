//! Decides when a channel gets a message and what it says, as a pure function of the problems, of what the channel has
//! accepted, and of the time in milliseconds.
//!
//! No message is ever queued. Each attempt describes the problems as they are at that moment.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::tracker::{Label, Phase, Problem, Tracker};
use crate::alert::problems::Severity;

/// The least time between a message and the next one about a critical problem or a recovery.
pub(super) const URGENT_GAP: u64 = 10_000;
/// The least time between a message and the next one about a warning.
pub(super) const WARNING_GAP: u64 = 60_000;
/// The interval at which a receiver that lets alerts expire gets the open problems again.
const RENEW_EVERY: u64 = 60_000;
/// The first delay after a failed attempt. It doubles up to [`MAX_RETRY_DELAY`].
const RETRY_DELAY: u64 = 2_000;
pub(super) const MAX_RETRY_DELAY: u64 = 60_000;

/// One problem in a message.
#[derive(Clone, Debug)]
pub(super) struct Item {
    pub key: String,
    pub problem: Problem,
    /// The label under which the channel has accepted the problem, if it has.
    pub before: Option<Label>,
    /// The label that the message gives the problem. It is `None` once the problem is resolved.
    pub after: Option<Label>,
}

impl Item {
    pub(super) fn is_news(&self) -> bool {
        self.after.is_none() || self.after != self.before
    }

    /// Returns how bad the problem is at this moment.
    pub(super) fn severity(&self) -> Severity {
        match self.problem.phase {
            Phase::Active => Label::of(&self.problem.fault).severity,
            Phase::Covered | Phase::Recovering => Severity::Warning,
            Phase::Resolved(..) => Severity::Info,
        }
    }
}

/// What one channel has been sent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Ledger {
    /// The problems that are owed a recovery message, each with the label that the channel has accepted. A problem is
    /// entered before the first attempt, because an attempt that seems to fail may have arrived.
    announced: BTreeMap<String, Option<Label>>,
    last_sent: Option<u64>,
    /// Whether the receiver groups alerts itself and lets them expire, as Alertmanager does.
    #[serde(skip)]
    pub renews: bool,
    #[serde(skip)]
    renewed: Option<u64>,
    /// The time of the last attempt and the number of attempts, while they fail.
    #[serde(skip)]
    failed: Option<(u64, u32)>,
    #[serde(skip)]
    paused_until: u64,
}

/// Returns the label that a channel should have for an open problem, given the label that it has.
fn wanted(problem: &Problem, has: Option<&Label>) -> Option<Label> {
    let current = Label::of(&problem.fault);
    match problem.phase {
        Phase::Active if current.severity == problem.label.severity => Some(problem.label.clone()),
        Phase::Active => has.cloned().or(Some(current)),
        _ => has.cloned(),
    }
}

impl Ledger {
    pub(super) fn has_announced(&self, key: &str) -> bool {
        self.announced.contains_key(key)
    }

    fn items(&self, tracker: &Tracker) -> Vec<Item> {
        let item = |(key, problem): (&String, &Problem)| {
            let before = self.announced.get(key).cloned().flatten();
            let after = match problem.is_open() {
                true => Some(wanted(problem, before.as_ref())?),
                false if self.has_announced(key) => None,
                false => return None,
            };
            Some(Item { key: key.clone(), problem: problem.clone(), before, after })
        };
        tracker.problems.iter().filter_map(item).collect()
    }

    /// Returns whether the channel lacks some news.
    pub(super) fn is_behind(&self, tracker: &Tracker) -> bool {
        self.items(tracker).iter().any(Item::is_news)
    }

    /// Returns the problems for a message, worst first, if one is due. With `is_last`, the daemon is exiting.
    pub(super) fn begin(&mut self, now: u64, tracker: &Tracker, is_last: bool) -> Option<Vec<Item>> {
        let mut items = self.items(tracker);
        let gap = |item: &Item| match item.severity() {
            _ if is_last || self.renews => 0,
            Severity::Warning => WARNING_GAP,
            Severity::Info | Severity::Critical => URGENT_GAP,
        };
        let mut news = items.iter().filter(|item| item.is_news());
        let has_news = news.any(|item| self.last_sent.is_none_or(|at| now >= at + gap(item)));
        let must_renew = self.renews && !is_last && self.renewed.is_none_or(|at| now >= at + RENEW_EVERY);
        let is_fresh = |item: &Item| item.severity() == Severity::Critical && !self.has_announced(&item.key);
        let may_retry = self.failed.is_none_or(|(at, attempts)| {
            let doublings = if is_last || items.iter().any(is_fresh) { 0 } else { attempts.min(10) - 1 };
            now >= at + (RETRY_DELAY << doublings).min(MAX_RETRY_DELAY)
        });
        if items.is_empty() || !(has_news || must_renew) || !may_retry || now < self.paused_until {
            return None;
        }
        for item in &items {
            self.announced.entry(item.key.clone()).or_default();
        }
        // Among equals the news come first, so that a long list cannot push them out of a message.
        items.sort_by_key(|item| {
            let is_active = item.problem.phase == Phase::Active;
            let problem = &item.problem;
            Reverse((item.severity(), is_active, item.is_news(), problem.label.severity, problem.opened))
        });
        Some(items)
    }

    /// Notes that the channel has accepted a message.
    pub(super) fn accept(&mut self, now: u64, items: Vec<Item>) {
        (self.last_sent, self.renewed, self.failed) = (Some(now), Some(now), None);
        for Item { key, after, .. } in items {
            match after {
                Some(_) => self.announced.insert(key, after),
                None => self.announced.remove(&key),
            };
        }
    }

    /// Notes a failed attempt. `pause` is the time for which the receiver wants no messages.
    pub(super) fn refuse(&mut self, now: u64, pause: u64) {
        self.failed = Some((now, self.failed.map_or(1, |(_, attempts)| attempts.saturating_add(1))));
        self.paused_until = now + pause;
    }
}
