//! Workers. A worker manages one generation of one child, from its start until none of its
//! processes is left.
//!
//! A generation goes through these steps:
//!
//! | Step | Waits for |
//! |---|---|
//! | `Opening` | nothing; it attaches the output to this generation |
//! | `Listening` | the first connection, for a lazy service only (see [`listening`]) |
//! | `BeforeStartHook(n)` | each `before_start` hook in turn, and the mounts above its directories |
//! | `Launching` | the keeper to execute the main process |
//! | `AwaitingReady` | the readiness condition |
//! | `AfterReadyHook(n)` | each `after_ready` hook in turn |
//! | `Serving` | an exit or a stop request |
//! | `StopCommand` | the stop command, if there is one |
//! | `Signalled` | the main process to exit; `stop.wait` and `stop.input` delay its stop signal |
//! | `AwaitingCleanup` | the main process to be reaped and its cgroup to be empty; the rest of a one-shot may finish first |
//! | `AfterStopHook(n)` | each `after_stop` hook in turn |
//! | `KillingLeftovers` | the processes that the hooks left behind to be killed |
//! | `Closing` | nothing; it sends the final event to the dispatcher, exactly once |
//! | `Finished` | nothing |
//!
//! A stop request skips from `AwaitingReady`, `AfterReadyHook` or `Serving` to `StopCommand`. An
//! exit, a failed start, or a stop request before the launch skips to `AwaitingCleanup`.
//!
//! A worker has an actor only while it has work to do, because an idle actor costs more memory than
//! everything else about a service. It gets a new actor at the next event. A *plain* child, which
//! has no hooks, readiness probe or stop command, never needs one: its steps run in the
//! dispatcher's turn.
//!
//! A worker makes no supervision decisions. The dispatcher tells it to stop or kill, and it reports
//! the outcome. Its state lives in [`WorkerState`], outside the actor, and the only message is
//! [`Wake`]. After a panic, a new actor therefore continues with the same state, and the service is
//! not affected.

mod before_kill;
mod commands;
mod execution;
mod listening;
mod probing;
mod state;

use std::sync::Arc;
use std::time::Duration;

use ractor::{ActorProcessingErr, ActorRef};
use woodward_engine::{Exit, Time};
use woodward_host::os::SpawnError;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed::ProgramError;

use super::probes::health::WatchdogMessage;
use super::probes::readiness::NotReady;
pub(super) use commands::program;
pub use execution::{Execution, Streams};
pub(super) use probing::{
    is_docker_answering, probe_busy, probe_health, run_busy_command, run_reload_command,
};
pub(super) use state::{Adoption, Child, ProbeStart, StepRuns, WorkerContext, WorkerState};

/// The message that tells a worker's actor that its state has changed. It is the unit type for the
/// same reason as [`Turn`](super::dispatcher::inbox::Turn).
pub(super) type Wake = ();

