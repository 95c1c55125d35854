//! What a node has found out about itself, and the entries in which it publishes that.
//!
//! The entries are among the `versions` of its membership record, where earlier releases ignore them. Each
//! change rewrites that record, so an entry contains nothing that changes all the time.

use std::collections::{BTreeMap, BTreeSet};

use woodward_engine::cluster::{Name, Register};

use crate::util::values::fnv1a;

/// The entry that every node with these checks has from its start.
const MARKER: &str = "check/";
// The engine reads the next four entries too.
const LACKS: &str = "check/lacks/";
const UNMOUNTED: &str = "check/unmounted/";
const HUNG: &str = "check/hung/";
const STORAGE: &str = "check/storage/";
const EMPTY: &str = "check/empty/";
const JOBS: &str = "check/jobs/";
const BASIS: &str = "check/basis/";
const USAGE: &str = "check/usage/";
const DEPLOYING: &str = "check/deploying/";
const FAILED: &str = "check/failed/";
const RAN: &str = "check/ran/";
const FENCE: &str = "check/fence/";
const HOSTED: &str = "check/etcd/hosted";
const REACHED: &str = "check/etcd/reached";
const CERTIFICATE: &str = "check/certificate";

/// The results of this node's checks for one group.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::cluster) struct GroupCheck {
    /// What this host lacks, once the current tree has been checked. The text is empty if it lacks nothing.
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
    /// The part of `lacks` that rules out a planned move: a file system that is not mounted, or that hangs.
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
            (DEPLOYING, self.is_deploying.then(String::new)),
            (FAILED, self.has_failed.then(String::new)),
            (RAN, self.ran.map(|at| at.to_string())),
        ];
        all.into_iter().filter_map(move |(name, text)| Some((format!("{name}{group}").into(), text?.into())))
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
        let mut entries = vec![(MARKER.into(), Name::default())];
        let mut add = |name: &str, text: &str| entries.push((name.into(), text.into()));

        for (group, check) in &self.groups {
            check.lacks.iter().for_each(|what| add(&format!("{LACKS}{group}"), what));
            check.usage.iter().for_each(|usage| add(&format!("{USAGE}{group}"), usage));
            check.unmounted.iter().for_each(|point| add(&format!("{UNMOUNTED}{group}"), point));
            check.hung.iter().for_each(|point| add(&format!("{HUNG}{group}"), point));
            check.storage.iter().for_each(|what| add(&format!("{STORAGE}{group}"), what));
            check.jobs.iter().for_each(|what| add(&format!("{JOBS}{group}"), what));
            if check.starts_empty {
                add(&format!("{EMPTY}{group}"), "");
            }
            add(&format!("{BASIS}{group}"), &check.basis);
        }
        self.fence_faults.iter().for_each(|(node, why)| add(&format!("{FENCE}{node}"), why));
        for (name, ids) in [HOSTED, REACHED].into_iter().zip(self.members.iter().flatten()) {
            add(name, &ids.iter().map(|id| format!("{id:x}")).collect::<Vec<_>>().join(" "));
        }
        self.certificate.iter().for_each(|warning| add(CERTIFICATE, warning));

        entries
    }
}

/// The results that a node has published.
#[derive(Clone, Copy)]
pub(in crate::cluster) struct Published<'r>(&'r [(Name, Name)]);

impl<'r> Published<'r> {
    pub(in crate::cluster) fn of(register: &'r Register, node: &Name) -> Published<'r> {
        Published(register.member(node).map_or(&[], |member| &member.versions))
    }

    fn find(self, prefix: &str, rest: &str) -> Option<&'r str> {
        self.0.iter().find(|(name, _)| name.strip_prefix(prefix) == Some(rest)).map(|(_, text)| &**text)
    }

    fn ids(self, name: &str) -> Option<Vec<u64>> {
        Some(self.find(name, "")?.split(' ').filter_map(|id| u64::from_str_radix(id, 16).ok()).collect())
    }

    /// Returns whether the node runs a woodward that has these checks.
    pub(in crate::cluster) fn exists(self) -> bool {
        self.find(MARKER, "").is_some()
    }

    pub(super) fn lacks(self, group: &str) -> Option<&'r str> {
        self.find(LACKS, group)
    }

    pub(super) fn jobs_lack(self, group: &str) -> Option<&'r str> {
        self.find(JOBS, group)
    }

    pub(super) fn starts_empty(self, group: &str) -> bool {
        self.find(EMPTY, group).is_some()
    }

    pub(super) fn usage(self, group: &str) -> Option<&'r str> {
        self.find(USAGE, group)
    }

    /// Returns whether the node runs a woodward that ignores what a group uses on its `owner`.
    pub(super) fn ignores_usage(self, group: &str, owner: Published<'_>) -> bool {
        owner.usage(group).is_some() && self.find(BASIS, group).is_none()
    }

    /// Returns whether the node has yet to compare itself with what a group uses on its `owner`.
    pub(super) fn is_behind(self, group: &str, owner: Published<'_>) -> bool {
        self.find(BASIS, group).is_some_and(|basis| basis != digest(owner.usage(group)))
    }

    pub(in crate::cluster) fn track_record(self, group: &str) -> TrackRecord {
        TrackRecord {
            is_deploying: self.find(DEPLOYING, group).is_some(),
            has_failed: self.find(FAILED, group).is_some(),
            ran: self.find(RAN, group).and_then(|at| at.parse().ok()),
        }
    }

    pub(super) fn fence_fault(self, node: &str) -> Option<&'r str> {
        self.find(FENCE, node)
    }

    pub(super) fn hosted(self) -> Option<Vec<u64>> {
        self.ids(HOSTED)
    }

    pub(super) fn reached(self) -> Option<Vec<u64>> {
        self.ids(REACHED)
    }

    pub(super) fn certificate(self) -> Option<&'r str> {
        self.find(CERTIFICATE, "")
    }
}
