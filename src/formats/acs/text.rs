//! Decodes an XML file into text. A byte order mark takes precedence, then the encoding in the XML
//! declaration. The default is UTF-8.
//!
//! Real databases declare ISO-8859-1 or UTF-8, in upper or lower case. Any encoding other than those
//! and the variants of Latin-1 is an error at its declaration.

use encoding_rs::{ISO_8859_15, WINDOWS_1252, mem};
use woodward_model::util::values::encoding::{NOT_UTF_16, ZERO_BYTE, to_utf8};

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

/// Decodes the contents of an XML file.
pub(super) fn decode(bytes: &[u8]) -> Result<String, DecodeError> {
    // A file that starts with a mark does not start with a declaration.
    let Some((at, name)) = declared_encoding(bytes) else { return unicode(bytes) };

    // `Encoding::for_label` has the labels of browsers, which read ASCII and Latin-1 as
    // Windows-1252.
    let text = match name.to_ascii_lowercase().as_str() {
        "utf-8" | "utf8" | "us-ascii" | "ascii" => return unicode(bytes),
        "iso-8859-1" | "iso8859-1" | "iso_8859-1" | "latin1" | "latin-1" | "l1" => {
            mem::decode_latin1(bytes)
        }
        "iso-8859-15" | "iso8859-15" | "iso_8859-15" | "latin9" | "latin-9" => {
            ISO_8859_15.decode_without_bom_handling(bytes).0
        }
        "windows-1252" | "cp1252" => WINDOWS_1252.decode_without_bom_handling(bytes).0,
        _ => {
            return Err(DecodeError {
                text: String::from_utf8_lossy(bytes).into_owned(),
                at,
                message: format!("the encoding {name} is not supported"),
                hint: "convert the file to UTF-8, ISO-8859-1, ISO-8859-15 or Windows-1252",
            });
        }
    };
    Ok(text.into_owned())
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

/// Decodes a file in UTF-8, or in UTF-16 with a byte order mark.
fn unicode(bytes: &[u8]) -> Result<String, DecodeError> {
    let of_whole_file = |message: &str| DecodeError {
        text: String::new(),
        at: 0,
        message: message.to_owned(),
        hint: "save it as UTF-8",
    };
    let utf8 = to_utf8(bytes).ok_or_else(|| of_whole_file(NOT_UTF_16))?;
    if utf8.contains(&0) {
        return Err(of_whole_file(ZERO_BYTE));
    }

    match std::str::from_utf8(&utf8) {
        Ok(text) => Ok(text.to_owned()),
        Err(error) => Err(DecodeError {
            text: String::from_utf8_lossy(&utf8).into_owned(),
            at: error.valid_up_to(),
            message: format!("byte 0x{:02x} is not UTF-8", utf8[error.valid_up_to()]),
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
        check(b"<?xml version='1.0' encoding='latin-1'?>\x80", "\u{80}");
        check(b"<?xml version='1.0' encoding='latin9'?>\x80\xbe", "\u{80}Ÿ");
        check(b"<?xml version='1.0' encoding='cp1252'?>\x81\x9f", "\u{81}Ÿ");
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
        let error = decode(b"<?xml version='1.0' encoding='ascii'?>\xfc").expect_err("not ASCII");
        assert_eq!((error.at, error.message.as_str()), (38, "byte 0xfc is not UTF-8"));
        let error = decode(b"<\0a\0/\0>\0").expect_err("UTF-16 without a mark");
        assert_eq!(error.message, ZERO_BYTE);
    }
}
