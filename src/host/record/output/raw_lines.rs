//! Reassembles long lines for raw output.
//!
//! The logger passes a long line on in pieces. Raw output holds the pieces back until the line is
//! complete, so that the output of other services never appears inside it. Only a line that has
//! stalled is released earlier.

use std::collections::HashMap;

use woodward_model::util::input::limits::RAW_LINE;

/// More text than this is a large record, and not a prompt or a progress indicator, so it stays
/// whole.
const MAX_RELEASED: usize = 64 << 10;

/// The incomplete lines, by the token of their pipe.
#[derive(Default)]
pub(in crate::record) struct RawLines(HashMap<u64, Incomplete>);

#[derive(Default)]
struct Incomplete {
    /// The part of the line that has not been written yet.
    held: Vec<u8>,
    /// The number of bytes of the line that have arrived.
    received: u64,
}

impl RawLines {
    /// Returns whether a batch consists of whole lines within the length limit, so that it can be
    /// written without [`RawLines::push`].
    pub(in crate::record) fn is_whole(&self, token: u64, offset: u64, bytes: &[u8]) -> bool {
        offset == 0
            && bytes.ends_with(b"\n")
            && bytes.len() <= RAW_LINE.max
            && !self.0.contains_key(&token)
    }

    /// Returns the complete lines to write for a batch. `offset` bytes of its first line were in
    /// earlier batches.
    pub(in crate::record) fn push(&mut self, token: u64, offset: u64, mut bytes: &[u8]) -> Vec<u8> {
        let mut line =
            self.0.remove(&token).filter(|line| line.received == offset).unwrap_or_default();
        if line.received != offset {
            // A piece was dropped, which has been counted. The rest of that line would be invalid
            // on its own.
            bytes = memchr::memchr(b'\n', bytes).map_or(&[], |newline| &bytes[newline + 1..]);
        }
        let mut complete = Vec::with_capacity(line.held.len() + bytes.len());
        while !bytes.is_empty() {
            let newline = memchr::memchr(b'\n', bytes);
            let text = &bytes[..newline.unwrap_or(bytes.len())];
            line.held.extend_from_slice(text);
            line.received += text.len() as u64;
            while line.held.len() > RAW_LINE.max {
                complete.extend(line.held.drain(..RAW_LINE.max));
                complete.push(b'\n');
            }
            let Some(newline) = newline else {
                self.0.insert(token, line);
                break;
            };
            complete.append(&mut line.held);
            complete.push(b'\n');
            line.received = 0;
            bytes = &bytes[newline + 1..];
        }
        complete
    }

    /// Returns the text that is held back of a pipe's incomplete line. The rest of the line follows
    /// as usual.
    pub(in crate::record) fn release(&mut self, token: u64) -> Vec<u8> {
        match self.0.get_mut(&token) {
            Some(line) if line.held.len() <= MAX_RELEASED => std::mem::take(&mut line.held),
            _ => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_written_whole_or_not_at_all() {
        let mut lines = RawLines::default();
        assert_eq!(lines.push(1, 0, b"be"), b"");
        assert_eq!(lines.push(2, 0, b"other\n\n\xff\n"), b"other\n\n\xff\n");
        assert_eq!(lines.push(1, 2, b"gin"), b"");
        assert_eq!(lines.push(1, 5, b"ning\nnext\n"), b"beginning\nnext\n");
        // The middle of the first line is lost, and then the end of the second.
        assert_eq!(lines.push(1, 0, b"ab"), b"");
        assert_eq!(lines.push(1, 4, b"ef"), b"");
        assert_eq!(lines.push(1, 6, b"gh\nkept\n"), b"kept\n");
        assert_eq!(lines.push(1, 0, b"ab"), b"");
        assert_eq!(lines.push(1, 0, b"kept\n"), b"kept\n");
        assert!(lines.0.is_empty());
    }

    #[test]
    fn only_whole_lines_are_written_directly() {
        let mut lines = RawLines::default();
        assert!(lines.is_whole(1, 0, b"one\ntwo\n"));
        assert!(!lines.is_whole(1, 0, b"begin") && !lines.is_whole(1, 5, b"end\n"));
        assert!(!lines.is_whole(1, 0, &[&vec![b'x'; RAW_LINE.max + 1][..], b"\n"].concat()));
        assert_eq!(lines.push(1, 0, b"begin"), b"");
        assert!(!lines.is_whole(1, 0, b"one\n") && lines.is_whole(2, 0, b"one\n"));
    }

    #[test]
    fn only_a_line_above_the_limit_is_split() {
        let mut lines = RawLines::default();
        let full = vec![b'x'; RAW_LINE.max];
        assert!(lines.push(1, 0, &full).is_empty());
        assert!(lines.push(1, full.len() as u64, b"\n") == [&full[..], b"\n"].concat());
        assert!(lines.push(1, 0, &full).is_empty());
        assert!(lines.push(1, full.len() as u64, b"y\n") == [&full[..], b"\ny\n"].concat());
    }
}
