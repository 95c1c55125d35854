//! The client's side of a connection to the control socket.

use bytes::Bytes;
use http::{Method, Response, Uri};
use http_body_util::BodyExt;
pub(crate) use hyper::body::Incoming;
use tokio::net::UnixStream;
use woodward_host::net::client::DaemonConnection;

use crate::control::api::KEEP_WAITING;

/// Why an exchange failed.
#[derive(Debug, PartialEq)]
pub(crate) enum TransportError {
    /// The connection was closed before the response was complete.
    Disconnected,
    /// The response is not valid HTTP.
    Invalid(String),
}

/// A connection to a daemon. A response can still be read after the connection is dropped.
pub(crate) struct Connection(DaemonConnection);

impl Connection {
    /// Starts HTTP on `stream`.
    pub async fn over(stream: UnixStream) -> Result<Connection, TransportError> {
        DaemonConnection::over(stream).await.map(Connection).map_err(classify_error)
    }

    /// Returns whether another request can be sent, as far as this side knows.
    pub async fn is_open(&mut self) -> bool {
        self.0.ready().await
    }

    /// Sends a request without a body, and returns the response as soon as its headers have
    /// arrived.
    pub async fn send(
        &mut self,
        method: Method,
        uri: &str,
    ) -> Result<Response<Incoming>, TransportError> {
        let uri = uri.parse::<Uri>().map_err(|error| TransportError::Invalid(error.to_string()))?;
        let mut headers = vec![(KEEP_WAITING, "true")];
        headers.extend(crate::control::rpc::authorization().map(|value| ("authorization", value)));
        self.0.request(method, uri, &headers).await.map_err(classify_error)
    }
}

/// Returns the next piece of a response body, or `None` at its end.
pub(crate) async fn next_chunk(body: &mut Incoming) -> Result<Option<Bytes>, TransportError> {
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame.map_err(classify_error)?.into_data() {
            return Ok(Some(data));
        }
    }
    Ok(None)
}

/// On a local socket, anything other than a parse error means that the daemon has gone away.
fn classify_error(error: hyper::Error) -> TransportError {
    if error.is_parse() && !error.is_incomplete_message() {
        TransportError::Invalid(error.to_string())
    } else {
        TransportError::Disconnected
    }
}
