//! `woodward check`: prints all errors in tree files to standard output, in a form that editors can
//! jump to.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use serde_json::{Value, json};
use woodward_host::settings;
use woodward_model::plan::container::Engine;
use woodward_model::plan::{Plan, WorkerPlan, programs, site, together};
use woodward_model::tree::{self, Options};
use woodward_model::util::diagnostic::{Diagnostic, Severity};
use woodward_model::util::report::{self, Code, Failure};
use woodward_model::util::secrets::hide;
use woodward_model::util::values::pluralize;
use woodward_server::daemon::capacity;
use woodward_server::daemon::trees::{Trees, installed_tree_files, outside_pacemaker};
use woodward_server::daemon::trees::{cannot_read_settings, split_brain_risks, variable};

use crate::container;

/// Check tree files for errors
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Tree files [default: all files in the `trees` directory]
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Treat warnings as errors (exit code 78)
    #[arg(long)]
    strict: bool,
    /// Check the tree for use as PID 1 or with `run --init`
    #[arg(long)]
    init: bool,
    /// Set a variable of the tree
    #[arg(long = "var", value_name = "NAME=VALUE", value_parser = variable)]
    vars: Vec<(String, String)>,
    /// Print the result as one JSON object
    #[arg(long)]
    json: bool,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    report::end(check_all(args))
}

fn check_all(args: Args) -> Result<Code, Failure> {
    let mut options = Options { vars: args.vars, strict: true, ..settings::boot::tree_options() };
    options.init |= args.init;
    let uses_defaults = args.files.is_empty();
    let files = if uses_defaults { default_files()? } else { args.files };

    let mut ok = true;
    let mut plans = Vec::new();
    let mut results = Vec::new();
    for file in &files {
        let checked = check(file, &files, &options, args.strict, uses_defaults || args.init);
        if !args.json {
            report::print(&checked.text);
        }
        ok &= checked.ok;
        plans.extend(checked.plan);
        results.push(checked.json);
    }

    let mut shared = across_files(&plans, uses_defaults);
    // A single file, or the files of this host, may rely on trees that only other hosts have.
    let is_whole_site = !uses_defaults && files.len() > 1 && plans.len() == files.len();
    shared.extend(site::problems(&plans, is_whole_site));
    ok &= shared.iter().all(|found| found.severity != Severity::Error && !args.strict);

    if args.json {
        let shared: Vec<Value> = shared.iter().map(diagnostic_json).collect();
        report::print(&format!("{}\n", json!({"ok": ok, "files": results, "diagnostics": shared})));
    } else {
        for diagnostic in &shared {
            report::print(&format!("{diagnostic}\n"));
        }
    }
    Ok(if ok { Code::Done } else { Code::Config })
}

/// Returns the plans of trees that are being started, and the warnings that `check` prints for
/// them. Returns nothing if a file has errors, because the daemon reports those.
pub(in crate::cli) fn plans_and_warnings(trees: &Trees) -> (Vec<Plan>, Vec<String>) {
    let options =
        Options { vars: trees.vars.clone(), ..woodward_server::daemon::trees::options(trees) };
    let mut plans = Vec::new();
    let mut warnings = Vec::new();
    for file in &trees.files {
        let Ok((plan, diagnostics)) = tree::load(file, &options) else { return Default::default() };
        warnings.extend(diagnostics.iter().map(ToString::to_string));
        warnings.extend(
            container::missing_images(&plan).iter().map(|missing| format!("warning: {missing}")),
        );
        plans.push(plan);
    }
    warnings.extend(capacity::warning(&plans).map(|warning| warning.to_string()));
    warnings.extend(outside_pacemaker(&plans));
    (plans, warnings)
}

/// Returns the files that `woodward run` uses when it is given none.
fn default_files() -> Result<Vec<PathBuf>, Failure> {
    let trees = settings::load(&[]).map_err(cannot_read_settings)?.settings.trees;
    installed_tree_files(&trees).map_err(|failure| match failure.code {
        Code::Usage => Failure::usage(format!(
            "cannot check: no tree file given, and none in {}",
            trees.display()
        ))
        .hint("name a tree file: woodward check FILE"),
        _ => failure,
    })
}

