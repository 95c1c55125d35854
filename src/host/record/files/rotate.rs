//! An append-only file that is rotated by size: `x.log` becomes `x.log.1`, then `x.log.2`, and so
//! on.
//!
//! Others may also touch a service's log file: logrotate moves or truncates it, and operators
//! delete it. The path is therefore checked before appending, and the file is reopened if it is no
//! longer there.

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use woodward_engine::Time;
use woodward_model::safe_path::{self, Accept, Entry};
use woodward_model::util::sync::Locked;

use super::permissions::{self, LogPermissions};
use super::rotated_files::{self, DirectoryKind};
use super::spans::Spans;
use crate::os::clock;
use crate::record::destinations::sink_thread::note_progress;

/// A file that is opened on first use and reopened after an error. It is rotated only between
/// lines.
#[derive(Debug)]
pub(in crate::record) struct RotatingFile {
    path: PathBuf,
    /// The size in bytes at which the file is rotated, or `None` if it never is.
    max_size: Option<u64>,
    /// The number of rotated files to keep.
    keep: u32,
    /// The permissions of a service's log. `None` marks an internal file in a directory of
    /// woodward's own.
    access: Option<Arc<LogPermissions>>,
    file: Option<OpenFile>,
    /// After a failed rotation, the size at which rotation is tried again.
    retry_at_size: u64,
    /// The metadata of the last rotated file, whose permissions the next file inherits.
    previous: Option<Metadata>,
    /// The device ID of the file system that the file was last opened on.
    device_id: Option<u64>,
    /// When the path was first found missing. It is reset when the file is reopened.
    missing_since: Option<Time>,
    /// How [`RotatingFile::close`] has left the file, if it ended with a whole line.
    closed_end: Option<FileEnd>,
    /// The index in which writes are recorded, and the time of the lines that are written next.
    pub(in crate::record) index: Option<(Arc<Mutex<Spans>>, u64)>,
    /// Whether a write waits for a full FIFO or device, instead of failing.
    pub(in crate::record) waits: bool,
    /// Whether the file is rotated as supervisord does it.
    pub(in crate::record) is_of_supervisord: bool,
    /// Whether a rotation has found the list of rotated files damaged. The caller resets it.
    pub(in crate::record) found_damage: bool,
    /// Whether the file was rotated. The caller resets it.
    pub(in crate::record) was_rotated: bool,
}

#[derive(Debug)]
struct OpenFile {
    file: File,
    /// The device and inode numbers.
    id: (u64, u64),
    /// Whether it is a regular file, as opposed to a device or FIFO.
    regular: bool,
    /// Whether the path names a descriptor, as `/dev/stdout` does. Such a file is never rotated.
    is_descriptor: bool,
    size: u64,
    /// When the path was last confirmed to refer to this file.
    checked_at: Option<Time>,
    /// Whether the last line lacks its newline, because it continues, a write failed halfway, or
    /// the writer died.
    ends_mid_line: bool,
}

/// The identity and the size of a regular file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileEnd {
    pub(super) device: u64,
    inode: u64,
    size: u64,
}

impl FileEnd {
    /// Describes the file that is at `path` now, if there is one.
    pub(super) fn at(path: &Path) -> io::Result<Option<FileEnd>> {
        let found = match std::fs::metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            found => found?,
        };
        Ok(Some(FileEnd { device: found.dev(), inode: found.ino(), size: found.len() }))
    }
}

/// The error of a write that did not complete.
#[derive(Debug)]
pub(in crate::record) struct PartialWrite {
    /// The number of bytes that were written.
    pub(in crate::record) written: usize,
    /// The reason why the rest was not written.
    pub(in crate::record) error: io::Error,
}

/// The unfinished line at the end of a file.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::record) struct UnfinishedLine {
    pub(in crate::record) len: u64,
    /// Its first bytes, for comparison with the output that is read again.
    pub(in crate::record) start: Vec<u8>,
}

/// How long lines still go to a log file that has been moved. logrotate creates the new file a
/// moment after moving the old one, and fails if it already exists.
const MOVE_GRACE_PERIOD: Duration = Duration::from_millis(if cfg!(test) { 60_000 } else { 100 });
/// The minimum time between two checks of the path, because a busy service causes thousands of
/// writes a second. If the file is deleted, the output in this interval is lost with it.
const PATH_CHECK_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 0 } else { 5 });
/// The number of bytes that are read at once when searching for the start of an unfinished line.
const BUFFER_SIZE: u64 = 64 << 10;

