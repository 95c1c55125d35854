//! Reduces the events of a run to those that its last state and `why` depend on.
//!
//! A run can last for months, and nearly all of its events are earlier cycles of the same jobs and
//! restarts. Without them, memory depends on the number of children and not on the length of the run.

use std::collections::{HashMap, HashSet};

use woodward_host::record::analysis::escalation::LATEST_EVENTS;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;

/// Fewer events than this are not worth reducing.
const MIN_EVENTS: usize = 2000;

/// Collects events, oldest first, and forgets the outdated ones.
#[derive(Default)]
pub(super) struct LatestEvents {
    events: Vec<FactLine>,
    /// How many events were left after the last reduction.
    kept: usize,
}

impl LatestEvents {
    pub(super) fn push(&mut self, fact: FactLine) {
        self.events.push(fact);
        if self.events.len() >= MIN_EVENTS.max(2 * self.kept) {
            self.reduce();
        }
    }

    pub(super) fn into_events(self) -> Vec<FactLine> {
        self.events
    }

    /// Keeps the latest events of each child with their whole incidents, and the events that give
    /// the run its structure.
    fn reduce(&mut self) {
        let mut is_needed = are_latest(&self.events);
        let latest = self.events.iter().zip(&is_needed).filter(|(_, is_latest)| **is_latest);
        let incidents: HashSet<u64> = latest.map(|(fact, _)| fact.incident).collect();

        // Siblings are shown in the order of their first events after the start of the root.
        let mut seen = HashSet::new();
        for (fact, is_needed) in self.events.iter().zip(&mut is_needed) {
            let is_of_child = fact.path.contains('/');
            if !is_of_child && fact.has_kind(EventKind::Starting) {
                seen.clear();
            }
            let is_first = seen.insert(fact.path.as_str());
            let is_in_latest_incident = fact.incident != 0 && incidents.contains(&fact.incident);
            *is_needed |= !is_of_child || is_first || is_in_latest_incident;
        }

        let mut is_needed = is_needed.into_iter();
        self.events.retain(|_| is_needed.next() == Some(true));
        self.kept = self.events.len();
    }
}

/// Returns for each event whether it is among the last of its path, or the last of its kind there.
/// A hold or a failure, for example, still matters after any number of other events.
fn are_latest(events: &[FactLine]) -> Vec<bool> {
    let mut later: HashMap<&str, usize> = HashMap::new();
    let mut kinds = HashSet::new();
    let mut are_latest = vec![false; events.len()];
    for (fact, is_latest) in events.iter().zip(&mut are_latest).rev() {
        let count = later.entry(&fact.path).or_default();
        *count += 1;
        let is_last_of_kind = kinds.insert((&fact.path, &fact.kind, fact.is_unrequested_end()));
        *is_latest = *count <= LATEST_EVENTS || is_last_of_kind;
    }
    are_latest
}
