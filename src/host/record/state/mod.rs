//! The typed record of a child: what is wanted, what is actual, and why.
//!
//! All logic reads [`ChildState`]. Its row (`row`) is built only for JSON and for `embed`. The
//! sentences in it are rendered from the typed fields (`text`), and are only for display.
//!
//! `runtime/status/annotations.rs` derives the cause from the engine's facts, and
//! `record/analysis/condition/roots.rs` follows causes to their root.

// The small build serves the records, but has few commands that read them.
#![cfg_attr(not(feature = "full"), allow(dead_code))]

mod cause;
pub mod cause_text;
#[cfg(all(feature = "full", any(test, feature = "testing")))]
pub mod fuzz;
pub mod last_rows;
mod local;
mod proof;
pub(super) mod row;
#[cfg(any(test, feature = "testing"))]
pub mod samples;
mod text;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use woodward_engine::{Exit, Time};
use woodward_model::util::values::timestamps::Timestamp;

use super::view::{HealthRecord, Kind, Limit, State};
use super::waits::Protection;
use crate::os::clock;
pub use cause::{Cause, RootCause};
pub use local::{Local, StoppedFor};
pub use proof::Proof;

/// A child that fails sooner than this after it came up has not recovered from its previous
/// failure.
pub const STEADY_AFTER: Duration = Duration::from_secs(10);

/// One supervisor or service. The fields up to `manual` are those of its
/// [`Row`](super::view::Row), which documents them.
#[derive(Clone, Debug, PartialEq)]
pub struct ChildState {
    pub path: String,
    pub kind: Kind,
    pub state: State,
    pub pid: Option<i32>,
    pub generation: u64,
    pub restarts: u32,
    /// A history or systemd may not know when the child entered its state.
    pub since: Option<Timestamp>,
    pub reason: Option<String>,
    pub held: Option<Hold>,
    pub next: Option<Timestamp>,
    pub exit: Option<Exit>,
    pub strategy: Option<String>,
    pub order: Option<String>,
    pub after: Vec<String>,
    pub limit: Option<Limit>,
    pub waits_for: Option<String>,
    pub dropped_lines: u64,
    pub status_text: Option<String>,
    pub health: Option<HealthRecord>,
    pub manual: bool,

    pub wanted: Wanted,
    /// What the child is waiting for, or else its last change. A child that is up again still has
    /// the cause of its restart.
    pub cause: Option<Box<Cause>>,
    /// Set for a scheduled job that is idle or running.
    pub job: Option<Box<JobState>>,
    /// The planned operation that waits until the service is no longer busy.
    pub delayed: Option<Box<Delayed>>,
    pub is_busy: bool,
    /// Set while the service is drained, or its `busy` probe gives no answer or has never found it
    /// busy.
    pub protection: Option<Box<Protection>>,
    /// Whether the running process belongs to an earlier revision, so that a restart is pending.
    pub is_outdated: bool,
    /// It is `None` in a client, and in a record from a history.
    pub local: Option<Local>,
}

/// A hold that an operator has set. Its JSON is that of [`Held`](super::view::Held).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Hold {
    pub by: String,
    pub text: Option<String>,
    pub until: Option<Timestamp>,
}

/// What a child is supposed to do. A stop or a hold of a supervisor above it shows in its
/// [`RootCause`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Wanted {
    /// A one-shot, or a service that has exited normally and whose restart type leaves it down.
    Completed,
    /// A job between runs, or a lazy service without a process.
    Idle,
    /// An operator has stopped it, which its cause names, or it waits for a manual start.
    Down,
    #[serde(other)]
    Running,
}

impl Wanted {
    /// Returns what is wanted of a child about which nothing else is known.
    pub fn usual(kind: Kind, state: State) -> Wanted {
        if kind == Kind::Oneshot || state == State::Done {
            Wanted::Completed
        } else {
            Wanted::Running
        }
    }

    /// Like [`Wanted::usual`], for a child that may wait for a `manual` start.
    pub fn without_cause(kind: Kind, state: State, manual: bool) -> Wanted {
        if manual { Wanted::Down } else { Wanted::usual(kind, state) }
    }
}

/// The progress of a scheduled job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobState {
    /// The description of its schedule.
    pub schedule: String,
    pub last_run: Option<LastRun>,
    /// When a run last succeeded.
    pub last_success: Option<Timestamp>,
    /// The clause that says which runs it has missed since its last run, and why. A failure takes
    /// precedence.
    pub missed: Option<String>,
    /// The clause that says which runs it has skipped. A failure or a miss takes precedence.
    pub skipped: Option<String>,
    /// Whether a stop or a hold by an operator has caused the miss.
    pub miss_planned: bool,
    /// Whether another node may have had a later run than `last_run`, which is that of this node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_have_run_elsewhere: bool,
    /// The dependency that was down at the miss or the failure. Only its own daemon knows this.
    #[serde(skip)]
    pub blamed_dependency: Option<String>,
    /// Whether a check may yet excuse its failure: a health check of a dependency, or the query
    /// for later runs on other nodes. Only its own daemon knows this.
    #[serde(skip)]
    pub awaits_check: bool,
}

/// How the last run of a job ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "result", rename_all = "snake_case")]
pub enum LastRun {
    Succeeded,
    Failed {
        cause: Cause,
    },
    /// An operator has stopped the job itself, or its failover group has left this node.
    #[serde(other)]
    Stopped,
}

/// An operation that waits for a busy service.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Delayed {
    /// The description of the operation.
    pub operation: String,
    /// The local time of day at which it stops waiting.
    pub until: String,
}

/// One instant on both the monotonic clock and the wall clock.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Moment {
    pub monotonic: Time,
    /// Milliseconds since 1970.
    pub wall: u64,
}

