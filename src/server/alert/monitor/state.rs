//! Everything that the monitor stores, and the list of problems that follows from it. There is no
//! I/O here.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use woodward_host::record::analysis::condition::{ProblemKind, RowFault};
use woodward_host::record::analysis::problems::{OpenProblem, ProblemList};
use woodward_model::util::sort::StableSort;

use super::finding::{Advice, Finding, Survey};
use super::ledger::AlertLedger;
use super::silences::Silences;
use super::tracker::{Phase, Problem, Tracker};

/// The number of single events that may wait for one channel.
const MAX_WAITING_EVENTS: usize = 64;
/// How long the delivery of a single event is retried.
const EVENT_EXPIRES_AFTER: u64 = 86_400_000;
/// How long a single event of a service stays on the list, so that monitoring that polls sees it
/// too.
const EVENT_IS_LISTED_FOR: u64 = 600_000;
/// How long the deliveries through a channel must fail before the other channels are told.
const CHANNEL_FAILS_FOR: u64 = 60_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct MonitorState {
    /// The tracker's time, which never goes back, and the wall clock when this was stored.
    pub now: u64,
    pub wall: u64,
    pub tracker: Tracker,
    /// What each channel has been sent, by its name.
    pub ledgers: BTreeMap<String, AlertLedger>,
    #[serde(default)]
    pub silences: Silences,
}

impl MonitorState {
    /// Updates the problems. Returns the name of a channel for each event that it will never get.
    pub(super) fn observe(&mut self, now: u64, survey: &Survey, is_last: bool) -> Vec<String> {
        for ledger in self.ledgers.values_mut() {
            ledger.is_last = is_last;
        }
        let mut survey = Cow::Borrowed(survey);
        if let Some(fault) = self.failing_channels(now) {
            survey.to_mut().faults.push(fault);
        }
        self.tracker.observe(now, &survey, is_last);

        let mut losers = Vec::new();
        for (key, _) in
            self.tracker.events().filter(|(_, event)| now >= event.opened + EVENT_EXPIRES_AFTER)
        {
            for (name, ledger) in &mut self.ledgers {
                if ledger.give_up(key) {
                    losers.push(name.clone());
                }
            }
        }

        self.tracker
            .forget(now, |key| self.ledgers.values().any(|ledger| ledger.has_announced(key)));
        losers
    }

    /// Returns the fault of the channels that keep failing, if there is another channel to announce
    /// it. The failing channels are owed that news too, so their retries show when they work
    /// again.
    fn failing_channels(&mut self, now: u64) -> Option<Finding> {
        let mut names = Vec::new();
        let mut causes = Vec::new();

        for (name, ledger) in self.ledgers.iter_mut().filter(|(_, ledger)| ledger.failing.is_some())
        {
            // Without a retry, nothing would ever show that the channel works.
            if ledger.is_idle() {
                ledger.failing = None;
            }
            if let Some((since, why)) = &ledger.failing
                && now >= since + CHANNEL_FAILS_FOR
            {
                names.push(name.clone());
                causes.push(format!("Deliveries through {name} fail: {why}."));
            }
        }
        if names.is_empty() || self.ledgers.len() < 2 {
            return None;
        }

        let command = "woodward test-alert".to_owned();
        let text = format!("Fix the channel, and check it with: {command}");
        Some(Finding {
            headline: Some(format!("Alerts cannot be delivered through {}", names.join(" and "))),
            advice: Some(Advice { command, text }),
            ..RowFault::new("", ProblemKind::ChannelFailing, false, causes.join(" ")).into()
        })
    }

    /// Owes each channel one message about an event that has no end, such as a failover. Returns
    /// the names of the channels for which too many events are waiting already.
    pub(super) fn add_event(&mut self, now: u64, event: Finding) -> Vec<String> {
        let is_silenced = self.silences.covering(&event).is_some();
        let key = self.tracker.add_event(now, event);

        if is_silenced {
            return Vec::new();
        }
        let mut losers = Vec::new();
        for (name, ledger) in &mut self.ledgers {
            ledger.owe(&key);
            let waiting = self.tracker.events().filter(|(key, _)| ledger.has_announced(key));
            if waiting.count() > MAX_WAITING_EVENTS {
                ledger.give_up(&key);
                losers.push(name.clone());
            }
        }

        losers
    }

    /// Returns whether a channel lacks some news.
    pub(super) fn is_behind(&self, now: u64) -> bool {
        self.ledgers.values().any(|ledger| ledger.is_behind(now, &self.tracker, &self.silences))
    }

    /// Returns the list of open problems. `wall` converts the tracker's time to milliseconds since
    /// 1970.
    pub(super) fn list(&self, now: u64, wall: impl Fn(u64) -> u64) -> ProblemList {
        let is_listed = |problem: &&Problem| match problem.phase {
            Phase::Active | Phase::Recovering => true,
            Phase::Covered => false,
            Phase::Resolved(at, _) => {
                problem.is_event
                    && problem.fault.cluster.is_none()
                    && now < at + EVENT_IS_LISTED_FOR
            }
        };

        // Receivers identify an entry by its path and kind. Events sort first, so a lasting problem
        // replaces them.
        let mut entries = BTreeMap::new();
        for problem in
            self.tracker.problems.values().filter(is_listed).chain(&self.tracker.unconfirmed)
        {
            let silence = self.silences.covering(&problem.fault).cloned();
            let entry = OpenProblem { silence, ..problem.entry(wall(problem.latest_start())) };
            entries.insert((&problem.fault.path, problem.label.current_kind().name()), entry);
        }

        let mut problems: Vec<OpenProblem> = entries.into_values().collect();
        problems.stable_sort_by_key(OpenProblem::rank);

        ProblemList { problems, silences: self.silences.all() }
    }
}
