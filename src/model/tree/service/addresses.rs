//! Validates and normalizes the addresses of `ready` and `health` probes. An address that could
//! never respond is reported before a service waits for it.

use crate::util::values::quantities::Misread;

/// The allowed form of `tcp`, for error messages.
pub(crate) const TCP: &str =
    "\"host:port\", such as \"127.0.0.1:8080\", \"localhost:8080\", \"[::1]:8080\"";
/// The allowed form of `http`, for error messages.
pub(crate) const HTTP: &str = "\"http://host:port/path\", such as \"http://127.0.0.1:8080/health\"";
/// The allowed form of `corbaloc`, for error messages.
pub(crate) const CORBALOC: &str = "\"corbaloc::host:port/KEY\"";

/// Normalizes a TCP address to `host:port`. A port on its own, or a wildcard such as `*:80`, means
/// 127.0.0.1.
pub(crate) fn tcp(text: &str) -> Result<String, Misread> {
    let wrong = |what: &str| Misread::new(format!("\"{text}\" {what}"));
    if let Some(address) = text.strip_prefix("tcp://") {
        return tcp(address.trim_end_matches('/'));
    }
    if text.contains('/') {
        let url = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
        return Err(wrong("is a URL, not a host and port").instead(http(&url).ok()).under("http"));
    }
    let (host, port) = text.rsplit_once(':').unwrap_or(("", text));
    if !is_port(port) {
        return Err(wrong("has no port from 1 to 65535"));
    }
    match host {
        "" | "*" => Ok(format!("127.0.0.1:{port}")),
        _ if host.contains(char::is_whitespace) => Err(wrong("contains whitespace")),
        _ if is_host(host) => Ok(text.to_owned()),
        _ if is_host(&format!("[{host}]")) => Ok(format!("[{host}]:{port}")),
        _ => Err(wrong("has no valid host name or address")),
    }
}

/// Normalizes a URL to the form `http://127.0.0.1:8080/health`. The port is optional.
pub(crate) fn http(text: &str) -> Result<String, Misread> {
    let wrong = |what: &str| Misread::new(format!("\"{text}\" {what}"));
    let parts = |rest: &str| {
        let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
        (rest[..end].to_owned(), rest[end..].to_owned())
    };

    if parts(text.split_once("://").map_or(text, |(_, rest)| rest)).0.contains('@') {
        // The message leaves the URL out, because it probably contains a password.
        return Err(Misread::new(
            "the URL of a probe cannot contain a user name or password; set `Authorization` in `headers`"
                .to_owned(),
        ));
    }

    if let Some(rest) = text.strip_prefix("https://")
        && !cfg!(all(feature = "full", feature = "tls"))
    {
        let (host, _) = parts(rest);
        let address = if has_port(&host) { host } else { format!("{host}:443") };
        let has_host = !rest.starts_with(['/', ':']);
        let address = if has_host { tcp(&address).ok() } else { None };
        let why = "cannot be probed: this build of woodward has no TLS support";
        return Err(wrong(why).instead(address).under("tcp"));
    }

    let Some((scheme @ ("http" | "https"), rest)) = text.split_once("://") else {
        if !text.contains("://") && !text.starts_with('/') && has_port(&parts(text).0) {
            return http(&format!("http://{text}"));
        }
        return Err(wrong("does not begin with http:// or https://"));
    };

    let (host, path) = parts(rest);
    if path.contains(|c: char| c == ' ' || c.is_control()) {
        return Err(wrong("contains a space or control character; write a space as %20"));
    }
    if !has_port(&host) && is_host(&host) {
        return Ok(text.to_owned());
    }
    match tcp(&host) {
        Ok(address) if has_port(&host) => Ok(format!("{scheme}://{address}{path}")),
        _ => Err(wrong("has no valid host and port")),
    }
}

/// Returns the `host:port` that the URL of a probe connects to.
pub fn of_url(url: &str) -> Option<String> {
    let (scheme, rest) = url.split_once("://")?;
    let default_port = match scheme {
        "http" => 80,
        "https" => 443,
        _ => return None,
    };
    let host = rest.split(['/', '?', '#']).next().filter(|host| !host.is_empty())?;
    Some(if has_port(host) { host.to_owned() } else { format!("{host}:{default_port}") })
}

fn has_port(host: &str) -> bool {
    host.rsplit(']').next().is_some_and(|tail| tail.contains(':'))
}

