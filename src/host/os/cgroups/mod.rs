//! The cgroups of services, with their limits, usage and pressure.

pub(super) mod cgroup;
pub(super) mod cgroup_cache;
pub(super) mod limits;
mod oom_watch;
pub(super) mod own_cgroup;
pub mod pressure;
pub(super) mod remover;
pub(super) mod shared_memory_limit;
pub(super) mod tree_group;
#[cfg(feature = "full")]
pub mod usage;
