//! Placement: chooses a node for a group. Takeovers, moves, drains, failbacks and previews all use
//! this one pure function.
//!
//! A node is *eligible* for a group if all of these are true:
//!
//! * The node is in the group's list and has its tree.
//! * The node is alive and not drained.
//! * The group has not given up on the node recently.
//! * The node runs no group that must be kept `apart` from this one.
//! * No other live node has the group's disk mounted without running the group, and no mount of it
//!   is stale.
//! * The interfaces of the group's addresses have a link, unless that is true of no eligible node.
//!
//! Nodes that are known to lack something come last, after those with an outdated release. Among
//! the others, the node that colocates the group with most of its `with` groups wins. Ties go to
//! the node that comes first in the group's list. Placement is consulted only when a group needs a
//! node, so it never moves a running group by itself.

use super::register::Order;
use super::{Group, Name, Register, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// What is known about whether a node is alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Presence {
    /// The node is sending heartbeats.
    Alive,
    /// The node is listed in the cluster state, but has not been watched long enough to know
    /// whether it is alive.
    Doubtful,
    /// The node has never joined, or has left cleanly.
    Absent,
    /// The node's heartbeats have stopped.
    Silent,
    /// Another node has ended this node's term.
    Fenced,
}

/// Why a group cannot run on a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Obstacle {
    /// The node is not in the group's list.
    NotListed,
    /// The node does not have the group's tree.
    NoTree,
    /// The node is not known to be alive.
    Away(Presence),
    /// An operator has drained the node.
    Drained(Order),
    /// The group recently gave up on the node, for this reason.
    Avoided(String),
    /// The node runs this group, which must be kept apart from the one being placed.
    Apart(Name),
    /// This interface of the group's addresses has no link, and another eligible node has its
    /// links.
    NoLink(Name),
    /// The group is moving away from the node.
    Leaves,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::NotListed => write!(f, "is not listed in `nodes`"),
            Obstacle::NoTree => write!(f, "does not have this group's tree file"),
            Obstacle::Away(Presence::Alive) => write!(f, "is alive"),
            Obstacle::Away(Presence::Doubtful) => write!(f, "has sent no heartbeat yet"),
            Obstacle::Away(Presence::Absent) => write!(f, "is not in the cluster"),
            Obstacle::Away(Presence::Silent) => write!(f, "sends no heartbeats"),
            Obstacle::Away(Presence::Fenced) => {
                write!(f, "was declared dead and has not come back")
            }
            Obstacle::Drained(order) => match &order.text {
                Some(text) => write!(f, "drained by {} ({text})", order.by),
                None => write!(f, "drained by {}", order.by),
            },
            Obstacle::Avoided(why) => write!(f, "gave up there: {why}"),
            Obstacle::Apart(group) => write!(f, "runs {group}, which `apart` keeps it away from"),
            Obstacle::NoLink(device) => write!(f, "has no link on {device}"),
            Obstacle::Leaves => write!(f, "the group is moving away from this node"),
        }
    }
}

/// The input of placement: the cluster state, plus the assignments that are decided but not
/// committed yet.
pub(super) struct Placement<'a> {
    pub register: &'a Register,
    pub groups: &'a [Group],
    pub presence: BTreeMap<Name, Presence>,
    /// Pairs of groups that must not share a node, as any node has announced them.
    pub apart: BTreeSet<(Name, Name)>,
    /// The assignments made in the current decision.
    pub given: BTreeMap<Name, Option<Name>>,
    /// Failures that are not in the cluster state yet, as group, node and reason.
    pub pending_avoids: Vec<(Name, Name, String)>,
}

/// Additional constraints for one placement.
#[derive(Clone, Copy, Default)]
pub(super) struct PlacementOptions<'a> {
    /// Choose this node if it is eligible, regardless of its rank.
    pub prefer: Option<&'a Name>,
    /// Do not choose this node.
    pub except: Option<&'a Name>,
    /// Wait for a better-ranked node that is not alive yet, because it may still join.
    pub patient: bool,
    /// Pass over the nodes that lack a mount or the data, because the group can stay where it is.
    pub is_planned: bool,
    /// Do not pass over a node that lacks only the data, because the group has failed where it is.
    pub may_start_empty: bool,
}

/// Orders the nodes for a group: not requested, lacking, outdated, separated groups, and position.
/// The lowest wins.
type Rank = (bool, bool, bool, usize, usize);

