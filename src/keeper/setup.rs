//! Setup before the event loop: the state directory lock, the process settings and the daemon's image. Also
//! sends sd_notify messages and writes warnings to standard error.

use std::ffi::OsStr;
use std::fmt;
use std::io::{self, Read, Seek, Write};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

use crate::Config;
use crate::adoption::ProcStat;
use crate::channel;
use crate::image::{Image, Stdin};
use crate::replace::HANDOVER_VARIABLE;
use crate::start::Inherited;
use crate::sys;

/// systemd's default hard limit on open descriptors.
const DEFAULT_FD_LIMIT: u64 = 512 << 10;

/// Encodes the image from which the daemon is started. The daemon inherits the keeper's environment.
pub(crate) fn daemon_image(config: &Config) -> Vec<u8> {
    let arguments: Vec<Vec<u8>> = config.daemon.iter().map(|a| a.as_bytes().to_vec()).collect();
    let variable = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        [name.into_vec(), b"=".to_vec(), value.into_vec()].concat()
    };
    Image {
        program: arguments.first().cloned().unwrap_or_default(),
        arguments,
        environment: std::env::vars_os()
            .filter(|(name, _)| name != HANDOVER_VARIABLE)
            .map(variable)
            .collect(),
        stdin: Stdin::Inherit,
        ..Image::default()
    }
    .encode()
}

/// The file in the state directory that the keeper locks. It contains the keeper's PID.
pub(crate) const LOCK: &str = "keeper.pid";

/// Locks a state directory. Returns the lock file, or the PID of the current holder as the inner error.
pub(crate) fn lock(state: &Path) -> io::Result<Result<std::fs::File, i32>> {
    let mut options = std::fs::File::options();
    let mut file = options.read(true).write(true).create(true).truncate(false).open(state.join(LOCK))?;
    if let Some(pid) = lock_or_find_holder(&mut file, libc::LOCK_EX)? {
        return Ok(Err(pid));
    }
    file.set_len(0)?;
    file.rewind()?;
    writeln!(file, "{}", std::process::id())?;
    Ok(Ok(file))
}

/// Returns the PID of the process that has locked a state directory.
///
/// The check briefly takes a shared lock. A keeper that starts at that moment finds no live PID in the file,
/// so it retries.
pub(crate) fn locked_by(state: &Path) -> Option<i32> {
    lock_or_find_holder(&mut std::fs::File::open(state.join(LOCK)).ok()?, libc::LOCK_SH).ok()?
}

/// Takes an `flock` of the given kind and returns `None`, or returns the PID of the process that holds the
/// lock.
fn lock_or_find_holder(file: &mut std::fs::File, kind: i32) -> io::Result<Option<i32>> {
    let mut retries = 1000;
    // SAFETY: plain call.
    while unsafe { libc::flock(file.as_raw_fd(), kind | libc::LOCK_NB) } != 0 {
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::WouldBlock {
            return Err(error);
        }
        let mut text = String::new();
        file.rewind()?;
        file.read_to_string(&mut text)?;
        let pid = text.trim().parse().unwrap_or(0);
        if retries == 0 || ProcStat::of(pid).is_some_and(|stat| !stat.zombie) {
            return Ok(Some(pid));
        }
        // The holder has just died. Either the kernel has not closed its descriptors yet, or a child that it
        // was cloning has not run yet.
        retries -= 1;
        // SAFETY: with no descriptors, the call only sleeps for ten milliseconds.
        unsafe { libc::poll(std::ptr::null_mut(), 0, 10) };
    }
    Ok(None)
}

