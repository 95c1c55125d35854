//! The output of one child: a pipe, a bounded segment file behind it, a bounded ring of lines, and
//! the sinks.
//!
//! Three kinds of threads share a stream, and none blocks another for longer than a copy takes:
//!
//! * the daemon's thread marks where a generation starts and exits;
//! * the logger thread reads the output and splits it into lines;
//! * the sink threads mark output as consumed.
//!
//! Generations are told apart by byte position. When one starts or exits, the FIFO is drained
//! first, so everything before the mark belongs to the previous generation.

use std::cell::LazyCell;
use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};

use tokio::sync::oneshot;
use woodward_model::plan::supervisord::Program;
use woodward_model::plan::{Probe, Stamp};
use woodward_model::util::sync::Locked;

use super::backpressure::Backpressure;
use super::line_seconds::LineSeconds;
use super::logger::Logger;
use super::loss_count::LossCount;
use super::ring::{ReadTime, Ring};
use crate::os::channels::pipe::{LogPipe, PIECE};
use crate::record::Line;
use crate::record::destinations::console::StdStream;
use crate::record::destinations::sink_thread::SinkThread;
use crate::record::files::file_writer;
use crate::record::files::log_file::LogFileHandle;

/// The output of one child. It is cheap to clone, and all clones refer to the same stream.
#[derive(Clone, Debug)]
pub struct Stream {
    /// Standard output, or both streams if they are combined. It is `None` if output is not
    /// captured.
    pub(in crate::record) source: Option<Arc<Source>>,
    /// Standard error, if it is kept separate.
    pub(in crate::record) errors: Option<Arc<Source>>,
    pub(in crate::record) logger: Arc<Logger>,
}

/// Identifies standard output or standard error when the two are kept separate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::record) enum StreamName {
    Stdout,
    Stderr,
}

impl StreamName {
    pub(in crate::record) fn as_str(self) -> &'static str {
        match self {
            StreamName::Stdout => "stdout",
            StreamName::Stderr => "stderr",
        }
    }

    /// Returns the name of this stream's pipe, which cannot collide with the path of a child.
    pub(in crate::record) fn pipe_name(self, path: &str) -> String {
        format!("{path}+{}", self.as_str())
    }
}

impl Stream {
    /// Returns the descriptor for the child's standard output and error, or `None` if they are not
    /// captured.
    pub fn writer(&self) -> Option<Arc<OwnedFd>> {
        self.source.as_ref().map(|source| source.writer())
    }

    /// Returns the descriptor for the child's standard error, if that is kept separate.
    pub fn errors(&self) -> Option<Arc<OwnedFd>> {
        self.errors.as_ref().map(|errors| errors.writer())
    }

    /// Attributes all further output to this generation. Output so far belongs to the previous one.
    pub fn begin(&self, generation: u64, incident: u64) {
        self.mark(|_| OutputOrigin { generation, incident, ended: false });
    }

    /// Marks the generation as exited, once none of its processes is left. Its remaining output is
    /// read, and an unfinished line is terminated.
    ///
    /// Call this after the cgroup is empty and before the engine learns of the exit, so that `why`
    /// has the last lines.
    pub fn end(&self) {
        self.mark(|origin| OutputOrigin { ended: true, ..origin });
    }

    /// Makes the output so far the last lines of a generation that is still running, for an event
    /// that quotes them.
    pub fn catch_up(&self) {
        for source in self.sources() {
            if source.reader.locked().catch_up() {
                self.logger.poll(source.token);
            }
        }
    }

    /// Resolves when a line of this generation contains `text`.
    pub async fn wait_for(&self, generation: u64, text: String) {
        let in_one = async |source: &Option<Arc<Source>>| match source {
            Some(source) => source.wait_for(generation, &text).await,
            None => std::future::pending().await,
        };
        tokio::select! {
            () = in_one(&self.source) => {}
            () = in_one(&self.errors) => {}
        }
    }

