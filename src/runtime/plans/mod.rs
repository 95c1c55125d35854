//! The plans of the running trees, and the values that are in effect.

pub(super) mod path_index;
pub(super) mod running_plan;
mod running_values;
pub(super) mod secrets;
pub mod set;
pub(super) mod table;
pub mod values;
