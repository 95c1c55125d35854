//! Delivers SIGTERM and SIGINT through a pipe, for a host program that opts in. This is woodward's only
//! signal handler.

use std::io;
use std::os::fd::{FromRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicI32, Ordering};

use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};
use tokio::net::unix::pipe;

/// The pipe that the handler writes to, or a negative value if there is none yet.
static SIGNAL_PIPE: AtomicI32 = AtomicI32::new(-1);

extern "C" fn handle(_: i32) {
    // A full pipe already signals a stop, so errors are ignored. SAFETY: `write` is async-signal-safe, and
    // `errno` is restored for the interrupted code.
    unsafe {
        let errno = libc::__errno_location();
        let before = *errno;
        libc::write(SIGNAL_PIPE.load(Ordering::Relaxed), [0u8].as_ptr().cast(), 1);
        *errno = before;
    }
}

/// Installs the handler and returns a pipe that receives one byte for each SIGTERM or SIGINT. These signals
/// then no longer terminate the program. Only the most recent caller receives them.
pub(crate) fn subscribe() -> io::Result<pipe::Receiver> {
    let (sender, receiver) = pipe::pipe()?;
    let action = SigAction::new(SigHandler::Handler(handle), SaFlags::SA_RESTART, SigSet::empty());
    let before = SIGNAL_PIPE.swap(into_raw(sender)?, Ordering::Relaxed);
    for signal in [Signal::SIGTERM, Signal::SIGINT] {
        // SAFETY: the handler is async-signal-safe.
        unsafe { sigaction(signal, &action) }?;
    }
    if before >= 0 {
        // SAFETY: nothing else owns the descriptor. A concurrent handler finds it closed, or writes to the
        // new pipe.
        drop(unsafe { OwnedFd::from_raw_fd(before) });
    }
    Ok(receiver)
}

fn into_raw(sender: pipe::Sender) -> io::Result<RawFd> {
    use std::os::fd::IntoRawFd;
    Ok(sender.into_nonblocking_fd()?.into_raw_fd())
}
