//! Reads tree files into a [`Plan`], or reports all the errors that prevent it.
//!
//! ```text
//! text ─ value ─ layers ──┬─ expand ─┬─ supervisor ─┬─ Plan
//!        (spans)  (merge) │ (include,│              │
//!                         │  each)   └─ worker ─────┘
//!                       rules        decode, variables, environment
//! ```
//!
//! 1. The file and its layers are parsed and merged. Every value keeps its position.
//! 2. The `rules` module checks the tree as it is written.
//! 3. The tree is expanded child by child.
//! 4. Each child is decoded after inheritance, with its variables substituted.
//!
//! The keys, their types and their defaults are listed in the tables of the `keys` module.

mod checks;
mod expansion;
pub(crate) mod failover;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
pub mod keys;
pub mod moved;
pub mod named_files;
pub mod packaged;
pub mod schema;
pub mod service;
mod supervisor;
pub mod syntax;

use crate::util::values::{fnv1a, fnv1a_continued, nearest};
use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use woodward_engine::spec;

pub(crate) use crate::plan::{cut, outline, *};
use crate::util::diagnostic::source::Relocation;
pub use crate::util::diagnostic::{Diagnostic, Severity};
pub(crate) use crate::util::values::encoding;
pub use checks::access::unusable_paths;
pub use checks::admission::Admission;
pub use checks::admission::{mount_points_in, running_users};
#[cfg(feature = "full")]
pub use checks::hints::{describe_foreign_key, suggest_key, why_unnecessary};
pub use expansion::expand::relative;
pub use service::environment::{
    is_basic_variable, is_login_variable, is_private as is_private_variable, is_session_variable,
    named_secrets, secrets_among, secrets_in_variable,
};
pub use syntax::files::Files;
#[cfg(feature = "full")]
pub use syntax::foreign::Foreign;
pub use syntax::layers::describe_io_error;
pub use syntax::written_keys::WrittenKey;
pub use syntax::written_keys::{ChildKeys, TreeKeys};
#[cfg(feature = "full")]
pub use syntax::written_keys::{ExportedKey, UnprovedKey};

#[cfg(feature = "full")]
pub use service::environment::is_secret_name;

use crate::util::secrets::{hide, names_a_secret};
use crate::util::sort::CollectMap;
use expansion::expand::{Level, Reader};
use expansion::variables::{Context, Datum, Mode, Origin, Variable, Variables, default_value};
use service::environment::EnvironmentKeys;
use syntax::decode::Section;
use syntax::value::{Data, Table, Value};

/// The options for reading a tree.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The `--var name=value` flags, in the order given.
    pub vars: Vec<(String, String)>,
    /// The environment of woodward, which is used for `${env.NAME}`, `WOODWARD_VAR_NAME` and
    /// `pass_environment`.
    pub environment: BTreeMap<String, String>,
    /// The short name of this host, which is the value of `${host}` unless `--var host=` overrides
    /// it.
    pub host: String,
    /// Whether woodward runs as PID 1. It then has limited time to stop, so a long stop without a
    /// `shutdown` produces a warning.
    pub init: bool,
    /// The path of a subtree to plan as a tree of its own, or `None` for the whole tree.
    pub at: Option<String>,
    /// Whether a value that cannot work is an error. Otherwise it is only a warning, because
    /// services may be running from the tree.
    pub strict: bool,
    /// The source of the files. The default is the disk.
    pub files: Files,
    /// The directory that the tree file will be in when it runs, if that differs from its current
    /// one. It determines `${dir}`.
    pub dir: Option<PathBuf>,
    /// The `trees` directories. The services of a file in one of them keep woodward's working
    /// directory, so that their data does not end up among the files that start at boot.
    pub trees: Vec<PathBuf>,
    /// Whether the tree is read to generate units. systemd then enforces the resource limits, so
    /// the cgroup controllers of this process do not matter.
    pub is_for_units: bool,
}

impl Options {
    /// Returns options with the environment and host name of the current process.
    pub fn of_this_process() -> Options {
        let text = |text: std::ffi::OsString| encoding::from_bytes(text.as_encoded_bytes());
        let host = nix::unistd::gethostname().map(text).unwrap_or_default();
        Options {
            vars: Vec::new(),
            environment: std::env::vars_os()
                .map(|(name, value)| (text(name), text(value)))
                .collect_map(),
            host: host.split('.').next().unwrap_or_default().to_owned(),
            init: std::process::id() == 1,
            at: None,
            strict: false,
            files: Files::default(),
            dir: None,
            trees: Vec::new(),
            is_for_units: false,
        }
    }
}

