//! Parses `.env` files as Compose and foreman do. Each line is `NAME=value`, optionally after
//! `export`. Compose substitutes variables except in single quotes, and allows a comment after a
//! space. foreman treats both as literal text.

use std::collections::{BTreeMap, BTreeSet};

use super::interpolation;
use crate::tree::service::environment_file::values_of;
use crate::util::input::limits::EXPANDED_SIZE;

/// A variable from an environment file.
#[derive(Clone, Debug, PartialEq)]
pub struct Variable {
    pub name: String,
    pub value: String,
    /// Whether woodward's `environment_file` parser would produce the same value.
    pub same_in_woodward: bool,
}

/// Parses a file as Compose does, and returns its variables in order. `$NAME` refers to
/// `environment`, or else to an earlier line, or else to the `earlier` files.
pub fn read_after(
    text: &str,
    environment: &BTreeMap<String, String>,
    earlier: &BTreeMap<String, String>,
) -> Result<Vec<Variable>, String> {
    let mut all: Vec<Variable> = Vec::new();
    let mut known = earlier.clone();
    let mut expanded = 0;
    known.extend(environment.clone());

    let mut lines = text.lines().enumerate();
    while let Some((number, line)) = lines.next() {
        let line = line.trim_start();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }

        let wrong = |what: &str| format!("line {}: {what}", number + 1);
        let line = line.strip_prefix("export ").unwrap_or(line);
        let (name, value) = match line.split_once(['=', ':']) {
            Some((name, value)) => (name, value.trim_start()),
            // A name without a value takes its value from the environment.
            None => match environment.get(line.trim()) {
                Some(value) => (line, &**value),
                None => continue,
            },
        };
        let has_equals = line[name.len()..].starts_with('=');
        let name = name.trim();
        if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
        {
            return Err(wrong("no variable name before `=`"));
        }

        let fill = |text: &str| {
            interpolation::interpolate(text, &known, &mut Vec::new()).map_err(|why| wrong(&why))
        };
        let (value, is_same) = match value.chars().next() {
            Some(quote @ ('"' | '\'')) => {
                let mut rest = value[1..].to_owned();
                let mut last_line = 0;
                let end = loop {
                    if let Some(end) = find_closing_quote(&rest[last_line..], quote) {
                        break last_line + end;
                    }
                    let (_, more) = lines.next().ok_or_else(|| wrong("a quote is never closed"))?;
                    last_line = rest.len() + 1;
                    rest.extend(["\n", more]);
                };
                let inner = &rest[..end];
                match quote {
                    '\'' => (inner.replace("\\'", "'"), !inner.contains("\\'")),
                    _ => {
                        (fill(&unescape(inner))?, !inner.contains('$') && has_known_escapes(inner))
                    }
                }
            }
            _ => {
                let filled = fill(value.split(" #").next().unwrap_or_default().trim_end())?;
                let is_same = filled == value.trim_end() && !filled.ends_with('\\');
                (filled, is_same)
            }
        };

        // The value is kept twice.
        EXPANDED_SIZE
            .add(&mut expanded, 2 * value.len())
            .map_err(|exceeded| wrong(&exceeded.to_string()))?;
        if !environment.contains_key(name) {
            known.insert(name.to_owned(), value.clone());
        }
        all.push(Variable {
            name: name.to_owned(),
            value,
            same_in_woodward: is_same && has_equals,
        });
    }

    // The last assignment to a name wins.
    let mut names = BTreeSet::new();
    all.reverse();
    all.retain(|variable| names.insert(variable.name.clone()));
    all.reverse();
    Ok(all)
}

/// Parses a file in Compose's `format: raw`, where everything after the `=` is the value.
pub fn read_raw(text: &str) -> Vec<Variable> {
    let pairs =
        text.lines().filter(|line| !line.trim_start().starts_with('#')).filter_map(|line| {
            let (name, value) = line.trim_start().split_once('=')?;
            let same_in_woodward =
                value == value.trim() && !value.starts_with(['"', '\'']) && !value.ends_with('\\');
            Some(Variable { name: name.to_owned(), value: value.to_owned(), same_in_woodward })
        });
    pairs.collect()
}

/// Marks the variables to which woodward's own parser gives another value, given the `bytes` of
/// their file. One line does not show this, because the lines around it and the line endings matter
/// too.
pub fn mark_differences(mut variables: Vec<Variable>, bytes: &[u8]) -> Vec<Variable> {
    if let Some(own) = values_of(bytes) {
        for variable in &mut variables {
            variable.same_in_woodward &= own.get(&variable.name) == Some(&variable.value);
        }
    }
    variables
}

/// Parses a file as foreman does, and returns its variables in order. Quotes are removed only if
/// they enclose the whole value.
pub(crate) fn read_for_foreman(text: &str) -> Vec<(String, String)> {
    let pair = |line: &str| {
        let line = line.trim_start();
        let (name, value) = line.strip_prefix("export ").unwrap_or(line).split_once('=')?;
        let name = name.trim();
        let is_named =
            !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let within = |quote: char| value.strip_prefix(quote)?.strip_suffix(quote);
        let value = match (within('\''), within('"')) {
            (Some(inner), _) => inner.to_owned(),
            (_, Some(inner)) => without_backslashes(&inner.replace("\\n", "\n")),
            _ => value.to_owned(),
        };
        is_named.then(|| (name.to_owned(), value))
    };
    text.lines().filter_map(pair).collect()
}

