//! The names of version 0.1, for programs that were written against it.

use super::graph::{Edge, UnitGraph};

pub use super::graph as scene;
pub use super::graph::UnitGraph as Scene;
pub use super::load::SearchPath as Shelf;
pub use super::quoting as words;

impl UnitGraph {
    /// The name of [`UnitGraph::edges_from`] in version 0.1.
    #[doc(hidden)]
    pub fn said<'s>(&'s self, from: usize, keys: &'s [&str]) -> impl Iterator<Item = &'s Edge> {
        self.edges_from(from, keys)
    }
}
