//! Decodes raw TOML values into typed values, according to the tables in [`crate::tree::keys`].
//! Decoding continues after an error.
//!
//! Each table is decoded twice:
//!
//! 1. As it is written, checking only literal values, so that children that are left out are
//!    checked too.
//! 2. Once for each planned child, after inheritance and with its variables substituted.

mod commands;
mod scalars;
mod tables;

pub(crate) use tables::report_misplaced_keys;

use super::decoded::{DecodedEntry, DecodedTable, TypedValue};
use super::value::{Data, Table, TableEntry, Value};
use crate::plan::command_line;
use crate::tree::checks::hints;
use crate::tree::expansion::variables::{Context, Variables};
use crate::tree::keys::{self, Key, Keys, Kind};
use crate::tree::service::addresses;
use crate::tree::service::http_options;
use crate::util::diagnostic::source::Span;
use crate::util::input::limits;
use crate::util::values::quantities;

/// The section of a file that is being decoded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Section<'a> {
    /// The keys that the section allows.
    pub keys: Keys,
    /// The section's name in messages: a path, or a table and a path.
    pub name: &'a str,
    /// The keys of the enclosing section, which users may put here by mistake.
    pub parent_keys: Option<Keys>,
}

/// Decodes a table. Unknown keys and invalid values are reported and omitted.
pub(crate) fn table(
    vars: &mut Variables,
    table: &Table,
    at: Section<'_>,
    context: &Context<'_>,
) -> DecodedTable {
    entries(vars, table.span, table.entries.iter(), at, context)
}

/// Like [`table`], for entries that come from several tables. `table` is the position of the
/// innermost one.
pub(crate) fn entries<'t>(
    vars: &mut Variables,
    table: Span,
    entries: impl ExactSizeIterator<Item = &'t TableEntry>,
    at: Section<'_>,
    context: &Context<'_>,
) -> DecodedTable {
    let mut settings = DecodedTable { entries: Vec::with_capacity(entries.len()) };
    for entry in entries {
        if vars.report.is_stopped() {
            break;
        }

        let Some(key) = keys::find(at.keys, &entry.key) else {
            if vars.report.would_keep(entry.key_span, &unknown_key(&entry.key)) {
                report_unknown_key(vars, table, &entry.key, entry.key_span, at);
            }
            continue;
        };
        if let Some(typed) = value(vars, key, &entry.value, at, context) {
            settings.entries.push(DecodedEntry { key: key.name, typed, span: entry.value.span });
        }
    }
    settings
}

fn unknown_key(written: &str) -> String {
    format!("unknown key `{written}`")
}

fn report_unknown_key(
    vars: &mut Variables,
    table: Span,
    written: &str,
    span: Span,
    at: Section<'_>,
) {
    let header = vars.report.sources.text(table).starts_with('[');
    let outside = header && at.parent_keys.is_some_and(|keys| keys::find(keys, written).is_some());
    let never = at.name.starts_with("[defaults]")
        && [keys::SUPERVISOR, keys::WORKER, keys::CHILD]
            .iter()
            .any(|group| group.iter().any(|key| key.name == written));

    let hint = if outside {
        Some(format!(
            "TOML assigns this key to the table {}: move it above that header",
            vars.report.sources.text(table)
        ))
    } else if never {
        Some("this key is never inherited; set it on the child or supervisor itself".to_owned())
    } else {
        let needless = hints::why_unnecessary(written).map(|why| format!("leave it out: {why}"));
        let meant = || {
            hints::suggest_key(written, keys::names(at.keys))
                .map(|name| format!("did you mean `{name}`?"))
        };
        let form = || hints::describe_foreign_key(written, keys::names(at.keys)).map(str::to_owned);
        needless.or_else(form).or_else(meant)
    };

    // Listing the allowed keys helps for a small table such as `ready`, but those of a child would
    // fill a page.
    let names: Vec<&str> = keys::names(at.keys).collect();
    let allowed = (hint.is_none() && names.len() <= 16).then(|| names.join(", "));
    let error = vars.report.error(span, unknown_key(written));
    error.maybe_hint(hint).within(at.name);
    if let Some(names) = allowed {
        error.allowed(names);
    }
}

