//! What `check` says of paths that do not lead where they seem to. One rule holds for all keys (`docs/reference/tree-files.md`):
//! files that are read with the tree are relative to its file, everything else to the service's `working_directory`; `~` and
//! `$NAME` are letters like others.

use super::settings::{Settings, Typed};
use super::value::{Data, Table, Value};
use super::variables::Variables;
use crate::diagnostic::source::Span;
use crate::plan::WorkerPlan;
use crate::plan::accounts;

/// Keys with paths, dotted in a table.
const PATHS: &[&str] = &[
    "working_directory",
    "directories",
    "output.file",
    "ready.unix",
    "ready.file",
    "health.unix",
    "health.file",
    "listen.unix",
];

/// Keys with commands, whose program may be a path.
const COMMANDS: &[&str] = &[
    "command",
    "command_on_restart",
    "before_start",
    "after_ready",
    "after_stop",
    "stop.command",
    "reload.command",
    "ready.exec",
    "health.exec",
];

/// Keys that hold inside of a container, where nothing of this host is beside them.
const INSIDE: &[&str] = &[
    "working_directory",
    "command",
    "command_on_restart",
    "stop.command",
    "reload.command",
    "ready.exec",
    "health.exec",
];

/// Warnings about the paths of a worker, and about the variables it is given.
pub fn advise(vars: &mut Variables, own: &Table, settings: &Settings, plan: &WorkerPlan) {
    let floating = plan.working_directory.as_ref().is_none_or(|dir| dir.is_relative());
    for key in PATHS.iter().chain(COMMANDS) {
        let is_command = COMMANDS.contains(key);
        let inside = plan.container.is_some() && INSIDE.contains(key);
        for (span, path) in texts(settings, key, is_command) {
            literal(vars, plan, span, &path, is_command);
            let relative = !path.is_empty() && !path.starts_with(['/', '~', '$', '@']);
            let first = plan.working_directory.is_none() || *key == "working_directory";
            if floating && !inside && relative && first && (!is_command || path.contains('/')) {
                let begins = path.strip_prefix("./").unwrap_or(&path);
                let hint = if begins == "." {
                    "write ${dir}".to_owned()
                } else {
                    format!("write ${{dir}}/{begins}")
                };
                vars.report
                    .warning(
                        span,
                        format!("{path} is relative to the directory in which `woodward run` is started"),
                    )
                    .hint(format!("{hint} for a path next to the tree file"));
            }
        }
    }
    let entries = own.get("environment").and_then(Value::table).map(|table| &table.entries);
    for entry in entries.into_iter().flatten() {
        if let Data::Text(text) = &entry.value.data {
            literal(vars, plan, entry.value.span, text, false);
        }
    }
}

/// The paths or programs under a key, with the place of the value.
fn texts(settings: &Settings, key: &str, is_command: bool) -> Vec<(Span, String)> {
    let (outer, inner) = key.split_once('.').map_or((key, None), |(outer, inner)| (outer, Some(inner)));
    let tables: Vec<&Settings> = match (inner, settings.get(outer)) {
        (None, _) => vec![settings],
        (Some(_), Some(Typed::Table(table))) => vec![table],
        (Some(_), Some(Typed::Tables(tables))) => tables.iter().collect(),
        (Some(_), _) => Vec::new(),
    };
    let mut all = Vec::new();
    for table in tables {
        let name = inner.unwrap_or(outer);
        let Some(span) = table.span(name) else { continue };
        match table.get(name) {
            Some(Typed::Text(text)) => all.push((span, text.clone())),
            Some(Typed::Strings(words)) if is_command => {
                all.extend(words.first().map(|word| (span, word.clone())))
            }
            Some(Typed::Strings(paths)) => all.extend(paths.iter().map(|path| (span, path.clone()))),
            Some(Typed::Commands(commands)) => {
                all.extend(
                    commands.iter().filter_map(|words| words.first()).map(|word| (span, word.clone())),
                );
            }
            _ => {}
        }
    }
    all
}

/// `~` and `$HOME` are not replaced, whatever they look like.
fn literal(vars: &mut Variables, plan: &WorkerPlan, span: Span, text: &str, is_command: bool) {
    if text == "~" || text.starts_with("~/") {
        let home = home(plan).unwrap_or_else(|| "${env.HOME}".to_owned());
        vars.report
            .warning(span, format!("{text} is used literally: `~` is not expanded to a home directory"))
            .hint(format!("write {home}{}", &text[1..]));
    }
    let names = text.match_indices('$').filter_map(|(at, _)| {
        let rest = &text[at + 1..];
        let end = rest.find(|c: char| !(c.is_ascii_alphanumeric() || c == '_')).unwrap_or(rest.len());
        Some(&rest[..end]).filter(|name| !name.is_empty())
    });
    // Passwords may have a `$` in them; what is set is meant.
    let known = names.into_iter().find(|name| vars.environment.contains_key(*name)).map(str::to_owned);
    if let Some(name) = known.filter(|_| !is_command) {
        vars.report
            .warning(span, format!("${name} is used literally: no shell expands it"))
            .hint(format!("write ${{env.{name}}}"));
    }
}

/// The home directory of the service's own user.
fn home(plan: &WorkerPlan) -> Option<String> {
    let text = plan.identity.user.as_deref()?;
    let number: Option<u32> = text.parse().ok();
    let user = number.map_or_else(|| accounts::user(text), accounts::user_numbered).ok().flatten()?;
    accounts::login(user.uid).ok().flatten().map(|login| login.home)
}
