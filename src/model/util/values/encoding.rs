//! Decodes text files. A byte order mark selects UTF-8 or UTF-16, and a file without one is UTF-8.
//!
//! Each invalid byte is represented by a character in a private-use plane of Unicode, and is
//! converted back when the text is passed to a process. For example, a password in Latin-1 reaches
//! the service unchanged.

use std::borrow::Cow;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use encoding_rs::{Encoding, UTF_8};

/// The code point that would represent byte 0. Only the code points for bytes 0x80 to 0xff are
/// used.
const RAW_BYTE_BASE: u32 = 0x0010_fe00;
/// The message for a file that has a UTF-16 byte order mark and other contents.
pub const NOT_UTF_16: &str =
    "the file starts with a UTF-16 byte order mark, but the rest is not UTF-16";
/// The cause of a zero byte in a file that should be text.
pub const ZERO_BYTE: &str =
    "found a zero byte: the file is binary, or UTF-16 without a byte order mark";

/// Returns the contents of a file without its byte order mark, converted from UTF-16 if the mark
/// specifies that. Returns `None` for invalid UTF-16. Invalid UTF-8 is left to the caller.
pub fn to_utf8(bytes: &[u8]) -> Option<Cow<'_, [u8]>> {
    let (encoding, mark_length) = Encoding::for_bom(bytes).unwrap_or((UTF_8, 0));
    let rest = &bytes[mark_length..];
    if encoding == UTF_8 {
        return Some(Cow::Borrowed(rest));
    }
    let text = encoding.decode_without_bom_handling_and_without_replacement(rest)?;
    Some(Cow::Owned(text.into_owned().into_bytes()))
}

/// Decodes a text file, and keeps its invalid bytes. The error is a message for the user.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let text = decode_with_zero_bytes(bytes)?;
    refuse_zero_bytes(text.as_bytes())?;
    Ok(text)
}

/// Like [`decode`], for a format that has zero bytes, such as the output of `env -0`.
pub fn decode_with_zero_bytes(bytes: &[u8]) -> Result<String, &'static str> {
    let utf8 = to_utf8(bytes)
        .ok_or("the file starts as UTF-16 but continues in another encoding: save it as UTF-8")?;
    Ok(from_bytes(&utf8))
}

/// Fails with the line of the first zero byte, which no text file has.
pub fn refuse_zero_bytes(utf8: &[u8]) -> Result<(), String> {
    match memchr::memchr(0, utf8) {
        Some(at) => Err(format!("line {}: {ZERO_BYTE}", line_number(utf8, at))),
        None => Ok(()),
    }
}

/// Returns the number of the line that contains the offset `at`, starting at 1.
pub(crate) fn line_number(utf8: &[u8], at: usize) -> usize {
    memchr::memchr_iter(b'\n', &utf8[..at]).count() + 1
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
    fn only_a_byte_order_mark_selects_utf16() {
        let text = "id = \"grün\"";
        let wide =
            |number: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(number).collect::<Vec<u8>>();
        let (little, big) = (wide(u16::to_le_bytes), wide(u16::to_be_bytes));
        for bytes in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [b"\xff\xfe", &little[..]].concat(),
            [b"\xfe\xff", &big[..]].concat(),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
        }
        for unmarked in [little, big] {
            assert_eq!(decode(&unmarked), Err(format!("line 1: {ZERO_BYTE}")));
        }
        for invalid in [&b"\xff\xfea"[..], b"\xff\xfe\x00\xd8a\x00"] {
            assert!(decode(invalid).is_err_and(|why| why.contains("starts as UTF-16")));
        }
    }

    #[test]
    fn invalid_bytes_are_kept_after_a_utf8_mark() {
        let text = decode(b"\xef\xbb\xbfgr\xfcn").expect("it is text");
        assert_eq!(to_bytes(&text), b"gr\xfcn");
    }
}