/// Decodes one value. Returns `None` if the value is invalid and has been reported, is skipped in
/// this mode, or is read by another module.
pub(crate) fn value(
    vars: &mut Variables,
    key: &Key,
    value: &Value,
    at: Section<'_>,
    context: &Context<'_>,
) -> Option<TypedValue> {
    let mut decoder = Decoder { vars, key, value, context };

    match key.kind {
        Kind::Children
        | Kind::Defaults
        | Kind::Template
        | Kind::Each
        | Kind::Only
        | Kind::Vars
        | Kind::VarValues => None,
        Kind::Table(_) if matches!(value.data, Data::Boolean(false)) => Some(TypedValue::Off),
        Kind::Table(keys) => decoder.table(value, keys, at).map(TypedValue::Table),
        Kind::Tables(_) if matches!(value.data, Data::Boolean(false)) => Some(TypedValue::Off),
        Kind::Tables(keys) => decoder.tables(keys, at),
        Kind::TableOrTables(_) if matches!(value.data, Data::Boolean(false)) => {
            Some(TypedValue::Off)
        }
        Kind::TableOrTables(keys) if value.list().is_some() => decoder.tables(keys, at),
        Kind::TableOrTables(keys) => {
            decoder.table(value, keys, at).map(|one| TypedValue::Tables(vec![one]))
        }
        Kind::TextOrTable(_) if matches!(value.data, Data::Boolean(false)) => Some(TypedValue::Off),
        Kind::TextOrTable(keys) if value.text().is_some() => {
            let typed = TypedValue::Strings(vec![decoder.text()?]);
            let entry = DecodedEntry { key: keys::names(keys).next()?, typed, span: value.span };
            Some(TypedValue::Table(DecodedTable { entries: vec![entry] }))
        }
        Kind::TextOrTable(keys) => decoder.table(value, keys, at).map(TypedValue::Table),
        Kind::ChoiceOrTable(_, keys) if value.table().is_some() => {
            decoder.table(value, keys, at).map(TypedValue::Table)
        }
        Kind::ChoiceOrTable(words, _) | Kind::Choice(words) => decoder.choice(words),
        Kind::Environment if key.name == "headers" => {
            http_options::decode_headers(decoder.vars, value, context)
        }
        Kind::Environment => decoder.environment(at),
        Kind::Id => decoder.id(),
        Kind::Text | Kind::Path => decoder.text().map(TypedValue::Text),
        Kind::TcpAddress => decoder.address(addresses::tcp, addresses::TCP),
        Kind::HttpAddress => decoder.address(addresses::http, addresses::HTTP),
        Kind::Corbaloc => decoder.address(addresses::corbaloc, addresses::CORBALOC),
        Kind::Boolean => decoder.boolean().map(TypedValue::Boolean),
        Kind::OnlyTrue => {
            if decoder.boolean()? {
                Some(TypedValue::Boolean(true))
            } else {
                decoder.invalid("can only be true", "leave it out")
            }
        }
        Kind::Integer(least, most) => decoder.integer(least, most),
        Kind::Number(least, most) => decoder.number(least, most),
        Kind::Duration | Kind::Seconds | Kind::DurationOrInfinity | Kind::Shutdown => {
            decoder.duration()
        }
        Kind::Size => {
            decoder.parse_with(quantities::size, "a size such as \"10M\"").map(TypedValue::Size)
        }
        Kind::SizeOrInfinity | Kind::CountOrInfinity if value.text() == Some("infinity") => {
            Some(TypedValue::Infinity)
        }
        Kind::SizeOrInfinity => decoder
            .parse_with(quantities::size, "a size such as \"10M\", or \"infinity\"")
            .map(TypedValue::Size),
        Kind::CountOrInfinity => decoder.integer(1, 4 << 20),
        Kind::Percent => decoder
            .parse_with(quantities::percent, "a percentage such as \"50%\" or \"150%\"")
            .map(TypedValue::Percent),
        Kind::Share => decoder
            .parse_with(quantities::share, "a percentage from \"0%\" to \"100%\"")
            .map(TypedValue::Share),
        Kind::Octal => decoder.octal(),
        Kind::Cpus => decoder.cpus(),
        Kind::Signal => decoder.signal(),
        Kind::Statuses => decoder.statuses(),
        Kind::Account => decoder.account(),
        Kind::Rlimit => decoder.rlimit(),
        Kind::Strings => decoder.strings(false),
        Kind::PathList => decoder.paths(false),
        Kind::Paths => decoder.paths(true),
        Kind::Command => decoder.command(value).map(TypedValue::Strings),
        Kind::Commands => decoder.commands(),
        Kind::BooleanOrNames => match &value.data {
            Data::List(_) => decoder.strings(false),
            _ => decoder.boolean().map(TypedValue::Boolean),
        },
    }
}

struct Decoder<'d, 'c> {
    vars: &'d mut Variables,
    key: &'d Key,
    value: &'d Value,
    context: &'d Context<'c>,
}

impl Decoder<'_, '_> {
    /// Reports an invalid value and returns `None`.
    fn invalid<T>(&mut self, message: &str, hint: &str) -> Option<T> {
        let message = format!("`{}` {message}", self.key.name);
        let diagnostic = self.vars.report.error(self.value.span, message);
        if !hint.is_empty() {
            diagnostic.hint(hint);
        }
        None
    }

    /// Reports a value of the wrong type and returns `None`.
    fn wrong_type<T>(&mut self, what: &str, hint: &str) -> Option<T> {
        let message = format!("expects {what}, not {}", self.value.type_name());
        self.invalid(&message, hint)
    }

    /// Decodes a list of paths. With `one`, a single path needs no brackets.
    fn paths(&mut self, one: bool) -> Option<TypedValue> {
        let paths = self.strings(one)?;
        if let TypedValue::Strings(paths) = &paths
            && let Err(exceeded) = limits::LISTED_PATHS.check(paths.len())
        {
            self.vars.report.exceeded(Some(self.value.span), exceeded);
            return None;
        }
        Some(paths)
    }

    fn text(&mut self) -> Option<String> {
        match &self.value.data {
            Data::Text(text) => self.vars.expand_to_string(self.value.span, text, self.context),
            Data::Integer(number) => self.wrong_type("a string", &format!("write \"{number}\"")),
            _ => self.wrong_type("a string", ""),
        }
    }
}

/// Checks that a string is a valid ID.
pub(crate) fn check_id(id: &str) -> Result<(), String> {
    let fits = |c: char| c.is_ascii_alphanumeric() || "_.:@-".contains(c);
    match id.chars().find(|c| !fits(*c)) {
        None if id.is_empty() => Err("`id` is empty".to_owned()),
        None => Ok(()),
        Some(c) => Err(format!("`id` cannot contain {c:?}")),
    }
}

/// Returns whether `text` consists of exactly one `${...}`.
pub(crate) fn is_one_variable(text: &str) -> bool {
    text.starts_with("${") && command_line::end_of_variable(text, 0) == Some(text.len())
}
