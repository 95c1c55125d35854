//! Errors and warnings about input files. A [`Diagnostic`] has a position, a message, an underlined
//! excerpt and a hint. A [`Report`] collects the diagnostics of one reading.

pub mod source;

use std::collections::HashSet;
use std::fmt;

pub use source::Place;
use source::{FileId, Sources, Span};

use crate::util::input::limits::{self, Exceeded};
use crate::util::sort::StableSort;
use crate::util::values::{encoding, nearest};

/// The longest line that is quoted in a diagnostic. Every error on a line holds its own copy of
/// that line.
const MAX_EXCERPT: usize = 64 << 10;
/// The number of names that one reading compares with misspelled ones, in all.
const MAX_COMPARISONS: usize = 1_000_000;

/// Returns the message of a TOML syntax error, with the parser's recursion limit named like
/// woodward's own limits.
pub fn toml_message(error: &toml::de::Error) -> String {
    match error.message() {
        message if message.contains("recurs") => Exceeded(limits::TOML_NESTING).to_string(),
        message => message.to_owned(),
    }
}

/// How serious a diagnostic is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// The tree cannot be run.
    Error,
    /// The tree can run, but probably does not do what its author intends.
    Warning,
    /// The tree is valid but cannot run on this host, because a program, user or directory is
    /// missing. This is a warning in `check` and an error in `run`.
    Host,
}

/// An error or a warning. Its [`fmt::Display`] form is the text that users see, without a final
/// newline.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Diagnostic {
    /// How serious the problem is.
    pub severity: Severity,
    /// A one-line description of the problem.
    pub message: String,
    /// The position of the problem, or `None` if it does not concern a position in a file.
    pub place: Option<Place>,
    /// The source line, and the number of its characters to underline.
    pub excerpt: Option<(String, u32)>,
    /// How to fix the problem. It is printed next to the underline.
    pub hint: Option<String>,
    /// The values that are allowed at this position.
    pub allowed: Option<String>,
}

impl Diagnostic {
    #[doc(hidden)]
    pub fn new(severity: Severity, message: String) -> Diagnostic {
        Diagnostic { severity, message, place: None, excerpt: None, hint: None, allowed: None }
    }

    #[doc(hidden)]
    pub fn with_place(self, place: Option<Place>, excerpt: Option<(String, u32)>) -> Diagnostic {
        Diagnostic { place, excerpt, ..self }
    }

    /// Sets the hint.
    #[doc(hidden)]
    pub fn hint(&mut self, hint: impl Into<String>) -> &mut Diagnostic {
        self.hint = Some(hint.into());
        self
    }

    #[doc(hidden)]
    pub fn with_hint(self, hint: String) -> Diagnostic {
        Diagnostic { hint: Some(hint), ..self }
    }

    /// Sets the hint if `hint` is `Some`, and otherwise keeps the current one.
    #[doc(hidden)]
    pub fn maybe_hint(&mut self, hint: Option<String>) -> &mut Diagnostic {
        if hint.is_some() {
            self.hint = hint;
        }
        self
    }

    /// Sets the list of allowed values.
    #[doc(hidden)]
    pub fn allowed(&mut self, allowed: impl Into<String>) -> &mut Diagnostic {
        self.allowed = Some(allowed.into());
        self
    }

    /// Prefixes the message with a child's path. Duplicates are detected before the path is added,
    /// so a problem is reported for only one item of an `each`.
    pub(crate) fn about(&mut self, path: &str) -> &mut Diagnostic {
        self.message = format!("{path} {}", self.message);
        self
    }

    /// Appends "in PATH" to the message, to name the child that it concerns.
    /// Does nothing if `path` is empty.
    pub(crate) fn within(&mut self, path: &str) -> &mut Diagnostic {
        if !path.is_empty() {
            self.message = format!("{} in {path}", self.message);
        }
        self
    }

