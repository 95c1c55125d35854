//! Changes a running tree to match a new plan.

pub(super) mod apply;
pub mod difference;
mod early_starts;
pub(super) mod order;
pub(super) mod rolling_restart;
pub(super) mod second_tries;
pub mod trial;
