//! Divides a change into stages.
//!
//! systemd orders only the jobs that exist together. The members of a pool restart in rounds, and a
//! supervised unit has no job at all while its daemon applies the tree file. So a one-shot that is
//! ordered after such a unit goes into a later stage, along with the units that are ordered after
//! the one-shot. Most changes have one stage.
//!
//! The order is read from the units, because a package upgrade has no tree.

use std::collections::{BTreeMap, BTreeSet};

use woodward_formats::units::forecast::Model;
use woodward_formats::units::native::followers::RESTART_WITH;
use woodward_host::record::view::State;

use super::{Change, Names};
use crate::systemd::installed::{Node, Role};

/// The keys through which the start or restart of one unit also starts or restarts another.
const TIES: &[&str] = &["PartOf", "Requires", "Requisite", "BindsTo", "Wants", RESTART_WITH];

type Edges = BTreeMap<String, Names>;

/// A part of a change. Its steps are carried out in the order of the fields.
pub(super) struct Stage {
    /// The units that start or restart in one transaction.
    pub at_once: Names,
    /// The rounds of the rolling restart. Each has at most one unit of each pool.
    pub rounds: Vec<Vec<String>>,
    /// The supervised units whose daemons change services.
    pub deploys: Names,
}

impl Stage {
    pub(super) fn contains(&self, unit: &String) -> bool {
        self.at_once.contains(unit) || self.deploys.contains(unit) || self.rolls(unit)
    }

    pub(super) fn rolls(&self, unit: &String) -> bool {
        self.rounds.iter().any(|round| round.contains(unit))
    }
}

/// The relations between the units of a change.
struct Relations<'c> {
    /// The units that the change affects.
    affected: &'c Names,
    /// For each unit, the units that start before it.
    earlier: Edges,
    /// For each unit, the units that cannot be in an earlier stage.
    not_earlier: Edges,
}

impl<'c> Relations<'c> {
    fn new(model: &Model, affected: &'c Names, launched: &Names) -> Relations<'c> {
        let mut earlier = Edges::new();
        let mut not_earlier = Edges::new();

        for name in model.names() {
            let Some(unit) = model.unit(name) else { continue };
            let after = unit.units("After").into_iter().map(|(other, ..)| (other, name.to_owned()));
            let before =
                unit.units("Before").into_iter().map(|(other, ..)| (name.to_owned(), other));
            for (first, second) in after.chain(before) {
                earlier.entry(second.clone()).or_default().insert(first.clone());
                not_earlier.entry(first).or_default().insert(second);
            }

            for (other, ..) in TIES.iter().flat_map(|key| unit.units(key)) {
                if launched.contains(name) && launched.contains(&other) {
                    not_earlier.entry(name.to_owned()).or_default().insert(other.clone());
                    not_earlier.entry(other).or_default().insert(name.to_owned());
                }
            }
        }
        Relations { affected, earlier, not_earlier }
    }

    /// Returns the affected units that a unit is ordered after, directly or through targets.
    fn predecessors(&self, unit: &str) -> Names {
        self.reach(&self.earlier, vec![unit], is_target)
    }

    /// Returns these units, and the affected units that have to be postponed with them.
    fn postponed_with(&self, units: Vec<&str>) -> Names {
        self.reach(&self.not_earlier, units, |unit| is_target(unit) || self.affected.contains(unit))
    }

    /// Returns the affected units among `open` and among those that the edges lead to from there.
    /// The search continues only beyond the units for which `passes_on` is true.
    fn reach<'e>(
        &self,
        edges: &'e Edges,
        mut open: Vec<&'e str>,
        passes_on: impl Fn(&str) -> bool,
    ) -> Names {
        let mut seen: BTreeSet<&str> = open.iter().copied().collect();
        while let Some(unit) = open.pop() {
            for next in edges.get(unit).into_iter().flatten() {
                if seen.insert(next) && passes_on(next) {
                    open.push(next);
                }
            }
        }
        seen.into_iter().filter(|unit| self.affected.contains(*unit)).map(str::to_owned).collect()
    }
}

/// Returns whether a unit is a target, which stands for the units that it is ordered after.
fn is_target(unit: &str) -> bool {
    unit.ends_with(".target")
}

