//! What is wrong with a tree file: place, text, underlining, remedy. And the list in which all of it is collected.

pub mod durations;
pub mod encoding;
pub mod moments;
mod nearest;
pub mod quantities;
mod signals;
pub(crate) mod source;

use std::collections::HashSet;
use std::fmt;

pub(crate) use nearest::nearest;
pub use source::Place;
use source::{Sources, Span};

use crate::input::limits::{self, Exceeded};

/// A line that is longer than this is not quoted: every error in it would hold a copy.
const MAX_EXCERPT: usize = 64 << 10;

/// Returns the message of a TOML syntax error, with the parser's recursion limit named like woodward's own limits.
pub(crate) fn toml_message(error: &toml::de::Error) -> String {
    match error.message() {
        message if message.contains("recurs") => Exceeded(limits::TOML_NESTING).to_string(),
        message => message.to_owned(),
    }
}

/// How bad it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// The tree cannot be run.
    Error,
    /// It can, but probably does not do what is wanted.
    Warning,
    /// It can, but not on this host (a program, user or directory is missing): a warning in `check`, an error in
    /// `run`.
    Host,
}

/// One thing that is wrong. Its [`fmt::Display`] is what people see, without a newline at the end.
#[derive(Clone, Debug, PartialEq)]
pub struct Diagnostic {
    /// How bad.
    pub severity: Severity,
    /// What, in one line.
    pub message: String,
    /// Where; `None`: about no place in a file.
    pub place: Option<Place>,
    /// The line of text, and how many characters of it are underlined.
    pub excerpt: Option<(String, u32)>,
    /// A remedy, said beside the underlining.
    pub hint: Option<String>,
    /// What may stand there.
    pub allowed: Option<String>,
}

impl Diagnostic {
    fn new(severity: Severity, message: String) -> Diagnostic {
        Diagnostic { severity, message, place: None, excerpt: None, hint: None, allowed: None }
    }

    /// Adds a remedy.
    pub fn hint(&mut self, hint: impl Into<String>) -> &mut Diagnostic {
        self.hint = Some(hint.into());
        self
    }

    /// Adds a remedy if there is one.
    pub fn maybe_hint(&mut self, hint: Option<String>) -> &mut Diagnostic {
        self.hint = hint.or(self.hint.take());
        self
    }

    /// Adds what may stand there.
    pub fn allowed(&mut self, allowed: impl Into<String>) -> &mut Diagnostic {
        self.allowed = Some(allowed.into());
        self
    }

    /// Names the child it is about in front: the same about another item of an `each` is not said again.
    pub fn about(&mut self, path: &str) -> &mut Diagnostic {
        self.message = format!("{path} {}", self.message);
        self
    }

    /// Names the child it is about.
    pub fn within(&mut self, path: &str) -> &mut Diagnostic {
        if !path.is_empty() {
            self.message = format!("{} in {path}", self.message);
        }
        self
    }

    /// Returns the hint with its secrets masked.
    pub(crate) fn shown_hint(&self) -> Option<String> {
        let hint = crate::secrets::hide(&[], self.hint.as_deref()?);
        let (Some(place), Some((line, width))) = (&self.place, &self.excerpt) else {
            return Some(hint);
        };
        // A hint can quote the underlined value without the name that marks it as a secret.
        let before = (place.column as usize).saturating_sub(1);
        let underlined = |line: &str| line.chars().skip(before).take(*width as usize).collect::<String>();
        let value = underlined(line);
        if value == underlined(&crate::secrets::hide_in_place(line)) {
            return Some(hint);
        }
        Some(hint.replace(&format!("\"{value}\""), &format!("\"{}\"", crate::secrets::HIDDEN)))
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = if self.severity == Severity::Error { "error" } else { "warning" };
        let message = crate::secrets::hide(&[], &self.message);
        let hint = self.shown_hint();
        let Some(place) = &self.place else {
            write!(f, "{word}: {message}")?;
            return hint.as_ref().map_or(Ok(()), |hint| write!(f, "\nhint: {hint}"));
        };
        write!(f, "{}:{}:{}: {word}: {message}", place.file, place.line, place.column)?;
        let gutter = place.line.to_string().len().max(2);
        if let Some((line, width)) = &self.excerpt {
            let line = crate::secrets::hide_in_place(line);
            let (line, before) = window(&line, place.column as usize - 1);
            let carets =
                "^".repeat((*width as usize).min(line.chars().count().saturating_sub(before)).max(1));
            write!(f, "\n{:>gutter$} | {line}\n{:gutter$} | {:before$}{carets}", place.line, "", "")?;
            if let Some(hint) = &hint {
                write!(f, " {hint}")?;
            }
        } else if let Some(hint) = &hint {
            write!(f, "\n{:gutter$} = hint: {hint}", "")?;
        }
        if let Some(allowed) = &self.allowed {
            write!(f, "\n{:gutter$} = allowed: {allowed}", "")?;
        }
        Ok(())
    }
}

