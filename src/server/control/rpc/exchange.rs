//! The one request and response that a connection of the XML-RPC interface carries.
//!
//! hyper runs in a task of its own, so a call is finished even if its client disconnects, and the
//! caller can act after the response has been sent.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use tokio::io::{copy, duplex, join, sink, split};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use woodward_host::net::Stream;
use woodward_host::net::server::{Body, one_request, serve};
use woodward_model::util::input::limits::RPC_HEADERS;
use woodward_model::util::task::spawn;

/// The time that a client has for receiving a response, or one chunk of it.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The time that a refused client has for sending the rest of its request.
const LINGER: Duration = Duration::from_secs(1);

type Reply = oneshot::Sender<Response<Body>>;

/// A connection to a client. Dropping it closes the connection.
pub(super) struct Exchange {
    requests: mpsc::Receiver<(Request<Incoming>, Reply)>,
    reply: Option<Reply>,
    server: JoinHandle<()>,
    reader: JoinHandle<()>,
}

impl Exchange {
    pub(super) fn over(stream: Box<dyn Stream>) -> Exchange {
        // hyper does not notice a disconnect once bytes have followed the request, and the real
        // `supervisorctl tail -f` sends an extra line break. So another task reads for it.
        let (mut input, output) = split(stream);
        let (mut to_server, from_client) = duplex(RPC_HEADERS.max);
        let reader = spawn(async move {
            let _ = copy(&mut input, &mut to_server).await;
            drop(to_server);
            let _ = copy(&mut input, &mut sink()).await;
        });

        let mut options = one_request();
        options.title_case_headers(true).max_header_size(RPC_HEADERS.max);
        let (sender, requests) = mpsc::channel(1);
        let server = spawn(serve(join(from_client, output), &options, move |request| {
            let (reply, response) = oneshot::channel();
            let _ = sender.try_send((request, reply));
            async move {
                match response.await {
                    Ok(response) => response,
                    // The exchange was dropped, which aborts this task.
                    Err(_) => std::future::pending().await,
                }
            }
        }));
        Exchange { requests, reply: None, server, reader }
    }

    /// Waits for the request. Returns `None` if the client has left, or hyper has refused its head.
    pub(super) async fn request(&mut self) -> Option<Request<Incoming>> {
        let (request, reply) = self.requests.recv().await?;
        self.reply = Some(reply);
        Some(request)
    }

    /// Sends the response, and waits until it has been written.
    pub(super) async fn respond(
        &mut self,
        status: StatusCode,
        content_type: &'static str,
        body: String,
    ) {
        self.send(status, content_type, body.into_bytes().into());
        self.flush().await;
    }

    /// Begins a response, and returns the channel for its chunks.
    pub(super) fn respond_in_chunks(&mut self, content_type: &'static str) -> mpsc::Sender<Bytes> {
        let (chunks, body) = mpsc::channel(1);
        self.send(StatusCode::OK, content_type, Body::Stream(body));
        chunks
    }

    fn send(&mut self, status: StatusCode, content_type: &'static str, body: Body) {
        let mut response = Response::new(body);
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
        if status == StatusCode::UNAUTHORIZED {
            let challenge = HeaderValue::from_static("Basic realm=\"default\"");
            headers.insert(header::WWW_AUTHENTICATE, challenge);
        }

        if let Some(reply) = self.reply.take() {
            let _ = reply.send(response);
        }
    }

    /// Waits until the whole response has been written. Call it only once.
    pub(super) async fn flush(&mut self) {
        let _ = timeout(RESPONSE_TIMEOUT, &mut self.server).await;
    }

    /// Returns whether the client has closed its side of the connection.
    pub(super) fn is_closed(&self) -> bool {
        self.reader.is_finished()
    }

    /// Closes the connection of a refused request. Closing it with unread data could discard the
    /// response.
    pub(super) async fn linger(mut self) {
        let _ = timeout(LINGER, &mut self.reader).await;
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.server.abort();
        self.reader.abort();
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixStream;

    use super::*;

    async fn begin(request: &str) -> (UnixStream, Exchange) {
        let (mut client, server) = UnixStream::pair().unwrap();
        client.write_all(request.as_bytes()).await.unwrap();
        (client, Exchange::over(Box::new(server)))
    }

    #[tokio::test]
    async fn a_client_that_has_stopped_sending_gets_its_response() {
        let (mut client, mut exchange) = begin("GET / HTTP/1.1\r\n\r\n").await;
        client.shutdown().await.unwrap();
        exchange.request().await.unwrap();
        exchange.respond(StatusCode::OK, "text/plain", "hello".to_owned()).await;

        let mut response = String::new();
        client.read_to_string(&mut response).await.unwrap();
        let expected = "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nConnection: close\r\n\
                        Content-Length: 5\r\n\r\nhello";
        assert_eq!(response, expected);
    }

    #[tokio::test]
    async fn a_follower_that_sent_an_extra_line_break_is_seen_to_leave() {
        let (client, mut exchange) = begin("GET /mainlogtail HTTP/1.1\r\n\r\n\r\n").await;
        exchange.request().await.unwrap();
        let _chunks = exchange.respond_in_chunks("text/plain");
        assert!(!exchange.is_closed());

        drop(client);
        timeout(crate::wait::timeout(), &mut exchange.reader).await.unwrap().unwrap();
        assert!(exchange.is_closed());
    }
}
