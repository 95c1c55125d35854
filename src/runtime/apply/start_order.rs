//! Finds the children of a tree that start before or after some others, directly or through further
//! children and supervisors.

use std::collections::HashMap;

use woodward_engine::spec::{self, Kind, Order, Supervisor, Tree};
use woodward_model::plan::{ChildPath, outline};
use woodward_model::util::sort::StableSort;

#[derive(Clone, Copy, PartialEq)]
enum Direction {
    Later,
    Earlier,
}

struct Search<'a> {
    direction: Direction,
    /// The given paths and the supervisors above them, each with a given path at or below it.
    origins: HashMap<&'a str, &'a str>,
    /// The children that were reached, each with the given path that it was reached from.
    found: Vec<(String, &'a str)>,
}

/// Returns the children that start after one of `paths`, each with such a path.
pub(super) fn started_after<'a>(tree: &Tree, paths: &[&'a str]) -> HashMap<String, &'a str> {
    search(tree, paths, Direction::Later).into_iter().collect()
}

/// Returns the children that start before one of `paths`, in start order.
pub(crate) fn started_before(tree: &Tree, paths: &[&str]) -> Vec<String> {
    search(tree, paths, Direction::Earlier).into_iter().rev().map(|(path, _)| path).collect()
}

fn search<'a>(tree: &Tree, paths: &[&'a str], direction: Direction) -> Vec<(String, &'a str)> {
    let mut origins = HashMap::new();
    for &path in paths {
        origins.extend(ChildPath::new(path).with_ancestors().map(|above| (above, path)));
    }

    let mut search = Search { direction, origins, found: Vec::new() };
    search.visit(&tree.id, &tree.root, None);
    search.found
}

/// Returns, for each child, the children that have it among their `predecessors`.
fn reversed(predecessors: &[Vec<usize>]) -> Vec<Vec<usize>> {
    let mut successors = vec![Vec::new(); predecessors.len()];
    for (at, earlier) in predecessors.iter().enumerate() {
        for &other in earlier {
            successors[other].push(at);
        }
    }
    successors
}

impl<'a> Search<'a> {
    /// `inherited` is the path from which the supervisor itself was reached.
    fn visit(&mut self, above: &str, supervisor: &Supervisor, inherited: Option<&'a str>) {
        let children = supervisor.list();
        let paths: Vec<String> =
            children.iter().map(|child| format!("{above}/{}", child.id)).collect();
        let waves = outline::waves(supervisor);
        let mut sequence: Vec<usize> = (0..children.len()).collect();
        sequence.stable_sort_by_key(|at| waves[*at]);

        let mut neighbours = match supervisor.order {
            Order::Listed => {
                (0..children.len()).map(|at| Vec::from_iter(at.checked_sub(1))).collect()
            }
            Order::Dependencies => spec::predecessors(children),
        };
        if self.direction == Direction::Earlier {
            neighbours = reversed(&neighbours);
            sequence.reverse();
        }

        let mut reached: Vec<Option<&'a str>> = vec![None; children.len()];
        for at in sequence {
            let origin_of =
                |&other: &usize| self.origins.get(&*paths[other]).copied().or(reached[other]);
            let origin = neighbours[at].iter().find_map(origin_of).or(inherited);
            reached[at] = origin;
            if let Some(origin) = origin {
                self.found.push((paths[at].clone(), origin));
            }
            if let Kind::Supervisor(below) = &children[at].kind {
                self.visit(&paths[at], below, origin);
            }
        }
    }
}
