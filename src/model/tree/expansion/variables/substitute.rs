//! Substitutes `${...}` in strings.

use std::ops::Range;

use super::{Context, Datum, Item, Mode, Variables};
use crate::plan::command_line;
use crate::tree::expansion::expression::{self, Expression};
use crate::tree::service::environment::{is_secret_name, may_be_secret};
use crate::util::diagnostic::source::Span;
use crate::util::input::limits::{self, Exceeded};
use crate::util::values::{encoding, nearest};

/// The reason why a `${...}` has no value.
pub(super) enum ExpandError {
    /// An error to report at this range of the string.
    At { range: Range<usize>, message: String, hint: Option<Hint> },
    /// The error has already been reported, or the value is skipped in this mode.
    Silent,
}

impl Variables {
    /// Substitutes the variables in a string. Returns `None` if an error was reported, or if the
    /// value is skipped in this mode.
    pub fn expand(&mut self, span: Span, text: &str, context: &Context<'_>) -> Option<Datum> {
        if self.report.is_stopped() {
            return None;
        }
        match self.substitute(span, text, context) {
            Ok(datum) => self.count_expanded(span, datum.size()).then_some(datum),
            Err(ExpandError::Silent) => None,
            Err(ExpandError::At { range, message, hint }) => {
                let at = self.subspan(span, text, &range);
                self.report
                    .error(at, message)
                    .maybe_hint(hint.map(|(Hint::Advice(text) | Hint::Replacement(text))| text));
                None
            }
        }
    }

    /// Like [`Variables::expand`], but the result must not be a list.
    pub fn expand_to_string(
        &mut self,
        span: Span,
        text: &str,
        context: &Context<'_>,
    ) -> Option<String> {
        match self.expand(span, text, context)? {
            Datum::List(_) => {
                self.report.error(span, "expected one string, found a list of strings");
                None
            }
            datum => Some(datum.into_string()),
        }
    }

    /// Returns the span of `range` within a string value. If the string differs from its source
    /// text, for example because of escapes, returns the whole `span`.
    pub fn subspan(&self, span: Span, text: &str, range: &Range<usize>) -> Span {
        self.subspans(span, text)(range)
    }

    /// Returns a function that computes [`Variables::subspan`] for any range, and compares the text
    /// only once.
    pub(crate) fn subspans(
        &self,
        span: Span,
        text: &str,
    ) -> impl Fn(&Range<usize>) -> Span + use<> {
        let written = self.report.sources.text(span);
        let quotes = match written {
            _ if written == text => Some(0),
            _ if written.len() == text.len() + 2
                && written.get(1..written.len() - 1) == Some(text) =>
            {
                Some(1)
            }
            _ => None,
        };

        move |range: &Range<usize>| {
            let piece = u32::try_from(range.start)
                .ok()
                .zip(u32::try_from(range.end.max(range.start + 1)).ok());
            match (quotes, piece) {
                (Some(quotes), Some((start, end))) => {
                    let from = span.start + quotes;
                    Span { start: from + start, end: from + end, ..span }
                }
                _ => span,
            }
        }
    }

    fn substitute(
        &mut self,
        span: Span,
        text: &str,
        context: &Context<'_>,
    ) -> Result<Datum, ExpandError> {
        let mut out = String::new();
        let mut at = 0;
        while let Some(dollar) = text[at..].find('$').map(|n| at + n) {
            out.push_str(&text[at..dollar]);
            let rest = &text[dollar..];
            if rest.starts_with("$${") {
                out.push_str(if context.mode == Mode::Template { "$${" } else { "${" });
                at = dollar + 3;
                continue;
            }

            if !rest.starts_with("${") {
                out.push('$');
                at = dollar + 1;
                continue;
            }

            if context.mode == Mode::Literal {
                return Err(ExpandError::Silent);
            }
            let end = command_line::end_of_variable(text, dollar)
                .ok_or_else(|| error_at(dollar..text.len(), "`${` is never closed"))?;
            let datum = self
                .evaluate_braces(span, &text[dollar + 2..end - 1], context)
                .map_err(|fault| fault.shifted(dollar + 2).widen_for_hint(&(dollar..end)))?;

            if dollar == 0 && end == text.len() {
                return Ok(escape(datum, context.mode));
            }
            if let Datum::List(_) = datum {
                let message = "a list can only be used as a whole element or argument, not as part of a string";
                return Err(error_at(dollar..end, message));
            }

            out.push_str(&escape(datum, context.mode).to_string());
            limits::VALUE_SIZE.check(out.len()).map_err(|over| self.exceeded(span, over))?;
            at = end;
        }

        out.push_str(&text[at..]);
        limits::VALUE_SIZE.check(out.len()).map_err(|over| self.exceeded(span, over))?;
        Ok(Datum::Text(out))
    }

