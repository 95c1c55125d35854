//! Prepares the processes of services, and finds out about them.

#[cfg(feature = "full")]
pub mod busy_disks;
pub mod container;
pub mod core_dump;
pub mod credentials;
pub mod preflight;
pub(super) mod prepare;
pub(super) mod process_list;
pub(super) mod process_tree;
pub(super) mod program;
pub mod started_containers;
