//! Receives the signals that are sent to the wrapper, and forwards them to the container.

use std::collections::VecDeque;
use std::fs;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use tokio::sync::mpsc;
use woodward_host::os::procfs;
use woodward_host::os::sidecar::{self, Process};
use woodward_model::util::report::print_stderr;
use woodward_model::util::task::{boxed, spawn_blocking};
use woodward_model::util::values::quantities;

use super::Container;
use crate::systemd::attend::exit_by_signal;

/// The numbers of the signals that the wrapper receives. [`Signal`] cannot represent real-time
/// signals.
pub(super) type Signals = mpsc::UnboundedReceiver<i32>;

/// Blocks all signals that can be forwarded, and returns a channel that receives them. See
/// [`Container::supervise`] for `deadline`.
pub(super) fn receive_signals(deadline: Option<(i32, Duration)>) -> nix::Result<Signals> {
    let mut signals = SigSet::all();
    // The kernel sends these signals about this process itself, so they are not forwarded.
    for own in [
        Signal::SIGCHLD,
        Signal::SIGSEGV,
        Signal::SIGBUS,
        Signal::SIGILL,
        Signal::SIGFPE,
        Signal::SIGPIPE,
    ] {
        signals.remove(own);
    }
    signals.thread_block()?;
    let pending = SignalFd::with_flags(&signals, SfdFlags::SFD_CLOEXEC)?;

    let (sender, receiver) = mpsc::unbounded_channel();
    let runtime = tokio::runtime::Handle::current();
    spawn_blocking(move || {
        loop {
            let signal = match pending.read_signal() {
                Ok(Some(info)) => info.ssi_signo.cast_signed(),
                Ok(None) | Err(Errno::EINTR) => continue,
                Err(_) => break,
            };
            if let Some((stop, time)) = deadline
                && signal == stop
            {
                runtime.spawn(boxed(async move {
                    tokio::time::sleep(time).await;
                    exit_by_signal(Signal::SIGKILL as i32)
                }));
            }
            if sender.send(signal).is_err() {
                break;
            }
        }
    });
    Ok(receiver)
}

/// Returns the next signal to forward, taking those queued in `early` first.
pub(super) async fn next_signal(early: &mut VecDeque<i32>, signals: &mut Signals) -> Option<i32> {
    match early.pop_front() {
        Some(signal) => Some(signal),
        None => signals.recv().await,
    }
}

/// Returns whether a signal conventionally requests a stop.
pub(super) fn is_stop_request(signal: i32) -> bool {
    matches!(signal, libc::SIGTERM | libc::SIGINT | libc::SIGQUIT)
}

/// Sends a signal to a process. It may have exited just now, so errors are ignored.
pub(super) fn send(pid: i32, signal: i32) {
    let _ = Process::open(pid).and_then(|process| process.signal(signal));
}

impl Container {
    /// Returns the PID that receives signals for the running container, and its stop signal, which
    /// the image may override. `process` is the process whose exit means that the container has
    /// exited.
    pub(super) async fn signal_target(&self, process: i32) -> (i32, i32) {
        if self.engine.is_runtime() {
            return (process, libc::SIGTERM);
        }
        let format = "--format={{.State.Pid}} {{.Config.StopSignal}}";
        let output = sidecar::asked(&self.runtime_command(&["container", "inspect", format]))
            .await
            .unwrap_or_default();
        let (first, stop) = output.split_once(' ').unwrap_or_default();
        (
            first.parse().unwrap_or_else(|_| self.guess_first_process(process)),
            quantities::signal(stop).unwrap_or(libc::SIGTERM),
        )
    }

    /// Forwards a signal to the container's `first` process. SIGTERM is replaced by `stop`, its
    /// stop signal.
    pub(super) async fn forward_signal(&self, signal: i32, first: i32, stop: i32) {
        // A PID of 0 means that the process exited before it was found.
        if first <= 0 {
            return;
        }

        send(first, if signal == libc::SIGTERM { stop } else { signal });
        if (is_stop_request(signal) || signal == stop) && is_frozen(first) {
            self.unpause().await;
        }
    }

    /// Resumes a paused container. A paused container does not handle signals, and with cgroup v1
    /// even SIGKILL does not terminate it.
    async fn unpause(&self) {
        let verb = if self.engine.is_runtime() { "resume" } else { "unpause" };
        if let Err(why) = sidecar::asked(&self.runtime_command(&[verb])).await {
            print_stderr(self.failure("unpause", &why));
        }
    }
}

/// Returns whether the process's cgroup is frozen. Returns `false` if cgroups are not mounted at
/// their usual paths.
fn is_frozen(pid: i32) -> bool {
    let groups = procfs::of(pid).cgroups();
    let has_line = |place: &str, group: &str, file: &str, word: &str| {
        let text = fs::read_to_string(format!("/sys/fs/cgroup{place}{group}/{file}"));
        text.is_ok_and(|text| text.lines().any(|line| line == word))
    };
    groups.entries().any(|(controllers, group)| match controllers {
        "freezer" => has_line("/freezer", group, "freezer.state", "FROZEN"),
        "" => {
            ["", "/unified"].iter().any(|place| has_line(place, group, "cgroup.events", "frozen 1"))
        }
        _ => false,
    })
}
