//! A supervisor: its anchor, a process that does nothing and stands for it.
//!
//! The anchor's start is the beginning of an incarnation, its end the supervisor's end: `Restart=` says what becomes of
//! it, and its automatic restart is followed by everything below. It wants its children, so that all of them start,
//! those too that had ended.

use woodward_engine::spec::{Restart, Supervisor};

use super::layout::{At, Layout};
use super::{gate, line, worker};
use crate::units::{Options, Scope, Section, Unit, slices};

/// The calls of a program that sleeps.
const SLEEPS: &str = "@default @basic-io @file-system @signal @io-event madvise mprotect mremap";

/// The anchor of a supervisor; order, strategy and meter of the supervisor above are others' to write.
pub fn anchor(layout: &Layout<'_>, at: At, supervisor: &Supervisor, options: &Options) -> Unit {
    let place = &layout.places[at];
    let mut unit = Unit::new(place.unit.clone(), place.path.clone());
    line::description(&mut unit, place.description.unwrap_or(&place.path), options);
    let wanted: Vec<At> = place
        .children
        .iter()
        .copied()
        .filter(|&child| !layout.is_template(child) && !layout.places[child].lazy)
        .filter(|&child| !layout.places[child].is_manual())
        .collect();
    if !wanted.is_empty() {
        let children = layout.units(wanted);
        unit.set(Section::Unit, "Wants", children, "", "a supervisor starts all its children");
    }
    let targets = super::order::names(layout, at);
    if !targets.is_empty() {
        let rule = "the units that order its children stay active as long as the supervisor does";
        unit.set(Section::Unit, "Wants", targets, "", rule);
    }
    if place.parent.is_none() && options.scope == Scope::System {
        let rule = "its services may need the network, from their start until they have stopped";
        unit.set(Section::Unit, "After", "network.target", "", rule);
    }
    unit.set(Section::Service, "Type", "exec", "", "active as soon as its process exists");
    unit.set(
        Section::Service,
        "ExecStart",
        "/usr/bin/sleep infinity",
        "",
        "a placeholder process that represents the supervisor",
    );
    unit.set(Section::Service, "Slice", slices::name(&place.path, options), "", "the supervisor's cgroup");
    unit.set(
        Section::Service,
        "RuntimeDirectory",
        place.state_below_run(),
        "intensity",
        "stores the restart count, which is discarded when the supervisor stops",
    );
    if options.scope == Scope::System {
        // No mounts, and a short list of calls: either costs each start some milliseconds. Not only those that a `sleep`
        // in C needs: some distributions have one in Rust. Nobody's `sleep` dies of a call that it can do without.
        for (key, value) in [
            ("NoNewPrivileges", "yes"),
            ("CapabilityBoundingSet", ""),
            ("SystemCallArchitectures", "native"),
            ("SystemCallFilter", SLEEPS),
            ("SystemCallErrorNumber", "EPERM"),
        ] {
            unit.set(Section::Service, key, value, "", "the placeholder process only sleeps");
        }
    }
    worker::restart(place.child.map_or(Restart::Permanent, |child| child.restart), &mut unit);
    gate::of_anchor(place, supervisor, options, &mut unit);
    if place.parent.is_none() {
        let target = match options.scope {
            Scope::System => "multi-user.target",
            Scope::User => "default.target",
        };
        unit.set(Section::Install, "WantedBy", target, "", "if the unit is enabled, the tree starts at boot");
    }
    unit
}
