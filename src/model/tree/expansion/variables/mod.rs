//! Manages the scopes of variables, and evaluates each variable when it is first used.
//!
//! * Each file has its own scope, which holds its `[vars]`. A flag, an environment variable, a
//!   layer or the including file may override them.
//! * A value sees the scope of the file in which it is written, wherever it is used.
//! * Variables are computed on first use, so their order does not matter. A variable that is needed
//!   while it is being computed is a cycle.

mod allowed;
mod datum;
mod substitute;

pub(crate) use allowed::{align_declarations, default_value};
pub(crate) use datum::{Datum, Item, quoted};

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use crate::tree::syntax::files::Files;
use crate::tree::syntax::layers::describe_io_error;
use crate::tree::syntax::value::{Data, Value};
use crate::util::diagnostic::Report;
use crate::util::diagnostic::source::{Relocation, Span};
use crate::util::input::limits;
use substitute::{ExpandError, error_at};

/// The context in which a value is expanded.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Context<'a> {
    /// The items of the enclosing `each` keys, with the innermost last.
    pub items: &'a [Item],
    /// The values of `${id}` and `${path}`, if the value belongs to a child.
    pub id_and_path: Option<(&'a str, &'a str)>,
    /// How variables are treated.
    pub mode: Mode,
}

/// How the variables in a value are treated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    /// All variables are substituted.
    #[default]
    Replace,
    /// Variables are substituted, except that `${arg.name}` is kept until an instance of the
    /// template starts.
    Template,
    /// Values with variables are skipped, so that only literal values are checked.
    Literal,
}

/// The value of a variable and its origin.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Variable {
    /// The value.
    pub datum: Datum,
    /// Where the value comes from.
    pub origin: Origin,
}

/// Where the value of a variable comes from.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Origin {
    /// A position in a file.
    File(Span),
    /// A `--var` flag.
    Flag,
    /// A `WOODWARD_VAR_NAME` environment variable.
    Environment,
}

/// Everything that a `${...}` can refer to, together with the files and diagnostics of the tree
/// that is being read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Variables {
    /// The diagnostics so far.
    pub report: Report,
    /// The facts so far that decide whether the files may take effect.
    pub admission: crate::tree::Admission,

    // The inputs.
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
    /// Whether the tree file is that of another tool, or the stored conversion of such a file.
    pub is_converted: bool,
    /// The programs of a converted `supervisord.conf` that have not been planned yet, by path.
    pub programs: BTreeMap<String, crate::plan::supervisord::Program>,
    /// The groups that the running `supervisord.conf` no longer has.
    pub(crate) removed_groups: crate::plan::supervisord::RemovedGroups,
    /// The `--var` flags, which such a conversion can depend on.
    pub flags: Vec<(String, String)>,
    /// The mapping of paths, if the tree will run from another directory.
    pub relocation: Option<Relocation>,
    /// The values of `${env.NAME}`.
    pub environment: BTreeMap<String, String>,

    // Secrets.
    /// The names in `environment` that come from an environment file. Their values are never
    /// shown.
    pub secrets: BTreeSet<String>,
    used_secrets: BTreeSet<String>,
    /// The values in `environment` that the tree refers to.
    pub(in crate::tree) used_values: BTreeSet<String>,

    // The expansion in progress.
    scopes: Vec<BTreeMap<String, VariableState>>,
    /// The allowed values of the variables that list them, by scope and name.
    allowed: BTreeMap<(usize, String), Vec<Datum>>,
    /// The variables that are being computed, outermost first.
    computing: Vec<String>,
    /// How many `${env.NAME:-...}` enclose the text that is being expanded.
    default_depth: usize,
    /// The bytes that the expansion has produced so far.
    pub expanded: usize,
    /// The values that services have copied from their supervisors so far.
    inherited: usize,

    // What has been used.
    /// Whether an expansion has used `${id}` or `${path}` since this was last reset.
    pub(crate) has_used_path: bool,
    /// Whether an expansion has used `${env.NAME}`.
    pub(crate) has_used_environment: bool,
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

impl Variables {
    /// Returns the contents of a file of this tree.
    pub fn read(&mut self, path: &Path) -> io::Result<Rc<[u8]>> {
        self.read_with(path, Files::read)
    }

    /// Like [`Variables::read`], for a file that may be in a directory of a service.
    pub(crate) fn read_untrusted(&mut self, path: &Path) -> io::Result<Rc<[u8]>> {
        self.read_with(path, Files::read_untrusted)
    }

    /// Returns the paths of the files that this tree has tried to read.
    pub(crate) fn files_read(&self) -> Vec<PathBuf> {
        self.contents.borrow().keys().cloned().collect()
    }