/// The result of reading a tree file.
#[derive(Clone, Debug)]
pub struct Reading {
    /// The plan, if there are no errors.
    pub plan: Option<Plan>,
    /// The errors and warnings, sorted by file and position.
    pub diagnostics: Vec<Diagnostic>,
    /// The keys of each child, with their values and positions.
    pub said: Vec<WrittenKey>,
    /// The variables of the root.
    pub variables: Vec<Known>,
    /// The facts that decide whether the files may take effect.
    pub admission: Admission,
}

impl Reading {
    /// Returns the plan with its warnings, or on failure all errors and warnings.
    pub fn into_result(self) -> Result<(Plan, Vec<Diagnostic>), Vec<Diagnostic>> {
        match self.plan {
            Some(plan) => Ok((plan, self.diagnostics)),
            None => Err(self.diagnostics),
        }
    }
}

/// A variable of the root, with its value and origin.
#[derive(Clone, Debug, PartialEq)]
pub struct Known {
    /// The name of the variable.
    pub name: String,
    /// The value in TOML syntax.
    pub value: String,
    /// Whether the value is written literally, rather than computed from other variables.
    pub literal: bool,
    /// Whether the value is a list.
    pub is_list: bool,
    /// The source of the value, such as `acs.toml:12`, `--var` or `WOODWARD_VAR_NAME`.
    pub origin: String,
    /// Whether the value comes from a file.
    pub in_file: bool,
}

/// Reads a tree file with its layers and includes. Returns the plan with its warnings, or on
/// failure all errors and warnings.
pub fn load(path: &Path, options: &Options) -> Result<(Plan, Vec<Diagnostic>), Vec<Diagnostic>> {
    read_without_keys(path, options).into_result()
}

/// Like [`load`], but also returns the keys and variables that `woodward plan` shows.
pub fn read(path: &Path, options: &Options) -> Reading {
    read_with(Variables::default(), path, options, Record::Written).0
}

/// Like [`read`], but leaves [`Reading::said`] empty, which is much faster.
pub fn read_without_keys(path: &Path, options: &Options) -> Reading {
    read_with(Variables::default(), path, options, Record::Nothing).0
}

/// Like [`read`], but returns the keys unformatted instead of in [`Reading::said`].
pub fn read_for_apply(path: &Path, options: &Options) -> (Reading, TreeKeys) {
    read_with(Variables::default(), path, options, Record::Unformatted)
}

/// Reads a tree for a program that embeds woodward, so that the tree may contain tasks.
pub fn read_embedded(path: &Path, options: &Options) -> Reading {
    let mut vars = Variables::default();
    vars.has_tasks = true;
    vars.is_embedded = true;
    read_with(vars, path, options, Record::Nothing).0
}

/// Reads a tree that may contain tasks, for a command that runs nothing. Without `record_keys`, the
/// keys are empty.
#[cfg(feature = "full")]
pub fn read_with_tasks(path: &Path, options: &Options, record_keys: bool) -> (Reading, TreeKeys) {
    let mut vars = Variables::default();
    vars.has_tasks = true;
    read_with(vars, path, options, if record_keys { Record::Unformatted } else { Record::Nothing })
}

/// The form in which a reading records the keys of each child.
#[derive(Clone, Copy, PartialEq)]
enum Record {
    Nothing,
    /// As [`Reading::said`].
    Written,
    /// As [`TreeKeys`].
    Unformatted,
}

