//! The `http` probe. It behaves like the kubelet's, and has a minimal client of its own because the
//! small build has no other.

#[cfg(any(test, feature = "testing"))]
pub(super) mod fuzz;

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use woodward_model::plan::probe_options::HttpOptions;
use woodward_model::util::secrets::is_secret_header;
use woodward_model::util::task::spawn;

use super::{NotReady, net};

/// The longest response head that is read.
const MAX_HEAD: usize = 32 << 10;
/// This much of the body is read before the connection is closed.
const MAX_BODY: usize = 10 << 10;
/// The connection is closed after this time even if the body is incomplete.
const BODY_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of redirects that are followed.
const MAX_REDIRECTS: usize = 10;

/// Succeeds if a GET of `url` returns 2xx or 3xx, or exactly `status` if that is given. Redirects
/// to the same host are followed.
pub(crate) async fn http(
    url: &str,
    status: Option<u16>,
    options: &HttpOptions,
) -> Result<(), NotReady> {
    let (redirect, got) = final_status(url, status, options).await?;
    if is_wanted(got, status) {
        Ok(())
    } else {
        Err(NotReady::about(url, format!("{redirect}status {got}")))
    }
}

/// Like [`http()`], but another status is a result, and only the lack of a response is an error.
pub(crate) async fn has_status(url: &str, status: Option<u16>) -> Result<bool, NotReady> {
    let (_, got) = final_status(url, status, &HttpOptions::default()).await?;
    Ok(is_wanted(got, status))
}

fn is_wanted(got: u16, status: Option<u16>) -> bool {
    match status {
        Some(wanted) => got == wanted,
        None => (200..400).contains(&got),
    }
}

/// Follows the redirects, and returns the status of the last request. The text precedes a result
/// of that request, and is empty unless it was redirected.
async fn final_status(
    url: &str,
    status: Option<u16>,
    options: &HttpOptions,
) -> Result<(String, u16), NotReady> {
    let Some(first) = Target::of(url) else {
        return Err(NotReady::about(url, "not an http:// or https:// URL"));
    };
    options.check_headers().map_err(|why| NotReady::about(url, why))?;

    let mut target = first.clone();
    let mut redirect = String::new();
    for _ in 0..=MAX_REDIRECTS {
        let follows = |got| {
            matches!(got, 301..=303 | 307 | 308) && status.is_none_or(|wanted| wanted / 100 != 3)
        };
        // Another port may belong to another service, which must not get the secret headers.
        let with_secrets = target.host_and_port().1 == first.host_and_port().1;
        let request = target.request(options, with_secrets);
        let (got, location) = get(&target, &request, options, follows).await.map_err(|error| {
            let failure = NotReady::from_io_error(url, &error);
            NotReady { result: format!("{redirect}{}", failure.result), ..failure }
        })?;

        if let Some(next) =
            location.and_then(|location| target.redirected(&location, options.header("host")))
        {
            let authority = if next.authority == target.authority { "" } else { &next.authority };
            // The query may contain a token.
            redirect = format!("redirected to {authority}{}: ", next.path_without_query());
            target = next;
            continue;
        }
        return Ok((redirect, got));
    }

    Err(NotReady::about(url, format!("more than {MAX_REDIRECTS} redirects")))
}

/// The parts of a URL that a request needs.
#[derive(Clone, Debug)]
struct Target {
    is_https: bool,
    /// `host` or `host:port`.
    authority: String,
    /// The path with its query.
    path: String,
}

impl Target {
    fn of(url: &str) -> Option<Target> {
        let (scheme @ ("http" | "https"), rest) = url.split('#').next()?.split_once("://")? else {
            return None;
        };
        let is_https = scheme == "https";
        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let path = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
        (!authority.is_empty()).then(|| Target { is_https, authority: authority.to_owned(), path })
    }

    fn host_and_port(&self) -> (&str, &str) {
        self.split(&self.authority)
    }

