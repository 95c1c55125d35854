//! Tracks which lines of a unit the import has consumed, and reports all the others.
//!
//! A converter can mark a key as consumed only by reading it or by giving a reason that appears in
//! the report or in the tree file. [`KeyLedger::close`] then reports every effective line that is
//! left, so a converter cannot lose one by forgetting it.

use std::collections::{BTreeMap, BTreeSet};

use woodward_model::util::diagnostic::{Diagnostic, Severity};
use woodward_model::util::sort::StableSort;

use super::super::text::Assignment;
use super::super::{Loaded, keys};
use super::Left;
use crate::units::native::spelled::EDITED;

/// The consumed keys of one unit, and what is reported about it.
pub(crate) struct KeyLedger<'u> {
    unit: &'u Loaded,
    consumed: BTreeSet<(String, String)>,
    /// The lines that were not carried over.
    pub left: Vec<Left>,
    /// Notes on lines that were carried over with a difference that the user may have to act on.
    pub notes: Vec<String>,
    /// Remarks that need no action. They appear only in the tree file.
    pub comments: Vec<String>,
}

impl<'u> KeyLedger<'u> {
    pub fn new(unit: &'u Loaded) -> KeyLedger<'u> {
        KeyLedger {
            unit,
            consumed: BTreeSet::new(),
            left: Vec::new(),
            notes: Vec::new(),
            comments: Vec::new(),
        }
    }

    /// Consumes a key, and returns its effective lines.
    #[must_use]
    pub fn take_all(&mut self, section: &str, key: &str) -> Vec<&'u Assignment> {
        self.consumed.insert((section.to_owned(), key.to_owned()));
        self.unit.many(section, key)
    }

    /// Consumes a key that has one value, and returns its effective line.
    #[must_use]
    pub fn take(&mut self, section: &str, key: &str) -> Option<&'u Assignment> {
        self.take_all(section, key).pop()
    }

    /// Like [`KeyLedger::take`], but returns the parsed value. A value that cannot be parsed is
    /// reported.
    #[must_use]
    pub fn parse<T>(
        &mut self,
        section: &str,
        key: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Option<T> {
        let line = self.take(section, key)?;
        let parsed = parse(&self.unit.name.expand(&line.value).0);
        if parsed.is_none() {
            self.leave(line, INVALID);
        }
        parsed
    }

    /// Consumes a key that a tree does not need, and adds a comment with the reason.
    pub fn ignore(&mut self, section: &str, key: &str, why: &str) {
        for line in self.take_all(section, key) {
            self.comment_line(line, why);
        }
    }

    /// Adds a comment about a line.
    pub fn comment_line(&mut self, line: &Assignment, text: &str) {
        self.comments.push(format!("{}={}: {text}", line.key, line.value));
    }

    /// Consumes a key whose effect differs in a tree, and adds a note with the difference.
    pub fn note(&mut self, section: &str, key: &str, why: &str) {
        for line in self.take_all(section, key) {
            self.note_line(line, why);
        }
    }

    /// Consumes the keys that only describe a unit.
    pub fn ignore_descriptions(&mut self) {
        for key in ["Description", "Documentation"] {
            self.ignore("Unit", key, "the tree has no place for this text");
        }
    }

    /// Consumes a key that woodward writes into generated units because of other keys. A line that
    /// a drop-in has added is not consumed.
    pub fn take_derived(&mut self, section: &str, key: &str) {
        let own_file = self.unit.files.first();
        if self.unit.all(section, key).all(|line| Some(&line.file.name) == own_file) {
            self.consumed.insert((section.to_owned(), key.to_owned()));
        }
    }

    /// Adds a note about a line.
    pub fn note_line(&mut self, line: &Assignment, text: &str) {
        self.notes.push(format!("{}={}: {text}", line.key, line.value));
    }

    /// Records that a line is not carried over.
    pub fn leave(&mut self, line: &Assignment, why: impl Into<String>) {
        self.left.push(Left::new(&self.unit.name.full, line, why));
    }

    /// Returns whether a tree accepts the key and value that a line was converted to. If not, the
    /// line is reported.
    #[must_use]
    pub fn accepts(&mut self, line: &Assignment, key: &str, value: &str) -> bool {
        let Err(why) = super::accepted::check(&[(key, value)]) else { return true };
        self.leave(line, why);
        false
    }

    /// Reports every effective line that was not consumed, with the reason that `why` gives, and
    /// every line that cannot be parsed.
    pub fn close(&mut self, why: impl Fn(&Assignment) -> &'static str) {
        let unit = self.unit;
        // Every line of a cumulative key counts. For other keys, only the last line does.
        let mut effective: BTreeMap<(&str, &str), Vec<&Assignment>> = BTreeMap::new();
        for a in &unit.assignments {
            // These names are reserved for other programs, and systemd ignores them.
            let is_extension = a.section.starts_with("X-") || a.key.starts_with("X-");
            if is_extension || self.consumed.contains(&(a.section.clone(), a.key.clone())) {
                continue;
            }
            let lines = effective.entry((&a.section, &a.key)).or_default();
            if a.value.is_empty() || !keys::adds_up(&a.section, &a.key) {
                lines.clear();
            }
            if !a.value.is_empty() {
                lines.push(a);
            }
        }

        let mut lines: Vec<&Assignment> = effective.into_values().flatten().collect();
        lines.stable_sort_by_key(|a| (a.file.name.clone(), a.key_at));
        for line in lines {
            self.leave(line, why(line));
        }

        let fatal =
            unit.problems().into_iter().filter(|problem| problem.severity == Severity::Error);
        for Diagnostic { message, place, excerpt, .. } in
            unit.diagnostics.iter().cloned().chain(fatal)
        {
            let text = excerpt.map(|(text, _)| text).unwrap_or_default();
            let (key, value) = text.split_once('=').unwrap_or((&text, ""));
            let key = key.trim().to_owned();
            let value = value.trim().to_owned();
            self.left.push(Left { unit: unit.name.full.clone(), key, value, place, why: message });
        }

        if unit.last("X-Woodward", EDITED).is_some() {
            let why = "the generated file was edited, and the import may not read every edit back";
            self.left.push(Left::of_unit(&unit.name.full, "Hash", why));
        }
    }
}

/// The reason for a value that cannot be parsed.
pub(crate) const INVALID: &str = "the value is invalid, or a tree has no equivalent of it";

/// Returns the reason for a line that no converter has consumed.
pub(crate) fn no_equivalent(line: &Assignment) -> &'static str {
    match (&*line.section, &*line.key) {
        ("Install", _) => "enable woodward's own unit instead",
        (_, key) if key.starts_with("Condition") || key.starts_with("Assert") => {
            "a tree has no conditions that are checked at each start; use `only` or `enabled`, which are evaluated before the tree runs"
        }
        (_, "OnFailure" | "OnSuccess") => {
            "handle the exit with a parent supervisor or an `after_stop` hook"
        }
        ("Socket", _) => "a tree's `listen` table has no equivalent key",
        ("Timer", _) => "a tree's `schedule` has no equivalent key",
        _ => "no equivalent key in a tree",
    }
}
