//! Starting, stopping and restarting real processes. These tests need only sh and Python.

mod alert_channels;
mod alerts;
mod apply;
mod availability;
mod bad_input;
mod chaos;
mod console;
mod credentials;
mod deploy;
mod deploy_interrupted;
mod evidence;
mod exec;
mod external;
mod health;
mod many;
pub mod notify;
mod operator;
mod output;
mod probes;
mod readiness;
mod saved;
mod scheduled_jobs;
mod services;
mod sockets;
mod stopping;
mod subtree;
