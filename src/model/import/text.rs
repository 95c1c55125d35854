//! Decodes the text files of an import. A byte order mark selects the encoding. A file without one
//! must be UTF-8, or it is rejected with the number of the offending line.

use std::path::Path;

use crate::util::values::encoding::{NOT_UTF_16, line_number, refuse_zero_bytes, to_utf8};

/// Reads and decodes a file. The error is a message for the user.
pub fn read(path: &Path) -> Result<String, String> {
    read_with_bytes(path).map(|(text, _)| text)
}

/// Like [`read`], but also returns the contents as they are stored.
pub fn read_with_bytes(path: &Path) -> Result<(String, Vec<u8>), String> {
    let name = path.display();
    let bytes = crate::util::input::read(path).map_err(|error| {
        format!("cannot read {name}: {}", crate::tree::describe_io_error(&error))
    })?;
    Ok((decode(&bytes).map_err(|why| format!("cannot read {name}: {why}"))?, bytes))
}

/// Decodes the contents of a file, and converts all line endings to `\n`.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let utf8 = to_utf8(bytes).ok_or(NOT_UTF_16)?;
    refuse_zero_bytes(&utf8)?;
    let text = std::str::from_utf8(&utf8).map_err(|error| {
        let at = error.valid_up_to();
        format!(
            "line {}: byte 0x{:02x} is not UTF-8; if it is Latin-1, convert the file with iconv -f latin1 -t utf-8",
            line_number(&utf8, at),
            utf8[at]
        )
    })?;
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_marks_and_crlf_line_endings_are_accepted() {
        let check =
            |bytes: &[u8]| assert_eq!(decode(bytes).as_deref(), Ok("ü = 1\nb\n"), "{bytes:?}");
        check("ü = 1\nb\n".as_bytes());
        check("\u{feff}ü = 1\r\nb\r\n".as_bytes());
        let wide = |unit: fn(u16) -> [u8; 2]| {
            "\u{feff}ü = 1\r\nb\r\n".encode_utf16().flat_map(unit).collect::<Vec<u8>>()
        };
        check(&wide(u16::to_le_bytes));
        check(&wide(u16::to_be_bytes));
    }

    #[test]
    fn a_decoding_error_names_its_line() {
        let check = |bytes: &[u8], expected: &str| {
            let why = decode(bytes).expect_err("it is refused");
            assert!(why.contains(expected), "{why}");
        };
        check(b"a\n\xfc = 1\n", "line 2: byte 0xfc is not UTF-8; if it is Latin-1");
        check(b"a\0 \0=\0", "line 1: found a zero byte");
    }
}
