//! Decides when a channel gets a message and what it says, as a pure function of the problems, the
//! silences, what the channel has accepted, and the time in milliseconds.
//!
//! No message is ever queued. Each attempt describes the problems as they are at that moment.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use woodward_host::record::analysis::condition::ProblemKind;
use woodward_host::record::analysis::problems::Severity;
use woodward_host::record::state::Cause;
use woodward_model::util::sort::{CollectMap, StableSort};

use super::silences::Silences;
use super::tracker::{Label, Phase, Problem, Tracker};

/// The least time between a message and the next one about a critical problem, a recovery or the
/// cluster.
pub(super) const URGENT_GAP: u64 = 10_000;
/// The least time between a message and the next one about a warning.
pub(super) const WARNING_GAP: u64 = 60_000;
/// The longest time for which news waits for other news that is expected.
const GATHER_FOR: u64 = 3_000;
/// The longest time for which a recovery waits for other problems that are recovering.
const GATHER_RECOVERIES_FOR: u64 = 60_000;
/// The longest time for which an event waits for the critical problem that its incident may become.
const EVENT_WAITS_FOR: u64 = 15_000;
/// The longest time for which a lost lease waits for the first alert about its groups.
const LOST_LEASE_WAITS_FOR: u64 = 4_000;
/// The interval at which a receiver that lets alerts expire gets the open problems again.
const RENEW_EVERY: u64 = 60_000;
/// How long such a receiver also gets the alerts that have ended.
const RENEW_ENDED_FOR: u64 = 300_000;
/// The first delay after a failed attempt. It doubles up to [`MAX_RETRY_DELAY`].
const RETRY_DELAY: u64 = 2_000;
pub(super) const MAX_RETRY_DELAY: u64 = 60_000;

/// Why a problem is in a message. A message leads with the greatest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Occasion {
    /// The channel knows it already.
    Known,
    /// It is still open, after the repeat interval or at the end of a silence.
    Reminder,
    /// It has opened, become critical, taken on another kind or ended.
    Change,
}

/// One problem in a message.
#[derive(Clone, Debug)]
pub(super) struct Item {
    pub key: String,
    pub problem: Problem,
    /// The label under which the channel has accepted the problem, if it has.
    pub before: Option<Label>,
    /// The label that the message gives the problem. It is `None` once the problem is resolved.
    pub after: Option<Label>,
    pub occasion: Occasion,
}

impl Item {
    pub(super) fn is_news(&self) -> bool {
        self.occasion != Occasion::Known
    }

    /// Returns how bad the problem is at this moment.
    pub(super) fn severity(&self) -> Severity {
        match self.problem.phase {
            _ if self.problem.is_event => self.problem.label.severity,
            Phase::Active => Label::of(&self.problem.fault).severity,
            Phase::Covered | Phase::Recovering => Severity::Warning,
            Phase::Resolved(..) => Severity::Info,
        }
    }

    /// Returns the label of the alert that this message ends, if any.
    pub(super) fn ended_label(&self) -> Option<&Label> {
        match &self.after {
            _ if self.problem.is_event => None,
            None => self.before.as_ref().or(Some(&self.problem.label)),
            Some(after) => self.before.as_ref().filter(|before| *before != after),
        }
    }
}

/// An alert whose end is repeated, in case the receiver or one of its peers has lost it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Ended {
    key: String,
    label: Label,
    at: u64,
}

/// What one channel has been sent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct AlertLedger {
    /// The problems that are owed a last message, each with the label that the channel has
    /// accepted. A problem is entered before the first attempt, because an attempt that seems
    /// to fail may have arrived.
    announced: BTreeMap<String, Option<Label>>,
    last_sent: Option<u64>,
    /// When an event was last sent.
    last_event: Option<u64>,
    /// When each announced problem was last sent as news.
    last_news: BTreeMap<String, u64>,
    /// The announced problems that have been silenced since.
    silenced: BTreeSet<String>,
    ended: Vec<Ended>,
    /// The number of events that were given up and that no message has mentioned yet.
    pub lost: u64,
    /// Since when every attempt has failed, and why the last one did.
    pub failing: Option<(u64, String)>,
    /// Whether the daemon is exiting.
    #[serde(skip)]
    pub is_last: bool,
    /// Whether the receiver groups alerts itself and lets them expire, as Alertmanager does.
    #[serde(skip)]
    pub renews: bool,
    /// Whether only people read the messages. One message can then have several events, and kinds
    /// do not matter.
    #[serde(skip)]
    pub is_text: bool,
    /// Since when the channel has lacked each piece of news.
    #[serde(skip)]
    waiting: BTreeMap<String, u64>,
    /// The interval at which a critical problem is repeated, if it is.
    #[serde(skip)]
    pub repeat_every: Option<u64>,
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
        Phase::Active => {
            has.cloned().or(Some(Label { kind: problem.label.kind.clone(), ..current }))
        }
        _ => has.cloned(),
    }
}

