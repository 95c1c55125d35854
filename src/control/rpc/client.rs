//! The client's side: the password of `supervisorctl`, and its calls of the XML-RPC interface.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use base64ct::{Base64, Encoding};
use serde_json::Value;

use super::{Fault, xml};

/// The time that the daemon has for its response.
const TIMEOUT: Duration = Duration::from_secs(30);

static AUTHORIZATION: OnceLock<String> = OnceLock::new();

/// Makes this process send a password with each request to a daemon.
pub(crate) fn log_in(username: &str, password: &str) {
    let encoded = Base64::encode_string(format!("{username}:{password}").as_bytes());
    AUTHORIZATION.get_or_init(|| format!("Basic {encoded}"));
}

/// Returns the value of the header `Authorization`, if this process has a password.
pub(in crate::control) fn authorization() -> Option<&'static str> {
    AUTHORIZATION.get().map(String::as_str)
}

/// Returns that header as a line, or an empty string.
fn authorization_line() -> String {
    authorization().map(|value| format!("authorization: {value}\r\n")).unwrap_or_default()
}

/// Calls a method of the daemon at `socket`.
pub(crate) fn call(socket: &Path, method: &str, arguments: &[Value]) -> Result<Result<Value, Fault>, String> {
    let body = xml::write_call(method, arguments);
    let request = format!(
        "POST /RPC2 HTTP/1.0\r\n{}content-length: {}\r\n\r\n{body}",
        authorization_line(),
        body.len()
    );

    let mut response = String::new();
    let exchange = UnixStream::connect(socket).and_then(|mut stream| {
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(request.as_bytes())?;
        stream.read_to_string(&mut response)
    });
    exchange.map_err(|error| error.to_string())?;

    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    xml::read_response(body).ok_or_else(|| match head.split(' ').nth(1) {
        Some("401") => "the username or the password is wrong".to_owned(),
        _ => "only a woodward that was started as `supervisord` has this method".to_owned(),
    })
}
