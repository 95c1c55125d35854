//! Parses environment files as Docker, Compose and systemd do. Where they disagree, the parser
//! follows the rule that suits most files and records a warning. `docs/reference/tree-files.md` has
//! the table of differences. No message ever contains a value.

use std::collections::{BTreeMap, HashSet};

use crate::plan::command_line;
use crate::util::input::limits::ERRORS;
use crate::util::sort::CollectMap;
use crate::util::values::is_variable_name;

/// The result of parsing an environment file.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Parsed {
    /// The variables in order. A value of `None` means the value from woodward's own environment.
    pub pairs: Vec<(String, Option<String>)>,
    /// The errors on all lines.
    pub errors: Vec<String>,
    /// Warnings about syntax that other parsers read differently, each with its line numbers.
    pub ambiguities: BTreeMap<&'static str, Vec<usize>>,
}

impl Parsed {
    /// Drops the ambiguities that matter only for a file that systemd has read so far.
    pub(super) fn keep_likely_mistakes(&mut self) {
        self.ambiguities
            .retain(|what, _| ![BACKSLASH, ESCAPE, CONTINUATION, INNER_QUOTES].contains(what));
    }

    /// Returns a message for each ambiguity of the file `name`.
    pub(crate) fn warnings(&self, name: &str) -> Vec<String> {
        let describe = |(what, lines): (&&str, &Vec<usize>)| {
            let numbers: Vec<String> = lines.iter().map(usize::to_string).collect();
            let lines = if lines.len() > 1 { "lines" } else { "line" };
            format!("{name}, {lines} {}: {what}", numbers.join(", "))
        };
        self.ambiguities.iter().map(describe).collect()
    }
}

const HASH: &str = "` #` is part of the value, as in docker and systemd; in compose it starts a comment. Quote the value to avoid the ambiguity";
const DOLLAR: &str = "variables are not substituted. Write the value out, or put it in single quotes if the `$` is literal";
const BACKSLASH: &str = "backslashes are kept, as in docker and compose; systemd removes them. Use single quotes so that systemd and compose read the same value";
const ESCAPE: &str = "`\\n` and `\\t` in double quotes become a line break and a tab, as in compose; systemd keeps them unchanged";
const CONTINUATION: &str = "the trailing backslash is kept, because the next line sets a variable; systemd would join the lines";
const TRAILING_TEXT: &str = "text after the closing quote is ignored; systemd includes it";
const NO_VARIABLE: &str = "the line has no `=` and is ignored, as in docker and systemd";
const BARE_RETURN: &str = "a carriage return without a line feed ends the line, as in systemd; docker does not end the line there. Save the file with LF line endings";
const INNER_QUOTES: &str = "only the outer quotes are removed; systemd also removes the inner ones";

/// Parses the text of an environment file.
pub(crate) fn parse(text: &str) -> Parsed {
    let mut parsed = Parsed::default();
    let mut converted = None;
    if let Some(at) = first_bare_return(text) {
        parsed.ambiguities.insert(BARE_RETURN, vec![text[..at].matches('\n').count() + 1]);
        converted = Some(text.replace("\r\n", "\n").replace('\r', "\n"));
    }
    let text = converted.as_deref().unwrap_or(text);
    let mut reader = Parser {
        text,
        at: 0,
        parsed,
        counted: (0, 1),
        names: HashSet::from(["HOME", "PATH", "PWD", "USER"]),
    };
    while reader.at < text.len() {
        if let Err(wrong) = reader.parse_entry() {
            reader.parsed.errors.push(wrong);
            if ERRORS.check(reader.parsed.errors.len()).is_err() {
                break;
            }
        }
    }
    reader.parsed
}

/// Returns the offset of the first carriage return that is followed by more text on the same line.
pub(super) fn first_bare_return(text: &str) -> Option<usize> {
    let is_bare =
        |at: &usize| text.as_bytes().get(at + 1).is_some_and(|next| !matches!(next, b'\r' | b'\n'));
    text.match_indices('\r').map(|(at, _)| at).find(is_bare)
}

/// Returns the values that the contents of an environment file assign, or `None` if they have
/// errors.
pub fn values_of(bytes: &[u8]) -> Option<BTreeMap<String, String>> {
    read_values(bytes).ok()
}

/// Like [`values_of`], but fails with the first error.
pub fn read_values(bytes: &[u8]) -> Result<BTreeMap<String, String>, String> {
    let text = crate::util::values::encoding::decode_with_zero_bytes(bytes)?;
    if text.contains('\0') {
        return super::environment::nul_separated(&text).map(BTreeMap::from_iter);
    }

    let parsed = parse(&text);
    match parsed.errors.into_iter().next() {
        Some(error) => Err(error),
        None => Ok(parsed
            .pairs
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
            .collect_map()),
    }
}

struct Parser<'t> {
    text: &'t str,
    at: usize,
    parsed: Parsed,
    /// An offset and the number of the line that starts there, so that each newline is counted
    /// only once.
    counted: (usize, usize),
    /// The variables that a value could be meant to refer to.
    names: HashSet<&'t str>,
}

