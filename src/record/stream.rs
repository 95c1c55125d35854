//! The output of one child: a pipe, a bounded segment behind it, a bounded ring of lines, the sinks.
//!
//! Several threads meet here, and none waits for another longer than a copy takes: the daemon's thread marks where a
//! generation begins and ends, the logger's reads and cuts, the devices' say what is dealt with.
//!
//! A generation is a place in the bytes: when one begins or ends, the FIFO is pumped empty first, so everything before the mark
//! was written by the one before.

use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::oneshot;

use super::console::Out;
use super::device::Device;
use super::files;
use super::log_file::Share;
use super::logger::Logger;
use super::ring::{Read, Ring};
use super::{Line, lock};
use crate::os::pipe::LogPipe;
use crate::plan::{Probe, Stamp};

/// The output of one child. Cheap to clone; all clones are the same stream.
#[derive(Clone, Debug)]
pub struct Stream {
    /// `None`: not captured, and nothing is kept of it.
    pub(super) source: Option<Arc<Source>>,
    /// Standard error, if it is kept apart.
    pub(super) errors: Option<Arc<Source>>,
    pub(super) logger: Arc<Logger>,
}

/// Which of two streams that are kept apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Name {
    Output,
    Errors,
}

impl Name {
    pub(super) fn word(self) -> &'static str {
        match self {
            Name::Output => "stdout",
            Name::Errors => "stderr",
        }
    }

    /// The name of its pipe; no child can have it.
    pub(super) fn pipe(self, path: &str) -> String {
        format!("{path}+{}", self.word())
    }
}

impl Stream {
    /// What the child gets as standard output and error; `None`: not captured.
    pub fn writer(&self) -> Option<Arc<OwnedFd>> {
        self.source.as_ref().map(|source| source.writer())
    }

    /// What it gets as standard error, if that is kept apart.
    pub fn errors(&self) -> Option<Arc<OwnedFd>> {
        self.errors.as_ref().map(|errors| errors.writer())
    }

    /// Everything written so far was the last generation's; from now on it is this one's.
    pub fn begin(&self, generation: u64, incident: u64) {
        self.mark(|_| Turn { generation, incident, ended: false });
    }

    /// The generation has ended and nothing of it is left: what it wrote is read to the end, an unfinished line is
    /// closed. Best called between *emptied* and telling the engine, so that `why` has the last lines.
    pub fn end(&self) {
        self.mark(|turn| Turn { ended: true, ..turn });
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

    /// Lines dropped so far.
    pub fn dropped(&self) -> u64 {
        self.sources().map(|source| source.dropped.load(Ordering::Relaxed)).sum()
    }

    fn mark(&self, next: impl Fn(Turn) -> Turn) {
        for source in self.sources() {
            if lock(&source.intake).mark(&next) {
                self.logger.look_at(source.token);
            }
        }
    }

    /// Returns the log file and its `stamp` key, if the output goes to a file.
    pub(crate) fn file(&self) -> Option<(&Path, Stamp)> {
        match self.source.as_ref()?.sinks.first()? {
            Sink::File(share, _) => Some((&share.log.path, share.stamp)),
            Sink::Journal | Sink::Console(_) => None,
        }
    }

    pub(super) fn sources(&self) -> impl Iterator<Item = &Arc<Source>> {
        self.source.iter().chain(&self.errors)
    }
}

/// What the threads share of a child's output.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) path: Arc<str>,
    /// `None`: both streams in one.
    pub(super) name: Option<Name>,
    /// Its number with the logger.
    pub(super) token: u64,
    pub(super) intake: Mutex<Intake>,
    pub(super) ring: Mutex<Ring>,
    pub(super) waiters: Mutex<Waiters>,
    /// Lines dropped.
    pub(super) dropped: AtomicU64,
    /// When this daemon began to read the pipe, in milliseconds since 1970.
    #[cfg(feature = "full")]
    pub(super) opened: u64,
    /// When this daemon read the first line, or 0.
    pub(super) first_line: AtomicU64,
    /// All of them get every line.
    pub(super) sinks: Vec<Sink>,
}

