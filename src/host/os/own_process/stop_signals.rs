//! Delivers SIGTERM, SIGINT and SIGHUP through a pipe, for a host program that opts in. This is
//! woodward's only signal handler.
//!
//! The handler shares the signals with the program. It calls the handler that it has replaced, and
//! a later one, such as tokio's, may call it in turn. signal-hook-registry does the same, but does
//! not reveal whether the program handles a signal too, which decides what SIGHUP means and what a
//! forked process does.

use std::ffi::c_void;
use std::io;
use std::os::fd::IntoRawFd;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI32, Ordering};

use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;

type Handler = extern "C" fn(i32, *mut libc::siginfo_t, *mut c_void);

/// The pipe that the handler writes to, or a negative value if there is none yet.
static SIGNAL_PIPE: AtomicI32 = AtomicI32::new(-1);
/// The process that reads the pipe. A forked process inherits the handler and the pipe, but not the
/// reader.
static READER: AtomicI32 = AtomicI32::new(0);

/// Each signal, with the action that the handler has replaced.
static SIGNALS: [(Signal, OnceLock<libc::sigaction>); 3] = [
    (Signal::SIGTERM, OnceLock::new()),
    (Signal::SIGINT, OnceLock::new()),
    (Signal::SIGHUP, OnceLock::new()),
];

/// A signal that has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopSignal {
    /// SIGTERM or SIGINT, which only woodward handles.
    Exclusive,
    /// SIGTERM or SIGINT, for which the program has a handler too.
    Shared,
    /// SIGHUP, which would have terminated the program.
    Hangup,
}

/// The reading end of the pipe.
pub struct StopSignals(pipe::Receiver);

impl StopSignals {
    pub async fn next(&mut self) -> Option<StopSignal> {
        let byte = self.0.read_u8().await.ok()?;
        [StopSignal::Exclusive, StopSignal::Shared, StopSignal::Hangup]
            .into_iter()
            .find(|it| *it as u8 == byte)
    }
}

fn current_action(signal: i32) -> libc::sigaction {
    // SAFETY: a zeroed `sigaction` is valid, and the call only writes to it.
    unsafe {
        let mut action = std::mem::zeroed();
        libc::sigaction(signal, std::ptr::null(), &mut action);
        action
    }
}

fn is_function(action: &libc::sigaction) -> bool {
    !matches!(action.sa_sigaction, libc::SIG_DFL | libc::SIG_IGN)
}

extern "C" fn handle(signal: i32, info: *mut libc::siginfo_t, context: *mut c_void) {
    let replaced = SIGNALS.iter().find(|(known, _)| *known as i32 == signal);
    let Some(replaced) = replaced.and_then(|(_, action)| action.get()) else { return };

    // SAFETY: the calls are async-signal-safe, the replaced handler has the type that its flags
    // name, and `errno` is restored for the interrupted code.
    unsafe {
        let errno = *libc::__errno_location();
        let is_outermost = current_action(signal).sa_sigaction == handle as Handler as usize;
        deliver(signal, replaced, is_function(replaced) || !is_outermost);

        if is_function(replaced) && replaced.sa_flags & libc::SA_SIGINFO != 0 {
            std::mem::transmute::<usize, Handler>(replaced.sa_sigaction)(signal, info, context);
        } else if is_function(replaced) {
            std::mem::transmute::<usize, extern "C" fn(i32)>(replaced.sa_sigaction)(signal);
        }
        *libc::__errno_location() = errno;
    }
}

/// Does woodward's part for a signal. `is_shared` is whether the program has a handler for it too.
fn deliver(signal: i32, replaced: &libc::sigaction, is_shared: bool) {
    if nix::unistd::getpid().as_raw() != READER.load(Ordering::Relaxed) {
        if !is_shared && replaced.sa_sigaction == libc::SIG_DFL {
            // A forked process is terminated when the handler returns, as it would be without
            // woodward.
            // SAFETY: the calls are async-signal-safe and take no pointers.
            unsafe {
                libc::signal(signal, libc::SIG_DFL);
                libc::raise(signal);
            }
        }
        return;
    }

    let byte = match (signal, is_shared) {
        // The program gives SIGHUP a meaning of its own, such as a reload.
        (libc::SIGHUP, true) => return,
        (libc::SIGHUP, false) => StopSignal::Hangup,
        (_, true) => StopSignal::Shared,
        (_, false) => StopSignal::Exclusive,
    } as u8;
    // A full pipe already signals a stop, so errors are ignored.
    // SAFETY: `write` is async-signal-safe, and reads one byte.
    unsafe { libc::write(SIGNAL_PIPE.load(Ordering::Relaxed), (&raw const byte).cast(), 1) };
}

/// Opens the pipe. Call it once in each process, before [`install_handlers`].
pub fn open_pipe() -> io::Result<StopSignals> {
    let (sender, receiver) = pipe::pipe()?;
    SIGNAL_PIPE.store(sender.into_nonblocking_fd()?.into_raw_fd(), Ordering::Relaxed);
    READER.store(nix::unistd::getpid().as_raw(), Ordering::Relaxed);
    Ok(StopSignals(receiver))
}

/// Installs the handler. The signals then no longer terminate the program.
pub fn install_handlers() -> io::Result<()> {
    let action =
        SigAction::new(SigHandler::SigAction(handle), SaFlags::SA_RESTART, SigSet::empty());

    for (signal, replaced) in &SIGNALS {
        let current = current_action(*signal as i32);
        // A later handler may call this one, so replacing it would create a cycle.
        let is_installed = replaced.get().is_some() && is_function(&current);
        // The program runs under `nohup`, or uses the signal itself.
        let is_taken = *signal == Signal::SIGHUP && current.sa_sigaction != libc::SIG_DFL;

        if !is_installed && !is_taken {
            replaced.get_or_init(|| current);
            // SAFETY: the handler is async-signal-safe.
            unsafe { sigaction(*signal, &action) }?;
        }
    }
    Ok(())
}

/// Exits without running exit handlers, because that of a driver library may wait for the very call
/// that hangs.
pub fn exit_at_once(status: i32) -> ! {
    // SAFETY: the call takes no pointers.
    unsafe { libc::_exit(status) }
}
