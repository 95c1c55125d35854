//! Reads a tree file with its layers (`NAME.d/*.toml`), and merges tables.
//!
//! Layers, `include` and inheritance all use the same rules:
//!
//! * Tables are merged key by key.
//! * Children are matched by ID.
//! * A probe replaces any probe in the base table.
//! * Every other value replaces the base value.

use std::borrow::Cow;
use std::collections::HashMap;
use std::path::Path;

use super::foreign::{self, Converted, Foreign};
use super::oversized;
use super::value::{self, Data, Table, TableEntry, Value};
use crate::plan::supervisord::{Conversion, RemovedGroups};
use crate::tree::expansion::variables::{Variables, align_declarations};
use crate::tree::keys::{self, Role};
use crate::util::diagnostic::Severity;
use crate::util::diagnostic::source::{self, FileId, Source, Span};
use crate::util::input;
use crate::util::values::encoding;

/// Reads and parses one file. If it cannot be read, the error is reported at `named`, the position
/// that refers to the file.
pub(crate) fn read_file(
    vars: &mut Variables,
    path: &Path,
    scope: usize,
    named: Option<Span>,
) -> Option<Table> {
    let file = read_source(vars, path, scope, named)?;
    Some(value::parse(&mut vars.report, file))
}

/// Like [`read_file`], but leaves the text unparsed.
fn read_source(
    vars: &mut Variables,
    path: &Path,
    scope: usize,
    named: Option<Span>,
) -> Option<FileId> {
    let wrong = |vars: &mut Variables, why: String| {
        let message = format!("cannot read {}: {why}", path.display());
        let error = match named {
            Some(span) => vars.report.error(span, message),
            None => vars.report.without_span(Severity::Error, message),
        };
        error.maybe_hint(crate::tree::hint_to_discard_overrides(path));
    };

    let moved = vars.relocation.as_ref().map(|moved| moved.origin(path));
    let path = moved.as_deref().unwrap_or(path);
    vars.admission.add_path(path);
    let bytes = match vars.read(path) {
        Ok(bytes) => bytes,
        Err(error) => {
            wrong(vars, describe_io_error(&error));
            return None;
        }
    };

    let mut text = match encoding::decode(&vars.files.with_implied_mark(&bytes)) {
        Ok(text) => text,
        Err(why) => {
            wrong(vars, why);
            return None;
        }
    };
    if let Err(exceeded) = input::check_toml(&text) {
        wrong(vars, exceeded.to_string());
        return None;
    }
    if !text.contains('\n') {
        // Old Mac files end their lines with a carriage return.
        text = text.replace('\r', "\n");
    }

    let mut name = path.display().to_string();
    let mut origins = Vec::new();
    if let Some(foreign) = Foreign::of(path, &text) {
        Converted { text, origins, .. } = convert(vars, path, foreign, named.is_none())?;
        // The lines of diagnostics are not those of the file.
        name += " (converted)";
    }
    if let Some(conversion) = Conversion::of(&text) {
        vars.is_converted = true;
        vars.programs.extend(conversion.programs);
        vars.removed_groups = conversion.removed;
    }

    let dir = source::directory(path);
    let file = vars.report.sources.add(Source { name, dir, text, scope });
    if !origins.is_empty() {
        vars.report.origins = Some((file, origins));
    }
    Some(file)
}

/// Parses a tree file or a layer, unless it is plainly over a limit. See [`oversized::find`] for
/// `is_whole`.
fn parse_tree(vars: &mut Variables, file: FileId, is_whole: bool) -> Option<Table> {
    if let Some(excess) = oversized::find(&vars.report.sources.file(file).text, is_whole) {
        let span = value::span(file, &excess.range);
        if let Some(error) = excess.error {
            vars.report.error(span, error);
        }
        vars.report.exceeded(Some(span), excess.exceeded);
        return None;
    }
    Some(value::parse(&mut vars.report, file))
}

