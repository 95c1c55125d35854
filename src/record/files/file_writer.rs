//! Writes to disk. There is one thread for the history, and one for the log files on each mounted file
//! system, so that a hung disk does not delay the others.
//!
//! A full disk stops nothing:
//!
//! * Lines that cannot be written are dropped and counted. This is reported once as an event, and again in
//!   the file when it is writable.
//! * Events are kept in memory, because there are few of them and those during an outage matter most.
//! * Every later batch tries the disk again.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, io};

use super::log_file::{LogFile, LogFileHandle};
use super::loss_tracking::{AppendOutcome, error_message};
use super::rotate::{PartialWrite, RotatingFile};
use crate::os::clock;
use crate::record::EventCallback;
use crate::record::destinations::sink_thread::JobHandler;
use crate::record::events::history;
use crate::record::events::recent::{InheritedEvent, history_marker};
use crate::record::output::stream::Batch;

/// How often a file that cannot be written is tried again. Its next line may be days away.
const RETRY_EVERY: Duration = Duration::from_secs(5);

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
    /// Appends encoded events to the history.
    Facts(Vec<u8>),
    /// Appends those events of earlier daemons, given oldest first, that are still missing from the history.
    CatchUp(Vec<InheritedEvent>),
    /// Checks whether the history has been deleted.
    CheckHistory,
}

/// The history file, and the events that wait to be written to it.
#[derive(Debug)]
struct History {
    file: RotatingFile,
    /// The encoded events that could not be written yet, oldest first.
    backlog: Vec<u8>,
    /// The maximum size of the backlog in bytes.
    max_backlog: usize,
    /// The number of events that were dropped from the backlog.
    lost: u64,
    /// Whether the last append failed. The failure has then been reported.
    is_failing: bool,
}

/// The state of a file writer thread.
pub(in crate::record) struct FileWriter {
    history: Option<History>,
    /// The [`history_marker`], until it has been written.
    marker: Option<PathBuf>,
    /// Whether events were written since the last sync.
    dirty: bool,
    /// The number of events that the queue has refused since it was last empty.
    refused: Arc<AtomicU64>,
    /// The log files that cannot be written, each with the path of the service that noticed.
    failing: Vec<(Arc<LogFileHandle>, String)>,
    /// When a write last failed or was retried.
    last_attempt: Duration,
    callback: EventCallback,
}

impl FileWriter {
    /// Creates a writer for log files.
    pub(in crate::record) fn new(callback: EventCallback) -> FileWriter {
        FileWriter {
            history: None,
            marker: None,
            dirty: false,
            refused: Arc::default(),
            failing: Vec::new(),
            last_attempt: clock::precise(),
            callback,
        }
    }

    /// Creates the writer for the history, with a backlog of at most `max_backlog` bytes.
    pub(in crate::record) fn for_history(
        file: RotatingFile,
        run: &Path,
        max_backlog: usize,
        refused: Arc<AtomicU64>,
        callback: EventCallback,
    ) -> FileWriter {
        let history = History { file, backlog: Vec::new(), max_backlog, lost: 0, is_failing: false };
        FileWriter {
            history: Some(history),
            marker: Some(history_marker(run)),
            refused,
            ..FileWriter::new(callback)
        }
    }

    fn write_lines(&mut self, share: &Arc<LogFileHandle>, batch: &Batch) {
        let file = &share.log;
        match share.write(batch) {
            AppendOutcome::Written => {}
            AppendOutcome::Failed { missed, first } => {
                batch.source.count_dropped(missed);
                if first {
                    let text = format!(
                        "cannot write {}: {}; its lines are dropped and counted",
                        file.name(),
                        file.error()
                    );
                    self.callback.note_about(file.name(), &batch.source.path, "output_lost", text);
                    self.failing.push((share.clone(), batch.source.path.to_string()));
                    self.last_attempt = clock::precise();
                }
            }
            AppendOutcome::Recovered { missed } => self.report_recovery(file, &batch.source.path, missed),
        }

        if file.take_damage() {
            let text = format!(
                "the list of the rotated files of {} was damaged, and is set aside; rotated files that woodward no longer recognizes are never deleted",
                file.name()
            );
            self.callback.report_loss(&format!("the list of rotated files of {}", file.name()), text);
        }
    }

