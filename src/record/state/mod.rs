//! The typed record of a child: what is wanted, what is actual, and why.
//!
//! [`Row`] is part of the public API, so [`ChildState`] contains it. The sentences of the row are
//! rendered from the record (`text`), and are only for display.
//!
//! `runtime/status/annotations.rs` derives the cause from the engine's facts, and
//! `record/analysis/condition/roots.rs` follows causes to their root.

// The small build serves the records, but has few commands that read them.
#![cfg_attr(not(feature = "full"), allow(dead_code))]

mod cause;
pub(crate) mod cause_text;
#[cfg(all(feature = "full", any(test, fuzzing)))]
pub(crate) mod fuzz;
pub(crate) mod last_rows;
mod proof;
#[cfg(test)]
pub(crate) mod samples;
mod text;

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use woodward_engine::Time;

use super::format::from_rfc3339;
use super::view::{Kind, Row, State};
use super::waits::Protection;
use crate::os::clock;
pub(crate) use cause::{Cause, RootCause};
pub(crate) use proof::Proof;

/// A child that fails sooner than this after it came up has not recovered from its previous
/// failure.
pub(crate) const STEADY_AFTER: Duration = Duration::from_secs(10);

/// One supervisor or service. It dereferences to its row, which has the state, generation and
/// health.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ChildState {
    pub row: Row,
    pub wanted: Wanted,
    /// What the child is waiting for, or else its last change. A child that is up again still has
    /// the cause of its restart.
    pub cause: Option<Box<Cause>>,
    /// When the child entered its state, on the monotonic clock. Only its own daemon knows this.
    pub entered: Option<Time>,
    /// The first of its failures in a row, on the monotonic clock. It no longer applies once the
    /// child [works](ChildState::works). Only its own daemon knows this.
    pub failing_since: Option<Time>,
    /// What a run of a service must show. Only its own daemon knows this.
    pub proof: Option<Proof>,
    /// Whether the dependency that it waits for does not explain its exit. Only its own daemon
    /// knows this.
    pub has_failed_by_itself: bool,
    /// Whether a dependency excuses its last failure, whatever its `cause` says. Only its own
    /// daemon knows this.
    pub is_excused: bool,
    /// Whether an operator has stopped or started what it relies on since it last failed. Only its
    /// own daemon knows this.
    pub is_repaired: bool,
    /// The last change of a child whose `cause` is the dependency that it waits for. Only its own
    /// daemon knows this.
    pub earlier_cause: Option<Box<Cause>>,
    /// Set from its stop for the failure of another service until it is back. Only its own daemon
    /// knows this.
    pub stopped_for: Option<Box<StoppedFor>>,
    /// Set for a scheduled job that is idle or running.
    pub job: Option<Box<JobState>>,
    /// The planned operation that waits until the service is no longer busy.
    pub delayed: Option<Box<Delayed>>,
    pub is_busy: bool,
    /// Set while the service is drained, or its `busy` probe gives no answer or has never found it
    /// busy.
    pub protection: Option<Box<Protection>>,
    /// The time from which it will have been busy or drained for too long. Only its own daemon
    /// knows this.
    pub overdue_from: Option<Time>,
    /// Whether its restart type is `temporary`. Only its own daemon knows this.
    pub is_temporary: bool,
    /// The number that it shares with its siblings from one `each`, if it is parked. Otherwise 0.
    pub parked_pool: u32,
    /// The service without `ready` that a parked one-shot follows. Only its own daemon knows this.
    pub unprobed_predecessor: Option<Box<str>>,
    /// Whether the running process belongs to an earlier revision, so that a restart is pending.
    pub is_outdated: bool,
    /// Whether the service was parked while no apply had it on trial. Only its own daemon knows
    /// this.
    pub is_parked_without_trial: bool,
    /// Whether an apply has started the service, and no earlier process has run steadily since.
    /// Only its own daemon knows this.
    pub is_on_trial: bool,
}

/// A stop by woodward because another service has failed without an excuse.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StoppedFor {
    /// The path of that service.
    pub failed: String,
    /// The time of the stop, on the monotonic clock.
    pub since: Time,
}

/// What a child is supposed to do. A stop or a hold of a supervisor above it shows in its
/// [`RootCause`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Wanted {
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
    pub(crate) fn usual(kind: Kind, state: State) -> Wanted {
        if kind == Kind::Oneshot || state == State::Done {
            Wanted::Completed
        } else {
            Wanted::Running
        }
    }
}

/// The progress of a scheduled job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct JobState {
    /// The description of its schedule.
    pub schedule: String,
    pub last_run: Option<LastRun>,
    /// When a run last succeeded, as an RFC 3339 timestamp.
    pub last_success: Option<String>,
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
pub(crate) enum LastRun {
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
pub(crate) struct Delayed {
    /// The description of the operation.
    pub operation: String,
    /// The local time of day at which it stops waiting.
    pub until: String,
}

/// One instant on both the monotonic clock and the wall clock.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Moment {
    pub monotonic: Time,
    /// Milliseconds since 1970.
    pub wall: u64,
}

impl Moment {
    pub(crate) fn now() -> Moment {
        Moment { monotonic: clock::now(), wall: clock::wall() }
    }

