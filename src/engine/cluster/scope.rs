//! Limits the heartbeats that a node of a large cluster receives, so that the store's load grows
//! linearly.
//!
//! A node needs the heartbeats of the nodes that share a group with it. It also watches the next
//! nodes by name, so that the death of a node that shares no group is noticed too. While that is a
//! large part of the cluster, one ordered watch covers everything and this module is idle.
//!
//! Otherwise the embedder watches several ranges of keys, and their changes arrive in no common
//! order. Heartbeats are used as they arrive: each belongs to one key, and a takeover requires the
//! revision of the last one seen. Any other change only prompts a new read, so decisions still rest
//! on one consistent revision.
//!
//! The remaining nodes are seen only in reads. The revision of a heartbeat shows its age: it was
//! written before this node received any later revision. That time is never too early, so it is as
//! safe as seeing the heartbeat.
//!
//! This takes effect from eight nodes on. In the daemon, `cluster/state_watch.rs` runs the watches.

use super::machine::Cluster;
use super::{Effect, Key, Name, Value};
use crate::interface::time::Time;
use std::collections::{BTreeSet, VecDeque};

/// A smaller cluster is always watched as a whole.
const MIN_NODES: usize = 8;
/// The number of nodes that are watched only because they come next by name.
const NEIGHBOURS: usize = 2;
/// The most revisions that are remembered between two reads.
const MAX_ARRIVALS: usize = 4096;

/// The state of a watch that covers only some nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Scope {
    nodes: BTreeSet<Name>,
    /// Increasing revisions, each with the time at which it arrived.
    arrivals: VecDeque<(u64, Time)>,
    /// The time up to which the last read shows the heartbeats of the nodes outside the scope.
    known_until: Time,
    /// Something has changed that only a read delivers.
    is_stale: bool,
}

impl Scope {
    fn record_arrival(&mut self, revision: u64, now: Time) {
        if self.arrivals.back().is_none_or(|(last, _)| *last < revision) {
            self.arrivals.push_back((revision, now));
        }
        if self.arrivals.len() > MAX_ARRIVALS {
            self.arrivals.pop_front();
        }
    }
}

impl Cluster {
    /// Returns the nodes whose keys this node has to watch, or `None` if it should watch
    /// everything.
    pub fn needed_nodes(&self) -> Option<BTreeSet<Name>> {
        let is_member =
            |node: &&Name| self.register.member(node).is_some_and(|one| one.fenced.is_none());
        let members: Vec<&Name> = self.nodes().filter(is_member).collect();
        if members.len() < MIN_NODES {
            return None;
        }
        let me = &self.config.me;
        let next = members.iter().cycle().skip(members.partition_point(|node| *node <= me));
        let mut needed: BTreeSet<Name> =
            next.take(NEIGHBOURS).map(|node| (*node).clone()).collect();
        needed.insert(me.clone());
        for group in &self.config.groups {
            needed.extend(group.nodes.iter().cloned());
            needed
                .extend(self.register.owner(&group.name).and_then(|(_, owner)| owner.node.clone()));
        }
        (needed.len() * 2 <= members.len()).then_some(needed)
    }

    /// Declares what the watch covers from the last [`super::Event::Read`] on: the keys of these
    /// nodes and of all groups, in any order, or with `None` everything, in order.
    pub fn set_watched_nodes(&mut self, nodes: Option<BTreeSet<Name>>) {
        self.scope = nodes.map(|nodes| Scope { nodes, ..self.scope.take().unwrap_or_default() });
    }

    /// Returns whether the embedder has to begin a read of the cluster state, while the watch
    /// continues. Each need is reported once.
    pub fn take_need_to_read(&mut self) -> bool {
        self.scope.as_mut().is_some_and(|scope| std::mem::take(&mut scope.is_stale))
    }

    /// Notes that the cluster state has changed in a way that a partial watch may not report.
    pub(super) fn mark_stale(&mut self) {
        if let Some(scope) = &mut self.scope {
            scope.is_stale = true;
        }
    }

    pub(super) fn is_watched(&self, node: &Name) -> bool {
        self.scope.as_ref().is_none_or(|scope| scope.nodes.contains(node))
    }

    /// Returns the time up to which this node has learned of a node's heartbeats.
    pub(super) fn heartbeats_known_until(&self, node: &Name) -> Time {
        match &self.scope {
            Some(scope) if !self.is_watched(node) => scope.known_until,
            _ => self.now,
        }
    }

    /// Returns the latest revision that shows the watch to be working.
    pub(super) fn watched_revision(&self) -> u64 {
        self.register.revision.max(self.register.revision_of(&Key::Beat(self.config.me.clone())))
    }

    /// Handles changes from a partial watch.
    pub(super) fn handle_unordered_changes(
        &mut self,
        revision: u64,
        changes: Vec<(Key, Option<Value>)>,
        effects: &mut Vec<Effect>,
    ) {
        for (key, value) in changes {
            match (&key, value) {
                (Key::Beat(_), Some(_)) if revision <= self.register.revision_of(&key) => {}
                (Key::Beat(_), Some(value)) => {
                    self.handle_key_change(&key, Some(&value), true, effects);
                    self.register.entries.insert(key, (revision, value));
                }
                _ if self.affects_decisions(&key) => self.mark_stale(),
                _ => {}
            }
        }
        if self.watched_revision() >= self.seen {
            self.behind_since = None;
        }
        if let Some(scope) = &mut self.scope {
            scope.record_arrival(revision, self.now);
        }
    }

    /// Returns whether a key can matter to this node's groups. Another group can, through `apart`,
    /// if it may run on one of their nodes.
    fn affects_decisions(&self, key: &Key) -> bool {
        let is_kept_apart = |group: &Name| {
            let pairs = self
                .nodes()
                .filter_map(|node| self.register.member(node))
                .flat_map(|one| &one.apart);
            pairs.into_iter().any(|(a, b)| a == group || b == group)
        };
        match key {
            Key::Owner(group) => self.group_index(group).is_some() || is_kept_apart(group),
            Key::State(group)
            | Key::Avoid(group, _)
            | Key::Cleanup(group, _)
            | Key::Move(group)
            | Key::Probe(group) => self.group_index(group).is_some(),
            Key::Epoch(_) | Key::Beat(_) | Key::Drained(_) | Key::Off(_) | Key::Maintenance => true,
        }
    }

    /// Dates the heartbeats of unwatched nodes that a read has found to be newer than revision
    /// `before`.
    pub(super) fn date_unwatched_heartbeats(&mut self, before: u64) {
        let Some(scope) = &mut self.scope else { return };
        for (node, seen) in self.peers.iter_mut().filter(|(node, _)| !scope.nodes.contains(*node)) {
            let [beat, epoch] =
                [Key::Beat, Key::Epoch].map(|key| self.register.revision_of(&key(node.clone())));
            let next = scope.arrivals.partition_point(|(revision, _)| *revision < beat.max(epoch));
            if let Some((_, at)) = scope.arrivals.get(next)
                && beat.max(epoch) > before
            {
                seen.at = *at;
            }
        }
        let covered =
            scope.arrivals.partition_point(|(revision, _)| *revision <= self.register.revision);
        if let Some((_, at)) = scope.arrivals.drain(..covered).next_back() {
            scope.known_until = at;
        }
        scope.record_arrival(self.register.revision, self.now);
    }
}
