//! Restarts several units in one transaction.
//!
//! `systemctl restart` makes a transaction for each unit, which loses their order. Only
//! `reload-or-restart --marked` does not, but it acts on every marked unit of the host. So the
//! marks of the other units are lifted for that one call.

use woodward_model::util::report::{Failure, print_stderr};
use woodward_runtime::systemd::properties::UnitProperties;

use crate::systemd::systemctl::Manager;

const NEEDS_RESTART: &str = "needs-restart";

/// Enqueues the restarts of these running units, and of no other unit that is marked.
pub(super) fn restart_together(manager: &Manager, units: &[String]) -> Result<(), Failure> {
    for unit in units {
        change(manager, unit, '+', NEEDS_RESTART)?;
    }

    let mut others = manager.properties("Markers", ["*"])?;
    others.retain(|unit| {
        !unit.get("Markers").is_empty() && !units.iter().any(|own| own == unit.get("Id"))
    });

    let result = restart_marked_except(manager, &others);
    for unit in &others {
        let (name, marks) = (unit.get("Id"), unit.get("Markers"));
        if change(manager, name, '+', marks).is_err() {
            print_stderr(format_args!("warning: cannot mark {name} as {marks} again"));
        }
    }
    result
}

/// Lifts the marks of the `others`, and enqueues the restarts of the units that are still marked.
fn restart_marked_except(manager: &Manager, others: &[UnitProperties]) -> Result<(), Failure> {
    for unit in others {
        change(manager, unit.get("Id"), '-', unit.get("Markers"))?;
    }
    manager.systemctl(&["reload-or-restart", "--no-block", "--marked"], []).map(drop)
}

/// Removes the marks that the restarts of these units have left, for which the next change would
/// restart them again. systemd removes a mark only at a stop, so it stays on a unit that was marked
/// between a stop and a start.
pub(super) fn remove(manager: &Manager, units: Vec<&str>) -> Result<(), Failure> {
    for unit in manager.properties("Markers", units)? {
        if unit.get("Markers").contains(NEEDS_RESTART) {
            change(manager, unit.get("Id"), '-', NEEDS_RESTART)?;
        }
    }
    Ok(())
}

/// Adds or removes the space-separated `marks` of a unit. `sign` is `+` or `-`.
fn change(manager: &Manager, unit: &str, sign: char, marks: &str) -> Result<(), Failure> {
    let changes: Vec<String> =
        marks.split_whitespace().map(|mark| format!("{sign}{mark}")).collect();
    let assignment = format!("Markers={}", changes.join(" "));
    manager.systemctl(&["set-property", "--runtime"], [unit, &assignment]).map(drop)
}
