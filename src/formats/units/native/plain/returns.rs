//! Starts a service again that has stopped with a dependency or with its restart group. `PartOf=`
//! passes on a stop, but not the next start.
//!
//! Each such service gets a *return unit*, which is a part of the same units. It is ordered after
//! the service, so it stops first, and leaves a marker file if the service is about to be stopped.
//! The next start of a dependency pulls the return unit in, which removes the marker and starts the
//! service. `Wants=` for the service itself would also start one that an operator has stopped.
//!
//! The markers are in the runtime directory of one more unit, so that they disappear when the
//! target stops.

use std::collections::{HashMap, HashSet};

use woodward_engine::spec::Restart;

use super::checks::{is_active, systemctl};
use super::{is_service, leaders, pull_in, set, steps};
use crate::units::native::followers;
use crate::units::native::layout::{Layout, Node, NodeIndex, NodeKind};
use crate::units::{Options, Section, Unit, escape};

/// Adds the return units to the `units` of a tree, and makes the services pull them in.
pub(super) fn add_units(
    layout: &Layout<'_>,
    target: &str,
    options: &Options,
    units: &mut Vec<Unit>,
) {
    let positions: HashMap<&str, usize> =
        units.iter().enumerate().map(|(position, unit)| (&*unit.name, position)).collect();
    let position_of: Vec<Option<usize>> =
        layout.nodes.iter().map(|node| positions.get(&*node.unit).copied()).collect();
    let stays_active: Vec<bool> = (layout.nodes.iter().zip(&position_of))
        .map(|(node, position)| position.is_some_and(|it| is_active_while_up(node, &units[it])))
        .collect();

    let mut names: HashMap<NodeIndex, String> = HashMap::new();
    for (at, node) in layout.nodes.iter().enumerate() {
        let can_return = stays_active[at] && !node.has_restart_type(Restart::Temporary);
        if can_return && !leaders(layout, at).is_empty() {
            names.insert(at, format!("{}.return.service", node.stem));
        }
    }

    let mut pulled_in: Vec<Vec<String>> = vec![Vec::new(); layout.nodes.len()];
    for (at, node) in layout.nodes.iter().enumerate() {
        let Some(name) = names.get(&at) else { continue };
        let leaders = leaders(layout, at);
        let earlier = earlier_leaders(layout, at, &leaders);

        let mut awaited: Vec<NodeIndex> =
            steps(layout, at).flat_map(|step| followers::followed(layout, step)).collect();
        awaited.retain(|&other| is_service(layout, other) && stays_active[other]);

        let mut unit = Unit::new(name.clone(), node.path.clone());
        add_relations(layout, at, &leaders, &earlier, target, &mut unit);
        // An earlier service that returns too must have its start job first, or there is no order.
        let earlier_returns: Vec<&str> =
            earlier.iter().filter_map(|other| names.get(other)).map(String::as_str).collect();
        set(&mut unit, Section::Unit, "After", earlier_returns.join(" "));
        add_commands(layout, at, &awaited, options, &mut unit);

        for other in leaders.into_iter().chain([at]) {
            pulled_in[other].push(unit.name.clone());
        }
        units.push(unit);
    }

    for (position, wanted) in position_of.into_iter().zip(pulled_in) {
        if let Some(position) = position {
            set(&mut units[position], Section::Unit, "Wants", wanted.join(" "));
        }
    }
    if !names.is_empty() {
        units.push(markers_unit(&layout.nodes[0], target));
    }
}

/// Returns whether a node's unit is active whenever the tree regards the node as up. A lazy service
/// may be idle, a one-shot may have finished, and the instances of a pool have units of their own.
fn is_active_while_up(node: &Node<'_>, unit: &Unit) -> bool {
    let NodeKind::Worker(worker) = node.kind else { return false };
    let remains = unit.values(Section::Service, "RemainAfterExit").next().is_some();

    !node.lazy && (!worker.oneshot || remains)
}

