//! The operating system support for `woodward ready`, which runs a *sidecar* process next to a service under
//! another service manager.
//!
//! ```text
//! systemd ──► woodward ready ──exec──► COMMAND                 the main process: same PID, same limits, same parent
//!                   └─fork─fork─► sidecar: reads the command's pipes, writes to $NOTIFY_SOCKET
//! ```
//!
//! The sidecar is forked twice, so that it is not a child that the command could wait for by mistake. It has
//! its own session and blocks all signals, so signals to the service's process group do not affect it. Of the
//! service's descriptors it keeps only stdout and stderr.
#![allow(
    clippy::disallowed_methods,
    reason = "there is no keeper here: a probe command is a child of its asker"
)]

use std::convert::Infallible;
use std::ffi::{CString, OsString};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::net::{SocketAddr, UnixDatagram, UnixListener};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, SigmaskHow, Signal, killpg, sigprocmask};
use nix::sys::socket::{ControlMessage, MsgFlags, UnixAddr, UnixCredentials, sendmsg};
use nix::sys::wait::waitpid;
use nix::unistd::{ForkResult, Pid, fork, pipe2, setsid, write};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::unix::pipe::Receiver;

pub use super::cgroup::{child_of, clear_v1, has_guests, kill_with, lend, lent};

/// systemd's exit code for a command that could not be executed (`systemd.exec(5)`).
pub const CANNOT_EXECUTE: u8 = 203;
/// The environment variables that are withheld from the command, because `woodward ready` handles them on its
/// behalf.
pub const OURS: &[&str] = &["NOTIFY_SOCKET", "JOURNAL_STREAM"];
/// How long to wait for the answer to `BARRIER=1`.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of bytes that are forwarded at once, which is the capacity of a pipe.
const BUFFER_SIZE: usize = 64 << 10;
/// The most bytes that are captured from a command's stdout or stderr.
const MAX_OUTPUT: usize = 16 << 20;

/// The process in which [`sidecar`] has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The original process.
    Main,
    /// The new sidecar process.
    Aside,
}

/// Forks the sidecar, which keeps only stdout, stderr and the descriptors in `keep`. Call this while the
/// process has only one thread.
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

/// The name of [`sidecar`] in version 0.1.
#[doc(hidden)]
pub use sidecar as aside;

fn close_all_except(keep: &[RawFd]) {
    let open = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let open: Vec<RawFd> = open.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    for fd in open.into_iter().filter(|fd| !keep.contains(fd) && !(1..=2).contains(fd)) {
        // SAFETY: these descriptors were passed for the service, and nothing in this process owns them.
        unsafe { libc::close(fd) };
    }
    if let Ok(null) = File::options().read(true).write(true).open("/dev/null")
        && null.as_raw_fd() == 0
    {
        std::mem::forget(null);
    }
}

