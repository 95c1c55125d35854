//! Keeps recent events in memory, with a size limit and lookup by path and by incident.
//!
//! Each path also has a limit of its own, so a child in a crash loop evicts its own old events and
//! not those of other children.

use std::collections::{BTreeMap, HashSet};

use woodward_model::plan::ChildPath;
use woodward_model::util::sort::StableSort;

use super::fact::FactLine;
use super::kinds::EventKind;
use super::packed::{PackedEvent, PackedEvents};
use super::steady::steady;
use crate::record::format::{is_within, range_within};
use crate::settings::Settings;

/// The events of each path, oldest first.
#[derive(Debug)]
pub(in crate::record) struct EventStore {
    /// The maximum size of all events together, in bytes.
    max_bytes: usize,
    /// The maximum number of events per path.
    max_per_path: usize,
    last_seq: u64,
    bytes: usize,
    paths: BTreeMap<Box<str>, PackedEvents>,
    /// The paths whose events can explain those of other paths. Each has begun an incident, was
    /// the first to be adopted in a takeover, or has an event that is not routine.
    notable: Vec<Box<str>>,
    /// The highest numbers of all incidents, and of those in which a service was adopted.
    newest_incident: u64,
    newest_takeover: u64,
}

impl EventStore {
    /// Creates an empty store with the limits from the settings.
    pub(in crate::record) fn new(settings: &Settings) -> EventStore {
        EventStore {
            max_bytes: settings.memory_facts.bytes(),
            max_per_path: settings.memory_facts_per_child.0 as usize,
            last_seq: 0,
            bytes: 0,
            paths: BTreeMap::new(),
            notable: Vec::new(),
            newest_incident: 0,
            newest_takeover: 0,
        }
    }

    /// Adds an event of an earlier daemon, unless it is a duplicate. Call this oldest first.
    /// Sequence numbers continue after it.
    pub(in crate::record) fn restore(&mut self, line: &FactLine) {
        if self.paths.get(line.path.as_str()).is_none_or(|facts| !facts.contains(line.seq)) {
            self.last_seq = self.last_seq.max(line.seq);
            self.push(line, &line.fields_as_json());
        }
    }

    /// Returns the highest known incident number.
    pub(in crate::record) fn last_incident(&self) -> u64 {
        self.all().map(|entry| entry.incident).max().unwrap_or(0)
    }

    /// Allocates the next sequence number.
    pub(in crate::record) fn next_seq(&mut self) -> u64 {
        self.last_seq += 1;
        self.last_seq
    }

    /// Adds an event that already has its sequence number. `fields` must equal
    /// [`FactLine::fields_as_json`].
    pub(in crate::record) fn push(&mut self, line: &FactLine, fields: &[u8]) {
        let facts = match self.paths.get_mut(line.path.as_str()) {
            Some(facts) => facts,
            None => self.paths.entry(line.path.as_str().into()).or_default(),
        };
        let begins_incident = line.incident > self.newest_incident && !line.is_report();
        if begins_incident {
            self.newest_incident = line.incident;
        }
        let begins_takeover =
            line.incident > self.newest_takeover && line.has_kind(EventKind::Adopted);
        if begins_takeover {
            self.newest_takeover = line.incident;
        }
        if !facts.is_notable && (begins_incident || begins_takeover || !line.is_routine()) {
            facts.is_notable = true;
            self.notable.push(line.path.as_str().into());
        }
        let before = facts.size();
        facts.push(line, fields);
        if facts.len() > self.max_per_path {
            facts.pop_front();
        }
        self.bytes = self.bytes + facts.size() - before;
        while self.bytes > self.max_bytes {
            self.evict_oldest();
        }
    }

    /// Evicts the oldest eighth of all events. Finding them takes a pass over every path, so many
    /// are evicted at once.
    fn evict_oldest(&mut self) {
        // Count the events that are still stored, because one path may have used most sequence
        // numbers and dropped those events.
        let mut kept: Vec<u64> = self.all().map(|entry| entry.seq).collect();
        let eighth = kept.len() / 8;
        let until = *kept.select_nth_unstable(eighth).1;
        self.paths.retain(|_, facts| {
            let old = facts.iter("").take_while(|entry| entry.seq <= until).count();
            for _ in 0..old {
                facts.pop_front();
            }
            facts.len() > 0
        });
        self.notable.retain(|path| self.paths.contains_key(path));
        self.bytes = self.paths.values().map(PackedEvents::size).sum();
    }