fn without_backslashes(text: &str) -> String {
    let mut out = String::new();
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            out.push(c);
            continue;
        }
        match chars.next() {
            // This newline replaced the `\n` of a `\\n`, so the first backslash stays.
            Some('\n') => out.push_str("\\\n"),
            next => out.push(next.unwrap_or(c)),
        }
    }
    out
}

/// Returns whether woodward's `environment_file` parser handles every escape in this double-quoted
/// text as Compose does.
fn has_known_escapes(text: &str) -> bool {
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        if c == '\\' && !chars.next().is_some_and(|next| "nrt\"\\".contains(next)) {
            return false;
        }
    }
    true
}

/// Returns the offset of the closing quote.
pub(crate) fn find_closing_quote(text: &str, quote: char) -> Option<usize> {
    let mut escaped = false;
    text.char_indices().find_map(|(at, c)| {
        let ends = c == quote && !escaped;
        escaped = c == '\\' && !escaped;
        ends.then_some(at)
    })
}

fn unescape(text: &str) -> String {
    let mut out = String::new();
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                Some('n') => out.push('\n'),
                Some('r') => out.push('\r'),
                Some('t') => out.push('\t'),
                // Doubling keeps the `$` literal during the interpolation that follows.
                Some('$') => out.push_str("$$"),
                Some(other) => out.push(other),
                None => out.push('\\'),
            },
            c => out.push(c),
        }
    }
    out
}

/// Returns whether woodward reads a file exactly as foreman does, and without a warning about
/// quotes or escapes.
pub(crate) fn is_same_for_foreman(text: &str, bytes: &[u8]) -> bool {
    is_plain(text) && values_of(bytes) == Some(read_for_foreman(text).into_iter().collect())
}

/// Returns whether every line is a simple assignment.
fn is_plain(text: &str) -> bool {
    text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')).all(
        |line| {
            let Some((name, value)) = line.split_once('=') else { return false };
            let named =
                !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
            let quoted = ['"', '\'']
                .iter()
                .find_map(|quote| value.strip_prefix(*quote)?.strip_suffix(*quote));
            let inner = quoted.unwrap_or(value);
            named && !inner.contains(['"', '\'', '\\']) && value == value.trim()
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_parsed_like_in_compose() {
        let environment = BTreeMap::from([("HOME".to_owned(), "/home/ana".to_owned())]);
        let check = |text: &str, value: &str, is_same_here: bool| {
            let all = read_after(text, &environment, &BTreeMap::new()).expect("readable");
            let last = all.last().expect("a variable");
            assert_eq!((&*last.value, last.same_in_woodward), (value, is_same_here), "{text}");
        };
        check("A=1\nexport B = two words\n", "two words", true);
        check("B=two words # c\n", "two words", false);
        check("C='$HOME \\n'\n", "$HOME \\n", true);
        check("C='Let\\'s go'\n", "Let's go", false);
        check("D=\"${HOME}/x\\n\\$y\"\n", "/home/ana/x\n$y", false);
        check("D=\"{\\\"a\\\": 1}\"\n", "{\"a\": 1}", true);
        check("A=1\nE=${A}#1\n", "1#1", false);
        check("E=5$\n", "5$", true);
        check("F=\"one\ntwo\"\n", "one\ntwo", true);
        check("G: yes\n", "yes", false);
        check("A=1\nB=1\nA=2\n", "2", true);
        assert!(
            read_after("A=\"x", &environment, &BTreeMap::new())
                .is_err_and(|why| why.contains("line 1: a quote"))
        );
    }

    #[test]
    fn values_that_woodward_would_read_differently_are_marked() {
        let differing = |bytes: &[u8]| -> Vec<String> {
            let text = crate::import::text::decode(bytes).expect("text");
            let all = read_after(&text, &BTreeMap::new(), &BTreeMap::new()).expect("readable");
            let all = mark_differences(all, bytes).into_iter();
            all.filter(|one| !one.same_in_woodward).map(|one| one.name).collect()
        };
        assert_eq!(differing(b"A=1\r\nB='2'\n"), [""; 0]);
        assert_eq!(differing(b"A=1\rB=2\n"), [""; 0]);
        assert_eq!(differing(b"DIR=C:\\\nlog.level=2\nB=3\n"), ["DIR", "log.level"]);
        assert_eq!(differing(b"A='a'b'\n"), ["A"]);

        let is_same = |bytes: &[u8]| {
            is_same_for_foreman(&crate::import::text::decode(bytes).expect("text"), bytes)
        };
        assert!(is_same(b"A=1\r\nB='2'\n") && is_same(b"A=1\rB=2\n"));
        assert!(!is_same(b"A=1 \n") && !is_same(b"A='1' \n"));
    }

    #[test]
    fn a_raw_value_is_everything_after_the_equals_sign() {
        let all = read_raw("# c\nA=s3c$ret # x\nB='b'\n");
        let all: Vec<_> =
            all.iter().map(|one| (&*one.name, &*one.value, one.same_in_woodward)).collect();
        assert_eq!(all, [("A", "s3c$ret # x", true), ("B", "'b'", false)]);
    }

    #[test]
    fn foreman_does_not_substitute_variables() {
        let check = |text: &str, value: &str| {
            assert_eq!(read_for_foreman(text), [("A".to_owned(), value.to_owned())], "{text}");
        };
        check("A=s3c$ret # x\n", "s3c$ret # x");
        check("export A='$HOME \\n'\n", "$HOME \\n");
        check("# c\nA=\"one\\ntwo \\\"$three\\\"\"\n", "one\ntwo \"$three\"");
        assert!(
            is_plain("A=s3c$ret # x\nB='b'\n")
                && !is_plain("A=a\\b\n")
                && !is_plain("export A=1\n")
        );
    }
}
