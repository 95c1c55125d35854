//! A ring buffer with the last output lines of one child. It allocates no memory until the first
//! line.

use std::collections::VecDeque;

use woodward_engine::Time;

use crate::record::Line;

/// The ring holds at most one line per this many bytes of capacity, which limits the overhead of
/// many short lines.
const BYTES_PER_LINE: usize = 64;

/// The last lines of a child, oldest first. When the ring is full, the oldest lines are dropped.
/// They are not lost, because the sinks have them.
#[derive(Debug)]
pub(in crate::record) struct Ring {
    /// The maximum number of bytes of text.
    capacity: usize,
    /// The read time for the lines that are pushed next.
    read_time: ReadTime,
    /// The stored lines, or `None` before the first line.
    contents: Option<Box<Contents>>,
}

#[derive(Debug, Default)]
struct Contents {
    bytes: VecDeque<u8>,
    lines: VecDeque<LineInfo>,
    /// The line that has no newline yet.
    unfinished: Option<(LineInfo, Vec<u8>)>,
}

/// When a line was read, on the monotonic clock. It counts steps of 64 ms so that it fits into 32
/// bits. 0 means that an earlier daemon read the line.
pub(in crate::record) type ReadTime = u32;

#[derive(Clone, Copy, Debug)]
struct LineInfo {
    seq: u64,
    at: u64,
    generation: u64,
    len: u32,
    read_time: ReadTime,
}

impl Ring {
    /// Creates an empty ring for `capacity` bytes of text.
    pub(in crate::record) fn new(capacity: usize) -> Ring {
        Ring { capacity, read_time: 0, contents: None }
    }

    /// Sets the monotonic read time for the lines that are pushed from now on.
    pub(in crate::record) fn set_read_time(&mut self, now: Time) {
        self.read_time = ReadTime::try_from(now.0 >> 6).unwrap_or(ReadTime::MAX).max(1);
    }

    /// Adds a line.
    pub(in crate::record) fn push(&mut self, seq: u64, at: u64, generation: u64, text: &[u8]) {
        let text = &text[..text.len().min(self.capacity)];
        let kept = self.contents.get_or_insert_default();
        while kept.lines.len() >= self.capacity / BYTES_PER_LINE
            || kept.bytes.len() + text.len() > self.capacity
        {
            let Some(oldest) = kept.lines.pop_front() else { break };
            kept.bytes.drain(..oldest.len as usize);
        }
        kept.bytes.extend(text);
        let len = u32::try_from(text.len()).unwrap_or(0);
        kept.lines.push_back(LineInfo { seq, at, generation, len, read_time: self.read_time });
    }