/// Prepares this process to be a keeper, and returns the original settings that children should get:
///
/// * All signals are blocked, and none is ignored.
/// * The process becomes a subreaper.
/// * The descriptor limit is raised, and inherited descriptors are marked close-on-exec.
pub(crate) fn prepare_process() -> io::Result<Inherited> {
    while sys::open(c"/dev/null", libc::O_RDWR)?.as_raw_fd() <= 2 {
        // A standard descriptor was closed, so leave `/dev/null` open in its place.
        std::mem::forget(sys::open(c"/dev/null", libc::O_RDWR)?);
    }
    let mut inherited = Inherited { ignored: 0, ..block_signals() };
    // SAFETY: the pointers refer to local values, and a zeroed `rlimit` is valid.
    unsafe {
        let default = [0usize; 4];
        for signal in 1..=64usize {
            sys::raw(libc::SYS_rt_sigaction, [signal, default.as_ptr() as usize, 0, 8, 0]);
        }
        sys::close_all_on_exec(3);
        sys::check(libc::prctl(libc::PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0))?;
        let mut limit: libc::rlimit = std::mem::zeroed();
        sys::check(libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit))?;
        inherited.files = [limit.rlim_cur, limit.rlim_max];
    }
    raise_descriptors()?;
    Ok(inherited)
}

/// Raises the descriptor limit of this process as far as possible. Each service needs a few descriptors, and
/// the soft limit is usually low for the sake of programs that use select(2).
///
/// A process that may exceed its hard limit takes at least systemd's default. Children are started with the
/// original limits.
pub fn raise_descriptors() -> io::Result<()> {
    // SAFETY: the pointers refer to local values, and a zeroed `rlimit` is valid.
    unsafe {
        let mut limit: libc::rlimit = std::mem::zeroed();
        sys::check(libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit))?;
        let most = limit.rlim_max.max(DEFAULT_FD_LIMIT);
        let whole = libc::rlimit { rlim_cur: most, rlim_max: most };
        if libc::setrlimit(libc::RLIMIT_NOFILE, &whole) != 0 {
            limit.rlim_cur = limit.rlim_max;
            sys::check(libc::setrlimit(libc::RLIMIT_NOFILE, &limit))?;
        }
    }
    Ok(())
}

/// Blocks all signals for this thread and minimizes its timer slack. Returns the original settings.
pub(crate) fn block_signals() -> Inherited {
    let mut inherited = Inherited::default();
    // SAFETY: the pointers refer to local values, which are valid when zeroed.
    unsafe {
        let mut all: libc::sigset_t = std::mem::zeroed();
        libc::sigfillset(&mut all);
        libc::pthread_sigmask(libc::SIG_SETMASK, &all, std::ptr::null_mut());
        inherited.slack = usize::try_from(libc::prctl(libc::PR_GET_TIMERSLACK)).unwrap_or(50_000);
        libc::prctl(libc::PR_SET_TIMERSLACK, 1);
        let mut limit: libc::rlimit = std::mem::zeroed();
        libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit);
        inherited.files = [limit.rlim_cur, limit.rlim_max];
        for signal in 1..=64usize {
            // Use the raw call, because libc hides the signals that it reserves for threads.
            let mut action = [0usize; 4];
            let known =
                sys::raw(libc::SYS_rt_sigaction, [signal, 0, action.as_mut_ptr() as usize, 8, 0]) == 0;
            if known && action[0] == libc::SIG_IGN {
                inherited.ignored |= 1 << (signal - 1);
            }
        }
    }
    inherited
}

/// Sends sd_notify messages to the service manager that started woodward.
pub(crate) struct Notifier {
    socket: OwnedFd,
    address: libc::sockaddr_un,
    length: libc::socklen_t,
    /// Messages that could not be sent yet, in order. Only the newest message for each variable is kept.
    queue: Vec<Box<[u8]>>,
}

impl Notifier {
    /// Creates a notifier for `address`, which is a path or `@` followed by an abstract name.
    pub fn new(address: &str) -> io::Result<Notifier> {
        // SAFETY: the call takes no pointers.
        let socket =
            sys::owned(unsafe { libc::socket(libc::AF_UNIX, libc::SOCK_DGRAM | libc::SOCK_CLOEXEC, 0) })?;
        // SAFETY: a zeroed `sockaddr_un` is valid.
        let mut to: libc::sockaddr_un = unsafe { std::mem::zeroed() };
        to.sun_family = libc::AF_UNIX as libc::sa_family_t;
        let bytes = OsStr::new(address).as_bytes();
        if bytes.len() >= to.sun_path.len() {
            return Err(io::Error::from_raw_os_error(libc::ENAMETOOLONG));
        }
        for (place, &byte) in to.sun_path.iter_mut().zip(bytes) {
            *place = byte as libc::c_char;
        }
        if bytes.first() == Some(&b'@') {
            to.sun_path[0] = 0;
        }
        let length = size_of::<libc::sa_family_t>() + bytes.len();
        Ok(Notifier { socket, address: to, length: length as libc::socklen_t, queue: Vec::new() })
    }

