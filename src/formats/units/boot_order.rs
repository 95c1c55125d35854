//! Keeps the boot from waiting for a tree, whose start may wait for absent hardware without a limit.
//!
//! systemd orders `multi-user.target` after each unit that it wants, unless that unit has
//! `DefaultDependencies=no`. The other default dependencies are then written out. Without them, no
//! service would get its stop at a shutdown, and the start of a target would wait for nothing.
//!
//! `units/woodward.service` and `units/woodward@.service` have the same lines.

use super::{Section, Unit};

/// Adds the lines to a system service that is starting until its whole tree is up.
pub(super) fn add_to_service(unit: &mut Unit) {
    add_common_lines(unit);

    let rule = "like any other service, the unit starts after the early boot";
    unit.set(Section::Unit, "Requires", "sysinit.target", "", rule);
    unit.set(Section::Unit, "After", "sysinit.target basic.target", "", rule);
}

/// Adds the lines to a system target that starts the `wanted` units.
pub(super) fn add_to_target(unit: &mut Unit, wanted: &[String]) {
    add_common_lines(unit);

    if !wanted.is_empty() {
        let rule = "the target is reached when the units that it starts are up";
        unit.set(Section::Unit, "After", wanted.join(" "), "", rule);
    }
}

fn add_common_lines(unit: &mut Unit) {
    let rule = "multi-user.target does not wait for the tree, which may wait for absent hardware";
    unit.set(Section::Unit, "DefaultDependencies", "no", "", rule);

    let rule = "a shutdown of the host stops the tree, and waits for it";
    unit.set(Section::Unit, "Conflicts", "shutdown.target", "", rule);
    unit.set(Section::Unit, "Before", "shutdown.target", "", rule);
}
