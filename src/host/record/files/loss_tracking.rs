//! A log file that drops and counts the lines that cannot be written, and notes the loss in the
//! file when it is writable again.

use std::io;
use std::time::Duration;

use nix::sys::statvfs::{Statvfs, statvfs};

use super::rotate::{PartialWrite, RotatingFile};

/// How often a file that cannot be written is tried again. Its next line may be days away.
pub(in crate::record) const RETRY_EVERY: Duration = Duration::from_secs(5);

/// A log file that counts the lines it could not write, and notes the loss once it is writable
/// again.
#[derive(Debug)]
pub(in crate::record) struct LossTrackingFile {
    pub(in crate::record) file: RotatingFile,
    /// The number of lines lost since the last successful write. If it is not zero, the failure
    /// has been reported.
    missed: u64,
    /// How many of the lost lines are already noted in the file. There may have been space for
    /// that notice and nothing else.
    reported: u64,
    /// The last error from the operating system.
    pub(in crate::record) error: String,
}

/// The result of appending lines to a log file.
pub(in crate::record) enum AppendOutcome {
    Written,
    /// `missed` lines were not written. `first` is set if the previous append succeeded.
    Failed {
        missed: u64,
        first: bool,
    },
    /// The lines were written, after `missed` earlier lines were lost.
    Recovered {
        missed: u64,
    },
}

impl LossTrackingFile {
    pub(in crate::record) fn new(file: RotatingFile) -> LossTrackingFile {
        LossTrackingFile { file, missed: 0, reported: 0, error: String::new() }
    }

    pub(in crate::record) fn name(&self) -> String {
        self.file.path().display().to_string()
    }

    /// Returns whether lines were lost since the last successful write.
    pub(in crate::record) fn is_failing(&self) -> bool {
        self.missed > 0
    }

    pub(in crate::record) fn has_room(&self) -> bool {
        self.file.path().parent().is_some_and(|directory| statvfs(directory).is_ok_and(has_room))
    }

    /// Writes the notice about the lost lines alone. Returns their number if that has ended the
    /// failure.
    pub(in crate::record) fn retry(
        &mut self,
        notice: impl FnOnce(u64, &str) -> Vec<u8>,
    ) -> Option<u64> {
        self.file.append(&notice(self.missed - self.reported, &self.error)).ok()?;
        self.reported = 0;

        Some(std::mem::take(&mut self.missed))
    }

    /// Appends `bytes`, preceded by the text from `notice` if earlier lines were lost. For
    /// `continues_line`, see [`RotatingFile::append_partial`].
    pub(in crate::record) fn append(
        &mut self,
        bytes: &[u8],
        lines: u64,
        continues_line: bool,
        notice: impl FnOnce(u64, &str) -> Vec<u8>,
    ) -> AppendOutcome {
        let missed = self.missed;
        let result = if missed == 0 {
            self.file.append_partial(bytes, continues_line)
        } else {
            match self.file.append(&notice(missed - self.reported, &self.error)) {
                Ok(()) => {
                    self.reported = missed;
                    self.file.append(bytes)
                }
                // `written` counts only the bytes of the lines, and not those of the notice.
                Err(unwritten) => Err(PartialWrite { written: 0, ..unwritten }),
            }
        };

        match result {
            Ok(()) if missed == 0 => AppendOutcome::Written,
            Ok(()) => {
                self.missed = 0;
                self.reported = 0;
                AppendOutcome::Recovered { missed }
            }
            Err(PartialWrite { written, error }) => {
                let done = memchr::memchr_iter(b'\n', &bytes[..written]).count() as u64;
                self.error = error_message(&error);
                // Losing the beginning of a long line counts as one lost line.
                let lost = lines.saturating_sub(done).max(1);
                self.missed += lost;
                AppendOutcome::Failed { missed: lost, first: missed == 0 }
            }
        }
    }
}

/// Returns whether a file system has room for a good many lines. A notice alone may fit into the
/// last block of a file on a full disk.
pub(in crate::record) fn has_room(figures: Statvfs) -> bool {
    const ROOM: u128 = 64 << 10;
    let available = u128::from(figures.blocks_available()) * u128::from(figures.fragment_size());
    figures.blocks() == 0 || available >= ROOM
}

/// Returns an error's message without the `(os error 28)` suffix.
pub(in crate::record) fn error_message(error: &io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use super::*;

    #[test]
    fn dropped_lines_are_reported_once_if_only_the_notice_fits() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("a.log");
        let mut file = LossTrackingFile::new(RotatingFile::for_service_log(path.clone()));
        let notice = |missed: u64, _: &str| format!("{missed} dropped\n").into_bytes();

        std::fs::create_dir(&path).expect("in the way");
        assert!(matches!(
            file.append(b"one\n", 1, false, notice),
            AppendOutcome::Failed { missed: 1, first: true }
        ));
        std::fs::remove_dir(&path).expect("away");

        // Simulate a disk with two pages, of which one is free.
        nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
        let mut disk = std::fs::File::options().read(true).write(true).open(&path).expect("open");
        nix::fcntl::fcntl(&disk, nix::fcntl::FcntlArg::F_SETPIPE_SZ(8192)).expect("a small one");
        disk.write_all(&[b'x'; 4096]).expect("room");

        let long = [[b'y'; 5000].as_slice(), b"\n"].concat();
        assert!(matches!(
            file.append(&long, 1, false, notice),
            AppendOutcome::Failed { missed: 1, first: false }
        ));
        let mut text = vec![0; 8192];
        let n = disk.read(&mut text).expect("what was written");
        assert!(text[4096..n].starts_with(b"1 dropped\n"));

        assert!(matches!(
            file.append(b"end\n", 1, false, notice),
            AppendOutcome::Recovered { missed: 2 }
        ));
        let n = disk.read(&mut text).expect("what was written");
        assert_eq!(&text[..n], b"1 dropped\nend\n");
    }
}
