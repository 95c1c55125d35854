//! Listening sockets for socket activation. The daemon opens them and the keeper holds them, so
//! they outlive both the services and the daemon.
//!
//! ```text
//! open ─Put─► keeper        next daemon: snapshot ─HeldDescriptors─► the same socket
//!   └─ the daemon's copy is passed to the service at every start
//! ```
//!
//! A socket is identified by its [key](Listen::key), which is its address. So it stays open when a
//! service is moved or the tree is applied again. Clients that connect while the service is down
//! wait in the backlog.
//!
//! Other descriptors that must outlive the daemon are [stored](Os::keep) in the same way, under
//! names that start with [`INTERNAL_PREFIX`].
//!
//! A service's child processes may inherit its sockets. A spared process (`stop.kill = "process"`)
//! then keeps the address in use, even after the socket was closed here or the keeper has died. In
//! that case the next start takes the socket from that process.

use std::collections::HashMap;
use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use nix::sys::socket::{Backlog, SockType, UnixAddr, getsockname, getsockopt, listen, sockopt};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use woodward_keeper::wire::Order;
use woodward_model::plan::{Address, ChildPath, Identity, Listen, Plan};
use woodward_model::safe_path;
use woodward_model::util::input::{self, hang};
use woodward_model::util::sync::Locked;
use woodward_model::util::task::boxed;

use super::{address_holders, socket_file};
use crate::os::cgroups::cgroup::{self, Group};
use crate::os::keeper::client::Client;
use crate::os::keeper::socket::Descriptor;
use crate::os::process::process_tree::{self, MARK};
use crate::os::process::{prepare, program};
use crate::os::{Os, Program, SpawnError, procfs};

/// The name prefix of descriptors that are not a service's listening socket.
const INTERNAL_PREFIX: char = '@';
/// Creating and removing a socket file share this purpose, so that they never overlap.
const SOCKET_FILE: &str = "socket file";

/// The open sockets and other stored descriptors, by name.
#[derive(Clone, Debug, Default)]
pub(in crate::os) struct HeldSockets {
    open: Arc<Mutex<ByName>>,
}

type ByName = HashMap<Box<str>, Arc<OwnedFd>>;

impl HeldSockets {
    /// Creates the set from the descriptors in the keeper's snapshot.
    pub fn from_snapshot(found: Vec<(String, OwnedFd)>) -> HeldSockets {
        let open = found.into_iter().map(|(name, fd)| (name.into(), Arc::new(fd))).collect();
        HeldSockets { open: Arc::new(Mutex::new(open)) }
    }

    fn lock(&self) -> MutexGuard<'_, ByName> {
        self.open.locked()
    }
}

impl Os {
    /// Creates the program's directories and returns its sockets in the given order, opening those
    /// that are not open yet. A file system that hangs delays only the returned future.
    pub async fn open_sockets_of(
        self,
        program: Arc<Program>,
        sockets: Vec<Listen>,
    ) -> Result<Vec<Arc<OwnedFd>>, SpawnError> {
        prepare::make_directories(&program).await?;
        let mut open = Vec::new();
        for socket in &sockets {
            open.push(match &socket.address {
                Address::Unix(file) if !hang::is_safe(file) => {
                    let client = self.client.clone();
                    let path = program.path.clone();
                    let socket = socket.clone();
                    hang::in_background(SOCKET_FILE, &[file], move || {
                        client.open_socket(&path, &socket)
                    })
                    .await?
                }
                _ => self.client.open_socket(&program.path, socket)?,
            });
        }
        Ok(open)
    }

    /// Returns those of the given sockets that are open.
    pub fn sockets_if_open(&self, sockets: &[Listen]) -> Vec<Arc<OwnedFd>> {
        let open = self.client.held_sockets.lock();
        sockets.iter().filter_map(|socket| open.get(&*socket.key()).cloned()).collect()
    }

    /// Recovers missing sockets from the main process of a generation that was found running. If
    /// its keeper was killed, that process has the only remaining copies.
    pub fn recover_sockets(&self, path: &str, generation: u64, sockets: &[Listen]) {
        self.client.recover_sockets(path, generation, sockets);
    }