/// Returns the tree that the file of another tool stands for, or reports why there is none.
fn convert(
    vars: &mut Variables,
    path: &Path,
    foreign: Foreign,
    is_root: bool,
) -> Option<Converted> {
    let request = foreign::Request {
        format: foreign.format,
        path,
        environment: &vars.environment,
        host: &vars.host,
        vars: &vars.flags,
    };

    let is_possible = is_root && vars.files.is_disk() && vars.relocation.is_none();
    let result = if is_possible { foreign::convert(&request) } else { None };
    match result {
        Some(Ok(converted)) => {
            for warning in &converted.warnings {
                vars.report.without_span(Severity::Warning, warning);
            }
            vars.files.record_converted(path, &converted.text);
            vars.is_converted = true;
            return Some(converted);
        }
        Some(Err(errors)) => {
            for error in errors {
                vars.report.without_span(Severity::Error, error);
            }
        }
        None => {
            let message =
                format!("cannot read {}: it is {}, not a tree file", path.display(), foreign.what);
            let hint = format!("convert it with: {}", foreign.import_command(path));
            vars.report.without_span(Severity::Error, message).hint(hint);
        }
    }
    None
}

/// Reads a tree file with its layers. At the root, it follows a pointer file.
pub(crate) fn read_tree(
    vars: &mut Variables,
    path: &Path,
    scope: usize,
    named: Option<Span>,
) -> Option<Table> {
    let file = read_source(vars, path, scope, named)?;
    let mut layers = vars.files.layers(path);
    let mut tree = parse_tree(vars, file, named.is_none() && layers.is_empty())?;
    let mut layer_directory = path.with_extension("d");

    if let (Some(include), [entry], None) = (tree.text("include"), &tree.entries[..], named) {
        let target = super::head::target_of(path, include);
        let span = entry.value.span;
        for layer in layers {
            let message =
                format!("{} is ignored, because this file only points to another", layer.display());
            vars.report
                .warning(span, message)
                .hint(format!("move it to {}", target.with_extension("d").display()));
        }
        let file = read_source(vars, &target, scope, Some(span))?;
        layers = vars.files.layers(&target);
        tree = parse_tree(vars, file, layers.is_empty())?;
        layer_directory = target.with_extension("d");
    }
    vars.admission.add_path(&layer_directory);

    for layer in layers {
        if vars.report.is_stopped() {
            break;
        }
        if let Some(file) = read_source(vars, &layer, scope, None)
            && let Some(mut layer) = parse_tree(vars, file, false)
        {
            drop_removed_groups(&mut layer, &tree, &vars.removed_groups);
            merge(&mut tree, layer);
        }
    }
    Some(tree)
}

/// Drops the parts of a layer that concern groups which `supervisorctl` has removed from `base`.
/// They would otherwise become new children.
fn drop_removed_groups(layer: &mut Table, base: &Table, removed: &RemovedGroups) {
    layer.retain_tables("child", |priority| {
        let Some((id, groups)) = priority.text("id").and_then(|id| removed.get_key_value(id))
        else {
            return true;
        };
        priority
            .retain_tables("child", |group| group.text("id").is_none_or(|id| !groups.contains(id)));

        let mut in_base = base.tables("child").chain(&base.overlays);
        priority.tables("child").next().is_some()
            || in_base.any(|child| child.text("id") == Some(id))
    });
}

/// Merges `over` into `base`. The values of `over` take precedence.
pub(crate) fn merge(base: &mut Table, over: Table) {
    let mut children = over.overlays;
    // A search is faster than an index for the few keys of most tables.
    let positions = (over.entries.len() > 32).then(|| base.positions());

    for entry in over.entries {
        if entry.key == "child" {
            let all = if let Data::List(all) = entry.value.data { all } else { Vec::new() };
            children.extend(all.into_iter().filter_map(|child| match child.data {
                Data::Table(child) => Some(child),
                _ => None,
            }));
            continue;
        }
        let position = match &positions {
            Some(positions) => positions.get(&entry.key).copied(),
            None => base.entries.iter().position(|below| below.key == entry.key),
        };
        match position {
            Some(at) => merge_entry(&mut base.entries[at], entry),
            None => base.entries.push(entry),
        }
    }
    if !children.is_empty() {
        merge_children(base, children);
    }
}

