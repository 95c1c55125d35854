//! Orders the trees of several hosts by their dependencies on each other.

use std::collections::{BTreeSet, HashMap};

use woodward_model::util::sort::StableSort;

use super::protocol::{Survey, tree_of};

/// The level of each tree of each host. A tree's level is higher than those of the trees that it
/// depends on. Trees that depend on each other have the same level.
///
/// A probe does not specify which tree it waits for. So trees with probed external children, and
/// the trees that depend on them, have higher levels than all others.
pub struct Levels {
    levels: HashMap<Unit, usize>,
    /// The lowest level that a tree can have if it waits for a probe.
    pub first_probing: usize,
}

/// What is started or stopped as a whole.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Unit {
    /// A tree on the host with this index.
    Tree(usize, String),
    /// A failover group, by the names of its cluster and itself.
    Group(String, String),
}

impl Unit {
    /// Returns the unit that contains `path` on a host.
    pub fn of(host: usize, survey: &Survey, path: &str) -> Unit {
        match survey.groups.iter().find(|group| group.name == tree_of(path)) {
            Some(group) => Unit::Group(group.cluster.clone(), group.name.clone()),
            None => Unit::Tree(host, tree_of(path).to_owned()),
        }
    }
}

impl Levels {
    /// Computes the levels from the `provider` fields in the status rows of the hosts, and in their
    /// planned rows.
    pub fn new(surveys: &[(usize, &Survey)]) -> Levels {
        let mut numbers: HashMap<Unit, usize> = HashMap::new();
        let mut number = |unit: Unit| {
            let next = numbers.len();
            *numbers.entry(unit).or_insert(next)
        };

        let mut providers: HashMap<&str, Vec<usize>> = HashMap::new();
        let mut groups: HashMap<&str, Vec<usize>> = HashMap::new();
        let mut needs = Vec::new();
        let mut probing = BTreeSet::new();
        for &(host, survey) in surveys {
            for group in &survey.groups {
                let unit = number(Unit::of(host, survey, &group.name));
                groups.entry(&group.name).or_default().push(unit);
            }
            for row in survey.rows.iter().chain(&survey.planned) {
                let path = row["path"].as_str().unwrap_or_default();
                let unit = number(Unit::of(host, survey, path));
                match row["provider"].as_str() {
                    Some(provider) => needs.push((unit, provider)),
                    None if row["external"] == true => {
                        probing.insert(unit);
                    }
                    None => providers.entry(path).or_default().push(unit),
                }
            }
        }

        let mut edges = vec![BTreeSet::new(); numbers.len()];
        for (unit, path) in needs {
            // A group that runs nowhere has no rows.
            if let Some(needed) = providers.get(path).or_else(|| groups.get(tree_of(path))) {
                edges[unit].extend(needed);
            }
        }

        let levels = levels(&edges, &probing);
        let levels = numbers.into_iter().map(|(unit, number)| (unit, levels[number])).collect();
        Levels { levels, first_probing: edges.len() }
    }

    pub fn of(&self, unit: &Unit) -> usize {
        self.levels.get(unit).copied().unwrap_or(0)
    }
}

/// A step of a rollout: the index of a host, its survey, and the tree that changes, or `None` for
/// all its trees.
pub type Target<'a> = (usize, &'a Survey, Option<&'a str>);

/// Returns the stage of each step of a rollout. Providers come before their dependents, or after
/// them if `is_reversed`.
///
/// A standby node cannot try a release, so it directly follows the node that runs its group. A
/// failure elsewhere then cannot leave the two with different releases.
pub fn rollout_stages(levels: &Levels, steps: &[Target<'_>], is_reversed: bool) -> Vec<usize> {
    let level = |&(host, survey, tree): &Target<'_>| {
        let all = survey.trees.iter().chain(survey.groups.iter().map(|group| &group.name));
        let of = |tree: &str| levels.of(&Unit::of(host, survey, tree));
        let level = match tree {
            Some(tree) => of(tree),
            None => all.map(|tree| of(tree)).max().unwrap_or(0),
        };
        if is_reversed { usize::MAX - level } else { level }
    };
    let groups = |&(host, survey, tree): &Target<'_>, owned: bool| -> Vec<Unit> {
        let changed =
            survey.groups.iter().filter(|group| tree.is_none_or(|tree| group.name == tree));
        changed
            .filter(|group| survey.owns(group) == owned)
            .map(|group| Unit::of(host, survey, &group.name))
            .collect()
    };

    let owned: Vec<Vec<Unit>> = steps.iter().map(|step| groups(step, true)).collect();
    let mut keys = Vec::new();
    for (number, step) in steps.iter().enumerate() {
        let standing_by = groups(step, false);
        let owners = (0..steps.len())
            .filter(|other| owned[*other].iter().any(|it| standing_by.contains(it)));
        keys.push(match owners.map(|owner| (level(&steps[owner]), owner, true)).max() {
            _ if !owned[number].is_empty() => (level(step), number, false),
            Some(after_owner) => after_owner,
            None => (level(step), usize::MAX, false),
        });
    }

    let distinct: BTreeSet<(usize, usize, bool)> = keys.iter().copied().collect();
    keys.iter().map(|key| distinct.range(..*key).count()).collect()
}

/// Returns the length of the longest chain of dependencies below each node, with each cycle counted
/// as one node. The number of nodes is added for each node that reaches one in `probing`.
fn levels(edges: &[BTreeSet<usize>], probing: &BTreeSet<usize>) -> Vec<usize> {
    let reachable = |from: usize| {
        let mut seen = BTreeSet::from([from]);
        let mut open = vec![from];
        while let Some(node) = open.pop() {
            open.extend(edges[node].iter().filter(|next| seen.insert(**next)));
        }
        seen
    };
    let reach: Vec<BTreeSet<usize>> = (0..edges.len()).map(reachable).collect();
    // A node reaches more nodes than any dependency outside its own cycle, so this order puts
    // dependencies first.
    let mut order: Vec<usize> = (0..edges.len()).collect();
    order.stable_sort_by_key(|node| reach[*node].len());
    let mut levels = vec![0; edges.len()];
    for node in order {
        let below = reach[node].iter().filter(|other| !reach[**other].contains(&node));
        levels[node] = below.map(|other| levels[*other] + 1).max().unwrap_or(0);
    }
    let offset = |reach: &BTreeSet<usize>| if reach.is_disjoint(probing) { 0 } else { edges.len() };
    levels.iter().zip(&reach).map(|(level, reach)| level + offset(reach)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn members_of_a_cycle_share_a_level() {
        let edges =
            [&[1][..], &[2], &[1, 3], &[], &[4]].map(|edges| edges.iter().copied().collect());
        assert_eq!(levels(&edges, &BTreeSet::new()), [2, 1, 1, 0, 0]);
        assert_eq!(levels(&edges, &BTreeSet::from([1])), [7, 6, 6, 0, 0]);
    }

    #[test]
    fn an_external_child_does_not_provide_its_own_path() {
        let survey = |row| Survey { rows: vec![row], ..Survey::default() };
        let antenna = survey(json!({"path": "acs/manager", "provider": "acs/manager"}));
        let central = survey(json!({"path": "acs/manager"}));
        let levels = Levels::new(&[(0, &antenna), (1, &central), (2, &antenna)]);
        assert_eq!([0, 1, 2].map(|host| levels.of(&Unit::Tree(host, "acs".to_owned()))), [1, 0, 1]);
    }
}
