//! Enforces the lease of a failover group on its processes and addresses.

#[cfg(feature = "full")]
pub mod dead_man_timer;
pub mod lease;
#[cfg(feature = "full")]
pub mod net;
