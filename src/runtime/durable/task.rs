//! The task that hands the due files to a thread, and retries those that fail. It has no timer
//! while the disk matches memory.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};
use woodward_host::record::events::history::history_file;
use woodward_model::util::input::hang;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn_blocking;

use super::disk::{Attempt, Outcome};
use super::mounts::Mounted;
use super::watch::{Change, Watcher};
use super::{Content, Data, HANG_TIMEOUT, Need, Shared};

/// The pause before a retry. It also lets a recursive delete finish before its files are written
/// again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The interval at which the files are checked if inotify is unavailable.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// The results of a batch, and whether its directories are watched now.
type Finished = (Vec<(Attempt, io::Result<Outcome>)>, bool);

struct Task {
    shared: Arc<Shared>,
    watcher: Option<Arc<Watcher>>,
    retry_at: Option<Instant>,
    /// When all files are checked, because some of them could not be watched.
    poll_at: Option<Instant>,
    /// Whether the history is checked at the next retry. It shares a directory with the stored
    /// files.
    doubts_history: bool,
    mounted: Mounted,
    /// The files that were removed while the usual file system was not in place.
    removed_elsewhere: BTreeMap<PathBuf, Data>,
}

pub(super) async fn run(shared: Arc<Shared>) {
    let mut task = Task {
        shared,
        watcher: None,
        retry_at: None,
        poll_at: None,
        doubts_history: false,
        mounted: Mounted::default(),
        removed_elsewhere: BTreeMap::new(),
    };

    loop {
        if task.is_closing() {
            // Watches that remain would delay the exit of the process.
            task.watcher = None;
        }
        if task.retry_at.take_if(|at| *at <= Instant::now()).is_some() {
            task.shared.retry_copies();
            task.shared.files.locked().retry();
            if task.doubts_history {
                task.doubts_history = false;
                task.shared.record.check_history_path();
            }
        }
        if task.poll_at.take_if(|at| *at <= Instant::now()).is_some() {
            task.shared.files.locked().check_all();
        }

        let batch = task.shared.files.locked().take_batch();
        match batch.first().map(|first| first.data.clone()) {
            Some(data) => task.write(&data, batch).await,
            None => task.wait().await,
        }
    }
}

impl Task {
    fn is_closing(&self) -> bool {
        self.shared.is_closing.load(Ordering::Relaxed)
    }

    async fn wait(&mut self) {
        if self.doubts_history
            || self.shared.files.locked().has_needs()
            || self.shared.has_failed_copies()
        {
            self.retry_at.get_or_insert_with(|| Instant::now() + RETRY_DELAY);
        }

        let deadline = self.retry_at.into_iter().chain(self.poll_at).min();
        let timer = async {
            let Some(deadline) = deadline else { return pending().await };
            sleep_until(deadline).await;
        };
        let changes = async {
            let Some(watcher) = &self.watcher else { return pending().await };
            watcher.changes().await
        };
        let changes = tokio::select! {
            () = self.shared.work.notified() => return,
            () = timer => return,
            changes = changes => changes,
        };

        for change in changes {
            match change {
                Change::Removed(file) | Change::Edited(file)
                    if file.parent().is_some_and(|it| file == history_file(it)) =>
                {
                    self.doubts_history = true;
                }
                Change::Removed(file) => self.shared.files.locked().doubt(&file, Need::Presence),
                Change::Edited(file) => self.shared.files.locked().doubt(&file, Need::Contents),
                Change::Unknown => {
                    self.shared.files.locked().doubt_all();
                    self.doubts_history = true;
                }
                Change::Mounts(mounted) if mounted == self.mounted => {}
                Change::Mounts(mounted) => self.follow_mounts(mounted),
            }
        }
    }

