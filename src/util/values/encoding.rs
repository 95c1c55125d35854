//! Decodes text files that have a byte order mark, are in UTF-16, or contain bytes that are not
//! valid UTF-8.
//!
//! Each invalid byte is represented by a character in a private-use plane of Unicode, and is
//! converted back when the text is passed to a process. For example, a password in Latin-1 reaches
//! the service unchanged.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// The code point that would represent byte 0. Only the code points for bytes 0x80 to 0xff are
/// used.
const RAW_BYTE_BASE: u32 = 0x0010_fe00;
/// The message for a file that has a UTF-16 byte order mark and other contents.
pub const NOT_UTF_16: &str =
    "the file starts with a UTF-16 byte order mark, but the rest is not UTF-16";

/// The contents of a file after its byte order mark.
pub enum Marked<'a> {
    /// The bytes after a UTF-8 mark, which have not been validated.
    Utf8(&'a [u8]),
    /// The decoded text, or `None` if it is not valid UTF-16. An odd last byte is padded with a
    /// zero.
    Utf16(Option<String>),
    /// The file has no byte order mark.
    Unmarked,
}

/// Reads the byte order mark of a file. What happens to invalid bytes is left to the caller.
pub fn read_mark(bytes: &[u8]) -> Marked<'_> {
    match bytes {
        [0xef, 0xbb, 0xbf, text @ ..] => Marked::Utf8(text),
        [0xff, 0xfe, text @ ..] => Marked::Utf16(utf16(text, u16::from_le_bytes)),
        [0xfe, 0xff, text @ ..] => Marked::Utf16(utf16(text, u16::from_be_bytes)),
        _ => Marked::Unmarked,
    }
}

/// Decodes the contents of a file and removes its byte order mark. The error is a message for the
/// user.
pub fn decode(bytes: &[u8]) -> Result<String, &'static str> {
    let wide = match (read_mark(bytes), bytes) {
        (Marked::Utf16(text), _) => text,
        (Marked::Unmarked, [1..=255, 0, 1..=255, 0, ..]) => utf16(bytes, u16::from_le_bytes),
        (Marked::Unmarked, [0, 1..=255, 0, 1..=255, ..]) => utf16(bytes, u16::from_be_bytes),
        (Marked::Utf8(text), _) | (Marked::Unmarked, text) => return Ok(from_bytes(text)),
    };
    match wide {
        Some(text) if bytes.len().is_multiple_of(2) => Ok(text),
        _ => Err("the file starts as UTF-16 but continues in another encoding: save it as UTF-8"),
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Option<String> {
    let units: Vec<u16> =
        bytes.chunks(2).map(|two| unit([two[0], *two.get(1).unwrap_or(&0)])).collect();
    String::from_utf16(&units).ok()
}

/// Converts bytes to a string without loss. [`to_bytes`] reverses the conversion.
pub fn from_bytes(bytes: &[u8]) -> String {
    if let Some(text) = std::str::from_utf8(bytes).ok().filter(|text| !has_raw_bytes(text)) {
        return text.to_owned();
    }
    let mut out = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match raw_byte(c) {
                None => out.push(c),
                Some(_) => out.extend(c.encode_utf8(&mut [0; 4]).bytes().filter_map(raw_byte_char)),
            }
        }
        out.extend(chunk.invalid().iter().copied().filter_map(raw_byte_char));
    }
    out
}

/// Converts a string back to its original bytes, to be passed to a process.
pub fn to_bytes(text: &str) -> Vec<u8> {
    into_bytes(text.to_owned())
}

/// Like [`to_bytes`], but avoids a copy where possible.
pub fn into_bytes(text: String) -> Vec<u8> {
    if !has_raw_bytes(&text) {
        return text.into_bytes();
    }
    let mut out = Vec::with_capacity(text.len());
    for c in text.chars() {
        match raw_byte(c) {
            Some(byte) => out.push(byte),
            None => out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    out
}

/// Converts a string to a path, restoring any bytes that are not UTF-8.
pub fn to_path(text: &str) -> PathBuf {
    PathBuf::from(OsString::from_vec(to_bytes(text)))
}

/// Converts a path to a string without loss.
pub fn from_path(path: &Path) -> String {
    from_bytes(path.as_os_str().as_encoded_bytes())
}

/// Returns whether `text` represents any bytes that are not UTF-8.
pub fn has_raw_bytes(text: &str) -> bool {
    !text.is_ascii() && text.contains(|c| raw_byte(c).is_some())
}

/// Returns the byte that `c` represents, or `None` if it is an ordinary character.
pub fn raw_byte(c: char) -> Option<u8> {
    (c as u32)
        .checked_sub(RAW_BYTE_BASE)
        .and_then(|byte| u8::try_from(byte).ok())
        .filter(|byte| *byte >= 0x80)
}

fn raw_byte_char(byte: u8) -> Option<char> {
    char::from_u32(RAW_BYTE_BASE + u32::from(byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_survives_a_round_trip() {
        let all: Vec<u8> = (0..=255).chain("grün \u{10fe80}\u{10feff}".bytes()).collect();
        assert_eq!(to_bytes(&from_bytes(&all)), all);
        assert_eq!(from_bytes("grün".as_bytes()), "grün");
        assert!(has_raw_bytes(&from_bytes(b"gr\xfcn")) && !has_raw_bytes("gr\u{fc}n \u{10ffff}"));
    }

    #[test]
    fn utf8_and_utf16_are_decoded_with_or_without_a_bom() {
        let text = "id = \"grün\"";
        let wide =
            |number: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(number).collect::<Vec<u8>>();
        let (little, big) = (wide(u16::to_le_bytes), wide(u16::to_be_bytes));
        for bytes in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [b"\xff\xfe", &little[..]].concat(),
            [b"\xfe\xff", &big[..]].concat(),
            little,
            big,
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
        }
        assert!(decode(b"\xff\xfea").is_err());
    }
}
