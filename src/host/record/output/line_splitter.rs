//! Splits the output of one child into lines. This is the logger's side of a stream.
//!
//! Individual lines are processed only if a follower, the journal or the console needs them. The
//! ring needs only the tail of a batch, and a file takes the batch as it is. That keeps a flood of
//! output cheap.
//!
//! A line that stays unfinished, such as a prompt, is shown to the sinks as far as it goes, and
//! they later get only the rest. The ring and the followers always get the whole line. A line of
//! JSON is not shown early, because its readers cannot use a piece.
//!
//! A line can be lost for four reasons:
//!
//! * it exceeds the rate limit;
//! * a sink is too slow;
//! * there is no space for the segment;
//! * there was no space while the keeper was draining the pipe.
//!
//! Unless a service has `log_overflow = "drop"`, it first waits for a slow sink and for the next
//! daemon (`backpressure`).
//!
//! Each loss is counted immediately, and reported in the stream itself at most once a second. Only
//! the rate limit drops lines on purpose, so the other losses are a problem too, until they have
//! stopped.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::broadcast;
use woodward_engine::Time;
use woodward_model::plan::{Overflow, RateLimit};
use woodward_model::util::sync::Locked;

use super::line_seconds::LineSeconds;
use super::rate::TokenBucket;
use super::stream::{
    Batch, CONTINUATION_MARK, MAX_LINE, OutputOrigin, PipeReader, Source, split_lines,
};
use crate::os::clock;
use crate::record::Line;
use crate::record::destinations::sink_thread::Queue;
use crate::record::destinations::sinks::Sinks;
use crate::record::destinations::supervisord::strip_ansi;
use crate::record::events::kinds::EventKind;
use crate::record::files::log_file;

/// How long lines wait for a full sink before they are dropped. The child itself blocks only if its
/// segment fills up too.
const FULL_SINK_TIMEOUT: Duration = Duration::from_millis(100);
/// How many bytes of an unfinished line stay in the segment, so that the next daemon can continue
/// it.
const MAX_UNFINISHED: u64 = 1 << 20;
/// How long a line stays unfinished before the sinks get it as far as it goes.
const SHOW_DELAY: Duration = Duration::from_secs(if cfg!(test) { 60 } else { 1 });
/// The buffer of C's stdio has this size or a multiple of it.
const STDIO_BUFFER: usize = 4096;
/// How long losses are accumulated before they are reported.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How long no line must be lost before the problem is over.
const QUIET_TIME: Duration = Duration::from_secs(10);

/// The logger's state for one pipe of a child.
pub(in crate::record) struct LineSplitter {
    pub(in crate::record) source: Arc<Source>,
    sinks: Arc<Sinks>,
    followers: broadcast::Sender<Arc<Line>>,
    bucket: Option<Box<TokenBucket>>,
    origin: OutputOrigin,
    /// The number of the next line.
    seq: u64,
    seconds: LineSeconds,
    /// The line that has no newline yet.
    unfinished: Vec<u8>,
    /// How many bytes of that line the sinks have been shown.
    shown: usize,
    /// Whether that line has grown since, and when the new text is shown.
    unshown: Unshown,
    /// Whether the first pieces of the latest overlong line were JSON.
    is_long_json: bool,
    /// What happened to the earlier pieces of an overlong line, if one is in progress.
    long_line: Option<LongLine>,
    /// Whether a long line has just ended. Other services may be waiting to write to the same
    /// file.
    line_ended: bool,
    /// The segment position after the last byte processed.
    position: u64,
    losses: Losses,
    /// When the losses must be reported.
    report_at: Option<Time>,
    /// When the open problem about lost lines is over, unless more are lost.
    quiet_at: Option<Time>,
    flow: Flow,
}

/// The text of an unfinished line that the sinks have not been shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unshown {
    Nothing,
    /// The delay begins when the pipe is found empty, because the rest of the line may be in it.
    Growing,
    DueAt(Time),
}

/// The state of a line that is passed on in pieces, because it is longer than [`MAX_LINE`] or has
/// been shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LongLine {
    /// This many bytes have been passed on.
    Passed(u64),
    /// The rate limit has dropped the line, so the rest of it is discarded.
    Dropped,
}

