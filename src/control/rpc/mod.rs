//! supervisord's XML-RPC interface, for a daemon that was started as `supervisord`.
//!
//! It is served on the socket of `[unix_http_server]` and on the port of `[inet_http_server]`, each
//! with its password. The daemon's own socket has it too, for the clients that have all rights
//! there. Both builds use this server, which answers one request on each connection.
//!
//! | Request | Response |
//! |---|---|
//! | `POST /RPC2` | The result of one of the [`methods`] |
//! | `GET /logtail/NAME/STREAM`, `GET /mainlogtail` | A log as it grows, for `supervisorctl tail -f` |
//! | `GET /` | A pointer to `woodward web` |

mod client;
#[cfg(all(feature = "full", any(test, fuzzing)))]
pub(crate) mod fuzz;
pub(super) mod logs;
mod methods;
mod processes;
mod xml;

use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use base64ct::{Base64, Encoding};
use http::StatusCode;
use percent_encoding::percent_decode_str;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

use super::server::admission::{REQUEST_TIMEOUT, take_tickets};
use crate::import::Asked;
use crate::import::direct::asked_here;
use crate::plan::supervisord::{DropIn, Login, Port, Socket};
use crate::runtime::{Handle, Who};
use crate::util::input::limits::{RPC_REQUEST, SMALL_REQUEST};
use crate::util::task::spawn;
pub(super) use client::authorization;
pub(crate) use client::{Address, call, log_in};
use methods::Call;

/// The time that a client has for receiving a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause after a failed `accept`, which usually means that there is no free descriptor.
const ACCEPT_DELAY: Duration = Duration::from_millis(100);

/// The error for a client without the right password. Its first words are those of the real
/// `supervisorctl`.
pub(in crate::control) const WRONG_PASSWORD: &str =
    "Server requires authentication: the username or the password is missing or wrong";

const HOME_PAGE: &str = "This is woodward in place of supervisord. It serves supervisord's XML-RPC interface at /RPC2, \
    but not its web page. For a web console, run `woodward web` from the full build.\n";

/// The error of a method, with supervisord's code and text.
#[derive(Debug)]
pub(crate) struct RpcFault {
    pub code: i64,
    pub text: String,
}

impl From<RpcFault> for Value {
    fn from(fault: RpcFault) -> Value {
        methods::record([("faultCode", fault.code.into()), ("faultString", fault.text.into())])
    }
}

/// A connection of either kind.
pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// The interface as one socket or port offers it.
pub(super) struct Server {
    handle: Handle,
    tree: String,
    options: DropIn,
    /// The environment, with which the keys of the programs are completed.
    asked: Asked,
    login: Option<Login>,
    /// Whether the file has asked for this server, so that any client that can connect may use it.
    pub is_public: bool,
}

/// The parts of a request's head that matter.
struct Head {
    length: usize,
    method: String,
    path: String,
    has_query: bool,
    credentials: Option<(String, String)>,
    body_length: Option<usize>,
    expects_continue: bool,
}

impl Head {
    /// Returns `Ok(None)` if the head is incomplete.
    fn parse(bytes: &[u8]) -> Result<Option<Head>, httparse::Error> {
        let mut headers = [httparse::EMPTY_HEADER; 64];
        let mut request = httparse::Request::new(&mut headers);
        let httparse::Status::Complete(length) = request.parse(bytes)? else { return Ok(None) };

        let header = |name: &str| {
            let found =
                request.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name))?;
            std::str::from_utf8(found.value).ok()
        };
        let credentials = header("authorization").and_then(|value| {
            let (_, encoded) =
                value.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
            let text = String::from_utf8(Base64::decode_vec(encoded.trim()).ok()?).ok()?;
            text.split_once(':')
                .map(|(username, password)| (username.to_owned(), password.to_owned()))
        });

        let target = request.path.unwrap_or_default();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));

        Ok(Some(Head {
            length,
            method: request.method.unwrap_or_default().to_owned(),
            path: percent_decode_str(path).decode_utf8_lossy().into_owned(),
            has_query: !query.is_empty(),
            credentials,
            body_length: header("content-length").and_then(|value| value.trim().parse().ok()),
            expects_continue: header("expect").is_some(),
        }))
    }
}

