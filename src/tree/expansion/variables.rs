//! Substitutes `${...}` in strings, and manages the scopes of variables.
//!
//! * Each file has its own scope, which holds its `[vars]`. A flag, an environment variable, a layer or the
//!   including file may override them.
//! * A value sees the scope of the file in which it is written, wherever it is used.
//! * Variables are computed on first use, so their order does not matter. A variable that is needed while it
//!   is being computed is a cycle.

use crate::util::values::{encoding, nearest};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::expression::{self, Expression};
use crate::plan::command_line;
use crate::tree::files::Files;
use crate::tree::service::environment::is_secret_name;
use crate::tree::syntax::layers::describe_io_error;
use crate::tree::syntax::value::{Data, Value};
use crate::util::diagnostic::Report;
use crate::util::diagnostic::source::{Relocation, Span};
use crate::util::input::limits::{self, Exceeded};

/// The value of a variable.
#[derive(Clone, Debug, PartialEq)]
pub enum Datum {
    /// A string.
    Text(String),
    /// An integer.
    Integer(i64),
    /// A boolean.
    Boolean(bool),
    /// A list of strings.
    List(Vec<String>),
}

/// The current item of an enclosing `each`.
#[derive(Clone, Debug)]
pub struct Item {
    /// The name of the item's variable: the `x` in `each.x`.
    pub name: String,
    /// The scope in which the item is visible.
    pub scope: usize,
    /// The value of `${x}`, or `None` if the item is a table.
    pub datum: Option<Datum>,
    /// The values of `${x.field}`.
    pub fields: BTreeMap<String, Datum>,
    /// The value of `${x.index}`.
    pub index: usize,
}

/// The context in which a value is expanded.
#[derive(Clone, Copy, Debug, Default)]
pub struct Context<'a> {
    /// The items of the enclosing `each` keys, with the innermost last.
    pub items: &'a [Item],
    /// The values of `${id}` and `${path}`, if the value belongs to a child.
    pub id_and_path: Option<(&'a str, &'a str)>,
    /// How variables are treated.
    pub mode: Mode,
}

/// How the variables in a value are treated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// All variables are substituted.
    #[default]
    Replace,
    /// Variables are substituted, except that `${arg.name}` is kept until an instance of the template starts.
    Template,
    /// Values with variables are skipped, so that only literal values are checked.
    Literal,
}

/// The value of a variable and its origin.
#[derive(Clone, Debug, PartialEq)]
pub struct Variable {
    /// The value.
    pub datum: Datum,
    /// Where the value comes from.
    pub origin: Origin,
}

/// Where the value of a variable comes from.
#[derive(Clone, Debug, PartialEq)]
pub enum Origin {
    /// A position in a file.
    File(Span),
    /// A `--var` flag.
    Flag,
    /// A `WOODWARD_VAR_NAME` environment variable.
    Environment,
}

/// Everything that a `${...}` can refer to, together with the files and diagnostics of the tree that is being
/// read.
#[derive(Clone, Debug, Default)]
pub struct Variables {
    /// The diagnostics so far.
    pub report: Report,
    /// The value of `${tree}`, once the root's ID is known.
    pub tree: Option<String>,
    /// The value of `${host}`.
    pub host: String,
    /// The source of the files.
    pub files: Files,
    /// Whether the tree may have tasks, because it is embedded or is only described.
    pub has_tasks: bool,
    /// Whether the tree is read by a program that embeds woodward.
    pub is_embedded: bool,
    /// The mapping of paths, if the tree will run from another directory.
    pub relocation: Option<Relocation>,
    /// The values of `${env.NAME}`.
    pub environment: BTreeMap<String, String>,
    /// The names in `environment` that come from an environment file. Their values are never shown.
    pub secrets: BTreeSet<String>,
    used_secrets: BTreeSet<String>,
    scopes: Vec<BTreeMap<String, VariableState>>,
    /// The variables that are being computed, outermost first.
    computing: Vec<String>,
    /// How many `${env.NAME:-...}` enclose the text that is being expanded.
    default_depth: usize,
    /// The bytes that the expansion has produced so far.
    pub expanded: usize,
    /// The bytes of the files that were used so far; a file that is included twice counts twice.
    file_bytes: usize,
    /// The files that were read. Clones share them, because a pipe can be read only once.
    contents: Rc<RefCell<Contents>>,
}

type Contents = BTreeMap<PathBuf, Result<Rc<[u8]>, (io::ErrorKind, String)>>;

#[derive(Clone, Debug)]
enum VariableState {
    Unevaluated(Value),
    Evaluating,
    Evaluated(Variable),
    Failed,
}

