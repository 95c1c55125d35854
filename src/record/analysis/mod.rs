//! Derives conditions, explanations, incidents and statistics from events.

pub mod availability;
pub(crate) mod condition;
#[cfg(feature = "full")]
pub(crate) mod incidents;
pub(crate) mod problems;
#[cfg(feature = "full")]
pub mod tally;
pub mod why;