    fn report_recovery(&mut self, file: &Arc<LogFile>, path: &str, missed: u64) {
        let text = format!("writing {} again; {missed} lines were dropped", file.name());
        self.callback.note_about(file.name(), path, "output_back", text);
        self.failing.retain(|(handle, _)| !Arc::ptr_eq(&handle.log, file));
    }

    /// Tries again to write the log files and the history that have failed.
    fn retry(&mut self) {
        self.last_attempt = clock::precise();

        for (handle, path) in self.failing.clone() {
            if let Some(missed) = handle.retry() {
                self.report_recovery(&handle.log, &path, missed);
            }
        }
        if self.history.as_ref().is_some_and(|history| history.is_failing && !history.backlog.is_empty()) {
            self.write_events(Vec::new());
        }
    }

    fn catch_up(&mut self, facts: &[InheritedEvent]) {
        let Some(directory) = self.history.as_ref().and_then(|history| history.file.path().parent()) else {
            return;
        };
        let marks: Vec<(u64, u64)> = facts.iter().map(|fact| (fact.seq, fact.at)).collect();
        let last = history::last_event(directory);
        let was_deleted = last.is_none() && self.has_lost_its_contents();
        let known = history::count_already_written(last.as_ref(), &marks);

        let mut lines = Vec::new();
        facts[known..].iter().for_each(|fact| history::encode_json(&fact.json, &mut lines));
        if !lines.is_empty() {
            self.write_events(lines);
        }

        // The next write reports it. A report before this daemon's first event would count as an earlier daemon's.
        self.history.iter_mut().for_each(|history| history.file.was_deleted |= was_deleted);
    }

    /// Returns whether the history is missing or empty although an earlier daemon of this run has written to it.
    fn has_lost_its_contents(&self) -> bool {
        let Some((history, marker)) = self.history.as_ref().zip(self.marker.as_ref()) else { return false };
        let file = history.file.path();

        fs::read(marker).is_ok_and(|named| named == file.as_os_str().as_bytes())
            && match fs::metadata(file) {
                Ok(found) => found.is_file() && found.len() == 0,
                Err(error) => error.kind() == io::ErrorKind::NotFound,
            }
    }

    fn write_events(&mut self, lines: Vec<u8>) {
        let Some(history) = &mut self.history else { return };
        self.dirty = true;
        if let Some((kind, text)) = history.append(lines) {
            self.callback.note("", kind, text);
        }
        if let Some(marker) = self.marker.take_if(|_| !history.is_failing) {
            // Without the marker, the next daemon only fails to notice a deletion.
            let _ = fs::write(marker, history.file.path().as_os_str().as_bytes());
        }
        self.report_missing_events();
    }

    fn check_history(&mut self) {
        let Some(history) = &mut self.history else { return };
        // The next append reports a failure.
        let _ = history.file.path().parent().map(history::create_directory);
        let _ = history.file.reopen_if_moved();
        self.report_missing_events();
    }

    /// Reports that a deletion or a rotation has taken the oldest events from the history.
    fn report_missing_events(&mut self) {
        let Some(History { file, .. }) = &mut self.history else { return };
        let was_deleted = std::mem::take(&mut file.was_deleted);
        if was_deleted {
            let text = format!(
                "the history {} was deleted, so its events are missing from incidents and availability",
                file.path().display()
            );
            self.callback.report_loss("the history", text);
        }
        if std::mem::take(&mut file.was_rotated) || was_deleted {
            self.callback.history_has_gap();
        }
    }
}

impl History {
    /// Appends the backlog and then `facts`. If writing starts or stops failing, returns the kind and text of
    /// the event that reports it.
    fn append(&mut self, facts: Vec<u8>) -> Option<(&'static str, String)> {
        let mut lines = std::mem::take(&mut self.backlog);
        if lines.is_empty() {
            lines = facts;
        } else {
            lines.extend_from_slice(&facts);
        }

        let mut result = self.file.append(&lines);
        if result.as_ref().is_err_and(|unwritten| unwritten.error.kind() == io::ErrorKind::NotFound) {
            // The directory was removed, or there was no space to create it.
            let made = self.file.path().parent().map_or(Ok(()), history::create_directory);
            let made = made.map_err(|error| PartialWrite { written: 0, error });
            result = made.and_then(|()| self.file.append(&lines));
        }

        let fails = result.is_err();
        let changed = std::mem::replace(&mut self.is_failing, fails) != fails;
        let error = match result {
            Ok(()) => String::new(),
            Err(PartialWrite { written, error }) => {
                lines.drain(..written);
                self.store_backlog(lines);
                error_message(&error)
            }
        };

        let name = self.file.path().display();
        match (changed, fails) {
            (false, _) => None,
            (true, true) => Some((
                "history_lost",
                format!("cannot write {name}: {error}; events are kept in memory only"),
            )),
            (true, false) => Some((
                "history_back",
                match std::mem::take(&mut self.lost) {
                    0 => format!("writing {name} again; no events are missing"),
                    lost => format!("writing {name} again; {lost} events are missing from it"),
                },
            )),
        }
    }

