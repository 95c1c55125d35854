//! Failback: moves a group back to a preferred node once that node has proved stable.
//!
//! The owner considers the first eligible node that precedes it in the group's list. All of these
//! conditions must be met:
//!
//! * That node has the same release of the group, and of the groups that would follow it.
//! * That node's heartbeats have arrived without a gap for `steady`, and none is overdue.
//! * The group is up, and none of its services was restarted for `quiet`.
//! * No cleanup of the group has failed on any node.
//! * The last observed failback of the group was more than `flap` ago.
//! * The group's probe, if it has one, succeeds on that node. The owner requests it by writing
//!   `group/G/probe`, and the preferred node writes the result to the same key.
//!
//! The group is then handed over as in any other move. If it does not come up on the preferred
//! node, it returns, and that node is avoided for a while.
//!
//! A group that an operator has moved stays where it is. A group that is colocated with another
//! (`with`) waits for that group to move first.

use super::group::{Failback, FailbackConditions};
use super::groups::{GroupState, Handover};
use super::machine::Cluster;
use super::place::are_colocated;
use super::register::{Probe, Why};
use super::{Effect, Epoch, Fact, Key, Name, Value};
use crate::interface::time::Time;
use std::time::Duration;

/// A successful probe stays valid for this long, or for `steady` if that is longer.
const PROBE_VALIDITY: Duration = Duration::from_secs(60);

/// What this node knows about the failback of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct FailbackState {
    /// When a failback of the group, or its rollback, was last seen on any node.
    pub last_seen_at: Option<Time>,
    /// The last reported reason why a failback is waiting.
    pub reported_wait: Option<String>,
    /// The preferred node from which a probe is to be requested.
    pub probe_node: Option<Name>,
    /// When a probe was last requested.
    pub probe_requested_at: Option<Time>,
    /// The epoch of a probe that the owner has requested from this node, and its result once it
    /// has finished.
    pub own_probe: Option<(Epoch, Option<Result<(), String>>)>,
}

/// Whether a group may fail back now.
enum FailbackCheck {
    /// All conditions are met.
    Allowed,
    /// A condition is not met. Contains the reason and the time at which to check again, if any.
    Blocked(String, Option<Time>),
}

impl Cluster {
    /// Begins the failback of a local group if it is allowed, and otherwise reports what it waits
    /// for.
    pub(super) fn consider_failback(&mut self, i: usize, epoch: Epoch, effects: &mut Vec<Effect>) {
        let is_up = matches!(self.local_groups[i].state, GroupState::Active { .. });
        let target = if is_up { self.failback_target(i, epoch) } else { None };
        let Some(to) = target else {
            self.local_groups[i].failback.reported_wait = None;
            return;
        };
        match self.check_failback(i, epoch, &to) {
            FailbackCheck::Allowed => {
                self.local_groups[i].failback.reported_wait = None;
                let then = Handover { to: Some(to), ..Handover::because(Why::Failback) };
                if self.may_leave(i, epoch, &then, effects) {
                    self.stop_group(i, then, effects);
                }
            }
            FailbackCheck::Blocked(why, at) => {
                if let Some(at) = at {
                    self.wake_at(at);
                }
                if self.local_groups[i].failback.reported_wait.as_ref() != Some(&why) {
                    self.local_groups[i].failback.reported_wait = Some(why.clone());
                    let group = self.config.groups[i].name.clone();
                    let left = if at.is_some() { self.time_until_failback(i, &to) } else { None };
                    effects.push(Effect::Fact(Fact::FailbackWaits { group, to, why, left }));
                }
            }
        }
    }

    /// Returns the first eligible node that precedes this one in the group's list, or `None` if the
    /// group is not to fail back.
    fn failback_target(&self, i: usize, epoch: Epoch) -> Option<Name> {
        let group = &self.config.groups[i];
        if group.failback == Failback::Never || self.has_returned_to_drained_node(i) {
            return None;
        }
        let (_, owner) = self.register.owner(&group.name).filter(|(own, _)| *own == epoch)?;
        if matches!(owner.why, Why::Moved(_)) || self.register.maintenance().is_some() {
            return None;
        }
        let own = group.nodes.iter().position(|node| *node == self.config.me)?;
        if own == 0 {
            return None;
        }
        let placement = self.placement();
        let eligible =
            group.nodes[..own].iter().filter(|node| placement.obstacles(group, node).is_empty());
        let better = eligible.min_by_key(|node| {
            self.changes_release(&group.name, node)
                || self.register.has_known_obstacle(&group.name, node)
        })?;
        // A group follows the colocated groups that start before it, and does not move ahead of
        // them.
        let mut leaders =
            self.config.groups[..i].iter().filter(|other| are_colocated(group, other));
        leaders
            .all(|leader| placement.node_of(&leader.name).is_none_or(|node| node == better))
            .then(|| better.clone())
    }

    /// Returns the milliseconds until the last of the waiting times of a failback is over.
    fn time_until_failback(&self, i: usize, to: &Name) -> Option<u64> {
        let Failback::Earned(conditions) = &self.config.groups[i].failback else { return None };
        let local = &self.local_groups[i];
        let GroupState::Active { quiet, .. } = local.state else { return None };

        let steady = self.peers.get(to)?.steady + conditions.steady;
        let flap = local.failback.last_seen_at.map_or(steady, |at| at + conditions.flap);
        let end = steady.max(quiet + conditions.quiet).max(flap);
        (end > self.now).then(|| end.since(self.now).as_millis() as u64)
    }

