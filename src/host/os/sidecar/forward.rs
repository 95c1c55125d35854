//! Forwards a service's output from a pipe to its destination, while the sidecar looks at it.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{ControlMessage, MsgFlags, UnixCredentials, sendmsg};
use nix::unistd::write;

use super::{BUFFER_SIZE, borrowed};
use crate::os::procfs;

/// Forwards a service's output from a pipe to its original destination, until all writers have
/// closed the pipe.
#[derive(Debug)]
pub struct Passing {
    pipe: File,
    to: RawFd,
    main: i32,
    state: Arc<State>,
}

/// The progress of a [`Passing`], which other threads can read.
#[derive(Debug)]
pub struct State {
    reader: OwnedFd,
    busy: AtomicBool,
    over: AtomicBool,
}

impl State {
    /// Returns whether all output so far has been forwarded.
    pub fn is_idle(&self) -> bool {
        let mut left: libc::c_int = 0;
        // SAFETY: the call writes only to `left`, and `self` owns the descriptor.
        let asked = unsafe { libc::ioctl(self.reader.as_raw_fd(), libc::FIONREAD, &mut left) };
        // Check the pipe before `busy`. The forwarder sets `busy` before it reads, so output in
        // transit is not missed.
        let empty = asked != 0 || left == 0;
        empty && !self.busy.load(Ordering::SeqCst) || self.is_over()
    }

    /// Returns whether all writers have closed the pipe and forwarding has ended.
    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::SeqCst)
    }
}

impl Passing {
    /// Creates a forwarder from `pipe` to stdout (1) or stderr (2). Where permitted, it sends with
    /// the credentials of process `main`, so that journald attributes the lines to that
    /// process.
    pub fn new(pipe: OwnedFd, to: RawFd, main: i32) -> io::Result<Passing> {
        let reader = pipe.try_clone()?;
        let state = State { reader, busy: AtomicBool::new(false), over: AtomicBool::new(false) };
        Ok(Passing { pipe: pipe.into(), to, main, state: Arc::new(state) })
    }

    /// Returns the shared progress state.
    pub fn state(&self) -> Arc<State> {
        self.state.clone()
    }

