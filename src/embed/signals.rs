//! Stops the program's trees at SIGTERM, SIGINT or SIGHUP. Such a signal is final for the process:
//! no tree starts after it.
//!
//! One thread serves all trees, because a task may block the program's runtime. It stays after their
//! end, because the handlers do. The handlers keep signals from terminating the program, so this
//! module also ends a program that cannot or does not exit by itself.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use woodward_engine::Time;
use woodward_host::os::clock;
use woodward_host::os::own_process::library_thread::spawn_library_thread;
use woodward_host::os::own_process::stop_signals::{self, StopSignal, StopSignals};
use woodward_model::util::report::print_stderr;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;
use woodward_runtime::embedding::task::block_on;

use super::end::warn;
use super::events::supervision_ended;
use super::{Control, StartError};

/// How long a program has to exit by itself once it has no tree left.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a blocked standard error may delay that exit.
const PRINT_TIMEOUT: Duration = Duration::from_secs(1);
/// Signals within this time of the first are one request. A start script passes on a signal that
/// the terminal sends too, and systemd stops a login session with both SIGTERM and SIGHUP.
const SAME_REQUEST: Duration = Duration::from_secs(1);

/// The exit status of a program that SIGTERM has terminated.
const SIGNALLED: i32 = 128 + libc::SIGTERM;
const FAILED: i32 = 1;

static PROCESS: Mutex<Process> = Mutex::new(Process::new(0));

/// What all trees of the program share.
struct Process {
    pid: u32,
    has_thread: bool,
    /// How many stop requests the program has received.
    requests: u32,
    /// Whether the program has a handler of its own for the latest request.
    is_shared: bool,
    /// When a start was first refused because of a request.
    first_refusal: Option<Time>,
    /// The running trees that a request stops.
    trees: Vec<Control>,
    /// When the latest of them has ended.
    last_end: Option<Time>,
}

impl Process {
    const fn new(pid: u32) -> Process {
        Process {
            pid,
            has_thread: false,
            requests: 0,
            is_shared: false,
            first_refusal: None,
            trees: Vec::new(),
            last_end: None,
        }
    }

    /// Returns whether the program has had no tree for long enough to exit.
    fn is_overdue(&self) -> bool {
        self.trees.is_empty()
            && self.last_end.is_none_or(|end| clock::now().since(end) >= EXIT_TIMEOUT)
    }
}

fn process() -> MutexGuard<'static, Process> {
    let mut process = PROCESS.locked();
    let pid = std::process::id();
    if process.pid != pid {
        // A forked process has none of the threads, on which the destructors of the trees rely.
        std::mem::forget(std::mem::replace(&mut *process, Process::new(pid)));
    }
    process
}

/// Fails if the program has received a stop request. A program that keeps trying is ended, because
/// it could never succeed.
pub(super) fn admit_start() -> Result<(), StartError> {
    let mut process = process();
    if process.requests == 0 {
        return Ok(());
    }

    let refused_for = clock::now().since(*process.first_refusal.get_or_insert_with(clock::now));
    if refused_for >= EXIT_TIMEOUT && process.trees.is_empty() && !process.is_shared {
        stop_signals::exit_at_once(SIGNALLED);
    }
    Err(StartError::Signalled)
}

/// Installs the signal handlers.
pub(super) fn install() -> io::Result<()> {
    let mut process = process();
    if !process.has_thread {
        start_thread()?;
        process.has_thread = true;
    }
    stop_signals::install_handlers()
}

/// Makes stop requests apply to a tree, including those that have arrived during its start. Call it
/// on the tree's supervision thread.
pub(super) fn follow(control: Control) {
    let requests = {
        let mut process = process();
        process.trees.push(control.clone());
        process.requests
    };
    stop(&control, requests);

    let followed = Followed(control);
    spawn(async move {
        let followed = followed;
        supervision_ended(&followed.0.supervised).await;
    });
}

/// A tree that is in [`Process::trees`] until this is dropped.
struct Followed(Control);

impl Drop for Followed {
    fn drop(&mut self) {
        let Followed(control) = self;
        {
            let mut process = process();
            process.trees.retain(|tree| !Arc::ptr_eq(&tree.stops, &control.stops));
            process.last_end = Some(clock::now());
        }
        limit_exit(control);
    }
}

