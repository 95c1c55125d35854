//! A minimal HTTP/1.1 client: one request at a time on a connection, plain or over TLS.
//!
//! It has no pool, redirects or retries, because only the caller knows whether a request may
//! be repeated. It distinguishes a request that was certainly not sent from one whose outcome is
//! unknown.

use std::fmt;
use std::io;

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper::ext::ReasonPhrase;
use hyper::{Method, Request, Response, header};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

use super::Stream;
use super::client::handshake;
use super::tls::Tls;

/// The maximum size of a response body in bytes. No valid response is larger.
const MAX_BODY: usize = 64 << 20;

/// A parsed URL of the form `http://host:port/path`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// Whether the scheme is https.
    pub secure: bool,
    /// The host name or IP address. An IPv6 address has no brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// The path including the query, or `/` if there is none.
    pub path: String,
}

impl Place {
    /// The error of [`Place::read`] for a URL with `user@`. The caller knows where a login belongs
    /// instead.
    pub const HAS_LOGIN: &str = "the URL must not contain a user or password";

    /// Returns whether requests leave this host without TLS.
    pub fn is_exposed(&self) -> bool {
        !self.secure && !is_loopback(&self.host)
    }

    /// Returns `HOST:PORT`, with brackets around an IPv6 address.
    pub(crate) fn authority(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }

    /// Parses `http://host[:port][/path]` or `https://...`. A missing scheme means http. A missing
    /// port defaults to `port`, or to the scheme's port if that is `None`.
    pub fn read(text: &str, port: Option<u16>) -> Result<Place, String> {
        if text.contains(|c: char| c.is_whitespace() || c.is_control()) {
            return Err("the URL contains whitespace or a control character".to_owned());
        }

        let (secure, rest) = match text.split_once("://") {
            Some(("http", rest)) => (false, rest),
            Some(("https", rest)) => (true, rest),
            Some((scheme, _)) => {
                return Err(format!("{scheme}:// is neither http:// nor https://"));
            }
            None => (false, text),
        };
        let (host, path) = match rest.find(['/', '?']) {
            Some(at) if rest[at..].starts_with('/') => (&rest[..at], rest[at..].to_owned()),
            Some(at) => (&rest[..at], format!("/{}", &rest[at..])),
            None => (rest, "/".to_owned()),
        };
        if host.contains('@') {
            return Err(Place::HAS_LOGIN.to_owned());
        }

        let (host, given) = match host.strip_prefix('[') {
            Some(rest) => {
                let (host, rest) = rest.split_once(']').ok_or("a bracket is not closed")?;
                if rest.is_empty() {
                    (host, None)
                } else {
                    (host, Some(rest.strip_prefix(':').ok_or("no port follows ]")?))
                }
            }
            None => match host.split_once(':') {
                Some((host, port)) => (host, Some(port)),
                None => (host, None),
            },
        };

        let port = match given {
            Some(given) => given
                .parse()
                .ok()
                .filter(|port| *port > 0)
                .ok_or(format!("{given} is not a port"))?,
            None => port.unwrap_or(if secure { 443 } else { 80 }),
        };
        if host.is_empty() {
            return Err("the host is missing".to_owned());
        }
        Ok(Place { secure, host: host.to_owned(), port, path })
    }
}

impl fmt::Display for Place {
    /// Omits the path, which may contain a secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.secure { "https" } else { "http" };
        write!(f, "{scheme}://{}", self.authority())
    }
}

/// The error for a request that got no response.
#[derive(Debug)]
pub struct Miss {
    /// Whether the request may have reached the server. If false, it certainly did not.
    pub sent: bool,
    /// A description of the failure.
    pub why: String,
}

