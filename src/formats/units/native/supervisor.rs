//! Renders a supervisor as an anchor: a unit whose process only sleeps.
//!
//! The anchor runs exactly as long as the supervisor does. Its `Restart=` is the supervisor's
//! restart type, and its restart propagates to everything below it. It has `Wants=` on its
//! children, so that all of them start with it, including those that had exited.

use woodward_engine::spec::Supervisor;

use super::layout::{Layout, NodeIndex};
use super::{common, gate, worker};
use crate::units::{Options, Scope, Section, Unit, slices, supervised};

/// The command of a unit that has nothing to run.
pub(crate) const PLACEHOLDER: &str = "/usr/bin/sleep infinity";
/// The system calls that `sleep` needs.
const SLEEP_SYSCALLS: &str =
    "@default @basic-io @file-system @signal @io-event madvise mprotect mremap";

/// Lets `systemctl disable` apply to those of a child's `units` that its supervisor starts.
pub(super) fn add_install_sections(layout: &Layout<'_>, at: NodeIndex, units: &mut [Unit]) {
    let node = &layout.nodes[at];
    let Some(parent) = node.parent else { return };
    if layout.is_template(at) || node.is_manual() {
        return;
    }

    for unit in units {
        let is_wanted = if node.lazy {
            unit.name.ends_with(".socket")
        } else {
            unit.name == node.wanted_unit()
        };
        if is_wanted {
            let rule = "in an installed tree, the supervisor does not start a disabled unit";
            unit.set(Section::Install, "WantedBy", layout.nodes[parent].unit.clone(), "", rule);
        }
    }
}

/// Builds a supervisor's anchor. Other modules add the order, strategy and admission lines that
/// come from its parent.
pub(crate) fn anchor(
    layout: &Layout<'_>,
    at: NodeIndex,
    supervisor: &Supervisor,
    options: &Options,
) -> Unit {
    let node = &layout.nodes[at];
    let mut unit = Unit::new(node.unit.clone(), node.path.clone());
    common::add_description(&mut unit, node.description.unwrap_or(&node.path), options);

    let wanted: Vec<NodeIndex> = node
        .children
        .iter()
        .copied()
        .filter(|&child| !layout.is_template(child) && !layout.nodes[child].lazy)
        .filter(|&child| !layout.nodes[child].is_manual())
        .collect();
    if !wanted.is_empty() {
        let children: Vec<String> =
            wanted.into_iter().map(|child| layout.nodes[child].wanted_unit()).collect();
        let children = children.join(" ");
        unit.set(Section::Unit, "Wants", children, "", "a supervisor starts all its children");
    }

    let targets = super::order::target_names(layout, at);
    if !targets.is_empty() {
        let rule = "the targets that order the children stay active as long as the supervisor does";
        unit.set(Section::Unit, "Wants", targets, "", rule);
    }
    if node.parent.is_none() && options.scope == Scope::System {
        supervised::order_after_network(&mut unit);
    }

    unit.set(Section::Service, "Type", "exec", "", "active as soon as its process exists");
    unit.set(
        Section::Service,
        "ExecStart",
        PLACEHOLDER,
        "",
        "This process does nothing. It represents the supervisor, whose children stop and restart with it",
    );
    unit.set(
        Section::Service,
        "Slice",
        slices::name(&node.path, options),
        "",
        "the supervisor's cgroup",
    );
    unit.set(
        Section::Service,
        "RuntimeDirectory",
        node.relative_state_dir(),
        "intensity",
        "stores the restart count, which is discarded when the supervisor stops",
    );

    if options.scope == Scope::System {
        add_hardening(&mut unit);
    }

    if let Some(child) = node.child {
        worker::add_restart_lines(child.restart, &mut unit);
    } else {
        let rule = "the tree restarts if its placeholder is killed, at most once a second";
        unit.set(Section::Service, "Restart", "always", "", rule);
        unit.set(Section::Service, "RestartSec", "1s", "", rule);
        unit.set(Section::Unit, "StartLimitIntervalSec", "0", "", rule);
    }
    gate::of_anchor(node, supervisor, options, &mut unit);
    if node.parent.is_none() {
        let target = match options.scope {
            Scope::System => "multi-user.target",
            Scope::User => "default.target",
        };
        unit.set(
            Section::Install,
            "WantedBy",
            target,
            "",
            "if the unit is enabled, the tree starts at boot",
        );
    }
    unit
}

/// Takes all privileges from the placeholder process of an anchor.
fn add_hardening(unit: &mut Unit) {
    // Mounts and long system call lists each add milliseconds to every start, so avoid both.
    // The list also covers distributions whose `sleep` is written in Rust. Other calls
    // fail with EPERM instead of killing the process.
    for (key, value) in [
        ("NoNewPrivileges", "yes"),
        ("CapabilityBoundingSet", ""),
        ("SystemCallArchitectures", "native"),
        ("SystemCallFilter", SLEEP_SYSCALLS),
        ("SystemCallErrorNumber", "EPERM"),
    ] {
        unit.set(
            Section::Service,
            key,
            value,
            "",
            "hardening: the placeholder process only sleeps, so it needs no privileges",
        );
    }
}