    /// Gives the sockets that 0.10 has stored under a relative path the names that they have in
    /// `plans`. They would otherwise be closed as unused, and their files removed.
    pub fn rename_relative_sockets(&self, plans: &[Plan]) {
        let workers = || plans.iter().flat_map(|plan| &plan.workers);

        for name in self.open_sockets() {
            let Some(file) = name.strip_prefix(Listen::UNIX).map(Path::new) else { continue };
            let is_planned = || workers().flat_map(|it| &it.listen).any(|it| *it.key() == *name);
            if file.is_absolute() || is_planned() {
                continue;
            }

            let mut candidates =
                workers().filter_map(|it| Some(it.tree_directory.as_ref()?.join(file)));
            let socket = self.client.held_sockets.lock().get(&name).cloned();
            if let Some(socket) = socket
                && let Some(path) = candidates.find(|path| input::is_same_file(path, file))
            {
                self.client.hold_socket(&format!("{}{}", Listen::UNIX, path.display()), socket);
                self.client.release_socket(&name);
            }
        }
    }

    /// Returns the names of all open listening sockets.
    pub fn open_sockets(&self) -> Vec<Box<str>> {
        self.client
            .held_sockets
            .lock()
            .keys()
            .filter(|name| !name.starts_with(INTERNAL_PREFIX))
            .cloned()
            .collect()
    }

    /// Stores a descriptor in the keeper for the next daemon, replacing any with the same name.
    pub fn keep(&self, name: &str, fd: Arc<OwnedFd>) {
        self.client.hold_socket(&format!("{INTERNAL_PREFIX}{name}"), fd);
    }

    /// Returns a descriptor that this daemon or an earlier one stored with [`Os::keep`].
    pub fn kept(&self, name: &str) -> Option<Arc<OwnedFd>> {
        self.client.held_sockets.lock().get(&*format!("{INTERNAL_PREFIX}{name}")).cloned()
    }

    /// Closes a stored descriptor, here and in the keeper.
    pub fn drop_kept(&self, name: &str) {
        self.client.release_socket(&format!("{INTERNAL_PREFIX}{name}"));
    }

    /// Closes a socket here and in the keeper, and removes the file of a unix socket. New
    /// connections are refused, unless a running service still has its own copy.
    pub fn close_socket(&self, name: &str) {
        self.client.close_socket(name);
    }
}

/// Resolves when a connection or a datagram arrives on one of these sockets.
pub async fn called(sockets: &[Arc<OwnedFd>]) -> io::Result<()> {
    let mut watched = Vec::new();
    for socket in sockets {
        // SAFETY: the `Arc` keeps its descriptor open and unchanged.
        watched
            .push(unsafe { AsyncFd::register_with_interest(socket.clone(), Interest::READABLE) }?);
    }
    std::future::poll_fn(|context| {
        for socket in &watched {
            if let std::task::Poll::Ready(ready) = socket.poll_read_ready(context) {
                return std::task::Poll::Ready(ready.map(drop));
            }
        }
        std::task::Poll::Pending
    })
    .await
}

/// Returns whether a connection or a datagram is waiting on one of these sockets.
pub fn is_called(sockets: &[Arc<OwnedFd>]) -> bool {
    use nix::poll::{PollFd, PollFlags, poll};
    use std::os::fd::AsFd;
    let mut all: Vec<PollFd> =
        sockets.iter().map(|s| PollFd::new(s.as_fd(), PollFlags::POLLIN)).collect();
    poll(&mut all, 0u8).is_ok_and(|n| n > 0)
}

/// Returns whether the file of a unix socket has been deleted, which makes the socket unreachable.
fn is_removed(socket: &Listen) -> bool {
    matches!(&socket.address, Address::Unix(file) if fs::symlink_metadata(file).is_err())
}