/// An HTTP connection. Dropping it closes the connection, even during a request.
#[derive(Debug)]
pub struct Connection {
    sender: SendRequest<Full<Bytes>>,
    driver: JoinHandle<()>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

impl Connection {
    /// Starts HTTP on a stream that leads to `place`, directly or through a proxy.
    pub async fn over(
        place: &Place,
        stream: TcpStream,
        tls: Option<&Tls>,
    ) -> io::Result<Connection> {
        stream.set_nodelay(true)?;
        // An idle watch would otherwise never notice that its link has been cut.
        crate::os::channels::keepalive::enable(std::os::fd::AsFd::as_fd(&stream))?;
        let stream: Box<dyn Stream> = match (place.secure, tls) {
            (false, _) => Box::new(stream),
            (true, Some(tls)) => Box::new(tls.connect(&place.host, stream).await?),
            (true, None) => {
                return Err(io::Error::other("TLS is not configured for this https:// URL"));
            }
        };
        let (sender, driver) =
            handshake(&Builder::new(), stream).await.map_err(io::Error::other)?;
        Ok(Connection { sender, driver })
    }

    /// Returns whether the connection appears to be ready for another request.
    pub fn is_ready(&self) -> bool {
        self.sender.is_ready()
    }

    /// Waits until another request can be sent. Returns false if the connection has closed.
    pub async fn ready(&mut self) -> bool {
        self.sender.ready().await.is_ok()
    }

