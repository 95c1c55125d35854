//! Groups event logs by node and merges them, so that each event appears once.
//!
//! A log can come in many forms: the daemon's response next to a copy of it, last week's copy, the
//! files of a rotated history, or one file to which a nightly job appends. Two logs belong to the
//! same node if they share an event that can happen only once, which recognizes a renamed machine.
//! Failing that, they belong together if they have the same node name.
//!
//! A timestamp does not identify an event, because timestamps are corrected by the current clock
//! whenever a log is printed. The log that ends last supplies the timestamps. Events from other
//! logs are inserted relative to the events that both logs share, and otherwise by time.

use std::collections::{HashMap, HashSet};

use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed::EventData;
use woodward_model::util::sort::StableSort;

use super::NodeLog;

/// Merges `sources` into one log per node. A source may repeat events of other sources or of
/// itself.
pub fn merge_by_node(sources: Vec<Vec<FactLine>>) -> Vec<NodeLog> {
    let mut pieces: Vec<Segment> = sources.into_iter().flat_map(split_into_segments).collect();
    pieces
        .stable_sort_by_key(|piece| std::cmp::Reverse(piece.facts.last().map(|last| last.fact.at)));
    let mut nodes: Vec<Segment> = Vec::new();
    for piece in pieces {
        let same = nodes.iter().position(|node| node.shares_unique_event(&piece));
        match same.or_else(|| nodes.iter().position(|node| node.node == piece.node)) {
            Some(same) => nodes[same].merge(piece),
            None => nodes.push(piece),
        }
    }
    let facts = |noted: Vec<KeyedEvent>| noted.into_iter().map(|noted| noted.fact).collect();
    nodes
        .into_iter()
        .map(|Segment { node, facts: noted }| NodeLog { node, facts: facts(noted) })
        .collect()
}

/// A sequence of events from one node, in order and without repetitions.
struct Segment {
    node: String,
    facts: Vec<KeyedEvent>,
}

/// An event, with the data that identifies it in another log.
struct KeyedEvent {
    fact: FactLine,
    /// The serialized event without its timestamps.
    key: String,
    /// The ID of the boot in which the event happened, if its segment shows it.
    boot: Option<String>,
}

/// Splits a source wherever another log begins in it. Returns nothing if the source has no cluster
/// events.
fn split_into_segments(source: Vec<FactLine>) -> Vec<Segment> {
    let Some(node) = source.iter().rev().find_map(author).map(str::to_owned) else {
        return Vec::new();
    };
    let mut parts = Vec::new();
    let mut part = Vec::<FactLine>::new();
    let mut tracker = SegmentTracker::default();
    // The index at which time last went backward. A clock was set, the machine has no
    // battery-backed clock, or another log begins there.
    let mut back = None;
    for fact in source {
        let mut has_lower_number = false;
        if let Some(last) = part.last()
            && last.at > fact.at
        {
            back = Some(part.len());
            has_lower_number = last.seq > fact.seq && !fact.begins_run();
        }

        let begins_another_log = tracker.is_repeat(&fact)
            || back.is_some() && (has_lower_number || tracker.is_out_of_order(&fact));
        if begins_another_log {
            let rest = part.split_off(back.take().unwrap_or(part.len()));
            parts.push(std::mem::replace(&mut part, rest));
            tracker = SegmentTracker::default();
            for fact in &part {
                tracker.add(fact);
            }
        }
        tracker.add(&fact);
        part.push(fact);
    }
    parts.push(part);
    parts.into_iter().map(|part| Segment::new(node.clone(), part)).collect()
}

/// Tracks the events of the current segment, to detect where another log begins.
#[derive(Default)]
struct SegmentTracker {
    /// The keys of the unique events so far.
    unique_keys: HashSet<String>,
    /// The latest epoch of each group and the latest term. These numbers only increase.
    last: HashMap<String, u64>,
}

impl SegmentTracker {
    fn is_repeat(&self, fact: &FactLine) -> bool {
        is_unique(fact) && self.unique_keys.contains(&identity_key(fact))
    }

    /// Returns whether `fact` has a lower epoch or term than an event before it.
    fn is_out_of_order(&self, fact: &FactLine) -> bool {
        epoch_or_term(fact)
            .is_some_and(|number| self.last.get(&fact.path).is_some_and(|last| *last > number))
    }

    fn add(&mut self, fact: &FactLine) {
        if is_unique(fact) {
            self.unique_keys.insert(identity_key(fact));
        }
        if let Some(number) = epoch_or_term(fact) {
            self.last.insert(fact.path.clone(), number);
        }
    }
}

