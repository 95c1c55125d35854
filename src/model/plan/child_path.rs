//! The parts of a child's full path, such as `acs/containers/worker#3`.

use std::iter::successors;

/// The ids from a tree's root down to a child, joined by `/`. An instance of a template ends in `#`
/// and its number.
#[derive(Clone, Copy, Debug)]
pub struct ChildPath<'a>(&'a str);

impl<'a> ChildPath<'a> {
    pub fn new(path: &'a str) -> ChildPath<'a> {
        ChildPath(path)
    }

    /// Returns the id of the tree.
    pub fn tree(self) -> &'a str {
        self.0.split_once('/').map_or(self.0, |(tree, _)| tree)
    }

    /// Returns the child's own id.
    pub fn id(self) -> &'a str {
        self.0.rsplit_once('/').map_or(self.0, |(_, id)| id)
    }

    /// Returns the path under which the plan describes the child. For an instance, that is its
    /// template's.
    pub fn planned(self) -> &'a str {
        self.0.split_once('#').map_or(self.0, |(template, _)| template)
    }

    /// Returns the path of the supervisor, or `None` for a root.
    pub fn parent(self) -> Option<&'a str> {
        self.0.rsplit_once('/').map(|(parent, _)| parent)
    }

    /// Returns the paths of the supervisors above the child, nearest first.
    pub fn ancestors(self) -> impl Iterator<Item = &'a str> + Clone {
        self.with_ancestors().skip(1)
    }

    /// Returns the child's own path, followed by its [`ChildPath::ancestors`].
    pub fn with_ancestors(self) -> impl Iterator<Item = &'a str> + Clone {
        successors(Some(self.0), |&path| ChildPath(path).parent())
    }

    /// Returns whether this is the path `above` or one of its descendants.
    pub fn is_within(self, above: &str) -> bool {
        self.0.strip_prefix(above).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_has_its_tree_its_supervisors_and_its_template() {
        let path = ChildPath::new("t/pool/w#3");
        assert_eq!([path.tree(), path.id(), path.planned()], ["t", "w#3", "t/pool/w"]);
        assert_eq!(path.ancestors().collect::<Vec<_>>(), ["t/pool", "t"]);
        assert!(path.is_within("t/pool") && !path.is_within("t/po"));

        let root = ChildPath::new("t");
        assert_eq!((root.tree(), root.id(), root.parent()), ("t", "t", None));
    }
}
