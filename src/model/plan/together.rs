//! Checks the failover groups of one node against each other. They must use the same timing
//! profile, must not share a virtual IP address, and must have `with` and `apart` constraints that
//! can be satisfied.

use std::collections::BTreeSet;

use super::Plan;
use super::failover::Failover;
use crate::util::values::durations;

/// Returns a message for each conflict among these trees. Each message is meant to follow
/// `cannot run: `.
pub fn contradictions(plans: &[Plan]) -> Vec<String> {
    let groups: Vec<&Failover> = plans.iter().filter_map(|plan| plan.failover.as_ref()).collect();
    let mut conflicts = Vec::new();

    for (n, second) in groups.iter().enumerate() {
        for first in &groups[..n] {
            let (a, b) = (&first.group.name, &second.group.name);
            if first.timing != second.timing {
                conflicts.push(format!(
                    "{a} has the timing {} and {b} has {}: all groups on a node must use the same timing",
                    format_timing(first),
                    format_timing(second)
                ));
            }

            let twice = |address: &&super::failover::Address| {
                first.addresses.iter().any(|other| other.ip == address.ip)
            };
            if let Some(address) = second.addresses.iter().find(twice) {
                conflicts.push(format!("{a} and {b} both have the address {}", address.ip));
            }
        }
    }

    for (n, first) in groups.iter().enumerate() {
        let linked = colocated_groups(&groups, n);
        let together: Vec<&&Failover> = linked.iter().map(|at| &groups[*at]).collect();
        // Check each set of linked groups only once.
        if linked.first() != Some(&n) || linked.len() < 2 {
            continue;
        }

        for one in &together {
            for other in together.iter().filter(|other| one.group.apart.contains(&other.group.name))
            {
                conflicts.push(format!(
                    "{} must be apart from {}, but `with` requires both on one node",
                    one.group.name, other.group.name
                ));
            }
        }

        let shared = |node: &&woodward_engine::cluster::Name| {
            together.iter().all(|one| one.group.nodes.contains(node))
        };
        if !first.group.nodes.iter().any(|node| shared(&node)) {
            let names: Vec<&str> = together.iter().map(|one| &*one.group.name).collect();
            conflicts.push(format!(
                "{} must run together, but their `nodes` have no node in common",
                names.join(", ")
            ));
        }
    }
    conflicts
}

/// Returns the indexes of the groups that must share a node with group `n`, directly or indirectly,
/// including `n`.
fn colocated_groups(groups: &[&Failover], n: usize) -> BTreeSet<usize> {
    let mut linked = BTreeSet::from([n]);
    loop {
        let wanted =
            |at: usize, other: usize| groups[at].group.with.contains(&groups[other].group.name);
        let more: Vec<usize> = (0..groups.len())
            .filter(|new| !linked.contains(new))
            .filter(|new| linked.iter().any(|at| wanted(*at, *new) || wanted(*new, *at)))
            .collect();
        if more.is_empty() {
            return linked;
        }
        linked.extend(more);
    }
}

fn format_timing(failover: &Failover) -> String {
    let timing = failover.timing;
    [timing.beat, timing.hold, timing.wait].map(durations::show).join("/")
}