    /// Splits `host` or `host:port`. The default port is that of this URL's scheme.
    fn split<'a>(&self, authority: &'a str) -> (&'a str, &'a str) {
        let default = if self.is_https { "443" } else { "80" };
        authority
            .rsplit_once(':')
            .filter(|(_, port)| !port.contains(']'))
            .unwrap_or((authority, default))
    }

    /// Returns the text of the request. The configured headers replace the default ones of the same
    /// name.
    fn request(&self, options: &HttpOptions, with_secrets: bool) -> String {
        let defaults =
            [("Host", &*self.authority), ("User-Agent", "woodward"), ("Connection", "close")];
        let defaults = defaults.into_iter().filter(|(name, _)| options.header(name).is_none());
        let own = options.headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let mut request = format!("GET {} HTTP/1.1\r\n", self.path);
        let own = own.filter(|(name, _)| with_secrets || !is_secret_header(name));
        for (name, value) in defaults.chain(own) {
            request.extend([name, ": ", value, "\r\n"]);
        }
        request + "\r\n"
    }

    fn path_without_query(&self) -> &str {
        self.path.split('?').next().unwrap_or_default()
    }

    /// Resolves a `Location` header. Returns `None` if it points to another host or another scheme.
    /// `alias` is the configured `Host` header, which the server uses as its own name.
    fn redirected(&self, location: &str, alias: Option<&str>) -> Option<Target> {
        let scheme = if self.is_https { "https" } else { "http" };
        let authority = &self.authority;
        let path = self.path_without_query();
        let has_scheme =
            location.split(['/', '?', '#']).next().is_some_and(|first| first.contains(':'));
        let url = match location.as_bytes() {
            _ if location.contains(char::is_control) => return None,
            _ if has_scheme => location.to_owned(),
            [b'/', b'/', ..] => format!("{scheme}:{location}"),
            [b'/', ..] => format!("{scheme}://{authority}{location}"),
            [b'?', ..] => format!("{scheme}://{authority}{path}{location}"),
            _ => format!("{scheme}://{authority}{}/{location}", path.rsplit_once('/')?.0),
        };
        let next =
            Target::of(&url.replace(' ', "%20")).filter(|next| next.is_https == self.is_https)?;
        let (own_host, _) = self.host_and_port();
        let (host, port) = next.host_and_port();
        let alias = alias
            .map(|alias| self.split(alias))
            .filter(|(name, _)| name.eq_ignore_ascii_case(host));
        if next.authority == self.authority {
            return Some(next);
        }
        let authority = match alias {
            Some((_, alias_port)) if alias_port == port => self.authority.clone(),
            Some(_) => format!("{own_host}:{port}"),
            None => return host.eq_ignore_ascii_case(own_host).then_some(next),
        };
        Some(Target { authority, ..next })
    }
}

/// A connection with or without TLS.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Connects to the target. The certificate must be valid for the name that is sent in the `Host`
/// header.
async fn connect(target: &Target, options: &HttpOptions) -> io::Result<Box<dyn Stream>> {
    let (host, port) = target.host_and_port();
    let stream = net::connect(&format!("{host}:{port}")).await?;
    if !target.is_https {
        return Ok(Box::new(stream));
    }
    let name =
        options.header("host").map_or(host, |alias| target.split(alias).0).trim_matches(['[', ']']);
    #[cfg(all(feature = "full", feature = "tls"))]
    return Ok(Box::new(super::https::connect(name, stream, options).await?));
    #[cfg(not(all(feature = "full", feature = "tls")))]
    Err(io::Error::other(format!(
        "cannot use https with {name}: this build of woodward has no TLS support"
    )))
}

/// Returns the status of the response, and its `Location` header if `follows` accepts the status.
async fn get(
    target: &Target,
    request: &str,
    options: &HttpOptions,
    follows: impl Fn(u16) -> bool,
) -> io::Result<(u16, Option<String>)> {
    let mut stream = connect(target, options).await?;
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    read_response(stream, follows).await
}

/// Reads the response to a request from any stream. It returns the same as [`get`].
async fn read_response(
    stream: Box<dyn Stream>,
    follows: impl Fn(u16) -> bool,
) -> io::Result<(u16, Option<String>)> {
    let mut response = Response { stream, bytes: Vec::new() };
    let mut status = response.status().await?;
    // An interim response, such as 103 Early Hints, precedes the real one.
    while matches!(status, 100 | 102..=199) {
        let head = response.head().await?;
        response.bytes.drain(..head.length);
        status = response.status().await?;
    }
    let mut location = None;
    if follows(status)
        && let Ok(head) = response.head().await
    {
        location = head.location;
    }
    // Closing now would give the service a broken pipe. The result does not wait, because a slow
    // body is not a failure.
    spawn(tokio::time::timeout(BODY_TIMEOUT, response.finish()));
    Ok((status, location))
}