    /// Returns a moment for records that have no monotonic times, because they come from another
    /// process.
    pub(crate) fn at_wall(wall: u64) -> Moment {
        Moment { monotonic: Time(0), wall }
    }

    /// Converts a monotonic time to milliseconds since 1970.
    pub(crate) fn to_wall(self, at: Time) -> u64 {
        self.wall.saturating_add(at.0).saturating_sub(self.monotonic.0)
    }
}

impl ChildState {
    /// Creates a record without a cause. It reads none of the row's sentences.
    pub(crate) fn new(row: Row) -> ChildState {
        ChildState {
            wanted: if row.manual { Wanted::Down } else { Wanted::usual(row.kind, row.state) },
            row,
            cause: None,
            entered: None,
            failing_since: None,
            proof: None,
            has_failed_by_itself: false,
            is_excused: false,
            is_repaired: false,
            earlier_cause: None,
            stopped_for: None,
            job: None,
            delayed: None,
            is_busy: false,
            protection: None,
            overdue_from: None,
            is_temporary: false,
            parked_pool: 0,
            unprobed_predecessor: None,
            is_outdated: false,
            is_parked_without_trial: false,
            is_on_trial: false,
        }
    }

    pub(crate) fn cause(&self) -> Option<&Cause> {
        self.cause.as_deref()
    }

    /// Replaces the cause, and the reason that is rendered from it.
    pub(crate) fn set_cause(&mut self, cause: Option<Cause>) {
        self.row.reason = cause.as_ref().map(Cause::to_string);
        self.cause = cause.map(Box::new);
    }

    /// Makes this the record of a job, whose cause is the failure of its last run.
    pub(crate) fn set_job(&mut self, job: JobState) {
        self.job = Some(Box::new(job));
        self.wanted = if self.state == State::Done { Wanted::Idle } else { Wanted::Completed };
        self.cause = self.job_failure().cloned().map(Box::new);
    }

    /// Returns how long the child has been in its state, by the monotonic clock where that is
    /// known.
    pub(crate) fn age(&self, now: Moment) -> Duration {
        Duration::from_millis(match self.entered {
            Some(entered) => now.monotonic.0.saturating_sub(entered.0),
            None => from_rfc3339(&self.since).map_or(0, |since| now.wall.saturating_sub(since)),
        })
    }

    /// Returns whether the child itself is down, or going down, because an operator has stopped it.
    /// An inactive unit counts too, because it likewise stays down until an operator starts it.
    pub(crate) fn is_stopped_by_operator(&self) -> bool {
        self.wanted == Wanted::Down
            && matches!(self.cause(), Some(Cause::Stopped { .. } | Cause::Inactive))
    }

    /// Returns whether the child has exited normally, and its restart type leaves it down.
    pub(crate) fn has_exited_normally(&self) -> bool {
        self.state == State::Stopped
            && self.wanted == Wanted::Completed
            && self.kind != Kind::Oneshot
    }

    /// Returns whether the child is a supervisor that gave up and has not been started since.
    pub(crate) fn has_given_up(&self) -> bool {
        matches!(self.cause(), Some(Cause::GaveUp { .. }))
    }

    /// Returns its cause, if that is a failure which no dependency excuses.
    pub(crate) fn unexcused_failure(&self) -> Option<&Cause> {
        self.cause().filter(|cause| cause.is_failure() && !self.is_excused)
    }

    /// Returns the dependency without which a service that has failed by itself is not started
    /// again. A service that is tried once a minute needs none.
    pub(crate) fn dependency_to_start(&self) -> Option<&str> {
        match self.cause() {
            Some(Cause::WaitingFor { path })
                if self.has_failed_by_itself && self.next.is_none() =>
            {
                Some(path)
            }
            _ => None,
        }
    }

    /// Returns the subcommand that brings the child back when it is down. The `start` of a
    /// supervisor that gave up would also start the services that an operator has stopped below
    /// it.
    pub(crate) fn repair_command(&self) -> &'static str {
        match self.state {
            State::Parked if self.kind == Kind::Supervisor => "restart",
            State::Stopped if self.has_given_up() && self.path.contains('/') => "restart --only",
            _ => "start",
        }
    }

    /// Returns the schedule of a job that is idle or running.
    pub(crate) fn schedule(&self) -> Option<&str> {
        Some(&self.job.as_ref()?.schedule)
    }

    /// Returns why the last run of a job failed, if it did.
    pub(crate) fn job_failure(&self) -> Option<&Cause> {
        match self.job.as_ref()?.last_run.as_ref()? {
            LastRun::Failed { cause } => Some(cause),
            LastRun::Succeeded | LastRun::Stopped => None,
        }
    }

    /// Returns a clause such as `missed the run due 04:00: t/db was not ready`.
    pub(crate) fn job_miss(&self) -> Option<&str> {
        self.job.as_ref()?.missed.as_deref()
    }

    /// Returns a clause such as `skipped the run due 04:00: the previous run was still going`.
    pub(crate) fn job_skip(&self) -> Option<&str> {
        self.job.as_ref()?.skipped.as_deref()
    }
}

impl Deref for ChildState {
    type Target = Row;

    fn deref(&self) -> &Row {
        &self.row
    }
}

impl DerefMut for ChildState {
    fn deref_mut(&mut self) -> &mut Row {
        &mut self.row
    }
}
