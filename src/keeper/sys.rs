//! System calls. The raw calls are for the child, which shares the keeper's memory and must not
//! touch libc's `errno`. The small safe wrappers are for the keeper's event loop.

use std::io::{self, Read};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::time::Duration;

pub(crate) use crate::signal::kill;

/// Makes a system call without libc. A negative result is `-errno`.
///
/// # Safety
/// The arguments must be valid for the system call.
#[inline(always)]
pub(crate) unsafe fn raw(number: libc::c_long, args: [usize; 5]) -> isize {
    let result: isize;
    let [a, b, c, d, e] = args;
    // SAFETY: this follows the kernel's calling convention, and the caller vouches for the
    // arguments.
    unsafe {
        #[cfg(target_arch = "x86_64")]
        std::arch::asm!("syscall", inlateout("rax") number as isize => result, in("rdi") a, in("rsi") b, in("rdx") c,
            in("r10") d, in("r8") e, lateout("rcx") _, lateout("r11") _, options(nostack));
        #[cfg(target_arch = "aarch64")]
        std::arch::asm!("svc 0", in("x8") number, inlateout("x0") a as isize => result, in("x1") b, in("x2") c, in("x3") d,
            in("x4") e, options(nostack));
    }
    result
}

/// Makes the clone system call `number` with `args`, and runs `entry(argument)` in the child. The
/// arguments must give the child its own stack. A negative result is `-errno`.
///
/// # Safety
/// `entry` must never return, and must not touch anything that the parent may be using.
#[inline(never)]
pub(crate) unsafe fn clone_into(
    number: libc::c_long,
    args: [usize; 5],
    entry: unsafe extern "C" fn(usize) -> !,
    argument: usize,
) -> isize {
    let result: isize;
    let [a, b, c, d, e] = args;
    // SAFETY: the parent continues unchanged. The child has its own stack and calls `entry`
    // immediately.
    unsafe {
        #[cfg(target_arch = "x86_64")]
        std::arch::asm!(
            "syscall",
            "test rax, rax",
            "jnz 2f",
            "xor ebp, ebp",
            "mov rdi, r12",
            "call r13",
            "ud2",
            "2:",
            inlateout("rax") number as isize => result, in("rdi") a, in("rsi") b, in("rdx") c, in("r10") d, in("r8") e,
            in("r12") argument, in("r13") entry, lateout("rcx") _, lateout("r11") _,
        );

        #[cfg(target_arch = "aarch64")]
        std::arch::asm!(
            "svc 0",
            "cbnz x0, 2f",
            "mov x29, xzr",
            "mov x0, x21",
            "blr x20",
            "brk 1",
            "2:",
            in("x8") number, inlateout("x0") a as isize => result, in("x1") b, in("x2") c, in("x3") d, in("x4") e,
            in("x21") argument, in("x20") entry,
        );
    }
    result
}

/// Converts the result of a libc call, turning a negative value into the error in `errno`.
pub(crate) fn check(result: i32) -> io::Result<i32> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// Like [`check`], for calls that return a new descriptor.
pub(crate) fn owned(result: i32) -> io::Result<OwnedFd> {
    // SAFETY: the descriptor is new and has no other owner.
    check(result).map(|fd| unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Returns the monotonic clock time in nanoseconds.
pub(crate) fn now() -> u64 {
    let mut t = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: writes to `t`.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &mut t) };
    t.tv_sec as u64 * 1_000_000_000 + t.tv_nsec as u64
}

/// Duplicates `fd` to exactly `number`, with close-on-exec set.
pub(crate) fn copy_to(fd: RawFd, number: RawFd) -> io::Result<()> {
    // SAFETY: the call takes no pointers, and the keeper owns `number`.
    check(unsafe { libc::dup3(fd, number, libc::O_CLOEXEC) }).map(drop)
}

/// Duplicates `fd` to a number of at least `least`, with close-on-exec set.
pub(crate) fn copy_above(fd: RawFd, least: RawFd) -> io::Result<OwnedFd> {
    // SAFETY: the call takes no pointers.
    owned(unsafe { libc::fcntl(fd, libc::F_DUPFD_CLOEXEC, least) })
}

/// Sets or clears the close-on-exec flag of a descriptor.
pub(crate) fn close_on_exec(fd: RawFd, close: bool) {
    // SAFETY: the call takes no pointers.
    unsafe { libc::fcntl(fd, libc::F_SETFD, if close { libc::FD_CLOEXEC } else { 0 }) };
}

