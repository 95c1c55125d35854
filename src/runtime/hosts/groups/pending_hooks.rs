//! The `after_stop` hooks that services of failover groups still have to run, recorded in the run
//! state.
//!
//! A service's record is written before its first process starts and shrinks as its hooks finish. A
//! record that remains when no process of the group is left means that the lease expired first, or
//! that the keeper died. The cluster then runs the hooks.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use woodward_model::plan::ChildPath;
use woodward_model::util::atomic_file;
use woodward_model::util::values::fnv1a;

/// The hooks that one service has not run yet.
#[derive(Debug, Serialize, Deserialize)]
pub struct PendingHooks {
    pub path: String,
    pub generation: u64,
    pub commands: Vec<Vec<String>>,
    /// The service's environment, which differs from the tree file's for an instance with
    /// arguments.
    #[serde(serialize_with = "without_inherited")]
    pub(crate) environment: Vec<(String, String)>,
    /// The group's variables, with the fencing token under which the service ran.
    pub(crate) group_variables: Vec<(String, String)>,
    /// The service's `shutdown` time.
    pub(crate) shutdown: Option<Duration>,
}

/// Leaves woodward's own variables out of a record. A late hook gets them from the service's plan.
fn without_inherited<S: serde::Serializer>(
    all: &[(String, String)],
    to: S,
) -> Result<S::Ok, S::Error> {
    let own: std::collections::HashSet<_> = woodward_host::os::own_environment().collect();
    to.collect_seq(all.iter().filter(|variable| !own.contains(*variable)))
}

impl PendingHooks {
    /// Writes the record, or removes it if no command is left.
    pub fn save(&self, run: &Path) {
        let contents =
            (!self.commands.is_empty()).then(|| serde_json::to_vec(self).unwrap_or_default());
        if let Err(error) = write(&file(run, &self.path), contents) {
            tracing::warn!(target: "woodward::runtime::hosts::groups::pending_hooks", path = %self.path, %error, "cannot record the pending after_stop hooks");
        }
    }
}

/// Replaces a record, or removes it if there are no `contents`.
pub(super) fn write(file: &Path, contents: Option<Vec<u8>>) -> io::Result<()> {
    let Some(contents) = contents else {
        return atomic_file::remove_unsynced(file);
    };
    fs::create_dir_all(file.parent().unwrap_or(file))?;
    // The environment may contain secrets.
    atomic_file::replace_unsynced(file, contents, atomic_file::PRIVATE)
}

#[cfg(feature = "full")]
impl PendingHooks {
    /// Returns the records of all services of a group.
    pub fn of_group(run: &Path, group: &str) -> Vec<PendingHooks> {
        let files = fs::read_dir(directory(run, group))
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path());
        let files = files.filter(|file| file.extension().is_none());
        files.filter_map(|file| serde_json::from_slice(&fs::read(file).ok()?).ok()).collect()
    }

    /// Returns how long the hooks may take together. A service that is killed without a grace
    /// period still gets some time.
    pub fn timeout(&self) -> Duration {
        self.shutdown.unwrap_or(crate::apply::HOOK_TIMEOUT).max(Duration::from_secs(5))
    }

    /// Returns one hook as a program called `name` that needs no lease, and the variables to add to
    /// its environment.
    pub fn late_program(
        &self,
        name: &str,
        worker: &woodward_model::plan::WorkerPlan,
        command: &[String],
    ) -> (woodward_host::os::Program, Vec<(&'static str, String)>) {
        let mut environment = std::collections::BTreeMap::new();
        environment.extend(
            worker
                .environment
                .iter()
                .chain(&self.environment)
                .chain(&self.group_variables)
                .cloned(),
        );
        let program = woodward_host::os::Program {
            path: name.into(),
            command: command.to_vec(),
            environment: std::sync::Arc::new(environment.into_iter().collect()),
            identity: worker.identity.clone(),
            working_directory: worker.working_directory.clone(),
            enters_directory_first: worker.has_default_directory,
            directories: Vec::new(),
            directory_mode: None,
            stdin: woodward_model::plan::Stdin::Null,
            resources: worker.cgroup_limits(),
            sandbox: worker.sandbox.clone(),
            bound: woodward_model::plan::Bound::No,
        };

        let generation = self.generation.to_string();
        let additions = [
            ("WOODWARD_LEASE", "expired"),
            ("WOODWARD_PATH", &self.path),
            ("WOODWARD_GENERATION", &generation),
            ("SERVICE_RESULT", "signal"),
            ("EXIT_CODE", "killed"),
            ("EXIT_STATUS", "KILL"),
        ];
        (program, additions.map(|(name, value)| (name, value.to_owned())).into())
    }
}

pub(super) fn directory(run: &Path, group: &str) -> PathBuf {
    run.join("after-stop").join(group)
}

/// The name is an FNV-1a hash, because a service's path can be longer than a file name and the next
/// release must find the file.
pub(super) fn file(run: &Path, path: &str) -> PathBuf {
    directory(run, ChildPath::new(path).tree()).join(format!("{:016x}", fnv1a(path.bytes())))
}
