//! Access to input that woodward does not control: it may be endless, or on a file system that
//! never responds.

pub mod hang;
pub mod limits;
pub mod xml;

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use limits::Limit;

/// How long to wait for a file system to deliver a file, or for a pipe to get a writer.
pub const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// How to treat a pipe or terminal whose writer sends nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Silence {
    /// Wait for as long as the writer keeps it open.
    Wait,
    /// Fail after the timeout.
    Fail,
}

/// Reads a configuration file, which may be a pipe or a terminal.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    read_with(path, limits::FILE_SIZE, READ_TIMEOUT, Silence::Wait)
}

/// Reads a file that woodward has recorded. These are much larger than configuration files.
pub fn read_recording(path: &Path) -> io::Result<String> {
    let bytes = read_with(path, limits::RECORDING_SIZE, READ_TIMEOUT, Silence::Wait)?;
    String::from_utf8(bytes)
        .map_err(|_| io::Error::new(ErrorKind::InvalidData, "it is not UTF-8 text"))
}

/// Returns the paths of the entries of a directory.
pub fn list(directory: &Path) -> io::Result<Vec<PathBuf>> {
    hang::within(directory, READ_TIMEOUT, |path| {
        path.read_dir()?.map(|entry| Ok(entry?.path())).collect()
    })
}

/// Returns `path` with its symbolic links resolved, or as written if that fails.
pub fn resolved(path: &Path) -> PathBuf {
    hang::within(path, READ_TIMEOUT, |path| path.canonicalize()).unwrap_or_else(|_| path.to_owned())
}

/// Returns whether both paths lead to the same file or directory.
pub fn is_same_file(one: &Path, other: &Path) -> bool {
    let inode = |path| hang::stat(path).map(|file| (file.st_dev, file.st_ino));
    matches!((inode(one), inode(other)), (Ok(one), Ok(other)) if one == other)
}

/// Reads a regular file for a hint or a warning. It never consumes a pipe, and it waits only
/// briefly.
pub fn peek(path: &Path, length: usize) -> Option<Vec<u8>> {
    let start = hang::within(path, hang::CHECK_TIMEOUT, move |path| {
        let mut start = Vec::new();
        if !path.metadata()?.is_file() {
            return Err(ErrorKind::InvalidInput.into());
        }
        File::open(path)?.take(length as u64).read_to_end(&mut start)?;
        Ok(start)
    });
    start.ok()
}

enum Opened {
    Contents(Vec<u8>),
    Stream(File),
}

/// Reads a file up to a limit.
pub fn read_with(
    path: &Path,
    limit: Limit,
    timeout: Duration,
    silence: Silence,
) -> io::Result<Vec<u8>> {
    // Without this flag, opening a named pipe waits for a writer.
    let open = |path: &Path| File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path);
    read_through(open, path, limit, timeout, silence)
}

/// Like [`read_with`], with a function that opens the file without blocking.
pub fn read_through(
    open: fn(&Path) -> io::Result<File>,
    path: &Path,
    limit: Limit,
    timeout: Duration,
    silence: Silence,
) -> io::Result<Vec<u8>> {
    let opened = hang::within(path, timeout, move |path| {
        let file = open(path)?;
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return Ok(Opened::Stream(file));
        }
        let size = usize::try_from(metadata.len()).unwrap_or(usize::MAX);
        limit.check(size)?;
        // The size can be wrong: the file may grow, or be one of /proc.
        let mut bytes = Vec::with_capacity(size);
        file.take(limit.max as u64 + 1).read_to_end(&mut bytes)?;
        limit.check(bytes.len())?;
        Ok(Opened::Contents(bytes))
    });
    match opened? {
        Opened::Contents(bytes) => Ok(bytes),
        Opened::Stream(stream) => read_stream(stream, limit, timeout, silence),
    }
}

fn read_stream(
    mut stream: File,
    limit: Limit,
    timeout: Duration,
    silence: Silence,
) -> io::Result<Vec<u8>> {
    let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
    let silent =
        || io::Error::new(ErrorKind::TimedOut, "it is a pipe, and no process writes to it");
    // A named pipe that has not had a writer yet reads as empty, but `poll` does not report it as
    // closed.
    let mut may_lack_writer = stream.metadata()?.file_type().is_fifo();
    let mut bytes = Vec::new();
    let mut part = vec![0; 64 << 10];
    let mut timed_out = false;

    loop {
        match stream.read(&mut part) {
            Ok(0) if !may_lack_writer => return Ok(bytes),
            Ok(0) if timed_out => return Err(silent()),
            Ok(0) => {}
            Ok(count) => {
                limit.check(bytes.len() + count)?;
                bytes.extend_from_slice(&part[..count]);
                may_lack_writer = false;
                timed_out = false;
                continue;
            }
            Err(error)
                if !matches!(error.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) =>
            {
                return Err(error);
            }
            Err(_) if timed_out && silence == Silence::Fail => return Err(silent()),
            Err(_) => {}
        }

        match poll(&mut [PollFd::new(stream.as_fd(), PollFlags::POLLIN)], timeout) {
            Ok(0) => timed_out = true,
            Ok(_) => may_lack_writer = false,
            Err(Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Fails if a TOML text has lists that are too long to parse.
pub fn check_toml(text: &str) -> Result<(), limits::Exceeded> {
    limits::TOML_COMMAS.check(memchr::memchr_iter(b',', text.as_bytes()).count())
}
