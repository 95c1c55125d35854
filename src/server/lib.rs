//! What surrounds a running tree: the control socket and its client, alerts, failover between
//! hosts, and the daemon that assembles them.
//!
//! It may use `woodward-runtime` and the crates below it, but never `woodward-formats`. Start
//! reading at `daemon`, and then at `control`.
//!
//! The crate is internal to woodward, and any release may change it.

#![allow(
    missing_docs,
    rustdoc::private_intra_doc_links,
    reason = "most items are public only for the other crates of woodward"
)]
// These macros panic when the write fails, for example on a full disk.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]
// A build without some feature leaves out the only users of much shared code.
#![cfg_attr(
    not(all(
        feature = "program",
        feature = "full",
        feature = "tls",
        feature = "smtp",
        feature = "top",
        feature = "web",
        feature = "config"
    )),
    allow(dead_code, unused_imports)
)]

#[cfg(feature = "full")]
pub mod alert;
#[cfg(feature = "full")]
pub mod cluster;
pub mod control;
#[cfg(feature = "program")]
pub mod daemon;
#[cfg(test)]
#[path = "../../tests/support/reset_at_start.rs"]
mod reset_at_start;
#[cfg(test)]
#[path = "../../tests/support/wait.rs"]
mod wait;