impl AlertLedger {
    pub(super) fn has_announced(&self, key: &str) -> bool {
        self.announced.contains_key(key)
    }

    /// Returns whether no message can become due unless a problem opens.
    pub(super) fn is_idle(&self) -> bool {
        self.announced.is_empty() && self.ended.is_empty()
    }

    /// Notes that the channel must get a last message about a problem or an event.
    pub(super) fn owe(&mut self, key: &str) {
        self.announced.entry(key.to_owned()).or_default();
    }

    /// Counts an event as lost if the channel is still owed it, and returns whether it was.
    pub(super) fn give_up(&mut self, key: &str) -> bool {
        let was_owed = self.announced.remove(key).is_some();
        self.lost += u64::from(was_owed);

        was_owed
    }

    fn item(&self, now: u64, key: &str, problem: &Problem, silences: &Silences) -> Option<Item> {
        let before = self.announced.get(key).cloned().flatten();
        // A receiver that lets alerts expire needs this node's alert, in case the other node is
        // gone.
        let is_delegated =
            problem.is_delegated() || problem.was_announced_elsewhere && !self.renews;
        // No daemon will be left to announce the end of a tree when its silence is over.
        let is_last_chance =
            self.is_last && problem.fault.kind == ProblemKind::TreeEnded && before.is_none();
        let is_silenced =
            problem.is_open() && !is_last_chance && silences.covering(&problem.fault).is_some();

        let after =
            if problem.is_open() && !is_silenced && (!is_delegated || self.has_announced(key)) {
                Some(wanted(problem, before.as_ref())?)
            } else if self.has_announced(key) && (!is_silenced || self.renews) {
                // Only the end of its alert keeps Alertmanager from paging about a silenced
                // problem.
                None
            } else {
                return None;
            };

        let occasion = if after.is_none() || after != before {
            Occasion::Change
        } else if self.needs_reminder(now, key, problem) {
            Occasion::Reminder
        } else {
            Occasion::Known
        };

        Some(Item { key: key.to_owned(), problem: problem.clone(), before, after, occasion })
    }

    fn needs_reminder(&self, now: u64, key: &str, problem: &Problem) -> bool {
        let due = self.last_news.get(key).zip(self.repeat_every).map(|(at, every)| at + every);
        let is_overdue = problem.fault.is_failure && due.is_some_and(|due| now >= due);

        !self.renews
            && problem.phase == Phase::Active
            && (is_overdue || self.silenced.contains(key))
    }

    fn items(&self, now: u64, tracker: &Tracker, silences: &Silences) -> Vec<Item> {
        let repeat = |ended: &Ended| {
            Some(Item {
                key: ended.key.clone(),
                problem: tracker.problems.get(&ended.key)?.clone(),
                before: Some(ended.label.clone()),
                after: None,
                occasion: Occasion::Known,
            })
        };

        let current = tracker
            .problems
            .iter()
            .filter_map(|(key, problem)| self.item(now, key, problem, silences));
        current.chain(self.ended.iter().filter_map(repeat)).collect()
    }

    /// Returns whether the channel lacks some news.
    pub(super) fn is_behind(&self, now: u64, tracker: &Tracker, silences: &Silences) -> bool {
        self.items(now, tracker, silences)
            .iter()
            .any(|item| item.is_news() && !self.awaits_incident(item, tracker))
    }

    /// Returns the label under which the channel has accepted a problem.
    fn accepted(&self, key: &str) -> Option<&Label> {
        self.announced.get(key)?.as_ref()
    }

    /// Returns whether an item is a recovery that waits until the rest of its incident is over.
    fn awaits_incident(&self, item: &Item, tracker: &Tracker) -> bool {
        let Some(problem) = tracker.problems.get(&item.key) else { return false };
        if problem.resolution().is_none() {
            return false;
        }
        let is_open =
            |(key, other): (&String, &Problem)| other.is_open() && self.accepted(key).is_some();

        !self.renews && !self.is_last && tracker.related(problem).any(is_open)
    }

