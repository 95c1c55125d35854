//! The first stage of a service's output: it is spliced from a FIFO into a bounded *segment* file
//! before anything reads it.
//!
//! The service holds the FIFO open for reading and writing, so it never gets SIGPIPE. A new daemon
//! reopens the FIFO by name or, if the name was deleted, through the service's descriptor.
//!
//! Spliced output never passes through the daemon's memory, so a daemon crash loses none of it. The
//! keeper splices into the same segment while the daemon is down. No process has to remember an
//! offset: output is always appended, and the header records the first unconsumed byte. After a
//! crash, the reader repeats at most its last chunk.
//!
//! ```text
//! segment file:  magic u64 | consumed u64 | discarded by the keeper u64 | writer 2 x u64 |
//!                checkpoint: consumed u64, line number u64 | start of the writer's output u64 | bytes ...
//! ```
//!
//! The checkpoint repeats the consumed offset together with the number of the line that starts
//! there. Both are written at once. So line numbers continue across daemon crashes, and a line that
//! is read twice has the same number both times.
//!
//! Consumed bytes are freed by punching holes. When everything is consumed, the file is truncated
//! to the last [`TAIL`] bytes, which the next daemon can show. A segment is full when it holds
//! [`SEGMENT`] unconsumed bytes.
//!
//! An *offset* is relative to the start of the file. A *position* counts bytes since the pipe was
//! opened, and is not affected by truncation.

use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, FcntlArg, OFlag, SpliceFFlags, fallocate, fcntl, splice};
use nix::sys::stat::Mode;
use nix::unistd::{geteuid, mkfifo};
use woodward_keeper::drain;
use woodward_model::plan::Overflow;

use crate::os::Os;
use crate::os::keeper::client::Client;

/// The output of one service, across all its generations. It has a single reader, so it cannot be
/// cloned.
#[derive(Debug)]
pub(crate) struct LogPipe {
    fifo: OwnedFd,
    /// The capacity of the FIFO in bytes.
    capacity: i32,
    writer: Arc<OwnedFd>,
    segment: File,
    /// The offset of the first unread byte.
    next: u64,
    /// The offset of the first unconsumed byte.
    consumed: u64,
    /// Everything from [`DATA`] up to this offset has been punched out.
    punched: u64,
    /// Whether the file system has failed to punch a hole.
    cannot_punch: bool,
    /// The value to add to an offset to get a position.
    base: u64,
    /// The number of the first unconsumed line.
    line: u64,
    /// The offset at which the last writer's output starts. A value up to [`DATA`] means that all
    /// bytes are its output.
    writer_start: u64,
    registration: Option<Registration>,
}

/// A pipe's registration with the keeper, which then also holds both descriptors. Dropping it
/// unregisters the pipe.
#[derive(Debug)]
struct Registration {
    client: Arc<Client>,
    /// The index by which the daemon and the keeper refer to this pipe.
    slot: u32,
}

impl Registration {
    fn new(os: &Os, fifo: &OwnedFd, segment: &File) -> io::Result<Registration> {
        let client = os.client.clone();
        let slot = client.register_log_pipe(fifo.try_clone()?, segment.try_clone()?.into());
        Ok(Registration { client, slot })
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.client.unregister_log_pipe(self.slot);
    }
}

/// The maximum number of unconsumed bytes in a segment.
pub(crate) const SEGMENT: u64 = drain::SEGMENT;

/// The maximum number of bytes that are moved or read at once.
pub(crate) const PIECE: usize = 256 << 10;