/// A response and the bytes of it that have been read.
struct Response {
    stream: Box<dyn Stream>,
    bytes: Vec<u8>,
}

impl Response {
    async fn read_more(&mut self, limit: usize) -> io::Result<()> {
        if self.bytes.len() >= limit {
            return Err(not_http());
        }
        self.bytes.reserve(1024);
        match self.stream.read_buf(&mut self.bytes).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Reads only the status line, because a service may send malformed headers or never finish
    /// them.
    async fn status(&mut self) -> io::Result<u16> {
        let line = loop {
            match memchr::memchr(b'\n', &self.bytes) {
                Some(end) => break normalized(&self.bytes[..=end]),
                None => self.read_more(MAX_HEAD).await?,
            }
        };

        let mut response = httparse::Response::new(&mut []);
        parse_leniently(&mut response, &line).map_err(|_| not_http())?;
        response.code.ok_or_else(not_http)
    }

    /// Reads the whole head.
    async fn head(&mut self) -> io::Result<Head> {
        loop {
            if let Some(head) = Head::parse(&self.bytes)? {
                return Ok(head);
            }
            self.read_more(MAX_HEAD).await?;
        }
    }

    /// Reads the rest of the response, up to [`MAX_BODY`].
    async fn finish(mut self) -> io::Result<()> {
        let head = self.head().await?;
        let length = head.content_length;
        let end = head.length + length.unwrap_or(MAX_BODY).min(MAX_BODY);
        while self.bytes.len() < end && (length.is_some() || !self.bytes.ends_with(b"\n0\r\n\r\n"))
        {
            self.read_more(end).await?;
        }
        Ok(())
    }
}

/// What the probe needs of a response's head.
struct Head {
    /// The number of bytes before the body.
    length: usize,
    location: Option<String>,
    content_length: Option<usize>,
}

impl Head {
    /// Returns `None` if the head is incomplete.
    fn parse(bytes: &[u8]) -> io::Result<Option<Head>> {
        let bytes = &normalized(bytes);
        let mut headers = vec![httparse::EMPTY_HEADER; memchr::memchr_iter(b'\n', bytes).count()];
        let mut response = httparse::Response::new(&mut headers);
        let parsed = parse_leniently(&mut response, bytes).map_err(|_| not_http())?;
        let httparse::Status::Complete(length) = parsed else { return Ok(None) };

        let header = |name: &str| {
            let found =
                response.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name))?;
            Some(String::from_utf8_lossy(found.value).into_owned())
        };
        let content_length = header("content-length").and_then(|length| length.parse().ok());
        Ok(Some(Head { length, location: header("location"), content_length }))
    }
}

/// Replaces what even the lenient parser refuses: stray control characters and an unknown minor
/// version. The length stays the same.
fn normalized(bytes: &[u8]) -> Vec<u8> {
    let mut copy = bytes.to_vec();
    for (at, byte) in copy.iter_mut().enumerate() {
        let ends_line = matches!(bytes[at..], [b'\n', ..] | [b'\r', b'\n', ..]);
        if byte.is_ascii_control() && !ends_line {
            *byte = b' ';
        } else if bytes[..at] == *b"HTTP/1." {
            *byte = b'1';
        }
    }
    copy
}

/// The servers in instruments often bend the syntax, and that does not make them unhealthy.
fn parse_leniently<'b>(
    response: &mut httparse::Response<'_, 'b>,
    bytes: &'b [u8],
) -> httparse::Result<usize> {
    httparse::ParserConfig::default()
        .allow_multiple_spaces_in_response_status_delimiters(true)
        .ignore_invalid_headers_in_responses(true)
        .parse_response(response, bytes)
}