/// Marks all descriptors from `least` upward as close-on-exec.
pub(crate) fn close_all_on_exec(least: RawFd) {
    const CLOEXEC: libc::c_uint = 4;
    // SAFETY: the call takes no pointers.
    if unsafe {
        libc::syscall(libc::SYS_close_range, least as libc::c_uint, libc::c_uint::MAX, CLOEXEC)
    } == 0
    {
        return;
    }
    // Before Linux 5.11, or if a container blocks the call, mark them one by one. Without `/proc`,
    // inherited descriptors stay unmarked.
    let numbers = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let open: Vec<RawFd> =
        numbers.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    for fd in open.into_iter().filter(|&fd| fd >= least) {
        close_on_exec(fd, true);
    }
}

/// Renumbers a descriptor to `least` or above, if such a number is free.
pub(crate) fn move_above(fd: &mut OwnedFd, least: RawFd) {
    if fd.as_raw_fd() < least
        && let Ok(above) = copy_above(fd.as_raw_fd(), least)
    {
        *fd = above;
    }
}

/// Creates a pipe and returns its read end and its write end.
pub(crate) fn pipe() -> io::Result<(OwnedFd, OwnedFd)> {
    let mut ends = [0; 2];
    // SAFETY: writes to `ends`.
    check(unsafe { libc::pipe2(ends.as_mut_ptr(), libc::O_CLOEXEC) })?;
    // SAFETY: both descriptors are new.
    Ok(unsafe { (OwnedFd::from_raw_fd(ends[0]), OwnedFd::from_raw_fd(ends[1])) })
}

/// Creates a pair of non-blocking `SOCK_SEQPACKET` sockets.
pub(crate) fn channel() -> io::Result<(OwnedFd, OwnedFd)> {
    let mut ends = [0; 2];
    let kind = libc::SOCK_SEQPACKET | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
    // SAFETY: writes to `ends`.
    check(unsafe { libc::socketpair(libc::AF_UNIX, kind, 0, ends.as_mut_ptr()) })?;
    // SAFETY: both descriptors are new.
    Ok(unsafe { (OwnedFd::from_raw_fd(ends[0]), OwnedFd::from_raw_fd(ends[1])) })
}

/// Opens `path` with close-on-exec set.
pub(crate) fn open(path: &std::ffi::CStr, flags: i32) -> io::Result<OwnedFd> {
    // SAFETY: the path is a valid C string.
    owned(unsafe { libc::open(path.as_ptr(), flags | libc::O_CLOEXEC) })
}

/// The buffer size for the contents of `/proc/PID/stat`.
pub(crate) const STAT_SIZE: usize = 1024;

/// Reads `/proc/PID/stat` with a single `read` call. To kill processes that keep forking, the scan
/// must be faster than they are.
pub(crate) fn read_stat(pid: i32, text: &mut [u8; STAT_SIZE]) -> Option<&[u8]> {
    let length = std::fs::File::open(format!("/proc/{pid}/stat")).ok()?.read(text).ok()?;
    text.get(..length)
}

/// Redirects standard input, output and error to `/dev/null`.
pub(crate) fn redirect_stdio_to_null() {
    if let Ok(null) = open(c"/dev/null", libc::O_RDWR) {
        for standard in 0..=2 {
            // SAFETY: the call takes no pointers, and nothing in this process owns these three
            // descriptors.
            unsafe { libc::dup2(null.as_raw_fd(), standard) };
        }
    }
}

/// An epoll instance. Each descriptor is registered with a `u64` that is returned with its events.
pub(crate) struct Epoll(OwnedFd);

impl Epoll {
    pub fn new() -> io::Result<Epoll> {
        // SAFETY: the call takes no pointers.
        owned(unsafe { libc::epoll_create1(libc::EPOLL_CLOEXEC) }).map(Epoll)
    }

