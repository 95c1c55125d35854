//! Drains the log pipes while the daemon is down or hung, so that services do not block and output
//! is not lost.
//!
//! Each pipe has a *segment*: an overflow file that starts with a header of [`DATA`] bytes. Output
//! is always appended at the end of the file. When a segment holds [`SEGMENT`] bytes or cannot be
//! written, the keeper discards further output and counts it in the header. If the segment is marked
//! with [`WAITS`], the keeper leaves the output in the pipe instead, and the service blocks. With
//! [`WAITS_BRIEFLY`] as well, it does so only for as long as a new daemon should need.
//!
//! The keeper and the daemon both map a shared page, the [`Turn`], which records which of them
//! reads the pipes. The other one must not touch the pipes or the segments.
//!
//! An epoll registration makes every write to a pipe slower, even while no thread waits for it. So
//! while the daemon reads the pipes, the keeper unregisters those that it finds readable, until its
//! next check.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::sys::{self, Epoll};

/// The size of a segment's header in bytes, which is also the offset of its data.
pub const DATA: u64 = 64;
/// The maximum number of unconsumed bytes in a segment.
pub const SEGMENT: u64 = 4 << 20;
/// How long a new daemon has to reopen its predecessor's pipes, in nanoseconds.
const STALE_PIPE_TIMEOUT: u64 = 10_000_000_000;
/// The offset of the header field that holds the position of the first unconsumed byte.
pub const CONSUMED: u64 = 8;
/// The offset of the header field that counts what the keeper has discarded. See [`Discarded`].
pub const DISCARDED: u64 = 16;
/// The bit in the mode of a segment whose output must not be discarded. The header has no space for
/// a flag. Linux ignores the sticky bit of a file, and no file system sets it by default.
pub const WAITS: u32 = libc::S_ISVTX;
/// The bit in the mode of a segment that limits the wait of [`WAITS`]. A keeper that does not know
/// it waits without a limit, and loses nothing.
pub const WAITS_BRIEFLY: u32 = libc::S_IXUSR;

/// The output that the keeper has discarded. Both counts stop at their maximum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Discarded {
    /// The number of bytes, which is the lower half of the header field.
    pub bytes: u32,
    /// The number of newlines among them, which is the upper half. A keeper of 0.10 leaves it at 0.
    pub newlines: u32,
}

impl Discarded {
    /// Reads the counts from the header of a segment.
    pub fn read(segment: RawFd) -> Discarded {
        let word = read_word(segment, DISCARDED);
        Discarded { bytes: word as u32, newlines: (word >> 32) as u32 }
    }

    fn write(self, segment: RawFd) {
        let word = (u64::from(self.newlines) << 32) | u64::from(self.bytes);
        write_header_field(segment, DISCARDED, word);
    }
}

/// The state of the wait of the segments that are marked with [`WAITS_BRIEFLY`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum BriefWait {
    NotBegun,
    Until(u64),
    Over,
}

/// A shared memory page that records whether the keeper or the daemon reads the log pipes.
#[derive(Debug)]
pub struct Turn {
    word: *const AtomicU32,
}

// SAFETY: the pointer refers to one atomic word, which stays mapped while this value exists.
unsafe impl Send for Turn {}
// SAFETY: the same as for `Send`.
unsafe impl Sync for Turn {}

const KEEPER: u32 = 0;
const DAEMON: u32 = 1;

impl Turn {
    /// Maps the page that the keeper sent.
    pub fn map(page: &OwnedFd) -> io::Result<Turn> {
        let protection = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: this creates a new mapping of an existing page.
        let word = unsafe {
            libc::mmap(
                std::ptr::null_mut(),
                4096,
                protection,
                libc::MAP_SHARED,
                page.as_raw_fd(),
                0,
            )
        };
        if word == libc::MAP_FAILED {
            Err(io::Error::last_os_error())
        } else {
            Ok(Turn { word: word.cast() })
        }
    }

    /// Returns whether the daemon is the one that reads the log pipes.
    pub fn is_daemons(&self) -> bool {
        // SAFETY: the page stays mapped while `self` exists.
        unsafe { (*self.word).load(Ordering::Acquire) == DAEMON }
    }

