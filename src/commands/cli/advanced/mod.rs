//! The commands that are rarely needed.

pub(super) mod completions;
pub(super) mod forget;
pub(super) mod guard;
pub(super) mod settings;
pub(super) mod sweep;
pub(super) mod trees;
