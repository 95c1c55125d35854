//! Keeps recent events in memory, with a size limit and lookup by path and by incident.
//!
//! Each path also has a limit of its own, so a child in a crash loop evicts its own old events and not those
//! of other children.

use std::collections::{BTreeMap, HashSet};
use std::ops::Bound;

use super::fact::FactLine;
use super::format::is_within;
use super::packed::{Entry, Packed};
use super::steady::steady;
use crate::settings::Settings;

/// The events of each path, oldest first.
#[derive(Debug)]
pub(super) struct Ledger {
    /// The maximum size of all events together, in bytes.
    bound: usize,
    /// The maximum number of events per path.
    per_path: usize,
    last: u64,
    bytes: usize,
    paths: BTreeMap<Box<str>, Packed>,
}

impl Ledger {
    /// Creates an empty store with the limits from the settings.
    pub(super) fn new(settings: &Settings) -> Ledger {
        Ledger {
            bound: settings.memory_facts.bytes(),
            per_path: settings.memory_facts_per_child.0 as usize,
            last: 0,
            bytes: 0,
            paths: BTreeMap::new(),
        }
    }

    /// Adds an event of an earlier daemon, unless it is a duplicate. Call this oldest first. Sequence numbers
    /// continue after it.
    pub(super) fn take_over(&mut self, line: &FactLine) {
        if self.paths.get(line.path.as_str()).is_none_or(|facts| !facts.has(line.seq)) {
            self.last = self.last.max(line.seq);
            self.push(line);
        }
    }

    /// Returns the highest known incident number.
    pub(super) fn last_incident(&self) -> u64 {
        self.all().map(|entry| entry.incident).max().unwrap_or(0)
    }

    /// Allocates the next sequence number.
    pub(super) fn next(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Adds an event that already has its sequence number.
    pub(super) fn push(&mut self, line: &FactLine) {
        let facts = match self.paths.get_mut(line.path.as_str()) {
            Some(facts) => facts,
            None => self.paths.entry(line.path.as_str().into()).or_default(),
        };
        let before = facts.size();
        facts.push(line);
        if facts.len() > self.per_path {
            facts.pop_front();
        }
        self.bytes = self.bytes + facts.size() - before;
        while self.bytes > self.bound {
            self.make_room();
        }
    }

    /// Evicts the oldest eighth of all events. Finding them takes a pass over every path, so many are evicted
    /// at once.
    fn make_room(&mut self) {
        // Count the events that are still stored, because one path may have used most sequence numbers and
        // dropped those events.
        let mut kept: Vec<u64> = self.all().map(|entry| entry.seq).collect();
        let eighth = kept.len() / 8;
        let until = *kept.select_nth_unstable(eighth).1;
        self.paths.retain(|_, facts| {
            let old = facts.iter("").take_while(|entry| entry.seq <= until).count();
            (0..old).for_each(|_| facts.pop_front());
            facts.len() > 0
        });
        self.bytes = self.paths.values().map(Packed::size).sum();
    }

    /// Returns the events at or below `path`, oldest first.
    pub(super) fn within(&self, path: &str) -> Vec<FactLine> {
        read(self.entries(path))
    }

    /// Like [`EventStore::within`], but corrects the timestamps for later changes of the wall clock.
    pub(super) fn steady_within(&self, path: &str) -> Vec<FactLine> {
        // Clock changes are recorded among the daemon's own events.
        let mut facts = steady(read(self.entries(path).chain(self.own())));
        facts.retain(|fact| is_within(&fact.path, path));
        facts
    }

    /// Returns the events of these incidents, oldest first. The daemon's own events are included, because
    /// they separate its runs.
    pub(super) fn of_incidents(&self, incidents: &[u64]) -> Vec<FactLine> {
        let incidents: HashSet<u64> = incidents.iter().copied().collect();
        let own = self.own().filter(|entry| entry.incident == 0);
        read(own.chain(self.all().filter(|entry| incidents.contains(&entry.incident))))
    }

    fn entries(&self, path: &str) -> impl Iterator<Item = Entry<'_>> {
        let from = self.paths.range::<str, _>((Bound::Included(path), Bound::Unbounded));
        // `a/b` and `a/b/c` are within `a/b`, but `a/b#1`, which sorts between them, is not.
        let near = from.take_while(move |(key, _)| key.starts_with(path));
        near.filter(move |(key, _)| is_within(key, path)).flat_map(|(key, facts)| facts.iter(key))
    }