    /// Returns the number of lines dropped so far.
    pub fn dropped(&self) -> u64 {
        self.sources().map(|source| source.losses.dropped()).sum()
    }

    fn mark(&self, next: impl Fn(OutputOrigin) -> OutputOrigin) {
        for source in self.sources() {
            if source.reader.locked().mark(&next) {
                self.logger.poll(source.token);
            }
        }
    }

    /// Returns the log file and its `stamp` key, if the tree file names one.
    pub fn file(&self) -> Option<(&Path, Stamp)> {
        match self.source.as_ref()?.sinks.first()? {
            Sink::File(handle, _) if handle.is_detached() => None,
            Sink::File(handle, _) => Some((&handle.log.path, handle.stamp)),
            Sink::Journal | Sink::Console(_) | Sink::Raw(_) => None,
        }
    }

    pub(in crate::record) fn sources(&self) -> impl Iterator<Item = &Arc<Source>> {
        self.source.iter().chain(&self.errors)
    }
}

/// The state of one output pipe, shared between the threads.
#[derive(Debug)]
pub(in crate::record) struct Source {
    pub(in crate::record) path: Arc<str>,
    /// The stream that this pipe carries, or `None` if it carries both.
    pub(in crate::record) name: Option<StreamName>,
    /// The token that identifies this pipe to the logger.
    pub(in crate::record) token: u64,
    pub(in crate::record) reader: Mutex<PipeReader>,
    pub(in crate::record) ring: Mutex<Ring>,
    pub(in crate::record) waiters: Mutex<Waiters>,
    pub(in crate::record) losses: LossCount,
    /// When this daemon began to read the pipe, in milliseconds since 1970.
    pub(in crate::record) opened: u64,
    /// When this daemon read the first line, or 0.
    pub(in crate::record) first_line: AtomicU64,
    /// The destinations, each of which gets every line.
    pub(in crate::record) sinks: Vec<Sink>,
    /// Whether the tree discards this output. An embedded tree may have no destination, and still
    /// keeps it.
    pub(in crate::record) is_discarded: bool,
    pub(in crate::record) backpressure: Backpressure,
    pub(in crate::record) program: Option<Arc<Program>>,
}

/// A destination for output lines.
#[derive(Debug)]
pub(in crate::record) enum Sink {
    Journal,
    Console(StdStream),
    /// The console, without any change to the lines.
    Raw(StdStream),
    File(Arc<LogFileHandle>, Arc<SinkThread<file_writer::Job>>),
}

/// The generation and incident that a piece of output belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::record) struct OutputOrigin {
    pub(in crate::record) generation: u64,
    pub(in crate::record) incident: u64,
    /// Whether the generation has exited. Further output then comes from a process that it left
    /// behind.
    pub(in crate::record) ended: bool,
}

/// Reads a child's pipe, and tracks which generation wrote each byte.
#[derive(Debug)]
pub(in crate::record) struct PipeReader {
    pub(in crate::record) pipe: LogPipe,
    /// The origin of the next byte to be read.
    origin: OutputOrigin,
    /// The positions at which the origin changes, in ascending order.
    marks: VecDeque<(u64, OutputOrigin)>,
    /// Whether the logger holds an unfinished line, or has losses to report.
    pub(in crate::record) pending: bool,
    /// The position at which the output of the current generation begins, or `i64::MIN` if there
    /// is no older output.
    began: i64,
    /// The generation that exited last, and the positions between which its output is.
    finished: (u64, i64, i64),
    /// How many more bytes are taken from the FIFO, once that is limited.
    allowance: Option<usize>,
}

/// The last lines of a generation are taken from this many bytes.
const FINAL_BYTES: i64 = 4 << 10;