/// The offset of the first byte of output, after the header.
const DATA: u64 = drain::DATA;
/// The first bytes of a segment: `woodlog` and the format version.
const MAGIC: [u8; 8] = *b"woodlog1";
/// The offset of the header field that [`LogPipe::set_writer`] writes.
const WRITER: u64 = 24;
/// The requested capacity of a FIFO. A smaller one is accepted.
const CAPACITY: i32 = 256 << 10;
/// The offset of the checkpoint in the header.
const CHECKPOINT: u64 = 40;
/// The offset of the header field for the start of the last writer's output. The field is 0 in
/// segments of earlier releases.
const WRITER_START: u64 = 56;
/// The number of consumed bytes that are kept.
const TAIL: u64 = 4 << 10;
/// The largest page size of aarch64. Holes are aligned to it, because tmpfs frees only whole pages.
const PAGE: u64 = 64 << 10;
/// The minimum size of a hole that is worth punching.
const MIN_HOLE: u64 = 1 << 20;

/// The amount of output that was discarded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Thrown {
    /// The number of discarded bytes.
    pub bytes: u64,
    /// The number of newlines among them.
    pub lines: u64,
}

impl LogPipe {
    /// Opens or creates `dir/log/PATH.fifo` and `dir/log/PATH.segment`, and registers both with the
    /// keeper if `os` is given. Output that an earlier daemon did not consume is still there.
    pub fn open(dir: &Path, path: &str, os: Option<&Os>) -> io::Result<LogPipe> {
        let (fifo, segment) = files(dir, path);
        let is_new = !fifo.exists();
        if is_new {
            fs::create_dir_all(fifo.parent().unwrap_or(dir))?;
        }
        // The directory is private, so the FIFO itself can be open to all users. That is needed
        // because a service that opens /dev/stdout reopens the FIFO, possibly as another
        // user.
        fs::set_permissions(dir.join("log"), Permissions::from_mode(0o700))?;

        let removed = match os {
            Some(os) if is_new => find_deleted_fifo(os, &fifo, path),
            _ => None,
        };
        let fifo = match &removed {
            Some((file, _)) => proc_fd_path(file),
            None if !is_new => fifo,
            None => match mkfifo(&fifo, Mode::S_IRUSR | Mode::S_IWUSR) {
                Ok(()) | Err(Errno::EEXIST) => fifo,
                Err(error) => return Err(error.into()),
            },
        };

        let open = |write, flags: OFlag| {
            OpenOptions::new().read(true).write(write).custom_flags(flags.bits()).open(&fifo)
        };
        let reader = open(false, OFlag::O_NONBLOCK)?;
        reader.set_permissions(Permissions::from_mode(0o666))?;
        let reader = OwnedFd::from(reader);
        let writer = Arc::new(OwnedFd::from(open(true, OFlag::empty())?));
        // This fails if an unprivileged user has many pipes. The default capacity is then kept.
        let capacity = fcntl(&reader, FcntlArg::F_SETPIPE_SZ(CAPACITY))
            .or_else(|_| fcntl(&reader, FcntlArg::F_GETPIPE_SZ))?;

        let mut options = OpenOptions::new();
        let segment = options
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&segment)?;
        let (consumed, line) = first_unconsumed(&segment)?;
        let base = 0u64.wrapping_sub(consumed);
        let registration = os.map(|os| Registration::new(os, &reader, &segment)).transpose()?;
        let writer_start = u64::from_le(drain::read_word(segment.as_raw_fd(), WRITER_START));
        let writer_start = writer_start.min(segment.metadata()?.len());

