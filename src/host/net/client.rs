//! Starts the client's side of HTTP/1 on a stream. Every client goes through this module, so that
//! hyper's client is compiled once, and not for each type of stream.

use std::error::Error;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use woodward_model::util::task::spawn;

use super::Stream;

/// Starts HTTP on a stream. Returns the sender of requests, and the task that drives the connection
/// until it closes.
pub(super) async fn handshake(
    options: &Builder,
    stream: impl Stream + 'static,
) -> hyper::Result<(SendRequest<Full<Bytes>>, JoinHandle<()>)> {
    let (sender, connection) = options.handshake(TokioIo::new(stream)).await?;
    let driver = spawn(async move {
        // Errors also reach the caller through the request.
        let _ = connection.with_upgrades().await;
    });
    Ok((sender, driver))
}

/// A connection to a daemon. After it is dropped, its stream is closed as soon as the last response
/// has been read or dropped.
pub struct DaemonConnection {
    sender: SendRequest<Full<Bytes>>,
}

impl DaemonConnection {
    /// Starts HTTP on a stream that leads to a daemon.
    pub async fn over(stream: impl Stream + 'static) -> hyper::Result<DaemonConnection> {
        let stream: Box<dyn Stream> = Box::new(stream);
        let (sender, _) = handshake(&Builder::new(), stream).await?;
        Ok(DaemonConnection { sender })
    }

    /// Waits until another request can be sent. Returns false if the connection has closed.
    pub async fn ready(&mut self) -> bool {
        self.sender.ready().await.is_ok()
    }

    /// Sends a request without a body, and returns when the response head has arrived.
    pub async fn request(
        &mut self,
        method: Method,
        uri: Uri,
        headers: &[(&'static str, &'static str)],
    ) -> hyper::Result<Response<Incoming>> {
        let mut request = Request::new(Full::default());
        *request.method_mut() = method;
        *request.uri_mut() = uri;
        request.headers_mut().insert(header::HOST, HeaderValue::from_static("w"));
        for &(name, value) in headers {
            request.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        self.sender.send_request(request).await
    }
}

/// Sends one request from a thread that has no runtime, and returns a response of at most
/// `max_body` bytes. `register` turns a connected socket into one of tokio's, which is possible
/// only inside a runtime.
///
/// A response that is missing or incomplete has the error kind `UnexpectedEof`, and one that is
/// invalid or too large has `InvalidData`.
pub fn exchange<S: Stream + 'static>(
    register: impl FnOnce() -> io::Result<S>,
    request: Request<Bytes>,
    max_body: usize,
    within: Option<Duration>,
) -> io::Result<Response<Bytes>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let response = fetch(Box::new(register()?), request, max_body);
        match within {
            Some(time) => timeout(time, response).await.map_err(|_| io::ErrorKind::TimedOut)?,
            None => response.await,
        }
    })
}

async fn fetch(
    stream: Box<dyn Stream>,
    request: Request<Bytes>,
    max_body: usize,
) -> io::Result<Response<Bytes>> {
    let failed = |error: hyper::Error| as_io_error(&error);
    let (mut sender, _) = handshake(&Builder::new(), stream).await.map_err(failed)?;
    let response = sender.send_request(request.map(Full::new)).await.map_err(failed)?;

    let (head, body) = response.into_parts();
    let body =
        Limited::new(body, max_body).collect().await.map_err(|error| as_io_error(&*error))?;
    Ok(Response::from_parts(head, body.to_bytes()))
}

fn as_io_error(error: &(dyn Error + 'static)) -> io::Error {
    if let Some(cause) = error.source().and_then(|cause| cause.downcast_ref::<io::Error>()) {
        return io::Error::new(cause.kind(), cause.to_string());
    }
    match error.downcast_ref::<hyper::Error>() {
        Some(error) if !error.is_parse() => io::ErrorKind::UnexpectedEof.into(),
        _ => io::Error::new(io::ErrorKind::InvalidData, error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::os::unix::net::UnixStream;

    use super::*;

    /// Returns what a client reads from a server that sends `response` and closes the connection.
    fn receive(response: &'static str) -> Result<(u16, Bytes), io::ErrorKind> {
        let (client, mut server) = UnixStream::pair().unwrap();
        std::thread::spawn(move || {
            BufReader::new(&server).lines().find(|line| line.as_ref().unwrap().is_empty());
            server.write_all(response.as_bytes()).unwrap();
        });
        client.set_nonblocking(true).unwrap();
        let register = || tokio::net::UnixStream::from_std(client);
        let response =
            exchange(register, Request::default(), 4, None).map_err(|error| error.kind())?;
        Ok((response.status().as_u16(), response.into_body()))
    }

    #[test]
    fn a_whole_response_is_read_and_any_other_is_an_error() {
        let sized = "HTTP/1.1 400 Bad Request\r\nContent-Length: 3\r\n\r\n{}\n";
        assert_eq!(receive(sized), Ok((400, "{}\n".into())));
        assert_eq!(receive("HTTP/1.0 200 OK\r\n\r\n1234"), Ok((200, "1234".into())));
        for length in 0..sized.len() {
            assert_eq!(receive(&sized[..length]), Err(io::ErrorKind::UnexpectedEof), "{length}");
        }
        for invalid in ["HTTP/1.0 200 OK\r\n\r\n12345", "SSH-2.0\r\n"] {
            assert_eq!(receive(invalid), Err(io::ErrorKind::InvalidData), "{invalid}");
        }
    }
}
