//! Bytes of one child into lines: the logger's side of a stream.
//!
//! Work per line is done only when somebody wants single lines: a follower, the journal, the console. The ring needs the
//! tail of a batch, a file the batch as it is. That is what makes a flood cheap.
//!
//! A line is lost for one of four reasons: rate limit, a sink that is too slow, no room for the segment, no room for it
//! while the keeper read instead of us. Each is counted at
//! once and said in the stream itself, at most once a second.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::broadcast;
use woodward_engine::Time;

use super::rate::Bucket;
use super::sinks::Sinks;
use super::stream::{Batch, GOES_ON, MAX_LINE, Source, Turn, each_line};
use super::{Line, lock, log_file};
use crate::os::clock;
use crate::os::pipe::LogPipe;
use crate::plan::RateLimit;

/// How long a child may be held back because a sink is full, before its lines are dropped. It is held back only when its
/// segment has filled up too.
const TIMEOUT: Duration = Duration::from_millis(100);
/// Bytes of a line without an end that stay in the segment, so that the next daemon can go on with it.
const MAX_UNFINISHED: u64 = 1 << 20;
/// How long losses are gathered before they are said.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// What the logger keeps of one child.
pub(super) struct LineSplitter {
    pub(super) source: Arc<Source>,
    sinks: Arc<Sinks>,
    followers: broadcast::Sender<Arc<Line>>,
    bucket: Option<Box<Bucket>>,
    turn: Turn,
    /// Number of the next line.
    seq: u64,
    /// The line that has no newline yet.
    unfinished: Vec<u8>,
    /// Of a long line: what has become of the pieces before it.
    long: Option<Long>,
    /// A long line has ended: others may have waited for it.
    line_ended: bool,
    /// Position after the last byte taken.
    position: u64,
    missed: Missed,
    /// When they have to be said.
    say_at: Option<Time>,
    flow: Flow,
}

/// Pieces of a line that is longer than [`MAX_LINE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Long {
    /// So many bytes were passed on.
    Passed(u64),
    /// The line does not count any more, by its rate limit.
    Dropped,
}

/// Whether lines are passed on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flow {
    /// As they come.
    Free,
    /// A sink is full: they stay in the segment until then.
    Waiting(Time),
    /// It has been full for too long: they are dropped until it has room.
    Dropping,
}

/// Lines lost and not yet said.
#[derive(Clone, Copy, Debug, Default)]
struct Missed {
    rate: u64,
    slow: u64,
    room: u64,
    /// Bytes.
    away: u64,
}

/// What became of one look.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Look {
    /// Nothing was there.
    Nothing,
    /// Something was, and there may be more.
    Something,
    /// It has to wait for room; see [`LineSplitter::due`].
    Later,
}

impl LineSplitter {
    pub(super) fn new(
        source: Arc<Source>,
        sinks: Arc<Sinks>,
        followers: broadcast::Sender<Arc<Line>>,
        rate: Option<RateLimit>,
    ) -> LineSplitter {
        // Lines are numbered through the deaths of daemons.
        let seq = lock(&source.intake).pipe.first_line();
        let bucket = rate.map(|limit| Box::new(Bucket::new(limit, clock::now())));
        LineSplitter {
            source,
            sinks,
            followers,
            bucket,
            turn: Turn::default(),
            seq,
            unfinished: Vec::new(),
            long: None,
            line_ended: false,
            position: 0,
            missed: Missed::default(),
            say_at: None,
            flow: Flow::Free,
        }
    }

    /// Moves what the child has written one piece further: into the segment, into lines, to the sinks.
    pub(super) fn look(&mut self) -> Look {
        let source = self.source.clone();
        let mut intake = lock(&source.intake);
        let moved = match intake.pipe.pump() {
            Ok(moved) if moved > 0 || !intake.pipe.is_full().unwrap_or(false) => moved,
            _ => {
                let generation = intake.last_turn().generation;
                self.make_room(&mut intake.pipe, generation)
            }
        };
        if intake.turn() != self.turn {
            let turn = intake.turn();
            drop(intake);
            self.hand_over_to(turn);
            return Look::Something;
        }
        if self.has_to_wait() {
            return if moved > 0 { Look::Something } else { Look::Later };
        }
        let mut bytes = std::mem::take(&mut self.unfinished);
        let mut before = bytes.len();
        let piece = intake.read(&mut bytes);
        drop(intake);
        let Some(piece) = piece.ok().filter(|piece| piece.len > 0 || !piece.marks.is_empty()) else {
            self.unfinished = bytes;
            return if moved > 0 { Look::Something } else { Look::Nothing };
        };
        let start = piece.position - piece.len as u64;
        let mut done = 0;
        for (place, turn) in &piece.marks {
            let rest = bytes.split_off(before + place - done);
            self.take(bytes, start + *place as u64);
            self.hand_over_to(*turn);
            (bytes, done, before) = (rest, *place, 0);
        }
        self.take(bytes, piece.position);
        lock(&source.intake).pending = !self.unfinished.is_empty() || self.say_at.is_some();
        Look::Something
    }

