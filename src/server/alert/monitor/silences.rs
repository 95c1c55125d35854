//! The silences of one daemon, as a pure function of the operators' requests, the problems and the
//! time.
//!
//! A silence is an excuse, so it has a scope and an end (see
//! `record/analysis/condition/excuses.rs`). Its scope is its path, and whatever the problems there
//! had kept down by then. If it names an open problem, it is an acknowledgement, and ends with that
//! problem.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use woodward_host::record::analysis::condition::RowFault;
use woodward_host::record::analysis::problems::Silence;
use woodward_host::record::format::is_within;
use woodward_model::plan::ChildPath;

use super::tracker::Tracker;

/// How long after a boot services may wait for a silenced problem before it counts as having spread
/// to them.
const START_WITHIN: u64 = 120_000;

/// A silence ends as soon as either clock says so. Setting the wall clock back therefore cannot
/// extend it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Timed {
    #[serde(flatten)]
    silence: Silence,
    /// The end in the tracker's time.
    deadline: u64,
    /// The problems that were open when it was set, by their keys, each with the paths that it
    /// kept down.
    #[serde(default)]
    known: BTreeMap<String, BTreeSet<String>>,
    /// The end of [`START_WITHIN`], until that has passed.
    #[serde(skip)]
    starting_until: Option<u64>,
}

/// The silences by path.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Silences(BTreeMap<String, Timed>);

impl Silences {
    /// Adds a silence, in place of an earlier one for the same path, and returns it.
    pub(super) fn add(&mut self, now: u64, mut silence: Silence, tracker: &Tracker) -> Silence {
        let open = tracker.problems.values().filter(|problem| problem.is_open());
        let mut known = BTreeMap::new();

        for problem in open.chain(&tracker.unconfirmed) {
            let fault = &problem.fault;
            let paths = [&fault.path, &fault.culprit];
            if paths.iter().any(|path| is_within(path, &silence.path)) {
                silence.acknowledgement |=
                    !silence.path.is_empty() && paths.contains(&&silence.path);
                known.insert(
                    fault.key(),
                    fault.affected.iter().chain(&problem.affected_before).cloned().collect(),
                );
            }
        }

        let deadline = now + silence.until.saturating_sub(silence.since);
        self.0.insert(
            silence.path.clone(),
            Timed { silence: silence.clone(), deadline, known, starting_until: None },
        );
        silence
    }

    /// Prepares stored silences for a new daemon, whose services may all have to start.
    pub(super) fn resume(&mut self, now: u64) {
        for timed in self.0.values_mut().filter(|timed| !timed.known.is_empty()) {
            timed.starting_until = Some(now + START_WITHIN);
        }
    }

    /// Forgets the problems that are over. Removes and returns the acknowledgements that have none
    /// left.
    pub(super) fn follow(&mut self, tracker: &Tracker) -> Vec<Silence> {
        let is_listed = |key: &str| {
            tracker.is_open(key)
                || tracker.unconfirmed.iter().any(|problem| problem.fault.key() == key)
        };
        for timed in self.0.values_mut() {
            timed.known.retain(|key, _| is_listed(key));
        }

        self.remove(|timed| timed.silence.acknowledgement && timed.known.is_empty())
    }

    /// Removes and returns the silences at and below `path`.
    pub(super) fn end(&mut self, path: &str) -> Vec<Silence> {
        self.remove(|timed| is_within(&timed.silence.path, path))
    }

    /// Removes and returns the silences whose time is up.
    pub(super) fn expire(&mut self, now: u64, wall: u64) -> Vec<Silence> {
        for timed in self.0.values_mut() {
            timed.starting_until.take_if(|until| now >= *until);
        }

        self.remove(|timed| now >= timed.deadline || wall >= timed.silence.until)
    }

    fn remove(&mut self, is_over: impl Fn(&Timed) -> bool) -> Vec<Silence> {
        let ended = self
            .0
            .values()
            .filter(|timed| is_over(timed))
            .map(|timed| timed.silence.clone())
            .collect();
        self.0.retain(|_, timed| !is_over(timed));

        ended
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.0.values().map(|timed| timed.deadline).min()
    }

    /// Returns the longest silence at the path of a fault or of its root cause, unless the fault
    /// has spread to a service that no silence covers.
    pub(super) fn covering(&self, fault: &RowFault) -> Option<&Silence> {
        let own = || self.above(&fault.path).chain(self.above(&fault.culprit));
        let is_known =
            |path| own().any(|timed| timed.known.values().any(|paths| paths.contains(path)));

        let longest = own().max_by_key(|timed| timed.deadline)?;
        let is_contained =
            fault.affected.iter().all(|path| self.above(path).next().is_some() || is_known(path));
        (is_contained || longest.starting_until.is_some()).then_some(&longest.silence)
    }

    /// Yields the silences at and above `path`.
    fn above<'a>(&'a self, path: &str) -> impl Iterator<Item = &'a Timed> {
        ChildPath::new(path).with_ancestors().chain([""]).filter_map(|path| self.0.get(path))
    }

    pub(super) fn all(&self) -> Vec<Silence> {
        self.0.values().map(|timed| timed.silence.clone()).collect()
    }
}
