//! The part of a child's record that is never sent or stored.
//!
//! The rules for conditions also run on records from a daemon's response or from a history, which
//! lack this part. The methods here say what those rules assume then.

use woodward_engine::Time;

use super::{Cause, ChildState, Proof};

/// What only the child's own daemon knows. For generated units, systemd supplies some of it. All
/// times are on the monotonic clock.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Local {
    /// When the child entered its state.
    pub entered: Time,
    /// The first of its failures in a row. It no longer applies once the child
    /// [works](ChildState::works).
    pub failing_since: Option<Time>,
    /// What a run of a service must show.
    pub proof: Option<Proof>,
    /// Whether the dependency that it waits for does not explain its exit.
    pub has_failed_by_itself: bool,
    /// Whether a dependency excuses its last failure, whatever its `cause` says.
    pub is_excused: bool,
    /// Whether an operator has stopped or started what it relies on since it last failed.
    pub is_repaired: bool,
    /// The last change of a child whose `cause` is the dependency that it waits for.
    pub earlier_cause: Option<Box<Cause>>,
    /// Set from its stop for the failure of another service until it is back.
    pub stopped_for: Option<Box<StoppedFor>>,
    /// The time from which it will have been busy or drained for too long.
    pub overdue_from: Option<Time>,
    /// Whether its restart type is `temporary`.
    pub is_temporary: bool,
    /// The number that it shares with its siblings from one `each`, if it is parked. Otherwise 0.
    pub parked_pool: u32,
    /// The service without `ready` that a parked one-shot follows.
    pub unprobed_predecessor: Option<Box<str>>,
    /// Whether the service was parked while no apply had it on trial.
    pub is_parked_without_trial: bool,
    /// Whether an apply has started the service, and no earlier process has run steadily since.
    pub is_on_trial: bool,
}

/// A stop by woodward because another service has failed without an excuse.
#[derive(Clone, Debug, PartialEq)]
pub struct StoppedFor {
    /// The path of that service.
    pub failed: String,
    /// The time of the stop, on the monotonic clock.
    pub since: Time,
}

impl Local {
    /// Returns what is known about a child that has simply been in its state since `entered`.
    pub fn since(entered: Time) -> Local {
        Local { entered, ..Local::default() }
    }
}

impl ChildState {
    /// Returns whether the [`Local`] part exists and passes `test`.
    pub fn is_known(&self, test: impl FnOnce(&Local) -> bool) -> bool {
        self.local.as_ref().is_some_and(test)
    }

    pub fn entered(&self) -> Option<Time> {
        Some(self.local.as_ref()?.entered)
    }

    pub fn failing_since(&self) -> Option<Time> {
        self.local.as_ref()?.failing_since
    }

    pub(crate) fn proof(&self) -> Option<Proof> {
        self.local.as_ref()?.proof
    }

    pub(crate) fn has_failed_by_itself(&self) -> bool {
        self.is_known(|local| local.has_failed_by_itself)
    }

    pub(crate) fn earlier_cause(&self) -> Option<&Cause> {
        self.local.as_ref()?.earlier_cause.as_deref()
    }

    pub(crate) fn stopped_for(&self) -> Option<&StoppedFor> {
        self.local.as_ref()?.stopped_for.as_deref()
    }

    pub(crate) fn overdue_from(&self) -> Option<Time> {
        self.local.as_ref()?.overdue_from
    }

    pub fn is_temporary(&self) -> bool {
        self.is_known(|local| local.is_temporary)
    }

    /// Returns the part that a test wants to change.
    #[cfg(any(test, feature = "testing"))]
    pub fn local_mut(&mut self) -> &mut Local {
        self.local.as_mut().expect("the record is that of the child's own daemon")
    }
}