/// Whether lines are currently passed on to the sinks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flow {
    /// Lines are passed on as they arrive.
    Free,
    /// The service waits for a sink that still accepts output. That is checked again at this time.
    Slowed(Time),
    /// A sink is full or busy, so lines stay in the segment until this deadline.
    Waiting(Time),
    /// The deadline has passed, so lines are dropped until the sink has space.
    Dropping,
}

/// The lines that were lost and not yet reported, by cause.
#[derive(Clone, Copy, Debug, Default)]
struct Losses {
    rate_limited: u64,
    slow_sink: u64,
    no_space: u64,
    /// The lines that the keeper discarded while no daemon was running.
    by_keeper: u64,
    /// The lines for which the previous daemon could not write a notice.
    inherited: u64,
}

/// Why lines are lost that should have been kept.
const SLOW_SINK: &str = "the log destination is too slow";
const NO_SPACE: &str = "no space left in the run directory";
const DAEMON_WAS_DOWN: &str = "the log buffer was full while the daemon was down";
const DAEMON_WAS_REPLACED: &str = "the daemon was replaced before the destination accepted them";

/// The result of [`LineSplitter::poll`].
#[derive(Clone, Copy, Debug)]
pub(in crate::record) enum PollResult {
    /// There was no new output.
    Idle,
    /// Some output was processed, and there may be more. The amount is a fraction of the pipe's
    /// capacity.
    Progress(f32),
    /// Output is waiting for a sink; see [`LineSplitter::next_deadline`].
    Blocked,
}

impl LineSplitter {
    pub(in crate::record) fn new(
        source: Arc<Source>,
        sinks: Arc<Sinks>,
        followers: broadcast::Sender<Arc<Line>>,
        rate: Option<RateLimit>,
        seconds: LineSeconds,
    ) -> LineSplitter {
        // Line numbers continue across daemon restarts.
        let seq = source.reader.locked().pipe.first_line();
        let bucket = rate.map(|limit| Box::new(TokenBucket::new(limit, clock::now())));
        LineSplitter {
            source,
            sinks,
            followers,
            bucket,
            origin: OutputOrigin::default(),
            seq,
            seconds,
            unfinished: Vec::new(),
            shown: 0,
            unshown: Unshown::Nothing,
            is_long_json: false,
            long_line: None,
            line_ended: false,
            position: 0,
            losses: Losses::default(),
            report_at: None,
            quiet_at: None,
            flow: Flow::Free,
        }
    }

    /// Moves one chunk of output along: from the pipe into the segment, and from there as lines to
    /// the sinks.
    pub(in crate::record) fn poll(&mut self) -> PollResult {
        let result = self.move_chunk();
        match (result, self.unshown) {
            (PollResult::Idle, Unshown::Growing) => {
                self.unshown = Unshown::DueAt(clock::now() + SHOW_DELAY)
            }
            (PollResult::Idle, Unshown::DueAt(at)) if at <= clock::now() => self.show_unfinished(),
            (PollResult::Blocked, Unshown::DueAt(_)) => self.unshown = Unshown::Growing,
            _ => {}
        }
        result
    }

    fn move_chunk(&mut self) -> PollResult {
        let source = self.source.clone();
        let mut reader = source.reader.locked();
        let is_held = self.is_held_back();
        if is_held && source.backpressure.is_full(self.sinks.is_crowded(&source)) {
            return self.wait_for_writes();
        }

        let Some(moved) = self.pump(&mut reader, is_held) else { return self.wait_for_writes() };
        let fill = reader.pipe.fill(moved);
        if reader.read_origin() != self.origin {
            let origin = reader.read_origin();
            drop(reader);
            self.switch_origin(origin);
            return PollResult::Progress(fill);
        }
        if self.has_to_wait() {
            return if moved > 0 { PollResult::Progress(fill) } else { PollResult::Blocked };
        }

        let mut bytes = std::mem::take(&mut self.unfinished);
        let mut before = bytes.len();
        let piece = reader.read(&mut bytes);
        let fill = fill.max(reader.pipe.fill(bytes.len() - before));
        drop(reader);
        let Some(piece) = piece.ok().filter(|piece| piece.len > 0 || !piece.marks.is_empty())
        else {
            self.unfinished = bytes;
            return if moved > 0 { PollResult::Progress(fill) } else { PollResult::Idle };
        };

        let start = piece.position - piece.len as u64;
        let mut done = 0;
        for (place, origin) in &piece.marks {
            let rest = bytes.split_off(before + place - done);
            self.process_bytes(bytes, start + *place as u64);
            self.switch_origin(*origin);
            bytes = rest;
            done = *place;
            before = 0;
        }
        self.process_bytes(bytes, piece.position);

        source.reader.locked().pending = !self.unfinished.is_empty() || self.report_at.is_some();
        PollResult::Progress(fill)
    }

