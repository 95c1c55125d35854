//! Moves a group that waits for a mount, or whose file system hangs, to a node that has the mount.
//!
//! The daemon publishes the wait among this node's checks. A node is better only if its own checks
//! have found nothing, so the group cannot go back and forth.

use super::groups::Handover;
use super::machine::Cluster;
use super::member_entries::Published;
use super::{Name, Register};
use std::time::Duration;

/// How long another node must have been better. When a file server returns, the nodes notice that
/// at different times.
const SETTLING_TIME: Duration = Duration::from_secs(15);

impl Register {
    /// Returns a clause if a group would wait for a mount on `node`, or would start there without
    /// its data.
    pub(super) fn missing_storage(&self, group: &str, node: &Name) -> Option<&str> {
        let published = Published::of(self, node);
        match published.storage(group) {
            // A node of 0.10 reports missing data only in this way.
            None if published.starts_empty(group) => published.lacks(group),
            clause => clause,
        }
    }

    /// Returns whether `node` lacks only the data of a group, so that the group would start there.
    pub(super) fn starts_empty(&self, group: &str, node: &Name) -> bool {
        Published::of(self, node).starts_empty(group)
    }
}

impl Cluster {
    /// Returns a handover if the group has been waiting here for long enough, while another node
    /// could run it.
    pub(super) fn leave_bare_mount_point(&mut self, i: usize) -> Option<Handover> {
        let then = self.handover_for_mount(i);
        let local = &mut self.local_groups[i];
        if then.is_none() {
            local.leaves_mount_at = None;
            return None;
        }
        let at = *local.leaves_mount_at.get_or_insert(self.now + SETTLING_TIME);
        if at > self.now {
            self.wake_at(at);
            return None;
        }
        self.local_groups[i].leaves_mount_at = None;
        then
    }

    fn handover_for_mount(&self, i: usize) -> Option<Handover> {
        let group = &self.config.groups[i].name;
        let own = Published::among(&self.config.versions);
        let why = match own.unmounted(group) {
            Some(point) => format!("{point} is not mounted"),
            None => format!("the file system of {} does not respond", own.hung(group)?),
        };

        let placement = self.placement();
        let to = match self.way_back(i, &placement) {
            Some(origin) if self.is_on_trial(i) => origin.clone(),
            _ => self.alternative_node(i, &placement)?,
        };
        let is_better = self.register.has_known_obstacle(group, &self.config.me)
            && self.register.lacks(group, &to) == Some("")
            && !self.changes_release(group, &to);

        // The node is not avoided afterwards, because its checks show when it has the mount.
        let then = self.handover_after_failure(i, why);
        is_better.then_some(Handover { to: Some(to), failed: None, ..then })
    }
}
