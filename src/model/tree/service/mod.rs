//! Builds the plan of a service. Each table or group of keys has its own file.

pub mod addresses;
pub(super) mod before_kill;
mod busy;
pub(super) mod console;
pub mod contained;
pub(super) mod credentials;
pub(in crate::tree) mod directory;
pub(super) mod environment;
pub mod environment_file;
mod environment_layers;
pub(super) mod external;
pub(super) mod failures;
pub(super) mod health;
pub(super) mod http_options;
mod mount;
pub(crate) mod resources;
pub(crate) mod sandbox;
pub(super) mod schedule;
pub(super) mod scheduling;
pub(in crate::tree) mod sharing;
pub(crate) mod sockets;
mod stop_wait;
pub mod unit;
pub(super) mod worker;
