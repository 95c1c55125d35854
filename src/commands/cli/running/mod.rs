//! The commands that run trees, change them and shut them down.

pub(super) mod apply;
pub(super) mod command;
pub(super) mod disable;
pub(super) mod enable;
mod follow;
pub(super) mod rollback;
pub(super) mod run;
pub(super) mod shutdown;
pub(super) mod upgrade;
