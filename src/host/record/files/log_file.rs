//! A log file that one or several services write to. Their lines are never interleaved, and they
//! share one rotation.
//!
//! A long line arrives in pieces as it is read. Until it is complete, the lines of other services
//! wait in their segments, for at most [`LONG_LINE_TIMEOUT`].
//!
//! If the daemon dies in the middle of a line, the beginning is in the file and the whole line is
//! in the segment. The next daemon continues where the file ends.

use std::borrow::Cow;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use woodward_model::plan::{Overflow, Stamp, WorkerPlan};
use woodward_model::util::sync::Locked;

use super::file_writer::Job;
use super::loss_tracking::{AppendOutcome, LossTrackingFile};
use super::permissions::LogPermissions;
use super::rotate::{RotatingFile, UnfinishedLine};
use super::spans::Spans;
use crate::os::clock;
use crate::os::own_process::descriptors;
use crate::record::destinations::console::{format_lines, json_message};
use crate::record::destinations::detached_log;
use crate::record::destinations::sink_thread::SinkThread;
use crate::record::format;
use crate::record::output::stream::Batch;
use crate::settings::Format;

/// How long an unfinished line may keep other services from writing to the file. A program that
/// writes a line in one go needs far less.
pub(in crate::record) const LONG_LINE_TIMEOUT: Duration =
    Duration::from_secs(if cfg!(test) { 60 } else { 1 });

/// The number of bytes that may wait for a paused file. More are written despite the pause.
const MAX_POSTPONED: usize = 1 << 20;

/// A log file, shared by all services that write to it.
#[derive(Debug)]
pub(in crate::record) struct LogFile {
    pub(in crate::record) path: PathBuf,
    writer: Mutex<Writer>,
    /// This has a lock of its own, because the writer's lock is held while a disk hangs.
    spans: Arc<Mutex<Spans>>,
    handles: Mutex<Vec<Weak<LogFileHandle>>>,
    /// The logger token of the service whose long line is in progress.
    open_line_owner: Mutex<Option<u64>>,
    /// The number of hooks that are unmounting its disk.
    pauses: AtomicU32,
    /// The format of a service's own file under `run -d`, whose lines are as in `woodward.log`.
    detached: Option<Format>,
    /// The thread of a FIFO or a device. It is decided at the first job.
    pub(super) own_thread: OnceLock<Option<SinkThread<Job>>>,
}

#[derive(Debug)]
struct Writer {
    file: LossTrackingFile,
    /// Whether this daemon has written to the file.
    has_written: bool,
    partial_line: Option<PartialLine>,
    /// The lines that arrived during a pause.
    postponed: Vec<u8>,
    /// Whether no running service has written since the file was closed.
    is_idle: bool,
}

impl Writer {
    fn close_if_idle(&mut self) {
        if self.is_idle {
            self.file.file.close();
        }
    }
}

/// The unfinished line at the end of the file.
#[derive(Clone, Copy, Debug)]
struct PartialLine {
    token: u64,
    /// How many of its bytes are in the file.
    written: u64,
    /// Whether an earlier daemon wrote those bytes, so that they will be read from the segment
    /// again.
    is_replayed: bool,
}

impl PartialLine {
    /// Returns whether a batch that begins at `offset` in its first line belongs to this line.
    fn is_continued_by(&self, token: u64, offset: u64) -> bool {
        let fits = if self.is_replayed { offset <= self.written } else { offset == self.written };
        self.token == token && fits
    }
}

/// One service's handle to a log file, with that service's settings from the tree file.
#[derive(Debug)]
pub(in crate::record) struct LogFileHandle {
    pub(in crate::record) log: Arc<LogFile>,
    max_size: Option<u64>,
    keep: u32,
    access: Arc<LogPermissions>,
    is_of_supervisord: bool,
    pub(in crate::record) stamp: Stamp,
}

impl LogFile {
    /// Creates a log file that a tree file names.
    pub(in crate::record) fn new(path: PathBuf) -> LogFile {
        LogFile::with_file(RotatingFile::for_service_log(path), None)
    }

    /// Creates a service's own file under `run -d`.
    pub(in crate::record) fn for_detached(path: PathBuf, format: Format) -> LogFile {
        LogFile::with_file(RotatingFile::new(path, Some(detached_log::MAX_SIZE), 1), Some(format))
    }

