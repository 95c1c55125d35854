//! A model of a node's keeper: the process that holds the lease's deadline, and kills the groups
//! when it passes.

use std::collections::BTreeMap;
use std::time::Duration;
use woodward_engine::cluster::{Epoch, Name, Term};
use woodward_engine::time::Time;

/// The phase of a group's processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The group is starting.
    Starting,
    /// The group is ready.
    Up,
    /// The group is stopping.
    Stopping,
}

/// The running processes of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// The fencing token that the processes were given.
    pub epoch: Epoch,
    /// The term whose deadline kills the processes. It is `None` only in a mutation of the
    /// protocol.
    pub bound: Option<Term>,
    /// The current phase.
    pub phase: Phase,
}

/// The keeper's lease and the groups that are bound to it.
#[derive(Clone, Debug, Default)]
pub struct Keeper {
    /// The current term.
    pub term: Option<Term>,
    /// The highest term so far. Only a higher one can begin.
    pub greatest: Term,
    /// How far in the future a deadline may be.
    hold: Duration,
    /// The deadline of the current term, or `None` if it has not been armed.
    pub deadline: Option<Time>,
    /// The running groups.
    pub runs: BTreeMap<Name, Run>,
}

impl Keeper {
    /// Begins a term and kills whatever is left of the previous one. Returns false if the term is
    /// not higher than all before.
    pub fn begin(&mut self, term: Term, hold: Duration) -> bool {
        if term <= self.greatest {
            return false;
        }
        self.kill();
        (self.term, self.greatest, self.hold, self.deadline) = (Some(term), term, hold, None);
        true
    }

    /// Moves the deadline. Returns false if that is refused.
    pub fn arm(&mut self, term: Term, deadline: Time, now: Time) -> bool {
        let stands = self.term == Some(term) && !self.due(now);
        if !stands || deadline <= now || deadline > now + self.hold {
            return false;
        }
        self.deadline = Some(deadline);
        true
    }

    /// Sets how far in the future a deadline of this term may be.
    pub fn lengthen(&mut self, term: Term, hold: Duration) {
        if self.term == Some(term) {
            self.hold = hold;
        }
    }

    /// Returns whether the deadline has passed but the term has not been ended yet.
    pub fn due(&self, now: Time) -> bool {
        self.term.is_some() && self.deadline.is_some_and(|deadline| deadline <= now)
    }

    /// Ends `term` and kills all groups that are bound to it. Returns false if it is not the
    /// current term.
    pub fn end(&mut self, term: Term) -> bool {
        if self.term != Some(term) {
            return false;
        }
        self.kill();
        self.term = None;
        true
    }

    /// Binds a starting group to the lease. Returns false if there is no valid lease or the group
    /// is already running.
    pub fn bind(&mut self, group: &Name, epoch: Epoch, term: Term, now: Time) -> bool {
        let right = self.term == Some(term) && self.deadline.is_some_and(|deadline| now < deadline);
        if !right || self.runs.contains_key(group) {
            return false;
        }
        self.runs.insert(group.clone(), Run { epoch, bound: Some(term), phase: Phase::Starting });
        true
    }

    fn kill(&mut self) {
        self.runs.retain(|_, run| run.bound.is_none());
    }
}
