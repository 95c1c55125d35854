//! Moves services into the cgroup layout of the first release (November 2026), where a generation
//! is in `acs/naming/17`.
//!
//! That release kills processes in any other cgroup, so they must be moved before a downgrade to
//! it.

use std::fs;

use super::limits;
use crate::os::keeper::client::Client;
use crate::os::keeper::slots::SlotState;

/// The maximum number of passes. A process may fork while it is being moved, so one pass is not
/// enough.
const MAX_PASSES: u32 = 100;

impl Client {
    /// Moves all running services into the old layout. Call this last, before a daemon of the first
    /// release takes over.
    pub fn move_to_legacy_layout(&self) {
        let table = self.lock();
        let Some(cgroups) = &self.cgroups else { return };
        for place in table.slots.iter().filter(|place| place.stage == SlotState::Running) {
            let child = table
                .children
                .get(&place.path)
                .filter(|child| child.generation == place.generation);
            let Some(group) = child.and_then(|child| child.group.as_ref()) else { continue };
            let dir = cgroups.nested_path(&place.path, place.generation);
            if group.directory() == dir || fs::create_dir_all(&dir).is_err() {
                // If a service cannot be moved, the old release restarts it.
                continue;
            }
            // In the old layout the limits are on the parent of all generations, and the old
            // release sets them only at a start.
            if let Some(above) = dir.parent() {
                limits::copy(group.limits_dir(), above);
            }
            for _ in 0..MAX_PASSES {
                let left = group.all_processes();
                if left.is_empty() {
                    break;
                }
                for pid in left {
                    // The process may have exited.
                    let _ = fs::write(dir.join("cgroup.procs"), pid.to_string());
                }
            }
        }
    }
}
