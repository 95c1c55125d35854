//! A snapshot of the listening TCP sockets of this host, which tells whose socket a probe reaches.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;

use super::address_holders::tcp_listeners;
use crate::os::procfs;

/// Listening sockets, each with its address and its name in the links of `/proc/PID/fd`.
#[derive(Clone, Default)]
pub struct Listeners(Vec<(SocketAddr, String)>);

impl Listeners {
    /// Returns the sockets that are listening now.
    pub fn now() -> Listeners {
        Listeners(tcp_listeners(procfs::OWN))
    }

    /// Returns the sockets that accept connections to `address`. There are none if it belongs to
    /// another host.
    pub fn at(&self, address: SocketAddr) -> Listeners {
        let is_local = || address.ip().is_unspecified() || is_own_address(address.ip());
        let accepts = |(own, _): &&(SocketAddr, String)| {
            let is_wildcard = own.ip().is_unspecified() && (own.is_ipv6() || address.is_ipv4());
            own.port() == address.port() && (own.ip() == address.ip() || is_wildcard && is_local())
        };
        Listeners(self.0.iter().filter(accepts).cloned().collect())
    }

    /// Returns the sockets that keep a service from listening on `address`.
    #[cfg(feature = "full")]
    pub fn in_the_way_of(&self, address: SocketAddr) -> Listeners {
        Listeners(
            self.0
                .iter()
                .filter(|(own, _)| super::address_holders::conflict(*own, address))
                .cloned()
                .collect(),
        )
    }

    /// Returns the sockets that one of these processes has open.
    #[cfg(feature = "full")]
    pub fn held_by(&self, pids: impl IntoIterator<Item = i32>) -> Listeners {
        let files = pids.into_iter().filter_map(|pid| procfs::of(pid).open_files()).flatten();
        let open: std::collections::HashSet<PathBuf> = files.map(|(_, file)| file).collect();
        Listeners(
            self.0
                .iter()
                .filter(|(_, socket)| open.contains(&PathBuf::from(socket)))
                .cloned()
                .collect(),
        )
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether all of these sockets are in `other` too.
    pub fn are_all_in(&self, other: &Listeners) -> bool {
        self.0.iter().all(|socket| other.0.contains(socket))
    }

    /// Returns whether a process has one of the sockets open, or `None` if its descriptors may not
    /// be inspected.
    pub fn are_held_by(&self, pid: i32) -> Option<bool> {
        let is_ours =
            |file: PathBuf| self.0.iter().any(|(_, link)| file.as_os_str() == link.as_str());
        Some(procfs::of(pid).open_files()?.any(|(_, file)| is_ours(file)))
    }

    /// Returns the PID and the name of the first visible process that has one of the sockets open.
    pub fn holder(&self) -> Option<(i32, String)> {
        let pid = procfs::pids().ok()?.find(|pid| self.are_held_by(*pid) == Some(true))?;
        Some((pid, procfs::of(pid).name()?))
    }
}

/// Returns whether an IP address belongs to this host. Connecting a UDP socket sends nothing, but
/// it needs a route from the source address. Binding alone would succeed for any address with
/// `ip_nonlocal_bind`.
pub fn is_own_address(address: IpAddr) -> bool {
    const DISCARD_PORT: u16 = 9;

    let source = if address.is_ipv4() { address } else { Ipv6Addr::UNSPECIFIED.into() };
    let chosen = UdpSocket::bind((source, 0)).and_then(|socket| {
        socket.connect((address, DISCARD_PORT))?;
        socket.local_addr()
    });

    !address.is_unspecified() && chosen.is_ok_and(|source| source.ip() == address)
}
