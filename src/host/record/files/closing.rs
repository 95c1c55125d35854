//! Closes log files, so that they do not keep their disk from being unmounted.

use std::path::PathBuf;
use std::sync::Arc;

use woodward_model::util::fstab;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::{boxed, spawn};

use super::file_writer::Job;
use super::log_file::LogFile;
use crate::record::destinations::sink_thread::SinkThread;
use crate::record::output::logger::Logger;
use crate::record::output::stream::{Sink, Source};
use crate::record::{Record, Stream, TIMEOUT};

/// A log file, with the logger token of a pipe that leads to it and the thread that writes it.
struct Destination {
    token: u64,
    log: Arc<LogFile>,
    thread: Arc<SinkThread<Job>>,
}

fn destination(source: &Arc<Source>) -> Option<Destination> {
    let Sink::File(handle, thread) = source.sinks.first()? else { return None };
    // Such a file is closed after each write.
    if handle.is_detached() {
        return None;
    }
    Some(Destination { token: source.token, log: handle.log.clone(), thread: thread.clone() })
}

/// Waits until the output so far has been written, unless a disk hangs.
async fn flush(logger: &Logger, files: &[Destination]) {
    let written = async {
        let _ = logger.drain(files.iter().map(|file| file.token).collect()).await;
        for file in files {
            let _ = file.thread.flushed().await;
        }
    };
    let _ = tokio::time::timeout(TIMEOUT, written).await;
}

fn close(files: &[Destination]) {
    for file in files {
        file.thread.send(Job::Close(file.log.clone()), 0);
    }
}

impl Stream {
    /// Closes the log files after the output so far. Further output opens them again.
    pub fn close_files(&self) {
        let files: Vec<Destination> = self.sources().filter_map(destination).collect();
        if files.is_empty() {
            return;
        }

        let logger = self.logger.clone();
        spawn(async move {
            flush(&logger, &files).await;
            close(&files);
        });
    }
}

/// Log files that stay closed until this is dropped. Their lines wait in memory.
pub struct ClosedLogs {
    record: Record,
    files: Vec<Destination>,
}

impl Record {
    /// Closes the log files of all services below these mount points, after their output so far.
    pub async fn close_logs_below(&self, points: &[PathBuf]) -> ClosedLogs {
        let mut files: Vec<Destination> =
            self.0.streams.locked().within(&[]).filter_map(destination).collect();
        files.retain(|file| {
            points.iter().any(|point| fstab::resolve(&file.log.path).starts_with(point))
        });
        flush(&self.0.logger, &files).await;

        for file in &files {
            file.log.pause();
        }
        let closed = ClosedLogs { record: self.clone(), files };
        close(&closed.files);
        flush(&self.0.logger, &closed.files).await;
        closed
    }
}

impl Drop for ClosedLogs {
    fn drop(&mut self) {
        let Some(runtime) = &self.record.0.runtime else { return };
        let logger = self.record.0.logger.clone();
        let files = std::mem::take(&mut self.files);

        runtime.spawn(boxed(async move {
            // The last lines of the hook must not be reported as lost because the disk is gone.
            flush(&logger, &files).await;
            for file in &files {
                file.log.resume();
            }
            close(&files);
        }));
    }
}
