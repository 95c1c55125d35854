//! Finds paths in a long list by binary search, so that a query about one child does not visit all
//! the others.

use std::sync::OnceLock;

use woodward_model::util::sort::StableSort;

/// The positions of a list of paths, sorted in two ways. Each order is computed when it is first
/// needed, so a daemon that is never queried pays nothing. It must always be used with the same
/// paths.
#[derive(Default)]
pub(crate) struct PathIndex {
    by_start: OnceLock<Box<[u32]>>,
    by_end: OnceLock<Box<[u32]>>,
}

/// A list of paths with its index. All results are positions in the list, in ascending order.
pub(crate) struct Paths<'a, F> {
    pub(crate) index: &'a PathIndex,
    pub(crate) count: usize,
    /// Returns the path at a position.
    pub(crate) path_at: F,
}

impl<'a, F: Fn(usize) -> &'a str> Paths<'a, F> {
    /// Returns the position of `path`.
    pub(crate) fn position(&self, path: &str) -> Option<usize> {
        self.starting_with(path).next().filter(|&at| (self.path_at)(at) == path)
    }

    /// Returns the paths at and below `top`. Every path is below the empty path.
    pub(crate) fn within(&self, top: &str) -> Vec<usize> {
        if top.is_empty() {
            return (0..self.count).collect();
        }
        ascending(self.position(top).into_iter().chain(self.starting_with(&format!("{top}/"))))
    }

    /// Returns the path that equals `end`, or else all paths whose last components are `end`.
    pub(crate) fn matching(&self, end: &str) -> Vec<usize> {
        if let Some(at) = self.position(end) {
            return vec![at];
        }
        let end = format!("/{end}");
        let backwards = |at: &u32| self.path(*at).bytes().rev();
        let order =
            self.index.by_end.get_or_init(|| self.sorted(|a, b| backwards(a).cmp(backwards(b))));
        let first = order.partition_point(|at| backwards(at).lt(end.bytes().rev()));
        ascending(
            order[first..]
                .iter()
                .take_while(|at| self.path(**at).ends_with(&end))
                .map(|&at| at as usize),
        )
    }

    fn starting_with(&self, start: &str) -> impl Iterator<Item = usize> {
        let order = self
            .index
            .by_start
            .get_or_init(|| self.sorted(|a, b| self.path(*a).cmp(self.path(*b))));
        let first = order.partition_point(|at| self.path(*at) < start);
        order[first..]
            .iter()
            .take_while(move |at| self.path(**at).starts_with(start))
            .map(|&at| at as usize)
    }

    fn sorted(&self, compare: impl FnMut(&u32, &u32) -> std::cmp::Ordering) -> Box<[u32]> {
        let mut order: Box<[u32]> = (0..).take(self.count).collect();
        order.stable_sort_by(compare);
        order
    }

    fn path(&self, at: u32) -> &'a str {
        (self.path_at)(at as usize)
    }
}

fn ascending(positions: impl Iterator<Item = usize>) -> Vec<usize> {
    let mut positions: Vec<usize> = positions.collect();
    positions.stable_sort();
    positions
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn only_whole_components_are_found() {
        let list = ["t", "t/web", "t/web/t", "t/web-2", "t/db", "t/db/web", "t/cobweb", "t2"];
        let paths =
            Paths { index: &PathIndex::default(), count: list.len(), path_at: |at| list[at] };
        assert_eq!((paths.position("t/db"), paths.position("t/d")), (Some(4), None));
        assert_eq!(paths.within("t/web"), [1, 2]);
        assert_eq!(
            (paths.within("t").len(), paths.within("").len(), paths.within("t/w").len()),
            (7, 8, 0)
        );
        assert_eq!(paths.matching("web"), [1, 5]);
        assert_eq!(paths.matching("db/web"), [5]);
        assert_eq!(paths.matching("t"), [0]);
        assert_eq!((paths.matching("eb").len(), paths.matching("").len()), (0, 0));
    }

    #[test]
    fn a_search_reads_few_of_many_paths() {
        let list: Vec<String> = (0..10_000).map(|n| format!("t/s{n}")).collect();
        let reads = Cell::new(0);
        let path_at = |at: usize| {
            reads.set(reads.get() + 1);
            list[at].as_str()
        };
        let paths = Paths { index: &PathIndex::default(), count: list.len(), path_at };
        assert_eq!(paths.matching("s7"), [7]);
        reads.set(0);
        assert_eq!((paths.matching("s1"), paths.within("t/s1")), (vec![1], vec![1]));
        assert!(reads.get() < 100, "{} reads", reads.get());
    }
}