impl Moment {
    pub fn now() -> Moment {
        Moment { monotonic: clock::now(), wall: clock::wall() }
    }

    /// Returns a moment for records that have no monotonic times, because they come from another
    /// process.
    pub fn at_wall(wall: u64) -> Moment {
        Moment { monotonic: Time(0), wall }
    }

    /// Converts a monotonic time to milliseconds since 1970.
    pub fn to_wall(self, at: Time) -> u64 {
        self.wall.saturating_add(at.0).saturating_sub(self.monotonic.0)
    }
}

impl ChildState {
    /// Creates the record of a child about which nothing else is known.
    pub fn new(path: impl Into<String>, kind: Kind, state: State) -> ChildState {
        ChildState {
            path: path.into(),
            kind,
            state,
            pid: None,
            generation: 0,
            restarts: 0,
            since: None,
            reason: None,
            held: None,
            next: None,
            exit: None,
            strategy: None,
            order: None,
            after: Vec::new(),
            limit: None,
            waits_for: None,
            dropped_lines: 0,
            status_text: None,
            health: None,
            manual: false,
            wanted: Wanted::usual(kind, state),
            cause: None,
            job: None,
            delayed: None,
            is_busy: false,
            protection: None,
            is_outdated: false,
            local: None,
        }
    }

    /// Returns the record of a stopped service about which nothing is known.
    pub fn blank(path: &str) -> ChildState {
        ChildState::new(path, Kind::Service, State::Stopped)
    }

    /// Moves the times on the wall clock forward by `by` milliseconds.
    pub fn set_forward(&mut self, by: i64) {
        let hold_ends = self.held.as_mut().and_then(|hold| hold.until.as_mut());

        for time in [self.since.as_mut(), self.next.as_mut(), hold_ends].into_iter().flatten() {
            *time = time.moved(by);
        }
    }

    /// Returns whether the child needs no attention: it is up, has completed, or waits for a manual
    /// start.
    pub fn is_as_planned(&self) -> bool {
        matches!(self.state, State::Up | State::Done) || self.manual
    }

    pub fn cause(&self) -> Option<&Cause> {
        self.cause.as_deref()
    }

    /// Replaces the cause, and the reason that is rendered from it.
    pub fn set_cause(&mut self, cause: Option<Cause>) {
        self.reason = cause.as_ref().map(Cause::to_string);
        self.cause = cause.map(Box::new);
    }

    /// Makes this the record of a job, whose cause is the failure of its last run.
    pub fn set_job(&mut self, job: JobState) {
        self.job = Some(Box::new(job));
        self.wanted = if self.state == State::Done { Wanted::Idle } else { Wanted::Completed };
        self.cause = self.job_failure().cloned().map(Box::new);
    }

    /// Returns how long the child has been in its state, by the monotonic clock where that is
    /// known.
    pub fn age(&self, now: Moment) -> Duration {
        Duration::from_millis(match self.entered() {
            Some(entered) => now.monotonic.0.saturating_sub(entered.0),
            None => self.since.map_or(0, |since| now.wall.saturating_sub(since.0)),
        })
    }

    /// Returns whether the child itself is down, or going down, because an operator has stopped it.
    /// An inactive unit counts too, because it likewise stays down until an operator starts it.
    pub fn is_stopped_by_operator(&self) -> bool {
        self.wanted == Wanted::Down
            && matches!(self.cause(), Some(Cause::Stopped { .. } | Cause::Inactive))
    }

    /// Returns whether the child has exited normally, and its restart type leaves it down.
    pub fn has_exited_normally(&self) -> bool {
        self.state == State::Stopped
            && self.wanted == Wanted::Completed
            && self.kind != Kind::Oneshot
    }

    /// Returns whether the child is a supervisor that gave up and has not been started since.
    pub fn has_given_up(&self) -> bool {
        matches!(self.cause(), Some(Cause::GaveUp { .. }))
    }

    /// Returns its cause, if that is a failure which no dependency excuses.
    pub fn unexcused_failure(&self) -> Option<&Cause> {
        self.cause().filter(|cause| cause.is_failure() && !self.is_known(|local| local.is_excused))
    }

    /// Returns the dependency without which a service that has failed by itself is not started
    /// again. A service that is tried once a minute needs none.
    pub(crate) fn dependency_to_start(&self) -> Option<&str> {
        match self.cause() {
            Some(Cause::WaitingFor { path })
                if self.has_failed_by_itself() && self.next.is_none() =>
            {
                Some(path)
            }
            _ => None,
        }
    }

    /// Returns the subcommand that brings the child back when it is down. The `start` of a
    /// supervisor that gave up would also start the services that an operator has stopped below
    /// it.
    pub fn repair_command(&self) -> &'static str {
        match self.state {
            State::Parked if self.kind == Kind::Supervisor => "restart",
            State::Stopped if self.has_given_up() && self.path.contains('/') => "restart --only",
            _ => "start",
        }
    }

    /// Returns the schedule of a job that is idle or running.
    pub fn schedule(&self) -> Option<&str> {
        Some(&self.job.as_ref()?.schedule)
    }

    /// Returns why the last run of a job failed, if it did.
    pub fn job_failure(&self) -> Option<&Cause> {
        match self.job.as_ref()?.last_run.as_ref()? {
            LastRun::Failed { cause } => Some(cause),
            LastRun::Succeeded | LastRun::Stopped => None,
        }
    }

    /// Returns a clause such as `missed the run due 04:00: t/db was not ready`.
    pub fn job_miss(&self) -> Option<&str> {
        self.job.as_ref()?.missed.as_deref()
    }

    /// Returns a clause such as `skipped the run due 04:00: the previous run was still going`.
    pub(crate) fn job_skip(&self) -> Option<&str> {
        self.job.as_ref()?.skipped.as_deref()
    }
}
