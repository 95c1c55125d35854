//! File system calls on paths that a user has chosen. Any such call can block for ever, for example
//! on a dead NFS server.
//!
//! [`cached_stat`] answers from the kernel's caches without blocking, which covers the restart of
//! an ordinary service. Every other call runs on a thread of its own: [`within`] waits for that
//! thread up to a timeout, and [`in_background`] lets the daemon's event loop go on meanwhile.
//!
//! The root file system, `/run` and `/dev/shm` are used directly. They hold woodward's program and
//! run state, so it cannot work without them anyway.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak, mpsc};
use std::task::{Context, Poll, Waker};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, AtFlags, OFlag, OpenHow, ResolveFlag, openat2};
use nix::sys::signal::SigSet;
use nix::sys::stat::{FileStat, fstatat};

use super::READ_TIMEOUT;
use crate::util::sync::Locked;

/// How long a check that can only produce a warning waits for a file system.
pub const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the event loop waits for a background call. Calls on a healthy file system thus finish
/// in the order given.
const GRACE: Duration = Duration::from_millis(50);

/// Linux 5.12: fail with `EAGAIN` instead of asking a file system. See openat2(2).
const RESOLVE_CACHED: ResolveFlag = ResolveFlag::from_bits_retain(0x20);
/// `AT_STATX_DONT_SYNC`: use the cached attributes of a remote file. Linux accepts it in `fstatat`
/// as in `statx`.
const DONT_SYNC: AtFlags = AtFlags::from_bits_retain(0x4000);

/// The file system on which a call for some path would block.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Blocker {
    Device(libc::dev_t),
    /// It is not known which file system is behind this path.
    Behind(PathBuf),
}

/// The threads that [`within`] has given up on, and when each began.
static STUCK: Mutex<Vec<(Blocker, Instant, JoinHandle<()>)>> = Mutex::new(Vec::new());
/// The mutex behind each [`Turn`], by key.
static TURNS: Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>> = Mutex::new(BTreeMap::new());
/// The number of background calls that have outlasted [`GRACE`] and still run.
static OVERDUE: AtomicUsize = AtomicUsize::new(0);

/// Looks a path up in the kernel's caches only. `None`: a file system would have to be asked.
fn lookup(path: &Path, follow: bool) -> Option<io::Result<FileStat>> {
    let (open, stat) = if follow {
        (OFlag::empty(), AtFlags::empty())
    } else {
        (OFlag::O_NOFOLLOW, AtFlags::AT_SYMLINK_NOFOLLOW)
    };
    let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC | open).resolve(RESOLVE_CACHED);
    match openat2(AT_FDCWD, path, how) {
        Ok(_) => Some(fstatat(AT_FDCWD, path, DONT_SYNC | stat).map_err(Into::into)),
        Err(error @ (Errno::ENOENT | Errno::ENOTDIR)) => Some(Err(error.into())),
        // This includes an older kernel, and a seccomp filter that forbids the call.
        Err(_) => None,
    }
}

/// Returns the last cached file on the way to `path`, and the path of the next step if there is
/// one.
fn last_cached(path: &Path) -> Option<(FileStat, Option<&Path>)> {
    let mut next = None;
    for above in path.ancestors() {
        let named = if above.as_os_str().is_empty() { Path::new(".") } else { above };
        if let Some(Ok(stat)) = lookup(named, true) {
            return Some((stat, next));
        }
        next = Some(above);
    }
    None
}

/// Returns whether a file is on a device, without asking a file server for the file's attributes.
pub fn is_on_device(path: &Path, device: libc::dev_t) -> bool {
    fstatat(AT_FDCWD, path, DONT_SYNC).is_ok_and(|stat| stat.st_dev == device)
}

fn is_essential(device: libc::dev_t) -> bool {
    ["/", "/run", "/dev/shm"].into_iter().any(|path| is_on_device(Path::new(path), device))
}

/// Returns whether `path` certainly is, or would be created, on a file system that is used
/// directly.
pub fn is_safe(path: &Path) -> bool {
    let Some((_, next)) = last_cached(path).filter(|(stat, _)| is_essential(stat.st_dev)) else {
        return false;
    };
    // Mount points are always cached, so the next step stays on this file system unless it is a
    // symbolic link.
    next.is_none_or(|next| {
        match fstatat(AT_FDCWD, next, DONT_SYNC | AtFlags::AT_SYMLINK_NOFOLLOW) {
            Ok(stat) => next == path && stat.st_mode & libc::S_IFMT != libc::S_IFLNK,
            Err(_) => true,
        }
    })
}

