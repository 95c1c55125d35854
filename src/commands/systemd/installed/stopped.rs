//! Finds out why the unit of a child is inactive. systemd does not record who has stopped a unit,
//! and a start that a required unit has prevented leaves no trace in its state.

use std::collections::HashSet;

use woodward_runtime::systemd::properties::UnitProperties;

use super::records::States;
use super::{Installed, Node, Role};
use crate::systemd::admission::launch::{describe_mount, required_mounts};
use crate::systemd::enablement;

/// systemd unmounts a file system within this many microseconds after it has stopped the services
/// that need it.
const UNMOUNT_DELAY: u64 = 1_000_000;

impl Installed {
    /// Returns the units that an operator has disabled.
    pub(super) fn disabled_units(&self) -> HashSet<String> {
        let anchors = self.nodes.iter().filter(|node| node.role == Role::Anchor);

        anchors.flat_map(|node| enablement::disabled(&self.manager(), &node.unit)).collect()
    }

    /// Returns why an inactive child of a running `supervisor` is down, unless it was started and
    /// then stopped on request.
    pub(super) fn unrequested_stop(
        &self,
        node: &Node,
        supervisor: &UnitProperties,
        states: &States<'_>,
    ) -> Option<String> {
        let unit = states.get(node.started_through.as_deref()?)?;
        let began = |unit: &UnitProperties| unit.number("InactiveExitTimestampMonotonic");
        // Timers and sockets are not ordered after their supervisor.
        let earliest = if unit.get("Id") == node.unit { began(supervisor) } else { 0 };
        let was_started = began(unit) > earliest;

        let names = required_mounts(unit);
        let names = names.iter().map(String::as_str).filter(|name| *name != "-.mount");
        let mounts =
            self.manager().properties("ActiveState,ActiveExitTimestampMonotonic", names).ok()?;
        let went_first = |mount: &UnitProperties| {
            mount.number("ActiveExitTimestampMonotonic")
                < unit.number("InactiveEnterTimestampMonotonic") + UNMOUNT_DELAY
        };

        match mounts.iter().find(|mount| !mount.is_active() && (!was_started || went_first(mount)))
        {
            Some(mount) => Some(describe_mount(mount.get("Id"))),
            None if was_started => None,
            None => Some("systemd has not started it; its journal may have the cause".to_owned()),
        }
    }
}