    /// Returns whether the service waits until its earlier output has been written.
    fn is_held_back(&self) -> bool {
        let backpressure = &self.source.backpressure;
        match backpressure.overflow {
            _ if backpressure.is_lifted() => false,
            Overflow::Auto => {
                let mut queues = self.sinks.queues(&self.source);
                !queues.any(|queue| queue.is_stalled(backpressure.flush_within))
            }
            Overflow::Drop => false,
            Overflow::Wait => true,
        }
    }

    /// Leaves the pipe alone until a batch has been written, or until a sink counts as stalled.
    fn wait_for_writes(&mut self) -> PollResult {
        self.flow = match self.source.backpressure.overflow {
            Overflow::Wait => Flow::Free,
            Overflow::Auto | Overflow::Drop => {
                let silences = self.sinks.queues(&self.source).map(Queue::silence);
                self.slowed(silences.max().unwrap_or_default())
            }
        };
        PollResult::Blocked
    }

    /// Returns the state of a service whose sink has accepted nothing for `silence`.
    fn slowed(&self, silence: Duration) -> Flow {
        let left = self.source.backpressure.flush_within.saturating_sub(silence);
        Flow::Slowed(clock::now() + left.max(Duration::from_millis(1)))
    }

    /// Moves output from the FIFO into the segment, and returns the number of bytes taken from the
    /// FIFO. Returns `None` if there is no space until the earlier batches have been written.
    fn pump(&mut self, reader: &mut PipeReader, is_held: bool) -> Option<usize> {
        if reader.is_exhausted() || is_held && reader.pipe.unread().unwrap_or(0) > 0 {
            return Some(0);
        }

        match reader.pump() {
            Ok(moved) if moved > 0 || !reader.pipe.is_full().unwrap_or(false) => Some(moved),
            _ if is_held && self.source.backpressure.has_unwritten() => None,
            _ => Some(self.free_space(reader, is_held)),
        }
    }

    /// Passes on the remaining output of a removed service.
    pub(in crate::record) fn read_to_end(&mut self) {
        self.source.reader.locked().seal();
        self.source.backpressure.lift();
        while let PollResult::Progress(_) = self.poll() {}
        self.report_losses();
        self.seconds.remove();

        if self.quiet_at.take().is_some() {
            self.record(EventKind::OutputBack, "was removed, so no more of its output is dropped");
        }
    }

    /// Accounts for the output that the previous daemon has lost.
    pub(in crate::record) fn collect_inherited_losses(&mut self) {
        let lost = self.source.losses.take_inherited();
        if lost > 0 {
            self.open_problem(&format!("up to {lost} were queued, and {DAEMON_WAS_REPLACED}"));
        }

        self.losses.inherited = self.source.losses.unnoted();
        if self.losses.inherited > 0 {
            self.schedule_report();
        }
    }

    /// Accounts for the output that the keeper had to discard.
    pub(in crate::record) fn collect_keeper_losses(&mut self) {
        let mut lines = 0;
        self.source.reader.locked().pipe.take_discarded(|discarded| {
            // The lines on both sides of the gap are joined, so one more is missing.
            lines = u64::from(discarded.newlines) + 1;
            self.source.losses.count(lines);
        });

        if lines > 0 {
            self.losses.by_keeper += lines;
            self.open_problem(DAEMON_WAS_DOWN);
            self.schedule_report();
        }
    }