/// An event that a worker sends to the dispatcher.
#[derive(Debug)]
pub(super) enum WorkerEvent {
    /// The main process has been executed.
    Started,
    /// The readiness condition is met, and the `after_ready` hooks have succeeded.
    Ready,
    /// The start failed, and no process is left. This is a final event.
    Failed(StartError),
    /// The generation has exited, and no process is left. This is a final event.
    Ended(Exit),
    /// The worker has a process to start, but the keeper had no capacity for it at this time.
    KeeperBusy(Time),
    /// The keeper has executed a hook or a stop command, this long after the request.
    LaunchedLate(Duration),
    /// The service is to get its stop signal. The dispatcher sends it, in the same turn in which it
    /// records that.
    StopSignalDue,
    /// The service's `stop.input` has been typed.
    StopInputTyped,
    /// The service has exited in a stop, and its `after_stop` hooks need a timeout.
    AfterStopBegan,
    /// The `before_kill` hook has been executed, and has this timeout.
    EvidenceHookStarted(Duration),
    /// The `before_kill` hook is over.
    EvidenceCollected,
    /// The main process was killed by a signal that may have dumped core.
    Crashed { pid: i32, signal: i32 },
    /// A short explanation of the exit that is about to be reported.
    ExitCause(String),
    /// Like `ExitCause`, after the OOM killer has killed one of its processes.
    OutOfMemory(String),
    /// The wrapper attributes the exit that is about to be reported to the Docker Engine.
    DockerLost,
    /// An event to record, with its kind and text.
    Note(EventKind, String),
    /// The service has not exited within its `stop.wait`, and is about to get the stop signal.
    StopWaitExpired(std::time::Duration),
    /// The stop command has failed or was killed. It `is_adopted` if an earlier daemon started it.
    StopCommandFailed { why: String, is_adopted: bool },
    /// Why a `mount` child has not released its disk.
    UnmountFailed(String),
    /// A description of how a `MAINPID=` message was handled.
    MainProcess(String),
    /// A description of the processes that remained after an unrequested exit. They are being
    /// killed.
    Leftovers(String),
    /// The processes that the main process left in an orderly stop have been sent the stop signal.
    LeftoversSignalled,
    /// The start waits for something else than before, such as a probe that failed for another
    /// reason.
    ProbeFailed,
    /// The text of sd_notify's `STATUS=`. An empty text clears it.
    Status(String),
    /// `reloading` or `stopping`, as reported with sd_notify. `None` means that the service is
    /// ready again.
    Phase(Option<&'static str>),
    /// The service asked for more time with `EXTEND_TIMEOUT_USEC=`.
    Extended(Duration),
    /// The start still waits for the image of a container, or has just got its mount, so its
    /// timeout starts again.
    StartDelayed,
    /// The start still waits for a mount.
    AwaitsMount,
    /// The answer of the `busy` probe or why it gave none, and when that probe began.
    BusyProbed { answer: Result<bool, String>, probed_at: Time },
    /// The result of `busy.drain` or `busy.resume`.
    BusyCommandFinished(Result<(), String>),
    /// The service has sent `X_WOODWARD_BUSY=`.
    BusyNotified(bool),
    /// A watchdog message from the service.
    Watchdog(WatchdogMessage),
    /// The result of health check number n.
    HealthCheckResult(u32, Result<(), NotReady>),
    /// The memory in use, in bytes, or `None` if the service has no process to measure.
    Memory(Option<u64>),
    /// An event about the device of an external child.
    Device(super::probes::readiness::device::DeviceEvent),
}

/// The reason why a start failed. It is the text that follows `cannot start PATH: `.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StartError {
    /// The full text, such as `omniNames: not found in /usr/bin:/bin`.
    pub(super) text: String,
    /// A short form for the status row, such as `omniNames: not found`.
    pub(super) short: String,
    /// The exit status that a shell would return: 127 for not found, or 126 for not executable.
    pub(super) status: Option<i32>,
}

impl StartError {
    pub(super) fn program_error(&self) -> Option<ProgramError> {
        match self.status? {
            127 => Some(ProgramError::NotFound),
            126 => Some(ProgramError::NotExecutable),
            _ => None,
        }
    }
}

impl From<String> for StartError {
    fn from(text: String) -> StartError {
        StartError { short: text.clone(), text, status: None }
    }
}

impl From<&SpawnError> for StartError {
    fn from(error: &SpawnError) -> StartError {
        let text = error.to_string();
        match error {
            SpawnError::NotFound { program, .. } => {
                StartError { short: format!("{program}: not found"), text, status: Some(127) }
            }
            SpawnError::NoInterpreter { .. } => {
                StartError { status: Some(127), ..StartError::from(text) }
            }
            SpawnError::NotExecutable { .. } => {
                StartError { status: Some(126), ..StartError::from(text) }
            }
            _ => StartError::from(text),
        }
    }
}

/// The actor of a worker. All its state is in [`WorkerState`].
pub(super) struct Worker;

#[ractor::actor(message = Wake, state = Arc<WorkerState>, arguments = Arc<WorkerState>)]
impl Worker {
    async fn pre_start(
        &self,
        _: ActorRef<Wake>,
        worker: Arc<WorkerState>,
    ) -> Result<Arc<WorkerState>, ActorProcessingErr> {
        Ok(worker)
    }

    async fn post_start(
        &self,
        me: ActorRef<Wake>,
        worker: &mut Arc<WorkerState>,
    ) -> Result<(), ActorProcessingErr> {
        ractor::Actor::handle(self, me, (), worker).await
    }

    async fn handle(
        &self,
        me: ActorRef<Wake>,
        _: Wake,
        worker: &mut Arc<WorkerState>,
    ) -> Result<(), ActorProcessingErr> {
        worker.clear_dirty();
        worker.stamp_readiness_file().await;
        worker.advance();
        if worker.release_actor_if_idle() {
            me.stop(None);
        }
        Ok(())
    }
}
