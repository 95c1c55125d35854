//! Lets the hooks and one-shots with which the trees of 0.6 and 0.7 mount a disk run before the
//! wait for it. If the mount point is still bare afterwards, the hooks run again after the wait.

use std::time::Duration;

use woodward_engine::Time;

use super::WorkerState;
use crate::os::clock;
use crate::plan::ChildPath;
use crate::plan::mounts::compat::Words;
use crate::plan::mounts::first_bare;
use crate::runtime::plans::running_plan::WorkerRef;
use crate::util::fstab::MountPoint;

/// How often a hook that has failed to mount is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Returns whether a one-shot, or one of the `before_start` hooks from index `first` on, may mount
/// `point`.
fn may_mount(plan: &WorkerRef, first: usize, point: &MountPoint) -> bool {
    // Unlike a hook, a one-shot that has run too early is not repeated.
    let step_mounts = if point.is_noauto { Words::may_reach_mount } else { Words::may_mount };
    plan.before_start.iter().skip(first).any(|hook| Words::of(hook, plan).may_reach_mount())
        || plan.is_step() && step_mounts(&Words::of(&plan.command.to_argv(), plan))
}

impl WorkerState {
    /// Returns whether the hook with index `next`, or else the main process, runs although `point`
    /// is bare.
    pub(super) fn may_run_before_mount(&self, next: usize, point: &MountPoint) -> bool {
        let plan = &self.child.plan;
        if plan.tree_has_mounts {
            return false;
        }
        let may_prepare_mount = match plan.before_start.get(next) {
            Some(hook) => Words::of(hook, plan).may_prepare(point),
            // A one-shot may unlock a disk that another child mounts, and have inherited
            // directories on it.
            None if plan.is_step() && point.is_noauto => {
                Words::of(&plan.command.to_argv(), plan).may_prepare(point)
                    && self.may_other_child_mount(point)
            }
            None => false,
        };
        may_prepare_mount || may_mount(plan, next, point)
    }

    fn may_other_child_mount(&self, point: &MountPoint) -> bool {
        let tree = ChildPath::new(&self.child.path).tree();
        let plans = self.context.plans.load();
        let mut workers = plans.iter().flat_map(|plan| plan.workers_within(tree));
        workers.any(|worker| worker.path != self.child.plan.path && may_mount(worker, 0, point))
    }

    pub(super) fn next_mount_attempt(&self, point: &MountPoint) -> Option<Time> {
        may_mount(&self.child.plan, 0, point).then(|| clock::now() + RETRY_INTERVAL)
    }

    /// Returns whether a hook has probably failed for lack of a mount, and not in its own attempt
    /// to mount.
    pub(in crate::runtime::worker) fn is_mount_to_blame(&self) -> bool {
        let plan = &self.child.plan;
        let lacks_directory =
            || first_bare(plan.working_directory.as_deref().into_iter()).is_some();
        first_bare(plan.awaited_directories()).is_some_and(|point| {
            !point.is_noauto || lacks_directory() && !may_mount(plan, 0, &point)
        })
    }
}
