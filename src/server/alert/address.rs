//! The URL of a mail server or webhook, and the file with its secret.

use std::path::Path;

use percent_encoding::percent_decode_str;
use url::Url;

/// A URL with its host and credentials decoded.
pub(super) struct Address {
    pub(super) url: Url,
    /// The host name or IP address. An IPv6 address has no brackets.
    pub(super) host: String,
    pub(super) user: Option<String>,
    pub(super) password: Option<String>,
}

impl Address {
    /// Parses a URL that has one of the `schemes`. An error never quotes the URL, which may contain
    /// a password.
    pub(super) fn parse(text: &str, schemes: [&str; 2]) -> Result<Address, String> {
        let [plain, secure] = schemes;
        let scheme = text.trim().split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
        if !scheme.is_some_and(|scheme| schemes.contains(&scheme.as_str())) {
            return Err(format!("it must start with {plain}:// or {secure}://"));
        }
        let url = Url::parse(text).map_err(|error| {
            format!("{error}; write /, ? and # in a password as %2F, %3F and %23")
        })?;
        let host = url.host_str().filter(|host| !host.is_empty()).ok_or("it has no host")?;
        let host = host.trim_matches(['[', ']']).to_owned();
        let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let user = Some(decode(url.username())).filter(|user| !user.is_empty());
        Ok(Address { host, user, password: url.password().map(decode), url })
    }

    /// Returns whether traffic to this address stays on this host.
    pub(super) fn is_loopback(&self) -> bool {
        woodward_host::net::http::is_loopback(&self.host)
    }
}

/// Reads the first line of a file, so it may block. `what` names the secret in an error.
pub(super) fn read_secret(file: &Path, what: &str) -> Result<String, String> {
    let cannot = |why: String| format!("cannot read the {what} in {}: {why}", file.display());
    let text =
        woodward_host::settings::file::text(file).map_err(|error| cannot(error.to_string()))?;
    let line = text.lines().next().filter(|line| !line.is_empty());
    line.map(str::to_owned).ok_or_else(|| cannot("the first line is empty".to_owned()))
}
