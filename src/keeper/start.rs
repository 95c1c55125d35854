//! Starts processes from images without ever waiting for their exec.
//!
//! A *starter slot* holds what one child needs between clone and exec: a stack, a [`Job`], a copy
//! of the image, and a *window*, which is a set of low descriptor numbers.
//!
//! The clone uses `CLONE_VM | CLONE_FILES` without `CLONE_VFORK`. This copies neither memory nor
//! descriptors, and the keeper keeps running. The slot therefore belongs to the child until the
//! kernel clears `alive`, which happens on exec or exit. When the child unshares its descriptor
//! table, it copies nothing above its window. So the cost of a start does not depend on how many
//! descriptors the keeper has.
//!
//! At most two starts per CPU are in progress, not counting any that have taken longer than
//! [`HUNG_START`]. If every slot is in use, further starts wait.
//!
//! The kernel does not signal a successful exec, so the keeper polls. It checks at every wake-up,
//! and sets a timer to a quarter of the age of the newest start.

#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;

use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicI32, AtomicU64, Ordering};

use crate::child::{self, Job, PID_DIGITS};
use crate::image::{Header, MAX_IMAGE, Stdin, Step, ValidImage};
use crate::sys;
use crate::wire::{EXTRAS, KILLED_ON_ENTRY};

/// The age in nanoseconds at which a start stops counting toward the concurrency limit.
pub(crate) const HUNG_START: u64 = 100_000_000;

const STACK: usize = 64 << 10;
/// The inaccessible bytes below the stack. `mprotect` rounds up to whole pages, so this is the
/// largest page size of aarch64.
const GUARD: usize = 64 << 10;
/// The bytes that are reserved for the job.
const JOB: usize = 4 << 10;
const _: () = assert!(size_of::<Job>() <= JOB);
/// The number of descriptors in a window: the output, the cgroup and the extra descriptors.
const WINDOW: usize = 2 + EXTRAS;
/// The size of a slot in bytes: the guard, the stack, the job, and the image with its pointer
/// arrays.
const SLOT_SIZE: usize = GUARD + STACK + JOB + MAX_IMAGE;
const MAX_SLOTS: usize = 64;
/// The child writes its own PID into an extra environment variable that has this prefix and room
/// for [`PID_DIGITS`] digits.
const OWN_PID: &[u8] = b"LISTEN_PID=";

const CLONE_CLEAR_SIGHAND: u64 = 1 << 32;
const CLONE_INTO_CGROUP: u64 = 1 << 33;

/// Returns the lowest descriptor number that is safely above the windows of this many slots.
pub(crate) fn first_fd_above_windows(slots: usize) -> RawFd {
    (slots * WINDOW + 64) as RawFd
}

/// The step at which a start failed, and its errno.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub step: Step,
    pub errno: i32,
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}: {}", self.step, io::Error::from_raw_os_error(self.errno))
    }
}

/// The failure of a start whose failover group has no valid lease.
pub(crate) const NO_LEASE: Failure = Failure { step: Step::Lease, errno: libc::ESTALE };

impl Failure {
    fn at(step: Step) -> impl Fn(io::Error) -> Failure {
        move |e| Failure { step, errno: e.raw_os_error().unwrap_or(libc::EIO) }
    }
}

/// The location of the image for a start.
pub(crate) enum ImageSource<'a> {
    File(RawFd, usize),
    Bytes(&'a [u8]),
}

/// The parameters of one start. The caller keeps ownership of the descriptors, and may close them
/// once [`Starter::start`] returns.
pub(crate) struct StartRequest<'a> {
    pub image: ImageSource<'a>,
    pub additions: &'a [u8],
    pub output: Option<RawFd>,
    pub cgroup: Option<RawFd>,
    pub extras: &'a [(u32, OwnedFd)],
    /// Whether the process's group has a valid lease. An image that is marked as bound is started
    /// only if this is set.
    pub has_lease: bool,
}

/// A child that has just been cloned.
pub(crate) struct ClonedChild {
    pub pid: i32,
    pub pidfd: OwnedFd,
    /// The child's starter slot, to pass to [`Starter::outcome`].
    pub slot: usize,
    /// The `oom_score_adj` value to write after the exec.
    pub oom_score_adjust: Option<i32>,
}

struct Slot {
    base: *mut u8,
    window: Vec<OwnedFd>,
    /// The number of window descriptors in use.
    used: usize,
    /// When the current child was cloned, or `None` if the slot is free.
    since: Option<u64>,
}