        let pipe = LogPipe {
            fifo: reader,
            capacity,
            writer,
            segment,
            next: consumed,
            consumed,
            punched: DATA,
            cannot_punch: false,
            base,
            line,
            writer_start,
            registration,
        };
        if let Some((_, generation)) = removed
            && pipe.last_writer() == [0, 0]
        {
            // If this fails, the lines are still read, but without a generation.
            let _ = pipe.set_writer([generation, 0]);
        }
        Ok(pipe)
    }

    /// Reduces the capacity of the FIFO, unless it contains more than that.
    pub(crate) fn shrink(&mut self, bytes: usize) {
        let wanted = i32::try_from(bytes).unwrap_or(CAPACITY);
        self.capacity = fcntl(&self.fifo, FcntlArg::F_SETPIPE_SZ(wanted)).unwrap_or(self.capacity);
    }

    /// Tells the keeper whether the service waits when the segment is full while no daemon reads
    /// it.
    pub(crate) fn set_overflow(&self, overflow: Overflow) -> io::Result<()> {
        let bits = match overflow {
            Overflow::Auto => drain::WAITS | drain::WAITS_BRIEFLY,
            Overflow::Drop => 0,
            Overflow::Wait => drain::WAITS,
        };
        self.segment.set_permissions(Permissions::from_mode(0o600 | bits))
    }

    /// Returns whether a service's segment contains any output.
    pub fn has_lines(dir: &Path, path: &str) -> bool {
        fs::metadata(files(dir, path).1).is_ok_and(|segment| segment.len() > DATA)
    }

    /// Removes the FIFO and the segment of a service that no longer exists.
    pub fn remove(dir: &Path, path: &str) {
        let (fifo, segment) = files(dir, path);
        // Errors are ignored. A leftover file is small, and the directory does not survive a
        // reboot.
        let _ = fs::remove_file(fifo);
        let _ = fs::remove_file(segment);
    }

    /// Removes the directory of a supervisor that no longer exists, if it is empty.
    pub(crate) fn remove_directory(dir: &Path, path: &str) {
        let _ = fs::remove_dir(dir.join("log").join(path));
    }

    /// Returns the descriptor to use as the service's stdout and stderr.
    pub fn writer(&self) -> Arc<OwnedFd> {
        self.writer.clone()
    }

    /// Records the current writer for the next daemon, as two numbers that the caller chooses.
    pub fn set_writer(&self, who: [u64; 2]) -> io::Result<()> {
        let bytes = [who[0].to_le_bytes(), who[1].to_le_bytes()].concat();
        self.segment.write_all_at(&bytes, WRITER)
    }

    /// Stores the position at which the output of the next writer starts, so that the next daemon
    /// does not take older lines for that writer's.
    pub(crate) fn set_writer_start(&mut self, position: u64) -> io::Result<()> {
        self.store_writer_start(position.wrapping_sub(self.base))
    }

    fn store_writer_start(&mut self, offset: u64) -> io::Result<()> {
        if offset.max(DATA) == self.writer_start.max(DATA) {
            return Ok(());
        }
        self.writer_start = offset;
        self.segment.write_all_at(&offset.to_le_bytes(), WRITER_START)
    }

    /// Returns the position at which the output of the last writer starts, or `None` if the segment
    /// has no older bytes. The position is negative if an earlier daemon consumed that byte.
    pub(crate) fn writer_start(&self) -> Option<i64> {
        (self.writer_start > DATA).then(|| self.base.wrapping_add(self.writer_start).cast_signed())
    }

    /// Returns the values last given to [`LogPipe::set_writer`], possibly by an earlier daemon, or
    /// zeros if there are none.
    pub fn last_writer(&self) -> [u64; 2] {
        let word =
            |n: u64| u64::from_le(drain::read_word(self.segment.as_raw_fd(), WRITER + 8 * n));
        [word(0), word(1)]
    }

    /// Returns the number of the first unconsumed line. It is 1 if nothing has been consumed.
    pub fn first_line(&self) -> u64 {
        self.line
    }

    /// Returns the last complete lines that were consumed, at most a few kilobytes. Also returns
    /// when the segment was last written, in milliseconds since the Unix epoch.
    pub fn tail(&self) -> io::Result<(Vec<u8>, u64)> {
        let from = self.consumed.saturating_sub(TAIL).max(DATA);
        let mut bytes = vec![0; (self.consumed - from) as usize];
        self.segment.read_exact_at(&mut bytes, from)?;
        if from > DATA {
            let first = memchr::memchr(b'\n', &bytes).map_or(bytes.len(), |newline| newline + 1);
            bytes.drain(..first);
        }
        let written = self.segment.metadata()?.modified()?.duration_since(UNIX_EPOCH);
        Ok((bytes, written.map_or(0, |since| since.as_millis() as u64)))
    }

    /// Returns the bytes between two positions, as far as the segment still has them. A negative
    /// position refers to bytes that an earlier daemon consumed.
    pub(crate) fn bytes_between(&self, from: i64, to: i64) -> io::Result<Vec<u8>> {
        let oldest = self.consumed.saturating_sub(TAIL).max(DATA).cast_signed();
        let place = |position: i64| {
            position.wrapping_sub(self.base.cast_signed()).max(oldest).cast_unsigned()
        };
        let mut bytes = vec![0; place(to).saturating_sub(place(from)) as usize];
        self.segment.read_exact_at(&mut bytes, place(from))?;
        Ok(bytes)
    }

    /// Returns a descriptor that is readable when [`LogPipe::pump`] has something to move.
    pub fn reader(&self) -> BorrowedFd<'_> {
        self.fifo.as_fd()
    }

    /// Returns the fraction of the FIFO that `bytes` bytes occupy.
    pub(crate) fn fill(&self, bytes: usize) -> f32 {
        bytes as f32 / self.capacity as f32
    }

    /// Returns whether this daemon may pump. The keeper does it instead while the daemon is
    /// starting, or after the daemon was silent for a second.
    pub fn is_ours(&self) -> bool {
        self.registration.as_ref().is_none_or(|shared| shared.client.reads_logs())
    }

    /// Passes what the keeper has discarded to `count`, and then resets it. Does nothing if that is
    /// nothing, or while the keeper is still reading the pipe.
    pub(crate) fn take_discarded(&mut self, count: impl FnOnce(drain::Discarded)) {
        let discarded = drain::Discarded::read(self.segment.as_raw_fd());
        if discarded == drain::Discarded::default() || !self.is_ours() {
            return;
        }

        count(discarded);
        // If the reset fails, the count is reported again.
        let _ = self.segment.write_all_at(&0u64.to_le_bytes(), drain::DISCARDED);
    }

    /// Moves up to [`PIECE`] bytes from the FIFO into the segment without blocking, and returns how
    /// many. Returns 0 if the FIFO is empty, the segment is full, or the keeper is reading the
    /// pipe.
    pub fn pump(&self) -> io::Result<usize> {
        if !self.is_ours() {
            return Ok(0);
        }
        let mut end = self.end()?;
        let floor = if self.cannot_punch { DATA } else { self.consumed };
        let room = SEGMENT.saturating_sub(end - floor).min(PIECE as u64);
        if room == 0 {
            return Ok(0);
        }
        let flags = SpliceFFlags::SPLICE_F_NONBLOCK | SpliceFFlags::SPLICE_F_MOVE;
        let mut offset = end.cast_signed();
        loop {
            match splice(&self.fifo, None, &self.segment, Some(&mut offset), room as usize, flags) {
                Ok(n) => return Ok(n),
                Err(Errno::EAGAIN) => return Ok(0),
                Err(Errno::EINTR) => {
                    end = self.end()?;
                    offset = end.cast_signed();
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Returns whether the segment is full, so that nothing can be pumped until some output is
    /// consumed.
    pub fn is_full(&self) -> io::Result<bool> {
        let floor = if self.cannot_punch { DATA } else { self.consumed };
        Ok(self.end()? - floor >= SEGMENT)
    }

    /// Returns the number of bytes in the segment that [`LogPipe::read`] has not returned yet.
    pub fn unread(&self) -> io::Result<u64> {
        Ok(self.end()?.saturating_sub(self.next))
    }

    /// Returns whether any bytes that were read have not been consumed.
    pub(crate) fn has_unconsumed(&self) -> bool {
        self.consumed < self.next
    }

    /// Returns the number of bytes that [`LogPipe::read`] has returned since the pipe was opened.
    pub fn position(&self) -> u64 {
        self.base.wrapping_add(self.next)
    }

    /// Appends up to [`PIECE`] unread bytes from the segment to `buffer`, and returns how many.
    pub fn read(&mut self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        let wanted = usize::try_from(self.unread()?).unwrap_or(PIECE).min(PIECE);
        buffer.reserve(wanted);
        let room = buffer.spare_capacity_mut();
        // The buffer is not zeroed first, to save time.
        // SAFETY: the call writes at most `wanted` bytes, which are reserved.
        let n = unsafe {
            let fd = self.segment.as_raw_fd();
            let into = room.as_mut_ptr().cast();
            libc::pread(fd, into, wanted, self.next as libc::off_t)
        };
        let n = usize::try_from(n).map_err(|_| io::Error::last_os_error())?;
        // SAFETY: `pread` has initialized `n` more bytes.
        unsafe { buffer.set_len(buffer.len() + n) };
        self.next += n as u64;
        Ok(n)
    }

    /// Marks all bytes before `position` as consumed, so that they are not read again and their
    /// space can be freed. `line` is the number of the line that starts at `position`.
    pub fn consumed(&mut self, position: u64, line: u64) -> io::Result<()> {
        let offset = position.wrapping_sub(self.base);
        // Ignore a position that is already consumed or is from before the last truncation.
        if position < self.position().saturating_sub(self.next - DATA) || offset <= self.consumed {
            return Ok(());
        }
        self.consumed = offset.min(self.next);
        self.line = line;
        let end = self.end()?;
        if self.is_ours() && self.consumed == end && end > DATA + 2 * TAIL {
            let mut tail = [0; TAIL as usize];
            self.segment.read_exact_at(&mut tail, end - TAIL)?;
            self.segment.write_all_at(&tail, DATA)?;
            self.base = self.base.wrapping_add(self.next - DATA - TAIL);
            self.next = DATA + TAIL;
            self.consumed = DATA + TAIL;
            self.punched = DATA;
            // Write the header first, so that a crash in between repeats output instead of losing
            // it.
            self.write_header()?;
            self.store_writer_start(self.writer_start.saturating_sub(end - DATA - TAIL))?;
            return self.segment.set_len(DATA + TAIL);
        }
        self.write_header()?;
        self.punch_hole()
    }

    /// Writes the consumed offset to the header. The checkpoint is written first, because the next
    /// reader trusts it after a crash in between.
    fn write_header(&self) -> io::Result<()> {
        let [place, line] = [self.consumed, self.line].map(u64::to_le_bytes);
        self.segment.write_all_at(&[place, line].concat(), CHECKPOINT)?;
        self.segment.write_all_at(&[MAGIC, place].concat(), 0)
    }

    /// Frees the disk space of consumed output by punching a hole.
    fn punch_hole(&mut self) -> io::Result<()> {
        let from = self.punched.next_multiple_of(PAGE);
        let to = self.consumed.saturating_sub(TAIL) / PAGE * PAGE;
        if self.cannot_punch || to < from + MIN_HOLE {
            return Ok(());
        }
        let mode = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        match fallocate(&self.segment, mode, from.cast_signed(), (to - from).cast_signed()) {
            Ok(()) => self.punched = to,
            Err(_) => self.cannot_punch = true,
        }
        Ok(())
    }

    /// Discards output from the FIFO, so that the service does not block when the segment is full.
    /// The bytes are first passed to `inspect`.
    pub(crate) fn discard_with(&mut self, inspect: impl FnOnce(&[u8])) -> io::Result<Thrown> {
        let mut waste = vec![0; PIECE];
        loop {
            match nix::unistd::read(&self.fifo, &mut waste) {
                Ok(n) => {
                    let lines = memchr::memchr_iter(b'\n', &waste[..n]).count() as u64;
                    inspect(&waste[..n]);
                    return Ok(Thrown { bytes: n as u64, lines });
                }
                Err(Errno::EAGAIN) => return Ok(Thrown::default()),
                Err(Errno::EINTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn end(&self) -> io::Result<u64> {
        Ok(self.segment.metadata()?.len().max(DATA))
    }
}

/// Returns about how many bytes a write to `pipe` would pass on without blocking, or `None` if it is
/// not a pipe.
pub(crate) fn room_in(pipe: BorrowedFd<'_>) -> Option<usize> {
    let capacity = fcntl(pipe, FcntlArg::F_GETPIPE_SZ).ok()?;
    let mut unread: libc::c_int = 0;
    // SAFETY: the call writes only to `unread`, and the descriptor is open while it is borrowed.
    Errno::result(unsafe { libc::ioctl(pipe.as_raw_fd(), libc::FIONREAD, &mut unread) }).ok()?;
    usize::try_from(capacity - unread).ok()
}

fn files(dir: &Path, path: &str) -> (PathBuf, PathBuf) {
    let log = dir.join("log");
    (log.join(format!("{path}.fifo")), log.join(format!("{path}.segment")))
}

/// Finds the FIFO of a service that an earlier daemon started, after its name has been deleted.
/// Also returns the service's generation.
///
/// A deleted file cannot be linked again, so every later daemon finds it through the service's
/// descriptors.
fn find_deleted_fifo(os: &Os, fifo: &Path, path: &str) -> Option<(File, u64)> {
    // Service names contain no `+`. A suffix after it selects one of two output streams.
    let child = path.split('+').next()?;
    let found = os.client.found_process(child)?;
    let name = fifo.parent()?.canonicalize().ok()?.join(fifo.file_name()?);
    let name = PathBuf::from(format!("{} (deleted)", name.display()));
    // Open before checking, because the service may exit at any moment.
    let open = |n: u32| {
        let file = format!("/proc/{}/fd/{n}", found.pid);
        OpenOptions::new().read(true).custom_flags(OFlag::O_PATH.bits()).open(file).ok()
    };
    let is_it = |file: &File| {
        // A service with its own root directory could have another file with the same path.
        let is_ours =
            |file: Metadata| file.file_type().is_fifo() && file.uid() == geteuid().as_raw();
        fs::read_link(proc_fd_path(file)).is_ok_and(|link| link == name)
            && file.metadata().is_ok_and(is_ours)
    };
    let file = [1, 2].into_iter().filter_map(open).find(is_it)?;
    Some((file, found.generation))
}

/// Returns a path to an open file that is valid while the file stays open.
fn proc_fd_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Returns the offset and the line number at which the previous reader stopped. With an invalid
/// header, reading starts from the beginning.
fn first_unconsumed(segment: &File) -> io::Result<(u64, u64)> {
    let end = segment.metadata()?.len();
    let word = |offset| u64::from_le(drain::read_word(segment.as_raw_fd(), offset));
    if end < DATA || word(0) != u64::from_le_bytes(MAGIC) {
        return Ok((DATA, 1));
    }
    let consumed = word(drain::CONSUMED);
    let checkpoint = word(CHECKPOINT);
    let line = word(CHECKPOINT + 8);
    let offset = if checkpoint == 0 { consumed } else { checkpoint };
    Ok(if (DATA..=end).contains(&offset) { (offset, line.max(1)) } else { (DATA, line.max(1)) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    fn write(pipe: &LogPipe, bytes: &[u8]) {
        let mut child = File::from(pipe.writer().try_clone().expect("a descriptor"));
        child.write_all(bytes).expect("room in the pipe");
    }

    fn read(pipe: &mut LogPipe) -> Vec<u8> {
        let mut buffer = Vec::new();
        while pipe.pump().expect("pumped") > 0 {}
        while pipe.read(&mut buffer).expect("read") > 0 {}
        buffer
    }

    #[test]
    fn unconsumed_bytes_are_read_again_by_the_next_daemon() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut pipe = LogPipe::open(dir.path(), "t/a", None).expect("a pipe");
        write(&pipe, b"one\ntwo\n");
        assert_eq!(
            (read(&mut pipe).as_slice(), pipe.last_writer()),
            (b"one\ntwo\n".as_slice(), [0, 0])
        );
        pipe.consumed(4, 2).expect("consumed");
        pipe.set_writer([7, 9]).expect("written");
        write(&pipe, b"three\n");
        drop(pipe);
        crate::os::testing::wait_for_pending_execs();

        let mut pipe = LogPipe::open(dir.path(), "t/a", None).expect("the pipe again");
        assert_eq!((pipe.first_line(), pipe.tail().expect("read").0), (2, b"one\n".to_vec()));
        assert_eq!(read(&mut pipe), b"two\n", "what was in the FIFO dies with its last holder");
        pipe.consumed(4, 3).expect("consumed");
        assert_eq!(pipe.tail().expect("read").0, b"one\ntwo\n");
        assert_eq!((pipe.unread().expect("a length"), pipe.position()), (0, 4));
        assert_eq!(pipe.last_writer(), [7, 9]);
    }

    #[test]
    fn consuming_an_old_position_has_no_effect() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut pipe = LogPipe::open(dir.path(), "a", None).expect("a pipe");
        write(&pipe, b"one\n");
        read(&mut pipe);
        pipe.consumed(4, 1).expect("consumed");
        write(&pipe, b"two\n");
        assert_eq!(read(&mut pipe), b"two\n");
        pipe.consumed(3, 1).expect("nothing to do");
        pipe.consumed(4, 1).expect("nothing to do");
        assert_eq!((pipe.consumed, pipe.first_line()), (DATA + 4, 1));
        pipe.consumed(8, 3).expect("consumed");
        assert_eq!((pipe.position(), pipe.consumed, pipe.first_line()), (8, DATA + 8, 3));
    }

    #[test]
    fn truncation_keeps_the_last_lines_and_positions_continue() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut pipe = LogPipe::open(dir.path(), "a", None).expect("a pipe");
        let mut position = 0;
        for n in 0..2000 {
            let line = format!("line {n}\n");
            write(&pipe, line.as_bytes());
            assert_eq!(read(&mut pipe), line.as_bytes());
            // This position has already been consumed.
            pipe.consumed(position, n).expect("nothing to do");
            position += line.len() as u64;
            pipe.consumed(position, n + 1).expect("consumed");
            assert_eq!((pipe.position(), pipe.unread().expect("a length")), (position, 0));
            assert!(pipe.end().expect("a length") <= DATA + 2 * TAIL);
        }
        drop(pipe);
        let pipe = LogPipe::open(dir.path(), "a", None).expect("the pipe again");
        let tail = String::from_utf8(pipe.tail().expect("read").0).expect("text");
        assert!(tail.starts_with("line ") && tail.ends_with("line 1998\nline 1999\n"));
        assert!(
            tail.len() as u64 > TAIL / 2
                && pipe.first_line() == 2000
                && pipe.unread().expect("a length") == 0
        );
    }

    #[test]
    fn a_full_segment_takes_no_more_until_it_is_consumed() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut pipe = LogPipe::open(dir.path(), "a", None).expect("a pipe");
        let block = [b'x'; 32 << 10];
        while !pipe.is_full().expect("a length") {
            write(&pipe, &block);
            pipe.pump().expect("pumped");
        }
        write(&pipe, b"one\ntwo\nthr");
        assert_eq!(pipe.pump().expect("no room"), 0);
        assert_eq!(pipe.discard_with(|_| ()).expect("thrown away"), Thrown { bytes: 11, lines: 2 });
        assert_eq!(read(&mut pipe).len() as u64, SEGMENT);
        pipe.consumed(2 << 20, 1).expect("consumed");
        write(&pipe, b"again\n");
        assert_eq!(read(&mut pipe), b"again\n");
        use std::os::unix::fs::MetadataExt;
        let held = pipe.segment.metadata().expect("a file").blocks() * 512;
        assert!(held <= (SEGMENT - (2 << 20)) + 4 * PAGE, "{held} bytes are held");
        pipe.consumed(SEGMENT + 6, 1).expect("consumed");
        assert_eq!(pipe.end().expect("a length"), DATA + TAIL);
    }
}
