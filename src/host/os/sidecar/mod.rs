//! The operating system support for `woodward ready`, which runs a *sidecar* process next to a
//! service under another service manager.
//!
//! ```text
//! systemd ──► woodward ready ──exec──► COMMAND    the main process: same PID, same limits, same parent
//!                   └─fork─fork─► sidecar: reads the command's pipes, writes to $NOTIFY_SOCKET
//! ```
//!
//! The sidecar is forked twice, so that it is not a child that the command could wait for by
//! mistake. It has its own session and blocks all signals, so signals to the service's process
//! group do not affect it. Of the service's descriptors it keeps only stdout and stderr.
#![allow(
    clippy::disallowed_methods,
    reason = "there is no keeper here: a probe command is a child of its asker"
)]

mod command;
mod forward;

use std::ffi::{CString, OsString};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::net::{SocketAddr, UnixDatagram, UnixListener};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, SigmaskHow, sigprocmask};
use nix::sys::socket::{ControlMessage, MsgFlags, UnixAddr, sendmsg};
use nix::sys::wait::waitpid;
use nix::unistd::{ForkResult, fork, pipe2, setsid};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::os::procfs;

pub use super::cgroups::cgroup::delegation::is_controller_blocked;
pub use super::cgroups::cgroup::delegation::{
    child_of, clear_v1, has_guests, kill_with, lend, lent,
};
pub use command::{CommandError, Running, asked, output, run, run_probe};
pub use forward::{Passing, State};

/// systemd's exit code for a command that could not be executed (`systemd.exec(5)`).
pub const CANNOT_EXECUTE: u8 = 203;
/// The environment variables that are withheld from the command, because `woodward ready` handles
/// them on its behalf.
pub const OURS: &[&str] = &["NOTIFY_SOCKET", "JOURNAL_STREAM"];
/// How long to wait for the answer to `BARRIER=1`.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of bytes that are forwarded at once, which is the capacity of a pipe.
const BUFFER_SIZE: usize = 64 << 10;

/// The process in which [`sidecar`] has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The original process.
    Main,
    /// The new sidecar process.
    Aside,
}

/// Forks the sidecar, which keeps only stdout, stderr and the descriptors in `keep`. Call this
/// while the process has only one thread.
pub fn sidecar(keep: &[RawFd]) -> io::Result<Side> {
    // SAFETY: there is only one thread, so the child's state is consistent.
    match unsafe { fork() }? {
        ForkResult::Parent { child } => {
            waitpid(child, None)?;
            Ok(Side::Main)
        }
        ForkResult::Child => {
            // SAFETY: there is still only one thread.
            if !matches!(unsafe { fork() }, Ok(ForkResult::Child)) {
                // SAFETY: `_exit` runs no handlers, so the parent's buffers are not flushed twice.
                unsafe { libc::_exit(0) };
            }
            let _ = sigprocmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::all()), None);
            let _ = setsid();
            close_all_except(keep);
            Ok(Side::Aside)
        }
    }
}

fn close_all_except(keep: &[RawFd]) {
    let open: Vec<RawFd> = procfs::OWN.descriptors().into_iter().flatten().collect();
    for fd in open.into_iter().filter(|fd| !keep.contains(fd) && !(1..=2).contains(fd)) {
        // SAFETY: these descriptors were passed for the service, and nothing in this process owns
        // them.
        unsafe { libc::close(fd) };
    }
    if let Ok(null) = File::options().read(true).write(true).open("/dev/null")
        && null.as_raw_fd() == 0
    {
        std::mem::forget(null);
    }
}

/// Replaces this process with a command that is searched for in `PATH`. The command gets this
/// process's original signal settings, and its environment except for the variables in `without`.
/// Returns only on failure.
pub fn execute(command: &[OsString], without: &[&str]) -> io::Error {
    let text = |text: &OsString| CString::new(text.as_bytes());
    let variables = std::env::vars_os().filter(|(name, _)| !without.iter().any(|of| name == of));
    let variables = variables
        .map(|(name, value)| CString::new([name.as_bytes(), b"=", value.as_bytes()].concat()));
    let prepared = command.iter().map(text).collect::<Result<Vec<_>, _>>();
    let prepared =
        prepared.and_then(|command| Ok((command, variables.collect::<Result<Vec<_>, _>>()?)));
    let (command, variables) = match prepared {
        Ok(prepared) => prepared,
        Err(error) => return error.into(),
    };
    let Some(program) = command.first() else { return io::ErrorKind::InvalidInput.into() };
    woodward_keeper::first::give_back();
    match nix::unistd::execvpe(program, &command, &variables) {
        Ok(never) => match never {},
        Err(error) => error.into(),
    }
}

