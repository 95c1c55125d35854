//! `woodward bridge`: the hidden command that ssh runs on a host. It serves the requests of `-H` on
//! standard input and output.
//!
//! It can do nothing that its user could not do in a shell.
#![allow(
    clippy::disallowed_methods,
    reason = "the bridge is a client that starts clients, and has no keeper"
)]

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::process::{ExitCode, Stdio};
use std::sync::Arc;
use std::time::Duration;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream};
use tokio::net::UnixStream;
use tokio::net::unix::pipe;
use tokio::sync::{RwLock, mpsc};
use woodward_host::record::format::span;
use woodward_model::util::report::{self, Code, Failure};
use woodward_model::util::task::{spawn, spawn_blocking};
use woodward_model::util::values::quantities::duration;
use woodward_server::control::api::ApiError;
use woodward_server::control::client::REQUESTER_VARIABLE;
use woodward_server::control::hosts::Process;
use woodward_server::control::hosts::bundle::Bundle;
use woodward_server::control::hosts::deploy::{Deploy, Finished, Outcome};
use woodward_server::control::hosts::install::Installation;
use woodward_server::control::hosts::mux::Mux;
use woodward_server::control::hosts::protocol::{
    self, Command, GREETING, HEARTBEAT_INTERVAL, Output, Request, Revert,
};
use woodward_server::control::hosts::revert::{Retiring, describe_named_files};
use woodward_server::control::places::check_listener;

use super::first_deployment::EmptyHost;
use super::own_waits::OwnWaits;
use crate::cli::running::apply::FILES_READ;

/// How long the services of a first deployment may take to prove themselves, after the unit has
/// started.
const FIRST_START_WAIT: &str = "1h";
const UNIT_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Serve the requests of -H on standard input and output
#[derive(clap::Args)]
pub(crate) struct Args {}

/// Runs the command until its input ends.
pub(crate) fn run(_: &Args) -> ExitCode {
    report::end(woodward_server::control::hosts::runtime().and_then(|runtime| {
        let served = runtime.block_on(serve());
        // A survey may still be waiting for a daemon that hangs.
        runtime.shutdown_timeout(Duration::from_secs(1));
        super::survey::clean_up();
        served.map(|()| Code::Done).map_err(|error| {
            Failure::usage(format!("cannot serve on standard input and output: {error}"))
                .hint("woodward runs this command itself when it is given -H")
        })
    }))
}

async fn serve() -> io::Result<()> {
    if io::IsTerminal::is_terminal(&io::stdin()) {
        return Err(io::Error::other("the input is a terminal"));
    }
    // sshd may use sockets instead of pipes, and those are read and written in the same way.
    let input = pipe::Receiver::from_owned_fd_unchecked(nonblocking(io::stdin().as_fd())?)?;
    let mut output = pipe::Sender::from_owned_fd_unchecked(nonblocking(io::stdout().as_fd())?)?;
    output.write_all(GREETING.as_bytes()).await?;
    let mux = Mux::new(output);
    let heartbeats = async {
        loop {
            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
            mux.heartbeat();
        }
    };
    let deploying = Arc::new(RwLock::new(()));
    let accept = |channel| drop(spawn(answer(BufReader::new(channel), deploying.clone())));
    tokio::select! {
        _ = mux.receive(BufReader::new(input), Duration::MAX, accept) => {}
        () = heartbeats => {}
    }
    mux.close();
    // A deploy outlives its client, because its outcome decides which files stay on the host.
    drop(deploying.write().await);
    Ok(())
}

fn nonblocking(fd: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    let flags = OFlag::from_bits_retain(fcntl(fd, FcntlArg::F_GETFL)?);
    fcntl(fd, FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK))?;
    fd.try_clone_to_owned()
}

