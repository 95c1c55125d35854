//! Finds what would keep an imported tree, or one of its services, from starting.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use woodward_engine::spec::{Child, Children, Kind, Supervisor};
use woodward_model::plan::Plan;
use woodward_model::tree::service::contained::missing_source;
use woodward_model::util::diagnostic::{Diagnostic, Severity};
use woodward_model::util::report::{Code, print_stderr};
use woodward_model::util::values::pluralize;

/// The reasons why a valid tree would not start completely.
pub(crate) struct Obstacles {
    /// What this host lacks. The tree may be meant for another host, so these do not change the
    /// exit status.
    on_this_host: BTreeSet<String>,
    /// A description of each child that waits for a sibling that only an operator starts.
    blocked: Vec<String>,
}

impl Obstacles {
    /// Examines a plan, and the diagnostics from reading it.
    pub fn find(plan: &Plan, diagnostics: &[Diagnostic]) -> Obstacles {
        let of_host = diagnostics.iter().filter(|it| it.severity == Severity::Host);
        let mut on_this_host: BTreeSet<String> = of_host.map(|it| it.message.clone()).collect();
        for program in plan.workers.iter().filter_map(|worker| wrapped_program(&worker.command)) {
            if program.is_absolute() && !program.exists() {
                on_this_host
                    .insert(format!("program {} was not found on this host", program.display()));
            }
        }

        let mut blocked = Vec::new();
        find_blocked(&plan.tree.id, &plan.tree.root, &mut blocked);
        Obstacles { on_this_host, blocked }
    }

    /// Leaves out the missing directories that docker creates when it mounts them. It cannot create
    /// `files`.
    pub fn without_created_directories(mut self, plan: &Plan, files: &[PathBuf]) -> Obstacles {
        let files: BTreeSet<&Path> = files.iter().map(PathBuf::as_path).collect();
        let by_docker = plan.workers.iter().filter(|worker| worker.is_docker_container());
        let mounts =
            by_docker.flat_map(|worker| &worker.container).flat_map(|container| &container.mounts);

        for source in mounts.filter_map(|mount| mount.split(':').next()) {
            if !files.contains(Path::new(source)) {
                self.on_this_host.remove(&missing_source(source));
            }
        }
        self
    }

    /// Prints the obstacles and the last line of a report, which begins with `summary`. Returns the
    /// exit status.
    pub fn finish_report(&self, summary: &str, is_complete: bool) -> Code {
        for text in self.on_this_host.iter().chain(&self.blocked) {
            print_stderr(format_args!("problem: {text}"));
        }
        match self.on_this_host.len() + self.blocked.len() {
            0 => print_stderr(summary),
            n => print_stderr(format_args!(
                "{summary}; fix {} before you run the tree here",
                pluralize(n, "problem")
            )),
        }

        if is_complete && self.blocked.is_empty() { Code::Done } else { Code::Failed }
    }
}

/// Returns the program behind `woodward units exec`, which the reader of tree files does not check.
fn wrapped_program(command: &[String]) -> Option<&Path> {
    match command {
        [_, units, exec, rest @ ..] if units == "units" && exec == "exec" => {
            rest.iter().skip_while(|word| *word != "--").nth(1).map(Path::new)
        }
        _ => None,
    }
}

fn is_manual(child: &Child) -> bool {
    match &child.kind {
        Kind::Worker(worker) => worker.manual,
        Kind::Supervisor(supervisor) => supervisor.manual,
    }
}

fn find_blocked(path: &str, supervisor: &Supervisor, blocked: &mut Vec<String>) {
    let Children::List(children) = &supervisor.children else { return };
    let mut waiting_for: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for child in children.iter().filter(|child| !is_manual(child)) {
        for dependency in &child.after {
            waiting_for.entry(dependency).or_default().push(&child.id);
        }
        if let Kind::Supervisor(nested) = &child.kind {
            find_blocked(&format!("{path}/{}", child.id), nested, blocked);
        }
    }

    let mut seen = BTreeSet::new();
    for manual in children.iter().filter(|child| is_manual(child)) {
        let mut pending = waiting_for.remove(&*manual.id).unwrap_or_default();
        while let Some(id) = pending.pop() {
            pending.extend(waiting_for.remove(id).unwrap_or_default());
            if seen.insert(id) {
                blocked.push(format!(
                    "{path}/{id} would never start, because it waits for {}, which has `autostart = false`; remove \
                     that key or the `after`",
                    manual.id
                ));
            }
        }
    }
}
