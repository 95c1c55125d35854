//! Looks up nodes and groups in the engine's view of the cluster.

use woodward_engine::cluster::register::Phase;
use woodward_engine::cluster::{HeartbeatStatus, Name, View};

/// Returns what this node has observed of another node's heartbeats.
pub(crate) fn heartbeat_status(view: &View, node: &Name) -> HeartbeatStatus {
    view.seen
        .iter()
        .find(|(name, _)| name == node)
        .map_or(HeartbeatStatus::Absent, |(_, status)| *status)
}

/// Returns the node that a group is assigned to.
pub(crate) fn node_of<'v>(view: &'v View, group: &Name) -> Option<&'v Name> {
    view.register.owner(group)?.1.node.as_ref()
}

/// Returns whether a group has published `phase` in its current epoch.
pub(crate) fn is_in_phase(view: &View, group: &Name, phase: Phase) -> bool {
    let Some((epoch, _)) = view.register.owner(group) else { return false };
    view.register.state(group).is_some_and(|state| state.epoch == epoch && state.phase == phase)
}
