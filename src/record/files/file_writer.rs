//! Writes log files. Each mounted file system has one thread, so that a hung disk does not delay
//! the others.
//!
//! A full disk stops nothing. Lines that cannot be written are dropped and counted. This is
//! reported once as an event, and again in the file when it is writable. Every later batch tries
//! the disk again.

use std::sync::Arc;
use std::time::Duration;

use super::log_file::{LogFile, LogFileHandle};
use super::loss_tracking::{AppendOutcome, RETRY_EVERY};
use crate::os::clock;
use crate::record::EventCallback;
use crate::record::destinations::sink_thread::JobHandler;
use crate::record::output::stream::Batch;

/// A job for a file writer thread.
#[derive(Debug)]
pub(in crate::record) enum Job {
    /// Appends lines of a child to its log file.
    Lines(Arc<LogFileHandle>, Arc<Batch>),
    /// Creates a log file before its first line.
    Create(Arc<LogFileHandle>),
    /// Reopens a log file if it has been moved or deleted.
    Reopen(Arc<LogFile>),
    /// Closes a log file until its next line.
    Close(Arc<LogFile>),
}

/// The state of a file writer thread.
pub(in crate::record) struct FileWriter {
    /// The log files that cannot be written, each with the path of the service that noticed.
    failing: Vec<(Arc<LogFileHandle>, String)>,
    /// When a write last failed or was retried.
    last_attempt: Duration,
    callback: EventCallback,
}

impl FileWriter {
    pub(in crate::record) fn new(callback: EventCallback) -> FileWriter {
        FileWriter { failing: Vec::new(), last_attempt: clock::precise(), callback }
    }

    fn write_lines(&mut self, handle: &Arc<LogFileHandle>, batch: &Batch) {
        let file = &handle.log;
        match handle.write(batch) {
            AppendOutcome::Written => {}
            AppendOutcome::Failed { missed, first } => {
                batch.source.count_dropped(missed);
                if first {
                    self.callback.report_dropped_output(
                        file.name(),
                        &batch.source.path,
                        &file.error(),
                    );
                    self.failing.push((handle.clone(), batch.source.path.to_string()));
                    self.last_attempt = clock::precise();
                }
            }
            AppendOutcome::Recovered { missed } => {
                self.report_recovery(file, &batch.source.path, missed)
            }
        }

        if file.take_damage() {
            let text = format!(
                "the list of the rotated files of {} was damaged, and is set aside; rotated files that woodward no longer recognizes are never deleted",
                file.name()
            );
            self.callback
                .report_loss(&format!("the list of rotated files of {}", file.name()), text);
        }
    }

    fn report_recovery(&mut self, file: &Arc<LogFile>, path: &str, missed: u64) {
        self.callback.report_restored_output(file.name(), path, missed);
        self.failing.retain(|(handle, _)| !Arc::ptr_eq(&handle.log, file));
    }

    /// Tries again to write the log files that have failed.
    fn retry(&mut self) {
        self.last_attempt = clock::precise();

        for (handle, path) in self.failing.clone() {
            if let Some(missed) = handle.retry() {
                self.report_recovery(&handle.log, &path, missed);
            }
        }
    }
}

impl JobHandler for FileWriter {
    type Job = Job;

    fn handle(&mut self, job: Job) {
        match job {
            Job::Lines(handle, batch) => self.write_lines(&handle, &batch),
            Job::Create(handle) => handle.create(),
            Job::Reopen(file) => file.reopen_if_moved(),
            Job::Close(file) => file.close(),
        }
    }

    fn idle_interval(&self) -> Option<Duration> {
        (!self.failing.is_empty()).then_some(RETRY_EVERY)
    }

    fn on_idle(&mut self) {
        if !self.failing.is_empty() && clock::precise() >= self.last_attempt + RETRY_EVERY {
            self.retry();
        }
    }
}
