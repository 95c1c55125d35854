//! Small utilities that every layer may use. They know nothing about trees or processes.

pub mod atomic_file;
#[cfg(feature = "full")]
pub mod block_devices;
pub mod diagnostic;
pub mod fstab;
pub mod hash;
pub mod input;
pub mod layout;
pub mod mounts;
pub mod process_status;
#[cfg(any(test, feature = "testing"))]
pub mod property_tests;
pub mod quota;
pub mod report;
pub mod secrets;
pub mod sort;
pub mod sync;
pub mod systemd_values;
pub mod task;
pub mod terminal;
pub mod values;
pub mod version;