fn read_with(
    mut vars: Variables,
    path: &Path,
    options: &Options,
    record: Record,
) -> (Reading, TreeKeys) {
    apply_options(&mut vars, path, options);

    let scope = vars.new_scope();
    let tree = syntax::layers::read_tree(&mut vars, path, scope, None);
    let mut reader = Reader::new(vars, options.environment.clone());
    reader.is_for_units = options.is_for_units;
    reader.is_init = options.init;
    reader.written = (record == Record::Written).then(Vec::new);
    reader.child_keys = (record == Record::Unformatted).then(Vec::new);

    let mut known = Vec::new();
    let root = tree.and_then(|tree| {
        checks::rules::check_as_written(
            &mut reader.vars,
            &tree,
            keys::AT_ROOT,
            tree.text("id").unwrap_or_default(),
        );
        declare_root_variables(&mut reader, scope, &tree, options);
        let id = read_root_id(&mut reader, &tree);
        known = root_variables(&mut reader.vars, scope);
        reader.default_directory = service::directory::of_tree(&reader.vars, &tree, options);
        plan_root(&mut reader, &tree, id, options)
    });

    checks::rules::report_unknown_siblings(&mut reader);
    service::sharing::check(&mut reader);
    reader.environments.report_unmounted(&mut reader.vars, &reader.workers, options.is_for_units);
    let digests = named_files::add_digests(&mut reader, path);
    let failed = reader.report().errors() > 0;

    let Reader {
        mut vars,
        mut workers,
        supervisors,
        left_out,
        written,
        child_keys,
        environments,
        ..
    } = reader;
    if let Some(packaged) = packaged::Packaged::read(path, &options.files) {
        packaged.mark(&mut workers);
    }
    vars.admission.add_users(&workers);
    vars.admission.add_mount_points(&workers);
    crate::plan::step_environment::keep_if_needed(&mut workers);
    // A plan stays in memory as long as its tree runs.
    workers.shrink_to_fit();

    let add = |version, digest: &u64| fnv1a_continued(version, &digest.to_le_bytes());
    let version = digests.iter().fold(vars.report.sources.version(), add);
    let mut plan = match root {
        Some((tree, mut failover, before_apply)) if !failed => {
            let whole = Plan {
                before_apply,
                secrets: Vec::new(),
                environment_values: Vec::new(),
                tree,
                workers,
                supervisors,
                left_out,
                pacemaker: failover.take_if(|failover| failover.pacemaker),
                failover,
                at: None,
                version,
            };
            select_subtree(whole, options.at.as_deref(), &mut vars)
        }
        _ => None,
    };
    if let Some(plan) = &mut plan {
        plan.bind_to_keeper();
        if let Some(at) = &plan.at {
            vars.admission.keep_disks_of(|service| Path::new(service).starts_with(at));
        }
    }

    let mut written = written.unwrap_or_default();
    let (sources, mut diagnostics) = std::mem::take(&mut vars.report).finish();
    let mut secrets = secrets_to_mask(&vars, &known);

    for diagnostic in &mut diagnostics {
        diagnostic.message = hide(&secrets, &diagnostic.message);
    }
    diagnostics.iter_mut().for_each(offer_to_discard_overrides);
    for known in &mut known {
        known.value = hide(&secrets, &known.value);
    }
    syntax::written_keys::hide_secrets(&mut written, &secrets);

    let keys =
        TreeKeys { children: child_keys.unwrap_or_default(), sources, secrets: secrets.clone() };
    if let Some(plan) = &mut plan {
        if options.is_for_units {
            environments.select_secrets_for_units(&mut secrets, &options.environment);
            plan.environment_values = vars.used_values.iter().cloned().collect();
        } else {
            secrets.extend(environments.secrets());
            secrets.extend(vars.secret_values());
        }
        plan.secrets = secrets;
    }
    (
        Reading { plan, diagnostics, said: written, variables: known, admission: vars.admission },
        keys,
    )
}

/// Gives `vars` the options with which the tree file at `path` is read.
fn apply_options(vars: &mut Variables, path: &Path, options: &Options) {
    vars.host.clone_from(&options.host);
    vars.files = options.files.clone();
    vars.flags.clone_from(&options.vars);
    vars.report.strict = options.strict;
    vars.admission.is_init = options.init;
    vars.relocation = options.dir.as_ref().map(|dir| Relocation::new(path, dir));
    vars.environment.clone_from(&options.environment);
}

/// Returns the secret environment values that the tree uses, and the values of the root's variables
/// that have a secret name.
fn secrets_to_mask(vars: &Variables, known: &[Known]) -> Vec<String> {
    let mut secrets = vars.used_secrets();
    for variable in known.iter().filter(|known| names_a_secret(&known.name)) {
        let text = variable
            .value
            .parse()
            .ok()
            .and_then(|value: toml::Value| value.as_str().map(str::to_owned));
        // A very short value would match unrelated text.
        if let Some(text) = text
            && text.len() >= 4
        {
            secrets.push(text);
        }
    }
    secrets
}

/// The name of the layer in which `woodward set --save` stores limits.
pub const OVERRIDE_LAYER: &str = "99-set.toml";

/// Names the command that removes a damaged or outdated layer that woodward has written itself.
fn hint_to_discard_overrides(file: &Path) -> Option<String> {
    if !file.ends_with(OVERRIDE_LAYER) {
        return None;
    }
    let file = std::path::absolute(file).ok()?;
    let file = crate::util::values::shell_quote(&[file.display().to_string()]);
    Some(format!("correct or discard these limits from `woodward set --save`: rm {file}"))
}

