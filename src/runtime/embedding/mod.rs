//! Tasks, and the children and subtrees that are added at run time.

pub(crate) mod branch;
pub(crate) mod dynamic;
pub mod task;