    pub(crate) fn set_reader(&self, to_daemon: bool) {
        let who = if to_daemon { DAEMON } else { KEEPER };
        // SAFETY: the page stays mapped while `self` exists.
        unsafe { (*self.word).store(who, Ordering::Release) }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        // SAFETY: `self` owns the mapping, and nothing else uses it.
        unsafe { libc::munmap(self.word.cast_mut().cast(), 4096) };
    }
}

struct LogPipe {
    fifo: OwnedFd,
    segment: OwnedFd,
    /// Whether the current daemon has registered this pipe.
    registered: bool,
}

/// All log pipes, indexed by the slot that the daemon chose.
pub(crate) struct LogPipes {
    logs: Vec<Option<LogPipe>>,
    /// The number of pipes in `logs`.
    count: usize,
    epoll: Epoll,
    /// The slots of the pipes that are temporarily not in `epoll`.
    unwatched: Vec<u32>,
    turn: Turn,
    pub page: OwnedFd,
    /// The previous daemon's pipes that were not registered again, and the time at which they are
    /// closed.
    stale: Option<(Vec<OwnedFd>, u64)>,
    brief_wait: BriefWait,
}

impl LogPipes {
    pub fn new() -> io::Result<LogPipes> {
        // SAFETY: the name is a valid C string.
        let page = sys::owned(unsafe { libc::memfd_create(c"turn".as_ptr(), libc::MFD_CLOEXEC) })?;
        // SAFETY: the call takes no pointers.
        sys::check(unsafe { libc::ftruncate(page.as_raw_fd(), 4096) })?;
        Ok(LogPipes {
            logs: Vec::new(),
            count: 0,
            epoll: Epoll::new()?,
            unwatched: Vec::new(),
            turn: Turn::map(&page)?,
            page,
            stale: None,
            brief_wait: BriefWait::NotBegun,
        })
    }

    /// Returns a descriptor that is readable when any of the watched pipes is.
    pub fn fd(&self) -> RawFd {
        self.epoll.fd()
    }

    pub fn count(&self) -> usize {
        self.count
    }

    /// Returns whether the keeper is the one that reads the log pipes.
    pub fn is_ours(&self) -> bool {
        !self.turn.is_daemons()
    }

    /// Returns the slot, pipe and segment of each log, to hand them over in an upgrade.
    pub fn all(&self) -> impl Iterator<Item = (u32, RawFd, RawFd)> {
        let logs = self.logs.iter().enumerate();
        logs.filter_map(|(slot, log)| {
            let log = log.as_ref()?;
            Some((slot as u32, log.fifo.as_raw_fd(), log.segment.as_raw_fd()))
        })
    }

    pub fn put(&mut self, slot: u32, fifo: OwnedFd, segment: OwnedFd) -> io::Result<()> {
        self.drop(slot);
        while self.logs.len() <= slot as usize {
            self.logs.push(None);
        }
        self.epoll.add(fifo.as_raw_fd(), libc::EPOLLIN, u64::from(slot))?;
        self.logs[slot as usize] = Some(LogPipe { fifo, segment, registered: true });
        self.count += 1;
        Ok(())
    }

    pub fn drop(&mut self, slot: u32) {
        self.unwatched.retain(|unwatched| *unwatched != slot);
        if let Some(log) = self.logs.get_mut(slot as usize).and_then(Option::take) {
            self.count -= 1;
            self.epoll.remove(log.fifo.as_raw_fd());
        }
    }

    /// Hands the log pipes to the daemon.
    ///
    /// Pipes that the daemon has not registered yet stay open for a while. If their service has
    /// exited, closing them would lose its last output.
    pub fn hand_to_daemon(&mut self, now: u64) {
        let mut stale = Vec::new();
        for log in &mut self.logs {
            if let Some(log) = log.take_if(|log| !log.registered) {
                self.epoll.remove(log.fifo.as_raw_fd());
                self.count -= 1;
                stale.push(log.fifo);
            }
        }
        if !stale.is_empty() {
            self.stale = Some((stale, now + STALE_PIPE_TIMEOUT));
        }
        self.brief_wait = BriefWait::NotBegun;
        self.turn.set_reader(true);
    }

