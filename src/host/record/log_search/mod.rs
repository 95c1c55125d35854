//! Searches the stored output of services: log files, rotated files and the journal. [`search`]
//! merges the sources.

mod detached;
pub mod files;
pub mod filter;
#[cfg(all(feature = "full", any(test, fuzzing)))]
pub(crate) mod fuzz;
pub mod journal;
#[cfg_attr(not(feature = "full"), path = "without_matcher.rs")]
mod matcher;
pub mod program;
pub mod rotated;
pub mod search;
#[cfg(feature = "full")]
pub(crate) mod unit_journal;
pub mod warnings;
