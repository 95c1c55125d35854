//! Runs the probes and reload commands of a worker.

use std::io::ErrorKind;
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::unix::pipe;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use woodward_engine::Exit;
use woodward_host::os::{ProcessEvent, SpawnError};
use woodward_host::record::format;
use woodward_model::plan::probe_options::{ConfiguredProbe, ProbeOptions};
use woodward_model::plan::{Check, Probe, container};
use woodward_model::util::task::spawn;
use woodward_model::util::values::durations;

use super::WorkerEvent;
use super::commands::ExtraVariables;
use super::state::WorkerState;
use crate::apply::HOOK_TIMEOUT;
use crate::command;
use crate::embedding::task::CHECK_PREFIX;
use crate::probes::output::ProbeOutput;
use crate::probes::readiness::{
    self, ATTEMPT_TIMEOUT, COMMAND_TIMEOUT, FileStamp, LastObservation, NotReady,
    is_resource_shortage, poll_until_ready,
};

/// How long the program's runtime must be blocked before a readiness closure gets more time.
const BLOCKED_AFTER: Duration = Duration::from_millis(100);

/// Starts a task that waits for the readiness condition and reports to the worker. Returns `None`
/// for `notify`, which needs no task.
///
/// `before` is the stamp of the probed file from before the start, if one was taken. `newline` is
/// the pipe of an `fd` probe.
pub(super) fn start_readiness_probe(
    worker: &Arc<WorkerState>,
    probe: &Probe,
    before: Option<FileStamp>,
    newline: Option<pipe::Receiver>,
) -> Option<AbortHandle> {
    let worker = worker.clone();
    let probe = probe.clone();
    if probe == Probe::Notify {
        return None;
    }

    let task = spawn(async move {
        let configured = worker.child.plan.probing().for_ready(&probe);
        let report = |why: &NotReady| worker.mark_not_ready(why.clone());
        match &probe {
            Probe::Notify => {}
            Probe::Fd(_) => match newline {
                Some(reader) => readiness::newline(reader).await,
                None => std::future::pending().await,
            },
            Probe::Log(text) => match &worker.child.stream {
                Some(stream) => stream.wait_for(worker.generation.0, text.clone()).await,
                None => std::future::pending().await,
            },
            // An external child has no start that the file could be newer than.
            Probe::File { path, contains } if worker.child.plan.external().is_some() => {
                let check = worker.child.plan.health.as_ref().map(|health| &health.check);
                let last = &LastObservation::default();
                let attempt = || async move {
                    readiness::file(path, FileStamp::MISSING, contains.as_deref()).await?;
                    // A stale file must not make the child ready again right after it has failed
                    // its health check.
                    match check {
                        Some(Check::Fresh { path, max_age }) => {
                            readiness::still_fresh(path, *max_age, last).await
                        }
                        _ => Ok(()),
                    }
                };
                poll_until_ready(ATTEMPT_TIMEOUT, attempt, report).await;
            }
            Probe::File { path, contains } => {
                let main = worker.pid();
                let attempt = || async move {
                    let before = match before {
                        Some(before) => before,
                        None => FileStamp::before(path, main.unwrap_or(0)).await,
                    };
                    readiness::file(path, before, contains.as_deref()).await
                };
                poll_until_ready(ATTEMPT_TIMEOUT, attempt, report).await;
            }
            Probe::Exec(_) => tokio::select! {
                () = poll_until_ready(COMMAND_TIMEOUT, || probe_once(&worker, configured), report) => {}
                () = extend_while_blocked(&worker), if probe.closure().is_some() => {}
            },
            Probe::Tcp(_) | Probe::Unix(_) | Probe::Http { .. } | Probe::Corbaloc(_) => {
                poll_until_ready(ATTEMPT_TIMEOUT, || probe_once(&worker, configured), report).await;
            }
        }

        worker.mark_ready();
    });
    Some(task.abort_handle())
}

/// Keeps a start from timing out while its readiness closure cannot run. Never returns.
async fn extend_while_blocked(worker: &WorkerState) {
    loop {
        worker.context.tasks.runtime_blocked(&worker.child.path, BLOCKED_AFTER).await;
        worker.report(WorkerEvent::Extended(ATTEMPT_TIMEOUT));
    }
}

