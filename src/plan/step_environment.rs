//! Lets a service get the variables that a one-shot has written to one of its environment files.
//!
//! Environment files are read with the tree, which is before any one-shot has run. In a tree with one-shots, a
//! service therefore keeps the sources of its variables, so that a start can replace the contents of a file.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::WorkerPlan;

/// The names and values of variables.
pub(crate) type Pairs = Vec<(String, String)>;

/// The sources of a service's variables. A later source overrides an earlier one.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct StepEnvironment {
    pub(crate) sources: Vec<Source>,
}

/// An environment file, or other variables between two files.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Source {
    pub file: Option<File>,
    /// The variables as they were when the tree was read.
    pub pairs: Pairs,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct File {
    pub path: PathBuf,
    pub is_optional: bool,
    /// Whether the file did not exist when the tree was read.
    pub was_missing: bool,
}

impl StepEnvironment {
    pub(crate) fn files(&self) -> impl Iterator<Item = &File> {
        self.sources.iter().filter_map(|source| source.file.as_ref())
    }

    /// Returns `planned` with the changes that follow from new contents of files. `read` returns the contents
    /// of a file, or `None` to keep the earlier ones.
    pub(crate) fn updated(
        &self,
        planned: &[(String, String)],
        read: &dyn Fn(&File) -> Result<Option<Pairs>, String>,
    ) -> Result<Pairs, String> {
        let mut before = BTreeMap::new();
        let mut after = BTreeMap::new();
        for source in &self.sources {
            let written = source.file.as_ref().map(read).transpose()?.flatten();
            before.extend(source.pairs.clone());
            after.extend(written.unwrap_or_else(|| source.pairs.clone()));
        }

        // woodward adds and removes some variables afterwards, so only the differences are applied.
        let is_changed = |name: &String| before.get(name) != after.get(name);
        let kept = planned.iter().filter(|(name, _)| !is_changed(name)).cloned();
        let changed = after.iter().filter(|(name, _)| is_changed(name));
        Ok(kept.chain(changed.map(|(name, value)| (name.clone(), value.clone()))).collect())
    }
}

impl WorkerPlan {
    /// Returns whether this is a one-shot that starts with its siblings.
    pub(crate) fn is_step(&self) -> bool {
        self.oneshot && self.schedule.is_none()
    }
}

/// Keeps the sources of the services of a tree only if it has a step, and then marks its steps.
pub(crate) fn keep_if_needed(workers: &mut [WorkerPlan]) {
    let is_needed = workers.iter().any(WorkerPlan::is_step)
        && workers.iter().any(|worker| worker.step_environment.is_some());

    for worker in workers {
        if !is_needed {
            worker.step_environment = None;
        } else if worker.is_step() {
            worker.step_environment.get_or_insert_default();
        }
    }
}
