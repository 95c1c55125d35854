//! Finds a log file's rotated files, and divides all of them into regions with known time bounds.

use std::cmp::Reverse;
use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use woodward_model::safe_path::{self, Accept, Entry};
use woodward_model::util::sort::StableSort;

use super::program::Program;
use crate::record::files::spans::Span;

/// The extensions that logrotate gives to compressed files, and the programs that decompress them.
const COMPRESSED: [(&str, &str); 4] =
    [(".gz", "gzip"), (".zst", "zstd"), (".xz", "xz"), (".bz2", "bzip2")];
/// The kernel takes modification times from a coarse clock, which lags by up to this many
/// milliseconds.
const MTIME_LAG: u64 = 10;

/// An open log file, current or rotated.
pub(crate) struct LogFile {
    /// Its name at the time it was opened.
    pub name: PathBuf,
    file: File,
    metadata: Metadata,
    decompressor: Option<&'static str>,
    /// The number at the end of its name: 0 for the current file, and `None` for a date.
    number: Option<u32>,
}

/// A range of bytes whose lines were written between two times.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Region {
    /// The index of its file.
    pub part: usize,
    bytes: (u64, u64),
    /// No line is older than this.
    pub earliest: u64,
    /// No line is newer than this.
    pub latest: u64,
    /// Whether the daemon recorded the bounds. Otherwise they are estimated from the times of the
    /// files.
    pub is_indexed: bool,
}

/// Opens a log file and its rotated files, oldest first. Files that cannot be opened are returned
/// separately.
pub(crate) fn open(current: &Path) -> (Vec<LogFile>, Vec<(PathBuf, io::Error)>) {
    // Rotation happens next to the target of a symbolic link.
    let current = match safe_path::resolve(current) {
        Ok(entry) => entry,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return (Vec::new(), Vec::new()),
        Err(error) => return (Vec::new(), vec![(current.to_owned(), error)]),
    };
    let directory = current.directory();
    let inode = || Some(directory.resolve(current.name()).ok()?.metadata().ok()?.ino());
    let mut parts = Vec::new();
    let mut failures = Vec::new();

    // A rotation while the files are being opened can hide one of them.
    for _ in 0..10 {
        let before = (list_file_names(&current), inode());
        parts = Vec::new();
        failures = Vec::new();
        for (name, number, decompressor) in before.0.iter().cloned() {
            let opened = directory.resolve(&name).and_then(|entry| open_regular(&entry));
            let name = directory.path().join(name);
            match opened {
                Ok(Some((metadata, file))) => {
                    parts.push(LogFile { name, file, metadata, decompressor, number })
                }
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    failures.push((name, error))
                }
                Ok(None) | Err(_) => {}
            }
        }

        if before == (list_file_names(&current), inode()) {
            break;
        }
    }

    let by_number = parts.iter().all(|part| part.number.is_some());
    parts.stable_sort_by_key(|part| {
        let is_current = part.number == Some(0);
        let modified = if by_number { None } else { part.metadata.modified().ok() };
        (is_current, modified, Reverse(part.number))
    });
    (parts, failures)
}

/// Opens a regular file. Opening a FIFO or a device could block, or take lines away from its
/// reader.
fn open_regular(entry: &Entry) -> io::Result<Option<(Metadata, File)>> {
    if entry.is_descriptor() || !entry.metadata()?.is_file() {
        return Ok(None);
    }
    let file = entry.open_to_read(Accept::Regular)?;
    Ok(Some((file.metadata()?, file)))
}