fn offer_to_discard_overrides(diagnostic: &mut Diagnostic) {
    if let Some(place) = &diagnostic.place
        && diagnostic.severity == Severity::Error
        && let Some(hint) = hint_to_discard_overrides(Path::new(&place.file))
    {
        diagnostic.hint(hint);
    }
}

/// Restricts the plan to the subtree at `at`, if one is requested.
fn select_subtree(plan: Plan, at: Option<&str>, vars: &mut Variables) -> Option<Plan> {
    let Some(at) = at else { return Some(plan) };
    match cut::at(&plan, at) {
        Ok(subtree) => Some(subtree),
        Err(error) => {
            let hint = error.instead.as_ref().map(|instead| format!("try --at {instead}"));
            vars.report.without_span(Severity::Error, error.to_string()).maybe_hint(hint);
            None
        }
    }
}

/// Declares the root's variables. Flags override the environment, which overrides the file.
///
/// The root's environment files affect `${env.NAME}`, but their paths may themselves contain
/// variables. The variables are therefore declared twice, before and after those files are read.
fn declare_root_variables(reader: &mut Reader, scope: usize, tree: &Table, options: &Options) {
    declare_with_overrides(reader, scope, tree, options);
    let context = Context::default();
    for (name, value, _) in reader.environments.variables_from_files(
        &mut reader.vars,
        &EnvironmentKeys::from_table(tree),
        &context,
    ) {
        if service::environment::may_be_secret(&name, &value) {
            reader.vars.secrets.insert(name.clone());
        }
        reader.vars.environment.insert(name, value);
    }
    declare_with_overrides(reader, scope, tree, options);
}

fn declare_with_overrides(reader: &mut Reader, scope: usize, tree: &Table, options: &Options) {
    reader.declare(scope, tree);
    let vars = &mut reader.vars;
    for (name, text) in &options.environment {
        let Some(short) = name.strip_prefix("WOODWARD_VAR_") else { continue };
        if vars.is_declared(scope, &short.to_lowercase()) {
            vars.files.note_variable(name);
        }
        override_variable(
            vars,
            scope,
            tree,
            (&short.to_lowercase(), text),
            Origin::Environment,
            name,
        );
    }
    for (name, text) in &options.vars {
        if name == "host" {
            vars.host.clone_from(text);
        } else {
            override_variable(
                vars,
                scope,
                tree,
                (name, text),
                Origin::Flag,
                &format!("--var {name}"),
            );
        }
    }
}

/// Overrides a variable with a value from a flag or the environment. Reports an unknown variable or
/// a value of the wrong type.
fn override_variable(
    vars: &mut Variables,
    scope: usize,
    tree: &Table,
    (name, text): (&str, &str),
    origin: Origin,
    from: &str,
) {
    if !vars.is_declared(scope, name) {
        let names = vars.names(scope);
        let severity = if origin == Origin::Flag { Severity::Error } else { Severity::Warning };
        let hint = nearest(name, names.iter().map(String::as_str).chain(["host"]));
        let hint = hint.map(|name| format!("did you mean `{name}`?"));
        vars.report
            .without_span(severity, format!("{from}: the tree has no variable `{name}`"))
            .maybe_hint(hint);
        return;
    }

    let declared = tree.get("vars").and_then(Value::table).and_then(|vars| vars.get(name));
    let like = match declared.map(|value| &default_value(value).data) {
        Some(Data::Integer(_)) => Datum::Integer(0),
        Some(Data::Boolean(_)) => Datum::Boolean(false),
        Some(Data::List(_)) => Datum::List(Vec::new()),
        _ => Datum::Text(String::new()),
    };
    match like.parse_same_type(text) {
        Some(datum) => vars.set(scope, name, Variable { datum, origin }),
        None => {
            let what = if let Datum::Integer(_) = like { "an integer" } else { "true or false" };
            vars.report.without_span(
                Severity::Error,
                format!("{from}: `{name}` is {what}, not \"{text}\""),
            );
        }
    }
}

/// Returns whether a string, or a list of them, refers to no variable.
fn is_literal(value: &Value) -> bool {
    match value.list() {
        Some(items) => items.iter().all(is_literal),
        None => value.text().is_none_or(|text| !text.contains("${")),
    }
}