    /// Returns the time by which this splitter must be polled again.
    pub(in crate::record) fn next_deadline(&self) -> Option<Time> {
        let until = match self.flow {
            Flow::Slowed(until) | Flow::Waiting(until) => Some(until),
            Flow::Free | Flow::Dropping => None,
        };
        let show_at = if let Unshown::DueAt(at) = self.unshown { Some(at) } else { None };

        [until, show_at, self.report_at, self.quiet_at].into_iter().flatten().min()
    }

    /// Returns whether lines are waiting for a full sink, as opposed to another service's long
    /// line.
    pub(in crate::record) fn waits_for_sink(&self) -> bool {
        matches!(self.flow, Flow::Slowed(_) | Flow::Waiting(_)) && self.source.may_write()
    }

    /// Returns whether a long line has ended since the last call.
    pub(in crate::record) fn take_line_ended(&mut self) -> bool {
        std::mem::take(&mut self.line_ended)
    }

    /// Reports the losses if the report is due.
    pub(in crate::record) fn report_losses_if_due(&mut self, now: Time) {
        if self.report_at.is_some_and(|at| at <= now) {
            self.report_at = Some(now + REPORT_INTERVAL);
            self.report_losses();
        }

        if self.quiet_at.take_if(|at| *at <= now).is_some() {
            let dropped = self.source.losses.dropped();
            self.record(
                EventKind::OutputBack,
                &format!("loses no more output; dropped lines so far: {dropped}"),
            );
        }
    }

    /// Notes a loss that was not intended, and records the first one of a series.
    fn open_problem(&mut self, why: &str) {
        let is_first = self.quiet_at.is_none();
        self.quiet_at = Some(clock::now() + QUIET_TIME);
        if is_first {
            self.record(EventKind::OutputLost, &format!("loses lines of its output: {why}"));
        }
    }

    fn record(&self, kind: EventKind, what: &str) {
        let Source { path, name, .. } = &*self.source;
        let subject = format!("{} of {path}", name.map_or("output", |name| name.as_str()));

        self.sinks.callback.note_about(subject, path, kind, format!("{path} {what}"));
    }

    fn has_to_wait(&mut self) -> bool {
        let backpressure = &self.source.backpressure;
        if backpressure.is_lifted() {
            return false;
        }

        let mut has_full_sink = false;
        let mut awaited_silence = None;
        for queue in self.sinks.queues(&self.source) {
            match backpressure.overflow {
                Overflow::Wait => {}
                _ if queue.has_space() => {}
                Overflow::Auto if !queue.is_stalled(backpressure.flush_within) => {
                    awaited_silence = awaited_silence.max(Some(queue.silence()));
                }
                Overflow::Auto | Overflow::Drop => has_full_sink = true,
            }
        }
        if let Some(silence) = awaited_silence {
            self.flow = self.slowed(silence);
            return true;
        }

        let timeout = if has_full_sink {
            Some(FULL_SINK_TIMEOUT)
        } else if !self.source.may_write() {
            Some(log_file::LONG_LINE_TIMEOUT)
        } else {
            None
        };
        self.flow = match (self.flow, timeout) {
            (_, None) => Flow::Free,
            (Flow::Free | Flow::Slowed(_), Some(timeout)) => Flow::Waiting(clock::now() + timeout),
            (Flow::Waiting(until), _) if clock::now() < until => Flow::Waiting(until),
            (Flow::Waiting(_) | Flow::Dropping, _) => Flow::Dropping,
        };
        matches!(self.flow, Flow::Waiting(_))
    }

    /// Writes a notice about lost lines into the stream. It is postponed if the notice would be
    /// lost too.
    pub(in crate::record) fn report_losses(&mut self) {
        // Do not interrupt a long line.
        if self.report_at.is_none()
            || self.long_line.is_some()
            || !self.sinks.queues(&self.source).all(Queue::has_space)
        {
            return;
        }
        self.report_at = None;
        let losses = std::mem::take(&mut self.losses);
        for (lines, why) in [
            (losses.inherited, " by the previous daemon".to_owned()),
            (losses.by_keeper, format!(": {DAEMON_WAS_DOWN}")),
            (losses.rate_limited, " by log_rate_limit".to_owned()),
            (losses.slow_sink, format!(": {SLOW_SINK}")),
            (losses.no_space, format!(": {NO_SPACE}")),
        ] {
            if lines > 0 {
                let some = if lines == 1 { "line" } else { "lines" };
                self.emit_notice(format!("woodward: {lines} {some} dropped{why}\n"), lines);
            }
        }
    }

