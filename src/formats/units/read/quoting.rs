//! Splits values into words: quotes, escapes, command lines and environment assignments.
//!
//! The rules come from `systemd.syntax(7)` and, where it is silent, from systemd 252: a quote may
//! open anywhere in a word, and an unknown escape is kept.

use std::ops::Range;

use woodward_model::util::values::is_variable_name;

use super::text::BLANKS;

/// A word of a value, unquoted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Word {
    /// The unquoted text. Bytes that are not valid UTF-8 (`\xff`) are replaced.
    pub text: String,
    /// The word's byte range in the value.
    pub range: Range<usize>,
}

/// A syntax error in a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SyntaxError {
    /// The byte range of the error in the value.
    pub range: Range<usize>,
    /// The description of the error.
    pub message: &'static str,
    /// Whether systemd ignores the rest of the value or, for a command line, rejects the unit.
    pub fatal: bool,
}

/// How backslashes are treated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Escapes {
    /// A backslash begins a C-style escape, such as `\n`, `\x20` or `\s` (a space).
    C,
    /// Backslashes are kept, as in unit names.
    Keep,
}

/// A command line of `Exec...=`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Command {
    /// The prefix characters before the program: `-`, `@`, `:`, `+`, `!` or `|`.
    pub prefix: String,
    /// The program to execute.
    pub program: String,
    /// The arguments, beginning with `argv[0]`.
    pub argv: Vec<Word>,
    /// The command's byte range in the value.
    pub range: Range<usize>,
}

impl Command {
    /// Returns whether a failure is ignored (the `-` prefix).
    pub fn may_fail(&self) -> bool {
        self.prefix.contains('-')
    }

    /// Returns whether variables are expanded, which the `:` prefix disables.
    pub(crate) fn expands(&self) -> bool {
        !self.prefix.contains(':')
    }
}

/// Splits a value into words at whitespace.
pub(crate) fn split(value: &str, escapes: Escapes) -> (Vec<Word>, Vec<SyntaxError>) {
    let mut splitter = Splitter { value, at: 0, escapes, problems: Vec::new() };
    let mut words = Vec::new();
    while let Some(word) = splitter.next_word() {
        words.push(word);
    }
    (words, splitter.problems)
}

/// Parses the command lines of one value. A lone `;` separates them.
pub(crate) fn commands(value: &str) -> (Vec<Command>, Vec<SyntaxError>) {
    let mut splitter = Splitter { value, at: 0, escapes: Escapes::C, problems: Vec::new() };
    let mut commands: Vec<Command> = Vec::new();
    let mut current: Option<Command> = None;
    loop {
        splitter.skip_whitespace();
        if splitter.next_word_is(";") && current.is_some() {
            splitter.at += 1;
            commands.extend(current.take());
            continue;
        }

        let start = splitter.at;
        if splitter.next_word_is("\\;") && current.is_some() {
            splitter.at += 2;
            let word = Word { text: ";".to_owned(), range: start..start + 2 };
            current.get_or_insert_default().argv.push(word);
            continue;
        }

        let Some(word) = splitter.next_word() else { break };
        match &mut current {
            Some(command) => {
                command.range.end = word.range.end;
                // After `@` the first argument is the name under which the program runs.
                command.argv.push(word);
            }
            None => current = Some(parse_first_word(word, &mut splitter.problems)),
        }
    }
    commands.extend(current);

    for command in commands.iter().filter(|command| command.argv.is_empty()) {
        let message = "`@` requires a second argument: the name under which the program runs";
        splitter.problems.push(SyntaxError { range: command.range.clone(), message, fatal: true });
    }
    (commands, splitter.problems)
}

/// Parses the first word of a command into its prefixes and its program.
fn parse_first_word(word: Word, problems: &mut Vec<SyntaxError>) -> Command {
    let program = word.text.trim_start_matches(|c| "-@:+!|".contains(c));
    let prefix = word.text[..word.text.len() - program.len()].to_owned();
    let program = program.to_owned();
    let range = word.range.clone();
    let mut wrong =
        |message| problems.push(SyntaxError { range: range.clone(), message, fatal: true });
    if program.is_empty() {
        wrong("the prefix is not followed by a program");
    } else if program.ends_with('/') {
        wrong("the program is a directory");
    } else if program.contains('/') && !program.starts_with(['/', '%']) {
        wrong("the path of the program is not absolute");
    }
    let argv = if prefix.contains('@') {
        Vec::new()
    } else {
        vec![Word { text: program.clone(), range: word.range.clone() }]
    };
    Command { prefix, program, argv, range: word.range }
}