impl RotatingFile {
    /// Creates an internal file, in a directory of woodward's own.
    pub(in crate::record) fn new(path: PathBuf, max_size: Option<u64>, keep: u32) -> RotatingFile {
        RotatingFile {
            path,
            max_size,
            keep,
            access: None,
            file: None,
            retry_at_size: 0,
            previous: None,
            device_id: None,
            missing_since: None,
            closed_end: None,
            index: None,
            waits: false,
            is_of_supervisord: false,
            found_damage: false,
            was_rotated: false,
        }
    }

    /// Creates a log file for services, which may be in any directory.
    pub(in crate::record) fn for_service_log(path: PathBuf) -> RotatingFile {
        RotatingFile { access: Some(Arc::default()), ..RotatingFile::new(path, None, 0) }
    }

    /// Sets the size limit, the number of rotated files and the permissions.
    pub(in crate::record) fn configure(
        &mut self,
        max_size: Option<u64>,
        keep: u32,
        access: Arc<LogPermissions>,
    ) {
        // Permissions that an apply has changed take effect immediately.
        let changed =
            access.is_configured() && self.access.as_ref().is_none_or(|old| **old != *access);
        if let Some(open) = &self.file
            && changed
            && let Err(error) = safe_path::resolve(&self.path)
                .and_then(|entry| access.apply_to_existing(&entry, &open.file))
        {
            tracing::warn!(target: "woodward::record::files::rotate", file = %self.path.display(), %error, "cannot change the owner and mode of the log file");
        }
        self.max_size = max_size;
        self.keep = keep;
        self.access = Some(access);
    }

    pub(in crate::record) fn path(&self) -> &Path {
        &self.path
    }

    /// Appends whole lines.
    pub(in crate::record) fn append(&mut self, lines: &[u8]) -> Result<(), PartialWrite> {
        self.append_partial(lines, false)
    }

    /// Appends lines, of which the last may be unfinished. If `continues_line` is set, the first
    /// continues the unfinished line at the end of the file.
    pub(in crate::record) fn append_partial(
        &mut self,
        lines: &[u8],
        continues_line: bool,
    ) -> Result<(), PartialWrite> {
        let mut written = 0;
        while written < lines.len() {
            let continues_line = continues_line && written == 0;
            match self.append_some(&lines[written..], continues_line) {
                Ok(done) => written += done,
                Err((more, error)) => {
                    // If nothing was written, reopen next time: the disk may be back, or the
                    // directory may exist by then.
                    if more == 0 {
                        self.file = None;
                    }
                    return Err(PartialWrite { written: written + more, error });
                }
            }
        }
        Ok(())
    }

    /// Flushes the appended data to the disk.
    pub(in crate::record) fn sync(&mut self) -> io::Result<()> {
        self.file.as_ref().map_or(Ok(()), |open| open.file.sync_data())
    }

    /// Closes a regular file until it is next used. The reader of a FIFO would take that for the
    /// end.
    pub(in crate::record) fn close(&mut self) {
        if let Some(open) = self.file.take_if(|open| open.regular && !open.is_descriptor) {
            self.closed_end = (!open.ends_mid_line).then(|| open.end());
        }
    }

    /// Returns whether the file is open.
    pub(super) fn is_open(&self) -> bool {
        self.file.is_some()
    }

    /// Closes an internal file that an operator has deleted to free space, so that the next append
    /// creates a new one.
    pub(in crate::record) fn close_if_deleted(&mut self) {
        self.file.take_if(|open| !open.is_linked());
    }

    /// Describes the open file as the appends have left it, if it is a regular file.
    pub(super) fn end(&self) -> Option<FileEnd> {
        self.file.as_ref().filter(|open| open.regular).map(OpenFile::end)
    }

    /// Reopens the file if it has been moved or deleted, and creates it if it is missing.
    pub(in crate::record) fn reopen_if_moved(&mut self) -> io::Result<()> {
        if let Some(open) = &mut self.file {
            open.checked_at = None;
            if !open.is_at(&self.path) && !self.path.exists() {
                self.file = None;
            }
        }
        self.ensure_open(false).map(drop)
    }

