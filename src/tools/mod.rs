//! What the commands run outside the daemon: clients of the control socket, and helper programs.

#[cfg(feature = "full")]
#[path = "../commands/chaos/mod.rs"]
pub(crate) mod chaos;
#[cfg(feature = "full")]
#[path = "../commands/container/mod.rs"]
pub(crate) mod container;
#[cfg(feature = "full")]
#[path = "../commands/mount.rs"]
mod mount;
#[cfg_attr(not(feature = "full"), allow(dead_code))]
#[path = "../commands/operations/mod.rs"]
pub(crate) mod operations;
#[cfg(feature = "full")]
#[path = "../commands/pacemaker/mod.rs"]
pub(crate) mod pacemaker;
#[cfg(feature = "full")]
#[path = "../commands/simulate/mod.rs"]
pub(crate) mod simulate;
#[cfg(feature = "full")]
#[path = "../commands/systemd/mod.rs"]
pub(crate) mod systemd;
