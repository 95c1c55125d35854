//! Finds out whether a service is ready, healthy or busy.

pub(crate) mod busy;
pub(crate) mod health;
pub(crate) mod output;
pub(crate) mod readiness;
