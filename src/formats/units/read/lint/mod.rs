//! Finds common mistakes in units, most of which systemd accepts without complaint.
//!
//! Each pitfall has a name, a description of its effect, and a remedy. The effects were observed on
//! a real systemd.

mod dependencies;
mod order;
mod parsing;
mod process;
mod refused;
mod restarts;
mod shell;
#[cfg(test)]
mod tests;
pub mod verifier;

use std::collections::BTreeMap;
use std::fmt;

use woodward_model::util::diagnostic::{Diagnostic, Severity};
use woodward_model::util::sort::StableSort;

use super::graph::{Unit, UnitGraph};
use super::text::Assignment;

/// The severity of a pitfall.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// systemd rejects the unit or ignores the line.
    Error,
    /// After some event, a unit stays down or is restarted unexpectedly, or something is lost.
    Warning,
    /// The unit works, but not as it appears to.
    Note,
}

/// A kind of mistake in units.
#[derive(Debug, PartialEq, Eq)]
pub struct Pitfall {
    /// The stable name, as used by `--accept`.
    pub name: &'static str,
    /// The severity.
    pub level: Level,
    /// A general description of the effect.
    pub means: &'static str,
    /// The default hint, or empty if there is none.
    pub(crate) remedy: &'static str,
}

/// An occurrence of a pitfall in a unit.
#[derive(Clone, Debug, PartialEq)]
pub struct Finding {
    /// The kind of mistake.
    pub pitfall: &'static Pitfall,
    /// The name of the unit.
    pub unit: String,
    /// The location and the message, with the remedy as its hint.
    pub said: Diagnostic,
}

/// Returns all pitfalls, grouped by subject.
pub fn all() -> impl Iterator<Item = &'static Pitfall> {
    let all = [
        parsing::ALL,
        refused::ALL,
        verifier::ALL,
        dependencies::ALL,
        order::ALL,
        restarts::ALL,
        shell::ALL,
        process::ALL,
    ];
    all.into_iter().flatten().copied()
}

/// Checks the requested units and returns the findings, sorted by unit and position.
pub fn lint(graph: &UnitGraph) -> Vec<Finding> {
    let mut findings = Findings {
        graph,
        found: Vec::new(),
        directories: dependencies::units_by_runtime_directory(graph),
    };
    for at in (0..graph.units.len())
        .filter(|at| graph.units[*at].asked && !graph.units[*at].loaded.masked)
    {
        parsing::check_unit(&mut findings, at);
        refused::check_unit(&mut findings, at);
        dependencies::check_unit(&mut findings, at);
        order::check_unit(&mut findings, at);
        restarts::check_unit(&mut findings, at);
        process::check_unit(&mut findings, at);
    }
    order::check_cycles(&mut findings);
    let mut found = findings.found;
    sort(graph, &mut found);
    found
}

/// Sorts findings by unit and position, and removes duplicates.
pub fn sort(graph: &UnitGraph, found: &mut Vec<Finding>) {
    let place = |finding: &Finding| {
        let place = finding.said.place.as_ref();
        place.map(|place| (place.file.clone(), place.line, place.column))
    };
    found.stable_sort_by_key(|f| (graph.find(&f.unit), place(f), f.pitfall.level, f.pitfall.name));
    found.dedup();
}

/// The findings collected so far.
struct Findings<'s> {
    graph: &'s UnitGraph,
    found: Vec<Finding>,
    /// The units that use each runtime directory.
    directories: BTreeMap<String, Vec<usize>>,
}

impl<'s> Findings<'s> {
    /// Returns a unit of the graph.
    fn unit(&self, at: usize) -> &'s Unit {
        &self.graph.units[at]
    }

    /// Adds a finding. The pitfall's remedy becomes the hint if the diagnostic has none.
    fn report(&mut self, pitfall: &'static Pitfall, at: usize, mut diagnostic: Diagnostic) {
        if diagnostic.hint.is_none() && !pitfall.remedy.is_empty() {
            diagnostic.hint = Some(pitfall.remedy.to_owned());
        }
        let unit = self.graph.name(at).to_owned();
        self.found.push(Finding { pitfall, unit, said: diagnostic });
    }

    /// Adds a finding located at an assignment's value.
    fn report_at_value(
        &mut self,
        pitfall: &'static Pitfall,
        at: usize,
        a: &Assignment,
        message: impl Into<String>,
    ) {
        self.report(pitfall, at, a.whole(Severity::Warning, message));
    }

    /// Adds a finding located at a key's value, or at the unit if the key is not set.
    fn report_at_key(
        &mut self,
        pitfall: &'static Pitfall,
        at: usize,
        (section, key): (&str, &str),
        message: impl Into<String>,
    ) {
        let diagnostic = match self.unit(at).loaded.last(section, key) {
            Some(assignment) => assignment.whole(Severity::Warning, message),
            None => self.graph.about(at, message),
        };
        self.report(pitfall, at, diagnostic);
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Level::Error => "error",
            Level::Warning => "warning",
            Level::Note => "note",
        })
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = self.pitfall.level;
        let name = self.pitfall.name;
        let mut plain = self.said.clone();
        plain.hint = None;
        plain.message = format!("{name}: {}", plain.message);
        plain.severity = Severity::Warning;
        f.write_str(&plain.to_string().replacen("warning:", &format!("{level}:"), 1))?;
        let gutter =
            self.said.place.as_ref().map_or(2, |place| place.line.to_string().len().max(2));
        if let Some(hint) = &self.said.hint {
            write!(f, "\n{:gutter$} = hint: {hint}", "")?;
        }
        Ok(())
    }
}