/// The reason why a `${...}` has no value.
enum ExpandError {
    /// An error to report at this range of the string.
    At { range: Range<usize>, message: String, hint: Option<String> },
    /// The error has already been reported, or the value is skipped in this mode.
    Silent,
}

impl Variables {
    /// Returns the contents of a file of this tree.
    pub fn read(&mut self, path: &Path) -> io::Result<Rc<[u8]>> {
        limits::TOTAL_FILE_SIZE.check(self.file_bytes)?;
        let read =
            || self.files.read(path).map(Rc::from).map_err(|error| (error.kind(), describe_io_error(&error)));
        let contents = self.contents.borrow_mut().entry(path.to_owned()).or_insert_with(read).clone();
        let bytes = contents.map_err(|(kind, message)| io::Error::new(kind, message))?;
        limits::TOTAL_FILE_SIZE.add(&mut self.file_bytes, bytes.len())?;
        Ok(bytes)
    }

    /// Counts bytes that the expansion produces. Returns false if the reading has to stop.
    pub fn count_expanded(&mut self, span: Span, bytes: usize) -> bool {
        if let Err(exceeded) = limits::EXPANDED_SIZE.add(&mut self.expanded, bytes) {
            self.report.exceeded(Some(span), exceeded);
        }
        !self.report.is_stopped()
    }

    fn exceeded(&mut self, span: Span, exceeded: Exceeded) -> ExpandError {
        self.report.exceeded(Some(span), exceeded);
        ExpandError::Silent
    }

    /// Creates an empty scope and returns its index.
    pub fn new_scope(&mut self) -> usize {
        self.scopes.push(BTreeMap::new());
        self.scopes.len() - 1
    }

    /// Declares a variable with its unevaluated value from a file.
    pub fn declare(&mut self, scope: usize, name: &str, value: Value) {
        self.scopes[scope].insert(name.to_owned(), VariableState::Unevaluated(value));
    }

    /// Overrides a variable with a value from outside its file.
    pub fn set(&mut self, scope: usize, name: &str, variable: Variable) {
        self.scopes[scope].insert(name.to_owned(), VariableState::Evaluated(variable));
    }

    /// Returns the names that are declared in a scope.
    pub fn names(&self, scope: usize) -> Vec<String> {
        self.scopes[scope].keys().cloned().collect()
    }

    /// Returns a variable's value as it is written, if it has not been evaluated yet.
    pub fn unevaluated(&self, scope: usize, name: &str) -> Option<&Value> {
        match self.scopes[scope].get(name) {
            Some(VariableState::Unevaluated(value)) => Some(value),
            _ => None,
        }
    }

    /// Evaluates all variables of a scope and returns the valid ones. A variable that was declared again is
    /// evaluated again.
    pub fn evaluate_scope(&mut self, scope: usize) -> Vec<(String, Variable)> {
        let mut all = Vec::new();
        for name in self.names(scope) {
            if let Ok(Some(variable)) = self.variable(scope, &name) {
                all.push((name, variable));
            }
        }
        all
    }

    /// Substitutes the variables in a string. Returns `None` if an error was reported, or if the value is
    /// skipped in this mode.
    pub fn expand(&mut self, span: Span, text: &str, context: &Context<'_>) -> Option<Datum> {
        if self.report.is_stopped() {
            return None;
        }
        match self.substitute(span, text, context) {
            Ok(datum) => self.count_expanded(span, datum.size()).then_some(datum),
            Err(ExpandError::Silent) => None,
            Err(ExpandError::At { range, message, hint }) => {
                let at = self.subspan(span, text, &range);
                self.report.error(at, message).maybe_hint(hint);
                None
            }
        }
    }

    /// Like [`Variables::expand`], but the result must not be a list.
    pub fn expand_to_string(&mut self, span: Span, text: &str, context: &Context<'_>) -> Option<String> {
        match self.expand(span, text, context)? {
            Datum::List(_) => {
                self.report.error(span, "expected one string, found a list of strings");
                None
            }
            datum => Some(datum.to_string()),
        }
    }

    /// Returns the span of `range` within a string value. If the string differs from its source text, for
    /// example because of escapes, returns the whole `span`.
    pub fn subspan(&self, span: Span, text: &str, range: &Range<usize>) -> Span {
        let written = self.report.sources.text(span);
        let quotes = match written {
            _ if written == text => Some(0),
            _ if written.len() == text.len() + 2 && written.get(1..written.len() - 1) == Some(text) => {
                Some(1)
            }
            _ => None,
        };
        let piece = u32::try_from(range.start).ok().zip(u32::try_from(range.end.max(range.start + 1)).ok());
        match (quotes, piece) {
            (Some(quotes), Some((start, end))) => {
                let from = span.start + quotes;
                Span { start: from + start, end: from + end, ..span }
            }
            _ => span,
        }
    }

