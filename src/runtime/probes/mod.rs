//! Finds out whether a service is ready, healthy or busy.

pub mod busy;
pub mod health;
pub mod output;
pub mod readiness;