    /// Stores `lines` as the backlog, and drops the oldest if they exceed its size.
    fn store_backlog(&mut self, mut lines: Vec<u8>) {
        if lines.len() > self.max_backlog {
            let from = lines.len() - self.max_backlog;
            // Drop an extra eighth, so that not every further event has to move the whole backlog.
            let from = (from + self.max_backlog / 8).min(lines.len());
            let end = memchr::memchr(b'\n', &lines[from..]).map_or(lines.len(), |at| from + at + 1);
            self.lost += memchr::memchr_iter(b'\n', &lines[..end]).count() as u64;
            lines.drain(..end);
        }
        self.backlog = lines;
    }
}

impl JobHandler for FileWriter {
    type Job = Job;

    fn handle(&mut self, job: Job) {
        match job {
            Job::Lines(share, batch) => self.write_lines(&share, &batch),
            Job::Create(handle) => handle.create(),
            Job::Reopen(file) => file.reopen_if_moved(),
            Job::Close(file) => file.close(),
            Job::Facts(lines) => self.write_events(lines),
            Job::CatchUp(facts) => self.catch_up(&facts),
            Job::CheckHistory => self.check_history(),
        }
    }

    fn may_pause_after(job: &Job) -> bool {
        matches!(job, Job::Facts(_))
    }

    fn idle_interval(&self) -> Option<Duration> {
        let is_failing =
            !self.failing.is_empty() || self.history.as_ref().is_some_and(|history| history.is_failing);
        is_failing.then_some(RETRY_EVERY)
    }

    fn on_idle(&mut self) {
        if self.idle_interval().is_some_and(|interval| clock::precise() >= self.last_attempt + interval) {
            self.retry();
        }

        if let Some(history) = self.history.as_mut().filter(|_| self.dirty) {
            // If the disk has a problem, the next append reports it.
            let _ = history.file.sync();
        }
        self.dirty = false;

        let refused = self.refused.swap(0, Ordering::Relaxed);
        if refused > 0 {
            self.callback.report_overflow(Some(refused));
            self.callback.history_has_gap();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_buffered_for_an_unwritable_history_and_the_oldest_dropped() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("history.jsonl");
        let file = RotatingFile::new(path.clone(), None, 0);
        let mut history = History { file, backlog: Vec::new(), max_backlog: 80, lost: 0, is_failing: false };
        let mut append = |n: u32| history.append(format!("{n:03}\n").into_bytes()).map(|(kind, _)| kind);
        let text = || std::fs::read_to_string(&path).expect("a file");
        let numbers = |all: std::ops::Range<u32>| all.map(|n| format!("{n:03}\n")).collect::<String>();
        std::fs::create_dir(&path).expect("in the way");
        assert_eq!((append(0), append(1)), (Some("history_lost"), None));
        std::fs::remove_dir(&path).expect("away");
        assert_eq!((append(2), append(3)), (Some("history_back"), None));
        assert_eq!(text(), numbers(0..4));

        std::fs::remove_file(&path).expect("away");
        std::fs::create_dir(&path).expect("in the way");
        let said = (4..100).filter_map(&mut append).count();
        assert_eq!(said, 1);
        std::fs::remove_dir(&path).expect("away");
        let (kind, said) = history.append(b"100\n".to_vec()).expect("it is said");
        let there = text();
        let lost = 97 - there.lines().count();
        assert!(
            kind == "history_back" && said.ends_with(&format!("; {lost} events are missing from it")),
            "{said}"
        );
        std::fs::remove_dir_all(dir.path()).expect("away");
        assert!(history.append(b"101\n".to_vec()).is_none() && path.exists(), "its directory is made again");
        assert!((1..=21).contains(&there.lines().count()) && numbers(0..101).ends_with(&there), "{there}");
    }
}
