//! TOML values that keep their source positions and the order of their keys.
//!
//! The `toml` crate parses the text and continues after a syntax error, so all errors are reported.
//! It accepts TOML 1.1. This module rejects inline tables that are not valid TOML 1.0, such as one
//! that spans several lines, so that any other tool can read a tree file.

use std::collections::HashMap;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::tree::keys::ServiceKey;
use crate::util::diagnostic::source::{FileId, Span};
use crate::util::diagnostic::{self, Report};
use crate::util::sort::StableSort;
use crate::util::values::encoding;

/// A TOML value and its position.
#[derive(Clone, Debug)]
pub(crate) struct Value {
    /// The position of the value in its file.
    pub span: Span,
    /// The value itself.
    pub data: Data,
}

/// The contents of a TOML value.
#[derive(Clone, Debug)]
pub(crate) enum Data {
    /// A string, with its variables not yet substituted.
    Text(String),
    /// An integer.
    Integer(i64),
    /// A floating-point number.
    Float(f64),
    /// A boolean.
    Boolean(bool),
    /// A date or time. No key accepts one.
    Date,
    /// A list.
    List(Vec<Value>),
    /// A table.
    Table(Table),
}

/// A table.
#[derive(Clone, Debug)]
pub(crate) struct Table {
    /// The position of the table's header, or of the whole table if it is inline.
    pub span: Span,
    /// The entries, in the order in which they are written.
    pub entries: Vec<TableEntry>,
    /// Children from layers that match no child in the base file yet. Each is either an item of an
    /// `each` or a new child.
    pub overlays: Vec<Table>,
}

/// A key and its value.
#[derive(Clone, Debug)]
pub(crate) struct TableEntry {
    /// The name of the key.
    pub key: String,
    /// The position of the key.
    pub key_span: Span,
    /// The value of the key.
    pub value: Value,
}

impl Table {
    /// Returns an empty table at `span`.
    pub fn empty(span: Span) -> Table {
        Table { span, entries: Vec::new(), overlays: Vec::new() }
    }

    /// Returns roughly how many bytes a copy of this table takes.
    pub fn size(&self) -> usize {
        let entries = self.entries.iter().map(|entry| entry.key.len() + entry.value.size());
        entries.chain(self.overlays.iter().map(Table::size)).sum()
    }

    /// Returns the number of values in this table, including those in its lists and inner tables.
    pub(crate) fn count_values(&self) -> usize {
        self.entries.iter().map(|entry| entry.value.count_values()).sum()
    }

    /// Returns the position of each key in [`Table::entries`], for a caller that looks up many
    /// keys.
    pub(crate) fn positions(&self) -> HashMap<String, usize> {
        self.entries.iter().enumerate().map(|(at, entry)| (entry.key.clone(), at)).collect()
    }

    /// Returns the entry for a key.
    pub fn entry(&self, key: &str) -> Option<&TableEntry> {
        self.entries.iter().find(|entry| entry.key == key)
    }

    /// Returns the entry that the table of a service has for `key`, which may be inside another
    /// table.
    pub(crate) fn entry_of(&self, key: ServiceKey) -> Option<&TableEntry> {
        match key.table {
            Some(table) => self.get(table.name)?.table()?.entry(key.key.name),
            None => self.entry(key.key.name),
        }
    }

    /// Returns the value of a key.
    pub fn get(&self, key: &str) -> Option<&Value> {
        self.entry(key).map(|entry| &entry.value)
    }

    /// Returns whether the table has this key.
    pub fn has(&self, key: &str) -> bool {
        self.entry(key).is_some()
    }

    /// Removes the entry for a key and returns it.
    pub fn take(&mut self, key: &str) -> Option<TableEntry> {
        let at = self.entries.iter().position(|entry| entry.key == key)?;
        Some(self.entries.remove(at))
    }

    /// Returns the value of a key if it is a string. Variables are not substituted.
    pub fn text(&self, key: &str) -> Option<&str> {
        self.get(key).and_then(Value::text)
    }

    /// Returns the tables in a list such as `[[child]]`.
    pub fn tables(&self, key: &str) -> impl Iterator<Item = &Table> {
        self.get(key).and_then(Value::list).unwrap_or_default().iter().filter_map(Value::table)
    }

    /// Removes the tables for which `keep` returns false from a list such as `[[child]]`.
    pub(super) fn retain_tables(&mut self, key: &str, mut keep: impl FnMut(&mut Table) -> bool) {
        let entry = self.entries.iter_mut().find(|entry| entry.key == key);
        let Some(Data::List(values)) = entry.map(|entry| &mut entry.value.data) else { return };

        values.retain_mut(|value| match &mut value.data {
            Data::Table(table) => keep(table),
            _ => true,
        });
    }
}

impl Value {
    fn count_values(&self) -> usize {
        match &self.data {
            Data::List(list) => list.iter().map(Value::count_values).sum(),
            Data::Table(table) => table.count_values(),
            _ => 1,
        }
    }

