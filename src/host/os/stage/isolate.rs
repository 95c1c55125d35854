//! Implements `isolate = "pid"`: the service runs in a PID namespace, so that all its descendants
//! die with the keeper.
//!
//! ```text
//! keeper ─► warden (the keeper's child) ─► init (PID 1 of the namespace) ─► the service (PID 2)
//!    └ dies ──► is killed ────────────────► is killed ─────────────────────► the whole namespace is killed
//! ```
//!
//! The kernel can kill a child when its parent dies, and it kills a whole PID namespace when its
//! PID 1 dies. The service cannot be PID 1 itself, because it would ignore every signal that it has
//! no handler for. So two wrapper processes sit above it. They forward signals down and the exit
//! status up: the *warden* exits with the same code or signal as the service.
//!
//! An isolated service differs from others in these ways:
//!
//! * Its PID is not the one that woodward shows, and `/proc` shows only its namespace.
//! * No process survives the exit of its main process.
//! * SIGSTOP and SIGKILL reach only the warden. SIGSTOP does not stop the service, and SIGKILL
//!   kills everything.

use std::os::fd::RawFd;

use super::{StageError, check};
use crate::os::procfs;

/// The process name of the two wrappers. They are skipped when a signal is sent to all processes of
/// a generation.
const WRAPPER_NAME: &std::ffi::CStr = c"woodward-warden";

/// Returns the real-time signal that carries a forwarded signal's number from the warden to the
/// init.
fn relay_signal() -> i32 {
    libc::SIGRTMAX()
}

/// Creates the namespace and forks twice. Returns only in the process that becomes the service; the
/// other two become the warden and the init. The process must have only one thread.
pub(super) fn enter() -> Result<(), StageError> {
    let failed = || StageError::custom("isolate");

    // SAFETY: the strings are valid C strings. There is only one thread, so each forked child's
    // state is consistent.
    unsafe {
        // Block all signals before the first fork. The kernel discards SIGCHLD unless it is blocked
        // or handled.
        let mut all: libc::sigset_t = std::mem::zeroed();
        let mut before: libc::sigset_t = std::mem::zeroed();
        libc::sigfillset(&mut all);
        check(libc::sigprocmask(libc::SIG_SETMASK, &all, &mut before)).map_err(failed())?;

        check(libc::unshare(libc::CLONE_NEWPID | libc::CLONE_NEWNS)).map_err(failed())?;
        let flags = libc::MS_REC | libc::MS_SLAVE;
        let none = std::ptr::null();
        let root = c"/".as_ptr();
        check(libc::mount(none, root, none, flags, std::ptr::null())).map_err(failed())?;

        let mut pipe = [0; 2];
        check(libc::pipe2(pipe.as_mut_ptr(), libc::O_CLOEXEC)).map_err(failed())?;
        let [status_reader, status_writer] = pipe;
        let init = check(libc::fork()).map_err(failed())? as i32;
        if init > 0 {
            run_warden(init, status_reader);
        }

        check(libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL)).map_err(failed())?;
        let mut poll = libc::pollfd { fd: status_writer, events: 0, revents: 0 };
        libc::close(status_reader);
        if libc::poll(&mut poll, 1, 0) != 0 {
            // The warden died before the `prctl` call.
            libc::_exit(1);
        }

        let flags = libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;
        let proc = c"proc".as_ptr();
        check(libc::mount(proc, c"/proc".as_ptr(), proc, flags, std::ptr::null()))
            .map_err(failed())?;

        let service = check(libc::fork()).map_err(failed())? as i32;
        if service > 0 {
            run_init(service, status_writer);
        }
        check(libc::sigprocmask(libc::SIG_SETMASK, &before, std::ptr::null_mut()))
            .map_err(failed())?;
    }

    update_listen_pid();
    Ok(())
}

/// Runs the warden, which forwards signals to the init and exits in the same way as the service.
fn run_warden(init: i32, status_reader: RawFd) -> ! {
    become_wrapper(status_reader);
    loop {
        // SAFETY: all signals are blocked. `init` is an unreaped child, so its PID is valid.
        unsafe {
            let info = wait_for_signal();
            if info.si_signo != libc::SIGCHLD {
                let value = libc::sigval { sival_ptr: info.si_signo as usize as *mut libc::c_void };
                libc::sigqueue(init, relay_signal(), value);
                continue;
            }
            let mut status = 0;
            if libc::waitpid(init, &mut status, libc::WNOHANG) == init {
                // Use the service's status. If the init was killed before it sent one, use the
                // init's own.
                let mut service_status = 0i32;
                if libc::read(status_reader, (&raw mut service_status).cast(), size_of::<i32>())
                    == size_of::<i32>() as isize
                {
                    status = service_status;
                }
                exit_with_status(status);
            }
        }
    }
}

/// Exits this process with the code or the signal of a wait status.
fn exit_with_status(status: i32) -> ! {
    // SAFETY: the calls affect only this process, and a zeroed `sigset_t` is valid.
    unsafe {
        if libc::WIFSIGNALED(status) {
            let signal = libc::WTERMSIG(status);
            let none = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
            libc::setrlimit(libc::RLIMIT_CORE, &none);
            libc::signal(signal, libc::SIG_DFL);
            libc::kill(libc::getpid(), signal);
            let mut set: libc::sigset_t = std::mem::zeroed();
            libc::sigaddset(&mut set, signal);
            libc::sigprocmask(libc::SIG_UNBLOCK, &set, std::ptr::null_mut());
            libc::_exit(128 + signal);
        }
        libc::_exit(libc::WEXITSTATUS(status));
    }
}

