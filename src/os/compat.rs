//! The names that released versions used for items of the parent module.

#[cfg(feature = "full")]
pub use super::{dead_man_timer as fuse, sidecar as aside};
pub use super::{held_sockets as bank, lease as guard};
