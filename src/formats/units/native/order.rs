//! Expresses start and stop order with `After=`.
//!
//! `After=` orders only the jobs of one transaction, and is not transitive through a unit without a
//! job: in a chain a, b, c, nothing orders a and c while b is down. So a unit lists *every* unit
//! that starts before it: all anchors above it, and the predecessors of those anchors and of
//! itself. Units stop in reverse order.
//!
//! The tree has a target that is ordered after everything in it, so starting the target waits until
//! the whole tree is up. In large trees, two more kinds of target keep the lists short:
//!
//! * A supervisor with more than [`MAX_LISTED_DESCENDANTS`] descendants has a target after all of
//!   them. Later units list only its anchor and that target.
//! * A long list of children is split into rows of [`ROW_LENGTH`], with a target after each row. A
//!   child lists the earlier children of its row and the previous row's target.
//!
//! These targets are active as long as their supervisor. They restart along with the units that
//! they represent, so that they have a job whenever ordering matters.

use woodward_engine::spec::{Order, Strategy};
use woodward_model::util::sort::StableSort;

use super::layout::{Layout, NodeIndex, NodeKind};
use super::{common, optional};
use crate::units::{Options, Section, Unit};

/// The number of children in one row of a long list.
const ROW_LENGTH: usize = 32;
/// The most descendants that a supervisor can have without getting its own target.
const MAX_LISTED_DESCENDANTS: usize = 8;

/// Adds a node's `After=` and `Before=` lines.
pub(crate) fn add_lines(layout: &Layout<'_>, at: NodeIndex, unit: &mut Unit) {
    let node = &layout.nodes[at];
    let mut before = Vec::new();
    for &step in node.ancestors.iter().chain([&at]) {
        before.extend(predecessor_units(layout, step));
        if step != at {
            before.push(layout.nodes[step].unit.clone());
        }
    }
    if !before.is_empty() {
        let (key, rule) = match layout.supervisor_of(at).map(|(_, supervisor)| supervisor.order) {
            Some(Order::Dependencies) => (
                "after",
                "starts after its own direct and indirect dependencies and those of its supervisor",
            ),
            _ => ("", "children start in the order of the tree and stop in reverse order"),
        };
        unit.set(Section::Unit, "After", before.join(" "), key, rule);
    }
    add_optional_lines(layout, at, unit);
    if layout.is_template(at) {
        let later = successors(layout, at);
        if !later.is_empty() {
            let rule = "instance names are not known in advance, so each instance lists the units that follow it";
            unit.set(Section::Unit, "Before", layout.unit_names(later), "", rule);
        }
    }
}

/// Adds the lines for the `optional_after` of a node and of its supervisors. This `After=` is a
/// line of its own, by which `units import` tells it from `after`.
fn add_optional_lines(layout: &Layout<'_>, at: NodeIndex, unit: &mut Unit) {
    let steps = layout.nodes[at].ancestors.iter().chain([&at]);
    let elders = steps.flat_map(|&step| layout.optional_predecessors(step));
    let earlier: Vec<String> =
        elders.flat_map(|elder| optional::units_before(layout, elder, at)).collect();
    if !earlier.is_empty() {
        let rule = "starts after these units, but does not need them";
        unit.set(Section::Unit, "After", earlier.join(" "), "optional_after", rule);
    }

    let mut left_out = layout.optional_predecessors(at);
    left_out.retain(|&elder| optional::can_block(layout, elder, at));
    if !left_out.is_empty() {
        let rule = "does not start after these units, because they may wait for an external child for ever";
        unit.set(
            Section::Unit,
            optional::LEFT_OUT,
            layout.unit_names(left_out),
            "optional_after",
            rule,
        );
    }
}