impl<'t> Parser<'t> {
    /// Parses the next entry, which spans several lines if it has an open quote or a trailing
    /// backslash.
    fn parse_entry(&mut self) -> Result<(), String> {
        let number = self.counted.1 + self.text[self.counted.0..self.at].matches('\n').count();
        self.counted = (self.at, number);
        let wrong = |what: &str| Err(format!("line {number}: {what}"));

        let line = self.next_line();
        let Some(assignment) = assignment(line) else { return Ok(()) };
        let Some((name, value)) = assignment.split_once('=') else {
            if !is_name(assignment) {
                return wrong("no `=`");
            }
            if is_variable_name(assignment) {
                self.parsed.pairs.push((assignment.to_owned(), None));
            } else {
                self.note_ambiguity(NO_VARIABLE, number);
            }
            return Ok(());
        };

        let name = name.trim();
        if !is_name(name) {
            return wrong("no variable name before `=`");
        }

        self.names.insert(name);
        let value = value.trim_start();
        let from = value.as_ptr() as usize - self.text.as_ptr() as usize;
        let value = match value.chars().next() {
            Some(quote @ ('"' | '\'')) => match self.parse_quoted(number, from, quote) {
                Ok(value) => value,
                Err(what) => return wrong(what),
            },
            _ => self.parse_unquoted(number, value.trim_end()),
        };
        self.parsed.pairs.push((name.to_owned(), Some(value)));
        Ok(())
    }

    /// Consumes the next line and returns it without its line ending.
    fn next_line(&mut self) -> &'t str {
        let rest = &self.text[self.at..];
        let end = rest.find('\n').unwrap_or(rest.len());
        self.at = (self.at + end + 1).min(self.text.len());
        rest[..end].trim_end_matches('\r')
    }

    fn note_ambiguity(&mut self, what: &'static str, line: usize) {
        let lines = self.parsed.ambiguities.entry(what).or_default();
        if lines.last() != Some(&line) {
            lines.push(line);
        }
    }

    /// Returns whether `text` refers to a variable. Generated passwords contain `$` too, so a name
    /// without braces must be a known one.
    fn has_variable(&self, text: &str) -> bool {
        let text = text.replace("\\$", "");
        text.contains("${") || command_line::variables(&text).any(|name| self.names.contains(name))
    }

    /// Parses an unquoted value, starting with its `first` line.
    fn parse_unquoted(&mut self, number: usize, first: &str) -> String {
        let mut value = first.to_owned();
        while value.ends_with('\\') && !value.ends_with("\\\\") && self.at < self.text.len() {
            let next = &self.text[self.at..];
            let next = next[..next.find('\n').unwrap_or(next.len())].trim();
            let starts_new_entry = assignment(next).is_none_or(|next| {
                next.split_once('=').is_some_and(|(name, _)| is_variable_name(name.trim()))
            });
            if starts_new_entry {
                self.note_ambiguity(CONTINUATION, number);
                break;
            }
            value.pop();
            value += self.next_line().trim_end();
        }
        if value.contains(" #") || value.contains("\t#") {
            self.note_ambiguity(HASH, number);
        }
        if value.trim_end_matches('\\').contains('\\') {
            self.note_ambiguity(BACKSLASH, number);
        }
        if self.has_variable(&value) {
            self.note_ambiguity(DOLLAR, number);
        }
        value
    }

    /// Parses a value whose opening quote is at offset `from`.
    fn parse_quoted(
        &mut self,
        number: usize,
        from: usize,
        quote: char,
    ) -> Result<String, &'static str> {
        const OPEN: &str = "a quote is never closed";
        let (value, end) = match quote {
            '"' => self.parse_double_quoted(number, from + 1).ok_or(OPEN)?,
            _ => {
                let inner = &self.text[from + 1..];
                let end = inner.find('\'').ok_or(OPEN)?;
                (inner[..end].replace("\r\n", "\n"), from + 1 + end + 1)
            }
        };
        let rest = &self.text[end..];
        let behind = rest[..rest.find('\n').unwrap_or(rest.len())].trim_end();
        let over_lines = self.text[from..end].contains('\n');
        if !behind.trim_start().is_empty() && !behind.trim_start().starts_with('#') {
            if over_lines {
                return Err(
                    "a quote that opens here closes on a later line, with more text after it",
                );
            }
            if let Some(inner) = behind.strip_suffix('\'')
                && quote == '\''
            {
                self.note_ambiguity(INNER_QUOTES, number);
                return Ok(format!("{value}'{inner}"));
            }
            self.note_ambiguity(TRAILING_TEXT, number);
        }
        self.at = end;
        self.next_line();
        Ok(value)
    }

    /// Parses the text inside double quotes, and returns it with the offset after the closing
    /// quote.
    fn parse_double_quoted(&mut self, number: usize, from: usize) -> Option<(String, usize)> {
        let mut out = String::new();
        let mut chars = self.text[from..].char_indices().peekable();
        while let Some((at, c)) = chars.next() {
            match c {
                '"' => {
                    if self.has_variable(&self.text[from..from + at]) {
                        self.note_ambiguity(DOLLAR, number);
                    }
                    return Some((out, from + at + 1));
                }
                '\r' if chars.peek().is_some_and(|(_, next)| *next == '\n') => {}
                '\\' => match chars.next()?.1 {
                    '\n' => {}
                    c @ ('"' | '\\' | '$' | '`') => out.push(c),
                    letter @ ('n' | 't' | 'r') => {
                        self.note_ambiguity(ESCAPE, number);
                        out.push(match letter {
                            'n' => '\n',
                            't' => '\t',
                            _ => '\r',
                        });
                    }
                    c => out.extend(['\\', c]),
                },
                c => out.push(c),
            }
        }
        None
    }
}

