//! Removes control sequences from text that is about to reach a terminal or a mail. Messages quote
//! services, operators and other hosts in too many places to check each, so the functions that
//! write them call this.

use std::borrow::Cow;

/// Removes escape sequences, and replaces other control characters except tabs and line breaks by
/// `?`. That includes the controls that change the direction of the text after them.
pub fn inert(text: &str) -> Cow<'_, str> {
    inert_except(text, &[])
}

/// Like [`inert`], but keeps the colour codes with the parameters in `colours`.
pub(crate) fn inert_except<'t>(text: &'t str, colours: &[&str]) -> Cow<'t, str> {
    // This test has no early exit, so that it is vectorized. In UTF-8, 0xC2 begins the C1
    // controls, and 0xE2 the bidirectional controls.
    let is_suspect = |byte: u8| {
        (byte < b' ') & (byte != b'\n') & (byte != b'\t')
            | (byte == 0x7f)
            | (byte == 0xc2)
            | (byte == 0xe2)
    };
    if !text.bytes().fold(false, |found, byte| found | is_suspect(byte)) {
        return Cow::Borrowed(text);
    }

    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(c) = rest.chars().next() {
        if let Some(length) = sequence_length(rest.as_bytes()) {
            let (sequence, after) = rest.split_at(length);
            if colour_parameters(sequence).is_some_and(|found| colours.contains(&found)) {
                out.push_str(sequence);
            }
            rest = after;
            continue;
        }

        rest = &rest[c.len_utf8()..];
        match c {
            '\r' if rest.starts_with('\n') => {}
            '\t' | '\n' => out.push(c),
            _ => out.push(if c.is_control() || reorders_text(c) { '?' } else { c }),
        }
    }
    Cow::Owned(out)
}

/// Returns whether a character is an embedding, an override or an isolate (Unicode Annex 9), with
/// which a text can appear to say something else.
fn reorders_text(c: char) -> bool {
    matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns the parameters of an escape sequence, if it is a colour code.
fn colour_parameters(sequence: &str) -> Option<&str> {
    sequence.strip_prefix("\x1b[")?.strip_suffix('m')
}

/// Returns the length of the escape sequence that `text` begins with, if that sequence is complete
/// (ECMA-48). Such a sequence consists of ASCII characters. A sequence that carries text, such as a
/// window title, is not recognized, so that it cannot hide that text.
pub fn sequence_length(text: &[u8]) -> Option<usize> {
    match text.strip_prefix(b"\x1b")? {
        [b'[', control @ ..] => {
            let parameters = control.iter().take_while(|byte| matches!(byte, b' '..=b'?')).count();
            matches!(control.get(parameters), Some(b'@'..=b'~')).then_some(parameters + 3)
        }
        [b'(' | b')', character_set, ..] => character_set.is_ascii_alphanumeric().then_some(3),
        [b'c' | b'7' | b'8' | b'=' | b'>' | b'M', ..] => Some(2),
        _ => None,
    }
}

/// Escapes the control characters that JSON allows in a string, which leaves its value unchanged.
pub(crate) fn escape_in_json(json: &str) -> Cow<'_, str> {
    let is_unescaped = |c: char| ('\x7f'..='\u{9f}').contains(&c) || reorders_text(c);
    if memchr::memchr3(0x7f, 0xc2, 0xe2, json.as_bytes()).is_none() {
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
        assert_eq!(inert("a\u{202e}b\u{2066}c – שלום"), "a?b?c – שלום");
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
