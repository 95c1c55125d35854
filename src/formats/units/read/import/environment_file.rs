//! Parses an environment file as systemd does, so that an import can tell where a tree would read
//! it differently.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

use woodward_model::util::values::is_variable_name;

use crate::units::Release;

type Input<'t> = Peekable<Chars<'t>>;

fn is_line_end(c: char) -> bool {
    matches!(c, '\n' | '\r')
}

/// Returns the variables of a file. systemd ignores every line that is not a plain assignment, even
/// `export A=1`.
pub(crate) fn parse(text: &str, release: Release) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::new();
    let mut input = text.chars().peekable();

    while let Some(first) = input.find(|c| !c.is_ascii_whitespace()) {
        if matches!(first, '#' | ';') {
            skip_comment(&mut input, release);
            continue;
        }

        let mut name = String::from(first);
        while let Some(c) = input.next_if(|c| *c != '=' && !is_line_end(*c)) {
            name.push(c);
        }
        if input.next() == Some('=') {
            let value = read_value(&mut input);
            if is_variable_name(name.trim_end()) {
                variables.insert(name.trim_end().to_owned(), value);
            }
        }
    }
    variables
}

/// Skips the rest of a comment. Before systemd 254, a trailing backslash continues it.
fn skip_comment(input: &mut Input<'_>, release: Release) {
    while let Some(c) = input.next_if(|c| !is_line_end(*c)) {
        if c == '\\' && release.0 < 254 {
            input.next();
        }
    }
}

/// Reads any number of quoted parts, and then the rest of the line, in which quotes are ordinary
/// characters.
fn read_value(input: &mut Input<'_>) -> String {
    let mut value = String::new();
    while let Some(c) = input.next_if(|c| " \t'\"".contains(*c)) {
        match c {
            '\'' => value.extend(input.by_ref().take_while(|c| *c != '\'')),
            '"' => read_double_quoted(input, &mut value),
            _ => {}
        }
    }

    let mut without_trailing_blanks = value.len();
    while let Some(c) = input.next_if(|c| !is_line_end(*c)) {
        match c {
            '\\' => value.extend(input.next().filter(|c| !is_line_end(*c))),
            c => value.push(c),
        }
        if !matches!(c, ' ' | '\t') {
            without_trailing_blanks = value.len();
        }
    }
    value.truncate(without_trailing_blanks);
    value
}

fn read_double_quoted(input: &mut Input<'_>, value: &mut String) {
    while let Some(c) = input.next() {
        match c {
            '"' => return,
            '\\' => match input.next() {
                Some(c @ ('"' | '\\' | '$' | '`')) => value.push(c),
                Some('\n') | None => {}
                Some(c) => value.extend(['\\', c]),
            },
            c => value.push(c),
        }
    }
}
