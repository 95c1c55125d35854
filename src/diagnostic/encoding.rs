//! Texts of files as people save them: with a byte order mark, in UTF-16, or with bytes that are not UTF-8.
//!
//! A byte that is no part of UTF-8 becomes a character of its own, in a private plane of Unicode that nobody writes in, and a
//! byte again where a process is given it: a password in Latin-1 arrives as it was.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// The character that stands for the byte 0; those for 0x80 to 0xff are used.
const FIRST: u32 = 0x0010_fe00;

/// The text of a file, without its byte order mark; or why it cannot be read.
pub fn decode(bytes: &[u8]) -> Result<String, &'static str> {
    match bytes {
        [0xef, 0xbb, 0xbf, text @ ..] => Ok(from_bytes(text)),
        [0xff, 0xfe, text @ ..] => utf16(text, u16::from_le_bytes),
        [0xfe, 0xff, text @ ..] => utf16(text, u16::from_be_bytes),
        [1..=255, 0, 1..=255, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0, 1..=255, 0, 1..=255, ..] => utf16(bytes, u16::from_be_bytes),
        _ => Ok(from_bytes(bytes)),
    }
}

fn utf16(bytes: &[u8], number: fn([u8; 2]) -> u16) -> Result<String, &'static str> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let units: Vec<u16> = pairs.iter().map(|pair| number(*pair)).collect();
    let text = String::from_utf16(&units).ok().filter(|_| rest.is_empty());
    text.ok_or("the file starts as UTF-16 but continues in another encoding: save it as UTF-8")
}

/// A text that [`to_bytes`] turns into these bytes.
pub fn from_bytes(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match raw_byte(c) {
                None => out.push(c),
                Some(_) => out.extend(c.encode_utf8(&mut [0; 4]).bytes().filter_map(character)),
            }
        }
        out.extend(chunk.invalid().iter().copied().filter_map(character));
    }
    out
}

/// What a process is given for a text.
pub fn to_bytes(text: &str) -> Vec<u8> {
    into_bytes(text.to_owned())
}

/// The same without another copy.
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

/// The path that a text names.
pub fn to_path(text: &str) -> PathBuf {
    PathBuf::from(OsString::from_vec(to_bytes(text)))
}

/// The text that names this path.
pub fn from_path(path: &Path) -> String {
    from_bytes(path.as_os_str().as_encoded_bytes())
}

/// Whether there is something in a text that is not UTF-8.
pub fn has_raw_bytes(text: &str) -> bool {
    !text.is_ascii() && text.contains(|c| raw_byte(c).is_some())
}

/// The byte that a character stands for.
pub fn raw_byte(c: char) -> Option<u8> {
    (c as u32).checked_sub(FIRST).and_then(|byte| u8::try_from(byte).ok()).filter(|byte| *byte >= 0x80)
}

fn character(byte: u8) -> Option<char> {
    char::from_u32(FIRST + u32::from(byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_arrives_as_it_was() {
        let all: Vec<u8> = (0..=255).chain("grün \u{10fe80}\u{10feff}".bytes()).collect();
        assert_eq!(to_bytes(&from_bytes(&all)), all);
        assert_eq!(from_bytes("grün".as_bytes()), "grün");
        assert!(has_raw_bytes(&from_bytes(b"gr\xfcn")) && !has_raw_bytes("gr\u{fc}n \u{10ffff}"));
    }

    #[test]
    fn a_text_is_read_in_every_encoding_that_it_names() {
        let text = "id = \"grün\"";
        let wide = |number: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(number).collect::<Vec<u8>>();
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
