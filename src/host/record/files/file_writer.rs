//! Writes log files. Each mounted file system has one thread, so that a hung disk does not delay
//! the others. A FIFO or a device has a thread of its own, because its reader can stall alone.
//!
//! A full disk stops nothing. Lines that cannot be written are dropped and counted. This is
//! reported once as an event, and again in the file when it is writable. Every later batch tries
//! the disk again.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use woodward_model::safe_path;

use super::log_file::{LogFile, LogFileHandle};
use super::loss_tracking::{AppendOutcome, RETRY_EVERY};
use crate::os::clock;
use crate::record::EventCallback;
use crate::record::destinations::sink_thread::{JobHandler, SinkThread};
use crate::record::destinations::sinks::space_callback;
use crate::record::output::logger::Logger;
use crate::record::output::loss_count::UnnotedLines;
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

impl Job {
    fn log(&self) -> &Arc<LogFile> {
        match self {
            Job::Lines(handle, _) | Job::Create(handle) => &handle.log,
            Job::Reopen(log) | Job::Close(log) => log,
        }
    }
}

/// What a file writer thread is started with.
#[derive(Clone, Debug)]
pub(in crate::record) struct FileThreads {
    pub(in crate::record) queue_capacity: usize,
    pub(in crate::record) logger: Weak<Logger>,
    pub(in crate::record) callback: EventCallback,
}

impl FileThreads {
    /// Starts the thread of a file system.
    pub(in crate::record) fn start_shared(&self) -> io::Result<SinkThread<Job>> {
        self.start(Some(self.clone()))
    }

    fn start(&self, threads: Option<FileThreads>) -> io::Result<SinkThread<Job>> {
        let writer = FileWriter {
            threads,
            failing: Vec::new(),
            last_attempt: clock::precise(),
            callback: self.callback.clone(),
        };
        SinkThread::start("files", self.queue_capacity, writer, space_callback(self.logger.clone()))
    }

    /// Starts a thread for a log that has a reader. Without one, the log shares the thread of its
    /// file system.
    fn start_own(&self, log: &LogFile) -> Option<SinkThread<Job>> {
        let entry = safe_path::resolve(&log.path).ok()?;
        let has_reader = entry.is_descriptor()
            || entry.metadata().is_ok_and(|file| !file.is_file() && !file.is_dir());

        if has_reader { self.start(None).ok() } else { None }
    }
}

/// A log file that cannot be written.
struct Failing {
    handle: Arc<LogFileHandle>,
    /// The path of the service that noticed.
    path: String,
    unnoted: UnnotedLines,
}

/// The state of a file writer thread.
struct FileWriter {
    /// It is `None` on the own thread of a log.
    threads: Option<FileThreads>,
    failing: Vec<Failing>,
    /// When a write last failed or was retried.
    last_attempt: Duration,
    callback: EventCallback,
}

impl FileWriter {
    fn write_lines(&mut self, handle: &Arc<LogFileHandle>, batch: &Batch) {
        let file = &handle.log;
        match handle.write(batch) {
            AppendOutcome::Written => {}
            AppendOutcome::Failed { missed, first } => {
                let path = &*batch.source.path;
                if first {
                    self.callback.report_dropped_output(file.name(), path, &file.error());
                    let (handle, path) = (handle.clone(), path.to_owned());
                    self.failing.push(Failing { handle, path, unnoted: UnnotedLines::default() });
                    self.last_attempt = clock::precise();
                }
                for failing in &mut self.failing {
                    if Arc::ptr_eq(&failing.handle.log, file) {
                        failing.unnoted.add(batch, missed);
                    }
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
        for mut over in self.failing.extract_if(.., |it| Arc::ptr_eq(&it.handle.log, file)) {
            over.unnoted.note();
        }
    }

    /// Tries again to write the log files that have failed.
    fn retry(&mut self) {
        self.last_attempt = clock::precise();

        let files: Vec<_> =
            self.failing.iter().map(|it| (it.handle.clone(), it.path.clone())).collect();
        for (handle, path) in files {
            if let Some(missed) = handle.retry() {
                self.report_recovery(&handle.log, &path, missed);
            }
        }
    }
}

impl JobHandler for FileWriter {
    type Job = Job;

    fn handle(&mut self, job: Job) {
        let log = job.log().clone();
        if let Some(threads) = &self.threads
            && let Some(own) = log.own_thread.get_or_init(|| threads.start_own(&log))
        {
            match job {
                Job::Lines(handle, batch) => {
                    own.push_output(Job::Lines(handle, batch.clone()), &batch)
                }
                job => own.send(job, 0),
            };
            return;
        }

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