    fn read_with(
        &mut self,
        path: &Path,
        read: fn(&Files, &Path) -> io::Result<Vec<u8>>,
    ) -> io::Result<Rc<[u8]>> {
        limits::TOTAL_FILE_SIZE.check(self.file_bytes)?;
        let read = || {
            read(&self.files, path)
                .map(Rc::from)
                .map_err(|error| (error.kind(), describe_io_error(&error)))
        };
        let contents =
            self.contents.borrow_mut().entry(path.to_owned()).or_insert_with(read).clone();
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

    /// Counts values that a service copies from its supervisors. Returns false if the reading has
    /// to stop.
    pub(crate) fn count_inherited(&mut self, span: Span, values: usize) -> bool {
        if let Err(exceeded) = limits::INHERITED_VALUES.add(&mut self.inherited, values) {
            self.report.exceeded(Some(span), exceeded);
        }
        !self.report.is_stopped()
    }

    /// Creates an empty scope and returns its index.
    pub fn new_scope(&mut self) -> usize {
        self.scopes.push(BTreeMap::new());
        self.scopes.len() - 1
    }

    /// Declares a variable with its unevaluated value from a file.
    pub fn declare(&mut self, scope: usize, name: &str, value: Value) {
        let mut state = VariableState::Unevaluated(default_value(&value).clone());
        if let Some(table) = value.table() {
            match self.read_allowed(name, table) {
                Some(allowed) => {
                    self.allowed.insert((scope, name.to_owned()), allowed);
                }
                None => state = VariableState::Failed,
            }
        }
        self.scopes[scope].insert(name.to_owned(), state);
    }

    /// Overrides a variable with a value from outside its file.
    pub fn set(&mut self, scope: usize, name: &str, variable: Variable) {
        self.scopes[scope].insert(name.to_owned(), VariableState::Evaluated(variable));
    }

    /// Returns the names that are declared in a scope.
    pub fn names(&self, scope: usize) -> Vec<String> {
        self.scopes[scope].keys().cloned().collect()
    }

    /// Returns the values of the variables with a secret name, including those of included files.
    pub(in crate::tree) fn secret_values(&self) -> std::collections::BTreeSet<String> {
        let mut values = std::collections::BTreeSet::new();
        for (name, state) in self.scopes.iter().flatten() {
            // A very short value would match unrelated text.
            if let VariableState::Evaluated(Variable { datum: Datum::Text(text), .. }) = state
                && crate::util::secrets::names_a_secret(name)
                && text.len() >= 4
            {
                values.insert(text.clone());
            }
        }
        values
    }

    /// Returns whether a scope declares a variable.
    pub(crate) fn is_declared(&self, scope: usize, name: &str) -> bool {
        self.scopes[scope].contains_key(name)
    }

    /// Returns the name in a scope that is most similar to one that is not declared.
    pub(crate) fn suggest(&mut self, scope: usize, name: &str) -> Option<&str> {
        self.report.suggest(name, self.scopes[scope].keys().map(String::as_str))
    }

    /// Returns a variable's value as it is written, if it has not been evaluated yet.
    pub fn unevaluated(&self, scope: usize, name: &str) -> Option<&Value> {
        match self.scopes[scope].get(name) {
            Some(VariableState::Unevaluated(value)) => Some(value),
            _ => None,
        }
    }

    /// Evaluates all variables of a scope and returns the valid ones. A variable that was declared
    /// again is evaluated again.
    pub fn evaluate_scope(&mut self, scope: usize) -> Vec<(String, Variable)> {
        let mut all = Vec::new();
        for name in self.names(scope) {
            let Ok(Some(variable)) = self.variable(scope, &name) else { continue };
            if self.check_allowed(scope, &name, &variable) {
                all.push((name, variable));
            } else {
                // Its uses would only repeat the error.
                self.scopes[scope].insert(name, VariableState::Failed);
            }
        }
        all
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
        let mut all = Vec::new();
        // The loop continues after an error, so that it reports every element.
        let mut is_complete = true;
        let mut spliced = 0;
        for element in list {
            if self.report.is_stopped() {
                return None;
            }

            let datum = match &element.data {
                Data::Text(text) => self.expand(element.span, text, context),
                _ => {
                    let kind = element.type_name();
                    self.report.error(
                        element.span,
                        format!("expected a string in this list, found {kind}"),
                    );
                    None
                }
            };

            if let Some(Datum::List(list)) = &datum
                && let Err(exceeded) = limits::VALUE_SIZE
                    .add(&mut spliced, list.iter().map(|text| text.len() + 1).sum())
            {
                self.report.exceeded(Some(element.span), exceeded);
                return None;
            }

            match datum {
                Some(datum) if is_complete => all.extend(datum.elements()),
                _ => is_complete = false,
            }
        }
        is_complete.then_some(all)
    }
}