/// Replaces the environment of this process, which must not have started a thread.
#[cfg(feature = "full")]
pub fn replace_environment(variables: std::collections::BTreeMap<OsString, OsString>) {
    // SAFETY: the process has only one thread, so nothing reads the environment meanwhile.
    unsafe { nix::libc::clearenv() };
    for (name, value) in variables {
        if let (Ok(name), Ok(value)) =
            (CString::new(name.into_vec()), CString::new(value.into_vec()))
        {
            // SAFETY: as above. Both strings end with NUL, and are copied.
            unsafe { nix::libc::setenv(name.as_ptr(), value.as_ptr(), 1) };
        }
    }
}

/// Creates a pipe with close-on-exec set on both ends.
pub fn pipe() -> io::Result<(OwnedFd, OwnedFd)> {
    Ok(pipe2(nix::fcntl::OFlag::O_CLOEXEC)?)
}

/// Reopens the write end of a pipe for reading and writing, so that a writer never gets SIGPIPE
/// after the reader has exited.
pub fn both_directions(writer: &OwnedFd) -> io::Result<OwnedFd> {
    let file = format!("/proc/self/fd/{}", writer.as_raw_fd());
    Ok(File::options().read(true).write(true).open(file)?.into())
}

/// Duplicates `of` to the number `fd`, for the next program that is executed to inherit.
pub fn put(of: &OwnedFd, fd: RawFd) -> io::Result<()> {
    // SAFETY: any descriptor at this number was passed for the service, or is not used again before
    // the exec.
    let done = unsafe {
        if of.as_raw_fd() == fd {
            libc::fcntl(fd, libc::F_SETFD, 0)
        } else {
            libc::dup2(of.as_raw_fd(), fd)
        }
    };
    if done < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Returns whether stdout and stderr refer to the same file.
pub fn one_output() -> bool {
    let of = |fd: RawFd| nix::sys::stat::fstat(borrowed(fd)).map(|stat| (stat.st_dev, stat.st_ino));
    matches!((of(1), of(2)), (Ok(out), Ok(error)) if out == error)
}

fn borrowed(fd: RawFd) -> std::os::fd::BorrowedFd<'static> {
    // SAFETY: this is used only for stdout and stderr, which are never closed.
    unsafe { std::os::fd::BorrowedFd::borrow_raw(fd) }
}

/// A process, referenced by a pidfd.
#[derive(Debug)]
pub struct Process {
    pid: i32,
    pidfd: OwnedFd,
}

impl Process {
    /// Opens the current process.
    pub fn own() -> io::Result<Process> {
        Process::open(std::process::id().cast_signed())
    }

    /// Opens a process by PID. Fails with `ESRCH` if it does not exist.
    pub fn open(pid: i32) -> io::Result<Process> {
        Ok(Process { pid, pidfd: super::process::process_tree::pidfd(pid)? })
    }

    /// Returns the PID.
    pub fn pid(&self) -> i32 {
        self.pid
    }

    /// Returns the pidfd's descriptor number.
    pub fn descriptor(&self) -> RawFd {
        self.pidfd.as_raw_fd()
    }

    /// Returns the time since the process started.
    pub fn age(&self) -> Option<Duration> {
        let ticks = super::clock::started(self.pid);
        let second = nix::unistd::sysconf(nix::unistd::SysconfVar::CLK_TCK).ok()??;
        let born = Duration::from_millis(ticks.checked_mul(1000)? / u64::try_from(second).ok()?);
        let now = nix::time::clock_gettime(nix::time::ClockId::CLOCK_BOOTTIME).ok()?;
        (ticks > 0).then(|| Duration::from(now).saturating_sub(born))
    }

