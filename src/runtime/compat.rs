//! The names that released versions used for items of the parent module.

pub use super::KernelConfig as Surroundings;
pub use super::apply as reload;
pub use super::embedding::task;
pub use super::hosts::groups;
pub use super::plans::{set, values};
pub use super::recovery::applied;
pub use super::{ServiceAction as Nudge, ServiceActionError as NudgeError};
