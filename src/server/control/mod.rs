//! The control API: HTTP and JSON over a Unix socket.
//!
//! A daemon listens on one socket ([`bind()`], [`serve`]). A client ([`client`]) finds the sockets
//! of all daemons that it may talk to. Both sides share the file locations in [`places`], the path
//! resolution in [`resolve`] and the requests and responses in [`api`].
//!
//! Only the daemon's user, root and the group in the `socket_group` setting are admitted, and other
//! users for the actions of `supervisorctl` (`server/access.rs`, `server/admission.rs`). Queries
//! are answered from the published view, so only commands that change something wait for the
//! dispatcher. This module makes no supervision decisions.
//!
//! A daemon that was started as `supervisord` also serves that program's XML-RPC interface (`rpc`).
//!
//! `server/table.rs` lists the routes. `docs/openapi.json` describes them for users, and a test
//! compares it with that table.

#[cfg(feature = "full")]
pub mod actions;
pub mod api;
#[cfg(feature = "full")]
mod apply;
mod backend;
pub mod bind;
#[cfg(feature = "full")]
mod chaos;
pub mod client;
#[cfg(feature = "full")]
pub mod cluster;
mod commands;
mod container;
mod follow;
#[cfg(feature = "full")]
pub mod hosts;
#[cfg(feature = "full")]
mod impact;
#[cfg(feature = "full")]
mod incidents;
pub mod log_search;
pub mod offline;
pub mod places;
#[cfg(feature = "full")]
mod problems;
pub mod processes;
mod programs;
pub mod request_size;
pub mod resolve;
mod revisions;
pub mod rpc;
mod server;
mod show;
#[cfg(feature = "full")]
mod shutdown;
mod siblings;
pub mod stored_output;
pub mod stream;
pub mod target;
#[cfg(feature = "full")]
mod test_alert;
mod transport;
mod upgrade;
#[cfg(feature = "full")]
mod uptime;
#[cfg(feature = "full")]
mod usage;
pub mod wait;
mod waits;

pub use bind::{BindError, bind};
pub use follow::comes_after;
#[cfg(feature = "full")]
pub use follow::json_lines_response;
pub use server::ServerConfig;
#[cfg(feature = "full")]
pub use server::problem_response;
pub use server::serve;
#[cfg(feature = "full")]
pub use server::table::routes;
pub(crate) use upgrade::Upgrade;