    fn size(&self) -> usize {
        size_of::<Value>()
            + match &self.data {
                Data::Text(text) => text.len(),
                Data::List(list) => list.iter().map(Value::size).sum(),
                Data::Table(table) => table.size(),
                _ => 0,
            }
    }

    /// Returns the value if it is a string.
    pub fn text(&self) -> Option<&str> {
        if let Data::Text(text) = &self.data { Some(text) } else { None }
    }

    /// Returns the elements if the value is a list.
    pub fn list(&self) -> Option<&[Value]> {
        if let Data::List(list) = &self.data { Some(list) } else { None }
    }

    /// Returns the value if it is a table.
    pub fn table(&self) -> Option<&Table> {
        if let Data::Table(table) = &self.data { Some(table) } else { None }
    }

    /// Returns the name of the value's type for messages, such as "an integer".
    pub fn type_name(&self) -> &'static str {
        match self.data {
            Data::Text(_) => "a string",
            Data::Integer(_) => "an integer",
            Data::Float(_) => "a number",
            Data::Boolean(_) => "a boolean",
            Data::Date => "a date",
            Data::List(_) => "a list",
            Data::Table(_) => "a table",
        }
    }
}

/// The number of syntax errors that get an explanation. Each explanation may search the whole file.
const MAX_EXPLAINED: usize = 50;

/// Parses a source file. Reports its syntax errors, and returns everything that could be parsed.
pub(crate) fn parse(report: &mut Report, file: FileId) -> Table {
    let text = report.sources.file(file).text.clone();
    let (table, errors) = DeTable::parse_recoverable(&text);
    for error in errors {
        if report.is_stopped() {
            break;
        }
        let range = error.span().unwrap_or(0..0);
        let message =
            diagnostic::toml_message(&error).lines().next().unwrap_or("not TOML").to_owned();
        if is_octal(number_at(&text, range.start)) {
            // This error is reported with a hint when the number is converted.
            continue;
        }
        if report.errors() >= MAX_EXPLAINED {
            report.error(span(file, &range), message);
            continue;
        }

        let twice =
            if message == "duplicate key" { first_definition_line(&text, &range) } else { None };
        let message = message
            + &twice.map(|line| format!("; the first one is on line {line}")).unwrap_or_default();
        report.error(span(file, &range), message).maybe_hint(syntax_hint(&text, &range));
    }
    let mut convert = Converter { report, file, text: &text };
    let range = table.span();
    convert.table(table.into_inner(), &range)
}

pub(super) fn span(file: FileId, range: &std::ops::Range<usize>) -> Span {
    let byte = |at| u32::try_from(at).unwrap_or(u32::MAX);
    Span { file, start: byte(range.start), end: byte(range.end) }
}

/// Returns the line on which a duplicate key first appears in the same table.
fn first_definition_line(text: &str, range: &std::ops::Range<usize>) -> Option<usize> {
    let key = text.get(range.clone())?;
    let lines: Vec<&str> = text.get(..range.start)?.lines().map(str::trim_start).collect();
    let same = lines.iter().enumerate().rev().take_while(|(_, line)| !line.starts_with('['));
    let is_key =
        |line: &str| line.strip_prefix(key).is_some_and(|rest| rest.trim_start().starts_with('='));
    let (at, _) = same.filter(|(_, line)| is_key(line)).last()?;
    Some(at + 1)
}

/// Returns a hint for a syntax error that comes from a word processor, from YAML, or from missing
/// quotes.
fn syntax_hint(text: &str, range: &std::ops::Range<usize>) -> Option<String> {
    let rest = text.get(range.start..)?;
    let line = rest.lines().next().unwrap_or_default();
    let first = line.chars().next()?;
    let odd = |c: char| {
        c != ' '
            && c != '\t'
            && (c.is_whitespace() || matches!(c, '\u{200b}' | '\u{feff}' | '\u{2060}'))
    };
    if odd(first) {
        return Some(format!(
            "use an ordinary space: this character is U+{:04X}, which only looks like one",
            first as u32
        ));
    }
    if line.starts_with("```") {
        return Some("leave it out: it is Markdown syntax".to_owned());
    }
    if first == ':' {
        return Some("write =".to_owned());
    }
    let value =
        text.get(range.clone())?.trim().trim_end_matches(';').trim_matches(is_typographic_quote);
    let is_value = text[..range.start].trim_end_matches([' ', '\t']).ends_with('=');
    let word = is_value && !value.is_empty() && !value.contains(['"', '\'', '\\', '\n', '{', '[']);
    word.then(|| format!("write \"{value}\""))
}

/// Returns whether `c` is one of the quotes that word processors and chat programs substitute for
/// `"` and `'`.
fn is_typographic_quote(c: char) -> bool {
    matches!(c, '\u{201c}'..='\u{201f}' | '\u{2018}'..='\u{201a}' | '\u{ab}' | '\u{bb}')
}

