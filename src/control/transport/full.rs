//! Sends a request with hyper.

use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Empty};
pub use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tokio::task::spawn;

use super::TransportError;

/// Sends a request without a body, and returns the response as soon as its headers have arrived.
pub async fn send(
    stream: UnixStream,
    method: Method,
    uri: &str,
) -> Result<Response<Incoming>, TransportError> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(classify_error)?;
    spawn(connection);
    let request = Request::builder()
        .method(method)
        .uri(uri)
        .header(http::header::HOST, "w")
        .body(Empty::<Bytes>::new())
        .map_err(|error| TransportError::Invalid(error.to_string()))?;
    sender.send_request(request).await.map_err(classify_error)
}

/// Returns the next piece of a response body, or `None` at its end.
pub async fn next_chunk(body: &mut Incoming) -> Result<Option<Bytes>, TransportError> {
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