fn blocker(path: &Path) -> Blocker {
    match last_cached(path) {
        // The step itself is cached, but its target is not: it is a symbolic link.
        Some((_, Some(next))) if matches!(lookup(next, false), Some(Ok(_))) => {
            Blocker::Behind(next.into())
        }
        Some((stat, _)) if !is_essential(stat.st_dev) => Blocker::Device(stat.st_dev),
        _ => Blocker::Behind(path.into()),
    }
}

/// Returns the file system that `path` leads to, as far as that is known without blocking.
pub fn cached_device(path: &Path) -> Option<libc::dev_t> {
    last_cached(path).map(|(stat, _)| stat.st_dev)
}

/// Returns the attributes of a file if that is possible without blocking, and otherwise
/// [`ErrorKind::WouldBlock`].
pub fn cached_stat(path: &Path) -> io::Result<FileStat> {
    lookup(path, true).unwrap_or_else(|| {
        if is_safe(path) { blocking_stat(path) } else { Err(ErrorKind::WouldBlock.into()) }
    })
}

/// Returns the attributes of a file, however long that takes.
pub fn blocking_stat(path: &Path) -> io::Result<FileStat> {
    Ok(nix::sys::stat::stat(path)?)
}

/// Returns the attributes of a file, or [`ErrorKind::TimedOut`] after [`CHECK_TIMEOUT`].
pub fn stat(path: &Path) -> io::Result<FileStat> {
    lookup(path, true).unwrap_or_else(|| within(path, CHECK_TIMEOUT, blocking_stat))
}

/// Returns the target of a symbolic link, or [`ErrorKind::TimedOut`] after [`CHECK_TIMEOUT`].
pub(crate) fn read_link(path: &Path) -> io::Result<PathBuf> {
    match lookup(path, false).transpose()? {
        Some(stat) if stat.st_mode & libc::S_IFMT != libc::S_IFLNK => {
            Err(ErrorKind::InvalidInput.into())
        }
        Some(stat) if is_essential(stat.st_dev) => path.read_link(),
        _ => within(path, CHECK_TIMEOUT, Path::read_link),
    }
}

/// Returns whether an error of [`cached_stat`] or [`stat`] means that the file system has not
/// answered.
pub fn is_unanswered(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}

/// Returns whether these are the attributes of a directory.
pub fn is_directory(stat: &FileStat) -> bool {
    stat.st_mode & libc::S_IFMT == libc::S_IFDIR
}

/// Returns the error for a call that was given up.
pub fn timed_out() -> io::Error {
    io::Error::new(ErrorKind::TimedOut, "the file system does not respond")
}

fn spawn(work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name("woodward-files".to_owned()).spawn(|| {
        // The thread may outlive its caller, and must not take a signal that the process blocks
        // later.
        let _ = SigSet::all().thread_block();
        work();
    })
}

/// Makes a call for `path`, and gives up after `timeout`. While one call on a file system has been
/// stuck for that long, further calls on it fail at once, so a thousand paths on one hung mount
/// cost one timeout and one thread.
pub fn within<T: Send + 'static>(
    path: &Path,
    timeout: Duration,
    call: impl Fn(&Path) -> io::Result<T> + Clone + Send + 'static,
) -> io::Result<T> {
    if is_safe(path) {
        return call(path);
    }

    {
        let mut stuck = STUCK.locked();
        stuck.retain(|(.., thread)| !thread.is_finished());
        if stuck.iter().any(|(at, since, _)| since.elapsed() >= timeout && *at == blocker(path)) {
            return Err(timed_out());
        }
    }

    let (sender, receiver) = mpsc::channel();
    let its_call = call.clone();
    let its_path = path.to_owned();
    #[allow(clippy::disallowed_methods, reason = "this module is below `os`, which has the clock")]
    let since = Instant::now();
    let Ok(thread) = spawn(move || drop(sender.send(its_call(&its_path)))) else {
        // A host that is out of threads must still be able to read its files.
        return call(path);
    };

    match receiver.recv_timeout(timeout) {
        Ok(result) => {
            // The process may go on to become the keeper, which has one thread.
            let _ = thread.join();
            result
        }
        Err(_) => {
            STUCK.locked().push((blocker(path), since, thread));
            Err(timed_out())
        }
    }
}

