//! Parses a unit file into assignments, keeping the source position of every character of a value.
//!
//! A line that ends in a backslash continues on the next line. The backslash becomes a space, the
//! next line's leading whitespace is kept, and comments in between are skipped.
//!
//! Lines that systemd ignores produce warnings. Lines that make it reject the whole file produce
//! errors.

use std::ops::Range;
use std::sync::Arc;

use woodward_model::util::diagnostic::{Diagnostic, Place, Severity};

use crate::units::wrapping::INDENT;

/// The characters that systemd treats as whitespace.
pub(crate) const BLANKS: [char; 4] = [' ', '\t', '\n', '\r'];

/// A source file, kept so that diagnostics can quote it.
#[derive(Debug, PartialEq, Eq)]
pub struct File {
    /// The file name shown in diagnostics.
    pub name: String,
    /// The lines of the file, with invalid UTF-8 replaced.
    lines: Vec<String>,
}

/// A `Key=value` line in a section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The file that contains the assignment.
    pub file: Arc<File>,
    /// The section name, such as `Service`.
    pub section: String,
    /// The key, such as `ExecStart`.
    pub key: String,
    /// The value, trimmed and with continuation lines joined.
    pub value: String,
    /// The line and column of the key, from 1.
    pub(crate) key_at: (u32, u32),
    /// The byte offset, line and column at which each physical line's part of the value begins.
    segments: Vec<(usize, u32, u32)>,
}

/// The result of parsing a unit file.
#[derive(Clone, Debug, Default)]
pub struct Parsed {
    /// The assignments, in file order.
    pub assignments: Vec<Assignment>,
    /// Diagnostics for the lines that systemd ignores or rejects.
    pub(crate) diagnostics: Vec<Diagnostic>,
    /// Whether systemd rejects the whole file.
    pub(crate) refused: bool,
}

/// A line joined with its continuation lines, and the source position of each part.
#[derive(Default)]
struct LogicalLine {
    text: String,
    segments: Vec<(usize, u32, u32)>,
    is_utf8: bool,
}

impl File {
    /// Builds a diagnostic for part of a line. `line` and `column` count from 1, and `width` is in
    /// characters.
    pub fn diagnostic(
        &self,
        severity: Severity,
        line: u32,
        column: u32,
        width: usize,
        message: impl Into<String>,
    ) -> Diagnostic {
        let text = self.lines.get(line as usize - 1).map_or("", |text| text.trim_end());
        let place = Place::new(self.name.clone(), line, column);
        let excerpt = (text.to_owned(), u32::try_from(width.max(1)).unwrap_or(u32::MAX));
        Diagnostic::new(severity, message.into()).with_place(Some(place), Some(excerpt))
    }
}

impl Assignment {
    /// Returns the source position of a byte of the value.
    pub fn place(&self, at: usize) -> Place {
        let (line, column) = self.line_and_column(at);
        Place::new(self.file.name.clone(), line, column)
    }

    /// Builds a diagnostic that points at the key.
    pub(crate) fn at_key(&self, severity: Severity, message: impl Into<String>) -> Diagnostic {
        let (line, column) = self.key_at;
        self.file.diagnostic(severity, line, column, self.key.chars().count(), message)
    }

    /// Builds a diagnostic that points at a byte range of the value.
    pub(crate) fn at_value(
        &self,
        severity: Severity,
        range: Range<usize>,
        message: impl Into<String>,
    ) -> Diagnostic {
        let (line, column) = self.line_and_column(range.start);
        let width = self.value.get(range).map_or(1, |text| text.chars().count());
        self.file.diagnostic(severity, line, column, width, message)
    }

    /// Builds a diagnostic that points at the whole value, or at the key if the value is empty.
    pub fn whole(&self, severity: Severity, message: impl Into<String>) -> Diagnostic {
        match self.value.len() {
            0 => self.at_key(severity, message),
            length => self.at_value(severity, 0..length, message),
        }
    }

    /// Creates an assignment without a value that does not come from a file.
    #[cfg(test)]
    pub(super) fn made(section: &str, key: &str) -> Assignment {
        Assignment {
            file: Arc::new(File { name: String::new(), lines: vec![format!("{key}=")] }),
            section: section.to_owned(),
            key: key.to_owned(),
            value: String::new(),
            key_at: (1, 1),
            segments: Vec::new(),
        }
    }

    /// Returns an assignment whose value is only this byte range, with the same source positions.
    pub(super) fn part(&self, range: Range<usize>) -> Assignment {
        let (line, column) = self.line_and_column(range.start);
        let next = self.segments.partition_point(|(from, ..)| *from <= range.start);
        let later = self.segments[next..].iter().take_while(|(from, ..)| *from < range.end);
        let later = later.map(|(from, line, column)| (from - range.start, *line, *column));

        Assignment {
            file: self.file.clone(),
            section: self.section.clone(),
            key: self.key.clone(),
            value: self.value[range.clone()].to_owned(),
            key_at: self.key_at,
            segments: std::iter::once((0, line, column)).chain(later).collect(),
        }
    }

