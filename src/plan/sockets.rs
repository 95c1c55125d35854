//! `listen`: sockets that woodward opens and keeps, and gives to a service.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use super::Plan;

/// Sockets of one service at most: a start takes sixteen descriptors with it, a few of them for other things.
pub const MAX_SOCKETS: usize = crate::input::limits::SOCKETS.max;

/// Its name in version 0.1.
#[doc(hidden)]
pub use MAX_SOCKETS as MOST;
/// Where a service finds its first one (sd_listen_fds).
pub const FIRST: i32 = 3;

/// One socket.
#[derive(Clone, Debug, PartialEq)]
pub struct Listen {
    /// Its name in `LISTEN_FDNAMES`.
    pub name: String,
    /// What and where.
    pub address: Address,
    /// Mode of a unix socket's file.
    pub mode: u32,
    /// Its owner; `None`: woodward.
    pub user: Option<String>,
    /// Its group.
    pub group: Option<String>,
    /// So many connections wait to be accepted.
    pub backlog: i32,
}

/// What kind of socket, and where.
#[derive(Clone, Debug, PartialEq)]
pub enum Address {
    /// TCP, `host:port`.
    Stream(String),
    /// UDP, `host:port`.
    Datagram(String),
    /// A stream socket of the file system.
    Unix(PathBuf),
}

impl Listen {
    /// What the name of a unix socket begins with.
    pub const UNIX: &str = "unix ";

    /// What it is known by: the kind and the address, in one spelling.
    pub fn key(&self) -> String {
        let one = |text: &str| Address::parse(text).map_or_else(|_| text.to_owned(), |a| a.to_string());
        match &self.address {
            Address::Stream(text) => format!("stream {}", one(text)),
            Address::Datagram(text) => format!("datagram {}", one(text)),
            Address::Unix(file) => format!("{}{}", Self::UNIX, file.display()),
        }
    }
}

impl Address {
    /// `host:port` as an address: the host is an address, `localhost`, or `*` or nothing for all.
    pub fn parse(text: &str) -> Result<SocketAddr, String> {
        let (host, port) =
            text.rsplit_once(':').ok_or_else(|| format!("\"{text}\" is not of the form host:port"))?;
        let number = port.parse::<u16>().ok().filter(|port| *port > 0);
        let port = number.ok_or_else(|| format!("\"{port}\" is not a port"))?;
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let ip: IpAddr = match (host, bare) {
            ("" | "*", _) => Ipv6Addr::UNSPECIFIED.into(),
            ("localhost", _) => Ipv4Addr::LOCALHOST.into(),
            (_, Some(bare)) => {
                bare.parse::<Ipv6Addr>().map_err(|_| format!("\"{host}\" is not an address"))?.into()
            }
            _ => host.parse::<Ipv4Addr>().map_err(|_| format!("\"{host}\" is not an address"))?.into(),
        };
        Ok(SocketAddr::new(ip, port))
    }
}

/// Two services of different trees on one address: the first such address with both paths.
pub fn shared<'p>(a: &'p Plan, b: &'p Plan) -> Option<(String, &'p str, &'p str)> {
    fn all(plan: &Plan) -> impl Iterator<Item = (String, &str)> {
        plan.workers.iter().flat_map(|w| w.listen.iter().map(|listen| (listen.key(), w.path.as_str())))
    }
    let first: HashMap<String, &str> = all(a).collect();
    all(b).find_map(|(key, second)| first.get(&key).map(|first| (key.clone(), *first, second)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_an_address_and_nothing_that_has_to_be_looked_up() {
        let shown = |text| Address::parse(text).map(|address| address.to_string());
        assert_eq!(shown("127.0.0.1:80").as_deref(), Ok("127.0.0.1:80"));
        assert_eq!(shown("localhost:80").as_deref(), Ok("127.0.0.1:80"));
        assert_eq!(shown("[::1]:80").as_deref(), Ok("[::1]:80"));
        assert_eq!(shown("*:80").as_deref(), Ok("[::]:80"));
        assert_eq!(shown(":80").as_deref(), Ok("[::]:80"));
        for text in ["80", "gas01:80", "127.0.0.1:0", "127.0.0.1:x", "::1:80", "127.0.0.1:65536"] {
            assert!(Address::parse(text).is_err(), "{text}");
        }
    }
}