    /// Returns the hint with its secrets masked.
    #[doc(hidden)]
    pub fn shown_hint(&self) -> Option<String> {
        let hint = crate::util::secrets::hide(&[], self.hint.as_deref()?);
        let (Some(place), Some((line, width))) = (&self.place, &self.excerpt) else {
            return Some(hint);
        };
        // A hint can quote the underlined value without the name that marks it as a secret.
        let before = (place.column as usize).saturating_sub(1);
        let underlined =
            |line: &str| line.chars().skip(before).take(*width as usize).collect::<String>();
        let value = underlined(line);
        if value == underlined(&crate::util::secrets::hide_in_place(line)) {
            return Some(hint);
        }
        Some(
            hint.replace(&format!("\"{value}\""), &format!("\"{}\"", crate::util::secrets::HIDDEN)),
        )
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let label = if self.severity == Severity::Error { "error" } else { "warning" };
        let message = crate::util::secrets::hide(&[], &self.message);
        let hint = self.shown_hint();
        let Some(place) = &self.place else {
            write!(f, "{label}: {message}")?;
            if let Some(hint) = &hint {
                write!(f, "\nhint: {hint}")?;
            }
            return Ok(());
        };
        write!(f, "{}:{}:{}: {label}: {message}", place.file, place.line, place.column)?;
        let gutter = place.line.to_string().len().max(2);
        if let Some((line, width)) = &self.excerpt {
            let line = crate::util::secrets::hide_in_place(line);
            let (line, before) = visible_part(&line, place.column as usize - 1);
            let carets = "^"
                .repeat((*width as usize).min(line.chars().count().saturating_sub(before)).max(1));
            write!(
                f,
                "\n{:>gutter$} | {line}\n{:gutter$} | {:before$}{carets}",
                place.line, "", ""
            )?;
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

/// Returns the part of `line` to display, and the new offset of `column` in it. A long line is
/// shown from shortly before the column. Tabs become spaces so that the carets line up.
fn visible_part(line: &str, column: usize) -> (String, usize) {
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

/// The line of another tool's file from which a line of a tree was converted.
#[derive(Clone, Debug, Default)]
pub(crate) struct Origin {
    /// The file and the line, as `FILE:LINE`, or only the file.
    pub location: String,
    /// The path of the service that the line belongs to, and the name that it has in that file.
    pub service: Option<(String, String)>,
}

impl Origin {
    /// Moves a diagnostic to this origin. Its excerpt and its hint are dropped, because they are in
    /// the syntax of a tree file.
    fn relocate(&self, diagnostic: &mut Diagnostic) {
        let message = match &self.service {
            Some((path, name)) if diagnostic.message.contains(path) => {
                diagnostic.message.replace(path, name)
            }
            Some((_, name)) => format!("{name}: {}", diagnostic.message),
            None => diagnostic.message.clone(),
        };
        *diagnostic = Diagnostic::new(diagnostic.severity, format!("{}: {message}", self.location));
    }
}

/// The diagnostics collected so far. The same message at the same position is kept only once.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The files that the positions refer to.
    pub sources: Sources,
    /// Whether the tree is being checked rather than run. See [`Report::error_if_strict`].
    pub(crate) strict: bool,
    /// A file that was converted, and the origin of each of its lines.
    pub(crate) origins: Option<(FileId, Vec<Origin>)>,
    diagnostics: Vec<(Option<Span>, Diagnostic)>,
    seen: HashSet<(Option<Span>, String)>,
    /// The latest dropped diagnostic, kept only so that the caller has something to add a hint to.
    discarded: Option<Diagnostic>,
    errors: usize,
    /// The names that [`Report::suggest`] has compared.
    comparisons: usize,
    stopped: bool,
}

impl Report {
    /// Reports an error at `span`.
    pub fn error(&mut self, span: Span, message: impl Into<String>) -> &mut Diagnostic {
        self.add(Severity::Error, Some(span), message.into())
    }

    /// Reports a configuration that cannot work. It is an error when a tree is checked, but only a
    /// warning when services may be running from that tree.
    pub(crate) fn error_if_strict(
        &mut self,
        span: Span,
        message: impl Into<String>,
    ) -> &mut Diagnostic {
        let severity = if self.strict { Severity::Error } else { Severity::Warning };
        self.add(severity, Some(span), message.into())
    }

    /// Reports a warning at `span`.
    pub fn warning(&mut self, span: Span, message: impl Into<String>) -> &mut Diagnostic {
        self.add(Severity::Warning, Some(span), message.into())
    }

    /// Reports a problem that exists only on this host. See [`Severity::Host`].
    pub(crate) fn host_problem(
        &mut self,
        span: Span,
        message: impl Into<String>,
    ) -> &mut Diagnostic {
        self.add(Severity::Host, Some(span), message.into())
    }

    /// Reports a diagnostic that has no position in a file.
    pub fn without_span(
        &mut self,
        severity: Severity,
        message: impl Into<String>,
    ) -> &mut Diagnostic {
        self.add(severity, None, message.into())
    }

    /// Reports an input that is over a limit, and stops the reading. Later diagnostics would be
    /// mere consequences, so they are dropped.
    pub(crate) fn exceeded(&mut self, span: Option<Span>, exceeded: Exceeded) {
        self.add(Severity::Error, span, exceeded.to_string());
        self.stopped = true;
    }

    /// Returns whether a limit is exceeded, so that the reader should do no further work.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped
    }

    /// Returns whether a diagnostic would be kept. If not, the caller need not work out a hint for
    /// it.
    pub(crate) fn would_keep(&self, span: Span, message: &str) -> bool {
        !self.stopped && !self.seen.contains(&(Some(span), message.to_owned()))
    }

    /// Like [`nearest`], for names that the input defines. A file can have very many names and very
    /// many misspellings, so the suggestions end after [`MAX_COMPARISONS`].
    pub(crate) fn suggest<'n>(
        &mut self,
        written: &str,
        names: impl Iterator<Item = &'n str>,
    ) -> Option<&'n str> {
        if self.stopped || self.comparisons > MAX_COMPARISONS {
            return None;
        }
        nearest(written, names.inspect(|_| self.comparisons += 1))
    }

