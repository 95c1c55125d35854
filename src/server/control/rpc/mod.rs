//! supervisord's XML-RPC interface, for a daemon that was started as `supervisord`.
//!
//! It is served on the socket of `[unix_http_server]` and on the port of `[inet_http_server]`, each
//! with its password. The daemon's own socket has it too, for the clients that have all rights
//! there. The server answers one request on each connection.
//!
//! | Request | Response |
//! |---|---|
//! | `POST /RPC2` | The result of one of the [`methods`] |
//! | `GET /logtail/NAME/STREAM`, `GET /mainlogtail` | A log as it grows, for `supervisorctl tail -f` |
//! | `GET /` | A pointer to `woodward web` |

mod client;
mod exchange;
#[cfg(all(feature = "full", any(test, feature = "testing")))]
pub mod fuzz;
pub(super) mod logs;
mod methods;
mod processes;
mod xml;

use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use base64ct::{Base64, Encoding};
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, Method, Request, StatusCode, header};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use percent_encoding::percent_decode_str;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep, timeout_at};
use woodward_host::net::Stream;
use woodward_model::import::Asked;
use woodward_model::import::direct::asked_here;
use woodward_model::plan::supervisord::{DropIn, Login, Port, Socket};
use woodward_model::util::input::limits::RPC_REQUEST;
use woodward_model::util::task::spawn;
use woodward_runtime::{Handle, Who};

use super::server::admission::{REQUEST_TIMEOUT, take_tickets};
pub(super) use client::authorization;
pub use client::{Address, call, log_in};
use exchange::Exchange;
use methods::Call;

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
pub struct RpcFault {
    pub code: i64,
    pub text: String,
}

impl From<RpcFault> for Value {
    fn from(fault: RpcFault) -> Value {
        methods::record([("faultCode", fault.code.into()), ("faultString", fault.text.into())])
    }
}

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

/// Returns the username and the password in the value of an `Authorization` header.
fn credentials(authorization: &[u8]) -> Option<(String, String)> {
    let (scheme, encoded) = str::from_utf8(authorization).ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }

    let text = String::from_utf8(Base64::decode_vec(encoded.trim()).ok()?).ok()?;
    let (username, password) = text.split_once(':')?;
    Some((username.to_owned(), password.to_owned()))
}

/// Returns the `Authorization` header of a complete head that no server has read yet.
fn peeked_authorization(head: &[u8]) -> Option<&[u8]> {
    let mut headers = [httparse::EMPTY_HEADER; 64];
    let mut request = httparse::Request::new(&mut headers);
    if request.parse(head).ok()?.is_partial() {
        return None;
    }

    let mut headers = request.headers.iter();
    Some(headers.find(|header| header.name.eq_ignore_ascii_case("authorization"))?.value)
}

/// Listens on the port of `[inet_http_server]`.
pub fn bind(port: &Port) -> Result<std::net::TcpListener, String> {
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
        self.admits(peeked_authorization(head))
    }

    fn admits(&self, authorization: Option<&[u8]>) -> bool {
        let Some(login) = &self.login else { return true };
        let given = authorization.and_then(credentials);
        given.is_some_and(|(username, password)| login.admits(&username, &password))
    }

    /// Answers one request. `client` is the name or the address under which its commands are
    /// recorded. A client that `is_limited` cannot stop the daemon's other trees.
    pub(super) async fn serve(&self, stream: Box<dyn Stream>, client: String, is_limited: bool) {
        let who = Who { by: format!("{client} through XML-RPC"), text: None };
        let call = Call { server: self, who, is_limited, shuts_down: false };

        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let mut exchange = Exchange::over(stream);
        let request = match timeout_at(deadline, exchange.request()).await {
            Ok(Some(request)) => request,
            Ok(None) => return exchange.linger().await,
            Err(_) => return,
        };
        let result = match timeout_at(deadline, self.read_body(request)).await {
            Ok(Ok((head, body))) => self.answer(&mut exchange, &head, &body, call).await,
            Ok(Err(status)) => Err(status),
            Err(_) => return,
        };

        if let Err(status) = result {
            exchange.respond(status, "text/plain", format!("{status}\n")).await;
            exchange.linger().await;
        }
    }

    /// Reads the body of a client that has the password.
    async fn read_body(&self, request: Request<Incoming>) -> Result<(Parts, Bytes), StatusCode> {
        let (head, body) = request.into_parts();
        if !self.admits(head.headers.get(header::AUTHORIZATION).map(HeaderValue::as_bytes)) {
            return Err(StatusCode::UNAUTHORIZED);
        }
        if head.method != Method::POST {
            return Ok((head, Bytes::new()));
        }

        let length = match body.size_hint().exact() {
            Some(length) if head.headers.contains_key(header::CONTENT_LENGTH) => length,
            _ => return Err(StatusCode::LENGTH_REQUIRED),
        };
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        RPC_REQUEST.check(length).map_err(|_| StatusCode::PAYLOAD_TOO_LARGE)?;
        let body = body.collect().await.map_err(|_| StatusCode::BAD_REQUEST)?;
        Ok((head, body.to_bytes()))
    }

    async fn answer(
        &self,
        exchange: &mut Exchange,
        head: &Parts,
        body: &[u8],
        mut call: Call<'_>,
    ) -> Result<(), StatusCode> {
        let path = percent_decode_str(head.uri.path()).decode_utf8_lossy();
        let segments: Vec<&str> = path.trim_matches('/').split('/').collect();

        match (head.method.as_str(), segments.as_slice()) {
            ("POST", ["RPC2"]) => {
                let (method, arguments) = xml::read_call(&String::from_utf8_lossy(body))
                    .ok_or(StatusCode::BAD_REQUEST)?;
                let result = call.run(&method, &arguments).await;
                exchange.respond(StatusCode::OK, "text/xml", xml::write_response(result)).await;

                // A daemon without running programs exits at once, so the response has to come
                // first.
                if call.shuts_down {
                    self.handle.end(Some(call.who));
                }
            }
            ("GET", ["logtail", name, channel @ ..]) => {
                let file = call.log_file(name, channel.first().unwrap_or(&"stdout")).await;
                logs::follow(exchange, file.ok().flatten()).await?
            }
            ("GET", ["mainlogtail"]) => {
                logs::follow(exchange, self.options.log_file.clone()).await?
            }
            // A query is an action of supervisord's web page, which must not seem to have
            // succeeded.
            ("GET" | "HEAD", ["" | "index.html"]) if head.uri.query().is_none_or(str::is_empty) => {
                exchange.respond(StatusCode::OK, "text/plain", HOME_PAGE.to_owned()).await
            }
            (_, ["RPC2"]) => return Err(StatusCode::METHOD_NOT_ALLOWED),
            _ => exchange.respond(StatusCode::NOT_FOUND, "text/plain", HOME_PAGE.to_owned()).await,
        }
        Ok(())
    }
}
