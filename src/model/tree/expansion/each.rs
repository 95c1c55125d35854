//! Expands `each`, which turns one child table into one child per item.

use std::collections::BTreeMap;

use super::expand::{Level, relative};
use super::variables::{Context, Datum, Item, Mode, Variables};
use crate::tree::syntax::layers;
use crate::tree::syntax::value::{Data, Table, Value};
use crate::util::diagnostic::source::Span;
use crate::util::input::limits::CHILDREN;
use crate::util::values::encoding;

/// The values of one item: `${x}`, and the fields `${x.field}`.
type Row = (Option<Datum>, BTreeMap<String, Datum>);

/// Returns one list for each item of `each`. Each list has the items of the enclosing `each` keys,
/// followed by that item.
pub(crate) fn items(
    vars: &mut Variables,
    each: &Value,
    table: &Table,
    level: &Level,
) -> Vec<Vec<Item>> {
    let Some(entry) =
        each.table().filter(|each| each.entries.len() == 1).map(|each| each.entries[0].clone())
    else {
        let values = vars.report.sources.text(each.span).to_owned();
        let hint = match each.table() {
            Some(_) => {
                "set one variable, as in each.x = [...]; to repeat over several variables, nest supervisors"
                    .to_owned()
            }
            None => format!("write {{ n = {values} }}"),
        };
        vars.report
            .error(each.span, "`each` needs a table with exactly one variable name")
            .hint(hint);
        return Vec::new();
    };

    let scope = vars.report.sources.file(each.span.file).scope;
    let taken = vars.is_declared(scope, &entry.key)
        || level.items.iter().any(|i| i.name == entry.key && i.scope == scope);
    if let Err(message) = check_name(&entry.key) {
        vars.report.error(entry.key_span, message).allowed("a-z, 0-9, _; starting with a letter");
    } else if taken {
        vars.report.error(entry.key_span, format!("the variable `{}` already exists", entry.key));
    }

    if table.text("id").is_some_and(|id| !uses_variable(id, &entry.key)) {
        let span = table.get("id").map_or(each.span, |id| id.span);
        let id = table.text("id").unwrap_or_default();
        vars.report
            .error(
                span,
                format!("`id` must use ${{{}}}, so that each child gets its own id", entry.key),
            )
            .hint(format!("write \"{id}${{{}}}\"", entry.key));
        return Vec::new();
    }

    let rows = item_values(vars, &entry.key, &entry.value, level);
    if let Err(exceeded) = CHILDREN.check(rows.len()) {
        vars.report.exceeded(Some(each.span), exceeded);
        return Vec::new();
    }

    let item = |index, datum, fields| Item { name: entry.key.clone(), scope, datum, fields, index };
    let mut all = Vec::new();
    let enclosing = level.items.iter().map(Item::size).sum();
    for (index, (datum, fields)) in rows.into_iter().enumerate() {
        if !vars.count_expanded(each.span, enclosing) {
            break;
        }
        let mut items = level.items.clone();
        items.push(item(index, datum, fields));
        all.push(items);
    }
    all
}

fn item_values(vars: &mut Variables, name: &str, value: &Value, level: &Level) -> Vec<Row> {
    let context = Context { items: &level.items, id_and_path: None, mode: Mode::Replace };
    let plain = |datum| (Some(datum), BTreeMap::new());
    match &value.data {
        Data::List(list) if list.iter().all(|element| element.table().is_some()) => {
            let tables: Vec<&Table> = list.iter().filter_map(Value::table).collect();
            table_rows(vars, &tables, &context)
        }
        Data::List(list) => {
            let list = vars.expand_list(list, &context).unwrap_or_default();
            list.into_iter().map(|text| plain(Datum::Text(text))).collect()
        }
        Data::Integer(count) => numbered_rows(vars, *count, value.span),
        Data::Text(text) => match vars.expand(value.span, text, &context) {
            Some(Datum::List(list)) => {
                list.into_iter().map(|text| plain(Datum::Text(text))).collect()
            }
            Some(Datum::Text(file)) if file.ends_with(".toml") => {
                read_inventory(vars, name, &file, value.span, &context)
            }
            Some(datum) => match datum.integer() {
                Some(count) => numbered_rows(vars, count, value.span),
                None => report_invalid_items(vars, value.span),
            },
            None => Vec::new(),
        },
        _ => report_invalid_items(vars, value.span),
    }
}