    /// Counts as sent what would tell the channel nothing worse about an incident than it knows.
    /// Such a problem still gets its reminders and its recovery.
    fn skip_what_is_known(&mut self, tracker: &Tracker, silences: &Silences) {
        for (key, problem) in &tracker.problems {
            // Lost work does not come back, so the end of its problem is no news.
            if problem.fault.kind == ProblemKind::BusyExpired
                && !problem.is_open()
                && self.accepted(key).is_some()
            {
                self.announced.remove(key);
            }

            let severity = problem.label.severity;
            let is_announced = |(key, other): (&String, &Problem), severity: Severity| {
                other.is_open()
                    && self.accepted(key).is_some_and(|label| label.severity >= severity)
            };

            if problem.is_event {
                let is_overtaken = || {
                    tracker.related(problem).any(|it| {
                        it.1.fault.cluster.is_some() && is_announced(it, Severity::Critical)
                    })
                };
                if self.has_announced(key) && is_overtaken() {
                    self.announced.remove(key);
                }
                continue;
            }
            if problem.phase != Phase::Active
                || problem.is_delegated()
                || silences.covering(&problem.fault).is_some()
            {
                continue;
            }

            let was_sent = |(key, event): (&String, &Problem)| {
                // A job's row can show the run that was announced as lost. A later failure is news.
                let is_same_run = event.fault.kind == problem.fault.kind
                    && problem.fault.root_cause.as_ref().is_none_or(|cause| {
                        matches!(cause, Cause::CutShort { .. })
                            && event.fault.cause.ends_with(&cause.to_string())
                    });
                let is_as_bad = event.label.severity >= severity || is_same_run;
                event.is_event
                    && is_as_bad
                    && !self.has_announced(key)
                    && self.last_event >= Some(event.opened)
            };
            let is_known = match self.accepted(key) {
                Some(label) if label.severity != severity => label.severity > severity,
                Some(_) => self.is_text && problem.label.kind != ProblemKind::TreeEnded,
                None if !self.is_text && problem.label.current_kind().is_give_up() => false,
                None => {
                    tracker.related(problem).any(|it| is_announced(it, severity) || was_sent(it))
                }
            };
            if is_known {
                self.announced.insert(key.clone(), Some(problem.label.clone()));
            }
        }
    }

    /// Returns whether an item waits for news that is likely to follow it, so that both travel in
    /// one message.
    fn is_gathering(&self, now: u64, item: &Item, tracker: &Tracker, is_recovering: bool) -> bool {
        let waited = now.saturating_sub(self.waiting.get(&item.key).copied().unwrap_or(now));

        match tracker.problems.get(&item.key) {
            _ if self.renews || self.is_last => false,
            Some(event) if event.is_event => {
                let is_known = tracker.related(event).any(|(key, it)| {
                    it.fault.cluster.is_some() && it.is_open() && self.accepted(key).is_some()
                });
                let is_first_sign =
                    event.fault.kind == ProblemKind::TermOver && tracker.expects_problem();

                is_known && now < event.opened + EVENT_WAITS_FOR
                    || is_first_sign && waited < LOST_LEASE_WAITS_FOR
                    || self.is_text && waited < GATHER_FOR
            }
            Some(problem) if !problem.is_open() => {
                is_recovering && waited < GATHER_RECOVERIES_FOR
                    || self.awaits_incident(item, tracker)
            }
            // The lost lease has waited for this problem, and would overtake it.
            Some(problem) if problem.fault.kind == ProblemKind::GroupBroken => false,
            _ => waited < GATHER_FOR && tracker.expects_problem(),
        }
    }

    /// Notes which of the announced problems are silenced, and drops what is no longer needed.
    pub(super) fn review(&mut self, now: u64, tracker: &Tracker, silences: &Silences) {
        if !self.renews {
            self.skip_what_is_known(tracker, silences);
        }

        for key in self.announced.keys() {
            // An earlier release has stored no time. Counting from now keeps an upgrade from
            // sending anything.
            self.last_news.entry(key.clone()).or_insert(now);
            if let Some(problem) = tracker.problems.get(key)
                && silences.covering(&problem.fault).is_some()
            {
                self.silenced.insert(key.clone());
            }
        }

        self.last_news.retain(|key, _| self.announced.contains_key(key));
        self.silenced.retain(|key| self.announced.contains_key(key));
        self.ended.retain(|ended| self.renews && now <= ended.at + RENEW_ENDED_FOR);
    }