/// Notes that a program which handles signals has called `finish`, and so means to end with its
/// tree.
pub(super) fn note_finish(control: &Control) {
    control.stops.ends_program.store(true, Ordering::SeqCst);

    let has_ended = !process().trees.iter().any(|tree| Arc::ptr_eq(&tree.stops, &control.stops));
    if has_ended {
        limit_exit(control);
    }
}

fn start_thread() -> io::Result<()> {
    let (report, started) = std::sync::mpsc::channel();

    spawn_library_thread("woodward-signal", move || {
        let run = async {
            let signals = stop_signals::open_pipe()?;
            let _ = report.send(Ok(()));
            relay(signals).await;
            io::Result::Ok(())
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let _ = report.send(runtime.and_then(|runtime| runtime.block_on(run)));
    })?;

    started.recv().map_err(io::Error::other)?
}

async fn relay(mut signals: StopSignals) {
    let mut requested_at: Option<Time> = None;

    while let Some(signal) = signals.next().await {
        // A terminal that closes can send SIGHUP twice, which is not a request to kill.
        let is_repeated = requested_at.is_some_and(|at| {
            signal == StopSignal::Hangup || clock::now().since(at) < SAME_REQUEST
        });
        if is_repeated {
            continue;
        }
        requested_at = Some(clock::now());

        let is_shared = signal == StopSignal::Shared;
        let (trees, requests) = {
            let mut process = process();
            process.requests += 1;
            process.is_shared = is_shared;
            (process.trees.clone(), process.requests)
        };
        for tree in &trees {
            stop(tree, requests);
        }
        if trees.is_empty() && !is_shared {
            exit_later(|| Some(SIGNALLED));
        }
    }
}

/// Stops a tree after the first request, and kills it after the second.
fn stop(control: &Control, requests: u32) {
    if requests > 0 {
        control.shut_down();
    }
    if requests > 1 {
        let was_killed = control.stops.is_killed.swap(true, Ordering::Relaxed);
        let has_tasks = control.stops.tasks.has_futures();
        control.handle.kill_all();
        if has_tasks && !was_killed {
            let root = &control.root;
            warn(format_args!(
                "{root}: a second stop signal drops its tasks and actors without their cleanup"
            ));
        }
    }
}

/// Limits how long a program that is meant to exit may outlast a tree that has ended. tokio cannot
/// shut down a runtime while one of its threads is blocked, so `main` might never return.
fn limit_exit(control: &Control) {
    let requests = process().requests;
    if requests > 1 {
        return exit_later(|| Some(SIGNALLED));
    }

    let tasks = control.stops.tasks.clone();
    let is_meant_to_exit = requests > 0 || control.stops.ends_program.load(Ordering::SeqCst);
    if !is_meant_to_exit || !tasks.has_futures() {
        return;
    }

    let root = control.root.clone();
    exit_later(move || {
        if !tasks.has_futures() {
            return None;
        }
        let blocked = tasks.lingering().join(", ");
        print_in_time(format!(
            "error: cannot exit cleanly: {root} has ended, but {blocked} still blocks the runtime"
        ));
        Some(if requests > 0 { SIGNALLED } else { FAILED })
    });
}

/// Waits until the program is overdue, and then exits if `status` returns a status.
fn exit_later(status: impl FnOnce() -> Option<i32> + Send + 'static) {
    // Without the thread, the program is only left to exit by itself.
    let _ = spawn_library_thread("woodward-exit", move || {
        loop {
            block_on(std::future::pending::<()>(), EXIT_TIMEOUT);
            if process().is_overdue() {
                break;
            }
        }
        if let Some(status) = status() {
            stop_signals::exit_at_once(status);
        }
    });
}

/// Prints a line to standard error, which may be the very thing that blocks a task.
fn print_in_time(text: String) {
    let (printing, printed) = std::sync::mpsc::channel::<()>();
    let _ = spawn_library_thread("woodward-exit", move || {
        print_stderr(text);
        drop(printing);
    });
    let _ = printed.recv_timeout(PRINT_TIMEOUT);
}
