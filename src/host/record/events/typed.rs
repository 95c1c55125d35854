//! The typed form of an event, which is the only one that logic reads and writes.
//!
//! [`FactLine`] is released and stored, and has its kind as a string and its data as JSON.
//! [`FactLine::new`] encodes an [`EventData`], and [`FactLine::event`] decodes the event of any
//! release. Both follow from the declarations here, in which each field has the name of its JSON
//! field, so names never change. A field is optional if a release may have left it out. Decoding
//! borrows its strings from the line.

// The small build records all events, but has few commands that read them.
#![cfg_attr(not(feature = "full"), allow(dead_code))]

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use woodward_engine::spec::{Exhausted, Strategy};
use woodward_engine::{Exit, Reason, RestartReason};

pub use super::codec::OrNull;
use super::codec::{Field, Fields, events, parts};
use super::external::Change;
use super::fact::FactLine;
use super::kinds::EventKind;
use crate::record::Line;
use crate::record::analysis::condition::ProblemKind;
use crate::record::analysis::problems::Severity;
use crate::record::state::{Cause, Wanted};

events! {
    /// `follows` means that event and incident numbers continue from an earlier daemon, and
    /// `planned` that this has exited for an upgrade.
    DaemonStarted { follows: bool, planned: bool, boot: Option<&'a str> }
    /// `by_ms` is negative if the clock was set back.
    ClockSet { by_ms: Option<i64> }

    Starting { supervisor: bool }
    /// `logs` finds the output through `log_file` and `log_stamp` when no daemon is running.
    Started { pid: Option<i32>, backoff_ms: Option<u64>, log_file: Option<Cow<'a, str>>, log_stamp: Option<&'a str> }
    StartFailed { why: Option<StartFailure>, exit: Option<Exit>, error: Option<&'a str>, out_of_memory: bool, program: Option<ProgramError> }
    Ended { end: End<'a> }
    Sick { error: Option<&'a str> }
    /// `check` is set if the event is about the health check, and not about the memory mark.
    HealthFailing { check: bool }
    HealthRestored { check: bool }
    Restart { restart: Restart }
    DraggedAlong { with: &'a str }
    DependencyDown { dependency: &'a str }
    Backoff { until: Option<u64>, n: Option<u32> }
    /// Supervisors, tasks and external children get no signal.
    Asked { within_ms: Option<u64>, signal: Option<Cow<'a, str>> }
    Stopping { reason: Option<Reason> }
    LimitExceeded { then: Option<Exhausted>, own_limit: Option<bool> }
    Parked { until: Option<u64> }
    Held { until: Option<u64> }
    /// If the tree has failed, `cause` says why in words and `failure` as a type.
    TreeEnded {
        how: Option<TreeOutcome>, exit: Option<Exit>, cause: Option<&'a str>, failure: Option<Cause>,
        hint: Option<&'a str>
    }
    ReportChildTerminated { reason: Option<Reason> }
    ReportShutdownError { reason: Option<Reason>, count: Option<u32> }
    Evidence { output: Option<&'a str> }
    CoreDump { file: Option<Cow<'a, str>> }
    Chaos { fault: Option<&'a str>, seed: Option<u64>, n: Option<u64> }

    /// `pending` is set if the change takes effect only when the failover group next starts here.
    Applied { revision: Option<u64>, cause: Option<RevisionCause>, pending: bool }
    /// `value` is missing if the value in the tree file applies again.
    LimitSet { key: &'a str, value: Option<&'a str> }
    StartedByApply { changed: Option<Vec<&'a str>> }
    StoppedByApply { changed: Option<Vec<&'a str>> }
    RestartedByApply { changed: Option<Vec<&'a str>> }
    /// The state of a revision, or a notice for the client of a change.
    Revision { revision: Option<u64>, state: Option<RevisionState>, digest: Option<&'a str>, notice: Notice<'a> }

    JobDue { due: Option<&'a str> }
    /// `cut` is set if woodward has stopped the run, and `stays_down` if the job does not become
    /// idle again.
    JobFailed { cut: bool, stays_down: bool }
    JobReplaced { due: Option<&'a str> }
    JobSkipped { due: Option<&'a str> }
    /// `planned` is set if a stop or a hold by an operator has caused the miss, and `dependency` if
    /// the job has waited for one.
    JobMissed { due: Option<&'a str>, planned: bool, dependency: Option<&'a str> }

    /// `elsewhere` is set if the interrupted service is on another host.
    BusyExpired { elsewhere: bool }
    DependentsStopping { hosts: Option<Vec<&'a str>> }
    DependentsStopped { silent: Option<Vec<&'a str>>, late: Option<Vec<&'a str>> }
    DependentsSkipped { silent: Option<Vec<&'a str>>, late: Option<Vec<&'a str>> }

    ProblemOpened { entry: ProblemEntry<'a> }
    ProblemClosed { entry: ProblemEntry<'a>, until: Option<u64> }
    Silenced { until: Option<u64> }
    Awaiting { awaited: Option<&'a str> }
    EventsSkipped { dropped: Option<u64> }

    ClusterJoined { term: Option<u64> }
    /// Only the events about each killed group have `why`.
    TermOver { term: Option<u64>, why: Option<&'a str> }
    StoreAway { left: Option<u64> }
    StoreOlder { revision: Option<u64>, seen: Option<u64> }
    Maintenance { on: Option<bool>, lasts: Option<u64> }
    NodeDead { about: Option<&'a str>, silent: Option<u64> }
    NodeBack { about: Option<&'a str> }
    NodeFenced { about: Option<&'a str>, done: Option<bool> }
    /// `why` is the name that `cluster status --json` gives the reason.
    GroupGiven { epoch: Option<u64>, from: OrNull<&'a str>, to: OrNull<&'a str>, why: Option<&'a str> }
    GroupStarting { epoch: Option<u64> }
    GroupStopping { epoch: Option<u64> }
    GroupStuck { epoch: Option<u64> }
    GroupActive { epoch: Option<u64>, took: Option<u64> }
    GroupDown { epoch: Option<u64>, took: Option<u64> }
    FailbackWaits { to: Option<&'a str>, left: Option<u64> }
    ReleaseChanged { from: Option<&'a str>, to: Option<&'a str> }
}

parts! {
    /// The data that events of many kinds can have.
    struct Marks {
        /// The operator who made the request, and the operator's comment.
        by: Option<&'a str>,
        text: Option<&'a str>,
        /// The ID of the wait for busy services that the event is about.
        wait: Option<&'a str>,
        /// Whether that is the wait of the client that receives the event.
        own: bool,
        /// Whether the event is about the run of an `apply_first` one-shot.
        apply_first: bool,
        /// The revision that the event is about.
        revision: Option<u64>,
        /// Whether the request of the client that receives the event has created or joined that
        /// revision.
        followed: bool,
        /// Whether the event describes a failover group on another node.
        remote: bool,
        /// The node that has recorded an event of the cluster.
        node: Option<&'a str>,
        /// The file or the data that cannot be written, or can be written again.
        subject: Option<&'a str>,
        /// The dependency that suspends a service's checks, or that has caused its exit while it
        /// was running.
        down_dependency: Option<&'a str>,
        /// For how long a service has done no work, if it was up for some of that time.
        down_ms: Option<u64>,
        /// For how long a service has worked, if it counted as down until it had shown that.
        up_ms: Option<u64>,
        /// Whether a failure is the service's own, although a dependency keeps it off the restart
        /// count.
        own_failure: bool,
        /// Whether a dependency excuses a failure, but is not known to be its cause.
        keeps_cause: bool,
        /// Whether a kill cuts off a service that was meant to get time to stop.
        cut_off: bool,
        /// Whether a child that was added at run time leaves the tree with this end of its run.
        removed: bool,
        /// Whether woodward exits although that data is not written.
        at_exit: bool,
        /// Whether a failed hook is the unmount of a `mount` child.
        unmount: bool,
        /// Whether a failed hook is the stop command.
        stop_command: bool,
        /// Whether that fails a `stop` or `shutdown`, because the service was ready and healthy.
        fails_stop: bool,
        /// The Docker container that may still be running when woodward exits.
        container: Option<&'a str>,
        /// For a loss, the time at which its problem closes.
        open_until: Option<u64>,
    }

    /// The data of a `revision` event that is meant only for the client of a change.
    struct Notice {
        /// Whether the event is such a notice.
        notice: bool,
        /// A tree that the apply has left out, because it is still invalid.
        invalid_tree: Option<&'a str>,
        rollback_to: Option<u64>,
        /// The variables to which a rollback gives older values.
        older_variables: Option<&'a str>,
        /// Whether the readiness probe of the service has reached another process.
        port_taken: bool,
        /// Whether services that were taken over get another environment or other defaults.
        environment: bool,
    }

    /// An entry of the list of problems, as it was when the problem opened or closed.
    struct ProblemEntry {
        problem: Option<ProblemKind>,
        severity: Option<Severity>,
        since: Option<u64>,
        /// The path of the root cause, and the sentence that describes it.
        root: Option<&'a str>,
        cause: Option<&'a str>,
        affected: Option<Vec<&'a str>>,
    }

    /// The data of the events of an external child. [`super::external::Link`] explains most of it.
    struct External {
        external: bool,
        device: Option<&'a str>,
        /// Why the device no longer counts as present.
        device_change: Option<&'a str>,
        provider: Option<&'a str>,
        provider_node: Option<&'a str>,
        provider_incident: Option<u64>,
        provider_cause: Option<&'a str>,
        provider_change: Option<Change>,
        previous_node: Option<&'a str>,
        planned: bool,
    }
}

/// The last output of a generation that has failed.
#[derive(Default)]
pub(crate) struct LastLines(pub Vec<Line>);

/// How a process or a task has exited.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct End<'a> {
    pub exit: Option<Exit>,
    /// How its supervisor has classified the exit.
    pub reason: Option<Reason>,
    /// Whether woodward had asked it to stop.
    pub asked: bool,
    /// The explanation, if there is one besides the exit status.
    pub error: Option<&'a str>,
    /// Whether an operator has sent the signal that killed it.
    pub by_operator: bool,
    pub out_of_memory: bool,
}

/// Why a start has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartFailure {
    /// The program or a hook could not be run.
    Error,
    /// It exited before it was ready.
    Ended,
    TooLate,
    /// A supervisor could not start one of its children.
    Child,
}

/// Why the program of a service could not be executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgramError {
    NotFound,
    NotExecutable,
}

/// Why a tree has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are the documentation")]
pub enum TreeOutcome {
    Stopped,
    Essential,
    GaveUp,
    Shutdown,
    Failover,
    Reboot,
}

/// A supervisor's decision to restart a child.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Restart {
    pub(crate) reason: RestartReason,
    pub(crate) strategy: Option<Strategy>,
    /// The number of siblings that restart too.
    pub(crate) others: u32,
    /// The restart limit that applies. Its period is in seconds, and is unknown after a long run.
    pub(crate) intensity: u32,
    pub(crate) period: u32,
}

/// The state of a revision. `Preparing` and `Switching` are under way, and each other state is an
/// outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RevisionState {
    /// Its `before_apply` commands or `apply_first` one-shots are running.
    Preparing,
    /// It is in effect, and its services are stopping and starting.
    Switching,
    Live,
    /// It was live until a later revision took effect.
    Replaced,
    Failed,
    /// A later revision took effect before this one was live.
    Superseded,
    /// It never took effect.
    Refused,
}

impl RevisionState {
    pub fn name(self) -> &'static str {
        match self {
            RevisionState::Preparing => "preparing",
            RevisionState::Switching => "switching",
            RevisionState::Live => "live",
            RevisionState::Replaced => "replaced",
            RevisionState::Failed => "failed",
            RevisionState::Superseded => "superseded",
            RevisionState::Refused => "refused",
        }
    }
}

/// What has created a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RevisionCause {
    Run,
    /// A version of woodward without revisions has applied it.
    Found,
    Apply,
    Undo,
    Rollback,
}

/// Why a child is in its state after an event, and what is wanted of it, as the daemon has decided.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CauseAndIntent {
    pub cause: Option<Cause>,
    /// It is `None` if that follows from the child's kind and state.
    pub wanted: Option<Wanted>,
}