/// Listens on the port of `[inet_http_server]`.
pub(crate) fn bind(port: &Port) -> Result<std::net::TcpListener, String> {
    let host = if port.host.is_empty() { "0.0.0.0" } else { port.host.trim_matches(['[', ']']) };
    let addresses = std::net::ToSocketAddrs::to_socket_addrs(&(host, port.number));

    let listener = addresses.and_then(|addresses| {
        // supervisord uses only IPv4, so its clients expect `localhost` there.
        let (first, second): (Vec<_>, Vec<_>) = addresses.partition(std::net::SocketAddr::is_ipv4);
        let listener =
            std::net::TcpListener::bind(if first.is_empty() { &second[..] } else { &first[..] })?;
        listener.set_nonblocking(true).map(|()| listener)
    });
    listener.map_err(|error| format!("cannot listen on {host}:{}: {error}", port.number))
}

/// Serves the port of `[inet_http_server]` until the future is dropped.
pub(crate) async fn serve_port(
    handle: Handle,
    listener: std::net::TcpListener,
    port: Port,
) -> io::Result<()> {
    let listener = TcpListener::from_std(listener)?;
    let Some(server) = Server::new(handle, port.login, true) else { return Ok(()) };

    loop {
        let Ok((stream, address)) = listener.accept().await else {
            sleep(ACCEPT_DELAY).await;
            continue;
        };
        // These clients have the limits of one user, so they cannot use up the descriptors.
        let Some(tickets) = take_tickets(stream.as_raw_fd(), None) else { continue };

        let server = server.clone();
        spawn(async move {
            server.serve(Box::new(stream), address.ip().to_string(), true).await;
            drop(tickets);
        });
    }
}

impl Server {
    /// Returns the server for the socket of `[unix_http_server]`, or else for the daemon's own.
    /// Returns `None` unless the daemon was started as `supervisord`.
    pub(super) fn for_socket(handle: Handle, socket: Option<&Socket>) -> Option<Arc<Server>> {
        Server::new(handle, socket.and_then(Socket::required_login), socket.is_some())
    }

    fn new(handle: Handle, login: Option<Login>, is_public: bool) -> Option<Arc<Server>> {
        let options = handle.record().drop_in()?.clone();
        let tree = handle.program_groups().drop_in_tree()?;
        Some(Arc::new(Server {
            handle,
            tree,
            options,
            asked: asked_here("".as_ref()),
            login,
            is_public,
        }))
    }

    /// Returns whether the request that begins with these bytes is for this interface, and not for
    /// the control API on the same socket.
    pub(super) fn is_meant_by(&self, head: &[u8]) -> bool {
        let target = head.split(|byte| matches!(byte, b' ' | b'?')).nth(1).unwrap_or_default();
        if self.is_public { !target.starts_with(b"/v1") } else { target == b"/RPC2" }
    }

    /// Returns whether the request with this head has the password.
    pub(super) fn is_logged_in(&self, head: &[u8]) -> bool {
        Head::parse(head).ok().flatten().is_some_and(|head| self.admits(&head))
    }

    fn admits(&self, head: &Head) -> bool {
        self.login.as_ref().is_none_or(|login| {
            head.credentials
                .as_ref()
                .is_some_and(|(username, password)| login.admits(username, password))
        })
    }

    /// Answers one request. `client` is the name or the address under which its commands are
    /// recorded. A client that `is_limited` cannot stop the daemon's other trees.
    pub(super) async fn serve(
        &self,
        mut stream: Box<dyn Stream>,
        client: String,
        is_limited: bool,
    ) {
        let who = Who { by: format!("{client} through XML-RPC"), text: None };
        let call = Call { server: self, who, is_limited, shuts_down: false };
        let result = match timeout(REQUEST_TIMEOUT, self.read_request(&mut *stream)).await {
            Ok(Ok((head, body))) => self.answer(&mut *stream, &head, &body, call).await,
            Ok(Err(status)) => Err(status),
            Err(_) => return,
        };

        if let Err(status) = result {
            respond(&mut *stream, status, "text/plain", &format!("{status}\n")).await;
            // Closing a connection with unread data could discard the response.
            let _ = stream.shutdown().await;
            let mut ignored = vec![0; 4096];
            let drain =
                async { while stream.read(&mut ignored).await.is_ok_and(|length| length > 0) {} };
            let _ = timeout(Duration::from_secs(1), drain).await;
        }
    }

