//! Holds a start back while a directory of the service is below a bare mount point, and closes the
//! log files on a disk that a `mount` child unmounts.

pub(super) mod proxy;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use woodward_engine::Time;
use woodward_host::os::clock;
use woodward_model::plan::ChildPath;
use woodward_model::plan::container::PULL_NOTICE_INTERVAL;
use woodward_model::plan::mounts::{first_bare, unmounted_by};
use woodward_model::util::fstab::{self, MountPoint};
use woodward_model::util::input::hang::Task;
use woodward_model::util::mounts;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;

use super::{Goal, Outcome, WorkerState};
use crate::probes::readiness::NotReady;
use crate::status::compact_view::CompactRow;
use crate::worker::WorkerEvent;

/// How long the restart of a `mount` child may be queued before a start that waits for its disk
/// gives way. A supervisor that can work around the start does so sooner.
const MAX_QUEUED_TIME: Duration = Duration::from_secs(2);

/// The wait of a generation for a mount.
pub(super) struct MountWait {
    point: MountPoint,
    /// Since when the supervisor has not handled the exit of the `mount` child for `point`.
    blocks_since: Option<Time>,
    _poller: Task,
}

/// Keeps log files closed until it is dropped.
pub(super) struct LogClosure {
    /// The index of the `after_stop` hook that needs it.
    hook: usize,
    is_complete: bool,
    _holder: Task,
}

/// What the workers share about the disks of `mount` children.
#[derive(Default)]
pub(crate) struct Disks {
    /// The generations that may have a directory on such a disk.
    users: Mutex<Vec<Weak<WorkerState>>>,
    /// The paths of the children whose latest generation has failed to unmount.
    failed_unmounts: Mutex<BTreeSet<Arc<str>>>,
}

impl Disks {
    pub(super) fn add(&self, worker: &Arc<WorkerState>) {
        let plan = &worker.child.plan;
        self.failed_unmounts.locked().remove(&worker.child.path);
        if !plan.tree_has_mounts || plan.awaited_directories().next().is_none() {
            return;
        }

        let mut users = self.users.locked();
        if users.len() == users.capacity() {
            users.retain(|user| user.strong_count() > 0);
        }
        users.push(Arc::downgrade(worker));
    }

    pub(crate) fn note_failed_unmount(&self, path: Arc<str>) {
        self.failed_unmounts.locked().insert(path);
    }

    /// Adds a failed unmount to the row of its child, which is stopped although its disk is not
    /// free.
    pub(crate) fn annotate(&self, row: &mut CompactRow) {
        if let CompactRow::Full(full) = row
            && self.failed_unmounts.locked().contains(full.path.as_str())
        {
            Arc::make_mut(full).add_to_reason("its unmount failed");
        }
    }

    /// Returns the path of a service that is meant to keep running on the disk that `hook` would
    /// unmount. It need not have a file open there, and its next write would go below the bare
    /// mount point.
    pub(super) fn in_the_way_of(&self, hook: &[String]) -> Option<Arc<str>> {
        let point = unmounted_by(hook)?;
        // No service is in the way if nothing is mounted there.
        mounts::at(&mounts::read().ok()?, &point)?;

        let users: Vec<Arc<WorkerState>> =
            self.users.locked().iter().filter_map(Weak::upgrade).collect();
        let is_on_disk = |directory: &Path| {
            directory.starts_with(&point) || fstab::resolve(directory).starts_with(&point)
        };
        let mut running =
            users.iter().filter(|user| user.is_launched() && user.lock().goal == Goal::Run);
        let user = running.find(|user| user.child.plan.awaited_directories().any(is_on_disk))?;
        Some(user.child.path.clone())
    }
}

impl WorkerState {
    /// Returns the mount point that the generation is waiting for.
    pub(crate) fn awaited_mount(&self) -> Option<MountPoint> {
        Some(self.lock().rare.as_ref()?.mount_wait.as_ref()?.point.clone())
    }

