//! woodward: supervision trees by Erlang's rules for the services of a machine.

// `println!` and `eprintln!` panic when the write fails, for example on a full disk. A keeper or a gate must
// survive that.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]

#[cfg(feature = "full")]
pub mod acs;
#[cfg(feature = "full")]
mod alert;
#[cfg(feature = "full")]
mod audit;
#[cfg(feature = "full")]
pub mod cli;
#[cfg(not(feature = "full"))]
#[path = "cli/small.rs"]
pub mod cli;
#[cfg(feature = "full")]
pub mod cluster;
pub mod control;
mod daemon;
mod diagnostic;
pub mod embed;
#[cfg(feature = "full")]
mod guard;
#[cfg(feature = "full")]
pub mod import;
mod input;
pub mod os;
#[cfg(feature = "full")]
mod pacemaker;
mod plan;
pub mod record;
#[doc(hidden)]
pub mod report;
pub mod runtime;
mod secrets;
pub mod settings;
#[cfg(feature = "full")]
pub mod store;
pub mod tree;
#[cfg(feature = "full")]
pub mod units;
#[cfg(test)]
#[path = "../tests/support/wait.rs"]
mod wait;
#[cfg(feature = "full")]
pub mod web;
