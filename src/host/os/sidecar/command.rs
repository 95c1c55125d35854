//! Runs the commands of probes and hooks in a process that has no keeper, and captures their
//! output.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitStatus, Stdio};

use nix::sys::signal::{SigSet, SigmaskHow, Signal, killpg, sigprocmask};
use nix::unistd::Pid;
use tokio::net::unix::pipe::Receiver;

use super::{BUFFER_SIZE, OURS, Process};

/// The most bytes that are captured from a command's stdout or stderr.
const MAX_OUTPUT: usize = 16 << 20;

/// The reason why a command has failed. The `String` is its program.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    #[error("no command")]
    Empty,
    #[error("cannot pass a pipe: {0}")]
    Pipe(io::Error),
    #[error("{0}: {1}")]
    Io(String, io::Error),
    #[error("{0}: {1}")]
    Status(String, ExitStatus),
}

impl From<CommandError> for String {
    fn from(error: CommandError) -> String {
        error.to_string()
    }
}

/// Runs a command with this process's stdout, stderr and environment, except for [`OURS`]. If it
/// fails, the error describes its exit status. Dropping the future kills the command's process
/// group.
pub async fn run(command: &[String]) -> Result<(), String> {
    Ok(run_probe(command, None, None).await?)
}

/// Like [`run`]. If they are given, `main_pid` becomes `MAINPID`, and `output` becomes stdout and
/// stderr.
pub async fn run_probe(
    command: &[String],
    main_pid: Option<i32>,
    output: Option<&OwnedFd>,
) -> Result<(), CommandError> {
    let stream = || match output {
        Some(pipe) => pipe.try_clone().map(Stdio::from).map_err(CommandError::Pipe),
        None => Ok(Stdio::inherit()),
    };
    let mut running = Running::start(command, [Stdio::null(), stream()?, stream()?], main_pid)?;
    running.wait_for_success().await
}

/// Like [`run`], but returns the command's output. Output of more than 16 MiB is an error.
pub async fn output(command: &[String]) -> Result<String, String> {
    capture(command, Stdio::inherit()).await
}

/// Like [`output`], but also captures stderr. If the command fails, the last line of its stderr
/// becomes the error.
pub async fn asked(command: &[String]) -> Result<String, String> {
    capture(command, Stdio::piped()).await
}

async fn capture(command: &[String], errors: Stdio) -> Result<String, String> {
    let mut running = Running::start(command, [Stdio::null(), Stdio::piped(), errors], None)?;
    let program = running.program.clone();
    let describe = |error: io::Error| format!("{program}: {error}");
    let mut output = Capture::new(running.child.stdout.take()).map_err(describe)?;
    let mut errors = Capture::new(running.child.stderr.take()).map_err(describe)?;
    // The pipes are read while the command runs, because it would block on a full pipe.
    let result = tokio::select! {
        result = running.wait_for_success() => result,
        never = output.read_forever() => match never {},
        never = errors.read_forever() => match never {},
    };
    match result {
        Ok(()) if output.has_overflowed => {
            Err(format!("{program}: its output is longer than {} MiB", MAX_OUTPUT >> 20))
        }
        Ok(()) => output.finish().map_err(describe),
        Err(how) => {
            let errors = errors.finish().map_err(describe)?;
            Err(errors
                .lines()
                .rev()
                .find(|line| !line.trim().is_empty())
                .map_or_else(|| how.to_string(), str::to_owned))
        }
    }
}

/// The output that a command has written to one pipe.
struct Capture {
    pipe: Option<Receiver>,
    bytes: Vec<u8>,
    /// Whether the beginning was discarded to stay within [`MAX_OUTPUT`].
    has_overflowed: bool,
}

impl Capture {
    fn new(pipe: Option<impl Into<OwnedFd>>) -> io::Result<Capture> {
        let pipe = pipe.map(|pipe| Receiver::from_owned_fd(pipe.into())).transpose()?;
        Ok(Capture { pipe, bytes: Vec::new(), has_overflowed: false })
    }

    /// Collects output until the future is dropped.
    async fn read_forever(&mut self) -> Infallible {
        while let Some(pipe) = &mut self.pipe
            && matches!(tokio::io::AsyncReadExt::read_buf(pipe, &mut self.bytes).await, Ok(1..))
        {
            if self.bytes.len() > MAX_OUTPUT {
                self.bytes.drain(..self.bytes.len() - BUFFER_SIZE);
                self.has_overflowed = true;
            }
        }
        std::future::pending().await
    }

