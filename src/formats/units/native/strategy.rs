//! Expresses restart strategies with `PartOf=`.
//!
//! `PartOf=` propagates stops and automatic restarts within one transaction, but not through an
//! inactive unit. So a unit lists *every* supervisor above it and every sibling whose crash
//! restarts it: the predecessors under `rest_for_one`, and all siblings under `one_for_all`. A
//! temporary sibling causes no restarts.
//!
//! `woodward units admit` handles two remaining cases. It starts a transient child that had exited
//! again with its group, and it keeps a temporary child down after a group restart.
//!
//! The root anchor and its target are `PartOf=` each other, so stopping or restarting either
//! affects both.

use super::layout::{Layout, Node, NodeIndex};
use crate::units::{Section, Unit};

/// Adds a node's `PartOf=` lines.
pub(crate) fn add_lines(layout: &Layout<'_>, at: NodeIndex, unit: &mut Unit) {
    let node = &layout.nodes[at];
    let restarted_by = layout.restarted_by(at);
    if node.parent.is_none() {
        let target = format!("{}.target", node.stem);
        unit.set(Section::Unit, "PartOf", target, "", "stopping the target stops the tree");
        return;
    }
    add_part_of(layout, node, &restarted_by, unit);
}

fn add_part_of(layout: &Layout<'_>, node: &Node<'_>, restarted_by: &[NodeIndex], unit: &mut Unit) {
    let above = layout.unit_names(node.ancestors.iter().copied());
    let rule = "a child stops and restarts with every supervisor above it";
    unit.set(Section::Unit, "PartOf", above, "", rule);
    if !restarted_by.is_empty() {
        let siblings = layout.unit_names(restarted_by.iter().copied());
        unit.set(
            Section::Unit,
            "PartOf",
            siblings,
            "strategy",
            "stops and restarts with the siblings whose crash also restarts it",
        );
    }
}