fn report_invalid_items(vars: &mut Variables, span: Span) -> Vec<Row> {
    let allowed = "a list of strings, a list of tables, an integer, \"file.toml\"";
    vars.report.error(span, "`each` cannot repeat over this value").allowed(allowed);
    Vec::new()
}

fn numbered_rows(vars: &mut Variables, count: i64, span: Span) -> Vec<Row> {
    match usize::try_from(count).map(|count| CHILDREN.check(count)) {
        Ok(Ok(())) => {
            return (0..count).map(|n| (Some(Datum::Integer(n)), BTreeMap::new())).collect();
        }
        Ok(Err(exceeded)) => vars.report.exceeded(Some(span), exceeded),
        Err(_) => {
            let allowed = format!("0 to {CHILDREN}");
            vars.report.error(span, format!("`each` cannot repeat {count} times")).allowed(allowed);
        }
    }
    Vec::new()
}

fn table_rows(vars: &mut Variables, tables: &[&Table], context: &Context<'_>) -> Vec<Row> {
    let mut rows = Vec::new();
    for table in tables {
        let mut fields = BTreeMap::new();
        for entry in &table.entries {
            if entry.key == "index" || !is_name(&entry.key) {
                let message = format!("`{}` cannot be the name of a field", entry.key);
                vars.report.error(entry.key_span, message).allowed("a-z, 0-9, _; not `index`");
            }
            if let Some(datum) = vars.evaluate_in(&entry.value, context) {
                fields.insert(entry.key.clone(), datum);
            }
        }
        rows.push((None, fields));
    }
    rows
}

/// Reads the `[[x]]` entries of the file in `each.x = "file.toml"`.
fn read_inventory(
    vars: &mut Variables,
    name: &str,
    file: &str,
    span: Span,
    context: &Context<'_>,
) -> Vec<Row> {
    let source = vars.report.sources.file(span.file);
    let path = relative(&source.dir.join(encoding::to_path(file)));
    let scope = source.scope;
    let Some(table) = layers::read_file(vars, &path, scope, Some(span)) else {
        return Vec::new();
    };
    for entry in table.entries.iter().filter(|entry| entry.key != name) {
        vars.report.error(
            entry.key_span,
            format!(
                "unknown key `{}`: a file for `each` may contain only [[{name}]] entries",
                entry.key
            ),
        );
    }
    if !table.has(name) {
        vars.report.error(span, format!("{file} has no [[{name}]]"));
    }
    let tables: Vec<&Table> = table.tables(name).collect();
    table_rows(vars, &tables, context)
}

/// Checks that a variable name matches `[a-z][a-z0-9_]*` and is not reserved.
pub(crate) fn check_name(name: &str) -> Result<(), String> {
    if ["tree", "host", "dir", "id", "path", "arg", "env"].contains(&name) {
        return Err(format!(
            "`{name}` is a built-in variable, reserved in ${{}}; choose another name"
        ));
    }
    if is_name(name) { Ok(()) } else { Err(format!("`{name}` cannot be the name of a variable")) }
}

/// Returns whether `name` matches `[a-z][a-z0-9_]*`.
fn is_name(name: &str) -> bool {
    let fits = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    name.starts_with(|c: char| c.is_ascii_lowercase()) && name.chars().all(fits)
}

/// Returns whether `id` refers to the variable `name`.
fn uses_variable(id: &str, name: &str) -> bool {
    let word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let Some(first) = id.find("${") else { return false };

    id.match_indices(name).any(|(at, _)| {
        at >= first + 2 && !id[..at].ends_with(word) && !id[at + name.len()..].starts_with(word)
    })
}
