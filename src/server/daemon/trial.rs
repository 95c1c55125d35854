//! The trial run that a new binary must pass before an upgrade: the hidden command
//! `woodward trial`, and the daemon's code that runs it.
//!
//! The trial gets the same arguments as the daemon. It reads the settings, the trees and the
//! keeper's table as the new daemon and keeper would, and prints its keeper protocol version. It
//! starts nothing and changes nothing. `etcd_trial.rs` also tries the connection to etcd.
//!
//! Each side refuses the other if it is older than [`version::OLDEST_PEER`].

use std::fs::{File, OpenOptions};
use std::io::Read;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::fcntl::OFlag;
use woodward_host::os::{ExitStatus, Launch, Os, ProcessEvent, Program, Role, clock};
use woodward_model::plan::KillMode;
use woodward_model::util::input::{READ_TIMEOUT, hang};
use woodward_model::util::report::{self, Code, Failure, end};
use woodward_model::util::version;

use crate::control::client::Client;

/// A binary whose trial takes longer than this is rejected.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The path of the trial's process in the keeper. No child can have a path that starts with `+`.
const NAME: &str = "+upgrade";
/// The start of the last line that a successful trial prints.
const READY: &str = "woodward can take over:";

/// The lines before [`READY`]. Without them, version 0.10 takes its successor for the first
/// release, so it moves the cgroups and stores the whole environment, with its secrets.
const MARKERS: &str = "woodward finds services in groups of their own\n\
                       woodward inherits the environment of its keeper";

/// Runs `woodward trial`, which checks whether this binary could take over.
pub fn run(args: super::Args) -> ExitCode {
    super::drop_in::choose_settings_files(&args);
    end(try_takeover(&args))
}

fn try_takeover(args: &super::Args) -> Result<Code, Failure> {
    check_running_version(&args.socket)?;
    super::startup::check_startup(args)?;
    woodward_keeper::look(&args.run).map_err(|e| {
        Failure::new(
            Code::Failed,
            format!("cannot take over: cannot read the keeper's process table: {e}"),
        )
    })?;

    report::print(&format!("{MARKERS}\n{READY} {}\n", woodward_keeper::LANGUAGE));
    Ok(Code::Done)
}

/// Refuses to take over from a daemon that is too old.
fn check_running_version(socket: &Path) -> Result<(), Failure> {
    // A daemon whose socket had to move does not answer here, and must still be replaceable.
    let Ok(client) = Client::at(socket) else { return Ok(()) };
    let mut versions = client.endpoints().iter().map(|endpoint| &endpoint.daemon.woodward);
    let Some(old) = versions.find(|version| version::is_too_old(version)) else { return Ok(()) };

    // The old daemon adds a hint of its own to this text.
    let oldest = version::OLDEST_PEER;
    let message = format!("cannot take over from woodward {old}: upgrade to {oldest} first");
    Err(Failure::new(Code::Failed, message))
}

