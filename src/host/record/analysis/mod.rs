//! Derives conditions, explanations, incidents and statistics from events.

pub mod availability;
pub(crate) mod condition;
pub(crate) mod escalation;
#[cfg(test)]
mod forecast_tests;
#[cfg(feature = "full")]
pub(crate) mod incidents;
pub(crate) mod problems;
pub mod tally;
pub mod why;
