//! Finds units that never start together. An ordering cycle through two such units is harmless,
//! because one of the two jobs is a stop, and stops run first.

use std::collections::BTreeSet;

use super::graph::Edge;

/// The mutual exclusions among the units of a graph.
pub(crate) struct Exclusion {
    /// For each unit: itself, the units that it requires, and the unit that pulls it in if there
    /// is only one.
    companions: Vec<BTreeSet<usize>>,
    conflicts: BTreeSet<(usize, usize)>,
}

impl Exclusion {
    /// Computes the exclusions from the dependencies among `units` units.
    pub fn new(units: usize, edges: &[Edge]) -> Exclusion {
        let mut companions: Vec<BTreeSet<usize>> =
            (0..units).map(|at| BTreeSet::from([at])).collect();
        let mut pulls: Vec<BTreeSet<usize>> = vec![BTreeSet::new(); units];
        let mut conflicts = BTreeSet::new();
        for edge in edges {
            let Some(to) = edge.to else { continue };
            match edge.key {
                "Conflicts" => conflicts.extend([(edge.from, to), (to, edge.from)]),
                "Requires" | "Requisite" | "BindsTo" | "PartOf" => {
                    companions[edge.from].insert(to);
                }
                _ => {}
            }
            if matches!(edge.key, "Wants" | "Requires" | "BindsTo" | "Upholds") {
                pulls[to].insert(edge.from);
            }
        }
        for (companions, pulls) in companions.iter_mut().zip(&pulls) {
            if pulls.len() == 1 {
                companions.extend(pulls);
            }
        }
        Exclusion { companions, conflicts }
    }

    /// Returns whether the two units, or their companions, conflict.
    pub fn are_exclusive(&self, one: usize, other: usize) -> bool {
        let theirs = &self.companions[other];
        one != other
            && !self.conflicts.is_empty()
            && self.companions[one]
                .iter()
                .any(|one| theirs.iter().any(|other| self.conflicts.contains(&(*one, *other))))
    }
}