/// The result of [`PipeReader::read`].
#[derive(Debug)]
pub(in crate::record) struct Chunk {
    /// The number of bytes added to the buffer.
    pub(in crate::record) len: usize,
    /// The offsets within the chunk at which the origin changes, each with the new origin.
    pub(in crate::record) marks: Vec<(usize, OutputOrigin)>,
    /// The segment position after the chunk.
    pub(in crate::record) position: u64,
}

impl PipeReader {
    pub(in crate::record) fn new(pipe: LogPipe) -> PipeReader {
        // A child that an earlier daemon started keeps its generation.
        let [generation, incident] = pipe.last_writer();
        let writer = OutputOrigin { generation, incident, ended: false };
        let began = pipe.writer_start().unwrap_or(i64::MIN);
        // Unread bytes in front of its output are from an earlier generation, whose number is not
        // stored.
        let (origin, marks) = match began {
            1.. => (OutputOrigin::default(), VecDeque::from([(began.cast_unsigned(), writer)])),
            _ => (writer, VecDeque::new()),
        };
        PipeReader {
            pipe,
            origin,
            marks,
            pending: false,
            began,
            finished: (0, 0, 0),
            allowance: None,
        }
    }

    /// Limits further output to what the FIFO contains now. A process that the service has left
    /// behind could write forever. Returns whether the logger must poll the pipe.
    pub(in crate::record) fn seal(&mut self) -> bool {
        self.allowance.get_or_insert(PIECE);
        self.pump().is_ok_and(|moved| moved > 0)
    }

    /// Returns whether no more output is taken from the FIFO.
    pub(in crate::record) fn is_exhausted(&self) -> bool {
        self.allowance == Some(0)
    }

    /// Like [`LogPipe::pump`], but respects [`PipeReader::seal`].
    pub(in crate::record) fn pump(&mut self) -> io::Result<usize> {
        let moved = if self.is_exhausted() { 0 } else { self.pipe.pump()? };
        self.use_allowance(moved);
        // The FIFO has been emptied, unless the segment had no room for all of it.
        if self.allowance.is_some() && self.pipe.is_ours() && !self.pipe.is_full()? {
            self.allowance = Some(0);
        }
        Ok(moved)
    }

    /// Notes that this number of bytes has left the FIFO.
    pub(in crate::record) fn use_allowance(&mut self, bytes: usize) {
        if let Some(allowance) = &mut self.allowance {
            *allowance = allowance.saturating_sub(bytes);
        }
    }

    /// Returns whether the FIFO or the segment has output that has not been read.
    pub(in crate::record) fn has_rest(&mut self) -> bool {
        self.pump().unwrap_or(0) > 0 || self.pipe.unread().unwrap_or(0) > 0
    }

    /// Gives up all output that has not been written, so that no later daemon reads it. Returns the
    /// number of lines that had not been read.
    pub(in crate::record) fn discard_rest(&mut self) -> u64 {
        let mut lines = 0;
        let mut bytes = Vec::new();
        while self.read(&mut bytes).is_ok_and(|chunk| chunk.len > 0) {
            lines += memchr::memchr_iter(b'\n', &bytes).count() as u64;
            bytes.clear();
        }

        // Output stays in the FIFO only behind output that is not written.
        if self.pipe.has_unconsumed() {
            if !self.is_exhausted() {
                lines += self.pipe.discard_with(|_| ()).unwrap_or_default().lines;
            }
            let (position, line) = (self.pipe.position(), self.pipe.first_line());
            // If this fails, the next run writes lines that were reported as lost.
            let _ = self.pipe.consumed(position, line + lines);
        }
        self.allowance = Some(0);
        lines
    }

