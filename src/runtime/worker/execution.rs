//! Runs an operator's command (`woodward exec`) as a helper process of a generation.
//!
//! Like a hook, the command gets the service's user, environment, limits and sandbox. It is in the
//! service's cgroup, so it is killed when the service stops.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::sync::mpsc;
use woodward_host::os::channels::terminal::{Nonblocking, Pty};
use woodward_host::os::{ExitStatus, ProcessEvent};
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::format;

use super::{StartError, WorkerState};
use crate::access::operator::{ClientTerminal, Operator};
use crate::command::to_engine_exit;

/// How long a command has to exit after SIGHUP before it is killed.
const HANGUP_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);
/// The exit code for a command that could not be started, unless 126 or 127 describes the reason.
const NOT_STARTED: u8 = 125;

/// The daemon's ends of a command's standard streams.
pub enum Streams {
    /// The command runs on a pseudo-terminal.
    Terminal(Pty),
    /// The command has three pipes.
    Pipes { input: Nonblocking, output: Nonblocking, errors: Nonblocking },
}

/// A command that has been launched.
pub struct Execution {
    pub streams: Streams,
    pub process: RunningCommand,
}

/// The process of a command.
pub struct RunningCommand {
    worker: Arc<WorkerState>,
    number: u32,
    events: mpsc::UnboundedReceiver<ProcessEvent>,
    pid: Option<i32>,
    operator: Operator,
    program: String,
}

/// How a command has finished.
pub struct Finished {
    /// The exit code that a shell would report.
    pub code: u8,
    /// The error message, if the command could not be started.
    pub error: Option<String>,
}

impl Execution {
    /// Launches a command. The main process of `worker` must be running.
    pub(crate) fn start(
        worker: Arc<WorkerState>,
        command: Vec<String>,
        terminal: Option<ClientTerminal>,
        operator: Operator,
    ) -> io::Result<Execution> {
        let (streams, output, descriptors) = match &terminal {
            Some(terminal) => {
                let pty = Pty::new(terminal.size)?;
                let slave = pty.slave.clone();
                (Streams::Terminal(pty), slave.clone(), vec![(libc::STDIN_FILENO, slave)])
            }
            None => {
                let (stdin, input) = pipe()?;
                let (output, stdout) = pipe()?;
                let (errors, stderr) = pipe()?;
                let [input, output, errors] = [input, output, errors].map(Nonblocking::new);
                let streams = Streams::Pipes { input: input?, output: output?, errors: errors? };
                (streams, stdout, vec![(libc::STDIN_FILENO, stdin), (libc::STDERR_FILENO, stderr)])
            }
        };

        // The arguments are left out, because no list of the forms that a password can take is
        // complete.
        let program = operator.describe_command(&command[..1]);
        let plural = if command.len() == 2 { "" } else { "s" };
        let text =
            format!("{} runs: {program} ({} argument{plural})", operator.name(), command.len() - 1);
        operator.record(worker.generation.0, EventKind::ExecStarted, &text);

        let command = match &worker.child.plan.container {
            Some(container) => container.exec_command(terminal.is_some(), command),
            None => command,
        };
        let (sender, events) = mpsc::unbounded_channel();
        let number = worker.next_helper();
        // The receiver is gone if the command has outlived its SIGKILL.
        let sink = move |event| {
            let _ = sender.send(event);
        };
        let mut launch =
            worker.helper_launch(number, &command, worker.main_pid_variable(), Some(output), sink);
        launch.descriptors.extend(descriptors);
        if let Some(term) = terminal.and_then(|terminal| terminal.term)
            && !term.contains('\0')
        {
            let environment = Arc::make_mut(&mut Arc::make_mut(&mut launch.program).environment);
            environment.retain(|(name, _)| name != "TERM");
            environment.push(("TERM".to_owned(), term));
        }

        worker.context.os.launch(launch);
        Ok(Execution {
            streams,
            process: RunningCommand { worker, number, events, pid: None, operator, program },
        })
    }
}

/// Returns the read end and the write end of a new pipe.
fn pipe() -> io::Result<(Arc<OwnedFd>, Arc<OwnedFd>)> {
    let (reader, writer) = io::pipe()?;
    // A command that opens `/dev/stdout` opens the pipe again, possibly as another user.
    nix::sys::stat::fchmod(&reader, nix::sys::stat::Mode::from_bits_truncate(0o666))?;
    Ok((Arc::new(reader.into()), Arc::new(writer.into())))
}

impl RunningCommand {
    /// Waits until the command has finished, and records how. It is safe to cancel.
    pub async fn wait(&mut self) -> Finished {
        let (finished, how) = loop {
            match self.events.recv().await {
                Some(ProcessEvent::Started { pid }) => self.pid = Some(pid),
                Some(ProcessEvent::Failed(error)) => {
                    let StartError { text, status, .. } = StartError::from(&error);
                    let code =
                        status.and_then(|code| u8::try_from(code).ok()).unwrap_or(NOT_STARTED);
                    let error =
                        Some(format!("cannot run a command in {}: {text}", self.worker.child.path));
                    break (Finished { code, error }, text);
                }
                Some(ProcessEvent::Exited(status)) => {
                    let code = match status {
                        ExitStatus::Code(code) => u8::try_from(code).ok(),
                        ExitStatus::Signal(number) => u8::try_from(128 + number).ok(),
                        ExitStatus::Unknown => None,
                    };
                    let finished = Finished { code: code.unwrap_or(NOT_STARTED), error: None };
                    break (finished, format::exit(to_engine_exit(status)));
                }
                Some(ProcessEvent::Emptied) | None => {
                    let how = "its exit status is unknown".to_owned();
                    let error = Some(format!("cannot wait for {}: {how}", self.program));
                    break (Finished { code: NOT_STARTED, error }, how);
                }
            }
        };

        let text =
            format!("{}, run by {}, has finished: {how}", self.program, self.operator.name());
        self.operator.record(self.worker.generation.0, EventKind::ExecFinished, &text);
        finished
    }

    /// Terminates a command whose client has disconnected. Its process group gets SIGHUP, and then
    /// SIGKILL.
    pub async fn hang_up(mut self) {
        for signal in [Signal::SIGHUP, Signal::SIGKILL] {
            match self.pid {
                // The group may have exited just now.
                Some(pid) => {
                    let _ = killpg(Pid::from_raw(pid), signal);
                }
                None if signal == Signal::SIGKILL => self.worker.kill_helper(self.number),
                None => {}
            }
            if tokio::time::timeout(HANGUP_TIMEOUT, self.wait()).await.is_ok() {
                return;
            }
        }
    }
}
