//! Expresses `restart_with`. A child that has the key is a *follower* of the dependencies that it
//! names.
//!
//! `PartOf=` cannot tell a crash from a planned restart, and would stop the follower while a
//! crashed dependency is still down. So a follower gets two more units:
//!
//! * `NAME.link.service` has no process. It is ordered between the dependencies and the follower,
//!   and stops whenever a dependency does. Its `ExecStop=` stops the follower if that stop is
//!   planned.
//! * `NAME.follow.service` runs while such a dependency is down, and then restarts or stops the
//!   follower.
//!
//! `commands/systemd/admission/following.rs` has their commands.

use super::layout::{Layout, NodeIndex, NodeKind};
use super::{common, gate, order};
use crate::units::{Error, Options, Section, Unit, escape, slices};

/// The key of the tree file.
pub(crate) const KEY: &str = "restart_with";
/// The key in a follower's `[Unit]` section that names its dependencies for woodward. systemd
/// ignores it.
pub const RESTART_WITH: &str = "X-RestartWith";
/// The flag of a follower's admission command.
pub const FLAG: &str = "--has-link";
/// The beginning of an argument that names a dependency which is an external child.
pub const EXTERNAL: &str = "external=";

/// Returns the name of a follower's link.
pub fn link_name(follower: &str) -> String {
    name_with(follower, "link")
}

/// Returns the name of the unit that acts for a follower while a dependency is down.
pub fn watcher_name(follower: &str) -> String {
    name_with(follower, "follow")
}

/// Appends `part` to the name of a unit, before the instance if it has one.
fn name_with(unit: &str, part: &str) -> String {
    let end = unit.find('@').or_else(|| unit.rfind('.')).unwrap_or(unit.len());

    format!("{}.{part}{}", &unit[..end], &unit[end..])
}

/// Returns the siblings that a node follows.
pub(super) fn followed(layout: &Layout<'_>, at: NodeIndex) -> Vec<NodeIndex> {
    let Some(child) = layout.nodes[at].child.filter(|child| !child.restart_with().is_empty())
    else {
        return Vec::new();
    };

    let mut found = layout.predecessors(at);
    found.retain(|&it| {
        layout.nodes[it].child.is_some_and(|it| child.restart_with().contains(&it.id))
    });
    found
}

/// Fails if a service that starts on demand follows or is followed.
pub(super) fn refuse_lazy(layout: &Layout<'_>) -> Result<(), Error> {
    let involves_lazy = |&at: &NodeIndex| {
        followed(layout, at)
            .into_iter()
            .any(|other| layout.nodes[other].lazy || layout.nodes[at].lazy)
    };
    let Some(at) = (0..layout.nodes.len()).find(involves_lazy) else { return Ok(()) };

    // In `auto` mode, the supervisor of both siblings has to be supervised.
    let path = layout.nodes[layout.nodes[at].parent.unwrap_or(at)].path.clone();
    let text = format!(
        "the `{KEY}` of {} involves a lazy service, and systemd cannot tell when that is only idle; the modes \
         auto and supervised can",
        layout.nodes[at].path
    );
    Err(Error::Impossible { path, text })
}

/// Adds a follower's lines to its `unit`, and returns its link and its watcher.
pub(super) fn units(
    layout: &Layout<'_>,
    at: NodeIndex,
    options: &Options,
    unit: &mut Unit,
) -> Vec<Unit> {
    let node = &layout.nodes[at];
    let followed = followed(layout, at);
    let Some(parent) = node.parent else { return Vec::new() };
    if followed.is_empty() {
        return Vec::new();
    }
    let dependencies = layout.unit_names(followed.iter().copied());

    let argument = |&other: &NodeIndex| {
        let other = &layout.nodes[other];
        let is_external = matches!(other.kind, NodeKind::Worker(worker) if worker.is_external());
        escape::word(&format!("{}{}", if is_external { EXTERNAL } else { "" }, other.unit))
    };
    let words: Vec<String> =
        [escape::word(&node.unit)].into_iter().chain(followed.iter().map(argument)).collect();
    let command = |verb| gate::verb(verb, &layout.nodes[parent], &words.join(" "), options);

    let mut link =
        helper(layout, at, link_name(&node.unit), "stops before its dependencies", options);
    let mut earlier = vec![layout.unit_names(node.ancestors.iter().copied())];
    earlier.extend(followed.iter().flat_map(|&other| order::subtree_units(layout, other)));
    let lines = [
        (Section::Unit, "After", earlier.join(" "), "the unit stops before the dependencies do"),
        (
            Section::Unit,
            "PartOf",
            dependencies.clone(),
            "the unit stops when a dependency is restarted",
        ),
        (
            Section::Unit,
            "StopPropagatedFrom",
            dependencies.clone(),
            "the unit stops when a dependency exits",
        ),
        (Section::Service, "Type", "oneshot".to_owned(), "the unit needs no process"),
        (
            Section::Service,
            "RemainAfterExit",
            "yes".to_owned(),
            "the unit is active until it is stopped",
        ),
        (
            Section::Service,
            "ExecStop",
            command("unlink"),
            "stops the child, unless the dependency has crashed",
        ),
        (
            Section::Service,
            "TimeoutStopSec",
            "infinity".to_owned(),
            "the child has its own stop timeout",
        ),
    ];
    for (section, key, value, rule) in lines {
        link.set(section, key, value, KEY, rule);
    }

    let mut watcher =
        helper(layout, at, watcher_name(&node.unit), "waits for its dependencies", options);
    let rule = "restarts the child when its dependencies are back, or stops it if one stays down";
    watcher.set(Section::Service, "ExecStart", command("follow"), KEY, rule);

    let rule = "this unit makes the child stop and restart with some of its dependencies";
    unit.set(Section::Unit, "Wants", link.name.clone(), KEY, rule);
    unit.set(Section::Unit, "After", link.name.clone(), KEY, rule);
    unit.set(
        Section::Unit,
        RESTART_WITH,
        dependencies,
        KEY,
        "tells `units apply` what restarts the child",
    );

    vec![link, watcher]
}

/// Returns a unit with the lines that a link and a watcher have in common.
fn helper(layout: &Layout<'_>, at: NodeIndex, name: String, text: &str, options: &Options) -> Unit {
    let node = &layout.nodes[at];
    let mut unit = Unit::new(name, node.path.clone());
    common::add_description(&mut unit, &format!("{}: {text}", node.path), options);

    let above = layout.unit_names(node.ancestors.iter().copied());
    let slice = escape::specifiers(&slices::of_worker(&node.path, options));
    unit.set(
        Section::Unit,
        "PartOf",
        above,
        "",
        "the unit stops with every supervisor above the child",
    );
    unit.set(
        Section::Unit,
        "StartLimitIntervalSec",
        "0",
        "",
        "the unit starts as often as a dependency does",
    );
    unit.set(Section::Service, "Slice", slice, "", "the cgroup of the child's supervisor");
    unit.set(Section::Woodward, "Role", KEY, "", "the unit represents no child of the tree");

    unit
}