    /// Returns the output of a command that has exited.
    fn finish(mut self) -> io::Result<String> {
        // Do not wait for end of file. A background process that the command left, as ssh does, may
        // hold the pipe open for hours or write forever.
        if let Some(pipe) = self.pipe
            && let Err(error) = File::from(pipe.into_nonblocking_fd()?)
                .take(BUFFER_SIZE as u64)
                .read_to_end(&mut self.bytes)
            && error.kind() != io::ErrorKind::WouldBlock
        {
            return Err(error);
        }
        Ok(String::from_utf8_lossy(&self.bytes).into_owned())
    }
}

/// A running command. Dropping it kills its process group.
#[derive(Debug)]
pub struct Running {
    program: String,
    child: std::process::Child,
}

impl Running {
    /// Starts a command that inherits this process's stdio and sockets.
    pub fn like_this_one(command: &[String]) -> Result<Running, String> {
        Ok(Running::start(command, [Stdio::inherit(), Stdio::inherit(), Stdio::inherit()], None)?)
    }

    /// Returns the command's PID.
    pub fn pid(&self) -> i32 {
        self.child.id().cast_signed()
    }

    fn start(
        command: &[String],
        [input, output, errors]: [Stdio; 3],
        main_pid: Option<i32>,
    ) -> Result<Running, CommandError> {
        let Some((program, arguments)) = command.split_first() else {
            return Err(CommandError::Empty);
        };
        let mut command = Command::new(program);
        command.args(arguments).stdin(input).stdout(output).stderr(errors).process_group(0);
        command.envs(main_pid.map(|pid| ("MAINPID", pid.to_string())));
        for name in OURS {
            command.env_remove(name);
        }
        // SAFETY: the closure makes one system call, which is safe between fork and exec.
        unsafe {
            command.pre_exec(|| {
                Ok(sigprocmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::empty()), None)?)
            })
        };
        let child = command.spawn().map_err(|error| CommandError::Io(program.clone(), error))?;
        Ok(Running { program: program.clone(), child })
    }

    async fn wait_for_success(&mut self) -> Result<(), CommandError> {
        match self.wait().await? {
            status if status.success() => Ok(()),
            status => Err(CommandError::Status(self.program.clone(), status)),
        }
    }

    /// Waits for the command to exit.
    pub async fn ended(&mut self) -> Result<ExitStatus, String> {
        Ok(self.wait().await?)
    }

    async fn wait(&mut self) -> Result<ExitStatus, CommandError> {
        let describe = |program: &str, error| CommandError::Io(program.to_owned(), error);
        let process = Process::open(self.pid()).map_err(|e| describe(&self.program, e))?;
        process.ended().await;
        self.child.wait().map_err(|error| describe(&self.program, error))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            let _ = killpg(Pid::from_raw(self.child.id().cast_signed()), Signal::SIGKILL);
            let _ = self.child.wait();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reading_stops_at_the_capacity_of_a_pipe() {
        let (reader, writer) = io::pipe().expect("a pipe");
        let writing =
            std::thread::spawn(
                move || while io::Write::write_all(&mut &writer, &[b'y'; 4096]).is_ok() {},
            );
        assert!(
            Capture::new(Some(reader)).and_then(Capture::finish).expect("what is there").len()
                <= BUFFER_SIZE
        );
        writing.join().expect("it has no reader any more");
    }

    #[tokio::test]
    async fn a_background_process_does_not_delay_the_output_of_a_command() {
        let command = ["sh", "-c", "sleep 30 & echo $!"].map(str::to_owned);
        let printed = output(&command).await.expect("it has succeeded");
        let left = printed.trim().parse().expect("a number");
        assert!(!crate::os::process::process_tree::is_zombie(left), "it has ended meanwhile");
        let _ = nix::sys::signal::kill(Pid::from_raw(left), Signal::SIGKILL);
    }

    #[tokio::test]
    async fn a_command_may_write_more_than_fits_into_a_pipe() {
        let run = async |script: &str| asked(&["sh", "-c", script].map(str::to_owned)).await;
        assert_eq!(
            run("seq 100000 >&2; seq 100000").await.expect("it succeeds").lines().count(),
            100_000
        );
        assert_eq!(run("seq 100000 >&2; false").await, Err("100000".to_owned()));
        assert_eq!(
            run("head -c 20M /dev/zero").await,
            Err("sh: its output is longer than 16 MiB".to_owned())
        );
    }
}