// SAFETY: the slot owns its memory, so it can move to the keeper thread of a host program.
unsafe impl Send for Slot {}

/// Starts processes, using a limited number of slots.
pub(crate) struct Starter {
    slots: Vec<Slot>,
    null: OwnedFd,
    /// The standard input for [`Stdin::Open`]: a pipe that never delivers data.
    open_stdin: OwnedFd,
    /// The write end of `open_stdin`, which prevents end of file.
    _stdin_writer: OwnedFd,
    max_concurrent: usize,
    inherited: Inherited,
    clone3: bool,
}

/// The original values of the settings that the keeper changes for itself. Children get these
/// values.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Inherited {
    /// The soft and hard limits on open descriptors.
    pub files: [u64; 2],
    /// The timer slack in nanoseconds.
    pub slack: usize,
    /// The signals that this process ignores, with bit n-1 for signal n.
    pub ignored: u64,
}

impl Starter {
    /// Creates a starter with `slots` slots. Call this before opening other descriptors, because
    /// the windows need low numbers. If `clone3` is false, the fallback for older kernels is
    /// used.
    pub fn new(slots: usize, inherited: Inherited, clone3: bool) -> io::Result<Starter> {
        let null = sys::open(c"/dev/null", libc::O_RDWR)?;
        let (reader, _stdin_writer) = sys::pipe()?;
        // Reopen the pipe for reading and writing, so that its users never see end of file, even if
        // the keeper dies.
        let both = std::ffi::CString::new(format!("/proc/self/fd/{}", reader.as_raw_fd()))?;
        let open_stdin = sys::open(&both, libc::O_RDWR).unwrap_or(reader);
        // SAFETY: the call takes no pointers.
        let cpus = unsafe { libc::sysconf(libc::_SC_NPROCESSORS_ONLN) };
        let mut starter = Starter {
            slots: Vec::with_capacity(slots),
            null,
            open_stdin,
            _stdin_writer,
            max_concurrent: 2 * usize::try_from(cpus).unwrap_or(1).max(1),
            inherited,
            clone3,
        };
        starter.grow_to(slots)?;
        Ok(starter)
    }

    /// Adds slots until there are `slots`. Their windows take the lowest free descriptor numbers,
    /// and a child that hangs in exec keeps every descriptor below its window open.
    pub fn grow_to(&mut self, slots: usize) -> io::Result<()> {
        while self.slots.len() < slots.min(MAX_SLOTS) {
            let window = (0..WINDOW)
                .map(|_| sys::copy_above(self.null.as_raw_fd(), 3))
                .collect::<io::Result<_>>()?;
            // SAFETY: this creates a new anonymous mapping. Only the pages that are touched use
            // memory.
            let base = unsafe {
                let protection = libc::PROT_READ | libc::PROT_WRITE;
                let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
                libc::mmap(std::ptr::null_mut(), SLOT_SIZE, protection, flags, -1, 0)
            };
            if base == libc::MAP_FAILED {
                return Err(io::Error::last_os_error());
            }
            // SAFETY: this is the start of the new mapping.
            sys::check(unsafe { libc::mprotect(base, GUARD, libc::PROT_NONE) })?;
            self.slots.push(Slot { base: base.cast(), window, used: 0, since: None });
        }
        Ok(())
    }

    /// Returns whether another process may be started now.
    pub fn can_start(&self, now: u64) -> bool {
        let counts =
            |s: &&Slot| s.since.is_some_and(|since| now.saturating_sub(since) < HUNG_START);
        self.slots.iter().filter(counts).count() < self.max_concurrent
            && self.slots.iter().any(|s| s.since.is_none())
    }

    /// Returns when to poll for outcomes next, or `None` if no start is in progress.
    pub fn next_poll(&self, now: u64) -> Option<u64> {
        let youngest = self.slots.iter().filter_map(|s| s.since).max()?;
        Some(now + (now.saturating_sub(youngest) / 4).clamp(50_000, 250_000_000))
    }