/// Returns the problems that involve the host or several trees. `run_together` trees must have
/// distinct ids.
fn across_files(plans: &[Plan], run_together: bool) -> Vec<Diagnostic> {
    let mut found = Vec::new();
    // The settings are read only if a tree needs them.
    if plans.iter().any(|plan| plan.failover.as_ref().is_some_and(|failover| failover.strict)) {
        let settings = settings::load(&[]).map(|loaded| loaded.settings).unwrap_or_default();
        let all = plans.iter().flat_map(|plan| split_brain_risks(plan, &settings));
        found.extend(all.map(|split| Diagnostic::new(Severity::Warning, split)));
    }
    found.extend(capacity::warning(plans));
    for (n, plan) in plans.iter().enumerate() {
        if run_together && plans[..n].iter().any(|other| other.tree.id == plan.tree.id) {
            found.push(Diagnostic::new(
                Severity::Error,
                format!("two trees are called {}", plan.tree.id),
            ));
        }
    }
    found.extend(
        together::contradictions(plans)
            .into_iter()
            .map(|wrong| Diagnostic::new(Severity::Error, wrong)),
    );
    found
}

/// The result for one file, in both output formats.
struct Checked {
    text: String,
    json: Value,
    ok: bool,
    plan: Option<Plan>,
}

/// Checks one of `all` the files. A file that is `for_daemon` may not have tasks, which only an
/// embedding program can run.
fn check(
    file: &Path,
    all: &[PathBuf],
    options: &Options,
    strict: bool,
    for_daemon: bool,
) -> Checked {
    let reading = if for_daemon {
        tree::read_without_keys(file, options)
    } else {
        tree::read_with_tasks(file, options, false).0
    };
    let reading = reading.beside(|| {
        let files = [all.to_vec(), settings::boot::installed()].concat();
        tree::mount_points_in(&files, options)
    });
    let tree::Reading { plan, diagnostics, .. } = reading.admit(file, |_| Vec::new());
    let tasks = plan.iter().flat_map(|plan| &plan.workers).filter(|worker| worker.task).count();

    let mut text: String = diagnostics.iter().map(|diagnostic| format!("{diagnostic}\n")).collect();
    let missing = plan.as_ref().map(container::missing_images).unwrap_or_default();
    text.extend(missing.iter().map(|missing| format!("warning: {missing}\n")));

    let summary = summary(&diagnostics);
    let of_services =
        plan.iter().flat_map(|plan| unused_hook_note(plan).into_iter().chain(engine_note(plan)));
    // The JSON has one field for all notes, in which only the first lacks its label.
    let note = of_services.reduce(|all, next| format!("{all}\nnote: {next}"));
    match &plan {
        Some(plan) => {
            let mut services = pluralize(plan.workers.len() - tasks, "service");
            if tasks > 0 {
                services += &format!(", {}", pluralize(tasks, "task"));
            }
            let summary = if diagnostics.is_empty() {
                "no errors".to_owned()
            } else {
                format!("no errors, {summary}")
            };
            text += &format!("{}: {services}, {summary}\n", file.display());
            if tasks > 0 {
                text +=
                    "note: only a program that embeds this tree can run it, because it has tasks\n";
            }
            text.extend(note.iter().map(|note| format!("note: {note}\n")));
        }
        None => text += &format!("{summary}; nothing was changed\n"),
    }

    let ok = plan.is_some() && (!strict || diagnostics.is_empty() && missing.is_empty());
    let missing = missing
        .into_iter()
        .map(|missing| diagnostic_json(&Diagnostic::new(Severity::Warning, missing)));
    let json = json!({
        "file": file.display().to_string(),
        "ok": ok,
        "tree": plan.as_ref().map(|plan| plan.tree.id.to_string()),
        "services": plan.as_ref().map(|plan| plan.workers.len() - tasks),
        "tasks": plan.as_ref().map(|_| tasks),
        "diagnostics": diagnostics.iter().map(diagnostic_json).chain(missing).collect::<Vec<_>>(),
        "note": note,
    });
    Checked { text, json, ok, plan }
}

/// Returns a note if one-shots have `after_ready`. A warning would make `--strict` refuse trees
/// that it has accepted.
fn unused_hook_note(plan: &Plan) -> Option<String> {
    let affected =
        plan.workers.iter().filter(|worker| worker.oneshot && !worker.after_ready.is_empty());
    let paths = affected.map(|worker| &*worker.path).collect::<Vec<_>>().join(", ");

    (!paths.is_empty()).then(|| {
        format!("woodward does not run `after_ready` for a one-shot; move it into the `command` of {paths}")
    })
}

