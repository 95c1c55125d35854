//! An HTTP client with TLS and renewable credentials, shared by the etcd client, webhooks, probes and the web
//! console.

pub mod http;
pub mod renewed;
pub mod tls;