impl Change<'_> {
    /// Returns the stages in order. There is always at least one.
    pub(super) fn plan_stages(&self) -> Vec<Stage> {
        let launched = self.launched();
        let deploying =
            self.supervised.iter().filter(|unit| !unit.is_first && unit.summary.is_some());
        let deploying: Names = deploying.map(|supervised| supervised.unit.clone()).collect();
        let affected = &launched | &deploying;
        let relations = Relations::new(&self.new.model, &affected, &launched);

        // These units change after the transaction of their stage.
        let mut late = &self.serving_members(&launched) | &deploying;
        let mut oneshots = Vec::new();
        for node in self.nodes_of(&launched).filter(|node| node.role == Role::Oneshot) {
            let predecessors = &relations.predecessors(&node.unit) & &late;
            if predecessors.is_empty() {
                continue;
            }

            // A predecessor that cannot have an earlier stage joins the one-shot's transaction.
            late = &late - &(&predecessors & &relations.postponed_with(vec![&node.unit]));
            oneshots.push((node.unit.as_str(), predecessors));
        }

        let mut stages = Vec::new();
        let mut remaining = affected.clone();
        loop {
            let waiting =
                oneshots.iter().filter(|(_, predecessors)| !predecessors.is_disjoint(&late));
            let postponed = relations.postponed_with(waiting.map(|(unit, _)| *unit).collect());
            let due = &remaining - &postponed;

            // A member has no round if another unit of the stage needs its new process.
            let launched_now = &due & &launched;
            let needs = self.nodes_of(&launched_now).flat_map(|node| &node.needs);
            let needed: Names = needs.filter(|unit| launched.contains(*unit)).cloned().collect();
            if !needed.is_disjoint(&late) {
                late = &late - &needed;
                continue;
            }

            stages.push(Stage {
                at_once: &launched_now - &late,
                rounds: self.rounds_of(&(&due & &late)),
                deploys: &due & &deploying,
            });
            late = &late - &due;
            remaining = &remaining - &due;
            if remaining.is_empty() {
                return stages;
            }
        }
    }

    pub(super) fn nodes_of<'n>(&'n self, units: &Names) -> impl Iterator<Item = &'n Node> {
        self.new.nodes.iter().filter(|node| units.contains(&node.unit))
    }

    /// Returns the running members of pools, except those that another unit's restart takes along.
    fn serving_members(&self, launched: &Names) -> Names {
        let follows = |node: &Node| {
            let unit = self.new.model.unit(&node.unit).into_iter();
            let mut leaders =
                unit.flat_map(|unit| ["PartOf", "Requires"].map(|key| unit.units(key))).flatten();
            leaders.any(|(leader, ..)| launched.contains(&leader))
        };
        let is_serving = |node: &Node| {
            node.role == Role::Service && self.state_before(&node.path) == Some(State::Up)
        };

        let members = self.nodes_of(launched).filter(|node| self.pool_of(node).is_some());
        members
            .filter(|node| is_serving(node) && !follows(node))
            .map(|node| node.unit.clone())
            .collect()
    }

    /// Divides the members of pools among these units into rounds.
    fn rounds_of(&self, units: &Names) -> Vec<Vec<String>> {
        let mut pools: BTreeMap<&str, usize> = BTreeMap::new();
        let mut rounds: Vec<Vec<String>> = Vec::new();

        for node in self.nodes_of(units) {
            let Some(pool) = self.pool_of(node) else { continue };
            let turn = pools.entry(pool).or_default();
            rounds.resize(rounds.len().max(*turn + 1), Vec::new());
            rounds[*turn].push(node.unit.clone());
            *turn += 1;
        }
        rounds
    }

    fn pool_of<'n>(&'n self, node: &'n Node) -> Option<&'n str> {
        let template = node.path.split_once('#').map(|(template, _)| template);
        template.or(self.request.pools.get(&node.path).map(String::as_str))
    }

    /// Returns the paths of the members of a stage's pools that an earlier change has restarted and
    /// not seen to come up. The rolling restart must not go on without them.
    pub(super) fn unproven_members(&self, stage: &Stage) -> Names {
        let rolling: Names = stage.rounds.iter().flatten().cloned().collect();
        let pools: BTreeSet<&str> =
            self.nodes_of(&rolling).filter_map(|node| self.pool_of(node)).collect();

        let is_unproven = |node: &&Node| {
            self.recovery.awaited.contains(&node.path)
                && self.progress.unproven.contains(&node.unit)
                && self.pool_of(node).is_some_and(|pool| pools.contains(pool))
        };
        self.new.nodes.iter().filter(is_unproven).map(|node| node.path.clone()).collect()
    }
}