    /// Sends a state message. If the socket is full, the message is queued for [`Notifier::flush`], replacing
    /// any queued message that starts with the same variable.
    pub fn notify(&mut self, text: &[u8]) {
        let name = |text: &[u8]| text.split(|&byte| byte == b'=').next().map(<[u8]>::to_vec);
        self.queue.retain(|waiting| name(waiting) != name(text));
        self.queue.push(text.into());
        self.flush();
    }

    /// Sends the queued messages. Returns false if some still do not fit.
    pub fn flush(&mut self) -> bool {
        let waiting = std::mem::take(&mut self.queue);
        let told = waiting.iter().take_while(|text| self.try_send(text, None)).count();
        self.queue = waiting.into_iter().skip(told).collect();
        self.queue.is_empty()
    }

    /// Returns whether any message is waiting to be sent.
    pub fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Sends a message, optionally with a descriptor. Returns false if the socket is full. Other errors, such
    /// as a missing receiver, are ignored.
    pub fn try_send(&self, text: &[u8], descriptor: Option<RawFd>) -> bool {
        let to = Some((&raw const self.address, self.length));
        let descriptors = descriptor.as_slice();
        !matches!(
            channel::send_to(self.socket.as_raw_fd(), to, text, descriptors),
            Err(libc::EAGAIN | libc::ENOBUFS | libc::ETOOMANYREFS)
        )
    }
}

/// Writes a line to standard error, unless that would block.
pub(crate) fn log_line(text: &str) {
    let mut poll = libc::pollfd { fd: 2, events: libc::POLLOUT, revents: 0 };
    // SAFETY: writes to `poll`.
    if unsafe { libc::poll(&mut poll, 1, 0) } == 1 && poll.revents == libc::POLLOUT {
        write_line(format_args!("woodward: {text}"));
    }
}

/// Writes a line to standard error and ignores errors, such as a full disk. `eprintln!` would panic on them.
pub(crate) fn write_line(text: impl fmt::Display) {
    let _ = writeln!(io::stderr(), "{text}");
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    #[test]
    fn checking_the_lock_does_not_look_like_a_running_keeper() {
        let state = std::env::temp_dir().join(format!("woodward-lock-{}", std::process::id()));
        std::fs::create_dir(&state).expect("a directory");
        let lock = lock(&state).expect("a lock").expect("nobody has it");
        let during = locked_by(&state);
        lock.set_len(0).expect("written");
        drop(lock);
        // A child forked by another test may hold the lock for a moment.
        let after = locked_by(&state);
        let text = std::fs::read_to_string(state.join(LOCK)).expect("a file");
        std::fs::remove_dir_all(&state).expect("removed");
        assert_eq!((during, after, text.as_str()), (Some(std::process::id() as i32), None, ""));
    }

    #[test]
    fn notifications_are_queued_until_a_busy_manager_can_take_them() {
        let name = format!("woodward-test-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).expect("a name");
        let manager = UnixDatagram::bind_addr(&address).expect("a socket");
        manager.set_nonblocking(true).expect("does not wait");
        let receive = || {
            let mut buffer = [0; 64];
            manager.recv(&mut buffer).ok().map(|n| String::from_utf8_lossy(&buffer[..n]).into_owned())
        };
        let mut listener = Notifier::new(&format!("@{name}")).expect("a listener");
        while listener.try_send(b"X=1", None) {}
        for text in ["STATUS=a", "RELOADING=1", "STATUS=b", "READY=1"] {
            listener.notify(text.as_bytes());
        }
        assert!(listener.has_queued() && !listener.flush(), "there is no room");
        let mut all = Vec::new();
        while let Some(text) = receive() {
            all.push(text);
            listener.flush();
        }
        all.retain(|text| text != "X=1");
        assert_eq!(all, ["RELOADING=1", "STATUS=b", "READY=1"], "of each kind the newest, in order");
        assert!(!listener.has_queued());
    }
}
