//! Notices that the files which a tree's services name are no longer those of its revision.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;

use super::Revisions;
use crate::os::clock;
use crate::runtime::Handle;
use crate::runtime::plans::running_plan::WorkerRef;
use crate::tree::named_files::{ChangedPath, Recorded};
use crate::util::task::spawn_blocking;
use crate::util::values::shell_quote;

/// How long a query waits for a comparison. A slower one goes on, and a later query gets its
/// result.
const TIMEOUT: Duration = Duration::from_secs(1);
/// A result is reused for this multiple of the time that it took, so that scrapes of the metrics
/// cost little.
const REUSE_FACTOR: u32 = 20;
/// A result that took less time than this is not reused.
const CHEAP: Duration = Duration::from_millis(100);

/// The last costly comparison of each tree.
pub(super) type Comparisons = Arc<Mutex<BTreeMap<String, Comparison>>>;

pub(super) struct Comparison {
    recorded: Recorded,
    changed: Vec<ChangedPath>,
    valid_until: Duration,
}

impl Revisions {
    /// Returns the named paths of a tree that have changed since its revision, if that is found out
    /// in time.
    pub(super) async fn changed_files(&self, tree: &str) -> Option<Vec<ChangedPath>> {
        let (file, recorded) =
            self.applied.load().named_files(tree).filter(|(_, it)| !it.is_empty())?;
        let tree = tree.to_owned();

        let compare = async {
            let mut comparisons = self.comparisons.clone().lock_owned().await;
            comparisons.retain(|_, earlier| clock::precise() < earlier.valid_until);
            if let Some(earlier) =
                comparisons.get(&tree).filter(|earlier| earlier.recorded == recorded)
            {
                return Some(earlier.changed.clone());
            }

            let compared = spawn_blocking(move || {
                let began = clock::precise();
                let changed = recorded.changed(&file, &[]);
                let took = clock::precise().saturating_sub(began);
                if took > CHEAP {
                    let valid_until = began + took * REUSE_FACTOR;
                    comparisons.insert(
                        tree,
                        Comparison { recorded, changed: changed.clone(), valid_until },
                    );
                }
                changed
            });
            compared.await.ok()
        };
        tokio::time::timeout(TIMEOUT, compare).await.ok()?
    }
}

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
        let changed = self.revisions().changed_files(tree).await?;
        let applied = self.applied.load_full();
        let plans = self.plans.load_full();
        let plan = plans.iter().find(|plan| plan.id() == tree)?;

        let names = |worker: &WorkerRef, path: &ChangedPath| {
            worker.files.iter().any(|it| it.path == path.root)
        };
        let is_running = |path: &ChangedPath| {
            let now = path.fingerprint();
            let mut services =
                plan.workers_within(tree).filter(|it| !it.oneshot && names(it, path)).peekable();
            services.peek().is_some()
                && services.all(|it| {
                    applied.other_files.get(&*it.path).is_some_and(|it| it.changes.contains(&now))
                })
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
            None => (
                changed.first()?,
                ", and its services already run it; to make it a revision that a rollback can return to",
            ),
        };
        Some(format!(
            "{} has changed since this revision{}{advice}, run {command}; if that is data, list its directory in `directories`",
            path.root.display(),
            path.details()
        ))
    }
}
