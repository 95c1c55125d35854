//! The effects that the engine asks its embedder to carry out.

use crate::interface::event::{Gen, Key, PathId, ReqId};
use crate::interface::fact::Fact;
use crate::interface::spec;
use std::time::Duration;

/// An action for the embedder. Effects must be carried out in order; their outcomes may be reported
/// as input events in any order.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Start a worker. Outcomes: `Started`, `Ready`, `Declined`, `Failed`, `Ended`.
    Start {
        /// The generation of this start.
        generation: Gen,
        /// Path of the child.
        path: PathId,
        /// The embedder's key for the program to start.
        key: Key,
        /// The child has not been started before in this run of the tree.
        first: bool,
    },
    /// Open a supervisor, that is, prepare its subtree before its children start. Outcomes:
    /// `Started`, `Declined`, `Failed`. There is no `Ended` for a supervisor; the engine emits
    /// [`Effect::Close`] instead.
    Open {
        /// The generation of this start.
        generation: Gen,
        /// Path of the child.
        path: PathId,
    },
    /// Close a supervisor that has stopped or failed to start. All its children are down.
    Close {
        /// The generation that was opened.
        generation: Gen,
        /// Path of the child.
        path: PathId,
    },
    /// Stop a worker gracefully, with its stop command and then its stop signal. Outcome: `Ended`.
    Ask {
        /// Number of the generation.
        generation: Gen,
        /// The time until the worker is killed. This is only informational, because the engine
        /// enforces the deadline.
        within: Option<Duration>,
    },
    /// Kill all processes of a worker. Outcome: `Ended`.
    Kill {
        /// Number of the generation.
        generation: Gen,
    },
    /// Reply to a request. Every request gets exactly one reply.
    Reply {
        /// The ID of the request.
        id: ReqId,
        /// The reply.
        reply: Reply,
    },
    /// An event to record in the history.
    Fact(Fact),
    /// A tree has ended, and none of its services is running.
    TreeEnded {
        /// The root of the tree.
        path: PathId,
        /// How the tree ended.
        how: TreeEnd,
    },
}

/// Why a tree ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TreeEnd {
    /// The tree was asked to stop.
    Stopped,
    /// An essential child exited for good. Its exit status becomes the tree's.
    Essential(crate::interface::event::Exit),
    /// The tree gave up with `exhausted = "exit"`, or failed to start.
    GaveUp,
    /// The tree shut itself down (`auto_shutdown`, `StopSelf`).
    Shutdown,
    /// The tree gave up, and another node should take it over.
    Failover,
    /// The tree gave up, and the machine should be rebooted.
    Reboot,
}

/// The reply to a request.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The request succeeded.
    Ok,
    /// The start function declined (`{ok, undefined}`).
    Ignored,
    /// The request was refused or failed.
    Error(ErrorKind),
    /// The result of `get_childspec`.
    Spec {
        /// The restart type.
        restart: spec::Restart,
        /// Whether the child is significant.
        significant: bool,
        /// How the child is stopped.
        shutdown: spec::Shutdown,
        /// Whether the child is a supervisor.
        supervisor: bool,
    },
    /// The result of `which_children`, in reverse start order.
    Children(Vec<ChildInfo>),
    /// The result of `count_children`: the numbers of specifications, active children, supervisors
    /// and workers.
    Counts([usize; 4]),
}

/// One child in the result of `which_children`.
#[derive(Clone, Debug, PartialEq)]
pub struct ChildInfo {
    /// The child's id, or the name of a pool instance. `None` for an instance whose restart is
    /// pending.
    pub id: Option<Box<str>>,
    /// Whether the child is running, down or restarting.
    pub state: ChildState,
    /// Whether the child is a supervisor.
    pub supervisor: bool,
}

/// The state of a child, as `which_children` reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChildState {
    /// The child is running. OTP reports a pid.
    Running,
    /// The child is down. OTP reports `undefined`.
    Undefined,
    /// A restart is pending. OTP reports `restarting`.
    Restarting,
}

/// Why a request was refused or failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ErrorKind {
    /// The supervisor is not running, or exited before it could reply.
    Noproc,
    /// No such child.
    NotFound,
    /// For `start_child`: a child with this id is already running.
    AlreadyStarted,
    /// For `start_child`: a child with this id exists but is not running.
    AlreadyPresent,
    /// The child is running.
    Running,
    /// A restart of the child is pending.
    Restarting,
    /// The start attempt failed.
    StartFailed,
    /// The child specification is invalid.
    BadSpec,
    /// The request is not available under the `simple_one_for_one` strategy.
    SimpleOneForOne,
    /// No longer returned, because an operator can now restart a temporary child.
    Temporary,
    /// *Beyond OTP*: the request was interrupted by another request or by the stop of a supervisor.
    Overtaken,
    /// *Beyond OTP*: a tree with this id already exists.
    TreeExists,
    /// *Beyond OTP*: the child is held, or a restart is refused because the child or one of its
    /// dependencies is stopped or parked.
    Held,
}

impl ErrorKind {
    /// Describes the error in a clause that can follow `cannot ...: `.
    pub fn clause(self) -> &'static str {
        match self {
            ErrorKind::Noproc => "its supervisor is not running",
            ErrorKind::NotFound => "it no longer exists",
            ErrorKind::AlreadyStarted | ErrorKind::Running => "it is already running",
            ErrorKind::AlreadyPresent => "that id already exists",
            ErrorKind::Restarting => "a restart of it is pending",
            ErrorKind::StartFailed => "its start failed",
            ErrorKind::BadSpec => "its specification is invalid",
            ErrorKind::SimpleOneForOne => {
                "it is a simple_one_for_one supervisor, whose children are instances of a template"
            }
            ErrorKind::Temporary => {
                "its restart type is `temporary`, so its supervisor has removed it"
            }
            ErrorKind::Overtaken => {
                "it was interrupted by another request or because a supervisor stopped"
            }
            ErrorKind::TreeExists => "that tree is already running",
            ErrorKind::Held => "it is held",
        }
    }
}
