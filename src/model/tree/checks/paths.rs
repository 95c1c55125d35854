//! Warns about paths that do not mean what they appear to.
//!
//! The same rules apply to all keys (see `docs/reference/tree-files.md`):
//!
//! * Files that are read together with the tree are relative to the tree file.
//! * All other paths are relative to the service's `working_directory`.
//! * `~` and `$NAME` are not expanded.

use std::sync::LazyLock;

use crate::plan::WorkerPlan;
use crate::plan::{accounts, command_line};
use crate::tree::expansion::variables::Variables;
use crate::tree::keys::{self, Container, Kind, ServiceKey};
use crate::tree::syntax::decoded::{DecodedTable, TypedValue};
use crate::tree::syntax::value::{Data, Table, Value};
use crate::util::diagnostic::source::Span;

/// The keys that have a path or a program. `contained::advise` checks the paths of the container
/// itself.
static PATH_KEYS: LazyLock<Vec<ServiceKey>> = LazyLock::new(|| {
    let has_path = |kind: Kind| kind.is_command() || matches!(kind, Kind::Path | Kind::PathList);
    keys::of_service()
        .filter(|key| has_path(key.key.kind) && key.meaning.container != Container::Configures)
        .collect()
});

/// Warns about the paths and the environment values of a service.
pub(crate) fn advise(
    vars: &mut Variables,
    own: &Table,
    settings: &DecodedTable,
    plan: &WorkerPlan,
) {
    let floating = plan.working_directory.as_ref().is_none_or(|dir| dir.is_relative());
    for &key in PATH_KEYS.iter() {
        let is_command = key.key.kind.is_command();
        let inside = plan.container.is_some() && key.meaning.container == Container::Inside;
        for (span, path) in paths_in_key(settings, key, is_command) {
            warn_unexpanded(vars, plan, span, &path, is_command);

            let relative = !path.is_empty() && !path.starts_with(['/', '~', '$', '@']);
            let first = plan.working_directory.is_none() || key.key.name == "working_directory";
            // A program without a slash is searched for in `PATH`.
            let is_searched = is_command && !path.contains('/');
            if floating && !inside && relative && first && !is_searched {
                let begins = path.strip_prefix("./").unwrap_or(&path);
                let hint = if begins == "." {
                    "write ${dir}".to_owned()
                } else {
                    format!("write ${{dir}}/{begins}")
                };
                vars.report
                    .warning(
                        span,
                        format!(
                            "{path} is relative to the directory in which `woodward run` is started"
                        ),
                    )
                    .hint(format!("{hint} for a path next to the tree file"));
            }
        }
    }

    let Some(environment) = own.get("environment").and_then(Value::table) else { return };
    for entry in &environment.entries {
        if let Data::Text(text) = &entry.value.data {
            warn_unexpanded(vars, plan, entry.value.span, text, false);
        }
    }
}

/// Returns the paths or programs in a key, each with the position of its value.
fn paths_in_key(settings: &DecodedTable, key: ServiceKey, is_command: bool) -> Vec<(Span, String)> {
    let name = key.key.name;
    let mut all = Vec::new();
    for table in settings.tables_for(key) {
        let Some(span) = table.span(name) else { continue };
        match table.get(name) {
            Some(TypedValue::Text(text)) => all.push((span, text.clone())),
            Some(TypedValue::Strings(words)) if is_command => {
                if let Some(program) = words.first() {
                    all.push((span, program.clone()));
                }
            }
            Some(TypedValue::Strings(paths)) => {
                all.extend(paths.iter().map(|path| (span, path.clone())))
            }
            Some(TypedValue::Commands(commands)) => {
                all.extend(
                    commands
                        .iter()
                        .filter_map(|words| words.first())
                        .map(|word| (span, word.clone())),
                );
            }
            _ => {}
        }
    }
    all
}

/// Warns about a `~` or `$NAME` that will not be expanded.
fn warn_unexpanded(
    vars: &mut Variables,
    plan: &WorkerPlan,
    span: Span,
    text: &str,
    is_command: bool,
) {
    if text == "~" || text.starts_with("~/") {
        let home = home_directory(plan).unwrap_or_else(|| "${env.HOME}".to_owned());
        vars.report
            .warning(
                span,
                format!("{text} is used literally: `~` is not expanded to a home directory"),
            )
            .hint(format!("write {home}{}", &text[1..]));
    }
    // Passwords may contain `$`, so warn only about variables that are actually set.
    let known = command_line::variables(text)
        .find(|name| vars.environment.contains_key(*name))
        .map(str::to_owned);
    if let Some(name) = known
        && !is_command
    {
        vars.report
            .warning(span, format!("${name} is used literally: no shell expands it"))
            .hint(format!("write ${{env.{name}}}"));
    }
}

/// Returns the home directory of the service's `user`.
fn home_directory(plan: &WorkerPlan) -> Option<String> {
    let user = accounts::user_by_name_or_id(plan.identity.user.as_deref()?).ok().flatten()?;
    accounts::login(user.uid).ok().flatten().map(|login| login.home)
}
