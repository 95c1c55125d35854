//! Reads the environment files that a one-shot has written, before the first process of a
//! generation starts.
//!
//! A file counts as written by a one-shot if it was missing when the tree was read, or if it last
//! changed while a one-shot was running. Switching a link on the way to the file counts as a
//! change. Any other edit takes effect only with an apply.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use woodward_host::os::clock;
use woodward_model::plan::Plan;
use woodward_model::plan::step_environment::{self, File, Pairs};
use woodward_model::safe_path;
use woodward_model::tree::describe_io_error;
use woodward_model::tree::service::environment_file;
use woodward_model::util::atomic_file;
use woodward_model::util::input::hang::{self, Task};
use woodward_model::util::secrets::collection::remember;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;

use super::WorkerState;

/// The number of runs that are remembered.
const MAX_RUNS: usize = 256;
/// File times come from a coarse clock, which lags by up to this many milliseconds.
const CLOCK_LAG: u64 = 20;

/// The variables of a generation, or why it cannot start.
pub(super) type Variables = Result<Arc<Pairs>, String>;

/// The generation of a one-shot, and the wall-clock times of its start and its exit.
type Run = [u64; 3];

/// The latest runs of one-shots. They are stored in the run state for the next daemon.
pub(crate) struct StepRuns {
    file: Option<PathBuf>,
    runs: Mutex<Vec<Run>>,
}

impl StepRuns {
    pub(crate) fn open(run: Option<&Path>, has_earlier_run: bool) -> StepRuns {
        let file = run.map(|run| run.join("steps.json"));
        let stored = match &file {
            Some(file) if has_earlier_run => safe_path::read(file).ok(),
            _ => None,
        };
        let runs = stored.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
        StepRuns { file, runs: Mutex::new(runs) }
    }

    /// Marks the files of a plan that a finished one-shot has written. It blocks on the file
    /// system.
    pub(crate) fn mark_written(run: Option<&Path>, plan: &mut Plan) {
        if plan.workers.iter().any(|worker| worker.step_environment.is_some()) {
            let mut runs = StepRuns::open(run, true).runs.locked().clone();
            runs.retain(|[.., end]| *end != u64::MAX);
            step_environment::mark_written(&mut plan.workers, &|path| has_changed_in(path, &runs));
        }
    }

    fn change(&self, change: &dyn Fn(&mut Vec<Run>)) {
        let runs = &mut *self.runs.locked();
        change(runs);
        runs.drain(..runs.len().saturating_sub(MAX_RUNS));

        if let Some(file) = &self.file
            && let Ok(bytes) = serde_json::to_vec(runs)
            && let Err(error) = atomic_file::replace_unsynced(file, bytes, 0o600)
        {
            tracing::warn!(target: "woodward::runtime::worker::state::step_files", %error, "cannot store when the one-shots ran");
        }
    }
}

/// Returns whether the latest change of a file, or of a link on the way to it, was made during one
/// of `runs`.
fn has_changed_in(path: &Path, runs: &[Run]) -> bool {
    let link = |path: &Path| {
        safe_path::locate(path).ok()?.metadata().ok().filter(|it| it.is_symlink()).cloned()
    };
    let all = safe_path::metadata(path).into_iter().chain(path.ancestors().filter_map(link));
    let changed =
        all.map(|it| (it.ctime() * 1000 + it.ctime_nsec() / 1_000_000).unsigned_abs()).max();

    changed.is_some_and(|changed| {
        runs.iter().any(|[_, start, end]| (*start..=*end).contains(&changed))
    })
}

/// Returns the variables of a file if a one-shot has written it.
fn read_if_written(file: &File, runs: &[Run]) -> Result<Option<Pairs>, String> {
    let cannot = |why: String| format!("cannot read {}: {why}", file.path.display());
    if !file.was_missing && !has_changed_in(&file.path, runs) {
        return Ok(None);
    }

    match safe_path::read(&file.path) {
        Ok(bytes) => {
            let pairs: Pairs =
                environment_file::read_values(&bytes).map_err(cannot)?.into_iter().collect();
            remember(
                &format!("file {}", file.path.display()),
                &woodward_model::tree::secrets_among(&pairs),
            );
            Ok(Some(pairs))
        }
        Err(error) if file.is_optional && error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(cannot(describe_io_error(&error))),
    }
}

impl WorkerState {
    /// Reads the files that one-shots have written, unless that has been done for this generation.
    /// Returns `None` if a file system has not responded yet. The worker is then woken later.
    pub(super) fn read_step_files(self: &Arc<WorkerState>) -> Option<Result<(), String>> {
        let Some(sources) = self.child.plan.step_environment.clone() else { return Some(Ok(())) };
        if let Some(variables) = self.step_variables.get() {
            return Some((**variables).clone().map(drop));
        }
        if self.lock().rare().reading_step_files.is_some() {
            return None;
        }

        let planned = self.child.plan.environment.clone();
        let runs = self.context.step_runs.runs.locked().clone();
        let reading = async move {
            let paths: Vec<PathBuf> = sources.files().map(|file| file.path.clone()).collect();
            let paths: Vec<&Path> = paths.iter().map(PathBuf::as_path).collect();
            let read = move || {
                sources.updated(&planned, &|file| read_if_written(file, &runs)).map(Arc::new)
            };
            Box::new(hang::in_background("environment files", &paths, read).await)
        };

        match hang::try_now(reading) {
            Ok(variables) => {
                Some((**self.step_variables.get_or_init(|| variables)).clone().map(drop))
            }
            Err(unfinished) => {
                let worker = Arc::downgrade(self);
                let task = spawn(async move {
                    let variables = unfinished.await;
                    if let Some(worker) = worker.upgrade() {
                        worker.step_variables.get_or_init(|| variables);
                        worker.update(|_| {});
                    }
                });
                self.lock().rare().reading_step_files = Some(Task(task.abort_handle()));
                None
            }
        }
    }

    fn may_write_files(&self) -> bool {
        self.child.plan.step_environment.is_some() && self.child.plan.is_step()
    }

    pub(super) fn note_step_start(&self) {
        if self.may_write_files() {
            let run = [self.generation.0, clock::wall().saturating_sub(CLOCK_LAG), u64::MAX];
            self.context.step_runs.change(&|runs| runs.push(run));
        }
    }

    pub(super) fn note_step_end(&self) {
        if self.may_write_files() {
            self.context.step_runs.change(&|runs| {
                for [generation, _, end] in runs {
                    if *generation == self.generation.0 {
                        *end = clock::wall();
                    }
                }
            });
        }
    }
}