    fn line_and_column(&self, at: usize) -> (u32, u32) {
        source_position(&self.value, &self.segments, at)
    }
}

/// Returns the line and column of the byte at offset `at`.
fn source_position(text: &str, pieces: &[(usize, u32, u32)], at: usize) -> (u32, u32) {
    let index = pieces.partition_point(|(from, ..)| *from <= at).max(1) - 1;
    let (from, line, column) = pieces.get(index).copied().unwrap_or((0, 1, 1));
    let before = text.get(from..at.min(text.len())).map_or(0, |text| text.chars().count());
    (line, column + u32::try_from(before).unwrap_or(0))
}

/// Parses a unit file.
pub fn parse(name: &str, bytes: &[u8]) -> Parsed {
    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    let raw: Vec<&[u8]> = bytes.split(|byte| *byte == b'\n').collect();
    let lines: Vec<String> =
        raw.iter().map(|line| String::from_utf8_lossy(line).into_owned()).collect();
    let file = Arc::new(File { name: name.to_owned(), lines });

    let mut parser =
        Parser { file: file.clone(), section: None, ignored: false, out: Parsed::default() };
    let is_generated = file.lines.iter().any(|line| line == "[X-Woodward]");
    let mut pending: Option<LogicalLine> = None;
    for (index, line) in file.lines.iter().enumerate() {
        let trimmed = line.trim_start_matches(BLANKS);
        if trimmed.starts_with(['#', ';']) {
            continue;
        }

        let mut logical = pending
            .take()
            .unwrap_or_else(|| LogicalLine { is_utf8: true, ..LogicalLine::default() });
        logical.is_utf8 &= std::str::from_utf8(raw[index]).is_ok();
        let number = u32::try_from(index + 1).unwrap_or(u32::MAX);
        let indentation = &line[..line.len() - trimmed.len()];
        if is_generated && indentation == INDENT && logical.text.ends_with("  ") {
            // A generated value must compare equal wherever it was wrapped.
            logical.text.pop();
        } else if !logical.segments.is_empty() {
            logical.text.push_str(indentation);
        }

        let column = line.chars().count() - trimmed.chars().count() + 1;
        logical.segments.push((
            logical.text.len(),
            number,
            u32::try_from(column).unwrap_or(u32::MAX),
        ));
        let text = trimmed.strip_suffix('\r').unwrap_or(trimmed);
        logical.text.push_str(text);

        let escaped = text.chars().fold(false, |escaped, c| !escaped && c == '\\');
        if escaped {
            logical.text.pop();
            logical.text.push(' ');
            pending = Some(logical);
            continue;
        }

        if text.trim_end_matches(BLANKS).ends_with('\\') {
            parser.warn_space_after_backslash(&logical);
        }
        parser.parse_line(&logical);
        if parser.out.refused {
            return parser.out;
        }
    }

    if let Some(logical) = pending {
        parser.parse_line(&logical);
    }
    parser.out
}

struct Parser {
    file: Arc<File>,
    section: Option<String>,
    /// Whether the current section is an `X-` section, which systemd skips.
    ignored: bool,
    out: Parsed,
}

impl Parser {
    fn parse_line(&mut self, logical: &LogicalLine) {
        let start = logical.text.len() - logical.text.trim_start_matches(BLANKS).len();
        let text = logical.text.trim_matches(BLANKS);
        if text.is_empty() {
            return;
        }
        if !logical.is_utf8 {
            return self.report(
                Severity::Warning,
                logical,
                start,
                text,
                "a line that is not UTF-8 is ignored",
            );
        }
        if text.starts_with(".include ") {
            return self.reject_file(logical, start, text, "`.include` is no longer supported");
        }

        if let Some(header) = text.strip_prefix('[') {
            let Some(section) = header.strip_suffix(']') else {
                return self.reject_file(
                    logical,
                    start,
                    text,
                    "the section header has no closing `]`: systemd rejects the file",
                );
            };
            self.ignored = section.starts_with("X-");
            self.section = Some(section.to_owned());
            return;
        }

        if self.ignored && self.section.is_none() {
            return;
        }
        let Some(section) = self.section.clone() else {
            return self.report(
                Severity::Warning,
                logical,
                start,
                text,
                "a line outside a section is ignored",
            );
        };
        let Some((key, value)) = text.split_once('=') else {
            let message = "a line without `=` is ignored";
            return self.report(Severity::Warning, logical, start, text, message);
        };

        let value_start =
            start + key.len() + 1 + (value.len() - value.trim_start_matches(BLANKS).len());
        let key = key.trim_end_matches(BLANKS);
        if key.is_empty() {
            return self.report(
                Severity::Warning,
                logical,
                start,
                text,
                "a line without a key before `=` is ignored",
            );
        }

        let value = value.trim_matches(BLANKS);
        let (line, column) = source_position(&logical.text, &logical.segments, value_start);
        let later = logical.segments.iter().filter(|(from, ..)| *from > value_start);
        let later = later.map(|(from, line, column)| (from - value_start, *line, *column));
        self.out.assignments.push(Assignment {
            file: self.file.clone(),
            section,
            key: key.to_owned(),
            value: value.to_owned(),
            key_at: source_position(&logical.text, &logical.segments, start),
            segments: std::iter::once((0, line, column)).chain(later).collect(),
        });
    }

