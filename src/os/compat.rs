//! The names that released versions used for items of the parent module.

pub use super::channels::held_sockets as bank;
#[cfg(feature = "full")]
pub use super::failover::dead_man_timer as fuse;
pub use super::failover::lease as guard;
#[cfg(feature = "full")]
pub use super::sidecar as aside;
