//! Saves the engine's state, and restores it after a daemon restart.

pub mod adopt;
pub(super) mod restore;
