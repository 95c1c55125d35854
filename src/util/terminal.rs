//! Removes control sequences from text that is about to reach a terminal or a mail. Messages quote
//! services, operators and other hosts in too many places to check each, so the functions that
//! write them call this.

use std::borrow::Cow;

/// Removes escape sequences, and replaces other control characters except tabs and line breaks by
/// `?`.
pub(crate) fn inert(text: &str) -> Cow<'_, str> {
    inert_except(text, &[])
}

/// Like [`inert`], but keeps the colour codes with the parameters in `colours`.
pub(crate) fn inert_except<'t>(text: &'t str, colours: &[&str]) -> Cow<'t, str> {
    // This test has no early exit, so that it is vectorized. 0xC2 begins the C1 controls in UTF-8.
    let is_suspect = |byte: u8| {
        (byte < b' ') & (byte != b'\n') & (byte != b'\t') | (byte == 0x7f) | (byte == 0xc2)
    };
    if !text.bytes().fold(false, |found, byte| found | is_suspect(byte)) {
        return Cow::Borrowed(text);
    }

    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(c) = rest.chars().next() {
        if let Some((parameters, after)) = split_colour(rest) {
            if colours.contains(&parameters) {
                out.push_str(&rest[..rest.len() - after.len()]);
            }
            rest = after;
            continue;
        }
        if let Some(after) = skip_sequence(rest) {
            rest = after;
            continue;
        }

        rest = &rest[c.len_utf8()..];
        match c {
            '\r' if rest.starts_with('\n') => {}
            '\t' | '\n' => out.push(c),
            _ => out.push(if c.is_control() { '?' } else { c }),
        }
    }
    Cow::Owned(out)
}

/// Returns the parameters of the colour code that `text` begins with, and the text after the code.
fn split_colour(text: &str) -> Option<(&str, &str)> {
    let code = text.strip_prefix("\x1b[")?;
    let (parameters, end) =
        code.split_at(code.find(|c: char| !c.is_ascii_digit() && c != ';' && c != ':')?);

    Some((parameters, end.strip_prefix('m')?))
}

/// Returns the text after the escape sequence that `text` begins with, if that sequence is complete
/// (ECMA-48). A sequence that carries text, such as a window title, is not skipped, so that it
/// cannot hide that text.
fn skip_sequence(text: &str) -> Option<&str> {
    let sequence = text.strip_prefix('\x1b')?;

    if let Some(control) = sequence.strip_prefix('[') {
        control
            .trim_start_matches(|c| matches!(c, ' '..='?'))
            .strip_prefix(|c| matches!(c, '@'..='~'))
    } else if let Some(character_set) = sequence.strip_prefix(['(', ')']) {
        character_set.strip_prefix(|c: char| c.is_ascii_alphanumeric())
    } else {
        sequence.strip_prefix(['c', '7', '8', '=', '>', 'M'])
    }
}

/// Escapes the control characters that JSON allows in a string, which leaves its value unchanged.
pub(crate) fn escape_in_json(json: &str) -> Cow<'_, str> {
    let is_unescaped = |c: char| ('\x7f'..='\u{9f}').contains(&c);
    if memchr::memchr2(0x7f, 0xc2, json.as_bytes()).is_none() {
        return Cow::Borrowed(json);
    }

    let mut out = String::with_capacity(json.len());
    for c in json.chars() {
        if is_unescaped(c) {
            out += &format!("\\u{:04x}", u32::from(c));
        } else {
            out.push(c);
        }
    }
    Cow::Owned(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_and_the_listed_colours_remain() {
        assert_eq!(inert("5 °C\t€\r\nnext\n"), "5 °C\t€\nnext\n");
        assert_eq!(inert("\x1b]0;title\x07\x1b[2J\u{9b}1m\r\x7f\x1b["), "?]0;title??1m???[");
        assert_eq!(inert("\x1b[2J\x1b[H\x1b[?25l\x1b(B\x1bcready\x1b]0;open\n"), "ready?]0;open\n");
        assert_eq!(inert_except("\x1b[32mup\x1b[8m!\x1b[0m", &["32", "0"]), "\x1b[32mup!\x1b[0m");
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let value = "°\u{9b}\x7f\x1b";
        let json = serde_json::to_string(value).unwrap();
        let escaped = escape_in_json(&json);

        assert!(!escaped.contains(char::is_control));
        assert_eq!(serde_json::from_str::<String>(&escaped).unwrap(), value);
    }
}