    /// Sends a POST request, and returns when the response head has arrived. The content type is
    /// JSON unless `headers` has a `content-type`.
    pub async fn post(
        &mut self,
        place: &Place,
        path: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<Response<Incoming>, Miss> {
        self.request(Method::POST, place, path, headers, body).await
    }

    /// Like [`Connection::post`], with any method.
    pub async fn request(
        &mut self,
        method: Method,
        place: &Place,
        path: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<Response<Incoming>, Miss> {
        let unsent = |why: String| Miss { sent: false, why };
        let has_body = method != Method::GET;
        let mut request =
            Request::builder().method(method).uri(path).header(header::HOST, place.authority());
        if has_body && headers.iter().all(|(name, _)| *name != "content-type") {
            request = request.header(header::CONTENT_TYPE, "application/json");
        }
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Full::new(body)).map_err(|error| unsent(error.to_string()))?;
        self.sender.ready().await.map_err(|error| unsent(error.to_string()))?;
        self.sender.try_send_request(request).await.map_err(|mut failed| Miss {
            sent: failed.take_message().is_none(),
            why: error_chain(&failed.into_error()),
        })
    }
}

/// Opens a tunnel to `place` through the proxy at the other end of `stream`. `authorization` is the
/// value of the `Proxy-Authorization` header.
pub async fn tunnel(
    stream: TcpStream,
    place: &Place,
    authorization: Option<&str>,
) -> Result<TcpStream, String> {
    let mut request = Request::connect(place.authority()).header(header::HOST, place.authority());
    if let Some(authorization) = authorization {
        request = request.header(header::PROXY_AUTHORIZATION, authorization);
    }
    let request = request.body(Full::default()).map_err(|error| error.to_string())?;

    let failed = |error: hyper::Error| error_chain(&error);
    // Header names get their usual capitals, in case a proxy compares them exactly.
    let (sender, driver) =
        handshake(Builder::new().title_case_headers(true), stream).await.map_err(failed)?;
    let mut connection = Connection { sender, driver };
    let response = connection.sender.send_request(request).await.map_err(failed)?;

    let status = response.status();
    if !status.is_success() {
        let reason = response.extensions().get::<ReasonPhrase>();
        let status = match reason.map(|reason| String::from_utf8_lossy(reason.as_bytes())) {
            Some(reason) => format!("{} {reason}", status.as_str()),
            None => status.to_string(),
        };
        return Err(format!("it responded with {status}"));
    }

    // In TLS the client sends first, so hyper cannot have read anything from inside the tunnel.
    let upgraded = hyper::upgrade::on(response).await.map_err(failed)?;
    let parts = upgraded
        .downcast::<TokioIo<TcpStream>>()
        .expect("hyper returns the stream that it was given");
    Ok(parts.io.into_inner())
}

/// Reads a whole response body.
pub async fn whole(body: Incoming) -> Result<Bytes, String> {
    let body = Limited::new(body, MAX_BODY).collect().await.map_err(|error| error.to_string())?;
    Ok(body.to_bytes())
}

/// Formats an error with its chain of causes.
fn error_chain(error: &dyn std::error::Error) -> String {
    let chain = std::iter::successors(Some(error), |&error| error.source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

/// Returns whether traffic to this host name or address stays on this host.
pub fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost")
        || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use woodward_model::util::task::spawn;

    use super::*;

    /// Opens a tunnel through a proxy that sends `response`, and returns what the client then reads
    /// from it.
    async fn through_proxy(response: &'static str) -> Result<u8, String> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut proxy, _) = listener.accept().await.unwrap();
        spawn(async move {
            let expected = "CONNECT [::1]:443 HTTP/1.1\r\nHost: [::1]:443\r\nProxy-Authorization: Basic eA==\r\n\r\n";
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(proxy.read_u8().await.unwrap());
            }
            assert_eq!(String::from_utf8_lossy(&request), expected);
            proxy.write_all(response.as_bytes()).await.unwrap();
            if let Ok(byte) = proxy.read_u8().await {
                proxy.write_u8(byte + 1).await.unwrap();
            }
        });
        let place = Place::read("https://[::1]", None).unwrap();
        let mut stream = tunnel(client, &place, Some("Basic eA==")).await?;
        stream.write_u8(1).await.unwrap();
        Ok(stream.read_u8().await.unwrap())
    }

    #[tokio::test]
    async fn a_tunnel_carries_data_and_a_refusal_keeps_the_reason_of_the_proxy() {
        assert_eq!(through_proxy("HTTP/1.0 200 Connection established\r\n\r\n").await, Ok(2));
        assert_eq!(through_proxy("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await, Ok(2));
        let refused = |status: &str| Err(format!("it responded with {status}"));
        assert_eq!(through_proxy("HTTP/1.1 403 Forbidden\r\n\r\n").await, refused("403 Forbidden"));
        assert_eq!(
            through_proxy("HTTP/1.1 403 Port denied\r\n\r\n").await,
            refused("403 Port denied")
        );
        assert!(through_proxy("SSH-2.0\r\n\r\n").await.is_err());
    }

    #[test]
    fn only_plain_http_to_another_host_is_exposed() {
        let urls = [
            "http://10.0.0.1",
            "https://10.0.0.1",
            "http://127.0.0.2",
            "http://[::1]",
            "http://localhost",
        ];
        let exposed = urls.map(|url| Place::read(url, None).unwrap().is_exposed());
        assert_eq!(exposed, [true, false, false, false, false]);
    }

    #[test]
    fn urls_are_parsed_and_invalid_ones_are_rejected() {
        let place = |secure, host: &str, port, path: &str| {
            Ok(Place { secure, host: host.to_owned(), port, path: path.to_owned() })
        };
        let etcd = Some(2379);
        assert_eq!(Place::read("h1", etcd), place(false, "h1", 2379, "/"));
        assert_eq!(Place::read("https://h1.example/", etcd), place(true, "h1.example", 2379, "/"));
        assert_eq!(Place::read("http://10.0.0.1:1/", etcd), place(false, "10.0.0.1", 1, "/"));
        assert_eq!(Place::read("https://[::1]:7/a?b=c", None), place(true, "::1", 7, "/a?b=c"));
        assert_eq!(Place::read("[fe80::1]", etcd), place(false, "fe80::1", 2379, "/"));
        assert_eq!(Place::read("https://h?x", None), place(true, "h", 443, "/?x"));
        for wrong in [
            "",
            "http://",
            "ftp://h",
            "h:0",
            "h:x",
            "h:99999",
            "[::1",
            "[::1]x",
            "u:p@h",
            "a b",
            "http:///x",
        ] {
            assert!(Place::read(wrong, etcd).is_err(), "{wrong}");
        }
        assert_eq!(Place::read("https://ana@h/hook", None), Err(Place::HAS_LOGIN.to_owned()));
        for spaced in ["http://h/a b", "http://h:1 ", " http://h"] {
            assert!(
                Place::read(spaced, None).is_err_and(|why| why.contains("whitespace")),
                "{spaced}"
            );
        }
    }
}