    /// Returns the last lines of a batch that fit into the ring. Earlier lines would be dropped
    /// immediately.
    pub(in crate::record) fn fitting_tail<'b>(&self, batch: &'b [u8]) -> &'b [u8] {
        let mut from = batch.len().saturating_sub(self.capacity);
        if from > 0 {
            // If a single line is larger than the ring, keep its end.
            let first = memchr::memchr(b'\n', &batch[from..])
                .filter(|newline| from + newline + 1 < batch.len());
            from += first.map_or(0, |newline| newline + 1);
        }
        let mut newlines = memchr::memrchr_iter(b'\n', &batch[from..]);
        // Find the newline before the last lines that fit.
        match newlines.nth(self.capacity / BYTES_PER_LINE) {
            Some(before) => &batch[from + before + 1..],
            None => &batch[from..],
        }
    }

    /// Sets the unfinished line. Empty text means that there is none.
    pub(in crate::record) fn set_unfinished(
        &mut self,
        seq: u64,
        at: u64,
        generation: u64,
        text: &[u8],
    ) {
        let meta = LineInfo { seq, at, generation, len: 0, read_time: self.read_time };
        let open = (!text.is_empty()).then(|| (meta, text.to_vec()));
        if open.is_some() || self.contents.is_some() {
            self.contents.get_or_insert_default().unfinished = open;
        }
    }

    /// Returns the last `n` lines read at or after `since`, oldest first. The unfinished line is
    /// included.
    pub(in crate::record) fn last(
        &self,
        n: usize,
        since: ReadTime,
        path: &str,
    ) -> Vec<(ReadTime, Line)> {
        let line = |meta: &LineInfo, text: &[u8]| {
            let line = Line {
                seq: meta.seq,
                at: meta.at,
                path: path.to_owned(),
                generation: meta.generation,
                text: String::from_utf8_lossy(text).into_owned(),
                stream: None,
            };
            (meta.read_time, line)
        };
        let Some(kept) = &self.contents else { return Vec::new() };
        let mut found: Vec<(ReadTime, Line)> =
            kept.unfinished.iter().map(|(meta, text)| line(meta, text)).collect();
        let mut end = kept.bytes.len();
        let later = kept.lines.iter().rev().take_while(|meta| meta.read_time >= since);
        for meta in later.take(n.saturating_sub(found.len())) {
            let start = end - meta.len as usize;
            let text: Vec<u8> = kept.bytes.range(start..end).copied().collect();
            found.push(line(meta, &text));
            end = start;
        }
        found.truncate(n);
        found.reverse();
        found
    }

    /// Returns whether a line of this generation contains `text`.
    pub(in crate::record) fn contains(&self, generation: u64, text: &str) -> bool {
        let lines = self.last(usize::MAX, 0, "");
        lines.iter().any(|(_, line)| line.generation == generation && line.text.contains(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: usize = 64 << 10;
    const LINES: usize = BYTES / BYTES_PER_LINE;

    /// Returns the number of bytes and the number of lines.
    fn size(ring: &Ring) -> (usize, usize) {
        ring.contents.as_ref().map_or((0, 0), |kept| (kept.bytes.len(), kept.lines.len()))
    }

    fn texts(ring: &Ring, n: usize) -> Vec<String> {
        ring.last(n, 0, "a").into_iter().map(|(_, line)| line.text).collect()
    }

    #[test]
    fn the_last_lines_come_oldest_first_and_the_unfinished_one_last() {
        let mut ring = Ring::new(BYTES);
        for (seq, text) in [b"one", b"two"].iter().enumerate() {
            ring.push(seq as u64, 0, 1, *text);
        }
        assert_eq!(texts(&ring, 10), ["one", "two"]);
        assert_eq!(texts(&ring, 1), ["two"]);
        ring.set_unfinished(2, 0, 1, b"thr");
        assert_eq!(texts(&ring, 2), ["two", "thr"]);
        assert!(ring.contains(1, "hr") && !ring.contains(2, "hr"));
        ring.set_unfinished(2, 0, 1, b"");
        assert_eq!(texts(&ring, 0), [""; 0]);
    }

    #[test]
    fn a_ring_is_bounded_in_bytes_and_lines() {
        let mut ring = Ring::new(BYTES);
        for seq in 0..5000 {
            ring.push(seq, 0, 1, b"x");
        }
        assert_eq!(size(&ring), (LINES, LINES));
        assert_eq!(ring.last(1, 0, "a")[0].1.seq, 4999);
        for seq in 0..100 {
            ring.push(seq, 0, 1, &[b'y'; 1000]);
        }
        assert!(size(&ring).0 <= BYTES && size(&ring).1 == BYTES / 1000);
        ring.push(0, 0, 1, &vec![b'z'; 2 * BYTES]);
        assert_eq!(size(&ring), (BYTES, 1));
    }

    #[test]
    fn only_the_tail_of_a_large_batch_is_kept() {
        let batch = b"0123456789\n".repeat(BYTES / 5);
        let tail = Ring::new(BYTES).fitting_tail(&batch);
        assert_eq!(tail.iter().filter(|byte| **byte == b'\n').count(), LINES);
        assert_eq!(&tail[..3], b"012");
        assert_eq!(Ring::new(BYTES).fitting_tail(b"a\nb\n"), b"a\nb\n");
        let long = [vec![b'x'; 2 * BYTES], b"\nend\n".to_vec()].concat();
        assert_eq!(Ring::new(BYTES).fitting_tail(&long), b"end\n");
        assert_eq!(Ring::new(BYTES).fitting_tail(&long[..long.len() - 4]).len(), BYTES);
    }
}