    /// Returns the events at or below `path`, oldest first.
    pub(in crate::record) fn within(&self, path: &str) -> Vec<FactLine> {
        decode_sorted(self.entries(path))
    }

    /// Returns the oldest event after which no event has been evicted.
    pub(in crate::record) fn complete_from(&self) -> Option<FactLine> {
        let stored: HashSet<u64> = self.all().map(|entry| entry.seq).collect();
        let first = (1..=self.last_seq).rev().take_while(|seq| stored.contains(seq)).last()?;
        self.all().find(|entry| entry.seq == first)?.decode()
    }

    /// Returns the last `count` events of exactly this path, oldest first.
    #[cfg(feature = "full")]
    pub(in crate::record) fn latest(&self, path: &str, count: usize) -> Vec<FactLine> {
        let Some((key, facts)) = self.paths.get_key_value(path) else { return Vec::new() };
        decode_sorted(facts.iter(key).skip(facts.len().saturating_sub(count)))
    }

    /// Returns the events of the daemon and of the notable paths that follow number `seq`, oldest
    /// first.
    #[cfg(feature = "full")]
    pub(in crate::record) fn notable_after(&self, seq: u64) -> Vec<FactLine> {
        let paths = self.notable.iter().filter_map(|path| self.paths.get_key_value(&**path));
        let events = paths.flat_map(|(key, facts)| facts.iter(key)).chain(self.daemon_events());

        decode_sorted(events.filter(|event| event.seq > seq))
    }

    /// Like [`EventStore::within`], but corrects the timestamps for later changes of the wall
    /// clock.
    pub(in crate::record) fn within_clock_corrected(&self, path: &str) -> Vec<FactLine> {
        // Clock changes are recorded among the daemon's own events.
        let mut facts = steady(decode_sorted(self.entries(path).chain(self.daemon_events())));
        facts.retain(|fact| is_within(&fact.path, path));
        facts
    }

    /// Returns the events of these incidents, oldest first. The daemon's own events are included,
    /// because they separate its runs.
    #[cfg(any(test, feature = "full"))]
    pub(in crate::record) fn in_incidents(&self, incidents: &[u64]) -> Vec<FactLine> {
        self.select(self.all(), incidents)
    }

    /// Like [`EventStore::in_incidents`], but leaves out the unrelated children that have only ever
    /// started. They explain nothing about `path`, and the start of a large tree has thousands
    /// of them.
    pub(in crate::record) fn in_incidents_around(
        &self,
        path: &str,
        incidents: &[u64],
    ) -> Vec<FactLine> {
        let others =
            ChildPath::new(path).ancestors().chain(self.notable.iter().map(|path| &**path));
        let others = others.filter_map(|path| self.paths.get_key_value(path));
        self.select(
            self.entries(path).chain(others.flat_map(|(key, facts)| facts.iter(key))),
            incidents,
        )
    }

    fn select<'s>(
        &'s self,
        events: impl Iterator<Item = PackedEvent<'s>>,
        incidents: &[u64],
    ) -> Vec<FactLine> {
        let incidents: HashSet<u64> = incidents.iter().copied().collect();
        let own = self.daemon_events().filter(|entry| entry.incident == 0);
        decode_sorted(own.chain(events.filter(|entry| incidents.contains(&entry.incident))))
    }

    fn entries(&self, path: &str) -> impl Iterator<Item = PackedEvent<'_>> {
        let near = range_within(&self.paths, path);
        near.filter(move |(key, _)| is_within(key, path)).flat_map(|(key, facts)| facts.iter(key))
    }

    /// Returns the events about the daemon itself, which have an empty path.
    fn daemon_events(&self) -> impl Iterator<Item = PackedEvent<'_>> {
        self.paths.get("").into_iter().flat_map(|facts| facts.iter(""))
    }

    fn all(&self) -> impl Iterator<Item = PackedEvent<'_>> {
        self.paths.iter().flat_map(|(key, facts)| facts.iter(key))
    }
}

