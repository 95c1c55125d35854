//! Decodes numbers, durations, keywords and other single values, and lists of them.

use woodward_engine::spec::Status;

use super::{Decoder, check_id, is_one_variable};
use crate::tree::checks::{hints, shorthand};
use crate::tree::expansion::variables::quoted;
use crate::tree::keys::Kind;
use crate::tree::syntax::decoded::TypedValue;
use crate::tree::syntax::value::Data;
use crate::util::diagnostic::Diagnostic;
use crate::util::diagnostic::source::Span;
use crate::util::values::quantities::{self, Misread};

use std::fmt::Display;

impl Decoder<'_, '_> {
    /// Decodes a value that has its own syntax, such as a size, using the parser `read`.
    pub(super) fn parse_with<T>(
        &mut self,
        read: impl Fn(&str) -> Result<T, Misread>,
        what: &str,
    ) -> Option<T> {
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

    /// Decodes the address of a probe. An invalid address is an error only in strict mode, because
    /// services may already be running from this tree.
    pub(super) fn address(
        &mut self,
        read: impl Fn(&str) -> Result<String, Misread>,
        what: &str,
    ) -> Option<TypedValue> {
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

    pub(super) fn id(&mut self) -> Option<TypedValue> {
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

    pub(super) fn choice(&mut self, words: &'static [&'static str]) -> Option<TypedValue> {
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
        let table = shorthand::suggest_table(self.key.name, self.value)
            .map(|table| format!("write {table}"));
        let word = || {
            hints::suggest_value(&written, words).map(|word| format!("did you mean \"{word}\"?"))
        };
        let needless = || match self.key.name {
            "kind" => hints::why_unnecessary(&written),
            _ => None,
        };
        let hint =
            table.or_else(word).or_else(|| needless().map(|why| format!("leave it out: {why}")));
        let shown = if let Data::Text(_) = self.value.data { quoted(&written) } else { written };
        let message = format!("unknown {} {shown}", self.key.name);
        self.vars.report.error(self.value.span, message).maybe_hint(hint).allowed(words.join(", "));
        None
    }

    pub(super) fn boolean(&mut self) -> Option<bool> {
        match &self.value.data {
            Data::Boolean(boolean) => Some(*boolean),
            Data::Text(text) if is_one_variable(text) => {
                let datum = self.vars.expand(self.value.span, text, self.context)?;
                match datum.boolean() {
                    Some(boolean) => Some(boolean),
                    None => {
                        self.invalid(&format!("expects true or false, but {text} is {datum:#}"), "")
                    }
                }
            }
            _ => self.wrong_type("true or false", ""),
        }
    }

    pub(super) fn integer(&mut self, least: i64, most: i64) -> Option<TypedValue> {
        let number = self.any_integer("an integer")?;
        self.in_range(number, least, most).map(TypedValue::Integer)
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

    pub(super) fn number(&mut self, least: f64, most: f64) -> Option<TypedValue> {
        let number = match self.value.data {
            Data::Float(number) => number,
            _ => self.any_integer("a number")? as f64,
        };
        self.in_range(number, least, most).map(TypedValue::Number)
    }

    /// Returns `number` if it is within the bounds, and otherwise reports an error.
    fn in_range<N: Copy + PartialOrd + Display>(
        &mut self,
        number: N,
        least: N,
        most: N,
    ) -> Option<N> {
        if (least..=most).contains(&number) {
            return Some(number);
        }

        let message = format!("`{}` cannot be {number}", self.key.name);
        self.vars.report.error(self.value.span, message).allowed(format!("{least} to {most}"));
        None
    }

    pub(super) fn duration(&mut self) -> Option<TypedValue> {
        let kind = self.key.kind;
        let what = match kind {
            Kind::Seconds => "whole seconds, at least one, such as \"10s\", \"5m\"",
            Kind::DurationOrInfinity => {
                "a duration such as \"250ms\", \"10s\", \"1m30s\", or \"infinity\""
            }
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
            ("infinity", Kind::DurationOrInfinity | Kind::Shutdown) => {
                return Some(TypedValue::Infinity);
            }
            ("brutal_kill", Kind::Shutdown) => return Some(TypedValue::BrutalKill),
            _ => {}
        }
        match quantities::duration(&text) {
            Ok(duration)
                if matches!(kind, Kind::Seconds)
                    && (duration.is_zero() || duration.subsec_nanos() > 0) =>
            {
                let name = self.key.name;
                let message =
                    format!("`{name}` cannot be \"{text}\": Erlang/OTP counts in whole seconds");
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

    pub(super) fn octal(&mut self) -> Option<TypedValue> {
        if let Data::Integer(number) = self.value.data {
            if self.vars.report.sources.text(self.value.span).starts_with("0o")
                && (0..=0o777).contains(&number)
            {
                return u32::try_from(number).ok().map(TypedValue::Mask);
            }
            // The user may mean the digits as octal (22), or may have copied a decimal value (18
            // for 0022).
            let written = self.vars.report.sources.text(self.value.span).to_owned();
            let is_octal = |text: &String| quantities::octal(text).is_ok();
            let meant =
                Some(format!("{written:0>4}")).filter(is_octal).or(Some(format!("{number:04o}")));
            let hint = meant
                .filter(is_octal)
                .map(|meant| format!("write \"{meant}\""))
                .unwrap_or_default();
            return self.wrong_type("an octal number in quotes", &hint);
        }
        self.parse_with(quantities::octal, "an octal number such as \"0022\"").map(TypedValue::Mask)
    }

    pub(super) fn cpus(&mut self) -> Option<TypedValue> {
        let cpus = match self.value.data {
            // An integer is the right type, so only its range can be wrong.
            Data::Integer(cpu) => match quantities::cpus(&cpu.to_string()) {
                Ok(cpus) => cpus,
                Err(misread) => {
                    self.report_parse_error(self.value.span, &misread);
                    return None;
                }
            },
            _ => self.parse_with(quantities::cpus, "CPU numbers and ranges such as \"2-3,6\"")?,
        };
        Some(TypedValue::Text(quantities::show_cpus(&cpus)))
    }

    pub(super) fn signal(&mut self) -> Option<TypedValue> {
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

    pub(super) fn statuses(&mut self) -> Option<TypedValue> {
        let Some(list) = self.value.list() else {
            return self.wrong_type("a list of exit codes and signals", "");
        };

        let mut statuses = Vec::new();
        for element in list {
            if self.vars.report.is_stopped() {
                return None;
            }

            let status = match &element.data {
                Data::Integer(number) => quantities::exit_code(*number),
                Data::Text(text) => {
                    let Some(text) = self.vars.expand_to_string(element.span, text, self.context)
                    else {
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
                    self.vars
                        .report
                        .error(element.span, message)
                        .allowed("0 to 255, or signal names");
                }
            }
        }
        Some(TypedValue::Statuses(statuses))
    }

    pub(super) fn account(&mut self) -> Option<TypedValue> {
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

    pub(super) fn rlimit(&mut self) -> Option<TypedValue> {
        if let Data::Integer(number) = self.value.data {
            return match u64::try_from(number) {
                Ok(number) => Some(TypedValue::Rlimit(number, number)),
                Err(_) => self.invalid("cannot be negative", "use \"infinity\" for no limit"),
            };
        }
        let what = "a number, a size such as \"10M\", \"infinity\", or \"soft:hard\"";
        self.parse_with(quantities::rlimit, what).map(|(soft, hard)| TypedValue::Rlimit(soft, hard))
    }

    pub(super) fn strings(&mut self, one: bool) -> Option<TypedValue> {
        match &self.value.data {
            Data::List(list) => self.vars.expand_list(list, self.context).map(TypedValue::Strings),
            Data::Text(text) if one || is_one_variable(text) => {
                let datum = self.vars.expand(self.value.span, text, self.context)?;
                Some(TypedValue::Strings(datum.elements()))
            }
            Data::Text(text) => {
                self.wrong_type("a list of strings", &format!("write [{}]", quoted(text)))
            }
            _ => self.wrong_type("a list of strings", ""),
        }
    }
}
