//! Finds the processes that are using an address that a service wants to bind.

use std::collections::HashSet;
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use woodward_model::plan::Address;
use woodward_model::util::sort::StableSort;

use crate::os::procfs;

/// The state of a listening socket in `/proc/net/tcp`.
const TCP_LISTEN: &str = "0A";
/// The flags of a listening socket in `/proc/net/unix`.
const UNIX_LISTENING: &str = "00010000";
/// The type of a stream socket in `/proc/net/unix`.
const STREAM: &str = "0001";

/// The CPU time that a search may take on the daemon's only thread. CPU time is used so that a
/// paused machine does not count against the limit.
pub(in crate::os) const CPU_TIME_LIMIT: Duration = Duration::from_millis(50);

/// Returns the visible processes that have a socket on this address, and whether the search was
/// complete. The search stops after `limit` of CPU time.
pub(in crate::os) fn find(address: &Address, limit: Duration) -> (Vec<i32>, bool) {
    let start = thread_cpu_time();
    let in_time = || (thread_cpu_time().saturating_sub(start) < limit).then_some(());
    let mut found = Vec::new();
    let is_complete = search(address, &mut found, &in_time).is_some();
    (found, is_complete)
}

fn thread_cpu_time() -> Duration {
    // Reading the calling thread's own clock cannot fail.
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_or(Duration::MAX, Duration::from)
}

/// Adds the processes that use `address` to `found`. Returns `None` if the time runs out.
fn search(address: &Address, found: &mut Vec<i32>, in_time: &dyn Fn() -> Option<()>) -> Option<()> {
    let sockets = match address {
        Address::Stream(text) => {
            conflicting_inet_sockets(text, &["tcp", "tcp6"], Some(TCP_LISTEN), in_time)?
        }
        Address::Datagram(text) => conflicting_inet_sockets(text, &["udp", "udp6"], None, in_time)?,
        Address::Unix(file) => conflicting_unix_sockets(file, in_time)?,
    };
    if sockets.is_empty() {
        return Some(());
    }

    let pids = procfs::pids().into_iter().flatten();
    // Search processes with many descriptors last, since a keeper has a thousand in reserve. Linux
    // reports the count only from 6.2 on.
    let number =
        |pid: i32| fs::metadata(procfs::of(pid).path("fd")).map_or(0, |directory| directory.len());
    let sized = pids.map(|pid| in_time().map(|()| (number(pid), pid)));
    let mut sized = sized.collect::<Option<Vec<_>>>()?;
    sized.stable_sort();

    for (_, pid) in sized {
        in_time()?;
        for (_, link) in procfs::of(pid).open_files().into_iter().flatten() {
            in_time()?;
            if link.to_str().is_some_and(|link| sockets.contains(link)) {
                found.push(pid);
                break;
            }
        }
    }
    Some(())
}

/// Returns each listening TCP socket in the network namespace of a process, with its address.
pub(in crate::os) fn tcp_listeners(process: procfs::Process) -> Vec<(SocketAddr, String)> {
    let tables = ["net/tcp", "net/tcp6"].into_iter().filter_map(|name| process.open(name).ok());
    tables
        .flat_map(|table| leading_lines_in_state(BufReader::new(table), Some(TCP_LISTEN)))
        .filter_map(|line| parse_socket(&line))
        .collect()
}

/// Returns the internet sockets that conflict with this address, named as in the links of
/// `/proc/PID/fd`.
fn conflicting_inet_sockets(
    wanted: &str,
    protocols: &[&str],
    state: Option<&str>,
    in_time: &dyn Fn() -> Option<()>,
) -> Option<HashSet<String>> {
    let mut found = HashSet::new();
    let Ok(wanted) = Address::parse(wanted) else { return Some(found) };
    for table in protocols.iter().filter_map(|name| procfs::open(format!("net/{name}")).ok()) {
        for line in leading_lines_in_state(BufReader::new(table), state) {
            in_time()?;
            if let Some((address, link)) = parse_socket(&line)
                && conflict(address, wanted)
            {
                found.insert(link);
            }
        }
    }
    Some(found)
}

/// Returns the lines of a `/proc/net` table, without the header and up to the first line in another
/// state. The kernel lists listening sockets first, and a million connections may follow.
fn leading_lines_in_state(
    table: impl BufRead,
    state: Option<&str>,
) -> impl Iterator<Item = String> {
    let is_of = move |line: &String| {
        state.is_none_or(|state| line.split_ascii_whitespace().nth(3) == Some(state))
    };
    table.lines().map_while(Result::ok).skip(1).take_while(is_of)
}

