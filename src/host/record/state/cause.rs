//! Why a child is in its state.

use serde::{Deserialize, Serialize};
use woodward_engine::Exit;

use crate::record::Who;
use crate::record::events::fact::exit_before_ready;
use crate::record::format;

/// The cause of a child's state. A `detail` is text for people. `Display` gives the clause that
/// `status` shows. The variants and their fields appear in JSON and in the run state, so they are
/// never renamed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Cause {
    /// It exited without being asked to. The code may be one that counts as a success.
    Exited {
        code: i32,
    },
    Killed {
        signal: i32,
    },
    OutOfMemory {
        detail: String,
    },
    /// It ended without an exit status, as a task or an external child does, or with an
    /// explanation.
    Ended {
        detail: String,
    },
    ExitedBeforeReady {
        code: Option<i32>,
        signal: Option<i32>,
        detail: String,
    },
    /// The program or one of its hooks could not be run.
    StartFailed {
        detail: String,
    },
    /// `ready.within` has passed.
    NotReady {
        detail: Option<String>,
    },
    /// `runtime_max` of a job has passed.
    RuntimeExceeded,
    /// woodward has stopped the run of a job before it had finished.
    CutShort {
        detail: String,
    },
    Unhealthy {
        detail: Option<String>,
    },
    /// The main process exited, and the processes that it left in the background were killed.
    Daemonized,
    /// Its processes have survived SIGKILL so far.
    Unkillable,
    /// The `last` failure exceeded the limit of `intensity` restarts in `period` seconds.
    LimitExceeded {
        intensity: u32,
        period: u32,
        last: Box<Cause>,
    },
    /// A supervisor gave up because of the `last` failure of the service at `path`.
    GaveUp {
        path: Option<String>,
        essential: bool,
        last: Box<Cause>,
    },
    /// A tree was not started, because its files or variables are invalid.
    InvalidConfiguration {
        detail: String,
    },
    /// A supervisor was started again. `last` is a [`Cause::GaveUp`].
    RestartedAfter {
        last: Box<Cause>,
    },

    /// It exited, and the exit is charged to the dependency at `path`.
    DependencyDown {
        path: String,
    },
    RestartedWith {
        path: String,
    },
    StoppedWith {
        path: String,
    },
    StartedWith {
        path: String,
    },
    /// A temporary service went down with its restart group, and does not come back with it.
    DroppedWith {
        path: String,
    },

    Stopped {
        operator: Option<Who>,
        saved: bool,
    },
    /// Its systemd unit is inactive. systemd does not show whether it was stopped, has finished or
    /// never ran.
    Inactive,
    Started {
        operator: Option<Who>,
    },
    Restarted {
        operator: Option<Who>,
    },
    /// An apply has started or restarted it.
    Applied {
        detail: String,
    },
    /// An apply has removed it from the tree.
    Removed,
    /// It is not restarted because of a hold. This is only ever a root cause.
    Held {
        operator: Option<Who>,
    },
    /// It has `autostart = false`.
    Manual,

    WaitingFor {
        path: String,
    },
    DeviceMissing {
        device: String,
        /// Whether `device` is a mount point that a service waits for.
        #[serde(default, rename = "mount", skip_serializing_if = "std::ops::Not::not")]
        is_mount: bool,
    },
    /// An external child waits for the service that it stands for.
    ExternalDown,
    /// An external child waits for a provider that an operator has stopped.
    ExternalStopped,
    /// An external child is still taken to be up, but its provider or device cannot be observed.
    ExternalUnknown {
        detail: String,
    },

    /// A later release has reported a cause that this one does not know.
    #[serde(other)]
    Unknown,
}

impl Cause {
    /// Returns the cause for an exit that was not requested.
    pub fn of_exit(exit: Exit) -> Cause {
        match exit {
            Exit::Code(code) => Cause::Exited { code },
            Exit::Signal(signal) => Cause::Killed { signal },
            Exit::Reason(_) | Exit::Unknown => Cause::Ended { detail: format::exit(exit) },
        }
    }

    /// Returns the cause for an exit before the child was ready.
    pub fn of_early_exit(exit: Exit, error: Option<&str>) -> Cause {
        Cause::ExitedBeforeReady {
            code: if let Exit::Code(code) = exit { Some(code) } else { None },
            signal: if let Exit::Signal(signal) = exit { Some(signal) } else { None },
            detail: exit_before_ready(exit, error),
        }
    }

    /// Returns whether the child itself went down without a request, as opposed to following
    /// another child.
    pub fn is_failure(&self) -> bool {
        matches!(
            self,
            Cause::Exited { .. }
                | Cause::Killed { .. }
                | Cause::OutOfMemory { .. }
                | Cause::Ended { .. }
                | Cause::ExitedBeforeReady { .. }
                | Cause::StartFailed { .. }
                | Cause::NotReady { .. }
                | Cause::RuntimeExceeded
                | Cause::CutShort { .. }
                | Cause::Unhealthy { .. }
                | Cause::Daemonized
                | Cause::Unkillable
                | Cause::LimitExceeded { .. }
                | Cause::GaveUp { .. }
                | Cause::InvalidConfiguration { .. }
                | Cause::RestartedAfter { .. }
        )
    }

    /// Returns the service that made a supervisor give up, and its failure.
    pub fn culprit(&self) -> Option<(&str, &Cause)> {
        match self {
            Cause::GaveUp { path, last, .. } => Some((path.as_deref()?, last)),
            Cause::RestartedAfter { last } => last.culprit(),
            _ => None,
        }
    }

    /// Returns the failure behind an exceeded limit or a supervisor that gave up, and otherwise
    /// `self`.
    pub fn innermost(&self) -> &Cause {
        match self {
            Cause::LimitExceeded { last, .. }
            | Cause::GaveUp { last, .. }
            | Cause::RestartedAfter { last } => last.innermost(),
            other => other,
        }
    }
}

/// The child that explains why another child is not healthy. It may be that child itself.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RootCause {
    pub path: String,
    /// It is `None` for a child that is simply starting for the first time, or shutting down.
    pub cause: Option<Cause>,
    /// Whether it is a decision, or a start or stop in which nothing has failed.
    pub(crate) planned: bool,
}