/// Serves one request. A command holds a read lock on `deploying` until it has finished.
async fn answer(
    mut channel: BufReader<DuplexStream>,
    deploying: Arc<RwLock<()>>,
) -> io::Result<()> {
    let (sender, mut outputs) = mpsc::channel(64);
    let request = match protocol::read(&mut channel).await? {
        Request::Survey(query) => {
            let survey = spawn_blocking(move || super::survey::survey(&query)).await?;
            return protocol::write(&mut channel, &survey).await;
        }
        Request::Connect(socket) => {
            let mut daemon = check_listener(&socket, UnixStream::connect(&socket).await?)?;
            return tokio::io::copy_bidirectional(&mut channel, &mut daemon).await.map(drop);
        }
        request => request,
    };

    let mut own_waits = OwnWaits::of(&request);
    let _unfinished = deploying.clone().read_owned().await;
    let work = async move {
        let code = match request {
            Request::Run(command) => execute(command, &sender).await,
            Request::Check(bundle) => check(bundle, &sender).await,
            Request::Apply(bundle, command) => apply(bundle, command, &sender, deploying).await,
            Request::Revert(target, command) => revert(target, command, &sender, deploying).await,
            Request::CheckRevert(target) => check_revert(target, &sender).await,
            Request::Survey(_) | Request::Connect(_) => return,
        };
        if let Err(problem) = &code {
            let _ = sender.send(Output::Error(problem.clone())).await;
        }
        let _ = sender.send(Output::Exit(code.unwrap_or_else(|problem| problem.code))).await;
    };

    let (mut reader, mut writer) = tokio::io::split(channel);
    let forward = async {
        while let Some(output) = outputs.recv().await {
            if let Some(output) =
                own_waits.filter(output).await.filter(|output| !is_files_read(output))
            {
                protocol::write(&mut writer, &output).await?;
            }
        }
        io::Result::Ok(())
    };
    let work = async {
        work.await;
        std::future::pending::<()>().await;
    };

    tokio::select! {
        () = work => {}
        _ = forward => {}
        // The client has closed the channel. Dropping the work kills the command, unless it is a
        // deploy.
        _ = reader.read_u8() => {}
    }

    own_waits.cancel_if_abandoned(outputs).await;
    Ok(())
}

/// Runs a woodward command and returns its exit code.
async fn execute(command: Command, outputs: &mpsc::Sender<Output>) -> Result<u8, ApiError> {
    let cannot = |error: io::Error| {
        ApiError::with_code(Code::Failed, format!("cannot run woodward: {error}"))
    };
    let spawn = || {
        let (stdout, stdout_writer) = io::pipe()?;
        let (stderr, stderr_writer) = io::pipe()?;
        let child = std::process::Command::new(std::env::current_exe()?)
            .args(&command.args)
            .env(REQUESTER_VARIABLE, &command.by)
            .env("LC_ALL", if command.unicode { "C.UTF-8" } else { "C" })
            .stdin(Stdio::null())
            .stdout(stdout_writer)
            .stderr(stderr_writer)
            .spawn()?;
        let process = Process(Some(child));
        let reader = |end: io::PipeReader| pipe::Receiver::from_owned_fd(end.into());
        io::Result::Ok((process, reader(stdout)?, reader(stderr)?))
    };
    let (mut process, stdout, stderr) = spawn().map_err(cannot)?;
    tokio::join!(
        forward_lines(stdout, Output::Stdout, outputs),
        forward_lines(stderr, parse_stderr, outputs)
    );
    let code = process
        .exit_status(Duration::MAX)
        .await
        .and_then(|status| u8::try_from(status.code()?).ok());
    code.ok_or_else(|| {
        ApiError::with_code(Code::TryAgain, "cannot get the result: the command was killed")
    })
}

async fn forward_lines(
    pipe: pipe::Receiver,
    wrap: fn(String) -> Output,
    outputs: &mpsc::Sender<Output>,
) {
    let mut lines = BufReader::new(pipe).split(b'\n');
    while let Ok(Some(line)) = lines.next_segment().await {
        if outputs.send(wrap(String::from_utf8_lossy(&line).into_owned())).await.is_err() {
            return;
        }
    }
}

/// Recognizes the errors among the lines on standard error. A command prints them as JSON when it
/// has a requester.
fn parse_stderr(line: String) -> Output {
    #[derive(Deserialize)]
    struct Error {
        error: String,
        hint: Option<String>,
        code: u8,
    }
    match serde_json::from_str(&line) {
        Ok(Error { error, hint, code }) => {
            Output::Error(ApiError { hint, ..ApiError::new(code, error) })
        }
        Err(_) => Output::Stderr(line),
    }
}

fn is_files_read(output: &Output) -> bool {
    matches!(output, Output::Stderr(line) if line == FILES_READ)
}

/// Runs work that waits for the disk or a daemon on another thread, so that the heartbeats go on.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    let result = spawn_blocking(work).await;
    result.unwrap_or_else(|error| {
        Err(ApiError::with_code(Code::Failed, format!("cannot apply: {error}")))
    })
}

async fn check(bundle: Bundle, outputs: &mpsc::Sender<Output>) -> Result<u8, ApiError> {
    let prepare = move || match EmptyHost::find(bundle.socket.as_ref()) {
        Some(host) => host.prepare(&bundle),
        None => Installation::prepare(&bundle),
    };
    print_lines(blocking(prepare).await.map(|installation| installation.summary), outputs).await
}