/// Replaces this process with a command that is searched for in `PATH`. The command gets this process's
/// original signal settings, and its environment except for the variables in `without`. Returns only on
/// failure.
pub fn execute(command: &[OsString], without: &[&str]) -> io::Error {
    let text = |text: &OsString| CString::new(text.as_bytes());
    let variables = std::env::vars_os().filter(|(name, _)| !without.iter().any(|of| name == of));
    let variables =
        variables.map(|(name, value)| CString::new([name.as_bytes(), b"=", value.as_bytes()].concat()));
    let prepared = command.iter().map(text).collect::<Result<Vec<_>, _>>();
    let prepared = prepared.and_then(|command| Ok((command, variables.collect::<Result<Vec<_>, _>>()?)));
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

/// Creates a pipe with close-on-exec set on both ends.
pub fn pipe() -> io::Result<(OwnedFd, OwnedFd)> {
    Ok(pipe2(nix::fcntl::OFlag::O_CLOEXEC)?)
}

/// Reopens the write end of a pipe for reading and writing, so that a writer never gets SIGPIPE after the
/// reader has exited.
pub fn both_directions(writer: &OwnedFd) -> io::Result<OwnedFd> {
    let file = format!("/proc/self/fd/{}", writer.as_raw_fd());
    Ok(File::options().read(true).write(true).open(file)?.into())
}

/// Duplicates `of` to the number `fd`, for the next program that is executed to inherit.
pub fn put(of: &OwnedFd, fd: RawFd) -> io::Result<()> {
    // SAFETY: any descriptor at this number was passed for the service, or is not used again before the exec.
    let done = unsafe {
        match of.as_raw_fd() == fd {
            true => libc::fcntl(fd, libc::F_SETFD, 0),
            false => libc::dup2(of.as_raw_fd(), fd),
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
        Ok(Process { pid, pidfd: super::process_tree::pidfd(pid)? })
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

    /// Resolves when the process has exited.
    pub async fn ended(&self) {
        // SAFETY: the descriptor stays open and unchanged while `self` is borrowed.
        let watched = unsafe { AsyncFd::register_with_interest(self.pidfd.as_fd(), Interest::READABLE) };
        match watched {
            Ok(watched) => drop(watched.readable().await),
            Err(_) => std::future::pending().await,
        }
    }
}

/// Runs a command with this process's stdout, stderr and environment, except for [`OURS`]. If it fails, the
/// error describes its exit status. Dropping the future kills the command's process group.
pub async fn run(command: &[String]) -> Result<(), String> {
    Running::start(command, [Stdio::null(), Stdio::inherit(), Stdio::inherit()])?.wait_for_success().await
}

/// The name of [`output`] in version 0.1.
#[doc(hidden)]
pub use output as said;

/// Like [`run`], but returns the command's output. Output of more than 16 MiB is an error.
pub async fn output(command: &[String]) -> Result<String, String> {
    capture(command, Stdio::inherit()).await
}

/// Like [`output`], but also captures stderr. If the command fails, the last line of its stderr becomes the
/// error.
pub async fn asked(command: &[String]) -> Result<String, String> {
    capture(command, Stdio::piped()).await
}

async fn capture(command: &[String], errors: Stdio) -> Result<String, String> {
    let mut running = Running::start(command, [Stdio::null(), Stdio::piped(), errors])?;
    let program = running.program.clone();
    let describe = |error: io::Error| format!("{program}: {error}");
    let mut output = Capture::new(running.child.stdout.take()).map_err(describe)?;
    let mut errors = Capture::new(running.child.stderr.take()).map_err(describe)?;
    // The pipes are read while the command runs, because it would block on a full pipe.
    let result = tokio::select! {
        result = running.wait_for_success() => result,
        never = output.read_forever() => match never {},
        never = errors.read_forever() => match never {},
    };
    match result {
        Ok(()) if output.has_overflowed => {
            Err(format!("{program}: its output is longer than {} MiB", MAX_OUTPUT >> 20))
        }
        Ok(()) => output.finish().map_err(describe),
        Err(how) => {
            let errors = errors.finish().map_err(describe)?;
            Err(errors.lines().rev().find(|line| !line.trim().is_empty()).map_or(how, str::to_owned))
        }
    }
}

/// The output that a command has written to one pipe.
struct Capture {
    pipe: Option<Receiver>,
    bytes: Vec<u8>,
    /// Whether the beginning was discarded to stay within [`MAX_OUTPUT`].
    has_overflowed: bool,
}

impl Capture {
    fn new(pipe: Option<impl Into<OwnedFd>>) -> io::Result<Capture> {
        let pipe = pipe.map(|pipe| Receiver::from_owned_fd(pipe.into())).transpose()?;
        Ok(Capture { pipe, bytes: Vec::new(), has_overflowed: false })
    }

    /// Collects output until the future is dropped.
    async fn read_forever(&mut self) -> Infallible {
        while let Some(pipe) = &mut self.pipe
            && matches!(tokio::io::AsyncReadExt::read_buf(pipe, &mut self.bytes).await, Ok(1..))
        {
            if self.bytes.len() > MAX_OUTPUT {
                self.bytes.drain(..self.bytes.len() - BUFFER_SIZE);
                self.has_overflowed = true;
            }
        }
        std::future::pending().await
    }

    /// Returns the output of a command that has exited.
    fn finish(mut self) -> io::Result<String> {
        // Do not wait for end of file. A background process that the command left, as ssh does, may hold the
        // pipe open for hours or write forever.
        if let Some(pipe) = self.pipe
            && let Err(error) =
                File::from(pipe.into_nonblocking_fd()?).take(BUFFER_SIZE as u64).read_to_end(&mut self.bytes)
            && error.kind() != io::ErrorKind::WouldBlock
        {
            return Err(error);
        }
        Ok(String::from_utf8_lossy(&self.bytes).into_owned())
    }
}

/// Returns the children of a process's main thread.
pub fn children(pid: i32) -> Vec<i32> {
    super::process_tree::children(pid)
}

/// A running command. Dropping it kills its process group.
#[derive(Debug)]
pub struct Running {
    program: String,
    child: std::process::Child,
}

impl Running {
    /// Starts a command that inherits this process's stdio and sockets.
    pub fn like_this_one(command: &[String]) -> Result<Running, String> {
        Running::start(command, [Stdio::inherit(), Stdio::inherit(), Stdio::inherit()])
    }

    /// Returns the command's PID.
    pub fn pid(&self) -> i32 {
        self.child.id().cast_signed()
    }

    fn start(command: &[String], [input, output, errors]: [Stdio; 3]) -> Result<Running, String> {
        let Some((program, arguments)) = command.split_first() else { return Err("no command".to_owned()) };
        let mut command = Command::new(program);
        command.args(arguments).stdin(input).stdout(output).stderr(errors).process_group(0);
        for name in OURS {
            command.env_remove(name);
        }
        // SAFETY: the closure makes one system call, which is safe between fork and exec.
        unsafe {
            command.pre_exec(|| Ok(sigprocmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::empty()), None)?))
        };
        let child = command.spawn().map_err(|error| format!("{program}: {error}"))?;
        Ok(Running { program: program.clone(), child })
    }

    async fn wait_for_success(&mut self) -> Result<(), String> {
        match self.ended().await? {
            status if status.success() => Ok(()),
            status => Err(format!("{}: {status}", self.program)),
        }
    }

    /// Waits for the command to exit.
    pub async fn ended(&mut self) -> Result<ExitStatus, String> {
        let describe = |program: &str, error: io::Error| format!("{program}: {error}");
        let process = Process::open(self.pid()).map_err(|e| describe(&self.program, e))?;
        process.ended().await;
        self.child.wait().map_err(|error| describe(&self.program, error))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            let _ = killpg(Pid::from_raw(self.child.id().cast_signed()), Signal::SIGKILL);
            let _ = self.child.wait();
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

    /// Sends `BARRIER=1` and waits a few seconds at most until the manager has processed all earlier
    /// messages. After that, the sender may exit.
    pub fn understood(&self) -> io::Result<()> {
        let (reader, writer) = pipe()?;
        let address = match self.address.as_bytes() {
            [b'@', name @ ..] => UnixAddr::new_abstract(name)?,
            path => UnixAddr::new(path)?,
        };
        let (text, descriptors) = ([io::IoSlice::new(b"BARRIER=1")], [writer.as_raw_fd()]);
        let with = [ControlMessage::ScmRights(&descriptors)];
        sendmsg(self.socket.as_raw_fd(), &text, &with, MsgFlags::empty(), Some(&address))?;
        drop(writer);
        let time = PollTimeout::try_from(BARRIER_TIMEOUT).unwrap_or(PollTimeout::MAX);
        poll(&mut [PollFd::new(reader.as_fd(), PollFlags::POLLHUP)], time)?;
        Ok(())
    }
}

/// Forwards a service's output from a pipe to its original destination, until all writers have closed the
/// pipe.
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
        // Check the pipe before `busy`. The forwarder sets `busy` before it reads, so output in transit is
        // not missed.
        let empty = asked != 0 || left == 0;
        empty && !self.busy.load(Ordering::SeqCst) || self.is_over()
    }

    /// Returns whether all writers have closed the pipe and forwarding has ended.
    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::SeqCst)
    }
}