    /// Frees space when the segment or the run directory is full, and returns the number of bytes
    /// taken from the FIFO.
    ///
    /// First, everything that was read is marked as consumed. If that is not enough, the contents
    /// of the FIFO are discarded.
    fn free_space(&mut self, reader: &mut PipeReader, is_held: bool) -> usize {
        // The unfinished line is in memory too. Giving up its copy lets the segment be truncated.
        let kept = if is_held { 0 } else { self.unfinished.len() as u64 };
        let read = reader.pipe.position().saturating_sub(kept);
        self.source.losses.release(read);
        let _ = reader.pipe.consumed(read, self.seq);
        if let Ok(moved) = reader.pump()
            && (moved > 0 || !reader.pipe.is_full().unwrap_or(false))
        {
            return moved;
        }

        let generation = reader.write_origin().generation;
        let pipe = &mut reader.pipe;
        // Read the rest of the segment before discarding anything.
        if pipe.unread().unwrap_or(0) > 0 {
            return 0;
        }
        // A `ready.log` probe must still see its line, even though the line is discarded.
        let discarded = pipe
            .discard_with(|bytes| self.source.notify_waiters(generation, bytes))
            .unwrap_or_default();
        if discarded.bytes > 0 {
            self.count_loss(|losses| &mut losses.no_space, discarded.lines.max(1));
            self.open_problem(NO_SPACE);
        }

        let bytes = usize::try_from(discarded.bytes).unwrap_or(usize::MAX);
        reader.use_allowance(bytes);
        bytes
    }

    /// Finishes the current generation's output and attributes further output to `origin`.
    fn switch_origin(&mut self, origin: OutputOrigin) {
        self.finish_line();
        self.report_losses();
        self.origin = origin;
    }

    /// Processes bytes of one generation. `position` is the segment position after them.
    fn process_bytes(&mut self, mut bytes: Vec<u8>, position: u64) {
        let added = position.saturating_sub(self.position);
        self.position = position;
        match memchr::memrchr(b'\n', &bytes) {
            Some(last) => {
                self.unfinished = bytes.split_off(last + 1);
                // A program whose buffer has run full in the middle of a line is still writing
                // whole lines.
                let is_whole =
                    self.unfinished.is_empty() || added.is_multiple_of(STDIO_BUFFER as u64);
                self.unshown = if is_whole { Unshown::Nothing } else { Unshown::Growing };
                self.emit_rate_limited(bytes, position - self.unfinished.len() as u64);
            }
            None => {
                self.unfinished = bytes;
                if self.unshown == Unshown::Nothing && !self.unfinished.is_empty() {
                    self.unshown = Unshown::Growing;
                }
            }
        }
        if self.unfinished.len() > MAX_LINE + CONTINUATION_MARK.len() {
            self.is_long_json = self.is_in_json();
            // Hold back at least one byte, so that the last piece of the line is not empty.
            let pieces = (self.unfinished.len() - 1) / MAX_LINE * MAX_LINE;
            let rest = self.unfinished.split_off(pieces);
            let bytes = std::mem::replace(&mut self.unfinished, rest);
            let is_too_long_to_keep =
                matches!(self.long_line, Some(LongLine::Passed(passed)) if passed > MAX_UNFINISHED);
            let consumed =
                if is_too_long_to_keep { position - self.unfinished.len() as u64 } else { 0 };
            self.emit_rate_limited(bytes, consumed);
        }
        self.source.notify_waiters(self.origin.generation, &self.unfinished);
        let mut ring = self.source.ring.locked();
        ring.set_read_time(clock::boottime());
        ring.set_unfinished(self.seq, clock::wall(), self.origin.generation, &self.unfinished);
    }