    /// Changes the origin of all further output. Returns whether the logger must poll the pipe now.
    fn mark(&mut self, next: impl FnOnce(OutputOrigin) -> OutputOrigin) -> bool {
        // If the segment is full, the rest is attributed to the wrong generation. The logger frees
        // space right away.
        while self.pipe.pump().is_ok_and(|moved| moved > 0) {}
        let unread = self.pipe.unread().unwrap_or(0);
        let next = next(self.write_origin());
        let end = (self.pipe.position() + unread).cast_signed();
        if next.ended {
            self.finished = (next.generation, self.began, end);
        } else if next.generation != self.write_origin().generation || self.write_origin().ended {
            self.began = end;
            let _ = self.pipe.set_writer_start(end.cast_unsigned());
        }
        // If this fails, the next daemon still has the lines, but does not know their generation.
        let _ = self.pipe.set_writer([next.generation, next.incident]);
        if unread == 0 && self.marks.is_empty() {
            self.origin = next;
        } else {
            self.marks.push_back((self.pipe.position() + unread, next));
        }
        unread > 0 || self.pending
    }

    /// See [`Stream::catch_up`]. Returns whether the logger must poll the pipe now.
    fn catch_up(&mut self) -> bool {
        let must_poll = self.mark(|origin| origin);
        let end = (self.pipe.position() + self.pipe.unread().unwrap_or(0)).cast_signed();
        self.finished = (self.write_origin().generation, self.began, end);
        must_poll
    }

    /// Returns the end of the output of a generation that has just exited, beginning with a whole
    /// line if there is one.
    pub(in crate::record) fn final_bytes(&self, generation: u64) -> Vec<u8> {
        let (finished, from, to) = self.finished;
        if finished != generation || from == to {
            return Vec::new();
        }
        let mut bytes = self.pipe.bytes_between(from.max(to - FINAL_BYTES), to).unwrap_or_default();
        let is_cut = from < to - bytes.len() as i64
            && (from != i64::MIN || bytes.len() as i64 == FINAL_BYTES);
        if is_cut {
            bytes.drain(..memchr::memchr(b'\n', &bytes).map_or(bytes.len(), |newline| newline + 1));
        }
        bytes
    }

    /// Fills `ring` with the last lines that an earlier daemon passed on. `times` has the number,
    /// time and generation of those lines if that daemon saved them. Any other line gets its
    /// time from `seconds`, and the last writer's generation. A line that is older than that
    /// writer gets generation 0, so that it cannot satisfy its `ready.log`.
    pub(in crate::record) fn restore(
        &self,
        ring: &mut Ring,
        times: &[(u64, u64, u64)],
        seconds: &LineSeconds,
    ) -> io::Result<()> {
        let (bytes, _) = self.pipe.tail()?;
        let lines = memchr::memchr_iter(b'\n', &bytes).count() as u64;
        let first = self.pipe.first_line().saturating_sub(lines);
        let older =
            (bytes.len() as i64).saturating_add(self.began).clamp(0, bytes.len() as i64) as usize;
        let first_own = first + memchr::memchr_iter(b'\n', &bytes[..older]).count() as u64;
        let time_of = LazyCell::new(|| seconds.read());
        split_lines(&bytes, first, false, &mut |seq, text| {
            let saved = times.binary_search_by_key(&seq, |saved| saved.0).map(|at| times[at]);
            let writer = if seq < first_own { 0 } else { self.origin.generation };
            let (_, at, generation) = saved.unwrap_or_else(|_| (seq, (*time_of)(seq), writer));
            ring.push(seq, at, generation, text);
        });
        Ok(())
    }

    /// Returns the origin of the next byte to be read.
    pub(in crate::record) fn read_origin(&self) -> OutputOrigin {
        self.origin
    }

    /// Returns the origin of the bytes that are written now.
    pub(in crate::record) fn write_origin(&self) -> OutputOrigin {
        self.marks.back().map_or(self.origin, |(_, writer)| *writer)
    }

    /// Appends the next bytes to `buffer`.
    pub(in crate::record) fn read(&mut self, buffer: &mut Vec<u8>) -> io::Result<Chunk> {
        let start = self.pipe.position();
        let len = self.pipe.read(buffer)?;
        let position = self.pipe.position();
        let mut marks = Vec::new();
        while let Some(&(place, writer)) = self.marks.front()
            && place <= position
        {
            marks.push(((place - start) as usize, writer));
            self.origin = writer;
            self.marks.pop_front();
        }
        Ok(Chunk { len, marks, position })
    }
}

