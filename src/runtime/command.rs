//! Runs helper commands for woodward itself, such as apply hooks, fence agents and sendmail.
//!
//! The keeper starts each command in its own cgroup, which is emptied when the command exits,
//! except with [`run_sparing`]. The command's output is returned to the caller and is not logged.

use std::fs::File;
use std::io::Write;
use std::os::fd::{AsFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::{Instant, sleep_until, timeout};
use woodward_host::os::{ExitStatus, Launch, Os, ProcessEvent, Program, Role, clock};
use woodward_host::record::format;
use woodward_model::plan::KillMode;
use woodward_model::util::secrets::collection::hide_output;

use woodward_engine::Exit;

/// How many bytes from the end of a command's output are kept.
const MAX_OUTPUT: usize = 4 << 10;
/// Longer input is truncated, so that it fits into a pipe in one write.
const MAX_INPUT: usize = 60 << 10;
/// How long to wait for a command's processes to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// Converts an exit status to the engine's type.
pub(crate) fn to_engine_exit(status: ExitStatus) -> Exit {
    match status {
        ExitStatus::Code(code) => Exit::Code(code),
        ExitStatus::Signal(number) => Exit::Signal(number),
        ExitStatus::Unknown => Exit::Unknown,
    }
}

/// The result of a command that has exited.
#[derive(Debug)]
pub struct Completed {
    pub status: ExitStatus,
    /// The end of its standard output and standard error, interleaved.
    pub output: String,
}

impl Completed {
    /// Returns the exit status and the last line of output, such as `exit 1: no such file`.
    pub fn describe(&self) -> String {
        let how = format::exit(to_engine_exit(self.status));
        match self.output.lines().rev().map(str::trim).find(|line| !line.is_empty()) {
            Some(line) => {
                let line: String =
                    hide_output(line).chars().filter(|c| !c.is_control()).take(200).collect();
                format!("{how}: {line}")
            }
            None => how,
        }
    }
}

/// Runs commands in sequence, each with the timeout `within`. Stops at the first failure, and
/// returns that command and the reason.
pub async fn run_all(
    os: &Os,
    name: &str,
    commands: &[Vec<String>],
    within: Duration,
) -> Result<(), (String, String)> {
    for command in commands {
        let why = match run(os, name, command, b"", within).await {
            Ok(ended) if ended.status == ExitStatus::Code(0) => continue,
            Ok(ended) => ended.describe(),
            Err(why) => why,
        };
        return Err((woodward_model::util::secrets::hide_arguments(&[], command).join(" "), why));
    }
    Ok(())
}

/// Runs a command with `input` on its standard input, and kills it after the timeout `within`.
/// Fails if it cannot be started or times out.
///
/// `name` must start with `+`, which no child's path does, and must be unique among the commands
/// that run at the same time.
pub async fn run(
    os: &Os,
    name: &str,
    command: &[String],
    input: &[u8],
    within: Duration,
) -> Result<Completed, String> {
    run_with(os, name, command, input, Vec::new(), within).await
}

/// Runs a command like [`run`] does, with additional environment variables.
pub async fn run_with(
    os: &Os,
    name: &str,
    command: &[String],
    input: &[u8],
    variables: Vec<(&'static str, String)>,
    within: Duration,
) -> Result<Completed, String> {
    let (program, input) = with_input(name, command, input)?;
    run_program(os, program, variables, vec![input], within).await
}

/// Runs a command like [`run`] does, but returns the processes that it leaves behind instead of
/// killing them. A timeout still kills all of them.
#[cfg(feature = "full")]
pub async fn run_sparing(
    os: &Os,
    name: &str,
    command: &[String],
    input: &[u8],
    within: Duration,
) -> Result<(Completed, Option<woodward_host::os::Leftovers>), String> {
    let (program, input) = with_input(name, command, input)?;
    let before = os.children_before();
    let mut running = Running::start(os, program, Vec::new(), vec![input], KillMode::Process)?;

    let ended = running.wait(within, MAX_OUTPUT).await;
    let leftovers = os.leftovers(name, running.generation, before);
    os.forget(name);

    // A process that writes to a closed pipe would get SIGPIPE.
    let mut output = running.output;
    woodward_model::util::task::spawn(async move {
        while let Ok(1..) = output.read(&mut [0; 512]).await {}
    });
    Ok((ended?, leftovers))
}

/// A descriptor, with its number in the child.
type Descriptor = (RawFd, Arc<OwnedFd>);

/// Returns a program that runs `command`, and the descriptor from which it reads `input`.
fn with_input(
    name: &str,
    command: &[String],
    input: &[u8],
) -> Result<(Program, Descriptor), String> {
    let cannot = |error: &dyn std::fmt::Display| format!("cannot create a pipe: {error}");
    let (read, write) = nix::unistd::pipe2(OFlag::O_CLOEXEC).map_err(|error| cannot(&error))?;
    fcntl(&write, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).map_err(|error| cannot(&error))?;
    let input = &input[..input.len().min(MAX_INPUT)];
    File::from(write).write_all(input).map_err(|error| cannot(&error))?;

    // A launch can pass only descriptors from 3 up, so a shell moves descriptor 3 to standard input
    // and then executes the command.
    let script = ["/bin/sh", "-c", "exec \"$@\" <&3 3<&-", "sh"].map(str::to_owned);
    let program = Program::plain(name, script.into_iter().chain(command.iter().cloned()).collect());
    Ok((program, (3, Arc::new(read))))
}

/// Runs a program like [`run`] does, with additional variables and descriptors.
pub async fn run_program(
    os: &Os,
    program: Program,
    additions: Vec<(&'static str, String)>,
    descriptors: Vec<Descriptor>,
    within: Duration,
) -> Result<Completed, String> {
    run_keeping(os, program, additions, descriptors, within, MAX_OUTPUT).await
}

/// Runs a program like [`run_program`] does, and keeps the last `max_output` bytes of its output.
pub(super) async fn run_keeping(
    os: &Os,
    program: Program,
    additions: Vec<(&'static str, String)>,
    descriptors: Vec<Descriptor>,
    within: Duration,
    max_output: usize,
) -> Result<Completed, String> {
    let mut running = Running::start(os, program, additions, descriptors, KillMode::Group)?;
    let ended = running.wait(within, max_output).await;
    os.forget(&running.name);

    ended
}

/// A command that the keeper has been asked to start.
struct Running<'a> {
    os: &'a Os,
    name: Arc<str>,
    generation: u64,
    kill: KillMode,
    events: UnboundedReceiver<ProcessEvent>,
    output: pipe::Receiver,
}

impl<'a> Running<'a> {
    fn start(
        os: &'a Os,
        program: Program,
        additions: Vec<(&'static str, String)>,
        descriptors: Vec<Descriptor>,
        kill: KillMode,
    ) -> Result<Running<'a>, String> {
        let cannot = |error: &dyn std::fmt::Display| format!("cannot create a pipe: {error}");
        let (reader, writer) = std::io::pipe().map_err(|error| cannot(&error))?;
        let output =
            pipe::Receiver::from_owned_fd(reader.into()).map_err(|error| cannot(&error))?;

        let (sender, events) = unbounded_channel();
        let generation = next_generation();
        let name = program.path.clone();
        os.launch(Launch {
            program: Arc::new(program),
            generation,
            role: Role::Main,
            additions,
            output: Some(Arc::new(OwnedFd::from(writer))),
            descriptors,
            kill,
            sink: Box::new(move |event| {
                // The receiver is gone if the caller gave up.
                let _ = sender.send(event);
            }),
        });

        Ok(Running { os, name, generation, kill, events, output })
    }

    /// Waits for the exit, and kills the command after the timeout `within`.
    async fn wait(&mut self, within: Duration, max_output: usize) -> Result<Completed, String> {
        let until = Instant::now() + within;
        let mut kept = OutputTail { bytes: Vec::new(), max: max_output };
        let mut piece = [0; 4096];
        let mut open = true;
        let mut status = None;

        loop {
            let event = tokio::select! {
                // An exit takes precedence over the timeout, even if both are noticed late.
                biased;
                event = self.events.recv() => event,
                () = sleep_until(until) => {
                    if status.is_some() {
                        break;
                    }
                    self.kill_all().await;
                    return Err("it did not finish in time".to_owned());
                }
                // Keep reading, so that a full pipe never blocks the command.
                length = self.output.read(&mut piece), if open => {
                    open = kept.append(&piece, length);
                    continue;
                }
            };

            match event {
                Some(ProcessEvent::Failed(error)) => return Err(error.to_string()),
                Some(ProcessEvent::Exited(how)) => {
                    status = Some(how);
                    if self.kill != KillMode::Process {
                        // Kill any processes that it left behind.
                        self.os.kill(&self.name, self.generation);
                    }
                }
                Some(ProcessEvent::Emptied) | None => break,
                Some(ProcessEvent::Started { .. }) => {}
            }
        }

        // Read the pipe directly, because tokio may not have noticed the last output yet.
        read_buffered(&self.output, |piece| {
            kept.append(piece, Ok(piece.len()));
        });
        Ok(Completed { status: status.unwrap_or(ExitStatus::Unknown), output: kept.text() })
    }

    async fn kill_all(&mut self) {
        if self.kill == KillMode::Process {
            self.os.set_sparing(&self.name, self.generation, false);
        }
        self.os.kill(&self.name, self.generation);

        let gone = async {
            while !matches!(self.events.recv().await, Some(ProcessEvent::Emptied) | None) {}
        };
        // A process in uninterruptible sleep is left to the keeper.
        let _ = timeout(KILL_TIMEOUT, gone).await;
    }
}

/// Passes the bytes that a non-blocking pipe contains now to `consume`.
///
/// This reads at most the pipe's capacity, because an escaped process could write forever. The
/// capacity is 16 pages by default, so it depends on the host.
pub(super) fn read_buffered(pipe: impl AsFd, mut consume: impl FnMut(&[u8])) {
    let mut piece = [0; 4096];
    let capacity = fcntl(&pipe, FcntlArg::F_GETPIPE_SZ).map_or(0, |bytes| bytes as usize);
    for _ in 0..capacity.div_ceil(piece.len()) {
        let Ok(length @ 1..) = nix::unistd::read(&pipe, &mut piece) else { break };
        consume(&piece[..length]);
    }
}

/// Returns a generation number that increases with each call and across the daemons of this host,
/// as the keeper requires.
fn next_generation() -> u64 {
    static LAST: AtomicU64 = AtomicU64::new(0);
    let now = clock::wall();
    LAST.fetch_max(now, Ordering::Relaxed);
    LAST.fetch_add(1, Ordering::Relaxed) + 1
}

/// The last `max` bytes of a command's output.
struct OutputTail {
    bytes: Vec<u8>,
    max: usize,
}

impl OutputTail {
    /// Appends the result of a read. Returns `false` at the end of the output or on an error.
    fn append(&mut self, piece: &[u8], length: std::io::Result<usize>) -> bool {
        let length = length.unwrap_or(0);
        self.bytes.extend_from_slice(&piece[..length]);
        let excess = self.bytes.len().saturating_sub(self.max);
        self.bytes.drain(..excess);
        length > 0
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&self.bytes).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A pipe has this capacity by default on a host with pages of 16 KiB.
    const CAPACITY: usize = 256 << 10;

    #[test]
    fn a_large_pipe_is_read_to_its_end_but_an_endless_writer_is_not_followed() {
        let (reader, writer) =
            nix::unistd::pipe2(OFlag::O_NONBLOCK | OFlag::O_CLOEXEC).expect("a pipe");
        fcntl(&writer, FcntlArg::F_SETPIPE_SZ(CAPACITY as i32)).expect("a larger pipe");
        let mut writer = File::from(writer);
        writer.write_all(&vec![b'a'; CAPACITY]).expect("a full pipe");
        let mut read = Vec::new();
        read_buffered(&reader, |piece| {
            read.extend_from_slice(piece);
            // With large pages, the write fails until a whole page is free.
            let _ = writer.write(&[b'b'; 4096]);
        });
        assert!(read == vec![b'a'; CAPACITY], "{} bytes were read", read.len());
    }
}