    /// Returns the unfinished line at the end of the file, if there is one.
    pub(in crate::record) fn unfinished_line(&mut self) -> Option<UnfinishedLine> {
        self.ensure_open(false).ok()?;
        let open = self.file.as_ref()?;
        if !open.ends_mid_line {
            return None;
        }
        let file = open.reader(&safe_path::resolve(&self.path).ok()?)?;
        let mut from = open.size;
        let mut piece = Vec::new();
        let begin = loop {
            if from == 0 {
                break 0;
            }
            let end = from;
            from = end.saturating_sub(BUFFER_SIZE);
            piece.resize((end - from) as usize, 0);
            file.read_exact_at(&mut piece, from).ok()?;
            if let Some(newline) = memchr::memrchr(b'\n', &piece) {
                break from + newline as u64 + 1;
            }
        };
        let len = open.size - begin;
        let mut start = vec![0; len.min(BUFFER_SIZE) as usize];
        file.read_exact_at(&mut start, begin).ok()?;
        Some(UnfinishedLine { len, start })
    }

    /// Appends as many lines as fit into the current file, and at least one if it is empty. If none
    /// fits, rotates the file instead.
    fn append_some(
        &mut self,
        lines: &[u8],
        continues_line: bool,
    ) -> Result<usize, (usize, io::Error)> {
        let max_size = self.max_size;
        let retry_at_size = self.retry_at_size;
        let index = self.index.clone();
        let waits = self.waits;

        let open = self.ensure_open(continues_line).map_err(|error| (0, error))?;
        let continues_line = continues_line && open.ends_mid_line;
        if open.ends_mid_line && !continues_line {
            open.file.write_all(b"\n").map_err(|error| (0, error))?;
            open.ends_mid_line = false;
            open.size += 1;
        }

        let may_rotate = open.regular && !open.is_descriptor && open.size >= retry_at_size;
        let max_size = if may_rotate { max_size } else { None };
        let Some(fit) = bytes_that_fit(lines, open.size, max_size, continues_line) else {
            self.rotate();
            return Ok(0);
        };
        if let Some((spans, at)) = index
            && open.regular
            && !continues_line
        {
            spans.locked().record(open.id.1, open.size, at);
        }

        let mut written = 0;
        while written < fit {
            match open.file.write(&lines[written..fit]) {
                Ok(0) => {
                    return Err(open
                        .discard_partial_line(&lines[..written], io::ErrorKind::WriteZero.into()));
                }
                Ok(n) => {
                    if !open.regular {
                        note_progress();
                    }
                    written += n;
                    open.size += n as u64;
                    open.ends_mid_line = lines[written - 1] != b'\n';
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if waits && error.kind() == io::ErrorKind::WouldBlock => {
                    let _ = poll(
                        &mut [PollFd::new(open.file.as_fd(), PollFlags::POLLOUT)],
                        PollTimeout::NONE,
                    );
                }
                Err(error) => return Err(open.discard_partial_line(&lines[..written], error)),
            }
        }
        Ok(fit)
    }

    /// Returns the file to write to, after reopening it if necessary.
    fn ensure_open(&mut self, continues_line: bool) -> io::Result<&mut OpenFile> {
        let now = clock::now();
        let is_usable = match &mut self.file {
            // The owner of an internal file checks it, because only the owner can replace its
            // contents.
            Some(_) if self.access.is_none() => true,
            // Finish a line in the file in which it began.
            Some(open) if continues_line && open.ends_mid_line && open.is_linked() => true,
            Some(open) if open.checked_at.is_some_and(|seen| now < seen + PATH_CHECK_INTERVAL) => {
                true
            }
            Some(open) => {
                if open.is_at(&self.path) {
                    open.checked_at = Some(now);
                    true
                } else {
                    open.checked_at = None;
                    let was_moved = open.is_linked() && !self.path.exists();
                    was_moved && now < *self.missing_since.get_or_insert(now) + MOVE_GRACE_PERIOD
                }
            }
            None => false,
        };

        if !is_usable {
            self.missing_since = None;
            match self.open() {
                Ok(open) => self.file = Some(open),
                // The file was moved and no new one can be created, so keep writing to the moved
                // file. A refusal is reported instead, because it does not pass by
                // itself.
                Err(error)
                    if !safe_path::is_refusal(&error)
                        && self.file.as_ref().is_some_and(OpenFile::is_linked) => {}
                Err(error) => {
                    self.file = None;
                    return Err(error);
                }
            }
        }
        self.file.as_mut().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn open(&mut self) -> io::Result<OpenFile> {
        let Some(access) = self.access.clone() else {
            let file =
                append_options().create(true).mode(permissions::DEFAULT_MODE).open(&self.path)?;
            let open = OpenFile::new(file, None)?;
            // A file that is as it was closed needs no look at its last line.
            if self.closed_end == Some(open.end()) {
                return Ok(open);
            }
            return OpenFile::new(open.file, safe_path::resolve(&self.path).ok().as_ref());
        };

        if !self.is_of_supervisord
            && let Some(point) = woodward_model::util::fstab::BareMounts::read().above(&self.path)
        {
            return Err(io::Error::other(point.to_string()));
        }

        let entry = access.resolve(&self.path, self.device_id)?;
        let open = match entry.open_to_append(Accept::Streams) {
            Ok(file) => {
                if self.device_id.is_none()
                    && let Err(error) = access.apply_to_existing(&entry, &file)
                {
                    tracing::warn!(target: "woodward::record::files::rotate", file = %self.path.display(), %error, "cannot change the owner and mode of the log file");
                }
                OpenFile::new(file, Some(&entry))?
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.create(&entry, &access)?
            }
            Err(error) => return Err(error),
        };
        self.device_id = Some(open.id.0);
        Ok(open)
    }

    fn create(&mut self, entry: &Entry, access: &LogPermissions) -> io::Result<OpenFile> {
        if self.device_id.is_none() && self.max_size.is_some() && !self.is_of_supervisord {
            rotated_files::init_manifest(entry);
        }

        match entry.create(access.creation_mode(self.previous.as_ref())) {
            Ok(file) => {
                if let Err(error) = access.apply_to_new(&file, self.previous.as_ref()) {
                    let file = self.path.display();
                    tracing::warn!(target: "woodward::record::files::rotate", %file, %error, "cannot set the owner and mode of the log file");
                }
                OpenFile::new(file, None)
            }
            // logrotate created the file first.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                let entry = safe_path::resolve(&self.path)?;
                OpenFile::new(entry.open_to_append(Accept::Streams)?, Some(&entry))
            }
            Err(error) => Err(error),
        }
    }

    /// Rotates the file. If that fails, the file keeps growing, so that no line is lost.
    fn rotate(&mut self) {
        let Some(open) = self.file.take() else { return };
        self.previous = open.file.metadata().ok();
        self.retry_at_size = 0;
        self.was_rotated = true;
        if let Err(error) = self.rename_files() {
            self.retry_at_size = open.size + (open.size / 4).max(4096);
            tracing::warn!(target: "woodward::record::files::rotate", file = %self.path.display(), %error, "cannot rotate the log file; it keeps growing until rotation succeeds");
        }
    }

    /// Renames the file that was just closed. The path is walked again, which saves a descriptor
    /// for each log.
    fn rename_files(&mut self) -> io::Result<()> {
        if self.access.is_none() {
            return rotated_files::rotate(
                &safe_path::locate(&self.path)?,
                self.keep,
                DirectoryKind::Own,
            );
        }

        match safe_path::resolve(&self.path) {
            Ok(entry) if self.previous.as_ref().is_none_or(|closed| entry.is(closed)) => {
                if self.is_of_supervisord {
                    return rotated_files::rotate(&entry, self.keep, DirectoryKind::Supervisord);
                }
                self.found_damage |= rotated_files::repair_manifest(&entry)?;
                rotated_files::rotate(&entry, self.keep, DirectoryKind::Shared)
            }
            // The file has been moved away, and the next write opens or reports whatever has its
            // name now.
            _ => Ok(()),
        }
    }
}

impl OpenFile {
    /// `entry` is the place of a file that existed already.
    fn new(file: File, entry: Option<&Entry>) -> io::Result<OpenFile> {
        let metadata = file.metadata()?;
        let regular = metadata.is_file();
        let mut open = OpenFile {
            file,
            id: (metadata.dev(), metadata.ino()),
            regular,
            is_descriptor: entry.is_some_and(Entry::is_descriptor),
            size: if regular { metadata.len() } else { 0 },
            checked_at: None,
            ends_mid_line: false,
        };
        open.ends_mid_line =
            entry.and_then(|entry| open.last_byte(entry)).is_some_and(|byte| byte != b'\n');
        Ok(open)
    }

