//! The properties that the fuzz target checks for the requests and responses of XML-RPC.

use woodward_model::util::input::xml::check_size;

use super::{credentials, peeked_authorization, xml};

/// Reads a call or a response, which the head of an HTTP request may precede.
pub fn message(data: &[u8]) {
    if let Some((username, _)) = peeked_authorization(data).and_then(credentials) {
        assert!(!username.contains(':'));
    }
    let start = memchr::memchr(b'<', data).unwrap_or(0);
    let body = String::from_utf8_lossy(&data[start..]);

    // Writing replaces the characters that XML lacks, so only the second round trip changes
    // nothing.
    if let Some((_, arguments)) = xml::read_call(&body)
        && let Some(written) = within_limits(xml::write_call("method", &arguments))
    {
        let (_, again) = xml::read_call(&written).expect("a written call can be read");
        assert_eq!(again.len(), arguments.len());
        assert_eq!(
            xml::read_call(&xml::write_call("method", &again)).map(|(_, third)| third),
            Some(again)
        );
    }

    let Some(result) = xml::read_response(&body) else { return };
    let code = result.as_ref().err().map(|fault| fault.code);
    if let Some(written) = within_limits(xml::write_response(result)) {
        let again = xml::read_response(&written).expect("a written response can be read");
        assert_eq!(again.err().map(|fault| fault.code), code);
    }
}

/// Writing gives a bare string an element of its own, which can exceed the limit on nesting.
fn within_limits(written: String) -> Option<String> {
    check_size(&written, 0).is_ok().then_some(written)
}
