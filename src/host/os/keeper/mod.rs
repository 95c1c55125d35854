//! The daemon's side of the keeper: starting it, and the requests and reports on its channel.

pub(super) mod client;
pub(super) mod hooks;
pub mod hosted;
pub(super) mod keeper_file;
pub mod last_stop;
pub(super) mod requests;
pub(super) mod slots;
pub(super) mod socket;
