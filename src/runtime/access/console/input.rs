//! Types a client's keys into a terminal, so that the service receives only lines that one client
//! has typed in full.
//!
//! An operator who types single keys sees the line and may continue it. A *batch*, which is a paste
//! or the input of a script, was written without looking at the terminal. It never continues
//! another client's line, and it is refused if its own line has lost its beginning or would lose
//! its end.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use woodward_model::util::sync::Locked;

use super::Attachment;
use super::terminal::Terminal;

/// The longest line that Linux assembles for a program. It drops further bytes without an error.
const MAX_CANONICAL_LINE: usize = 4095;
/// How long a line editor has to show that it has erased a line.
const ERASE_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why keys were not typed.
#[derive(Debug, thiserror::Error)]
pub(super) enum InputError {
    #[error("the service is not running")]
    NotRunning,
    #[error("the beginning of the line was lost in a restart or erased for another client")]
    Interrupted,
    #[error("a line is longer than {MAX_CANONICAL_LINE} bytes, which is the limit of the terminal")]
    TooLong,
    #[error(
        "an earlier client left an unfinished line, and the service did not erase it; attach and correct it"
    )]
    NotErased,
}

fn is_line_end(key: &u8) -> bool {
    matches!(key, b'\r' | b'\n')
}

impl Terminal {
    /// Types keys for a client, and records the lines that they complete. This waits while the
    /// service does not read.
    pub async fn type_keys(
        self: &Arc<Terminal>,
        keys: &[u8],
        is_batch: bool,
        client: &Attachment,
    ) -> Result<(), InputError> {
        let _keyboard = self.keyboard.lock().await;
        let is_author = || self.text.locked().author == Some(client.number);
        if is_batch && !is_author() {
            if client.is_mid_line.load(Ordering::Relaxed) {
                return Err(InputError::Interrupted);
            }
            // A program that reads single keys without echo, such as a menu, has no line to erase.
            let has_lines = self.pty.is_canonical() || self.text.locked().typed.is_shown();
            if has_lines || keys.iter().any(is_line_end) {
                self.erase_line().await?;
            }
        }

        self.text.locked().author = Some(client.number);
        // Line by line, because each line can make the program change the terminal's mode.
        for mut line in keys.split_inclusive(is_line_end) {
            while !line.is_empty() {
                let attempt = || {
                    if !is_author() {
                        return Ok(Err(InputError::Interrupted));
                    }
                    if self.text.locked().typed.longest_line(line) > MAX_CANONICAL_LINE
                        && self.pty.is_canonical()
                    {
                        return Ok(Err(InputError::TooLong));
                    }

                    let echo = self.pty.echo();
                    let written = self.pty.master.try_write(line)?;
                    self.note_keys(&line[..written], echo, &client.operator);
                    Ok(Ok(written))
                };

                let written = match self.when_writable(attempt).await? {
                    Err(InputError::TooLong) => {
                        // The next Enter would execute the beginning of the line.
                        self.erase_line().await?;
                        return Err(InputError::TooLong);
                    }
                    written => written?,
                };
                client
                    .is_mid_line
                    .store(self.text.locked().typed.has_unfinished(), Ordering::Relaxed);
                line = &line[written..];
            }
        }
        Ok(())
    }

    /// Erases the unfinished line, if there is one. A program that edits its own lines must show
    /// that it has done so.
    async fn erase_line(&self) -> Result<(), InputError> {
        let mut erasures = self.erasures.subscribe();
        let mut keys = self.erasing_keys();
        if keys.is_empty() {
            return Ok(());
        }
        let is_canonical = self.pty.is_canonical();
        while !keys.is_empty() {
            keys = &keys[self.when_writable(|| self.pty.master.try_write(keys)).await?..];
        }
        if !is_canonical && tokio::time::timeout(ERASE_TIMEOUT, erasures.changed()).await.is_err() {
            return Err(InputError::NotErased);
        }
        self.forget_line();
        Ok(())
    }

    /// Returns the keys that erase the unfinished line. In a line editor, Ctrl-U erases only up to
    /// the cursor, which Ctrl-E moves to the end.
    pub fn erasing_keys(&self) -> &'static [u8] {
        let text = self.text.locked();
        if !text.typed.has_unfinished() {
            b""
        } else if text.typed.is_edited() && !self.pty.is_canonical() {
            b"\x05\x15"
        } else {
            b"\x15"
        }
    }

    /// Notes that the unfinished line is gone.
    pub fn forget_line(&self) {
        let mut text = self.text.locked();
        text.typed.forget_line();
        text.author = None;
        self.pty.mark_unfinished_line(false);
    }

    /// Repeats a write until the terminal has room for it. Fails if the service exits in the
    /// meantime.
    async fn when_writable<T>(
        &self,
        attempt: impl FnMut() -> io::Result<T>,
    ) -> Result<T, InputError> {
        let mut closed = self.closed.subscribe();
        tokio::select! {
            biased;
            _ = closed.wait_for(|closed| *closed) => Err(InputError::NotRunning),
            result = self.pty.master.when_writable(attempt) => result.map_err(|_| InputError::NotRunning),
        }
    }
}
