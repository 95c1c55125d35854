//! Saves the progress of each job in a small file.
//!
//! The copy in the run state is written at once, and is for the next daemon. The copy in the history directory is
//! for the next boot. It is written in the background, because the dispatcher never waits for a disk.

use std::collections::HashMap;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use crate::os::clock;
use crate::plan::schedule::ledger::Ledger;
use crate::plan::schedule::stable_hash;
use crate::record::Record;
use crate::record::fact::FactLine;
use crate::util::sync::Locked;

/// What is remembered about a job.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SavedJob {
    /// The description of the schedule that `ledger` belongs to.
    pub(super) schedule: String,
    pub(super) ledger: Ledger,
    /// The result of the last run, as `status` shows it.
    pub(super) result: Option<String>,
    /// The latest miss since the last run, as `status` shows it.
    pub(super) miss: Option<String>,
    /// Whether this node has no earlier knowledge of the job, so that `ledger` is only a guess.
    #[serde(skip)]
    pub(super) is_new: bool,
}

/// The files of all jobs.
pub(super) struct JobFiles {
    run: Option<PathBuf>,
    history: Option<PathBuf>,
    queue: Arc<Mutex<Queue>>,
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
        JobFiles { run, history, queue: Arc::default() }
    }

    pub(super) fn read(&self, path: &str) -> Option<SavedJob> {
        [&self.run, &self.history].into_iter().flatten().find_map(|directory| {
            serde_json::from_slice(&crate::util::input::read(&file(directory, path)).ok()?).ok()
        })
    }

    pub(super) fn write(&self, path: &str, job: &SavedJob, record: &Record) {
        let Ok(bytes) = serde_json::to_vec(job) else { return };
        self.run.iter().for_each(|run| replace(&file(run, path), &bytes, false, record));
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
                Some((bytes, record)) => replace(&file, &bytes, true, &record),
                None => drop(fs::remove_file(file)),
            }
        }
    }
}

/// Names the file by a hash, because a path can be longer than a file name.
fn file(directory: &Path, path: &str) -> PathBuf {
    directory.join("jobs").join(format!("{:016x}.json", stable_hash(path)))
}

/// Replaces a file atomically, and records an event if that fails.
fn replace(file: &Path, bytes: &[u8], is_durable: bool, record: &Record) {
    let write = || -> io::Result<()> {
        file.parent().map_or(Ok(()), fs::create_dir_all)?;
        let fresh = file.with_extension("new");
        let mut out = fs::File::create(&fresh)?;
        out.write_all(bytes)?;
        if is_durable {
            out.sync_all()?;
        }
        fs::rename(fresh, file)
    };
    if let Err(error) = write() {
        let text = format!("cannot save the progress of a scheduled job in {}: {error}", file.display());
        record.fact(FactLine::note(clock::wall(), 0, "", 0, "not_kept", text));
    }
}