    fn end(&self) -> FileEnd {
        FileEnd { device: self.id.0, inode: self.id.1, size: self.size }
    }

    /// Opens this file for reading, if it is still at `entry`.
    fn reader(&self, entry: &Entry) -> Option<File> {
        let file = entry.open_to_read(Accept::Regular).ok()?;
        file.metadata().is_ok_and(|now| (now.dev(), now.ino()) == self.id).then_some(file)
    }

    fn last_byte(&self, entry: &Entry) -> Option<u8> {
        let offset = self.size.checked_sub(1)?;
        let mut last = [0];
        self.reader(entry)?.read_exact_at(&mut last, offset).ok().map(|()| last[0])
    }

    /// Returns whether `path` still refers to this file. Also updates the size, because another
    /// program may have truncated the file (`copytruncate`) or written to it.
    fn is_at(&mut self, path: &Path) -> bool {
        let Ok(now) = std::fs::metadata(path) else { return false };
        let is_same = (now.dev(), now.ino()) == self.id;
        if self.regular && is_same {
            self.ends_mid_line &= now.len() >= self.size;
            self.size = now.len();
        }
        is_same
    }

    fn is_linked(&self) -> bool {
        self.file.metadata().is_ok_and(|file| file.nlink() > 0)
    }

    /// Handles a failed write, as on a full disk. The incomplete last line of `written` is removed
    /// from the file, so that it can be reported as lost entirely. Returns the number of bytes
    /// in complete lines.
    fn discard_partial_line(&mut self, written: &[u8], error: io::Error) -> (usize, io::Error) {
        let whole = memchr::memrchr(b'\n', written).map_or(0, |newline| newline + 1);
        let part = (written.len() - whole) as u64;
        let alone = self.regular && self.file.metadata().is_ok_and(|file| file.len() == self.size);
        if part > 0 && alone && self.file.set_len(self.size - part).is_ok() {
            self.size -= part;
            self.ends_mid_line = false;
        }
        (whole, error)
    }
}

fn append_options() -> OpenOptions {
    let mut options = OpenOptions::new();
    // Opening a FIFO without a reader must fail instead of blocking.
    options.append(true).custom_flags(nix::fcntl::OFlag::O_NONBLOCK.bits());
    options
}

/// Returns how many bytes of `lines` fit into a file of `size` bytes, or `None` if it must be
/// rotated first. The rest of a continued line (`continues_line`) always stays with its beginning.
fn bytes_that_fit(
    lines: &[u8],
    size: u64,
    max_size: Option<u64>,
    continues_line: bool,
) -> Option<usize> {
    let Some(max) = max_size else { return Some(lines.len()) };
    let room = usize::try_from(max.saturating_sub(size)).unwrap_or(usize::MAX);
    if lines.len() <= room {
        return Some(lines.len());
    }
    match memchr::memrchr(b'\n', &lines[..room]) {
        Some(newline) => Some(newline + 1),
        None if size == 0 || continues_line => {
            Some(memchr::memchr(b'\n', lines).map_or(lines.len(), |newline| newline + 1))
        }
        None => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(max_size: u64, keep: u32, lines: &str, files: &[(&str, &str)]) {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("x.log");
        let mut file = RotatingFile::new(path.clone(), Some(max_size), keep);
        file.append(lines.as_bytes()).expect("written");
        let mut found: Vec<String> = std::fs::read_dir(dir.path())
            .expect("a directory")
            .map(|entry| entry.expect("an entry").file_name().into_string().expect("a name"))
            .collect();
        found.sort();
        let names: Vec<&str> = files.iter().map(|(name, _)| *name).collect();
        assert_eq!(found, names);
        for (name, text) in files {
            assert_eq!(
                std::fs::read_to_string(dir.path().join(name)).expect("a file"),
                *text,
                "{name}"
            );
        }
    }

    #[test]
    fn a_file_is_rotated_between_lines() {
        check(8, 5, "one\ntwo\nthree\n", &[("x.log", "three\n"), ("x.log.1", "one\ntwo\n")]);
        check(10, 5, "one\ntwo\nthree\n", &[("x.log", "three\n"), ("x.log.1", "one\ntwo\n")]);
    }

    #[test]
    fn only_the_configured_number_of_rotated_files_is_kept() {
        check(2, 2, "1\n2\n3\n4\n", &[("x.log", "4\n"), ("x.log.1", "3\n"), ("x.log.2", "2\n")]);
        check(2, 0, "1\n2\n3\n4\n", &[("x.log", "4\n")]);
    }

    #[test]
    fn an_interrupted_rotation_loses_nothing_and_a_lower_keep_applies() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("x.log");
        for (name, text) in
            [("x.log.9", "9\n"), ("x.log.3", "3\n"), ("x.log.2", "2\n"), ("x.log", "0\n")]
        {
            std::fs::write(dir.path().join(name), text).expect("written");
        }
        let text = |path: &Path| -> String {
            rotated_files::files(path)
                .iter()
                .map(|file| std::fs::read_to_string(file).expect("a file"))
                .collect()
        };
        assert_eq!(text(&path), "9\n3\n2\n0\n");
        RotatingFile::new(path.clone(), Some(2), 2).append(b"1\n").expect("written");
        assert_eq!(text(&path), "2\n0\n1\n");
    }

    #[test]
    fn a_line_longer_than_the_size_limit_is_not_split() {
        check(4, 1, "longer\n1\n", &[("x.log", "1\n"), ("x.log.1", "longer\n")]);
    }

    #[test]
    fn an_unfinished_last_line_is_terminated_before_appending() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("x.log");
        std::fs::write(&path, "half").expect("written");
        RotatingFile::new(path.clone(), None, 0).append(b"whole\n").expect("written");
        assert_eq!(std::fs::read_to_string(&path).expect("a file"), "half\nwhole\n");
    }