    fn warn_space_after_backslash(&mut self, logical: &LogicalLine) {
        let text = logical.text.trim_end_matches(BLANKS);
        let message = "a backslash followed by whitespace does not continue the line";
        self.report(Severity::Warning, logical, text.len() - 1, "\\", message);
    }

    fn reject_file(&mut self, logical: &LogicalLine, start: usize, text: &str, message: &str) {
        self.out.refused = true;
        self.report(Severity::Error, logical, start, text, message);
    }

    fn report(
        &mut self,
        severity: Severity,
        logical: &LogicalLine,
        start: usize,
        text: &str,
        message: &str,
    ) {
        let (line, column) = source_position(&logical.text, &logical.segments, start);
        let diagnostic =
            self.file.diagnostic(severity, line, column, text.chars().count(), message);
        self.out.diagnostics.push(diagnostic);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: &[(&str, &str, &str)]) -> Parsed {
        let parsed = parse("a.service", text.as_bytes());
        let got: Vec<(&str, &str, &str)> =
            parsed.assignments.iter().map(|a| (&*a.section, &*a.key, &*a.value)).collect();
        assert_eq!(got, expected, "{text}");
        parsed
    }

    fn expect(text: &str, expected: &str) {
        let parsed = parse("a.service", text.as_bytes());
        let got: Vec<String> = parsed.diagnostics.iter().map(ToString::to_string).collect();
        assert_eq!(got.join("\n"), expected, "{text}");
    }

    #[test]
    fn lines_are_parsed_as_systemd_parses_them() {
        check("[Unit]\nA=b\n", &[("Unit", "A", "b")]);
        check("  [Unit]  \n  A =  b c\t \n", &[("Unit", "A", "b c")]);
        check("[Unit]\n# A=1\n ; A=2\nA=#3\n\n", &[("Unit", "A", "#3")]);
        check("[Unit]\nA=b=c\nA=\n", &[("Unit", "A", "b=c"), ("Unit", "A", "")]);
        check("\u{feff}[Unit]\r\nA=b\r\n", &[("Unit", "A", "b")]);
        check("[X-Mine]\nA=b\n[Unit]\nB=c", &[("X-Mine", "A", "b"), ("Unit", "B", "c")]);
    }

    #[test]
    fn a_continuation_skips_comments_and_ends_at_an_empty_line() {
        check("[S]\nA=b\\\n  c\nB=d", &[("S", "A", "b   c"), ("S", "B", "d")]);
        check("[S]\nA=b \\\n# no\n ; no \\\nc\nB=d", &[("S", "A", "b  c"), ("S", "B", "d")]);
        check("[S]\nA=b\\\n\nB=d", &[("S", "A", "b"), ("S", "B", "d")]);
        check("[S]\nA=b\\\\\nB=d", &[("S", "A", "b\\\\"), ("S", "B", "d")]);
        check("[S]\nA=b\\\nB=d", &[("S", "A", "b B=d")]);
        check("[S]\nA=b\\", &[("S", "A", "b")]);
    }

    #[test]
    fn every_character_of_a_value_has_its_line_and_column() {
        let parsed =
            check("[S]\n A = one \\\n#\n  two\\\nthree", &[("S", "A", "one    two three")]);
        let a = &parsed.assignments[0];
        let at = |offset| {
            let place = a.place(offset);
            (place.line, place.column)
        };
        assert_eq!(a.key_at, (2, 2));
        assert_eq!((at(0), at(2), at(7), at(9), at(11)), ((2, 6), (2, 8), (4, 3), (4, 5), (5, 1)));
    }

    #[test]
    fn ignored_lines_are_reported_with_their_position() {
        expect(
            "A=b\n[Unit]\nword\n=x\n",
            "a.service:1:1: warning: a line outside a section is ignored\n 1 | A=b\n   | ^^^\n\
             a.service:3:1: warning: a line without `=` is ignored\n 3 | word\n   | ^^^^\n\
             a.service:4:1: warning: a line without a key before `=` is ignored\n 4 | =x\n   | ^^",
        );
        expect(
            "[Unit]\nA=b \\ \nc=d",
            "a.service:2:5: warning: a backslash followed by whitespace does not continue the line\n \
             2 | A=b \\\n   |     ^",
        );
        expect(
            "[Unit\nA=b",
            "a.service:1:1: error: the section header has no closing `]`: systemd rejects the file\n 1 | [Unit\n   | ^^^^^",
        );
    }
}
