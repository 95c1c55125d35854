//! The copies in the run state, from which the next daemon continues without waiting for a disk.
//! The run state is in memory, so a copy is written at once by its caller. Only the retries are
//! left to the task.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::de::DeserializeOwned;
use woodward_model::util::atomic_file;
use woodward_model::util::sync::Locked;

use super::{Data, Durable, Shared, disk};

/// A file of the run state.
pub(super) struct RunCopy {
    data: Data,
    /// The contents, or `None` if the file must not exist.
    bytes: Option<Arc<[u8]>>,
    /// Why the last attempt has failed.
    error: Option<String>,
}

impl RunCopy {
    /// Returns whether the copy stays in memory after it was written, so that it can be restored.
    /// The files of revisions are too large for that.
    fn is_restorable(&self) -> bool {
        self.bytes.is_some() && !matches!(self.data, Data::Revisions(_))
    }

    fn write(&self, file: &Path) -> io::Result<()> {
        let Some(bytes) = &self.bytes else {
            return if file.exists() { fs::remove_file(file) } else { Ok(()) };
        };
        let replace = || atomic_file::replace_unsynced(file, bytes, self.data.mode());

        match replace() {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                DirBuilder::new()
                    .recursive(true)
                    .mode(0o700)
                    .create(file.parent().unwrap_or(file))?;
                replace()
            }
            // With an outdated file, the next daemon would run groups that other nodes own by now.
            // Without a file, it rejoins. On a full disk, the removal also frees the
            // space for the second attempt.
            Err(_) if self.data == Data::ClusterState => {
                let _ = fs::remove_file(file);
                replace()
            }
            written => written,
        }
    }
}

impl Durable {
    /// Writes a file of the run state, or removes it if `bytes` is `None`. Returns whether that has
    /// succeeded. A failure is reported and retried.
    pub fn copy(&self, data: Data, file: PathBuf, bytes: Option<Arc<[u8]>>) -> bool {
        let mut copies = self.shared.copies.locked();
        let has_failed = copies.remove(&file).is_some_and(|old| old.error.is_some());
        let mut copy = RunCopy { data: data.clone(), bytes, error: None };
        copy.error = copy.write(&file).err().map(|error| describe(&data, &file, &error));

        let is_written = copy.error.is_none();
        if !is_written || copy.is_restorable() {
            copies.insert(file, copy);
        }
        drop(copies);

        if has_failed || !is_written {
            self.shared.report_copies(&data);
            self.shared.work.notify_one();
        }
        is_written
    }

    /// Reads a file of the run state. A damaged file is set aside and reported.
    pub fn read_copy<T: DeserializeOwned>(&self, data: &Data, file: &Path) -> Option<T> {
        let error = match fs::read(file).and_then(|json| Ok(serde_json::from_slice(&json)?)) {
            Ok(value) => return Some(value),
            Err(error) if disk::is_missing(&error) => return None,
            Err(error) => error,
        };

        // If the rename fails, the file cannot be replaced either.
        let _ = atomic_file::set_aside(file);
        self.shared.report_unreadable(data, file, &error);
        None
    }

    /// Writes the copies again after the run state was deleted.
    pub(crate) fn restore_copies(&self) {
        self.shared.rewrite_copies(|file, _| !file.exists());
        self.shared.work.notify_one();
    }
}

impl Shared {
    pub(super) fn has_failed_copies(&self) -> bool {
        self.copies.locked().values().any(|copy| copy.error.is_some())
    }

    pub(super) fn retry_copies(&self) {
        self.rewrite_copies(|_, copy| copy.error.is_some());
    }

    /// Gives up the unwritten files of revisions, whose secrets must not outlast the shutdown.
    pub(super) fn drop_secret_copies(&self) {
        self.copies.locked().retain(|_, copy| !matches!(copy.data, Data::Revisions(_)));
    }

    /// Returns why a copy of `data` is not written, if there is such a copy.
    pub(super) fn copy_failure(&self, data: &Data) -> Option<String> {
        self.copies
            .locked()
            .values()
            .filter(|copy| copy.data == *data)
            .find_map(|copy| copy.error.clone())
    }

    fn rewrite_copies(&self, is_chosen: impl Fn(&Path, &RunCopy) -> bool) {
        let mut touched = std::collections::BTreeSet::new();
        self.copies.locked().retain(|file, copy| {
            if is_chosen(file, copy) {
                copy.error = copy.write(file).err().map(|error| describe(&copy.data, file, &error));
                touched.insert(copy.data.clone());
            }
            copy.error.is_some() || copy.is_restorable()
        });

        for data in &touched {
            self.report_copies(data);
        }
    }

    fn report_copies(&self, data: &Data) {
        self.record
            .set_storage_problem(&format!("{data} to the run state"), self.copy_failure(data));
    }
}

fn describe(data: &Data, file: &Path, error: &io::Error) -> String {
    let risk = data.risk();
    format!(
        "cannot save {data} for the next daemon in {}: {error}; if this daemon exits, {risk}",
        file.display()
    )
}
