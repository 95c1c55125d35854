//! The properties that the fuzz target checks for the requests and responses of XML-RPC.

use super::{Head, xml};
use crate::util::input::xml::check_size;

/// Reads a call or a response, which the head of an HTTP request may precede.
pub(crate) fn message(data: &[u8]) {
    let head = Head::parse(data).ok().flatten();
    if let Some(head) = &head {
        assert!(Head::parse(&data[..head.length - 1]).is_ok_and(|shorter| shorter.is_none()));
    }
    let body = String::from_utf8_lossy(&data[head.map_or(0, |head| head.length)..]);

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
