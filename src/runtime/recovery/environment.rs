//! The environment that a run was started with.
//!
//! The run state may be on a disk or become a layer of an image, so it has only the values of the variables
//! that the trees refer to. Of the other variables it has the names. A new daemon inherits their values from
//! its keeper. If that is a new keeper which lacks a variable, the value comes from the running services.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::os::environment_of;
use crate::plan::{Passes, Sandbox, WorkerPlan};
use crate::tree::is_private_variable;

type Variables = BTreeMap<String, String>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct RunEnvironment {
    /// The variables that the trees have referred to during this run.
    #[serde(rename = "environment")]
    stored: Variables,
    /// The names of all other variables. Without them, `stored` is the whole environment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    inherited: Option<BTreeSet<String>>,
    /// The values for `inherited`, as far as they are known.
    #[serde(skip)]
    unstored: Variables,
}

impl RunEnvironment {
    pub(super) fn new(all: Variables, referenced: &BTreeSet<String>) -> RunEnvironment {
        let mut names = BTreeSet::new();
        names.extend(all.keys().cloned());

        let mut environment =
            RunEnvironment { stored: Variables::new(), inherited: Some(names), unstored: all };
        environment.store(referenced);
        environment
    }

    /// Stores these variables from now on, and also `PATH`, to which every command without a directory refers.
    pub(super) fn store(&mut self, referenced: &BTreeSet<String>) {
        let Some(inherited) = &mut self.inherited else { return };
        for name in referenced.iter().map(String::as_str).chain(["PATH"]) {
            inherited.remove(name);
            self.stored.extend(self.unstored.remove_entry(name));
        }
    }

    pub(super) fn variables(&self) -> Variables {
        let mut all = self.unstored.clone();
        all.extend(self.stored.clone());
        all
    }

    /// Takes the values that are not stored from `available`. A variable that the run did not have stays unset.
    pub(super) fn inherit(&mut self, mut available: Variables) {
        available.retain(|name, _| self.inherited.as_ref().is_some_and(|names| names.contains(name)));
        self.unstored = available;
    }

    /// Returns the names of the variables that services would inherit, but whose values are unknown.
    pub(super) fn missing(&self) -> Vec<String> {
        let is_missing = |name: &&String| !self.unstored.contains_key(*name) && !is_private_variable(name);
        self.inherited.iter().flatten().filter(is_missing).cloned().collect()
    }

    /// Takes each missing value from the running `services`, if all that have inherited it agree. Their plans
    /// must have been made without the missing variables. Returns the names of the variables that are lost.
    pub(super) fn recover(&mut self, services: &[(i32, &WorkerPlan)]) -> Vec<String> {
        let mut candidates: Vec<_> = self.missing().into_iter().map(|name| (name, BTreeSet::new())).collect();

        for (pid, plan) in services.iter().filter(|(_, plan)| inherits_everything(plan)) {
            let mut variables = environment_of(*pid);
            // A process can rewrite its environment, and must not choose that of a more privileged one.
            if !runs_as_this_user(*pid) {
                continue;
            }
            for (overridden, _) in plan.environment.iter() {
                variables.remove(overridden);
            }
            for (name, values) in &mut candidates {
                values.extend(variables.remove(name.as_str()));
            }
        }

        let mut lost = Vec::new();
        for (name, mut values) in candidates {
            if let Some(value) = values.pop_first()
                && values.is_empty()
            {
                self.unstored.insert(name, value);
            } else if let Some(inherited) = &mut self.inherited {
                inherited.remove(&name);
                lost.push(name);
            }
        }
        lost
    }
}

/// Returns whether a service gets woodward's environment and privileges, and no variables beyond its plan.
fn inherits_everything(plan: &WorkerPlan) -> bool {
    plan.passes == Passes::All
        && plan.sandbox == Sandbox::default()
        && plan.step_environment.is_none()
        && plan.container.is_none()
}

fn runs_as_this_user(pid: i32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let Some(ids) = status.lines().find_map(|line| line.strip_prefix("Uid:")) else { return false };

    ids.split_whitespace().all(|id| id.parse() == Ok(nix::unistd::geteuid().as_raw()))
}

/// Releases up to 0.7 store the whole environment, and start services with nothing else.
mod compat {
    use super::RunEnvironment;

    impl RunEnvironment {
        pub(in crate::runtime::recovery) fn is_stored_whole(&self) -> bool {
            self.inherited.is_none()
        }

        pub(in crate::runtime::recovery) fn stored_whole(&self) -> RunEnvironment {
            RunEnvironment { stored: self.variables(), ..RunEnvironment::default() }
        }
    }
}
