//! The `tcp`, `unix` and `fd` probes.

use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, UnixAddr, setsockopt, sockopt};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use woodward_host::os::process::container::{Wrapped, wrapped_by};
use woodward_model::safe_path;
use woodward_model::util::input::hang;

use super::NotReady;

/// Succeeds if a TCP connection to `host:port` is accepted.
pub(crate) async fn tcp(address: &str) -> Result<(), NotReady> {
    connect(address).await.map(drop).map_err(|e| NotReady::from_io_error(address, &e))
}

/// Succeeds if a container accepts connections on `port`, which is published at `address`. A proxy
/// of the container runtime may accept a connection there at any time, and closes it if the
/// container refuses. `wrapper` is the service's main process.
pub(crate) async fn published_port(address: &str, wrapper: i32, port: u16) -> Result<(), NotReady> {
    /// How long a proxy is given to close the connection.
    const PROXY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);
    let mut stream = connect(address).await.map_err(|e| NotReady::from_io_error(address, &e))?;
    let is_listening = || matches!(wrapped_by(wrapper), Wrapped::Running(container) if container.is_listening(port));
    if is_listening() {
        return Ok(());
    }
    if matches!(wrapped_by(wrapper), Wrapped::Starting) {
        return Err(NotReady::about(address, "the container has not started yet"));
    }
    // The sockets of a container in a virtual machine or on another host are not visible, so the
    // connection has to decide.
    match tokio::time::timeout(PROXY_TIMEOUT, stream.read(&mut [0])).await {
        Ok(Ok(0) | Err(_)) => Err(NotReady::about(
            address,
            format!("nothing listens on port {port} of the container"),
        )),
        Ok(Ok(_)) | Err(_) => Ok(()),
    }
}

/// Connects to `host:port`. If nothing listens on a local port in the ephemeral range, Linux may
/// pick it as the source port and connect the socket to itself. That counts as a refused
/// connection.
pub(super) async fn connect(address: &str) -> io::Result<TcpStream> {
    let stream = dial(address).await?;
    if is_self_connected(&stream)? {
        // Close with a reset, so that no TIME_WAIT entry keeps the service from binding its port.
        setsockopt(&stream, sockopt::Linger, &libc::linger { l_onoff: 1, l_linger: 0 })?;
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    Ok(stream)
}

fn is_self_connected(stream: &TcpStream) -> io::Result<bool> {
    Ok(stream.local_addr()? == stream.peer_addr()?)
}

/// Connects to a host name or an IP address.
#[cfg(feature = "full")]
async fn dial(address: &str) -> io::Result<TcpStream> {
    TcpStream::connect(address).await
}

/// Connects to an IP address or a name from `/etc/hosts`. The small build is linked statically and
/// has no resolver.
#[cfg(not(feature = "full"))]
async fn dial(address: &str) -> io::Result<TcpStream> {
    let hosts = || std::fs::read_to_string("/etc/hosts").unwrap_or_default();
    match address.parse().ok().or_else(|| resolve_in_hosts(address, &hosts())) {
        Some(address) => TcpStream::connect::<std::net::SocketAddr>(address).await,
        None => {
            Err(io::Error::other("not an IP address, and no such name in /etc/hosts (small build)"))
        }
    }
}

/// Resolves `name:port` with the text of a hosts(5) file.
#[cfg(any(not(feature = "full"), test))]
fn resolve_in_hosts(address: &str, hosts: &str) -> Option<std::net::SocketAddr> {
    let (name, port) = address.rsplit_once(':')?;
    let found = hosts.lines().find_map(|line| {
        let mut words = line.split('#').next()?.split_ascii_whitespace();
        let number: std::net::IpAddr = words.next()?.parse().ok()?;
        words.any(|word| word == name).then_some(number)
    });
    let local = (name == "localhost").then_some(std::net::Ipv4Addr::LOCALHOST.into());
    Some((found.or(local)?, port.parse().ok()?).into())
}

/// Succeeds if a connection to this Unix socket is accepted.
pub(crate) async fn unix(path: &Path) -> Result<(), NotReady> {
    let file = path.to_owned();
    let connect = move || -> io::Result<()> {
        let entry = safe_path::resolve(&file)?;
        let address = UnixAddr::new(&entry.socket_address(&file)?)?;
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let client = socket::socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
        Ok(socket::connect(client.as_raw_fd(), &address)?)
    };

    // Even a non-blocking `connect` blocks while it looks up the path.
    let connected = if hang::is_safe(path) {
        connect()
    } else {
        hang::in_background("connect", &[path], connect).await
    };
    connected.map_err(|e| NotReady::from_io_error(path.display(), &e))
}

/// Resolves when a newline has been read. It never resolves if the writer closes without one.
pub async fn newline(mut from: impl tokio::io::AsyncRead + Unpin) {
    let mut buffer = [0; 256];
    loop {
        match from.read(&mut buffer).await {
            Ok(0) | Err(_) => return std::future::pending().await,
            Ok(n) if buffer[..n].contains(&b'\n') => return,
            Ok(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;
    use tokio::net::{TcpListener, UnixListener};

    #[test]
    fn names_are_resolved_from_the_hosts_file() {
        let hosts = "# 10.0.0.1 web\n127.0.0.1 localhost\n10.0.0.2 db database # the big one\n";
        assert_eq!(resolve_in_hosts("database:5432", hosts), Some(([10, 0, 0, 2], 5432).into()));
        assert_eq!(resolve_in_hosts("localhost:1", ""), Some(([127, 0, 0, 1], 1).into()));
        assert_eq!(resolve_in_hosts("web:80", hosts), None);
        assert_eq!(resolve_in_hosts("db", hosts), None);
    }

    #[tokio::test]
    async fn tcp_is_ready_only_while_the_port_is_listening() {
        // Test the refusal first, because another test could take the port as soon as it is
        // released.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap().to_string();
        assert_eq!(tcp(&address).await, Err(NotReady::about(&address, "connection refused")));
        let _listener = socket.listen(1).unwrap();
        assert_eq!(tcp(&address).await, Ok(()));
    }

    #[tokio::test]
    async fn a_socket_connected_to_itself_is_detected() {
        // A bound socket that connects to its own address reproduces what can happen to a probe by
        // chance.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap();
        let own = socket.connect(address).await.unwrap();
        assert!(is_self_connected(&own).unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let other = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        assert!(!is_self_connected(&other).unwrap());
    }

    #[tokio::test]
    async fn unix_is_ready_only_while_the_socket_is_listening() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("s");
        assert_eq!(unix(&path).await, Err(NotReady::about(path.display(), "does not exist")));
        let listener = UnixListener::bind(&path).unwrap();
        assert_eq!(unix(&path).await, Ok(()));
        drop(listener);
        woodward_host::os::testing::wait_for_pending_execs();
        assert_eq!(unix(&path).await, Err(NotReady::about(path.display(), "connection refused")));
    }

    #[tokio::test]
    async fn a_descriptor_is_ready_at_the_first_newline_and_not_before() {
        let (reader, mut writer) = tokio::io::duplex(64);
        let ready = tokio::spawn(newline(reader));
        writer.write_all(b"starting").await.unwrap();
        tokio::task::yield_now().await;
        assert!(!ready.is_finished());
        writer.write_all(b" up\n").await.unwrap();
        ready.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_descriptor_closed_without_a_newline_is_never_ready() {
        let (reader, writer) = tokio::io::duplex(64);
        drop(writer);
        let minute = std::time::Duration::from_secs(60);
        assert!(tokio::time::timeout(minute, newline(reader)).await.is_err());
    }
}
