//! Lets a container with `--tty` read a standard input that is not a terminal.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;

use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::termios::{SetArg, cfmakeraw, tcgetattr, tcsetattr};
use woodward_host::os::sidecar;

/// Replaces standard input with a pseudo-terminal that receives the original input. Runtimes refuse
/// `--interactive --tty` otherwise.
pub(super) fn relay_input() -> io::Result<()> {
    let terminal = nix::pty::openpty(None, None)?;
    fcntl(&terminal.master, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC))?;
    // The container's own terminal does the echoing and line editing.
    let mut settings = tcgetattr(&terminal.slave)?;
    cfmakeraw(&mut settings);
    tcsetattr(&terminal.slave, SetArg::TCSANOW, &settings)?;
    let mut input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    sidecar::put(&terminal.slave, 0)?;
    let mut master = File::from(terminal.master);
    let relay = move || {
        let _ = io::copy(&mut input, &mut master);
        // Closing the master side would hang up the terminal.
        std::mem::forget(master);
    };
    std::thread::Builder::new().spawn(relay).map(drop)
}
