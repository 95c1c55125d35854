//! Moves a group away from a node on which an interface of its virtual addresses has no link.
//!
//! Each node announces its lost links in its epoch key. A lost link is an obstacle only while
//! another eligible node has its links ([`Obstacle::NoLink`]), so a group never stops just because
//! a switch has failed for all nodes. The move is an ordinary handover: the group is down before it
//! is assigned again.

use super::Name;
use super::groups::Handover;
use super::machine::Cluster;
use super::place::Obstacle;
use super::register::Why;
use std::time::Duration;

/// How long another node must have had the better links before a group moves. When a shared switch
/// fails or returns, the nodes notice that at slightly different times.
const SETTLING_TIME: Duration = Duration::from_secs(3);

impl Cluster {
    /// Sets the groups that have an address on an interface without a link, each with that
    /// interface.
    pub fn set_lost_links(&mut self, mut lost: Vec<(Name, Name)>) {
        lost.sort();
        self.dirty |= self.lost_links != lost;
        self.lost_links = lost;
    }

    /// Returns a handover if the group has been better off on another node for long enough.
    pub(super) fn leave_lost_link(&mut self, i: usize) -> Option<Handover> {
        let group = &self.config.groups[i];
        let is_lost = self.lost_links.iter().any(|(of, _)| *of == group.name);
        let may_move = is_lost && self.register.maintenance().is_none();
        let obstacles =
            if may_move { self.placement().obstacles(group, &self.config.me) } else { Vec::new() };
        let device = obstacles.into_iter().find_map(|obstacle| match obstacle {
            Obstacle::NoLink(device) => Some(device),
            _ => None,
        });
        let local = &mut self.local_groups[i];
        let Some(device) = device else {
            local.leaves_link_at = None;
            return None;
        };
        let at = *local.leaves_link_at.get_or_insert(self.now + SETTLING_TIME);
        if at > self.now {
            self.wake_at(at);
            return None;
        }
        Some(Handover::because(Why::NoLink(device)))
    }
}