/// Returns a note if containers run under podman only because it is installed beside docker.
fn engine_note(plan: &Plan) -> Option<String> {
    let is_affected = |worker: &&WorkerPlan| {
        worker.is_engine_ambiguous
            && worker.container.as_ref().is_some_and(|it| it.engine == Engine::Podman)
    };
    let paths: Vec<&str> =
        plan.workers.iter().filter(is_affected).map(|worker| &*worker.path).collect();

    let search_path = std::env::var("PATH").unwrap_or_else(|_| programs::DEFAULT_PATH.to_owned());
    let is_installed =
        |engine: Engine| programs::search(engine.name(), &search_path, Path::new(""), None).is_ok();
    if paths.is_empty() || !is_installed(Engine::Podman) || !is_installed(Engine::Docker) {
        return None;
    }
    Some(format!(
        "podman and docker are both installed, and podman, which does not see Docker's images and volumes, \
         runs {}; set `engine` in `container` to choose",
        paths.join(", ")
    ))
}

fn severity_name(severity: Severity) -> &'static str {
    if severity == Severity::Error { "error" } else { "warning" }
}

/// Returns the JSON form of a diagnostic. The source excerpt is left out, because it may contain a
/// secret.
fn diagnostic_json(diagnostic: &Diagnostic) -> Value {
    let place = diagnostic.place.as_ref();
    json!({
        "severity": severity_name(diagnostic.severity),
        "message": hide(&[], &diagnostic.message),
        "file": place.map(|place| &place.file),
        "line": place.map(|place| place.line),
        "column": place.map(|place| place.column),
        "hint": diagnostic.shown_hint(),
        "allowed": diagnostic.allowed,
    })
}

/// Counts the diagnostics in words, such as `2 errors, 1 warning`.
pub(crate) fn summary(diagnostics: &[Diagnostic]) -> String {
    let errors =
        diagnostics.iter().filter(|diagnostic| diagnostic.severity == Severity::Error).count();
    let parts = [(errors, "error"), (diagnostics.len() - errors, "warning")];
    let parts: Vec<String> =
        parts.iter().filter(|(n, _)| *n > 0).map(|(n, what)| pluralize(*n, what)).collect();
    parts.join(", ")
}

/// Reads a tree file for a command that needs its plan. Errors go to standard output, in the format
/// of `check`.
pub(crate) fn read_tree(file: &Path, options: &Options) -> Result<(tree::Reading, Plan), Failure> {
    plan_or_errors(file, tree::read(file, options), false)
}

/// Like [`read_tree`], but returns the keys unformatted.
pub(crate) fn read_tree_with_keys(
    file: &Path,
    options: &Options,
) -> Result<(tree::Reading, Plan, tree::TreeKeys), Failure> {
    let (reading, keys) = tree::read_for_apply(file, options);

    plan_or_errors(file, reading, false).map(|(reading, plan)| (reading, plan, keys))
}

/// Like [`read_tree`], for a command that only describes the tree, which may therefore have tasks.
/// With `json`, errors go to standard error, so that standard output has only JSON.
pub(crate) fn read_tree_with_format(
    file: &Path,
    options: &Options,
    json: bool,
) -> Result<(tree::Reading, Plan), Failure> {
    plan_or_errors(file, tree::read_with_tasks(file, options, false).0, json)
}

/// Like [`read_tree_with_format`], but returns only the keys of the children.
pub(super) fn read_keys(
    file: &Path,
    options: &Options,
    json: bool,
) -> Result<tree::TreeKeys, Failure> {
    let (reading, keys) = tree::read_with_tasks(file, options, true);

    plan_or_errors(file, reading, json).map(|_| keys)
}

fn plan_or_errors(
    file: &Path,
    mut reading: tree::Reading,
    json: bool,
) -> Result<(tree::Reading, Plan), Failure> {
    match reading.plan.take() {
        Some(plan) => Ok((reading, plan)),
        None => {
            for diagnostic in &reading.diagnostics {
                if json {
                    report::print_stderr(diagnostic);
                } else {
                    report::print(&format!("{diagnostic}\n"));
                }
            }
            let message =
                format!("cannot read {}: {}", file.display(), summary(&reading.diagnostics));
            Err(Failure::new(Code::Config, message))
        }
    }
}
