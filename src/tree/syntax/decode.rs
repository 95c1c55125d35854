//! Decodes raw TOML values into typed values, according to the tables in [`crate::tree::keys`]. Decoding continues
//! after an error.
//!
//! Each table is decoded twice:
//!
//! 1. As it is written, checking only literal values, so that children that are left out are checked too.
//! 2. Once for each planned child, after inheritance and with its variables substituted.

use woodward_engine::spec::Status;

use super::decoded::{DecodedEntry, DecodedTable, TypedValue};
use super::value::{Data, Table, Value};
use crate::plan::command_line;
use crate::tree::checks::hints;
use crate::tree::checks::shorthand;
use crate::tree::expansion::variables::{Context, Mode, Variables, quoted};
use crate::tree::keys::{self, Key, Keys, Kind};
use crate::tree::service::addresses;
use crate::tree::service::health;
use crate::tree::service::http_options;
use crate::tree::sockets;
use crate::util::diagnostic::Diagnostic;
use crate::util::diagnostic::source::Span;
use crate::util::values::quantities::{self, Misread};

/// The section of a file that is being decoded.
#[derive(Clone, Copy, Debug)]
pub struct Section<'a> {
    /// The keys that the section allows.
    pub keys: Keys,
    /// The section's name in messages: a path, or a table and a path.
    pub name: &'a str,
    /// The keys of the enclosing section, which users may put here by mistake.
    pub parent_keys: Option<Keys>,
}

/// Decodes a table. Unknown keys and invalid values are reported and omitted.
pub fn table(vars: &mut Variables, table: &Table, at: Section<'_>, context: &Context<'_>) -> DecodedTable {
    let mut settings = DecodedTable::default();
    for entry in &table.entries {
        let Some(key) = keys::find(at.keys, &entry.key) else {
            report_unknown_key(vars, table, &entry.key, entry.key_span, at);
            continue;
        };
        if let Some(typed) = value(vars, key, &entry.value, at, context) {
            settings.entries.push(DecodedEntry { key: key.name, typed, span: entry.value.span });
        }
    }
    settings
}

fn report_unknown_key(vars: &mut Variables, table: &Table, written: &str, span: Span, at: Section<'_>) {
    let header = vars.report.sources.text(table.span).starts_with('[');
    let outside = header && at.parent_keys.is_some_and(|keys| keys::find(keys, written).is_some());
    let never = at.name.starts_with("[defaults]")
        && [keys::SUPERVISOR, keys::WORKER, keys::CHILD]
            .iter()
            .any(|group| group.iter().any(|key| key.name == written));
    let hint = if outside {
        Some(format!(
            "TOML assigns this key to the table {}: move it above that header",
            vars.report.sources.text(table.span)
        ))
    } else if never {
        Some("this key is never inherited; set it on the child or supervisor itself".to_owned())
    } else {
        let needless = hints::why_unnecessary(written).map(|why| format!("leave it out: {why}"));
        let meant = || {
            hints::suggest_key(written, keys::names(at.keys)).map(|name| format!("did you mean `{name}`?"))
        };
        needless.or_else(meant)
    };
    // Listing the allowed keys helps for a small table such as `ready`, but those of a child would fill a
    // page.
    let names: Vec<&str> = keys::names(at.keys).collect();
    let allowed = (hint.is_none() && names.len() <= 16).then(|| names.join(", "));
    let error = vars.report.error(span, format!("unknown key `{written}`"));
    error.maybe_hint(hint).within(at.name);
    if let Some(names) = allowed {
        error.allowed(names);
    }
}

