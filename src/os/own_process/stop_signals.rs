//! Delivers SIGTERM and SIGINT through a pipe, for a host program that opts in. This is woodward's only
//! signal handler.

use std::io;
use std::os::fd::IntoRawFd;
use std::sync::atomic::{AtomicI32, Ordering};

use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};
use tokio::net::unix::pipe;

/// The pipe that the handler writes to, or a negative value if there is none yet.
static SIGNAL_PIPE: AtomicI32 = AtomicI32::new(-1);

extern "C" fn handle(_: i32) {
    // A full pipe already signals a stop, so errors are ignored.
    // SAFETY: `write` is async-signal-safe, and `errno` is restored for the interrupted code.
    unsafe {
        let errno = libc::__errno_location();
        let before = *errno;
        libc::write(SIGNAL_PIPE.load(Ordering::Relaxed), [0u8].as_ptr().cast(), 1);
        *errno = before;
    }
}

/// Returns the pipe that receives one byte for each SIGTERM or SIGINT. Call it once, before
/// [`install_handlers`].
pub(crate) fn open_pipe() -> io::Result<pipe::Receiver> {
    let (sender, receiver) = pipe::pipe()?;
    SIGNAL_PIPE.store(sender.into_nonblocking_fd()?.into_raw_fd(), Ordering::Relaxed);
    Ok(receiver)
}

/// Installs the handler. The two signals then no longer terminate the program.
pub(crate) fn install_handlers() -> io::Result<()> {
    let action = SigAction::new(SigHandler::Handler(handle), SaFlags::SA_RESTART, SigSet::empty());
    for signal in [Signal::SIGTERM, Signal::SIGINT] {
        // SAFETY: the handler is async-signal-safe.
        unsafe { sigaction(signal, &action) }?;
    }
    Ok(())
}

/// Exits with the status of a program that SIGTERM has terminated. Exit handlers do not run, because that of
/// a driver library may wait for the very call that hangs.
pub(crate) fn exit_at_once() -> ! {
    // SAFETY: the call takes no pointers.
    unsafe { libc::_exit(128 + libc::SIGTERM) }
}