/// Where lines go.
#[derive(Debug)]
pub(super) enum Sink {
    Journal,
    Console(Out),
    File(Arc<Share>, Arc<Device<files::Job>>),
}

/// Whose bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Turn {
    pub(super) generation: u64,
    pub(super) incident: u64,
    /// What still comes is of somebody it left behind.
    pub(super) ended: bool,
}

/// Bytes on their way from the child to the logger.
#[derive(Debug)]
pub(super) struct Intake {
    pub(super) pipe: LogPipe,
    /// Whose the next byte to be read is.
    turn: Turn,
    /// Positions at which that changes, in order.
    marks: VecDeque<(u64, Turn)>,
    /// The logger holds an unfinished line, or has losses to say.
    pub(super) pending: bool,
    /// The position at which the output of the current generation begins, or `i64::MIN` if there is no older output.
    began: i64,
    /// The generation that exited last, and the positions between which its output is.
    finished: (u64, i64, i64),
}

/// The last lines of a generation are taken from this many bytes.
const FINAL_BYTES: i64 = 4 << 10;

/// What [`Intake::read`] found.
#[derive(Debug)]
pub(super) struct Piece {
    /// Bytes added to the buffer.
    pub(super) len: usize,
    /// After so many of them it is somebody else's.
    pub(super) marks: Vec<(usize, Turn)>,
    /// Position after the last of them.
    pub(super) position: u64,
}

impl Intake {
    pub(super) fn new(pipe: LogPipe) -> Intake {
        // A child that an earlier daemon started goes on under its own generation.
        let [generation, incident] = pipe.last_writer();
        let turn = Turn { generation, incident, ended: false };
        let began = pipe.writer_start().unwrap_or(i64::MIN);
        // Unread bytes in front of its output are from an earlier generation, whose number is not stored.
        let (turn, marks) = match began {
            1.. => (Turn::default(), VecDeque::from([(began.cast_unsigned(), turn)])),
            _ => (turn, VecDeque::new()),
        };
        Intake { pipe, turn, marks, pending: false, began, finished: (0, 0, 0) }
    }

    /// From here on it is the next one's. Whether the logger has to do something about it now.
    fn mark(&mut self, next: impl FnOnce(Turn) -> Turn) -> bool {
        // When there is no room the rest gets the wrong generation; the logger makes room at once.
        while self.pipe.pump().is_ok_and(|moved| moved > 0) {}
        let unread = self.pipe.unread().unwrap_or(0);
        let next = next(self.last_turn());
        let end = (self.pipe.position() + unread).cast_signed();
        if next.ended {
            self.finished = (next.generation, self.began, end);
        } else if next.generation != self.last_turn().generation || self.last_turn().ended {
            self.began = end;
            let _ = self.pipe.set_writer_start(end.cast_unsigned());
        }
        // Without it the next daemon would not know whose lines they are; they would still be there.
        let _ = self.pipe.set_writer([next.generation, next.incident]);
        if unread == 0 && self.marks.is_empty() {
            self.turn = next;
        } else {
            self.marks.push_back((self.pipe.position() + unread, next));
        }
        unread > 0 || self.pending
    }

    /// Returns the end of the output of a generation that has just exited, beginning with a whole line if there is one.
    pub(super) fn final_bytes(&self, generation: u64) -> Vec<u8> {
        let (finished, from, to) = self.finished;
        if finished != generation || from == to {
            return Vec::new();
        }
        let mut bytes = self.pipe.bytes_between(from.max(to - FINAL_BYTES), to).unwrap_or_default();
        let is_cut =
            from < to - bytes.len() as i64 && (from != i64::MIN || bytes.len() as i64 == FINAL_BYTES);
        if is_cut {
            bytes.drain(..memchr::memchr(b'\n', &bytes).map_or(bytes.len(), |newline| newline + 1));
        }
        bytes
    }

