//! The sockets, pipes and terminals through which services communicate.

pub(super) mod address_holders;
pub mod held_sockets;
#[cfg(feature = "full")]
pub(crate) mod keepalive;
pub mod listeners;
pub mod notify;
pub mod peer_groups;
pub(crate) mod pipe;
mod socket_file;
pub(crate) mod syslog;
pub mod terminal;
