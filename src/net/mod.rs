//! An HTTP client with TLS and renewable credentials, shared by the etcd client, webhooks, probes
//! and the web console, and the HTTP server of the control socket and the web console.

pub(crate) mod counted;
pub mod http;
pub mod renewed;
pub(crate) mod server;
pub mod tls;
