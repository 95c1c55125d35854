//! Recreates the state directory, the lock file and the saved table if they are deleted while the
//! keeper runs.
//!
//! Cleanup jobs for `/tmp` and `/run` do that, and so do operators. Without these files, another
//! `woodward run` would start every service a second time.

use std::fs::{self, File};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use crate::adoption::{ProcStat, ProcessIdentity};
use crate::daemon::{DaemonState, SECOND};
use crate::keeper::{Keeper, STATE_EVENT};
use crate::lock;
use crate::log::log_line;
use crate::saved_table::{SavedEntry, Stage, TableFile, record_index};
use crate::{Noted, start, sys, wire};

/// The delay between the first deletion and the repair. Without it, a recursive delete would find
/// the directory filled again.
const RESTORE_DELAY: u64 = SECOND;
/// The delay before a failed repair is retried.
const RETRY_DELAY: u64 = 10 * SECOND;

/// The state directory and the inotify watch that detects deletions in it.
#[derive(Default)]
pub(crate) struct StateDirectory {
    path: PathBuf,
    /// The inotify descriptor, and its watch until the first deletion.
    removals: Option<(OwnedFd, Option<i32>)>,
    due: Option<u64>,
    warned: bool,
    /// The lock of a keeper that serves a host program. Such a keeper saves no table.
    pub(crate) hosted_lock: Option<File>,
}

impl Keeper {
    /// Starts watching the directory for deletions. If inotify is unavailable, deletions go
    /// unnoticed.
    pub fn watch_state_dir(&mut self, path: &Path) {
        self.state_dir.path = path.to_owned();
        self.state_dir.removals = None;
        let Some((mut removals, watch)) = watch_removals(path) else { return };
        self.move_above_windows(&mut removals);
        let _ = self.epoll.add(removals.as_raw_fd(), libc::EPOLLIN, STATE_EVENT);
        self.state_dir.removals = Some((removals, Some(watch)));
    }

    /// Schedules a check after a deletion. The deletion may be harmless, since the daemon removes
    /// its own files too.
    pub fn schedule_state_check(&mut self, now: u64) {
        if let Some((removals, watch)) = &mut self.state_dir.removals
            && let Some(watch) = watch.take()
        {
            self.epoll.remove(removals.as_raw_fd());
            // Closing the descriptor now would block for 10 ms or more, until Linux has freed the
            // watch.
            // SAFETY: the call takes no pointers.
            unsafe { libc::inotify_rm_watch(removals.as_raw_fd(), watch) };
            self.state_dir.due = Some(now + RESTORE_DELAY);
        }
    }

    /// Returns when the state directory is due to be checked.
    pub fn state_check_due(&self) -> Option<u64> {
        self.state_dir.due
    }

    /// Recreates the directory, the lock file and the saved table if they are missing.
    pub fn restore_state_dir(&mut self, now: u64) {
        let path = std::mem::take(&mut self.state_dir.path);
        let _ = fs::DirBuilder::new().recursive(true).mode(0o700).create(&path);
        // Watch first, so that a deletion during the repair is not missed.
        self.watch_state_dir(&path);
        let restored = self.restore_lock(&path).and_then(|()| self.restore_table_file(&path));
        self.state_dir.due = restored.is_err().then_some(now + RETRY_DELAY);
        if let Err(why) = &restored
            && !self.state_dir.warned
        {
            log_line(&format!("services may be started twice if the keeper dies: {why}"));
        }
        self.state_dir.warned = restored.is_err();
    }

    fn restore_lock(&mut self, state: &Path) -> Result<(), String> {
        let Some(lock) = self.state_dir.hosted_lock.as_mut().or(self.replace.lock()) else {
            return Ok(());
        };
        if !is_removed(lock, &state.join(lock::LOCK)) {
            return Ok(());
        }
        let at = state.display();
        match lock::lock(state) {
            Ok(Ok(new)) => {
                // Move the lock above the starter's descriptor windows, so that a child that hangs
                // in exec does not keep it open.
                let mut new = OwnedFd::from(new);
                sys::move_above(&mut new, start::first_fd_above_windows(self.owners.len()));
                *lock = File::from(new);
                Ok(())
            }
            Ok(Err(pid)) => {
                Err(format!("{at} was removed, and another woodward is now using it (pid {pid})"))
            }
            Err(e) => Err(format!("{at} was removed, and cannot be locked again: {e}")),
        }
    }

