//! The one writer of everything that the daemon keeps over a reboot, except the history: saved
//! stops and variables, revisions, the progress of jobs, silences and problems, and the cluster's
//! local files.
//!
//! A store says what a file should contain, and the writer makes the disk match:
//!
//! * It writes on another thread, so a disk that hangs delays only the callers that ask for the
//!   result.
//! * It retries a failed write every second, and writes a file again that was deleted or edited.
//! * It sets a damaged file aside as `NAME.damaged`, and removes only the files that a store names.
//! * It reports everything that is unwritten, unreadable or lost as a problem, with the risk from
//!   [`Data`].
//!
//! | Module | Purpose |
//! |---|---|
//! | `files` | Keeps the contents and the state of each file. |
//! | `task` | Schedules the attempts. |
//! | `disk` | Makes one attempt. |
//! | `watch` | Notices what other programs do to the files. |
//! | `mounts` | Notices when their file system is unmounted or mounted. |
//! | `copies` | Writes the copies in the run state. |
//!
//! # The path of a stored file
//!
//! In this example an operator sets a silence while the disk is full.
//!
//! 1. The store (`server/alert/monitor/store.rs`) gives the writer the new contents. The copy in
//!    the run state is written at once (`copies.rs`).
//! 2. The writer's task (`task.rs`) hands the file to a thread, which replaces and syncs it
//!    (`disk.rs`). The command waits for that attempt, and reports its failure.
//! 3. The writer records a `not_kept` event with the risk of that kind of data (`data.rs`), which
//!    opens a problem. It retries every second, and records `kept_again` when the disk matches
//!    memory. From then on it has no timer.
//! 4. If another program deletes or edits the file, inotify wakes the task (`watch.rs`), and the
//!    file is written again.
//! 5. If the file system is unmounted, the mount table wakes the task (`mounts.rs`). That is a
//!    problem until the file system is back, and all files are then compared with memory.
//!
//! A new daemon hands the writer what it has read from the run state, so a pending write survives
//! the daemon. The history, the log files and the state log are appended to, and have writers of
//! their own.

mod copies;
mod data;
mod disk;
mod files;
mod mounts;
mod task;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod watch;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::sync::Notify;
use tokio::time::timeout;
use woodward_host::record::Record;
use woodward_model::util::input::{self, READ_TIMEOUT, Silence, hang, limits};
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;

pub use data::Data;

/// How long a write may take before the disk counts as hanging. A client gives up soon afterwards.
const HANG_TIMEOUT: Duration = Duration::from_secs(8);
/// How long an exiting daemon waits for the disk.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// What should be at a path.
#[derive(Clone)]
pub enum Content {
    Bytes(Arc<[u8]>),
    /// A file that is too large to stay in memory. `recover` supplies it if it must be written
    /// again.
    Recoverable {
        bytes: Option<Arc<[u8]>>,
        recover: Arc<dyn Fn() -> io::Result<Vec<u8>> + Send + Sync>,
    },
    Absent,
    /// A directory that is removed if nothing is left in it.
    NoEmptyDirectory,
}

impl From<Option<Arc<[u8]>>> for Content {
    fn from(bytes: Option<Arc<[u8]>>) -> Content {
        bytes.map_or(Content::Absent, Content::Bytes)
    }
}

/// What an attempt has to ensure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    /// The file exists and is intact. It may be another daemon's version.
    Presence,
    /// The file has exactly the contents that are in memory.
    Contents,
    /// The file is written and synced, whatever it contains.
    Write,
}

/// A handle to the writer, which runs until the last handle is dropped.
#[derive(Clone)]
pub struct Durable {
    shared: Arc<Shared>,
    _task: Arc<hang::Task>,
}

struct Shared {
    record: Record,
    files: Mutex<files::Files>,
    copies: Mutex<BTreeMap<PathBuf, copies::RunCopy>>,
    /// The task's watcher, once it has one.
    watcher: Mutex<Weak<watch::Watcher>>,
    /// Wakes the task.
    work: Notify,
    /// Wakes the callers that wait for a result.
    progress: Notify,
    /// Whether woodward is about to exit. The files are then no longer watched.
    is_closing: AtomicBool,
}

/// Reads a stored file, which need not exist. It blocks on the file system for at most `timeout`.
pub fn read_json<T: DeserializeOwned>(file: &Path, timeout: Duration) -> io::Result<Option<T>> {
    match input::read_with(file, limits::RECORDING_SIZE, timeout, Silence::Fail) {
        Err(error) if disk::is_missing(&error) => Ok(None),
        json => Ok(Some(serde_json::from_slice(&json?)?)),
    }
}

impl Durable {
    /// Starts the writer. It must be called inside a tokio runtime.
    pub(crate) fn start(record: Record) -> Durable {
        let shared = Arc::new(Shared {
            record,
            files: Mutex::default(),
            copies: Mutex::default(),
            watcher: Mutex::default(),
            work: Notify::new(),
            progress: Notify::new(),
            is_closing: AtomicBool::new(false),
        });
        let task = hang::Task(spawn(task::run(shared.clone())).abort_handle());

        Durable { shared, _task: Arc::new(task) }
    }