/// Returns the entries of a service after its own table has been merged into the `defaults`. Only
/// the keys that both have are copied.
pub(crate) fn inherit<'t>(
    defaults: impl Iterator<Item = &'t TableEntry>,
    own: &'t Table,
) -> Vec<Cow<'t, TableEntry>> {
    let mut entries: Vec<_> = defaults.map(Cow::Borrowed).collect();
    let inherited = entries.len();
    for entry in own.entries.iter().filter(|entry| entry.key != "child") {
        match entries[..inherited].iter_mut().find(|below| below.key == entry.key) {
            Some(below) => merge_entry(below.to_mut(), entry.clone()),
            None => entries.push(Cow::Borrowed(entry)),
        }
    }
    entries
}

/// Merges two entries that have the same key.
fn merge_entry(below: &mut TableEntry, entry: TableEntry) {
    match (&mut below.value, entry.value) {
        (Value { data: Data::Table(below), .. }, Value { data: Data::Table(mut over), .. }) => {
            match entry.key.as_str() {
                "ready" | "health" | "busy" => replace_probe(below, &over),
                "reload" => replace_alternative(below, &over, ["signal", "command"]),
                "container" => replace_alternative(below, &over, ["image", "rootfs"]),
                "vars" => align_declarations(below, &mut over),
                _ => {}
            }
            merge(below, over);
        }
        (value, over) => {
            *value = over;
            below.key_span = entry.key_span;
        }
    }
}

/// Merges each child in `over` into the base child with the same ID, or adds it as an overlay. If
/// several match, the first one in the file is preferred to one from an earlier layer.
fn merge_children(base: &mut Table, over: Vec<Table>) {
    let entry = base.entries.iter_mut().find(|entry| entry.key == "child");
    let list = entry.and_then(|entry| match &mut entry.value.data {
        Data::List(children) => Some(children),
        _ => None,
    });
    let in_file = list.into_iter().flatten().filter_map(|child| match &mut child.data {
        Data::Table(table) => Some(table),
        _ => None,
    });
    let mut below: Vec<&mut Table> = in_file.chain(&mut base.overlays).collect();

    let mut places: HashMap<String, usize> = HashMap::new();
    for (at, table) in below.iter().enumerate() {
        if let Some(id) = table.text("id") {
            places.entry(id.to_owned()).or_insert(at);
        }
    }

    let mut new: Vec<Table> = Vec::new();
    for table in over {
        let id = table.text("id").map(str::to_owned);
        match id.as_ref().and_then(|id| places.get(id)) {
            Some(&at) if at < below.len() => merge(below[at], table),
            Some(&at) => merge(&mut new[at - below.len()], table),
            None => {
                if let Some(id) = id {
                    places.insert(id, below.len() + new.len());
                }
                new.push(table);
            }
        }
    }
    base.overlays.extend(new);
}

/// Removes the base table's probe and its related keys if `over` has a probe. `class` and `every`
/// replace each other in the same way.
fn replace_probe(below: &mut Table, over: &Table) {
    replace_alternative(below, over, ["every", "class"]);
    if over.entries.iter().any(|entry| keys::is_probe(&entry.key)) {
        below.entries.retain(|entry| keys::role(&entry.key) == Role::Setting);
    }
}

/// Given two mutually exclusive keys, removes each from `below` if `over` has the other.
fn replace_alternative(below: &mut Table, over: &Table, [one, other]: [&str; 2]) {
    for (stays, goes) in [(one, other), (other, one)] {
        if over.has(stays) {
            below.entries.retain(|entry| entry.key != goes);
        }
    }
}

/// Returns the message of an I/O error without its error number.
pub fn describe_io_error(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::NotFound => "no such file".to_owned(),
        std::io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
        std::io::ErrorKind::IsADirectory => "it is a directory".to_owned(),
        _ => {
            let text = error.to_string();
            text.split_once(" (os error")
                .map_or_else(|| text.clone(), |(text, _)| text.to_lowercase())
        }
    }
}