/// Returns whether `host` is a host name, an IPv4 address, or an IPv6 address in brackets.
fn is_host(host: &str) -> bool {
    // The argument of a template is not known yet.
    if host.contains("${") {
        return true;
    }
    if let Some(inner) = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        return inner
            .split('%')
            .next()
            .is_some_and(|address| address.parse::<std::net::Ipv6Addr>().is_ok());
    }
    let labels = || host.strip_suffix('.').unwrap_or(host).split('.');
    let is_label = |label: &str| {
        !label.is_empty() && label.chars().all(|c| c.is_alphanumeric() || "-_".contains(c))
    };
    let is_numeric =
        labels().count() >= 4 && host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    if is_numeric {
        return labels().count() == 4 && labels().all(|label| label.parse::<u8>().is_ok());
    }
    labels().all(is_label)
}

/// Validates a CORBA address such as `corbaloc::127.0.0.1:3000/Manager`.
pub(crate) fn corbaloc(text: &str) -> Result<String, Misread> {
    let hosts = text
        .strip_prefix("corbaloc:")
        .and_then(|rest| rest.split_once('/'))
        .map(|(hosts, _)| hosts);
    match hosts {
        Some(hosts) if !hosts.trim_matches(':').is_empty() => Ok(text.to_owned()),
        _ => Err(Misread::new(format!("\"{text}\" does not name a host and an object"))),
    }
}

fn is_port(text: &str) -> bool {
    text.bytes().all(|b| b.is_ascii_digit()) && text.parse::<u16>().is_ok_and(|port| port > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(found: Result<String, Misread>) -> String {
        match found {
            Ok(address) => address,
            Err(Misread { instead: Some(instead), under: Some(key), .. }) => {
                format!("{key} = {instead}")
            }
            Err(_) => "wrong".to_owned(),
        }
    }

    #[test]
    fn an_address_is_normalized_or_rejected_with_a_suggestion() {
        for (text, expected) in [
            ("127.0.0.1:80", "127.0.0.1:80"),
            ("gas-01.site:8080", "gas-01.site:8080"),
            ("[::1]:80", "[::1]:80"),
            ("80", "127.0.0.1:80"),
            (":80", "127.0.0.1:80"),
            ("*:80", "127.0.0.1:80"),
            ("::1:80", "[::1]:80"),
            ("tcp://localhost:80/", "localhost:80"),
            ("localhost:8080/health", "http = http://localhost:8080/health"),
            ("http://localhost/", "http = http://localhost/"),
            ("localhost", "wrong"),
            ("localhost:99999", "wrong"),
            ("localhost:http", "wrong"),
            ("", "wrong"),
        ] {
            assert_eq!(answer(tcp(text)), expected, "{text}");
        }

        for (text, expected) in [
            ("http://127.0.0.1:80/x?y", "http://127.0.0.1:80/x?y"),
            ("http://a", "http://a"),
            ("http://[::1]/x", "http://[::1]/x"),
            ("localhost:80/health", "http://localhost:80/health"),
            ("http://:80/health", "http://127.0.0.1:80/health"),
            #[cfg(all(feature = "full", feature = "tls"))]
            ("https://:8443/", "https://127.0.0.1:8443/"),
            #[cfg(not(all(feature = "full", feature = "tls")))]
            ("https://localhost/x", "tcp = localhost:443"),
            ("https://user:password@a/", "wrong"),
            ("/health", "wrong"),
            ("http:///x", "wrong"),
            ("http://a:99999/", "wrong"),
            ("ftp://a/", "wrong"),
            ("http://a:81?x=1", "http://a:81?x=1"),
            ("http://a:81#top", "http://a:81#top"),
            ("http://a/users/@me", "http://a/users/@me"),
            ("http://user:password@a/", "wrong"),
            ("http://user:password@a:81/", "wrong"),
            ("http://user@a/", "wrong"),
            ("http://a/b c", "wrong"),
            ("http://a/b\r\n", "wrong"),
            ("http://a:80:81/", "wrong"),
            ("http://[::1/", "wrong"),
            ("http://a;81/", "wrong"),
            ("http://127.0.0.1.8080/", "wrong"),
        ] {
            assert_eq!(answer(http(text)), expected, "{text}");
        }

        assert!(
            corbaloc("corbaloc::localhost:3000/Manager").is_ok()
                && corbaloc("localhost:3000").is_err()
        );
    }
}
