//! Remembers when each part of a log file was written, so that a file without timestamps can be
//! searched by time.
//!
//! The index is kept in memory and has a fixed size. When it is full, old neighbours are merged, so
//! recent times are exact and older ones are known to about a sixteenth of their age.

use serde::{Deserialize, Serialize};

/// The number of spans at which the index is compacted, and the number that may remain afterwards.
const CAPACITY: (usize, usize) = (512, 448);
/// A span may be as long as its age divided by this number.
const PRECISION: u64 = 16;
/// A span of at most this many milliseconds counts as one timestamp.
pub(crate) const EXACT: u64 = 1000;

/// A part of a log file. It ends where the next span of the same file begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    /// The inode of the file, which rotation does not change.
    pub(crate) inode: u64,
    /// The offset of the first byte.
    pub(crate) offset: u64,
    /// The time of the first line, in milliseconds since 1970.
    pub(crate) earliest: u64,
    /// The time of the last line.
    pub(crate) latest: u64,
}

/// The spans of one log file and its rotated files, oldest first.
#[derive(Debug, Default)]
pub(in crate::record) struct Spans(pub(in crate::record) Vec<Span>);

impl Spans {
    /// Records that lines with the time `at` were written at `offset`.
    pub(in crate::record) fn record(&mut self, inode: u64, offset: u64, at: u64) {
        match self.0.last() {
            Some(last) if last.inode == inode && last.offset < offset && last.latest == at => {
                return;
            }
            Some(last) if last.inode == inode && last.offset < offset => {}
            // The file was truncated, or it is a new file, which may have the inode of a deleted
            // one.
            _ => self.0.retain(|span| span.inode != inode),
        }
        self.0.push(Span { inode, offset, earliest: at, latest: at });
        if self.0.len() >= CAPACITY.0 {
            self.compact(at);
        }
    }

    fn compact(&mut self, now: u64) {
        self.0.dedup_by(|next, span| {
            let (earliest, latest) =
                (span.earliest.min(next.earliest), span.latest.max(next.latest));
            let allowed = (now.saturating_sub(latest) / PRECISION).max(EXACT);
            let merge = span.inode == next.inode && latest - earliest <= allowed;
            if merge {
                span.earliest = earliest;
                span.latest = latest;
            }
            merge
        });
        self.0.drain(..self.0.len().saturating_sub(CAPACITY.1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_week_of_output_fits_and_keeps_its_precision() {
        let mut spans = Spans::default();
        let seconds = 7 * 86_400;
        (0..seconds).for_each(|second| spans.record(1, second * 10, second * 1000));
        assert!(spans.0.len() < CAPACITY.0 && spans.0[0].offset == 0);
        for span in &spans.0 {
            assert_eq!(span.earliest, span.offset * 100);
            assert!(
                span.latest - span.earliest
                    <= ((seconds * 1000 - span.latest) / PRECISION).max(EXACT)
            );
        }
    }

    #[test]
    fn a_truncated_file_loses_its_spans() {
        let mut spans = Spans::default();
        for (inode, offset, at) in [(1, 0, 1), (2, 0, 2), (2, 50, 3), (2, 0, 4)] {
            spans.record(inode, offset, at);
        }
        assert_eq!(
            spans.0.iter().map(|span| (span.inode, span.earliest)).collect::<Vec<_>>(),
            [(1, 1), (2, 4)]
        );
    }
}
