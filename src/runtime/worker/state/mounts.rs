//! Holds a start back while a directory of the service is below a bare mount point, and closes the log files on
//! a disk that an `after_stop` hook unmounts.
//!
//! A `before_start` hook may be what mounts the file system, so such hooks run first. If the mount point is
//! still bare afterwards, they run again after the wait.

use std::sync::Arc;
use std::time::Duration;

use super::WorkerState;
use crate::os::clock;
use crate::plan::ChildPath;
use crate::plan::container::PULL_NOTICE_INTERVAL;
use crate::plan::mounts::{Words, first_bare};
use crate::runtime::plans::running_plan::WorkerRef;
use crate::runtime::worker::WorkerEvent;
use crate::util::fstab::MountPoint;
use crate::util::input::hang::Task;
use crate::util::task::spawn;

/// How often a hook that has failed to mount is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The wait of a generation for a mount.
pub(super) struct MountWait {
    point: MountPoint,
    _poller: Task,
}

/// Keeps log files closed until it is dropped.
pub(super) struct LogClosure {
    /// The index of the `after_stop` hook that needs it.
    hook: usize,
    is_complete: bool,
    _holder: Task,
}

/// Returns whether a one-shot, or one of the `before_start` hooks from index `first` on, may mount a file system.
fn may_mount(plan: &WorkerRef, first: usize) -> bool {
    let step = plan.is_step().then(|| plan.command.to_argv());
    plan.before_start.iter().skip(first).chain(&step).any(|command| Words::of(command, plan).may_mount())
}

impl WorkerState {
    /// Returns the mount point that the generation is waiting for.
    pub(in crate::runtime) fn awaited_mount(&self) -> Option<MountPoint> {
        Some(self.lock().rare.as_ref()?.mount_wait.as_ref()?.point.clone())
    }

    /// Returns the bare mount point that the `before_start` hook with index `next` has to wait for. The index
    /// after the last hook stands for the main process.
    fn missing_mount(&self, next: usize) -> Option<MountPoint> {
        let plan = &self.child.plan;
        if plan.external().is_some() || plan.task {
            return None;
        }
        if let Some(point) = first_bare(plan.missing_environment_files()) {
            return Some(point);
        }

        let point = first_bare(plan.awaited_directories())?;
        let may_prepare_mount = match plan.before_start.get(next) {
            // The system does not mount a `noauto` disk, so any hook may be what does.
            Some(hook) => {
                let words = Words::of(hook, plan);
                (point.is_noauto || words.has_storage_tool()) && !words.uses(&point)
            }
            // A one-shot may unlock a disk that another child mounts, and have inherited directories on it.
            None => {
                plan.is_step()
                    && point.is_noauto
                    && !Words::of(&plan.command.to_argv(), plan).uses(&point)
                    && self.may_other_child_mount()
            }
        };
        if may_prepare_mount || may_mount(plan, next) { None } else { Some(point) }
    }

    fn may_other_child_mount(&self) -> bool {
        let tree = ChildPath::new(&self.child.path).tree();
        let plans = self.context.plans.load();
        let Some(plan) = plans.iter().find(|plan| plan.id() == tree) else { return false };

        plan.workers_within(tree).any(|worker| worker.path != self.child.plan.path && may_mount(worker, 0))
    }

    /// Returns whether a hook has probably failed for lack of a mount, and not in its own attempt to mount.
    pub(super) fn is_mount_to_blame(&self) -> bool {
        let plan = &self.child.plan;
        let lacks_directory = || first_bare(plan.working_directory.as_deref().into_iter()).is_some();
        first_bare(plan.awaited_directories())
            .is_some_and(|point| !point.is_noauto || lacks_directory() && !may_mount(plan, 0))
    }

    /// Returns whether the hook with index `next`, or else the main process, has to wait for a mount. The worker is
    /// woken when that is there.
    pub(in crate::runtime::worker) fn must_wait_for_mount(self: &Arc<WorkerState>, next: usize) -> bool {
        if self.awaited_mount().is_some() {
            return true;
        }
        let Some(point) = self.missing_mount(next) else { return false };

        let worker = Arc::downgrade(self);
        let awaited = point.clone();
        let retry_at = may_mount(&self.child.plan, 0).then(|| clock::now() + RETRY_INTERVAL);
        let poller = spawn(async move {
            loop {
                tokio::time::sleep(PULL_NOTICE_INTERVAL).await;
                let Some(worker) = worker.upgrade() else { return };

                let plan = &worker.child.plan;
                let bare = first_bare(plan.missing_environment_files().chain(plan.awaited_directories()));
                let has_changed = bare.as_ref() != Some(&awaited);
                worker.report(if has_changed { WorkerEvent::StartDelayed } else { WorkerEvent::AwaitsMount });

                if has_changed || retry_at.is_some_and(|at| at <= clock::now()) {
                    worker.update(|progress| {
                        progress.rare().mount_wait = None;
                        progress.rare().not_ready.take_if(|_| has_changed);
                    });
                    return worker.report(WorkerEvent::ProbeFailed);
                }
            }
        });

        let why = point.to_string();
        self.lock().rare().mount_wait = Some(MountWait { point, _poller: Task(poller.abort_handle()) });
        self.report(WorkerEvent::AwaitsMount);
        self.mark_not_ready(&why);
        true
    }

    /// Closes the log files on the disks that the `after_stop` hook with this index unmounts. Returns `false` if the
    /// hook has to wait for that. The worker is then woken later.
    pub(super) fn close_logs_for(self: &Arc<WorkerState>, hook: usize, command: &[String]) -> bool {
        if let Some(closure) = self.lock().rare.as_ref().and_then(|rare| rare.log_closures.last())
            && closure.hook == hook
        {
            return closure.is_complete;
        }
        let points = Words::of(command, &self.child.plan).unmounted();
        if points.is_empty() {
            return true;
        }

        let worker = Arc::downgrade(self);
        let record = self.context.record.clone();
        let mut progress = self.lock();
        let holder = spawn(async move {
            let _closed = record.close_logs_below(&points).await;
            if let Some(worker) = worker.upgrade() {
                worker.update(|progress| {
                    progress.rare().log_closures.iter_mut().for_each(|it| it.is_complete = true)
                });
            }
            std::future::pending::<()>().await;
        });
        progress.rare().log_closures.push(LogClosure {
            hook,
            is_complete: false,
            _holder: Task(holder.abort_handle()),
        });
        false
    }
}
