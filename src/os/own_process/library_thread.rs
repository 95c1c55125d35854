//! Keeps woodward's threads independent of the signals and the working directory of a program that embeds it.

use std::io;
use std::thread;

use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{SigSet, SigmaskHow, Signal};

/// The signals that report a fault of the thread itself. If they were blocked, Linux would kill the program
/// without calling its crash handler.
const FAULTS: [Signal; 7] = [
    Signal::SIGABRT,
    Signal::SIGBUS,
    Signal::SIGFPE,
    Signal::SIGILL,
    Signal::SIGSEGV,
    Signal::SIGSYS,
    Signal::SIGTRAP,
];

/// Starts a detached thread that takes no signal away from the program. The threads that it starts inherit its
/// mask. SIGPIPE is blocked too, because a write to a disconnected client would otherwise kill a C program.
pub fn spawn_library_thread(name: &str, body: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let mut blocked = SigSet::all();
    for fault in FAULTS {
        blocked.remove(fault);
    }

    // A thread that set its own mask could receive a signal before it had done so.
    let before = blocked.thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let spawned = thread::Builder::new().name(name.to_owned()).spawn(body);
    before.thread_set_mask()?;
    spawned.map(drop)
}

/// Keeps this thread, and the threads that it starts, in the current working directory when the program calls
/// `chdir`. Returns `false` if a seccomp filter forbids that.
pub(crate) fn pin_working_directory() -> bool {
    unshare(CloneFlags::CLONE_FS).is_ok()
}

/// Prepares a thread of the library for running the program's code, by giving it this signal mask and the
/// program's current working directory.
pub(crate) fn prepare_for_program(mask: &SigSet) {
    let _ = mask.thread_set_mask();
    if pin_working_directory() {
        // The link is that of the main thread. Without `/proc`, the thread stays where the tree was started.
        let _ = std::env::set_current_dir("/proc/self/cwd");
    }
}