    /// Fails a start that waits for a disk whose `mount` child cannot be restarted until that start
    /// is over. `is_exit_queued` returns whether the child at a path has exited, and its
    /// supervisor has yet to handle that.
    pub(crate) fn give_way_to_mount(
        self: &Arc<WorkerState>,
        is_exit_queued: impl Fn(&str) -> bool,
    ) {
        let Some(point) = self.awaited_mount() else { return };
        if !self.child.plan.tree_has_mounts {
            return;
        }
        let tree = ChildPath::new(&self.child.path).tree();
        let plans = self.context.plans.load();
        let mut workers = plans.iter().flat_map(|plan| plan.workers_within(tree));
        let is_blocking = workers.any(|worker| {
            worker
                .mount
                .as_deref()
                .is_some_and(|it| is_exit_queued(&worker.path) && fstab::resolve(it) == point.path)
        });

        let now = clock::now();
        let mut progress = self.lock();
        let Some(wait) = &mut progress.rare().mount_wait else { return };
        wait.blocks_since = is_blocking.then(|| wait.blocks_since.unwrap_or(now));
        let is_overdue = wait.blocks_since.is_some_and(|since| now >= since + MAX_QUEUED_TIME);
        drop(progress);

        if is_overdue {
            let why = format!("{} has to be mounted again first", point.path.display());
            self.update(|progress| progress.outcome = Some(Outcome::Failed(Box::new(why.into()))));
        }
    }

    /// Returns the bare mount point that the hooks and the main process have to wait for.
    fn missing_mount(&self) -> Option<MountPoint> {
        let plan = &self.child.plan;
        if plan.external().is_some() || plan.task {
            return None;
        }
        first_bare(plan.missing_environment_files().chain(plan.awaited_directories()))
    }

    /// Returns whether the next hook, or else the main process, has to wait for a mount. The worker
    /// is woken when that is there.
    pub(in crate::worker) fn must_wait_for_mount(self: &Arc<WorkerState>) -> bool {
        if self.awaited_mount().is_some() {
            return true;
        }
        let Some(point) = self.missing_mount() else { return false };

        let worker = Arc::downgrade(self);
        let awaited = point.clone();
        let poller = spawn(async move {
            loop {
                tokio::time::sleep(PULL_NOTICE_INTERVAL).await;
                let Some(worker) = worker.upgrade() else { return };

                if worker.missing_mount().as_ref() == Some(&awaited) {
                    worker.report(WorkerEvent::AwaitsMount);
                    continue;
                }

                worker.report(WorkerEvent::StartDelayed);
                worker.update(|progress| {
                    progress.rare().mount_wait = None;
                    progress.rare().not_ready = None;
                });
                return worker.report(WorkerEvent::ProbeFailed);
            }
        });

        let why = NotReady::new(point.to_string());
        self.lock().rare().mount_wait =
            Some(MountWait { point, blocks_since: None, _poller: Task(poller.abort_handle()) });
        self.report(WorkerEvent::AwaitsMount);
        self.mark_not_ready(why);
        true
    }

    /// Closes the log files on the disk that the `after_stop` hook with this index unmounts.
    /// Returns `false` if the hook has to wait for that. The worker is then woken later.
    pub(super) fn close_logs_for(self: &Arc<WorkerState>, hook: usize, command: &[String]) -> bool {
        if let Some(closure) = self.lock().rare.as_ref().and_then(|rare| rare.log_closures.last())
            && closure.hook == hook
        {
            return closure.is_complete;
        }
        let Some(point) = unmounted_by(command) else { return true };
        let points = vec![point];

        let worker = Arc::downgrade(self);
        let record = self.context.record.clone();
        let mut progress = self.lock();
        let holder = spawn(async move {
            let _closed = record.close_logs_below(&points).await;
            if let Some(worker) = worker.upgrade() {
                worker.update(|progress| {
                    for closure in &mut progress.rare().log_closures {
                        closure.is_complete = true;
                    }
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