    pub fn fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }

    fn control(&self, operation: i32, fd: RawFd, events: i32, data: u64) -> io::Result<()> {
        let mut event = libc::epoll_event { events: events as u32, u64: data };
        // SAFETY: reads `event`.
        check(unsafe { libc::epoll_ctl(self.fd(), operation, fd, &mut event) }).map(drop)
    }

    pub fn add(&self, fd: RawFd, events: i32, data: u64) -> io::Result<()> {
        self.control(libc::EPOLL_CTL_ADD, fd, events, data)
    }

    pub fn change(&self, fd: RawFd, events: i32, data: u64) -> io::Result<()> {
        self.control(libc::EPOLL_CTL_MOD, fd, events, data)
    }

    /// Unregisters a descriptor. Always call this before closing it, because a child that has not
    /// reached exec may have a copy that would keep the registration alive.
    pub fn remove(&self, fd: RawFd) {
        let _ = self.control(libc::EPOLL_CTL_DEL, fd, 0, 0);
    }

    /// Waits for events and returns how many there are. A timeout of `None` waits forever. Before
    /// Linux 5.11, the timeout is rounded up to whole milliseconds.
    pub fn wait(&self, events: &mut [libc::epoll_event], timeout: Option<Duration>) -> usize {
        let spec = timeout.map(|t| libc::timespec {
            tv_sec: t.as_secs() as libc::time_t,
            tv_nsec: libc::c_long::from(t.subsec_nanos() as i32),
        });
        let spec_at = spec.as_ref().map_or(std::ptr::null(), std::ptr::from_ref);
        let fd = self.fd();
        let at = events.as_mut_ptr();
        let length = events.len() as libc::c_int;

        // SAFETY: writes at most `length` events.
        let mut n = unsafe {
            libc::syscall(
                libc::SYS_epoll_pwait2,
                fd,
                at,
                length,
                spec_at,
                std::ptr::null::<libc::sigset_t>(),
                8usize,
            )
        };

        // Old kernels lack this call, and old container runtimes block calls that they do not know.
        if n < 0
            && matches!(io::Error::last_os_error().raw_os_error(), Some(libc::ENOSYS | libc::EPERM))
        {
            let millis = timeout.map_or(-1, |t| t.as_micros().div_ceil(1000).min(1 << 30) as i32);
            // SAFETY: writes at most `length` events.
            n = unsafe { libc::epoll_wait(fd, at, length, millis) }.into();
        }
        usize::try_from(n).unwrap_or(0)
    }
}

// ---- pidfds ----

/// Opens a pidfd for the process that currently has this PID.
pub(crate) fn pidfd_open(pid: i32) -> Option<OwnedFd> {
    // SAFETY: the call takes no pointers.
    let fd = unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) };
    owned(fd as i32).ok()
}

/// Returns the inode number of a pidfd, which is unique until the next boot. Returns `None` before
/// Linux 6.9, where all pidfds share one inode.
pub(crate) fn pidfd_inode(pidfd: RawFd) -> Option<u64> {
    const PIDFS: i64 = 0x5049_4446;
    // SAFETY: both structures are valid when zeroed, and the calls write only to them.
    unsafe {
        let mut system: libc::statfs = std::mem::zeroed();
        let mut file: libc::stat = std::mem::zeroed();
        let known = libc::fstatfs(pidfd, &mut system) == 0
            && system.f_type as i64 == PIDFS
            && libc::fstat(pidfd, &mut file) == 0;
        known.then_some(file.st_ino)
    }
}

/// Sends a signal to a process or, with `group`, to the process group that it created. Returns
/// false if the kernel does not support or permit this.
pub(crate) fn pidfd_signal(pidfd: RawFd, signal: i32, group: bool) -> bool {
    const PROCESS_GROUP: usize = 1 << 2;
    let flags = if group { PROCESS_GROUP } else { 0 };
    // SAFETY: a null `siginfo_t` pointer is allowed.
    let sent =
        unsafe { libc::syscall(libc::SYS_pidfd_send_signal, pidfd, signal, 0usize, flags) == 0 };
    sent || !matches!(
        io::Error::last_os_error().raw_os_error(),
        Some(libc::ENOSYS | libc::EINVAL | libc::EPERM)
    )
}

pub(crate) fn sleep(time: Duration) {
    // SAFETY: with no descriptors, the call only sleeps.
    unsafe { libc::poll(std::ptr::null_mut(), 0, time.as_millis() as libc::c_int) };
}

/// Waits up to `within` and returns whether `fd` is readable. A pidfd is readable once its process
/// has exited.
pub(crate) fn readable(fd: RawFd, within: Duration) -> bool {
    let mut poll = libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
    // SAFETY: writes to `poll`.
    unsafe { libc::poll(&mut poll, 1, within.as_millis() as libc::c_int) == 1 && poll.revents != 0 }
}

