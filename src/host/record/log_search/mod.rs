//! Searches the stored output of services: log files, rotated files and the journal. [`search`]
//! merges the sources.

mod detached;
pub(crate) mod files;
pub mod filter;
#[cfg(all(feature = "full", any(test, feature = "testing")))]
pub mod fuzz;
pub mod journal;
#[cfg_attr(not(feature = "full"), path = "without_matcher.rs")]
mod matcher;
pub(crate) mod program;
pub(crate) mod rotated;
pub mod search;
#[cfg(feature = "full")]
pub mod unit_journal;
pub mod warnings;
