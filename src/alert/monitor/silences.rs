//! The silences of one daemon, as a pure function of the operators' requests and the time.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::plan::ChildPath;
use crate::record::condition::Fault;
use crate::record::format::is_within;
use crate::record::problems::Silence;

/// A silence ends as soon as either clock says so. Setting the wall clock back therefore cannot extend it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Timed {
    #[serde(flatten)]
    silence: Silence,
    /// The end in the tracker's time.
    deadline: u64,
}

/// The silences by path.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Silences(BTreeMap<String, Timed>);

impl Silences {
    /// Adds a silence, in place of an earlier one for the same path.
    pub(super) fn add(&mut self, now: u64, silence: Silence) {
        let deadline = now + silence.until.saturating_sub(silence.since);
        self.0.insert(silence.path.clone(), Timed { silence, deadline });
    }

    /// Removes and returns the silences at and below `path`.
    pub(super) fn end(&mut self, path: &str) -> Vec<Silence> {
        self.remove(|timed| is_within(&timed.silence.path, path))
    }

    /// Removes and returns the silences whose time is up.
    pub(super) fn expire(&mut self, now: u64, wall: u64) -> Vec<Silence> {
        self.remove(|timed| now >= timed.deadline || wall >= timed.silence.until)
    }

    fn remove(&mut self, is_over: impl Fn(&Timed) -> bool) -> Vec<Silence> {
        let ended =
            self.0.values().filter(|timed| is_over(timed)).map(|timed| timed.silence.clone()).collect();
        self.0.retain(|_, timed| !is_over(timed));

        ended
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.0.values().map(|timed| timed.deadline).min()
    }

    /// Returns the longest silence that covers the path of a fault or its root cause.
    pub(super) fn covering(&self, fault: &Fault) -> Option<&Silence> {
        let starts = [fault.path.as_str(), fault.culprit.as_str(), ""];
        let paths = starts.into_iter().flat_map(|path| ChildPath::new(path).with_ancestors());

        paths
            .filter_map(|path| self.0.get(path))
            .max_by_key(|timed| timed.deadline)
            .map(|timed| &timed.silence)
    }

    pub(super) fn all(&self) -> Vec<Silence> {
        self.0.values().map(|timed| timed.silence.clone()).collect()
    }
}
