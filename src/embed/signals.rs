//! Stops trees at SIGTERM, SIGINT or SIGHUP. One thread serves all trees of the program, because a
//! task may block the program's runtime. It stays after their end, because the handlers do.

use std::io;
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Control;
use super::end::warn;
use super::events::supervision_ended;
use crate::os::own_process::library_thread::spawn_library_thread;
use crate::os::own_process::stop_signals::{self, StopSignal, StopSignals};
use crate::runtime::embedding::task::Tasks;
use crate::util::sync::Locked;
use crate::util::task::boxed;

/// How long a program has to exit by itself once signals have no tree left to stop.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Signals within this time of the first are one request. A start script passes on a signal that
/// the terminal sends too, and systemd stops a login session with both SIGTERM and SIGHUP.
const SAME_REQUEST: Duration = Duration::from_secs(1);

static THREAD: Mutex<Option<SignalThread>> = Mutex::new(None);

#[derive(Clone)]
struct SignalThread {
    /// The process in which the thread has been started. A forked process has no thread.
    pid: u32,
    /// Takes each new tree, with the count of requests when it installed the handlers.
    trees: mpsc::UnboundedSender<(Control, u64)>,
    /// How many stop requests the program has received.
    count: watch::Receiver<u64>,
}

/// Keeps the signals that arrive after [`install`] for one tree, even if they stop another tree.
pub(super) struct Installed {
    thread: SignalThread,
    earlier_requests: u64,
}

impl Installed {
    /// Makes signals stop this tree.
    pub(super) fn follow(self, control: Control) {
        // The thread never exits.
        let _ = self.thread.trees.send((control, self.earlier_requests));
    }
}

/// Installs the signal handlers.
pub(super) fn install() -> io::Result<Installed> {
    let mut known = THREAD.locked();
    let thread = match &*known {
        Some(thread) if thread.pid == std::process::id() => thread.clone(),
        _ => known.insert(start_thread()?).clone(),
    };

    let earlier_requests = *thread.count.borrow();
    stop_signals::install_handlers()?;
    Ok(Installed { thread, earlier_requests })
}

fn start_thread() -> io::Result<SignalThread> {
    let (trees, new_trees) = mpsc::unbounded_channel();
    let (counter, count) = watch::channel(0);
    let (report, started) = std::sync::mpsc::channel();

    spawn_library_thread("woodward-signal", move || {
        let run = async {
            let signals = stop_signals::open_pipe()?;
            let _ = report.send(Ok(()));
            relay(signals, new_trees, counter).await;
            io::Result::Ok(())
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let _ = report.send(runtime.and_then(|runtime| runtime.block_on(run)));
    })?;

    started.recv().map_err(io::Error::other)??;
    Ok(SignalThread { pid: std::process::id(), trees, count })
}

async fn relay(
    mut signals: StopSignals,
    mut new_trees: mpsc::UnboundedReceiver<(Control, u64)>,
    count: watch::Sender<u64>,
) {
    let mut heeded = 0;
    let mut is_stopping = false;
    let mut requested_at: Option<Instant> = None;
    let mut trees = JoinSet::new();
    // Dropping these timers cancels the exit.
    let mut exits = JoinSet::new();

    loop {
        tokio::select! {
            biased;
            Some((control, earlier_requests)) = new_trees.recv() => {
                exits = JoinSet::new();
                // The tree gets the requests that no tree has heeded, and those during its start.
                let before = earlier_requests.min(heeded);
                is_stopping = before != *count.borrow();
                if !is_stopping {
                    // The next signal is the first for this tree, however soon it arrives.
                    requested_at = None;
                }
                trees.spawn(boxed(stop_at_signals(control, count.subscribe(), before)));
                heeded = *count.borrow();
            }
            Some(Ok(ended)) = trees.join_next() => {
                let Ended { signals, tasks } = ended;
                if trees.is_empty() && signals > 0 {
                    exits.spawn(boxed(exit_later(move || signals > 1 || tasks.has_futures())));
                }
            }
            Some(signal) = signals.next() => {
                // A terminal that closes can send SIGHUP twice, which is not a request to kill.
                if is_stopping && signal == StopSignal::Hangup {
                    continue;
                }
                is_stopping = true;
                if requested_at.is_some_and(|at| at.elapsed() < SAME_REQUEST) {
                    continue;
                }
                requested_at = Some(Instant::now());

                count.send_modify(|count| *count += 1);
                if !trees.is_empty() {
                    heeded = *count.borrow();
                } else if signal != StopSignal::Shared {
                    exits.spawn(boxed(exit_later(|| true)));
                }
            }
        }
    }
}

/// A tree that has ended.
struct Ended {
    /// How many stop requests it has received.
    signals: u64,
    tasks: Tasks,
}

/// Stops a tree at the first request after number `before`, and kills it at the second.
async fn stop_at_signals(control: Control, mut count: watch::Receiver<u64>, before: u64) -> Ended {
    loop {
        let signals = *count.borrow_and_update() - before;
        if signals > 0 {
            control.shut_down();
        }
        if signals > 1 {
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

        tokio::select! {
            biased;
            Ok(()) = count.changed() => {}
            () = supervision_ended(&control.supervised) => {
                return Ended { signals, tasks: control.stops.tasks.clone() };
            }
        }
    }
}

/// tokio cannot shut down a runtime while one of its threads is blocked, so `main` might never
/// return.
async fn exit_later(is_due: impl FnOnce() -> bool) {
    tokio::time::sleep(EXIT_TIMEOUT).await;
    if is_due() {
        stop_signals::exit_at_once();
    }
}
