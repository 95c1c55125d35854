//! Describes where the output of each service is stored, so that a client can read further back
//! than the in-memory log.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize};
use woodward_model::plan::{Output, WorkerPlan};
use woodward_model::util::sync::Locked;

use super::stream::{Sink, StreamName};
use crate::os::clock;
use crate::record::files::spans::Span;
use crate::record::{Record, TIMEOUT};

/// Where one output stream of a service is stored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Store {
    /// The path of the service.
    pub path: String,
    /// `stdout` or `stderr`, if the tree keeps them separate.
    pub stream: Option<String>,
    /// The log file, if the output goes to one.
    pub file: Option<StoredFile>,
    /// The user ID of the journal records, if the output goes to the journal.
    pub journal_uid: Option<u32>,
    /// The log file of `run -d`, if the output goes there or to the service's own file beside it,
    /// with the path of the service before each line.
    pub detached_log: Option<PathBuf>,
    /// When this daemon began to read the stream, in milliseconds since 1970.
    pub opened: u64,
    /// When this daemon read the first line of the stream.
    pub first_line: Option<u64>,
}

/// A log file.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StoredFile {
    /// The name of the current file.
    pub name: PathBuf,
    /// The `stamp` key of the tree file.
    pub stamp: String,
    /// How many rotated files woodward keeps, if it rotates the file.
    pub keep: Option<u32>,
    /// How many services write to the file.
    pub writers: usize,
    /// When its parts were written, if its lines have no timestamps.
    pub spans: Vec<Span>,
}

impl Record {
    /// Returns the stores of the services at or below `paths`, once the lines read so far have been
    /// written. `planned` contains the services of the tree, because a service that has not run
    /// yet may have output from an earlier run.
    pub async fn stores(&self, paths: &[String], planned: Vec<&WorkerPlan>) -> Vec<Store> {
        let _ = tokio::time::timeout(TIMEOUT, self.0.sinks.files_flushed()).await;
        let uid = nix::unistd::geteuid().as_raw();
        let detached_log = crate::record::destinations::detached_log::detached_log();
        let streams = self.0.streams.locked();
        let mut writers: HashMap<&Path, HashSet<&str>> = HashMap::new();
        let mut stores = Vec::new();

        let is_idle = |pipe: &str| !streams.by_path.contains_key(pipe);
        let errors: Vec<WorkerPlan> =
            planned.iter().filter_map(|worker| worker.with_error_output()).collect();
        let errors =
            errors.iter().filter(|worker| is_idle(&StreamName::Stderr.pipe_name(&worker.path)));
        let idle =
            planned.iter().filter(|worker| is_idle(&worker.path)).map(|worker| (*worker, None));

        for (worker, stream) in
            idle.chain(errors.map(|worker| (worker, Some(StreamName::Stderr.as_str().to_owned()))))
        {
            let mut store = Store {
                path: worker.path.clone(),
                stream,
                opened: clock::wall(),
                ..Store::default()
            };
            match &worker.output {
                Output::File { file, max_size, keep } => {
                    writers.entry(file).or_default().insert(&worker.path);
                    let stamp = worker.log_file.stamp.name().to_owned();
                    let keep = max_size.map(|_| *keep);
                    store.file = Some(StoredFile {
                        name: file.clone(),
                        stamp,
                        keep,
                        ..StoredFile::default()
                    });
                }
                Output::Auto | Output::Journal if self.0.sinks.has_journal() => {
                    store.journal_uid = Some(uid)
                }
                Output::Auto | Output::Journal | Output::Inherit if worker.raw_output => {}
                Output::Auto | Output::Journal | Output::Inherit => {
                    store.detached_log.clone_from(&detached_log)
                }
                Output::Null => continue,
            }

            if paths.is_empty()
                || paths.iter().any(|top| crate::record::format::is_within(&worker.path, top))
            {
                stores.push(store);
            }
        }

        for source in streams.by_path.values() {
            if let Some(Sink::File(handle, _)) = source.sinks.first() {
                writers.entry(&handle.log.path).or_default().insert(&source.path);
            }
        }

        for source in streams.within(paths) {
            let first_line = Some(source.first_line.load(Ordering::Relaxed)).filter(|at| *at > 0);
            let path = source.path.to_string();
            let stream = source.stream();
            let mut store =
                Store { path, stream, opened: source.opened, first_line, ..Store::default() };
            match source.sinks.first() {
                Some(Sink::File(handle, _)) if handle.is_detached() => {
                    store.detached_log.clone_from(&detached_log)
                }
                Some(Sink::File(handle, _)) => store.file = Some(handle.describe()),
                Some(Sink::Journal) => store.journal_uid = Some(uid),
                Some(Sink::Console(_)) => store.detached_log.clone_from(&detached_log),
                Some(Sink::Raw(_)) | None => {}
            }
            stores.push(store);
        }

        for file in stores.iter_mut().filter_map(|store| store.file.as_mut()) {
            file.writers = writers.get(file.name.as_path()).map_or(1, HashSet::len);
        }
        stores
    }
}