    /// Clones a child. Call this only if [`Starter::can_start`] returns true.
    pub fn start(&mut self, start: &StartRequest, now: u64) -> Result<ClonedChild, Failure> {
        let prepare = Failure::at(Step::Prepare);
        let at = self
            .slots
            .iter()
            .position(|s| s.since.is_none())
            .ok_or(Failure { step: Step::Prepare, errno: libc::EAGAIN })?;

        let null = self.null.as_raw_fd();
        let open_stdin = self.open_stdin.as_raw_fd();
        let slot = &mut self.slots[at];
        slot.used = 0;
        let mut job = load_job(slot, start)?;

        let mut copy_to_window = |fd: RawFd| -> Result<RawFd, Failure> {
            let number = slot.window[slot.used].as_raw_fd();
            sys::copy_to(fd, number).map_err(&prepare)?;
            slot.used += 1;
            Ok(number)
        };
        let output = match start.output {
            Some(fd) => copy_to_window(fd)?,
            None => null,
        };
        job.stdio = match job.head.stdin {
            n if n == Stdin::Open as u32 => [open_stdin, output, output],
            n if n == Stdin::Inherit as u32 && start.output.is_none() => [-1; 3],
            n if n == Stdin::Inherit as u32 => [-1, output, output],
            _ => [null, output, output],
        };
        for (i, (target, fd)) in start.extras.iter().enumerate() {
            job.extras[i] = (*target as RawFd, copy_to_window(fd.as_raw_fd())?);
        }
        job.extra_count = start.extras.len();
        if let Some(fd) = start.cgroup
            && !self.clone3
        {
            job.cgroup = copy_to_window(fd)?;
        }

        let highest = slot.window.iter().map(AsRawFd::as_raw_fd).max().unwrap_or(2);
        job.window_end = highest.max(null).max(open_stdin) + 1;
        job.inherited = self.inherited;
        if !self.clone3 {
            // Only `clone3` can reset signal handlers, and a host program's handlers must not run
            // in the child. So the child resets them all.
            job.inherited.ignored = u64::MAX;
        }

        let job_address = slot.job();
        let oom_score_adjust =
            (job.head.flags & crate::image::HAS_OOM != 0).then_some(job.head.oom_score_adjust);
        // SAFETY: the slot is free, so no child is reading the job.
        unsafe { job_address.write(job) };

        let mut pidfd: RawFd = -1;
        let mut pid = if self.clone3 {
            self.slots[at].clone3(&mut pidfd, start.cgroup)
        } else {
            -(libc::ENOSYS as isize)
        };
        if lacks_clone3(pid) {
            // The fallback needs another job, in which the child joins its cgroup and resets the
            // handlers.
            if self.clone3 {
                self.clone3 = false;
                self.release(at);
                return self.start(start, now);
            }
            pid = self.slots[at].clone_legacy(&mut pidfd);
        }
        if pid < 0 {
            self.release(at);
            return Err(Failure { step: Step::Clone, errno: -pid as i32 });
        }

        self.slots[at].since = Some(now);
        let pidfd = sys::owned(pidfd).map_err(Failure::at(Step::Clone))?;
        Ok(ClonedChild { pid: pid as i32, pidfd, slot: at, oom_score_adjust })
    }

    /// Returns the outcome of the start in this slot, or `None` while it is in progress. Returning
    /// an outcome frees the slot for another child, so do not ask again.
    pub fn outcome(&mut self, slot: usize) -> Option<Result<(), Failure>> {
        let job = self.slots[slot].job();
        // SAFETY: the job was written before the clone, and both fields are atomic.
        let (alive, outcome) = unsafe { (&(*job).alive, &(*job).outcome) };
        if alive.load(Ordering::Acquire) != 0 {
            return None;
        }
        let outcome = outcome.load(Ordering::Acquire);
        self.release(slot);
        Some(match Step::from_number((outcome >> 32) as u8) {
            Some(step) => Err(Failure { step, errno: outcome as u32 as i32 }),
            None => Ok(()),
        })
    }

    fn release(&mut self, slot: usize) {
        let slot = &mut self.slots[slot];
        for fd in &slot.window[..slot.used] {
            // Close the window's copy now instead of when the slot is reused. Otherwise a socket
            // would still appear to be open.
            let _ = sys::copy_to(self.null.as_raw_fd(), fd.as_raw_fd());
        }
        slot.used = 0;
        slot.since = None;
    }
}

/// Returns whether this result means that `clone3` is unusable:
///
/// * The call does not exist before Linux 5.3.
/// * Before Linux 5.7 it rejects the flags with EINVAL, or the cgroup field with E2BIG.
/// * A container runtime may block it.
fn lacks_clone3(result: isize) -> bool {
    let errors = [libc::ENOSYS, libc::EPERM, libc::EINVAL, libc::E2BIG];
    errors.iter().any(|&errno| result == -(errno as isize))
}

impl Slot {
    fn job(&self) -> *mut Job {
        // SAFETY: the offset is within the slot and page-aligned.
        unsafe { self.base.add(GUARD + STACK).cast() }
    }

