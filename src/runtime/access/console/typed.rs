//! Assembles typed keys into lines for the event log, and keeps passwords out of it.
//!
//! The text of a line is recorded only if it was visible on the terminal. A terminal's settings
//! alone cannot tell that, because line editors such as readline turn the kernel's echo off and
//! echo the text themselves. In that mode a line is therefore held back until it appears in the
//! output, in one piece or with the program's own messages in between.

use std::collections::VecDeque;

use woodward_host::os::channels::terminal::Echo;

/// The number of bytes of a line that are recorded.
const MAX_LINE: usize = 1024;
/// The number of lines that can wait for their echo.
const MAX_WAITING: usize = 256;

/// The number of other lines of output that may come between a key and its echo. With more, the
/// output of a talkative program could spell a password by chance.
const MAX_INTERRUPTIONS: u8 = 1;

/// Follows the echo of a line key by key.
#[derive(Default)]
struct EchoProgress {
    /// The number of bytes that have been echoed.
    shown: usize,
    /// Whether the rest of the current line of output is a message of the program.
    is_in_message: bool,
    /// The number of lines of output since the next key was due to be echoed.
    interruptions: u8,
}

impl EchoProgress {
    fn observe(&mut self, line: &[u8], byte: u8) {
        if self.interruptions > MAX_INTERRUPTIONS {
            return;
        }
        let Some(&next) = line.get(self.shown) else { return };
        match byte {
            b'\n' => {
                self.is_in_message = false;
                self.interruptions += 1;
            }
            ..0x20 => {}
            _ if byte == next && !self.is_in_message => {
                self.shown += 1;
                self.interruptions = 0;
            }
            _ => self.is_in_message = true,
        }
    }
}

/// A line to record, with the value that identifies its typist.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TypedLine<T> {
    pub typist: T,
    /// The text, or `None` if it was not visible.
    pub text: Option<Vec<u8>>,
}

/// A line that waits for its echo.
struct Waiting<T> {
    number: u64,
    typist: T,
    /// The text, or `None` if the program's line editor has changed it, for example by completion.
    text: Option<Vec<u8>>,
    progress: EchoProgress,
}

/// The line that is being typed, and the lines that wait for their echo.
pub(super) struct Typed<T> {
    line: Vec<u8>,
    /// The number of bytes in the line, including those that are not recorded.
    length: usize,
    is_edited: bool,
    progress: EchoProgress,
    /// The least revealing mode in which a key of this line was typed.
    echo: Echo,
    waiting: VecDeque<Waiting<T>>,
    /// The number of lines that have had to wait so far.
    pub count: u64,
}

impl<T> Default for Typed<T> {
    fn default() -> Typed<T> {
        Typed {
            line: Vec::new(),
            length: 0,
            is_edited: false,
            progress: EchoProgress::default(),
            echo: Echo::Kernel,
            waiting: VecDeque::new(),
            count: 0,
        }
    }
}

impl<T: Clone> Typed<T> {
    /// Takes keys that were typed in this mode, and returns the lines that can be recorded now.
    pub fn push(&mut self, keys: &[u8], echo: Echo, typist: &T) -> Vec<TypedLine<T>> {
        let mut done = Vec::new();
        for &key in keys {
            self.echo = self.echo.max(echo);
            match key {
                b'\r' | b'\n' => done.extend(self.enter(typist)),
                0x08 | 0x7f => {
                    let before = self.line.len();
                    while self.line.pop().is_some_and(|byte| byte & 0xc0 == 0x80) {}
                    self.length = self.length.saturating_sub(before - self.line.len());
                    self.progress.shown = self.progress.shown.min(self.line.len());
                }
                0x15 => {
                    self.line = Vec::new();
                    self.length = 0;
                    self.progress = EchoProgress::default();
                }
                _ if self.line.len() >= MAX_LINE => {
                    self.is_edited = true;
                    self.length += 1;
                }
                _ => {
                    self.length += 1;
                    self.is_edited |= key < 0x20;
                    self.line.push(key);
                }
            }
        }
        done
    }

    /// Returns whether a line has been begun and not entered.
    pub fn has_unfinished(&self) -> bool {
        self.is_edited || !self.line.is_empty()
    }

    /// Returns whether the unfinished line has keys that may have moved the cursor.
    pub fn is_edited(&self) -> bool {
        self.is_edited
    }

    /// Returns whether the program has echoed some of the unfinished line.
    pub fn is_shown(&self) -> bool {
        self.progress.shown > 0
    }