/// Returns the `leaders` that start before the service at `at`. Under `one_for_all`, the others are
/// leaders too. With `order = "dependencies"`, the position in the file does not decide the order.
fn earlier_leaders(layout: &Layout<'_>, at: NodeIndex, leaders: &[NodeIndex]) -> Vec<NodeIndex> {
    let predecessors: HashSet<NodeIndex> =
        steps(layout, at).flat_map(|step| layout.predecessors(step)).collect();

    leaders.iter().copied().filter(|other| predecessors.contains(other)).collect()
}

/// Makes the return unit of the service at `at` stop with the same units as that service, but
/// before it.
fn add_relations(
    layout: &Layout<'_>,
    at: NodeIndex,
    leaders: &[NodeIndex],
    earlier: &[NodeIndex],
    target: &str,
    unit: &mut Unit,
) {
    let description = format!("{}: returns with its dependencies", layout.nodes[at].path);
    set(unit, Section::Unit, "Description", escape::text(&description));
    pull_in(unit, &format!("{}.service", markers_name(&layout.nodes[0].stem)));

    set(unit, Section::Unit, "After", layout.unit_names(earlier.iter().copied().chain([at])));

    let group = layout.unit_names(leaders.iter().copied());
    set(unit, Section::Unit, "PartOf", format!("{target} {group}"));
    set(unit, Section::Unit, "StartLimitIntervalSec", "0");
}

/// Adds the commands of a return unit, whose `$0` is the marker and whose `$1` is the service. The
/// service returns only when all `awaited` units are active.
fn add_commands(
    layout: &Layout<'_>,
    at: NodeIndex,
    awaited: &[NodeIndex],
    options: &Options,
    unit: &mut Unit,
) {
    let node = &layout.nodes[at];
    let systemctl = systemctl(options);
    let directory = markers_name(&layout.nodes[0].state_dir_name());
    let command = |prefix: &str, script: &str| {
        let shell = escape::command(prefix, &["/bin/sh", "-c", script]);
        format!("{shell} %t/{directory}/{} {}", node.state_dir_name(), escape::word(&node.unit))
    };

    set(unit, Section::Service, "Type", "oneshot");
    set(unit, Section::Service, "RemainAfterExit", "yes");

    // A skipped unit stays inactive, so the start of the next dependency runs it again. Unless the
    // service is waiting to return, the unit must become active in order to notice the next stop.
    if !awaited.is_empty() {
        let checks: Vec<String> = (awaited.iter())
            .map(|&other| escape::shell_words(&is_active(&layout.nodes[other], options)))
            .collect();
        let script =
            format!("[ ! -e $0 ] || {systemctl} -q is-active $1 || {{ {}; }}", checks.join(" && "));
        set(unit, Section::Service, "ExecCondition", command("", &script));
    }

    let start = format!("rm $0 2>&- && {systemctl} start --no-block --job-mode=fail $1");
    set(unit, Section::Service, "ExecStart", command("-", &start));

    // Only a service that has not stopped yet has such a job. A restart needs no marker.
    let stop = format!("{systemctl} list-jobs $1 | grep -q ' stop *waiting' && touch $0");
    set(unit, Section::Service, "ExecStop", command("-", &stop));
    set(unit, Section::Service, "LogLevelMax", "notice");
}

/// Returns the unit whose runtime directory has the markers.
fn markers_unit(root: &Node<'_>, target: &str) -> Unit {
    let mut unit = Unit::new(format!("{}.service", markers_name(&root.stem)), root.path.clone());
    let description = format!("{}: services that return with their dependencies", root.path);

    set(&mut unit, Section::Unit, "Description", escape::text(&description));
    set(&mut unit, Section::Unit, "PartOf", target);
    set(&mut unit, Section::Unit, "StartLimitIntervalSec", "0");
    set(&mut unit, Section::Service, "Type", "oneshot");
    set(&mut unit, Section::Service, "RemainAfterExit", "yes");
    set(&mut unit, Section::Service, "ExecStart", "/bin/true");
    set(&mut unit, Section::Service, "RuntimeDirectory", markers_name(&root.state_dir_name()));
    unit
}

/// Returns the name of the markers' directory, or of its unit without the suffix.
fn markers_name(tree: &str) -> String {
    format!("{tree}.returns")
}
