//! HTTP/1 with hyper: the client and the server that both builds use, and in the full build TLS,
//! proxies and renewable credentials for etcd, webhooks, probes and the web console.

pub mod client;
pub mod counted;
#[cfg(feature = "full")]
pub mod http;
#[cfg(feature = "full")]
pub mod renewed;
pub mod server;
#[cfg(feature = "full")]
pub mod tls;

use tokio::io::{AsyncRead, AsyncWrite};

/// A connection of any kind. hyper is compiled again for each type of stream, so streams are boxed.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}
