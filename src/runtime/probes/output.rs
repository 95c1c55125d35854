//! Captures the output of a probe command. Only the output of a failed probe is added to the
//! service's log.

use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::sync::Arc;

use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use woodward_model::util::secrets::collection::hide_output;

use crate::command::read_buffered;

/// How many bytes from the end of the output are kept. With a final newline, they still fit into
/// one atomic write to a pipe.
const MAX_OUTPUT: usize = libc::PIPE_BUF - 1;
/// The number of characters of the last line that become part of the failure reason.
const MAX_QUOTED_CHARS: usize = 200;

/// The output of one run. Dropping it writes the output to the log, so a probe that timed out is
/// logged too.
pub struct ProbeOutput {
    reader: pipe::Receiver,
    bytes: Vec<u8>,
    log: Option<Arc<OwnedFd>>,
    /// Whether the standard error of this process is the service's log, as it is in a unit.
    pub logs_to_stderr: bool,
}

impl ProbeOutput {
    /// Returns the capture and the descriptor that the probe writes to. `log` is the service's own
    /// output pipe.
    pub fn new(log: Option<Arc<OwnedFd>>) -> io::Result<(ProbeOutput, Arc<OwnedFd>)> {
        let (reader, writer) = io::pipe()?;
        let writer = File::from(OwnedFd::from(writer));
        // A probe that runs as another user must be able to open /dev/stdout.
        let _ = writer.set_permissions(Permissions::from_mode(0o622));
        let reader = pipe::Receiver::from_owned_fd(reader.into())?;
        Ok((
            ProbeOutput { reader, bytes: Vec::new(), log, logs_to_stderr: false },
            Arc::new(writer.into()),
        ))
    }

    /// Reads the output until `exit` resolves, so that a full pipe never blocks the probe.
    pub async fn read_until<T>(&mut self, exit: impl Future<Output = T>) -> T {
        let read = async {
            while let Ok(1..) = self.reader.read_buf(&mut self.bytes).await {
                self.trim();
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            outcome = exit => outcome,
            never = read => never,
        }
    }

    /// Discards the output of a probe that succeeded.
    pub fn discard(mut self) {
        self.log = None;
        self.logs_to_stderr = false;
    }

    /// Returns the last line that is not blank, with its secrets masked.
    pub fn last_line(&mut self) -> Option<String> {
        self.read_rest();
        let text = String::from_utf8_lossy(&self.bytes);
        let line = text.lines().map(str::trim).rfind(|line| !line.is_empty())?;
        Some(
            woodward_host::record::format::printable(&hide_output(line))
                .chars()
                .take(MAX_QUOTED_CHARS)
                .collect(),
        )
    }

    /// Reads what is in the pipe now. The amount is limited, because a leftover process may keep
    /// writing.
    fn read_rest(&mut self) {
        read_buffered(&self.reader, |piece| self.bytes.extend_from_slice(piece));
        self.trim();
    }

    fn trim(&mut self) {
        self.bytes.drain(..self.bytes.len().saturating_sub(MAX_OUTPUT));
    }
}

impl Drop for ProbeOutput {
    fn drop(&mut self) {
        if self.log.is_none() && !self.logs_to_stderr {
            return;
        }
        self.read_rest();
        match self.bytes.last() {
            None => return,
            Some(b'\n') => {}
            Some(_) => self.bytes.push(b'\n'),
        }

        let Some(log) = self.log.take() else {
            let _ = io::stderr().write_all(&self.bytes);
            return;
        };
        // The service's descriptor blocks and the daemon must not, so the pipe is opened again. If
        // it is full, the output is lost.
        let name = format!("/proc/self/fd/{}", log.as_raw_fd());
        let pipe = OpenOptions::new().write(true).custom_flags(libc::O_NONBLOCK).open(name);
        let _ = pipe.and_then(|mut pipe| pipe.write(&self.bytes));
    }
}