/// Makes a long series of calls for `path`, and gives up once `calls` has not advanced its counter
/// for [`READ_TIMEOUT`]. While that thread is stuck, further series for the path fail at once.
pub(crate) fn while_advancing<T: Send + 'static>(
    path: &Path,
    calls: impl FnOnce(&Path, &AtomicUsize) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let place = Blocker::Behind(path.to_owned());
    if STUCK.locked().iter().any(|(at, _, thread)| *at == place && !thread.is_finished()) {
        return Err(timed_out());
    }

    let (sender, receiver) = mpsc::channel();
    let steps = Arc::new(AtomicUsize::new(0));
    let its_path = path.to_owned();
    let its_steps = steps.clone();
    #[allow(clippy::disallowed_methods, reason = "this module is below `os`, which has the clock")]
    let since = Instant::now();
    let thread = spawn(move || drop(sender.send(calls(&its_path, &its_steps))))?;

    loop {
        match receiver.recv_timeout(READ_TIMEOUT) {
            Ok(result) => return result,
            Err(_) if steps.swap(0, Ordering::Relaxed) > 0 => {}
            Err(_) => {
                STUCK.locked().push((place, since, thread));
                return Err(timed_out());
            }
        }
    }
}

/// The exclusive right to make the calls of one key.
struct Turn(String, tokio::sync::OwnedMutexGuard<()>);

impl Turn {
    async fn take(key: String) -> Turn {
        let mutex = {
            let mut turns = TURNS.locked();
            let entry = turns.entry(key.clone()).or_default();
            let mutex = entry.upgrade().unwrap_or_default();
            *entry = Arc::downgrade(&mutex);
            mutex
        };
        Turn(key, mutex.lock_owned().await)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut turns = TURNS.locked();
        if Arc::strong_count(tokio::sync::OwnedMutexGuard::mutex(&self.1)) == 1 {
            turns.remove(&self.0);
        }
    }
}

/// Counts a call in [`OVERDUE`] until it is dropped.
struct Overdue;

impl Drop for Overdue {
    fn drop(&mut self) {
        OVERDUE.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Makes a call on a thread of its own, however long it takes.
///
/// Calls with the same `purpose` and `paths` run one after the other, so retrying a hung call needs
/// no further thread. Once a path leads to another file system, for example after `umount -l`, new
/// calls no longer wait for the hung one.
pub async fn in_background<T: Send + 'static>(
    purpose: &str,
    paths: &[&Path],
    call: impl Fn() -> T + Clone + Send + 'static,
) -> T {
    let places: Vec<(&Path, Blocker)> = paths.iter().map(|path| (*path, blocker(path))).collect();
    let turn = Turn::take(format!("{purpose} {places:?}")).await;

    let (sender, result) = tokio::sync::oneshot::channel();
    let (running, finished) = mpsc::channel::<()>();
    let (mark_overdue, mark) = mpsc::channel();
    let its_call = call.clone();
    let spawned = spawn(move || {
        let value = its_call();
        drop((turn, mark));
        drop((sender.send(value), running));
    });

    if spawned.is_ok()
        && OVERDUE.load(Ordering::Relaxed) == 0
        && finished.recv_timeout(GRACE) == Err(mpsc::RecvTimeoutError::Timeout)
    {
        OVERDUE.fetch_add(1, Ordering::Relaxed);
        // The mark stays in the channel until the thread drops the receiver.
        let _ = mark_overdue.send(Overdue);
    }
    drop(mark_overdue);

    // A host that is out of threads must still be able to start its services.
    result.await.unwrap_or_else(|_| call())
}

/// A future that [`try_now`] has started.
pub type Unfinished<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Returns the output of a future if it is ready at once, and otherwise the future, to be awaited
/// in a task.
pub fn try_now<T>(future: impl Future<Output = T> + Send + 'static) -> Result<T, Unfinished<T>> {
    let mut future: Unfinished<T> = Box::pin(future);
    match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => Ok(value),
        Poll::Pending => Err(future),
    }
}

/// A task that is aborted when this value is dropped.
pub struct Task(pub tokio::task::AbortHandle);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}
