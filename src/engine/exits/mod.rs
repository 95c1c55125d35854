//! Decides what follows when a child reports an outcome or exits.

pub mod account;
pub(super) mod blame;
pub(super) mod decide;
mod failed_run;
mod final_exit;
pub(super) mod outcome;
pub(super) mod restart;
mod suspects;
pub(super) mod uptime;
pub(super) mod waits;
