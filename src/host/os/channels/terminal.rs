//! Pseudo-terminals, and the non-blocking descriptors through which the daemon talks to a process.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;

use nix::sys::stat::{Mode, fchmod, fstat};
use nix::sys::termios::{InputFlags, LocalFlags, SetArg, tcgetattr, tcsetattr};
use serde::{Deserialize, Serialize};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::os::keeper::socket::set_nonblocking;

/// The size of a terminal's window, in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowSize {
    pub rows: u16,
    pub columns: u16,
}

impl Default for WindowSize {
    fn default() -> WindowSize {
        WindowSize { rows: 24, columns: 80 }
    }
}

impl WindowSize {
    /// Returns the size of a terminal, or `None` if the descriptor is not a terminal or has no
    /// size.
    pub fn of(terminal: impl AsFd) -> Option<WindowSize> {
        let mut size = libc::winsize { ws_row: 0, ws_col: 0, ws_xpixel: 0, ws_ypixel: 0 };
        // SAFETY: the call writes only to `size`.
        let result =
            unsafe { libc::ioctl(terminal.as_fd().as_raw_fd(), libc::TIOCGWINSZ, &raw mut size) };
        (result == 0 && size.ws_row > 0 && size.ws_col > 0)
            .then_some(WindowSize { rows: size.ws_row, columns: size.ws_col })
    }
}

/// How the characters that are typed into a terminal become visible. A greater value reveals less.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Echo {
    /// The kernel echoes them.
    #[default]
    Kernel,
    /// The program reads single keys and decides what to show, as readline does.
    Program,
    /// The program reads whole lines without echo, as a password prompt does.
    Off,
}

/// A descriptor that is read and written without blocking the daemon's thread.
#[derive(Debug)]
pub struct Nonblocking(AsyncFd<Arc<OwnedFd>>);

impl Nonblocking {
    /// Takes a descriptor whose open file description no other process reads or writes.
    pub fn new(fd: Arc<OwnedFd>) -> io::Result<Nonblocking> {
        set_nonblocking(&fd)?;
        // SAFETY: the `Arc` keeps its descriptor open and unchanged.
        Ok(Nonblocking(unsafe {
            AsyncFd::register_with_interest(fd, Interest::READABLE | Interest::WRITABLE)
        }?))
    }

    /// Opens a pipe a second time, so that its other writers keep blocking.
    pub fn reopen(pipe: &OwnedFd) -> io::Result<Nonblocking> {
        let file = File::options()
            .read(true)
            .write(true)
            .open(format!("/proc/self/fd/{}", pipe.as_raw_fd()))?;
        Nonblocking::new(Arc::new(file.into()))
    }

    /// Returns the descriptor.
    pub fn fd(&self) -> &Arc<OwnedFd> {
        self.0.get_ref()
    }

    /// Reads what is available now.
    pub fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(nix::unistd::read(self.fd(), buffer)?)
    }

    /// Writes what fits now.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        Ok(nix::unistd::write(self.fd(), bytes)?)
    }

    /// Waits until `attempt`, which calls [`Nonblocking::try_read`], no longer fails with
    /// `WouldBlock`.
    pub async fn when_readable<T>(
        &self,
        mut attempt: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        self.0.async_io(Interest::READABLE, |_| attempt()).await
    }

    /// Waits until `attempt`, which calls [`Nonblocking::try_write`], no longer fails with
    /// `WouldBlock`.
    pub async fn when_writable<T>(
        &self,
        mut attempt: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        loop {
            let mut ready = self.0.writable().await?;
            // A terminal that has been hung up counts as writable forever, even if its buffer is
            // full.
            let is_closed = ready.ready().is_write_closed();
            match ready.try_io(|_| attempt()) {
                Ok(result) => return result,
                Err(_) if is_closed => return Err(io::ErrorKind::BrokenPipe.into()),
                Err(_) => {}
            }
        }
    }

    /// Writes all of `bytes`, waiting for room as needed.
    pub async fn write_all(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let written = self.when_writable(|| self.try_write(bytes)).await?;
            bytes = &bytes[written..];
        }
        Ok(())
    }
}

/// The daemon's side of a pseudo-terminal. The terminal is hung up when the last copy of `master`
/// is closed.
#[derive(Debug)]
pub struct Pty {
    pub master: Nonblocking,
    /// The process's side. Holding it open keeps `master` usable while the process has closed its
    /// own copies.
    pub slave: Arc<OwnedFd>,
}