    fn with_file(file: RotatingFile, detached: Option<Format>) -> LogFile {
        let path = file.path().to_owned();
        let writer = Writer {
            file: LossTrackingFile::new(file),
            has_written: false,
            partial_line: None,
            postponed: Vec::new(),
            is_idle: detached.is_some(),
        };
        LogFile {
            path,
            writer: Mutex::new(writer),
            spans: Arc::default(),
            handles: Mutex::default(),
            open_line_owner: Mutex::default(),
            pauses: AtomicU32::new(0),
            detached,
            own_thread: OnceLock::new(),
        }
    }

    /// Returns the thread to which the thread of its file system passes its jobs, if it has one.
    pub(in crate::record) fn own_thread(&self) -> Option<&SinkThread<Job>> {
        self.own_thread.get()?.as_ref()
    }

    fn loss_notice(&self, prefix: &str, missed: u64, error: &str) -> Vec<u8> {
        let text = format!("{missed} lines dropped: {error}");
        let line = match self.detached {
            None => format!("{prefix}woodward: {text}\n"),
            Some(Format::Text) => format!("{} woodward: {text}\n", format::rfc3339(clock::wall())),
            Some(Format::Json) => json_message(&text),
        };
        line.into_bytes()
    }

    /// Registers another service as a writer of this file.
    pub(in crate::record) fn add_writer(
        self: Arc<LogFile>,
        worker: &WorkerPlan,
        max_size: Option<u64>,
        keep: u32,
    ) -> Arc<LogFileHandle> {
        let access = Arc::new(LogPermissions::from_plan(worker));
        let stamp = worker.log_file.stamp;
        let is_of_supervisord = worker.supervisord.is_some();
        let handle = Arc::new(LogFileHandle {
            log: self.clone(),
            max_size,
            keep,
            access,
            is_of_supervisord,
            stamp,
        });
        let mut handles = self.handles.locked();
        handles.retain(|handle| handle.strong_count() > 0);
        handles.push(Arc::downgrade(&handle));
        handle
    }

    /// Returns whether the service with this token may write now.
    pub(in crate::record) fn is_free_for(&self, token: u64) -> bool {
        self.open_line_owner.locked().is_none_or(|other| other == token)
    }

    /// Notes that the service with this token has begun (`open`) or finished a long line.
    pub(in crate::record) fn set_line_open(&self, token: u64, open: bool) {
        let mut owner = self.open_line_owner.locked();
        if open {
            *owner = Some(token);
        } else if *owner == Some(token) {
            *owner = None;
        }
    }

    /// Reopens the file if it has been moved, and recreates it if it has been deleted.
    pub(in crate::record) fn reopen_if_moved(&self) {
        let mut writer = self.writer.locked();
        if writer.has_written && !self.is_paused() {
            // If the file cannot be opened, the next write reports that.
            let _ = writer.file.file.reopen_if_moved();
            writer.close_if_idle();
        }
    }

    /// Keeps further lines in memory, until [`LogFile::resume`] is called.
    pub(super) fn pause(&self) {
        self.pauses.fetch_add(1, Ordering::SeqCst);
    }

    pub(super) fn resume(&self) {
        self.pauses.fetch_sub(1, Ordering::SeqCst);
    }

    fn is_paused(&self) -> bool {
        self.pauses.load(Ordering::SeqCst) > 0
    }

    /// Closes the file. The lines from a pause are written first, unless their disk is gone.
    pub(super) fn close(&self) {
        let writer = &mut *self.writer.locked();
        if !writer.postponed.is_empty() && !self.is_paused() && self.path.exists() {
            let mut lines = std::mem::take(&mut writer.postponed);
            if let Err(partial) = writer.file.file.append(&lines) {
                writer.postponed = lines.split_off(partial.written);
            }
        }

        writer.is_idle = true;
        writer.close_if_idle();
    }

    pub(in crate::record) fn name(&self) -> String {
        self.writer.locked().file.name()
    }

    /// Returns whether the list of rotated files was found damaged since the last call.
    pub(in crate::record) fn take_damage(&self) -> bool {
        std::mem::take(&mut self.writer.locked().file.file.found_damage)
    }

    /// Returns the error of the last failed write.
    pub(in crate::record) fn error(&self) -> String {
        self.writer.locked().file.error.clone()
    }

    /// Simulates a hung disk: writes to this file block until the returned guard is dropped.
    #[cfg(test)]
    pub(in crate::record) fn hang(&self) -> impl Sized {
        self.writer.locked()
    }
}

