//! Keeps woodward's threads independent of the signals and the working directory of a program that
//! embeds it.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc;
use std::thread;

use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{SigSet, SigmaskHow, Signal};

/// The signals that report a fault of the thread itself. If they were blocked, Linux would kill the
/// program without calling its crash handler.
const FAULTS: [Signal; 7] = [
    Signal::SIGABRT,
    Signal::SIGBUS,
    Signal::SIGFPE,
    Signal::SIGILL,
    Signal::SIGSEGV,
    Signal::SIGSYS,
    Signal::SIGTRAP,
];

/// Starts a detached thread that takes no signal away from the program. The threads that it starts
/// inherit its mask. SIGPIPE is blocked too, because a write to a disconnected client would
/// otherwise kill a C program.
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

/// Keeps this thread, and the threads that it starts, in the current working directory when the
/// program calls `chdir`. They keep the umask and the root directory too, so they must not run the
/// program's code.
pub fn pin_working_directory() {
    // If a seccomp filter forbids the call, only a program that changes its directory is affected.
    let _ = unshare(CloneFlags::CLONE_FS);
}

type Body = Box<dyn FnOnce() + Send>;

/// Starts threads for the program's code on behalf of a thread that has pinned its working
/// directory. They get the signal mask of the spawner's creator, and share its working directory
/// and umask.
pub struct ThreadSpawner(mpsc::Sender<Body>);

impl ThreadSpawner {
    /// Starts the spawner's own thread, which exits when the spawner is dropped. All threads get
    /// this name.
    pub fn start(name: &'static str) -> io::Result<ThreadSpawner> {
        let mask = SigSet::thread_get_mask()?;
        let (sender, bodies) = mpsc::channel::<Body>();

        spawn_library_thread(name, move || {
            for body in bodies {
                spawn_or_drop(name, move || {
                    let _ = mask.thread_set_mask();
                    body();
                });
            }
        })?;
        Ok(ThreadSpawner(sender))
    }

    pub fn spawn(&self, body: impl FnOnce() + Send + 'static) {
        // This cannot fail, because the thread receives until the sender is dropped.
        let _ = self.0.send(Box::new(body));
    }
}

/// Starts a detached thread. If that fails, `body` is dropped here, and a panic of its destructor
/// is ignored.
pub fn spawn_or_drop(name: &str, body: impl FnOnce() + Send + 'static) {
    let thread = thread::Builder::new().name(name.to_owned());
    let _ = catch_unwind(AssertUnwindSafe(|| thread.spawn(body)));
}