    /// Reads the head, and the body of a client that has the password.
    async fn read_request(&self, stream: &mut dyn Stream) -> Result<(Head, Vec<u8>), StatusCode> {
        let mut bytes = Vec::with_capacity(1024);
        let head = loop {
            let visible = &bytes[..bytes.len().min(SMALL_REQUEST.max)];
            match Head::parse(visible).map_err(|_| StatusCode::BAD_REQUEST)? {
                Some(head) => break head,
                None if bytes.len() >= SMALL_REQUEST.max => {
                    return Err(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE);
                }
                None => read_more(stream, &mut bytes).await?,
            }
        };

        if !self.admits(&head) {
            return Err(StatusCode::UNAUTHORIZED);
        }
        let length = if head.method == "POST" {
            head.body_length.ok_or(StatusCode::LENGTH_REQUIRED)?
        } else {
            0
        };
        RPC_REQUEST.check(length).map_err(|_| StatusCode::PAYLOAD_TOO_LARGE)?;
        if head.expects_continue {
            send(stream, b"HTTP/1.1 100 Continue\r\n\r\n").await;
        }

        let mut body = bytes.split_off(head.length);
        while body.len() < length {
            read_more(stream, &mut body).await?;
        }
        body.truncate(length);
        Ok((head, body))
    }

    async fn answer(
        &self,
        stream: &mut dyn Stream,
        head: &Head,
        body: &[u8],
        mut call: Call<'_>,
    ) -> Result<(), StatusCode> {
        let segments: Vec<&str> = head.path.trim_matches('/').split('/').collect();

        match (head.method.as_str(), segments.as_slice()) {
            ("POST", ["RPC2"]) => {
                let (method, arguments) = xml::read_call(&String::from_utf8_lossy(body))
                    .ok_or(StatusCode::BAD_REQUEST)?;
                let result = call.run(&method, &arguments).await;
                respond(stream, StatusCode::OK, "text/xml", &xml::write_response(result)).await;

                // A daemon without running programs exits at once, so the response has to come
                // first.
                if call.shuts_down {
                    self.handle.end(Some(call.who));
                }
            }
            ("GET", ["logtail", name, channel @ ..]) => {
                let file = call.log_file(name, channel.first().unwrap_or(&"stdout")).await;
                logs::follow(stream, file.ok().flatten()).await?
            }
            ("GET", ["mainlogtail"]) => logs::follow(stream, self.options.log_file.clone()).await?,
            // A query is an action of supervisord's web page, which must not seem to have
            // succeeded.
            ("GET", ["" | "index.html"]) if !head.has_query => {
                respond(stream, StatusCode::OK, "text/plain", HOME_PAGE).await
            }
            ("HEAD", ["" | "index.html"]) => {
                respond(stream, StatusCode::OK, "text/plain", "").await
            }
            (_, ["RPC2"]) => return Err(StatusCode::METHOD_NOT_ALLOWED),
            _ => respond(stream, StatusCode::NOT_FOUND, "text/plain", HOME_PAGE).await,
        }
        Ok(())
    }
}

async fn read_more(stream: &mut dyn Stream, bytes: &mut Vec<u8>) -> Result<(), StatusCode> {
    bytes.reserve(1024);
    match stream.read_buf(bytes).await {
        Ok(0) | Err(_) => Err(StatusCode::BAD_REQUEST),
        Ok(_) => Ok(()),
    }
}

/// Returns false if the client has disconnected or does not read.
async fn send(stream: &mut dyn Stream, bytes: &[u8]) -> bool {
    matches!(timeout(RESPONSE_TIMEOUT, stream.write_all(bytes)).await, Ok(Ok(())))
}

async fn respond(stream: &mut dyn Stream, status: StatusCode, content_type: &str, body: &str) {
    let challenge = if status == StatusCode::UNAUTHORIZED {
        "WWW-Authenticate: Basic realm=\"default\"\r\n"
    } else {
        ""
    };
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {}\r\n{challenge}Connection: close\r\n\r\n",
        body.len()
    );
    send(stream, (head + body).as_bytes()).await;
}
