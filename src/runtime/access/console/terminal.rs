//! The pseudo-terminal of one run of a service, and the task that carries its output to the console
//! and the log.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use woodward_host::os::channels::terminal::{Nonblocking, Pty};
use woodward_host::record::Stream;
use woodward_model::util::input::hang::Task;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;

use super::lines::Lines;
use super::scanner::{Scanner, Token};
use super::typed::{Typed, TypedLine};
use super::{Console, ConsoleEvent, Operator};

/// The number of bytes that are read at once.
const PIECE: usize = 16 << 10;
/// The number of pieces that are read after the service has exited. A terminal holds less, but a
/// process that has escaped could write forever.
const LAST_PIECES: usize = 8;
/// After this time without output, an unfinished line such as a prompt is logged.
const IDLE: Duration = Duration::from_millis(100);
/// How long a program has to echo a typed line. After that, the line is recorded without its text.
const ECHO_TIMEOUT: Duration = Duration::from_secs(5);

/// An open terminal, as the console and its clients see it.
pub(super) struct Terminal {
    console: Arc<Console>,
    pub pty: Pty,
    generation: u64,
    /// Held while a piece of input is typed, so that the keys of two clients never mix.
    pub(super) keyboard: tokio::sync::Mutex<()>,
    /// Changes whenever the program erases text or rings the bell, which is how a line editor
    /// responds to Ctrl-U.
    pub(super) erasures: watch::Sender<()>,
    /// The service's log pipe, if its output is captured.
    log: Option<Nonblocking>,
    pub(super) text: Mutex<Text>,
    /// Becomes true when the terminal is closed.
    pub(super) closed: watch::Sender<bool>,
}

#[derive(Default)]
pub(super) struct Text {
    scanner: Scanner,
    lines: Lines,
    pub(super) typed: Typed<Arc<Operator>>,
    /// The number of the client that typed last.
    pub(super) author: Option<u64>,
}

/// The worker's handle on its terminal. Dropping it stops the task that reads the output.
pub(crate) struct OpenTerminal {
    terminal: Arc<Terminal>,
    _pump: Task,
}

impl OpenTerminal {
    /// Connects a pseudo-terminal to the console and to the log pipe.
    pub fn new(
        console: Arc<Console>,
        pty: Pty,
        generation: u64,
        log: Option<&OwnedFd>,
    ) -> io::Result<OpenTerminal> {
        let log = log.map(Nonblocking::reopen).transpose()?;
        let mut text = Text::default();
        if pty.has_unfinished_line() {
            text.typed.assume_unfinished();
        }
        let text = Mutex::new(text);
        let closed = watch::Sender::new(false);
        let keyboard = tokio::sync::Mutex::new(());
        let erasures = watch::Sender::new(());
        let terminal =
            Arc::new(Terminal { console, pty, generation, keyboard, erasures, log, text, closed });
        terminal.console.connect(&terminal);
        let pump = Task(spawn(terminal.clone().pump()).abort_handle());
        Ok(OpenTerminal { terminal, _pump: pump })
    }

    /// Returns the pseudo-terminal.
    pub fn pty(&self) -> &Pty {
        &self.terminal.pty
    }

    /// Types the text of `stop.input`, after erasing what an operator has begun to type. Returns
    /// whether the terminal has taken all of it.
    pub fn type_stop_input(&self, input: &[u8]) -> bool {
        let keys = [self.terminal.erasing_keys(), input].concat();
        self.terminal.forget_line();
        self.terminal.pty.master.try_write(&keys).is_ok_and(|written| written == keys.len())
    }

    /// Logs the remaining output of a service that has exited, and shows `notice` to the attached
    /// clients.
    pub fn close(self, stream: Option<&Stream>, notice: String) {
        let terminal = &self.terminal;
        let mut piece = vec![0; PIECE];
        for _ in 0..LAST_PIECES {
            if terminal.read(&mut piece).is_err() {
                break;
            }
        }
        let unconfirmed = {
            let mut text = terminal.text.locked();
            text.lines.finish();
            text.typed.expire(u64::MAX)
        };
        terminal.record(unconfirmed);
        if terminal.write_log().is_err()
            && let Some(stream) = stream
        {
            // Ending the stream empties its pipe. What does not fit even then is lost.
            stream.end();
            let _ = terminal.write_log();
        }
        terminal.console.disconnect(notice);
    }
}

