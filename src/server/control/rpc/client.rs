//! The client's side: the password of `supervisorctl`, and its calls of the XML-RPC interface.

use std::io;
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use base64ct::{Base64, Encoding};
use bytes::Bytes;
use http::{Request, Response, StatusCode, Version, header};
use serde_json::Value;
use woodward_host::net::client::exchange;
use woodward_model::import::supervisord::own::expand_home;
use woodward_model::util::input::limits::RPC_RESPONSE;
use woodward_model::util::report::{Code, Failure};

use super::{RpcFault, WRONG_PASSWORD, xml};

/// The time that a server has for accepting a connection, and for its response to a query.
const TIMEOUT: Duration = Duration::from_secs(30);

static AUTHORIZATION: OnceLock<String> = OnceLock::new();

/// Makes this process send a password with each request to a daemon.
pub fn log_in(username: &str, password: &str) {
    let encoded = Base64::encode_string(format!("{username}:{password}").as_bytes());
    AUTHORIZATION.get_or_init(|| format!("Basic {encoded}"));
}

/// Returns the value of the header `Authorization`, if this process has a password.
pub(in crate::control) fn authorization() -> Option<&'static str> {
    AUTHORIZATION.get().map(String::as_str)
}

/// The server that a `serverurl` names.
#[derive(Clone, PartialEq)]
pub enum Address {
    Socket(PathBuf),
    Port(String, u16),
}

impl Address {
    pub fn parse(url: &str) -> Result<Address, String> {
        if let Some(socket) = url.strip_prefix("unix://") {
            return Ok(Address::Socket(expand_home(socket)));
        }

        let uri = url.parse::<http::Uri>().ok().filter(|uri| uri.scheme_str() == Some("http"));
        let port = |uri: http::Uri| {
            let host = uri.host().filter(|host| !host.is_empty())?;
            let rest = uri.authority()?.as_str().strip_prefix(host)?;
            let number = if rest.is_empty() { 80 } else { uri.port_u16()? };
            Some(Address::Port(host.to_lowercase(), number))
        };
        uri.and_then(port).ok_or_else(|| {
            format!("cannot connect to {url}: expected unix://FILE or http://HOST:PORT")
        })
    }

    /// Posts a call, and returns the whole response.
    fn post(&self, call: String, timeout: Option<Duration>) -> io::Result<Response<Bytes>> {
        let host = match self {
            Address::Socket(_) => "localhost".to_owned(),
            Address::Port(host, number) => format!("{host}:{number}"),
        };
        let mut request =
            Request::post("/RPC2").version(Version::HTTP_10).header(header::HOST, host);
        if let Some(login) = authorization() {
            request = request.header(header::AUTHORIZATION, login);
        }
        let request = request.header(header::CONTENT_TYPE, "text/xml").body(Bytes::from(call));
        let request = request.map_err(io::Error::other)?;
        // Escaping can make the text of a log five times as long.
        let max_body = 5 * RPC_RESPONSE.max;

        match self {
            Address::Socket(socket) => {
                let stream = UnixStream::connect(socket)?;
                stream.set_nonblocking(true)?;
                exchange(|| tokio::net::UnixStream::from_std(stream), request, max_body, timeout)
            }
            Address::Port(host, number) => {
                let mut stream = Err(io::ErrorKind::AddrNotAvailable.into());
                for address in (host.trim_matches(['[', ']']), *number).to_socket_addrs()? {
                    stream = stream.or_else(|_| TcpStream::connect_timeout(&address, TIMEOUT));
                }
                let stream = stream?;
                stream.set_nonblocking(true)?;
                exchange(|| tokio::net::TcpStream::from_std(stream), request, max_body, timeout)
            }
        }
    }
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Address::Socket(socket) => write!(f, "unix://{}", socket.display()),
            Address::Port(host, number) => write!(f, "http://{host}:{number}"),
        }
    }
}

/// Calls a method. Only a query has a timeout, because programs may take long to start and to stop.
pub fn call(
    address: &Address,
    method: &str,
    arguments: &[Value],
) -> Result<Result<Value, RpcFault>, Failure> {
    let not_supervisord = || {
        let why = format!("the server at {address} was not started as `supervisord`");
        Failure::new(Code::Failed, format!("cannot call {method}: {why}"))
    };
    let is_query = method.starts_with("supervisor.get") || method.starts_with("supervisor.read");
    let response = address.post(xml::write_call(method, arguments), is_query.then_some(TIMEOUT));
    let response = response.map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => not_supervisord(),
        _ => Failure::new(Code::NoDaemon, format!("cannot reach {address}: {error}")),
    })?;

    if response.status() == StatusCode::UNAUTHORIZED {
        return Err(Failure::new(Code::NotPermitted, WRONG_PASSWORD));
    }
    xml::read_response(&String::from_utf8_lossy(response.body())).ok_or_else(not_supervisord)
}
