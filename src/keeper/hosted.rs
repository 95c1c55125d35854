//! The keeper of a *host program*, which embeds woodward as a library. The keeper is a separate
//! process, so that it can stop the services however the host program exits.
//!
//! When the channel closes or the host program exits:
//!
//! * By default the keeper sends SIGTERM to the services, sends SIGKILL after ten seconds, and
//!   exits.
//! * If the services are to outlive the program ([`Host::keeps`]), the keeper waits for the next
//!   program to connect. While it waits, SIGTERM makes it stop the services in the same way. It
//!   exits when no service is running.
//!
//! Before the keeper stops the services itself, it lets a [stand-in](host_with_stand_in) do so.
//!
//! Signals are not forwarded, because the host program handles its own.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use crate::keeper::{HOST_EVENT, Keeper};
use crate::{TRY_AGAIN, descendants, lock, sys};

/// The name of the socket in the state directory that the next host program connects to.
pub const DOOR: &str = "keeper.sock";

/// How long to wait for the previous program's keeper to stop its services and release the lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(25);

/// The polling interval for processes that should exit soon.
const FAST_POLL: Duration = Duration::from_millis(10);
/// The polling interval for processes that are slow to exit.
const SLOW_POLL: Duration = Duration::from_secs(1);

/// The configuration of a keeper that serves a host program.
pub struct Host<'a> {
    /// The state directory. It stays locked while the keeper runs.
    pub state: &'a Path,
    /// The keeper's end of the channel.
    pub channel: OwnedFd,
    /// Whether the services outlive the program, so that the next program can take them over.
    pub keeps: bool,
}

/// Serves the host program until no service is running. Call this while the process has only one
/// thread.
///
/// `ready` is called when the keeper accepts requests. `rest` is called at the end, while the state
/// directory is still locked.
///
/// If the keeper cannot start, the error is its exit code: [`TRY_AGAIN`] if another program has
/// locked the state directory, or else 1.
pub fn host(host: Host<'_>, ready: impl FnOnce(), rest: impl FnOnce()) -> Result<(), u8> {
    host_with_stand_in(host, Box::new(|| None), ready, rest)
}

/// Starts a client that stops the services in the host program's place, and returns the keeper's
/// end of its channel. It returns `None` if no such client is needed.
pub type StartStandIn = Box<dyn FnOnce() -> Option<OwnedFd> + Send>;

/// The state of the client that stops the services in the host program's place.
pub(crate) enum StandIn {
    Unavailable,
    Available(StartStandIn),
    Connected,
}

/// Like [`host`], but calls `stand_in` when the services must stop and the program is gone. The
/// keeper terminates the services that are left when that client disconnects.
pub fn host_with_stand_in(
    host: Host<'_>,
    stand_in: StartStandIn,
    ready: impl FnOnce(),
    rest: impl FnOnce(),
) -> Result<(), u8> {
    let lock = match wait_for_lock(host.state) {
        Ok(Some(lock)) => lock,
        Ok(None) => return Err(TRY_AGAIN),
        Err(_) => return Err(1),
    };

    let reconnect_socket = if host.keeps { listen(host.state).map(Some) } else { Ok(None) };
    match reconnect_socket.and_then(|socket| Keeper::new_hosted(host.channel, socket)) {
        Ok(mut keeper) => {
            keeper.stand_in = StandIn::Available(stand_in);
            // Move the lock above the starter's descriptor windows, so that a child that hangs in
            // exec does not keep it open.
            keeper.state_dir.hosted_lock = Some(lock.try_clone().unwrap_or(lock));
            keeper.watch_state_dir(host.state);

            ready();
            if keeper.run() == TRY_AGAIN {
                kill_descendants();
            }
            if host.keeps {
                // Remove the socket, because nothing listens on it any more.
                let _ = std::fs::remove_file(host.state.join(DOOR));
            }
            rest();
            Ok(())
        }
        Err(_) => Err(1),
    }
}