    fn buffer(&mut self) -> &mut [u8] {
        // SAFETY: the range is within the slot, and the slot is free when this is called.
        unsafe { std::slice::from_raw_parts_mut(self.base.add(GUARD + STACK + JOB), MAX_IMAGE) }
    }

    fn clone3(&self, pidfd: &mut RawFd, cgroup: Option<RawFd>) -> isize {
        let job = self.job();
        let flags =
            (libc::CLONE_VM | libc::CLONE_FILES | libc::CLONE_PIDFD | libc::CLONE_CHILD_CLEARTID)
                as u64;
        // SAFETY: a zeroed `clone_args` is valid, and the child gets this slot's own stack and job.
        unsafe {
            let mut args: libc::clone_args = std::mem::zeroed();
            args.flags = flags | CLONE_CLEAR_SIGHAND | cgroup.map_or(0, |_| CLONE_INTO_CGROUP);
            args.pidfd = std::ptr::from_mut(pidfd) as u64;
            args.child_tid = &raw const (*job).alive as u64;
            args.exit_signal = libc::SIGCHLD as u64;
            args.stack = self.base.add(GUARD) as u64;
            args.stack_size = STACK as u64;
            args.cgroup = cgroup.unwrap_or(0) as u64;
            let size = size_of::<libc::clone_args>();
            sys::clone_into(
                libc::SYS_clone3,
                [&raw const args as usize, size, 0, 0, 0],
                child::child_main,
                job as usize,
            )
        }
    }

    /// Clones with the legacy call, for kernels before 5.7 and containers that block `clone3`. The
    /// child then enters its cgroup and resets its signal handlers itself.
    fn clone_legacy(&self, pidfd: &mut RawFd) -> isize {
        let job = self.job();
        let flags = libc::CLONE_VM
            | libc::CLONE_FILES
            | libc::CLONE_PIDFD
            | libc::CLONE_CHILD_CLEARTID
            | libc::SIGCHLD;
        // SAFETY: the same as in `clone3`.
        unsafe {
            let stack = self.base.add(GUARD + STACK) as usize;
            let pidfd = std::ptr::from_mut(pidfd) as usize;
            let alive = &raw const (*job).alive as usize;
            #[cfg(target_arch = "x86_64")]
            let args = [flags as usize, stack, pidfd, alive, 0];
            #[cfg(target_arch = "aarch64")]
            let args = [flags as usize, stack, pidfd, 0, alive];
            sys::clone_into(libc::SYS_clone, args, child::child_main, job as usize)
        }
    }
}

/// Loads the image into the slot, appends the extra environment variables, and turns the offsets
/// into pointers.
fn load_job(slot: &mut Slot, start: &StartRequest) -> Result<Job, Failure> {
    let failure = |errno| Failure { step: Step::Prepare, errno };
    let buffer = slot.buffer();
    let length = match start.image {
        ImageSource::Bytes(bytes) => {
            buffer.get_mut(..bytes.len()).ok_or(failure(libc::E2BIG))?.copy_from_slice(bytes);
            bytes.len()
        }
        ImageSource::File(fd, length) => {
            let piece = buffer.get_mut(..length).ok_or(failure(libc::E2BIG))?;
            // SAFETY: writes into `piece`.
            let n = unsafe { libc::pread(fd, piece.as_mut_ptr().cast(), length, 0) };
            if usize::try_from(n).ok() != Some(length) {
                return Err(failure(libc::EBADMSG));
            }
            length
        }
    };

    let image = ValidImage::new(&buffer[..length]).ok_or(failure(libc::EBADMSG))?;
    let head = image.head;
    let limits = image.limits_at();
    let groups = image.groups_at();
    if head.flags & crate::image::BOUND != 0 && !start.has_lease {
        return Err(NO_LEASE);
    }

    let additions_at = length;
    let table_at = (length + start.additions.len()).next_multiple_of(8);
    let added = start.additions.iter().filter(|&&b| b == 0).count();
    let pointers = head.arguments as usize + head.environment as usize + added + 2;
    if table_at + 8 * pointers > MAX_IMAGE {
        return Err(failure(libc::E2BIG));
    }
    buffer[additions_at..additions_at + start.additions.len()].copy_from_slice(start.additions);

    let base = buffer.as_ptr();
    let (strings, table) = buffer.split_at_mut(table_at);
    let image = ValidImage::new(&strings[..length]).ok_or(failure(libc::EBADMSG))?;
    let mut places = table.as_chunks_mut::<8>().0.iter_mut();
    let mut put = |offset: Option<usize>| {
        let pointer = offset.map_or(0, |o| base as usize + o);
        if let Some(place) = places.next() {
            *place = pointer.to_ne_bytes();
        }
    };

    let mut offsets = image.strings().map(|o| o as usize);
    for o in offsets.by_ref().take(head.arguments as usize) {
        put(Some(o));
    }
    put(None);

    let mut next = additions_at;
    let mut own_pid = None;
    for text in start.additions.split_inclusive(|&b| b == 0) {
        put(Some(next));
        if text.starts_with(OWN_PID) && text.len() > OWN_PID.len() + PID_DIGITS {
            own_pid = Some(next + OWN_PID.len());
        }
        next += text.len();
    }
    for o in offsets {
        put(Some(o));
    }
    put(None);

    let at = |offset: usize| base.wrapping_add(offset);
    let argv = at(table_at).cast();
    Ok(Job {
        alive: AtomicI32::new(1),
        outcome: AtomicU64::new(
            start.cgroup.map_or(0, |_| child::encode_failure(Step::Cgroup, KILLED_ON_ENTRY)),
        ),
        head: Header { ..head },
        program: at(head.program as usize).cast(),
        directory: at(head.directory as usize).cast(),
        argv,
        envp: argv.wrapping_add(head.arguments as usize + 1),
        limits: at(limits).cast(),
        groups: at(groups).cast(),
        stdio: [-1; 3],
        extras: [(-1, -1); EXTRAS],
        extra_count: 0,
        window_end: 3,
        cgroup: -1,
        own_pid: own_pid.map_or(std::ptr::null_mut(), |at| base.cast_mut().wrapping_add(at)),
        keeper_pid: std::process::id(),
        inherited: Inherited::default(),
    })
}