/// Returns a line without surrounding whitespace and `export`, or `None` if it is blank or a
/// comment.
fn assignment(line: &str) -> Option<&str> {
    let line = line.trim();
    let line = line.strip_prefix("export ").unwrap_or(line).trim_start();
    (!line.is_empty() && !line.starts_with(['#', ';'])).then_some(line)
}

/// Returns whether `name` is an acceptable variable name by Docker's rule, which allows almost
/// anything but whitespace.
fn is_name(name: &str) -> bool {
    let odd = |c: char| c.is_whitespace() || c.is_control() || "=\"'`$\\#".contains(c);
    !name.is_empty() && !name.contains(odd)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(text: &str) -> Vec<(String, String)> {
        let parsed = parse(text);
        assert_eq!(parsed.errors, [""; 0], "{text}");
        parsed
            .pairs
            .into_iter()
            .map(|(name, value)| (name, value.unwrap_or("(own)".to_owned())))
            .collect()
    }

    #[test]
    fn common_environment_file_syntax_is_parsed() {
        for (text, expected) in [
            ("# c\n; c\n\nA=1\r\nB = x y \n", &[("A", "1"), ("B", "x y")][..]),
            (" export A=\"x y\\n\"\nC='$D'\nE=\n", &[("A", "x y\n"), ("C", "$D"), ("E", "")]),
            (
                "KEY=\"-----BEGIN\r\nabc==\n-----END\"\nB=1",
                &[("KEY", "-----BEGIN\nabc==\n-----END"), ("B", "1")],
            ),
            ("K='a\nb' # why\nB=1", &[("K", "a\nb"), ("B", "1")]),
            ("A='x' # why\nB=\"y\"# why\nC=b #c\n", &[("A", "x"), ("B", "y"), ("C", "b #c")]),
            (
                "discovery.type=single-node\nmy-name=1\n",
                &[("discovery.type", "single-node"), ("my-name", "1")],
            ),
            ("OPTS=-a \\\n-b \\\r\n  -Dx=y\nB=1", &[("OPTS", "-a -b   -Dx=y"), ("B", "1")]),
            ("DIR=C:\\temp\\\nB=1\n", &[("DIR", "C:\\temp\\"), ("B", "1")]),
            (
                "DIR=\"C:\\dir\"\nA=it's\nB='a'b'\n",
                &[("DIR", "C:\\dir"), ("A", "it's"), ("B", "a'b")],
            ),
            ("PATH\nJSON={\"a\": 1}\n", &[("PATH", "(own)"), ("JSON", "{\"a\": 1}")]),
            ("A=\"one \\\ntwo\"", &[("A", "one two")]),
        ] {
            let found = pairs(text);
            let found: Vec<(&str, &str)> =
                found.iter().map(|(n, v)| (n.as_str(), v.as_str())).collect();
            assert_eq!(found, expected, "{text}");
        }
    }

    #[test]
    fn every_error_is_reported_without_revealing_a_value() {
        let parsed = parse("A=secret\nno sense\n- B=1\nC=\"x");
        let expected = [
            "line 2: no `=`",
            "line 3: no variable name before `=`",
            "line 4: a quote is never closed",
        ];
        assert_eq!(parsed.errors, expected);
    }

    #[test]
    fn syntax_that_other_parsers_read_differently_produces_a_warning() {
        let doubts = |text: &str| parse(text).ambiguities.into_keys().collect::<Vec<_>>();
        assert_eq!(
            doubts("A=1\nB='$C #\\'\nC=\"x #\"\nD=a#b\nE=5$\nF=x$yZ1$2b\nG=\"\\$A\""),
            [""; 0]
        );
        for (text, doubt) in [
            ("A=b #c", HASH),
            ("B=1\nA=$B", DOLLAR),
            ("PATH=$PATH:/opt", DOLLAR),
            ("A=\"${B}\"", DOLLAR),
            ("A=a\\b", BACKSLASH),
            ("A=\"a\\nb\"", ESCAPE),
            ("A=a\\\nB=1", CONTINUATION),
            ("A=\"a\" b", TRAILING_TEXT),
            ("A='a'b'", INNER_QUOTES),
            ("A=-a \\\\\n-b", NO_VARIABLE),
        ] {
            assert_eq!(doubts(text), [doubt], "{text}");
        }
        assert_eq!(parse("A=$HOME\n\nC=$A").ambiguities[DOLLAR], [1, 3]);
    }
}