/// Returns the exit status of a reaped process, in the format of `wait`. Returns `None` if the
/// process has not been reaped, and before Linux 6.15, which does not keep the status.
pub(crate) fn pidfd_exit_status(pidfd: RawFd) -> Option<i32> {
    const EXIT: u64 = 1 << 3;
    /// The first version of the kernel's `struct pidfd_info`.
    #[repr(C)]
    #[derive(Default)]
    struct Info {
        mask: u64,
        cgroup: u64,
        numbers: [u32; 12],
    }
    const _: () = assert!(size_of::<Info>() == 64);
    // _IOWR(0xFF, 11, struct pidfd_info)
    const GET_INFO: libc::c_ulong = 3 << 30 | 64 << 16 | 0xff << 8 | 11;
    let mut info = Info { mask: EXIT, ..Info::default() };
    // SAFETY: writes 64 bytes into `info`.
    let result = unsafe { libc::ioctl(pidfd, GET_INFO as _, &raw mut info) };
    (result == 0 && info.mask & EXIT != 0).then_some(info.numbers[11] as i32)
}

/// Returns the boot clock time in nanoseconds.
pub(crate) fn since_boot() -> u64 {
    let mut t = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: writes to `t`.
    unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &mut t) };
    t.tv_sec as u64 * 1_000_000_000 + t.tv_nsec as u64
}

/// Returns the wall clock time in nanoseconds since the Unix epoch.
pub(crate) fn wall() -> i64 {
    let mut t = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: writes to `t`.
    unsafe { libc::clock_gettime(libc::CLOCK_REALTIME, &mut t) };
    t.tv_sec * 1_000_000_000 + t.tv_nsec
}

/// Returns the length of a clock tick in nanoseconds.
pub(crate) fn tick_nanos() -> u64 {
    // SAFETY: the call takes no pointers.
    let per_second = unsafe { libc::sysconf(libc::_SC_CLK_TCK) };
    1_000_000_000 / u64::try_from(per_second).unwrap_or(100).max(1)
}

/// Returns whether the effective user is root, who may inspect all other processes.
pub(crate) fn is_root() -> bool {
    // SAFETY: the call takes no arguments.
    unsafe { libc::geteuid() == 0 }
}

/// Returns the access control list of a file in the format of Linux, or `None` if it has none.
pub fn access_control_list(path: &std::ffi::CStr) -> Option<Vec<u8>> {
    const XATTR_SIZE_MAX: usize = 64 << 10;

    let name = c"system.posix_acl_access";
    let mut list = vec![0u8; XATTR_SIZE_MAX];
    // SAFETY: both strings end with NUL, and `list` is writable for the given length.
    let size = unsafe {
        libc::getxattr(path.as_ptr(), name.as_ptr(), list.as_mut_ptr().cast(), list.len())
    };
    list.truncate(usize::try_from(size).ok()?);
    Some(list)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epoll_waits_correctly_without_epoll_pwait2() {
        for errno in [libc::ENOSYS, libc::EPERM] {
            let (found, waited) = crate::old_kernel::with_failing_syscalls(
                &[(libc::SYS_epoll_pwait2, errno)],
                || {
                    let (reader, writer) = pipe().expect("a pipe");
                    let epoll = Epoll::new().expect("an epoll");
                    epoll.add(reader.as_raw_fd(), libc::EPOLLIN, 7).expect("added");
                    let mut events = [libc::epoll_event { events: 0, u64: 0 }; 4];
                    let begun = now();
                    let nothing = epoll.wait(&mut events, Some(Duration::from_millis(20)));
                    let waited = Duration::from_nanos(now() - begun);
                    drop(writer);
                    ((nothing, epoll.wait(&mut events, None), { events[0].u64 }), waited)
                },
            );
            assert_eq!(found, (0, 1, 7), "epoll_pwait2 answers {errno}");
            assert!(waited >= Duration::from_millis(20), "{waited:?}");
        }
    }

    #[test]
    fn inherited_descriptors_are_closed_on_exec_without_close_range() {
        for errno in [libc::ENOSYS, libc::EINVAL, libc::EPERM] {
            let flags =
                crate::old_kernel::with_failing_syscalls(&[(libc::SYS_close_range, errno)], || {
                    // SAFETY: the descriptor is new, and its number is too high for other tests to
                    // use.
                    let inherited =
                        owned(unsafe { libc::fcntl(2, libc::F_DUPFD, 700) }).expect("a descriptor");
                    close_all_on_exec(inherited.as_raw_fd());
                    // SAFETY: the call takes no pointers.
                    unsafe { libc::fcntl(inherited.as_raw_fd(), libc::F_GETFD) }
                });
            assert_eq!(flags, libc::FD_CLOEXEC, "close_range answers {errno}");
        }
    }
}
