//! The sockets, pipes and terminals through which services communicate.

pub(super) mod address_holders;
pub mod held_sockets;
#[cfg(feature = "full")]
pub(crate) mod keepalive;
pub(crate) mod listeners;
pub mod notify;
pub(crate) mod peer_groups;
pub mod pipe;
mod socket_file;
pub(crate) mod syslog;
pub(crate) mod terminal;
