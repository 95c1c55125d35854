//! Subtrees that an embedding program adds to a running tree.

use woodward_engine::{Key, spec};

use super::task::{Body, CheckFn, Tasks};
use crate::plan::WorkerPlan;

/// A child to be added at run time, with all its descendants.
#[derive(Default)]
pub(crate) struct Branch {
    /// The plans of its workers, with full paths, indexed by the keys in `child`.
    pub(crate) workers: Vec<WorkerPlan>,
    /// The functions of its tasks, by path.
    pub(crate) bodies: Vec<(String, Body)>,
    /// Its check closures. Each name starts with the path of the child that it belongs to.
    pub(crate) checks: Vec<(String, CheckFn)>,
    /// The specification for the engine. It is `None` if the value only collects tasks and checks, or once it
    /// has been taken.
    pub(crate) child: Option<spec::Child>,
}

impl Branch {
    /// Moves the task functions and checks into the program's registry.
    pub(crate) fn register_tasks(&mut self, tasks: &mut Tasks) {
        self.bodies.drain(..).for_each(|(path, body)| tasks.add(&path, body));
        self.checks.drain(..).for_each(|(name, ask)| tasks.add_check(&name, ask));
    }
}

/// Replaces each worker key `k` at or below `child` with `keys[k]`.
pub(super) fn renumber(child: &mut spec::Child, keys: &[Key]) {
    match &mut child.kind {
        spec::Kind::Worker(worker) => worker.key = keys[worker.key.0 as usize],
        spec::Kind::Supervisor(supervisor) => renumber_all(supervisor, keys),
    }
}

/// Calls [`renumber`] on every child of a supervisor.
pub(super) fn renumber_all(supervisor: &mut spec::Supervisor, keys: &[Key]) {
    match &mut supervisor.children {
        spec::Children::List(children) => children.iter_mut().for_each(|child| renumber(child, keys)),
        spec::Children::Template(child) => renumber(child, keys),
    }
}