    /// Returns when the pipes that the daemon has not registered are due to be closed.
    pub fn held_until(&self) -> Option<u64> {
        self.stale.as_ref().map(|(_, until)| *until)
    }

    /// Closes the pipes that the daemon has not registered.
    pub fn close_unregistered(&mut self) {
        self.stale = None;
    }

    /// Takes the log pipes from a daemon that has died (`dead`) or hangs.
    pub fn take(&mut self, dead: bool) {
        self.turn.set_reader(false);
        if dead {
            for log in self.logs.iter_mut().flatten() {
                log.registered = false;
            }
        }
    }

    /// Moves a bounded amount of output from each readable pipe into its segment.
    pub fn drain(&mut self) {
        let mut full = Vec::new();
        for (slot, log) in self.readable() {
            if !log.drain(self.brief_wait) {
                self.epoll.remove(log.fifo.as_raw_fd());
                full.push(slot);
            }
        }

        if !full.is_empty() && self.brief_wait == BriefWait::NotBegun {
            self.brief_wait = BriefWait::Until(sys::now() + STALE_PIPE_TIMEOUT);
        }
        self.unwatched.extend(full);
    }

    /// Returns when the services that wait only briefly stop waiting for a daemon.
    pub fn brief_wait_ends(&self) -> Option<u64> {
        if let BriefWait::Until(at) = self.brief_wait { Some(at) } else { None }
    }

    /// Discards the further output of those services, until a daemon reads the pipes.
    pub fn end_brief_wait(&mut self) {
        self.brief_wait = BriefWait::Over;
        self.watch_all();
    }

    /// Stops watching the readable pipes until [`LogPipes::watch_all`], and returns whether there
    /// were any.
    pub fn unwatch_readable(&mut self) -> bool {
        let mut slots = Vec::new();
        for (slot, log) in self.readable() {
            self.epoll.remove(log.fifo.as_raw_fd());
            slots.push(slot);
        }
        self.unwatched.extend(&slots);
        !slots.is_empty()
    }

    /// Watches all pipes again. If Linux lacks the memory to watch a pipe, the next call retries.
    pub fn watch_all(&mut self) {
        self.unwatched.retain(|&slot| {
            let log = self.logs.get(slot as usize).and_then(Option::as_ref);
            log.is_some_and(|log| {
                self.epoll.add(log.fifo.as_raw_fd(), libc::EPOLLIN, slot.into()).is_err()
            })
        });
    }

    /// Returns up to 64 watched pipes that have output, each with its slot.
    fn readable(&self) -> impl Iterator<Item = (u32, &LogPipe)> {
        let mut events = [libc::epoll_event { events: 0, u64: 0 }; 64];
        let n = self.epoll.wait(&mut events, Some(Duration::ZERO));
        let slots = events.into_iter().take(n).map(|event| event.u64 as u32);
        slots.filter_map(|slot| Some((slot, self.logs.get(slot as usize)?.as_ref()?)))
    }
}

impl LogPipe {
    /// Returns false if the output has to stay in the pipe until a daemon reads it.
    fn drain(&self, brief_wait: BriefWait) -> bool {
        let fifo = self.fifo.as_raw_fd();
        let segment = self.segment.as_raw_fd();
        let status = file_status(segment);
        let end = (status.st_size as u64).max(DATA);
        let consumed = u64::from_le(read_word(segment, CONSUMED)).clamp(DATA, end);
        let room = (consumed + SEGMENT).saturating_sub(end) as usize;
        if room > 0 && matches!(splice(fifo, segment, end, room), Ok(_) | Err(libc::EAGAIN)) {
            return true;
        }
        let has_waited = status.st_mode & WAITS_BRIEFLY != 0 && brief_wait == BriefWait::Over;
        if status.st_mode & WAITS != 0 && !has_waited {
            return false;
        }

        // The segment is full or cannot be written, and the service must not block.
        self.discard();
        true
    }

