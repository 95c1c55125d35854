//! The commands of the `woodward` program. They are clients of the control socket, or helpers that
//! run in a unit, around a container or under Pacemaker.
//!
//! It may use every other inner crate, and no embedding program compiles it. Start reading at
//! `cli`.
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
mod chaos;
#[cfg_attr(not(feature = "full"), path = "cli/small.rs")]
pub mod cli;
#[cfg(feature = "full")]
mod container;
#[cfg(all(feature = "full", any(test, feature = "testing")))]
pub mod fuzz;
#[cfg(feature = "full")]
mod mount;
mod operations;
#[cfg(feature = "full")]
mod pacemaker;
#[cfg(test)]
#[path = "../../tests/support/reset_at_start.rs"]
mod reset_at_start;
#[cfg(feature = "full")]
mod simulate;
#[cfg(feature = "full")]
mod systemd;
mod ui;
#[cfg(feature = "full")]
mod web;

/// The root package's tests reach the formats through this name.
#[cfg(feature = "full")]
pub use woodward_formats as formats;
