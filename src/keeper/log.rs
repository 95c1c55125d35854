//! Writes the keeper's warnings to standard error.

use std::fmt;
use std::io::{self, Write};

/// Writes a line to standard error, unless that would block.
pub(crate) fn log_line(text: &str) {
    let mut poll = libc::pollfd { fd: 2, events: libc::POLLOUT, revents: 0 };
    // SAFETY: writes to `poll`.
    if unsafe { libc::poll(&mut poll, 1, 0) } == 1 && poll.revents == libc::POLLOUT {
        write_line(format_args!("woodward: {text}"));
    }
}

/// Writes a line to standard error and ignores errors, such as a full disk. `eprintln!` would panic
/// on them.
pub(crate) fn write_line(text: impl fmt::Display) {
    // A single write, because `log_line` knows only that the first one will not block.
    let _ = io::stderr().write_all(format!("{text}\n").as_bytes());
}
