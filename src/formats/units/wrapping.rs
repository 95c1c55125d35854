//! Wraps the long lines of a unit, and joins them again.
//!
//! systemd replaces a trailing backslash with a space, and keeps the indentation of the next line.
//! So a continuation line is indented between words, where spaces do not matter, but not inside
//! quotes.

/// The width beyond which a line is wrapped.
const WIDTH: usize = 100;
/// Longer values stay on one line, because indentation counts toward systemd's limit for a line.
const MAX_WRAPPED: usize = 64 << 10;

/// The indentation of a line that continues with a new word.
pub(super) const INDENT: &str = "    ";
const BREAK_BETWEEN_WORDS: &str = " \\\n    ";
const BREAK_IN_WORD: &str = "\\\n";

/// The keys whose values are lists of words.
const WRAPPED_KEYS: &[&str] = &[
    "After",
    "AmbientCapabilities",
    "Before",
    "CapabilityBoundingSet",
    "Environment",
    "ExecCondition",
    "ExecReload",
    "ExecStart",
    "ExecStartPost",
    "ExecStartPre",
    "ExecStop",
    "ExecStopPost",
    "PartOf",
    "ReadOnlyPaths",
    "ReadWritePaths",
    "StopPropagatedFrom",
    "Wants",
];

/// Formats an assignment. In a wrapped line, a command that follows a helper's `--` begins a line
/// of its own.
pub(super) fn wrap(key: &str, value: &str) -> String {
    wrap_with(key, value, push_word)
}

/// Like [`wrap`], but never breaks a line inside quotes, where an editor's indentation would change
/// the value.
pub(super) fn wrap_between_words(key: &str, value: &str) -> String {
    wrap_with(key, value, String::push_str)
}

fn wrap_with(key: &str, value: &str, push_word: fn(&mut String, &str)) -> String {
    if key.len() + value.len() < WIDTH || value.len() > MAX_WRAPPED || !WRAPPED_KEYS.contains(&key)
    {
        return format!("{key}={value}");
    }

    let mut text = format!("{key}=");
    let mut previous = None;
    for word in split_words(value) {
        if let Some(previous) = previous {
            let must_break = previous == "--" || word != "--" && !fits(&text, word);
            text +=
                if must_break && !word.starts_with(['#', ';']) { BREAK_BETWEEN_WORDS } else { " " };
        }
        push_word(&mut text, word);
        previous = Some(word);
    }

    text
}

/// Joins the wrapped lines in the text of a generated unit.
pub(crate) fn join(text: &str) -> String {
    text.replace(BREAK_BETWEEN_WORDS, " ").replace(BREAK_IN_WORD, " ")
}

/// Returns whether the last line has room for a space, `word` and a backslash.
fn fits(text: &str, word: &str) -> bool {
    let start = text.rfind('\n').map_or(0, |at| at + 1);

    text.len() - start + word.len() + 3 <= WIDTH
}

/// Appends a word, and breaks it at its quoted spaces if it is too long for a line.
fn push_word(text: &mut String, word: &str) {
    // An unindented line must not look like a comment, a section or a key.
    let can_begin_line = |c: char| c.is_ascii_lowercase() || "/-$&|'\\".contains(c);

    for (index, part) in word.split(' ').enumerate() {
        if index > 0 {
            *text += if !fits(text, part) && part.starts_with(can_begin_line) {
                BREAK_IN_WORD
            } else {
                " "
            };
        }
        *text += part;
    }
}

/// Splits a value at the spaces outside double quotes, which are the only quotes that units are
/// given.
fn split_words(value: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let mut is_escaped = false;

    value.split(move |c: char| {
        is_quoted ^= c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        c == ' ' && !is_quoted
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::escape;
    use crate::units::read::text::parse;

    #[test]
    fn a_wrapped_value_is_read_back_unchanged() {
        let script = "echo \"a\"  b \\ c; # d     Path=e ".repeat(12);

        for padding in 1..WIDTH - 20 {
            let value =
                escape::words([&*"x".repeat(padding), "#", "--", "#a", ";", &script, "", "last"]);
            let wrapped = wrap("ExecStart", &value);
            let parsed =
                parse("a.service", format!("[Service]\n{wrapped}\n[X-Woodward]\n").as_bytes());

            assert!(wrapped.lines().all(|line| line.len() < WIDTH + 20), "{wrapped}");
            assert_eq!(join(&wrapped), format!("ExecStart={value}"));
            assert_eq!(parsed.assignments[0].value, value);
        }
    }
}
