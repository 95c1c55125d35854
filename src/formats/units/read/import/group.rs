//! Infers the restart strategy that units implement, from what systemd restarts and stops when one
//! of them crashes.
//!
//! This is the behaviour observed on systemd 252 and 257, for a crash that `Restart=` handles:
//!
//! | a dependent with | is |
//! |---|---|
//! | `Wants=`, `After=`, `Upholds=` | left running |
//! | `Requires=`, `Requisite=`, `PartOf=` | restarted |
//! | `BindsTo=` | stopped permanently; restarted if `RestartSec=0` or the crashed unit `Upholds=` it |
//! | `StopPropagatedFrom=` | stopped permanently |
//! | any of these, with `RestartMode=direct` | left running |
//!
//! A propagated restart acts like a manual restart, so it propagates further. The dependent's own
//! `Restart=` makes no difference.

use std::collections::{BTreeMap, BTreeSet};

use woodward_model::util::sort::CollectMap;

use super::super::graph::UnitGraph;

/// The effects of one unit's crash.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fates {
    /// The units that restart, including the crashed unit if it does.
    pub restarted: BTreeSet<usize>,
    /// The units that stop and are not started again.
    pub lost: BTreeSet<usize>,
}

/// An OTP restart strategy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strategy {
    /// Only the crashed unit restarts.
    OneForOne,
    /// The units that start after the crashed unit also restart.
    RestForOne,
    /// All units restart.
    OneForAll,
}

/// A set of units that restart one another.
#[derive(Clone, Debug, PartialEq)]
pub struct Group {
    /// The units, in start order.
    pub members: Vec<usize>,
    /// The strategy, or the closest one if `exact` is false.
    pub strategy: Strategy,
    /// Whether every crash has exactly the effect that the strategy prescribes.
    pub exact: bool,
}

impl Strategy {
    /// Returns the OTP name of the strategy.
    pub fn name(self) -> &'static str {
        match self {
            Strategy::OneForOne => "one_for_one",
            Strategy::RestForOne => "rest_for_one",
            Strategy::OneForAll => "one_for_all",
        }
    }
}

/// Returns the effects of a unit's crash under systemd.
pub fn crash(graph: &UnitGraph, at: usize) -> Fates {
    let mut effects = Fates::default();
    let service = graph.units[at].service.as_ref();
    let restarts = service.is_some_and(|service| service.restarts());
    let direct = service.is_some_and(|service| service.direct);
    let at_once = service.is_some_and(|service| service.delay.is_zero());

    let mut restarted = Vec::new();
    let mut lost = Vec::new();
    if restarts {
        effects.restarted.insert(at);
    }
    if restarts && direct {
        return effects;
    }

    for edge in
        graph.naming(at, &["Requires", "Requisite", "PartOf", "BindsTo", "StopPropagatedFrom"])
    {
        let upheld =
            || graph.edges_from(at, &["Upholds"]).any(|upholds| upholds.to == Some(edge.from));
        match edge.key {
            "StopPropagatedFrom" => lost.push(edge.from),
            "BindsTo" if !restarts || (!at_once && !upheld()) => lost.push(edge.from),
            _ if restarts => restarted.push(edge.from),
            _ => {}
        }
    }

    while let Some(next) = lost.pop() {
        if next != at && effects.lost.insert(next) {
            let following = ["Requires", "Requisite", "PartOf", "BindsTo", "StopPropagatedFrom"];
            lost.extend(graph.naming(next, &following).map(|edge| edge.from));
        }
    }

    while let Some(next) = restarted.pop() {
        if !effects.lost.contains(&next) && effects.restarted.insert(next) {
            let following = ["Requires", "Requisite", "PartOf", "BindsTo"];
            restarted.extend(graph.naming(next, &following).map(|edge| edge.from));
        }
    }
    effects
}

/// Returns, for each member, the members that it starts after. Ordering through targets counts too.
pub fn after(graph: &UnitGraph, members: &[usize]) -> BTreeMap<usize, BTreeSet<usize>> {
    let among: BTreeSet<usize> = members.iter().copied().collect();
    let one = |late: usize| {
        let mut found = BTreeSet::new();
        let mut seen = BTreeSet::from([late]);
        let mut left = vec![late];
        while let Some(next) = left.pop() {
            for (elder, _) in graph.elders(next) {
                if !seen.insert(elder) {
                    continue;
                }
                if among.contains(&elder) {
                    found.insert(elder);
                } else if graph.units[elder].loaded.name.kind == "target" {
                    left.push(elder);
                }
            }
        }
        found.remove(&late);
        found
    };
    members.iter().map(|late| (*late, one(*late))).collect_map()
}

