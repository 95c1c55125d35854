//! The log file of one service, or of several: whole lines of each, one rotation.
//!
//! A long line comes in pieces, as it is read: the file holds them together. While it is on its way the lines of the other
//! services wait in their segments, for [`WAIT`] at most. A daemon that dies in the middle of a line leaves its beginning in the
//! file and all of it in the segment; the next one goes on where the file ends.

use std::borrow::Cow;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use super::access::Access;
use super::files::{Guarded, Outcome};
use super::rotate::{Rotating, Unfinished};
use super::spans::Spans;
use super::stream::Batch;
use super::{format, lock};
use crate::os::clock;
use crate::plan::{Stamp, WorkerPlan};

/// How long a line that is not finished keeps the others from a file: whoever writes it as one has long done so.
pub(super) const WAIT: Duration = Duration::from_secs(if cfg!(test) { 60 } else { 1 });

/// The file.
#[derive(Debug)]
pub(super) struct LogFile {
    pub(super) path: PathBuf,
    writer: Mutex<Writer>,
    /// This has a lock of its own, because the writer's lock is held while a disk hangs.
    spans: Arc<Mutex<Spans>>,
    shares: Mutex<Vec<Weak<Share>>>,
    /// The service whose line is on its way, by its number with the logger.
    line_of: Mutex<Option<u64>>,
}

#[derive(Debug)]
struct Writer {
    file: Guarded,
    /// Somebody has written to it since this daemon began.
    begun: bool,
    long: Option<Long>,
}

/// The line at the end of the file that has no end yet.
#[derive(Clone, Copy, Debug)]
struct Long {
    token: u64,
    /// Bytes of it that are in the file.
    written: u64,
    /// By an earlier daemon: they come again.
    again: bool,
}

/// What one service has to do with a file: what its tree says of it.
#[derive(Debug)]
pub(super) struct Share {
    pub(super) log: Arc<LogFile>,
    max_size: Option<u64>,
    keep: u32,
    access: Arc<Access>,
    pub(super) stamp: Stamp,
}

impl LogFile {
    pub(super) fn new(path: PathBuf) -> LogFile {
        let writer = Writer { file: Guarded::new(Rotating::log(path.clone())), begun: false, long: None };
        LogFile {
            path,
            writer: Mutex::new(writer),
            spans: Arc::default(),
            shares: Mutex::default(),
            line_of: Mutex::default(),
        }
    }

    /// One more service writes to it.
    pub(super) fn share(
        self: Arc<LogFile>,
        worker: &WorkerPlan,
        max_size: Option<u64>,
        keep: u32,
    ) -> Arc<Share> {
        let (access, stamp) = (Arc::new(Access::of(worker)), worker.log_file.stamp);
        let share = Arc::new(Share { log: self.clone(), max_size, keep, access, stamp });
        let mut shares = lock(&self.shares);
        shares.retain(|share| share.strong_count() > 0);
        shares.push(Arc::downgrade(&share));
        share
    }

    /// Whether the lines of this one may follow now.
    pub(super) fn is_free_for(&self, token: u64) -> bool {
        lock(&self.line_of).is_none_or(|other| other == token)
    }

    /// A line of this one is on its way, or has ended.
    pub(super) fn set_line(&self, token: u64, open: bool) {
        let mut line_of = lock(&self.line_of);
        match open {
            true => *line_of = Some(token),
            false if *line_of == Some(token) => *line_of = None,
            false => {}
        }
    }

    /// Opens it anew if it has been moved; one that was deleted is there again.
    pub(super) fn look(&self) {
        let mut writer = lock(&self.writer);
        if writer.begun {
            // What cannot be opened is said with the next line.
            let _ = writer.file.file.look();
        }
    }

    pub(super) fn name(&self) -> String {
        lock(&self.writer).file.name()
    }

    /// Why it cannot be written.
    pub(super) fn error(&self) -> String {
        lock(&self.writer).file.error.clone()
    }

    /// Until it is dropped whoever writes to this file waits, as on a disk that hangs.
    #[cfg(test)]
    pub(super) fn hang(&self) -> impl Sized {
        lock(&self.writer)
    }
}

