//! The properties that the fuzz targets check for the replies to probes.

use std::io::Cursor;

use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::runtime::{Builder, Runtime};

pub use super::http::fuzz::http_reply;
use super::{corba_call, corbaloc};

/// Checks that only a complete LocateReply yields a status, however it is split into packets.
pub fn giop_reply(data: &[u8]) {
    let read =
        |at| block_on(corbaloc::read_reply(in_two_packets(data, at))).map_err(|error| error.kind());
    let status = read(0);
    assert_eq!(read(data.len().min(20) / 2), status);
    if let Ok(status) = status {
        let bytes = if data[6] & 1 == 1 { status.to_le_bytes() } else { status.to_be_bytes() };
        assert_eq!((&data[..4], data[7], &data[16..20]), (&b"GIOP"[..], 4, &bytes[..]));
    }
    let reply = |at| {
        block_on(corba_call::read_reply(in_two_packets(data, at))).map_err(|error| error.kind())
    };
    assert_eq!(reply(0), reply(data.len() / 2));
    if let Some((addresses, _)) = corbaloc::parse(&String::from_utf8_lossy(data)) {
        assert!(!addresses.is_empty() && addresses.iter().all(|address| address.contains(':')));
    }
}

/// Returns a stream in which no read crosses the offset `at`.
pub(super) fn in_two_packets(data: &[u8], at: usize) -> impl AsyncRead + Send + Unpin + 'static {
    Cursor::new(data[..at].to_vec()).chain(Cursor::new(data[at..].to_vec()))
}

/// Runs a future, and then the tasks that it has spawned.
pub(super) fn block_on<T>(future: impl Future<Output = T>) -> T {
    thread_local! {
        static RUNTIME: Runtime = Builder::new_current_thread().enable_time().build().expect("a runtime");
    }
    RUNTIME.with(|runtime| {
        let result = runtime.block_on(future);
        runtime.block_on(tokio::task::yield_now());
        result
    })
}