/// Lists `web.log` and names such as `web.log.1`, `web.log.2.gz` and `web.log-20261121`.
fn list_file_names(current: &Entry) -> Vec<(OsString, Option<u32>, Option<&'static str>)> {
    let base = current.name().to_string_lossy();
    let rotated = |name: OsString| {
        let suffix = name.to_str()?.strip_prefix(&*base)?;
        let compressed = COMPRESSED
            .iter()
            .find_map(|(end, program)| Some((suffix.strip_suffix(end)?, Some(*program))));
        let (suffix, decompressor) = compressed.unwrap_or((suffix, None));
        let digits = suffix.strip_prefix(['.', '-'])?;
        let is_date = digits.len() >= 8
            && digits.bytes().all(|byte| byte.is_ascii_digit() || b"-_".contains(&byte));
        let number = digits
            .parse()
            .ok()
            .filter(|number| suffix.starts_with('.') && (1..10_000).contains(number));
        (is_date || number.is_some()).then(|| (name.clone(), number, decompressor))
    };
    let mut names: Vec<_> = current.directory().names().into_iter().filter_map(rotated).collect();
    names.stable_sort();
    names.push((current.name().to_owned(), Some(0), None));
    names
}

/// Divides the files into regions, oldest first. `spans` is the daemon's index of the files.
pub(crate) fn regions(parts: &[LogFile], spans: &[Span]) -> Vec<Region> {
    let born = |part: &LogFile| millis(part.metadata.created());
    let mut regions: Vec<Region> = Vec::new();
    for (index, part) in parts.iter().enumerate().filter(|(_, part)| part.metadata.len() > 0) {
        let length = part.metadata.len();
        let is_plain = part.decompressor.is_none();
        let modified = millis(part.metadata.modified());

        // A compressed file, or a copy made by `copytruncate`, was created after its lines were
        // written.
        let is_original = is_plain
            && born(part) <= modified
            && parts.last().is_some_and(|last| born(part) <= born(last));
        let created = if is_original { born(part) } else { 0 };
        let earliest = regions.last().map_or(created, |previous| previous.latest.min(modified));
        let mut region = Region {
            part: index,
            bytes: (0, length),
            earliest,
            latest: modified + MTIME_LAG,
            is_indexed: false,
        };

        for span in spans
            .iter()
            .filter(|span| is_plain && span.inode == part.metadata.ino() && span.offset < length)
        {
            if span.offset > region.bytes.0 {
                let latest =
                    if region.is_indexed { region.latest } else { span.earliest.saturating_sub(1) };
                regions.push(Region { bytes: (region.bytes.0, span.offset), latest, ..region });
            }
            let bytes = (span.offset, length);
            let earliest = span.earliest;
            let latest = span.latest;
            region = Region { part: index, bytes, earliest, latest, is_indexed: true };
        }
        regions.push(region);
    }
    regions
}

impl LogFile {
    /// Shortens a region to its last `count` lines. If it has too few, this returns `None` and
    /// subtracts them from `count`.
    pub fn shorten(&self, region: &mut Region, count: &mut usize) -> Option<()> {
        let mut buffer = vec![0; 64 << 10];
        let mut end = region.bytes.1;
        while end > region.bytes.0 && self.decompressor.is_none() {
            let start = end.saturating_sub(buffer.len() as u64).max(region.bytes.0);
            let block = &mut buffer[..(end - start) as usize];
            self.file.read_exact_at(block, start).ok()?;
            for newline in memchr::memrchr_iter(b'\n', block) {
                if *count == 0 {
                    region.bytes.0 = start + newline as u64 + 1;
                    return Some(());
                }
                *count -= 1;
            }
            end = start;
        }
        None
    }

    /// Returns a reader for the text of one of this file's regions. The readers of a file share its
    /// offset, so only one may be in use.
    pub fn read(&self, region: &Region) -> io::Result<Box<dyn Read>> {
        let mut file = self.file.try_clone()?;
        file.seek(SeekFrom::Start(region.bytes.0))?;
        Ok(match self.decompressor {
            Some(program) => Box::new(Program::start_as_owner(program, &["-dc"], file)?),
            None => Box::new(file.take(region.bytes.1 - region.bytes.0)),
        })
    }
}

fn millis(time: io::Result<SystemTime>) -> u64 {
    time.ok()
        .and_then(|time| time.duration_since(UNIX_EPOCH).ok())
        .map_or(0, |since| since.as_millis() as u64)
}