/// Returns a supervisor's ordering targets.
pub(crate) fn targets(layout: &Layout<'_>, at: NodeIndex, options: &Options) -> Vec<Unit> {
    let node = &layout.nodes[at];
    let NodeKind::Supervisor(supervisor) = node.kind else { return Vec::new() };

    let mut units = Vec::new();
    let mut above = node.ancestors.clone();
    above.push(at);
    let rows: Vec<&[NodeIndex]> = rows(layout, at).collect();
    for (n, row) in rows.iter().enumerate().take(rows.len().saturating_sub(1)) {
        let Some(&first) = row.first() else { continue };
        let Some(&next) = rows[n + 1].first() else { continue };
        let mut unit = target(
            layout,
            at,
            &row_name(layout, at, n),
            "marks that a part of the list has started",
            options,
        );

        let mut earlier = predecessor_units(layout, first);
        earlier.extend(row.iter().flat_map(|&child| subtree_units(layout, child)));
        let rule = "a long list of children is split into groups; this target is reached after its group and the previous one";
        unit.set(Section::Unit, "After", earlier.join(" "), "", rule);

        let mut restarted_by = layout.restarted_by(next);
        if supervisor.strategy == Strategy::OneForAll {
            restarted_by.push(next);
        }
        add_part_of(layout, &above, &restarted_by, &mut unit);
        units.push(unit);
    }

    if !has_target(layout, at) {
        return units;
    }

    let name = format!("{}.target", node.stem);
    let mut unit = target(layout, at, &name, "marks that all children have started", options);
    if node.parent.is_none() {
        let rule = "starting the target starts the tree and waits until all of it is up";
        unit.set(Section::Unit, "Requires", node.unit.clone(), "", rule);
    }

    let mut earlier = vec![node.unit.clone()];
    match rows.split_last() {
        Some((last, before)) if supervisor.order == Order::Listed => {
            earlier.extend((0..before.len()).map(|n| row_name(layout, at, n)));
            earlier.extend(last.iter().flat_map(|&child| subtree_units(layout, child)));
        }
        _ => earlier.extend(node.children.iter().flat_map(|&child| subtree_units(layout, child))),
    }
    unit.set(
        Section::Unit,
        "After",
        earlier.join(" "),
        "",
        "starts after everything below the supervisor",
    );

    add_part_of(layout, &above, &[], &mut unit);
    units.push(unit);
    units
}

fn target(layout: &Layout<'_>, at: NodeIndex, name: &str, text: &str, options: &Options) -> Unit {
    let path = &layout.nodes[at].path;
    let mut unit = Unit::new(name, path.clone());
    common::add_description(&mut unit, &format!("{path}: {text}"), options);
    unit
}

fn add_part_of(
    layout: &Layout<'_>,
    above: &[NodeIndex],
    restarted_by: &[NodeIndex],
    unit: &mut Unit,
) {
    let rule = "this target stops and restarts with the units that it orders, so that the order also applies to restarts";
    unit.set(Section::Unit, "PartOf", layout.unit_names(above.iter().copied()), "", rule);
    if !restarted_by.is_empty() {
        unit.set(
            Section::Unit,
            "PartOf",
            layout.unit_names(restarted_by.iter().copied()),
            "strategy",
            rule,
        );
    }
}

/// Returns the shortest list of units that orders a node after its predecessors.
fn predecessor_units(layout: &Layout<'_>, at: NodeIndex) -> Vec<String> {
    let Some((parent, supervisor)) = layout.supervisor_of(at) else { return Vec::new() };
    if supervisor.order == Order::Dependencies {
        return layout
            .predecessors(at)
            .into_iter()
            .flat_map(|elder| subtree_units(layout, elder))
            .collect();
    }
    let siblings = &layout.nodes[parent].children;
    let nth = layout.nodes[at].position;
    let row = nth / ROW_LENGTH;
    let before = (row > 0).then(|| row_name(layout, parent, row - 1));
    let named =
        siblings[row * ROW_LENGTH..nth].iter().flat_map(|&elder| subtree_units(layout, elder));
    before.into_iter().chain(named).collect()
}

/// Returns whether a supervisor has a target. The root and large subtrees do.
fn has_target(layout: &Layout<'_>, at: NodeIndex) -> bool {
    layout.nodes[at].parent.is_none() || layout.nodes[at].subtree.len() > MAX_LISTED_DESCENDANTS + 1
}