    /// Forwards output until all writers have closed the pipe. `look` is called with each chunk
    /// before it is written.
    ///
    /// This blocks as long as the destination does. A chunk that cannot be written is dropped so
    /// that the service keeps running. The next chunk is tried again, because a full disk may
    /// recover.
    pub fn run(mut self, mut look: impl FnMut(&[u8])) {
        raise_priority();
        let mut buffer = vec![0; BUFFER_SIZE];
        let mut mode = WriteMode::AsProcess(self.main);
        loop {
            let _ =
                poll(&mut [PollFd::new(self.pipe.as_fd(), PollFlags::POLLIN)], PollTimeout::NONE);
            self.state.busy.store(true, Ordering::SeqCst);
            match self.pipe.read(&mut buffer) {
                Ok(0) => break,
                Ok(n) => {
                    look(&buffer[..n]);
                    mode = forward(self.to, mode, &buffer[..n]);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => break,
            }
            self.state.busy.store(false, Ordering::SeqCst);
        }
        self.state.over.store(true, Ordering::SeqCst);
    }
}

/// Gives this thread a real-time priority, where that is permitted.
///
/// When a service crashes, systemd immediately kills its remaining processes (`KillMode=mixed`),
/// including this one. The service's last output must be forwarded before that, even on a busy
/// machine. The thread cannot starve others, because it works only as fast as the service writes.
fn raise_priority() {
    // Skip this under seccomp, because the unit's filter may kill the caller
    // (`SystemCallFilter=~@resources`).
    if procfs::OWN.status().field("Seccomp") != Some("0") {
        return;
    }
    // SAFETY: a zeroed `sched_param` is valid, and the pointer refers to a local value.
    unsafe {
        let mut wanted: libc::sched_param = std::mem::zeroed();
        wanted.sched_priority = libc::sched_get_priority_min(libc::SCHED_FIFO);
        libc::sched_setscheduler(0, libc::SCHED_FIFO | libc::SCHED_RESET_ON_FORK, &wanted);
    }
}

/// The way in which output is written to its destination.
#[derive(Clone, Copy, Debug)]
enum WriteMode {
    /// With the credentials of the process with this PID. This needs a socket and CAP_SYS_ADMIN.
    AsProcess(i32),
    /// With an ordinary write, as the sidecar itself.
    Plain,
}

/// Writes as much of `text` as the destination accepts, and returns the mode to use next time.
fn forward(to: RawFd, mut mode: WriteMode, mut text: &[u8]) -> WriteMode {
    use nix::errno::Errno::{EAGAIN, EINTR};
    while !text.is_empty() {
        let written = match mode {
            WriteMode::AsProcess(pid) => write_as(to, pid, text),
            WriteMode::Plain => write(borrowed(to), text),
        };
        match (written, mode) {
            (Ok(n), _) => text = &text[n..],
            (Err(EINTR), _) => {}
            (Err(EAGAIN), _) => {
                let _ =
                    poll(&mut [PollFd::new(borrowed(to), PollFlags::POLLOUT)], PollTimeout::NONE);
            }
            // The destination is not a socket, the privilege is missing, or the process has exited.
            // Write the lines without credentials instead.
            (Err(_), WriteMode::AsProcess(_)) => mode = WriteMode::Plain,
            (Err(_), WriteMode::Plain) => break,
        }
    }
    mode
}

fn write_as(to: RawFd, pid: i32, text: &[u8]) -> nix::Result<usize> {
    let (uid, gid) = (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw());
    let credentials = UnixCredentials::from(libc::ucred { pid, uid, gid });
    let with = [ControlMessage::ScmCredentials(&credentials)];
    sendmsg::<()>(to, &[io::IoSlice::new(text)], &with, MsgFlags::MSG_NOSIGNAL, None)
}

// These tests need a real-time priority and /dev/full.
#[cfg(all(test, feature = "all-tests"))]
mod tests {
    use std::io::Seek;

    use super::super::put;
    use super::*;

    #[test]
    fn the_forwarder_gets_a_real_time_priority_except_under_seccomp() {
        let status = std::fs::read_to_string("/proc/self/status").expect("a status");
        let expected = if status.contains("\nSeccomp:\t0\n") {
            libc::SCHED_FIFO | libc::SCHED_RESET_ON_FORK
        } else {
            libc::SCHED_OTHER
        };
        let passing = std::thread::spawn(|| {
            raise_priority();
            // SAFETY: the call takes no pointers.
            unsafe { libc::sched_getscheduler(0) }
        });
        assert_eq!(passing.join().expect("a policy"), expected);
    }

    #[test]
    fn forwarding_resumes_when_a_full_disk_has_space_again() {
        let (reader, mut writer) = io::pipe().expect("a pipe");
        let full: OwnedFd = File::create("/dev/full").expect("it is everywhere").into();
        let mut disk = tempfile::tempfile().expect("a file");
        let passing =
            Passing::new(reader.into(), full.as_raw_fd(), 0).expect("a second descriptor");
        let state = passing.state();
        let (seen, pieces) = std::sync::mpsc::channel();
        let thread = std::thread::spawn(move || {
            passing.run(|_| {
                let _ = seen.send(());
            })
        });
        io::Write::write_all(&mut writer, b"lost\n").expect("it is read");
        pieces.recv().expect("it is seen");
        while !state.is_idle() {
            std::thread::yield_now();
        }
        put(&disk.try_clone().expect("a descriptor").into(), full.as_raw_fd()).expect("room");
        io::Write::write_all(&mut writer, b"kept\n").expect("it is read");
        drop(writer);
        thread.join().expect("it ends with the pipe");
        let mut kept = String::new();
        disk.seek(io::SeekFrom::Start(0))
            .and_then(|_| disk.read_to_string(&mut kept))
            .expect("text");
        assert_eq!(kept, "kept\n");
    }
}
