//! What a node has found out about itself, and the entries in which it publishes that.
//!
//! The entries are among the `versions` of its membership record, where earlier releases ignore them. Each
//! change rewrites that record, so an entry contains nothing that changes all the time.

use std::collections::{BTreeMap, BTreeSet};

use woodward_engine::cluster::{Name, Register};

/// The entry that every node with these checks has from its start.
const MARKER: &str = "check/";
const LACKS: &str = "check/lacks/";
const FENCE: &str = "check/fence/";
const HOSTED: &str = "check/etcd/hosted";
const REACHED: &str = "check/etcd/reached";
const CERTIFICATE: &str = "check/certificate";

/// The results of this node's checks.
#[derive(Clone, Debug, Default)]
pub(in crate::cluster) struct SelfCheck {
    /// For each group that has been checked, what this host lacks. The text is empty if it lacks nothing.
    pub lacks: BTreeMap<Name, String>,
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

        self.lacks.iter().for_each(|(group, what)| add(&format!("{LACKS}{group}"), what));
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