impl Client {
    fn open_socket(&self, path: &str, wanted: &Listen) -> Result<Arc<OwnedFd>, SpawnError> {
        let name = wanted.key();
        let step = |source| SpawnError::Step { step: format!("socket {}", name), source };

        // The file system calls below may hang, so they hold neither the lock nor the socket, which
        // a stop has to close.
        let held = || self.held_sockets.lock().get(&*name).cloned();
        let is_held = held().is_some();
        if is_held && !is_removed(wanted) {
            set_access(wanted).map_err(step)?;
            if let Some(socket) = held() {
                set_backlog(&socket, wanted).map_err(step)?;
                return Ok(socket);
            }
        }

        let socket = match create_socket(wanted) {
            Err(taken) if taken.raw_os_error() == Some(libc::EADDRINUSE) => {
                let spared = self.spared_processes(path);
                let mut inherited = spared.iter().copied().flat_map(copy_sockets_from);
                let socket = inherited.find(|socket| listens_on(socket, &wanted.address));
                let socket = socket.ok_or_else(|| {
                    step(explain_address_in_use(
                        &wanted.address,
                        taken,
                        &spared,
                        address_holders::CPU_TIME_LIMIT,
                    ))
                })?;
                set_access(wanted).and_then(|()| set_backlog(&socket, wanted)).map_err(step)?;
                socket
            }
            made => made.map_err(step)?,
        };

        let socket = Arc::new(socket);
        self.hold_socket(&name, socket.clone());
        Ok(socket)
    }

    /// Stores a descriptor here and in the keeper.
    fn hold_socket(&self, name: &str, socket: Arc<OwnedFd>) {
        let order = Order::Put { name: name.as_bytes() };
        self.send_request(&mut self.lock(), &order, vec![Descriptor::Shared(socket.clone())]);
        self.held_sockets.lock().insert(name.into(), socket);
    }

    /// Returns the spared processes of this service and of the other instances of its template.
    fn spared_processes(&self, path: &str) -> Vec<i32> {
        let template = ChildPath::new(path).planned();
        let Some(cgroups) = &self.cgroups else {
            return woodward_keeper::process_tree(
                &[],
                &[format!("{MARK}={template}#").into_bytes()],
            );
        };
        let is_of_service = |group: &&Group| {
            let place = cgroups.relative_path(group.directory()).unwrap_or_default();
            let service = place.rsplit_once('/').map_or("", |(service, _)| service);
            ChildPath::new(service).planned() == template
        };
        // Ignore the lease here. It is checked when the service starts.
        let spared = cgroup::spared_groups(&cgroups.all(), |_| true);
        spared.iter().filter(is_of_service).flat_map(Group::all_processes).collect()
    }

    /// Closes a descriptor here and in the keeper. Returns the socket file that is left to remove,
    /// if any.
    fn release_socket(&self, name: &str) -> Option<PathBuf> {
        self.held_sockets.lock().remove(name)?;
        self.send_request(&mut self.lock(), &Order::Drop { name: name.as_bytes() }, Vec::new());
        name.strip_prefix(Listen::UNIX).map(PathBuf::from)
    }

    fn close_socket(&self, name: &str) {
        let Some(file) = self.release_socket(name) else { return };
        let held = self.held_sockets.clone();
        let name = name.to_owned();
        let its_file = file.clone();
        let remove = move || {
            // The socket may have been opened again while this call waited for its turn.
            if !held.lock().contains_key(&*name) {
                let _ = socket_file::remove(&its_file);
            }
        };
        if hang::is_safe(&file) {
            return remove();
        }
        let removal = async move { hang::in_background(SOCKET_FILE, &[&file], remove).await };
        if let Err(unfinished) = hang::try_now(removal) {
            self.runtime.spawn(boxed(unfinished));
        }
    }

    fn recover_sockets(&self, path: &str, generation: u64, sockets: &[Listen]) {
        let lost: Vec<&Listen> = {
            let open = self.held_sockets.lock();
            sockets.iter().filter(|wanted| !open.contains_key(&*wanted.key())).collect()
        };
        let process = self.found_generation(path, generation);
        let Some(pid) = process.map(|found| found.pid) else { return };
        if pid <= 0 || lost.is_empty() {
            return;
        }
        for socket in copy_sockets_from(pid) {
            let Some(wanted) = lost.iter().find(|wanted| listens_on(&socket, &wanted.address))
            else {
                continue;
            };
            let name = wanted.key();
            let socket = Arc::new(socket);
            self.send_request(
                &mut self.lock(),
                &Order::Put { name: name.as_bytes() },
                vec![Descriptor::Shared(socket.clone())],
            );
            self.held_sockets.lock().insert(name.into(), socket);
        }
    }