    /// Returns the events about the daemon itself, which have an empty path.
    fn own(&self) -> impl Iterator<Item = Entry<'_>> {
        self.paths.get("").into_iter().flat_map(|facts| facts.iter(""))
    }

    fn all(&self) -> impl Iterator<Item = Entry<'_>> {
        self.paths.iter().flat_map(|(key, facts)| facts.iter(key))
    }
}

/// Decodes events, oldest first and without duplicates.
fn read<'l>(entries: impl Iterator<Item = Entry<'l>>) -> Vec<FactLine> {
    let mut entries: Vec<Entry<'_>> = entries.collect();
    entries.sort_unstable_by_key(|entry| entry.seq);
    entries.dedup_by_key(|entry| entry.seq);
    entries.into_iter().filter_map(Entry::read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(ledger: &mut Ledger, path: &str, incident: u64, text: &str) {
        let mut line = FactLine::note(0, incident, path, 1, "test", text.to_owned());
        line.seq = ledger.next();
        ledger.push(&line);
    }

    fn texts(lines: Vec<FactLine>) -> Vec<String> {
        lines.into_iter().map(|line| line.text).collect()
    }

    #[test]
    fn facts_are_found_by_path_and_by_incident() {
        let mut ledger = Ledger::new(&Settings::default());
        for (path, incident, text) in [("a", 1, "1"), ("a/b/c", 1, "2"), ("a/b#1", 2, "3"), ("a/b", 2, "4")] {
            push(&mut ledger, path, incident, text);
        }
        let check = |path, found: &[&str]| assert_eq!(texts(ledger.within(path)), found);
        check("a/b", &["2", "4"]);
        check("a", &["1", "2", "3", "4"]);
        check("", &["1", "2", "3", "4"]);
        check("a/", &[]);
        assert_eq!(texts(ledger.of_incidents(&[2])), ["3", "4"]);
    }

    #[test]
    fn facts_of_one_path_are_told_by_the_clock_as_it_was_set_since() {
        let mut ledger = Ledger::new(&Settings::default());
        push(&mut ledger, "t/a", 1, "before");
        push(&mut ledger, "t/b", 1, "of another");
        let mut set = crate::record::steady::clock_set(5000, 5000);
        set.seq = ledger.next();
        ledger.push(&set);
        let found: Vec<_> =
            ledger.steady_within("t/a").into_iter().map(|fact| (fact.at, fact.text)).collect();
        assert_eq!(found, [(5000, "before".to_owned())]);
    }

    #[test]
    fn a_child_that_crashes_for_ever_pushes_out_its_own_facts_only() {
        let mut ledger = Ledger::new(&Settings::default());
        push(&mut ledger, "quiet", 1, "here");
        for n in 0..10_000 {
            push(&mut ledger, "loud", n, &n.to_string());
        }
        assert_eq!(texts(ledger.within("quiet")), ["here"]);
        let loud = texts(ledger.within("loud"));
        assert_eq!((loud.len(), loud[255].as_str()), (256, "9999"));
    }

    #[test]
    fn what_quiet_children_did_outlives_the_noise_of_a_loud_one() {
        let mut ledger = Ledger::new(&Settings::default());
        for n in 0..1000 {
            push(&mut ledger, &format!("quiet/{n}"), n, "started");
        }
        for n in 0..100_000 {
            push(&mut ledger, "loud", n, "ended");
        }
        let mut before = 0;
        for n in 0.. {
            push(&mut ledger, &format!("many/{n}"), n, "some text of a usual length, say so");
            if ledger.bytes < before {
                break;
            }
            before = ledger.bytes;
        }
        assert!(ledger.bytes > ledger.bound / 2, "{} of {}", ledger.bytes, ledger.bound);
    }

    #[test]
    fn memory_is_bounded_over_all_paths() {
        let mut ledger = Ledger::new(&Settings::default());
        for n in 0..50_000 {
            push(&mut ledger, &format!("t/{}", n % 1000), n, "some text of a usual length, say so");
        }
        assert!(ledger.bytes <= ledger.bound);
        let kept: usize = ledger.paths.values().map(Packed::size).sum();
        assert_eq!(ledger.bytes, kept);
        assert!(kept > ledger.bound / 2);
        let seqs: Vec<u64> = ledger.within("").iter().map(|line| line.seq).collect();
        assert!(seqs.iter().copied().eq(seqs[0]..=50_000), "the oldest have gone");
    }
}