/// Returns the local address of a socket, and its name in the links of `/proc/PID/fd`.
fn parse_socket(line: &str) -> Option<(SocketAddr, String)> {
    let fields: Vec<&str> = line.split_ascii_whitespace().collect();
    let (ip, port) = fields.get(1)?.split_once(':')?;
    Some((
        SocketAddr::new(parse_ip(ip)?, u16::from_str_radix(port, 16).ok()?),
        socket_link(fields.get(9)?)?,
    ))
}

/// Returns whether two sockets cannot both be bound.
pub(super) fn conflict(one: SocketAddr, other: SocketAddr) -> bool {
    one.port() == other.port()
        && (one.ip() == other.ip() || one.ip().is_unspecified() || other.ip().is_unspecified())
}

fn conflicting_unix_sockets(
    file: &Path,
    in_time: &dyn Fn() -> Option<()>,
) -> Option<HashSet<String>> {
    let link_if_bound = |line: &str| {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        let inode = fields.get(6)?;
        let (_, path) = line.split_once(&format!(" {inode} "))?;
        // Skip accepted connections, which show the path of their listening socket.
        let holds_address =
            fields.get(3) == Some(&UNIX_LISTENING) || fields.get(4) != Some(&STREAM);
        if Path::new(path) == file && holds_address { socket_link(inode) } else { None }
    };
    let mut found = HashSet::new();
    let Ok(table) = procfs::open("net/unix") else { return Some(found) };
    // A path may not be valid UTF-8.
    for line in BufReader::new(table).split(b'\n').map_while(Result::ok).skip(1) {
        in_time()?;
        if let Some(link) = link_if_bound(&String::from_utf8_lossy(&line)) {
            found.insert(link);
        }
    }
    Some(found)
}

fn socket_link(inode: &str) -> Option<String> {
    (inode != "0").then(|| format!("socket:[{inode}]"))
}

/// Parses an address as the kernel prints it: hexadecimal 32-bit words in native byte order.
fn parse_ip(text: &str) -> Option<IpAddr> {
    let word = |at: usize| Some(u32::from_str_radix(text.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    if text.len() == 8 {
        return Some(Ipv4Addr::from(word(0)?).into());
    }
    let words = [word(0)?, word(8)?, word(16)?, word(24)?];
    let bytes: [u8; 16] = words.as_flattened().try_into().ok()?;
    Some(Ipv6Addr::from(bytes).to_canonical())
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::{TcpListener, UdpSocket};
    use std::os::unix::net::UnixListener;

    use super::*;

    fn holders(address: &Address) -> Vec<i32> {
        super::find(address, Duration::MAX).0
    }

    #[test]
    fn holders_of_tcp_udp_and_unix_addresses_are_found() {
        let own = std::process::id() as i32;
        let all = TcpListener::bind("0.0.0.0:0").expect("a port");
        let port = all.local_addr().expect("its address").port();
        assert!(
            holders(&Address::Stream(format!("127.0.0.1:{port}"))).contains(&own),
            "it is one of all"
        );
        assert!(holders(&Address::Stream(format!("*:{port}"))).contains(&own));
        let six =
            TcpListener::bind("[::1]:0").map(|six| (six.local_addr().expect("its address"), six));
        // Some hosts have no IPv6.
        if let Ok((address, _six)) = six {
            assert!(holders(&Address::Stream(address.to_string())).contains(&own));
        }
        let udp = UdpSocket::bind("127.0.0.1:0").expect("a port");
        let address = udp.local_addr().expect("its address").to_string();
        assert!(holders(&Address::Datagram(address)).contains(&own));
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("a socket");
        let _unix = UnixListener::bind(&file).expect("a socket");
        assert!(holders(&Address::Unix(file)).contains(&own));
        assert_eq!(holders(&Address::Unix(dir.path().join("another"))), [] as [i32; 0]);
    }

    #[test]
    fn reading_stops_after_the_listening_sockets() {
        let line = |state: &str| format!("0: 0100007F:0050 00000000:0000 {state} 0 0 0 0 0 7\n");
        let listening = ["head\n", &line(TCP_LISTEN), &line(TCP_LISTEN), &line("01")].concat();
        let table = BufReader::new(listening.as_bytes().chain(Unreadable));
        assert_eq!(leading_lines_in_state(table, Some(TCP_LISTEN)).count(), 2);
    }

    struct Unreadable;

    impl Read for Unreadable {
        fn read(&mut self, _: &mut [u8]) -> std::io::Result<usize> {
            panic!("it is not needed")
        }
    }
}
