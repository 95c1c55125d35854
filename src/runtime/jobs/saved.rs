//! Saves the progress of each job in a small file.
//!
//! The copy in the run state is for the next daemon, and the copy in the history directory is for
//! the next boot.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use woodward_host::record::events::other_histories;
use woodward_host::record::state::{LastRun, cause_text};
use woodward_model::plan::schedule::ledger::JobLedger;
use woodward_model::plan::schedule::stable_hash;
use woodward_model::util::input::{READ_TIMEOUT, hang};

use crate::durable::{Content, Data, Durable, read_json};

/// The subdirectory of the run state and of the history that has the files.
const DIRECTORY: &str = "jobs";

/// What is remembered about a job.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SavedJob {
    /// The description of the schedule that `ledger` belongs to.
    pub(super) schedule: String,
    pub(super) ledger: JobLedger,
    pub(super) last_run: Option<LastRun>,
    /// Whether another node has claimed a due time since `last_run`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_superseded: bool,
    /// When a run last succeeded, in milliseconds since 1970.
    pub(super) last_success: Option<u64>,
    /// `last_run` as releases before 0.4 stored it. [`JobFiles`] converts it on reading.
    #[serde(skip_serializing)]
    pub(super) result: Option<String>,
    /// The latest miss since the last run, as `status` shows it.
    pub(super) miss: Option<String>,
    /// Whether an operator's decision has caused all misses since the last run.
    pub(super) is_miss_planned: bool,
    /// The dependency for which it waited at the latest miss.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) missed_for: Option<String>,
    /// The dependency that failed its health check when the last run failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) failed_for: Option<String>,
    /// The latest skip, as `status` shows it. It stays until a run has finished without causing
    /// another one.
    pub(super) skip: Option<String>,
    /// Whether the current run has caused a skip.
    pub(super) is_overrunning: bool,
    /// Whether a run is under way. After a power cut, nothing else shows that the run has no
    /// result.
    pub(super) is_running: bool,
    /// Whether this node has no earlier knowledge of the job, so that `ledger` is only a guess.
    #[serde(skip)]
    pub(super) is_new: bool,
}

impl SavedJob {
    /// Drops what went wrong on this node before another node claimed a later due time. The result
    /// of that later run is known only there.
    pub(super) fn supersede_result(&mut self) {
        if self.last_run != Some(LastRun::Succeeded) {
            self.last_run = None;
        }
        self.failed_for = None;
        self.miss = None;
        self.skip = None;
        self.is_superseded = true;
    }
}

/// The files of all jobs.
pub(super) struct JobFiles {
    run: Option<PathBuf>,
    history: Option<PathBuf>,
    durable: Durable,
}

impl JobFiles {
    pub(super) fn new(
        durable: Durable,
        run: Option<PathBuf>,
        history: Option<PathBuf>,
    ) -> JobFiles {
        JobFiles { run, history, durable }
    }

    /// Returns the history directories of other daemons, in which the jobs of `trees` may have run
    /// before.
    pub(super) fn other_directories(&self, trees: &[String]) -> Vec<PathBuf> {
        self.history.iter().flat_map(|own| other_histories::directories(own, trees)).collect()
    }

    /// Returns the most advanced progress of a job. A daemon that follows another trusts a copy in
    /// the run state that `is_current`, so that it does not wait for a disk.
    pub(super) fn read(
        &self,
        path: &str,
        is_successor: bool,
        is_current: impl FnOnce(&SavedJob) -> bool,
        others: impl FnOnce(&JobFiles) -> Vec<PathBuf>,
    ) -> Option<SavedJob> {
        let on_disk = self.history.as_ref().map(|history| file(history, path));
        let in_run = self
            .run
            .as_ref()
            .and_then(|run| self.durable.read_copy(&Data::JobProgress, &file(run, path)));

        let mut copies: Vec<SavedJob> = Vec::new();
        match &in_run {
            Some(job) if is_successor && is_current(job) => {}
            // The run state may have been full or read-only while the due times passed.
            Some(_) if is_successor => {
                copies.extend(on_disk.and_then(|it| read_json(&it, hang::CHECK_TIMEOUT).ok()?))
            }
            _ => {
                let elsewhere = others(self).into_iter().map(|other| file(&other, path));
                copies.extend(elsewhere.filter_map(|it| read_json(&it, READ_TIMEOUT).ok()?));
                copies.extend(on_disk.and_then(|it| self.durable.read(&Data::JobProgress, &it)));
            }
        }

        // Of two copies with the same progress, the later one in this order has the latest result.
        let mut job = copies.into_iter().chain(in_run).max_by_key(|job| job.ledger.settled)?;
        if let Some(text) = job.result.take() {
            job.last_run = job.last_run.or_else(|| cause_text::last_run(&text));
        }
        Some(job)
    }

    pub(super) fn write(&self, path: &str, job: &SavedJob) {
        if let Ok(json) = serde_json::to_vec(job) {
            self.store(path, Some(json.into()));
        }
    }

    pub(super) fn remove(&self, path: &str) {
        self.store(path, None);
    }

    fn store(&self, path: &str, json: Option<Arc<[u8]>>) {
        if let Some(run) = &self.run {
            self.durable.copy(Data::JobProgress, file(run, path), json.clone());
        }
        if let Some(history) = &self.history {
            self.durable.put(Data::JobProgress, file(history, path), Content::from(json));
        }
    }
}

/// Names the file by a hash, because a path can be longer than a file name.
fn file(directory: &Path, path: &str) -> PathBuf {
    directory.join(DIRECTORY).join(format!("{:016x}.json", stable_hash(path)))
}
