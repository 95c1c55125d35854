//! The one codec for what a node publishes about itself: its releases, its failsafe lists and the
//! results of its checks.
//!
//! These are entries of [`super::register::Member::versions`]. A node ignores the entries that it
//! does not know, and preserves them when it ends another node's term. Nodes of different releases
//! read each other's entries, so a name or text never changes. Each change of an entry rewrites the
//! membership record, so an entry contains nothing that changes all the time.

use super::release::Release;
use super::{Epoch, Name, Register};

// No tree has a slash in its name, so none of these names is that of a fingerprint.
const RELEASE: &str = "release/";
const FAILSAFE: &str = "failsafe/";
const MARKER: &str = "check/";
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
const DISK: &str = "check/disk/";
const UUID: &str = "check/uuid/";
const PROBED: &str = "check/probed/";
const STALE: &str = "check/stale/";

/// One result of a node's checks. [`Published`] reads it back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Check<'a> {
    /// The node makes checks. It publishes this from its start.
    Marker,
    /// What the host lacks for a group. The text is empty if it lacks nothing.
    Lacks { group: &'a str, what: &'a str },
    /// The mount point for which a service of the group is waiting.
    Unmounted { group: &'a str, point: &'a str },
    /// A mount point that does not respond, while a service of the group is failing.
    Hung { group: &'a str, point: &'a str },
    /// The part of `Lacks` that rules out a planned move.
    Storage { group: &'a str, what: &'a str },
    /// The host lacks only the data, so that the group would start.
    StartsEmpty { group: &'a str },
    /// What only the scheduled jobs of the group lack.
    JobsLack { group: &'a str, what: &'a str },
    /// The digest of the active node's `Usage` that the host was compared with.
    Basis { group: &'a str, digest: &'a str },
    /// What the group uses on this node.
    Usage { group: &'a str, json: &'a str },
    /// A deploy of the group is under way.
    Deploying { group: &'a str },
    /// The node's release of the group has failed.
    ReleaseFailed { group: &'a str },
    /// When that release last ran on the node, in milliseconds since 1970.
    Ran { group: &'a str, at: u64 },
    /// Why this node could not fence another one.
    FenceFault { node: &'a str, why: &'a str },
    /// The IDs of the etcd members on the host.
    Hosted(&'a [u64]),
    /// The IDs of the etcd members that the node can use.
    Reached(&'a [u64]),
    /// A clause about a certificate that has expired or soon will.
    Certificate(&'a str),
    /// The disks of a group that the host has mounted.
    Disks { group: &'a str, report: &'a DiskReport },
    /// The `UUID=` in the line of fstab for a mount point. It is empty if the line has none.
    DeclaredUuid { point: &'a str, uuid: &'a str },
    /// The UUID that was read from a device for an epoch. It is empty if the device could not be
    /// read.
    ProbedUuid { group: &'a str, point: &'a str, epoch: Epoch, uuid: &'a str },
    /// The host's mount of this disk of the group is stale.
    Stale { group: &'a str, point: &'a str },
}

impl Check<'_> {
    /// Returns the entry for [`super::Config::versions`].
    pub fn entry(self) -> (Name, Name) {
        let entry =
            |prefix: &str, rest: &str, text: &str| (format!("{prefix}{rest}").into(), text.into());
        let in_hex =
            |ids: &[u64]| ids.iter().map(|id| format!("{id:x}")).collect::<Vec<_>>().join(" ");

        match self {
            Check::Marker => entry(MARKER, "", ""),
            Check::Lacks { group, what } => entry(LACKS, group, what),
            Check::Unmounted { group, point } => entry(UNMOUNTED, group, point),
            Check::Hung { group, point } => entry(HUNG, group, point),
            Check::Storage { group, what } => entry(STORAGE, group, what),
            Check::StartsEmpty { group } => entry(EMPTY, group, ""),
            Check::JobsLack { group, what } => entry(JOBS, group, what),
            Check::Basis { group, digest } => entry(BASIS, group, digest),
            Check::Usage { group, json } => entry(USAGE, group, json),
            Check::Deploying { group } => entry(DEPLOYING, group, ""),
            Check::ReleaseFailed { group } => entry(FAILED, group, ""),
            Check::Ran { group, at } => entry(RAN, group, &at.to_string()),
            Check::FenceFault { node, why } => entry(FENCE, node, why),
            Check::Hosted(ids) => entry(HOSTED, "", &in_hex(ids)),
            Check::Reached(ids) => entry(REACHED, "", &in_hex(ids)),
            Check::Certificate(clause) => entry(CERTIFICATE, "", clause),
            Check::Disks { group, report } => {
                let mounted = report.mounted.as_deref().unwrap_or_default();
                entry(DISK, group, &format!("{} {mounted}", report.epoch.0))
            }
            Check::DeclaredUuid { point, uuid } => entry(UUID, point, uuid),
            Check::ProbedUuid { group, point, epoch, uuid } => {
                entry(PROBED, &disk_name(group, point), &format!("{} {uuid}", epoch.0))
            }
            Check::Stale { group, point } => entry(STALE, &disk_name(group, point), ""),
        }
    }
}

impl Release {
    /// Returns the entry for [`super::Config::versions`].
    pub fn entry(&self, group: &str) -> (Name, Name) {
        let mut text = format!("{} {}", self.files, self.deployed);
        for (name, value) in &self.variables {
            text +=
                &format!(" {name}={}", value.map(|value| value.to_string()).unwrap_or_default());
        }

        (format!("{RELEASE}{group}").into(), text.into())
    }
}

/// Returns the entry with the address at which a node receives failsafe messages.
pub(super) fn failsafe_address(address: &Name) -> (Name, Name) {
    (FAILSAFE.into(), address.clone())
}

/// Returns the entry with the nodes that may claim a failsafe group.
pub(super) fn failsafe_nodes(group: &str, nodes: &[Name]) -> (Name, Name) {
    (format!("{FAILSAFE}{group}").into(), nodes.join(" ").into())
}

/// A mount point begins with a slash, which the name of a group never contains.
fn disk_name(group: &str, point: &str) -> String {
    format!("{group}{point}")
}

/// What a node has found out about the disks of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct DiskReport {
    pub(super) epoch: Epoch,
    mounted: Option<String>,
}

impl DiskReport {
    /// `mounted` has a line for each disk that the host has mounted, with its mount point in fstab.
    /// A tab and another place follow if the disk is there instead. It must have been looked up
    /// after `epoch` was seen.
    pub fn new(epoch: Epoch, mounted: Option<String>) -> DiskReport {
        DiskReport { epoch, mounted }
    }

    /// Like [`DiskReport::new`], with the mount point in fstab and the actual place of each mounted
    /// disk.
    pub fn of_mounts(epoch: Epoch, mounts: &[(String, String)]) -> DiskReport {
        let lines: Vec<String> =
            mounts.iter().map(|(point, place)| format!("{point}\t{place}")).collect();
        DiskReport::new(epoch, (!lines.is_empty()).then(|| lines.join("\n")))
    }
}

/// The results that a node has published. Each method reads the [`Check`] of the same name.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Published<'r>(&'r [(Name, Name)]);

impl<'r> Published<'r> {
    /// Returns the results among these entries.
    pub fn among(versions: &'r [(Name, Name)]) -> Published<'r> {
        Published(versions)
    }

    /// Returns the results of a node. A node that has never joined has none.
    pub fn of(register: &'r Register, node: &Name) -> Published<'r> {
        Published(register.member(node).map_or(&[], |member| &member.versions))
    }

    fn find(self, prefix: &str, rest: &str) -> Option<&'r str> {
        self.0
            .iter()
            .find(|(name, _)| name.strip_prefix(prefix) == Some(rest))
            .map(|(_, text)| &**text)
    }

    fn find_ids(self, name: &str) -> Option<Vec<u64>> {
        Some(
            self.find(name, "")?
                .split(' ')
                .filter_map(|id| u64::from_str_radix(id, 16).ok())
                .collect(),
        )
    }

    fn find_with_epoch(self, prefix: &str, rest: &str) -> Option<(Epoch, &'r str)> {
        let (epoch, text) = self.find(prefix, rest)?.split_once(' ')?;
        Some((Epoch(epoch.parse().ok()?), text))
    }

    pub(super) fn release(self, group: &str) -> Option<Release> {
        let mut words = self.find(RELEASE, group)?.split(' ');

        let files = words.next()?.parse().ok()?;
        let deployed = words.next()?.parse().ok()?;
        let variables = words.filter_map(|word| {
            let (name, value) = word.split_once('=')?;
            Some((name.parse().ok()?, value.parse().ok()))
        });

        Some(Release { files, variables: variables.collect(), deployed })
    }

    pub(super) fn failsafe_address(self) -> Option<&'r str> {
        self.find(FAILSAFE, "")
    }

    pub(super) fn failsafe_nodes(self, group: &str) -> Option<Vec<&'r str>> {
        Some(self.find(FAILSAFE, group)?.split(' ').collect())
    }

    pub(super) fn has_same_failsafe_entries(self, other: Published<'_>) -> bool {
        let is_failsafe = |entry: &&(Name, Name)| entry.0.starts_with(FAILSAFE);
        self.0.iter().filter(is_failsafe).eq(other.0.iter().filter(is_failsafe))
    }

    /// Returns whether the node runs a woodward that makes checks.
    pub fn exists(self) -> bool {
        self.find(MARKER, "").is_some()
    }

    /// Returns `None` if the node has not checked the group.
    pub fn lacks(self, group: &str) -> Option<&'r str> {
        self.find(LACKS, group)
    }

    pub fn unmounted(self, group: &str) -> Option<&'r str> {
        self.find(UNMOUNTED, group)
    }

    pub fn hung(self, group: &str) -> Option<&'r str> {
        self.find(HUNG, group)
    }

    pub fn storage(self, group: &str) -> Option<&'r str> {
        self.find(STORAGE, group)
    }

    pub fn starts_empty(self, group: &str) -> bool {
        self.find(EMPTY, group).is_some()
    }

    pub fn jobs_lack(self, group: &str) -> Option<&'r str> {
        self.find(JOBS, group)
    }

    pub fn basis(self, group: &str) -> Option<&'r str> {
        self.find(BASIS, group)
    }

    pub fn usage(self, group: &str) -> Option<&'r str> {
        self.find(USAGE, group)
    }

    pub fn is_deploying(self, group: &str) -> bool {
        self.find(DEPLOYING, group).is_some()
    }

    pub fn has_release_failed(self, group: &str) -> bool {
        self.find(FAILED, group).is_some()
    }

    pub fn ran(self, group: &str) -> Option<u64> {
        self.find(RAN, group)?.parse().ok()
    }

    pub fn fence_fault(self, node: &str) -> Option<&'r str> {
        self.find(FENCE, node)
    }

    pub fn hosted(self) -> Option<Vec<u64>> {
        self.find_ids(HOSTED)
    }

    pub fn reached(self) -> Option<Vec<u64>> {
        self.find_ids(REACHED)
    }

    pub fn certificate(self) -> Option<&'r str> {
        self.find(CERTIFICATE, "")
    }

    /// Returns the epoch of the node's [`DiskReport`], or `None` if it publishes none.
    pub fn disk_epoch(self, group: &str) -> Option<Epoch> {
        Some(self.find_with_epoch(DISK, group)?.0)
    }

    /// Returns the mount point in fstab and the actual place of each mount in the node's
    /// [`DiskReport`].
    pub fn mounts(self, group: &str) -> impl Iterator<Item = (&'r str, &'r str)> + use<'r> {
        let lines = self.find_with_epoch(DISK, group).map_or("", |(_, lines)| lines).lines();
        lines.map(|line| line.split_once('\t').unwrap_or((line, line)))
    }

    pub fn declared_uuid(self, point: &str) -> Option<&'r str> {
        self.find(UUID, point)
    }

    pub fn probed_uuid(self, group: &str, point: &str) -> Option<(Epoch, &'r str)> {
        self.find_with_epoch(PROBED, &disk_name(group, point))
    }

    pub fn is_stale(self, group: &str, point: &str) -> bool {
        self.find(STALE, &disk_name(group, point)).is_some()
    }
}
