//! Tests each rule of the cluster protocol in a small simulated world, where the store responds at
//! once and keepers and trees are scripted.

#[path = "cluster/rules/checks.rs"]
mod checks;
#[path = "cluster/rules/cleanup.rs"]
mod cleanup;
#[path = "cluster/rules/deadline.rs"]
mod deadline;
#[path = "cluster/rules/disks.rs"]
mod disks;
#[path = "cluster/rules/failback.rs"]
mod failback;
#[path = "cluster/rules/fencing.rs"]
mod fencing;
#[path = "cluster/rules/foresight.rs"]
mod foresight;
#[path = "cluster/rules/handover.rs"]
mod handover;
#[path = "cluster/rules/links.rs"]
mod links;
#[path = "cluster/rules/mounts.rs"]
mod mounts;
#[path = "cluster/rules/pause.rs"]
mod pause;
#[path = "cluster/rules/placement.rs"]
mod placement;
#[path = "cluster/play.rs"]
mod play;
#[path = "common/random.rs"]
mod random;
#[path = "cluster/rules/reconfigure.rs"]
mod reconfigure;
#[path = "cluster/rules/release.rs"]
mod release;
#[path = "cluster/rules/requests.rs"]
mod requests;
#[path = "cluster/rules/scope.rs"]
mod scope;
#[path = "cluster/rules/shutdown.rs"]
mod shutdown;
#[path = "cluster/rules/stale_mounts.rs"]
mod stale_mounts;
#[path = "cluster/rules/stop.rs"]
mod stop;
#[path = "cluster/rules/takeover.rs"]
mod takeover;
#[path = "cluster/rules/total.rs"]
mod total;
#[path = "cluster/rules/trial.rs"]
mod trial;
#[path = "cluster/rules/unknown.rs"]
mod unknown;
