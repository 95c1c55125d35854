//! Adds `optional_after` to random trees.

use crate::random::Random;
use std::collections::BTreeSet;
use woodward_engine::spec::{self, Children, Kind, Order, Supervisor};

/// Replaces the `optional_after` of each child with this percentage of the siblings that it could
/// name.
pub fn set_optional_after(random: &mut Random, percentage: u64, supervisor: &mut Supervisor) {
    let Children::List(list) = &mut supervisor.children else { return };
    if percentage == 0 {
        return;
    }

    // Naming only the children that are already placed rules out a cycle.
    let after = spec::after(list);
    let mut placed: BTreeSet<usize> = BTreeSet::new();
    while let Some(at) = (0..list.len())
        .find(|at| !placed.contains(at) && after[*at].iter().all(|it| placed.contains(it)))
    {
        let allowed = placed
            .iter()
            .filter(|it| supervisor.order == Order::Dependencies && !after[at].contains(it));
        let named = allowed.filter(|&&it| !list[it].is_job() && random.chance(percentage));
        let ids = named.map(|&it| list[it].id.clone()).collect();
        list[at].set_optional_after(ids);
        placed.insert(at);

        if let Kind::Supervisor(below) = &mut list[at].kind {
            set_optional_after(random, percentage, below);
        }
    }
}
