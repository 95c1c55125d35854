//! Splits a terminal's output into plain bytes and escape sequences (ECMA-48).
//!
//! The scanner works on bytes, so that output which is not UTF-8 reaches the log unchanged.

/// The escape character.
pub(super) const ESC: u8 = 0x1b;
/// A longer sequence is abandoned, so that stray bytes cannot hide the output that follows them.
const MAX_SEQUENCE: usize = 256;

/// One element of a terminal's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token<'a> {
    /// A byte of text, or a control character.
    Byte(u8),
    /// `ESC [`, followed by these parameters and this final byte.
    Control(&'a [u8], u8),
    /// `ESC`, followed by these bytes.
    Escape(&'a [u8]),
}

#[derive(Clone, Copy, Default)]
enum State {
    #[default]
    Text,
    Escape,
    Control,
    /// A string for the terminal itself, such as a window title. Strings are dropped.
    String,
}

/// The state between two pieces of output, because a sequence may be split across them.
#[derive(Default)]
pub(super) struct Scanner {
    state: State,
    sequence: Vec<u8>,
}

impl Scanner {
    /// Calls `emit` for each token that `bytes` completes.
    pub fn scan(&mut self, bytes: &[u8], mut emit: impl FnMut(Token<'_>)) {
        for &byte in bytes {
            self.state = match (self.state, byte) {
                (_, ESC) => {
                    self.sequence.clear();
                    State::Escape
                }
                (State::Text, _) | (_, b'\n') => {
                    emit(Token::Byte(byte));
                    State::Text
                }
                _ if self.sequence.len() >= MAX_SEQUENCE => State::Text,
                (State::Escape, b'[') if self.sequence.is_empty() => State::Control,
                (State::Escape, b']' | b'P' | b'X' | b'^' | b'_') if self.sequence.is_empty() => {
                    State::String
                }
                (State::Escape, 0x30..) => {
                    self.sequence.push(byte);
                    emit(Token::Escape(&self.sequence));
                    State::Text
                }
                (State::Control, 0x40..) => {
                    emit(Token::Control(&self.sequence, byte));
                    State::Text
                }
                (State::String, 0x07) => State::Text,
                (state, _) => {
                    self.sequence.push(byte);
                    state
                }
            };
        }
    }
}

/// Returns the first parameter of a control sequence, or 0 if there is none.
pub(super) fn first_parameter(parameters: &[u8]) -> usize {
    let digits = parameters.iter().take_while(|byte| byte.is_ascii_digit());
    digits.fold(0, |number: usize, digit| {
        number.saturating_mul(10).saturating_add(usize::from(digit - b'0'))
    })
}
