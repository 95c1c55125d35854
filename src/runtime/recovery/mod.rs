//! What a new daemon needs to take over, and which trees a cold start can run.

pub mod applied;
pub mod boot;
mod environment;
pub(super) mod generations;
pub(super) mod state_log;
