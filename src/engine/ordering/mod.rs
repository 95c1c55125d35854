//! Starts and stops the children of a supervisor in the right order.

pub(super) mod declared;
pub(super) mod dependencies;
pub(super) mod followers;
pub(super) mod listed;
mod oneshots;
pub(super) mod optional;
mod overlap;
pub(super) mod progress;
pub(super) mod queued;
mod steps;
pub(super) mod stop;
mod stop_stages;
mod stop_time;