    /// Returns the number of errors so far.
    pub fn errors(&self) -> usize {
        self.errors
    }

    /// Returns the source files and all diagnostics, sorted by file and position.
    pub fn finish(mut self) -> (Sources, Vec<Diagnostic>) {
        self.diagnostics.stable_sort_by_key(|(span, _)| *span);
        for (span, diagnostic) in &mut self.diagnostics {
            if let (Some((file, origins)), Some(place)) = (&self.origins, &diagnostic.place)
                && span.is_some_and(|span| span.file == *file)
                && let Some(origin) = origins.get(place.line as usize - 1)
            {
                origin.relocate(diagnostic);
            }
        }

        (self.sources, self.diagnostics.into_iter().map(|(_, d)| d).collect())
    }

    /// Returns a diagnostic with its position and excerpt, without reporting it.
    pub(crate) fn describe(&self, severity: Severity, span: Span, message: String) -> Diagnostic {
        let mut diagnostic = Diagnostic::new(severity, message);
        diagnostic.place = Some(self.sources.place(span));
        if severity == Severity::Error && self.sources.line_length(span) <= MAX_EXCERPT {
            let (line, width) = self.sources.line(span);
            let before = self.sources.text(Span { start: 0, end: span.start, ..span });
            if !crate::util::secrets::may_show_headers(before, &line) {
                diagnostic.excerpt = Some((line, width));
            }
        }
        diagnostic
    }

    fn add(&mut self, severity: Severity, span: Option<Span>, message: String) -> &mut Diagnostic {
        let mut diagnostic = Diagnostic::new(severity, message);
        if self.stopped || !self.seen.insert((span, diagnostic.message.clone())) {
            return self.discarded.insert(diagnostic);
        }
        if severity == Severity::Error
            && let Err(exceeded) = limits::ERRORS.add(&mut self.errors, 1)
        {
            self.stopped = true;
            self.diagnostics.push((None, Diagnostic::new(severity, exceeded.to_string())));
            return self.discarded.insert(diagnostic);
        }
        if let Some(span) = span {
            diagnostic = self.describe(severity, span, diagnostic.message);
        }
        self.diagnostics.push((span, diagnostic));
        let last = self.diagnostics.len() - 1;
        &mut self.diagnostics[last].1
    }
}
