//! Reads, follows and clears the log files of programs and the activity log.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use http::StatusCode;
use serde_json::Value;
use tokio::time::sleep;
use woodward_model::safe_path::{self, Accept, Entry};
use woodward_model::util::input::hang;
use woodward_model::util::input::limits::RPC_RESPONSE;

use super::RpcFault;
use super::exchange::{Exchange, RESPONSE_TIMEOUT};
use super::methods::{BAD_ARGUMENTS, FAILED, NO_FILE};

/// The time between two reads of a log that is followed.
pub(in crate::control) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of existing bytes that a follower gets.
const FOLLOW_FROM: u64 = 1024;
/// The most bytes that a follower gets at once.
const MAX_CHUNK: u64 = 256 << 10;

/// The error for a log such as `/dev/stdout`, which is the daemon's own output and cannot be read.
pub(in crate::control) const NOT_A_FILE: io::ErrorKind = io::ErrorKind::NotSeekable;

fn is_missing(error: &io::Error) -> bool {
    [io::ErrorKind::NotFound, NOT_A_FILE].contains(&error.kind())
}

fn find(path: &Path) -> io::Result<Entry> {
    let entry = safe_path::resolve(path)?;
    let is_file = !entry.is_descriptor() && entry.metadata()?.is_file();
    if is_file { Ok(entry) } else { Err(NOT_A_FILE.into()) }
}

/// The size and the inode number of a log, and a part of its contents.
type Part = (u64, u64, Vec<u8>);

/// Reads the range of a log that `range` chooses, given its size and its inode number.
async fn read_part(
    path: PathBuf,
    range: impl Fn(u64, u64) -> (u64, u64) + Clone + Send + 'static,
) -> io::Result<Part> {
    let own = path.clone();
    let read = move || {
        let file: File = find(&own)?.open_to_read(Accept::Regular)?;
        let metadata = file.metadata()?;
        let (start, end) = range(metadata.len(), metadata.ino());

        let length =
            usize::try_from(end.min(metadata.len()).saturating_sub(start)).unwrap_or(usize::MAX);
        RPC_RESPONSE.check(length)?;
        let mut bytes = vec![0; length];
        file.read_exact_at(&mut bytes, start.min(metadata.len()))?;
        Ok((metadata.len(), metadata.ino(), bytes))
    };
    hang::in_background("log", &[&path], read).await
}

fn fault(error: &io::Error) -> RpcFault {
    if is_missing(error) { NO_FILE.into() } else { FAILED.with(error) }
}

/// Reads `length` bytes from `offset`. A length of 0 means the rest, and a negative offset counts
/// from the end.
pub(super) async fn read(
    file: Option<PathBuf>,
    offset: i64,
    length: i64,
) -> Result<Value, RpcFault> {
    let file = file.ok_or(NO_FILE)?;
    if length < 0 || offset < 0 && length != 0 {
        return Err(BAD_ARGUMENTS.into());
    }

    let range = move |size: u64, _| {
        let start = if offset < 0 {
            size.saturating_sub(offset.unsigned_abs())
        } else {
            offset.unsigned_abs()
        };
        (start, if length == 0 { size } else { start.saturating_add(length.unsigned_abs()) })
    };
    let (_, _, bytes) = read_part(file, range).await.map_err(|error| fault(&error))?;
    Ok(String::from_utf8_lossy(&bytes).into())
}

/// Returns the last `length` bytes unless the log ends at `offset`, the size, and whether more than
/// `length` bytes follow `offset`.
pub(super) async fn tail(
    file: Option<PathBuf>,
    offset: i64,
    length: i64,
) -> Result<Value, RpcFault> {
    let overflows = move |size: u64| i128::from(size) > i128::from(offset) + i128::from(length);
    let range = move |size: u64, _| {
        let has_new_bytes = overflows(size) || i128::from(size) > i128::from(offset);
        let wanted = if has_new_bytes { length.max(0).unsigned_abs() } else { 0 };
        (size.saturating_sub(wanted), size)
    };

    let part = match file {
        Some(file) => read_part(file, range).await,
        None => Err(io::ErrorKind::NotFound.into()),
    };
    let (size, has_overflow, bytes) = match part {
        Ok((size, _, bytes)) => (size, overflows(size), bytes),
        Err(error) if is_missing(&error) => (0, false, Vec::new()),
        Err(error) => return Err(fault(&error)),
    };
    Ok(Value::Array(vec![String::from_utf8_lossy(&bytes).into(), size.into(), has_overflow.into()]))
}

/// Empties a log. Its writer notices that, as it does after logrotate.
pub(super) async fn clear(path: PathBuf) -> Result<(), RpcFault> {
    let own = path.clone();
    let clear = move || find(&own)?.open_to_append(Accept::Regular)?.set_len(0);

    match hang::in_background("log", &[&path], clear).await {
        Err(error) if !is_missing(&error) => Err(fault(&error)),
        _ => Ok(()),
    }
}

/// A position in a log that is followed.
pub(in crate::control) struct Cursor {
    file: PathBuf,
    inode: u64,
    offset: u64,
}

impl Cursor {
    /// Returns the last `length` bytes of a log, and the position after them.
    pub(in crate::control) async fn open(
        file: PathBuf,
        length: u64,
    ) -> io::Result<(Vec<u8>, Cursor)> {
        let range = move |size: u64, _| (size.saturating_sub(length), size);
        let (offset, inode, bytes) = read_part(file.clone(), range).await?;
        Ok((bytes, Cursor { file, inode, offset }))
    }

    /// Returns the bytes that have been added. A file that was rotated or cleared is read from its
    /// beginning.
    pub(in crate::control) async fn advance(&mut self) -> Vec<u8> {
        let Cursor { inode, offset, .. } = *self;
        let start =
            move |size: u64, now: u64| if now == inode && size >= offset { offset } else { 0 };
        let range = move |size, now| (start(size, now), start(size, now) + MAX_CHUNK);
        let Ok((size, now, mut bytes)) = read_part(self.file.clone(), range).await else {
            return Vec::new();
        };

        // A character that is cut off is left for the next read.
        let cut = bytes.utf8_chunks().last().map_or(0, |chunk| chunk.invalid().len());
        bytes.truncate(bytes.len() - cut);
        self.offset = start(size, now) + bytes.len() as u64;
        self.inode = now;
        bytes
    }
}

/// Sends the end of a log and everything that is added to it, until the client disconnects.
pub(super) async fn follow(
    exchange: &mut Exchange,
    file: Option<PathBuf>,
) -> Result<(), StatusCode> {
    let file = file.ok_or(StatusCode::NOT_FOUND)?;
    let (mut bytes, mut cursor) =
        Cursor::open(file, FOLLOW_FROM).await.map_err(|_| StatusCode::NOT_FOUND)?;

    let chunks = exchange.respond_in_chunks("text/plain;charset=utf-8");
    loop {
        if bytes.is_empty() {
            sleep(POLL_INTERVAL).await;
        } else if chunks.send_timeout(bytes.into(), RESPONSE_TIMEOUT).await.is_err() {
            return Ok(());
        }
        if exchange.is_closed() {
            break;
        }
        bytes = cursor.advance().await;
    }

    // A client that has closed only its sending side still reads.
    drop(chunks);
    exchange.flush().await;
    Ok(())
}