/// The result of placing a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PlacementResult {
    /// The group should run on this node.
    On(Name),
    /// The decision has to wait, because this node may turn out to be eligible.
    WaitsFor(Name),
    /// No node is eligible. Contains the reason for each node.
    NoEligibleNode(String),
}

impl<'a> Placement<'a> {
    /// Creates a placement without any uncommitted assignments.
    pub fn new(
        register: &'a Register,
        groups: &'a [Group],
        presence: BTreeMap<Name, Presence>,
    ) -> Placement<'a> {
        let announced = register.entries.values().filter_map(|(_, value)| match value {
            Value::Epoch(member) => Some(member.apart.iter().cloned()),
            _ => None,
        });
        let apart = announced.flatten().chain(pairs_apart(groups)).collect();
        Placement {
            register,
            groups,
            presence,
            apart,
            given: BTreeMap::new(),
            pending_avoids: Vec::new(),
        }
    }

    pub fn presence(&self, node: &Name) -> Presence {
        self.presence.get(node).copied().unwrap_or(Presence::Absent)
    }

    /// Returns the owner of a group, taking uncommitted assignments into account.
    pub fn node_of(&self, group: &Name) -> Option<&Name> {
        match self.given.get(group) {
            Some(node) => node.as_ref(),
            None => self.register.owner(group).and_then(|(_, owner)| owner.node.as_ref()),
        }
    }

    /// Returns everything that prevents a group from running on a node.
    pub fn obstacles(&self, group: &Group, node: &Name) -> Vec<Obstacle> {
        let mut found = self.strict_obstacles(group, node);
        let is_better = |other: &Name| {
            self.register.member(other).is_some_and(|member| member.lost_links.is_some())
                && self.register.lost_link(&group.name, other).is_none()
                && self.strict_obstacles(group, other).is_empty()
        };
        if let Some(device) = self.register.lost_link(&group.name, node)
            && group.nodes.iter().any(is_better)
        {
            found.push(Obstacle::NoLink(device.clone()));
        }
        found
    }

    /// Returns the obstacles that apply even if the group then has no node at all.
    fn strict_obstacles(&self, group: &Group, node: &Name) -> Vec<Obstacle> {
        let mut found = Vec::new();
        if !group.nodes.contains(node) {
            found.push(Obstacle::NotListed);
        }

        // A node that is leaving announces that it has no trees.
        let leaves = self.register.member(node).is_some_and(|member| member.groups.is_empty());
        let presence = if leaves { Presence::Absent } else { self.presence(node) };
        if presence != Presence::Alive {
            found.push(Obstacle::Away(presence));
        } else if !self
            .register
            .member(node)
            .is_some_and(|member| member.groups.contains(&group.name))
        {
            found.push(Obstacle::NoTree);
        }
        if let Some(order) = self.register.drained(node) {
            found.push(Obstacle::Drained(order.clone()));
        }

        let pending = self.pending_avoids.iter().find(|(g, n, _)| *g == group.name && n == node);
        let noted = self.register.avoid(&group.name, node).map(|avoid| &avoid.why);
        if let Some(why) = pending.map(|(_, _, why)| why).or(noted) {
            found.push(Obstacle::Avoided(why.clone()));
        }

        for (a, b) in &self.apart {
            let other = match (a, b) {
                (a, b) if *a == group.name => b,
                (a, b) if *b == group.name => a,
                _ => continue,
            };
            if self.node_of(other) == Some(node) {
                found.push(Obstacle::Apart(other.clone()));
            }
        }

        found
    }

    /// Returns the first obstacle that would remain even if the node's first heartbeat arrived.
    pub fn obstacle(&self, group: &Group, node: &Name) -> Option<Obstacle> {
        self.obstacles(group, node).into_iter().find(|o| *o != Obstacle::Away(Presence::Doubtful))
    }

    /// Returns why a planned move to a node is refused.
    pub fn refusal(&self, group: &Group, node: &Name) -> Option<String> {
        let obstacle = self.obstacle(group, node).map(|obstacle| obstacle.to_string());
        obstacle
            .or_else(|| self.register.missing_storage(&group.name, node).map(str::to_owned))
            .or_else(|| self.disk_held_by_standby(group))
    }

    /// Returns how many of the group's colocated groups would be on other nodes if the group ran on
    /// `node`.
    fn separated_group_count(&self, group: &Group, node: &Name) -> usize {
        let mates = self.groups.iter().filter(|other| are_colocated(group, other));
        mates
            .filter(|mate| match self.node_of(&mate.name) {
                Some(other) if self.presence(other) == Presence::Alive => other != node,
                _ => !self.obstacles(mate, node).is_empty(),
            })
            .count()
    }

    /// Chooses the node on which a group should run.
    pub fn place(&self, group: &Group, wanted: PlacementOptions) -> PlacementResult {
        let mut best: Option<(Rank, &Name)> = None;
        let mut hoped: Option<(Rank, &Name)> = None;
        let mut reasons = Vec::new();

        for (index, node) in group.nodes.iter().enumerate() {
            let lacks_storage = self.register.missing_storage(&group.name, node).is_some();
            let is_last_resort =
                wanted.may_start_empty && self.register.starts_empty(&group.name, node);
            if wanted.is_planned && lacks_storage && !is_last_resort {
                continue;
            }

            let held = if wanted.is_planned {
                self.disk_held_by_standby(group)
            } else if wanted.patient && self.register.member(node).is_none() {
                // A node that has yet to join may turn out to have a disk of its own.
                None
            } else {
                self.disk_obstacle(group, node)
            };
            if let Some(clause) = held {
                reasons.push(format!("{node}: {clause}"));
                continue;
            }

            let mut obstacles = self.obstacles(group, node);
            if wanted.except == Some(node) {
                obstacles.push(Obstacle::Leaves);
            }

            let is_outdated = self.register.is_outdated(&group.name, node);
            // The first start does not depend on which node has finished its checks.
            let is_lacking = self.register.owner(&group.name).is_some()
                && self.register.has_known_obstacle(&group.name, node);
            let separated = self.separated_group_count(group, node);
            let rank = (wanted.prefer != Some(node), is_lacking, is_outdated, separated, index);
            let better =
                |best: &Option<(_, _)>| best.as_ref().is_none_or(|(found, _)| rank < *found);
            let may_come = match obstacles.as_slice() {
                [Obstacle::Away(presence)] => wanted.patient || *presence == Presence::Doubtful,
                _ => false,
            };

            if obstacles.is_empty() && better(&best) {
                best = Some((rank, node));
            } else if may_come && better(&hoped) {
                hoped = Some((rank, node));
            }
            if let Some(first) = obstacles.first() {
                reasons.push(format!("{node}: {first}"));
            }
        }

        match (best, hoped) {
            (Some((rank, _)), Some((hope, node))) if wanted.patient && hope < rank => {
                PlacementResult::WaitsFor(node.clone())
            }
            (Some((_, node)), _) => PlacementResult::On(node.clone()),
            (None, Some((_, node))) => PlacementResult::WaitsFor(node.clone()),
            (None, None) if reasons.is_empty() => {
                PlacementResult::NoEligibleNode("no node is eligible".into())
            }
            (None, None) => PlacementResult::NoEligibleNode(reasons.join("; ")),
        }
    }

    /// Records an assignment that is not committed yet.
    pub fn give(&mut self, group: &Name, node: Option<Name>) {
        self.given.insert(group.clone(), node);
    }
}

