//! Checks a `stop` that includes `mount` children. The engine knows only their proxies, which
//! always stop.

use std::collections::HashSet;
use std::path::Path;

use woodward_host::record::format::is_within;
use woodward_host::record::state::ChildState;
use woodward_model::plan::Plan;
use woodward_model::util::report::Failure;
use woodward_model::util::{fstab, mounts};

use super::refusal::{cannot, is_running};
use crate::control::api::Command;

/// Returns the mount points of the children at and below `path` that are in the mount table.
fn mounted_within<'a>(plan: &'a Plan, path: &str) -> Vec<&'a Path> {
    let is_mounted = |point: &Path| {
        mounts::read().is_ok_and(|table| mounts::at(&table, &fstab::resolve(point)).is_some())
    };
    let workers = plan.workers.iter().filter(|worker| is_within(&worker.path, path));
    workers.filter_map(|worker| worker.mount.as_deref()).filter(|point| is_mounted(point)).collect()
}

/// Refuses a stop that would leave a service running on a disk. The `followers` stop together with
/// `path`.
pub(super) fn in_use(
    plan: &Plan,
    path: &str,
    followers: &[String],
    rows: impl FnOnce() -> Vec<ChildState>,
) -> Option<Failure> {
    let points = mounted_within(plan, path);
    if points.is_empty() {
        return None;
    }

    let rows = rows();
    let running: HashSet<&str> = rows
        .iter()
        .filter(|row| is_running(row) && row.pid.is_some())
        .map(|row| row.path.as_str())
        .collect();
    let stops = |it: &str| is_within(it, path) || followers.iter().any(|top| is_within(it, top));
    let is_on_disk = |directory: &Path| points.iter().any(|point| directory.starts_with(point));

    let users =
        plan.workers.iter().rev().filter(|worker| worker.awaited_directories().any(is_on_disk));
    let users: Vec<&str> =
        users.map(|worker| &*worker.path).filter(|it| running.contains(it) && !stops(it)).collect();
    let why = format!("{} is still running on the disk", users.first()?);
    Some(
        cannot(Command::Stop, path, &why)
            .hint(format!("first run woodward stop {}", users.join(" "))),
    )
}

/// Returns the error of a stop whose unmount has reported `failure`, or whose disk an earlier stop
/// has left mounted.
pub(super) fn not_released(plan: &Plan, path: &str, failure: Option<String>) -> Option<Failure> {
    let why = match failure {
        Some(why) => why,
        // A standby may have a share mounted, and the cluster keeps its own record of failed
        // unmounts.
        None if plan.failover.is_some() => return None,
        None => format!("{} is still mounted", mounted_within(plan, path).first()?.display()),
    };
    let hint = format!(
        "free the disk, then repeat the unmount with woodward start {path} and woodward stop {path}"
    );
    Some(cannot(Command::Stop, path, &why).hint(hint))
}
