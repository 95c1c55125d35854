//! Saves the progress of each job in a small file.
//!
//! The copy in the run state is written at once, and is for the next daemon. The copy in the history
//! directory is for the next boot. It is written in the background, because the dispatcher never waits for a
//! disk.

use std::collections::HashMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use crate::os::clock;
use crate::plan::schedule::ledger::Ledger;
use crate::plan::schedule::stable_hash;
use crate::record::fact::FactLine;
use crate::record::state::{LastRun, older};
use crate::record::{Record, other_histories};
use crate::util::atomic_file;
use crate::util::input;
use crate::util::sync::Locked;

/// The subdirectory of the run state and of the history that has the files.
const DIRECTORY: &str = "jobs";

/// What is remembered about a job.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SavedJob {
    /// The description of the schedule that `ledger` belongs to.
    pub(super) schedule: String,
    pub(super) ledger: Ledger,
    pub(super) last_run: Option<LastRun>,
    /// When a run last succeeded, in milliseconds since 1970.
    pub(super) last_success: Option<u64>,
    /// `last_run` as text, which is all that earlier releases read and write.
    pub(super) result: Option<String>,
    /// The latest miss since the last run, as `status` shows it.
    pub(super) miss: Option<String>,
    /// Whether an operator's decision has caused all misses since the last run.
    pub(super) is_miss_planned: bool,
    /// The latest skip, as `status` shows it. It stays until a run has finished without causing another one.
    pub(super) skip: Option<String>,
    /// Whether the current run has caused a skip.
    pub(super) is_overrunning: bool,
    /// Whether this node has no earlier knowledge of the job, so that `ledger` is only a guess.
    #[serde(skip)]
    pub(super) is_new: bool,
}

/// The files of all jobs.
pub(super) struct JobFiles {
    run: Option<PathBuf>,
    history: Option<PathBuf>,
    queue: Arc<Mutex<Queue>>,
    /// For each job whose file could not be read, the message. It is recorded with the next write, which
    /// repairs the file.
    unreadable: HashMap<String, String>,
}

/// The files that wait to be written to the history directory. Only the latest content of each is kept.
#[derive(Default)]
struct Queue {
    /// The content of each file, or `None` to remove it.
    files: HashMap<PathBuf, Option<(Vec<u8>, Record)>>,
    has_writer: bool,
}

impl JobFiles {
    pub(super) fn new(run: Option<PathBuf>, history: Option<PathBuf>) -> JobFiles {
        JobFiles { run, history, queue: Arc::default(), unreadable: HashMap::new() }
    }

    /// Returns the history directories of other daemons, in which the jobs of `trees` may have run before.
    pub(super) fn other_directories(&self, trees: &[String]) -> Vec<PathBuf> {
        self.history.iter().flat_map(|own| other_histories::directories(own, trees)).collect()
    }

    /// Returns the most advanced progress of a job. A daemon that follows another trusts the run state, so
    /// that it does not wait for a disk.
    pub(super) fn read(
        &mut self,
        path: &str,
        is_successor: bool,
        others: impl FnOnce(&JobFiles) -> Vec<PathBuf>,
    ) -> Option<SavedJob> {
        let in_run = self.run.as_ref().and_then(|run| read_file(&file(run, path)).ok());
        if is_successor && in_run.is_some() {
            return in_run;
        }
        let elsewhere = others(self).into_iter().filter_map(|other| read_file(&file(&other, path)).ok());
        let in_history = self.history.as_ref().map(|history| file(history, path)).and_then(|file| {
            let report = |error: &io::Error| {
                if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) {
                    let text = format!(
                        "cannot read its progress from {}: {error}; missed runs may go unnoticed",
                        file.display()
                    );
                    self.unreadable.insert(path.to_owned(), text);
                }
            };
            read_file(&file).inspect_err(report).ok()
        });
        // Of two copies with the same progress, the later one in this order has the latest result.
        let copies: Vec<SavedJob> = elsewhere.chain(in_history).chain(in_run).collect();
        copies.into_iter().max_by_key(|job| job.ledger.settled)
    }

    pub(super) fn write(&mut self, path: &str, job: &SavedJob, record: &Record) {
        if let Some(text) = self.unreadable.remove(path) {
            record.fact(FactLine::note(clock::wall(), 0, path, 0, "not_kept", text));
        }
        let Ok(bytes) = serde_json::to_vec(job) else { return };
        if let Some(run) = &self.run {
            let file = file(run, path);
            let written = fs::create_dir_all(run.join(DIRECTORY))
                .and_then(|()| atomic_file::replace_unsynced(&file, &bytes, atomic_file::ORDINARY));
            if written.is_err() && self.history.is_some() {
                // The next daemon would prefer this outdated copy, and repeat a run.
                let _ = fs::remove_file(&file);
            }
            report(&file, written, record);
        }
        self.enqueue(path, Some((bytes, record.clone())));
    }

    pub(super) fn remove(&self, path: &str) {
        // A file that is left behind only makes a later job of the same name report a missed run.
        self.run.iter().for_each(|run| drop(fs::remove_file(file(run, path))));
        self.enqueue(path, None);
    }

    fn enqueue(&self, path: &str, content: Option<(Vec<u8>, Record)>) {
        let Some(history) = &self.history else { return };
        let mut queue = self.queue.locked();
        queue.files.insert(file(history, path), content);
        if !std::mem::replace(&mut queue.has_writer, true) {
            let queue = self.queue.clone();
            spawn_blocking(move || drain(&queue));
        }
    }
}

fn drain(queue: &Mutex<Queue>) {
    loop {
        let files = {
            let mut queue = queue.locked();
            queue.has_writer = !queue.files.is_empty();
            std::mem::take(&mut queue.files)
        };
        if files.is_empty() {
            return;
        }
        for (file, content) in files {
            match content {
                Some((bytes, record)) => {
                    let written = atomic_file::create_directory(file.parent().unwrap_or(&file), 0o700)
                        .and_then(|()| atomic_file::replace(&file, bytes, atomic_file::ORDINARY));
                    report(&file, written, &record);
                }
                None => drop(atomic_file::remove(&file)),
            }
        }
    }
}

/// Names the file by a hash, because a path can be longer than a file name.
fn file(directory: &Path, path: &str) -> PathBuf {
    directory.join(DIRECTORY).join(format!("{:016x}.json", stable_hash(path)))
}

fn read_file(file: &Path) -> io::Result<SavedJob> {
    let mut job: SavedJob = serde_json::from_slice(&input::read(file)?)?;
    if job.last_run.is_none() {
        job.last_run = job.result.as_deref().and_then(older::last_run);
    }

    Ok(job)
}

/// Records an event when writing to the directory of `file` begins to fail, or works again.
fn report(file: &Path, written: io::Result<()>, record: &Record) {
    let directory = file.parent().unwrap_or(file).display().to_string();
    let describe = |error| format!("cannot save the progress of a scheduled job in {directory}: {error}");
    record.set_storage_problem(&directory, written.err().map(describe));
}