impl LogFileHandle {
    /// Creates the file if it is missing. If that fails, the first write reports it.
    pub(in crate::record) fn create(&self) {
        let mut writer = self.log.writer.locked();
        self.configure(&mut writer.file.file);
        let _ = writer.file.file.reopen_if_moved();
    }

    /// Returns whether this is the service's own file under `run -d`.
    pub(in crate::record) fn is_detached(&self) -> bool {
        self.log.detached.is_some()
    }

    /// Appends a batch of the service's output.
    pub(in crate::record) fn write(&self, batch: &Batch) -> AppendOutcome {
        match self.log.detached {
            Some(format) => self.write_formatted(batch, format),
            None => self.write_unchanged(batch),
        }
    }

    /// Appends to a service's own file under `run -d`. The file is closed again, so that a service
    /// needs no more descriptors there than in the foreground.
    fn write_formatted(&self, batch: &Batch, format: Format) -> AppendOutcome {
        let prefix = format!("{} {}: ", format::rfc3339(batch.at), batch.source.path);
        let text = format_lines(batch, format, &prefix, false);
        let notice = |missed: u64, error: &str| self.log.loss_notice("", missed, error);

        let mut writer = self.log.writer.locked();
        let outcome = writer.file.append(&text, batch.lines_at_stake(), false, notice);
        writer.close_if_idle();
        outcome
    }

    fn write_unchanged(&self, batch: &Batch) -> AppendOutcome {
        let mut writer = self.log.writer.locked();
        self.configure(&mut writer.file.file);
        writer.file.file.waits = batch.source.backpressure.overflow != Overflow::Drop;
        let has_time = matches!(self.stamp, Stamp::Time | Stamp::Both);
        writer.file.file.index = (!has_time).then(|| (self.log.spans.clone(), batch.at));

        if self.log.is_paused() && writer.postponed.len() < MAX_POSTPONED {
            writer.postponed.extend_from_slice(&self.with_prefixes(batch, 0, batch.offset > 0));
            writer.partial_line = None;
            return AppendOutcome::Written;
        }

        let was_open = writer.file.file.is_open();
        let token = batch.source.token;
        if !writer.has_written {
            writer.has_written = true;
            let unfinished = writer.file.file.unfinished_line();
            let written =
                unfinished.and_then(|unfinished| self.already_written(&unfinished, batch));
            writer.partial_line =
                written.map(|written| PartialLine { token, written, is_replayed: true });
        }

        // A line that another service has interrupted got its newline then.
        let has_newline = batch.offset > 0
            && batch.bytes.starts_with(b"\n")
            && writer.postponed.is_empty()
            && writer.partial_line.is_none_or(|line| line.token != token);
        if has_newline && batch.bytes.len() == 1 {
            return AppendOutcome::Written;
        }

        // The unfinished line is forgotten unless this batch continues it.
        let continued =
            writer.partial_line.take().filter(|line| line.is_continued_by(token, batch.offset));
        let end = memchr::memchr(b'\n', &batch.bytes).unwrap_or(batch.bytes.len());
        let in_file = continued.map_or(0, |line| line.written - batch.offset);
        let skip = if has_newline { 1 } else { usize::try_from(in_file).unwrap_or(end).min(end) };
        let mut bytes = self.with_prefixes(batch, skip, continued.is_some());

        let postponed = std::mem::take(&mut writer.postponed);
        let lines = batch.lines_at_stake() + memchr::memchr_iter(b'\n', &postponed).count() as u64;
        if !postponed.is_empty() {
            bytes = Cow::Owned([&postponed[..], &bytes[..]].concat());
        }

        let notice = |missed: u64, error: &str| {
            self.log.loss_notice(&self.line_prefix(batch), missed, error)
        };
        let outcome = writer.file.append(&bytes, lines, continued.is_some(), notice);
        writer.is_idle &= batch.origin.ended || self.log.is_paused();
        writer.close_if_idle();
        // At the descriptor limit, the file is opened for each write, so that the reserve stays free.
        if !was_open && !descriptors::is_reserve_free() {
            writer.file.file.close();
        }

        let fails = matches!(outcome, AppendOutcome::Failed { .. });
        if !fails && !batch.bytes.is_empty() && !batch.bytes.ends_with(b"\n") {
            let length = batch.offset + batch.bytes.len() as u64;
            let written = continued.map_or(length, |line| line.written.max(length));
            writer.partial_line =
                Some(PartialLine { token, written, is_replayed: written > length });
        }
        outcome
    }

