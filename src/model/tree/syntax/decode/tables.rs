//! Decodes the tables inside a section, and checks the rules that relate the keys of one table.

use super::{Decoder, Section, table};
use crate::tree::checks::shorthand;
use crate::tree::expansion::variables::{Mode, Variables, quoted};
use crate::tree::keys::{self, Keys, Role};
use crate::tree::service::{health, http_options, sockets};
use crate::tree::syntax::decoded::{DecodedTable, TypedValue};
use crate::tree::syntax::value::{Data, Table, Value};

impl Decoder<'_, '_> {
    pub(super) fn environment(&mut self, at: Section<'_>) -> Option<TypedValue> {
        let Some(table) = self.value.table() else {
            let hint = self.shorthand_hint();
            return self.wrong_type("a table of names and strings", &hint);
        };
        report_misplaced_keys(self.vars, table, at.keys);

        let mut pairs = Vec::new();
        for entry in &table.entries {
            if self.key.name == "credentials"
                && !crate::plan::credentials::is_valid_name(&entry.key)
            {
                let message = format!("{} cannot be the name of a credential", quoted(&entry.key));
                self.vars
                    .report
                    .error(entry.key_span, message)
                    .hint("use letters, digits and the characters _ . @ -");
                continue;
            }
            if entry.key.is_empty() || entry.key.contains(['=', '\0']) {
                self.vars.report.error(
                    entry.key_span,
                    format!("{} cannot be the name of a variable", quoted(&entry.key)),
                );
                continue;
            }

            let value = match &entry.value.data {
                Data::Text(text) => {
                    self.vars.expand_to_string(entry.value.span, text, self.context)
                }
                _ => {
                    let written = self.vars.report.sources.text(entry.value.span);
                    let hint = matches!(
                        entry.value.data,
                        Data::Integer(_) | Data::Boolean(_) | Data::Float(_)
                    )
                    .then(|| format!("write \"{written}\""));
                    let message = format!(
                        "`{}` expects a string, not {}",
                        entry.key,
                        entry.value.type_name()
                    );
                    self.vars.report.error(entry.value.span, message).maybe_hint(hint);
                    None
                }
            };
            if let Some(value) = value {
                pairs.push((entry.key.clone(), value));
            }
        }

        Some(TypedValue::Pairs(pairs))
    }

    fn shorthand_hint(&self) -> String {
        shorthand::suggest_table(self.key.name, self.value)
            .map(|table| format!("write {table}"))
            .unwrap_or_default()
    }

    pub(super) fn tables(&mut self, keys: Keys, at: Section<'_>) -> Option<TypedValue> {
        let is_of_tables =
            |list: &&[Value]| list.is_empty() || list.iter().any(|one| one.table().is_some());
        let Some(list) = self.value.list().filter(is_of_tables) else {
            let one = self.value.table().map(|_| self.vars.report.sources.text(self.value.span));
            let hint =
                one.filter(|text| text.starts_with('{')).map(|text| format!("write [{text}]"));
            let hint = hint.unwrap_or_else(|| self.shorthand_hint());
            return self.wrong_type("a list of tables", &hint);
        };
        let tables: Vec<_> = list.iter().map(|element| self.table(element, keys, at)).collect();
        tables.into_iter().collect::<Option<Vec<_>>>().map(TypedValue::Tables)
    }

    pub(super) fn table(
        &mut self,
        value: &Value,
        keys: Keys,
        at: Section<'_>,
    ) -> Option<DecodedTable> {
        let Some(written) = value.table() else {
            let message = format!("`{}` expects a table, not {}", self.key.name, value.type_name());
            let meant = shorthand::suggest_table(self.key.name, value);
            // An element of a list is already inside brackets.
            let meant = meant.map(|table| table.trim_matches(['[', ']']).to_owned());
            self.vars
                .report
                .error(value.span, message)
                .maybe_hint(meant.map(|table| format!("write {table}")));
            return None;
        };
        let name = format!("{} of {}", self.key.name, at.name);
        let inner = Section { keys, name: &name, parent_keys: Some(at.keys) };
        let settings = table(self.vars, written, inner, self.context);
        self.check_key_combinations(written, &settings);
        Some(settings)
    }

    /// Checks the rules that relate the keys of one table.
    fn check_key_combinations(&mut self, written: &Table, settings: &DecodedTable) {
        let whole = self.context.mode != Mode::Literal;
        if matches!(self.key.name, "ready" | "health" | "busy") {
            let mut probes = written.entries.iter().filter(|entry| keys::is_probe(&entry.key));
            if let (Some(first), Some(second)) = (probes.next(), probes.next()) {
                let message = format!(
                    "`{}` takes one probe, and `{}` is already set",
                    self.key.name, first.key
                );
                self.vars.report.error(second.key_span, message);
            }
            if whole {
                http_options::check(self.vars, settings);
                for entry in &written.entries {
                    if let Role::OptionOf(probe) = keys::role(&entry.key)
                        && !written.has(probe)
                    {
                        let message = format!("`{}` has no effect without `{probe}`", entry.key);
                        self.vars.report.error(entry.key_span, message);
                    }
                }
            }
        }
        match self.key.name {
            "health" => health::check_health_table(self.vars, written, settings, whole),
            "reload" if whole => health::check_reload_table(self.vars, self.value, written),
            "listen" if whole => sockets::shape(&mut self.vars.report, written),
            _ => {}
        }

        let needed = match self.key.name {
            "output" | "stderr" => Some("file"),
            "log_rate_limit" => Some("lines"),
            _ => None,
        };
        if let Some(needed) = needed
            && whole
            && !written.has(needed)
        {
            let message = format!("`{}` as a table needs `{needed}`", self.key.name);
            self.vars.report.error(self.value.span, message);
        }
        if needed == Some("file") && settings.text("file").is_some_and(|file| file.is_empty()) {
            let message = format!("`{}` has an empty `file`", self.key.name);
            self.vars.report.error_if_strict(self.value.span, message);
        }
        if let (Some(first), Some(max)) = (settings.duration("first"), settings.duration("max"))
            && first > max
        {
            self.invalid::<()>("has a `first` delay that is longer than its `max`", "");
        }
    }
}

/// Reports keys of the enclosing section that are below this table's header by mistake. TOML itself
/// would accept them.
pub(crate) fn report_misplaced_keys(vars: &mut Variables, table: &Table, around: Keys) {
    let header = vars.report.sources.text(table.span).to_owned();
    if !header.starts_with('[') {
        return;
    }
    for entry in &table.entries {
        if keys::find(around, &entry.key).is_some() {
            vars.report
                .error(
                    entry.key_span,
                    format!(
                        "`{}` is below the header {header}, so TOML assigns it to that table",
                        entry.key
                    ),
                )
                .hint("move the keys of a tree or child above its first table header");
        }
    }
}