    /// Like [`read_json`], but handles an error with [`Durable::report_unreadable`].
    pub fn read<T: DeserializeOwned>(&self, data: &Data, file: &Path) -> Option<T> {
        read_json(file, READ_TIMEOUT)
            .inspect_err(|error| self.report_unreadable(data, file, error))
            .ok()?
    }

    /// Reports a file that cannot be read, and has it set aside before anything replaces it.
    pub fn report_unreadable(&self, data: &Data, file: &Path, error: &io::Error) {
        self.preserve(file);
        self.shared.report_unreadable(data, file, error);
    }

    /// Has the present contents of a file set aside before anything replaces them.
    pub(crate) fn preserve(&self, file: &Path) {
        self.shared.files.locked().unread.insert(file.to_owned());
    }

    /// Gives a file new contents, and keeps them on the disk from now on. The files of one kind of
    /// data are written in the order of these calls.
    pub fn put(&self, data: Data, file: PathBuf, content: Content) {
        self.shared.files.locked().put(data, file, content, Need::Contents);
        self.shared.work.notify_one();
    }

    /// Like [`Durable::put`] for a file that should exist already. An intact file is left as it is.
    pub(crate) fn adopt(&self, data: Data, file: PathBuf, content: Content) {
        let mut files = self.shared.files.locked();
        if !files.guard(&file) {
            files.put(data, file, content, Need::Presence);
            self.shared.work.notify_one();
        }
    }

    /// Stops restoring the files of `data`, because another daemon or `woodward forget` may now
    /// change them. Pending writes are still carried out.
    pub(crate) fn release(&self, data: &Data) {
        self.shared.files.locked().release(data);
    }

    /// Resolves when everything that was put so far survives a power cut, or with the reason why it
    /// does not. The writer keeps trying in that case.
    pub fn synced(&self, data: Data) -> impl Future<Output = Result<(), String>> + use<> {
        let shared = self.shared.clone();
        let version = shared.files.locked().version;

        async move {
            match timeout(HANG_TIMEOUT, shared.attempted(Some(&data), version)).await {
                Ok(()) => shared.files.locked().error(&data).map_or(Ok(()), Err),
                Err(_) => Err(format!("cannot store {data}: {}", hang::timed_out())),
            }
        }
    }

    /// Returns why `data` is not on the disk or not in the run state, if the last attempt has
    /// failed.
    pub(crate) fn failure(&self, data: &Data) -> Option<String> {
        let error = self.shared.files.locked().error(data);
        error.or_else(|| self.shared.copy_failure(data))
    }

    /// Returns the mount point of the file system of the stored files, if that has been unmounted.
    pub(crate) fn missing_mount(&self) -> Option<PathBuf> {
        let watcher = self.shared.watcher.locked().upgrade()?;
        watcher.missing_mount()
    }

    /// Waits briefly for the pending writes, before a successor replaces this daemon.
    pub async fn flush(&self) {
        let version = self.shared.files.locked().version;
        // After a timeout, the successor finds the same data in the run state.
        self.flush_up_to(version).await;
    }

    async fn flush_up_to(&self, version: u64) {
        self.shared.retry_copies();
        self.shared.work.notify_one();

        let _ = timeout(EXIT_TIMEOUT, self.shared.attempted(None, version)).await;
    }

    /// Checks and repairs all files a last time before woodward exits, and reports what stays
    /// unwritten.
    pub async fn close(&self) {
        self.shared.is_closing.store(true, Ordering::Relaxed);
        self.shared.files.locked().check_all();
        // Stores may still put files meanwhile, such as the revision of a tree that has failed at
        // once.
        self.flush_up_to(u64::MAX).await;
        self.shared.drop_secret_copies();

        let unwritten = self.shared.files.locked().unwritten(&hang::timed_out());
        for (data, error) in unwritten {
            self.shared
                .record
                .report_unwritten_at_exit(&data.to_string(), &format!("{error}; {}", data.risk()));
        }
    }
}

impl Shared {
    async fn attempted(&self, data: Option<&Data>, version: u64) {
        loop {
            let progress = self.progress.notified();
            if !self.files.locked().has_untried(data, version) {
                return;
            }
            progress.await;
        }
    }

    fn report_files(&self, data: &Data) {
        let error = self.files.locked().error(data);
        let problem = error.map(|error| format!("{error}; after a reboot, {}", data.risk()));

        self.record.set_storage_problem(&data.to_string(), problem);
    }

    fn report_unreadable(&self, data: &Data, file: &Path, error: &io::Error) {
        let file = file.display();
        let risk = data.risk();
        let text = format!(
            "cannot read {data} from {file}: {error}; {risk}; the file is set aside as .damaged"
        );

        self.report_loss(data, text);
    }

    fn report_loss(&self, data: &Data, text: String) {
        self.record.report_loss(&data.to_string(), text);
    }
}