/// Splits a `NAME=value` word, or returns why it is not a valid assignment.
pub(crate) fn variable(word: &Word) -> Result<(&str, &str), SyntaxError> {
    let fail = |message| SyntaxError { range: word.range.clone(), message, fatal: false };
    let (name, value) = word
        .text
        .split_once('=')
        .ok_or_else(|| fail("not in the form `NAME=value`: systemd ignores this word"))?;
    if !is_variable_name(name) {
        return Err(fail("not a valid variable name: systemd ignores this word"));
    }
    Ok((name, value))
}

/// The meaning of a `$` in an argument.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Dollar {
    /// The whole word is `$NAME`. It becomes the value split at whitespace, or no word if the value
    /// is unset or empty.
    Words(String),
    /// `${NAME}`, which is replaced by the value in place.
    Value(String),
    /// `$$`, which is a literal `$`.
    Escaped,
    /// Any other `$`, as in `a$NAME`, which is left unchanged.
    Literal,
}

/// Returns the byte range and meaning of each `$` in an argument. This does not apply to the
/// program itself.
pub(crate) fn dollars(text: &str) -> Vec<(Range<usize>, Dollar)> {
    let rest = text.strip_prefix('$').filter(|rest| !rest.starts_with(['{', '$']));
    if let Some(name) = rest {
        return vec![(0..text.len(), Dollar::Words(name.to_owned()))];
    }
    let mut found = Vec::new();
    let mut at = 0;
    while let Some(dollar) = text[at..].find('$').map(|offset| at + offset) {
        let behind = &text[dollar + 1..];
        let (length, what) = match behind.chars().next() {
            Some('$') => (2, Dollar::Escaped),
            Some('{') => {
                match behind.find(['}', ':']).filter(|end| behind[*end..].starts_with('}')) {
                    Some(end) => (end + 2, Dollar::Value(behind[1..end].to_owned())),
                    // `${NAME:-default}` is shell syntax, which systemd leaves unchanged.
                    None => (1, Dollar::Literal),
                }
            }
            _ => (1, Dollar::Literal),
        };
        found.push((dollar..dollar + length, what));
        at = dollar + length;
    }
    found
}

/// Expands the variables in an argument, which may give zero, one or several words. `value` looks
/// up a variable, and fails if its value is not known yet.
pub fn filled<E>(
    text: &str,
    value: impl Fn(&str) -> Result<Option<String>, E>,
) -> Result<Vec<String>, E> {
    let mut out = String::new();
    let mut at = 0;
    for (range, dollar) in dollars(text) {
        out.push_str(&text[at..range.start]);
        match dollar {
            Dollar::Words(name) => {
                return Ok(value(&name)?.map(|value| unquoted(&value)).unwrap_or_default());
            }
            Dollar::Value(name) => out.push_str(&value(&name)?.unwrap_or_default()),
            Dollar::Escaped => out.push('$'),
            Dollar::Literal => out.push_str(&text[range.clone()]),
        }
        at = range.end;
    }
    out.push_str(&text[at..]);
    Ok(vec![out])
}