impl Share {
    /// Appends what has been read of the service.
    pub(super) fn write(&self, batch: &Batch) -> Outcome {
        let mut writer = lock(&self.log.writer);
        let (max_size, keep, access) = self.rules();
        writer.file.file.set(max_size, keep, access);
        let has_time = matches!(self.stamp, Stamp::Time | Stamp::Both);
        writer.file.file.index = (!has_time).then(|| (self.log.spans.clone(), batch.at));
        let token = batch.source.token;
        if !std::mem::replace(&mut writer.begun, true) {
            let unfinished = writer.file.file.unfinished();
            let written = unfinished.and_then(|unfinished| self.begins(&unfinished, batch));
            writer.long = written.map(|written| Long { token, written, again: true });
        }
        let long = writer.long.take().filter(|long| {
            long.token == token
                && if long.again { batch.offset <= long.written } else { batch.offset == long.written }
        });
        let end = memchr::memchr(b'\n', &batch.bytes).unwrap_or(batch.bytes.len());
        let there = long.map_or(0, |long| long.written - batch.offset);
        let skip = usize::try_from(there).unwrap_or(end).min(end);
        let bytes = self.stamped(batch, skip, long.is_some());
        let word = |missed: u64, error: &str| {
            let text = format!("woodward: {missed} lines dropped: {error}\n");
            [self.stamp_of(batch).as_bytes(), text.as_bytes()].concat()
        };
        let outcome = writer.file.append(&bytes, batch.lines, long.is_some(), word);
        let fails = matches!(outcome, Outcome::Fails { .. });
        if !fails && !batch.bytes.is_empty() && !batch.bytes.ends_with(b"\n") {
            let length = batch.offset + batch.bytes.len() as u64;
            let written = long.map_or(length, |long| long.written.max(length));
            writer.long = Some(Long { token, written, again: written > length });
        }
        outcome
    }

    /// Describes the file for a client that wants to read it.
    #[cfg(feature = "full")]
    pub(super) fn describe(&self) -> super::stores::StoredFile {
        let (max_size, keep, _) = self.rules();
        super::stores::StoredFile {
            name: self.log.path.clone(),
            stamp: self.stamp.name().to_owned(),
            keep: max_size.map(|_| keep),
            writers: 1,
            spans: lock(&self.log.spans).0.clone(),
        }
    }

    /// The tightest size, the most old files, and the rights that somebody has written down.
    fn rules(&self) -> (Option<u64>, u32, Arc<Access>) {
        let shares = lock(&self.log.shares);
        let all: Vec<Arc<Share>> = shares.iter().filter_map(Weak::upgrade).collect();
        let max_size = all.iter().filter_map(|share| share.max_size).chain(self.max_size).min();
        let keep = all.iter().map(|share| share.keep).max().unwrap_or(self.keep);
        let access = all.iter().find(|share| share.access.is_given()).map(|share| share.access.clone());
        (max_size, keep, access.unwrap_or_else(|| self.access.clone()))
    }

    /// Whether what the file ends with is the beginning of this batch; how much of its text.
    fn begins(&self, unfinished: &Unfinished, batch: &Batch) -> Option<u64> {
        let stamp = self.stamp_of(batch).len();
        let text = unfinished.start.get(stamp..).filter(|text| !text.is_empty())?;
        let line = &batch.bytes[..memchr::memchr(b'\n', &batch.bytes).unwrap_or(batch.bytes.len())];
        let written = unfinished.len - stamp as u64;
        let whole = line.len() < batch.bytes.len();
        let len = text.len().min(line.len());
        let same = batch.offset == 0 && text[..len] == line[..len] && !(whole && written > line.len() as u64);
        same.then_some(written)
    }

    /// In front of each line.
    fn stamp_of(&self, batch: &Batch) -> String {
        let mut stamp = String::new();
        if matches!(self.stamp, Stamp::Time | Stamp::Both) {
            stamp = format::stamp(batch.at, clock::zone(batch.at)) + " ";
        }
        if let Some(stream) = batch.source.name.filter(|_| self.stamp.has_stream()) {
            stamp = stamp + stream.word() + " ";
        }
        stamp
    }

    fn stamped<'b>(&self, batch: &'b Batch, skip: usize, goes_on: bool) -> Cow<'b, [u8]> {
        let bytes = &batch.bytes[skip..];
        let stamp = self.stamp_of(batch);
        if stamp.is_empty() || bytes.is_empty() {
            return Cow::Borrowed(bytes);
        }
        let mut out = Vec::with_capacity(bytes.len() + (batch.lines as usize + 1) * stamp.len());
        for (at, line) in bytes.split_inclusive(|byte| *byte == b'\n').enumerate() {
            if at > 0 || !goes_on {
                out.extend_from_slice(stamp.as_bytes());
            }
            out.extend_from_slice(line);
        }
        Cow::Owned(out)
    }
}
