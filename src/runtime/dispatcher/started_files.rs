//! Finds out whether a service that names its `files` was started from those of its revision.
//!
//! A crash or a `restart` between a `git pull` and an apply starts other code. Once that code has
//! been withdrawn, nothing on disk shows it any more. The files are therefore compared on another
//! thread while the service starts, and a difference is stored with the applied configuration.
//!
//! A halted rolling restart waits for the comparison of a retry, and stays halted if the files
//! differ. It would otherwise replace the remaining instances with code that was never applied.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::oneshot;
use woodward_engine::{Gen, Input as EngineInput};
use woodward_model::plan::ChildPath;
use woodward_model::util::task::{spawn, spawn_blocking};

use super::Dispatcher;
use crate::apply::Forecast;
use crate::changes::drift::Drift;
use crate::dispatcher::inbox::{ApplyStep, Input};
use crate::plans::running_plan::WorkerRef;
use crate::recovery::applied::{Applied, OtherFiles};

/// The starts that wait for the next comparison. One comparison runs at a time, and covers many
/// starts.
#[derive(Default)]
pub(super) struct Comparisons {
    starts: Vec<Start>,
    /// Each is dropped when the starts before it have been compared.
    waiting: Vec<oneshot::Sender<()>>,
    is_running: bool,
}

struct Start {
    path: String,
    generation: Gen,
    worker: WorkerRef,
}

/// Returns the path and generation of each start, and what differs from its revision. It blocks on
/// the file system.
fn compare(applied: &Applied, starts: Vec<Start>) -> Vec<(String, Gen, Option<OtherFiles>)> {
    let mut by_tree: BTreeMap<String, Drift> = BTreeMap::new();
    let mut results = Vec::new();

    for Start { path, generation, worker } in starts {
        let tree = ChildPath::new(&path).tree();
        let drift =
            by_tree.entry(tree.to_owned()).or_insert_with(|| Drift::from_running(applied, tree));
        let other =
            drift.at_start(generation.0, &|root| worker.files.iter().any(|it| it.path == root));
        results.push((path, generation, other));
    }
    results
}

impl Dispatcher {
    /// Has the files of a service that is starting compared, if it names any. A job loads them at
    /// each run.
    pub(super) fn compare_files_of(&mut self, generation: Gen, path: &str, worker: &WorkerRef) {
        if !worker.files.is_empty() && worker.schedule.is_none() {
            if self.engine.is_retry_in_roll(generation) {
                self.step_engine(EngineInput::HoldRoll { generation, is_holding: true });
            }
            let start = Start { path: path.to_owned(), generation, worker: worker.clone() };
            self.configuration.comparisons.starts.push(start);
            self.begin_comparison();
        }
    }

    /// Drops `waiting` when the files of all starts so far have been compared.
    pub(super) fn await_comparisons(&mut self, waiting: oneshot::Sender<()>) {
        self.configuration.comparisons.waiting.push(waiting);
        self.begin_comparison();
    }

    fn begin_comparison(&mut self) {
        let comparisons = &mut self.configuration.comparisons;
        if comparisons.is_running {
            return;
        }
        let Comparisons { starts, waiting, .. } = std::mem::take(comparisons);
        if starts.is_empty() {
            return;
        }

        comparisons.is_running = true;
        let applied = self.configuration.applied.load_full();
        let inbox = self.inbox.clone();
        spawn(async move {
            let results =
                spawn_blocking(move || compare(&applied, starts)).await.unwrap_or_default();
            inbox.post(Input::ApplyStep(Box::new(ApplyStep::Compared { results, waiting })));
        });
    }

    /// Stores the results of a comparison, and begins the next one.
    pub(super) fn finish_comparison(
        &mut self,
        mut results: Vec<(String, Gen, Option<OtherFiles>)>,
    ) {
        for (_, generation, other) in &mut results {
            if !self.engine.is_holding_roll(*generation) {
                continue;
            }
            match other {
                Some(other) => other.holds_roll = true,
                None => self.feed_engine(EngineInput::ReleaseRoll(*generation)),
            }
        }

        let applied = self.configuration.applied.load_full();
        if applied.other_files.is_empty() && results.iter().all(|(.., other)| other.is_none()) {
            results.clear();
        }

        if let Some((first, ..)) = results.first().cloned() {
            let mut applied = (*applied).clone();
            for (path, _, other) in results {
                match other {
                    Some(other) => applied.other_files.insert(path, other),
                    None => applied.other_files.remove(&path),
                };
            }
            applied.other_files.retain(|path, _| self.engine.find(path).is_some());

            if let Err(error) = applied.keep() {
                let text = format!("cannot record which files it was started from: {error}");
                self.report_unsaved(&first, woodward_engine::Gen(0), text);
            }
            self.configuration.applied.store(Arc::new(applied));
        }

        self.configuration.comparisons.is_running = false;
        self.begin_comparison();
    }

    /// Tells a new engine which generations hold up a rolling restart, before it adopts them.
    pub(super) fn restore_roll_holders(&mut self) {
        let applied = self.configuration.applied.load_full();
        for other in applied.other_files.values().filter(|other| other.holds_roll) {
            let generation = Gen(other.generation);
            self.step_engine(EngineInput::HoldRoll { generation, is_holding: true });
        }
    }

    /// Keeps the retries of an earlier apply from holding up the one that is about to begin.
    pub(super) fn forget_roll_holders(&mut self, forecast: &Forecast) {
        for generation in forecast.paths.iter().map(|path| Gen(path.generation)) {
            if self.engine.is_holding_roll(generation) {
                self.step_engine(EngineInput::HoldRoll { generation, is_holding: false });
            }
        }
    }

    /// Returns the services that are running from other files than those of their revision, or that
    /// have failed with another release. A one-shot is left to finish.
    pub(super) fn running_other_files(&self) -> Vec<String> {
        let applied = self.configuration.applied.load();
        let is_running = |other: &OtherFiles| {
            self.live
                .get(&Gen(other.generation))
                .is_some_and(|live| !live.worker.child.plan.oneshot)
        };
        applied
            .other_files
            .iter()
            .filter(|(path, it)| is_running(it) || it.is_other_release && self.is_parked(path))
            .map(|(path, _)| path.clone())
            .collect()
    }
}