/// Lists the files that a rollback restores, and fails if the daemon would refuse it afterwards.
async fn check_revert(mut target: Revert, outputs: &mpsc::Sender<Output>) -> Result<u8, ApiError> {
    let dry_run = target.dry_run.take();
    print_lines(blocking(move || describe_named_files(&target)).await, outputs).await?;
    let Some(dry_run) = dry_run else { return Ok(0) };

    // The dry run describes files that the rollback will replace, so only its errors count.
    let (sender, mut receiver) = mpsc::channel(1);
    let relay = async {
        while let Some(output) = receiver.recv().await {
            if matches!(output, Output::Error(_)) {
                let _ = outputs.send(output).await;
            }
        }
    };
    tokio::join!(async move { execute(dry_run, &sender).await }, relay).0
}

async fn print_lines(
    lines: Result<Vec<String>, ApiError>,
    outputs: &mpsc::Sender<Output>,
) -> Result<u8, ApiError> {
    for line in lines? {
        let _ = outputs.send(Output::Stdout(line)).await;
    }
    Ok(0)
}

/// Stores and applies the files of a bundle.
async fn apply(
    bundle: Bundle,
    mut command: Command,
    outputs: &mpsc::Sender<Output>,
    deploying: Arc<RwLock<()>>,
) -> Result<u8, ApiError> {
    let rolls_back = command.args.iter().any(|arg| arg == "--rollback");
    let socket = bundle.socket.clone();
    if let Some(host) = blocking(move || Ok(EmptyHost::find(socket.as_ref()))).await? {
        let timeout = take_timeout(&mut command);
        // With `--rollback`, the timeout ends the deployment, and not only the wait for it.
        let (limit, wait) = if rolls_back { (timeout, None) } else { (None, timeout) };
        let work = deploy_first(host, bundle, command, limit, outputs.clone());
        return detached(work, wait, deploying).await;
    }

    // With `--rollback`, the daemon enforces the timeout.
    let timeout = if rolls_back { None } else { take_timeout(&mut command) };
    let outputs = outputs.clone();
    let work = async move {
        let (files, lock) = blocking(move || Deploy::begin(&bundle)).await?;
        let Installation { socket, file, .. } = &files.installation;
        command.args.insert(command.args.len().min(1), format!("--socket={}", socket.display()));
        command.args.push(file.display().to_string());
        deploy(files, lock, command, rolls_back, &outputs).await
    };
    detached(work, timeout, deploying).await
}

/// Stores the first tree of a host, and starts woodward's unit. If the tree is not up within
/// `limit`, or not at all, the host becomes empty again, so that the command can be repeated.
async fn deploy_first(
    host: EmptyHost,
    bundle: Bundle,
    command: Command,
    limit: Option<Duration>,
    outputs: mpsc::Sender<Output>,
) -> Result<u8, ApiError> {
    let waits = !command.args.iter().any(|arg| arg == "--no-wait");
    let (preparing, starting) = (host.clone(), host.clone());
    let stored =
        blocking(move || preparing.prepare(&bundle)?.store().inspect(|_| preparing.reset()))
            .await?;

    let start = async {
        blocking(move || starting.start(waits)).await?;
        let args = vec!["is-up".to_owned(), format!("--wait={FIRST_START_WAIT}")];
        if waits { execute(Command { args, ..command }, &outputs).await } else { Ok(0) }
    };
    // systemd restarts the unit at once when its tree gives up, so the wait may never notice that.
    let watched = async {
        tokio::select! {
            code = start => code,
            problem = wait_for_restart(&host) => Err(problem),
        }
    };
    let code =
        tokio::time::timeout(limit.unwrap_or(Duration::MAX), watched).await.unwrap_or_else(|_| {
            Err(ApiError::with_code(
                Code::TryAgain,
                "cannot apply: the tree was not up before the timeout",
            ))
        });

    if !matches!(code, Ok(0)) {
        blocking(move || host.stop().and_then(|()| stored.undo())).await?;
        let _ = outputs
            .send(Output::Stderr("the tree was stopped, and its files were removed".to_owned()))
            .await;
    }
    code
}

async fn wait_for_restart(host: &EmptyHost) -> ApiError {
    loop {
        tokio::time::sleep(UNIT_POLL_INTERVAL).await;
        let host = host.clone();
        if let Err(problem) = blocking(move || host.check_not_restarted()).await {
            return problem;
        }
    }
}

