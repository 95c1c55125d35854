//! Splits a command that is written as one string. Whitespace, quotes and backslashes work as in a
//! shell, but no shell is run.
//!
//! Splitting happens before variables are substituted, so a `${...}` is never split, whatever it
//! contains. Syntax that only a shell could execute is an error with a position.

use std::ops::Range;

use crate::util::values::is_variable_name;

/// The error for syntax that only a shell could execute.
#[derive(Debug, PartialEq)]
pub struct NeedsShell {
    /// The byte range of the syntax in the command.
    pub range: Range<usize>,
    /// A description of the syntax, or `None` for a quote that is never closed.
    pub(crate) syntax: Option<String>,
}

/// One argument of a command, before its variables are substituted.
#[derive(Debug, PartialEq)]
pub struct Argument {
    /// The argument, with quotes and escapes removed.
    pub(crate) text: String,
    /// The byte range of the argument in the command.
    pub range: Range<usize>,
}

/// Splits a command into its arguments.
pub fn split(command: &str) -> Result<Vec<Argument>, NeedsShell> {
    let mut splitter = Splitter { command, at: 0, words: Vec::new() };
    splitter.run()?;
    Ok(splitter.words)
}

/// Splits a text in which only whitespace, quotes and backslashes are special, as Python's
/// `shlex.split` does. Returns `None` if the text ends within quotes or after a backslash.
pub fn split_plain(text: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quote = None;
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        if quote.is_none() && matches!(c, ' ' | '\t' | '\r' | '\n') {
            words.extend(word.take());
            continue;
        }
        let word = word.get_or_insert_default();
        match (quote, c) {
            (None, '\'' | '"') => quote = Some(c),
            _ if quote == Some(c) => quote = None,
            (None, '\\') => word.push(chars.next()?),
            (Some('"'), '\\') => match chars.next()? {
                escaped @ ('"' | '\\') => word.push(escaped),
                other => word.extend(['\\', other]),
            },
            _ => word.push(c),
        }
    }
    words.extend(word);
    quote.is_none().then_some(words)
}

/// Returns the offset just past the `${...}` that starts at `at`, or `None` if it is never closed.
pub(crate) fn end_of_variable(text: &str, at: usize) -> Option<usize> {
    let mut depth = 0;
    let bytes = text.as_bytes();
    let mut i = at;
    while i < bytes.len() {
        if bytes[i..].starts_with(b"${") {
            depth += 1;
            i += 2;
            continue;
        }
        if bytes[i] == b'}' {
            depth -= 1;
            if depth == 0 {
                return Some(i + 1);
            }
        }
        i += 1;
    }
    None
}

/// Returns whether the program's name is that of a known shell.
pub fn is_shell(program: &str) -> bool {
    let name = program.rsplit('/').next().unwrap_or(program);
    matches!(name, "sh" | "bash" | "dash" | "zsh" | "ksh" | "ash" | "busybox" | "fish")
}

/// Returns the name of each `$NAME` in `text`.
pub(crate) fn variables(text: &str) -> impl Iterator<Item = &str> {
    let names = text.split('$').skip(1);
    names
        .filter_map(|rest| rest.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_')).next())
        .filter(|name| !name.is_empty())
}

struct Splitter<'c> {
    command: &'c str,
    at: usize,
    words: Vec<Argument>,
}

