//! Who goes down and up with whom, by `PartOf=`.
//!
//! `PartOf=` follows a stop and an automatic restart, in one transaction, but not through a unit that is down. So a unit
//! names *every* supervisor above it, and every sibling whose crash restarts it: under `rest_for_one` the elder ones,
//! under `one_for_all` all. A temporary sibling restarts nobody.
//!
//! Who is down is not restarted by `PartOf=`: a transient child that has ended is started again with its group, and a
//! temporary one that went down with it is not, by `woodward units admit`.
//!
//! The tree and its target are part of each other: to stop or restart one is to stop or restart the other.

use super::layout::{At, Layout, Place};
use crate::units::{Section, Unit};

/// Writes with whom a place goes down and up.
pub fn lines(layout: &Layout<'_>, at: At, unit: &mut Unit) {
    let place = &layout.places[at];
    let drags = layout.drags(at);
    if place.parent.is_none() {
        let target = format!("{}.target", place.stem);
        unit.set(Section::Unit, "PartOf", target, "", "stopping the target stops the tree");
        return;
    }
    part_of(layout, place, &drags, unit);
}

fn part_of(layout: &Layout<'_>, place: &Place<'_>, drags: &[At], unit: &mut Unit) {
    let above = layout.units(place.ancestors.iter().copied());
    let rule = "a child stops and restarts with every supervisor above it";
    unit.set(Section::Unit, "PartOf", above, "", rule);
    if !drags.is_empty() {
        let siblings = layout.units(drags.iter().copied());
        unit.set(
            Section::Unit,
            "PartOf",
            siblings,
            "strategy",
            "stops and restarts with the siblings whose crash also restarts it",
        );
    }
}
