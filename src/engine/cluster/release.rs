//! Which release of a group each node has, so that no automatic move of a healthy group changes it.
//!
//! A node publishes its releases in [`super::register::Member::versions`]. A node of an earlier
//! woodward publishes only the fingerprint of its tree files, which is then compared instead.
//!
//! In the daemon, `runtime/changes/release.rs` computes the fingerprint, and
//! `cluster/problems/release.rs` reports differences.

use super::machine::Cluster;
use super::member_entries::Published;
use super::{Name, Register, Value};
use std::collections::BTreeMap;

/// What a node would run as a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Release {
    /// A fingerprint of the files.
    pub files: u64,
    /// The fingerprint of each variable's value, by that of its name. A saved variable has none,
    /// because every node reads its value from the store before it starts the group.
    pub variables: BTreeMap<u32, Option<u32>>,
    /// When an operator last deployed it on the node, in milliseconds since 1970, or 0 if none
    /// has. It is raised above the time of every earlier deploy, so that a wrong clock cannot
    /// reverse their order.
    pub deployed: u64,
}

/// How the release of one node relates to that of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Comparison {
    /// No difference is known.
    Same,
    /// The release differs, and was deployed later.
    Newer,
    /// The release differs, and was deployed earlier.
    Older,
    /// The release differs, and the order is unknown.
    Different,
}

impl Release {
    /// Only the node that runs a group knows for certain which variables are saved.
    fn matches(&self, running: &Release) -> bool {
        let is_same = |name: &u32| match running.variables.get(name) {
            Some(None) => true,
            value => value.copied().flatten() == self.variables.get(name).copied().flatten(),
        };

        self.files == running.files
            && self.variables.keys().chain(running.variables.keys()).all(is_same)
    }
}

fn compare(group: &str, other: &[(Name, Name)], running: &[(Name, Name)]) -> Comparison {
    if let (Some(other), Some(running)) =
        (Published::among(other).release(group), Published::among(running).release(group))
    {
        return match other.deployed.cmp(&running.deployed) {
            _ if other.matches(&running) => Comparison::Same,
            std::cmp::Ordering::Less => Comparison::Older,
            std::cmp::Ordering::Equal => Comparison::Different,
            std::cmp::Ordering::Greater => Comparison::Newer,
        };
    }

    match [other, running].map(|versions| versions.iter().find(|(name, _)| **name == *group)) {
        [Some(other), Some(running)] if other != running => Comparison::Different,
        _ => Comparison::Same,
    }
}

impl Register {
    /// Compares the release of a group on `node` with the one on `owner`, which runs the group or
    /// ran it last.
    pub fn compare_release(&self, group: &str, node: &Name, owner: &Name) -> Comparison {
        match (self.member(node), self.member(owner)) {
            (Some(other), Some(running)) => compare(group, &other.versions, &running.versions),
            _ => Comparison::Same,
        }
    }

    /// Returns the highest [`Release::deployed`] that any node has published for a group.
    pub fn last_deploy(&self, group: &str) -> u64 {
        let releases = self.entries.values().filter_map(|(_, value)| match value {
            Value::Epoch(member) => Published::among(&member.versions).release(group),
            _ => None,
        });
        releases.map(|release| release.deployed).max().unwrap_or(0)
    }

    /// Returns what `node` lacks for a group, or `None` if it has not checked that.
    pub(super) fn lacks(&self, group: &str, node: &Name) -> Option<&str> {
        Published::of(self, node).lacks(group)
    }

    pub(super) fn has_known_obstacle(&self, group: &str, node: &Name) -> bool {
        self.lacks(group, node).is_some_and(|what| !what.is_empty())
    }

    /// Returns whether `node` has neither the release of the group's last owner nor a newer one.
    pub(super) fn is_outdated(&self, group: &Name, node: &Name) -> bool {
        let last =
            self.owner(group).and_then(|(_, owner)| owner.node.as_ref().or(owner.from.as_ref()));
        last.is_some_and(|last| {
            matches!(
                self.compare_release(group, node, last),
                Comparison::Older | Comparison::Different
            )
        })
    }
}

impl Cluster {
    /// Returns whether moving a local group to `node` would change its release.
    pub(super) fn changes_release(&self, group: &str, node: &Name) -> bool {
        self.register.member(node).is_some_and(|other| {
            compare(group, &other.versions, &self.config.versions) != Comparison::Same
        })
    }

    /// Replaces [`super::Config::versions`]. A deploy counts as a restart, so that no failback
    /// interrupts it. It also ends the record that the previous release has given up on this
    /// node.
    pub fn set_versions(&mut self, versions: Vec<(Name, Name)>) {
        if versions == self.config.versions {
            return;
        }

        for i in 0..self.local_groups.len() {
            let group = self.config.groups[i].name.clone();
            if compare(&group, &self.config.versions, &versions) != Comparison::Same {
                self.handle_service_restart(&group);
                if let Some(at) = &mut self.local_groups[i].clear_failure_at {
                    *at = self.now;
                }
            }
        }

        self.config.versions = versions;
        self.dirty = true;
    }
}
