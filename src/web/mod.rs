//! The web console and the metrics: clients of the daemons of this host, which themselves serve no network port.
//!
//! ```text
//! browser ──► listen ──► access ──┬──► page     files that are in the program
//!             (TLS)     (who, and │──► live     what is so, as it changes ◄── facts ── daemons' sockets
//!                        whether) │──► relay    questions and verbs ──► the daemon that is meant
//! Prometheus ──────────────────►  └──► metrics  OpenMetrics
//! ```
//!
//! The console decides nothing: what it shows is what daemons say, and what it changes it asks them for, in the name of who
//! wants it. [`metrics`] is also what `woodward metrics` prints.

#[cfg(feature = "web")]
pub(crate) mod absent;
#[cfg(feature = "web")]
pub mod access;
#[cfg(feature = "web")]
pub mod accounts;
#[cfg(feature = "web")]
mod attempts;
#[cfg(feature = "web")]
pub mod listen;
#[cfg(feature = "web")]
pub mod live;
#[cfg(feature = "web")]
mod merged;
pub mod metrics;
#[cfg(feature = "web")]
mod page;
#[cfg(feature = "web")]
mod past;
#[cfg(feature = "web")]
mod relay;
#[cfg(feature = "web")]
pub mod server;
#[cfg(feature = "web")]
mod sessions;

use crate::control::message::Problem;
use crate::report::Code;

/// Whether a daemon has answered, and only does not have what was asked for: an earlier release, or the small build.
fn is_refusal(problem: &Problem) -> bool {
    let unheard = [Code::NoDaemon, Code::TryAgain, Code::NotPermitted];
    unheard.iter().all(|code| code.number() != problem.code)
}
