//! Notes in which second a pipe's lines were read, so that they have times after a crash of the
//! daemon.
//!
//! A file beside the segment has one entry for each second with output: the number of that second's
//! first line, and the second. So a service costs at most one write a second, however much it
//! prints.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crate::os::clock;

/// An entry is two numbers of 8 bytes.
const ENTRY: usize = 16;
/// A file that has reached this size is cut to its second half.
const MAX_BYTES: u64 = 8 << 10;

/// The file of one pipe.
#[derive(Debug)]
pub(in crate::record) struct LineSeconds {
    file: PathBuf,
    /// The second of the last entry that this daemon has written.
    latest: u64,
}

impl LineSeconds {
    pub(in crate::record) fn of(run: &Path, pipe: &str) -> LineSeconds {
        LineSeconds { file: run.join("log").join(format!("{pipe}.seconds")), latest: 0 }
    }

    /// Notes that the lines from `seq` on were read at the time `at`.
    pub(super) fn note(&mut self, seq: u64, at: u64) {
        let second = at / 1000;
        if second == self.latest {
            return;
        }
        self.latest = second;
        if self.append(seq, second).is_err() {
            // The earlier entries would give these lines a wrong time.
            self.remove();
        }
    }

    fn append(&self, seq: u64, second: u64) -> io::Result<()> {
        let mut file = File::options().append(true).create(true).open(&self.file)?;
        file.write_all([seq, second].map(u64::to_le_bytes).as_flattened())?;
        if file.metadata()?.len() >= MAX_BYTES {
            let entries = fs::read(&self.file)?;
            fs::write(&self.file, &entries[entries.len() / ENTRY / 2 * ENTRY..])?;
        }
        Ok(())
    }

    /// Returns a function from a line's number to its time, which is 0 if it is unknown. The time
    /// is the end of the line's second, so that a follower never takes a line for older than it
    /// is.
    pub(super) fn read(&self) -> impl Fn(u64) -> u64 + use<> {
        let bytes = fs::read(&self.file).unwrap_or_default();
        let numbers: Vec<u64> =
            bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
        // The lines that this daemon reads must sort after these.
        let limit = clock::wall().saturating_sub(1);

        move |seq| {
            let entry = numbers.chunks_exact(2).rfind(|entry| entry[0] <= seq);
            entry.map_or(0, |entry| entry[1].saturating_mul(1000).saturating_add(999).min(limit))
        }
    }

    pub(in crate::record) fn remove(&self) {
        let _ = fs::remove_file(&self.file);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_stays_small_and_forgotten_lines_get_no_time() {
        let run = tempfile::tempdir().expect("a directory");
        fs::create_dir(run.path().join("log")).expect("a directory");
        let mut seconds = LineSeconds::of(run.path(), "a");
        (1..=2000).for_each(|seq| seconds.note(seq, 1000 + seq * 500));

        assert!(fs::metadata(&seconds.file).expect("the file").len() < MAX_BYTES);
        assert_eq!([1, 1998, 1999, 2000].map(seconds.read()), [0, 1_000_999, 1_000_999, 1_001_999]);
    }
}
