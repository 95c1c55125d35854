//! Variables that list their allowed values:
//! `mode = { default = "day", allowed = ["day", "night"] }`.
//!
//! Only the final value of a variable is checked, so the same rule applies to the file, its layers,
//! an including file, the environment and `--var`.

use std::collections::HashSet;

use super::{Datum, Origin, Variable, Variables};
use crate::tree::syntax::value::{Data, Table, TableEntry, Value};
use crate::util::diagnostic::Severity;
use crate::util::values::nearest;

/// Returns the value that an entry of `[vars]` gives its variable, whether or not it lists allowed
/// values.
pub(crate) fn default_value(written: &Value) -> &Value {
    written.table().and_then(|table| table.get("default")).unwrap_or(written)
}

/// Prepares the `[vars]` of a layer and of its base for merging. Where only one of the two lists a
/// variable's allowed values, the plain value in the other becomes a `default`, so that neither
/// replaces the other.
pub(crate) fn align_declarations(one: &mut Table, other: &mut Table) {
    let positions = other.positions();
    for entry in &mut one.entries {
        let Some(twin) = positions.get(&entry.key).map(|at| &mut other.entries[*at]) else {
            continue;
        };
        let plain = match (entry.value.table(), twin.value.table()) {
            (Some(_), None) => twin,
            (None, Some(_)) => entry,
            _ => continue,
        };
        let mut table = Table::empty(plain.value.span);
        table.entries.push(TableEntry { key: "default".to_owned(), ..plain.clone() });
        plain.value.data = Data::Table(table);
    }
}

impl Variables {
    /// Checks the table that declares a variable. Returns its allowed values, or `None` after
    /// reporting an error.
    pub(super) fn read_allowed(&mut self, name: &str, table: &Table) -> Option<Vec<Datum>> {
        const KEYS: [&str; 2] = ["default", "allowed"];
        if let Some(entry) = table.entries.iter().find(|entry| !KEYS.contains(&&*entry.key)) {
            let hint =
                nearest(&entry.key, KEYS.into_iter()).map(|key| format!("did you mean `{key}`?"));
            let message = format!("unknown key `{}` in the variable `{name}`", entry.key);
            self.report.error(entry.key_span, message).maybe_hint(hint).allowed(KEYS.join(", "));
            return None;
        }
        let (Some(_), Some(allowed)) = (table.get("default"), table.get("allowed")) else {
            self.report
                .error(
                    table.span,
                    format!("the variable `{name}` needs both `default` and `allowed`"),
                )
                .hint("add the missing key, or give the variable a plain value");
            return None;
        };
        let literal = |value: &Value| match &value.data {
            Data::Text(text) if !text.contains("${") => Some(Datum::Text(text.clone())),
            Data::Integer(number) => Some(Datum::Integer(*number)),
            _ => None,
        };
        let list = allowed.list().filter(|list| !list.is_empty());
        let values = list.and_then(|list| list.iter().map(literal).collect());
        if values.is_none() {
            let message =
                "`allowed` expects a list of at least one string or integer, without variables";
            self.report.error(allowed.span, message);
        }
        values
    }

    /// Returns whether a variable has an allowed value, and reports it if not. Each element of a
    /// list must be allowed.
    pub(super) fn check_allowed(&mut self, scope: usize, name: &str, variable: &Variable) -> bool {
        let Some(allowed) = self.allowed.get(&(scope, name.to_owned())) else { return true };
        let texts: Vec<String> = allowed.iter().map(Datum::to_string).collect();
        let known: HashSet<&str> = texts.iter().map(String::as_str).collect();
        let Some(wrong) = variable
            .datum
            .clone()
            .elements()
            .into_iter()
            .find(|text| !known.contains(text.as_str()))
        else {
            return true;
        };
        let list: Vec<String> = allowed.iter().map(|datum| format!("{datum:#}")).collect();
        let message = format!(
            "`{name}` cannot be {}: it allows only {}",
            super::quoted(&wrong),
            list.join(", ")
        );
        // A nearby number is not a likely correction.
        let words = texts.iter().map(String::as_str).filter(|text| text.parse::<i64>().is_err());
        let hint = words
            .clone()
            .find(|word| word.eq_ignore_ascii_case(&wrong))
            .or_else(|| nearest(&wrong, words));
        let error = match variable.origin {
            Origin::File(span) => self.report.error(span, message),
            Origin::Flag => {
                self.report.without_span(Severity::Error, format!("--var {name}: {message}"))
            }
            Origin::Environment => self.report.without_span(
                Severity::Error,
                format!("WOODWARD_VAR_{}: {message}", name.to_uppercase()),
            ),
        };
        error.maybe_hint(hint.map(|word| format!("did you mean \"{word}\"?")));
        false
    }
}