    /// Returns whether the unfinished line begins like a record in JSON.
    fn is_in_json(&self) -> bool {
        if matches!(self.long_line, Some(LongLine::Passed(1..))) {
            return self.is_long_json;
        }
        // A progress indicator such as `[1/3]` or `[....` begins with a bracket too.
        let mut start = self.unfinished.iter().filter(|byte| !byte.is_ascii_whitespace());
        matches!((start.next(), start.next()), (Some(b'{' | b'['), None | Some(b'"' | b'{')))
    }

    /// Passes the new text of the unfinished line to the sinks. Other writers of the same file do
    /// not wait for the end of such a line.
    fn show_unfinished(&mut self) {
        self.unshown = Unshown::Nothing;
        if self.is_in_json() {
            return;
        }

        // A line counts against the rate limit when it begins.
        if self.long_line.is_none()
            && self.bucket.as_mut().is_none_or(|it| it.take(1, clock::now()) == 1)
        {
            self.long_line = Some(LongLine::Passed(0));
        }
        let Some(LongLine::Passed(offset)) = self.long_line else { return };

        let mut text = self.unfinished.clone();
        if self.strips_ansi() {
            // The last byte may begin an escape sequence.
            text = strip_ansi(text.strip_suffix(b"\x1b").unwrap_or(&text));
        }
        let length = text.len();
        if length > self.shown {
            let mut batch = self.next_batch(text, offset, 0, 0, 0);
            batch.is_stalled = true;
            self.send_to_sinks(batch);
            self.shown = length;
        }
    }

    fn strips_ansi(&self) -> bool {
        self.source.program.as_ref().is_some_and(|program| program.strips_ansi)
    }

    /// Terminates the unfinished line and passes it on.
    fn finish_line(&mut self) {
        self.unshown = Unshown::Nothing;
        if self.unfinished.is_empty() {
            return;
        }
        let mut bytes = std::mem::take(&mut self.unfinished);
        bytes.push(b'\n');
        self.emit_rate_limited(bytes, self.position);
        self.source.ring.locked().set_unfinished(0, 0, 0, &[]);
    }

    /// Applies the rate limit to whole lines, or to a piece of a long line, and passes on what
    /// remains.
    fn emit_rate_limited(&mut self, mut bytes: Vec<u8>, position: u64) {
        self.source.notify_waiters(self.origin.generation, &bytes);
        let piece = !bytes.ends_with(b"\n");
        let long = self.long_line.take();

        if long == Some(LongLine::Dropped) {
            let end = memchr::memchr(b'\n', &bytes).map_or(bytes.len(), |newline| newline + 1);
            bytes.drain(..end);
            if piece {
                self.long_line = long;
                return;
            }
        }

        let mut lines = memchr::memchr_iter(b'\n', &bytes).count();
        let mut dropped = 0;
        if let Some(bucket) = &mut self.bucket {
            // A line counts against the limit when it begins.
            let begun = usize::from(matches!(long, Some(LongLine::Passed(_))));
            let wanted = lines + usize::from(piece) - begun;
            let given = bucket.take(wanted, clock::now());
            if piece && given < wanted {
                self.long_line = Some(LongLine::Dropped);
                self.count_loss(|losses| &mut losses.rate_limited, 1);
                return self.emit_batch(Vec::new(), 0, 0, 1, 0);
            }

            let given = given + begun;
            if given < lines {
                let end = match given {
                    0 => 0,
                    n => memchr::memchr_iter(b'\n', &bytes)
                        .nth(n - 1)
                        .map_or(0, |newline| newline + 1),
                };
                bytes.truncate(end);
                dropped = (lines - given) as u64;
                self.count_loss(|losses| &mut losses.rate_limited, dropped);
                lines = given;
            }
        }

        let offset = if let Some(LongLine::Passed(offset)) = long { offset } else { 0 };
        if piece {
            self.long_line = Some(LongLine::Passed(offset + bytes.len() as u64));
        }
        if piece || long.is_some() {
            self.source.set_line_open(piece);
            self.line_ended = !piece;
        }
        self.emit_batch(bytes, offset, lines as u64, dropped, position);
    }

