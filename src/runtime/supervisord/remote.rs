//! Gives the XML-RPC interface the latest run of each process, its standard input, and the event
//! listeners. Also connects a reload to the servers of that interface.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::unix::pipe;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use woodward_engine::Exit;
use woodward_host::os::clock;
use woodward_model::plan::supervisord::IGNORED_SIGNALS;
use woodward_model::util::sync::Locked;

use super::Supervisord;
use super::listener::share;
use super::process::{Input, Process, ProcessState};
use crate::Handle;

/// The time that a process has for reading input that does not fit into its pipe.
const INPUT_TIMEOUT: Duration = Duration::from_secs(10);

/// A request to apply the server sections of a file, and the channel for its result.
pub type ServerReload = (PathBuf, oneshot::Sender<Result<(), String>>);
pub(crate) type ServerReloads = mpsc::UnboundedSender<ServerReload>;

/// The latest run of a process. A new daemon does not know the runs that began before it.
#[derive(Clone, Default)]
pub struct LastRun {
    /// When the process was last started, and when it last exited, in seconds since 1970, or 0.
    pub start: u64,
    pub stop: u64,
    /// The exit code, or -1 after a signal.
    pub exit_status: i32,
    pub error: String,
    /// Whether the listeners have been told that the process is `RUNNING`.
    pub is_running: bool,
}

impl LastRun {
    /// Notes an input that `process` is about to handle.
    pub(super) fn note(&mut self, process: &Process, input: Input<'_>) {
        let now = clock::wall() / 1000;
        let is_stopping = process.state == ProcessState::Stopping;

        match input {
            Input::Starting => {
                *self = LastRun { start: now, stop: self.stop, ..LastRun::default() }
            }
            Input::SpawnFailed(error) => {
                self.stop = now;
                self.error = error.to_owned();
            }
            Input::ExitedEarly(_) if !is_stopping => {
                self.stop = now;
                self.exit_status = 0;
                self.error = "Exited too quickly (process log may have details)".to_owned();
            }
            Input::Exited(exit) | Input::ExitedEarly(exit) => {
                self.stop = now;
                self.exit_status = if let Exit::Code(code) = exit { code } else { -1 };
                if !is_stopping && !process.is_expected(exit) {
                    self.error = format!("Bad exit code {}", self.exit_status);
                }
            }
            _ => {}
        }
    }
}

fn input_name(path: &str) -> String {
    format!("input {path}")
}

impl Supervisord {
    /// Returns the signals that a program starts with ignored, with bit n-1 for signal n.
    pub(crate) fn ignored_signals(&self) -> u64 {
        IGNORED_SIGNALS | self.record.drop_in().map_or(0, |options| options.ignored_signals)
    }

    /// Creates the standard input of a program, if a client could write to it. The pipe is open for
    /// both reading and writing, so that one descriptor is enough and the program never reads
    /// an end of file.
    pub(crate) fn open_input(&self, path: &str) -> io::Result<Option<Arc<OwnedFd>>> {
        if self.record.drop_in().is_none() {
            return Ok(None);
        }

        let (reader, _writer) = io::pipe()?;
        let both = File::options()
            .read(true)
            .write(true)
            .open(format!("/proc/self/fd/{}", reader.as_raw_fd()));
        // Without /proc, the program gets the keeper's pipe, to which no client can write.
        let Ok(both) = both else { return Ok(None) };

        let both = share(both)?;
        self.os.keep(&input_name(path), both.clone());
        Ok(Some(both))
    }

    pub(super) fn close_input(&self, path: &str) {
        if self.os.kept(&input_name(path)).is_some() {
            self.os.drop_kept(&input_name(path));
        }
    }
}

impl Handle {
    /// Returns the requests that each reload makes from now on.
    pub fn receive_server_reloads(&self) -> mpsc::UnboundedReceiver<ServerReload> {
        let (sender, receiver) = mpsc::unbounded_channel();
        if let Some(hub) = self.supervisord.locked().upgrade() {
            hub.state.locked().server_reloads = Some(sender);
        }
        receiver
    }

    pub(crate) fn server_reloads(&self) -> Option<ServerReloads> {
        self.supervisord.locked().upgrade()?.state.locked().server_reloads.clone()
    }

    /// Returns the PID that stands for supervisord, which is that of the keeper.
    pub fn supervisord_pid(&self) -> i32 {
        self.os.keeper()
    }

    pub fn last_run(&self, path: &str) -> LastRun {
        let Some(hub) = self.supervisord.locked().upgrade() else { return LastRun::default() };
        let state = hub.state.locked();

        state.processes.get(path).map_or_else(LastRun::default, |tracked| LastRun {
            is_running: tracked.process.state == ProcessState::Running,
            ..tracked.last_run.clone()
        })
    }

    /// Sends a `REMOTE_COMMUNICATION` event to the listeners of a tree.
    pub fn send_remote_event(&self, tree: &str, kind: &str, data: &str) {
        let Some(hub) = self.supervisord.locked().upgrade() else { return };
        let payload = format!("type:{kind}\n{data}");
        hub.emit(&mut hub.state.locked(), tree, "REMOTE_COMMUNICATION", payload.as_bytes());
    }

    /// Writes to the standard input of a program.
    pub async fn send_input(&self, path: &str, bytes: &[u8]) -> io::Result<()> {
        let kept = self.os.kept(&input_name(path)).ok_or(io::ErrorKind::BrokenPipe)?;
        // The program's own descriptor blocks, so the daemon needs another one.
        let mut pipe =
            pipe::OpenOptions::new().open_sender(format!("/proc/self/fd/{}", kept.as_raw_fd()))?;

        timeout(INPUT_TIMEOUT, pipe.write_all(bytes)).await?
    }
}