    fn is_due(
        &self,
        now: u64,
        items: &[Item],
        is_ready: impl Fn(&Item) -> bool,
        is_last: bool,
    ) -> bool {
        let gap = |item: &Item| match item.severity() {
            _ if is_last || self.renews => 0,
            Severity::Warning if item.problem.fault.cluster.is_none() => WARNING_GAP,
            _ => URGENT_GAP,
        };

        let mut news = items.iter().filter(|item| item.is_news());
        let has_news = news
            .any(|item| self.last_sent.is_none_or(|at| now >= at + gap(item)) && is_ready(item));
        let must_renew =
            self.renews && !is_last && self.renewed.is_none_or(|at| now >= at + RENEW_EVERY);

        has_news || must_renew && !items.is_empty()
    }

    /// Returns the problems for a message, news first, if one is due. With `is_last`, the daemon is
    /// exiting.
    pub(super) fn begin(
        &mut self,
        now: u64,
        tracker: &Tracker,
        silences: &Silences,
        is_last: bool,
    ) -> Option<Vec<Item>> {
        self.review(now, tracker, silences);
        let all = self.items(now, tracker, silences);
        let since =
            |item: &Item| (item.key.clone(), self.waiting.get(&item.key).copied().unwrap_or(now));
        self.waiting = all.iter().filter(|item| item.is_news()).map(since).collect_map();

        let is_recovering = all.iter().any(|item| item.problem.phase == Phase::Recovering);
        let is_ready = |item: &Item| !self.is_gathering(now, item, tracker, is_recovering);
        let (mut events, mut items): (Vec<Item>, Vec<Item>) =
            all.into_iter().partition(|item| item.problem.is_event);
        if !events.iter().any(is_ready) {
            events.clear();
        }

        let is_due = self.is_due(now, &items, is_ready, is_last);
        let is_fresh =
            |item: &Item| item.severity() == Severity::Critical && !self.has_announced(&item.key);
        let is_urgent = is_due && items.iter().filter(|item| item.is_news()).any(is_fresh);
        let may_retry = self.failed.is_none_or(|(at, attempts)| {
            let doublings = if is_last || is_urgent { 0 } else { attempts.min(10) - 1 };
            now >= at + (RETRY_DELAY << doublings).min(MAX_RETRY_DELAY)
        });
        if !may_retry || now < self.paused_until {
            return None;
        }

        // In JSON each event is a message of its own, because receivers read its details from the
        // top level. After a failure the messages take turns, so that a rejected one does
        // not hold up the others.
        let attempts = self.failed.map_or(0, |(_, attempts)| attempts as usize);
        let is_turn_of_events = !is_due || (!is_urgent && attempts % 2 == 1);
        if !events.is_empty() && is_turn_of_events {
            if self.is_text && attempts == 0 {
                return Some(events);
            }
            return Some(vec![events[attempts / 2 % events.len()].clone()]);
        }
        if !is_due {
            return None;
        }

        for item in items.iter().filter(|item| item.is_news()) {
            self.owe(&item.key);
        }
        items.stable_sort_by_key(|item| {
            let is_active = item.problem.phase == Phase::Active;
            let is_give_up = item.problem.label.current_kind().is_give_up();
            Reverse((
                item.is_news(),
                item.severity(),
                item.occasion,
                is_active,
                is_give_up,
                item.problem.opened,
            ))
        });

        Some(items)
    }

    /// Notes that the channel has accepted a message.
    pub(super) fn accept(&mut self, now: u64, items: Vec<Item>) {
        self.failed = None;
        self.failing = None;
        if items.iter().any(|item| !item.problem.is_event) {
            self.last_sent = Some(now);
            self.renewed = Some(now);
        } else {
            self.last_event = Some(now);
        }

        for item in items.into_iter().filter(Item::is_news) {
            if let Some(label) = item.ended_label()
                && self.renews
            {
                self.ended.push(Ended { key: item.key.clone(), label: label.clone(), at: now });
            }
            self.silenced.remove(&item.key);
            self.waiting.remove(&item.key);
            self.last_news.insert(item.key.clone(), now);
            if item.after.is_some() {
                self.announced.insert(item.key, item.after);
            } else {
                self.announced.remove(&item.key);
            }
        }
    }

    /// Notes a failed attempt. `pause` is the time for which the receiver wants no messages.
    pub(super) fn refuse(&mut self, now: u64, pause: u64, why: String) {
        let since = self.failing.as_ref().map_or(now, |(since, _)| *since);
        let attempts = self.failed.map_or(1, |(_, attempts)| attempts.saturating_add(1));
        self.failing = Some((since, why));
        self.failed = Some((now, attempts));
        self.paused_until = now + pause;
    }
}
