//! Checks and reports what is really in effect: the limits of a running service, the variables of a
//! tree, and the command of a process that is older than its configuration.

use std::fmt::Display;
use std::sync::Arc;

use woodward_model::plan::Plan;
use woodward_model::tree::{self, Options};
use woodward_model::util::secrets::hide_value;

use super::set::Set;
use crate::Handle;
use crate::apply::{Applier, Refused};
use crate::worker::WorkerState;

/// Limits that have been written ahead of their plan. Dropping this writes the limits of the
/// service's current plan, which restores the old ones if the change was refused.
pub(crate) struct TrialLimits(Arc<WorkerState>);

impl Drop for TrialLimits {
    fn drop(&mut self) {
        self.0.update_limits();
    }
}

impl Applier<'_> {
    /// Gives a running service its limits from `plan` and reads them back, so that a limit which
    /// Linux does not enforce is neither applied nor saved. Returns `None` if the service is
    /// not running.
    pub(crate) async fn try_limits(
        &self,
        set: &Set,
        plan: &Plan,
    ) -> Result<Option<TrialLimits>, Refused> {
        let found = self.runtime.find_service(&set.path).await.map_err(|_| Refused::Closed)?;
        let worker = found.and_then(|found| found.worker).filter(|worker| worker.pid().is_some());
        let planned = plan.workers.iter().find(|worker| worker.path == set.path);
        let Some((worker, planned)) = worker.zip(planned) else { return Ok(None) };
        let generation = worker.generation.0;
        let limits = planned.cgroup_limits();
        let trial = TrialLimits(worker);
        let keys: Vec<&str> = set.values.iter().map(|(key, _)| key.as_str()).collect();
        let unenforced =
            |why: &dyn Display| format!("Linux does not enforce the new limits ({why})");

        let why = match self.runtime.os.limit_anew(&set.path, generation, &limits) {
            Ok(()) => match self.runtime.os.check_limits(&set.path, &limits, &keys) {
                Ok(()) => return Ok(Some(trial)),
                Err(why) => unenforced(&why),
            },
            Err(error) if error.is_below_memory_use() => {
                "the service is using more memory than the new `memory_max`, and Linux cannot reclaim enough of it".to_owned()
            }
            Err(error) => unenforced(&error),
        };
        Err(Refused::NotSet { path: set.path.clone(), why: format!("{why}; nothing was changed") })
    }
}

impl Handle {
    /// Returns the command that an outdated generation was started with, if it is known. Its
    /// secrets are masked.
    pub fn outdated_command(&self, generation: u64) -> Option<Vec<String>> {
        self.applied.load().command_of(generation).map(<[String]>::to_vec)
    }

    /// Returns each variable of a tree as `NAME = VALUE`, with secrets masked. It leaves out what
    /// the files compute from other variables, and their lists, which are building blocks of
    /// commands and children. This parses the tree again, which is slow for a large one.
    pub fn running_variables(&self, tree: &str) -> Vec<String> {
        let applied = self.applied.load_full();
        let Some(source) = applied.sources().iter().find(|source| source.id == tree) else {
            return Vec::new();
        };
        let options = Options { vars: source.vars.clone(), ..applied.options_as_seen() };
        let variables = tree::read_without_keys(&source.file, &options).variables.into_iter();
        let variables =
            variables.filter(|known| !known.in_file || (known.literal && !known.is_list));
        variables
            .map(|known| format!("{} = {}", known.name, hide_value(&known.name, &known.value)))
            .collect()
    }
}