/// Sorts members into start order, keeping the given order where possible. A cycle is broken at the
/// first remaining member.
pub fn in_order(members: &[usize], after: &BTreeMap<usize, BTreeSet<usize>>) -> Vec<usize> {
    let mut order: Vec<usize> = Vec::new();
    let mut left = members.to_vec();
    let mut waited_for: BTreeSet<usize> = members.iter().copied().collect();
    while !left.is_empty() {
        let free = |at: &usize| after.get(at).is_none_or(|elders| elders.is_disjoint(&waited_for));
        let next = left.remove(left.iter().position(free).unwrap_or(0));
        waited_for.remove(&next);
        order.push(next);
    }
    order
}

/// Partitions the members into groups whose crashes restart or stop one another, in start order.
pub fn groups(graph: &UnitGraph, members: &[usize]) -> Vec<Group> {
    let after = after(graph, members);
    let effects: BTreeMap<usize, Fates> =
        members.iter().map(|at| (*at, crash(graph, *at))).collect_map();
    let mut group_of: BTreeMap<usize, usize> = members.iter().map(|at| (*at, *at)).collect_map();
    for (at, crash) in &effects {
        for other in crash.restarted.iter().chain(&crash.lost) {
            if let (Some(from), Some(to)) =
                (group_of.get(other).copied(), group_of.get(at).copied())
            {
                for group in group_of.values_mut().filter(|group| **group == from) {
                    *group = to;
                }
            }
        }
    }
    let mut found: Vec<Vec<usize>> = Vec::new();
    let mut places: BTreeMap<usize, usize> = BTreeMap::new();
    for at in in_order(members, &after) {
        let place = *places.entry(group_of[&at]).or_insert(found.len());
        if place == found.len() {
            found.push(Vec::new());
        }
        found[place].push(at);
    }
    found.into_iter().map(|members| with_closest_strategy(members, &effects, &after)).collect()
}

fn with_closest_strategy(
    members: Vec<usize>,
    effects: &BTreeMap<usize, Fates>,
    after: &BTreeMap<usize, BTreeSet<usize>>,
) -> Group {
    let all: BTreeSet<usize> = members.iter().copied().collect();
    let restarting: Vec<usize> =
        members.iter().copied().filter(|at| effects[at].restarted.contains(at)).collect();
    let matches = |strategy: Strategy| {
        let agree = |at: &&usize| {
            let here: BTreeSet<usize> = effects[at].restarted.intersection(&all).copied().collect();
            let lost = effects[at].lost.intersection(&all).count();
            here == dragged(strategy, **at, &members, after) && lost == 0
        };
        restarting.iter().filter(agree).count()
    };
    let best = [Strategy::OneForOne, Strategy::RestForOne, Strategy::OneForAll]
        .into_iter()
        .rev()
        .max_by_key(|strategy| matches(*strategy))
        .unwrap_or(Strategy::OneForOne);
    let best = if members.len() == 1 { Strategy::OneForOne } else { best };
    let loses = members.iter().any(|at| !effects[at].lost.is_disjoint(&all));
    let exact = matches(best) == restarting.len() && !loses;
    Group { members, strategy: best, exact }
}

/// Returns the members that a strategy restarts when `at` crashes, including `at`.
pub(crate) fn dragged(
    strategy: Strategy,
    at: usize,
    members: &[usize],
    after: &BTreeMap<usize, BTreeSet<usize>>,
) -> BTreeSet<usize> {
    match strategy {
        Strategy::OneForOne => BTreeSet::from([at]),
        Strategy::OneForAll => members.iter().copied().collect(),
        Strategy::RestForOne => {
            let mut found = BTreeSet::from([at]);
            loop {
                let more: Vec<usize> = members
                    .iter()
                    .copied()
                    .filter(|late| !found.contains(late) && !after[late].is_disjoint(&found))
                    .collect();
                if more.is_empty() {
                    return found;
                }
                found.extend(more);
            }
        }
    }
}
