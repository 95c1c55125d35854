//! Decides which units `optional_after` puts into `After=`.
//!
//! systemd waits for a start job without a time limit, and the job of an absent external child
//! never finishes. So a child is not ordered after an external child, or after a unit that waits
//! for one, unless it has to wait for that external child anyway.

use woodward_engine::spec::Order;
use woodward_model::plan::Plan;

use super::layout::{Layout, NodeIndex, NodeKind};
use super::order::subtree_units;

/// The key in `[Unit]` that names the siblings in `optional_after` which `After=` leaves out.
/// systemd ignores it, and `units import` reads it.
pub(crate) const LEFT_OUT: &str = "X-OptionalAfter";

/// Returns whether the start of a node waits until the node `external` is up.
fn waits_for(layout: &Layout<'_>, at: NodeIndex, external: NodeIndex) -> bool {
    let branches = |at: NodeIndex| layout.nodes[at].ancestors.iter().copied().chain([at]);

    // The order is decided between the two siblings at which the paths part.
    let Some((own, other)) = branches(at).zip(branches(external)).find(|(own, other)| own != other)
    else {
        return at == external;
    };
    match layout.supervisor_of(own) {
        Some((_, above)) if above.order == Order::Listed => other < own,
        _ => layout.nodes[own].needs.contains(&other),
    }
}

/// Returns whether `earlier` may wait for ever for something that `later` does not wait for.
pub(super) fn can_block(layout: &Layout<'_>, earlier: NodeIndex, later: NodeIndex) -> bool {
    let mut externals = layout.externals.iter();
    externals.any(|&it| waits_for(layout, earlier, it) && !waits_for(layout, later, it))
}

/// Returns whether a node in the subtree of `elder` can block `later`.
fn subtree_can_block(layout: &Layout<'_>, elder: NodeIndex, later: NodeIndex) -> bool {
    layout.nodes[elder].subtree.clone().any(|below| can_block(layout, below, later))
}

/// Returns the units that represent the subtree of `elder`, without those that can block `later`.
pub(super) fn units_before(layout: &Layout<'_>, elder: NodeIndex, later: NodeIndex) -> Vec<String> {
    if !subtree_can_block(layout, elder, later) {
        return subtree_units(layout, elder);
    }
    if can_block(layout, elder, later) {
        return Vec::new();
    }

    // The supervisor's target would wait for all its children, so the others are named singly.
    let node = &layout.nodes[elder];
    let below = node.children.iter().flat_map(|&child| units_before(layout, child, later));
    std::iter::once(node.unit.clone()).chain(below).collect()
}

/// Returns whether a node loses a part of the order that its own `optional_after` asks for.
pub(super) fn loses_order(layout: &Layout<'_>, at: NodeIndex) -> bool {
    layout.optional_predecessors(at).into_iter().any(|elder| subtree_can_block(layout, elder, at))
}

/// Returns the paths of the supervisors that have a child with the deviation.
pub(crate) fn supervisors_with_deviation(plan: &Plan) -> Vec<String> {
    if plan.workers.iter().all(|worker| worker.external.is_none()) {
        return Vec::new();
    }

    let layout = Layout::with_prefix(plan, "");
    let supervisors =
        layout.nodes.iter().filter(|node| matches!(node.kind, NodeKind::Supervisor(_)));
    let affected =
        supervisors.filter(|node| node.children.iter().any(|&child| loses_order(&layout, child)));
    affected.map(|node| node.path.clone()).collect()
}
