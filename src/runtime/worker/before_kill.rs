//! Runs the `before_kill` hook of a hung service, and collects its output.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use nix::sys::stat::{Mode, fchmod};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::sync::mpsc;
use woodward_host::os::ProcessEvent;
use woodward_host::record::format;
use woodward_model::plan::BeforeKill;
use woodward_model::util::task::spawn;

use super::state::Goal;
use super::{StartError, WorkerEvent, WorkerState};
use crate::command::to_engine_exit;

/// How many bytes from the beginning of the output are kept. A stack dump begins with what matters
/// most.
const MAX_OUTPUT: usize = 16 << 10;

impl WorkerState {
    /// Returns whether the service has been asked to stop and has not been killed.
    pub(crate) fn is_asked_to_stop(&self) -> bool {
        self.lock().goal == Goal::Stop
    }

    /// Starts the hook. When it is over, `record` gets its result and output, and the dispatcher is
    /// notified.
    pub(crate) fn start_before_kill(
        self: &Arc<WorkerState>,
        hook: BeforeKill,
        reason: &'static str,
        record: impl FnOnce(String, String) + Send + 'static,
    ) {
        let worker = self.clone();
        spawn(async move {
            let mut output = Vec::new();
            let result = worker.run_before_kill(&hook, reason, &mut output).await;
            let mut result =
                result.unwrap_or_else(|error| format!("cannot read its output: {error}"));
            if output.len() > MAX_OUTPUT {
                output.truncate(MAX_OUTPUT);
                result.push_str("; only the first 16 KiB of its output are kept");
            }
            record(result, String::from_utf8_lossy(&output).into_owned());
            worker.report(WorkerEvent::EvidenceCollected);
        });
    }

    async fn run_before_kill(
        &self,
        hook: &BeforeKill,
        reason: &str,
        kept: &mut Vec<u8>,
    ) -> io::Result<String> {
        let (reader, writer) = io::pipe()?;
        // A command that opens `/dev/stdout` opens the pipe again, possibly as another user.
        fchmod(&reader, Mode::from_bits_truncate(0o666))?;
        let mut output = pipe::Receiver::from_owned_fd(reader.into())?;

        let (sender, mut events) = mpsc::unbounded_channel();
        let mut variables = self.main_pid_variable();
        variables.push(("WOODWARD_KILL_REASON", reason.to_owned()));
        let number = self.next_helper();
        let writer = Arc::new(OwnedFd::from(writer));
        // The receiver is gone after the timeout.
        self.launch_helper(number, &hook.command, variables, Some(writer), move |event| {
            let _ = sender.send(event);
        });

        let timeout = tokio::time::sleep(hook.within);
        tokio::pin!(timeout);
        let mut piece = vec![0; 4096];
        let mut is_open = true;
        let result = loop {
            tokio::select! {
                biased;
                event = events.recv() => match event {
                    Some(ProcessEvent::Started { .. }) => {
                        // The hook may have waited for the keeper.
                        timeout.set(tokio::time::sleep(hook.within));
                        self.report(WorkerEvent::EvidenceHookStarted(hook.within));
                    }
                    Some(ProcessEvent::Exited(status)) => break format::exit(to_engine_exit(status)),
                    Some(ProcessEvent::Failed(error)) => break StartError::from(&error).text,
                    Some(ProcessEvent::Emptied) | None => break "killed with the service".to_owned(),
                },
                () = &mut timeout => {
                    self.kill_helper(number);
                    break format!("killed because it did not finish within {}", format::span(hook.within));
                }
                // The pipe is read beyond the limit, so that the hook never blocks.
                length = output.read(&mut piece), if is_open => {
                    let length = length.unwrap_or(0);
                    is_open = length > 0;
                    if kept.len() <= MAX_OUTPUT {
                        kept.extend_from_slice(&piece[..length]);
                    }
                }
            }
        };

        // The read ends with an error if a process still holds the pipe open.
        let _ =
            File::from(output.into_nonblocking_fd()?).take(MAX_OUTPUT as u64 + 1).read_to_end(kept);
        Ok(result)
    }
}