    fn check_failback(&mut self, i: usize, epoch: Epoch, to: &Name) -> FailbackCheck {
        let now = self.now;
        let Failback::Earned(conditions) = self.config.groups[i].failback.clone() else {
            return FailbackCheck::Blocked("failback is manual".into(), None);
        };
        let GroupState::Active { quiet, .. } = self.local_groups[i].state else {
            return FailbackCheck::Blocked(String::new(), None);
        };
        if let Some((node, _)) = self.register.failed_cleanups(&self.config.groups[i].name).first()
        {
            return FailbackCheck::Blocked(format!("its cleanup has failed on {node}"), None);
        }
        if let Some(clause) = self.placement().disk_held_by_standby(&self.config.groups[i]) {
            return FailbackCheck::Blocked(clause, None);
        }
        if let Some(group) = self.group_with_other_release(i, to) {
            return FailbackCheck::Blocked(
                format!("{to} has a different release of {group}"),
                None,
            );
        }
        if self.register.has_known_obstacle(&self.config.groups[i].name, to) {
            return FailbackCheck::Blocked(
                format!("the checks on {to} have found an obstacle"),
                None,
            );
        }

        let Some(steady) = self.peers.get(to).map(|peer| peer.steady + conditions.steady) else {
            return FailbackCheck::Blocked(format!("no heartbeat from {to} has been seen"), None);
        };
        if steady > now {
            return FailbackCheck::Blocked(
                format!(
                    "{to} has not been sending heartbeats for long enough (see `failback.steady`)"
                ),
                Some(steady),
            );
        }

        if quiet + conditions.quiet > now {
            return FailbackCheck::Blocked(
                "the group has not been running for long enough without a restart (see `failback.quiet`)"
                    .into(),
                Some(quiet + conditions.quiet),
            );
        }
        if let Some(flap) = self.local_groups[i]
            .failback
            .last_seen_at
            .map(|at| at + conditions.flap)
            .filter(|flap| *flap > now)
        {
            return FailbackCheck::Blocked(
                "the last failback was too recent (see `failback.flap`)".into(),
                Some(flap),
            );
        }

        if self.is_overdue(to) {
            let again = now + self.config.timing.beat;
            return FailbackCheck::Blocked(format!("a heartbeat of {to} is overdue"), Some(again));
        }
        if conditions.probe {
            self.check_probe(i, epoch, to, &conditions)
        } else {
            FailbackCheck::Allowed
        }
    }

    /// Returns group `i`, or a local group that would follow it, if `to` has another release of
    /// that group.
    fn group_with_other_release(&self, i: usize, to: &Name) -> Option<&Name> {
        let leader = &self.config.groups[i].name;
        let groups = self.config.groups.iter().zip(&self.local_groups);
        groups
            .filter(|(group, local)| {
                group.name == *leader || group.with.contains(leader) && local.epoch().is_some()
            })
            .map(|(group, _)| &group.name)
            .find(|group| self.changes_release(group, to))
    }

    /// Checks the result of the probe on node `to`, and requests a probe if necessary. A failed
    /// probe is repeated after `steady`.
    fn check_probe(
        &mut self,
        i: usize,
        epoch: Epoch,
        to: &Name,
        conditions: &FailbackConditions,
    ) -> FailbackCheck {
        let group = &self.config.groups[i].name;
        let request =
            self.register.probe(group).filter(|probe| probe.node == *to && probe.epoch == epoch);
        let requested_at = self.local_groups[i].failback.probe_requested_at;
        let again = requested_at.map_or(self.now, |at| at + conditions.steady);
        let is_valid =
            requested_at.is_some_and(|at| self.now < at + conditions.steady.max(PROBE_VALIDITY));
        match request.map(|probe| probe.result.clone()) {
            Some(Some(Ok(()))) if is_valid => return FailbackCheck::Allowed,
            Some(Some(Err(why))) if again > self.now => {
                return FailbackCheck::Blocked(format!("{to} cannot run it: {why}"), Some(again));
            }
            Some(None) => {}
            Some(Some(_)) | None => self.local_groups[i].failback.probe_node = Some(to.clone()),
        }
        FailbackCheck::Blocked(format!("{to} is checking whether it can run the group"), None)
    }

    /// Starts the probes that other nodes have requested from this node.
    pub(super) fn run_probes(&mut self, effects: &mut Vec<Effect>) {
        for i in 0..self.local_groups.len() {
            let group = &self.config.groups[i].name;
            let probe = self
                .register
                .probe(group)
                .filter(|probe| probe.node == self.config.me && probe.result.is_none());
            let asked = probe.map(|probe| probe.epoch);
            let running = self.local_groups[i].failback.own_probe.as_ref().map(|(epoch, _)| *epoch);
            if asked == running {
                continue;
            }
            if asked.is_some() {
                effects.push(Effect::Probe { group: group.clone() });
            }
            self.local_groups[i].failback.own_probe = asked.map(|epoch| (epoch, None));
        }
    }

    pub(super) fn handle_probe_result(&mut self, group: &Name, result: Result<(), String>) {
        let Some(i) = self.group_index(group) else { return };
        if let Some((_, answer @ None)) = &mut self.local_groups[i].failback.own_probe {
            *answer = Some(result);
            self.dirty = true;
        }
    }

    /// Returns the probe result to write, with the revision of the request that it answers.
    pub(super) fn probe_result_to_write(&self, i: usize) -> Option<(u64, Value)> {
        let (epoch, result) = self.local_groups[i].failback.own_probe.clone()?;
        let group = &self.config.groups[i].name;
        let probe = self.register.probe(group)?;
        let open = probe.node == self.config.me && probe.epoch == epoch && probe.result.is_none();
        let revision = self.register.revision_of(&Key::Probe(group.clone()));
        (open && result.is_some())
            .then(|| (revision, Value::Probe(Probe { result, ..probe.clone() })))
    }
}
