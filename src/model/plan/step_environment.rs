//! Lets a service get the variables that a one-shot has written to one of its environment files.
//!
//! Environment files are read with the tree, which is before any one-shot has run. In a tree with
//! one-shots, a service therefore keeps the sources of its variables, so that a start can replace
//! the contents of a file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::WorkerPlan;

/// The names and values of variables.
pub type Pairs = Vec<(String, String)>;

/// The sources of a service's variables. A later source overrides an earlier one.
#[derive(Clone, Debug, Default, PartialEq)]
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
pub struct File {
    pub path: PathBuf,
    pub is_optional: bool,
    /// Whether the file did not exist when the tree was read.
    pub was_missing: bool,
    /// Whether an apply has read the contents that a one-shot wrote, which are not a change of the
    /// tree.
    pub(crate) is_written: bool,
}

impl StepEnvironment {
    pub fn files(&self) -> impl Iterator<Item = &File> {
        self.sources.iter().filter_map(|source| source.file.as_ref())
    }

    /// Returns `planned` with the changes that follow from new contents of files. `read` returns
    /// the contents of a file, or `None` to keep the earlier ones.
    pub fn updated(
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
    /// Returns the variables of this service with the files that `new` has from one-shots, or
    /// `None` if it has no such file.
    pub(crate) fn environment_with_files_of(&self, new: &WorkerPlan) -> Option<Pairs> {
        let sources = &new.step_environment.as_ref()?.sources;
        let written = |file: &File| {
            let is_same = |it: &&Source| {
                it.file.as_ref().is_some_and(|it| it.is_written && it.path == file.path)
            };
            sources.iter().find(is_same).map(|source| source.pairs.clone())
        };

        let own = self
            .step_environment
            .as_ref()
            .filter(|own| own.files().any(|it| written(it).is_some()))?;
        own.updated(&self.environment, &|file| Ok(written(file))).ok()
    }

    /// Returns whether this is a one-shot that starts with its siblings.
    #[doc(hidden)]
    pub fn is_step(&self) -> bool {
        self.oneshot && self.schedule.is_none()
    }
}

/// Keeps the sources of the services of a tree only if it has a step or a file that has yet to be
/// mounted, and then marks its steps.
pub(crate) fn keep_if_needed(workers: &mut [WorkerPlan]) {
    let lacks_file =
        |worker: &WorkerPlan| worker.environment_files.iter().any(|it| !it.may_miss && !it.there);
    let is_needed = workers.iter().any(|worker| worker.is_step() || lacks_file(worker))
        && workers.iter().any(|worker| worker.step_environment.is_some());

    for worker in workers {
        if !is_needed {
            worker.step_environment = None;
        } else if worker.is_step() {
            worker.step_environment.get_or_insert_default();
        }
    }
}

/// Marks the files for which `is_written` returns true.
pub fn mark_written(workers: &mut [WorkerPlan], is_written: &dyn Fn(&Path) -> bool) {
    let mut known: BTreeMap<PathBuf, bool> = BTreeMap::new();
    let mut is_written =
        |file: &File| *known.entry(file.path.clone()).or_insert_with(|| is_written(&file.path));

    for environment in workers.iter_mut().filter_map(|worker| worker.step_environment.as_mut()) {
        if environment.files().any(&mut is_written) {
            for file in
                Arc::make_mut(environment).sources.iter_mut().filter_map(|it| it.file.as_mut())
            {
                file.is_written = is_written(file);
            }
        }
    }
}