impl Pty {
    /// Creates a pseudo-terminal that only its owner can open.
    pub fn new(size: WindowSize) -> io::Result<Pty> {
        let master = File::options()
            .read(true)
            .write(true)
            .custom_flags(libc::O_NOCTTY)
            .open("/dev/ptmx")?;
        // SAFETY: the call takes no pointers.
        if unsafe { libc::unlockpt(master.as_raw_fd()) } != 0 {
            return Err(io::Error::last_os_error());
        }
        let pty = Pty::from_master(Arc::new(master.into()))?;
        fchmod(&pty.slave, Mode::from_bits_truncate(0o600))?;
        let mut settings = tcgetattr(&pty.slave)?;
        // With flow control, one Ctrl-S would block the process at its next write.
        settings.input_flags.remove(InputFlags::IXON);
        settings.input_flags.insert(InputFlags::IUTF8);
        tcsetattr(&pty.slave, SetArg::TCSANOW, &settings)?;
        pty.resize(size);
        Ok(pty)
    }

    /// Takes the master of an existing pseudo-terminal.
    pub fn from_master(master: Arc<OwnedFd>) -> io::Result<Pty> {
        let flags = libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC;
        // SAFETY: the call takes no pointers, and the descriptor that it returns is new.
        let slave = unsafe {
            match libc::ioctl(master.as_raw_fd(), libc::TIOCGPTPEER, flags) {
                ..0 => return Err(io::Error::last_os_error()),
                fd => OwnedFd::from_raw_fd(fd),
            }
        };
        Ok(Pty { master: Nonblocking::new(master)?, slave: Arc::new(slave) })
    }

    /// Returns the window size.
    pub fn size(&self) -> WindowSize {
        WindowSize::of(self.master.fd()).unwrap_or_default()
    }

    /// Sets the window size. The kernel sends SIGWINCH if it changes.
    pub fn resize(&self, size: WindowSize) {
        let size =
            libc::winsize { ws_row: size.rows, ws_col: size.columns, ws_xpixel: 0, ws_ypixel: 0 };
        // SAFETY: the call only reads `size`. It cannot fail on an open master.
        unsafe { libc::ioctl(self.master.fd().as_raw_fd(), libc::TIOCSWINSZ, &raw const size) };
    }

    /// Sends SIGWINCH to the foreground processes, which makes a full-screen program draw its
    /// screen again.
    pub fn request_redraw(&self) {
        if let Some(group) =
            nix::unistd::tcgetpgrp(self.master.fd()).ok().filter(|group| group.as_raw() > 1)
        {
            // The processes may have exited.
            let _ = nix::sys::signal::killpg(group, nix::sys::signal::Signal::SIGWINCH);
        }
    }

    /// Returns whether Linux assembles the lines, as opposed to a line editor in the program.
    pub fn is_canonical(&self) -> bool {
        tcgetattr(self.master.fd())
            .is_ok_and(|settings| settings.local_flags.contains(LocalFlags::ICANON))
    }

    /// Notes whether a line has been begun and not entered. The note is the owner's execute bit of
    /// the device, which has no other meaning, so it outlives the daemon exactly as the line
    /// does.
    pub fn mark_unfinished_line(&self, is_unfinished: bool) {
        let mut mode = self.mode();
        mode.set(Mode::S_IXUSR, is_unfinished);
        // Only the next daemon needs the note.
        let _ = fchmod(&self.slave, mode);
    }

    /// Returns the note of [`Pty::mark_unfinished_line`].
    pub fn has_unfinished_line(&self) -> bool {
        self.mode().contains(Mode::S_IXUSR)
    }

    fn mode(&self) -> Mode {
        Mode::from_bits_truncate(fstat(&self.slave).map_or(0o600, |status| status.st_mode))
    }

    /// Returns how typed characters become visible right now.
    pub fn echo(&self) -> Echo {
        match tcgetattr(self.master.fd()).map(|settings| settings.local_flags) {
            Ok(flags) if flags.contains(LocalFlags::ECHO) => Echo::Kernel,
            Ok(flags) if !flags.contains(LocalFlags::ICANON) => Echo::Program,
            _ => Echo::Off,
        }
    }
}
