//! Parses the commands and durations that Compose files write as one string.

use std::time::Duration;

/// Splits a command into arguments as Compose does, which is without a shell. Compose stops at the
/// first unquoted shell operator, so the second value is the text that it drops. Returns `None` if
/// a quote is never closed.
pub fn split(text: &str) -> Option<(Vec<String>, &str)> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quote = None;
    let mut characters = text.char_indices();

    while let Some((at, c)) = characters.next() {
        match (c, quote) {
            ('\\', _) if quote != Some('\'') => {
                word.get_or_insert_default().push(characters.next()?.1)
            }
            ('\'' | '"', None) => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            ('\'' | '"', Some(open)) if open == c => quote = None,
            (' ' | '\t' | '\r' | '\n', None) => words.extend(word.take()),
            (';' | '&' | '|' | '<' | '>', None) => {
                // In `2>file`, the number belongs to the redirection.
                let is_descriptor =
                    |word: &str| c == '>' && word.starts_with(|c: char| c.is_ascii_digit());
                if let Some(word) = word
                    && !is_descriptor(&word)
                {
                    words.push(word);
                }
                return Some((words, &text[at..]));
            }
            _ => {
                // A command substitution is not run, but stays one argument.
                quote = match (c, quote) {
                    ('`', None) => Some('`'),
                    ('(', None) if text[..at].ends_with('$') => Some(')'),
                    (c, Some(close)) if c == close => None,
                    _ => quote,
                };
                word.get_or_insert_default().push(c);
            }
        }
    }

    words.extend(word);
    quote.is_none().then_some((words, ""))
}

/// Parses a Compose duration such as `1m30s`, `1.5s`, `500ms` or `90`.
pub(crate) fn duration(text: &str) -> Option<Duration> {
    if let Ok(seconds) = text.parse::<u64>() {
        return Some(Duration::from_secs(seconds));
    }
    let mut total = 0.0;
    let mut rest = text;
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !(c.is_ascii_digit() || c == '.'))?;
        let number: f64 = rest[..digits].parse().ok()?;
        let end = rest[digits..]
            .find(|c: char| c.is_ascii_digit())
            .map_or(rest.len(), |end| digits + end);
        total += number
            * match &rest[digits..end] {
                "ns" => 0.000_001,
                "us" | "µs" => 0.001,
                "ms" => 1.0,
                "s" => 1_000.0,
                "m" => 60_000.0,
                "h" => 3_600_000.0,
                _ => return None,
            };
        rest = &rest[end..];
    }
    (!text.is_empty()).then(|| Duration::from_millis(total.round() as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_like_in_go() {
        let check = |text: &str, expected: Option<u64>| {
            assert_eq!(duration(text), expected.map(Duration::from_millis), "{text}");
        };
        check("1m30s", Some(90_000));
        check("1.5s", Some(1500));
        check("500ms", Some(500));
        check("90", Some(90_000));
        check("", None);
        check("1 minute", None);
    }
}