    /// Fills `ring` with the last lines that an earlier daemon passed on. `times` has the number, time and generation of those
    /// lines if that daemon saved them. Any other line gets the time 0, which means unknown, and the last writer's generation. A line that is
    /// older than that writer gets generation 0, so that it cannot satisfy its `ready.log`.
    pub(super) fn restore(&self, ring: &mut Ring, times: &[(u64, u64, u64)]) -> io::Result<()> {
        let (bytes, _) = self.pipe.tail()?;
        let lines = memchr::memchr_iter(b'\n', &bytes).count() as u64;
        let first = self.pipe.first_line().saturating_sub(lines);
        let older = (bytes.len() as i64).saturating_add(self.began).clamp(0, bytes.len() as i64) as usize;
        let first_own = first + memchr::memchr_iter(b'\n', &bytes[..older]).count() as u64;
        each_line(&bytes, first, false, &mut |seq, text| {
            let saved = times.binary_search_by_key(&seq, |saved| saved.0).map(|at| times[at]);
            let writer = if seq < first_own { 0 } else { self.turn.generation };
            let (_, at, generation) = saved.unwrap_or((seq, 0, writer));
            ring.push(seq, at, generation, text);
        });
        Ok(())
    }

    /// Whose the next byte to be read is.
    pub(super) fn turn(&self) -> Turn {
        self.turn
    }

    /// Who writes now.
    pub(super) fn last_turn(&self) -> Turn {
        self.marks.back().map_or(self.turn, |(_, turn)| *turn)
    }

    /// Appends the next bytes to `buffer`.
    pub(super) fn read(&mut self, buffer: &mut Vec<u8>) -> io::Result<Piece> {
        let start = self.pipe.position();
        let len = self.pipe.read(buffer)?;
        let position = self.pipe.position();
        let mut marks = Vec::new();
        while let Some((place, turn)) = self.marks.front().copied().filter(|(place, _)| *place <= position) {
            marks.push(((place - start) as usize, turn));
            self.turn = turn;
            self.marks.pop_front();
        }
        Ok(Piece { len, marks, position })
    }
}

/// Who waits for a text. That of readiness is looked for from the beginning: when somebody waits for it, so much may have come
/// after it that it is in memory no more.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    all: Vec<Waiter>,
    /// What readiness needs.
    ready: Option<String>,
    /// The last generation that has written it.
    seen: Option<u64>,
}

/// Somebody who waits for a text.
#[derive(Debug)]
struct Waiter {
    generation: u64,
    text: String,
    done: oneshot::Sender<()>,
}

impl Source {
    pub(super) fn writer(&self) -> Arc<OwnedFd> {
        lock(&self.intake).pipe.writer()
    }

    /// `stdout` or `stderr`, where that is known.
    pub(super) fn stream(&self) -> Option<String> {
        self.name.map(|name| name.word().to_owned())
    }

    /// The last `n` lines that were read at that moment or later.
    pub(super) fn last(&self, n: usize, since: Read) -> Vec<(Read, Line)> {
        let mut lines = lock(&self.ring).last(n, since, &self.path);
        lines.iter_mut().for_each(|(_, line)| line.stream = self.stream());
        lines
    }

    /// What the plan says of readiness from now on.
    pub(super) fn set_ready(&self, ready: Option<&Probe>) {
        let text = if let Some(Probe::Log(text)) = ready { Some(text) } else { None };
        let mut waiters = lock(&self.waiters);
        if waiters.ready.as_ref() != text {
            (waiters.ready, waiters.seen) = (text.cloned(), None);
        }
    }

    async fn wait_for(&self, generation: u64, text: &str) {
        let (done, found) = oneshot::channel();
        {
            let mut waiters = lock(&self.waiters);
            if waiters.seen == Some(generation) && waiters.ready.as_deref() == Some(text) {
                return;
            }
            waiters.all.push(Waiter { generation, text: text.to_owned(), done });
        }
        if lock(&self.ring).contains(generation, text) {
            return;
        }
        if found.await.is_err() {
            // Nobody reads any more: it will never be there.
            std::future::pending().await
        }
    }