/// Kills and reaps the processes that the services left behind after the host program died.
fn kill_descendants() {
    let begin = sys::now();
    loop {
        // SAFETY: a null status pointer is allowed.
        unsafe { while libc::waitpid(-1, std::ptr::null_mut(), libc::WNOHANG) > 0 {} }
        if !descendants::any_left() {
            return;
        }
        descendants::kill_all(|| ());
        // A process that is blocked on a disk may take hours to die, so slow down.
        sys::sleep(if sys::now() < begin + SLOW_POLL.as_nanos() as u64 {
            FAST_POLL
        } else {
            SLOW_POLL
        });
    }
}

/// Locks the state directory, or returns `None` on timeout. Retries because the previous program's
/// services may still be stopping.
fn wait_for_lock(state: &Path) -> io::Result<Option<std::fs::File>> {
    let until = sys::now() + LOCK_TIMEOUT.as_nanos() as u64;
    loop {
        match lock::lock(state)? {
            Ok(lock) => return Ok(Some(lock)),
            Err(_) if sys::now() > until => return Ok(None),
            Err(_) => sys::sleep(FAST_POLL),
        }
    }
}

fn listen(state: &Path) -> io::Result<OwnedFd> {
    let _ = std::fs::remove_file(state.join(DOOR));
    let kind = libc::SOCK_SEQPACKET | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
    // SAFETY: the call takes no pointers.
    let socket = sys::owned(unsafe { libc::socket(libc::AF_UNIX, kind, 0) })?;
    let (address, length, _directory) = socket_address(state)?;
    // SAFETY: reads `address`.
    sys::check(unsafe { libc::bind(socket.as_raw_fd(), (&raw const address).cast(), length) })?;
    // SAFETY: the call takes no pointers.
    sys::check(unsafe { libc::listen(socket.as_raw_fd(), 4) })?;
    Ok(socket)
}

/// Connects to the keeper that an earlier host program left running in this state directory. Fails
/// if there is none.
pub fn knock(state: &Path) -> io::Result<OwnedFd> {
    // SAFETY: the call takes no pointers.
    let socket = sys::owned(unsafe {
        libc::socket(libc::AF_UNIX, libc::SOCK_SEQPACKET | libc::SOCK_CLOEXEC, 0)
    })?;
    let (address, length, _directory) = socket_address(state)?;
    // SAFETY: reads `address`.
    sys::check(unsafe { libc::connect(socket.as_raw_fd(), (&raw const address).cast(), length) })?;
    Ok(socket)
}

/// Returns the address of the [`DOOR`] socket, and the directory descriptor that the address refers
/// to. The address goes through `/proc/self/fd` because the real path may be too long for a socket
/// address.
fn socket_address(state: &Path) -> io::Result<(libc::sockaddr_un, libc::socklen_t, OwnedFd)> {
    let path = std::ffi::CString::new(state.as_os_str().as_bytes())?;
    let directory = sys::open(&path, libc::O_PATH | libc::O_DIRECTORY)?;
    let name = format!("/proc/self/fd/{}/{DOOR}", directory.as_raw_fd());
    // SAFETY: a zeroed `sockaddr_un` is valid.
    let mut address: libc::sockaddr_un = unsafe { std::mem::zeroed() };
    address.sun_family = libc::AF_UNIX as libc::sa_family_t;
    for (place, byte) in address.sun_path.iter_mut().zip(name.bytes()) {
        *place = byte as libc::c_char;
    }
    let length = size_of::<libc::sa_family_t>() + name.len() + 1;
    Ok((address, length as libc::socklen_t, directory))
}

/// Returns the PID of the process that created or connected the other end of a socket. Returns
/// `None` if that process is in a PID namespace that this process cannot see.
fn peer_pid(socket: &OwnedFd) -> Option<i32> {
    let mut peer = libc::ucred { pid: 0, uid: 0, gid: 0 };
    let mut length = size_of::<libc::ucred>() as libc::socklen_t;
    let place = (&raw mut peer).cast();
    // SAFETY: writes at most `length` bytes to `peer`.
    unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_PEERCRED,
            place,
            &mut length,
        )
    };
    (peer.pid > 0).then_some(peer.pid)
}

