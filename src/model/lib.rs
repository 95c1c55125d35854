//! What a tree is: this crate reads tree files, and turns them into a plan. It starts no process.
//!
//! It may use only the engine and the keeper. Start reading at `plan`, and then at `tree`. `import`
//! has the readers of `supervisord.conf` and Procfiles, because the daemon runs those files
//! directly.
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
    not(all(feature = "program", feature = "full", feature = "tls")),
    allow(dead_code, unused_imports)
)]

pub mod import;
pub mod plan;
#[cfg(test)]
#[path = "../../tests/support/reset_at_start.rs"]
mod reset_at_start;
pub mod safe_path;
pub mod tree;
pub mod util;
