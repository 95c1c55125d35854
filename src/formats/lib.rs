//! Other programs' formats: this crate renders plans as systemd units, and converts units, Compose
//! files, crontabs and ACS databases to tree files.
//!
//! It may use only `woodward-model` and the engine. Only the commands use it, so nothing here can
//! affect a running daemon. Start reading at `units`.
//!
//! The crate is internal to woodward, and any release may change it.

#![allow(
    missing_docs,
    rustdoc::private_intra_doc_links,
    reason = "most items are public only for the other crates of woodward"
)]
// These macros panic when the write fails, for example on a full disk.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]

pub mod acs;
pub mod compose;
pub mod crontab;
#[cfg(test)]
#[path = "../../tests/support/reset_at_start.rs"]
mod reset_at_start;
pub mod units;
