//! Small utilities that every layer may use. They know nothing about trees or processes.

pub(crate) mod atomic_file;
#[cfg(feature = "full")]
pub(crate) mod block_devices;
pub(crate) mod diagnostic;
pub(crate) mod fstab;
pub(crate) mod hash;
pub(crate) mod input;
pub(crate) mod layout;
pub(crate) mod mounts;
pub(crate) mod process_status;
#[cfg(test)]
pub(crate) mod property_tests;
pub(crate) mod quota;
pub mod report;
pub(crate) mod secrets;
pub(crate) mod sort;
pub(crate) mod sync;
pub(crate) mod systemd_values;
pub(crate) mod task;
pub(crate) mod terminal;
pub(crate) mod values;
pub mod version;
