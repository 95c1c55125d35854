//! Predicts whether an apply would stop a running service that a one-shot then holds back.

use super::rehearsal::Rehearsal;
use crate::changes::trial::Trial;
use crate::records::child::ChildStatus;
use crate::view::State;
use crate::{Apply, Engine, PathId, Time, Verb};

/// A running service that an apply would leave down, even if all of its starts succeeded.
#[derive(Clone, Debug, PartialEq)]
pub struct Stranding {
    /// The service that would stop.
    pub service: String,
    /// The one-shot that would hold it back.
    pub oneshot: String,
    /// The child that is parked or in backoff: the one-shot itself, or a service before it.
    pub blocker: String,
}

impl Engine {
    /// Returns a service that this apply of `tree` would strand. The one-shots in `already_run`
    /// are skipped.
    pub fn foresee_stranding(
        &self,
        now: Time,
        tree: &str,
        apply: &Apply,
        already_run: &[String],
    ) -> Option<Stranding> {
        let root = self.find(tree)?;
        let mut rows = self.rows();
        rows.retain(|row| self.paths.is_below(row.path, root));
        if !rows.iter().any(|row| matches!(row.state, State::Parked | State::Backoff)) {
            return None;
        }

        // An apply may free the ID of a path, so the paths are spelled out.
        let running: Vec<String> = rows
            .iter()
            .filter(|row| row.state == State::Up)
            .map(|row| self.path(row.path))
            .collect();
        let stranded = |engine: &Engine| {
            running.iter().find_map(|path| engine.stranding_of(engine.find(path)?))
        };

        let mut rehearsal = Rehearsal::new(self, now, root);
        rehearsal.engine.expected_trials =
            already_run.iter().map(|path| (path.clone(), Trial::AlreadyRun)).collect();
        rehearsal.request(root, Verb::Apply(Box::new(apply.clone())));
        // The rehearsal must not reach the end of a backoff, because it assumes that the retry
        // succeeds.
        rehearsal.play_until(|it| it.is_at_rest() || stranded(&it.engine).is_some())?;
        stranded(&rehearsal.engine)
    }

    fn stranding_of(&self, id: PathId) -> Option<Stranding> {
        let service =
            self.paths[id].child.filter(|&it| self.child[it].state == ChildStatus::Waiting)?;
        let oneshot = self.step_before(service)?;
        let blocker = match self.child[oneshot].state {
            ChildStatus::Waiting => self.service_before(oneshot)?,
            _ => oneshot,
        };

        let has_failed = matches!(
            self.child[blocker].state,
            ChildStatus::Parked | ChildStatus::Pending { until: Some(_) }
        );
        has_failed.then(|| Stranding {
            service: self.path(id),
            oneshot: self.path(self.child[oneshot].path),
            blocker: self.path(self.child[blocker].path),
        })
    }
}