/// The tasks that wait for a text in the output. The `ready.log` text is searched for from the
/// start, because it may have left the ring by the time a task waits for it.
#[derive(Debug, Default)]
pub(in crate::record) struct Waiters {
    all: Vec<Waiter>,
    /// The text of the `ready.log` probe.
    ready_text: Option<String>,
    /// The last generation that wrote the `ready.log` text.
    ready_generation: Option<u64>,
}

/// A task that waits for a text in the output of one generation.
#[derive(Debug)]
struct Waiter {
    generation: u64,
    text: String,
    done: oneshot::Sender<()>,
}

impl Source {
    pub(in crate::record) fn writer(&self) -> Arc<OwnedFd> {
        self.reader.locked().pipe.writer()
    }

    /// Returns `stdout` or `stderr`, if the streams are kept separate.
    pub(in crate::record) fn stream(&self) -> Option<String> {
        self.name.map(|name| name.as_str().to_owned())
    }

    /// Returns the last `n` lines read at or after `since`.
    pub(in crate::record) fn last(&self, n: usize, since: ReadTime) -> Vec<(ReadTime, Line)> {
        let mut lines = self.ring.locked().last(n, since, &self.path);
        for (_, line) in &mut lines {
            line.stream = self.stream();
        }
        lines
    }

    /// Sets the readiness probe, so that the text of a `ready.log` probe is searched for.
    pub(in crate::record) fn set_ready_probe(&self, ready: Option<&Probe>) {
        let text = if let Some(Probe::Log(text)) = ready { Some(text) } else { None };
        let mut waiters = self.waiters.locked();
        if waiters.ready_text.as_ref() != text {
            waiters.ready_text = text.cloned();
            waiters.ready_generation = None;
        }
    }

    async fn wait_for(&self, generation: u64, text: &str) {
        let (done, found) = oneshot::channel();
        {
            let mut waiters = self.waiters.locked();
            if waiters.ready_generation == Some(generation)
                && waiters.ready_text.as_deref() == Some(text)
            {
                return;
            }
            waiters.all.push(Waiter { generation, text: text.to_owned(), done });
        }
        if self.ring.locked().contains(generation, text) {
            return;
        }
        if found.await.is_err() {
            // The output is no longer being read, so the text will never appear.
            std::future::pending().await
        }
    }

    /// Wakes the waiters whose text occurs in `bytes`, and removes those that have been cancelled.
    pub(in crate::record) fn notify_waiters(&self, generation: u64, bytes: &[u8]) {
        let has = |text: &str| memchr::memmem::find(bytes, text.as_bytes()).is_some();
        let Waiters { all, ready_text, ready_generation } = &mut *self.waiters.locked();
        if *ready_generation != Some(generation) && ready_text.as_deref().is_some_and(has) {
            *ready_generation = Some(generation);
        }
        let mut at = 0;
        while at < all.len() {
            let waiter = &all[at];
            let is_found = waiter.generation == generation && has(&waiter.text);
            if is_found || waiter.done.is_closed() {
                let _ = all.swap_remove(at).done.send(());
            } else {
                at += 1;
            }
        }
    }

    /// Returns `false` while another service is in the middle of writing a long line to the same
    /// file.
    pub(in crate::record) fn may_write(&self) -> bool {
        self.sinks.iter().all(|sink| match sink {
            Sink::File(handle, _) => handle.log.is_free_for(self.token),
            Sink::Journal | Sink::Console(_) | Sink::Raw(_) => true,
        })
    }

    /// Notes that a long line has begun (`open`) or ended, so that other writers of the file wait
    /// for it.
    pub(in crate::record) fn set_line_open(&self, open: bool) {
        for sink in &self.sinks {
            if let Sink::File(handle, _) = sink
                && !handle.is_detached()
            {
                handle.log.set_line_open(self.token, open);
            }
        }
    }
}

