//! Parses INI files as Python's `configparser` does for supervisord:
//!
//! * A comment starts with `;` or `#`, at the start of a line or after whitespace.
//! * A line that is indented further continues the previous value.
//! * Keys are case-insensitive, and the last value of a key wins.

use std::collections::BTreeMap;

use crate::util::input::limits::{CHILDREN, ERRORS};
use crate::util::sort::CollectMap;

/// A section, merged from all files in which it appears.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Section {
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
pub struct IniValue {
    /// The text of the value. Continuation lines are joined with newlines.
    pub value: String,
    /// The position, as `FILE:LINE`.
    pub location: String,
    /// The caller's index of the file that contains the value.
    pub file: usize,
}

/// Parses a file, adding its contents to `sections` and its syntax errors to `errors`.
pub fn read(
    name: &str,
    file: usize,
    text: &str,
    sections: &mut Vec<Section>,
    errors: &mut Vec<String>,
) {
    let mut section = None;
    let mut key = None::<String>;
    let mut indent = 0;
    let mut positions: BTreeMap<String, usize> =
        sections.iter().enumerate().map(|(at, section)| (section.name.clone(), at)).collect_map();

    for (number, line) in text.lines().enumerate() {
        let place = format!("{name}:{}", number + 1);
        if let Err(exceeded) = ERRORS.check(errors.len()).and(CHILDREN.check(sections.len())) {
            errors.push(format!("{place}: {exceeded}"));
            return;
        }

        let (code, commented) = strip_comment(line);
        let value = code.trim();
        if value.is_empty() {
            // A blank line can be part of a multi-line value, but a comment line is not.
            if let Some(entry) = current_value(sections, section, key.as_deref())
                && !commented
            {
                entry.value.push('\n');
            }
            continue;
        }

        let own = line.len() - line.trim_start().len();
        if own > indent
            && let Some(entry) = current_value(sections, section, key.as_deref())
        {
            entry.value.push('\n');
            entry.value.push_str(value);
            continue;
        }

        indent = own;
        if let Some(header) =
            value.strip_prefix('[').and_then(|rest| rest.rfind(']').map(|end| &rest[..end]))
        {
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
        } else if let Some(section) = section {
            let Some((name, value)) = value.split_once(['=', ':']) else {
                errors.push(format!(
                    "{place}: expected a section, KEY=VALUE or an indented continuation line"
                ));
                continue;
            };
            let name = name.trim().to_lowercase();
            let entry = IniValue { value: value.trim().to_owned(), location: place, file };
            if let Some(earlier) = sections[section].keys.insert(name.clone(), entry) {
                sections[section].replaced.push((name.clone(), earlier));
            }
            key = Some(name);
        } else {
            errors.push(format!("{place}: this line comes before the first section"));
            return;
        }
    }

    for entry in sections.iter_mut().flat_map(|section| section.keys.values_mut()) {
        entry.value.truncate(entry.value.trim_end().len());
    }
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
        read("s.conf", 0, text, &mut sections, &mut wrong);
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
