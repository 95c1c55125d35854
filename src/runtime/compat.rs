//! The names that released versions used for items of the parent module.

pub use super::KernelConfig as Surroundings;
pub use super::apply as reload;
pub use super::{ServiceAction as Nudge, ServiceActionError as NudgeError};
