//! The code that runs in a new child between clone and exec.
//!
//! The keeper keeps running while the child shares its memory and, until the child unshares it, its
//! descriptor table. So the child only makes raw system calls, reads its [`Job`] and writes the
//! outcome into it. It must not use libc, allocate or panic.

use std::convert::Infallible;
use std::ffi::c_char;
use std::os::fd::RawFd;
use std::sync::atomic::{AtomicI32, AtomicU64, Ordering};

use crate::image::{
    BOUND, DIRECTORY_FIRST, HAS_DIRECTORY, HAS_IDS, HAS_NICE, HAS_UMASK, Header, Limit, Step,
};
use crate::start::Inherited;
use crate::sys::raw;
use crate::wire::EXTRAS;

/// The instructions for one child. All pointers point into the child's starter slot.
#[repr(C)]
pub(crate) struct Job {
    /// Nonzero while the child uses the keeper's memory. The kernel clears it
    /// (`CLONE_CHILD_CLEARTID`).
    pub alive: AtomicI32,
    /// Zero on success. Otherwise the failed [`Step`] in the upper half and its errno in the lower
    /// half. The initial value is the outcome to report if the child never runs.
    pub outcome: AtomicU64,
    pub head: Header,
    pub program: *const c_char,
    pub directory: *const c_char,
    pub argv: *const *const c_char,
    pub envp: *const *const c_char,
    pub limits: *const Limit,
    pub groups: *const u32,
    /// The descriptors to use as stdin, stdout and stderr. A negative value keeps the keeper's
    /// own.
    pub stdio: [RawFd; 3],
    /// Additional descriptors, as pairs of the number in the child and the source descriptor.
    pub extras: [(RawFd, RawFd); EXTRAS],
    pub extra_count: usize,
    /// The child does not inherit any descriptor with this number or a higher one.
    pub window_end: RawFd,
    /// The cgroup directory to enter if the clone call could not place the child there, or else a
    /// negative value.
    pub cgroup: RawFd,
    /// Where the child writes its PID, as at most [`PID_DIGITS`] digits and a NUL byte. Null if
    /// the PID is not needed.
    pub own_pid: *mut u8,
    /// The PID of the keeper, which is the child's parent.
    pub keeper_pid: u32,
    pub inherited: Inherited,
}

/// The maximum number of decimal digits in a PID.
pub(crate) const PID_DIGITS: usize = 10;

const SIG_SETMASK: usize = libc::SIG_SETMASK as usize;
const CLOSE_RANGE_UNSHARE: usize = 2;
const CLOSE_RANGE_CLOEXEC: usize = 4;

/// The entry point of the child.
///
/// # Safety
/// `job` must be the address of a [`Job`] that the keeper does not modify until `alive` is 0.
pub(crate) unsafe extern "C" fn child_main(job: usize) -> ! {
    // SAFETY: guaranteed by the caller.
    let job = unsafe { &*(job as *const Job) };
    job.outcome.store(0, Ordering::Release);
    // SAFETY: every pointer in the job points into its slot, as `set_up_and_exec` requires.
    let Err((step, errno)) = unsafe { set_up_and_exec(job) };
    job.outcome.store(encode_failure(step, errno as i32), Ordering::Release);
    loop {
        // SAFETY: this exits only the child.
        unsafe { raw(libc::SYS_exit_group, [127, 0, 0, 0, 0]) };
    }
}

/// Encodes a failure in the format of [`Job::outcome`].
#[inline(always)]
pub(crate) fn encode_failure(step: Step, errno: i32) -> u64 {
    (step as u64) << 32 | errno as u32 as u64
}

/// Pads system call arguments with zeros to a length of five.
#[inline(always)]
fn padded<const N: usize>(given: [usize; N]) -> [usize; 5] {
    let mut args = [0; 5];
    let mut i = 0;
    while i < N && i < 5 {
        // SAFETY: `i` is within both arrays.
        unsafe { *args.as_mut_ptr().add(i) = *given.as_ptr().add(i) };
        i += 1;
    }
    args
}

/// A failed step with its errno.
type Failed = (Step, isize);

/// Makes a system call and evaluates to its result. If the call fails, the function returns `step`
/// with the errno.
macro_rules! step {
    ($step:expr, $number:expr $(, $arg:expr)*) => {{
        let given = [$($arg as usize),*];
        let result = raw($number, padded(given));
        if result < 0 {
            return Err(($step, -result));
        }
        result
    }};
}