impl Drop for OpenTerminal {
    fn drop(&mut self) {
        self.terminal.closed.send_replace(true);
    }
}

impl Terminal {
    /// Records the lines that written keys complete.
    pub(super) fn note_keys(
        self: &Arc<Terminal>,
        keys: &[u8],
        echo: woodward_host::os::channels::terminal::Echo,
        operator: &Arc<Operator>,
    ) {
        let mut text = self.text.locked();
        let before = text.typed.count;
        let was_unfinished = text.typed.has_unfinished();
        let done = text.typed.push(keys, echo, operator);
        if text.typed.has_unfinished() != was_unfinished {
            self.pty.mark_unfinished_line(!was_unfinished);
        }
        let count = text.typed.count;
        drop(text);
        self.record(done);
        if count > before {
            let terminal = Arc::downgrade(self);
            spawn(async move {
                tokio::time::sleep(ECHO_TIMEOUT).await;
                if let Some(terminal) = terminal.upgrade() {
                    let expired = terminal.text.locked().typed.expire(count);
                    terminal.record(expired);
                }
            });
        }
    }

    fn record(&self, lines: Vec<TypedLine<Arc<Operator>>>) {
        for TypedLine { typist, text } in lines {
            typist.record_typed(self.generation, text.as_deref());
        }
    }

    /// Carries the output until the task is aborted.
    async fn pump(self: Arc<Terminal>) {
        let mut piece = vec![0; PIECE];
        loop {
            let has_unfinished = self.text.locked().lines.has_unfinished();
            tokio::select! {
                biased;
                read = self.pty.master.when_readable(|| self.read(&mut piece)) => {
                    if let Err(error) = read {
                        tracing::warn!(target: "woodward::runtime::access::console::terminal", child = &*self.console.path, %error, "cannot read the console");
                        return;
                    }
                }
                () = tokio::time::sleep(IDLE), if has_unfinished => self.text.locked().lines.flush_unfinished(),
            }
            if self.write_log().is_err()
                && let Some(log) = &self.log
                && log.when_writable(|| self.write_log()).await.is_err()
            {
                self.text.locked().lines.output.clear();
            }
            // A service that writes without a pause must not delay the supervision of the others.
            tokio::task::yield_now().await;
        }
    }

    /// Reads one piece of output without waiting, and passes it to the console and the line buffer.
    fn read(&self, piece: &mut [u8]) -> io::Result<()> {
        let length = self.pty.master.try_read(piece)?;
        if length == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        let bytes = &piece[..length];
        let columns = usize::from(self.pty.size().columns);
        let mut confirmed = Vec::new();
        let mut erases = false;
        {
            let mut text = self.text.locked();
            let mut console = self.console.state.locked();
            let Text { scanner, lines, typed, .. } = &mut *text;
            scanner.scan(bytes, |token| {
                console.screen.push(token);
                erases |= matches!(
                    token,
                    Token::Byte(0x07 | 0x08) | Token::Control(_, b'J' | b'K' | b'P')
                );
                if let Token::Byte(byte) = token {
                    typed.observe(byte);
                }
                if let Some(line) = lines.push(token, columns) {
                    confirmed.extend(typed.confirm(&line));
                }
            });
            if !console.clients.is_empty() {
                self.console.send(ConsoleEvent::Output(bytes.into()));
            }
        }

        self.record(confirmed);
        if erases {
            self.erasures.send_replace(());
        }
        Ok(())
    }

    /// Writes the clean lines to the log pipe. Fails with `WouldBlock` if they do not all fit.
    fn write_log(&self) -> io::Result<()> {
        let mut text = self.text.locked();
        let output = &mut text.lines.output;
        while let Some(log) = &self.log
            && !output.is_empty()
        {
            let written = log.try_write(output)?;
            output.drain(..written);
        }
        output.clear();
        Ok(())
    }
}