impl Drop for Starter {
    fn drop(&mut self) {
        for slot in &self.slots {
            // A child that still hangs in exec is using its slot, so that slot stays mapped.
            if slot.since.is_none() {
                // SAFETY: the slot is free, so nothing uses its memory.
                unsafe { libc::munmap(slot.base.cast(), SLOT_SIZE) };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::Image;

    /// Starts `program` with the arguments `-c SCRIPT`, and returns the outcome of the start and
    /// the exit code.
    fn run_script(clone3: bool, program: &str, script: &str) -> (Result<(), Failure>, i32) {
        let inherited = Inherited { files: [1024, 1024], slack: 50_000, ignored: 0 };
        let mut starter = Starter::new(2, inherited, clone3).expect("slots");
        let text = |s: &str| s.as_bytes().to_vec();
        let arguments = vec![text("sh"), text("-c"), text(script)];
        let image = Image { program: text(program), arguments, ..Image::default() }.encode();
        let source = ImageSource::Bytes(&image);
        let additions = b"X=7\0LISTEN_PID=##########\0";
        let start = StartRequest {
            image: source,
            additions,
            output: None,
            cgroup: None,
            extras: &[],
            has_lease: false,
        };
        let child = starter.start(&start, sys::now()).expect("cloned");
        let mut status = 0;
        // SAFETY: waits for the child above.
        assert_eq!(unsafe { libc::waitpid(child.pid, &mut status, 0) }, child.pid);
        (starter.outcome(child.slot).expect("its slot is free"), libc::WEXITSTATUS(status))
    }

    #[test]
    fn both_clone_calls_execute_programs_and_report_failures() {
        for clone3 in [true, false] {
            assert_eq!(
                run_script(clone3, "/bin/sh", "[ $LISTEN_PID = $$ ] && exit $X"),
                (Ok(()), 7),
                "clone3: {clone3}"
            );
            let failure = Failure { step: Step::Execute, errno: libc::ENOENT };
            assert_eq!(run_script(clone3, "/no/such", "").0, Err(failure), "clone3: {clone3}");
        }
    }

    #[test]
    fn starts_fall_back_when_clone3_is_unsupported_or_blocked() {
        for errno in [libc::ENOSYS, libc::EPERM, libc::EINVAL, libc::E2BIG] {
            let older = [(libc::SYS_clone3, errno), (libc::SYS_close_range, libc::ENOSYS)];
            let executed = crate::old_kernel::with_failing_syscalls(&older, || {
                run_script(true, "/bin/sh", "exit $X")
            });
            assert_eq!(executed, (Ok(()), 7), "clone3 answers {errno}");
        }
    }
}
