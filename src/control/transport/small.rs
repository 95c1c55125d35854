//! Sends a request without an HTTP library. It reads the two kinds of response that daemons send:
//! those with a `content-length`, and chunked ones.

use std::io;

use bytes::Bytes;
use http::{Method, Response, StatusCode};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;

use super::TransportError;
use crate::control::params::KEEP_WAITING;

/// The maximum length of a header line, and of the pieces that a body is read in.
const MAX_READ: u64 = 64 << 10;

/// The unread part of a response body.
pub struct Incoming {
    reader: BufReader<UnixStream>,
    /// The bytes that remain of the body or, if it is chunked, of the current chunk.
    remaining: u64,
    /// Whether another chunk header follows.
    has_more_chunks: bool,
}

impl From<io::Error> for TransportError {
    fn from(_: io::Error) -> TransportError {
        TransportError::Disconnected
    }
}

fn invalid(what: &str) -> TransportError {
    TransportError::Invalid(format!("invalid HTTP {what}"))
}

/// A connection to a daemon. It carries only one request, as the small build's server expects.
pub struct Connection(Option<UnixStream>);

impl Connection {
    /// Starts HTTP on `stream`.
    pub async fn over(stream: UnixStream) -> Result<Connection, TransportError> {
        Ok(Connection(Some(stream)))
    }

    /// Returns whether a request can be sent.
    pub async fn is_open(&mut self) -> bool {
        self.0.is_some()
    }

    /// Sends a request without a body, and returns the response as soon as its headers have
    /// arrived.
    pub async fn send(
        &mut self,
        method: Method,
        uri: &str,
    ) -> Result<Response<Incoming>, TransportError> {
        exchange(self.0.take().ok_or(TransportError::Disconnected)?, method, uri).await
    }
}

async fn exchange(
    mut stream: UnixStream,
    method: Method,
    uri: &str,
) -> Result<Response<Incoming>, TransportError> {
    let login =
        crate::control::rpc::authorization().map(|value| format!("authorization: {value}\r\n"));
    let login = login.unwrap_or_default();
    let head = format!("{method} {uri} HTTP/1.1\r\nhost: w\r\n{KEEP_WAITING}: true\r\n{login}\r\n");
    stream.write_all(head.as_bytes()).await?;
    let mut body =
        Incoming { reader: BufReader::new(stream), remaining: 0, has_more_chunks: false };
    let line = body.read_line().await?;
    let status = line.strip_prefix("HTTP/1.").and_then(|rest| rest.split(' ').nth(1));
    let status = status
        .and_then(|status| status.parse::<StatusCode>().ok())
        .ok_or_else(|| invalid("status line"))?;
    while let Some((name, value)) = body.read_line().await?.to_ascii_lowercase().split_once(':') {
        match name {
            "content-length" => {
                body.remaining = value.trim().parse().map_err(|_| invalid("content length"))?
            }
            "transfer-encoding" => body.has_more_chunks = value.trim() == "chunked",
            _ => {}
        }
    }
    let mut response = Response::new(body);
    *response.status_mut() = status;
    Ok(response)
}

/// Returns the next piece of a response body, or `None` at its end.
pub async fn next_chunk(body: &mut Incoming) -> Result<Option<Bytes>, TransportError> {
    if body.remaining == 0 && body.has_more_chunks {
        let mut line = body.read_line().await?;
        if line.is_empty() {
            // That was the line break after the previous chunk.
            line = body.read_line().await?;
        }
        body.remaining = u64::from_str_radix(&line, 16).map_err(|_| invalid("chunk size"))?;
        body.has_more_chunks = body.remaining > 0;
    }
    if body.remaining == 0 {
        return Ok(None);
    }
    let mut data = vec![0; body.remaining.min(MAX_READ) as usize];
    let count = body.reader.read(&mut data).await?;
    if count == 0 {
        return Err(TransportError::Disconnected);
    }
    data.truncate(count);
    body.remaining -= count as u64;
    Ok(Some(data.into()))
}

impl Incoming {
    /// Reads a line and returns it without its line break.
    async fn read_line(&mut self) -> Result<String, TransportError> {
        let mut line = Vec::new();
        let count = (&mut self.reader).take(MAX_READ).read_until(b'\n', &mut line).await?;
        match line.last() {
            Some(b'\n') => Ok(String::from_utf8_lossy(line.trim_ascii_end()).into_owned()),
            _ if count as u64 == MAX_READ => Err(invalid("header")),
            _ => Err(TransportError::Disconnected),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the status and body that are read from `response`, after which the server closes its
    /// side.
    async fn receive(response: &str) -> Result<(u16, String), TransportError> {
        let (client, mut server) = UnixStream::pair().unwrap();
        server.write_all(response.as_bytes()).await.unwrap();
        server.shutdown().await.unwrap();
        let mut connection = Connection::over(client).await?;
        let response = connection.send(Method::GET, "/v1").await?;
        assert!(!connection.is_open().await);
        let status = response.status().as_u16();
        let mut body = response.into_body();
        let mut text = String::new();
        while let Some(data) = next_chunk(&mut body).await? {
            text.push_str(std::str::from_utf8(&data).unwrap());
        }
        Ok((status, text))
    }

    #[tokio::test]
    async fn complete_responses_are_read_and_truncated_ones_are_errors() {
        let sized = "HTTP/1.1 400 Bad Request\r\nContent-Length: 3\r\n\r\n{}\n";
        let chunked = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\n1\n\r\nA\r\n123456789\n\r\n0\r\n";
        assert_eq!(receive(sized).await, Ok((400, "{}\n".to_owned())));
        assert_eq!(receive(chunked).await, Ok((200, "1\n123456789\n".to_owned())));
        for response in [sized, chunked] {
            for length in 0..response.len() {
                assert_eq!(
                    receive(&response[..length]).await,
                    Err(TransportError::Disconnected),
                    "{length}"
                );
            }
        }
        assert_eq!(receive("SSH-2.0\r\n").await, Err(invalid("status line")));
    }
}