/// Output of one generation on its way to the sinks: whole lines, or a piece of a long line.
///
/// The bytes are marked as consumed when the last sink drops the batch. If the daemon dies before
/// that, the next one reads them again.
#[derive(Debug)]
pub(in crate::record) struct Batch {
    pub(in crate::record) source: Arc<Source>,
    /// The lines with their newlines. A piece of a long line has none.
    pub(in crate::record) bytes: Vec<u8>,
    /// How many bytes of the first line were passed on in earlier pieces.
    pub(in crate::record) offset: u64,
    /// The number of lines that end in this batch.
    pub(in crate::record) lines: u64,
    /// The number of the first line.
    pub(in crate::record) seq: u64,
    /// The number of the next line after this batch and any dropped lines that follow it.
    pub(in crate::record) next_seq: u64,
    /// When the lines were read.
    pub(in crate::record) at: u64,
    pub(in crate::record) origin: OutputOrigin,
    /// The segment position after the batch. It is 0 if the batch is not from the pipe, or is only
    /// a piece. A long line is consumed when it ends, so the next daemon reads all of it again
    /// if this one dies earlier.
    pub(in crate::record) position: u64,
    /// Whether the batch is woodward's own report of lost lines.
    pub(in crate::record) is_notice: bool,
    /// The number of lost lines that such a report mentions.
    pub(in crate::record) noted: u64,
    /// Whether the batch is a piece of a line whose end is not in sight, so that no sink should
    /// hold it back.
    pub(in crate::record) is_stalled: bool,
}

impl Batch {
    /// Returns the number of lines that are missing without a trace if this batch is not written.
    pub(in crate::record) fn lines_at_stake(&self) -> u64 {
        if self.is_notice { self.noted } else { self.lines }
    }

    /// Calls `each` with the number and text of every line, without the newline. Overlong lines are
    /// split.
    pub(in crate::record) fn for_each_line(&self, mut each: impl FnMut(u64, &[u8])) {
        split_lines(&self.bytes, self.seq, true, &mut each);
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        if self.position > 0 {
            // If the position cannot be stored, the only effect is that lines are repeated after a
            // daemon crash.
            let _ = self.source.reader.locked().pipe.consumed(self.position, self.next_seq);
            self.source.losses.end_batch(self.lines, self.position);
        }
        if self.noted > 0 {
            self.source.losses.note(self.noted);
        }
        self.source.backpressure.end_batch(self.bytes.len());
    }
}

/// The maximum length of a line in bytes. A longer line is split, and the pieces are marked.
pub(in crate::record) const MAX_LINE: usize = 16 << 10;
/// The suffix of a piece of a long line that continues in the next piece.
pub(in crate::record) const CONTINUATION_MARK: &str = " [woodward: line continues]";

/// Calls `each` with every line of `bytes`, without its newline. The pieces of a long line share
/// one number. If `pieces` is set, a last line without a newline is marked as continuing.
pub(in crate::record) fn split_lines(
    bytes: &[u8],
    first: u64,
    pieces: bool,
    each: &mut impl FnMut(u64, &[u8]),
) {
    let mut rest = bytes;
    let mut seq = first;
    while !rest.is_empty() {
        let end = memchr::memchr(b'\n', rest).unwrap_or(rest.len());
        let mut line = &rest[..end];
        while line.len() > MAX_LINE + CONTINUATION_MARK.len() {
            each(seq, &[&line[..MAX_LINE], CONTINUATION_MARK.as_bytes()].concat());
            line = &line[MAX_LINE..];
        }
        if pieces && end == rest.len() {
            each(seq, &[line, CONTINUATION_MARK.as_bytes()].concat());
        } else {
            each(seq, line);
        }
        seq += 1;
        rest = rest.get(end + 1..).unwrap_or_default();
    }
}