    /// Closes all sockets at shutdown, and removes their files.
    pub fn close_sockets(&self) {
        let names: Vec<Box<str>> = self.held_sockets.lock().keys().cloned().collect();
        for file in names.iter().filter_map(|name| self.release_socket(name)) {
            // The daemon is about to exit, so a background call might not finish.
            let _ = hang::within(&file, hang::CHECK_TIMEOUT, socket_file::remove);
        }
    }
}

/// Extends an address-in-use error with the processes that hold the address, as far as they are
/// found within `limit`.
///
/// Only an operator stops spared processes, so the message suggests a `kill` command for them. It
/// does so only after a complete search, because killing some of them would not free the address.
fn explain_address_in_use(
    address: &Address,
    taken: io::Error,
    spared: &[i32],
    limit: Duration,
) -> io::Error {
    let (holders, is_complete) = address_holders::find(address, limit);
    let to_kill: Vec<String> = holders
        .iter()
        .filter(|pid| is_complete && spared.contains(pid))
        .map(ToString::to_string)
        .collect();
    let remedy = match to_kill.as_slice() {
        [] => String::new(),
        pids => {
            format!(
                ", left running by an earlier stop; run `kill {}` to free the address",
                pids.join(" ")
            )
        }
    };
    match process_tree::describe(holders) {
        Some(description) => {
            io::Error::new(taken.kind(), format!("Address already in use by {description}{remedy}"))
        }
        None => taken,
    }
}

/// Duplicates the sockets of another process, as far as permissions allow.
fn copy_sockets_from(pid: i32) -> Vec<OwnedFd> {
    // SAFETY: the call takes no pointers, and the descriptor is new.
    let process = unsafe {
        let fd = libc::syscall(libc::SYS_pidfd_open, pid, 0);
        if fd < 0 {
            return Vec::new();
        }
        OwnedFd::from_raw_fd(fd as i32)
    };
    let files = procfs::of(pid).open_files().into_iter().flatten();
    let numbers = files
        .filter(|(_, file)| file.as_os_str().as_encoded_bytes().starts_with(b"socket:"))
        .map(|(number, _)| number);
    let copy = |number: i32| {
        // SAFETY: the call takes no pointers, and the descriptor is new.
        unsafe {
            let fd = libc::syscall(libc::SYS_pidfd_getfd, process.as_raw_fd(), number, 0);
            (fd >= 0).then(|| OwnedFd::from_raw_fd(fd as i32))
        }
    };
    numbers.filter_map(copy).collect()
}

/// Returns whether this is the socket that listens on `address`, as opposed to a connection
/// accepted from it.
fn listens_on(socket: &OwnedFd, address: &Address) -> bool {
    let fd = socket.as_raw_fd();
    let kind = getsockopt(socket, sockopt::SockType);
    let accepts = getsockopt(socket, sockopt::AcceptConn).unwrap_or(false);
    match address {
        Address::Unix(file) => {
            accepts
                && getsockname::<UnixAddr>(fd)
                    .is_ok_and(|bound| bound.path() == Some(file.as_path()))
        }
        Address::Stream(text) | Address::Datagram(text) => {
            let stream = matches!(address, Address::Stream(_));
            let is_right_kind = if stream { accepts } else { kind == Ok(SockType::Datagram) };
            // `UdpSocket` is used only to read the local address, which works for any socket type.
            let bound = socket.try_clone().and_then(|copy| UdpSocket::from(copy).local_addr()).ok();
            let wanted = Address::parse(text).ok();
            is_right_kind
                && bound.is_some()
                && (bound == wanted || bound == wanted.and_then(ipv4_wildcard))
        }
    }
}

fn create_socket(wanted: &Listen) -> io::Result<OwnedFd> {
    match &wanted.address {
        Address::Stream(text) => {
            let socket = OwnedFd::from(bind_with_fallback(parse(text)?, TcpListener::bind)?);
            // Call `listen` again to set the configured backlog.
            listen(&socket, backlog(wanted)?)?;
            Ok(socket)
        }
        Address::Datagram(text) => Ok(bind_with_fallback(parse(text)?, UdpSocket::bind)?.into()),
        Address::Unix(file) => {
            let socket = socket_file::bind(file, wanted.mode)?;
            set_access(wanted)?;
            listen(&socket, backlog(wanted)?)?;
            Ok(socket)
        }
    }
}