    fn follow_mounts(&mut self, mounted: Mounted) {
        let mut problem = None;
        match &mounted {
            Mounted::AsAtFirst => {
                self.shared
                    .files
                    .locked()
                    .doubt_contents(std::mem::take(&mut self.removed_elsewhere));
            }
            // The intact files of an unknown file system may contain what memory lacks.
            Mounted::Covered(_) => self.shared.files.locked().doubt_all(),
            Mounted::Missing(point) => {
                problem = Some(format!(
                    "the file system of the state directory is no longer mounted at {}; until it is mounted again, --save is refused, and a reboot may undo new revisions and silences",
                    point.display()
                ));
            }
        }

        self.mounted = mounted;
        self.doubts_history = true;
        self.shared
            .record
            .set_storage_problem("to the file system of the state directory", problem);
    }

    async fn write(&mut self, data: &Data, batch: Vec<Attempt>) {
        if self.watcher.is_none()
            && !self.is_closing()
            && batch.iter().any(|attempt| attempt.is_guarded)
        {
            self.watcher = Watcher::new().ok().map(Arc::new);
            *self.shared.watcher.locked() =
                self.watcher.as_ref().map(Arc::downgrade).unwrap_or_default();
        }

        let Some((results, is_watched)) = self.run_batch(batch).await else { return };
        if !is_watched {
            self.poll_at.get_or_insert_with(|| Instant::now() + POLL_INTERVAL);
        }

        for (attempt, result) in results {
            if self.mounted != Mounted::AsAtFirst && matches!(attempt.content, Content::Absent) {
                self.removed_elsewhere.insert(attempt.file.clone(), data.clone());
            } else {
                self.removed_elsewhere.remove(&attempt.file);
            }

            let loss = self.shared.files.locked().complete(&attempt, result);
            if let Some(text) = loss {
                self.shared.report_loss(data, text);
            }
        }
        self.shared.report_files(data);
        self.shared.progress.notify_waiters();
    }

    /// Runs a batch on the runtime's blocking pool, which has a thread even on a host that can
    /// start no more. Returns `None` if the batch was abandoned, and its files are then
    /// retried.
    async fn run_batch(&self, batch: Vec<Attempt>) -> Option<Finished> {
        let file = batch.first()?.file.clone();
        let device = hang::cached_device(&file);
        let is_abandoned = Arc::new(AtomicBool::new(false));
        let mut thread = spawn_blocking({
            let watcher = self.watcher.clone();
            let is_abandoned = is_abandoned.clone();
            move || attempt_all(batch, watcher.as_deref(), &is_abandoned)
        });

        let overdue_at = Instant::now() + HANG_TIMEOUT;
        loop {
            tokio::select! {
                finished = &mut thread => return finished.ok(),
                () = self.shared.work.notified(), if Instant::now() >= overdue_at => {}
                () = sleep(overdue_at.saturating_duration_since(Instant::now()).max(RETRY_DELAY)) => {}
            }

            let stuck = self.shared.files.locked().fail_all(&hang::timed_out());
            for data in &stuck {
                self.shared.report_files(data);
            }
            self.shared.progress.notify_waiters();
            self.shared.retry_copies();

            // After `umount -l`, the thread may never return, but the path leads to another file
            // system.
            if hang::cached_device(&file) != device {
                is_abandoned.store(true, Ordering::Relaxed);
                return None;
            }
        }
    }
}

fn attempt_all(
    batch: Vec<Attempt>,
    watcher: Option<&Watcher>,
    is_abandoned: &AtomicBool,
) -> Finished {
    let mut results = Vec::new();
    let mut directories = BTreeSet::new();
    let mut is_watched = true;

    for attempt in batch {
        if is_abandoned.load(Ordering::Relaxed) {
            break;
        }
        let result = attempt.run();
        let is_stored =
            attempt.is_guarded && matches!(result, Ok(Outcome::Done | Outcome::SetAside(_)));
        if is_stored
            && let Some(directory) = attempt.file.parent()
            && directories.insert(directory.to_path_buf())
        {
            // The file may have been deleted before the watch began.
            is_watched &=
                watcher.is_some_and(|it| it.add(directory).is_ok()) && attempt.file.exists();
        }
        results.push((attempt, result));
    }

    (results, is_watched)
}
