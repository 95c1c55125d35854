//! Expands variables, `each` and `include` into the children of a plan.

pub(super) mod each;
pub(super) mod expand;
pub(super) mod expression;
pub(super) mod variables;
