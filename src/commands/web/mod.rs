//! The web console and the metrics. Both are clients of this host's daemons, which do not listen on
//! any network port themselves.
//!
//! ```text
//! browser ──► listen ──► access ──┬──► page     static files built into the program
//!             (TLS)      (login,  │──► live     live status ◄── events ── daemons' sockets
//!                         roles)  │──► relay    queries and commands ──► the right daemon
//!                                 │──► logs     log search and live output
//!                                 │──► history  queries about trees whose daemon has exited
//! Prometheus ──────────────────►  └──► metrics  OpenMetrics
//! ```
//!
//! The console makes no decisions. It shows what the daemons report, and forwards commands to them
//! in the name of the logged-in user. [`metrics`] also produces the output of `woodward metrics`.
//!
//! In the page, `status.js` has the live status, and each view is one module that stops with its
//! `AbortSignal`. `streams` and `page/stream.js` keep streams alive, and poll them when connections
//! are scarce. `problems` joins the daemons' lists of problems, and `control/actions.rs` decides
//! which commands are offered.

#[cfg(feature = "web")]
mod absent;
#[cfg(feature = "web")]
pub(crate) mod access;
#[cfg(feature = "web")]
pub(crate) mod accounts;
#[cfg(feature = "web")]
mod attempts;
#[cfg(feature = "web")]
pub(crate) mod history;
#[cfg(feature = "web")]
pub(crate) mod listen;
#[cfg(feature = "web")]
pub(crate) mod live;
#[cfg(feature = "web")]
mod logs;
#[cfg(feature = "web")]
mod merged;
pub(crate) mod metrics;
#[cfg(feature = "web")]
mod page;
#[cfg(feature = "web")]
mod past;
mod problems;
#[cfg(feature = "web")]
mod relay;
pub(crate) mod router;
#[cfg(feature = "web")]
pub(crate) mod server;
#[cfg(feature = "web")]
mod sessions;
#[cfg(feature = "web")]
mod streams;

use woodward_server::control::client::is_unsupported;