    /// Discards and counts a bounded amount of output. The daemon has made the pipe non-blocking.
    fn discard(&self) {
        let mut piece = [0u8; 32 << 10];
        // SAFETY: the call writes only into `piece`.
        let n =
            unsafe { libc::read(self.fifo.as_raw_fd(), piece.as_mut_ptr().cast(), piece.len()) };
        let Ok(length @ 1..) = usize::try_from(n) else { return };

        let newlines: u32 = piece[..length].iter().map(|byte| u32::from(*byte == b'\n')).sum();
        let mut discarded = Discarded::read(self.segment.as_raw_fd());
        discarded.bytes = discarded.bytes.saturating_add(length as u32);
        discarded.newlines = discarded.newlines.saturating_add(newlines);
        discarded.write(self.segment.as_raw_fd());
    }
}

/// Moves up to `max_bytes` without blocking, and writes them at `offset`. The error is an errno.
fn splice(from: RawFd, to: RawFd, offset: u64, max_bytes: usize) -> Result<usize, i32> {
    let flags = libc::SPLICE_F_MOVE | libc::SPLICE_F_NONBLOCK;
    let mut at = offset as libc::loff_t;
    // SAFETY: `at` is a local variable.
    let n = unsafe { libc::splice(from, std::ptr::null_mut(), to, &mut at, max_bytes, flags) };
    usize::try_from(n).map_err(|_| io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO))
}

fn file_status(file: RawFd) -> libc::stat {
    // SAFETY: a zeroed `stat` is valid, and the call writes only to it.
    unsafe {
        let mut stat: libc::stat = std::mem::zeroed();
        libc::fstat(file, &mut stat);
        stat
    }
}

/// Reads the 8-byte header field at offset `at` of a segment. Returns 0 if it cannot be read.
pub fn read_word(segment: RawFd, at: u64) -> u64 {
    let mut word = [0; 8];
    // SAFETY: writes at most 8 bytes into `word`.
    unsafe { libc::pread(segment, word.as_mut_ptr().cast(), 8, at as libc::off_t) };
    u64::from_ne_bytes(word)
}

/// Writes the 8-byte header field at offset `at` of a segment.
fn write_header_field(segment: RawFd, at: u64, word: u64) {
    // SAFETY: reads 8 bytes of `word`.
    unsafe { libc::pwrite(segment, word.to_ne_bytes().as_ptr().cast(), 8, at as libc::off_t) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_that_a_segment_cannot_take_is_discarded_and_counted() {
        // SAFETY: the name is a valid C string, and the descriptor is new.
        let segment =
            sys::owned(unsafe { libc::memfd_create(c"segment".as_ptr(), libc::MFD_ALLOW_SEALING) })
                .expect("memory");
        // Seal the file, so that growing it fails with a different error than on a full disk.
        // SAFETY: the calls take no pointers.
        unsafe {
            assert_eq!(libc::ftruncate(segment.as_raw_fd(), DATA as libc::off_t), 0);
            assert_eq!(libc::fcntl(segment.as_raw_fd(), libc::F_ADD_SEALS, libc::F_SEAL_GROW), 0);
        }
        let (reader, writer) = sys::pipe().expect("a pipe");
        // SAFETY: reads three bytes.
        assert_eq!(unsafe { libc::write(writer.as_raw_fd(), c"a\nc".as_ptr().cast(), 3) }, 3);
        let mut logs = LogPipes::new().expect("no log pipes yet");
        let number = segment.as_raw_fd();
        logs.put(0, reader, segment).expect("a log pipe");
        logs.drain();
        assert_eq!(Discarded::read(number), Discarded { bytes: 3, newlines: 1 });

        // SAFETY: the descriptors are open, and the string has three bytes.
        unsafe {
            libc::fchmod(number, 0o600 | WAITS);
            libc::write(writer.as_raw_fd(), c"def".as_ptr().cast(), 3);
        }
        logs.drain();
        assert_eq!(
            Discarded::read(number).bytes,
            3,
            "the output of a service that waits stays in its pipe"
        );
        assert_eq!(logs.readable().count(), 0, "the keeper must not spin");
        logs.watch_all();
        assert_eq!(logs.readable().count(), 1);

        // SAFETY: the descriptor is open.
        unsafe { libc::fchmod(number, 0o600 | WAITS | WAITS_BRIEFLY) };
        logs.drain();
        assert!(Discarded::read(number).bytes == 3 && logs.brief_wait_ends().is_some());
        logs.end_brief_wait();
        logs.drain();
        assert_eq!(Discarded::read(number).bytes, 6);
    }
}