    fn configure(&self, file: &mut RotatingFile) {
        let (max_size, keep, access) = self.combined_settings();
        file.configure(max_size, keep, access);
        file.is_of_supervisord = self.is_of_supervisord;
    }

    /// Describes the file for a client that wants to read it.
    pub(in crate::record) fn describe(&self) -> crate::record::output::stores::StoredFile {
        let (max_size, keep, _) = self.combined_settings();
        crate::record::output::stores::StoredFile {
            name: self.log.path.clone(),
            stamp: self.stamp.name().to_owned(),
            keep: max_size.map(|_| keep),
            writers: 1,
            spans: self.log.spans.locked().0.clone(),
        }
    }

    /// Combines the settings of all writers: the smallest size limit, the most rotated files, and
    /// the first configured permissions.
    fn combined_settings(&self) -> (Option<u64>, u32, Arc<LogPermissions>) {
        let handles = self.log.handles.locked();
        let all: Vec<Arc<LogFileHandle>> = handles.iter().filter_map(Weak::upgrade).collect();
        let max_size = all.iter().filter_map(|handle| handle.max_size).chain(self.max_size).min();
        let keep = all.iter().map(|handle| handle.keep).max().unwrap_or(self.keep);
        let access = all
            .iter()
            .find(|handle| handle.access.is_configured())
            .map(|handle| handle.access.clone());
        (max_size, keep, access.unwrap_or_else(|| self.access.clone()))
    }

    /// If the file ends with the beginning of this batch, returns how many bytes of it are already
    /// written.
    fn already_written(&self, unfinished: &UnfinishedLine, batch: &Batch) -> Option<u64> {
        let stamp = self.line_prefix(batch).len();
        let text = unfinished.start.get(stamp..).filter(|text| !text.is_empty())?;
        let line = &batch.bytes[..memchr::memchr(b'\n', &batch.bytes).unwrap_or(batch.bytes.len())];
        let written = unfinished.len - stamp as u64;
        let whole = line.len() < batch.bytes.len();
        let len = text.len().min(line.len());
        let same = batch.offset == 0
            && text[..len] == line[..len]
            && !(whole && written > line.len() as u64);
        same.then_some(written)
    }

    /// Returns the prefix of each line: the timestamp, the stream name, both or neither.
    fn line_prefix(&self, batch: &Batch) -> String {
        let mut stamp = String::new();
        if matches!(self.stamp, Stamp::Time | Stamp::Both) {
            stamp = format::stamp(batch.at, clock::zone(batch.at)) + " ";
        }
        if let Some(stream) = batch.source.name
            && self.stamp.has_stream()
        {
            stamp = stamp + stream.as_str() + " ";
        }
        stamp
    }

    /// Tries whether the file can be written again. Returns the number of lost lines if it can.
    pub(in crate::record) fn retry(&self) -> Option<u64> {
        let mut writer = self.log.writer.locked();
        if self.log.is_paused() || !writer.file.is_failing() || !writer.file.has_room() {
            return None;
        }

        let now = clock::wall();
        let has_time = matches!(self.stamp, Stamp::Time | Stamp::Both);
        let prefix =
            if has_time { format::stamp(now, clock::zone(now)) + " " } else { String::new() };
        let missed =
            writer.file.retry(|missed, error| self.log.loss_notice(&prefix, missed, error));
        writer.close_if_idle();
        missed
    }

    fn with_prefixes<'b>(
        &self,
        batch: &'b Batch,
        skip: usize,
        continues_line: bool,
    ) -> Cow<'b, [u8]> {
        let bytes = &batch.bytes[skip..];
        let stamp = self.line_prefix(batch);
        if stamp.is_empty() || bytes.is_empty() {
            return Cow::Borrowed(bytes);
        }
        let mut out = Vec::with_capacity(bytes.len() + (batch.lines as usize + 1) * stamp.len());
        let mut start = 0;
        while start < bytes.len() {
            let end = memchr::memchr(b'\n', &bytes[start..])
                .map_or(bytes.len(), |newline| start + newline + 1);
            if start > 0 || !continues_line {
                out.extend_from_slice(stamp.as_bytes());
            }
            out.extend_from_slice(&bytes[start..end]);
            start = end;
        }
        Cow::Owned(out)
    }
}