    fn substitute(&mut self, span: Span, text: &str, context: &Context<'_>) -> Result<Datum, ExpandError> {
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
                let message =
                    "a list can only be used as a whole element or argument, not as part of a string";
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
            let name =
                &rest[..rest.find(|c: char| !(c.is_ascii_alphanumeric() || c == '_')).unwrap_or(rest.len())];
            let tail = &rest[name.len()..];
            let value = self.env(name);
            let missing = if value.is_some() { "is empty" } else { "is not set" };
            // As in a shell, `:-` and `:?` treat an empty variable like an unset one.
            let set = value.filter(|value| !value.is_empty()).map(Datum::Text);
            if let Some(default) = tail.strip_prefix(":-") {
                return set
                    .map_or_else(|| self.default_value(span, default, context), Ok)
                    .map_err(|fault| fault.widen_to(inner));
            }
            if let Some(message) = tail.strip_prefix(":?") {
                return set.ok_or_else(|| error_at(0..inner.len(), format!("{name} {missing}: {message}")));
            }
        }
        let expression = expression::parse(inner).map_err(|wrong| ExpandError::At {
            range: wrong.range,
            message: wrong.message,
            hint: shell_syntax_hint(inner),
        })?;
        match expression {
            Expression::Name(name, range) => self.look_up(span, &name, range, context),
            expression => self.evaluate_integer(span, &expression, context).map(Datum::Integer),
        }
    }

    /// Expands the default of a `${env.NAME:-...}`.
    fn default_value(&mut self, span: Span, text: &str, context: &Context<'_>) -> Result<Datum, ExpandError> {
        limits::NESTING.check(self.default_depth + 1).map_err(|over| self.exceeded(span, over))?;
        self.default_depth += 1;
        let datum = self.substitute(span, text, context);
        self.default_depth -= 1;
        datum
    }

    /// Returns an environment variable, and records its use if it is a secret.
    fn env(&mut self, name: &str) -> Option<String> {
        if self.secrets.contains(name) || is_secret_name(name) {
            self.used_secrets.insert(name.to_owned());
        }
        self.environment.get(name).cloned()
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
                datum
                    .integer()
                    .ok_or_else(|| error_at(range.clone(), format!("`{name}` is {datum:#}, not an integer")))
            }
        }
    }

    /// Returns the value of a name: an `each` item, a built-in variable, or a variable of the file's scope.
    fn look_up(
        &mut self,
        span: Span,
        name: &str,
        range: Range<usize>,
        context: &Context<'_>,
    ) -> Result<Datum, ExpandError> {
        let scope = self.report.sources.file(span.file).scope;
        let (first, rest) = name.split_once('.').map_or((name, None), |(first, rest)| (first, Some(rest)));
        if let Some(item) = context.items.iter().rev().find(|item| item.name == first && item.scope == scope)
        {
            return item.get(rest).ok_or_else(|| item.unknown_field(rest, range));
        }
        let text = |text: &str| Ok(Datum::Text(text.to_owned()));
        match (first, rest) {
            ("env", Some(variable)) => match self.env(variable) {
                Some(value) => text(&value),
                None => Err(ExpandError::At {
                    range,
                    message: format!("{variable} is not set in woodward's environment"),
                    hint: Some(format!("give it a default: ${{env.{variable}:-...}}")),
                }),
            },
            ("arg", Some(_)) if context.mode == Mode::Template => Ok(Datum::Text(format!("${{{name}}}"))),
            ("arg", Some(_)) => Err(error_at(range, format!("`{name}` is available only in a template"))),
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
        &self,
        scope: usize,
        name: &str,
        range: Range<usize>,
        context: &Context<'_>,
    ) -> ExpandError {
        let items = context.items.iter().filter(|item| item.scope == scope).map(|item| item.name.as_str());
        let known = self.scopes[scope]
            .keys()
            .map(String::as_str)
            .chain(items)
            .chain(["tree", "host", "dir", "id", "path"]);
        let hint = nearest(name, known).map(|name| format!("did you mean `{name}`?"));
        let environment = match self.environment.contains_key(name) {
            true => Some(format!("did you mean `env.{name}`?")),
            // An upper-case name is probably meant as an environment variable that is set where the tree will
            // run.
            false if name.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_') => {
                Some(format!("write ${{env.{name}:-...}}, or $${{{name}}} for a shell to expand it"))
            }
            false => None,
        };
        ExpandError::At { range, message: format!("unknown variable `{name}`"), hint: hint.or(environment) }
    }

    /// Returns a variable of `[vars]`, evaluating it if necessary, or `None` if it is not declared.
    fn variable(&mut self, scope: usize, name: &str) -> Result<Option<Variable>, ExpandError> {
        let Some(state) = self.scopes[scope].get_mut(name) else { return Ok(None) };
        let value = match std::mem::replace(state, VariableState::Evaluating) {
            VariableState::Evaluated(variable) => {
                *state = VariableState::Evaluated(variable.clone());
                return Ok(Some(variable));
            }
            VariableState::Failed => {
                *state = VariableState::Failed;
                return Err(ExpandError::Silent);
            }
            VariableState::Evaluating => {
                let from = self.computing.iter().position(|link| link == name).unwrap_or(0);
                let chain = self.computing[from..].join(" -> ");
                return Err(error_at(
                    0..name.len(),
                    format!("variable `{name}` refers to itself: {chain} -> {name}"),
                ));
            }
            VariableState::Unevaluated(value) => value,
        };
        self.computing.push(name.to_owned());
        let datum = if let Err(exceeded) = limits::NESTING.check(self.computing.len()) {
            self.report.exceeded(Some(value.span), exceeded);
            None
        } else {
            self.evaluate(&value)
        };
        self.computing.pop();
        let variable = datum.map(|datum| Variable { datum, origin: Origin::File(value.span) });
        let state = variable.clone().map_or(VariableState::Failed, VariableState::Evaluated);
        self.scopes[scope].insert(name.to_owned(), state);
        variable.map(Some).ok_or(ExpandError::Silent)
    }

    /// Evaluates the value of a variable outside any child or `each`.
    pub fn evaluate(&mut self, value: &Value) -> Option<Datum> {
        self.evaluate_in(value, &Context::default())
    }

    /// Evaluates a string, integer, boolean or list of strings, substituting its variables.
    pub fn evaluate_in(&mut self, value: &Value, context: &Context<'_>) -> Option<Datum> {
        match &value.data {
            Data::Text(text) => self.expand(value.span, text, context),
            Data::Integer(number) => Some(Datum::Integer(*number)),
            Data::Boolean(boolean) => Some(Datum::Boolean(*boolean)),
            Data::List(list) => self.expand_list(list, context).map(Datum::List),
            _ => {
                let kind = value.type_name();
                self.report
                    .error(value.span, format!("{kind} cannot be the value of a variable"))
                    .allowed("a string, an integer, a boolean, a list of strings");
                None
            }
        }
    }

    /// Expands a list of strings. An element that expands to a list is spliced in.
    pub fn expand_list(&mut self, list: &[Value], context: &Context<'_>) -> Option<Vec<String>> {
        let mut all = Some(Vec::new());
        let mut spliced = 0;
        for element in list {
            let datum = match &element.data {
                Data::Text(text) => self.expand(element.span, text, context),
                _ => {
                    let kind = element.type_name();
                    self.report.error(element.span, format!("expected a string in this list, found {kind}"));
                    None
                }
            };
            if let Some(Datum::List(list)) = &datum
                && let Err(exceeded) =
                    limits::VALUE_SIZE.add(&mut spliced, list.iter().map(|text| text.len() + 1).sum())
            {
                self.report.exceeded(Some(element.span), exceeded);
                return None;
            }
            all = match (all, datum) {
                (Some(mut all), Some(datum)) => {
                    all.extend(datum.elements());
                    Some(all)
                }
                _ => None,
            };
        }
        all
    }
}