/// Decodes one value. Returns `None` if the value is invalid and has been reported, is skipped in this mode,
/// or is read by another module.
pub fn value(
    vars: &mut Variables,
    key: &Key,
    value: &Value,
    at: Section<'_>,
    context: &Context<'_>,
) -> Option<TypedValue> {
    let mut decoder = Decoder { vars, key, value, context };
    match key.kind {
        Kind::Children | Kind::Defaults | Kind::Template | Kind::Each | Kind::Only | Kind::Vars => None,
        Kind::Table(_) if matches!(value.data, Data::Boolean(false)) => Some(TypedValue::Off),
        Kind::Table(keys) => decoder.table(value, keys, at).map(TypedValue::Table),
        Kind::Tables(_) if matches!(value.data, Data::Boolean(false)) => Some(TypedValue::Off),
        Kind::Tables(keys) => decoder.tables(keys, at),
        Kind::TableOrTables(_) if matches!(value.data, Data::Boolean(false)) => Some(TypedValue::Off),
        Kind::TableOrTables(keys) if value.list().is_some() => decoder.tables(keys, at),
        Kind::TableOrTables(keys) => decoder.table(value, keys, at).map(|one| TypedValue::Tables(vec![one])),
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
        Kind::OnlyTrue => match decoder.boolean()? {
            true => Some(TypedValue::Boolean(true)),
            false => decoder.invalid("can only be true", "leave it out"),
        },
        Kind::Integer(least, most) => decoder.integer(least, most),
        Kind::Number(least, most) => decoder.number(least, most),
        Kind::Duration | Kind::Seconds | Kind::DurationOrInfinity | Kind::Shutdown => decoder.duration(),
        Kind::Size => decoder.parse_with(quantities::size, "a size such as \"10M\"").map(TypedValue::Size),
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
        Kind::Signal => decoder.signal(),
        Kind::Statuses => decoder.statuses(),
        Kind::Account => decoder.account(),
        Kind::Rlimit => decoder.rlimit(),
        Kind::Strings => decoder.strings(false),
        Kind::Paths => decoder.strings(true),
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

    fn text(&mut self) -> Option<String> {
        match &self.value.data {
            Data::Text(text) => self.vars.expand_to_string(self.value.span, text, self.context),
            Data::Integer(number) => self.wrong_type("a string", &format!("write \"{number}\"")),
            _ => self.wrong_type("a string", ""),
        }
    }

    /// Decodes a value that has its own syntax, such as a size, using the parser `read`.
    fn parse_with<T>(&mut self, read: impl Fn(&str) -> Result<T, Misread>, what: &str) -> Option<T> {
        let written = match &self.value.data {
            Data::Text(_) => self.text()?,
            Data::Integer(number) => number.to_string(),
            Data::Float(number) => number.to_string(),
            _ => return self.wrong_type(what, ""),
        };
        let is_text = self.value.text().is_some();
        match read(&written) {
            Ok(value) => Some(value),
            Err(misread) if is_text => {
                self.report_parse_error(self.value.span, &misread).allowed(what);
                None
            }
            Err(misread) => self.wrong_type(what, &misread.remedy().unwrap_or_default()),
        }
    }

    /// Reports a parse error with its suggestion.
    fn report_parse_error(&mut self, span: Span, misread: &Misread) -> &mut Diagnostic {
        let message = format!("`{}`: {}", self.key.name, misread.message);
        self.vars.report.error(span, message).maybe_hint(misread.remedy())
    }

    /// Decodes the address of a probe. An invalid address is an error only in strict mode, because services
    /// may already be running from this tree.
    fn address(&mut self, read: impl Fn(&str) -> Result<String, Misread>, what: &str) -> Option<TypedValue> {
        let written = match &self.value.data {
            Data::Text(_) => self.text()?,
            Data::Integer(port) => port.to_string(),
            _ => return self.wrong_type(what, ""),
        };
        let address = read(&written).unwrap_or_else(|misread| {
            let message = format!("`{}`: {}", self.key.name, misread.message);
            self.vars
                .report
                .error_if_strict(self.value.span, message)
                .maybe_hint(misread.remedy())
                .allowed(what);
            written
        });
        Some(TypedValue::Text(address))
    }

    fn id(&mut self) -> Option<TypedValue> {
        let id = self.text()?;
        if let Err(message) = check_id(&id) {
            let hint = id.contains('/').then(|| format!("write \"{}\"", id.replace('/', ":")));
            self.vars
                .report
                .error(self.value.span, message)
                .maybe_hint(hint)
                .allowed("letters, digits and _ . : @ -");
            return None;
        }
        Some(TypedValue::Text(id))
    }

    fn choice(&mut self, words: &'static [&'static str]) -> Option<TypedValue> {
        let written = match &self.value.data {
            Data::Text(_) => self.text()?,
            Data::Boolean(boolean) => boolean.to_string(),
            _ => return self.wrong_type("a string", ""),
        };
        if let (Some(word), Data::Text(_)) =
            (words.iter().copied().find(|word| *word == written), &self.value.data)
        {
            return Some(TypedValue::Word(word));
        }
        let table = shorthand::suggest_table(self.key.name, self.value).map(|table| format!("write {table}"));
        let word = || hints::suggest_value(&written, words).map(|word| format!("did you mean \"{word}\"?"));
        let hint = table.or_else(word);
        let shown = if let Data::Text(_) = self.value.data { quoted(&written) } else { written };
        let message = format!("unknown {} {shown}", self.key.name);
        self.vars.report.error(self.value.span, message).maybe_hint(hint).allowed(words.join(", "));
        None
    }

    fn boolean(&mut self) -> Option<bool> {
        match &self.value.data {
            Data::Boolean(boolean) => Some(*boolean),
            Data::Text(text) if is_one_variable(text) => {
                let datum = self.vars.expand(self.value.span, text, self.context)?;
                match datum.boolean() {
                    Some(boolean) => Some(boolean),
                    None => self.invalid(&format!("expects true or false, but {text} is {datum:#}"), ""),
                }
            }
            _ => self.wrong_type("true or false", ""),
        }
    }

    fn integer(&mut self, least: i64, most: i64) -> Option<TypedValue> {
        let number = self.any_integer("an integer")?;
        if (least..=most).contains(&number) {
            return Some(TypedValue::Integer(number));
        }
        let name = self.key.name;
        let message = format!("`{name}` cannot be {number}");
        self.vars.report.error(self.value.span, message).allowed(format!("{least} to {most}"));
        None
    }

    fn any_integer(&mut self, what: &str) -> Option<i64> {
        match &self.value.data {
            Data::Integer(number) => Some(*number),
            Data::Text(text) if is_one_variable(text) => {
                let datum = self.vars.expand(self.value.span, text, self.context)?;
                match datum.integer() {
                    Some(number) => Some(number),
                    None => self.invalid(&format!("expects {what}, but {text} is {datum:#}"), ""),
                }
            }
            Data::Text(text) if text.parse::<i64>().is_ok() => {
                self.wrong_type(what, &format!("write {text}"))
            }
            _ => self.wrong_type(what, ""),
        }
    }

    fn number(&mut self, least: f64, most: f64) -> Option<TypedValue> {
        let number = match self.value.data {
            Data::Float(number) => number,
            _ => self.any_integer("a number")? as f64,
        };
        if (least..=most).contains(&number) {
            return Some(TypedValue::Number(number));
        }
        let name = self.key.name;
        let message = format!("`{name}` cannot be {number}");
        self.vars.report.error(self.value.span, message).allowed(format!("{least} to {most}"));
        None
    }

    fn duration(&mut self) -> Option<TypedValue> {
        let kind = self.key.kind;
        let what = match kind {
            Kind::Seconds => "whole seconds, at least one, such as \"10s\", \"5m\"",
            Kind::DurationOrInfinity => "a duration such as \"250ms\", \"10s\", \"1m30s\", or \"infinity\"",
            Kind::Shutdown => "a duration such as \"10s\", or \"infinity\", \"brutal_kill\"",
            _ => "a duration such as \"250ms\", \"10s\", \"1m30s\"",
        };
        if let Data::Integer(number) = self.value.data {
            return self.wrong_type("a duration", &format!("write \"{number}s\""));
        }
        if let Data::Float(number) = self.value.data {
            return self.wrong_type("a duration", &format!("write \"{number}s\""));
        }
        if self.value.text().is_none() {
            return self.wrong_type("a duration", "");
        }
        let text = self.text()?;
        match (text.as_str(), kind) {
            ("infinity", Kind::DurationOrInfinity | Kind::Shutdown) => return Some(TypedValue::Infinity),
            ("brutal_kill", Kind::Shutdown) => return Some(TypedValue::BrutalKill),
            _ => {}
        }
        match quantities::duration(&text) {
            Ok(duration)
                if matches!(kind, Kind::Seconds) && (duration.is_zero() || duration.subsec_nanos() > 0) =>
            {
                let name = self.key.name;
                let message = format!("`{name}` cannot be \"{text}\": Erlang/OTP counts in whole seconds");
                self.vars.report.error(self.value.span, message).allowed(what);
                None
            }
            Ok(duration) => Some(TypedValue::Duration(duration)),
            Err(misread) => {
                self.report_parse_error(self.value.span, &misread).allowed(what);
                None
            }
        }
    }

    fn octal(&mut self) -> Option<TypedValue> {
        if let Data::Integer(number) = self.value.data {
            if self.vars.report.sources.text(self.value.span).starts_with("0o")
                && (0..=0o777).contains(&number)
            {
                return u32::try_from(number).ok().map(TypedValue::Mask);
            }
            // The user may mean the digits as octal (22), or may have copied a decimal value (18 for 0022).
            let written = self.vars.report.sources.text(self.value.span).to_owned();
            let is_octal = |text: &String| quantities::octal(text).is_ok();
            let meant = Some(format!("{written:0>4}")).filter(is_octal).or(Some(format!("{number:04o}")));
            let hint = meant.filter(is_octal).map(|meant| format!("write \"{meant}\"")).unwrap_or_default();
            return self.wrong_type("an octal number in quotes", &hint);
        }
        self.parse_with(quantities::octal, "an octal number such as \"0022\"").map(TypedValue::Mask)
    }

    fn signal(&mut self) -> Option<TypedValue> {
        let text = match &self.value.data {
            Data::Text(_) => self.text()?,
            Data::Integer(number) => number.to_string(),
            _ => return self.wrong_type("the name of a signal", "use a name such as \"SIGTERM\""),
        };
        self.signal_named(self.value.span, &text).map(TypedValue::Signal)
    }

    fn signal_named(&mut self, span: Span, text: &str) -> Option<i32> {
        match quantities::signal(text) {
            Ok(signal) => Some(signal),
            Err(misread) => {
                let hint = misread.instead.map(|name| format!("did you mean \"{name}\"?"));
                self.vars.report.error(span, misread.message).maybe_hint(hint);
                None
            }
        }
    }

    fn statuses(&mut self) -> Option<TypedValue> {
        let Some(list) = self.value.list() else {
            return self.wrong_type("a list of exit codes and signals", "");
        };
        let mut statuses = Vec::new();
        for element in list {
            let status = match &element.data {
                Data::Integer(number) => quantities::exit_code(*number),
                Data::Text(text) => {
                    let Some(text) = self.vars.expand_to_string(element.span, text, self.context) else {
                        continue;
                    };
                    match text.parse::<i64>() {
                        Ok(number) => quantities::exit_code(number),
                        Err(_) => match self.signal_named(element.span, &text) {
                            Some(signal) => Ok(Status::Signal(signal)),
                            None => continue,
                        },
                    }
                }
                _ => Err(format!("{} is not an exit status", element.type_name())),
            };
            match status {
                Ok(status) => statuses.push(status),
                Err(message) => {
                    self.vars.report.error(element.span, message).allowed("0 to 255, or signal names");
                }
            }
        }
        Some(TypedValue::Statuses(statuses))
    }

    fn account(&mut self) -> Option<TypedValue> {
        match self.value.data {
            Data::Integer(number) if (0..=i64::from(u32::MAX) - 1).contains(&number) => {
                Some(TypedValue::Text(number.to_string()))
            }
            Data::Text(_) => match self.text()? {
                text if text.is_empty() => self.invalid("is empty", ""),
                text => Some(TypedValue::Text(text)),
            },
            _ => self.wrong_type("a name or a number", ""),
        }
    }

    fn rlimit(&mut self) -> Option<TypedValue> {
        if let Data::Integer(number) = self.value.data {
            return match u64::try_from(number) {
                Ok(number) => Some(TypedValue::Rlimit(number, number)),
                Err(_) => self.invalid("cannot be negative", "use \"infinity\" for no limit"),
            };
        }
        let what = "a number, a size such as \"10M\", \"infinity\", or \"soft:hard\"";
        self.parse_with(quantities::rlimit, what).map(|(soft, hard)| TypedValue::Rlimit(soft, hard))
    }

    fn strings(&mut self, one: bool) -> Option<TypedValue> {
        match &self.value.data {
            Data::List(list) => self.vars.expand_list(list, self.context).map(TypedValue::Strings),
            Data::Text(text) if one || is_one_variable(text) => {
                let datum = self.vars.expand(self.value.span, text, self.context)?;
                Some(TypedValue::Strings(datum.elements()))
            }
            Data::Text(text) => self.wrong_type("a list of strings", &format!("write [{}]", quoted(text))),
            _ => self.wrong_type("a list of strings", ""),
        }
    }

    fn command(&mut self, value: &Value) -> Option<Vec<String>> {
        let words = match &value.data {
            Data::List(list) => self.vars.expand_list(list, self.context)?,
            Data::Text(text) => self.split(value.span, text)?,
            _ => match value
                .table()
                .filter(|table| table.entries.len() == 1)
                .and_then(|table| table.text("split"))
            {
                Some(text) => self.split_after_substitution(value, text)?,
                None => return self.wrong_type("a command: a string or a list of strings", ""),
            },
        };
        if value.list().is_some() && words.first().is_some_and(|program| looks_like_command_line(program)) {
            let message = format!(
                "`{}` would run a program named {}: a list element is not split at spaces",
                self.key.name,
                quoted(&words[0])
            );
            let lines = matches!(self.key.kind, Kind::Commands)
                && words.iter().all(|word| looks_like_command_line(word));
            let hint = match &words[..] {
                [line] => quoted(line),
                all if lines => {
                    format!("[{}]", all.iter().map(|line| as_toml_list(line)).collect::<Vec<_>>().join(", "))
                }
                [first, rest @ ..] => {
                    let rest: Vec<String> = rest.iter().map(|word| quoted(word)).collect();
                    format!("{}, {}]", as_toml_list(first).trim_end_matches(']'), rest.join(", "))
                }
                [] => String::new(),
            };
            self.vars.report.error_if_strict(value.span, message).hint(format!("write {hint}"));
        }
        match words.first() {
            Some(program) if !program.is_empty() => Some(words),
            _ => {
                let message = format!("`{}` does not name a program", self.key.name);
                self.vars.report.error(value.span, message);
                None
            }
        }
    }

    fn split(&mut self, span: Span, text: &str) -> Option<Vec<String>> {
        let words = match command_line::split(text) {
            Ok(words) => words,
            Err(needs) => {
                let at = self.vars.subspan(span, text, &needs.range);
                let message = match &needs.syntax {
                    Some(what) => format!("{what} needs a shell, but the command does not run in one"),
                    None => "a quote is never closed".to_owned(),
                };
                let hint = needs.syntax.map(|_| self.shell_hint(text, &text[needs.range]));
                self.vars.report.error(at, message).maybe_hint(hint);
                return None;
            }
        };
        let mut all = Some(Vec::new());
        for word in words {
            let at = self.vars.subspan(span, text, &word.range);
            let datum = self.vars.expand(at, &word.text, self.context);
            all = all.zip(datum).map(|(mut all, datum)| {
                all.extend(datum.elements());
                all
            });
        }
        all
    }

    /// Decodes `{ split = "..." }`, in which a variable can supply any number of arguments.
    fn split_after_substitution(&mut self, value: &Value, text: &str) -> Option<Vec<String>> {
        if self.context.mode == Mode::Template && text.contains("${arg.") {
            return self.invalid(
                "cannot split the arguments of an instance",
                "write the command as a string or a list",
            );
        }
        let span = value.table()?.get("split")?.span;
        let line = self.vars.expand_to_string(span, text, self.context)?;
        command_line::split_plain(&line).or_else(|| {
            self.invalid("has an unclosed quote or a final backslash after its variables are substituted", "")
        })
    }

    /// Returns a hint on how to rewrite a command that needs a shell because of `piece`.
    fn shell_hint(&self, command: &str, piece: &str) -> String {
        let variable = if piece == "~" { Some("HOME") } else { piece.strip_prefix('$') };
        if let Some(name) = variable.filter(|name| self.vars.environment.contains_key(*name)) {
            return format!("write ${{env.{name}}}");
        }
        if piece.contains('=') {
            return format!("write env {piece}");
        }
        // With `exec`, the program replaces the shell and receives signals directly.
        let several = command.contains(['|', '&', ';', '(', '`']);
        let exec = if several { "" } else { "exec " };
        format!("write [\"sh\", \"-c\", {}]", quoted(&format!("{exec}{command}")))
    }

    fn commands(&mut self) -> Option<TypedValue> {
        let nested = self.value.list().filter(|list| list.iter().any(|element| element.list().is_some()));
        let Some(list) = nested else {
            return self.command(self.value).map(|command| TypedValue::Commands(vec![command]));
        };
        let commands: Vec<Option<Vec<String>>> = list.iter().map(|element| self.command(element)).collect();
        commands.into_iter().collect::<Option<Vec<_>>>().map(TypedValue::Commands)
    }

    fn environment(&mut self, at: Section<'_>) -> Option<TypedValue> {
        let Some(table) = self.value.table() else {
            let hint = self.shorthand_hint();
            return self.wrong_type("a table of names and strings", &hint);
        };
        report_misplaced_keys(self.vars, table, at.keys);
        let mut pairs = Vec::new();
        for entry in &table.entries {
            if self.key.name == "credentials" && !crate::plan::credentials::is_valid_name(&entry.key) {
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
                Data::Text(text) => self.vars.expand_to_string(entry.value.span, text, self.context),
                _ => {
                    let written = self.vars.report.sources.text(entry.value.span);
                    let hint =
                        matches!(entry.value.data, Data::Integer(_) | Data::Boolean(_) | Data::Float(_))
                            .then(|| format!("write \"{written}\""));
                    let message =
                        format!("`{}` expects a string, not {}", entry.key, entry.value.type_name());
                    self.vars.report.error(entry.value.span, message).maybe_hint(hint);
                    None
                }
            };
            pairs.extend(value.map(|value| (entry.key.clone(), value)));
        }
        Some(TypedValue::Pairs(pairs))
    }

    fn shorthand_hint(&self) -> String {
        shorthand::suggest_table(self.key.name, self.value)
            .map(|table| format!("write {table}"))
            .unwrap_or_default()
    }

    fn tables(&mut self, keys: Keys, at: Section<'_>) -> Option<TypedValue> {
        let is_of_tables = |list: &&[Value]| list.is_empty() || list.iter().any(|one| one.table().is_some());
        let Some(list) = self.value.list().filter(is_of_tables) else {
            let one = self.value.table().map(|_| self.vars.report.sources.text(self.value.span));
            let hint = one.filter(|text| text.starts_with('{')).map(|text| format!("write [{text}]"));
            let hint = hint.unwrap_or_else(|| self.shorthand_hint());
            return self.wrong_type("a list of tables", &hint);
        };
        let tables: Vec<_> = list.iter().map(|element| self.table(element, keys, at)).collect();
        tables.into_iter().collect::<Option<Vec<_>>>().map(TypedValue::Tables)
    }

    fn table(&mut self, value: &Value, keys: Keys, at: Section<'_>) -> Option<DecodedTable> {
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
        if matches!(self.key.name, "ready" | "health") {
            let mut probes =
                written.entries.iter().filter(|entry| keys::PROBES.contains(&entry.key.as_str()));
            if let (Some(first), Some(second)) = (probes.next(), probes.next()) {
                let message =
                    format!("`{}` takes one probe, and `{}` is already set", self.key.name, first.key);
                self.vars.report.error(second.key_span, message);
            }
            if whole {
                http_options::check(self.vars, settings);
            }
            for (detail, probe) in keys::PROBE_DETAILS {
                if let Some(entry) = written.entry(detail).filter(|_| whole && !written.has(probe)) {
                    self.vars
                        .report
                        .error(entry.key_span, format!("`{detail}` has no effect without `{probe}`"));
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
        if let Some(needed) = needed.filter(|needed| whole && !written.has(needed)) {
            let message = format!("`{}` as a table needs `{needed}`", self.key.name);
            self.vars.report.error(self.value.span, message);
        }
        if let (Some(first), Some(max)) = (settings.duration("first"), settings.duration("max"))
            && first > max
        {
            self.invalid::<()>("has a `first` delay that is longer than its `max`", "");
        }
    }
}

/// Reports keys of the enclosing section that are below this table's header by mistake. TOML itself would
/// accept them.
pub fn report_misplaced_keys(vars: &mut Variables, table: &Table, around: Keys) {
    let header = vars.report.sources.text(table.span).to_owned();
    for entry in table.entries.iter().filter(|_| header.starts_with('[')) {
        if keys::find(around, &entry.key).is_some() {
            vars.report
                .error(
                    entry.key_span,
                    format!("`{}` is below the header {header}, so TOML assigns it to that table", entry.key),
                )
                .hint("move the keys of a tree or child above its first table header");
        }
    }
}

/// Returns whether a program name looks like a whole command line, such as `"mkdir -p /srv"`. Paths are
/// exempt because they may contain spaces. So are options, which may be the first argument for a container
/// image's program.
fn looks_like_command_line(program: &str) -> bool {
    program.trim().contains(char::is_whitespace) && !program.starts_with(['/', '.', '-'])
}

/// Returns a command line as a TOML list of arguments.
fn as_toml_list(line: &str) -> String {
    let words = command_line::split(line).map(|words| words.into_iter().map(|word| word.text).collect());
    let words = words.unwrap_or_else(|_| ["sh", "-c", line].map(str::to_owned).to_vec());
    format!("[{}]", words.iter().map(|word| quoted(word)).collect::<Vec<_>>().join(", "))
}

/// Checks that a string is a valid ID.
pub fn check_id(id: &str) -> Result<(), String> {
    let fits = |c: char| c.is_ascii_alphanumeric() || "_.:@-".contains(c);
    match id.chars().find(|c| !fits(*c)) {
        None if id.is_empty() => Err("`id` is empty".to_owned()),
        None => Ok(()),
        Some(c) => Err(format!("`id` cannot contain {c:?}")),
    }
}

/// Returns whether `text` consists of exactly one `${...}`.
pub fn is_one_variable(text: &str) -> bool {
    text.starts_with("${") && command_line::end_of_variable(text, 0) == Some(text.len())
}
