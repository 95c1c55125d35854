//! Keeps a terminal's recent output, to show the last screenful to a client that attaches.

use std::collections::BTreeMap;

use super::scanner::{ESC, Token, first_parameter};

/// The number of bytes that are kept at least. At most twice as many are.
const KEPT: usize = 32 << 10;
/// The private modes that select the alternate screen of a full-screen program.
const ALTERNATE_SCREEN: [usize; 3] = [47, 1047, 1049];
/// The other private modes that a new client needs: cursor keys, cursor visibility, mouse and
/// paste.
const OTHER_MODES: [usize; 7] = [1, 25, 1000, 1002, 1003, 1006, 2004];

/// The output since the screen was last cleared.
#[derive(Default)]
pub(super) struct Screen {
    bytes: Vec<u8>,
    /// The private modes that the program has set or reset.
    modes: BTreeMap<usize, bool>,
}

impl Screen {
    /// Appends a token. Queries are left out, because the client's terminal would type its answers
    /// into the service.
    pub fn push(&mut self, token: Token<'_>) {
        match token {
            Token::Byte(0x05 | 0x07) | Token::Escape(b"Z" | b"\\") => {}
            Token::Byte(byte) => self.bytes.push(byte),
            Token::Escape(bytes) => self.bytes.extend([ESC].iter().chain(bytes)),
            Token::Control([b'?', modes @ ..], action @ (b'h' | b'l')) => {
                for mode in modes.split(|byte| *byte == b';').map(first_parameter) {
                    if ALTERNATE_SCREEN.contains(&mode) {
                        self.bytes.clear();
                    }
                    if ALTERNATE_SCREEN.contains(&mode) || OTHER_MODES.contains(&mode) {
                        self.modes.insert(mode, action == b'h');
                    }
                }
            }
            Token::Control(_, b'c' | b'n' | b'p' | b'q' | b't' | b'u' | b'x') => {}
            Token::Control(parameters, action) => {
                if action == b'J' && (parameters == b"2" || self.bytes.ends_with(b"\x1b[H")) {
                    self.bytes.clear();
                    self.bytes.extend_from_slice(b"\x1b[H");
                }
                self.bytes.extend([ESC, b'['].iter().chain(parameters).chain([&action]));
            }
        }

        if self.bytes.len() > 2 * KEPT {
            let from = self.bytes.len() - KEPT;
            let boundary = memchr::memchr2(b'\n', ESC, &self.bytes[from..]).unwrap_or(0);
            self.bytes.drain(..from + boundary);
        }
    }

    /// Returns whether there is nothing to show.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns the bytes that reproduce the screen on a terminal with this many rows.
    pub fn replay(&self, rows: usize) -> Vec<u8> {
        let is_on = |mode: &usize| self.modes.get(mode) == Some(&true);
        let from = if ALTERNATE_SCREEN.iter().any(is_on) {
            0
        } else {
            memchr::memrchr_iter(b'\n', &self.bytes)
                .nth(rows.saturating_sub(1))
                .map_or(0, |at| at + 1)
        };
        // Only the cursor is on by default.
        let changed = self.modes.iter().filter(|(mode, on)| **on != (**mode == 25));
        let modes: String = changed
            .map(|(mode, on)| format!("\x1b[?{mode}{}", if *on { 'h' } else { 'l' }))
            .collect();
        [modes.as_bytes(), &self.bytes[from..]].concat()
    }

    /// Forgets the modes of a program that has exited. Returns the bytes that reset them on a
    /// client's terminal.
    pub fn reset_modes(&mut self) -> Vec<u8> {
        let changed =
            std::mem::take(&mut self.modes).into_iter().filter(|(mode, on)| *on != (*mode == 25));
        let mut reset = String::new();
        for (mode, on) in changed {
            if ALTERNATE_SCREEN.contains(&mode) {
                self.bytes.clear();
                // A full-screen program may also have left attributes and a character set selected.
                reset.push_str("\x1b[0m\x1b(B\x1b>\x1b7\x1b[r\x1b8");
            }
            reset.push_str(&format!("\x1b[?{mode}{}", if on { 'l' } else { 'h' }));
        }
        reset.into_bytes()
    }
}

/// Follows the output that a client has shown, so that the client can put its terminal back in
/// order.
#[derive(Default)]
pub struct ShownOutput {
    scanner: super::scanner::Scanner,
    screen: Screen,
}

impl ShownOutput {
    /// Takes note of output that has been written to the terminal.
    pub fn push(&mut self, bytes: &[u8]) {
        self.scanner.scan(bytes, |token| self.screen.push(token));
    }

    /// Returns whether the cursor is probably at the start of a line.
    pub fn is_at_line_start(&self) -> bool {
        self.screen.bytes.iter().rfind(|byte| **byte != b'\r').is_none_or(|byte| *byte == b'\n')
    }

    /// Returns the bytes that undo the modes which the output has changed.
    pub fn reset_modes(&mut self) -> Vec<u8> {
        self.screen.reset_modes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(output: &str) -> Screen {
        let mut shown = ShownOutput::default();
        shown.push(output.as_bytes());
        shown.screen
    }

    #[test]
    fn the_replay_has_the_last_rows_and_no_queries() {
        let replay = |output: &str| String::from_utf8(shown(output).replay(3)).expect("text");
        assert_eq!(
            replay("a\r\nb\r\nc\r\n\x1b[6n\x1b[c\x1b]11;?\x07\x1b[1m> "),
            "b\r\nc\r\n\x1b[1m> "
        );
        assert_eq!(
            replay("a\r\n\x1b[?1049h\x1b[?25lold\x1b[H\x1b[2J1\n2\n3\n4"),
            "\x1b[?25l\x1b[?1049h\x1b[H\x1b[2J1\n2\n3\n4"
        );
        assert_eq!(replay("\x1b[?1049hgone\x1b[?1049l> "), "> ");
    }

    #[test]
    fn memory_is_bounded_and_modes_are_reset() {
        let mut screen = shown(&format!("\x1b[?2004h\x1b[?25l{}", "x".repeat(10 * KEPT)));
        assert!(screen.bytes.len() <= 2 * KEPT);
        assert_eq!(screen.reset_modes(), b"\x1b[?25h\x1b[?2004l");
        assert_eq!(screen.reset_modes(), b"");
    }
}