/// Rolls a tree back or removes it, together with its files.
async fn revert(
    target: Revert,
    mut command: Command,
    outputs: &mpsc::Sender<Output>,
    deploying: Arc<RwLock<()>>,
) -> Result<u8, ApiError> {
    let timeout = take_timeout(&mut command);
    let outputs = outputs.clone();
    let work = async move {
        if target.to.is_none() {
            let retiring = blocking(move || Ok(Retiring::find(&target))).await?;
            let code = execute(command, &outputs).await?;
            let message = match retiring {
                _ if code != 0 => None,
                Some(retiring) => blocking(move || retiring.finish()).await?,
                None => Some(
                    "warning: the tree's file stays, because this user cannot find it".to_owned(),
                ),
            };
            if let Some(message) = message {
                let _ = outputs.send(Output::Stderr(message)).await;
            }
            return Ok(code);
        }

        let Some((files, lock)) = blocking(move || Deploy::begin_rollback(&target)).await? else {
            // The daemon reports which files differ.
            return execute(command, &outputs).await;
        };
        for warning in &files.installation.summary {
            let _ = outputs.send(Output::Stderr(format!("warning: {warning}"))).await;
        }
        deploy(files, lock, command, false, &outputs).await
    };

    detached(work, timeout, deploying).await
}

/// Removes `--timeout`, which would end the command before the outcome is known, and returns its
/// value.
fn take_timeout(command: &mut Command) -> Option<Duration> {
    let at = command.args.iter().position(|arg| arg.starts_with("--timeout="))?;
    duration(command.args.remove(at).split_once('=')?.1).ok()
}

/// Starts a deploy and waits for its exit code. The deploy goes on if this future is dropped or the
/// timeout expires.
async fn detached(
    work: impl Future<Output = Result<u8, ApiError>> + Send + 'static,
    timeout: Option<Duration>,
    deploying: Arc<RwLock<()>>,
) -> Result<u8, ApiError> {
    let guard = deploying.read_owned().await;
    let task = spawn(async move {
        let _guard = guard;
        work.await
    });
    let timeout = timeout.unwrap_or(Duration::MAX);
    let Ok(result) = tokio::time::timeout(timeout, task).await else {
        let error = format!("cannot apply: timed out after {}; the apply continues", span(timeout));
        return Err(ApiError::with_code(Code::TryAgain, error).hint("woodward revisions"));
    };
    result.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

/// Runs the command that puts stored files into effect, and restores the previous files unless the
/// new ones are to stay.
async fn deploy(
    deploy: Deploy,
    lock: std::fs::File,
    command: Command,
    rolls_back: bool,
    outputs: &mpsc::Sender<Output>,
) -> Result<u8, ApiError> {
    let rollback = rollback_of(&command, &deploy.installation.tree);
    let (sender, mut receiver) = mpsc::channel(1);
    let relay = async move {
        let mut lock = Some(lock);
        let mut errors = Vec::new();
        while let Some(output) = receiver.recv().await {
            // The command prints nothing on standard output until the daemon has read the files.
            if matches!(output, Output::Stdout(_)) || is_files_read(&output) {
                drop(lock.take());
            }
            match output {
                // A rollback may yet succeed where the error says that it has failed.
                Output::Error(problem) if rolls_back => errors.push(problem),
                output => {
                    let _ = outputs.send(output).await;
                }
            }
        }
        errors
    };

    let (code, mut errors) = tokio::join!(async move { execute(command, &sender).await }, relay);
    let outcome = match code {
        Ok(0) => Outcome::Live,
        _ if rolls_back => Outcome::Abandoned,
        _ => Outcome::NotLive,
    };
    let finished = blocking(move || deploy.finish(outcome)).await;
    if matches!(finished, Ok(Finished::Restored | Finished::RestoredForRollback)) {
        let _ = outputs.send(Output::Stderr("the previous files were restored".to_owned())).await;
    }

    if matches!(finished, Ok(Finished::RestoredForRollback)) && rolls_back {
        let has_succeeded = matches!(execute(rollback, outputs).await, Ok(0));
        let result = if has_succeeded {
            "rolled back to the previous files"
        } else {
            "the rollback failed too"
        };
        for problem in &mut errors {
            problem.error =
                format!("{}; {result}", problem.error.lines().next().unwrap_or_default());
        }
    }
    for problem in errors {
        let _ = outputs.send(Output::Error(problem)).await;
    }
    finished.and(code)
}

/// Returns the command that takes `tree` back after `apply` has failed.
fn rollback_of(apply: &Command, tree: &str) -> Command {
    let shared = ["--socket=", "--timeout=", "--rollout=", "--json", "--now"];
    // No operator is there to answer a refusal.
    let own = [
        "rollback",
        "--message=rollback of a failed apply",
        "--exact=false",
        "--environment=stored",
    ];
    let mut args = Vec::from(own.map(str::to_owned));
    args.extend(
        apply.args.iter().filter(|arg| shared.iter().any(|it| arg.starts_with(it))).cloned(),
    );
    args.push(tree.to_owned());
    Command { args, ..apply.clone() }
}