/// Runs one health check that may take `timeout`. If a closure does not pass while the program's
/// runtime is blocked, the result is inconclusive.
pub(crate) async fn probe_health(
    worker: &Arc<WorkerState>,
    probe: ConfiguredProbe<'_>,
    timeout: Duration,
) -> Result<(), NotReady> {
    let mut answer = pin!(probe_once(worker, probe));
    if probe.kind.closure().is_none() {
        return answer.await;
    }

    let deadline = tokio::time::sleep(timeout);
    tokio::select! {
        biased;
        answer = &mut answer => return answer,
        () = worker.context.tasks.runtime_blocked(&worker.child.path, timeout / 4) => {}
    }

    tokio::select! {
        biased;
        Ok(()) = answer => Ok(()),
        () = deadline => {
            Err(NotReady::inconclusive("the async runtime of this program is blocked"))
        }
    }
}

/// Runs one attempt of a probe. It fails for the kinds of probe that cannot be repeated.
async fn probe_once(worker: &Arc<WorkerState>, probe: ConfiguredProbe<'_>) -> Result<(), NotReady> {
    if let Probe::Tcp(address) = probe.kind
        && let Some(container) = &worker.child.plan.container
        && let Some(wrapper) = worker.pid()
        && let Some(port) = container.port_behind(address)
    {
        return readiness::published_port(address, wrapper, port).await;
    }
    match probe.kind {
        Probe::Exec(command) => match probe.kind.closure() {
            Some(name) => {
                let answer = worker.context.tasks.run_check(&worker.child.path, &command[0]).await;
                answer.map_err(|message| closure_failure(name, &message))
            }
            None => run_probe(worker, command).await,
        },
        _ => match readiness::try_network_probe(probe).await {
            // Linux accepts connections for a stopped process until its backlog is full.
            Some(Ok(()))
                if matches!(probe.kind, Probe::Tcp(_) | Probe::Unix(_))
                    && worker.is_suspended() =>
            {
                Err(NotReady::new(
                    "the process is suspended; the kernel still accepts connections on its socket"
                        .to_owned(),
                ))
            }
            Some(answer) => answer,
            None => Err(NotReady::new(
                "this kind of probe cannot be repeated as a health check".to_owned(),
            )),
        },
    }
}

/// Converts the error of the closure `name`. Its author may have begun the message with that name.
fn closure_failure(name: &str, message: &str) -> NotReady {
    match message.strip_prefix(&format!("{name}: ")) {
        Some(result) => NotReady::about(name, result),
        None => NotReady::new(message),
    }
}

/// Runs the `busy` probe once, and returns whether the service is busy. The error says why there is
/// no answer.
pub(crate) async fn probe_busy(worker: &Arc<WorkerState>, probe: &Probe) -> Result<bool, String> {
    match probe {
        Probe::File { path, .. } => readiness::file_exists(path)
            .await
            .map_err(|error| format!("{}: {error}", path.display())),
        Probe::Http { url, status } => {
            readiness::has_status(url, *status).await.map_err(|failure| failure.to_string())
        }
        Probe::Exec(command) => Ok(answer_of(worker, command).await?.is_ok()),
        _ => match probe_once(worker, ProbeOptions::default().for_health(probe)).await {
            Err(failure) if failure.is_inconclusive => Err(failure.to_string()),
            result => Ok(result.is_ok()),
        },
    }
}

/// Runs `busy.drain` or `busy.resume`.
pub(crate) async fn run_busy_command(
    worker: &Arc<WorkerState>,
    command: &[String],
) -> Result<(), String> {
    answer_of(worker, command).await?
}

/// Returns whether the Docker Engine of the service's container answers a query.
pub(crate) async fn is_docker_answering(worker: &Arc<WorkerState>) -> bool {
    let query = [container::Engine::Docker.name(), "version"].map(str::to_owned);
    answer_of(worker, &query).await == Ok(Ok(()))
}

/// Runs a command or closure of `busy`, and returns its own result. The outer error says why it has
/// none.
///
/// Unlike [`run_probe`], this does not restart the timeout of a health check that is running
/// meanwhile.
async fn answer_of(
    worker: &Arc<WorkerState>,
    command: &[String],
) -> Result<Result<(), String>, String> {
    if let Some(name) = command.first().filter(|name| name.starts_with(CHECK_PREFIX)) {
        return worker.context.tasks.try_check(&worker.child.path, name).await;
    }

    let (mut output, writer) =
        ProbeOutput::new(None).map_err(|error| format!("cannot create a pipe: {error}"))?;
    let running = run_to_exit(
        worker,
        worker.next_helper(),
        command,
        worker.main_pid_variable(),
        Some(writer),
    );
    let exit = output.read_until(running).await.map_err(|failure| failure.to_string())?;

    let why = exit_failure(command, exit).with_output(output.last_line()).to_string();
    match exit {
        Exit::Code(0) => Ok(Ok(())),
        // With the higher codes, shells and container runtimes report that a command did not run or
        // was killed.
        Exit::Code(1..125) => Ok(Err(why)),
        _ => Err(why),
    }
}

