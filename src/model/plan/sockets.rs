//! Socket activation: the `listen` sockets that woodward opens, keeps open and passes to a service.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use super::Plan;

/// The maximum number of sockets per service. A start request carries at most 16 file descriptors,
/// and some are needed for other purposes.
pub(crate) const MAX_SOCKETS: usize = crate::util::input::limits::SOCKETS.max;

/// The file descriptor of a service's first socket. See sd_listen_fds(3).
pub const FIRST: i32 = 3;

/// A listening socket.
#[derive(Clone, Debug, PartialEq)]
pub struct Listen {
    /// The socket's name in `LISTEN_FDNAMES`.
    pub name: String,
    /// The socket's type and address.
    pub address: Address,
    /// The mode of a Unix socket's file.
    pub mode: u32,
    /// The owner of a Unix socket's file. The default is the user that woodward runs as.
    pub user: Option<String>,
    /// The group of a Unix socket's file.
    pub group: Option<String>,
    /// The maximum number of connections that can wait to be accepted.
    pub backlog: i32,
}

/// The type and address of a socket.
#[derive(Clone, Debug, PartialEq)]
pub enum Address {
    /// A TCP socket at `host:port`.
    Stream(String),
    /// A UDP socket at `host:port`.
    Datagram(String),
    /// A Unix stream socket at this path.
    Unix(PathBuf),
}

impl Listen {
    /// The prefix of a Unix socket's [key](Listen::key).
    pub const UNIX: &str = "unix ";

    /// Returns the string that identifies the socket: its type and its normalized address.
    pub fn key(&self) -> String {
        let one =
            |text: &str| Address::parse(text).map_or_else(|_| text.to_owned(), |a| a.to_string());
        match &self.address {
            Address::Stream(text) => format!("stream {}", one(text)),
            Address::Datagram(text) => format!("datagram {}", one(text)),
            Address::Unix(file) => format!("{}{}", Self::UNIX, file.display()),
        }
    }
}

impl Address {
    /// Parses `host:port`. The host must be an IP address, `localhost`, or `*` or empty for all
    /// addresses.
    pub fn parse(text: &str) -> Result<SocketAddr, String> {
        let (host, port) = text
            .rsplit_once(':')
            .ok_or_else(|| format!("\"{text}\" is not of the form host:port"))?;
        let number = port.parse::<u16>().ok().filter(|port| *port > 0);
        let port = number.ok_or_else(|| format!("\"{port}\" is not a port"))?;
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let ip: IpAddr = match (host, bare) {
            ("" | "*", _) => Ipv6Addr::UNSPECIFIED.into(),
            ("localhost", _) => Ipv4Addr::LOCALHOST.into(),
            (_, Some(bare)) => bare
                .parse::<Ipv6Addr>()
                .map_err(|_| format!("\"{host}\" is not an IP address"))?
                .into(),
            _ => host
                .parse::<Ipv4Addr>()
                .map_err(|_| format!("\"{host}\" is not an IP address"))?
                .into(),
        };
        Ok(SocketAddr::new(ip, port))
    }
}

/// Returns the first socket address that both trees listen on, with the paths of the two services.
pub fn shared<'p>(a: &'p Plan, b: &'p Plan) -> Option<(String, &'p str, &'p str)> {
    fn all(plan: &Plan) -> impl Iterator<Item = (String, &str)> {
        plan.workers
            .iter()
            .flat_map(|w| w.listen.iter().map(|listen| (listen.key(), w.path.as_str())))
    }
    let first: HashMap<String, &str> = all(a).collect();
    all(b).find_map(|(key, second)| first.get(&key).map(|first| (key.clone(), *first, second)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listen_host_must_not_need_a_dns_lookup() {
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
