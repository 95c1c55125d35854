//! Turns signals into bytes on a pipe, for a client that waits with `poll`.
//!
//! A signalfd would need the signals to be blocked in every thread, including threads that already
//! run.

use std::io::{self, PipeReader, PipeWriter, Read};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::sync::atomic::{AtomicI32, Ordering};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};

/// The descriptor to which the handler writes.
static WRITER: AtomicI32 = AtomicI32::new(-1);

extern "C" fn write_number(signal: libc::c_int) {
    let errno = Errno::last_raw();
    let number = signal as u8;
    // SAFETY: `write` may be called in a signal handler, and it reads one byte.
    unsafe { libc::write(WRITER.load(Ordering::Relaxed), (&raw const number).cast(), 1) };
    Errno::set_raw(errno);
}

/// Catches signals until it is dropped. Only one may exist at a time.
pub struct SignalPipe {
    reader: PipeReader,
    _writer: PipeWriter,
    previous: Vec<(Signal, SigAction)>,
}

impl SignalPipe {
    /// Starts catching these signals.
    pub fn new(signals: &[Signal]) -> io::Result<SignalPipe> {
        let (reader, writer) = io::pipe()?;
        fcntl(&writer, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        WRITER.store(writer.as_raw_fd(), Ordering::Relaxed);
        let mut pipe = SignalPipe { reader, _writer: writer, previous: Vec::new() };
        let action =
            SigAction::new(SigHandler::Handler(write_number), SaFlags::SA_RESTART, SigSet::empty());
        for &signal in signals {
            // SAFETY: the handler makes only a call that is safe in a signal handler.
            pipe.previous.push((signal, unsafe { sigaction(signal, &action) }?));
        }
        Ok(pipe)
    }

    /// Returns a descriptor that is readable when a signal has arrived.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.reader.as_fd()
    }

    /// Waits for the next signal and returns its number.
    pub fn receive(&self) -> io::Result<u8> {
        let mut number = [0];
        (&self.reader).read_exact(&mut number).map(|()| number[0])
    }
}

impl Drop for SignalPipe {
    fn drop(&mut self) {
        for (signal, action) in &self.previous {
            // SAFETY: this restores an action that was in effect before, so it cannot fail either.
            let _ = unsafe { sigaction(*signal, action) };
        }
        WRITER.store(-1, Ordering::Relaxed);
    }
}