    /// Returns the length of the longest line that `keys` would continue or begin.
    pub fn longest_line(&self, keys: &[u8]) -> usize {
        let mut lengths = keys.split(|key| matches!(key, b'\r' | b'\n' | 0x15)).map(<[u8]>::len);
        let first = self.length + lengths.next().unwrap_or(0);
        lengths.fold(first, usize::max)
    }

    /// Notes that the terminal has an unfinished line whose text is unknown.
    pub fn assume_unfinished(&mut self) {
        self.is_edited = true;
    }

    /// Forgets the unfinished line, which has been erased.
    pub fn forget_line(&mut self) {
        self.line = Vec::new();
        self.length = 0;
        self.is_edited = false;
        self.progress = EchoProgress::default();
        self.echo = Echo::default();
    }

    /// Takes a byte of output, which may be the echo of a key.
    pub fn observe(&mut self, byte: u8) {
        match self.waiting.front_mut() {
            Some(Waiting { text, progress, .. }) => {
                progress.observe(text.as_deref().unwrap_or_default(), byte)
            }
            None => self.progress.observe(&self.line, byte),
        }
    }

    /// Takes a line of output, and returns the waiting line that it echoes. An edited line is
    /// recorded as it is displayed, including its prompt.
    pub fn confirm(&mut self, displayed: &[u8]) -> Vec<TypedLine<T>> {
        let is_echo = |(at, waiting): (usize, &Waiting<T>)| match &waiting.text {
            Some(text) => {
                waiting.progress.shown == text.len()
                    || displayed.trim_ascii_end().ends_with(text.trim_ascii_end())
            }
            None => at == 0,
        };
        let Some(at) = self.waiting.iter().enumerate().position(is_echo) else { return Vec::new() };
        // The program reads in order, so it has not echoed the earlier lines.
        let mut done = self.expire(self.waiting[at].number - 1);
        if let Some(Waiting { typist, text, .. }) = self.waiting.pop_front() {
            let text = text.unwrap_or_else(|| displayed[..displayed.len().min(MAX_LINE)].to_vec());
            done.push(TypedLine { typist, text: Some(text) });
        }
        done
    }

    /// Stops waiting for the echo of the lines up to this [count](Typed::count), and returns them
    /// without text.
    pub fn expire(&mut self, count: u64) -> Vec<TypedLine<T>> {
        let expired = self.waiting.iter().take_while(|waiting| waiting.number <= count).count();
        self.waiting
            .drain(..expired)
            .map(|waiting| TypedLine { typist: waiting.typist, text: None })
            .collect()
    }

    fn enter(&mut self, typist: &T) -> Vec<TypedLine<T>> {
        let line = std::mem::take(&mut self.line);
        let is_edited = std::mem::take(&mut self.is_edited);
        let typist = typist.clone();
        let progress = std::mem::take(&mut self.progress);
        self.length = 0;
        match std::mem::take(&mut self.echo) {
            _ if line.trim_ascii().is_empty() && !is_edited => Vec::new(),
            Echo::Kernel => vec![TypedLine { typist, text: Some(line) }],
            Echo::Off => vec![TypedLine { typist, text: None }],
            Echo::Program => {
                self.count += 1;
                self.waiting.push_back(Waiting {
                    number: self.count,
                    typist,
                    text: (!is_edited).then_some(line),
                    progress,
                });
                self.expire(self.count.saturating_sub(MAX_WAITING as u64))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(lines: Vec<TypedLine<()>>) -> Vec<String> {
        let text = |line: TypedLine<()>| {
            line.text.map_or("hidden".into(), |text| String::from_utf8(text).expect("text"))
        };
        lines.into_iter().map(text).collect()
    }

    #[test]
    fn only_visible_lines_are_recorded_with_their_text() {
        let mut typed = Typed::default();
        assert_eq!(texts(typed.push("x\x15dbä\x7fl\r\n\r".as_bytes(), Echo::Kernel, &())), ["dbl"]);
        assert!(typed.push(b"sec", Echo::Off, &()).is_empty());
        assert_eq!(texts(typed.push(b"ret\r", Echo::Kernel, &())), ["hidden"]);

        assert!(typed.push(b"secret\rone\r\x1b[A\rlast\r", Echo::Program, &()).is_empty());
        assert!(typed.confirm(b"Password: ******").is_empty());
        assert_eq!(texts(typed.confirm(b"> one")), ["hidden", "one"]);
        assert_eq!(texts(typed.confirm(b"> one")), ["> one"]);
        assert_eq!(texts(typed.expire(typed.count)), ["hidden"]);
    }
}