impl Datum {
    /// Returns roughly how many bytes a copy takes.
    fn size(&self) -> usize {
        match self {
            Datum::Text(text) => text.len(),
            Datum::List(list) => list.iter().map(|text| size_of::<String>() + text.len()).sum(),
            Datum::Integer(_) | Datum::Boolean(_) => 0,
        }
    }

    /// Returns the elements of a list. Any other value becomes a single element.
    pub fn elements(self) -> Vec<String> {
        match self {
            Datum::List(list) => list,
            datum => vec![datum.to_string()],
        }
    }

    /// Returns the value as an integer, parsing it if it is a string.
    pub fn integer(&self) -> Option<i64> {
        match self {
            Datum::Integer(number) => Some(*number),
            Datum::Text(text) => text.parse().ok(),
            _ => None,
        }
    }

    /// Returns the value as a boolean, parsing it if it is a string.
    pub fn boolean(&self) -> Option<bool> {
        match self {
            Datum::Boolean(boolean) => Some(*boolean),
            Datum::Text(text) => match &*text.to_ascii_lowercase() {
                "true" | "yes" | "on" | "1" => Some(true),
                "false" | "no" | "off" | "0" => Some(false),
                _ => None,
            },
            _ => None,
        }
    }

    /// Parses `text` as a value of the same type as this one.
    pub fn parse_same_type(&self, text: &str) -> Option<Datum> {
        match self {
            Datum::Text(_) => Some(Datum::Text(text.to_owned())),
            Datum::Integer(_) => text.parse().ok().map(Datum::Integer),
            Datum::Boolean(_) => text.parse().ok().map(Datum::Boolean),
            Datum::List(_) => Some(Datum::List(text.split_whitespace().map(str::to_owned).collect())),
        }
    }
}