fn epoch_or_term(fact: &FactLine) -> Option<u64> {
    match fact.event() {
        EventData::GroupStarting { epoch } | EventData::GroupDown { epoch, .. } => epoch,
        EventData::ClusterJoined { term } => term,
        _ => None,
    }
}

/// Returns the name of the node that has logged a cluster event.
pub(super) fn author(fact: &FactLine) -> Option<&str> {
    if is_cluster_event(fact) { fact.marks().node } else { None }
}

/// Returns whether the event comes from the daemon's cluster task.
fn is_cluster_event(fact: &FactLine) -> bool {
    fact.is_of_group()
        || matches!(fact.event_kind(), EventKind::ClusterJoined | EventKind::TermOver)
}

/// Returns whether the event can occur only once: terms and epochs are numbered, and each daemon
/// numbers its events.
fn is_unique(fact: &FactLine) -> bool {
    fact.epoch().is_some()
        || matches!(
            fact.event(),
            EventData::ClusterJoined { term: Some(_) } | EventData::TermOver { term: Some(_), .. }
        )
}

fn identity_key(fact: &FactLine) -> String {
    // Serializing plain values cannot fail.
    serde_json::to_string(&fact.without_times()).unwrap_or_default()
}

impl Segment {
    fn new(node: String, facts: Vec<FactLine>) -> Segment {
        let mut boot = None;
        let note = |fact: FactLine| {
            if fact.has_kind(EventKind::DaemonStarted) {
                boot = fact.boot().map(str::to_owned);
            }
            KeyedEvent { key: identity_key(&fact), fact, boot: boot.clone() }
        };
        Segment { node, facts: facts.into_iter().map(note).collect() }
    }

    /// Returns, for each event of `other`, its index in this segment.
    fn indices_of(&self, other: &Segment) -> Vec<Option<usize>> {
        let mut by_key: HashMap<&str, Vec<usize>> = HashMap::new();
        for (n, noted) in self.facts.iter().enumerate() {
            by_key.entry(&noted.key).or_default().push(n);
        }
        let place = |noted: &KeyedEvent| {
            // Two machines with the same name may log identical events, but their boot IDs differ.
            let same = |n: &&usize| {
                let boot = &self.facts[**n].boot;
                boot.is_none() || noted.boot.is_none() || *boot == noted.boot
            };
            by_key.get(&*noted.key)?.iter().find(same).copied()
        };
        other.facts.iter().map(place).collect()
    }

    fn shares_unique_event(&self, other: &Segment) -> bool {
        let mut all = other.facts.iter().zip(self.indices_of(other));
        all.any(|(noted, place)| place.is_some() && is_unique(&noted.fact))
    }

    /// Inserts the events of `other` that this segment lacks.
    fn merge(&mut self, other: Segment) {
        let places = self.indices_of(&other);
        let ahead =
            |place: usize, fact: &FactLine| self.facts[place].fact.at as i64 - fact.at as i64;
        let common = other.facts.iter().zip(&places).filter(|(noted, _)| is_unique(&noted.fact));
        let common: HashMap<usize, i64> = common
            .filter_map(|(noted, place)| Some(((*place)?, ahead((*place)?, &noted.fact))))
            .collect();

        // Work backward: the clock offset measured at a shared event applies to the earlier events
        // of the same boot.
        let mut by = common.iter().max().map_or(0, |(_, by)| *by);
        let mut behind = Vec::new();
        for (mut noted, place) in other.facts.into_iter().zip(places).rev() {
            let begins_a_boot = noted.fact.begins_run();
            match place {
                Some(place) => {
                    if let Some(ahead) = common.get(&place) {
                        by = *ahead;
                        let begin = place.min(self.facts.len());
                        behind.extend(self.facts.drain(begin..).rev());
                    }
                }
                None => {
                    noted.fact.at = noted.fact.at.saturating_add_signed(by);
                    let later = |own: &KeyedEvent| {
                        (own.fact.at, own.fact.seq) > (noted.fact.at, noted.fact.seq)
                    };
                    while self.facts.last().is_some_and(later)
                        && !common.contains_key(&(self.facts.len() - 1))
                    {
                        behind.extend(self.facts.pop());
                    }
                    behind.push(noted);
                }
            }

            if begins_a_boot {
                by = 0;
            }
        }

        self.facts.extend(behind.into_iter().rev());
    }
}
