//! The rule for the services that woodward has stopped because another service failed, such as the
//! siblings in a restart group. They share the problem or the excuse of that service until they are
//! back.
//!
//! `runtime/status/siblings.rs` marks them unless the failure is excused, and
//! `alert/monitor/siblings.rs` finds the problem to which their fault belongs.

use std::collections::HashMap;

use super::rules::Forest;
use super::{CRITICAL_AFTER, Certainty, Condition, PROBLEM_AFTER, ProblemKind, RowFault};
use crate::record::state::{Cause, StoppedFor, Wanted};
use crate::record::view::{Kind, State};

impl Forest<'_> {
    /// Returns one fault for each failure whose stopped siblings are not all back.
    pub(super) fn faults_of_stopped_siblings(&self) -> Vec<RowFault> {
        let mut faults: Vec<RowFault> = Vec::new();
        let mut by_failure = HashMap::new();

        for (at, node) in self.nodes.iter().enumerate() {
            let Some(stop) = node.row.stopped_for() else { continue };
            let Some(mut fault) = self.sibling_fault(at, stop) else { continue };

            let position = *by_failure.entry(&stop.failed).or_insert(faults.len());
            let Some(shared) = faults.get_mut(position) else {
                faults.push(fault);
                continue;
            };

            // The sibling that most needs an operator stands for the others.
            if fault.certainty > shared.certainty {
                fault.affected = std::mem::take(&mut shared.affected);
                std::mem::swap(shared, &mut fault);
            }
            shared.affected.push(fault.path);
        }
        faults
    }

    fn sibling_fault(&self, at: usize, stop: &StoppedFor) -> Option<RowFault> {
        let row = &*self.nodes[at].row;
        let root = self.roots[at];
        let root_of_failed = self.by_path.get(&stop.failed).map(|&failed| self.roots[failed]);
        let excuse_of_failed = root_of_failed.filter(|&root| self.is_operators_decision(root));
        if !self.is_due_back(at) || excuse_of_failed == Some(root) {
            return None;
        }

        // Any other root has a problem of its own, after its own delay.
        let is_unreported = self.is_operators_decision(root) && excuse_of_failed.is_none();
        let down = self.now.monotonic.since(stop.since);
        let certainty = if is_unreported && down >= PROBLEM_AFTER {
            Certainty::Lasting
        } else if self.verdicts[root].condition == Condition::Starting {
            Certainty::Tentative
        } else {
            Certainty::Present
        };

        let is_failure = is_unreported && down >= CRITICAL_AFTER;
        let cause =
            format!("It was stopped when {} failed. {}", stop.failed, self.verdicts[at].reason);
        Some(RowFault {
            root_cause: row.cause().cloned(),
            next_step: format!("woodward why {}", row.path),
            lasted: down.as_millis().try_into().unwrap_or(u64::MAX),
            certainty,
            stopped_for: Some(stop.failed.clone()),
            ..RowFault::new(&row.path, ProblemKind::Down, is_failure, cause)
        })
    }

    /// Returns whether a service is down, and woodward is expected to bring it back.
    fn is_due_back(&self, at: usize) -> bool {
        let row = &self.nodes[at].row;
        if row.kind == Kind::Supervisor
            || row.wanted == Wanted::Down
            || self.nearest_hold(at).is_some()
        {
            return false;
        }

        // A stopped service returns with the nearest supervisor that is not stopped itself.
        let upwards = std::iter::successors(Some(at), |&at| self.nodes[at].parent);
        let state =
            upwards.map(|at| self.nodes[at].row.state).find(|state| *state != State::Stopped);
        matches!(state, Some(State::Waiting | State::Starting | State::Stopping | State::Backoff))
    }

    /// Returns whether a root is down because of an operator, so that it has no problem.
    fn is_operators_decision(&self, root: usize) -> bool {
        matches!(
            self.root_cause(root).cause,
            Some(
                Cause::Stopped { .. } | Cause::Held { .. } | Cause::Manual | Cause::ExternalStopped
            )
        )
    }
}