    /// Asks what the keeper had to throw away.
    pub(super) fn look_for_missed(&mut self) {
        let bytes = lock(&self.source.intake).pipe.take_missed();
        if bytes > 0 {
            // How many lines that were nobody knows.
            self.missed.away += bytes;
            self.source.count_dropped(1);
            self.say_soon();
        }
    }

    /// When it has to be looked at again at the latest.
    pub(super) fn due(&self) -> Option<Time> {
        match self.flow {
            Flow::Waiting(until) => Some(self.say_at.map_or(until, |say| say.min(until))),
            Flow::Free | Flow::Dropping => self.say_at,
        }
    }

    /// Whether lines stay in the segment because a sink is full, not because of another's long line.
    pub(super) fn needs_room(&self) -> bool {
        matches!(self.flow, Flow::Waiting(_)) && self.source.may_write()
    }

    /// Whether a long line has ended since this was asked last.
    pub(super) fn take_line_ended(&mut self) -> bool {
        std::mem::take(&mut self.line_ended)
    }

    /// Says what was lost, if it is time.
    pub(super) fn say_if_due(&mut self, now: Time) {
        if self.say_at.is_some_and(|at| at <= now) {
            self.say_at = Some(now + REPORT_INTERVAL);
            self.say();
        }
    }

    fn has_to_wait(&mut self) -> bool {
        let patience = match self.sinks.have_room(&self.source.sinks) {
            false => Some(TIMEOUT),
            true if !self.source.may_write() => Some(log_file::WAIT),
            true => None,
        };
        self.flow = match (self.flow, patience) {
            (_, None) => Flow::Free,
            (Flow::Free, Some(patience)) => Flow::Waiting(clock::now() + patience),
            (Flow::Waiting(until), _) if clock::now() < until => Flow::Waiting(until),
            (Flow::Waiting(_) | Flow::Dropping, _) => Flow::Dropping,
        };
        matches!(self.flow, Flow::Waiting(_))
    }

    /// Says in the stream what was lost; later, if that would be lost too.
    pub(super) fn say(&mut self) {
        // Not in the middle of a line.
        if self.say_at.is_none() || self.long.is_some() || !self.sinks.have_room(&self.source.sinks) {
            return;
        }
        self.say_at = None;
        let missed = std::mem::take(&mut self.missed);
        if missed.away > 0 {
            let text = format!(
                "woodward: {} bytes dropped: no room for them while the daemon was down\n",
                missed.away
            );
            self.pass(text.into_bytes(), 1, 0);
        }
        for (lines, why) in [
            (missed.rate, " by log_rate_limit"),
            (missed.slow, ": the log destination is too slow"),
            (missed.room, ": no room for them in the run directory"),
        ] {
            if lines > 0 {
                let some = if lines == 1 { "line" } else { "lines" };
                self.pass(format!("woodward: {lines} {some} dropped{why}\n").into_bytes(), 1, 0);
            }
        }
    }

    /// The segment is full or the run directory is: what was read counts as dealt with, and if that is not enough,
    /// what stands in the FIFO is thrown away, `generation` has written it. Bytes moved.
    fn make_room(&mut self, pipe: &mut LogPipe, generation: u64) -> usize {
        let read = pipe.position().saturating_sub(self.unfinished.len() as u64);
        let _ = pipe.consumed(read, self.seq);
        if let Ok(moved) = pipe.pump()
            && (moved > 0 || !pipe.is_full().unwrap_or(false))
        {
            return moved;
        }
        // There is still something to be read first.
        if pipe.unread().unwrap_or(0) > 0 {
            return 0;
        }
        // Who waits for a line to call the service ready gets it all the same.
        let thrown =
            pipe.discard_seen(|bytes| self.source.tell_waiters(generation, bytes)).unwrap_or_default();
        if thrown.bytes > 0 {
            self.miss(|missed| &mut missed.room, thrown.lines.max(1));
        }
        usize::try_from(thrown.bytes).unwrap_or(usize::MAX)
    }

    /// What still comes is somebody else's.
    fn hand_over_to(&mut self, turn: Turn) {
        self.close();
        self.say();
        self.turn = turn;
    }

    /// Takes bytes of one generation; `position` is the one after the last of them.
    fn take(&mut self, mut bytes: Vec<u8>, position: u64) {
        self.position = position;
        match memchr::memrchr(b'\n', &bytes) {
            Some(last) => {
                self.unfinished = bytes.split_off(last + 1);
                self.pass_limited(bytes, position - self.unfinished.len() as u64);
            }
            None => self.unfinished = bytes,
        }
        if self.unfinished.len() > MAX_LINE + GOES_ON.len() {
            // Something is left, so that there is more to come when the line ends.
            let pieces = (self.unfinished.len() - 1) / MAX_LINE * MAX_LINE;
            let rest = self.unfinished.split_off(pieces);
            let bytes = std::mem::replace(&mut self.unfinished, rest);
            let held = matches!(self.long, Some(Long::Passed(passed)) if passed > MAX_UNFINISHED);
            self.pass_limited(bytes, if held { position - self.unfinished.len() as u64 } else { 0 });
        }
        self.source.tell_waiters(self.turn.generation, &self.unfinished);
        let mut ring = lock(&self.source.ring);
        ring.read_at(clock::lasting());
        ring.set_open(self.seq, clock::wall(), self.turn.generation, &self.unfinished);
    }

