//! A command that helps woodward itself: a hook of an apply, a fence agent, sendmail. The keeper starts it, in a control group of
//! its own that is emptied when it is over; it reads what it is given and nothing of it reaches a record by itself.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::{Instant, sleep_until, timeout};

use crate::os::{ExitStatus, Launch, Os, ProcessEvent, Program, Role, clock};
use crate::plan::{Identity, KillMode, Stdin};
use crate::record::format;
use woodward_engine::Exit;

/// The end of what a command writes is kept, so many bytes.
const MAX_OUTPUT: usize = 4 << 10;
/// A pipe takes so much at once everywhere; a longer input is cut.
const MAX_INPUT: usize = 60 << 10;
/// A pipe holds so many bytes.
const PIPE: u64 = 64 << 10;
/// What is left behind has so long to be gone after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// In the engine's words.
pub(crate) fn exit(status: ExitStatus) -> Exit {
    match status {
        ExitStatus::Code(code) => Exit::Code(code),
        ExitStatus::Signal(number) => Exit::Signal(number),
        ExitStatus::Unknown => Exit::Unknown,
    }
}

/// How a command ended.
#[derive(Debug)]
pub(crate) struct Ended {
    pub status: ExitStatus,
    /// The end of what it wrote, both outputs.
    pub output: String,
}

impl Ended {
    /// `exit 1: the last line it wrote`.
    pub(crate) fn describe(&self) -> String {
        let how = format::exit(exit(self.status));
        match self.output.lines().rev().map(str::trim).find(|line| !line.is_empty()) {
            Some(line) => {
                let line: String = line.chars().filter(|c| !c.is_control()).take(200).collect();
                format!("{how}: {line}")
            }
            None => how,
        }
    }
}

/// Runs commands one after the other, each `within` this time. `Err`: the first that did not end with 0, and how it ended.
pub(crate) async fn succeed(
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
        return Err((crate::secrets::hide_arguments(&[], command).join(" "), why));
    }
    Ok(())
}

/// Runs a command that reads `input`, and waits for its end `within`; then it is killed. `name` begins with `+`, which no
/// child does, and is one's own among those that run at a time. Else why there was no end.
pub(crate) async fn run(
    os: &Os,
    name: &str,
    command: &[String],
    input: &[u8],
    within: Duration,
) -> Result<Ended, String> {
    let cannot = |error: &dyn std::fmt::Display| format!("cannot create a pipe: {error}");
    let (read, write) = nix::unistd::pipe2(OFlag::O_CLOEXEC).map_err(|error| cannot(&error))?;
    fcntl(&write, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).map_err(|error| cannot(&error))?;
    let input = &input[..input.len().min(MAX_INPUT)];
    File::from(write).write_all(input).map_err(|error| cannot(&error))?;
    // Descriptors from 3 on are what a launch has to give; the shell makes one its standard input and is gone.
    let script = ["/bin/sh", "-c", "exec \"$@\" <&3 3<&-", "sh"].map(str::to_owned);
    let program = Program {
        path: name.into(),
        command: script.into_iter().chain(command.iter().cloned()).collect(),
        environment: Arc::new(crate::os::own_environment().collect()),
        identity: Identity::default(),
        working_directory: None,
        directories: Vec::new(),
        stdin: Stdin::Null,
        resources: Default::default(),
        sandbox: Default::default(),
        bound: Default::default(),
    };
    run_program(os, program, Vec::new(), vec![(3, Arc::new(read))], within).await
}

/// Runs a program like [`run`] does, with additional variables and descriptors.
pub(crate) async fn run_program(
    os: &Os,
    program: Program,
    additions: Vec<(&'static str, String)>,
    descriptors: Vec<(RawFd, Arc<OwnedFd>)>,
    within: Duration,
) -> Result<Ended, String> {
    let until = Instant::now() + within;
    let cannot = |error: &dyn std::fmt::Display| format!("cannot create a pipe: {error}");
    let (reader, writer) = std::io::pipe().map_err(|error| cannot(&error))?;
    let mut output = pipe::Receiver::from_owned_fd(reader.into()).map_err(|error| cannot(&error))?;

    let (sender, mut events) = unbounded_channel();
    let generation = generation();
    let name = &*program.path.clone();
    os.launch(Launch {
        program: Arc::new(program),
        generation,
        role: Role::Main,
        additions,
        output: Some(Arc::new(OwnedFd::from(writer))),
        descriptors,
        kill: KillMode::Group,
        sink: Box::new(move |event| {
            // Nobody listens any more when it was given up.
            let _ = sender.send(event);
        }),
    });
    let mut kept = Kept::default();
    let mut piece = [0; 4096];
    let mut open = true;
    let mut status = None;
    let end = loop {
        let event = tokio::select! {
            // If it has ended in time that counts, however late it is heard.
            biased;
            event = events.recv() => event,
            () = sleep_until(until) => match status {
                Some(_) => break Ok(()),
                None => break Err("it did not finish in time".to_owned()),
            },
            // What it writes must never hold it up.
            length = output.read(&mut piece), if open => {
                open = kept.take(&piece, length);
                continue;
            }
        };
        match event {
            Some(ProcessEvent::Failed(error)) => {
                os.forget(name);
                return Err(error.to_string());
            }
            Some(ProcessEvent::Exited(how)) => {
                status = Some(how);
                // Its leftovers are nobody's.
                os.kill(name, generation);
            }
            Some(ProcessEvent::Emptied) | None => break Ok(()),
            Some(ProcessEvent::Started { .. }) => {}
        }
    };
    if end.is_err() {
        os.kill(name, generation);
        let gone = async { while !matches!(events.recv().await, Some(ProcessEvent::Emptied) | None) {} };
        // One that hangs in the kernel is left to the keeper.
        let _ = timeout(KILL_TIMEOUT, gone).await;
    }
    os.forget(name);
    // From the pipe itself: its last words may be there before the runtime has heard of them. No more than a pipe holds: whoever
    // has escaped may write for ever.
    let rest = output.into_nonblocking_fd().map_err(|error| cannot(&error))?;
    let mut rest = File::from(rest).take(PIPE);
    while let Ok(length @ 1..) = rest.read(&mut piece) {
        kept.take(&piece, Ok(length));
    }
    end?;
    Ok(Ended { status: status.unwrap_or(ExitStatus::Unknown), output: kept.text() })
}

/// Grows with each call, and over the daemons of this host: the keeper wants it so.
fn generation() -> u64 {
    static LAST: AtomicU64 = AtomicU64::new(0);
    let now = clock::wall();
    LAST.fetch_max(now, Ordering::Relaxed);
    LAST.fetch_add(1, Ordering::Relaxed) + 1
}

/// The end of an output.
#[derive(Default)]
struct Kept(Vec<u8>);

impl Kept {
    /// Takes what was read; whether more may come.
    fn take(&mut self, piece: &[u8], length: std::io::Result<usize>) -> bool {
        let length = length.unwrap_or(0);
        self.0.extend_from_slice(&piece[..length]);
        let excess = self.0.len().saturating_sub(MAX_OUTPUT);
        self.0.drain(..excess);
        length > 0
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&self.0).into_owned()
    }
}