    /// Evaluates the text between the braces of one `${...}`.
    fn evaluate_braces(
        &mut self,
        span: Span,
        inner: &str,
        context: &Context<'_>,
    ) -> Result<Datum, ExpandError> {
        if let Some(rest) = inner.trim_start().strip_prefix("env.") {
            let name = &rest[..rest
                .find(|c: char| !(c.is_ascii_alphanumeric() || c == '_'))
                .unwrap_or(rest.len())];
            let tail = &rest[name.len()..];
            let value = self.env(name);
            let missing = if value.is_some() { "is empty" } else { "is not set" };

            // As in a shell, `:-` and `:?` treat an empty variable like an unset one.
            let set = value.filter(|value| !value.is_empty()).map(Datum::Text);
            if let Some(default) = tail.strip_prefix(":-") {
                return match set {
                    Some(datum) => Ok(datum),
                    None => self
                        .default_value(span, default, context)
                        .map_err(|fault| fault.widen_to(inner)),
                };
            }
            if let Some(message) = tail.strip_prefix(":?") {
                return set.ok_or_else(|| {
                    error_at(0..inner.len(), format!("{name} {missing}: {message}"))
                });
            }
        }

        let expression = expression::parse(inner).map_err(|wrong| ExpandError::At {
            range: wrong.range,
            message: wrong.message,
            hint: shell_syntax_hint(inner).map(Hint::Replacement),
        })?;
        match expression {
            Expression::Name(name, range) => self.look_up(span, &name, range, context),
            expression => self.evaluate_integer(span, &expression, context).map(Datum::Integer),
        }
    }

    /// Expands the default of a `${env.NAME:-...}`.
    fn default_value(
        &mut self,
        span: Span,
        text: &str,
        context: &Context<'_>,
    ) -> Result<Datum, ExpandError> {
        limits::NESTING.check(self.default_depth + 1).map_err(|over| self.exceeded(span, over))?;
        self.default_depth += 1;
        let datum = self.substitute(span, text, context);
        self.default_depth -= 1;
        datum
    }

    /// Returns an environment variable, and records its use.
    fn env(&mut self, name: &str) -> Option<String> {
        self.has_used_environment = true;
        self.files.note_variable(name);
        let value = self.environment.get(name)?;
        if self.secrets.contains(name) || (is_secret_name(name) && may_be_secret(name, value)) {
            self.used_secrets.insert(name.to_owned());
        }
        self.used_values.insert(value.clone());
        Some(value.clone())
    }

    /// Returns the values of the secret environment variables that the tree refers to.
    pub fn used_secrets(&self) -> Vec<String> {
        let values = self.used_secrets.iter().filter_map(|name| self.environment.get(name));
        values.filter(|value| !value.is_empty()).cloned().collect()
    }

