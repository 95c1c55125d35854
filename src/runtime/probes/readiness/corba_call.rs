//! Calls an operation without arguments on a CORBA object, with a GIOP 1.0 Request.
//!
//! Unlike a LocateRequest, the call runs the object's own code and waits for its locks. The result
//! is not interpreted, except that of `_non_existent`.

use std::io::{self, ErrorKind};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

use super::corbaloc::MAX_REPLY;
use super::net;

/// GIOP message types.
const REQUEST: u8 = 0;
const REPLY: u8 = 1;
/// The status values of a Reply.
const NO_EXCEPTION: u32 = 0;
const USER_EXCEPTION: u32 = 1;
const SYSTEM_EXCEPTION: u32 = 2;
const LOCATION_FORWARD: u32 = 3;
/// The tag of an IIOP profile in an object reference.
const TAG_INTERNET_IOP: u32 = 0;
const HEADER_SIZE: usize = 12;
/// The number of forwards that are followed. TAO and JacORB answer every call of a `corbaloc` key
/// with one.
const MAX_FORWARDS: usize = 4;

/// What a Reply says about the call.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reply {
    /// The operation has returned. The value is the first byte of its result, if it has one.
    Returned(Option<u8>),
    /// The operation has raised the exception with this name.
    Raised(String),
    /// The object is at this address, and has this key.
    Forward(String, Vec<u8>),
}

/// Calls `operation` on the object `key` at `address`. An exception is an error.
pub(super) async fn call(
    mut address: String,
    mut key: Vec<u8>,
    operation: String,
) -> io::Result<()> {
    for _ in 0..=MAX_FORWARDS {
        let mut stream = net::connect(&address).await?;
        stream.write_all(&request(&key, &operation)).await?;
        match read_reply(stream).await? {
            Reply::Returned(Some(1)) if operation == "_non_existent" => {
                return Err(io::Error::other("unknown object"));
            }
            Reply::Returned(_) => return Ok(()),
            Reply::Raised(name) => {
                return Err(io::Error::other(format!("{operation} raised {name}")));
            }
            Reply::Forward(next_address, next_key) => {
                address = next_address;
                key = next_key;
            }
        }
    }
    Err(io::Error::other("too many location forwards"))
}

/// Encodes a little-endian Request.
fn request(key: &[u8], operation: &str) -> Vec<u8> {
    let length = |bytes: &[u8]| u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_le_bytes();
    // The request has no service contexts, has the ID 1, and expects a response.
    let mut body = [0u32, 1, 1].map(u32::to_le_bytes).concat();
    let operation = format!("{operation}\0");
    // The last sequence is the principal, which is empty.
    for sequence in [key, operation.as_bytes(), b""] {
        body.resize(body.len().next_multiple_of(4), 0);
        body.extend(length(sequence));
        body.extend(sequence);
    }
    let mut message = b"GIOP\x01\x00\x01".to_vec();
    message.push(REQUEST);
    message.extend(length(&body));
    message.extend(body);
    message
}

/// Reads a Reply. Only the start of a long result is read.
pub(super) async fn read_reply(mut stream: impl AsyncRead + Unpin) -> io::Result<Reply> {
    let invalid = || io::Error::new(ErrorKind::InvalidData, "the response is not a GIOP Reply");
    let mut message = vec![0; HEADER_SIZE];
    stream.read_exact(&mut message).await?;
    if !message.starts_with(b"GIOP\x01") || message[7] != REPLY {
        return Err(invalid());
    }
    let little = message[6] & 1 == 1;
    let size = Decoder { bytes: &message, at: 8, little }.number(4).ok_or_else(invalid)?;
    message.resize(HEADER_SIZE + (size as usize).min(MAX_REPLY), 0);
    stream.read_exact(&mut message[HEADER_SIZE..]).await?;
    Decoder { bytes: &message, at: HEADER_SIZE, little }.reply().ok_or_else(invalid)
}

/// Reads values in CORBA's Common Data Representation. Each is aligned to its size, counted from
/// the start of `bytes`.
struct Decoder<'a> {
    bytes: &'a [u8],
    at: usize,
    little: bool,
}

impl<'a> Decoder<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let taken = self.bytes.get(self.at..)?.get(..count)?;
        self.at += count;
        Some(taken)
    }

    /// Reads an unsigned number of `size` bytes.
    fn number(&mut self, size: usize) -> Option<u32> {
        self.at = self.at.next_multiple_of(size);
        let bytes = self.take(size)?.iter();
        let append = |number: u32, byte: &u8| (number << 8) | u32::from(*byte);
        Some(if self.little { bytes.rev().fold(0, append) } else { bytes.fold(0, append) })
    }

    fn sequence(&mut self) -> Option<&'a [u8]> {
        let length = self.number(4)?;
        self.take(length as usize)
    }

    /// Reads a string. It ends up in messages, so it is shortened and reduced to printable
    /// characters.
    fn text(&mut self) -> Option<String> {
        let bytes = self.sequence()?.iter().filter(|byte| byte.is_ascii_graphic());
        Some(bytes.take(255).map(|byte| char::from(*byte)).collect())
    }

    fn reply(&mut self) -> Option<Reply> {
        for _ in 0..self.number(4)? {
            let _service_context = (self.number(4)?, self.sequence()?);
        }
        let _request_id = self.number(4)?;
        match self.number(4)? {
            NO_EXCEPTION => Some(Reply::Returned(self.bytes.get(self.at).copied())),
            USER_EXCEPTION | SYSTEM_EXCEPTION => {
                // A repository ID has the form `IDL:omg.org/CORBA/TRANSIENT:1.0`.
                let id = self.text()?;
                let name = id.split(':').nth(1).and_then(|path| path.rsplit('/').next());
                Some(Reply::Raised(name.unwrap_or(&id).to_owned()))
            }
            LOCATION_FORWARD => self.forward(),
            _ => None,
        }
    }

    /// Reads the first IIOP profile of an object reference.
    fn forward(&mut self) -> Option<Reply> {
        let _type_id = self.sequence()?;
        for _ in 0..self.number(4)? {
            let tag = self.number(4)?;
            let bytes = self.sequence()?;
            if tag == TAG_INTERNET_IOP {
                // The profile starts with its own byte order and two bytes of version.
                let mut profile = Decoder { bytes, at: 3, little: *bytes.first()? == 1 };
                let host = profile.text()?;
                let port = profile.number(2)?;
                let key = profile.sequence()?;
                let address = if host.contains(':') {
                    format!("[{host}]:{port}")
                } else {
                    format!("{host}:{port}")
                };
                return Some(Reply::Forward(address, key.to_vec()));
            }
        }
        None
    }
}
