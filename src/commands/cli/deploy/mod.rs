//! The commands that deploy trees as systemd units or in a cluster.

pub(super) mod cluster;
pub(super) mod pacemaker;
pub(super) mod test_alert;
pub(super) mod units;
