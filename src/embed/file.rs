//! Reads a tree file and matches its tasks with the functions that the program supplies.

use std::path::Path;

use woodward_engine::spec::{self, Children};
use woodward_model::plan::{ChildPath, Plan, Probe, WorkerPlan};
use woodward_model::tree::{self, Diagnostic, Options};
use woodward_runtime::embedding::task::{Body, Tasks};

use super::BuildError;

/// The error for a tree file that is unreadable or invalid. It is displayed like the output of
/// `woodward check`, with the location of each problem.
///
/// # Examples
/// ```
/// use woodward::embed::Builder;
///
/// let error = Builder::read("no-such-file.toml").unwrap_err();
/// assert_eq!(error.diagnostics.len(), 1);
/// ```
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct ReadError {
    /// All errors and warnings, in the order in which they occur in the file.
    pub diagnostics: Vec<Diagnostic>,
}

impl std::error::Error for ReadError {}

impl std::fmt::Display for ReadError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let lines: Vec<String> = self.diagnostics.iter().map(Diagnostic::to_string).collect();
        f.write_str(&lines.join("\n"))
    }
}

pub(super) fn read(file: &Path, variables: &[(&str, &str)]) -> Result<Plan, ReadError> {
    let vars =
        variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let options = Options { vars, init: false, ..Options::of_this_process() };
    let reading = tree::read_embedded(file, &options);
    reading.plan.ok_or(ReadError { diagnostics: reading.diagnostics })
}

fn is_named(path: &str, name: &str) -> bool {
    path == name || ChildPath::new(path).id() == name
}

/// Makes the actors that have no readiness probe ready only when they have started, as they are in
/// a tree built in code.
pub(super) fn wait_for_actors(
    supervisor: &mut spec::Supervisor,
    plans: &mut [WorkerPlan],
    actors: &[String],
) {
    let children = match &mut supervisor.children {
        Children::List(list) => list.as_mut_slice(),
        Children::Template(template) => std::slice::from_mut(&mut **template),
    };
    for child in children {
        match &mut child.kind {
            spec::Kind::Supervisor(below) => wait_for_actors(below, plans, actors),
            spec::Kind::Worker(worker) => {
                let plan = &mut plans[worker.key.0 as usize];
                let is_actor = plan.task && actors.iter().any(|name| is_named(&plan.path, name));
                if is_actor && plan.ready.is_none() && !worker.oneshot {
                    plan.ready = Some(Probe::Notify);
                    worker.ready.probe = true;
                }
            }
        }
    }
}

/// Assigns each function in `bodies` to the task with that ID or path. Fails unless every task ends
/// up with exactly one function.
pub(super) fn assign_tasks(
    plan: &Plan,
    bodies: Vec<(String, Body)>,
    tasks: &mut Tasks,
) -> Result<(), BuildError> {
    let error = |path: &str, why: String| Err(BuildError { path: path.to_owned(), why });
    let paths =
        || plan.workers.iter().filter(|worker| worker.task).map(|worker| worker.path.as_str());

    for (child, body) in bodies {
        let found: Vec<&str> = paths().filter(|path| is_named(path, &child)).collect();
        match found[..] {
            [path] if tasks.contains(path) => {
                return error(path, "the program defines two tasks for it".to_owned());
            }
            [path] => tasks.add(path, body),
            [] => {
                let all: Vec<&str> = paths().collect();
                let all = if all.is_empty() {
                    "the tree has no tasks".to_owned()
                } else {
                    format!("the tree has {}", all.join(", "))
                };
                return error(
                    &plan.tree.id,
                    format!("the program defines a task {child:?} that is not in the tree; {all}"),
                );
            }
            _ => {
                return error(
                    &plan.tree.id,
                    format!("{child:?} matches {}: give the full path", found.join(" and ")),
                );
            }
        }
    }

    let missing: Vec<&str> = paths().filter(|path| !tasks.contains(path)).collect();
    match missing[..] {
        [] => Ok(()),
        [path] => error(path, "it is a task, but the program does not define it".to_owned()),
        _ => {
            error(&plan.tree.id, format!("the program defines no tasks for {}", missing.join(", ")))
        }
    }
}
