//! Recognizes a tree file that is over a limit from its tokens alone.
//!
//! The parser needs up to fifty times the size of a file in memory. This pass keeps only one
//! statement at a time, and refuses only what is certain. The later passes enforce the same limits
//! for everything else, such as lists that come from variables.

use std::ops::Range;

use toml_parser::Source;
use toml_parser::lexer::{Lexer, TokenKind};

use crate::tree::keys::{self, Kind};
use crate::util::input::limits::{CHILDREN, ERRORS, Exceeded, LISTED_PATHS};

/// Nearly all keys of a larger table are unknown. Up to this size, the parser is cheap enough to
/// name the first of them.
const MAX_KEYS: usize = 100_000;

/// The place in a file at which a limit is exceeded.
pub(crate) struct Excess {
    pub range: Range<usize>,
    pub exceeded: Exceeded,
    /// What is wrong, if the name of the limit does not say that.
    pub error: Option<String>,
}

/// Returns the first excess in a tree file. `is_whole` means that no other file is merged over this
/// one, which could combine its children or remove some.
pub(crate) fn find(text: &str, is_whole: bool) -> Option<Excess> {
    let mut lexer = Source::new(text).lex();
    let mut has_fixed_keys = true;
    let mut keys_in_table = 0;
    let mut children = 0;
    let mut excess_child = None;
    let mut has_each = false;

    while let Some(statement) = Statement::read(text, &mut lexer) {
        let Statement { range, is_header, key, strings } = statement;
        has_each |= key.contains(&"each");

        if is_header {
            let depth = key.iter().take_while(|part| **part == "child").count();
            has_fixed_keys = matches!(key[depth..], [] | ["defaults"]);
            keys_in_table = 0;
            if depth == key.len()
                && let Err(exceeded) = CHILDREN.add(&mut children, 1)
            {
                excess_child.get_or_insert(Excess { range, exceeded, error: None });
            }
        } else if has_fixed_keys && let [name] = key[..] {
            keys_in_table += 1;
            if keys_in_table > MAX_KEYS {
                let error = format!("this table has over {MAX_KEYS} keys, so most are unknown");
                return Some(Excess { range, exceeded: Exceeded(ERRORS), error: Some(error) });
            }
            if let Err(exceeded) = LISTED_PATHS.check(strings)
                && takes_paths(name)
            {
                return Some(Excess { range, exceeded, error: None });
            }
        }
    }

    // A table with an empty `each` stands for no child.
    if is_whole && !has_each { excess_child } else { None }
}

fn takes_paths(name: &str) -> bool {
    keys::find(keys::AT_WORKER, name)
        .is_some_and(|key| matches!(key.kind, Kind::Paths | Kind::PathList))
}

/// A header, or a key with its value.
struct Statement<'t> {
    /// The position of the header or of the key.
    range: Range<usize>,
    is_header: bool,
    /// The parts of a dotted key.
    key: Vec<&'t str>,
    /// The number of strings in the value, if that is a list.
    strings: usize,
}

impl<'t> Statement<'t> {
    /// Reads the next statement. Returns `None` at the end of the file.
    fn read(text: &'t str, lexer: &mut Lexer<'t>) -> Option<Statement<'t>> {
        use TokenKind::*;

        let first = lexer.find(|it| !matches!(it.kind(), Whitespace | Comment | Newline | Eof))?;
        let mut statement = Statement {
            range: first.span().start()..first.span().end(),
            is_header: first.kind() == LeftSquareBracket,
            key: Vec::new(),
            strings: 0,
        };

        let mut depth = 0_usize;
        let mut is_in_value = false;
        for token in std::iter::once(first).chain(lexer) {
            let range = token.span().start()..token.span().end();
            match token.kind() {
                Newline if depth == 0 => break,
                Equals => is_in_value = true,
                LeftSquareBracket | LeftCurlyBracket => depth += 1,
                RightSquareBracket | RightCurlyBracket => depth = depth.saturating_sub(1),
                Atom | BasicString | LiteralString if !is_in_value => {
                    statement.range.end = range.end;
                    statement.key.push(text[range].trim_matches(['"', '\'']));
                }
                BasicString | LiteralString if depth == 1 => statement.strings += 1,
                _ => {}
            }
        }
        Some(statement)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit_of(text: &str, is_whole: bool) -> Option<&'static str> {
        find(text, is_whole).map(|excess| excess.exceeded.0.name)
    }

    #[test]
    fn children_are_refused_only_if_their_number_is_certain() {
        let full = "[[child]]\n[[ child . 'child' ]] # two\n".repeat(CHILDREN.max / 2);
        let over = format!("{full}[[child]]");
        assert_eq!(limit_of(&over, true), Some("children"));

        assert_eq!(limit_of(&over, false), None);
        assert_eq!(limit_of(&format!("{over}\neach.n = []"), true), None);
        let lookalikes =
            "a = \'\'\'\n[[child]]\n\'\'\'\nb = [\n[['child']]\n]\n[[vars.child]]\n[child.ready]";
        assert_eq!(limit_of(&format!("{full}{lookalikes}"), true), None);
    }

    #[test]
    fn only_tables_with_fixed_keys_are_limited() {
        let keys = "k=1\n".repeat(MAX_KEYS + 1);
        let files = |count| format!("files = [\n{}]", "'a',".repeat(count));
        let paths = files(LISTED_PATHS.max + 1);

        assert_eq!(limit_of(&keys, true), Some("errors"));
        assert_eq!(limit_of(&format!("[child.defaults]\n{paths}"), true), Some("paths per key"));

        assert_eq!(limit_of(&format!("[vars]\n{paths}\n{keys}"), true), None);
        assert_eq!(limit_of(&"environment.A=1\n".repeat(MAX_KEYS + 1), true), None);
        assert_eq!(limit_of(&files(LISTED_PATHS.max), true), None);
    }
}