/// Runs the trial of the binary `file`, and returns the reason if it cannot take over. Otherwise it
/// returns the open file that was tested, even if its path now names another file.
pub(crate) async fn test_binary(file: &Path, os: &Os) -> Result<OwnedFd, Failure> {
    let cannot = |why: String| {
        Failure::new(Code::Failed, format!("cannot upgrade to {}: {why}", file.display()))
    };
    // The new keeper could not watch the services, so it would report them as exited and have them
    // killed.
    if woodward_host::os::lacks_pidfd_open() {
        let why =
            "the services cannot be handed over without the system call pidfd_open (Linux 5.3)";
        return Err(cannot(why.to_owned())
            .hint("restart woodward instead, which also restarts the services"));
    }

    let path = file.to_owned();
    let open = move || {
        // Without this flag, opening a named pipe waits for a writer.
        let opened =
            OpenOptions::new().read(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(&path)?;
        opened.metadata().map(|metadata| (metadata.is_file(), opened))
    };
    let opened =
        tokio::time::timeout(READ_TIMEOUT, hang::in_background("upgrade", &[file], open)).await;
    let opened = opened.map_err(|_| cannot(hang::timed_out().to_string()))?;
    let (is_file, opened) = opened.map_err(|e| cannot(e.to_string()))?;
    if !is_file {
        return Err(cannot("it is not a regular file".to_owned()).hint("nothing has changed"));
    }

    // Execute the open file, so that a rename in the meantime cannot substitute another binary.
    let program = format!("/proc/{}/fd/{}", std::process::id(), opened.as_raw_fd());
    let refuse = |why: String| {
        cannot(why.replace(&program, &file.display().to_string())).hint("nothing has changed")
    };

    let (_, output) =
        execute(os, vec![program.clone(), "--version".to_owned()]).await.map_err(refuse)?;
    if let ["woodward", old, ..] = output.split(' ').collect::<Vec<_>>()[..]
        && version::is_too_old(old)
    {
        let oldest = version::OLDEST_PEER;
        return Err(cannot(format!("woodward {old} is too old to take over from this version"))
            .hint(format!("nothing has changed; switch to {oldest} first")));
    }

    // An argument that is not UTF-8 may make the trial fail, but must not make this daemon panic.
    let arguments = std::env::args_os().skip(2).map(|word| word.to_string_lossy().into_owned());
    let command = [program.clone(), "trial".to_owned()].into_iter().chain(arguments).collect();
    let (status, output) = execute(os, command).await.map_err(refuse)?;

    let ready = format!("{READY} {}", woodward_keeper::LANGUAGE);
    let why = match status {
        Some(ExitStatus::Code(0)) if output.lines().any(|line| line == ready) => {
            return Ok(opened.into());
        }
        Some(ExitStatus::Code(0)) => {
            "it is not a woodward binary that can take over from this one".to_owned()
        }
        _ if !output.is_empty() => format!("its trial run failed: {output}"),
        status => format!("its trial run failed: {status:?}"),
    };
    Err(refuse(why))
}

/// Has the keeper run a command of the new binary, and returns its exit status and its output.
async fn execute(os: &Os, command: Vec<String>) -> Result<(Option<ExitStatus>, String), String> {
    let (reader, writer) =
        nix::unistd::pipe2(OFlag::O_CLOEXEC | OFlag::O_NONBLOCK).map_err(|e| e.to_string())?;
    let (sender, mut events) = tokio::sync::mpsc::unbounded_channel();
    // The generations of two commands must differ, even within one millisecond.
    static RUNS: AtomicU64 = AtomicU64::new(0);
    let generation = clock::wall() + RUNS.fetch_add(1, Ordering::Relaxed);
    os.launch(Launch {
        program: Arc::new(Program::plain(NAME, command)),
        generation,
        role: Role::Main,
        additions: Vec::new(),
        output: Some(Arc::new(writer)),
        descriptors: Vec::new(),
        kill: KillMode::Group,
        sink: Box::new(move |event| {
            // The receiver is gone if the trial timed out.
            let _ = sender.send(event);
        }),
    });

    let outcome = tokio::time::timeout(TIMEOUT, async {
        let mut status = None;
        loop {
            match events.recv().await {
                Some(ProcessEvent::Failed(error)) => return Err(error.to_string()),
                Some(ProcessEvent::Exited(how)) => status = Some(how),
                Some(ProcessEvent::Emptied) | None => return Ok(status),
                Some(ProcessEvent::Started { .. }) => {}
            }
        }
    })
    .await;
    if outcome.is_err() {
        os.kill(NAME, generation);
    }
    os.forget(NAME);

    let status = outcome
        .map_err(|_| format!("its trial run did not finish within {} s", TIMEOUT.as_secs()))??;

    let mut output = vec![0; 64 << 10];
    let length = File::from(reader).read(&mut output).unwrap_or(0);
    Ok((status, String::from_utf8_lossy(&output[..length]).trim().to_owned()))
}
