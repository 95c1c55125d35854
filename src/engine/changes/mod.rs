//! Changes a running tree to match a new plan.

pub(super) mod apply;
pub mod difference;
pub(super) mod rolling_restart;
#[doc(hidden)]
pub mod trial;