impl Passing {
    /// Creates a forwarder from `pipe` to stdout (1) or stderr (2). Where permitted, it sends with the
    /// credentials of process `main`, so that journald attributes the lines to that process.
    pub fn new(pipe: OwnedFd, to: RawFd, main: i32) -> io::Result<Passing> {
        let reader = pipe.try_clone()?;
        let state = State { reader, busy: AtomicBool::new(false), over: AtomicBool::new(false) };
        Ok(Passing { pipe: pipe.into(), to, main, state: Arc::new(state) })
    }

    /// Returns the shared progress state.
    pub fn state(&self) -> Arc<State> {
        self.state.clone()
    }

    /// Forwards output until all writers have closed the pipe. `look` is called with each chunk before it is
    /// written.
    ///
    /// This blocks as long as the destination does. A chunk that cannot be written is dropped so that the
    /// service keeps running. The next chunk is tried again, because a full disk may recover.
    pub fn run(mut self, mut look: impl FnMut(&[u8])) {
        raise_priority();
        let mut buffer = vec![0; BUFFER_SIZE];
        let mut way = WriteMode::AsProcess(self.main);
        loop {
            let _ = poll(&mut [PollFd::new(self.pipe.as_fd(), PollFlags::POLLIN)], PollTimeout::NONE);
            self.state.busy.store(true, Ordering::SeqCst);
            match self.pipe.read(&mut buffer) {
                Ok(0) => break,
                Ok(n) => {
                    look(&buffer[..n]);
                    way = forward(self.to, way, &buffer[..n]);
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
/// When a service crashes, systemd immediately kills its remaining processes (`KillMode=mixed`), including
/// this one. The service's last output must be forwarded before that, even on a busy machine. The thread
/// cannot starve others, because it works only as fast as the service writes.
fn raise_priority() {
    // Skip this under seccomp, because the unit's filter may kill the caller
    // (`SystemCallFilter=~@resources`).
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    if !status.lines().any(|line| line.split_whitespace().eq(["Seccomp:", "0"])) {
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
fn forward(to: RawFd, mut way: WriteMode, mut text: &[u8]) -> WriteMode {
    use nix::errno::Errno::{EAGAIN, EINTR};
    while !text.is_empty() {
        let written = match way {
            WriteMode::AsProcess(pid) => write_as(to, pid, text),
            WriteMode::Plain => write(borrowed(to), text),
        };
        match (written, way) {
            (Ok(n), _) => text = &text[n..],
            (Err(EINTR), _) => {}
            (Err(EAGAIN), _) => {
                let _ = poll(&mut [PollFd::new(borrowed(to), PollFlags::POLLOUT)], PollTimeout::NONE);
            }
            // The destination is not a socket, the privilege is missing, or the process has exited. Write the
            // lines without credentials instead.
            (Err(_), WriteMode::AsProcess(_)) => way = WriteMode::Plain,
            (Err(_), WriteMode::Plain) => break,
        }
    }
    way
}

fn write_as(to: RawFd, pid: i32, text: &[u8]) -> nix::Result<usize> {
    let (uid, gid) = (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw());
    let credentials = UnixCredentials::from(libc::ucred { pid, uid, gid });
    let with = [ControlMessage::ScmCredentials(&credentials)];
    sendmsg::<()>(to, &[io::IoSlice::new(text)], &with, MsgFlags::MSG_NOSIGNAL, None)
}

/// Returns the abstract socket address of the sidecar for this invocation of the unit.
fn sidecar_address() -> Option<SocketAddr> {
    let start = std::env::var("INVOCATION_ID").ok()?;
    SocketAddr::from_abstract_name(format!("woodward-ready/{start}")).ok()
}

/// Binds the socket on which the sidecar accepts [`drained`] requests. Call this before forking the sidecar,
/// so that no request is missed while it starts.
pub fn meet() -> Option<UnixListener> {
    let listener = UnixListener::bind_addr(&sidecar_address()?).ok()?;
    listener.set_nonblocking(true).ok()?;
    Some(listener)
}

/// Waits until this invocation's sidecar has forwarded all pending output, for at most `timeout`. Returns
/// immediately if there is no sidecar.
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
    let group = super::cgroup::group_of("self")?;
    group.rsplit('/').find(|name| name.ends_with(".service")).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use std::io::Seek;

    use super::*;

    #[test]
    fn the_forwarder_gets_a_real_time_priority_except_under_seccomp() {
        let status = fs::read_to_string("/proc/self/status").expect("a status");
        let expected = match status.contains("\nSeccomp:\t0\n") {
            true => libc::SCHED_FIFO | libc::SCHED_RESET_ON_FORK,
            false => libc::SCHED_OTHER,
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
        let passing = Passing::new(reader.into(), full.as_raw_fd(), 0).expect("a second descriptor");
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
        disk.seek(io::SeekFrom::Start(0)).and_then(|_| disk.read_to_string(&mut kept)).expect("text");
        assert_eq!(kept, "kept\n");
    }

    #[tokio::test]
    async fn reading_stops_at_the_capacity_of_a_pipe() {
        let (reader, writer) = io::pipe().expect("a pipe");
        let writing =
            std::thread::spawn(move || while io::Write::write_all(&mut &writer, &[b'y'; 4096]).is_ok() {});
        assert!(
            Capture::new(Some(reader)).and_then(Capture::finish).expect("what is there").len() <= BUFFER_SIZE
        );
        writing.join().expect("it has no reader any more");
    }

    #[tokio::test]
    async fn a_background_process_does_not_delay_the_output_of_a_command() {
        let command = ["sh", "-c", "sleep 30 & echo $!"].map(str::to_owned);
        let said = output(&command).await.expect("it has succeeded");
        let left = said.trim().parse().expect("a number");
        assert!(!crate::os::process_tree::is_zombie(left), "it has ended meanwhile");
        let _ = nix::sys::signal::kill(Pid::from_raw(left), Signal::SIGKILL);
    }

    #[tokio::test]
    async fn a_command_may_write_more_than_fits_into_a_pipe() {
        let run = async |script: &str| asked(&["sh", "-c", script].map(str::to_owned)).await;
        assert_eq!(run("seq 100000 >&2; seq 100000").await.expect("it succeeds").lines().count(), 100_000);
        assert_eq!(run("seq 100000 >&2; false").await, Err("100000".to_owned()));
        assert_eq!(
            run("head -c 20M /dev/zero").await,
            Err("sh: its output is longer than 16 MiB".to_owned())
        );
    }
}
