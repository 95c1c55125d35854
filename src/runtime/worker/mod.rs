//! Workers: one actor is one generation of one child, from its start to the proof that nothing of it is left.
//!
//! ```text
//! Opening ─► Before(n) ─► Launching ─► Proving ─► Greeting(n) ─► Serving        asked to stop, from
//!    │           │            │           │            │            │           Proving, Greeting, Serving:
//!    │           │            │           └────────────┴────────────┴─────────► Commanding ─► Signalled
//!    │           │            │                  the main process ends                  │
//!    └───────────┴────────────┴──────────────────────┬──────────────────────────────────┘
//!                                                    ▼
//!                                   Clearing ─► After(n) ─► Sweeping ─► Closing ─► Over
//! ```
//!
//! *Before*, *Greeting* and *After* run the hooks `before_start`, `after_ready`, `after_stop`, one after the other;
//! *Proving* waits for the readiness condition, *Commanding* for the stop command; *Clearing* ends when the process
//! is reaped and its control group is empty. *Over* has been said to the kernel: the last message, exactly once.
//!
//! An actor is there while there is work of its own to do: hooks, a stop command, the proof of readiness. One that
//! serves and waits gives its actor up and is given a new one at the first event, since an actor that only waits costs
//! more memory than everything else of a service. A *plain* child, with nothing to run or to ask beside its main
//! process, has none at all: each of its steps is one order to the keeper, done in the kernel's own turn.
//!
//! A lazy service listens between *Opening* and *Before*; see [`listening`].
//!
//! A worker decides nothing: the kernel asks it to stop or kills it, and it says what has become of that. What it
//! knows lives in its [`WorkerState`], outside the actor, and every message only means "look again". So an actor that
//! panicked is replaced by a new one with the same state, which goes on where the old one was, and so it is with a step
//! that panicked in the kernel's turn; the service never notices.

mod commands;
mod listening;
mod probe_output;
mod probing;
mod state;

use std::sync::Arc;
use std::time::Duration;

use ractor::{Actor, ActorProcessingErr, ActorRef};
use woodward_engine::Exit;

use super::health::Life;
use super::readiness::NotReady;
use crate::os::SpawnError;
pub(super) use probing::{ask_once, run_once};
pub(super) use state::{Child, WorkerContext, WorkerState};

/// Something has happened to the generation.
pub(super) struct Look;

/// What a worker says to the kernel.
#[derive(Debug)]
pub(super) enum WorkerEvent {
    /// Executed.
    Started,
    /// Its condition holds and its `after_ready` hooks have succeeded.
    Ready,
    /// Last: the start failed and nothing of it is left.
    Failed(StartError),
    /// Last: it ended and nothing of it is left.
    Ended(Exit),
    /// It has a process to start, and the keeper has no room for that.
    NoRoom,
    /// Why it is about to end, if that is known: one clause.
    Cause(String),
    /// A note for the record: a word in snake_case and a clause.
    Note(&'static str, String),
    /// What became of `MAINPID=` of sd_notify, in one clause.
    MainProcess(String),
    /// These processes were left of it, though nobody had asked it to end; they are killed.
    LeftBehind(String),
    /// The readiness probe failed for a different reason than before.
    ProbeFailed,
    /// `STATUS=` of sd_notify; empty: nothing any more.
    Status(String),
    /// `RELOADING=1` or `STOPPING=1`, in a word; `None`: the reload is over.
    Phase(Option<&'static str>),
    /// `EXTEND_TIMEOUT_USEC=`.
    Extended(Duration),
    /// What it says of its own liveness.
    Life(Life),
    /// Question n of its health was answered.
    Answered(u32, Result<(), NotReady>),
}

/// Why a start failed: the part after `cannot start PATH: `.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StartError {
    /// All of it: `omniNames: not found in /usr/bin:/bin`.
    pub(super) text: String,
    /// As much as fits into a row: `omniNames: not found`.
    pub(super) short: String,
    /// The exit status that a shell gives for it: 127 not found, 126 not executable.
    pub(super) status: Option<i32>,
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
            SpawnError::NoInterpreter { .. } => StartError { status: Some(127), ..StartError::from(text) },
            SpawnError::NotExecutable { .. } => StartError { status: Some(126), ..StartError::from(text) },
            _ => StartError::from(text),
        }
    }
}

/// The actor. All it knows is in the [`WorkerState`].
pub(super) struct Worker;

impl Actor for Worker {
    type Msg = Look;
    type State = Arc<WorkerState>;
    type Arguments = Arc<WorkerState>;

    async fn pre_start(
        &self,
        _: ActorRef<Look>,
        worker: Arc<WorkerState>,
    ) -> Result<Arc<WorkerState>, ActorProcessingErr> {
        Ok(worker)
    }

    async fn post_start(
        &self,
        me: ActorRef<Look>,
        worker: &mut Arc<WorkerState>,
    ) -> Result<(), ActorProcessingErr> {
        self.handle(me, Look, worker).await
    }

    async fn handle(
        &self,
        me: ActorRef<Look>,
        _: Look,
        worker: &mut Arc<WorkerState>,
    ) -> Result<(), ActorProcessingErr> {
        worker.look_at_all();
        worker.prepare().await;
        worker.advance();
        if worker.leaves() {
            me.stop(None);
        }
        Ok(())
    }
}
