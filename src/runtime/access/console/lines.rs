//! Turns a terminal's output into clean lines for the log.
//!
//! Each line is edited as a terminal would edit it, so the log gets its final text: no escape
//! sequences, no carriage returns, and no characters that were erased again.

use super::scanner::{Token, first_parameter};

/// A line with more characters is passed on in pieces, and can no longer be edited.
const MAX_CELLS: usize = 4096;

/// The bytes of one character, padded with zeros.
type Cell = [u8; 4];

const BLANK: Cell = [b' ', 0, 0, 0];

/// The line that the cursor is in.
#[derive(Default)]
pub(super) struct Lines {
    cells: Vec<Cell>,
    cursor: usize,
    /// The start of the line, if [`Lines::flush_unfinished`] has already passed it on.
    flushed: Vec<u8>,
    /// Whether earlier pieces of an overlong line have been passed on.
    is_continued: bool,
    /// The clean bytes that have yet to be written to the log.
    pub output: Vec<u8>,
}

impl Lines {
    /// Processes one token for a terminal of this width. Returns the line that the token completes.
    pub fn push(&mut self, token: Token<'_>, columns: usize) -> Option<Vec<u8>> {
        // A line that is wider than the terminal has several rows, and a carriage return stays in
        // its row.
        let row_start = |cursor: usize| cursor.saturating_sub(1) / columns * columns;
        match token {
            Token::Byte(b'\n') => return Some(self.finish_line()),
            Token::Byte(b'\r') => self.cursor = row_start(self.cursor),
            Token::Byte(0x08) => self.cursor = self.cursor.saturating_sub(1),
            Token::Byte(byte @ (b'\t' | 0x20..=0x7e | 0x80..)) => self.put(byte),
            Token::Control(parameters, action) => {
                let number = first_parameter(parameters).min(MAX_CELLS);
                let count = number.max(1);
                let at = self.cursor.min(self.cells.len());
                match action {
                    b'K' | b'J' if number == 0 => self.cells.truncate(at),
                    b'K' if number == 2 => self.cells.truncate(row_start(at)),
                    b'C' => self.cursor = (self.cursor + count).min(MAX_CELLS),
                    b'D' => self.cursor = self.cursor.saturating_sub(count),
                    b'G' => self.cursor = (row_start(self.cursor) + count - 1).min(MAX_CELLS),
                    b'P' => {
                        self.cells.drain(at..self.cells.len().min(at + count));
                    }
                    b'@' => {
                        self.cells.splice(at..at, std::iter::repeat_n(BLANK, count));
                        self.cells.truncate(MAX_CELLS);
                    }
                    // The cursor moves to another row.
                    b'A' | b'B' | b'E' | b'F' | b'H' | b'd' | b'f' => return self.finish(),
                    _ => {}
                }
            }
            Token::Byte(_) | Token::Escape(_) => {}
        }
        None
    }

    /// Returns whether [`Lines::flush_unfinished`] has anything to pass on.
    pub fn has_unfinished(&self) -> bool {
        self.flushed.is_empty() && !self.cells.is_empty()
    }

    /// Passes on a line that has no newline yet, such as a prompt. This happens once per line, so
    /// that later edits do not reach the log.
    pub fn flush_unfinished(&mut self) {
        if self.has_unfinished() {
            self.flushed = self.text();
            self.output.extend_from_slice(&self.flushed);
        }
    }

    /// Completes the current line unless it is empty, and returns it.
    pub fn finish(&mut self) -> Option<Vec<u8>> {
        self.cursor = 0;
        let has_line = self.is_continued || !self.cells.is_empty() || !self.flushed.is_empty();
        if has_line { Some(self.finish_line()) } else { None }
    }

    fn finish_line(&mut self) -> Vec<u8> {
        let line = self.pass_on();
        self.output.push(b'\n');
        self.is_continued = false;
        line
    }

    /// Moves the line to the output and returns it. If its flushed start has since been
    /// overwritten, the new text gets a line of its own.
    fn pass_on(&mut self) -> Vec<u8> {
        let line = self.text();
        match line.strip_prefix(self.flushed.as_slice()) {
            Some(rest) => self.output.extend_from_slice(rest),
            None if line.is_empty() => {}
            None => {
                self.output.push(b'\n');
                self.output.extend_from_slice(&line);
            }
        }
        self.flushed.clear();
        self.cells.clear();
        self.cursor = 0;
        line
    }

    fn put(&mut self, byte: u8) {
        let previous = self.cursor.checked_sub(1).and_then(|at| self.cells.get_mut(at));
        if let Some(cell) = previous.filter(|cell| byte & 0xc0 == 0x80 && cell[0] >= 0xc0)
            && let Some(free) = cell.iter_mut().find(|byte| **byte == 0)
        {
            // The byte continues a UTF-8 character.
            *free = byte;
            return;
        }
        if self.cursor >= MAX_CELLS {
            self.pass_on();
            self.is_continued = true;
        }
        if self.cells.len() <= self.cursor {
            self.cells.resize(self.cursor + 1, BLANK);
        }
        self.cells[self.cursor] = [byte, 0, 0, 0];
        self.cursor += 1;
    }

    fn text(&self) -> Vec<u8> {
        self.cells.iter().flatten().copied().filter(|byte| *byte != 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::scanner::Scanner;
    use super::*;

    /// Returns the log of these pieces of output. The terminal is idle after each piece.
    fn log(pieces: &[&[u8]]) -> Vec<u8> {
        let mut scanner = Scanner::default();
        let mut lines = Lines::default();
        for piece in pieces {
            for byte in piece.chunks(1) {
                scanner.scan(byte, |token| drop(lines.push(token, 80)));
            }
            lines.flush_unfinished();
        }
        lines.finish();
        lines.output
    }

    #[test]
    fn the_log_gets_the_final_text_of_each_line() {
        let check = |pieces: &[&str], expected: &str| {
            let pieces: Vec<&[u8]> = pieces.iter().map(|piece| piece.as_bytes()).collect();
            assert_eq!(String::from_utf8_lossy(&log(&pieces)), expected, "{pieces:?}");
        };
        check(&["\x1b[1;32mup\x1b[0m\r\n\r\n\ta\r\n"], "up\n\n\ta\n");
        check(&["\x1b]0;title\x07a\x1bP1$r\x1b\\b\x1b(B\r\n"], "ab\n");
        check(&["> ", "dbä\x08\x1b[Kl", "\r\n"], "> dbl\n");
        check(&["> ac\x08\x1b[@b\r\n> axb\x1b[2D\x1b[P\r\n"], "> abc\n> ab\n");
        check(&["10%", "\r50%", "\r100%\r\n"], "10%\n100%\n");
        check(&["\x1b[H\x1b[2Jone\x1b[5;1Htwo"], "one\ntwo\n");
        check(&["\x1b]never ended\r\nnext\r\n"], "\nnext\n");
        let wide = "x".repeat(80);
        check(&[&format!("{wide} \ry\r\n")], &format!("{wide}y\n"));
        let long = "ä".repeat(3 * MAX_CELLS);
        check(&[&format!("{long}\r\n")], &format!("{long}\n"));
    }

    #[test]
    fn bytes_that_are_not_utf8_are_kept() {
        assert_eq!(log(&[b"Gr\xf6\xdfe \xb5m\r\n"]), b"Gr\xf6\xdfe \xb5m\n");
    }
}