fn program_name(command: &[String]) -> &str {
    container::inside(command).first().map_or("", String::as_str)
}

fn exit_failure(command: &[String], exit: Exit) -> NotReady {
    let has_exited = matches!(exit, Exit::Code(_));
    NotReady { has_exited, ..NotReady::about(program_name(command), format::exit(exit)) }
}

/// Runs a probe command once. If it fails, the last line of its output becomes part of the reason.
async fn run_probe(worker: &Arc<WorkerState>, command: &[String]) -> Result<(), NotReady> {
    let (mut output, writer) = ProbeOutput::new(worker.diagnostics_pipe())
        .map_err(|error| NotReady::inconclusive(format!("cannot create a pipe: {error}")))?;
    let number = worker.next_helper();
    worker.probe_requested(number);
    let running = run(worker, number, command, worker.main_pid_variable(), Some(writer));
    let Err(failure) = output.read_until(running).await else {
        output.discard();
        return Ok(());
    };
    Err(failure.with_output(output.last_line()))
}

/// Runs a reload command. A reload that is requested during another one runs afterwards, because
/// the configuration may have changed again.
pub(crate) async fn run_reload_command(
    worker: &Arc<WorkerState>,
    command: &[String],
    additions: ExtraVariables,
) -> Result<(), NotReady> {
    let _turn = worker.reload_lock().lock().await;
    if !worker.is_launched() {
        return Err(NotReady::new("the process has exited".to_owned()));
    }
    let name = program_name(command);
    with_hook_timeout(
        name,
        run(worker, worker.next_helper(), command, additions, worker.log_pipe()),
    )
    .await
}

/// Fails a reload command that takes longer than [`HOOK_TIMEOUT`].
async fn with_hook_timeout(
    name: &str,
    run: impl Future<Output = Result<(), NotReady>>,
) -> Result<(), NotReady> {
    tokio::time::timeout(HOOK_TIMEOUT, run).await.unwrap_or_else(|_| {
        let within = durations::show(HOOK_TIMEOUT);
        Err(NotReady::about(name, format!("not finished within {within}, killed")))
    })
}

/// Runs a command as helper `number` of the service. Dropping the future kills it.
async fn run(
    worker: &Arc<WorkerState>,
    number: u32,
    command: &[String],
    additions: ExtraVariables,
    output: Option<Arc<OwnedFd>>,
) -> Result<(), NotReady> {
    match run_to_exit(worker, number, command, additions, output).await? {
        Exit::Code(0) => Ok(()),
        exit => Err(exit_failure(command, exit)),
    }
}

/// Like [`run`], but any exit status is a result.
async fn run_to_exit(
    worker: &Arc<WorkerState>,
    number: u32,
    command: &[String],
    additions: ExtraVariables,
    output: Option<Arc<OwnedFd>>,
) -> Result<Exit, NotReady> {
    let owner = worker.clone();
    let (report, reported) = oneshot::channel();
    let mut report = Some(report);
    let name = program_name(command);

    worker.launch_helper(number, command, additions, output, move |event| {
        let outcome = match event {
            ProcessEvent::Started { .. } => return owner.helper_started(number),
            ProcessEvent::Emptied => return,
            ProcessEvent::Failed(error) => {
                let (subject, result) = error.parts();
                let is_inconclusive = is_spawn_shortage(&error);
                Err(NotReady { subject, result, has_exited: false, is_inconclusive })
            }
            ProcessEvent::Exited(status) => Ok(command::to_engine_exit(status)),
        };
        if let Some(report) = report.take() {
            // The receiver is gone if the attempt timed out.
            let _ = report.send(outcome);
        }
    });

    let _running = KillOnDrop { worker, number };
    reported.await.unwrap_or_else(|_| {
        Err(NotReady { has_exited: true, ..NotReady::about(name, "exit status unknown") })
    })
}

/// Returns whether a process could not be started because the host ran out of a resource.
fn is_spawn_shortage(error: &SpawnError) -> bool {
    matches!(error, SpawnError::Step { source, .. } if is_resource_shortage(source) || source.kind() == ErrorKind::WouldBlock)
}

/// Kills a helper process when it is dropped. It has no effect on a helper that has exited.
struct KillOnDrop<'a> {
    worker: &'a Arc<WorkerState>,
    number: u32,
}

impl Drop for KillOnDrop<'_> {
    fn drop(&mut self) {
        self.worker.kill_helper(self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_reload_command_times_out_after_ten_minutes() {
        let done = with_hook_timeout("nginx", std::future::pending()).await;
        assert_eq!(
            done.expect_err("it never ends").to_string(),
            "nginx: not finished within 10m, killed"
        );
    }
}
