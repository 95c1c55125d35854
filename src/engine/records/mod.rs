//! The engine's state: records of paths, supervisors and children, and their timers.

pub(super) mod child;
pub(super) mod dropped;
pub(super) mod forest;
pub(super) mod incarnation;
pub(super) mod node;
pub(super) mod paths;
pub(super) mod plan;
pub(super) mod timers;
