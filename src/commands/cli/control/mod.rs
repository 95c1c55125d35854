//! The commands that act on running services.

pub(super) mod act;
pub(super) mod attach;
pub(super) mod exec;
pub(super) mod hold;
pub(super) mod release;
pub(super) mod reload;
pub(super) mod restart;
pub(super) mod selection;
mod sequence;
pub(super) mod set;
pub(super) mod signal;
pub(super) mod silence;
pub(super) mod start;
pub(super) mod stop;
pub(super) mod waits;