impl Splitter<'_> {
    fn run(&mut self) -> Result<(), NeedsShell> {
        loop {
            let rest = &self.command[self.at..];
            self.at += rest.len() - rest.trim_start().len();
            if self.at >= self.command.len() {
                return Ok(());
            }
            let start = self.at;
            let text = self.word()?;
            let written = &self.command[start..self.at];
            if written.starts_with('~') {
                return Err(needs_shell(start..start + 1, "`~`"));
            }
            if self.words.is_empty() && is_assignment(written) {
                return Err(needs_shell(
                    start..self.at,
                    format!("`{written}` in front of the program"),
                ));
            }
            self.words.push(Argument { text, range: start..self.at });
        }
    }

    fn word(&mut self) -> Result<String, NeedsShell> {
        let mut text = String::new();
        while let Some(c) = self.peek() {
            match c {
                c if c.is_whitespace() => break,
                '\'' | '"' => self.quoted(c, &mut text)?,
                '\\' => {
                    self.at += 1;
                    self.escaped(&mut text);
                }
                '$' => self.dollar(&mut text, true)?,
                '|' | '&' | ';' | '<' | '>' | '*' | '?' | '(' | ')' | '`' => {
                    let what = if c == '`' { "a backquote".to_owned() } else { format!("`{c}`") };
                    return Err(needs_shell(self.at..self.at + 1, what));
                }
                c => self.push(c, &mut text),
            }
        }
        Ok(text)
    }

    fn quoted(&mut self, quote: char, text: &mut String) -> Result<(), NeedsShell> {
        let start = self.at;
        self.at += 1;
        while let Some(c) = self.peek() {
            match c {
                c if c == quote => {
                    self.at += 1;
                    return Ok(());
                }
                '\\' if quote == '"' => {
                    self.at += 1;
                    match self.peek() {
                        Some('"' | '\\' | '$' | '`') => self.escaped(text),
                        _ => text.push('\\'),
                    }
                }
                '$' => self.dollar(text, false)?,
                c => self.push(c, text),
            }
        }
        Err(NeedsShell { range: start..start + 1, syntax: None })
    }

    /// Consumes the character after a backslash. An escaped `$` does not start a variable.
    fn escaped(&mut self, text: &mut String) {
        match self.peek() {
            Some('$') if self.command[self.at..].starts_with("${") => {
                text.push_str("$${");
                self.at += 2;
            }
            Some(c) => self.push(c, text),
            None => text.push('\\'),
        }
    }

    fn dollar(&mut self, text: &mut String, bare: bool) -> Result<(), NeedsShell> {
        let rest = &self.command[self.at..];
        if rest.starts_with("$${") {
            text.push_str("$${");
            self.at += 3;
            return Ok(());
        }
        if rest.starts_with("${") {
            let end = end_of_variable(self.command, self.at).unwrap_or(self.command.len());
            text.push_str(&self.command[self.at..end]);
            self.at = end;
            return Ok(());
        }
        let name = rest[1..]
            .find(|c: char| !(c.is_ascii_alphanumeric() || c == '_'))
            .map_or(rest.len(), |n| n + 1);
        if bare && (name > 1 || rest.starts_with("$(")) {
            return Err(needs_shell(
                self.at..self.at + name.max(2),
                format!("`{}`", &rest[..name.max(2)]),
            ));
        }
        self.push('$', text);
        Ok(())
    }

    fn peek(&self) -> Option<char> {
        self.command[self.at..].chars().next()
    }

    fn push(&mut self, c: char, text: &mut String) {
        text.push(c);
        self.at += c.len_utf8();
    }
}

fn needs_shell(range: Range<usize>, what: impl Into<String>) -> NeedsShell {
    NeedsShell { range, syntax: Some(what.into()) }
}

/// Returns whether a shell would treat `word` as a `NAME=value` assignment before a command.
fn is_assignment(word: &str) -> bool {
    word.split_once('=').is_some_and(|(name, _)| is_variable_name(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_split_as_a_shell_would() {
        let check = |command: &str, expected: &[&str]| {
            let words: Vec<String> =
                split(command).unwrap().into_iter().map(|word| word.text).collect();
            assert_eq!(words, expected, "{command}");
        };
        check("sleep 1", &["sleep", "1"]);
        check("  a\t b  ", &["a", "b"]);
        check(r#"a "b c" 'd e' f\ g"#, &["a", "b c", "d e", "f g"]);
        check(r#"a "x\"y" 'x\y' """#, &["a", r#"x"y"#, r"x\y", ""]);
        check("a ${b c}d ${x:-e f}", &["a", "${b c}d", "${x:-e f}"]);
        check(r"a \${b} $${c} '$d' 5$", &["a", "$${b}", "$${c}", "$d", "5$"]);
        check("env A=b c", &["env", "A=b", "c"]);
        check("a b~c", &["a", "b~c"]);
    }

    #[test]
    fn shell_only_syntax_is_rejected() {
        let check = |command: &str, at: usize| {
            assert_eq!(split(command).unwrap_err().range.start, at, "{command}")
        };
        check("a | b", 2);
        check("a && b", 2);
        check("a >x", 2);
        check("ls *.txt", 3);
        check("echo $HOME", 5);
        check("echo $(date)", 5);
        check("a `b`", 2);
        check("~/bin/a", 0);
        check("A=b c", 0);
        check("a 'b", 2);
        check("a; b", 1);
    }
}
