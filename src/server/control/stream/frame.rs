//! The frames of the stream. Each has one byte for its kind, its length as a big-endian `u32`, and
//! that many bytes of payload. A receiver ignores kinds that it does not know.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The maximum size of a payload in bytes.
pub(super) const MAX_PAYLOAD: usize = 256 << 10;
const HEADER: usize = 5;

/// From the client, first: the request as JSON.
pub(super) const REQUEST: u8 = b'R';
/// From the client: keys or standard input.
pub(super) const INPUT: u8 = b'I';
/// From the client: the end of its input.
pub(super) const END: u8 = b'Z';
/// From the client: its new window size as JSON.
pub(super) const RESIZE: u8 = b'W';
/// From the daemon, first: the request was accepted.
pub(super) const ACCEPTED: u8 = b'Y';
/// From the daemon: terminal output or standard output.
pub(super) const OUTPUT: u8 = b'O';
/// From the daemon: standard error.
pub(super) const ERRORS: u8 = b'E';
/// From the daemon: one `INPUT` frame has been processed.
pub(super) const ACK: u8 = b'A';
/// From the daemon: a message for the operator.
pub(super) const NOTICE: u8 = b'N';
/// From the daemon: whether this client is the typist, as JSON.
pub(super) const TYPIST: u8 = b'T';
/// From the daemon, last: the exit code as JSON.
pub(super) const EXIT: u8 = b'X';
/// From the daemon, last: an error of the API as JSON.
pub(super) const PROBLEM: u8 = b'P';

/// One frame.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Frame {
    pub kind: u8,
    pub payload: Vec<u8>,
}

impl Frame {
    /// Creates a frame with this payload.
    pub fn new(kind: u8, payload: impl Into<Vec<u8>>) -> Frame {
        Frame { kind, payload: payload.into() }
    }

    /// Creates a frame whose payload is JSON.
    pub fn json(kind: u8, value: &impl Serialize) -> Frame {
        Frame { kind, payload: serde_json::to_vec(value).unwrap_or_default() }
    }

    /// Parses the payload as JSON.
    pub fn parse<T: DeserializeOwned>(&self) -> io::Result<T> {
        Ok(serde_json::from_slice(&self.payload)?)
    }

    /// Returns the bytes to send.
    pub fn encode(&self) -> Vec<u8> {
        [&[self.kind][..], &(self.payload.len() as u32).to_be_bytes(), &self.payload].concat()
    }

    /// Removes the first frame from the bytes received so far. Returns `None` if it is incomplete.
    pub fn take(received: &mut Vec<u8>) -> io::Result<Option<Frame>> {
        let Some(&[kind, a, b, c, d]) = received.first_chunk::<HEADER>() else { return Ok(None) };
        let length = u32::from_be_bytes([a, b, c, d]) as usize;
        if length > MAX_PAYLOAD {
            let text = format!("a frame has {length} bytes, and the limit is {MAX_PAYLOAD}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        if received.len() < HEADER + length {
            return Ok(None);
        }
        let frame = Frame::new(kind, &received[HEADER..HEADER + length]);
        received.drain(..HEADER + length);
        Ok(Some(frame))
    }
}