    /// Nothing more will come of the unfinished line.
    fn close(&mut self) {
        if self.unfinished.is_empty() {
            return;
        }
        let mut bytes = std::mem::take(&mut self.unfinished);
        bytes.push(b'\n');
        self.pass_limited(bytes, self.position);
        lock(&self.source.ring).set_open(0, 0, 0, &[]);
    }

    /// Whole lines that count for the rate limit, or a piece of one.
    fn pass_limited(&mut self, mut bytes: Vec<u8>, position: u64) {
        self.source.tell_waiters(self.turn.generation, &bytes);
        let piece = !bytes.ends_with(b"\n");
        let long = self.long.take();
        if long == Some(Long::Dropped) {
            let end = memchr::memchr(b'\n', &bytes).map_or(bytes.len(), |newline| newline + 1);
            bytes.drain(..end);
            if piece {
                self.long = long;
                return;
            }
        }
        let mut lines = memchr::memchr_iter(b'\n', &bytes).count();
        let mut dropped = 0;
        if let Some(bucket) = &mut self.bucket {
            // A line counts when it begins.
            let begun = usize::from(matches!(long, Some(Long::Passed(_))));
            let wanted = lines + usize::from(piece) - begun;
            let given = bucket.take(wanted, clock::now());
            if piece && given < wanted {
                self.long = Some(Long::Dropped);
                self.miss(|missed| &mut missed.rate, 1);
                return self.pass_before(Vec::new(), 0, 0, 1, 0);
            }
            let given = given + begun;
            if given < lines {
                let end = match given {
                    0 => 0,
                    n => memchr::memchr_iter(b'\n', &bytes).nth(n - 1).map_or(0, |newline| newline + 1),
                };
                bytes.truncate(end);
                dropped = (lines - given) as u64;
                self.miss(|missed| &mut missed.rate, dropped);
                lines = given;
            }
        }
        let offset = if let Some(Long::Passed(offset)) = long { offset } else { 0 };
        if piece {
            self.long = Some(Long::Passed(offset + bytes.len() as u64));
        }
        if piece || long.is_some() {
            self.source.set_line(piece);
            self.line_ended = !piece;
        }
        self.pass_before(bytes, offset, lines as u64, dropped, position);
    }

    /// Whole lines to everybody who wants them.
    fn pass(&mut self, bytes: Vec<u8>, lines: u64, position: u64) {
        self.pass_before(bytes, 0, lines, 0, position);
    }

    /// As [`LineSplitter::pass`]; so many lines after them were dropped, which leaves a gap in the numbers.
    fn pass_before(&mut self, bytes: Vec<u8>, offset: u64, lines: u64, dropped: u64, position: u64) {
        let (at, seq, turn) = (clock::wall(), self.seq, self.turn);
        let next = seq + lines + dropped;
        self.seq = next;
        let source = self.source.clone();
        let _ = source.first_line.compare_exchange(0, at, Ordering::Relaxed, Ordering::Relaxed);
        let batch = Batch { source, bytes, offset, lines, seq, next, at, turn, position };
        {
            let mut ring = lock(&self.source.ring);
            ring.read_at(clock::lasting());
            let worth = ring.worth(&batch.bytes);
            let skipped = lines - memchr::memchr_iter(b'\n', worth).count() as u64;
            each_line(worth, seq + skipped, true, &mut |seq, text| ring.push(seq, at, turn.generation, text));
        }
        if self.followers.receiver_count() > 0 {
            batch.each(|seq, text| {
                let text = String::from_utf8_lossy(text).into_owned();
                let path = self.source.path.to_string();
                let stream = self.source.stream();
                let line = Line { seq, at, path, generation: turn.generation, text, stream };
                // Nobody follows any more: nobody misses it.
                let _ = self.followers.send(Arc::new(line));
            });
        }
        let lost = self.sinks.pass(batch);
        if lost > 0 {
            self.miss(|missed| &mut missed.slow, lost);
        }
    }

    fn miss(&mut self, which: impl FnOnce(&mut Missed) -> &mut u64, lines: u64) {
        *which(&mut self.missed) += lines;
        self.source.count_dropped(lines);
        self.say_soon();
    }

    fn say_soon(&mut self) {
        self.say_at.get_or_insert_with(|| clock::now() + REPORT_INTERVAL);
    }
}
