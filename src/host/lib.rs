//! What the daemon needs from its host: settings, processes and cgroups, HTTP and TLS, and the
//! record of events and output. It supervises nothing.
//!
//! It may use `woodward-model`, the engine and the keeper. Start reading at `os`, and then at
//! `record`.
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
        feature = "web",
        feature = "config"
    )),
    allow(dead_code, unused_imports)
)]

pub mod net;
pub mod os;
pub mod record;
#[cfg(test)]
#[path = "../../tests/support/reset_at_start.rs"]
mod reset_at_start;
pub mod settings;
#[cfg(test)]
#[path = "../../tests/support/wait.rs"]
mod wait;
