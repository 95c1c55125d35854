//! Counts the output that the console cannot write to a file, such as the log of `run -d` on a full
//! disk.

use std::time::Duration;

use super::console::StdStream;
use crate::os::clock;
use crate::record::files::loss_tracking::RETRY_EVERY;
use crate::record::output::loss_count::UnnotedLines;

/// The output that has been dropped since the console's file was last writable.
pub(super) struct Loss {
    pub(super) stream: StdStream,
    /// The service whose output was dropped first.
    pub(super) path: String,
    /// The last error from the operating system.
    pub(super) error: String,
    pub(super) dropped: u64,
    /// How many of the dropped lines the file already has a notice of. There may have been space
    /// for that notice and nothing else.
    pub(super) noted: u64,
    pub(super) unnoted: UnnotedLines,
    last_retry: Duration,
}

impl Loss {
    pub(super) fn new(stream: StdStream, path: &str, error: String) -> Loss {
        Loss {
            stream,
            path: path.to_owned(),
            error,
            dropped: 0,
            noted: 0,
            unnoted: UnnotedLines::default(),
            last_retry: clock::precise(),
        }
    }

    /// Returns the notice about the lines that the file does not mention yet, without a newline.
    pub(super) fn notice(&self) -> String {
        format!("{} lines dropped: {}", self.dropped - self.noted, self.error)
    }

    /// Returns whether it is time to try the file without new output, and begins the next interval.
    pub(super) fn take_retry(&mut self) -> bool {
        let now = clock::precise();
        let is_due = now >= self.last_retry + RETRY_EVERY;
        if is_due {
            self.last_retry = now;
        }
        is_due
    }
}
