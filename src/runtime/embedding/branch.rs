//! Subtrees that an embedding program adds to a running tree.

use std::collections::HashMap;
use std::hash::BuildHasher;

use woodward_engine::{Key, spec};
use woodward_model::plan::WorkerPlan;

use super::task::{Body, CheckFn, Tasks};
use crate::plans::table::{PathEntries, WorkerTable};

/// A child to be added at run time, with all its descendants.
#[derive(Default)]
pub struct Branch {
    /// The plans of its workers, with full paths, indexed by the keys in `child`.
    pub workers: Vec<WorkerPlan>,
    /// The functions of its tasks, by path.
    pub bodies: Vec<(String, Body)>,
    /// Its check closures. Each name starts with the path of the child that it belongs to.
    pub checks: Vec<(String, CheckFn)>,
    /// The specification for the engine. It is `None` if the value only collects tasks and checks.
    pub child: Option<spec::Child>,
}

impl Branch {
    /// Moves the task functions and checks into the program's registry.
    pub fn register_tasks(&mut self, tasks: &mut Tasks) {
        for (path, body) in self.bodies.drain(..) {
            tasks.add(&path, body);
        }
        for (name, check_fn) in self.checks.drain(..) {
            tasks.add_check(&name, check_fn);
        }
    }

    /// Like [`Tasks::isolate_functions`], for the functions of this branch.
    pub fn isolate_functions(&mut self, tasks: &Tasks) {
        for (path, body) in &mut self.bodies {
            tasks.isolate_body(path, body);
        }
        for (name, check) in &mut self.checks {
            tasks.isolate_check(name, check);
        }
    }
}

/// A branch whose workers have keys. While it is installed, it stores what its paths meant before,
/// because a declared child that it has replaced returns when their supervisor restarts.
pub(crate) struct Definition {
    supervisor: String,
    /// The specification, with the keys of the [`WorkerTable`].
    pub(crate) child: spec::Child,
    keys: Vec<Key>,
    /// Each supervisor precedes its children.
    paths: Vec<(String, PathEntries, Option<Body>)>,
    checks: HashMap<String, Option<CheckFn>>,
}

impl Definition {
    pub(crate) fn new(
        supervisor: &str,
        branch: Branch,
        table: &mut WorkerTable,
    ) -> Option<Definition> {
        let mut child = branch.child?;
        let keys = table.add_unplanned(branch.workers);
        renumber(&mut child, &keys);

        let mut bodies: HashMap<String, Body> = branch.bodies.into_iter().collect();
        let mut paths = Vec::new();
        visit(supervisor, &child, &mut |path, child| {
            paths.push((path.to_owned(), PathEntries::of_template_in(child), bodies.remove(path)));
        });

        let checks = branch.checks.into_iter().map(|(name, check)| (name, Some(check))).collect();
        Some(Definition { supervisor: supervisor.to_owned(), child, keys, paths, checks })
    }

    pub(crate) fn paths(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.paths.iter().map(|(path, ..)| path.as_str())
    }

    pub(crate) fn install(&mut self, table: &mut WorkerTable, tasks: &Tasks) {
        self.exchange(table, tasks);
        table.index_child(&self.supervisor, &self.child, &mut Vec::new());
    }

    pub(crate) fn uninstall(mut self, table: &mut WorkerTable, tasks: &Tasks) {
        self.exchange(table, tasks);
        self.free_keys(table);
    }

    pub(crate) fn free_keys(&self, table: &mut WorkerTable) {
        for key in &self.keys {
            table.remove_instance(*key);
        }
    }

    /// Swaps what is stored here with what is in effect.
    pub(crate) fn exchange(&mut self, table: &mut WorkerTable, tasks: &Tasks) {
        for (path, entries, body) in &mut self.paths {
            table.exchange(path, entries);
            tasks.exchange_body(path, body);
        }
        for (name, check) in &mut self.checks {
            tasks.exchange_check(name, check);
        }
    }
}

/// Swaps `value` with the entry of a map. `None` stands for a missing entry.
pub(crate) fn exchange_entry<T>(
    map: &mut HashMap<Box<str>, T, impl BuildHasher>,
    key: &str,
    value: &mut Option<T>,
) {
    *value = match value.take() {
        Some(new) => map.insert(key.into(), new),
        None => map.remove(key),
    };
}

/// Calls `each` with the full path of `child` and of everything below it.
fn visit(above: &str, child: &spec::Child, each: &mut dyn FnMut(&str, &spec::Child)) {
    let path = format!("{above}/{}", child.id);
    each(&path, child);

    let spec::Kind::Supervisor(supervisor) = &child.kind else { return };
    match &supervisor.children {
        spec::Children::List(children) => {
            for child in children {
                visit(&path, child, each);
            }
        }
        spec::Children::Template(template) => visit(&path, template, each),
    }
}

/// Replaces each worker key `k` at or below `child` with `keys[k]`.
fn renumber(child: &mut spec::Child, keys: &[Key]) {
    match &mut child.kind {
        spec::Kind::Worker(worker) => worker.key = keys[worker.key.0 as usize],
        spec::Kind::Supervisor(supervisor) => renumber_all(supervisor, keys),
    }
}

/// Calls [`renumber`] on every child of a supervisor.
pub(crate) fn renumber_all(supervisor: &mut spec::Supervisor, keys: &[Key]) {
    match &mut supervisor.children {
        spec::Children::List(children) => {
            for child in children.iter_mut() {
                renumber(child, keys);
            }
        }
        spec::Children::Template(child) => renumber(child, keys),
    }
}