/// Decodes events, oldest first and without duplicates.
fn decode_sorted<'l>(entries: impl Iterator<Item = PackedEvent<'l>>) -> Vec<FactLine> {
    let mut entries: Vec<PackedEvent<'_>> = entries.collect();
    entries.stable_sort_by_key(|entry| entry.seq);
    entries.dedup_by_key(|entry| entry.seq);
    entries.into_iter().filter_map(PackedEvent::decode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(ledger: &mut EventStore, path: &str, incident: u64, text: &str) {
        let mut line = FactLine::note(0, incident, path, 1, "test", text.to_owned());
        line.seq = ledger.next_seq();
        ledger.push(&line, b"");
    }

    fn texts(lines: Vec<FactLine>) -> Vec<String> {
        lines.into_iter().map(|line| line.text).collect()
    }

    #[test]
    fn events_are_found_by_path_and_by_incident() {
        let mut ledger = EventStore::new(&Settings::default());
        for (path, incident, text) in
            [("a", 1, "1"), ("a/b/c", 1, "2"), ("a/b#1", 2, "3"), ("a/b", 2, "4")]
        {
            push(&mut ledger, path, incident, text);
        }
        let check = |path, found: &[&str]| assert_eq!(texts(ledger.within(path)), found);
        check("a/b", &["2", "4"]);
        check("a", &["1", "2", "3", "4"]);
        check("", &["1", "2", "3", "4"]);
        check("a/", &[]);
        assert_eq!(texts(ledger.in_incidents(&[2])), ["3", "4"]);
    }

    #[test]
    fn the_events_around_a_path_omit_only_the_routine_of_unrelated_children() {
        let mut store = EventStore::new(&Settings::default());
        let mut add = |path: &str, incident, kind: &str| {
            let line = FactLine::note(0, incident, path, 1, kind, format!("{path} {kind}"));
            let seq = store.next_seq();
            store.push(&FactLine { seq, ..line }, b"");
        };
        add("t", 1, "starting");
        (0..1000).for_each(|n| add(&format!("t/s{n}"), 1, "started"));
        add("t/s5", 1, "start_failed");
        add("t/s6", 2, "starting");
        (7..1000).for_each(|n| add(&format!("t/s{n}"), 2, "adopted"));
        let around = |incident| texts(store.in_incidents_around("t/s1", &[incident])).join(", ");
        assert_eq!(
            around(1),
            "t starting, t/s1 started, t/s5 started, t/s6 started, t/s7 started, t/s5 start_failed"
        );
        assert_eq!(around(2), "t/s6 starting, t/s7 adopted");
    }

    #[test]
    fn timestamps_are_corrected_after_the_clock_is_set() {
        let mut ledger = EventStore::new(&Settings::default());
        push(&mut ledger, "t/a", 1, "before");
        push(&mut ledger, "t/b", 1, "of another");
        let mut set = crate::record::events::steady::clock_set(5000, 5000);
        set.seq = ledger.next_seq();
        ledger.push(&set, &set.fields_as_json());
        let found: Vec<_> = ledger
            .within_clock_corrected("t/a")
            .into_iter()
            .map(|fact| (fact.at, fact.text))
            .collect();
        assert_eq!(found, [(5000, "before".to_owned())]);
    }

    #[test]
    fn a_crash_looping_child_evicts_only_its_own_events() {
        let mut ledger = EventStore::new(&Settings::default());
        push(&mut ledger, "quiet", 1, "here");
        for n in 0..10_000 {
            push(&mut ledger, "loud", n, &n.to_string());
        }
        assert_eq!(texts(ledger.within("quiet")), ["here"]);
        let loud = texts(ledger.within("loud"));
        assert_eq!((loud.len(), loud[255].as_str()), (256, "9999"));
    }

    #[test]
    fn eviction_keeps_most_events_after_one_child_used_many_numbers() {
        let mut ledger = EventStore::new(&Settings::default());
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
        assert!(ledger.bytes > ledger.max_bytes / 2, "{} of {}", ledger.bytes, ledger.max_bytes);
    }

    #[test]
    fn memory_is_bounded_over_all_paths() {
        let mut ledger = EventStore::new(&Settings::default());
        for n in 0..50_000 {
            push(&mut ledger, &format!("t/{}", n % 1000), n, "some text of a usual length, say so");
        }
        assert!(ledger.bytes <= ledger.max_bytes);
        let kept: usize = ledger.paths.values().map(PackedEvents::size).sum();
        assert_eq!(ledger.bytes, kept);
        assert!(kept > ledger.max_bytes / 2);
        let seqs: Vec<u64> = ledger.within("").iter().map(|line| line.seq).collect();
        assert!(seqs.iter().copied().eq(seqs[0]..=50_000), "the oldest have gone");
    }
}
