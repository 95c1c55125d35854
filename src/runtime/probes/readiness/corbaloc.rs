//! The `corbaloc` probe, which checks that a CORBA object exists.
//!
//! It sends a GIOP 1.0 LocateRequest, which every ORB answers without calling the object. The
//! replies `OBJECT_HERE` and `OBJECT_FORWARD` mean ready, and `UNKNOWN_OBJECT` does not. With an
//! `operation`, the probe calls the object instead; see [`corba_call`].

use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use woodward_model::util::task::boxed;

use super::{NotReady, corba_call, net};

/// GIOP message types.
const LOCATE_REQUEST: u8 = 3;
const LOCATE_REPLY: u8 = 4;
/// The status values of a LocateReply.
const UNKNOWN_OBJECT: u32 = 0;
const OBJECT_HERE: u32 = 1;
const OBJECT_FORWARD: u32 = 2;
/// The largest reply that is accepted, in bytes.
pub(super) const MAX_REPLY: usize = 64 << 10;

/// Succeeds if the object of a `corbaloc:` reference can be located at any of its addresses.
pub(crate) async fn corbaloc(reference: &str) -> Result<(), NotReady> {
    let Some((addresses, key)) = parse(reference) else {
        return Err(NotReady::about(reference, "not a corbaloc reference with an address"));
    };
    let mut why = NotReady::about(reference, "no address");
    // Try all addresses concurrently, so that an unresponsive one does not use up the timeout.
    let key = Arc::new(key);
    let mut requests = JoinSet::new();
    for address in addresses {
        let key = key.clone();
        requests.spawn(boxed(async move { locate(&address, &key).await }));
    }
    while let Some(answer) = requests.join_next().await {
        match answer.unwrap_or_else(|error| Err(error.into())) {
            Ok(OBJECT_HERE | OBJECT_FORWARD) => return Ok(()),
            Ok(UNKNOWN_OBJECT) => why = NotReady::about(reference, "unknown object"),
            Ok(status) => why = NotReady::about(reference, format!("locate status {status}")),
            Err(e) => why = NotReady::from_io_error(reference, &e),
        }
    }
    Err(why)
}

/// Succeeds if the object of a `corbaloc:` reference carries out `operation` at any of its
/// addresses.
pub(super) async fn call(reference: &str, operation: &str) -> Result<(), NotReady> {
    let Some((addresses, key)) = parse(reference) else {
        return Err(NotReady::about(reference, "not a corbaloc reference with an address"));
    };
    let mut calls = JoinSet::new();
    for address in addresses {
        calls.spawn(boxed(corba_call::call(address, key.clone(), operation.to_owned())));
    }
    let mut why = NotReady::about(reference, "no address");
    while let Some(result) = calls.join_next().await {
        match result.unwrap_or_else(|error| Err(error.into())) {
            Ok(()) => return Ok(()),
            Err(error) => why = NotReady::from_io_error(reference, &error),
        }
    }
    Err(why)
}

/// Parses `corbaloc:[iiop]:[major.minor@]host[:port][,…]/key` into addresses and a key. The default
/// port is 2809, and the key may contain `%` escapes.
pub(super) fn parse(reference: &str) -> Option<(Vec<String>, Vec<u8>)> {
    let (addresses, key) = reference.strip_prefix("corbaloc:")?.split_once('/')?;
    let address = |text: &str| {
        let text = text.strip_prefix("iiop").unwrap_or(text).strip_prefix(':')?;
        let host = text.rsplit('@').next().filter(|host| !host.is_empty())?;
        let has_port = host.rsplit(']').next().is_some_and(|tail| tail.contains(':'));
        Some(if has_port { host.to_owned() } else { format!("{host}:2809") })
    };
    Some((addresses.split(',').map(address).collect::<Option<_>>()?, unescape(key)?))
}

fn unescape(key: &str) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(key.len());
    let mut rest = key.as_bytes();
    while let Some((&first, tail)) = rest.split_first() {
        if first == b'%' {
            let digits = std::str::from_utf8(tail.get(..2)?).ok()?;
            out.push(u8::from_str_radix(digits, 16).ok()?);
            rest = &tail[2..];
        } else {
            out.push(first);
            rest = tail;
        }
    }
    Some(out)
}

async fn locate(address: &str, key: &[u8]) -> std::io::Result<u32> {
    let mut stream = net::connect(address).await?;
    stream.write_all(&request(key)).await?;
    read_reply(stream).await
}

