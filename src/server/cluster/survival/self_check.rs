//! What a node has found out about itself. The engine's `Check` is the form in which it publishes
//! that.

use std::collections::{BTreeMap, BTreeSet};

use woodward_engine::cluster::{Check, Name, Published};
use woodward_model::util::values::fnv1a;

/// The results of this node's checks for one group.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::cluster) struct GroupCheck {
    /// What this host lacks, once the current tree has been checked. The text is empty if it lacks
    /// nothing.
    pub lacks: Option<String>,
    /// Whether it lacks only the data, so that the group would start.
    pub starts_empty: bool,
    /// The [`digest`] of the active node's usage that this host was compared with.
    pub basis: String,
    /// What the group uses on this node, if it runs here or ran here last.
    pub usage: Option<String>,
    /// The mount point for which a service of the group is waiting on this node.
    pub unmounted: Option<String>,
    /// A mount point that does not respond, while a service of the group is failing on this node.
    pub hung: Option<String>,
    /// The part of `lacks` that rules out a planned move: a file system that is not mounted or
    /// that hangs, or a data directory that is missing.
    pub storage: Option<String>,
    /// What only scheduled jobs lack. It has no effect on where the group runs.
    pub jobs: Option<String>,
}

pub(super) fn digest(usage: Option<&str>) -> String {
    usage.map(|usage| format!("{:x}", fnv1a(usage.bytes()))).unwrap_or_default()
}

/// How this node's release of a group has fared on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(in crate::cluster) struct TrackRecord {
    pub is_deploying: bool,
    /// Whether its deploy has failed, or the group has given up on it and has not run since.
    pub has_failed: bool,
    /// When it last ran, in milliseconds since 1970.
    pub ran: Option<u64>,
}

impl TrackRecord {
    pub(in crate::cluster) fn entries(self, group: &str) -> impl Iterator<Item = (Name, Name)> {
        let all = [
            self.is_deploying.then_some(Check::Deploying { group }),
            self.has_failed.then_some(Check::ReleaseFailed { group }),
            self.ran.map(|at| Check::Ran { group, at }),
        ];
        all.into_iter().flatten().map(Check::entry)
    }
}

/// The results of this node's checks.
#[derive(Clone, Debug, Default)]
pub(in crate::cluster) struct SelfCheck {
    pub groups: BTreeMap<Name, GroupCheck>,
    /// The nodes that this node could not fence, each with the reason.
    pub fence_faults: BTreeMap<Name, String>,
    /// The IDs of the etcd members on this host, and of those that this node can use.
    pub members: Option<[BTreeSet<u64>; 2]>,
    /// A clause about a certificate that has expired or soon will.
    pub certificate: Option<String>,
}

impl SelfCheck {
    pub(in crate::cluster) fn entries(&self) -> Vec<(Name, Name)> {
        let members = self.members.clone().map(|sets| sets.map(Vec::from_iter));
        let mut checks = vec![Check::Marker];

        for (group, check) in &self.groups {
            checks.extend(check.lacks.as_deref().map(|what| Check::Lacks { group, what }));
            checks.extend(check.usage.as_deref().map(|json| Check::Usage { group, json }));
            checks
                .extend(check.unmounted.as_deref().map(|point| Check::Unmounted { group, point }));
            checks.extend(check.hung.as_deref().map(|point| Check::Hung { group, point }));
            checks.extend(check.storage.as_deref().map(|what| Check::Storage { group, what }));
            checks.extend(check.jobs.as_deref().map(|what| Check::JobsLack { group, what }));
            if check.starts_empty {
                checks.push(Check::StartsEmpty { group });
            }
            checks.push(Check::Basis { group, digest: &check.basis });
        }
        checks.extend(self.fence_faults.iter().map(|(node, why)| Check::FenceFault { node, why }));
        if let Some([hosted, reached]) = &members {
            checks.extend([Check::Hosted(hosted), Check::Reached(reached)]);
        }
        checks.extend(self.certificate.as_deref().map(Check::Certificate));

        checks.into_iter().map(Check::entry).collect()
    }
}

/// Returns whether a standby runs a woodward that ignores what a group uses on its `owner`.
pub(super) fn ignores_usage(standby: Published<'_>, group: &str, owner: Published<'_>) -> bool {
    owner.usage(group).is_some() && standby.basis(group).is_none()
}

/// Returns whether a standby has yet to compare itself with what a group uses on its `owner`.
pub(super) fn is_behind(standby: Published<'_>, group: &str, owner: Published<'_>) -> bool {
    standby.basis(group).is_some_and(|basis| basis != digest(owner.usage(group)))
}