/// Returns the pairs of groups that must not share a node, each with the lesser name first.
pub(super) fn pairs_apart(groups: &[Group]) -> Vec<(Name, Name)> {
    let pairs = groups
        .iter()
        .flat_map(|group| group.apart.iter().map(|other| (group.name.clone(), other.clone())));
    let mut pairs: Vec<_> =
        pairs.filter(|(a, b)| a != b).map(|(a, b)| if a < b { (a, b) } else { (b, a) }).collect();
    pairs.sort();
    pairs.dedup();
    pairs
}

/// Returns whether either group names the other in its `with` list.
pub(super) fn are_colocated(a: &Group, b: &Group) -> bool {
    a.name != b.name && (a.with.contains(&b.name) || b.with.contains(&a.name))
}

/// Sorts groups into start order: by descending priority and then by name, with each group after
/// those in its `with` list. Priority also breaks cycles of `with`.
pub(super) fn sort_into_start_order(groups: &mut Vec<Group>) {
    groups.sort_by(|a, b| b.priority.cmp(&a.priority).then_with(|| a.name.cmp(&b.name)));
    let mut left = std::mem::take(groups);
    while !left.is_empty() {
        let waits = |group: &Group| {
            left.iter().any(|other| other.name != group.name && group.with.contains(&other.name))
        };
        let next = left.iter().position(|group| !waits(group)).unwrap_or(0);
        groups.push(left.remove(next));
    }
}