fn parse(text: &str) -> io::Result<SocketAddr> {
    Address::parse(text).map_err(io::Error::other)
}

fn backlog(wanted: &Listen) -> io::Result<Backlog> {
    Ok(Backlog::new(wanted.backlog)?)
}

/// Binds an internet socket. On a host without IPv6, the IPv6 wildcard address falls back to the
/// IPv4 one.
fn bind_with_fallback<S>(
    address: SocketAddr,
    bind: impl Fn(SocketAddr) -> io::Result<S>,
) -> io::Result<S> {
    match bind(address) {
        Err(e) if matches!(e.raw_os_error(), Some(libc::EAFNOSUPPORT | libc::EADDRNOTAVAIL)) => {
            ipv4_wildcard(address).map_or(Err(e), bind)
        }
        other => other,
    }
}

/// Returns the IPv4 wildcard address if `address` is the IPv6 wildcard.
fn ipv4_wildcard(address: SocketAddr) -> Option<SocketAddr> {
    let all = address.is_ipv6() && address.ip().is_unspecified();
    all.then(|| SocketAddr::from((Ipv4Addr::UNSPECIFIED, address.port())))
}

/// Sets the mode and owner of a unix socket's file to the current plan's.
fn set_access(wanted: &Listen) -> io::Result<()> {
    let Address::Unix(file) = &wanted.address else { return Ok(()) };
    let identity =
        Identity { user: wanted.user.clone(), group: wanted.group.clone(), ..Identity::default() };
    let ids = program::resolve_ids(&identity).map_err(io::Error::other)?;
    let (uid, gid) = ids.map(|ids| (ids.uid, ids.gid)).unzip();
    safe_path::locate(file)?.set_socket_access(uid, gid, wanted.mode)
}

/// Sets the backlog of a TCP socket to the current plan's.
fn set_backlog(socket: &OwnedFd, wanted: &Listen) -> io::Result<()> {
    match wanted.address {
        Address::Stream(_) => Ok(listen(socket, backlog(wanted)?)?),
        Address::Unix(_) | Address::Datagram(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::{UnixDatagram, UnixListener, UnixStream};
    use std::path::Path;

    #[test]
    fn an_address_in_use_error_names_the_process() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = Address::Stream(listener.local_addr().expect("its address").to_string());
        let own = std::process::id() as i32;
        let taken = || io::Error::from_raw_os_error(libc::EADDRINUSE);
        let text = |alone: &[i32]| {
            explain_address_in_use(&address, taken(), alone, Duration::MAX).to_string()
        };
        let found = text(&[]);
        assert!(
            found.contains("Address already in use by ") && found.contains(&own.to_string()),
            "{found}"
        );
        assert!(!found.contains("kill"), "{found}");
        assert!(
            text(&[own]).ends_with(&format!("run `kill {own}` to free the address")),
            "{}",
            text(&[own])
        );
        let unfinished = explain_address_in_use(&address, taken(), &[own], Duration::ZERO);
        assert_eq!(unfinished.to_string(), taken().to_string());
    }

    #[test]
    fn a_unix_socket_in_use_is_kept_and_a_stale_one_is_replaced() {
        let bed = tempfile::tempdir().expect("a directory");
        let [busy, datagram, dead] = ["busy", "datagram", "dead"].map(|name| bed.path().join(name));
        let taken = |file: &Path| {
            socket_file::bind(file, 0o600).err().and_then(|error| error.raw_os_error())
        };

        let listener = UnixListener::bind(&busy).expect("a socket");
        listen(&listener, Backlog::new(0).expect("a number")).expect("fewer may wait");
        let _waits = UnixStream::connect(&busy).expect("the only one who may");
        assert_eq!(taken(&busy), Some(libc::EADDRINUSE));

        let _datagram = UnixDatagram::bind(&datagram).expect("a socket");
        assert_eq!(taken(&datagram), Some(libc::EADDRINUSE));

        drop(UnixListener::bind(&dead).expect("a socket"));
        crate::os::testing::wait_for_pending_execs();
        assert_eq!(taken(&dead), None);
    }
}
