//! Parses INI files as Python's `configparser` does for supervisord:
//!
//! * A comment starts with `;` or `#`, at the start of a line or after whitespace.
//! * A line that is indented further continues the previous value.
//! * Keys are case-insensitive, and the last value of a key wins.

use std::collections::{BTreeMap, HashSet};

use crate::util::input::limits::{CHILDREN, ERRORS};
use crate::util::sort::CollectMap;

/// A section, merged from all files in which it appears.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Section {
    /// The name between the brackets.
    pub name: String,
    /// The position of the section's first header, as `FILE:LINE`.
    pub location: String,
    /// The caller's index of the file that has the first header.
    pub file: usize,
    /// The section's values, by lower-case key.
    pub keys: BTreeMap<String, IniValue>,
    /// The keys and values that a later line has replaced.
    pub replaced: Vec<(String, IniValue)>,
}

/// The value of a key and its position.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct IniValue {
    /// The text of the value. Continuation lines are joined with newlines.
    pub value: String,
    /// The position, as `FILE:LINE`.
    pub location: String,
    /// The caller's index of the file that contains the value.
    pub file: usize,
}

/// Parses a file, adding its contents to `sections` and its syntax errors to `errors`. Fails without
/// adding anything if there would be too many sections.
pub(crate) fn read(
    name: &str,
    file: usize,
    text: &str,
    sections: &mut Vec<Section>,
    errors: &mut Vec<String>,
) -> Result<(), String> {
    check_count(name, text, sections)?;

    let mut section = None;
    let mut key = None::<String>;
    let mut positions: BTreeMap<String, usize> =
        sections.iter().enumerate().map(|(at, section)| (section.name.clone(), at)).collect_map();

    for (number, line) in lines(text) {
        let place = format!("{name}:{number}");
        if let Err(exceeded) = ERRORS.check(errors.len()) {
            errors.push(format!("{place}: {exceeded}"));
            return Ok(());
        }

        match (line, section) {
            (Line::Comment, _) => {}
            (Line::Continuation(value), _) => {
                if let Some(entry) = current_value(sections, section, key.as_deref()) {
                    entry.value.push('\n');
                    entry.value.push_str(value);
                }
            }
            (Line::Header(header), _) => {
                key = None;
                section = Some(*positions.entry(header.to_owned()).or_insert_with(|| {
                    sections.push(Section {
                        name: header.to_owned(),
                        location: place,
                        file,
                        ..Section::default()
                    });
                    sections.len() - 1
                }));
            }
            (Line::Key(name, value), Some(section)) => {
                let name = name.to_lowercase();
                let entry = IniValue { value: value.to_owned(), location: place, file };
                if let Some(earlier) = sections[section].keys.insert(name.clone(), entry) {
                    sections[section].replaced.push((name.clone(), earlier));
                }
                key = Some(name);
            }
            (Line::Invalid, Some(_)) => errors.push(format!(
                "{place}: expected a section, KEY=VALUE or an indented continuation line"
            )),
            (Line::Key(..) | Line::Invalid, None) => {
                errors.push(format!("{place}: this line comes before the first section"));
                return Ok(());
            }
        }
    }

    for entry in sections.iter_mut().flat_map(|section| section.keys.values_mut()) {
        entry.value.truncate(entry.value.trim_end().len());
    }
    Ok(())
}

/// Counts the sections before they are built, because each takes over a kilobyte.
fn check_count(name: &str, text: &str, earlier: &[Section]) -> Result<(), String> {
    let mut names: HashSet<&str> = earlier.iter().map(|section| section.name.as_str()).collect();
    for (number, line) in lines(text) {
        CHILDREN.check(names.len()).map_err(|exceeded| format!("{name}:{number}: {exceeded}"))?;
        if let Line::Header(header) = line {
            names.insert(header);
        }
    }
    Ok(())
}

enum Line<'t> {
    Comment,
    /// More of the previous value. A blank line can be part of a value, but a comment is not.
    Continuation(&'t str),
    Header(&'t str),
    Key(&'t str, &'t str),
    Invalid,
}

/// Returns the lines of a file with their numbers, which begin at 1.
fn lines(text: &str) -> impl Iterator<Item = (usize, Line<'_>)> {
    let mut has_key = false;
    let mut indent = 0;

    (1..).zip(text.lines().map(move |line| {
        let (code, commented) = strip_comment(line);
        let code = code.trim();
        let own_indent = line.len() - line.trim_start().len();
        if code.is_empty() && commented {
            return Line::Comment;
        }
        if code.is_empty() || (has_key && own_indent > indent) {
            return Line::Continuation(code);
        }

        indent = own_indent;
        if let Some((header, _)) = code.strip_prefix('[').and_then(|rest| rest.rsplit_once(']')) {
            has_key = false;
            Line::Header(header)
        } else if let Some((name, value)) = code.split_once(['=', ':']) {
            has_key = true;
            Line::Key(name.trim(), value.trim())
        } else {
            Line::Invalid
        }
    }))
}

fn current_value<'a>(
    sections: &'a mut [Section],
    section: Option<usize>,
    key: Option<&str>,
) -> Option<&'a mut IniValue> {
    sections[section?].keys.get_mut(key?)
}

/// Returns a line without its comment, and whether it had one.
fn strip_comment(line: &str) -> (&str, bool) {
    if line.trim_start().starts_with([';', '#']) {
        return ("", true);
    }
    let mut before = None;
    for (at, c) in line.char_indices() {
        if matches!(c, ';' | '#') && before.is_some_and(char::is_whitespace) {
            return (&line[..at], true);
        }
        before = Some(c);
    }
    (line, false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sections_are_parsed_like_in_configparser() {
        let mut sections = Vec::new();
        let mut wrong = Vec::new();
        let text = "; a comment\n[program:a]\nCommand = x --y=1;2 ; not this\nenvironment=A=1,\n   B=2\n# nor this\n\n  , C=3\n\
                    autostart: no\nnonsense\n[program:b]\n[program:a]\ncommand=z\n";
        read("s.conf", 0, text, &mut sections, &mut wrong).expect("few sections");
        let value =
            |key: &str| sections[0].keys.get(key).map(|entry| (&*entry.value, &*entry.location));
        assert_eq!(value("command"), Some(("z", "s.conf:13")));
        assert_eq!(value("environment"), Some(("A=1,\nB=2\n\n, C=3", "s.conf:4")));
        assert_eq!(value("autostart"), Some(("no", "s.conf:9")));
        assert_eq!(
            sections.iter().map(|section| &*section.name).collect::<Vec<_>>(),
            ["program:a", "program:b"]
        );
        assert!(wrong.len() == 1 && wrong[0].starts_with("s.conf:10: "), "{wrong:?}");
    }
}