    fn evaluate_integer(
        &mut self,
        span: Span,
        expression: &Expression,
        context: &Context<'_>,
    ) -> Result<i64, ExpandError> {
        match expression {
            Expression::Number(number) => Ok(*number),
            Expression::Minus(inner) => {
                let inner = self.evaluate_integer(span, inner, context)?;
                inner
                    .checked_neg()
                    .ok_or_else(|| error_at(0..1, format!("-({inner}) does not fit into 64 bits")))
            }
            Expression::Operation(left, operator, right, range) => {
                let left = self.evaluate_integer(span, left, context)?;
                let right = self.evaluate_integer(span, right, context)?;
                expression::compute(left, *operator, right)
                    .map_err(|message| error_at(range.clone(), message))
            }
            Expression::Name(name, range) => {
                if name.starts_with("arg.") && context.mode == Mode::Template {
                    return Err(error_at(
                        range.clone(),
                        format!("`{name}` is a string and cannot be used in arithmetic"),
                    ));
                }

                let datum = self.look_up(span, name, range.clone(), context)?;
                datum.integer().ok_or_else(|| {
                    error_at(range.clone(), format!("`{name}` is {datum:#}, not an integer"))
                })
            }
        }
    }

    /// Returns the value of a name: an `each` item, a built-in variable, or a variable of the
    /// file's scope.
    fn look_up(
        &mut self,
        span: Span,
        name: &str,
        range: Range<usize>,
        context: &Context<'_>,
    ) -> Result<Datum, ExpandError> {
        let scope = self.report.sources.file(span.file).scope;
        let (first, rest) =
            name.split_once('.').map_or((name, None), |(first, rest)| (first, Some(rest)));
        if let Some(item) =
            context.items.iter().rev().find(|item| item.name == first && item.scope == scope)
        {
            return item.get(rest).ok_or_else(|| item.unknown_field(rest, range));
        }

        self.has_used_path |= matches!(first, "id" | "path");
        let text = |text: &str| Ok(Datum::Text(text.to_owned()));
        match (first, rest) {
            ("env", Some(variable)) => match self.env(variable) {
                Some(value) => text(&value),
                None => Err(ExpandError::At {
                    range,
                    message: format!("{variable} is not set in woodward's environment"),
                    hint: Some(Hint::Advice(format!(
                        "give it a default: ${{env.{variable}:-...}}"
                    ))),
                }),
            },
            ("arg", Some(_)) if context.mode == Mode::Template => {
                Ok(Datum::Text(format!("${{{name}}}")))
            }
            ("arg", Some(_)) => {
                Err(error_at(range, format!("`{name}` is available only in a template")))
            }
            ("tree", None) => match &self.tree {
                Some(tree) => text(tree),
                None => Err(error_at(
                    range,
                    "the variable `tree` is the id of the root supervisor and is not available in this key",
                )),
            },
            ("host", None) => text(&self.host),
            ("dir", None) => {
                let dir = &self.report.sources.file(span.file).dir;
                let then = self.relocation.as_ref().map(|moved| moved.destination(dir));
                text(&encoding::from_path(then.as_ref().unwrap_or(dir)))
            }
            ("id" | "path", None) => match context.id_and_path {
                Some((id, path)) => text(if first == "id" { id } else { path }),
                None => Err(error_at(
                    range,
                    format!(
                        "`{first}` refers to the service that uses the value, and there is no service here: this key is not part of a service"
                    ),
                )),
            },
            _ => match self.variable(scope, name).map_err(|fault| fault.shifted(range.start))? {
                Some(variable) => Ok(variable.datum),
                None => Err(self.unknown_variable(scope, name, range, context)),
            },
        }
    }

    fn unknown_variable(
        &mut self,
        scope: usize,
        name: &str,
        range: Range<usize>,
        context: &Context<'_>,
    ) -> ExpandError {
        let items =
            context.items.iter().filter(|item| item.scope == scope).map(|item| item.name.as_str());
        let known = self.scopes[scope]
            .keys()
            .map(String::as_str)
            .chain(items)
            .chain(["tree", "host", "dir", "id", "path"]);
        let hint = self
            .report
            .suggest(name, known)
            .map(|name| Hint::Advice(format!("did you mean `{name}`?")));
        let environment = if self.environment.contains_key(name) {
            Some(Hint::Advice(format!("did you mean `env.{name}`?")))
        } else if name.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_') {
            // An upper-case name is probably meant as an environment variable that is set where the
            // tree will run.
            Some(Hint::Replacement(environment_hint(name, &format!("{name}:-..."))))
        } else {
            None
        };
        ExpandError::At {
            range,
            message: format!("unknown variable `{name}`"),
            hint: hint.or(environment),
        }
    }

    fn exceeded(&mut self, span: Span, exceeded: Exceeded) -> ExpandError {
        self.report.exceeded(Some(span), exceeded);
        ExpandError::Silent
    }
}