/// Runs PID 1 of the namespace, which reaps orphans, forwards signals to the service, and reports
/// its exit status.
fn run_init(service: i32, status_writer: RawFd) -> ! {
    become_wrapper(status_writer);
    loop {
        // SAFETY: all signals are blocked. The service's PID is valid, because this process exits
        // as soon as it has reaped it.
        unsafe {
            let info = wait_for_signal();
            if info.si_signo == relay_signal() && info.si_code == libc::SI_QUEUE {
                libc::kill(service, info.si_value().sival_ptr as usize as i32);
                continue;
            }
            let mut status = 0;
            loop {
                let pid = libc::waitpid(-1, &mut status, libc::WNOHANG);
                if pid == service {
                    libc::write(status_writer, (&raw const status).cast(), size_of::<i32>());
                    libc::_exit(0);
                }
                if pid <= 0 {
                    break;
                }
            }
        }
    }
}

/// Turns this process into a wrapper: sets its name, and closes all descriptors except `keep` and
/// stdio.
fn become_wrapper(keep: RawFd) {
    // SAFETY: the name is a valid C string.
    unsafe { libc::prctl(libc::PR_SET_NAME, WRAPPER_NAME.as_ptr()) };
    if keep > 3 {
        close_range(3, keep - 1);
    }
    close_range(keep + 1, RawFd::MAX);
}

/// Closes all descriptors from `first` to `last`. Nothing in this process may use them afterwards.
fn close_range(first: RawFd, last: RawFd) {
    /// The highest descriptor that the fallback closes. No service is passed that many.
    const MAX_FD: RawFd = 4096;
    // SAFETY: the calls take no pointers, and the caller guarantees that the descriptors are
    // unused.
    unsafe {
        if libc::syscall(libc::SYS_close_range, first as libc::c_uint, last as libc::c_uint, 0) != 0
        {
            // The call is missing before Linux 5.9. `/proc` cannot list the open descriptors,
            // because it may belong to another namespace by now.
            for fd in first..=last.min(MAX_FD) {
                libc::close(fd);
            }
        }
    }
}

/// Waits for any signal and returns its details.
///
/// # Safety
/// Every signal must be blocked.
unsafe fn wait_for_signal() -> libc::siginfo_t {
    // SAFETY: both structures are valid when zeroed, and the calls write only to them.
    unsafe {
        let mut all: libc::sigset_t = std::mem::zeroed();
        let mut info: libc::siginfo_t = std::mem::zeroed();
        libc::sigfillset(&mut all);
        while libc::sigwaitinfo(&all, &mut info) < 0 {}
        info
    }
}

unsafe extern "C" {
    static environ: *const *mut libc::c_char;
}

/// Sets `LISTEN_PID` to the service's PID in the namespace. The keeper has set it to the warden's
/// PID.
fn update_listen_pid() {
    const PREFIX: &[u8] = b"LISTEN_PID=";
    let own = format!("{}\0", std::process::id());
    // SAFETY: the process has only one thread, and the length check ensures that the new value fits
    // into the old one.
    unsafe {
        let mut at = environ;
        while !at.is_null() && !(*at).is_null() {
            let variable = std::ffi::CStr::from_ptr(*at).to_bytes();
            if variable.starts_with(PREFIX) && variable.len() + 1 >= PREFIX.len() + own.len() {
                std::ptr::copy_nonoverlapping(
                    own.as_ptr(),
                    (*at).add(PREFIX.len()).cast(),
                    own.len(),
                );
            }
            at = at.add(1);
        }
    }
}

/// Returns whether a process is one of the two wrappers of an isolated service.
pub(in crate::os) fn is_warden(pid: i32) -> bool {
    procfs::of(pid).has_name(&WRAPPER_NAME.to_string_lossy())
}

/// Returns whether the service with this main process handles a signal, either with a handler or by
/// blocking it to read it from a signalfd.
///
/// A signal that is ignored or has its default action is not handled. A single thread that waits in
/// sigwait(3) is not detected, because the kernel unblocks the signal during that wait.
pub fn handles(pid: i32, signal: i32) -> bool {
    let child = |pid: i32| procfs::of(pid).children().first().copied();
    // The wrappers of an isolated service block and forward all signals, so inspect the service
    // itself.
    let service = if is_warden(pid) { child(pid).and_then(child) } else { Some(pid) };
    let Some(service) = service else { return false };
    let status = procfs::of(service).status();
    let has = |mask: u64, signal: i32| mask >> (signal - 1) & 1 == 1;
    // Ignore a mask that blocks everything. It is set only briefly, while the service starts
    // another process.
    let waited_for = status.mask("SigBlk").filter(|&mask| !has(mask, libc::SIGSEGV));
    [status.mask("SigCgt"), waited_for].into_iter().flatten().any(|mask| has(mask, signal))
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "a test starts a program")]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader};

    #[test]
    fn only_signals_with_a_handler_count_as_handled() {
        // SIGHUP is not used, because a shell cannot trap it under nohup(1).
        let mut child = std::process::Command::new("sh")
            .args(["-c", "trap : USR2; trap '' USR1; echo up; read line"])
            .stdin(std::process::Stdio::piped())
            .stdout(std::process::Stdio::piped())
            .spawn()
            .expect("a shell");
        let mut line = String::new();
        BufReader::new(child.stdout.take().expect("a pipe")).read_line(&mut line).expect("a line");
        let pid = child.id() as i32;
        let handled =
            [libc::SIGUSR2, libc::SIGUSR1, libc::SIGQUIT].map(|signal| handles(pid, signal));
        drop(child.stdin.take());
        child.wait().expect("reaped");
        assert_eq!(handled, [true, false, false]);
        assert!(!handles(pid, libc::SIGUSR2), "nobody");
    }
}
