//! What spans hosts: failover groups, dependencies through etcd, and the order of stops.

pub mod directory;
pub mod groups;
pub(super) mod stop_order;
