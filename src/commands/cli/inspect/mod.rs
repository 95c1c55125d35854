//! The commands that show what is running and what has happened.

pub(super) mod availability;
pub(super) mod events;
pub(super) mod incidents;
pub(super) mod is_up;
pub(super) mod logs;
pub(super) mod metrics;
pub(super) mod revisions;
pub(super) mod status;
mod successor;
#[cfg(feature = "top")]
pub(super) mod top;
#[cfg(feature = "web")]
pub(super) mod web;
pub(super) mod why;