/// The plain form is the text that is substituted into strings. The alternate form (`{:#}`) is TOML syntax.
impl std::fmt::Display for Datum {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Datum::Text(text) if f.alternate() => write!(f, "{}", quoted(text)),
            Datum::Text(text) => f.write_str(text),
            Datum::Integer(number) => write!(f, "{number}"),
            Datum::Boolean(boolean) => write!(f, "{boolean}"),
            Datum::List(list) => {
                write!(f, "[{}]", list.iter().map(|text| quoted(text)).collect::<Vec<_>>().join(", "))
            }
        }
    }
}

/// Returns `text` as a TOML string literal.
pub fn quoted(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '\n' => out.push_str("\\n"),
            '\t' => out.push_str("\\t"),
            c if c.is_control() => out.push_str(&format!("\\u{:04X}", c as u32)),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

impl Item {
    /// Returns roughly how many bytes a copy takes.
    pub fn size(&self) -> usize {
        let fields = self.fields.iter().map(|(name, datum)| size_of::<Datum>() + name.len() + datum.size());
        size_of::<Item>() + self.name.len() + self.datum.iter().map(Datum::size).chain(fields).sum::<usize>()
    }

    fn get(&self, field: Option<&str>) -> Option<Datum> {
        match field {
            None => self.datum.clone(),
            Some("index") => i64::try_from(self.index).ok().map(Datum::Integer),
            Some(field) => self.fields.get(field).cloned(),
        }
    }

    fn unknown_field(&self, field: Option<&str>, range: Range<usize>) -> ExpandError {
        let name = &self.name;
        let fields = || self.fields.keys().map(String::as_str).chain(["index"]);
        let (message, hint) = match field {
            None => (
                format!("`{name}` is a table"),
                fields().next().map(|field| format!("use one of its fields, such as `{name}.{field}`")),
            ),
            Some(field) => (
                format!("this `{name}` has no field `{field}`"),
                nearest(field, fields()).map(|field| format!("did you mean `{name}.{field}`?")),
            ),
        };
        ExpandError::At { range, message, hint }
    }
}

/// Returns a hint for the contents of a `${...}` that look like shell syntax.
fn shell_syntax_hint(inner: &str) -> Option<String> {
    let begins = inner.starts_with(|c: char| c.is_ascii_alphabetic() || "_#!@*?".contains(c));
    let name = inner.find(|c: char| !(c.is_ascii_alphanumeric() || c == '_')).unwrap_or(inner.len());
    let rest = &inner[name..];
    if name > 0 && (rest.starts_with(":-") || rest.starts_with(":?")) {
        return Some(format!("write ${{env.{inner}}}, or $${{{inner}}} for a shell to expand it"));
    }
    (begins && !inner.contains(' ')).then(|| format!("write $${{{inner}}} for a shell to expand it"))
}

fn error_at(range: Range<usize>, message: impl Into<String>) -> ExpandError {
    ExpandError::At { range, message: message.into(), hint: None }
}

/// Escapes `${` in a template, so that the value of a variable is not expanded again when an instance starts.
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
            ExpandError::At { message, hint: Some(hint), .. } if hint.starts_with("write $") => {
                ExpandError::At { range: variable.clone(), message, hint: Some(hint) }
            }
            fault => fault,
        }
    }

    /// Widens the error's range to all of `text`.
    fn widen_to(self, text: &str) -> ExpandError {
        match self {
            ExpandError::At { message, hint, .. } => ExpandError::At { range: 0..text.len(), message, hint },
            ExpandError::Silent => ExpandError::Silent,
        }
    }
}
