//! Everything that can change the state of the engine.

use crate::changes::trial::Trial;
use crate::interface::event::{Event, Gen, ReqId};
use crate::interface::time::Time;
use std::collections::BTreeSet;
use std::time::Duration;

/// An input of [`crate::Engine::step`]. An input that names an unknown path or generation does
/// nothing.
///
/// The first block of variants leads to decisions. The others only adjust timeouts and later
/// decisions. They have no output and leave every [`crate::PathId`] valid, so they may be sent
/// while effects are being carried out.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Input {
    /// The outcome of an effect, a request, or the passing of time.
    Event(Event),
    /// Starts a run of the job at this path, if the job is idle.
    RunJob(Box<str>),
    /// Stops the current run of the job at this path, without suspending the job.
    CancelJobRun(Box<str>),
    /// Permits a rolling restart to stop this guarded generation.
    ContinueRoll(Gen),
    /// Gives up the rolling restart that waits for this generation. The remaining instances keep
    /// running.
    CancelRoll(Gen),
    /// This generation no longer holds up a rolling restart, which continues if it can. See
    /// [`Input::HoldRoll`].
    ReleaseRoll(Gen),
    /// The provider of this external generation is being stopped on purpose, or stays down. The
    /// children that name it in `restart_with` stop as soon as the generation is not ready,
    /// instead of awaiting its return.
    StopFollowers(Gen),
    /// *Beyond OTP.* The result of a health check. After a failed check, the child is down for the
    /// exits and the jobs of its dependents until a check passes, even if it is restarted
    /// meanwhile.
    Checked {
        /// The generation that was checked.
        generation: Gen,
        /// Whether the check has passed.
        has_passed: bool,
    },
    /// *Beyond OTP.* This generation is being checked because a dependent has just failed. That
    /// dependent does not exceed its restart limit before [`Input::Checked`] has arrived.
    Checking(Gen),
    /// *Beyond OTP.* This generation is about to exit for a cause outside the tree, such as a
    /// restart of its container runtime. The restart that follows counts toward no limit.
    ExcuseExit(Gen),
    /// Forgets this tree and everything that an operator has set on its paths, if the tree has
    /// ended.
    ForgetTree(Box<str>),
    /// OTP's `terminate_child/2` and `delete_child/2` as one request, so that no other request
    /// comes between them.
    RemoveChild {
        /// The ID to use in the reply.
        id: ReqId,
        /// The full path of the supervisor.
        supervisor: Box<str>,
        /// The id of the child.
        child: Box<str>,
    },

    /// Sets whether a rolling restart needs [`Input::ContinueRoll`] to stop a generation.
    GuardRoll {
        /// The generation that may be busy.
        generation: Gen,
        /// Whether the permission is needed.
        is_guarded: bool,
    },
    /// Sets whether a generation keeps the rolling restart of its supervisor from stopping further
    /// instances, because it may run other code than the apply has deployed.
    HoldRoll {
        /// The generation that a retry has started.
        generation: Gen,
        /// Whether it holds up the rolling restart.
        is_holding: bool,
    },
    /// Pauses the timeout of a generation whose next process waits in the embedder's launch queue.
    EnterQueue {
        /// The generation that waits.
        generation: Gen,
        /// When it began to wait.
        since: Time,
    },
    /// The launch queue has moved, and the timeout of the generation that has left it continues.
    LeaveQueue(Gen),
    /// The embedder was too busy to serve the launch queue for this time, so the queue was not
    /// stuck.
    ExcuseQueue(Duration),
    /// Gives back the time between leaving the launch queue and being executed. That time is not
    /// paused in advance, because a program whose execution hangs must time out.
    RefundLaunchTime {
        /// The generation whose process was executed.
        generation: Gen,
        /// The time to give back.
        waited: Duration,
    },
    /// Moves a stop timeout, because the embedder has delayed the signal.
    MoveStopDeadline {
        /// The generation that is being stopped.
        generation: Gen,
        /// The new deadline.
        to: Time,
        /// Moves the time at which a killed generation counts as stuck instead.
        killed: bool,
    },
    /// Restarts the deadlines of the stopping supervisors above a generation whose signal the
    /// embedder delays.
    RenewStopDeadlines {
        /// The generation that is being stopped.
        generation: Gen,
        /// The time from which each supervisor has its whole `shutdown` time.
        from: Time,
    },
    /// Sets the trials of these paths as soon as a new plan or an adoption has made the paths
    /// known.
    ExpectTrials(Vec<(String, Trial)>),
    /// Sets whether the starts in a tree are trials from now on. By default they are.
    UseTrials {
        /// The id of the tree.
        tree: Box<str>,
        /// Whether its starts are trials.
        enabled: bool,
    },
    /// *Beyond OTP.* Sets whether a stopping `one_for_one` supervisor stops its added children
    /// together, like the instances of a template, unless they are permanent. A child that
    /// replaces a declared one then stops at its position instead, under every strategy. By
    /// default neither applies.
    UseJointStops(bool),
    /// *Beyond OTP.* Gives the next or current stop of a tree a deadline, like a `shutdown` on its
    /// root.
    LimitStop {
        /// The id of the tree.
        tree: Box<str>,
        /// When everything that is left is killed.
        end: Time,
    },
    /// Replaces the set of paths whose stop is saved. This neither stops nor starts a running
    /// tree's children.
    SetSavedStops(BTreeSet<String>),
}

impl From<Event> for Input {
    fn from(event: Event) -> Input {
        Input::Event(event)
    }
}