    /// Tells those who wait for something that stands in `bytes`; forgets those who have gone.
    pub(super) fn tell_waiters(&self, generation: u64, bytes: &[u8]) {
        let has = |text: &str| memchr::memmem::find(bytes, text.as_bytes()).is_some();
        let Waiters { all, ready, seen } = &mut *lock(&self.waiters);
        if *seen != Some(generation) && ready.as_deref().is_some_and(has) {
            *seen = Some(generation);
        }
        let mut at = 0;
        while at < all.len() {
            let waiter = &all[at];
            let here = waiter.generation == generation && has(&waiter.text);
            if here || waiter.done.is_closed() {
                let _ = all.swap_remove(at).done.send(());
            } else {
                at += 1;
            }
        }
    }

    /// Whether no long line of another service is on its way to the same file.
    pub(super) fn may_write(&self) -> bool {
        self.sinks.iter().all(|sink| match sink {
            Sink::File(share, _) => share.log.is_free_for(self.token),
            Sink::Journal | Sink::Console(_) => true,
        })
    }

    /// A line is on its way that has no end yet, or it has ended.
    pub(super) fn set_line(&self, open: bool) {
        for sink in &self.sinks {
            if let Sink::File(share, _) = sink {
                share.log.set_line(self.token, open);
            }
        }
    }

    /// Counts lines that nobody will see.
    pub(super) fn count_dropped(&self, lines: u64) {
        self.dropped.fetch_add(lines, Ordering::Relaxed);
    }
}

/// Lines of one generation on their way to the sinks: whole ones, or a piece of one that is long. What was read is consumed when the last of them has let go of it:
/// a daemon that dies before that reads it again.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) source: Arc<Source>,
    /// Each line with its newline; a piece has none.
    pub(super) bytes: Vec<u8>,
    /// Bytes of the first line that have come before, in pieces.
    pub(super) offset: u64,
    /// How many lines end here.
    pub(super) lines: u64,
    /// Number of the first.
    pub(super) seq: u64,
    /// Number of the first line after them that was passed on or dropped.
    pub(super) next: u64,
    /// When they were read.
    pub(super) at: u64,
    pub(super) turn: Turn,
    /// Position after the last of them; 0: they do not come from the pipe, or it is only a piece. A long line is consumed when
    /// it has ended: a daemon that dies before that reads all of it again.
    pub(super) position: u64,
}

impl Batch {
    /// Each line with its number, without its newline, cut where it is too long.
    pub(super) fn each(&self, mut each: impl FnMut(u64, &[u8])) {
        each_line(&self.bytes, self.seq, true, &mut each);
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        if self.position > 0 {
            // A cursor that cannot be written costs a repetition after the daemon's death, nothing now.
            let _ = lock(&self.source.intake).pipe.consumed(self.position, self.next);
        }
    }
}

/// Bytes of one line at most; a longer one becomes several, and says so.
pub(super) const MAX_LINE: usize = 16 << 10;
/// Ends a piece of a line that goes on in the next.
pub(super) const GOES_ON: &str = " [woodward: goes on]";

/// Each line of `bytes` without its newline, the pieces of a long one under one number. `pieces`: what has no newline goes on.
pub(super) fn each_line(bytes: &[u8], first: u64, pieces: bool, each: &mut impl FnMut(u64, &[u8])) {
    let mut rest = bytes;
    let mut seq = first;
    while !rest.is_empty() {
        let end = memchr::memchr(b'\n', rest).unwrap_or(rest.len());
        let mut line = &rest[..end];
        while line.len() > MAX_LINE + GOES_ON.len() {
            each(seq, &[&line[..MAX_LINE], GOES_ON.as_bytes()].concat());
            line = &line[MAX_LINE..];
        }
        match pieces && end == rest.len() {
            true => each(seq, &[line, GOES_ON.as_bytes()].concat()),
            false => each(seq, line),
        }
        seq += 1;
        rest = rest.get(end + 1..).unwrap_or_default();
    }
}