/// A long line is shown from a little before the place; tabs become blanks, so that the carets stay below it.
fn window(line: &str, column: usize) -> (String, usize) {
    const MAX_WIDTH: usize = 160;
    let clean = |c: char| match c {
        c if c.is_control() => ' ',
        c if encoding::raw_byte(c).is_some() => char::REPLACEMENT_CHARACTER,
        c => c,
    };
    if line.chars().count() <= MAX_WIDTH {
        return (line.chars().map(clean).collect(), column);
    }
    let from = column.saturating_sub(40);
    let mark = if from > 0 { "... " } else { "" };
    (
        mark.chars().chain(line.chars().skip(from).take(MAX_WIDTH).map(clean)).collect(),
        column - from + mark.len(),
    )
}

/// Everything found so far. The same thing at the same place is kept once.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The files the places are in.
    pub sources: Sources,
    /// Somebody checks the tree.
    pub strict: bool,
    found: Vec<(Option<Span>, Diagnostic)>,
    seen: HashSet<(Option<Span>, String)>,
    again: Option<Diagnostic>,
    errors: usize,
    stopped: bool,
}

impl Report {
    /// An error at a place.
    pub fn error(&mut self, span: Span, message: impl Into<String>) -> &mut Diagnostic {
        self.add(Severity::Error, Some(span), message.into())
    }

    /// Something that cannot work: an error for whoever checks a tree, a warning where services may run by it.
    pub fn useless(&mut self, span: Span, message: impl Into<String>) -> &mut Diagnostic {
        let severity = if self.strict { Severity::Error } else { Severity::Warning };
        self.add(severity, Some(span), message.into())
    }

    /// A warning at a place.
    pub fn warning(&mut self, span: Span, message: impl Into<String>) -> &mut Diagnostic {
        self.add(Severity::Warning, Some(span), message.into())
    }

    /// Something this host cannot do.
    pub fn host(&mut self, span: Span, message: impl Into<String>) -> &mut Diagnostic {
        self.add(Severity::Host, Some(span), message.into())
    }

    /// An error about no place in a file.
    pub fn placeless(&mut self, severity: Severity, message: impl Into<String>) -> &mut Diagnostic {
        self.add(severity, None, message.into())
    }

    /// Reports an input that is over a limit, and stops the reading. Later diagnostics would be mere consequences, so
    /// they are dropped.
    pub(crate) fn exceeded(&mut self, span: Option<Span>, exceeded: Exceeded) {
        self.add(Severity::Error, span, exceeded.to_string());
        self.stopped = true;
    }

    /// Returns whether a limit is exceeded, so that the reader should do no further work.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped
    }

    /// Errors so far.
    pub fn errors(&self) -> usize {
        self.errors
    }

    /// All of it, file by file, in the order of the text.
    pub fn finish(mut self) -> (Sources, Vec<Diagnostic>) {
        self.found.sort_by_key(|(span, _)| *span);
        (self.sources, self.found.into_iter().map(|(_, d)| d).collect())
    }

    fn add(&mut self, severity: Severity, span: Option<Span>, message: String) -> &mut Diagnostic {
        let mut diagnostic = Diagnostic::new(severity, message);
        if self.stopped || !self.seen.insert((span, diagnostic.message.clone())) {
            return self.again.insert(diagnostic);
        }
        if severity == Severity::Error
            && let Err(exceeded) = limits::ERRORS.add(&mut self.errors, 1)
        {
            self.stopped = true;
            self.found.push((None, Diagnostic::new(severity, exceeded.to_string())));
            return self.again.insert(diagnostic);
        }
        if let Some(span) = span {
            diagnostic.place = Some(self.sources.place(span));
            diagnostic.excerpt = (severity == Severity::Error)
                .then(|| self.sources.line(span))
                .filter(|(line, _)| line.len() <= MAX_EXCERPT);
        }
        self.found.push((span, diagnostic));
        let last = self.found.len() - 1;
        &mut self.found[last].1
    }
}
