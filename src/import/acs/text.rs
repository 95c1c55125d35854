//! Decodes an XML file into text. A byte order mark takes precedence, then the encoding in the XML
//! declaration. The default is UTF-8.
//!
//! Real databases declare ISO-8859-1 or UTF-8, in upper or lower case. The single-byte variants of
//! Latin-1 take only a few lines, so they need no crate. Any other encoding is an error at its
//! declaration.

use crate::util::values::encoding::{Marked, NOT_UTF_16, read_mark};

/// The reason why a file cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DecodeError {
    /// The file's text with the invalid bytes replaced, so that the error can quote the line.
    pub text: String,
    /// The byte offset of the problem in `text`.
    pub at: usize,
    /// The error message.
    pub message: String,
    /// How to fix the problem.
    pub hint: &'static str,
}

/// The accepted names of each encoding, in lower case.
const LATIN_1: &[&str] = &["iso-8859-1", "iso8859-1", "iso_8859-1", "latin1", "latin-1", "l1"];
const LATIN_9: &[&str] = &["iso-8859-15", "iso8859-15", "iso_8859-15", "latin9", "latin-9"];
const WINDOWS: &[&str] = &["windows-1252", "cp1252"];
const UTF_8: &[&str] = &["utf-8", "utf8", "us-ascii", "ascii"];

/// The characters in which ISO-8859-15 differs from Latin-1.
const LATIN_9_DIFFERENCES: [(u8, char); 8] = [
    (0xa4, '€'),
    (0xa6, 'Š'),
    (0xa8, 'š'),
    (0xb4, 'Ž'),
    (0xb8, 'ž'),
    (0xbc, 'Œ'),
    (0xbd, 'œ'),
    (0xbe, 'Ÿ'),
];
/// The characters of Windows-1252 from 0x80 to 0x9f. The five unassigned bytes map to control
/// characters.
const WINDOWS_DIFFERENCES: [char; 32] = [
    '€', '\u{81}', '‚', 'ƒ', '„', '…', '†', '‡', 'ˆ', '‰', 'Š', '‹', 'Œ', '\u{8d}', 'Ž', '\u{8f}',
    '\u{90}', '‘', '’', '“', '”', '•', '–', '—', '˜', '™', 'š', '›', 'œ', '\u{9d}', 'ž', 'Ÿ',
];

/// Decodes the contents of an XML file.
pub(super) fn decode(bytes: &[u8]) -> Result<String, DecodeError> {
    match read_mark(bytes) {
        Marked::Utf8(rest) => utf_8(rest),
        Marked::Utf16(text) => text.ok_or_else(|| DecodeError {
            text: String::new(),
            at: 0,
            message: NOT_UTF_16.to_owned(),
            hint: "save it as UTF-8",
        }),
        Marked::Unmarked => decode_as_declared(bytes),
    }
}

fn decode_as_declared(bytes: &[u8]) -> Result<String, DecodeError> {
    let Some((at, name)) = declared_encoding(bytes) else { return utf_8(bytes) };
    let lower = name.to_ascii_lowercase();
    let is = |names: &[&str]| names.contains(&lower.as_str());

    if is(UTF_8) {
        utf_8(bytes)
    } else if is(LATIN_1) {
        Ok(bytes.iter().copied().map(char::from).collect())
    } else if is(LATIN_9) {
        let own = |b: u8| {
            LATIN_9_DIFFERENCES
                .iter()
                .find(|(byte, _)| *byte == b)
                .map_or(char::from(b), |(_, c)| *c)
        };
        Ok(bytes.iter().copied().map(own).collect())
    } else if is(WINDOWS) {
        let own = |b: u8| match b {
            0x80..=0x9f => WINDOWS_DIFFERENCES[usize::from(b - 0x80)],
            _ => char::from(b),
        };
        Ok(bytes.iter().copied().map(own).collect())
    } else {
        Err(DecodeError {
            text: String::from_utf8_lossy(bytes).into_owned(),
            at,
            message: format!("the encoding {name} is not supported"),
            hint: "convert the file to UTF-8, ISO-8859-1, ISO-8859-15 or Windows-1252",
        })
    }
}

/// Returns the byte offset and the name of the encoding in the XML declaration.
fn declared_encoding(bytes: &[u8]) -> Option<(usize, &str)> {
    let end = bytes.windows(2).take(256).position(|two| two == b"?>")?;
    let text = std::str::from_utf8(&bytes[..end]).ok()?;
    if !text.starts_with("<?xml") {
        return None;
    }
    let from = text.find("encoding")?;
    let rest = &text[from + "encoding".len()..];
    let open = rest.find(['"', '\''])?;
    if !rest[..open].chars().all(|c| c == '=' || c.is_whitespace()) {
        return None;
    }
    let name = rest[open + 1..].split(['"', '\'']).next()?;
    Some((from + "encoding".len() + open + 1, name))
}

fn utf_8(bytes: &[u8]) -> Result<String, DecodeError> {
    match std::str::from_utf8(bytes) {
        Ok(text) => Ok(text.to_owned()),
        Err(error) => Err(DecodeError {
            text: String::from_utf8_lossy(bytes).into_owned(),
            at: error.valid_up_to(),
            message: format!("byte 0x{:02x} is not UTF-8", bytes[error.valid_up_to()]),
            hint: "if the file is in Latin-1, declare encoding=\"ISO-8859-1\" in the first line",
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_declared_encoding_is_used_regardless_of_case() {
        let check = |bytes: &[u8], text: &str| {
            let read = decode(bytes).expect("readable");
            assert!(read.ends_with(text), "{read:?} does not end with {text:?}");
        };
        check(b"<?xml version=\"1.0\" encoding=\"ISO-8859-1\"?>\xfc\xa4", "ü¤");
        check(b"<?xml version='1.0' encoding = 'iso-8859-1'?>\xfc", "ü");
        check(b"<?xml version=\"1.0\" encoding=\"ISO-8859-15\"?>\xa4", "€");
        check(b"<?xml version=\"1.0\" encoding=\"Windows-1252\"?>\x80\xfc", "€ü");
        check("<?xml version=\"1.0\" encoding=\"uTf-8\"?>ü".as_bytes(), "ü");
        check("\u{feff}<?xml version=\"1.0\" encoding=\"ISO-8859-1\"?>ü".as_bytes(), "ü");
        check("<a>ü</a>".as_bytes(), "<a>ü</a>");
        check(&[0xff, 0xfe, b'<', 0, 0xfc, 0], "<ü");
        check(&[0xfe, 0xff, 0, b'<', 0, 0xfc], "<ü");
        check(b"", "");
    }

    #[test]
    fn a_decoding_error_has_the_offset_of_its_cause() {
        let error = decode(b"<?xml version=\"1.0\" encoding=\"EBCDIC\"?>").expect_err("unknown");
        assert_eq!(
            (error.at, error.message.as_str()),
            (30, "the encoding EBCDIC is not supported")
        );
        let error = decode(b"<a>\xfc</a>").expect_err("Latin-1 without saying so");
        assert_eq!((error.at, error.message.as_str()), (3, "byte 0xfc is not UTF-8"));
    }
}
