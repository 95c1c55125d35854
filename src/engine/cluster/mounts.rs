//! Moves a group that waits for a mount, or whose file system hangs, to a node that has the mount.
//!
//! The daemon publishes the wait among this node's checks. A node is better only if its own checks have found
//! nothing, so the group cannot go back and forth.

use super::groups::Handover;
use super::machine::Cluster;
use super::{Name, Register};
use std::time::Duration;

/// The start of the name of the entry that names the awaited mount point of a group.
const ENTRY: &str = "check/unmounted/";
/// The same for a directory that does not respond, of a service that is failing.
const HUNG: &str = "check/hung/";
/// The same for the clause about a file system that a node would need for a group, and lacks.
const MISSING: &str = "check/storage/";
/// How long another node must have been better. When a file server returns, the nodes notice that at different
/// times.
const SETTLING_TIME: Duration = Duration::from_secs(15);

pub(super) fn entry<'v>(versions: &'v [(Name, Name)], prefix: &str, group: &str) -> Option<&'v str> {
    versions.iter().find(|(name, _)| name.strip_prefix(prefix) == Some(group)).map(|(_, text)| &**text)
}

impl Register {
    /// Returns a clause if a group would only wait for a mount on `node`.
    pub(super) fn missing_mount(&self, group: &str, node: &Name) -> Option<&str> {
        entry(&self.member(node)?.versions, MISSING, group)
    }
}

impl Cluster {
    /// Returns a handover if the group has been waiting here for long enough, while another node could run it.
    pub(super) fn leave_bare_mount_point(&mut self, i: usize) -> Option<Handover> {
        let then = self.handover_for_mount(i);
        let local = &mut self.local_groups[i];
        local.leaves_mount_at =
            then.as_ref().map(|_| local.leaves_mount_at.unwrap_or(self.now + SETTLING_TIME));

        let at = local.leaves_mount_at?;
        if at > self.now {
            self.wake_at(at);
            return None;
        }
        self.local_groups[i].leaves_mount_at = None;
        then
    }

    fn handover_for_mount(&self, i: usize) -> Option<Handover> {
        let group = &self.config.groups[i].name;
        let why = match [ENTRY, HUNG].map(|prefix| entry(&self.config.versions, prefix, group)) {
            [Some(point), _] => format!("{point} is not mounted"),
            [None, directory] => format!("the file system of {} does not respond", directory?),
        };

        let placement = self.placement();
        let way_back = self.way_back(i, &placement).filter(|_| self.is_on_trial(i)).cloned();
        let to = way_back.or_else(|| self.alternative_node(i, &placement))?;
        let is_better = self.register.has_known_obstacle(group, &self.config.me)
            && self.register.lacks(group, &to) == Some("")
            && !self.changes_release(group, &to);

        // The node is not avoided afterwards, because its checks show when it has the mount.
        let then = self.handover_after_failure(i, why);
        is_better.then_some(Handover { to: Some(to), failed: None, ..then })
    }
}
