//! Previews what would happen if nodes died, using the same placement as a real takeover.

use super::group::Failback;
use super::place::{Placement, PlacementOptions, PlacementResult, Presence};
use super::register::{MoveRequest, Why};
use super::{Fencing, Group, HeartbeatStatus, Name, View};
use std::collections::BTreeMap;
use std::time::Duration;

/// What would happen to one group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Foreseen {
    /// Name of the group.
    pub group: Name,
    /// The node that runs the group now.
    pub from: Name,
    /// The node that would take over, or the reason why each node cannot.
    pub to: Result<Name, String>,
    /// The group's position in the start order on the new node, counted from 1.
    pub order: usize,
    /// The predicted downtime in milliseconds: the dead node's `wait` plus the duration of the
    /// group's last start. `None` if no start was measured, if the group needs fencing, or if
    /// no node can take over.
    pub predicted: Option<u64>,
}

impl View {
    pub(super) fn placement(&self) -> Placement<'_> {
        let mut presence: BTreeMap<Name, Presence> = self
            .seen
            .iter()
            .map(|(node, status)| {
                let presence = match status {
                    HeartbeatStatus::Absent => Presence::Absent,
                    HeartbeatStatus::Fresh { .. } => Presence::Alive,
                    HeartbeatStatus::Silent { .. } => Presence::Silent,
                    HeartbeatStatus::Fenced => Presence::Fenced,
                };
                (node.clone(), presence)
            })
            .collect();
        let own = if self.term.is_some() { Presence::Alive } else { Presence::Absent };
        presence.insert(self.me.clone(), own);
        Placement::new(&self.register, &self.groups, presence)
    }

    /// Returns the groups whose trees only other nodes have, with as much of their rules as the
    /// cluster state shows. Their nodes are listed by name, because the order of preference is
    /// not published.
    fn foreign_groups(&self) -> Vec<Group> {
        let mut nodes_of: BTreeMap<&Name, Vec<Name>> = BTreeMap::new();
        for (node, _) in &self.seen {
            for group in self.register.member(node).iter().flat_map(|member| &member.groups) {
                nodes_of.entry(group).or_default().push(node.clone());
            }
        }
        for own in &self.groups {
            nodes_of.remove(&own.name);
        }
        let group = |(name, nodes): (&Name, Vec<Name>)| Group {
            name: name.clone(),
            nodes,
            failback: Failback::Never,
            fencing: Fencing::None,
            with: Vec::new(),
            apart: Vec::new(),
            failure_timeout: Duration::ZERO,
            start_within: None,
            prepares: false,
            priority: 0,
        };
        nodes_of.into_iter().map(group).collect()
    }

    /// Returns what would happen to the groups of the nodes in `dead` if those nodes died now, in
    /// start order. Groups whose trees this node does not have come last, and their new node is
    /// only an estimate.
    pub fn foresee(&self, dead: &[Name]) -> Vec<Foreseen> {
        let mut placement = self.placement();
        for node in dead {
            placement.presence.insert(node.clone(), Presence::Silent);
        }

        let mut started: BTreeMap<Name, usize> = BTreeMap::new();
        let mut foreseen = Vec::new();
        let foreign = self.foreign_groups();
        for (at, group) in self.groups.iter().chain(&foreign).enumerate() {
            let Some(from) =
                self.register.owner(&group.name).and_then(|(_, owner)| owner.node.clone())
            else {
                continue;
            };
            if !dead.contains(&from) {
                continue;
            }

            let to = match placement.place(group, PlacementOptions::default()) {
                _ if self.register.wish(&group.name).is_some_and(MoveRequest::is_stop) => {
                    Err("it is being stopped".into())
                }
                _ if self.register.maintenance().is_some() => {
                    Err("takeovers are suspended in maintenance mode".into())
                }
                PlacementResult::On(node) => Ok(node),
                PlacementResult::WaitsFor(node) => {
                    Err(format!("no heartbeat from {node} has been seen yet"))
                }
                PlacementResult::NoEligibleNode(reasons) => Err(reasons),
            };
            placement.give(&group.name, to.as_ref().ok().cloned());

            let order = to.as_ref().map_or(0, |node| {
                let order = started.entry(node.clone()).or_default();
                *order += 1;
                *order
            });
            let has_rules = at < self.groups.len();
            let predicted =
                if to.is_ok() && has_rules { self.predict_downtime(group, &from) } else { None };
            foreseen.push(Foreseen { group: group.name.clone(), from, to, order, predicted });
        }

        foreseen
    }

    fn predict_downtime(&self, group: &Group, from: &Name) -> Option<u64> {
        if group.fencing != Fencing::None {
            return None;
        }
        let took = self.register.state(&group.name)?.start_took?;
        let wait = self.register.member(from)?.timing.wait.as_millis() as u64;
        Some(wait + took)
    }

    /// Returns the reasons why a group cannot run on a node, each as a clause whose subject is the
    /// node. The list is empty if the group runs or could run there.
    pub fn why_not(&self, group: &Name, node: &Name) -> Vec<String> {
        let Some(rules) = self.groups.iter().find(|g| g.name == *group) else {
            return vec![format!("this node does not have the tree of {group}")];
        };
        let placement = self.placement();
        if placement.node_of(group) == Some(node) && placement.presence(node) == Presence::Alive {
            return Vec::new();
        }
        let mut reasons: Vec<String> =
            placement.obstacles(rules, node).iter().map(|obstacle| obstacle.to_string()).collect();
        if placement
            .node_of(group)
            .is_some_and(|owner| placement.presence(owner) == Presence::Alive)
        {
            reasons.extend(self.register.missing_storage(group, node).map(str::to_owned));
            reasons.extend(placement.disk_held_by_standby(rules));
        } else {
            reasons.extend(placement.disk_obstacle(rules, node));
        }
        if let Some((_, owner)) = self.register.owner(group)
            && owner.node.is_none()
            && let Why::Stopped(stop) = &owner.why
        {
            reasons.push(match &stop.failed_cleanup {
                Some(failure) => {
                    format!("not allowed: {}; its cleanup failed: {failure}", stop.clause)
                }
                None => format!("not allowed: {}", stop.clause),
            });
        }
        reasons
    }
}