impl Item {
    fn unknown_field(&self, field: Option<&str>, range: Range<usize>) -> ExpandError {
        let name = &self.name;
        let fields = || self.fields.keys().map(String::as_str).chain(["index"]);
        let (message, hint) = match field {
            None => (
                format!("`{name}` is a table"),
                fields()
                    .next()
                    .map(|field| format!("use one of its fields, such as `{name}.{field}`")),
            ),
            Some(field) => (
                format!("this `{name}` has no field `{field}`"),
                nearest(field, fields()).map(|field| format!("did you mean `{name}.{field}`?")),
            ),
        };
        ExpandError::At { range, message, hint: hint.map(Hint::Advice) }
    }
}

/// The hint of an [`ExpandError`].
#[derive(Debug)]
pub(in crate::tree) enum Hint {
    Advice(String),
    /// It shows what to write instead of the whole `${...}`.
    Replacement(String),
}

/// Returns the two ways to get an environment variable. Only a shell sees the variables of the
/// service, and a command has no shell unless it names one.
fn environment_hint(for_shell: &str, for_woodward: &str) -> String {
    format!(
        "write ${{env.{for_woodward}}}, or $${{{for_shell}}} in [\"sh\", \"-c\", \"exec ...\"] if it is a variable of the service, as from `environment_file`"
    )
}

/// Returns a hint for the contents of a `${...}` that look like shell syntax.
fn shell_syntax_hint(inner: &str) -> Option<String> {
    let begins = inner.starts_with(|c: char| c.is_ascii_alphabetic() || "_#!@*?".contains(c));
    let name =
        inner.find(|c: char| !(c.is_ascii_alphanumeric() || c == '_')).unwrap_or(inner.len());
    let rest = &inner[name..];
    if name > 0 && (rest.starts_with(":-") || rest.starts_with(":?")) {
        return Some(environment_hint(inner, inner));
    }
    (begins && !inner.contains(' '))
        .then(|| format!("write $${{{inner}}} for a shell to expand it"))
}

pub(super) fn error_at(range: Range<usize>, message: impl Into<String>) -> ExpandError {
    ExpandError::At { range, message: message.into(), hint: None }
}

/// Escapes `${` in a template, so that the value of a variable is not expanded again when an
/// instance starts.
fn escape(datum: Datum, mode: Mode) -> Datum {
    match datum {
        Datum::Text(text) if mode == Mode::Template && !text.starts_with("${arg.") => {
            Datum::Text(text.replace("${", "$${"))
        }
        datum => datum,
    }
}

impl ExpandError {
    /// Shifts the error's range by `by` bytes, for an enclosing text that starts that much earlier.
    fn shifted(self, by: usize) -> ExpandError {
        match self {
            ExpandError::At { range, message, hint } => {
                ExpandError::At { range: range.start + by..range.end + by, message, hint }
            }
            ExpandError::Silent => ExpandError::Silent,
        }
    }

    /// Widens the error's range to the whole `${...}` if its hint is a replacement for all of it.
    fn widen_for_hint(self, variable: &Range<usize>) -> ExpandError {
        match self {
            ExpandError::At { message, hint: Some(hint @ Hint::Replacement(_)), .. } => {
                ExpandError::At { range: variable.clone(), message, hint: Some(hint) }
            }
            fault => fault,
        }
    }

    /// Widens the error's range to all of `text`.
    fn widen_to(self, text: &str) -> ExpandError {
        match self {
            ExpandError::At { message, hint, .. } => {
                ExpandError::At { range: 0..text.len(), message, hint }
            }
            ExpandError::Silent => ExpandError::Silent,
        }
    }
}