fn root_variables(vars: &mut Variables, scope: usize) -> Vec<Known> {
    let literal: HashSet<String> = vars
        .names(scope)
        .into_iter()
        .filter(|name| vars.unevaluated(scope, name).is_some_and(is_literal))
        .collect();
    let mut known = Vec::new();
    for (name, variable) in vars.evaluate_scope(scope) {
        let origin = match variable.origin {
            Origin::File(span) => {
                let place = vars.report.sources.place(span);
                format!("{}:{}", place.file, place.line)
            }
            Origin::Flag => "--var".to_owned(),
            Origin::Environment => format!("WOODWARD_VAR_{}", name.to_uppercase()),
        };
        let value = format!("{:#}", variable.datum);
        let in_file = matches!(variable.origin, Origin::File(_));
        let is_list = matches!(variable.datum, Datum::List(_));
        let literal = literal.contains(&name);
        known.push(Known { name, value, literal, is_list, origin, in_file });
    }
    known
}

/// Returns the ID of the root, and makes it available as `${tree}`.
fn read_root_id(reader: &mut Reader, tree: &Table) -> String {
    let id = match tree.get("id") {
        Some(value) => value
            .text()
            .and_then(|text| reader.vars.expand_to_string(value.span, text, &Context::default())),
        None => {
            reader
                .report()
                .error(tree.span, "the tree has no `id`")
                .hint("add id = \"...\" as the first line");
            None
        }
    };
    let id = id.unwrap_or_else(|| "tree".to_owned());
    reader.vars.tree = Some(id.clone());
    id
}

/// Plans the root and everything below it. Also returns its failover settings and `before_apply`
/// commands.
fn plan_root(
    reader: &mut Reader,
    tree: &Table,
    id: String,
    options: &Options,
) -> Option<(spec::Tree, Option<failover::Failover>, Vec<Vec<String>>)> {
    let context = Context { items: &[], id_and_path: Some((&id, &id)), mode: Mode::Replace };
    let settings = syntax::decode::table(
        &mut reader.vars,
        tree,
        Section { keys: keys::AT_ROOT, name: &id, parent_keys: None },
        &context,
    );
    let otp = settings.keyword("semantics") == Some("otp");
    reader.record_keys(|| ChildKeys::new(&id, settings.clone(), keys::AT_ROOT, otp));

    let level = Level {
        path: id.clone(),
        items: Vec::new(),
        defaults: Rc::new(Table::empty(tree.span)),
        environments: Rc::default(),
        otp: false,
        escalates: false,
        role: service::failures::Role::of(&settings, options.init),
    };
    reader.check_size(tree, &level);
    let root = reader.supervisor(tree, &settings, &level);

    let outlasts_docker = || {
        let longest_stop = outline::counted_stop(&root, &reader.workers);
        longest_stop.is_none_or(|time| time > std::time::Duration::from_secs(10))
    };
    if options.init
        && !reader.vars.is_converted
        && settings.duration("shutdown").is_none()
        && outlasts_docker()
    {
        let message = format!(
            "{id} has no `shutdown`: an init process that does not stop in time is killed along with all its services"
        );
        reader
            .report()
            .warning(tree.span, message)
            .hint("set shutdown = \"8s\" (docker waits 10 s, kubernetes 30 s)");
    }

    checks::advice::before_apply(reader.report(), tree, &settings);

    let mut failover = failover::read(&mut reader.vars, tree, &settings, &id);
    if failover.is_some() {
        service::contained::reject_docker_in_failover(reader, tree);
        failover::warn_about_lasting_steps(&mut reader.vars.report, tree, &reader.workers);
        let failsafe = failover::is_failsafe(&settings);
        for worker in &mut reader.workers {
            worker.failsafe = failsafe;
        }
    }

    if let Some(failover) = &mut failover {
        failover::protect_disks(failover, &reader.workers);
    }
    let has_mounts = reader.workers.iter().any(|worker| worker.mount.is_some());
    for worker in &mut reader.workers {
        worker.tree_has_mounts = has_mounts;
    }
    reader.mount_keys.check(&mut reader.vars.report, &root, &reader.workers, failover.as_ref());
    reader.vars.admission.undeclared_disks = checks::undeclared_disks::find(
        &reader.vars.report,
        &reader.mount_keys,
        &reader.workers,
        failover.is_some(),
        options.init,
    );

    let seed = jitter_seed(&[&id, &options.host]);
    let tree = spec::Tree { id: id.into(), root, shutdown: settings.duration("shutdown"), seed };
    Some((tree, failover, settings.commands("before_apply")))
}

/// Returns an FNV-1a hash as the seed for jitter, so that jitter differs between trees and hosts
/// but not between starts.
fn jitter_seed(parts: &[&str]) -> u64 {
    fnv1a(parts.iter().flat_map(|part| part.bytes().chain([0])))
}

#[cfg(test)]
mod tests;