/// Reads a LocateReply and returns its status.
pub(super) async fn read_reply(mut stream: impl AsyncRead + Unpin) -> std::io::Result<u32> {
    let mut header = [0; 12];
    stream.read_exact(&mut header).await?;
    let little = header[6] & 1 == 1;
    let size = read_u32(&header[8..12], little) as usize;
    if &header[..4] != b"GIOP" || header[7] != LOCATE_REPLY || !(8..=MAX_REPLY).contains(&size) {
        return Err(std::io::Error::new(
            std::io::ErrorKind::InvalidData,
            "the response is not a GIOP LocateReply",
        ));
    }
    // Read only the request ID and the status. The rest is needed only to call the object.
    let mut body = [0; 8];
    stream.read_exact(&mut body).await?;
    Ok(read_u32(&body[4..], little))
}

/// Encodes a little-endian GIOP 1.0 LocateRequest with request ID 1.
fn request(key: &[u8]) -> Vec<u8> {
    let length = u32::try_from(key.len()).unwrap_or(u32::MAX);
    let mut message = Vec::with_capacity(20 + key.len());
    message.extend(*b"GIOP\x01\x00\x01");
    message.push(LOCATE_REQUEST);
    message.extend((8 + length).to_le_bytes());
    message.extend(1u32.to_le_bytes());
    message.extend(length.to_le_bytes());
    message.extend(key);
    message
}

fn read_u32(bytes: &[u8], little: bool) -> u32 {
    let bytes = bytes.try_into().unwrap_or([0; 4]);
    if little { u32::from_le_bytes(bytes) } else { u32::from_be_bytes(bytes) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    /// Starts a mock ORB that knows `NameService` and answers one request in the given byte order.
    async fn orb(little: bool) -> (String, tokio::task::JoinHandle<()>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut header = [0; 12];
            stream.read_exact(&mut header).await.unwrap();
            assert_eq!(&header[..8], b"GIOP\x01\x00\x01\x03");
            let mut body = vec![0; read_u32(&header[8..], true) as usize];
            stream.read_exact(&mut body).await.unwrap();
            let status = u32::from(&body[8..] == b"NameService");
            let order = |n: u32| if little { n.to_le_bytes() } else { n.to_be_bytes() };
            let mut answer = b"GIOP\x01\x00".to_vec();
            answer.extend([u8::from(little), LOCATE_REPLY]);
            answer.extend([order(8), order(1), order(status)].concat());
            stream.write_all(&answer).await.unwrap();
        });
        (address, server)
    }

    #[tokio::test]
    async fn an_object_is_ready_when_the_orb_knows_it() {
        for little in [true, false] {
            let (address, server) = orb(little).await;
            assert_eq!(corbaloc(&format!("corbaloc::{address}/NameService")).await, Ok(()));
            server.await.unwrap();
        }
    }

    #[tokio::test]
    async fn one_address_is_enough_even_if_another_never_responds() {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, server) = orb(true).await;
        let reference =
            format!("corbaloc::{},:{address}/NameService", silent.local_addr().unwrap());
        let answer =
            tokio::time::timeout(std::time::Duration::from_secs(60), corbaloc(&reference)).await;
        assert_eq!(answer, Ok(Ok(())));
        server.await.unwrap();
    }

    #[tokio::test]
    async fn an_unknown_object_is_not_ready() {
        let (address, server) = orb(true).await;
        let reference = format!("corbaloc::{address}/Manager");
        assert_eq!(corbaloc(&reference).await, Err(NotReady::about(&reference, "unknown object")));
        server.await.unwrap();
        // The port is bound, so that no other test gets it, but it is not listening.
        let silent = tokio::net::TcpSocket::new_v4().unwrap();
        silent.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let reference = format!("corbaloc::{}/Manager", silent.local_addr().unwrap());
        assert_eq!(
            corbaloc(&reference).await,
            Err(NotReady::about(&reference, "connection refused"))
        );
    }

    #[test]
    fn references_are_parsed_as_the_naming_service_specifies() {
        let check = |reference, expected: Option<(&[&str], &[u8])>| {
            let expected =
                expected.map(|(a, k)| (a.iter().map(|s| s.to_string()).collect(), k.to_vec()));
            assert_eq!(parse(reference), expected, "{reference}");
        };
        check("corbaloc::h:1/K", Some((&["h:1"], b"K")));
        check("corbaloc:iiop:1.2@h:1,:i/a/b", Some((&["h:1", "i:2809"], b"a/b")));
        check("corbaloc::[::1]:5/%00x", Some((&["[::1]:5"], b"\0x")));
        check("corbaloc:rir:/NameService", None);
        check("corbaloc::h:1", None);
        check("corbaloc::h:1/%zz", None);
    }
}