/// Returns the units that represent a node and its descendants. Templates are left out, because
/// they cannot be named in a dependency.
pub(crate) fn subtree_units(layout: &Layout<'_>, at: NodeIndex) -> Vec<String> {
    let node = &layout.nodes[at];
    match node.kind {
        NodeKind::Supervisor(_) if has_target(layout, at) => {
            vec![node.unit.clone(), format!("{}.target", node.stem)]
        }
        NodeKind::Supervisor(_) => {
            let below = node.children.iter().flat_map(|&child| subtree_units(layout, child));
            std::iter::once(node.unit.clone()).chain(below).collect()
        }
        // A unit that is ordered after a job would wait for its whole run.
        NodeKind::Worker(_) if node.is_job() => Vec::new(),
        NodeKind::Worker(_) => vec![node.unit.clone()],
        NodeKind::Template(_) => Vec::new(),
    }
}

/// Splits a supervisor's children into rows. With `order = "dependencies"` there is only one row.
fn rows<'l>(layout: &'l Layout<'_>, at: NodeIndex) -> impl Iterator<Item = &'l [NodeIndex]> {
    let children = &layout.nodes[at].children;
    let is_listed =
        matches!(layout.nodes[at].kind, NodeKind::Supervisor(s) if s.order == Order::Listed);
    children.chunks(if is_listed { ROW_LENGTH } else { children.len().max(1) })
}

fn row_name(layout: &Layout<'_>, at: NodeIndex, n: usize) -> String {
    format!("{}-row{}.target", layout.nodes[at].stem, n + 1)
}

/// Returns the names of a supervisor's targets, separated by spaces.
pub(crate) fn target_names(layout: &Layout<'_>, at: NodeIndex) -> String {
    let rows = rows(layout, at).count();
    let rows = (0..rows.saturating_sub(1)).map(|n| row_name(layout, at, n));
    let own = has_target(layout, at).then(|| format!("{}.target", layout.nodes[at].stem));
    rows.chain(own).collect::<Vec<_>>().join(" ")
}

/// Returns the workers that a node relies on, by the same rule as the engine's `relies_on`.
///
/// They are all workers in the predecessors of the node and of its ancestors. Under listed order,
/// predecessors count only with `rest_for_one` and `one_for_all`.
pub(crate) fn relied_on(layout: &Layout<'_>, at: NodeIndex) -> Vec<NodeIndex> {
    let mut found = Vec::new();
    for &step in layout.nodes[at].ancestors.iter().chain([&at]) {
        let relies = layout.supervisor_of(step).is_some_and(|(_, above)| match above.order {
            Order::Dependencies => true,
            Order::Listed => matches!(above.strategy, Strategy::RestForOne | Strategy::OneForAll),
        });
        if !relies {
            continue;
        }
        for elder in layout.predecessors(step) {
            found.extend(layout.nodes[elder].subtree.clone());
        }
    }
    found.retain(|&at| {
        matches!(layout.nodes[at].kind, NodeKind::Worker(_)) && !layout.nodes[at].is_job()
    });
    found
}

/// Returns the nodes that start after one of this node's ancestors, except templates.
fn successors(layout: &Layout<'_>, at: NodeIndex) -> Vec<NodeIndex> {
    let mut found = Vec::new();
    for &step in &layout.nodes[at].ancestors {
        let Some((parent, _)) = layout.supervisor_of(step) else { continue };
        for &sibling in &layout.nodes[parent].children {
            let subtree = layout.nodes[sibling].subtree.clone();
            if layout.predecessors(sibling).contains(&step) {
                found.extend(subtree);
            } else if layout.optional_predecessors(sibling).contains(&step) {
                found.extend(subtree.filter(|&later| !optional::can_block(layout, at, later)));
            }
        }
    }
    found.retain(|&at| !layout.is_template(at));
    found.stable_sort();
    found
}
