//! What the commands run outside the daemon: clients of the control socket, and helper programs.

#[cfg(feature = "full")]
pub(crate) mod chaos;
#[cfg(feature = "full")]
pub(crate) mod container;
#[cfg(feature = "full")]
mod mount;
#[cfg_attr(not(feature = "full"), allow(dead_code))]
pub(crate) mod operations;
#[cfg(feature = "full")]
pub(crate) mod pacemaker;
#[cfg(feature = "full")]
pub(crate) mod simulate;
#[cfg(feature = "full")]
pub(crate) mod systemd;