    fn restore_table_file(&mut self, state: &Path) -> Result<(), String> {
        let is_intact = |tab: &TableFile| !is_removed(tab.file(), &TableFile::path(state));
        if self.state_dir.hosted_lock.is_some() || self.table.file.as_ref().is_some_and(is_intact) {
            return Ok(());
        }
        // Any file at that path is stale, for example restored from a backup.
        let _ = fs::remove_file(TableFile::path(state));
        let (tab, _) = TableFile::open(state)
            .map_err(|e| format!("cannot save the process table in {}: {e}", state.display()))?;
        self.table.save_all_to(tab);
        if let DaemonState::Alive { pid, pidfd, .. } = &self.daemon.state
            && let Some(stat) = ProcStat::read(*pid)
        {
            self.table.save_daemon(&ProcessIdentity::for_found(*pid, pidfd, &stat));
        }
        Ok(())
    }
}

/// Writes the saved table again after it was deleted while no keeper ran, so that the next keeper
/// adopts `processes`. They are in start order. Does nothing if the directory is locked or its
/// table has entries.
pub fn restore_table(state: &Path, processes: &[Noted]) -> std::io::Result<()> {
    let Ok(_lock) = lock::lock(state)? else { return Ok(()) };
    let (mut table, past) = TableFile::open(state)?;
    if !past.is_empty() {
        return Ok(());
    }
    for (slot, Noted { name, generation, pid }) in (0u32..).zip(processes).take(wire::SLOTS) {
        let Some(stat) = ProcStat::read(*pid) else { continue };
        let identity = match sys::pidfd_open(*pid) {
            Some(pidfd) => ProcessIdentity::for_found(*pid, &pidfd, &stat),
            None => {
                ProcessIdentity { pid: *pid, inode: 0, born: [stat.started * sys::tick_nanos(); 2] }
            }
        };
        let name = name.as_bytes().to_vec();
        let generation = *generation;
        let start_order = u64::from(slot) + 1;
        table.write(
            record_index(slot),
            &SavedEntry { name, generation, stage: Stage::Alive, identity, start_order },
        );
    }
    Ok(())
}

/// Removes the saved table if neither its keeper nor any of its services is alive. The next keeper
/// then starts from scratch, instead of reporting that the services have crashed.
pub fn forget_dead_run(state: &Path) {
    if TableFile::path(state).exists()
        && let Ok(Ok(_lock)) = lock::lock(state)
        && crate::noted(state).is_empty()
    {
        // If the directory cannot be written, the keeper reports that.
        let _ = fs::remove_file(TableFile::path(state));
    }
}

/// Returns an inotify descriptor that becomes readable when the directory or a file in it is
/// deleted, and its watch.
fn watch_removals(directory: &Path) -> Option<(OwnedFd, i32)> {
    let directory = std::ffi::CString::new(directory.as_os_str().as_bytes()).ok()?;
    let events = libc::IN_DELETE | libc::IN_DELETE_SELF | libc::IN_MOVE_SELF | libc::IN_ONLYDIR;
    // SAFETY: the path is a valid C string, and the descriptor is new.
    unsafe {
        let fd = sys::owned(libc::inotify_init1(libc::IN_CLOEXEC | libc::IN_NONBLOCK)).ok()?;
        let watch = libc::inotify_add_watch(fd.as_raw_fd(), directory.as_ptr(), events);
        (watch >= 0).then_some((fd, watch))
    }
}

/// Returns whether an open file has been deleted or is no longer at `path`.
fn is_removed(file: &File, path: &Path) -> bool {
    file.metadata().is_ok_and(|file| file.nlink() == 0) || !path.exists()
}
