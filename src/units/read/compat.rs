//! The names that released versions used for items of the parent module.

pub use super::graph as scene;
pub use super::graph::UnitGraph as Scene;
pub use super::load::SearchPath as Shelf;
pub use super::quoting as words;
