//! A snapshot of the listening TCP sockets of this host, which tells whose socket a probe reaches.

use std::fs;
use std::net::{SocketAddr, UdpSocket};

use super::address_holders::tcp_listeners;

/// Listening sockets, each with its address and its name in the links of `/proc/PID/fd`.
#[derive(Default)]
pub(crate) struct Listeners(Vec<(SocketAddr, String)>);

impl Listeners {
    /// Returns the sockets that are listening now.
    pub(crate) fn now() -> Listeners {
        Listeners(tcp_listeners())
    }

    /// Returns the sockets that accept connections to `address`. There are none if it belongs to another
    /// host.
    pub(crate) fn at(&self, address: SocketAddr) -> Listeners {
        // Only an address of this host can be bound.
        let is_local = || UdpSocket::bind((address.ip(), 0)).is_ok();
        let accepts = |(own, _): &&(SocketAddr, String)| {
            let is_wildcard = own.ip().is_unspecified() && (own.is_ipv6() || address.is_ipv4());
            own.port() == address.port() && (own.ip() == address.ip() || is_wildcard && is_local())
        };
        Listeners(self.0.iter().filter(accepts).cloned().collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether all of these sockets are in `other` too.
    pub(crate) fn are_all_in(&self, other: &Listeners) -> bool {
        self.0.iter().all(|socket| other.0.contains(socket))
    }

    /// Returns whether a process has one of the sockets open, or `None` if its descriptors may not be
    /// inspected.
    pub(crate) fn are_held_by(&self, pid: i32) -> Option<bool> {
        let mut links = fs::read_dir(format!("/proc/{pid}/fd"))
            .ok()?
            .flatten()
            .filter_map(|fd| fs::read_link(fd.path()).ok());
        Some(links.any(|link| self.0.iter().any(|(_, socket)| link.as_os_str() == socket.as_str())))
    }

    /// Returns the PID and the name of the first visible process that has one of the sockets open.
    pub(crate) fn holder(&self) -> Option<(i32, String)> {
        let processes = fs::read_dir("/proc").ok()?.flatten();
        let mut pids = processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let pid = pids.find(|pid| self.are_held_by(*pid) == Some(true))?;
        Some((
            pid,
            String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/comm")).ok()?).trim_end().to_owned(),
        ))
    }
}
