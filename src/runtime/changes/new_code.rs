//! Notices that the files which a tree's services name are no longer those of its revision.

use woodward_model::tree::named_files::ChangedPath;
use woodward_model::util::values::shell_quote;

use crate::Handle;
use crate::plans::running_plan::WorkerRef;

/// Returns whether a child is a one-shot that runs when its files change.
fn is_step(worker: &WorkerRef) -> bool {
    worker.oneshot && worker.schedule.is_none() && !worker.files.is_empty()
}

impl Handle {
    /// Returns whether an apply runs commands after which the named files are not read again.
    pub(super) fn may_build_later(&self, tree: &str) -> bool {
        self.plans.load().iter().filter(|plan| plan.id() == tree).any(|plan| {
            !plan.header().before_apply.is_empty()
                || plan.workers_within(tree).any(|it| is_step(it) && !it.apply_first)
        })
    }

    /// Returns a sentence about the named files of a tree that have changed since its revision, if
    /// any have.
    pub(super) async fn new_code(&self, tree: &str) -> Option<String> {
        let drift = self.revisions().drift(tree).await?;
        let changed = &drift.paths;
        let applied = self.applied.load_full();
        let plans = self.plans.load_full();
        let plan = plans.iter().find(|plan| plan.id() == tree)?;

        let names = |worker: &WorkerRef, path: &ChangedPath| {
            worker.files.iter().any(|it| it.path == path.root)
        };
        let is_running = |path: &ChangedPath| {
            let mut services =
                plan.workers_within(tree).filter(|it| !it.oneshot && names(it, path)).peekable();
            services.peek().is_some()
                && services.all(|it| drift.was_loaded_by(&applied, &it.path, &path.root))
        };

        // A build runs at every start of the tree, and its output is rarely the same twice.
        let has_same_input =
            |step: &WorkerRef| is_step(step) && !changed.iter().any(|path| names(step, path));
        let is_rebuilt =
            plan.workers_within(tree).any(has_same_input) && !applied.runs_other_release(tree);
        if is_rebuilt && changed.iter().all(is_running) {
            return None;
        }

        let (file, _) = applied.named_files(tree)?;
        let command =
            shell_quote(&["woodward".to_owned(), "apply".to_owned(), file.display().to_string()]);
        let (path, advice) = match changed.iter().find(|path| !is_running(path)) {
            Some(path) => (path, "; to deploy it"),
            None => (changed.first()?, ", and its services already run it; to record it"),
        };
        Some(format!(
            "{} has changed since this revision{}{advice}, run {command}; if that is data, list its directory in `directories`",
            path.root.display(),
            path.details()
        ))
    }
}
