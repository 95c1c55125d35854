//! The events that the engine reports for the history. Each is emitted once, and is read back by
//! `woodward why` and `woodward events`.

use crate::interface::effect::TreeEnd;
use crate::interface::event::{Exit, FailedStart, Gen, PathId, Reason};
use crate::interface::spec::{Exhausted, Strategy};
use crate::interface::time::Time;
use std::time::Duration;

/// The number of an incident: one crash, request or timeout, together with everything that follows
/// from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incident(pub u64);

/// An event in the history of one child or supervisor.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Fact {
    /// The incident that the event belongs to.
    pub incident: Incident,
    /// The child or supervisor concerned.
    pub path: PathId,
    /// The generation concerned, or 0 if there is none.
    pub generation: Gen,
    /// What happened.
    pub what: What,
}

/// The kind of a [`Fact`], with its details.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum What {
    /// A start attempt has begun.
    Starting,
    /// The child was found running and was adopted under its old generation.
    Adopted,
    /// The program was executed, or the supervisor was opened.
    Started,
    /// The child became ready. A supervisor is ready when all children that it waits for are ready.
    Ready,
    /// The child declined to start.
    Declined,
    /// A one-shot finished successfully.
    Done,
    /// A start failed.
    StartFailed {
        /// Why the start failed.
        why: FailedStart,
    },
    /// A child or supervisor exited.
    Ended {
        /// The exit status. For a supervisor it is an `Exit::Reason`.
        exit: Exit,
        /// The exit reason derived from the status.
        reason: Reason,
        /// The child had been asked to stop.
        asked: bool,
    },
    /// A health check failed.
    Sick,
    /// The supervisor decided to restart this child.
    Restart {
        /// Why the child is restarted, and whether that counts.
        reason: RestartReason,
        /// The strategy applied.
        strategy: Strategy,
        /// How many other children stop or start with it.
        others: u32,
        /// The most restarts allowed within `period`.
        intensity: u32,
        /// The length of the restart window in seconds.
        period: u32,
    },
    /// The child is restarted because it is in the restart group of a sibling.
    DraggedAlong {
        /// The sibling that caused it.
        with: PathId,
    },
    /// An apply affects this child.
    ByApply {
        /// What the apply does to the child.
        what: ByApply,
    },
    /// The restart is delayed by a backoff.
    Backoff {
        /// When the backoff ends.
        until: Time,
        /// The number of this restart since the backoff was last reset, counted from 0.
        n: u32,
    },
    /// The child was asked to stop.
    Asked {
        /// Time until it is killed.
        within: Option<Duration>,
    },
    /// The child was killed, because its shutdown timeout expired or it uses `brutal_kill`.
    Killed,
    /// The child was killed but has not exited.
    Stuck,
    /// OTP's `child_terminated` report: a child exited unrequested, and either it is permanent or
    /// the exit was abnormal.
    ReportChildTerminated {
        /// The exit reason.
        reason: Reason,
    },
    /// OTP's `start_error` report.
    ReportStartError,
    /// OTP's `shutdown_error` report: a child that was being stopped exited with an unexpected
    /// reason.
    ReportShutdownError {
        /// The exit reason.
        reason: Reason,
        /// For a pool, the number of instances that exited with this reason.
        count: Option<u32>,
    },
    /// Restarting this child would exceed the restart limit (OTP's `max_intensity` report).
    LimitExceeded {
        /// The configured consequence.
        then: Exhausted,
        /// The child's own limit was exceeded, not the supervisor's.
        own_limit: bool,
    },
    /// The exit of this significant child shuts down its supervisor.
    AutoShutdown,
    /// The child was parked. It stays down until an operator starts it or its retry time comes.
    Parked {
        /// The retry time, if there is one.
        until: Option<Time>,
    },
    /// An operator has set a hold.
    Held {
        /// When the hold ends, if it is limited.
        until: Option<Time>,
    },
    /// A hold was released by an operator or has expired.
    Released,
    /// An operator stopped the child.
    StoppedByHand,
    /// An operator started the child.
    StartedByHand,
    /// A supervisor begins to stop.
    Stopping {
        /// The reason with which the supervisor will exit.
        reason: Reason,
    },
    /// The tree has ended.
    TreeEnded {
        /// How the tree ended.
        how: TreeEnd,
    },
}

/// Why a child is restarted, and whether that counts toward a restart limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartReason {
    /// It has exited, and the restart counts.
    Counted {
        /// The number of restarts in the window, including this one.
        count: u32,
        /// The restart counts against the child's own limit, not the supervisor's.
        own_limit: bool,
    },
    /// It has exited after it ran for at least its minimum uptime.
    AfterLongRun,
    /// The cause is outside the tree. The service that an external child stands for has gone down,
    /// or the embedder has sent [`crate::Input::ExcuseExit`].
    External,
    /// The restart was requested.
    Requested,
}

/// What an apply does to a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ByApply {
    /// The child is new and is started.
    Started,
    /// The child has changed and is restarted. The restart is not counted.
    Restarted,
    /// The child was removed from the plan and is stopped.
    Stopped,
}