    /// Sends a signal, which may be a real-time signal.
    #[cfg(feature = "full")]
    pub fn signal(&self, signal: i32) -> io::Result<()> {
        let none = std::ptr::null::<libc::siginfo_t>();
        // SAFETY: the pidfd is open, and a null `siginfo_t` pointer is allowed.
        let sent = unsafe {
            libc::syscall(libc::SYS_pidfd_send_signal, self.descriptor(), signal, none, 0)
        };
        if sent < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }

    /// Returns whether the process has exited.
    #[cfg(feature = "full")]
    pub fn has_ended(&self) -> bool {
        poll(&mut [PollFd::new(self.pidfd.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO) == Ok(1)
    }

    /// Resolves when the process has exited.
    pub async fn ended(&self) {
        // SAFETY: the descriptor stays open and unchanged while `self` is borrowed.
        let watched =
            unsafe { AsyncFd::register_with_interest(self.pidfd.as_fd(), Interest::READABLE) };
        match watched {
            Ok(watched) => {
                let _ = watched.readable().await;
            }
            Err(_) => std::future::pending().await,
        }
    }
}

/// The service manager that listens on `$NOTIFY_SOCKET`, usually systemd.
#[derive(Debug)]
pub struct Manager {
    socket: UnixDatagram,
    address: OsString,
}

impl Manager {
    /// Returns the service manager, or `None` if `NOTIFY_SOCKET` is not set.
    pub fn find() -> Option<Manager> {
        let address = std::env::var_os("NOTIFY_SOCKET").filter(|address| !address.is_empty())?;
        Some(Manager { socket: UnixDatagram::unbound().ok()?, address })
    }

    /// Returns the socket's descriptor number.
    pub fn descriptor(&self) -> RawFd {
        self.socket.as_raw_fd()
    }

    /// Sends an sd_notify message. Blocks while the manager's queue is full.
    pub fn tell(&self, text: &str) -> io::Result<()> {
        let address = match self.address.as_bytes() {
            [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
            path => SocketAddr::from_pathname(OsString::from_vec(path.to_vec()))?,
        };
        self.socket.send_to_addr(text.as_bytes(), &address).map(drop)
    }

    /// Sends `BARRIER=1` and waits a few seconds at most until the manager has processed all
    /// earlier messages. After that, the sender may exit.
    pub fn understood(&self) -> io::Result<()> {
        let (reader, writer) = pipe()?;
        let address = match self.address.as_bytes() {
            [b'@', name @ ..] => UnixAddr::new_abstract(name)?,
            path => UnixAddr::new(path)?,
        };
        let text = [io::IoSlice::new(b"BARRIER=1")];
        let descriptors = [writer.as_raw_fd()];
        let with = [ControlMessage::ScmRights(&descriptors)];
        sendmsg(self.socket.as_raw_fd(), &text, &with, MsgFlags::empty(), Some(&address))?;
        drop(writer);
        let time = PollTimeout::try_from(BARRIER_TIMEOUT).unwrap_or(PollTimeout::MAX);
        poll(&mut [PollFd::new(reader.as_fd(), PollFlags::POLLHUP)], time)?;
        Ok(())
    }
}

/// Returns the abstract socket address of the sidecar for this invocation of the unit.
fn sidecar_address() -> Option<SocketAddr> {
    let start = std::env::var("INVOCATION_ID").ok()?;
    SocketAddr::from_abstract_name(format!("woodward-ready/{start}")).ok()
}

/// Binds the socket on which the sidecar accepts [`drained`] requests. Call this before forking the
/// sidecar, so that no request is missed while it starts.
pub fn meet() -> Option<UnixListener> {
    let listener = UnixListener::bind_addr(&sidecar_address()?).ok()?;
    listener.set_nonblocking(true).ok()?;
    Some(listener)
}

/// Waits until this invocation's sidecar has forwarded all pending output, for at most `timeout`.
/// Returns immediately if there is no sidecar.
pub fn drained(timeout: Duration) {
    let Some(mut stream) =
        sidecar_address().and_then(|at| std::os::unix::net::UnixStream::connect_addr(&at).ok())
    else {
        return;
    };
    let _ = stream.set_read_timeout(Some(timeout));
    let _ = stream.read(&mut [0]);
}

/// Returns the systemd service that this process belongs to, according to its cgroup.
pub fn own_unit() -> Option<String> {
    let group = procfs::OWN.cgroups().unified()?;
    group.rsplit('/').find(|name| name.ends_with(".service")).map(str::to_owned)
}
