//! Tracks which other nodes are alive, by the time of their last heartbeat on this node's clock.
//!
//! A node that has sent no heartbeat for its announced `wait` is *silent*: its lease has expired,
//! and its groups may be taken over. A node that is listed in the cluster state but has not been
//! seen to send a heartbeat is *doubtful*, and is not assigned any group yet.

use super::machine::Cluster;
use super::place::Presence;
use super::{Effect, Fact, HeartbeatStatus, Name};
use crate::interface::time::Time;
use std::time::Duration;

/// The number of consecutive missed heartbeats after which a node counts as unresponsive.
const MAX_MISSED_HEARTBEATS: u32 = 10;

/// The heartbeat history of another node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Peer {
    /// When the node's heartbeat key or epoch key last changed.
    pub at: Time,
    /// Since when the heartbeats have arrived without a gap longer than half of the node's `hold`.
    pub steady: Time,
    /// A heartbeat has actually been observed, not only read from the store.
    pub proved: bool,
    /// The node is silent, and this has been reported.
    pub silent: bool,
}

impl Cluster {
    /// Gives the other nodes more time if this node woke up `late`, because it has not yet seen the
    /// heartbeats that they sent meanwhile.
    pub(super) fn compensate_for_late_wakeup(&mut self, late: Duration) {
        if late >= self.config.timing.beat {
            for peer in self.peers.values_mut().filter(|peer| !peer.silent) {
                peer.at = peer.at + late;
            }
        }
    }

    /// Records a change of a node's heartbeat key or, if `epoch` is true, of its epoch key.
    pub(super) fn record_heartbeat(
        &mut self,
        node: &Name,
        epoch: bool,
        live: bool,
        effects: &mut Vec<Effect>,
    ) {
        let now = self.now;
        let gap =
            self.register.member(node).map_or(Duration::ZERO, |member| member.timing.hold / 2);
        // A change between two reads proves that the node is alive. Two keys from the same read
        // prove nothing.
        let known = self.peers.get(node).is_some_and(|peer| peer.at < now);
        let peer = self.peers.entry(node.clone()).or_insert(Peer {
            at: now,
            steady: now,
            proved: false,
            silent: false,
        });

        if epoch || now.since(peer.at) > gap {
            peer.steady = now;
        }
        peer.at = now;

        let was_proved = peer.proved;
        peer.proved = live || (!epoch && (was_proved || known));
        if std::mem::take(&mut peer.silent) {
            effects.push(Effect::Fact(Fact::NodeBack { node: node.clone() }));
            self.dirty = true;
        }
        self.dirty |= !was_proved;
    }

    /// Records that a node's term has ended, so its earlier heartbeats no longer count.
    pub(super) fn record_peer_term_end(&mut self, node: &Name) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.proved = false;
        }
    }

    /// Marks and reports the nodes that have become silent.
    pub(super) fn detect_silent_nodes(&mut self, effects: &mut Vec<Effect>) {
        if !self.watch.is_known() {
            return;
        }
        let is_overdue = |(node, peer): &(&Name, &Peer)| {
            let has_term = self.register.member(node).is_some_and(|member| member.fenced.is_none());
            has_term
                && !peer.silent
                && self
                    .register
                    .wait_for(node)
                    .is_some_and(|wait| peer.at + wait <= self.heartbeats_known_until(node))
        };
        let overdue: Vec<Name> =
            self.peers.iter().filter(is_overdue).map(|(node, _)| node.clone()).collect();
        for node in overdue {
            let Some(peer) = self.peers.get_mut(&node) else { continue };
            peer.silent = true;
            peer.proved = false;
            let silent = self.now.since(peer.at).as_millis() as u64;
            effects.push(Effect::Fact(Fact::NodeDead { node, silent }));
            self.dirty = true;
        }
    }

    pub(super) fn liveness_deadline(&self) -> Option<Time> {
        if !self.watch.is_known() {
            return None;
        }
        let watched =
            self.peers.iter().filter(|(node, peer)| !peer.silent && self.is_watched(node));
        let moments = watched.filter_map(|(node, peer)| {
            self.register.member(node).filter(|member| member.fenced.is_none())?;
            Some(peer.at + self.register.wait_for(node)?)
        });
        moments.min()
    }

    /// Returns whether a node has missed many heartbeats. It may not count as dead yet, because
    /// `wait` is long during a pause.
    pub(super) fn is_unresponsive(&self, node: &Name) -> bool {
        let beat = self.register.member(node).map_or(Duration::ZERO, |member| member.timing.beat);
        self.peers.get(node).is_some_and(|peer| peer.at + beat * MAX_MISSED_HEARTBEATS <= self.now)
    }

    /// Returns whether a node has missed a heartbeat, so that it may just have died.
    pub(super) fn is_overdue(&self, node: &Name) -> bool {
        let beat = self.register.member(node).map_or(Duration::ZERO, |member| member.timing.beat);
        self.peers.get(node).is_none_or(|peer| peer.at + beat * 2 <= self.now)
    }

    /// Returns what is known about whether a node is alive, as placement needs it.
    pub(super) fn presence(&self, node: &Name) -> Presence {
        let Some(member) = self.register.member(node) else { return Presence::Absent };
        if *node == self.config.me {
            let is_alive = self.active_term().is_some() && self.leaving.is_none();
            return if is_alive { Presence::Alive } else { Presence::Absent };
        }
        match (&member.fenced, self.peers.get(node)) {
            (Some(by), _) if by == node => Presence::Absent,
            (Some(_), _) => Presence::Fenced,
            (None, Some(peer)) if peer.silent => Presence::Silent,
            (None, Some(peer)) if peer.proved => Presence::Alive,
            (None, _) => Presence::Doubtful,
        }
    }

    /// Returns a node's heartbeat status for display.
    pub(super) fn heartbeat_status(&self, node: &Name) -> HeartbeatStatus {
        let at = self.peers.get(node).map_or(self.now, |peer| peer.at);
        match self.presence(node) {
            Presence::Alive | Presence::Doubtful => HeartbeatStatus::Fresh { at },
            Presence::Silent => HeartbeatStatus::Silent { at },
            Presence::Fenced => HeartbeatStatus::Fenced,
            Presence::Absent => HeartbeatStatus::Absent,
        }
    }
}
