//! The input events of the engine.

use crate::interface::spec;
use crate::interface::time::Time;
use std::fmt;
use std::time::Duration;

/// A generation: one start attempt of one child. Numbers come from one counter for the whole engine
/// and are never reused. 0 means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Gen(pub u64);

/// The embedder's identifier for the program that a worker runs, such as an index into its own
/// table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(pub u32);

/// The numeric ID of a path, which [`crate::Engine::path`] converts to text. It is valid while the
/// child is known and, after its removal, until the next call of `handle`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PathId(pub u32);

/// A request ID chosen by the caller. It is returned exactly once, in [`crate::Effect::Reply`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReqId(pub u64);

/// The outcome of an effect, a request, or the passing of time. An event for a generation that is
/// no longer current is counted and ignored.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// The program was executed, or the supervisor was opened; in OTP, the start function returned.
    /// A worker without further readiness conditions is then ready.
    Started {
        /// The generation that the event is about.
        generation: Gen,
    },
    /// The readiness probe has succeeded. This implies `Started`. A one-shot reports `Ended`
    /// instead.
    Ready {
        /// The generation that the event is about.
        generation: Gen,
    },
    /// The child declined to start (OTP's `ignore`). There is no process and no error.
    Declined {
        /// The generation that the event is about.
        generation: Gen,
    },
    /// The start failed, and no process is left running.
    Failed {
        /// The generation that the event is about.
        generation: Gen,
        /// Why the start failed.
        why: FailedStart,
    },
    /// The main process was reaped *and* no other process is left. This is the last event of a
    /// generation.
    ///
    /// For a supervisor's generation, it means that the supervisor was killed and its children get
    /// no graceful shutdown. Only tests do that.
    Ended {
        /// The generation that the event is about.
        generation: Gen,
        /// How the process exited.
        exit: Exit,
    },
    /// A health check failed. This is handled like an abnormal exit, except that the child still
    /// has to be stopped.
    Sick {
        /// The generation that the event is about.
        generation: Gen,
    },
    /// The child asks for more time to start, to finish (a one-shot) or to stop. Its deadline is
    /// postponed if necessary.
    Extended {
        /// The generation that the event is about.
        generation: Gen,
        /// The time needed, counted from now.
        by: Duration,
    },
    /// A request. `path` is resolved when the request is processed.
    Request {
        /// The ID to use in the reply.
        id: ReqId,
        /// The full path of the supervisor for OTP's API, or of the target for an operator
        /// command.
        path: Box<str>,
        /// The requested operation.
        verb: Verb,
    },
    /// Time has passed, so the timers that are due fire. Send it after all other events of the same
    /// moment.
    Tick,
}

/// How a process or task exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Exit {
    /// It exited with this code.
    Code(i32),
    /// It was terminated by this signal.
    Signal(i32),
    /// A task or actor of the embedder exited with this OTP reason.
    Reason(Reason),
    /// The exit status is unknown. This counts as a crash.
    Unknown,
}

/// OTP's exit reasons. The first three are *normal exits*, not crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reason {
    /// `normal`.
    Normal,
    /// `shutdown`.
    Shutdown,
    /// `{shutdown, Term}`.
    ShutdownTerm,
    /// Any other error.
    Crash,
    /// The child was killed.
    Killed,
    /// A supervisor that could not start because of a child:
    /// `{shutdown, {failed_to_start_child, ...}}`.
    FailedStart,
    /// A supervisor had invalid child specifications.
    BadSpec,
    /// *Beyond OTP*: started, but not ready in time.
    NotReady,
    /// *Beyond OTP*: a health check failed.
    Sick,
}

impl Reason {
    /// Returns whether the reason is `normal`, `shutdown` or `{shutdown, _}`.
    pub fn is_normal(self) -> bool {
        matches!(
            self,
            Reason::Normal | Reason::Shutdown | Reason::ShutdownTerm | Reason::FailedStart
        )
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Reason::Normal => "normal",
            Reason::Shutdown => "shutdown",
            Reason::ShutdownTerm => "shutdown_term",
            Reason::Crash => "crash",
            Reason::Killed => "killed",
            Reason::FailedStart => "failed_start",
            Reason::BadSpec => "bad_spec",
            Reason::NotReady => "not_ready",
            Reason::Sick => "sick",
        })
    }
}

/// Why a start failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FailedStart {
    /// The program could not be executed, for example because it does not exist. The embedder knows
    /// the details.
    Error,
    /// The program exited before it was ready.
    Ended(Exit),
    /// The program was not ready in time.
    TooLate,
    /// A child of this supervisor could not be started.
    Child,
}

/// The operation that a request asks for.
#[derive(Clone, Debug, PartialEq)]
pub enum Verb {
    // ---- OTP's API. The path names the supervisor.
    /// `start_child/2`. The child is appended to the start order.
    StartChild(Box<spec::Child>),
    /// `start_child/2` of a `simple_one_for_one` supervisor. `key` overrides the template's key for
    /// this instance, also in its restarts.
    StartInstance {
        /// The key to start instead of the template's key.
        key: Option<Key>,
    },
    /// `terminate_child/2`. The specification is kept.
    TerminateChild(Box<str>),
    /// `restart_child/2`.
    RestartChild(Box<str>),
    /// `delete_child/2`.
    DeleteChild(Box<str>),
    /// `get_childspec/2`.
    GetChildspec(Box<str>),
    /// `which_children/1`.
    WhichChildren,
    /// `count_children/1`.
    CountChildren,
    /// Makes the supervisor stop its children in order and exit with this reason, as if it had
    /// exited by itself.
    StopSelf(Reason),
    /// `sys:suspend/1`: handles no message until `Resume`. Used by tests.
    Suspend,
    /// `sys:resume/1`.
    Resume,

    // ---- Operator commands. The path names a child, a supervisor or a tree.
    /// Starts the child without counting a restart. Also undoes `Stop`, unparks the child and skips
    /// a pending backoff.
    Start,
    /// Stops the child and keeps it down until `Start`.
    Stop {
        /// In dependency order, also stops the child's dependents.
        with_dependents: bool,
    },
    /// Restarts the child with its restart group, as a crash would, but without counting the
    /// restart.
    Restart {
        /// Restarts only this child, not its siblings.
        only: bool,
    },
    /// Suspends automatic restarts at and below the path until `Release` or `until`.
    Hold {
        /// When the hold ends, or `None` if it lasts until `Release`.
        until: Option<Time>,
    },
    /// Ends a hold, and starts the children that exited during it and would have been restarted.
    Release,
    /// Stops waiting for a child that cannot be killed.
    Abandon,

    // ---- Operations on trees. The path is the tree's id.
    /// Adds a tree and starts it.
    AddTree(Box<spec::Tree>),
    /// Stops the whole tree in reverse order, interrupting whatever it is doing. The tree is not
    /// restarted.
    StopTree,
    /// Applies a new plan to an existing tree. The reply comes when all changes have been started,
    /// or is `Overtaken` if another apply follows first.
    Apply(Box<Apply>),
}

/// A new plan for an existing tree.
#[derive(Clone, Debug, PartialEq)]
pub struct Apply {
    /// The new plan. A worker whose [`Key`] is unchanged keeps running, whatever else has changed,
    /// so the embedder must give equal programs the same key.
    pub tree: spec::Tree,
    /// The old and new keys of pool instances that have a key of their own.
    pub instances: Vec<(Key, Key)>,
}