/// Splits a variable's value into words. Quotes group words, a backslash escapes the next
/// character, and an unclosed quote extends to the end.
pub(crate) fn unquoted(value: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quote = None;
    let mut rest = value.chars();
    while let Some(c) = rest.next() {
        match c {
            '\\' => word.get_or_insert_default().extend(rest.next()),
            c if quote == Some(c) => quote = None,
            '"' | '\'' if quote.is_none() => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            c if quote.is_none() && BLANKS.contains(&c) => words.extend(word.take()),
            c => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words
}

struct Splitter<'v> {
    value: &'v str,
    at: usize,
    escapes: Escapes,
    problems: Vec<SyntaxError>,
}

impl Splitter<'_> {
    fn skip_whitespace(&mut self) {
        let rest = &self.value[self.at..];
        self.at += rest.len() - rest.trim_start_matches(BLANKS).len();
    }

    /// Returns whether the next word is exactly `text`.
    fn next_word_is(&self, text: &str) -> bool {
        self.value[self.at..]
            .strip_prefix(text)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(BLANKS))
    }

    fn next_word(&mut self) -> Option<Word> {
        self.skip_whitespace();
        let start = self.at;
        if start == self.value.len() {
            return None;
        }
        let mut text = Vec::new();
        let mut quote = None;
        while let Some(c) = self.value[self.at..].chars().next() {
            match c {
                '\\' if self.escapes == Escapes::C => {
                    self.read_escape(&mut text)?;
                    continue;
                }
                '\'' | '"' if quote.is_none() => quote = Some((c, self.at)),
                c if quote.is_some_and(|(open, _)| open == c) => quote = None,
                c if quote.is_none() && BLANKS.contains(&c) => break,
                c => text.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
            }
            self.at += c.len_utf8();
        }
        if let Some((_, open)) = quote {
            self.fatal(open..self.value.len(), "unterminated quote");
            return None;
        }
        Some(Word { text: String::from_utf8_lossy(&text).into_owned(), range: start..self.at })
    }

    /// Reads a C-style escape. An unknown escape is kept unchanged.
    fn read_escape(&mut self, text: &mut Vec<u8>) -> Option<()> {
        let rest = &self.value[self.at + 1..];
        let number = |digits: usize, radix: u32, skip: usize| {
            let digits = rest.get(skip..skip + digits)?;
            let all = digits.chars().all(|c| c.is_digit(radix));
            u32::from_str_radix(digits, radix).ok().filter(|number| all && *number != 0)
        };

        let Some(c) = rest.chars().next() else {
            self.fatal(self.at..self.value.len(), "trailing backslash");
            return None;
        };

        let simple = "abfnrtvs\\\"'".find(c).map(|at| b"\x07\x08\x0c\n\r\t\x0b \\\"'"[at]);
        let read = match c {
            _ if simple.is_some() => simple.map(|byte| (1, vec![byte])),
            'x' => number(2, 16, 1).map(|n| (3, vec![n as u8])),
            'u' => {
                number(4, 16, 1).and_then(char::from_u32).map(|c| (5, c.to_string().into_bytes()))
            }
            'U' => {
                number(8, 16, 1).and_then(char::from_u32).map(|c| (9, c.to_string().into_bytes()))
            }
            '0'..='7' => number(3, 8, 0).filter(|n| *n < 256).map(|n| (3, vec![n as u8])),
            _ => None,
        };

        if let Some((length, bytes)) = read {
            text.extend(bytes);
            self.at += 1 + length;
        } else {
            let range = self.at..self.at + 1 + c.len_utf8();
            let message = "unknown escape sequence: the backslash is kept";
            self.problems.push(SyntaxError { range: range.clone(), message, fatal: false });
            text.extend_from_slice(self.value[range].as_bytes());
            self.at += 1 + c.len_utf8();
        }
        Some(())
    }

    fn fatal(&mut self, range: Range<usize>, message: &'static str) {
        self.problems.push(SyntaxError { range, message, fatal: true });
        self.at = self.value.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(value: &str, expected: &[&str]) {
        let (words, _) = split(value, Escapes::C);
        assert_eq!(words.iter().map(|word| &*word.text).collect::<Vec<_>>(), expected, "{value}");
    }

    fn line(value: &str, expected: &[(&str, &[&str])]) {
        let (commands, problems) = commands(value);
        let got: Vec<(String, Vec<&str>)> = commands
            .iter()
            .map(|c| (c.prefix.clone(), c.argv.iter().map(|word| &*word.text).collect()))
            .collect();
        let expected: Vec<(String, Vec<&str>)> =
            expected.iter().map(|(prefix, argv)| ((*prefix).to_owned(), argv.to_vec())).collect();
        assert_eq!(got, expected, "{value}: {problems:?}");
    }

    #[test]
    fn words_are_unquoted_as_systemd_does() {
        words("a  b\tc", &["a", "b", "c"]);
        words("'a b' \"c d\" e'f g'h", &["a b", "c d", "ef gh"]);
        words("'' \"\"", &["", ""]);
        words(
            r#""a\"b" 'a\'b' a\sb a\x41b a\101b a\u00e9b"#,
            &["a\"b", "a'b", "a b", "aAb", "aAb", "aéb"],
        );
        words(r"a\nb a\tb a\\b", &["a\nb", "a\tb", "a\\b"]);
        words(r"a\qb a\x4 \400", &[r"a\qb", r"a\x4", r"\400"]);
        words("a 'b", &["a"]);
    }

    #[test]
    fn unit_names_keep_their_backslashes() {
        let (words, problems) = split(r"a\x2db.service c.service", Escapes::Keep);
        assert_eq!(
            words.iter().map(|word| &*word.text).collect::<Vec<_>>(),
            [r"a\x2db.service", "c.service"]
        );
        assert_eq!(problems, []);
    }

    #[test]
    fn command_lines_have_prefixes_and_separators() {
        line("/bin/a b", &[("", &["/bin/a", "b"])]);
        line("-/bin/a", &[("-", &["/bin/a"])]);
        line("@/bin/a name b", &[("@", &["name", "b"])]);
        line("+!!/bin/a ; :/bin/b c", &[("+!!", &["/bin/a"]), (":", &["/bin/b", "c"])]);
        line(r"/bin/a \; ;b ';' ", &[("", &["/bin/a", ";", ";b", ";"])]);
        line("/bin/a 'b", &[("", &["/bin/a"])]);
        let wrong = |value, message| {
            let (_, problems) = commands(value);
            assert_eq!(
                problems.iter().map(|p| p.message).collect::<Vec<_>>(),
                [message],
                "{value}"
            );
        };
        wrong("bin/a", "the path of the program is not absolute");
        wrong("-", "the prefix is not followed by a program");
        wrong("/bin/", "the program is a directory");
        wrong("@/bin/a", "`@` requires a second argument: the name under which the program runs");
        wrong("/bin/a 'b", "unterminated quote");
        wrong(r"/bin/a \q", "unknown escape sequence: the backslash is kept");
    }

    #[test]
    fn dollar_signs_are_classified_as_systemd_does() {
        let check = |text: &str, expected: &[Dollar]| {
            let got: Vec<Dollar> = dollars(text).into_iter().map(|(_, dollar)| dollar).collect();
            assert_eq!(got, expected, "{text}");
        };
        check("$A", &[Dollar::Words("A".into())]);
        check("$A/b", &[Dollar::Words("A/b".into())]);
        check("x${A}y$$z$A", &[Dollar::Value("A".into()), Dollar::Escaped, Dollar::Literal]);
        check("100$", &[Dollar::Literal]);
        check("${A:-b}${C}", &[Dollar::Literal, Dollar::Value("C".into())]);
        check("${A", &[Dollar::Literal]);
    }

    #[test]
    fn arguments_are_expanded_as_systemd_does() {
        let value = |name: &str| -> Result<Option<String>, ()> {
            let text = match name {
                "OPTS" => r#"-a "b c" 'd "e"' f\ g"#,
                "EMPTY" => "",
                _ => return Ok(None),
            };
            Ok(Some(text.to_owned()))
        };
        let check = |text: &str, expected: &[&str]| {
            assert_eq!(filled(text, value), Ok(words_of(expected)), "{text}")
        };
        check("$OPTS", &["-a", "b c", "d \"e\"", "f g"]);
        check("x${OPTS}", &[r#"x-a "b c" 'd "e"' f\ g"#]);
        check("$EMPTY", &[]);
        check("${EMPTY}", &[""]);
        check("$NONE", &[]);
        check("a$$b$c", &["a$b$c"]);
        check("${NONE:-80}", &["${NONE:-80}"]);
        assert_eq!(unquoted("a 'b c"), ["a", "b c"]);
        assert_eq!(unquoted(r#" "" b\"#), ["", "b"]);
    }

    fn words_of(text: &[&str]) -> Vec<String> {
        text.iter().map(|word| (*word).to_owned()).collect()
    }
}