/// Returns the run of digits around the offset `at`.
fn number_at(text: &str, at: usize) -> &str {
    let before = text.get(..at).unwrap_or_default();
    let start = before.len() - before.bytes().rev().take_while(u8::is_ascii_digit).count();
    let rest = &text[start..];
    &rest[..rest.bytes().take_while(u8::is_ascii_digit).count()]
}

/// Returns whether `digits` is a number such as `022`. Shells and supervisord write masks this way,
/// but TOML does not allow it.
fn is_octal(digits: &str) -> bool {
    digits.len() > 1 && digits.starts_with('0') && digits.bytes().all(|b| b.is_ascii_digit())
}

struct Converter<'r> {
    report: &'r mut Report,
    file: FileId,
    text: &'r str,
}

impl Converter<'_> {
    fn table(&mut self, table: DeTable<'_>, range: &std::ops::Range<usize>) -> Table {
        let mut entries: Vec<TableEntry> = table
            .into_iter()
            .map(|(key, value)| {
                let key_span = span(self.file, &key.span());
                // A non-breaking space has already been reported as a syntax error.
                let key = key.into_inner().trim_matches('\u{a0}').to_owned();
                self.check_utf8(key_span, &key);
                TableEntry { key_span, key, value: self.value(value) }
            })
            .collect();
        entries.stable_sort_by_key(|entry| entry.key_span.start);
        Table { span: span(self.file, range), entries, overlays: Vec::new() }
    }

    fn value(&mut self, value: Spanned<DeValue<'_>>) -> Value {
        let range = value.span();
        let at = span(self.file, &range);
        let data = match value.into_inner() {
            DeValue::String(text) => {
                self.check_utf8(at, &text);
                let typographic = self.text[range.clone()].starts_with(is_typographic_quote);
                let text =
                    if typographic { text.trim_matches(is_typographic_quote) } else { &text };
                Data::Text(text.to_owned())
            }
            DeValue::Integer(_) if is_octal(&self.text[range.clone()]) => {
                let digits = &self.text[range.clone()];
                let message = format!("`{digits}` is not a valid TOML number: it begins with 0");
                self.report.error(at, message).hint(format!("write \"{digits}\""));
                Data::Text(digits.to_owned())
            }
            DeValue::Integer(number) => {
                match i64::from_str_radix(number.as_str(), number.radix()) {
                    Ok(number) => Data::Integer(number),
                    Err(_) => {
                        self.report.error(at, "the number does not fit into 64 bits");
                        Data::Integer(0)
                    }
                }
            }
            DeValue::Float(number) => Data::Float(number.as_str().parse().unwrap_or(f64::NAN)),
            DeValue::Boolean(boolean) => Data::Boolean(boolean),
            DeValue::Datetime(_) => Data::Date,
            DeValue::Array(list) => {
                Data::List(list.into_iter().map(|value| self.value(value)).collect())
            }
            DeValue::Table(table) => {
                let table = self.table(table, &range);
                self.check_inline_table(&table);
                Data::Table(table)
            }
        };

        Value { span: at, data }
    }

    /// Reports bytes that are not UTF-8. They are allowed in comments, but in a key or value they
    /// would change its meaning.
    fn check_utf8(&mut self, at: Span, text: &str) {
        if !text.is_ascii()
            && let Some(byte) = text.chars().find_map(encoding::raw_byte)
        {
            let message =
                format!("the byte 0x{byte:02X} here is not UTF-8: the file may be in Latin-1");
            self.report.error(at, message).hint("save the file as UTF-8");
        }
    }

    /// Enforces the TOML 1.0 rules for inline tables: no line breaks between entries, and no
    /// trailing comma.
    fn check_inline_table(&mut self, table: &Table) {
        let text = self.report.sources.text(table.span);
        if !(text.starts_with('{') && text.ends_with('}')) {
            return;
        }
        let mut at = table.span.start as usize + 1;
        let mut broken = false;
        for entry in &table.entries {
            broken |= self.has_line_break(at, entry.key_span.start as usize);
            broken |=
                self.has_line_break(entry.key_span.end as usize, entry.value.span.start as usize);
            at = entry.value.span.end as usize;
        }
        broken |= self.has_line_break(at, table.span.end as usize);
        if broken {
            self.report
                .error(table.span, "TOML 1.0 does not allow an inline table to span several lines")
                .hint("keep it on one line, or write dotted keys or a [header]");
        } else if self.text.get(at..table.span.end as usize).is_some_and(|rest| rest.contains(','))
        {
            self.report
                .error(table.span, "TOML 1.0 does not allow a trailing comma in an inline table");
        }
    }

    fn has_line_break(&self, from: usize, to: usize) -> bool {
        self.text.get(from..to).is_some_and(|gap| gap.contains('\n'))
    }
}
