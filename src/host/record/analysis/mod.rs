//! Derives conditions, explanations, incidents and statistics from events.

pub mod availability;
pub mod condition;
pub mod escalation;
#[cfg(test)]
mod forecast_tests;
#[cfg(feature = "full")]
pub mod incidents;
pub mod problems;
pub mod tally;
pub mod why;