fn not_http() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the response is not HTTP")
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    async fn check(answer: &'static str, wanted: Option<u16>, expected: Result<(), &str>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/healthz", listener.local_addr().unwrap());
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0; 512];
            let n = stream.read(&mut request).await.unwrap();
            stream.write_all(answer.as_bytes()).await.unwrap();
            String::from_utf8_lossy(&request[..n]).into_owned()
        });
        let outcome = http(&url, wanted, &HttpOptions::default()).await;
        assert_eq!(outcome, expected.map_err(|why| NotReady::about(&url, why)));
        assert!(server.await.unwrap().starts_with("GET /healthz HTTP/1.1\r\n"));
    }

    #[tokio::test]
    async fn http_is_ready_at_2xx_and_3xx_or_at_the_status_wanted() {
        check("HTTP/1.1 200 OK\r\n\r\n", None, Ok(())).await;
        check("HTTP/1.0 302 Found\r\n\r\n", None, Ok(())).await;
        check("HTTP/1.1 503 Busy\r\n\r\n", None, Err("status 503")).await;
        check("HTTP/1.1 401 No\r\n\r\n", Some(401), Ok(())).await;
        check("HTTP/1.1 200 OK\r\n\r\n", Some(204), Err("status 200")).await;
        check("HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 200 OK\r\n\r\n", None, Ok(())).await;
        check("HTTP/1.1 301 Moved\r\nLocation: /x\r\n\r\n", Some(301), Ok(())).await;
        check("HTTP/1.1\r\n200 OK\r\n\r\n", None, Err("the response is not HTTP")).await;
        check("SSH-2.0-x\r\n", None, Err("the response is not HTTP")).await;
        check("", None, Err("closed without a response")).await;
    }

    #[tokio::test]
    async fn only_the_status_code_has_to_be_well_formed() {
        check("HTTP/1.0 200\n\n", None, Ok(())).await;
        check("HTTP/1.x\t200 OK\r\n\r\n", None, Ok(())).await;
        check("HTTP/1.1  200  OK\r\r\n", None, Ok(())).await;
        check("HTTP/1.1 200 OK\r\nthe body, without an empty line", None, Ok(())).await;
        check("HTTP/1.1 100 Continue\r\nno colon\r\n\r\nHTTP/1.1 200 OK\r\n", None, Ok(())).await;
        check("HTTP/1.1 2000 OK\r\n\r\n", None, Err("the response is not HTTP")).await;
    }

    #[test]
    fn a_stray_carriage_return_does_not_hide_a_redirect() {
        let text = b"HTTP/1.1 302 Found\r\r\nDate: now\r\r\nLocation: /down\r\r\n\r\n";

        let head = Head::parse(text).unwrap().unwrap();
        assert_eq!((head.length, head.location.as_deref()), (text.len(), Some("/down")));
    }

    #[test]
    fn a_url_without_port_means_80_and_without_path_the_root() {
        let check = |url, expected: Option<(&str, &str, &str)>| {
            let target = Target::of(url);
            let parts = target.as_ref().map(|target| {
                let (host, port) = target.host_and_port();
                (format!("{host}:{port}"), &*target.authority, &*target.path)
            });
            assert_eq!(parts, expected.map(|(a, h, p)| (a.to_owned(), h, p)), "{url}");
        };
        check("http://a", Some(("a:80", "a", "/")));
        check("http://a:81/b?c", Some(("a:81", "a:81", "/b?c")));
        check("http://[::1]/x", Some(("[::1]:80", "[::1]", "/x")));
        check("http://[::1]:8080", Some(("[::1]:8080", "[::1]:8080", "/")));
        check("https://a", Some(("a:443", "a", "/")));
        check("ftp://a", None);
        check("http:///x", None);
        check("http://a:81?x=1#top", Some(("a:81", "a:81", "/?x=1")));
    }

    #[test]
    fn only_redirects_to_the_same_host_are_followed() {
        let from = Target::of("http://a:81/b/c?d").unwrap();
        for (location, expected) in [
            ("/x", Some("a:81/x")),
            ("x?y=http://z", Some("a:81/b/x?y=http://z")),
            ("?y", Some("a:81/b/c?y")),
            ("//a/x", Some("a/x")),
            ("http://A:82", Some("A:82/")),
            ("http://other:81/x", None),
            ("https://a:81/x", None),
        ] {
            let next = from.redirected(location, None).map(|next| next.authority + &next.path);
            assert_eq!(next.as_deref(), expected, "{location}");
        }
    }

    #[test]
    fn a_redirect_to_the_name_in_the_host_header_stays_at_the_same_address() {
        let from = Target::of("https://a:81/").unwrap();
        for (location, expected) in [
            ("/x", Some("a:81/x")),
            ("https://Shop/x", Some("a:81/x")),
            ("https://shop:81/x", Some("a:81/x")),
            ("//shop:82/x", Some("a:82/x")),
            ("http://shop/x", None),
            ("https://other/x", None),
        ] {
            let next =
                from.redirected(location, Some("shop")).map(|next| next.authority + &next.path);
            assert_eq!(next.as_deref(), expected, "{location}");
        }
    }
}