impl Keeper {
    /// Starts serving a host program. The program itself is watched as well as its channel, because
    /// a child that it forked keeps the channel open after the program has died.
    pub(crate) fn attach_host(&mut self, channel: OwnedFd) -> io::Result<()> {
        self.forget_host();
        let pid = peer_pid(&channel);
        self.attach_channel(channel)?;
        let Some(pid) = pid else { return Ok(()) };
        match sys::pidfd_open(pid) {
            Some(pidfd) => {
                self.epoll.add(pidfd.as_raw_fd(), libc::EPOLLIN, HOST_EVENT)?;
                self.host_pidfd = Some(pidfd);
            }
            None if io::Error::last_os_error().raw_os_error() == Some(libc::ESRCH) => {
                self.shut_channel()
            }
            None => {}
        }
        Ok(())
    }

    /// Ends the connection if the host program has exited.
    pub(crate) fn check_host(&mut self) {
        if let Some(pidfd) = &self.host_pidfd
            && sys::readable(pidfd.as_raw_fd(), Duration::ZERO)
        {
            self.forget_host();
            self.shut_channel();
        }
    }

    fn forget_host(&mut self) {
        if let Some(pidfd) = self.host_pidfd.take() {
            self.epoll.remove(pidfd.as_raw_fd());
        }
    }

    /// Makes the channel report end of file after the messages that the program has already sent.
    fn shut_channel(&self) {
        if let Some(channel) = &self.daemon.channel {
            // SAFETY: the call takes no pointers.
            unsafe { libc::shutdown(channel.fd.as_raw_fd(), libc::SHUT_RD) };
        }
    }

    /// Accepts a connection from the next host program. Only one program is served at a time, so
    /// this first checks whether the previous one has just disconnected.
    pub(crate) fn accept_host(&mut self, now: u64) {
        let Some(listener) = self.reconnect_socket.as_ref().map(AsRawFd::as_raw_fd) else { return };
        let flags = libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
        // The peer is not checked, because only the owner can access the directory.
        // SAFETY: null address pointers are allowed.
        let next =
            unsafe { libc::accept4(listener, std::ptr::null_mut(), std::ptr::null_mut(), flags) };
        let Ok(next) = sys::owned(next) else { return };
        self.check_host();
        self.receive(now, usize::MAX);
        if self.daemon.channel.is_none() {
            // If this fails, the program sees its channel close.
            let _ = self.attach_host(next);
        }
    }

    /// Stops accepting host programs. The next program then starts its own keeper, which waits for
    /// this one to exit.
    pub(crate) fn close_reconnect_socket(&mut self) {
        if let Some(listener) = self.reconnect_socket.take() {
            self.epoll.remove(listener.as_raw_fd());
        }
    }

    /// Stops the services of a program that is gone, through the stand-in if it has not had its
    /// turn.
    pub(crate) fn stop_without_host(&mut self, now: u64) {
        self.close_reconnect_socket();
        self.forget_host();

        if let StandIn::Available(start) =
            std::mem::replace(&mut self.stand_in, StandIn::Unavailable)
            && self.daemon.exit_code.is_none()
            && start().is_some_and(|channel| self.attach_channel(channel).is_ok())
        {
            self.stand_in = StandIn::Connected;
        } else {
            self.terminate_services(now);
        }
    }

    /// Handles the disconnect of the host program: stops the services, or waits for the next
    /// program.
    pub(crate) fn handle_host_disconnect(&mut self, now: u64) {
        if self.reconnect_socket.is_none()
            || self.daemon.exit_code.is_some()
            || self.table.alive_count() == 0
        {
            self.stop_without_host(now);
        } else {
            // Release the inherited stdio. Otherwise a reader of the program's output would never
            // see end of file.
            sys::redirect_stdio_to_null();
        }
    }
}