    #[test]
    fn a_file_that_cannot_be_rotated_keeps_growing() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("x.log");
        std::fs::create_dir(dir.path().join(".x.log.rotated.new")).expect("in the way");
        let mut file = RotatingFile::for_service_log(path.clone());
        file.configure(Some(4), 1, Arc::default());
        for _ in 0..3 {
            file.append(b"one\ntwo\n").expect("written");
        }
        assert_eq!(std::fs::read_to_string(&path).expect("a file"), "one\ntwo\n".repeat(3));
    }

    #[test]
    fn logrotate_gets_time_to_create_the_new_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("x.log");
        let moved = dir.path().join("x.log-1");
        let mut file = RotatingFile::for_service_log(path.clone());
        let text = |path: &Path| std::fs::read_to_string(path).expect("a file");
        file.append(b"one\n").expect("written");
        std::fs::rename(&path, &moved).expect("moved");
        file.append(b"two\n").expect("written");
        assert!(!path.exists());
        std::fs::write(&path, "").expect("made");
        file.append(b"three\n").expect("written");
        assert_eq!((text(&moved), text(&path)), ("one\ntwo\n".to_owned(), "three\n".to_owned()));
        // An explicit reopen skips the grace period.
        std::fs::rename(&path, &moved).expect("moved");
        file.reopen_if_moved().expect("opened");
        assert!(path.exists());
    }

    #[test]
    fn a_deleted_internal_file_is_recreated() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("x.jsonl");
        let mut file = RotatingFile::new(path.clone(), None, 0);
        file.append(b"one\n").expect("written");
        std::fs::remove_file(&path).expect("deleted");
        file.close_if_deleted();
        file.append(b"two\n").expect("written");
        assert_eq!(std::fs::read_to_string(&path).expect("a file"), "two\n");
    }

    #[test]
    fn a_fifo_is_never_rotated() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("x.log");
        nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
        let _reader = OpenOptions::new().read(true).write(true).open(&path).expect("open");
        let mut file = RotatingFile::for_service_log(path.clone());
        file.configure(Some(4), 1, Arc::default());
        file.append(b"one\ntwo\nthree\n").expect("written");
        assert_eq!(std::fs::read_dir(dir.path()).expect("a directory").count(), 1);
    }

    // On some hosts, only root may open /dev/full.
    #[cfg(feature = "all-tests")]
    #[test]
    fn a_full_disk_is_an_error_and_the_next_append_tries_again() {
        let mut file = RotatingFile::new(PathBuf::from("/dev/full"), None, 0);
        for _ in 0..2 {
            let unwritten = file.append(b"line\n").expect_err("no room");
            assert_eq!(
                (unwritten.written, unwritten.error.kind()),
                (0, io::ErrorKind::StorageFull)
            );
        }
    }
}