    /// Passes on one line of woodward's own, which mentions `lost` lines.
    fn emit_notice(&mut self, line: String, lost: u64) {
        let mut batch = self.next_batch(line.into_bytes(), 0, 1, 0, 0);
        batch.is_notice = true;
        batch.noted = lost;
        self.send(batch);
    }

    /// Passes on output of the child. `dropped` lines follow the batch, which leaves a gap in the
    /// line numbers.
    fn emit_batch(&mut self, bytes: Vec<u8>, offset: u64, lines: u64, dropped: u64, position: u64) {
        // The pieces of a long line keep their length, by which the sinks join them.
        let bytes =
            if self.strips_ansi() && bytes.ends_with(b"\n") { strip_ansi(&bytes) } else { bytes };

        let batch = self.next_batch(bytes, offset, lines, dropped, position);
        self.send(batch);
    }

    /// Numbers the lines of a new batch.
    fn next_batch(
        &mut self,
        bytes: Vec<u8>,
        offset: u64,
        lines: u64,
        dropped: u64,
        position: u64,
    ) -> Batch {
        let at = clock::wall();
        let seq = self.seq;
        let origin = self.origin;
        let next_seq = seq + lines + dropped;
        self.seq = next_seq;
        let source = self.source.clone();
        let _ = source.first_line.compare_exchange(0, at, Ordering::Relaxed, Ordering::Relaxed);
        Batch {
            source,
            bytes,
            offset,
            lines,
            seq,
            next_seq,
            at,
            origin,
            position,
            is_notice: false,
            noted: 0,
            is_stalled: false,
        }
    }

    /// Passes a batch to the ring, the followers and the sinks.
    fn send(&mut self, batch: Batch) {
        let Batch { lines, seq, at, origin, .. } = batch;
        self.seconds.note(seq, at);
        {
            let mut ring = self.source.ring.locked();
            ring.set_read_time(clock::boottime());
            let tail = ring.fitting_tail(&batch.bytes);
            let skipped = lines - memchr::memchr_iter(b'\n', tail).count() as u64;
            split_lines(tail, seq + skipped, true, &mut |seq, text| {
                ring.push(seq, at, origin.generation, text)
            });
        }
        if self.followers.receiver_count() > 0 {
            batch.for_each_line(|seq, text| {
                let text = String::from_utf8_lossy(text).into_owned();
                let path = self.source.path.to_string();
                let stream = self.source.stream();
                let line = Line { seq, at, path, generation: origin.generation, text, stream };
                // A send error only means that the last follower has left.
                let _ = self.followers.send(Arc::new(line));
            });
        }
        self.send_to_sinks(batch);
    }

    /// Passes a batch to the sinks, without the bytes that they have been shown.
    fn send_to_sinks(&mut self, mut batch: Batch) {
        let skipped = self.shown.min(batch.bytes.len() - usize::from(batch.bytes.ends_with(b"\n")));
        self.shown = if batch.lines > 0 { 0 } else { self.shown - skipped };
        batch.bytes.drain(..skipped);
        batch.offset += skipped as u64;

        // Dropping the batch undoes this.
        self.source.backpressure.begin_batch(batch.bytes.len());
        if batch.position > 0 {
            self.source.losses.begin_batch(batch.lines);
        }
        if skipped > 0 && batch.bytes.is_empty() {
            return;
        }

        let batch = Arc::new(batch);
        if self.sinks.send_lines(&batch) {
            return;
        }

        // Dropping a refused batch consumes the lines before it, which are still in a queue.
        if batch.position > 0 {
            self.source.losses.release(batch.position);
        }
        // Losing a piece of a long line counts as one lost line.
        let lost = batch.lines.max(u64::from(!batch.bytes.is_empty()));
        if lost > 0 {
            self.count_loss(|losses| &mut losses.slow_sink, lost);
            self.open_problem(SLOW_SINK);
        }
    }

    fn count_loss(&mut self, which: impl FnOnce(&mut Losses) -> &mut u64, lines: u64) {
        *which(&mut self.losses) += lines;
        self.source.losses.count(lines);
        self.schedule_report();
    }

    fn schedule_report(&mut self) {
        self.report_at.get_or_insert_with(|| clock::now() + REPORT_INTERVAL);
    }
}
