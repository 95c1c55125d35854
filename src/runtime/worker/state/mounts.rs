//! Holds a start back while a directory of the service is below a bare mount point.
//!
//! A `before_start` hook may be what mounts the file system, so the hooks run first. If the mount point is
//! still bare afterwards, they have worked on the wrong disk, and run again after the wait.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::WorkerState;
use crate::os::Program;
use crate::plan::WorkerPlan;
use crate::plan::container::PULL_NOTICE_INTERVAL;
use crate::runtime::plans::running_plan::WorkerRef;
use crate::runtime::worker::WorkerEvent;
use crate::util::fstab::{BareMounts, MountPoint};
use crate::util::input::hang::Task;
use crate::util::task::spawn;

/// The wait of a generation for a mount.
pub(super) struct MountWait {
    point: PathBuf,
    _poller: Task,
}

/// Returns the first bare mount point above the directories of a service.
fn bare_mount_point(plan: &WorkerRef) -> Option<MountPoint> {
    // The compact plan keeps the log file apart.
    let whole = plan.has_log_file().then(|| plan.to_plan());
    let shared: &WorkerPlan = plan;
    let mut directories = whole.as_ref().unwrap_or(shared).data_directories().peekable();
    if directories.peek().is_none() || plan.external().is_some() || plan.task || plan.unit.is_some() {
        return None;
    }

    // A one-shot may be what mounts the file system, and may have inherited directories on it.
    let may_mount = |point: &MountPoint| {
        let runs_mount = || plan.command.to_argv().first().is_some_and(|it| Path::new(it).ends_with("mount"));
        plan.is_step() && (point.is_noauto || runs_mount())
    };
    let bare = BareMounts::read();
    directories.find_map(|directory| bare.above(directory).filter(|point| !may_mount(point))).cloned()
}

/// Gives a hook or a one-shot the mount point as its working directory, if its own is below a bare one and cannot
/// exist yet.
pub(super) fn leave_bare_directory(program: &mut Arc<Program>) {
    let Some(directory) = &program.working_directory else { return };
    if let Some(point) = BareMounts::read().above(directory) {
        Arc::make_mut(program).working_directory = Some(point.path.clone());
    }
}

impl WorkerState {
    /// Returns the mount point that the generation is waiting for.
    pub(in crate::runtime) fn awaited_mount(&self) -> Option<PathBuf> {
        Some(self.lock().rare.as_ref()?.mount_wait.as_ref()?.point.clone())
    }

    /// Returns whether the system has yet to mount a file system of the service, which explains a failed hook.
    pub(super) fn lacks_automatic_mount(&self) -> bool {
        bare_mount_point(&self.child.plan).is_some_and(|point| !point.is_noauto)
    }

    /// Returns whether the generation has to wait for a mount. The worker is woken when that is there.
    pub(in crate::runtime::worker) fn must_wait_for_mount(self: &Arc<WorkerState>) -> bool {
        if self.awaited_mount().is_some() {
            return true;
        }
        let Some(point) = bare_mount_point(&self.child.plan) else { return false };

        let worker = Arc::downgrade(self);
        let awaited = point.clone();
        let poller = spawn(async move {
            loop {
                tokio::time::sleep(PULL_NOTICE_INTERVAL).await;
                let Some(worker) = worker.upgrade() else { return };
                worker.report(WorkerEvent::StartDelayed);

                if bare_mount_point(&worker.child.plan).as_ref() != Some(&awaited) {
                    worker.update(|progress| progress.rare().mount_wait = None);
                    return worker.report(WorkerEvent::ProbeFailed);
                }
            }
        });

        let wait = MountWait { point: point.path, _poller: Task(poller.abort_handle()) };
        self.lock().rare().mount_wait = Some(wait);
        self.report(WorkerEvent::StartDelayed);
        self.report(WorkerEvent::ProbeFailed);
        true
    }
}