/// Runs every setup step and executes the program. Returns only on failure.
///
/// # Safety
/// The same as for [`child_main`].
unsafe fn set_up_and_exec(job: &Job) -> Result<Infallible, Failed> {
    let head = &job.head;
    // SAFETY: all pointers come from the job.
    unsafe {
        if job.cgroup >= 0 {
            let file = c"cgroup.procs".as_ptr();
            let procs = step!(
                Step::Cgroup,
                libc::SYS_openat,
                job.cgroup,
                file,
                libc::O_WRONLY | libc::O_CLOEXEC,
                0
            );
            let entered = raw(libc::SYS_write, [procs as usize, c"0".as_ptr() as usize, 1, 0, 0]);
            raw(libc::SYS_close, [procs as usize, 0, 0, 0, 0]);
            if entered < 0 {
                return Err((Step::Cgroup, -entered));
            }
        }
        step!(Step::Session, libc::SYS_setsid);

        set_up_descriptors(job)?;

        // This fails if the keeper's own limit has been lowered since. The child then keeps the
        // lower limit.
        let files = job.inherited.files.as_ptr() as usize;
        raw(libc::SYS_prlimit64, [0, libc::RLIMIT_NOFILE as usize, files, 0, 0]);
        let mut i = 0;
        while i < head.limits as usize {
            let limit = job.limits.add(i);
            step!(
                Step::Limits,
                libc::SYS_prlimit64,
                0,
                (*limit).resource,
                &raw const (*limit).soft,
                0
            );
            i += 1;
        }

        if head.flags & HAS_NICE != 0 {
            step!(Step::Nice, libc::SYS_setpriority, libc::PRIO_PROCESS, 0, head.nice);
        }
        if head.flags & HAS_UMASK != 0 {
            raw(libc::SYS_umask, [head.umask as usize, 0, 0, 0, 0]);
        }

        let directory_flags = head.flags & (HAS_DIRECTORY | DIRECTORY_FIRST);
        if directory_flags == HAS_DIRECTORY | DIRECTORY_FIRST {
            step!(Step::Directory, libc::SYS_chdir, job.directory);
        }
        if head.flags & HAS_IDS != 0 {
            step!(Step::Groups, libc::SYS_setgroups, head.groups, job.groups);
            step!(Step::Group, libc::SYS_setresgid, head.gid, head.gid, head.gid);
            step!(Step::User, libc::SYS_setresuid, head.uid, head.uid, head.uid);
        }

        if head.flags & BOUND != 0 {
            // This must follow the change of user, which would clear the setting. The signal is not
            // sent if the keeper has already died, so check the parent as well.
            step!(Step::Lease, libc::SYS_prctl, libc::PR_SET_PDEATHSIG, libc::SIGKILL, 0, 0, 0);
            if raw(libc::SYS_getppid, [0; 5]) != job.keeper_pid as isize {
                return Err((Step::Lease, libc::ESRCH as isize));
            }
        }
        if directory_flags == HAS_DIRECTORY {
            step!(Step::Directory, libc::SYS_chdir, job.directory);
        }

        if !job.own_pid.is_null() {
            write_own_pid(job.own_pid);
        }

        raw(libc::SYS_prctl, [libc::PR_SET_TIMERSLACK as usize, job.inherited.slack, 0, 0, 0]);

        // The clone has reset the signal handlers, but ignored signals are still ignored.
        let default = [0usize; 4];
        i = 1;
        while i <= 64 {
            if job.inherited.ignored >> (i - 1) & 1 == 1 {
                raw(libc::SYS_rt_sigaction, [i, default.as_ptr() as usize, 0, 8, 0]);
            }
            i += 1;
        }
        let none = 0u64;
        raw(libc::SYS_rt_sigprocmask, [SIG_SETMASK, &raw const none as usize, 0, 8, 0]);

        let failed = raw(
            libc::SYS_execve,
            [job.program as usize, job.argv as usize, job.envp as usize, 0, 0],
        );
        Err((Step::Execute, -failed))
    }
}

/// Gives the child its own descriptor table, with the standard and additional descriptors in their
/// places.
///
/// # Safety
/// The same as for [`child_main`].
unsafe fn set_up_descriptors(job: &Job) -> Result<(), Failed> {
    // SAFETY: all pointers come from the job. Once the table is unshared, the descriptors are the
    // child's own copies.
    unsafe {
        // The child still shares the keeper's descriptor table, so it must not change any of the
        // keeper's descriptors before this call.
        let unshared = raw(
            libc::SYS_close_range,
            [job.window_end as usize, u32::MAX as usize, CLOSE_RANGE_UNSHARE, 0, 0],
        );
        if unshared < 0 {
            step!(Step::Descriptors, libc::SYS_unshare, libc::CLONE_FILES);
        }
        raw(libc::SYS_close_range, [3, u32::MAX as usize, CLOSE_RANGE_CLOEXEC, 0, 0]);

        let mut i = 0;
        while i < 3 {
            let source = *job.stdio.as_ptr().add(i);
            if source >= 0 {
                step!(Step::Descriptors, libc::SYS_dup3, source, i, 0);
            }
            i += 1;
        }

        // Sources and targets both have low numbers and may overlap. So first copy all sources
        // above the targets, then copy each to its target.
        let mut moved = [0isize; EXTRAS];
        let mut above = 3;
        i = 0;
        while i < job.extra_count {
            let target = (*job.extras.as_ptr().add(i)).0;
            above = if target >= above { target + 1 } else { above };
            i += 1;
        }

        i = 0;
        while i < job.extra_count {
            let source = (*job.extras.as_ptr().add(i)).1;
            *moved.as_mut_ptr().add(i) =
                step!(Step::Descriptors, libc::SYS_fcntl, source, libc::F_DUPFD_CLOEXEC, above);
            i += 1;
        }

        i = 0;
        while i < job.extra_count {
            let target = (*job.extras.as_ptr().add(i)).0;
            step!(Step::Descriptors, libc::SYS_dup3, *moved.as_ptr().add(i), target, 0);
            i += 1;
        }
    }
    Ok(())
}

/// Writes the child's PID in decimal, followed by a NUL byte.
///
/// # Safety
/// `to` must have room for [`PID_DIGITS`] digits and the NUL byte.
unsafe fn write_own_pid(to: *mut u8) {
    // SAFETY: guaranteed by the caller.
    unsafe {
        let mut left = raw(libc::SYS_getpid, [0; 5]) as usize;
        let mut length = 0;
        let mut rest = left;
        while rest > 0 {
            rest /= 10;
            length += 1;
        }
        to.add(length).write(0);
        while length > 0 {
            length -= 1;
            to.add(length).write(b'0' + (left % 10) as u8);
            left /= 10;
        }
    }
}
