//! Marks the services whose process is older than their configuration, such as a held service after
//! an apply, and the one-shots whose result is.

use std::sync::Arc;

use woodward_engine::Gen;
use woodward_engine::adopt::{SavedPath, SavedState};
use woodward_host::record::view::State;
use woodward_model::util::secrets::hide_arguments;

use super::Dispatcher;
use super::reporting::secrets;
use crate::apply::{Forecast, What};
use crate::recovery::applied::Applied;
use crate::status::compact_view::CompactRow;

impl Dispatcher {
    /// Records that a generation is about to become outdated. Call this while the old plan is still
    /// in effect, because the new plan does not know the secrets of the old command.
    pub(super) fn mark_outdated(&self, applied: &mut Applied, path: &str, generation: u64) {
        let was_current = !applied.outdated().contains(&(path.to_owned(), generation));
        if let Some(live) = self.live.get(&Gen(generation))
            && was_current
        {
            let plans = self.configuration.plans.load();
            let command = live.worker.child.plan.command.to_argv();
            applied.remember_command(generation, hide_arguments(secrets(&plans, path), &command));
        }
        applied.mark_outdated(path, generation);
    }

    /// Records the finished one-shots that an apply runs again. They stay `done` until the changed
    /// services have stopped, so a daemon that takes over meanwhile could not tell otherwise.
    pub(super) fn mark_reruns(
        &self,
        applied: &mut Applied,
        forecast: &Forecast,
        already_run: &[String],
    ) {
        let finished_run = |path: &str| {
            let saved = self.engine.saved(self.engine.find(path)?)?;
            (saved.child?.state == SavedState::Done).then_some(saved.generation.0)
        };
        let restarted =
            forecast.paths.iter().filter(|path| path.what == What::Restart && !path.supervisor);
        applied.reruns.extend(
            restarted.filter_map(|path| Some((path.path.clone(), finished_run(&path.path)?))),
        );
        applied
            .reruns
            .retain(|path, run| finished_run(path) == Some(*run) && !already_run.contains(path));
    }

    /// Makes a restored one-shot wait for its start if an apply has yet to run it again. Returns
    /// whether it did.
    pub(super) fn resume_rerun(&self, saved: &mut SavedPath) -> bool {
        let is_due =
            self.configuration.applied.load().reruns.get(&saved.path) == Some(&saved.generation.0);
        let Some(child) = &mut saved.child else { return false };
        if !is_due || child.state != SavedState::Done {
            return false;
        }
        child.state = SavedState::Waiting;
        child.wanted = true;
        child.starts = true;
        true
    }

    /// Marks the rows that a change of the applied configuration affects, and returns that
    /// configuration.
    pub(super) fn follow_applied(&mut self) -> Arc<Applied> {
        let applied = self.configuration.applied.load_full();
        let before = std::mem::replace(&mut self.configuration.published, applied.clone());
        if !Arc::ptr_eq(&before, &applied) {
            let services =
                before.outdated().symmetric_difference(applied.outdated()).map(|(path, _)| path);
            for path in services.chain(applied.sources().iter().map(|source| &source.id)) {
                self.publisher.touch(self.engine.find(path));
            }
        }
        applied
    }
}

/// Marks a running service that is outdated. A job is never restarted.
pub(super) fn annotate(row: &mut CompactRow, generation: Gen, applied: &Applied) {
    let outdated = applied.outdated();

    if !outdated.is_empty() && outdated.contains(&(row.path().to_owned(), generation.0)) {
        row.change(|child| child.is_outdated = child.state == State::Up && child.job.is_none());
    }
}
