//! Prepares the processes of services, and finds out about them.

#[cfg(feature = "full")]
pub(crate) mod busy_disks;
pub(crate) mod container;
pub(crate) mod core_dump;
pub(crate) mod credentials;
pub(crate) mod preflight;
pub(super) mod prepare;
pub(super) mod process_list;
pub(super) mod process_tree;
pub(super) mod program;
pub(crate) mod started_containers;
